//! Parses the TOML file into raw settings. This step refuses unknown keys, and `validate.rs` checks the values.
//!
//! Each value keeps its line number, so that a later error can point to the line.

use tercet_core::base::text::shown;
use tercet_core::entry::is_consumer_name;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::ConfigError;
use super::raw::{Field, Fields, RawNode, RawSettings};
use crate::settings::{RawValue, SECTIONS, ServiceCommand, TOP_ROWS};

/// The name and the text of the file.
#[derive(Clone, Copy)]
pub(super) struct File<'a> {
    pub(super) name: &'a str,
    pub(super) text: &'a str,
}

impl<'a> File<'a> {
    pub(super) fn read(self) -> Result<RawSettings, ConfigError> {
        let mut table = DeTable::parse(self.text)
            .map_err(|error| self.invalid(error.span().map_or(0, |span| span.start), error.message()))?
            .into_inner();
        let mut raw = RawSettings { source: self.name.to_owned(), ..RawSettings::default() };
        if let Some(nodes) = table.remove("nodes") {
            let DeValue::Array(nodes) = nodes.get_ref() else {
                let problem = "write `[[nodes]]` with two brackets, once for each node";
                return Err(self.error(nodes.span().start, problem));
            };
            raw.nodes = nodes.iter().map(|node| self.read_node(node)).collect::<Result<_, _>>()?;
        }
        if let Some(services) = table.remove("services") {
            raw.services = self.read_services(&services)?;
        }
        for section in SECTIONS {
            if let Some(value) = table.remove(section.name) {
                let keys: Vec<&str> = section.rows.iter().map(|row| row.key).collect();
                raw.fields.extend(self.read_fields(self.table(&value)?, &keys)?);
            }
        }
        // Only top-level keys are left. `nodes` and the sections are listed so that the error for an unknown key names them too.
        let sections = SECTIONS.iter().map(|section| section.name);
        let keys: Vec<&str> =
            TOP_ROWS.iter().map(|row| row.key).chain(["nodes", "services"]).chain(sections).collect();
        raw.fields.extend(self.read_fields(&table, &keys)?);
        Ok(raw)
    }

    fn read_services(self, services: &Spanned<DeValue<'_>>) -> Result<Vec<ServiceCommand>, ConfigError> {
        match services.get_ref().as_array().map(|services| &services[..]) {
            None => Err(self.error(services.span().start, "write `[[services]]` with two brackets")),
            Some([_, second, ..]) => Err(self.error(second.span().start, "a cluster has only one service")),
            Some(services) => services.iter().map(|service| self.read_service(service)).collect(),
        }
    }

    fn read_service(self, service: &Spanned<DeValue<'_>>) -> Result<ServiceCommand, ConfigError> {
        let table = self.table(service)?;
        self.read_fields(table, &["name", "command"])?;
        let value_of = |key: &str| table.get(key).map(Spanned::get_ref);
        let to_text = |word: &Spanned<DeValue<'_>>| word.get_ref().as_str().map(str::to_owned);
        let name = value_of("name").and_then(DeValue::as_str);
        let words = value_of("command")
            .and_then(DeValue::as_array)
            .and_then(|words| words.iter().map(to_text).collect::<Option<Vec<_>>>());
        let Some((name, command)) = name.zip(words.filter(|words| !words.is_empty())) else {
            let problem = "a service needs a name and a command, such as name = \"book\" and command = [\"/usr/bin/book\", \"--fast\"]";
            return Err(self.error(service.span().start, problem));
        };
        if !is_consumer_name(name) {
            return Err(self.error(
                service.span().start,
                "bad service name: use 1 to 243 bytes without spaces, control characters and '*'",
            ));
        }
        Ok(ServiceCommand { name: name.to_owned(), command })
    }

    fn read_node(self, node: &Spanned<DeValue<'_>>) -> Result<RawNode, ConfigError> {
        let fields = self.read_fields(self.table(node)?, &["id", "client", "peer"])?;
        Ok(RawNode { place: self.place(node.span().start), fields })
    }

    fn table<'t, 'i>(self, value: &'t Spanned<DeValue<'i>>) -> Result<&'t DeTable<'i>, ConfigError> {
        value.get_ref().as_table().ok_or_else(|| self.wrong_type(value, "a table with keys"))
    }

