//! Detects that the local replica of `_system` was removed from its shard.
//!
//! A Raft leader does not notify a voter that it removes, so the replica, and the cache that follows it, would stay
//! stale forever. A leaderless replica therefore asks peers whether it is still a member. A peer's response is
//! unverified, so it only decides where the cache gets its updates.

use std::error::Error;
use std::time::{Duration, Instant};

use ledger_proof::system_entity::{ShardEntity, SystemEntity as _, shard_key};
use ledger_proto::internal::DirectoryRequest;
use ledger_shard::ReplicaStatus;
use ledger_types::{ReplicaId, ShardId};
use tokio::time::timeout;
use tracing::info;

use super::{LocalSource, MetadataCache, POLL_INTERVAL, connect};
use crate::transport::forwarding_proof::MemberPass;

/// The replica's membership is checked with peers after this long without a leader, which is longer than an election
/// takes.
const LEADERLESS_TIME: Duration = Duration::from_secs(5);
/// Timeout for a peer to send newer metadata.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

impl MetadataCache {
    /// Waits until the cache no longer follows a local replica.
    pub(super) async fn replica_left(&self) {
        while self.copy.holds_all_vaults() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// True if the replica knows a leader and is a member. A replica that applied its own removal keeps its last leader
/// forever, so the leader alone is not enough.
pub(super) fn is_attached(status: &ReplicaStatus) -> bool {
    let members = &status.conf_state;
    let is_member = members.voters.iter().chain(&members.learners).chain(&members.voters_outgoing);
    status.leader.is_some() && is_member.into_iter().any(|id| *id == status.replica_id.0)
}

/// Returns once the local replica is destroyed, or a peer reports that it is no longer a member.
pub(super) async fn left_behind(cache: &MetadataCache, local: &LocalSource) {
    let mut leader_seen = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(status) = local.shards.status(ShardId::SYSTEM) else { return };
        if is_attached(&status) {
            leader_seen = Instant::now();
        }
        if leader_seen.elapsed() < LEADERLESS_TIME {
            continue;
        }
        for node in cache.members() {
            let requesting = has_left(&node.address, cache.known(), status.replica_id, &cache.pass);
            if let Ok(Ok(true)) = timeout(RESPONSE_TIMEOUT, requesting).await {
                info!(
                    node = node.id.0,
                    "local _system replica was removed; following metadata from peers"
                );
                return;
            }
        }
        leader_seen = Instant::now();
    }
}

/// True if a peer has metadata newer than `known` in which `_system` does not include the replica.
async fn has_left(
    address: &str,
    known: DirectoryRequest,
    replica_id: ReplicaId,
    pass: &MemberPass,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let mut client = connect(address, pass).await?;
    let mut deltas = client.directory(known).await?.into_inner();
    let key = shard_key(ShardId::SYSTEM);
    while let Some(delta) = deltas.message().await? {
        // Every change of the voters rewrites this entity.
        if let Some(entry) = delta.entries.iter().find(|entry| entry.key == key.as_bytes()) {
            let system = ShardEntity::decode(&entry.value)?;
            let is_in = system.replicas.iter().any(|one| one.replica_id == replica_id);
            if !is_in {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
