//! Entry point of the `ledger-demo` binary, which `make demo` runs.

mod scenario;

use std::process::ExitCode;

use clap::Parser as _;

#[tokio::main]
async fn main() -> ExitCode {
    scenario::run(&scenario::DemoOptions::parse()).await
}
