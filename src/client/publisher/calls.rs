//! The part of a publisher's core that only a caller has.
//!
//! A call is an event, and its reply replaces the acknowledgement. So the outbox, the failover and the check of repeated events treat a
//! reply as an acknowledgement. Only the bodies wait here, until the program gets the acknowledgements with the same sequences.
//!
//! The nodes store each reply until a later call confirms it, and all callers share that space. A window of many calls would overflow it
//! with large replies, and a failover would then lose them. So the window begins small, and grows only while the replies fit into
//! the share that the leader names.

use std::collections::VecDeque;

use tercet_core::base::ids::{Epoch, ProducerId, Sequence};
use tercet_core::base::limits::{ATTRIBUTES_COUNT_MAX, REPLY_BYTES_MAX};
use tercet_core::entry::{EventParts, REPLY_ATTRIBUTE};
use tercet_core::protocol::client::{ClientMessage, Publish, ReplyKind};

use super::event::{Ack, Refusal, Reply};
use super::outbox::Outbox;
use crate::error::Error;
use crate::links::{LinkRef, Links};

/// The window before the size of the replies is known.
const WINDOW_FIRST: usize = 4;
/// The most bytes that the replies to all calls in flight should have.
const WINDOW_REPLY_BYTES: usize = 2 * (REPLY_BYTES_MAX + OVERHEAD_BYTES);
/// About the memory that a reply needs besides its body, here and in a node.
const OVERHEAD_BYTES: usize = 64;
/// With this many bytes of replies that the program has not taken, the caller takes no more calls.
const HELD_BYTES_MAX: usize = 256 << 20;

struct Body {
    sequence: Sequence,
    kind: ReplyKind,
    bytes: Vec<u8>,
}

pub(super) struct Calls {
    pub(super) service: String,
    /// The maximum number of calls without a reply.
    pub(super) window: usize,
    /// A node has refused this call for good, and with it all later ones.
    pub(super) first_refused: Option<Sequence>,
    /// A final refusal that has overtaken the replies to earlier calls. It ends the caller once those have arrived.
    pub(super) early_refusal: Option<Refusal>,
    /// In order of sequence.
    bodies: VecDeque<Body>,
    held_bytes: usize,
    share_bytes: usize,
}

impl Calls {
    pub(super) fn new(service: &str) -> Self {
        Self {
            service: service.to_owned(),
            window: WINDOW_FIRST,
            first_refused: None,
            early_refusal: None,
            bodies: VecDeque::new(),
            held_bytes: 0,
            share_bytes: WINDOW_REPLY_BYTES,
        }
    }

    /// Fails if the node's release has no calls, so that it would close the connection.
    pub(super) fn check_known(&self, links: &Links, link: LinkRef) -> Result<(), Error> {
        let publish = Publish { producer_id: ProducerId(0), epoch: Epoch(0), event_count: 1, bytes: &[] };
        links.check_known(link, &ClientMessage::Call { service: &self.service, publish })
    }

    pub(super) fn set_share(&mut self, bytes: usize) {
        self.share_bytes = bytes.min(WINDOW_REPLY_BYTES);
    }

    /// The first reply to a call counts.
    pub(super) fn add(&mut self, sequence: Sequence, kind: ReplyKind, bytes: &[u8]) {
        let is_newest = self.bodies.back().is_none_or(|last| last.sequence < sequence);
        let found = if is_newest { Err(self.bodies.len()) } else { self.find(sequence) };
        let Err(place) = found else { return };
        self.bodies.insert(place, Body { sequence, kind, bytes: bytes.to_vec() });
        self.held_bytes += OVERHEAD_BYTES + bytes.len();
        self.window = (self.window + 1).min(self.share_bytes / (OVERHEAD_BYTES + bytes.len())).max(1);
    }

    fn find(&self, sequence: Sequence) -> Result<usize, usize> {
        match self.bodies.front() {
            Some(first) if first.sequence == sequence => Ok(0),
            _ => self.bodies.binary_search_by_key(&sequence, |body| body.sequence),
        }
    }

