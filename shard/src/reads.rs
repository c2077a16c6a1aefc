//! State reads, executed on the caller's thread without involving the driver.
//!
//! A query reads from one RocksDB snapshot per call; point reads need no snapshot; proofs of the tip read the live
//! store under the state machine's lock. State trees of earlier heights are cached. This module never writes, and does
//! not check freshness: that is done by a lease or [`crate::ShardHandle::read`].

mod replicas;
mod store_view;
mod tip_view;

use std::sync::Arc;

use ledger_proof::BlockHeader;
use ledger_proof::block_log::HEADER_LEN;
use ledger_shard_core::apply::Applier;
use ledger_shard_core::query::{
    self, ContentCursor, ContentPage, ContentQuery, Entity, EntityQuery, ListRequest, LogSizes,
    Page, PageLimits, PastTree, PastTrees, ProvedList, QueryError, Relationship, RelationshipQuery,
    ResourceQuery, StateProof, StoredBlock,
};
use ledger_shard_core::rows::VaultRow;
use ledger_types::limits::PAST_KEYS_MAX;
use ledger_types::{Digest, ShardId, StateKey, VaultRef};
use parking_lot::Mutex;

use crate::corruption::CorruptReplicas;
use crate::store::Store;
pub use store_view::StoreView;
#[cfg(test)]
pub(crate) use store_view::first_key;
pub(crate) use store_view::{last_key, read_fragment, scan};

/// Size of the cache of state trees of earlier heights, in bytes.
const PAST_TREES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Reads a node's state. Cheap to clone; usable from any thread, though a read may access the disk.
#[derive(Clone)]
pub struct StateReader {
    store: Arc<Store>,
    applier: Arc<Mutex<Applier>>,
    past: Arc<Mutex<PastTrees>>,
    corruptions: Arc<CorruptReplicas>,
}

impl std::fmt::Debug for StateReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Reader")
    }
}

impl StateReader {
    pub(crate) fn new(
        store: Arc<Store>,
        applier: Arc<Mutex<Applier>>,
        corruptions: Arc<CorruptReplicas>,
    ) -> StateReader {
        let past = Arc::new(Mutex::new(PastTrees::new(PAST_TREES_BYTES_MAX)));
        StateReader { store, applier, past, corruptions }
    }

    /// Returns the result unchanged. Reports unreadable rows as corruption, so that the replica is rebuilt.
    fn seen<T>(&self, vault: VaultRef, reply: Result<T, QueryError>) -> Result<T, QueryError> {
        if let Err(QueryError::Fault(fault)) = &reply
            && !fault.is_transient()
            && let Some(owner) = owner_of(&self.store, vault)
        {
            self.corruptions.unreadable(owner, &format!("vault {vault}: {fault}"));
        }
        reply
    }

