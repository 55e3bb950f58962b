//! Which events a request wants.

use std::io::{self, Write};

use super::error::WebError;
use super::parameters::Parameters;
use crate::cli::events::place::Place;
use crate::cli::events::print::Printer;
use crate::cli::events::rows::write_change;
use crate::http::Exchange;
use crate::{Change, Cluster, Error, StartAt, StoredEvent, Subscriber};

/// Which events, and how they are printed.
pub struct Selection {
    /// Empty: all.
    pub topics: Vec<String>,
    /// A time whose events are deleted is an error.
    is_strict: bool,
    text: Option<String>,
    printer: Printer,
    /// Only the changes of rows whose keys begin with this.
    prefix: Option<Vec<u8>>,
}

impl Selection {
    pub fn take(parameters: &mut Parameters) -> Result<Self, WebError> {
        Ok(Self {
            topics: std::iter::from_fn(|| parameters.take("topic")).collect(),
            is_strict: parameters.take_flag("strict")?,
            text: parameters.take("contains"),
            printer: parameters.take_number("body_max")?.map_or(Printer::Json, Printer::Shortened),
            prefix: None,
        })
    }

    pub fn of_changes(table: &str, prefix: &[u8]) -> Self {
        let (topics, prefix) = (vec![table.to_owned()], Some(prefix.to_vec()));
        Self { topics, is_strict: true, text: None, printer: Printer::Json, prefix }
    }

    pub fn subscribe(&self, cluster: &Cluster, from: StartAt) -> Result<Subscriber, Error> {
        if let (Some(prefix), [table]) = (&self.prefix, &self.topics[..]) {
            return cluster.subscribe_to_keys(from, table, prefix);
        }
        let filters: Vec<&str> = self.topics.iter().map(String::as_str).collect();
        cluster.subscribe_to(from, if filters.is_empty() { &[""] } else { &filters })
    }

    /// If the place is a time whose events are deleted, a header says so.
    pub fn find_start(
        &self,
        cluster: &Cluster,
        from: Place,
        exchange: Option<&mut Exchange>,
    ) -> Result<StartAt, WebError> {
        let Place::Time(time) = from else { return Ok(from.find(cluster)?) };
        let filters: Vec<&str> = self.topics.iter().map(String::as_str).collect();
        Ok(StartAt::Offset(
            match cluster.offset_since_in(if filters.is_empty() { &[""] } else { &filters }, time) {
                Err(Error::TimeTrimmed { first_offset, .. }) if !self.is_strict => {
                    exchange
                        .into_iter()
                        .for_each(|it| it.add_header("Tercet-Deleted-Before", &first_offset.to_string()));
                    first_offset
                }
                found => found?,
            },
        ))
    }

    pub fn find_end(&self, cluster: &Cluster, before: Place) -> Result<StartAt, WebError> {
        let lenient = Self { topics: self.topics.clone(), is_strict: false, ..Self::of_changes("", &[]) };
        lenient.find_start(cluster, before, None)
    }

    pub fn matches(&self, event: &StoredEvent<'_>) -> bool {
        if let Some(prefix) = &self.prefix {
            return Change::find(event, prefix).is_some();
        }
        let Some(text) = self.text.as_deref().filter(|text| !text.is_empty()) else { return true };
        match std::str::from_utf8(event.body) {
            Ok(body) => body.contains(text),
            Err(_) => event.body.windows(text.len()).any(|part| part == text.as_bytes()),
        }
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
