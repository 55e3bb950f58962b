//! Finds the events that an erasure deletes, the consumers that have not read them, and the copies that stay.
//!
//! The nodes know an erasure only by a hash, so they can't say any of this. The command reads the events instead, and follows the links
//! to their copies:
//!
//! * A delayed event has waited as a row in the table `tercet.later.TOPIC`. The delete of that row directly precedes the event, and
//!   names the row's offset.
//! * A dead letter names the topic and the offset of its event.
//! * An event from `tercet consumer retry` names its dead letter.
//!
//! Retention can have deleted a link. Then equal keys or bodies are the only hint. This file only reads from the cluster. It also has
//! the helpers that `topic keep` shares with `topic erase`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::archive::Erased;
use crate::base::ids::Offset;
use crate::base::limits::ATTRIBUTES_BYTES_MAX;
use crate::base::units::{counted, utc_text};
use crate::cli::terminal::output::print_stderr;
use crate::entry::{
    DEAD_LETTER_ATTRIBUTE, DEAD_LETTER_SUFFIX, EXPIRED_ATTRIBUTE, INCOMPLETE_LETTER, KEY_ATTRIBUTE,
    LATER_PREFIX, LETTER_ERROR_ATTRIBUTE, LETTER_OFFSET_ATTRIBUTE, NEVER, RowChange, Span, TIMERS_PRODUCER,
    check_key, consumer_of, key_of_timer, partition_of, split_partition, target_topic, validate_topic,
};
use crate::{Cluster, Error, LogEnd, Read, ReadFrom, StartAt, StoredEvent, Until};

/// A line names this many things, and counts the others.
const NAMES_MAX: usize = 10;
const WHOLE_LOG: Span = Span::new(Offset(1), NEVER);

pub fn list_names(names: impl ExactSizeIterator<Item = String>) -> String {
    let others = names.len().saturating_sub(NAMES_MAX);
    let listed = Vec::from_iter(names.take(NAMES_MAX)).join(", ");
    if others == 0 { listed } else { format!("{listed} and {others} more") }
}

/// Lists offsets without a limit. No later command can find them, because the erasure hides the link to them.
pub fn list_all(offsets: &[u64]) -> String {
    Vec::from_iter(offsets.iter().map(u64::to_string)).join(", ")
}

/// The nodes leave out the topics and consumers that a client may not see.
pub fn warn_if_limited(cluster: &Cluster) {
    let reason = match cluster.is_administrator() {
        Ok(true) => return,
        Ok(false) => "this client is no administrator".to_owned(),
        Err(error) => format!("cannot check the permissions of this client ({error})"),
    };
    print_stderr(format_args!("warning: {reason}, so it may not see all events, copies and consumers"));
}

/// A change can be committed although its reply is lost. The next run would then not show these events.
pub fn warn_if_undecided(error: &Error, events: &str) {
    if error.is_temporary() {
        print_stderr(format_args!("warning: the cluster may still delete {events}"));
    }
}

pub fn to_time(unix_ns: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(unix_ns)
}

/// Passes each stored event of a filter in this span to `take`. Like a read from `earliest`, it skips missing events.
fn visit_stored(
    cluster: &Cluster,
    filter: &str,
    span: Span,
    take: impl FnMut(&StoredEvent<'_>),
) -> Result<(), Error> {
    if span.first.0 > cluster.last_offset()?.unwrap_or(0) {
        return Ok(());
    }
    // This first read only finds the first stored offset, and the missing events that the real read may skip.
    let earliest = cluster.open_read(&Read::new(&[filter], ReadFrom::At(StartAt::Earliest)))?.subscriber;
    let first = earliest.position().offset.max(span.first.0);
    let from = ReadFrom::Passing(StartAt::Offset(first), earliest.passing());
    drop(earliest);
    visit_events(cluster, filter, from, span.next, take)
}

/// Passes each event of a filter to `take`, up to the offset `until` or the end of the log.
pub fn visit_events(
    cluster: &Cluster,
    filter: &str,
    from: ReadFrom,
    until: Offset,
    mut take: impl FnMut(&StoredEvent<'_>),
) -> Result<(), Error> {
    let until = Until { offset: Some(until.0), time: None, log_end: LogEnd::OfLeader };
    let mut subscriber = cluster.open_read(&Read { until, ..Read::new(&[filter], from) })?.subscriber;
    subscriber.include_all_retries();
    let mut position = subscriber.position();
    while !subscriber.has_ended() {
        if let Some(event) = subscriber.next(cluster.timeout)? {
            take(&event);
        } else if subscriber.position() == position && !subscriber.has_ended() {
            return Err(Error::NoProgress { waiting: 1, waited: cluster.timeout });
        }
        position = subscriber.position();
    }
    Ok(())
}

fn find_attribute<'a>(
    mut attributes: impl Iterator<Item = (&'a str, &'a [u8])>,
    name: &str,
) -> Option<&'a [u8]> {
    attributes.find(|(found, _)| *found == name).map(|(_, value)| value)
}

