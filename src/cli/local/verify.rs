//! Checks the log files of a stopped node.
//!
//! Right checksums don't show that an entry is valid, so this also checks the contents of each entry. `tercet log` and `tercet demo`
//! use the check, which repairs nothing. It writes no file, and locks the directory while it reads.

use std::path::Path;

use tercet_core::base::ids::LogIndex;
use tercet_core::entry::EntryView;
use tercet_node::backup::{Input, StoreError, read_options};
use tercet_node::lifecycle::NodeFailure;
use tercet_node::log::{DiskErrorKind, IdentityError, LogError, VerifyReport};

use crate::terminal::exit::{CORRUPT, Failure};

/// Damage that a check found.
#[derive(Debug)]
pub enum CheckError {
    /// A file, a checksum or the chain of checksums is wrong.
    Log(LogError),
    /// The checksums are right, but an entry has invalid contents.
    Contents { index: LogIndex, what: String },
    /// The backup could not be read, so nothing is known of it.
    Store(StoreError),
}

impl CheckError {
    pub fn into_failure(self, data_dir: &Path) -> Failure {
        match self {
            Self::Store(error) => error.into(),
            Self::Contents { index, what } => {
                Failure::new(CORRUPT, format!("{}: entry {index}: {what}", data_dir.display()))
            }
            Self::Log(error @ LogError::Identity(IdentityError::Corrupt { .. })) => {
                Failure::new(CORRUPT, error)
            }
            Self::Log(LogError::Disk(error)) if error.kind() == DiskErrorKind::Locked => Failure::usage(
                format!("{} is in use by a running node; stop the node first", data_dir.display()),
            ),
            Self::Log(error) => NodeFailure::Log(error).into(),
        }
    }
}

/// Verifies a directory and the contents of all its entries. `visitor` gets each entry and the commit hint, a lower
/// bound of the commit index.
pub fn check(
    input: &Input,
    visitor: &mut dyn FnMut(&EntryView<'_>, LogIndex),
) -> Result<VerifyReport, CheckError> {
    let mut first_invalid = None;
    let mut check_entry = |entry: &EntryView<'_>, hint: LogIndex| {
        if first_invalid.is_none()
            && let Err(error) = entry.check_contents()
        {
            first_invalid =
                Some(CheckError::Contents { index: entry.header().index, what: error.to_string() });
        }
        visitor(entry, hint);
    };
    let verified = tercet_node::log::verify(&input.disk, &input.dir, &read_options(), &mut check_entry);
    input.disk.check().map_err(CheckError::Store)?;
    let report = verified.map_err(CheckError::Log)?;
    match first_invalid {
        Some(error) => Err(error),
        None => Ok(report),
    }
}
