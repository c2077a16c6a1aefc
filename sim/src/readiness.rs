//! Runs the production readiness check on each node's metadata cache.
//!
//! Verifies the guarantee that orchestrators rely on: while every node reports ready, any one of them may lose its
//! disk.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_meta::readiness::{ReadinessView, ReplicaProgress, ReplicaWatch};
use ledger_proof::system_entity::{NodeState, ShardEntity};
use ledger_types::ShardId;

use crate::boot;
use crate::clock::Micros;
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
    /// The result of the last check.
    pub(crate) is_ready: bool,
}

impl Watch {
    /// The state for a process that starts now.
    pub(crate) fn new(now: Micros, tick_ms: u64) -> Watch {
        let hearing_time = Duration::from_millis(tick_ms) * LEADER_CONTACT_TICKS;
        Watch {
            since: now,
            replicas: ReplicaWatch::new(hearing_time, WAIT_TIMEOUT),
            is_ready: false,
        }
    }
}

impl World {
    /// Runs every node's readiness check; if all are ready, every shard must survive the loss of one more disk.
    pub(crate) fn check_readiness(&mut self) {
        let mut are_ready = true;
        for node in &mut self.nodes {
            let is_paused = node.pauses > 0;
            let Some(process) = &mut node.process else {
                are_ready &= node.is_absent;
                continue;
            };
            let replicas = standings(process);
            let outcome = process.watch.replicas.update(&ReadinessView {
                now: Duration::from_micros(self.now - process.watch.since),
                node: node.id,
                nodes: &process.cache.metadata.nodes,
                shards: &process.cache.metadata.shards,
                replicas: &replicas,
                snapshot_bytes: 0,
            });
            process.watch.is_ready = !outcome.is_held && !is_paused;
            are_ready &= process.watch.is_ready;
        }
        if are_ready {
            self.counts.polls_all_ready += 1;
            let lagging = self.metadata.shards.iter().find_map(|shard| self.lacks_copy(shard));
            if let Some(detail) = lagging {
                self.fail("ready means safe", detail);
            }
        }
    }

    /// Why a shard lacks a copy that a running node must provide, if it does.
    fn lacks_copy(&self, entity: &ShardEntity) -> Option<String> {
        let shard = entity.id;
        entity.replicas.iter().filter(|one| !one.is_given_up()).find_map(|replica| {
            let host = self.metadata.node(replica.node).expect("replicas are on known nodes");
            let mut running = self.nodes.iter().filter(|node| node.process.is_some());
            let node = running.find(|node| node.name == host.name)?;
            if host.state == NodeState::Removed {
                return Some(format!("shard {shard}: {replica:?} is not replaced"));
            }
            // A corrupt row is a separate fault, detected when it is read.
            let applied = boot::shard_row(&node.disk, shard).ok()?.applied_index;
            let is_voter = replica.in_new_set && (replica.in_old_set || !entity.is_changing());
            (is_voter && applied == 0)
                .then(|| format!("shard {shard} has no state at {}", node.place))
        })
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
