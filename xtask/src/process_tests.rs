//! Runs single ignored tests of the end-to-end binary, for the soak tests and drills.

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use crate::Error;

/// Returns the command that runs one ignored test, with its files where `make test` has them. Errors: the tests fail to
/// build, or there is no such test.
pub(crate) fn long_test(root: &Path, test: &str) -> Result<Command, Error> {
    let mut command = long_tests(root, test, "")?;
    if let Some(directory) = test_directory(root) {
        command.env("TMPDIR", directory);
    }
    Ok(command)
}

/// The directory for temporary test files: a tmpfs if it has enough free space, unless `TMPDIR` is set. `None` if the
/// script that chooses it fails.
fn test_directory(root: &Path) -> Option<String> {
    let output = Command::new(root.join("xtask/test-directory.sh")).output().ok()?;
    let directory = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !directory.is_empty()).then_some(directory)
}

/// Returns the command that runs, one at a time, the ignored tests of `module` whose names contain `name`. Errors: the
/// tests fail to build, or none matches, which the test binary would report as success.
pub(crate) fn long_tests(root: &Path, module: &str, name: &str) -> Result<Command, Error> {
    let mut list = ignored_tests(root);
    let output = list.args(["--list", module]).stderr(Stdio::inherit()).output();
    let output = output.map_err(not_started)?;
    if !output.status.success() {
        return Err(Error::Build);
    }
    let all = test_names(&String::from_utf8_lossy(&output.stdout));
    let mut command = ignored_tests(root);
    command.args(["--exact", "--nocapture", "--test-threads=1"]).args(named(&all, module, name)?);
    Ok(command)
}

/// Returns the tests of `module` whose names contain `name`. Fails if there are none.
fn named<'a>(all: &'a [String], module: &str, name: &str) -> Result<Vec<&'a str>, Error> {
    let short = |test: &'a str| test.strip_prefix(module).unwrap_or(test);
    let tests = || all.iter().map(String::as_str);
    let chosen: Vec<&str> = tests().filter(|&test| short(test).contains(name)).collect();
    if chosen.is_empty() {
        let names = tests().map(|test| short(test).to_owned()).collect();
        return Err(Error::NoTest { wanted: name.to_owned(), names });
    }
    Ok(chosen)
}

/// Parses the names from the output of a test binary's `--list`.
fn test_names(list: &str) -> Vec<String> {
    list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect()
}

fn ignored_tests(root: &Path) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root).args(["test-e2e", "--", "--ignored"]);
    cargo
}

/// Runs the command and returns its exit status.
pub(crate) fn status_of(command: &mut Command) -> Result<ExitStatus, Error> {
    command.status().map_err(not_started)
}

fn not_started(source: std::io::Error) -> Error {
    Error::Start { program: "cargo".to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmatched_test_name_lists_available_tests() {
        let list = "cluster::drill::disk_loss: test\ncluster::drill::full_disks: test\n\n\
                    2 tests, 0 benchmarks\n";
        let (all, module) = (test_names(list), "cluster::drill::");
        assert_eq!(all, ["cluster::drill::disk_loss", "cluster::drill::full_disks"]);
        let chosen = |name| named(&all, module, name);
        assert_eq!(chosen("").unwrap(), all);
        assert_eq!(chosen("loss").unwrap(), ["cluster::drill::disk_loss"]);
        // The module name is part of every test name, so a filter must not match it.
        for wrong in ["disk_losss", "drill", "cluster::drill::full_disks"] {
            let rejection = chosen(wrong).unwrap_err().to_string();
            let expected =
                format!("no test matches {wrong:?}; available tests:\n  disk_loss\n  full_disks");
            assert_eq!(rejection, expected);
        }
        assert!(named(&[], module, "").is_err(), "an empty selection is an error");
    }

    #[test]
    fn test_directory_exists() {
        let directory = test_directory(&crate::tidy::repository_root()).unwrap();
        assert!(Path::new(&directory).is_dir(), "{directory}");
        assert_eq!(test_directory(Path::new("/nowhere")), None);
    }
}
