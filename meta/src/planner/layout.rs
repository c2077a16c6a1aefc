//! The planner's model of the cluster, in which every change in progress counts as completed.
//!
//! The layout tracks the effect of changes on nodes and shards; the planner stages decide what to change. Nodes, shards
//! and zones are identified by their indexes.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_proof::Threshold;
use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity, ShardReplica};
use ledger_types::{NodeId, ReplicaId, ShardId};

use super::departures::SHUTDOWN_GRACE;
use super::health::{Losses, NodeHealth, find_losses};
use super::reports::{REPORT_TIMEOUT, SHARD_BYTES_MAX};
use super::wait::Wait;
use super::{
    ClusterView, Neighbor, PlanBlocker, PlanReason, REPLICATION_FACTOR_MAX, ReplicaChange,
};
use ledger_router::placement::Voter;

/// How long a node must have reported steadily before it receives replicas or leaders.
pub(super) const WARMUP: Duration = Duration::from_secs(30);
/// How long five nodes must have reported steadily before `_system` grows to five voters.
pub(super) const SYSTEM_GROWS_AFTER: Duration = Duration::from_secs(600);
/// Cooldown after a shard's last change before it is moved for zone spread or bytes. It keeps a new shard in place
/// until the vaults that it was created for begin to arrive.
pub(super) const MOVE_COOLDOWN: Duration = Duration::from_secs(30);
/// Cooldown before decisions by write load, which is a five-minute average and must reflect the last change.
pub(super) const LOAD_COOLDOWN: Duration = Duration::from_secs(600);
/// Maximum number of incoming replicas per node. Each one copies the whole state of its shard.
pub(super) const INCOMING_PER_NODE_MAX: usize = 2;
/// Fixed cost of a replica, for its share of the Raft log. It also makes empty shards spread by count.
pub(super) const LOG_BYTES: u64 = 64 << 20;
/// Divisor of the disk size that gives the space which must remain free after a replica is added.
const DISK_RESERVE_PART: u64 = 10;
/// Upper bound for the space that must remain free.
const DISK_RESERVE_BYTES_MAX: u64 = 8 << 30;
/// The zone index of nodes without a zone. Each of them is its own failure domain.
pub(super) const NO_ZONE: usize = 0;

/// The load metric that is balanced across nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Measure {
    /// Bytes of replicas.
    Bytes,
    /// Writes per second that a node's replicas apply.
    Writes,
}

#[derive(Clone, Debug)]
pub(super) struct NodeLayout {
    pub(super) id: NodeId,
    pub(super) zone: usize,
    pub(super) state: NodeState,
    pub(super) health: NodeHealth,
    /// True if the node may receive replicas and leaders.
    pub(super) is_eligible: bool,
    /// True if the node is eligible, or will be once it has reported for long enough.
    pub(super) is_suitable: bool,
    /// True if the node is active and stopping, and will be suitable again if it restarts.
    is_restarting: bool,
    /// True if leadership must be transferred away from the node.
    pub(super) is_leaving: bool,
    /// True if the node has been steady for long enough to count towards the size of `_system`.
    is_established: bool,
    /// Number of replicas that are being added to the node.
    pub(super) incoming: usize,
    free_bytes: u64,
    reserve_bytes: u64,
    bytes: u64,
    writes: u64,
    /// Indexes of the shards with a voter on the node.
    pub(super) shards: Vec<usize>,
}

/// A voter of a shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoterLayout {
    pub(super) node: usize,
    pub(super) replica_id: ReplicaId,
    /// True while the replica is still a learner.
    pub(super) is_incoming: bool,
    /// True if the replica's node is reporting and the replica is not stuck.
    pub(super) is_alive: bool,
    /// True if the replica must be replaced.
    pub(super) is_lost: bool,
}

