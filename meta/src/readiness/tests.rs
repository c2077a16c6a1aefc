//! Tests of readiness during rolling restarts and node replacements.

use ledger_types::ReplicaId;

use super::*;
use crate::members::tests::{arcs, finish, node, replace, shard};
use crate::members::{CHANGES_PER_NODE_MAX, plan_replacements};

const HEARING: Duration = Duration::from_secs(1);
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// A cluster of nodes `a`, `b` and `c`; `c` is number 3, or 4 after it rejoined.
struct Cluster {
    nodes: Vec<Arc<NodeEntity>>,
    shards: Vec<ShardEntity>,
    replicas: BTreeMap<ShardId, ReplicaProgress>,
    watch: ReplicaWatch,
    here: u64,
    snapshot_bytes: u64,
}

impl Cluster {
    fn new(shards: u64, standing: ReplicaProgress) -> Cluster {
        let state = NodeState::Active;
        let nodes = vec![node(1, "a", state), node(2, "b", state), node(3, "c", state)];
        let replicas = (0..shards).map(|id| (ShardId(id), standing));
        Cluster {
            nodes,
            replicas: replicas.collect(),
            shards: (0..shards).map(|id| shard(id, &[1, 2, 3])).collect(),
            watch: ReplicaWatch::new(HEARING, WAIT_TIMEOUT),
            here: 3,
            snapshot_bytes: 0,
        }
    }

    /// The disk of `c` was replaced, and `c` joined again.
    fn with_new_disk(shards: u64) -> Cluster {
        let mut cluster = Cluster::new(shards, ReplicaProgress::Level);
        cluster.replicas.clear();
        cluster.nodes[2] = node(3, "c", NodeState::Removed);
        cluster.nodes.push(node(4, "c", NodeState::Active));
        cluster.here = 4;
        cluster
    }

    fn report(&mut self, seconds: u64) -> (usize, bool) {
        let outcome = self.watch.update(&ReadinessView {
            now: Duration::from_secs(seconds),
            node: NodeId(self.here),
            nodes: &self.nodes,
            shards: &arcs(&self.shards),
            replicas: &self.replicas,
            snapshot_bytes: self.snapshot_bytes,
        });
        (outcome.lagging.len(), outcome.is_held)
    }
}

#[test]
fn readiness_after_disk_replacement_waits_for_last_voter() {
    let count = CHANGES_PER_NODE_MAX as u64 + 2;
    let mut cluster = Cluster::with_new_disk(count);
    // Before `_system` assigns the first replica, and while it assigns four at a time.
    let mut left = usize::try_from(count).expect("few");
    assert_eq!(cluster.report(0), (left, true));
    while left > 0 {
        let plan = plan_replacements(&cluster.nodes, &arcs(&cluster.shards));
        assert!(!plan.is_empty());
        for one in plan {
            let index = usize::try_from(one.shard.0).expect("few");
            let id = ReplicaId(2000 + one.shard.0);
            replace(&mut cluster.shards[index], one.old, one.node, id);
            cluster.replicas.insert(one.shard, ReplicaProgress::NeedsSnapshot);
            assert_eq!(cluster.report(1), (left, true), "it is on its way");
            cluster.replicas.insert(one.shard, ReplicaProgress::Level);
            assert_eq!(cluster.report(1), (left, true), "it has no vote yet");
            finish(&mut cluster.shards[index]);
            left -= 1;
            assert_eq!(cluster.report(1), (left, left > 0));
        }
    }
}

#[test]
fn readiness_requires_node_in_metadata() {
    let mut cluster = Cluster::with_new_disk(2);
    let newcomer = cluster.nodes.pop().expect("it came last");
    cluster.nodes[2] = node(3, "c", NodeState::Active);
    assert_eq!(cluster.report(0), (1, true), "an old copy");
    cluster.here = 3;
    cluster.nodes[2] = node(3, "c", NodeState::Removed);
    assert_eq!(cluster.report(1), (1, true), "it was removed");
    cluster.here = 4;
    cluster.nodes.push(newcomer);
    assert_eq!(cluster.report(2), (2, true));
}

