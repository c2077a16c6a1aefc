//! Idle shards send no heartbeats, and still fail over and end their watches in a partition.

use tokio::sync::watch;

use super::harness::*;
use super::partitions::{Cut, dial_through_proxies, end_of, watch_blocks};

const SHARDS: u64 = 6;
const HEARTBEATS: &str = "ledger_raft_heartbeats_sent_total";
const RECEIVED: &str = "ledger_raft_messages_received_total";

async fn wait_quiesced(cluster: &Cluster, nodes: &[usize]) {
    for &node in nodes {
        cluster.wait_metric(node, "ledger_replicas_quiesced", |count| count == SHARDS as f64).await;
    }
}

/// The heartbeats that a node sends while it receives 50 messages, which are pings and those of `_system`.
async fn heartbeats_during_pings(cluster: &Cluster, node: usize) -> f64 {
    let before = cluster.metric(node, HEARTBEATS).await;
    let received = cluster.metric(node, RECEIVED).await;
    cluster.wait_metric(node, RECEIVED, |count| count >= received + 50.0).await;
    cluster.metric(node, HEARTBEATS).await - before
}

#[tokio::test(flavor = "multi_thread")]
async fn quiesced_shards_send_no_heartbeats_fail_over_and_end_watches() {
    let cut = watch::Sender::<Cut>::new(Box::new(|_, _| false));
    let cluster = Cluster::start_as(3, |spec| {
        set_variable(spec, SHORT_TICK.0, Some(SHORT_TICK.1));
        set_variable(spec, "LEDGER_SHARDS", Some(&SHARDS.to_string()));
        dial_through_proxies(spec, &cut);
    })
    .await;
    let vaults = cluster.spread_vaults("idle", SHARDS as usize).await;
    wait_quiesced(&cluster, &[0, 1, 2]).await;
    // `_system` and shard 1 prefer different nodes.
    let leaders = async || (cluster.leader(0).await, cluster.leader(1).await);
    let (_, victim) = until("the leaders differ", leaders, |(system, data)| system != data).await;
    assert!(cluster.metric(victim, HEARTBEATS).await > 0.0);
    let heartbeats = || heartbeats_during_pings(&cluster, victim);
    until("the leader of idle shards sends no heartbeats", heartbeats, |sent| *sent == 0.0).await;

    // Shard 4 has the same leader as shard 1, and gets no request: only the pings can wake it.
    assert_eq!(cluster.leader(4).await, victim);
    let blocks = watch_blocks(&cluster.node(victim), vaults[&1]).await;
    drop(cut.send_replace(Box::new(move |from, to| from == victim || to == victim)));
    let others = [(victim + 1) % 3, (victim + 2) % 3];
    let other = cluster.node(others[0]);
    let victim_id = cluster.node(victim).status().await.unwrap().node.unwrap().node_id;
    let leader = async || other.shards().await.unwrap()[&4].leader_node_id;
    until("the idle shard fails over", leader, |node| ![0, victim_id].contains(node)).await;
    assert_eq!(other.put_with_retry(vaults[&4], "grant", b"revoked").await, 1);
    assert_why(&end_of(blocks).await, Code::Unavailable, "NO_QUORUM");
    wait_quiesced(&cluster, &others).await;
    let silent = async || {
        let name = "ledger_raft_unresponsive_members";
        cluster.metric(others[0], name).await + cluster.metric(others[1], name).await
    };
    until("every leader reports the node as unresponsive", silent, |count| *count > SHARDS as f64)
        .await;

    drop(cut.send_replace(Box::new(|_, _| false)));
    wait_block(&cluster.replicas()[victim], vaults[&4], 1).await;
    wait_quiesced(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_resumes_until_all_shards_exist_and_quiesce() {
    // One more than a single command creates.
    let cluster = Cluster::start_with(1, &[("LEDGER_SHARDS", "1025")]).await;
    cluster.wait_metric(0, "ledger_replicas_quiesced", |count| count == 1025.0).await;
}
