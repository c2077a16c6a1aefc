//! Purging of deleted vaults after their retention period. Only their rows are removed, on every node, even lagging
//! ones.

use std::collections::{BTreeMap, BTreeSet};

use ledger_shard::rows::{VAULT_FAMILIES, vault_range};
use ledger_shard::{StateView as _, StoreView, VaultRow, VaultStatus, query};
use ledger_types::{NamespaceId, VaultId};
use tokio::task::JoinSet;

use super::alike::assert_alike;
use super::deletion::{
    assert_cannot_be_recreated, delete_namespace, delete_vault, is_rejected, listed,
};
use super::harness::*;
use super::load::{Load, assert_held};
use super::recovery::{SHARD, SHORT_LOG, is_log_truncated_past, log_ends, wait_same_applied};

const RETENTION: &str = "LEDGER_DELETED_RETENTION";
const AWAY: usize = 2;
/// Number of writes to each vault: more than the state tree buffers before it flushes pages.
const WRITES: usize = 300;

/// Reads a vault's row, and its row counts by column family, from the store of a stopped server.
fn stored(server: &Server, vault: VaultRef) -> (VaultRow, BTreeMap<&'static str, usize>) {
    assert_eq!(server.process_id(), None, "the server must be stopped");
    let store = open_store(&server.spec().data_dir);
    let view = StoreView::pinned(&store);
    let (from, to) = vault_range(vault);
    let counts = VAULT_FAMILIES.map(|family| {
        let mut count = 0;
        let mut visit = |_: &[u8], _: &[u8]| {
            count += 1;
            true
        };
        view.scan(family, &from, &to, &mut visit).unwrap();
        (family.name(), count)
    });
    (query::stored_row(&view, vault).unwrap(), counts.into_iter().collect())
}

#[track_caller]
fn assert_rows_retained(server: &Server, vault: VaultRef, status: VaultStatus) {
    let (found, counts) = stored(server, vault);
    assert_eq!(found.status, status, "{vault}");
    assert!(counts.values().all(|count| *count > 0), "{vault}: {counts:?}");
}

#[track_caller]
fn assert_purged(server: &Server, vault: VaultRef) {
    let (row, counts) = stored(server, vault);
    assert_eq!(row.status, VaultStatus::Purged, "{vault}");
    assert!(counts.values().all(|count| *count == 0), "{vault}: {counts:?}");
}

/// Sets the retention of every node by a restart.
async fn restart_with(cluster: &mut Cluster, retention: &str, mut check: impl FnMut(&Server)) {
    for server in &mut cluster.servers {
        server.stop().await.unwrap();
        check(server);
        set_variable(server.spec_mut(), RETENTION, Some(retention));
    }
    cluster.resume_all().await;
}

/// Waits until the running nodes have purged this many vaults since they started.
async fn wait_purged(cluster: &Cluster, count: f64) {
    let purged = async || {
        let mut purged = 0.0;
        for (number, server) in cluster.servers.iter().enumerate() {
            if server.process_id().is_some() {
                purged += cluster.metric(number, "ledger_vaults_purged_total").await;
            }
        }
        purged
    };
    until("deleted vaults are purged", purged, |purged| *purged == count).await;
}

/// Waits until every node has applied the same entries of these shards; others may be hibernated.
async fn wait_shards_converged(cluster: &Cluster, shards: &BTreeSet<u64>) {
    eventually("these shards converge", || async {
        let mut applied: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        for node in cluster.nodes() {
            let reported = node.shards().await?;
            for shard in shards {
                applied.entry(*shard).or_default().insert(reported[shard].applied_index);
            }
        }
        let are_level = applied.values().all(|all| all.len() == 1);
        if are_level { Ok(()) } else { Err(format!("{applied:?}")) }
    })
    .await;
}

async fn wait_awaiting(cluster: &Cluster, count: f64) {
    for number in 0..cluster.servers.len() {
        cluster.wait_metric(number, "ledger_vaults_awaiting_purge", |now| now == count).await;
    }
}

async fn is_intact(node: &Node, vault: VaultRef) {
    let request = v1::CheckIntegrityRequest { full_check: true, ..about(vault) };
    let reply = node.admin().check_integrity(request).await.unwrap().into_inner();
    assert!(reply.healthy, "{reply:?}");
}

