//! Reads single events by their offsets, in any order, on one connection. `tercet publish` uses this to compare duplicates with the stored
//! events.
//!
//! A lookup moves the subscriber's position. It reads forward to a near offset, and subscribes again (*jumps*) for any other offset.

use std::time::{Duration, Instant};

use super::{StoredEvent, Subscriber};
use crate::base::ids::Offset;
use crate::client::error::Error;

/// To read past this many events or bytes is faster than a new subscription.
const PASSED_EVENTS_MAX: u64 = 2048;
const PASSED_BYTES_MAX: usize = 1 << 20;

impl Subscriber {
    /// The event at this offset. `None`: it doesn't match the filter.
    ///
    /// # Errors
    /// Like [`next`](Self::next), or it has not arrived in time.
    pub(crate) fn look_up(
        &mut self,
        offset: u64,
        timeout: Duration,
    ) -> Result<Option<StoredEvent<'_>>, Error> {
        let started = Instant::now();
        let mut passed_bytes = 0;
        let distance = offset.checked_sub(self.position().offset);
        if distance.is_none_or(|events| events > PASSED_EVENTS_MAX) || !self.feed.is_subscribed {
            self.jump(offset);
        }
        loop {
            let has_event = self.has_event()?;
            match self.position().offset {
                next if next > offset => return Ok(None),
                // The event is not consumed, so a second lookup of this offset needs no jump.
                next if next == offset && has_event => return Ok(self.event()),
                next if next < offset && passed_bytes > PASSED_BYTES_MAX => self.jump(offset),
                _ if has_event => passed_bytes += self.take_event().map_or(0, |event| event.body.len()),
                _ if started.elapsed() >= timeout => {
                    return Err(Error::NoProgress { waiting: 1, waited: timeout });
                }
                _ => self.turn(timeout.saturating_sub(started.elapsed()))?,
            }
        }
    }

    fn jump(&mut self, offset: u64) {
        if !self.feed.jump(&mut self.links, Offset(offset)) {
            self.seek(Offset(offset));
        }
    }
}
