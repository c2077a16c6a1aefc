//! Entry point of `cargo xtask`: runs the repository checks and prints their findings, prints the API reference, or
//! starts a drill, or a chaos, hostile or simulator run.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a CLI writes to stdout and stderr")]

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use xtask::long_runs::{self, LongRun, RUNS};
use xtask::{Error, api_reference, browser_verifier, tidy};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let command = arguments.first().map_or("", String::as_str);
    let rest = arguments.get(1..).unwrap_or_default();
    match execute(&tidy::repository_root(), command, rest) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("{command}: {error}");
            // Exit code 1 is reserved for findings.
            ExitCode::from(2)
        }
    }
}

fn execute(root: &Path, command: &str, arguments: &[String]) -> Result<ExitCode, Error> {
    let status = match (command, arguments) {
        ("tidy", []) => return check(root),
        ("api-reference", []) => return print_api_reference(root),
        ("verifier", []) => return browser_verifier::store(root).map(|()| ExitCode::SUCCESS),
        ("sim", _) => return simulate(arguments),
        ("drill", _) => long_runs::drill(root, arguments)?,
        _ => match RUNS.iter().find(|run| run.name == command) {
            Some(run) => return do_long_run(root, run, arguments),
            None => return Ok(show_usage()),
        },
    };
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show_usage() -> ExitCode {
    eprintln!("usage: cargo xtask tidy");
    let usages = RUNS.iter().map(|run| run.usage);
    for usage in usages.chain([long_runs::DRILL_USAGE]) {
        eprintln!("{}", usage.replace("usage:", "      "));
    }
    eprintln!("       cargo xtask api-reference > FILE");
    eprintln!("       cargo xtask verifier");
    eprintln!("       cargo xtask sim [--seeds N] [--seed S] ...");
    ExitCode::from(2)
}

/// Runs the simulator in an optimized build with debug assertions, with the given arguments, and returns its exit code.
fn simulate(arguments: &[String]) -> Result<ExitCode, Error> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let built = ["run", "--quiet", "--profile", "sim", "--package", "ledger-sim", "--"];
    let status = Command::new(cargo).args(built).args(arguments).status();
    let status = status.map_err(|source| Error::Start { program: "cargo".to_owned(), source })?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(ExitCode::from(code.unwrap_or(2)))
}

fn check(root: &Path) -> Result<ExitCode, Error> {
    let findings = tidy::run(root)?;
    if findings.is_empty() {
        println!("tidy: no findings");
        return Ok(ExitCode::SUCCESS);
    }
    for finding in &findings {
        println!("{finding}");
    }
    println!("tidy: {} findings", findings.len());
    Ok(ExitCode::FAILURE)
}

/// Prints the reference of the public API as Markdown.
fn print_api_reference(root: &Path) -> Result<ExitCode, Error> {
    let (text, _) = api_reference::render(&api_reference::compile(root)?);
    Ok(match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe, as `head` does.
        Err(_) => ExitCode::FAILURE,
    })
}

fn do_long_run(root: &Path, run: &LongRun, arguments: &[String]) -> Result<ExitCode, Error> {
    let mixes = long_runs::mix_names(&tidy::read(root, long_runs::MIXES_PATH)?);
    match run.parse(arguments, &mixes) {
        Ok(variables) => {
            let status = run.run(root, &variables)?;
            Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        Err(rejection) => {
            eprintln!("{}: {rejection}\n{}", run.name, run.usage);
            Ok(ExitCode::from(2))
        }
    }
}
