//! Verifies metadata values against the signatures of a quorum of `_system`.
//!
//! A node without a replica of `_system` gets its metadata from a single peer, which is not enough for an irreversible
//! action. It therefore requests a signed proof first. After a quorum recovery, no chain of signatures leads to the new
//! voters. In that case a majority of the members must return the same value, and no initial member may contradict it.

use std::time::Duration;

use ledger_meta::controllers::quorum::is_majority;
use ledger_proof::bundle_link::system_entity;
use ledger_proof::{TrustBundle, VerifiedRead};
use ledger_proto::v1;
use ledger_proto::v1::read_service_client::ReadServiceClient;
use ledger_types::{ShardId, VaultRef};
use tokio::task::JoinSet;
use tonic::{Request, Status};
use tracing::debug;

use super::bundle_link::{BundleLinkError, follow_at, prove};
use super::majority::majority_agrees;
use super::{ClusterAccess, ConfirmedEntities};
use crate::membership::GenesisPromise;

/// Maximum number of members that are queried.
const MEMBERS_REQUESTED_MAX: usize = 15;
/// Timeout for an unsigned read.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

impl ClusterAccess {
    /// True if this cached value is or was in `_system`. A cache that follows the local replica is trusted; otherwise
    /// the value is confirmed with the voters.
    pub async fn confirms(&self, key: &str, value: &[u8]) -> bool {
        self.directory.copy.holds_all_vaults() || self.had(key, value).await
    }

    /// True if this value is or was in `_system`: the local replica has it, or a quorum has signed it. Each remote
    /// check costs the voters a signature.
    pub async fn had(&self, key: &str, value: &[u8]) -> bool {
        if self.shards.is_readable(ShardId::SYSTEM)
            && let Ok(Some(entity)) = self.reader.entity(VaultRef::SYSTEM, key)
            && entity.value == value
        {
            return true;
        }
        // Check the cache before taking the lock, so that a confirmed value does not wait for another confirmation.
        if self.confirmed.knows(key, value) {
            return true;
        }
        let ConfirmedEntities { genesis, voters, .. } = &*self.confirmed;
        let mut voters = voters.lock().await;
        if self.confirmed.knows(key, value) {
            return true;
        }
        let addresses = addresses(self);
        let mut responses = JoinSet::new();
        for address in addresses.iter().cloned() {
            let (access, genesis, known) = (self.clone(), genesis.clone(), voters.clone());
            let (key, value) = (key.to_owned(), value.to_vec());
            responses.spawn(PeerProof::of(access, genesis, address, key, value, known));
        }
        let is_confirmed = match decided(responses, addresses.len(), &mut voters).await {
            Proved::Value => true,
            // A signed proof outweighs any number of unsigned responses.
            Proved::Other => false,
            Proved::Nothing => {
                !initial_member_disagrees(self, genesis, key, value).await
                    && majority_reads_value(self, addresses, key, value).await
            }
        };
        if is_confirmed {
            self.confirmed.remember(key, value);
        }
        is_confirmed
    }
}

/// What a quorum's signatures prove about the value of an entity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Proved {
    Value,
    /// The entity has a different value, or does not exist.
    Other,
    /// No valid proof was received.
    Nothing,
}

/// One node's verified response.
struct PeerProof {
    proved: Proved,
    /// The newest trust bundle that is known after this response.
    voters: Option<TrustBundle>,
}

impl PeerProof {
    async fn of(
        access: ClusterAccess,
        genesis: GenesisPromise,
        address: String,
        key: String,
        value: Vec<u8>,
        mut voters: Option<TrustBundle>,
    ) -> PeerProof {
        let found = signed_value(&access, &genesis, &address, &key, &mut voters).await;
        let proved = match found {
            Ok(found) if found.as_ref() == Some(&value) => Proved::Value,
            Ok(_) => {
                debug!(address, key, "signed metadata differs from the cached value");
                Proved::Other
            }
            Err(error) => {
                debug!(address, key, %error, "failed to get signed metadata from peer");
                Proved::Nothing
            }
        };
        PeerProof { proved, voters }
    }
}

/// Returns as soon as one node proves the value, or a majority of `count` nodes proves a different one. Waiting for a
/// node that is down would delay new vaults by seconds.
async fn decided(
    mut responses: JoinSet<PeerProof>,
    count: usize,
    voters: &mut Option<TrustBundle>,
) -> Proved {
    let sequence = |voters: &Option<TrustBundle>| voters.as_ref().map_or(0, |one| one.sequence);
    let mut others = 0;
    while let Some(response) = responses.join_next().await {
        let Ok(response) = response else { continue };
        if sequence(&response.voters) > sequence(voters) {
            *voters = response.voters;
        }
        match response.proved {
            Proved::Value => return Proved::Value,
            Proved::Other => others += 1,
            Proved::Nothing => {}
        }
        if is_majority(others, count) {
            break;
        }
    }
    if others > 0 { Proved::Other } else { Proved::Nothing }
}

