//! The parameters `producer` and `sequence` of a request, and the errors for a sequence that conflicts with the log.
//!
//! The cluster recognizes a repeated request by these two parameters. This file only removes them from [`Parameters`], and builds errors.

use tercet_client::{Error, describe_reused_sequences};
use tercet_core::base::text::shown;

use super::error::{OTHER_EVENT, WebError};
use super::parameters::Parameters;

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
                shown(name)
            ))),
        }
    }

    /// The error for a request that would skip sequences. `next` is the sequence that the cluster expects.
    pub fn explain_gap(&self, next: u64) -> WebError {
        let Self { name, sequence } = self;
        let name = shown(name);
        WebError::wrong_sequence(format!(
            "producer '{name}' can't continue at sequence {sequence}; its next sequence is {next}"
        ))
    }

    /// The answer to an error of the publisher.
    pub fn explain(&self, error: Error) -> WebError {
        if matches!(error, Error::IdReused { .. }) {
            return WebError::new(
                OTHER_EVENT,
                "Conflict",
                format!("{error}, and a sequence after {}", self.sequence),
            );
        }
        let Error::SequenceReused { first, last, next_sequence, obstacle, .. } = error else {
            return error.into();
        };
        let problem = describe_reused_sequences(first, last, obstacle.as_deref());
        WebError::wrong_sequence(format!("{problem}; its next sequence is {next_sequence}"))
    }
}
