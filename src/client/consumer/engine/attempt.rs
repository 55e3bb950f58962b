//! The events that the program holds: how they are collected, and how they are finished, fail or come again.
//!
//! An *attempt* lasts from `begin` to `commit` or `fail`. A single event is a batch of one. The partitions of all held events count as
//! running, so their positions stay before them. `../retry_policy.rs` has the rules for failures and crashes.
//!
//! A method that returns a set of partitions has added requests for them, which should be sent soon.

use std::time::Duration;

use tercet_core::base::ids::Offset;
use tercet_core::entry::partitions_in;
use tercet_core::protocol::client::Suspects;

use super::{Deadline, Engine, Takeover};
use crate::consumer::advances::Advances;
use crate::consumer::outputs::{Outputs, is_dead_letter_topic};
use crate::consumer::partitions::{Failure, Progress};
use crate::consumer::readers::Found;
use crate::consumer::retry_policy::Attempts;
use crate::error::Error;
use crate::error::warn::warn;
use crate::subscriber::{KeptEvent, StoredEvent};
use crate::system::ns;
use crate::table::{Opening, PlaceInAttempt};

/// A batch takes no more events once it has this many bytes.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// What the program asks for.
#[derive(Clone, Copy)]
pub(in super::super) struct Size {
    pub events_max: usize,
    /// How long a batch waits for more events. `None`: the program borrows a single event from its reader.
    pub wait: Option<Duration>,
}

/// What happens to an event that a reader has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in super::super) enum Admission {
    /// The engine holds it for the next attempt.
    Held,
    /// The batch is complete without it.
    Later,
    /// It can begin once the leader has answered all requests, such as the one that announces it.
    AfterAnswers,
    /// It has failed before, and needs a pause.
    Pause,
    /// It has no attempts left.
    GiveUp,
}

/// What happens after a failed attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in super::super) enum Verdict {
    /// The events come again at once.
    Repeat,
    Pause(Found),
    GiveUp(Found, Cause),
}

/// Why an event becomes a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in super::super) enum Cause {
    Rejection,
    Failures,
    /// An earlier program has ended in its last attempt.
    Crash,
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
    /// The batch is complete with this many events.
    events_max: usize,
    /// Counts the attempts, so that the outputs of an earlier one are recognized.
    number: u64,
}

impl Held {
    pub fn successor(&self) -> Self {
        Self { number: self.number, ..Self::default() }
    }

    pub fn single(&self) -> Option<Found> {
        self.events.first().copied().filter(|_| self.events.len() == 1)
    }
}

impl Engine {
    pub fn has_attempt(&self) -> bool {
        self.held.stage == Stage::Attempt
    }

    pub(super) fn has_attempt_in(&self, partition: usize) -> bool {
        self.has_attempt() && self.partitions.running() & 1 << partition != 0
    }

    /// Whether the program has an event.
    pub const fn has_given(&self) -> bool {
        matches!(self.held.stage, Stage::Returned | Stage::Attempt)
    }

    pub fn has_complete_batch(&self) -> bool {
        self.held.stage == Stage::Complete
    }

    /// When a batch must be given to the program.
    pub const fn batch_due(&self) -> Option<Deadline> {
        match self.held.stage {
            Stage::Collecting(due) => Some(due),
            Stage::Complete => Some(Deadline(0)),
            _ => None,
        }
    }

    /// The event of an attempt with a single one, unless another program has taken over its partition.
    pub fn own_event(&self) -> Option<Found> {
        self.held.single().filter(|found| self.open_partitions() & 1 << found.partition != 0)
    }

    /// Whether a held event belongs to a partition that isn't this program's any more.
    pub const fn holds_foreign_event(&self) -> bool {
        self.partitions.running() & !(self.open_partitions() & self.worker().lease().assigned()) != 0
    }

    /// `Consumer::next` returns this event.
    pub fn return_event(&mut self, found: Found) {
        self.held.stage = Stage::Returned;
        self.size = None;
        self.held.events.clear();
        self.hold(found);
        self.note_event(found.offset);
        self.partitions.count_event(found.partition);
        self.partitions.note_passed(found.reader, found.offset);
    }

