//! Startup and graceful shutdown of a node.
//!
//! Startup opens the store and the listeners, bootstraps or joins a cluster, and starts the services. Shutdown
//! transfers leadership, drains requests, and stops the shards. This file defines only that order.

mod clients;
mod corrupt_store;
mod retired;
mod services;
mod tasks;

use std::net::TcpListener as StdListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ledger_proof::NodeKey;
use ledger_shard::boot::BootError;
use ledger_shard::{DriverError, OpenError, Store, StoreConfig};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use clients::{accept_clients, follow_access};
use services::NodeParts;

use crate::api::{self, Api};
use crate::cluster::bootstrap::{self, BootstrapError, BootstrapSettings, PeerSource};
use crate::cluster::feature_level;
use crate::config::Config;
use crate::context::{NodeContext, NodeSlot, Stage};
use crate::http;
use crate::lifecycle::log_output;
use crate::lifecycle::stop::{StopSignals, end_within};
use crate::listener::certificates::CertificateError;
use crate::listener::connections::descriptors::{self, Descriptors};
use crate::listener::connections::{Acceptor, Connections, Handshake};
use crate::membership::proof::{Credentials, JoinSecret, SecretError};
use crate::membership::{LocalNode, PeerState, StateError};
use crate::metrics::RequestMetrics;
use crate::shards::leadership::drain_leadership;
use crate::signing::quarantine::QuarantineError;

/// How long a stopping node waits for the latest commit index of its shards. A heartbeat arrives at least this often.
const COMMIT_INDEX_WAIT: Duration = Duration::from_millis(300);
/// Timeout for leadership transfers during shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for draining open requests during shutdown.
const DRAIN_TIME: Duration = Duration::from_secs(6);
/// Timeout for the drain and the rest of the shutdown. Acknowledged writes are already durable, so aborting is safe.
const STOP_TIME_MAX: Duration = Duration::from_secs(90);

