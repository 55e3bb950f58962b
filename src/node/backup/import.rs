//! Fills the gaps in the archive of a stopped node from another data directory. The caller, `tercet log import-archive`, locks the node's
//! directory, and compares the histories first.
//!
//! Copying whole files could replace intact blocks by damaged ones, and would miss the kept events that are still in the input's log.
//! So the input acts as a peer: the archive asks for its gaps, and writes its own files.
//!
//! A *gap* is a span of kept events that the archive lacks, and a *piece* is the answer to one request. The input is only read. The node's
//! archive also does its other pending work, so it can merge, rewrite and delete its own files.

use std::collections::VecDeque;
use std::sync::Arc;

use tercet_core::base::ids::{LogIndex, Offset};
use tercet_core::entry::{ArchiveRules, NEVER, Span};
use tercet_core::protocol::archive::{Piece, PieceRequest};

use super::archive::{check_origins, fill_archive, find_damage, open_archive};
use super::disk::BackupDisk;
use super::new_log::read_options;
use crate::archive::{Archive, ArchiveError, KeepFilter, RunWriter, visit_entry};
use crate::lifecycle::NodeFailure;
use crate::log::{self, RealDisk};

/// One pass over the input's log takes at most about this much memory.
const PASS_BYTES_MAX: usize = 256 << 20;

struct Input<'a> {
    files: &'a super::Input,
    committed: LogIndex,
    /// The input's archive is read under the rules of the node.
    archive: Archive<BackupDisk>,
    /// The next pieces of its log, one for each entry.
    from_log: VecDeque<Piece>,
}

impl Input<'_> {
    /// Reads from the input's archive, or else from its log. If the piece is empty, its `boundary` is the next offset to ask for.
    fn read_piece(&mut self, request: PieceRequest) -> Result<Piece, NodeFailure> {
        let is_wanted = |piece: &mut Piece| {
            piece.span.first == request.span.first && piece.span.next <= request.span.next
        };
        if let Some(piece) = self.from_log.pop_front_if(is_wanted) {
            return Ok(piece);
        }

        let archived = loop {
            match self.archive.read_piece(request) {
                // That part is a gap from now on.
                Err(ArchiveError::Damaged(_)) => {}
                piece => break piece?,
            }
        };
        if !archived.span.is_empty() {
            return Ok(archived);
        }

        self.from_log = self.read_log(self.archive.rules(), request.span)?;
        let next_in_log = self.from_log.front().map_or(NEVER, |piece| piece.span.first);
        let boundary = archived.boundary.min(next_in_log).min(request.span.next);
        Ok(self.from_log.pop_front_if(is_wanted).unwrap_or(Piece { boundary, ..archived }))
    }

    fn read_log(&self, rules: &Arc<ArchiveRules>, wanted: Span) -> Result<VecDeque<Piece>, NodeFailure> {
        // `forgotten` is the index of the newest erasure that the rules have dropped. Earlier entries can have erased events that the
        // filter no longer recognizes.
        let usable = rules.history_or_worst_case().forgotten..=self.committed;
        let mut keep_filter = KeepFilter::new(Arc::clone(rules));
        let mut pieces = VecDeque::new();
        let mut bytes = 0;
        log::read_entries(&self.files.disk, &self.files.dir, &read_options(), &mut |entry, _| {
            let header = entry.header();
            let span = Span::new(header.base_offset, header.next_offset()).clip(wanted);
            if span.is_empty() || !usable.contains(&header.index) || bytes >= PASS_BYTES_MAX {
                return;
            }
            let mut runs = RunWriter::default();
            visit_entry(
                entry,
                // Index zero makes the filter check all erasures.
                |offset, event| span.contains(offset) && keep_filter.keeps(offset, event, LogIndex::ZERO),
                |archived| runs.push(archived),
            );
            bytes += size_of::<Piece>() + runs.len_bytes();
            pieces.push_back(Piece {
                rules_index: rules.index,
                span,
                boundary: if bytes >= PASS_BYTES_MAX { span.next } else { wanted.next },
                first_time_ns: header.log_time_ns,
                last_time_ns: header.log_time_ns,
                runs: runs.take(),
            });
        })?;
        Ok(pieces)
    }
}

/// Gives the archive the kept events before `end` that it lacks, as far as `files` has them up to its `committed` entry. Both must have
/// the same history. Returns the number of imported offsets.
///
/// # Errors
/// A disk fails, or the input has later rules.
pub fn import_archive(
    archive: &mut Archive<RealDisk>,
    end: Offset,
    files: &super::Input,
    committed: LogIndex,
) -> Result<u64, NodeFailure> {
    check_origins(&files.disk, &files.dir, archive.history())?;
    let of_input =
        open_archive(files.disk.clone(), &files.dir, Arc::clone(archive.rules()), archive.history())?;
    if of_input.newest_rules().max(archive.newest_rules()) > archive.rules().index {
        let what = "the node lacks the latest rules; start it, let it catch up, and stop it with SIGTERM";
        return Err(NodeFailure::Damaged(what.to_owned()));
    }

    // This turns the damaged parts into gaps, so that the import fills them too.
    find_damage(archive)?;
    let mut input = Input { files, committed, archive: of_input, from_log: VecDeque::new() };
    let mut count = 0;
    fill_archive(archive, end, |archive, request| {
        let piece = input.read_piece(request)?;
        if piece.span.is_empty() {
            // The input lacks these events too. The archive leaves the gap, and asks for later offsets.
            archive.want_from(piece.boundary.max(request.span.first.next()));
            return Ok(None);
        }
        count += archive.history().count_events(piece.span);
        Ok::<_, NodeFailure>(Some(piece))
    })?;
    Ok(count)
}
