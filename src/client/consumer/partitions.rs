//! How far this program is in each of its partitions, and which of its readers serves them.
//!
//! ```text
//!   closed ─assigned─▶ opening ─▶ open ─unassigned, and its event is done─▶ leaving ─position stored─▶ closed
//! ```
//!
//! A consumer that isn't shared has one partition. A reader passes no event of its partitions that the program hasn't had. So the
//! reader's place is also the position of those that are waiting for their next event.
//!
//! With a single reader, a partition that is far behind would hold up all others. So [`Partitions::plan`] gives such partitions to a
//! second reader until they have caught up. This file only keeps the numbers; `readers.rs` moves the subscriptions.
//!
//! A set of partitions is a `u64` with one bit for each partition. A partition's *backlog* is the events that the log had at its opening.
//! Only those can have crashed an earlier program.

use tercet_core::base::ids::Offset;
use tercet_core::entry::partitions_in;
use tercet_core::protocol::client::{ConsumerOpened, Suspects};

use super::retry_policy::{Attempts, USUAL_MAX};

/// The reader of most partitions.
pub(super) const FRONT: usize = 0;
/// The reader of those that are further behind.
pub(super) const BEHIND: usize = 1;
/// A reader passes this many events rather than subscribe again. Partitions that are not further apart can share it.
pub(super) const NEAR: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    Closed,
    Opening,
    Open,
    Leaving,
}

/// How far a partition is, as a request reports it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Progress {
    /// The first event that isn't done.
    pub position: Offset,
    /// The failed attempts at that event.
    pub attempts: u32,
    pub is_outage: bool,
    pub suspects: Suspects,
}

impl Default for Progress {
    fn default() -> Self {
        Self::of(Offset::ZERO)
    }
}

impl Progress {
    pub const fn of(position: Offset) -> Self {
        Self { position, attempts: 0, is_outage: false, suspects: Suspects::None }
    }

    /// The leader's view after an opening.
    pub const fn at_opening(opened: &ConsumerOpened) -> Self {
        let ConsumerOpened { position, attempts, is_outage, .. } = *opened;
        Self { position, attempts, is_outage, suspects: Suspects::Backlog }
    }

    /// Whether it needs a request after `last`. The end of the backlog doesn't, because the next position reports it soon enough.
    pub fn differs_from(self, last: Self) -> bool {
        let has_event = |progress: Self| progress.suspects == Suspects::Event;
        has_event(self) != has_event(last) || Self { suspects: last.suspects, ..self } != last
    }
}

/// When the failed event of a partition comes again. The earliest time sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Retry {
    pub at_ns: u64,
    pub partition: usize,
}

/// The next event of a partition has failed.
#[derive(Clone, Copy)]
pub(super) struct Failure {
    /// How often it was tried before that.
    pub before: u32,
    pub retry_ns: u64,
}

#[derive(Clone, Copy, Default)]
struct Partition {
    /// All events before it are done.
    position: Offset,
    /// The last event that the program has got. It can have all from `position` to this one at once.
    last_started: Offset,
    /// The failed attempts at the event `attempted`. If that event is erased, they don't count for the next one.
    attempts: u32,
    attempted: Offset,
    /// The last request.
    requested: Progress,
    /// The number of events that were returned since the last request.
    returned: usize,
    /// False: the attempts are those of another program, or the pause after them was cancelled.
    is_resumed: bool,
    failure: Option<Failure>,
    /// The crashes of earlier programs, until their event is found.
    crashes: u32,
    /// The last event of the backlog.
    backlog_end: Offset,
}

/// Each set has a bit for each partition.
pub(super) struct Partitions {
    list: Vec<Partition>,
    /// The partitions in each [`State`]. Each event needs these sets, so they aren't computed from the list.
    states: [u64; 4],
    /// The program has an event of these partitions. They can have been lost meanwhile.
    running: u64,
    /// The partitions with a failure. No reader serves them.
    failed: u64,
    /// The partitions whose events get the attempts of an outage.
    outage: u64,
    /// The partitions of each reader.
    read_by: [u64; 2],
    /// The next event of each reader.
    read_at: [Offset; 2],
    /// A reader has lost partitions, or some have no reader.
    needs_plan: bool,
    /// Events that were returned, and are in no request yet.
    returned: usize,
}

