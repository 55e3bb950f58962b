//! Compares lines that count as duplicates with the events that the cluster has stored under their sequences or ids.
//!
//! The cluster recognizes duplicates by producer and sequence, or by id, and not by their content. So new input under a known name would
//! be acknowledged, and lost. To notice this, the command reads the stored events. Reading all of them would make each repeated run slow,
//! so it compares only these lines:
//!
//! - The first duplicates by sequence and the last one, before the first new line is sent.
//! - All duplicates that are rows, because a changed file of rows is the usual way to update a table.
//! - All duplicates with ids whose offsets are known. Only the acknowledgement shows such a duplicate, so later lines are sent by then.
//!
//! The acknowledgement usually has the offset of the stored event. Otherwise a [`Search`] reads the log from its start. A [`Difference`]
//! ends the run, but an event that can't be read causes only a warning. This file changes nothing in the cluster.

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::difference::Difference;
use super::event::Fields;
use super::input::trim_line;
use super::role::{Role, is_generated};
use crate::entry::{ArchiveRules, ID_ATTRIBUTE, POSITION_ATTRIBUTE, is_time_attribute};
use crate::{Ack, Cluster, Error, Event, StartAt, StoredEvent, Subscriber, Timing};

/// How many of the first duplicates by sequence are compared. Duplicate rows are compared in groups of this size.
const FIRST: usize = 1000;
/// This many lines can be sent after a duplicate by id before it is compared. One pass over the log then serves many duplicates.
const LATER_LINES_MAX: u64 = 32_768;
/// The longest wait for a stored event, and the longest search for those whose offsets the cluster has forgotten.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of open subscribers. A client with a certificate needs a subscriber for each topic.
const SUBSCRIBERS_MAX: usize = 16;

/// This text and the next three say why a stored event can't be read. `compare_lines` also recognizes the reason by its text.
const DELETED: &str = "retention has deleted it";
const NOT_ARCHIVED: &str = "it is erased, or has another topic";
const NOT_FOUND: &str = "a search has not found it; retention may have deleted it, or its id was known";
const LONG_LOG: &str = "the cluster has forgotten its offset, and the log is long";

/// Longer lines are compared only by their hashes, which need less memory.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// The placeholder for the producer in the due time of a sent line.
const ANY_PRODUCER: &str = "";

/// Where the bodies of the events come from. That decides which differences count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BodySource {
    /// Each body is a line of a text file. The same file can be saved with a byte order mark, or with other line ends.
    TextLine,
    /// Each byte of a body is data.
    Bytes,
    /// Each line is a whole event in JSON, and each byte of its body is data.
    JsonEvent,
}

/// The id of a line.
#[derive(Clone)]
struct LineId {
    bytes: Vec<u8>,
    /// For a duplicate by its id, the body counts instead of the whole event.
    body_hash: u64,
}

/// An event with an id that a [`Search`] has read.
#[derive(Clone, Copy)]
struct EventWithId {
    offset: u64,
    body_hash: u64,
    role: Role,
}

/// Consecutive lines of the input that were skipped. They get no sequences.
struct SkippedLines {
    /// The sequence of the line after them.
    next_sequence: u64,
    /// The number of all skipped lines up to there.
    total: u64,
}

/// A line whose stored event can't be read.
struct UncomparedLine {
    /// The number in the input, from 1.
    line: u64,
    is_duplicate_by_id: bool,
    reason: String,
    /// The lowest number of all lines that were not compared. The comparison doesn't follow the order of the input.
    lowest_line: u64,
}

/// A line that was sent.
#[derive(Clone)]
struct Line {
    sequence: u64,
    topic: String,
    /// The result of [`Duplicates::hash`]. Zero if `is_new`, because then the hash in `id` is compared.
    hash: u64,
    role: Role,
    /// The body, to notice that the stored event is only its beginning. Empty if the line is too long, or is compared only by its id.
    text: Vec<u8>,
    /// The line contains the event's timestamp.
    has_timestamp: bool,
    id: Option<LineId>,
    /// Its sequence is new, so it can only be a duplicate by its id.
    is_new: bool,
    /// The offset of the stored event, from the acknowledgement. `None`: the cluster no longer knows the offset.
    offset: Option<u64>,
}

impl Line {
    /// Whether this line repeats the event that has its id. The arguments describe that event.
    fn repeats(&self, body_hash: u64, role: Role) -> bool {
        self.id.as_ref().is_some_and(|id| id.body_hash == body_hash) && self.role.is_delete == role.is_delete
    }
}

