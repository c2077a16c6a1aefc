//! `Client`: connection setup, status requests and shared state. The other API methods are in the submodules.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod checkpoints;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod key_history;
pub(crate) mod list;
pub(crate) mod maintenance;
pub(crate) mod moves;
pub(crate) mod operations;
pub(crate) mod operator;
pub(crate) mod read;
pub(crate) mod receipts;
pub(crate) mod restore;
pub(crate) mod survey;
pub(crate) mod verified_get;
pub(crate) mod verified_list;
pub(crate) mod verified_namespace;
pub(crate) mod watch;
pub(crate) mod watch_changes;
pub(crate) mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ledger_proof::TrustBundle;
use ledger_proto::method::{self, BoundedMessage, Method};
use ledger_proto::v1;
use ledger_types::ShardId;

use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::pipeline::in_flight::InFlightWrites;
use crate::transport::Transport;
use crate::transport::progress::CallKind;
use crate::verifier::Verifier;

/// A connection to a cluster. Clones share connections, learned leaders, and the retry budget.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) transport: Transport,
    verifier: Arc<Verifier>,
    writes: Arc<InFlightWrites>,
}

impl Client {
    /// Connects by requesting the status of any configured node, which also discovers the other nodes and the leaders.
    /// Fails if the configuration is invalid, the state directory or trust file is unusable, or no node responds in
    /// time.
    pub async fn connect(config: ClientConfig) -> Result<Client, ClientError> {
        let client = Client::unconnected(config)?;
        client.status().await?;
        Ok(client)
    }

    /// Creates a client that connects lazily, on its first call.
    pub fn unconnected(config: ClientConfig) -> Result<Client, ClientError> {
        config.check()?;
        Ok(Client {
            transport: Transport::new(&config)?,
            verifier: Arc::new(Verifier::open(&config)?),
            writes: Arc::new(InFlightWrites::new(config.stream_writes_from)),
        })
    }

    /// Returns a clone that uses a different deadline for its calls.
    pub fn with_deadline(&self, deadline: Duration) -> Client {
        Client { transport: self.transport.with_deadline(deadline), ..self.clone() }
    }

    /// The ID under which the cluster deduplicates this client's writes: its name, plus a hash if it has a secret.
    pub fn client_id(&self) -> &str {
        self.transport.identity().id()
    }

    /// Derives an import name that only processes with this client's secret can resume or interfere with. Returns
    /// `name` unchanged if the secret is not persisted.
    pub fn guarded_name(&self, name: &str) -> String {
        self.transport.identity().guarded(name)
    }

    /// Addresses of all nodes that the client knows.
    pub fn addresses(&self) -> Vec<String> {
        self.transport.nodes().addresses()
    }

    /// The trust bundle that verified reads are checked against. With trust on first use, the client fetches a bundle
    /// once and pins it. After that, it is replaced only by a bundle that a chain of signed links connects to the
    /// pinned one.
    pub async fn trust_bundle(&self) -> Result<Arc<TrustBundle>, ClientError> {
        self.verifier.bundle(&self.transport).await
    }

    /// Sends a pre-encoded request. Follows leader hints and retries like every other call.
    pub async fn call_encoded<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        kind: CallKind,
        request: Bytes,
    ) -> Result<R, ClientError> {
        Ok(self.transport.call_encoded(method, kind, request).await?.reply)
    }

    /// Fetches the status of any node, with the first page of its shards. Also updates the known nodes and leaders.
    pub async fn status(&self) -> Result<v1::GetStatusResponse, ClientError> {
        let request = v1::GetStatusRequest::default();
        let status = self.transport.call(method::GET_STATUS, None, &request).await?;
        self.learn_status(&status);
        Ok(status)
    }

    /// Status of the node at `address` and of all its shards. Not retried, so that the caller can see that a node is
    /// down.
    pub async fn status_of(&self, address: &str) -> Result<v1::GetStatusResponse, ClientError> {
        let mut request = v1::GetStatusRequest::default();
        let mut status = self.transport.call_node(method::GET_STATUS, address, &request).await?;
        while !status.next_page_token.is_empty() {
            request.page_token = Some(std::mem::take(&mut status.next_page_token));
            let page = self.transport.call_node(method::GET_STATUS, address, &request).await?;
            status.groups.extend(page.groups);
            status.next_page_token = page.next_page_token;
        }
        self.learn_status(&status);
        Ok(status)
    }

    /// Fetches the cluster membership from any node.
    pub async fn cluster_info(&self) -> Result<v1::GetClusterInfoResponse, ClientError> {
        let request = v1::GetClusterInfoRequest {};
        self.transport.call(method::GET_CLUSTER_INFO, None, &request).await
    }

    /// Fetches the version, limits and features of any node.
    pub async fn server_info(&self) -> Result<v1::GetServerInfoResponse, ClientError> {
        self.transport.call(method::GET_SERVER_INFO, None, &v1::GetServerInfoRequest {}).await
    }

    fn learn_status(&self, status: &v1::GetStatusResponse) {
        for node in status.nodes.iter().filter(|node| !node.address.is_empty()) {
            self.transport.nodes().get_or_add(&node.address);
        }
        for shard in status.system.iter().chain(&status.groups) {
            if !shard.leader_address.is_empty() {
                let shard_id = ShardId(shard.group);
                self.transport.leaders().learn_shard(shard_id, &shard.leader_address);
            }
        }
    }
}
