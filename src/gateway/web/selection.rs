//! Which events a request wants, and how they are printed. Streams, searches and the changes of a table share this.
//!
//! The subscriber selects topics, keys and attributes. The parameter `contains` is checked here, for each event that arrives.
//!
//! This file opens subscribers and adds headers to the answer. It changes nothing in the cluster.

use std::io::{self, Write};
use std::time::SystemTime;

use tercet_client::{
    Change, Cluster, Error, Read, ReadFrom, Reading, StartAt, StoredEvent, Subscriber, Until,
};
use tercet_core::base::text::shown;
use tercet_core::entry::{KEY_ATTRIBUTE, LETTER_ERROR_ATTRIBUTE, check_wanted};
use tercet_core::http::Exchange;
use tercet_ops::forms::place::{check_place, passing_suffix};
use tercet_ops::forms::print::Printer;
use tercet_ops::forms::rows::write_change;
use tercet_ops::forms::values::parse_attribute;

use super::error::WebError;
use super::parameters::Parameters;

/// Adds a header `Tercet-Warning`. Characters other than printable ASCII become `?`, so that the text can't break the header.
pub fn add_warning(exchange: &mut Exchange, warning: &str) {
    exchange.add_header("Tercet-Warning", &warning.replace(|it: char| !matches!(it, ' '..='~'), "?"));
}

/// Adds the headers that say what a read can lack.
pub fn add_warnings(exchange: &mut Exchange, reading: &Reading) {
    let passing = reading.subscriber.passing();
    if !passing.is_none() {
        let cluster_id = reading.subscriber.position().cluster_id;
        exchange.add_header("Tercet-From-Suffix", &passing_suffix(cluster_id, passing));
    }
    reading.warnings.iter().for_each(|warning| add_warning(exchange, warning));
}

/// Which events, and how they are printed.
pub struct Selection {
    /// The topic filters. An empty list selects all topics.
    pub topics: Vec<String>,
    /// The attributes that each event must have, also its key.
    attributes: Vec<(String, Vec<u8>)>,
    /// The parameter `contains`: the bytes that the body must contain.
    text: Option<Vec<u8>>,
    /// The text can also be in the error of a dead letter.
    searches_errors: bool,
    printer: Printer,
    /// Set only for the changes of a table: the prefix of the wanted keys. `topics` then has only that table.
    prefix: Option<Vec<u8>>,
}

impl Selection {
    /// `key` and `text` are the parameters `key` and `contains`, which needn't be UTF-8.
    pub fn take(
        parameters: &mut Parameters,
        key: Option<Vec<u8>>,
        text: Option<Vec<u8>>,
    ) -> Result<Self, WebError> {
        let mut attributes = Vec::from_iter(key.map(|key| (KEY_ATTRIBUTE.to_owned(), key)));
        while let Some(text) = parameters.take("attribute") {
            let bad = |advice| WebError::bad_input(format!("bad attribute '{}': {advice}", shown(&text)));
            attributes.push(parse_attribute(&text).map_err(bad)?);
        }
        attributes
            .iter()
            .try_for_each(|(name, value)| check_wanted(name, value))
            .map_err(WebError::bad_input)?;
        Ok(Self {
            topics: std::iter::from_fn(|| parameters.take("topic")).collect(),
            attributes,
            text,
            searches_errors: parameters.take_flag("in_errors")?,
            printer: parameters.take_number("body_max")?.map_or(Printer::Json, Printer::Shortened),
            prefix: None,
        })
    }

    pub fn of_changes(table: &str, prefix: &[u8]) -> Self {
        let topics = vec![table.to_owned()];
        let prefix = Some(prefix.to_vec());
        Self {
            topics,
            attributes: Vec::new(),
            text: None,
            searches_errors: false,
            printer: Printer::Json,
            prefix,
        }
    }

    fn list_filters(&self) -> Vec<&str> {
        // The empty filter matches all topics.
        if self.topics.is_empty() { vec![""] } else { self.topics.iter().map(String::as_str).collect() }
    }

    fn open_read(&self, cluster: &Cluster, from: ReadFrom, until: Until) -> Result<Reading, Error> {
        let attributes = &Vec::from_iter(self.attributes.iter().map(|(name, value)| (&**name, &**value)));
        cluster.open_read(&Read { filters: &self.list_filters(), attributes, from, until })
    }

    pub fn open(&self, cluster: &Cluster, from: ReadFrom, until: Until) -> Result<Reading, WebError> {
        let filters = &self.list_filters();
        let from = check_place(from, cluster)?;
        let Some(prefix) = &self.prefix else {
            return Ok(self.open_read(cluster, from, until)?);
        };
        let mut warnings = Vec::new();
        // The watcher of a table must get each change, so it may not skip missing events.
        let start = match from {
            ReadFrom::At(start) | ReadFrom::Passing(start, _) => start,
            ReadFrom::Time(time) => {
                StartAt::Offset(cluster.find_offset_since_in(filters, time, &mut warnings)?)
            }
        };
        let subscriber = cluster.subscribe_to_changes(start, filters[0], prefix)?;
        Ok(Reading::new(subscriber, warnings))
    }

    /// Opens a subscriber for one step of a search. Its warnings are dropped, because the search reports deleted events itself.
    pub fn subscribe(&self, cluster: &Cluster, from: ReadFrom) -> Result<Subscriber, Error> {
        Ok(self.open_read(cluster, from, Until::default())?.subscriber)
    }

    /// The first stored event of this selection from `time` on.
    pub fn find_time(&self, cluster: &Cluster, time: SystemTime) -> Result<u64, WebError> {
        let offset = cluster.find_stored_since(&self.list_filters(), time)?.first.0;
        cluster.check_clocks_at(time, offset)?;
        Ok(offset)
    }

    pub fn matches(&self, event: &StoredEvent<'_>) -> bool {
        if let Some(prefix) = &self.prefix {
            return Change::find(event, prefix).is_some();
        }
        let Some(text) = self.text.as_deref().filter(|text| !text.is_empty()) else { return true };
        let contains = |bytes: &[u8]| memchr::memmem::find(bytes, text).is_some();
        contains(event.body)
            || (self.searches_errors && event.attributes.get(LETTER_ERROR_ATTRIBUTE).is_some_and(contains))
    }

    pub fn print(&self, out: &mut impl Write, event: &StoredEvent<'_>) -> io::Result<()> {
        let Some(change) = self.prefix.as_ref().and_then(|prefix| Change::find(event, prefix)) else {
            return self.printer.print(out, event);
        };
        let mut line = Vec::new();
        write_change(&mut line, &change, event.is_expiry());
        out.write_all(&line)
    }
}
