//! The commands for many rows: `export`, `import`, `drop` and `delete --prefix`.
//!
//! An export is the table at one offset. An import or a deletion writes one event for each row, so it is not atomic. After a failure,
//! the command says how far it has come, and whether it is safe to repeat.

use std::io::Read;
use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tercet_client::{Cluster, Table, check_table_name};
use tercet_core::base::units::counted;
use tercet_core::entry::{LATER_PREFIX, target_topic};
use tercet_ops::forms::rows::write_row;
use tercet_ops::import::engine::{self, Job, Report, Stop};
use tercet_ops::import::event::{Fields, id_prefix};
use tercet_ops::import::imported_times::sort_timers;
use tercet_ops::import::input::{Input, InputEnd, Rules};
use tercet_ops::import::lines::list_numbers;
use tercet_ops::import::tally::Tally;

use crate::args::connect::ClusterOptions;
use crate::events::import::{Terminal, open_input};
use crate::terminal::exit::{FAILED, Failure, INTERRUPTED};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

/// `export` prints its lines in pieces of about this size.
const PIECE_BYTES: usize = 256 << 10;

#[derive(Args)]
pub struct ImportOptions {
    /// Name of the table. It can differ from that of the export
    table: String,
    /// Input file, or - for standard input
    #[arg(long, default_value = "-")]
    input: PathBuf,
    /// Count and skip lines without a valid key. Otherwise such a line is an error
    #[arg(long)]
    skip_bad_keys: bool,
    /// Set the timers of an export of tercet.later.TOPIC. They also fire in the original, unless you drop that table
    #[arg(long)]
    timers: bool,
    /// Also set the timers that an earlier import has set. Those that have fired since then fire again
    #[arg(long, requires = "timers")]
    again: bool,
    #[command(flatten)]
    force: super::Force,
    #[command(flatten)]
    pub cluster: ClusterOptions,
}

fn count_rows(rows: u64) -> String {
    counted(rows, "row", "rows")
}

pub fn export(mut table: Table, prefix: &[u8]) -> Result<(), Failure> {
    if output::was_stdout_closed() {
        return Err(Failure::usage("stdout is closed; redirect it to a file or a pipe"));
    }
    let (mut rows, offset) = table.list_with_offset(prefix)?;
    let name = table.name();
    let mut piece = Vec::new();
    if rows.is_empty() {
        let line = format!("the table '{name}' has no such rows; `tercet table list` shows all tables");
        return Err(Failure::new(FAILED, line));
    }
    // Only a table of timers, `tercet.later.TOPIC`, has a target topic.
    if target_topic(name).is_some() {
        sort_timers(&mut rows);
    }

    for row in &rows {
        write_row(&mut piece, row);
        if piece.len() >= PIECE_BYTES {
            output::print_bytes(&std::mem::take(&mut piece))?;
        }
    }
    output::print_bytes(&piece)?;
    output::print_stderr(format_args!(
        "exported {} of '{name}' at offset {offset}",
        count_rows(rows.len() as u64)
    ));
    Ok(())
}

fn open_rows(options: &ImportOptions) -> Result<Box<dyn Read + Send>, Failure> {
    let ImportOptions { table, input, .. } = options;
    check_table_name(table)?;
    match (target_topic(table), options.timers) {
        (Some(topic), false) => Err(Failure::usage(format!(
            "'{table}' has the timers of '{topic}', so each imported one would fire here and in the original; to move them, add --timers"
        ))),
        (None, true) => {
            Err(Failure::usage(format!("--timers needs the table {LATER_PREFIX}TOPIC, and not '{table}'")))
        }
        _ => open_input(input),
    }
}

