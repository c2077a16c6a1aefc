//! Simulates power failures between steps: each data directory is copied, with all, some or none of its unsynced data,
//! and the three nodes restart from the copies.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use super::scripted::{ScriptedCluster, ScriptedNode};
use super::*;

/// Steps between two tested crashes.
const STRIDE: usize = 7;

/// Copies a live data directory, then removes `lost` bytes from the end of its newest log.
fn copy_without(from: &Path, to: &Path, lost: u64) {
    copy_directory(from, to);
    let logs = fs::read_dir(to.join("db")).unwrap().map(|entry| entry.unwrap().path());
    let newest = logs.filter(|path| path.extension().is_some_and(|kind| kind == "log")).max();
    let file = fs::OpenOptions::new().write(true).open(newest.unwrap()).unwrap();
    let len = file.metadata().unwrap().len();
    file.set_len(len - lost.min(len)).unwrap();
}

/// Crashes a copy of the cluster, restarts it and checks that it has everything that was acknowledged.
fn crash_and_check(all: &ScriptedCluster, step: usize, acknowledged: &[(u64, String)]) {
    let root = TempDir::new().unwrap();
    for (node, place) in all.nodes.iter().zip(NODES) {
        // Lose all unsynced bytes, none, or a part that ends within a record.
        let lost = match (step / STRIDE + place as usize) % 3 {
            0 => 0,
            1 => node.unsynced_bytes,
            _ => node.unsynced_bytes * 2 / 3,
        };
        copy_without(&node.directory, &root.path().join(place.to_string()), lost);
    }
    let mut again = ScriptedCluster::start(root);
    for node in &again.nodes {
        assert_eq!(node.store.boots(), 2);
    }
    for shard in SHARDS {
        again.commit(shard, &create_vault_or_write(&again, shard, step));
    }
    again.step_until("rest", ScriptedCluster::is_quiescent);
    for (shard, key) in acknowledged {
        for node in &again.nodes {
            let found = entity(&node.store, *shard, key);
            assert_eq!(found, Some(value_of(key)), "step {step}: {key} of shard {shard} is lost");
        }
    }
    again.assert_equal_state();
}

/// A command that commits whether or not the vault's creation survived the crash.
fn create_vault_or_write(all: &ScriptedCluster, shard: u64, step: usize) -> Vec<u8> {
    let row = vault_row_key(vault_of(shard));
    let exists = |node: &ScriptedNode| {
        StoreView::live(&node.store).get(Family::Vaults, &row).unwrap().is_some()
    };
    if all.nodes.iter().any(exists) {
        write(shard, 1_000_000 + step as u64, "after the crash")
    } else {
        create_vault(shard)
    }
}

#[test]
fn acknowledged_writes_survive_every_crash_point() {
    let mut all = ScriptedCluster::start(TempDir::new().unwrap());
    let mut acknowledged: Vec<(u64, String)> = Vec::new();
    let mut open: Vec<(u64, String, Reply)> = Vec::new();
    let (mut step, mut crashes) = (0, 0);
    for shard in SHARDS {
        all.step_until("a leader", |all| all.leader(shard).is_some());
    }
    let creations: Vec<Reply> =
        SHARDS.map(|shard| all.propose(shard, create_vault(shard)).unwrap()).into();
    while acknowledged.len() < 60 {
        if creations.iter().all(|one| one.lock().unwrap().is_some()) && open.len() < 9 {
            let number = all.number();
            let shard = SHARDS[number as usize % SHARDS.len()];
            // Some keys are written repeatedly, so that history has rows too.
            let key = format!("key{}", number % 40);
            if let Some(reply) = all.propose(shard, write(shard, number, &key)) {
                open.push((shard, key, reply));
            }
        }
        all.step();
        step += 1;
        assert!(step < 2000, "the cluster makes no progress");
        open.retain(|(shard, key, reply)| match &*reply.lock().unwrap() {
            None => true,
            Some(outcome) => {
                if is_done(outcome) {
                    acknowledged.push((*shard, key.clone()));
                }
                false
            }
        });
        if step % STRIDE == 0 {
            crash_and_check(&all, step, &acknowledged);
            crashes += 1;
        }
    }
    assert!(crashes >= 3, "only {crashes} crashes in {step} steps");
    all.step_until("rest", ScriptedCluster::is_quiescent);
    all.assert_equal_state();
}
