//! The high watermark of each topic: the offset after its last event. The nodes count only the events that are new since the last update.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use super::allowed::AllowedTopics;
use super::log::{shown, warn};
use super::reset_guard::ResetGuard;
use crate::base::ids::{LogIndex, Offset};
use crate::client::{Cluster, CountedPart, Error, Read, ReadFrom, StartAt, TopicCounter};
use crate::entry::{ArchiveRules, NEVER, Span};
use crate::kafka::wire::is_valid_topic;

/// Fetches update the table at most this often.
pub const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
const LOG_START_INTERVAL: Duration = Duration::from_secs(1);
/// After a failure to list the archived topics, the next attempt waits this long.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Beyond this number of topics, the table gets only those that clients ask for.
const TOPICS_MAX: usize = if cfg!(test) { 3 } else { 100_000 };

#[derive(Default, Debug)]
pub struct HighWatermarks {
    /// Zero: the topic has no event.
    last_offsets: HashMap<Box<str>, u64>,
    /// Topics with events were left out.
    is_partial: bool,
    /// The table includes every event from this offset on.
    first_counted: u64,
    /// The offset after the last counted event. Zero: nothing is counted.
    pub log_end: u64,
    pub log_start: u64,
    /// The table includes every archived event before this offset.
    archived_before: u64,
    /// As of that start.
    rules: Arc<ArchiveRules>,
}

impl HighWatermarks {
    /// Zero: it has no event.
    pub fn last_offset(&self, topic: &str) -> u64 {
        self.last_offsets.get(topic).copied().unwrap_or(0)
    }

    /// The offset after the topic's last event, and at least its start.
    pub fn end(&self, topic: &str) -> u64 {
        let is_counted = self.has_archived_topics() && self.knows(topic);
        let start = if is_counted { self.start(topic) } else { self.log_start };
        start.max(self.last_offset(topic) + 1)
    }

    /// The first offset from which on the archive or the log has all events of the topic, except those that are given up.
    pub fn start(&self, topic: &str) -> u64 {
        self.log_start.min(self.rules.keeps_topic_from(topic).0)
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

    pub fn has_events(&self, topic: &str) -> bool {
        self.last_offset(topic) >= self.start(topic).max(1)
    }

    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.last_offsets.keys().map(|topic| &**topic).filter(|topic| self.has_events(topic))
    }

    /// Where a reader at `offset` can continue, if the topic has no event from there on. `None`: it has one, or may have had one.
    fn skip_quiet(&self, topic: &str, offset: u64) -> Option<u64> {
        let is_known = self.log_end > 0 && offset >= self.first_counted && self.knows(topic);
        (is_known && self.last_offset(topic) < offset).then(|| offset.max(self.log_end))
    }

    const fn has_archived_topics(&self) -> bool {
        self.first_counted <= self.archived_before
    }

    fn add_archived(&mut self, last_offsets: Vec<(String, u64)>) {
        self.archived_before = self.first_counted;
        self.add_topics(last_offsets);
    }

    fn knows(&self, topic: &str) -> bool {
        !self.is_partial || self.last_offsets.contains_key(topic)
    }

    /// An empty table that will have these topics, and if there is space those of this one.
    fn for_recount(&self, topics: &[&str]) -> Self {
        let kept = self.last_offsets.keys().filter(|_| self.last_offsets.len() < 2 * TOPICS_MAX).cloned();
        let topics = kept.chain(topics.iter().map(|topic| (*topic).into()));
        Self {
            last_offsets: topics.map(|topic| (topic, 0)).collect(),
            log_start: self.log_start,
            rules: Arc::clone(&self.rules),
            ..Self::default()
        }
    }

    fn set_log_start(&mut self, log_start: u64) {
        assert!((self.log_start..=self.log_end).contains(&log_start), "the start moves on within the log");
        self.log_start = log_start;
    }

    fn add(&mut self, part: CountedPart) {
        assert!(part.next_offset > self.log_end, "the count moves on");
        if part.first_offset != self.log_end {
            self.first_counted = part.first_offset;
        }
        self.log_end = part.next_offset;
        self.add_topics(part.last_offsets);
    }

