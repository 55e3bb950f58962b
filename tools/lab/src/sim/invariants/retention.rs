//! A log starts only where a committed trim says, and a trim deletes only what the largest settings of the leader and the
//! connected voters allow (decision 0027). A log that was restored from a checkpoint may start later. This is not checked
//! here.

use std::collections::BTreeMap;

use super::{End, Invariant, View};
use tercet::agent::batcher::{RetentionSettings, SEGMENTS_BESIDE_TRIM_MAX};
use tercet::base::ids::{EntryId, LogIndex, NodeId};
use tercet::entry::{Entry, EntryKind, LogStart};

pub(super) struct Retention {
    settings: [RetentionSettings; 2],
    /// For each trim entry the settings in force when it was appended.
    in_force: BTreeMap<EntryId, RetentionSettings>,
    /// For each node when it was last seen: its start, its truncations and restores in this start, and the last entry
    /// before its log.
    known: BTreeMap<NodeId, (u64, u64, LogIndex)>,
    /// The last entries before all logs, each with the lowest applied index that was seen with it.
    bases: BTreeMap<LogIndex, (NodeId, LogIndex)>,
}

/// The position of an entry in a log that has all entries.
const fn place(index: LogIndex) -> usize {
    index.0 as usize - 1
}

impl Retention {
    pub(super) const fn new(settings: [RetentionSettings; 2]) -> Self {
        Self { settings, in_force: BTreeMap::new(), known: BTreeMap::new(), bases: BTreeMap::new() }
    }

    /// The settings that keep entries which the trim deletes.
    fn find_violated(&self, log: &[Entry], trim: &Entry, log_start: LogStart) -> Option<RetentionSettings> {
        let kept = &log[place(log_start.index)..place(trim.index())];
        let kept_bytes: u64 = kept.iter().map(|entry| entry.len_bytes() as u64).sum();
        let deleted = &log[..place(log_start.index)];
        let last_event = deleted.iter().rev().find(|entry| entry.header().event_count > 0);
        let age_ns = last_event
            .map_or(u64::MAX, |entry| trim.header().log_time_ns.saturating_sub(entry.header().log_time_ns));
        let allow = |settings: &RetentionSettings| {
            settings.bytes.is_some_and(|keep| kept_bytes >= keep)
                || settings.age_ns.is_some_and(|keep_ns| age_ns > keep_ns)
        };
        // A leader that dies at once is not seen with its trim.
        let Some(in_force) = self.in_force.get(&trim.id()) else {
            return (!self.settings.iter().any(allow)).then_some(self.settings[0]);
        };
        (!allow(in_force)).then_some(*in_force)
    }
}

impl Invariant for Retention {
    fn name(&self) -> &'static str {
        "retention keeps what the settings say"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let base = view.raft.log().base().index;
        let applied = view.applied.0;
        if let Some((id, in_force)) = view.trim {
            self.in_force.entry(id).or_insert(in_force);
        }
        let segments = view.holdings.segments_beside_trim;
        if segments > SEGMENTS_BESIDE_TRIM_MAX {
            return Err(format!("node {} keeps its trimmed files beside {segments} new segments", view.node));
        }
        if view.holdings.is_trim_paused_on_full_disk {
            return Err(format!("node {} keeps its trimmed files on a full disk", view.node));
        }
        let keeps_all = |settings: &RetentionSettings| settings.bytes.is_none() && settings.age_ns.is_none();
        if base > LogIndex::ZERO && self.settings.iter().all(keeps_all) {
            return Err(format!("retention is off, but node {}'s log starts after {base}", view.node));
        }
        let cuts = view.raft.log_generation();
        let before = self.known.insert(view.node, (view.start_count, cuts, base));
        let (start_count, cuts_before, base_before) = before.unwrap_or_default();
        // A start may use an older checkpoint, or one whose installation was interrupted.
        if start_count != view.start_count || base == base_before {
            return Ok(());
        }
        if base < base_before {
            return Err(format!(
                "node {}'s log started after {base_before}, and now starts after {base}",
                view.node
            ));
        }
        // Restored from a checkpoint.
        if cuts != cuts_before {
            return Ok(());
        }
        let least = self.bases.entry(base).or_insert((view.node, applied));
        if applied < least.1 {
            *least = (view.node, applied);
        }
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let log = end.log();
        let mut begins = LogIndex::ZERO;
        let mut trims = BTreeMap::new();
        for entry in log.iter().filter(|entry| entry.header().kind == EntryKind::Trim) {
            let log_start = entry.view().trim().map_err(|error| format!("{entry:?}: {error}"))?;
            // An earlier leader has appended the same trim already.
            if log_start.index <= begins {
                continue;
            }
            if log_start.index > entry.index()
                || log_start.offset != log[place(log_start.index)].header().base_offset
            {
                return Err(format!(
                    "the trim {} starts the log at {log_start:?}, where no entry begins",
                    entry.id()
                ));
            }
            if let Some(settings) = self.find_violated(log, entry, log_start) {
                return Err(format!(
                    "the trim {} starts the log at {} (before: {begins}), which the settings in force don't allow: {settings:?}",
                    entry.id(),
                    log_start.index
                ));
            }
            begins = log_start.index;
            trims.entry(log_start.index.prev()).or_insert_with(|| entry.index());
        }
        for (base, (node, applied)) in &self.bases {
            if trims.get(base).is_none_or(|trim| trim > applied) {
                return Err(format!(
                    "node {node}'s log started after {base} when it had applied {applied}, but no trim up to there allows it"
                ));
            }
        }
        Ok(())
    }
}
