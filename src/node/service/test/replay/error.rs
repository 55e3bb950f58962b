//! Why a replay fails.

use std::fmt;

use tercet_client::Error;

use crate::service::test::output::ServiceOutput;

/// Why [`ServiceTest::replay`](crate::service::ServiceTest::replay) has failed. `Debug` prints the same line as `Display`, because tests show it.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The service has computed another output than the log has.
    #[error("{0}")]
    Difference(Box<Difference>),
    /// The log lacks a snapshot or events that the range needs.
    #[error(
        "the range is too old: this log can be replayed from offset {earliest} on; begin there, or use an older backup"
    )]
    #[non_exhaustive]
    TooOld {
        /// The first event that can be replayed.
        earliest: u64,
    },
    /// The range goes beyond the log.
    #[error("the range is too new: this log ends at offset {last}")]
    #[non_exhaustive]
    TooNew {
        /// The last offset of the log.
        last: u64,
    },
    /// `load` has failed, or the service has panicked.
    #[error("{0}")]
    Stopped(String),
    /// The log can't be read or has no such service, or the range is reversed.
    #[error("{0}")]
    Unusable(String),
    /// The cluster doesn't answer, or refuses the client.
    #[error(transparent)]
    Cluster(#[from] Error),
}

impl fmt::Debug for ReplayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The first output of a replay that differs from the log.
///
/// The log doesn't record which event has caused an output. If the service lacks an output, its timestamp shows only the event's entry.
/// The cause is then an event from [`first_offset`](Self::first_offset) to [`offset`](Self::offset).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Difference {
    /// The offset of the event whose outputs differ.
    pub offset: u64,
    /// The earliest event whose output can be missing.
    pub first_offset: u64,
    /// That event at `offset`, unless it is erased.
    pub event: Option<ServiceOutput>,
    /// The output of the replay, with the offset zero. `None`: there is none, or it is hidden.
    pub computed: Option<ServiceOutput>,
    /// The output in the log. `None`: there is none, or it is hidden.
    pub stored: Option<ServiceOutput>,
    /// An event that the outputs can quote is erased, or an output. So the three fields above are empty.
    pub is_erased: bool,
    pub(super) text: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
