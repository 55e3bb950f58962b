//! Checks that a cluster continues the history of the backup that an update replaces.
//!
//! A cluster that has lost events, or was started from an older copy, keeps its id and uses the same offsets again. An update would
//! then delete the last copy of the lost events, and mix the old archive with the new events.
//!
//! If the cluster's log still has the index of the backup's last entry, the check compares the chain values there. Otherwise it
//! compares the first recorded entry of that entry's term in both histories: its term, index and chain value. Checkpoints remember
//! these. That is enough, because histories can part only where a term begins.
//!
//! The cluster doesn't know very old terms, or those from before cluster version 9. Then only the kept events can be compared. All
//! events after a loss differ, so the end is enough: the cluster must have the backup's last kept event, and no further one up to the
//! backup's last offset.
//!
//! The check reads the old backup and the cluster, and changes neither. `update.rs` replaces the backup.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::archive::{ARCHIVE_NAME, Archive, FileHeader, KeepFilter, visit_runs};
use crate::base::ids::{GroupId, LogIndex, Offset};
use crate::cli::terminal::exit::{FAILED, Failure};
use crate::cli::terminal::output::print_stderr;
use crate::client::{ArchiveState, LogSource, PieceRequest};
use crate::entry::{ArchiveRules, Entry, NEVER, Span};
use crate::log::layout::group_dir;
use crate::log::{self, Checkpoint, Disk, RealDisk};
use crate::node::{Lineage, NodeFailure, log_options, open_archive, visit_archive};
use crate::{Cluster, Error};

/// Identifies an event. Another history can use the same offset, but has written its event at another time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct EventStamp {
    offset: Offset,
    written_unix_ns: u64,
}

/// The end of a backup, counting only the events that the given rules keep.
struct KeptEnd {
    /// The last event that the rules keep.
    last: Option<EventStamp>,
    /// The offsets from `last` on, without the gaps of the backup. In these spans, the backup has each kept event.
    complete: Vec<Span>,
}

impl KeptEnd {
    /// Skips damaged parts of the backup, because the update repairs them.
    fn read(dir: &Path, rules: &ArchiveRules) -> Result<Self, NodeFailure> {
        let names = RealDisk.list(&group_dir(dir, GroupId(0)).join(ARCHIVE_NAME)).unwrap_or_default();
        let headers = Vec::from_iter(names.iter().filter_map(|name| FileHeader::from_name(name)));
        // With the index of the newest file, the archive also reads the files that are from later rules.
        let index = headers.iter().map(|header| header.newest_rules).fold(rules.index, LogIndex::max);
        // Opening and visiting an archive write no file. Damage is recorded only in memory.
        let mut archive = open_archive(RealDisk, dir, ArchiveRules { index, ..rules.clone() }.into())?;
        let in_log = read_log(dir, rules);
        let last = match in_log.last_kept {
            Some(last) => Some(last),
            None => find_last_archived(&mut archive, headers)?,
        };
        let first = last.map_or(rules.first_offset(), |last| last.offset);
        // The backup lacks what neither its archive nor its log has. The archive's last gap has no end, so `complete` ends with the backup.
        let gaps = Vec::from_iter(archive.gaps().iter().flat_map(|gap| gap.without([in_log.comparable])));
        Ok(Self { last, complete: Span::new(first, NEVER).without(gaps) })
    }
}

/// The events in the log of a backup.
struct LogSummary {
    /// The offsets that can be compared with the cluster.
    comparable: Span,
    last_kept: Option<EventStamp>,
}

fn read_log(dir: &Path, rules: &ArchiveRules) -> LogSummary {
    let forgotten = rules.history_or_worst_case().forgotten;
    let mut keep_filter = KeepFilter::new(Arc::new(rules.clone()));
    let mut first = None;
    let mut next = Offset::ZERO;
    let mut last = None;
    // After damage, the earlier entries still count.
    let _ = log::read_entries(&RealDisk, dir, &log_options(), &mut |entry, _| {
        let header = entry.header();
        // The rules no longer list some erasures up to the index `forgotten`. The cluster may have erased events of earlier entries, so
        // those entries can't be compared.
        if header.index < forgotten {
            return;
        }
        first.get_or_insert(header.base_offset);
        next = header.next_offset();
        let Ok(events) = entry.events() else { return };
        // With `LogIndex::ZERO`, the filter applies all erasures.
        let kept = events.iter().filter(|(offset, event)| keep_filter.keeps(*offset, event, LogIndex::ZERO));
        if let Some((offset, _)) = kept.last() {
            last = Some(EventStamp { offset, written_unix_ns: header.timestamp_unix_ns });
        }
    });
    LogSummary { comparable: Span::new(first.unwrap_or(next), next), last_kept: last }
}

