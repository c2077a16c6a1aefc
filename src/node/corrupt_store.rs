//! Replaces a corrupt store once its shards have a healthy quorum without it (decision 0075).
//!
//! The store is discarded only at startup, before it is opened, so that one path also covers a store that cannot be
//! opened or that crashes the process. A running node merely exits when the check succeeds, and its supervisor restarts
//! it. Both checks use only the configuration and the store's ID, so that they agree and cause no restart loop.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use ledger_meta::store_replacement::{
    QuorumReport, ReplacementBlocker, ShardQuorum, check_quorums,
};
use ledger_proto::internal::store_replacement_client::StoreReplacementClient;
use ledger_proto::internal::{self, CheckQuorumsRequest};
use ledger_shard::Store;
use ledger_types::{Backoff, NodeId, ShardId, StoreId};
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, warn};

use super::{NodeError, peer_source};
use crate::cluster::bootstrap::PeerSource;
use crate::cluster::bootstrap::probe::resolve;
use crate::config::Config;
use crate::membership::MESSAGE_BYTES_MAX;
use crate::membership::proof::{JoinSecret, Purpose, Statement, draw_challenge};
use crate::transport::channels::endpoint;

/// How often a running node looks at its corruption marker.
const MARKER_POLL_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// Number of retries at startup before the node continues with its corrupt store.
const STARTUP_RETRIES: u32 = 4;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of addresses that a check requests reports from at once.
const ADDRESSES_MAX: usize = 1024;

/// Discards the store if it is marked as corrupt and no shard needs it. The store must be closed.
pub(super) async fn discard_if_replaceable(config: &Config) -> Result<(), NodeError> {
    let failed = |source| NodeError::Store { path: config.data_dir.clone(), source };
    let Some(store) = Store::find_corrupt(&config.data_dir).map_err(failed)? else { return Ok(()) };
    let check = QuorumCheck::new(config, store)?;
    let mut checked = check.run().await;
    for retry in 0..STARTUP_RETRIES {
        if checked.is_err() {
            sleep(CHECK_BACKOFF.delay(retry)).await;
            checked = check.run().await;
        }
    }
    match checked {
        Ok(()) => {
            warn!(%store, "discarding corrupt store; rejoining as a new node");
            Store::discard_corrupt(&config.data_dir, store).map_err(failed)
        }
        Err(blocker) => {
            log_blocker(blocker);
            Ok(())
        }
    }
}

