//! Entry point of the `ledger-cli` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    ledger_cli::run()
}
