//! Module `stream`: the state machine behind the log, for producers and subscribers. It is deterministic: it uses no
//! clock, no random numbers, no I/O, and never the order of a hash map. The same entries give the same state on every node.
//!
//! ```text
//!                  classify, stage            note_appended                 apply
//! client's event ───────────────▶ staged ───────────────▶ overlay ───────────────▶ table
//!                                (the batch being filled) (appended, uncommitted)   (committed)
//!                                      └── drop_overlay ──┘
//! ```
//!
//! - [`Producers`] deduplicates events, so that each is in the log exactly once (rule 14). The *table* contains the
//!   committed state. The *overlay* contains the changes by entries that the leader has appended but not committed.
//! - A consumer is a producer with a position, which moves together with its events. The position of a service moves with its
//!   saved state.
//! - The table and the overlay also have the ids of recent events.
//! - [`ClockSteps`] has the places where the times of events go backward.
//! - [`TermStarts`] has the places where the latest terms begin.
//! - [`TopicFilter`] selects topics for a subscriber.
//! - [`ClientPermissions`] says which topics and producers a client may use.
//! - [`Cursor`] is the position of a subscriber in the committed events.

mod clock_steps;
mod consumer_state;
mod cursor;
mod groups;
mod ids;
mod late_parts;
mod log_state;
mod overlay;
mod permissions;
mod producer_table;
mod producers;
mod runs;
mod state;
mod sums;
mod term_starts;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_cursor;
#[cfg(test)]
mod tests_kit;
#[cfg(test)]
mod tests_model;
#[cfg(test)]
mod tests_state;

pub use clock_steps::{ClockStep, ClockSteps, StepQuestion};
pub use consumer_state::{ConsumerState, SavedState};
pub use cursor::{Cursor, Matches};
pub use ids::{FullPool, HashedId, IdKey, IdUsage, LargeTopic, Original, TopicIds, id_key};
pub use permissions::{ClientPermissions, Clients};
pub use producer_table::{BrokenRule, DispensableCounts, EXPIRED_PER_ENTRY_MAX};
pub use producers::{
    Admit, Applied, ApplyError, KnownProducer, OpenError, OpenPlan, Opened, Producers, StoredService,
    TABLES_NAME,
};
pub use state::{LAYOUTS, StateError};
pub use term_starts::{TermStart, TermStarts};
