//! The short path for a program that polls in a loop.
//!
//! A whole turn asks the poll what is ready, reads, and checks all connections and deadlines. For a moment after a turn that
//! didn't wait, a call can read only its busy socket instead. A message then needs one system call, not two. The poll keeps all
//! other events for the next whole turn.
//!
//! A *turn* here is one call of [`Links::run_once`]. A direct read has the same effects for its connection: it can also write or close it.

use super::link::Link;
use super::{Handler, LinkRef, Links};
use crate::error::Error;

/// For this long, direct reads replace whole turns. Other connections, deadlines and wakers are late by at most this time.
pub(crate) const DIRECT_READS_NS: u64 = 100_000;

#[derive(Clone, Copy)]
pub(crate) struct DirectRead {
    link: LinkRef,
    now_ns: u64,
}

impl Links {
    /// `Some`: [`read_directly`](Self::read_directly) can replace a turn with a timeout of zero.
    pub(crate) fn plan_direct_read(&self, link: LinkRef) -> Option<DirectRead> {
        let until_ns = self.direct_until_ns.filter(|_| !self.is_woken())?;
        let now_ns = self.now_ns();
        (now_ns < until_ns).then_some(DirectRead { link, now_ns })
    }

    /// Whether a direct read would do nothing. Only shared memory can tell that without a system call.
    pub(crate) fn is_quiet(&self, read: DirectRead) -> bool {
        let is_empty = |found: &Link| found.stream.as_ref().is_some_and(|stream| stream.is_known_empty());
        self.get(read.link).is_some_and(|found| !found.kept && found.out.is_empty() && is_empty(found))
    }

    /// Reads and writes one open connection without waiting, and passes its complete messages to `handler`.
    pub(crate) fn read_directly(
        &mut self,
        DirectRead { link, now_ns }: DirectRead,
        handler: &mut impl Handler,
    ) -> Result<(), Error> {
        let Some(found) = self.get_mut(link) else { return Ok(()) };
        // The poll was not asked, so assume that data has arrived, unless the handler has left a message in the inbox.
        found.readable |= !found.kept;
        self.held_ns = Some(now_ns);
        let result = self.process(link.slot, handler);
        self.held_ns = None;
        result
    }
}
