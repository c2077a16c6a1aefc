//! Keys and encodings of the `_system` entities that only its own commands and background jobs read.
//!
//! Entities that verifiers or routing read are in `ledger_proof::system_entity`.

use ledger_proof::system_entity::SystemEntity;
use ledger_types::{NamespaceId, NodeId, OwnerEpoch, ShardId, VaultRef};

/// The owner epoch of every new vault, including that of `_system`.
pub const FIRST_OWNER_EPOCH: OwnerEpoch = OwnerEpoch(1);
/// The first replica ID allocated after those of the initial members.
pub const FIRST_REPLICA_ID: u64 = 1000;
/// The highest id that fits the API's signed integers.
pub const PUBLIC_ID_MAX: u64 = i64::MAX as u64;
/// The number of a cluster's first trust bundle.
pub const FIRST_BUNDLE: u64 = 1;
/// Key prefix of the vaults that wait for their shard to create their genesis block or to seal them.
pub const PENDING_PREFIX: &str = "pending/";
/// Key prefix of the index that orders shards by vault count, then by ID.
pub const SHARD_BY_LOAD_PREFIX: &str = "shard-by-load/";
/// Key of the replication factor setting.
pub const REPLICATION_FACTOR_KEY: &str = "setting/replication-factor";
/// Key of the setting with the number of data shards to create at bootstrap.
pub const DATA_SHARDS_KEY: &str = "setting/data-shards";

pub(crate) const NODE_SEQUENCE: &str = "node";
pub(crate) const REPLICA_ID_SEQUENCE: &str = "incarnation";
/// Name of the counter of shard numbers.
pub(crate) const SHARD_SEQUENCE: &str = "shard";
/// Name of the counter of namespace ids.
pub(crate) const NAMESPACE_SEQUENCE: &str = "namespace";

/// Name of the counter of a namespace's vault ids.
pub(crate) fn vault_sequence(namespace: NamespaceId) -> String {
    format!("vault/{namespace}")
}

/// Key of the entity of a vault that waits for its first block, or to be sealed.
pub fn pending_key(vault: VaultRef) -> String {
    format!("{PENDING_PREFIX}{}/{}", vault.namespace, vault.vault)
}

/// Key of the record of a vault's deletion.
pub fn vault_deletion_key(vault: VaultRef) -> String {
    format!("deletion/vault/{}/{}", vault.namespace, vault.vault)
}

/// Key of the record of a namespace's deletion.
pub fn namespace_deletion_key(namespace: NamespaceId) -> String {
    format!("deletion/namespace/{namespace}")
}

/// Key of the record that a node is being decommissioned.
pub fn decommission_key(node: NodeId) -> String {
    format!("decommission/{node}")
}

/// Key of a shard's number of vaults.
pub fn shard_vaults_key(shard: ShardId) -> String {
    format!("shard-vaults/{shard}")
}

/// Key of a shard in the load index. The numbers are zero-padded, so that keys sort numerically.
pub fn shard_by_load_key(vaults: u64, shard: ShardId) -> String {
    format!("{SHARD_BY_LOAD_PREFIX}{vaults:020}/{:020}", shard.0)
}

/// Key of the progress record of the scan that checks that a closing shard has no vaults.
pub fn closing_key(shard: ShardId) -> String {
    format!("closing/{shard}")
}

/// Progress of the scan that checks that a closing shard has no vaults. Removed as soon as the shard gets a vault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClosingEntity {
    /// The last vault scanned, in key order.
    pub after: VaultRef,
}

impl SystemEntity for ClosingEntity {
    const KIND: &'static str = "closing shard entity";

    ledger_proof::fields!(after);
}

/// A vault that waits for its first block, or to be sealed. Stays until [`super::ActivateVault`] or
/// [`super::FinishDeleteVault`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingEntity {
    /// Vault that awaits its first block or its seal.
    pub vault: VaultRef,
    /// Shard that must create the vault's first block, or seal the vault.
    pub shard: ShardId,
    /// Owner epoch of the vault.
    pub owner_epoch: OwnerEpoch,
}

