//! Replicas that are removed from a running node. The node deletes their data, and may later host the shard again.

use std::collections::BTreeSet;

use ledger_demo::replicas::wait_converged;
use ledger_meta::commands::SystemCommand;
use ledger_meta::commands::{ChangeReplicas, FinishChange, RemoveTombstones};
use ledger_meta::controllers::system_entry;
use ledger_proof::system_entity::{ShardEntity, SystemEntity as _, shard_key};
use ledger_proto::internal::commands_client::CommandsClient;
use ledger_proto::internal::{ProposeOutcome, ProposeRequest};
use ledger_shard::rows::{
    VAULT_FAMILIES, promise_key, raft_shard_range, shard_row_key, vault_range, vault_row_key,
};
use ledger_shard::{Family, StateView as _, StoreView};
use ledger_types::{NodeId, ReplicaId, ShardId};

use super::harness::*;
use super::load::{Load, assert_held};
use super::unknown_peers::{member_pass, probe};

/// The only data shard.
const SHARD: ShardId = ShardId(1);
/// A fail point makes the nodes accept unsolicited metadata commands, which stand in for an operator's.
const SETTINGS: [(&str, &str); 2] =
    [("LEDGER_TICK_INTERVAL", "20ms"), ("FAILPOINTS", "commands::is_due=return")];

/// Three nodes with a replica of every shard, and a fourth without any. Node `n` is the server at `n - 1`.
pub(super) async fn four_nodes(data_shards: &str) -> Cluster {
    let settings = [SETTINGS[0], SETTINGS[1], ("LEDGER_SHARDS", data_shards)];
    let mut cluster = Cluster::start_with(3, &settings).await;
    cluster.add("fourth", &settings).await;
    for (number, node) in cluster.nodes().iter().enumerate() {
        let own = node.status().await.unwrap().node.unwrap().node_id;
        assert_eq!(own, number as u64 + 1);
    }
    cluster
}

pub(super) async fn replica_on(cluster: &Cluster, shard: ShardId, node: u64) -> ReplicaId {
    let shards = cluster.node(node as usize - 1).shards().await.unwrap();
    ReplicaId(shards[&shard.0].incarnation)
}

async fn entity(cluster: &Cluster, shard: ShardId) -> Result<ShardEntity, String> {
    let entity = cluster.node(0).read(VaultRef::SYSTEM, &shard_key(shard)).await;
    Ok(ShardEntity::decode(&entity.map_err(|status| status.to_string())?.unwrap()).unwrap())
}

/// Proposes a command to the leader of `_system`, as a member.
async fn propose(cluster: &Cluster, command: &SystemCommand) -> Result<ProposeOutcome, String> {
    let status = cluster.node(0).status().await?;
    let leader = status.system.map(|system| system.leader_address).unwrap_or_default();
    if leader.is_empty() {
        return Err("`_system` has no leader".to_owned());
    }
    let store_id = probe(&leader).await.initial_member.unwrap().store_id;
    Ok(propose_as(cluster, store_id, &leader, command).await)
}

/// Proposes a command to the leader of `_system`, as the node with this store.
pub(super) async fn propose_as(
    cluster: &Cluster,
    store_id: Vec<u8>,
    leader: &str,
    command: &SystemCommand,
) -> ProposeOutcome {
    let request = ProposeRequest {
        cluster_id: probe(leader).await.cluster_id,
        group: ShardId::SYSTEM.0,
        command: system_entry(command),
        store_id,
    };
    let pass = member_pass(cluster, leader).await;
    let mut commands = CommandsClient::with_interceptor(Node::at(leader).channel, pass);
    commands.propose(request).await.unwrap().into_inner().outcome()
}

pub(super) async fn replace(cluster: &Cluster, shard: ShardId, old: ReplicaId, node: u64) {
    eventually("`_system` applies the command", || async {
        let epoch = entity(cluster, shard).await?.epoch;
        let (add, remove) = (vec![NodeId(node)], vec![old]);
        let command = ChangeReplicas { shard, epoch, add, remove };
        match propose(cluster, &SystemCommand::ChangeReplicas(command)).await? {
            ProposeOutcome::Applied => Ok(()),
            outcome => Err(format!("{outcome:?}")),
        }
    })
    .await;
}

/// Waits until exactly these nodes vote in the shard, and no other running node has a replica of it.
pub(super) async fn wait_placed(cluster: &Cluster, shard: ShardId, expected: [u64; 3]) {
    let expected = BTreeSet::from(expected);

    eventually("the shard is on the expected nodes", || async {
        for node in cluster.running() {
            let shards = node.shards().await?;
            let own = node.status().await?;
            let (own, status) = (own.node.unwrap().node_id, shards.get(&shard.0));
            let is_right = match expected.contains(&own) {
                true => status.is_some_and(|status| is_settled(status, &expected)),
                false => status.is_none(),
            };
            if !is_right {
                return Err(format!("node {own}: {status:?}"));
            }
        }
        Ok(())
    })
    .await;
}

