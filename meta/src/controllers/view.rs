//! The local state that controllers observe: the metadata cache, replica statuses and stored rows.

use std::sync::Arc;
use std::time::Duration;

use ledger_meta_commands::EntityView;
use ledger_proof::ReadFault;
use ledger_proof::system_entity::{
    NodeEntity, NodeState, RecoveryEntity, SystemEntity, VaultEntity,
};
use ledger_router::{Directory, VaultLookup};
use ledger_shard_core::effects::{ReplicaStatus, Role};
use ledger_shard_core::query::QueryError;
use ledger_shard_core::rows::VaultRow;
use ledger_types::{NodeId, ReplicaId, ShardId, StoreId, VaultRef};

use super::action::LogPosition;
use crate::planner::{Planner, SystemLeader};

/// Vaults with their rows, in order. `None` stands for a missing or unreadable row.
pub type VaultRows = Vec<(VaultRef, Option<VaultRow>)>;

/// A callback that gets the node's planner, the time on the planner's clock, and the leader of `_system`.
pub type PlannerCall<'a> = dyn FnMut(&mut Planner, Duration, Option<SystemLeader>) + 'a;

/// Synchronous reads of one node's state. None of them waits for another node.
pub trait NodeView {
    /// This node's ID.
    fn id(&self) -> NodeId;

    /// The ID of this node's store.
    fn store(&self) -> StoreId;

    /// The metadata cache. It may be stale, and unless it holds all vaults, it comes from a single, untrusted peer.
    fn directory(&self) -> &Directory;

    /// The entities in the local replica of `_system`. Reads fail if there is none.
    fn system(&self) -> &dyn EntityView;

    /// The last known leader of a shard.
    fn leader_hint(&self, shard: ShardId) -> Option<NodeId>;

    /// True if the store has responded too recently to be declared lost.
    fn is_recently_reachable(&self, store: StoreId) -> bool;

    /// The status of the local replica; `None` if none is running or hibernated.
    fn status(&self, shard: ShardId) -> Option<Arc<ReplicaStatus>>;

    /// The statuses of all local replicas, ordered by shard.
    fn statuses(&self) -> Vec<Arc<ReplicaStatus>>;

    /// A value that changes whenever a replica is added or removed, or its leader, members or health change.
    fn status_version(&self) -> u64;

    /// The ID of the stored replica, whether or not it runs; `None` if there is none, or no row identifies it.
    fn stored_replica(&self, shard: ShardId) -> Option<ReplicaId>;

    /// True if the store has no rows of any replica of the shard. False if the read fails.
    fn is_gone(&self, shard: ShardId) -> bool;

    /// The end of the stored replica's log; `None` if it has no state.
    fn log_end(&self, shard: ShardId) -> Option<LogPosition>;

    /// The row of a vault that exists or existed on this node.
    fn tip(&self, vault: VaultRef) -> Result<VaultRow, QueryError>;

    /// The vaults that the local replica of the shard owns.
    fn owned_rows(&self, shard: ShardId) -> Result<VaultRows, String>;

    /// The released vaults that no local replica has adopted since.
    fn released_rows(&self) -> Result<VaultRows, String>;

    /// True if a command for the vault would stop the shard's state machine.
    fn is_corrupt(&self, shard: ShardId, vault: VaultRef) -> bool;

    /// The approximate size of a vault on this node, in bytes.
    fn vault_bytes(&self, vault: VaultRef) -> u64;

    /// Calls `call` exactly once. The planner belongs to the node, because it also receives the reports of peers.
    fn lock_planner(&self, call: &mut PlannerCall<'_>);
}

impl dyn NodeView + '_ {
    /// Like [`NodeView::lock_planner`], with a result.
    pub(super) fn with_planner<T>(
        &self,
        call: impl FnOnce(&mut Planner, Duration, Option<SystemLeader>) -> T,
    ) -> T {
        let (mut call, mut result) = (Some(call), None);
        self.lock_planner(&mut |planner, now, leader| {
            result = call.take().map(|call| call(planner, now, leader));
        });
        result.expect("the callback is called exactly once")
    }

    /// True if the local replica leads the shard.
    pub(super) fn leads(&self, shard: ShardId) -> bool {
        self.status(shard).is_some_and(|status| status.role == Role::Leader)
    }

    /// The node with this store, unless it is unknown or removed.
    pub(super) fn member(&self, store: Option<StoreId>) -> Option<Arc<NodeEntity>> {
        self.directory().node_of_store(store?).filter(|node| node.state != NodeState::Removed)
    }

    /// The cached entity of a vault.
    pub(super) fn cached_vault(&self, vault: VaultRef) -> Option<VaultEntity> {
        match self.directory().vault(vault) {
            VaultLookup::Known(entity) => Some(entity),
            VaultLookup::Absent | VaultLookup::NotCached => None,
        }
    }

    /// The shard's quorum recovery, according to the cached metadata.
    pub(super) fn recovery(&self, shard: ShardId) -> Option<RecoveryEntity> {
        self.directory().recoveries().into_iter().find(|recovery| recovery.shard == shard)
    }

    /// True if a command for the vault would stop a recovering shard, which has no other replica to repair it from.
    pub(super) fn is_beyond_repair(&self, shard: ShardId, vault: VaultRef) -> bool {
        self.recovery(shard).is_some() && self.is_corrupt(shard, vault)
    }

    /// A record in the local replica of `_system`.
    pub(super) fn record<T: SystemEntity>(&self, key: &str) -> Result<Option<T>, ReadFault> {
        self.system().get(key)?.map(|value| decode(&value)).transpose()
    }

    /// The records under a prefix in the local replica of `_system`.
    pub(super) fn records<T: SystemEntity>(&self, prefix: &str) -> Result<Vec<T>, ReadFault> {
        let mut records = Vec::new();
        self.system().scan(prefix, &mut |_, value| {
            records.push(decode(value));
            true
        })?;
        records.into_iter().collect()
    }
}

fn decode<T: SystemEntity>(value: &[u8]) -> Result<T, ReadFault> {
    T::decode(value).map_err(|_| ReadFault::Corrupt { what: "a record of _system is malformed" })
}
