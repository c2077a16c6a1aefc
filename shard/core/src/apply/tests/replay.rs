//! Audit replay against the state machine: honest blocks replay without findings, and each kind of tampering produces
//! the expected finding.

use ledger_proof::transaction::AppliedOperation;
use ledger_proof::{BlockHeader, Finding, Frontier, Replay, Transaction, hash};
use ledger_types::{Condition, Dedup, Digest, Operation, Outcome, StateKey, VaultRef};
use proptest::prelude::*;

use super::harness::*;
use super::property::{config, entries, log, vaults};
use crate::apply::ApplyConfig;
use crate::query::block_header;

/// A block as it is served.
#[derive(Clone, PartialEq, Debug)]
struct RawBlock {
    header: BlockHeader,
    transactions: Vec<Vec<u8>>,
}

fn chain(machine: &Machine, vault: VaultRef) -> Vec<RawBlock> {
    let tip = machine.vault_row(vault).height;
    let block = |height| {
        let header = machine.header(vault, height);
        RawBlock { header, transactions: transactions(&machine.rows, vault, height) }
    };
    (0..=tip).map(block).collect()
}

/// Replays a chain, and returns the findings and the replay state.
fn replayed(vault: VaultRef, chain: &[RawBlock]) -> (Vec<Finding>, Replay) {
    let mut replay = Replay::new(vault);
    let block = |block: &RawBlock| replay.block(&block.header.encode(), &block.transactions);
    (chain.iter().flat_map(block).collect(), replay)
}

/// Recomputes hashes and links after transactions or headers were changed, as a forger would.
fn relinked(mut chain: Vec<RawBlock>) -> Vec<RawBlock> {
    let mut previous_hash = Digest::ZERO;
    for RawBlock { header, transactions } in &mut chain {
        let mut tree = Frontier::new();
        transactions.iter().for_each(|bytes| tree.append(hash::leaf(bytes), |_, _, _| {}));
        header.tx_root = tree.root();
        header.tx_count = transactions.len() as u32;
        header.previous_hash = previous_hash;
        previous_hash = header.block_hash();
    }
    chain
}

/// Builds a chain with every kind of operation and outcome, in single- and multi-transaction blocks.
fn machine_with_all_operations() -> Machine {
    let mut machine = Machine::new();
    let later = START_S + 100;
    machine.writes(&[
        keyed(1, &[set("a", "1"), set_until("b", "2", later), relate("doc:1", "owner", "user:x")]),
        keyed(2, &[set("a", "2"), relate("doc:1", "owner", "user:x")]),
    ]);
    machine
        .commit(&[set_if("a", "3", Condition::Version(1)), set_if("c", "1", Condition::NotExists)]);
    machine.commit(&[set_if("a", "4", Condition::ValueEquals(b"3".to_vec())), delete("nobody")]);
    machine.write(&keyed(3, &[delete("c"), set("c", "2"), unrelate("doc:1", "owner", "user:x")]));
    machine.time_ns += 101 * SECOND;
    machine.commit(&[set("b", "anew"), set_until("d", "1", START_S + 200)]);
    machine.time_ns += 100 * SECOND;
    machine.commit(&[expire("d", START_S + 200), expire("a", 1), delete("b"), set("e", "5")]);
    machine
}

#[test]
fn replay_of_honest_chain_has_no_findings() {
    let machine = machine_with_all_operations();
    let chain = chain(&machine, vault());
    assert_eq!(relinked(chain.clone()), chain, "relinking an honest chain changes nothing");
    let (findings, mut replay) = replayed(vault(), &chain);
    assert_eq!(findings, []);
    let row = machine.vault_row(vault());
    assert_eq!((replay.size(), replay.log_root()), (row.log_size, row.log_root));
    assert_eq!((replay.state_root(), replay.tip_hash()), (row.state_root, row.block_hash));
    assert_eq!(replay.record(StateKey::entity("a").as_bytes()), Some(&machine.record("a")));
    assert_eq!(replay.key_count() as u64, row.state_keys);
    assert_eq!(replay.transaction_count(), 7);
}

