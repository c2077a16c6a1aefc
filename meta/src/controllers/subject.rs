//! The table of controllers: what each one reconciles, how its work is found, and how it is retried.

use std::fmt;
use std::time::Duration;

use ledger_meta_commands::BootstrapCluster;
use ledger_types::{Backoff, ReplicaId, ShardId};

use super::operation::{Context, Poll};
use super::outcome::Outcome;
use super::view::NodeView;
use super::{
    bootstrap, membership, placement, quorum_recovery, released_vaults, relocation, replicas,
    split, tombstones, vault_move, vaults,
};

/// Maximum number of concurrent attempts of one controller. Unverified metadata can list any number of subjects.
const ATTEMPTS_MAX: usize = 4_096;
/// Maximum number of replicas that are created concurrently. Each blocks a thread on an fsync.
const CREATIONS_MAX: usize = 32;
/// Maximum number of replicas that are destroyed concurrently. A node confirms one entity at a time with `_system`, so
/// thousands of tombstones would otherwise queue ahead of the confirmations for vault moves and new replicas.
const DESTRUCTIONS_MAX: usize = 16;

/// The settings of a node that controllers depend on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControllerSettings {
    /// The first command of `_system`, which this node proposes if it leads a cluster that is not bootstrapped.
    pub bootstrap: BootstrapCluster,
    /// The interval of Raft's logical clock.
    pub tick: Duration,
    /// The interval between two plans: [`REPORT_INTERVAL`](crate::planner::REPORT_INTERVAL) on the planner's clock.
    pub plan_interval: Duration,
}

/// A unit of reconciliation. At most one attempt runs per subject on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subject {
    /// The vault move out of this shard. Runs on the leader of `_system`.
    VaultMove(ShardId),
    /// The pending creations and deletions of this shard's vaults. Runs on the leader of `_system`.
    Vaults(ShardId),
    /// The relocation with this transit shard. Runs on the leader of `_system`.
    Relocation(ShardId),
    /// The cluster entity and the initial shards. Runs on the leader of `_system`.
    Bootstrap,
    /// The replicas of removed nodes that have a successor. Runs on the leader of `_system`.
    Replacements,
    /// The placement of all replicas. Runs on the leader of `_system`.
    Placement,
    /// The split of a hot shard, one at a time. Runs on the leader of `_system`.
    Split,
    /// The missing local replica of this shard.
    Replica(ShardId),
    /// The Raft membership of this shard.
    Membership(ShardId),
    /// A local replica that was removed from its shard.
    RemovedReplica(ShardId, ReplicaId),
    /// The tombstones of this node's removed replicas.
    Tombstones,
    /// The quorum recovery of this shard.
    QuorumRecovery(ShardId),
    /// The local rows of vaults that have moved to other nodes.
    ReleasedVaults,
}

impl Subject {
    /// The subjects that may need work on this node.
    pub(super) fn scan(node: &dyn NodeView) -> Vec<Subject> {
        let mut found = vec![Subject::ReleasedVaults];
        if node.leads(ShardId::SYSTEM) {
            found.extend(vault_move::scan(node).into_iter().map(Subject::VaultMove));
            found.extend(vaults::scan(node).into_iter().map(Subject::Vaults));
            found.extend(relocation::scan(node).into_iter().map(Subject::Relocation));
            found.extend(bootstrap::is_due(node).then_some(Subject::Bootstrap));
            found.extend(replicas::has_replacements(node).then_some(Subject::Replacements));
            found.extend([Subject::Placement, Subject::Split]);
        }
        found.extend(replicas::scan(node).into_iter().map(Subject::Replica));
        found.extend(membership::scan(node).into_iter().map(Subject::Membership));
        let removed = tombstones::scan(node);
        found.extend((!removed.is_empty()).then_some(Subject::Tombstones));
        let stored =
            removed.iter().filter(|one| node.stored_replica(one.shard) == Some(one.replica_id));
        found.extend(stored.map(|one| Subject::RemovedReplica(one.shard, one.replica_id)));
        found.extend(quorum_recovery::scan(node).into_iter().map(Subject::QuorumRecovery));
        found
    }

