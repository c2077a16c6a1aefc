//! `shard remove`: moves all vaults off a shard, then removes it.

use clap::Args;
use ledger_types::ShardId;
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::vault_moves::{Mover, PauseOptions};
use crate::{output, session};

#[derive(Args, Debug)]
pub(crate) struct RemoveOptions {
    /// Shard to remove.
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    shard: u32,
    /// Shard that receives the vaults. Not required if the shard is empty.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..))]
    into: Option<u32>,
    #[command(flatten)]
    pause: PauseOptions,
}

#[derive(Serialize)]
struct RemovedShard {
    shard: u64,
    moved_vaults: usize,
}

pub(super) async fn run(options: &RemoveOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let shard = ShardId(options.shard.into());
    let vaults = client.shard_vaults(shard).await?;
    if !vaults.is_empty() {
        let text = format!("shard {shard} has {} vaults: specify --into", vaults.len());
        let into = options.into.ok_or_else(|| Failure::usage(text))?;
        let mover = Mover { client: &client, pause: &options.pause, format: global.format() };
        mover.move_all(&vaults, ShardId(into.into())).await?;
    }
    if let Some(blocker) = client.remove_shard(shard).await? {
        return Err(Failure::failed(blocker));
    }
    let json = RemovedShard { shard: shard.0, moved_vaults: vaults.len() };
    let text = format!("removed shard {shard}; {} vaults moved", vaults.len());
    output::line(global.format(), &[text], &json);
    Ok(())
}
