//! The one operation that writes all files of the archive: read a span, leave out what the rules don't keep, write, sync and rename.
//! The files that a new one replaces are deleted after that.

use std::sync::Arc;

use super::catalog::{File, Proof};
use super::file::{DRAFT_NAME, FileHeader, FileWriter};
use super::runs::{visit_entry, visit_runs};
use super::{Archive, ArchiveError};
use crate::base::ids::{LogIndex, Offset};
use crate::entry::{ArchiveRules, ArchivedTopics, Entry, NEVER, Span};
use crate::log::{Disk, DiskError, DiskErrorKind, DiskFile, LogReader, ReadError, SyncTask};
use crate::protocol::archive::{Piece, PieceRequest};

/// Files that are deleted or checked in one step.
const FILES_MAX: usize = 64;

/// The log from which a node archives.
pub struct LogSource<'a, F> {
    pub reader: &'a mut LogReader<F>,
    /// The entries up to this one are committed, and flushed on this node.
    pub committed: LogIndex,
    /// The first event that retention keeps.
    pub start: Offset,
}

/// What a step has done, or needs.
#[derive(Debug)]
pub enum Step {
    Worked,
    /// It has worked, and further segments wait. So the next step should follow at once.
    Behind,
    /// A new file, or the deletion of some, is durable.
    Stored,
    /// Somebody must run this sync.
    Sync(Arc<SyncTask>),
    /// It waits for that sync.
    Syncing,
    /// It needs this piece from a peer.
    Wants(PieceRequest),
    /// A segment has ended, but is not committed yet.
    Waiting,
    /// Nothing is to do until the files, the rules or the log change.
    Idle,
    /// It has found damage, which it repairs in later steps.
    Damaged(String),
    /// The step can be repeated later.
    Failed(DiskError),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The next entry, once it is known.
    Log(Option<LogIndex>),
    Own,
    Peer,
}

struct Draft<F> {
    source: Source,
    /// Its `next_offset` is the next event to read.
    header: FileHeader,
    until: Offset,
    /// It is made with the first piece.
    writer: Option<FileWriter<F>>,
}

type OpenDraft<F> = (Draft<F>, FileWriter<F>);

/// What the sync in progress makes durable.
enum Syncing {
    Draft(FileHeader),
    Name(FileHeader),
    /// Files were deleted, and they were clean up to this index.
    Directory(LogIndex),
}

pub(super) struct Work<F> {
    draft: Option<Draft<F>>,
    syncing: Option<(Arc<SyncTask>, Syncing)>,
    /// The directory exists, and the names in it are durable.
    has_directory: bool,
    /// The files that the start has found are durable.
    pub is_synced: bool,
    pub has_pending_proofs: bool,
    /// Files may have to be deleted, checked, written again or merged.
    may_be_untidy: bool,
    /// The log begins here, as of the last search for a merge.
    merged_before: Offset,
    /// Gaps before this offset are left for later, because no peer has them.
    wanted_from: Offset,
    /// The last draft was from the log. So other work comes next, and is never starved.
    has_served_log: bool,
}

impl<F> Default for Work<F> {
    fn default() -> Self {
        Self {
            draft: None,
            syncing: None,
            has_directory: false,
            is_synced: false,
            has_pending_proofs: false,
            may_be_untidy: false,
            merged_before: Offset::ZERO,
            wanted_from: Offset::ZERO,
            has_served_log: false,
        }
    }
}

impl<F> Work<F> {
    pub const fn begin(&mut self, has_files: bool) {
        self.is_synced = !has_files;
    }

    pub const fn note_files(&mut self) {
        (self.may_be_untidy, self.has_pending_proofs) = (true, true);
    }

    pub fn note_rules(&mut self, rules: &ArchiveRules) {
        self.may_be_untidy = true;
        // A draft can't get the events of a new rule any more, and needs none before the first rule.
        self.draft.take_if(|Draft { header, until, .. }| {
            rules.find_incomplete(header.oldest_rules) < *until || rules.first_offset() > header.next_offset
        });
        self.draft.iter_mut().for_each(|draft| draft.header.newest_rules = rules.index);
    }

