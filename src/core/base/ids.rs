//! Identifiers as separate types, so that the compiler rejects an index where an offset is expected.
//!
//! An *index* counts Raft entries. An *offset* numbers committed events; it jumps only after a restore or a loss. A *position* is a byte in a
//! file and stays a plain `u64`. All counters start at 1; zero means 'none' or 'before the first'.
//!
//! Decoders reject counters above [`COUNTER_MAX`], so `+ 1` on a decoded value can't overflow.

use std::fmt;

/// Largest index, term, offset or sequence that a decoder accepts (2^62).
pub const COUNTER_MAX: u64 = 1 << 62;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u64);

        impl $name {
            /// The value before the first one.
            pub const ZERO: Self = Self(0);

            /// The raw number.
            #[must_use]
            pub const fn get(self) -> u64 {
                self.0
            }

            /// This value plus `n`. Panics on overflow, which decoded values (up to [`COUNTER_MAX`]) can't cause.
            #[must_use]
            pub const fn plus(self, n: u64) -> Self {
                match self.0.checked_add(n) {
                    Some(value) => Self(value),
                    None => panic!("counter overflow"),
                }
            }

            /// The next value.
            #[must_use]
            pub const fn next(self) -> Self {
                self.plus(1)
            }

            /// The previous value; zero stays zero.
            #[must_use]
            pub const fn prev(self) -> Self {
                Self(self.0.saturating_sub(1))
            }

            /// The distance from `earlier` to `self`; zero if `self` is smaller.
            #[must_use]
            pub const fn since(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

counter!(
    /// A Raft term.
    Term
);
counter!(
    /// The index of a Raft entry; the first is 1.
    LogIndex
);
counter!(
    /// The number of a committed event; the first is 1. Only a jump leaves a gap.
    Offset
);
counter!(
    /// The number that a producer gives an event; the first is 1 and there are no gaps.
    Sequence
);
counter!(
    /// A producer: the index of the first `open_producer` entry with its name.
    ProducerId
);

/// An accepted loss raises the node's term by this much. The node may have used some of these terms and forgotten it. And each leader that
/// the loss has made possible gets a term far above its last entry, so it knows that the offsets must jump.
pub const TERMS_SKIPPED: u64 = 1_000_000;

/// A node of the cluster, 1 to 65,535. Only encodings use zero, for 'no node'.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u16);

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl TryFrom<u64> for NodeId {
    type Error = std::num::TryFromIntError;

    fn try_from(id: u64) -> Result<Self, Self::Error> {
        id.try_into().map(Self)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl NodeId {
    /// Encodes an optional node; zero means none.
    #[must_use]
    pub const fn to_wire(node: Option<Self>) -> u16 {
        match node {
            Some(id) => id.0,
            None => 0,
        }
    }

    /// Decodes an optional node; zero means none.
    #[must_use]
    pub const fn from_wire(raw: u16) -> Option<Self> {
        if raw == 0 { None } else { Some(Self(raw)) }
    }
}

/// A Raft group. There is only one now; the field allows several groups on a node later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct GroupId(pub u16);

/// How often a producer's name was opened. The cluster rejects events of an older epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Epoch(pub u32);

/// Identifies one entry of the log. Ordered by term, then index, as Raft compares logs (Raft paper, section 5.4.1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EntryId {
    /// Term of the leader that created the entry.
    pub term: Term,
    /// Its index in the log.
    pub index: LogIndex,
}

impl EntryId {
    /// Before the first entry.
    pub const ZERO: Self = Self { term: Term::ZERO, index: LogIndex::ZERO };

    /// An id from its parts.
    #[must_use]
    pub const fn new(term: Term, index: LogIndex) -> Self {
        Self { term, index }
    }
}

impl fmt::Debug for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@t{}", self.index, self.term)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {} of term {}", self.index, self.term)
    }
}

macro_rules! wide_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u128);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }
    };
}

wide_id!(
    /// A cluster. `tercet format` computes it from the cluster's name, token and node ids, so nodes can be formatted
    /// independently. When the cluster first starts, the second half of the id for clients becomes random.
    ClusterId
);

impl ClusterId {
    /// Replaces the low 64 bits with `random`. This turns the id in the data directories into the id for clients.
    #[must_use]
    pub const fn with_random_half(self, random: u64) -> Self {
        Self(self.0 >> 64 << 64 | random as u128)
    }

    /// Whether one id can be the other one, before or after [`with_random_half`](Self::with_random_half).
    #[must_use]
    pub const fn has_same_origin(self, other: Self) -> bool {
        self.0 >> 64 == other.0 >> 64
    }
}

wide_id!(
    /// Identifies one `tercet format` of a data directory. A reformatted node has a new one. Zero: not known.
    Incarnation
);

/// One start of a node. The data directory counts the starts and stores a random nonce for each. Peers remember the
/// latest, and so detect a directory that was restored from an older copy.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct StartId {
    /// Number of the start, from 1. Zero: not known.
    pub count: u64,
    /// Random number that distinguishes two starts with the same count.
    pub nonce: u64,
}

impl StartId {
    /// Whether the directory with this start lacks `seen`, the start that a peer remembers.
    #[must_use]
    pub const fn is_rolled_back(self, seen: Self) -> bool {
        self.count < seen.count || (self.count == seen.count && self.nonce != seen.nonce)
    }
}
