//! Test fixtures: a node without replicas whose metadata a test sets, and vaults with default values.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use ledger_meta_commands::EntityView;
use ledger_proof::system_entity::{RetentionMode, VaultEntity, VaultState};
use ledger_proof::{EntryPosition, ReadFault};
use ledger_router::{Delta, Directory, EntityChange, VaultScope};
use ledger_shard_core::apply::genesis_rows;
use ledger_shard_core::effects::ReplicaStatus;
use ledger_shard_core::query::QueryError;
use ledger_shard_core::rows::VaultRow;
use ledger_types::{NodeId, OwnerEpoch, ReplicaId, ShardId, StoreId, VaultRef};

use super::action::LogPosition;
use super::view::{NodeView, PlannerCall, VaultRows};

/// Node 1, with store `[1; 16]` and an empty replica of `_system`.
pub(super) struct TestNode {
    directory: Directory,
    pub(super) statuses: RefCell<BTreeMap<ShardId, Arc<ReplicaStatus>>>,
    pub(super) rows: RefCell<BTreeMap<VaultRef, VaultRow>>,
    /// How often the statuses of all replicas were read.
    pub(super) scans: Cell<usize>,
}

impl TestNode {
    pub(super) fn new() -> TestNode {
        let directory = Directory::new(VaultScope::All);
        let (statuses, rows, scans) = Default::default();
        TestNode { directory, statuses, rows, scans }
    }

    /// Sets an entity of the metadata cache, in a new revision.
    pub(super) fn set(&self, key: String, value: Vec<u8>) {
        let (base, changes) =
            (self.directory.revision(), vec![EntityChange { key, value: Some(value) }]);
        self.directory.apply_delta(&Delta { base, revision: base + 1, changes }).unwrap();
    }
}

impl EntityView for TestNode {
    fn get(&self, _: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        Ok(None)
    }

    fn scan(&self, _: &str, _: &mut dyn FnMut(&str, &[u8]) -> bool) -> Result<(), ReadFault> {
        Ok(())
    }
}

impl NodeView for TestNode {
    fn id(&self) -> NodeId {
        NodeId(1)
    }

    fn store(&self) -> StoreId {
        StoreId([1; 16])
    }

    fn directory(&self) -> &Directory {
        &self.directory
    }

    fn system(&self) -> &dyn EntityView {
        self
    }

    fn leader_hint(&self, _: ShardId) -> Option<NodeId> {
        None
    }

    fn is_recently_reachable(&self, _: StoreId) -> bool {
        true
    }

    fn status(&self, shard: ShardId) -> Option<Arc<ReplicaStatus>> {
        self.statuses.borrow().get(&shard).cloned()
    }

    fn statuses(&self) -> Vec<Arc<ReplicaStatus>> {
        self.scans.set(self.scans.get() + 1);
        self.statuses.borrow().values().cloned().collect()
    }

    fn status_version(&self) -> u64 {
        self.statuses.borrow().len() as u64
    }

    fn stored_replica(&self, shard: ShardId) -> Option<ReplicaId> {
        self.status(shard).map(|status| status.replica_id)
    }

    fn is_gone(&self, shard: ShardId) -> bool {
        self.status(shard).is_none()
    }

    fn log_end(&self, _: ShardId) -> Option<LogPosition> {
        None
    }

    fn tip(&self, vault: VaultRef) -> Result<VaultRow, QueryError> {
        self.rows.borrow().get(&vault).cloned().ok_or(QueryError::UnknownVault)
    }

    fn owned_rows(&self, _: ShardId) -> Result<VaultRows, String> {
        Ok(Vec::new())
    }

    fn released_rows(&self) -> Result<VaultRows, String> {
        let rows = self.rows.borrow().clone().into_iter().filter(|(_, row)| row.is_released);
        Ok(rows.map(|(vault, row)| (vault, Some(row))).collect())
    }

    fn is_corrupt(&self, _: ShardId, _: VaultRef) -> bool {
        false
    }

    fn vault_bytes(&self, _: VaultRef) -> u64 {
        0
    }

    fn lock_planner(&self, _: &mut PlannerCall<'_>) {
        unreachable!("the node never leads _system");
    }
}

/// An active vault that this shard has owned since this epoch.
pub(super) fn vault_entity(vault: VaultRef, shard: u64, owner_epoch: u64) -> VaultEntity {
    VaultEntity {
        vault,
        shard: ShardId(shard),
        owner_epoch: OwnerEpoch(owner_epoch),
        log_epoch: 0,
        state: VaultState::Active,
        created_at_ns: 0,
        retention: RetentionMode::KeepAll,
        retention_blocks: 0,
    }
}

/// The row of a new vault that this shard has owned since this epoch.
pub(super) fn vault_row(shard: u64, owner_epoch: u64) -> VaultRow {
    let position = EntryPosition { shard, term: 1, index: 1, timestamp_ns: 1 };
    let rows = genesis_rows(VaultRef::new(1, 1), OwnerEpoch(owner_epoch), position);
    VaultRow::decode(rows[0].value.as_deref().expect("a value")).expect("a vault's row")
}
