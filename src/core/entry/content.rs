//! The checksums by which the cluster tells a repeated event from another event with the same id or sequence (decision 0023).
//!
//! A checksum of the encoded event would differ in each repetition, because of its timestamp and its trace. So a *content sum* covers
//! only the topic, the priority, the body and the program's own attributes. Sums are stored, so these functions must never change.

use twox_hash::XxHash3_64;

use super::advance::POSITION_ATTRIBUTE;
use super::attributes::{ID_ATTRIBUTE, INPUT_ATTRIBUTE, SUM_ATTRIBUTE, WRITES_ATTRIBUTE};
use super::event::Content;
use super::partition::KEY_ATTRIBUTE;
use super::row::{AFTER_ATTRIBUTE, AT_ATTRIBUTE};
use super::row_time::{LATER_PREFIX, is_generated_name};
use super::service_state::REPLY_ATTRIBUTE;
use super::signature::Signature;
use super::trace::{TRACEPARENT_ATTRIBUTE, TRACESTATE_ATTRIBUTE};
use crate::base::checksum::{fold64, mix64};
use crate::base::ids::Sequence;
use crate::base::layout::layout;

/// These attributes can differ in a repetition.
const IGNORED: [&str; 7] = [
    ID_ATTRIBUTE,
    SUM_ATTRIBUTE,
    WRITES_ATTRIBUTE,
    POSITION_ATTRIBUTE,
    REPLY_ATTRIBUTE,
    TRACEPARENT_ATTRIBUTE,
    TRACESTATE_ATTRIBUTE,
];

layout! {
    /// The running sum of a named publisher at one place.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct SumMark {
        /// The sum covers the sequences before this one.
        pub next_sequence: Sequence, from 1;
        /// The sum of their terms, modulo 2^64.
        pub sum: u64;
        /// The last of them whose event was refused for its id. 0: none was.
        pub last_refused: Sequence;
    }
}

/// The content sum of a transaction that names its input.
pub fn sum_input(input: &[u8]) -> u64 {
    fold64(hash(INPUT_ATTRIBUTE.as_bytes()), hash(input))
}

