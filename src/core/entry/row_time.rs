//! The format of rows with a due time, and of delayed events, which wait as such rows.
//!
//! A due time is an attribute of a put: a delay in log time, or a Unix time. A delayed event for `orders` waits as a row of the
//! table `tercet.later.orders`, so timers need no storage of their own. This file converts between such rows and their events,
//! and compares times. It fires nothing: `agent/batcher/timers.rs` describes all steps of a timer.

use super::advance::POSITION_ATTRIBUTE;
use super::attributes::{AttributesView, ID_ATTRIBUTE, INPUT_ATTRIBUTE, SUM_ATTRIBUTE, WRITES_ATTRIBUTE};
use super::dead_letter::RETRIES_PREFIX;
use super::event::{EventParts, EventView, encode_event};
use super::partition::KEY_ATTRIBUTE;
use super::row::{AFTER_ATTRIBUTE, AT_ATTRIBUTE, DueClock, ROW_ATTRIBUTE, RowChange, TimeAttribute};
use super::signature::Signature;
use crate::base::ids::Sequence;

/// The delete of a due row has this attribute: the offset of that row, in decimal digits.
pub const EXPIRED_ATTRIBUTE: &str = "tercet.expired";
/// The delayed events of a topic wait in the table whose name is this prefix and the topic. With a suffix, a reader of `orders.*`
/// would get them at once.
pub const LATER_PREFIX: &str = "tercet.later.";
/// An empty event here follows an erasure in a cluster with a service.
pub const ERASURES_TOPIC: &str = "tercet.erasures";
/// A gateway for Kafka erases each topic that has a row in this table.
pub const DELETED_TOPICS_TABLE: &str = "kafka/deleted-topics";
/// If the user gives a timer no name, the client generates a name with this prefix.
pub const UNNAMED_PREFIX: &str = "~";
/// The producer of the leader's deletes and delayed events. It has the id of the tables, and its sequences are its offsets.
pub const TIMERS_PRODUCER: &str = "tercet*timers";

/// When a row is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowTime {
    pub clock: DueClock,
    pub ns: u64,
}

impl RowTime {
    /// The value of its attribute: the nanoseconds, a space, and a checksum of the writer's name. A value without the right checksum
    /// is ignored. So neither a copy by another producer nor a program's own attribute sets a due time.
    pub fn to_value(self, producer: &str) -> String {
        Signature::of(producer).sign(self.ns)
    }
}

/// A time on each of the two clocks: what they show, or when the first row is due. Either can be missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockTimes {
    pub log_ns: Option<u64>,
    pub unix_ns: Option<u64>,
}

impl ClockTimes {
    pub const NONE: Self = Self { log_ns: None, unix_ns: None };

    pub fn from_fn(time_of: impl Fn(DueClock) -> Option<u64>) -> Self {
        Self { log_ns: time_of(DueClock::Log), unix_ns: time_of(DueClock::Unix) }
    }

    pub const fn get(self, clock: DueClock) -> Option<u64> {
        match clock {
            DueClock::Log => self.log_ns,
            DueClock::Unix => self.unix_ns,
        }
    }

    pub fn iter(self) -> impl Iterator<Item = RowTime> {
        DueClock::ALL.into_iter().filter_map(move |clock| Some(RowTime { clock, ns: self.get(clock)? }))
    }

    pub fn plus(self, ns: u64) -> Self {
        Self::from_fn(|clock| self.get(clock)?.checked_add(ns))
    }

    /// For how long a row has been due. It is negative while the row waits. `None`: the row's clock is missing.
    pub fn lateness_ns(self, due: RowTime) -> Option<i128> {
        Some(i128::from(self.get(due.clock)?) - i128::from(due.ns))
    }

    /// Whether the row's clock has reached the due time. False if that clock is missing.
    pub fn has_reached(self, due: RowTime) -> bool {
        self.get(due.clock).is_some_and(|now_ns| now_ns >= due.ns)
    }
}

pub fn is_time_attribute(name: &str) -> bool {
    matches!(name, AFTER_ATTRIBUTE | AT_ATTRIBUTE)
}

/// A generated name has the prefix, and ends with a dash and the time in 16 hexadecimal digits.
pub(super) fn is_generated_name(name: &[u8]) -> bool {
    let time = name.rsplit(|byte| *byte == b'-').next().unwrap_or_default();
    name.starts_with(UNNAMED_PREFIX.as_bytes()) && time.len() == 16 && time.iter().all(u8::is_ascii_hexdigit)
}

/// Removes [`LATER_PREFIX`]. A table of timers has the permissions of the resulting topic.
pub fn strip_later(topic: &str) -> &str {
    // `trim_start_matches` would prepare a search at each call.
    std::iter::successors(Some(topic), |rest| rest.strip_prefix(LATER_PREFIX)).last().unwrap_or(topic)
}

/// Whether the topic is one of the cluster's own tables: that of a topic's timers, or of a consumer's retries. A reader gets such a topic
/// only if its filter begins with the same prefix. Otherwise it would see delayed events early.
#[inline]
pub fn is_internal_topic(topic: &str) -> bool {
    // Each delivered event passes here, and its first byte nearly always decides.
    topic.as_bytes().first() == Some(&b't') && has_internal_prefix(topic)
}

