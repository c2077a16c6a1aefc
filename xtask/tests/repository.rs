//! Checks that the repository follows its own rules, like `cargo xtask tidy`.

use xtask::{Finding, long_runs, tidy};

#[test]
fn repository_passes_tidy() {
    let findings = tidy::run(&tidy::repository_root()).expect("the repository is readable");
    let lines: Vec<String> = findings.iter().map(Finding::to_string).collect();
    assert!(lines.is_empty(), "{} findings:\n{}", lines.len(), lines.join("\n"));
}

#[test]
fn chaos_mix_names_are_parsed() {
    let mixes = tidy::read(&tidy::repository_root(), long_runs::MIXES_PATH).unwrap();
    let names = long_runs::mix_names(&mixes);
    for name in ["kill", "pause", "partition", "slow", "disk", "clock", "all"] {
        assert!(names.iter().any(|other| other == name), "{name} is not among {names:?}");
    }
}
