//! Wires up the services of a node that belongs to a cluster.
//!
//! This file only decides which service gets which handles.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use ledger_meta::commands::FIRST_OWNER_EPOCH;
use ledger_proof::{EntryPosition, NodeKey};
use ledger_router::LeaderHints;
use ledger_shard::boot::{self, Boot, BootError};
use ledger_shard::{
    ApplyConfig, BlockListener, CoreConfig, Driver, DriverConfig, DriverParts, FEATURE_LEVEL_MIN,
    Fatal, NewBlock, RecordedCheckpoint, Replica, ReplicaBoot, ShardHandle, Store, genesis_rows,
};
use ledger_types::{ClusterId, NodeId, ReplicaId, ShardId, VaultRef};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use super::NodeError;
use super::clients::was_authorization_enabled;
use super::tasks::{follow_cluster, run_services};
use crate::background::disk_guard::DiskGauge;
use crate::background::eligibility::Eligibility;
use crate::background::expiry::{Expiry, ExpiryTracker};
use crate::cluster::bootstrap::BootstrapError;
use crate::cluster::directory::{
    LocalMetadataService, LocalSource, MetadataCache, MetadataResolver,
};
use crate::cluster::planner::ClusterPlanner;
use crate::cluster::planner::reporter::Reporter;
use crate::cluster::{ClusterAccess, ConfirmedEntities, feature_level};
use crate::config::Config;
use crate::context::NodeContext;
use crate::control::{LocalNode, Runner, controller_settings};
use crate::lifecycle::log_output;
use crate::limits::admission::Admission;
use crate::membership::{
    FrameSink, GenesisPromise, GenesisResolver, NodeMembership, PeerResolver, PeerServices,
    PeerState,
};
use crate::metrics::RequestMetrics;
use crate::shards::block_feed::BlockFeed;
use crate::shards::recent_blocks::RecentBlocks;
use crate::signing::SigningServices;
use crate::signing::changes::Changes;
use crate::transport::channels::ChannelPool;
use crate::transport::forwarding_proof::{ForwardingProofs, MemberPass};
use crate::transport::snapshots::{FetchLimits, Fetcher, Requester, ServeLimits, SnapshotServer};
use crate::transport::{Transport, TransportLimits};
use crate::vault_snapshots::VaultSnapshots;

/// The components that exist before the node belongs to a cluster.
pub(super) struct NodeParts {
    pub(super) config: Config,
    pub(super) store: Arc<Store>,
    pub(super) peers: Arc<PeerState>,
    pub(super) key: Arc<NodeKey>,
    pub(super) metrics: Arc<RequestMetrics>,
}

/// The listeners for new blocks of the local shards.
#[derive(Clone, Default)]
pub(super) struct BlockFollowers {
    pub(super) feed: Arc<BlockFeed>,
    pub(super) changes: Arc<Changes>,
    pub(super) recent: Arc<RecentBlocks>,
    pub(super) expiry: Arc<ExpiryTracker>,
}

impl BlockListener for BlockFollowers {
    fn on_blocks(&self, blocks: &[NewBlock]) {
        self.feed.on_blocks(blocks);
        self.changes.on_blocks(blocks);
        self.recent.on_blocks(blocks);
        self.expiry.on_blocks(blocks);
    }

    fn is_watched(&self, vault: VaultRef) -> bool {
        self.feed.is_watched(vault)
    }

    fn checkpoints(&self, checkpoints: &[RecordedCheckpoint]) {
        self.changes.checkpoints(checkpoints);
    }

    fn report_divergence(&self, checkpoint: &RecordedCheckpoint) {
        self.changes.report_divergence(checkpoint);
    }
}

/// Everything that runs once the node is a member of a cluster.
pub(super) struct RunningNode {
    pub(super) context: Arc<NodeContext>,
    driver: Driver,
    transport: Arc<Transport>,
    tasks: Vec<JoinHandle<()>>,
}

impl RunningNode {
    /// Stops the tasks, then the driver, which makes everything durable.
    pub(super) async fn stop(self) -> Result<(), NodeError> {
        self.transport.close();
        for task in self.tasks {
            task.abort();
        }
        let stopping = tokio::task::spawn_blocking(move || self.driver.shutdown());
        Ok(stopping.await.expect("stopping the driver does not panic")?)
    }
}

