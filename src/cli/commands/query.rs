//! `tercet query` sends one request to the service that runs in the nodes, and prints the answer.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use data_encoding::BASE64;
use serde_json::json;

use crate::base::limits::QUERY_BYTES_MAX;
use crate::cli::args::connect::{self, TlsOptions};
use crate::cli::args::parse_timeout;
use crate::cli::terminal::exit::{Failure, Outcome};
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output;

#[derive(Args)]
#[command(after_help = "The answer is printed as it is. Only a terminal gets a newline after it.")]
pub struct QueryOptions {
    /// Name of the service
    service: String,
    /// The request, or - for standard input. Default: an empty one
    request: Option<OsString>,
    /// Client addresses of one or more nodes, comma-separated. The first one that can answer does so
    #[arg(long, env = "TERCET_SERVERS")]
    servers: String,
    #[command(flatten)]
    tls: TlsOptions,
    /// The answer must include the event with this offset. Default: all events that were acknowledged before
    #[arg(long)]
    offset: Option<u64>,
    /// Give up after this long (exit code 3)
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    timeout: Duration,
    /// Print one JSON object: `answer` or `answer_base64`, and the last `offset` that it includes
    #[arg(long)]
    json: bool,
}

pub fn run(options: &QueryOptions) -> Outcome {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet query", options.timeout)?;
    let mut service = cluster.service(&options.service)?;
    let request = options.request.clone().unwrap_or_default().into_vec();
    let request = if request == b"-" { read_request()? } else { request };
    let mut answer = service.query(request, options.offset)?;
    if options.json {
        let offset = service.last_offset();
        output::print_json(&match str::from_utf8(&answer) {
            Ok(text) => json!({ "answer": text, "offset": offset }),
            Err(_) => json!({ "answer_base64": BASE64.encode(&answer), "offset": offset }),
        })?;
    } else {
        if std::io::stdout().is_terminal() && !answer.ends_with(b"\n") {
            answer.push(b'\n');
        }
        output::print_bytes(&answer)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn read_request() -> Result<Vec<u8>, Failure> {
    let mut request = Vec::new();
    let read = output::Stdin.take(QUERY_BYTES_MAX as u64 + 1).read_to_end(&mut request);
    match read.map_err(|error| Failure::usage(format!("cannot read the request: {error}")))? {
        ..=QUERY_BYTES_MAX => Ok(request),
        _ => Err(Failure::usage(format!("the request is larger than {QUERY_BYTES_MAX} bytes; ask for less"))),
    }
}