impl Partitions {
    pub fn new(count: usize) -> Self {
        Self {
            list: vec![Partition::default(); count],
            // At first, all partitions are closed.
            states: [u64::MAX, 0, 0, 0],
            running: 0,
            failed: 0,
            outage: 0,
            read_by: [0; 2],
            read_at: [Offset::ZERO; 2],
            needs_plan: true,
            returned: 0,
        }
    }

    pub fn check_invariants(&self) {
        let open = self.all_in(State::Open);
        let [front, behind] = self.read_by;
        assert_eq!(self.failed, self.select(open, |partition| self.list[partition].failure.is_some()));
        assert_eq!(
            (front | behind) & !(open & !self.failed),
            0,
            "readers serve only open partitions without a failure"
        );
        assert_eq!(front & behind, 0, "a partition has one reader");
        assert_eq!(self.returned, self.list.iter().map(|partition| partition.returned).sum::<usize>());
        let ahead =
            self.select(open, |partition| self.list[partition].requested.position > self.position(partition));
        assert_eq!(ahead, 0, "no request passes an event that isn't done");
    }

    pub const fn all_in(&self, state: State) -> u64 {
        self.states[state as usize]
    }

    /// The partitions that no other program may get.
    pub const fn held(&self) -> u64 {
        !self.all_in(State::Closed) | self.running
    }

    pub const fn running(&self) -> u64 {
        self.running
    }

    pub const fn failed(&self) -> u64 {
        self.failed
    }

    pub const fn returned(&self) -> usize {
        self.returned
    }

    pub const fn read_by(&self, reader: usize) -> u64 {
        self.read_by[reader]
    }

    pub fn attempts(&self, partition: usize, event: Offset) -> Attempts {
        let Partition { attempts, attempted, .. } = self.list[partition];
        Attempts {
            count: if event == attempted { attempts } else { 0 },
            is_outage: self.outage & 1 << partition != 0,
        }
    }

    pub fn failure(&self, partition: usize) -> Option<Failure> {
        self.list[partition].failure
    }

    /// The crashes of earlier programs, if this event is in the backlog.
    pub fn crashes(&self, partition: usize, event: Offset) -> Option<u32> {
        let Partition { crashes, backlog_end, .. } = self.list[partition];
        (event <= backlog_end).then_some(crashes)
    }

    /// The event that has caused the crashes is given up.
    pub fn forget_crashes(&mut self, partition: usize) {
        self.list[partition].crashes = 0;
    }

    pub const fn begin_outage(&mut self, set: u64) {
        self.outage |= set;
    }

    /// The running events have succeeded. An event that has used up its usual attempts in the outage stays in it, or it would be given up
    /// without another attempt.
    pub fn end_outage(&mut self) {
        let needs_outage = |partition: &usize| {
            let Partition { position, attempted, attempts, .. } = self.list[*partition];
            attempted >= position && attempts >= USUAL_MAX
        };
        let remaining =
            partitions_in(self.outage & self.all_in(State::Open) & !self.running).filter(needs_outage);
        self.outage = remaining.fold(0, |set, partition| set | 1 << partition);
    }

    /// Those of `set` that are in the state `from` get the state `to`. To open one, use [`open`](Self::open).
    pub fn change(&mut self, set: u64, from: State, to: State) {
        let set = set & self.all_in(from);
        if from == State::Open && set != 0 {
            assert!(
                to != State::Leaving || set & self.running == 0,
                "a partition is given up only after its event"
            );
            for partition in partitions_in(set) {
                self.returned -= self.list[partition].returned;
                self.list[partition].returned = 0;
            }
            self.detach(set);
            self.failed &= !set;
        }
        self.states[from as usize] &= !set;
        self.states[to as usize] |= set;
    }

