//! Why a backup has failed.

use tercet_client::Error;

use super::store::StoreError;
use crate::lifecycle::NodeFailure;
use crate::log::{DiskError, LogError};

/// Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error(transparent)]
    Files(#[from] NodeFailure),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The user must choose another directory.
    #[error("{0}")]
    BadDirectory(String),
    #[error("{0}")]
    Failed(String),
    /// The caller has answered a report of the progress with this error.
    #[error("interrupted")]
    Interrupted,
}

impl From<LogError> for BackupError {
    fn from(error: LogError) -> Self {
        Self::Files(error.into())
    }
}

impl From<DiskError> for BackupError {
    fn from(error: DiskError) -> Self {
        Self::Files(error.into())
    }
}
