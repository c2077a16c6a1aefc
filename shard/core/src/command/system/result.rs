//! Results of `_system` commands: what they did, why they change nothing, and the faults that stop a replica.
//!
//! Owns the types. Must never hold text that a replica generates, except in a fault.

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
        /// True if it was not registered before.
        created: bool,
    },
    /// The shards exist.
    ShardsReady {
        /// Current number of data shards; fewer than requested if one command may not create that many.
        data_shards: u64,
        /// Those that this command created, ascending.
        created: Vec<ShardId>,
    },
    /// The namespace exists; its vault 0 awaits its first block.
    NamespaceCreated {
        namespace: NamespaceId,
        /// The shard of its vault 0.
        shard: ShardId,
        /// The owner epoch of its vault 0.
        owner_epoch: OwnerEpoch,
    },
    /// The namespace has this name, given by this command or an earlier one.
    NamespaceRenamed { namespace: NamespaceId },
    /// The vault is assigned to a shard.
    VaultPlaced {
        vault: VaultRef,
        shard: ShardId,
        owner_epoch: OwnerEpoch,
        /// True if it still awaits its first block.
        pending: bool,
        /// True if this command created it.
        created: bool,
    },
    /// The vault is assigned to a shard, which waits for its blocks.
    VaultToRestore {
        vault: VaultRef,
        /// The number in the origin of its log from now on.
        log_epoch: u64,
        /// True if this command created it.
        created: bool,
    },
    /// The vault is active.
    VaultActivated { vault: VaultRef, owner_epoch: OwnerEpoch },
    /// The vault is deleted, by this command or an earlier one. Its shard may still have to seal it.
    VaultDeleting {
        vault: VaultRef,
        /// When it was deleted, Unix nanoseconds.
        deleted_at_ns: u64,
    },
    /// The namespace is deleted, by this command or an earlier one. Its vault 0 may still have to be sealed.
    NamespaceDeleting {
        namespace: NamespaceId,
        /// When it was deleted, Unix nanoseconds.
        deleted_at_ns: u64,
    },
    /// The vault's shard has sealed it.
    VaultDeletionFinished { vault: VaultRef },
    /// The shard is to add a replica.
    ReplacementBegun { shard: ShardId, replica_id: ReplicaId, epoch: u64 },
    /// The shard has a single voter set again.
    ReplacementFinished { shard: ShardId, epoch: u64 },
    /// The shard is to have other voters.
    ReplicasChanging {
        shard: ShardId,
        epoch: u64,
        /// The new replicas, in the order in which their nodes were named.
        added: Vec<ReplicaId>,
    },
    /// The shard has its new voters.
    ReplicasChanged { shard: ShardId, epoch: u64 },
    /// The node has none of the named tombstones any more.
    TombstonesRemoved { node: NodeId },
    /// The bundle link is stored, this one or an earlier one.
    BundleLinkStored { sequence: u64 },
    /// The cluster has this feature level, raised by this command or an earlier one.
    FeatureLevelRaised { level: u32 },
    /// The nodes have the state that was asked for.
    NodeStateSet,
    /// The node is removed, by this command or an earlier one.
    NodeRetired { node: NodeId },
    /// The cluster has this replication factor.
    ReplicationFactorSet { factor: u8 },
    /// A grant was set or removed.
    GrantsChanged,
    /// From now on only grants count, or everybody may do everything.
    AccessModeSet { is_closed: bool },
    /// There is an empty shard on the same nodes.
    SiblingReady {
        shard: ShardId,
        /// True if this command created it.
        created: bool,
    },
    /// The hand-over is recorded, by this command or an earlier one.
    HandOverBegun { id: u64 },
    /// The vaults of the hand-over have their next owner, by this command or an earlier one.
    HandOverDecided {
        id: u64,
        /// The shard that gets them.
        owner: ShardId,
    },
    /// The record of the hand-over is removed, by this command or an earlier one.
    HandOverEnded { id: u64 },
    /// No vault of the shard was found yet: the command is to be repeated.
    ShardClosing { shard: ShardId },
    /// The relocation is recorded, by this command or an earlier one.
    RelocationBegun {
        /// The shard that was made for it.
        transit: ShardId,
    },
    /// The record of the relocation is removed, by this command or an earlier one.
    RelocationEnded {
        /// The shard that was made for it.
        transit: ShardId,
    },
    /// The shard is removed, by this command or an earlier one.
    ShardClosed { shard: ShardId },
    /// The vaults have their next log epoch, by this command or an earlier one.
    VaultsReopened { shard: ShardId },
    /// Refused; nothing changed.
    Refused(SystemRefusal),
}

