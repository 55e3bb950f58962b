//! Turns errors into HTTP answers: a status, and a JSON object with `error` and `kind`.
//!
//! A stream has sent its status before an error occurs. There the error becomes the last line, and the connection closes.
//!
//! This file also adds warnings to successful answers.

use std::fmt::Display;
use std::io::{self, Write};

use serde_json::{Map, Value};
use tercet_client::{Error, ErrorKind};
use tercet_core::http::{Exchange, Stream};
use tercet_ops::forms::json::to_json_line;
use tercet_ops::forms::place::BadPlace;

use super::JSON;

pub const TOO_LARGE: &str = "413 Content Too Large";
pub const OTHER_EVENT: &str = "422 Unprocessable Content";
const GONE: &str = "410 Gone";
pub const STOPS: &str = "tercet web is stopping";

/// Why a request is not answered as its client wanted.
#[derive(Debug)]
pub enum WebError {
    Answer {
        /// The status line of HTTP.
        status: &'static str,
        /// The name of an [`ErrorKind`].
        kind: String,
        text: String,
        /// More fields of the answer.
        fields: Map<String, Value>,
    },
    /// A CORS preflight: a browser asks whether it may send the real request. `guards` has added the headers that allow it.
    /// The answer is 200. It is an error only so that the request ends before it reaches a handler.
    Preflight,
    /// The connection has failed, so nobody gets an answer.
    Connection(io::Error),
}

/// Adds a sentence to the field `warning` of a successful answer.
pub fn add_warning(answer: &mut serde_json::Value, warning: Option<String>) {
    let Some(warning) = warning else { return };
    let earlier = answer["warning"].as_str().map(|text| format!("{text}. Also, ")).unwrap_or_default();
    answer["warning"] = (earlier + warning.trim_start_matches("warning: ")).into();
}

impl WebError {
    pub fn new(status: &'static str, kind: &str, text: impl ToString) -> Self {
        Self::Answer { status, kind: kind.to_owned(), text: text.to_string(), fields: Map::new() }
    }

    pub fn bad_input(text: impl ToString) -> Self {
        Self::new("400 Bad Request", "BadInput", text)
    }

    pub fn forbidden(text: impl ToString) -> Self {
        Self::new("403 Forbidden", "Refused", text)
    }

    pub fn unavailable(text: impl ToString) -> Self {
        Self::new("503 Service Unavailable", "Unavailable", text)
    }

    pub fn limit_reached(text: impl ToString) -> Self {
        Self::new("503 Service Unavailable", "LimitReached", text)
    }

    pub fn wrong_sequence(text: impl ToString) -> Self {
        Self::new("409 Conflict", "Conflict", text)
    }

    /// Events were sent, but their acknowledgements are missing.
    pub fn unconfirmed(reason: &impl Display) -> Self {
        let advice = "Repeat the request only with the same Idempotency-Key, or producer and sequence; otherwise it can be stored twice";
        let text = format!("it may be stored or not: {reason}. {advice}");
        Self::new("504 Gateway Timeout", "NotAcknowledged", text)
    }

    pub fn with_field(mut self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        if let Self::Answer { fields, .. } = &mut self {
            fields.insert(name.to_owned(), value.into());
        }
        self
    }

    /// If the error reports deleted events, replaces its text with the message for a client that watches a table.
    pub fn for_watcher(mut self) -> Self {
        if let Self::Answer { status: GONE, kind, text, .. } = &mut self
            && kind == "NotFound"
        {
            *text = Error::ChangesDeleted.to_string();
        }
        self
    }

    pub fn not_found(method: &str, path: &str) -> Self {
        Self::new("404 Not Found", "NotFound", format!("there is no {method} {path}"))
    }

    /// `methods` are those that the path allows.
    pub fn wrong_method(exchange: &mut Exchange, methods: &str, advice: &str) -> Self {
        exchange.add_header("Allow", methods);
        Self::new("405 Method Not Allowed", "BadInput", format!("use {methods}{advice}"))
    }

    pub fn answer(self, exchange: &mut Exchange) -> io::Result<()> {
        match self {
            Self::Connection(error) => Err(error),
            Self::Preflight => exchange.answer("200 OK", JSON, b""),
            Self::Answer { status, kind, text, fields } => {
                exchange.answer(status, JSON, &to_line(&kind, &text, fields))
            }
        }
    }

    /// Writes this error as the last line of a stream. Returns a connection error, which closes the connection, so the client sees that the
    /// answer is incomplete.
    pub fn end(self, stream: &mut Stream<'_>) -> Self {
        let sent = match self {
            Self::Answer { kind, text, fields, .. } => {
                stream.write_all(&to_line(&kind, &text, fields)).and_then(|()| stream.flush())
            }
            Self::Preflight | Self::Connection(_) => Ok(()),
        };
        Self::Connection(sent.err().unwrap_or_else(|| io::ErrorKind::ConnectionAborted.into()))
    }

    /// Whether the error has the kind `Unavailable`. A stream for an `EventSource` retries after such an error.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Answer { kind, .. } if kind == "Unavailable")
    }
}

fn to_line(kind: &str, text: &str, mut fields: Map<String, Value>) -> Vec<u8> {
    fields.insert("error".to_owned(), text.into());
    fields.insert("kind".to_owned(), kind.into());
    to_json_line(&fields.into())
}

impl From<BadPlace> for WebError {
    fn from(error: BadPlace) -> Self {
        Self::bad_input(error.to_string())
    }
}

impl From<io::Error> for WebError {
    fn from(error: io::Error) -> Self {
        Self::Connection(error)
    }
}

impl From<Error> for WebError {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::IdReused { .. } => return Self::new(OTHER_EVENT, "Conflict", error),
            Error::Trimmed { .. }
            | Error::TimeTrimmed { .. }
            | Error::EventsLost { .. }
            | Error::ReplyForgotten { .. } => GONE,
            Error::Rejected { .. } => "422 Unprocessable Content",
            Error::EventTooLarge { .. } => TOO_LARGE,
            Error::Conflict { .. } => "412 Precondition Failed",
            Error::TablesFull { .. } | Error::IdsFull { .. } => "507 Insufficient Storage",
            // No descriptor or memory is free at the moment.
            Error::System { .. } => "503 Service Unavailable",
            _ => status(error.kind()),
        };
        Self::new(status, &format!("{:?}", error.kind()), &error)
    }
}

const fn status(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Unavailable => "503 Service Unavailable",
        ErrorKind::BadInput => "400 Bad Request",
        ErrorKind::Refused => "403 Forbidden",
        ErrorKind::PublisherEnded | ErrorKind::Conflict => "409 Conflict",
        ErrorKind::NotFound => "404 Not Found",
        ErrorKind::NotAcknowledged => "504 Gateway Timeout",
        _ => "500 Internal Server Error",
    }
}
