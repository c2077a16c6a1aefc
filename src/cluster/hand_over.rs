//! Hand-overs of vaults between two shards on the same nodes, driven by the leader of `_system`.
//!
//! Owns one task for each recorded hand-over. The record is all that a task starts from, so whoever leads next goes on
//! where another stopped. Must never keep anything that the next leader would miss.

mod confirm;
mod drive;
mod request;

use std::collections::BTreeSet;
use std::time::Duration;

use ledger_proof::system_entity::SystemEntity;
use ledger_shard::system::hand_over::{HAND_OVER_PREFIX, HandOverEntity, hand_over_key};
use ledger_shard::{Entity, EntityQuery, PageLimits, QueryError, StateReader};
use ledger_types::limits::PAGE_BYTES_MAX;
use ledger_types::{ShardId, VaultRef};
use tracing::warn;

use super::ClusterAccess;
use super::side_tasks::SideTasks;

pub(crate) use confirm::answer as confirm_release;
pub(super) use confirm::catch_up;
pub use request::{MoveError, MoveOutcome, hand_over, rehearse};
pub(super) use request::{StoredEntities, adopted_bytes, check_accepted, measure_pause};

/// Pause between checks when nothing changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A hand-over whose record has not changed for this long is stalled. Each step normally takes milliseconds.
const STALL_TIME: Duration = Duration::from_secs(5);
/// Most hand-overs that are driven at the same time; the others follow. Some may wait for a shard that has no leader.
pub(super) const HAND_OVERS_MAX: usize = 256;

/// Drives every recorded hand-over to its end, while this node leads `_system`. Runs until the task is aborted.
pub async fn run(access: ClusterAccess) {
    let mut revisions = access.directory.subscribe();
    let mut tasks = SideTasks::default();
    loop {
        if leads_system(&access) {
            match hand_overs(&access.reader) {
                Ok(records) => {
                    for record in records {
                        tasks.begin(record.source, drive::drive(access.clone(), record));
                    }
                }
                Err(error) => warn!(%error, "the hand-overs in progress cannot be read"),
            }
        }
        tokio::select! {
            _ = revisions.changed() => {}
            // A panic ends this service, which then starts again from the records.
            () = tasks.ended() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

pub(super) fn leads_system(access: &ClusterAccess) -> bool {
    access.leaders.leader(ShardId::SYSTEM) == Some(access.identity.node)
}

/// The entities under a prefix in this node's replica of `_system`: those that fit into one page.
fn entities(reader: &StateReader, prefix: &str) -> Result<Vec<Entity>, QueryError> {
    let vault = VaultRef::SYSTEM;
    let query = EntityQuery { vault, prefix, at_height: None, time_s: 0, include_expired: true };
    let (items_max, bytes_max, rows_max) = (HAND_OVERS_MAX, PAGE_BYTES_MAX, usize::MAX);
    let limits = PageLimits { after: None, items_max, bytes_max, rows_max };
    Ok(reader.entities(query, limits)?.items)
}

/// The records under a prefix, according to this node's replica of `_system`.
pub(super) fn recorded<T: SystemEntity>(
    reader: &StateReader,
    prefix: &str,
) -> Result<Vec<T>, QueryError> {
    let records = entities(reader, prefix)?.into_iter().map(|item| T::decode(&item.value));
    records.collect::<Result<_, _>>().map_err(damaged)
}

fn hand_overs(reader: &StateReader) -> Result<Vec<HandOverEntity>, QueryError> {
    recorded(reader, HAND_OVER_PREFIX)
}

/// The shards that give vaults away or get some, according to this node's replica of `_system`. Their members stay.
pub(super) fn involved_shards(reader: &StateReader) -> Result<BTreeSet<ShardId>, QueryError> {
    Ok(hand_overs(reader)?.iter().flat_map(|one| [one.source, one.target]).collect())
}

/// The hand-over in which a shard gives vaults away, according to this node's replica of `_system`.
pub(super) fn recorded_of(
    reader: &StateReader,
    source: ShardId,
) -> Result<Option<HandOverEntity>, QueryError> {
    let entity = reader.entity(VaultRef::SYSTEM, &hand_over_key(source))?;
    entity.map(|item| HandOverEntity::decode(&item.value)).transpose().map_err(damaged)
}

/// The number of vaults in a stalled hand-over from this shard, according to this node's replica of `_system`. `None` if
/// there is no such hand-over. `now_ns` is Unix time.
pub fn stalled_vaults(reader: &StateReader, source: ShardId, now_ns: u64) -> Option<usize> {
    let entity = reader.entity(VaultRef::SYSTEM, &hand_over_key(source)).ok()??;
    let (changed, _) = reader.block_header(VaultRef::SYSTEM, entity.version).ok()?;
    let age = Duration::from_nanos(now_ns.saturating_sub(changed.timestamp_ns));
    let record = HandOverEntity::decode(&entity.value).ok()?;
    (age >= STALL_TIME).then_some(record.vaults.len())
}

/// The error of a record that does not decode.
fn damaged(_: ledger_proof::DecodeError) -> QueryError {
    ledger_proof::ReadFault::Corrupt { what: "the record of moving vaults is malformed" }.into()
}