#[test]
fn replay_of_system_vault_has_no_findings() {
    let [together, separate] = super::directory::directories();
    for (rows, tip) in [(together, 1), (separate, 5)] {
        let mut replay = Replay::new(VaultRef::SYSTEM);
        for height in 0..=tip {
            let header = block_header(&rows, VaultRef::SYSTEM, height).unwrap().1;
            let transactions = transactions(&rows, VaultRef::SYSTEM, height);
            let mut forged = replay.clone();
            assert_eq!(replay.block(&header, &transactions), [], "height {height}");
            let Some(bytes) = transactions.first() else { continue };
            let mut other = Transaction::decode(bytes).unwrap();
            other.client = "somebody".to_owned();
            let named = forged.clone().block(&header, &[other.encode()]);
            assert!(named.iter().any(|one| one.kind.name() == "not_of_directory"), "{named:?}");
            let mut other = Transaction::decode(bytes).unwrap();
            other.tx_id = ledger_types::TxId([1; 16]);
            let numbered = forged.block(&header, &[other.encode()]);
            assert!(numbered.iter().any(|one| one.kind.name() == "not_of_directory"));
        }
    }
}

/// Tampers with the chain, recomputes its hashes, and returns the first finding with its position.
#[track_caller]
fn first_finding(
    change: impl FnOnce(&mut Vec<RawBlock>),
) -> (u64, Option<u32>, Option<u32>, &'static str) {
    let machine = machine_with_all_operations();
    let mut chain = chain(&machine, vault());
    change(&mut chain);
    let (findings, replay) = replayed(vault(), &relinked(chain));
    let row = machine.vault_row(vault());
    assert_ne!(
        (replay.size(), replay.log_root()),
        (row.log_size, row.log_root),
        "not the signed log"
    );
    let Finding { height, transaction, operation, kind } = findings.first().expect("it is found");
    (*height, *transaction, *operation, kind.name())
}

fn change(chain: &mut [RawBlock], height: usize, place: usize, by: impl FnOnce(&mut Transaction)) {
    let bytes = &mut chain[height].transactions[place];
    let mut transaction = Transaction::decode(bytes).unwrap();
    by(&mut transaction);
    *bytes = transaction.encode();
}

fn operation(transaction: &mut Transaction, place: usize) -> (&mut Operation, &mut Outcome) {
    match &mut transaction.operations[place] {
        AppliedOperation::State { operation, outcome } => (operation, outcome),
        AppliedOperation::Recovery(_) => panic!("there is no recovery"),
    }
}

#[test]
fn replay_detects_forged_transactions() {
    let other = |chain: &mut Vec<RawBlock>, (height, place), by: fn(&mut Transaction)| {
        change(chain, height, place, by)
    };
    let outcome =
        first_finding(|chain| other(chain, (1, 1), |it| *operation(it, 1).1 = Outcome::Created));
    assert_eq!(outcome, (1, Some(1), Some(1), "outcome"));
    let value = first_finding(|chain| {
        other(chain, (5, 0), |it| {
            let Operation::SetEntity { value, .. } = operation(it, 0).0 else { panic!("a set") };
            *value = b"forged".to_vec();
        });
    });
    assert_eq!(value, (5, None, None, "state_root"));
    let condition = first_finding(|chain| {
        other(chain, (2, 0), |it| {
            let Operation::SetEntity { condition, .. } = operation(it, 0).0 else {
                panic!("a set")
            };
            *condition = Some(Condition::Version(7));
        });
    });
    assert_eq!(condition, (2, Some(0), Some(0), "condition_failed"));
    let expiry = first_finding(|chain| {
        other(chain, (6, 0), |it| {
            let Operation::ExpireEntity { expired_at, .. } = operation(it, 0).0 else { panic!() };
            *expired_at += 1;
        });
    });
    assert_eq!(expiry, (6, Some(0), Some(0), "outcome"));
    let number = first_finding(|chain| other(chain, (4, 0), |it| it.assigned_sequence += 1));
    assert_eq!(number, (4, Some(0), None, "sequence"));
    let requested = first_finding(|chain| other(chain, (1, 0), |it| it.dedup = Dedup::Sequence(9)));
    assert_eq!(requested, (1, Some(0), None, "sequence_asked"));
    let mixed = first_finding(|chain| other(chain, (4, 0), |it| it.dedup = Dedup::Sequence(3)));
    assert_eq!(mixed, (4, Some(0), None, "contract_mixed"));
    let time = first_finding(|chain| other(chain, (1, 1), |it| it.timestamp_ns += 1));
    assert_eq!(time, (1, Some(1), None, "transaction_time"));
    let nothing = first_finding(|chain| other(chain, (5, 0), |it| it.operations.clear()));
    assert_eq!(nothing, (5, Some(0), None, "no_operations"));
    let long = first_finding(|chain| {
        other(chain, (1, 1), |it| {
            let long = || "x".repeat(1000);
            *operation(it, 1).0 = relate(&long(), &long(), &long());
        });
    });
    assert_eq!(long, (1, Some(1), Some(1), "relationship_too_long"));
    let noise = first_finding(|chain| chain[3].transactions[0].push(0));
    assert_eq!(noise, (3, Some(0), None, "transaction_malformed"));
}