#[derive(Clone, Debug)]
pub(super) struct ShardLayout {
    pub(super) id: ShardId,
    epoch: u64,
    /// The voters after the change in progress.
    pub(super) voters: Vec<VoterLayout>,
    /// Nodes whose replica is being removed.
    leaving: Vec<usize>,
    pub(super) is_changing: bool,
    /// The voter counts before the change in progress, if there is one.
    old_votes: Votes,
    /// Time since the shard's voters or vaults last changed.
    pub(super) unchanged_for: Duration,
    /// For a transit shard, the shard that it must be co-located with.
    pub(super) neighbor: Option<ShardId>,
    /// True if the transit shard must not move yet.
    pub(super) awaits_adoption: bool,
    /// True for a transit shard and for its neighbor, which are both exempt from rebalancing.
    pub(super) is_pinned: bool,
    pub(super) leader: Option<usize>,
    /// True if the leader's cooldown has passed, so that leadership may be rebalanced by writes.
    pub(super) is_leader_cooled_down: bool,
    bytes: u64,
    pub(super) writes: u64,
}

impl ShardLayout {
    /// Counts the votes for the next trust bundle if the ongoing membership change of `_system` abandons the learners
    /// in `remove`. The current bundle already lists those learners, and a quorum of its voters must sign the next one.
    fn endorsing_votes(&self, remove: &[usize]) -> Votes {
        let established = self.voters.iter().filter(|voter| !voter.is_incoming).count();
        // Replacement learners cannot sign for earlier trust bundles, which may still lack links.
        let has_given_up = self.leaving.len() + established > self.old_votes.all;
        let staying = self.voters.iter().filter(|voter| !remove.contains(&voter.node));
        let signing = staying.filter(|voter| !(has_given_up && voter.is_incoming));
        Votes { all: self.voters.len(), ..Votes::of(signing) }
    }
}

/// Live and total voters of a voter set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Votes {
    alive: usize,
    all: usize,
}

impl Votes {
    fn of<'a>(voters: impl IntoIterator<Item = &'a VoterLayout>) -> Votes {
        voters.into_iter().fold(Votes::default(), |votes, voter| Votes {
            alive: votes.alive + usize::from(voter.is_alive),
            all: votes.all + 1,
        })
    }

    fn is_majority(self) -> bool {
        self.alive * 2 > self.all
    }
}

/// The model of the whole cluster.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) nodes: Vec<NodeLayout>,
    pub(super) shards: Vec<ShardLayout>,
    pub(super) zones: usize,
    /// Number of active nodes, whether or not they are responsive.
    pub(super) active: usize,
    /// Number of nodes that count towards the size of `_system`.
    established: usize,
    pub(super) factor: usize,
    pub(super) threshold: Threshold,
    /// Blockers that were found while building the layout.
    pub(super) blockers: Vec<PlanBlocker>,
    /// Unresponsive nodes whose replacement timeout has not expired.
    pub(super) down_nodes: Vec<Wait>,
    next_replica_id: u64,
}

impl Layout {
    pub(super) fn new(view: &ClusterView<'_>) -> Layout {
        assert!(view.nodes.is_sorted_by_key(|node| node.id), "nodes must be sorted by ID");
        assert!(view.shards.is_sorted_by_key(|shard| shard.id), "shards must be sorted by ID");
        let factor = view.settings.replication_factor;
        assert!(
            (1..=REPLICATION_FACTOR_MAX).contains(&factor),
            "the replication factor must be validated"
        );
        let losses = find_losses(view);
        let mut zones: BTreeMap<&str, usize> = BTreeMap::from([("", NO_ZONE)]);
        let mut nodes = Vec::with_capacity(view.nodes.len());
        for node in view.nodes {
            let next = zones.len();
            let zone = *zones.entry(&node.zone).or_insert(next);
            nodes.push(node_layout(view, node, zone, &losses));
        }
        let mut layout = Layout {
            nodes,
            shards: Vec::with_capacity(view.shards.len()),
            zones: zones.len(),
            active: 0,
            established: 0,
            factor,
            threshold: view.settings.threshold,
            blockers: Vec::new(),
            down_nodes: losses.waits,
            next_replica_id: 0,
        };
        layout.count_nodes();
        for shard in view.shards {
            match layout.shard_layout(view, shard) {
                Ok(shard) => layout.insert(shard),
                Err(rejection) => layout.blockers.push(rejection),
            }
        }
        layout
    }

