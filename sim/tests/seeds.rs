//! Seeds that must pass, runs that must be reproducible, and deliberate bugs that must be found.

use clap::ValueEnum as _;
use ledger_sim::{Counts, Fault, Options, Outcome, Sabotage, replay, run, shrink};

/// Number of seeds in `make check`.
const QUICK_SEEDS: u64 = 16;
/// Number of seeds in `make test-all`: enough for every rare fault to occur many times.
const SEEDS: u64 = 300;
/// Events of each seed before all faults are repaired.
const EVENTS: u64 = 15_000;
/// Number of seeds within which a deliberate bug must be found.
const SEEDS_TO_FIND: u64 = 200;

/// Runs the first `seeds` seeds, asserts that every invariant holds, and returns the sum of their counts.
#[expect(clippy::print_stdout, reason = "shown when the test fails")]
fn run_seeds(seeds: u64, moves_vaults: bool) -> Counts {
    let mut counts = Counts::default();
    let flag = if moves_vaults { " --vault-move" } else { "" };
    for seed in 1..=seeds {
        let outcome = run(&Options { moves_vaults, ..Options::new(seed, EVENTS) }, None);
        if let Some(violation) = outcome.violation {
            panic!("seed {seed}: {violation}; reproduce with: cargo xtask sim{flag} --seed {seed}");
        }
        assert!(outcome.events >= EVENTS, "seed {seed} ran to its end");
        counts.add(&outcome.counts);
    }
    println!("{seeds} seeds{flag}:\n{}", counts.text());
    counts
}

#[test]
fn invariants_hold_for_the_first_seeds() {
    let counts = run_seeds(QUICK_SEEDS, false);
    assert!(counts.replicas_compared >= 6 * QUICK_SEEDS, "every replica is compared in the end");
    assert!(counts.lease_reads > QUICK_SEEDS, "leases serve reads: {}", counts.lease_reads);
}

#[test]
fn invariants_hold_for_the_first_seeds_with_vault_moves() {
    let counts = run_seeds(QUICK_SEEDS / 2, true);
    assert!(counts.vault_moves > QUICK_SEEDS, "vaults move: {}", counts.vault_moves);
}

