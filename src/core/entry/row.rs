//! Recognizes the events that change a row of a table in the key-value store (decision 0028).
//!
//! A put or a delete is an ordinary event: its topic is the table, its attribute `key` is the key, and its body is the value.
//! [`ROW_ATTRIBUTE`] marks it. A plain flag would not do, because a copy of the event in another topic would change a table too.
//! So the label contains the topic. This file only reads events; the module `tables` has the rows.

use super::event::EventView;
use super::partition::KEY_ATTRIBUTE;
use crate::base::limits::KEY_BYTES_MAX;

/// Its value is `put` or `delete`, a space, and the topic. So a copy of the event in another topic is no row.
pub const ROW_ATTRIBUTE: &str = "tercet.row";
/// An event from `consumer retry` has this attribute: the offset of its dead letter, in decimal digits. Such an event is no row,
/// because it would bring back an old value.
pub const DEAD_LETTER_ATTRIBUTE: &str = "tercet.dead_letter";
/// The producer of such events has the consumer's name, and this suffix.
pub const RETRY_SUFFIX: &str = "/retry";
/// The leader accepts a row with this attribute in the state of a consumer. It first ends the consumer's epoch.
pub const CORRECTION_ATTRIBUTE: &str = "tercet.correction";
pub(super) const AFTER_ATTRIBUTE: &str = "tercet.after";
pub(super) const AT_ATTRIBUTE: &str = "tercet.at";

/// The clock on which a row is due. Its number is its index in [`Self::ALL`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DueClock {
    /// The log time. An event contains a delay, which starts at the log time of its entry.
    Log,
    /// The Unix time that the clocks of a majority of the voters have reached.
    Unix,
}

impl DueClock {
    pub const ALL: [Self; 2] = [Self::Log, Self::Unix];

    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }

    /// The attribute with a time on this clock.
    pub const fn attribute(self) -> &'static str {
        match self {
            Self::Log => AFTER_ATTRIBUTE,
            Self::Unix => AT_ATTRIBUTE,
        }
    }
}

/// An attribute with the name of a due time. Its value is not checked yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeAttribute<'a> {
    pub clock: DueClock,
    pub value: &'a [u8],
}

/// A put or a delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowChange<'a> {
    pub table: &'a str,
    pub key: &'a [u8],
    /// `None` for a delete.
    pub value: Option<&'a [u8]>,
    /// The first attribute with the name of a due time. [`time_of`](Self::time_of) decides whether it counts.
    pub time: Option<TimeAttribute<'a>>,
}

impl<'a> RowChange<'a> {
    pub const fn new(table: &'a str, key: &'a [u8], value: Option<&'a [u8]>) -> Self {
        Self { table, key, value, time: None }
    }

    /// The change that an event asks for. Its key may be invalid. Of several attributes with one name, the first counts.
    pub fn find(
        topic: &'a str,
        attributes: impl IntoIterator<Item = (&'a str, &'a [u8])>,
        body: &'a [u8],
    ) -> Option<Self> {
        let mut label = None;
        let mut key = None;
        let mut time = None;
        for (name, value) in attributes {
            match name {
                ROW_ATTRIBUTE => label = label.or(Some(value)),
                KEY_ATTRIBUTE => key = key.or(Some(value)),
                AFTER_ATTRIBUTE => time = time.or(Some(TimeAttribute { clock: DueClock::Log, value })),
                AT_ATTRIBUTE => time = time.or(Some(TimeAttribute { clock: DueClock::Unix, value })),
                DEAD_LETTER_ATTRIBUTE => return None,
                _ => {}
            }
        }
        let value = match label?.strip_suffix(topic.as_bytes())? {
            b"put " => Some(body),
            b"delete " => None,
            _ => return None,
        };
        Some(Self { table: topic, key: key.unwrap_or_default(), value, time })
    }

    /// The value of its attribute [`ROW_ATTRIBUTE`].
    pub fn label(&self) -> String {
        [if self.value.is_some() { "put " } else { "delete " }, self.table].concat()
    }
}

/// Checks the length of a key.
///
/// # Errors
/// A line for the user.
pub fn check_key(key: &[u8]) -> Result<(), String> {
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(()),
        bytes => Err(format!("bad key: it has {bytes} bytes; use 1 to {KEY_BYTES_MAX}")),
    }
}

impl<'a> EventView<'a> {
    /// The put or delete in this event. `None`: the event is no row, or its key is invalid.
    pub fn row(&self) -> Option<RowChange<'a>> {
        RowChange::find(self.topic, self.attributes, self.body).filter(|row| check_key(row.key).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::RowChange;

    #[test]
    fn only_marked_events_of_their_own_topic_are_rows() {
        let find = |topic, attributes: &[(&'static str, &'static str)]| {
            let attributes = attributes.iter().map(|(name, value)| (*name, value.as_bytes()));
            RowChange::find(topic, attributes, b"v").map(|row| (row.key, row.value.is_some()))
        };
        let put = ("tercet.row", "put t");
        let key = ("key", "k");
        assert_eq!(find("t", &[key, put, ("key", "other")]), Some((&b"k"[..], true)));
        assert_eq!(find("t", &[("tercet.row", "delete t"), put, key]), Some((&b"k"[..], false)));
        assert_eq!(find("t", &[put]), Some((&b""[..], true)));
        assert_eq!(find("t", &[key]), None);
        assert_eq!(find("t.dead-letter", &[put, key]), None);
        assert_eq!(find("t", &[("tercet.row", "put at"), key]), None);
        assert_eq!(find("t", &[put, key, ("tercet.dead_letter", "7")]), None);
    }
}
