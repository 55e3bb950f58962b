//! The parameters `producer` and `sequence` of a request, and the errors for a sequence or an id that conflicts with the log.
//!
//! The cluster recognizes a repeated request by these two parameters. This file only removes them from [`Parameters`], and builds errors.
//! An event's *role* is its key, and whether it is a row.

use super::error::WebError;
use super::parameters::Parameters;
use crate::cli::events::difference::Difference;

/// The status for an id that belongs to a different stored event.
pub const OTHER_EVENT: &str = "422 Unprocessable Content";

/// The producer of a request, and the sequence of its first event.
pub struct Source {
    pub name: String,
    pub sequence: u64,
}

impl Source {
    pub fn take(parameters: &mut Parameters) -> Result<Option<Self>, WebError> {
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

    /// The error for a request that would skip sequences. `next` is the sequence that the cluster expects.
    pub fn explain_gap(&self, next: u64) -> WebError {
        let Self { name, sequence } = self;
        let name = name.escape_debug();
        WebError::wrong_sequence(format!(
            "producer '{name}' can't continue at sequence {sequence}; its next sequence is {next}"
        ))
    }

    pub fn explain_unknown_key(&self) -> WebError {
        let name = self.name.escape_debug();
        let sequence = self.sequence;
        WebError::wrong_sequence(format!(
            "producer '{name}' has used sequence {sequence}, but the Idempotency-Key is not known, so the event is not stored now; a \
             new event needs a new sequence"
        ))
    }

    pub fn explain_difference(&self, difference: &Difference, next: u64) -> WebError {
        if difference.has_other_role {
            return explain_other_role(difference);
        }
        if difference.id.is_some() {
            return explain_known_key(difference);
        }
        let Difference { sequence, offset, .. } = difference;
        let name = self.name.escape_debug();
        let conflict = match offset {
            // The offset 0 means that no event is stored under the sequence.
            0 => format!("has used sequence {sequence}, for example for an event with a known id"),
            _ => format!("has another event with sequence {sequence}, at offset {offset}"),
        };
        WebError::wrong_sequence(format!("producer '{name}' {conflict}; its next sequence is {next}"))
    }
}

pub fn explain_other_role(difference: &Difference) -> WebError {
    let Difference { line, offset, id, .. } = difference;
    let later = difference.describe_later_roles();
    let text = format!(
        "event {line} of this request repeats the one at offset {offset}, but that was stored with another key or name, or without rows=true, \
         or with it, or without a due time (a copied event has none); use a new {}{later}",
        if id.is_some() { "id" } else { "sequence" }
    );
    if id.is_some() { WebError::new(OTHER_EVENT, "Conflict", text) } else { WebError::wrong_sequence(text) }
}

pub fn explain_known_key(Difference { offset, .. }: &Difference) -> WebError {
    let text = format!(
        "the Idempotency-Key belongs to another event, at offset {offset}; use a new key, and with a producer its next sequence"
    );
    WebError::new(OTHER_EVENT, "Conflict", text)
}

/// The request has a used sequence, whose event has the same body, but not this `Idempotency-Key`.
pub fn explain_other_key(Difference { sequence, offset, .. }: &Difference) -> WebError {
    let text = format!(
        "sequence {sequence} belongs to an equal event with another Idempotency-Key, or with none, at offset {offset}; if this \
         request is no retry of that event, keep its key, and use the producer's next sequence"
    );
    WebError::new(OTHER_EVENT, "Conflict", text)
}
