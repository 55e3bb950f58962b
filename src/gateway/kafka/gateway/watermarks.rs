//! Where each topic starts and ends. Its high watermark is the offset after its last event.
//!
//! All topics share one log. If a topic ended where the log ends, a Kafka client of a quiet topic would never reach the end. So
//! this table has the last offset of each topic. `ends.rs` fills it; this file sends no requests.
//!
//! The table can be incomplete: retention can delete events before they are counted, and the number of topics is limited. It notes
//! both cases, because a reader may skip offsets only where its topic has certainly had no event.
//!
//! Events are *counted* when the nodes have reported the last offset of each topic among them. Archived events are *given up* when no
//! node has them, and an operator has accepted the loss. A topic is *quiet* if it has no event from a given offset on.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tercet_client::{CountedPart, Error};
use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::base::text::shown;
use tercet_core::entry::{ArchiveRules, NEVER, Span};

use super::deletions::{self, Deletions};
use super::warnings::{bad_answer, warn};
use crate::kafka::wire::is_valid_topic;

/// Beyond this number of topics, the table gets only those that clients ask for.
const TOPICS_MAX: usize = if cfg!(test) { 3 } else { 100_000 };

#[derive(Default, Debug)]
pub struct HighWatermarks {
    /// The offset of each topic's last counted event. Zero: the topic has no event.
    last_offsets: HashMap<Box<str>, u64>,
    /// The topics whose last event was erased or given up. That must not lower `last_offsets`, which proves that a topic was quiet.
    shortened: HashMap<Box<str>, Shortened>,
    /// The table has reached `TOPICS_MAX`, so a missing topic may still have events.
    is_partial: bool,
    /// The table includes every event from this offset on.
    first_counted: u64,
    /// The offset after the last counted event. Zero: nothing is counted.
    pub log_end: u64,
    /// The first offset that retention has kept in the log.
    pub log_start: u64,
    /// The rules of the archive, read together with `log_start`.
    pub rules: Arc<ArchiveRules>,
    /// The table lacks the archived events of these spans. They are in order.
    pub uncounted: Vec<Span>,
    /// The next attempt to count the `uncounted` spans waits until this time.
    pub archive_due: Duration,
    /// Why the last count of the archive has failed. A known gap is no failure.
    archive_failure: Option<Error>,
    /// The start offsets of the topics that Kafka clients have deleted.
    pub deletions: Arc<Deletions>,
    /// The counted events from this offset on may have changed `deletions`. Zero: so may any earlier event.
    pub deletions_stale_from: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Shortened {
    /// The topic's last offset when this note was made. The note no longer applies once the topic has a later event.
    last_counted: u64,
    /// The offset of the topic's last remaining event. Zero: no event is left.
    last_stored: u64,
}

/// The result of an attempt to count the uncounted spans.
#[derive(Default)]
pub struct ArchiveCount {
    pub last_offsets: Vec<(String, u64)>,
    pub uncounted: Vec<Span>,
    pub failure: Option<Error>,
    pub retry_at: Duration,
}

impl HighWatermarks {
    /// Zero: the topic has no event.
    pub fn last_offset(&self, topic: &str) -> u64 {
        self.last_offsets.get(topic).copied().unwrap_or(0)
    }

    /// The offset after the topic's last event, and at least its start.
    pub fn end(&self, topic: &str) -> u64 {
        let known_end = self.start(topic).max(self.last_offset(topic) + 1);
        // Uncounted events can be anywhere before the log's start, and a client must not stop before them. The archive also counts no
        // erased events, and the end must not fall below these after a restart.
        let may_be_later = known_end < self.log_start
            && (self.uncounted_span(topic).is_some()
                || !self.knows(topic)
                || self.rules.may_erase_from(topic, Offset(known_end)));
        if may_be_later { self.log_start } else { known_end }
    }

