//! A node with a skewed clock reports it and gives up leadership until its clock is corrected.

use std::cell::Cell;

use super::command_line::Tool;
use super::deletion::delete_vault;
use super::harness::*;
use super::points::Points;

/// The node whose clock is set wrong.
const VICTIM: usize = 0;
const STEP_MS: i64 = 3_600_000;

pub(crate) async fn led(node: &Node) -> Result<usize, String> {
    let shards = node.shards().await?;
    let leads = |shard: &&v1::GroupStatus| shard.role() == v1::ReplicaRole::Leader;
    Ok(shards.values().filter(leads).count())
}

/// Waits until a node leads some shards, or none.
pub(crate) async fn wait_leading(node: &Node, some: bool) {
    let is_right = |led: &Result<usize, String>| led.as_ref().is_ok_and(|led| (*led > 0) == some);
    until("the node gains or loses leadership", || led(node), is_right).await.unwrap();
}

/// The HTTP status of the readiness probe, and its line about the clock.
async fn probe_readiness(cluster: &Cluster, number: usize) -> (u16, String) {
    let (code, text) = cluster.servers[number].http_get("/readyz?verbose").await.unwrap();
    (code, text.lines().find(|line| line.contains("clock")).unwrap_or_default().to_owned())
}

/// Waits for a report from the node whose clock is two hours behind. If its reports were ignored, it would lose its
/// replicas.
async fn assert_skewed_node_still_reports(cluster: &Cluster) {
    eventually("the clock is behind", async || {
        let text = cluster.metrics(VICTIM).await;
        let mut skews = text.lines().filter(|line| line.starts_with("ledger_clock_skew_seconds{"));
        let skew = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        if skews.all(|line| skew(line) > 60.0) { Ok(()) } else { Err(()) }
    })
    .await;
    let tool = Tool::of(cluster);
    let last_contact_ms = || {
        let listed = tokio::task::block_in_place(|| tool.try_json("node list")).ok()?;
        listed["nodes"][VICTIM]["last_contact_ms"].as_u64()
    };
    let before = Cell::new(last_contact_ms());
    eventually("the node reports", async || {
        // A new leader of `_system` has no last-contact time until the node has reported to it.
        let now = last_contact_ms();
        let is_reachable = before.replace(now) > now && now.is_some();
        if is_reachable { Ok(()) } else { Err(now) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_skew_removes_leadership_until_corrected() {
    let mut cluster = Cluster::start(3).await;
    let vaults = cluster.vaults("clocks", 8).await;
    let points = Points::of(&mut cluster, VICTIM).await;
    let (victim, other) = (cluster.node(VICTIM), cluster.node(1));
    wait_leading(&victim, true).await;

    points.set(&format!("clock::wall_step_ms=return({STEP_MS})\n")).await;
    let is_reported = |(code, line): &(u16, String)| *code == 503 && line.contains("skewed");
    until("the node reports its clock skew", || probe_readiness(&cluster, VICTIM), is_reported)
        .await;
    wait_leading(&victim, false).await;
    assert_eq!(cluster.metric(VICTIM, "ledger_clock_skew_exceeded").await, 1.0);
    let text = cluster.metrics(VICTIM).await;
    let skews = text.lines().filter(|line| line.starts_with("ledger_clock_skew_seconds{"));
    let skews: Vec<f64> =
        skews.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
    let step = STEP_MS as f64 / 1e3;
    assert!(skews.len() == 2 && skews.iter().all(|skew| (skew + step).abs() < 60.0), "{skews:?}");
    // The other nodes have correct clocks and keep serving, including requests that the skewed node forwards.
    for number in [1, 2] {
        let (code, line) = probe_readiness(&cluster, number).await;
        assert_eq!(code, 200, "{line}");
        assert_eq!(cluster.metric(number, "ledger_clock_skew_exceeded").await, 0.0);
    }
    // The first block of a new vault must not get a timestamp from the skewed clock.
    let fresh = cluster.vaults("clocks-fresh", 8).await;
    for vault in &fresh {
        let mut request = write_request(*vault, vec![set("key", b"1")]);
        request.include_tx_proof = true;
        let success = victim.send(request).await.unwrap();
        let time = success.block_header.unwrap().timestamp.unwrap().seconds;
        assert!((time - now_seconds().cast_signed()).abs() < 60, "a block of {time}");
    }
    // The skewed node may have won an election while both peers were stalled. It leads that shard until it retries the
    // leadership transfer.
    wait_leading(&victim, false).await;
    points.set(&format!("clock::wall_step_ms=return({})\n", -2 * STEP_MS)).await;
    assert_skewed_node_still_reports(&cluster).await;

    points.set("").await;
    until(
        "the node is ready again",
        || probe_readiness(&cluster, VICTIM),
        |(code, _)| *code == 200,
    )
    .await;
    wait_leading(&victim, true).await;
    other.put(vaults[0], "after", b"1").await.unwrap();
    assert_eq!(cluster.metric(VICTIM, "ledger_clock_skew_exceeded").await, 0.0);
}

/// The transaction ID and height from the response to a write.
async fn written(node: &Node, request: &v1::WriteRequest) -> (Option<v1::TxId>, u64) {
    let success = eventually("the write succeeds", || node.send(request.clone())).await;
    (success.tx_id, success.block_height)
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_jump_between_retries_preserves_deduplication() {
    const YEARS_MS: i64 = 10 * 365 * 24 * 3_600_000;
    let mut cluster = Cluster::start(3).await;
    let points = Points::of(&mut cluster, VICTIM).await;
    for (step_ms, name) in [(2 * STEP_MS, "hours"), (YEARS_MS, "years")] {
        // Pick a vault whose leader is the node that gets the skewed clock.
        let vaults = cluster.vaults(name, 8).await;
        let led = || cluster.find_led(&vaults, |leader| leader == VICTIM);
        let vault = until("the node leads a vault", led, Option::is_some).await.unwrap();
        let node = cluster.node(VICTIM);
        let grant = set_until("grant", now_seconds() + 86_400);
        written(&node, &write_request(vault, vec![grant])).await;
        let transfer = write_request(vault, vec![set("balance", b"1")]);
        let first = written(&node, &transfer).await;
        written(&node, &write_request(vault, vec![set("balance", b"2")])).await;

        points.set(&format!("clock::wall_step_ms=return({step_ms})\n")).await;
        let is_off = async || {
            // The node commits some of these writes before it detects the skew.
            written(&node, &write_request(vault, vec![set("other", b"1")])).await;
            cluster.metric(VICTIM, "ledger_clock_skew_exceeded").await
        };
        until("the node's clock is wrong", is_off, |is_off| *is_off == 1.0).await;
        assert_eq!(written(&node, &transfer).await, first, "{name}: a retry while it is wrong");
        points.set("").await;
        written(&node, &write_request(vault, vec![set("other", b"2")])).await;
        assert_eq!(written(&node, &transfer).await, first, "{name}: a retry afterwards");
        for node in cluster.nodes() {
            assert_eq!(node.read(vault, "balance").await.unwrap().unwrap(), b"2");
            assert!(
                node.read(vault, "grant").await.unwrap().is_some(),
                "{name}: the entity expired early"
            );
        }
        cluster.wait_metric(VICTIM, "ledger_clock_skew_exceeded", |is_off| is_off == 0.0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_skew_does_not_purge_early_after_full_restart() {
    const RETENTION: Duration = Duration::from_secs(12);
    const DAYS_MS: i64 = 40 * 24 * 3_600_000;
    let mut cluster = Cluster::start_with(3, &[("LEDGER_DELETED_RETENTION", "12s")]).await;
    let points = Points::of(&mut cluster, VICTIM).await;
    let vaults = cluster.vaults("deleted", 8).await;
    let began = Instant::now();
    let node = cluster.node(1);
    for vault in &vaults {
        eventually("the vault is deleted", || delete_vault(&node, *vault)).await;
    }
    cluster.wait_metric(VICTIM, "ledger_vaults_awaiting_purge", |awaiting| awaiting == 8.0).await;
    cluster.kill_all();
    points.write(&format!("clock::wall_step_ms=return({DAYS_MS})\n"));
    cluster.servers.iter_mut().for_each(|server| server.resume().unwrap());
    // Purging follows the time that a quorum of nodes agrees on.
    let purged = async || {
        let mut purged = 0.0;
        for number in 0..3 {
            let (_, text) = cluster.servers[number].http_get("/metrics").await.ok()?;
            purged += metric(&text, "ledger_vaults_purged_total")?;
        }
        Some(purged)
    };
    until("a vault is purged", purged, |purged| *purged >= Some(1.0)).await;
    assert!(began.elapsed() >= RETENTION, "purged after {:?}", began.elapsed());
    until("all vaults are purged", purged, |purged| *purged >= Some(8.0)).await;
}
