//! Results of `_system` commands: successes, rejections, and fatal errors that stop a replica.
//!
//! Results and rejections are identical on every replica, so only fatal errors may contain locally generated text.

use ledger_proof::ReadFault;
use ledger_proof::encoding::DecodeError;
use ledger_types::{ClusterId, NamespaceId, NodeId, OwnerEpoch, ReplicaId, ShardId, VaultRef};
use thiserror::Error;

/// Result of a `_system` command.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum SystemResult {
    /// The cluster is recorded.
    ClusterBootstrapped { cluster: ClusterId },
    NodeRegistered {
        node: NodeId,
        /// True if the node was not registered before.
        created: bool,
    },
    /// The data shards were created, or already existed.
    ShardsReady {
        /// Current number of data shards; fewer than requested if one command may not create that many.
        data_shards: u64,
        /// Shards that this command created, in ascending order.
        created: Vec<ShardId>,
    },
    /// The namespace exists; its vault 0 awaits its first block.
    NamespaceCreated {
        namespace: NamespaceId,
        /// Shard assigned to the namespace's vault 0.
        shard: ShardId,
        /// Owner epoch of the namespace's vault 0.
        owner_epoch: OwnerEpoch,
    },
    /// The namespace was renamed, by this command or an earlier one.
    NamespaceRenamed { namespace: NamespaceId },
    /// The vault is assigned to a shard.
    VaultPlaced {
        vault: VaultRef,
        shard: ShardId,
        owner_epoch: OwnerEpoch,
        /// True if the vault still awaits its first block.
        pending: bool,
        /// True if this command created the vault.
        created: bool,
    },
    /// The vault is assigned to a shard, which waits for its blocks.
    VaultToRestore {
        vault: VaultRef,
        /// The vault's new log epoch.
        log_epoch: u64,
        /// True if this command created the vault.
        created: bool,
    },
    /// The vault is active.
    VaultActivated { vault: VaultRef, owner_epoch: OwnerEpoch },
    /// The vault is deleted, by this command or an earlier one. Its shard may still have to seal it.
    VaultDeleting {
        vault: VaultRef,
        /// Time at which the vault was deleted, in Unix nanoseconds.
        deleted_at_ns: u64,
    },
    /// The namespace is deleted, by this command or an earlier one. Its vault 0 may still have to be sealed.
    NamespaceDeleting {
        namespace: NamespaceId,
        /// Time at which the namespace was deleted, in Unix nanoseconds.
        deleted_at_ns: u64,
    },
    /// The vault's shard has sealed it.
    VaultDeletionFinished { vault: VaultRef },
    /// A membership change of the shard has begun.
    ReplicasChanging {
        shard: ShardId,
        epoch: u64,
        /// The new replicas, in the order in which their nodes were named.
        added: Vec<ReplicaId>,
    },
    /// The shard has its new voters.
    ReplicasChanged { shard: ShardId, epoch: u64 },
    /// The listed tombstones of the node are removed.
    TombstonesRemoved { node: NodeId },
    /// The trust bundle link was stored, by this command or an earlier one.
    BundleLinkStored { sequence: u64 },
    /// The cluster has this feature level, raised by this command or an earlier one.
    FeatureLevelRaised { level: u32 },
    /// The nodes have the requested state.
    NodeStateSet,
    /// The node is removed, by this command or an earlier one.
    NodeRetired { node: NodeId },
    /// The cluster's replication factor was set.
    ReplicationFactorSet { factor: u8 },
    /// A grant was set or removed.
    GrantsChanged,
    /// Authorization is enabled or disabled.
    AccessModeSet { is_closed: bool },
    /// An empty sibling shard exists on the same nodes as the requested shard.
    SiblingReady {
        shard: ShardId,
        /// True if this command created the shard.
        created: bool,
    },
    /// The ownership transfer is recorded, by this command or an earlier one.
    VaultMoveBegun { id: u64 },
    /// The ownership transfer is decided, by this command or an earlier one.
    VaultMoveDecided {
        id: u64,
        /// The shard that now owns the vaults.
        owner: ShardId,
    },
    /// The record of the ownership transfer is removed, by this command or an earlier one.
    VaultMoveEnded { id: u64 },
    /// The scan has found no vault of the shard so far. Repeat the command to continue it.
    ShardClosing { shard: ShardId },
    /// The relocation is recorded, by this command or an earlier one.
    RelocationBegun {
        /// Temporary shard that carries the vaults during the relocation.
        transit: ShardId,
    },
    /// The record of the relocation is removed, by this command or an earlier one.
    RelocationEnded {
        /// Temporary shard that carried the vaults during the relocation.
        transit: ShardId,
    },
    /// The shard is removed, by this command or an earlier one.
    ShardClosed { shard: ShardId },
    /// The vaults have their next log epoch, by this command or an earlier one.
    VaultsReopened { shard: ShardId },
    /// The command was rejected and changed nothing.
    Rejected(SystemRejection),
}

