//! Previous backups that an update keeps.
//!
//! An update applies the cluster's rules for kept topics to the backup. After a mistaken `tercet topic keep --stop`, it would delete the
//! last copy of the kept events. So the old backup stays in the manifest as `previous-N` until `--prune`, if a rule was stopped or
//! shortened, or archived events were given up. The rules record the index of such a *change*, so no events are compared.
//!
//! Events from between the old backup and the change are only in the log of the next backup. So that one stays too, once retention
//! shortens the log.

use std::path::PathBuf;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::ArchiveRules;

use super::manifest::Manifest;
use super::names::parse_previous_name;
use super::old::Extent;
use super::store::Listing;

#[derive(Debug)]
pub struct PreviousBackup {
    pub(super) number: u32,
    pub address: PathBuf,
    /// It is known to lack an object.
    pub is_damaged: bool,
}

/// A number that neither a previous backup nor a file has.
pub(super) fn next_number(manifest: &Manifest, listing: &Listing) -> u32 {
    let listed = listing.keys().filter_map(|key| parse_previous_name(key));
    listed.chain(manifest.previous.keys().copied()).max().map_or(1, |last| last.saturating_add(1))
}

/// Whether the old backup can have events that a new one lacks because of a change. The new one has these rules, and its log begins at
/// `first_offset`. The changes up to `covered` need no further backup.
pub(super) fn has_removed_events(
    old: &Extent,
    rules: &ArchiveRules,
    first_offset: Offset,
    covered: LogIndex,
) -> bool {
    let history = rules.history_or_worst_case();
    let change = history.shortened.max(history.given_up);
    let loses_log_of_change =
        change > covered && change >= old.first_index && first_offset > old.first_offset;
    change > old.last_index || loses_log_of_change
}
