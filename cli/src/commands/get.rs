//! `get`: reads keys, with proof verification unless `--unverified` is given.

use std::path::PathBuf;

use clap::Args;
use ledger_client::{
    ListOptions, Relationship, RelationshipFilter, VerifiedOptions, VerifiedValues,
};
use serde::Serialize;

use crate::args::{GlobalOptions, RelationshipParts, VaultChoice};
use crate::failure::Failure;
use crate::json::EntityValue;
use crate::{help, names, output, session, verified};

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
    #[arg(long = "key", value_name = "KEY", short = 'k')]
    keys: Vec<String>,
    /// Use a linearizable read, which reflects every previously acknowledged write.
    #[arg(long, conflicts_with = "at_height", help_heading = help::CONSISTENCY)]
    linearizable: bool,
    /// Skip proof verification and trust the responding node.
    #[arg(long, conflicts_with_all = ["save_proof", "min_height"])]
    unverified: bool,
    /// Read at this block height or later.
    #[arg(long, value_name = "HEIGHT", help_heading = help::CONSISTENCY)]
    min_height: Option<u64>,
    /// Read at exactly this block height.
    #[arg(
        long,
        value_name = "HEIGHT",
        help_heading = help::CONSISTENCY,
        conflicts_with_all = ["min_height", "unverified"]
    )]
    at_height: Option<u64>,
    /// Save the proof to a file for `verify`.
    #[arg(long, value_name = "FILE")]
    save_proof: Option<PathBuf>,
}

pub(crate) async fn run(options: &GetOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let relationships = options.parts.after(&options.relationships);
    if relationships.is_empty() && options.keys.is_empty() {
        return Err(Failure::failed("specify --key or at least one relationship"));
    }
    if options.unverified {
        return unverified(options, global, &relationships).await;
    }
    let keys = names::state_keys(&relationships, &options.keys)?;
    let session = verified::open(global, &options.vault).await?;
    let consistency = session::consistency(options.linearizable);
    let min_height = options.min_height.unwrap_or(0);
    let wanted = VerifiedOptions { consistency, min_height, at_height: options.at_height };
    let reply = session.client.verified_get(session.vault, &keys, wanted).await?;
    if let Some(path) = &options.save_proof {
        verified::save_proof(&reply.saved_proof(), path)?;
    }
    let (vault, at_height) = (session.vault, options.at_height);
    let checked = VerifiedValues { vault, keys, at_height, proved: reply.proved };
    verified::values::show(global.format(), &checked, &session.context().await?);
    Ok(())
}

#[derive(Serialize)]
struct UnverifiedRelationship<'a> {
    relationship: &'a str,
    state: &'static str,
    height: u64,
}

#[derive(Serialize)]
struct UnverifiedEntity<'a> {
    key: &'a str,
    state: &'static str,
    #[serde(flatten)]
    value: Option<EntityValue>,
    height: u64,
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
        let json = UnverifiedRelationship { relationship: &name, state, height: page.height };
        output::line(global.format(), &[&*name, state, "unverified"], &json);
    }
    for key in &options.keys {
        let reply = client.read(vault, key, consistency).await?;
        let value = reply.value.as_deref();
        let text = value.map_or("absent".into(), output::value_text);
        let state = if value.is_some() { "present" } else { "absent" };
        let json = UnverifiedEntity {
            key,
            state,
            value: value.map(EntityValue::from_bytes),
            height: reply.height,
        };
        output::line(global.format(), &[key.as_str(), &*text, "unverified"], &json);
    }
    Ok(())
}
