//! Vault moves to a shard on other nodes while clients write, including cancellation, restart, and loss of the
//! `_system` leader during the move.

use ledger_client::VaultMove;
use ledger_types::ShardId;
use serde_json::json;

use super::command_line::Tool;
use super::elastic_nodes::{SPEED, assert_writes_survived, placed};
use super::elastic_vaults::{PAUSE_MAX_MS, audit};
use super::harness::*;
use super::load::{Announcements, Load};

async fn shards(client: &Client) -> Result<Vec<v1::OperatedShard>, String> {
    let mut shards = client.list_shards().await.map_err(|error| error.to_string())?;
    shards.retain(|shard| shard.shard != 0);
    Ok(shards)
}

/// Returns the vault's shard, a shard on different nodes, and a third shard.
async fn route(client: &Client, vault: VaultRef) -> [ShardId; 3] {
    let shards = eventually("the shards are listed", || shards(client)).await;
    let mut owner = None;
    for shard in &shards {
        if client.shard_vaults(ShardId(shard.shard)).await.unwrap().contains(&vault) {
            owner = Some(shard);
        }
    }
    let owner = owner.expect("each vault has a shard");
    let is_far =
        |shard: &&v1::OperatedShard| shard.nodes.iter().any(|node| !owner.nodes.contains(node));
    let target = shards.iter().find(is_far).expect("five nodes have more than one shard");
    let third = shards.iter().find(|one| ![owner.shard, target.shard].contains(&one.shard));
    [owner, target, third.unwrap()].map(|shard| ShardId(shard.shard))
}

/// Requests a move, retrying until the nodes have sent their first reports.
async fn query(client: &Client, vault: VaultRef, target: ShardId, dry_run: bool) -> VaultMove {
    let request = async || client.move_vaults(&[vault], target, dry_run, Some(PAUSE_MAX_MS)).await;
    eventually("the move request succeeds", request).await
}

/// Waits until a vault is on `target` and the move has no steps left.
async fn wait_moved(client: &Client, vault: VaultRef, target: ShardId) {
    placed("the vault arrives", || async {
        let moved = client.move_vaults(&[vault], target, false, Some(PAUSE_MAX_MS)).await;
        let moved = moved.map_err(|error| error.to_string())?;
        let is_there = moved.steps.is_empty() && moved.blocker.is_none();
        if is_there && moved.shard == target { Ok(()) } else { Err(format!("{moved:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relocation_survives_loss_of_system_leader() {
    let mut cluster = Cluster::start_with(5, &[SPEED, ("LEDGER_SHARDS", "3")]).await;
    let vaults = cluster.vaults("far", 2).await;
    let (client, vault) = (cluster.client().await, vaults[0]);
    let [source, target, third] = route(&client, vault).await;
    let mut announced = Announcements::of(&client, vault);
    let mut load = Load::start(&client, &vaults, 1);

    let tool = Tool::of(&cluster);
    let line = format!("vault move {vault} --shard {target} --pause-max {PAUSE_MAX_MS}");
    let planned = query(&client, vault, target, true).await;
    assert_eq!((planned.shard, planned.steps.len()), (source, 4), "{planned:?}");
    let output = tool.reports(&format!("{line} --dry-run"));
    assert!(output.contains(&planned.steps[0]) && output.contains(&planned.steps[3]), "{output}");
    let moved = tool.json(&format!("{line} --wait"));
    assert_eq!((&moved["shard"], &moved["steps"]), (&json!(target.0), &json!([])));
    load.wait_more(5).await;

    // Move the vault back, and kill the leader of `_system` once the vault has left its shard.
    let begun = query(&client, vault, source, false).await;
    assert!(!begun.steps.is_empty(), "{begun:?}");
    let rejected =
        query(&client, vault, third, false).await.blocker.expect("a move is in progress");
    assert!(rejected.contains("is moving to another shard"), "{rejected}");
    let listed = shards(&client).await.unwrap();
    assert!(listed.iter().any(|shard| shard.brings_vaults_to == source.0), "{listed:?}");
    placed("the vault leaves its shard", || async {
        let seen = client.move_vaults(&[vault], source, true, Some(PAUSE_MAX_MS)).await;
        let seen = seen.map_err(|error| error.to_string())?;
        if seen.steps.len() < 4 { Ok(()) } else { Err(format!("{seen:?}")) }
    })
    .await;
    let victim = cluster.leader(0).await;
    cluster.servers[victim].kill();
    load.wait_more(5).await;
    cluster.resume(victim).await;
    wait_moved(&client, vault, source).await;
    load.wait_more(5).await;

    let acknowledged = load.finish().await;
    assert_writes_survived(&cluster, acknowledged).await;
    let left: Vec<u64> = shards(&client).await.unwrap().iter().map(|shard| shard.shard).collect();
    assert_eq!(left, [1, 2, 3], "the transit shards are removed");
    let holders = cluster.replicas();
    let tip = eventually("a node has the vault", || async {
        for replica in &holders {
            if let Ok(tip) = replica.tip(vault).await {
                return Ok(tip.height);
            }
        }
        Err("none")
    });
    announced.assert_each_once(tip.await).await;
    vaults.iter().for_each(|vault| audit(&tool, *vault));
}

#[tokio::test(flavor = "multi_thread")]
async fn relocation_can_be_cancelled_and_needs_all_target_nodes() {
    let settings = [SPEED, ("LEDGER_SHARDS", "3"), ("LEDGER_REPLICATION_FACTOR", "1")];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let vault = cluster.vaults("near", 1).await[0];
    let client = cluster.client().await;
    let [source, target, _] = route(&client, vault).await;
    let begun = query(&client, vault, target, false).await;
    assert_eq!(begun.steps.len(), 4, "{begun:?}");
    // The vault may already have left its shard, so look up the current one before cancelling.
    let stays = placed("the move is stopped", || async {
        let shard = client.move_vaults(&[vault], target, true, Some(PAUSE_MAX_MS)).await;
        let shard = shard.map_err(|error| error.to_string())?.shard;
        let stopped = client.move_vaults(&[vault], shard, false, Some(PAUSE_MAX_MS)).await;
        let stopped = stopped.map_err(|error| error.to_string())?;
        if stopped.blocker.is_none() { Ok(shard) } else { Err(format!("{stopped:?}")) }
    })
    .await;
    assert!(client.shard_vaults(stays).await.unwrap().contains(&vault));
    let count = if [source, target].contains(&stays) { 3 } else { 4 };
    eventually("only a shard with the vault stays", async || {
        let found = shards(&client).await?.len();
        if found == count { Ok(()) } else { Err(format!("{found} shards, not {count}")) }
    })
    .await;

    let [_, target, _] = route(&client, vault).await;
    let listed = shards(&client).await.unwrap();
    let name = &listed.iter().find(|shard| shard.shard == target.0).unwrap().nodes[0];
    let victim = cluster.servers.iter().position(|server| server.spec().name == *name).unwrap();
    cluster.servers[victim].kill();
    placed("the move is rejected", || async {
        match client.move_vaults(&[vault], target, true, Some(PAUSE_MAX_MS)).await {
            Err(error) if error.to_string().contains("cannot take replicas now") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    cluster.resume(victim).await;
    wait_moved(&client, vault, target).await;
}
