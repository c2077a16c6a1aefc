//! Node registration on the leader of `_system`, including the replacement of a node that lost its disk.
//!
//! A new store may take over a registered node's name only after the old store has been unresponsive for a while. As
//! far as the leader can tell, two live stores never share a name.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ledger_meta::commands::{RegisterNode, SystemCommand, SystemRejection, SystemResult};
use ledger_proof::system_entity::{NodeEntity, NodeState};
use ledger_shard::{Rejection, Role};
use ledger_types::limits::{CLUSTER_NODES_MAX, JOINS_PER_SECOND_MAX};
use ledger_types::{NodeId, ShardId, StoreId, VaultRef};

use super::LocalMetadataService;
use crate::cluster::bootstrap::probe::store_at;
use crate::cluster::commands::propose_system;
use crate::cluster::feature_level::of_cluster;
use crate::membership::{InitialMember, JoinRejection, JoiningNode, gone_after};
use crate::shards::read_index;

/// Timeout for the checks before a node is registered.
const DECISION_TIMEOUT: Duration = Duration::from_secs(3);

/// Minimum interval between two joins.
const JOIN_INTERVAL: Duration = Duration::from_millis(1_000 / JOINS_PER_SECOND_MAX);

/// Maximum gap between two probes of a store that still count as continuous.
const PROBE_GAP_MAX: Duration = Duration::from_secs(5);

/// Stores that failed continuous probes at their addresses while this node led `_system`. Probing is needed because a
/// live store may have no reason to contact this node. Bounded by the number of registered nodes.
#[derive(Default)]
pub(super) struct MissingStores(BTreeMap<StoreId, Watch>);

struct Watch {
    term: u64,
    first: Instant,
    last: Instant,
}

/// State that is kept between registrations.
#[derive(Default)]
pub(super) struct JoinState {
    missing: MissingStores,
    /// When a node was last added.
    added: Option<Instant>,
}

/// Enforces the limits on cluster size and join rate. Without them, unknown peers could fill the metadata, and every
/// node in it has a cost for all others.
fn may_add(nodes: usize, since_last: Option<Duration>) -> Result<(), JoinRejection> {
    if nodes >= CLUSTER_NODES_MAX {
        let detail = format!("the cluster has {nodes} nodes; the limit is {CLUSTER_NODES_MAX}");
        return Err(JoinRejection::Unavailable(detail));
    }
    if since_last.is_some_and(|since| since < JOIN_INTERVAL) {
        return Err(JoinRejection::Unavailable(
            "join rate limit exceeded; retry shortly".to_owned(),
        ));
    }
    Ok(())
}

impl MissingStores {
    /// Records a probe, and returns how long the store has been unresponsive.
    fn record_probe(&mut self, store: StoreId, is_here: bool, term: u64, now: Instant) -> Duration {
        if is_here {
            self.0.remove(&store);
            return Duration::ZERO;
        }
        let watch = self.0.entry(store).or_insert(Watch { term, first: now, last: now });
        if watch.term != term || now.duration_since(watch.last) > PROBE_GAP_MAX {
            *watch = Watch { term, first: now, last: now };
        }
        watch.last = now;
        now.duration_since(watch.first)
    }
}

