//! Free ports for nodes and proxies.

use std::io;
use std::net::SocketAddr;

/// Finds `count` free loopback addresses, in the lab's range of ports.
///
/// # Errors
/// The range has too few free ports.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    tercet::cli::node_process::free_addresses(12_000..14_000, count)
}
