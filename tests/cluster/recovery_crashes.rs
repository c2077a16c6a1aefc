//! SIGKILL during a snapshot, at every step of sender and receiver. The processes block at named fail points (feature
//! `failpoints`) and log it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};

use super::alike::assert_alike;
use super::harness::*;
use super::load::{AcknowledgedWrites, Load, assert_held};
use super::recovery::{SHORT_LOG, is_log_truncated_past, log_ends, wait_no_files};

const AWAY: usize = 2;
/// The only data shard.
const SHARD: u64 = 1;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The environment variable with the fail points at which a process blocks.
pub(crate) const POINTS: &str = "FAILPOINTS";

/// Sets or clears the fail point at which a process blocks after its next start.
fn arm(server: &mut Server, point: Option<&str>) {
    let point = point.map(|point| format!("snapshot::{point}=pause"));
    set_variable(server.spec_mut(), POINTS, point.as_deref());
}

fn log_length(server: &Server) -> u64 {
    std::fs::metadata(&server.spec().log_file).map_or(0, |metadata| metadata.len())
}

/// True if the server has logged, after this byte of its log, that it is at a fail point.
fn is_at(server: &Server, point: &str, since: u64) -> bool {
    let mut text = String::new();
    let mut file = File::open(&server.spec().log_file).unwrap();
    file.seek(SeekFrom::Start(since)).unwrap();
    file.read_to_string(&mut text).unwrap();
    text.contains(&format!("\"fail_point\":\"snapshot::{point}\""))
}

/// A cluster whose last node is down and needs a snapshot of the data shard.
struct LaggingCluster {
    cluster: Cluster,
    vaults: Vec<VaultRef>,
    acknowledged: AcknowledgedWrites,
}

impl LaggingCluster {
    async fn start() -> LaggingCluster {
        let mut settings = SHORT_LOG;
        assert_eq!(settings[2].0, "LEDGER_TICK_INTERVAL");
        // A sender offers its snapshot again after 200 ticks without a message from the receiver.
        settings[2].1 = "10ms";
        let mut cluster = Cluster::start_with(3, &settings).await;
        let vaults = cluster.vaults("crashes", 2).await;
        cluster.node(0).put_with_retry(vaults[0], "first", b"1").await;
        cluster.servers[AWAY].kill();
        let mut lagging = LaggingCluster { cluster, vaults, acknowledged: BTreeMap::new() };
        lagging.fall_behind().await;
        lagging
    }

    /// Writes while the last node is down, until the others have truncated the entries that it lacks.
    async fn fall_behind(&mut self) {
        let cluster = &self.cluster;
        let mut ends = log_ends(&cluster.node(0)).await;
        for (shard, end) in log_ends(&cluster.node(1)).await {
            let end = end.max(ends[&shard]);
            ends.insert(shard, end);
        }
        let client = cluster.client().await;
        let mut load = Load::start(&client, &self.vaults, 2);
        while !is_log_truncated_past(cluster, SHARD, &ends).await {
            load.wait_more(5).await;
        }
        for (vault, written) in load.finish().await {
            self.acknowledged.entry(vault).or_default().extend(written);
        }
    }

    /// Waits until one of these servers blocks at its fail point, and returns its number. Sends reads, because shards
    /// hibernate after a restart until they are used.
    async fn wait_at_fail_point(&self, hanging: &[(usize, &str, u64)]) -> usize {
        let begun = Instant::now();
        loop {
            for &(number, point, since) in hanging {
                let server = &self.cluster.servers[number];
                if is_at(server, point, since) {
                    return number;
                }
            }
            if begun.elapsed() > WAIT_MAX {
                for (number, ..) in hanging {
                    eprintln!("--- {number}: {}", self.cluster.servers[*number].log_tail());
                }
                panic!("no server reached its fail point: {hanging:?}");
            }
            for node in self.cluster.running() {
                // Fails while there is no leader; the result does not matter.
                let read = node.read(self.vaults[0], "first");
                let _ = tokio::time::timeout(10 * POLL_INTERVAL, read).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts the receiver once for each fail point, and kills it there.
    async fn kill_receiver_at(&mut self, points: &[&str]) {
        for point in points {
            let server = &mut self.cluster.servers[AWAY];
            arm(server, Some(point));
            let since = log_length(server);
            server.resume().unwrap();
            assert_eq!(self.wait_at_fail_point(&[(AWAY, point, since)]).await, AWAY);
            self.cluster.servers[AWAY].kill();
        }
        arm(&mut self.cluster.servers[AWAY], None);
    }

    /// Asserts that all nodes run normally and are equal, with all acknowledged writes.
    async fn assert_healthy_and_identical(&self) {
        assert_alike(&self.cluster, &self.vaults).await;
        assert_held(&self.cluster.replicas(), &self.acknowledged).await;
        for (number, node) in self.cluster.nodes().iter().enumerate() {
            node.put_with_retry(self.vaults[1], &format!("through-{number}"), b"1").await;
        }
        assert_alike(&self.cluster, &self.vaults).await;
        self.cluster.assert_ready().await;
        wait_no_files(&self.cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_receiver_survives_kill_at_every_step() {
    let mut lagging = LaggingCluster::start().await;
    // Once the marker is written, the next start resumes the installation before the node serves.
    let steps = [
        "fetch_begin",
        "fetch_chunk",
        "fetch_done",
        "verify_done",
        "install_marker",
        "install_rows",
        "install_flushed",
        "install_done",
    ];
    lagging.kill_receiver_at(&steps).await;
    lagging.cluster.resume(AWAY).await;
    lagging.assert_healthy_and_identical().await;

    // Repeat the crashes at the installation steps, each time starting from a healthy node.
    for step in ["install_rows", "install_flushed", "install_done"] {
        lagging.cluster.servers[AWAY].kill();
        lagging.fall_behind().await;
        lagging.kill_receiver_at(&[step]).await;
        lagging.cluster.resume(AWAY).await;
        lagging.assert_healthy_and_identical().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_sender_survives_kill_at_every_step() {
    let mut lagging = LaggingCluster::start().await;
    let mut points = vec!["serve_chunk", "cut_done", "cut_file", "cut_begin"];
    let mut hanging: Vec<(usize, &str, u64)> = Vec::new();
    // Either of the two nodes may be the leader, and the leader blocks at its fail point.
    for number in 0..AWAY {
        lagging.cluster.servers[number].kill();
        let point = points.pop().unwrap();
        start_with_point(&mut lagging.cluster.servers[number], point, &mut hanging, number);
    }
    lagging.cluster.servers[AWAY].resume().unwrap();
    while !hanging.is_empty() {
        let number = lagging.wait_at_fail_point(&hanging).await;
        hanging.retain(|(other, ..)| *other != number);
        let server = &mut lagging.cluster.servers[number];
        server.kill();
        match points.pop() {
            Some(point) => start_with_point(server, point, &mut hanging, number),
            None => {
                // The node without a fail point must not be the sender.
                arm(server, None);
                if hanging.is_empty() {
                    server.resume().unwrap();
                }
            }
        }
    }
    for number in 0..3 {
        if lagging.cluster.servers[number].process_id().is_none() {
            lagging.cluster.servers[number].resume().unwrap();
        }
        lagging.cluster.servers[number].wait_ready(WAIT_MAX).await.unwrap();
    }
    lagging.assert_healthy_and_identical().await;
}

fn start_with_point<'a>(
    server: &mut Server,
    point: &'a str,
    hanging: &mut Vec<(usize, &'a str, u64)>,
    number: usize,
) {
    arm(server, Some(point));
    hanging.push((number, point, log_length(server)));
    server.resume().unwrap();
}
