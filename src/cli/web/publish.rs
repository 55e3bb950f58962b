//! `POST /v1/events`: publishes the body, or each of its lines.

use std::io::{ErrorKind as IoErrorKind, Read};
use std::path::Path;
use std::time::Instant;

use indicatif::ProgressBar;
use serde_json::Value;

use super::error::{TOO_LARGE, WebError};
use super::parameters::Parameters;
use super::publishers::{Named, Publishers};
use crate::base::limits::{EVENT_BODY_BYTES_MAX, ID_BYTES_MAX};
use crate::cli::publish::ack_log::AckLog;
use crate::cli::publish::duplicates::{Difference, Duplicates};
use crate::cli::publish::engine::{Engine, Job, Stop};
use crate::cli::publish::event::id_prefix;
use crate::cli::publish::input::{Input, InputEnd, Rules};
use crate::cli::publish::tally::Tally;
use crate::entry::{ID_ATTRIBUTE, validate_topic};
use crate::http::{Body, Exchange};
use crate::{Ack, Error, Event, Publisher};

const STOPS: &str = "tercet web is stopping";
const OTHER_EVENT: &str = "422 Unprocessable Content";

/// The producer of a request, and the sequence of its first event.
pub struct Source {
    pub name: String,
    pub sequence: u64,
}

impl Source {
    fn take(parameters: &mut Parameters) -> Result<Option<Self>, WebError> {
        match (parameters.take("producer"), parameters.take_number("sequence")?) {
            (None, None) => Ok(None),
            (Some(name), Some(sequence @ 1..)) => Ok(Some(Self { name, sequence })),
            (Some(_), Some(_)) => Err(WebError::bad_input("bad sequence '0': use a number from 1")),
            (None, Some(_)) => Err(WebError::bad_input("a sequence needs a producer")),
            (Some(name), None) => Err(WebError::bad_input(format!(
                "producer '{}' needs a sequence: the number of its first event in this request",
                name.escape_debug()
            ))),
        }
    }

    /// The cluster lacks the events before the first one.
    pub fn explain_gap(&self, next: u64) -> WebError {
        let Self { name, sequence } = self;
        let name = name.escape_debug();
        WebError::wrong_sequence(format!(
            "producer '{name}' can't continue at sequence {sequence}; its next sequence is {next}"
        ))
    }

    fn explain_unknown_key(&self) -> WebError {
        let (name, sequence) = (self.name.escape_debug(), self.sequence);
        WebError::wrong_sequence(format!(
            "producer '{name}' has used sequence {sequence}, but the Idempotency-Key is not known, so the event is not stored now; a \
             new event needs a new sequence"
        ))
    }

    pub fn explain_difference(&self, difference: &Difference, next: u64) -> WebError {
        if difference.id.is_some() {
            return explain_known_key(difference);
        }
        let Difference { sequence, offset, .. } = difference;
        let name = self.name.escape_debug();
        let conflict = match offset {
            0 => format!("has used sequence {sequence}, for example for an event with a known id"),
            _ => format!("has another event with sequence {sequence}, at offset {offset}"),
        };
        WebError::wrong_sequence(format!("producer '{name}' {conflict}; its next sequence is {next}"))
    }
}

/// The answer has the fields of `tercet publish --json`, and comes when all events are durable.
pub fn publish(
    exchange: &Exchange,
    mut parameters: Parameters,
    publishers: &Publishers,
) -> Result<Value, WebError> {
    let (topic, source) = (parameters.take("topic").unwrap_or_default(), Source::take(&mut parameters)?);
    let has_lines = parameters.take_flag("lines")? || topic.is_empty();
    parameters.finish()?;
    check_encoding(exchange)?;
    if !topic.is_empty() {
        validate_topic(&topic).map_err(|rule| {
            let topic = topic.escape_debug();
            WebError::bad_input(format!("bad topic '{topic}': {rule}"))
        })?;
    }
    let id = find_id(exchange, publishers)?;
    if has_lines && id.is_some() {
        return Err(WebError::bad_input(
            "Idempotency-Key is for one event; for lines, remove it, and use the parameters producer and sequence",
        ));
    }
    let tally = if has_lines {
        // Without a length, a program can publish its lines whenever it has some.
        if exchange.request.header("content-length").is_none() {
            exchange.body().set_timeout(None)?;
        }
        publish_lines(exchange.body(), &topic, source.as_ref(), publishers)?
    } else {
        let body = read_body(exchange, "event", EVENT_BODY_BYTES_MAX)?;
        let attributes = id.as_ref().map(|id| (ID_ATTRIBUTE, id.as_bytes()));
        let event = Event::new(&topic, &body).with_attributes(attributes.as_slice());
        let (mut tally, started) = (Tally::default(), Instant::now());
        let (ack, warning) = match &source {
            Some(source) => publishers.publish_named(source, event)?,
            None => (publishers.publish(event)?, None),
        };
        tally.warning = match (&source, ack.offset) {
            _ if !ack.is_duplicate || id.is_none() => warning,
            (Some(source), None) if warning.is_some() => return Err(source.explain_unknown_key()),
            _ => compare_by_id(&event, &ack, publishers)?.or(warning),
        };
        tally.record_sent(started);
        tally.record_ack(&ack, Instant::now());
        tally
    };
    let mut answer = tally.to_json();
    answer["complete"] = true.into();
    if let Some(warning) = &tally.warning {
        answer["warning"] = warning.trim_start_matches("warning: ").into();
    }
    Ok(answer)
}

