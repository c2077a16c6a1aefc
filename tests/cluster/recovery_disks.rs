//! Lost, copied and restored disks. A node with an empty disk joins as a new node and fetches all data, and two
//! processes never act as the same node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ledger_client::{TrustSource, VerifiedOptions};
use ledger_proof::VerifiedValue;
use ledger_proof::system_entity::{NodeEntity, NodeState, SystemEntity as _, node_key};
use ledger_types::{NodeId, StateKey};
use serde_json::Value;

use super::alike::assert_alike;
use super::command_line::Tool;
use super::harness::*;
use super::load::{Load, assert_held};
use super::proofs::{self, set, verifying};

/// Two data shards besides `_system`, and a short tick for fast elections.
const SETTINGS: [(&str, &str); 3] =
    [SHORT_SILENCE_TIMEOUT, ("LEDGER_SHARDS", "2"), ("LEDGER_TICK_INTERVAL", "20ms")];
/// Shards of the cluster, including `_system`.
const SHARDS: usize = 3;
/// After a store has been unresponsive for this long, its peers no longer consider it live.
const SILENCE: Duration = Duration::from_secs(10);
const FRESH: VerifiedOptions = VerifiedOptions::linearizable();

/// Asserts that the CLI printed a key's value as verified.
fn assert_verified(reply: &Value, value: &str) {
    assert_eq!((&reply["verified"], &reply["items"][0]["value"]), (&true.into(), &value.into()));
}

/// Node ID and store ID of each node.
async fn identities(cluster: &Cluster) -> Vec<(u64, String)> {
    let mut identities = Vec::new();
    for node in cluster.nodes() {
        let summary = node.status().await.unwrap().node.unwrap();
        identities.push((summary.node_id, summary.store_id));
    }
    identities
}

/// The entity of a node in `_system`, read with proof.
async fn registered(client: &Client, node: u64) -> NodeEntity {
    let key = StateKey::entity(&node_key(NodeId(node)));
    let reply = client.verified_get(VaultRef::SYSTEM, &[key], FRESH).await.unwrap();
    let VerifiedValue::Present { value, .. } = &reply.values()[0] else { panic!("{reply:?}") };
    NodeEntity::decode(value).unwrap()
}

/// Waits until every node reports exactly these voters in every shard, and no membership change in progress.
async fn wait_voters(cluster: &Cluster, expected: &BTreeSet<u64>) {
    eventually("the new node votes everywhere", || async {
        for (number, node) in cluster.nodes().iter().enumerate() {
            let shards = node.shards().await?;
            let unstable =
                shards.values().find(|status| !is_settled(status, expected) || status.is_asleep);
            if shards.len() != SHARDS || unstable.is_some() {
                return Err(format!("{} shards at {number}: {unstable:?}", shards.len()));
            }
        }
        Ok(())
    })
    .await;
}

/// A cluster in which one node's disk was replaced by an empty one, and its previous state.
struct ReplacedDisk {
    cluster: Cluster,
    vaults: Vec<VaultRef>,
    victim: usize,
    old_disk: PathBuf,
}