    fn add_topics(&mut self, last_offsets: Vec<(String, u64)>) {
        for (topic, offset) in last_offsets.into_iter().filter(|(topic, _)| is_valid_topic(topic)) {
            assert!(offset < self.log_end, "a topic ends within the counted log");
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

/// The table of one login, and its connections.
pub struct Ends {
    cluster: Cluster,
    guard: Arc<ResetGuard>,
    watermarks: RwLock<HighWatermarks>,
    /// The table leaves out what the login may not read, so other topics can look quiet although they are not.
    readable: AllowedTopics,
    /// One thread at a time updates. The others can read meanwhile.
    updater: Mutex<Updater>,
}

#[derive(Default)]
struct Updater {
    counter: Option<TopicCounter>,
    /// When the last update ended, and its result.
    last: Option<(Duration, Result<(), Error>)>,
    /// When the last update began that has read the start of the log.
    log_start_read: Option<Duration>,
    /// When the last update began that has tried again to list the archived topics.
    archive_tried: Option<Duration>,
}

impl Ends {
    pub fn new(cluster: Cluster, guard: Arc<ResetGuard>) -> Self {
        Self {
            readable: AllowedTopics::new(&cluster),
            cluster,
            guard,
            watermarks: RwLock::default(),
            updater: Mutex::default(),
        }
    }

    pub fn watermarks(&self) -> RwLockReadGuard<'_, HighWatermarks> {
        self.watermarks.read()
    }

    pub fn check_readable(&self, topic: &str) -> Result<(), Error> {
        if !self.readable.contains(topic) {
            self.cluster.open_read(&Read::new(&[topic], ReadFrom::At(StartAt::Latest)))?;
            // The permission may be new.
            self.update(&[])?;
            self.readable.add(topic);
        }
        Ok(())
    }

    /// See [`HighWatermarks::skip_quiet`].
    pub fn skip_quiet(&self, topic: &str, offset: u64) -> Option<u64> {
        let watermarks = self.watermarks();
        watermarks.skip_quiet(topic, offset).filter(|_| self.readable.contains(topic))
    }

    /// Whether it is proven that the topic has no event at these offsets, and never had one.
    pub fn is_gap(&self, topic: &str, offsets: Range<u64>) -> Result<bool, Error> {
        if offsets.is_empty() || self.skip_quiet(topic, offsets.start).is_some_and(|end| end >= offsets.end) {
            return Ok(true);
        }
        // A node refuses a subscription unless it has the events, or knows that no deleted one has matched.
        let search = || {
            let mut subscriber = self.cluster.subscribe(StartAt::Offset(offsets.start), topic)?;
            subscriber.end_before(offsets.end);
            match subscriber.next(self.cluster.timeout)?.is_some() {
                false if !subscriber.has_ended() => {
                    Err(Error::NoProgress { waiting: 1, waited: self.cluster.timeout })
                }
                has_event => Ok(!has_event),
            }
        };
        match search() {
            Err(Error::Trimmed { .. } | Error::Refused { .. }) => Ok(false),
            found => found,
        }
    }

    /// Afterwards the table has every event of these topics that was acknowledged before this call.
    pub fn update(&self, topics: &[&str]) -> Result<(), Error> {
        let (called, mut updater) = (self.cluster.now(), self.updater.lock());
        match &updater.last {
            Some((_, Ok(()))) if updater.log_start_read > Some(called) && self.knows(topics) => Ok(()),
            // Otherwise each thread would wait for the timeouts of all before it.
            Some((ended, Err(error))) if *ended > called => Err(error.clone()),
            _ => self.run(&mut updater, topics, Duration::ZERO),
        }
    }

    /// Updates the table unless that was just done, or another thread does it. After a failure, the table is only older.
    pub fn update_if_due(&self, topics: &[&str]) {
        let is_due = |updater: &Updater| {
            updater.last.as_ref().is_none_or(|last| self.cluster.now() >= last.0 + UPDATE_INTERVAL)
        };
        if let Some(mut updater) =
            self.updater.try_lock().filter(|updater| is_due(updater) || !self.knows(topics))
        {
            let _ = self.run(&mut updater, topics, LOG_START_INTERVAL);
        }
    }

    /// The first event of any topic that was written at this time or later, or the next one.
    pub fn offset_at(&self, unix_ns: u64) -> Result<u64, Error> {
        self.with_counter(&mut self.updater.lock(), |counter| counter.offset_at(unix_ns))
    }

    fn knows(&self, topics: &[&str]) -> bool {
        let watermarks = self.watermarks();
        topics.iter().all(|topic| watermarks.knows(topic))
    }

    fn run(&self, updater: &mut Updater, topics: &[&str], log_start_age_max: Duration) -> Result<(), Error> {
        let began = self.cluster.now();
        let reads_log_start = updater.log_start_read.is_none_or(|read| began >= read + log_start_age_max);
        let retries_archive = !self.watermarks().has_archived_topics()
            && updater.archive_tried.is_none_or(|tried| began >= tried + ARCHIVE_INTERVAL);
        if retries_archive {
            updater.archive_tried = Some(began);
        }
        let result = self.with_counter(updater, |counter| {
            // The count comes first: it confirms the leader, and a new one may not have applied the last trim before that.
            self.count(counter, topics)?;
            if reads_log_start {
                let log_start = counter.offset_at(0)?.max(self.watermarks().log_start);
                if log_start > self.watermarks().log_end {
                    self.count(counter, topics)?;
                }
                let rules =
                    Arc::new(if log_start > 1 { counter.read_rules()? } else { ArchiveRules::default() });
                let mut watermarks = self.watermarks.write();
                watermarks.set_log_start(log_start);
                watermarks.rules = rules;
            }
            if retries_archive {
                let first_counted = self.watermarks().first_counted;
                if let Some(archived) = count_archived(counter, first_counted) {
                    self.watermarks.write().add_archived(archived);
                }
            }
            Ok(())
        });
        if reads_log_start && result.is_ok() {
            updater.log_start_read = Some(began);
        }
        updater.last = Some((self.cluster.now(), result.clone()));
        result
    }

    fn count(&self, counter: &mut TopicCounter, topics: &[&str]) -> Result<(), Error> {
        let end = counter.log_end()?;
        self.guard.check(counter.cluster_id(), end, self.watermarks().log_end)?;
        loop {
            let counted = self.watermarks().log_end;
            if counted >= end || counter.has_reconnected {
                break;
            }
            let part = counter.count(counted)?;
            if !counter.has_reconnected {
                self.watermarks.write().add(part);
            }
        }
        if counter.has_reconnected || !self.knows(topics) {
            counter.has_reconnected = false;
            // Readers must not see the ends move back.
            let mut watermarks = self.watermarks().for_recount(topics);
            let end = end.max(self.watermarks().log_end);
            while watermarks.log_end < end {
                watermarks.add(counter.count(watermarks.log_end)?);
            }
            if let Some(archived) = count_archived(counter, watermarks.first_counted) {
                watermarks.add_archived(archived);
            }
            self.readable.forget();
            *self.watermarks.write() = watermarks;
        }
        Ok(())
    }

    fn with_counter<T>(
        &self,
        updater: &mut Updater,
        work: impl FnOnce(&mut TopicCounter) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut counter = updater.counter.take().map_or_else(|| TopicCounter::new(&self.cluster), Ok)?;
        work(&mut counter).inspect(|_| updater.counter = Some(counter))
    }
}

/// The last offset of each archived topic. With a gap in the archive, some topics are not listed, but the gateway works.
fn count_archived(counter: &mut TopicCounter, end: u64) -> Option<Vec<(String, u64)>> {
    let counted = counter.count_archived(end);
    if let Err(error) = &counted {
        warn(format_args!(
            "cannot list the topics of the archive, so clients may not see them for now: {error}"
        ));
    }
    counted.ok()
}

#[cfg(test)]
mod tests {
    use super::{CountedPart, HighWatermarks};

    fn part(first_offset: u64, next_offset: u64, rows: &[(&str, u64)]) -> CountedPart {
        let last_offsets = rows.iter().map(|(topic, last)| ((*topic).to_owned(), *last)).collect();
        CountedPart { first_offset, next_offset, last_offsets }
    }

    #[test]
    fn topic_ends_after_its_last_event() {
        let mut watermarks = HighWatermarks { log_start: 5, ..HighWatermarks::default() };
        watermarks.add(part(1, 10, &[("old", 2), ("a", 7), ("no/name", 9)]));
        watermarks.add(part(10, 20, &[("b", 19)]));
        assert_eq!(["old", "a", "b", "new"].map(|topic| watermarks.end(topic)), [5, 8, 20, 5]);
        let mut topics: Vec<_> = watermarks.topics().collect();
        topics.sort_unstable();
        assert_eq!(topics, ["a", "b"]);
    }

    #[test]
    fn readers_skip_only_what_was_counted() {
        let mut watermarks = HighWatermarks::default();
        assert_eq!(watermarks.skip_quiet("a", 1), None);
        watermarks.add(part(5, 10, &[("a", 7)]));
        assert_eq!(
            [4, 7, 8, 12].map(|offset| watermarks.skip_quiet("a", offset)),
            [None, None, Some(10), Some(12)]
        );
        assert_eq!([4, 5].map(|offset| watermarks.skip_quiet("b", offset)), [None, Some(10)]);
        // Retention has deleted events that were never counted.
        watermarks.add(part(30, 40, &[]));
        assert_eq!([10, 30].map(|offset| watermarks.skip_quiet("a", offset)), [None, Some(40)]);
    }

    #[test]
    fn full_table_counts_wanted_topics_again() {
        let all = part(1, 6, &[("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)]);
        let mut watermarks = HighWatermarks::default();
        watermarks.add(all.clone());
        assert_eq!(watermarks.skip_quiet("e", 1), None, "a topic that was left out is not quiet");
        let mut watermarks = watermarks.for_recount(&["e", "f"]);
        watermarks.add(all);
        assert_eq!(["a", "d", "e", "f"].map(|topic| watermarks.knows(topic)), [true, false, true, true]);
        assert_eq!((watermarks.end("e"), watermarks.skip_quiet("f", 1)), (6, Some(6)));
    }
}
