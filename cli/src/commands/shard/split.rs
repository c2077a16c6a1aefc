//! `shard split`: moves shares of a shard's vaults to new shards on the same nodes.

use clap::Args;
use ledger_types::{ShardId, ShardWrites, choose_share};
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::vault_moves::{Mover, PauseOptions};
use crate::{output, session};

#[derive(Args, Debug)]
pub(crate) struct SplitOptions {
    /// Shard to split.
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    shard: u32,
    /// Number of shards after the split.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(2..=64))]
    into: u32,
    /// Show how many vaults would move, without moving them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pause: PauseOptions,
}

pub(super) async fn run(options: &SplitOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let mover = Mover { client: &client, pause: &options.pause, format: global.format() };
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
        mover.move_all(&share, target).await?;
        show(global, Some(target), share.len());
    }
    Ok(())
}

#[derive(Serialize)]
struct NewShard {
    /// Number of the new shard; `None` if no shard was created.
    shard: Option<u64>,
    vaults: usize,
}

fn show(global: &GlobalOptions, shard: Option<ShardId>, vaults: usize) {
    let name = shard.map_or_else(|| "a new shard".to_owned(), |shard| format!("shard {shard}"));
    let json = NewShard { shard: shard.map(|shard| shard.0), vaults };
    output::line(global.format(), &[format!("{name}: {vaults} vaults")], &json);
}