/// Reads the log from its start, because the cluster has forgotten where a producer's older events are.
struct Search {
    subscriber: Subscriber,
    filter: String,
    /// The deadline of the search. It doesn't apply to rows.
    ends: Instant,
    /// Retention had deleted nothing when the search began.
    is_whole_log: bool,
    /// The sequence of the producer's last event that the search has read, or zero.
    last_sequence: u64,
    /// The offset of the event with `last_sequence`. If the search has read past the wanted line, a later line reads its event here.
    last_offset: u64,
    /// The events with ids that the search has read, by the hashes of topic and id.
    ids: HashMap<u64, EventWithId>,
}

impl Search {
    fn start(cluster: &Cluster, filter: &str) -> Result<Self, Error> {
        let subscriber = cluster.subscribe_after_gaps(filter)?;
        Ok(Self {
            is_whole_log: subscriber.position().offset == 1,
            subscriber,
            filter: filter.to_owned(),
            ends: Instant::now() + READ_TIMEOUT,
            last_sequence: 0,
            last_offset: 0,
            ids: HashMap::new(),
        })
    }

    /// Whether the search would have reached the line's event by now. The end of one node's log is no proof: the node may be behind.
    fn has_read_past(&self, line: &Line, cluster: &Cluster) -> bool {
        let next = self.subscriber.position().offset;
        self.last_sequence > line.sequence || cluster.last_offset().is_ok_and(|last| last < Some(next))
    }
}

/// `Ok(Ok(()))`: the line equals the stored event. `Ok(Err(reason))`: the stored event can't be read. `Err`: the two differ.
type Compared = Result<Result<(), String>, Box<Difference>>;

/// The subscribers that read stored events. They stay open from one comparison to the next.
#[derive(Default)]
struct Readers {
    /// The subscriber of each filter.
    subscribers: HashMap<String, Subscriber>,
    /// The first offset of the log. Zero until a read has failed because retention has deleted its event.
    log_start: u64,
    /// The rules that say which topics the archive keeps before `log_start`. They are read whenever `log_start` is set.
    rules: ArchiveRules,
    search: Option<Search>,
}

impl Readers {
    fn is_archived(&self, topic: &str, offset: u64) -> bool {
        (self.rules.keeps_topic_from(topic).0..self.log_start).contains(&offset)
    }
}

/// Call `record_sent` and `record_ack` for each line, and `compare` whenever all sent lines are acknowledged.
pub struct Duplicates {
    cluster: Cluster,
    producer: String,
    /// The index of the entry that has created the producer.
    pub creation_index: u64,
    source: BodySource,
    pub fields: Rc<Fields>,
    /// A line whose id belongs to another event is only counted.
    pub keeps_first: bool,
    /// The number of lines that were counted because of `keeps_first`.
    pub conflicts: u64,
    /// The number of lines that were compared, whether they differ or not.
    pub compared: u64,
    /// A duplicate by sequence has an id that its stored event lacks.
    has_unstored_id: Cell<bool>,
    /// Needed to compute the number of a line from its sequence.
    skipped: Vec<SkippedLines>,
    /// The first sequence that counts as a duplicate, although a node knows that its event is not stored.
    not_stored: Option<u64>,
    /// The first sequence of this run.
    start: u64,
    /// The first sequence that the cluster lacked when this run began. Lines with lower sequences are duplicates by sequence.
    end: u64,
    hasher: RandomState,
    /// The lines for the next comparison: the first duplicates by sequence, duplicate rows, and acknowledged duplicates with ids.
    first: Vec<Line>,
    /// How many more of the first lines to compare.
    first_left: usize,
    /// The newest duplicate by sequence, unless it is in `first`.
    last: Option<Line>,
    /// Unacknowledged lines with ids, except those in `first`. A line moves to `first` if it is a duplicate with a known offset.
    with_ids: VecDeque<Line>,
    readers: Readers,
    /// The user has got the warning that a line can't be compared.
    pub is_reported: bool,
    /// The stored event of an id or a row couldn't be read, for another reason than its deletion. Further ids and rows then no longer get a
    /// comparison each, because each could wait for a timeout.
    is_unreadable: bool,
}

