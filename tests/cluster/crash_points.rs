//! Crashes a node under load at each step of a batch: before and after sending messages, writing and syncing the log,
//! writing rows, and responding.

use super::alike::assert_alike;
use super::harness::*;
use super::load::{Load, assert_held};
use super::recovery_crashes::POINTS;

/// The crash points, in the order in which a batch passes them.
const STEPS: [&str; 9] = [
    "crash::send",
    "crash::sent",
    "crash::log_write",
    "crash::log_written",
    "crash::log_synced",
    "crash::apply",
    "crash::apply_write",
    "crash::reply",
    "crash::replied",
];

/// Restarts a stopped server so that it crashes after passing `step` `time` times.
fn arm(server: &mut Server, step: &str, time: usize) {
    set_variable(server.spec_mut(), POINTS, Some(&format!("{step}={time}*off->panic")));
    server.resume().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_at_any_step_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start_with(3, &[SHORT_TICK]).await;
    let vaults = cluster.vaults("crash-points", 3).await;
    let client = cluster.client().await;
    let mut load = Load::start(&client, &vaults, 2);
    load.wait_more(5).await;
    for (number, step) in STEPS.iter().enumerate() {
        // Crash at each step twice: after the node has run for a while, and right after it starts.
        for time in [400, 3] {
            let victim = number % 3;
            let server = &mut cluster.servers[victim];
            server.kill();
            arm(server, step, time);
            let status = server.wait_exit(WAIT_MAX).await.unwrap();
            assert!(!status.success(), "{step}: {status}");
            // A backtrace may follow the line with the name.
            let log = std::fs::read_to_string(&server.spec().log_file).unwrap();
            assert!(log.contains(step), "{step}: {}", server.log_tail());
            set_variable(server.spec_mut(), POINTS, None);
            server.resume().unwrap();
            server.wait_ready(READY_TIMEOUT).await.unwrap();
            load.wait_more(3).await;
        }
    }
    let acknowledged = load.finish().await;
    assert_alike(&cluster, &vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    cluster.assert_ready().await;
}
