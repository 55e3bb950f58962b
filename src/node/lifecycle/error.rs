//! Errors of a node, with their exit codes.

use tercet_core::base::ids::NodeId;
use tercet_core::net::BindError;

use crate::agent::boot::BootError;
use crate::agent::rings::control::Fatal;
use crate::archive::{ArchiveError, ForeignFiles};
use crate::log::{DiskError, DiskErrorKind, FormatError, IdentityError, LogError};
use crate::runtime::StartError;

/// Why a node could not be formatted or started, or stopped. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum NodeFailure {
    /// A port is in use, or the address does not belong to this machine.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The HTTP port can't be opened.
    #[error("http.listen: {0}")]
    HttpBind(#[source] BindError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The data directory cannot be formatted.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// Threads cannot be started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node's id is not in the list of nodes.
    #[error("node_id {0} is not in the list of nodes; add the node, or set another id with --node-id")]
    NotInNodes(NodeId),
    /// The directory belongs to another node or cluster.
    #[error("{0}")]
    Mismatch(String),
    /// The archive has files of another cluster.
    #[error(transparent)]
    Foreign(#[from] ForeignFiles),
    /// The stored state is inconsistent.
    #[error("{0}")]
    Damaged(String),
    /// The running node failed.
    #[error("{}", .0.line())]
    Fatal(Fatal),
    /// The log has no configuration, or contains something that this version does not know.
    #[error("{0}")]
    Unusable(String),
}

impl From<BootError> for NodeFailure {
    fn from(error: BootError) -> Self {
        match error {
            BootError::Log(error) => Self::Log(error),
            BootError::Damaged(what) => Self::Damaged(what),
            BootError::Unusable(what) => Self::Unusable(what),
        }
    }
}

impl From<DiskError> for NodeFailure {
    fn from(error: DiskError) -> Self {
        Self::Log(error.into())
    }
}

impl From<ArchiveError> for NodeFailure {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Refused(error) => error.into(),
            error => Self::Damaged(error.to_string()),
        }
    }
}

impl NodeFailure {
    /// Adds a link to the playbook if the error is damage that the node can't repair.
    pub(super) fn with_playbook(self) -> Self {
        match self {
            Self::Log(damage @ (LogError::Corrupt(_) | LogError::MissingSegment { .. })) => {
                Self::Damaged(format!(
                    "{damage}. This node cannot repair it: keep its data directory, and see docs/playbooks/corruption-reported.md"
                ))
            }
            other => other,
        }
    }

    /// Whether a later start can work, because only space is missing.
    pub(super) fn is_disk_full(&self) -> bool {
        match self {
            Self::Log(error) => error.is_disk_full(),
            Self::Fatal(fatal) => matches!(fatal, Fatal::DiskFull(_)),
            _ => false,
        }
    }

    /// The exit code of the process: 2 for a wrong configuration or environment, 4 for damaged data, 6 for a disk error.
    #[must_use]
    pub fn exit_code(&self) -> i32 {
        match self {
            Self::Log(
                LogError::Corrupt(_)
                | LogError::MissingSegment { .. }
                | LogError::HardState { .. }
                | LogError::Identity(IdentityError::Corrupt { .. }),
            ) => 4,
            Self::Log(LogError::Disk(error) | LogError::Identity(IdentityError::Disk(error)))
            | Self::Format(FormatError::Disk(error)) => match error.kind() {
                DiskErrorKind::ReadOnly | DiskErrorKind::Io => 6,
                // The path or the environment is wrong; the disk works.
                _ => 2,
            },
            Self::Damaged(_) => 4,
            Self::Fatal(fatal) => fatal.exit_code(),
            Self::Log(LogError::Final(_) | LogError::Poisoned(_)) if !self.is_disk_full() => 6,
            _ => 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;

    use super::NodeFailure;
    use crate::log::{DiskError, IdentityError, LogError};

    #[test]
    fn first_disk_error_has_the_same_exit_code_as_later_ones() {
        let code = |errno| {
            let error = DiskError::new("read", Path::new("identity"), io::Error::from_raw_os_error(errno));
            NodeFailure::from(LogError::from(IdentityError::from(error))).exit_code()
        };
        let [failed, forbidden] = [rustix::io::Errno::IO, rustix::io::Errno::ACCESS];
        assert_eq!((code(failed.raw_os_error()), code(forbidden.raw_os_error())), (6, 2));
    }
}
