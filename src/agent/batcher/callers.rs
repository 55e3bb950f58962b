//! Passes the acknowledgements of calls to the service, which sends its replies in their place.
//!
//! A call takes the way of any event, and so do its repetitions. Only its connection is marked. The dispatcher gets the acknowledgement
//! too, but only to release the client's share of the log. So a slow service delays no other publisher.

use std::collections::BTreeSet;

use crate::agent::rings::backlog::Backlog;
use crate::agent::rings::commands::ConnectionId;
use crate::agent::rings::ring::RingSender;
use crate::agent::service::AckedCalls;
use crate::base::ids::Offset;
use crate::protocol::client::AckRun;

#[derive(Default)]
pub struct Callers {
    connections: BTreeSet<ConnectionId>,
    /// `None`: this node runs no service, and takes no calls.
    ring: Option<RingSender<AckedCalls>>,
    backlog: Backlog<AckedCalls>,
}

impl Callers {
    pub fn new(ring: Option<RingSender<AckedCalls>>) -> Self {
        Self { ring, ..Self::default() }
    }

    pub fn add(&mut self, connection: ConnectionId) {
        self.connections.insert(connection);
    }

    pub fn remove(&mut self, connection: ConnectionId) {
        self.connections.remove(&connection);
    }

    /// `last_offset` is the last committed event.
    #[inline]
    pub fn note_ack(&mut self, connection: ConnectionId, run: AckRun, last_offset: Offset) {
        if let Some(ring) = &mut self.ring
            && self.connections.contains(&connection)
            && run.kind.has_reply()
        {
            self.backlog.send(ring, AckedCalls { connection, run, last_offset });
        }
    }

    pub fn flush(&mut self) -> usize {
        self.ring.as_mut().map_or(0, |ring| self.backlog.flush(ring))
    }

    /// Whether the service is too slow for further calls.
    pub fn is_backed_up(&self) -> bool {
        !self.backlog.is_empty()
    }
}
