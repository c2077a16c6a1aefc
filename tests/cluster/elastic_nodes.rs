//! Adding and removing nodes while the cluster serves. New nodes receive replicas and leaders, and removed nodes leave
//! no state behind.

use std::future::Future;

use ledger::test_hooks::PLANNER_SPEED_VARIABLE;
use ledger_client::{TrustSource, VerifiedOptions};
use ledger_demo::replicas::wait_converged;
use ledger_types::StateKey;
use serde_json::Value;

use super::command_line::Tool;
use super::elastic_vaults::{PAUSE_MAX_MS, move_to, siblings};
use super::harness::*;
use super::load::{AcknowledgedWrites, Load, assert_held};
use super::points::Points;
use super::proofs::verifying;

/// Runs the planner's clock 15 times faster: nodes report three times a second, and a new node warms up in two seconds.
pub(super) const SPEED: (&str, &str) = (PLANNER_SPEED_VARIABLE, "15");
/// Timeout for changing the replicas of many shards in sequence.
pub(super) const MOVES_TIME_MAX: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Like `eventually`, with a longer timeout for replica placement.
pub(super) async fn placed<T, F>(what: &str, mut query: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, String>>,
{
    let begun = Instant::now();
    loop {
        match query().await {
            Ok(reply) => return reply,
            Err(error) => assert!(begun.elapsed() < MOVES_TIME_MAX, "{what}: {error}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn nodes(client: &Client) -> Result<Vec<v1::OperatedNode>, String> {
    Ok(client.list_nodes(false).await.map_err(|error| error.to_string())?.nodes)
}

/// Waits until each shard has three voters, none of them on `without`, and no replica change is in progress.
pub(super) async fn wait_three_voters(client: &Client, without: &[&str]) {
    wait_shards(client, "each shard has three voters", |shard| {
        shard.nodes.len() == 3 && !shard.nodes.iter().any(|node| without.contains(&node.as_str()))
    })
    .await;
}

/// Waits until each shard satisfies `is_right` and no replica change is in progress.
pub(super) async fn wait_shards(
    client: &Client,
    what: &str,
    is_right: impl Fn(&v1::OperatedShard) -> bool,
) {
    placed(what, || async {
        let shards = client.list_shards().await.map_err(|error| error.to_string())?;
        let is_whole = |shard: &v1::OperatedShard| {
            shard.adding.is_empty() && shard.removing.is_empty() && is_right(shard)
        };
        let open: Vec<&v1::OperatedShard> = shards.iter().filter(|one| !is_whole(one)).collect();
        if open.is_empty() { Ok(()) } else { Err(format!("{open:?}")) }
    })
    .await;
}

/// Decommissions nodes and returns the command's output. Retries, because the request is rejected while a node that it
/// depends on is late with its report.
pub(super) async fn decommission(tool: &Tool, names: &str) -> String {
    let line = format!("node decommission {names} --yes --wait");
    placed("the nodes are decommissioned", || async { tool.tries(&line) }).await
}

/// Raises the replication factor from three to five and lowers it again.
async fn change_factor(tool: &Tool, client: &Client) {
    placed("five replicas are possible", || async {
        let plan = tool.try_json("cluster set replication-factor 5 --dry-run")?;
        if plan["moves_count"].as_u64() > Some(0) { Ok(()) } else { Err(plan.to_string()) }
    })
    .await;
    for factor in [5, 3] {
        tool.json(&format!("cluster set replication-factor {factor}"));
        // `_system` is exempt: it grows its voter set with the number of nodes, once they have been members for long
        // enough.
        let is_right = |shard: &v1::OperatedShard| shard.shard == 0 || shard.nodes.len() == factor;
        wait_shards(client, "data shards have the new number of voters", is_right).await;
    }
}

/// Waits until three replicas of each vault have converged, wherever they are, and asserts that they have its writes.
pub(super) async fn assert_writes_survived(cluster: &Cluster, acknowledged: AcknowledgedWrites) {
    for (vault, written) in acknowledged {
        let holders = eventually("three nodes have the vault", || async {
            let mut holders = Vec::new();
            for replica in cluster.replicas() {
                if replica.tip(vault).await.is_ok() {
                    holders.push(replica);
                }
            }
            if holders.len() == 3 { Ok(holders) } else { Err(holders.len()) }
        })
        .await;
        wait_converged(&holders, &[vault], WAIT_MAX).await.unwrap();
        assert_held(&holders, &AcknowledgedWrites::from([(vault, written)])).await;
    }
}

/// A verifying client that starts from the initial trust bundle.
async fn verifier(cluster: &Cluster, bundle: &std::path::Path) -> Client {
    let (trust, directory) = (TrustSource::File(bundle.to_owned()), cluster.directory("verifier"));
    Client::connect(verifying(cluster.addresses(), trust, &directory)).await.unwrap()
}

async fn assert_verified(client: &Client, vault: VaultRef) {
    let keys = [StateKey::entity("kept")];
    let reply = client.verified_get(vault, &keys, VerifiedOptions::default()).await;
    reply.unwrap_or_else(|error| panic!("failed to verify the first write: {error}"));
}

async fn replace_initial_members(cluster: &mut Cluster) {
    for newcomer in ["4", "5"] {
        cluster.add(newcomer, &[SPEED]).await;
    }
    let client = cluster.client().await;
    let tool = Tool::of(cluster);
    decommission(&tool, "1 2").await;
    for mut initial_member in cluster.servers.drain(..2) {
        assert!(initial_member.wait_exit(WAIT_MAX).await.unwrap().success());
    }
    wait_three_voters(&client, &["1", "2"]).await;
}

/// Pauses snapshot transfers to a node, and waits until `shard list` shows the progress of one.
async fn hold_copies(tool: &Tool, points: &Points, name: &str) {
    points.set("snapshot::fetch_chunk=pause\n").await;
    placed("a copy is shown", || async {
        let shards = tool.try_json("shard list")?;
        let listed = shards.as_array().unwrap().iter();
        let mut copies = listed.flat_map(|shard| shard["copies"].as_array().unwrap());
        let is_shown = |copy: &Value| copy["node"] == name && copy["bytes"].as_u64() > Some(0);
        if copies.any(is_shown) { Ok(()) } else { Err(shards.to_string()) }
    })
    .await;
}

/// A node that is lost while it receives its first replicas can be removed, although no other node can take them.
async fn lose_joining_node(cluster: &mut Cluster, client: &Client, lost: (&str, &str)) {
    let (tool, points) = (Tool::of(cluster), Points::new());
    cluster.add("9", &[SPEED, lost, points.setting()]).await;
    hold_copies(&tool, &points, "9").await;
    drop(cluster.servers.pop());
    placed("it may be removed", || async { tool.try_json("node decommission 9 --yes") }).await;
    wait_three_voters(client, &["9"]).await;
    placed("it is removed", || async {
        let nodes = nodes(client).await?;
        if nodes.len() == 3 { Ok(()) } else { Err(format!("{nodes:?}")) }
    })
    .await;
}

/// Kills the third node permanently during a vault move, after the source shard has released the vault and before the
/// target has adopted it. A replacement node has joined by then.
async fn lose_node_during_vault_move(
    cluster: &mut Cluster,
    client: &Client,
    points: &Points,
    vault: VaultRef,
    lost: (&str, &str),
) {
    points.set("handover::decided=pause").await;
    let [_, target] = siblings(client, vault).await;
    let vaults = [vault];
    let losing = async {
        eventually("the move is decided", || async {
            let found = client.shard_vaults(target).await.map_err(|error| error.to_string())?;
            if found == vaults {
                return Ok(());
            }
            let dry_run = client.move_vaults(&vaults, target, true, Some(PAUSE_MAX_MS)).await;
            Err(format!("shard {target} has {found:?}; dry run: {dry_run:?}"))
        })
        .await;
        cluster.add("3", &[SPEED, lost]).await;
        cluster.servers[2].kill();
        points.set("").await;
    };
    tokio::join!(move_to(client, &vaults, target), losing);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_get_replicas_and_replace_all_initial_members() {
    let mut cluster = Cluster::start_with(3, &[SPEED]).await;
    let client = cluster.client().await;
    let vaults = cluster.vaults("growing", 4).await;
    cluster.node(0).put_with_retry(vaults[0], "kept", b"1").await;
    let tool = Tool::of(&cluster);
    let first_bundle = tool.folder.join("first.json");
    tool.json("--trust-on-first-use trust export first.json");
    let mut load = Load::start(&client, &vaults, 1);

    let points = Points::new();
    cluster.add("3", &[SPEED, points.setting()]).await;
    hold_copies(&tool, &points, "3").await;
    points.set("").await;
    placed("the fourth node has replicas and leaders", || async {
        let nodes = nodes(&client).await?;
        let fourth = nodes.iter().find(|node| node.name == "3").ok_or("it is not listed")?;
        let is_used = fourth.replicas >= 5 && fourth.leaders >= 1;
        if is_used { Ok(()) } else { Err(format!("{nodes:?}")) }
    })
    .await;
    wait_three_voters(&client, &[]).await;
    load.wait_more(5).await;

    let tool = Tool::of(&cluster);
    let plan = tool.json("node decommission 0 --dry-run");
    assert!(plan["moves"].as_array().is_some_and(|moves| !moves.is_empty()), "{plan}");
    decommission(&tool, "0").await;
    assert!(cluster.servers[0].wait_exit(WAIT_MAX).await.unwrap().success());
    wait_three_voters(&client, &["0"]).await;
    load.wait_more(5).await;
    cluster.servers.remove(0);
    let acknowledged = load.finish().await;

    // Afterwards, none of the signers in the initial trust bundle is left.
    replace_initial_members(&mut cluster).await;
    assert_writes_survived(&cluster, acknowledged).await;
    assert_verified(&verifier(&cluster, &first_bundle).await, vaults[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn decommissioned_nodes_rejoin_with_old_data_directories() {
    let mut cluster = Cluster::start_with(3, &[SPEED, ("LEDGER_SHARDS", "4")]).await;
    let client = cluster.client().await;
    let vaults = cluster.vaults("scaled", 2).await;
    let mut load = Load::start(&client, &vaults, 1);
    let tool = Tool::of(&cluster);
    for name in ["3", "4"] {
        cluster.add(name, &[SPEED]).await;
    }
    let both_are_used = || async {
        let nodes = nodes(&client).await?;
        let used = nodes.iter().filter(|node| node.replicas >= 1).count();
        if used == 5 { Ok(nodes) } else { Err(format!("{nodes:?}")) }
    };
    let before = placed("both new nodes have replicas", both_are_used).await;
    assert_eq!(before.iter().map(|node| node.node_id).max(), Some(5));
    load.wait_more(5).await;

    decommission(&tool, "3 4").await;
    for server in &mut cluster.servers[3..] {
        assert!(server.wait_exit(WAIT_MAX).await.unwrap().success());
    }
    wait_three_voters(&client, &["3", "4"]).await;
    let names: Vec<String> =
        nodes(&client).await.unwrap().into_iter().map(|node| node.name).collect();
    assert_eq!(names, ["0", "1", "2"]);

    for server in &mut cluster.servers[3..] {
        server.resume().unwrap();
        server.wait_ready(READY_TIMEOUT).await.unwrap();
    }
    change_factor(&tool, &client).await;
    let after = placed("they have replicas again", both_are_used).await;
    assert!(after[3..].iter().all(|node| node.node_id > 5), "they are new nodes: {after:?}");
    load.wait_more(5).await;
    assert_writes_survived(&cluster, load.finish().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_of_several_nodes_waits_until_shards_keep_quorum() {
    let lost = ("LEDGER_NODE_LOST_TIMEOUT", "150s");
    let settings = [SPEED, lost, ("LEDGER_SHARDS", "4"), ("LEDGER_SHUTDOWN_DRAIN_TIMEOUT", "600s")];
    let mut cluster = Cluster::start_with(3, &settings).await;
    for name in ["3", "4"] {
        cluster.add(name, &settings).await;
    }
    let client = cluster.client().await;
    let vaults = cluster.vaults("ended", 4).await;
    let tool = Tool::of(&cluster);
    // Put two of the three replicas of each shard on the last two nodes.
    placed("the new nodes can take the replicas", || async {
        tool.try_json("node drain 1 2 --wait")
    })
    .await;
    wait_three_voters(&client, &["1", "2"]).await;
    tool.json("node drain 1 2 --off");

    let mut load = Load::start(&client, &vaults, 1);
    load.wait_more(5).await;
    for server in &cluster.servers[3..] {
        server.terminate().unwrap();
    }
    for server in &mut cluster.servers[3..] {
        assert!(server.wait_exit(MOVES_TIME_MAX).await.unwrap().success());
    }
    load.wait_more(5).await;
    load.finish().await;
    // Both nodes announced their shutdown, so their remaining replicas are replaced without an operator.
    wait_three_voters(&client, &["3", "4"]).await;

    // If all nodes are stopping, none of them waits.
    for server in &cluster.servers[..3] {
        server.terminate().unwrap();
    }
    for server in &mut cluster.servers[..3] {
        assert!(server.wait_exit(WAIT_MAX).await.unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_node_replicas_are_replaced() {
    let (lost, points) = (("LEDGER_NODE_LOST_TIMEOUT", "150s"), Points::new());
    let settings = [SPEED, lost, ("LEDGER_SHARDS", "4"), points.setting()];
    let mut cluster = Cluster::start_with(3, &settings).await;
    let client = cluster.client().await;
    let vaults = cluster.vaults("repaired", 2).await;
    let mut load = Load::start(&client, &vaults, 1);
    lose_joining_node(&mut cluster, &client, lost).await;
    load.wait_more(5).await;
    Box::pin(lose_node_during_vault_move(&mut cluster, &client, &points, vaults[0], lost)).await;
    load.wait_more(5).await;
    wait_three_voters(&client, &["2"]).await;
    let dead = nodes(&client).await.unwrap().into_iter().find(|node| node.name == "2").unwrap();
    assert_eq!((dead.membership(), dead.replicas), (v1::NodeMembership::Active, 0));
    load.wait_more(5).await;
    let mut acknowledged = load.finish().await;
    assert_writes_survived(&cluster, acknowledged.clone()).await;

    // The node returns as a member without replicas.
    cluster.resume(2).await;
    placed("its old copies are destroyed", || async {
        let nodes = nodes(&client).await?;
        let back = nodes.iter().find(|node| node.name == "2").ok_or("it is not listed")?;
        if back.replicas_leaving == 0 { Ok(()) } else { Err(format!("{back:?}")) }
    })
    .await;
    // The data that the source shard released on that node is retained for another ten minutes.
    acknowledged.remove(&vaults[0]);
    assert_writes_survived(&cluster, acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn impossible_cluster_changes_are_rejected_with_reason() {
    let cluster = Cluster::start_with(3, &[SPEED]).await;
    let tool = Tool::of(&cluster);
    let rejections = [
        ("node decommission 0 --yes", "lower it first with `cluster set replication-factor`"),
        ("node drain 0 1 2", "cannot remove the last active node"),
        ("cluster set replication-factor 4", "must be odd"),
        ("cluster set replication-factor 5", "3 nodes would remain"),
    ];
    for (line, expected) in rejections {
        let output = tool.fails(line, 1);
        assert!(output.contains("CHANGE_REFUSED") && output.contains(expected), "{line}: {output}");
    }
    tool.rejects("node drain 7", 64, &["no node is named 7; known nodes: 0, 1, 2"]);
    tool.rejects("node drain zone:east", 64, &["no node has a zone"]);
    tool.rejects("node decommission 0", 64, &["confirm with --yes"]);

    let listed = placed("nodes are listed", || async { tool.try_json("node list") }).await;
    let names: Vec<&Value> =
        listed["nodes"].as_array().unwrap().iter().map(|node| &node["name"]).collect();
    assert_eq!(names, ["0", "1", "2"]);
    let made = tool.json("shard add 2");
    let made: Vec<&Value> = made.as_array().unwrap().iter().map(|shard| &shard["shard"]).collect();
    assert_eq!(made, [9, 10]);
    let shards = placed("shards are listed", || async { tool.try_json("shard list") }).await;
    assert_eq!(shards.as_array().map(Vec::len), Some(11));
    // With a replication factor of one, two of the three nodes can be drained.
    tool.json("cluster set replication-factor 1");
    let plan = tool.json("node drain 1 2 --dry-run");
    assert!(plan["complete"].as_bool().unwrap(), "{plan}");
}
