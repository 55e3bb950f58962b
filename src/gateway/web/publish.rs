//! `POST /v1/events`: publishes the body, or each of its lines.
//!
//! A client that gets no answer can't know whether its events are stored. It can safely repeat a request that has a producer and a
//! sequence, or ids. Another event under a used sequence or id gets an error.
//!
//! A single event goes through [`Publishers`]. Lines go through the engine of `tercet publish` while the body still arrives. So a
//! failed request can have stored some lines, and its error has their number. A request with lines opens its named producer again, which
//! ends any other publisher with that name.

use std::time::Instant;

use serde_json::Value;
use tercet_client::{Due, Error, Event, Publisher, Timing};
use tercet_core::base::limits::{EVENT_BODY_BYTES_MAX, ID_BYTES_MAX};
use tercet_core::base::text::shown;
use tercet_core::base::units::counted;
use tercet_core::entry::{ID_ATTRIBUTE, KEY_ATTRIBUTE, Trace, validate_topic};
use tercet_core::http::{Body, Exchange};
use tercet_ops::import::engine::{self, Job, Progress, Report, Stop};
use tercet_ops::import::event::{Fields, KEY_BYTES_MAX, id_prefix};
use tercet_ops::import::input::{Input, InputEnd, Rules};
use tercet_ops::import::tally::Tally;

use super::error::{OTHER_EVENT, STOPS, TOO_LARGE, WebError, add_warning};
use super::parameters::{Parameters, take_time};
use super::publishers::{NamedPublisher, Publishers};
use super::source::Source;
use super::trace::read_trace;
use super::upload::{Lines, check_encoding, read_body};

/// The longest name of a JSON field. A name can be a path such as `a.b`, and each part costs a recursive call.
const FIELD_BYTES_MAX: usize = 255;

/// The parameters of a request.
struct Options {
    /// Empty: each line has its own topic.
    topic: String,
    /// The producer and its first sequence. `None`: an anonymous producer publishes the events.
    source: Option<Source>,
    /// Each line of the body is an event. Otherwise the whole body is one event.
    has_lines: bool,
    /// The key of a single event. For lines, the name of the JSON field that has the key.
    key: Option<String>,
    /// The name of the JSON field that has the id of each line.
    id: Option<String>,
    /// A line whose id belongs to a different event is only counted, and doesn't fail the request.
    keeps_first: bool,
    /// Each line puts a row into the table `topic`.
    are_rows: bool,
    /// A line without a valid key is only counted.
    skips_bad_keys: bool,
    /// When each row expires, or when each other event is due.
    due: Option<Due>,
    trace: Option<Trace>,
}

impl Options {
    fn parse(mut parameters: Parameters, trace: Option<Trace>) -> Result<Self, WebError> {
        let topic = parameters.take("topic").unwrap_or_default();
        let source = Source::take(&mut parameters)?;
        let has_lines = parameters.take_flag("lines")? || topic.is_empty();
        let key = parameters.take("key");
        let id = parameters.take("id");
        // For a single event, `keep_first` stays unread, so `finish` refuses it.
        let keeps_first = has_lines && parameters.take_flag("keep_first")?;
        let are_rows = parameters.take_flag("rows")?;
        let skips_bad_keys = parameters.take_flag("skip_bad_keys")?;
        let due = take_due(&mut parameters, are_rows, has_lines)?;
        parameters.finish()?;

        if (are_rows || skips_bad_keys) && !(has_lines && key.is_some()) {
            return Err(WebError::bad_input(
                "rows and skip_bad_keys need lines=true and key; for one row, use PUT /v1/tables/NAME/KEY",
            ));
        }
        if !topic.is_empty() {
            validate_topic(&topic)
                .map_err(|rule| WebError::bad_input(format!("bad topic '{}': {rule}", shown(&topic))))?;
        }
        if !has_lines && id.is_some() {
            return Err(WebError::bad_input(
                "id names a field, and needs lines=true; for one event, send the header Idempotency-Key",
            ));
        }
        let limit = if has_lines { FIELD_BYTES_MAX } else { KEY_BYTES_MAX };
        for (name, value) in [("key", &key), ("id", &id)] {
            if value.as_ref().is_some_and(|value| !(1..=limit).contains(&value.len())) {
                return Err(WebError::bad_input(format!("bad {name}: use 1 to {limit} bytes")));
            }
        }
        Ok(Self { topic, source, has_lines, key, id, keeps_first, are_rows, skips_bad_keys, due, trace })
    }
}

