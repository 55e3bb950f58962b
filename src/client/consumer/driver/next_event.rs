//! Waits for the next event that the program may have.
//!
//! An event that has arrived is not enough. Its partition must still belong to this program, the lease must be valid, and enough
//! positions must be stored. So one loop moves the readers, takes the leader's answers, and checks these conditions.
//!
//! If a reader reaches deleted events (a *gap*), the call doesn't fail at once, because an operator may have reset the consumer. The
//! driver first confirms its positions, and asks the leader which missing events the consumer may skip (*pass*).
//!
//! The *lease* is the time for which the leader's assignment of partitions is valid. The *plan* divides the partitions between the readers,
//! which are subscriptions. While it waits, the driver also opens and leaves partitions, and stores positions in the cluster.

use std::time::Duration;

use tercet_core::base::ids::Offset;
use tercet_core::entry::{Passing, partitions_in};

use super::{Driver, Mode, PassingQuestion};
use crate::admin::archive::Reader;
use crate::consumer::engine::Deadline;
use crate::consumer::readers::{Found, Readers};
use crate::error::Error;
use crate::requests::single::{Pending, Requester};

/// A call with a short timeout waits this long for the leader to say what the consumer passes.
const PASSING_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// A call with a timeout of zero doesn't wait. The program's descriptor doesn't show the answer, so it calls again after this time.
const PASSING_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Driver {
    /// `None`: the time is over, or a waker has ended the wait. `skips_pause`: a failed event comes again without its pause.
    pub(super) fn find_event(
        &mut self,
        readers: &mut Readers,
        deadline: Deadline,
        skips_pause: bool,
    ) -> Result<Option<Found>, Error> {
        self.leader.check()?;
        self.mode = Mode::Active;
        let mut wait = None;
        loop {
            let found = self.search(readers, wait.take(), skips_pause)?;
            // The front reader's poll also watches the connections to the leader, so an answer may have arrived there.
            if readers.front_mut().take_other_ready() {
                self.leader.turn(Duration::ZERO)?;
            }
            self.update()?;
            if !self.wait_for_needed_answers(deadline)? {
                return Ok(None);
            }
            // The answers have caused new requests, which must also be answered before the next event.
            if self.engine().is_draining() {
                continue;
            }
            if let Some(error) = readers.take_gap() {
                self.explain_gap(readers, error, self.leader.until(deadline))?;
                if readers.has_gap() {
                    return Ok(None);
                }
            }
            let is_allowed = self.leader.is_allowed();
            match found {
                Some(found) if !found.is_current(&self.engine().partitions) => continue,
                Some(found) if is_allowed => return Ok(Some(found)),
                None if self.is_plan_due() => continue,
                _ => {}
            }

            // Without an event, a consumer needs no leader.
            let needs_leader = !is_allowed && (found.is_some() || !self.leader.is_connected());
            let left = self.leader.until(deadline);
            if needs_leader {
                self.leader.check_allowed(left)?;
            }
            if self.leader.take_woken() || left.is_zero() {
                return Ok(None);
            }
            wait = Some(left.min(self.prepare_wait(readers)?));
        }
    }

    fn is_plan_due(&self) -> bool {
        // Partitions that were assigned together share one subscription.
        self.engine().partitions.is_plan_due() && self.engine().requests.opening() == 0
    }

    /// A newly opened partition may have been reset. So the readers pass no missing events until the leader is asked again.
    fn forget_old_passing(&mut self, readers: &mut Readers) {
        if self.has_new_partition {
            self.has_new_partition = false;
            readers.set_passing(Passing::NONE);
            self.passing_question = None;
        }
    }

    /// If a new plan is due, moves the subscriptions to the positions of their partitions.
    pub(super) fn arrange(&mut self, readers: &mut Readers) {
        if self.is_plan_due() {
            self.forget_old_passing(readers);
            readers.exclude_outputs(&self.engine().requests);
            readers.arrange(&mut self.engine_mut().partitions);
        }
    }

    /// Looks for an event, after a wait for the network.
    fn search(
        &mut self,
        readers: &mut Readers,
        wait: Option<Duration>,
        skips_pause: bool,
    ) -> Result<Option<Found>, Error> {
        if let Some(wait) = wait {
            let received = readers.receive(wait);
            self.leader.finish_wait();
            self.note_gap(readers, received)?;
        }
        if readers.has_gap() {
            return Ok(None);
        }
        self.arrange(readers);
        // Only the pause after a failure needs the clock. At `u64::MAX`, each pause is over.
        let has_failure = self.engine().partitions.failed() != 0;
        let now_ns = if has_failure && !skips_pause { self.leader.now_ns() } else { u64::MAX };
        let found = readers.search(&mut self.engine_mut().partitions, now_ns);
        let found = self.note_gap(readers, found)?;
        // If the readers' node is behind, this worker isn't free: another one may have the events.
        if found.is_none() && self.engine().partitions.have_read(self.worker().last_offset()) {
            let now_ns = self.leader.now_ns();
            self.engine_mut().requests.worker_mut().note_free(now_ns);
        }
        Ok(found)
    }

    /// Receives although no reader wants an event. Otherwise the descriptor would stay readable, and an event loop would never
    /// sleep.
    pub(super) fn receive(&mut self, readers: &mut Readers) -> Result<(), Error> {
        if !self.leader.was_woken() {
            let received = readers.receive(Duration::ZERO);
            self.note_gap(readers, received)?;
            if readers.front_mut().take_other_ready() {
                self.leader.turn(Duration::ZERO)?;
            }
        }
        Ok(())
    }

    /// Sends what waits, and returns how long to wait for the network at most.
    fn prepare_wait(&mut self, readers: &mut Readers) -> Result<Duration, Error> {
        self.leader.prepare_wait()?;
        self.update()?;
        // `update` can add requests, so this second call sends them and computes the limit.
        let limit = self.leader.prepare_wait()?;
        let leader = &self.leader;

        // `None`: the program can take an event now. Otherwise events that have arrived don't end the wait, and this is its limit.
        let blocked_for = match () {
            () if self.engine().has_partition_changes() => Some(Duration::ZERO),
            () if self.engine().needs_answers() => Some(leader.until_no_progress()),
            // An event that the program has comes again only if the program gives it up, so it is no reason to wake it.
            () if self.engine().has_attempt() => Some(Duration::MAX),
            () if self.passing_question.is_some() => Some(PASSING_POLL_INTERVAL),
            () if readers.has_gap() || self.is_plan_due() => Some(Duration::ZERO),
            () if leader.is_allowed() => None,
            // Once this time is over, only a waiting event makes the call fail.
            () => {
                Some(Some(leader.until_not_allowed()).filter(|left| !left.is_zero()).unwrap_or(Duration::MAX))
            }
        };
        let until = |at_ns: u64| Duration::from_nanos(at_ns.saturating_sub(leader.now_ns()));
        let retry = self.engine().partitions.next_retry().map(|retry| until(retry.at_ns));
        let until_event = readers.prepare_wait(&self.engine().partitions, blocked_for.is_none());
        let until_store = self.engine().next_store_ns().map_or(Duration::MAX, until);
        Ok(blocked_for.or(retry).unwrap_or(Duration::MAX).min(until_event).min(limit).min(until_store))
    }

    /// The program waits for the descriptor, for at most the returned time. Meanwhile the thread must not take what arrives.
    pub fn arm(&mut self, readers: &mut Readers) -> Result<Duration, Error> {
        if self.mode == Mode::Released {
            return Ok(Duration::ZERO);
        }
        self.mode = Mode::Armed;
        let limit = self.prepare_wait(readers)?;
        let due = self.engine().batch_due().filter(|_| !self.engine().needs_answers());
        Ok(due.map_or(limit, |due| limit.min(self.leader.until(due))))
    }

    pub fn finish_wait(&mut self) {
        self.leader.finish_wait();
    }

    /// Holds back an error about deleted events: pauses the readers, and confirms the positions. The consumer may have been reset
    /// meanwhile.
    fn note_gap<T: Default>(&mut self, readers: &mut Readers, result: Result<T, Error>) -> Result<T, Error> {
        let error = match result {
            Err(error @ Error::Trimmed { .. }) => error,
            // Its positions can follow lost events, so the consumer ends, and stores no more positions.
            Err(error @ Error::EventsLost { .. }) => return Err(self.leader.end(error)),
            result => return result,
        };
        readers.note_gap(error, &mut self.engine_mut().partitions);
        self.engine_mut().confirm_positions();
        Ok(T::default())
    }

    /// Asks the leader what the open partitions pass. `None`: `limit` is zero, and the answer has not arrived yet.
    fn ask_passing(&mut self, limit: Duration) -> Result<Option<Passing>, Error> {
        let open = self.engine().open_partitions();
        let timeout = self.cluster().timeout;
        let question = self.passing_question.take();
        if !limit.is_zero() {
            let cluster = self.cluster().clone().with_timeout(limit.max(PASSING_TIMEOUT_MIN).min(timeout));
            return Requester::new(&cluster)?.fetch_passing(self.worker().name(), open).map(Some);
        }
        let mut question = match question {
            Some(question) => question,
            None => Box::new(PassingQuestion {
                requester: Requester::new(self.cluster())?,
                pending: Pending::default(),
                deadline: self.leader.deadline_after(timeout),
            }),
        };
        let passing = question.requester.poll_passing(&mut question.pending, self.worker().name(), open)?;
        if passing.is_none() {
            if self.leader.until(question.deadline).is_zero() {
                return Err(Error::NoProgress { waiting: 1, waited: timeout });
            }
            self.passing_question = Some(question);
        }
        Ok(passing)
    }

    /// The leader has confirmed the positions. `Ok`: the consumer passes the deleted events, or they belong to partitions that this
    /// program doesn't have any more. Or the readers still have the gap, because a call with a timeout of zero can't wait.
    pub(super) fn explain_gap(
        &mut self,
        readers: &mut Readers,
        error: Error,
        limit: Duration,
    ) -> Result<(), Error> {
        let Error::Trimmed { first_offset, .. } = error else { return Err(error) };
        self.forget_old_passing(readers);
        let Some(passing) = self.ask_passing(limit)? else {
            readers.note_gap(error, &mut self.engine_mut().partitions);
            return Ok(());
        };
        let has_changed = readers.set_passing(passing);
        // The readers subscribe again with the new permission. If the gap comes again, it is an error.
        if has_changed && !passing.is_none() {
            return Ok(());
        }

        let partitions = &self.engine().partitions;
        let requests = &self.engine().requests;
        let open = self.engine().open_partitions();
        let unread = || partitions_in(open).map(|partition| (partitions.first_unread(partition), partition));
        let Some((position, lowest)) = unread().min().filter(|(lowest, _)| lowest.0 < first_offset) else {
            return Ok(());
        };
        // A reset of the whole consumer would repeat the events of the other partitions.
        let are_all = unread().all(|(offset, _)| offset.0 < first_offset);
        let name = if are_all && open.count_ones() > 1 {
            requests.worker().name().to_owned()
        } else {
            requests.name_of(lowest)
        };

        // The next two requests only make the error more precise, so their failures are ignored.
        let cluster = self.leader.cluster();
        let cluster = (!limit.is_zero()).then(|| cluster.clone().with_timeout(limit.min(cluster.timeout)));
        // The reader's node may be behind, and its answer comes only after the events that were sent before it.
        let filter = readers.front().filter();
        let newest = cluster
            .as_ref()
            .and_then(|cluster| cluster.fetch_intact_start(Reader::Filter(filter.text()), position.0).ok());
        let first_offset = first_offset.max(newest.unwrap_or(0));
        let matching = cluster
            .filter(|_| newest.is_some())
            .and_then(|cluster| cluster.count_deleted(filter.text(), position, Offset(first_offset)))
            .filter(|events| *events > 0);
        let position = position.0;
        let filter = filter.text().to_owned();
        Err(Error::DeletedUnread { name, position, first_offset, filter, matching })
    }
}