    fn remove(&mut self, place: usize) -> Option<Body> {
        let body = self.bodies.remove(place)?;
        self.held_bytes -= OVERHEAD_BYTES + body.bytes.len();
        Some(body)
    }

    /// The result of the call with this acknowledgement.
    pub(super) fn take(&mut self, Ack { sequence, offset, is_duplicate }: Ack) -> Result<Reply, Error> {
        match self.find(Sequence(sequence)).ok().and_then(|place| self.remove(place)) {
            Some(Body { kind: ReplyKind::Replied, bytes: body, .. }) => {
                Ok(Reply { body, sequence, offset, is_duplicate })
            }
            Some(Body { kind: ReplyKind::Rejected, bytes, .. }) => {
                Err(Error::Rejected { sequence, offset, text: String::from_utf8_lossy(&bytes).into_owned() })
            }
            Some(Body { kind: ReplyKind::Forgotten, .. }) | None => {
                Err(Error::ReplyForgotten { sequence, offset })
            }
        }
    }

    /// Drops the replies that nobody will take.
    pub(super) fn drop_before(&mut self, end: Sequence) {
        while self.bodies.front().is_some_and(|body| body.sequence < end) {
            self.remove(0);
        }
    }
}

/// Adds a call to the outbox, or an event with the attributes of an earlier call.
///
/// The attribute of that earlier call is dropped. It names another producer's sequences, and the nodes would store a reply for nobody.
#[inline(never)]
pub(super) fn push_call_or_copy(
    calls: Option<&Calls>,
    outbox: &mut Outbox,
    event: &EventParts<'_>,
    bytes_max: usize,
) -> Result<Sequence, Error> {
    let mut own = event.attributes.iter().copied().filter(|(name, _)| *name != REPLY_ATTRIBUTE);
    let Some(calls) = calls else {
        return Ok(outbox.push(&EventParts { attributes: &Vec::from_iter(own), ..*event }, bytes_max)?);
    };
    if calls.held_bytes >= HELD_BYTES_MAX {
        return Err(Error::AcksNotTaken { held: calls.bodies.len() });
    }

    let mut digits = [0; 20];
    let first_missing = (REPLY_ATTRIBUTE, write_decimal(outbox.first().0, &mut digits));
    // Filling the long array would take a noticeable part of a call.
    let attributes: &mut [(&str, &[u8])] = if event.attributes.len() < 4 {
        &mut [first_missing; 4]
    } else {
        &mut [first_missing; ATTRIBUTES_COUNT_MAX]
    };
    let count = attributes[1..].iter_mut().zip(&mut own).map(|(place, given)| *place = given).count();
    if own.next().is_some() {
        return Err(Error::BadName(format!("bad call: it has more than {count} attributes")));
    }
    Ok(outbox.push(&EventParts { attributes: &attributes[..=count], ..*event }, bytes_max)?)
}

fn write_decimal(mut number: u64, digits: &mut [u8; 20]) -> &[u8] {
    let start = digits.len() - 1 - number.checked_ilog10().unwrap_or(0) as usize;
    for digit in digits[start..].iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    &digits[start..]
}

#[cfg(test)]
mod tests {
    use super::{Calls, REPLY_BYTES_MAX, ReplyKind, Sequence, WINDOW_FIRST, write_decimal};

    #[test]
    fn window_follows_the_size_of_the_replies() {
        let mut calls = Calls::new("book");
        (1..=1000).for_each(|sequence| calls.add(Sequence(sequence), ReplyKind::Replied, b"small"));
        assert_eq!(calls.window, WINDOW_FIRST + 1000);
        calls.add(Sequence(1001), ReplyKind::Replied, &vec![0; REPLY_BYTES_MAX]);
        assert_eq!(calls.window, 2);
        calls.set_share(100);
        calls.add(Sequence(1002), ReplyKind::Replied, b"small");
        assert_eq!(calls.window, 1);
        calls.drop_before(Sequence(1003));
        assert_eq!(calls.held_bytes, 0);
    }

    #[test]
    fn sequences_are_written_in_decimal() {
        for number in [0, 1, 9, 10, 12_345, u64::MAX] {
            assert_eq!(write_decimal(number, &mut [0; 20]), number.to_string().as_bytes());
        }
    }
}