    /// The events that `next` has returned are done. The last one is only if it is before this offset; otherwise it comes again.
    pub fn finish_returned(&mut self, offset: u64) {
        if let (Stage::Returned, &[last]) = (self.held.stage, &self.held.events[..]) {
            let repeated = (last.offset.0 >= offset).then_some((last.partition, last.offset));
            self.partitions.finish_running(repeated);
            self.end_events();
        }
    }

    /// The program asks for its next attempt.
    pub fn request_events(&mut self, size: Size) {
        assert!(!self.has_given(), "the last events are finished first");
        // The events of a partly collected batch come again if the program wants a single one.
        if size.wait.is_none() {
            self.put_back();
        }
        self.size = Some(size);
    }

    fn attempts(&self, found: Found) -> Attempts {
        self.partitions.attempts(found.partition, found.offset)
    }

    pub fn admit(&mut self, found: Found, size: Size) -> Admission {
        let Found { partition, offset, .. } = found;
        let attempts = self.attempts(found);
        let crashes = self.crashes_at(partition, offset);
        let needs_announcement =
            crashes.is_some_and(|crashes| self.policy.announces(crashes, size.wait.is_some()));
        let is_alone =
            needs_announcement || attempts.count > 0 || self.partitions.failure(partition).is_some();
        // After a failed batch, `search` makes the batches smaller until the bad event is alone.
        self.held.events_max = if is_alone { 1 } else { self.search.limit(size.events_max) };
        if self.held.events.len() >= self.held.events_max {
            self.complete_batch();
            return Admission::Later;
        }
        if self.policy.gives_up(attempts) {
            return Admission::GiveUp;
        }
        if self.partitions.resume(partition) && self.policy.pauses_before_resuming(attempts) {
            return Admission::Pause;
        }
        let needs_answer = match needs_announcement {
            true => self.store(
                partition,
                Progress { suspects: Suspects::Event, ..self.progress_at(partition, offset) },
            ),
            // Until the leader knows that the announced event is done, it would blame that event for a crash.
            false => self.has_announced,
        };
        self.has_announced = needs_announcement;
        if needs_answer {
            self.is_draining = true;
            return Admission::AfterAnswers;
        }
        self.hold(found);
        Admission::Held
    }

    /// Adds the copy of the event that was just admitted to a batch. A batch that has space left takes more events until `due`.
    pub fn add_copy(&mut self, copy: KeptEvent, due: Deadline) {
        self.held.bytes += copy.bytes();
        self.held.copies.push(copy);
        let has_space = self.held.events.len() < self.held.events_max && self.held.bytes < BATCH_BYTES_MAX;
        self.held.stage = if has_space { Stage::Collecting(due) } else { Stage::Complete };
    }

    pub const fn complete_batch(&mut self) {
        self.held.stage = Stage::Complete;
    }

    /// The program gets the held events. Returns the first one.
    pub fn begin(&mut self) -> Found {
        let first = self.held.events[0];
        self.held.stage = Stage::Attempt;
        self.held.number += 1;
        if self.takeover != Takeover::None {
            self.takeover = Takeover::Begun;
            self.requests.worker_mut().expect_takeover();
        }
        self.note_event(first.offset);
        // The table's cache drops the puts of a failed attempt, and the rows of reopened partitions.
        if let Some(state) = &self.state {
            let describe = |advances: &Advances| {
                let opening = Opening { producer_id: advances.producer_id(), epoch: advances.epoch() };
                (opening, advances.first_unacknowledged())
            };
            let all = self.requests.advances();
            state.begin(self.held.number, self.partitions.running(), |partition| {
                all.get(partition).map(describe)
            });
        }
        first
    }

    fn empty_outputs(&self, found: Found) -> Outputs {
        let next_sequence = self.requests.advances()[found.partition].next_sequence();
        Outputs::new(self.worker().share_name(), found.offset, self.attempts(found).count, next_sequence)
    }

