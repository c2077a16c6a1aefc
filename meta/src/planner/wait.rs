//! Delays of placement that end by themselves, each with its reason and deadline, for operators.
//!
//! A [`PlanBlocker`](super::PlanBlocker), in contrast, lasts until an operator or a node changes something.

use std::fmt;
use std::time::Duration;

use ledger_types::{NodeId, ShardId};

/// Maximum number of waits that a plan lists.
pub(super) const WAITS_MAX: usize = 64;

/// A delay of placement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wait {
    /// The condition that delays placement.
    pub reason: WaitReason,
    /// When the wait ends, on the planner's clock; `None` if it ends with an event instead of a timeout.
    pub until: Option<Duration>,
}

impl Wait {
    /// The time until the wait ends; `None` if it has no deadline.
    pub fn remaining(&self, now: Duration) -> Option<Duration> {
        self.until.map(|until| until.saturating_sub(now))
    }
}

/// A condition that delays replica placement.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum WaitReason {
    /// A new leader of `_system` collects reports before its first plan.
    NewLeader,
    /// A node that has just started receives no replicas or leaders yet.
    NodeWarmup { node: NodeId },
    /// An unresponsive node may return before its replicas are replaced.
    NodeDown { node: NodeId, absence: Absence },
    /// A stuck replica may recover before it is replaced.
    ReplicaStuck { shard: ShardId, node: NodeId },
    /// A stopping node is needed for the quorum of this shard, and possibly of others.
    Shutdown { node: NodeId, shard: ShardId },
    /// A decommissioned node has no replicas left, but has not deleted their data.
    DataDeletion { node: NodeId },
    /// The next rebalancing move is of a shard that changed recently.
    Cooldown { shard: ShardId },
    /// `_system` grows to five voters once five nodes have been up for long enough.
    SystemGrowth,
    /// Membership changes are in progress.
    MembershipChanges { shards: usize },
}

/// The known cause of a node's absence. It determines how long the planner waits for the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Absence {
    /// The node stopped reporting without notice.
    Unexpected,
    /// The node announced its shutdown.
    Shutdown,
    /// An operator decommissioned the node after its last report.
    Decommissioned,
    /// This many nodes are unresponsive, so a network partition is the likelier cause.
    ManyNodes(usize),
    /// This whole zone is unresponsive, so a network partition is the likelier cause.
    Zone(String),
}

impl WaitReason {
    /// The stable, machine-readable name of the reason.
    pub fn name(&self) -> &'static str {
        match self {
            WaitReason::NewLeader => "NEW_LEADER",
            WaitReason::NodeWarmup { .. } => "NODE_WARMUP",
            WaitReason::NodeDown { .. } => "NODE_DOWN",
            WaitReason::ReplicaStuck { .. } => "REPLICA_STUCK",
            WaitReason::Shutdown { .. } => "SHUTDOWN",
            WaitReason::DataDeletion { .. } => "DATA_DELETION",
            WaitReason::Cooldown { .. } => "COOLDOWN",
            WaitReason::SystemGrowth => "SYSTEM_GROWTH",
            WaitReason::MembershipChanges { .. } => "MEMBERSHIP_CHANGES",
        }
    }

    /// Describes the reason, with the node names that `name_of` returns.
    pub fn describe(&self, name_of: impl Fn(NodeId) -> String) -> String {
        match self {
            WaitReason::NewLeader => "the new leader of `_system` is collecting reports".to_owned(),
            WaitReason::NodeWarmup { node } => {
                format!("node {} is warming up before it receives replicas", name_of(*node))
            }
            WaitReason::NodeDown { node, absence } => {
                format!("node {} {absence}; its replicas will be replaced", name_of(*node))
            }
            WaitReason::ReplicaStuck { shard, node } => {
                let node = name_of(*node);
                format!("the replica of shard {shard} on node {node} is stuck and will be replaced")
            }
            WaitReason::Shutdown { node, shard } => format!(
                "node {} cannot stop before shard {shard} has a quorum without it; replicas will be replaced or moved",
                name_of(*node)
            ),
            WaitReason::DataDeletion { node } => format!(
                "node {} will be removed when it has deleted its data, or has stayed unresponsive",
                name_of(*node)
            ),
            WaitReason::Cooldown { shard } => {
                format!("shard {shard} changed recently and is rebalanced after its cooldown")
            }
            WaitReason::SystemGrowth => {
                "`_system` grows to five voters when five nodes have stayed up".to_owned()
            }
            WaitReason::MembershipChanges { shards } => {
                format!("membership changes are in progress in {shards} of the shards")
            }
        }
    }
}

impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partition =
            "which suggests a network partition (decommission lost nodes to skip the wait)";
        match self {
            Absence::Unexpected => f.write_str("is unresponsive"),
            Absence::Shutdown => f.write_str("was shut down"),
            Absence::Decommissioned => f.write_str("is unresponsive and decommissioned"),
            Absence::ManyNodes(count) => {
                write!(f, "is one of {count} unresponsive nodes, {partition}")
            }
            Absence::Zone(zone) => {
                write!(f, "is unresponsive with all of zone {zone:?}, {partition}")
            }
        }
    }
}
