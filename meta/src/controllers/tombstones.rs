//! Garbage collection of replicas that were removed from this node.
//!
//! A replica is destroyed only if a quorum of `_system` confirms a tombstone for exactly its ID; metadata from a single
//! peer is not enough. A tombstone stays valid once it is written. A replica is reported as destroyed only after all
//! its rows are gone, because nothing would delete them once the tombstone is removed.

use std::time::Duration;

use ledger_meta_commands::{RemoveTombstones, SystemCommand};
use ledger_proof::system_entity::{TombstoneEntity, tombstone_key};
use ledger_types::{ReplicaId, ShardId};
use tracing::{info, warn};

use super::action::LocalCommand;
use super::metadata::{await_change, confirm};
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::probe::SHARDS_DESCRIBED_MAX;
use super::propose::report_to_system;
use super::view::NodeView;

/// Interval between checks whether a replica's rows have been deleted.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before the command to destroy a replica is repeated, if its rows still exist.
const DESTROY_TIMEOUT: Duration = Duration::from_secs(60);

/// The tombstones of this node's store, according to the cached metadata.
pub(super) fn scan(node: &dyn NodeView) -> Vec<TombstoneEntity> {
    let mut tombstones = node.directory().tombstones_on(node.id());
    tombstones.retain(|tombstone| tombstone.store_id == node.store());
    tombstones
}

/// Destroys a local replica once its tombstone is confirmed.
pub(super) fn destroy(
    cx: &mut Context<'_>,
    shard: ShardId,
    replica_id: ReplicaId,
) -> Poll<Outcome> {
    let exists = |node: &dyn NodeView| node.stored_replica(shard) == Some(replica_id);
    let tombstone = cx.read(|node| {
        let is_ours = |one: &TombstoneEntity| (one.shard, one.replica_id) == (shard, replica_id);
        exists(node).then(|| scan(node).into_iter().find(is_ours))?
    });
    let Some(tombstone) = tombstone else { return Ok(Ok(Requeue::No)) };
    if !confirm(cx, tombstone_key(shard, replica_id), &tombstone)? {
        let (shard, replica_id) = (shard.0, replica_id.0);
        warn!(shard, replica_id, "failed to verify replica tombstone; keeping the replica");
        return Ok(Err("failed to confirm the tombstone with _system".to_owned()));
    }
    cx.log(|| {
        let (shard, replica_id) = (shard.0, replica_id.0);
        info!(shard, replica_id, "destroying replica that was removed from its shard");
    });
    cx.send(LocalCommand::DestroyReplica { shard, replica_id });
    Ok(match cx.wait_until(DESTROY_TIMEOUT, |node| !exists(node))? {
        true => Ok(Requeue::No),
        false => Err("the replica's rows are not deleted yet".to_owned()),
    })
}

/// Reports destroyed replicas to `_system`, which removes their tombstones.
pub(super) fn report(cx: &mut Context<'_>) -> Poll<Outcome> {
    if cx.read(|node| scan(node).is_empty()) {
        return Ok(Ok(Requeue::No));
    }
    let (node, revision) = cx.read(|node| (node.id(), node.directory().revision()));
    let replicas = cx.read(destroyed_replicas);
    if replicas.is_empty() {
        return Ok(Ok(Requeue::After(POLL_INTERVAL, "removed replicas are not destroyed yet")));
    }
    let command = SystemCommand::RemoveTombstones(RemoveTombstones { node, replicas });
    try_ok!(report_to_system(cx, &command)?);
    await_change(cx, revision)?;
    Ok(Ok(Requeue::Now))
}

/// The replicas with a tombstone that no longer exist locally, up to the limit of one report.
fn destroyed_replicas(node: &dyn NodeView) -> Vec<(ShardId, ReplicaId)> {
    let is_destroyed = |tombstone: &TombstoneEntity| match node.stored_replica(tombstone.shard) {
        Some(replica_id) => replica_id != tombstone.replica_id,
        // Unreadable rows may still exist.
        None => node.is_gone(tombstone.shard),
    };
    let gone = scan(node).into_iter().filter(is_destroyed).take(SHARDS_DESCRIBED_MAX);
    gone.map(|tombstone| (tombstone.shard, tombstone.replica_id)).collect()
}