    /// Takes the leader's answer to an opening. The partition continues at `position`.
    pub fn open(&mut self, partition: usize, opened: &ConsumerOpened, position: Offset, backlog_end: Offset) {
        assert_ne!(self.all_in(State::Opening) & 1 << partition, 0, "only requested partitions are opened");
        self.change(1 << partition, State::Opening, State::Open);
        self.list[partition] = Partition {
            position,
            attempts: opened.attempts,
            attempted: opened.position,
            requested: Progress::at_opening(opened),
            crashes: opened.crashes,
            backlog_end,
            ..Partition::default()
        };
        self.needs_plan = true;
        self.outage |= u64::from(opened.is_outage) << partition;
    }

    pub fn requested(&self, partition: usize) -> Progress {
        self.list[partition].requested
    }

    /// Returns how many more events are done with this request.
    pub fn note_request(&mut self, partition: usize, progress: Progress) -> usize {
        self.list[partition].requested = progress;
        let done = std::mem::take(&mut self.list[partition].returned);
        self.returned -= done;
        done
    }

    /// The program gets an event.
    pub fn start_event(&mut self, partition: usize, offset: Offset) {
        // If the program holds several events of a partition, the position stays at the first of them.
        if self.running & 1 << partition == 0 {
            self.list[partition].position = offset;
        }
        self.list[partition].last_started = offset;
        self.running |= 1 << partition;
    }

    /// The program has no event any more.
    pub const fn end_events(&mut self) {
        self.running = 0;
    }

    /// One more event of this partition counts for the next request.
    pub fn count_event(&mut self, partition: usize) {
        self.list[partition].returned += 1;
        self.returned += 1;
    }

    pub fn count_failure(&mut self, partition: usize, event: Offset) {
        self.list[partition].attempts = self.attempts(partition, event).count.saturating_add(1);
        self.list[partition].attempted = event;
    }

    /// Returns true only once after an opening, and after [`take_back`](Self::take_back).
    pub fn resume(&mut self, partition: usize) -> bool {
        !std::mem::replace(&mut self.list[partition].is_resumed, true)
    }

    /// The partition's last failure doesn't count, and its pause ends.
    pub fn take_back(&mut self, partition: usize) {
        let state = &mut self.list[partition];
        if let Some(failure) = &mut state.failure {
            state.attempts = failure.before;
            state.is_resumed = false;
            failure.retry_ns = 0;
        }
    }

    pub fn finish_event(&mut self, partition: usize, offset: Offset) {
        self.set_failure(partition, None);
        self.list[partition].position = offset.next();
    }

    /// All events that the program has are done, except `repeated`.
    pub fn finish_running(&mut self, repeated: Option<(usize, Offset)>) {
        for partition in partitions_in(self.running & self.all_in(State::Open)) {
            let Partition { position, last_started, .. } = self.list[partition];
            self.finish_event(partition, position.max(last_started));
        }
        if let Some((partition, offset)) = repeated {
            self.detach(1 << partition);
            self.list[partition].position = offset;
        }
    }

    /// The reader's next event.
    pub const fn note_read(&mut self, reader: usize, at: Offset) {
        self.read_at[reader] = at;
    }

    /// The reader moves behind this event. False: it has done so already, or the event is a copy.
    pub fn note_passed(&mut self, reader: Option<usize>, offset: Offset) -> bool {
        let reader = reader.filter(|reader| self.read_at[*reader] <= offset);
        let Some(reader) = reader else { return false };
        self.read_at[reader] = offset.next();
        true
    }

    /// Whether this event is for the program, if this reader finds it.
    pub fn is_wanted(&self, reader: usize, partition: usize, offset: Offset) -> bool {
        self.read_by[reader] & 1 << partition != 0 && offset >= self.list[partition].position
    }