/// Why a node fails to start, or stops with an error.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum NodeError {
    #[error("failed to open data directory {path}")]
    Store { path: PathBuf, source: OpenError },
    /// A listener cannot be opened, or the runtime cannot be started.
    #[error("{what}")]
    Io { what: String, source: std::io::Error },
    #[error("failed to bootstrap or join a cluster")]
    Bootstrap(#[from] BootstrapError),
    /// The join secret cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// `LEDGER_TLS_DIR` cannot be used.
    #[error("failed to load the node's TLS certificate")]
    Certificates(#[from] CertificateError),
    #[error("failed to establish or keep cluster membership")]
    Peers(#[from] StateError),
    #[error("the node was decommissioned")]
    Retired,
    #[error("the store is corrupt; restart the node, and it rebuilds the store from its peers")]
    ReplacementDue,
    #[error(
        "the store is corrupt; a restart rebuilds it if all its shards have a healthy quorum on other nodes; \
         otherwise see docs/operations/vault-repair.md"
    )]
    CorruptStore(#[source] Box<NodeError>),
    #[error("failed to start the local shards")]
    Boot(#[from] BootError),
    #[error("failed to load quarantined vaults")]
    Quarantine(#[from] QuarantineError),
    #[error("the {listener} listener exited unexpectedly")]
    ListenerEnded { listener: &'static str },
    #[error("the shard driver failed")]
    Driver(#[from] DriverError),
}

/// The machine's host name; `localhost` if it has none.
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "localhost".to_owned() } else { name }
}

/// Runs a node until the process receives a stop signal or the node is decommissioned. A node that starts with the
/// empty store of a decommissioned node deletes it and joins as a new node.
pub fn run(config: Config) -> Result<(), NodeError> {
    loop {
        match run_store(config.clone()) {
            Err(NodeError::Retired) => retired::reset_store(&config.data_dir)?,
            ended => {
                return ended.map_err(|error| corrupt_store::with_advice(error, &config.data_dir));
            }
        }
    }
}

fn run_store(mut config: Config) -> Result<(), NodeError> {
    let descriptors = Descriptors::from_limit(descriptors::raise_limit());
    config.connections_max = config.connections_max.min(descriptors.grpc);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.worker_threads)
        .enable_all()
        .thread_name("serve")
        .build()
        .map_err(|source| NodeError::Io {
            what: "failed to start the async runtime".to_owned(),
            source,
        })?;
    let mut signals = {
        let _inside = runtime.enter();
        StopSignals::listen()
    };
    let is_stopped = runtime.block_on(async {
        tokio::select! {
            checked = corrupt_store::discard_if_replaceable(&config) => checked.map(|()| false),
            () = signals.received() => Ok(true),
        }
    });
    if is_stopped? {
        return Ok(());
    }
    let store_config = StoreConfig {
        write_buffer_bytes: config.write_buffer_bytes,
        block_cache_bytes: config.block_cache_bytes,
        open_files_max: i32::try_from(descriptors.store).unwrap_or(i32::MAX),
        reserve_bytes: config.disk_reserve_bytes,
        ..StoreConfig::default()
    };
    let store = Store::open(&config.data_dir, None, &store_config)
        .map_err(|source| NodeError::Store { path: config.data_dir.clone(), source })?;
    let store = Arc::new(store);
    let ended = runtime.block_on(serve(config, descriptors, store.clone(), signals));
    retired::map_exit_result(ended, &store)
}

async fn serve(
    config: Config,
    descriptors: Descriptors,
    store: Arc<Store>,
    mut signals: StopSignals,
) -> Result<(), NodeError> {
    let grpc = listen(config.listen_addr)?;
    let web = listen(config.http_addr)?;
    info!(
        name = config.name, store = %store.id(), boots = store.boots(),
        address = config.advertise_addr, "starting node"
    );

    let (stop, stopped) = watch::channel(false);
    let slot = NodeSlot::new();
    let metrics = Arc::new(RequestMetrics::new());
    let node_key = Arc::new(NodeKey::from_seed(&store.node_key().0));
    let peers = open_peers(&config, &store, node_key.clone())?;
    // Both listeners share one instance, so that the node has only one signing path.
    let api = Api::new(slot.clone(), peers.clone(), &metrics)
        .with_settings(&config.written)
        .with_access(clients::was_authorization_enabled(&store)?.unwrap_or_default());
    let (grpc, connections) = accept_clients(grpc, &config, &metrics)?;
    let web = accept_http(web, descriptors, &metrics);
    let mut http =
        tokio::spawn(http::serve(api.clone(), metrics.clone(), web, until(stopped.clone())));
    let mut server = tokio::spawn(api::serve(api, metrics.clone(), grpc, until(stopped.clone())));

    slot.enter(Stage::Bootstrapping);
    let settings = BootstrapSettings::new(peer_source(&config), config.cluster_domain.clone());
    let established = tokio::select! {
        established = bootstrap::establish(&peers, &settings) => established?,
        ended = listener_ended(&mut server, &mut http) => return Err(ended),
        () = signals.received() => {
            info!("stopped before joining a cluster");
            return Ok(());
        }
    };
    let parts =
        NodeParts { config, store: store.clone(), peers: peers.clone(), key: node_key, metrics };
    let running = parts.start(&established)?;
    follow_access(&running.context, &store, connections);
    slot.fill(running.context.clone());
    slot.enter(Stage::Ready);
    // The operators' guide looks for `raft` in the log to see whether the cluster has formed.
    info!(
        cluster = %established.identity.cluster, node = established.identity.node.0,
        "node is serving; Raft is running for all local shards"
    );
    let ending = tokio::select! {
        ending = wait_for_shutdown(&mut signals, &peers, &mut server, &mut http) => ending,
        due = corrupt_store::wait_until_replaceable(&running.context.config, &store) => Err(due),
    };
    if matches!(ending, Ok(()) | Err(NodeError::ReplacementDue)) {
        info!("stopping node");
        slot.enter(Stage::Draining);
        leave(&running.context).await;
    }
    slot.enter(Stage::Stopping);
    start_shutdown_watchdog();
    stop.send_replace(true);
    peers.close();
    running.context.snapshots.close();
    running.context.fetcher.close();
    // A client that holds a stream open must not delay the stop.
    let _ = tokio::time::timeout(DRAIN_TIME, join_listener(server)).await;
    http.abort();
    running.stop().await?;
    // Everything is durable; the next start continues to reclaim disk space.
    store.cancel_compactions();
    info!("node stopped");
    ending
}

/// Waits for a stop signal. Errors if the node fails first.
async fn wait_for_shutdown<G, H>(
    signals: &mut StopSignals,
    peers: &PeerState,
    grpc: &mut JoinHandle<G>,
    http: &mut JoinHandle<H>,
) -> Result<(), NodeError> {
    tokio::select! {
        () = signals.received() => Ok(()),
        fault = peers.failed() => Err(NodeError::Peers(fault)),
        ended = listener_ended(grpc, http) => Err(ended),
    }
}

/// Aborts the process if the rest of the shutdown hangs. The supervisor may allow an hour before it kills the process,
/// to leave time for [`wait_to_leave`].
fn start_shutdown_watchdog() {
    let limited = end_within(STOP_TIME_MAX, || {
        error!(seconds = STOP_TIME_MAX.as_secs(), "graceful shutdown timed out; aborting");
        log_output::flush();
        std::process::abort()
    });
    if let Err(error) = limited {
        warn!(%error, "failed to start the shutdown watchdog");
    }
}

/// Waits until a listener exits, which before shutdown is always a failure.
async fn listener_ended<G, H>(grpc: &mut JoinHandle<G>, http: &mut JoinHandle<H>) -> NodeError {
    tokio::select! {
        _ = grpc => NodeError::ListenerEnded { listener: "gRPC" },
        _ = http => NodeError::ListenerEnded { listener: "HTTP" },
    }
}

/// Waits for a listener to exit. A handle that has already completed must not be polled again.
async fn join_listener<T>(listener: JoinHandle<T>) {
    if !listener.is_finished() {
        let _ = listener.await;
    }
}

/// Accepts connections for health probes and monitoring, which must succeed under any client load.
fn accept_http(
    listener: TcpListener,
    descriptors: Descriptors,
    metrics: &RequestMetrics,
) -> Acceptor {
    let connections = Connections::for_probes(descriptors.http, metrics.http.clone());
    Acceptor::new(listener, connections, Handshake::Http1)
}

/// Loads this node's membership state.
fn open_peers(
    config: &Config,
    store: &Arc<Store>,
    key: Arc<NodeKey>,
) -> Result<Arc<PeerState>, NodeError> {
    let secret = config.join_secret_file.as_deref().map(JoinSecret::read).transpose()?;
    if secret.is_none() {
        warn!(
            "no join secret is set, so any host may join the cluster; set LEDGER_JOIN_SECRET_FILE"
        );
    }
    let local = LocalNode {
        name: config.name.clone(),
        store: store.id(),
        credentials: Credentials::new(key, secret),
        address: config.advertise_addr.clone(),
        zone: config.zone.clone(),
        boot_counter: store.boots(),
        bootstrap_expect: u32::try_from(config.bootstrap_expect).expect("at most 7"),
        feature_level: feature_level::known().into(),
    };
    Ok(PeerState::open(store.clone(), local).map_err(BootstrapError::from)?)
}

/// Stops accepting requests, transfers leadership, and waits until the node may exit.
async fn leave(context: &NodeContext) {
    context.draining.store(true, Ordering::Relaxed);
    context.reporter.stop();
    drain_leadership(&context.shards, TRANSFER_TIMEOUT, |_| true).await;
    // Wait for the next heartbeat, which carries the commit index. Otherwise the local replica would not apply its last
    // entries after the restart if the shard is idle.
    tokio::time::sleep(COMMIT_INDEX_WAIT).await;
    wait_to_leave(context).await;
}

/// Keeps voting until no shard needs this node for its quorum, up to the configured timeout. No clients are served
/// meanwhile.
async fn wait_to_leave(context: &NodeContext) {
    let time_max = context.config.stop_wait;
    if time_max.is_zero() {
        return;
    }
    // Otherwise, shards that prefer this node would transfer leadership back within seconds.
    context.eligibility.step_down();
    info!(
        seconds_max = time_max.as_secs(),
        "delaying shutdown until no shard needs this node for its quorum"
    );
    match tokio::time::timeout(time_max, context.reporter.leave_granted()).await {
        Ok(()) => info!("all shards have a quorum without this node"),
        Err(_) => warn!("timed out waiting for a safe shutdown; shards may lose their quorum"),
    }
}

fn listen(address: std::net::SocketAddr) -> Result<TcpListener, NodeError> {
    let failed = |source| NodeError::Io { what: format!("failed to listen on {address}"), source };
    let listener = StdListener::bind(address).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    TcpListener::from_std(listener).map_err(failed)
}

fn peer_source(config: &Config) -> PeerSource {
    if config.peers.is_empty() {
        PeerSource::Service(config.headless_service.clone())
    } else {
        PeerSource::Listed(config.peers.clone())
    }
}

async fn until(mut stopped: watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also means stop.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn listener_exit_is_detected_and_not_awaited_twice() {
        let mut grpc = tokio::spawn(async {});
        let mut http = tokio::spawn(std::future::pending::<()>());
        let ended = listener_ended(&mut grpc, &mut http).await;
        assert!(matches!(ended, NodeError::ListenerEnded { listener: "gRPC" }), "{ended}");
        join_listener(grpc).await;
        http.abort();
    }
}
