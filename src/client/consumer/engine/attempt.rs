//! The events that the program holds: how they are collected, and how they are finished, fail or come again.
//!
//! A single event is a batch of one. The partitions of all held events count as running, so their positions stay before them.
//!
//! An *attempt* lasts from `begin` to `commit` or `fail`. A program that an event kills can't report the failure. So for events that
//! may have killed an earlier program, `prepare` stores a count before the attempt begins; `../retry_policy.rs` has the rules. This file
//! changes the held events and the progress of their partitions, and adds requests to the leader's queue.
//!
//! A *mark* is such a count that covers the first events of a program, not one event. A *dead letter* is the copy of a failed event in
//! `NAME.dead-letter`. A set of partitions is a `u64` with one bit for each partition. Calls that get `&mut Readers` can move the
//! subscriptions, and keep copies of failed events there.

use std::time::Duration;

use super::{Engine, Mode, REPEATED_EVENTS_MAX, Takeover};
use crate::base::ids::Offset;
use crate::client::consumer::advances::Advances;
use crate::client::consumer::leader_queue::Deadline;
use crate::client::consumer::outputs::{Outputs, is_dead_letter_topic};
use crate::client::consumer::partitions::{Failure, Progress, State};
use crate::client::consumer::readers::{Found, Readers};
use crate::client::consumer::retry_policy::{Attempts, CrashCounting};
use crate::client::error::Error;
use crate::client::error::warn::warn;
use crate::client::subscriber::{KeptEvent, StoredEvent};
use crate::client::system::ns;
use crate::client::table::{Opening, PlaceInAttempt};
use crate::entry::partitions_in;

/// A batch takes no more events once it has this many bytes.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// What the program asks for.
#[derive(Clone, Copy)]
pub(in super::super) struct Size {
    pub events_max: usize,
    /// How long a batch waits for more events. `None`: the program borrows a single event from its reader.
    pub wait: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Empty,
    /// `next` has returned the event.
    Returned,
    /// A batch takes more events until this time.
    Collecting(Deadline),
    /// The batch takes no more events, but the program doesn't have it yet.
    Complete,
    /// The program has the events, and must call `commit` or `fail`.
    Attempt,
}

#[derive(Default)]
pub(super) struct Held {
    stage: Stage,
    events: Vec<Found>,
    /// Copies of a batch's events, until the program gets them. The copy of a single event stays, because that event can fail.
    copies: Vec<KeptEvent>,
    /// The size of the batch's events so far.
    bytes: usize,
    /// How often a single event was tried before.
    before: u32,
    /// Counts the attempts, so that the outputs of an earlier one are recognized.
    number: u64,
}

impl Held {
    pub fn is_attempt(&self) -> bool {
        self.stage == Stage::Attempt
    }

    /// When a batch must be given to the program.
    pub const fn due(&self) -> Option<Deadline> {
        match self.stage {
            Stage::Collecting(due) => Some(due),
            Stage::Complete => Some(Deadline::PAST),
            _ => None,
        }
    }
}

impl Engine {
    /// Finds the event for `Consumer::next`, and counts it as returned.
    pub fn next(&mut self, readers: &mut Readers, deadline: Deadline) -> Result<Option<Found>, Error> {
        if self.held.stage != Stage::Returned {
            self.put_back();
        }
        // `true`: `next` counts no attempts, so a failed event needs no pause.
        let Some(found) = self.find_event(readers, deadline, true)? else {
            return self.receive(readers).map(|()| None);
        };
        self.held.stage = Stage::Returned;
        self.size = None;
        self.held.events.clear();
        self.hold(found);
        self.note_event(found.offset);
        self.partitions.count_event(found.partition);
        self.partitions.note_passed(found.reader, found.offset);
        Ok(Some(found))
    }

    /// The events that `next` has returned are done. The last one is only if it is before this offset; otherwise it comes again.
    pub fn finish_returned(&mut self, offset: u64) {
        if let (Stage::Returned, &[last]) = (self.held.stage, &self.held.events[..]) {
            let repeated = (last.offset.0 >= offset).then_some((last.partition, last.offset));
            self.partitions.finish_running(repeated);
            self.end_events();
        }
    }

