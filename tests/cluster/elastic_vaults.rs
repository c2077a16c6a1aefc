//! Vault moves between shards on the same nodes: under load, with node kills, and with a driver crash at each step.

use ledger_client::{ClientError, Reason};
use ledger_types::ShardId;
use tokio::sync::mpsc;

use super::command_line::Tool;
use super::elastic_nodes::SPEED;
use super::harness::*;
use super::load::{Announcements, Load, assert_held};
use super::points::Points;
use super::returning::wait_destroyed;

/// Number of moves between two kills.
const MOVES: usize = 15;
/// Maximum estimated write pause that a move may have, in milliseconds. It is generous because test machines are slow.
pub(super) const PAUSE_MAX_MS: u32 = 10_000;
/// The steps after which the move driver can be made to crash.
const STEPS: [&str; 5] = ["begun", "released", "confirmed", "decided", "adopted"];

/// Returns a vault's shard and a new, empty shard on the same nodes.
pub(super) async fn siblings(client: &Client, vault: VaultRef) -> [ShardId; 2] {
    for number in 1..=8 {
        let shard = ShardId(number);
        if client.shard_vaults(shard).await.unwrap().contains(&vault) {
            return [shard, client.create_sibling_shard(shard).await.unwrap().unwrap()];
        }
    }
    panic!("no shard has vault {vault}");
}

/// Retries a move until it succeeds. Returns the duration of the last attempt in milliseconds.
pub(super) async fn move_to(client: &Client, vaults: &[VaultRef], shard: ShardId) -> u64 {
    let moved = eventually("the vaults move", async || {
        let moved = client.move_vaults(vaults, shard, false, Some(PAUSE_MAX_MS)).await;
        let moved = moved.map_err(|error| error.to_string())?;
        moved.blocker.map_or(Ok(moved.duration_ms), Err)
    });
    moved.await
}

/// Increments a counter with sequence numbers, which expose any lost or duplicated transaction.
async fn count(node: Node, vault: VaultRef, mut stop: mpsc::Receiver<()>) -> u64 {
    let mut sequence = 0;
    while stop.try_recv() == Err(mpsc::error::TryRecvError::Empty) {
        sequence += 1;
        let set = set("counter", sequence.to_string().as_bytes());
        let write = sequenced_write(vault, "counter", sequence, set);
        let reply = eventually("the counter is written", async || {
            node.writes().write(write.clone()).await.map(tonic::Response::into_inner)
        });
        match reply.await.result {
            Some(v1::write_response::Result::Success(done)) => {
                assert_eq!(done.assigned_sequence, sequence);
            }
            // An earlier attempt committed, but its response was lost.
            Some(v1::write_response::Result::Error(error))
                if error.code() == v1::WriteErrorCode::AlreadyCommitted => {}
            other => panic!("write {sequence}: {other:?}"),
        }
    }
    sequence
}