    /// The fields of a table. `known` has all possible keys, with the section before them.
    fn read_fields(self, table: &DeTable<'_>, known: &[&'static str]) -> Result<Fields, ConfigError> {
        let name = |key: &&'static str| key.rsplit('.').next().unwrap_or(key);
        let mut fields = Fields::new();
        for (key, value) in table {
            let Some(found) = known.iter().find(|known| name(known) == key.get_ref()) else {
                let names: Vec<String> = known.iter().map(|key| format!("`{}`", name(key))).collect();
                return Err(self.unknown_key(key.span().start, key.get_ref(), &names));
            };
            let place = self.place(value.span().start);
            fields.insert(found, Field { value: raw_value(value.get_ref()), place });
        }
        Ok(fields)
    }

    fn unknown_key(self, offset: usize, key: &str, known: &[String]) -> ConfigError {
        let table = self.table_header(offset).map_or(String::new(), |table| format!(" in {}", shown(table)));
        let known = match known {
            [_] | [_, _] => format!("only {}", known.join(" or ")),
            _ => format!("one of {}", known.join(", ")),
        };
        self.error(offset, &format!("unknown key `{}`{table}; known here: {known}", shown(key)))
    }

    fn wrong_type(self, value: &Spanned<DeValue<'_>>, expected: &str) -> ConfigError {
        let found = match value.get_ref() {
            DeValue::String(text) => format!("string {text:?}"),
            DeValue::Integer(number) => format!("integer `{number}`"),
            DeValue::Float(number) => format!("floating point `{number}`"),
            DeValue::Boolean(is_true) => format!("boolean `{is_true}`"),
            DeValue::Array(_) => "sequence".to_owned(),
            DeValue::Datetime(_) | DeValue::Table(_) => "map".to_owned(),
        };
        self.invalid(value.span().start, &format!("invalid type: {found}, expected {expected}"))
    }

    /// An error that shows the line, unless it has a secret.
    fn invalid(self, offset: usize, message: &str) -> ConfigError {
        let written = self.text.lines().nth(self.line(offset) - 1).unwrap_or_default().trim();
        // The line can be within a multi-line string, which may be the cluster's secret `token`.
        let before = self.text.lines().take(self.line(offset) - 1).collect::<Vec<_>>().join("\n");
        let is_open = |quotes: &str| before.matches(quotes).count() % 2 == 1;
        let is_secret = written.contains("token") || is_open("\"\"\"") || is_open("'''");
        let line = if is_secret { String::new() } else { format!(" (in '{}')", shown(written)) };
        self.error(offset, &format!("{message}{line}"))
    }

    fn error(self, offset: usize, problem: &str) -> ConfigError {
        let problem = problem.lines().collect::<Vec<_>>().join(", ");
        ConfigError::File { file: self.name.to_owned(), line: self.line(offset), problem }
    }

    fn place(self, offset: usize) -> String {
        format!("{}:{}", self.name, self.line(offset))
    }

    /// The line number of a position, from 1.
    fn line(self, offset: usize) -> usize {
        1 + self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
    }

    /// The header of the table that contains a position, if any.
    fn table_header(self, offset: usize) -> Option<&'a str> {
        let above: Vec<&str> = self.text.lines().take(self.line(offset)).map(str::trim).collect();
        let header = above.into_iter().rev().find(|line| line.starts_with('['))?;
        Some(header.split('#').next().unwrap_or(header).trim())
    }
}

fn raw_value(value: &DeValue<'_>) -> RawValue {
    match value {
        DeValue::String(text) => RawValue::Text { text: text.to_string(), in_file: true },
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map_or(RawValue::Other("a number beyond 64 bits"), RawValue::Integer),
        DeValue::Float(_) => RawValue::Other("a number with a decimal point"),
        DeValue::Boolean(value) => RawValue::Boolean(*value),
        DeValue::Array(items) => {
            let number = |item: &Spanned<DeValue<'_>>| match raw_value(item.get_ref()) {
                RawValue::Integer(number) => Some(number),
                _ => None,
            };
            items.iter().map(number).collect::<Option<_>>().map_or(
                RawValue::Other("a list that contains other values than whole numbers"),
                RawValue::Integers,
            )
        }
        DeValue::Datetime(_) | DeValue::Table(_) => RawValue::Other("a table or a date"),
    }
}
