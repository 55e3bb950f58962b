//! What the archive does next. It works in small steps, because the reader has other work too.
//!
//! Deleting comes first, since it frees space. Then copying from the log alternates with all other work, so that neither starves. Of the
//! other work, gaps come first: an event with too few copies can be lost, while an erased event is hidden already.
//!
//! The rest is *maintenance:* checking files for removed events, writing them again, renaming and merging them. There is at most one
//! *draft*, the file that is being written. It joins the catalog only when its bytes and its name are durable. So a crash can't lose
//! the events of the files that it replaces.
//!
//! A *gap* is a span of kept events that no file has; a peer sends them in *pieces*. A *clean index* says that a file has no event that the
//! rules at this log index remove. Steps create, rename and delete the archive's files. They only read the log.

use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{ArchivedTopics, Entry, LogStart, NEVER, Span};
use tercet_core::protocol::archive::PieceRequest;

use super::catalog::{File, LogCheck, Part};
use super::clean::Scan;
use super::file::{DRAFT_NAME, FileHeader, FileName};
use super::step::{FILES_MAX, LogSource, Step, Stop, Syncing};
use super::write::{Draft, Source};
use super::{Archive, ArchiveError};
use crate::log::{Disk, DiskError, DiskErrorKind, FilterDraft, LogReader, ReadError, SyncTask};

/// A sync that the caller was asked to run.
struct PendingSync {
    task: Arc<SyncTask>,
    of: Syncing,
}

pub(super) struct Work<F> {
    pub draft: Option<Draft<F>>,
    /// The search for erased events in a file, if the last step has not finished it.
    pub scan: Option<Scan>,
    /// The key filter of the last finished draft, until the reader takes it.
    pub filter: Option<(FileHeader, FilterDraft)>,
    syncing: Option<PendingSync>,
    /// The names of failed drafts that could not be deleted yet.
    leftovers: Vec<String>,
    /// The directory exists, and its own name is durable.
    pub has_directory: bool,
    /// The names of the files are durable, or the sync in `syncing` makes them durable.
    pub is_synced: bool,
    /// Some files may still have to be compared with the log (`compare_with_log`). Until then, no copy from the log begins.
    pub has_pending_log_checks: bool,
    /// Files may have to be deleted, checked, renamed, written again or merged.
    pub may_need_maintenance: bool,
    /// The log begins here, as of the last search for a merge.
    merged_before: Offset,
    /// Gaps before this offset are left for later, because no peer has them.
    wanted_from: Offset,
    /// The last draft was from the log. So other work comes next.
    has_served_log: bool,
    /// The last draft was for a gap.
    is_copying_gap: bool,
    /// A draft for a gap has failed, or no peer had its events. So maintenance comes before the next gap, and gaps that stay don't hold up
    /// erasures.
    has_gap_failed: bool,
}

impl<F> Default for Work<F> {
    fn default() -> Self {
        Self {
            draft: None,
            scan: None,
            filter: None,
            syncing: None,
            leftovers: Vec::new(),
            has_directory: false,
            is_synced: false,
            has_pending_log_checks: false,
            may_need_maintenance: false,
            merged_before: Offset::ZERO,
            wanted_from: Offset::ZERO,
            has_served_log: false,
            is_copying_gap: false,
            has_gap_failed: false,
        }
    }
}

impl<F> Work<F> {
    /// The lowest clean index of the files that are not in the catalog, but can be on the disk. Zero: they can have any erased event.
    pub fn clean_index(&self) -> Option<LogIndex> {
        let of_sync = self.syncing.as_ref().map(|pending| match &pending.of {
            Syncing::Draft(name) | Syncing::Name(name) => name.header.oldest_rules,
            Syncing::Directory(clean_index) => *clean_index,
        });
        let of_draft = self.draft.as_ref().and_then(Draft::clean_index);
        let of_leftovers = self.leftovers.first().map(|_| LogIndex::ZERO);
        [of_sync, of_draft, of_leftovers].into_iter().flatten().min()
    }
}

/// What a step does if there is no draft.
enum Plan {
    /// The step continues the draft that has just begun.
    Draft,
    Done(Step),
    Nothing,
}

/// Kept events that only the log has.
#[derive(Clone, Copy)]
struct Unarchived {
    span: Span,
    /// An entry at or after the last one.
    last_index: LogIndex,
}