impl NodeParts {
    /// Starts the shards and all services that depend on them.
    pub(super) fn start(self, established: &NodeMembership) -> Result<RunningNode, NodeError> {
        let NodeParts { config, store, peers, .. } = &self;
        let identity = &established.identity;
        if let Some(genesis) = &established.bootstrapping {
            create_system_replica(store, genesis, identity.node)?;
            peers.finish_bootstrap().map_err(BootstrapError::from)?;
        }
        let boot = boot::load(store, identity.node)?;
        log_unstarted_shards(&boot);
        let proofs = Arc::new(ForwardingProofs::new(identity, self.key.clone()));
        let pass = MemberPass::new(proofs.clone(), peers.clocks().clone());
        let directory = MetadataCache::new(has_directory(&boot.records));
        let directory = Arc::new(self.with_access(directory, established, &pass)?);
        let initial_members = GenesisResolver::new(&established.genesis);
        let resolver: Arc<dyn PeerResolver> = Arc::new(MetadataResolver::new(
            directory.clone(),
            initial_members,
            peers.registry().clone(),
        ));
        let transport = Transport::new(peers, resolver.clone(), TransportLimits::default());
        let fetcher = Fetcher::new(
            Requester::from(identity),
            resolver.clone(),
            FetchLimits::default(),
            pass.clone(),
        );
        let followers = BlockFollowers::default();
        let parts = DriverParts {
            store: store.clone(),
            node: identity.node,
            records: boot.records,
            hibernated: boot.hibernated,
            outbox: transport.clone(),
            blocks: Arc::new(followers.clone()),
            fetcher: fetcher.clone(),
            clock: peers.clocks().clone(),
            fatal: end_process(),
        };
        let driver = Driver::start(parts, driver_config(config))?;
        let access = ClusterAccess {
            identity: identity.clone(),
            shards: driver.handle(),
            reader: driver.reader(),
            directory,
            confirmed: Arc::new(ConfirmedEntities::new(established.genesis.clone())),
            leaders: Arc::new(LeaderHints::new()),
            leader_changes: Arc::new(watch::channel(0).0),
            channels: Arc::new(ChannelPool::new(pass)),
            forwarding: proofs,
        };
        let shards = &access.shards;
        let sink: Arc<dyn FrameSink> = Arc::new(shards.clone());
        transport.attach(sink.clone());
        fetcher.attach(shards.snapshots(), Arc::new(shards.clone()));
        let snapshots = snapshot_server(config, identity.cluster, shards, resolver.clone());
        let (reader, feed) = (access.reader.clone(), followers.feed.clone());
        let source = LocalSource { shards: shards.clone(), reader, feed };
        let service =
            LocalMetadataService::new(access.directory.clone(), source.clone(), peers.clone());
        peers.serve(PeerServices { sink, resolver, directory: Arc::new(service) });
        if established.bootstrapping.is_some() && identity.node == NodeId(1) {
            // Node 1 is the preferred leader of `_system` and starts last, so it campaigns immediately.
            shards.campaign(ShardId::SYSTEM);
        }
        let context = Arc::new(self.context(&access, &followers, fetcher, snapshots)?);
        let addresses = known_addresses(&established.genesis, peers)?;
        let mut tasks = Vec::from(follow_cluster(&access, peers, source, addresses));
        tasks.extend(run_services(&self, &access, &followers, &context, &established.genesis));
        Ok(RunningNode { context, driver, transport, tasks })
    }

    /// Initializes the metadata cache with the last known authorization mode.
    fn with_access(
        &self,
        directory: MetadataCache,
        established: &NodeMembership,
        pass: &MemberPass,
    ) -> Result<MetadataCache, NodeError> {
        let is_bootstrapping = established.bootstrapping.is_some();
        // A joining node does not know the mode yet, so it fails closed.
        let is_enabled = was_authorization_enabled(&self.store)?.unwrap_or(!is_bootstrapping);
        let directory = directory.of_member(pass.clone(), is_enabled);
        // Authorization can only be enabled in a cluster with a join secret.
        let was_away = !is_bootstrapping && !self.peers.local().credentials.lacks_join_secret();
        Ok(if was_away { directory.of_returned() } else { directory })
    }

    /// Creates the runner of the controllers.
    fn runner(&self, access: &ClusterAccess, planner: Arc<ClusterPlanner>) -> Runner {
        let settings = controller_settings(&self.config, &access.confirmed.genesis);
        let (store, peers) = (self.store.clone(), self.peers.clone());
        let node = LocalNode { access: access.clone(), store, peers, planner };
        Runner::new(node, self.config.listen_addr, settings)
    }

    /// Creates the services that handlers use.
    fn context(
        &self,
        access: &ClusterAccess,
        followers: &BlockFollowers,
        fetcher: Arc<Fetcher>,
        snapshots: Arc<SnapshotServer>,
    ) -> Result<NodeContext, NodeError> {
        let NodeParts { config, peers, key, metrics, .. } = self;
        let BlockFollowers { feed, changes, recent, expiry } = followers;
        let signing =
            SigningServices::new(access.clone(), key.clone(), changes.clone(), feed.clone())?;
        let clocks = peers.clocks();
        let (interval, rate) = (config.expiry_interval, config.expiry_rate);
        let expiry = Expiry::new(access, clocks.clone(), expiry.clone(), interval, rate);
        let disk: Arc<DiskGauge> = Arc::default();
        let eligibility = Eligibility {
            shards: access.shards.clone(),
            clocks: clocks.clone(),
            clock_skew_max: config.clock_skew_max,
            disks: peers.disks().clone(),
            gauge: disk.clone(),
            signing: signing.clone(),
            directory: access.directory.clone(),
            stepped_down_until: Mutex::default(),
        };
        let planner = ClusterPlanner::new(access, config.node_lost_after, config.split_writes);
        let planner = Arc::new(planner);
        let control = self.runner(access, planner.clone());
        let store = self.store.clone();
        let reporter = Reporter::new(access, planner.clone(), store, fetcher.clone());
        let ClusterAccess { identity, shards, reader, directory, leaders, channels, .. } =
            access.clone();
        Ok(NodeContext {
            config: config.clone(),
            forwarding: access.forwarding.clone(),
            identity,
            shards,
            reader,
            directory,
            leaders,
            channels,
            planner,
            control: Arc::new(control),
            reporter: Arc::new(reporter),
            admission: Admission::new(config.namespace_operations_per_second),
            blocks: feed.clone(),
            recent_blocks: recent.clone(),
            signing,
            expiry: Arc::new(expiry),
            vault_snapshots: Arc::new(VaultSnapshots::open(&config.data_dir)),
            peers: peers.clone(),
            snapshots,
            fetcher,
            eligibility: Arc::new(eligibility),
            readiness: Arc::default(),
            disk,
            purges: Arc::default(),
            metrics: metrics.clone(),
            started: Instant::now(),
            draining: AtomicBool::new(false),
        })
    }
}

