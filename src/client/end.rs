//! Where a read ends: before an offset, or before the first event of a time. Subscribers and `tercet subscribe` use it.
//!
//! Only the leader knows when no further event of a time can come. But it searches only its log, so for an older time it answers with
//! the log's start. Its answer is therefore a limit, and the time of each event is checked as well.
//!
//! The methods change only the [`End`]. Those that get a `Cluster` can wait for the leader, but only read.

use std::time::{Duration, Instant, SystemTime};

use tercet_core::base::units::utc_text;

use super::admin::write_times::WindowEnd;
use super::cluster::Cluster;
use super::error::Error;
use super::system::unix_ns;

/// A leader's correct clock can be ahead of this machine's by this much.
const SKEW_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct End {
    /// The first offset that isn't read. It can be in the future.
    before: u64,
    /// No later event is read, and the cluster has committed this one. So a node that doesn't reach it is behind.
    committed_last: Option<u64>,
    /// The end time. `None`: the read has no end time, or an event has reached it.
    time: Option<SystemTime>,
    /// The end time, until `check_clocks` has found the events around it in order. A clock can go back over a future time during the read.
    unchecked: Option<SystemTime>,
    /// When to ask the leader for the offset of that time. `None`: it has answered.
    ask_at: Option<Instant>,
}

impl End {
    pub const NEVER: Self =
        Self { before: u64::MAX, committed_last: None, time: None, unchecked: None, ask_at: None };

    pub fn limit_to_offset(&mut self, before: u64) {
        self.before = self.before.min(before);
    }

    pub fn limit_to_committed(&mut self, last: u64) {
        self.committed_last = Some(self.committed_last.map_or(last, |known| known.min(last)));
        self.limit_to_offset(last + 1);
    }

    pub fn limit_to_time(&mut self, time: SystemTime) {
        self.unchecked = Some(time);
        self.time = Some(time);
        self.ask_at = Some(Instant::now());
    }

    pub const fn committed_last(&self) -> Option<u64> {
        self.committed_last
    }

    /// Whether a reader at this offset has all its events.
    pub const fn is_reached(&self, offset: u64) -> bool {
        offset >= self.before
    }

    pub const fn has_time(&self) -> bool {
        self.time.is_some()
    }

    /// Call this for each event, before [`is_reached`](Self::is_reached).
    pub fn note_event(&mut self, offset: u64, written_unix_ns: u64) {
        if self.time.is_some_and(|time| written_unix_ns >= unix_ns(time)) {
            // An earlier check was for a later end. This event may have the time of a wrong clock.
            if offset < self.before {
                self.unchecked = self.time;
            }
            self.limit_to_offset(offset);
            self.time = None;
            self.ask_at = None;
        }
    }

    /// The time until the leader is to be asked. `None`: that isn't needed.
    pub fn until_question(&self) -> Option<Duration> {
        let until_retry = self.ask_at?.saturating_duration_since(Instant::now());
        let until_time = self.time?.duration_since(SystemTime::now()).unwrap_or_default();
        Some(until_time.max(until_retry))
    }

    /// Asks the leader for the offset of the time, if that is due. The leader's clock decides, and it can be behind this one.
    ///
    /// # Errors
    /// There is no leader in time.
    pub fn ask_leader(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let Some(time) = self.time.filter(|_| self.until_question() == Some(Duration::ZERO)) else {
            return Ok(());
        };
        match cluster.window_end(time)? {
            WindowEnd::At(offset) => {
                self.limit_to_committed(offset - 1);
                self.ask_at = None;
            }
            WindowEnd::In(wait) => self.ask_after(wait),
        }
        Ok(())
    }

    /// Whether the offset of the end time is known, but a wrong clock may have decided it.
    pub const fn needs_check(&self) -> bool {
        self.unchecked.is_some() && self.ask_at.is_none()
    }

    /// # Errors
    /// A wrong clock may have ended the read, or there is no leader in time.
    pub fn check_clocks(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let Some(time) = self.unchecked.filter(|_| self.needs_check()) else { return Ok(()) };
        if SystemTime::now() + SKEW_MAX < time {
            let text = format!(
                "the leader's clock has reached {} before this machine's, so the read would end too early, at offset {}; check both clocks",
                utc_text(time),
                self.before
            );
            return Err(Error::WrongClock { text });
        }
        cluster.check_clocks_at(time, self.before)?;
        self.unchecked = None;
        Ok(())
    }

    pub fn ask_after(&mut self, pause: Duration) {
        self.ask_at = Some(Instant::now() + pause);
    }
}
