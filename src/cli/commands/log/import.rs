//! `tercet log import-archive` gives a stopped node the kept events of a backup, or of another node.
//!
//! The logs beside the two archives show whether they belong together. So the command compares the cluster ids and the histories of both logs first. Then it fills the gaps in the node's archive, while it
//! holds the lock of the data directory. The input stays unchanged.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use tercet_core::base::ids::LogIndex;
use tercet_core::base::units::counted;
use tercet_core::entry::Span;
use tercet_node::archive::delete_marks;
use tercet_node::backup::{self, ArchiveNeeds, Input, Lineage, check_origins, gaps_before, read_options};
use tercet_node::lifecycle::{GROUP, NO_NODE, NodeFailure};
use tercet_node::log::layout::{LOCK_NAME, group_dir};
use tercet_node::log::{Disk, RealDisk, read_checkpoints, read_entries, read_first_offset};
use tercet_node::s3::{is_address, open_input};

use crate::local::verify::check;
use crate::terminal::exit::{FAILED, Failure, Outcome};
use crate::terminal::output;

#[derive(Args)]
pub struct ImportOptions {
    /// A backup of the same cluster (a directory or s3://BUCKET/PATH), or the data directory of a removed node
    #[arg(long)]
    pub input: PathBuf,
    /// Data directory of a stopped node
    #[arg(long)]
    pub data_dir: PathBuf,
}

pub fn import_archive(options: &ImportOptions) -> Outcome {
    let files = open_input(&options.input)?;
    let imported = import_from(&files, &options.data_dir);
    files.disk.check()?;
    imported
}

fn import_from(files: &Input, data_dir: &Path) -> Outcome {
    let input = &files.dir;
    // `check` locks each directory only while it reads, so the lock for the import is taken afterwards.
    let of_input = check(files, &mut |_, _| {}).map_err(|error| error.into_failure(input))?;
    let of_node =
        check(&open_input(data_dir)?, &mut |_, _| {}).map_err(|error| error.into_failure(data_dir))?;
    if of_node.identity.node_id == NO_NODE || is_address(data_dir) {
        return Err(Failure::usage(format!(
            "{} is a backup; use the directory of a node",
            data_dir.display()
        )));
    }
    if of_input.identity.cluster_id != of_node.identity.cluster_id {
        return Err(refuse(input, "it is from another cluster, or from before a restore"));
    }

    let _lock = RealDisk.lock(&data_dir.join(LOCK_NAME), true).map_err(Failure::usage)?;
    let input_lineage = Lineage::read(&files.disk, input, of_input.commit_hint).map_err(NodeFailure::from)?;
    let node_lineage = Lineage::read(&RealDisk, data_dir, of_node.commit_hint).map_err(NodeFailure::from)?;
    check_history(input, &input_lineage, &node_lineage)?;

    let mut needs = read_needs(data_dir, of_node.commit_hint)?;
    check_origins(&RealDisk, data_dir, needs.history())?;
    delete_marks(&RealDisk, &group_dir(data_dir, GROUP)).map_err(NodeFailure::from)?;
    let no_rules = || Failure::usage(format!("{} has no rules for kept topics", data_dir.display()));
    let mut archive = needs.open(RealDisk, data_dir)?.ok_or_else(no_rules)?;
    for Span { first, next } in &archive.rules().lost {
        output::print_stderr(format_args!(
            "warning: the offsets {first} to {} were given up, and can't be imported; `tercet log export` reads them from a backup",
            next.prev()
        ));
    }

    let count = backup::import_archive(&mut archive, needs.first_stored, files, of_input.commit_hint)?;
    output::print_stdout(format_args!(
        "imported the kept events of {}\n",
        counted(count, "offset", "offsets")
    ))?;
    match gaps_before(&archive, needs.first_stored).first() {
        None => Ok(ExitCode::SUCCESS),
        Some(Span { first, next }) => {
            let what =
                format!("the archive still lacks the offsets {first} to {}; try another copy", next.prev());
            Err(Failure::new(FAILED, what))
        }
    }
}

/// The archive deletes what its rules don't keep, so only committed rules count.
fn read_needs(data_dir: &Path, committed: LogIndex) -> Result<ArchiveNeeds, NodeFailure> {
    let mut needs = ArchiveNeeds::new(&read_checkpoints(&RealDisk, data_dir, &read_options())?);
    read_entries(&RealDisk, data_dir, &read_options(), &mut |entry, _| {
        if entry.header().index <= committed {
            needs.note(entry);
        }
    })?;
    needs.first_stored = read_first_offset(&RealDisk, data_dir, &read_options())?;
    Ok(needs)
}

fn refuse(input: &Path, reason: &str) -> Failure {
    Failure::new(FAILED, format!("{} is not imported, because {reason}; use another copy", input.display()))
}

fn check_history(input: &Path, of_input: &Lineage, of_node: &Lineage) -> Result<(), Failure> {
    if of_input.last_index() > of_node.last_index() {
        return Err(refuse(input, "it has later entries than this node, which is behind or has lost them"));
    }
    match of_node.continues(of_input) {
        Some(true) => {}
        Some(false) => {
            return Err(refuse(input, "the cluster has lost some of its entries"));
        }
        None => output::print_stderr(
            "warning: the input is too old for a check of its history. If it is from another cluster, or has events that this one \
             has lost, replace this node and don't start it",
        ),
    }
    Ok(())
}
