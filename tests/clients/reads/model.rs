//! What each read must return. The model uses no code of the product.
//!
//! A node decides by rules, files and offsets. The model instead remembers the fate of each single event, so it can't share a
//! mistake with the node. The node may not know that a deleted part had no matching event, and then fails early. So the model also
//! knows where a node is *certain* to have all events of a filter. There, a read must not fail.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

/// The filter of a reader of all topics.
pub const ALL: &str = "*";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    InLog,
    Archived,
    Deleted,
    GivenUp,
    /// A jump has skipped this offset, so it has no event.
    Skipped,
}

#[derive(Clone, Debug)]
pub struct Event {
    pub offset: u64,
    pub topic: String,
    pub key: Option<String>,
    /// For Kafka's readers, once the topic has partitions.
    pub partition: u64,
    /// `None`: it is not UTF-8.
    pub body: Option<String>,
    pub written_ns: u64,
    pub fate: Fate,
    pub is_erased: bool,
    /// For a dead letter: the offset of its event.
    pub original: Option<u64>,
}

impl Event {
    /// Whether readers can get the event.
    pub fn is_stored(&self) -> bool {
        matches!(self.fate, Fate::InLog | Fate::Archived) && !self.is_erased
    }

    /// Readers get no error for an erased event.
    pub fn is_missing(&self) -> bool {
        !self.is_stored() && !self.is_erased && self.fate != Fate::Skipped
    }
}

/// Whether a rule or a part of a filter selects a topic, or all topics of a prefix such as `orders.*`.
pub fn selects(pattern: &str, topic: &str) -> bool {
    match pattern.split_once('*') {
        Some((prefix, suffix)) => topic.starts_with(prefix) && topic.ends_with(suffix),
        None => pattern == topic,
    }
}

#[derive(Clone)]
pub struct Model {
    pub events: Vec<Event>,
    pub log_start: u64,
    pub rules: BTreeSet<&'static str>,
    /// The offsets that restores have skipped.
    pub jumps: Vec<Range<u64>>,
    /// The offsets that were given up.
    lost: Vec<Range<u64>>,
    /// The kept events there. No file has their times, so a node may not know that they have become too old since.
    given_up: BTreeSet<u64>,
    /// For each possible part of a filter: since this offset, a rule has always covered it.
    covered_from: BTreeMap<&'static str, u64>,
    /// How often a rule was stopped or shortened, or a loss was accepted.
    removals: usize,
}

/// The changes of a history.
impl Model {
    pub fn new(filter_parts: &[&'static str]) -> Self {
        let covered_from = filter_parts.iter().map(|part| (*part, 1)).collect();
        Self {
            events: Vec::new(),
            log_start: 1,
            rules: BTreeSet::new(),
            jumps: Vec::new(),
            lost: Vec::new(),
            given_up: BTreeSet::new(),
            covered_from,
            removals: 0,
        }
    }

    pub fn trim(&mut self, log_start: u64) {
        self.log_start = self.log_start.max(log_start);
        for event in self.events.iter_mut().filter(|it| it.offset < log_start && it.fate == Fate::InLog) {
            event.fate = Fate::Archived;
        }
        self.delete_unkept();
    }

    pub fn jump_to(&mut self, next_offset: u64) {
        let skipped = self.next_offset()..next_offset;
        self.events.extend(skipped.clone().map(|offset| Event {
            offset,
            topic: String::new(),
            key: None,
            partition: 0,
            body: None,
            written_ns: 0,
            fate: Fate::Skipped,
            is_erased: false,
            original: None,
        }));
        self.jumps.push(skipped);
    }

    pub fn stop(&mut self, pattern: &str) {
        self.rules.remove(pattern);
        self.removals += 1;
        self.delete_unkept();
    }

    /// All events before the log's start have become too old for this rule.
    pub fn expire(&mut self, pattern: &'static str) {
        self.stop(pattern);
        self.rules.insert(pattern);
    }

    pub fn erase(&mut self, is_chosen: impl Fn(&Event) -> bool) {
        let mut erased = Vec::new();
        for event in &mut self.events {
            if is_chosen(event) || event.original.is_some_and(|original| erased.contains(&original)) {
                event.is_erased = true;
                erased.push(event.offset);
            }
        }
    }

    pub fn give_up(&mut self, span: Range<u64>) {
        for event in
            self.events.iter_mut().filter(|it| span.contains(&it.offset) && it.fate == Fate::Archived)
        {
            event.fate = Fate::GivenUp;
            self.given_up.insert(event.offset);
        }
        self.lost.push(span);
        self.removals += 1;
    }

    fn delete_unkept(&mut self) {
        let is_kept = |topic: &str| self.rules.iter().any(|rule| selects(rule, topic));
        let is_trimmed = |event: &Event| matches!(event.fate, Fate::Archived | Fate::GivenUp);
        for event in self.events.iter_mut().filter(|it| is_trimmed(it) && !is_kept(&it.topic)) {
            event.fate = Fate::Deleted;
        }
        for (_, first) in self.covered_from.iter_mut().filter(|(part, _)| !is_kept(part)) {
            *first = self.log_start;
        }
    }
}

/// Times are nanoseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    Earliest,
    Offset(u64),
    Time(u64),
}

