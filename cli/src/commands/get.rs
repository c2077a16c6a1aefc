//! `get`: verified reads, and unverified ones on request.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use ledger_client::{
    Client, ListOptions, ProvedValues, Relationship, RelationshipFilter, SavedProof,
    VerifiedOptions, VerifiedValues,
};
use ledger_proof::{Threshold, TrustBundle, VerifiedValue};
use ledger_types::{StateKey, VaultRef, check_client_string};
use serde_json::{Value, json};

use crate::args::{GlobalOptions, RelationshipParts, VaultChoice};
use crate::commands::put::given;
use crate::failure::Failure;
use crate::output::Format;
use crate::{names, output, session, stdio};

#[derive(Args, Debug)]
pub(crate) struct GetOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Relationships to read, resource#relation@subject.
    #[arg(value_parser = names::relationship)]
    relationships: Vec<Relationship>,
    #[command(flatten)]
    pub(crate) parts: RelationshipParts,
    /// Entities to read.
    #[arg(long = "key", short = 'k')]
    keys: Vec<String>,
    /// Include every write acknowledged before this read.
    #[arg(long)]
    linearizable: bool,
    /// Trust the answering node; verify nothing.
    #[arg(long, conflicts_with_all = ["save_proof", "min_height"])]
    unverified: bool,
    /// Read at this height or a later one.
    #[arg(long, value_name = "HEIGHT")]
    min_height: Option<u64>,
    /// Read at exactly this height.
    #[arg(long, value_name = "HEIGHT", conflicts_with_all = ["min_height", "unverified"])]
    at_height: Option<u64>,
    /// Save the proof to a file for `verify`.
    #[arg(long, value_name = "FILE")]
    save_proof: Option<PathBuf>,
}

pub(crate) async fn run(options: &GetOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let relationships: Vec<Relationship> = given(&options.relationships, &options.parts).collect();
    if relationships.is_empty() && options.keys.is_empty() {
        return Err(Failure::failed("give --key, or relationships"));
    }
    let (client, vault) = session::open(global, &options.vault).await?;
    if options.unverified {
        return unverified(options, global, &client, vault, &relationships).await;
    }
    let keys = state_keys(&relationships, &options.keys)?;
    let consistency = session::consistency(options.linearizable);
    let min_height = options.min_height.unwrap_or(0);
    let wanted = VerifiedOptions { consistency, min_height, at_height: options.at_height };
    let answer = client.verified_get(vault, &keys, wanted).await?;
    if let Some(path) = &options.save_proof {
        save(&answer.saved_proof(), path)?;
    }
    let bundle = client.trust_bundle().await?;
    let at_height = options.at_height;
    let checked = VerifiedValues { vault, keys, at_height, proved: answer.proved };
    show(global.format(), &checked, &needed(&bundle));
    Ok(())
}

pub(crate) fn save(proof: &SavedProof, path: &Path) -> Result<(), Failure> {
    let bytes = proof.encode();
    std::fs::write(path, &bytes).map_err(|error| Failure::file(path, &error))?;
    let (length, path) = (bytes.len(), path.display());
    stdio::complain(format_args!("proof of {length} bytes saved in {path}"));
    Ok(())
}

/// The state keys of relationships and entities, in this order.
pub(crate) fn state_keys(
    relationships: &[Relationship],
    keys: &[String],
) -> Result<Vec<StateKey>, Failure> {
    let refused = |error: ledger_types::InvalidInput| Failure::failed(error.to_string());
    let mut state_keys = Vec::new();
    for Relationship { resource, relation, subject } in relationships {
        StateKey::check_relationship(resource, relation, subject).map_err(refused)?;
        state_keys.push(StateKey::by_resource(resource, relation, subject));
    }
    for key in keys {
        check_client_string("key", key).map_err(refused)?;
        state_keys.push(StateKey::entity(key));
    }
    Ok(state_keys)
}

