//! Adds and removes nodes and shards during a round.
//!
//! Starts only changes that the cluster guarantees to survive in its current state, and checks after the faults that
//! every decommissioned node has left. A rejected change is not a violation: many are rejected while nodes are down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_client::Client;
use ledger_demo::replicas::Replica;
use ledger_proto::v1;
use ledger_types::{NodeId, ShardId, VaultRef};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::JoinSet;

use super::mixes::Kind;
use super::nodes::{Health, NODES, Nodes};
use super::recorder::Recorder;
use super::shard_changes::change;

/// Request timeout while faults are injected.
const CALL_MAX: Duration = Duration::from_secs(3);
/// Timeout for a shard change.
const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout, after the faults, for decommissioned nodes to leave and replica changes to finish.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Consecutive polls that must show no replica change. The planner may have proposed one just before it was stopped.
const STABLE_POLLS: u32 = 3;
/// The fail point that stops the planner.
const PLANNER_POINT: &str = "planner::propose";

/// An operator request concerning a node.
#[derive(Clone, Copy, Debug)]
enum NodeRequest {
    Decommission,
    Drain,
    TakeBack,
}

/// Injects membership and shard changes.
pub(crate) struct Elasticity {
    client: Client,
    recorder: Arc<Recorder>,
    /// Shard changes in progress.
    tasks: JoinSet<()>,
    /// Nodes that were shut down permanently but are still members.
    lost: BTreeSet<usize>,
    /// Nodes that are currently drained.
    drained: BTreeSet<usize>,
}

impl Elasticity {
    pub(crate) fn new(client: &Client, recorder: &Arc<Recorder>) -> Elasticity {
        let client = client.with_deadline(CALL_MAX);
        let (recorder, tasks) = (recorder.clone(), JoinSet::new());
        Elasticity { client, recorder, tasks, lost: BTreeSet::new(), drained: BTreeSet::new() }
    }

    /// Nodes that are neither leaving nor drained.
    fn staying_nodes(&self, nodes: &Nodes) -> Vec<usize> {
        let mut staying = nodes.members();
        staying.retain(|place| !nodes.nodes[*place].is_leaving && !self.drained.contains(place));
        staying
    }

    /// A free slot for a new node. A lost node's slot becomes free once the cluster has removed it.
    fn free_slot(&self, nodes: &Nodes) -> Option<usize> {
        let absent = nodes.in_health(Health::Absent);
        absent.into_iter().find(|place| !self.lost.contains(place))
    }

    /// Whether a change of this kind is safe to start now. Always true for kinds that do not change membership.
    pub(crate) fn may(&self, nodes: &Nodes, kind: Kind) -> bool {
        let staying = self.staying_nodes(nodes).len();
        let has_surplus = self.lost.is_empty() && staying > NODES;
        match kind {
            Kind::Join => self.free_slot(nodes).is_some(),
            Kind::Leave | Kind::Drain => has_surplus,
            Kind::Lose => has_surplus && staying == nodes.members().len(),
            _ => true,
        }
    }

    /// The node to apply the change to: `wanted` if it is eligible.
    pub(crate) fn place_for(&self, nodes: &Nodes, kind: Kind, wanted: usize) -> usize {
        match kind {
            Kind::Join => self.free_slot(nodes).expect("it may begin"),
            Kind::Leave | Kind::Drain | Kind::Lose => {
                let staying = self.staying_nodes(nodes);
                if staying.contains(&wanted) { wanted } else { staying[0] }
            }
            _ => wanted,
        }
    }

    /// Starts a change, which continues in the background.
    pub(crate) async fn begin(
        &mut self,
        nodes: &mut Nodes,
        kind: Kind,
        place: usize,
        random: &mut StdRng,
    ) {
        match kind {
            Kind::Join => {
                // A node that has left must be able to rejoin with or without its old data.
                if random.random() {
                    nodes.delete_data(place);
                }
                nodes.resume(place);
            }
            Kind::Leave => {
                nodes.nodes[place].is_leaving = true;
                self.submit(place, NodeRequest::Decommission).await;
            }
            Kind::Lose => match nodes.wait_ready().await {
                Ok(()) => {
                    nodes.lose(place);
                    self.lost.insert(place);
                }
                Err(error) => {
                    self.recorder.violation(format!(
                        "nodes did not become ready before a node loss: {error}"
                    ));
                }
            },
            Kind::Drain => {
                self.drained.insert(place);
                self.submit(place, NodeRequest::Drain).await;
            }
            _ => {
                let client = self.client.with_deadline(LONG_CALL_TIMEOUT);
                let random = StdRng::seed_from_u64(random.random());
                self.tasks.spawn(change(client, self.recorder.clone(), kind, random));
            }
        }
    }

    pub(crate) async fn take_back(&mut self, place: usize) {
        if self.submit(place, NodeRequest::TakeBack).await {
            self.drained.remove(&place);
        }
    }

