//! Tests for the `ledger-sim` binary: output and exit codes.
#![expect(clippy::disallowed_methods, reason = "these tests run the binary and read its files")]

use std::path::PathBuf;
use std::process::{Command, Output};

fn sim(arguments: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_ledger-sim")).args(arguments).output();
    output.expect("the program starts")
}

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name)
}

#[test]
fn passing_seeds_exit_0_with_counts() {
    let output = sim(&["--seeds", "2", "--events", "2000"]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(text.contains("events/s") && text.contains("every invariant held"), "{text}");
    assert!(text.contains("faults: ") && text.contains("responses checked"), "{text}");
}

#[test]
fn seeds_are_counted_from_the_first_one() {
    for (arguments, expected) in [(&["--seed", "7"][..], 1), (&["--seed", "7", "--seeds", "3"], 3)]
    {
        let output = sim(&[arguments, &["--events", "1"]].concat());
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(text.contains(&format!("\n{expected} seeds, ")), "{text}");
    }
}

#[test]
fn keep_going_lists_every_failing_seed() {
    let output = sim(&["--seeds", "2", "--sabotage", "early-acknowledgement", "--keep-going"]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("seed 1: ") && text.contains("seed 2: "), "{text}");
}

#[test]
fn violation_exits_1_and_saves_a_replay() {
    let path = file("stale.jsonl");
    let path = path.to_str().expect("a plain path");
    let output =
        sim(&["--seeds", "20", "--events", "3000", "--sabotage", "stale-read", "--save", path]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("invariant \"fresh reads\"") && text.contains("--replay"), "{text}");
    let again = sim(&["--replay", path]);
    let text = String::from_utf8_lossy(&again.stdout).into_owned();
    assert_eq!(again.status.code(), Some(1), "{text}");
    assert!(text.contains("invariant \"fresh reads\""), "{text}");
    // Without the sabotage in its first line, the same file violates nothing.
    let honest = std::fs::read_to_string(path).expect("it was just written");
    std::fs::write(path, honest.replace("\"stale-read\"", "null")).expect("a temporary file");
    assert_eq!(sim(&["--replay", path]).status.code(), Some(0));
}

#[test]
fn usage_errors_exit_2_with_a_reason() {
    let bad = file("bad.jsonl");
    std::fs::write(&bad, "not a list").expect("a temporary file");
    let bad = bad.to_str().expect("a plain path").to_owned();
    let gone = file("gone.jsonl").to_str().expect("a plain path").to_owned();
    for (arguments, reason) in [
        (vec!["--replay", gone.as_str()], "failed to read"),
        (vec!["--replay", bad.as_str()], "line 1"),
        (vec!["--replay", bad.as_str(), "--seed", "3"], "cannot be used with"),
        (vec!["--sabotage", "sloth"], "early-acknowledgement"),
        (vec!["--seeds", "0"], "--seeds"),
        (vec!["--seeds", "many"], "invalid"),
        (vec!["--events", "0"], "--events"),
        (vec!["--fast"], "--fast"),
    ] {
        let output = sim(&arguments);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {text}");
        assert!(text.contains(reason), "{arguments:?}: {text}");
    }
}
