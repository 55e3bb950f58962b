//! The arguments of commands that work with the settings of a node, and checks of directory names.
//!
//! Almost any text is a valid relative path. So `host:/backup` or `~/data` would silently create a directory below the current
//! directory. The checks refuse such names, or warn of them. This file reads the settings, and creates no directory.

use std::path::{Path, PathBuf};

use clap::Args;
use tercet_core::base::text::shown;
use tercet_node::backup::MANIFEST_NAME;
use tercet_node::config::{Settings, Sources};
use tercet_node::log::layout::IDENTITY_NAME;

use crate::terminal::exit::Failure;
use crate::terminal::output::print_stderr;

#[derive(Args)]
pub struct NodeOptions {
    /// Configuration file (TOML)
    #[arg(long, env = "TERCET_CONFIG")]
    pub config: PathBuf,
    /// Node id; overrides node_id in the configuration file
    #[arg(long)]
    pub node_id: Option<u16>,
    /// Data directory; overrides data_dir in the configuration file
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
}

/// The sources of the node's settings: the file, the environment and the flags.
pub fn sources(options: &NodeOptions) -> Result<Sources, Failure> {
    sources_of(&options.config, options.node_id, options.data_dir.as_deref())
}

fn sources_of(config: &Path, node_id: Option<u16>, data_dir: Option<&Path>) -> Result<Sources, Failure> {
    Ok(Sources::from_environment(Some(config.to_owned()))?
        .with_flag("--node-id", "node_id", node_id)
        .with_flag("--data-dir", "data_dir", data_dir.map(|dir| dir.display().to_string())))
}

pub fn load(config: &Path, node_id: Option<u16>, data_dir: Option<&Path>) -> Result<Settings, Failure> {
    Ok(Settings::load(&sources_of(config, node_id, data_dir)?)?)
}

pub fn settings(options: &NodeOptions) -> Result<Settings, Failure> {
    load(&options.config, options.node_id, options.data_dir.as_deref())
}

/// Describes a likely mistake in the name of a directory. Shells replace `~`, but settings files and variables don't. Files from
/// Windows have a carriage return before each line end.
pub fn explain_bad_dir_name(dir: &Path) -> Option<String> {
    let text = dir.to_string_lossy();
    if text.chars().any(char::is_control) {
        return Some(format!("the directory '{}' has a control character in its name", shown(&*text)));
    }
    if text == "-" {
        return Some("'-' is not possible here, because this needs a directory; write its path".to_owned());
    }
    // A URL, or a target of `scp`.
    let first = text.split('/').next().unwrap_or_default();
    let has_host = first.split_once(':').is_some_and(|(host, path)| !is_time_of_day(host, path));
    if text.contains("://") || text.starts_with(r"\\") || has_host {
        return Some(format!(
            "'{text}' is not on this machine; use a local or mounted directory, or for a backup also s3://BUCKET/PATH. For a local name \
             with a colon, begin with ./"
        ));
    }
    (text == "~" || text.starts_with("~/"))
        .then(|| format!("the directory '{text}' is not in your home directory; write its full path"))
}

/// Whether the colon between these texts belongs to a time, as in `backup-09:30`.
fn is_time_of_day(before: &str, after: &str) -> bool {
    let has_minutes = after.bytes().take_while(u8::is_ascii_digit).count() == 2;
    let name = before.trim_end_matches(|c: char| c.is_ascii_digit());
    let has_hours = name.len() < before.len() && !name.ends_with(char::is_lowercase);
    let has_host_name = before.contains('@') || before.parse::<std::net::Ipv4Addr>().is_ok();
    has_hours && has_minutes && !has_host_name
}

/// Refuses a directory name that is probably a mistake. An existing data directory or backup stays usable under any name.
pub fn check_new_dir(dir: &Path) -> Result<(), Failure> {
    match explain_bad_dir_name(dir) {
        Some(mistake) if ![IDENTITY_NAME, MANIFEST_NAME].iter().any(|name| dir.join(name).exists()) => {
            return Err(Failure::usage(mistake));
        }
        None if could_be_elsewhere(dir) => print_stderr(format_args!(
            "warning: '{}' is below the current directory; if you mean that, begin it with ./",
            dir.display()
        )),
        _ => {}
    }
    Ok(())
}

/// `nas-01:22` can be a time or a host, and `~ada` a name or a home directory.
fn could_be_elsewhere(dir: &Path) -> bool {
    dir.to_string_lossy().split('/').next().is_some_and(|first| first.contains(':') || first.starts_with('~'))
}
