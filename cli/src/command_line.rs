//! Parses a command line without executing it: clap's rules, then those of `applicability.rs`. Tests check
//! documents and examples with it.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, FromArgMatches as _};
use thiserror::Error;

use crate::applicability::{Invocation, Unused};
use crate::args::Arguments;
use crate::grpcurl;

/// Why the words of a line are no command.
#[derive(Debug, Error)]
#[error("{message}")]
pub struct LineError {
    message: String,
    /// Something required is missing, and everything that is there is valid.
    pub is_incomplete: bool,
}

/// A valid command line.
pub(crate) struct CommandLine {
    /// The names of the command and its groups, such as `vault create`.
    command: String,
    pub(crate) arguments: Arguments,
    /// About options that have no effect and do no harm.
    pub(crate) warnings: Vec<String>,
}

/// Parses the words of a line, the program's name first, exactly as the program would. Returns the names of the command
/// and its groups, such as `vault create`; nothing for `grpcurl`, which has only one.
pub fn command_of(words: &[String]) -> Result<String, LineError> {
    if words.first().is_some_and(|name| name == grpcurl::NAME) {
        return match grpcurl::refusal(&words[1..]) {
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

/// Parses the words of `ledger-cli`, the program's name first.
pub(crate) fn parse(words: impl Iterator<Item = OsString>) -> Result<CommandLine, clap::Error> {
    let mut root = Arguments::command();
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