fn take_due(parameters: &mut Parameters, are_rows: bool, has_lines: bool) -> Result<Option<Due>, WebError> {
    let delay = take_time(parameters, "after", "at")?;
    let expiry = take_time(parameters, "expire", "expire_at")?;
    let name = parameters.take("name").map(String::into_bytes);
    let problem = match () {
        () if are_rows && delay.is_some() => {
            "a row can't be delayed; delay an event whose consumer writes the row"
        }
        () if !are_rows && expiry.is_some() => "only rows expire; add rows=true, or use after",
        () if name.is_some() && (has_lines || delay.is_none()) => {
            "name needs one event without lines=true, and after or at"
        }
        () => return Ok(delay.or(expiry).map(|time| Due { time, name })),
    };
    Err(WebError::bad_input(problem))
}

/// The answer has the fields of `tercet publish --json`, and comes when all events are durable.
pub fn publish(
    exchange: &mut Exchange,
    parameters: Parameters,
    publishers: &Publishers,
) -> Result<Value, WebError> {
    let options = Options::parse(parameters, read_trace(&exchange.request))?;
    check_encoding(exchange)?;
    let tally = match (options.has_lines, read_idempotency_key(exchange, publishers)?) {
        (true, Some(_)) => {
            return Err(WebError::bad_input(
                "Idempotency-Key is for one event; for lines, remove it, and use the parameter id, or producer and sequence",
            ));
        }
        (true, None) => {
            // A body without a length can be a stream with long pauses between its lines, so it gets no timeout.
            if exchange.request.header("content-length").is_none() {
                exchange.body().set_timeout(None);
            }
            publish_lines(exchange.body(), &options, publishers)?
        }
        (false, id) => {
            // `_share` reserves the body's memory in the budget until the cluster has answered.
            let (body, _share) = read_body(exchange, &publishers.budget, "event", EVENT_BODY_BYTES_MAX)?;
            publish_one(&body, id.as_deref(), &options, publishers)?
        }
    };

    let mut answer = tally.to_json();
    answer["complete"] = true.into();
    add_warning(&mut answer, join_warnings(&tally));
    Ok(answer)
}

/// All warnings about the sent events, as one text. An upload that fails in the middle needs them too.
fn join_warnings(tally: &Tally) -> Option<String> {
    let texts = Vec::from_iter(tally.warnings.iter().map(|warning| warning.trim_start_matches("warning: ")));
    (!texts.is_empty()).then(|| texts.join(". Also, "))
}

fn publish_one(
    body: &[u8],
    id: Option<&str>,
    options: &Options,
    publishers: &Publishers,
) -> Result<Tally, WebError> {
    let attributes = [(KEY_ATTRIBUTE, options.key.as_deref()), (ID_ATTRIBUTE, id)].into_iter();
    let mut attributes =
        Vec::from_iter(attributes.filter_map(|(name, value)| Some((name, value?.as_bytes()))));
    options.trace.iter().for_each(|trace| trace.add_to(&mut attributes));
    let event = Event::new(&options.topic, body).with_attributes(&attributes);
    let timing = options.due.as_ref().map_or(Timing::Now, Timing::Later);
    let mut tally = Tally::default();
    let started = Instant::now();
    let ack = match &options.source {
        Some(source) => publishers.publish_named(source, event, timing)?,
        None => publishers.publish(event, timing)?,
    };
    tally.record_sent(started);
    tally.record_ack(&ack, Instant::now());
    Ok(tally)
}

