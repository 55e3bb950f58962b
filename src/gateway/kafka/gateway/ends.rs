//! Keeps the table of high watermarks (`watermarks.rs`) of one account current. This file writes nothing to the cluster.
//!
//! Each Fetch needs high watermarks, but a count of the whole log for each request would be too slow. So the nodes count only
//! the events that are new since the last update. One thread at a time updates, and the others share its result.
//!
//! The nodes leave out the topics that a login may not read, and close its connections when its permissions change. So after a
//! reconnect, the whole table is counted again.
//!
//! Callers choose how recent the table must be. `update` includes all events that were acknowledged before the call. `keep_recent`
//! accepts a table that is a little older, and `update_if_due` never waits for another thread.
//!
//! To *count* is to ask the nodes for the last offset of each topic in a range. A topic is *quiet* if it has no event from a given
//! offset on. An `Account` is the access to the cluster for one login.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tercet_client::{Cluster, Error, Read, ReadFrom, StartAt, TopicCounter};
use tercet_core::base::ids::Offset;
use tercet_core::entry::Span;

use super::allowed::AllowedTopics;
use super::deletions::{self, Changes, Deletions};
use super::reset_guard::ResetGuard;
use super::warnings::warn;
use super::watermarks::{ArchiveCount, HighWatermarks};

/// Fetches update the table at most this often.
pub const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, each gateway has noticed the deletion of a topic.
pub const AGE_MAX: Duration = Duration::from_millis(200);
const LOG_START_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest pause between two attempts to count the rest of the archive.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The table of high watermarks of one account, and the connections that update the table.
pub struct Ends {
    cluster: Cluster,
    /// Ends the gateway if a count finds another cluster or a shorter log.
    guard: Arc<ResetGuard>,
    watermarks: RwLock<HighWatermarks>,
    /// The topics that have passed `check_readable`. The table leaves out what the login may not read, so any other topic can look quiet
    /// although it has events.
    readable: AllowedTopics,
    /// One thread at a time updates. The others can read meanwhile.
    updater: Mutex<Updater>,
    last_update: Mutex<LastUpdate>,
    /// The high watermarks of the gateway's own account. They supply the deleted topics if the login may not read that table.
    of_gateway: Option<Arc<Self>>,
}

/// The result of the last update. It has its own lock, so that threads can read it during the next update.
#[derive(Default)]
struct LastUpdate {
    began: Option<Duration>,
    failure: Option<Error>,
    are_deletions_refused: bool,
}

#[derive(Default)]
struct Updater {
    /// The client that asks the nodes for counts. `None` before its first use, and after an error.
    counter: Option<TopicCounter>,
    /// When the last update ended.
    ended: Option<Duration>,
    /// When the last update began that has read the start of the log.
    log_start_read: Option<Duration>,
    /// This account may not read the table of deleted topics (`deletions.rs`).
    are_deletions_refused: bool,
    has_warned_of_deletions: bool,
}

impl Ends {
    pub fn new(cluster: Cluster, guard: Arc<ResetGuard>, of_gateway: Option<Arc<Self>>) -> Self {
        Self {
            readable: AllowedTopics::new(&cluster),
            cluster,
            guard,
            watermarks: RwLock::default(),
            updater: Mutex::default(),
            last_update: Mutex::default(),
            of_gateway,
        }
    }

