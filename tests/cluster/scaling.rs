//! Scaling as operators do it: adding nodes to a cluster that has just changed, stopping nodes without decommissioning
//! them, and decommissioning nodes that are already gone.

use std::collections::BTreeSet;

use ledger::test_hooks::PLANNER_SPEED_VARIABLE;

use super::command_line::Tool;
use super::elastic_nodes::{
    MOVES_TIME_MAX, SPEED, assert_writes_survived, decommission, nodes, placed, wait_shards,
    wait_three_voters,
};
use super::harness::*;
use super::load::Load;

/// A timeout that no test outlasts, so that replicas are replaced only for other reasons.
const NEVER_LOST: (&str, &str) = ("LEDGER_NODE_LOST_TIMEOUT", "24h");
const FEW_SHARDS: (&str, &str) = ("LEDGER_SHARDS", "4");

/// Waits until the planner has nothing left to do or to wait for.
async fn wait_converged(client: &Client) {
    placed("placement has converged", || async {
        let listed = client.list_nodes(false).await.map_err(|error| error.to_string())?;
        let is_used = listed.nodes.iter().all(|node| node.replicas > 0);
        if is_used && listed.waits.is_empty() { Ok(()) } else { Err(format!("{listed:?}")) }
    })
    .await;
}

/// Waits until a command prints a wait that has a remaining time and contains `words`.
async fn wait_shown(tool: &Tool, line: &str, words: &str) {
    placed(words, || async {
        // `cluster-status` exits with an error while a node is down.
        let output = String::from_utf8(tool.command(line).output().unwrap().stdout).unwrap();
        let is_wait = |line: &str| line.starts_with("placement waits ") && line.contains(words);
        if output.lines().any(is_wait) { Ok(()) } else { Err(output) }
    })
    .await;
}

/// The shards that have a voter on the node.
async fn shards_on(client: &Client, name: &str) -> BTreeSet<u64> {
    let shards = eventually("shards are listed", || client.list_shards()).await;
    let own = shards.iter().filter(|shard| shard.nodes.iter().any(|node| node == name));
    own.map(|shard| shard.shard).collect()
}

async fn stop(server: &mut Server) {
    server.terminate().unwrap();
    assert!(server.wait_exit(MOVES_TIME_MAX).await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_after_scale_down_replaces_absent_nodes() {
    let settings = [SPEED, NEVER_LOST, FEW_SHARDS, ("LEDGER_SHUTDOWN_DRAIN_TIMEOUT", "600s")];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let (client, tool) = (cluster.client().await, Tool::of(&cluster));
    let vaults = cluster.vaults("shrunk", 4).await;
    for name in ["3", "4"] {
        cluster.add(name, &settings).await;
    }
    wait_converged(&client).await;
    assert!(shards_on(&client, "4").await.contains(&0), "`_system` has five voters");
    let mut load = Load::start(&client, &vaults, 1);
    load.wait_more(5).await;

    for mut surplus in cluster.servers.split_off(3) {
        stop(&mut surplus).await;
    }
    for line in ["node list", "cluster-status"] {
        wait_shown(&tool, line, "node 4 was shut down").await;
    }
    let before = shards_on(&client, "1").await;
    stop(&mut cluster.servers[1]).await;
    let after = shards_on(&client, "1").await;
    assert!(after.is_superset(&before), "the live node lost replicas: {before:?}, {after:?}");
    cluster.resume(1).await;

    decommission(&tool, "3 4").await;
    wait_three_voters(&client, &["3", "4"]).await;
    load.wait_more(5).await;
    assert_writes_survived(&cluster, load.finish().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_gets_replicas_after_recent_changes_and_election() {
    // At this speed, a cooldown of ten minutes would exceed the test's timeout.
    let settings = [(PLANNER_SPEED_VARIABLE, "2"), FEW_SHARDS];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let (client, tool) = (cluster.client().await, Tool::of(&cluster));
    for factor in [1, 3] {
        let line = format!("cluster set replication-factor {factor}");
        placed("the factor is set", || async { tool.tries(&line) }).await;
        let is_changed =
            |shard: &v1::OperatedShard| shard.shard == 0 || shard.nodes.len() == factor;
        wait_shards(&client, "every data shard has changed", is_changed).await;
    }
    let leader = cluster.leader(0).await;
    stop(&mut cluster.servers[leader]).await;
    cluster.resume(leader).await;

    cluster.add("3", &settings).await;
    wait_shown(&tool, "node list", "node 3 is warming up").await;
    wait_shards(&client, "no change is in progress", |_| true).await;
    placed("the new node has replicas", || async {
        let shards = shards_on(&client, "3").await;
        if shards.len() >= 2 { Ok(()) } else { Err(format!("{shards:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_and_decommission_of_dead_node_do_not_wait_for_its_data() {
    let settings = [SPEED, NEVER_LOST, FEW_SHARDS];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let (client, tool) = (cluster.client().await, Tool::of(&cluster));
    cluster.add("3", &settings).await;
    wait_converged(&client).await;
    cluster.servers[3].kill();
    wait_shown(&tool, "node list", "node 3 is unresponsive").await;

    placed("the node is drained", || async { tool.tries("node drain 3 --wait") }).await;
    wait_three_voters(&client, &["3"]).await;
    let dead = eventually("nodes are listed", || nodes(&client)).await.remove(3);
    assert!(dead.replicas == 0 && dead.replicas_leaving > 0, "{dead:?}");
    let output = decommission(&tool, "3").await;
    assert!(!output.contains("replicas left"), "{output}");
    assert_eq!(eventually("nodes are listed", || nodes(&client)).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn last_contact_of_node_without_replicas_stays_recent() {
    // With one data shard, no move improves the balance, so the new node exchanges no Raft messages.
    let settings = [SPEED, ("LEDGER_SHARDS", "1")];
    let mut cluster = Cluster::start_with(3, &settings).await;
    cluster.add("3", &settings).await;
    let joined = Instant::now();
    eventually("the last contact is later than the join", || async {
        let since_join = joined.elapsed().as_secs();
        let known = cluster.node(0).status().await?.nodes;
        let node = known.iter().find(|node| node.name == "3").ok_or("it is not listed")?;
        if node.silent_seconds + 5 < since_join { Ok(()) } else { Err(format!("{node:?}")) }
    })
    .await;
}
