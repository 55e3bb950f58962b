//! Where a subscriber ends.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::Subscriber;
use crate::client::admin::times::EndTime;
use crate::client::error::Error;

/// Without a leader, a subscriber continues to read after this long.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

impl Subscriber {
    /// Ends before the event with this offset. It can be in the future. [`next`](Self::next) then returns `None` without waiting.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # let cluster = tercet::Cluster::new("127.0.0.1:9001")?;
    /// // Reads what is there now.
    /// let mut orders = cluster.subscribe(tercet::StartAt::Earliest, "orders.*")?;
    /// orders.end_before(cluster.last_offset()?.unwrap_or(0) + 1);
    /// while let Some(order) = orders.next(Duration::MAX)? {
    ///     println!("{}", order.offset);
    /// }
    /// # Ok::<(), tercet::Error>(())
    /// ```
    pub fn end_before(&mut self, offset: u64) {
        self.end = self.end.min(offset);
    }

    pub(in super::super) const fn remove_end(&mut self) {
        self.end = u64::MAX;
    }

    /// Ends before the first event that is written at this time or later. The leader's clock decides, so that needs a leader.
    pub fn end_before_time(&mut self, time: SystemTime) {
        self.end_time = Some(EndTime::new(time));
    }

    /// Whether it has returned all events before its end.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.feed.position.is_some_and(|position| position.0 >= self.end)
    }

    /// Moves to the next event before the end. False: none has arrived.
    pub(super) fn has_event_before_end(&mut self) -> Result<bool, Error> {
        let has_event = self.has_event()?;
        if let Some(end) = &self.end_time
            && let Some(event) = self.feed.event().filter(|_| has_event)
            && end.is_before(UNIX_EPOCH + Duration::from_nanos(event.written_unix_ns))
        {
            (self.end, self.end_time) = (self.end.min(event.offset), None);
        }
        Ok(has_event && !self.has_ended())
    }

    /// Asks the leader for the offset of the end, if its time has come.
    pub(super) fn find_end(&mut self) -> Result<(), Error> {
        let Some(end) = self.end_time.as_mut().filter(|end| end.pause().is_zero()) else { return Ok(()) };
        match end.find_last(&self.cluster.clone().with_timeout(LEADER_TIMEOUT)) {
            Ok(Some(last)) => (self.end, self.end_time) = (self.end.min(last + 1), None),
            Ok(None) => {}
            Err(error) if error.is_temporary() => end.ask_after(LEADER_TIMEOUT),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn until_end_time(&self) -> Duration {
        self.end_time.as_ref().map_or(Duration::MAX, EndTime::pause)
    }
}