/// The id from the header `Idempotency-Key`, whose value may have quotes.
fn find_id(exchange: &Exchange, publishers: &Publishers) -> Result<Option<String>, WebError> {
    let mut keys = exchange.request.headers("idempotency-key");
    let Some(key) = keys.next() else { return Ok(None) };
    let key = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(key);
    let prefix = id_prefix(&publishers.cluster);
    let bytes_max = ID_BYTES_MAX.saturating_sub(prefix.len());
    if keys.next().is_some() || !(1..=bytes_max).contains(&key.len()) {
        return Err(WebError::bad_input(format!(
            "bad Idempotency-Key: send one, with 1 to {bytes_max} bytes"
        )));
    }
    // The parser has replaced invalid bytes, so different keys could look the same.
    if key.contains(char::REPLACEMENT_CHARACTER) {
        return Err(WebError::bad_input("bad Idempotency-Key: it is not UTF-8; use ASCII"));
    }
    Ok(Some(prefix + key))
}

/// If the stored event can't be read, the id alone decides.
fn compare_by_id(event: &Event<'_>, ack: &Ack, publishers: &Publishers) -> Result<Option<String>, WebError> {
    let mut duplicates = Duplicates::new(publishers.cluster.clone(), event.topic, "", (ack.sequence, 1));
    duplicates.record_sent(ack.sequence, event);
    duplicates.record_ack(ack);
    duplicates.compare(true).map_err(|difference| explain_known_key(&difference))
}

fn explain_known_key(Difference { offset, .. }: &Difference) -> WebError {
    let text = format!(
        "the Idempotency-Key belongs to another event, at offset {offset}; use a new key, and with a producer its next sequence"
    );
    WebError::new(OTHER_EVENT, "Conflict", text)
}

fn check_encoding(exchange: &Exchange) -> Result<(), WebError> {
    match exchange.request.header("content-encoding") {
        Some(name) if !name.eq_ignore_ascii_case("identity") => Err(WebError::new(
            "415 Unsupported Media Type",
            "BadInput",
            "send the body without Content-Encoding",
        )),
        _ => Ok(()),
    }
}

pub fn read_body(exchange: &Exchange, what: &str, bytes_max: usize) -> Result<Vec<u8>, WebError> {
    check_encoding(exchange)?;
    let limit = bytes_max as u64;
    let too_large =
        || WebError::new(TOO_LARGE, "BadInput", format!("the {what} is larger than {limit} bytes"));
    let length = exchange.request.header("content-length").and_then(|length| length.parse::<u64>().ok());
    if length.is_some_and(|length| length > limit) {
        return Err(too_large());
    }
    let mut body = Vec::with_capacity(length.unwrap_or(0) as usize);
    exchange.body().take(limit + 1).read_to_end(&mut body).map_err(|error| match error.kind() {
        IoErrorKind::InvalidData | IoErrorKind::TimedOut => WebError::bad_input(error),
        _ => error.into(),
    })?;
    if body.len() as u64 > limit { Err(too_large()) } else { Ok(body) }
}

