//! Node commands: register, drain, decommission and retire nodes, and raise the feature level.
//!
//! A store has one node ID, a public key belongs to one store, and a name belongs to at most one node that is not
//! removed. At least one node always stays eligible for replicas, and a node that still has a replica cannot be
//! retired.

use std::collections::BTreeSet;

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::system_entity::{
    ADDRESS_BYTES_MAX, CLUSTER_KEY, ClusterEntity, NodeEntity, NodeState, ShardEntity, node_key,
};
use ledger_types::limits::{CLUSTER_NODES_MAX, NAME_BYTES_MAX};
use ledger_types::{InvalidInput, NodeId, StoreId, check_name};

use crate::draft::Draft;
use crate::entity::{DecommissionEntity, NODE_SEQUENCE, decommission_key};
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range, read_list};
use crate::result::{PlanError, SystemRejection, SystemResult, reject_if};

/// Assigns an ID to a node, or updates the address of a registered one.
///
/// A new store with the name of a registered node is that node after a disk wipe. It gets a new ID, and the same
/// command permanently removes the node that had the name, which acts as a tombstone should the old store return. The
/// proposer must ensure that the old store is gone.
///
/// Fields: `name (u16 len) ‖ store id 16 ‖ public key 32 ‖ address (u16 len) ‖ zone (u16 len)`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegisterNode {
    /// The node's configured name.
    pub name: String,
    /// ID of the node's data directory.
    pub store_id: StoreId,
    /// The node's Ed25519 public key.
    pub public_key: [u8; 32],
    /// The node's network address, `host:port`.
    pub address: String,
    /// The node's failure zone; empty if none is configured.
    pub zone: String,
}

impl MetadataCommand for RegisterNode {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_name("name", &self.name)?;
        check_address(&self.address)?;
        // A node may have no failure zone.
        if !self.zone.is_empty() {
            check_name("zone", &self.zone)?;
        }
        Ok(())
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.bytes_u16(self.name.as_bytes());
        out.raw(&self.store_id.0);
        out.raw(&self.public_key);
        out.bytes_u16(self.address.as_bytes());
        out.bytes_u16(self.zone.as_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<RegisterNode, DecodeError> {
        Ok(RegisterNode {
            name: reader.text_u16("name", NAME_BYTES_MAX)?.to_owned(),
            store_id: StoreId(reader.array("store id")?),
            public_key: reader.array("public key")?,
            address: reader.text_u16("address", ADDRESS_BYTES_MAX)?.to_owned(),
            zone: reader.text_u16("zone", NAME_BYTES_MAX)?.to_owned(),
        })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let nodes = draft.nodes()?;
        if let Some(known) = nodes.iter().find(|node| node.store_id == self.store_id) {
            return self.update(known, draft);
        }
        if let Some(other) = nodes.iter().find(|node| node.public_key == self.public_key) {
            return Err(SystemRejection::PublicKeyTaken { node: other.id }.into());
        }
        self.check_quorums(&nodes, draft)?;
        for old in nodes.into_iter().filter(|node| self.replaces(node)) {
            draft.put(node_key(old.id), &NodeEntity { state: NodeState::Removed, ..old });
        }
        let id = NodeId(draft.draw(NODE_SEQUENCE)?);
        draft.put(node_key(id), &self.entity(id));
        Ok(SystemResult::NodeRegistered { node: id, created: true })
    }
}

impl RegisterNode {
    /// Returns the node's entity with the given ID.
    pub(crate) fn entity(&self, id: NodeId) -> NodeEntity {
        NodeEntity {
            id,
            name: self.name.clone(),
            store_id: self.store_id,
            address: self.address.clone(),
            public_key: self.public_key,
            state: NodeState::Active,
            zone: self.zone.clone(),
        }
    }

    /// True if `node` is a current member with the same name.
    fn replaces(&self, node: &NodeEntity) -> bool {
        node.name == self.name && node.state != NodeState::Removed
    }

    /// Rejects the replacement unless every shard keeps a quorum without the old node. Until a failed node is replaced,
    /// its disk may still come back.
    fn check_quorums(&self, nodes: &[NodeEntity], draft: &Draft<'_>) -> Result<(), PlanError> {
        let Some(old) = nodes.iter().find(|node| self.replaces(node)) else { return Ok(()) };
        let is_there = |id: NodeId| {
            let node = nodes.iter().find(|node| node.id == id);
            node.is_some_and(|node| node.state != NodeState::Removed && node.name != self.name)
        };
        for shard in draft.list::<ShardEntity>("shard/")? {
            let is_member = shard.replicas.iter().any(|replica| replica.node == old.id);
            let loses =
                |set: &Vec<NodeId>| set.iter().filter(|id| is_there(**id)).count() <= set.len() / 2;
            let is_at_risk = is_member && shard.voter_sets().iter().any(loses);
            let (node, shard) = (old.id, shard.id);
            reject_if(is_at_risk, SystemRejection::MajorityAtRisk { node, shard })?;
        }
        Ok(())
    }