    /// For the files that are not in the catalog, but can be on the disk.
    pub fn clean_index(&self) -> Option<LogIndex> {
        let syncing = self.syncing.as_ref().map(|(_, syncing)| match syncing {
            Syncing::Draft(header) | Syncing::Name(header) => header.oldest_rules,
            Syncing::Directory(clean_index) => *clean_index,
        });
        syncing.or(self
            .draft
            .as_ref()
            .filter(|draft| draft.writer.is_some())
            .map(|draft| draft.header.oldest_rules))
    }
}

/// Why a step has ended early.
enum Stop {
    Disk(DiskError),
    Log(ReadError),
    Archive(ArchiveError),
}

impl From<DiskError> for Stop {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Self {
        Self::Log(error)
    }
}

impl From<ArchiveError> for Stop {
    fn from(error: ArchiveError) -> Self {
        Self::Archive(error)
    }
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
        let stepped = self.try_step(log, first_stored);
        self.explain(stepped)
    }

    fn explain(&mut self, stepped: Result<Step, Stop>) -> Result<Step, ReadError> {
        let Err(stop) = stepped else { return Ok(stepped.unwrap_or(Step::Idle)) };
        self.drop_draft();
        Ok(match stop {
            Stop::Disk(error) | Stop::Archive(ArchiveError::Refused(error)) => Step::Failed(error),
            Stop::Log(ReadError::Corrupt(damage)) => return Err(damage.into()),
            Stop::Archive(ArchiveError::Damaged(what)) => Step::Damaged(what),
            // The next draft has another source.
            Stop::Log(ReadError::Trimmed { .. }) | Stop::Archive(ArchiveError::Missing(_)) => Step::Worked,
        })
    }

    fn drop_draft(&mut self) {
        (self.work.draft, self.work.may_be_untidy) = (None, true);
        // The next draft replaces a file that stays.
        let _ = self.disk.remove(&self.dir.join(DRAFT_NAME));
    }

    fn try_step(
        &mut self,
        mut log: Option<LogSource<'_, D::File>>,
        first_stored: Offset,
    ) -> Result<Step, Stop> {
        if let Some((task, _)) = &self.work.syncing {
            let Some(synced) = task.result().cloned() else { return Ok(Step::Syncing) };
            let (_, syncing) = self.work.syncing.take().expect("it was just seen");
            synced?;
            return self.continue_after(syncing);
        }
        if !self.work.is_synced {
            // A killed process may have left a draft, or a name that is not durable.
            self.drop_draft();
            return self.sync_directory(Syncing::Directory(LogIndex::ZERO));
        }
        if self.work.draft.is_none()
            && let Some(step) = self.plan(log.as_mut(), first_stored)?
        {
            return Ok(step);
        }
        let Some(draft) = &self.work.draft else {
            let is_waiting = log.is_some_and(|log| self.count_unarchived(log.reader) > 0);
            return Ok(if is_waiting { Step::Waiting } else { Step::Idle });
        };
        let rest = Span::new(draft.header.next_offset, draft.until);
        match (draft.source, log) {
            _ if rest.is_empty() => self.finish_draft(),
            (Source::Log(index), Some(log)) => self.copy_log(log, index, rest),
            // A slow peer must not hold up the trims.
            (Source::Peer, Some(log))
                if self.count_unarchived(log.reader) > 1 && self.find_unarchived(&log).is_some() =>
            {
                self.finish_draft()
            }
            (Source::Own, _) => self.copy_own(rest),
            _ => Ok(Step::Wants(PieceRequest { rules_index: self.rules().index, span: rest })),
        }
    }

    /// Begins the next draft, or does other work and returns its step.
    fn plan(
        &mut self,
        log: Option<&mut LogSource<'_, D::File>>,
        first_stored: Offset,
    ) -> Result<Option<Step>, Stop> {
        self.work.may_be_untidy |=
            std::mem::replace(&mut self.work.merged_before, first_stored) != first_stored;
        if self.work.may_be_untidy
            && let Some(step) = self.delete_obsolete()?
        {
            return Ok(Some(step));
        }
        let from_log = log.as_ref().and_then(|log| self.find_unarchived(log));
        if from_log.is_none() || std::mem::take(&mut self.work.has_served_log) {
            let wanted = Span::new(self.work.wanted_from, first_stored);
            if self.work.may_be_untidy && self.check_files()? {
                return Ok(Some(Step::Worked));
            }
            let own = || {
                self.catalog
                    .find_outdated()
                    .or_else(|| self.catalog.find_merge(first_stored, self.rules(), &self.limits))
            };
            let missing = self.gaps().iter().map(|gap| gap.clip(wanted)).find(|gap| !gap.is_empty());
            let own = self.work.may_be_untidy.then(own).flatten();
            self.work.may_be_untidy = own.is_some();
            if let Some((source, span)) =
                own.map(|span| (Source::Own, span)).or(missing.map(|gap| (Source::Peer, gap)))
            {
                self.begin_draft(source, span, (LogIndex::ZERO, 0));
                return Ok(None);
            }
        }
        if let Some(((span, last), log)) = from_log.zip(log) {
            // The entry of the rules is a part of the proof, because the file is complete only under them.
            let index = last.max(self.rules().index);
            let Some(chain) = log.reader.read_from_index(index, index, 1)?.first().map(Entry::chain) else {
                return Ok(None);
            };
            self.begin_draft(Source::Log(None), span, (index, chain));
            self.work.has_served_log = true;
        }
        Ok(None)
    }

    /// The number of segments that have ended, and that follow the last archived event.
    fn count_unarchived(&self, log: &LogReader<D::File>) -> usize {
        let first = self.gaps().last().map_or(NEVER, |gap| gap.first.max(log.first_offset()));
        log.segment_starts().filter(|(_, offset)| *offset > first).count()
    }

    /// The first events that are not archived, in a segment that has ended and is committed, or before the log's start. Also
    /// returns an entry at or after the last one.
    fn find_unarchived(&self, log: &LogSource<'_, D::File>) -> Option<(Span, LogIndex)> {
        let stored = Span::new(log.reader.first_offset(), NEVER);
        let gap = self.gaps().iter().map(|gap| gap.clip(stored)).find(|gap| !gap.is_empty())?;
        // The leader's segments end elsewhere.
        let trimmed = (log.start > gap.first).then_some((log.committed.next(), log.start));
        let (index, offset) =
            log.reader.segment_starts().find(|(_, offset)| *offset > gap.first).or(trimmed)?;
        let is_ready = index.prev().max(self.rules().index) <= log.committed && !self.work.has_pending_proofs;
        is_ready.then_some((Span::new(gap.first, gap.next.min(offset)), index.prev()))
    }

    fn begin_draft(&mut self, source: Source, span: Span, (proof_index, proof_chain): (LogIndex, u64)) {
        let header = FileHeader {
            first_offset: span.first,
            next_offset: span.first,
            oldest_rules: self.rules().index,
            newest_rules: self.rules().index,
            proof_index,
            proof_chain,
            first_time_ns: u64::MAX,
            ..FileHeader::default()
        };
        self.work.draft = Some(Draft { source, header, until: span.next, writer: None });
    }

    /// Takes the draft, with its file. Put it back unless there is an error.
    fn open_draft(&mut self) -> Result<OpenDraft<D::File>, DiskError> {
        let mut draft = self.work.draft.take().expect("the caller has one");
        if !self.work.has_directory {
            self.disk.create_dir_all(&self.dir)?;
            self.disk.sync_dir(self.dir.parent().expect("it is in that of a log"))?;
            self.work.has_directory = true;
        }
        let create = || FileWriter::create(&self.disk, &self.dir, self.limits.block_bytes);
        let writer = draft.writer.take().map_or_else(create, Ok)?;
        Ok((draft, writer))
    }

    /// The draft has the events before `next`, which were written between these log times.
    fn extend_draft(
        &mut self,
        (mut draft, mut writer): OpenDraft<D::File>,
        next: Offset,
        (first_ns, last_ns): (u64, u64),
    ) -> Result<(), DiskError> {
        writer.check()?;
        let header = &mut draft.header;
        assert!((header.next_offset..=draft.until).contains(&next), "a draft grows within its span");
        (header.first_time_ns, header.last_time_ns) =
            (header.first_time_ns.min(first_ns), header.last_time_ns.max(last_ns));
        header.next_offset = next;
        self.work.draft = Some(Draft { writer: Some(writer), ..draft });
        Ok(())
    }

    fn copy_log(
        &mut self,
        log: LogSource<'_, D::File>,
        index: Option<LogIndex>,
        rest: Span,
    ) -> Result<Step, Stop> {
        if index.is_none() && !log.reader.approach(rest.first)? {
            return Ok(Step::Behind);
        }
        let Some(mut index) =
            index.map_or_else(|| log.reader.find_index_of_offset(rest.first), |it| Ok(Some(it)))?
        else {
            return Err(ArchiveError::Missing(rest.first).into());
        };
        let (mut draft, mut writer) = self.open_draft()?;
        let (mut next, mut times_ns) = (rest.first, (u64::MAX, 0));
        log.reader.visit(index, draft.header.proof_index, self.limits.step_bytes, |entry| {
            visit_entry(
                entry,
                |offset, event| rest.contains(offset) && self.sieve.keeps(offset, event, LogIndex::ZERO),
                |archived| writer.push(archived),
            );
            let header = entry.header();
            times_ns = (times_ns.0.min(header.log_time_ns), header.log_time_ns);
            (index, next) = (header.index.next(), header.next_offset().clamp(rest.first, rest.next));
            next < rest.next && writer.rows_bytes() < self.limits.rows_bytes
        })?;
        if times_ns.0 == u64::MAX {
            return Err(ArchiveError::Missing(rest.first).into());
        }
        draft.source = Source::Log(Some(index));
        draft.until = if writer.rows_bytes() < self.limits.rows_bytes { draft.until } else { next };
        self.extend_draft((draft, writer), next, times_ns)?;
        let is_behind = log.reader.segment_starts().any(|(_, offset)| offset > rest.next);
        Ok(if is_behind { Step::Behind } else { Step::Worked })
    }

    fn copy_own(&mut self, rest: Span) -> Result<Step, Stop> {
        let part = self.catalog.parts_from(rest.first).first().ok_or(ArchiveError::Missing(rest.first))?;
        let (source, proof) = (self.catalog.files[part.file].header, self.catalog.files[part.file].proof);
        let (mut draft, mut writer) = self.open_draft()?;
        let next = self.visit(rest, |archived| writer.push(archived))?;
        if proof == Proof::Holds && source.proof_index > draft.header.proof_index {
            (draft.header.proof_index, draft.header.proof_chain) = (source.proof_index, source.proof_chain);
        }
        self.extend_draft((draft, writer), next, (source.first_time_ns, source.last_time_ns))?;
        Ok(Step::Worked)
    }

    /// Takes the answer to [`Step::Wants`]. `Idle`: it has no events that the archive can use.
    pub fn take_piece(&mut self, piece: &Piece) -> Step {
        let is_wanted = |draft: &Draft<_>| {
            draft.source == Source::Peer
                && piece.span.first == draft.header.next_offset
                && piece.span.next <= draft.until
        };
        let (mut next, mut is_ordered) = (piece.span.first, true);
        let checked = visit_runs(&piece.runs, |archived| {
            is_ordered &= archived.offset >= next && archived.offset < piece.span.next;
            next = archived.offset.next();
        });
        if !self.work.draft.as_ref().is_some_and(is_wanted)
            || piece.rules_index != self.rules().index
            || piece.span.is_empty()
            || !(checked.is_ok() && is_ordered)
        {
            return Step::Idle;
        }
        let added = self.open_draft().and_then(|(mut draft, mut writer)| {
            let _ = visit_runs(&piece.runs, |archived| writer.push(archived));
            // The sender's files are no larger than this archive's should be.
            draft.until = draft.until.min(piece.boundary.max(piece.span.next));
            self.extend_draft((draft, writer), piece.span.next, (piece.first_time_ns, piece.last_time_ns))
        });
        self.explain(added.map(|()| Step::Worked).map_err(Stop::Disk)).expect("it has not read the log")
    }

    /// No peer has the wanted piece. The draft ends with what it has, and gaps before this offset wait for [`retry_gaps`](Self::retry_gaps).
    pub fn want_from(&mut self, offset: Offset) {
        self.work.wanted_from = offset;
        if let Some(draft) = self.work.draft.as_mut().filter(|draft| draft.source == Source::Peer) {
            draft.until = draft.header.next_offset;
        }
    }

    /// The next steps want all gaps again.
    pub const fn retry_gaps(&mut self) {
        self.work.wanted_from = Offset::ZERO;
    }

    fn finish_draft(&mut self) -> Result<Step, Stop> {
        let draft = self.work.draft.take().expect("the caller has one");
        let Some(writer) = draft.writer.filter(|_| !draft.header.span().is_empty()) else {
            return Ok(Step::Worked);
        };
        let (header, file) = writer.finish(draft.header)?;
        Ok(self.begin_sync(move || file.sync_data(), Syncing::Draft(header)))
    }

    fn begin_sync(
        &mut self,
        sync: impl Fn() -> Result<(), DiskError> + Send + Sync + 'static,
        of: Syncing,
    ) -> Step {
        let task = SyncTask::new(Box::new(sync));
        self.work.syncing = Some((Arc::clone(&task), of));
        Step::Sync(task)
    }

    fn sync_directory(&mut self, of: Syncing) -> Result<Step, Stop> {
        let directory = self.disk.open_dir(&self.dir)?;
        Ok(self.begin_sync(move || directory.sync(), of))
    }

    fn continue_after(&mut self, synced: Syncing) -> Result<Step, Stop> {
        match synced {
            Syncing::Draft(header) => {
                self.disk.rename(&self.dir.join(DRAFT_NAME), &self.dir.join(header.name()))?;
                return self.sync_directory(Syncing::Name(header));
            }
            Syncing::Name(header) => {
                // A repaired file can have the name of the damaged one.
                self.catalog.files.retain(|file| file.header != header);
                self.catalog.files.push(File::new(header, Proof::Holds));
                self.catalog.choose(self.sieve.rules());
                self.work.may_be_untidy = true;
            }
            Syncing::Directory(_) if !self.work.is_synced => {
                self.disk.sync_dir(self.dir.parent().expect("it is in that of a log"))?;
                (self.work.is_synced, self.work.has_directory) = (true, true);
            }
            Syncing::Directory(_) => {}
        }
        Ok(Step::Stored)
    }

    fn delete_obsolete(&mut self) -> Result<Option<Step>, Stop> {
        let (mut clean_index, mut removed) = (None::<LogIndex>, Ok(()));
        for at in self.catalog.find_obsolete(FILES_MAX).into_iter().rev() {
            match self.disk.remove(&self.dir.join(self.catalog.files[at].header.name())) {
                Err(error) if error.kind() != DiskErrorKind::NotFound => removed = Err(error),
                _ => {
                    let file = self.catalog.files.remove(at);
                    clean_index =
                        Some(clean_index.map_or(file.clean_index, |known| known.min(file.clean_index)));
                }
            }
        }
        let Some(clean_index) = clean_index else { return removed.map(|()| None).map_err(Stop::Disk) };
        self.catalog.choose(self.sieve.rules());
        self.sync_directory(Syncing::Directory(clean_index)).map(Some)
    }

    /// Finds out whether the rules remove events from some files. False: all are known.
    fn check_files(&mut self) -> Result<bool, ArchiveError> {
        let rules_index = self.rules().index;
        let unchecked = self.catalog.find_unchecked(self.sieve.rules(), FILES_MAX);
        for at in unchecked.iter().copied() {
            let File { header, clean_index, .. } = self.catalog.files[at];
            // Later rules than the committed ones belong to a log that was given up.
            let mut is_outdated = header.newest_rules > rules_index;
            if header.has_events() {
                let _ = ArchivedTopics::visit(&self.open(at)?.rows, |topic, row, _| {
                    is_outdated |= self.sieve.may_remove(topic, &row, clean_index);
                });
            }
            let file = &mut self.catalog.files[at];
            file.is_outdated = is_outdated;
            file.clean_index = if is_outdated { clean_index } else { rules_index };
        }
        Ok(!unchecked.is_empty())
    }
}