impl<D: Disk> Archive<D> {
    /// Does a small part of the work. The log has the events from `first_stored` on, and only peers have earlier ones.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn step(
        &mut self,
        log: Option<LogSource<'_, D::File>>,
        first_stored: Offset,
    ) -> Result<Step, ReadError> {
        assert!(self.is_loaded, "the files are known before any is written");
        if let Some(what) = self.unreported_damage.take() {
            return Ok(Step::Damaged(what));
        }
        self.try_step(log, first_stored).or_else(|stop| self.handle_stop(stop))
    }

    /// Drops the draft of a step that has ended early, and converts the reason for the caller.
    pub(super) fn handle_stop(&mut self, stop: Stop) -> Result<Step, ReadError> {
        self.drop_draft();
        self.work.has_gap_failed |= self.work.is_copying_gap;
        Ok(match stop {
            Stop::Disk(error) | Stop::Archive(ArchiveError::Refused(error)) => Step::Failed(error),
            Stop::Log(ReadError::Corrupt(damage)) => return Err(damage.into()),
            Stop::Archive(ArchiveError::Damaged(what)) => Step::Damaged(what),
            // The next draft has another source.
            Stop::Log(ReadError::Trimmed { .. }) | Stop::Archive(ArchiveError::Missing(_)) => Step::Worked,
        })
    }

    pub(super) fn drop_draft(&mut self) {
        self.work.draft = None;
        self.work.may_need_maintenance = true;
        self.discard(DRAFT_NAME.to_owned());
    }

    /// Deletes a file that is not in the catalog. If that fails, each later plan tries again.
    fn discard(&mut self, name: String) {
        let path = self.dir.join(&name);
        let is_gone = self.disk.remove(&path).is_ok() || matches!(self.disk.exists(&path), Ok(false));
        self.work.leftovers.retain(|leftover| *leftover != name);
        if !is_gone {
            self.work.leftovers.push(name);
        }
    }

    fn try_step(
        &mut self,
        mut log: Option<LogSource<'_, D::File>>,
        first_stored: Offset,
    ) -> Result<Step, Stop> {
        if let Some(PendingSync { task, .. }) = &self.work.syncing {
            let Some(result) = task.result().cloned() else { return Ok(Step::Syncing) };
            let pending = self.work.syncing.take().expect("it was just seen");
            return self.continue_after(pending.of, result);
        }
        if !self.work.is_synced {
            // A killed process may have left a draft, or a name that is not durable.
            self.drop_draft();
            // Until this sync ends, a deleted file could come back, so the clean index is zero.
            return self.sync_directory(Syncing::Directory(LogIndex::ZERO));
        }

        if self.work.draft.is_none() {
            match self.plan(log.as_mut(), first_stored)? {
                Plan::Draft => {}
                Plan::Done(step) => return Ok(step),
                Plan::Nothing if log.is_some_and(|log| self.count_unarchived(log.reader) > 0) => {
                    return Ok(Step::Waiting);
                }
                Plan::Nothing => return Ok(Step::Idle),
            }
        }

        let draft = self.work.draft.as_ref().expect("it has begun");
        let rest = draft.rest();
        match (draft.source, log) {
            _ if rest.is_empty() => self.finish_draft(),
            (Source::Log(index), Some(log)) => self.copy_log(log, index, rest),
            (Source::Own, _) => self.copy_own(rest),
            // The log can't be trimmed before it is archived. So if several segments wait, the draft from a peer ends early.
            (Source::Peer, Some(log))
                if self.count_unarchived(log.reader) > 1 && self.find_unarchived(&log).is_some() =>
            {
                self.finish_draft()
            }
            // Under rules without a history, a peer may answer only for exactly its own rules.
            (Source::Peer, Some(_)) if self.rules().history.is_some() => {
                Ok(Step::Wants(PieceRequest { rules_index: self.oldest_usable_rules(), span: rest }))
            }
            _ => Ok(Step::Wants(PieceRequest { rules_index: self.rules().index, span: rest })),
        }
    }

    /// Chooses the next work, in the order that the module describes. Either begins a draft, or does a short task at once.
    fn plan(&mut self, log: Option<&mut LogSource<'_, D::File>>, first_stored: Offset) -> Result<Plan, Stop> {
        self.work.is_copying_gap = false;
        for name in std::mem::take(&mut self.work.leftovers) {
            self.discard(name);
        }
        self.work.may_need_maintenance |= self.work.merged_before != first_stored;
        self.work.merged_before = first_stored;
        if self.work.may_need_maintenance {
            self.catalog.distrust_later_rules(self.keep_filter.rules());
            if let Some(step) = self.delete_obsolete()? {
                return Ok(Plan::Done(step));
            }
        }

        let unarchived = log.as_ref().and_then(|log| self.find_unarchived(log));
        if unarchived.is_none() || std::mem::take(&mut self.work.has_served_log) {
            match self.plan_without_log(first_stored)? {
                Plan::Nothing => {}
                plan => return Ok(plan),
            }
        }

        let Some((unarchived, log)) = unarchived.zip(log) else { return Ok(Plan::Nothing) };
        // The file's chain value must also cover the entry of the rules, because the file is complete only under them.
        let index = unarchived.last_index.max(self.rules().index);
        let Some(chain) = log.reader.read_from_index(index, index, 1)?.first().map(Entry::chain) else {
            return Ok(Plan::Nothing);
        };
        self.begin_draft(Source::Log(None), unarchived.span).set_reference_entry(index, chain);
        self.work.has_served_log = true;
        Ok(Plan::Draft)
    }

    fn plan_without_log(&mut self, first_stored: Offset) -> Result<Plan, Stop> {
        let wanted = Span::new(self.work.wanted_from, first_stored);
        let gap = self.gaps().iter().map(|gap| gap.clip(wanted)).find(|gap| !gap.is_empty());
        let has_gap_failed = std::mem::take(&mut self.work.has_gap_failed);
        if self.work.may_need_maintenance && (gap.is_none() || has_gap_failed) {
            match self.plan_maintenance(first_stored)? {
                Plan::Nothing => self.work.may_need_maintenance = false,
                plan => return Ok(plan),
            }
        }
        let Some(gap) = gap else { return Ok(Plan::Nothing) };
        self.begin_draft(Source::Peer, gap);
        self.work.is_copying_gap = true;
        Ok(Plan::Draft)
    }

    /// New checks for erased events come last. With frequent erasures they never end, and would starve the other work.
    fn plan_maintenance(&mut self, first_stored: Offset) -> Result<Plan, Stop> {
        if self.continue_scan()? {
            return Ok(Plan::Done(Step::Worked));
        }
        if let Some(span) = self.catalog.find_outdated() {
            self.begin_draft(Source::Own, span);
            return Ok(Plan::Draft);
        }
        if let Some(step) = self.update_names()? {
            return Ok(Plan::Done(step));
        }
        if let Some(parts) = self.catalog.find_merge(first_stored, self.rules(), &self.limits) {
            let parts = parts.to_vec();
            return self.plan_merge(&parts);
        }
        Ok(if self.check_files()? { Plan::Done(Step::Worked) } else { Plan::Nothing })
    }

    /// Merges as many of these neighbours as one directory has room for.
    fn plan_merge(&mut self, parts: &[Part]) -> Result<Plan, Stop> {
        // The sizes of the directories can't be added, because topics repeat.
        let mut topics = ArchivedTopics::default();
        let mut count = 0;
        for part in parts {
            if self.catalog.files[part.file].header.has_events() {
                self.open(part.file)?.visit_topics(|topic, row, bytes| topics.add(topic, row, bytes));
            }
            if topics.encoded_bytes() > self.limits.rows_bytes {
                break;
            }
            count += 1;
        }
        let [first, .., last] = &parts[..count] else {
            // Not even two files fit together. The flag keeps the catalog from proposing this merge again.
            self.catalog.files[parts[0].file].is_full = true;
            return Ok(Plan::Done(Step::Worked));
        };
        self.begin_draft(Source::Own, Span::new(first.span.first, last.span.next));
        Ok(Plan::Draft)
    }

    /// The number of segments that have ended, and that follow the last archived event.
    fn count_unarchived(&self, log: &LogReader<D::File>) -> usize {
        let first = self.gaps().last().map_or(NEVER, |gap| gap.first.max(log.first_offset()));
        log.segment_starts().filter(|start| start.offset > first).count()
    }

    /// The first events that are not archived, in a segment that has ended and is committed, or before the log's start.
    fn find_unarchived(&self, log: &LogSource<'_, D::File>) -> Option<Unarchived> {
        let stored = Span::new(log.reader.first_offset(), NEVER);
        let gap = self.gaps().iter().map(|gap| gap.clip(stored)).find(|gap| !gap.is_empty())?;
        // The leader trims where one of its own segments ends, which can be inside a segment of this node.
        let after_trim = LogStart { index: log.committed.next(), offset: log.start };
        let trimmed = (log.start > gap.first).then_some(after_trim);
        let next_segment = log.reader.segment_starts().find(|start| start.offset > gap.first);
        let LogStart { index, offset } = next_segment.or(trimmed)?;
        let last_index = index.prev();
        let is_ready =
            last_index.max(self.rules().index) <= log.committed && !self.work.has_pending_log_checks;
        is_ready.then_some(Unarchived { span: Span::new(gap.first, gap.next.min(offset)), last_index })
    }

    /// No peer has the wanted piece. The draft ends with what it has, and gaps before this offset wait for
    /// [`retry_gaps`](Self::retry_gaps).
    pub fn want_from(&mut self, offset: Offset) {
        self.work.wanted_from = offset;
        self.work.has_gap_failed = true;
        if let Some(draft) = self.work.draft.as_mut().filter(|draft| draft.source == Source::Peer) {
            draft.end_here();
        }
    }

    /// Makes the next steps ask peers for all gaps again.
    pub const fn retry_gaps(&mut self) {
        self.work.wanted_from = Offset::ZERO;
    }

    pub(super) fn begin_sync(
        &mut self,
        sync: impl Fn() -> Result<(), DiskError> + Send + Sync + 'static,
        of: Syncing,
    ) -> Step {
        assert!(self.work.syncing.is_none(), "the result of the last sync must be taken first");
        let task = SyncTask::new(Box::new(sync));
        self.work.syncing = Some(PendingSync { task: Arc::clone(&task), of });
        Step::Sync(task)
    }

    pub(super) fn sync_directory(&mut self, of: Syncing) -> Result<Step, Stop> {
        let directory = self.disk.open_dir(&self.dir).inspect_err(|_| self.work.is_synced = false)?;
        Ok(self.begin_sync(move || directory.sync(), of))
    }

    /// Continues after a sync. A synced draft gets its name, and a file whose name is synced joins the catalog.
    pub(super) fn continue_after(
        &mut self,
        syncing: Syncing,
        result: Result<(), DiskError>,
    ) -> Result<Step, Stop> {
        match syncing {
            Syncing::Draft(name) => {
                result?;
                self.disk.rename(&self.dir.join(DRAFT_NAME), &self.dir.join(name.to_string()))?;
                // Neither name may be deleted as a leftover now: one belongs to the new file, and the other no longer exists.
                self.work
                    .leftovers
                    .retain(|leftover| ![DRAFT_NAME, &name.to_string()].contains(&&**leftover));
                return self.sync_directory(Syncing::Name(name)).inspect_err(|_| self.abandon(name));
            }
            Syncing::Name(name) => {
                result.inspect_err(|_| self.abandon(name))?;
                // A repaired file can have the name of the damaged one.
                self.catalog.files.retain(|file| file.name() != name);
                let mut file = File::new(name, LogCheck::Passed, &self.history);
                file.clean_index = name.header.oldest_rules;
                self.catalog.files.push(file);
                self.catalog.choose(self.keep_filter.rules());
                self.work.may_need_maintenance = true;
            }
            Syncing::Directory(_) => {
                result.inspect_err(|_| self.work.is_synced = false)?;
                if !self.work.is_synced {
                    self.sync_parent()?;
                    self.work.is_synced = true;
                }
            }
        }
        Ok(Step::Stored)
    }

    pub(super) fn sync_parent(&mut self) -> Result<(), DiskError> {
        self.disk.sync_dir(self.dir.parent().expect("it is in the directory of a log"))?;
        self.work.has_directory = true;
        Ok(())
    }

    /// Deletes a new file whose name may not be durable. The catalog can't list that file, so no erasure would remove its events.
    fn abandon(&mut self, name: FileName) {
        if self.catalog.files.iter().all(|file| file.name() != name) {
            self.discard(name.to_string());
        }
    }

    fn delete_obsolete(&mut self) -> Result<Option<Step>, Stop> {
        let obsolete = self.catalog.find_obsolete(FILES_MAX);
        if obsolete.is_empty() {
            return Ok(None);
        }
        let is_in_use =
            self.catalog.parts_from(Offset::ZERO).iter().any(|part| obsolete.contains(&part.file));
        assert!(!is_in_use, "a file that readers need must not be deleted");

        let durable_index = self.clean_index();
        let file_count = self.catalog.files.len();
        let mut failure = None;
        // The last file comes first, because each removal shifts the later places in the catalog.
        for at in obsolete.into_iter().rev() {
            match self.disk.remove(&self.path_of(at)) {
                Err(error) if error.kind() != DiskErrorKind::NotFound => failure = Some(error),
                _ => drop(self.catalog.files.remove(at)),
            }
        }
        // If any file was deleted, the catalog and the sync come first. A later step retries the other files.
        if let Some(error) = failure.filter(|_| self.catalog.files.len() == file_count) {
            return Err(error.into());
        }
        self.catalog.choose(self.keep_filter.rules());
        self.sync_directory(Syncing::Directory(durable_index)).map(Some)
    }
}
