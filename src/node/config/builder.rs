//! Settings from code, checked like those of a file.
//!
//! A program that embeds a node needs no configuration file. The builder reads neither files nor the environment.

use std::fmt;
use std::path::Path;

use super::error::ConfigError;
use super::raw::{Field, RawNode, RawSettings};
use crate::settings::Settings;

const PLACE: &str = "Settings::builder";

/// Collects the [`Settings`] of a node.
///
/// ```
/// use tercet::Settings;
///
/// let settings = Settings::builder("billing", 1, "/var/lib/tercet")
///     .node(1, "10.0.0.1:9001", "10.0.0.1:9101")
///     .node(2, "10.0.0.2:9001", "10.0.0.2:9101")
///     .node(3, "10.0.0.3:9001", "10.0.0.3:9101")
///     .set("security.tls_cert", "/etc/tercet/node.pem")
///     .set("log.retention_age", "7d")
///     .build()?;
/// # Ok::<(), tercet::NodeError>(())
/// ```
#[derive(Clone)]
pub struct SettingsBuilder {
    raw: RawSettings,
    /// The first mistake that the checks of the settings can't find.
    error: Option<ConfigError>,
}

/// Without the settings, because one of them is a secret.
impl fmt::Debug for SettingsBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SettingsBuilder").finish_non_exhaustive()
    }
}

impl SettingsBuilder {
    #[doc(hidden)]
    pub fn new(cluster: &str, node_id: u16, data_dir: &Path) -> Self {
        let raw = RawSettings { source: PLACE.to_owned(), ..RawSettings::default() };
        let builder = Self { raw, error: None }.set("cluster", cluster).set("node_id", node_id);
        match data_dir.to_str() {
            Some(text) => builder.set("data_dir", text),
            None => builder.fail("data_dir", "the path is not UTF-8"),
        }
    }

    /// Adds a node of the cluster, also this one, with its addresses for clients and for other nodes.
    #[must_use]
    pub fn node(mut self, id: u16, client: &str, peer: &str) -> Self {
        let fields = [("id", &*id.to_string()), ("client", client), ("peer", peer)]
            .map(|(key, text)| (key, Field::from_text(PLACE, text)))
            .into();
        self.raw.nodes.push(RawNode { place: PLACE.to_owned(), fields });
        self
    }

    /// Sets a key of the configuration file, for example `log.retention_age` to `7d`.
    #[must_use]
    pub fn set(mut self, key: &str, value: impl ToString) -> Self {
        let is_known = self.raw.set(|known| known == key, PLACE, &value.to_string());
        if is_known { self } else { self.fail(key, "there is no such key") }
    }

    fn fail(mut self, key: &str, problem: &str) -> Self {
        self.error.get_or_insert_with(|| ConfigError::Invalid {
            place: PLACE.to_owned(),
            key: key.to_owned(),
            problem: problem.to_owned(),
        });
        self
    }

    #[doc(hidden)]
    pub fn finish(self) -> Result<Settings, ConfigError> {
        self.error.map_or_else(|| super::validate::validate(&self.raw), Err)
    }
}
