//! The controllers' view of a real node: its metadata cache, replica statuses and RocksDB rows.

use std::sync::Arc;

use ledger_meta::commands::EntityView;
use ledger_meta::controllers::{LogPosition, NodeView, PlannerCall, VaultRows};
use ledger_proof::ReadFault;
use ledger_router::Directory;
use ledger_shard::{EntityQuery, PageLimits, QueryError, ReplicaStatus, Store, VaultRow};
use ledger_types::limits::PAGE_BYTES_MAX;
use ledger_types::{NodeId, ReplicaId, ShardId, StoreId, VaultRef};
use tokio::task::block_in_place;

use crate::cluster::ClusterAccess;
use crate::cluster::planner::ClusterPlanner;
use crate::membership::{PeerState, gone_after};

/// Entities in one page of a prefix scan.
const PAGE_ITEMS: usize = 256;

/// The handles through which controllers observe and change this node.
pub struct LocalNode {
    /// The local shards, the metadata cache, and connections to peers.
    pub access: ClusterAccess,
    /// The store in which new replicas are created.
    pub store: Arc<Store>,
    /// Tracks which peers are reachable.
    pub peers: Arc<PeerState>,
    /// The placement planner.
    pub planner: Arc<ClusterPlanner>,
}

impl NodeView for LocalNode {
    fn id(&self) -> NodeId {
        self.access.identity.node
    }

    fn store(&self) -> StoreId {
        self.store.id()
    }

    fn directory(&self) -> &Directory {
        &self.access.directory.copy
    }

    fn system(&self) -> &dyn EntityView {
        self
    }

    fn leader_hint(&self, shard: ShardId) -> Option<NodeId> {
        self.access.leaders.leader(shard)
    }

    fn is_recently_reachable(&self, store: StoreId) -> bool {
        self.peers.unresponsive_for(store) < gone_after()
    }

    fn status(&self, shard: ShardId) -> Option<Arc<ReplicaStatus>> {
        self.access.shards.status(shard)
    }

    fn statuses(&self) -> Vec<Arc<ReplicaStatus>> {
        self.access.shards.statuses()
    }

    fn status_version(&self) -> u64 {
        self.access.shards.status_version()
    }

    fn stored_replica(&self, shard: ShardId) -> Option<ReplicaId> {
        self.access.reader.local_replica(self.id(), shard)
    }

    fn is_gone(&self, shard: ShardId) -> bool {
        self.access.reader.is_gone(shard)
    }

    fn log_end(&self, shard: ShardId) -> Option<LogPosition> {
        let end = self.access.reader.log_end(self.id(), shard)?;
        Some(LogPosition { term: end.term, index: end.index, command_ns: end.command_ns })
    }

    fn tip(&self, vault: VaultRef) -> Result<VaultRow, QueryError> {
        self.access.reader.tip(vault)
    }

    fn owned_rows(&self, shard: ShardId) -> Result<VaultRows, String> {
        block_in_place(|| self.access.reader.owned_rows(shard)).map_err(|error| error.to_string())
    }

    fn released_rows(&self) -> Result<VaultRows, String> {
        block_in_place(|| self.access.reader.released_rows()).map_err(|error| error.to_string())
    }

    fn is_corrupt(&self, shard: ShardId, vault: VaultRef) -> bool {
        block_in_place(|| self.access.reader.is_corrupt(shard, vault))
    }

    fn vault_bytes(&self, vault: VaultRef) -> u64 {
        self.access.reader.vault_bytes(vault)
    }

    fn lock_planner(&self, call: &mut PlannerCall<'_>) {
        self.planner.with_planner(call);
    }
}

/// The entities in the local replica of `_system`.
impl EntityView for LocalNode {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        let entity = self.access.reader.entity(VaultRef::SYSTEM, key).map_err(read_fault)?;
        Ok(entity.map(|entity| entity.value))
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        let vault = VaultRef::SYSTEM;
        let query =
            EntityQuery { vault, prefix, at_height: None, time_s: 0, include_expired: true };
        let (items_max, bytes_max, rows_max) = (PAGE_ITEMS, PAGE_BYTES_MAX, usize::MAX);
        let mut after: Option<Vec<u8>> = None;
        loop {
            let limits = PageLimits { after: after.as_deref(), items_max, bytes_max, rows_max };
            let page = self.access.reader.entities(query, limits).map_err(read_fault)?;
            if !page.items.iter().all(|item| visit(&item.key, &item.value)) || page.next.is_none() {
                return Ok(());
            }
            after = page.next;
        }
    }
}

fn read_fault(error: QueryError) -> ReadFault {
    match error {
        QueryError::Fault(fault) => fault,
        _ => ReadFault::Corrupt { what: "the local metadata replica has no state" },
    }
}
