//! `vault move`, `shard split` and `shard remove`: commands that move vaults between shards.
//!
//! Vaults move in batches. Every intermediate state is valid, so a command can be interrupted at any point.

use std::iter;
use std::time::Duration;

use clap::Args;
use ledger_client::{Client, VaultMove};
use ledger_types::{ShardId, ShardWrites, VaultRef, choose_share};
use serde_json::json;

use super::node::{FAILURES_MAX, POLL_INTERVAL};
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::names::{self, VaultName};
use crate::output::Format;
use crate::{output, session, stdio};

/// Number of vaults per batch.
const VAULTS_AT_ONCE: usize = 64;
/// Attempts per batch. A move that a busy shard rejects may succeed on retry.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
struct PauseOptions {
    /// Start a move only if the expected write pause is at most this many milliseconds [default: 100].
    #[arg(long, value_name = "MS")]
    pause_max: Option<u32>,
}

#[derive(Args, Debug)]
pub(crate) struct MoveOptions {
    /// Vaults to move together, as namespace/vault. The namespace is an ID or a name.
    #[arg(required = true, value_name = "NS/VAULT", value_parser = names::vault)]
    vaults: Vec<VaultName>,
    /// Target shard. If it is on other nodes, the vaults are copied in the background; specify their current shard to
    /// cancel that move.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    shard: u32,
    /// Show whether the move is possible, its steps and the expected write pause, without moving anything.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Wait until a move to other nodes completes.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    pause: PauseOptions,
}

pub(crate) async fn move_vaults(
    options: &MoveOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let (wanted, pause_max) = (ShardId(options.shard.into()), options.pause.pause_max);
    let vaults = session::vaults_to_change(&client, &options.vaults).await?;
    let mut moved = client.move_vaults(&vaults, wanted, options.dry_run, pause_max).await?;
    if options.wait {
        moved = follow(&client, (&vaults, wanted), pause_max, (moved, global)).await?;
    }
    let VaultMove { shard, owner_epoch, duration_ms, obstacle, steps } = &moved;
    let text = match obstacle {
        _ if !steps.is_empty() && options.dry_run => {
            format!("would move to {wanted}, with two pauses of about {duration_ms} ms:")
        }
        Some(obstacle) if !steps.is_empty() => {
            format!("moving to {wanted}, waits: {obstacle}; remaining steps:")
        }
        None if !steps.is_empty() => format!("moving to {wanted}; remaining steps:"),
        Some(obstacle) => format!("stays on {shard}: {obstacle}"),
        None if options.dry_run => {
            format!("would move to {wanted}, with a pause of {duration_ms} ms")
        }
        None => format!("moved to {shard} in {duration_ms} ms, epoch {owner_epoch}"),
    };
    let lines: Vec<Vec<String>> = iter::once(text)
        .chain(steps.iter().map(|step| format!("- {step}")))
        .map(|line| vec![line])
        .collect();
    let json = json!({
        "shard": shard.0, "owner_epoch": owner_epoch, "duration_ms": duration_ms,
        "obstacle": obstacle, "steps": steps, "dry_run": options.dry_run,
    });
    output::lines(global.format(), &lines, &json);
    match obstacle {
        Some(_) if steps.is_empty() => Err(Failure::failed("failed to move the vaults")),
        _ => Ok(()),
    }
}

/// Repeats the request until the background move completes, and prints the next step whenever it changes.
async fn follow(
    client: &Client,
    (vaults, target): (&[VaultRef], ShardId),
    pause_max: Option<u32>,
    (mut moved, global): (VaultMove, &GlobalOptions),
) -> Result<VaultMove, Failure> {
    let (mut printed, mut failures) = (String::new(), 0);
    while let Some(step) = moved.steps.first() {
        let text = match &moved.obstacle {
            Some(obstacle) => format!("{step}; waits: {obstacle}"),
            None => step.clone(),
        };
        if text != printed && global.format() == Format::Table {
            stdio::line(&[&text]);
        }
        printed = text;
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.move_vaults(vaults, target, false, pause_max).await {
            Ok(next) => (moved, failures) = (next, 0),
            // The leader of `_system` may fail during the move.
            Err(_) if failures < FAILURES_MAX => failures += 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(moved)
}

#[derive(Args, Debug)]
pub(crate) struct SplitOptions {
    /// Shard to split.
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    shard: u32,
    /// Number of shards after the split.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(2..=64))]
    into: u32,
    /// Show how many vaults would move, without moving them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pause: PauseOptions,
}

pub(super) async fn split(options: &SplitOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let source = ShardId(options.shard.into());
    let mut vaults = client.shard_vaults(source).await?;
    let (mut total, busiest) = client.shard_writes(source).await?;
    // Each round moves `1 / parts` of the remaining load to a new shard.
    for parts in (2..=options.into).rev() {
        let share = choose_share(&vaults, ShardWrites { total, busiest: &busiest }, parts);
        let mut going = share.iter().peekable();
        vaults.retain(|vault| going.next_if_eq(&vault).is_none());
        total -= total / u64::from(parts);
        if options.dry_run || share.is_empty() {
            show(global, None, share.len());
            continue;
        }
        let target = client.create_sibling_shard(source).await?.map_err(Failure::failed)?;
        move_all(&client, (&share, target), &options.pause, global).await?;
        show(global, Some(target), share.len());
    }
    Ok(())
}

fn show(global: &GlobalOptions, shard: Option<ShardId>, vaults: usize) {
    let name = shard.map_or_else(|| "a new shard".to_owned(), |shard| format!("shard {shard}"));
    let json = json!({ "shard": shard.map(|shard| shard.0), "vaults": vaults });
    output::line(global.format(), &[format!("{name}: {vaults} vaults")], &json);
}

#[derive(Args, Debug)]
pub(crate) struct RemoveOptions {
    /// Shard to remove.
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    shard: u32,
    /// Shard that receives the vaults. Not required if the shard is empty.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    into: Option<u32>,
    #[command(flatten)]
    pause: PauseOptions,
}

pub(super) async fn remove(options: &RemoveOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let shard = ShardId(options.shard.into());
    let vaults = client.shard_vaults(shard).await?;
    if !vaults.is_empty() {
        let text = format!("shard {shard} has {} vaults: specify --into", vaults.len());
        let into = options.into.ok_or_else(|| Failure::usage(text))?;
        move_all(&client, (&vaults, ShardId(into.into())), &options.pause, global).await?;
    }
    if let Some(obstacle) = client.remove_shard(shard).await? {
        return Err(Failure::failed(obstacle));
    }
    let json = json!({ "shard": shard.0, "moved_vaults": vaults.len() });
    let text = format!("removed shard {shard}; {} vaults moved", vaults.len());
    output::line(global.format(), &[text], &json);
    Ok(())
}

/// Moves vaults in batches. Completed batches are not rolled back if a later one fails.
async fn move_all(
    client: &Client,
    (vaults, target): (&[VaultRef], ShardId),
    pause: &PauseOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    for group in vaults.chunks(VAULTS_AT_ONCE) {
        for attempt in 1.. {
            let moved = client.move_vaults(group, target, false, pause.pause_max).await?;
            let moved = follow(client, (group, target), pause.pause_max, (moved, global)).await?;
            let Some(obstacle) = moved.obstacle else { break };
            if attempt == ATTEMPTS_MAX {
                return Err(Failure::failed(obstacle));
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
    }
    Ok(())
}
