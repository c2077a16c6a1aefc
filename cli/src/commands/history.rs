//! `history`: the versions of a key, each verified, newest first.
//!
//! Owns how far back to search for a removed key. Unproved answers of nodes only say where to look. Where the output
//! depends on one, it says so.

use clap::Args;
use ledger_client::{
    ChangeNotice, ChangeOptions, Client, ClientError, HistoryEnd, KeyHistory, KeyVersion, Reason,
    Relationship, VerifiedOptions,
};
use ledger_proof::BlockHeader;
use ledger_proof::display::{self, rfc3339};
use ledger_proto::v1;
use ledger_proto::v1::change::Key;
use ledger_proto::v1::change_filter::Of;
use ledger_types::{StateKey, VaultRef};
use serde_json::{Value, json};

use crate::args::{GlobalOptions, RelationshipParts, VaultChoice};
use crate::commands::get::state_keys;
use crate::failure::Failure;
use crate::output::Format;
use crate::progress_display::ProgressDisplay;
use crate::{names, output, session, verified};

#[derive(Args, Debug)]
pub(crate) struct HistoryOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Relationship, resource#relation@subject.
    #[arg(value_parser = names::relationship, conflicts_with_all = ["key", "resource", "relation", "subject"])]
    relationship: Option<Relationship>,
    #[command(flatten)]
    parts: RelationshipParts,
    /// Entity.
    #[arg(long, short = 'k', conflicts_with_all = ["resource", "relation", "subject"])]
    key: Option<String>,
    /// Most versions to show, newest first.
    #[arg(long, default_value_t = 100)]
    limit: usize,
    /// Height to start at [default: the newest].
    #[arg(long, value_name = "HEIGHT")]
    at_height: Option<u64>,
    /// Include every write acknowledged before this read.
    #[arg(long, conflicts_with = "at_height")]
    linearizable: bool,
}

/// Shows the versions of one key, from the newest back.
pub(crate) async fn run(options: &HistoryOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let relationship = options.relationship.clone().or_else(|| options.parts.relationship());
    let relationships: Vec<_> = relationship.into_iter().collect();
    let names: Vec<String> = options.key.iter().cloned().collect();
    let keys = state_keys(&relationships, &names)?;
    let [key]: [StateKey; 1] =
        keys.try_into().map_err(|_| Failure::failed("give --key, or one relationship"))?;
    let session = verified::open(global, &options.vault).await?;
    let (client, vault) = (&session.client, session.vault);
    let consistency = session::consistency(options.linearizable);
    let from = VerifiedOptions { consistency, min_height: 0, at_height: options.at_height };
    let history = client.key_history(vault, &key, options.limit, from).await?;
    let removal = match history.end {
        HistoryEnd::Absent => Some(find_removal(client, &history, options, global).await?),
        _ => None,
    };
    let format = global.format();
    let versions = match &removal {
        Some(Removal::Proved { header, before }) => {
            let json = json!({ "removed_height": header.height });
            show_row(format, header.height, Some(header), "absent", json);
            &before.versions
        }
        _ => &history.versions,
    };
    versions.iter().for_each(|version| show(format, version));
    let end = removal.as_ref().map_or_else(|| end_text(&history.end), Removal::text);
    let query = format!("history of {}", display::key(history.key.as_bytes()));
    let context = session.context().await?;
    let mut json = context.json(&query, &history.block);
    json["versions"] = json!(versions.len());
    json["end"] = json!(end);
    output::line(format, &[format!("{}; {end}", context.summary(&query, &history.block))], &json);
    Ok(())
}

/// The past of a key that is proved absent.
enum Removal {
    /// This block removed it. That no later block changed it is a node's word.
    Proved { header: Box<BlockHeader>, before: Box<KeyHistory> },
    /// A node reports a removal at this height, but no proof of it.
    NotKept(u64),
    /// A node reports that no block ever removed it.
    Never,
    /// The search did not finish in time.
    Unknown,
}

impl Removal {
    fn text(&self) -> String {
        let past = match self {
            Removal::Proved { before, .. } => {
                let end = end_text(&before.end);
                format!("{end}; not verified: a node reports that this removal was the last")
            }
            Removal::NotKept(height) => {
                format!("not verified: a node reports a removal in block {height}, no longer kept")
            }
            Removal::Never => "not verified: a node reports that it never existed".to_owned(),
            Removal::Unknown => "--at-height looks at an earlier block".to_owned(),
        };
        format!("there is no such key at this block; {past}")
    }
}