/// Why a `_system` command changes nothing. Codes and data only: the result is the same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum SystemRefusal {
    #[error("the cluster is not founded yet")]
    NotBootstrapped,
    #[error("cluster {cluster} was founded before")]
    AlreadyBootstrapped { cluster: ClusterId },
    #[error(
        "without node {node} shard {shard} would lose its majority for good; bring back a disk, or take \
         another name"
    )]
    MajorityAtRisk { node: NodeId, shard: ShardId },
    #[error("the store is registered under another name, as node {node}")]
    StoreTaken { node: NodeId },
    #[error("node {node} is registered with another public key")]
    PublicKeyChanged { node: NodeId },
    #[error("the public key belongs to node {node}")]
    PublicKeyTaken { node: NodeId },
    #[error("node {node} was removed from the cluster")]
    NodeRemoved { node: NodeId },
    #[error("no node can take a shard")]
    NoNode,
    #[error("there is no data shard yet")]
    NoShard,
    #[error("shard {shard} is not a data shard of this cluster")]
    UnknownShard { shard: ShardId },
    #[error("the name belongs to namespace {namespace}")]
    NamespaceNameTaken { namespace: NamespaceId },
    #[error("namespace {namespace} has another name")]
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
    /// The vault awaits its first block and cannot be deleted before. Temporary.
    #[error("vault {vault} is being made")]
    VaultCreating { vault: VaultRef },
    #[error("namespace {namespace} exists under another name")]
    OtherNamespaceName { namespace: NamespaceId },
    /// There is such a vault, and it does not come from a snapshot.
    #[error("vault {vault} exists already")]
    VaultExists { vault: VaultRef },
    #[error("vault {vault} is not being deleted")]
    VaultStays { vault: VaultRef },
    #[error("namespace {namespace} has {vaults} vaults")]
    NamespaceNotEmpty {
        namespace: NamespaceId,
        /// The number of its vaults; [`super::LIVE_VAULTS_COUNTED_MAX`] means that many or more.
        vaults: u64,
    },
    #[error("vault {vault} is at owner epoch {current}")]
    OtherOwnerEpoch { vault: VaultRef, current: OwnerEpoch },
    #[error("no id is left")]
    IdsExhausted,
    #[error("shard {shard} is not a shard of this cluster")]
    NoSuchShard { shard: ShardId },
    #[error("shard {shard} has no replica {replica_id}")]
    NoSuchReplica { shard: ShardId, replica_id: ReplicaId },
    #[error("replica {replica_id} of shard {shard} is not leaving")]
    ReplicaStays { shard: ShardId, replica_id: ReplicaId },
    #[error("shard {shard} is at epoch {current}")]
    OtherShardEpoch { shard: ShardId, current: u64 },
    #[error("the members of shard {shard} are changing")]
    ShardChanging { shard: ShardId },
    #[error("the members of shard {shard} are not changing")]
    ShardSettled { shard: ShardId },
    #[error("shard {shard} would have {voters} voters; it needs {needed}")]
    TooFewVoters { shard: ShardId, voters: u64, needed: u64 },
    #[error("shard {shard} would have no majority of voters on members of the cluster")]
    NoMajority { shard: ShardId },
    #[error("shard {shard} still has a majority")]
    MajorityAlive { shard: ShardId },
    /// All voters of `_system` would leave at once, and nobody could vouch for the new ones.
    #[error("at least one voter of shard {shard} must stay")]
    NoVoterStays { shard: ShardId },
    #[error("shard {shard} has no room for another replica")]
    ShardFull { shard: ShardId },
    #[error("node {node} does not exist")]
    UnknownNode { node: NodeId },
    /// The node is draining or removed.
    #[error("node {node} takes no replicas")]
    NodeNotActive { node: NodeId },
    #[error("shard {shard} has a replica on node {node} already")]
    ReplicaExists { shard: ShardId, node: NodeId },
    #[error("node {node} has not confirmed that it supports feature level {level}")]
    UnknownFeatureLevel { node: NodeId, level: u32 },
    /// The shard hands vaults over or gets some, which must end first. Temporary.
    #[error("shard {shard} is handing vaults over")]
    ShardHandsOver { shard: ShardId },
    /// The shard lost its majority, and some of its vaults are still closed. Temporary.
    #[error("shard {shard} lost its majority and is not in use again yet")]
    ShardRecovers { shard: ShardId },
    #[error("shards {from} and {to} are not two shards on the same nodes")]
    NotSiblings { from: ShardId, to: ShardId },
    #[error("vault {vault} belongs to shard {shard}")]
    VaultElsewhere { vault: VaultRef, shard: ShardId },
    /// The vault's shard has not sealed it yet. Temporary.
    #[error("vault {vault} is being deleted")]
    VaultDeleting { vault: VaultRef },
    /// The vault gets another shard, which must end first. Temporary.
    #[error("vault {vault} is moving to another shard")]
    VaultMoving { vault: VaultRef },
    /// There is no such hand-over, or it has other vaults.
    #[error("there is no hand-over {id}")]
    NoHandOver { id: u64 },
    /// The vaults of the hand-over may have no owner yet.
    #[error("hand-over {id} is not decided")]
    HandOverUndecided { id: u64 },
    #[error("shard {shard} still has vault {vault}")]
    ShardNotEmpty { shard: ShardId, vault: VaultRef },
    #[error("shard {shard} is the last data shard")]
    LastShard { shard: ShardId },
    /// Vaults are on their way to other nodes, to this shard or by way of it. Temporary.
    #[error("vaults are on their way to other nodes, and shard {shard} is needed for that")]
    ShardRelocates { shard: ShardId },
    #[error("the vaults belong to shard {shard} already")]
    SameShard { shard: ShardId },
    /// As many relocations are in progress as there can be. Temporary.
    #[error("vaults are on their way to other nodes {max} times already, which is the limit")]
    TooManyRelocations { max: u64 },
    /// There is no such trust bundle, or it is the first, which nothing proves.
    #[error("no trust bundle {sequence} needs a link")]
    UnknownBundle { sequence: u64 },
    #[error("no node would be left that takes replicas")]
    LastNode,
    #[error("node {node} is not to leave the cluster")]
    NodeStays { node: NodeId },
    #[error("there is no such grant")]
    NoGrant,
    #[error("there are {max} grants already, which is the limit")]
    TooManyGrants { max: u64 },
    #[error("nobody could administer the closed cluster")]
    NoAdmin,
    #[error("the command would change more than {max} entities, which is the limit")]
    TooManyChanges { max: u64 },
    #[error("log epoch {log_epoch} is higher than any that a cluster can have assigned by now")]
    LogEpochTooHigh { log_epoch: u64 },
}

