//! A node's metadata cache, and the view of its node that the controllers observe.
//!
//! As in production, the cache follows the local replica of `_system` if that is readable and still a member, and a
//! peer otherwise. Updates are delayed at random, and stop in a partition.

use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;

use ledger_meta::commands::EntityView;
use ledger_meta::controllers::{LogPosition, NodeView, PlannerCall, VaultRows};
use ledger_proof::ReadFault;
use ledger_router::{Delta, Directory, VaultScope};
use ledger_shard_core::destruction::{is_gone, stored_replica};
use ledger_shard_core::effects::{ReplicaBoot, ReplicaStatus};
use ledger_shard_core::query::{self, QueryError};
use ledger_shard_core::rows::{OwnedRow, VaultRow, owned_row_key};
use ledger_shard_core::view::{Family, StateView as _};
use ledger_types::{NodeId, ReplicaId, ShardId, StoreId, VaultRef};

use crate::boot;
use crate::installation::marked_shards;
use crate::metadata::Metadata;
use crate::node::{Node, Process};
use crate::snapshots::owned_vaults;
use crate::world::{Phase, World};

/// Vaults that a node without a replica of `_system` caches. So few that lookups are frequent.
const VAULTS_CACHED_MAX: NonZeroUsize = NonZeroUsize::new(4).expect("not zero");

/// The metadata cache of one process.
pub(crate) struct MetadataCache {
    pub(crate) directory: Directory,
    /// The version that `directory` reflects.
    pub(crate) metadata: Rc<Metadata>,
}

impl MetadataCache {
    pub(crate) fn new() -> MetadataCache {
        let directory = Directory::new(VaultScope::Cached(VAULTS_CACHED_MAX));
        MetadataCache { directory, metadata: Rc::default() }
    }

    /// Advances to the last of these versions, unless the cache is newer.
    fn advance(&mut self, versions: &[Rc<Metadata>]) {
        for next in versions.iter().skip(self.metadata.height as usize + 1) {
            let (base, changes) = (next.height - 1, next.changes.clone());
            let delta = Delta { base, revision: next.height, changes };
            self.directory.apply_delta(&delta).expect("versions are consecutive and well-formed");
            self.metadata = next.clone();
        }
    }

    /// Starts to follow the local replica, which has this version, unless the cache is newer.
    fn follow_local(&mut self, local: &Rc<Metadata>) {
        let loaded = self.directory.replace_with_all_vaults(local.height, &local.all_entities());
        if loaded.expect("versions are well-formed") {
            self.metadata = local.clone();
        }
    }
}

/// True if a replica knows a leader and is a member.
fn is_attached(status: &ReplicaStatus) -> bool {
    let conf = &status.conf_state;
    let mut members = conf.voters.iter().chain(&conf.learners).chain(&conf.voters_outgoing);
    status.leader.is_some() && members.any(|id| *id == status.replica_id.0)
}

impl World {
    /// The version in a node's replica of `_system`; `None` unless its rows are a consistent state.
    pub(crate) fn stored_metadata(&self, place: usize) -> Option<&Rc<Metadata>> {
        let node = &self.nodes[place];
        let has_state = node.seen(ShardId::SYSTEM).is_some_and(|seen| !seen.conf.voters.is_empty());
        if !has_state || marked_shards(&node.disk).contains(&ShardId::SYSTEM) {
            return None;
        }
        let row = query::stored_row(&node.disk, VaultRef::SYSTEM).ok()?;
        Some(&self.metadata_versions[row.height as usize])
    }

    /// The version in a peer's replica of `_system`, if the peer can send it to the node in slot `place`.
    pub(crate) fn peer_metadata(&self, place: usize, peer: usize) -> Option<&Rc<Metadata>> {
        let is_reachable = self.network.is_open(place, peer) && self.network.is_open(peer, place);
        self.stored_metadata(peer).filter(|_| is_reachable && self.nodes[peer].pauses == 0)
    }

