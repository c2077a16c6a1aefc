//! Test harness that applies plans to a model of the metadata, in the same way as the real commands.

use ledger_proof::system_entity::{NodeState, ReplicaRole, ShardReplica};
use ledger_types::{ReplicaId, StoreId, VaultRef};

use super::*;

mod neighbors;
mod properties;
mod rejections;
mod rules;
mod scaling;
mod service;
mod splits;
mod stages;
mod stalls;

/// Maximum number of rounds in which an undisturbed cluster must converge.
const ROUNDS_MAX: usize = 400;
static NO_SHARDS: BTreeSet<ShardId> = BTreeSet::new();

/// A model cluster that executes the plans.
#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) now: Duration,
    pub(super) nodes: Vec<Arc<NodeEntity>>,
    pub(super) shards: Vec<Arc<ShardEntity>>,
    /// Nodes that send no reports.
    pub(super) down: BTreeSet<NodeId>,
    pub(super) stopping: BTreeSet<NodeId>,
    pub(super) leaders: BTreeMap<ShardId, NodeId>,
    /// Bytes and writes per second of each shard.
    pub(super) loads: BTreeMap<ShardId, (u64, u64)>,
    /// Writes per second of each vault.
    pub(super) vaults: BTreeMap<ShardId, Vec<(VaultRef, u64)>>,
    /// When each stuck replica became stuck.
    pub(super) stuck: BTreeMap<ReplicaId, Duration>,
    pub(super) disk_bytes: u64,
    pub(super) reports: ReportTable,
    pub(super) settings: PlannerSettings,
    pub(super) neighbors: BTreeMap<ShardId, Neighbor>,
    next_replica_id: u64,
}

/// A compact format, for the inputs of failed property tests.
impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let zones: Vec<&str> = self.nodes.iter().map(|node| node.zone.as_str()).collect();
        write!(f, "zones {zones:?}")?;
        self.shards.iter().try_for_each(|shard| {
            let (bytes, writes) = self.loads[&shard.id];
            let voters = self.voters(shard.id.0);
            write!(f, "; {}: {voters:?} {} MiB {writes}/s", shard.id, bytes >> 20)
        })
    }
}

impl Cluster {
    /// One node for each zone, numbered from 1.
    pub(super) fn new(zones: &[&str]) -> Cluster {
        let mut cluster = Cluster {
            now: Duration::ZERO,
            nodes: Vec::new(),
            shards: Vec::new(),
            down: BTreeSet::new(),
            stopping: BTreeSet::new(),
            leaders: BTreeMap::new(),
            loads: BTreeMap::new(),
            vaults: BTreeMap::new(),
            stuck: BTreeMap::new(),
            disk_bytes: 1 << 50,
            reports: ReportTable::new(Duration::ZERO),
            settings: PlannerSettings {
                replication_factor: 3,
                threshold: Threshold::Majority,
                feature_level: 1,
                node_lost_after: Duration::from_secs(900),
                confirmed_lost: BTreeSet::new(),
                split_writes: None,
            },
            neighbors: BTreeMap::new(),
            next_replica_id: 1000,
        };
        for zone in zones {
            cluster.add_node(zone);
        }
        cluster
    }

    pub(super) fn add_node(&mut self, zone: &str) -> NodeId {
        let id = NodeId(self.nodes.len() as u64 + 1);
        self.nodes.push(Arc::new(NodeEntity {
            id,
            name: format!("n-{id}"),
            store_id: StoreId([id.0 as u8; 16]),
            address: format!("n-{id}:1"),
            public_key: [id.0 as u8; 32],
            state: NodeState::Active,
            zone: zone.to_owned(),
        }));
        id
    }

    /// Adds a shard that is led by the first of its nodes.
    pub(super) fn add_shard(&mut self, nodes: &[u64], bytes: u64, writes: u64) -> ShardId {
        let id = ShardId(self.shards.len() as u64);
        let replicas = nodes.iter().map(|node| {
            self.next_replica_id += 1;
            let replica_id = ReplicaId(self.next_replica_id);
            let (role, in_new_set) = (ReplicaRole::Voter, true);
            let node = NodeId(*node);
            ShardReplica { node, replica_id, role, in_old_set: false, in_new_set, is_added: false }
        });
        let replicas = replicas.collect();
        self.shards.push(Arc::new(ShardEntity { id, epoch: 1, replicas }));
        self.leaders.insert(id, NodeId(nodes[0]));
        self.loads.insert(id, (bytes, writes));
        id
    }