    /// The next event that the program reads. `None`: it has no partitions.
    pub fn next_read(&self) -> Option<Offset> {
        let read = self.read_by.iter().zip(self.read_at).filter(|(set, _)| **set != 0);
        read.map(|(_, at)| at).min().or_else(|| self.lowest_position())
    }

    /// Whether each reader with partitions has passed this event.
    pub fn have_read(&self, offset: Offset) -> bool {
        self.read_by.iter().zip(self.read_at).all(|(set, at)| *set == 0 || at > offset)
    }

    /// The first event that isn't done.
    pub fn position(&self, partition: usize) -> Offset {
        let waiting = |reader: usize| (self.read_by[reader] & !self.running) & 1 << partition != 0;
        let passed = [FRONT, BEHIND].into_iter().find(|reader| waiting(*reader));
        self.list[partition].position.max(passed.map_or(Offset::ZERO, |reader| self.read_at[reader]))
    }

    /// The first event that the program has not got.
    pub fn first_unread(&self, partition: usize) -> Offset {
        let position = self.position(partition);
        let is_running = self.running & 1 << partition != 0;
        if is_running { position.max(self.list[partition].last_started.next()) } else { position }
    }

    /// The lowest position. `None`: no partition is open.
    pub fn lowest_position(&self) -> Option<Offset> {
        partitions_in(self.all_in(State::Open)).map(|partition| self.position(partition)).min()
    }

    /// The partitions whose position is not the last one that was requested.
    pub fn moved(&self) -> u64 {
        self.select(self.all_in(State::Open), |it| self.position(it) != self.list[it].requested.position)
    }

    fn select(&self, set: u64, is_chosen: impl Fn(usize) -> bool) -> u64 {
        partitions_in(set)
            .filter(|partition| is_chosen(*partition))
            .fold(0, |set, partition| set | 1 << partition)
    }

    /// Takes the partitions from their readers, and keeps the positions that they have reached. The next plan reads them from there.
    pub fn detach(&mut self, set: u64) {
        partitions_in(set).for_each(|partition| self.list[partition].position = self.position(partition));
        self.read_by = self.read_by.map(|read| read & !set);
        self.needs_plan = true;
    }

    pub fn set_failure(&mut self, partition: usize, failure: Option<Failure>) {
        // A partition leaves its reader when its event fails, and needs a new plan when the failure ends.
        if failure.is_some() || self.failed & 1 << partition != 0 {
            self.detach(1 << partition);
        }
        self.failed = self.failed & !(1 << partition) | u64::from(failure.is_some()) << partition;
        self.list[partition].failure = failure;
    }

    /// The failed event that comes again first.
    pub fn next_retry(&self) -> Option<Retry> {
        let retry = |partition: usize| {
            self.list[partition].failure.map(|failure| Retry { at_ns: failure.retry_ns, partition })
        };
        partitions_in(self.failed & !self.running).filter_map(retry).min()
    }

    /// Whether the readers must be arranged again. That waits until the program holds no event.
    pub fn is_plan_due(&self) -> bool {
        let at = self.read_at[BEHIND];
        let has_caught_up =
            self.read_by[BEHIND] != 0 && at >= self.read_at[FRONT] && at >= self.near_newest();
        (self.needs_plan || has_caught_up) && self.running == 0
    }

    /// Partitions before this event are too far behind the newest one to share its reader.
    fn near_newest(&self) -> Offset {
        let positions = partitions_in(self.all_in(State::Open) & !self.failed).map(|it| self.position(it));
        Offset(positions.max().map_or(0, |newest| newest.0.saturating_sub(NEAR)))
    }

