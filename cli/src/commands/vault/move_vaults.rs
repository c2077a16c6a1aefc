//! `vault move`: moves vaults to another shard while they stay online.

use std::iter;

use clap::Args;
use ledger_client::VaultMove;
use ledger_types::ShardId;
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::names::{self, VaultName};
use crate::vault_moves::{Mover, PauseOptions};
use crate::{output, session};

#[derive(Args, Debug)]
pub(crate) struct MoveOptions {
    /// Vaults to move together, as namespace/vault. The namespace is an ID or a name.
    #[arg(required = true, value_name = "NS/VAULT", value_parser = names::vault)]
    vaults: Vec<VaultName>,
    /// Target shard. If it is on other nodes, the vaults are copied in the background; specify their current shard to
    /// cancel that move.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..))]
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

#[derive(Serialize)]
struct MoveReport<'a> {
    shard: u64,
    owner_epoch: u64,
    duration_ms: u64,
    blocker: Option<&'a str>,
    steps: &'a [String],
    dry_run: bool,
}

pub(crate) async fn run(options: &MoveOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let wanted = ShardId(options.shard.into());
    let mover = Mover { client: &client, pause: &options.pause, format: global.format() };
    let vaults = session::vaults_to_change(&client, &options.vaults).await?;
    let mut moved = mover.request(&vaults, wanted, options.dry_run).await?;
    if options.wait {
        moved = mover.follow(&vaults, wanted, moved).await?;
    }
    let VaultMove { shard, owner_epoch, duration_ms, blocker, steps } = &moved;
    let text = match blocker {
        _ if !steps.is_empty() && options.dry_run => {
            format!("would move to {wanted}, with two pauses of about {duration_ms} ms:")
        }
        Some(reason) if !steps.is_empty() => {
            format!("moving to {wanted}, blocked: {reason}; remaining steps:")
        }
        None if !steps.is_empty() => format!("moving to {wanted}; remaining steps:"),
        Some(reason) => format!("stays on {shard}: {reason}"),
        None if options.dry_run => {
            format!("would move to {wanted}, with a pause of {duration_ms} ms")
        }
        None => format!("moved to {shard} in {duration_ms} ms, epoch {owner_epoch}"),
    };
    let lines: Vec<Vec<String>> = iter::once(text)
        .chain(steps.iter().map(|step| format!("- {step}")))
        .map(|line| vec![line])
        .collect();
    let json = MoveReport {
        shard: shard.0,
        owner_epoch: *owner_epoch,
        duration_ms: *duration_ms,
        blocker: blocker.as_deref(),
        steps,
        dry_run: options.dry_run,
    };
    output::lines(global.format(), &lines, &json);
    match blocker {
        Some(_) if steps.is_empty() => Err(Failure::failed("failed to move the vaults")),
        _ => Ok(()),
    }
}