    pub(super) fn set_state(&mut self, node: u64, state: NodeState) {
        Arc::make_mut(&mut self.nodes[node as usize - 1]).state = state;
    }

    fn short_report(&self, node: NodeId) -> NodeReport {
        NodeReport {
            node,
            disk_free_bytes: self.disk_bytes,
            is_stopping: self.stopping.contains(&node),
            feature_level: 1,
            ..NodeReport::default()
        }
    }

    fn report(&self, node: NodeId) -> NodeReport {
        let led = self.leaders.iter().filter(|(_, leader)| **leader == node).map(|(shard, _)| {
            let (bytes, writes_per_second) = self.loads[shard];
            let busiest_vaults = self.vaults.get(shard).cloned().unwrap_or_default();
            let (shard, term) = (*shard, self.now.as_secs());
            let load = ShardLoad { shard, term, bytes, writes_per_second, ..ShardLoad::default() };
            ShardLoad { busiest_vaults, ..load }
        });
        let replicas = self.shards.iter().flat_map(|s| s.replicas.iter().map(|one| (s.id, one)));
        let stuck =
            replicas.filter(|(_, replica)| replica.node == node).filter_map(|(shard, one)| {
                let since = self.stuck.get(&one.replica_id)?;
                let duration = self.now - *since;
                Some(StuckReplica { shard, replica_id: one.replica_id, duration })
            });
        NodeReport { led: led.collect(), stuck: stuck.collect(), ..self.short_report(node) }
    }

    /// Advances time. Live nodes report, and shards whose leader is down elect another one.
    pub(super) fn wait(&mut self, seconds: u64) {
        let (begin, end) = (self.now, self.now + Duration::from_secs(seconds));
        self.elect();
        let nodes: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        while self.now < end {
            // Loads do not change during the wait, so intermediate reports can omit them.
            let is_short = self.now > begin && self.now + REPORT_TIMEOUT < end;
            self.now = (self.now + REPORT_TIMEOUT).min(end);
            for node in nodes.iter().filter(|node| !self.down.contains(node)) {
                let report = if is_short { self.short_report(*node) } else { self.report(*node) };
                self.reports.receive(self.now, report);
            }
            if !is_short {
                self.reports.observe(self.now, &self.nodes, &self.shards);
            }
        }
    }

    fn elect(&mut self) {
        for shard in &self.shards {
            let is_up = |replica: &&ShardReplica| {
                replica.role == ReplicaRole::Voter && !self.down.contains(&replica.node)
            };
            let leader = self.leaders.get(&shard.id);
            let up: Vec<NodeId> = shard.replicas.iter().filter(is_up).map(|one| one.node).collect();
            if leader.is_none_or(|leader| !up.contains(leader)) {
                match up.first() {
                    Some(first) => self.leaders.insert(shard.id, *first),
                    None => self.leaders.remove(&shard.id),
                };
            }
        }
    }

