//! `tercet log verify`, `dump`, `export` and `import-archive`. They use the files of a stopped node. Only the last one changes them.
//!
//! They need no running cluster, so they also work for a node that can't start. The first three also accept a backup.

mod archive;
mod dump;
mod export;
mod import;
mod report;

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Subcommand};

use self::dump::Dump;
use self::export::Export;
pub use self::import::import_archive;
pub use self::report::to_json;
use tercet_core::base::ids::Offset;
use tercet_core::entry::Span;
use tercet_node::archive::KeepFilter;
use tercet_node::backup::{ArchiveNeeds, Input, PointSearch, Until, read_options};
use tercet_node::log::layout::HARD_STATE_NAME;
use tercet_node::log::{LogError, LostRun, VerifyReport, read_checkpoints};
use tercet_node::s3::open_input;

use crate::local::verify::{CheckError, check};
use crate::terminal::exit::{FAILED, Failure, Outcome};
use crate::terminal::output::{self, is_broken_pipe};

#[derive(Subcommand)]
pub enum LogCommand {
    /// Check all log files for damage
    Verify(LogOptions),
    /// Check all log files and print every entry
    Dump(LogOptions),
    /// Check all log files and print the committed events, like `subscribe --json`
    Export(ExportOptions),
    /// Fill the gaps in a node's archive from a backup
    ImportArchive(import::ImportOptions),
}

