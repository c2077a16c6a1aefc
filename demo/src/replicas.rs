//! Reads replicas directly from individual nodes, and compares them.
//!
//! Every request is marked as already forwarded, so a node either serves it from its local replica or rejects it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use ledger_client::Tip;
use ledger_proto::convert::ids;
use ledger_proto::v1;
use ledger_proto::v1::read_service_client::ReadServiceClient;
use ledger_types::VaultRef;
use ledger_types::limits::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX, RESPONSE_BYTES_MAX};
use thiserror::Error;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// The metadata key that marks a forwarded request.
const FORWARDED: &str = "ledger-forwarded";
/// The metadata key for the maximum response size.
const RESPONSE_BYTES: &str = "x-ledger-answer-bytes-max";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Request timeout. Without it, one lost response would block a comparison forever.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Marks each request as not forwardable, and allows a large response.
#[derive(Clone, Copy, Debug)]
pub struct LocalOnlyInterceptor;

impl Interceptor for LocalOnlyInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
        request.metadata_mut().insert(RESPONSE_BYTES, MetadataValue::from(RESPONSE_BYTES_MAX));
        Ok(request)
    }
}

/// A channel whose requests are served only by the connected node.
pub type LocalChannel = InterceptedService<Channel, LocalOnlyInterceptor>;

/// Error from reading or comparing replicas.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum ReplicaError {
    #[error("invalid address {0}")]
    Address(String),
    /// A node returned an error.
    #[error("{address}: {status}")]
    Rejected { address: String, status: Box<Status> },
    #[error("{address}: response field {field} is missing or malformed")]
    Malformed { address: String, field: &'static str },
    /// Two nodes have different blocks or states at the same height.
    #[error("DIVERGED: {0}")]
    Diverged(String),
    #[error("replicas did not converge within {waited:?}: {difference}")]
    NotConverged { waited: Duration, difference: String },
}

/// A client for the local replicas of one node.
#[derive(Clone, Debug)]
pub struct Replica {
    address: String,
    channel: LocalChannel,
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Replica {
    /// Creates a client for the node at `address` (host:port). It connects lazily.
    pub fn at(address: &str) -> Result<Replica, ReplicaError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|_| ReplicaError::Address(address.to_owned()))?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(RESPONSE_TIMEOUT);
        let channel = InterceptedService::new(endpoint.connect_lazy(), LocalOnlyInterceptor);
        Ok(Replica { address: address.to_owned(), channel })
    }

    /// The channel, for other services of the node.
    pub fn channel(&self) -> LocalChannel {
        self.channel.clone()
    }

    fn reads(&self) -> ReadServiceClient<LocalChannel> {
        let bytes_max = 2 * PAGE_BYTES_MAX;
        ReadServiceClient::new(self.channel.clone()).max_decoding_message_size(bytes_max)
    }

    fn rejected(&self, status: Status) -> ReplicaError {
        ReplicaError::Rejected { address: self.address.clone(), status: Box::new(status) }
    }

    fn malformed(&self, field: &'static str) -> ReplicaError {
        ReplicaError::Malformed { address: self.address.clone(), field }
    }

    /// The newest block that this node has applied.
    pub async fn tip(&self, vault: VaultRef) -> Result<Tip, ReplicaError> {
        let request = v1::GetTipRequest {
            namespace_id: Some(vault.namespace.into()),
            vault_id: Some(vault.vault.into()),
        };
        let reply = self.reads().get_tip(request).await;
        let tip = reply.map_err(|status| self.rejected(status))?.into_inner();
        let digest = |field, hash: Option<v1::Hash>| {
            let digest = hash.and_then(|hash| ids::digest(field, Some(&hash)).ok());
            digest.ok_or_else(|| self.malformed(field))
        };
        Ok(Tip {
            height: tip.height,
            block_hash: digest("block_hash", tip.block_hash)?,
            state_root: digest("state_root", tip.state_root)?,
        })
    }

    /// Every entity whose key begins with `prefix`, from this node's replica.
    pub async fn entities(
        &self,
        vault: VaultRef,
        prefix: &str,
    ) -> Result<Vec<v1::Entity>, ReplicaError> {
        let mut request = v1::ListEntitiesRequest {
            namespace_id: Some(vault.namespace.into()),
            vault_id: Some(vault.vault.into()),
            key_prefix: prefix.to_owned(),
            limit: PAGE_ITEMS_MAX as u32,
            consistency: v1::ReadConsistency::Eventual.into(),
            ..v1::ListEntitiesRequest::default()
        };
        let mut entities = Vec::new();
        loop {
            let reply = self.reads().list_entities(request.clone()).await;
            let page = reply.map_err(|status| self.rejected(status))?.into_inner();
            entities.extend(page.entities);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return Ok(entities);
            }
        }
    }

    /// Every relationship of the vault, from this node's replica.
    pub async fn relationships(
        &self,
        vault: VaultRef,
    ) -> Result<Vec<v1::Relationship>, ReplicaError> {
        let mut request = v1::ListRelationshipsRequest {
            namespace_id: Some(vault.namespace.into()),
            vault_id: Some(vault.vault.into()),
            limit: PAGE_ITEMS_MAX as u32,
            consistency: v1::ReadConsistency::Eventual.into(),
            ..v1::ListRelationshipsRequest::default()
        };
        let mut relationships = Vec::new();
        loop {
            let reply = self.reads().list_relationships(request.clone()).await;
            let page = reply.map_err(|status| self.rejected(status))?.into_inner();
            relationships.extend(page.relationships);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return Ok(relationships);
            }
        }
    }
}

/// Waits until all nodes have the same latest block of each vault, and returns those blocks. Fails immediately if two
/// nodes have different blocks at the same height. There must be no concurrent writes.
pub async fn wait_converged(
    replicas: &[Replica],
    vaults: &[VaultRef],
    within: Duration,
) -> Result<BTreeMap<VaultRef, Tip>, ReplicaError> {
    let begun = Instant::now();
    let mut tips = BTreeMap::new();
    for &vault in vaults {
        loop {
            let difference = match compare(replicas, vault).await {
                Ok(Ok(tip)) => {
                    tips.insert(vault, tip);
                    break;
                }
                Ok(Err(difference)) => difference,
                Err(error @ ReplicaError::Diverged(_)) => return Err(error),
                Err(error) => error.to_string(),
            };
            let waited = begun.elapsed();
            if waited >= within {
                return Err(ReplicaError::NotConverged { waited, difference });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(tips)
}

/// Returns the latest block if all nodes agree on it, or a description of the lag.
async fn compare(
    replicas: &[Replica],
    vault: VaultRef,
) -> Result<Result<Tip, String>, ReplicaError> {
    let (first, rest) = replicas.split_first().expect("at least one node");
    let expected = first.tip(vault).await?;
    for replica in rest {
        let found = replica.tip(vault).await?;
        if found.height != expected.height {
            let heights = format!("{} at {first}, {} at {replica}", expected.height, found.height);
            return Ok(Err(format!("vault {vault} has height {heights}")));
        }
        if found != expected {
            let both = format!("{expected:?} at {first}, {found:?} at {replica}");
            return Err(ReplicaError::Diverged(format!("vault {vault} has {both}")));
        }
    }
    Ok(Ok(expected))
}