#[inline(never)]
fn has_internal_prefix(topic: &str) -> bool {
    topic.starts_with(LATER_PREFIX) || topic.starts_with(RETRIES_PREFIX) || topic == ERASURES_TOPIC
}

/// Whether a pattern with this prefix matches the topic. `t*` matches no internal topic, because it would show their events to clients
/// that may not read them. `*` does, because permissions and rules need a pattern for everything.
#[inline]
pub fn matches_prefix(topic: &str, prefix: &str) -> bool {
    const _: () = assert!(LATER_PREFIX.len() == RETRIES_PREFIX.len());
    topic.starts_with(prefix)
        && !(is_internal_topic(topic) && (1..LATER_PREFIX.len()).contains(&prefix.len()))
}

/// The topic of the delayed events that wait in this table.
pub fn target_topic(table: &str) -> Option<&str> {
    table.strip_prefix(LATER_PREFIX).filter(|topic| !topic.is_empty())
}

impl RowChange<'_> {
    /// The due time that a put had for its first producer. The copy of such a put needs the time again.
    pub fn copied_time(&self) -> Option<RowTime> {
        let TimeAttribute { clock, value } = self.time.filter(|_| self.value.is_some())?;
        let (ns, _) = str::from_utf8(value).ok()?.split_once(' ')?;
        Some(RowTime { clock, ns: ns.parse().ok()? })
    }

    /// The due time of a put that this producer has written.
    pub fn time_of(&self, producer: &str) -> Option<RowTime> {
        let value = self.time?.value;
        self.copied_time().filter(|time| time.to_value(producer).as_bytes() == value)
    }
}

impl EventView<'_> {
    /// Whether this event sets, cancels or ends a timer. Consumers and services don't get such events, only the delayed event.
    pub fn is_timer_row(&self) -> bool {
        self.topic.starts_with(LATER_PREFIX) && self.row().is_some()
    }
}

/// The key by which an event in a table of timers is erased: that of the delayed event, or else the name of the timer.
pub fn key_of_timer(of_row: AttributesView<'_>) -> Option<&[u8]> {
    if of_row.get(ROW_ATTRIBUTE).is_some_and(|label| label.starts_with(b"delete ")) {
        return of_row.get(KEY_ATTRIBUTE);
    }
    let of_event = delayed_attributes(of_row).into_iter().find(|(name, _)| *name == KEY_ATTRIBUTE);
    of_event.map(|(_, key)| key).or_else(|| of_row.get(KEY_ATTRIBUTE))
}

/// The attributes of the delayed event that waits in a row with the attributes `of_row`.
pub fn delayed_attributes(of_row: AttributesView<'_>) -> Vec<(&str, &[u8])> {
    // The first key, `tercet.row` and due time belong to the row. Later attributes with these names belong to the delayed event.
    let mut own = [Some(KEY_ATTRIBUTE), Some(ROW_ATTRIBUTE), Some(AFTER_ATTRIBUTE)];
    let is_kept = |(name, _): &(&str, &[u8])| {
        // A row has one due time, so both names of a time count as the same attribute.
        let name = if *name == AT_ATTRIBUTE { AFTER_ATTRIBUTE } else { name };
        let is_own = own.iter_mut().any(|first| first.take_if(|first| *first == name).is_some());
        // These attributes belong to the event that set the timer.
        !is_own
            && !matches!(
                name,
                ID_ATTRIBUTE | INPUT_ATTRIBUTE | SUM_ATTRIBUTE | WRITES_ATTRIBUTE | POSITION_ATTRIBUTE
            )
    };
    of_row.iter().filter(is_kept).collect()
}

/// The delayed event that waits in a row, without its body. `None`: this is no table of timers.
pub fn encode_delayed(
    table: &str,
    of_row: AttributesView<'_>,
    priority: u8,
    timestamp_unix_ns: u64,
) -> Option<Vec<u8>> {
    let topic = target_topic(table)?;
    let attributes = &delayed_attributes(of_row);
    let mut out = Vec::new();
    // The sequence is a placeholder until the timer fires.
    let parts =
        EventParts { sequence: Sequence(1), timestamp_unix_ns, priority, topic, attributes, body: &[] };
    encode_event(&mut out, &parts).expect("it is a part of a valid event");
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::{DueClock, RowChange, RowTime};

    #[test]
    fn time_counts_only_for_its_writer() {
        let time = RowTime { clock: DueClock::Unix, ns: 7 };
        let find = |label: &str, value: &str, producer| {
            let attributes = [("tercet.row", label.as_bytes()), ("tercet.at", value.as_bytes())];
            RowChange::find("t", attributes, b"").unwrap().time_of(producer)
        };
        // Stored rows depend on this value. It is that of Python's `zlib.crc32`.
        assert_eq!(time.to_value("alice"), "7 278ebc47");
        assert_eq!(["alice", "alice*3"].map(|it| find("put t", "7 278ebc47", it)), [Some(time); 2]);
        assert_eq!([find("put t", "7 278ebc47", "bob"), find("delete t", "7 278ebc47", "alice")], [None; 2]);
        for value in ["7", "7 ", "+7 278ebc47", "07 278ebc47", "7 278EBC47", "tomorrow"] {
            assert_eq!(find("put t", value, "alice"), None, "{value}");
        }
    }
}
