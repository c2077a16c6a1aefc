//! Examples of legal and illegal histories. The submodules compare both checkers on thousands of tiny ones.

mod agreement_of_both;
mod one_bound;

use super::*;
use crate::brute_force::brute_force;
use crate::record::build::{create, delete, read, replace, set};

/// Runs the checker, and compares it with the brute-force one on tiny histories.
fn check(operations: &[Operation]) -> Vec<KeyFinding> {
    let findings = linearizable(operations, CONFIGURATIONS_MAX_DEFAULT);
    if operations.len() <= crate::brute_force::OPERATIONS_MAX {
        assert_eq!(findings.is_empty(), brute_force(operations), "{operations:#?}");
    }
    findings
}

#[track_caller]
fn assert_good(operations: &[Operation]) {
    assert_eq!(check(operations), []);
}

/// The window of the only finding, one line per operation.
#[track_caller]
fn window(operations: &[Operation]) -> Vec<String> {
    let findings = check(operations);
    let [KeyFinding::NotLinearizable(window)] = &findings[..] else { panic!("{findings:?}") };
    window.operations.iter().map(Operation::to_string).collect()
}

#[test]
fn sequential_history_passes() {
    assert_good(&[]);
    assert_good(&[
        read("k").at(0, 1).saw(None),
        create("k", "a").at(2, 3).written(1),
        create("k", "b").at(4, 5).rejected(),
        replace("k", "a", "c").at(6, 7).written(2),
        replace("k", "a", "d").at(8, 9).rejected(),
        read("k").at(10, 11).saw(Some("c")),
        delete("k").at(12, 13).written(3),
        replace("k", "c", "e").at(14, 15).rejected(),
    ]);
}

#[test]
fn keys_and_vaults_are_independent() {
    let elsewhere = Operation { vault: VaultRef::new(8, 8), ..read("k").at(2, 3).saw(None) };
    let operations = [set("k", "a").at(0, 1).written(1), read("l").at(2, 3).saw(None), elsewhere];
    assert_eq!(linearizable(&operations, 100), []);
}

#[test]
fn stale_read_is_detected() {
    let operations = [
        set("k", "a").at(0, 1).written(1),
        set("k", "b").at(2, 3).written(2),
        read("k").at(4, 5).saw(Some("a")),
    ];
    assert_eq!(
        window(&operations),
        [
            "client 0 sets \"k\" to a of vault 1/2 at 0 ns, written in block 1 at 1 ns",
            "client 0 sets \"k\" to b of vault 1/2 at 2 ns, written in block 2 at 3 ns",
            "client 0 reads \"k\" of vault 1/2 at 4 ns, saw a at 5 ns",
        ]
    );
}

#[test]
fn read_from_the_future_is_reported_with_its_write() {
    let operations = [read("k").at(0, 1).saw(Some("a")), set("k", "a").at(2, 3).written(1)];
    assert_eq!(window(&operations).len(), 2);
    let unknown = [read("k").at(0, 1).saw(Some("a")), set("k", "a").at(2, 0).unknown()];
    assert_eq!(window(&unknown).len(), 2);
}

#[test]
fn unwritten_value_is_detected() {
    let reported = window(&[set("k", "a").at(0, 1).written(1), read("k").at(2, 3).saw(Some("z"))]);
    assert_eq!(reported.len(), 1, "{reported:?}");
}

#[test]
fn non_monotonic_reads_are_detected() {
    let operations = [
        set("k", "a").at(0, 1).written(1),
        set("k", "b").at(2, 20).written(2),
        read("k").at(3, 4).saw(Some("b")),
        read("k").at(5, 6).saw(Some("a")),
    ];
    assert_eq!(window(&operations).len(), 4);
}

#[test]
fn unknown_write_takes_effect_at_most_once() {
    let write = set("k", "a").at(0, 0).unknown();
    let other = set("k", "b").at(10, 11).written(1);
    assert_good(&[write.clone(), other.clone(), read("k").at(20, 21).saw(Some("b"))]);
    assert_good(&[write.clone(), other.clone(), read("k").at(20, 21).saw(Some("a"))]);
    let back = [
        write,
        read("k").at(5, 6).saw(Some("a")),
        other,
        read("k").at(20, 21).saw(Some("b")),
        read("k").at(22, 23).saw(Some("a")),
    ];
    assert_eq!(window(&back).len(), 4, "all but the first read");
}

