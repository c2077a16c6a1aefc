//! Recovery from permanent quorum loss. The survivors resume once an operator confirms, and clients can detect lost
//! history.

use std::fs;

use ledger::test_hooks::PLANNER_SPEED_VARIABLE;
use ledger_demo::replicas::wait_converged;
use ledger_demo::vaults::make_vault;
use ledger_meta::commands::ReopenVaults;
use ledger_meta::commands::SystemCommand;
use ledger_meta::commands::vault_move::vault_move_key;
use ledger_proof::system_entity::recovery_key;
use ledger_proto::internal::ProposeOutcome;
use ledger_shard::rows::vault_row_key;
use ledger_shard::{Family, RowWrite};
use ledger_types::ShardId;

use super::command_line::Tool;
use super::elastic_nodes::wait_three_voters;
use super::harness::*;
use super::operators::Operator;
use super::points::Points;
use super::recovery_crashes::POINTS;
use super::returning::propose_as;
use super::unknown_peers::probe;

/// Fast elections, and a planner that places replicas within seconds.
const SETTINGS: [(&str, &str); 4] = [
    SHORT_SILENCE_TIMEOUT,
    ("LEDGER_TICK_INTERVAL", "20ms"),
    (PLANNER_SPEED_VARIABLE, "15"),
    ("LEDGER_SHARDS", "3"),
];
/// The steps of a surviving replica's recovery. The test crashes its node at each one.
const STEPS: [&str; 4] = ["begun", "applied", "vaults", "done"];
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a stopped server and waits until its replicas are running. It cannot become ready without a quorum, and it
/// serves status requests before its replicas have started.
async fn resume_alone(cluster: &mut Cluster, number: usize) {
    cluster.servers[number].resume().unwrap();
    eventually("the replicas run", async || {
        let status = cluster.node(number).status().await?;
        let own = status.node.as_ref().map_or(0, |node| node.node_id);
        let groups = status.system.iter().chain(&status.groups);
        let running: Vec<u64> = groups.map(|group| group.group).collect();
        let mut placed = status.shards.iter().filter(|shard| shard.voters.contains(&own));
        let are_running =
            !status.shards.is_empty() && placed.all(|shard| running.contains(&shard.shard));
        if are_running { Ok(()) } else { Err(format!("only {running:?}")) }
    })
    .await;
}

/// Retries a CLI command until it succeeds. Nodes must be unresponsive for a while before they can be declared lost.
async fn retry_until_success(tool: &Tool, line: &str) -> serde_json::Value {
    eventually(line, async || tool.try_json(line)).await
}

fn vault_flags(vault: VaultRef) -> String {
    format!("-n id:{} -v {}", vault.namespace, vault.vault)
}

async fn cluster_id(cluster: &Cluster, number: usize) -> String {
    cluster.node(number).status().await.unwrap().node.unwrap().cluster_id
}

async fn vault_in(client: &Client, name: &str, shard: u64) -> VaultRef {
    let namespace = client.ensure_namespace(name).await.unwrap();
    loop {
        let (vault, genesis) = make_vault(client, namespace).await.unwrap();
        if genesis.shard == shard {
            return vault;
        }
    }
}

/// Starts moving a vault from shard 1 to `target`. A fail point keeps the driver from reaching a decision.
async fn begin_vault_move(cluster: &Cluster, tool: &Tool, vault: VaultRef, target: ShardId) {
    let name = format!("{}/{}", vault.namespace, vault.vault);
    let line = format!("vault move {name} --shard {target} --pause-max 5000");
    let mut moving = tool.command(&line).spawn().unwrap();
    let (node, key) = (cluster.node(0), vault_move_key(ShardId(1)));
    let record = async || node.read(VaultRef::SYSTEM, &key).await;
    until("the move is recorded", record, |record| matches!(record, Ok(Some(_)))).await.unwrap();
    moving.kill().unwrap();
    moving.wait().unwrap();
}

