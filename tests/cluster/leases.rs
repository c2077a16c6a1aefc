//! Linearizable reads under leader leases.

use rustix::process::Signal;

use super::harness::*;

const LEASE_READS: &str = "ledger_raft_lease_reads_total";

#[tokio::test(flavor = "multi_thread")]
async fn paused_leaseholder_serves_no_stale_read() {
    let cluster = Cluster::start_with(3, &[("LEDGER_SHARDS", "1"), SHORT_TICK]).await;
    let vault = cluster.vaults("leases", 1).await[0];
    cluster.node(0).put_with_retry(vault, "key", b"granted").await;
    let holder = eventually("a lease serves a read", async || {
        let leader = cluster.leader_of(vault).await;
        let read = cluster.node(leader).read(vault, "key").await;
        let count = cluster.metric(leader, LEASE_READS).await;
        if read.is_ok() && count > 0.0 { Ok(leader) } else { Err(read) }
    })
    .await;

    cluster.signal(&[holder], Signal::STOP);
    // The follower first forwards to the paused node, and must give up on it once the shard has failed over. Otherwise
    // the write waits for its deadline.
    let other = cluster.node((holder + 1) % 3);
    let write = async || match other.put(vault, "key", b"revoked").await {
        Err(status) if why(&status).1 == "OUTCOME_UNKNOWN" => panic!("{status:?}"),
        result => result,
    };
    eventually("another leader commits a write", write).await;
    cluster.signal(&[holder], Signal::CONT);
    let read = eventually("a read", async || cluster.node(holder).read(vault, "key").await).await;
    assert_eq!(read.as_deref(), Some(&b"revoked"[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_reads_can_be_disabled() {
    let cluster = Cluster::start_with(1, &[("LEDGER_LEASE_READS", "false"), SHORT_TICK]).await;
    let (vault, node) = (cluster.vaults("leases", 1).await[0], cluster.node(0));
    node.put_with_retry(vault, "key", b"value").await;
    for _ in 0..20 {
        assert_eq!(node.read(vault, "key").await.unwrap().as_deref(), Some(&b"value"[..]));
    }
    assert_eq!(cluster.metric(0, LEASE_READS).await, 0.0);
    assert!(cluster.metric(0, "ledger_raft_read_index_requests_total").await >= 20.0);
}
