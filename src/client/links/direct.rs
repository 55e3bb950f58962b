//! The short path for a program that polls in a loop.
//!
//! A whole turn asks the poll what is ready, reads, and checks all connections and deadlines. For a moment after a turn that
//! didn't wait, a call can read only its busy socket instead. A message then needs one system call, not two. The poll keeps all
//! other events for the next whole turn.
//!
//! A *turn* here is one call of [`Links::run_once`]. A direct read has the same effects for its connection: it can also write or close it.

use super::{Handler, LinkRef, Links};
use crate::client::error::Error;

/// For this long, direct reads replace whole turns. Other connections, deadlines and wakers are late by at most this time.
pub(in super::super) const DIRECT_READS_NS: u64 = 100_000;

impl Links {
    /// Whether [`read_directly`](Self::read_directly) can replace a turn with a timeout of zero.
    pub(in super::super) fn can_read_directly(&self) -> bool {
        !self.is_woken() && self.direct_until_ns.is_some_and(|until_ns| self.now_ns() < until_ns)
    }

    /// Reads and writes one open connection without waiting, and passes its complete messages to `handler`.
    pub(in super::super) fn read_directly(
        &mut self,
        link: LinkRef,
        handler: &mut impl Handler,
    ) -> Result<(), Error> {
        let Some(found) = self.get_mut(link) else { return Ok(()) };
        // The poll was not asked, so assume that data has arrived, unless the handler has left a message in the inbox.
        found.readable |= !found.kept;
        self.process(link.slot, handler)
    }
}