    /// The first offset that clients can read. From there on, the archive or the log has all events that aren't given up.
    pub fn start(&self, topic: &str) -> u64 {
        self.first_stored(topic).max(self.deletions.start(topic))
    }

    /// The first offset at which the archive or the log can have an event of the topic.
    pub fn first_stored(&self, topic: &str) -> u64 {
        self.log_start.min(self.rules.keeps_topic_from(topic).0)
    }

    /// A span in which the topic can have later events than the table knows.
    fn uncounted_span(&self, topic: &str) -> Option<Span> {
        let last = *self.uncounted.last()?;
        (last.next.0 > self.start(topic).max(self.last_offset(topic) + 1)).then_some(last)
    }

    pub fn is_kept(&self, topic: &str) -> bool {
        self.rules.keeps_topic_from(topic) < NEVER
    }

    /// A client has passed these offsets. Kafka has no warning for those that were given up, so the gateway logs them.
    pub fn log_passed_losses(&self, topic: &str, offsets: Range<u64>) {
        if self.rules.lost.is_empty() {
            return;
        }
        let passed = Span::new(Offset(offsets.start.max(self.start(topic))), Offset(offsets.end));
        for lost in self.rules.lost.iter().filter(|lost| !lost.clip(passed).is_empty()) {
            warn(format_args!(
                "a client of the topic '{}' passes the offsets {} to {}, which were given up; it can lack records there",
                shown(topic),
                lost.first,
                lost.next.prev()
            ));
        }
    }

    pub fn rules_index(&self) -> LogIndex {
        self.rules.index
    }

    /// The offset in the middle of the kept log.
    pub const fn middle(&self) -> u64 {
        self.log_start.midpoint(self.log_end)
    }

    /// The last event that is not known to be erased or given up.
    pub fn last_stored(&self, topic: &str) -> u64 {
        let last = self.last_offset(topic);
        self.shortened
            .get(topic)
            .filter(|known| known.last_counted == last)
            .map_or(last, |known| known.last_stored)
    }

    pub fn has_counted_events(&self, topic: &str) -> bool {
        self.last_stored(topic) >= self.start(topic).max(1)
    }

    /// An error: the topic's events can be in a part that isn't counted.
    pub fn has_events(&self, topic: &str) -> Result<bool, Error> {
        if self.has_counted_events(topic) {
            return Ok(true);
        }
        let text = match self.uncounted_span(topic) {
            Some(span) => explain_uncounted(span),
            None if self.knows(topic) => return Ok(false),
            None => "this topic isn't counted yet; try again".to_owned(),
        };
        Err(Error::not_ready(text))
    }

    /// The topics with events. Many clients can't start without this list, so a gap of the archive or a full table causes only a warning.
    pub fn list_topics(&self) -> Result<BTreeSet<String>, Error> {
        if let Some(error) = &self.archive_failure {
            return Err(error.clone());
        }
        if let Some(span) = self.uncounted.first() {
            warn(format_args!(
                "lists lack the topics that have all their events in a gap: {}",
                explain_uncounted(*span)
            ));
        }
        if self.is_partial {
            warn(format_args!("lists show only about {TOPICS_MAX} topics; let clients name the others"));
        }
        let names = self.last_offsets.keys().filter(|topic| self.has_counted_events(topic));
        Ok(names.map(|topic| topic.to_string()).collect())
    }

    /// Where a reader at `offset` can continue, if the topic has no event from there on. `None`: it has one, or may have had one.
    pub fn skip_quiet(&self, topic: &str, offset: u64) -> Option<u64> {
        let offset = offset.max(self.deletions.start(topic));
        let is_known = self.log_end > 0 && offset >= self.first_counted && self.knows(topic);
        (is_known && self.last_offset(topic) < offset).then(|| offset.max(self.log_end))
    }

