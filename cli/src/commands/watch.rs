//! `watch`: streams one line per block, or per changed key.

use clap::Args;
use ledger_client::{ChangeNotice, ChangeOptions, Client};
use ledger_proto::v1;
use ledger_proto::v1::change::Key;
use ledger_proto::v1::change_filter::Of;
use ledger_types::VaultRef;
use serde::Serialize;

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::time::Timestamp;
use crate::{names, output, session};

#[derive(Args, Debug)]
pub(crate) struct WatchOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// First block height to show [default: the next new block].
    #[arg(long, value_name = "HEIGHT")]
    from: Option<u64>,
    /// Stop after this many blocks, or changed keys with --changes.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Show changed keys instead of blocks. With several filters, a key must match at least one.
    #[arg(long)]
    changes: bool,
    /// With --changes: only entities with this key prefix.
    #[arg(long, value_name = "TEXT", requires = "changes")]
    prefix: Option<String>,
    /// With --changes: only relationships to this resource.
    #[arg(long, requires = "changes")]
    resource: Option<String>,
    /// With --changes: only relationships of this subject.
    #[arg(long, requires = "changes")]
    subject: Option<String>,
}

#[derive(Serialize)]
struct BlockLine {
    vault: String,
    height: u64,
    block_hash: String,
    state_root: String,
    block_time: Timestamp,
}

#[derive(Serialize)]
struct ChangeLine {
    vault: String,
    height: u64,
    kind: String,
    key: String,
    expires_at: Option<Timestamp>,
}

/// Watches until the count is reached or the user stops it.
pub(crate) async fn run(options: &WatchOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, vault) = session::open(global, &options.vault).await?;
    match options.changes {
        true => changes(&client, vault, options, global).await,
        false => blocks(&client, vault, options, global).await,
    }
}

async fn blocks(
    client: &Client,
    vault: VaultRef,
    options: &WatchOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let from = match options.from {
        Some(height) => height,
        None => client.tip(vault).await?.height + 1,
    };
    let mut watch = client.watch_blocks(vault, from);
    let mut left = options.count.unwrap_or(u64::MAX);
    while left > 0 {
        let block = watch.next().await?;
        let (hash, root) = (block.block_hash.to_string(), block.state_root.to_string());
        let json = BlockLine {
            vault: vault.to_string(),
            height: block.height,
            block_hash: hash.clone(),
            state_root: root.clone(),
            block_time: Timestamp::from_nanos(block.timestamp_ns),
        };
        output::line(global.format(), &[block.height.to_string(), hash, root], &json);
        left -= 1;
    }
    Ok(())
}

async fn changes(
    client: &Client,
    vault: VaultRef,
    options: &WatchOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let filter = |of| v1::ChangeFilter { of: Some(of), relation: None };
    let filters = [
        options.prefix.clone().map(Of::EntityPrefix),
        options.resource.clone().map(Of::Resource),
        options.subject.clone().map(Of::Subject),
    ];
    let filters = filters.into_iter().flatten().map(filter).collect();
    let start_height = options.from;
    let wanted = ChangeOptions { start_height, filters, ..ChangeOptions::default() };
    let mut watch = client.watch_changes(vault, wanted);
    let mut left = options.count.unwrap_or(u64::MAX);
    while left > 0 {
        let ChangeNotice::Block { height, changes, .. } = watch.next().await? else { continue };
        for change in changes {
            let kind = names::of_wire(change.kind().as_str_name(), "CHANGE_KIND_");
            let key = match change.key {
                Some(Key::Entity(key)) => key,
                Some(Key::Relationship(one)) => {
                    names::relationship_text(&one.resource, &one.relation, &one.subject)
                }
                None => continue,
            };
            let json = ChangeLine {
                vault: vault.to_string(),
                height,
                kind: kind.clone(),
                key: key.clone(),
                expires_at: change.expires_at.and_then(Timestamp::of_expiry),
            };
            output::line(global.format(), &[height.to_string(), kind, key], &json);
            left = left.saturating_sub(1);
            if left == 0 {
                break;
            }
        }
    }
    Ok(())
}
