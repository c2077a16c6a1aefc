//! Failures of commands and their exit codes.

use std::fmt;
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;

use ledger_client::{ClientError, Reason};

use crate::process::ProcessError;
use crate::program_name;
use crate::replicas::ReplicaError;
use crate::stdio::PIPE_CLOSED;

/// Exit code for a command that failed or got no answer.
const FAILED: u8 = 1;
/// Exit code for an answer or a file that failed verification.
const REFUSED: u8 = 2;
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

    /// The command's output says already what is wrong.
    pub(crate) fn reported(exit_code: u8) -> Failure {
        Failure { message: String::new(), exit_code }
    }

    /// The arguments are invalid.
    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure { message: message.into(), exit_code: USAGE }
    }

    pub(crate) fn refused(message: impl fmt::Display) -> Failure {
        Failure { message: format!("VERIFICATION REFUSED: {message}"), exit_code: REFUSED }
    }

    /// An audit was not possible; that says nothing about the vault.
    pub(crate) fn unavailable(message: impl fmt::Display) -> Failure {
        Failure { message: format!("AUDIT UNAVAILABLE: {message}"), exit_code: UNAVAILABLE }
    }

    /// An audit could not check everything.
    pub(crate) fn incomplete(message: impl fmt::Display) -> Failure {
        Failure { message: format!("AUDIT INCOMPLETE: {message}"), exit_code: INCOMPLETE }
    }

    pub(crate) fn system(what: &str, error: &std::io::Error) -> Failure {
        Failure::failed(format!("{what}: {error}"))
    }

    /// A file could not be used. A pipe without a reader ends the command quietly, as SIGPIPE would.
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
        if error.is_verification_refusal() {
            return Failure::refused(&error);
        }
        if let ClientError::Config(what) = &error
            && what.ends_with("is no address")
        {
            return Failure::usage(format!("{what}: write HOST:PORT"));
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

impl From<ProcessError> for Failure {
    fn from(error: ProcessError) -> Failure {
        Failure::failed(error.to_string())
    }
}

impl From<ReplicaError> for Failure {
    fn from(error: ReplicaError) -> Failure {
        Failure::failed(error.to_string())
    }
}

/// What to try after an error that the user can do something about.
fn next_step(error: &ClientError) -> Option<&'static str> {
    match unreachable(error) {
        // Nobody has said where the cluster is.
        Some(address) if address.starts_with("127.0.0.1:") => {
            return Some(
                "--addresses names nodes that run, HOST:PORT; `demo --keep` starts some here",
            );
        }
        Some(_) => return Some("--addresses names nodes that run, HOST:PORT"),
        None => {}
    }
    match (error, error.reason()) {
        (ClientError::DeadlineExceeded { .. }, _)
        | (_, Some(Reason::NoLeader | Reason::NoQuorum)) => {
            Some("`cluster-status` says which nodes and shards work")
        }
        (_, Some(Reason::NamespaceNotFound)) | (ClientError::NamespaceAbsent(_), _) => {
            Some("`namespace list` shows those that exist")
        }
        (_, Some(Reason::VaultNotFound)) | (ClientError::VaultAbsent(_), _) => {
            Some("`vault list` shows those that exist")
        }
        (_, Some(Reason::NamespaceNotEmpty)) => Some("`vault delete` deletes them first"),
        (_, Some(Reason::NotCosigned | Reason::DiskSpaceLow | Reason::NotReady)) => {
            Some("`cluster-status` says which nodes are at fault")
        }
        (_, Some(Reason::VaultUnavailable)) => Some("`vault-status` says which nodes serve it"),
        (_, Some(Reason::WrongClientSecret)) => {
            Some("--state-dir names the directory with its secret, or --client-id another client")
        }
        _ => None,
    }
}

/// The node that could not be reached, if that is why a call failed in the end.
fn unreachable(error: &ClientError) -> Option<&str> {
    match error {
        ClientError::Unreachable { address, .. } => Some(address),
        ClientError::DeadlineExceeded { last: Some(last), .. }
        | ClientError::OutcomeUnknown(last)
        | ClientError::RetryBudgetSpent { last, .. } => unreachable(last),
        _ => None,
    }
}

/// The error with the option that helps: the library does not know its name.
fn with_advice(error: &ClientError) -> Option<String> {
    match error {
        ClientError::NoTrust => Some(
            "nothing says yet whose signatures count: give --trust-on-first-use to believe this cluster now and hold it \
             to that later, or --trust FILE with what `ledger-cli trust export` wrote"
                .to_owned(),
        ),
        ClientError::Config(what) if what.contains("state_dir") => {
            Some(format!("{error}: give --state-dir"))
        }
        ClientError::State { source, .. } => match source.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                Some(format!("{error}: --state-dir chooses another directory"))
            }
            _ => None,
        },
        _ => None,
    }
}