async fn unverified(
    options: &GetOptions,
    global: &GlobalOptions,
    client: &Client,
    vault: VaultRef,
    relationships: &[Relationship],
) -> Result<(), Failure> {
    let consistency = session::consistency(options.linearizable);
    for relationship in relationships {
        let filter = RelationshipFilter {
            resource: Some(relationship.resource.clone()),
            relation: Some(relationship.relation.clone()),
            subject: Some(relationship.subject.clone()),
        };
        let list = ListOptions { at_height: None, page_items: 1, consistency };
        let page = client.list_relationships(vault, filter, list)?.next_page().await?;
        let page = page.ok_or_else(|| Failure::failed("the list has no first page"))?;
        let name = names::show(relationship);
        let state = if page.items.is_empty() { "absent" } else { "present" };
        let json = json!({ "relationship": name, "state": state, "height": page.height });
        output::line(global.format(), &[&*name, state, "unverified"], &json);
    }
    for key in &options.keys {
        let answer = client.read(vault, key, consistency).await?;
        let (text, mut json) = match &answer.value {
            Some(value) => (output::value_text(value), output::value_json(value)),
            None => ("absent".into(), json!({})),
        };
        json["key"] = json!(key);
        json["state"] = json!(if answer.value.is_some() { "present" } else { "absent" });
        json["height"] = json!(answer.height);
        output::line(global.format(), &[key.as_str(), &*text, "unverified"], &json);
    }
    Ok(())
}

/// Shows the values of a verified proof, and which signatures it has.
pub(crate) fn show(format: Format, checked: &VerifiedValues, rule: &str) {
    let ProvedValues { block, values } = &checked.proved;
    let items: Vec<(String, &VerifiedValue)> =
        checked.keys.iter().map(|key| key_name(key.as_bytes())).zip(values).collect();
    let json = json!({
        "vault": checked.vault.to_string(),
        "height": block.header.height,
        "block_hash": block.header.block_hash().to_string(),
        "state_root": block.header.state_root.to_string(),
        "checkpoint_size": block.checkpoint.size,
        "checkpoint_root": block.checkpoint.root.to_string(),
        "signers": block.counted.keys,
        "signed_at": block.counted.oldest_time,
        "verified": true,
        "items": items.iter().map(|(name, value)| item_json(name, value)).collect::<Vec<_>>(),
    });
    let line = |(name, value): (String, &VerifiedValue)| {
        let text = match value {
            VerifiedValue::Present { value, .. } if value.is_empty() => "present".to_owned(),
            VerifiedValue::Present { value, .. } => output::value_text(value).into_owned(),
            VerifiedValue::Expired { record } => {
                format!("absent (expired at {})", record.expires_at)
            }
            VerifiedValue::Absent => "absent".to_owned(),
        };
        vec![name, text]
    };
    let mut lines: Vec<Vec<String>> = items.into_iter().map(line).collect();
    lines.push(vec![format!(
        "verified: vault {} at block {}, {} of its voters signed ({rule}), {}",
        checked.vault,
        block.header.height,
        block.counted.keys,
        age(block.counted.oldest_time),
    )]);
    output::lines(format, &lines, &json);
}

/// The bundle's threshold as text.
pub(crate) fn needed(bundle: &TrustBundle) -> String {
    match bundle.threshold {
        Threshold::Majority => "a majority is needed".to_owned(),
        Threshold::Fixed(count) => format!("{count} needed"),
    }
}

/// How long ago something was signed.
pub(crate) fn age(unix_seconds: u64) -> String {
    let signed = UNIX_EPOCH.checked_add(Duration::from_secs(unix_seconds));
    match signed.and_then(|signed| signed.elapsed().ok()) {
        Some(age) => format!("{} s ago", age.as_secs()),
        None => "just now".to_owned(),
    }
}

/// A state key as it is written on the command line.
pub(crate) fn key_name(bytes: &[u8]) -> String {
    if let Some((resource, relation, subject)) = StateKey::as_relationship(bytes) {
        return names::relationship_text(resource, relation, subject);
    }
    StateKey::as_entity(bytes).map_or_else(|| format!("0x{}", hex::encode(bytes)), str::to_owned)
}

fn item_json(name: &str, value: &VerifiedValue) -> Value {
    let (state, mut json) = match value {
        VerifiedValue::Present { record, value } => {
            let mut json = output::value_json(value);
            json["created_height"] = json!(record.created_height);
            json["modified_height"] = json!(record.modified_height);
            json["expires_at"] = json!(record.expires_at);
            ("present", json)
        }
        VerifiedValue::Expired { record } => {
            ("expired", json!({ "expires_at": record.expires_at }))
        }
        VerifiedValue::Absent => ("absent", json!({})),
    };
    json["key"] = json!(name);
    json["state"] = json!(state);
    json
}
