//! Free ports for local clusters. `demo` and `bench` use them, and so do the tests and `tercet-lab`.
//!
//! A node's port looks free before its start and between its restarts. So each process reserves blocks of ports until it
//! ends. A reservation is a UDP socket at the block's first port.

use std::collections::btree_map::{BTreeMap, Entry};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};

/// These ports are below the system's range for outgoing connections. Such a connection could take the port of a node that restarts.
const PORTS: Range<u16> = 10_000..32_000;
const BLOCK: u16 = 100;

/// Finds free loopback addresses that no other caller gets, in this process or in another.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    static RESERVED: Mutex<Option<Ports>> = Mutex::new(None);
    // Programs that run one after the other get different ports, so a late client of one can't reach the next.
    // The factor 97 puts consecutive process ids about one block apart.
    let first = || PORTS.start + (std::process::id().wrapping_mul(97) % PORTS.len() as u32) as u16;
    RESERVED.lock().get_or_insert_with(|| Ports::starting_at(first())).take(count)
}

struct Ports {
    /// The port at which the next search begins.
    next: u16,
    /// The reserved blocks, by their first port. A block has no socket if the system allows no UDP.
    blocks: BTreeMap<u16, Option<UdpSocket>>,
}

impl Ports {
    const fn starting_at(next: u16) -> Self {
        Self { next, blocks: BTreeMap::new() }
    }

    fn take(&mut self, count: usize) -> io::Result<Vec<SocketAddr>> {
        let mut found = Vec::new();
        for port in (self.next..PORTS.end).chain(PORTS.start..self.next) {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            if self.reserve(port - port % BLOCK) && is_free(address)? {
                found.push(address);
            }
            if found.len() == count {
                self.next = port + 1;
                return Ok(found);
            }
        }
        Err(io::Error::new(ErrorKind::AddrInUse, format!("fewer than {count} free ports in {PORTS:?}")))
    }

    /// Returns `false` if another process has the block.
    fn reserve(&mut self, block: u16) -> bool {
        if let Entry::Vacant(entry) = self.blocks.entry(block) {
            match UdpSocket::bind((Ipv4Addr::LOCALHOST, block)) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => return false,
                socket => entry.insert(socket.ok()),
            };
        }
        true
    }
}

/// Binds without listening. A child process has a copy of this socket until its `exec`, and a listener would block the node.
fn is_free(address: SocketAddr) -> io::Result<bool> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    match socket.bind(&address.into()) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(false),
        bound => bound.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::{PORTS, Ports};

    #[test]
    fn two_programs_get_different_ports() {
        let mut programs = [Ports::starting_at(PORTS.end - 3), Ports::starting_at(PORTS.end - 3)];
        let addresses: BTreeSet<_> = (0..40).flat_map(|turn| programs[turn % 2].take(6).unwrap()).collect();
        assert_eq!(addresses.len(), 240);
        assert!(addresses.iter().all(|address| PORTS.contains(&address.port())));
    }

    #[test]
    fn port_with_a_listener_is_skipped() {
        let mut ports = Ports::starting_at(20_000);
        let listener = TcpListener::bind(ports.take(1).unwrap()[0]).unwrap();
        let used = listener.local_addr().unwrap();
        ports.next = used.port();
        assert!(!ports.take(2).unwrap().contains(&used));
    }
}
