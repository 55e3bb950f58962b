//! Passes the acknowledgements of calls to the service, which sends its replies in their place.
//!
//! A call takes the way of any event, and so do its repetitions. Only its connection is marked. The dispatcher gets the acknowledgement
//! too, but only to release the client's share of the log. So a slow service delays no other publisher.

use std::collections::BTreeSet;

use tercet_core::protocol::client::AckRun;

use crate::agent::rings::backlog::Backlog;
use crate::agent::rings::commands::ConnectionId;
use crate::agent::rings::ring::RingSender;
use crate::agent::service::AckedCalls;

#[derive(Default)]
pub struct Callers {
    connections: BTreeSet<ConnectionId>,
    /// `None`: this node runs no service, and takes no calls.
    ring: Option<RingSender<AckedCalls>>,
    backlog: Backlog<AckedCalls>,
    has_had_callers: bool,
}

impl Callers {
    pub fn new(ring: Option<RingSender<AckedCalls>>) -> Self {
        Self { ring, ..Self::default() }
    }

    pub const fn has_service(&self) -> bool {
        self.ring.is_some()
    }

    pub fn add(&mut self, connection: ConnectionId) {
        self.connections.insert(connection);
        self.has_had_callers = true;
    }

    pub const fn has_had_callers(&self) -> bool {
        self.has_had_callers
    }

    pub fn remove(&mut self, connection: ConnectionId) {
        self.connections.remove(&connection);
    }

    #[inline]
    pub fn is_caller(&self, connection: ConnectionId) -> bool {
        self.connections.contains(&connection)
    }

    /// The dispatcher limits the calls of each connection, and so the backlog.
    pub fn send(&mut self, calls: AckedCalls) {
        let Some(ring) = &mut self.ring else { return };
        // After an election, each repeated call comes alone.
        let last = self
            .backlog
            .last_mut()
            .filter(|last| last.connection == calls.connection && last.run.is_continued_by(&calls.run));
        match last {
            Some(last) => {
                *last = AckedCalls {
                    run: AckRun { count: last.run.count + calls.run.count, ..last.run },
                    ..calls
                }
            }
            None => self.backlog.send(ring, calls),
        }
    }

    pub fn flush(&mut self) -> usize {
        self.ring.as_mut().map_or(0, |ring| self.backlog.flush(ring))
    }

    pub fn is_backed_up(&self) -> bool {
        !self.backlog.is_empty()
    }
}
