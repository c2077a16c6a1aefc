//! Proofs of the tip, made from memory and after a restart, with tree pages written in between.

use ledger_proof::{Presence, rfc9162};
use ledger_types::{Digest, StateKey, VaultRef};

use super::harness::*;
use crate::apply::{ApplyConfig, StateProof};
use crate::query::QueryError;
use crate::rows::block_header_key;
use crate::view::{Family, RowWrite};

fn verify(machine: &Machine, proof: &StateProof, keys: &[StateKey], known: Option<(u64, Digest)>) {
    let header = ledger_proof::BlockHeader::decode(&proof.header).unwrap();
    let (leaf, height) = (header.block_hash(), header.height);
    assert_eq!(height + 1, proof.log_size);
    let included =
        rfc9162::verify_inclusion(&leaf, height, proof.log_size, &proof.inclusion, &proof.log_root);
    assert_eq!(included, Ok(()));
    if let Some((size, root)) = known {
        let (new_size, new_root) = (proof.log_size, &proof.log_root);
        let path = &proof.consistency;
        assert_eq!(rfc9162::verify_consistency(size, &root, new_size, new_root, path), Ok(()));
    }
    assert_eq!(proof.keys.len(), keys.len());
    for (key, proved) in keys.iter().zip(&proof.keys) {
        let presence = proved.proof.verify(&header.state_root, key.as_bytes()).unwrap();
        match machine.state(key) {
            None => assert_eq!((presence, &proved.value), (Presence::Absent, &None)),
            Some((record, value)) => {
                assert_eq!((presence, &proved.value), (Presence::Present(record), &Some(value)));
            }
        }
    }
}

#[test]
fn proof_of_the_tip_reads_its_header_once_per_block() {
    let mut machine = Machine::with(ApplyConfig::default());
    let keys = [StateKey::entity("key")];
    for value in ["first", "second", "third"] {
        machine.commit(&[set("key", value)]);
        let proof = machine.applier.prove(vault(), &keys, None, &machine.rows).unwrap();
        verify(&machine, &proof, &keys, None);
        let mut rows = machine.rows.clone();
        let key = block_header_key(vault(), proof.height);
        rows.write([RowWrite { family: Family::Blocks, key, value: None }]);
        assert_eq!(machine.applier.prove(vault(), &keys, None, &rows), Ok(proof));
    }
}

#[test]
fn tip_proof_verifies_at_every_height_across_restarts() {
    let config = ApplyConfig { tree_flush_blocks: 5, ..ApplyConfig::default() };
    let mut machine = Machine::with(config);
    let keys: Vec<StateKey> = (0..40)
        .map(|number| StateKey::entity(&format!("key-{number}")))
        .chain([StateKey::descriptor(), StateKey::by_subject("doc:3", "viewer", "user:3")])
        .collect();
    let mut known = Vec::new();
    for number in 0..30 {
        machine.commit(&[
            set(&format!("key-{number}"), "value"),
            delete(&format!("key-{}", number / 2)),
            relate(&format!("doc:{number}"), "viewer", &format!("user:{number}")),
        ]);
        if number % 3 == 0 {
            machine.restart();
        }
        let row = machine.vault_row(vault());
        known.push((row.log_size, row.log_root));
        let known = known[number / 2];
        let proof = machine.applier.prove(vault(), &keys, Some(known.0), &machine.rows).unwrap();
        verify(&machine, &proof, &keys, Some(known));
    }
    assert!(machine.rows.family(Family::Tree).count() > 0, "pages were written on the way");
    machine.check(vault());
}

#[test]
fn tip_proof_fails_for_unknown_vault_or_future_size() {
    let mut machine = Machine::new();
    let unknown = machine.applier.prove(VaultRef::new(9, 9), &[], None, &machine.rows);
    assert_eq!(unknown, Err(QueryError::UnknownVault));
    let ahead = machine.applier.prove(vault(), &[], Some(2), &machine.rows);
    assert_eq!(ahead, Err(QueryError::HeightUnavailable { floor: 0, tip: 0 }));
}

#[test]
fn vault_cache_stays_within_budget_and_reloads_evicted_vaults() {
    let config = ApplyConfig { tree_cache_bytes: 16 * 1024, ..ApplyConfig::default() };
    let mut machine = Machine::with(config);
    let vaults: Vec<VaultRef> = (2..60).map(|number| VaultRef::new(2, number)).collect();
    for vault in &vaults {
        machine.commands(&[create_vault(*vault)]);
    }
    for round in 0..4 {
        for vault in &vaults {
            let operations: Vec<_> =
                (0..25).map(|number| set(&format!("{round}-{number}"), "value")).collect();
            machine.commands(&[command(*vault, &write(&operations))]);
            assert!(machine.applier.memory_bytes() <= 32 * 1024, "one vault may be over");
        }
    }
    for vault in vaults {
        assert_eq!(machine.vault_row(vault).height, 4);
        machine.check(vault);
    }
}