#[test]
#[ignore = "make test-all"]
fn every_invariant_holds_over_many_seeds() {
    let counts = run_seeds(SEEDS, false);
    for fault in Fault::value_variants() {
        let times = counts.faults.get(&fault.name()).copied().unwrap_or(0);
        assert!(times > 20, "{} happened {times} times", fault.name());
    }
    assert!(counts.replicas_compared >= 6 * SEEDS, "every replica is compared in the end");
    // Coverage checks, not invariants: if the mix stopped producing one of these, every seed would still pass.
    for (what, times, more_than) in [
        ("clients get responses", counts.checked, 20_000),
        ("reads are checked", counts.reads, 8_000),
        ("leases serve reads", counts.lease_reads, 500),
        ("lease reads wait for apply", counts.lease_reads_waited, 5),
        ("reads renew leases", counts.lease_renewals, 100),
        ("checkpoints are compared", counts.checkpoints, 1_000),
        ("blocks are sealed", counts.blocks, 50_000),
        ("vaults are purged", counts.purges, 50),
        ("purged vaults are read", counts.reads_of_purged, 100),
        ("completed requests are resent", counts.repeats, 500),
        ("snapshots are installed", counts.snapshots_installed, 400),
        ("installations are resumed", counts.snapshots_resumed, 5),
        ("snapshots fail", counts.snapshots_failed, 100),
        ("disks are lost", counts.reborn, 100),
        ("batches are torn", counts.torn_batches, 50),
        ("vaults are verified", counts.vaults_recomputed, 400),
        ("live replicas move", counts.moved_alive, 50),
        ("members change", counts.changes_done, 300),
        ("any number of members change", counts.resized, 50),
        ("joining replicas are abandoned", counts.given_up, 5),
        ("leaders have stale metadata", counts.old_copies, 5),
        ("removed replicas are destroyed", counts.destroyed, 50),
        ("destructions are resumed", counts.destructions_resumed, 5),
        ("shards come back to a node", counts.returned, 5),
        ("shards hibernate after startup", counts.shards_opened, 200),
        ("replicas quiesce", counts.quiesced, 3_000),
        ("quiesced replicas are checked", counts.polls_quiesced, 30_000),
        ("all nodes are ready", counts.polls_all_ready, 2_000),
        ("expired entities are removed", counts.expired, 100),
        ("corruption is detected", counts.corruption_found, 100),
        ("replicas are repaired", counts.replicas_repaired, 50),
        ("logs lose entries", counts.logs_lost, 10),
        ("installations fail", counts.installs_failed, 10),
        ("disk faults overlap", counts.second_faults, 20),
        ("clock skew is detected", counts.clocks_found_wrong, 50),
        ("clock skew causes leadership transfers", counts.leads_given_up, 50),
        ("vaults are created", counts.vaults_created, 1_000),
        ("vaults are deleted", counts.vaults_deleted, 50),
        ("nodes join", counts.joined, 300),
        ("the planner acts", counts.planned, 800),
        ("replicas of lost disks are replaced", counts.lost_replaced, 250),
        ("replicas of absent nodes are replaced", counts.absent_replaced, 50),
        ("nodes are drained", counts.drained, 40),
        ("nodes are decommissioned", counts.decommissioned, 15),
        ("the replication factor changes", counts.factor_changes, 25),
        ("the stop guard permits exits", counts.exits_permitted, 200),
        ("the stop guard delays exits", counts.exits_delayed, 500),
        ("rolling restarts complete", counts.rolling_restarts, 70),
        ("blockers are confirmed", counts.blockers_confirmed, 25),
        ("hot shards are split", counts.splits, 5),
        ("vaults move", counts.vault_moves, 100),
        ("vaults are relocated", counts.relocations, 5),
        ("data shards recover from quorum loss", counts.shards_recovered, 15),
        ("_system recovers from quorum loss", counts.system_recovered, 10),
        ("quorum recoveries lose blocks", counts.histories_lost, 1),
    ] {
        assert!(times > more_than, "{what}: {times} times, more than {more_than} expected");
    }
}

#[test]
fn runs_and_replays_are_deterministic() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in [3, 14, 159, 2_653_589] {
        let options = Options::new(seed, 6_000);
        let first = run(&options, None);
        let second = run(&options, None);
        let replayed = run(&options, Some(&first.actions));
        for other in [second, replayed] {
            assert_eq!(first.fingerprint, other.fingerprint, "seed {seed}");
            assert_eq!((first.events, first.ended_us), (other.events, other.ended_us));
            assert_eq!(first.actions, other.actions);
        }
        assert!(seen.insert(first.fingerprint.value()), "seeds differ");
    }
}

#[test]
#[ignore = "make test-all"]
fn vaults_change_hands_while_everything_goes_wrong() {
    let counts = run_seeds(SEEDS / 2, true);
    assert!(counts.vault_moves > SEEDS, "vaults move: {}", counts.vault_moves);
    assert!(counts.relocations > SEEDS / 10, "to other nodes: {}", counts.relocations);
    assert!(counts.drivers_crashed > SEEDS / 10, "drivers crash: {}", counts.drivers_crashed);
    assert!(counts.snapshots_installed > 100, "snapshots: {}", counts.snapshots_installed);
    assert!(counts.changes_done > 50, "members change in between: {}", counts.changes_done);
}

/// Finds the first seed that detects an injected bug.
fn find(sabotage: Sabotage, is_blind: bool) -> (Options, Outcome) {
    for seed in 1..=SEEDS_TO_FIND {
        let mut options = Options::new(seed, EVENTS);
        (options.sabotage, options.is_blind) = (Some(sabotage), is_blind);
        let outcome = run(&options, None);
        if outcome.violation.is_some() {
            return (options, outcome);
        }
    }
    panic!("{} is not found in {SEEDS_TO_FIND} seeds, blind: {is_blind}", sabotage.name());
}

