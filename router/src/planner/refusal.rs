//! Reasons why the planner cannot make a change, for operators and logs.
//!
//! Each reason names the node, shard or zone that causes it.

use ledger_types::{NodeId, ShardId};
use thiserror::Error;

/// Why a change is blocked or rejected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum PlanRefusal {
    #[error("node {node} does not exist")]
    UnknownNode { node: NodeId },
    #[error(
        "this operation can cause split brain, so remote requests are rejected; run the command on a node"
    )]
    RemoteRequest,
    #[error("node {node} was removed")]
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
    #[error("shard {shard} has no quorum: {alive} of {voters} voters are alive")]
    NoMajority { shard: ShardId, alive: usize, voters: usize },
    #[error(
        "node {node} was recently reachable; shut it down permanently before declaring it lost"
    )]
    NodeAlive { node: NodeId },
    /// The state of the node's replicas is needed, but the node does not respond.
    #[error("node {node} is unresponsive; start it, or declare it lost as well")]
    NodeSilent { node: NodeId },
    #[error("shard {shard} still has a quorum")]
    MajorityAlive { shard: ShardId },
    #[error("shard {shard} has no surviving replica; restore a backup into a new cluster")]
    ShardLost { shard: ShardId },
    #[error("node {node} has a more up-to-date log of shard {shard}; run the recovery on that node")]
    OtherKnowsMore { shard: ShardId, node: NodeId },
    #[error(
        "no node can take another replica of shard {shard}: {nodes} nodes are eligible, and {full} of them have too \
         little free disk space"
    )]
    NoPlace { shard: ShardId, nodes: usize, full: usize },
    #[error(
        "node {node} of shard {shard} cannot take replicas now: it is unresponsive, recently started, or draining"
    )]
    NodeUnavailable { shard: ShardId, node: NodeId },
    #[error("node {node} of shard {shard} has too little free disk space for the vaults")]
    NodeFull { shard: ShardId, node: NodeId },
    /// So many nodes are unresponsive that a network partition is the likelier cause.
    #[error(
        "{silent} nodes are unresponsive, but at most {max} are replaced automatically; decommission those that are \
         permanently lost"
    )]
    ManySilentNodes { silent: usize, max: usize },
    /// A whole zone is unresponsive, so a network partition is the likelier cause.
    #[error(
        "all nodes of zone {zone:?} are unresponsive, and a whole zone is not replaced automatically; decommission \
         those that are permanently lost"
    )]
    SilentZone { zone: String },
}

impl PlanRefusal {
    /// The stable, machine-readable name of the reason.
    pub fn name(&self) -> &'static str {
        match self {
            PlanRefusal::UnknownNode { .. } => "UNKNOWN_NODE",
            PlanRefusal::RemoteRequest => "REMOTE_REQUEST",
            PlanRefusal::NodeRemoved { .. } => "NODE_REMOVED",
            PlanRefusal::LastNode => "LAST_NODE",
            PlanRefusal::TooFewNodes { .. } => "TOO_FEW_NODES",
            PlanRefusal::BadFactor { .. } => "BAD_FACTOR",
            PlanRefusal::FixedThreshold { .. } => "FIXED_THRESHOLD",
            PlanRefusal::TooFewSigners { .. } => "TOO_FEW_SIGNERS",
            PlanRefusal::UnknownShard { .. } => "UNKNOWN_SHARD",
            PlanRefusal::ShardChanging { .. } => "SHARD_CHANGING",
            PlanRefusal::NoMajority { .. } => "NO_MAJORITY",
            PlanRefusal::NodeAlive { .. } => "NODE_ALIVE",
            PlanRefusal::NodeSilent { .. } => "NODE_SILENT",
            PlanRefusal::MajorityAlive { .. } => "MAJORITY_ALIVE",
            PlanRefusal::ShardLost { .. } => "SHARD_LOST",
            PlanRefusal::OtherKnowsMore { .. } => "OTHER_KNOWS_MORE",
            PlanRefusal::NoPlace { .. } => "NO_PLACE",
            PlanRefusal::NodeUnavailable { .. } => "NODE_UNAVAILABLE",
            PlanRefusal::NodeFull { .. } => "NODE_FULL",
            PlanRefusal::ManySilentNodes { .. } => "MANY_SILENT_NODES",
            PlanRefusal::SilentZone { .. } => "SILENT_ZONE",
        }
    }

    /// The affected shard, if any.
    pub fn shard(&self) -> Option<ShardId> {
        match self {
            PlanRefusal::FixedThreshold { shard, .. }
            | PlanRefusal::UnknownShard { shard }
            | PlanRefusal::ShardChanging { shard }
            | PlanRefusal::NoMajority { shard, .. }
            | PlanRefusal::MajorityAlive { shard }
            | PlanRefusal::ShardLost { shard }
            | PlanRefusal::OtherKnowsMore { shard, .. }
            | PlanRefusal::NoPlace { shard, .. }
            | PlanRefusal::NodeUnavailable { shard, .. }
            | PlanRefusal::NodeFull { shard, .. } => Some(*shard),
            _ => None,
        }
    }

    /// The affected node, if any.
    pub fn node(&self) -> Option<NodeId> {
        match self {
            PlanRefusal::UnknownNode { node }
            | PlanRefusal::NodeRemoved { node }
            | PlanRefusal::NodeAlive { node }
            | PlanRefusal::NodeSilent { node }
            | PlanRefusal::OtherKnowsMore { node, .. }
            | PlanRefusal::NodeUnavailable { node, .. }
            | PlanRefusal::NodeFull { node, .. } => Some(*node),
            _ => None,
        }
    }
}
