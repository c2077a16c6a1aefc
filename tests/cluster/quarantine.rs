//! A replica whose chain has diverged is detected through its peers' signatures, quarantined, and repaired.

use std::path::Path;

use ledger_client::ClientConfig;
use ledger_demo::replicas::wait_converged;
use ledger_proof::{BlockHeader, Frontier, hash};
use ledger_shard::rows::{VaultRow, block_header_key, vault_row_key};
use ledger_shard::{Family, RowWrite, StateView as _, StoreView};
use ledger_types::Digest;

use super::harness::*;
use super::load::{Announcements, Load, assert_held};
use super::operators::Operator;
use super::points::Points;

const DIVERGED: &str = "vault_health{state=\"diverged\"}";
const REBUILD: &str = "LEDGER_VAULT_REBUILD_DELAY";

/// Changes the timestamp of the vault's last block on a stopped node's disk, and everything derived from it, so that
/// the replica stays internally consistent.
fn forge_last_block(data_dir: &Path, vault: VaultRef) -> Digest {
    let store = open_store(data_dir);
    let view = StoreView::live(&store);
    let stored = |family, key: &[u8]| view.get(family, key).unwrap().expect("the row is there");
    let row_key = vault_row_key(vault);
    let mut row = VaultRow::decode(&stored(Family::Vaults, &row_key)).unwrap();
    assert_eq!(row.height % 2, 0, "no node of the block log above it is complete");
    let mut log = Frontier::new();
    for height in 0..row.height {
        log.append(
            hash::leaf(&stored(Family::Blocks, &block_header_key(vault, height))),
            |_, _, _| {},
        );
    }
    let header_key = block_header_key(vault, row.height);
    let mut header = BlockHeader::decode(&stored(Family::Blocks, &header_key)).unwrap();
    header.timestamp_ns += 1;
    let forged = header.block_hash();
    log.append(forged, |_, _, _| {});
    (row.block_hash, row.log_root, row.block_time_ns) = (forged, log.root(), header.timestamp_ns);
    let put = |family, key, value| RowWrite { family, key, value: Some(value) };
    let rows = [
        put(Family::Blocks, header_key, header.encode().to_vec()),
        put(Family::Vaults, row_key, row.encode()),
    ];
    store.write(&rows).unwrap();
    forged
}

pub(super) async fn diverged(cluster: &Cluster, number: usize) -> f64 {
    cluster.metric(number, DIVERGED).await
}

