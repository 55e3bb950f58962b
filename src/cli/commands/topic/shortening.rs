//! The archived events that a change of the rules deletes or gives up.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use super::copies::{list_names, to_time};
use crate::base::ids::Offset;
use crate::base::units::{counted, utc_text};
use crate::client::ArchiveState;
use crate::entry::{KeepRule, Span, TopicRow};
use crate::{Cluster, Error, Read, ReadFrom, StartAt};

/// Events by their topics.
#[derive(Default)]
pub struct Deleted {
    topics: BTreeMap<String, TopicRow>,
    /// When the oldest one was written, if that is known.
    first_unix_ns: Option<u64>,
}

/// The filter with the topics of a pattern. It can have more.
pub fn to_filter(pattern: &str) -> &str {
    if pattern.starts_with('*') { "" } else { pattern }
}

impl Deleted {
    /// The archived events that no rule keeps any more if `rule` gets this age.
    pub fn find(
        cluster: &Cluster,
        state: &ArchiveState,
        rule: &KeepRule,
        age_ns: u64,
    ) -> Result<Self, Error> {
        let find_new_age_ns = |topic: &str| {
            let others =
                state.rules.rules.iter().filter(|other| other.pattern != rule.pattern && !other.is_remnant());
            others
                .filter(|other| other.matches(topic))
                .map(|other| other.keeping.age_ns)
                .fold(age_ns, u64::max)
        };
        let filter = to_filter(&rule.pattern);
        let archived = cluster.count_archived(filter, state.log_start)?.rows;
        let mut by_age: BTreeMap<u64, Vec<(&str, TopicRow)>> = BTreeMap::new();
        for (topic, (row, _)) in archived.iter().filter(|(topic, _)| rule.matches(topic)) {
            by_age.entry(find_new_age_ns(topic)).or_default().push((topic, *row));
        }
        let mut deleted = Self::default();
        for (age_ns, topics) in by_age.range(..rule.keeping.age_ns) {
            let (oldest, _) =
                topics.iter().min_by_key(|(_, row)| row.first_offset).expect("each age has a topic");
            let Some(time) = SystemTime::now().checked_sub(Duration::from_nanos(*age_ns)) else { continue };
            let end = match age_ns {
                0 => state.log_start,
                _ => Offset(
                    cluster
                        .open_read(&Read::new(&[oldest], ReadFrom::Time(time)))?
                        .subscriber
                        .position()
                        .offset,
                ),
            };
            let older = cluster.count_archived(filter, end.min(state.log_start))?.rows;
            let rows =
                topics.iter().filter_map(|(topic, _)| Some(((*topic).to_owned(), older.get(*topic)?.0)));
            deleted.topics.extend(rows);
        }
        if let Some((oldest, _)) = deleted.topics.iter().min_by_key(|(_, row)| row.first_offset) {
            let mut reading = cluster.open_read(&Read::new(&[oldest], ReadFrom::At(StartAt::Earliest)))?;
            deleted.first_unix_ns =
                reading.subscriber.next(cluster.timeout)?.map(|event| event.written_unix_ns);
        }
        Ok(deleted)
    }

    /// The kept events that these spans can have had, as far as the topic lists say. `None`: a node has no list for one.
    pub fn find_lost(cluster: &Cluster, state: &ArchiveState, spans: &[Span]) -> Option<Self> {
        let mut deleted = Self::default();
        for span in spans {
            for (topic, row) in cluster.list_deleted("", *span)? {
                if row.first_offset < span.next && state.rules.keeps_topic_from(&topic) < span.next {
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

    pub fn describe(&self) -> String {
        let rows = || self.topics.values();
        let Some(last_unix_ns) = rows().map(|row| row.last_written_unix_ns).max() else {
            return "no archived event yet".to_owned();
        };
        let events = counted(rows().map(|row| row.events).sum(), "event", "events");
        let topics =
            self.topics.iter().map(|(topic, row)| format!("'{}' ({})", topic.escape_debug(), row.events));
        let from = self
            .first_unix_ns
            .map_or_else(String::new, |first| format!(" from {}", utc_text(to_time(first))));
        format!("{events} of {}, written{from} until {}", list_names(topics), utc_text(to_time(last_unix_ns)))
    }

    pub fn to_json(&self) -> Value {
        let describe = |(topic, row): (&String, &TopicRow)| json!({ "topic": topic, "events": row.events, "last_written_unix_ms": row.last_written_unix_ns / 1_000_000 });
        self.topics.iter().map(describe).collect()
    }
}