    /// Divides the partitions between the readers. Returns the lowest position of each one's partitions.
    pub fn plan(&mut self) -> [Option<Offset>; 2] {
        let readable = self.all_in(State::Open) & !self.failed;
        let is_front_used = self.read_by[FRONT] != 0;
        self.detach(readable);
        let positions = |set: u64| partitions_in(set).map(|partition| self.list[partition].position);
        let near_newest = self.near_newest();
        // The front reader doesn't go back, because that would hold up its partitions.
        let cut = if is_front_used { near_newest.max(self.read_at[FRONT]) } else { near_newest };
        let front = self.select(readable, |partition| self.list[partition].position >= cut);
        let read_by = [front, readable & !front];
        let lowest = read_by.map(|set| positions(set).min());
        self.read_by = read_by;
        self.needs_plan = false;
        lowest
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::Offset;

    use super::{BEHIND, FRONT, Failure, NEAR, Partitions, State};

    fn open(partitions: &mut Partitions, partition: usize, position: u64) {
        partitions.list[partition].position = Offset(position);
        partitions.change(1 << partition, State::Closed, State::Open);
    }

    fn plan(partitions: &mut Partitions) -> ([u64; 2], [u64; 2]) {
        let lowest = partitions.plan().map(Option::unwrap_or_default);
        partitions.read_at = lowest;
        (partitions.read_by, lowest.map(|offset| offset.0))
    }

    #[test]
    fn partitions_behind_get_the_second_reader() {
        let partitions = &mut Partitions::new(64);
        [(0, 5), (1, 3 * NEAR), (2, 3 * NEAR + 9)].into_iter().for_each(|(it, at)| open(partitions, it, at));
        assert_eq!(plan(partitions), ([6, 1], [3 * NEAR, 5]));
        partitions.read_at = [Offset(3 * NEAR + 4), Offset(100)];
        assert_eq!([0, 1, 2].map(|it| partitions.position(it).0), [100, 3 * NEAR + 4, 3 * NEAR + 9]);
        open(partitions, 3, 3 * NEAR + 3);
        assert_eq!(plan(partitions), ([6, 9], [3 * NEAR + 4, 100]));
        partitions.set_failure(0, Some(Failure { before: 0, retry_ns: 0 }));
        assert_eq!(plan(partitions), ([6, 8], [3 * NEAR + 4, 3 * NEAR + 3]));
        assert!(!partitions.is_plan_due());
        partitions.read_at[BEHIND] = partitions.read_at[FRONT];
        assert!(partitions.is_plan_due());
        assert_eq!(
            (plan(partitions), partitions.lowest_position()),
            (([14, 0], [3 * NEAR + 4, 0]), Some(Offset(100)))
        );
    }

    #[test]
    fn running_event_holds_its_position() {
        let partitions = &mut Partitions::new(64);
        (0..2).for_each(|partition| open(partitions, partition, 7));
        plan(partitions);
        partitions.running = 1;
        partitions.read_at[FRONT] = Offset(20);
        assert_eq!([0, 1].map(|it| partitions.position(it).0), [7, 20]);
    }

    #[test]
    fn running_events_are_all_done_also_without_their_reader() {
        let partitions = &mut Partitions::new(1);
        open(partitions, 0, 44);
        plan(partitions);
        for offset in [44, 45] {
            partitions.start_event(0, Offset(offset));
            partitions.note_passed(Some(FRONT), Offset(offset));
        }
        partitions.detach(1);
        assert_eq!([partitions.position(0), partitions.first_unread(0)], [Offset(44), Offset(46)]);
        partitions.finish_running(None);
        partitions.end_events();
        assert_eq!(partitions.position(0), Offset(46));
    }

    #[test]
    fn readers_are_rearranged_only_if_needed() {
        let partitions = &mut Partitions::new(3);
        [100, 105, NEAR + 102].iter().enumerate().for_each(|(it, at)| open(partitions, it, *at));
        assert_eq!(partitions.plan(), [Some(Offset(105)), Some(Offset(100))]);
        // The front reader doesn't subscribe again for so few events, so both are at the same one.
        partitions.read_at = [Offset(100); 2];
        assert!(!partitions.is_plan_due());
        partitions.read_at[BEHIND] = Offset(102);
        assert!(partitions.is_plan_due());
        assert_eq!(plan(partitions).0, [7, 0]);
    }
}
