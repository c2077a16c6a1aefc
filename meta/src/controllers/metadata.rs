//! Steps that make the local state safe to act on: read barriers, cache lookups, and confirmation by `_system`.

use std::time::Duration;

use ledger_proof::system_entity::SystemEntity;
use ledger_router::VaultLookup;
use ledger_shard_core::effects::Rejection;
use ledger_types::{Backoff, ShardId, VaultRef};

use super::action::{LocalCommand, Request, Response};
use super::operation::{Context, Poll};

/// Timeout for the metadata cache to reflect a change.
const CACHE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a read barrier.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(500);
/// Retries of a read barrier on a shard that has no leader yet because it was hibernated.
const BARRIER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(5));

/// True if this cached value is or was in `_system`. A cache that follows the local replica is trusted; otherwise the
/// value is confirmed with the voters. Must directly follow the read of the value, with no wait in between.
pub(super) fn confirm_cached(cx: &mut Context<'_>, key: String, value: Vec<u8>) -> Poll<bool> {
    if cx.read(|node| node.directory().holds_all_vaults()) {
        return Ok(true);
    }
    Ok(cx.execute(Request::ConfirmEntity { key, value })?.is_ok())
}

/// True if this entity is or was in `_system`. Never trusts the cache; used before data is deleted.
pub(super) fn confirm(cx: &mut Context<'_>, key: String, entity: &impl SystemEntity) -> Poll<bool> {
    Ok(cx.execute(Request::ConfirmEntity { key, value: entity.encode() })?.is_ok())
}

/// Loads a vault into the cache on a miss. Returns false if no replica of `_system` responded.
pub(super) fn load_vault(cx: &mut Context<'_>, vault: VaultRef) -> Poll<bool> {
    let is_miss = cx.read(|node| node.directory().vault(vault) == VaultLookup::NotCached);
    Ok(!is_miss || cx.execute(Request::LookupVault(vault))?.is_ok())
}

/// Waits until the cache has caught up with the local replica of `_system`. Returns false on timeout.
pub(super) fn await_cache(cx: &mut Context<'_>) -> Poll<bool> {
    match cx.read(|node| node.tip(VaultRef::SYSTEM).map(|tip| tip.height)) {
        Ok(height) => cx.wait_until(CACHE_TIMEOUT, |node| node.directory().revision() >= height),
        Err(_) => Ok(false),
    }
}

/// Waits a bounded time for the cache to advance beyond `revision`. Until the cache reflects what the node has just
/// reported, the node would report it again.
pub(super) fn await_change(cx: &mut Context<'_>, revision: u64) -> Poll<()> {
    cx.wait_until(CACHE_TIMEOUT, |node| node.directory().revision() > revision).map(drop)
}

/// Wakes the local replica if necessary, and waits until it has applied everything committed before this call.
pub(super) fn read_barrier(cx: &mut Context<'_>, shard: ShardId) -> Poll<Result<(), String>> {
    let until = cx.now() + BARRIER_TIMEOUT;
    let result = cx.retry(BARRIER_BACKOFF, BARRIER_TIMEOUT, |cx| {
        match cx.read(|node| node.status(shard).map(|status| status.is_hibernated)) {
            None => return Ok(Ok(Err(Rejection::NoReplica))),
            Some(true) => cx.send(LocalCommand::Wake(shard)),
            Some(false) => {}
        }
        let timeout = until.saturating_sub(cx.now());
        Ok(match cx.request(Request::ReadIndex { shard, timeout })? {
            Response::ReadIndex(Err(error @ (Rejection::NotLeader(_) | Rejection::Busy))) => {
                Err(error)
            }
            Response::ReadIndex(result) => Ok(result),
            other => panic!("unexpected response to a read index: {other:?}"),
        })
    })?;
    Ok(result.and_then(|result| result).map_err(|rejection| match rejection {
        Rejection::NoReplica => format!("no local replica of shard {shard}"),
        _ => format!("the replica of shard {shard} failed to catch up: {rejection:?}"),
    }))
}
