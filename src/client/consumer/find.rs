//! Waits for the next event that the program may have.

use std::sync::MutexGuard;
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::Limit;
use super::engine::Engine;
use super::readers::{Found, Readers};
use super::reports::Reports;
use crate::base::ids::Offset;
use crate::client::error::Error;
use crate::entry::partitions_in;

/// A consumer during a call of the program. Meanwhile its thread does nothing.
pub(super) struct Call<'a> {
    pub engine: MutexGuard<'a, Engine>,
    pub readers: &'a mut Readers,
    pub reports: &'a mut Reports,
}

impl Call<'_> {
    /// `None`: the time is over, or a waker has ended the wait. `is_hurried`: a failed event comes again without its pause.
    pub fn find_event(&mut self, limit: Limit, is_hurried: bool) -> Result<Option<Found>, Error> {
        self.engine.storage.check()?;
        let mut wait = None;
        loop {
            let found = self.search(wait.take(), is_hurried)?;
            if self.readers.front_mut().take_other_ready() {
                self.engine.storage.turn(Duration::ZERO)?;
            }
            self.engine.update()?;
            let unstored_max = self.engine.unstored_max();
            if !self.engine.storage.wait_unless_woken(unstored_max, limit)? {
                return Ok(None);
            }
            self.engine.is_draining = false;
            self.engine.follow()?;
            if self.engine.is_draining {
                continue;
            }
            self.report_gap(limit)?;
            let is_allowed = self.engine.storage.is_allowed();
            match found {
                Some(found) if !found.is_current(&self.engine.partitions) => continue,
                Some(found) if is_allowed => return Ok(Some(found)),
                None if self.is_plan_due() => continue,
                _ => {}
            }
            // Without an event, a consumer needs no leader.
            let needs_leader = !is_allowed && (found.is_some() || !self.engine.storage.is_connected());
            let left = limit.left();
            if needs_leader {
                self.engine.storage.check_allowed(left)?;
            }
            if self.engine.storage.take_woken() || left.is_zero() {
                return Ok(None);
            }
            wait = Some(left.min(self.prepare_wait(true)?));
        }
    }

    fn is_plan_due(&self) -> bool {
        // Partitions that were assigned together share one subscription.
        self.engine.partitions.is_plan_due() && self.engine.storage.requests().opening == 0
    }

    pub fn arrange(&mut self) {
        if self.is_plan_due() {
            let requests = self.engine.storage.requests();
            if !requests.worker.is_shared {
                let (name, id) = (&requests.worker.name, requests.advances[0].producer_id);
                self.readers.front_mut().exclude_outputs(name, Some(id));
            }
            self.readers.arrange(&mut self.engine.partitions);
        }
    }

    /// Looks for an event, after a wait for the network.
    fn search(&mut self, wait: Option<Duration>, is_hurried: bool) -> Result<Option<Found>, Error> {
        if let Some(wait) = wait {
            let received = self.readers.receive(wait);
            self.engine.storage.finish_wait();
            self.note_gap(received)?;
        }
        if self.readers.gap.is_some() {
            return Ok(None);
        }
        self.arrange();
        let found = self.readers.search(&mut self.engine.partitions, is_hurried);
        let found = self.note_gap(found)?;
        if found.is_none() {
            self.engine.note_free();
        }
        Ok(found)
    }

    /// Receives although no reader wants an event. Otherwise the descriptor would stay readable, and an event loop would never
    /// sleep.
    pub fn receive(&mut self) -> Result<(), Error> {
        if !self.engine.storage.was_woken() {
            let received = self.readers.receive(Duration::ZERO);
            self.note_gap(received)?;
            if self.readers.front_mut().take_other_ready() {
                self.engine.storage.turn(Duration::ZERO)?;
            }
        }
        Ok(())
    }

    /// Sends what waits, and returns how long to wait for the network at most. `can_start`: the program can take an event.
    pub fn prepare_wait(&mut self, can_start: bool) -> Result<Duration, Error> {
        self.engine.storage.prepare_wait()?;
        self.engine.update()?;
        let Engine { storage, .. } = &mut *self.engine;
        let limit = storage.prepare_wait()?;
        let (engine, storage) = (&*self.engine, &self.engine.storage);
        let held = match () {
            () if engine.has_news() => Some(Duration::ZERO),
            () if !storage.has_stored(engine.unstored_max()) => Some(storage.until_no_progress()),
            () if !can_start => Some(Duration::MAX),
            () if self.readers.gap.is_some() || self.is_plan_due() => Some(Duration::ZERO),
            () if storage.is_allowed() => None,
            // Once this time is over, only a waiting event makes the call fail.
            () => Some(
                Some(storage.until_not_allowed()).filter(|left| !left.is_zero()).unwrap_or(Duration::MAX),
            ),
        };
        let retry =
            engine.partitions.next_retry().map(|(at, _)| at.saturating_duration_since(Instant::now()));
        let until_event = self.readers.prepare_wait(&engine.partitions, held.is_none());
        Ok(held.or(retry).unwrap_or(Duration::MAX).min(until_event).min(limit).min(engine.until_due()))
    }

    /// Only the leader knows whether the consumer was reset after its events were deleted.
    fn note_gap<T: Default>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        let Err(error @ Error::Trimmed { .. }) = result else { return result };
        self.readers.gap = Some(error);
        self.readers.pause(&mut self.engine.partitions);
        self.engine.confirm_positions();
        Ok(T::default())
    }

    /// Returns the error about deleted events. The leader has confirmed the positions.
    fn report_gap(&mut self, limit: Limit) -> Result<(), Error> {
        self.readers.gap.take().map_or(Ok(()), |error| self.explain_gap(error, limit.left()))
    }

    /// `Ok`: the deleted events belong to partitions that this program doesn't have any more.
    pub fn explain_gap(&self, error: Error, limit: Duration) -> Result<(), Error> {
        let Error::Trimmed { first_offset, .. } = error else { return Err(error) };
        let (partitions, requests) = (&self.engine.partitions, self.engine.storage.requests());
        let Some((position, lowest)) = partitions.lowest().filter(|(lowest, _)| lowest.0 < first_offset)
        else {
            return Ok(());
        };
        // A reset of the whole consumer would repeat the events of the other partitions.
        let are_all =
            partitions_in(partitions.open).all(|partition| partitions.position(partition).0 < first_offset);
        let name = if are_all && partitions.open.count_ones() > 1 {
            requests.worker.name.clone()
        } else {
            requests.name_of(lowest)
        };
        let cluster = self.engine.storage.cluster();
        let cluster = (!limit.is_zero()).then(|| cluster.clone().with_timeout(limit.min(cluster.timeout)));
        // The reader's node may be behind, and its answer comes only after the events that were sent before it.
        let newest = cluster.as_ref().and_then(|cluster| cluster.offset_at(UNIX_EPOCH).ok());
        let (first_offset, filter) = (first_offset.max(newest.unwrap_or(0)), self.readers.front().filter());
        let matching = cluster
            .filter(|_| newest.is_some() && !filter.matches_all())
            .and_then(|cluster| cluster.count_deleted(&filter.0, position, Offset(first_offset)))
            .filter(|events| *events > 0);
        let (position, filter) = (position.0, filter.0.clone());
        Err(Error::DeletedUnread { name, position, first_offset, filter, matching })
    }
}
