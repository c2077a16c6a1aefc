//! `history`: the versions of a key, each verified, newest first.
//!
//! Owns how far back to search for a removed key. Unproved answers of nodes only say where to look; they are never
//! shown.

use clap::Args;
use ledger_client::{
    ChangeNotice, ChangeOptions, Client, HistoryEnd, KeyHistory, KeyVersion, Reason, Relationship,
    VerifiedOptions,
};
use ledger_proto::v1;
use ledger_proto::v1::change::Key;
use ledger_proto::v1::change_filter::Of;
use ledger_types::{StateKey, VaultRef};
use serde_json::json;

use crate::args::{GlobalOptions, RelationshipParts, VaultChoice};
use crate::commands::get::state_keys;
use crate::failure::Failure;
use crate::output::Format;
use crate::progress_display::ProgressDisplay;
use crate::{names, output, session};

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
    let (client, vault) = session::open(global, &options.vault).await?;
    let consistency = session::consistency(options.linearizable);
    let from = VerifiedOptions { consistency, min_height: 0, at_height: options.at_height };
    let mut history = client.key_history(vault, &key, options.limit, from).await?;
    let mut gone = Removal::No;
    if history.versions.is_empty() && history.end == HistoryEnd::Absent {
        let display = ProgressDisplay::without_end("looking for the block that removed it");
        let lookup = last_removal(&client, vault, &key, options.at_height.unwrap_or(u64::MAX));
        gone = match tokio::time::timeout(global.deadline, lookup).await {
            Ok(Ok(Some(height))) => Removal::Since(height),
            Ok(Ok(None)) => Removal::Never,
            Ok(Err(_)) | Err(_) => Removal::Unknown,
        };
        drop(display);
        if let Removal::Since(height) = gone {
            history = before_removal(&client, vault, &key, (height, options.limit)).await?;
            let json = json!({ "removed_height": height });
            output::line(global.format(), &[&*format!("block {height}"), "absent"], &json);
        }
    }
    for version in &history.versions {
        show(global.format(), version);
    }
    let end = end_text(&history.end, gone);
    let json = json!({ "versions": history.versions.len(), "end": end });
    output::line(global.format(), &[format!("verified: {end}")], &json);
    Ok(())
}

/// What is known about an absent key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Removal {
    /// It is present.
    No,
    /// The block of this height removed it.
    Since(u64),
    /// No block ever changed it.
    Never,
    /// The search did not finish in time.
    Unknown,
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

/// The versions before the block that removed the key. Errors: the key was present after that block, or absent before
/// it.
async fn before_removal(
    client: &Client,
    vault: VaultRef,
    key: &StateKey,
    (height, limit): (u64, usize),
) -> Result<KeyHistory, Failure> {
    let after = client.key_history(vault, key, 1, VerifiedOptions::at_height(height)).await;
    if after.as_ref().is_err_and(|error| error.reason() == Some(&Reason::HeightUnavailable)) {
        let end = HistoryEnd::NotKept { floor: None };
        return Ok(KeyHistory { versions: Vec::new(), end });
    }
    let after = after?;
    let before = VerifiedOptions::at_height(height.saturating_sub(1));
    let history = client.key_history(vault, key, limit, before).await?;
    if after.versions.is_empty() && !history.versions.is_empty() {
        return Ok(history);
    }
    Err(Failure::refused(format!("block {height} did not remove the key, as a node reported")))
}

fn show(format: Format, version: &KeyVersion) {
    let record = &version.record;
    let (text, mut json) = match &version.value {
        Some(value) if value.is_empty() => ("present".into(), output::value_json(value)),
        Some(value) => (output::value_text(value), output::value_json(value)),
        None => (format!("expired at {}", record.expires_at).into(), json!({})),
    };
    json["modified_height"] = json!(record.modified_height);
    json["created_height"] = json!(record.created_height);
    json["expires_at"] = json!(record.expires_at);
    json["proved_at"] = json!(version.proved_at);
    let block = format!("block {}", record.modified_height);
    output::line(format, &[block.as_str(), &*text], &json);
}

fn end_text(end: &HistoryEnd, gone: Removal) -> String {
    match end {
        HistoryEnd::Absent if gone == Removal::Unknown => {
            "there is no such key now; --at-height looks at an earlier block".to_owned()
        }
        HistoryEnd::Absent => "there is no such key".to_owned(),
        HistoryEnd::Created => "the last one shown created the key".to_owned(),
        HistoryEnd::Limit => "there may be earlier ones".to_owned(),
        HistoryEnd::NotKept { floor: Some(floor) } => {
            format!("earlier ones are not kept: states from block {floor} on are")
        }
        HistoryEnd::NotKept { floor: None } => "earlier ones are not kept".to_owned(),
    }
}
