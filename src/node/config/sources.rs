//! Reads the settings from the file, the environment and the flags.
//!
//! It merges them into unchecked settings, so that `validate.rs` checks all sources in the same way. It writes nothing.

use std::path::PathBuf;

use tercet_core::base::files::read_at_most;
use tercet_core::base::text::as_text;

use super::error::ConfigError;
use super::file::File;
use super::raw::{Flag, RawSettings, VARIABLE_PREFIX, variable_name};
use crate::settings::rows;

/// Variables of the command line that are not settings.
const OTHER_VARIABLES: [&str; 6] =
    ["TERCET_LOG", "TERCET_CONFIG", "TERCET_SERVERS", "TERCET_TLS_CERT", "TERCET_TLS_KEY", "TERCET_TLS_CA"];

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The sources of settings. Flags win over the environment, and that wins over the file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sources {
    /// The TOML file, if any.
    pub file: Option<PathBuf>,
    /// Environment variables. Those that set no key are ignored.
    pub environment: Vec<(String, String)>,
    /// Command-line flags.
    pub flags: Vec<Flag>,
}

struct LoadedFile {
    /// The path, for errors.
    name: String,
    text: String,
}

impl Sources {
    /// `file` and the environment of this process. Unknown variables with our prefix only cause a warning, because
    /// Kubernetes sets `TERCET_PORT` for a service named `tercet`.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] if a value is not UTF-8.
    pub fn from_environment(file: Option<PathBuf>) -> Result<Self, ConfigError> {
        let mut environment = Vec::new();
        let mut unknown = Vec::new();
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy().into_owned();
            if !name.starts_with(VARIABLE_PREFIX) || OTHER_VARIABLES.contains(&name.as_str()) {
                continue;
            }
            if !rows().any(|row| variable_name(row.key) == name) {
                unknown.push(name);
                continue;
            }
            let value = value.into_string().map_err(|_| ConfigError::Invalid {
                place: "environment".to_owned(),
                key: name.clone(),
                problem: "the value is not UTF-8".to_owned(),
            })?;
            environment.push((name, value));
        }
        environment.sort();
        if !unknown.is_empty() {
            unknown.sort();
            tracing::warn!("ignored unknown environment variables: {}", unknown.join(", "));
        }
        Ok(Self { file, environment, flags: Vec::new() })
    }

    /// Adds a flag, if it has a value.
    #[must_use]
    pub fn with_flag(mut self, name: &'static str, key: &'static str, value: Option<impl ToString>) -> Self {
        self.flags.extend(value.map(|value| Flag { name, key, value: value.to_string() }));
        self
    }

    /// Reads everything once: the file may be a pipe.
    pub(super) fn read(&self) -> Result<RawSettings, ConfigError> {
        let loaded = self.read_file()?;
        let file = loaded.as_ref().map(|LoadedFile { name, text }| File { name, text });
        read_settings(file, &self.environment, &self.flags)
    }

    /// `None`: these sources have no file.
    fn read_file(&self) -> Result<Option<LoadedFile>, ConfigError> {
        let Some(path) = &self.file else { return Ok(None) };
        let file = path.display().to_string();
        let unreadable = |problem: String| ConfigError::Unreadable { file: file.clone(), problem };
        let bytes = read_at_most(path, FILE_BYTES_MAX).map_err(|error| unreadable(error.to_string()))?;
        let text = as_text(&bytes).map_err(|error| unreadable(format!("{error}; save the file as UTF-8")))?;
        Ok(Some(LoadedFile { name: file, text: text.to_owned() }))
    }
}

/// Merges all sources, without checking the values.
pub(super) fn read_settings(
    file: Option<File<'_>>,
    environment: &[(String, String)],
    flags: &[Flag],
) -> Result<RawSettings, ConfigError> {
    let raw = match file {
        Some(file) => file.read()?,
        None => RawSettings { source: "settings".to_owned(), ..RawSettings::default() },
    };
    Ok(raw.overwrite(environment, flags))
}
