//! `xtask/setup.sh` on machines that have some of the tools, or the old bash of macOS.

#![expect(clippy::unwrap_used, reason = "a failed test stops and says why")]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

/// Runs the script with only these programs in `PATH`. Returns whether it succeeded, and its stderr.
fn set_up(programs: &[&str]) -> (bool, String) {
    let machine = tempfile::tempdir().unwrap();
    let path = machine.path().join("programs");
    fs::create_dir(&path).unwrap();
    for program in programs {
        // The script only checks that the program exists.
        symlink("/bin/sh", path.join(program)).unwrap();
    }
    let old_bash = machine.path().join("old_bash");
    fs::write(&old_bash, "enable -n mapfile readarray\n").unwrap();
    let mut command = Command::new("bash");
    command.args(["-c", "bash=$BASH PATH=$0; exec \"$bash\" \"$@\""]).arg(&path);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("setup.sh"));
    command.env("BASH_ENV", &old_bash).env("LIBCLANG_PATH", &old_bash);
    command.env("LEDGER_ROCKSDB_CACHE", machine.path()).env_remove("ROCKSDB_LIB_DIR");
    let output = command.output().unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn setup_lists_all_missing_tools() {
    let (is_content, output) = set_up(&["cargo"]);
    assert!(
        !is_content && output.contains("apt-get install protobuf-compiler g++ make"),
        "{output}"
    );
    let (is_content, output) = set_up(&["cargo", "protoc", "clang++"]);
    assert!(!is_content && output.contains("apt-get install make\n"), "{output}");
}

#[test]
fn setup_with_all_tools_explains_first_build() {
    let (is_content, output) = set_up(&["cargo", "protoc", "g++", "make"]);
    assert!(is_content && output.contains("compiles RocksDB"), "{output}");
    assert!(output.contains("half the time with clang"), "{output}");
    let (is_content, output) = set_up(&["cargo", "protoc", "clang++", "make"]);
    assert!(is_content && !output.contains("half the time"), "{output}");
}