    /// The empty outputs of the event at this place of the attempt.
    pub fn outputs_of(&self, place: usize, event: &StoredEvent<'_>) -> Outputs {
        let found = self.held.events[place];
        let number = self.held.number;
        let in_attempt = PlaceInAttempt { attempt: number, later_events: self.held.events.len() - 1 - place };
        let state = self.state.as_ref().map(|state| state.of_event(event, found.partition, in_attempt));
        self.empty_outputs(found)
            .of_attempt(number, self.takeover == Takeover::Begun, state)
            .with_filter(self.requests.worker().filter())
            .with_trace_of(event)
    }

    /// The events of the batch that has just begun.
    pub fn take_batch(&mut self) -> Vec<KeptEvent> {
        let copies = &mut self.held.copies;
        // A single event can be retried or become a dead letter, and both need its copy.
        if copies.len() == 1 { copies.clone() } else { std::mem::take(copies) }
    }

    /// The copy of a batch's only event.
    pub fn take_copy(&mut self) -> Option<KeptEvent> {
        self.held.copies.pop()
    }

    fn hold(&mut self, found: Found) {
        if self.held.events.is_empty() {
            // The leader doesn't move partitions that are reported as running. A batch can have all partitions, so only its first is
            // reported.
            self.requests.worker_mut().set_running(1 << found.partition);
        }
        self.partitions.start_event(found.partition, found.offset);
        self.held.events.push(found);
    }

    fn note_event(&mut self, offset: Offset) {
        self.event_ns = self.turn_ns;
        self.requests.worker_mut().note_event(offset, self.turn_ns);
    }

    /// Whether these are all outputs of the current attempt.
    pub fn is_current(&self, all: &[Outputs]) -> bool {
        let is_own = |(outputs, found): (&Outputs, &Found)| outputs.belong_to(self.held.number, found.offset);
        self.has_attempt()
            && all.len() == self.held.events.len()
            && all.iter().zip(&self.held.events).all(is_own)
    }

    /// Each event is done, unless another program has taken over its partition. The caller has checked the outputs.
    pub fn commit(&mut self, all: impl IntoIterator<Item = Outputs>) -> u64 {
        assert!(self.has_attempt(), "only an attempt is committed");
        self.held.stage = Stage::Empty;
        self.partitions.end_outage();
        let open = self.open_partitions();
        let mut due = 0;
        for (place, outputs) in all.into_iter().enumerate() {
            let found = self.held.events[place];
            if open & 1 << found.partition != 0 {
                self.reports.on_success(self.requests.worker().name(), found);
                due |= self.finish(found, outputs);
            }
        }

        self.search.note_success(self.held.events.len());
        if self.takeover == Takeover::Begun {
            self.takeover = Takeover::None;
        }
        self.end_events();
        due
    }

    /// The event is done, and its outputs are written with the new position.
    fn finish(&mut self, found: Found, mut outputs: Outputs) -> u64 {
        let partition = found.partition;
        let has_outputs = !outputs.is_empty();
        self.partitions.finish_event(partition, found.offset);
        self.partitions.count_event(partition);
        self.done_since_opening += 1;
        if has_outputs {
            outputs.prepare_sending(self.requests.advances()[partition].next_sequence());
            // The last output carries only the position.
            let progress = Progress { is_outage: false, ..self.progress_at(partition, found.offset.next()) };
            self.request(partition, progress, Some(outputs));
        }
        // A crash must not be blamed on this event any more, and the next program must know whether there is an outage.
        let requested = self.partitions.requested(partition);
        let is_outdated = requested.attempts > 0
            || requested.suspects == Suspects::Event
            || requested.is_outage != self.attempts(found).is_outage;
        if is_outdated {
            self.store_each(1 << partition);
        }
        // The only partition's next announcement replaces an unsent request, which saves a commit.
        u64::from(has_outputs || (is_outdated && self.worker().is_shared())) << partition
    }