    pub fn note_last_stored(
        &mut self,
        topic: &str,
        last_counted: u64,
        last_stored: u64,
    ) -> Result<(), Error> {
        if last_stored >= last_counted {
            return Err(bad_answer("an archived event after the requested offsets"));
        }
        self.shortened.insert(topic.into(), Shortened { last_counted, last_stored });
        Ok(())
    }

    pub fn add_archived(&mut self, count: ArchiveCount) {
        self.archive_due = count.retry_at;
        if let Err(error) = check_last_offsets(&count.last_offsets, self.log_end) {
            self.archive_failure = Some(error);
            return;
        }
        self.uncounted = count.uncounted;
        self.archive_failure = count.failure;
        self.add_topics(count.last_offsets);
    }

    /// False: the topic may have been left out, because the table was full.
    pub fn knows(&self, topic: &str) -> bool {
        !self.is_partial || self.last_offsets.contains_key(topic)
    }

    /// An empty table that will have `topics`, and also the current topics if there is space.
    pub fn for_recount(&self, topics: &[&str]) -> Self {
        let kept = self.last_offsets.keys().filter(|_| self.last_offsets.len() < 2 * TOPICS_MAX).cloned();
        let topics = kept.chain(topics.iter().map(|topic| (*topic).into()));
        Self {
            last_offsets: topics.map(|topic| (topic, 0)).collect(),
            log_start: self.log_start,
            rules: Arc::clone(&self.rules),
            deletions: Arc::clone(&self.deletions),
            ..Self::default()
        }
    }

    pub fn set_log_start(&mut self, log_start: u64) -> Result<(), Error> {
        assert!(log_start >= self.log_start, "the caller never moves the start back");
        if log_start > self.log_end {
            return Err(bad_answer("a start of the log after its end"));
        }
        self.log_start = log_start;
        Ok(())
    }

    /// Adds the count of the next part of the log. After an error, the table is unchanged.
    pub fn add(&mut self, part: CountedPart) -> Result<(), Error> {
        if part.next_offset <= self.log_end {
            return Err(bad_answer("a count of topics that ends too early"));
        }
        check_last_offsets(&part.last_offsets, part.next_offset)?;
        // This is the first count, or retention has overtaken the count. Only the archive can still have the skipped events.
        if part.first_offset != self.log_end {
            let skipped = Span::new(Offset(self.log_end.max(1)), Offset(part.first_offset));
            self.uncounted.extend((!skipped.is_empty()).then_some(skipped));
            self.first_counted = part.first_offset;
            self.deletions_stale_from = Some(0);
        }
        if part.last_offsets.iter().any(|(topic, _)| topic == deletions::TABLE) {
            self.deletions_stale_from.get_or_insert(part.first_offset);
        }
        self.log_end = part.next_offset;
        self.add_topics(part.last_offsets);
        Ok(())
    }

    fn add_topics(&mut self, last_offsets: Vec<(String, u64)>) {
        for (topic, offset) in last_offsets.into_iter().filter(|(topic, _)| is_valid_topic(topic)) {
            if let Some(last) = self.last_offsets.get_mut(&*topic) {
                *last = offset.max(*last);
            } else if self.is_partial || self.last_offsets.len() >= TOPICS_MAX {
                self.is_partial = true;
            } else {
                self.last_offsets.insert(topic.into(), offset);
            }
        }
    }
}

fn check_last_offsets(last_offsets: &[(String, u64)], log_end: u64) -> Result<(), Error> {
    if last_offsets.iter().any(|(_, offset)| *offset >= log_end) {
        return Err(bad_answer("a topic that ends after the counted log"));
    }
    Ok(())
}

fn explain_uncounted(span: Span) -> String {
    format!(
        "the leader can't read the archived events {} to {}; check `tercet status`",
        span.first,
        span.next.prev()
    )
}

#[cfg(test)]
mod tests {
    use super::{ArchiveCount, CountedPart, HighWatermarks};

