//! Keys and value encodings of the `_system` entities that other components and verifiers read.
//!
//! Every value starts with the version of its kind. This module defines only formats; placement and trust logic live
//! elsewhere.

use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{
    ClusterId, NamespaceId, NodeId, OwnerEpoch, ReplicaId, ShardId, StoreId, VaultRef,
};

use crate::encoding::{DecodeError, Reader, Writer};

mod access;

pub use access::{
    AUTH_ENABLED_KEY, AuthEnabledEntity, GRANT_PREFIX, GrantEntity, grant_key, grant_prefix,
};

/// First byte of every value.
const VERSION: u8 = 1;
/// Longest network address in bytes.
pub const ADDRESS_BYTES_MAX: usize = 256;
/// Maximum replicas that a shard entity lists.
pub const REPLICAS_MAX: usize = 64;
/// Bytes of one listed replica.
const REPLICA_LEN: usize = 18;
/// Bits of the byte that lists a replica's voter sets.
const IN_OLD_SET: u8 = 1;
const IN_NEW_SET: u8 = 2;
const IS_ADDED: u8 = 4;
const SETS_MAX: u8 = IN_OLD_SET | IN_NEW_SET | IS_ADDED;

/// Key of the cluster's entity.
pub const CLUSTER_KEY: &str = "cluster";

/// Prefix of the keys of all vaults.
pub const VAULT_PREFIX: &str = "vault/";
/// Prefix of the keys of all namespaces.
pub const NAMESPACE_PREFIX: &str = "namespace/";
/// Prefix of the keys of all namespace names.
pub const NAMESPACE_NAME_PREFIX: &str = "namespace-name/";

/// Key of a node.
pub fn node_key(id: NodeId) -> String {
    format!("node/{id}")
}

/// Key of a shard.
pub fn shard_key(id: ShardId) -> String {
    format!("shard/{id}")
}

/// Key of a vault.
pub fn vault_key(vault: VaultRef) -> String {
    format!("{VAULT_PREFIX}{}/{}", vault.namespace, vault.vault)
}

/// Prefix of the keys of a namespace's vaults.
pub fn vault_prefix(namespace: NamespaceId) -> String {
    format!("{VAULT_PREFIX}{namespace}/")
}

/// Key of a trust bundle; the value is the bundle's canonical encoding.
pub fn bundle_key(sequence: u64) -> String {
    format!("bundle/{sequence}")
}

/// Key of the proof that the voters of the previous trust bundle vouch for this one; the value is the canonical
/// encoding of a verified read.
pub fn bundle_link_key(sequence: u64) -> String {
    format!("bundle-link/{sequence}")
}

/// Key of the tombstone of a replica that was removed from its shard.
pub fn tombstone_key(shard: ShardId, replica_id: ReplicaId) -> String {
    format!("tombstone/{shard}/{replica_id}")
}

/// Key of the record of a shard's quorum recovery.
pub fn recovery_key(shard: ShardId) -> String {
    format!("recovery/{shard}")
}

/// Key of a namespace.
pub fn namespace_key(id: NamespaceId) -> String {
    format!("{NAMESPACE_PREFIX}{id}")
}

/// Key that maps a namespace's name to its ID.
pub fn namespace_name_key(name: &str) -> String {
    format!("{NAMESPACE_NAME_PREFIX}{name}")
}

/// Key of a counter that allocates IDs.
pub fn sequence_key(name: &str) -> String {
    format!("sequence/{name}")
}

/// A value in `_system` with a canonical encoding.
pub trait SystemEntity: Sized {
    /// Name of the kind, for errors.
    const KIND: &'static str;

    /// Writes the fields after the version. [`fields!`](crate::fields!) defines this and `read` for most values.
    fn write(&self, writer: &mut Writer<'_>);

    /// Reads the fields after the version.
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Returns the canonical encoding of the entity.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.u8(VERSION);
        self.write(&mut writer);
        bytes
    }

    /// Reads exactly one value.
    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::versioned(bytes, VERSION, Self::KIND)?;
        let value = Self::read(&mut reader)?;
        reader.finish()?;
        Ok(value)
    }
}