/// The id from the header `Idempotency-Key`, whose value may have quotes.
pub fn read_idempotency_key(
    exchange: &Exchange,
    publishers: &Publishers,
) -> Result<Option<String>, WebError> {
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

/// Sends the lines while the rest arrives.
fn publish_lines(body: Body, options: &Options, publishers: &Publishers) -> Result<Tally, WebError> {
    let Some(source) = &options.source else {
        let mut publisher = publishers.cluster.anonymous_publisher()?;
        // The engine polls all the time, so the publisher needs no thread.
        publisher.end_thread();
        let outcome = run_engine(body, options, &mut publisher, publishers);
        // This closes the publisher without waiting. After an error, `outcome` already says how many lines are acknowledged.
        publisher.abandon();
        return outcome;
    };
    let mut lease = publishers.lease(&source.name)?;
    let slot = &mut lease.client;
    // A kept publisher can be outdated, and the body can't be read again for a second attempt. So the producer is opened again.
    if let Some(kept) = slot.take() {
        kept.abandon();
    }
    let mut named = NamedPublisher::open(&publishers.cluster, &source.name)?;
    if source.sequence > named.next {
        let error = source.explain_gap(named.next);
        *slot = Some(named);
        return Err(error);
    }
    let outcome = run_engine(body, options, &mut named.publisher, publishers);
    // A repeated request can end before the producer's last sequence, and must not lower `next`.
    named.next = named.next.max(named.publisher.next_sequence());
    match &outcome {
        Ok(_) => *slot = Some(named),
        // Events may still be in flight, so `next` is uncertain. The next request opens the producer again.
        Err(_) => named.abandon(),
    }
    outcome
}

/// Publishes the lines of the body, and waits for their acknowledgements.
fn run_engine(
    body: Body,
    options: &Options,
    publisher: &mut Publisher,
    publishers: &Publishers,
) -> Result<Tally, WebError> {
    let topic = options.topic.as_str();
    let source = options.source.as_ref();
    publisher.set_next_sequence(source.map_or(1, |it| it.sequence));
    let fields = Fields {
        is_forced: false,
        key: options.key.clone(),
        id: options.id.clone(),
        id_prefix: id_prefix(&publishers.cluster),
        are_rows: options.are_rows,
        are_exported: false,
        repeats_timers: false,
        keeps_ids: false,
        skips_bad_keys: options.skips_bad_keys,
        due: options.due.clone(),
        trace: options.trace.clone(),
    };

    let is_json = topic.is_empty();
    let rules = Rules { is_json, ..Rules::default() };
    let (lines, mut shares) = Lines::new(body, &publishers.budget, rules);
    let input = Input::spawn_for(lines, rules, publisher);
    let job = Job { topic, is_json, fields, keeps_first: options.keeps_first, ..Job::default() };
    // The memory of answered lines returns to the budget while the upload continues.
    let mut release_memory = |progress: Progress, publisher: &Publisher| {
        publisher.free_memory();
        shares.release(progress.answered_line);
        publishers.interrupt.is_set()
    };
    let Report { mut tally, lines, outcome } = engine::run(publisher, input, job, &mut release_memory);

    let Err(stop) = outcome else { return Ok(tally) };
    // Only the lines before the first one that is not stored count.
    let stored = match &stop {
        Stop::ReusedIds(reused) => reused.lines[0] - 1,
        _ => lines.after_events(tally.acknowledged) - 1,
    };
    // The refusal of one event can overtake the acknowledgements of earlier events.
    let unacknowledged = tally.published - tally.acknowledged;
    let is_repetition = matches!(stop, Stop::Client(Error::SequenceReused { .. }));
    let is_nothing_stored = is_repetition || (!is_json && publisher.has_written_nothing());
    if unacknowledged > 0 && !is_nothing_stored {
        let events = counted(unacknowledged, "further event was", "further events were");
        tally.warnings.push(format!("{events} sent, and may be stored or not"));
    }
    let mut error = explain(stop, &tally, options).with_field("acknowledged", stored);
    for (name, count) in tally.list_omissions() {
        error = error.with_field(name, count);
    }
    if let Some(warning) = join_warnings(&tally) {
        error = error.with_field("warning", warning);
    }
    Err(error)
}

/// Turns the reason for an early end into an answer. `unconfirmed` tells the client that sent events may be stored or not.
fn explain(stop: Stop, tally: &Tally, options: &Options) -> WebError {
    match (stop, &options.source) {
        (Stop::ReusedIds(reused), _) => WebError::new(OTHER_EVENT, "Conflict", reused),
        (Stop::Client(error @ Error::SequenceReused { .. }), Some(source)) => source.explain(error),
        (Stop::Client(error), _) if error.is_temporary() && tally.published > 0 => {
            WebError::unconfirmed(&error)
        }
        (Stop::Client(error @ (Error::Fenced { .. } | Error::System { .. })), _)
            if tally.published > tally.acknowledged =>
        {
            WebError::unconfirmed(&error)
        }
        (Stop::Client(error), _) => error.into(),
        (Stop::Input(ending @ InputEnd::NoEvent { line: 1, .. }), _) if options.topic.is_empty() => {
            WebError::bad_input(format!("{ending}. For other bodies, add the parameter topic"))
        }
        (Stop::Input(ending @ (InputEnd::NoField { .. } | InputEnd::AllSkipped(_))), _) => {
            WebError::bad_input(
                ending.to_string().replace("--key", "the parameter key").replace("--id", "the parameter id"),
            )
        }
        (Stop::Input(ending @ InputEnd::TooLong { .. }), _) => WebError::new(TOO_LARGE, "BadInput", ending),
        (Stop::Input(ending @ InputEnd::NoMemory(_)), _) => WebError::limit_reached(ending),
        (Stop::Input(ending), _) => WebError::bad_input(ending),
        (Stop::Interrupted, _) if tally.published > 0 => WebError::unconfirmed(&STOPS),
        (Stop::Interrupted, _) => WebError::unavailable(STOPS),
    }
}
