//! The bodies of `open_producer` and `delete_producer` entries.
//!
//! The id and the epoch follow from the log (rule 14). The id is the index of the first entry that opened the name;
//! the epoch counts the entries that opened it.
//!
//! This file only encodes and decodes the bodies. The producers' table in `stream` applies them.

use super::archive::Passing;
use super::binding::Binding;
use super::error::EntryError;
use super::names::decode_name;
use super::trim::LogStart;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::{COUNTER_MAX, Offset, ProducerId};
use crate::base::layout::layout;

// The values of `OpenProducerHeader::kind`. A named publisher has zero.
const ANONYMOUS: u8 = 1;
const CONSUMER: u8 = 2;
const SERVICE: u8 = 3;
const FILTERED_CONSUMER: u8 = 4;
const PASSING_CONSUMER: u8 = 5;
const BOUND_CONSUMER: u8 = 6;

layout! {
    pub(super) struct OpenProducerHeader {
        name_bytes: u8, from 1;
        /// 0: publisher; 1: anonymous publisher, whose name is used only once; 2: consumer; 3: service; 4: consumer with its filter; 5: consumer that passes missing events; 6: consumer with a protected binding.
        kind: u8, to BOUND_CONSUMER, reserved 6;
    }
}

layout! {
    pub(super) struct DeletedProducer {
        pub producer_id: ProducerId, from 1;
    }
}

/// The contents of an `open_producer` entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenProducer<'a> {
    pub name: &'a str,
    /// Whether the name is used only once. The cluster may delete such a producer when it expires.
    pub is_anonymous: bool,
    /// For a consumer: its new position. Zero: it continues at the stored one. Only from cluster version 3 on.
    pub consumer: Option<Offset>,
    /// For a consumer that continues: its filter and its state. Only from cluster version 6 on.
    pub binding: Binding<&'a str>,
    /// For a consumer that is reset: the missing events that it passes. Only from cluster version 9 on.
    pub passing: Passing,
    /// For a service: where it begins. Only from cluster version 4 on.
    pub service: Option<LogStart>,
}

impl<'a> From<&'a str> for OpenProducer<'a> {
    /// Opens a publisher that is not anonymous.
    fn from(name: &'a str) -> Self {
        Self {
            name,
            is_anonymous: false,
            consumer: None,
            binding: Binding::NONE,
            passing: Passing::NONE,
            service: None,
        }
    }
}

impl<'a> OpenProducer<'a> {
    /// Whether the producer has a position: it is a consumer or a service.
    pub const fn has_position(&self) -> bool {
        self.consumer.is_some() || self.service.is_some()
    }

    pub(super) fn decode_body(body: &'a [u8]) -> Result<Self, EntryError> {
        let mut reader = ByteReader::new(body);
        let OpenProducerHeader { name_bytes, kind } = OpenProducerHeader::parse(&mut reader)?;
        let name = decode_name(reader.take(usize::from(name_bytes))?)?;
        let consumer = match kind {
            CONSUMER | PASSING_CONSUMER => Some(Offset(reader.u64()?)),
            // These kinds store no position: the consumer continues where it was.
            FILTERED_CONSUMER | BOUND_CONSUMER => Some(Offset::ZERO),
            _ => None,
        };
        let binding = match kind {
            FILTERED_CONSUMER | BOUND_CONSUMER => Binding::parse(&mut reader, kind == BOUND_CONSUMER)?,
            _ => Binding::NONE,
        };
        let passing = if kind == PASSING_CONSUMER { Passing::parse(&mut reader)? } else { Passing::NONE };
        if kind == PASSING_CONSUMER && (consumer == Some(Offset::ZERO) || passing.is_none()) {
            return Err(EntryError::Malformed("a consumer passes nothing, or has no position"));
        }
        let service = if kind == SERVICE { Some(LogStart::parse(&mut reader)?) } else { None };
        if reader.left() != 0 {
            return Err(EntryError::Malformed("bytes follow the last field of open_producer"));
        }
        if consumer.is_some_and(|position| position.0 > COUNTER_MAX) {
            return Err(EntryError::OutOfRange("position"));
        }
        Ok(Self { name, is_anonymous: kind == ANONYMOUS, consumer, binding, passing, service })
    }
}

/// The size of the body, or a little more.
pub(super) const fn body_bytes(open: OpenProducer<'_>) -> usize {
    // The header of a binding has at most 4 bytes, and a position has 8.
    let rest = match (open.consumer, open.service) {
        (Some(_), _) if !open.binding.is_none() => 4 + open.binding.text_bytes(),
        (Some(_), _) if !open.passing.is_none() => 8 + Passing::BYTES,
        (Some(_), _) => 8,
        (None, Some(_)) => LogStart::BYTES,
        (None, None) => 0,
    };
    OpenProducerHeader::BYTES + open.name.len() + rest
}

/// Appends the encoded body. The name must be valid.
pub(super) fn encode_body(out: &mut Vec<u8>, open: OpenProducer<'_>) {
    assert!(open.name.len() <= 255, "the name must be valid");
    let kind = match open.consumer {
        Some(_) if open.binding.is_protected => BOUND_CONSUMER,
        Some(_) if !open.binding.is_none() => FILTERED_CONSUMER,
        Some(_) if !open.passing.is_none() => PASSING_CONSUMER,
        Some(_) => CONSUMER,
        None if open.service.is_some() => SERVICE,
        None if open.is_anonymous => ANONYMOUS,
        None => 0,
    };
    out.put(&OpenProducerHeader { name_bytes: open.name.len() as u8, kind }.encode());
    out.put(open.name.as_bytes());
    if matches!(kind, FILTERED_CONSUMER | BOUND_CONSUMER) {
        open.binding.encode(out);
    } else if let Some(position) = open.consumer {
        out.put_u64(position.0);
        if kind == PASSING_CONSUMER {
            out.put(&open.passing.encode());
        }
    } else if let Some(start) = open.service {
        out.put(&start.encode());
    }
}

pub(super) fn decode_deleted(body: &[u8]) -> Result<ProducerId, EntryError> {
    let mut reader = ByteReader::new(body);
    let id = DeletedProducer::parse(&mut reader)?.producer_id;
    (reader.left() == 0).then_some(id).ok_or(EntryError::Malformed("bytes follow the id in delete_producer"))
}
