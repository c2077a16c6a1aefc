//! Errors that abort the demo.

use std::io;

use ledger_client::ClientError;
use ledger_demo::process::ProcessError;
use ledger_demo::replicas::ReplicaError;
use thiserror::Error;

#[derive(Debug, Error)]
pub(super) enum DemoError {
    #[error("failed to {action}: {source}")]
    Io { action: String, source: io::Error },
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// A check or a precondition of the demo does not hold.
    #[error("{0}")]
    Failed(String),
}

impl DemoError {
    pub(super) fn failed(message: impl Into<String>) -> DemoError {
        DemoError::Failed(message.into())
    }

    /// Returns a conversion for `map_err`. `action` completes "failed to".
    pub(super) fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> DemoError {
        let action = action.into();
        move |source| DemoError::Io { action, source }
    }
}
