//! Catch-up of replicas that were down, log truncation, and hibernation. A replica catches up from the log, or from a
//! snapshot if the log has been truncated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::alike::assert_alike;
use super::harness::*;
use super::load::{Load, assert_held};
use super::proofs::set;

const AWAY: usize = 2;
/// The metadata shard, and the only data shard where there is one.
const SYSTEM: u64 = 0;
pub(crate) const SHARD: u64 = 1;
/// Entries that a shard keeps in the tests that truncate the log.
const ENTRIES_MAX: u64 = 200;
/// One data shard with a very short log, and a short tick for fast elections.
pub(crate) const SHORT_LOG: [(&str, &str); 3] = [
    ("LEDGER_RAFT_LOG_MAX_ENTRIES", "200"),
    ("LEDGER_SHARDS", "1"),
    ("LEDGER_TICK_INTERVAL", "20ms"),
];
/// Default deadline of a client that sets none.
const CLIENT_DEADLINE: Duration = Duration::from_secs(10);

/// The last log index of each shard on a node.
pub(crate) async fn log_ends(node: &Node) -> BTreeMap<u64, u64> {
    let shards = node.shards().await.unwrap();
    shards.into_iter().map(|(shard, status)| (shard, status.last_index)).collect()
}

/// True once every running node has truncated the shard's log beyond `ends`.
pub(crate) async fn is_log_truncated_past(
    cluster: &Cluster,
    shard: u64,
    ends: &BTreeMap<u64, u64>,
) -> bool {
    for node in cluster.running() {
        if node.shards().await.unwrap()[&shard].first_index <= ends[&shard] + 1 {
            return false;
        }
    }
    true
}

/// Writes to `_system` until its log is truncated beyond `ends`.
async fn truncate_system_log_past(cluster: &Cluster, client: &Client, ends: &BTreeMap<u64, u64>) {
    let mut made = 0;
    while !is_log_truncated_past(cluster, SYSTEM, ends).await {
        assert!(made < 10 * ENTRIES_MAX, "the log is not truncated after {made} namespaces");
        for _ in 0..20 {
            client.ensure_namespace(&format!("filler-{made}")).await.unwrap();
            made += 1;
        }
    }
}

/// Waits until all nodes have applied the same index in every shard.
pub(crate) async fn wait_same_applied(cluster: &Cluster) {
    eventually("all replicas have applied the same", || async {
        let mut applied: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for node in cluster.nodes() {
            for (shard, status) in node.shards().await? {
                applied.entry(shard).or_default().push(status.applied_index);
            }
        }
        let nodes = cluster.servers.len();
        let is_same = |all: &Vec<u64>| all.len() == nodes && all.iter().all(|one| *one == all[0]);
        if applied.values().all(is_same) { Ok(()) } else { Err(format!("{applied:?}")) }
    })
    .await;
}

/// Waits until no log exceeds its cap by more than one truncation step.
async fn wait_logs_within_cap(cluster: &Cluster) {
    let longest = ENTRIES_MAX + ENTRIES_MAX / 4;
    eventually("the logs are within their cap", || async {
        for node in cluster.nodes() {
            for (shard, status) in node.shards().await? {
                let entries = status.last_index + 1 - status.first_index;
                if entries > longest {
                    return Err(format!("shard {shard} keeps {entries} entries: {status:?}"));
                }
            }
        }
        Ok(())
    })
    .await;
}

/// Waits until all nodes have deleted their snapshot files.
pub(crate) async fn wait_no_files(cluster: &Cluster) {
    eventually("snapshot files are removed after use", || async {
        for server in &cluster.servers {
            for side in ["in", "out"] {
                let directory = server.spec().data_dir.join("snapshots").join(side);
                if let Some(left) = first_entry(&directory) {
                    return Err(left);
                }
            }
        }
        Ok(())
    })
    .await;
}

