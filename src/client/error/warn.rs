//! Warnings of the client library.

use std::fmt::Display;
use std::io::Write;
use std::sync::Mutex;

use crate::client::system::process::lock_unless_forked;
use crate::entry::find_foreign_wildcard;

/// A process warns of at most this many filters: those of `tercet web` come from its users.
const FILTER_WARNINGS_MAX: usize = 32;

/// Logs a warning. In a program without a `tracing` subscriber, it goes to stderr: otherwise nobody would see it.
pub(in super::super) fn warn(text: impl Display) {
    if tracing::dispatcher::has_been_set() {
        tracing::warn!("{text}");
    } else {
        // stderr can be closed.
        let _ = writeln!(std::io::stderr(), "tercet: {text}");
    }
}

pub(in super::super) fn log_warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| warn(format_args!("warning: {warning}")));
}

/// The warning about a filter in the syntax of another system, once. It is valid, but probably matches nothing.
pub(crate) fn take_filter_warning(filter: &str) -> Option<String> {
    take_once(find_foreign_wildcard(filter)?)
}

/// The warning about this mistake in a filter, unless this process has given it.
pub(in super::super) fn take_once(mistake: String) -> Option<String> {
    static WARNED: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let mut warned = lock_unless_forked(&WARNED)?;
    (warned.len() < FILTER_WARNINGS_MAX && !warned.contains(&mistake)).then(|| {
        let warning = format!("warning: {mistake}");
        warned.push(mistake);
        warning
    })
}