    /// Ends an attempt that has failed. The caller continues with [`pause`](Self::pause) or [`give_up`](Self::give_up), as the verdict says.
    pub fn fail(&mut self, error: &str, is_rejected: bool, now_ns: u64) -> Verdict {
        assert!(self.has_attempt(), "only an attempt can fail");
        let count = self.held.events.len();
        self.search.note_failure(count, is_rejected);
        if count > 1 {
            self.reports.on_failed_batch(now_ns, self.requests.worker().name(), self.held.events[0], error);
            // All partitions are read again from their positions, so the smaller batches get the events in the same order.
            self.partitions.detach(self.open_partitions());
        }
        // A batch counts no attempt for its events, and a lost partition belongs to another program.
        let Some(found) = self.own_event() else {
            self.put_back();
            return Verdict::Repeat;
        };
        self.partitions.count_failure(found.partition, found.offset);
        if is_rejected {
            Verdict::GiveUp(found, Cause::Rejection)
        } else if self.policy.gives_up(self.attempts(found)) {
            Verdict::GiveUp(found, Cause::Failures)
        } else {
            self.reports.on_failure(now_ns, &self.requests.name_of(found.partition), found, error);
            Verdict::Pause(found)
        }
    }

    /// The event comes again after a pause. Meanwhile the other partitions go on.
    pub fn pause(&mut self, found: Found, now_ns: u64) -> u64 {
        let attempts = self.attempts(found);
        let before = attempts.count - u32::from(self.has_attempt());
        let retry_ns = now_ns + ns(attempts.pause());
        self.partitions.set_failure(found.partition, Some(Failure { before, retry_ns }));
        self.end_events();
        self.store_each(1 << found.partition);
        1 << found.partition
    }

    /// The outputs that make an event a dead letter. `is_named`: the consumer's filter is exactly the event's topic.
    pub fn write_dead_letter(
        &mut self,
        found: Found,
        event: &StoredEvent<'_>,
        is_named: bool,
        error: &str,
        unix_ns: u64,
    ) -> Result<Outputs, Error> {
        let mut outputs = self.empty_outputs(found).with_time(unix_ns);
        let name = self.requests.worker().name();
        let StoredEvent { offset, topic, .. } = event;
        // Otherwise two consumers that read everything could give up each other's dead letters for ever.
        if is_dead_letter_topic(topic) && !is_named {
            warn(format_args!(
                "consumer '{name}' skipped the dead letter at offset {offset}; it stays in '{topic}': {error}"
            ));
        } else {
            let text = outputs.send_dead_letter(name, event, error)?;
            warn(format_args!(
                "consumer '{name}' gave up the event at offset {offset}; it is in '{name}.dead-letter': {text}"
            ));
        }
        Ok(outputs)
    }

    pub fn give_up(&mut self, found: Found, cause: Cause, dead_letter: Outputs) -> u64 {
        assert!(
            cause == Cause::Rejection || self.policy.gives_up(self.attempts(found)),
            "an event is given up only after a rejection or its last attempt"
        );
        match cause {
            Cause::Rejection => {}
            // A database may be down, which all partitions need.
            Cause::Failures => self.partitions.begin_outage(u64::MAX),
            // The events of other partitions may crash the program for reasons of their own, which shouldn't take 10 minutes each.
            Cause::Crash => {
                self.partitions.begin_outage(1 << found.partition);
                self.partitions.forget_crashes(found.partition);
            }
        }
        if cause != Cause::Rejection {
            self.reports.on_dead_letter(found);
        }
        self.held.stage = Stage::Empty;
        let due = self.finish(found, dead_letter);
        self.end_events();
        due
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
        self.requests.worker_mut().set_running(0);
    }

    /// The current attempt doesn't count. If there is none, the last failure of each partition doesn't count.
    pub fn abandon(&mut self) {
        if !self.has_attempt() {
            partitions_in(self.partitions.failed())
                .for_each(|partition| self.partitions.take_back(partition));
        } else if let Some(found) = self.own_event().filter(|found| found.reader.is_none()) {
            // The pause is over, so a shutdown can't have caused the failure before it.
            let failure = Failure { before: self.attempts(found).count, retry_ns: 0 };
            self.partitions.set_failure(found.partition, Some(failure));
        }
        self.put_back_attempt();
    }

    /// The events of an attempt or a collected batch come again. Those that `next` has returned stay with the program.
    pub fn put_back_attempt(&mut self) {
        if self.held.stage != Stage::Returned {
            self.put_back();
        }
    }
}
