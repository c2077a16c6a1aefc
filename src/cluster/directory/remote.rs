//! Follows the metadata from a peer, on nodes without a replica of `_system`.
//!
//! The peer is not trusted. It may withhold updates, or forge a revision so high that all real ones would be ignored.
//! The cache is therefore compared with other peers periodically, and two peers outweigh one. A peer's claim of a
//! quorum recovery is rejected while a quorum is still in the current log epoch.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::controllers::quorum::VoterSets;
use ledger_proof::TrustBundle;
use ledger_proto::convert::peers::delta_checksum;
use ledger_proto::internal::{DirectoryDelta, DirectoryRequest};
use ledger_router::EntityChange;
use ledger_types::{ShardId, VaultRef};
use rand::seq::SliceRandom as _;
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Streaming;
use tracing::{debug, info, warn};

use super::{MetadataCache, RETRY_PAUSE, connect, request_vault};
use crate::cluster::majority::quorum_agrees;
use crate::membership::PeerRegistry;
use crate::transport::forwarding_proof::MemberPass;

/// Interval between comparisons with other peers.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum lag of a healthy node behind another. An election in `_system` takes less.
const LAG_TIME_MAX: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of peers that are queried in addition to the cached replicas of `_system`.
const OTHERS_REQUESTED_MAX: usize = 8;
/// Number of peers that must lack a revision before it counts as forged. A single one may be partitioned or dishonest.
const LAGGING_MIN: usize = 2;
/// Maximum size of one revision in bytes. A peer that sends more is dropped.
const REVISION_BYTES_MAX: usize = 1 << 30;

/// A problem with the cache that a comparison with other peers revealed.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Finding {
    /// The peer at this address has had a later revision for a while, so the followed peer is withholding updates.
    Withheld(String),
    /// Other peers do not have the cache's revision, so it was forged.
    Forged,
}

/// The metadata revisions at the start and at the end of a comparison with peers.
type Revisions = (u64, u64);

/// Compares the cache's revisions with those of other peers.
fn compare(copy: Revisions, others: &[(String, Revisions)]) -> Option<Finding> {
    let lagging = others.iter().filter(|(_, (_, last))| *last < copy.0).count();
    if lagging >= LAGGING_MIN {
        return Some(Finding::Forged);
    }
    let newer = others.iter().find(|(_, (first, _))| *first > copy.1);
    newer.map(|(address, _)| Finding::Withheld(address.clone()))
}

