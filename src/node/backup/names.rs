//! The names within a backup's address.

use std::path::{Path, PathBuf};

use crate::lifecycle::GROUP;
use crate::log::layout::group_dir;

const PREFIX: &str = "previous-";

pub(super) fn log_of(dir: &Path) -> PathBuf {
    group_dir(dir, GROUP)
}

pub(super) fn to_previous_name(number: u32) -> String {
    format!("{PREFIX}{number}")
}

pub(super) fn parse_previous_name(name: &str) -> Option<u32> {
    let number = name.strip_prefix(PREFIX)?.parse().ok().filter(|number| *number > 0)?;
    (name == to_previous_name(number)).then_some(number)
}