#[test]
fn broken_lease_rules_are_found() {
    for &sabotage in Sabotage::value_variants().iter().filter(|one| one.breaks_leases()) {
        let (options, outcome) = find(sabotage, false);
        let violation = outcome.violation.expect("just found");
        println!("{}: seed {}, {violation}", sabotage.name(), options.seed);
        assert!(["fresh leases", "fresh reads"].contains(&violation.invariant), "{violation}");
    }
}

/// Actions that once violated an invariant. Whether they still reproduce the bug depends on random draws, so each bug
/// also needs a test next to its code. Each replay must at least still produce its kind of scenario.
#[test]
fn regression_replays_pass() {
    let changes: fn(&Counts) -> u64 = |counts| counts.changes_done;
    let slow_disks = |counts: &Counts| counts.faults[&Fault::SlowDisk.name()];
    let skews = |counts: &Counts| counts.clocks_found_wrong;
    let repairs = |counts: &Counts| counts.replicas_repaired;
    let lost_logs = |counts: &Counts| counts.logs_lost;
    let moves = |counts: &Counts| counts.vault_moves.min(counts.snapshots_installed);
    for (text, scenarios) in [
        (include_str!("../replays/outsider_of_an_earlier_term.jsonl"), changes),
        // A checker bug: acknowledgements sent after their term had ended were reported as violations.
        (include_str!("../replays/late_acknowledgement_of_an_ended_term.jsonl"), slow_disks),
        (
            include_str!("../replays/acknowledgement_of_entries_that_one_sync_replaced.jsonl"),
            slow_disks,
        ),
        // A node that did not know its shards yet agreed with itself on the time.
        (include_str!("../replays/wrong_clock_after_a_restart.jsonl"), skews),
        // A node that lost its disk twice was counted three times in the clock majority.
        (include_str!("../replays/one_wrong_clock_under_three_numbers.jsonl"), skews),
        // A corrupt replica failed on one of the last entries that it had to apply before its repair.
        (include_str!("../replays/failure_before_a_repair.jsonl"), repairs),
        // A member that had lost entries and was in a later term never responded to its leader, and never caught up.
        (include_str!("../replays/heartbeat_of_an_earlier_term.jsonl"), repairs),
        // A snapshot was fetched twice, and the second time deleted the files that were being installed.
        (include_str!("../replays/files_of_a_repair_and_of_a_snapshot.jsonl"), repairs),
        // A new node mistook the median of three different clocks for a majority agreement.
        (include_str!("../replays/clock_in_the_middle_of_three.jsonl"), skews),
        // A log was corrupted before the first election, when no second copy of its term existed yet.
        (include_str!("../replays/log_corrupt_before_the_first_election.jsonl"), repairs),
        // The corrupt hard state of an empty log was never rewritten, which blocked a vault move to its shard forever.
        (include_str!("../replays/corrupt_bounds_of_an_idle_log.jsonl"), lost_logs),
        // A simulator bug: an installation replanned its vaults in its last step, and one of them had lost its rows.
        (include_str!("../replays/vault_whose_owner_left_during_an_installation.jsonl"), moves),
        // A simulator bug: a corrupt row was lost in a crash, and its replica's repair never finished.
        (include_str!("../replays/corrupt_row_that_a_crash_removed.jsonl"), repairs),
        // A simulator bug: a shard was repaired with a state from before an adoption, and could not apply that again.
        (include_str!("../replays/adoption_after_a_repair_with_an_older_state.jsonl"), repairs),
    ] {
        let (options, actions) = replay::read(text).expect("it was written by a run");
        let outcome = run(&options, Some(&actions));
        assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
        assert_eq!(outcome.actions.len(), actions.len(), "all of them were done");
        assert!(scenarios(&outcome.counts) > 0, "seed {} misses its scenario", options.seed);
    }
}

