//! Erases events, so that no reader gets their data, and reports whether their bytes are gone.
//!
//! An erasure is a record in the cluster's rules. Each node hides the matching events and their copies from its readers, and the bytes go
//! with the trim. But tables apply every event, so that all nodes stay equal. So [`erase`] also deletes the rows and timers that have the
//! data, and then repeats the erasure, which covers these deletes too.

mod found;
mod rows;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

pub use self::found::{Found, visit_events};
pub use self::rows::Rows;
use tercet_client::{ArchiveChange, ArchiveReport, ArchiveState, Cluster, Error};
use tercet_core::base::ids::Offset;
use tercet_core::entry::{Erasure, LATER_PREFIX, NEVER, validate_topic};
use tercet_core::protocol::erased::Erased;

/// Programs can write rows again while they are deleted.
const ROUNDS_MAX: usize = 8;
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
    fn store_other_keys(&self, cluster: &Cluster, rows: &Rows) -> Result<(), Error> {
        let Erased::Key(key) = self.erased else { return Ok(()) };
        let mut others = rows.rows.iter().filter(|row| row.key != key);
        others.try_for_each(|row| self.store(cluster, Erased::Key(&row.key)))
    }

    fn store(&self, cluster: &Cluster, erased: Erased<'_>) -> Result<(), Error> {
        cluster.change_archive(ArchiveChange::erase(erased.hash(self.topic)))
    }
}

/// Stores the erasure, and deletes the rows and timers with its data. `linked` has the offsets of copies that the nodes can't recognize.
pub fn erase(cluster: &Cluster, target: Target<'_>, mut linked: BTreeSet<Offset>) -> Result<(), Error> {
    // If this program is killed after an erasure, the next one finds no links. So the linked rows go first.
    if matches!(target.erased, Erased::Offset(_)) && !linked.is_empty() {
        Rows::find(cluster, target, &linked, NEVER)?.delete(cluster, target)?;
    }
    let mut unerased = linked.clone();
    for _ in 0..ROUNDS_MAX {
        // An erasure hides the links to later copies, so those go first. And the target's erasure is complete last.
        unerased.iter().rev().try_for_each(|offset| target.store(cluster, Erased::Offset(*offset)))?;
        target.store(cluster, target.erased)?;
        let Some(erasure) = target.find_erasure(&cluster.archive_state()?) else { return Ok(()) };
        let rows = Rows::find(cluster, target, &linked, erasure.before)?;
        // The first erasure of a row is for a kill, and the second one covers its delete.
        target.store_other_keys(cluster, &rows)?;
        rows.delete(cluster, target)?;
        target.store_other_keys(cluster, &rows)?;
        // A timer may have fired since the erasure was stored.
        unerased = &found::find_timer_links(cluster, target, &linked)? - &linked;
        if rows.is_empty() && unerased.is_empty() && !found::has_fired_since(cluster, target, erasure.before)?
        {
            return Ok(());
        }
        linked.extend(&unerased);
    }
    let text =
        "programs write such rows or timers again and again; stop them, and repeat the command".to_owned();
    Err(Error::conflict(text))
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

/// The members whose files may have bytes of the target's events. `rows` are the current ones with that data.
pub fn list_holders(state: &ArchiveState, erasure: Option<Erasure>, rows: &Rows) -> Vec<u16> {
    list_members(state, |report| match erasure {
        // Each snapshot has the rows, and snapshots are in the log.
        _ if !rows.is_empty() => true,
        Some(erasure) => !report.is_clean_of(&erasure),
        None => may_have_hidden_copies(state),
    })
}

/// Whether files can have events that no search finds, because retention has deleted them or another erasure hides them. Only an event's
/// own erasure rules that out.
pub fn may_have_hidden_copies(state: &ArchiveState) -> bool {
    state.log_start > Offset(1) || state.rules.newest_erasure().is_some()
}
