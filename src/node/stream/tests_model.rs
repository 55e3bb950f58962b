//! Compares [`Producers`] with a simple model in random histories. The model computes every answer from the whole log.

use std::collections::BTreeMap;

use proptest::prelude::{Just, Strategy, prop_oneof};
use proptest::test_runner::{Config, TestCaseError};
use proptest::{prop_assert, prop_assert_eq, proptest};
use tercet_core::base::ids::{Epoch, LogIndex, Offset, ProducerId, Sequence};
use tercet_core::base::limits::PRODUCER_RUNS_MAX;
use tercet_core::entry::{Entry, EntryKind, OpenProducer};

use super::tests_kit::{CONSUMER, TestLog, classify, consumer};
use super::{Admit, ConsumerState, OpenError, OpenPlan, Producers};

const NAMES: [&str; 5] = ["a", "b", "c", "d", CONSUMER];

#[derive(Clone, Debug)]
enum Step {
    /// A client publishes an event, `back` sequences before the next one.
    Offer {
        producer: usize,
        epoch_back: u32,
        back: i64,
    },
    Seal,
    Open(usize),
    /// Moves the consumer's position.
    Advance {
        position: u64,
        attempts: u32,
    },
    /// An operator moves it.
    Reset(u64),
    Noop,
    Configure {
        window_ns: u64,
        producers_max: u32,
    },
    /// From now on, the names of expired producers are kept.
    RememberNames,
    Delete(usize),
    Commit(usize),
    Wait(u64),
    /// A new leader is elected. Only this many uncommitted entries survive.
    Depose(usize),
    Restart,
}

/// A random step. `window_ns_max`: the longest producer window.
fn step(window_ns_max: u64) -> impl Strategy<Value = Step> {
    prop_oneof![
        24 => (0..4usize, prop_oneof![3 => Just(0i64), 2 => -1..4i64], 0..8u32).prop_map(
            |(producer, back, epoch)| Step::Offer { producer, epoch_back: u32::from(epoch == 0), back }
        ),
        6 => Just(Step::Seal),
        4 => (0..NAMES.len()).prop_map(Step::Open),
        3 => (1..300u64, 0..3u32).prop_map(|(position, attempts)| Step::Advance { position, attempts }),
        1 => (1..300u64).prop_map(Step::Reset),
        1 => Just(Step::Noop),
        1 => (1..window_ns_max, 1..5u32).prop_map(|(window_ns, producers_max)| Step::Configure { window_ns, producers_max }),
        1 => Just(Step::RememberNames),
        1 => (0..NAMES.len()).prop_map(Step::Delete),
        5 => (0..4usize).prop_map(Step::Commit),
        5 => (1..16u64).prop_map(Step::Wait),
        1 => (0..4usize).prop_map(Step::Depose),
        1 => Just(Step::Restart),
    ]
}

#[derive(Clone, Debug)]
struct Known {
    name: &'static str,
    epoch: u32,
    /// The offset and the entry of each event.
    events: Vec<(u64, u64)>,
    last_active_ns: u64,
    /// The last entry that changes it.
    last_index: u64,
    /// Events whose offsets were deleted when the producer expired.
    forgotten: usize,
    /// Not opened since expired names are kept.
    is_anonymous: bool,
    consumer: Option<ConsumerState>,
}

/// The state after a log, computed from its first entry on.
#[derive(Clone, Debug, Default)]
struct Model {
    producers: BTreeMap<u64, Known>,
    window_ns: u64,
    producers_max: usize,
    remembers_names: bool,
    log_time_ns: u64,
    floor_ns: u64,
}

impl Model {
    fn of(entries: &[Entry]) -> Self {
        let mut model = Self::default();
        entries.iter().for_each(|entry| model.add(entry));
        model
    }

