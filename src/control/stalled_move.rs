//! Detects stalled vault moves, for status reports.

use std::time::Duration;

use ledger_meta::commands::vault_move::{VaultMoveEntity, vault_move_key};
use ledger_proof::system_entity::SystemEntity as _;
use ledger_shard::StateReader;
use ledger_types::{ShardId, VaultRef};

/// A move whose record has not changed for this long is stalled. Each step normally takes milliseconds.
const STALL_TIME: Duration = Duration::from_secs(5);

/// The number of vaults in a stalled move out of this shard, according to the local replica of `_system`; `None` if
/// there is no stalled move. `now_ns` is Unix time.
pub fn stalled_vaults(reader: &StateReader, source: ShardId, now_ns: u64) -> Option<usize> {
    let entity = reader.entity(VaultRef::SYSTEM, &vault_move_key(source)).ok()??;
    let (changed, _) = reader.block_header(VaultRef::SYSTEM, entity.version).ok()?;
    let age = Duration::from_nanos(now_ns.saturating_sub(changed.timestamp_ns));
    let record = VaultMoveEntity::decode(&entity.value).ok()?;
    (age >= STALL_TIME).then_some(record.vaults.len())
}