macro_rules! coded_enum {
    ($(#[$doc:meta])* $name:ident, $field:literal, {
        $($(#[$variant_doc:meta])* $variant:ident = $code:literal,)+
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum $name {
            $($(#[$variant_doc])* $variant = $code,)+
        }

        impl $name {
            fn read(reader: &mut Reader<'_>) -> Result<$name, DecodeError> {
                match reader.u8($field)? {
                    $($code => Ok($name::$variant),)+
                    other => Err(DecodeError::unknown($field, other)),
                }
            }
        }
    };
}

coded_enum!(
    /// The membership state of a node.
    NodeState, "node state", {
        /// The node serves requests and may receive new replicas.
        Active = 1,
        /// The node serves requests, but its replicas are being moved away.
        Draining = 2,
        /// The node was permanently removed; its key is no longer valid.
        Removed = 3,
    }
);

coded_enum!(
    /// The role of a replica in its shard.
    ReplicaRole, "replica role", {
        /// A voting member.
        Voter = 1,
        /// Replicates the log without voting.
        Learner = 2,
    }
);

coded_enum!(
    /// The lifecycle state of a vault.
    VaultState, "vault state", {
        /// The vault's genesis block is being created.
        Creating = 1,
        /// The vault is in use.
        Active = 2,
        /// The vault's data is being removed.
        Deleting = 3,
        /// The vault is deleted; its ID is never reused.
        Deleted = 4,
    }
);

coded_enum!(
    /// The lifecycle state of a namespace.
    NamespaceState, "namespace state", {
        /// The namespace is in use.
        Active = 1,
        /// The namespace's vaults are being removed.
        Deleting = 2,
        /// The namespace is deleted; its ID is never reused.
        Deleted = 3,
    }
);

coded_enum!(
    /// Retention policy for a vault's block bodies.
    RetentionMode, "retention mode", {
        /// Keeps the bodies of all blocks.
        KeepAll = 1,
        /// Keeps the bodies of the last `retention_blocks` blocks.
        KeepBlocks = 2,
    }
);

/// Cluster-wide metadata in `_system`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterEntity {
    /// Cluster ID, generated at bootstrap.
    pub id: ClusterId,
    /// The domain that origins and signer names start with.
    pub domain: String,
    /// The feature level that all nodes support; raised once every node supports a higher one.
    pub feature_level: u32,
}

impl SystemEntity for ClusterEntity {
    const KIND: &'static str = "cluster entity";

    fn write(&self, writer: &mut Writer<'_>) {
        writer.raw(&self.id.0);
        writer.bytes_u16(self.domain.as_bytes());
        writer.u32(self.feature_level);
    }

    fn read(reader: &mut Reader<'_>) -> Result<ClusterEntity, DecodeError> {
        Ok(ClusterEntity {
            id: ClusterId(reader.array("cluster id")?),
            domain: reader.name("cluster domain")?,
            feature_level: reader.u32("feature level")?,
        })
    }
}

/// A node's metadata in `_system`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeEntity {
    /// Node ID.
    pub id: NodeId,
    /// Node name, the last part of its signer name.
    pub name: String,
    /// ID of the store that the node registered with.
    pub store_id: StoreId,
    /// The node's address for peers and clients, `host:port`.
    pub address: String,
    /// The node's Ed25519 public key.
    pub public_key: [u8; 32],
    /// The node's membership state.
    pub state: NodeState,
    /// The node's failure zone; may be empty.
    pub zone: String,
}

impl SystemEntity for NodeEntity {
    const KIND: &'static str = "node entity";

    fn write(&self, writer: &mut Writer<'_>) {
        writer.u64(self.id.0);
        writer.bytes_u16(self.name.as_bytes());
        writer.raw(&self.store_id.0);
        writer.bytes_u16(self.address.as_bytes());
        writer.raw(&self.public_key);
        writer.u8(self.state as u8);
        writer.bytes_u16(self.zone.as_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<NodeEntity, DecodeError> {
        Ok(NodeEntity {
            id: NodeId(reader.u64("node id")?),
            name: reader.name("node name")?,
            store_id: StoreId(reader.array("store id")?),
            address: reader.text_u16("node address", ADDRESS_BYTES_MAX)?.to_owned(),
            public_key: reader.array("node public key")?,
            state: NodeState::read(reader)?,
            zone: reader.text_u16("node zone", NAME_BYTES_MAX)?.to_owned(),
        })
    }
}

/// One replica of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct ShardReplica {
    pub node: NodeId,
    pub replica_id: ReplicaId,
    pub role: ReplicaRole,
    /// True if the replica is in the outgoing voter set during a membership change.
    pub in_old_set: bool,
    /// True if the replica is in the current voter set or, during a membership change, in the incoming one.
    pub in_new_set: bool,
    /// True if the replica was added after the shard was created: it starts empty and needs a snapshot. Does not affect
    /// whose signatures count.
    pub is_added: bool,
}

impl ShardReplica {
    /// An initial voter of a shard.
    pub fn bootstrapping(node: NodeId, replica_id: ReplicaId) -> ShardReplica {
        ShardReplica {
            node,
            replica_id,
            role: ReplicaRole::Voter,
            in_old_set: false,
            in_new_set: true,
            is_added: false,
        }
    }

    /// True if the replica's addition was aborted before, or right after, it became a voter. It stays listed until the
    /// membership change ends.
    pub fn is_given_up(&self) -> bool {
        !self.in_old_set && !self.in_new_set
    }

    fn sets(&self) -> u8 {
        let bits = [
            (self.in_old_set, IN_OLD_SET),
            (self.in_new_set, IN_NEW_SET),
            (self.is_added, IS_ADDED),
        ];
        bits.into_iter().filter(|(holds, _)| *holds).map(|(_, bit)| bit).sum()
    }
}

/// A shard: the replicas of one Raft group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardEntity {
    /// Shard ID.
    pub id: ShardId,
    /// Incremented with each change of this entity.
    pub epoch: u64,
    /// The shard's replicas, by ascending replica ID.
    pub replicas: Vec<ShardReplica>,
}

impl ShardEntity {
    /// True while a membership change is in progress.
    pub fn is_changing(&self) -> bool {
        self.replicas.iter().any(|replica| replica.in_old_set)
    }

    /// The replica on a node, if there is one.
    pub fn replica_on(&self, node: NodeId) -> Option<&ShardReplica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// The voters that a membership change removes.
    pub fn leaving(&self) -> impl Iterator<Item = &ShardReplica> {
        self.replicas.iter().filter(|replica| replica.in_old_set && !replica.in_new_set)
    }

    /// The replicas that a membership change adds, excluding aborted ones.
    pub fn incoming(&self) -> impl Iterator<Item = &ShardReplica> {
        self.replicas.iter().filter(|replica| {
            replica.role == ReplicaRole::Learner && replica.in_new_set && !replica.in_old_set
        })
    }

    /// The nodes of each voter set that counts: the new (or only) one, then the old one during a change. The new one
    /// counts even before the shard's own configuration changes, so it includes a replica that is still to be promoted.
    pub fn voter_sets(&self) -> Vec<Vec<NodeId>> {
        let nodes = |is_in: fn(&&ShardReplica) -> bool| -> Vec<NodeId> {
            self.replicas.iter().filter(is_in).map(|replica| replica.node).collect()
        };
        let mut sets = vec![nodes(|replica| replica.in_new_set)];
        if self.is_changing() {
            sets.push(nodes(|replica| replica.in_old_set));
        }
        sets
    }
}

impl SystemEntity for ShardEntity {
    const KIND: &'static str = "shard entity";

    fn write(&self, writer: &mut Writer<'_>) {
        writer.u64(self.id.0);
        writer.u64(self.epoch);
        assert!(self.replicas.len() <= REPLICAS_MAX, "a shard has few replicas");
        writer.u16(self.replicas.len() as u16);
        for replica in &self.replicas {
            writer.u64(replica.node.0);
            writer.u64(replica.replica_id.0);
            writer.u8(replica.role as u8);
            writer.u8(replica.sets());
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<ShardEntity, DecodeError> {
        let id = ShardId(reader.u64("shard id")?);
        let epoch = reader.u64("shard epoch")?;
        let count = usize::from(reader.u16("shard replicas")?);
        let count = reader.count("shard replicas", count, REPLICAS_MAX, REPLICA_LEN)?;
        let mut replicas: Vec<ShardReplica> = Vec::with_capacity(count);
        for _ in 0..count {
            let node = NodeId(reader.u64("replica node")?);
            let replica_id = ReplicaId(reader.u64("replica ID")?);
            if replicas.last().is_some_and(|before| before.replica_id >= replica_id) {
                return Err(DecodeError::invalid("replica ID", "must be strictly ascending"));
            }
            let role = ReplicaRole::read(reader)?;
            let sets = reader.u8("replica sets")?;
            if sets > SETS_MAX {
                return Err(DecodeError::unknown("replica sets", sets));
            }
            replicas.push(ShardReplica {
                node,
                replica_id,
                role,
                in_old_set: sets & IN_OLD_SET != 0,
                in_new_set: sets & IN_NEW_SET != 0,
                is_added: sets & IS_ADDED != 0,
            });
        }
        Ok(ShardEntity { id, epoch, replicas })
    }
}

/// A replica that was removed from its shard. Its replica ID is never used again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct TombstoneEntity {
    pub shard: ShardId,
    pub replica_id: ReplicaId,
    pub node: NodeId,
    /// Store ID of the node that hosted the replica.
    pub store_id: StoreId,
    /// When the replica was removed, in Unix nanoseconds.
    pub removed_at_ns: u64,
}

impl SystemEntity for TombstoneEntity {
    const KIND: &'static str = "tombstone entity";

    crate::fields!(shard, replica_id, node, store_id, removed_at_ns);
}

/// A quorum recovery in progress: the shard permanently lost quorum and continues with a single replica. The record is
/// kept until every vault of the shard has its new log epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveryEntity {
    /// ID of the recovered shard.
    pub shard: ShardId,
    /// The surviving replica.
    pub replica_id: ReplicaId,
    /// Epoch of the shard entity that lists the surviving replica as the only one.
    pub epoch: u64,
    /// The new log epoch of the shard's vaults.
    pub log_epoch: u64,
}

impl SystemEntity for RecoveryEntity {
    const KIND: &'static str = "recovery entity";

    crate::fields!(shard, replica_id, epoch, log_epoch);
}

/// A vault's metadata in `_system`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct VaultEntity {
    pub vault: VaultRef,
    pub shard: ShardId,
    /// Incremented whenever the vault moves to another shard.
    pub owner_epoch: OwnerEpoch,
    /// Epoch in the origin of the vault's log.
    pub log_epoch: u64,
    pub state: VaultState,
    /// Creation time of the vault, in Unix nanoseconds.
    pub created_at_ns: u64,
    /// Retention policy for block bodies.
    pub retention: RetentionMode,
    /// The number of kept bodies for `KeepBlocks`; otherwise 0.
    pub retention_blocks: u64,
}

impl SystemEntity for VaultEntity {
    const KIND: &'static str = "vault entity";

    fn write(&self, writer: &mut Writer<'_>) {
        writer.raw(&self.vault.to_bytes());
        writer.u64(self.shard.0);
        writer.u64(self.owner_epoch.0);
        writer.u64(self.log_epoch);
        writer.u8(self.state as u8);
        writer.u64(self.created_at_ns);
        writer.u8(self.retention as u8);
        writer.u64(self.retention_blocks);
    }

    fn read(reader: &mut Reader<'_>) -> Result<VaultEntity, DecodeError> {
        let entity = VaultEntity {
            vault: VaultRef::new(reader.u64("namespace")?, reader.u64("vault")?),
            shard: ShardId(reader.u64("shard")?),
            owner_epoch: OwnerEpoch(reader.u64("owner epoch")?),
            log_epoch: reader.u64("log epoch")?,
            state: VaultState::read(reader)?,
            created_at_ns: reader.u64("created_at_ns")?,
            retention: RetentionMode::read(reader)?,
            retention_blocks: reader.u64("retention blocks")?,
        };
        if entity.retention == RetentionMode::KeepAll && entity.retention_blocks != 0 {
            return Err(DecodeError::invalid("retention blocks", "must be 0 when all are kept"));
        }
        Ok(entity)
    }
}

/// A namespace's metadata in `_system`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct NamespaceEntity {
    pub id: NamespaceId,
    pub name: String,
    pub state: NamespaceState,
    /// Creation time of the namespace, in Unix nanoseconds.
    pub created_at_ns: u64,
    /// Incremented with each change of the namespace's settings.
    pub config_version: u64,
}

impl SystemEntity for NamespaceEntity {
    const KIND: &'static str = "namespace entity";

    fn write(&self, writer: &mut Writer<'_>) {
        writer.u64(self.id.0);
        writer.bytes_u16(self.name.as_bytes());
        writer.u8(self.state as u8);
        writer.u64(self.created_at_ns);
        writer.u64(self.config_version);
    }

    fn read(reader: &mut Reader<'_>) -> Result<NamespaceEntity, DecodeError> {
        Ok(NamespaceEntity {
            id: NamespaceId(reader.u64("namespace id")?),
            name: reader.text_u16("namespace name", NAME_BYTES_MAX)?.to_owned(),
            state: NamespaceState::read(reader)?,
            created_at_ns: reader.u64("created_at_ns")?,
            config_version: reader.u64("config version")?,
        })
    }
}

/// The entity that a namespace's name maps to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NamespaceNameEntity {
    /// The namespace with this name.
    pub id: NamespaceId,
}

impl SystemEntity for NamespaceNameEntity {
    const KIND: &'static str = "namespace name entity";

    crate::fields!(id);
}

/// A counter that allocates IDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SequenceEntity {
    /// The next ID to allocate.
    pub next: u64,
}

impl SystemEntity for SequenceEntity {
    const KIND: &'static str = "sequence entity";

    crate::fields!(next);
}

#[cfg(test)]
mod tests;
