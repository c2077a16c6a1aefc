//! This node's durable membership state: without a cluster, promised to a genesis, or a member.
//!
//! The state changes under one lock, and every change is on disk before it is reported. It also holds the highest boot
//! counter seen for each peer, which detects copied and rolled-back data directories.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use ledger_proof::encoding::Reader;
use ledger_proof::genesis::{GenesisPromise, InitialMember};
use ledger_proto::internal;
use ledger_shard::{MEMBERS_UNKNOWN, PeerClocks};
use ledger_types::{ClusterId, NodeId, StoreId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::disks::PeerDisks;
use super::metrics::PeerMetrics;
use super::peer_registry::PeerRegistry;
use super::promises::{
    BootstrapState, PromiseRejection, PromiseWrite, decide_adopt, decide_promise,
};
use super::proof::{Challenges, Credentials};
use super::record::{
    MembershipRow, NodeRows, ROW_ABANDONED, ROW_ADDRESSES, ROW_BOOTSTRAPPED, ROW_FEATURE_LEVEL,
    ROW_MEMBERSHIP, ROW_PROMISE, ROW_REGISTRATION, ROW_STORE_REJECTION, ROW_VOTERS, Registration,
    SeenBoots, StateError, StoreRejection, Voter, decode_addresses, decode_voters,
    encode_addresses, read_row,
};
use super::services::{FrameSink, MetadataService, PeerResolver};

mod authentication;
mod handshake;
mod live;
mod registration;
mod rejections;
#[cfg(test)]
mod tests;

pub(crate) use authentication::AuthenticatedPeer;
pub(crate) use handshake::OpenStream;
use live::LiveStores;
pub(crate) use live::gone_after;
use rejections::Rejections;
pub(crate) use rejections::{is_majority, still_alive_timeout};

/// What a node knows about itself before it joins a cluster.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// The node's configured name.
    pub name: String,
    /// ID of the node's store.
    pub store: StoreId,
    /// The node's Ed25519 key and the cluster's join secret.
    pub credentials: Credentials,
    /// The address at which peers reach the node, as `host:port`.
    pub address: String,
    /// The node's failure zone; empty if none is configured.
    pub zone: String,
    /// How many times the node's store was opened.
    pub boot_counter: u64,
    /// The number of initial members that bootstrap waits for; at least 1.
    pub bootstrap_expect: u32,
    /// The highest feature level that this build supports.
    pub feature_level: u32,
}

impl LocalNode {
    /// Describes the node as a candidate initial member.
    pub fn initial_member(&self) -> InitialMember {
        InitialMember {
            name: self.name.clone(),
            store: self.store,
            public_key: self.credentials.public_key(),
            address: self.address.clone(),
            zone: self.zone.clone(),
        }
    }
}

