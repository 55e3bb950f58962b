//! `tercet table` reads, writes and watches the rows of the cluster's key-value store. `bulk.rs` has the commands for many rows.
//!
//! For `get` and for a compare-and-set, the exit code 1 is an answer: no row, or the condition doesn't hold. So `reserve_code_1`
//! gives their other failures another code.

mod bulk;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use tercet_client::{Change, Cluster, DueTime};
use tercet_core::base::limits::EVENT_BODY_BYTES_MAX;
use tercet_core::base::text::{escape, shown, write_escaped};
use tercet_ops::forms::json::write_json_line;
use tercet_ops::forms::place::parse_due_time;
use tercet_ops::forms::rows::{RowJson, write_change, write_row};
use tercet_ops::health::tables::{ListedTable, TableList, TablesSize};

use self::bulk::ImportOptions;
use crate::args::connect::{self, ClusterOptions, TlsOptions};
use crate::args::{parse_delay, parse_timeout};
use crate::terminal::exit::{FAILED, Failure, Outcome, reserve_code_1};
use crate::terminal::interrupt::{GRACE, Interrupt};
use crate::terminal::output;

/// `watch` prints its buffer when the buffer has this size, or when no further change is ready.
const STDOUT_BYTES: usize = 64 << 10;
/// Without `--timeout`, `watch` waits this long for its rows, and warns of an outage after this time.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Subcommand)]
pub enum TableCommand {
    /// Store a row, and print its offset (exit code 1 if the condition doesn't hold)
    Put {
        #[command(flatten)]
        row: RowOptions,
        /// The value, or - for standard input
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        /// Store the value as it is, also if it is -
        #[arg(long)]
        literal: bool,
        /// Only if the key's row has exactly this offset (compare-and-set)
        #[arg(long, value_name = "N")]
        if_offset: Option<u64>,
        /// Only if the key has no row
        #[arg(long, conflicts_with = "if_offset")]
        if_absent: bool,
        /// Delete the row after this time. A later put replaces the time, or removes it
        #[arg(long, value_name = "DURATION", allow_hyphen_values = true, value_parser = parse_delay)]
        expire: Option<Duration>,
        /// Delete the row at this time, such as 2027-01-04T16:30:00Z
        #[arg(long, value_name = "TIME", conflicts_with = "expire", value_parser = parse_due_time)]
        expire_at: Option<SystemTime>,
        #[command(flatten)]
        force: Force,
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
    /// Delete a row, and print the offset of that event (exit code 1 if the condition doesn't hold). Or delete many rows
    Delete {
        /// Name of the table
        table: String,
        /// 1 to 1,024 bytes
        #[arg(allow_negative_numbers = true, required_unless_present = "prefix")]
        key: Option<OsString>,
        /// Only if the key's row has exactly this offset (compare-and-set)
        #[arg(long, value_name = "N")]
        if_offset: Option<u64>,
        /// Delete all rows whose keys begin with this, one after the other
        #[arg(long, conflicts_with_all = ["key", "if_offset"])]
        prefix: Option<OsString>,
        /// Confirm that --prefix deletes many rows
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        force: Force,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Delete all rows of a table, one after the other
    Drop {
        /// Name of the table
        table: String,
        /// Confirm that all rows are deleted
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        force: Force,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Print the rows as lines of JSON, for `import`
    #[command(
        after_help = "The rows are exactly the table at one offset. Each line has `key`, `value` and `offset`. Bytes that are not UTF-8 \
are in `key_base64` and `value_base64`. A row that expires has its remaining time in `expires_in_ms`, or `expires_at_unix_ms`."
    )]
    Export {
        /// Name of the table
        table: String,
        /// Only keys that begin with this
        #[arg(long)]
        prefix: Option<OsString>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Put the rows that `export` has printed
    #[command(
        after_help = "The rows get new offsets, and other rows of the table stay. After any failure, run the command again.\n\
For other lines of JSON, use `tercet publish --rows --key FIELD`."
    )]
    Import(ImportOptions),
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
an object, and the delete of a row that was due has `expired`."
    )]
    Watch(WatchOptions),
}

