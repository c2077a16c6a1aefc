//! `shard`: lists and adds shards, and declares the split and remove commands.

mod remove;
mod split;

use clap::Args;
use ledger_client::Client;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::output::{self, bytes_text};
use crate::session;
use crate::status::{ClusterStatus, Shard, ShardLoad};
use crate::survey::{self, Replied};

const COLUMNS: &[&str] =
    &["shard", "nodes", "leader", "vaults", "bytes", "writes/s", "reads/s", "load", "change"];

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
        Split(split::SplitOptions) => split::run,
        /// Move all vaults to another shard, then remove the shard.
        ["ledger-cli shard remove 3 --into 1"]
        Remove(remove::RemoveOptions) => remove::run,
    }
}

#[derive(Args, Debug)]
pub(crate) struct ListOptions {
    /// Show only hot shards: those with a high write rate that is more than half of their leader node's total.
    #[arg(long)]
    hot: bool,
}

async fn list(options: &ListOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let probe = |client: Client| async move { client.list_shards().await };
    let mut shards = match Box::pin(survey::query_leader(global, probe)).await? {
        Replied::Leader(shards) => shards,
        Replied::Others(error, _) if options.hot => {
            let problem = "only the leader of `_system` knows which shards are hot";
            return Err(Failure::failed(format!("{problem}, and it did not respond: {error}")));
        }
        Replied::Others(error, responses) => {
            let status = ClusterStatus::from_responses(&responses);
            show(global, &status.shards);
            return status.exit_after_fallback(&error);
        }
    };
    shards.retain(|shard| shard.is_hot || !options.hot);
    show(global, &shards.iter().map(Shard::of_listed).collect::<Vec<_>>());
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
    show(global, &shards.iter().map(Shard::of_listed).collect::<Vec<_>>());
    Ok(())
}

fn show(global: &GlobalOptions, shards: &[Shard]) {
    output::rows(global.format(), COLUMNS, shards.iter().map(row).collect(), &shards);
}

fn row(shard: &Shard) -> Vec<String> {
    let mut row = vec![
        shard.number.to_string(),
        shard.voters.join(","),
        shard.leader.clone().unwrap_or_default(),
        shard.vaults.to_string(),
    ];
    if let Some(load) = &shard.load {
        row.extend([
            bytes_text(load.bytes),
            load.writes_per_second.to_string(),
            load.reads_per_second.to_string(),
            load_text(load),
            change_text(load),
        ]);
    }
    row.resize(COLUMNS.len(), "?".to_owned());
    row
}

fn load_text(load: &ShardLoad) -> String {
    match &load.dominant_vault {
        Some(vault) => format!("hot, and a split does not help: vault {vault} dominates the load"),
        None if load.hot => "hot".to_owned(),
        None => String::new(),
    }
}

/// Describes the replicas that are being added, with the progress of each transfer, and the other pending changes.
fn change_text(load: &ShardLoad) -> String {
    let added = |node: &String| match load.copies.iter().find(|copy| copy.node == *node) {
        Some(copy) => format!("{node} ({} % of {})", copy.percent(), bytes_text(copy.bytes)),
        None => node.clone(),
    };
    let added: Vec<String> = load.adding.iter().map(added).collect();
    let parts = [("adding", &added), ("removing", &load.removing)];
    let parts = parts.iter().filter(|(_, nodes)| !nodes.is_empty());
    let mut texts: Vec<String> =
        parts.map(|(verb, nodes)| format!("{verb} {}", nodes.join(", "))).collect();
    texts.extend(load.moving_vaults_to.map(|target| format!("moving vaults to {target}")));
    texts.join(", ")
}

#[cfg(test)]
mod tests {
    use ledger_proto::v1;

    use super::*;
    use crate::example::replies;

    #[test]
    fn change_text_shows_progress_of_replica_copy() {
        let text = |received_bytes, bytes| {
            let shard = v1::OperatedShard {
                adding: vec!["3".to_owned(), "4".to_owned()],
                removing: vec!["0".to_owned()],
                copies: vec![v1::ReplicaCopy { node: "3".to_owned(), received_bytes, bytes }],
                ..v1::OperatedShard::default()
            };
            change_text(&Shard::of_listed(&shard).load.unwrap())
        };
        assert_eq!(text(3 << 29, 3 << 30), "adding 3 (50 % of 3.0 GiB), 4, removing 0");
        assert_eq!(text(0, 0), "adding 3 (0 % of 0 B), 4, removing 0");
        assert_eq!(text(u64::MAX, 1024), "adding 3 (100 % of 1.0 KiB), 4, removing 0");
    }

    #[test]
    fn row_of_fallback_shows_only_reported_values() {
        let status = ClusterStatus::from_responses(&replies(3, &[1], &[&[1, 2, 3], &[2, 3]]));
        assert_eq!(row(&status.shards[1]).join("|"), "1|1,2|1|3|?|?|?|?|?");
    }
}