    fn add(&mut self, entry: &Entry) {
        let header = entry.header();
        self.log_time_ns = self.log_time_ns.max(header.log_time_ns);
        match header.kind {
            EntryKind::Noop
            | EntryKind::Compare
            | EntryKind::BeginTables
            | EntryKind::Tick
            | EntryKind::ServiceState
            | EntryKind::Trim => {}
            EntryKind::Configuration => {
                let configuration = entry.configuration().unwrap();
                self.window_ns = configuration.producers_window_ns;
                self.producers_max = configuration.producers_max as usize;
                if !self.remembers_names && configuration.producers_names_max > 0 {
                    self.remembers_names = true;
                    self.producers.values_mut().for_each(|known| known.is_anonymous = true);
                }
            }
            EntryKind::DeleteProducer => {
                self.producers.remove(&entry.view().deleted_producer().unwrap().0);
            }
            EntryKind::OpenProducer => self.open(entry.open_producer().unwrap(), header.index.0),
            EntryKind::Advance => {
                for to in entry.view().positions().unwrap().iter() {
                    let known = self.producers.get_mut(&to.id.0).unwrap();
                    assert_eq!(known.epoch, to.epoch.0, "older epochs are refused");
                    move_position(known.consumer.as_mut().unwrap(), to.position.0, to.attempts);
                    known.last_active_ns = self.log_time_ns;
                    known.last_index = header.index.0;
                }
            }
            EntryKind::Events => {
                let events = entry.events().unwrap();
                for (offset, event) in &events {
                    let id = events.producers().get(event.producer_slot).unwrap().id;
                    let known = self.producers.get_mut(&id.0).unwrap();
                    assert_eq!(
                        event.sequence.0,
                        known.events.len() as u64 + 1,
                        "each event must be in the log exactly once, in order"
                    );
                    known.events.push((offset.0, header.index.0));
                    if let Some(consumer) = &mut known.consumer {
                        move_position(consumer, 10 * event.sequence.0, 0);
                    }
                    known.last_active_ns = self.log_time_ns;
                    known.last_index = header.index.0;
                }
            }
        }
        let expired_before_ns = self.log_time_ns.saturating_sub(self.window_ns);
        if !self.remembers_names {
            self.floor_ns = self.floor_ns.max(expired_before_ns);
        }
        self.producers.retain(|_, known| known.last_active_ns >= self.floor_ns);
        let publishers = self.producers.values_mut().filter(|known| known.consumer.is_none());
        for known in publishers.filter(|known| known.last_active_ns < expired_before_ns) {
            known.forgotten = known.events.len();
        }
    }

    fn open(&mut self, open: OpenProducer<'_>, index: u64) {
        let name = NAMES.into_iter().find(|known| *known == open.name).unwrap();
        let now_ns = self.log_time_ns;
        let count = self.producers.len();
        let existing = self.producers.values_mut().find(|known| known.name == name);
        if let Some(known) = existing {
            known.epoch += 1;
            known.is_anonymous = false;
            if let (Some(consumer), Some(reset_to)) = (&mut known.consumer, open.consumer) {
                consumer.is_reset = reset_to.0 > 0;
                if consumer.is_reset {
                    consumer.position = reset_to;
                    consumer.attempts = 0;
                }
            }
            known.last_active_ns = now_ns;
            known.last_index = index;
        } else if count < self.producers_max || self.remembers_names {
            let known = Known {
                name,
                epoch: 1,
                events: Vec::new(),
                last_active_ns: now_ns,
                last_index: index,
                forgotten: 0,
                is_anonymous: false,
                consumer: open.consumer.map(|_| ConsumerState::default()),
            };
            self.producers.insert(index, known);
        }
    }

    /// `is_touched`: true if uncommitted entries or staged events change the producer.
    fn check_open(
        &self,
        name: &str,
        is_touched: impl Fn(u64, &Known) -> bool,
    ) -> Result<OpenPlan, OpenError> {
        let known = self.producers.iter().find(|(_, known)| known.name == name);
        if self.remembers_names {
            let expired_before_ns = self.log_time_ns.saturating_sub(self.window_ns);
            let is_active = |(id, known): &(&u64, &Known)| {
                known.consumer.is_none()
                    && (known.last_active_ns >= expired_before_ns || is_touched(**id, known))
            };
            let active_count = self.producers.iter().filter(is_active).count();
            let is_limited = name != CONSUMER && !known.as_ref().is_some_and(is_active);
            if is_limited && active_count >= self.producers_max {
                return Err(OpenError::TooMany { limit: self.producers_max as u32 });
            }
        }
        match known {
            Some((id, known)) => {
                Ok(OpenPlan { existing: Some(ProducerId(*id)), epoch: Epoch(known.epoch + 1) })
            }
            None if self.producers.len() < self.producers_max || self.remembers_names => {
                Ok(OpenPlan { existing: None, epoch: Epoch(1) })
            }
            None => Err(OpenError::TooMany { limit: self.producers_max as u32 }),
        }
    }
}