#[derive(Args)]
pub struct LogOptions {
    /// Data directory of a stopped node, or a backup: a directory or s3://BUCKET/PATH
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub struct ExportOptions {
    /// Data directory of a stopped node, or a backup: a directory or s3://BUCKET/PATH
    #[arg(long)]
    pub data_dir: PathBuf,
    /// First offset [default: the first event in the files, also those of the archive]
    #[arg(long, value_name = "OFFSET")]
    pub from: Option<u64>,
    /// Last offset [default: the last committed event]
    #[arg(long, value_name = "OFFSET")]
    pub to: Option<u64>,
    /// Also print the last events, of which this node doesn't know whether they are committed. Some can be acknowledged
    #[arg(long)]
    pub uncommitted: bool,
    /// With =false, also print the erased events that the log still has
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub skip_erased: bool,
}

pub fn verify(options: &LogOptions) -> Outcome {
    let input = &open_input(&options.data_dir)?;
    let data_dir = &input.dir;
    // An error is ignored here, because `check` reports damaged checkpoints.
    let checkpoints = read_checkpoints(&input.disk, data_dir, &read_options()).unwrap_or_default();
    let mut needs = ArchiveNeeds::new(&checkpoints);
    // While `check` reads the log, `search` finds the oldest point for a restore, and `needs` finds what the archive must contain.
    let mut search = PointSearch::new(Until::End, checkpoints);
    let checked = check(input, &mut |entry, _| {
        search.note(entry);
        needs.note(entry);
    });

    match checked.and_then(|report| check_hard_state(data_dir, report)) {
        Ok(report) => {
            for file in &report.recovery.damaged_checkpoints {
                output::print_stderr(format_args!(
                    "warning: the checkpoint {} is damaged. A node can start without it, and replaces it",
                    file.display()
                ));
            }
            let archive = archive::Checked::read(&mut needs, input);
            input.disk.check()?;
            let archive = archive?;
            let events = needs.history().count_events(Span::new(Offset(1), report.next_offset));
            if options.json {
                let mut object = to_json(&report, events);
                object["oldest_restore_point"] =
                    search.oldest().ok().as_ref().map(report::point_to_json).into();
                object["archive"] = archive.as_ref().map(archive::Checked::to_json).into();
                output::print_json(&object)?;
            } else {
                let text = report::to_text(data_dir, &report, events, &search.oldest());
                output::print_stdout(
                    archive.as_ref().map_or_else(|| text.clone(), |archive| archive.add_to(&text)),
                )?;
            }
            archive.map_or(Ok(()), |archive| archive.check()).map(|()| ExitCode::SUCCESS)
        }
        Err(error) => {
            let lost = find_lost_entries(input, &error);
            input.disk.check()?;
            if options.json {
                output::print_json(&report::error_to_json(&error, &lost))?;
            } else {
                crate::terminal::output::print_stdout(report::lost_to_text(&lost))?;
            }
            Err(error.into_failure(data_dir))
        }
    }
}

/// Fails if the term of the hard state is older than the log's. A node writes its hard state before the entries of a term. A backup or a
/// restore writes it last, so an older term can show an interruption.
fn check_hard_state(data_dir: &Path, report: VerifyReport) -> Result<VerifyReport, CheckError> {
    if report.hard_state.term >= report.last.term {
        return check_backup_has_entries(data_dir, report);
    }
    let what = "older than the log: a backup or a restore was interrupted, or the file is damaged";
    Err(CheckError::Log(LogError::HardState { file: data_dir.join(HARD_STATE_NAME), what: what.to_owned() }))
}

/// A node's log can end with a leader's checkpoint, but each backup has entries.
fn check_backup_has_entries(data_dir: &Path, report: VerifyReport) -> Result<VerifyReport, CheckError> {
    if report.recovery.entries > 0 || report.identity.node_id != tercet_node::lifecycle::NO_NODE {
        return Ok(report);
    }
    let what = "the backup has lost its segments".to_owned();
    let first = report.last.index.next();
    Err(CheckError::Log(
        tercet_node::log::Corruption { file: data_dir.to_owned(), position: 0, first, last: None, what }
            .into(),
    ))
}

/// Finds all unreadable entries. The check itself stops at the first one.
fn find_lost_entries(input: &Input, error: &CheckError) -> Vec<LostRun> {
    if !matches!(error, CheckError::Log(LogError::Corrupt(_))) {
        return Vec::new();
    }
    // This fails if more than entries is damaged. The first error is then all that is reported.
    tercet_node::log::lost_runs(&input.disk, &input.dir, &read_options()).unwrap_or_default()
}

pub fn dump(options: &LogOptions) -> Outcome {
    let input = &open_input(&options.data_dir)?;
    let data_dir = &input.dir;
    // An erasure follows its events. The second pass reports any damage.
    let mut needs =
        ArchiveNeeds::new(&read_checkpoints(&input.disk, data_dir, &read_options()).unwrap_or_default());
    let _ = check(input, &mut |entry, _| needs.note(entry));
    let mut dump = Dump::new(stdout(), options.json, KeepFilter::new(Arc::clone(needs.rules())));
    let checked = check(input, &mut |entry, hint| dump.entry(entry, hint));
    // The entries before a damaged one are printed too.
    finish(data_dir, dump.finish(), checked)
}

pub fn export(options: &ExportOptions) -> Outcome {
    let input = &open_input(&options.data_dir)?;
    let data_dir = &input.dir;
    let offsets = options.from.unwrap_or(0)..=options.to.unwrap_or(u64::MAX);
    let mut export = Export::new(stdout(), offsets.clone(), options.skip_erased);
    let mut unchecked_from = options.from;
    let mut on_log_start = |first_offset: Offset| {
        if unchecked_from.take().is_some_and(|from| from.max(1) < first_offset.0) {
            output::print_stderr(format_args!(
                "tercet: retention has deleted the events before offset {first_offset}. The output has only those that the archive \
                 still has, so it can lack events of kept topics too"
            ));
        }
    };
    // An error of the archive is returned last, so that the events of the log are still printed.
    let archived = archive::export(input, &offsets, &mut export, &mut on_log_start);
    input.disk.check()?;

    let checked = check(input, &mut |entry, hint| {
        on_log_start(entry.header().base_offset);
        export.entry(entry, options.uncommitted || entry.header().index <= hint)
    });
    if let Ok(report) = &checked {
        // A log that a leader has just replaced has no entry that shows its start.
        on_log_start(report.next_offset);
    }
    let exported = export.finish();

    if let (Some(from), Ok(report)) = (options.from, &checked)
        && from >= report.next_offset.0
    {
        output::print_stderr(format_args!(
            "tercet: there are no events from offset {from} on, because the log ends at {}",
            report.next_offset.prev()
        ));
    }
    finish(data_dir, exported, checked).and_then(|code| archived.map(|()| code))
}

/// Ends the process when the reader of stdout closes the pipe, as `| head` does: nobody needs the rest of the log.
struct Stdout;

fn exit_if_closed(error: &io::Error) {
    if is_broken_pipe(error) {
        output::exit_after_stderr(0);
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        output::Stdout.write(bytes).inspect_err(exit_if_closed)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn stdout() -> BufWriter<Stdout> {
    BufWriter::with_capacity(256 << 10, Stdout)
}

/// The outcome of a command that has printed what it found in the log.
fn finish(data_dir: &Path, printed: io::Result<()>, checked: Result<VerifyReport, CheckError>) -> Outcome {
    printed.map_err(|error| Failure::new(FAILED, format!("cannot write to stdout: {error}")))?;
    let checked = checked.and_then(|report| check_hard_state(data_dir, report));
    let report = checked.map_err(|error| error.into_failure(data_dir))?;
    if let Some(cut) = &report.recovery.cut {
        // Stdout contains only entries or events.
        output::print_stderr(format_args!("tercet: torn tail above the watermark: {cut}"));
    }
    Ok(ExitCode::SUCCESS)
}
