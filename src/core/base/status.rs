//! What a node's status says besides the state of Raft: numbers and texts.
//!
//! The numbers are counters with names. [`NodeMetrics`] and [`PeerMetrics`] have a field for each row of `counter_table.rs` that has a type.

use super::counter_table::counter_table;

trait FromCounter {
    fn from_counter(value: u64) -> Self;
}

impl FromCounter for u64 {
    fn from_counter(value: u64) -> Self {
        value
    }
}

impl FromCounter for bool {
    fn from_counter(value: u64) -> Self {
        value != 0
    }
}

impl FromCounter for i64 {
    fn from_counter(value: u64) -> Self {
        value.cast_signed()
    }
}

/// For a reader that must distinguish a missing counter from zero.
impl<T: FromCounter> FromCounter for Option<T> {
    fn from_counter(value: u64) -> Self {
        Some(T::from_counter(value))
    }
}

macro_rules! define_metrics {
    ($metrics:ident: $($group:ident { $($field:ident $(: $type:ty)? = $name:literal,)* })*) => {
        /// The values of counters. A counter that the node doesn't report has the default value of its type.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct $metrics {
            $($($(pub $field: $type,)?)*)*
        }

        impl $metrics {
            /// Ignores a counter without a field.
            // Each row has an arm, so two rows with the same name don't compile.
            #[deny(unreachable_patterns)]
            pub fn set(&mut self, name: &str, value: u64) {
                match name {
                    $($($name => { $(self.$field = <$type>::from_counter(value);)? })*)*
                    _ => {}
                }
            }
        }
    };
}

counter_table!(define_metrics);

/// The numbers are those on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TextKind {
    ServiceName = 1,
    ServiceVersion = 2,
    ServiceProblem = 3,
    TablesProblem = 4,
    /// Why a file of `[security]` can't be used.
    SecurityProblem = 5,
    /// The address of the last client without TLS.
    PlaintextClient = 6,
    PlaintextPeer = 7,
}

impl TextKind {
    pub const ALL: [Self; 7] = [
        Self::ServiceName,
        Self::ServiceVersion,
        Self::ServiceProblem,
        Self::TablesProblem,
        Self::SecurityProblem,
        Self::PlaintextClient,
        Self::PlaintextPeer,
    ];
}

/// A status has at most one text of each kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatusText {
    pub kind: TextKind,
    /// For a connection without TLS: when it was last open. Otherwise zero.
    pub unix_seconds: u64,
    pub text: String,
}

impl StatusText {
    /// `None`: the text is empty.
    pub fn new(kind: TextKind, text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self { kind, unix_seconds: 0, text: text.to_owned() })
    }
}
