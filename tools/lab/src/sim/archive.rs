//! What the archives on the disks must have: when the log is trimmed, after each change of their files, and at the end.

use std::path::Path;
use std::sync::Arc;

use super::cluster::Cluster;
use super::coverage::rare;
use super::disk::SimDisk;
use super::invariants::{Archives, End, FilesState, is_erased};
use super::node::{DATA_DIR, GROUP, SimNode};
use super::report::Violation;
use super::workload::event_hash;
use tercet::archive::{ARCHIVE_NAME, Archive, Archived, FileName};
use tercet::backup::{fill_archive, gaps_before, open_archive, visit_archive, write_backup_rules};
use tercet::base::ids::{LogIndex, Offset};
use tercet::entry::{ArchiveRules, Erasure, FOREVER_NS, KeepRule, Keeping, LogHistory, NEVER, Span};
use tercet::lifecycle::NodeFailure;
use tercet::log::Disk;
use tercet::log::layout::group_dir;

/// An archive that advances less in one liveness period has no backlog, or is too slow.
const BACKLOG_EVENTS_MIN: u64 = 10_000;
/// The same for the files that merges remove.
const BACKLOG_FILES_MIN: u64 = 500;

fn open(disk: &SimDisk, rules: &Arc<ArchiveRules>, history: &Arc<LogHistory>) -> Archive<SimDisk> {
    open_archive(disk.clone(), Path::new(DATA_DIR), Arc::clone(rules), history).expect("a copy has no faults")
}

/// The kept events that the node would lack after the worst power loss.
fn find_durable_gaps(node: &SimNode, rules: &Arc<ArchiveRules>, history: &Arc<LogHistory>) -> Vec<Span> {
    let dir = group_dir(Path::new(DATA_DIR), GROUP).join(ARCHIVE_NAME);
    let durable = node.disk.durable_files().into_iter().chain(node.disk.durable_old_names());
    // This runs after each change of a file. Comparing bytes is much cheaper than comparing the components of paths.
    let prefix = dir.join("").into_os_string().into_encoded_bytes();
    let archived = durable.filter(|path| path.as_os_str().as_encoded_bytes().starts_with(&prefix));
    let names = SimDisk::with_empty_files(archived);
    names.create_dir_all(&dir).expect("a new disk has no faults");
    gaps_before(&open(&names, rules, history), NEVER)
}

fn find_overlap(spans: &[Span], gaps: &[Span]) -> Option<Span> {
    spans.iter().flat_map(|span| gaps.iter().map(|gap| gap.clip(*span))).find(|both| !both.is_empty())
}

/// These rules show each event from this offset on that is left in a file.
fn show_all(index: LogIndex, first_offset: Offset) -> Arc<ArchiveRules> {
    let keeping = Keeping { age_ns: FOREVER_NS, first_offset, since: LogIndex::ZERO };
    let rules = vec![KeepRule { pattern: "*".to_owned(), keeping, raised: LogIndex::ZERO }];
    Arc::new(ArchiveRules { index, rules, ..ArchiveRules::default() })
}

/// An event that one of these erasures matches, in any file of a node's archive.
fn find_erased(node: &SimNode, erasures: &[Erasure], history: &Arc<LogHistory>) -> Option<Offset> {
    let mut found = None;
    for path in node.disk.files() {
        let name = path.file_name().and_then(|name| FileName::parse(name.to_str()?));
        let Some(header) = name.map(|name| name.header).filter(|header| header.has_events()) else {
            continue;
        };
        // Beside the others, an overlapped file would not be read.
        let alone = SimDisk::new(0);
        alone.create_dir_all(path.parent().expect("it has one")).expect("a new disk has no faults");
        alone.put(&path, &node.disk.bytes(&path));
        let mut archive = open(&alone, &show_all(header.newest_rules, Offset(1)), history);
        let take = |archived: Archived<'_>| {
            if is_erased(erasures, &archived.event, archived.offset) {
                found = Some(archived.offset);
            }
        };
        visit_archive(&mut archive, header.span(), take, drop).expect("a new disk has no faults");
    }
    found
}

fn find_forgotten(rules: &ArchiveRules) -> LogIndex {
    rules.history_or_worst_case().forgotten
}

impl Cluster {
    /// Checks a node after one of its turns.
    pub(super) fn check_archive(&mut self, place: usize) -> Result<(), Violation> {
        let Some(serving) = self.nodes[place].serving() else { return Ok(()) };
        self.archives.note_history(&serving.batcher.configurations().committed().history);
        let held = self.archives.held.entry(place).or_default();
        held.first_stored = held.first_stored.max(serving.reader.first_stored());
        let committed = serving.batcher.archive_rules();
        let log_start = serving.batcher.log_start_offset();
        // A slow member can get a log that begins after the last trim.
        let log_start = if serving.batcher.raft().is_leader() { log_start } else { self.archives.log_start };
        if committed.index > self.archives.rules.index {
            let configuration = serving.batcher.configurations().committed();
            self.archives.members = configuration.members().map(|member| member.node_id).collect();
            self.follow_rules(Arc::clone(committed))
                .map_err(|what| Violation::new("no member with erased events is forgotten", what))?;
        }
        let trimmed = Span::new(self.archives.log_start, log_start);
        self.archives.log_start = self.archives.log_start.max(log_start);
        if self.archives.rules.index == LogIndex::ZERO {
            return Ok(());
        }
        self.check_copies(trimmed).map_err(|what| Violation::new("kept events are on a majority", what))?;
        self.check_clean(place)
            .map_err(|what| Violation::new("clean archives have no erased event", what))?;
        self.check_files(place).map_err(|what| Violation::new("archives lose no kept event", what))
    }