    pub(super) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.binary_search_by_key(&node, |one| one.id).ok()
    }

    fn shard_layout(
        &self,
        view: &ClusterView<'_>,
        entity: &ShardEntity,
    ) -> Result<ShardLayout, PlanBlocker> {
        let is_changing = entity.is_changing();
        let (mut voters, mut leaving, mut old) = (Vec::new(), Vec::new(), Vec::new());
        for replica in &entity.replicas {
            let unknown = PlanBlocker::UnknownNode { node: replica.node };
            let node = self.index_of(replica.node).ok_or(unknown)?;
            let voter = self.voter_layout(view, entity.id, replica, node);
            if replica.in_old_set {
                old.push(voter);
            }
            match replica.in_new_set {
                true => voters
                    .push(VoterLayout { is_incoming: is_changing && !replica.in_old_set, ..voter }),
                false => leaving.push(node),
            }
        }
        let leader = view.reports.leader(view.now, entity.id);
        let load = view.reports.load(entity.id);
        let neighbor = view.neighbors.get(&entity.id);
        let bytes = load.bytes.max(neighbor.map_or(0, |neighbor| neighbor.bytes));
        let is_neighbor = |one: &Neighbor| one.shard == entity.id;
        Ok(ShardLayout {
            id: entity.id,
            epoch: entity.epoch,
            voters,
            leaving,
            is_changing,
            old_votes: Votes::of(&old),
            unchanged_for: view.reports.unchanged_for(view.now, entity.id, entity.epoch),
            neighbor: neighbor.map(|neighbor| neighbor.shard),
            awaits_adoption: neighbor.is_some_and(|neighbor| neighbor.awaits_adoption),
            is_pinned: neighbor.is_some() || view.neighbors.values().any(is_neighbor),
            leader: leader.and_then(|(node, _)| self.index_of(node)),
            is_leader_cooled_down: leader.is_some_and(|(_, since)| since >= LOAD_COOLDOWN),
            bytes: bytes.min(SHARD_BYTES_MAX) + LOG_BYTES,
            writes: load.writes_per_second,
        })
    }

    fn voter_layout(
        &self,
        view: &ClusterView<'_>,
        shard: ShardId,
        replica: &ShardReplica,
        node: usize,
    ) -> VoterLayout {
        let health = self.nodes[node].health;
        let stuck = view.reports.stuck(replica.node, replica.replica_id);
        let blocks_shutdown = view.blocking_shutdown.contains(&shard)
            && view.reports.silence(view.now, replica.node) >= SHUTDOWN_GRACE;
        VoterLayout {
            node,
            replica_id: replica.replica_id,
            is_incoming: false,
            is_alive: health >= NodeHealth::Unsteady && stuck.is_none(),
            is_lost: health == NodeHealth::Lost
                || blocks_shutdown
                || stuck.is_some_and(|duration| duration >= view.settings.node_lost_after),
        }
    }

    fn insert(&mut self, shard: ShardLayout) {
        let index = self.shards.len();
        for voter in &shard.voters {
            self.next_replica_id = self.next_replica_id.max(voter.replica_id.0 + 1);
            let node = &mut self.nodes[voter.node];
            node.bytes += shard.bytes;
            node.writes += shard.writes;
            node.shards.push(index);
            if voter.is_incoming {
                node.incoming += 1;
                node.free_bytes = node.free_bytes.saturating_sub(shard.bytes);
            }
        }
        self.shards.push(shard);
    }

    pub(super) fn load(&self, node: usize, measure: Measure) -> u64 {
        match measure {
            Measure::Bytes => self.nodes[node].bytes,
            Measure::Writes => self.nodes[node].writes,
        }
    }

    pub(super) fn weight(&self, shard: usize, measure: Measure) -> u64 {
        match measure {
            Measure::Bytes => self.shards[shard].bytes,
            Measure::Writes => self.shards[shard].writes,
        }
    }

    /// Number of voters of the shard before the change in progress.
    pub(super) fn voters_before(&self, shard: usize) -> usize {
        self.shards[shard].old_votes.all
    }

    /// True if the node has a replica of the shard, including one that is being removed.
    pub(super) fn has_replica(&self, node: usize, shard: usize) -> bool {
        let shard = &self.shards[shard];
        shard.leaving.contains(&node) || shard.voters.iter().any(|voter| voter.node == node)
    }

    /// True if the node could take a replica of the shard, ignoring the limit on incoming replicas.
    pub(super) fn fits(&self, node: usize, shard: usize) -> bool {
        let has_room = self.has_room(node, self.shards[shard].bytes);
        self.nodes[node].is_eligible && !self.has_replica(node, shard) && has_room
    }

    pub(super) fn has_room(&self, node: usize, bytes: u64) -> bool {
        let needed_bytes = self.nodes[node].reserve_bytes.saturating_add(bytes);
        self.nodes[node].free_bytes >= needed_bytes
    }

    /// The error for a shard whose new replica fits on no node.
    pub(super) fn no_eligible_node(&self, shard: usize) -> PlanBlocker {
        let eligible = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_eligible);
        let (mut nodes, mut full, bytes) = (0, 0, self.shards[shard].bytes);
        for node in eligible {
            nodes += 1;
            full += usize::from(!self.has_replica(node, shard) && !self.has_room(node, bytes));
        }
        PlanBlocker::NoEligibleNode { shard: self.shards[shard].id, nodes, full }
    }

    fn count_nodes(&mut self) {
        self.active = self.nodes.iter().filter(|node| node.state == NodeState::Active).count();
        self.established = self.nodes.iter().filter(|node| node.is_established).count();
    }

    /// The minimum and maximum number of voters that the shard should have. Lost nodes change neither bound, so that
    /// losing one replica never causes the removal of a live one.
    pub(super) fn wanted_voters(&self, shard: usize) -> (usize, usize) {
        let active = self.active;
        let voters = self.shards[shard].voters.len();
        let (least, most) = match self.shards[shard].id {
            ShardId::SYSTEM => {
                (if self.established >= 5 { 5 } else { 3 }, if active >= 5 { 5 } else { 3 })
            }
            _ => (self.factor, self.factor | 1),
        };
        let least = odd_up_to(least.min(active));
        match self.threshold {
            Threshold::Majority => (least, most),
            // Adding voters would weaken a fixed signature threshold, and removing too many would make it unreachable.
            Threshold::Fixed(count) => (least.min(voters), most.max(usize::from(count) | 1)),
        }
    }

    /// The minimum number of voters that a drain may leave. Below it, drained replicas must be replaced.
    pub(super) fn fewest_after_drain(&self, shard: usize) -> usize {
        let wanted = match self.shards[shard].id {
            ShardId::SYSTEM if self.active <= 1 => 1,
            ShardId::SYSTEM => odd_up_to(self.active.min(5)).max(self.factor.min(3)),
            _ => self.factor,
        };
        wanted.max(self.fewest_signers())
    }

    /// The minimum number of voters that can sign a checkpoint.
    fn fewest_signers(&self) -> usize {
        match self.threshold {
            Threshold::Majority => 1,
            Threshold::Fixed(count) => usize::from(count),
        }
    }

    /// Number of the shard's voters in the zone, not counting those on the nodes in `except`.
    pub(super) fn zone_peers(&self, shard: usize, zone: usize, except: &[usize]) -> usize {
        let voters = self.shards[shard].voters.iter().map(|voter| voter.node);
        let others = voters.filter(|node| !except.contains(node));
        match zone {
            NO_ZONE => 0,
            _ => others.filter(|node| self.nodes[*node].zone == zone).count(),
        }
    }

    /// Why the change must not start, if it could stall halfway because of an unresponsive node.
    pub(super) fn find_rejection(
        &self,
        shard: usize,
        add: &[usize],
        remove: &[usize],
    ) -> Option<PlanBlocker> {
        let shard = &self.shards[shard];
        let before = if shard.is_changing { shard.old_votes } else { Votes::of(&shard.voters) };
        let staying = shard.voters.iter().filter(|voter| !remove.contains(&voter.node));
        let staying = Votes::of(staying);
        let after = Votes { alive: staying.alive + add.len(), all: staying.all + add.len() };
        // The new voters of `_system` must sign their own trust bundle, which incoming replicas cannot do yet. If all
        // remaining voters are alive, as when a single node grows to three, a majority of the cluster's nodes can
        // confirm it instead.
        let needs_signers = shard.id == ShardId::SYSTEM && !shard.is_changing;
        let confirming = match needs_signers && staying.alive < staying.all {
            true => Votes { all: after.all, ..staying },
            false => after,
        };
        let is_abandoning = shard.id == ShardId::SYSTEM && shard.is_changing && !remove.is_empty();
        let endorsing = if is_abandoning { shard.endorsing_votes(remove) } else { after };
        let votes = [before, after, confirming, endorsing];
        if let Some(votes) = votes.into_iter().find(|votes| !votes.is_majority()) {
            let Votes { alive, all: voters } = votes;
            return Some(PlanBlocker::NoMajority { shard: shard.id, alive, voters });
        }
        let threshold = self.fewest_signers();
        if after.all < threshold.min(shard.voters.len()) {
            return Some(PlanBlocker::FixedThreshold {
                shard: shard.id,
                voters: after.all,
                threshold,
            });
        }
        // The voters of `_system` sign the trust bundle that names the next ones.
        let is_signed = shard.id != ShardId::SYSTEM || before.alive >= threshold;
        let rejection = PlanBlocker::TooFewSigners { alive: before.alive, required: threshold };
        (!is_signed).then_some(rejection)
    }

    /// Applies a change of the shard's voters. The caller must have validated it.
    pub(super) fn change(
        &mut self,
        index: usize,
        add: &[usize],
        remove: &[usize],
        reason: PlanReason,
    ) -> ReplicaChange {
        assert_eq!(
            self.find_rejection(index, add, remove),
            None,
            "the change must be able to complete"
        );
        assert!(
            add.iter().all(|node| self.fits(*node, index)),
            "new replicas must fit on their nodes"
        );
        if !self.shards[index].is_changing {
            self.shards[index].old_votes = Votes::of(&self.shards[index].voters);
        }
        let removed = remove.iter().map(|node| self.remove_voter(index, *node)).collect();
        for node in add {
            self.add_voter(index, *node);
        }
        let shard = &mut self.shards[index];
        assert!(!shard.voters.is_empty(), "a shard must keep at least one voter");
        let change = ReplicaChange {
            shard: shard.id,
            epoch: shard.epoch,
            add: add.iter().map(|node| self.nodes[*node].id).collect(),
            remove: removed,
            reason,
            bytes: shard.bytes - LOG_BYTES,
        };
        shard.is_changing = true;
        shard.epoch += 1;
        change
    }

    fn add_voter(&mut self, index: usize, node: usize) {
        let shard = &mut self.shards[index];
        let replica_id = ReplicaId(self.next_replica_id);
        self.next_replica_id += 1;
        let voter =
            VoterLayout { node, replica_id, is_incoming: true, is_alive: true, is_lost: false };
        shard.voters.push(voter);
        let node = &mut self.nodes[node];
        assert!(node.incoming < INCOMING_PER_NODE_MAX, "too many incoming replicas on a node");
        node.incoming += 1;
        node.bytes += shard.bytes;
        node.writes += shard.writes;
        node.free_bytes = node.free_bytes.saturating_sub(shard.bytes);
        node.shards.push(index);
    }

    fn remove_voter(&mut self, index: usize, node: usize) -> Voter {
        let shard = &mut self.shards[index];
        let position = shard.voters.iter().position(|voter| voter.node == node);
        let voter = shard.voters.remove(position.expect("the removed replica must be a voter"));
        assert!(
            voter.is_incoming || !shard.is_changing,
            "a shard allows one membership change at a time"
        );
        shard.leaving.push(node);
        let node = &mut self.nodes[node];
        node.incoming -= usize::from(voter.is_incoming);
        node.bytes -= shard.bytes;
        node.writes -= shard.writes;
        node.shards.retain(|shard| *shard != index);
        Voter { node: node.id, replica_id: voter.replica_id }
    }

    /// Drains a node in a dry run.
    pub(super) fn drain(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.state = NodeState::Draining;
        (node.is_eligible, node.is_suitable, node.is_established, node.is_leaving) =
            (false, false, false, true);
        node.is_restarting = false;
        self.count_nodes();
    }

    /// For dry runs: assumes that stopping nodes restart, and can then receive replicas.
    pub(super) fn expect_restarts(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.is_suitable |= node.is_restarting);
    }

    /// For dry runs: completes every change in progress that can complete, and ends all cooldowns.
    pub(super) fn settle(&mut self) {
        for node in &mut self.nodes {
            node.health = match node.health {
                NodeHealth::Unsteady => NodeHealth::Steady,
                health => health,
            };
            node.is_eligible = node.is_suitable && node.health == NodeHealth::Steady;
            node.is_established = node.is_eligible;
        }
        self.count_nodes();
        for shard in &mut self.shards {
            shard.unchanged_for = Duration::MAX;
            let is_stopped = shard.voters.iter().any(|voter| voter.is_incoming && !voter.is_alive);
            let votes = Votes::of(&shard.voters);
            let can_end = votes.is_majority() && shard.old_votes.is_majority() && !is_stopped;
            if !shard.is_changing || !can_end {
                continue;
            }
            for voter in shard.voters.iter_mut().filter(|voter| voter.is_incoming) {
                voter.is_incoming = false;
                self.nodes[voter.node].incoming -= 1;
            }
            for node in shard.leaving.drain(..) {
                self.nodes[node].free_bytes += shard.bytes;
            }
            shard.is_changing = false;
            shard.epoch += 1;
            let stays = |leader: &usize| shard.voters.iter().any(|voter| voter.node == *leader);
            let leader = shard.leader.filter(stays);
            shard.leader = leader.or_else(|| shard.voters.first().map(|voter| voter.node));
        }
    }
}