fn parse_offset(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// The dead letter from which `consumer retry` has published this event.
fn source_letter_of(event: &StoredEvent<'_>) -> Option<u64> {
    event.attributes.get(DEAD_LETTER_ATTRIBUTE).and_then(parse_offset)
}

/// The parts of an event that its copies have too.
#[derive(PartialEq, Eq)]
struct Content {
    key: Option<Vec<u8>>,
    body: Vec<u8>,
}

fn to_content(event: &StoredEvent<'_>) -> Content {
    Content { key: event.attributes.get(KEY_ATTRIBUTE).map(<[u8]>::to_vec), body: event.body.to_vec() }
}

/// The event that the user has named by its offset.
struct NamedEvent {
    content: Content,
    /// `consumer retry` has published the event.
    is_copy: bool,
}

/// A dead letter that may contain an event of the target.
struct CandidateLetter {
    topic: String,
    /// The letter from which its event was retried. If this is set, the candidate counts only if that letter counts.
    earlier: Option<u64>,
}

/// The stored events that an erasure would delete.
#[derive(Default)]
pub struct EventsToErase {
    pub count: u64,
    /// The earliest and the latest time at which such an event was written.
    pub first_unix_ns: u64,
    pub last_unix_ns: u64,
    /// The offset of the last such event in each partition of a shared consumer.
    last_offsets: BTreeMap<usize, u64>,
    /// The offsets of the rows in which the events have waited as timers.
    pub timer_rows: Vec<u64>,
    /// If the user has named the offset of a timer: the offset of the event that this timer has published.
    pub fired_at: Option<u64>,
    /// If the user has named a table of timers: the events that these timers have published, as far as their deletes show.
    published: Vec<u64>,
    /// The body of the named event, if a timer has published it and the timer's row is not known any more.
    unlinked_body: Option<Vec<u8>>,
    /// The offsets of earlier rows of timers that have `unlinked_body`. They only get a warning, and are not erased.
    pub similar_rows: Vec<u64>,
    /// The error that has ended the count early, so that there can be more events.
    pub unreadable: Option<Error>,
}

/// Finds the row of a delayed event. The user can name the offset of the fired event, or the offset of the row, which the
/// publisher has got.
fn find_timer_of_offset(
    cluster: &Cluster,
    table: &str,
    offset: u64,
    to_erase: &mut EventsToErase,
) -> Result<(), Error> {
    let mut rows = BTreeSet::new();
    let mut wanted_row = offset;
    visit_stored(cluster, table, WHOLE_LOG, |row| {
        // `TIMERS_PRODUCER` writes only the deletes of timers that have fired. All other events here come from clients.
        if row.producer != TIMERS_PRODUCER {
            rows.insert(row.offset);
            return;
        }
        // A delayed event follows the delete of its row. That shows the row also if retention has deleted the event.
        let fired_row = row.attributes.get(EXPIRED_ATTRIBUTE).and_then(parse_offset);
        if row.offset + 1 == offset {
            wanted_row = fired_row.unwrap_or(offset);
        } else if fired_row == Some(offset) {
            to_erase.fired_at = Some(row.offset + 1);
        }
    })?;
    to_erase.timer_rows.extend(rows.get(&wanted_row));
    Ok(())
}

/// A timer gets a further row each time that it is moved. This adds the rows with the name and the body of `own_row` to `timer_rows`, and
/// sets `fired_at` if such a row has fired.
fn add_moved_rows(
    cluster: &Cluster,
    table: &str,
    own_row: u64,
    to_erase: &mut EventsToErase,
) -> Result<(), Error> {
    let row = Target { topic: table, erased: Erased::Offset(Offset(own_row)) };
    let Some(Content { key: name, body }) = row.find_event(cluster, to_content)? else { return Ok(()) };
    let mut moved = Vec::new();
    let mut has_ended = false;
    visit_stored(cluster, table, WHOLE_LOG, |row| {
        let Some(change) = RowChange::find(row.topic, row.attributes(), row.body) else { return };
        if has_ended || row.offset == own_row || Some(change.key) != name.as_deref() {
            return;
        }
        match change.value {
            Some(value) if value == body => moved.push(row.offset),
            Some(_) => {}
            // An earlier timer of that name has ended.
            None if row.offset < own_row => moved.clear(),
            None => {
                // The timer has fired or was cancelled. Later rows with its name belong to another timer.
                has_ended = true;
                let fired_row = row.attributes.get(EXPIRED_ATTRIBUTE).and_then(parse_offset);
                if fired_row.is_some_and(|fired| moved.contains(&fired)) {
                    to_erase.fired_at = Some(row.offset + 1);
                }
            }
        }
    })?;
    // A repeated command finds the moved rows only through `own_row`, so that row is erased last.
    to_erase.timer_rows.splice(..0, moved);
    Ok(())
}

/// The offsets of events that `consumer retry` has published.
#[derive(Default)]
pub struct Retried {
    pub copies: Vec<u64>,
    /// These may be copies, but the original event is no longer stored, so the contents can't be compared.
    pub untraced: Vec<u64>,
    /// All retried events in the topic's table of timers. Each can have a whole delayed event.
    pub timer_rows: Vec<u64>,
}

/// The events that a user names.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub topic: &'a str,
    pub erased: Erased<'a>,
}