#[test]
fn replay_detects_omitted_and_moved_transactions() {
    assert_eq!(
        first_finding(|chain| drop(chain[1].transactions.remove(0))),
        (1, Some(0), None, "sequence")
    );
    assert_eq!(
        first_finding(|chain| chain[1].transactions.swap(0, 1)),
        (1, Some(0), None, "sequence")
    );
    let moved = first_finding(|chain| {
        let moved = chain[2].transactions.remove(0);
        chain[3].transactions.push(moved);
    });
    assert_eq!(moved, (2, None, None, "transactions_misplaced"));
    let twice = first_finding(|chain| {
        let twice = chain[5].transactions[0].clone();
        chain[5].transactions.push(twice);
    });
    assert_eq!(twice, (5, Some(1), Some(0), "outcome"));
    let block = first_finding(|chain| drop(chain.remove(3)));
    assert_eq!(block, (3, None, None, "height"));
    let genesis = first_finding(|chain| {
        let early = chain[1].transactions[0].clone();
        chain[0].transactions.push(early);
    });
    assert_eq!(genesis, (0, None, None, "transactions_misplaced"));
}

#[test]
fn replay_detects_forged_headers_in_relinked_chain() {
    let header = |height: usize, by: fn(&mut BlockHeader)| {
        let (height, _, _, kind) = first_finding(|chain| by(&mut chain[height].header));
        (height, kind)
    };
    assert_eq!(header(3, |it| it.state_root = Digest([1; 32])), (3, "state_root"));
    assert_eq!(header(3, |it| it.state_keys += 1), (3, "state_keys"));
    assert_eq!(header(3, |it| it.height += 1), (3, "height"));
    assert_eq!(header(3, |it| it.vault = VaultRef::new(9, 9)), (3, "other_vault"));
    assert_eq!(header(5, |it| it.timestamp_ns = START_S * SECOND - 1), (5, "time_went_back"));
    assert_eq!(header(5, |it| it.timestamp_ns += 1), (5, "block_time"));
    assert_eq!(header(5, |it| it.index = 7), (5, "entry_position"));
    assert_eq!(header(5, |it| it.term -= 1), (5, "entry_position"));
    assert_eq!(header(5, |it| it.flags = 1), (5, "recovery_form"));
    assert_eq!(header(0, |it| it.state_root = Digest([1; 32])), (0, "state_root"));
}

#[test]
fn replay_reports_each_state_divergence_once() {
    let machine = machine_with_all_operations();
    let mut chain = chain(&machine, vault());
    chain[2].header.state_root = Digest([1; 32]);
    chain[3].header.state_root = Digest([2; 32]);
    chain[5].header.state_keys += 1;
    let (findings, _) = replayed(vault(), &relinked(chain));
    let places: Vec<_> = findings.iter().map(|one| (one.height, one.kind.name())).collect();
    assert_eq!(places, [(2, "state_root"), (5, "state_keys")]);
}

#[test]
fn replay_reports_and_applies_recovery() {
    let machine = machine_with_all_operations();
    let mut chain = chain(&machine, vault());
    let last = chain.last().unwrap().clone();
    let recovery = ledger_proof::Recovery {
        who: "operator".to_owned(),
        why: "disk lost".to_owned(),
        log_epoch: 1,
        from_height: last.header.height,
        from_hash: last.header.block_hash(),
        old_note: Digest::ZERO,
    };
    let mut transaction = Transaction::decode(&last.transactions[0]).unwrap();
    transaction.operations = vec![AppliedOperation::Recovery(recovery)];
    let mut header = last.header;
    (header.height, header.flags, header.index) =
        (last.header.height + 1, 1, last.header.index + 1);
    chain.push(RawBlock { header, transactions: vec![transaction.encode()] });
    let (_, mut replay) = replayed(vault(), &relinked(chain.clone()));
    chain.last_mut().unwrap().header.state_root = replay.state_root();
    let (findings, replay) = replayed(vault(), &relinked(chain.clone()));
    assert_eq!(findings, []);
    let [(height, recovery)] = replay.recoveries() else { panic!("one recovery") };
    assert_eq!((*height, recovery.log_epoch), (last.header.height + 1, 1));
    change(&mut chain, last.header.height as usize + 1, 0, |transaction| {
        let [AppliedOperation::Recovery(recovery)] = &mut transaction.operations[..] else {
            panic!("a recovery")
        };
        recovery.from_height -= 1;
    });
    let (findings, _) = replayed(vault(), &relinked(chain));
    let kinds: Vec<_> = findings.iter().map(|one| one.kind.name()).collect();
    assert_eq!(kinds, ["recovery"], "the recovery does not refer to the previous block");
}