/// Asserts that a stopped node has no rows of the shard or its vault, but still has those of `_system`.
fn assert_deleted(cluster: &Cluster, node: u64, vault: VaultRef) {
    let data_dir = &cluster.servers[node as usize - 1].spec().data_dir;
    let store = open_store(data_dir);
    let view = StoreView::live(&store);
    let rows = |family, (from, to): (Vec<u8>, Vec<u8>)| {
        let mut rows = 0;
        let count = &mut |_: &[u8], _: &[u8]| {
            rows += 1;
            true
        };
        view.scan(family, &from, &to, count).unwrap();
        rows
    };
    for family in VAULT_FAMILIES {
        assert_eq!(rows(family, vault_range(vault)), 0, "{family:?}");
    }
    assert_eq!(rows(Family::Raft, raft_shard_range(SHARD)), 0);
    for key in [shard_row_key(SHARD), vault_row_key(vault)] {
        assert_eq!(view.get(Family::Vaults, &key).unwrap(), None);
    }
    assert_eq!(store.meta(&promise_key(SHARD)).unwrap(), None);
    assert!(rows(Family::Raft, raft_shard_range(ShardId::SYSTEM)) > 0, "the other shard stays");
}

pub(super) async fn wait_destroyed(cluster: &Cluster, node: u64) {
    let name = "ledger_replicas_destroyed_total";
    cluster.wait_metric(node as usize - 1, name, |destroyed| destroyed > 0.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_replica_is_deleted_and_node_can_host_shard_again() {
    if !may_run_without_authorization() {
        return;
    }
    let mut cluster = four_nodes("1").await;
    let vault = cluster.vaults("returning", 1).await[0];
    wait_placed(&cluster, SHARD, [1, 2, 3]).await;
    let client = cluster.client().await;
    let mut load = Load::start(&client, &[vault], 2);
    load.wait_more(20).await;

    let moved = replica_on(&cluster, SHARD, 2).await;
    replace(&cluster, SHARD, moved, 4).await;
    wait_placed(&cluster, SHARD, [1, 3, 4]).await;
    wait_destroyed(&cluster, 2).await;
    load.wait_more(5).await;
    assert!(cluster.servers[1].stop().await.unwrap().success());
    assert_deleted(&cluster, 2, vault);
    cluster.resume(1).await;

    // While a node is down, replace its replica with one on the node that hosted the shard before.
    let away = replica_on(&cluster, SHARD, 3).await;
    cluster.servers[2].kill();
    replace(&cluster, SHARD, away, 2).await;
    wait_placed(&cluster, SHARD, [1, 2, 4]).await;
    load.wait_more(5).await;
    cluster.resume(2).await;
    wait_destroyed(&cluster, 3).await;
    wait_placed(&cluster, SHARD, [1, 2, 4]).await;
    let acknowledged = load.finish().await;

    // The node that hosts the shard again counts toward the quorum and has all data.
    cluster.servers[3].kill();
    cluster.node(0).put_with_retry(vault, "by-two", b"1").await;
    let back = cluster.node(1);
    let read = eventually("the node serves the shard again", || back.read(vault, "by-two")).await;
    assert_eq!(read.as_deref(), Some(&b"1"[..]));
    cluster.resume(3).await;
    let mut replicas = cluster.replicas();
    replicas.remove(2);
    wait_converged(&replicas, &[vault], WAIT_MAX).await.unwrap();
    assert_held(&replicas, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_change_in_progress_cannot_be_finished_by_forged_command() {
    if !may_run_without_authorization() {
        return;
    }
    let mut cluster = four_nodes("1").await;
    let old = replica_on(&cluster, SHARD, 2).await;
    // The new replica cannot get its state, so the old one is still needed.
    cluster.servers[3].kill();
    replace(&cluster, SHARD, old, 4).await;
    let changing = entity(&cluster, SHARD).await.unwrap();
    assert!(changing.is_changing());
    let finish = FinishChange { shard: SHARD, epoch: changing.epoch };
    let forged = propose(&cluster, &SystemCommand::FinishChange(finish)).await;
    assert_eq!(forged, Ok(ProposeOutcome::Retry));
    let removed = RemoveTombstones { node: NodeId(2), replicas: vec![(SHARD, old)] };
    let forged = propose(&cluster, &SystemCommand::RemoveTombstones(removed)).await;
    assert_eq!(forged, Ok(ProposeOutcome::Retry), "the replica still exists");
    assert_eq!(entity(&cluster, SHARD).await, Ok(changing));

    cluster.resume(3).await;
    wait_placed(&cluster, SHARD, [1, 3, 4]).await;
}