impl Target<'_> {
    /// Whether an event with this key and offset belongs to the target. With `None` as the offset, no erasure by offset matches.
    fn matches(&self, key: Option<&[u8]>, offset: Option<u64>) -> bool {
        match self.erased {
            Erased::All => true,
            Erased::Key(erased) => key == Some(erased),
            Erased::Offset(erased) => offset == Some(erased.0),
        }
    }

    fn is_event(&self, event: &StoredEvent<'_>) -> bool {
        self.matches(event.attributes.get(KEY_ATTRIBUTE), Some(event.offset))
    }

    const fn erased_offset(&self) -> Option<u64> {
        if let Erased::Offset(offset) = self.erased { Some(offset.0) } else { None }
    }

    /// A key that may not fit into a dead letter. The letter then leaves it out, and says so in its error.
    const fn long_key(&self) -> Option<&[u8]> {
        match self.erased {
            Erased::Key(key) if key.len() > ATTRIBUTES_BYTES_MAX / 2 => Some(key),
            _ => None,
        }
    }

    /// The offsets at which the target's events can be.
    fn span(&self) -> Span {
        match self.erased {
            Erased::Offset(offset) => Span::new(offset, Offset(offset.0.saturating_add(1))),
            Erased::All | Erased::Key(_) => WHOLE_LOG,
        }
    }

    /// The event that is named by its offset, as `describe` shows it. `None`: it isn't stored.
    fn find_event<T>(
        &self,
        cluster: &Cluster,
        describe: impl Fn(&StoredEvent<'_>) -> T,
    ) -> Result<Option<T>, Error> {
        let mut found = None;
        if self.erased_offset().is_some() {
            visit_stored(cluster, self.topic, self.span(), |event| found = Some(describe(event)))?;
        }
        Ok(found)
    }

    /// The table in which the topic's delayed events wait. `None`: the topic is too long for timers.
    pub fn timer_table(&self) -> Option<String> {
        Some(format!("{LATER_PREFIX}{}", self.topic)).filter(|table| validate_topic(table).is_ok())
    }

    /// Counts the target's stored events from the offset `first` on, and finds their rows of timers. Unreadable events don't prevent an
    /// erasure, so their error is a part of the result.
    pub fn find_events(&self, cluster: &Cluster, first: Offset) -> Result<EventsToErase, Error> {
        let mut to_erase = EventsToErase::default();
        match self.count_events(cluster, first, &mut to_erase) {
            Err(error @ (Error::Trimmed { .. } | Error::ReadFailed { .. } | Error::NoProgress { .. })) => {
                to_erase.unreadable = Some(error);
            }
            counted => counted?,
        }
        Ok(to_erase)
    }

    fn count_events(
        &self,
        cluster: &Cluster,
        first: Offset,
        to_erase: &mut EventsToErase,
    ) -> Result<(), Error> {
        let Span { first: own_first, next } = self.span();
        visit_stored(cluster, self.topic, Span::new(first.max(own_first), next), |event| {
            if self.is_event(event) {
                to_erase.add(event);
            }
        })?;

        let Some(table) = self.timer_table() else { return Ok(()) };
        match self.erased_offset() {
            Some(offset) => {
                find_timer_of_offset(cluster, &table, offset, to_erase)?;
                match to_erase.timer_rows.first().copied() {
                    Some(row) => add_moved_rows(cluster, &table, row, to_erase)?,
                    None => self.find_similar_rows(cluster, &table, to_erase)?,
                }
            }
            None => visit_stored(cluster, &table, WHOLE_LOG, |row| {
                // Without a key, the delete of a timer that has fired contains nothing of the event.
                let is_empty = row.producer == TIMERS_PRODUCER && matches!(self.erased, Erased::All);
                if !is_empty && self.matches(key_of_timer(row.attributes), None) {
                    to_erase.timer_rows.push(row.offset);
                }
            })?,
        }
        Ok(())
    }

    /// Only the delete of a timer links its event to its row. If that is deleted or erased, the body is the only hint.
    fn find_similar_rows(
        &self,
        cluster: &Cluster,
        table: &str,
        to_erase: &mut EventsToErase,
    ) -> Result<(), Error> {
        let delayed_body =
            |event: &StoredEvent<'_>| (event.producer == TIMERS_PRODUCER).then(|| event.body.to_vec());
        to_erase.unlinked_body = self.find_event(cluster, delayed_body)?.flatten();
        let Some(body) = &to_erase.unlinked_body else { return Ok(()) };
        visit_stored(cluster, table, Span::new(Offset(1), self.span().first), |row| {
            if row.producer != TIMERS_PRODUCER && row.body == body {
                to_erase.similar_rows.push(row.offset);
            }
        })
    }

    /// Adds the events that were written between the count and the erasure, and returns their number. The log still has them.
    pub fn count_late_events(
        &self,
        cluster: &Cluster,
        late: Span,
        to_erase: &mut EventsToErase,
    ) -> Result<u64, Error> {
        // The first count may have read into `late`, and its events must not count twice.
        let first = to_erase.last_offsets.values().map(|last| last + 1).fold(late.first.0, u64::max);
        let counted = to_erase.count;
        if first < late.next.0 {
            visit_events(cluster, self.topic, ReadFrom::At(StartAt::Offset(first)), late.next, |event| {
                if self.is_event(event) {
                    to_erase.add(event);
                }
            })?;
        }
        Ok(to_erase.count - counted)
    }

    /// The names of the waiting timers that will publish an event of the target.
    pub fn find_timers(&self, cluster: &Cluster, to_erase: &EventsToErase) -> Result<Vec<String>, Error> {
        let can_have_timers = self.timer_table().is_some() && !self.topic.starts_with(LATER_PREFIX);
        if !can_have_timers {
            return Ok(Vec::new());
        }
        let timers = cluster.timers().list(self.topic, usize::MAX)?.into_iter();
        let is_moved = |row| self.erased_offset().is_some() && to_erase.timer_rows.contains(&row);
        let matching = timers
            .filter(|timer| self.matches(timer.key.as_deref(), Some(timer.offset)) || is_moved(timer.offset));
        Ok(matching.map(|timer| String::from_utf8_lossy(&timer.name).into_owned()).collect())
    }

    /// The offsets of the dead letters that contain an event of the target, by the letters' topics.
    pub fn find_dead_letters(
        &self,
        cluster: &Cluster,
        to_erase: &EventsToErase,
    ) -> Result<BTreeMap<String, Vec<u64>>, Error> {
        let retried_from = self.find_event(cluster, source_letter_of)?.flatten();
        // Other consumers can have letters of the same original, and retention may have deleted all that links them.
        let retried = retried_from.and(self.find_event(cluster, to_content)?);
        let has_same_original = |letter: &StoredEvent<'_>| {
            retried.as_ref().is_some_and(|content| *content == to_content(letter))
                && letter.attributes().any(|attribute| attribute == ("tercet.topic", self.topic.as_bytes()))
        };

        let mut candidates = BTreeMap::new();
        let topics = cluster.topics("")?.into_iter().map(|topic| topic.name);
        for topic in topics.filter(|topic| topic.ends_with(DEAD_LETTER_SUFFIX)) {
            visit_stored(cluster, &topic, WHOLE_LOG, |letter| {
                if retried_from == Some(letter.offset)
                    || has_same_original(letter)
                    || self.is_in_letter(letter, to_erase)
                {
                    candidates.insert(letter.offset, CandidateLetter { topic: topic.clone(), earlier: None });
                } else if let Some(earlier) = source_letter_of(letter).filter(|_| topic != self.topic) {
                    candidates.insert(
                        letter.offset,
                        CandidateLetter { topic: topic.clone(), earlier: Some(earlier) },
                    );
                }
            })?;
        }

        // A retried event can fail again, so letters form chains. One pass in the order of offsets follows them, even if retention has
        // deleted the retried events. The target itself can be the first letter.
        let mut linked = BTreeSet::from_iter(self.erased_offset());
        let mut found: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for (offset, CandidateLetter { topic, earlier }) in candidates {
            if earlier.is_none_or(|earlier| linked.contains(&earlier)) {
                linked.insert(offset);
                found.entry(topic).or_default().push(offset);
            }
        }
        Ok(found)
    }

    /// Whether the letter contains an event of the target. The dead letter of a dead letter names several events, each by its topic and
    /// then its offset. A consumer of a table of timers can also make a dead letter of the row in which the event waits.
    fn is_in_letter(&self, letter: &StoredEvent<'_>, to_erase: &EventsToErase) -> bool {
        let error = letter.attributes.get(LETTER_ERROR_ATTRIBUTE).unwrap_or_default();
        let dropped_key = self.long_key().filter(|_| error.starts_with(INCOMPLETE_LETTER.as_bytes()));
        let key = letter.attributes.get(KEY_ATTRIBUTE).or(dropped_key);
        let mut topics = letter.attributes().enumerate().filter(|(_, (name, _))| *name == "tercet.topic");
        topics.any(|(at, (_, topic))| {
            let offset =
                find_attribute(letter.attributes().skip(at), LETTER_OFFSET_ATTRIBUTE).and_then(parse_offset);
            if topic.strip_prefix(LATER_PREFIX.as_bytes()) == Some(self.topic.as_bytes()) {
                let key = key_of_timer(letter.attributes).or(dropped_key);
                return self.matches(key, offset)
                    || offset.is_some_and(|row| to_erase.timer_rows.contains(&row))
                    || to_erase.unlinked_body.as_deref() == Some(letter.body);
            }
            topic == self.topic.as_bytes() && self.matches(key, offset)
        })
    }

    /// Finds the copies that `consumer retry` has published, and that the erasure leaves. An erasure by key reaches the copies too, unless
    /// their dead letters have dropped a long key.
    pub fn find_retried(
        &self,
        cluster: &Cluster,
        letters: &BTreeMap<String, Vec<u64>>,
    ) -> Result<Retried, Error> {
        let mut retried = Retried::default();
        if self.erased_offset().is_none() && self.long_key().is_none() {
            return Ok(retried);
        }
        // The event or its dead letter may be gone. So a copy is recognized by equal contents, or by its link to a dead letter.
        let erased = self.find_event(cluster, |event| NamedEvent {
            content: to_content(event),
            is_copy: source_letter_of(event).is_some(),
        })?;
        // Copies follow their original.
        let is_original = matches!(erased, Some(NamedEvent { is_copy: false, .. }));
        let span = if is_original { Span::new(self.span().first, NEVER) } else { WHOLE_LOG };
        let untraced_after = self.erased_offset().filter(|_| erased.is_none());
        visit_stored(cluster, self.topic, span, |event| {
            let letter = source_letter_of(event);
            let is_linked = letter.is_some_and(|letter| letters.values().flatten().any(|it| *it == letter));
            let is_equal = erased.as_ref().is_some_and(|NamedEvent { content, is_copy }| {
                (*is_copy || letter.is_some()) && *content == to_content(event)
            });
            if !self.is_event(event) && (is_linked || is_equal) {
                retried.copies.push(event.offset);
            } else if letter.zip(untraced_after).is_some_and(|(letter, erased)| letter > erased) {
                retried.untraced.push(event.offset);
            }
        })?;
        if let Some(table) = self.timer_table() {
            visit_stored(cluster, &table, WHOLE_LOG, |event| {
                retried.timer_rows.extend(source_letter_of(event).map(|_| event.offset));
            })?;
        }
        Ok(retried)
    }

    /// Whether an event of the target is a current row of a table. An erasure doesn't delete rows.
    pub fn has_table_row(&self, cluster: &Cluster) -> Result<bool, Error> {
        if !cluster.tables()?.iter().any(|table| table.name == self.topic && table.rows > 0) {
            return Ok(false);
        }
        match self.erased {
            Erased::All => Ok(true),
            Erased::Key(key) if check_key(key).is_err() => Ok(false),
            Erased::Key(key) => Ok(cluster.table(self.topic)?.get(key)?.is_some()),
            Erased::Offset(offset) => {
                Ok(cluster.table(self.topic)?.list("")?.iter().any(|row| row.offset == offset.0))
            }
        }
    }
}