/// The finding for each byte of a header; none for bytes that only the next block and the log can verify.
fn header_findings(offset: usize) -> &'static [&'static str] {
    match offset {
        0..16 | 184.. => &["header_malformed"],
        16..32 => &["other_vault"],
        32..40 => &["height"],
        40..72 => &["previous_hash"],
        72..104 => &["transaction_root"],
        104..108 => &["transaction_count"],
        108..112 => &["header_malformed", "recovery_form"],
        112..144 => &["state_root"],
        144..152 => &["state_keys"],
        152..160 => &["block_time", "time_went_back"],
        _ => &[],
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn replay_detects_any_changed_header_byte(
        log in log(),
        at in any::<prop::sample::Index>(),
        offset in 0..200usize,
        mask in 1u8..,
    ) {
        let mut machine = Machine::with(ApplyConfig { ..config(256, 1 << 20) });
        for entry in entries(&mut machine, &log) {
            machine.apply_batch(&[entry]);
        }
        for vault in vaults() {
            let chain = chain(&machine, vault);
            let (findings, mut replay) = replayed(vault, &chain);
            prop_assert_eq!(findings, vec![]);
            let row = machine.vault_row(vault);
            prop_assert_eq!((replay.size(), replay.log_root()), (row.log_size, row.log_root));
            prop_assert_eq!(replay.state_root(), row.state_root);

            let height = at.index(chain.len());
            let mut replay = Replay::new(vault);
            let mut names = Vec::new();
            for (place, block) in chain.iter().enumerate() {
                let mut header = block.header.encode();
                if place == height {
                    header[offset] ^= mask;
                }
                for finding in replay.block(&header, &block.transactions) {
                    names.push((finding.height as usize, finding.kind.name()));
                }
            }
            prop_assert_ne!(replay.log_root(), row.log_root);
            let expected = header_findings(offset);
            let is_named = names.iter().any(|(at, name)| *at == height && expected.contains(name));
            // The genesis time is chosen at creation and cannot be checked.
            prop_assert!(expected.is_empty() || is_named || (height, offset / 8) == (0, 19), "{names:?}");
            let is_last = height + 1 == chain.len();
            prop_assert!(is_last || names.contains(&(height + 1, "previous_hash")), "{names:?}");
        }
    }

    #[test]
    fn replay_detects_any_changed_outcome(
        log in log(),
        at in any::<prop::sample::Index>(),
        code in 1..7u8,
    ) {
        let mut machine = Machine::with(config(256, 1 << 20));
        for entry in entries(&mut machine, &log) {
            machine.apply_batch(&[entry]);
        }
        let honest = chain(&machine, vault());
        let places: Vec<_> = honest.iter().enumerate().flat_map(|(height, block)| {
            block.transactions.iter().enumerate().flat_map(move |(place, bytes)| {
                let count = Transaction::decode(bytes).unwrap().operations.len();
                (0..count).map(move |operation| (height, place, operation))
            })
        }).collect();
        prop_assume!(!places.is_empty());
        let (height, place, number) = places[at.index(places.len())];
        let mut forged = honest.clone();
        let outcome = Outcome::from_code(code).unwrap();
        let mut is_earlier_form = false;
        change(&mut forged, height, place, |it| {
            let (operation, recorded) = operation(it, number);
            // Blocks of earlier releases report it as not found, which is valid.
            is_earlier_form = matches!(operation, Operation::DeleteEntity { .. })
                && (*recorded, outcome) == (Outcome::Expired, Outcome::NotFound);
            *recorded = outcome;
        });
        prop_assume!(!is_earlier_form);
        prop_assume!(forged != honest);
        let (findings, _) = replayed(vault(), &relinked(forged));
        let found: Vec<_> = findings
            .iter()
            .map(|one| (one.height, one.transaction, one.operation, one.kind.name()))
            .collect();
        prop_assert_eq!(
            found,
            [(height as u64, Some(place as u32), Some(number as u32), "outcome")]
        );
    }
}