/// Why a `_system` command is rejected. Contains only codes and data, so that it is the same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum SystemRejection {
    #[error("the cluster is not bootstrapped yet")]
    NotBootstrapped,
    #[error("cluster {cluster} is already bootstrapped")]
    AlreadyBootstrapped { cluster: ClusterId },
    #[error(
        "replacing node ID {node} would permanently cost shard {shard} its quorum; restore a disk, or use a \
         different node name"
    )]
    MajorityAtRisk { node: NodeId, shard: ShardId },
    #[error("the store is already registered as node ID {node} with a different name")]
    StoreTaken { node: NodeId },
    #[error("node ID {node} is registered with a different public key")]
    PublicKeyChanged { node: NodeId },
    #[error("the public key belongs to node ID {node}")]
    PublicKeyTaken { node: NodeId },
    #[error("node ID {node} was removed from the cluster")]
    NodeRemoved { node: NodeId },
    #[error("no active node is available for a new shard")]
    NoNode,
    #[error("there is no data shard yet")]
    NoShard,
    #[error("shard {shard} is not a data shard of this cluster")]
    UnknownShard { shard: ShardId },
    #[error("the name is already used by namespace {namespace}")]
    NamespaceNameTaken { namespace: NamespaceId },
    #[error("namespace {namespace} already exists with a different name")]
    NamespaceIdTaken { namespace: NamespaceId },
    #[error("namespace {namespace} does not exist")]
    UnknownNamespace { namespace: NamespaceId },
    /// The namespace is deleted or being deleted; its id is never used again.
    #[error("namespace {namespace} is deleted")]
    NamespaceDeleted { namespace: NamespaceId },
    #[error("vault {vault} does not exist")]
    UnknownVault { vault: VaultRef },
    /// The vault is deleted or being deleted; its id is never used again.
    #[error("vault {vault} is deleted")]
    VaultDeleted { vault: VaultRef },
    /// The vault has no genesis block yet and cannot be deleted until it does. Retryable.
    #[error("vault {vault} is still being created")]
    VaultCreating { vault: VaultRef },
    #[error("namespace {namespace} already exists with a different name")]
    OtherNamespaceName { namespace: NamespaceId },
    /// The vault exists and was not restored from a snapshot.
    #[error("vault {vault} already exists")]
    VaultExists { vault: VaultRef },
    #[error("vault {vault} is not being deleted")]
    VaultNotDeleting { vault: VaultRef },
    #[error("namespace {namespace} has {vaults} vaults; delete them first")]
    NamespaceNotEmpty {
        namespace: NamespaceId,
        /// The number of its vaults; [`super::LIVE_VAULTS_COUNTED_MAX`] means that many or more.
        vaults: u64,
    },
    #[error("epoch mismatch: vault {vault} is at owner epoch {current}")]
    OtherOwnerEpoch { vault: VaultRef, current: OwnerEpoch },
    #[error("all IDs are exhausted")]
    IdsExhausted,
    #[error("shard {shard} is not a shard of this cluster")]
    NoSuchShard { shard: ShardId },
    #[error("shard {shard} has no replica {replica_id}")]
    NoSuchReplica { shard: ShardId, replica_id: ReplicaId },
    #[error("epoch mismatch: shard {shard} is at epoch {current}")]
    OtherShardEpoch { shard: ShardId, current: u64 },
    #[error("shard {shard} has a membership change in progress")]
    ShardChanging { shard: ShardId },
    #[error("shard {shard} has no membership change in progress")]
    ShardSettled { shard: ShardId },
    #[error("shard {shard} would have {voters} voters; it needs {needed}")]
    TooFewVoters { shard: ShardId, voters: u64, needed: u64 },
    #[error("shard {shard} would have no quorum on nodes that are cluster members")]
    NoMajority { shard: ShardId },
    #[error("shard {shard} still has a quorum")]
    MajorityAlive { shard: ShardId },
    /// All voters of `_system` would leave in one change, so none could sign the next trust bundle.
    #[error("at least one voter of shard {shard} must stay")]
    AllVotersReplaced { shard: ShardId },
    #[error("shard {shard} already has the maximum number of replicas")]
    ShardFull { shard: ShardId },
    #[error("node ID {node} does not exist")]
    UnknownNode { node: NodeId },
    /// The node is draining or removed.
    #[error("node ID {node} is draining or removed and cannot receive replicas")]
    NodeNotActive { node: NodeId },
    #[error("shard {shard} already has a replica on node ID {node}")]
    ReplicaExists { shard: ShardId, node: NodeId },
    #[error("node ID {node} has not confirmed that it supports feature level {level}")]
    UnknownFeatureLevel { node: NodeId, level: u32 },
    /// The shard takes part in an ownership transfer, which must finish first. Retryable.
    #[error("shard {shard} has an ownership transfer in progress")]
    ShardTransferInProgress { shard: ShardId },
    /// The shard lost its quorum, and some of its vaults are still unavailable. Retryable.
    #[error("shard {shard} is still recovering from quorum loss")]
    ShardRecovers { shard: ShardId },
    #[error("shards {from} and {to} must be distinct shards on the same nodes")]
    NotSiblings { from: ShardId, to: ShardId },
    #[error("vault {vault} belongs to shard {shard}")]
    VaultElsewhere { vault: VaultRef, shard: ShardId },
    /// The vault's shard has not sealed it yet. Retryable.
    #[error("vault {vault} is being deleted")]
    VaultDeleting { vault: VaultRef },
    /// The vault is moving to another shard, which must finish first. Retryable.
    #[error("vault {vault} is moving to another shard")]
    VaultMoving { vault: VaultRef },
    /// There is no such ownership transfer, or it has different vaults.
    #[error("no matching ownership transfer with ID {id}")]
    NoVaultMove { id: u64 },
    /// The ownership transfer is not decided yet, so its record must be kept.
    #[error("ownership transfer {id} is not decided yet")]
    VaultMoveUndecided { id: u64 },
    #[error("shard {shard} still has vault {vault}")]
    ShardNotEmpty { shard: ShardId, vault: VaultRef },
    #[error("shard {shard} is the last data shard")]
    LastShard { shard: ShardId },
    /// The shard is the target or the transit shard of a relocation. Retryable.
    #[error("shard {shard} is reserved for a vault move in progress")]
    ShardRelocates { shard: ShardId },
    #[error("the vaults already belong to shard {shard}")]
    SameShard { shard: ShardId },
    /// The maximum number of relocations is in progress. Retryable.
    #[error("too many vault moves in progress (limit {max}); retry later")]
    TooManyRelocations { max: u64 },
    /// The trust bundle does not exist, or is the first bundle, which has no link.
    #[error("trust bundle {sequence} does not exist or needs no link proof")]
    UnknownBundle { sequence: u64 },
    #[error("no active node would remain to hold replicas")]
    LastNode,
    #[error("node ID {node} is not being decommissioned")]
    NodeNotDecommissioning { node: NodeId },
    #[error("grant not found")]
    NoGrant,
    #[error("too many grants (limit {max})")]
    TooManyGrants { max: u64 },
    #[error("authorization requires at least one permanent cluster-wide admin grant")]
    NoAdmin,
    #[error("the command would change too many entities (limit {max})")]
    TooManyChanges { max: u64 },
    #[error("log epoch {log_epoch} exceeds the highest epoch that a cluster could have assigned")]
    LogEpochTooHigh { log_epoch: u64 },
}

