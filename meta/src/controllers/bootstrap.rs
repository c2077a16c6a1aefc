//! The bootstrap controller: records the cluster in `_system`, then creates its initial shards in batches.
//!
//! The number of shards comes from the metadata, so any leader can resume after a timeout or an election.

use ledger_meta_commands::entity::{DATA_SHARDS_KEY, SettingEntity};
use ledger_meta_commands::{BootstrapCluster, CreateShards, SystemCommand};
use ledger_types::ShardId;

use super::metadata::await_cache;
use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::propose::update_metadata;
use super::view::NodeView;

pub(super) fn is_due(node: &dyn NodeView) -> bool {
    node.directory().cluster().is_none() || shards_wanted(node).is_some()
}

pub(super) fn reconcile(cx: &mut Context<'_>, bootstrap: &BootstrapCluster) -> Poll<Outcome> {
    if let Some(command) = cx.read(|node| next_command(node, bootstrap)) {
        try_ok!(update_metadata(cx, &command)?);
        await_cache(cx)?;
    }
    // The command changed the metadata, so a scan finds the next batch.
    Ok(Ok(Requeue::No))
}

fn next_command(node: &dyn NodeView, bootstrap: &BootstrapCluster) -> Option<SystemCommand> {
    if !node.leads(ShardId::SYSTEM) {
        return None;
    }
    if node.directory().cluster().is_none() {
        return Some(SystemCommand::BootstrapCluster(bootstrap.clone()));
    }
    let (count, replication_factor) = (shards_wanted(node)?, bootstrap.replication_factor);
    Some(SystemCommand::CreateShards(CreateShards { count, replication_factor }))
}

/// The configured number of data shards, while the cluster has fewer.
fn shards_wanted(node: &dyn NodeView) -> Option<u32> {
    let setting: SettingEntity = node.record(DATA_SHARDS_KEY).ok()??;
    let count = u32::try_from(setting.value).ok()?;
    // One of the existing shards is `_system`.
    (node.directory().shard_count() <= count as usize).then_some(count)
}
