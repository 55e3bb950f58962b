//! What the cluster remembers of an event with an id, and how it reads that from the event.
//!
//! An event has one row. A transaction has one in each of its topics, so each topic keeps its own promise. It also has a row whose key has
//! no topic, for a repetition that writes elsewhere.

use sha2::{Digest, Sha256};
use tercet_core::base::checksum::fold64;
use tercet_core::base::ids::{COUNTER_MAX, Offset, ProducerId, Sequence};
use tercet_core::base::layout::layout;
use tercet_core::entry::{
    Content, ID_ATTRIBUTE, SUM_ATTRIBUTE, Signature, TopicAndId, WRITES_ATTRIBUTE, raw_events,
};

/// Stands for a topic and an id. Nobody can find another id with the same key.
pub type IdKey = [u8; 16];

/// Hashes the topic, a zero byte and the id. A topic contains no zero byte, so different pairs give different inputs.
pub fn id_key(TopicAndId { topic, id }: TopicAndId<'_>) -> IdKey {
    // `chain_update` and `finalize` copy the hasher, which is slow.
    let mut hasher = Sha256::new();
    [topic, &[0], id].into_iter().for_each(|part| hasher.update(part));
    let digest = hasher.finalize_reset();
    std::array::from_fn(|at| digest[at])
}

layout! {
    /// An event with an id.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub struct IdRow {
        /// The first bytes of the SHA-256 of the topic, a zero byte, and the id. One row of a transaction has no topic.
        pub key: [u8; 16];
        pub offset: Offset, from 1;
        pub producer: ProducerId, from 1;
        pub sequence: Sequence, from 1;
        pub log_time_ns: u64, to COUNTER_MAX;
        /// The content sum of the event or the transaction. 0 matches any content. The field exists from cluster version 10 on.
        pub sum: u64;
    }
}

impl IdRow {
    pub(super) const fn original(&self) -> Original {
        Original { offset: self.offset, producer: self.producer, sequence: self.sequence, sum: self.sum }
    }

    /// Covers only the key and the offset, because the offset determines the other fields.
    pub(super) fn checksum(&self) -> u64 {
        fold64(u128::from_le_bytes(self.key) as u64, self.offset.0)
    }
}

/// The first event with an id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Original {
    pub offset: Offset,
    pub producer: ProducerId,
    pub sequence: Sequence,
    sum: u64,
}

impl Original {
    /// Whether an event with the same id has another content.
    pub const fn differs_from(&self, event: &HashedId<'_>) -> bool {
        self.sum != 0 && event.sum != 0 && self.sum != event.sum
    }
}

/// An event with an id.
#[derive(Clone, Copy)]
pub(in super::super) struct IdEvent<'a> {
    pub(super) content: Content<'a>,
    id: &'a [u8],
    /// The event, and those that follow it in its frame or entry.
    bytes: &'a [u8],
    /// `None`: the cluster version has no sums.
    producer: Option<Signature>,
    /// Set if the event is the first write of a transaction.
    pub(super) transaction_sum: Option<u64>,
}

/// An event with an id, with the values that its rows get.
#[derive(Clone, Copy)]
pub struct HashedId<'a> {
    pub(super) event: IdEvent<'a>,
    pub(super) key: IdKey,
    pub(super) sum: u64,
}

impl<'a> IdEvent<'a> {
    /// Reads the first event of `bytes`. `None`: it has no id.
    #[inline]
    pub(in super::super) fn read(bytes: &'a [u8], producer: Option<Signature>) -> Option<Self> {
        let (raw, _) = raw_events(bytes).next()?;
        let content = raw.content(bytes);
        let id = content.attributes.get(ID_ATTRIBUTE)?;
        let transaction_sum = producer.and_then(|producer| content.transaction_sum(producer));
        Some(Self { content, id, bytes, producer, transaction_sum })
    }

    pub(in super::super) fn hash(self) -> HashedId<'a> {
        // A client of release 0.5 sends no sum of its writes. The first write's own sum would refuse the transaction's repetition.
        let has = |name| self.content.attributes.get(name).is_some();
        let own_sum =
            |producer| (!has(WRITES_ATTRIBUTE) || has(SUM_ATTRIBUTE)).then(|| self.content.sum(producer));
        let sum = self.transaction_sum.or_else(|| own_sum(self.producer?));
        HashedId { event: self, key: self.key_in(self.content.topic), sum: sum.map_or(0, |sum| sum.max(1)) }
    }

    pub(super) fn key_in(&self, topic: &[u8]) -> IdKey {
        id_key(TopicAndId { topic, id: self.id })
    }

    pub(super) fn topic(&self) -> &'a str {
        str::from_utf8(self.content.topic).expect("a checked event has a valid topic")
    }

    /// The topics of a transaction's writes, in order.
    pub(super) fn write_topics(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let count = self.content.attributes.get(WRITES_ATTRIBUTE);
        let count = count.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()).unwrap_or(1);
        raw_events(self.bytes).take(count).map(|(raw, bytes)| raw.topic_text(bytes))
    }
}
