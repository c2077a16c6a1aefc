//! Persistent Raft state and membership of a shard, as plain data types shared by memory, rows and messages.

use ledger_types::{NodeId, ReplicaId};

/// Hard state of a replica (Raft paper, figure 2, and the commit index).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The latest term seen.
    pub term: u64,
    /// Candidate voted for in the current term; 0 for none.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

/// The voters and learners of a shard. Sorted, without duplicates.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConfState {
    /// Voters of the (incoming) configuration.
    pub voters: Vec<u64>,
    /// IDs of the non-voting replicas (learners).
    pub learners: Vec<u64>,
    /// Voters of the outgoing configuration while the configuration is joint.
    pub voters_outgoing: Vec<u64>,
    /// Future learners, once the joint configuration is left.
    pub learners_next: Vec<u64>,
    /// The shard epoch that this membership follows; 0 if it never changed. Never decreases.
    pub epoch: u64,
}

/// One replica of a shard: its replica ID and its node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Replica {
    /// The replica ID.
    pub replica_id: ReplicaId,
    /// The node that hosts the replica.
    pub node: NodeId,
}
