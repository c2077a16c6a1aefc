//! Sets up client access: connection limits, TLS, the local admin socket, and the tasks that close revoked connections.
//!
//! The node starts even if the admin socket cannot be created.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use ledger_router::AccessTable;
use ledger_shard::boot::BootError;
use ledger_shard::{Clock, Store};
use tokio::net::{TcpListener, UnixListener};
use tracing::{info, warn};

use super::NodeError;
use crate::cluster::directory::MetadataCache;
use crate::config::Config;
use crate::context::NodeContext;
use crate::lifecycle::tasks::keep_running;
use crate::listener::certificates::Certificates;
use crate::listener::connections::{
    Acceptor, ConnectionLimits, Connections, Handshake, MemoryLimits,
};
use crate::metrics::RequestMetrics;

/// File name of the admin socket in the data directory. Its clients have every permission.
const SOCKET: &str = "admin.sock";
/// Store key of the last known authorization mode, 1 for enabled. It applies until the metadata is loaded.
const ROW_AUTHORIZATION_ENABLED: &[u8] = b"access/was-closed";
/// Maximum interval between checks of the grants, even if none changed.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Memory for the requests of other nodes, in addition to that for clients: a few of their largest messages.
const NODE_REQUEST_BYTES_MAX: u64 = 8 * crate::membership::MESSAGE_BYTES_MAX as u64;

/// Accepts clients and peers within the configured limits: over plaintext, over TLS if there is a certificate, and on
/// the admin socket.
pub(super) fn accept_clients(
    listener: TcpListener,
    config: &Config,
    metrics: &RequestMetrics,
) -> Result<(Acceptor, Arc<Connections>), NodeError> {
    let certificates = config.tls_dir.as_deref().map(Certificates::open).transpose()?.map(Arc::new);
    let connections = client_connections(config, metrics);
    if let Some(certificates) = &certificates {
        follow_certificates(certificates.clone(), connections.clone(), metrics);
    }
    let acceptor = Acceptor::new(listener, connections.clone(), Handshake::Http2)
        .with_certificates(certificates)
        .with_local(local_socket(config));
    Ok((acceptor, connections))
}

fn client_connections(config: &Config, metrics: &RequestMetrics) -> Arc<Connections> {
    let limits = ConnectionLimits {
        total: config.connections_max,
        per_address: config.client_max(config.connections_max),
    };
    let memory =
        MemoryLimits { clients: config.request_memory_bytes, nodes: NODE_REQUEST_BYTES_MAX };
    Connections::new(limits, memory, metrics.grpc.clone())
}

/// Binds the admin socket. A failure, such as a path that is too long, is only logged, because the node works without
/// it.
fn local_socket(config: &Config) -> Option<UnixListener> {
    let path = config.data_dir.join(SOCKET);
    // Remove a stale socket. No other process can be using it, because the store is locked.
    let _ = fs::remove_file(&path);
    let listener = UnixListener::bind(&path).and_then(|listener| {
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        Ok(listener)
    });
    listener
        .inspect_err(
            |error| warn!(path = %path.display(), %error, "failed to create the admin socket"),
        )
        .ok()
}

/// Reloads the TLS certificates when they change. If a CA is removed, clients with a certificate must reconnect.
fn follow_certificates(
    certificates: Arc<Certificates>,
    connections: Arc<Connections>,
    metrics: &RequestMetrics,
) {
    let expiry = metrics.certificate_expiry();
    keep_running("certificates", move || {
        let (certificates, connections) = (certificates.clone(), connections.clone());
        let expiry = expiry.clone();
        async move {
            let distrust = || connections.revoke(|_| true);
            certificates.follow(expiry, distrust).await;
        }
    });
}

/// Returns the last authorization mode persisted in this store; `None` if there is none.
pub(super) fn was_authorization_enabled(store: &Store) -> Result<Option<bool>, BootError> {
    Ok(store.meta(ROW_AUTHORIZATION_ENABLED)?.map(|value| value == [1]))
}

/// Persists the authorization mode, and closes the connections of clients that lost a permission, because their watches
/// would otherwise continue.
pub(super) fn follow_access(
    context: &NodeContext,
    store: &Arc<Store>,
    connections: Arc<Connections>,
) {
    let (directory, store) = (context.directory.clone(), store.clone());
    let clock: Arc<dyn Clock> = context.peers.clocks().clone();
    keep_running("access", move || {
        follow_roles(directory.clone(), store.clone(), clock.clone(), connections.clone())
    });
}

async fn follow_roles(
    directory: Arc<MetadataCache>,
    store: Arc<Store>,
    clock: Arc<dyn Clock>,
    connections: Arc<Connections>,
) {
    // No client was authorized before this node loaded the access table.
    let (mut earlier, mut earlier_s) = (Arc::new(AccessTable::default()), 0);
    loop {
        let now_s = clock.now().wall_s();
        if let Some(now) = directory.copy.access() {
            if earlier.is_enforced() != now.is_enforced() {
                info!(is_closed = now.is_enforced(), "authorization mode changed");
            }
            let remembered = [u8::from(now.is_enforced())];
            if store.meta(ROW_AUTHORIZATION_ENABLED).ok().flatten().as_deref()
                != Some(&remembered[..])
                && let Err(error) = store.put_meta(ROW_AUTHORIZATION_ENABLED, &remembered)
            {
                warn!(%error, "failed to persist the authorization mode");
            }
            connections.revoke(|identity| now.has_lost_grant(identity, now_s, &earlier, earlier_s));
            (earlier, earlier_s) = (now, now_s);
        }
        let next_end = earlier.next_end_s(now_s).map_or(PAUSE_MAX, |end_s| {
            // Cap the wait, because the clock may be adjusted meanwhile.
            Duration::from_secs(end_s - now_s).min(PAUSE_MAX)
        });
        let is_changed = || directory.copy.access().is_some_and(|now| *now != *earlier);
        directory.wait_until(next_end, is_changed).await;
    }
}
