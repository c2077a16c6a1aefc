//! Reasons why the planner cannot make a change, for operators and logs.
//!
//! Each reason names the node, shard or zone that causes it.

use ledger_types::{NodeId, ShardId};
use thiserror::Error;

/// Why a change is blocked or rejected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum PlanBlocker {
    #[error("node ID {node} does not exist")]
    UnknownNode { node: NodeId },
    #[error(
        "this operation can cause split brain, so remote requests are rejected; run the command on a node"
    )]
    RemoteRequest,
    #[error("node ID {node} was removed")]
    NodeRemoved { node: NodeId },
    #[error("cannot remove the last active node")]
    LastNode,
    #[error(
        "only {left} nodes would remain, but the replication factor is {factor}; lower it first with `cluster set \
         replication-factor`"
    )]
    TooFewNodes { left: usize, factor: usize },
    /// The replication factor is too large or even. An even factor costs one more replica and tolerates no more
    /// failures.
    #[error("the replication factor must be odd and at most {max}, not {factor}")]
    BadFactor { factor: usize, max: usize },
    #[error(
        "shard {shard} would have {voters} voters, and the signature threshold is fixed at {threshold}"
    )]
    FixedThreshold { shard: ShardId, voters: usize, threshold: usize },
    #[error(
        "only {alive} voters of `_system` are alive, but {required} must sign its membership change"
    )]
    TooFewSigners { alive: usize, required: usize },
    #[error("shard {shard} is not a data shard of this cluster")]
    UnknownShard { shard: ShardId },
    #[error("shard {shard} has a membership change in progress")]
    ShardChanging { shard: ShardId },
    /// Too few voters are alive to make the change, or too few would be afterwards.
    #[error(
        "shard {shard} has no quorum: {alive} of {voters} voters are alive; restart a failed node, or run \
         `ledger-admin recover-quorum` if the nodes are permanently lost"
    )]
    NoMajority { shard: ShardId, alive: usize, voters: usize },
    /// A changing shard elects no leader, although a quorum of the voters in its metadata is alive.
    #[error(
        "shard {shard} cannot elect a leader to complete its membership change; restart node ID {node}, whose vote it \
         may need"
    )]
    NoLeader { shard: ShardId, node: NodeId },
    #[error(
        "node ID {node} was recently reachable; shut it down permanently before declaring it lost"
    )]
    NodeAlive { node: NodeId },
    /// The state of the node's replicas is needed, but the node does not respond.
    #[error("node ID {node} is unresponsive; start it, or declare it lost as well")]
    NodeUnresponsive { node: NodeId },
    #[error("shard {shard} still has a quorum")]
    MajorityAlive { shard: ShardId },
    #[error("shard {shard} has no surviving replica; restore a backup into a new cluster")]
    ShardLost { shard: ShardId },
    #[error(
        "node ID {node} has a more up-to-date log of shard {shard}; run the recovery on that node"
    )]
    OtherReplicaAhead { shard: ShardId, node: NodeId },
    #[error(
        "no node can take another replica of shard {shard}: {nodes} nodes are eligible, and {full} of them have too \
         little free disk space"
    )]
    NoEligibleNode { shard: ShardId, nodes: usize, full: usize },
    #[error(
        "node ID {node} of shard {shard} cannot take replicas now: it is unresponsive, recently started, or draining"
    )]
    NodeUnavailable { shard: ShardId, node: NodeId },
    #[error("node ID {node} of shard {shard} has too little free disk space for the vaults")]
    NodeFull { shard: ShardId, node: NodeId },
    /// Moving a live replica would leave the shard dependent on the copy while it has no redundancy to spare.
    #[error(
        "shard {shard} keeps its live replicas in place until its replica on node ID {node} recovers or is replaced"
    )]
    ReplicaDown { shard: ShardId, node: NodeId },
}

impl PlanBlocker {
    /// The stable, machine-readable name of the reason.
    pub fn name(&self) -> &'static str {
        match self {
            PlanBlocker::UnknownNode { .. } => "UNKNOWN_NODE",
            PlanBlocker::RemoteRequest => "REMOTE_REQUEST",
            PlanBlocker::NodeRemoved { .. } => "NODE_REMOVED",
            PlanBlocker::LastNode => "LAST_NODE",
            PlanBlocker::TooFewNodes { .. } => "TOO_FEW_NODES",
            PlanBlocker::BadFactor { .. } => "BAD_FACTOR",
            PlanBlocker::FixedThreshold { .. } => "FIXED_THRESHOLD",
            PlanBlocker::TooFewSigners { .. } => "TOO_FEW_SIGNERS",
            PlanBlocker::UnknownShard { .. } => "UNKNOWN_SHARD",
            PlanBlocker::ShardChanging { .. } => "SHARD_CHANGING",
            PlanBlocker::NoMajority { .. } => "NO_MAJORITY",
            PlanBlocker::NoLeader { .. } => "NO_LEADER",
            PlanBlocker::NodeAlive { .. } => "NODE_ALIVE",
            PlanBlocker::NodeUnresponsive { .. } => "NODE_SILENT",
            PlanBlocker::MajorityAlive { .. } => "MAJORITY_ALIVE",
            PlanBlocker::ShardLost { .. } => "SHARD_LOST",
            PlanBlocker::OtherReplicaAhead { .. } => "OTHER_KNOWS_MORE",
            PlanBlocker::NoEligibleNode { .. } => "NO_PLACE",
            PlanBlocker::NodeUnavailable { .. } => "NODE_UNAVAILABLE",
            PlanBlocker::NodeFull { .. } => "NODE_FULL",
            PlanBlocker::ReplicaDown { .. } => "REPLICA_DOWN",
        }
    }

    /// The affected shard, if any.
    pub fn shard(&self) -> Option<ShardId> {
        match self {
            PlanBlocker::FixedThreshold { shard, .. }
            | PlanBlocker::UnknownShard { shard }
            | PlanBlocker::ShardChanging { shard }
            | PlanBlocker::NoMajority { shard, .. }
            | PlanBlocker::NoLeader { shard, .. }
            | PlanBlocker::MajorityAlive { shard }
            | PlanBlocker::ShardLost { shard }
            | PlanBlocker::OtherReplicaAhead { shard, .. }
            | PlanBlocker::NoEligibleNode { shard, .. }
            | PlanBlocker::NodeUnavailable { shard, .. }
            | PlanBlocker::ReplicaDown { shard, .. }
            | PlanBlocker::NodeFull { shard, .. } => Some(*shard),
            _ => None,
        }
    }

    /// The affected node, if any.
    pub fn node(&self) -> Option<NodeId> {
        match self {
            PlanBlocker::UnknownNode { node }
            | PlanBlocker::NodeRemoved { node }
            | PlanBlocker::NoLeader { node, .. }
            | PlanBlocker::NodeAlive { node }
            | PlanBlocker::NodeUnresponsive { node }
            | PlanBlocker::OtherReplicaAhead { node, .. }
            | PlanBlocker::NodeUnavailable { node, .. }
            | PlanBlocker::ReplicaDown { node, .. }
            | PlanBlocker::NodeFull { node, .. } => Some(*node),
            _ => None,
        }
    }
}
