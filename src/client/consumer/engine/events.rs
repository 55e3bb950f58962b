//! What happens to a partition when the program begins, finishes or fails an event.

use std::time::Duration;

use super::Engine;
use crate::base::ids::Offset;
use crate::client::consumer::attempts::Attempts;
use crate::client::consumer::outputs::Outputs;
use crate::client::consumer::partitions::Failure;
use crate::client::error::Error;
use crate::client::system::ns;
use crate::entry::partitions_in;

impl Engine {
    pub fn attempts(&self, partition: usize) -> Attempts {
        self.policy.with_count(self.partitions.attempts(partition))
    }

    pub const fn limit_attempts(&mut self, max: u32) {
        self.policy.set_max(max);
    }

    /// The readers have no event for the program. If their node is behind, it isn't free: another worker may have the events.
    pub fn note_no_event(&mut self) {
        if self.partitions.have_read(self.worker().last_offset()) {
            let now_ns = self.leader.now_ns();
            self.worker_mut().note_free(now_ns);
        }
    }

    /// The next event may have attempts of an earlier program. Returns whether it needs a pause first.
    pub fn resume(&mut self, partition: usize) -> bool {
        let mut attempts = self.attempts(partition);
        let needs_pause = self.partitions.resume(partition) && attempts.resume();
        self.partitions.set_attempts(partition, attempts.count());
        needs_pause
    }

    /// An event that kills this process must count too. Later events can't have ended the process before: it would have met
    /// them earlier, because the stored position is never much older.
    ///
    /// False: the attempt is requested now, and the event must wait for the answer.
    pub fn is_start_stored(&mut self, partition: usize, offset: Offset) -> Result<bool, Error> {
        let is_stored = self.store_start(partition, offset);
        self.wait_unless(is_stored)
    }

    /// False: it has added a request.
    pub(super) fn store_start(&mut self, partition: usize, offset: Offset) -> bool {
        let attempts = self.attempts(partition);
        let is_early = self.counted_events > 0
            && self.partitions.is_counted(partition, offset, self.leader.last_turn_ns());
        if !is_early
            || attempts.are_endless()
            || self.partitions.requested(partition) == (offset, attempts.next())
        {
            return true;
        }
        self.store(partition, attempts.next());
        false
    }

    pub(super) fn wait_unless(&mut self, is_stored: bool) -> Result<bool, Error> {
        if is_stored {
            return Ok(true);
        }
        self.is_draining = true;
        self.leader.turn(Duration::ZERO).map(|()| false)
    }

    /// Whether the partitions of the program's events were opened over a minute ago.
    pub fn is_past_start(&self) -> bool {
        let is_early = |partition| self.partitions.is_counted(partition, Offset::ZERO, self.leader.now_ns());
        !partitions_in(self.partitions.running()).any(is_early)
    }

    /// The program gets an event.
    pub fn start_event(&mut self, partition: usize, offset: Offset) {
        self.partitions.start_event(partition, offset);
        let running = self.partitions.running();
        self.worker_mut().set_running(running);
        self.note_event(offset);
    }

    pub(super) fn note_event(&mut self, offset: Offset) {
        let now_ns = self.leader.last_turn_ns();
        self.event_ns = now_ns;
        self.worker_mut().note_event(offset, now_ns);
    }

    /// Whether the attempt that begins now is the first one after a takeover, or follows only failed ones.
    pub(super) const fn begin_takeover(&mut self) -> bool {
        self.is_takeover |= std::mem::replace(&mut self.has_opened, false);
        if self.is_takeover {
            self.worker_mut().expect_takeover();
        }
        self.is_takeover
    }

    /// The same, for a program that says whether the event has failed.
    pub fn begin_attempt(&mut self, partition: usize, offset: Offset) -> Outputs {
        let (attempts, is_takeover) = (self.attempts(partition), self.begin_takeover());
        self.start_event(partition, offset);
        // Counted at the start, so that a panic counts even if the program catches it.
        self.partitions.set_attempts(partition, attempts.next());
        self.leader.outputs_of(partition, offset, attempts.count()).with_takeover(is_takeover)
    }

    /// The program has no event any more.
    pub const fn end_events(&mut self) {
        self.partitions.end_events();
        self.worker_mut().set_running(0);
    }

    /// The events that `next` has returned are done, except `repeated`.
    pub fn finish_returned(&mut self, repeated: Option<(usize, Offset)>) {
        self.partitions.finish_running(repeated);
        self.end_events();
    }

    pub const fn note_success(&mut self) {
        self.policy.set_outage(false);
        self.is_takeover = false;
    }

    /// An event was given up after failures.
    pub const fn note_outage(&mut self) {
        self.policy.set_outage(true);
    }

    /// The event is done. Its outputs are written with the new position.
    pub fn finish_event(&mut self, partition: usize, offset: Offset, outputs: Outputs) -> Result<(), Error> {
        if self.add_finished(partition, offset, outputs) {
            self.leader.send_soon(1 << partition)
        } else {
            Ok(())
        }
    }

    /// Returns whether that needs a request now.
    pub(super) fn add_finished(&mut self, partition: usize, offset: Offset, outputs: Outputs) -> bool {
        self.events_since_crash += usize::from(self.crashed & 1 << partition != 0);
        self.partitions.finish_event(partition, offset);
        self.partitions.count_event(partition);
        self.counted_events = self.counted_events.saturating_sub(1);
        // Otherwise this attempt would count if an event of another partition kills the process.
        let has_stored_attempt = self.partitions.requested(partition).1 > 0 && self.worker().is_shared();
        if outputs.is_empty() && !has_stored_attempt {
            return false;
        }
        self.request(partition, 0, Some(outputs).filter(|outputs| !outputs.is_empty()));
        true
    }

    /// The next event comes again after a pause. `before`: its attempts, without the one that has failed.
    pub fn pause_partition(&mut self, partition: usize, before: u32, pause: Duration) {
        let retry_ns = self.leader.now_ns() + ns(pause);
        self.partitions.set_failure(partition, Some(Failure { before, retry_ns }));
    }

    pub fn store_attempts(&mut self, partition: usize) -> Result<(), Error> {
        self.store_each(1 << partition);
        self.leader.send_soon(1 << partition)
    }

    /// The current attempt doesn't count; it is given as its partition and the attempts before it. If there is none, the last
    /// failure of each partition doesn't count.
    pub fn abandon(&mut self, attempt: Option<(usize, u32)>) -> Result<(), Error> {
        if let Some((partition, before)) = attempt {
            self.end_events();
            self.partitions.take_back(partition, before);
        } else {
            for partition in partitions_in(self.partitions.failed()) {
                if let Some(failure) = self.partitions.failure(partition) {
                    self.partitions.take_back(partition, failure.before);
                }
            }
        }
        if self.is_released {
            return Ok(());
        }
        self.follow()?;
        self.store_all(0);
        self.leader.turn(Duration::ZERO)
    }
}
