//! The conditions of a transaction. This file has the types, their encoding, and a rule that clients and nodes both check.

use super::super::frame::{Field, Fields, ProtocolError, kind, put_list, read_list, wire_struct};
use crate::base::bytes::ByteWriter;
use crate::base::ids::Offset;
use crate::base::limits::{CONDITIONS_MAX, KEY_BYTES_MAX, TOPIC_BYTES_MAX};
use crate::entry::{EventView, KEY_ATTRIBUTE, RowChange, checked_events, target_topic};

/// The version that a row must have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Condition {
    pub table: String,
    pub key: Vec<u8>,
    /// The offset of the row's last put. Zero: the key must have no row.
    pub version: Offset,
}

wire_struct!(Condition { table: name(TOPIC_BYTES_MAX), key: bytes(KEY_BYTES_MAX), version });

/// Refuses a condition that seems to guard the transaction's plain events. Those make no row, so a second writer would pass it too.
///
/// # Errors
/// A line for the user.
pub fn check_guarded(conditions: &[Condition], events: &[u8]) -> Result<(), String> {
    for Condition { table, key, version } in conditions {
        let is_delayed = |event: &EventView<'_>| {
            target_topic(event.topic) == Some(table) && event.row().is_some_and(|timer| timer.value.is_some())
        };
        let sent = || {
            checked_events(events)
                .filter(|event| (event.topic == table && event.row().is_none()) || is_delayed(event))
        };
        // A delete changes the outcome only of a condition that requires a row.
        let is_change =
            |row: &RowChange<'_>| row.table == table && (row.value.is_some() || *version > Offset::ZERO);
        let changes = || checked_events(events).filter_map(|event| event.row()).filter(is_change);
        let has_key = |event: EventView<'_>| event.attributes.get(KEY_ATTRIBUTE) == Some(key);
        let seems_to_create =
            *version == Offset::ZERO && sent().any(has_key) && !changes().any(|row| row.key == key);
        if seems_to_create || (sent().next().is_some() && changes().next().is_none()) {
            return Err(format!(
                "it has a condition on the table '{table}', but the events that it sends there make no row; use `put`"
            ));
        }
    }
    Ok(())
}

/// An encoded list of conditions. It borrows its bytes, so that decoding a message allocates nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conditions<'a>(&'a [u8]);

impl<'a> Conditions<'a> {
    /// Replaces the contents of `buffer` with the encoded list.
    ///
    /// # Panics
    /// If the list, a table or a key exceeds its limit.
    pub fn encode(conditions: &[Condition], buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        put_list(buffer, conditions, CONDITIONS_MAX);
        Self(buffer)
    }

    pub fn to_vec(self) -> Vec<Condition> {
        let mut fields = Fields::of_part(self.0, kind::PUBLISH_TOGETHER);
        read_list(&mut fields, "conditions", CONDITIONS_MAX).expect("the list was checked or encoded here")
    }
}

impl<'a> Field<'a> for Conditions<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        out.put(self.0);
    }

    fn read(f: &mut Fields<'a>, name: &'static str) -> Result<Self, ProtocolError> {
        let from_list = f.clone().rest();
        for _ in 0..f.count(name, CONDITIONS_MAX)? {
            f.text("table", TOPIC_BYTES_MAX)?;
            f.bytes("key", KEY_BYTES_MAX)?;
            f.offset("version")?;
        }
        let after_list = f.clone().rest();
        Ok(Self(&from_list[..from_list.len() - after_list.len()]))
    }
}