impl Duplicates {
    /// This run begins at `first_sequence`. `next_sequence` is the first sequence that the cluster lacks.
    pub fn new(cluster: Cluster, producer: &str, first_sequence: u64, next_sequence: u64) -> Self {
        Self {
            cluster: cluster.with_timeout(READ_TIMEOUT),
            producer: producer.to_owned(),
            creation_index: 0,
            source: BodySource::Bytes,
            fields: Rc::default(),
            keeps_first: false,
            conflicts: 0,
            compared: 0,
            has_unstored_id: Cell::new(false),
            skipped: Vec::new(),
            not_stored: None,
            start: first_sequence,
            end: next_sequence,
            hasher: RandomState::new(),
            first: Vec::new(),
            first_left: FIRST,
            last: None,
            with_ids: VecDeque::new(),
            readers: Readers::default(),
            is_reported: false,
            is_unreadable: false,
        }
    }

    /// The default is [`BodySource::Bytes`].
    pub fn with_source(self, source: BodySource) -> Self {
        Self { source, ..self }
    }

    pub fn is_json(&self) -> bool {
        self.source == BodySource::JsonEvent
    }

    /// Whether earlier lines must be compared before the line with this sequence is sent.
    pub fn must_wait(&self, sequence: u64) -> bool {
        let is_new = self.is_new(sequence);
        let is_due = |oldest: &Line| match oldest.is_new {
            // Duplicates by id are collected, so that one pass over the log serves many.
            true => sequence >= oldest.sequence + LATER_LINES_MAX,
            // Duplicates by sequence are compared before any new line is stored, and in groups that limit the memory.
            false => is_new || self.first.len() >= FIRST,
        };
        (is_new && self.last.is_some()) || self.first.first().is_some_and(is_due)
    }

