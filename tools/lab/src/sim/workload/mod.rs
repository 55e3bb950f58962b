//! Clients that check the nodes. Unlike a [program](super::program), they speak the protocol themselves:
//!
//! - publishers, which also repeat events, leave some out, and ask deposed leaders
//! - one short subscriber per node, which opens brief subscriptions of all kinds
//! - one commit reader per node, which asks for the commit position
//! - in some runs a backup
//! - an operator, which transfers leadership and replaces members
//!
//! They report what they learn as [`Fact`]s, and the invariants check those.

mod backup;
mod commit_reader;
mod inputs;
mod link;
mod operator;
mod publisher;
mod service;
mod short_subscriber;

pub use backup::Backup;
pub use commit_reader::CommitReader;
pub use inputs::Inputs;
pub use operator::{Job, Operator, OperatorCounts};
pub use publisher::{Publisher, PublisherPlan};
pub use service::{SERVICE, ServiceKind, ServiceRecord, plan_counter, replay_counter, reply_prefix};
pub use short_subscriber::ShortSubscriber;

use super::invariants::tables::{FILLER, ROWS, STATE};
use super::invariants::transactions::{ACCOUNTS, TRANSFERS};
use std::hash::BuildHasher;
use tercet::entry::{DEAD_LETTER_SUFFIX, RETRIES_PREFIX, strip_later};

use foldhash::quality::FixedState;

use tercet::base::bytes::{ByteReader, ByteWriter};
use tercet::base::checksum::fold64;
use tercet::base::ids::{EntryId, Epoch, LogIndex, NodeId, Offset, Sequence, Term};
use tercet::base::prng::Prng;
use tercet::entry::{TopicFilter, TopicRow, partition_of};
use tercet::protocol::client::{AckKind, SubscribeFrom};

/// Something that a client has learned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fact {
    Acknowledged(Ack),
    /// A caller received the reply to the call at this offset.
    Replied {
        offset: Offset,
        body_hash: u64,
    },
    /// A subscriber received an event.
    Delivered(Delivered),
    /// The log starts after the event that a subscriber needs next.
    LogTrimmed {
        /// The offset that it asked for.
        asked: Offset,
        /// The first offset of the log, as reported by the node.
        first: Offset,
    },
    /// A short subscription began.
    SubscriptionBegan(SubscriptionStart),
    /// A short subscription received an event.
    SubscriptionEvent {
        subscription_id: u64,
        offset: Offset,
    },
    /// A node reported that a short subscription has received all matching events up to this offset.
    SubscriptionProgress {
        subscription_id: u64,
        offset: Offset,
    },
    TopicsCounted(TopicsCounted),
    /// A commit reader sends a request.
    ReadRequested {
        request_id: u64,
    },
    /// The leader has replied to it.
    ReadAnswered {
        request_id: u64,
        /// The last committed event.
        last_offset: Offset,
    },
    /// The newest entry of a backup.
    Copied(EntryId),
    /// A consumer's name was opened, and continues here.
    ConsumerOpened {
        consumer: u16,
        epoch: Epoch,
        position: Offset,
        counts: FailureCounts,
        leader: (NodeId, Term),
    },
    /// A program was replaced while it was connected to this leader, which had stored positions for it.
    ConsumerReplaced {
        consumer: u16,
        epoch: Epoch,
        /// The most that it has had or requested.
        counts: FailureCounts,
        leader: (NodeId, Term),
    },
    /// A consumer's position is stored.
    PositionStored {
        consumer: u16,
        epoch: Epoch,
        position: Offset,
    },
}

/// An answer to `topics`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicsCounted {
    pub filter: &'static str,
    pub first: Offset,
    pub next: Offset,
    pub events: u64,
    /// Of all rows. `None`: it may begin in the middle of a deleted list, so `events` is only a limit.
    pub hash: Option<u64>,
}

pub fn hash_topics<'a>(rows: impl Iterator<Item = (&'a str, TopicRow)>) -> u64 {
    rows.fold(0, |hash, (topic, row)| FixedState::with_seed(hash).hash_one((topic, row.encode())))
}

/// # Panics
/// If it is not valid.
#[must_use]
pub fn parse_filter(text: &str) -> TopicFilter {
    TopicFilter::parse_list(text).expect("the simulator's filters are valid")
}

/// The start of a short subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubscriptionStart {
    /// Unique number of the subscription.
    pub subscription_id: u64,
    pub from: SubscribeFrom,
    pub filter: &'static str,
    pub key: Option<&'static str>,
    /// The first offset, as reported by the node.
    pub start: Offset,
    /// The last committed offset, as reported by the node.
    pub last_offset: Offset,
    /// The last offset that this connection had received when it sent the request.
    pub received: Offset,
    /// The missing events that it may pass.
    pub passing: tercet::entry::Passing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ack {
    pub producer: u16,
    pub sequence: Sequence,
    /// Zero if the event was written earlier and its offset is no longer known.
    pub offset: Offset,
    pub kind: AckKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Delivered {
    pub node: NodeId,
    /// The entry that has the event.
    pub index: LogIndex,
    pub offset: Offset,
    /// The offset that the subscriber expected.
    pub expected: Offset,
    /// Hash over producer, sequence and body.
    pub hash: u64,
    /// It comes from a publisher, not from a consumer.
    pub is_input: bool,
}

/// The body of a consumer's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Output {
    /// The event that was processed.
    pub input: Offset,
    /// A random number for each attempt.
    pub attempt: u64,
    /// Counts the outputs of this attempt from zero.
    pub number: u64,
    pub count: u64,
}

