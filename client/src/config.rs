//! The client's settings: addresses, timeouts, trust and the state directory.
//!
//! Holds values and checks them. Must never read the environment or the disk.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use ledger_proof::TrustBundle;
use ledger_types::limits::CLIENT_ID_BYTES_MAX;

use crate::error::ClientError;
use crate::transport::retry::RetryPolicy;

/// By default a write uses a stream whenever another one is in flight.
const STREAM_WRITES_FROM: usize = 2;

/// Where the client's trust in a cluster comes from.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum TrustSource {
    /// From the bundle pinned in `state_dir`, if there is one; without it verified reads are refused.
    #[default]
    Pinned,
    /// From a trust file provided by an operator.
    File(PathBuf),
    /// Like `File`, from a bundle that the application has already read.
    Bundle(TrustBundle),
    /// The first answer of the cluster is trusted and pinned in `state_dir`; later ones must match it.
    FirstUse,
}

/// What prevents others who may write to a vault from using this client's ID, with its sequence and idempotency keys.
#[derive(Clone, PartialEq, Eq, Default)]
pub enum ClientGuard {
    /// A generated secret: stored in the state directory if there is one, otherwise drawn by each process.
    #[default]
    Own,
    /// This secret, for processes that share one ID: 16 to 256 printable characters, without spaces.
    Secret(String),
    /// Nothing: anybody can use the ID, as with clients that do not support secrets.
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
    /// Nodes to start with, each `host:port` or `http://host:port`; or one address that reaches any of them. A host is
    /// an IP address or a name. The client learns the other nodes from them.
    ///
    /// `unix:PATH` is a node's own socket, through which its administrators may do everything. With that alone, the client
    /// connects to no other node.
    pub addresses: Vec<String>,
    /// Encrypts all connections with the files of this directory: `ca.crt` has the authorities that vouch for the nodes, and
    /// `tls.crt` and `tls.key`, if they are there, prove who the client is. They are read again for each new connection.
    pub tls_dir: Option<PathBuf>,
    /// Whose signatures count in verified reads.
    pub trust: TrustSource,
    /// Directory for checkpoints, pinned trust and evidence of forks, created if it is missing. It belongs to one
    /// client or to several on one machine. There is no default: a library does not choose where to write.
    pub state_dir: Option<PathBuf>,
    /// Lets a client with a trust file run without `state_dir`. It then keeps checkpoints in memory only: after a
    /// restart it does not detect a rolled-back history, and it saves no evidence of forks.
    pub forgets_checkpoints: bool,
    /// Longest time that a call may take, including retries.
    pub deadline: Duration,
    /// Longest time that a single attempt may take before another node is tried.
    pub attempt_timeout: Duration,
    /// Timeout for establishing a TCP and HTTP/2 connection.
    pub connect_timeout: Duration,
    /// HTTP/2 connections to each node; calls are spread over them.
    pub connections_per_node: usize,
    /// Once this client and its clones have this many writes in progress, further ones share one stream to each leader
    /// instead of using a request each; `usize::MAX` disables that.
    pub stream_writes_from: usize,
    /// Name under which the cluster deduplicates this client's writes: at most 256 bytes, 40 fewer with a guard.
    pub client_id: String,
    /// Prevents others from using that name.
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

    /// Settings for the cluster behind `addresses`, with a random client ID. They contain neither trust nor a state
    /// directory: verified calls are refused with [`ClientError::NoTrust`] until `trust` and `state_dir` are set.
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

    /// Checks everything that can be checked without a cluster.
    pub(crate) fn check(&self) -> Result<(), ClientError> {
        let refuse = |what: &str| Err(ClientError::Config(what.to_owned()));
        if self.addresses.is_empty() {
            return refuse("no address is given");
        }
        if self.client_id.is_empty() || self.client_id.len() > CLIENT_ID_BYTES_MAX {
            return refuse("client_id must have 1 to 256 bytes");
        }
        if self.connections_per_node == 0 {
            return refuse("connections_per_node must be at least 1");
        }
        if self.deadline.is_zero() || self.attempt_timeout.is_zero() {
            return refuse("deadline and attempt_timeout must be longer than zero");
        }
        if self.retry.backoff_min > self.retry.backoff_max {
            return refuse("retry.backoff_min must not be longer than retry.backoff_max");
        }
        if self.trust == TrustSource::FirstUse && self.state_dir.is_none() {
            return refuse("trust on first use needs state_dir, where the first answer is pinned");
        }
        let verifies = matches!(self.trust, TrustSource::File(_) | TrustSource::Bundle(_));
        if verifies && self.state_dir.is_none() && !self.forgets_checkpoints {
            return refuse(
                "a trust file needs state_dir, where checkpoints are remembered; set forgets_checkpoints to do without",
            );
        }
        Ok(())
    }
}
