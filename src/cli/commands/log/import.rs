//! `tercet log import-archive` gives a stopped node the archive files of a backup, or of another node.
//!
//! A file doesn't name its cluster or its history, so a node would serve the events of any file in its directory. The logs beside the
//! two archives show whether they belong together.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;

use crate::archive::{ARCHIVE_NAME, DRAFT_NAME, FileHeader};
use crate::base::ids::GroupId;
use crate::base::units::counted;
use crate::cli::local::verify::check;
use crate::cli::terminal::exit::{FAILED, Failure, Outcome};
use crate::cli::terminal::output;
use crate::log::layout::{LOCK_NAME, group_dir};
use crate::log::{Disk, RealDisk, ReplacedLog};
use crate::node::{Lineage, NodeFailure, find_backup};

#[derive(Args)]
pub struct ImportOptions {
    /// A backup of the same cluster, or the data directory of a removed node
    #[arg(long)]
    pub input: PathBuf,
    /// Data directory of a stopped node
    #[arg(long)]
    pub data_dir: PathBuf,
}

fn archive_of(dir: &Path) -> PathBuf {
    group_dir(dir, GroupId(0)).join(ARCHIVE_NAME)
}

pub fn import_archive(options: &ImportOptions) -> Outcome {
    let input = &find_backup(&options.input);
    let data_dir = &options.data_dir;
    let of_input = check(input, &mut |_, _| {}).map_err(|error| error.into_failure(input))?;
    let of_node = check(data_dir, &mut |_, _| {}).map_err(|error| error.into_failure(data_dir))?;
    if of_input.identity.cluster_id != of_node.identity.cluster_id {
        return Err(refuse(input, "it is from another cluster, or from before a restore"));
    }
    let _lock = RealDisk.lock(&data_dir.join(LOCK_NAME), true).map_err(Failure::usage)?;
    let of_input = Lineage::read(input, of_input.commit_hint).map_err(NodeFailure::from)?;
    let of_node = Lineage::read(data_dir, of_node.commit_hint).map_err(NodeFailure::from)?;
    check_history(input, &of_input, &of_node)?;
    let count = copy_files(&archive_of(input), &archive_of(data_dir)).map_err(|error| {
        Failure::new(FAILED, format!("cannot copy the archive of {}: {error}", input.display()))
    })?;
    output::print_stdout(format_args!(
        "copied {}. Start the node; `tercet topic keep` then shows whether it still lacks events\n",
        counted(count, "file", "files")
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn refuse(input: &Path, reason: &str) -> Failure {
    Failure::new(FAILED, format!("{} is not imported, because {reason}; use another copy", input.display()))
}

fn check_history(input: &Path, of_input: &Lineage, of_node: &Lineage) -> Result<(), Failure> {
    let names = RealDisk.list(&group_dir(input, GroupId(0))).map_err(Failure::usage)?;
    if names.iter().any(|name| ReplacedLog::from_name(name).is_some()) {
        return Err(refuse(input, "its archive has events that the cluster has not confirmed"));
    }
    if of_input.last_index() > of_node.last_index() {
        return Err(refuse(input, "it has later entries than this node, which is behind or has lost them"));
    }
    match of_node.continues(of_input) {
        Some(true) => {}
        Some(false) => {
            return Err(refuse(
                input,
                "the cluster has lost some of its entries, and has used their offsets again",
            ));
        }
        None => output::print_stderr(
            "warning: the input is too old for a check of its history. If the cluster has lost events since, or was started from \
             an older copy, replace this node and don't start it",
        ),
    }
    Ok(())
}

/// Returns their number.
fn copy_files(from: &Path, to: &Path) -> io::Result<u64> {
    let mut names = RealDisk.list(from).map_err(|error| error.source)?;
    names.retain(|name| FileHeader::from_name(name).is_some());
    RealDisk.create_dir_all(to).map_err(|error| error.source)?;
    // After a failure, the node deletes this file.
    let draft = to.join(DRAFT_NAME);
    for name in &names {
        copy_file(&from.join(name), &draft)?;
        fs::rename(&draft, to.join(name))?;
    }
    File::open(to)?.sync_all()?;
    Ok(names.len() as u64)
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    // This gives the file the owner and the mode of the node's other files.
    RealDisk.recreate(to, 0).map_err(|error| error.source)?;
    let mut copy = File::options().write(true).open(to)?;
    io::copy(&mut File::open(from)?, &mut copy)?;
    copy.sync_all()
}
