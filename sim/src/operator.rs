//! The simulated operator and orchestrator: scaling, rolling restarts, drains, and changes of replicas and settings.
//!
//! An operator only starts and stops processes and submits `_system` commands, after the same dry run as the operator
//! API. Everything else is left to the control plane. A command may be lost, as when the CLI times out.

use std::collections::BTreeSet;

use ledger_meta::commands::{
    ChangeReplicas, NodeIntent, SetNodeState, SetReplicationFactor, SystemCommand,
};
use ledger_meta::controllers::system_entry;
use ledger_meta::planner::PlanRequest;
use ledger_proof::system_entity::{NodeState, ShardEntity};
use ledger_shard_core::effects::Input;
use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::budget::VOTERS_MIN;
use crate::clock::Micros;
use crate::disaster::Disaster;
use crate::faults::Repair;
use crate::workload::Waiter;
use crate::world::World;

/// Time from a node's exit until its orchestrator starts it again.
const RESTART_US: Micros = 150_000;

/// The operations in progress.
#[derive(Default)]
pub(crate) struct Operator {
    /// True once an operation was requested after which the planner may reduce any shard to the fewest voters.
    pub(crate) has_shrunk: bool,
    /// The slot that a rolling restart has reached, and the boot number of the process that it stops there.
    pub(crate) rolling_restart: Option<(usize, u64)>,
    pub(crate) disaster: Option<Disaster>,
    /// Number of consecutive polls at which the cluster was blocked after all faults had been healed.
    pub(crate) blocked_polls: u32,
}

impl World {
    /// Submits a command to the leader of `_system`, if there is one, and ignores the result.
    pub(crate) fn submit(&mut self, command: &SystemCommand) {
        if let Some(place) = self.leader_place(ShardId::SYSTEM) {
            self.propose_system(place, command);
        }
    }

    /// Proposes a command to `_system` on this node, and ignores the result.
    pub(crate) fn propose_system(&mut self, place: usize, command: &SystemCommand) {
        self.report(|| format!("node {place} proposes {command:?}"));
        self.propose(place, ShardId::SYSTEM, system_entry(command), Waiter::Nobody);
    }

    /// Proposes a command on this node, whether it leads the shard or not.
    pub(crate) fn propose(&mut self, place: usize, shard: ShardId, command: Vec<u8>, to: Waiter) {
        let (token, deadline_ms) = (self.clients.token(place, to), self.deadline_ms(place));
        self.give(place, Input::Propose { shard, token, command, deadline_ms });
    }

    /// True if an operation may start that can make shards smaller. The budget then assumes the fewest voters.
    pub(crate) fn begin_shrinking(&mut self) -> bool {
        let is_safe = self.operator.has_shrunk
            || (self.faulty_places().len() <= 1 && self.wrong_clocks().len() <= 1);
        let is_allowed = is_safe && self.operator.disaster.is_none();
        self.operator.has_shrunk |= is_allowed;
        is_allowed
    }

    /// Starts the first absent node, with its old disk if it still has one.
    pub(crate) fn scale_up(&mut self) -> bool {
        let Some(place) = self.nodes.iter().position(|node| node.is_absent) else { return false };
        self.report(|| format!("operator starts node {place}"));
        self.nodes[place].is_absent = false;
        self.restart(place);
        true
    }

    /// Stops the last one or two nodes together and does not start them again, as `kubectl scale` does. Their disks
    /// are kept. Unless `is_graceful`, they vanish without asking the stop guard.
    pub(crate) fn scale_down(&mut self, pick: u64, is_graceful: bool) -> bool {
        let present = self.nodes.iter().filter(|node| !node.is_absent);
        let present: Vec<usize> = present.map(|node| node.place).collect();
        let count = (1 + pick as usize % 2).min(present.len().saturating_sub(VOTERS_MIN));
        if count == 0 || !self.begin_shrinking() {
            return false;
        }
        for &place in present.iter().rev().take(count) {
            self.nodes[place].is_absent = true;
            if is_graceful || !self.crash_for(place, RESTART_US, pick, false) {
                self.request_stop(place);
            }
        }
        true
    }

