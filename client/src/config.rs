//! Client configuration: addresses, timeouts, trust and the state directory.
//!
//! Validation reads neither the environment nor the disk.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use ledger_proof::TrustBundle;
use ledger_types::limits::CLIENT_ID_BYTES_MAX;

use crate::error::ClientError;
use crate::transport::retry::RetryPolicy;

/// By default, a write is sent on a write stream whenever another write is already in flight.
const STREAM_WRITES_FROM: usize = 2;

/// The source of the client's trust bundle.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum TrustSource {
    /// The bundle pinned in `state_dir`, if any. Without one, verified reads fail.
    #[default]
    Pinned,
    /// Reads the bundle from a trust file provided by an operator.
    File(PathBuf),
    /// Uses a trust bundle that the application has already loaded.
    Bundle(TrustBundle),
    /// Trust on first use: the first bundle from the cluster is pinned in `state_dir`, and later ones must chain from
    /// it.
    FirstUse,
}

/// Prevents other writers to a vault from using this client's ID, and with it its sequence numbers and idempotency
/// keys.
#[derive(Clone, PartialEq, Eq, Default)]
pub enum ClientGuard {
    /// A generated secret, persisted in the state directory if there is one, otherwise generated per process.
    #[default]
    Own,
    /// An explicit secret, for processes that share one client ID: 16 to 256 printable characters, without spaces.
    Secret(String),
    /// No secret: any writer can use the ID, as with clients that do not support secrets.
    Open,
}

impl fmt::Debug for ClientGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClientGuard::Own => "Own",
            ClientGuard::Secret(_) => "Secret(..)",
            ClientGuard::Open => "Open",
        })
    }
}

/// Settings of a [`Client`](crate::Client). Start from [`ClientConfig::verifying`], or from [`ClientConfig::new`] for a
/// client that writes and does not verify what it reads.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Seed nodes, each `host:port` or `http://host:port`, or one load-balanced address. A host is an IP address or a
    /// DNS name. The client discovers the other nodes from them.
    ///
    /// `unix:PATH` is a node's admin socket, which grants full access. If only sockets are listed, the client connects
    /// to no other node.
    pub addresses: Vec<String>,
    /// Enables TLS with the files in this directory: `ca.crt` holds the CA certificates for the nodes, and the optional
    /// `tls.crt` and `tls.key` hold the client certificate. The files are reloaded for each new connection.
    pub tls_dir: Option<PathBuf>,
    /// The root of trust for verified reads.
    pub trust: TrustSource,
    /// Directory for checkpoints, the pinned trust bundle and fork evidence; created if missing. Several clients on one
    /// machine may share it. There is no default, because a library should not choose where to write.
    pub state_dir: Option<PathBuf>,
    /// Lets a client with a trust file run without `state_dir`. It then keeps checkpoints in memory only: after a
    /// restart it does not detect a rolled-back history, and it saves no evidence of forks.
    pub forgets_checkpoints: bool,
    /// Overall timeout of a call, including retries.
    pub deadline: Duration,
    /// Timeout of a single attempt, after which another node is tried.
    pub attempt_timeout: Duration,
    /// Timeout for establishing a TCP and HTTP/2 connection.
    pub connect_timeout: Duration,
    /// HTTP/2 connections to each node; calls are spread over them.
    pub connections_per_node: usize,
    /// Number of concurrent writes, across clones of this client, from which writes are multiplexed onto one stream per
    /// leader. `usize::MAX` disables multiplexing.
    pub stream_writes_from: usize,
    /// Name under which the cluster deduplicates this client's writes: at most 256 bytes, 40 fewer with a guard.
    pub client_id: String,
    /// Protects `client_id` from use by other clients.
    pub client_guard: ClientGuard,
    /// How failed attempts are retried.
    pub retry: RetryPolicy,
}

impl ClientConfig {
    /// Settings for a client that verifies: the trust file defines whose signatures count, and verified checkpoints are
    /// stored in `state_dir`.
    pub fn verifying(
        addresses: Vec<String>,
        trust_file: impl Into<PathBuf>,
        state_dir: impl Into<PathBuf>,
    ) -> ClientConfig {
        ClientConfig {
            trust: TrustSource::File(trust_file.into()),
            state_dir: Some(state_dir.into()),
            ..ClientConfig::new(addresses)
        }
    }

    /// Default settings for the cluster at `addresses`, with a random client ID. Verified calls fail with
    /// [`ClientError::NoTrust`] until `trust` and `state_dir` are set.
    pub fn new(addresses: Vec<String>) -> ClientConfig {
        ClientConfig {
            addresses,
            tls_dir: None,
            trust: TrustSource::default(),
            state_dir: None,
            forgets_checkpoints: false,
            deadline: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(4),
            connect_timeout: Duration::from_secs(2),
            connections_per_node: 1,
            stream_writes_from: STREAM_WRITES_FROM,
            client_id: format!("client-{:016x}", rand::random::<u64>()),
            client_guard: ClientGuard::default(),
            retry: RetryPolicy::default(),
        }
    }

    /// Validates the settings without contacting a cluster.
    pub(crate) fn check(&self) -> Result<(), ClientError> {
        let reject = |what: &str| Err(ClientError::Config(what.to_owned()));
        if self.addresses.is_empty() {
            return reject("addresses must not be empty");
        }
        if self.client_id.is_empty() || self.client_id.len() > CLIENT_ID_BYTES_MAX {
            return reject("client_id must be 1 to 256 bytes long");
        }
        if self.connections_per_node == 0 {
            return reject("connections_per_node must be at least 1");
        }
        if self.deadline.is_zero() || self.attempt_timeout.is_zero() {
            return reject("deadline and attempt_timeout must be greater than zero");
        }
        if self.retry.backoff_min > self.retry.backoff_max {
            return reject("retry.backoff_min must not exceed retry.backoff_max");
        }
        if self.trust == TrustSource::FirstUse && self.state_dir.is_none() {
            return Err(ClientError::StateDirRequired(
                "trust on first use needs state_dir to pin the trust bundle",
            ));
        }
        let verifies = matches!(self.trust, TrustSource::File(_) | TrustSource::Bundle(_));
        if verifies && self.state_dir.is_none() && !self.forgets_checkpoints {
            return Err(ClientError::StateDirRequired(
                "a trust file needs state_dir to store checkpoints; set forgets_checkpoints to keep them in memory only",
            ));
        }
        Ok(())
    }
}