/// True if the node has a replica of `_system` with state. A new replica has none until its first snapshot.
fn has_directory(records: &[ReplicaBoot]) -> bool {
    records.iter().any(|record| record.shard == ShardId::SYSTEM && record.applied > 0)
}

/// Logs the reason and aborts the process. Used where continuing could break a guarantee of the whole node.
fn end_process() -> Fatal {
    Fatal::new(|reason| {
        error!(reason, "fatal error; aborting");
        log_output::flush();
        std::process::abort()
    })
}

/// Logs which shards on disk are not started.
fn log_unstarted_shards(boot: &Boot) {
    for orphan in &boot.orphans {
        warn!(shard = orphan.0, "ignoring shard on disk that has no replica on this node");
    }
    for removed in &boot.removed {
        info!(
            shard = removed.0,
            "found data of a removed replica; it will be deleted once _system confirms the removal"
        );
    }
}

/// Addresses from which the cluster metadata can be fetched at first.
fn known_addresses(genesis: &GenesisPromise, peers: &PeerState) -> Result<Vec<String>, NodeError> {
    let initial_members =
        genesis.initial_members().iter().map(|initial_member| initial_member.address.clone());
    let remembered = peers.remembered_addresses()?;
    Ok(initial_members.chain(remembered.into_iter().map(|(_, address)| address)).collect())
}

/// Creates this initial member's replica of `_system`, unless it was created before a crash.
fn create_system_replica(
    store: &Store,
    genesis: &GenesisPromise,
    node: NodeId,
) -> Result<(), BootError> {
    let table: Vec<Replica> = (1..)
        .zip(genesis.initial_members())
        .map(|(number, _)| Replica { replica_id: ReplicaId(number), node: NodeId(number) })
        .collect();
    let record = ReplicaBoot::new_shard(ShardId::SYSTEM, ReplicaId(node.0), table);
    let (index, term) = ReplicaBoot::FIRST;
    let (shard, timestamp_ns) = (ShardId::SYSTEM.0, genesis.bootstrapped_at_ns());
    let position = EntryPosition { shard, term, index, timestamp_ns };
    let rows = genesis_rows(VaultRef::SYSTEM, FIRST_OWNER_EPOCH, position);
    match boot::create_shard(store, &record, &rows) {
        Ok(()) | Err(BootError::Exists { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Serves the snapshots that the shards create.
fn snapshot_server(
    config: &Config,
    cluster: ClusterId,
    shards: &ShardHandle,
    resolver: Arc<dyn PeerResolver>,
) -> Arc<SnapshotServer> {
    let limits = ServeLimits::at_rate(config.snapshot_bytes_per_second);
    SnapshotServer::new(cluster, shards.snapshots(), resolver, Arc::new(shards.clone()), limits)
}

fn driver_config(config: &Config) -> DriverConfig {
    DriverConfig {
        core: CoreConfig {
            tick_ms: config.tick_ms,
            lease_ms: if config.lease_reads { ledger_shard::LEASE_MS } else { 0 },
            // Nodes act on their cached metadata: a new vault is unusable until its shard's leader has learned of it.
            prompt_shard: Some(ShardId::SYSTEM),
            // Quiesce after one second at the default tick interval.
            quiesce_ticks: Some(20),
            log_entries_max: config.raft_log_entries_max,
            log_bytes_max: config.raft_log_bytes_max,
            // The minimum level applies until the cluster metadata has been read.
            feature_level: FEATURE_LEVEL_MIN,
            known_level: feature_level::known(),
            ..CoreConfig::default()
        },
        apply: ApplyConfig {
            tree_cache_bytes: config.tree_cache_bytes,
            history_blocks: config.history_blocks,
            known_level: feature_level::known(),
            ..ApplyConfig::default()
        },
        apply_threads: config.apply_threads,
        scrub_bytes_per_second: config.scrub_bytes_per_second,
        ..DriverConfig::default()
    }
}
