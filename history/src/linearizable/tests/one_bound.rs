//! Histories with many keys: the shared limit, counted in configurations, and the result for each key.

use std::collections::BTreeSet;

use super::*;

/// Builds a non-linearizable history that is expensive to search: `sets` concurrent writes, a concurrent read of each
/// value, and a final impossible read. The checker has to try every order of the writes.
fn hard_history(key: &str, sets: usize) -> Vec<Operation> {
    let values: Vec<String> = (0..sets).map(|number| format!("v{number}")).collect();
    let set = values.iter().map(|value| set(key, value).at(0, 100).written(1));
    let read = values.iter().map(|value| read(key).at(0, 100).saw(Some(value)));
    set.chain(read).chain([super::read(key).at(200, 201).saw(None)]).collect()
}

fn stale_history(key: &str) -> Vec<Operation> {
    vec![
        set(key, "a").at(0, 1).written(1),
        set(key, "b").at(2, 3).written(2),
        read(key).at(4, 5).saw(Some("a")),
    ]
}

fn linearizable_history(key: &str) -> Vec<Operation> {
    vec![set(key, "a").at(0, 1).written(1), read(key).at(2, 3).saw(Some("a"))]
}

/// The cost of a key's search without a limit.
fn cost(operations: &[Operation]) -> usize {
    let operations: Vec<&Operation> = operations.iter().collect();
    search::search(&search::steps(&operations), usize::MAX).1
}

fn key_of(finding: &KeyFinding) -> &str {
    match finding {
        KeyFinding::NotLinearizable(window) => &window.key,
        KeyFinding::NotShrunk { key, .. } | KeyFinding::NotDecided { key, .. } => key,
        KeyFinding::Malformed(operation) => &operation.key,
    }
}

#[test]
fn budget_is_shared_and_every_bad_key_is_reported() {
    const BOUND: usize = 100_000;
    const SETS: usize = 16;
    // Each hard key exhausts any budget that it gets, so a per-key limit would multiply the total cost.
    let (_, alone) = check_counted(&hard_history("h", SETS), BOUND);
    assert!((BOUND / 2..BOUND / 2 + 100).contains(&alone), "{alone}");
    let hard_keys = (0..200).flat_map(|number| hard_history(&format!("hard {number}"), SETS));
    let stale_keys = (0..50).flat_map(|number| stale_history(&format!("stale {number}")));
    let good_keys = (0..50).flat_map(|number| linearizable_history(&format!("good {number}")));
    let operations: Vec<Operation> = hard_keys.chain(stale_keys).chain(good_keys).collect();
    let (findings, spent) = check_counted(&operations, BOUND);
    assert!(spent <= BOUND + 100, "{spent}");
    let reported: BTreeSet<&str> = findings.iter().map(key_of).collect();
    assert_eq!((reported.len(), findings.len()), (250, 250), "every key but the good ones, once");
    assert!(!reported.iter().any(|key| key.starts_with("good")));
    let mut kinds = [0; 3];
    let mut searched = 0;
    for finding in &findings {
        match finding {
            KeyFinding::NotLinearizable(window) => {
                assert_eq!(
                    (window.operations.len(), window.is_minimization_incomplete),
                    (3, false)
                );
                kinds[0] += 1;
            }
            KeyFinding::NotShrunk { key, .. } => {
                assert!(key.starts_with("stale"), "{key}");
                kinds[1] += 1;
            }
            KeyFinding::NotDecided { key, configurations, .. } => {
                assert!(key.starts_with("hard"), "{key}");
                kinds[2] += 1;
                searched += usize::from(*configurations > 0);
            }
            KeyFinding::Malformed(operation) => panic!("{operation}"),
        }
    }
    assert_eq!(kinds, [WINDOWS_MAX, 50 - WINDOWS_MAX, 200]);
    // The first pass used up the half of the budget that decides keys, so the later keys were never searched.
    assert!((40..=50).contains(&searched), "{searched}");
    assert_eq!(linearizable(&operations, BOUND), findings);
}

#[test]
fn budget_left_by_easy_keys_goes_to_hard_key() {
    let hard_key = hard_history("hard", 12);
    let needed = cost(&hard_key);
    assert!((FIRST_SEARCH_MAX * DEEPER..200_000).contains(&needed), "{needed}");
    let mut operations = hard_key;
    operations.extend((0..300).flat_map(|number| linearizable_history(&format!("good {number}"))));
    // The budget for deciding keys is three times what the hard key needs. Split evenly among 301 keys, it would not
    // suffice.
    let (findings, spent) = check_counted(&operations, 6 * needed);
    let [KeyFinding::NotLinearizable(window)] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!(window.key, "hard");
    assert!(spent <= 6 * needed + 100, "{spent}");
    let findings = linearizable(&operations, needed);
    let [KeyFinding::NotDecided { configurations, .. }] = &findings[..] else {
        panic!("{findings:?}");
    };
    assert!(*configurations > 0, "the key was searched");
}

#[test]
fn window_reports_incomplete_minimization() {
    let operations = hard_history("k", 8);
    // The budget suffices to find the violation, but each minimization search gets only an eighth of it.
    let findings = linearizable(&operations, 4 * cost(&operations));
    let [KeyFinding::NotLinearizable(window)] = &findings[..] else { panic!("{findings:?}") };
    assert!(window.is_minimization_incomplete, "{window}");
    assert!(window.to_string().contains("17 of 17 operations (may not be minimal):"), "{window}");
    let findings = linearizable(&operations, 1000 * cost(&operations));
    let [KeyFinding::NotLinearizable(window)] = &findings[..] else { panic!("{findings:?}") };
    assert!(!window.is_minimization_incomplete && window.operations.len() < 5, "{window}");
}

#[test]
fn unminimized_keys_are_reported_as_not_linearizable() {
    let operations: Vec<Operation> =
        ["k", "l", "m", "n"].into_iter().flat_map(stale_history).collect();
    let findings = linearizable(&operations, CONFIGURATIONS_MAX_DEFAULT);
    assert_eq!(findings.len(), 4);
    assert!(findings.iter().all(|found| found.to_string().starts_with("not linearizable: ")));
    assert_eq!(
        findings[3].to_string(),
        "not linearizable: \"n\" of vault 1/2, 3 operations, not minimized"
    );
}
