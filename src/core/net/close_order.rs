//! The order in which the sockets of a killed process close.
//!
//! Linux closes the highest descriptors first. The peers of a dead leader elect a new one as soon as its connections and its port
//! are closed. With low descriptors, they would wait until the connections of all clients have closed.
//!
//! So these functions *raise* a socket: they duplicate its descriptor to a high number. The duplicate replaces the original.

use std::os::fd::{AsFd, OwnedFd};

/// Above the descriptors of most clients. The second number is for a process with the usual limit of 1,024.
const LOWEST_OF_STREAMS: [i32; 2] = [16_000, 900];
/// Ports close before streams, so that a peer's next dial is refused.
const LISTENERS_ABOVE: i32 = 100;

/// A descriptor of this stream that closes before those of clients. `None`: the limit of open files allows none.
pub(super) fn raise_stream(stream: impl AsFd) -> Option<OwnedFd> {
    duplicate_above(stream, 0)
}

/// Raises a listener, which must not be registered yet. If the limit of open files forbids that, the listener keeps its descriptor.
#[must_use]
pub fn raise_listener(listener: mio::net::TcpListener) -> mio::net::TcpListener {
    duplicate_above(&listener, LISTENERS_ABOVE).map_or(listener, Into::into)
}

fn duplicate_above(socket: impl AsFd, extra: i32) -> Option<OwnedFd> {
    let duplicate = |lowest: i32| rustix::io::fcntl_dupfd_cloexec(&socket, lowest + extra).ok();
    LOWEST_OF_STREAMS.into_iter().find_map(duplicate)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpStream};
    use std::os::fd::AsRawFd;

    use super::{raise_listener, raise_stream};
    use crate::net::bind_listener;

    #[test]
    fn port_closes_before_peers_and_clients() {
        let listener = raise_listener(bind_listener((Ipv4Addr::LOCALHOST, 0).into()).unwrap());
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let peer = raise_stream(&client).unwrap();
        assert!(listener.as_raw_fd() > peer.as_raw_fd() && peer.as_raw_fd() > client.as_raw_fd());
    }
}