/// What the internal service needs once bootstrap has finished.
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
        if let Some(handle_rejection) = row {
            return Err(handle_rejection.into());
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
    fn arrived(&self, node: NodeId) {
        if let Some(arrivals) = self.arrivals.lock().get(&node) {
            arrivals.send_modify(|count| *count += 1);
        }
    }

    /// Records that a cluster exists, so that this node will not promise the genesis of another one.
    pub fn note_cluster(&self, cluster: ClusterId) {
        self.inner.lock().seen_cluster = Some(cluster);
    }

    /// Persists a genesis that this node proposes. Errors if the node's bootstrap state is no longer `Alone`.
    pub fn propose(&self, promise: &GenesisPromise) -> Result<(), StateError> {
        assert!(promise.proposer().store == self.local.store, "only the proposer makes a genesis");
        let mut inner = self.inner.lock();
        if inner.standing != BootstrapState::Alone {
            return Err(StateError::Superseded);
        }
        self.store_promise(&mut inner, promise)
    }

    /// Releases a promise, if it is still the one held.
    pub fn release(&self, promise: &GenesisPromise) -> Result<(), StateError> {
        let mut inner = self.inner.lock();
        if inner.standing.promise() != Some(promise) {
            return Err(StateError::Superseded);
        }
        self.put(ROW_PROMISE, &[])?;
        inner.standing = BootstrapState::Alone;
        self.changed();
        Ok(())
    }

    /// Abandons a promise, if it is still the one held: its proposer is gone.
    pub fn abandon(&self, promise: &GenesisPromise) -> Result<(), StateError> {
        self.put(ROW_ABANDONED, &promise.encode())?;
        self.inner.lock().abandoned = Some(promise.clone());
        self.release(promise)
    }

    /// The last promise that this node abandoned.
    pub fn abandoned(&self) -> Option<GenesisPromise> {
        self.inner.lock().abandoned.clone()
    }

    /// Handles a promise request. A granted promise is durable before this returns.
    pub fn take_promise(
        &self,
        promise: &GenesisPromise,
    ) -> Result<Result<(), PromiseRejection>, StateError> {
        let mut inner = self.inner.lock();
        let expect = self.local.bootstrap_expect as usize;
        let me = self.local.initial_member();
        let decided = decide_promise(&inner.standing, &me, expect, inner.seen_cluster, promise);
        if decided.is_ok() {
            inner.requested_at = Some(Instant::now());
        }
        match decided {
            Ok(PromiseWrite::Nothing) => Ok(Ok(())),
            Ok(PromiseWrite::Genesis) => self.store_promise(&mut inner, promise).map(Ok),
            Err(rejected) => Ok(Err(rejected)),
        }
    }

    /// Makes a promised genesis final, durably. It must be the promise held (or, with none held, the last abandoned
    /// one), or final already.
    pub fn adopt(
        &self,
        promise: &GenesisPromise,
    ) -> Result<Result<(), PromiseRejection>, StateError> {
        let mut inner = self.inner.lock();
        let is_free = inner.standing == BootstrapState::Alone;
        let held = inner.abandoned.clone().filter(|_| is_free).map(BootstrapState::Promised);
        match decide_adopt(held.as_ref().unwrap_or(&inner.standing), promise) {
            Ok(PromiseWrite::Nothing) => Ok(Ok(())),
            Ok(PromiseWrite::Genesis) => {
                let node = promise.node_of(self.local.store);
                let node = node.expect("a node promises only a genesis that names it");
                let genesis = promise.clone();
                self.store_membership(&mut inner, node, genesis).map(Ok)
            }
            Err(rejected) => Ok(Err(rejected)),
        }
    }

    /// Persists the node ID that `_system` assigned. Errors if this node has promised a genesis in the meantime.
    pub fn join(&self, node: NodeId, genesis: GenesisPromise) -> Result<(), StateError> {
        let mut inner = self.inner.lock();
        match &inner.standing {
            BootstrapState::Alone => self.store_membership(&mut inner, node, genesis),
            BootstrapState::Promised(_) | BootstrapState::Member(_) => Err(StateError::Superseded),
        }
    }

    /// Records that this initial member has created its replica of `_system`, so that it never does so again.
    pub fn finish_bootstrap(&self) -> Result<(), StateError> {
        let mut inner = self.inner.lock();
        self.put(ROW_BOOTSTRAPPED, &[1])?;
        inner.is_bootstrap_done = true;
        Ok(())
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
    fn leave(&self, handle_rejection: StoreRejection) {
        // If the write failed, the node is stopping already.
        if self.put(ROW_STORE_REJECTION, &handle_rejection.encode()).is_ok() {
            self.record_fatal_error(&handle_rejection.into());
        }
    }

    fn store_promise(
        &self,
        inner: &mut MembershipState,
        promise: &GenesisPromise,
    ) -> Result<(), StateError> {
        self.put(ROW_PROMISE, &promise.encode())?;
        inner.standing = BootstrapState::Promised(promise.clone());
        self.changed();
        Ok(())
    }

    fn store_membership(
        &self,
        inner: &mut MembershipState,
        node: NodeId,
        genesis: GenesisPromise,
    ) -> Result<(), StateError> {
        let cluster = genesis.cluster();
        let membership = MembershipRow { node, name: self.local.name.clone(), genesis };
        self.put(ROW_MEMBERSHIP, &membership.encode())?;
        let joined = self.rows.join_cluster(cluster).map_err(StateError::from);
        joined.inspect_err(|error| self.record_fatal_error(error))?;
        inner.membership = Some(membership);
        inner.standing = BootstrapState::Member(cluster);
        self.changed();
        Ok(())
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

/// An initial member as probes report it, without the zone.
pub(crate) fn wire_initial_member(initial_member: &InitialMember) -> internal::InitialMember {
    internal::InitialMember {
        name: initial_member.name.clone(),
        store_id: initial_member.store.0.to_vec(),
        public_key: initial_member.public_key.to_vec(),
        address: initial_member.address.clone(),
    }
}

/// This node's identity. Fixed once it is a member of a cluster.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    /// The node ID in the cluster metadata.
    pub node: NodeId,
    /// The node's configured name.
    pub name: String,
    /// ID of the node's store.
    pub store: StoreId,
    /// ID of the node's cluster.
    pub cluster: ClusterId,
    /// Domain name of the cluster in signed checkpoints.
    pub domain: String,
    /// The node's advertised address, as `host:port`.
    pub advertise_addr: String,
    /// How many times the node's store was opened.
    pub boot_counter: u64,
}

/// A node's membership in its cluster.
#[derive(Clone, Debug)]
pub struct NodeMembership {
    /// This node's identity.
    pub identity: NodeIdentity,
    /// The cluster's genesis.
    pub genesis: GenesisPromise,
    /// The genesis, if this node is an initial member that has not created its replica of `_system` yet. Cleared by
    /// [`super::PeerState::finish_bootstrap`].
    pub bootstrapping: Option<GenesisPromise>,
}

impl PeerState {
    /// Errors if this build does not support the stored feature level.
    pub(crate) fn check_feature_level(&self) -> Result<(), StateError> {
        let decode = |value: &[u8]| Reader::new(value).u32("feature level");
        let level = read_row(&*self.rows, ROW_FEATURE_LEVEL, "feature level", decode)?;
        self.check_knows(level.unwrap_or(0))
    }

    /// Stores the cluster's feature level. Stops the node if its build does not support it.
    pub(crate) fn remember_feature_level(&self, level: u32) -> Result<(), StateError> {
        self.put(ROW_FEATURE_LEVEL, &level.to_be_bytes())?;
        self.check_knows(level).inspect_err(|error| self.record_fatal_error(error))
    }

    /// Errors if this build does not support the cluster's feature level.
    fn check_knows(&self, cluster: u32) -> Result<(), StateError> {
        let known = self.local.feature_level;
        if cluster <= known { Ok(()) } else { Err(StateError::FeatureLevel { cluster, known }) }
    }
}