#[test]
fn readiness_after_restart_waits_for_catch_up() {
    let mut cluster = Cluster::new(2, ReplicaProgress::Unheard);
    assert_eq!(cluster.report(0), (2, true), "a leader may have more");
    cluster.replicas.insert(ShardId(0), ReplicaProgress::Level);
    cluster.replicas.insert(ShardId(1), ReplicaProgress::Behind);
    assert_eq!(cluster.report(3), (1, true));
    cluster.replicas.insert(ShardId(1), ReplicaProgress::Level);
    assert_eq!(cluster.report(4), (0, false));
    // Replicas lag under load, and that must not make all nodes unready.
    cluster.replicas.insert(ShardId(1), ReplicaProgress::Behind);
    assert_eq!(cluster.report(5), (0, false));
    cluster.replicas.insert(ShardId(1), ReplicaProgress::NeedsSnapshot);
    assert_eq!(cluster.report(6), (1, true));
    cluster.replicas.insert(ShardId(1), ReplicaProgress::Behind);
    assert_eq!(cluster.report(7), (1, true), "the snapshot is in, and not what followed it");
}

#[test]
fn readiness_does_not_wait_for_hibernated_shards() {
    let mut cluster = Cluster::new(5, ReplicaProgress::Unheard);
    assert_eq!(cluster.report(0), (5, true));
    assert_eq!(cluster.report(HEARING.as_secs()), (0, false));
}

#[test]
fn readiness_times_out_for_missing_replica() {
    let wait_timeout = WAIT_TIMEOUT.as_secs();
    let mut cluster = Cluster::with_new_disk(2);
    assert_eq!(cluster.report(0), (2, true));
    assert_eq!(cluster.report(wait_timeout - 1), (2, true));
    assert_eq!(cluster.report(wait_timeout), (2, false), "it is reported, and not waited for");
    // Each received byte restarts the timeout, but only up to a limit if no replica completes.
    let mut now = wait_timeout;
    while now < wait_timeout * u64::from(TIMEOUT_FACTOR_WITH_PROGRESS) {
        cluster.snapshot_bytes += 1;
        assert_eq!(cluster.report(now), (2, true), "after {now} s");
        now += wait_timeout / 2;
    }
    cluster.snapshot_bytes += 1;
    assert_eq!(cluster.report(now), (2, false));
    // One replica catching up counts as progress and extends the wait for the other.
    let old = cluster.shards[0].replicas[2].replica_id;
    replace(&mut cluster.shards[0], old, NodeId(4), ReplicaId(2000));
    finish(&mut cluster.shards[0]);
    cluster.replicas.insert(ShardId(0), ReplicaProgress::Level);
    assert_eq!(cluster.report(now + 1), (1, true));
}

#[test]
fn readiness_ignores_learner_that_replaces_live_replica() {
    let mut cluster = Cluster::new(1, ReplicaProgress::Level);
    cluster.nodes.push(node(4, "d", NodeState::Active));
    cluster.here = 4;
    cluster.replicas.insert(ShardId(0), ReplicaProgress::NeedsSnapshot);
    let old = cluster.shards[0].replicas[1].replica_id;
    replace(&mut cluster.shards[0], old, NodeId(4), ReplicaId(2000));
    assert_eq!(cluster.report(0), (0, false), "the shard has all its copies");
    cluster.nodes[1] = node(2, "b", NodeState::Removed);
    assert_eq!(cluster.report(1), (1, true), "the old one is lost meanwhile");
}

#[test]
fn readiness_ignores_newly_created_shard() {
    let mut cluster = Cluster::new(2, ReplicaProgress::Level);
    cluster.replicas.remove(&ShardId(1));
    assert_eq!(cluster.report(0), (0, false));
    cluster.shards[1].epoch = 3;
    assert_eq!(cluster.report(0), (1, true), "the replica was assigned later and is missing");
}
