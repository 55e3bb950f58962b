//! Warnings. Clients repeat their mistakes several times a second, so each text is logged once a minute.
//!
//! [`shown`] and [`bad_answer`] prepare the texts for bad input of clients and of nodes.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_client::Error;

const INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of different warnings in one interval.
const TEXTS_MAX: usize = 256;

pub fn warn(text: impl Display) {
    static LOGGED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    let text = text.to_string();
    let mut logged = LOGGED.lock();
    logged.retain(|_, time| time.elapsed() < INTERVAL);
    if logged.len() < TEXTS_MAX && !logged.contains_key(&text) {
        tracing::warn!("{text}");
        logged.insert(text, Instant::now());
        if logged.len() == TEXTS_MAX {
            tracing::warn!(
                "there were {TEXTS_MAX} different warnings within a minute, so further ones are left out for now"
            );
        }
    }
}

/// The error for an answer of a node that contradicts the request, or an earlier answer. Kafka clients retry after this error.
#[cold]
pub fn bad_answer(what: &str) -> Error {
    Error::not_ready(format!("a node has answered with {what}; try again, and check `tercet status`"))
}
