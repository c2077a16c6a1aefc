//! Server logs: elections are logged, and a server whose log output is blocked or full drops lines and keeps serving.

use std::fs::{File, OpenOptions};
use std::path::PathBuf;
use std::process::Command;

use super::harness::*;

const LAST: usize = 2;
const LOST: &str = "ledger_log_lines_dropped_total";

/// Restarts the last node with its log going to `output`.
async fn log_to(cluster: &mut Cluster, output: PathBuf) {
    assert!(cluster.servers[LAST].stop().await.unwrap().success());
    cluster.servers[LAST].spec_mut().log_file = output;
    cluster.resume(LAST).await;
}

/// Asserts that the node drops log lines but still serves and takes part in a quorum.
async fn assert_serves_without_a_log(cluster: &mut Cluster, name: &str) {
    // Restarting a peer makes every component that talks to it log a line.
    cluster.servers[0].kill();
    cluster.resume(0).await;
    cluster.wait_metric(LAST, LOST, |lost| lost > 0.0).await;
    cluster.assert_ready().await;
    let vault = cluster.vaults(name, 1).await[0];
    cluster.servers[1].kill();
    let node = cluster.node(LAST);
    eventually("two nodes write", || async {
        node.put(vault, "with", b"two nodes").await.map_err(|status| status.to_string())
    })
    .await;
    cluster.resume(1).await;
    cluster.assert_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_log_output_drops_lines_and_keeps_serving() {
    let mut cluster = Cluster::start_with(3, &[SHORT_TICK]).await;
    let log_file = cluster.servers[LAST].spec().log_file.clone();

    log_to(&mut cluster, PathBuf::from("/dev/full")).await;
    assert_serves_without_a_log(&mut cluster, "full").await;

    let pipe = cluster.directory("pipes").with_extension("log");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    // Open the pipe for reading and writing, so that opening it blocks neither the test nor the server.
    let open = || -> File { OpenOptions::new().read(true).write(true).open(&pipe).unwrap() };
    let reader = open();
    log_to(&mut cluster, pipe.clone()).await;
    drop(reader);
    assert_serves_without_a_log(&mut cluster, "ended").await;

    // A pipe that is never read fills up after 64 KiB.
    let _reader = open();
    let everything = ("LEDGER_LOG".to_owned(), "trace".to_owned());
    cluster.servers[LAST].spec_mut().environment.push(everything);
    log_to(&mut cluster, pipe.clone()).await;
    assert_serves_without_a_log(&mut cluster, "stuck").await;

    cluster.servers[LAST].spec_mut().environment.pop();
    log_to(&mut cluster, log_file).await;
    cluster.assert_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_election_is_logged_with_shard_term_and_leader() {
    let cluster = Cluster::start(1).await;
    let log = async || std::fs::read_to_string(&cluster.servers[0].spec().log_file).unwrap();
    let is_election = |line: &str| {
        let rest = line.replacen("leader elected", "", 1);
        rest != line && ["shard", "term", "leader"].iter().all(|field| rest.contains(field))
    };
    until("the node logs an election", log, |log| log.lines().any(is_election)).await;
}