/// Sends the lines while the rest arrives.
fn publish_lines(
    body: Body,
    topic: &str,
    source: Option<&Source>,
    publishers: &Publishers,
) -> Result<Tally, WebError> {
    let Some(source) = source else {
        let mut publisher = publishers.cluster.anonymous_publisher()?;
        let outcome = run_engine(body, topic, None, &mut publisher, publishers);
        publisher.abandon();
        return outcome;
    };
    let slot = publishers.slot(&source.name);
    let mut slot = slot.lock(&source.name)?;
    // A new one knows what the cluster has. Lines can't be repeated here.
    slot.take().into_iter().for_each(Named::abandon);
    let mut named = Named::open(&publishers.cluster, &source.name)?;
    if source.sequence > named.next {
        let error = source.explain_gap(named.next);
        *slot = Some(named);
        return Err(error);
    }
    let outcome = run_engine(body, topic, Some((source, named.next)), &mut named.publisher, publishers);
    named.next = named.next.max(named.publisher.next_sequence());
    match &outcome {
        Ok(_) => *slot = Some(named),
        Err(_) => named.abandon(),
    }
    outcome
}

/// `source` has the cluster's next sequence.
fn run_engine(
    body: Body,
    topic: &str,
    source: Option<(&Source, u64)>,
    publisher: &mut Publisher,
    publishers: &Publishers,
) -> Result<Tally, WebError> {
    let is_json = topic.is_empty();
    let (producer, first_sequence, next) = match source {
        Some((Source { name, sequence }, next)) => (Some(name.as_str()), *sequence, next),
        None => (None, 1, 1),
    };
    publisher.set_next_sequence(first_sequence);
    let waker = publisher.waker();
    let wake = move || {
        // If this fails, the next poll finds the lines.
        let _ = waker.wake();
    };
    let input = Input::spawn_with(body, Rules { is_json, ..Rules::default() }, wake);
    let (cluster, name) = (publishers.cluster.clone(), producer.unwrap_or_default());
    let duplicates =
        Duplicates::new(cluster, topic, name, (first_sequence, next)).with_input(Path::new("-"), is_json);
    let (interrupt, bar) = (&publishers.interrupt, ProgressBar::hidden());
    let job = Job { topic, producer, first_sequence, pace: None, interrupt, bar: &bar };
    let engine = Engine::new(publisher, input, duplicates, AckLog::create(None)?, job);
    let (tally, outcome) = engine.run_for_program();
    let Err(stop) = outcome else { return Ok(tally) };
    let mut stored = tally.acknowledged;
    let error = match (stop, source) {
        (Stop::Different(difference), _) if difference.id.is_some() => {
            stored = difference.line - 1;
            WebError::new(OTHER_EVENT, "Conflict", difference.describe_id())
        }
        (Stop::Different(difference), Some((source, next))) => {
            // The lines from there on were taken for duplicates, but the log has other events.
            stored = difference.line - 1;
            source.explain_difference(&difference, next)
        }
        (Stop::Client(error), _) if error.is_temporary() && tally.published > 0 => {
            WebError::unconfirmed(&error)
        }
        (Stop::Client(error @ Error::Fenced { .. }), _) if tally.published > stored => {
            WebError::unconfirmed(&error)
        }
        (Stop::Client(error), _) => error.into(),
        (Stop::Input(ending @ InputEnd::NoEvent { line: 1, .. }), _) if is_json => {
            WebError::bad_input(format!("{ending}. For other bodies, add the parameter topic"))
        }
        (Stop::Input(ending @ InputEnd::TooLong { .. }), _) => WebError::new(TOO_LARGE, "BadInput", ending),
        (Stop::Input(ending), _) => WebError::bad_input(ending),
        (Stop::AckLog(failure), _) => failure.into(),
        (Stop::Interrupted | Stop::Different(_), _) if tally.published > 0 => WebError::unconfirmed(&STOPS),
        (Stop::Interrupted | Stop::Different(_), _) => {
            WebError::new("503 Service Unavailable", "Unavailable", STOPS)
        }
    };
    Err(error.with_field("acknowledged", stored))
}

/// An event that was published alone.
pub fn compare(
    named: &Named,
    source: &Source,
    event: &Event<'_>,
    ack: &Ack,
    publishers: &Publishers,
) -> Result<Option<String>, WebError> {
    let sequences = (source.sequence, named.next);
    let mut duplicates = Duplicates::new(publishers.cluster.clone(), event.topic, &source.name, sequences);
    duplicates.record_sent(source.sequence, event);
    duplicates.record_ack(ack);
    duplicates.record_not_stored(named.publisher.take_not_stored());
    // If the stored event can't be read, for example because retention has deleted it, the sequence alone decides.
    let compared = duplicates.compare(true);
    compared.map_err(|difference| source.explain_difference(&difference, named.next))
}