#[inline]
fn hash(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

impl Content<'_> {
    /// The content sum. The order of the attributes doesn't count.
    #[inline]
    pub fn sum(&self, producer: Signature) -> u64 {
        let topic = hash(self.topic);
        if let Some(input) = self.attributes.get(INPUT_ATTRIBUTE)
            && self.attributes.get(ID_ATTRIBUTE).is_some()
        {
            return fold64(topic, sum_input(input));
        }
        let attributes = if self.attributes.is_empty() { 0 } else { self.sum_attributes(producer) };
        let head = mix64(topic ^ u64::from(self.priority));
        // Transactions add these sums. Without the last step, two writes could exchange their bodies unnoticed.
        mix64(head.wrapping_add(attributes).wrapping_add(hash(self.body)))
    }

    /// What the event adds to the running sum of its producer.
    #[inline]
    pub fn term(&self, sequence: Sequence, producer: Signature) -> u64 {
        let id = self.attributes.get(ID_ATTRIBUTE).map_or(0, hash);
        mix64(self.sum(producer).wrapping_add(id).wrapping_add(sequence.0))
    }

    /// The sum of the transaction that this event begins. `None` for all other events, also for a copy of such a write.
    pub fn transaction_sum(&self, producer: Signature) -> Option<u64> {
        u64::from_str_radix(producer.verify(self.attributes.get(SUM_ATTRIBUTE)?)?, 16).ok()
    }

    fn sum_attributes(&self, producer: Signature) -> u64 {
        let is = |name: &[u8], wanted: &str| name == wanted.as_bytes();
        // The first key of a timer is its name, and a second one is the key of its event.
        let mut has_name = self.topic.starts_with(LATER_PREFIX.as_bytes());
        let mut sum = 0_u64;
        for (name, value) in self.attributes.iter_bytes() {
            let is_name = is(name, KEY_ATTRIBUTE) && std::mem::take(&mut has_name);
            let name = if is_name { &[] } else { name };
            // Each repetition generates another name for an unnamed timer.
            if (is_name && is_generated_name(value)) || IGNORED.iter().any(|ignored| is(name, ignored)) {
                continue;
            }
            // Another producer signs the same due time differently. A copied time has no effect, so it must give another sum.
            let is_time = is(name, AFTER_ATTRIBUTE) || is(name, AT_ATTRIBUTE);
            let due_time = is_time.then(|| producer.verify(value)).flatten();
            let value = due_time.map_or_else(|| hash(value), |time| !hash(time.as_bytes()));
            sum = sum.wrapping_add(fold64(hash(name), value));
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::{Sequence, Signature};
    use crate::entry::{EventParts, encode_event, raw_events};

    type Attributes<'a> = &'a [(&'a str, &'a [u8])];

    fn sums(topic: &str, attributes: Attributes<'_>, body: &str, producer: &str) -> [u64; 2] {
        let sequence = Sequence(7);
        let timestamp_unix_ns = producer.len() as u64;
        let parts =
            EventParts { sequence, timestamp_unix_ns, priority: 0, topic, attributes, body: body.as_bytes() };
        let mut encoded = Vec::new();
        encode_event(&mut encoded, &parts).unwrap();
        let (raw, bytes) = raw_events(&encoded).next().unwrap();
        let signature = Signature::of(producer);
        [raw.content(bytes).sum(signature), raw.content(bytes).term(sequence, signature)]
    }

    #[test]
    fn stored_sums_never_change() {
        assert_eq!(
            sums("orders", &[("key", b"ann"), ("tercet.id", b"1001")], "tea", "shop"),
            [2_116_969_891_181_149_222, 10_874_308_679_250_171_081]
        );
    }

    #[test]
    fn repetition_can_have_another_trace_order_and_producer() {
        let first = sums("t", &[("a", b"1"), ("b", b"2"), ("traceparent", b"x")], "body", "p");
        assert_eq!(first, sums("t", &[("b", b"2"), ("tercet.writes", b"2"), ("a", b"1")], "body", "other"));
        assert_eq!(sums("t", &[("tracestate", b"x")], "body", "p"), sums("t", &[], "body", "p"));
        for other in [
            sums("u", &[("a", b"1"), ("b", b"2")], "body", "p"),
            sums("t", &[("a", b"2"), ("b", b"1")], "body", "p"),
            sums("t", &[("a", b"1")], "body", "p"),
            sums("t", &[("a", b"1"), ("b", b"2")], "bodY", "p"),
        ] {
            assert!(first[0] != other[0] && first[1] != other[1]);
        }
    }

    #[test]
    fn input_replaces_body_and_attributes() {
        let with = |input: &[u8], body| {
            sums("t", &[("tercet.id", b"1"), ("tercet.input", input), (body, b"")], body, "p")
        };
        assert_eq!(with(b"ann", "attempt-1"), with(b"ann", "attempt-2"));
        assert_ne!(with(b"ann", "attempt-1"), with(b"ben", "attempt-1"));
        let without_id = |body| sums("t", &[("tercet.input", b"ann")], body, "p");
        assert_ne!(without_id("a"), without_id("b"));
    }

    #[test]
    fn timer_counts_with_its_time_and_given_name() {
        let timer = |name: &str, time: &str, signer, producer| {
            let time = Signature::of(signer).sign(time);
            sums(
                "tercet.later.t",
                &[("key", name.as_bytes()), ("tercet.after", time.as_bytes())],
                "",
                producer,
            )
        };
        let unnamed = timer("~3-1-18f0000000000001", "5", "p", "p");
        assert_eq!(unnamed, timer("~9-4-18f0000000000002", "5", "q", "q"));
        assert_ne!(unnamed, timer("~3-1-18f0000000000001", "6", "p", "p"));
        assert_ne!(unnamed, timer("~3-1-18f0000000000001", "5", "p", "copier"));
        assert_ne!(timer("~a", "5", "p", "p"), timer("~b", "5", "p", "p"));
    }
}
