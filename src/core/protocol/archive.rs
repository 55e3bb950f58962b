//! The parts of messages about the archive, between nodes and with clients (decision 0033).
//!
//! Nodes report what their archives lack ([`ArchiveReport`]), and fetch missing events from each other ([`Piece`]). Clients ask
//! about the archive ([`ArchiveQuestion`]), and change its rules ([`ArchiveChange`]). The questions also cover a client's permissions, and
//! whether a leader's clock went back. This file has only the types and their encodings.
//!
//! A *gap* is a range of offsets that a node's archive lacks. An *erasure* removes the events of a topic, a key or an offset. The
//! *index* of the rules is their version: the index of the entry that last changed them.

use super::frame::{wire_choice, wire_struct};
use crate::base::ids::{ClusterId, LogIndex, NodeId, Offset};
use crate::base::limits::{FRAME_BYTES_MAX, KEY_BYTES_MAX, NODES_MAX};
use crate::entry::{Erasure, LOST_SPANS_MAX, Passing, Span, Stored};

/// Most gaps in one report. Further gaps are merged into the last one.
pub const GAPS_MAX: usize = 32;
/// Largest field of bytes in a reply. It leaves space in the frame for the other fields.
const BYTES_MAX: usize = FRAME_BYTES_MAX - (32 << 10);
const TEXT_BYTES_MAX: usize = 8 * KEY_BYTES_MAX + 1024;

wire_struct!(Span { first, next });
wire_struct!(Passing { before, rules_index });
wire_struct!(Stored { first, passing, lost: list(LOST_SPANS_MAX) });

/// What the archive of a node has on its disk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ArchiveReport {
    /// The index of the rules that the node uses.
    pub rules_index: LogIndex,
    /// No file has an event that the rules of this index, or earlier ones, have removed.
    pub clean_index: LogIndex,
    /// The start of the node's log.
    pub log_start: Offset,
    /// The first event in the node's log files.
    pub first_stored: Offset,
    pub files: u64,
    pub bytes: u64,
    /// The events that the rules keep, and that the node has not archived. If there are rules, the last gap has no end.
    pub gaps: Vec<Span>,
}

wire_struct!(ArchiveReport {
    rules_index,
    clean_index,
    log_start,
    first_stored,
    files,
    bytes,
    gaps: list(GAPS_MAX)
});

impl ArchiveReport {
    /// Whether neither the node's log files nor its archive have bytes of the erased events.
    pub fn is_clean_of(&self, erasure: &Erasure) -> bool {
        self.first_stored >= erasure.before && self.clean_index >= erasure.since
    }

    /// The first event from `offset` on that the archive lacks.
    pub fn find_gap(&self, offset: Offset) -> Offset {
        let gap = self.gaps.iter().find(|gap| gap.next > offset);
        gap.map_or(crate::entry::NEVER, |gap| gap.first.max(offset))
    }

    /// The gaps are exact only before this offset, because a full report joins the later ones.
    pub fn exact_gaps_end(&self) -> Offset {
        self.gaps.get(GAPS_MAX - 1).map_or(crate::entry::NEVER, |joined| joined.first)
    }

    /// The number of offsets before the log's start that the archive lacks.
    pub fn count_missing(&self) -> u64 {
        let deleted = Span::new(Offset(1), self.log_start);
        self.gaps.iter().map(|gap| gap.clip(deleted).count()).sum()
    }
}

/// Asks for the first kept events of a span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PieceRequest {
    /// Only a node with the same rules answers with events.
    pub rules_index: LogIndex,
    pub span: Span,
}

wire_struct!(PieceRequest { rules_index, span });

/// All kept events of a span.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Piece {
    /// The index of the sender's rules. Zero: the sender can't read its archive now.
    pub rules_index: LogIndex,
    /// The span begins at the requested offset. If it is empty, the sender lacks that event.
    pub span: Span,
    /// If the span is empty: the next event that the sender has. Otherwise the end of the sender's file.
    pub boundary: Offset,
    /// The latest log time that the first of these events can have.
    pub first_time_ns: u64,
    /// No event of that file has a later log time.
    pub last_time_ns: u64,
    /// The events, as encoded `EventRun`s (`client/subscribe.rs`).
    pub runs: Vec<u8>,
}

