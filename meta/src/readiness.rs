//! Readiness for rolling restarts: whether this node has all its replicas, so that the next node may be stopped or
//! replaced.
//!
//! The node is unready while a shard is under-replicated because of it, up to a timeout that progress extends. The
//! caller supplies the time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity};
use ledger_types::{NodeId, ShardId};

use crate::members::CATCH_UP_ENTRIES_MAX;

#[cfg(test)]
mod tests;

/// While snapshot data keeps arriving, the wait for a replica is capped at this multiple of `wait_timeout`.
const TIMEOUT_FACTOR_WITH_PROGRESS: u32 = 24;

/// How far a local replica has caught up with its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaProgress {
    /// The replica has state, but no leader has contacted it since startup.
    Unheard,
    /// The replica has caught up with its leader, within a small lag.
    Level,
    /// The replica is catching up from its leader's log.
    Behind,
    /// The replica has no state yet, or its state is older than its leader's log.
    NeedsSnapshot,
}

impl ReplicaProgress {
    /// Classifies a replica. `behind` is its lag in entries, or `None` if no leader has contacted it.
    pub fn of(needs_snapshot: bool, behind: Option<u64>) -> ReplicaProgress {
        match behind {
            _ if needs_snapshot => ReplicaProgress::NeedsSnapshot,
            None => ReplicaProgress::Unheard,
            Some(entries) if entries > CATCH_UP_ENTRIES_MAX => ReplicaProgress::Behind,
            Some(_) => ReplicaProgress::Level,
        }
    }
}

/// The inputs of a readiness check.
#[derive(Clone, Copy, Debug)]
pub struct ReadinessView<'a> {
    /// Time since the node began to serve.
    pub now: Duration,
    /// The local node.
    pub node: NodeId,
    /// All nodes in the cluster metadata.
    pub nodes: &'a [Arc<NodeEntity>],
    /// All shards in the cluster metadata.
    pub shards: &'a [Arc<ShardEntity>],
    /// Catch-up progress of each local replica.
    pub replicas: &'a BTreeMap<ShardId, ReplicaProgress>,
    /// Snapshot bytes received since the start.
    pub snapshot_bytes: u64,
}

/// The result of a readiness check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReadinessReport {
    /// Shards that are under-replicated until this node has caught up. `_system` stands for all of them while the local
    /// metadata does not contain the node.
    pub lagging: Vec<ShardId>,
    /// True if the node is unready because it is still waiting for a shard in `lagging`.
    pub is_held: bool,
}

/// Tracks how long the node has waited for each replica.
#[derive(Debug)]
pub struct ReplicaWatch {
    hearing_time: Duration,
    wait_timeout: Duration,
    /// Replicas that have caught up at least once since the start. Later lag in the log does not count: otherwise an
    /// overload would make all nodes unready together.
    level: BTreeSet<ShardId>,
    lagging: BTreeMap<ShardId, Duration>,
    snapshot_bytes: u64,
    /// When snapshot bytes last arrived, and when a replica last caught up.
    moved_at: Duration,
    gained_at: Duration,
}

impl ReplicaWatch {
    /// Creates the tracker at startup. `hearing_time` is the time within which every leader is expected to contact its
    /// local replica. After `wait_timeout` without progress, the node stops waiting for a replica.
    pub fn new(hearing_time: Duration, wait_timeout: Duration) -> ReplicaWatch {
        ReplicaWatch {
            hearing_time,
            wait_timeout,
            level: BTreeSet::new(),
            lagging: BTreeMap::new(),
            snapshot_bytes: 0,
            moved_at: Duration::ZERO,
            gained_at: Duration::ZERO,
        }
    }

    /// Evaluates the current observations.
    pub fn update(&mut self, view: &ReadinessView<'_>) -> ReadinessReport {
        let lagging = self.find_lagging(view);
        if self.lagging.keys().any(|shard| !lagging.contains(shard)) {
            self.gained_at = view.now;
        }
        if view.snapshot_bytes > self.snapshot_bytes {
            (self.snapshot_bytes, self.moved_at) = (view.snapshot_bytes, view.now);
        }
        self.lagging.retain(|shard, _| lagging.contains(shard));
        for &shard in &lagging {
            self.lagging.entry(shard).or_insert(view.now);
        }
        let is_waited_for = |since: &Duration| {
            let gained = self.gained_at.max(*since);
            let moved = self.moved_at.max(gained);
            view.now.saturating_sub(moved) < self.wait_timeout
                && view.now.saturating_sub(gained)
                    < self.wait_timeout * TIMEOUT_FACTOR_WITH_PROGRESS
        };
        let is_held = self.lagging.values().any(is_waited_for);
        ReadinessReport { lagging: lagging.into_iter().collect(), is_held }
    }

    fn find_lagging(&mut self, view: &ReadinessView<'_>) -> BTreeSet<ShardId> {
        let is_here =
            |node: &&Arc<NodeEntity>| node.id == view.node && node.state != NodeState::Removed;
        let Some(here) = view.nodes.iter().find(is_here) else {
            return BTreeSet::from([ShardId::SYSTEM]);
        };
        let removed = view.nodes.iter().filter(|node| node.state == NodeState::Removed);
        let removed: BTreeMap<NodeId, &str> =
            removed.map(|node| (node.id, node.name.as_str())).collect();
        let mut lagging = BTreeSet::new();
        for shard in view.shards {
            let members = shard.replicas.iter().filter(|one| !one.is_given_up());
            let mut lost = members.filter_map(|one| removed.get(&one.node));
            let is_short = match shard.incoming().any(|one| one.node == view.node) {
                // A learner is not a full copy yet, but the shard is under-replicated only if it replaces a lost
                // replica.
                true => lost.next().is_some(),
                // This node replaces a lost replica as soon as `_system` assigns it.
                false => {
                    lost.any(|name| *name == here.name)
                        || self.is_local_replica_lagging(shard, view)
                }
            };
            if is_short {
                lagging.insert(shard.id);
            }
        }
        lagging
    }

    /// True if the local replica is in the shard's new set and has not caught up.
    fn is_local_replica_lagging(&mut self, shard: &ShardEntity, view: &ReadinessView<'_>) -> bool {
        let ours = shard.replica_on(view.node).filter(|replica| replica.in_new_set);
        let Some(ours) = ours else { return false };
        match view.replicas.get(&shard.id) {
            Some(ReplicaProgress::Level) => {
                self.level.insert(shard.id);
                false
            }
            Some(ReplicaProgress::NeedsSnapshot) => {
                self.level.remove(&shard.id);
                true
            }
            Some(ReplicaProgress::Behind) => !self.level.contains(&shard.id),
            Some(ReplicaProgress::Unheard) => {
                view.now < self.hearing_time && !self.level.contains(&shard.id)
            }
            // A newly created shard starts locally in a moment and has no state to catch up on.
            None => ours.is_added || shard.epoch > 1,
        }
    }
}