    fn part(first_offset: u64, next_offset: u64, rows: &[(&str, u64)]) -> CountedPart {
        let last_offsets = rows.iter().map(|(topic, last)| ((*topic).to_owned(), *last)).collect();
        CountedPart { first_offset, next_offset, last_offsets }
    }

    #[test]
    fn topic_ends_after_its_last_event() {
        let mut watermarks = HighWatermarks { log_start: 5, ..HighWatermarks::default() };
        watermarks.add(part(1, 10, &[("old", 2), ("a", 7), ("no/name", 9)])).unwrap();
        watermarks.add(part(10, 20, &[("b", 19)])).unwrap();
        assert_eq!(["old", "a", "b", "new"].map(|topic| watermarks.end(topic)), [5, 8, 20, 5]);
        assert_eq!(Vec::from_iter(watermarks.list_topics().unwrap()), ["a", "b"]);
    }

    #[test]
    fn readers_skip_only_what_was_counted() {
        let mut watermarks = HighWatermarks::default();
        assert_eq!(watermarks.skip_quiet("a", 1), None);
        watermarks.add(part(5, 10, &[("a", 7)])).unwrap();
        assert_eq!(
            [4, 7, 8, 12].map(|offset| watermarks.skip_quiet("a", offset)),
            [None, None, Some(10), Some(12)]
        );
        assert_eq!([4, 5].map(|offset| watermarks.skip_quiet("b", offset)), [None, Some(10)]);
        // Retention has deleted events that were never counted.
        watermarks.add(part(30, 40, &[])).unwrap();
        assert_eq!([10, 30].map(|offset| watermarks.skip_quiet("a", offset)), [None, Some(40)]);
    }

    #[test]
    fn lost_events_make_no_topic_quiet() {
        let mut watermarks = HighWatermarks::default();
        watermarks.add(part(1, 10, &[("a", 7)])).unwrap();
        watermarks.note_last_stored("a", 7, 0).unwrap();
        assert_eq!(watermarks.has_events("a"), Ok(false));
        assert_eq!(watermarks.skip_quiet("a", 2), None);
        watermarks.add(part(10, 20, &[("a", 12)])).unwrap();
        assert_eq!(watermarks.has_events("a"), Ok(true));
    }

    #[test]
    fn impossible_answers_change_nothing() {
        let mut watermarks = HighWatermarks::default();
        watermarks.add(part(5, 10, &[("a", 7)])).unwrap();
        let before = format!("{watermarks:?}");
        assert!(watermarks.add(part(10, 10, &[])).unwrap_err().is_temporary());
        assert!(watermarks.add(part(10, 20, &[("a", 12), ("b", 20)])).unwrap_err().is_temporary());
        assert!(watermarks.set_log_start(11).unwrap_err().is_temporary());
        assert!(watermarks.note_last_stored("a", 7, 7).unwrap_err().is_temporary());
        assert_eq!(format!("{watermarks:?}"), before);

        let last_offsets = vec![("b".to_owned(), 10)];
        watermarks.add_archived(ArchiveCount { last_offsets, ..ArchiveCount::default() });
        assert!(watermarks.list_topics().unwrap_err().is_temporary());
        assert!(watermarks.has_events("b").unwrap_err().is_temporary());
    }

    #[test]
    fn full_table_counts_wanted_topics_again() {
        let all = part(1, 6, &[("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)]);
        let mut watermarks = HighWatermarks::default();
        watermarks.add(all.clone()).unwrap();
        assert_eq!(watermarks.skip_quiet("e", 1), None, "a topic that was left out is not quiet");
        let mut watermarks = watermarks.for_recount(&["e", "f"]);
        watermarks.add(all).unwrap();
        assert_eq!(["a", "d", "e", "f"].map(|topic| watermarks.knows(topic)), [true, false, true, true]);
        assert_eq!((watermarks.end("e"), watermarks.skip_quiet("f", 1)), (6, Some(6)));
    }
}
