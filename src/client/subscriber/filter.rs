//! Parses a reader's topic filters, and matches topics against them. Parsing warns of a likely mistake. The process remembers these
//! warnings, so that it logs each only once.
//!
//! Nodes can send whole entries with events of other topics, so the client must filter too. `*` selects no internal topic, such as a table
//! of timers.

use tercet_core::base::limits::FILTERS_MAX;
use tercet_core::base::text::shown;
use tercet_core::entry::{
    AttributeFilter, RawEvent, check_wanted, is_internal_topic, matches_prefix, validate_topic,
};

use crate::error::Error;
use crate::error::warn::{FILTER_WARNINGS, take_filter_warning, warn};

/// One or more topics, or prefixes that end in `*`. An empty one selects everything.
#[derive(Clone, Debug)]
pub(crate) struct Filter {
    /// Sorted, so that copies of a program have the same list.
    parts: Vec<String>,
    /// The filters joined by spaces, as in a request. No topic contains a space.
    text: String,
    /// Only for the watcher of a table. Nodes can leave out events whose keys don't begin with this.
    pub key_prefix: Option<Vec<u8>>,
    /// Each of these must select an event. Nodes check only the first one.
    pub attributes: Vec<AttributeFilter>,
}

impl Filter {
    pub fn parse(list: &[&str]) -> Result<Self, Error> {
        if !(1..=FILTERS_MAX).contains(&list.len()) {
            let count = list.len();
            return Err(Error::BadName(format!(
                "bad list of filters: it has {count}; use 1 to {FILTERS_MAX}"
            )));
        }
        for text in list {
            let topic = text.strip_suffix('*').unwrap_or(text);
            if !topic.is_empty() && validate_topic(topic).is_err() {
                return Err(Self::error(text));
            }
            take_filter_warning(text).into_iter().for_each(warn);
        }
        if let Some(other) =
            list.iter().find(|text| !matches!(**text, "" | "*")).filter(|_| list.contains(&""))
        {
            let mistake = format!(
                "an empty filter stands beside '{other}', so all topics are read; remove it, or use '*'"
            );
            FILTER_WARNINGS.warn_once(mistake);
        }
        let mut parts: Vec<String> =
            list.iter().map(|text| if text.is_empty() { "*" } else { text }.to_owned()).collect();
        parts.sort_unstable();
        parts.dedup();
        if parts.iter().any(|part| part == "*") {
            parts.retain(|part| part == "*" || is_internal_topic(part));
        }
        Ok(Self { text: parts.join(" "), parts, key_prefix: None, attributes: Vec::new() })
    }

    /// An event must have this attribute too.
    pub fn require(&mut self, name: &str, value: &[u8]) -> Result<(), Error> {
        check_wanted(name, value).map_err(Error::BadName)?;
        let filter = AttributeFilter::new(name, [value].into_iter(), false);
        // Nodes find a key without reading the whole log.
        self.attributes.insert(if filter.as_key().is_some() { 0 } else { self.attributes.len() }, filter);
        Ok(())
    }

    pub fn error(text: &str) -> Error {
        Error::BadName(format!("bad filter '{}': use a topic, or a prefix that ends in '*'", shown(text)))
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn matches_all(&self) -> bool {
        self.parts.iter().any(|part| part == "*")
    }

    /// Whether it selects this topic without a wildcard.
    pub fn names(&self, topic: &str) -> bool {
        self.parts.iter().any(|part| part == topic)
    }

    /// `bytes` begin with this event.
    #[inline]
    pub fn selects(&self, event: &RawEvent, bytes: &[u8]) -> bool {
        self.matches(event.topic_text(bytes))
            && self.attributes.iter().all(|filter| filter.selects(event.content(bytes).attributes))
    }

    pub fn matches(&self, topic: &str) -> bool {
        self.parts.iter().any(|part| matches_part(part, topic))
    }
}

fn matches_part(part: &str, topic: &str) -> bool {
    match part.strip_suffix('*') {
        Some("") => !is_internal_topic(topic),
        Some(prefix) => matches_prefix(topic, prefix),
        None => part == topic,
    }
}