impl LocalMetadataService {
    /// Registers a node; works on the metadata shard's leader only.
    pub(super) async fn register(&self, joining: JoiningNode) -> Result<NodeId, JoinRejection> {
        let shards = &self.source.shards;
        if shards.leader(ShardId::SYSTEM).is_none_or(|(role, ..)| role != Role::Leader) {
            return Err(self.not_leader());
        }
        let mut earlier = self.joining.lock().await;
        self.wait_for_copy().await?;
        let (cluster, known) = (of_cluster(&self.cache.copy), joining.feature_level);
        if known < cluster {
            return Err(JoinRejection::Outdated { cluster, known });
        }
        let is_known = self.cache.copy.node_of_store(joining.node.store).is_some();
        if !is_known
            && !self.cache.copy.is_authorization_disabled()
            && self.peers.local().credentials.lacks_join_secret()
        {
            let detail = "authorization is enabled, but the metadata leader has no join secret";
            return Err(JoinRejection::Unproved(detail.to_owned()));
        }
        match self.cache.copy.node_of_store(joining.node.store) {
            // The request is signed with the key that it contains, so only the registered key may cause a log entry.
            Some(known) if known.public_key != joining.node.public_key => {
                let rejection = SystemRejection::PublicKeyChanged { node: known.id };
                return Err(JoinRejection::Unproved(rejection.to_string()));
            }
            Some(known) if is_as_known(&known, &joining.node) => return Ok(known.id),
            // For a known store, the replicated command decides.
            Some(_) => {}
            None => self.check_unknown_store(&joining, &mut earlier).await?,
        }
        let InitialMember { name, store: store_id, public_key, address, zone } = joining.node;
        let register = RegisterNode { name, store_id, public_key, address, zone };
        let command = SystemCommand::RegisterNode(register);
        match propose_system(shards, &command).await {
            Ok(SystemResult::NodeRegistered { node, created }) => {
                if created {
                    earlier.added = Some(Instant::now());
                }
                Ok(node)
            }
            Ok(SystemResult::Rejected(rejection)) => match rejection {
                SystemRejection::NotBootstrapped | SystemRejection::MajorityAtRisk { .. } => {
                    Err(JoinRejection::Unavailable(rejection.to_string()))
                }
                SystemRejection::NodeRemoved { .. } => {
                    Err(JoinRejection::Removed(rejection.to_string()))
                }
                other => Err(JoinRejection::Rejected(other.to_string())),
            },
            Ok(other) => Err(JoinRejection::Unavailable(format!("unexpected result {other:?}"))),
            Err(Rejection::NotLeader(_) | Rejection::NoReplica) => Err(self.not_leader()),
            Err(rejection) => Err(JoinRejection::Unavailable(format!("{rejection:?}"))),
        }
    }

    fn not_leader(&self) -> JoinRejection {
        let leader = self.source.shards.leader(ShardId::SYSTEM).and_then(|(_, _, leader)| leader);
        JoinRejection::NotLeader {
            leader_address: leader.and_then(|node| self.cache.address(node)),
        }
    }

    /// Checks that an unknown store may join.
    async fn check_unknown_store(
        &self,
        joining: &JoiningNode,
        earlier: &mut JoinState,
    ) -> Result<(), JoinRejection> {
        if !joining.has_join_secret {
            let detail = "joining requires the cluster's join secret (LEDGER_JOIN_SECRET_FILE)";
            return Err(JoinRejection::Unproved(detail.to_owned()));
        }
        let nodes = self.cache.copy.nodes();
        let nodes = nodes.iter().filter(|node| node.state != NodeState::Removed).count();
        let may_add = may_add(nodes, earlier.added.map(|at| at.elapsed()));
        may_add.inspect_err(|_| self.peers.metrics().postponed_join())?;
        self.check_name(joining, &mut earlier.missing).await
    }

    /// Checks, as far as possible, that no other live store uses the joining node's name; registering the node removes
    /// that store.
    async fn check_name(
        &self,
        joining: &JoiningNode,
        missing: &mut MissingStores,
    ) -> Result<(), JoinRejection> {
        let Some(old) = self.cache.copy.node_named(&joining.node.name) else { return Ok(()) };
        let local = self.peers.local().store;
        let replying = match old.store_id == local {
            true => Some(local),
            false => store_at(&self.peers, &old.address).await,
        };
        let term = self.source.shards.leader(ShardId::SYSTEM).map_or(0, |(_, term, _)| term);
        let is_here = replying == Some(old.store_id);
        let missed = missing.record_probe(old.store_id, is_here, term, Instant::now());
        let silent = self.peers.unresponsive_for(old.store_id).min(missed);
        may_replace(&joining.node.name, old.store_id, replying, silent)
    }

