//! Rolling replacements as an orchestrator performs them: one node at a time, as soon as all are ready. Shards that
//! lose a replica regain it under load, and do not delay other shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ledger_client::ClientConfig;
use ledger_demo::vaults::make_vault;
use rustix::process::Signal;
use tokio::task::JoinSet;

use super::alike::assert_alike;
use super::harness::*;
use super::proofs::set;

/// Timeout for a node with an empty disk to become ready.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for creating vaults while some shards have no quorum.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);

fn random_bytes(count: usize) -> Vec<u8> {
    (0..count).map(|_| rand::random()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_disk_replacement_gated_on_readiness_loses_no_data() {
    let settings = [
        SHORT_SILENCE_TIMEOUT,
        ("LEDGER_SHARDS", "6"),
        ("LEDGER_TICK_INTERVAL", "20ms"),
        ("LEDGER_SNAPSHOT_RATE", "1MiB/s"),
    ];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vaults = cluster.vaults("rollout", 6).await;
    let client = cluster.client().await;
    let mut written = BTreeMap::new();
    for &vault in &vaults {
        // Write enough for three seconds of snapshot transfer, so that a node that reported ready too early would lack
        // data.
        for number in 0..4 {
            let (key, value) = (format!("key-{number}"), random_bytes(128 << 10));
            client.write(vault, vec![set(&key, &value)]).await.unwrap();
            written.insert((vault, key), value);
        }
    }
    for number in 0..3 {
        cluster.start_empty(number);
        for server in &mut cluster.servers {
            server.wait_ready(RESTORE_TIMEOUT).await.unwrap();
        }
        assert_eq!(cluster.metric(number, "ledger_replicas_missing").await, 0.0);
    }
    // Every disk that these values were written to has been replaced.
    for ((vault, key), value) in &written {
        let read = async || cluster.node(0).read(*vault, key).await;
        let found = eventually("a vault has a leader", read).await;
        assert!(found.as_ref() == Some(value), "{key} of vault {vault} is lost");
    }
    for &vault in &vaults {
        client.write(vault, vec![set("after", b"1")]).await.unwrap();
    }
    assert_alike(&cluster, &vaults).await;
}

/// Writes large values as fast as possible until it is stopped.
async fn flood(client: Client, vault: VaultRef, count: Arc<AtomicU64>, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        let number = count.load(Ordering::Relaxed) % 50;
        let write =
            client.write(vault, vec![set(&format!("flood-{number}"), &random_bytes(8 << 10))]);
        write.await.unwrap();
        count.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_is_restored_under_heavy_write_load() {
    let settings = [
        SHORT_SILENCE_TIMEOUT,
        ("LEDGER_SHARDS", "1"),
        ("LEDGER_TICK_INTERVAL", "20ms"),
        ("LEDGER_RAFT_LOG_MAX_SIZE", "64KiB"),
        ("LEDGER_SNAPSHOT_RATE", "4MiB/s"),
    ];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vault = cluster.vaults("flooded", 1).await[0];
    let client = cluster.client().await;
    for number in 0..32 {
        let write = vec![set(&format!("key-{number}"), &random_bytes(128 << 10))];
        client.write(vault, write).await.unwrap();
    }
    let (count, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut writers = JoinSet::new();
    for _ in 0..4 {
        writers.spawn(flood(client.clone(), vault, count.clone(), stop.clone()));
    }
    cluster.start_empty(2);
    // Ready means that the replica is restored.
    cluster.servers[2].wait_ready(RESTORE_TIMEOUT).await.unwrap();
    let written = count.load(Ordering::Relaxed);
    let now = async || count.load(Ordering::Relaxed);
    until("writes continue", now, |now| *now > written + 20).await;
    stop.store(true, Ordering::Relaxed);
    while let Some(ended) = writers.join_next().await {
        ended.unwrap();
    }
    // The snapshot took seconds, during which many times the log's cap was written.
    assert!(written > 100, "only {written} writes completed while the replica was restored");
    let installed = cluster.metric(2, "ledger_snapshots_installed_total").await;
    assert!(installed <= 4.0, "{installed} snapshots for two shards");
    assert_alike(&cluster, &[vault]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_without_quorum_does_not_block_vault_creation_elsewhere() {
    let cluster =
        Cluster::start_with(5, &[("LEDGER_SHARDS", "5"), ("LEDGER_TICK_INTERVAL", "20ms")]).await;
    let client = cluster.client().await;
    let namespace = client.ensure_namespace("elsewhere").await.unwrap();
    // Give every shard a vault and a leader, so that the other nodes have a cached leader for it.
    for _ in 0..5 {
        make_vault(&client, namespace).await.unwrap();
    }
    let mut shards: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    let mut places = BTreeMap::new();
    for (number, node) in cluster.nodes().iter().enumerate() {
        places.insert(node.status().await.unwrap().node.unwrap().node_id, number);
        for (shard, status) in node.shards().await.unwrap() {
            shards.insert(shard, status.voters.into_iter().collect());
        }
    }
    let directory_leader = cluster.node(0).status().await.unwrap().system.unwrap().leader_node_id;
    let without = |gone: &[u64; 2]| {
        shards
            .values()
            .filter(|voters| voters.len() == 3 && gone.iter().all(|one| voters.contains(one)))
            .count()
    };
    let others: Vec<u64> =
        places.keys().copied().filter(|node| *node != directory_leader).collect();
    let pairs = others.iter().flat_map(|one| others.iter().map(|other| [*one, *other]));
    let gone = pairs.filter(|[one, other]| one < other).max_by_key(without).unwrap();
    let dead = without(&gone);
    assert!((1..5).contains(&dead), "{dead} of 5 shards lose their majority: {shards:?}");

    let gone = gone.map(|node| places[&node]);
    cluster.signal(&gone, Signal::STOP);
    let living = (0..5).filter(|number| !gone.contains(number));
    let mut config =
        ClientConfig::new(living.map(|number| cluster.servers[number].address()).collect());
    config.deadline = 3 * WAIT_MAX;
    let client = Client::connect(config).await.unwrap();
    let begun = Instant::now();
    let mut making = JoinSet::new();
    for _ in 0..10 {
        let client = client.clone();
        making.spawn(async move { client.create_vault(namespace).await });
    }
    // Each shard gets two vaults.
    for made in 0..2 * (5 - dead) {
        let next = tokio::time::timeout(
            CREATE_TIMEOUT.saturating_sub(begun.elapsed()),
            making.join_next(),
        );
        let next = next.await.unwrap_or_else(|_| {
            panic!("only {made} vaults were created; {dead} shards have no quorum")
        });
        next.unwrap().unwrap().unwrap();
    }
    cluster.signal(&gone, Signal::CONT);
    while let Some(made) = making.join_next().await {
        made.unwrap().unwrap();
    }
}
