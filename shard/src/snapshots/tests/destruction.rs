//! Tests that a removed replica is fully deleted, after an interruption at any step, without affecting other shards.

use ledger_shard_core::destruction::{ReleasedVault, marker};
use ledger_shard_core::effects::StoppedReplica;
use ledger_shard_core::query;
use ledger_shard_core::rows::{VaultRow, vault_row_key};

use super::*;
use crate::boot::BootError;
use crate::destruction::{Destruction, delete_released};

pub(super) const ENDED: StoppedReplica =
    StoppedReplica { shard: SHARD, replica_id: SENDER.replica_id };

/// Checks that the store has a replica of [`OTHER`] and nothing else.
pub(super) fn assert_destroyed(store: &Store) {
    let rest = Node::open(TempDir::new().unwrap());
    boot::create_shard(&rest.store, &new_shard(OTHER, SENDER), &[]).unwrap();
    assert_eq!(state_of(store), state_of(&rest.store));
    assert_eq!(rows_of(store, Family::Raft), rows_of(&rest.store, Family::Raft));
    for prefix in ["destroy/", "install/", "promise/"] {
        assert_eq!(keys_with(store, prefix), keys_with(&rest.store, prefix));
    }
}

/// The keys of the meta column family with this prefix.
fn keys_with(store: &Store, prefix: &str) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    store.scan_meta(prefix.as_bytes(), &mut |key, _| keys.push(key.to_vec())).unwrap();
    keys
}

/// Runs the first `steps` steps of a destruction.
fn destroy_partially(store: &Store, steps: usize) {
    match steps {
        0 => {
            store.write(&[marker(ENDED)]).unwrap();
        }
        // The node stops after the first step.
        _ => {
            let destruction = Destruction { store, ended: ENDED, applier: None };
            assert_eq!(destruction.run(&AtomicBool::new(true)).unwrap(), None);
            assert_eq!(rows_of(store, Family::Latest), [], "the vaults are gone");
        }
    }
}

#[test]
fn destruction_resumes_at_startup_and_shard_can_be_recreated() {
    for steps in 0..2 {
        let ReceivedSnapshot { node, manifest, .. } = received_by(source());
        let received = incoming_directory(node.directory.path(), manifest.id);
        assert!(received.exists());
        destroy_partially(&node.store, steps);
        let next = Replica { replica_id: ReplicaId(8), node: SENDER.node };
        let next = ReplicaBoot::added_replica(SHARD, next.replica_id, vec![next]);
        let rejected = boot::create_shard(&node.store, &next, &[]).unwrap_err();
        assert!(matches!(rejected, BootError::Exists { shard: SHARD }), "{rejected}");

        let Node { directory, store, .. } = node;
        drop(store);
        let node = Node::open(directory);
        let found = boot::load(&node.store, SENDER.node).unwrap();
        let shards: Vec<ShardId> = found.hibernated.iter().map(|status| status.shard).collect();
        assert_eq!((found.records, shards), (vec![], vec![OTHER]));
        assert_eq!((found.orphans, found.removed), (vec![], vec![]));
        assert_destroyed(&node.store);
        assert!(!received.exists(), "its incoming snapshot is deleted too");
        boot::create_shard(&node.store, &next, &[]).unwrap();
        assert_eq!(boot::load_shard(&node.store, SENDER.node, SHARD).unwrap(), next);
    }
}

#[test]
fn delete_released_deletes_only_the_released_vault() {
    let node = source();
    let vaults = || {
        let mut found = Vec::new();
        let add = &mut |vault: VaultRef, row: &VaultRow| found.push((vault, row.clone()));
        query::each_vault(&StoreView::live(&node.store), add).unwrap();
        found
    };
    let all = vaults();
    let (vault, row) = all[0].clone();
    let released = ReleasedVault { vault, shard: row.owner, owner_epoch: row.owner_epoch };
    delete_released(&node.store, &node.applier, released).unwrap();
    assert_eq!(vaults(), all, "it was not released");
    let value = Some(VaultRow { is_released: true, ..row }.encode());
    let write = RowWrite { family: Family::Vaults, key: vault_row_key(vault), value };
    node.store.write(&[write]).unwrap();
    delete_released(&node.store, &node.applier, released).unwrap();
    assert_eq!(vaults(), all[1..]);
    let has_data = |(key, _): &Row| key.starts_with(&vault.to_bytes());
    for family in VAULT_FAMILIES {
        assert!(!rows_of(&node.store, family).iter().any(has_data), "{family:?}");
    }
}
