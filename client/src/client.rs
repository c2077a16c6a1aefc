//! The client: connecting, status, and what all of its calls share. The calls themselves are in the modules below.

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
    /// Connects: requests the status of any of the configured nodes and learns the other nodes and the leaders from it.
    /// Errors: invalid settings, an unusable state directory or trust file, no node answers in time.
    pub async fn connect(config: ClientConfig) -> Result<Client, ClientError> {
        let client = Client::unconnected(config)?;
        client.status().await?;
        Ok(client)
    }

    /// A client that connects with its first call.
    pub fn unconnected(config: ClientConfig) -> Result<Client, ClientError> {
        config.check()?;
        Ok(Client {
            transport: Transport::new(&config)?,
            verifier: Arc::new(Verifier::open(&config)?),
            writes: Arc::new(InFlightWrites::new(config.stream_writes_from)),
        })
    }

    /// The same client with another deadline for its calls.
    pub fn with_deadline(&self, deadline: Duration) -> Client {
        Client { transport: self.transport.with_deadline(deadline), ..self.clone() }
    }

    /// The ID under which the cluster deduplicates this client's writes: its name, plus a hash if it has a secret.
    pub fn client_id(&self) -> &str {
        self.transport.identity().id()
    }

    /// A name for an import that only processes with this client's secret can resume or disturb. The name itself if the
    /// secret ends with this process.
    pub fn guarded_name(&self, name: &str) -> String {
        self.transport.identity().guarded(name)
    }

    /// Addresses of all nodes that the client knows.
    pub fn addresses(&self) -> Vec<String> {
        self.transport.nodes().addresses()
    }

    /// The trust bundle that verified reads are checked against. With trust on first use, the client asks the cluster
    /// once: it pins the first bundle that it gets; afterwards only a bundle that the pinned one vouches for, link by
    /// link, replaces it.
    pub async fn trust_bundle(&self) -> Result<Arc<TrustBundle>, ClientError> {
        self.verifier.bundle(&self.transport).await
    }

    /// Makes a call with an already encoded request, for tools that prepare their requests. Follows leader hints and
    /// retries like every other call.
    pub async fn call_encoded<Q: BoundedMessage, R: BoundedMessage>(
        &self,
        method: Method<Q, R>,
        kind: CallKind,
        request: Bytes,
    ) -> Result<R, ClientError> {
        Ok(self.transport.call_encoded(method, kind, request).await?.answer)
    }

    /// Status of any node and its first shards. The client learns nodes and leaders from it.
    pub async fn status(&self) -> Result<v1::GetStatusResponse, ClientError> {
        let request = v1::GetStatusRequest::default();
        let status = self.transport.call(method::GET_STATUS, None, &request).await?;
        self.learn_status(&status);
        Ok(status)
    }

    /// Status of the node at `address` and of all its shards. Sent once, without retries: that a node is down is a
    /// result, too.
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

    /// The members of the cluster according to any node.
    pub async fn cluster_info(&self) -> Result<v1::GetClusterInfoResponse, ClientError> {
        let request = v1::GetClusterInfoRequest {};
        self.transport.call(method::GET_CLUSTER_INFO, None, &request).await
    }

    /// Version, limits and features of any node.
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
