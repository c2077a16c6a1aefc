//! Keeps the local metadata cache current, and serves the metadata to nodes without a replica of `_system`.
//!
//! The cache follows the local replica of `_system` once that is readable, and a peer otherwise. This module also
//! registers joining nodes. The cache may be stale, so safety must never depend on it; shards check vault ownership
//! themselves.

mod cache;
mod joining;
mod peer_resolver;
mod remote;
mod removed_replica;
mod unknown_peers;

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::AppliedOperation;
use ledger_proof::system_entity::{SystemEntity as _, VaultEntity, node_key, vault_key};
use ledger_proto::convert::peers::delta_checksum;
use ledger_proto::internal::peer_client::PeerClient;
use ledger_proto::internal::{
    DirectoryDelta, DirectoryEntry, LookupNodeResponse, LookupVaultRequest, LookupVaultResponse,
};
use ledger_router::{DirectoryError as ContentError, EntityChange};
use ledger_shard::{EntityQuery, PageLimits, QueryError, ShardHandle, StateReader};
use ledger_types::limits::PAGE_BYTES_MAX;
use ledger_types::{NodeId, Operation, ShardId, VaultRef};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tracing::{debug, warn};

use cache::VAULTS_CACHED_MAX;
pub use cache::{ACCESS_UNKNOWN, MetadataCache};
pub use peer_resolver::MetadataResolver;
use remote::follow_remote;
use removed_replica::{is_attached, left_behind};
pub use unknown_peers::resolve_unknown_peers;

use crate::error::Failure;
use crate::membership::{
    DirectoryStream, JoinRejection, JoiningNode, MetadataService, PeerRegistry, PeerState,
};
use crate::shards::block_feed::BlockFeed;
use crate::shards::read_index;
use crate::transport::channels::endpoint;
use crate::transport::forwarding_proof::MemberPass;