/// Why a command cannot be planned. Fatal to the replica: either all replicas fail, or this one is corrupt.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum SystemFault {
    /// Stored state could not be read.
    #[error(transparent)]
    Read(#[from] ReadFault),
    /// The body is not a command that this build knows.
    #[error("failed to decode metadata command: {0}")]
    Command(#[from] DecodeError),
    /// A stored entity does not decode as its key requires.
    #[error("invalid metadata entity {key}: {source}")]
    Entity { key: String, source: DecodeError },
    #[error("metadata entity {key} is missing")]
    Missing { key: String },
    /// A counter overflowed. No sequence of commands can cause this, so the stored value is corrupt.
    #[error("{counter} overflows in a metadata entity")]
    Overflow { counter: &'static str },
}

/// Increments a stored counter. Fails on overflow.
pub(crate) fn increment(value: u64, counter: &'static str) -> Result<u64, SystemFault> {
    value.checked_add(1).ok_or(SystemFault::Overflow { counter })
}

/// Why planning a command failed.
#[derive(Debug, Error)]
pub(crate) enum PlanError {
    /// The command is rejected.
    #[error(transparent)]
    Rejected(#[from] SystemRejection),
    /// The replica must stop.
    #[error(transparent)]
    Fault(#[from] SystemFault),
}

/// Rejects the command if the condition holds.
pub(crate) fn reject_if(is_so: bool, rejection: SystemRejection) -> Result<(), PlanError> {
    if is_so { Err(rejection.into()) } else { Ok(()) }
}
