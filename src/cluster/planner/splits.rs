//! Splits a hot shard: creates a sibling shard on the same nodes, and moves vaults with about half of the writes to it.
//!
//! Every intermediate state is valid, so a split needs no rollback, and the next leader of `_system` need not resume
//! it.

use std::time::Duration;

use ledger_meta::commands::vault_move::VAULTS_PER_MOVE_MAX;
use ledger_meta::commands::{BeginVaultMove, CreateSibling};
use ledger_meta::commands::{SystemCommand, SystemResult};
use ledger_meta::planner::ShardLoad;
use ledger_proof::system_entity::VaultState;
use ledger_router::VaultLookup;
use ledger_types::{ShardId, ShardWrites, VaultRef, choose_share};
use tracing::{info, warn};

use crate::cluster::ClusterAccess;
use crate::cluster::commands::propose_system;
use crate::cluster::vault_move::move_vaults;

/// Maximum expected write pause of a vault move. Higher than for operators, who can retry at a quieter time, which a
/// hot shard never has.
const PAUSE_MAX: Duration = Duration::from_millis(500);
const VAULT_MOVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of attempts per batch of vaults.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);
const PAGE_VAULTS: usize = 1_000;

/// Splits the shard on a best-effort basis. Must be called on the leader of `_system`.
pub(super) async fn split(access: ClusterAccess, hot: ShardLoad) {
    let (shard, writes) = (hot.shard.0, hot.writes_per_second);
    info!(shard, writes, "splitting hot shard");
    match move_half_of_load(&access, hot).await {
        Ok((target, vaults)) => info!(shard, to = target.0, vaults, "split hot shard"),
        Err(blocker) => warn!(shard, blocker, "failed to split hot shard completely"),
    }
}

/// Returns the new shard and how many vaults it got.
async fn move_half_of_load(
    access: &ClusterAccess,
    hot: ShardLoad,
) -> Result<(ShardId, usize), String> {
    let source = hot.shard;
    let choosing = access.clone();
    // Listing the vaults of a large cluster takes a while.
    let chosen = tokio::task::spawn_blocking(move || {
        let vaults = active_vaults(&choosing, source);
        let writes = ShardWrites { total: hot.writes_per_second, busiest: &hot.busiest_vaults };
        choose_share(&vaults, writes, 2)
    });
    let chosen = chosen.await.map_err(|error| error.to_string())?;
    if chosen.is_empty() {
        return Err("the shard has only one vault".to_owned());
    }
    let command = SystemCommand::CreateSibling(CreateSibling { shard: source });
    let target = match propose_system(&access.shards, &command).await {
        Ok(SystemResult::SiblingReady { shard, .. }) => shard,
        Ok(SystemResult::Rejected(rejection)) => return Err(rejection.to_string()),
        other => return Err(format!("failed to create the new shard: {other:?}")),
    };
    for vaults in chosen.chunks(VAULTS_PER_MOVE_MAX) {
        move_vault_batch(access, vaults, source, target).await?;
    }
    Ok((target, chosen.len()))
}

/// The vaults of a shard that can move. Only a node with a replica of `_system` knows them.
fn active_vaults(access: &ClusterAccess, shard: ShardId) -> Vec<VaultRef> {
    let directory = &access.directory.copy;
    let (mut vaults, mut after) = (Vec::new(), None);
    while let Some(page) = directory.vaults(after, None, PAGE_VAULTS).filter(|one| !one.is_empty())
    {
        after = page.last().map(|entity| entity.vault);
        let own = page.iter().filter(|one| one.shard == shard && one.state == VaultState::Active);
        vaults.extend(own.map(|entity| entity.vault));
    }
    vaults
}

/// Moves a batch of vaults, with retries: a busy node that fails to confirm one attempt may confirm the next.
async fn move_vault_batch(
    access: &ClusterAccess,
    vaults: &[VaultRef],
    source: ShardId,
    target: ShardId,
) -> Result<(), String> {
    let is_left = |vault: &VaultRef| {
        let known = access.directory.copy.vault(*vault);
        matches!(known, VaultLookup::Known(entity) if entity.shard == source)
    };
    let mut blocker = String::new();
    for attempt in 0..ATTEMPTS_MAX {
        if attempt > 0 {
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
        let vaults: Vec<VaultRef> = vaults.iter().copied().filter(is_left).collect();
        if vaults.is_empty() {
            return Ok(());
        }
        let request = BeginVaultMove { source, target, vaults };
        match move_vaults(access, request, PAUSE_MAX, VAULT_MOVE_TIMEOUT).await {
            Ok(moved) if moved.owner == target => return Ok(()),
            Ok(_) => blocker = "a node did not confirm in time".to_owned(),
            Err(error) => blocker = error.to_string(),
        }
    }
    Err(blocker)
}