/// The target of a reset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    Start(Start),
    /// `earliest`, with `--force`.
    Rewind,
    Next,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    OfLog,
    Offset(u64),
    Time(u64),
}

/// Whether an error or a warning must occur.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    Never,
    Maybe,
    Always,
}

impl Need {
    const fn new(is_needed: bool, is_allowed: bool) -> Self {
        match (is_needed, is_allowed) {
            (true, _) => Self::Always,
            (false, true) => Self::Maybe,
            (false, false) => Self::Never,
        }
    }

    pub fn allows(self, has_occurred: bool) -> bool {
        self != if has_occurred { Self::Never } else { Self::Always }
    }
}

/// The missing events that a reader passes without an error.
#[derive(Clone)]
enum Passing {
    Nothing,
    /// Those that retention has deleted before this offset.
    DeletedBefore(u64),
    GivenUp,
    /// Those that were missing in this state.
    MissingIn(Rc<Model>),
}

#[derive(Clone)]
pub struct Reader {
    pub filter: Vec<&'static str>,
    pub partition: Option<u64>,
    /// The keys of missing events are unknown, so each missing event of its topics still stops the reader.
    pub key: Option<&'static str>,
    /// It has read or skipped all events before this offset.
    pub next: u64,
    passing: Passing,
    /// The node can't rule out that its start is missing.
    pub may_be_refused: bool,
    pub given_up_warning: Need,
}

impl Reader {
    /// A reader at the first offset, which passes nothing.
    pub const fn new(filter: Vec<&'static str>) -> Self {
        Self {
            filter,
            partition: None,
            key: None,
            next: 1,
            passing: Passing::Nothing,
            may_be_refused: false,
            given_up_warning: Need::Never,
        }
    }

    /// The same reader at a later offset. It doesn't repeat the warnings of its start.
    pub fn continue_at(&self, next: u64) -> Self {
        Self {
            next,
            partition: self.partition,
            passing: self.passing.clone(),
            ..Self::new(self.filter.clone())
        }
    }

    pub fn wants(&self, event: &Event) -> bool {
        let is_of_other = self.partition.is_some_and(|partition| partition != event.partition);
        let is_hidden = event.topic.starts_with("tercet.") || event.fate == Fate::Skipped || is_of_other;
        event.offset >= self.next && !is_hidden && self.filter.iter().any(|part| selects(part, &event.topic))
    }
}

/// Where readers start.
impl Model {
    pub const fn next_offset(&self) -> u64 {
        self.events.len() as u64 + 1
    }

    pub fn is_lost(&self, offset: u64) -> bool {
        self.lost.iter().any(|span| span.contains(&offset))
    }

    /// The jump that refuses a start at this offset. Such a reader has seen lost events.
    pub fn find_jump(&self, offset: u64) -> Option<&Range<u64>> {
        self.jumps.iter().find(|jump| jump.start < offset && offset < jump.end)
    }

    fn is_covered(&self, filter: &[&str], offset: u64) -> bool {
        offset >= self.log_start || filter.iter().all(|part| self.covered_from[part] <= offset)
    }

    /// From this offset on, the node is certain to have all events of the filter.
    fn certain_from(&self, filter: &[&str]) -> u64 {
        let is_uncertain = |offset: &u64| !self.is_covered(filter, *offset) || self.is_lost(*offset);
        (1..self.log_start).rfind(is_uncertain).map_or(1, |offset| offset + 1)
    }

    fn offset_at(&self, time_ns: u64) -> u64 {
        self.events.iter().find(|it| it.written_ns >= time_ns).map_or(self.next_offset(), |it| it.offset)
    }

    fn lacks(&self, reader: &Reader, fate: Fate) -> bool {
        self.events.iter().any(|it| reader.wants(it) && it.is_missing() && it.fate == fate)
    }

    /// A reader that gets all stored events from this offset on.
    fn start_passing(&self, reader: &Reader, next: u64) -> Reader {
        let mut reader = reader.continue_at(next);
        let may_be_given_up = self.lost.iter().any(|span| span.end > next);
        reader.passing = Passing::MissingIn(Rc::new(self.clone()));
        reader.given_up_warning = Need::new(self.lacks(&reader, Fate::GivenUp), may_be_given_up);
        reader
    }

    pub fn start(&self, reader: &Reader, start: Start) -> Reader {
        let strict =
            |next| Reader { next, partition: reader.partition, ..Reader::new(reader.filter.clone()) };
        match start {
            Start::Earliest => self.start_passing(reader, 1),
            Start::Offset(offset) => strict(offset),
            Start::Time(time_ns) => {
                let exact = strict(self.offset_at(time_ns));
                // Only an earlier event shows the node that no missing one is of that time.
                let earlier = self.events.iter().rfind(|it| it.offset < exact.next && it.is_stored());
                let may_be_refused = earlier.map_or(1, |it| it.offset) < self.certain_from(&exact.filter);
                Reader { may_be_refused, ..exact }
            }
        }
    }

