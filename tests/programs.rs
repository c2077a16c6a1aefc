//! The binaries that end-to-end tests start, and the repository files that they read.
//!
//! Cargo rebuilds only the binaries of a test's own package. The server and the CLI are in other packages, so the first
//! test that needs one runs `cargo build-programs`. A test therefore never runs a stale binary, however it was started.

pub mod documents;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use ledger_test_support::{skip, target_directory};

/// Marks a process that runs one isolated test.
const ISOLATED_VARIABLE: &str = "LEDGER_TEST_ISOLATED";
/// Timeout of a process that runs one isolated test.
const ISOLATED_MAX: Duration = Duration::from_secs(600);

/// The directory of the binaries. They are up to date once this is initialized.
static PROGRAM_DIRECTORY: LazyLock<PathBuf> = LazyLock::new(|| {
    if !is_isolated() {
        build_programs();
    }
    target_directory().join("release")
});

/// Returns the path of the server binary. Panics if it fails to build.
pub fn server_program() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| PROGRAM_DIRECTORY.join("ledger"));
    &PROGRAM
}

/// Returns the path of the CLI binary. Panics if it fails to build.
pub fn tool_program() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| PROGRAM_DIRECTORY.join("ledger-cli"));
    &PROGRAM
}

/// Returns the path of the demo binary. Panics if it fails to build.
pub fn demo_program() -> &'static Path {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| PROGRAM_DIRECTORY.join("ledger-demo"));
    &PROGRAM
}

/// A command in private network, mount and PID namespaces. All its children exit with it. Requires root.
fn isolated_command() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command
}

/// Runs an ignored test of this binary in private network, mount and PID namespaces, and returns its stderr. Returns
/// `None` and reports a skip if the namespaces cannot be created or the shell command `needed` fails in them.
pub fn run_isolated(test: &str, needed: &str) -> Option<String> {
    let missing = match isolated_command().args(["sh", "-c", needed]).output() {
        Ok(tried) if tried.status.success() => None,
        Ok(tried) => Some(String::from_utf8_lossy(&tried.stderr).trim().to_owned()),
        Err(error) => Some(format!("unshare: {error}")),
    };
    if let Some(missing) = missing {
        skip(test, format!("failed to set up Linux namespaces: {missing}"));
        return None;
    }
    // The isolated process has no network, which a build may need.
    LazyLock::force(&PROGRAM_DIRECTORY);
    let mut command = isolated_command();
    command.arg(std::env::current_exe().expect("the system names our own program"));
    command.args(["--ignored", "--exact", "--nocapture", test]).env(ISOLATED_VARIABLE, "1");
    let inside = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut inside = inside.expect("it was started before");
    let printed = inside.stderr.take().expect("it is piped");
    let (done, printing) = mpsc::channel();
    std::thread::spawn(move || done.send(std::io::read_to_string(printed)));
    let printed = printing.recv_timeout(ISOLATED_MAX);
    if printed.is_err() {
        inside.kill().expect("it runs");
    }
    let status = inside.wait().expect("it is our process");
    let printed = printed.expect("the isolated test ends in time").expect("it prints text");
    assert!(status.success(), "{status}: {printed}");
    Some(printed)
}

/// True in a test that [`run_isolated`] has started.
pub fn is_isolated() -> bool {
    std::env::var_os(ISOLATED_VARIABLE).is_some()
}

/// Wraps a command so that it runs on a pseudo-terminal. Its stdout and stderr both become the wrapper's stdout.
pub fn on_terminal(command: &Command) -> Command {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words = words.map(|word| format!("'{}'", word.to_string_lossy().replace('\'', "'\\''")));
    let line = words.collect::<Vec<_>>().join(" ");
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env_clear();
    terminal.env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("TERM", "xterm");
    terminal.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    if let Some(directory) = command.get_current_dir() {
        terminal.current_dir(directory);
    }
    terminal
}

/// A file of the repository, by its path from the root.
pub fn repository_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn build_programs() {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build-programs", "--quiet", "--target-dir"]).arg(target_directory());
    // Cargo sets these for the test, and a build script that watches one would run again, with all its dependents.
    for (name, _) in std::env::vars_os() {
        let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    let status = cargo.current_dir(repository_file("")).status().expect("cargo starts");
    assert!(status.success(), "failed to build the binaries: {status}");
}
