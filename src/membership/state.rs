//! This node's durable membership state: without a cluster, promised to a genesis, or a member.
//!
//! The state changes under one lock, and every change is on disk before it is reported. It also holds the highest boot
//! counter seen for each peer, which detects copied and rolled-back data directories.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use ledger_proof::genesis::GenesisPromise;
use ledger_shard::{MEMBERS_UNKNOWN, PeerClocks};
use ledger_types::{ClusterId, NodeId, StoreId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::disks::PeerDisks;
use super::metrics::PeerMetrics;
use super::peer_registry::PeerRegistry;
use super::promises::BootstrapState;
use super::proof::Challenges;
use super::record::{
    MembershipRow, NodeRows, ROW_ABANDONED, ROW_ADDRESSES, ROW_BOOTSTRAPPED, ROW_MEMBERSHIP,
    ROW_PROMISE, ROW_REGISTRATION, ROW_STORE_REJECTION, ROW_VOTERS, Registration, SeenBoots,
    StateError, StoreRejection, Voter, decode_addresses, decode_voters, encode_addresses, read_row,
};
use super::services::{FrameSink, MetadataService, PeerResolver};

mod authentication;
mod bootstrap;
mod feature_level;
mod handshake;
mod identity;
mod live;
mod registration;
mod rejections;
#[cfg(test)]
mod tests;

pub(crate) use authentication::AuthenticatedPeer;
pub(crate) use handshake::OpenStream;
pub(crate) use identity::wire_initial_member;
pub use identity::{LocalNode, NodeIdentity, NodeMembership};
use live::LiveStores;
pub(crate) use live::gone_after;
use rejections::Rejections;
pub(crate) use rejections::still_alive_timeout;

/// Dependencies of the internal service, available once bootstrap has finished.
#[derive(Clone)]
pub struct PeerServices {
    /// Receives Raft messages.
    pub sink: Arc<dyn FrameSink>,
    /// Looks up the nodes of the cluster.
    pub resolver: Arc<dyn PeerResolver>,
    /// Serves the cluster metadata.
    pub directory: Arc<dyn MetadataService>,
}

/// The mutable part of `PeerState`, protected by its lock.
#[derive(Default)]
struct MembershipState {
    standing: BootstrapState,
    membership: Option<MembershipRow>,
    is_bootstrap_done: bool,
    seen_cluster: Option<ClusterId>,
    boots: BTreeMap<StoreId, SeenBoots>,
    /// Voters of `_system`; empty until its local replica was read.
    voters: Vec<Voter>,
    registration: Option<Registration>,
    /// The last promise that this node abandoned.
    abandoned: Option<GenesisPromise>,
    /// When the proposer last requested the held promise.
    requested_at: Option<Instant>,
}

/// A node's membership state, shared by the internal service, the transport and bootstrap.
pub struct PeerState {
    rows: Arc<dyn NodeRows>,
    local: LocalNode,
    instance: [u8; 16],
    live: Mutex<LiveStores>,
    /// The voters that reject this node.
    rejections: Mutex<Rejections>,
    challenges: Challenges,
    inner: Mutex<MembershipState>,
    changes: watch::Sender<u64>,
    fault: watch::Sender<Option<StateError>>,
    closed: watch::Sender<bool>,
    serving: OnceLock<PeerServices>,
    arrivals: Mutex<BTreeMap<NodeId, watch::Sender<u64>>>,
    metrics: Arc<PeerMetrics>,
    clocks: Arc<PeerClocks>,
    disks: Arc<PeerDisks>,
    registry: Arc<PeerRegistry>,
}

impl std::fmt::Debug for PeerState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PeerState({}, {})", self.local.name, self.local.store)
    }
}

impl PeerState {
    /// Loads the state from its rows and completes any change that a crash interrupted. Errors if the cluster has
    /// rejected the store permanently.
    pub fn open(rows: Arc<dyn NodeRows>, local: LocalNode) -> Result<Arc<PeerState>, StateError> {
        assert!(local.bootstrap_expect >= 1, "configuration requires at least one initial member");
        let inner = MembershipState {
            membership: read_row(&*rows, ROW_MEMBERSHIP, "membership", MembershipRow::decode)?,
            is_bootstrap_done: rows.meta(ROW_BOOTSTRAPPED)?.is_some(),
            voters: read_row(&*rows, ROW_VOTERS, "voters", decode_voters)?.unwrap_or_default(),
            abandoned: read_row(&*rows, ROW_ABANDONED, "abandoned", GenesisPromise::decode)?,
            registration: read_row(&*rows, ROW_REGISTRATION, "registration", Registration::decode)?,
            ..MembershipState::default()
        };
        let state = PeerState {
            rows,
            local,
            instance: rand::random(),
            live: Mutex::new(LiveStores::new(Instant::now())),
            rejections: Mutex::default(),
            challenges: Challenges::new(Instant::now()),
            inner: Mutex::new(inner),
            changes: watch::channel(0).0,
            fault: watch::channel(None).0,
            closed: watch::channel(false).0,
            serving: OnceLock::new(),
            arrivals: Mutex::default(),
            metrics: Arc::default(),
            clocks: Arc::new(PeerClocks::new(MEMBERS_UNKNOWN)),
            disks: Arc::default(),
            registry: Arc::default(),
        };
        state.metrics.set_join_is_open(state.local.credentials.lacks_join_secret());
        state.recover()?;
        Ok(Arc::new(state))
    }