/// Fetches an entity through one node, and verifies the quorum's signatures on it.
async fn signed_value(
    access: &ClusterAccess,
    genesis: &GenesisPromise,
    address: &str,
    key: &str,
    voters: &mut Option<TrustBundle>,
) -> Result<Option<Vec<u8>>, BundleLinkError> {
    let newer = follow_at(access, address, genesis, voters.clone()).await?;
    *voters = newer.or(voters.take());
    let Some(bundle) = voters else { return Err(BundleLinkError::NoBundle { sequence: 1 }) };
    let channel = access.channels.channel(address).ok_or(BundleLinkError::NoListener)?;
    let response = prove(channel, key.to_owned()).await?;
    Ok(system_entity(bundle, key, &VerifiedRead::decode(&response)?)?)
}

/// The addresses of some other members, first those with a replica of `_system`.
fn addresses(access: &ClusterAccess) -> Vec<String> {
    let system = access.directory.copy.shard(ShardId::SYSTEM);
    let has_replica =
        |node| system.as_ref().is_some_and(|system| system.replica_on(node).is_some());
    let mut members = access.directory.members();
    members.retain(|member| member.id != access.identity.node);
    members.sort_by_key(|member| !has_replica(member.id));
    members.iter().take(MEMBERS_REQUESTED_MAX).map(|member| member.address.clone()).collect()
}

/// True if a majority of these nodes returns this value from `_system`.
async fn majority_reads_value(
    access: &ClusterAccess,
    addresses: Vec<String>,
    key: &str,
    value: &[u8],
) -> bool {
    let (mut responses, count) = (JoinSet::new(), addresses.len());
    for address in addresses {
        let (access, key, value) = (access.clone(), key.to_owned(), value.to_vec());
        responses.spawn(async move {
            let found = read(&access, &address, key).await;
            found.is_ok_and(|found| found == Some(value))
        });
    }
    majority_agrees(responses, count).await
}

/// True if an initial member returns a different value. Forged metadata may list forged members that agree with it.
async fn initial_member_disagrees(
    access: &ClusterAccess,
    genesis: &GenesisPromise,
    key: &str,
    value: &[u8],
) -> bool {
    let mut responses = JoinSet::new();
    for initial_member in genesis.initial_members() {
        if initial_member.store != access.identity.store {
            let (access, address, key) =
                (access.clone(), initial_member.address.clone(), key.to_owned());
            responses.spawn(async move { read(&access, &address, key).await });
        }
    }
    while let Some(response) = responses.join_next().await {
        if matches!(response, Ok(Ok(found)) if found.as_deref() != Some(value)) {
            return true;
        }
    }
    false
}

/// Reads an entity of `_system` from one node, without a proof.
async fn read(
    access: &ClusterAccess,
    address: &str,
    key: String,
) -> Result<Option<Vec<u8>>, Status> {
    let mut request = Request::new(v1::ReadRequest {
        namespace_id: Some(VaultRef::SYSTEM.namespace.into()),
        vault_id: Some(VaultRef::SYSTEM.vault.into()),
        key,
        consistency: v1::ReadConsistency::Eventual.into(),
    });
    request.set_timeout(READ_TIMEOUT);
    let channel = access.channels.channel(address);
    let channel = channel.ok_or_else(|| Status::unavailable("invalid peer address"))?;
    Ok(ReadServiceClient::new(channel).read(request).await?.into_inner().value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The decision for these responses. `None` stands for a node that never responds.
    async fn decided_by(given: &[Option<Proved>]) -> Proved {
        let mut responses = JoinSet::new();
        for proved in given.iter().copied() {
            responses.spawn(async move {
                match proved {
                    Some(proved) => PeerProof { proved, voters: None },
                    None => std::future::pending().await,
                }
            });
        }
        decided(responses, given.len(), &mut None).await
    }

    #[tokio::test]
    async fn decision_does_not_wait_for_unresponsive_nodes() {
        use Proved::{Nothing, Other, Value};
        assert_eq!(decided_by(&[None, None, Some(Nothing), Some(Value)]).await, Value);
        assert_eq!(decided_by(&[None, Some(Other), Some(Other)]).await, Other);
        // A stale node does not outvote a current one.
        assert_eq!(decided_by(&[Some(Other), Some(Nothing), Some(Value)]).await, Value);
        assert_eq!(decided_by(&[Some(Other), Some(Nothing), Some(Nothing)]).await, Other);
        assert_eq!(decided_by(&[Some(Nothing), Some(Nothing)]).await, Nothing);
        assert_eq!(decided_by(&[]).await, Nothing);
    }
}
