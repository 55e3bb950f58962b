//! `tercet table`.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;

use crate::base::limits::EVENT_BODY_BYTES_MAX;
use crate::cli::args::connect::{self, ClusterOptions};
use crate::cli::events::rows::CHANGES_DELETED;
use crate::cli::events::rows::{RowJson, tables_json, write_change, write_row};
use crate::cli::terminal::exit::{FAILED, Failure, Outcome};
use crate::cli::terminal::interrupt::{GRACE, Interrupt};
use crate::cli::terminal::json::write_json_line;
use crate::cli::terminal::output;
use crate::{Change, Cluster};

/// `watch` prints when it has so much, or no further change.
const STDOUT_BYTES: usize = 64 << 10;

#[derive(Subcommand)]
pub enum TableCommand {
    /// Store a row, and print its offset (exit code 1 if the condition doesn't hold)
    Put {
        #[command(flatten)]
        row: RowOptions,
        /// The value, or - for standard input
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        /// Only if the key's row has exactly this offset
        #[arg(long, value_name = "N")]
        if_offset: Option<u64>,
        /// Only if the key has no row
        #[arg(long, conflicts_with = "if_offset")]
        if_absent: bool,
    },
    /// Print the value of a key (exit code 1 if it has no row)
    #[command(after_help = "The value is printed as it is. Only a terminal gets a newline after it.")]
    Get {
        #[command(flatten)]
        row: RowOptions,
        /// It is enough to include the event with this offset. Any node can answer that, also without a leader
        #[arg(long)]
        offset: Option<u64>,
    },
    /// Delete a row, and print the offset of that event (exit code 1 if the condition doesn't hold)
    Delete {
        #[command(flatten)]
        row: RowOptions,
        /// Only if the key's row has exactly this offset
        #[arg(long, value_name = "N")]
        if_offset: Option<u64>,
    },
    /// Show the tables, or the rows of one table, ordered by key
    #[command(
        after_help = "A row is a line with key, value and offset, separated by tabs. Backslashes, control characters and \
bytes that are not UTF-8 are escaped."
    )]
    List {
        /// Name of the table
        table: Option<String>,
        /// Only keys that begin with this
        #[arg(long, requires = "table")]
        prefix: Option<OsString>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Print all rows, then `caught_up`, then each change
    #[command(
        after_help = "Each line has `put`, `delete` or `caught_up`, and then the columns of `list`. With --json, each line is \
an object."
    )]
    Watch {
        /// Name of the table
        table: String,
        /// Only keys that begin with this
        #[arg(long)]
        prefix: Option<OsString>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

#[derive(Args)]
pub struct RowOptions {
    /// Name of the table
    table: String,
    /// 1 to 1,024 bytes
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub fn run(command: &TableCommand) -> Outcome {
    let interrupt = match command {
        TableCommand::Put { .. } | TableCommand::Delete { .. } => {
            Interrupt::install_with(GRACE, "interrupted; the row may be stored or not, so read it again")?
        }
        TableCommand::Watch { .. } => Interrupt::install_with(GRACE, "interrupted")?,
        _ => Interrupt::install_with(Duration::ZERO, "interrupted")?,
    };
    match command {
        TableCommand::Put { row, value, if_offset, if_absent } => {
            let value = if value == "-" { read_value()? } else { value.as_bytes().to_vec() };
            interrupt.check()?;
            write(row, |table, key| match if_offset.is_some() || *if_absent {
                true => table.put_if(key, value, *if_offset),
                false => table.put(key, value),
            })
        }
        TableCommand::Delete { row, if_offset } => write(row, |table, key| match if_offset {
            Some(offset) => table.delete_if(key, *offset),
            None => table.delete(key),
        }),
        TableCommand::Get { row, offset } => get(row, *offset),
        TableCommand::List { table: None, cluster, .. } => list_tables(cluster),
        TableCommand::List { table: Some(table), prefix, cluster } => {
            list_rows(table, bytes_of(prefix), cluster)
        }
        TableCommand::Watch { table, prefix, cluster } => watch(table, bytes_of(prefix), cluster, &interrupt),
    }
    .map(|()| ExitCode::SUCCESS)
}

fn bytes_of(prefix: &Option<OsString>) -> &[u8] {
    prefix.as_ref().map_or(&[], |prefix| prefix.as_bytes())
}

fn connect(options: &ClusterOptions) -> Result<Cluster, Failure> {
    connect::cluster(&options.servers, &options.tls, "tercet table", options.timeout)
}

fn read_value() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let read = output::Stdin.take(EVENT_BODY_BYTES_MAX as u64 + 1).read_to_end(&mut value);
    match read.map_err(|error| Failure::usage(format!("cannot read the value: {error}")))? {
        ..=EVENT_BODY_BYTES_MAX => Ok(value),
        _ => Err(Failure::usage(format!(
            "the value is larger than {EVENT_BODY_BYTES_MAX} bytes; split it into several rows"
        ))),
    }
}

fn write(
    row: &RowOptions,
    change: impl FnOnce(&mut crate::Table, &[u8]) -> Result<u64, crate::Error>,
) -> Result<(), Failure> {
    let cluster = connect(&row.cluster)?;
    let offset = change(&mut cluster.table(&row.table)?, row.key.as_bytes())?;
    match row.cluster.json {
        true => output::print_json(&json!({ "offset": offset }))?,
        false => output::print_stdout(format_args!("{offset}\n"))?,
    }
    Ok(())
}

fn get(options: &RowOptions, offset: Option<u64>) -> Result<(), Failure> {
    let (mut table, key) = (connect(&options.cluster)?.table(&options.table)?, options.key.as_bytes());
    let row = match offset {
        Some(offset) => table.get_at(key, offset)?,
        None => table.get(key)?,
    };
    let mut out = Vec::new();
    let Some(row) = row else {
        write_escaped(&mut out, key)?;
        let key = String::from_utf8_lossy(&out);
        return Err(Failure::new(FAILED, format!("the table '{}' has no key '{key}'", options.table)));
    };
    if options.cluster.json {
        write_row(&mut out, &row);
    } else {
        out = row.value;
        if io::stdout().is_terminal() && !out.ends_with(b"\n") {
            out.push(b'\n');
        }
    }
    Ok(output::print_bytes(&out)?)
}

fn list_tables(options: &ClusterOptions) -> Result<(), Failure> {
    let tables = connect(options)?.tables()?;
    if options.json {
        return Ok(output::print_json(&tables_json(&tables))?);
    }
    let head = ["TABLE", "ROWS", "BYTES"].map(str::to_owned).to_vec();
    let rows = tables.iter().map(|table| {
        vec![table.name.escape_debug().to_string(), table.rows.to_string(), table.bytes.to_string()]
    });
    Ok(output::print_stdout(output::table(&std::iter::once(head).chain(rows).collect::<Vec<_>>()))?)
}

fn list_rows(table: &str, prefix: &[u8], options: &ClusterOptions) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct List<'a> {
        offset: u64,
        rows: Vec<RowJson<'a>>,
    }
    let (rows, offset) = connect(options)?.table(table)?.list_with_offset(prefix)?;
    let mut out = Vec::new();
    if options.json {
        write_json_line(&mut out, &List { offset, rows: rows.iter().map(RowJson::from).collect() })?;
    } else {
        rows.iter().try_for_each(|row| write_columns(&mut out, &row.key, &row.value, row.offset))?;
    }
    Ok(output::print_bytes(&out)?)
}

