//! Due times, and the rows that carry them. `agent/batcher/timers.rs` describes the whole way of a timer.
//!
//! A delayed event needs no message of its own. The client turns it into a row of the topic's table of timers, with the due time as an
//! attribute. The attribute names its producer, so a copy that another producer publishes doesn't fire. This file only rewrites and
//! checks events.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tercet_core::base::limits::{ATTRIBUTES_COUNT_MAX, KEY_BYTES_MAX, TOPIC_BYTES_MAX};
use tercet_core::base::text::shown;
use tercet_core::entry::{
    DEAD_LETTER_ATTRIBUTE, DueClock, KEY_ATTRIBUTE, LATER_PREFIX, ROW_ATTRIBUTE, RowChange, RowTime,
    UNNAMED_PREFIX, is_time_attribute, validate_topic,
};

use super::error::Error;
use super::publisher::event::FlatEvent;
use super::system::{ns, unix_ns};

/// A later time is a mistake, such as milliseconds in the place of seconds. In a duration, a year has 366 days.
const AHEAD_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);
/// An expiry can pass between a program's look at the clock and its put. An older one is a mistake, such as a duration in place of a time.
const PASSED_MAX: Duration = Duration::from_secs(60);
/// A read reports at least this much time, so that a program can put the row again with the same expiry.
pub(super) const LEFT_MIN: Duration = Duration::from_millis(1);

/// When a row expires, or when a delayed event is due. A `Duration` and a `SystemTime` convert to it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum DueTime {
    /// This long after the cluster has got the request. In the result of a read, it is the time that is left. No change of a wall
    /// clock affects it, and it can stand still while no majority of the nodes runs.
    After(Duration),
    /// When the wall clocks of a majority of the nodes have reached this time. A timer in the past fires at once. An expiry that has passed
    /// by over a minute is an error, and so is one of zero.
    At(SystemTime),
}

impl From<Duration> for DueTime {
    fn from(delay: Duration) -> Self {
        Self::After(delay)
    }
}

impl From<SystemTime> for DueTime {
    fn from(time: SystemTime) -> Self {
        Self::At(time)
    }
}

impl DueTime {
    /// The time that is left, by this machine's clock. It is zero for a time in the past.
    #[must_use]
    pub fn remaining(self) -> Duration {
        self.remaining_at(unix_ns(SystemTime::now()))
    }

    pub(super) fn remaining_at(self, now_unix_ns: u64) -> Duration {
        match self {
            Self::After(delay) => delay,
            Self::At(time) => Duration::from_nanos(unix_ns(time).saturating_sub(now_unix_ns)),
        }
    }

    /// The expiry of a put that a program has copied with its attributes. The row of a timer has none: its copy must not fire, because
    /// the copy of the delayed event will follow.
    #[doc(hidden)]
    pub fn of_copy(row: &RowChange<'_>) -> Option<Self> {
        let time = row.copied_time().filter(|_| !row.table.starts_with(LATER_PREFIX))?;
        Some(Self::of_row(time, 0))
    }

    /// A time on the log's clock counts from `log_time_ns`.
    pub(super) fn of_row(time: RowTime, log_time_ns: u64) -> Self {
        match time.clock {
            DueClock::Log => {
                Self::After(Duration::from_nanos(time.ns.saturating_sub(log_time_ns)).max(LEFT_MIN))
            }
            DueClock::Unix => Self::At(UNIX_EPOCH + Duration::from_nanos(time.ns)),
        }
    }

    /// In other stores, an expiry of zero means 'never'. Here, such a put would succeed, and leave no row.
    fn check_expiry(self, now_unix_ns: u64) -> Result<(), Error> {
        let problem = match self {
            Self::After(Duration::ZERO) => {
                "0 would delete the row at once; for a row that stays, give no expiry"
            }
            Self::At(time) if unix_ns(time) < now_unix_ns.saturating_sub(ns(PASSED_MAX)) => {
                "it has passed, so the row would be deleted at once; check the time and its unit, or delete the row"
            }
            _ => return Ok(()),
        };
        Err(Error::BadName(format!("bad expiry: {problem}")))
    }

    #[doc(hidden)]
    pub fn check(self, now_unix_ns: u64) -> Result<RowTime, Error> {
        match self {
            _ if self.remaining_at(now_unix_ns) > AHEAD_MAX => {
                Err(Error::BadName("bad time: it is over 100 years ahead; check its unit".to_owned()))
            }
            Self::After(delay) => Ok(RowTime { clock: DueClock::Log, ns: ns(delay) }),
            Self::At(time) => Ok(RowTime { clock: DueClock::Unix, ns: unix_ns(time) }),
        }
    }
}

/// The timer of a delayed event: its time, and perhaps its name.
///
/// ```no_run
/// use std::time::Duration;
/// use tercet::{Cluster, Due, Event};
///
/// let mut publisher = Cluster::new("127.0.0.1:9001")?.publisher("orders")?;
/// let due = Due::after(Duration::from_secs(30)).named("o17");
/// publisher.publish_later(Event::new("orders.expired", "o17"), due)?;
/// # Ok::<(), tercet::Error>(())
/// ```
///
/// A timer fires exactly once and never early, unless it was cancelled or replaced before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Due {
    #[doc(hidden)]
    pub time: DueTime,
    #[doc(hidden)]
    pub name: Option<Vec<u8>>,
}

impl From<DueTime> for Due {
    fn from(time: DueTime) -> Self {
        Self { time, name: None }
    }
}

impl Due {
    /// See [`DueTime::After`].
    #[must_use]
    pub fn after(delay: Duration) -> Self {
        DueTime::After(delay).into()
    }

    /// See [`DueTime::At`].
    #[must_use]
    pub fn at(time: SystemTime) -> Self {
        DueTime::At(time).into()
    }