fn node_layout(
    view: &ClusterView<'_>,
    node: &NodeEntity,
    zone: usize,
    losses: &Losses,
) -> NodeLayout {
    let steady_for = view.reports.steady_for(view.now, node.id);
    let report = view.reports.report(node.id);
    let health = if losses.nodes.contains(&node.id) {
        NodeHealth::Lost
    } else if view.reports.silence(view.now, node.id) > REPORT_TIMEOUT || report.is_none() {
        NodeHealth::Quiet
    } else if steady_for < WARMUP {
        NodeHealth::Unsteady
    } else {
        NodeHealth::Steady
    };
    // A node that does not support the cluster's feature level would stop at the first entry of that level.
    let is_able = report.is_some_and(|report| report.feature_level >= view.settings.feature_level);
    let is_stopping = report.is_some_and(|report| report.is_stopping);
    let is_leaving = node.state != NodeState::Active || is_stopping;
    let is_suitable = !is_leaving && is_able;
    let is_eligible = is_suitable && health == NodeHealth::Steady;
    let (used, free) =
        report.map_or((0, 0), |report| (report.disk_used_bytes, report.disk_free_bytes));
    NodeLayout {
        id: node.id,
        zone,
        state: node.state,
        health,
        is_eligible,
        is_suitable,
        is_restarting: is_stopping && is_able && node.state == NodeState::Active,
        is_leaving,
        is_established: is_eligible && steady_for >= SYSTEM_GROWS_AFTER,
        incoming: 0,
        free_bytes: free,
        reserve_bytes: (used.saturating_add(free) / DISK_RESERVE_PART).min(DISK_RESERVE_BYTES_MAX),
        bytes: 0,
        writes: 0,
        shards: Vec::new(),
    }
}

/// The largest odd number up to `count`, or 0 for 0. An even number of voters costs one more replica and tolerates no
/// more failures.
pub(super) fn odd_up_to(count: usize) -> usize {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}