/// Removes a node's disk under load, restarts the node under the same name, and waits until it votes in every shard
/// under a new ID.
async fn replace_disk(leads_directory: bool) -> ReplacedDisk {
    let mut cluster = Cluster::start_with(3, &SETTINGS).await;
    let client = cluster.client().await;
    let vaults = cluster.spread_vaults("disks", SHARDS - 1).await;
    let vaults: Vec<VaultRef> = vaults.into_values().collect();
    let (state_dir, tool) = (cluster.directory("client"), Tool::of(&cluster));
    client.write(vaults[0], vec![set("pinned", b"before")]).await.unwrap();
    let first = proofs::client(cluster.addresses(), &state_dir).await;
    let key = [StateKey::entity("pinned")];
    first.verified_get(vaults[0], &key, FRESH).await.unwrap();
    let get = format!("get -n disks -v {} --linearizable --key pinned", vaults[0].vault);
    assert_verified(&tool.json(&format!("--trust-on-first-use {get}")), "before");

    let before = identities(&cluster).await;
    let leader = cluster.node(0).status().await.unwrap().system.unwrap().leader_node_id;
    let is_victim = |(node, _): &(u64, String)| (*node == leader) == leads_directory;
    let victim = before.iter().position(is_victim).unwrap();
    let mut load = Load::start(&client, &vaults, 1);
    load.wait_more(20).await;
    let data_dir = cluster.servers[victim].spec().data_dir.clone();
    let old_disk = data_dir.with_extension("old");
    cluster.servers[victim].kill();
    std::fs::rename(&data_dir, &old_disk).unwrap();
    load.wait_more(20).await;
    cluster.servers[victim].resume().unwrap();
    // The node is ready once it has all data, which takes longer than a normal start.
    cluster.servers[victim].wait_ready(3 * WAIT_MAX).await.unwrap();
    let after = identities(&cluster).await;
    let (old, new) = (&before[victim], &after[victim]);
    assert!(new.0 > 3 && new.1 != old.1, "{old:?} came back as {new:?}");
    let voters = after.iter().map(|(node, _)| *node).collect();
    wait_voters(&cluster, &voters).await;
    let installed = cluster.metric(victim, "ledger_snapshots_installed_total").await;
    assert!(installed >= SHARDS as f64, "{installed} snapshots for {SHARDS} shards");
    load.wait_more(5).await;
    let acknowledged = load.finish().await;
    assert_alike(&cluster, &vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;

    // `_system` records what happened, verifiable with the trust from before.
    client.write(vaults[0], vec![set("pinned", b"after")]).await.unwrap();
    let pinned = Client::connect(verifying(cluster.addresses(), TrustSource::Pinned, &state_dir))
        .await
        .unwrap();
    let (gone, come) = (registered(&pinned, old.0).await, registered(&pinned, new.0).await);
    assert_eq!((gone.state, come.state), (NodeState::Removed, NodeState::Active));
    assert_eq!((&gone.name, gone.store_id.to_string()), (&come.name, old.1.clone()));
    assert_eq!(come.store_id.to_string(), new.1);
    let reply = pinned.verified_get(vaults[0], &key, FRESH).await.unwrap();
    assert_eq!(reply.into_single_value().as_deref(), Some(&b"after"[..]));
    assert_verified(&tool.json(&get), "after");
    ReplacedDisk { cluster, vaults, victim, old_disk }
}

/// Stops another node, so that writes depend on the new node's vote.
async fn assert_new_node_votes(replaced: &mut ReplacedDisk) {
    let ReplacedDisk { cluster, vaults, victim, .. } = replaced;
    let other = (*victim + 1) % 3;
    cluster.servers[other].kill();
    let client = cluster.client().await;
    for &vault in &*vaults {
        client.write(vault, vec![set("by-two", b"1")]).await.unwrap();
    }
    client.ensure_namespace("by-two").await.unwrap();
    let key = [StateKey::entity("by-two")];
    let state_dir = cluster.directory("client");
    let pinned = Client::connect(verifying(cluster.addresses(), TrustSource::Pinned, &state_dir))
        .await
        .unwrap();
    let reply = pinned.verified_get(vaults[0], &key, FRESH).await.unwrap();
    assert_eq!(reply.into_single_value().as_deref(), Some(&b"1"[..]));
    cluster.resume(other).await;
    assert_alike(cluster, vaults).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_disk_of_follower_is_refilled_and_old_disk_rejected() {
    let mut replaced = replace_disk(false).await;
    assert_new_node_votes(&mut replaced).await;
    // Start a node on the old disk, with its old name and different ports.
    let ReplacedDisk { cluster, vaults, victim, old_disk } = replaced;
    let mut spec = cluster.spare("old");
    spec.name.clone_from(&cluster.servers[victim].spec().name);
    spec.data_dir = old_disk;

    spec.environment.clone_from(&cluster.servers[victim].spec().environment);
    for attempt in 0..2 {
        let mut old = Server::start(spec.clone()).unwrap();
        let output = rejection_of(&mut old).await;
        assert!(output.contains("this node was removed from the cluster"), "{attempt}: {output}");
        assert!(
            !output.contains("node is serving"),
            "the old disk served before it exited: {output}"
        );
    }
    cluster.assert_ready().await;
    cluster.node(victim).put_with_retry(vaults[0], "still", b"1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_disk_of_system_leader_is_refilled() {
    let mut replaced = replace_disk(true).await;
    assert_new_node_votes(&mut replaced).await;
    replaced.cluster.assert_ready().await;
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (target, kind) = (to.join(entry.file_name()), entry.file_type().unwrap());
        if kind.is_dir() {
            copy_directory(&entry.path(), &target);
        } else if kind.is_file() {
            std::fs::copy(entry.path(), &target).unwrap();
        }
    }
}

const COPIED_DIRECTORY_ERROR: &str = "this data directory is a copy or was rolled back";

#[tokio::test(flavor = "multi_thread")]
async fn copied_disk_is_rejected_during_and_after_its_original() {
    let mut cluster = Cluster::start_with(3, &SETTINGS).await;
    let vault = cluster.vaults("copies", 1).await[0];
    let client = cluster.client().await;
    client.write(vault, vec![set("k", b"1")]).await.unwrap();
    let original = 2;
    assert!(cluster.servers[original].stop().await.unwrap().success());
    let data_dir = cluster.servers[original].spec().data_dir.clone();
    let copies = ["beside", "after"].map(|name| cluster.directory("copies").join(name));
    for copy in &copies {
        copy_directory(&data_dir, copy);
    }
    cluster.resume(original).await;
    client.write(vault, vec![set("k", b"2")]).await.unwrap();

    // Run both concurrently. The copy has the same boot counter and a different address.
    let mut beside = cluster.spare("beside");
    beside.name.clone_from(&cluster.servers[original].spec().name);
    beside.data_dir.clone_from(&copies[0]);

    let mut copy = Server::start(beside).unwrap();
    let output = rejection_of(&mut copy).await;
    assert!(output.contains(COPIED_DIRECTORY_ERROR), "{output}");
    // The rejection is permanent: the copy stays out however often it is restarted.
    copy.resume().unwrap();
    let output = rejection_of(&mut copy).await;
    assert!(output.contains(COPIED_DIRECTORY_ERROR), "{output}");
    cluster.assert_ready().await;
    let through = Node::at(&cluster.servers[original].address());
    through.put_with_retry(vault, "k", b"3").await;
    assert_eq!(through.read(vault, "k").await.unwrap().as_deref(), Some(&b"3"[..]));

    // Start a copy in place of the original, with the same boot counter, after the original has been down for a while.
    assert!(cluster.servers[original].stop().await.unwrap().success());
    // Sleep, because nothing signals when the peers start to consider the original gone.
    tokio::time::sleep(SILENCE + Duration::from_secs(1)).await;
    cluster.servers[original].spec_mut().data_dir.clone_from(&copies[1]);
    cluster.servers[original].resume().unwrap();
    let output = rejection_of(&mut cluster.servers[original]).await;
    assert!(output.contains(COPIED_DIRECTORY_ERROR), "{output}");

    // The original may come back, and has all data.
    cluster.servers[original].spec_mut().data_dir = data_dir;
    cluster.resume(original).await;
    client.write(vault, vec![set("k", b"4")]).await.unwrap();
    assert_alike(&cluster, &[vault]).await;
}
