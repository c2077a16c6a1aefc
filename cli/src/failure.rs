//! Command errors and their exit codes.

use std::fmt;
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;

use ledger_client::{ClientError, Reason};

use crate::program_name;
use crate::stdio::PIPE_CLOSED;

/// Exit code for a command that failed or got no response.
const FAILED: u8 = 1;
/// Exit code for a response or a file that failed verification.
const REJECTED: u8 = 2;
/// Exit code for an audit without a checkpoint or a complete chain.
const UNAVAILABLE: u8 = 3;
/// Exit code for an audit that could not check everything.
const INCOMPLETE: u8 = 4;
/// Exit code for invalid arguments, as in `sysexits.h`.
pub(crate) const USAGE: u8 = 64;

#[derive(Debug)]
pub(crate) struct Failure {
    message: String,
    exit_code: u8,
}

impl Failure {
    pub(crate) fn failed(message: impl Into<String>) -> Failure {
        Failure { message: message.into(), exit_code: FAILED }
    }

    /// A failure without a message, because the command's output already describes the problem.
    pub(crate) fn reported(exit_code: u8) -> Failure {
        Failure { message: String::new(), exit_code }
    }

    /// The arguments are invalid.
    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure { message: message.into(), exit_code: USAGE }
    }

    pub(crate) fn rejected(message: impl fmt::Display) -> Failure {
        Failure { message: format!("VERIFICATION FAILED: {message}"), exit_code: REJECTED }
    }

    /// The audit could not run. The vault's integrity is unknown.
    pub(crate) fn unavailable(message: impl fmt::Display) -> Failure {
        Failure { message: format!("AUDIT UNAVAILABLE: {message}"), exit_code: UNAVAILABLE }
    }

    /// The audit could not complete all checks.
    pub(crate) fn incomplete(message: impl fmt::Display) -> Failure {
        Failure { message: format!("AUDIT INCOMPLETE: {message}"), exit_code: INCOMPLETE }
    }

    pub(crate) fn system(what: &str, error: &std::io::Error) -> Failure {
        Failure::failed(format!("{what}: {error}"))
    }

    /// An I/O error on a file. A broken pipe exits quietly, as SIGPIPE would.
    pub(crate) fn file(path: &Path, error: &std::io::Error) -> Failure {
        if error.kind() == ErrorKind::BrokenPipe {
            return Failure::reported(PIPE_CLOSED);
        }
        Failure::failed(format!("{}: {error}", path.display()))
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.exit_code)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", program_name(), self.message)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        if error.is_verification_failure() {
            return Failure::rejected(&error);
        }
        if let ClientError::InvalidAddress(_) = error {
            return Failure::usage(error.to_string());
        }
        if let Some(message) = with_advice(&error) {
            return Failure::failed(message);
        }
        let mut message = error.to_string();
        let mut cause = std::error::Error::source(&error);
        while let Some(error) = cause {
            let text = error.to_string();
            if !message.contains(&text) {
                message = format!("{message}: {text}");
            }
            cause = error.source();
        }
        if let Some(next) = next_step(&error) {
            message = format!("{message}; {next}");
        }
        Failure::failed(message)
    }
}

/// Returns a hint for errors that the user can act on.
fn next_step(error: &ClientError) -> Option<&'static str> {
    match unreachable(error) {
        // Probably the default address, so the user has not configured a cluster.
        Some(address) if address.starts_with("127.0.0.1:") => {
            return Some(
                "set --addresses to the HOST:PORT of running nodes, or start a local cluster with `make demo ARGS=--keep`",
            );
        }
        Some(_) => return Some("set --addresses to the HOST:PORT of running nodes"),
        None => {}
    }
    match (error, error.reason()) {
        (ClientError::DeadlineExceeded { .. }, _)
        | (_, Some(Reason::NoLeader | Reason::NoQuorum)) => {
            Some("`cluster-status` shows the health of nodes and shards")
        }
        (_, Some(Reason::NamespaceNotFound)) | (ClientError::NamespaceAbsent(_), _) => {
            Some("`namespace list` shows the existing namespaces")
        }
        (_, Some(Reason::VaultNotFound)) | (ClientError::VaultAbsent(_), _) => {
            Some("`vault list` shows the existing vaults")
        }
        (_, Some(Reason::NamespaceNotEmpty)) => Some("delete its vaults first with `vault delete`"),
        (_, Some(Reason::NotCosigned | Reason::DiskSpaceLow | Reason::NotReady)) => {
            Some("`cluster-status` shows which nodes are unhealthy")
        }
        (_, Some(Reason::VaultUnavailable)) => {
            Some("`vault-status` shows which replicas of the vault are available")
        }
        (_, Some(Reason::WrongClientSecret)) => Some(
            "set --state-dir to the directory with this client's secret, or use a different --client-id",
        ),
        _ => None,
    }
}

/// Returns the address of the unreachable node, if that was the final cause of the error.
fn unreachable(error: &ClientError) -> Option<&str> {
    match error {
        ClientError::Unreachable { address, .. } => Some(address),
        ClientError::DeadlineExceeded { last: Some(last), .. }
        | ClientError::OutcomeUnknown(last)
        | ClientError::RetryBudgetExhausted { last, .. } => unreachable(last),
        _ => None,
    }
}

/// Adds the command-line option that fixes the error, which the client library does not know about.
fn with_advice(error: &ClientError) -> Option<String> {
    match error {
        ClientError::NoTrust => Some(
            "no trust bundle is configured: use --trust-on-first-use to trust and pin this cluster's keys, or \
             --trust FILE with the output of `ledger-cli trust export`"
                .to_owned(),
        ),
        ClientError::StateDirRequired(_) => {
            Some(format!("{error}: specify --state-dir"))
        }
        ClientError::State { source, .. } => match source.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                Some(format!("{error}: use --state-dir to choose another directory"))
            }
            _ => None,
        },
        _ => None,
    }
}