    /// Checks the members for each erasure whose record these rules have dropped.
    fn follow_rules(&mut self, rules: Arc<ArchiveRules>) -> Result<(), String> {
        let old = std::mem::replace(&mut self.archives.rules, Arc::clone(&rules));
        let Archives { members, erasures, held, history, .. } = &mut self.archives;
        erasures.extend(rules.erasures.iter().filter(|erasure| erasure.since > old.index));
        let has_forgotten = find_forgotten(&rules) > find_forgotten(&old);
        if has_forgotten {
            self.coverage.count(rare::ERASURE_FORGOTTEN);
        }
        let is_dropped =
            |old: &Erasure| rules.erasures.iter().all(|erasure| erasure.selector != old.selector);
        let dropped = Vec::from_iter(old.erasures.iter().copied().filter(is_dropped));
        let Some(before) = dropped.iter().map(|erasure| erasure.before).max() else { return Ok(()) };
        for (place, node) in self.nodes.iter().enumerate() {
            let held = held.entry(place).or_default();
            if !members.contains(&node.id) || !self.adversary.damaged_disks.is_whole(place) {
                // It may have to refuse its files.
                held.spans.clear();
            } else if held.first_stored < before {
                return Err(format!("the log of node {} has events before offset {before}", node.id));
            } else if let Some(offset) = find_erased(node, &dropped, history) {
                return Err(format!("the archive of node {} has the erased event {offset}", node.id));
            }
        }
        Ok(())
    }

    /// Reads the files of a node whenever its report covers further erasures.
    fn check_clean(&mut self, place: usize) -> Result<(), String> {
        let node = &self.nodes[place];
        let Archives { erasures, held, history, .. } = &mut self.archives;
        let serving = node.serving().filter(|_| !erasures.is_empty());
        let report = serving.and_then(|serving| serving.reader.archive().report(Offset::ZERO, Offset::ZERO));
        let clean_index = report.map(|report| report.clean_index).unwrap_or_default();
        let clean_count = erasures.partition_point(|erasure| erasure.since <= clean_index);
        let checked_count = std::mem::replace(&mut held.entry(place).or_default().clean_count, clean_count);
        if clean_count <= checked_count || !self.adversary.damaged_disks.is_whole(place) {
            return Ok(());
        }
        match find_erased(node, &erasures[..clean_count], history) {
            Some(offset) => Err(format!("node {} is clean up to {clean_index}, but has {offset}", node.id)),
            None => Ok(()),
        }
    }

    fn check_copies(&self, trimmed: Span) -> Result<(), String> {
        if trimmed.is_empty() {
            return Ok(());
        }
        // A disk can be lost or damaged after its report.
        let whole =
            self.nodes.iter().enumerate().filter(|(place, _)| self.adversary.damaged_disks.is_whole(*place));
        let gaps: Vec<_> = whole
            .map(|(_, node)| find_durable_gaps(node, &self.archives.rules, &self.archives.history))
            .collect();
        let ends = gaps.iter().flatten().map(|gap| gap.first).chain([trimmed.first]);
        let count = |offset| {
            self.nodes.len() - gaps.iter().filter(|it| it.iter().any(|gap| gap.contains(offset))).count()
        };
        match ends
            .filter(|end| trimmed.contains(*end))
            .find(|end| count(*end) <= usize::from(self.shape.founders / 2))
        {
            Some(offset) => {
                Err(format!("the log begins at {}, but {} disks have {offset}", trimmed.next, count(offset)))
            }
            None => Ok(()),
        }
    }

    fn check_files(&mut self, place: usize) -> Result<(), String> {
        let node = &self.nodes[place];
        let Archives { rules, held, history, .. } = &mut self.archives;
        let Some(reader) = node.serving().map(|serving| &serving.reader) else { return Ok(()) };
        let archive = reader.archive();
        let held = held.entry(place).or_default();
        let disk = (node.incarnation, node.archive_damage);
        let name_count = node.disk.count_names();
        let files = FilesState {
            file_count: archive.file_count(),
            size_bytes: archive.size_bytes(),
            name_count,
            forgotten: find_forgotten(rules),
        };
        if std::mem::replace(&mut held.disk, disk) != disk || !self.adversary.damaged_disks.is_whole(place) {
            held.spans.clear();
            return Ok(());
        }
        if std::mem::replace(&mut held.files, files) == files {
            return Ok(());
        }
        let gaps = find_durable_gaps(node, rules, history);
        if let Some(lost) = find_overlap(&held.spans, &gaps) {
            return Err(format!("node {} had {lost:?}, which a power loss would delete now", node.id));
        }
        held.spans = Span::new(rules.first_offset(), reader.first_stored()).without(gaps.iter().copied());
        let Some(report) = archive.report(Offset::ZERO, Offset::ZERO) else { return Ok(()) };
        let claimed = Span::new(archive.rules().first_offset(), NEVER).without(report.gaps);
        // With thousands of files, the search for gaps takes most of a run's time.
        let own_gaps = if archive.rules() == rules && archive.history() == history {
            gaps
        } else {
            find_durable_gaps(node, archive.rules(), archive.history())
        };
        match find_overlap(&claimed, &own_gaps) {
            Some(unsynced) => Err(format!("node {} reports {unsynced:?}, which is not durable", node.id)),
            None => Ok(()),
        }
    }

