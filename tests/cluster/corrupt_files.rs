//! Bit flips in a node's SST files cause one replica to be rebuilt, and the node keeps running.

use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};

use super::alike::assert_alike;
use super::harness::*;
use super::points::Points;
use super::proofs::set;
use super::recovery::SHARD;

/// Keys of each vault, with incompressible values.
const KEYS: u64 = 30;
const VALUE_BYTES: usize = 3_000;

fn value(vault: VaultRef, key: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(vault.vault.0 * 1_000 + key).fill_bytes(&mut value);
    value
}

async fn write(client: &Client, vault: VaultRef, key: u64, value: Vec<u8>) {
    client.write(vault, vec![set(&format!("key{key}"), &value)]).await.unwrap();
}

/// A cluster in which each data shard has a vault whose rows are in table files.
async fn written(settings: &[(&str, &str)], shards: usize) -> (Cluster, Client, Vec<VaultRef>) {
    let mut cluster = Cluster::start_with(3, settings).await;
    let client = cluster.client().await;
    let vaults: Vec<VaultRef> =
        cluster.spread_vaults("files", shards).await.into_values().collect();
    for &vault in &vaults {
        for key in 0..KEYS {
            write(&client, vault, key, value(vault, key)).await;
        }
    }
    assert_alike(&cluster, &vaults).await;
    // A restart flushes the memtables to SST files.
    cluster.kill_all();
    cluster.resume_all().await;
    (cluster, client, vaults)
}

/// Flips a bit of `value` in every SST file of a column family that contains it. A file names its column family near
/// its end.
fn flip(data_dir: &Path, family: &str, value: &[u8]) -> usize {
    let needle = &value[VALUE_BYTES / 2..][..40];
    let name = format!("name{family}");
    let mut flipped = 0;
    for entry in std::fs::read_dir(data_dir.join("db")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|end| end != "sst") {
            continue;
        }
        let mut bytes = std::fs::read(&path).unwrap();
        let tail = &bytes[bytes.len().saturating_sub(4096)..];
        let is_of_family = tail.windows(name.len()).any(|part| part == name.as_bytes());
        let place = bytes.windows(needle.len()).position(|part| part == needle);
        if let Some(place) = place.filter(|_| is_of_family) {
            bytes[place + 5] ^= 1;
            std::fs::write(&path, &bytes).unwrap();
            flipped += 1;
        }
    }
    flipped
}