    /// Loads the cache of a process that starts with a replica of `_system`.
    pub(crate) fn load_cache(&mut self, place: usize) {
        if let Some(local) = self.stored_metadata(place).cloned() {
            self.nodes[place].process.as_mut().expect("it starts").cache.follow_local(&local);
        }
    }

    /// Draws whether a cache misses an update.
    fn is_update_late(&mut self) -> bool {
        self.phase == Phase::Faults && self.control.chance.hits(self.swarm.stale_caches)
    }

    /// Notifies the cache and the controllers of a block that the local replica of `_system` has applied.
    pub(crate) fn metadata_applied(&mut self, place: usize) {
        if !self.is_update_late() {
            self.catch_up_cache(place);
            self.wake_control(place);
        }
    }

    /// Advances a cache that follows the local replica.
    pub(crate) fn catch_up_cache(&mut self, place: usize) {
        let Some(height) = self.stored_metadata(place).map(|local| local.height) else { return };
        let Some(Process { cache, .. }) = self.nodes[place].awake() else { return };
        if cache.directory.holds_all_vaults() {
            cache.advance(&self.metadata_versions[..=height as usize]);
        }
    }

    pub(crate) fn refresh_caches(&mut self) {
        for place in 0..self.nodes.len() {
            if self.nodes[place].awake().is_some() && !self.is_update_late() {
                self.refresh_cache(place);
            }
        }
    }

    fn refresh_cache(&mut self, place: usize) {
        let status = self.nodes[place].status(ShardId::SYSTEM);
        let is_attached = status.as_ref().is_some_and(is_attached);
        let peer = self.control.chance.place(self.nodes.len());
        let mut peers = (0..self.nodes.len()).map(|step| (peer + step) % self.nodes.len());
        let remote = peers.find_map(|peer| self.peer_metadata(place, peer)).cloned();
        let local = self.stored_metadata(place).cloned();
        let process = self.nodes[place].process.as_mut().expect("checked by the caller");
        let replica_id = process.shards.get(&ShardId::SYSTEM).map(|seen| seen.replica_id);
        let cache = &mut process.cache;
        // A leader does not notify a voter that it removes.
        let has_left = |remote: &Metadata| {
            let mut replicas = remote.shards.iter().take(1).flat_map(|system| &system.replicas);
            remote.height > cache.metadata.height
                && replicas.all(|one| Some(one.replica_id) != replica_id)
        };
        let is_detached =
            replica_id.is_none() || (!is_attached && remote.as_deref().is_some_and(has_left));
        match (cache.directory.holds_all_vaults(), local) {
            (true, _) if is_detached => cache.directory.forget_vaults(VAULTS_CACHED_MAX),
            (true, _) => return self.catch_up_cache(place),
            (false, Some(local)) if is_attached && local.height >= cache.metadata.height => {
                return cache.follow_local(&local);
            }
            (false, _) => {}
        }
        if let Some(remote) = remote {
            cache.advance(&self.metadata_versions[..=remote.height as usize]);
        }
    }

    /// What the controllers of a running process observe.
    pub(crate) fn view(&self, place: usize) -> View<'_> {
        let node = &self.nodes[place];
        View { world: self, node, process: node.process.as_ref().expect("the process runs") }
    }
}

/// A node as its controllers see it.
pub(crate) struct View<'a> {
    world: &'a World,
    node: &'a Node,
    process: &'a Process,
}

impl View<'_> {
    fn stored_metadata(&self) -> Result<&Metadata, ReadFault> {
        let what = "the local replica of _system has no state";
        let stored = self.world.stored_metadata(self.node.place);
        stored.map(|stored| &**stored).ok_or(ReadFault::Corrupt { what })
    }
}

impl EntityView for View<'_> {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        self.stored_metadata()?.get(key)
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        self.stored_metadata()?.scan(prefix, visit)
    }
}