pub(super) fn audit(tool: &Tool, vault: VaultRef) {
    let (namespace, vault) = (vault.namespace.0, vault.vault.0);
    let report = tool.json(&format!(
        "--trust-on-first-use --deadline 20s audit -n {namespace} -v {vault} --values"
    ));
    assert_eq!(report["findings"].as_array().map(Vec::len), Some(0), "{report:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn vault_move_under_load_and_kills_loses_nothing() {
    let mut cluster = Cluster::start_with(3, &[("LEDGER_SHARDS", "1")]).await;
    let vaults = cluster.vaults("moving", 2).await;
    let client = cluster.client().await;
    let shards = siblings(&client, vaults[0]).await;
    let mut announced = Announcements::of(&client, vaults[0]);
    let mut load = Load::start(&client, &vaults, 2);
    let mut durations = Vec::new();
    for victim in 0..3 {
        for number in 0..MOVES {
            let target = shards[(number + 1 + victim * MOVES) % 2];
            durations.push(move_to(&client, &vaults, target).await);
        }
        load.wait_more(5).await;
        cluster.servers[victim].kill();
        // A node that is down cannot confirm a move, so the vaults stay on their shard and remain writable.
        load.wait_more(5).await;
        cluster.resume(victim).await;
    }
    let acknowledged = load.finish().await;
    durations.sort_unstable();
    let (middle, longest) = (durations[durations.len() / 2], durations[durations.len() - 1]);
    eprintln!("{} vault moves, ms: median {middle}, longest {longest}", durations.len());
    let tips = cluster.level(&vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    announced.assert_each_once(tips[&vaults[0]].height).await;
    let tool = Tool::of(&cluster);
    vaults.iter().for_each(|vault| audit(&tool, *vault));
}

#[tokio::test(flavor = "multi_thread")]
async fn vault_move_resumes_or_aborts_at_every_step() {
    let points = Points::new();
    let settings = [("LEDGER_SHARDS", "1"), points.setting()];
    let cluster = Cluster::start_with(3, &settings).await;
    let vault = cluster.vaults("moving", 1).await[0];
    let client = cluster.client().await;
    let shards = siblings(&client, vault).await;
    let (stop, stopped) = mpsc::channel(1);
    let counting = tokio::spawn(count(cluster.node(0), vault, stopped));
    for (number, step) in STEPS.into_iter().enumerate() {
        // The driver task panics once, on whichever node runs it, and resumes from the record in `_system`.
        points.set(&format!("handover::{step}=1*panic(a test ends the driver here)")).await;
        move_to(&client, &[vault], shards[(number + 1) % 2]).await;
        points.set("").await;
    }
    // The target's leader falsely claims to have adopted the vault. Trusting it would leave the vault without an owner.
    points.set("handover::adopted_by_nobody=1*return").await;
    move_to(&client, &[vault], shards[(STEPS.len() + 1) % 2]).await;
    cluster.node(0).put_with_retry(vault, "after", b"the lie").await;
    move_to(&client, &[vault], shards[STEPS.len() % 2]).await;
    // The same for a false claim to have written a vault's genesis block.
    points.set("vaults::made_by_nobody=1*return").await;
    let made = cluster.vaults("made", 1).await[0];
    cluster.node(0).put_with_retry(made, "key", b"1").await;
    points.set("").await;
    let [here, there] = [STEPS.len() % 2, (STEPS.len() + 1) % 2].map(|number| shards[number]);
    points.set("handover::confirm=return").await;
    let rejected = client.move_vaults(&[vault], there, false, Some(PAUSE_MAX_MS)).await.unwrap();
    let blocker = rejected.blocker.clone().expect("no node confirms");
    assert!(rejected.shard == here && blocker.contains("did not confirm"), "{blocker}");
    // Here the vault is already released, and `_system` returns it to the source shard.
    points.set("handover::confirm_released=return").await;
    let kept = client.move_vaults(&[vault], there, false, Some(PAUSE_MAX_MS)).await.unwrap();
    assert_eq!((kept.shard, kept.owner_epoch), (here, rejected.owner_epoch + 2));
    assert!(kept.blocker.is_some());
    points.set("").await;

    let tool = Tool::of(&cluster);
    let name = format!("{}/{}", vault.namespace, vault.vault);
    let slow = format!("--pause-max {PAUSE_MAX_MS}");
    let planned = tool.json(&format!("vault move {name} --shard {there} --dry-run {slow}"));
    assert_eq!((&planned["shard"], planned.get("blocker")), (&here.0.into(), Some(&().into())));
    let moved = tool.json(&format!("vault move {name} --shard {there} {slow}"));
    assert_eq!(moved["shard"], there.0, "{moved:#}");
    tool.rejects(&format!("shard remove {there}"), 64, &["--into"]);
    stop.send(()).await.unwrap();
    let last = tokio::time::timeout(Duration::from_secs(30), counting).await.unwrap().unwrap();
    let counted = cluster.node(0).read(vault, "counter").await.unwrap();
    assert_eq!(counted, Some(last.to_string().into_bytes()));
    audit(&tool, vault);
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_split_and_merge_under_load() {
    let cluster = Cluster::start_with(3, &[SPEED, ("LEDGER_SHARDS", "1")]).await;
    let vaults = cluster.vaults("split", 6).await;
    let client = cluster.client().await;
    // A split by vault count instead of by write rate would move both of these.
    let busy = [vaults[1], vaults[3]];
    let mut load = Load::start(&client, &busy, 4);
    let tool = Tool::of(&cluster);
    let slow = format!("--pause-max {PAUSE_MAX_MS}");
    let all = client.shard_vaults(ShardId(1)).await.unwrap();
    eventually("the writes of both vaults are known", async || {
        let known = client.shard_writes(ShardId(1)).await.map_err(|error| error.to_string())?;
        let writes = known.1.iter().filter(|(vault, _)| busy.contains(vault)).map(|(_, one)| *one);
        let writes: Vec<u64> = writes.filter(|one| *one > 0).collect();
        let is_known = writes.len() == 2 && writes.iter().sum::<u64>() * 4 >= known.0 * 3;
        if is_known { Ok(()) } else { Err(format!("{known:?}")) }
    })
    .await;
    let split = tool.json(&format!("shard split 1 --into 2 {slow}"));
    let moved = split["vaults"].as_u64().unwrap() as usize;
    assert!(split["shard"] == 2 && (1..all.len()).contains(&moved), "{split}");
    let [stay, gone] = [1, 2].map(|shard| client.shard_vaults(ShardId(shard)));
    let (stay, gone) = (stay.await.unwrap(), gone.await.unwrap());
    assert_eq!((stay.len(), gone.len()), (all.len() - moved, moved));
    assert!(gone.iter().all(|vault| all.contains(vault) && !stay.contains(vault)));
    assert_eq!(busy.iter().filter(|vault| gone.contains(vault)).count(), 1, "half of the writes");
    load.wait_more(3).await;
    let removed = tool.json(&format!("shard remove 2 --into 1 {slow}"));
    assert_eq!((&removed["shard"], &removed["moved_vaults"]), (&2.into(), &moved.into()));
    for node in 1..=3 {
        wait_destroyed(&cluster, node).await;
    }
    load.wait_more(3).await;
    let acknowledged = load.finish().await;
    cluster.level(&vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    assert_eq!(client.shard_vaults(ShardId(1)).await.unwrap(), all);
    tool.rejects("shard remove 1 --into 2", 1, &["CHANGE_REFUSED", "shard 2"]);
    let gone = client.move_vaults(&all[..1], ShardId(2), false, None).await.map(drop);
    let unknown = client.remove_shard(ShardId(99)).await.map(drop);
    for (rejected, shard) in [(gone, "2"), (unknown, "99")] {
        let Err(ClientError::Server(error)) = &rejected else { panic!("{rejected:?}") };
        assert_eq!(error.reason, Reason::ChangeRejected);
        let details = ["obstacle", "group"].map(|name| error.metadata[name].as_str());
        assert_eq!(details, ["UNKNOWN_SHARD", shard]);
    }
}
