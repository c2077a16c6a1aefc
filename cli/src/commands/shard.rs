//! `shard`: lists and adds shards, and declares the split and remove commands.

use clap::Args;
use ledger_client::Client;
use ledger_proto::v1;
use serde_json::Value;

use super::rows::{SHARD_COLUMNS, shard_json, shard_row};
use crate::args::GlobalOptions;
use crate::commands::{leaderless, shard_moves};
use crate::failure::Failure;
use crate::survey::Answered;
use crate::{output, session, survey};

commands! {
    ShardCommand {
        /// List the shards with their nodes and load.
        ["ledger-cli shard list --hot"]
        List(ListOptions) => list,
        /// Create data shards. New vaults are spread over the emptier half of all shards.
        ["ledger-cli shard add 4"]
        Add(AddOptions) => add,
        /// Split a shard into several shards on the same nodes, with equal shares of the write load.
        ["ledger-cli shard split 3 --into 4"]
        Split(shard_moves::SplitOptions) => shard_moves::split,
        /// Move all vaults to another shard, then remove the shard.
        ["ledger-cli shard remove 3 --into 1"]
        Remove(shard_moves::RemoveOptions) => shard_moves::remove,
    }
}

#[derive(Args, Debug)]
pub(crate) struct ListOptions {
    /// Show only hot shards: those with a high write rate that is more than half of their leader node's total.
    #[arg(long)]
    hot: bool,
}

async fn list(options: &ListOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let question = |client: Client| async move { client.list_shards().await };
    let mut shards = match Box::pin(survey::ask_leader(global, question)).await? {
        Answered::Leader(shards) => shards,
        Answered::Others(error, _) if options.hot => {
            let problem = "only the leader of `_system` knows which shards are hot";
            return Err(Failure::failed(format!("{problem}, and it did not respond: {error}")));
        }
        Answered::Others(error, answers) => return leaderless::shards(global, &error, &answers),
    };
    shards.retain(|shard| shard.is_hot || !options.hot);
    show(global, &shards);
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct AddOptions {
    /// Number of shards to create.
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1024))]
    count: u32,
}

async fn add(options: &AddOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let shards = session::connect(global).await?.add_shards(options.count).await?;
    show(global, &shards);
    Ok(())
}

fn show(global: &GlobalOptions, shards: &[v1::OperatedShard]) {
    let json: Vec<Value> = shards.iter().map(shard_json).collect();
    output::rows(
        global.format(),
        SHARD_COLUMNS,
        shards.iter().map(shard_row).collect(),
        &json.into(),
    );
}