impl SystemEntity for PendingEntity {
    const KIND: &'static str = "pending vault entity";

    ledger_proof::fields!(vault, shard, owner_epoch);
}

/// The number of vaults assigned to a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardVaultsEntity {
    /// Number of vaults.
    pub vaults: u64,
}

impl SystemEntity for ShardVaultsEntity {
    const KIND: &'static str = "shard vaults entity";

    ledger_proof::fields!(vaults);
}

/// An entry of the index that orders shards by vault count. The count is encoded in its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardByLoadEntity {
    /// ID of the shard.
    pub shard: ShardId,
}

impl SystemEntity for ShardByLoadEntity {
    const KIND: &'static str = "shard by load entity";

    ledger_proof::fields!(shard);
}

/// Records that a namespace or a vault was deleted. The record is permanent, because IDs are never reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeletionEntity {
    /// When the deletion was requested, Unix nanoseconds.
    pub deleted_at_ns: u64,
}

impl SystemEntity for DeletionEntity {
    const KIND: &'static str = "deletion entity";

    ledger_proof::fields!(deleted_at_ns);
}

/// Records that a draining node is to leave the cluster once it is empty. Stays until [`super::RetireNode`].
///
/// This is not a node state, because clients of earlier releases decode nodes and would reject an unknown state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DecommissionEntity {
    /// Time at which the operator requested the decommission, in Unix nanoseconds.
    pub requested_at_ns: u64,
}

impl SystemEntity for DecommissionEntity {
    const KIND: &'static str = "decommission entity";

    ledger_proof::fields!(requested_at_ns);
}

/// A numeric cluster setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SettingEntity {
    /// Value of the setting.
    pub value: u64,
}

impl SystemEntity for SettingEntity {
    const KIND: &'static str = "setting entity";

    ledger_proof::fields!(value);
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    fn check<E: SystemEntity + PartialEq + Debug>(entity: E, hex: &str) {
        let bytes = entity.encode();
        let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(text, hex, "{}", E::KIND);
        assert_eq!(E::decode(&bytes), Ok(entity));
        assert!(E::decode(&bytes[1..]).is_err());
        assert!(E::decode(&[&bytes[..], &[0]].concat()).is_err());
    }

    #[test]
    fn entity_encodings_are_stable() {
        let vault = VaultRef::new(3, 7);
        let pending = PendingEntity { vault, shard: ShardId(2), owner_epoch: OwnerEpoch(1) };
        check(pending, "010000000000000003000000000000000700000000000000020000000000000001");
        check(ShardVaultsEntity { vaults: 258 }, "010000000000000102");
        check(ShardByLoadEntity { shard: ShardId(9) }, "010000000000000009");
        check(DeletionEntity { deleted_at_ns: 4 }, "010000000000000004");
        check(SettingEntity { value: 3 }, "010000000000000003");
        check(DecommissionEntity { requested_at_ns: 5 }, "010000000000000005");
        check(ClosingEntity { after: vault }, "0100000000000000030000000000000007");
    }

    #[test]
    fn entity_keys_are_stable_and_sort_by_load() {
        assert_eq!(pending_key(VaultRef::new(3, 7)), "pending/3/7");
        assert_eq!(vault_deletion_key(VaultRef::new(3, 7)), "deletion/vault/3/7");
        assert_eq!(namespace_deletion_key(NamespaceId(3)), "deletion/namespace/3");
        assert_eq!(shard_vaults_key(ShardId(12)), "shard-vaults/12");
        assert_eq!(decommission_key(NodeId(12)), "decommission/12");
        assert_eq!(closing_key(ShardId(12)), "closing/12");
        let key = "shard-by-load/00000000000000000002/00000000000000000010";
        assert_eq!(shard_by_load_key(2, ShardId(10)), key);
        assert!(shard_by_load_key(2, ShardId(10)) < shard_by_load_key(10, ShardId(2)));
        assert!(shard_by_load_key(2, ShardId(2)) < shard_by_load_key(2, ShardId(10)));
        assert_eq!(shard_by_load_key(u64::MAX, ShardId(0)).len(), key.len());
    }
}