/// Waits until the open store is corrupt and no shard needs it, and returns the error with which the node exits.
pub(super) async fn wait_until_replaceable(config: &Config, store: &Store) -> NodeError {
    while store.corruption().is_none() {
        sleep(MARKER_POLL_INTERVAL).await;
    }
    let (mut backoff, mut logged) = (CHECK_BACKOFF, None);
    loop {
        // The join secret is read for every check, as a restart would.
        match QuorumCheck::new(config, store.id()) {
            Ok(check) => match check.run().await {
                Ok(()) => return NodeError::ReplacementDue,
                Err(blocker) if logged.replace(blocker) != Some(blocker) => log_blocker(blocker),
                Err(_) => {}
            },
            Err(error) => {
                error!(%error, "failed to check whether the corrupt store is replaceable")
            }
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Adds advice to the error of a node whose store is marked as corrupt.
pub(super) fn with_advice(error: NodeError, data_dir: &Path) -> NodeError {
    match (error, Store::find_corrupt(data_dir)) {
        (NodeError::ReplacementDue, _) => NodeError::ReplacementDue,
        (error, Ok(Some(_))) => NodeError::CorruptStore(Box::new(error)),
        (error, _) => error,
    }
}

fn log_blocker(blocker: ReplacementBlocker) {
    error!(%blocker, "cannot replace corrupt store yet; see docs/operations/vault-repair.md");
}

/// Requests quorum reports about one store from its peers.
#[derive(Clone)]
struct QuorumCheck {
    store: StoreId,
    peers: PeerSource,
    secret: Option<JoinSecret>,
}

impl QuorumCheck {
    fn new(config: &Config, store: StoreId) -> Result<QuorumCheck, NodeError> {
        let secret = config.join_secret_file.as_deref().map(JoinSecret::read).transpose()?;
        Ok(QuorumCheck { store, peers: peer_source(config), secret })
    }

    /// Queries the configured peers, and then the other voters that they name.
    async fn run(&self) -> Result<(), ReplacementBlocker> {
        let seeds: BTreeSet<String> = match &self.peers {
            PeerSource::Listed(addresses) => addresses.iter().cloned().collect(),
            PeerSource::Service(service) => resolve(service).await.into_iter().collect(),
        };
        let mut reports = self.request_all(&seeds).await;
        let named = reports.iter().flat_map(|report| &report.addresses);
        let others = named.filter(|address| !seeds.contains(*address)).cloned().collect();
        reports.extend(self.request_all(&others).await);
        check_quorums(&reports.into_iter().map(from_wire).collect::<Vec<_>>())
    }

    async fn request_all(&self, addresses: &BTreeSet<String>) -> Vec<internal::QuorumReport> {
        let mut requests = JoinSet::new();
        for address in addresses.iter().take(ADDRESSES_MAX) {
            let (check, address) = (self.clone(), address.clone());
            requests.spawn(
                async move { timeout(REQUEST_TIMEOUT, check.request(&address)).await.ok()? },
            );
        }
        requests.join_all().await.into_iter().flatten().collect()
    }

    /// The report of the node at an address; `None` unless it is fresh and authenticated by the join secret.
    async fn request(&self, address: &str) -> Option<internal::QuorumReport> {
        let challenge = draw_challenge();
        let statement = |purpose| Statement::new(purpose, self.store, &challenge);
        let mac = self.secret.as_ref().map(|secret| secret.mac(&statement(Purpose::CheckQuorums)));
        let request = CheckQuorumsRequest {
            store_id: self.store.0.to_vec(),
            challenge: challenge.clone(),
            mac: mac.unwrap_or_default(),
        };
        let mut client = StoreReplacementClient::new(endpoint(address)?.connect_lazy())
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let response = client.check_quorums(request).await;
        let response =
            response.inspect_err(|status| debug!(address, %status, "quorum check failed"));
        let response = response.ok()?.into_inner();
        let statement = statement(Purpose::QuorumReport).with(&response.report);
        if self.secret.as_ref().is_some_and(|secret| !secret.accepts(&statement, &response.mac)) {
            warn!(address, "ignoring quorum report that failed join secret authentication");
            return None;
        }
        internal::QuorumReport::decode(response.report.as_slice()).ok()
    }
}

fn from_wire(report: internal::QuorumReport) -> QuorumReport {
    let voter_set = |set: internal::VoterSet| set.nodes.into_iter().map(NodeId).collect();
    let shards = report.shards.into_iter().map(|shard| ShardQuorum {
        shard: ShardId(shard.shard),
        voter_sets: shard.voter_sets.into_iter().map(voter_set).collect(),
        is_healthy_voter: shard.is_healthy_voter,
    });
    let (node, signers_min) = (NodeId(report.node), report.signers_min);
    QuorumReport { node, shards: shards.collect(), signers_min }
}

#[cfg(test)]
mod tests {
    use ledger_proto::internal::CheckQuorumsResponse;
    use ledger_proto::internal::store_replacement_server::{
        StoreReplacement, StoreReplacementServer,
    };
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::{Request, Response, Status};

    use super::*;

    const STORE: StoreId = StoreId([1; 16]);
    const SECRET: &str = "the secret of this cluster";

    /// Makes the MAC of a response from the request and the encoded report.
    type Authenticate = fn(&CheckQuorumsRequest, &[u8]) -> Vec<u8>;

    /// A host at a peer's address that claims to be a healthy quorum by itself.
    struct Host(Authenticate);

    #[tonic::async_trait]
    impl StoreReplacement for Host {
        async fn check_quorums(
            &self,
            request: Request<CheckQuorumsRequest>,
        ) -> Result<Response<CheckQuorumsResponse>, Status> {
            let voter_sets = vec![internal::VoterSet { nodes: vec![2] }];
            let system = internal::ShardQuorum { shard: 0, voter_sets, is_healthy_voter: true };
            let report =
                internal::QuorumReport { node: 2, shards: vec![system], ..Default::default() };
            let report = report.encode_to_vec();
            let mac = (self.0)(request.get_ref(), &report);
            Ok(Response::new(CheckQuorumsResponse { report, mac }))
        }
    }

    fn mac(secret: &str, store: StoreId, challenge: &[u8], report: &[u8]) -> Vec<u8> {
        let statement = Statement::new(Purpose::QuorumReport, store, challenge).with(report);
        JoinSecret::parse(secret.as_bytes()).unwrap().mac(&statement)
    }

    async fn check(authenticate: Authenticate) -> Result<(), ReplacementBlocker> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peers = PeerSource::Listed(vec![listener.local_addr().unwrap().to_string()]);
        let service = StoreReplacementServer::new(Host(authenticate));
        let server = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        let secret = JoinSecret::parse(SECRET.as_bytes());
        QuorumCheck { store: STORE, peers, secret }.run().await
    }

    #[tokio::test]
    async fn quorum_check_ignores_report_with_wrong_mac() {
        let valid = check(|request, report| mac(SECRET, STORE, &request.challenge, report));
        assert_eq!(valid.await, Ok(()));
        let forgeries: [(&str, Authenticate); 6] = [
            ("no MAC", |_, _| Vec::new()),
            ("reflected MAC", |request, _| request.mac.clone()),
            ("other secret", |request, report| {
                mac("the secret of another cluster", STORE, &request.challenge, report)
            }),
            ("other store", |request, report| {
                mac(SECRET, StoreId([2; 16]), &request.challenge, report)
            }),
            ("replayed response", |_, report| mac(SECRET, STORE, &draw_challenge(), report)),
            ("modified report", |request, _| mac(SECRET, STORE, &request.challenge, &[])),
        ];
        for (name, forge) in forgeries {
            assert_eq!(check(forge).await, Err(ReplacementBlocker::NoReports), "{name}");
        }
    }
}