fn move_position(consumer: &mut ConsumerState, position: u64, attempts: u32) {
    if position >= consumer.position.0 {
        consumer.position = Offset(position);
        consumer.attempts = attempts;
    }
}

/// Opens a name as its owner does.
fn open_of(name: &str) -> OpenProducer<'_> {
    if name == CONSUMER { consumer(0) } else { name.into() }
}

struct World {
    log: TestLog,
    leader: Producers,
    commit: LogIndex,
    staged: Vec<(ProducerId, u32, &'static str, u64)>,
}

impl World {
    fn new() -> Self {
        let log = TestLog::new(30, 3);
        let leader = log.leader_at(LogIndex::ZERO);
        Self { log, leader, commit: LogIndex::ZERO, staged: Vec::new() }
    }

    fn tail(&self) -> Model {
        Model::of(&self.log.entries)
    }

    fn committed(&self) -> Model {
        Model::of(&self.log.entries[..self.commit.0 as usize])
    }

    /// The answer of the model, computed from the whole log and the staged events.
    fn expect(&self, (tail, committed): (&Model, &Model), id: u64, epoch: u32, sequence: u64) -> Admit {
        let forgotten = committed.producers.get(&id).map_or(0, |known| known.forgotten);
        let Some(known) = tail.producers.get(&id) else { return Admit::UnknownProducer };
        if epoch != known.epoch {
            let fenced = Admit::Fenced { current: Epoch(known.epoch) };
            return if epoch < known.epoch { fenced } else { Admit::UnknownProducer };
        }
        let mut events = known.events.clone();
        let index = self.log.last_index().next();
        for (place, staged) in self.staged.iter().enumerate() {
            if staged.0.0 == id {
                events.push((self.log.next_offset().plus(place as u64).0, index.0));
            }
        }
        let next = events.len() as u64 + 1;
        if sequence == next {
            return Admit::Append;
        }
        if sequence > next || sequence == 0 {
            return Admit::Gap { expected: Sequence(next) };
        }
        let (offset, index) = events[sequence as usize - 1];
        if index > self.commit.0 {
            return Admit::DuplicatePending { offset: Offset(offset), index: LogIndex(index) };
        }
        let committed: Vec<u64> = events
            .iter()
            .skip(forgotten)
            .filter(|(_, index)| *index <= self.commit.0)
            .map(|(offset, _)| *offset)
            .collect();
        let runs: Vec<&[u64]> = committed.chunk_by(|a, b| a + 1 == *b).collect();
        let remembered = runs.iter().rev().take(PRODUCER_RUNS_MAX).map(|run| run.len() as u64).sum::<u64>();
        if sequence > (forgotten + committed.len()) as u64 - remembered {
            Admit::Duplicate { offset: Offset(offset) }
        } else {
            Admit::DuplicateOffsetUnknown
        }
    }

    fn offer(&mut self, producer: usize, epoch_back: u32, back: i64) -> Result<(), TestCaseError> {
        let tail = self.tail();
        let open: Vec<(u64, Known)> = tail.producers.iter().map(|(id, known)| (*id, known.clone())).collect();
        let Some((id, known)) = open.get(producer % NAMES.len().max(open.len())) else { return Ok(()) };
        // A client knows its producer only after the open is committed.
        if *id > self.commit.0 {
            return Ok(());
        }
        let staged = self.staged.iter().filter(|staged| staged.0.0 == *id).count();
        let next = (known.events.len() + staged) as i64 + 1;
        let epoch = known.epoch.saturating_sub(epoch_back);
        let sequence = (next - back).max(0) as u64;
        let found = classify(&self.leader, ProducerId(*id), epoch, sequence);
        prop_assert_eq!(found, self.expect((&tail, &self.committed()), *id, epoch, sequence));
        if found == Admit::Append {
            self.leader.stage(ProducerId(*id), Sequence(sequence), 1);
            self.staged.push((ProducerId(*id), epoch, known.name, sequence));
            if self.staged.len() == 64 {
                self.seal();
            }
        }
        Ok(())
    }