/// Waits until a node has rebuilt a replica and has no corrupt replica left.
async fn wait_rebuilt(cluster: &Cluster, number: usize) {
    let counts = async || {
        let rebuilt = cluster.metric(number, "ledger_replicas_rebuilt_total").await;
        (rebuilt, cluster.metric(number, "ledger_replicas_corrupt").await)
    };
    until("the corrupt replica is rebuilt", counts, |one| one.0 > 0.0 && one.1 == 0.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sst_bit_flip_rebuilds_replica_without_restart() {
    // Disable scrubbing, so that the state machine, a reader or another node detects the corruption.
    let settings =
        [("LEDGER_SHARDS", "2"), ("LEDGER_TICK_INTERVAL", "20ms"), ("LEDGER_SCRUB_RATE", "off")];
    let (mut cluster, client, vaults) = written(&settings, 2).await;
    for (victim, family) in [(0, "latest"), (1, "raft")] {
        cluster.servers[victim].kill();
        let data_dir = cluster.servers[victim].spec().data_dir.clone();
        let mut attempts = 0..20;
        // An idle shard truncates its log, so the entry may have been gone before the flush.
        while flip(&data_dir, family, &value(vaults[0], 20)) == 0 {
            assert!(attempts.next().is_some(), "nothing of {family} is in files");
            cluster.resume(victim).await;
            write(&client, vaults[0], 20, value(vaults[0], 20)).await;
            assert_alike(&cluster, &vaults[..1]).await;
            cluster.servers[victim].kill();
            cluster.resume(victim).await;
            cluster.servers[victim].kill();
        }
        cluster.resume(victim).await;
        let process = cluster.servers[victim].process_id();
        for &vault in &vaults {
            for key in 0..KEYS {
                write(&client, vault, key, vec![victim as u8]).await;
            }
        }
        if family == "latest" {
            wait_rebuilt(&cluster, victim).await;
        }
        assert_alike(&cluster, &vaults).await;
        assert_eq!(cluster.servers[victim].process_id(), process, "the process must not restart");
        // Once more, now from the contents of its files.
        cluster.servers[victim].kill();
        cluster.resume(victim).await;
        for &vault in &vaults {
            write(&client, vault, 0, b"again".to_vec()).await;
        }
        assert_alike(&cluster, &vaults).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_corrupt_snapshot_source_transfers_leadership() {
    let without_scrub = ("LEDGER_SCRUB_RATE", "off");
    let settings = [SHORT_SILENCE_TIMEOUT, SHORT_TICK, ("LEDGER_SHARDS", "1"), without_scrub];
    let (mut cluster, client, vaults) = written(&settings, 1).await;
    let leader = eventually("the preferred replica leads", || async {
        write(&client, vaults[0], KEYS, b"awake".to_vec()).await;
        let leader = cluster.leader(SHARD).await;
        let shards = cluster.node(leader).shards().await?;
        let status = shards.get(&SHARD).ok_or("a leader without the shard")?;
        let voters = status.configuration.clone().unwrap_or_default().voters;
        match voters.get(SHARD as usize % voters.len()) {
            Some(preferred) if *preferred == status.incarnation => Ok(leader),
            _ => Err(format!("{status:?}")),
        }
    })
    .await;
    cluster.servers[leader].kill();
    let data_dir = cluster.servers[leader].spec().data_dir.clone();
    assert!(flip(&data_dir, "blocks", &value(vaults[0], 20)) > 0, "no block is in files");
    cluster.resume(leader).await;
    // It leads again, because it is preferred.
    let leads = async || {
        write(&client, vaults[0], KEYS, b"awake".to_vec()).await;
        cluster.leader(SHARD).await
    };
    until("the leader is back", leads, |found| *found == leader).await;
    // Another node loses its disk: its replica can only be restored from the remaining one.
    let lost = (leader + 1) % 3;
    cluster.start_empty(lost);
    cluster.servers[lost].wait_ready(READY_TIMEOUT).await.unwrap();
    eventually("the new replica votes", || async {
        for node in cluster.nodes() {
            let shards = node.shards().await?;
            let status = shards.get(&SHARD).ok_or("a node without the shard")?;
            let conf = status.configuration.clone().unwrap_or_default();
            let has_final_members = conf.voters_outgoing.is_empty() && conf.learners.is_empty();
            let is_new = conf.voters.iter().any(|&id| id > 1_000);
            let is_idle = status.snapshot_phase() == v1::SnapshotPhase::None;
            if !(has_final_members && is_new && is_idle && status.corruption.is_empty()) {
                return Err(format!("{status:?}"));
            }
        }
        Ok(())
    })
    .await;
    wait_rebuilt(&cluster, leader).await;
    write(&client, vaults[0], KEYS, b"after".to_vec()).await;
    assert_alike(&cluster, &vaults).await;
}

/// How many times a server has logged resource exhaustion.
fn shortages(server: &Server) -> usize {
    let log = std::fs::read_to_string(&server.spec().log_file).unwrap();
    log.matches("retrying read").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn descriptor_exhaustion_stalls_shards_without_marking_corruption() {
    let (mut cluster, client, vaults) = written(&[("LEDGER_SHARDS", "2"), SHORT_TICK], 2).await;
    // After the restart, its shards hibernate until the next write.
    let points = Points::of(&mut cluster, 0).await;
    let process = cluster.servers[0].process_id();
    for key in 0..3 {
        let before = shortages(&cluster.servers[0]);
        points.set("store::shortage=return").await;
        for &vault in &vaults {
            write(&client, vault, key, b"short".to_vec()).await;
        }
        let count = async || shortages(&cluster.servers[0]);
        until("its shards wait", count, |count| *count > before).await;
        points.set("").await;
        assert_alike(&cluster, &vaults).await;
    }
    assert_eq!(cluster.servers[0].process_id(), process);
    // If only one column family is unreadable, the node must not treat its rows as absent.
    cluster.servers[0].kill();
    points.write("store::shortage=return(vaults)");
    let before = shortages(&cluster.servers[0]);
    cluster.servers[0].resume().unwrap();
    let count = async || shortages(&cluster.servers[0]);
    until("its shards wait", count, |count| *count > before).await;
    points.set("").await;
    cluster.servers[0].wait_ready(READY_TIMEOUT).await.unwrap();
    assert_alike(&cluster, &vaults).await;
    for name in ["ledger_replicas_corrupt", "ledger_replicas_rebuilt_total"] {
        assert_eq!(cluster.metric(0, name).await, 0.0, "{name}");
    }
}
