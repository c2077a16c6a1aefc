//! Replays every corpus file, unchanged and with systematic mutations, without a fuzzer.
//!
//! A counting allocator checks that a decoder's memory use is bounded, whatever lengths the input claims. Set
//! `CORPUS_TARGET` to mutate the files of only one target.
//!
//! The files are the output of earlier encoders and the fuzzer's findings. They are never regenerated.

#[path = "replay/corruption.rs"]
mod corruption;
#[path = "replay/ends.rs"]
mod ends;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use ledger_fuzz_bodies::{DecodeOutcome, TARGETS, Target};
use peak_alloc::PeakAlloc;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// Maximum memory that a target may hold for one input.
const BYTES_HELD_MAX: usize = 64 << 20;
/// Maximum size of all corpora together.
const CORPUS_BYTES_MAX: u64 = 400 << 10;

/// Formats whose only golden bytes are in the corpora. An accepted file is exactly what its encoder writes.
const WITHOUT_VECTORS: [&str; 3] = ["checkpoint_rows", "snapshot_manifest", "snapshot_records"];

/// Tests run one at a time, because the allocator counts for the whole process.
fn serialize_tests() -> MutexGuard<'static, ()> {
    static ONE: Mutex<()> = Mutex::new(());
    ONE.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus")
}

/// The files of a target's corpus, by name.
fn files(target: &Target) -> BTreeMap<String, Vec<u8>> {
    let directory = corpus().join(target.name);
    let entries = fs::read_dir(&directory)
        .unwrap_or_else(|error| panic!("{} has a corpus: {error}", directory.display()));
    entries
        .map(|entry| entry.expect("a directory can be listed"))
        .map(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            (name, fs::read(entry.path()).expect("a file can be read"))
        })
        .collect()
}

/// Runs one input. The error describes the violated property or memory limit.
fn run(target: &Target, of: &str, input: &[u8]) -> Result<DecodeOutcome, String> {
    ALLOCATOR.reset_peak_usage();
    let before = ALLOCATOR.current_usage();
    let outcome = std::panic::catch_unwind(|| (target.run)(input));
    let held = ALLOCATOR.peak_usage().saturating_sub(before);
    let place = || format!("{} on {of}: {}", target.name, hex::encode(input));
    if held > BYTES_HELD_MAX {
        return Err(format!("{held} bytes are held by {}", place()));
    }
    outcome.map_err(|_| format!("panic in {}", place()))
}

#[test]
fn corpus_files_satisfy_properties() {
    let _alone = serialize_tests();
    let mut bytes = 0;
    for target in TARGETS {
        let (mut accepted, mut rejected) = (0, 0);
        for (name, input) in files(target) {
            bytes += input.len() as u64;
            match run(target, &name, &input) {
                Ok(DecodeOutcome::Accepted) => accepted += 1,
                Ok(DecodeOutcome::Rejected) => rejected += 1,
                Err(broken) => panic!("{broken}"),
            }
        }
        println!("{}: {accepted} accepted, {rejected} refused", target.name);
        assert!(accepted > 0, "{}: the corpus has no valid input", target.name);
        let is_known = !WITHOUT_VECTORS.contains(&target.name) || rejected == 0;
        assert!(is_known, "{}: a previously stored encoding is now rejected", target.name);
    }
    assert!(bytes <= CORPUS_BYTES_MAX, "{bytes} bytes of corpora");
}

#[test]
fn corpus_mutations_satisfy_properties() {
    let _alone = serialize_tests();
    let mut broken = Vec::new();
    let only = std::env::var("CORPUS_TARGET").ok();
    let is_meant = |target: &&Target| only.as_ref().is_none_or(|name| name == target.name);
    for target in TARGETS.iter().filter(is_meant) {
        let (mut tried, mut still_accepted) = (0u64, 0u64);
        for (name, input) in files(target) {
            for corrupt in corruption::all(target.name, &input) {
                tried += 1;
                match run(target, &name, &corrupt) {
                    Ok(outcome) => still_accepted += u64::from(outcome == DecodeOutcome::Accepted),
                    Err(what) => broken.push(what),
                }
            }
        }
        println!("{}: {tried} damaged, {still_accepted} accepted", target.name);
        assert!(tried > 100, "{}: {tried} damaged inputs", target.name);
    }
    let shown = broken.iter().take(20).map(|what| format!("\n{what}")).collect::<String>();
    assert!(broken.is_empty(), "{} mutated inputs violate a property:{shown}", broken.len());
}

#[test]
fn corpus_directories_and_binaries_match_targets() {
    let names: Vec<String> = TARGETS.iter().map(|target| target.name.to_owned()).collect();
    assert!(names.is_sorted(), "targets are listed by name");
    let listed = fs::read_dir(corpus()).expect("the directory is there");
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    let mut corpora: Vec<String> = listed.map(|entry| name(entry.expect("listed"))).collect();
    corpora.sort();
    assert_eq!(corpora, names);
    let manifest = fs::read_to_string(corpus().join("../Cargo.toml")).expect("a manifest");
    let binaries = manifest.split("[[bin]]\n").skip(1).map(|text| {
        let name = text.strip_prefix("name = \"").and_then(|text| text.split_once('"'));
        let (name, rest) = name.expect("a binary begins with its name");
        assert!(rest.starts_with("\npath = \"target.rs\"\n"), "{name} runs its own body");
        name
    });
    assert!(binaries.eq(names.iter().map(String::as_str)), "each target has a binary");
}

#[test]
fn raft_messages_with_boundary_values_satisfy_properties() {
    let _alone = serialize_tests();
    let target = TARGETS.iter().find(|target| target.name == "raft_messages").expect("a target");
    let mut broken = Vec::new();
    for input in ends::messages(1, 3000) {
        broken.extend(run(target, "a generated message", &input).err());
    }
    let shown = broken.iter().take(10).map(|what| format!("\n{what}")).collect::<String>();
    assert!(broken.is_empty(), "{} messages violate a property:{shown}", broken.len());
}

#[test]
fn command_sequences_satisfy_properties() {
    let _alone = serialize_tests();
    let target = TARGETS.iter().find(|target| target.name == "command_sequence").expect("a target");
    for input in ends::choices(1, 300) {
        run(target, "a generated sequence", &input).unwrap_or_else(|broken| panic!("{broken}"));
    }
}

/// Tests the checks themselves: a target that panics and one that allocates too much are both detected.
#[test]
fn harness_detects_panics_and_excessive_allocation() {
    let _alone = serialize_tests();
    let caught = |run_body: fn(&[u8]) -> DecodeOutcome| {
        let target = Target { name: "bad", run: run_body };
        run(&target, "nothing", &[1, 2, 3]).is_err()
    };
    assert!(caught(|_| panic!("as decoders must not")));
    assert!(caught(|input| {
        let claimed = vec![7u8; BYTES_HELD_MAX + input.len()];
        if claimed.last() == Some(&7) { DecodeOutcome::Accepted } else { DecodeOutcome::Rejected }
    }));
    assert!(!caught(|_| DecodeOutcome::Rejected));
}