    /// Kafka has no errors for a start at a time, and no warnings for clients. So the gateway logs each topic whose losses it passes.
    pub fn start_in_kafka(&self, reader: &Reader, start: Start) -> Reader {
        let mut reader = match start {
            Start::Earliest => self.start_passing(reader, 1),
            Start::Offset(_) => Reader { passing: Passing::GivenUp, ..self.start(reader, start) },
            Start::Time(time_ns) => self.start_passing(reader, self.offset_at(time_ns)),
        };
        let passes_loss = !matches!(start, Start::Time(_)) && self.lacks(&reader, Fate::GivenUp);
        reader.given_up_warning = Need::new(passes_loss, !self.lost.is_empty());
        reader
    }

    /// Whether a reset to `earliest` asks the operator to choose between `next` and a rewind.
    pub fn needs_choice(&self, consumer: &Reader) -> Need {
        let first = self.start_passing(consumer, 1);
        let repeats =
            self.events.iter().any(|it| it.offset < consumer.next && it.is_stored() && first.wants(it));
        let is_stopped = self.read(consumer, End::OfLog).must_fail;
        Need::new(is_stopped && repeats, consumer.next < self.certain_from(&consumer.filter))
    }

    pub fn reset(&self, consumer: &Reader, to: Target) -> Reader {
        match to {
            Target::Start(Start::Earliest) | Target::Rewind => self.start_passing(consumer, 1),
            Target::Next => {
                Reader { given_up_warning: Need::Never, ..self.start_passing(consumer, consumer.next) }
            }
            Target::Start(start @ Start::Offset(offset)) => {
                let next_loss = (offset..self.log_start).find(|it| self.is_lost(*it));
                let passing = Passing::DeletedBefore(next_loss.unwrap_or(self.log_start));
                let mut reader = Reader { passing, ..self.start(consumer, start) };
                let earliest = self.start_passing(consumer, 1);
                let is_too_early =
                    !self.events.iter().any(|it| it.offset <= offset && it.is_stored() && earliest.wants(it));
                reader.may_be_refused =
                    self.is_lost(offset) || (is_too_early && !self.is_covered(&reader.filter, offset));
                reader
            }
            Target::Start(start @ Start::Time(_)) => self.start(consumer, start),
        }
    }
}

/// What a read returns.
#[derive(Debug)]
pub struct Expected {
    pub offsets: Vec<u64>,
    /// An error follows the last offset.
    pub must_fail: bool,
    /// The numbers of events after which an error may come.
    pub may_fail_after: BTreeSet<usize>,
}

impl Model {
    fn passes(&self, reader: &Reader, event: &Event) -> bool {
        match &reader.passing {
            Passing::Nothing => false,
            Passing::DeletedBefore(end) => event.offset < *end,
            Passing::GivenUp => self.given_up.contains(&event.offset),
            Passing::MissingIn(then) => {
                then.events.iter().any(|it| it.offset == event.offset && it.is_missing())
            }
        }
    }

    fn may_stop(&self, reader: &Reader, offset: u64) -> bool {
        let is_uncovered = !self.is_covered(&reader.filter, offset);
        let is_uncertain = is_uncovered || self.is_lost(offset);
        match &reader.passing {
            Passing::Nothing => is_uncertain,
            Passing::DeletedBefore(end) => is_uncertain && offset >= *end,
            Passing::GivenUp => is_uncovered,
            Passing::MissingIn(then) => {
                is_uncertain && (offset >= then.log_start || self.removals > then.removals)
            }
        }
    }

    pub fn read(&self, reader: &Reader, end: End) -> Expected {
        let end_offset = match end {
            End::OfLog => self.next_offset(),
            End::Offset(offset) => offset,
            End::Time(time_ns) => self.offset_at(time_ns),
        };
        let may_fail_after = reader.may_be_refused.then_some(0).into_iter().collect();
        let mut expected = Expected { offsets: Vec::new(), must_fail: false, may_fail_after };
        for event in self.events.iter().filter(|it| it.offset >= reader.next) {
            // The node doesn't know the times of missing events. So only a stored one proves that an end time is reached.
            let is_examined =
                event.offset < end_offset || event.offset == reader.next || matches!(end, End::Time(_));
            if is_examined && self.may_stop(reader, event.offset) {
                expected.may_fail_after.insert(expected.offsets.len());
            }
            let has_other_key = reader.key.is_some_and(|key| event.key.as_deref() != Some(key));
            if !reader.wants(event) || (has_other_key && event.is_stored()) {
                continue;
            }
            match (event.offset < end_offset, event.is_stored()) {
                (true, true) => expected.offsets.push(event.offset),
                (true, false) if event.is_missing() && !self.passes(reader, event) => {
                    expected.must_fail = true;
                    expected.may_fail_after.insert(expected.offsets.len());
                    break;
                }
                (false, true) => break,
                (_, false) => {}
            }
        }
        expected
    }
}