#[tokio::test(flavor = "multi_thread")]
async fn diverged_replica_is_quarantined() {
    let settings =
        [("LEDGER_CHECKPOINT_INTERVAL", "300ms"), ("LEDGER_SHARDS", "1"), (REBUILD, "never")];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vaults = cluster.vaults("forged", 2).await;
    let (vault, other) = (vaults[0], vaults[1]);
    for value in 0..2 {
        cluster.node(0).put_with_retry(vault, "key", &[value]).await;
        cluster.node(0).put_with_retry(other, "key", &[value]).await;
    }
    cluster.level(&vaults).await;
    // The worst case: the victim is the leader, and is the preferred leader when it restarts.
    let victim = cluster.leader(1).await;
    let rest = [(victim + 1) % 3, (victim + 2) % 3];
    cluster.servers[victim].stop().await.unwrap();
    let data_dir = cluster.servers[victim].spec().data_dir.clone();
    let forged = forge_last_block(&data_dir, vault);
    cluster.resume(victim).await;

    wait_quarantined(&cluster, victim, vault).await;
    assert_ne!(cluster.replicas()[rest[0]].tip(vault).await.unwrap().block_hash, forged);
    for number in rest {
        assert_eq!(diverged(&cluster, number).await, 0.0, "node {number} has the true history");
    }
    let alarms = cluster.metric(victim, "ledger_signing_contradictions_total").await;
    assert!(alarms >= 1.0, "it raised an alarm");

    let line = format!("ledger-admin vault-status -n forged -v {}", vault.vault.0);
    let operator = Operator::of(&cluster);
    let quarantined = format!("shard 1: vaults are in quarantine on node {victim}");
    operator.eventually_reports("ledger-admin cluster-status", 10, &quarantined).await;
    let output = operator.reports(&line, 10);
    assert!(output.contains(&format!("DIVERGED on node {victim} since block ")), "{output}");
    let healthy = format!(
        "; nodes {} and {} are consistent and available",
        rest[0].min(rest[1]),
        rest[0].max(rest[1])
    );
    assert!(output.contains(&healthy), "{output}");

    until("another node leads", || cluster.leader(1), |leader| *leader != victim).await;
    // Requests to this node are forwarded to a replica with the true history.
    let height = cluster.node(victim).put_with_retry(vault, "key", b"through it").await;
    let read = async || cluster.node(victim).read(vault, "key").await;
    assert_eq!(eventually("the node forwards reads", read).await, Some(b"through it".to_vec()));
    let here = cluster.replicas()[victim].tip(vault).await.unwrap_err();
    let ledger_demo::replicas::ReplicaError::Rejected { status, .. } = here else {
        panic!("{here}")
    };
    assert_eq!(why(&status), (Code::FailedPrecondition, "VAULT_UNAVAILABLE".to_owned()));
    // The node's other vaults still work, and the rest of the cluster agrees.
    let last = cluster.node(victim).put_with_retry(other, "key", b"untouched").await;
    let whole = cluster.replicas();
    let tips = wait_converged(&whole, &[other], WAIT_MAX).await.unwrap();
    assert!(tips[&other].height >= last);
    let healthy = [whole[rest[0]].clone(), whole[rest[1]].clone()];
    let tips = wait_converged(&healthy, &[vault], WAIT_MAX).await.unwrap();
    assert!(tips[&vault].height >= height);

    cluster.servers[victim].kill();
    cluster.resume(victim).await;
    assert_eq!(diverged(&cluster, victim).await, 1.0, "the quarantine survives a restart");
}

/// Writes until the node has detected that its replica of the vault diverged.
async fn wait_quarantined(cluster: &Cluster, victim: usize, vault: VaultRef) {
    let found = async || {
        cluster.node((victim + 1) % 3).put_with_retry(vault, "key", b"goes on").await;
        diverged(cluster, victim).await
    };
    until("the replica is in quarantine", found, |count| *count == 1.0).await;
}

/// A node that is neither the leader nor the preferred leader of the vaults' shard. A leader would sign the forged
/// history, and could then never sign the true one.
pub(super) async fn bystander(cluster: &Cluster) -> usize {
    let leader = cluster.leader(1).await;
    for number in (0..3).filter(|number| *number != leader) {
        let shards = cluster.node(number).shards().await.unwrap();
        let voters = shards[&1].configuration.clone().unwrap_or_default().voters;
        if voters[1 % voters.len()] != shards[&1].incarnation {
            return number;
        }
    }
    panic!("two nodes are preferred");
}

/// Forges the vault's last block on a node, and restarts it with `rebuild` as its rebuild delay.
pub(super) async fn forge(cluster: &mut Cluster, victim: usize, vault: VaultRef, rebuild: &str) {
    let tips = cluster.level(&[vault]).await;
    if tips[&vault].height % 2 == 1 {
        cluster.node(victim).put_with_retry(vault, "key", b"even").await;
        cluster.level(&[vault]).await;
    }
    cluster.servers[victim].stop().await.unwrap();
    forge_last_block(&cluster.servers[victim].spec().data_dir, vault);
    set_variable(cluster.servers[victim].spec_mut(), REBUILD, Some(rebuild));
    cluster.resume(victim).await;
}

/// Writes until the node has the true history, serves it and signs it.
async fn wait_healthy(cluster: &Cluster, victim: usize, vault: VaultRef) {
    let signed = cluster.metric(victim, "ledger_cosignatures_total").await;
    let signs = async || {
        cluster.node((victim + 1) % 3).put_with_retry(vault, "key", b"signed").await;
        cluster.metric(victim, "ledger_cosignatures_total").await
    };
    until("the node signs the vault's history", signs, |count| *count > signed).await;
    cluster.level(&[vault]).await;
}

