//! Turns settings into the text of a configuration file. It writes nothing to the disk.
//!
//! `tercet config show` prints this text, and local test clusters use it for the files of their nodes.

use crate::settings::{Row, SECTIONS, Settings, TOP_ROWS};

#[doc(hidden)]
impl Settings {
    /// A configuration file with all keys, from which [`Settings::parse`] returns the same settings. Invalid UTF-8 in
    /// `data_dir` is replaced.
    #[must_use]
    pub fn render(&self) -> String {
        let defaults = Self::defaults();
        let write_rows = |rows: &[Row]| -> String {
            // A key with an `example` is optional. Older builds may not know it, so it is left out if it has its default.
            let is_written =
                |row: &&Row| row.example.is_empty() || (row.write)(self) != (row.write)(&defaults);
            let line = |row: &Row| format!("{} = {}\n", row.name(), (row.write)(self));
            rows.iter().filter(is_written).map(line).collect()
        };
        let mut out = write_rows(TOP_ROWS);
        for node in &self.nodes {
            let id = node.id;
            let client = &node.client;
            let peer = &node.peer;
            out += &format!("\n[[nodes]]\nid = {id}\nclient = \"{client}\"\npeer = \"{peer}\"\n");
        }
        for service in &self.services {
            let name = toml::Value::from(service.name.as_str());
            out += &format!(
                "\n[[services]]\nname = {name}\ncommand = {}\n",
                toml::Value::from(service.command.clone())
            );
        }
        for section in SECTIONS {
            let rows = write_rows(section.rows);
            if !rows.is_empty() {
                out += &format!("\n[{}]\n{rows}", section.name);
            }
        }
        out
    }
}
