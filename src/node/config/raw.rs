//! Unchecked settings: all keys are optional, and each value has its source.
//!
//! The file, the environment and the flags are merged in this form first. So one check covers all sources, and an error can name
//! the source of the bad value.

use std::collections::BTreeMap;

use crate::settings::ServiceCommand;
use crate::settings::{RawValue, rows};

/// The prefix of our environment variables.
pub const VARIABLE_PREFIX: &str = "TERCET_";

/// A command-line flag that sets a key, for example `--node-id 2`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Flag {
    /// The flag with its dashes, for errors.
    pub name: &'static str,
    /// The key, for example `node_id`.
    pub key: &'static str,
    /// The value.
    pub value: String,
}

/// A value and its source.
#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) value: RawValue,
    /// `file:line`, or the name of a variable or flag.
    pub(super) place: String,
}

impl Field {
    pub(super) fn from_text(place: &str, text: &str) -> Self {
        Self { value: RawValue::Text { text: text.to_owned(), in_file: false }, place: place.to_owned() }
    }
}

/// The fields of a section, by their keys.
pub(super) type Fields = BTreeMap<&'static str, Field>;

#[derive(Clone, Debug)]
pub(super) struct RawNode {
    /// `file:line` of the `[[nodes]]` table.
    pub(super) place: String,
    pub(super) fields: Fields,
}

impl RawNode {
    fn id(&self) -> Option<i64> {
        match self.fields.get("id")?.value {
            RawValue::Integer(id) => Some(id),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct RawSettings {
    /// The path of the file, or 'settings' if there is none. Used in errors about missing keys.
    pub(super) source: String,
    /// All keys except `nodes` and `services`.
    pub(super) fields: Fields,
    pub(super) nodes: Vec<RawNode>,
    pub(super) services: Vec<ServiceCommand>,
}

impl RawSettings {
    /// Where each setting comes from that is not a default: a line of the file, a variable or a flag.
    pub(super) fn origins(mut self) -> BTreeMap<String, String> {
        let fields = self.fields.into_iter().map(|(key, field)| (key.to_owned(), field.place));
        let mut origins: BTreeMap<String, String> = fields.collect();
        // Checked settings list the nodes in the order of their ids.
        self.nodes.sort_by_key(RawNode::id);
        for (at, node) in self.nodes.into_iter().enumerate() {
            let fields = node.fields.into_iter();
            origins.extend(fields.map(|(key, field)| (format!("nodes[{at}].{key}"), field.place)));
        }
        origins
    }

    /// The same settings for each listed node, if nothing sets the id of this one.
    pub(super) fn for_each_node(self) -> Vec<Self> {
        let ids: Option<Vec<Field>> = self.nodes.iter().map(|node| node.fields.get("id").cloned()).collect();
        let ids = ids.unwrap_or_default();
        if self.fields.contains_key("node_id") || ids.is_empty() {
            return vec![self];
        }
        let with_id = |id| {
            let mut raw = self.clone();
            raw.fields.insert("node_id", id);
            raw
        };
        ids.into_iter().map(with_id).collect()
    }

    /// Overwrites keys from the environment, then from the flags.
    pub(super) fn overwrite(mut self, environment: &[(String, String)], flags: &[Flag]) -> Self {
        // In containers, a variable that is not set often arrives as an empty text.
        for (name, value) in environment.iter().filter(|(_, value)| !value.is_empty()) {
            self.set(|key| variable_name(key) == *name, name, value);
        }
        for flag in flags {
            let known = self.set(|key| key == flag.key, flag.name, &flag.value);
            assert!(known, "bug: flag {} sets the unknown key {}", flag.name, flag.key);
        }
        self
    }

    /// Sets the key that `matches`. Returns false if there is none.
    pub(super) fn set(&mut self, matches: impl Fn(&str) -> bool, place: &str, text: &str) -> bool {
        let Some(row) = rows().find(|row| matches(row.key)) else { return false };
        self.fields.insert(row.key, Field::from_text(place, text));
        true
    }
}

/// `election.heartbeat_interval` → `TERCET_ELECTION_HEARTBEAT_INTERVAL`.
pub(super) fn variable_name(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.to_ascii_uppercase().replace('.', "_"))
}
