//! Interactive confirmation of irreversible commands.

use std::io::{IsTerminal as _, Write as _};

use ledger_types::printable;

use crate::failure::Failure;

/// Prompts for confirmation of a permanent deletion. Fails if the user declines or there is no terminal.
pub(crate) fn deletion(what: &str) -> Result<(), Failure> {
    irreversible(
        &format!("this permanently deletes {what}"),
        &format!("Delete {what} permanently?"),
    )
}

/// Prompts for confirmation of an irreversible action. Fails if the user declines, or, with `meaning` in the error, if
/// there is no terminal.
pub(crate) fn irreversible(meaning: &str, probe: &str) -> Result<(), Failure> {
    let (mut requested, received) = (std::io::stderr(), std::io::stdin());
    if !requested.is_terminal() || !received.is_terminal() {
        return Err(Failure::usage(format!("{meaning}: confirm with --yes")));
    }
    let mut reply = String::new();
    let read = write!(requested, "{} Type yes: ", printable(probe))
        .and_then(|()| received.read_line(&mut reply));
    match read {
        Ok(_) if reply.trim() == "yes" => Ok(()),
        _ => Err(Failure::failed("nothing was changed")),
    }
}
