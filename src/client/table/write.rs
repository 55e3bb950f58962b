//! One write of a transaction or of a consumer's outputs. Rows and timers are events too, so each write becomes one event.

use crate::due_time::{DueTime, Timing};
use crate::error::Error;
use crate::publisher::event::{Event, FlatEvent};

/// For clients in other languages.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum Write<'a> {
    Send(Event<'a>, Timing<'a>),
    Put { table: &'a str, key: &'a [u8], value: &'a [u8], expiry: Option<DueTime> },
    Delete { table: &'a str, key: &'a [u8] },
    Cancel { topic: &'a str, name: &'a [u8] },
}

impl Write<'_> {
    /// Passes the event of this write to `take`. Only the name or the topic of a timer can be an error.
    pub(crate) fn with_event<T>(self, take: impl FnOnce(FlatEvent<'_>, Timing<'_>) -> T) -> Result<T, Error> {
        let take = |event: Event<'_>, timing: Timing<'_>| event.flatten(|event| take(*event, timing));
        Ok(match self {
            Self::Send(event, timing) => take(event, timing),
            Self::Put { table, key, value, expiry } => {
                let timing = expiry.map_or(Timing::Now, Timing::Expiring);
                Event::with_row(table, key, Some(value), |event| take(event, timing))
            }
            Self::Delete { table, key } => {
                Event::with_row(table, key, None, |event| take(event, Timing::Now))
            }
            Self::Cancel { topic, name } => {
                Event::with_cancel(topic, name, |event| take(event, Timing::Now))?
            }
        })
    }
}
