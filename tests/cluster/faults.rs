//! Acknowledged writes survive crashes, and replicas stay identical.

use std::collections::{BTreeMap, BTreeSet};

use ledger_client::Tip;
use ledger_demo::replicas::{Replica, wait_converged};

use super::alike::assert_same_contents;
use super::harness::*;
use super::load::{Load, assert_held};

const VAULTS: usize = 6;
const WRITERS_PER_VAULT: usize = 2;

/// Waits until the restarted replica `behind` has applied everything that `ahead` had applied when `behind` rejoined.
async fn wait_caught_up(behind: &Replica, ahead: &Replica, vaults: &[VaultRef]) {
    for &vault in vaults {
        let target = ahead.tip(vault).await.unwrap().height;
        wait_block(behind, vault, target).await;
    }
}

/// Asserts that all nodes have the same content in every vault, including both kinds of rows.
async fn assert_alike(replicas: &[Replica], tips: &BTreeMap<VaultRef, Tip>) {
    assert_same_contents(replicas, tips).await;
    for &vault in tips.keys() {
        assert!(!replicas[0].entities(vault, "").await.unwrap().is_empty());
        assert!(!replicas[0].relationships(vault).await.unwrap().is_empty());
    }
}

/// A vault's signed checkpoint of all blocks up to `tip`: its text, and the names of the cosigning nodes.
async fn checkpoint(
    cluster: &Cluster,
    query: usize,
    vault: VaultRef,
    tip: Tip,
) -> (String, Vec<String>) {
    let size = tip.height + 1;
    let request = v1::GetCheckpointRequest { min_size: Some(size), fresh: true, ..about(vault) };
    let reply = eventually("the vault's leader signs", || async {
        cluster.node(query).ledger().get_checkpoint(request).await
    })
    .await
    .into_inner();
    assert_eq!(reply.size, size, "vault {vault}");
    let note = String::from_utf8(reply.note).unwrap();
    let (text, signatures) = note.split_once("\n\n").expect("a note has signatures");
    let origin = format!("/ns/{}/vault/{}/0", vault.namespace, vault.vault);
    assert!(text.lines().next().is_some_and(|line| line.ends_with(&origin)), "{note}");
    let names = signatures.lines().filter_map(|line| line.split(' ').nth(1));
    let cosigners = names.filter(|name| name.contains("/node/")).map(str::to_owned).collect();
    (text.to_owned(), cosigners)
}

/// A client's last sequence number, as the vault's leader returns it.
async fn sequence(cluster: &Cluster, query: usize, vault: VaultRef, client: &str) -> u64 {
    let request = v1::GetClientStateRequest { client_id: client_id(client), ..about(vault) };
    let reply = eventually("the vault's leader responds", || async {
        cluster.node(query).reads().get_client_state(request.clone()).await
    });
    reply.await.into_inner().last_committed_sequence
}

/// Asserts that every node signs the same block log and has the same sequence number of the client once it leads. Each
/// node is killed in turn, so that every vault changes its leader.
async fn assert_leaders_agree(
    cluster: &mut Cluster,
    tips: &BTreeMap<VaultRef, Tip>,
    client_id: &str,
) {
    let mut output: BTreeMap<VaultRef, (String, u64)> = BTreeMap::new();
    let mut signers: BTreeMap<VaultRef, BTreeSet<String>> = BTreeMap::new();
    for victim in 0..cluster.servers.len() {
        cluster.servers[victim].kill();
        for (&vault, &tip) in tips {
            let query = (victim + 1) % cluster.servers.len();
            let (text, cosigners) = checkpoint(cluster, query, vault, tip).await;
            assert!(!cosigners.is_empty(), "no node cosigned {text}");
            signers.entry(vault).or_default().extend(cosigners);
            let counted = sequence(cluster, query, vault, client_id).await;
            assert!(counted > 0, "vault {vault} has forgotten its client");
            let found = (text, counted);
            assert_eq!(output.entry(vault).or_insert(found.clone()), &found, "vault {vault}");
        }
        cluster.resume(victim).await;
    }
    for (vault, names) in signers {
        assert!(names.len() >= 2, "vault {vault} was signed by {names:?} alone");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_kill_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start_with(3, &[SHORT_TICK]).await;
    let vaults = cluster.vaults("kills", VAULTS).await;
    let client = cluster.client().await;
    let replicas = cluster.replicas();
    let mut load = Load::start(&client, &vaults, WRITERS_PER_VAULT);
    for victim in 0..3 {
        load.wait_more(20).await;
        cluster.servers[victim].kill();
        load.wait_more(20).await;
        cluster.resume(victim).await;
        wait_caught_up(&replicas[victim], &replicas[(victim + 1) % 3], &vaults).await;
    }
    let acknowledged = load.finish().await;
    let tips = wait_converged(&replicas, &vaults, WAIT_MAX).await.unwrap();
    assert_held(&replicas, &acknowledged).await;
    assert_alike(&replicas, &tips).await;
    assert_leaders_agree(&mut cluster, &tips, client.client_id()).await;
    cluster.assert_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_cluster_restart_and_crash_lose_no_acknowledged_write() {
    let mut cluster = Cluster::start_with(3, &[SHORT_TICK]).await;
    let vaults = cluster.vaults("restart", VAULTS).await;
    let client = cluster.client().await;
    let mut load = Load::start(&client, &vaults, WRITERS_PER_VAULT);
    load.wait_more(50).await;
    let mut acknowledged = load.finish().await;

    for server in &mut cluster.servers {
        let status = server.stop().await.unwrap();
        assert!(status.success(), "{status}: {}", server.log_tail());
    }
    cluster.resume_all().await;
    let replicas = cluster.replicas();
    wait_converged(&replicas, &vaults, WAIT_MAX).await.unwrap();
    assert_held(&replicas, &acknowledged).await;

    // The writers of a second run use the same keys, so they overwrite the earlier values.
    let mut load = Load::start(&client, &vaults, WRITERS_PER_VAULT);
    load.wait_more(60).await;
    cluster.kill_all();
    cluster.resume_all().await;
    load.wait_more(20).await;
    for (vault, written) in load.finish().await {
        acknowledged.entry(vault).or_default().extend(written);
    }
    let tips = wait_converged(&replicas, &vaults, WAIT_MAX).await.unwrap();
    assert_held(&replicas, &acknowledged).await;
    assert_alike(&replicas, &tips).await;
}
