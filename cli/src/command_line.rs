//! Parses a command line without executing it, applying clap's rules and then those of `applicability.rs`. Tests use it
//! to check the commands in documents and examples.

use std::ffi::OsString;

use clap::FromArgMatches as _;
use clap::error::ErrorKind;
use thiserror::Error;

use crate::applicability::{Invocation, Unused};
use crate::commands::Arguments;
use crate::grpcurl;

/// Error for an invalid command line.
#[derive(Debug, Error)]
#[error("{message}")]
pub struct LineError {
    message: String,
    /// True if a required argument is missing, but all given arguments are valid.
    pub is_incomplete: bool,
}

/// A valid command line.
pub(crate) struct CommandLine {
    /// Full name of the command, such as `vault create`.
    command: String,
    pub(crate) arguments: Arguments,
    /// Warnings about harmless options that have no effect.
    pub(crate) warnings: Vec<String>,
}

/// Parses a command line, starting with the binary name, exactly as the binary would. Returns the full name of the
/// command, such as `vault create`, or an empty string for `grpcurl`, which has no subcommands.
pub fn command_of(words: &[String]) -> Result<String, LineError> {
    if words.first().is_some_and(|name| name == grpcurl::NAME) {
        return match grpcurl::rejection(&words[1..]) {
            None => Ok(String::new()),
            Some(message) => Err(LineError { message, is_incomplete: false }),
        };
    }
    let parsed = parse(words.iter().map(OsString::from));
    parsed.map(|line| line.command).map_err(|error| LineError {
        is_incomplete: matches!(
            error.kind(),
            ErrorKind::MissingRequiredArgument
                | ErrorKind::MissingSubcommand
                | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        ),
        message: error.to_string(),
    })
}

/// Parses the arguments of `ledger-cli`, starting with the binary name.
pub(crate) fn parse(words: impl Iterator<Item = OsString>) -> Result<CommandLine, clap::Error> {
    let mut root = Arguments::parser();
    let all = root.try_get_matches_from_mut(words)?;
    let (mut names, mut declared, mut matches) = (Vec::new(), &root, &all);
    while let Some((name, next)) = matches.subcommand() {
        names.push(name);
        declared = declared.find_subcommand(name).expect("clap has matched it");
        matches = next;
    }
    let command = names.join(" ");
    let describe = |Unused { id, reason }| {
        let option = declared.get_arguments().find(|option| option.get_id() == id);
        let long = option.and_then(clap::Arg::get_long).unwrap_or(id);
        format!("--{long} has no effect on `{command}`: {reason}")
    };
    let invocation = Invocation { command: &command, matches };
    if let Some(unused) = invocation.rejected() {
        let message = format!("{}\n", describe(unused));
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    let warnings = invocation.superfluous().map(describe).collect();
    let mut arguments = Arguments::from_arg_matches(&all)?;
    arguments.global.is_deadline_given = invocation.is_given("deadline");
    if !invocation.verifies() {
        // A missing trust file in the environment must not stop a command that would not use it.
        (arguments.global.trust, arguments.global.trust_on_first_use) = (None, false);
    }
    Ok(CommandLine { command, arguments, warnings })
}

#[cfg(test)]
mod tests;
