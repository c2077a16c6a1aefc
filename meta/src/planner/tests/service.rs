//! Tests of [`Planner`] across reports, elections and shutdowns, with one planner on every node.

use ledger_meta_commands::{ChangeReplicas, RetireNode, SystemCommand};
use ledger_proof::system_entity::{SystemEntity as _, node_key, shard_key};
use ledger_router::{Directory, EntityChange, VaultScope};

use super::*;

/// Runs planners against the model cluster.
pub(super) struct Service {
    pub(super) cluster: Cluster,
    planners: BTreeMap<NodeId, Planner>,
    leader: SystemLeader,
    pub(super) decommissioned: BTreeSet<NodeId>,
    /// Removed replicas that their nodes have not deleted yet.
    tombstones: BTreeMap<NodeId, usize>,
    /// The commands that were executed, in order.
    pub(super) commands: Vec<SystemCommand>,
}

impl Service {
    /// Starts with node 1 as the leader of `_system`, and runs until the nodes have warmed up.
    pub(super) fn new(cluster: Cluster) -> Service {
        let mut service = Service {
            cluster,
            planners: BTreeMap::new(),
            leader: SystemLeader { node: NodeId(1), term: 1 },
            decommissioned: BTreeSet::new(),
            tombstones: BTreeMap::new(),
            commands: Vec::new(),
        };
        service.run(60);
        service
    }

    pub(super) fn elect(&mut self, node: u64) {
        self.leader = SystemLeader { node: NodeId(node), term: self.leader.term + 1 };
    }

    /// Restarts a node's process, which loses the planner's state.
    pub(super) fn restart(&mut self, node: u64) {
        self.planners.remove(&NodeId(node));
        self.cluster.stopping.remove(&NodeId(node));
        self.cluster.down.remove(&NodeId(node));
    }

    pub(super) fn decommission(&mut self, node: u64) {
        self.cluster.set_state(node, NodeState::Draining);
        self.decommissioned.insert(NodeId(node));
    }

    fn planner(&mut self, node: NodeId) -> &mut Planner {
        let node_lost_after = self.cluster.settings.node_lost_after;
        let config = PlannerConfig { node, node_lost_after, split_writes: None };
        self.planners.entry(node).or_insert_with(|| Planner::new(config))
    }

    fn directory(&self) -> Directory {
        let change = |key, value| EntityChange { key, value: Some(value) };
        let nodes = self.cluster.nodes.iter().map(|one| change(node_key(one.id), one.encode()));
        let shards = self.cluster.shards.iter().map(|one| change(shard_key(one.id), one.encode()));
        let directory = Directory::new(VaultScope::All);
        assert_eq!(directory.replace(1, &nodes.chain(shards).collect::<Vec<_>>()), Ok(true));
        directory
    }

    /// Sends a node's report to the live voters of `_system`. A stopping node exits if it is allowed to.
    fn report(&mut self, node: NodeId) {
        let (now, leader, directory) = (self.cluster.now, Some(self.leader), self.directory());
        let wants_to_exit = self.cluster.stopping.contains(&node);
        let report = NodeReport { wants_to_exit, ..self.cluster.report(node) };
        let mut replies = ReportReplies::new(&self.cluster.shards[0]);
        for voter in &replies.voters() - &self.cluster.down {
            let reply = self.planner(voter).receive(now, leader, &directory, report.clone());
            replies.insert(voter, reply);
        }
        if replies.leader_reply().is_some_and(|reply| reply.may_leave) {
            self.cluster.down.insert(node);
        }
    }

    /// Asks a node to stop, and returns true if it exits at once.
    pub(super) fn stop(&mut self, node: u64) -> bool {
        self.cluster.stopping.insert(NodeId(node));
        self.report(NodeId(node));
        self.is_down(node)
    }

    pub(super) fn is_down(&self, node: u64) -> bool {
        self.cluster.down.contains(&NodeId(node))
    }

    pub(super) fn snapshot(&mut self) -> ClusterSnapshot {
        let Cluster { now, nodes, shards, settings, .. } = self.cluster.clone();
        let metadata = PlacementMetadata {
            nodes,
            shards,
            replication_factor: settings.replication_factor,
            threshold: settings.threshold,
            link_signers: None,
            feature_level: settings.feature_level,
            decommissioned: self.decommissioned.clone(),
            tombstones: self.tombstones.clone(),
            moving: BTreeSet::new(),
            neighbors: BTreeMap::new(),
        };
        let leader = self.leader;
        self.planner(leader.node).snapshot(now, Some(leader), metadata).expect("the node leads")
    }

    /// The current waits, each with its remaining seconds.
    pub(super) fn waits(&mut self) -> Vec<(WaitReason, Option<u64>)> {
        let (now, leader) = (self.cluster.now, self.leader);
        let waits = self.planner(leader.node).status(now, Some(leader)).waits;
        let seconds = |wait: &Wait| wait.remaining(now).map(|time| time.as_secs());
        waits.iter().map(|wait| (wait.reason.clone(), seconds(wait))).collect()
    }

