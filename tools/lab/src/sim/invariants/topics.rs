//! Topic lists contain only committed entries, and a node's counts of topics equal those of the log.

use std::collections::BTreeMap;

use super::{End, Invariant, View};
use crate::sim::workload::{TopicsCounted, hash_topics, parse_filter};
use tercet::base::ids::{LogIndex, Offset, Term};
use tercet::entry::TopicRow;

#[derive(Default)]
pub(super) struct Topics {
    committed: LogIndex,
    answers: Vec<TopicsCounted>,
}

impl Invariant for Topics {
    fn name(&self) -> &'static str {
        "topic lists repeat the committed log"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        self.committed = self.committed.max(view.raft.commit_index());
        if view.listed > self.committed {
            let node = view.node;
            let listed = view.listed;
            let committed = self.committed;
            return Err(format!(
                "node {node} has a list up to entry {listed}, but only {committed} is committed"
            ));
        }
        Ok(())
    }

    fn begin_after(&mut self, terms: &[Term]) {
        self.committed = LogIndex(terms.len() as u64);
    }

    fn note_topics(&mut self, counted: &TopicsCounted) {
        self.answers.push(*counted);
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let mut all = Vec::new();
        for entry in end.log() {
            let written_ns = entry.header().timestamp_unix_ns;
            all.extend(
                entry.events().iter().flatten().map(|(offset, event)| (offset, event.topic, written_ns)),
            );
        }
        let log_end = end.log().last().map_or(Offset(1), |entry| entry.header().next_offset());
        for answer in &self.answers {
            let filter = parse_filter(answer.filter);
            let mut rows = BTreeMap::new();
            if answer.first > answer.next || answer.next > log_end {
                return Err(format!("{answer:?} is beyond the log"));
            }
            let place_of = |offset| all.partition_point(|event| event.0 < offset);
            let part = &all[place_of(answer.first)..place_of(answer.next)];
            for &(last_offset, topic, last_written_unix_ns) in part.iter().filter(|it| filter.matches(it.1)) {
                let new =
                    TopicRow { events: 0, first_offset: last_offset, last_offset, last_written_unix_ns };
                let row = rows.entry(topic).or_insert(new);
                *row = TopicRow { events: row.events + 1, first_offset: row.first_offset, ..new };
            }
            let events: u64 = rows.values().map(|row| row.events).sum();
            let is_right = match answer.hash {
                Some(hash) => hash == hash_topics(rows.into_iter()),
                None => answer.events >= events && (answer.events == 0) == (events == 0),
            };
            if !is_right {
                return Err(format!("{answer:?}, but the log has {events} such events"));
            }
        }
        Ok(())
    }
}
