//! The split controller: creates a sibling of a hot shard on the same nodes, and moves vaults with about half of the
//! writes to it.
//!
//! Every intermediate state is valid, so a split needs no rollback, and the next leader of `_system` need not resume
//! it.

use std::sync::Arc;
use std::time::Duration;

use ledger_meta_commands::vault_move::VAULTS_PER_MOVE_MAX;
use ledger_meta_commands::{BeginVaultMove, CreateSibling, SystemCommand, SystemResult};
use ledger_proof::system_entity::VaultState;
use ledger_types::{Backoff, ShardId, ShardWrites, VaultRef, choose_share};
use tracing::{info, warn};

use super::operation::{Context, Poll};
use super::outcome::{Outcome, Requeue};
use super::propose::update_metadata;
use super::vault_move::move_vaults;
use super::view::NodeView;
use crate::planner::ShardLoad;

/// Maximum expected write pause of a vault move. Higher than for operators, who can retry at a quieter time, which a
/// hot shard never has.
const PAUSE_MAX: Duration = Duration::from_millis(500);
const VAULT_MOVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Retries of a batch of vaults: a busy node that fails to confirm one attempt may confirm the next.
const BATCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE_VAULTS: usize = 1_000;

/// Waits one interval, then splits the shard that the planner has chosen, on a best-effort basis.
pub(super) fn reconcile(cx: &mut Context<'_>, interval: Duration) -> Poll<Outcome> {
    if !cx.read(|node| node.leads(ShardId::SYSTEM)) {
        return Ok(Ok(Requeue::No));
    }
    cx.sleep(interval)?;
    if let Some(hot) = cx.read(|node| node.with_planner(|planner, _, _| planner.requested_split()))
    {
        let (shard, writes) = (hot.shard.0, hot.writes_per_second);
        cx.log(|| info!(shard, writes, "splitting hot shard"));
        match move_half_of_load(cx, &hot)? {
            Ok((target, vaults)) => info!(shard, to = target.0, vaults, "split hot shard"),
            Err(blocker) => warn!(shard, blocker, "failed to split hot shard completely"),
        }
        cx.read(|node| node.with_planner(|planner, now, _| planner.split_finished(now, hot.shard)));
    }
    Ok(Ok(Requeue::Now))
}

/// Returns the new shard and how many vaults it got.
fn move_half_of_load(
    cx: &mut Context<'_>,
    hot: &ShardLoad,
) -> Poll<Result<(ShardId, usize), String>> {
    let source = hot.shard;
    let chosen: Arc<[VaultRef]> = cx.read(|node| {
        let writes = ShardWrites { total: hot.writes_per_second, busiest: &hot.busiest_vaults };
        choose_share(&active_vaults(node, source), writes, 2).into()
    });
    if chosen.is_empty() {
        return Ok(Err("the shard has only one vault".to_owned()));
    }
    let command = SystemCommand::CreateSibling(CreateSibling { shard: source });
    let target = match try_ok!(update_metadata(cx, &command)?) {
        SystemResult::SiblingReady { shard, .. } => shard,
        other => return Ok(Err(format!("failed to create the new shard: {other:?}"))),
    };
    for vaults in chosen.chunks(VAULTS_PER_MOVE_MAX) {
        try_ok!(
            cx.retry(BATCH_BACKOFF, BATCH_TIMEOUT, |cx| move_batch(cx, vaults, source, target))?
        );
    }
    Ok(Ok((target, chosen.len())))
}

/// The vaults of a shard that can move. Only a node with a replica of `_system` knows them.
fn active_vaults(node: &dyn NodeView, shard: ShardId) -> Vec<VaultRef> {
    let (mut vaults, mut after) = (Vec::new(), None);
    loop {
        let page = node.directory().vaults(after, None, PAGE_VAULTS).unwrap_or_default();
        let Some(last) = page.last() else { return vaults };
        after = Some(last.vault);
        let own = page.iter().filter(|one| one.shard == shard && one.state == VaultState::Active);
        vaults.extend(own.map(|entity| entity.vault));
    }
}

/// Moves those of the vaults that are still on the source.
fn move_batch(
    cx: &mut Context<'_>,
    vaults: &[VaultRef],
    source: ShardId,
    target: ShardId,
) -> Poll<Result<(), String>> {
    let vaults: Vec<VaultRef> = cx.read(|node| {
        let remains =
            |vault: &VaultRef| node.cached_vault(*vault).is_some_and(|one| one.shard == source);
        vaults.iter().copied().filter(remains).collect()
    });
    if vaults.is_empty() {
        return Ok(Ok(()));
    }
    let request = BeginVaultMove { source, target, vaults };
    Ok(match move_vaults(cx, &request, PAUSE_MAX, VAULT_MOVE_TIMEOUT)? {
        Ok(moved) if moved.owner == target => Ok(()),
        Ok(_) => Err("a node did not confirm in time".to_owned()),
        Err(error) => Err(error.to_string()),
    })
}