pub fn import(cluster: &Cluster, options: &ImportOptions, interrupt: &Interrupt) -> Result<(), Failure> {
    let ImportOptions { table, .. } = options;
    let source = open_rows(options)?;
    let mut publisher = cluster.publisher_for_tables()?;
    interrupt.add_waker(publisher.waker());
    let rules = Rules { is_json: true, ..Rules::default() };
    let input = Input::spawn_for(source, rules, &publisher);
    let fields = Fields {
        are_exported: true,
        repeats_timers: options.again,
        is_forced: options.force.force,
        skips_bad_keys: options.skip_bad_keys,
        id_prefix: id_prefix(cluster),
        ..Fields::default()
    };
    let job = Job { topic: table, is_json: true, fields, ..Job::default() };
    let mut terminal = Terminal::new(interrupt, "lines");
    let Report { tally, lines: numbers, outcome } = engine::run(&mut publisher, input, job, &mut terminal);
    terminal.finish()?;
    // This closes the publisher without waiting, because the engine has all acknowledgements, or has given up.
    publisher.abandon();

    let lines = tally.acknowledged;
    // In a pipe, an empty input is the only sign of an export that has failed.
    if outcome.is_ok() && lines + tally.skipped == 0 {
        return Err(Failure::usage("the input is empty, so nothing is imported; check the export"));
    }
    report_import(options, &tally, outcome.is_ok())?;
    if let Some(name) = cluster.certificate_name.as_ref().filter(|_| options.timers && lines > 0) {
        output::print_stderr(format_args!(
            "warning: only imports with the certificate '{name}' count as duplicates of this one; with another, fired timers repeat"
        ));
    }
    outcome.map_err(|stop| {
        let stored = match &stop {
            Stop::ReusedIds(_) => format!("The other lines up to line {} are", numbers.after_events(lines) - 1),
            _ => format!("At least {}", counted(lines, "line is", "lines are")),
        };
        let Failure { code, line, .. } = explain_stop(stop);
        let skipped = if tally.skipped > 0 { tally.describe_keys() } else { String::new() };
        let advice = if options.again {
            "another run with --again repeats the timers that fire meanwhile"
        } else if options.timers {
            "when that is solved, run the command again. If the cluster may have forgotten ids by then (see `tercet ids`), leave out the \
             imported lines, or their timers can fire twice"
        } else {
            "when that is solved, it is safe to run the command again"
        };
        Failure::new(code, format!("{line}. {stored} imported{skipped}; {advice}"))
    })
}

/// Prints the result and the warnings. Only timers count as duplicates; other rows are put again.
fn report_import(options: &ImportOptions, tally: &Tally, is_complete: bool) -> Result<(), Failure> {
    if options.cluster.json {
        output::print_json(&json!({
            "lines": tally.acknowledged,
            "duplicates": tally.duplicates,
            "keys": tally.keys(),
            "skipped": tally.skipped,
            "complete": is_complete,
        }))?;
    } else if is_complete {
        let lines = counted(tally.acknowledged - tally.duplicates, "line", "lines");
        let mut result = format!("imported {lines} into '{}'{}", options.table, tally.describe_keys());
        if tally.duplicates > 0 {
            result += &format!("; {}", counted(tally.duplicates, "duplicate", "duplicates"));
        }
        output::print_stdout(result + "\n")?;
    }

    let mut warnings = tally.imported_times.warnings();
    if is_complete && tally.duplicates > 0 {
        warnings.push(format!(
            "{} imported before, and not set again; if `tercet timer list` lacks timers that must still fire, add --again",
            counted(tally.duplicates, "timer was", "timers were")
        ));
    }
    for warning in warnings {
        output::print_stderr(format_args!("warning: {warning}"));
    }
    Ok(())
}

fn explain_stop(stop: Stop) -> Failure {
    match stop {
        Stop::Interrupted => Failure::new(INTERRUPTED, "interrupted"),
        Stop::Client(error) => error.into(),
        Stop::Input(InputEnd::NoEvent { line, reason }) => Failure::usage(format!(
            "line {line} is no row of `tercet table export`: {reason}. For other JSON, use `tercet publish --rows --key FIELD`"
        )),
        Stop::Input(ending @ InputEnd::NoField { .. }) => {
            Failure::usage(format!("{ending}. To skip such lines, use --skip-bad-keys"))
        }
        Stop::Input(ending) => Failure::usage(ending),
        Stop::ReusedIds(reused) => Failure::usage(format!(
            "the timers in these lines were imported before with another body: {}. To set \
             them again, move those lines to another file, and import that file with --again",
            list_numbers(&reused.lines)
        )),
    }
}

/// Deletes the rows whose keys begin with `prefix`; an empty prefix stands for all rows. `is_confirmed`: the user has given `--yes`.
pub fn delete(table: &Table, prefix: &[u8], is_confirmed: bool, is_json: bool) -> Result<(), Failure> {
    let name = table.name();
    if !is_confirmed {
        let which = if prefix.is_empty() { "" } else { " with this prefix" };
        return Err(Failure::usage(format!("this deletes all rows of '{name}'{which} for good; add --yes")));
    }
    let bar = output::progress_bar("rows deleted");
    let deleted = table.delete_rows(prefix, |deleted| bar.set_position(deleted));
    bar.finish_and_clear();
    let deleted = deleted.map_err(|error| {
        // The leader takes no delete after one that it has refused.
        if error.kind() == tercet_client::ErrorKind::Refused && bar.position() == 0 {
            return error.into();
        }
        let done = counted(bar.position(), "row is", "rows are");
        Failure::new(
            error.exit_code(),
            format!("{error}. At least {done} deleted, and more can follow; run the command again before you put new rows"),
        )
    })?;
    match is_json {
        true => output::print_json(&json!({ "deleted": deleted }))?,
        false => output::print_stdout(format_args!("deleted {} of '{name}'\n", count_rows(deleted)))?,
    }
    Ok(())
}