#[test]
fn unknown_operations_may_build_on_each_other() {
    assert_good(&[
        set("k", "a").at(0, 1).written(1),
        delete("k").at(2, 0).unknown(),
        create("k", "b").at(2, 0).unknown(),
        replace("k", "b", "c").at(2, 0).unknown(),
        read("k").at(4, 5).saw(Some("c")),
    ]);
    let missing = [
        set("k", "a").at(0, 1).written(1),
        create("k", "b").at(2, 0).unknown(),
        replace("k", "b", "c").at(2, 0).unknown(),
        read("k").at(4, 5).saw(Some("c")),
    ];
    window(&missing);
}

#[test]
fn failed_create_of_absent_key_is_detected() {
    let operations = [create("k", "a").at(0, 1).rejected(), set("k", "b").at(2, 3).written(1)];
    assert_eq!(window(&operations).len(), 1, "the creation failed although the key was absent");
}

#[test]
fn window_names_vault_and_key_and_is_minimal() {
    let mut operations = Vec::new();
    for i in 0..200u64 {
        let value = format!("v{i}");
        operations.push(set("k", &value).at(i * 10, i * 10 + 3).written(i));
        operations.push(read("k").at(i * 10 + 5, i * 10 + 6).saw(Some(&value)));
        operations.push(set("l", &format!("w{i}")).at(i * 10, i * 10 + 3).written(i));
    }
    assert_good(&operations);
    operations.push(read("k").at(1507, 1508).saw(Some("v149")));
    let findings = check(&operations);
    let reported = findings[0].to_string();
    assert!(
        reported.starts_with("not linearizable: \"k\" of vault 1/2, 3 of 401 operations:\n"),
        "{reported}"
    );
    assert!(reported.contains("to v149") && reported.contains("saw v149"), "{reported}");
    assert!(reported.contains("v150"), "the window shows that v149 was overwritten: {reported}");
}

#[test]
fn many_unknown_writes_are_decided_quickly() {
    // Each unknown write could be placed in any gap: an enumeration of their subsets would never end.
    let mut operations = Vec::new();
    for i in 0..60u64 {
        operations.push(set("k", &format!("u{i}")).at(i, 0).unknown());
        operations.push(delete("k").at(i, 0).unknown());
    }
    for i in 0..60u64 {
        let value = format!("v{i}");
        operations.push(set("k", &value).at(100 + i * 10, 103 + i * 10).written(i));
        operations.push(read("k").at(105 + i * 10, 106 + i * 10).saw(Some(&value)));
    }
    assert_eq!(linearizable(&operations, 10_000), []);
    operations.push(read("k").at(700, 701).saw(Some("v40")));
    let findings = linearizable(&operations, 10_000);
    assert!(matches!(&findings[..], [KeyFinding::NotLinearizable(_)]), "{findings:?}");
}

#[test]
fn matching_reads_are_not_permuted() {
    // A dozen concurrent writes and their reads, and a read that only one late write explains.
    let mut operations: Vec<Operation> =
        (0..12).map(|i| set("k", &format!("v{i}")).at(0, 100).written(1)).collect();
    operations.extend((0..12).map(|i| read("k").at(0, 100).saw(Some(&format!("v{i}")))));
    operations.push(delete("k").at(0, 100).written(1));
    operations.push(create("k", "z").at(0, 100).rejected());
    operations.push(set("k", "q").at(100, 400).written(1));
    operations.push(read("k").at(0, 100).saw(Some("q")));
    assert_eq!(linearizable(&operations, 10_000), []);
}

#[test]
fn exhausted_budget_is_not_a_pass() {
    let mut operations: Vec<Operation> =
        (0..16).map(|i| set("k", &format!("v{i}")).at(0, 100).written(1)).collect();
    operations.extend((0..16).map(|i| read("k").at(0, 100).saw(Some(&format!("v{i}")))));
    operations.push(read("k").at(200, 201).saw(None));
    // Half of the budget is reserved for windows.
    let findings = linearizable(&operations, 2000);
    let [KeyFinding::NotDecided { operations: 33, configurations, .. }] = findings[..] else {
        panic!("{findings:?}");
    };
    assert!((1000..2000).contains(&configurations), "{configurations}");
}

#[test]
fn malformed_records_are_detected() {
    for operation in [
        set("k", "a").at(5, 4).written(1),
        set("k", "a").at(0, 1).rejected(),
        delete("k").at(0, 1).rejected(),
        read("k").at(0, 1).written(1),
        create("k", "a").at(0, 1).saw(None),
    ] {
        let findings = linearizable(std::slice::from_ref(&operation), 100);
        assert_eq!(findings, [KeyFinding::Malformed(operation)]);
    }
}