/// Repairs the vault that is in quarantine on `victim`: the first attempt fails, the second one is forced. Meanwhile,
/// another vault of the same shard is written, read and watched, also through `victim`.
async fn repair_by_force(
    cluster: &Cluster,
    operator: &Operator,
    victim: usize,
    [vault, other]: [VaultRef; 2],
    points: &Points,
) {
    let mut config = ClientConfig::new(vec![cluster.servers[victim].address()]);
    config.deadline = WAIT_MAX;
    let mut announced = Announcements::of(&Client::unconnected(config).unwrap(), other);
    let mut load = Load::start(&cluster.client().await, &[other], 2);
    load.wait_more(5).await;

    let line = format!("ledger-admin recover-vault --namespace forged --vault {}", vault.vault.0);
    points.set("snapshot::fetch_begin=pause\nrepair::compare=return\n").await;
    let output = operator.reports(&format!("{line} --no-wait"), 0);
    assert!(output.contains(&format!("node {victim}: the vault is being rebuilt")), "{output}");
    eventually("the state of the shard is fetched", async || {
        let shards = cluster.node(victim).shards().await?;
        match shards[&1].snapshot_phase() {
            v1::SnapshotPhase::Fetching => Ok(()),
            phase => Err(format!("{phase:?}")),
        }
    })
    .await;
    load.wait_more(20).await;
    for node in cluster.nodes() {
        let read = eventually("it is read", async || node.read(other, "changing").await).await;
        assert!(read.is_some());
    }
    points.set("repair::compare=return\n").await;
    let failed = format!("node {victim}: the state of the shard's leader also differs");
    let output = operator.reports(&line, 10);
    assert!(output.contains(&failed), "{output}");

    points.set("").await;
    let output = operator.reports(&line, 10);
    assert!(output.contains(&failed), "it is not tried again by itself: {output}");
    assert_eq!(diverged(cluster, victim).await, 1.0);
    let output = operator.reports(&format!("{line} --force"), 0);
    assert!(output.contains(&format!("node {victim}: repaired; the replica matches")), "{output}");
    assert_eq!(diverged(cluster, victim).await, 0.0);

    load.wait_more(5).await;
    let acknowledged = load.finish().await;
    let tips = cluster.level(&[other]).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    announced.assert_each_once(tips[&other].height).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantined_vault_is_repaired_from_peers() {
    let settings = [("LEDGER_CHECKPOINT_INTERVAL", "300ms"), ("LEDGER_SHARDS", "1")];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vaults = cluster.vaults("forged", 2).await;
    let (vault, other) = (vaults[0], vaults[1]);
    cluster.node(0).put_with_retry(vault, "key", b"first").await;
    let victim = bystander(&cluster).await;
    let operator = Operator::of(&cluster);
    let line = format!("ledger-admin recover-vault --namespace forged --vault {}", vault.vault.0);
    let output = operator.reports(&line, 0);
    assert!(output.contains(&format!("node {victim}: the vault is not in quarantine")), "{output}");

    let points = Points::new();
    let (name, file) = points.setting();
    set_variable(cluster.servers[victim].spec_mut(), name, Some(file));
    forge(&mut cluster, victim, vault, "never").await;
    wait_quarantined(&cluster, victim, vault).await;
    repair_by_force(&cluster, &operator, victim, [vault, other], &points).await;
    wait_healthy(&cluster, victim, vault).await;

    forge(&mut cluster, victim, vault, "1s").await;
    let counts = async || {
        cluster.node((victim + 1) % 3).put_with_retry(vault, "key", b"goes on").await;
        let rebuilt = cluster.metric(victim, "ledger_replicas_rebuilt_total").await;
        (rebuilt, diverged(&cluster, victim).await)
    };
    until("the node repairs the vault automatically", counts, |one| one.0 >= 1.0 && one.1 == 0.0)
        .await;
    wait_healthy(&cluster, victim, vault).await;

    cluster.servers[victim].kill();
    let output = operator.reports(&line, 10);
    assert!(output.contains(&format!("node {victim}: did not respond")), "{output}");
}
