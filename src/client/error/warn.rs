//! Logs the warnings of the client library, through `tracing` or to stderr.
//!
//! A mistake in a loop would flood the log. So each static [`GivenWarnings`] remembers its texts for the whole process, and gives each
//! once.

use std::fmt::Display;
use std::io::Write;
use std::sync::Mutex;

use tercet_core::entry::explain_foreign_wildcard;

use crate::system::process::lock_unless_forked;

/// A process gives at most this many warnings of one kind: the filters and topics of `tercet web` come from its users.
const WARNINGS_OF_KIND_MAX: usize = 32;

pub(crate) static FILTER_WARNINGS: GivenWarnings = GivenWarnings::new();

/// Logs a warning. In a program without a `tracing` subscriber, it goes to stderr: otherwise nobody would see it.
pub(crate) fn warn(text: impl Display) {
    if tracing::dispatcher::has_been_set() {
        tracing::warn!("{text}");
    } else {
        // stderr can be closed.
        let _ = writeln!(std::io::stderr(), "tercet: {text}");
    }
}

pub(crate) fn log_warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| warn(format_args!("warning: {warning}")));
}

/// The warning about a filter in the syntax of another system, once. It is valid, but probably matches nothing.
#[doc(hidden)]
pub fn take_filter_warning(filter: &str) -> Option<String> {
    FILTER_WARNINGS.take_once(explain_foreign_wildcard(filter)?)
}

/// The warnings of one kind that this process has given.
pub(crate) struct GivenWarnings(Mutex<Vec<String>>);

impl GivenWarnings {
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// The warning about this mistake, unless it was given before.
    pub fn take_once(&self, mistake: String) -> Option<String> {
        let mut given = lock_unless_forked(&self.0)?;
        if given.len() == WARNINGS_OF_KIND_MAX || given.contains(&mistake) {
            return None;
        }
        let mut warning = format!("warning: {mistake}");
        given.push(mistake);
        if given.len() == WARNINGS_OF_KIND_MAX {
            warning.push_str(". Further warnings of this kind are left out");
        }
        Some(warning)
    }

    pub fn warn_once(&self, mistake: String) {
        self.take_once(mistake).into_iter().for_each(warn);
    }
}

#[cfg(test)]
mod tests {
    use super::{GivenWarnings, WARNINGS_OF_KIND_MAX};

    #[test]
    fn limit_is_announced_and_applies_to_one_kind() {
        let filters = GivenWarnings::new();
        let given: Vec<String> = (0..100).filter_map(|at| filters.take_once((at / 2).to_string())).collect();
        assert_eq!(given.len(), WARNINGS_OF_KIND_MAX);
        assert_eq!(given[1], "warning: 1");
        assert!(given.last().unwrap().ends_with("are left out"));
        assert!(GivenWarnings::new().take_once("other".to_owned()).is_some());
    }
}