    /// Begins an attempt, and returns its first event. `None`: the time is over, or a waker has ended the wait.
    pub fn begin(
        &mut self,
        readers: &mut Readers,
        size: Size,
        deadline: Deadline,
    ) -> Result<Option<Found>, Error> {
        // Each offset is below `u64::MAX`, so all events that `next` has returned are done.
        self.finish_returned(u64::MAX);
        if self.held.is_attempt() {
            let text = "the program has called neither `commit` nor `fail`, for example because of a panic";
            self.fail(readers, text, false)?;
        }
        // The program now asks for a single event, so the events of a partly collected batch come again.
        if size.wait.is_none() {
            self.put_back();
        }
        self.size = Some(size);
        if !self.collect(readers, size, deadline)? {
            return self.receive(readers).map(|()| None);
        }

        let first = self.held.events[0];
        self.held.stage = Stage::Attempt;
        self.held.number += 1;
        self.held.before = 0;
        if self.held.events.len() == 1 {
            // Counted at the start, so that a panic counts even if the program catches it.
            let attempts = self.attempts(first.partition);
            self.held.before = attempts.count();
            self.partitions.set_attempts(first.partition, attempts.next());
        }
        if self.takeover != Takeover::None {
            self.takeover = Takeover::Begun;
            self.worker_mut().expect_takeover();
        }
        self.note_event(first.offset);
        // The table's cache drops the puts of a failed attempt, and the rows of reopened partitions.
        if let Some(state) = &self.state {
            let describe = |advances: &Advances| {
                let opening = Opening { producer_id: advances.producer_id(), epoch: advances.epoch() };
                (opening, advances.first_unacknowledged())
            };
            let all = self.leader.requests().advances();
            state.begin(self.held.number, self.partitions.running(), |partition| {
                all.get(partition).map(describe)
            });
        }
        Ok(Some(first))
    }

    /// The empty outputs of the event at this place of the attempt.
    pub fn outputs_of(&self, place: usize, event: &StoredEvent<'_>) -> Outputs {
        let Found { partition, offset, .. } = self.held.events[place];
        let number = self.held.number;
        let in_attempt = PlaceInAttempt { attempt: number, later_events: self.held.events.len() - 1 - place };
        let state = self.state.as_ref().map(|state| state.of_event(event, partition, in_attempt));
        let outputs = self.leader.outputs_of(partition, offset, self.held.before);
        outputs.of_attempt(number, self.takeover == Takeover::Begun, state)
    }

    /// The events of the batch that has just begun.
    pub fn take_batch(&mut self) -> (Vec<KeptEvent>, Vec<Outputs>) {
        let events = self.held.copies.iter().filter_map(KeptEvent::event);
        let outputs = events.enumerate().map(|(place, event)| self.outputs_of(place, &event)).collect();
        let copies = &mut self.held.copies;
        // A single event can be retried or become a dead letter, and both need its copy.
        let events = if copies.len() == 1 { copies.clone() } else { std::mem::take(copies) };
        (events, outputs)
    }

    /// Holds events until an attempt can begin. False: the time is over, or a waker has ended the wait.
    fn collect(&mut self, readers: &mut Readers, size: Size, deadline: Deadline) -> Result<bool, Error> {
        loop {
            // Collecting takes time, so the lease and the partitions are checked again before the program gets the batch.
            if self.held.stage == Stage::Complete {
                self.update()?;
                if self.leader.take_woken() || !self.wait_for_needed_answers(deadline)? {
                    return Ok(false);
                }
                let own = self.partitions.all_in(State::Open) & self.worker().lease().assigned();
                let has_lost_partition = self.partitions.running() & !own != 0;
                if has_lost_partition || !self.leader.is_allowed() {
                    self.put_back();
                } else if !self.is_draining {
                    return Ok(true);
                }
                continue;
            }

            let due = self.held.due();
            let Some(found) =
                self.find_event(readers, due.map_or(deadline, |due| due.min(deadline)), false)?
            else {
                if self.leader.was_woken() || due.is_none_or(|due| !self.leader.until(due).is_zero()) {
                    return Ok(false);
                }
                self.held.stage = Stage::Complete;
                continue;
            };
            if self.leader.take_woken() {
                return Ok(false);
            }

            let is_alone = size.events_max == 1 || self.is_suspect(found);
            // After a failed batch, `search` makes the batches smaller until the bad event is alone.
            let events_max = if is_alone { 1 } else { self.search.limit(size.events_max) };
            if self.held.events.len() >= events_max {
                self.held.stage = Stage::Complete;
            } else if self.prepare(readers, found, size)? {
                self.hold(found);
                let Some(wait) = size.wait else { return Ok(true) };
                let copy = readers.copy_event(found).expect("the reader has found it");
                readers.pass(found, &mut self.partitions);
                self.held.bytes += copy.bytes();
                self.held.copies.push(copy);
                let has_space = self.held.events.len() < events_max && self.held.bytes < BATCH_BYTES_MAX;
                self.held.stage = match has_space {
                    true => Stage::Collecting(due.unwrap_or_else(|| self.leader.deadline_after(wait))),
                    false => Stage::Complete,
                };
            }
        }
    }