/// Why a command cannot be planned. Fatal to the replica: either all others fail too, or this one is damaged.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum SystemFault {
    /// Stored state could not be read.
    #[error(transparent)]
    Read(#[from] ReadFault),
    /// The body is not a command that this build knows.
    #[error("directory command: {0}")]
    Command(#[from] DecodeError),
    /// A stored entity does not decode as its key requires.
    #[error("directory entity {key}: {source}")]
    Entity { key: String, source: DecodeError },
    #[error("directory entity {key} is missing")]
    Missing { key: String },
    /// No sequence of commands gets there, so the stored value is corrupt.
    #[error("the {counter} in a directory entity is at its maximum")]
    Overflow { counter: &'static str },
}

/// The next value of a stored counter.
pub(super) fn increment(value: u64, counter: &'static str) -> Result<u64, SystemFault> {
    value.checked_add(1).ok_or(SystemFault::Overflow { counter })
}

/// Why the plan of a command ends early.
#[derive(Debug, Error)]
pub(super) enum PlanError {
    /// The command changes nothing.
    #[error(transparent)]
    Refused(#[from] SystemRefusal),
    /// The replica must stop.
    #[error(transparent)]
    Fault(#[from] SystemFault),
}

/// Refuses a command if this is so.
pub(super) fn refuse_if(is_so: bool, refusal: SystemRefusal) -> Result<(), PlanError> {
    if is_so { Err(refusal.into()) } else { Ok(()) }
}
