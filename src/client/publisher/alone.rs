//! Requests that are alone in flight: a write of a table, or a transaction.
//!
//! Their caller must know whether the request is stored, is not stored, or may be either. An ordinary publisher keeps its events after an
//! error, and sends them later. So here each error ends the publisher, and becomes `UnknownResult` if a node may have the request.

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::protocol::client::Condition;

use super::Publisher;
use super::core::Mode;
use super::engine::Engine;
use super::event::{Committed, Event};
use crate::due_time::Timing;
use crate::error::Error;
use crate::table::transaction::with_sum;

impl Publisher {
    /// Publishes one event, and returns its offset. `None`: its condition doesn't hold.
    pub(crate) fn publish_alone(
        &self,
        event: Event<'_>,
        timing: Timing<'_>,
        condition: Option<Offset>,
    ) -> Result<Option<u64>, Error> {
        let mut engine = self.handle.lock()?;
        let first = engine.begin_request(condition.map_or(Mode::Stream, Mode::CompareAndSet));
        engine.send(&event, timing, 0)?;
        let stored = engine.await_result(first).map_err(|error| engine.give_up(error))?;
        Ok(stored.map(|stored| stored.offset))
    }

    /// Publishes a transaction, whose limits the caller has checked. `sum` is set if it has an id. After the inner error, which is a
    /// conflict or a reused id, the publisher remains usable.
    pub(crate) fn publish_together(
        &self,
        events: &[(Event<'_>, Timing<'_>)],
        conditions: &[Condition],
        sum: Option<u64>,
    ) -> Result<Result<Committed, Error>, Error> {
        let mut engine = self.handle.lock()?;
        let first = engine.begin_request(Mode::Transaction(conditions.into()));
        let producer = engine.queue.requests.name.clone();
        let added = with_sum(events, sum, &producer, |events| engine.add_transaction(events));
        let conflict = || Error::Conflict {
            text: "a row does not have the version that the transaction requires".to_owned(),
        };
        match added.and_then(|()| engine.await_result(first)) {
            Ok(committed) => Ok(committed.ok_or_else(conflict)),
            Err(error @ Error::IdReused { .. }) if engine.outbox().is_empty() => Ok(Err(error)),
            Err(error) => Err(engine.give_up(error)),
        }
    }

    /// Stores the event together with a row, if the row's key has this version. False: nothing is stored.
    #[doc(hidden)]
    pub fn publish_with_row(
        &self,
        event: Event<'_>,
        row: tercet_core::entry::RowChange<'_>,
        version: Offset,
    ) -> Result<bool, Error> {
        let condition = Condition { table: row.table.into(), key: row.key.into(), version };
        let stored = Event::with_row(row.table, row.key, row.value, |put| {
            self.publish_together(&[(event, Timing::Now), (put, Timing::Now)], &[condition], None)
        })?;
        match stored {
            Err(Error::Conflict { .. }) => Ok(false),
            stored => stored.map(|_| true),
        }
    }
}

impl Engine {
    /// Returns the request's first sequence.
    fn begin_request(&mut self, mode: Mode) -> Sequence {
        let core = &mut self.queue.requests;
        assert!(core.outbox.is_empty(), "no other request is in flight");
        core.mode = mode;
        core.was_interrupted = false;
        core.outbox.next_sequence()
    }

    /// Sends nothing, so no part of the transaction leaves by itself.
    fn add_transaction(&mut self, events: &[(Event<'_>, Timing<'_>)]) -> Result<(), Error> {
        let core = self.queue.for_adding();
        core.notice.restart();
        events.iter().try_for_each(|(event, timing)| core.push(event, *timing).map(drop))
    }

    /// The acknowledgement of the first event has the result of the whole request. `None`: a conflict.
    fn await_result(&mut self, first: Sequence) -> Result<Option<Committed>, Error> {
        let waited = self.wait_for_acks_before(self.outbox().next_sequence());
        let core = &mut self.queue.requests;
        let ack = core.acks.front().map(|run| run.ack(0));
        core.acks.clear();
        let not_stored = core.outbox.not_stored.take();
        core.report_refusal(|_| true)?;
        let stored =
            ack.and_then(|ack| Some(Committed { offset: ack.offset?, is_duplicate: ack.is_duplicate }));
        let is_conflict = not_stored == Some(first.0);
        let forgotten =
            |what| Error::NotReady { text: format!("the cluster has forgotten {what} during the call") };
        let reason = match waited {
            Ok(()) if stored.is_some() || is_conflict => return Ok(stored),
            // Without an offset, the acknowledgement doesn't show whether the request was stored.
            Ok(()) if ack.is_some_and(|ack| ack.is_duplicate) => {
                forgotten("whether it was a conflict or a duplicate")
            }
            Err(reason) if ack.is_none() && !core.may_have_written() => return Err(reason),
            Ok(()) | Err(Error::IdentityExpired { .. }) => forgotten("this client"),
            Err(reason) => reason,
        };
        Err(Error::UnknownResult { reason: Box::new(reason) })
    }

    fn give_up(&mut self, error: Error) -> Error {
        self.close();
        self.queue.end(error)
    }
}
