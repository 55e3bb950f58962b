//! Erases events, so that no reader gets their data, and reports whether their bytes are gone.
//!
//! An erasure is a record in the cluster's rules. Each node hides the matching events and their copies from its readers, and the bytes go
//! with the trim. The leader deletes the rows and timers that it covers. But those deletes have the keys, and follow the erasure. So
//! [`erase`] deletes the rows first.

mod found;
mod rows;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

pub use self::found::{Found, visit_events};
pub use self::rows::Rows;
use tercet_client::{ArchiveChange, ArchiveReport, ArchiveState, Cluster, Error};
use tercet_core::base::ids::Offset;
use tercet_core::entry::{Erasure, LATER_PREFIX, validate_topic};
use tercet_core::protocol::erased::Erased;

/// How the bytes of erased events can leave a log that keeps all other events.
pub const TRIM_ADVICE: &str = "to remove them and keep all other events, run `tercet topic keep '*' --forever`, then set \
    log.retention_age on all nodes, and restart them one by one";
const REPORT_INTERVAL: Duration = Duration::from_millis(20);

/// The events that a user names.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub topic: &'a str,
    pub erased: Erased<'a>,
}

impl Target<'_> {
    /// The table in which the topic's delayed events wait. `None`: the topic can have no timers.
    fn timer_table(&self) -> Option<String> {
        let table = format!("{LATER_PREFIX}{}", self.topic);
        (validate_topic(&table).is_ok() && !self.topic.starts_with(LATER_PREFIX)).then_some(table)
    }

    /// The cluster's erasure for this target.
    pub fn find_erasure(&self, state: &ArchiveState) -> Option<Erasure> {
        let selector = self.erased.hash(self.topic).selector;
        let erasure = state.rules.erasures.iter().find(|erasure| erasure.selector == selector).copied();
        // An offset names one event. An erasure from before that event says nothing about it.
        erasure.filter(|erasure| !matches!(self.erased, Erased::Offset(offset) if offset >= erasure.before))
    }

    /// Erases the events of the rows that belong to the target's key, but have another one.
    fn store_other_keys(&self, cluster: &Cluster, keys: &BTreeSet<Vec<u8>>) -> Result<(), Error> {
        let Erased::Key(own) = self.erased else { return Ok(()) };
        keys.iter().filter(|key| *key != own).try_for_each(|key| self.store(cluster, Erased::Key(key)))
    }

    fn store(&self, cluster: &Cluster, erased: Erased<'_>) -> Result<(), Error> {
        cluster.change_archive(ArchiveChange::erase(erased.hash(self.topic)))
    }
}

/// Deletes the rows and timers with the target's data, and stores the erasure. `linked` has the offsets of copies that the nodes can't
/// recognize.
pub fn erase(cluster: &Cluster, target: Target<'_>, mut linked: BTreeSet<Offset>) -> Result<(), Error> {
    let rows = Rows::find(cluster, target, &linked)?;
    let mut keys = BTreeSet::from_iter(rows.rows.iter().map(|row| row.key.clone()));
    // The first erasure of such a row is for a kill, and the second one covers its delete.
    target.store_other_keys(cluster, &keys)?;
    rows.delete(cluster, target)?;
    found::visit_parts(cluster, target, |key, _| _ = keys.insert(key.to_vec()))?;
    target.store_other_keys(cluster, &keys)?;
    // A timer may have fired since the caller's search.
    linked.extend(found::find_timer_links(cluster, target, &linked)?);
    // An erasure hides the links to later copies, so those go first. And the target's erasure is complete last.
    linked.iter().rev().try_for_each(|offset| target.store(cluster, Erased::Offset(*offset)))?;
    target.store(cluster, target.erased)
}

/// The members that have not reported that they apply the target's erasure.
pub fn list_unapplied(cluster: &Cluster, target: Target<'_>) -> Result<Vec<u16>, Error> {
    let state = cluster.archive_state()?;
    // The rules drop an erasure only when it is complete.
    let since = target.find_erasure(&state).map(|erasure| erasure.since).unwrap_or_default();
    Ok(list_members(&state, |report| report.rules_index < since))
}

/// Waits until all members apply the target's erasure, for at most the cluster's timeout. Returns the other members.
pub fn wait_for_members(cluster: &Cluster, target: Target<'_>) -> Result<Vec<u16>, Error> {
    let started = Instant::now();
    loop {
        let missing = list_unapplied(cluster, target)?;
        if missing.is_empty() || started.elapsed() >= cluster.timeout {
            return Ok(missing);
        }
        std::thread::sleep(REPORT_INTERVAL);
    }
}

/// A member without a recent report has the default one, in which all numbers are zero.
fn list_members(state: &ArchiveState, is_chosen: impl Fn(&ArchiveReport) -> bool) -> Vec<u16> {
    state.members.iter().filter(|member| is_chosen(&member.report)).map(|member| member.node.0).collect()
}

/// The members whose files may have bytes of the target's events.
pub fn list_holders(state: &ArchiveState, erasure: Option<Erasure>) -> Vec<u16> {
    list_members(state, |report| match erasure {
        Some(erasure) => !report.is_clean_of(&erasure),
        None => may_have_hidden_copies(state),
    })
}

/// Whether files can have events that no search finds, because retention has deleted them or another erasure hides them. Only an event's
/// own erasure rules that out.
pub fn may_have_hidden_copies(state: &ArchiveState) -> bool {
    state.log_start > Offset(1) || state.rules.newest_erasure().is_some()
}