    /// Appends the staged batch. This must happen before any other entry is appended.
    fn seal(&mut self) {
        if !self.staged.is_empty() {
            let entry = self.log.batch(&std::mem::take(&mut self.staged));
            self.leader.note_appended(&entry.view()).unwrap();
        }
    }

    fn append(&mut self, make: impl FnOnce(&mut TestLog) -> Entry) {
        self.seal();
        let entry = make(&mut self.log);
        self.leader.note_appended(&entry.view()).unwrap();
    }

    fn commit(&mut self, count: usize) {
        for _ in 0..count {
            if self.commit < self.log.last_index() {
                let entry = self.log.entries[self.commit.0 as usize].clone();
                self.leader.apply(&entry.view()).unwrap();
                self.commit = self.commit.next();
            }
        }
    }

    fn run_step(&mut self, step: &Step) -> Result<(), TestCaseError> {
        match *step {
            Step::Offer { producer, epoch_back, back } => self.offer(producer, epoch_back, back)?,
            Step::Seal => self.seal(),
            Step::Open(name) => {
                self.seal();
                let name = NAMES[name];
                // Consumers need a newer cluster version than remembered names.
                if name == CONSUMER && !self.leader.remembers_names() {
                    return Ok(());
                }
                self.make_space(name)?;
                if self.leader.check_open(open_of(name)).is_ok() {
                    self.append(|log| if name == CONSUMER { log.open_consumer(0) } else { log.open(name) });
                }
            }
            Step::Advance { position, attempts } => {
                self.seal();
                if let Some((id, epoch)) = self.leader.find(CONSUMER).map(|known| (known.id, known.epoch)) {
                    self.append(|log| log.advance(id, epoch.0, position, attempts));
                }
            }
            Step::Reset(position) => {
                self.seal();
                if self.leader.find(CONSUMER).is_some() {
                    self.append(|log| log.open_consumer(position));
                }
            }
            Step::Noop => self.append(TestLog::noop),
            Step::Configure { window_ns, producers_max } => {
                // With a longer window, the leader counts producers as active that uncommitted entries expire. The model
                // does not cover this.
                let window_ns = if self.log.names_max > 0 { 30 } else { window_ns };
                self.append(|log| log.configure(window_ns, producers_max));
            }
            Step::RememberNames => {
                self.log.names_max = 100;
                self.append(|log| log.configure(30, 3));
            }
            Step::Delete(name) => {
                self.seal();
                let known = self.leader.find(NAMES[name]).filter(|_| self.leader.remembers_names());
                if let Some(id) = known.map(|known| known.id) {
                    self.append(|log| log.delete(id));
                }
            }
            Step::Commit(count) => self.commit(count),
            Step::Wait(ns) => self.log.log_time_ns += ns,
            Step::Depose(kept) => {
                self.staged.clear();
                let last = self.commit.0 + (kept as u64).min(self.log.last_index().since(self.commit));
                self.log.truncate(LogIndex(last));
                self.leader.drop_overlay();
                for entry in &self.log.entries[self.commit.0 as usize..] {
                    self.leader.note_appended(&entry.view()).unwrap();
                }
                self.append(TestLog::noop);
            }
            Step::Restart => {
                self.staged.clear();
                self.leader = self.log.leader_at(self.commit);
            }
        }
        Ok(())
    }