fn find_last_archived(
    archive: &mut Archive<RealDisk>,
    mut headers: Vec<FileHeader>,
) -> Result<Option<EventStamp>, NodeFailure> {
    headers.retain(FileHeader::has_events);
    headers.sort_by_key(|header| header.next_offset);
    let mut last = None;
    while let Some(header) = headers.pop().filter(|_| last.is_none()) {
        visit_archive(archive, header.span(), |archived| {
            last = Some(EventStamp { offset: archived.offset, written_unix_ns: archived.written_unix_ns });
        })?;
    }
    Ok(last)
}

/// The parts before the log's start that no member has. The backup may have their last copy.
fn find_common_gaps(state: &ArchiveState) -> Vec<Span> {
    let mut common = vec![Span::new(Offset(1), state.log_start)];
    // A member whose rules have the index zero has reported no archive.
    for member in state.members.iter().filter(|member| member.report.rules_index > LogIndex::ZERO) {
        let clip = |span: Span| member.report.gaps.iter().map(move |gap| gap.clip(span));
        common = common.into_iter().flat_map(clip).filter(|span| !span.is_empty()).collect();
    }
    common
}

/// How the cluster's archive differs from the end of a backup.
enum Difference {
    /// The cluster has another event at this offset.
    Other(Offset),
    /// The cluster lacks the backup's last kept event. Later rules may have removed it.
    Missing(EventStamp),
}

/// Reads the cluster's archive where the end of the backup is complete. The only kept event there must be `end.last`.
fn compare(end: &KeptEnd, state: &ArchiveState, source: &mut LogSource) -> Result<Option<Difference>, Error> {
    let mut keep_filter = KeepFilter::new(Arc::new(state.rules.clone()));
    let common_gaps = find_common_gaps(state);
    let mut newest = state.rules.clone();
    let mut next = Offset(1);
    loop {
        let rest = Span::new(next.max(newest.first_offset()), state.log_start);
        let parts = end.complete.iter().flat_map(|part| part.clip(rest).without(common_gaps.iter().copied()));
        let Some(span) = parts.flat_map(|part| part.without(newest.lost.iter().copied())).next() else {
            return Ok(None);
        };
        let Some(piece) = source.read_archive(PieceRequest { rules_index: newest.index, span })? else {
            // The cluster's rules have changed. A node sends events only to a request that names its current rules.
            // The filter keeps the old rules, because `end` was computed with them.
            newest = source.read_rules()?;
            continue;
        };

        let mut events = Vec::new();
        let visited = visit_runs(&piece.runs, |archived| {
            // With `LogIndex::ZERO`, the filter applies all erasures.
            if keep_filter.keeps(archived.offset, &archived.event, LogIndex::ZERO) {
                events
                    .push(EventStamp { offset: archived.offset, written_unix_ns: archived.written_unix_ns });
            }
        });
        visited.map_err(|error| Error::BadCopy { text: error.to_string() })?;

        if let Some(other) = events.iter().find(|event| Some(**event) != end.last) {
            return Ok(Some(Difference::Other(other.offset)));
        }
        if let Some(last) = end.last.filter(|last| piece.span.contains(last.offset) && events.is_empty()) {
            return Ok(Some(Difference::Missing(last)));
        }
        next = piece.span.next;
    }
}

#[derive(Clone, Copy)]
struct LastEntry {
    index: LogIndex,
    chain: u64,
}

