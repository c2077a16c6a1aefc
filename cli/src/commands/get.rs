//! `get`: reads keys, with proof verification unless `--unverified` is given.

use std::path::{Path, PathBuf};

use clap::Args;
use ledger_client::files::IfExists;
use ledger_client::{
    ListOptions, ProvedValues, Relationship, RelationshipFilter, SavedProof, VerifiedOptions,
    VerifiedValues,
};
use ledger_proof::VerifiedValue;
use ledger_proof::display::rfc3339;
use ledger_types::{StateKey, check_client_string};
use serde_json::{Value, json};

use crate::args::{GlobalOptions, RelationshipParts, VaultChoice};
use crate::commands::put::given;
use crate::failure::Failure;
use crate::output::Format;
use crate::verified::{self, Context};
use crate::{files, names, output, session, stdio};

#[derive(Args, Debug)]
pub(crate) struct GetOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Relationships to read, as resource#relation@subject.
    #[arg(value_parser = names::relationship)]
    relationships: Vec<Relationship>,
    #[command(flatten)]
    pub(crate) parts: RelationshipParts,
    /// Key of an entity to read; may be repeated.
    #[arg(long = "key", short = 'k')]
    keys: Vec<String>,
    /// Use a linearizable read, which reflects every previously acknowledged write.
    #[arg(long, conflicts_with = "at_height")]
    linearizable: bool,
    /// Skip proof verification and trust the responding node.
    #[arg(long, conflicts_with_all = ["save_proof", "min_height"])]
    unverified: bool,
    /// Read at this block height or later.
    #[arg(long, value_name = "HEIGHT")]
    min_height: Option<u64>,
    /// Read at exactly this block height.
    #[arg(long, value_name = "HEIGHT", conflicts_with_all = ["min_height", "unverified"])]
    at_height: Option<u64>,
    /// Save the proof to a file for `verify`.
    #[arg(long, value_name = "FILE")]
    save_proof: Option<PathBuf>,
}

pub(crate) async fn run(options: &GetOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let relationships: Vec<Relationship> = given(&options.relationships, &options.parts).collect();
    if relationships.is_empty() && options.keys.is_empty() {
        return Err(Failure::failed("specify --key or at least one relationship"));
    }
    if options.unverified {
        return unverified(options, global, &relationships).await;
    }
    let keys = state_keys(&relationships, &options.keys)?;
    let session = verified::open(global, &options.vault).await?;
    let consistency = session::consistency(options.linearizable);
    let min_height = options.min_height.unwrap_or(0);
    let wanted = VerifiedOptions { consistency, min_height, at_height: options.at_height };
    let answer = session.client.verified_get(session.vault, &keys, wanted).await?;
    if let Some(path) = &options.save_proof {
        save(&answer.saved_proof(), path)?;
    }
    let (vault, at_height) = (session.vault, options.at_height);
    let checked = VerifiedValues { vault, keys, at_height, proved: answer.proved };
    show(global.format(), &checked, &session.context().await?);
    Ok(())
}

pub(crate) fn save(proof: &SavedProof, path: &Path) -> Result<(), Failure> {
    let bytes = proof.encode();
    files::write(path, &bytes, IfExists::Fail).map_err(|error| Failure::file(path, &error))?;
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
    relationships: &[Relationship],
) -> Result<(), Failure> {
    let (client, vault) = session::open(global, &options.vault).await?;
    let consistency = session::consistency(options.linearizable);
    for relationship in relationships {
        let filter = RelationshipFilter {
            resource: Some(relationship.resource.clone()),
            relation: Some(relationship.relation.clone()),
            subject: Some(relationship.subject.clone()),
        };
        let list = ListOptions { at_height: None, page_items: 1, consistency };
        let page = client.list_relationships(vault, filter, list)?.next_page().await?;
        let page = page.ok_or_else(|| Failure::failed("the list response has no first page"))?;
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

/// Shows the values of a verified proof, and its summary.
pub(crate) fn show(format: Format, checked: &VerifiedValues, context: &Context) {
    let ProvedValues { block, values } = &checked.proved;
    let query = checked.query().to_string();
    let items = || checked.keys.iter().zip(values);
    let mut json = context.json(&query, block);
    json["items"] = items().map(|(key, value)| item_json(key, value)).collect();
    let mut lines: Vec<Vec<String>> = items().map(|(key, value)| item_row(key, value)).collect();
    lines.push(vec![context.summary(&query, block)]);
    output::lines(format, &lines, &json);
}

fn item_row(key: &StateKey, value: &VerifiedValue) -> Vec<String> {
    let text = match value {
        VerifiedValue::Present { value, .. } => verified::value_cell(value),
        VerifiedValue::Expired { record } => {
            format!("absent (expired at {})", rfc3339(record.expires_at))
        }
        VerifiedValue::Absent => "absent".to_owned(),
    };
    vec![verified::name_cell(&verified::key_name(key.as_bytes())), text]
}

fn item_json(key: &StateKey, value: &VerifiedValue) -> Value {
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
    verified::add_key(&mut json, key.as_bytes());
    json["state"] = json!(state);
    json
}
