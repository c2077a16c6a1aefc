//! Proposes metadata commands on behalf of request handlers.

use ledger_meta::commands::{SystemCommand, SystemResult};
use ledger_meta::controllers::system_entry;
use ledger_shard::{CommandResult, Rejection, ShardHandle};
use ledger_types::ShardId;

use crate::shards::propose_own;

/// Proposes a metadata command on the leader of the metadata shard.
pub async fn propose_system(
    shards: &ShardHandle,
    command: &SystemCommand,
) -> Result<SystemResult, Rejection> {
    match propose_own(shards, ShardId::SYSTEM, system_entry(command)).await? {
        CommandResult::System(result) => Ok(result),
        other => panic!("unexpected result of a metadata command: {other:?}"),
    }
}
