//! Copies the archive of a cluster into a backup.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use super::history::HistoryCheck;
use super::update::OldBackup;
use super::{Destination, LISTS_TIMEOUT, PROGRESS_INTERVAL};
use crate::Cluster;
use crate::archive::Marks;
use crate::base::document::Document;
use crate::base::ids::{COUNTER_MAX, LogIndex};
use crate::cli::health::counter;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output;
use crate::client::LogSource;
use crate::log::layout::group_dir;
use crate::log::{LogError, RealDisk};
use crate::metrics::names;
use crate::node::{
    ArchiveNeeds, GROUP, NodeFailure, fill_archive, find_damage, open_archive, write_backup_rules,
};

/// The backup has its log already. Returns the bytes that the nodes have sent.
pub(super) fn copy(
    cluster: &Cluster,
    needs: &mut ArchiveNeeds,
    Destination { dir, old }: Destination<'_>,
    history: Option<&HistoryCheck>,
    source: &mut LogSource,
    interrupt: &Interrupt,
) -> Result<u64, Failure> {
    if needs.open(RealDisk, dir)?.is_none() {
        return Ok(0);
    }
    if let Some(history) = history {
        history.check_archive(cluster, source)?;
    }
    let rules = source.read_rules()?;
    let end = needs.log_start(LogIndex(COUNTER_MAX));
    if let Some(old) = old {
        old.share_archive(rules.index)?;
    }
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
            None => archive.set_rules(Arc::new(source.read_rules()?)),
        }
        Ok::<_, Failure>(piece)
    })?;
    mark_files(cluster, dir, old)?;
    write_backup_rules(&RealDisk, dir, archive.rules())?;
    if archive.rules().erasures.iter().any(|erasure| erasure.before > needs.first_stored) {
        output::print_stderr(
            "note: the log of this backup can have erased events. Update it when `tercet topic erase` reports that they are gone",
        );
    }
    Ok(bytes)
}

/// Nodes copy from each other. So if any listed one, or the old backup, has files of unknown origin, no new file gets a mark.
fn mark_files(cluster: &Cluster, dir: &Path, old: Option<&OldBackup>) -> Result<(), NodeFailure> {
    let warning = old.and_then(OldBackup::check_marks).or_else(|| check_marks_of_nodes(cluster));
    Marks::new(&RealDisk, &group_dir(dir, GROUP)).begin(warning.is_none()).map_err(LogError::from)?;
    if let Some(warning) = warning {
        output::print_stderr(format_args!("warning: {warning}"));
    }
    Ok(())
}

fn check_marks_of_nodes(cluster: &Cluster) -> Option<String> {
    let answers = cluster.clone().with_timeout(LISTS_TIMEOUT).status_by_name().unwrap_or_default();
    let mut statuses = answers.into_iter().filter_map(|(_, status)| status.ok());
    let affected = statuses.find(|status| counter(status, names::ARCHIVE_UNKNOWN_FILES) > 0)?;
    Some(format!(
        "node {} has archive files of unknown origin, so this backup can have events of another cluster; see {}",
        affected.node_id,
        Document("playbooks/archive-has-gaps.md")
    ))
}
