//! Runs the production readiness check, with the plan in place of `_system`.
//!
//! Verifies the guarantee that orchestrators rely on: while every node reports ready, any one of them may lose its
//! disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::readiness::{ReadinessView, ReplicaProgress, ReplicaWatch};
use ledger_proof::system_entity::{NodeEntity, NodeState, ReplicaRole, ShardEntity, ShardReplica};
use ledger_types::{NodeId, ReplicaId, ShardId, StoreId};

use crate::boot;
use crate::clock::Micros;
use crate::members::{Change, ShardPlan};
use crate::node::Process;
use crate::world::World;

/// Ticks within which a leader has contacted a restarted node, as in production.
const LEADER_CONTACT_TICKS: u32 = 20;
/// Effectively disables the readiness timeout, after which the guarantee would not hold.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1_000_000);

/// State of a process's readiness check.
#[derive(Debug)]
pub(crate) struct Watch {
    since: Micros,
    replicas: ReplicaWatch,
}

impl Watch {
    /// The state for a process that starts now.
    pub(crate) fn new(now: Micros, tick_ms: u64) -> Watch {
        let hearing_time = Duration::from_millis(tick_ms) * LEADER_CONTACT_TICKS;
        Watch { since: now, replicas: ReplicaWatch::new(hearing_time, WAIT_TIMEOUT) }
    }
}

impl World {
    /// Runs every node's readiness check; if all are ready, every shard must survive the loss of one more disk.
    pub(crate) fn check_readiness(&mut self) {
        let (nodes, shards) = (self.directory_nodes(), self.directory_shards());
        let mut are_ready = true;
        for node in &mut self.nodes {
            let is_paused = node.pauses > 0;
            let Some(process) = &mut node.process else {
                are_ready = false;
                continue;
            };
            let replicas = standings(process);
            let outcome = process.watch.replicas.update(&ReadinessView {
                now: Duration::from_micros(self.now - process.watch.since),
                node: node.id,
                nodes: &nodes,
                shards: &shards,
                replicas: &replicas,
                snapshot_bytes: 0,
            });
            are_ready &= !outcome.is_held && !is_paused;
        }
        if are_ready {
            self.counts.polls_all_ready += 1;
            let lagging = self.plans.iter().find_map(|plan| self.lacks_copy(plan));
            if let Some(detail) = lagging {
                self.fail("ready means safe", detail);
            }
        }
    }

    /// Why a shard would not survive the loss of one more disk, if there is a reason.
    fn lacks_copy(&self, plan: &ShardPlan) -> Option<String> {
        let shard = plan.shard;
        if let Some(Change::Replace { lost: Some(_), .. }) = plan.change {
            return Some(format!("shard {shard}: {:?} is not done", plan.change));
        }
        if let Some(lost) = plan.lost.front() {
            return Some(format!("shard {shard}: {lost:?} is not replaced"));
        }
        plan.members.keys().find_map(|&place| {
            let disk = &self.nodes[place].disk;
            // A corrupt row is a separate fault, detected when it is read.
            let applied = boot::shard_row(disk, shard).ok()?.applied_index;
            (applied == 0).then(|| format!("shard {shard} has no state at {place}"))
        })
    }

    /// The nodes as `_system` lists them: the current ones, and those whose disks were lost.
    fn directory_nodes(&self) -> Vec<Arc<NodeEntity>> {
        let living = self.nodes.iter().map(|node| (node.id, node.place, NodeState::Active));
        let lost = self.plans.iter().filter_map(|plan| match plan.change {
            Some(Change::Replace { old: (place, _), lost: Some(node), .. }) => {
                Some((node, place, NodeState::Removed))
            }
            _ => None,
        });
        let waiting = self.plans.iter().flat_map(|plan| &plan.lost);
        let waiting = waiting.map(|one| (one.node, one.place, NodeState::Removed));
        let nodes = living.chain(lost).chain(waiting);
        nodes.map(|(id, place, state)| Arc::new(node_entity(id, place, state))).collect()
    }

    fn directory_shards(&self) -> Vec<Arc<ShardEntity>> {
        self.plans.iter().map(|plan| Arc::new(self.directory_shard(plan))).collect()
    }

    pub(crate) fn directory_shard(&self, plan: &ShardPlan) -> ShardEntity {
        if let Some(Change::Resize) = plan.change {
            return self.resizes[&plan.shard].entity().clone();
        }
        let (leaving, incoming) = match plan.change {
            Some(Change::Replace { old: (_, old), new, place, lost }) => {
                (Some((old, lost)), Some((place, new)))
            }
            _ => (None, None),
        };
        let replica = |node: NodeId, replica_id: ReplicaId| ShardReplica {
            in_old_set: leaving.is_some(),
            is_added: true,
            ..ShardReplica::bootstrapping(node, replica_id)
        };
        let members = plan.members.iter().map(|(&place, &replica_id)| {
            let waiting = plan.lost.iter().find(|one| one.replica_id == replica_id);
            let here = waiting.map_or(self.nodes[place].id, |one| one.node);
            match leaving {
                Some((old, lost)) if old == replica_id => {
                    ShardReplica { in_new_set: false, ..replica(lost.unwrap_or(here), replica_id) }
                }
                _ => replica(here, replica_id),
            }
        });
        let newcomer = incoming.map(|(place, replica_id)| ShardReplica {
            role: ReplicaRole::Learner,
            in_old_set: false,
            ..replica(self.nodes[place].id, replica_id)
        });
        ShardEntity { id: plan.shard, epoch: 2, replicas: members.chain(newcomer).collect() }
    }
}

/// A node as `_system` lists it. A replacement node keeps the name of its slot.
pub(crate) fn node_entity(id: NodeId, place: usize, state: NodeState) -> NodeEntity {
    let mut public_key = [0; 32];
    public_key[..8].copy_from_slice(&id.0.to_be_bytes());
    NodeEntity {
        id,
        name: format!("node{place}"),
        store_id: StoreId([0; 16]),
        address: String::new(),
        public_key,
        state,
        zone: String::new(),
    }
}

/// The progress of a process's replicas, including hibernated ones.
fn standings(process: &Process) -> BTreeMap<ShardId, ReplicaProgress> {
    let hibernated = process.hibernated.iter().map(|(&shard, record)| match record.applied {
        0 => (shard, ReplicaProgress::NeedsSnapshot),
        _ => (shard, ReplicaProgress::Unheard),
    });
    let awake = process.core.statuses().into_iter();
    let awake = awake.map(|one| (one.shard, ReplicaProgress::of(one.needs_snapshot, one.behind)));
    hibernated.chain(awake).collect()
}