async fn wait_gone(node: Node, what: &str, key: &str) {
    let found = async || node.read(VaultRef::SYSTEM, key).await;
    until(what, found, |found| matches!(found, Ok(None))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_recovery_resumes_cluster_from_last_node() {
    let undecided = [(POINTS, "handover::confirmed=panic")];
    let mut cluster = Cluster::start_with(3, &[&SETTINGS[..], &undecided[..]].concat()).await;
    let mut vaults = cluster.vaults("left", 4).await;
    vaults.push(vault_in(&cluster.client().await, "moving", 1).await);
    let cluster_id = cluster_id(&cluster, 0).await;
    for vault in &vaults {
        cluster.node(0).put_with_retry(*vault, "kept", b"1").await;
    }
    cluster.level(&vaults).await;
    let tool = Tool::of(&cluster);
    tool.json(&format!("--trust-on-first-use get {} --key kept", vault_flags(vaults[0])));
    begin_vault_move(&cluster, &tool, vaults[4], ShardId(2)).await;
    (0..3).for_each(|number| set_crash_step(&mut cluster, number, None));
    cluster.servers[0].kill();
    cluster.node(1).put_with_retry(vaults[0], "lost", b"1").await;
    cluster.kill_all();
    resume_alone(&mut cluster, 0).await;
    let operator = Operator::of(&cluster);
    let export = format!("ledger-admin export {} --at-height 1 -", vault_flags(vaults[0]));
    assert!(operator.reports(&export, 0).contains("kept"), "an export at a height needs no leader");

    let plan = tool.json("recover-quorum --lost 1,2");
    let shards = plan["shards"].as_array().unwrap();
    assert_eq!((&plan["recovered"], shards.len()), (&false.into(), 4));
    assert!(shards.iter().all(|one| one["survivors"][0]["node"] == "0"), "{plan}");
    tool.rejects("recover-quorum --lost 1,2 --confirm 00", 64, &[&cluster_id]);
    // Even without a `_system` quorum, a node is declared lost only if it is named.
    let line = format!("recover-quorum --lost 1 --confirm {cluster_id}");
    tool.rejects(&line, 1, &["declare it lost as well"]);
    let line = format!("recover-quorum --lost 1,2 --confirm {cluster_id}");
    let done = retry_until_success(&tool, &line).await;
    assert_eq!(done["recovered"], true, "{done}");

    // All data that this node had is present, and the vaults accept writes.
    let node = cluster.node(0);
    for vault in &vaults {
        assert_eq!(node.read(*vault, "kept").await.unwrap().as_deref(), Some(&b"1"[..]));
        node.put_with_retry(*vault, "after", b"2").await;
    }
    assert_eq!(node.read(vaults[0], "lost").await.unwrap(), None);
    operator
        .eventually_reports("ledger-admin cluster-status", 10, "4 shards: 1 of 3 replicas")
        .await;
    assert_eq!(cluster.metric(0, "ledger_shards_under_replicated").await, 4.0);
    // A client that trusted the lost quorum needs a new trust file.
    tool.fails(&format!("get {} --key kept", vault_flags(vaults[0])), 2);
    fs::remove_dir_all(tool.folder.join("state")).unwrap();
    let audit = format!("--trust-on-first-use audit {} --values --quick", vault_flags(vaults[0]));
    let audited = tool.json(&audit);
    assert_eq!(audited["recoveries"][0]["who"], "recover-quorum", "{audited}");

    // A lost node that returns is not admitted. New nodes get replicas of all shards.
    cluster.servers[1].resume().unwrap();
    let log = async || fs::read_to_string(&cluster.servers[1].spec().log_file).unwrap();
    until("it stays out", log, |log| log.contains("waiting for peers to accept this node")).await;
    for number in [1, 2] {
        cluster.start_empty(number);
        cluster.servers[number].wait_ready(READY_TIMEOUT).await.unwrap();
    }
    wait_three_voters(&cluster.client().await, &[]).await;
    for vault in &vaults {
        cluster.node(1).put_with_retry(*vault, "last", b"3").await;
    }
    cluster.level(&vaults).await;
    tool.json(&format!("get {} --key last", vault_flags(vaults[0])));
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_recovery_finishes_despite_corrupt_moving_vault() {
    let undecided = [(POINTS, "handover::confirmed=panic")];
    let mut cluster = Cluster::start_with(3, &[&SETTINGS[..], &undecided[..]].concat()).await;
    let client = cluster.client().await;
    let mut vaults = [VaultRef::SYSTEM; 3];
    for vault in &mut vaults {
        *vault = vault_in(&client, "a", 1).await;
    }
    for vault in vaults {
        cluster.node(0).put_with_retry(vault, "kept", b"1").await;
    }
    cluster.level(&vaults).await;
    let [unwanted, sound, corrupt] = vaults;
    let (tool, cluster_id) = (Tool::of(&cluster), cluster_id(&cluster, 0).await);
    begin_vault_move(&cluster, &tool, corrupt, ShardId(2)).await;
    for number in 0..3 {
        set_crash_step(&mut cluster, number, None);
        cluster.servers[number].kill();
    }
    let store = open_store(&cluster.servers[0].spec().data_dir);
    for vault in [unwanted, corrupt] {
        let (family, key) = (Family::Vaults, vault_row_key(vault));
        store.write(&[RowWrite { family, key, value: Some(b"damaged".to_vec()) }]).unwrap();
    }
    store.sync().unwrap();
    drop(store);
    resume_alone(&mut cluster, 0).await;
    retry_until_success(&tool, &format!("recover-quorum --lost 1,2 --confirm {cluster_id}")).await;
    wait_gone(cluster.node(0), "the move ends", &vault_move_key(ShardId(1))).await;
    wait_gone(cluster.node(0), "the recovery ends", &recovery_key(ShardId(1))).await;
    cluster.node(0).put_with_retry(sound, "after", b"2").await;

    // Deleting a corrupt vault would stop the only replica. That deletion waits without blocking other vaults.
    let client = cluster.client().await;
    let impatient = client.with_deadline(Duration::from_secs(2));
    eventually("deletion of the corrupt vault is rejected", async || {
        impatient.delete_vault(unwanted).await.expect_err("the vault is corrupt");
        let log = cluster.servers[0].log_tail();
        if log.contains("shard rejected vault creation or deletion step") {
            Ok(())
        } else {
            Err(log)
        }
    })
    .await;
    cluster.node(0).put_with_retry(sound, "last", b"3").await;
    client.delete_vault(sound).await.unwrap();
}

/// Sets the recovery step at which a node crashes after its next start.
fn set_crash_step(cluster: &mut Cluster, number: usize, step: Option<&str>) {
    let step = step.map(|step| format!("recover::{step}=panic"));
    set_variable(cluster.servers[number].spec_mut(), POINTS, step.as_deref());
}

/// Restarts the node repeatedly, crashing it at each remaining step, and finally lets it finish.
async fn crash_at_each_step(cluster: &mut Cluster, number: usize) {
    for step in &STEPS[1..] {
        set_crash_step(cluster, number, Some(step));
        cluster.servers[number].resume().unwrap();
        assert!(!cluster.servers[number].wait_exit(WAIT_MAX).await.unwrap().success(), "{step}");
    }
    set_crash_step(cluster, number, None);
    cluster.resume(number).await;
}

/// Asserts that a forged command from the surviving store cannot end the recovery of shard 1, which would leave its
/// vaults closed.
async fn assert_recovery_cannot_be_ended_by_others(cluster: &Cluster, survivor: Vec<u8>) {
    let leader = eventually("another node leads _system", async || {
        let status = cluster.node(3).status().await?;
        let leader = status.system.map(|system| system.leader_address).unwrap_or_default();
        let is_up = cluster.addresses()[3..].contains(&leader);
        if is_up { Ok(leader) } else { Err(leader) }
    })
    .await;
    let vaults = Vec::new();
    let forged = ReopenVaults { shard: ShardId(1), vaults, is_last: true };
    let forged = SystemCommand::ReopenVaults(forged);
    let outcome = propose_as(cluster, survivor, &leader, &forged).await;
    assert_eq!(outcome, ProposeOutcome::Retry);
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_recovery_of_one_shard_affects_only_lost_history() {
    if !may_run_without_authorization() {
        return;
    }
    let points = Points::new();
    let settings = [&SETTINGS[..], &[points.setting()]].concat();
    let mut cluster = Cluster::start_with(5, &settings).await;
    // The test depends on the placement, which the planner would rebalance once there is a sibling shard.
    let no_planner = "planner::propose=return";
    points.set(no_planner).await;
    let client = cluster.client().await;
    // Shard 1 is on nodes 0, 1 and 2, shard 2 on nodes 0, 3 and 4.
    let (hit, spared) = (vault_in(&client, "a", 1).await, vault_in(&client, "b", 2).await);
    let (other, kept) = (vault_in(&client, "a", 1).await, vault_in(&client, "a", 1).await);
    for vault in [hit, other, spared, kept] {
        cluster.node(0).put_with_retry(vault, "kept", b"1").await;
    }
    let (tool, cluster_id) = (Tool::of(&cluster), cluster_id(&cluster, 0).await);
    let get = |vault, key| format!("--trust-on-first-use get {} --key {key}", vault_flags(vault));
    for vault in [hit, other, spared] {
        tool.json(&get(vault, "kept"));
    }
    tool.rejects("recover-quorum --lost 1,2", 1, &["CHANGE_REFUSED", "was recently reachable"]);

    let survivor = probe(cluster.addresses()[0].as_str()).await.initial_member.unwrap().store_id;
    // Any write that node 0 lacks is lost with the other two nodes.
    eventually("node 0 catches up", async || {
        let replicas = cluster.replicas();
        wait_converged(&replicas[..3], &[hit, other, kept], POLL_INTERVAL).await
    })
    .await;
    // Only the nodes that will be lost know that the shard took this vault back, under a new owner epoch.
    let sibling = client.create_sibling_shard(ShardId(1)).await.unwrap().unwrap();
    points.set(&format!("{no_planner}\nhandover::confirmed=panic")).await;
    begin_vault_move(&cluster, &tool, kept, sibling).await;
    cluster.servers[0].kill();
    points.set(no_planner).await;
    let key = vault_move_key(ShardId(1));
    wait_gone(cluster.node(3), "the move ends without node 0", &key).await;
    cluster.node(1).put_with_retry(hit, "lost", b"1").await;
    let seen = tool.json(&get(hit, "lost"));
    assert_eq!(seen["items"][0]["state"], "present");
    cluster.servers[1].kill();
    cluster.servers[2].kill();
    set_crash_step(&mut cluster, 0, Some(STEPS[0]));
    resume_alone(&mut cluster, 0).await;
    eventually("_system has a leader again", async || client.list_shards().await).await;
    let plan = retry_until_success(&tool, "recover-quorum --lost 1,2").await;
    let shards = plan["shards"].as_array().unwrap();
    assert!(shards.iter().all(|one| one["shard"] != 2 && one["shard"] != 0), "{plan}");
    assert_eq!(shards[0]["survivors"][0]["node"], "0", "{plan}");

    // The planner must remove the lost voters of `_system`, so that it keeps its quorum while node 0 crashes.
    points.set("").await;
    let confirmed = format!("recover-quorum --lost 1,2 --confirm {cluster_id}");
    let mut recovering = tool.command(&confirmed).spawn().unwrap();
    // Once the loss is recorded, recovery continues without the CLI.
    assert!(!cluster.servers[0].wait_exit(WAIT_MAX).await.unwrap().success());
    recovering.kill().unwrap();
    recovering.wait().unwrap();
    assert_recovery_cannot_be_ended_by_others(&cluster, survivor).await;
    crash_at_each_step(&mut cluster, 0).await;
    wait_gone(cluster.node(3), "the shard finishes its recovery", &recovery_key(ShardId(1))).await;

    cluster.node(0).put_with_retry(hit, "after", b"2").await;
    assert_eq!(cluster.node(3).read(hit, "kept").await.unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(cluster.node(3).read(hit, "lost").await.unwrap(), None);
    cluster.node(0).put_with_retry(kept, "after", b"2").await;
    assert_eq!(cluster.node(3).read(kept, "kept").await.unwrap().as_deref(), Some(&b"1"[..]));
    // A client that saw the lost write gets an error that reports the loss. Other clients are unaffected.
    tool.rejects(&get(hit, "kept"), 2, &["history may have been lost"]);
    for vault in [other, spared] {
        tool.json(&get(vault, "kept"));
    }
    // The lost nodes' old disks are rejected, and the shard returns to three replicas.
    for number in [1, 2] {
        cluster.servers[number].resume().unwrap();
        let output = rejection_of(&mut cluster.servers[number]).await;
        assert!(output.contains("was removed from the cluster"), "{output}");
    }
    wait_three_voters(&client, &["1", "2"]).await;
    cluster.node(4).put_with_retry(hit, "last", b"3").await;
}
