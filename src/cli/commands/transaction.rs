//! `tercet transaction` reads one transaction as JSON, and commits it.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use tercet_ops::forms::transaction::{JSON_BYTES_MAX, Stored, commit, parse, to_json};
use tercet_ops::import::event::id_prefix;

use crate::args::connect::{self, ClusterOptions};
use crate::events::import::open_input;
use crate::terminal::exit::{Failure, Outcome, reserve_code_1};
use crate::terminal::interrupt::{GRACE, Interrupt};
use crate::terminal::output;

const INPUT_HELP: &str = r#"The input is one JSON object. Only `events` is required:
  {"id": "o17",
   "require": [{"table": "accounts", "key": "alice", "offset": 12}],
   "events": [{"send": {"topic": "orders.new", "body": "o17", "key": "alice"}},
              {"send": {"topic": "orders.due", "body": "o17", "after": "30s", "name": "o17"}},
              {"put": {"table": "accounts", "key": "alice", "value": "80"}},
              {"delete": {"table": "carts", "key": "alice"}},
              {"cancel": {"topic": "reminders", "name": "alice"}}]}
With "offset": null, the key must have no row. With an id, the command is safe to repeat; other writes under that id are an error.
It prints the offset of the first event. docs/TRANSACTIONS.md has all fields."#;

#[derive(Args)]
#[command(after_help = INPUT_HELP)]
pub struct TransactionOptions {
    /// Input file, or - for standard input
    #[arg(long, default_value = "-")]
    input: PathBuf,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub fn run(options: &TransactionOptions) -> Outcome {
    commit_input(&options.input, &options.cluster).map_err(reserve_code_1)
}

fn commit_input(input: &Path, options: &ClusterOptions) -> Outcome {
    let interrupt = Interrupt::install_with(
        GRACE,
        "interrupted; the transaction may be stored or not, so repeat it only if it has an id",
    )?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet transaction", options.timeout)?;
    let json = read_json(input)?;
    interrupt.check()?;
    let transaction = parse(&json, &id_prefix(&cluster)).map_err(Failure::usage)?;
    let Stored { committed, warnings } = commit(&cluster, &transaction)?;

    for warning in warnings {
        output::print_stderr(format_args!("warning: {warning}"));
    }
    let offset = committed.offset;
    if committed.is_duplicate && !options.json {
        output::print_stderr("duplicate: the id is known, so nothing was stored again");
    }
    let result = if options.json { to_json(&committed) } else { offset.into() };
    output::print_json(&result).map_err(|error| Failure::unprinted_offset(offset, error))?;
    Ok(ExitCode::SUCCESS)
}

fn read_json(input: &Path) -> Result<Vec<u8>, Failure> {
    let mut json = Vec::new();
    let read = open_input(input)?.take(JSON_BYTES_MAX as u64 + 1).read_to_end(&mut json);
    match read.map_err(|error| Failure::usage(format!("cannot read the transaction: {error}")))? {
        ..=JSON_BYTES_MAX => Ok(json),
        _ => Err(Failure::usage(format!(
            "the input is larger than {JSON_BYTES_MAX} bytes; use smaller events"
        ))),
    }
}