    pub fn watermarks(&self) -> RwLockReadGuard<'_, HighWatermarks> {
        self.watermarks.read()
    }

    /// Fails unless this account may read the topic, and the table includes the topic. A success is cached.
    pub fn check_readable(&self, topic: &str) -> Result<(), Error> {
        if !self.readable.contains(topic) {
            // The subscription only tests the permission, and closes at once.
            self.cluster.open_read(&Read::new(&[topic], ReadFrom::At(StartAt::Latest)))?;
            // The permission may be new. The nodes have then closed the connections, so this update counts all events again.
            self.update(&[])?;
            // The lock prevents an update, which could switch to a node with other permissions, until the topic is added. The inner
            // `Result` prevents `with_counter` from dropping the counter after a refusal.
            let mut updater = self.updater.lock();
            self.with_counter(&mut updater, |counter| Ok(counter.check_counted(&self.cluster, topic)))??;
            self.readable.add(topic);
        }
        Ok(())
    }

    /// See [`HighWatermarks::skip_quiet`].
    pub fn skip_quiet(&self, topic: &str, offset: u64) -> Option<u64> {
        let watermarks = self.watermarks();
        watermarks.skip_quiet(topic, offset).filter(|_| self.readable.contains(topic))
    }

    /// Whether it is proven that the topic never had an event at these offsets. Events from before the topic's deletion don't count.
    pub fn is_gap(&self, topic: &str, offsets: Range<u64>) -> Result<bool, Error> {
        let offsets = offsets.start.max(self.watermarks().deletions.start(topic))..offsets.end;
        if offsets.is_empty() || self.skip_quiet(topic, offsets.start).is_some_and(|end| end >= offsets.end) {
            return Ok(true);
        }

        // A node refuses a subscription unless it has the events, or knows that no deleted one has matched.
        let search = || {
            let mut subscriber = self.cluster.subscribe(StartAt::Offset(offsets.start), topic)?;
            subscriber.end_before(offsets.end);
            match subscriber.next(self.cluster.timeout)?.is_some() {
                false if !subscriber.has_ended() => Err(Error::no_progress(1, self.cluster.timeout)),
                has_event => Ok(!has_event),
            }
        };
        match search() {
            Err(Error::Trimmed { .. }) => Ok(false),
            // Kafka readers continue after a jump.
            Err(Error::EventsLost { skipped: Some(skipped), .. }) => {
                self.is_gap(topic, skipped.end..offsets.end)
            }
            // A group can have an offset in a topic that the login may no longer read, which must not fail the list of all offsets. For a
            // readable topic, a refusal stays an error, because `false` would suggest lost events.
            Err(Error::Refused { .. }) if !self.readable.contains(topic) => Ok(false),
            found => found,
        }
    }

    /// Afterwards the table has every event of these topics that was acknowledged before this call.
    pub fn update(&self, topics: &[&str]) -> Result<(), Error> {
        let called = self.cluster.now();
        let mut updater = self.updater.lock();
        match self.check_last_update() {
            // Another thread has begun and finished a whole update while this call waited for the lock.
            Ok(()) if updater.log_start_read > Some(called) && self.knows(topics) => Ok(()),
            // An update has failed meanwhile. If each thread retried, it would wait for the timeouts of all threads before it.
            Err(error) if updater.ended > Some(called) => Err(error),
            _ => self.run(&mut updater, topics, Duration::ZERO),
        }
    }

    /// Updates the table unless that was just done, or another thread does it. After a failure, the table is only older.
    pub fn update_if_due(&self, topics: &[&str]) {
        if let Some(mut updater) = self.updater.try_lock() {
            self.run_if_due(&mut updater, topics);
        }
    }

    fn run_if_due(&self, updater: &mut Updater, topics: &[&str]) {
        let is_due = updater.ended.is_none_or(|ended| self.cluster.now() >= ended + UPDATE_INTERVAL);
        if is_due || !self.knows(topics) {
            // `run` stores a failure in `last_update`. Callers that can't use an older table get the failure from `keep_recent`.
            let _ = self.run(updater, topics, LOG_START_INTERVAL);
        }
    }

    /// Like `update_if_due`, but it waits for the update of another thread if the table is older than [`AGE_MAX`].
    pub fn keep_recent(&self, topics: &[&str]) -> Result<(), Error> {
        self.update_if_due(topics);
        let began = self.last_update.lock().began;
        if began.is_none_or(|began| self.cluster.now() >= began + AGE_MAX) {
            self.run_if_due(&mut self.updater.lock(), topics);
        }
        self.check_last_update()
    }

    /// Whether this account itself may read the table of deleted topics. If so, its watermarks are recent afterwards.
    pub fn follow_deletions(&self, topic: &str) -> Result<bool, Error> {
        // Each produced batch calls this function. A refused update is not retried here, because each attempt opens new connections.
        if matches!(self.check_last_update(), Err(Error::Refused { .. })) {
            return Ok(false);
        }
        match self.keep_recent(&[topic]) {
            Err(Error::Refused { .. }) => Ok(false),
            updated => updated.map(|()| !self.last_update.lock().are_deletions_refused),
        }
    }

    pub fn check_last_update(&self) -> Result<(), Error> {
        self.last_update.lock().failure.clone().map_or(Ok(()), Err)
    }

    /// Whether the topic has counted events that are still stored. The table doesn't notice erasures and losses by itself. So this asks
    /// the archive if the topic's last event may be gone, and notes the last remaining event in the table.
    pub fn has_counted_events(&self, topic: &str) -> Result<bool, Error> {
        let watermarks = self.watermarks();
        let first = Offset(watermarks.start(topic));
        let last = Offset(watermarks.last_stored(topic));
        let last_counted = watermarks.last_offset(topic);
        if !watermarks.has_counted_events(topic) || last.0 >= watermarks.log_start {
            return Ok(watermarks.has_counted_events(topic));
        }

        // A client with limited permissions gets the rules of the archive without the list of erased events.
        let may_be_gone = self.cluster.certificate_name.is_some()
            || watermarks.rules.may_erase_from(topic, last)
            || watermarks.rules.first_archived_from(last) > last;
        drop(watermarks);
        if !may_be_gone {
            return Ok(true);
        }

        self.with_counter(&mut self.updater.lock(), |counter| {
            if !counter.count_archived(topic, Span::new(last, last.next()))?.is_empty() {
                return Ok(true);
            }
            let earlier =
                counter.count_archived(topic, Span::new(first, last))?.pop().map(|(_, offset)| offset);
            self.watermarks.write().note_last_stored(topic, last_counted, earlier.unwrap_or(0))?;
            Ok(self.watermarks().has_counted_events(topic))
        })
    }

    /// The offset of the log's first event that was written at this time or later. Without such an event, it is the log's end.
    pub fn offset_at(&self, unix_ns: u64) -> Result<u64, Error> {
        self.with_counter(&mut self.updater.lock(), |counter| counter.offset_at(unix_ns))
    }

    fn knows(&self, topics: &[&str]) -> bool {
        let watermarks = self.watermarks();
        topics.iter().all(|topic| watermarks.knows(topic))
    }

    /// One update: new events, the start of the log, uncounted parts of the archive, and deletions. It notes its result for other
    /// threads.
    fn run(&self, updater: &mut Updater, topics: &[&str], log_start_age_max: Duration) -> Result<(), Error> {
        let began = self.cluster.now();
        let reads_log_start = updater.log_start_read.is_none_or(|read| began >= read + log_start_age_max);
        let result = self.with_counter(updater, |counter| {
            // The count comes first, because it confirms the leader. An unconfirmed new leader may not have applied the last trim.
            self.count(counter, topics)?;
            if reads_log_start {
                // The first event at time 0 or later is the start of the log.
                let log_start = counter.offset_at(0)?.max(self.watermarks().log_start);
                // Retention has passed the counted end meanwhile, but the table's start must not be beyond its end.
                if log_start > self.watermarks().log_end {
                    self.count(counter, topics)?;
                }
                let rules = Arc::new(counter.read_rules()?);
                let mut watermarks = self.watermarks.write();
                watermarks.set_log_start(log_start)?;
                watermarks.rules = rules;
            }

            let uncounted = self.watermarks().uncounted.clone();
            if !uncounted.is_empty() && self.cluster.now() >= self.watermarks().archive_due {
                let count = count_archived(&self.cluster, counter, uncounted);
                self.watermarks.write().add_archived(count);
            }
            Ok(())
        });
        let result = result.and_then(|()| self.update_deletions(updater));

        if reads_log_start && result.is_ok() {
            updater.log_start_read = Some(began);
        }
        updater.ended = Some(self.cluster.now());
        *self.last_update.lock() = LastUpdate {
            began: Some(began),
            failure: result.clone().err(),
            are_deletions_refused: updater.are_deletions_refused,
        };
        result
    }

    /// Brings the deleted topics up to date, if the count has shown a change. So readers seldom wait for the tables.
    fn update_deletions(&self, updater: &mut Updater) -> Result<(), Error> {
        let stale_from = self.watermarks().deletions_stale_from;
        // After a refusal, the earlier rows are missing too.
        if let Some(first) = stale_from.map(|first| if updater.are_deletions_refused { 0 } else { first }) {
            updater.are_deletions_refused = match self.read_deletions(first) {
                Ok(()) => false,
                Err(Error::Refused { .. }) => true,
                Err(error) => return Err(error),
            };
            self.watermarks.write().deletions_stale_from = None;
        }

        if !updater.are_deletions_refused {
            updater.has_warned_of_deletions = false;
            return Ok(());
        }
        // This account may not read the deleted topics, so it takes them from the gateway's account.
        let log_end = self.watermarks().log_end;
        match self.of_gateway.as_ref().map(|ends| ends.share_deletions(log_end)) {
            Some(Ok(deletions)) => {
                self.watermarks.write().deletions = deletions;
                updater.has_warned_of_deletions = false;
            }
            Some(Err(error)) if error.is_temporary() => return Err(error),
            _ if updater.has_warned_of_deletions => {}
            _ => {
                updater.has_warned_of_deletions = true;
                warn(format_args!(
                    "this gateway may not read the table '{}', so its clients can still use deleted topics; if any gateway has \
                     --allow-delete, give this one a --tls-cert that may read it",
                    deletions::TABLE
                ));
            }
        }
        Ok(())
    }

    fn read_deletions(&self, stale_from: u64) -> Result<(), Error> {
        let log_end = self.watermarks().log_end;
        match Changes::read(&self.cluster, stale_from..log_end)? {
            Some(changes) => Arc::make_mut(&mut self.watermarks.write().deletions).apply(changes),
            None => {
                let all = Deletions::read(&self.cluster, log_end)?;
                self.watermarks.write().deletions = Arc::new(all);
            }
        }
        Ok(())
    }

    /// Returns the deleted topics for another account. It updates first, unless all deletions before `log_end` are known.
    fn share_deletions(&self, log_end: u64) -> Result<Arc<Deletions>, Error> {
        let mut updater = self.updater.lock();
        let is_recent = updater.ended.is_some_and(|ended| self.cluster.now() < ended + LOG_START_INTERVAL);
        // An operator can grant the missing permission while the log stands still.
        let may_have_new_permission = updater.are_deletions_refused && !is_recent;
        match self.check_last_update() {
            Ok(()) if self.watermarks().log_end >= log_end && !may_have_new_permission => {}
            Err(error) if is_recent => return Err(error),
            _ => self.run(&mut updater, &[], LOG_START_INTERVAL)?,
        }
        Ok(Arc::clone(&self.watermarks().deletions))
    }

    /// Adds the new events to the table. After a reconnect, or if the table lacks some of `topics`, it counts all events again.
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
                self.watermarks.write().add(part)?;
            }
        }

        if counter.has_reconnected || !self.knows(topics) {
            counter.has_reconnected = false;
            // The count fills a new table, because readers must not see a high watermark move back.
            let mut watermarks = self.watermarks().for_recount(topics);
            let end = end.max(self.watermarks().log_end);
            while watermarks.log_end < end {
                watermarks.add(counter.count(watermarks.log_end)?)?;
            }
            watermarks.add_archived(count_archived(&self.cluster, counter, watermarks.uncounted.clone()));
            // The permissions may have changed, so each topic must pass `check_readable` again.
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
        // After an error the counter is dropped, and the next call opens a new counter.
        let result = work(&mut counter)?;
        updater.counter = Some(counter);
        Ok(result)
    }
}

/// Counts these spans, except for the gaps of the leader's archive. Topics that aren't kept must work without the archive, so a
/// failure is a part of the result.
fn count_archived(cluster: &Cluster, counter: &mut TopicCounter, spans: Vec<Span>) -> ArchiveCount {
    let mut count = ArchiveCount { uncounted: spans.clone(), ..ArchiveCount::default() };
    if spans.is_empty() {
        return count;
    }
    let began = cluster.now();
    let counted = counter.fetch_archive_gaps().and_then(|gaps| {
        for intact in spans.iter().flat_map(|span| span.without(gaps.iter().copied())) {
            count.last_offsets.extend(counter.count_archived("", intact)?);
            count.uncounted = count.uncounted.iter().flat_map(|span| span.without([intact])).collect();
        }
        Ok(())
    });
    count.failure = counted.err();
    if !count.uncounted.is_empty() {
        // All requests wait for these attempts, so they take half of the time at most.
        count.retry_at = cluster.now() + ARCHIVE_INTERVAL.max(cluster.now() - began);
    }
    if let Some(error) = &count.failure {
        warn(format_args!("cannot count the topics of the archive, so clients must retry: {error}"));
    }
    count
}