/// Maximum number of deltas queued for a slow peer.
const DELTAS_QUEUED_MAX: usize = 16;
/// Entities in one page of a full read.
const PAGE_ITEMS: usize = 1_000;
/// Delay between retries.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Timeout for a vault lookup on a peer.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between polls of the local replica when no block is announced.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks whether a restarted node has caught up with `_system`.
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why the local metadata cannot be read.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum DirectoryError {
    #[error("failed to read metadata: {0}")]
    Rows(#[from] QueryError),
    #[error("failed to apply metadata: {0}")]
    Content(#[from] ContentError),
}

impl MetadataCache {
    /// Waits until the predicate holds, checking it now and after every change of the cache. Returns false on timeout.
    pub async fn wait_until(&self, time_max: Duration, is_so: impl Fn() -> bool) -> bool {
        let mut revisions = self.subscribe();
        let so = async {
            while !is_so() {
                revisions.changed().await.expect("the sender lives in self");
            }
        };
        tokio::time::timeout(time_max, so).await.is_ok()
    }

    /// Looks up a vault on the replicas of `_system` and caches it. Returns false if none of them responded.
    pub async fn lookup_vault(&self, vault: VaultRef) -> bool {
        let shard = self.copy.shard(ShardId::SYSTEM);
        let voters = shard.iter().flat_map(|shard| shard.replicas.iter());
        let addresses: Vec<String> = voters.filter_map(|one| self.address(one.node)).collect();
        for address in addresses {
            match request_vault(&address, vault, &self.pass).await {
                Ok((revision, Some(entity))) => {
                    self.copy.learn_vault(revision, entity);
                    return true;
                }
                Ok((_, None)) => return true,
                Err(error) => debug!(address, %error, "failed to look up vault on peer"),
            }
        }
        false
    }
}

/// Connects to a peer's metadata service, with this node's membership token.
async fn connect(
    address: &str,
    pass: &MemberPass,
) -> Result<PeerClient<InterceptedService<Channel, MemberPass>>, Box<dyn Error + Send + Sync>> {
    let endpoint = endpoint(address).ok_or("the address is malformed")?;
    Ok(PeerClient::with_interceptor(endpoint.connect().await?, pass.to(address)))
}

async fn request_vault(
    address: &str,
    vault: VaultRef,
    pass: &MemberPass,
) -> Result<(u64, Option<VaultEntity>), Box<dyn Error + Send + Sync>> {
    let mut client = connect(address, pass).await?;
    let (namespace, vault) = (vault.namespace.0, vault.vault.0);
    let mut request = Request::new(LookupVaultRequest { namespace, vault });
    request.set_timeout(LOOKUP_TIMEOUT);
    let response = client.lookup_vault(request).await?.into_inner();
    let entity = response.entry.filter(|entry| !entry.deleted);
    let entity = entity.map(|entry| VaultEntity::decode(&entry.value)).transpose()?;
    Ok((response.revision, entity))
}

/// Access to the local replica of `_system`.
#[derive(Clone)]
pub struct LocalSource {
    /// Reports whether the replica exists and can be read.
    pub shards: ShardHandle,
    /// Reads the replica's rows.
    pub reader: StateReader,
    /// Announces new blocks of the replica.
    pub feed: Arc<BlockFeed>,
}

impl LocalSource {
    /// True if there is a replica and its rows are a consistent state: not while it waits for its first snapshot or
    /// installs one.
    fn is_readable(&self) -> bool {
        self.shards.is_readable(ShardId::SYSTEM)
    }
}

/// Follows the cluster metadata for as long as the node runs: from peers, starting with `addresses`, until the local
/// replica is readable and has caught up with the cache, and then from that replica.
pub async fn follow(
    cache: Arc<MetadataCache>,
    local: LocalSource,
    addresses: Vec<String>,
    registry: Arc<PeerRegistry>,
) {
    loop {
        if !cache.copy.holds_all_vaults() {
            tokio::select! {
                () = follow_remote(cache.clone(), addresses.clone(), registry.clone()) => {}
                () = take_over(&cache, &local) => {}
            }
        }
        tokio::select! {
            () = follow_local(cache.clone(), local.clone()) => {}
            () = left_behind(&cache, &local) => {}
            () = settle(&cache, &local) => {}
        }
        cache.copy.forget_vaults(VAULTS_CACHED_MAX);
    }
}

/// Waits until the local replica is readable and current, then loads the whole cache from it.
async fn take_over(cache: &MetadataCache, local: &LocalSource) {
    loop {
        tokio::time::sleep(RETRY_PAUSE).await;
        let tip = local.reader.tip(VaultRef::SYSTEM).map_or(0, |tip| tip.height);
        // A replica that was removed from its shard is still readable, so check its membership as well.
        let status = local.shards.status(ShardId::SYSTEM);
        let is_attached = status.is_some_and(|status| is_attached(&status));
        if !local.is_readable() || !is_attached || tip == 0 {
            continue;
        }
        if tip < cache.revision() {
            // Either the replica is behind, or a peer forged the cache's revision, which the replica would never reach.
            if read_index(&local.shards, ShardId::SYSTEM, POLL_INTERVAL).await.is_err() {
                continue;
            }
            if local.reader.tip(VaultRef::SYSTEM).is_ok_and(|tip| tip.height < cache.revision()) {
                cache.copy.retract();
            }
        }
        match read_all(&local.reader, true) {
            Ok((revision, entities)) => match cache.take_all_vaults(revision, &entities) {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => warn!(%error, "failed to load metadata from the local replica"),
            },
            Err(error) => debug!(%error, "local metadata replica is not readable yet"),
        }
    }
}

/// Follows the local replica of `_system` for as long as the node runs.
async fn follow_local(cache: Arc<MetadataCache>, local: LocalSource) {
    let mut tips = local.feed.subscribe(VaultRef::SYSTEM, 0);
    loop {
        // While a snapshot is being installed, the rows are not a consistent state.
        let caught_up = if local.is_readable() { catch_up(&cache, &local.reader) } else { Ok(()) };
        if let Err(error) = caught_up {
            warn!(%error, "failed to read the local metadata replica; retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        tokio::select! {
            _ = tips.changed() => {}
            // Blocks that arrive in a snapshot are not announced.
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Marks the cache as settled once it includes everything that `_system` has committed. Never returns.
async fn settle(cache: &MetadataCache, local: &LocalSource) {
    while !cache.copy.is_settled() {
        if read_index(&local.shards, ShardId::SYSTEM, POLL_INTERVAL).await.is_ok()
            && let Ok(tip) = local.reader.tip(VaultRef::SYSTEM)
            && cache.wait_revision(tip.height, POLL_INTERVAL).await
        {
            cache.copy.settle();
        }
        tokio::time::sleep(SETTLE_POLL_INTERVAL).await;
    }
    std::future::pending().await
}

/// Advances the cache to the tip of the local replica.
fn catch_up(cache: &MetadataCache, reader: &StateReader) -> Result<(), DirectoryError> {
    #[cfg(feature = "failpoints")]
    fail::fail_point!("directory::stale", |_| Ok(()));
    loop {
        let tip = match reader.tip(VaultRef::SYSTEM) {
            Ok(tip) => tip.height,
            Err(QueryError::UnknownVault) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let have = cache.revision();
        if tip <= have {
            return Ok(());
        }
        let next = if have == 0 { None } else { changes_of_block(reader, have + 1).ok() };
        match next {
            Some(changes) => cache.take(have, have + 1, changes)?,
            // Do a full load at startup, and after a snapshot that skipped the blocks in between.
            None => {
                let (revision, entities) = read_all(reader, true)?;
                cache.take_all(revision, &entities)?;
            }
        }
    }
}

/// Reads all entities of the local replica at one revision. Per-vault entities are included only if requested.
fn read_all(
    reader: &StateReader,
    with_vaults: bool,
) -> Result<(u64, Vec<EntityChange>), DirectoryError> {
    let mut changes = Vec::new();
    let tip = reader.tip(VaultRef::SYSTEM)?.height;
    let (vault, prefix) = (VaultRef::SYSTEM, "");
    let at_height = Some(tip);
    let query = EntityQuery { vault, prefix, at_height, time_s: 0, include_expired: true };
    let mut after: Option<Vec<u8>> = None;
    loop {
        let (items_max, bytes_max, rows_max) = (PAGE_ITEMS, PAGE_BYTES_MAX, usize::MAX);
        let limits = PageLimits { after: after.as_deref(), items_max, bytes_max, rows_max };
        let page = reader.entities(query, limits)?;
        let wanted = page.items.into_iter().filter(|item| {
            with_vaults || !(item.key.starts_with("vault/") || item.key.starts_with("pending/"))
        });
        changes.extend(wanted.map(|item| EntityChange { key: item.key, value: Some(item.value) }));
        match page.next {
            Some(last) => after = Some(last),
            None => return Ok((tip, changes)),
        }
    }
}

/// The changes in one block of the `_system` chain: the last change of each key.
fn changes_of_block(
    reader: &StateReader,
    height: u64,
) -> Result<Vec<EntityChange>, DirectoryError> {
    let block = reader.block(VaultRef::SYSTEM, height)?;
    let mut changes = BTreeMap::new();
    for (transaction, _) in block.transactions {
        for applied in transaction.operations {
            let AppliedOperation::State { operation, .. } = applied else { continue };
            match operation {
                Operation::SetEntity { key, value, .. } => changes.insert(key, Some(value)),
                Operation::DeleteEntity { key } => changes.insert(key, None),
                _ => None,
            };
        }
    }
    Ok(changes.into_iter().map(|(key, value)| EntityChange { key, value }).collect())
}

/// Serves the local replica of the metadata to other nodes, and registers new nodes.
pub struct LocalMetadataService {
    cache: Arc<MetadataCache>,
    source: LocalSource,
    peers: Arc<PeerState>,
    /// Serializes node registrations, so that the metadata does not change while one is being validated.
    joining: tokio::sync::Mutex<joining::JoinState>,
}

impl LocalMetadataService {
    /// Creates the service for the local replica, if there is one. `peers` tracks which nodes are alive.
    pub fn new(
        cache: Arc<MetadataCache>,
        source: LocalSource,
        peers: Arc<PeerState>,
    ) -> LocalMetadataService {
        LocalMetadataService { cache, source, peers, joining: tokio::sync::Mutex::default() }
    }

    /// True if the local replica is readable and still a member of its shard.
    fn has_replica(&self) -> bool {
        self.source.is_readable() && self.cache.copy.holds_all_vaults()
    }
}

#[tonic::async_trait]
impl MetadataService for LocalMetadataService {
    async fn join(&self, joining: JoiningNode) -> Result<NodeId, JoinRejection> {
        self.register(joining).await
    }

    async fn follow(&self, from_revision: u64, log_epoch: u64) -> Result<DirectoryStream, Failure> {
        if !self.has_replica() {
            return Err(Failure::NotReady { what: "no local metadata replica".to_owned() });
        }
        if !self.cache.copy.is_settled() {
            return Err(Failure::not_ready(ACCESS_UNKNOWN));
        }
        let (sender, receiver) = mpsc::channel(DELTAS_QUEUED_MAX);
        let (source, cache) = (self.source.clone(), self.cache.clone());
        // Revisions from another log epoch are not comparable, so send the full metadata.
        let from_revision = if log_epoch == cache.log_epoch() { from_revision } else { 0 };
        tokio::spawn(async move {
            let sending = send_deltas(&source.reader, &source.feed, from_revision, &sender);
            tokio::select! {
                sent = sending => if let Err(error) = sent {
                    warn!(%error, "failed to stream metadata to peer");
                },
                // The replica gets no more updates, so end the stream.
                () = cache.replica_left() => {}
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    async fn lookup_vault(&self, vault: VaultRef) -> Result<LookupVaultResponse, Failure> {
        if !self.has_replica() {
            return Err(Failure::NotReady { what: "no local metadata replica".to_owned() });
        }
        let key = vault_key(vault);
        let entity = self
            .source
            .reader
            .entity(VaultRef::SYSTEM, &key)
            .map_err(|error| Failure::NotReady { what: error.to_string() })?;
        let revision = self.cache.revision();
        let entry =
            entity.map(|entity| directory_entry(EntityChange { key, value: Some(entity.value) }));
        Ok(LookupVaultResponse { entry, revision })
    }

    fn lookup_node(&self, node: NodeId) -> LookupNodeResponse {
        let entity = self.cache.copy.node(node);
        let entry = entity.map(|entity| {
            directory_entry(EntityChange { key: node_key(node), value: Some(entity.encode()) })
        });
        LookupNodeResponse { entry }
    }
}

/// Sends the metadata changes since revision `have`, then every change, until the receiver is dropped.
async fn send_deltas(
    reader: &StateReader,
    feed: &Arc<BlockFeed>,
    have: u64,
    sender: &mpsc::Sender<Result<DirectoryDelta, Failure>>,
) -> Result<(), DirectoryError> {
    let mut tips = feed.subscribe(VaultRef::SYSTEM, 0);
    let mut have = have;
    loop {
        let tip = reader.tip(VaultRef::SYSTEM)?.height;
        if have == tip && tip > 0 {
            tokio::select! {
                _ = tips.changed() => {}
                () = sender.closed() => return Ok(()),
            }
            continue;
        }
        let mut full = have == 0 || have > tip;
        let (revision, changes) = if full {
            read_all(reader, false)?
        } else {
            match changes_of_block(reader, have + 1) {
                Ok(changes) => (have + 1, changes),
                // The block is no longer retained, so send the full metadata.
                Err(_) => {
                    full = true;
                    read_all(reader, false)?
                }
            }
        };
        for delta in deltas(revision, changes, full) {
            if sender.send(Ok(delta)).await.is_err() {
                return Ok(());
            }
        }
        have = revision;
    }
}

/// Splits changes into messages; the last one completes the revision.
fn deltas(revision: u64, changes: Vec<EntityChange>, full: bool) -> Vec<DirectoryDelta> {
    let mut entries = changes.into_iter().map(directory_entry).peekable();
    let mut deltas = Vec::new();
    loop {
        let page: Vec<DirectoryEntry> = entries.by_ref().take(PAGE_ITEMS).collect();
        let complete = entries.peek().is_none();
        let full = full && deltas.is_empty();
        let mut delta = DirectoryDelta { revision, entries: page, full, complete, checksum: None };
        delta.checksum = Some(delta_checksum(&delta));
        deltas.push(delta);
        if complete {
            return deltas;
        }
    }
}

fn directory_entry(change: EntityChange) -> DirectoryEntry {
    let deleted = change.value.is_none();
    let value = change.value.unwrap_or_default().into();
    DirectoryEntry { key: change.key.into_bytes().into(), value, deleted }
}
