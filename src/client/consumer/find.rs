//! Waits for the next event that the program may have.

use std::time::Duration;

use super::LockedConsumer;
use super::leader_queue::Deadline;
use super::partitions::State;
use super::readers::Found;
use crate::base::ids::Offset;
use crate::client::error::Error;
use crate::entry::partitions_in;

impl LockedConsumer<'_> {
    /// `None`: the time is over, or a waker has ended the wait. `is_hurried`: a failed event comes again without its pause.
    pub fn find_event(&mut self, deadline: Deadline, is_hurried: bool) -> Result<Option<Found>, Error> {
        self.engine.leader().check()?;
        self.engine.end_release();
        let mut wait = None;
        loop {
            let found = self.search(wait.take(), is_hurried)?;
            if self.readers.front_mut().take_other_ready() {
                self.engine.leader_mut().turn(Duration::ZERO)?;
            }
            self.engine.update()?;
            if !self.engine.wait_for_needed_answers(deadline)? {
                return Ok(None);
            }
            if self.engine.is_draining() {
                continue;
            }
            self.report_gap(deadline)?;
            let is_allowed = self.engine.leader().is_allowed();
            match found {
                Some(found) if !found.is_current(self.engine.partitions()) => continue,
                Some(found) if is_allowed => return Ok(Some(found)),
                None if self.is_plan_due() => continue,
                _ => {}
            }
            // Without an event, a consumer needs no leader.
            let needs_leader = !is_allowed && (found.is_some() || !self.engine.leader().is_connected());
            let left = self.engine.leader().until(deadline);
            if needs_leader {
                self.engine.leader_mut().check_allowed(left)?;
            }
            if self.engine.leader_mut().take_woken() || left.is_zero() {
                return Ok(None);
            }
            wait = Some(left.min(self.prepare_wait(true)?));
        }
    }

    fn is_plan_due(&self) -> bool {
        // Partitions that were assigned together share one subscription.
        self.engine.partitions().is_plan_due() && self.engine.leader().requests().opening() == 0
    }

    pub fn arrange(&mut self) {
        if self.is_plan_due() {
            let requests = self.engine.leader().requests();
            if !requests.worker().is_shared() {
                let (name, id) = (requests.worker().name(), requests.advances()[0].producer_id());
                self.readers.front_mut().exclude_outputs(name, Some(id));
            }
            self.readers.arrange(self.engine.partitions_mut());
        }
    }

    /// Looks for an event, after a wait for the network.
    fn search(&mut self, wait: Option<Duration>, is_hurried: bool) -> Result<Option<Found>, Error> {
        if let Some(wait) = wait {
            let received = self.readers.receive(wait);
            self.engine.leader_mut().finish_wait();
            self.note_gap(received)?;
        }
        if self.readers.has_gap() {
            return Ok(None);
        }
        self.arrange();
        // Only the pause after a failure needs the clock. At `u64::MAX`, each pause is over.
        let has_failure = self.engine.partitions().failed() != 0;
        let now_ns = if has_failure && !is_hurried { self.engine.leader().now_ns() } else { u64::MAX };
        let found = self.readers.search(self.engine.partitions_mut(), now_ns);
        self.engine.leader_mut().requests_mut().set_passed(self.readers.passed());
        let found = self.note_gap(found)?;
        if found.is_none() {
            self.engine.note_no_event();
        }
        Ok(found)
    }

    /// Receives although no reader wants an event. Otherwise the descriptor would stay readable, and an event loop would never
    /// sleep.
    pub fn receive(&mut self) -> Result<(), Error> {
        if !self.engine.leader().was_woken() {
            let received = self.readers.receive(Duration::ZERO);
            self.note_gap(received)?;
            if self.readers.front_mut().take_other_ready() {
                self.engine.leader_mut().turn(Duration::ZERO)?;
            }
        }
        Ok(())
    }

    /// Sends what waits, and returns how long to wait for the network at most. `can_start`: the program can take an event.
    pub fn prepare_wait(&mut self, can_start: bool) -> Result<Duration, Error> {
        self.engine.leader_mut().prepare_wait()?;
        self.engine.update()?;
        let limit = self.engine.leader_mut().prepare_wait()?;
        let (engine, leader) = (&*self.engine, self.engine.leader());
        let held = match () {
            () if engine.has_news() => Some(Duration::ZERO),
            () if engine.needs_answers() => Some(leader.until_no_progress()),
            () if !can_start => Some(Duration::MAX),
            () if self.readers.has_gap() || self.is_plan_due() => Some(Duration::ZERO),
            () if leader.is_allowed() => None,
            // Once this time is over, only a waiting event makes the call fail.
            () => {
                Some(Some(leader.until_not_allowed()).filter(|left| !left.is_zero()).unwrap_or(Duration::MAX))
            }
        };
        let retry = engine.partitions().next_retry();
        let retry = retry.map(|(at_ns, _)| Duration::from_nanos(at_ns.saturating_sub(leader.now_ns())));
        let until_event = self.readers.prepare_wait(engine.partitions(), held.is_none());
        Ok(held.or(retry).unwrap_or(Duration::MAX).min(until_event).min(limit).min(engine.until_due()))
    }

    /// Only the leader knows whether the consumer was reset after its events were deleted.
    fn note_gap<T: Default>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        let error = match result {
            Err(error @ Error::Trimmed { .. }) => error,
            // Its positions must not be stored any more.
            Err(error @ Error::EventsLost { .. }) => return Err(self.engine.leader_mut().end(error)),
            result => return result,
        };
        self.readers.note_gap(error, self.engine.partitions_mut());
        self.engine.confirm_positions();
        Ok(T::default())
    }

    /// Returns the error about deleted events. The leader has confirmed the positions.
    fn report_gap(&mut self, deadline: Deadline) -> Result<(), Error> {
        let gap = self.readers.take_gap();
        gap.map_or(Ok(()), |error| self.explain_gap(error, self.engine.leader().until(deadline)))
    }

    /// `Ok`: the deleted events belong to partitions that this program doesn't have any more.
    pub fn explain_gap(&self, error: Error, limit: Duration) -> Result<(), Error> {
        let Error::Trimmed { first_offset, .. } = error else { return Err(error) };
        let (partitions, requests) = (self.engine.partitions(), self.engine.leader().requests());
        let Some((position, lowest)) = partitions.lowest().filter(|(lowest, _)| lowest.0 < first_offset)
        else {
            return Ok(());
        };
        // A reset of the whole consumer would repeat the events of the other partitions.
        let open = partitions.all_in(State::Open);
        let are_all = partitions_in(open).all(|partition| partitions.position(partition).0 < first_offset);
        let name = if are_all && open.count_ones() > 1 {
            requests.worker().name().to_owned()
        } else {
            requests.name_of(lowest)
        };
        let cluster = self.engine.leader().cluster();
        let cluster = (!limit.is_zero()).then(|| cluster.clone().with_timeout(limit.min(cluster.timeout)));
        // The reader's node may be behind, and its answer comes only after the events that were sent before it.
        let newest = cluster.as_ref().and_then(|cluster| cluster.first_offset().ok());
        let (first_offset, filter) = (first_offset.max(newest.unwrap_or(0)), self.readers.front().filter());
        let matching = cluster
            .filter(|_| newest.is_some() && !filter.matches_all())
            .and_then(|cluster| cluster.count_deleted(filter.text(), position, Offset(first_offset)))
            .filter(|events| *events > 0);
        let (position, filter) = (position.0, filter.text().to_owned());
        Err(Error::DeletedUnread { name, position, first_offset, filter, matching })
    }
}