    fn update(&self, known: &NodeEntity, draft: &mut Draft<'_>) -> Reply {
        let node = known.id;
        reject_if(known.state == NodeState::Removed, SystemRejection::NodeRemoved { node })?;
        reject_if(known.name != self.name, SystemRejection::StoreTaken { node })?;
        let has_same_key = known.public_key == self.public_key;
        reject_if(!has_same_key, SystemRejection::PublicKeyChanged { node })?;
        draft.put(node_key(node), &NodeEntity { state: known.state, ..self.entity(node) });
        Ok(SystemResult::NodeRegistered { node, created: false })
    }
}

/// Checks `host:port` only as far as `_system` needs: not empty, bounded, printable ASCII without spaces.
fn check_address(text: &str) -> Result<(), InvalidInput> {
    let field = "address";
    if text.is_empty() {
        return Err(InvalidInput::Empty { field });
    }
    if text.len() > ADDRESS_BYTES_MAX {
        return Err(InvalidInput::TooLong { field, len: text.len(), max: ADDRESS_BYTES_MAX });
    }
    let printable = text.bytes().all(|byte| byte.is_ascii_graphic());
    if printable { Ok(()) } else { Err(InvalidInput::BadName { field }) }
}

/// The state that an operator requests for a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum NodeIntent {
    /// The node is active and may receive replicas.
    Stay = 1,
    /// The node stays a member, but its replicas move to other nodes.
    Drain = 2,
    /// The node's replicas move to other nodes, and then it is permanently removed.
    Decommission = 3,
}

/// Atomically marks a set of nodes as active, draining or being decommissioned. It does not check that their replicas
/// can be placed elsewhere, because only the proposer knows which nodes are reachable.
///
/// Fields: `intent u8 ‖ node count u16 ‖ node numbers u64`, strictly ascending.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetNodeState {
    /// The requested state.
    pub intent: NodeIntent,
    /// Nodes whose state is set.
    pub nodes: BTreeSet<NodeId>,
}

impl MetadataCommand for SetNodeState {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_nodes("nodes", &self.nodes)
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.u8(self.intent as u8);
        write_nodes(&self.nodes, out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<SetNodeState, DecodeError> {
        let field = "node intent";
        let intent = match reader.u8(field)? {
            1 => NodeIntent::Stay,
            2 => NodeIntent::Drain,
            3 => NodeIntent::Decommission,
            value => return Err(DecodeError::UnknownValue { field, value: value.into() }),
        };
        Ok(SetNodeState { intent, nodes: read_nodes(reader)? })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let state = match self.intent {
            NodeIntent::Stay => NodeState::Active,
            NodeIntent::Drain | NodeIntent::Decommission => NodeState::Draining,
        };
        for &node in &self.nodes {
            let entity = draft.node(node)?;
            reject_if(entity.state == NodeState::Removed, SystemRejection::NodeRemoved { node })?;
            draft.put(node_key(node), &NodeEntity { state, ..entity });
            let key = decommission_key(node);
            let before = draft.get::<DecommissionEntity>(&key)?;
            match self.intent {
                NodeIntent::Decommission if before.is_none() => {
                    draft.put(key, &DecommissionEntity { requested_at_ns: draft.time_ns });
                }
                NodeIntent::Stay | NodeIntent::Drain if before.is_some() => draft.delete(key),
                _ => {}
            }
        }
        if draft.nodes()?.iter().all(|node| node.state != NodeState::Active) {
            return Err(SystemRejection::LastNode.into());
        }
        Ok(SystemResult::NodeStateSet)
    }
}

/// Removes a decommissioned node that has no replicas left. The proposer waits until the node has destroyed its data,
/// unless the node is permanently lost.
///
/// Fields: `node u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetireNode {
    /// Decommissioned node to remove.
    pub node: NodeId,
}

impl MetadataCommand for RetireNode {
    ledger_proof::fields!(node);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let node = self.node;
        let entity = draft.node(node)?;
        if entity.state == NodeState::Removed {
            return Ok(SystemResult::NodeRetired { node });
        }
        if draft.get::<DecommissionEntity>(&decommission_key(node))?.is_none() {
            return Err(SystemRejection::NodeNotDecommissioning { node }.into());
        }
        let shards: Vec<ShardEntity> = draft.list("shard/")?;
        if let Some(shard) = shards.iter().find(|shard| shard.replica_on(node).is_some()) {
            return Err(SystemRejection::ReplicaExists { shard: shard.id, node }.into());
        }
        draft.put(node_key(node), &NodeEntity { state: NodeState::Removed, ..entity });
        draft.delete(decommission_key(node));
        Ok(SystemResult::NodeRetired { node })
    }
}