    fn attempts(&self, partition: usize) -> Attempts {
        self.policy.with_count(self.partitions.attempts(partition))
    }

    /// How this event is counted if it kills the program. Only the first events after an opening can have killed the last program,
    /// because the stored position is never much older.
    pub(super) fn crash_counting(&self, partition: usize, offset: Offset) -> CrashCounting {
        let size = self
            .size
            .filter(|size| self.done_since_opening.saturating_sub(REPEATED_EVENTS_MAX) < size.events_max);
        let crash_counting = |size: Size| {
            let inherited = self.partitions.inherited(partition, offset, self.leader.last_turn_ns())?;
            Some(self.policy.with_count(inherited).crash_counting(size.wait.is_some()))
        };
        size.and_then(crash_counting).unwrap_or(CrashCounting::None)
    }

    /// Whether the event needs an attempt of its own.
    fn is_suspect(&self, Found { partition, offset, .. }: Found) -> bool {
        match (self.crash_counting(partition, offset), self.attempts(partition)) {
            (CrashCounting::Mark(mark), attempts) => {
                attempts.count() >= mark || self.partitions.failure(partition).is_some()
            }
            (CrashCounting::None, attempts) => {
                attempts.count() > 0 || self.partitions.failure(partition).is_some()
            }
            (CrashCounting::OneByOne, _) => true,
        }
    }

    /// Clears the stored attempts if their event is before `next`, and so was erased. A mark belongs to no single event, so it stays.
    pub(super) fn forget_erased_attempts(&mut self, partition: usize, next: Offset) {
        let has_batches = self.size.is_none_or(|size| size.wait.is_some());
        if !self.attempts(partition).may_be_mark(has_batches) {
            self.partitions.forget_erased_attempts(partition, next);
        }
    }

    /// False: the event can't begin now. It is given up, has a pause, or waits until its attempt is stored.
    fn prepare(&mut self, readers: &mut Readers, found: Found, size: Size) -> Result<bool, Error> {
        let Found { partition, offset, .. } = found;
        self.forget_erased_attempts(partition, offset);
        let mut attempts = self.attempts(partition);
        // The first `resume` is true once for a stored count. The second is true if that count shows an outage, and can raise the count.
        let needs_pause = self.partitions.resume(partition) && attempts.resume();
        self.partitions.set_attempts(partition, attempts.count());
        // The only attempt may have been that of a batch, in which another event has ended the program.
        let may_be_batch_attempt = size.wait.is_some() && attempts.count() == 1;
        if attempts.are_exhausted() && !may_be_batch_attempt {
            self.give_up(readers, found, "the program ended before the event was done", false)?;
            return Ok(false);
        }
        if needs_pause {
            self.retry_later(readers, found, attempts.count());
            return Ok(false);
        }

        let requested = self.partitions.requested(partition);
        let with_this_attempt = || Progress { position: offset, attempts: attempts.next() };
        match self.crash_counting(partition, offset) {
            CrashCounting::OneByOne if requested != with_this_attempt() => {
                self.store(partition, attempts.next())
            }
            CrashCounting::Mark(mark)
                if requested.attempts < mark || !self.partitions.is_marked(partition) =>
            {
                let open = self.partitions.all_in(State::Open);
                self.store_each(open);
                // Only the first mark after an opening waits for its answer. A `flush` removes the marks, and they are sent again without a
                // wait. If such a mark is lost, the next program begins nearer to the bad event.
                if !self.partitions.note_marked(open) {
                    return self.leader.turn(Duration::ZERO).map(|()| true);
                }
            }
            _ => return Ok(true),
        }
        // No event begins until the leader has stored the count.
        self.is_draining = true;
        self.leader.turn(Duration::ZERO).map(|()| false)
    }

    fn hold(&mut self, found: Found) {
        if self.held.events.is_empty() {
            // The leader doesn't move partitions that are reported as running. A batch can have all partitions, so only its first is
            // reported.
            self.worker_mut().set_running(1 << found.partition);
        }
        self.partitions.start_event(found.partition, found.offset);
        self.held.events.push(found);
    }

    fn note_event(&mut self, offset: Offset) {
        let now_ns = self.leader.last_turn_ns();
        self.event_ns = now_ns;
        self.worker_mut().note_event(offset, now_ns);
    }