/// The consumers of a topic that have not reached this offset.
pub fn find_consumers_before(cluster: &Cluster, topic: &str, end: Offset) -> Result<BTreeSet<String>, Error> {
    let consumers = cluster.list_consumers_of(topic)?.into_iter();
    let behind = consumers.filter(|consumer| consumer.position.is_some_and(|position| position < end.0));
    Ok(behind.map(|consumer| consumer_of(&consumer.name).to_owned()).collect())
}

impl EventsToErase {
    fn add(&mut self, event: &StoredEvent<'_>) {
        if self.count == 0 || event.written_unix_ns < self.first_unix_ns {
            self.first_unix_ns = event.written_unix_ns;
        }
        if event.producer == TIMERS_PRODUCER && event.topic.starts_with(LATER_PREFIX) {
            // This event is the delete of a fired timer, and the delayed event has the next offset.
            self.published.push(event.offset + 1);
        }
        self.count += 1;
        self.last_unix_ns = self.last_unix_ns.max(event.written_unix_ns);
        self.last_offsets.insert(partition_of(Offset(event.offset), event.attributes), event.offset);
    }

    pub const fn may_exist(&self) -> bool {
        self.count > 0 || !self.timer_rows.is_empty() || self.unreadable.is_some()
    }

    /// Timers and dead letters are themselves copies, and their events are in other topics.
    pub fn explain_other_topics(&self, topic: &str) -> Option<String> {
        if let Some(target) = target_topic(topic) {
            let mut text =
                format!("events that these timers have published stay until you erase them in '{target}'");
            if !self.published.is_empty() {
                text += &format!(": offsets {}", list_all(&self.published));
            }
            return Some(text);
        }
        let text = "the events of these dead letters, and their retried copies, stay until you erase them in their own topics";
        topic.ends_with(DEAD_LETTER_SUFFIX).then(|| text.to_owned())
    }