/// Raises the cluster's feature level, which enables new rules for log entries. Never above what every node supports,
/// except removed ones: an entry of an unsupported level stops a node's replicas.
///
/// The command lists the nodes that support the level, because `_system` does not store that. A node that registers
/// after the proposer has queried all nodes is missing from the list, so the command is rejected.
///
/// Fields: `level u8 ‖ node count u16 ‖ node numbers u64`, strictly ascending.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaiseFeatureLevel {
    /// New feature level. Entries store it in one byte.
    pub level: u8,
    /// Nodes that have confirmed support for the new feature level.
    pub known_by: BTreeSet<NodeId>,
}

impl MetadataCommand for RaiseFeatureLevel {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_nodes("nodes that support the level", &self.known_by)
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.u8(self.level);
        write_nodes(&self.known_by, out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<RaiseFeatureLevel, DecodeError> {
        let level = reader.u8("feature level")?;
        Ok(RaiseFeatureLevel { level, known_by: read_nodes(reader)? })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let cluster: ClusterEntity = draft.expect(CLUSTER_KEY)?;
        let level = u32::from(self.level);
        if level <= cluster.feature_level {
            // The level is already reached: this is a retry, or a later command was applied first.
            return Ok(SystemResult::FeatureLevelRaised { level: cluster.feature_level });
        }
        let mut members = draft.nodes()?;
        members.retain(|node| node.state != NodeState::Removed);
        if let Some(node) = members.iter().find(|node| !self.known_by.contains(&node.id)) {
            return Err(SystemRejection::UnknownFeatureLevel { node: node.id, level }.into());
        }
        draft.put(CLUSTER_KEY.to_owned(), &ClusterEntity { feature_level: level, ..cluster });
        Ok(SystemResult::FeatureLevelRaised { level })
    }
}

/// Checks that the set is not empty and does not exceed the maximum cluster size.
pub(crate) fn check_nodes(
    field: &'static str,
    nodes: &BTreeSet<NodeId>,
) -> Result<(), InvalidCommand> {
    check_range(field, nodes.len() as u64, 1..=CLUSTER_NODES_MAX as u64)
}

/// Writes a set of nodes: `count u16 ‖ node numbers u64`, strictly ascending.
#[expect(clippy::expect_used, reason = "`check` runs first")]
pub(crate) fn write_nodes(nodes: &BTreeSet<NodeId>, out: &mut Writer<'_>) {
    out.u16(u16::try_from(nodes.len()).expect("checked against CLUSTER_NODES_MAX"));
    nodes.iter().for_each(|node| out.u64(node.0));
}

pub(crate) fn read_nodes(reader: &mut Reader<'_>) -> Result<BTreeSet<NodeId>, DecodeError> {
    let field = "node count";
    let limits = (CLUSTER_NODES_MAX, size_of::<u64>());
    let nodes = read_list(reader, field, limits, |reader| reader.u64("node").map(NodeId))?;
    match nodes.is_sorted_by(|one, next| one < next) {
        true => Ok(nodes.into_iter().collect()),
        false => {
            Err(DecodeError::Invalid { field: "node", rule: "must be in strictly ascending order" })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SystemCommand;
    use crate::script::run;

    #[test]
    fn register_assigns_next_id_and_is_idempotent() {
        run("found a b c                      => founded
             register d store=d               => node 4 created
             register e store=e               => node 5 created
             register d store=d               => node 4 known, nothing changed
             register d store=d address=d:2   => node 4 known
             register a store=a address=a:2   => node 1 known
             get node/4                       => node 4 d d:2 Active
             get node/1                       => node 1 a a:2 Active
             get sequence/node                => next 6");
    }

    #[test]
    fn register_rejects_replacement_that_would_lose_quorum() {
        run("found a b c                      => founded
             register c store=z               => node 4 created
             register b store=y               => refused: replacing node ID 2 would permanently cost shard 0 its quorum; restore a disk, or use a different node name
             register d store=y               => node 5 created
             get node/2                       => node 2 b b:1 Active");
    }

    #[test]
    fn register_treats_wiped_disk_as_new_node_and_rejects_old_store() {
        run("found a b c                      => founded
             register c store=z               => node 4 created
             get node/3                       => node 3 c c:1 Removed
             get node/4                       => node 4 c c:1 Active
             register c store=z               => node 4 known, nothing changed
             register c store=c               => refused: node ID 3 was removed from the cluster
             register d store=c               => refused: node ID 3 was removed from the cluster
             register c store=y key=c         => refused: the public key belongs to node ID 3
             register c store=y key=z         => refused: the public key belongs to node ID 4
             get node/4                       => node 4 c c:1 Active
             register c store=y address=c:2   => node 5 created
             get node/4                       => node 4 c c:1 Removed
             get node/5                       => node 5 c c:2 Active
             get node/1                       => node 1 a a:1 Active
             get sequence/node                => next 6");
    }

    #[test]
    fn stores_and_keys_belong_to_one_node() {
        run("found a b c                      => founded
             register z store=b               => refused: the store is already registered as node ID 2 with a different name
             register z store=z key=c         => refused: the public key belongs to node ID 3
             register a store=a key=z         => refused: node ID 1 is registered with a different public key
             get sequence/node                => next 4");
    }

    #[test]
    fn register_is_rejected_before_bootstrap() {
        run("register a store=a => refused: the cluster is not bootstrapped yet");
    }

    #[test]
    fn drain_applies_to_several_nodes_and_is_reversible() {
        run("drain 1           => refused: the cluster is not bootstrapped yet
             found a b c       => founded
             drain 2,3         => set
             get node/2        => node 2 b b:1 Draining
             get node/3        => node 3 c c:1 Draining
             get decommission/2 => none
             drain 2           => set, nothing changed
             stay 2            => set
             get node/2        => node 2 b b:1 Active
             drain 9           => refused: node ID 9 does not exist");
    }

    #[test]
    fn drain_atomically_rejects_leaving_no_active_node() {
        run("found a b c         => founded
             drain 1,2,3         => refused: no active node would remain to hold replicas
             decommission 1,2    => set
             drain 3             => refused: no active node would remain to hold replicas
             get node/3          => node 3 c c:1 Active
             stay 2,9            => refused: node ID 9 does not exist
             get node/2          => node 2 b b:1 Draining");
    }

    #[test]
    fn decommission_is_recorded_until_cancelled() {
        run("found a b c         => founded
             decommission 3      => set
             get decommission/3  => leaves
             decommission 3      => set, nothing changed
             drain 3             => set
             get decommission/3  => none
             get node/3          => node 3 c c:1 Draining
             decommission 3      => set
             stay 3              => set
             keys decommission/  =>");
    }

    #[test]
    fn removed_node_cannot_be_reactivated() {
        run("found a b c          => founded
             register c store=z   => node 4 created
             stay 3               => refused: node ID 3 was removed from the cluster");
    }

    #[test]
    fn retire_requires_empty_decommissioned_node() {
        run("found a b c          => founded
             register d store=d   => node 4 created
             retire 4             => refused: node ID 4 is not being decommissioned
             retire 9             => refused: node ID 9 does not exist
             decommission 3,4     => set
             retire 3             => refused: shard 0 already has a replica on node ID 3
             retire 4             => retired 4
             get node/4           => node 4 d d:1 Removed
             keys decommission/   => decommission/3
             retire 4             => retired 4, nothing changed
             register d store=d   => refused: node ID 4 was removed from the cluster
             register d store=y   => node 5 created");
    }

    #[test]
    fn feature_level_rises_once_all_nodes_support_it() {
        run("raise 3 1            => refused: the cluster is not bootstrapped yet
             found a b c          => founded
             raise 3 1,3          => refused: node ID 2 has not confirmed that it supports feature level 3
             raise 3 1,2,3        => level 3
             get cluster          => cluster c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1 test.ledger level 3
             raise 3 1,2,3        => level 3, nothing changed
             raise 2 1,2,3        => level 3, nothing changed
             raise 2 1            => level 3, nothing changed
             register d store=d   => node 4 created
             raise 4 1,2,3        => refused: node ID 4 has not confirmed that it supports feature level 4
             raise 4 1,2,3,4,9    => level 4");
    }

    #[test]
    fn feature_level_ignores_removed_nodes() {
        run("found a b c          => founded
             register c store=z   => node 4 created
             raise 3 1,2,4        => level 3");
    }

    #[test]
    fn node_list_is_bounded_by_cluster_size() {
        let command = |count: usize| {
            let known_by = (1..=count as u64).map(NodeId).collect();
            SystemCommand::RaiseFeatureLevel(RaiseFeatureLevel { level: 3, known_by }).encode()
        };
        assert!(command(CLUSTER_NODES_MAX).is_ok());
        assert!(command(0).is_err() && command(CLUSTER_NODES_MAX + 1).is_err());
    }

    #[test]
    fn node_list_must_be_sorted() {
        let decode = |nodes: [u8; 2]| {
            let node = |number: u8| [[0; 7].as_slice(), &[number]].concat();
            SystemCommand::decode(&[vec![13, 3, 0, 2], node(nodes[0]), node(nodes[1])].concat())
        };
        assert!(decode([1, 2]).is_ok());
        assert!(decode([2, 1]).is_err() && decode([2, 2]).is_err());
    }
}
