//! Opens listening ports.
//!
//! The node, the HTTP server and the Kafka gateway all use this file, so their ports have the same options and error messages.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use mio::net::TcpListener;
use socket2::{Domain, Protocol, Socket, Type};
use thiserror::Error;

/// Most connections that wait in the system to be accepted. Linux reduces it to `net.core.somaxconn`, which is 4096 by default.
/// Clients that find the queue full try again after a second.
const BACKLOG: i32 = 4096;

/// A listening port can't be opened.
#[derive(Debug, Error)]
pub enum BindError {
    #[error(
        "cannot listen on {address}: port in use. Stop the process that uses it, or configure another port"
    )]
    PortInUse { address: SocketAddr },
    /// The address doesn't belong to this machine.
    #[error(
        "cannot listen on {address}: not an address of this machine. Correct this node's entry in `nodes`, or set \
         `listen`"
    )]
    NotOurs { address: SocketAddr },
    #[error("cannot listen on {address}: {source}")]
    Other { address: SocketAddr, source: io::Error },
}

/// Opens a non-blocking listener.
///
/// `SO_REUSEADDR` allows a restarted node to open its port while old connections are still in TIME_WAIT. Two running
/// nodes still can't share a port.
pub fn bind_listener(address: SocketAddr) -> Result<TcpListener, BindError> {
    open(address).map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => BindError::PortInUse { address },
        io::ErrorKind::AddrNotAvailable => BindError::NotOurs { address },
        _ => BindError::Other { address, source },
    })
}

fn open(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP)) {
        // The system has no IPv6.
        Err(_) if address.is_ipv6() && address.ip().is_unspecified() => {
            return open(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())));
        }
        socket => socket?,
    };
    if address.is_ipv6() {
        // `[::]` includes all IPv4 addresses, whatever the system's default is.
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(TcpListener::from_std(socket.into()))
}