fn watch(table: &str, prefix: &[u8], options: &ClusterOptions, interrupt: &Interrupt) -> Result<(), Failure> {
    let mut watcher = connect(options)?.table(table)?.watch(prefix)?;
    interrupt.add_waker(watcher.waker());
    let waker = watcher.waker();
    std::thread::spawn(move || {
        output::wait_until_stdout_closes(None);
        // If this fails, the next change ends the wait.
        let _ = waker.wake();
    });
    let mut out = Vec::new();
    loop {
        let change = watcher.next(if out.is_empty() { Duration::MAX } else { Duration::ZERO });
        match &change {
            Ok(Some(change)) if options.json => write_change(&mut out, change),
            Ok(Some(change)) => write_line(&mut out, change)?,
            _ => {}
        }
        if out.len() >= STDOUT_BYTES || !matches!(change, Ok(Some(_))) {
            output::print_bytes(&out)?;
            out.clear();
            interrupt.check()?;
            if output::wait_until_stdout_closes(Some(Duration::ZERO)) {
                return Ok(());
            }
        }
        if let Err(crate::Error::Trimmed { .. }) = change {
            return Err(Failure::new(FAILED, CHANGES_DELETED));
        }
        change?;
    }
}

fn write_line(out: &mut Vec<u8>, change: &Change) -> io::Result<()> {
    let (name, key, value, offset): (_, &[u8], &[u8], _) = match change {
        Change::Put(row) => ("put", &row.key, &row.value, row.offset),
        Change::Delete { key, offset } => ("delete", key, &[], *offset),
        Change::CaughtUp { offset } => ("caught_up", &[], &[], *offset),
    };
    write!(out, "{name}\t")?;
    write_columns(out, key, value, offset)
}

fn write_columns(out: &mut Vec<u8>, key: &[u8], value: &[u8], offset: u64) -> io::Result<()> {
    for column in [key, value] {
        write_escaped(out, column)?;
        out.push(b'\t');
    }
    writeln!(out, "{offset}")
}

/// The result is one column of one line, and can't control a terminal.
fn write_escaped(out: &mut Vec<u8>, bytes: &[u8]) -> io::Result<()> {
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter.is_control() || matches!(letter, '\\' | '\u{2028}' | '\u{2029}') {
                true => write!(out, "{}", letter.escape_debug())?,
                false => out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        chunk.invalid().iter().try_for_each(|byte| write!(out, "\\x{byte:02x}"))?;
    }
    Ok(())
}
