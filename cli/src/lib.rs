//! `ledger-cli`: the command-line client for users and operators.
//!
//! Results go to standard output, progress and errors to standard error. Exit codes: 0 success, 1 the command failed or
//! got no response, 2 a response or a file failed verification, 3 an audit could not run, 4 an audit was incomplete, 10
//! the cluster is degraded, 11 a shard has no quorum, 64 invalid arguments. [`command_line`] is public so that
//! tests can check the commands in documents.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests prepare their own files"))]

mod applicability;
mod args;
mod bulk;
pub mod command_line;
mod commands;
mod confirm;
#[cfg(test)]
#[path = "../../client/src/cluster_health/example.rs"]
mod example;
mod failure;
mod files;
mod grpcurl;
mod help;
mod json;
mod move_plan;
mod names;
mod node_logs;
mod output;
mod polling;
mod progress_display;
mod session;
mod signals;
mod status;
#[path = "../../src/stdio.rs"]
mod stdio;
mod survey;
mod time;
mod vault_lookup;
mod vault_moves;
mod verified;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;

use ledger_client::cluster_health as health;
#[cfg(test)]
use ledger_client::{ClientError, NodeStatusResult};

use crate::command_line::CommandLine;
use crate::commands::Arguments;
use crate::failure::Failure;

/// The names that the binary can be invoked under, starting with the default.
const NAMES: [&str; 3] = ["ledger-cli", "ledger-admin", grpcurl::NAME];

/// Returns the name under which the binary was invoked. `ledger-admin` is an alias of `ledger-cli`, and `grpcurl`
/// selects the `grpcurl` substitute.
pub(crate) fn program_name() -> &'static str {
    static NAME: LazyLock<&str> = LazyLock::new(|| {
        let path = std::env::args_os().next().map(PathBuf::from).unwrap_or_default();
        let known =
            NAMES.into_iter().find(|name| path.file_name().is_some_and(|file| file == *name));
        known.unwrap_or(NAMES[0])
    });
    &NAME
}

/// Runs the command given by the process arguments, and returns the exit code.
pub fn run() -> ExitCode {
    if program_name() == grpcurl::NAME {
        return grpcurl::run();
    }
    let CommandLine { arguments, warnings, .. } = match command_line::parse(std::env::args_os()) {
        Ok(line) => line,
        Err(mut error) => {
            stdio::usage(&mut error);
            return match error.use_stderr() {
                true => ExitCode::from(failure::USAGE),
                false => ExitCode::SUCCESS,
            };
        }
    };
    for warning in warnings {
        stdio::complain(format_args!("warning: {warning}"));
    }
    match execute(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.message().is_empty() {
                stdio::complain(&failure);
            }
            failure.exit_code()
        }
    }
}

fn execute(mut arguments: Arguments) -> Result<(), Failure> {
    // Read once: it may be a pipe, and some commands create several clients.
    let trust = arguments.global.trust.as_deref();
    arguments.global.trust_bundle = trust.map(session::read_trust_file).transpose()?;
    let threads = arguments.command.threads();
    let mut runtime = match threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = runtime.worker_threads(threads).enable_all().build();
    let runtime =
        runtime.map_err(|error| Failure::system("failed to start the async runtime", &error))?;
    runtime.block_on(arguments.command.run(&arguments.global))
}