    /// A view of all current rows, for several queries that must be consistent. Short-lived.
    pub fn view(&self) -> StoreView<'_> {
        StoreView::pinned(&self.store)
    }

    /// The row of a vault that exists or existed: its tip, roots, owner, floors and status.
    pub fn tip(&self, vault: VaultRef) -> Result<VaultRow, QueryError> {
        self.seen(vault, self.tip_view(vault).and_then(|view| query::stored_row(&view, vault)))
    }

    /// An entity at the tip, whether it has expired or not.
    pub fn entity(&self, vault: VaultRef, key: &str) -> Result<Option<Entity>, QueryError> {
        // At Unix time 0 nothing has expired.
        self.point_read(vault, |view| Ok(query::entity(view, vault, key, None, 0)?.1))
    }

    /// An entity at a height, or at the tip, and that height. Expiry is checked at `clock_ns` (Unix nanoseconds) or the
    /// block's time, depending on the height.
    pub fn entity_at(
        &self,
        vault: VaultRef,
        key: &str,
        at_height: Option<u64>,
        clock_ns: u64,
    ) -> Result<(u64, Option<Entity>), QueryError> {
        self.point_read(vault, |view| {
            let time_s = query::read_time_s(view, vault, at_height, clock_ns)?;
            query::entity(view, vault, key, at_height, time_s)
        })
    }

    /// Several entities at the tip, in the order of the keys, and the tip's height.
    pub fn tip_entities(
        &self,
        vault: VaultRef,
        keys: &[String],
        clock_ns: u64,
    ) -> Result<(u64, Vec<Option<Entity>>), QueryError> {
        let view = self.view();
        let time_s = query::read_time_s(&view, vault, None, clock_ns)?;
        self.seen(vault, query::tip_entities(&view, vault, keys, time_s))
    }

    /// The Unix second at which a read checks expiry; a list keeps the time of its first page.
    pub fn read_time_s(
        &self,
        vault: VaultRef,
        at_height: Option<u64>,
        clock_ns: u64,
    ) -> Result<u64, QueryError> {
        self.point_read(vault, |view| query::read_time_s(view, vault, at_height, clock_ns))
    }

    /// A page of entities.
    pub fn entities(
        &self,
        query: EntityQuery<'_>,
        limits: PageLimits<'_>,
    ) -> Result<Page<Entity>, QueryError> {
        self.seen(query.vault, query::entities(&self.view(), query, limits))
    }

    /// A page of relationships.
    pub fn relationships(
        &self,
        query: RelationshipQuery<'_>,
        limits: PageLimits<'_>,
    ) -> Result<Page<Relationship>, QueryError> {
        self.seen(query.vault, query::relationships(&self.view(), query, limits))
    }

    /// A page of a vault's full content at one height, and the cursor for the next page.
    pub fn content(
        &self,
        query: ContentQuery,
        cursor: &ContentCursor,
    ) -> Result<(ContentPage, Option<ContentCursor>), QueryError> {
        self.seen(query.vault, query::content(&self.view(), query, cursor))
    }

    /// Whether a relationship exists at the tip, and the tip's height.
    pub fn has_relationship(
        &self,
        vault: VaultRef,
        resource: &str,
        relation: &str,
        subject: &str,
    ) -> Result<(u64, bool), QueryError> {
        let key = StateKey::by_resource(resource, relation, subject);
        self.point_read(vault, |view| query::has_relationship(view, vault, &key))
    }

    /// A page of the resources of one type.
    pub fn resources(
        &self,
        query: ResourceQuery<'_>,
        limits: PageLimits<'_>,
    ) -> Result<Page<String>, QueryError> {
        self.seen(query.vault, query::resources(&self.view(), query, limits))
    }

    /// A block with its transactions.
    pub fn block(&self, vault: VaultRef, height: u64) -> Result<StoredBlock, QueryError> {
        self.seen(vault, query::block(&self.view(), vault, height))
    }

    /// A block's header and its canonical bytes.
    pub fn block_header(
        &self,
        vault: VaultRef,
        height: u64,
    ) -> Result<(BlockHeader, [u8; HEADER_LEN]), QueryError> {
        self.seen(vault, query::block_header(&self.view(), vault, height))
    }

    /// The inclusion path of block `height` in the block log of `size` blocks.
    pub fn inclusion(
        &self,
        vault: VaultRef,
        height: u64,
        size: u64,
    ) -> Result<Vec<Digest>, QueryError> {
        self.seen(vault, query::inclusion(&self.view(), vault, height, size))
    }

    /// The root of the block log when it had `size` blocks.
    pub fn log_root(&self, vault: VaultRef, size: u64) -> Result<Digest, QueryError> {
        self.seen(vault, query::log_root(&self.view(), vault, size))
    }

    /// The consistency path between two sizes of the block log.
    pub fn consistency(
        &self,
        vault: VaultRef,
        old_size: u64,
        new_size: u64,
    ) -> Result<Vec<Digest>, QueryError> {
        self.point_read(vault, |view| query::consistency(view, vault, old_size, new_size))
    }

    /// The last sequence that a client committed on a vault; 0 for none.
    pub fn client_sequence(&self, vault: VaultRef, client: &str) -> Result<u64, QueryError> {
        self.point_read(vault, |view| query::client_sequence(view, vault, client))
    }

    /// Proves a vault's tip and what it holds for `keys`, with a consistency proof from `known_size` blocks. Waits for
    /// the batch that is being applied, and blocks the next one meanwhile.
    pub fn prove(
        &self,
        vault: VaultRef,
        keys: &[StateKey],
        known_size: Option<u64>,
    ) -> Result<StateProof, QueryError> {
        let proved =
            self.applier.lock().prove(vault, keys, known_size, &StoreView::live(&self.store));
        self.seen(vault, proved)
    }

    /// Like [`StateReader::prove`], but returns `None` if the state machine is busy and the caller would have to wait.
    pub fn try_prove(
        &self,
        vault: VaultRef,
        keys: &[StateKey],
        known_size: Option<u64>,
    ) -> Option<Result<StateProof, QueryError>> {
        let view = StoreView::live(&self.store);
        let proved = self.applier.try_lock()?.prove(vault, keys, known_size, &view);
        Some(self.seen(vault, proved))
    }

    /// Proves a list at a vault's tip, or a page of it, with a consistency proof from `known_size` blocks. `None` if
    /// the key to continue from does not exist. Blocks the state machine like [`StateReader::prove`].
    pub fn prove_list(
        &self,
        vault: VaultRef,
        request: &ListRequest<'_>,
        known_size: Option<u64>,
    ) -> Result<Option<ProvedList>, QueryError> {
        let view = StoreView::live(&self.store);
        let proved = self.applier.lock().prove_list(vault, request, known_size, &view);
        self.seen(vault, proved)
    }

    /// Proves what the state after block `height` held for `keys`, in a log of `sizes`. The first proof of a height
    /// reads stored pages and the blocks in between; this blocks nothing else.
    pub fn prove_at(
        &self,
        vault: VaultRef,
        height: u64,
        keys: &[StateKey],
        sizes: LogSizes,
    ) -> Result<StateProof, QueryError> {
        self.with_past(vault, height, |tree, view| tree.prove(view, keys, sizes))
    }

    /// Proves a list of the state after block `height`, or a page of it. `None` if the key to continue from did not
    /// exist.
    pub fn prove_list_at(
        &self,
        vault: VaultRef,
        height: u64,
        request: &ListRequest<'_>,
        sizes: LogSizes,
    ) -> Result<Option<ProvedList>, QueryError> {
        self.with_past(vault, height, |tree, view| tree.prove_list(view, request, sizes))
    }

    /// Runs `work` on the tree of a height, cached or newly opened, without holding the cache's lock.
    fn with_past<T>(
        &self,
        vault: VaultRef,
        height: u64,
        work: impl FnOnce(&mut PastTree, &StoreView<'_>) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        let view = self.view();
        let kept = self.past.lock().take(vault, height);
        let mut tree = match kept {
            Some(tree) => tree,
            None => self.seen(vault, PastTree::open(&view, vault, height, PAST_KEYS_MAX))?,
        };
        let done = work(&mut tree, &view);
        if !matches!(done, Err(QueryError::Fault(_))) {
            self.past.lock().put(tree);
        }
        self.seen(vault, done)
    }
}

/// The local shard that owns a vault, if its row is readable.
pub(crate) fn owner_of(store: &Store, vault: VaultRef) -> Option<ShardId> {
    Some(query::stored_row(&StoreView::live(store), vault).ok()?.owner)
}

#[cfg(test)]
mod tests;