    /// Waits until the metadata cache includes everything committed before this call.
    async fn wait_for_copy(&self) -> Result<(), JoinRejection> {
        let shards = &self.source.shards;
        match read_index(shards, ShardId::SYSTEM, DECISION_TIMEOUT).await {
            Ok(_) => {}
            Err(Rejection::NotLeader(_) | Rejection::NoReplica) => return Err(self.not_leader()),
            Err(rejection) => return Err(JoinRejection::Unavailable(format!("{rejection:?}"))),
        }
        let tip = self.source.reader.tip(VaultRef::SYSTEM);
        let tip = tip.map_err(|error| JoinRejection::Unavailable(error.to_string()))?.height;
        match self.cache.wait_revision(tip, DECISION_TIMEOUT).await {
            true => Ok(()),
            false => {
                let why = "the local metadata cache is stale".to_owned();
                Err(JoinRejection::Unavailable(why))
            }
        }
    }
}

/// True if the registration would not change the metadata.
fn is_as_known(known: &NodeEntity, joining: &InitialMember) -> bool {
    known.state != NodeState::Removed
        && known.name == joining.name
        && known.public_key == joining.public_key
        && known.address == joining.address
        && known.zone == joining.zone
}

/// Checks that a store may replace the one registered under its name: the old store must not respond at its address,
/// and must have been unresponsive for [`gone_after`].
fn may_replace(
    name: &str,
    old: StoreId,
    replying: Option<StoreId>,
    silent: Duration,
) -> Result<(), JoinRejection> {
    if replying == Some(old) {
        let detail = format!("node name {name} is in use by store {old}, which is alive");
        return Err(JoinRejection::NameTaken(detail));
    }
    let needed = gone_after();
    if silent < needed {
        let seconds = needed.as_secs();
        return Err(JoinRejection::Unavailable(format!(
            "node name {name} is in use by store {old}, which may have been alive in the last {seconds} s; this node \
             replaces it once it has been unresponsive for that long"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_counts_as_missing_only_while_probed_continuously() {
        let (store, start) = (StoreId([1; 16]), Instant::now());
        let mut missing = MissingStores::default();
        let mut probe = |seconds, is_here, term| {
            missing
                .record_probe(store, is_here, term, start + Duration::from_secs(seconds))
                .as_secs()
        };
        assert_eq!([probe(0, false, 7), probe(4, false, 7), probe(8, false, 7)], [0, 4, 8]);
        assert_eq!([probe(9, true, 7), probe(10, false, 7), probe(12, false, 7)], [0, 0, 2]);
        assert_eq!([probe(13, false, 8), probe(15, false, 8)], [0, 2], "another term as leader");
        assert_eq!([probe(21, false, 8), probe(22, false, 8)], [0, 1], "a gap between probes");
    }

    #[test]
    fn join_is_limited_by_rate_and_cluster_size() {
        assert_eq!(may_add(CLUSTER_NODES_MAX - 1, None), Ok(()));
        assert_eq!(may_add(3, Some(JOIN_INTERVAL)), Ok(()));
        for rejected in [may_add(CLUSTER_NODES_MAX, None), may_add(3, Some(JOIN_INTERVAL / 2))] {
            assert!(
                matches!(rejected, Err(JoinRejection::Unavailable(_))),
                "asking again may help"
            );
        }
    }

    #[test]
    fn name_is_reassigned_only_after_old_store_is_unresponsive() {
        let (old, other) = (StoreId([1; 16]), StoreId([2; 16]));
        let may = |replying, silent| may_replace("c", old, replying, silent);
        let needed = gone_after();
        let almost = needed - Duration::from_millis(1);
        assert_eq!(may(None, needed), Ok(()));
        assert_eq!(may(Some(other), needed), Ok(()), "the new one answers at the old address");
        assert!(matches!(may(None, almost), Err(JoinRejection::Unavailable(_))));
        assert!(matches!(may(Some(other), Duration::ZERO), Err(JoinRejection::Unavailable(_))));
        for silent in [Duration::ZERO, 100 * needed] {
            assert!(matches!(may(Some(old), silent), Err(JoinRejection::NameTaken(_))));
        }
    }
}
