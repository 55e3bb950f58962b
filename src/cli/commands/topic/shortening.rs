//! The stored events that a change of the rules deletes or gives up.
//!
//! `tercet topic keep` shows these events before the user confirms a shorter rule, and after `--accept-loss`. A count of all events
//! that match the rule would be too high, because other rules can still keep some topics. So this file computes the new age of each
//! topic, and counts the older events. It only reads from the cluster.
//!
//! The *age* of a rule or topic is the time for which its events are kept.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tercet_client::{ArchiveState, Cluster, Error, Read, ReadFrom, StartAt, TopicStatus};
use tercet_core::base::ids::Offset;
use tercet_core::base::text::shown;
use tercet_core::base::units::{counted, utc_text};
use tercet_core::entry::{ArchivedTopics, KeepRule, Span, TopicRow};
use tercet_ops::erase::visit_events;

use super::shared::{list_names, to_time};

/// The events that a change deletes or gives up, counted by topic.
#[derive(Default)]
pub struct Deleted {
    topics: BTreeMap<String, TopicRow>,
    /// When the oldest event was written, if that is known.
    first_unix_ns: Option<u64>,
    /// The number of given-up offsets, or `None` for a shorter rule. The topics' counts can include events outside of these offsets.
    offset_count: Option<u64>,
    /// The number of stored events that have not reached their shorter age yet.
    younger_count: u64,
}

/// The filter with the topics of a pattern. The filter can match further topics.
pub fn to_filter(pattern: &str) -> &str {
    if pattern.starts_with('*') { "" } else { pattern }
}

fn to_row(topic: &TopicStatus) -> TopicRow {
    let last_written = topic.last_written.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    TopicRow {
        events: topic.events,
        first_offset: Offset(topic.first_offset),
        last_offset: Offset(topic.last_offset),
        last_written_unix_ns: last_written.as_nanos() as u64,
    }
}

/// The offset before which the events of a topic have this age.
///
/// Archived events age by the log's time, which leaves out downtime and wrong clocks. Those in the log stay until it is trimmed, so
/// their own times are exact enough.
fn find_end_of_aged(
    cluster: &Cluster,
    topic: &str,
    age_ns: u64,
    state: &ArchiveState,
) -> Result<Offset, Error> {
    let log_start = state.log_start;
    let in_archive = cluster.find_aged(age_ns)?;
    if in_archive.max(state.rules.first_offset()) < log_start {
        return Ok(in_archive);
    }
    let time = SystemTime::now().checked_sub(Duration::from_nanos(age_ns)).unwrap_or(SystemTime::UNIX_EPOCH);
    let by_clock = cluster.find_stored_since(&[topic], time.max(SystemTime::UNIX_EPOCH))?.first;
    Ok(by_clock.max(log_start))
}

/// The stored events before `end`. The log's topic lists can't stop at an offset, so this reads that part of the log.
fn count_before(
    cluster: &Cluster,
    filter: &str,
    log_start: Offset,
    end: Offset,
) -> Result<ArchivedTopics, Error> {
    let mut topics = cluster.count_archived(filter, end.min(log_start))?;
    if end > log_start {
        visit_events(cluster, filter, ReadFrom::At(StartAt::Offset(log_start.0)), end, |event| {
            let offset = Offset(event.offset);
            let row = TopicRow {
                events: 1,
                first_offset: offset,
                last_offset: offset,
                last_written_unix_ns: event.written_unix_ns,
            };
            // The last argument is the size in bytes, which this count doesn't use.
            topics.add(event.topic, row, 0);
        })?;
    }
    Ok(topics)
}

