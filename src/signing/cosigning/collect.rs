//! The requester's side: collects cosignatures from the other voters of a shard.
//!
//! Every cosignature is verified before it counts towards the threshold, and each key counts once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::trust::{self, TimeRule, VoterSet};
use ledger_proof::{
    Checkpoint, KnownSigner, NoteSignature, SignedNote, TrustBundle, cosigner_name,
};
use ledger_proto::convert::cosigning::{CosignInput, cosigned};
use ledger_proto::internal::CosignRejectionReason as Reason;
use ledger_proto::internal::cosign_response::Reply;
use ledger_proto::internal::cosigners_client::CosignersClient;
use ledger_router::Directory;
use ledger_types::{NodeId, ShardId};
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Request;
use tracing::{debug, error, warn};

use crate::cluster::ClusterAccess;
use crate::error::Failure;
use crate::signing::SigningServices;
use crate::signing::signer::LogHead;
use crate::transport::channels::NodeChannel;

/// Timeout for collecting enough cosignatures.
const COLLECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_200);
/// Remaining timeout for the other voters once one reports later blocks. A prompt retry with those blocks is more
/// likely to succeed.
const OUTDATED_TIMEOUT: Duration = Duration::from_millis(50);
/// Retry delay for a voter that was lagging or unreachable.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Too few voters cosigned in time.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Error)]
#[error("only {counted} of {required} required voters cosigned in time")]
pub struct Shortage {
    /// Number of voters that cosigned, in the set that came closest to its threshold.
    pub counted: usize,
    /// Number of cosignatures required from the voter set that came closest to its threshold.
    pub required: usize,
    /// Number of voters whose log contradicts the local one.
    pub contradicting: usize,
    /// Number of voters that already had later blocks.
    pub outdated: usize,
}

impl From<Shortage> for Failure {
    fn from(shortage: Shortage) -> Failure {
        let Shortage { counted, required, outdated, .. } = shortage;
        Failure::NotCosigned { counted, required, is_outdated: outdated > 0 }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Voter {
    node: NodeId,
    known: trust::Voter,
    signer: KnownSigner,
}

/// The voters of a shard and their signature threshold.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voters {
    bundle: Arc<TrustBundle>,
    /// The new voter set, and during a membership change also the old one.
    sets: Vec<Vec<Voter>>,
}

impl Voters {
    /// The voters of a shard according to the cluster metadata; `None` if they are not known yet.
    pub fn for_shard(directory: &Directory, shard: ShardId) -> Option<Voters> {
        let bundle = directory.trust_bundle()?;
        let entity = directory.shard(shard)?;
        let voter = |node: NodeId| {
            let entity = directory.node(node)?;
            let public_key = entity.public_key;
            let known = trust::Voter { name: entity.name.clone(), public_key };
            let name = cosigner_name(&bundle.domain, &entity.name);
            Some(Voter { node, known, signer: KnownSigner { name, public_key } })
        };
        let sets = entity.voter_sets().into_iter();
        let sets = sets.map(|nodes| nodes.into_iter().map(voter).collect());
        let sets = sets.collect::<Option<Vec<Vec<Voter>>>>()?;
        Some(Voters { bundle, sets })
    }

    /// For each voter set, returns how far these keys fall short of the signature threshold; `None` if they meet it.
    fn shortages(&self, keys: &BTreeSet<[u8; 32]>) -> Vec<Option<Shortage>> {
        let shortage = |set: &Vec<Voter>| {
            let own: BTreeSet<_> = set.iter().map(|voter| voter.signer.public_key).collect();
            let (counted, required) =
                (own.intersection(keys).count(), self.bundle.required(own.len()));
            (counted < required).then_some(Shortage { counted, required, ..Shortage::default() })
        };
        self.sets.iter().filter(|set| !set.is_empty()).map(shortage).collect()
    }

    /// Whether every set has reached its threshold: a checkpoint that counts only for some of the sets does not link
    /// one trust bundle to the next.
    fn is_enough_for_all(&self, keys: &BTreeSet<[u8; 32]>) -> bool {
        let shortages = self.shortages(keys);
        !shortages.is_empty() && shortages.iter().all(Option::is_none)
    }

    /// Whether some set has reached its threshold, which is what clients require.
    fn is_enough_for_one(&self, keys: &BTreeSet<[u8; 32]>) -> Result<(), Shortage> {
        let shortages = self.shortages(keys);
        if shortages.iter().any(Option::is_none) {
            return Ok(());
        }
        let missing = |shortage: &Shortage| shortage.required - shortage.counted;
        let closest = shortages.into_iter().flatten().min_by_key(missing);
        Err(closest.unwrap_or(Shortage { counted: 0, required: 1, ..Shortage::default() }))
    }

