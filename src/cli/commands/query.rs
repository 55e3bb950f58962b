//! `tercet query` and `tercet call` send one request to the service that runs in the nodes, and print the answer.
//!
//! A query only reads. A call is an event, so it can change the state.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use data_encoding::BASE64;
use serde_json::{Value, json};
use tercet_client::Error;
use tercet_core::base::limits::{EVENT_BODY_BYTES_MAX, QUERY_BYTES_MAX};
use tercet_core::entry::check_id;
use tercet_ops::forms::call::with_call;
use tercet_ops::import::event::id_prefix;

use crate::args::connect::{self, TlsOptions};
use crate::args::parse_timeout;
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output;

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

#[derive(Args)]
#[command(after_help = "The reply is printed as it is. Only a terminal gets a newline after it.\n\
The exit code is 1 if the service rejects the call, if there is no such service, or if the reply to a repeated call is no longer stored.\n\
After exit code 3 or a signal, the call may be applied or not. Repeat the command only if it has --id.")]
pub struct CallOptions {
    /// Name of the service
    service: String,
    /// The request, or - for standard input. Default: an empty one
    request: Option<OsString>,
    /// Client addresses of one or more nodes, comma-separated
    #[arg(long, env = "TERCET_SERVERS")]
    servers: String,
    #[command(flatten)]
    tls: TlsOptions,
    /// Topic of the call's event
    #[arg(long)]
    topic: String,
    /// The event's attribute `key`
    #[arg(long)]
    key: Option<String>,
    /// Makes the command safe to repeat: a recent call with the same topic and id is applied only once, and has the same reply
    #[arg(long)]
    id: Option<String>,
    /// Give up after this long (exit code 3)
    #[arg(long, default_value = "30s", value_parser = parse_timeout)]
    timeout: Duration,
    /// Print one JSON object: `reply` or `reply_base64`, the call's `offset`, and `is_duplicate`
    #[arg(long)]
    json: bool,
}

pub fn run(options: &QueryOptions) -> Outcome {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet query", options.timeout)?;
    let mut service = cluster.service(&options.service)?;
    let request = read_request(options.request.as_ref(), QUERY_BYTES_MAX)?;
    let answer = service.query(request, options.offset)?;
    if options.json {
        print_json("answer", &answer, json!({ "offset": service.last_offset() }))
    } else {
        print_bytes(answer)
    }
}

pub fn call(options: &CallOptions) -> Outcome {
    let _interrupt = Interrupt::install(Duration::ZERO)?;
    connect::check_topic(&options.topic)?;
    options.id.as_ref().map_or(Ok(()), |id| check_id(id.as_bytes())).map_err(Failure::usage)?;
    let cluster = connect::cluster(&options.servers, &options.tls, "tercet call", options.timeout)?;
    let request = read_request(options.request.as_ref(), EVENT_BODY_BYTES_MAX)?;
    let id = options.id.as_ref().map(|id| id_prefix(&cluster) + id);
    let result = with_call(&options.topic, &request, options.key.as_deref(), id.as_deref(), |event| {
        let mut caller = cluster.anonymous_caller(&options.service)?;
        let result = caller.call(event);
        caller.abandon();
        result
    });
    let reply = result.map_err(|error| match &error {
        Error::NotAcknowledged { reason, .. } => {
            let advice = if id.is_some() {
                "repeat this command"
            } else {
                "without --id, a repetition can be applied twice"
            };
            Failure::new(error.exit_code(), format!("the call may be applied or not; {advice}: {reason}"))
        }
        _ => error.into(),
    })?;
    if options.json {
        print_json(
            "reply",
            &reply.body,
            json!({ "offset": reply.offset, "is_duplicate": reply.is_duplicate }),
        )
    } else {
        print_bytes(reply.body)
    }
}

/// Prints `object` with one more field, which has the service's bytes.
fn print_json(field: &str, bytes: &[u8], mut object: Value) -> Outcome {
    match str::from_utf8(bytes) {
        Ok(text) => object[field] = text.into(),
        Err(_) => object[format!("{field}_base64")] = BASE64.encode(bytes).into(),
    }
    output::print_json(&object)?;
    Ok(ExitCode::SUCCESS)
}

fn print_bytes(mut bytes: Vec<u8>) -> Outcome {
    if std::io::stdout().is_terminal() && !bytes.ends_with(b"\n") {
        bytes.push(b'\n');
    }
    output::print_bytes(&bytes)?;
    Ok(ExitCode::SUCCESS)
}

fn read_request(argument: Option<&OsString>, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    if argument.is_none_or(|text| text != "-") {
        return Ok(argument.cloned().unwrap_or_default().into_vec());
    }
    let mut request = Vec::new();
    let read = output::Stdin.take(bytes_max as u64 + 1).read_to_end(&mut request);
    if read.map_err(|error| Failure::usage(format!("cannot read the request: {error}")))? > bytes_max {
        return Err(Failure::usage(format!("the request is larger than {bytes_max} bytes; ask for less")));
    }
    Ok(request)
}