    /// Whether the program has an event.
    pub const fn has_given(&self) -> bool {
        matches!(self.held.stage, Stage::Returned | Stage::Attempt)
    }

    /// Whether these are all outputs of the current attempt.
    pub fn is_current(&self, all: &[Outputs]) -> bool {
        let is_own = |(outputs, found): (&Outputs, &Found)| outputs.belong_to(self.held.number, found.offset);
        self.held.is_attempt()
            && all.len() == self.held.events.len()
            && all.iter().zip(&self.held.events).all(is_own)
    }

    /// The attempt ends. False: the consumer's table could not be read, so the attempt doesn't count, even if the handler ignored the
    /// error.
    fn end_attempt(&mut self) -> Result<bool, Error> {
        self.leader.check().and_then(|()| self.follow()).inspect_err(|_| self.put_back())?;
        let Some(error) = self.state.as_ref().and_then(|state| state.take_failure()) else { return Ok(true) };
        self.abandon().and_then(|()| self.tolerate(error)).map(|()| false)
    }

    /// Each event is done, unless another program has taken over its partition. The caller has checked the outputs.
    pub fn commit(
        &mut self,
        readers: &mut Readers,
        all: impl IntoIterator<Item = Outputs>,
    ) -> Result<(), Error> {
        if !self.end_attempt()? {
            return Ok(());
        }
        let open = self.partitions.all_in(State::Open);
        // This set collects the partitions whose requests must be sent now.
        let mut due = 0;
        for (place, outputs) in all.into_iter().enumerate() {
            let found = self.held.events[place];
            if open & 1 << found.partition != 0 {
                self.reports.on_success(self.leader.requests().worker().name(), found);
                due |= self.finish(readers, found, outputs);
            }
        }

        self.search.note_success(self.held.events.len());
        self.policy.set_outage(false);
        if self.takeover == Takeover::Begun {
            self.takeover = Takeover::None;
        }
        self.end_events();
        if due == 0 { Ok(()) } else { self.leader.send_soon(due) }
    }

    /// The event is done, and its outputs are written with the new position. Returns the partition's bit if its request must be sent now,
    /// otherwise zero.
    fn finish(&mut self, readers: &mut Readers, found: Found, mut outputs: Outputs) -> u64 {
        let partition = found.partition;
        let has_outputs = !outputs.is_empty();
        readers.pass(found, &mut self.partitions);
        self.partitions.finish_event(partition, found.offset);
        self.partitions.count_event(partition);
        self.done_since_opening += 1;
        if has_outputs {
            outputs.prepare_sending(self.leader.requests().advances()[partition].next_sequence());
            self.request(partition, 0, Some(outputs));
        }
        // Outputs remove the mark. And a stored attempt would count if an event of another partition kills the process.
        let attempts = self.marked_attempts(partition);
        let is_outdated = self.partitions.requested(partition).attempts != attempts;
        if is_outdated {
            self.store(partition, attempts);
        }
        u64::from(has_outputs || (is_outdated && self.worker().is_shared())) << partition
    }

    /// A single event comes again after a pause, or becomes a dead letter. The events of a batch come again in smaller ones.
    pub fn fail(&mut self, readers: &mut Readers, error: &str, is_rejected: bool) -> Result<(), Error> {
        if !self.held.is_attempt() {
            return Err(Error::NotBegun);
        }
        if !self.end_attempt()? {
            return Ok(());
        }
        let found = self.held.events[0];
        let count = self.held.events.len();
        let now_ns = self.leader.now_ns();
        self.search.note_failure(count, is_rejected);
        if count > 1 {
            self.reports.on_failed_batch(now_ns, self.leader.requests().worker().name(), found, error);
            // All partitions are read again from their positions, so the smaller batches get the events in the same order.
            self.partitions.detach(self.partitions.all_in(State::Open));
        }
        // A batch counts no attempt for its events, and a lost partition now belongs to another program.
        if count > 1 || self.partitions.all_in(State::Open) & 1 << found.partition == 0 {
            self.put_back();
            return Ok(());
        }

        let ended = if is_rejected || self.attempts(found.partition).are_exhausted() {
            self.give_up(readers, found, error, is_rejected)
        } else {
            self.reports.on_failure(now_ns, &self.leader.requests().name_of(found.partition), found, error);
            self.retry_later(readers, found, self.held.before);
            self.store_each(1 << found.partition);
            self.leader.send_soon(1 << found.partition)
        };
        if ended.is_ok() {
            self.end_events()
        } else {
            self.put_back()
        }
        ended
    }

