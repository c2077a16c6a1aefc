//! Starts the supervised background tasks of a node that belongs to a cluster.
//!
//! The task names are also labels in metrics.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::peer_source;
use super::services::{BlockFollowers, NodeParts};
use crate::background::disk_guard::DiskGuard;
use crate::background::eligibility::Eligibility;
use crate::background::expiry::Expiry;
use crate::background::purge::Purger;
use crate::cluster::bootstrap::{BootstrapSettings, keep_registered};
use crate::cluster::directory::{LocalSource, follow, resolve_unknown_peers};
use crate::cluster::{ClusterAccess, bundle_link, feature_level, own_record};
use crate::context::NodeContext;
use crate::control::Runner;
use crate::lifecycle::readiness::ReadinessCheck;
use crate::lifecycle::tasks::keep_running;
use crate::membership::{GenesisPromise, PeerState};
use crate::signing::{signed_history, vault_repair};

/// Interval between polls for leader changes.
const STATUS_EVERY: Duration = Duration::from_millis(50);
/// Number of polls between two refreshes of the statuses of awake shards.
const POLLS_PER_REFRESH: u64 = 10;

/// Keeps the cluster metadata current, and the addresses of nodes that are not in it.
pub(super) fn follow_cluster(
    access: &ClusterAccess,
    peers: &PeerState,
    source: LocalSource,
    addresses: Vec<String>,
) -> [JoinHandle<()>; 2] {
    let (directory, registry, node) =
        (access.directory.clone(), peers.registry().clone(), access.identity.node);
    let unknown = (directory.clone(), registry.clone(), addresses.clone());
    [
        run("unknown-peers", unknown, move |(directory, registry, addresses)| {
            resolve_unknown_peers(directory, registry, node, addresses)
        }),
        run("directory", (directory, source, addresses, registry), |(all, local, first, seen)| {
            follow(all, local, first, seen)
        }),
    ]
}

/// Starts the background services.
pub(super) fn run_services(
    NodeParts { config, store, peers, .. }: &NodeParts,
    access: &ClusterAccess,
    followers: &BlockFollowers,
    context: &NodeContext,
    genesis: &GenesisPromise,
) -> [JoinHandle<()>; 14] {
    let cluster = || access.clone();
    let settings = BootstrapSettings::new(peer_source(config), None);
    let tick = Duration::from_millis(config.tick_ms);
    let (interval, rebuild_after) = (config.checkpoint_interval, config.vault_rebuild_after);
    let readiness = ReadinessCheck {
        node: access.identity.node,
        shards: access.shards.clone(),
        directory: access.directory.copy.clone(),
        tick,
        wait: config.ready_wait,
        started: context.started,
        readiness: context.readiness.clone(),
    };
    let disk_guard = DiskGuard {
        node: access.identity.node,
        shards: access.shards.clone(),
        store: store.clone(),
        disks: peers.disks().clone(),
        gauge: context.disk.clone(),
    };
    let purger = Purger {
        access: cluster(),
        clocks: peers.clocks().clone(),
        store: store.clone(),
        snapshots: context.vault_snapshots.clone(),
        expiry: context.expiry.clone(),
        retention: config.deleted_retention,
        stats: context.purges.clone(),
    };
    [
        run("registration", (peers.clone(), settings), |(peers, settings)| {
            keep_registered(peers, settings)
        }),
        run("leaders", (cluster(), followers.clone()), |(access, followers)| {
            learn_leaders(access, followers)
        }),
        run("feature-level", (cluster(), peers.clone()), |(access, peers)| {
            feature_level::run(access, peers)
        }),
        run("own-record", (cluster(), peers.clone()), |(access, peers)| {
            own_record::run(access, peers)
        }),
        run(Runner::TASK, context.control.clone(), Runner::run),
        run("signed-history", context.signing.clone(), move |signing| {
            signed_history::run(signing, interval)
        }),
        run("vault-repair", context.signing.clone(), move |signing| {
            vault_repair::run(signing, rebuild_after)
        }),
        run(
            "reports",
            (context.reporter.clone(), context.readiness.clone()),
            |(reporter, ready)| reporter.run(ready),
        ),
        run("readiness", Arc::new(readiness), ReadinessCheck::run),
        run("expiry", context.expiry.clone(), Expiry::run),
        run("eligibility", context.eligibility.clone(), Eligibility::run),
        run("disk-guard", Arc::new(disk_guard), DiskGuard::run),
        run("purge", Arc::new(purger), Purger::run),
        run("voters", (cluster(), peers.clone(), genesis.clone()), |(access, peers, genesis)| {
            bundle_link::follow_voters(access, peers, genesis)
        }),
    ]
}

/// Runs a service with this state, and restarts it after a panic.
fn run<S, F>(name: &'static str, state: S, run: impl Fn(S) -> F + Send + 'static) -> JoinHandle<()>
where
    S: Clone + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    keep_running(name, move || run(state.clone()))
}

/// Keeps leader hints current from this node's own replicas, and wakes watchers after a snapshot was installed.
async fn learn_leaders(access: ClusterAccess, followers: BlockFollowers) {
    let shards = &access.shards;
    let mut installed = 0;
    for poll in 0_u64.. {
        if poll.is_multiple_of(POLLS_PER_REFRESH) {
            shards.refresh();
        }
        let suspected = access.leaders.take_suspected();
        // A request to the leader failed. Wake the quiesced replica, or it would keep reporting that leader.
        suspected.iter().for_each(|shard| shards.wake(*shard));
        for shard in shards.take_leader_changes().into_iter().chain(suspected) {
            if let Some((_, term, leader)) = shards.leader(shard) {
                access.leaders.learn(shard, term, leader);
            }
        }
        let changes = access.leaders.changes();
        let announce = |known: &mut u64| std::mem::replace(known, changes) != changes;
        access.leader_changes.send_if_modified(announce);
        let now_installed = shards.metrics().snapshots_installed;
        if std::mem::replace(&mut installed, now_installed) < now_installed {
            followers.expiry.forget();
            followers.feed.refresh(|vault| Some(access.reader.tip(vault).ok()?.height));
        }
        tokio::time::sleep(STATUS_EVERY).await;
    }
}