impl Deleted {
    /// The stored events that no rule keeps any more if `rule` gets this age. Those in the log go when it is trimmed.
    pub fn find(
        cluster: &Cluster,
        state: &ArchiveState,
        rule: &KeepRule,
        age_ns: u64,
    ) -> Result<Self, Error> {
        // After the change, a topic has the longest age of all rules that match it.
        let new_age_ns_of = |topic: &str| {
            let others =
                state.rules.rules.iter().filter(|other| other.pattern != rule.pattern && !other.is_remnant());
            others
                .filter(|other| other.matches(topic))
                .map(|other| other.keeping.age_ns)
                .fold(age_ns, u64::max)
        };

        let filter = to_filter(&rule.pattern);
        let mut by_age: BTreeMap<u64, BTreeMap<String, TopicRow>> = BTreeMap::new();
        for topic in cluster.topics(filter)?.into_iter().filter(|topic| rule.matches(&topic.name)) {
            let row = to_row(&topic);
            by_age.entry(new_age_ns_of(&topic.name)).or_default().insert(topic.name, row);
        }

        // Topics with the age 0 have no rule left, and lose all events. Topics with a shorter age lose their older events.
        let mut deleted = Self {
            topics: by_age.remove(&0).unwrap_or_default(),
            first_unix_ns: None,
            offset_count: None,
            younger_count: 0,
        };
        for (age_ns, topics) in by_age.range(..rule.keeping.age_ns) {
            let (oldest, _) =
                topics.iter().min_by_key(|(_, row)| row.first_offset).expect("each age has a topic");
            let end = find_end_of_aged(cluster, oldest, *age_ns, state)?;
            let older = count_before(cluster, filter, state.log_start, end)?.rows.into_iter();
            let older = older.map(|(topic, archived)| (String::from(topic), archived.row));
            deleted.topics.extend(older.filter(|(topic, _)| topics.contains_key(topic)));
            for (topic, stored) in topics {
                let older_count = deleted.topics.get(topic).map_or(0, |older| older.events);
                deleted.younger_count += stored.events.saturating_sub(older_count);
            }
        }

        // The counts have only the time of the last event, so the first event is read.
        if let Some((oldest, _)) = deleted.topics.iter().min_by_key(|(_, row)| row.first_offset) {
            let mut reading = cluster.open_read(&Read::new(&[oldest], ReadFrom::At(StartAt::Earliest)))?;
            deleted.first_unix_ns =
                reading.subscriber.next(cluster.timeout)?.map(|event| event.written_unix_ns);
        }
        Ok(deleted)
    }

    /// The kept events that these spans can have had, as far as the topic lists say. `None`: a node has no list for a span.
    pub fn find_lost(cluster: &Cluster, state: &ArchiveState, spans: &[Span]) -> Option<Self> {
        let offset_count = Some(spans.iter().map(|span| span.count()).sum());
        let mut deleted = Self { offset_count, ..Self::default() };
        for span in spans {
            for (topic, row) in cluster.list_deleted("", *span)? {
                if row.first_offset < span.next && state.rules.keeps_topic_from(&topic) < span.next {
                    // A topic list can cover more than the span, but the span has at most one event for each offset.
                    let events = row.events.min(span.count());
                    let known = deleted.topics.entry(topic.into()).or_insert(TopicRow { events: 0, ..row });
                    *known = TopicRow { events: known.events + events, ..row };
                }
            }
        }
        Some(deleted)
    }

    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Describes the events that the shorter rule deletes later. Their ages are only estimated, so the user must see these events too.
    pub fn describe_younger(&self) -> Option<String> {
        let events = counted(self.younger_count, "stored event", "stored events");
        (self.younger_count > 0).then(|| format!("{events} later, at the new age"))
    }

    pub fn describe(&self) -> String {
        let rows = || self.topics.values();
        let Some(last_unix_ns) = rows().map(|row| row.last_written_unix_ns).max() else {
            return "no event yet".to_owned();
        };
        let count: u64 = rows().map(|row| row.events).sum();
        let events = counted(count.min(self.offset_count.unwrap_or(count)), "event", "events");
        let bound = if self.offset_count.is_some_and(|offsets| count > offsets) { "at most " } else { "" };
        let topics =
            self.topics.iter().map(|(topic, row)| format!("'{}' ({bound}{})", shown(topic), row.events));
        let from = self
            .first_unix_ns
            .map_or_else(String::new, |first| format!(" the first written at {},", utc_text(to_time(first))));
        let until = utc_text(to_time(last_unix_ns));
        if self.offset_count.is_some() {
            // The topic lists can include later events.
            return format!("{events} of {}, written at {until} or earlier", list_names(topics));
        }
        format!("{events} of {},{from} the last written at {until}", list_names(topics))
    }

    pub fn to_json(&self) -> Value {
        let describe = |(topic, row): (&String, &TopicRow)| json!({ "topic": topic, "events": row.events, "last_written_unix_ms": row.last_written_unix_ns / 1_000_000 });
        self.topics.iter().map(describe).collect()
    }
}