impl Output {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        [self.input.0, self.attempt, self.number, self.count].iter().for_each(|word| body.put_u64(*word));
        body
    }

    #[must_use]
    pub fn decode(body: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(body);
        let mut next = || reader.u64().ok();
        Some(Self { input: Offset(next()?), attempt: next()?, number: next()?, count: next()? })
    }
}

/// The id of a publisher's event, in runs with ids. Events with similar sequences often have the same one.
#[must_use]
pub fn id_of(producer: u16, sequence: Sequence) -> Option<String> {
    let draw = fold64(fold64(77, producer.into()), sequence.0) >> 8;
    (!draw.is_multiple_of(4)).then(|| ((sequence.0 + (draw >> 2) % 24) / 4).to_string())
}

/// The attribute `tercet.input` of an event with an id. Most such events repeat each other. Without it, their bodies differ.
#[must_use]
pub fn input_of(producer: u16, sequence: Sequence) -> Option<&'static [u8]> {
    match (fold64(fold64(78, producer.into()), sequence.0) >> 8) % 8 {
        0 => None,
        1 => Some(b"other"),
        _ => Some(b"usual"),
    }
}

/// The only pattern for which the operator sets a rule for ids.
pub const ID_RULE_PATTERN: &str = TOPICS[0];

/// Whether consumers have outputs for this event.
#[must_use]
pub const fn has_outputs(input: Offset) -> bool {
    !input.0.is_multiple_of(4)
}

/// The events of publishers have no key.
#[must_use]
pub fn partition_of_input(input: Offset) -> usize {
    partition_of(input, [])
}

/// Consumers have outputs only for the events of publishers, not for other outputs or for rows.
#[must_use]
pub fn is_input(producer: &str, topic: &str) -> bool {
    !is_consumer(producer)
        && !topic.ends_with(DEAD_LETTER_SUFFIX)
        && !topic.starts_with(RETRIES_PREFIX)
        && !strip_later(topic).starts_with(FILLER)
        && ![ROWS, STATE, LEASES, ALARMS, REMINDERS, ACCOUNTS, TRANSFERS].contains(&strip_later(topic))
}

#[must_use]
pub fn is_consumer(name: &str) -> bool {
    name.starts_with('c')
}

#[must_use]
pub fn producer_name(producer: u16) -> String {
    format!("p{producer}")
}

/// Rows of this table expire.
pub const LEASES: &str = "leases";
/// Publishers delay events of this topic.
pub const ALARMS: &str = "alarms";
/// A consumer of those events, and the topic of the events that it and the service delay.
pub const REMINDERS: &str = "reminders";

const TOPICS: [&str; 4] = ["quakes", "flights", "t/a", "t/b"];

/// Topic of an event. Some producers keep a topic for so long that whole batches match no other filter.
#[must_use]
pub fn topic_of(producer: u16, sequence: Sequence) -> &'static str {
    if fold64(u64::from(producer), sequence.0).is_multiple_of(499) {
        return "t/rare";
    }
    let stretch = [1, 5, 20, 80][usize::from(producer % 4)];
    TOPICS[(fold64(u64::from(producer), sequence.0 / stretch) % TOPICS.len() as u64) as usize]
}

/// Body of an event, computed from its identity so that it need not be stored.
#[must_use]
pub fn body_of(producer: u16, sequence: Sequence) -> Vec<u8> {
    let mut prng = Prng::new(fold64(u64::from(producer), sequence.0));
    let length = match prng.below(20) {
        0 => 0,
        1 => prng.below(6000),
        _ => prng.below(200),
    };
    let mut body = vec![0; length as usize];
    prng.fill(&mut body);
    body
}

#[must_use]
pub fn event_hash(producer: &str, sequence: Sequence, body: &[u8]) -> u64 {
    FixedState::with_seed(sequence.0).hash_one((producer, body))
}

/// The prefix of the topics that a consumer reads.
#[must_use]
pub fn filter_of(name: &str) -> &'static str {
    if name == "c1" { "t/" } else { "" }
}

/// What a leader or a program says about the failures of a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailureCounts {
    pub attempts: u32,
    pub crashes: u32,
}

/// In some runs, such an event of a publisher kills each program that gets it.
pub const fn is_poison(offset: Offset) -> bool {
    offset.0 % 5 == 1 && offset.0 > 20 && offset.0 < POISON_END.0
}

/// No later event kills a program.
pub const POISON_END: Offset = Offset(60);
