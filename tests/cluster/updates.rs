//! Rolling upgrades and rollbacks under load, until raising the feature level rules out the earlier release.
//!
//! The next release is simulated by this build with a higher feature level. The drill `rolling_upgrade` takes the
//! same steps with two real builds.

use ledger::test_hooks::FEATURE_LEVEL_VARIABLE;
use ledger_demo::process::ServerSpec;
use ledger_shard::FEATURE_LEVEL;

use super::alike::assert_alike;
use super::command_line::Tool;
use super::harness::*;
use super::load::{Load, assert_held};

const THIS_RELEASE: u16 = FEATURE_LEVEL;
const NEXT_RELEASE: u16 = FEATURE_LEVEL + 1;

/// Sets the release that a server runs after its next start.
fn install(spec: &mut ServerSpec, release: u16) {
    set_variable(spec, FEATURE_LEVEL_VARIABLE, Some(&release.to_string()));
}

/// Stops a node, and starts it with another release, which `change` installs.
pub(crate) async fn update(
    cluster: &mut Cluster,
    number: usize,
    change: impl FnOnce(&mut ServerSpec),
) {
    cluster.servers[number].stop().await.unwrap();
    change(cluster.servers[number].spec_mut());
    cluster.resume(number).await;
}

/// Waits until every node reports this feature level of the cluster.
pub(crate) async fn assert_level(cluster: &Cluster, expected: u16) {
    for number in 0..cluster.servers.len() {
        let is_right = |level| level == f64::from(expected);
        cluster.wait_metric(number, "ledger_feature_level", is_right).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_can_be_rolled_back_until_feature_level_is_raised() {
    let mut cluster = Cluster::start_with(3, &[SHORT_TICK]).await;
    let vaults = cluster.vaults("updates", 4).await;
    let client = cluster.client().await;
    let tool = Tool::of(&cluster);
    let raise = "cluster raise-feature-level --yes";
    let output = tool.json(raise);
    assert_eq!(output["feature_level"], THIS_RELEASE, "no node supports a higher level");
    // A write that fails permanently fails the test.
    let mut load = Load::start(&client, &vaults, 2);
    for release in [NEXT_RELEASE, THIS_RELEASE, NEXT_RELEASE] {
        for number in 0..3 {
            update(&mut cluster, number, |spec| install(spec, release)).await;
            load.wait_more(20).await;
            assert_level(&cluster, THIS_RELEASE).await;
            if number == 1 {
                // The feature level cannot be raised while the nodes run different releases.
                let behind = if release == NEXT_RELEASE { 2 } else { 0 };
                let name = &cluster.servers[behind].spec().name;
                tool.rejects(raise, 1, &["FEATURE_LEVEL_UNKNOWN", name]);
            }
        }
    }
    tool.rejects("cluster raise-feature-level", 64, &["confirm with --yes"]);
    // A node that is down could start again with any release.
    cluster.servers[1].stop().await.unwrap();
    tool.rejects(raise, 1, &[&cluster.servers[1].spec().name]);
    cluster.resume(1).await;

    // The other nodes may not accept the new process immediately.
    let raised = eventually("all nodes support the level", || client.raise_feature_level()).await;
    assert_eq!(raised, u32::from(NEXT_RELEASE));
    assert_eq!(tool.json(raise)["feature_level"], NEXT_RELEASE, "a repeated call changes nothing");
    assert_level(&cluster, NEXT_RELEASE).await;
    load.wait_more(20).await;
    let rejection =
        format!("the cluster has feature level {NEXT_RELEASE}, but this build supports at most");
    cluster.servers[1].stop().await.unwrap();
    install(cluster.servers[1].spec_mut(), THIS_RELEASE);
    cluster.servers[1].resume().unwrap();
    let output = rejection_of(&mut cluster.servers[1]).await;
    assert!(output.contains(&rejection), "{output}");
    install(cluster.servers[1].spec_mut(), NEXT_RELEASE);
    cluster.resume(1).await;
    load.wait_more(20).await;
    let acknowledged = load.finish().await;
    assert_alike(&cluster, &vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_uses_latest_feature_level_and_rejects_older_release() {
    let cluster = Cluster::start_as(1, |spec| install(spec, NEXT_RELEASE)).await;
    assert_level(&cluster, NEXT_RELEASE).await;
    let vault = cluster.vaults("new", 1).await[0];
    let mut spec = cluster.spare("older");

    install(&mut spec, THIS_RELEASE);
    let mut older = Server::start(spec).unwrap();
    let output = rejection_of(&mut older).await;
    assert!(output.contains(&format!("the cluster has feature level {NEXT_RELEASE}")), "{output}");
    install(older.spec_mut(), NEXT_RELEASE);
    older.resume().unwrap();
    older.wait_ready(READY_TIMEOUT).await.unwrap();
    cluster.node(0).put(vault, "still", b"here").await.unwrap();
}
