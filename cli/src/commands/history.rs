//! `history`: shows the verified versions of a key, newest first.
//!
//! For a deleted key, the command searches for the block that deleted it. Unverified responses serve only as hints for
//! that search, and output that depends on one is marked as not verified.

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
use serde::Serialize;

use crate::args::{GlobalOptions, RelationshipParts, VaultChoice};
use crate::failure::Failure;
use crate::json::EntityValue;
use crate::output::{self, Format};
use crate::progress_display::ProgressDisplay;
use crate::time::Timestamp;
use crate::verified::{self, Provenance};
use crate::{help, names, session};

#[derive(Args, Debug)]
pub(crate) struct HistoryOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// The relationship, as resource#relation@subject.
    #[arg(value_parser = names::relationship, conflicts_with_all = ["key", "resource", "relation", "subject"])]
    relationship: Option<Relationship>,
    #[command(flatten)]
    parts: RelationshipParts,
    /// Key of the entity.
    #[arg(long, short = 'k', conflicts_with_all = ["resource", "relation", "subject"])]
    key: Option<String>,
    /// Maximum number of versions to show, newest first.
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
    /// Block height to start at [default: the latest].
    #[arg(long, value_name = "HEIGHT", help_heading = help::CONSISTENCY)]
    at_height: Option<u64>,
    /// Use a linearizable read, which reflects every previously acknowledged write.
    #[arg(long, conflicts_with = "at_height", help_heading = help::CONSISTENCY)]
    linearizable: bool,
}

#[derive(Serialize)]
struct VersionLine {
    #[serde(flatten)]
    value: Option<EntityValue>,
    modified_height: u64,
    created_height: u64,
    expires_at: Option<Timestamp>,
    /// Height of the block that the version was proved against.
    proved_at: u64,
    block_time: Option<String>,
}

#[derive(Serialize)]
struct RemovalLine {
    removed_height: u64,
    block_time: String,
}

#[derive(Serialize)]
struct SummaryLine<'a> {
    #[serde(flatten)]
    provenance: Provenance,
    versions: usize,
    end: &'a str,
}

/// Shows the versions of one key, from the newest back.
pub(crate) async fn run(options: &HistoryOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let relationship = options.relationship.clone().or_else(|| options.parts.relationship());
    let relationships: Vec<_> = relationship.into_iter().collect();
    let keys = names::state_keys(&relationships, options.key.as_slice())?;
    let [key]: [StateKey; 1] =
        keys.try_into().map_err(|_| Failure::failed("specify either --key or one relationship"))?;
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
            let json = RemovalLine { removed_height: header.height, block_time: header.time() };
            show_row(format, header.height, Some(header), "absent", &json);
            &before.versions
        }
        _ => &history.versions,
    };
    versions.iter().for_each(|version| show(format, version));
    let end = removal.as_ref().map_or_else(|| end_text(&history.end), Removal::text);
    let query = format!("history of {}", display::key(history.key.as_bytes()));
    let context = session.context().await?;
    let provenance = context.provenance(&query, &history.block);
    let json = SummaryLine { provenance, versions: versions.len(), end: &end };
    output::line(format, &[format!("{}; {end}", context.summary(&query, &history.block))], &json);
    Ok(())
}

/// Result of searching for the deletion of a key that is proved absent.
enum Removal {
    /// The key was proved to be deleted by this block. Later blocks are not checked for modifications.
    Proved { header: Box<BlockHeader>, before: Box<KeyHistory> },
    /// A node reports a deletion at this height, but no longer has a proof of it.
    NotKept(u64),
    /// A node reports, without proof, that the key was never deleted.
    Never,
    /// The search failed or timed out.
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
                format!(
                    "not verified: a node reports a removal in block {height}, which is no longer retained"
                )
            }
            Removal::Never => "not verified: a node reports that it never existed".to_owned(),
            Removal::Unknown => "use --at-height to query an earlier block".to_owned(),
        };
        format!("there is no such key at this block; {past}")
    }
}

/// Searches for the block that deleted an absent key, and verifies the versions before it. Fails if the key was present
/// after the reported block, or absent before it.
async fn find_removal(
    client: &Client,
    absent: &KeyHistory,
    options: &HistoryOptions,
    global: &GlobalOptions,
) -> Result<Removal, Failure> {
    let (key, BlockHeader { vault, height: height_max, .. }) = (&absent.key, absent.block.header);
    let _display = ProgressDisplay::without_end("searching for the block that removed the key");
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
        let problem = format!(
            "a node reported that block {height} removed the key, but the proofs contradict it"
        );
        return Err(Failure::rejected(problem));
    }
    Ok(Removal::Proved { header: Box::new(after.block.header), before: Box::new(before) })
}

/// Returns the last block up to `height_max` that deleted the key, as reported by a node without proof, or `None`.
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
    let text = match &version.value {
        Some(value) => verified::value_cell(value),
        None => format!("expired at {}", rfc3339(record.expires_at)),
    };
    let json = VersionLine {
        value: version.value.as_deref().map(EntityValue::from_bytes),
        modified_height: record.modified_height,
        created_height: record.created_height,
        expires_at: Timestamp::of_expiry(record.expires_at),
        proved_at: version.proved_at,
        block_time: version.header.as_ref().map(BlockHeader::time),
    };
    show_row(format, record.modified_height, version.header.as_ref(), &text, &json);
}

/// Prints the key's state after the block at `height`, with the block time if the header is known.
fn show_row(
    format: Format,
    height: u64,
    header: Option<&BlockHeader>,
    text: &str,
    json: &impl Serialize,
) {
    let time = header.map(BlockHeader::time);

    let cells = [&format!("block {height}"), time.as_deref().unwrap_or("time unknown"), text];
    output::line(format, &cells, json);
}

fn end_text(end: &HistoryEnd) -> String {
    match end {
        HistoryEnd::Absent => "there is no such key at this block".to_owned(),
        HistoryEnd::Created => "the oldest version shown created the key".to_owned(),
        HistoryEnd::Limit => "earlier versions may exist".to_owned(),
        HistoryEnd::NotKept { floor } => {
            let kept = floor.map(|floor| format!(" before block {floor}"));
            let kept = kept.unwrap_or_default();
            format!("not verified: a node reports that earlier versions are not retained{kept}")
        }
    }
}