    pub(super) fn view(&self) -> ClusterView<'_> {
        ClusterView {
            now: self.now,
            nodes: &self.nodes,
            shards: &self.shards,
            reports: &self.reports,
            settings: &self.settings,
            neighbors: &self.neighbors,
            blocking_shutdown: &NO_SHARDS,
        }
    }

    /// Plans the next steps and checks the invariants of each.
    pub(super) fn plan(&self) -> Plan {
        let plan = plan(&self.view());
        let mut newcomers: BTreeMap<NodeId, usize> = BTreeMap::new();
        for shard in self.shards.iter().filter(|shard| shard.is_changing()) {
            let incoming = shard.replicas.iter().filter(|one| one.in_new_set && !one.in_old_set);
            incoming.for_each(|one| *newcomers.entry(one.node).or_default() += 1);
        }
        for change in &plan.changes {
            self.assert_is_allowed(change);
            change.add.iter().for_each(|node| *newcomers.entry(*node).or_default() += 1);
        }
        assert!(newcomers.values().all(|count| *count <= 2), "two at a time: {newcomers:?}");
        let shards: BTreeSet<ShardId> = plan.changes.iter().map(|change| change.shard).collect();
        assert_eq!(shards.len(), plan.changes.len(), "one change for each shard");
        plan
    }

    /// Applies a change to the shard entity, as `ChangeReplicas` does.
    pub(super) fn begin(&mut self, change: &ReplicaChange) {
        let shard = Arc::make_mut(&mut self.shards[change.shard.0 as usize]);
        let is_changing = shard.is_changing();
        for one in &mut shard.replicas {
            one.in_old_set = if is_changing { one.in_old_set } else { one.in_new_set };
            one.in_new_set &= change.remove.iter().all(|gone| gone.replica_id != one.replica_id);
        }
        for node in &change.add {
            self.next_replica_id += 1;
            shard.replicas.push(ShardReplica {
                node: *node,
                replica_id: ReplicaId(self.next_replica_id),
                role: ReplicaRole::Learner,
                in_old_set: false,
                in_new_set: true,
                is_added: true,
            });
        }
        shard.epoch += 1;
    }

    /// Completes each change whose new replicas are up, as `FinishChange` does.
    pub(super) fn finish(&mut self) {
        for shard in &mut self.shards {
            let waits = |one: &ShardReplica| one.in_new_set && self.down.contains(&one.node);
            let newcomers = shard.replicas.iter().filter(|one| !one.in_old_set);
            if !shard.is_changing() || newcomers.into_iter().any(waits) {
                continue;
            }
            let shard = Arc::make_mut(shard);
            shard.replicas.retain(|one| one.in_new_set);
            for one in &mut shard.replicas {
                (one.in_old_set, one.role) = (false, ReplicaRole::Voter);
            }
            shard.epoch += 1;
        }
        self.elect();
    }

    /// Executes plans until the cluster converges, and returns all changes.
    pub(super) fn run(&mut self) -> Vec<ReplicaChange> {
        let mut changes = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let plan = self.plan();
            let preferred = plan.preferred.iter().map(|(shard, voter)| (*shard, voter.node));
            let leaders: BTreeMap<ShardId, NodeId> = preferred.collect();
            let is_led =
                leaders.iter().all(|(shard, leader)| self.leaders.get(shard) == Some(leader));
            if plan.changes.is_empty() && is_led {
                return changes;
            }
            self.leaders.extend(leaders);
            plan.changes.iter().for_each(|change| self.begin(change));
            self.finish();
            changes.extend(plan.changes);
            self.wait(630);
        }
        panic!("planning does not converge: {:?}", &changes[changes.len().saturating_sub(20)..]);
    }

    pub(super) fn voters(&self, shard: u64) -> Vec<u64> {
        let replicas = self.shards[shard as usize].replicas.iter().filter(|one| one.in_new_set);
        let mut nodes: Vec<u64> = replicas.map(|one| one.node.0).collect();
        nodes.sort_unstable();
        nodes
    }

    pub(super) fn replicas(&self) -> Vec<usize> {
        let on = |node: &NodeId| {
            self.shards.iter().filter(|shard| shard.replica_on(*node).is_some()).count()
        };
        self.nodes.iter().map(|node| on(&node.id)).collect()
    }

    pub(super) fn led(&self) -> Vec<usize> {
        let on = |node: NodeId| self.leaders.values().filter(|leader| **leader == node).count();
        self.nodes.iter().map(|node| on(node.id)).collect()
    }
}

/// Formats one change per line: `shard: removed -> added, reason`.
pub(super) fn written(changes: &[ReplicaChange]) -> Vec<String> {
    let list =
        |nodes: Vec<NodeId>| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let line = |change: &ReplicaChange| {
        let leaving = list(change.remove.iter().map(|voter| voter.node).collect());
        format!("{}: {leaving} -> {}, {:?}", change.shard, list(change.add.clone()), change.reason)
    };
    changes.iter().map(line).collect()
}