    pub fn record_sent(&mut self, sequence: u64, event: &Event<'_>, timing: Timing<'_>) {
        let is_named = matches!(timing, Timing::Later(due) if due.name.is_some());
        let record = |stored: Event<'_>| {
            self.record_stored(sequence, &stored, is_named);
            Ok(())
        };
        // `apply` adds the attributes of the due time, as the publisher did. The other arguments are placeholders: the comparison ignores
        // the producer's part and a generated name, and the publisher has checked the time.
        timing.apply(*event, ANY_PRODUCER, u64::MAX, String::new, record).expect("the event was sent");
    }

    /// Remembers a sent line if it may need a comparison. `event` has the form in which the cluster would store it.
    fn record_stored(&mut self, sequence: u64, event: &Event<'_>, is_named: bool) {
        let id = event.attributes.iter().find(|(name, _)| *name == ID_ATTRIBUTE);
        let is_new = self.is_new(sequence);
        // A line with a new sequence and without an id can't be a duplicate.
        if is_new && id.is_none() {
            return;
        }
        let mut line = Line {
            sequence,
            topic: event.topic.to_owned(),
            hash: 0,
            role: Role::of_event(event.topic, event.attributes, ANY_PRODUCER, is_named, &self.hasher),
            text: Vec::new(),
            has_timestamp: event.timestamp_unix_ns.is_some(),
            id: id.map(|(_, id)| LineId { bytes: id.to_vec(), body_hash: self.hash_body(event.body) }),
            is_new,
            offset: None,
        };
        if is_new {
            return self.with_ids.push_back(line);
        }

        line.hash = self.hash(
            event.topic,
            self.trim_body(event.body, &line),
            event.attributes.iter().copied(),
            event.timestamp_unix_ns,
            event.priority,
        );
        line.text.extend(Some(event.body).filter(|body| body.len() <= TEXT_BYTES_MAX).unwrap_or_default());
        if self.first_left > 0 || (line.role.is_row && !self.is_unreadable) {
            // This line is now the newest duplicate. An older line in `last` would be compared after it, but a search reads only forwards.
            self.first_left = self.first_left.saturating_sub(1);
            self.last = None;
            self.first.push(line);
        } else {
            self.with_ids.extend(line.id.is_some().then(|| Line { text: Vec::new(), ..line.clone() }));
            self.last = Some(line);
        }
    }

    /// Whether no earlier run has used this sequence.
    pub const fn is_new(&self, sequence: u64) -> bool {
        sequence >= self.end
    }

    /// Records a skipped line. `sequence` is the sequence of the next line that is sent.
    pub fn record_skipped(&mut self, sequence: u64) {
        let count = self.skipped.last().map_or(0, |skipped| skipped.total);
        // Consecutive skipped lines share one item of the list.
        self.skipped.pop_if(|skipped| skipped.next_sequence == sequence);
        self.skipped.push(SkippedLines { next_sequence: sequence, total: count + 1 });
    }

    /// Call this with [`Publisher::take_not_stored`](crate::Publisher::take_not_stored).
    pub fn record_not_stored(&mut self, sequence: Option<u64>) {
        self.not_stored = self.not_stored.into_iter().chain(sequence).min();
    }

    pub fn record_ack(&mut self, ack: &Ack) {
        if let Some(line) = self.with_ids.pop_front_if(|line| line.sequence == ack.sequence) {
            if ack.is_duplicate && ack.offset.is_some() && !self.is_unreadable {
                // If `last` has the same line, that copy moves to `first`: it has the text, and the line must be compared only once.
                let line = self.last.take_if(|last| last.sequence == line.sequence).unwrap_or(line);
                self.first.push(Line { offset: ack.offset, ..line });
            }
            return;
        }
        let line = self.first.iter_mut().chain(&mut self.last).find(|line| line.sequence == ack.sequence);
        if let Some(line) = line {
            line.offset = ack.offset;
        }
    }

    /// The first sequence that waits for [`Self::compare`]. It may be unacknowledged.
    pub fn first_uncompared(&self) -> Option<u64> {
        self.first.iter().chain(&self.last).map(|line| line.sequence).chain(self.not_stored).min()
    }

    /// Compares the remembered lines with the stored events, and forgets them. All sent lines must be acknowledged. `is_last` includes
    /// `self.last`, which otherwise waits for a newer duplicate to replace it. Returns a warning if a line can't be compared.
    pub fn compare(&mut self, is_last: bool) -> Result<Option<String>, Box<Difference>> {
        let mut lines = std::mem::take(&mut self.first);
        lines.extend(if is_last { self.last.take() } else { None });
        // The run fails at `not_stored` anyway, so only a difference in an earlier line matters.
        lines.retain(|line| self.not_stored.is_none_or(|first| line.sequence < first));
        // The original of a duplicate by id can be anywhere in the log. In the order of the offsets, one pass finds all originals.
        // Other lines need the order of the input, because their first difference ends the comparison.
        lines.sort_by_key(|line| (line.offset.filter(|_| line.is_new), line.sequence));

        let mut readers = std::mem::take(&mut self.readers);
        let (difference, unreadable) = self.compare_lines(&lines, &mut readers);
        self.readers = readers;
        let warning = unreadable.and_then(|line| self.warn_once(line));
        let missing = self.not_stored.map(|sequence| Difference {
            line: self.number(sequence),
            sequence,
            ..Difference::default()
        });
        if let Some(difference) = difference.or(missing) {
            return Err(Box::new(Difference { warning, ..difference }));
        }
        // No line waits for a comparison, so only the numbers of the last sent line and of later lines are needed. Two items cover them.
        if self.last.is_none() && self.skipped.len() > 1 {
            self.skipped.drain(..self.skipped.len() - 2);
        }
        Ok(warning)
    }

    /// This is no error, because a user can add `--id` for the new lines of a growing file.
    pub fn warn_of_unstored_ids(&self) -> Option<String> {
        let warning = "some duplicates were first stored with other ids, or with none, and don't get the ids of this run; an event \
                       that comes with such an id later is stored again";
        self.has_unstored_id.get().then(|| warning.to_owned())
    }

    /// The warning about a line that can't be compared, unless the user has got one.
    fn warn_once(
        &mut self,
        UncomparedLine { line, is_duplicate_by_id, reason, lowest_line }: UncomparedLine,
    ) -> Option<String> {
        if std::mem::replace(&mut self.is_reported, true) {
            return None;
        }
        if is_duplicate_by_id {
            return Some(format!(
                "warning: cannot compare line {line} with the event that has its id: {reason}. It is not stored now. Other duplicates \
                 from line {lowest_line} on may go uncompared too"
            ));
        }
        Some(format!(
            "warning: cannot compare line {line} with the event that producer '{}' has stored under its sequence: {reason}. \
             It is not stored now: lines with sequences below {end} are ignored as duplicates, but later lines are stored. If the \
             ignored lines are new, publish only those again, with new sequences (--first-sequence next). Other duplicates \
             from line {lowest_line} on may go uncompared too",
            self.producer,
            end = self.end
        ))
    }

    /// Returns the first line that differs, and the first that can't be compared. After the latter, this can turn off later
    /// comparisons, through `is_unreadable` and `first_left`.
    fn compare_lines(
        &mut self,
        lines: &[Line],
        readers: &mut Readers,
    ) -> (Option<Difference>, Option<UncomparedLine>) {
        let mut at = 0;
        let mut unreadable: Option<UncomparedLine> = None;
        let mut conflicts = Vec::new();
        while let Some(line) = lines.get(at) {
            at += 1;
            let compared = self.compare_line(line, readers);
            let is_unreadable = matches!(compared, Ok(Err(_)));
            self.compared += u64::from(!is_unreadable);
            match compared {
                Ok(Ok(())) => {}
                Err(difference) if difference.is_id_conflict() && self.keeps_first => self.conflicts += 1,
                // Later lines are sent already, so the error must list all conflicting ids.
                Err(difference) if line.is_new => conflicts.push(difference),
                Err(difference) => {
                    conflicts.push(difference);
                    break;
                }
                Ok(Err(reason)) => {
                    // Retention deletes only old events, so later lines can still be compared.
                    let is_deleted = [DELETED, NOT_ARCHIVED, NOT_FOUND].contains(&reason.as_str());
                    self.is_unreadable |= (line.is_new || line.role.is_row) && !is_deleted;
                    let unreadable_at = at - 1;
                    if line.offset.is_some() && !is_deleted {
                        // Each further line could wait for a timeout, so skip to the last line.
                        self.first_left = 0;
                        at = at.max(lines.len() - 1);
                    }
                    let number = self.number(line.sequence);
                    let reported = unreadable.get_or_insert(UncomparedLine {
                        line: number,
                        is_duplicate_by_id: line.is_new,
                        reason,
                        lowest_line: number,
                    });
                    for uncompared in &lines[unreadable_at..at] {
                        reported.lowest_line = reported.lowest_line.min(self.number(uncompared.sequence));
                    }
                }
            }
        }

        conflicts.sort_by_key(|difference| difference.line);
        let mut conflicts = conflicts.into_iter();
        let first = conflicts.next();
        let later = conflicts.map(|difference| *difference).collect();
        (first.map(|first| Difference { later, ..*first }), unreadable)
    }

    fn compare_line(&self, line: &Line, readers: &mut Readers) -> Compared {
        // The search for an earlier line may have stopped at this line's event, and can't return to it.
        let passed = readers.search.as_ref().filter(|search| search.last_sequence == line.sequence);
        let offset = line.offset.or(passed.map(|search| search.last_offset));
        let find = |filter: &str, readers: &mut Readers| match offset {
            Some(offset) => self.read(filter, line, offset, readers),
            None => self.search(filter, line, &mut readers.search),
        };

        // A client with a certificate may not be allowed to read all topics, and the node would log a refusal.
        let is_limited = self.cluster.certificate_name.is_some();
        let is_archived = offset.is_some_and(|offset| readers.is_archived(&line.topic, offset));
        // The empty filter matches all topics, so it also finds an event that is stored under another topic. The archive has only kept
        // topics, so an archived event is read by its topic.
        let [first, second] = if is_limited || is_archived { [&line.topic, ""] } else { ["", &line.topic] };
        let mut compared = find(first, readers);
        let is_refused = matches!(compared, Err(Error::Refused { .. }));
        let is_missing = matches!(compared, Err(Error::NoProgress { .. }) | Ok(Ok(Err(_))))
            || matches!(&compared, Ok(Err(difference)) if difference.offset == 0);
        if is_refused || (is_limited && is_missing && !is_archived) {
            // A search keeps its filter, so the second filter needs a new search.
            readers.search = None;
            let other = find(second, readers);
            if !matches!(other, Err(Error::Refused { .. })) {
                compared = other;
            }
        }

        match compared {
            Ok(compared) => compared,
            Err(Error::Trimmed { first_offset, .. }) => {
                readers.log_start = readers.log_start.max(first_offset);
                // Without the rules, the user is warned that the line is not compared.
                readers.rules = self.cluster.archive_state().map(|state| state.rules).unwrap_or_default();
                // The new rules show that the archive has the event. The second attempt reads it by its topic.
                if !is_archived && offset.is_some_and(|offset| readers.is_archived(&line.topic, offset)) {
                    return self.compare_line(line, readers);
                }
                Ok(Err(DELETED.to_owned()))
            }
            Err(error) => Ok(Err(error.to_string())),
        }
    }

    /// Compares a line with the event at `offset`, and keeps the subscriber in `readers`.
    fn read(&self, filter: &str, line: &Line, offset: u64, readers: &mut Readers) -> Result<Compared, Error> {
        let is_archived = readers.is_archived(&line.topic, offset);
        if offset < readers.log_start && !is_archived {
            return Ok(Ok(Err(DELETED.to_owned())));
        }
        let subscribers = &mut readers.subscribers;
        if !subscribers.contains_key(filter) {
            if subscribers.len() == SUBSCRIBERS_MAX {
                subscribers.clear();
            }
            subscribers.insert(filter.to_owned(), self.cluster.subscribe(StartAt::Offset(offset), filter)?);
        }
        let subscriber = subscribers.get_mut(filter).expect("it was just opened");
        Ok(match subscriber.look_up(offset, READ_TIMEOUT)? {
            Some(event) => self.compare_with(line, &event),
            None if is_archived => Ok(Err(NOT_ARCHIVED.to_owned())),
            None => Ok(Err(
                "it is erased, or has another topic, or this client may not read its topic".to_owned()
            )),
        })
    }

    /// Finds and compares a line's event without its offset. A producer's events are in order, so each call continues the same search.
    fn search(&self, filter: &str, line: &Line, search: &mut Option<Search>) -> Result<Compared, Error> {
        let search = match search {
            Some(search) => search,
            None => search.insert(Search::start(&self.cluster, filter)?),
        };
        let subscriber = &mut search.subscriber;
        // The producer's last sequence that the search has read before it reaches this line. Zero: it has read none.
        let mut before = search.last_sequence;
        while search.last_sequence < line.sequence
            && subscriber.last_offset().is_none_or(|last| subscriber.position().offset <= last)
        {
            // Each row is compared, however long that takes.
            let left = if line.role.is_row {
                READ_TIMEOUT
            } else {
                search.ends.saturating_duration_since(Instant::now())
            };
            let Some(event) = subscriber.next(left)? else { return Ok(Ok(Err(LONG_LOG.to_owned()))) };
            if let Some((_, id)) = event.attributes().find(|(name, _)| *name == ID_ATTRIBUTE) {
                let id_hash = self.hasher.hash_one((event.topic, id));
                let body_hash = self.hash_body(event.body);
                let role = self.role_of_stored(&event);
                search.ids.insert(id_hash, EventWithId { offset: event.offset, body_hash, role });
            }
            if self.is_own(&event) {
                search.last_sequence = event.sequence;
                search.last_offset = event.offset;
                match event.sequence.cmp(&line.sequence) {
                    Ordering::Less => before = event.sequence,
                    Ordering::Equal => return Ok(self.compare_with(line, &event)),
                    Ordering::Greater => {}
                }
            }
            if left.is_zero() && search.last_sequence < line.sequence {
                return Ok(Ok(Err(LONG_LOG.to_owned())));
            }
        }

        // The search has found no event with this sequence. The line may have been a duplicate by its id.
        let number = self.number(line.sequence);
        let sequence = line.sequence;
        if let Some(LineId { bytes: id, .. }) = &line.id
            && let Some(&EventWithId { offset, body_hash, role }) =
                search.ids.get(&self.hasher.hash_one((&*line.topic, &id[..])))
        {
            let id = Some(String::from_utf8_lossy(id).into_owned());
            let is_same = line.repeats(body_hash, role);
            let has_other_role = line.role.is_missing_in(role, is_same);
            let difference =
                Difference { line: number, sequence, offset, id, has_other_role, ..Difference::default() };
            return Ok(if is_same && !has_other_role { Ok(Ok(())) } else { Err(Box::new(difference)) });
        }

        // A missing event is a difference only if retention can't have deleted it. An event with the line's id may be anywhere, so that
        // needs the whole log. An event without an id follows the producer's earlier events, so finding one of those is enough.
        let would_be_found = search.is_whole_log || (line.id.is_none() && before > 0);
        let has_topic = search.filter.is_empty() || search.filter == line.topic;
        if would_be_found && has_topic && before < line.sequence && search.has_read_past(line, &self.cluster)
        {
            return Ok(Err(Box::new(Difference { line: number, sequence, ..Difference::default() })));
        }
        Ok(Ok(Err(NOT_FOUND.to_owned())))
    }

    /// The log can also have events of a deleted producer with the same name and the same sequences.
    fn is_own(&self, event: &StoredEvent<'_>) -> bool {
        event.producer == self.producer && event.index > self.creation_index
    }

    fn compare_with(&self, line: &Line, event: &StoredEvent<'_>) -> Compared {
        let timestamp = line.has_timestamp.then_some(event.timestamp_unix_ns);
        let is_same_topic = event.topic == line.topic;
        // An earlier run may have used up the sequence for a duplicate of this event.
        let is_by_id = line.is_new || !self.is_own(event) || event.sequence != line.sequence;
        let stored_id = event.attributes.get(ID_ATTRIBUTE);
        let has_other_id = line.id.as_ref().is_some_and(|id| stored_id != Some(&id.bytes));
        let id = stored_id.filter(|_| is_by_id);
        let role = self.role_of_stored(event);
        let is_same = if id.is_some() {
            !has_other_id && line.repeats(self.hash_body(event.body), role)
        } else {
            let body = self.trim_body(event.body, line);
            self.hash(event.topic, body, event.attributes(), timestamp, event.priority) == line.hash
        };
        let has_other_role = is_same_topic && line.role.is_missing_in(role, is_same);
        if is_same_topic && is_same && !has_other_role {
            self.has_unstored_id.set(self.has_unstored_id.get() || has_other_id);
            return Ok(Ok(()));
        }
        Err(Box::new(Difference {
            line: self.number(line.sequence),
            sequence: line.sequence,
            offset: event.offset,
            stored_topic: event.topic.to_owned(),
            is_incomplete: is_same_topic && !self.is_json() && is_beginning(event.body, &line.text),
            id: id.map(|id| String::from_utf8_lossy(id).into_owned()),
            has_other_role,
            ..Difference::default()
        }))
    }

    /// The number in the input of the line with this sequence, from 1.
    pub fn number(&self, sequence: u64) -> u64 {
        let before =
            &self.skipped[..self.skipped.partition_point(|skipped| skipped.next_sequence <= sequence)];
        sequence + 1 - self.start + before.last().map_or(0, |skipped| skipped.total)
    }

    fn role_of_stored(&self, event: &StoredEvent<'_>) -> Role {
        // Any name of a stored timer counts. The line decides whether names are compared.
        Role::of_event(event.topic, &Vec::from_iter(event.attributes()), event.producer, true, &self.hasher)
    }

    /// Hashes the body of a duplicate by id.
    fn hash_body(&self, body: &[u8]) -> u64 {
        self.hasher.hash_one(self.trim_line_end(body))
    }

    /// Removes the final CR of a text line, so that files with other line ends compare as equal.
    fn trim_line_end<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        body.strip_suffix(b"\r").filter(|_| self.source == BodySource::TextLine).unwrap_or(body)
    }

    /// The part of a body that counts for a duplicate by sequence. A text line ignores a byte order mark, because stored events can have
    /// one.
    fn trim_body<'a>(&self, body: &'a [u8], line: &Line) -> &'a [u8] {
        if self.source != BodySource::TextLine {
            return body;
        }
        let body = if line.id.is_some() { self.trim_line_end(body) } else { body };
        &body[trim_line(body, 0..body.len())]
    }

    /// Hashes the parts of an event that a repeated run must reproduce.
    /// Of a plain line's attributes, only the due time counts; its [`Role`] is compared separately. A consumer's position is never copied,
    /// so it is ignored too.
    fn hash<'e>(
        &self,
        topic: &str,
        body: &[u8],
        attributes: impl Iterator<Item = (&'e str, &'e [u8])>,
        timestamp: Option<u64>,
        priority: u8,
    ) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        (body, timestamp, self.is_json().then_some(priority)).hash(&mut hasher);
        for (name, value) in attributes {
            if is_time_attribute(name) {
                // The rest of the value depends on the producer.
                (name, value.split(|byte| *byte == b' ').next()).hash(&mut hasher);
            } else if self.is_json() && name != POSITION_ATTRIBUTE && !is_generated(topic, (name, value)) {
                (name, value).hash(&mut hasher);
            }
        }
        hasher.finish()
    }
}

/// Whether the stored event is an incomplete form of the line.
fn is_beginning(stored: &[u8], line: &[u8]) -> bool {
    !stored.is_empty() && stored.len() < line.len() && line.starts_with(stored)
}
