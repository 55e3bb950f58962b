//! Divides the file descriptors of the process between the log, the peers and the clients.
//!
//! Otherwise clients could take all descriptors, and the node could neither create a segment nor connect to a peer. The module also raises
//! the limit of the process.

use std::fs::File;
use std::os::fd::AsRawFd;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::agent::conductor::ConductorSettings;

/// The log's new segments get 1/8 of the descriptors.
const LOG_SHARE: usize = 8;
/// On each port, connections in the handshake get 1/16 of the descriptors.
const HANDSHAKES_SHARE: usize = 16;
/// One stream in each direction, and two more while a connection is replaced.
const STREAMS_PER_PEER: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Shares {
    /// Connections in the handshake, on each port.
    pub handshakes: usize,
    /// A client connection is accepted only if its descriptor is below this number.
    pub client_descriptors: usize,
}

/// Raises the soft limit of open files to the hard limit, and returns the new limit.
pub fn raise_file_limit() -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // Some systems refuse 'unlimited'. The old limit then remains.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

/// Reserves descriptors for the log, the peers and control connections. Clients get the rest.
pub(super) fn split_descriptors(limit: usize, peers: usize) -> Shares {
    let handshakes = ConductorSettings::HANDSHAKES_LIMIT.min(limit / HANDSHAKES_SHARE);
    let kept = limit / LOG_SHARE
        + 2 * handshakes
        + peers * STREAMS_PER_PEER
        + ConductorSettings::CONTROL_CONNECTIONS;
    Shares { handshakes, client_descriptors: limit.saturating_sub(kept) }
}

/// Logs a warning if there are too few descriptors for `connections_max` clients. Call it when the log is open.
pub(super) fn warn_if_too_few(limit: usize, shares: Shares, connections_max: usize) {
    // The system returns the lowest free descriptor, so this is about the number of open files.
    let in_use = File::open("/dev/null").map_or(limit, |file| file.as_raw_fd() as usize);
    let clients = shares.client_descriptors.saturating_sub(in_use);
    if clients < connections_max {
        tracing::warn!(
            "the limit of open files ({limit}) allows only about {clients} clients, but limits.connections_max is \
             {connections_max}; raise it (`ulimit -n`, or LimitNOFILE in systemd)"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::{Shares, split_descriptors};

    #[test]
    fn clients_get_the_remaining_descriptors() {
        assert_eq!(split_descriptors(1024, 2), Shares { handshakes: 64, client_descriptors: 744 });
        assert_eq!(split_descriptors(1 << 20, 6).handshakes, 256);
        assert_eq!(split_descriptors(16, 6), Shares { handshakes: 1, client_descriptors: 0 });
    }
}
