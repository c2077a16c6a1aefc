//! The health of one shard: whether it accepts writes, and whether it has its configured redundancy.
//!
//! The checks run from the worst impact to the least, and the first finding is reported. The conditions are listed in
//! `docs/operations/README.md`.

use std::collections::{BTreeMap, BTreeSet};

use ledger_proto::v1;

use super::{counted, joined};

/// Health of one shard.
#[derive(Clone, Debug, Default)]
pub struct ShardHealth {
    /// Shard ID.
    pub number: u64,
    /// Name of the shard's leader, if any node knows one.
    pub leader: Option<String>,
    /// Names of the shard's voters. During a membership change, these are the target voters.
    pub voters: Vec<String>,
    /// Names of the voters before the membership change in progress; empty if there is none.
    pub voters_outgoing: Vec<String>,
    /// Number of vaults that the shard owns.
    pub vaults: u64,
    /// True if a quorum of the shard's voters is running.
    pub has_quorum: bool,
    /// True if the shard would still have a healthy quorum after losing any one voter.
    pub has_spare: bool,
    /// The problem or its remedy. A voter that is merely unreachable is reported with its node instead.
    pub problem: Option<String>,
    /// The writes that are unavailable because of the problem, if any.
    pub outage: Option<Outage>,
}

/// The writes that a shard rejects or stalls.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Outage {
    /// Writes to all vaults of the shard are affected.
    Shard,
    /// Writes to this many vaults are affected.
    Vaults(u64),
}

/// A replica on a node that responded.
#[derive(Clone, Copy)]
struct Replica<'a> {
    node: &'a v1::NodeSummary,
    status: &'a v1::GroupStatus,
}

impl Replica<'_> {
    fn is_disk_full(&self) -> bool {
        self.node.disk_level() == v1::DiskLevel::Full
    }

    fn is_disk_low(&self) -> bool {
        matches!(self.node.disk_level(), v1::DiskLevel::Low | v1::DiskLevel::Full)
    }

    fn is_corrupt(&self) -> bool {
        !self.status.damage.is_empty()
    }
}

type Condition = fn(&Replica<'_>) -> bool;

/// Why a running replica is not a full, current copy, with the text that precedes the names of the nodes.
const REPLICA_FAULTS: [(Condition, &str); 6] = [
    (|one| !one.node.store_corruption.is_empty(), "the store is corrupt and awaits replacement on"),
    (|one| one.is_corrupt(), "replica is corrupt and being rebuilt on"),
    (|one| one.status.diverged_vaults > 0, "vaults are in quarantine on"),
    (|one| one.is_disk_full(), "the disk is full on"),
    (|one| one.status.is_leaderless, "no contact with the leader on"),
    (|one| one.status.is_lagging, "the replica is lagging on"),
];

/// All status responses about one shard.
pub(super) struct ShardView<'a> {
    placement: &'a v1::ShardPlacement,
    /// The shard's replicas by node ID.
    replicas: BTreeMap<u64, Replica<'a>>,
    /// Node names by node ID.
    names: &'a BTreeMap<u64, &'a str>,
    /// IDs of the nodes that responded.
    responders: BTreeSet<u64>,
}

impl<'a> ShardView<'a> {
    pub(super) fn new(
        placement: &'a v1::ShardPlacement,
        statuses: &[&'a v1::GetStatusResponse],
        names: &'a BTreeMap<u64, &'a str>,
    ) -> ShardView<'a> {
        let replicas = statuses.iter().filter_map(|reply| {
            let mut all = reply.system.iter().chain(&reply.groups);
            let status = all.find(|group| group.group == placement.shard)?;
            let node = reply.node.as_ref()?;
            Some((node.node_id, Replica { node, status }))
        });
        let responders = statuses.iter().filter_map(|reply| Some(reply.node.as_ref()?.node_id));
        ShardView {
            placement,
            replicas: replicas.collect(),
            names,
            responders: responders.collect(),
        }
    }

