//! Chains that match their histories, and each kind of mismatch.

use super::*;
use crate::record::build::{create, delete, read, replace, set};

const VAULT: VaultRef = crate::record::build::VAULT;

/// Writes as (height, key, value); an empty value stands for a delete.
fn chain(writes: &[(u64, &str, &str)]) -> Vec<ChainWrite> {
    let write = |(height, key, value): &(u64, &str, &str)| ChainWrite {
        height: *height,
        key: (*key).to_owned(),
        value: (!value.is_empty()).then(|| value.as_bytes().to_vec()),
    };
    writes.iter().map(write).collect()
}

fn finding_messages(operations: &[Operation], writes: &[(u64, &str, &str)]) -> Vec<String> {
    exactly_once(VAULT, operations, &chain(writes)).iter().map(ChainFinding::to_string).collect()
}

/// The prefix of the only finding's message.
fn kind(operations: &[Operation], writes: &[(u64, &str, &str)]) -> String {
    let reported = finding_messages(operations, writes);
    assert_eq!(reported.len(), 1, "{reported:?}");
    reported[0].split(':').next().unwrap_or_default().to_owned()
}

#[test]
fn chain_with_all_acknowledged_writes_passes() {
    let operations = [
        set("k", "a").at(0, 10).written(1),
        create("l", "b").at(0, 12).written(1),
        replace("k", "a", "c").at(11, 20).written(2),
        delete("k").at(21, 30).written(4),
        create("l", "d").at(21, 25).rejected(),
        set("k", "e").at(31, 0).failed(),
        set("k", "f").at(32, 0).unknown(),
        set("k", "g").at(33, 0).unknown(),
        delete("l").at(34, 0).unknown(),
        read("k").at(50, 60).saw(Some("g")),
    ];
    let writes =
        [(1, "k", "a"), (1, "l", "b"), (2, "k", "c"), (4, "k", ""), (5, "k", "g"), (6, "l", "")];
    assert_eq!(finding_messages(&operations, &writes), [""; 0]);
}

#[test]
fn lost_write_is_detected() {
    let operations = [set("k", "a").at(0, 10).written(1), set("k", "b").at(11, 20).written(2)];
    let reported = finding_messages(&operations, &[(1, "k", "a")]);
    assert_eq!(reported.len(), 1);
    assert!(reported[0].starts_with("lost write: client 0 sets \"k\" to b"), "{}", reported[0]);
    assert_eq!(kind(&[delete("k").at(0, 9).written(3)], &[]), "lost write");
}

#[test]
fn value_under_wrong_key_is_lost_and_phantom() {
    let reported = finding_messages(&[set("k", "a").at(0, 10).written(1)], &[(1, "l", "a")]);
    assert_eq!(reported.len(), 2, "{reported:?}");
    assert!(reported[0].starts_with("lost write") && reported[1].starts_with("phantom write"));
}

#[test]
fn misplaced_write_is_detected() {
    assert_eq!(kind(&[set("k", "a").at(0, 10).written(1)], &[(2, "k", "a")]), "misplaced write");
}

#[test]
fn duplicate_write_is_detected() {
    let twice = [(1, "k", "a"), (3, "k", "a")];
    assert_eq!(kind(&[set("k", "a").at(0, 10).written(1)], &twice), "duplicate write");
    assert_eq!(kind(&[set("k", "a").at(0, 0).unknown()], &twice), "duplicate write");
    let same_block = [(1, "k", "a"), (1, "k", "a")];
    assert_eq!(kind(&[set("k", "a").at(0, 10).written(1)], &same_block), "duplicate write");
}

#[test]
fn rejected_write_in_chain_is_detected() {
    let writes = [(1, "k", "a")];
    assert_eq!(kind(&[set("k", "a").at(0, 0).failed()], &writes), "rejected write");
    assert_eq!(kind(&[create("k", "a").at(0, 5).rejected()], &writes), "rejected write");
}

#[test]
fn phantom_write_is_detected() {
    assert_eq!(kind(&[], &[(1, "k", "a")]), "phantom write");
    let elsewhere = Operation { vault: VaultRef::new(8, 8), ..set("k", "a").at(0, 10).written(1) };
    assert_eq!(kind(&[elsewhere], &[(1, "k", "a")]), "phantom write");
}

#[test]
fn phantom_delete_is_detected_unless_outcome_unknown() {
    assert_eq!(kind(&[], &[(1, "k", "")]), "phantom write");
    let unknown = delete("k").at(0, 0).unknown();
    assert_eq!(finding_messages(std::slice::from_ref(&unknown), &[(1, "k", "")]), [""; 0]);
    assert_eq!(
        kind(std::slice::from_ref(&unknown), &[(1, "k", ""), (2, "k", "")]),
        "phantom write"
    );
    assert_eq!(kind(&[unknown], &[(1, "l", "")]), "phantom write");
    assert_eq!(kind(&[delete("k").at(0, 0).failed()], &[(1, "k", "")]), "phantom write");
}

#[test]
fn real_time_order_violation_is_detected() {
    let operations = [set("k", "a").at(0, 10).written(2), set("l", "b").at(11, 20).written(2)];
    assert_eq!(kind(&operations, &[(2, "k", "a"), (2, "l", "b")]), "real-time order violated");
    let together = [set("k", "a").at(0, 10).written(2), set("l", "b").at(10, 20).written(2)];
    assert_eq!(finding_messages(&together, &[(2, "k", "a"), (2, "l", "b")]), [""; 0]);
}

#[test]
fn invalid_history_or_chain_is_detected() {
    let twins = [set("k", "a").at(0, 10).written(1), set("k", "a").at(0, 0).unknown()];
    assert_eq!(kind(&twins, &[(1, "k", "a")]), "invalid history");
    let operations = [set("k", "a").at(0, 10).written(1), set("k", "b").at(0, 10).written(2)];
    assert_eq!(kind(&operations, &[(2, "k", "b"), (1, "k", "a")]), "invalid chain");
}
