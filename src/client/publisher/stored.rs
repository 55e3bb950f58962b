//! Reads the stored events of one producer, so that `repetition.rs` can compare them.
//!
//! The search only moves forward, and stays open. So a program that waits for each repeated event still reads the log only once.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use tercet_core::base::ids::{Offset, ProducerId, Sequence};
use tercet_core::base::limits::FILTERS_MAX;
use tercet_core::entry::Content;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::subscriber::{StartAt, StoredEvent, Subscriber};

/// How long the search waits for an event before it checks whether it has reached the end of the log.
const WAIT: Duration = Duration::from_millis(20);

pub(super) struct Wanted<'a> {
    pub(super) producer: &'a str,
    /// This is also the index of the entry that has created the producer. Earlier events belong to a deleted producer.
    pub(super) producer_id: ProducerId,
    pub(super) sequences: RangeInclusive<Sequence>,
    /// Zero: the cluster has forgotten where the first event is.
    pub(super) first_offset: Offset,
    /// A client may be allowed to read only these, and the archive may keep only these. With too many topics, all events are read.
    pub(super) topics: &'a BTreeSet<String>,
}

struct OpenSearch {
    subscriber: Subscriber,
    topic_count: usize,
    /// All wanted events were stored before the search began.
    last_offset: u64,
}

#[derive(Default)]
pub(super) struct Search(Option<OpenSearch>);

impl Search {
    /// Passes the wanted events that it finds to `take`.
    pub(super) fn visit(
        &mut self,
        cluster: &Cluster,
        wanted: &Wanted<'_>,
        mut take: impl FnMut(Sequence, Content<'_>),
    ) -> Result<(), Error> {
        let OpenSearch { subscriber, last_offset, .. } = match &mut self.0 {
            Some(open) if open.topic_count == wanted.topics.len() => open,
            other => other.insert(OpenSearch::open(cluster, wanted)?),
        };
        let mut stalled = cluster.start_stopwatch();
        loop {
            let position = subscriber.position().offset;
            if position > *last_offset {
                break;
            }
            let Some(event) = subscriber.next(WAIT)? else {
                if subscriber.position().offset > position {
                    stalled = cluster.start_stopwatch();
                } else if stalled.elapsed() >= cluster.timeout {
                    return Err(Error::NoProgress { waiting: 1, waited: cluster.timeout });
                }
                continue;
            };
            let sequence = Sequence(event.sequence);
            if event.producer == wanted.producer && event.index > wanted.producer_id.0 {
                if wanted.sequences.contains(&sequence) {
                    let StoredEvent { topic, priority, attributes, body, .. } = event;
                    take(sequence, Content { topic: topic.as_bytes(), priority, attributes, body });
                }
                if sequence >= *wanted.sequences.end() {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl OpenSearch {
    fn open(cluster: &Cluster, wanted: &Wanted<'_>) -> Result<Self, Error> {
        let topic_count = wanted.topics.len();
        let filters = if topic_count > FILTERS_MAX {
            vec![""]
        } else {
            wanted.topics.iter().map(String::as_str).collect()
        };
        let last_offset = cluster.last_offset()?.unwrap_or(0);
        let start = if wanted.first_offset == Offset::ZERO {
            StartAt::Earliest
        } else {
            StartAt::Offset(wanted.first_offset.0)
        };
        let subscriber = cluster.subscribe_to(start, &filters)?;
        Ok(Self { subscriber, topic_count, last_offset })
    }
}
