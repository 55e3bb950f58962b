//! Applies an [`End`] to a subscriber: checks each event against it, and asks the leader when its time has come.
//!
//! On a quiet log, no event shows that the end time has passed, so the leader must say it. This file changes only the subscriber.

use std::time::{Duration, SystemTime};

use super::Subscriber;
use crate::end::End;
use crate::error::Error;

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
        self.end.limit_to_offset(offset);
    }

    /// Removes its end, and returns that.
    #[doc(hidden)]
    pub const fn take_end(&mut self) -> End {
        std::mem::replace(&mut self.end, End::NEVER)
    }

    #[doc(hidden)]
    pub const fn end_mut(&mut self) -> &mut End {
        &mut self.end
    }

    /// Ends before the first event that is written at this time or later. The leader's clock decides, so that needs a leader.
    /// If a leader's clock went back over that time, [`next`](Self::next) fails with [`WrongClock`](Error::WrongClock).
    pub fn end_before_time(&mut self, time: SystemTime) {
        self.end.limit_to_time(time);
    }

    /// Whether it has returned all events before its end.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.is_at_end() && !self.end.needs_check()
    }

    fn is_at_end(&self) -> bool {
        self.feed.position.is_some_and(|position| self.end.is_reached(position.0))
    }

    /// Moves to the next event before the end. False: none has arrived.
    pub(super) fn has_event_before_end(&mut self) -> Result<bool, Error> {
        let has_event = self.has_event()?;
        if has_event
            && self.end.has_time()
            && let Some(event) = self.feed.event()
        {
            self.end.note_event(event.offset, event.written_unix_ns);
            if !self.defers_questions {
                self.end.check_clocks(&self.cluster)?;
            }
        }
        Ok(has_event && !self.is_at_end())
    }

    /// For event loops: with true, `next` never waits for the leader. The caller must then call
    /// [`resolve_end_time`](Self::resolve_end_time) on another thread, whenever the subscriber has a question.
    #[doc(hidden)]
    pub const fn defer_questions(&mut self, is_deferred: bool) {
        self.defers_questions = is_deferred;
    }

    #[doc(hidden)]
    pub fn has_question(&self) -> bool {
        self.until_end_time().is_zero() || self.end.needs_check()
    }

    /// Asks the leader for the offset of the end, if its time has come.
    #[doc(hidden)]
    pub fn resolve_end_time(&mut self) -> Result<(), Error> {
        if self.defers_questions {
            return Ok(());
        }
        if self.until_end_time().is_zero() {
            match self.end.ask_leader(&self.cluster.clone().with_timeout(LEADER_TIMEOUT)) {
                Err(error) if error.is_temporary() => self.end.ask_after(LEADER_TIMEOUT),
                asked => asked?,
            }
        }
        self.end.check_clocks(&self.cluster)
    }

    pub(super) fn until_end_time(&self) -> Duration {
        self.end.until_question().unwrap_or(Duration::MAX)
    }
}
