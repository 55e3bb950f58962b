//! The errors of the tools, with their exit codes.

use tercet::Error;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum LabError {
    /// The machine, a path or an argument does not meet the requirements.
    #[error("{0}")]
    Environment(String),
    /// A step failed or took too long.
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    Client(#[from] Error),
    #[error("{0}")]
    System(#[from] std::io::Error),
    /// A guarantee of Tercet was violated.
    #[error("violation: {0}")]
    Violation(String),
    /// SIGINT or SIGTERM.
    #[error("interrupted")]
    Interrupted,
}

pub type LabResult<T> = Result<T, LabError>;

impl LabError {
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Environment(_) => 2,
            Self::Failed(_) | Self::Client(_) | Self::System(_) => 1,
            Self::Violation(_) => 4,
            Self::Interrupted => 5,
        }
    }
}
