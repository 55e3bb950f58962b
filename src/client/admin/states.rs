//! Finds the table in which a consumer keeps its state.
//!
//! A reset or a deletion changes the consumer's position, but not that table. So the rows can disagree with the position, and both calls
//! warn of this. The library makes the warnings, so that programs get them as well as the commands.

use crate::base::shell::last_argument;
use crate::client::admin::Admin;
#[cfg(feature = "cli")]
use crate::client::cluster::Cluster;
use crate::entry::consumer_of;

/// Where a consumer keeps its state.
pub(crate) enum StateTable {
    Named(String),
    /// The cluster has not answered, or the client's permissions can hide the table.
    Unknown,
    Absent,
}

impl StateTable {
    /// The warning after a reset or a deletion. `effect` says what is now wrong with the rows.
    pub(in super::super) fn explain_unchanged(&self, effect: &str) -> Option<String> {
        match self {
            Self::Named(table) => Some(format!(
                "the consumer's state in the table '{table}' stays as it is, so {effect}; see `tercet table list {}`",
                last_argument(table)
            )),
            Self::Unknown => Some(
                "this client can't see whether the consumer has a state in a table. If so, that state stays as it is; an \
                 administrator can check with `tercet table list`"
                    .to_owned(),
            ),
            Self::Absent => None,
        }
    }
}

impl Admin {
    /// `name` can also be that of a partition.
    pub(in super::super) fn find_state(&mut self, name: &str) -> StateTable {
        match self.find_state_table(consumer_of(name)) {
            Ok(Some(table)) => StateTable::Named(table),
            Ok(None) if self.may_read_all() => StateTable::Absent,
            Ok(None) | Err(_) => StateTable::Unknown,
        }
    }
}

#[cfg(feature = "cli")]
impl Cluster {
    pub(crate) fn find_state(&self, name: &str) -> StateTable {
        Admin::new(self).map_or(StateTable::Unknown, |mut admin| admin.find_state(name))
    }
}