/// Searches for the block that removed the key of an empty history, and proves the versions before it. Errors: the key
/// was present after the reported block, or absent before it.
async fn find_removal(
    client: &Client,
    absent: &KeyHistory,
    options: &HistoryOptions,
    global: &GlobalOptions,
) -> Result<Removal, Failure> {
    let (key, BlockHeader { vault, height: height_max, .. }) = (&absent.key, absent.block.header);
    let _display = ProgressDisplay::without_end("looking for the block that removed it");
    let lookup = last_removal(client, vault, key, height_max);
    let height = match tokio::time::timeout(global.deadline, lookup).await {
        Ok(Ok(Some(height))) => height,
        Ok(Ok(None)) => return Ok(Removal::Never),
        Ok(Err(_)) | Err(_) => return Ok(Removal::Unknown),
    };
    let at = VerifiedOptions::at_height;
    let proofs = async {
        let after = client.key_history(vault, key, 0, at(height)).await?;
        let before = client.key_history(vault, key, options.limit, at(height.saturating_sub(1)));
        Ok::<_, ClientError>((after, before.await?))
    };
    let (after, before) = match proofs.await {
        Err(error) if error.reason() == Some(&Reason::HeightUnavailable) => {
            return Ok(Removal::NotKept(height));
        }
        proved => proved?,
    };
    if after.end != HistoryEnd::Absent || before.end == HistoryEnd::Absent {
        let problem = format!("block {height} did not remove the key, as a node reported");
        return Err(Failure::refused(problem));
    }
    Ok(Removal::Proved { header: Box::new(after.block.header), before: Box::new(before) })
}

/// The last block up to a height that removed the key, as reported by a node without proof; `None` if no block did.
async fn last_removal(
    client: &Client,
    vault: VaultRef,
    key: &StateKey,
    height_max: u64,
) -> Result<Option<u64>, Failure> {
    let filter = match StateKey::as_relationship(key.as_bytes()) {
        Some((resource, relation, _)) => v1::ChangeFilter {
            of: Some(Of::Resource(resource.to_owned())),
            relation: Some(relation.to_owned()),
        },
        None => v1::ChangeFilter {
            of: StateKey::as_entity(key.as_bytes()).map(|name| Of::EntityPrefix(name.to_owned())),
            relation: None,
        },
    };
    let wanted = ChangeOptions {
        start_height: Some(1),
        filters: vec![filter],
        heartbeat_ms: Some(1_000),
        ..ChangeOptions::default()
    };
    let mut watch = client.watch_changes(vault, wanted);
    let mut removed = None;
    loop {
        match watch.next().await? {
            ChangeNotice::Block { height, .. } if height > height_max => return Ok(removed),
            ChangeNotice::Block { height, changes, .. } => {
                if changes.iter().any(|change| removes(change, key)) {
                    removed = Some(height);
                }
            }
            ChangeNotice::Heartbeat { next_height, tip_height } if next_height > tip_height => {
                return Ok(removed);
            }
            ChangeNotice::Heartbeat { .. } => {}
        }
    }
}

fn removes(change: &v1::Change, key: &StateKey) -> bool {
    let changed = match &change.key {
        Some(Key::Entity(name)) => StateKey::entity(name),
        Some(Key::Relationship(one)) => {
            StateKey::by_resource(&one.resource, &one.relation, &one.subject)
        }
        None => return false,
    };
    changed == *key && matches!(change.kind(), v1::ChangeKind::Deleted | v1::ChangeKind::Expired)
}

fn show(format: Format, version: &KeyVersion) {
    let record = &version.record;
    let (text, mut json) = match &version.value {
        Some(value) => (verified::value_cell(value), output::value_json(value)),
        None => (format!("expired at {}", rfc3339(record.expires_at)), json!({})),
    };
    json["modified_height"] = json!(record.modified_height);
    json["created_height"] = json!(record.created_height);
    json["expires_at"] = json!(record.expires_at);
    json["proved_at"] = json!(version.proved_at);
    show_row(format, record.modified_height, version.header.as_ref(), &text, json);
}

/// Shows what the block at a height made of the key, with the block's time if its header is known.
fn show_row(
    format: Format,
    height: u64,
    header: Option<&BlockHeader>,
    text: &str,
    mut json: Value,
) {
    let time = header.map(BlockHeader::time);
    json["block_time"] = json!(time);
    let cells = [&format!("block {height}"), time.as_deref().unwrap_or("time unknown"), text];
    output::line(format, &cells, &json);
}

fn end_text(end: &HistoryEnd) -> String {
    match end {
        HistoryEnd::Absent => "there is no such key at this block".to_owned(),
        HistoryEnd::Created => "the last one shown created the key".to_owned(),
        HistoryEnd::Limit => "there may be earlier ones".to_owned(),
        HistoryEnd::NotKept { floor } => {
            let kept = floor.map(|floor| format!(", only states from block {floor} on"));
            let kept = kept.unwrap_or_default();
            format!("not verified: a node reports that earlier ones are not kept{kept}")
        }
    }
}