    /// With a name of 1 to 1,024 bytes, programs can cancel the timer. It replaces a waiting timer with the same topic and name.
    #[must_use]
    pub fn named(self, name: impl AsRef<[u8]>) -> Self {
        Self { name: Some(name.as_ref().to_vec()), ..self }
    }
}

/// The time of an event that is sent. For clients in other languages.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum Timing<'a> {
    Now,
    /// The event puts a row.
    Expiring(DueTime),
    /// The event puts a row whose expiry may have passed: a copy, or an output of a service, which must not depend on the release.
    ExpiringUnchecked(DueTime),
    Later(&'a Due),
}

/// The table with the timers of a topic.
#[doc(hidden)]
pub fn later_table(topic: &str) -> Result<String, Error> {
    const BYTES_MAX: usize = TOPIC_BYTES_MAX - LATER_PREFIX.len();
    validate_topic(topic)?;
    let problem = match () {
        () if topic.len() > BYTES_MAX => format!("use at most {BYTES_MAX} bytes"),
        () if topic.starts_with(LATER_PREFIX) => format!("leave out '{LATER_PREFIX}'"),
        () => return Ok([LATER_PREFIX, topic].concat()),
    };
    Err(Error::BadName(format!("bad topic '{}' for a timer: {problem}", shown(topic))))
}

#[doc(hidden)]
pub fn check_timer_name(name: &[u8]) -> Result<(), Error> {
    match name.len() {
        1..=KEY_BYTES_MAX => Ok(()),
        bytes => Err(Error::BadName(format!(
            "bad name of a timer: it has {bytes} bytes; use 1 to {KEY_BYTES_MAX}"
        ))),
    }
}

impl Timing<'_> {
    /// Passes the event to `send` as this producer must write it. `unnamed` returns a text that no other timer of this writer has.
    pub(crate) fn apply<T>(
        self,
        event: FlatEvent<'_>,
        producer: &str,
        now_unix_ns: u64,
        unnamed: impl FnOnce() -> String,
        send: impl FnOnce(FlatEvent<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let time = match self {
            Self::Now => return send(event),
            Self::Expiring(time) => time.check_expiry(now_unix_ns).and_then(|()| time.check(now_unix_ns))?,
            Self::ExpiringUnchecked(time) | Self::Later(&Due { time, .. }) => time.check(now_unix_ns)?,
        };
        let value = time.to_value(producer);
        let time = (time.clock.attribute(), value.as_bytes());
        let Self::Later(Due { name, .. }) = self else {
            if matches!(self, Self::Expiring(_)) {
                refuse_direct_write(event.topic, None)?;
            }
            return send(event.with_attributes(&[&[time], event.attributes].concat()));
        };

        let table = later_table(event.topic)?;
        // The time tells this timer from the timers of another cluster, and from those that a consumer has set before a reset.
        let generate = || format!("{UNNAMED_PREFIX}{}-{now_unix_ns:016x}", unnamed()).into_bytes();
        let name = name.clone().unwrap_or_else(generate);
        check_timer_name(&name)?;
        // An event with this attribute doesn't count as a row, so the timer must not have it.
        let given = event.attributes.iter().copied().filter(|(name, _)| *name != DEAD_LETTER_ATTRIBUTE);
        if RowChange::find(event.topic, given.clone(), &[]).is_some() {
            return Err(Error::BadName(
                "a row can't be delayed; delay an event whose consumer writes the row".to_owned(),
            ));
        }
        let label = RowChange::new(&table, &[], Some(&[])).label();
        let own = [(KEY_ATTRIBUTE, &name[..]), (ROW_ATTRIBUTE, label.as_bytes()), time];
        let attributes: Vec<_> = own.into_iter().chain(given).collect();
        if attributes.len() >= ATTRIBUTES_COUNT_MAX {
            // A transaction adds attributes too, so a fixed limit would be wrong there.
            let excess = attributes.len() + 1 - ATTRIBUTES_COUNT_MAX;
            return Err(Error::BadName(format!("a delayed event has too many attributes; remove {excess}")));
        }
        send(FlatEvent { topic: &table, attributes: &attributes, ..event })
    }
}

/// A put without a timer's attributes would disarm the timer with its key. A delete only cancels it.
#[inline]
pub(super) fn refuse_direct_write(topic: &str, row: Option<&RowChange<'_>>) -> Result<(), Error> {
    match topic.strip_prefix(LATER_PREFIX) {
        Some(target) if row.is_none_or(|row| row.value.is_some() && row.time.is_none()) => {
            Err(Error::BadName(format!(
                "'{topic}' is only for timers; publish a delayed event to '{target}' instead"
            )))
        }
        _ => Ok(()),
    }
}

/// The attributes of a copied row without its old due time, which counts only for its first producer.
pub(super) fn without_time<'a>(event: &FlatEvent<'a>) -> Vec<(&'a str, &'a [u8])> {
    event.attributes.iter().copied().filter(|(name, _)| !is_time_attribute(name)).collect()
}

/// The attributes for the copy of a timer's row, if its time would count: a mirror can have the name of the original's producer.
pub(super) fn disarm_copy<'a>(
    event: &FlatEvent<'a>,
    row: &RowChange<'a>,
    producer: &str,
) -> Option<Vec<(&'a str, &'a [u8])>> {
    let attribute = row.time_of(producer)?.clock.attribute();
    let mut attributes = event.attributes.to_vec();
    let (_, value) = attributes.iter_mut().find(|(name, _)| *name == attribute)?;
    // This removes the producer's name after the space. Without that name, the time doesn't count.
    *value = value.split(|byte| *byte == b' ').next()?;
    Some(attributes)
}