/// Follows the metadata from other nodes, for as long as this node has no replica of it.
pub(super) async fn follow_remote(
    cache: Arc<MetadataCache>,
    first_addresses: Vec<String>,
    registry: Arc<PeerRegistry>,
) {
    let mut distrusted: BTreeSet<String> = BTreeSet::new();
    let (mut sender, mut next): (Option<String>, Option<String>) = (None, None);
    let mut attempt = 0_usize;
    // Peers that have an earlier log epoch than the cache.
    let mut earlier: BTreeSet<String> = BTreeSet::new();
    loop {
        let members = cache.members();
        let mut addresses: Vec<&String> = members.iter().map(|node| &node.address).collect();
        addresses.extend(&first_addresses);
        // Peers may have changed addresses while this node was down, and accept only tokens for their new ones.
        let reported = registry.new_addresses();
        addresses.extend(&reported);
        // Fall back to distrusted peers if no other peer is available.
        let is_trusted = |address: &&String| !distrusted.contains(*address);
        if addresses.iter().any(is_trusted) {
            addresses.retain(is_trusted);
        }
        assert!(!addresses.is_empty(), "the addresses of the initial members are always known");
        let address = next.take().unwrap_or_else(|| addresses[attempt % addresses.len()].clone());
        attempt += 1;
        let finding = tokio::select! {
            followed = follow_one(&cache, &address, &mut sender) => {
                let mut has_earlier_log = false;
                if let Err(error) = followed {
                    debug!(address, %error, "failed to follow metadata from peer");
                    has_earlier_log = error.is::<EarlierLogEpoch>();
                }
                match has_earlier_log {
                    true => earlier.insert(address.clone()),
                    false => earlier.remove(&address),
                };
                // As with revisions, a single peer may be partitioned or dishonest.
                if earlier.len() >= LAGGING_MIN {
                    warn!(?sender, "several peers have an earlier log epoch of _system; reloading metadata from them");
                    cache.copy.retract();
                    earlier.clear();
                }
                None
            }
            finding = audit_cache(&cache, &first_addresses, &distrusted) => Some(finding),
        };
        match finding {
            Some(Finding::Withheld(other)) => next = Some(other),
            Some(Finding::Forged) => {
                let revision = cache.revision();
                warn!(
                    revision,
                    ?sender,
                    "metadata revision is unknown to peers; marking its sender as untrusted"
                );
                cache.copy.retract();
                distrusted.extend(sender.take());
            }
            None => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Compares the cache with other peers periodically, and returns once they reveal a problem.
async fn audit_cache(
    cache: &MetadataCache,
    first_addresses: &[String],
    distrusted: &BTreeSet<String>,
) -> Finding {
    loop {
        sleep(COMPARISON_INTERVAL).await;
        let system = cache.copy.shard(ShardId::SYSTEM);
        let replicas = system.iter().flat_map(|system| &system.replicas);
        let mut requested: BTreeSet<String> =
            replicas.filter_map(|replica| cache.address(replica.node)).collect();
        // Forged metadata may list forged nodes, so also query the addresses that were known at startup.
        let mut others = first_addresses.to_vec();
        others.shuffle(&mut rand::rng());
        requested.extend(others.into_iter().take(OTHERS_REQUESTED_MAX));
        requested.retain(|address| !distrusted.contains(address));
        let before = cache.copy.revision();
        let first = revisions(requested, &cache.pass).await;
        sleep(LAG_TIME_MAX).await;
        let requested = first.iter().map(|(address, _)| address.clone()).collect();
        let last = revisions(requested, &cache.pass).await;
        let last = last.into_iter().filter_map(|(address, last)| {
            let first = first.iter().find(|(other, _)| *other == address)?.1;
            Some((address, (first, last)))
        });
        let others: Vec<(String, Revisions)> = last.collect();
        if let Some(finding) = compare((before, cache.copy.revision()), &others) {
            return finding;
        }
    }
}

/// The revisions of the peers that respond, which are those with a replica of `_system`.
async fn revisions(requested: BTreeSet<String>, pass: &MemberPass) -> Vec<(String, u64)> {
    let mut responses = JoinSet::new();
    for address in requested {
        let pass = pass.clone();
        responses.spawn(async move {
            let requesting = request_vault(&address, VaultRef::SYSTEM, &pass);
            let response = timeout(RESPONSE_TIMEOUT, requesting).await;
            let (revision, _) = response.ok()?.ok()?;
            Some((address, revision))
        });
    }
    responses.join_all().await.into_iter().flatten().collect()
}

/// Follows one peer until the stream ends or fails. Sets `sender` to its address whenever the cache accepts a revision.
async fn follow_one(
    cache: &MetadataCache,
    address: &str,
    sender: &mut Option<String>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut client = connect(address, &cache.pass).await?;
    let mut deltas = client.directory(cache.known()).await?.into_inner();
    let (mut was_behind, mut is_all_due) = (false, false);
    while let Some(Revision { number, is_full, changes }) = next_revision(&mut deltas).await? {
        if std::mem::take(&mut is_all_due) && !is_full {
            // Fail, or the full metadata would be requested again in a tight loop.
            return Err("peer sent a delta instead of the requested full metadata".into());
        }
        let have = cache.copy.revision();
        match next_step(have, cache.log_epoch(), number, log_epoch_of(&changes), is_full) {
            Step::Reject => return Err(Box::new(EarlierLogEpoch)),
            Step::Wait => {
                was_behind = true;
                continue;
            }
            // After a quorum recovery of `_system`, later revisions do not extend the cached ones.
            step if step == Step::RequestFull || was_behind && !is_full => {
                let everything = DirectoryRequest { from_revision: 0, log_epoch: 0 };
                deltas = client.directory(everything).await?.into_inner();
                (was_behind, is_all_due) = (false, true);
                continue;
            }
            Step::Begin if quorum_is_in_current_epoch(cache).await => {
                return Err("a quorum of _system is still in the current log epoch".into());
            }
            Step::Begin => {
                info!(from = have, to = number, "_system has a new log epoch; reloading metadata");
                cache.copy.retract();
            }
            _ => {}
        }
        if is_full {
            cache.take_all(number, &changes)?;
        } else if number - have == 1 {
            cache.take(have, number, changes)?;
        } else {
            return Err("metadata stream skipped a revision".into());
        }
        *sender = Some(address.to_owned());
        cache.copy.settle();
    }
    Ok(())
}

/// True if a quorum of the cached voters of `_system` is still in the cache's log epoch. That disproves a single peer's
/// claim of a quorum recovery.
async fn quorum_is_in_current_epoch(cache: &MetadataCache) -> bool {
    let DirectoryRequest { from_revision, log_epoch } = cache.known();
    // Request the cache's last revision, which the voters already have, so that they respond immediately.
    let from_revision = from_revision.saturating_sub(1);
    let system = cache.copy.shard(ShardId::SYSTEM);
    let Some(voters) = system.map(|system| VoterSets::of(&system)) else { return false };
    let mut responses = JoinSet::new();
    for node in voters.nodes() {
        let (Some(address), pass) = (cache.address(node), cache.pass.clone()) else { continue };
        responses.spawn(async move {
            let requesting = has_log(&address, from_revision, log_epoch, &pass);
            (node, matches!(timeout(RESPONSE_TIMEOUT, requesting).await, Ok(Ok(true))))
        });
    }
    quorum_agrees(responses, |nodes| voters.has_majority_in_one(nodes)).await
}

/// True if the peer has a replica of `_system` in this log epoch.
async fn has_log(
    address: &str,
    from_revision: u64,
    log_epoch: u64,
    pass: &MemberPass,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let mut client = connect(address, pass).await?;
    let request = DirectoryRequest { from_revision, log_epoch };
    let mut deltas = client.directory(request).await?.into_inner();
    let first = next_revision(&mut deltas).await?;
    // A peer in another log epoch sends the full metadata, which includes its epoch.
    Ok(first.is_some_and(|first| log_epoch_of(&first.changes).unwrap_or(log_epoch) == log_epoch))
}

/// The action to take on a metadata revision received from a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Take,
    /// The peer is behind the cache and may catch up.
    Wait,
    /// The revision is a delta from a later log epoch, so request the full metadata.
    RequestFull,
    /// The revision is the full metadata of a later log epoch. It replaces the cache, even if that has a higher
    /// revision.
    Begin,
    /// The revision is from an earlier log epoch.
    Reject,
}

/// Compares an offered revision with the cache's, each with its log epoch if known. Quorum recovery starts a new log
/// epoch and may discard revisions that the cache already has.
fn next_step(have: u64, own: u64, number: u64, log: Option<u64>, is_full: bool) -> Step {
    // An empty or retracted cache accepts any log epoch.
    let log = log.filter(|_| have > 0).unwrap_or(own);
    match log.cmp(&own) {
        Ordering::Greater if is_full => Step::Begin,
        Ordering::Greater => Step::RequestFull,
        Ordering::Less => Step::Reject,
        _ if number < have || number == have && !is_full => Step::Wait,
        _ => Step::Take,
    }
}

/// The peer's replica of `_system` is in a log epoch that has already ended.
#[derive(Debug, Error)]
#[error("peer has an earlier log epoch of _system")]
struct EarlierLogEpoch;

/// The log epoch of `_system` in the newest trust bundle among these changes; `None` if there is none.
fn log_epoch_of(changes: &[EntityChange]) -> Option<u64> {
    let bundles = changes.iter().filter(|change| change.key.starts_with("bundle/"));
    let bundles = bundles.filter_map(|one| TrustBundle::decode(one.value.as_deref()?).ok());
    bundles.max_by_key(|bundle| bundle.sequence).map(|bundle| bundle.system_log_epoch)
}

/// The full metadata at one revision, or the delta that leads to it.
struct Revision {
    number: u64,
    is_full: bool,
    changes: Vec<EntityChange>,
}

/// Collects the messages of the next revision. `None` at the end of the stream.
async fn next_revision(
    deltas: &mut Streaming<DirectoryDelta>,
) -> Result<Option<Revision>, Box<dyn Error + Send + Sync>> {
    let (mut changes, mut is_full, mut bytes) = (Vec::new(), false, 0);
    while let Some(delta) = deltas.message().await? {
        if delta.checksum != Some(delta_checksum(&delta)) {
            return Err("metadata delta checksum mismatch".into());
        }
        is_full |= delta.full;
        for entry in delta.entries {
            bytes += entry.key.len() + entry.value.len() + size_of::<EntityChange>();
            let key = String::from_utf8(entry.key.to_vec())?;
            let value = (!entry.deleted).then(|| entry.value.to_vec());
            changes.push(EntityChange { key, value });
        }
        if bytes > REVISION_BYTES_MAX {
            return Err("metadata revision exceeds the size limit".into());
        }
        if delta.complete {
            return Ok(Some(Revision { number: delta.revision, is_full, changes }));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{
        NodeEntity, ShardEntity, ShardReplica, SystemEntity as _, bundle_key, bundle_link_key,
        node_key, shard_key,
    };
    use ledger_types::ReplicaId;

    use super::super::deltas;
    use super::*;
    use crate::cluster::test_entities::{node_entity, trust_bundle};
    use crate::transport::test_nodes::{TestNode, WAIT_TIMEOUT, pair};

    #[test]
    fn later_log_epoch_replaces_cache_even_at_lower_revision() {
        let step = |number, log, is_full| next_step(100, 7, number, log, is_full);
        assert_eq!(step(97, Some(9), false), Step::RequestFull);
        assert_eq!(step(97, Some(9), true), Step::Begin);
        assert_eq!(step(103, Some(9), true), Step::Begin);
        assert_eq!(step(101, Some(3), true), Step::Reject);
        assert_eq!(next_step(0, 7, 97, Some(3), true), Step::Take, "the copy was retracted");
        // Within one log epoch, the higher revision wins.
        for log in [None, Some(7)] {
            assert_eq!(step(99, log, true), Step::Wait);
            assert_eq!(step(100, log, false), Step::Wait);
            assert_eq!(step(100, log, true), Step::Take);
            assert_eq!(step(101, log, false), Step::Take);
        }
    }

    fn bundle(sequence: u64, system_log_epoch: u64) -> EntityChange {
        let bundle = trust_bundle(sequence, system_log_epoch).encode();
        EntityChange { key: bundle_key(sequence), value: Some(bundle) }
    }

    #[test]
    fn log_epoch_comes_from_newest_trust_bundle() {
        let link = EntityChange { key: bundle_link_key(11), value: Some(Vec::new()) };
        assert_eq!(log_epoch_of(std::slice::from_ref(&link)), None);
        assert_eq!(log_epoch_of(&[bundle(10, 8), link, bundle(9, 0)]), Some(8));
    }

    /// A cache at revision 5 in log epoch 7, in which node 2 is the only voter of `_system`.
    fn copy(voter: &TestNode) -> MetadataCache {
        let node = NodeEntity { address: voter.address.clone(), ..node_entity(2) };
        let replica = ShardReplica::bootstrapping(node.id, ReplicaId(2));
        let shard = ShardEntity { id: ShardId::SYSTEM, epoch: 1, replicas: vec![replica] };
        let cache = MetadataCache::new(false);
        let entities = [
            EntityChange { key: node_key(node.id), value: Some(node.encode()) },
            EntityChange { key: shard_key(shard.id), value: Some(shard.encode()) },
            bundle(1, 7),
        ];
        cache.take_all(5, &entities).unwrap();
        cache
    }

    /// Follows a node until its stream ends.
    async fn follow(cache: &MetadataCache, node: &TestNode) -> Result<(), String> {
        let mut sender = None;
        let following = follow_one(cache, &node.address, &mut sender);
        let followed = timeout(WAIT_TIMEOUT, following).await.expect("it is not asked for ever");
        followed.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn follow_drops_peer_that_sends_only_deltas_of_later_epoch() {
        let (liar, voter) = pair().await;
        let cache = copy(&voter);
        liar.directory.tell(deltas(6, vec![bundle(2, 9)], false));
        let output = follow(&cache, &liar).await.unwrap_err();
        assert!(output.contains("sent a delta"), "{output}");
        assert_eq!(cache.copy.revision(), 5);
    }

    #[tokio::test]
    async fn follow_accepts_later_epoch_only_after_quorum_left_current_one() {
        let (other, voter) = pair().await;
        let cache = copy(&voter);
        other.directory.tell(deltas(3, vec![bundle(2, 9)], true));
        voter.directory.tell(deltas(5, Vec::new(), false));
        let output = follow(&cache, &other).await.unwrap_err();
        assert!(output.contains("still in the current log epoch"), "{output}");
        assert_eq!((cache.copy.revision(), cache.log_epoch()), (5, 7));
        voter.directory.tell(deltas(3, vec![bundle(2, 9)], true));
        assert_eq!(follow(&cache, &other).await, Ok(()));
        assert_eq!((cache.copy.revision(), cache.log_epoch()), (3, 9));
    }

    #[test]
    fn compare_detects_forged_and_withheld_revisions() {
        let compared = |copy, others: &[(&str, Revisions)]| {
            let others =
                others.iter().map(|(address, revisions)| ((*address).to_owned(), *revisions));
            compare(copy, &others.collect::<Vec<_>>())
        };
        let made_up = (u64::MAX, u64::MAX);
        let liar = ("liar", made_up);
        assert_eq!(compared(made_up, &[liar, ("a", (7, 9)), ("b", (8, 9))]), Some(Finding::Forged));
        assert_eq!(compared(made_up, &[liar, ("a", (7, 9))]), None, "one may be cut off");
        assert_eq!(compared((8, 8), &[("a", (7, 8)), ("b", (7, 9))]), None, "they caught up");
        assert_eq!(compared((5, 9), &[("a", (7, 9)), ("b", (9, 9))]), None, "the copy caught up");
        let kept_back = Some(Finding::Withheld("b".to_owned()));
        assert_eq!(compared((5, 5), &[("a", (5, 5)), ("b", (6, 6))]), kept_back);
        assert_eq!(compared((5, 5), &[]), None);
    }
}