    /// A node that lacks kept events, or still has removed ones.
    pub(super) fn find_unfinished_archive(&self) -> Option<String> {
        let node =
            self.nodes.iter().find(|node| !node.has_whole_archive()).filter(|_| self.faulty.is_empty())?;
        let reader = &node.serving()?.reader;
        let report = reader.archive().report(self.archives.log_start, reader.first_stored());
        Some(format!("node {} works on its archive: {report:?}", node.id))
    }

    /// The next offset that the slowest archive copies from its log. `None`: no node has an archive.
    pub(super) fn find_archived_end(&self) -> Option<Offset> {
        let ends = self.nodes.iter().filter_map(|node| node.serving()?.reader.archive().gaps().last());
        ends.map(|open_gap| open_gap.first).min()
    }

    /// Whether the archives have copied many events before `end`, in the period since they were at `before`. Simulated files can
    /// be tiny, and each one needs its flushes. So copying a long log, and then removing its erased events, can outlast a period.
    pub(super) fn has_archived_backlog(&self, before: Option<Offset>, end: Offset) -> bool {
        let Some((before, now)) = before.zip(self.find_archived_end()) else { return false };
        before.0 + BACKLOG_EVENTS_MIN <= now.min(end).0
    }

    /// The files of the archive that has the most.
    pub(super) fn count_archive_files(&self) -> u64 {
        let counts = self.nodes.iter().filter_map(|node| Some(node.serving()?.reader.archive().file_count()));
        counts.max().unwrap_or(0)
    }

    /// Whether the archives have merged many files, in the period since the count was `before`. Each merge of tiny files needs its
    /// flushes too, and the search for erased events comes after the merges.
    pub(super) fn has_merged_backlog(&self, before: u64) -> bool {
        self.count_archive_files() + BACKLOG_FILES_MIN <= before
    }

    /// Adds the archive to a backup. The first node sends it.
    pub(super) fn copy_archive(&self, backup: &SimDisk) -> Result<(), NodeFailure> {
        let Archives { rules, log_start, history, .. } = &self.archives;
        if rules.index == LogIndex::ZERO {
            return Ok(());
        }
        let mut source = open(&self.nodes[0].disk.snapshot(0), rules, history);
        let mut copy = open(backup, rules, history);
        fill_archive(&mut copy, *log_start, |_, request| {
            Ok::<_, NodeFailure>(Some(source.read_piece(request)?))
        })?;
        write_backup_rules(backup, Path::new(DATA_DIR), rules)
    }

    /// Each archive has exactly the events of the log that the last rules keep.
    pub(super) fn check_final_archives(&self, end: &End) -> Result<(), String> {
        let Archives { rules, erasures, log_start, history, .. } = &self.archives;
        let mut kept = Vec::new();
        for events in
            end.log().iter().filter_map(|entry| entry.events().ok()).filter(|_| !rules.rules.is_empty())
        {
            for (offset, event) in events.iter().filter(|(offset, _)| offset < log_start) {
                let is_kept =
                    rules.rules.iter().any(|it| it.matches(event.topic) && offset >= it.keeping.first_offset);
                let producer =
                    events.producers().get(event.producer_slot).map_or("", |producer| producer.name);
                if is_kept && !is_erased(erasures, &event, offset) {
                    kept.push((offset, event_hash(producer, event.sequence, event.body)));
                }
            }
        }
        let all = show_all(rules.index, rules.first_offset());
        for node in self.nodes.iter().filter(|_| rules.index > LogIndex::ZERO) {
            let mut archive = open(&node.disk.snapshot(0), &all, history);
            let mut found = Vec::new();
            let take = |it: Archived<'_>| {
                found.push((it.offset, event_hash(it.producer, it.event.sequence, it.event.body)));
            };
            let read = visit_archive(&mut archive, Span::new(Offset(1), *log_start), take, drop);
            if read.is_err() || found != kept {
                let at = found.iter().zip(&kept).take_while(|(found, kept)| found == kept).count();
                return Err(format!(
                    "node {} has {:?} in place of {:?} ({read:?})",
                    node.id,
                    found.get(at),
                    kept.get(at)
                ));
            }
        }
        Ok(())
    }
}
