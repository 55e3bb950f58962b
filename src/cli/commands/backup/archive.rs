//! Copies the archive of a cluster into a backup.
//!
//! The archive has the events of kept topics that retention has deleted from the log. An update first checks that the cluster has the old
//! backup's history. Then it links the files of the old backup, so the nodes send only missing or damaged parts. This file writes only to
//! the new copy.
//!
//! An archive file doesn't name its cluster. So the backup gets a *mark*, an empty file, for its rules and for each archive file of
//! known origin. Later commands warn of files without a mark, which somebody may have copied from another cluster.

use std::sync::Arc;
use std::time::Instant;

use super::history::HistoryCheck;
use super::{Destination, PROGRESS_INTERVAL};
use crate::Cluster;
use crate::archive::Marks;
use crate::base::ids::{COUNTER_MAX, LogIndex};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output;
use crate::client::LogSource;
use crate::log::layout::group_dir;
use crate::log::{LogError, RealDisk};
use crate::node::{
    ArchiveNeeds, GROUP, NodeFailure, fill_archive, find_damage, open_archive, write_backup_rules,
};

/// Writes the archive and its rules into the new copy. Call this after the log is copied, because `needs` gets the log's start from the
/// copied entries. Returns the number of bytes that the nodes have sent.
pub(super) fn copy(
    cluster: &Cluster,
    needs: &mut ArchiveNeeds,
    Destination { dir, old }: Destination<'_>,
    history: Option<&HistoryCheck>,
    source: &mut LogSource,
    interrupt: &Interrupt,
) -> Result<u64, Failure> {
    // A cluster that has never had rules for kept topics has no archive.
    if needs.open(RealDisk, dir)?.is_none() {
        return Ok(0);
    }
    if let Some(history) = history {
        history.check_archive(cluster, source)?;
    }

    let rules = source.read_rules()?;
    // With the highest index, all trims in the copied log count.
    let end = needs.log_start(LogIndex(COUNTER_MAX));
    if let Some(old) = old {
        old.share_archive(rules.index)?;
    }
    let explain = |error| NodeFailure::from(LogError::from(error));
    let marks = Marks::new(&RealDisk, &group_dir(dir, GROUP));
    // All present files get a mark, because `share_archive` has left out the files of unknown origin.
    marks.begin(|_| true).map_err(explain)?;
    let mut archive = open_archive(RealDisk, dir, Arc::new(rules))?;
    for damage in find_damage(&mut archive)? {
        output::print_stderr(format_args!("warning: in the old backup, {damage}; copying them again"));
    }

    let mut bytes = 0;
    let mut reported = Instant::now();
    fill_archive(&mut archive, end, |archive, request| {
        interrupt.check()?;
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            output::print_stderr(format_args!(
                "copied the archive up to offset {} of {end}",
                request.span.first
            ));
        }
        let piece = source.read_archive(request)?;
        match &piece {
            Some(piece) => bytes += piece.runs.len() as u64,
            // The cluster's rules have changed, so the copy continues under the new rules.
            None => archive.set_rules(Arc::new(source.read_rules()?)),
        }
        Ok::<_, Failure>(piece)
    })?;
    write_backup_rules(&RealDisk, dir, archive.rules())?;
    marks.add_rules().map_err(explain)?;

    if archive.rules().erasures.iter().any(|erasure| erasure.before > needs.first_stored) {
        output::print_stderr(
            "note: the log of this backup can have erased events. Update it when `tercet topic erase` reports that they are gone",
        );
    }
    Ok(bytes)
}