    fn request_stop(&mut self, place: usize) {
        if let Some(process) = &mut self.nodes[place].process {
            process.placement.stopping_since.get_or_insert(process.placement.now);
        }
    }

    /// Ends a process in an orderly way, unless the budget forbids that now.
    pub(crate) fn exit(&mut self, place: usize) {
        let unsynced = self.nodes[place].disk.unsynced();
        if self.may_crash(place, unsynced) {
            self.crash(place, unsynced as u64);
            self.later(RESTART_US, Repair::Restart(place));
        }
    }

    /// Starts restarting all nodes, from the last to the first, as a `StatefulSet` does.
    pub(crate) fn begin_rolling_restart(&mut self) -> bool {
        // The planner drains a node that cannot stop otherwise.
        let may_begin = self.operator.rolling_restart.is_none() && self.begin_shrinking();
        if may_begin {
            self.stop_next(self.nodes.len());
        }
        may_begin
    }

    /// Stops the next running node below slot `end`, or completes the rolling restart.
    fn stop_next(&mut self, end: usize) {
        let next = self.nodes[..end].iter().rfind(|node| node.process.is_some() && !node.is_absent);
        self.operator.rolling_restart = next.map(|node| (node.place, node.boot));
        match self.operator.rolling_restart {
            Some((place, _)) => self.request_stop(place),
            None => self.counts.rolling_restarts += 1,
        }
    }

    /// Continues a rolling restart once the restarted node is ready.
    pub(crate) fn drive_rolling_restart(&mut self) {
        let Some((place, boot)) = self.operator.rolling_restart else { return };
        let node = &self.nodes[place];
        let is_ready = node.process.as_ref().is_some_and(|process| process.watch.is_ready);
        if node.is_absent || (node.boot > boot && is_ready) {
            self.stop_next(place);
        }
    }

    /// Drains the node in slot `place`, or cancels its drain.
    pub(crate) fn toggle_drain(&mut self, place: usize) -> bool {
        let node = self.nodes[place].id;
        match self.metadata.node(node).map(|entity| entity.state) {
            Some(NodeState::Active) => self.vacate(node, NodeIntent::Drain),
            Some(NodeState::Draining) => {
                self.set_intent(node, NodeIntent::Stay);
                true
            }
            _ => false,
        }
    }

    /// Decommissions a node that is permanently gone or scaled away if there is one, or else the one in slot `place`.
    pub(crate) fn decommission(&mut self, place: usize) -> bool {
        let is_gone = |id: &NodeId| self.place_of(*id).is_none_or(|at| self.nodes[at].is_absent);
        let gone = self.metadata.nodes_in(NodeState::Active).find(is_gone);
        self.vacate(gone.unwrap_or(self.nodes[place].id), NodeIntent::Decommission)
    }

    fn vacate(&mut self, node: NodeId, intent: NodeIntent) -> bool {
        let nodes = BTreeSet::from([node]);
        let request = match intent {
            NodeIntent::Decommission => PlanRequest::Decommission(nodes),
            _ => PlanRequest::Drain(nodes),
        };
        let command = SetNodeState { intent, nodes: BTreeSet::from([node]) };
        self.submit_after_dry_run(request, SystemCommand::SetNodeState(command))
    }

    pub(crate) fn set_intent(&mut self, node: NodeId, intent: NodeIntent) {
        let nodes = BTreeSet::from([node]);
        self.submit(&SystemCommand::SetNodeState(SetNodeState { intent, nodes }));
    }

    /// Changes the replication factor from three to five, or back to three.
    pub(crate) fn change_replication_factor(&mut self) -> bool {
        let factor = if self.metadata.replication_factor == VOTERS_MIN { 5 } else { VOTERS_MIN };
        let command =
            SystemCommand::SetReplicationFactor(SetReplicationFactor { factor: factor as u8 });
        factor <= self.nodes.len()
            && self.submit_after_dry_run(PlanRequest::ReplicationFactor(factor), command)
    }