/// The state of the check during one attempt to copy the log.
pub(super) struct HistoryCheck {
    /// The directory of the old backup.
    dir: PathBuf,
    /// The last entry of the old backup. `None`: the log of the backup is damaged.
    last: Option<LastEntry>,
    /// Whether the entry `last` is a part of the cluster's history. `None`: no comparison has decided this so far.
    is_continued: Option<bool>,
}

impl HistoryCheck {
    /// Reads the backup's last entry. Fails if that entry is after `end`, the cluster's commit index.
    pub(super) fn begin(dir: &Path, end: LogIndex) -> Result<Self, Failure> {
        let last = log::read_last_entry(&RealDisk, dir, &log_options()).ok();
        let last = last.map(|log::ChainedId { id, chain }| LastEntry { index: id.index, chain });
        let check = Self { dir: dir.to_owned(), last, is_continued: None };
        match last.filter(|last| last.index > end) {
            Some(LastEntry { index, .. }) => Err(check.refuse(&format!("lacks its entry at index {index}"))),
            None => Ok(check),
        }
    }

    /// Call this if the cluster's log is trimmed, and begins with the entry `first`.
    pub(super) fn compare_terms(&mut self, first: &Entry, of_cluster: &Checkpoint) {
        // If the cluster's log still has the backup's last index, `check_entry` decides.
        let Some(last) = self.last.filter(|last| last.index < first.index()) else { return };
        match Lineage::read(&self.dir, last.index) {
            Ok(of_backup) => self.is_continued = Lineage::of_checkpoint(of_cluster).continues(&of_backup),
            Err(_) => self.last = None,
        }
    }

    /// Call this for each entry that the cluster sends.
    pub(super) fn check_entry(&mut self, entry: &Entry) -> Result<(), Failure> {
        let Some(last) = self.last.filter(|last| last.index == entry.index()) else { return Ok(()) };
        self.is_continued = Some(last.chain == entry.chain());
        self.conclude()
    }

    /// Fails if the histories differ, and warns if that is not known. Call this before the backup is replaced.
    pub(super) fn conclude(&self) -> Result<(), Failure> {
        let reason = match (self.last, self.is_continued) {
            (_, Some(true)) => return Ok(()),
            (Some(last), Some(false)) => {
                return Err(self.refuse(&format!("has another entry at index {}", last.index)));
            }
            (Some(_), None) => "the cluster doesn't know its last entry any more",
            (None, _) => "its log is damaged",
        };
        print_stderr(format_args!(
            "warning: cannot check that the cluster continues the old backup, because {reason}; only kept events were compared"
        ));
        Ok(())
    }

    /// Compares the kept events, unless the logs have shown the same history. Call this after the last entry, if the cluster has rules
    /// for kept topics.
    pub(super) fn check_archive(&self, cluster: &Cluster, source: &mut LogSource) -> Result<(), Failure> {
        if self.is_continued == Some(true) {
            return Ok(());
        }

        // New rules may have removed a missing event. So the event counts as lost only if the rules of the next round keep it too.
        let mut missing = None;
        loop {
            let state = cluster.archive_state()?;
            let end = KeptEnd::read(&self.dir, &state.rules)?;
            if let Some(missing) = missing.filter(|missing| Some(*missing) == end.last) {
                return Err(self.refuse(&format!("lacks its event at offset {}", missing.offset)));
            }
            // The cluster has trimmed the backup's last entry, so in the same history all events of the backup are before the log's start.
            // An event at or after that start shows that the histories differ.
            if let Some(event) =
                end.last.filter(|event| self.last.is_some() && event.offset >= state.log_start)
            {
                return Err(self.refuse(&format!("lacks its event at offset {}", event.offset)));
            }
            match compare(&end, &state, source)? {
                None => return Ok(()),
                Some(Difference::Missing(last)) => missing = Some(last),
                Some(Difference::Other(offset)) => {
                    return Err(self.refuse(&format!("has another event at offset {offset}")));
                }
            }
        }
    }

    fn refuse(&self, difference: &str) -> Failure {
        let what = format!(
            "{} is not updated, because the cluster {difference}. So the cluster has lost events, or was started from an older copy. \
             Keep this backup, and make a new one with --output",
            self.dir.display()
        );
        Failure::new(FAILED, what)
    }
}