    /// Sends an operator request for a node. Returns whether it was accepted.
    async fn submit(&self, place: usize, wish: NodeRequest) -> bool {
        let request = async {
            let listed = self.client.list_nodes(false).await.map_err(|error| error.to_string())?;
            let node = member(&listed.nodes, place).ok_or("node is not a member")?;
            let node = [NodeId(node.node_id)];
            let plan = match wish {
                NodeRequest::Decommission => self.client.decommission_nodes(&node, false).await,
                NodeRequest::Drain => self.client.drain_nodes(&node, false, false).await,
                NodeRequest::TakeBack => self.client.drain_nodes(&node, true, false).await,
            };
            plan.map_err(|error| error.to_string())
        };
        let rejection: Option<String> = request.await.err();
        if let Some(rejection) = &rejection {
            self.recorder.note(&format!("{wish:?} of node {place}: {rejection}"));
        }
        rejection.is_none()
    }

    /// Waits for all changes to finish, stops the planner, and returns the replicas of each vault. The planner resumes
    /// after [`Elasticity::release`].
    pub(crate) async fn settle(
        &mut self,
        nodes: &mut Nodes,
        vaults: &[VaultRef],
    ) -> BTreeMap<VaultRef, Vec<Replica>> {
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
        let (begun, recorder, mut noted) = (Instant::now(), self.recorder.clone(), String::new());
        let mut is_late = |why: &str| {
            if noted != why {
                recorder.note(&format!("waiting: {why}"));
                noted = why.to_owned();
            }
            let is_late = begun.elapsed() > SETTLE_TIMEOUT;
            if is_late {
                recorder.violation(format!("changes did not finish after the faults: {why}"));
            }
            is_late
        };
        while let Err(why) = self.finish_node_changes(nodes).await {
            if is_late(&why) {
                return BTreeMap::new();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for place in nodes.members() {
            nodes.set_point(place, PLANNER_POINT, Some("return")).await;
        }
        let mut quiet_looks = 0;
        loop {
            match self.holders(nodes, vaults).await {
                Ok(holders) if quiet_looks == STABLE_POLLS => return holders,
                Ok(_) => quiet_looks += 1,
                Err(why) => {
                    if is_late(&why) {
                        return BTreeMap::new();
                    }
                    quiet_looks = 0;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Resumes the planner.
    pub(crate) async fn release(&self, nodes: &mut Nodes) {
        for place in nodes.members() {
            if nodes.has_point(place, PLANNER_POINT) {
                nodes.set_point(place, PLANNER_POINT, None).await;
            }
        }
    }

    /// Undrains drained nodes, and decommissions leaving and lost nodes, retrying earlier rejections. The error names a
    /// node that has not left yet.
    async fn finish_node_changes(&mut self, nodes: &mut Nodes) -> Result<(), String> {
        for place in self.drained.clone() {
            self.take_back(place).await;
            if self.drained.contains(&place) {
                return Err(format!("failed to undrain node {place}"));
            }
        }
        let listed = self.client.list_nodes(false).await.map_err(|error| error.to_string())?.nodes;
        for place in 0..nodes.places() {
            if let Some(how) = nodes.has_ended(place).await {
                self.recorder.violation(how);
            }
            if nodes.nodes[place].health == Health::Down {
                nodes.resume(place);
            }
            let member = member(&listed, place);
            if member.is_none() {
                self.lost.remove(&place);
            }
            if !self.lost.contains(&place) && !nodes.nodes[place].is_leaving {
                continue;
            }
            // A node that restarts right after it has left joins again.
            let is_staying =
                |node: &v1::OperatedNode| node.membership() != v1::NodeMembership::Decommissioning;
            if member.is_some_and(is_staying) {
                self.submit(place, NodeRequest::Decommission).await;
            }
            let left = member.map(|node| (node.membership(), node.replicas, node.replicas_leaving));
            return Err(format!("node {place} has not left, with its replicas: {left:?}"));
        }
        Ok(())
    }

    /// The replicas of each vault. The error describes a change that is still in progress.
    async fn holders(
        &self,
        nodes: &Nodes,
        vaults: &[VaultRef],
    ) -> Result<BTreeMap<VaultRef, Vec<Replica>>, String> {
        let (replicas, mut holders) = (nodes.replicas(), BTreeMap::new());
        for shard in self.client.list_shards().await.map_err(|error| error.to_string())? {
            if !shard.adding.is_empty() || !shard.removing.is_empty() {
                let v1::OperatedShard { shard, nodes, adding, removing, .. } = shard;
                let change = format!("adds {adding:?}, removes {removing:?}");
                return Err(format!("shard {shard} on {nodes:?} {change}"));
            }
            if ShardId(shard.shard) == ShardId::SYSTEM {
                continue;
            }
            let places = shard.nodes.iter().filter_map(|name| name.parse::<usize>().ok());
            let own: Vec<Replica> = places.map(|place| replicas[place].clone()).collect();
            let listed = self.client.shard_vaults(ShardId(shard.shard)).await;
            let listed = listed.map_err(|error| error.to_string())?;
            let wanted = listed.into_iter().filter(|vault| vaults.contains(vault));
            holders.extend(wanted.map(|vault| (vault, own.clone())));
        }
        match vaults.iter().find(|vault| holders.get(vault).is_none_or(|own| own.len() != NODES)) {
            Some(vault) => Err(format!("vault {vault} does not have {NODES} replicas")),
            None => Ok(holders),
        }
    }
}

/// The member in a slot. Nodes are named after their slot numbers.
fn member(listed: &[v1::OperatedNode], place: usize) -> Option<&v1::OperatedNode> {
    listed.iter().find(|node| node.name == place.to_string())
}
