//! Standard output and standard error of the `ledger` and `ledger-cli` binaries.
//!
//! Clippy forbids `println!` and similar macros, so all output passes through this module, which escapes unprintable
//! characters and never panics on a closed pipe.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, ErrorKind, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};
use ledger_types::{printable, printable_json};

/// Exit code that shells report for a process killed by SIGPIPE: 128 plus the signal number.
pub(crate) const PIPE_CLOSED: u8 = 141;
/// Exit code if the output could not be written.
const NOT_WRITTEN: i32 = 1;

/// Set when a command writes a file to standard output. All other output then goes to standard error.
pub(crate) static STDOUT_CARRIES_DATA: AtomicBool = AtomicBool::new(false);

/// Prints a line of cells, separated by tabs.
pub(crate) fn line<T: AsRef<str>>(cells: &[T]) {
    let cells: Vec<Cow<'_, str>> = cells.iter().map(|cell| printable(cell.as_ref())).collect();
    write(format!("{}\n", cells.join("\t")).as_bytes());
}

/// Prints text that is already JSON.
pub(crate) fn json(text: &str) {
    write(format!("{}\n", printable_json(text)).as_bytes());
}

/// Writes raw bytes to the output. If the pipe is closed, as with `| head`, exits as if killed by SIGPIPE.
pub(crate) fn write(bytes: &[u8]) {
    if STDOUT_CARRIES_DATA.load(Ordering::Relaxed) {
        // Work continues even if standard error is closed.
        let _ = io::stderr().write_all(bytes);
        return;
    }
    let mut out = io::stdout().lock();
    let Err(error) = out.write_all(bytes).and_then(|()| out.flush()) else { return };
    if error.kind() == ErrorKind::BrokenPipe {
        std::process::exit(PIPE_CLOSED.into());
    }
    complain(format_args!("failed to write to standard output: {error}"));
    std::process::exit(NOT_WRITTEN);
}

/// Prints a line to standard error: progress, warnings, failures.
pub(crate) fn complain(text: impl Display) {
    // Work continues even if standard error is closed.
    let _ = writeln!(io::stderr(), "{}", printable(&text.to_string()));
}

/// Prints clap's help or its error about the arguments; the user's input in it is made printable.
pub(crate) fn usage(error: &mut clap::Error) {
    let reported: Vec<(ContextKind, ContextValue)> = error
        .context()
        .filter(|(kind, _)| *kind != ContextKind::Usage)
        .filter_map(|(kind, value)| Some((kind, as_text(value)?)))
        .collect();
    for (kind, value) in reported {
        error.insert(kind, value);
    }
    // This fails only on a closed pipe, which cannot be reported.
    let _ = error.print();
}

fn as_text(value: &ContextValue) -> Option<ContextValue> {
    let text = |text: &String| printable(text).into_owned();
    // Disable colors, because their escape sequences cannot be distinguished from the user's input.
    let styled = |styled: &StyledStr| StyledStr::from(text(&styled.to_string()));
    match value {
        ContextValue::String(one) => Some(ContextValue::String(text(one))),
        ContextValue::Strings(all) => Some(ContextValue::Strings(all.iter().map(text).collect())),
        ContextValue::StyledStr(one) => Some(ContextValue::StyledStr(styled(one))),
        ContextValue::StyledStrs(all) => {
            Some(ContextValue::StyledStrs(all.iter().map(styled).collect()))
        }
        _ => None,
    }
}