    pub fn describe(&self, topic: &str) -> String {
        let mut text = format!("{} of '{topic}'", counted(self.count, "event", "events"));
        if self.count > 0 {
            let first = utc_text(to_time(self.first_unix_ns));
            text += &format!(", written from {first} to {}", utc_text(to_time(self.last_unix_ns)));
        }
        if !self.timer_rows.is_empty() {
            text += &format!(
                ", and {}",
                counted(self.timer_rows.len() as u64, "row of a timer", "rows of timers")
            );
        }
        if let Some(error) = &self.unreadable {
            text += &format!(", and any later ones, where the count has failed ({error})");
        }
        text
    }

    /// The consumers and services that have not read all of these events.
    pub fn find_unread_by(&self, cluster: &Cluster, topic: &str) -> Result<BTreeSet<String>, Error> {
        let mut names = BTreeSet::new();
        if let Some(last_row) = self.timer_rows.iter().max() {
            names = find_consumers_before(cluster, &format!("{LATER_PREFIX}{topic}"), Offset(last_row + 1))?;
        }
        if self.count == 0 && self.unreadable.is_none() {
            return Ok(names);
        }
        for consumer in cluster.list_consumers_of(topic)? {
            let last = match split_partition(&consumer.name) {
                // Any event that the command could not read may be erased.
                _ if self.unreadable.is_some() => cluster.last_offset()?,
                Some(parts) => self.last_offsets.get(&parts.partition).copied(),
                None => self.last_offsets.values().copied().max(),
            };
            if consumer.position.is_some_and(|position| Some(position) <= last) {
                names.insert(consumer_of(&consumer.name).to_owned());
            }
        }
        Ok(names)
    }
}