    /// True if a checkpoint meets the signature threshold of any voter set, regardless of the cosignatures' timestamps.
    pub fn count(&self, note: &SignedNote) -> bool {
        let sets = self
            .sets
            .iter()
            .map(|set| VoterSet { voters: set.iter().map(|voter| voter.known.clone()).collect() });
        let sets: Vec<VoterSet> = sets.collect();
        self.bundle.count(note, &sets, TimeRule::Any).is_ok()
    }

    /// The other voters, without duplicates.
    fn others(&self, own: NodeId) -> Vec<Voter> {
        let mut others: Vec<Voter> = Vec::new();
        for voter in self.sets.iter().flatten() {
            if voter.node != own && !others.iter().any(|other| other.node == voter.node) {
                others.push(voter.clone());
            }
        }
        others
    }
}

/// Collects cosignatures of a log head that this node also signs, until every voter set has reached its
/// threshold. After the timeout, one set is enough. Returns the verified signature lines.
pub async fn collect(
    services: &SigningServices,
    voters: &Voters,
    shard: ShardId,
    state: LogHead,
) -> Result<Vec<NoteSignature>, Shortage> {
    let access = &services.access;
    let checkpoint = Arc::new(state.checkpoint(&access.identity.domain));
    let mut keys = BTreeSet::from([services.signer.public_key()]);
    let (mut lines, mut contradicting, mut outdated) = (Vec::new(), 0, 0);
    let mut requested = JoinSet::new();
    if !voters.is_enough_for_all(&keys) {
        for voter in voters.others(access.identity.node) {
            let Some(channel) = access.channel_to(voter.node) else { continue };
            let cosign = request(access, shard, state);
            requested.spawn(query(channel, voter, cosign, checkpoint.clone()));
        }
    }
    let mut give_up_at = Instant::now() + COLLECT_TIMEOUT;
    while !voters.is_enough_for_all(&keys) {
        let Ok(Some(response)) = timeout_at(give_up_at, requested.join_next()).await else { break };
        match response.expect("a cosign request task neither panics nor is aborted") {
            VoterResponse::Line { line, public_key } => {
                keys.insert(public_key);
                lines.push(line);
            }
            VoterResponse::Contradiction => {
                services.signer.count_divergence();
                contradicting += 1;
            }
            VoterResponse::Outdated => {
                outdated += 1;
                give_up_at = give_up_at.min(Instant::now() + OUTDATED_TIMEOUT);
            }
            VoterResponse::Nothing => {}
        }
    }
    let enough = voters.is_enough_for_one(&keys);
    enough.map_err(|shortage| Shortage { contradicting, outdated, ..shortage })?;
    Ok(lines)
}

fn request(access: &ClusterAccess, shard: ShardId, state: LogHead) -> CosignInput {
    let LogHead { vault, log_epoch, size, root } = state;
    let (cluster, store) = (access.identity.cluster, access.identity.store);
    CosignInput { cluster, store, shard, vault, log_epoch, size, root }
}

/// The result of a cosign request to one voter.
enum VoterResponse {
    Line {
        line: NoteSignature,
        public_key: [u8; 32],
    },
    /// The voter's log has a different history.
    Contradiction,
    /// The voter had a later block before its ReadIndex round began.
    Outdated,
    Nothing,
}

/// Requests one voter's cosignature, and retries if the voter is unreachable or lagging.
async fn query(
    channel: NodeChannel,
    voter: Voter,
    cosign: CosignInput,
    checkpoint: Arc<Checkpoint>,
) -> VoterResponse {
    let mut client = CosignersClient::new(channel);
    let give_up_at = Instant::now() + RESPONSE_TIMEOUT;
    let node = &voter.signer.name;
    loop {
        let remaining = give_up_at.saturating_duration_since(Instant::now());
        let mut request = Request::new(cosign.into());
        request.set_timeout(remaining);
        let reply = match timeout(remaining, client.cosign(request)).await {
            Err(_) => return VoterResponse::Nothing,
            Ok(Ok(response)) => response.into_inner().reply,
            Ok(Err(status)) => {
                debug!(node, %status, "failed to request cosignature");
                None
            }
        };
        match reply {
            Some(Reply::Cosigned(wire)) => {
                let cosigned = cosigned(&wire).ok();
                let line = cosigned.and_then(|(time, signature)| {
                    voter.signer.cosignature_line(&checkpoint, time, &signature)
                });
                let Some(line) = line else {
                    warn!(node_id = node, "voter returned an invalid cosignature");
                    return VoterResponse::Nothing;
                };
                return VoterResponse::Line { line, public_key: voter.signer.public_key };
            }
            Some(Reply::Rejection(rejection)) => match rejection.reason() {
                Reason::Contradiction => {
                    let (origin, size) = (&checkpoint.origin, checkpoint.size);
                    error!(node_id = node, %origin, size, detail = rejection.detail,
                        "voter rejected cosign request: its vault history diverges");
                    return VoterResponse::Contradiction;
                }
                Reason::Behind => {}
                Reason::Outdated => return VoterResponse::Outdated,
                reason => {
                    debug!(
                        node,
                        ?reason,
                        detail = rejection.detail,
                        "voter rejected cosign request"
                    );
                    return VoterResponse::Nothing;
                }
            },
            None => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::Threshold;
    use ledger_proof::system_entity::{
        ShardEntity, ShardReplica, SystemEntity as _, bundle_key, node_key, shard_key,
    };
    use ledger_router::{EntityChange, VaultScope};
    use ledger_types::ReplicaId;

    use super::*;
    use crate::cluster::test_entities::{node_entity, trust_bundle};

    const SHARD: ShardId = ShardId(4);

    /// Nodes 1 to 5; a shard whose old voters are 1, 2, 3 and whose new ones are `new`.
    fn voters(threshold: Threshold, new: [u64; 3]) -> Voters {
        let change = |key, value| EntityChange { key, value: Some(value) };
        let bundle = TrustBundle { threshold, ..trust_bundle(1, 0) };
        let mut changes = vec![change(bundle_key(1), bundle.encode())];
        for node in (1..=5).map(node_entity) {
            changes.push(change(node_key(node.id), node.encode()));
        }
        let mut nodes = vec![1, 2, 3];
        nodes.extend(new.iter().filter(|node| **node > 3));
        let replica = |node: u64| ShardReplica {
            in_old_set: new != [1, 2, 3] && node <= 3,
            in_new_set: new.contains(&node),
            ..ShardReplica::bootstrapping(NodeId(node), ReplicaId(1000 + node))
        };
        let replicas = nodes.into_iter().map(replica).collect();
        let shard = ShardEntity { id: SHARD, epoch: 1, replicas };
        changes.push(change(shard_key(SHARD), shard.encode()));
        let directory = Directory::new(VaultScope::All);
        assert_eq!(directory.replace(1, &changes), Ok(true));
        Voters::for_shard(&directory, SHARD).expect("all are known")
    }

    fn keys(nodes: &[u8]) -> BTreeSet<[u8; 32]> {
        nodes.iter().map(|node| [*node; 32]).collect()
    }

    #[test]
    fn threshold_defaults_to_majority() {
        let voters = voters(Threshold::Majority, [1, 2, 3]);
        let shortage = |nodes: &[u8]| voters.is_enough_for_one(&keys(nodes));
        assert_eq!(shortage(&[]), Err(Shortage { counted: 0, required: 2, ..Shortage::default() }));
        assert_eq!(
            shortage(&[1]),
            Err(Shortage { counted: 1, required: 2, ..Shortage::default() })
        );
        assert_eq!(
            shortage(&[1, 4, 5]),
            Err(Shortage { counted: 1, required: 2, ..Shortage::default() }),
            "strangers"
        );
        assert_eq!(shortage(&[1, 3]), Ok(()));
        assert!(voters.is_enough_for_all(&keys(&[1, 3])));
        assert!(!voters.is_enough_for_all(&keys(&[1, 4, 5])));
    }

    #[test]
    fn threshold_comes_from_trust_bundle() {
        let voters = voters(Threshold::Fixed(3), [1, 2, 3]);
        let shortage = |nodes: &[u8]| voters.is_enough_for_one(&keys(nodes));
        assert_eq!(
            shortage(&[1, 2]),
            Err(Shortage { counted: 2, required: 3, ..Shortage::default() })
        );
        assert_eq!(shortage(&[1, 2, 3]), Ok(()));
    }

    #[test]
    fn threshold_during_membership_change_prefers_both_sets_and_accepts_one() {
        let voters = voters(Threshold::Majority, [1, 4, 5]);
        assert!(!voters.is_enough_for_all(&keys(&[1, 4])));
        assert_eq!(voters.is_enough_for_one(&keys(&[1, 4])), Ok(()));
        assert_eq!(voters.is_enough_for_one(&keys(&[1, 2])), Ok(()));
        assert!(voters.is_enough_for_all(&keys(&[1, 2, 4])));
        let none = voters.is_enough_for_one(&keys(&[2, 4]));
        assert_eq!(none, Err(Shortage { counted: 1, required: 2, ..Shortage::default() }));
    }

    #[test]
    fn others_lists_each_other_voter_once() {
        let voters = voters(Threshold::Majority, [1, 4, 5]);
        let others = |own| -> Vec<u64> {
            let mut nodes: Vec<u64> =
                voters.others(NodeId(own)).iter().map(|voter| voter.node.0).collect();
            nodes.sort_unstable();
            nodes
        };
        assert_eq!(others(1), [2, 3, 4, 5]);
        assert_eq!(others(4), [1, 2, 3, 5]);
        assert_eq!(voters.others(NodeId(1))[0].signer.name, "a.ledger/node/n4");
    }
}