    /// Moves one replica of a shard to another node. The old replica votes until the change is done, and may lead.
    pub(crate) fn move_replica(&mut self, shard: &ShardEntity, pick: u64) -> bool {
        self.change_replicas(shard, 1, 1, pick)
    }

    /// Adds and removes several replicas of a shard in one change. The planner then restores the replication factor.
    pub(crate) fn resize(&mut self, shard: &ShardEntity, pick: u64) -> bool {
        let (voters, some) = (shard.replicas.len(), 1 + (pick / 4 % 2) as usize);
        let all = self.spare_nodes(shard, 0).len().min(voters);
        let (add, remove) = match pick % 4 {
            0 => (some, 0),
            1 => (0, some.min(voters.saturating_sub(VOTERS_MIN))),
            2 => (all, all),
            _ => (some, (3 - some).min((voters + some).saturating_sub(VOTERS_MIN))),
        };
        self.begin_shrinking() && self.change_replicas(shard, add, remove, pick / 8)
    }

    /// Adds a learner, and abandons it after `wait_us`.
    pub(crate) fn add_learner(&mut self, shard: &ShardEntity, wait_us: Micros, pick: u64) -> bool {
        let is_added = self.change_replicas(shard, 1, 0, pick);
        if is_added {
            self.later(wait_us, Repair::Abandon(shard.id, pick));
        }
        is_added
    }

    /// Abandons a joining replica, even if it was promoted a moment ago, and sometimes replaces it.
    pub(crate) fn abandon_learner(&mut self, shard: ShardId, pick: u64) {
        let Some(entity) = self.metadata.shard(shard).cloned() else { return };
        let Some(learner) = entity.incoming().next() else { return };
        let mut add = self.spare_nodes(&entity, pick);
        add.truncate(pick as usize / 8 % 2);
        let staying = entity.replicas.iter().filter(|one| one.in_new_set).count();
        // Like the planner, keep a quorum of the voters that must sign the next trust bundle.
        let can_sign = shard != ShardId::SYSTEM || 2 * entity.incoming().count() < staying;
        // The shard must not end up smaller than before.
        if can_sign && add.len() + entity.incoming().count() > entity.leaving().count() {
            self.submit_change(&entity, add, vec![learner.replica_id]);
        }
    }

    fn change_replicas(
        &mut self,
        shard: &ShardEntity,
        add: usize,
        remove: usize,
        pick: u64,
    ) -> bool {
        let mut nodes = self.spare_nodes(shard, pick);
        let is_possible = add + remove > 0 && add <= nodes.len() && self.has_all_copies(shard);
        if !is_possible || self.operator.disaster.is_some() {
            return false;
        }
        nodes.truncate(add);
        let voters = shard.replicas.iter().map(|one| one.replica_id).cycle();
        let first = (pick / 8) as usize % shard.replicas.len();
        self.submit_change(shard, nodes, voters.skip(first).take(remove).collect());
        true
    }

    fn submit_change(&mut self, shard: &ShardEntity, add: Vec<NodeId>, remove: Vec<ReplicaId>) {
        let change = ChangeReplicas { shard: shard.id, epoch: shard.epoch, add, remove };
        self.submit(&SystemCommand::ChangeReplicas(change));
    }

    /// The eligible nodes without a replica of the shard, in an order that `pick` selects.
    fn spare_nodes(&self, shard: &ShardEntity, pick: u64) -> Vec<NodeId> {
        let mut nodes = self.eligible_nodes();
        nodes.retain(|&node| shard.replica_on(node).is_none());
        let first = (pick as usize).checked_rem(nodes.len()).unwrap_or(0);
        nodes.rotate_left(first);
        nodes
    }
}