/// The first entry of a directory, which may not exist.
fn first_entry(directory: &Path) -> Option<String> {
    let mut entries = std::fs::read_dir(directory).ok()?;
    Some(entries.next()?.unwrap().path().display().to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_replica_catches_up_from_log() {
    let mut settings = SHORT_LOG;
    settings[0].1 = "2000";
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vaults = cluster.vaults("short", 2).await;
    let client = cluster.client().await;
    let mut load = Load::start(&client, &vaults, 2);
    load.wait_more(20).await;
    cluster.servers[AWAY].kill();
    let ends = log_ends(&cluster.node(0)).await;
    load.wait_more(40).await;
    let acknowledged = load.finish().await;
    for node in cluster.running() {
        let status = node.shards().await.unwrap().remove(&SHARD).unwrap();
        assert!(status.last_index > ends[&SHARD], "nothing was missed: {status:?}");
        assert!(
            status.first_index <= ends[&SHARD] + 1,
            "the missed entries were truncated: {status:?}"
        );
    }
    cluster.resume(AWAY).await;
    // The shard is in use, but hibernated on the restarted node until its leader contacts it.
    wait_same_applied(&cluster).await;
    assert_alike(&cluster, &vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    for number in 0..3 {
        let installed = cluster.metric(number, "ledger_snapshots_installed_total").await;
        let cut = cluster.metric(number, "ledger_snapshots_created_total").await;
        assert_eq!((installed, cut), (0.0, 0.0), "node {number} used a snapshot");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_replica_catches_up_from_snapshot() {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG).await;
    let vaults = cluster.vaults("long", 2).await;
    let client = cluster.client().await;
    let mut load = Load::start(&client, &vaults, 2);
    load.wait_more(20).await;
    cluster.servers[AWAY].kill();
    let ends = log_ends(&cluster.node(0)).await;
    truncate_system_log_past(&cluster, &client, &ends).await;
    while !is_log_truncated_past(&cluster, SHARD, &ends).await {
        load.wait_more(5).await;
    }
    // The node restarts while writes continue.
    cluster.resume(AWAY).await;
    load.wait_more(20).await;
    let acknowledged = load.finish().await;
    assert_alike(&cluster, &vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    wait_same_applied(&cluster).await;
    let installed = cluster.metric(AWAY, "ledger_snapshots_installed_total").await;
    assert!(
        installed >= 2.0,
        "expected snapshots of `_system` and the data shard, but {installed} were installed"
    );
    for number in 0..AWAY {
        let installed = cluster.metric(number, "ledger_snapshots_installed_total").await;
        assert_eq!(installed, 0.0, "node {number} was never down");
    }
    wait_logs_within_cap(&cluster).await;
    wait_no_files(&cluster).await;

    // An installed snapshot is as durable as applied entries.
    cluster.servers[AWAY].kill();
    cluster.node(0).put_with_retry(vaults[0], "after", b"1").await;
    cluster.resume(AWAY).await;
    assert_alike(&cluster, &vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    let installed = cluster.metric(AWAY, "ledger_snapshots_installed_total").await;
    assert_eq!(installed, 0.0, "a restart needs no snapshot");
}

/// The sender of a snapshot is killed during the transfer, under writes. Here the log is capped by bytes.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_transfer_survives_sender_kill() {
    let settings = [
        ("LEDGER_RAFT_LOG_MAX_SIZE", "256KiB"),
        ("LEDGER_SNAPSHOT_RATE", "128KiB/s"),
        ("LEDGER_SHARDS", "1"),
        ("LEDGER_TICK_INTERVAL", "20ms"),
    ];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vault = cluster.vaults("slow", 1).await[0];
    let client = cluster.client().await;
    cluster.node(0).put_with_retry(vault, "before", b"1").await;
    cluster.servers[AWAY].kill();
    let ends = log_ends(&cluster.node(0)).await;
    let mut written = BTreeMap::new();
    // Write three times as much as the log may retain.
    while written.len() < 12 {
        let key = format!("large-{:02}", written.len());
        let value: Vec<u8> = (0..64 << 10).map(|_| rand::random()).collect();
        client.write(vault, vec![set(&key, &value)]).await.unwrap();
        written.insert(key, value);
    }
    let what = "the entries that the stopped node needs are truncated";
    until(
        what,
        || is_log_truncated_past(&cluster, SHARD, &ends),
        |is_log_truncated_past| *is_log_truncated_past,
    )
    .await;
    // The node accepts requests immediately, but is not ready until the snapshot is installed.
    cluster.servers[AWAY].resume().unwrap();
    eventually("the node reports its shards", || async { cluster.node(AWAY).shards().await }).await;
    let sender = cluster.leader(SHARD).await;
    assert_ne!(sender, AWAY, "the lagging node cannot be the leader");
    let received = async || {
        let key = format!("small-{}", written.len());
        client.write(vault, vec![set(&key, b"1")]).await.unwrap();
        cluster.metric(AWAY, "ledger_snapshot_received_bytes_total").await
    };
    until("part of the snapshot has arrived", received, |received| *received > 0.0).await;
    let shards = cluster.node(AWAY).shards().await.unwrap();
    let phase = shards[&SHARD].snapshot_phase();
    assert_eq!(phase, v1::SnapshotPhase::Fetching, "{:?}", shards[&SHARD]);
    // On a busy machine the node may only just have heard from its shard's leader.
    let probed = async || cluster.servers[AWAY].http_get("/readyz").await.unwrap();
    let is_told = |one: &(u16, String)| one.0 == 503 && one.1.contains("[-] replicas: ");
    until("it is not ready", probed, is_told).await;
    cluster.servers[sender].kill();

    // Only the other two are left, so this write is acknowledged once the next leader's snapshot is installed.
    client.write(vault, vec![set("alone", b"2")]).await.unwrap();
    let installed = cluster.metric(AWAY, "ledger_snapshots_installed_total").await;
    assert!(installed >= 1.0, "the write was acknowledged by one node of three");
    cluster.resume(sender).await;
    assert_alike(&cluster, &[vault]).await;
    for replica in cluster.replicas() {
        let held = replica.entities(vault, "large-").await.unwrap();
        let held: BTreeMap<String, Vec<u8>> =
            held.into_iter().map(|entity| (entity.key, entity.value)).collect();
        assert!(held == written, "{replica} holds {} of {} values", held.len(), written.len());
        assert_eq!(replica.entities(vault, "alone").await.unwrap().len(), 1);
    }
    wait_no_files(&cluster).await;
}

async fn hibernated(node: &Node) -> BTreeSet<u64> {
    let shards = node.shards().await.unwrap();
    shards.into_iter().filter(|(_, status)| status.is_asleep).map(|(shard, _)| shard).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_hibernate_after_restart_until_needed() {
    let mut cluster = Cluster::start_with(3, &[("LEDGER_SHARDS", "4")]).await;
    let client = cluster.client().await;
    let by_shard = cluster.spread_vaults("sleepers", 2).await;
    let vaults: Vec<VaultRef> = by_shard.values().copied().collect();
    for &vault in &vaults {
        client.write(vault, vec![set("k", b"before")]).await.unwrap();
    }
    cluster.level(&vaults).await;
    for server in &mut cluster.servers {
        assert!(server.stop().await.unwrap().success(), "{}", server.log_tail());
    }
    cluster.resume_all().await;

    let all: BTreeSet<u64> = (1..=4).collect();
    for (node, replica) in cluster.nodes().iter().zip(cluster.replicas()) {
        assert_eq!(hibernated(node).await, all, "{replica}: all data shards hibernate");
        for &vault in &vaults {
            let held = replica.entities(vault, "").await.unwrap();
            assert_eq!((held.len(), held[0].value.as_slice()), (1, &b"before"[..]), "{replica}");
        }
        assert_eq!(hibernated(node).await, all, "{replica}: an eventual read wakes no shard");
    }
    let (&shard, &vault) = by_shard.first_key_value().unwrap();
    let impatient = client.with_deadline(CLIENT_DEADLINE);
    impatient.write(vault, vec![set("k", b"after")]).await.unwrap();
    let rest: BTreeSet<u64> = all.iter().copied().filter(|other| *other != shard).collect();
    for node in cluster.nodes() {
        let what = "the shard that is needed is awake everywhere";
        until(what, || hibernated(&node), |hibernated| *hibernated == rest).await;
        assert_eq!(node.read(vault, "k").await.unwrap().as_deref(), Some(&b"after"[..]));
    }
    // A linearizable read needs a leader, and so wakes the other shard.
    let read = eventually("the other shard elects a leader", || async {
        cluster.node(1).read(vaults[1], "k").await
    });
    assert_eq!(read.await.as_deref(), Some(&b"before"[..]));
    assert_alike(&cluster, &vaults).await;
}