    fn copy_of(&mut self, readers: &Readers, found: Found) -> KeptEvent {
        self.held
            .copies
            .pop()
            .or_else(|| readers.copy_event(found))
            .expect("the reader or the batch has the event")
    }

    /// The event comes again after a pause. Meanwhile the other partitions go on. `before`: its attempts without the failed one.
    fn retry_later(&mut self, readers: &mut Readers, found: Found, before: u32) {
        let copy = self.copy_of(readers, found);
        let pause = self.attempts(found.partition).pause();
        let retry_ns = self.leader.now_ns() + ns(pause);
        self.partitions.set_failure(found.partition, Some(Failure { before, retry_ns }));
        readers.pass(found, &mut self.partitions);
        readers.keep(found.partition, copy);
    }

    /// The event becomes a dead letter.
    fn give_up(
        &mut self,
        readers: &mut Readers,
        found: Found,
        error: &str,
        is_rejected: bool,
    ) -> Result<(), Error> {
        assert!(
            is_rejected || self.attempts(found.partition).are_exhausted(),
            "an event is given up only after a rejection or its last attempt"
        );
        let copy = self.copy_of(readers, found);
        let event = copy.event().expect("it was checked");
        let name = self.leader.requests().worker().name();
        let outputs =
            self.leader.outputs_of(found.partition, found.offset, self.attempts(found.partition).count());
        let mut outputs = outputs.with_time(self.leader.cluster().system.unix_ns());
        // Otherwise two consumers that read everything could give up each other's dead letters for ever.
        let filter = readers.front().filter();
        if is_dead_letter_topic(event.topic) && !filter.names(event.topic) {
            let StoredEvent { offset, topic, .. } = event;
            warn(format_args!(
                "consumer '{name}' skipped the dead letter at offset {offset}; it stays in '{topic}': {error}"
            ));
        } else {
            let text = outputs.send_dead_letter(name, &event, error)?;
            self.reports.on_dead_letter(name, found, &text, is_rejected);
        }
        // A database may be down. By default, further events now get more attempts, until an event succeeds.
        if !is_rejected {
            self.policy.set_outage(true);
        }
        let due = self.finish(readers, found, outputs);
        self.leader.send_soon(due)
    }

    /// The events that aren't done come again.
    pub fn put_back(&mut self) {
        if self.held.stage == Stage::Returned {
            // No offset is below zero, so the last event that `next` has returned comes again.
            self.finish_returned(0);
        } else if self.held.stage != Stage::Empty {
            // The readers have passed a batch's events, so `detach` makes them go back. A borrowed event is still its reader's next event.
            if self.size.is_some_and(|size| size.wait.is_some()) {
                self.partitions.detach(self.partitions.running());
            }
            self.end_events();
        }
    }

    fn end_events(&mut self) {
        self.held.events.clear();
        self.held.copies.clear();
        self.held.stage = Stage::Empty;
        self.held.bytes = 0;
        self.partitions.end_events();
        self.worker_mut().set_running(0);
    }

    /// The current attempt doesn't count. If there is none, the last failure of each partition doesn't count.
    pub fn abandon(&mut self) -> Result<(), Error> {
        match (self.held.is_attempt(), &self.held.events[..]) {
            (true, &[found]) => self.partitions.take_back(found.partition, self.held.before),
            // `begin` has counted no attempt for a batch of several events.
            (true, _) => {}
            (false, _) => {
                for partition in partitions_in(self.partitions.failed()) {
                    if let Some(failure) = self.partitions.failure(partition) {
                        self.partitions.take_back(partition, failure.before);
                    }
                }
            }
        }
        if self.held.stage != Stage::Returned {
            self.put_back();
        }
        if self.mode == Mode::Released {
            return Ok(());
        }
        self.follow()?;
        self.store_all(0);
        self.leader.turn(Duration::ZERO)
    }

    /// The program's events aren't done, and have not failed.
    pub fn give_back(&mut self) -> Result<(), Error> {
        // No offset is below zero, so the last event that `next` has returned comes again.
        self.finish_returned(0);
        if self.held.is_attempt() { self.abandon() } else { Ok(()) }
    }

    /// `run` ends. If this fails to store the positions, events are repeated.
    pub fn end_run(&mut self) -> Result<(), Error> {
        if !self.has_given() {
            self.put_back();
        }
        self.store_last(0);
        self.leader.check()
    }
}