#[derive(Args, Clone, Copy)]
pub struct Force {
    /// Also change the state of a consumer. Its running program gets an error, and must open the consumer again
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub struct WatchOptions {
    /// Name of the table
    table: String,
    /// Only keys that begin with this
    #[arg(long)]
    prefix: Option<OsString>,
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    servers: String,
    #[command(flatten)]
    tls: TlsOptions,
    /// Give up after this long without a node. Otherwise the start waits for 5s, and a later outage for ever
    #[arg(long, value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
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
    use TableCommand::{Delete, Drop, Export, Get, Import, List, Put, Watch};
    // After a signal, single writes, imports and watches get time to print their results. The other commands end at once.
    let interrupt = match command {
        Put { .. } | Delete { key: Some(_), .. } => {
            Interrupt::install_with(GRACE, "interrupted; the row may be stored or not, so read it again")?
        }
        Delete { .. } | Drop { .. } => Interrupt::install_with(
            Duration::ZERO,
            "interrupted; run the command again to delete the other rows",
        )?,
        Watch(_) | Import(_) => Interrupt::install_with(GRACE, "interrupted")?,
        Get { .. } | List { .. } | Export { .. } => Interrupt::install_with(Duration::ZERO, "interrupted")?,
    };

    match command {
        Put {
            row: RowOptions { table, key, cluster },
            value,
            literal,
            if_offset,
            if_absent,
            expire,
            expire_at,
            force,
        } => {
            let value = if value == "-" && !literal { read_value()? } else { value.as_bytes().to_vec() };
            interrupt.check()?;
            let key = key.as_bytes();
            // With `--if-absent`, `if_offset` is `None`, which `put_if` takes as the condition that the key has no row.
            let has_condition = if_offset.is_some() || *if_absent;
            let expiry = expire.map(DueTime::from).or(expire_at.map(DueTime::from));
            let written = write(table, *force, cluster, |it| match (expiry, has_condition) {
                (None, false) => it.put(key, value),
                (None, true) => it.put_if(key, value, *if_offset),
                (Some(expiry), false) => it.put_expiring(key, value, expiry),
                (Some(expiry), true) => it.put_expiring_if(key, value, expiry, *if_offset),
            });
            if has_condition { written.map_err(reserve_code_1) } else { written }
        }
        Delete { table, key: Some(key), if_offset, force, cluster, .. } => match if_offset {
            Some(offset) => write(table, *force, cluster, |it| it.delete_if(key.as_bytes(), *offset))
                .map_err(reserve_code_1),
            None => write(table, *force, cluster, |it| it.delete(key.as_bytes())),
        },
        Delete { prefix, .. } if bytes_of(prefix).is_empty() => {
            Err(Failure::usage("the prefix is empty; to delete all rows, use `tercet table drop`"))
        }
        Delete { table, prefix, yes, force, cluster, .. } => bulk::delete(
            &connect(cluster)?.table(table)?.forced(force.force),
            bytes_of(prefix),
            *yes,
            cluster.json,
        ),
        Drop { table, yes, force, cluster } => {
            bulk::delete(&connect(cluster)?.table(table)?.forced(force.force), &[], *yes, cluster.json)
        }
        Export { table, prefix, cluster } => bulk::export(connect(cluster)?.table(table)?, bytes_of(prefix)),
        Import(options) => bulk::import(&connect(&options.cluster)?, options, &interrupt),
        Get { row, offset } => match get(row, *offset).map_err(reserve_code_1)? {
            true => Ok(()),
            false => Err(explain_missing_row(row)),
        },
        List { table: None, cluster, .. } => list_tables(cluster),
        List { table: Some(table), prefix, cluster } => list_rows(table, bytes_of(prefix), cluster),
        Watch(options) => watch(options, &interrupt),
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
    table: &str,
    Force { force }: Force,
    options: &ClusterOptions,
    change: impl FnOnce(&mut tercet_client::Table) -> Result<u64, tercet_client::Error>,
) -> Result<(), Failure> {
    let offset = change(&mut connect(options)?.table(table)?.forced(force))?;
    let text = if options.json { json!({ "offset": offset }) } else { offset.into() };
    output::print_json(&text).map_err(|error| Failure::unprinted_offset(offset, error))
}

/// False: the key has no row.
fn get(options: &RowOptions, offset: Option<u64>) -> Result<bool, Failure> {
    let mut table = connect(&options.cluster)?.table(&options.table)?;
    let key = options.key.as_bytes();
    let row = match offset {
        Some(offset) => table.get_at(key, offset)?,
        None => table.get(key)?,
    };
    let Some(row) = row else { return Ok(false) };
    let mut out = Vec::new();
    if options.cluster.json {
        write_row(&mut out, &row);
    } else {
        out = row.value;
        if io::stdout().is_terminal() && !out.ends_with(b"\n") {
            out.push(b'\n');
        }
    }
    output::print_bytes(&out)?;
    Ok(true)
}

fn explain_missing_row(RowOptions { table, key, .. }: &RowOptions) -> Failure {
    Failure::new(FAILED, format!("the table '{table}' has no key '{}'", shown(key.as_bytes())))
}

fn list_tables(options: &ClusterOptions) -> Result<(), Failure> {
    let list = TableList::read(&connect(options)?)?;
    if options.json {
        return Ok(output::print_json(&list.to_json())?);
    }
    let head = ["TABLE", "ROWS", "BYTES", "STATE OF"].map(str::to_owned).to_vec();
    let rows = list.tables.iter().map(|ListedTable { status: table, owners }| {
        let [name, owners] = [&table.name, &owners.join(", ")].map(escape);
        vec![name, table.rows.to_string(), table.bytes.to_string(), owners]
    });
    output::print_stdout(output::table(&std::iter::once(head).chain(rows).collect::<Vec<_>>()))?;
    if let Some(TablesSize { bytes, limit }) = list.total {
        output::print_stderr(format_args!("all tables have {bytes} bytes, and tables.bytes_max is {limit}"));
    }
    Ok(())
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

fn watch(options: &WatchOptions, interrupt: &Interrupt) -> Result<(), Failure> {
    let timeout = options.timeout.unwrap_or(WATCH_TIMEOUT);
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet table", timeout)?;
    let mut watcher = cluster.table(&options.table)?.watch(bytes_of(&options.prefix))?;
    interrupt.add_waker(watcher.waker());
    let waker = watcher.waker();
    // This thread wakes the watcher when the reader closes stdout, so that the command also ends if no further change arrives.
    std::thread::spawn(move || {
        output::wait_until_stdout_closes(None);
        // If this fails, the next change ends the wait.
        let _ = waker.wake();
    });

    let mut out = Vec::new();
    let mut last_error = None::<Instant>;
    loop {
        let change = watcher.next(if out.is_empty() { Duration::MAX } else { Duration::ZERO });
        match &change {
            Ok(Some(change)) if options.json => write_change(&mut out, change, watcher.was_expiry()),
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

        match change {
            Err(error) if error.is_temporary() && options.timeout.is_none() => {
                // During an outage, an error arrives after each `timeout`. A clearly longer pause shows a new outage, which gets its own
                // warning.
                let previous_error = last_error.replace(Instant::now());
                let is_new_outage =
                    previous_error.is_none_or(|previous| previous.elapsed() > timeout * 3 / 2);
                if is_new_outage {
                    output::print_stderr(format_args!(
                        "warning: {error}; the watch continues when a node answers"
                    ));
                }
            }
            change => drop(change.map_err(tercet_client::Error::for_watcher)?),
        }
    }
}

fn write_line(out: &mut Vec<u8>, change: &Change) -> io::Result<()> {
    let mut write_named = |name: &str, key: &[u8], value: &[u8], offset: u64| -> io::Result<()> {
        write!(out, "{name}\t")?;
        write_columns(out, key, value, offset)
    };
    match change {
        Change::Put(row) => write_named("put", &row.key, &row.value, row.offset),
        Change::Delete { key, offset } => write_named("delete", key, &[], *offset),
        Change::CaughtUp { offset } => write_named("caught_up", &[], &[], *offset),
    }
}

fn write_columns(out: &mut Vec<u8>, key: &[u8], value: &[u8], offset: u64) -> io::Result<()> {
    for column in [key, value] {
        write_escaped(out, column)?;
        out.push(b'\t');
    }
    writeln!(out, "{offset}")
}