    pub(super) fn health(&self) -> ShardHealth {
        let (outage, problem) = if let Some(problem) = self.shard_outage() {
            (Some(Outage::Shard), Some(problem))
        } else if let Some((vaults, problem)) = self.vault_outage() {
            (Some(Outage::Vaults(vaults)), Some(problem))
        } else {
            (None, self.degradation())
        };
        let is_healthy: Condition = |one| !REPLICA_FAULTS.iter().any(|(has, _)| has(one));
        let sorted_names = |nodes: &[u64]| -> Vec<String> {
            let names: BTreeSet<String> = nodes.iter().map(|node| self.name(*node)).collect();
            names.into_iter().collect()
        };
        ShardHealth {
            number: self.placement.shard,
            leader: self.leader().map(|leader| self.name(leader.node.node_id)),
            voters: sorted_names(&self.placement.voters),
            voters_outgoing: sorted_names(&self.placement.voters_outgoing),
            vaults: self.placement.vaults_count,
            has_quorum: self.has_quorum(|_| true),
            has_spare: self.voter_sets().all(|set| self.count(set, is_healthy) > quorum(set)),
            problem,
            outage,
        }
    }

    /// Why no vault of the shard accepts writes.
    fn shard_outage(&self) -> Option<String> {
        if let Some(set) = self.voter_sets().find(|set| self.count(set, |_| true) < quorum(set)) {
            let down = set.iter().filter(|node| !self.replicas.contains_key(node));
            let down = down.map(|node| self.name(*node)).collect();
            return Some(restart_advice(down, quorum(set) - self.count(set, |_| true)));
        }
        let leader = self.leader();
        let voters = self.current_voters();
        // A leader rejects new data unless a quorum has free space. It assumes that unreachable voters do.
        let is_out_of_space = voters.len() - self.count(voters, |one| one.is_disk_low())
            < quorum(voters)
            || !self.has_quorum(|one| !one.is_disk_full())
            || leader.is_some_and(|leader| leader.is_disk_full());
        let is_stopped = match leader {
            Some(leader) => leader.status.is_stopped,
            None => !self.has_quorum(|one| !one.status.is_stopped),
        };
        let is_draining = |one: &Replica<'_>| {
            matches!(one.node.state(), v1::NodeState::Draining | v1::NodeState::Stopping)
        };
        // Catches failures that no other check identifies, such as a hung disk.
        let is_unconfirmed = self.placement.shard == 0
            && self.replicas.values().all(|one| one.node.state() == v1::NodeState::NoQuorum);
        let problem = if is_out_of_space {
            format!("disk space is low on {}", self.nodes_with(|one| one.is_disk_low()))
        } else if is_stopped {
            let nodes = self.nodes_with(|one| one.status.is_stopped);
            self.all_corrupt()
                .unwrap_or_else(|| format!("replica is corrupt and stopped on {nodes}"))
        } else if leader.is_none() && !self.has_quorum(|one| !one.status.is_leaderless) {
            let nodes = self.nodes_with(|one| one.status.is_leaderless);
            format!("no leader is elected on {nodes}; check the network between the nodes")
        } else if self.replicas.values().all(is_draining) {
            format!("shutting down on {}", self.nodes_with(is_draining))
        } else if is_unconfirmed {
            format!("no quorum is reachable from {}", self.nodes_with(|_| true))
        } else if self.placement.is_recovering {
            "its vaults are unavailable until the quorum recovery ends".to_owned()
        } else {
            return None;
        };
        Some(problem)
    }

    /// Returns how many vaults reject writes although the shard is available, and the cause.
    fn vault_outage(&self) -> Option<(u64, String)> {
        if self.placement.stalled_vaults > 0 {
            return Some((self.placement.stalled_vaults, "a vault move is stalled".to_owned()));
        }
        let leader = self.leader().filter(|leader| leader.status.diverged_vaults > 0)?;
        let name = self.name(leader.node.node_id);
        let problem = format!("vaults are in quarantine on the leader, node {name}");
        Some((leader.status.diverged_vaults, problem))
    }

    /// The problem, if any, of a shard that still accepts writes.
    fn degradation(&self) -> Option<String> {
        let fault = REPLICA_FAULTS
            .iter()
            .find(|(has, _)| self.count(self.current_voters(), *has) > 0)
            .map(|(has, text)| format!("{text} {}", self.nodes_with(*has)));
        let is_electing =
            self.leader().is_none() && self.replicas.values().any(|one| !one.status.is_asleep);
        self.all_corrupt()
            .or(fault)
            .or_else(|| self.under_replication())
            .or_else(|| is_electing.then(|| "leader election in progress".to_owned()))
    }

    fn all_corrupt(&self) -> Option<String> {
        let text = "every replica is corrupt; see docs/operations/vault-repair.md";
        self.replicas.values().all(Replica::is_corrupt).then(|| text.to_owned())
    }

    /// Describes under-replication: fewer voters than configured. Unreachable nodes are reported separately.
    fn under_replication(&self) -> Option<String> {
        let voters = self.current_voters();
        let is_unreachable =
            |node: &u64| self.names.contains_key(node) && !self.responders.contains(node);
        let missing = voters.iter().filter(|node| !self.replicas.contains_key(node));
        let missing: Vec<u64> = missing.filter(|node| !is_unreachable(node)).copied().collect();
        if !missing.is_empty() {
            return Some(format!("the replica is missing on {}", self.nodes(&missing)));
        }
        let (count, wanted) = (voters.len() as u64, self.placement.voters_wanted);
        let advice = match (self.names.len() as u64) < wanted {
            true => "; add nodes or lower the replication factor",
            false => "",
        };
        (count < wanted).then(|| format!("{count} of {}{advice}", counted(wanted, "replica")))
    }

    /// The leader of the highest reported term, if its node responded and a quorum is running.
    fn leader(&self) -> Option<Replica<'a>> {
        let following = self.replicas.values().filter(|one| one.status.leader_node_id != 0);
        let leader = following.max_by_key(|one| one.status.term)?.status.leader_node_id;
        self.replicas.get(&leader).copied().filter(|_| self.has_quorum(|_| true))
    }

    /// The voters that hold the data now. During a membership change the incoming ones may still be empty learners.
    fn current_voters(&self) -> &'a [u64] {
        match &self.placement.voters_outgoing[..] {
            [] => &self.placement.voters,
            outgoing => outgoing,
        }
    }

    /// The voter sets that each need a quorum (two in a joint configuration).
    fn voter_sets(&self) -> impl Iterator<Item = &'a [u64]> {
        let sets = [&self.placement.voters[..], &self.placement.voters_outgoing[..]];
        sets.into_iter().filter(|set| !set.is_empty())
    }

    fn has_quorum(&self, condition: Condition) -> bool {
        self.voter_sets().all(|set| self.count(set, condition) >= quorum(set))
    }

    fn count(&self, set: &[u64], condition: Condition) -> usize {
        set.iter().filter(|node| self.replicas.get(node).is_some_and(condition)).count()
    }

    /// Formats the nodes whose replicas match a predicate, as `node a` or `nodes a and b`.
    fn nodes_with(&self, condition: Condition) -> String {
        let found = self.replicas.iter().filter(|(_, replica)| condition(replica));
        self.nodes(&found.map(|(node, _)| *node).collect::<Vec<u64>>())
    }

    fn nodes(&self, nodes: &[u64]) -> String {
        let names: Vec<String> = nodes.iter().map(|node| self.name(*node)).collect();
        format!("{} {}", if names.len() == 1 { "node" } else { "nodes" }, joined(&names, "and"))
    }

    fn name(&self, node: u64) -> String {
        self.names.get(&node).map_or_else(|| format!("id:{node}"), |name| (*name).to_owned())
    }
}

fn quorum(voters: &[u64]) -> usize {
    voters.len() / 2 + 1
}

/// Advice on which nodes to start to restore quorum.
fn restart_advice(down: Vec<String>, needed: usize) -> String {
    match (down.len(), needed) {
        (1, _) => format!("start node {}", down[0]),
        (_, 1) => format!("start node {}", joined(&down, "or")),
        (all, needed) if all == needed => format!("start nodes {}", joined(&down, "and")),
        (_, needed) => format!("start {needed} of the nodes {}", joined(&down, "and")),
    }
}