async fn fill(node: &Node, vaults: &[VaultRef]) {
    let mut filling = JoinSet::new();
    for &vault in vaults {
        let node = node.clone();
        filling.spawn(async move {
            for number in 0..WRITES {
                // Some keys are set again, so that there are superseded values.
                let key = format!("key{}", number % (WRITES - 10));
                node.put_with_retry(vault, &key, b"value").await;
            }
        });
    }
    filling.join_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_removes_deleted_vault_everywhere_after_retention() {
    let mut cluster = Cluster::start_with(3, &[SHORT_TICK, (RETENTION, "unlimited")]).await;
    let vaults = cluster.vaults("kept", 2).await;
    let (gone, stays, namespace) = (vaults[0], vaults[1], vaults[0].namespace);
    let ended = cluster.client().await.ensure_namespace("ended").await.unwrap();
    let own = |namespace: NamespaceId| VaultRef { namespace, vault: VaultId(0) };
    fill(&cluster.node(0), &[gone, stays, own(ended)]).await;
    let all = [gone, stays, own(ended), own(namespace)];
    cluster.level(&all).await;
    delete_vault(&cluster.node(1), gone).await.unwrap();
    delete_namespace(&cluster.node(2), ended).await.unwrap();
    wait_same_applied(&cluster).await;

    // With unlimited retention, a restart purges nothing.
    restart_with(&mut cluster, "unlimited", |server| {
        assert_rows_retained(server, gone, VaultStatus::Deleted);
        assert_rows_retained(server, own(ended), VaultStatus::Deleted);
    })
    .await;
    wait_awaiting(&cluster, 2.0).await;
    let mut shards = BTreeSet::new();
    restart_with(&mut cluster, "0s", |server| {
        assert_rows_retained(server, gone, VaultStatus::Deleted);
        shards.extend([gone, own(ended)].map(|vault| stored(server, vault).0.owner.0));
    })
    .await;
    // The purge must happen although no request wakes the shards, which have been hibernated since the restart.
    wait_purged(&cluster, 2.0).await;
    wait_shards_converged(&cluster, &shards).await;
    wait_awaiting(&cluster, 0.0).await;
    for node in cluster.nodes() {
        is_rejected(&node, gone, "VAULT_DELETED").await;
        is_rejected(&node, own(ended), "NAMESPACE_DELETED").await;
        assert_cannot_be_recreated(&node, gone, "VAULT_DELETED").await;
        // The restarted shards may still be electing their leaders.
        eventually("the deletion is idempotent", || delete_vault(&node, gone)).await;
        let all = [(1, v1::VaultStatus::Deleted), (2, v1::VaultStatus::Active)];
        assert_eq!(listed(&node, namespace, true).await, all);
        is_intact(&node, stays).await;
        node.put_with_retry(stays, "after", b"1").await;
    }
    assert_eq!(cluster.vaults("kept", 1).await, [VaultRef { namespace, vault: VaultId(3) }]);
    restart_with(&mut cluster, "0s", |server| {
        assert_purged(server, gone);
        assert_purged(server, own(ended));
        assert_rows_retained(server, stays, VaultStatus::Active);
        assert_eq!(stored(server, own(namespace)).0.status, VaultStatus::Active);
    })
    .await;
    for node in cluster.nodes() {
        is_rejected(&node, gone, "VAULT_DELETED").await;
        node.put_with_retry(stays, "once more", b"1").await;
        is_intact(&node, stays).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_reaches_lagging_node_by_log_and_by_snapshot() {
    let settings = [&SHORT_LOG[..], &[(RETENTION, "0s")]].concat();
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vaults = cluster.vaults("away", 3).await;
    let [by_log, by_snapshot, stays] = vaults[..] else { panic!("{vaults:?}") };
    let node = cluster.node(0);
    for &vault in &vaults {
        for number in 0..20 {
            node.put_with_retry(vault, &format!("key{number}"), b"value").await;
        }
    }
    cluster.level(&vaults).await;
    cluster.servers[AWAY].kill();
    eventually("the vault is deleted", || delete_vault(&node, by_log)).await;
    wait_purged(&cluster, 1.0).await;
    cluster.resume(AWAY).await;
    wait_same_applied(&cluster).await;
    assert_eq!(cluster.metric(AWAY, "ledger_snapshots_installed_total").await, 0.0, "by log");
    cluster.servers[AWAY].kill();
    assert_purged(&cluster.servers[AWAY], by_log);

    let ends = log_ends(&cluster.node(0)).await;
    eventually("the vault is deleted", || delete_vault(&node, by_snapshot)).await;
    wait_purged(&cluster, 2.0).await;
    let client = cluster.client().await;
    let mut load = Load::start(&client, &[stays], 2);
    while !is_log_truncated_past(&cluster, SHARD, &ends).await {
        load.wait_more(5).await;
    }
    cluster.resume(AWAY).await;
    load.wait_more(20).await;
    let acknowledged = load.finish().await;
    assert_alike(&cluster, &[stays]).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    wait_same_applied(&cluster).await;
    let installed = cluster.metric(AWAY, "ledger_snapshots_installed_total").await;
    assert!(installed >= 1.0, "expected a snapshot, but {installed} were installed");
    for node in cluster.nodes() {
        is_rejected(&node, by_log, "VAULT_DELETED").await;
        is_rejected(&node, by_snapshot, "VAULT_DELETED").await;
        is_intact(&node, stays).await;
    }
    for number in 0..3 {
        cluster.servers[number].stop().await.unwrap();
        assert_purged(&cluster.servers[number], by_log);
        assert_purged(&cluster.servers[number], by_snapshot);
        cluster.resume(number).await;
    }
    cluster.node(AWAY).put_with_retry(stays, "after", b"1").await;
}