    fn recover(&self) -> Result<(), StateError> {
        let row =
            read_row(&*self.rows, ROW_STORE_REJECTION, "store rejection", StoreRejection::decode)?;
        if let Some(rejection) = row {
            return Err(rejection.into());
        }
        self.check_feature_level()?;
        let mut inner = self.inner.lock();
        if let Some(membership) = &inner.membership {
            if membership.name != self.local.name {
                let (stored, configured) = (membership.name.clone(), self.local.name.clone());
                return Err(StateError::NameChanged { stored, configured });
            }
            let cluster = membership.genesis.cluster();
            self.rows.join_cluster(cluster)?;
            inner.standing = BootstrapState::Member(cluster);
            return Ok(());
        }
        if let Some(cluster) = self.rows.cluster()? {
            return Err(StateError::NoMembership { cluster });
        }
        let decode = |bytes: &[u8]| {
            if bytes.is_empty() { Ok(None) } else { GenesisPromise::decode(bytes).map(Some) }
        };
        if let Some(promise) = read_row(&*self.rows, ROW_PROMISE, "promise", decode)?.flatten() {
            inner.standing = BootstrapState::Promised(promise);
        }
        Ok(())
    }

    /// The local node's identity and configuration.
    pub fn local(&self) -> &LocalNode {
        &self.local
    }

    /// What this node has learned about peers ahead of its metadata cache.
    pub fn registry(&self) -> &Arc<PeerRegistry> {
        &self.registry
    }

    /// The transport's counters.
    pub fn metrics(&self) -> &Arc<PeerMetrics> {
        &self.metrics
    }

    /// Clock measurements of other nodes.
    pub fn clocks(&self) -> &Arc<PeerClocks> {
        &self.clocks
    }

    /// The latest disk reports of this node and its peers.
    pub fn disks(&self) -> &Arc<PeerDisks> {
        &self.disks
    }

    /// The node's current bootstrap state.
    pub fn standing(&self) -> BootstrapState {
        self.inner.lock().standing.clone()
    }

    /// The node's membership, once it belongs to a cluster.
    pub fn established(&self) -> Option<NodeMembership> {
        let inner = self.inner.lock();
        let membership = inner.membership.as_ref()?;
        let genesis = &membership.genesis;
        let is_initial_member = genesis.node_of(self.local.store) == Some(membership.node);
        let bootstrapping =
            (is_initial_member && !inner.is_bootstrap_done).then(|| genesis.clone());
        let identity = NodeIdentity {
            node: membership.node,
            name: self.local.name.clone(),
            store: self.local.store,
            cluster: genesis.cluster(),
            domain: genesis.domain().to_owned(),
            advertise_addr: self.local.address.clone(),
            boot_counter: self.local.boot_counter,
        };
        Some(NodeMembership { identity, genesis: genesis.clone(), bootstrapping })
    }

    /// Subscribes to changes of the bootstrap state.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Waits for a reason why the node must stop: a failed write of its rows, or a permanent rejection of its store.
    pub async fn failed(&self) -> StateError {
        let mut fault = self.fault.subscribe();
        let seen = fault.wait_for(Option::is_some).await.expect("the sender lives in self");
        seen.clone().expect("waited for a fault")
    }

    /// The fatal error that requires the node to stop, if there is one.
    pub fn fault(&self) -> Option<StateError> {
        self.fault.borrow().clone()
    }

    /// Lets the service accept Raft messages and serve the cluster metadata. Must be called only once.
    pub fn serve(&self, serving: PeerServices) {
        assert!(self.serving.set(serving).is_ok(), "peer services must be set only once");
    }

    /// The services, once the node is serving.
    pub(crate) fn serving(&self) -> Option<&PeerServices> {
        self.serving.get()
    }

    /// Closes every stream of the internal service, so that the server can shut down.
    pub fn close(&self) {
        self.closed.send_replace(true);
    }

    /// Becomes true when the node shuts down.
    pub(crate) fn closing(&self) -> watch::Receiver<bool> {
        self.closed.subscribe()
    }

    /// Changes whenever the node opens a stream to this one, which means that it is reachable again.
    pub(crate) fn arrivals(&self, node: NodeId) -> watch::Receiver<u64> {
        let mut arrivals = self.arrivals.lock();
        arrivals.entry(node).or_insert_with(|| watch::channel(0).0).subscribe()
    }

    /// Reports to subscribers that a node has opened a stream.
    fn notify_stream_opened(&self, node: NodeId) {
        if let Some(arrivals) = self.arrivals.lock().get(&node) {
            arrivals.send_modify(|count| *count += 1);
        }
    }

    /// Saves the addresses of nodes for a start without configured peers.
    pub fn remember_addresses(&self, addresses: &[(NodeId, String)]) -> Result<(), StateError> {
        self.put(ROW_ADDRESSES, &encode_addresses(addresses))
    }

    /// The addresses that were saved last.
    pub fn remembered_addresses(&self) -> Result<Vec<(NodeId, String)>, StateError> {
        let read = read_row(&*self.rows, ROW_ADDRESSES, "addresses", decode_addresses)?;
        Ok(read.unwrap_or_default())
    }

    /// Records that the store must not be used again, and stops the node.
    fn leave(&self, rejection: StoreRejection) {
        // If the write failed, the node is stopping already.
        if self.put(ROW_STORE_REJECTION, &rejection.encode()).is_ok() {
            self.record_fatal_error(&rejection.into());
        }
    }

    fn put(&self, row: &[u8], value: &[u8]) -> Result<(), StateError> {
        let written = self.rows.put_meta(row, value).map_err(StateError::from);
        written.inspect_err(|error| self.record_fatal_error(error))
    }

    fn record_fatal_error(&self, error: &StateError) {
        tracing::error!(%error, "fatal membership error; shutting down");
        // Keep the first reason; later ones may follow from it.
        self.fault.send_if_modified(|fault| {
            let is_first = fault.is_none();
            fault.get_or_insert_with(|| error.clone());
            is_first
        });
    }

    fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}