impl NodeView for View<'_> {
    fn id(&self) -> NodeId {
        self.node.id
    }

    fn store(&self) -> StoreId {
        self.node.store
    }

    fn directory(&self) -> &Directory {
        &self.process.cache.directory
    }

    fn system(&self) -> &dyn EntityView {
        self
    }

    fn leader_hint(&self, shard: ShardId) -> Option<NodeId> {
        self.node.status(shard)?.leader
    }

    fn is_recently_reachable(&self, store: StoreId) -> bool {
        self.world.nodes.iter().any(|node| node.store == store && !node.is_lost)
    }

    fn status(&self, shard: ShardId) -> Option<Arc<ReplicaStatus>> {
        let hibernated = || self.process.hibernated.get(&shard).map(hibernated_status);
        self.node.status(shard).or_else(hibernated).map(Arc::new)
    }

    fn statuses(&self) -> Vec<Arc<ReplicaStatus>> {
        let mut statuses = self.process.core.statuses();
        statuses.extend(self.process.hibernated.values().map(hibernated_status));
        statuses.sort_unstable_by_key(|status| status.shard);
        statuses.into_iter().map(Arc::new).collect()
    }

    fn status_version(&self) -> u64 {
        self.process.status_version
    }

    fn stored_replica(&self, shard: ShardId) -> Option<ReplicaId> {
        let stored = stored_replica(&self.node.disk, self.node.id, shard);
        stored.filter(|_| !self.world.hides_replicas(self.node.id))
    }

    fn is_gone(&self, shard: ShardId) -> bool {
        is_gone(&self.node.disk, shard) || self.world.hides_replicas(self.node.id)
    }

    fn log_end(&self, shard: ShardId) -> Option<LogPosition> {
        boot::shard_row(&self.node.disk, shard).ok().filter(|row| row.applied_index > 0)?;
        let (term, index) = boot::last_entry(&self.node.disk, shard)?;
        Some(LogPosition { term, index, command_ns: 0 })
    }

    fn tip(&self, vault: VaultRef) -> Result<VaultRow, QueryError> {
        query::stored_row(&self.node.disk, vault)
    }

    fn owned_rows(&self, shard: ShardId) -> Result<VaultRows, String> {
        let vaults = owned_vaults(&self.node.disk, shard).map_err(|fault| fault.to_string())?;
        Ok(vaults.into_iter().map(|vault| (vault, self.tip(vault).ok())).collect())
    }

    fn released_rows(&self) -> Result<VaultRows, String> {
        let released = self.node.released_vaults();
        Ok(released.map(|vault| (vault, self.tip(vault).ok())).collect())
    }

    fn is_corrupt(&self, shard: ShardId, vault: VaultRef) -> bool {
        let line = self.node.disk.get(Family::Vaults, &owned_row_key(shard, vault)).ok().flatten();
        let line = line.and_then(|line| OwnedRow::decode(&line).ok());
        match self.tip(vault) {
            Ok(row) => line.is_some_and(|line| line.is_after(&row)),
            Err(error) => matches!(error, QueryError::Fault(_)),
        }
    }

    fn vault_bytes(&self, _: VaultRef) -> u64 {
        0
    }

    fn lock_planner(&self, call: &mut PlannerCall<'_>) {
        let placement = &self.process.placement;
        call(&mut placement.planner.borrow_mut(), placement.now, self.process.system_leader());
    }
}

fn hibernated_status(record: &ReplicaBoot) -> ReplicaStatus {
    ReplicaStatus {
        shard: record.shard,
        replica_id: record.replica_id,
        term: record.hard_state.term,
        applied: record.applied,
        last_index: record.last_index,
        replicas: record.replicas.clone(),
        voters: record.conf_state.voters.clone(),
        conf_state: record.conf_state.clone(),
        is_hibernated: true,
        ..ReplicaStatus::default()
    }
}