wire_struct!(Piece { rules_index, span, boundary, first_time_ns, last_time_ns, runs: bytes(BYTES_MAX) });

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArchiveQuestion<'a> {
    /// The rules, and what each member has. Only the leader answers.
    State {},
    /// Where a reader starts who wants the events from this time on. If `consumer` is set, its stored filter is used.
    Start { filter: &'a str, consumer: &'a str, unix_ns: u64 },
    /// The matching topics in the first part of a span.
    Topics { filter: &'a str, span: Span },
    /// The archived events at the start of a span.
    Events { request: PieceRequest },
    /// The stored events of a filter or a consumer, from an offset or a time on. Only the leader answers, as for the next two.
    Stored { filter: &'a str, consumer: &'a str, offset: Offset, unix_ns: u64 },
    /// The missing events that one subscription can pass for these partitions of a consumer.
    Passing { consumer: &'a str, partitions: u64 },
    /// The consumers that may read a topic, with names after `after`. The reply is the message `consumers`.
    Consumers { topic: &'a str, after: &'a str },
    /// The offset before which the archived events have this age, by the log's time. Only the leader answers.
    Aged { age_ns: u64 },
    /// Whether a leader's clock went back over this time. Only the leader answers.
    ClockStep { unix_ns: u64 },
    /// What this client may do with a topic. A gateway asks that before it changes a rule for the client.
    Permissions { topic: &'a str },
    /// The encoded rules from this byte on. Unlike `State`, they have all erasures.
    Rules { position: u32 },
    /// Whether this cluster was restored from that one. Only the leader answers.
    Origin { cluster_id: ClusterId },
}

wire_choice!(ArchiveQuestion<'a> {
    1 => State {},
    2 => Start { filter: name(TEXT_BYTES_MAX), consumer: name(TEXT_BYTES_MAX), unix_ns },
    3 => Topics { filter: name(TEXT_BYTES_MAX), span },
    4 => Events { request },
    5 => Stored { filter: name(TEXT_BYTES_MAX), consumer: name(TEXT_BYTES_MAX), offset, unix_ns },
    6 => Passing { consumer: name(TEXT_BYTES_MAX), partitions },
    7 => Consumers { topic: name(TEXT_BYTES_MAX), after: name(TEXT_BYTES_MAX) },
    9 => Aged { age_ns },
    10 => ClockStep { unix_ns },
    11 => Permissions { topic: name(TEXT_BYTES_MAX) },
    13 => Rules { position },
    14 => Origin { cluster_id },
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberArchive {
    pub node: NodeId,
    /// Its `rules_index` is zero if the leader has no recent report.
    pub report: ArchiveReport,
}

wire_struct!(MemberArchive { node, report });

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredAnswer {
    pub stored: Stored,
    /// The first offset from the requested one on at which a reader can start who passes nothing.
    pub intact_from: Offset,
    /// Retention may have deleted matching events from the requested offset or time on.
    pub has_deleted: bool,
    /// False for a reader that gets nothing from the archive.
    pub can_pass: bool,
}

wire_struct!(StoredAnswer { stored, intact_from, has_deleted, can_pass });

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicPermissions {
    pub may_read: bool,
    pub may_publish: bool,
}

wire_struct!(TopicPermissions { may_read, may_publish });

/// The answer to the [`ArchiveQuestion`] with the same name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ArchiveAnswer {
    State {
        log_start: Offset,
        /// `log.retention_bytes` of the cluster. The largest number stands for no limit.
        retention_bytes: u64,
        /// `log.retention_age` of the cluster. The largest number stands for no limit.
        retention_age_ns: u64,
        members: Vec<MemberArchive>,
        /// The encoded rules, without those that the client may not read, and with only the newest erasures.
        rules: Vec<u8>,
    },
    Start {
        /// At most the start of the log.
        offset: Offset,
        /// The archive has all matching events from that time on.
        is_complete: bool,
    },
    Topics {
        /// Repeat the request from this offset on.
        next_offset: Offset,
        /// The counts of the topics, as `ArchivedTopics` encodes them.
        rows: Vec<u8>,
    },
    Events {
        piece: Piece,
    },
    Stored {
        answer: StoredAnswer,
    },
    Passing {
        passing: Passing,
    },
    Aged {
        before: Offset,
    },
    ClockStep {
        /// The first event after the step. Zero: there is no such step.
        offset: Offset,
        from_unix_ns: u64,
        to_unix_ns: u64,
    },
    Permissions {
        permissions: TopicPermissions,
    },
    /// In place of `Stored`, if the offset follows lost events.
    Lost {
        skipped: Span,
    },
    Rules {
        index: LogIndex,
        is_last: bool,
        bytes: Vec<u8>,
    },
    Origin {
        /// Both clusters have the same events before this offset. Zero: they have no common event.
        end: Offset,
    },
}

wire_choice!(ArchiveAnswer {
    1 => State { log_start, retention_bytes, retention_age_ns, members: list(NODES_MAX), rules: bytes(BYTES_MAX) },
    2 => Start { offset, is_complete },
    3 => Topics { next_offset, rows: bytes(BYTES_MAX) },
    4 => Events { piece },
    5 => Stored { answer },
    6 => Passing { passing },
    9 => Aged { before },
    10 => ClockStep { offset, from_unix_ns, to_unix_ns },
    11 => Permissions { permissions },
    12 => Lost { skipped },
    13 => Rules { index, is_last, bytes: bytes(BYTES_MAX) },
    14 => Origin { end },
});

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArchiveChange<'a> {
    /// Adds or changes a rule. The age zero removes it. Without `may_delete`, the leader refuses a shorter age.
    Keep { pattern: &'a str, age_ns: u64, may_delete: bool },
    /// Erases the matching events that the log has by now. `selector` is [`ErasureHash::selector`] as two numbers, the low half first.
    Erase { topic_crc: u32, selector: [u64; 2] },
    /// Gives up the events that no member has.
    AcceptLoss {},
    /// Erases a topic's events before this offset. So a repeated or late request spares a new topic with that name.
    DeleteTopic { topic: &'a str, before: Offset },
}

wire_choice!(ArchiveChange<'a> {
    1 => Keep { pattern: name(TEXT_BYTES_MAX), age_ns, may_delete },
    2 => Erase { topic_crc, selector },
    3 => AcceptLoss {},
    4 => DeleteTopic { topic: name(TEXT_BYTES_MAX), before },
});

/// Names the events of an erasure without storing their topic or key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ErasureHash {
    pub topic_crc: u32,
    pub selector: [u8; 16],
}

impl ArchiveChange<'_> {
    /// The request for an erasure with these two fields.
    pub const fn erase(ErasureHash { topic_crc, selector }: ErasureHash) -> Self {
        let number = u128::from_le_bytes(selector);
        Self::Erase { topic_crc, selector: [number as u64, (number >> 64) as u64] }
    }
}

/// The selector in the request for an erasure.
pub fn join_selector([low, high]: [u64; 2]) -> [u8; 16] {
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}