#[test]
fn bugs_in_each_controller_are_found() {
    for (sabotage, invariants) in [
        (Sabotage::SkippedSeal, &["no blocks after deletion", "correct responses", "contents"][..]),
        (Sabotage::EarlyFinish, &["recorded members are committed"]),
        (Sabotage::EarlyDecision, &["apply"]),
        (Sabotage::LopsidedSplit, &["splits divide vaults"]),
        (Sabotage::EarlyRetirement, &["decommissioned nodes are empty", "cluster recovers"]),
        (Sabotage::SilentRecovery, &["recovery starts a log epoch"]),
    ] {
        let violation = find(sabotage, false).1.violation.expect("just found");
        assert!(invariants.contains(&violation.invariant), "{}: {violation}", sabotage.name());
    }
}

#[test]
fn bug_in_the_planner_is_found() {
    let violation = find(Sabotage::IgnoredAbsence, false).1.violation.expect("just found");
    assert_eq!(violation.invariant, "cluster recovers", "{violation}");
}

#[test]
fn broken_wake_rules_are_found() {
    for sabotage in [Sabotage::NoWakeOnSilence, Sabotage::NoWakeOnRestart] {
        let violation = find(sabotage, false).1.violation.expect("just found");
        assert_eq!(violation.invariant, "quiesced replicas wake", "{violation}");
    }
}

#[test]
#[ignore = "make test-all"]
fn every_sabotage_is_found_and_its_short_list_still_fails() {
    for &sabotage in Sabotage::value_variants() {
        let name = sabotage.name();
        // In blind mode, only client responses and applied state reveal it.
        for is_blind in [false, true] {
            let (options, outcome) = find(sabotage, is_blind);
            let found = outcome.violation.clone().expect("just found");
            let actions = outcome.actions.len();
            let shrunk = shrink::shrink(&options, outcome, 60);
            println!(
                "{name}, blind {is_blind}: seed {}, {found}; {actions} actions, then {}",
                options.seed,
                shrunk.actions.len()
            );
            // Encoded and decoded, as through a file.
            let (read, actions) = replay::read(&replay::write(&options, &shrunk.actions))
                .expect("what was written can be read");
            let again = run(&read, Some(&actions)).violation.expect("it still fails");
            assert_eq!(again.invariant, found.invariant, "{name}");
            let honest = Options { sabotage: None, ..read };
            let held = run(&honest, Some(&actions)).violation;
            assert_eq!(held, None, "{name}: without the sabotage the same actions do no harm");
        }
    }
}

#[test]
fn replay_rejects_invalid_action_files() {
    let options = Options::new(1, 10);
    let outcome = run(&options, None);
    let good = replay::write(&options, &outcome.actions);
    let (_, actions) = replay::read(&good).expect("it was just written");
    assert_eq!(actions, outcome.actions);
    let header = good.lines().next().expect("a header");
    let heal = r#"{"at_us":5,"act":"heal"}"#;
    let fault = |at: u64| {
        format!(
            r#"{{"at_us":{at},"act":{{"fault":{{"fault":"crash","node":0,"other":0,"group":0,"for_us":1,"pick":0}}}}}}"#
        )
    };
    for (text, expected) in [
        (String::new(), "the file is empty"),
        ("\n \n".to_owned(), "the file is empty"),
        ("seed 7".to_owned(), "line 1:"),
        (header.replace("\"version\":1", "\"version\":2"), "unsupported format version 2"),
        (header.replace("null", "\"sloth\""), "unknown sabotage \"sloth\""),
        (format!("{header}\n{heal}\nxyz"), "line 3:"),
        (format!("{header}\n{{\"at_us\":5}}"), "line 2:"),
        (format!("{header}\n{heal}\n{heal}"), "line 2: only the last"),
        (format!("{header}\n{}\n{}", fault(9), fault(8)), "line 3: timestamp is earlier"),
        (format!("{header}\n{}", fault(9).replace("crash", "quake")), "line 2:"),
    ] {
        let rejected = replay::read(&text).expect_err("it is refused").to_string();
        assert!(rejected.starts_with(expected), "{rejected:?} instead of {expected:?}");
    }
    assert!(replay::read(&format!("{header}\n{}", fault(9))).is_ok());
}