    /// Deletes producers like a leader, until the name can be opened. Only unused ones may be deleted, and all of them.
    fn make_space(&mut self, name: &str) -> Result<(), TestCaseError> {
        while let Err(refusal) = self.leader.check_open(open_of(name)) {
            let tail = self.tail();
            let expired_before_ns = tail.log_time_ns.saturating_sub(tail.window_ns);
            let is_unused = |known: &Known| {
                let is_active = known.last_active_ns >= expired_before_ns;
                known.events.is_empty() && is_active && known.consumer.is_none()
            };
            let Some(id) = self.leader.find_dispensable(refusal) else {
                let is_left = |known: &Known| {
                    tail.remembers_names && is_unused(known) && known.last_index <= self.commit.0
                };
                let left = tail.producers.values().find(|known| is_left(known));
                prop_assert!(left.is_none(), "{:?} could be deleted", left);
                break;
            };
            prop_assert!(tail.producers.get(&id.0).is_some_and(is_unused), "{} is used", id);
            self.append(|log| log.delete(id));
        }
        Ok(())
    }

    /// Compares all possible answers with the model.
    fn check(&self) -> Result<(), TestCaseError> {
        let tail = self.tail();
        let committed = self.committed();
        for id in 1..=self.log.last_index().0 {
            let epoch = tail.producers.get(&id).map_or(1, |known| known.epoch);
            let written = tail.producers.get(&id).map_or(0, |known| known.events.len()) + self.staged.len();
            for sequence in 0..=written as u64 + 2 {
                let found = classify(&self.leader, ProducerId(id), epoch, sequence);
                prop_assert_eq!(
                    found,
                    self.expect((&tail, &committed), id, epoch, sequence),
                    "{} of {}",
                    sequence,
                    id
                );
            }
        }
        for name in NAMES {
            let is_staged = |id: u64| self.staged.iter().any(|staged| staged.0.0 == id);
            let is_touched = |id: u64, known: &Known| known.last_index > self.commit.0 || is_staged(id);
            prop_assert_eq!(
                self.leader.check_open(open_of(name)),
                tail.check_open(name, is_touched),
                "open {}",
                name
            );
        }
        prop_assert_eq!(self.leader.count(), committed.producers.len());
        prop_assert_eq!(self.leader.checksum(), self.leader.recompute_checksum());
        let follower = self.log.applied_up_to(self.commit);
        prop_assert!(self.leader.without_overlay() == follower, "a follower must have the same table");
        for known in committed.producers.values() {
            let found = follower.find(known.name).map(|found| found.is_anonymous);
            prop_assert_eq!(found, Some(known.is_anonymous), "{}", known.name);
            prop_assert_eq!(follower.find(known.name).unwrap().consumer, known.consumer);
        }
        let positions = committed.producers.values().filter_map(|known| known.consumer);
        let oldest = positions.map(|consumer| consumer.position).filter(|position| position.0 > 0).min();
        prop_assert_eq!(self.leader.oldest_position(), oldest);
        let refusal = OpenError::TooManyNames { limit: 100 };
        if let Some(known) = self.leader.find_dispensable(refusal).and_then(|id| tail.producers.get(&id.0)) {
            let is_expired = known.last_active_ns < tail.log_time_ns.saturating_sub(tail.window_ns);
            let is_dispensable = known.events.is_empty() || (known.is_anonymous && is_expired);
            prop_assert!(
                is_dispensable && known.consumer.is_none(),
                "{} must be unused, or expired and anonymous",
                known.name
            );
        }
        prop_assert_eq!(self.leader.checksum(), follower.checksum());
        Ok(())
    }
}

proptest! {
    #![proptest_config(Config { cases: 96, ..crate::seeded::seeded() })]

    #[test]
    fn random_histories_agree_with_model(steps in proptest::collection::vec(step(40), 1..120)) {
        let mut world = World::new();
        for step in &steps {
            world.run_step(step)?;
            prop_assert_eq!(world.leader.checksum(), world.leader.recompute_checksum());
        }
        world.check()?;
        world.seal();
        world.commit(1000);
        world.check()?;
        prop_assert!(world.leader == world.leader.without_overlay(), "the overlay must be empty when all entries are committed");
    }
}

#[test]
fn long_history_agrees_with_model() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut world = World::new();
    for turn in 0..4_000 {
        let next = step(2_000).new_tree(&mut runner).unwrap().current();
        world.run_step(&next).unwrap();
        if turn % 100 == 0 {
            world.check().unwrap();
        }
    }
    world.check().unwrap();
    assert!(world.log.next_offset() > Offset(200), "{} events", world.log.next_offset());
}
