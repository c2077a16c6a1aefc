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
pub(crate) fn irreversible(meaning: &str, question: &str) -> Result<(), Failure> {
    let (mut asked, heard) = (std::io::stderr(), std::io::stdin());
    if !asked.is_terminal() || !heard.is_terminal() {
        return Err(Failure::usage(format!("{meaning}: confirm with --yes")));
    }
    let mut answer = String::new();
    let read = write!(asked, "{} Type yes: ", printable(question))
        .and_then(|()| heard.read_line(&mut answer));
    match read {
        Ok(_) if answer.trim() == "yes" => Ok(()),
        _ => Err(Failure::failed("nothing was changed")),
    }
}
