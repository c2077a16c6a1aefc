//! Vault moves: ownership transfers of vaults between two shards on the same nodes, driven by the leader of `_system`.
//!
//! One task runs for each move that is recorded in `_system`. The record is a task's only state, so the next leader can
//! resume any move.

mod confirm;
mod drive;
mod request;

use std::collections::BTreeSet;
use std::time::Duration;

use ledger_meta::commands::vault_move::{VAULT_MOVE_PREFIX, VaultMoveEntity, vault_move_key};
use ledger_proof::system_entity::SystemEntity;
use ledger_shard::{Entity, EntityQuery, PageLimits, QueryError, StateReader};
use ledger_types::limits::PAGE_BYTES_MAX;
use ledger_types::{ShardId, VaultRef};
use tracing::warn;

use super::ClusterAccess;
use super::keyed_tasks::KeyedTasks;

pub(super) use confirm::catch_up;
pub(crate) use confirm::confirm_release;
pub use request::{MoveError, MoveOutcome, move_vaults, rehearse};
pub(super) use request::{StoredEntities, adopted_bytes, check_accepted, measure_pause};

/// Interval between checks when nothing changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A move whose record has not changed for this long is stalled. Each step normally takes milliseconds.
const STALL_TIME: Duration = Duration::from_secs(5);
/// Maximum number of moves that are driven concurrently; the others wait. Some may be blocked on a leaderless shard.
pub(super) const VAULT_MOVES_MAX: usize = 256;

/// Drives every recorded move to completion while this node leads `_system`. Runs until the task is aborted.
pub async fn run(access: ClusterAccess) {
    let mut revisions = access.directory.subscribe();
    let mut tasks = KeyedTasks::default();
    loop {
        if leads_system(&access) {
            match vault_moves(&access.reader) {
                Ok(records) => {
                    for record in records {
                        tasks.begin(record.source, drive::drive(access.clone(), record));
                    }
                }
                Err(error) => warn!(%error, "failed to read vault moves in progress"),
            }
        }
        tokio::select! {
            _ = revisions.changed() => {}
            // A panic restarts this service, which resumes from the records.
            () = tasks.ended() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

pub(super) fn leads_system(access: &ClusterAccess) -> bool {
    access.leaders.leader(ShardId::SYSTEM) == Some(access.identity.node)
}

/// The first page of entities under a prefix in the local replica of `_system`.
fn entities(reader: &StateReader, prefix: &str) -> Result<Vec<Entity>, QueryError> {
    let vault = VaultRef::SYSTEM;
    let query = EntityQuery { vault, prefix, at_height: None, time_s: 0, include_expired: true };
    let (items_max, bytes_max, rows_max) = (VAULT_MOVES_MAX, PAGE_BYTES_MAX, usize::MAX);
    let limits = PageLimits { after: None, items_max, bytes_max, rows_max };
    Ok(reader.entities(query, limits)?.items)
}

/// The records under a prefix, according to this node's replica of `_system`.
pub(super) fn recorded<T: SystemEntity>(
    reader: &StateReader,
    prefix: &str,
) -> Result<Vec<T>, QueryError> {
    let records = entities(reader, prefix)?.into_iter().map(|item| T::decode(&item.value));
    records.collect::<Result<_, _>>().map_err(corrupt)
}

fn vault_moves(reader: &StateReader) -> Result<Vec<VaultMoveEntity>, QueryError> {
    recorded(reader, VAULT_MOVE_PREFIX)
}

/// The source and target shards of all moves in the local replica of `_system`. Their membership must not change.
pub(super) fn involved_shards(reader: &StateReader) -> Result<BTreeSet<ShardId>, QueryError> {
    Ok(vault_moves(reader)?.iter().flat_map(|one| [one.source, one.target]).collect())
}

/// The move out of this shard, according to the local replica of `_system`.
pub(super) fn recorded_of(
    reader: &StateReader,
    source: ShardId,
) -> Result<Option<VaultMoveEntity>, QueryError> {
    let entity = reader.entity(VaultRef::SYSTEM, &vault_move_key(source))?;
    entity.map(|item| VaultMoveEntity::decode(&item.value)).transpose().map_err(corrupt)
}

/// The number of vaults in a stalled move out of this shard, according to the local replica of `_system`; `None` if
/// there is no stalled move. `now_ns` is Unix time.
pub fn stalled_vaults(reader: &StateReader, source: ShardId, now_ns: u64) -> Option<usize> {
    let entity = reader.entity(VaultRef::SYSTEM, &vault_move_key(source)).ok()??;
    let (changed, _) = reader.block_header(VaultRef::SYSTEM, entity.version).ok()?;
    let age = Duration::from_nanos(now_ns.saturating_sub(changed.timestamp_ns));
    let record = VaultMoveEntity::decode(&entity.value).ok()?;
    (age >= STALL_TIME).then_some(record.vaults.len())
}

/// Maps a record's decode error to a corruption error.
fn corrupt(_: ledger_proof::DecodeError) -> QueryError {
    ledger_proof::ReadFault::Corrupt { what: "vault move record is malformed" }.into()
}
