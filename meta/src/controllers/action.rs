//! The actions that controllers emit, and the responses that they observe.
//!
//! This is the whole vocabulary that the node's runner and the simulator must execute.

use std::time::Duration;

use ledger_meta_commands::ReleasedTip;
use ledger_meta_commands::vault_move::MovingVault;
use ledger_shard_core::apply::CommandResult;
use ledger_shard_core::destruction::ReleasedVault;
use ledger_shard_core::effects::{MemberChange, Rejection, Replica, ReplicaBoot};
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_types::{Digest, NodeId, OwnerEpoch, ReplicaId, ShardId, VaultRef};

/// Identifies a request within its operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

/// An output of a controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// A command without a response. Commands must be executed in order, before later requests.
    Command(LocalCommand),
    /// A request that must get exactly one response within a bounded time, unless its operation ends first.
    Request(RequestId, Request),
}

/// A fire-and-forget command to the local node. Its effect is observed in the replica's status.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum LocalCommand {
    /// Opens a hibernated replica, or wakes a quiesced one.
    Wake(ShardId),
    /// Starts an election, unless the replica knows a leader.
    Campaign(ShardId),
    /// Updates the replication progress in the statuses of awake replicas.
    RefreshStatuses,
    /// Drops the leader hint of a shard if it names this node.
    SuspectLeader { shard: ShardId, node: NodeId },
    /// Proposes one step of a membership change towards this epoch of the shard's entity.
    ChangeMembers { shard: ShardId, epoch: u64, change: MemberChange },
    /// Transfers leadership to another voter.
    TransferLeader { shard: ShardId, to: ReplicaId },
    /// Supplies the member list to a replica that lost it to corruption.
    NameMembers { shard: ShardId, members: Vec<Replica> },
    /// Stops a removed replica and deletes its rows.
    DestroyReplica { shard: ShardId, replica_id: ReplicaId },
    /// Deletes the rows of a vault that has moved to other nodes.
    DeleteReleased(ReleasedVault),
    /// Makes the local replica its shard's only voter.
    RecoverQuorum(QuorumRecovery),
}

/// A slow or remote step. Each variant names its [`Response`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum Request {
    /// Proposes an encoded command to the local replica, and waits until it is applied: [`Response::Proposed`].
    Propose { shard: ShardId, command: Vec<u8> },
    /// Performs a Raft read-index round, and waits until that index is applied locally: [`Response::ReadIndex`].
    ReadIndex { shard: ShardId, timeout: Duration },
    /// Makes everything that is applied locally durable: [`Response::Done`].
    Sync,
    /// Durably creates a replica and starts it. Fails if the store has rows of the shard: [`Response::Done`].
    CreateReplica(Box<ReplicaBoot>),
    /// Checks that this value is or was in `_system`: the local replica has it, or a quorum has signed it:
    /// [`Response::Done`].
    ConfirmEntity { key: String, value: Vec<u8> },
    /// Looks up a vault on a replica of `_system`, and caches it if it exists: [`Response::Done`].
    LookupVault(VaultRef),
    /// Proves the trust bundle with this sequence number under a new signed checkpoint: [`Response::Proof`].
    ProveBundle(u64),
    /// Has a node, possibly the local one, run [`serve`](super::peer::serve): [`Response::Peer`].
    Peer { node: NodeId, request: PeerRequest, timeout: Duration },
}

/// The response to a [`Request`]. Errors are human-readable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// The result of an applied command, or why it was not applied.
    Proposed(Result<CommandResult, Rejection>),
    /// Whether the local replica has applied everything that was committed before the request.
    ReadIndex(Result<(), Rejection>),
    /// Whether a request without a result succeeded.
    Done(Result<(), String>),
    /// An encoded verified read.
    Proof(Result<Vec<u8>, String>),
    /// A peer's response, which is untrusted. Timeouts and transport failures are errors.
    Peer(Result<PeerResponse, String>),
}

/// A request to the control plane of a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum PeerRequest {
    /// Proposes an encoded command to a shard that the peer leads.
    Propose { shard: ShardId, command: Vec<u8> },
    /// Describes the peer's replicas of these shards.
    DescribeReplicas(Vec<ShardId>),
    /// Describes the peer's state of vaults of one shard.
    DescribeVaults { shard: ShardId, vaults: Vec<VaultRef> },
    /// Confirms the durable state of vaults that move between two shards.
    ConfirmRelease { source: ShardId, target: ShardId, probe: ReleaseProbe },
}

/// The step of a vault move that a node confirms.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReleaseProbe {
    /// A dry run: each vault could be confirmed once released. The response lists no vaults.
    Ready(Vec<VaultRef>),
    /// Each vault is released at this owner epoch.
    Released(Vec<MovingVault>),
}

/// The response to a [`PeerRequest`]. Lists are in the order of the request.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "variants are named after their requests")]
pub enum PeerResponse {
    Proposed(ProposeOutcome),
    Replicas(Vec<DescribedReplica>),
    Vaults(Vec<DescribedVault>),
    Release(ReleaseConfirmation),
}

/// The outcome of a proposal, as far as it matters for a retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProposeOutcome {
    /// The command was applied, by this request or an earlier one.
    Applied,
    /// The shard does not own the vault at that epoch.
    WrongShard,
    /// The node does not lead the shard, or did not respond.
    NotLeader,
    /// A transient failure. The command may have been proposed.
    Retry,
    /// The command was rejected, and would be rejected again.
    Rejected,
}

/// The end of a replica's log. Ordered as in a Raft election: by term, then by index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LogPosition {
    /// Term of the last entry; 0 if the replica has no state.
    pub term: u64,
    /// Index of the last entry.
    pub index: u64,
    /// When the last command was proposed, in Unix nanoseconds; 0 if unknown.
    pub command_ns: u64,
}

/// A node's replica of a shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DescribedReplica {
    /// `None` if the node has no replica, or cannot determine its ID.
    pub replica_id: Option<ReplicaId>,
    /// True if the node stores no rows of any replica of the shard.
    pub is_gone: bool,
    /// The voters of the replica's configuration, sorted; empty during joint consensus.
    pub voters: Vec<u64>,
    /// The end of the replica's log.
    pub log_end: LogPosition,
    /// The epoch of the shard's quorum recovery once all its vaults are reopened; 0 otherwise.
    pub reopened_epoch: u64,
}

/// A node's state of a vault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DescribedVault {
    /// 0 if the node has no row for the vault, or cannot read it now.
    pub owner_epoch: OwnerEpoch,
    /// True if the vault is deleted.
    pub is_deleted: bool,
}

/// A node's confirmation in a vault move.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReleaseConfirmation {
    /// The durable state of each released vault. Empty in a dry run.
    pub released: Vec<ReleasedState>,
    /// Approximate total size of the vaults in bytes. Measured only in a dry run.
    pub bytes: u64,
}

/// The state in which a vault was released.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReleasedState {
    /// The vault's last block.
    pub tip: ReleasedTip,
    /// The root of the vault's block log.
    pub log_root: Digest,
}
