//! The life cycle of a node slot: bootstrap, joining, replacement after a disk loss, and removal.
//!
//! A node joins by proposing `RegisterNode` to `_system`. Its replicas come and go only through the control plane.

use ledger_meta::commands::{FIRST_OWNER_EPOCH, RegisterNode, SystemCommand};
use ledger_proof::system_entity::NodeState;
use ledger_proof::{EntryPosition, NodeKey};
use ledger_shard_core::apply::genesis_rows;
use ledger_shard_core::boot::first_rows;
use ledger_shard_core::effects::{Replica, ReplicaBoot, ReplicaStatus, Role};
use ledger_types::{NodeId, ReplicaId, ShardId, StoreId, VaultRef};

use crate::node::Node;
use crate::world::World;

/// Time of the first `_system` block, in Unix nanoseconds.
pub(crate) const BOOTSTRAPPED_AT_NS: u64 = 1_767_000_000_000_000_000;

impl Node {
    /// The node's signing key.
    pub(crate) fn key(&self) -> NodeKey {
        let mut seed = [0; 32];
        seed[..16].copy_from_slice(&self.store.0);
        NodeKey::from_seed(&seed)
    }

    /// The command that registers this node.
    pub(crate) fn registration(&self) -> RegisterNode {
        RegisterNode {
            name: self.name.clone(),
            store_id: self.store,
            public_key: self.key().public_key(),
            address: format!("node{}.example:7000", self.place),
            zone: String::new(),
        }
    }
}

impl World {
    /// Creates the node slots, and starts the initial members with the first rows of `_system`.
    pub(crate) fn found(&mut self) {
        for place in 0..self.swarm.nodes {
            let is_absent = place >= self.swarm.nodes - self.swarm.spare_nodes;
            let (name, store) = (format!("node{place}"), self.new_store());
            self.nodes.push(Node { place, name, store, is_absent, ..Node::default() });
        }
        self.bootstrap = Some(self.bootstrap_command());
        let ids = 1..=self.swarm.initial_members as u64;
        let table: Vec<Replica> =
            ids.map(|id| Replica { replica_id: ReplicaId(id), node: NodeId(id) }).collect();
        for (place, &Replica { replica_id, node }) in table.iter().enumerate() {
            let record = ReplicaBoot::new_shard(ShardId::SYSTEM, replica_id, table.clone());
            let ((index, term), timestamp_ns) = (ReplicaBoot::FIRST, BOOTSTRAPPED_AT_NS);
            let position = EntryPosition { shard: ShardId::SYSTEM.0, term, index, timestamp_ns };
            let mut rows = first_rows(&record);
            rows.extend(genesis_rows(VaultRef::SYSTEM, FIRST_OWNER_EPOCH, position));
            self.nodes[place].disk.write_flushed(rows);
            self.nodes[place].id = node;
            self.places.insert(node, place);
        }
        (0..table.len()).for_each(|place| self.boot(place));
    }

    fn new_store(&mut self) -> StoreId {
        self.stores_made += 1;
        StoreId(u128::from(self.stores_made).to_be_bytes())
    }

    /// Gives a slot an empty disk. The new node has no ID until it has joined.
    pub(crate) fn replace_disk(&mut self, place: usize) {
        let store = self.new_store();
        let old = &mut self.nodes[place];
        assert!(old.process.is_none(), "the process must be down");
        for shard in self.metadata.shards_on(old.id) {
            shard.replica_on(old.id).iter().for_each(|one| self.checker.buried(one.replica_id));
        }
        self.places.remove(&old.id);
        let name = match old.gets_new_name {
            true => format!("node{place}-{}", self.stores_made),
            false => old.name.clone(),
        };
        let Node { boot, pauses, slow_sync_us, slow_syncs, is_absent, .. } = *old;
        let (clock, empty) = (old.clock.clone(), Node::default());
        *old = Node {
            place,
            name,
            store,
            boot,
            clock,
            pauses,
            slow_sync_us,
            slow_syncs,
            is_absent,
            ..empty
        };
    }

    /// Lets new nodes join, and shuts down those that were removed from the cluster.
    pub(crate) fn drive_members(&mut self) {
        for place in 0..self.nodes.len() {
            let node = &self.nodes[place];
            let entity = self.metadata.nodes.iter().find(|one| one.store_id == node.store);
            match entity.map(|one| (one.id, one.state)) {
                _ if node.is_lost => {}
                Some((_, NodeState::Removed)) => self.leave(place),
                Some((id, _)) if !node.is_registered() => {
                    self.nodes[place].id = id;
                    self.places.insert(id, place);
                    self.counts.joined += 1;
                    self.restart(place);
                }
                None if !node.is_registered() && !node.is_absent => self.register(place),
                _ => {}
            }
        }
    }

    fn register(&mut self, place: usize) {
        let leader = self.leader_place(ShardId::SYSTEM);
        if leader.is_some_and(|leader| self.network.is_open(place, leader)) {
            self.submit(&SystemCommand::RegisterNode(self.nodes[place].registration()));
        }
    }

    /// Empties the slot of a removed node, which its peers no longer accept.
    fn leave(&mut self, place: usize) {
        self.report(|| format!("node {place} was removed from the cluster"));
        self.crash(place, 0);
        self.nodes[place].is_absent = true;
        self.replace_disk(place);
    }

    /// The slot of a shard's newest leader, if one is known.
    pub(crate) fn leader_place(&self, shard: ShardId) -> Option<usize> {
        let leaders = self.nodes.iter().filter_map(|node| {
            let seen = node.seen(shard)?;
            (seen.role == Role::Leader).then_some((seen.term, node.place))
        });
        leaders.max().map(|(_, place)| place)
    }

    /// The slot and status of a shard's newest leader, if it still leads.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<(usize, ReplicaStatus)> {
        let place = self.leader_place(shard)?;
        let status = self.nodes[place].status(shard);
        Some((place, status.filter(|status| status.role == Role::Leader)?))
    }

    /// True if a node's process is running, even if it is paused.
    pub(crate) fn is_running(&self, node: NodeId) -> bool {
        self.place_of(node).is_some_and(|place| self.nodes[place].process.is_some())
    }

    /// The running nodes that may receive replicas: they are neither draining nor stopping.
    pub(crate) fn eligible_nodes(&self) -> Vec<NodeId> {
        let stays_up = |id: &NodeId| {
            let process = self.place_of(*id).and_then(|place| self.nodes[place].process.as_ref());
            process.is_some_and(|process| process.placement.stopping_since.is_none())
        };
        self.metadata.nodes_in(NodeState::Active).filter(stays_up).collect()
    }
}
