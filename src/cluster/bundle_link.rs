//! Trust bundle links: proofs that the voters of one bundle endorse the next bundle, created before they are replaced.
//!
//! The links form a chain of trust that starts at the initial members. A node without a replica of `_system` follows
//! the chain to find the current voters, as clients do. It cannot rely on a peer's copy of the metadata, because a
//! quorum of these voters can stop the node permanently.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::bundle_link::follow_link;
use ledger_proof::system_entity::bundle_key;
use ledger_proof::{DecodeError, TrustBundle, VerifiedRead, VerifyError};
use ledger_proto::v1;
use ledger_proto::v1::ledger_client::LedgerClient;
use ledger_router::Directory;
use ledger_types::VaultRef;
use thiserror::Error;
use tonic::{Request, Status};
use tracing::{debug, warn};

use super::ClusterAccess;
use super::bootstrap::probe::introduce;
use crate::membership::record::Voter;
use crate::membership::{GenesisPromise, PeerState};
use crate::transport::channels::NodeChannel;

const PROOF_TIME_MAX: Duration = Duration::from_secs(5);
const BUNDLES_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between requests to the voters to confirm that this node was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before newer bundles are requested from peers again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Why a link cannot be created, or is invalid.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum BundleLinkError {
    #[error("trust bundle {sequence} or its predecessor does not exist")]
    NoBundle { sequence: u64 },
    /// A bundle or the link is malformed.
    #[error("malformed trust bundle or link: {0}")]
    Malformed(#[from] DecodeError),
    /// The link does not verify under the previous bundle.
    #[error(transparent)]
    Rejected(#[from] VerifyError),
    #[error("the link proves a trust bundle {sequence} that differs from the one in the metadata")]
    OtherBundle { sequence: u64 },
    #[error("proof request failed: {}", .0.message())]
    NoProof(#[from] Status),
    #[error("failed to open a connection: invalid node address")]
    NoListener,
}

/// Proves a stored bundle under a new signed checkpoint of this node, which must lead `_system`. The proof is requested
/// from the node's own listener, as a client would, so that there is only one signing path.
pub async fn prove_bundle(
    access: &ClusterAccess,
    listen_addr: SocketAddr,
    sequence: u64,
) -> Result<Vec<u8>, BundleLinkError> {
    let (listener, advertised) = (own_listener(listen_addr), &access.identity.advertise_addr);
    let channel = access.channels.channel_as(&listener.to_string(), advertised);
    let channel = channel.ok_or(BundleLinkError::NoListener)?;
    prove(channel, bundle_key(sequence)).await
}

/// Requests an entity of `_system` with a signed proof from a node. The caller must verify the signatures.
pub(super) async fn prove(channel: NodeChannel, key: String) -> Result<Vec<u8>, BundleLinkError> {
    let request = proof_request(key, PROOF_TIME_MAX);
    Ok(LedgerClient::new(channel).verified_get(request).await?.into_inner().package)
}

/// Builds the request for a proof of an entity of `_system`.
pub(crate) fn proof_request(key: String, time_max: Duration) -> Request<v1::VerifiedGetRequest> {
    let key = v1::verified_key::Key::Entity(key);
    let mut request = Request::new(v1::VerifiedGetRequest {
        namespace_id: Some(VaultRef::SYSTEM.namespace.into()),
        vault_id: Some(VaultRef::SYSTEM.vault.into()),
        keys: vec![v1::VerifiedKey { key: Some(key) }],
        consistency: v1::ReadConsistency::Linearizable.into(),
        ..v1::VerifiedGetRequest::default()
    });
    request.set_timeout(time_max);
    request
}

/// The address for connecting to this process's own listener: loopback if it listens on all interfaces.
fn own_listener(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

/// Tracks the current voters of `_system` for as long as the node runs.
pub async fn follow_voters(access: ClusterAccess, peers: Arc<PeerState>, genesis: GenesisPromise) {
    let mut revisions = access.directory.subscribe();
    let mut known: Option<TrustBundle> = None;
    loop {
        let directory = &access.directory.copy;
        if !directory.holds_all_vaults() && access.directory.is_removed(access.identity.node) {
            // The removal is only one peer's claim, and no peer contacts a node without replicas. Ask the voters: the
            // node stops if a quorum rejects it.
            let members = access.directory.members().into_iter().map(|one| one.address.clone());
            introduce(&peers, members.collect()).await;
            tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
            continue;
        }
        let newest = directory.trust_bundle().map_or(0, |bundle| bundle.sequence);
        let is_behind = known.as_ref().is_none_or(|known| known.sequence < newest);
        // The first bundle lists the initial members, which are already known from the genesis.
        if !directory.holds_all_vaults() && newest > 1 && is_behind {
            known = newest_bundle(&access, &genesis, known, newest).await;
            if let Some(voters) = known.as_ref().and_then(|known| voters(directory, known))
                && let Err(error) = peers.remember_voters(&voters)
            {
                warn!(%error, "failed to persist the voters of _system");
            }
            if known.as_ref().is_none_or(|known| known.sequence < newest) {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
        }
        if revisions.changed().await.is_err() {
            return;
        }
    }
}

/// Requests newer bundles from members until one proves sequence number `newest`. Returns the newest verified bundle,
/// or `known` if none is newer.
async fn newest_bundle(
    access: &ClusterAccess,
    genesis: &GenesisPromise,
    mut known: Option<TrustBundle>,
    newest: u64,
) -> Option<TrustBundle> {
    for member in access.directory.members() {
        if known.as_ref().is_some_and(|known| known.sequence >= newest) {
            break;
        }
        match follow_at(access, &member.address, genesis, known.clone()).await {
            // A member without a newer bundle may be stale or dishonest, so try the next one.
            Ok(newer) => known = newer.or(known),
            Err(error) => {
                debug!(node = member.id.0, %error, "failed to fetch newer trust bundles from peer")
            }
        }
    }
    known
}

/// Fetches and verifies the bundle chain from one node. Returns the newest bundle, or `None` if none is newer than
/// `known`.
pub(super) async fn follow_at(
    access: &ClusterAccess,
    address: &str,
    genesis: &GenesisPromise,
    known: Option<TrustBundle>,
) -> Result<Option<TrustBundle>, BundleLinkError> {
    let channel = access.channels.channel(address).ok_or(BundleLinkError::NoListener)?;
    let from_sequence = known.as_ref().map_or(0, |known| known.sequence);
    let mut request =
        Request::new(v1::GetTrustBundleRequest { from_sequence, ..Default::default() });
    request.set_timeout(BUNDLES_TIMEOUT);
    let response = LedgerClient::new(channel).get_trust_bundle(request).await?.into_inner();
    let mut newest = known;
    for bytes in &response.bundles {
        newest = Some(match &newest {
            Some(before) => follow_link(before, &VerifiedRead::decode(bytes)?)?,
            None => first_bundle(genesis, bytes)?,
        });
    }
    Ok(newest.filter(|newest| newest.sequence > from_sequence))
}

/// Decodes the first bundle, and checks that it has exactly the initial members' keys and requires a majority of them.
fn first_bundle(genesis: &GenesisPromise, bytes: &[u8]) -> Result<TrustBundle, BundleLinkError> {
    let bundle = TrustBundle::decode(bytes)?;
    let is_initial_member =
        |key: &[u8; 32]| genesis.initial_members().iter().any(|one| one.public_key == *key);
    let count = genesis.initial_members().len();
    let is_first = bundle.sequence == 1
        && bundle.voters.len() == count
        && bundle.voters.iter().all(|voter| is_initial_member(&voter.public_key))
        && bundle.required(count) > count / 2;
    if is_first { Ok(bundle) } else { Err(BundleLinkError::OtherBundle { sequence: 1 }) }
}

/// The bundle's voters with their store IDs. The store IDs need no verification: only signatures by the bundle's keys
/// count.
fn voters(directory: &Directory, bundle: &TrustBundle) -> Option<Vec<Voter>> {
    let voter = |voter: &ledger_proof::trust::BundleVoter| {
        let node = directory.node(voter.node)?;
        let (node, store, public_key) = (voter.node, node.store_id, voter.public_key);
        Some(Voter { node, store, public_key })
    };
    bundle.voters.iter().map(voter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_listener_uses_loopback_for_wildcard_address() {
        let reached = |listen: &str| {
            let listen = listen.parse().expect("an address");
            own_listener(listen).to_string()
        };
        assert_eq!(reached("0.0.0.0:7400"), "127.0.0.1:7400");
        assert_eq!(reached("[::]:7400"), "[::1]:7400");
        assert_eq!(reached("10.0.0.3:7400"), "10.0.0.3:7400");
    }
}