    /// Runs one attempt. It starts from the current state, in which the work may be done already.
    pub(super) fn reconcile(
        self,
        cx: &mut Context<'_>,
        settings: &ControllerSettings,
    ) -> Poll<Outcome> {
        match self {
            Subject::VaultMove(source) => vault_move::reconcile(cx, source),
            Subject::Vaults(shard) => vaults::reconcile(cx, shard),
            Subject::Relocation(transit) => relocation::reconcile(cx, transit),
            Subject::Bootstrap => bootstrap::reconcile(cx, &settings.bootstrap),
            Subject::Replacements => replicas::replace(cx),
            Subject::Placement => placement::reconcile(cx, settings.plan_interval),
            Subject::Split => split::reconcile(cx, settings.plan_interval),
            Subject::Replica(shard) => replicas::create(cx, shard),
            Subject::Membership(shard) => membership::reconcile(cx, shard),
            Subject::RemovedReplica(shard, replica) => tombstones::destroy(cx, shard, replica),
            Subject::Tombstones => tombstones::report(cx),
            Subject::QuorumRecovery(shard) => quorum_recovery::reconcile(cx, shard, settings.tick),
            Subject::ReleasedVaults => released_vaults::reconcile(cx),
        }
    }

    /// The name of the subject's controller.
    pub fn controller(self) -> &'static str {
        match self {
            Subject::VaultMove(_) => "vault move",
            Subject::Vaults(_) => "vault lifecycle",
            Subject::Relocation(_) => "relocation",
            Subject::Bootstrap => "bootstrap",
            Subject::Replacements => "replica replacement",
            Subject::Placement => "placement",
            Subject::Split => "shard split",
            Subject::Replica(_) => "replica creation",
            Subject::Membership(_) => "membership change",
            Subject::RemovedReplica(..) => "replica destruction",
            Subject::Tombstones => "tombstone removal",
            Subject::QuorumRecovery(_) => "quorum recovery",
            Subject::ReleasedVaults => "released vault cleanup",
        }
    }

    /// The shard that the subject belongs to, if there is one.
    pub fn shard(self) -> Option<ShardId> {
        match self {
            Subject::VaultMove(shard)
            | Subject::Vaults(shard)
            | Subject::Relocation(shard)
            | Subject::Replica(shard)
            | Subject::Membership(shard)
            | Subject::RemovedReplica(shard, _)
            | Subject::QuorumRecovery(shard) => Some(shard),
            _ => None,
        }
    }

    /// True if a step may keep its thread busy for long, because it visits all shards or all vaults.
    pub fn is_cpu_bound(self) -> bool {
        matches!(self, Subject::Placement | Subject::Split | Subject::QuorumRecovery(_))
    }

    pub(super) fn concurrency_max(self) -> usize {
        match self {
            Subject::Replica(_) => CREATIONS_MAX,
            Subject::RemovedReplica(..) => DESTRUCTIONS_MAX,
            _ => ATTEMPTS_MAX,
        }
    }

    pub(super) fn backoff(self) -> Backoff {
        let (initial_ms, max_ms) = match self {
            // Retry quickly, because the vaults reject writes during a move.
            Subject::VaultMove(_) => (10, 100),
            // Each attempt reads all vault rows, and the remaining work may need an operator.
            Subject::QuorumRecovery(_) => (100, 2_000),
            Subject::Relocation(_) => (500, 2_000),
            // Each confirmation costs the voters of `_system` a signature.
            Subject::RemovedReplica(..) => (1_000, 5_000),
            _ => (20, 500),
        };
        Backoff::new(Duration::from_millis(initial_ms), Duration::from_millis(max_ms))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.controller())?;
        self.shard().map_or(Ok(()), |shard| write!(f, " of shard {shard}"))
    }
}