    /// Advances time. In each report interval, changes complete, live nodes report, and the leader plans.
    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds / REPORT_INTERVAL.as_secs() {
            self.cluster.now += REPORT_INTERVAL;
            self.cluster.finish();
            self.tombstones.retain(|node, _| self.cluster.down.contains(node));
            let nodes: BTreeSet<NodeId> = self.cluster.nodes.iter().map(|node| node.id).collect();
            (&nodes - &self.cluster.down).into_iter().for_each(|node| self.report(node));
            let (snapshot, leader) = (self.snapshot(), self.leader.node);
            let plan = snapshot.plan();
            for command in self.planner(leader).commit(&snapshot, plan.clone()).commands {
                self.execute(&command, &plan);
                self.commands.push(command);
            }
        }
    }

    fn execute(&mut self, command: &SystemCommand, plan: &Plan) {
        match command {
            SystemCommand::ChangeReplicas(ChangeReplicas { shard, .. }) => {
                let change = plan.changes.iter().find(|change| change.shard == *shard).unwrap();
                for voter in &change.remove {
                    *self.tombstones.entry(voter.node).or_default() += 1;
                }
                self.cluster.begin(change);
            }
            SystemCommand::RetireNode(RetireNode { node }) => {
                self.cluster.set_state(node.0, NodeState::Removed);
                self.decommissioned.remove(node);
            }
            other => panic!("unexpected command: {other:?}"),
        }
    }
}

/// A running cluster with these shards, of which the first is `_system`.
pub(super) fn service(nodes: usize, shards: &[&[u64]]) -> Service {
    let mut cluster = Cluster::new(&vec![""; nodes]);
    for nodes in shards {
        cluster.add_shard(nodes, 0, 0);
    }
    Service::new(cluster)
}

#[test]
fn shutdown_is_allowed_while_every_shard_keeps_quorum() {
    let mut service = service(5, &[&[1, 2, 3], &[3, 4, 5]]);
    assert!(service.stop(4));
    assert!(!service.stop(5), "shard 1 would have only node 3");
    assert!(service.stop(2), "its shard has two other voters");
    service.run(10);
    let wait = WaitReason::Shutdown { node: NodeId(5), shard: ShardId(1) };
    assert_eq!(service.waits()[0], (wait, Some(50)));
    service.restart(4);
    service.run(5);
    assert!(service.is_down(5), "node 4 is back");
    assert_eq!(service.commands, []);
}

#[test]
fn shutdown_does_not_count_unresponsive_nodes() {
    let mut service = service(3, &[&[1, 2, 3]]);
    service.cluster.down.insert(NodeId(3));
    service.run(20);
    assert!(!service.stop(2));
}

#[test]
fn shutdown_ignores_reports_from_before_election() {
    let mut service = service(3, &[&[1, 2, 3]]);
    assert!(service.stop(1));
    service.elect(2);
    assert!(!service.stop(3), "only the previous leader knows that node 1 has exited");
    service.restart(1);
    service.run(5);
    assert!(service.is_down(3));
}

#[test]
fn shutdown_is_allowed_for_all_when_cluster_stops() {
    let mut service = service(3, &[&[1, 2, 3]]);
    assert!(service.stop(3));
    assert!(!service.stop(2), "node 1 still serves");
    assert!(service.stop(1), "the whole cluster is stopping");
}

#[test]
fn shutdown_moves_only_replica_of_shard() {
    let mut cluster = Cluster::new(&["", "", ""]);
    cluster.settings.replication_factor = 1;
    cluster.add_shard(&[1, 2, 3], 0, 0);
    cluster.add_shard(&[3], 0, 0);
    let mut service = Service::new(cluster);
    assert!(!service.stop(3));
    service.run(55);
    assert_eq!(service.commands, []);
    service.run(15);
    assert!(service.is_down(3) && service.cluster.voters(1) != [3]);
}

#[test]
fn election_restarts_no_timeout() {
    let mut service = service(4, &[&[1, 2, 3], &[1, 2, 4]]);
    service.cluster.down.insert(NodeId(4));
    for leader in [2, 3, 1, 2] {
        service.run(200);
        service.elect(leader);
    }
    service.run(5);
    assert_eq!(service.waits(), [(WaitReason::NewLeader, Some(20))]);
    service.run(45);
    let down = WaitReason::NodeDown { node: NodeId(4), absence: Absence::Unexpected };
    assert_eq!(service.waits(), [(down, Some(50))]);
    service.run(55);
    assert_eq!(service.cluster.voters(1), [1, 2, 3]);
}

#[test]
fn paused_planner_discards_its_reports() {
    let mut service = service(4, &[&[1, 2, 3], &[1, 2, 4]]);
    service.cluster.now += Duration::from_secs(1_000);
    service.cluster.down.insert(NodeId(4));
    service.run(60);
    assert_eq!(service.commands, [], "node 4 may have failed only just now");
}

#[test]
fn plan_of_earlier_term_is_not_executed() {
    let mut service = service(4, &[&[1, 2, 3], &[1, 2, 4]]);
    service.cluster.set_state(4, NodeState::Draining);
    let snapshot = service.snapshot();
    assert_eq!(service.planner(NodeId(1)).commit(&snapshot, snapshot.plan()).commands.len(), 1);
    service.elect(1);
    service.snapshot();
    assert_eq!(service.planner(NodeId(1)).commit(&snapshot, snapshot.plan()).commands, []);
}

#[test]
fn successor_with_same_name_gets_replicas_of_removed_node() {
    let commands = |name: &str| {
        let mut service = service(4, &[&[1, 2, 3]]);
        service.cluster.down.insert(NodeId(3));
        service.cluster.set_state(3, NodeState::Removed);
        Arc::make_mut(&mut service.cluster.nodes[3]).name = name.to_owned();
        service.run(5);
        service.commands.len()
    };
    assert_eq!([commands("n-3"), commands("other")], [0, 1]);
}

#[test]
fn replica_of_removed_node_goes_elsewhere_if_successor_already_has_one() {
    let mut service = service(4, &[&[1, 2, 3]]);
    service.cluster.down.insert(NodeId(3));
    service.cluster.set_state(3, NodeState::Removed);
    Arc::make_mut(&mut service.cluster.nodes[1]).name = "n-3".to_owned();
    service.run(5);
    assert_eq!(service.commands.len(), 1);
}
