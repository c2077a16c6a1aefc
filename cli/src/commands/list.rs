//! `list`: paginated lists, verified unless `--unverified` is given. Without a subcommand, it lists the namespaces and
//! their vaults, or the content of one vault.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ledger_client::{
    ClientError, Entity, ListOptions, ListSelector, Namespace, Page, Relationship,
    RelationshipFilter, Vault, VerifiedOptions,
};
use ledger_proof::VerifiedItem;
use ledger_types::{NamespaceId, StateKey};
use serde::Serialize;

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::help::{self, examples};
use crate::json::{EntityValue, Id, RelationshipFields};
use crate::time::Timestamp;
use crate::verified::items::{Summary, View, show_item};
use crate::{names, output, session, stdio, verified};

const VAULT_COLUMNS: &[&str] = &["namespace", "namespace id", "vault", "height"];
const PAGE_ITEMS: u32 = 1_000;

#[derive(Args, Debug)]
pub(crate) struct ListArguments {
    /// Namespace ID or name. Write id:9 or name:9 to disambiguate.
    #[arg(long, short = 'n', env = "LEDGER_NAMESPACE", help_heading = help::VAULT, global = true)]
    namespace: Option<String>,
    /// Vault ID. Vault 0 holds the namespace-level entities.
    #[arg(long, value_name = "ID", short = 'v', env = "LEDGER_VAULT", help_heading = help::VAULT, global = true)]
    vault: Option<u64>,
    #[command(subcommand)]
    what: Option<ListCommand>,
}

#[derive(Subcommand, Debug)]
enum ListCommand {
    /// List entities by key prefix.
    #[command(after_help = examples(&["ledger-cli list entities -n acme -v 1 --prefix config/"]))]
    Entities(ListEntitiesOptions),
    /// List relationships, optionally filtered by resource, relation or subject.
    #[command(after_help = examples(&[
        "ledger-cli list relationships -n acme -v 1",
        "ledger-cli list relationships -n acme -v 1 --resource document:7 --relation viewer",
    ]))]
    Relationships(ListRelationshipsOptions),
    /// List the distinct resources of a type that have at least one relationship.
    #[command(after_help = examples(&["ledger-cli list resources -n acme -v 1 document"]))]
    Resources(ListResourcesOptions),
}

#[derive(Args, Debug)]
struct ListEntitiesOptions {
    /// Key prefix.
    #[arg(long, default_value = "")]
    prefix: String,
    #[command(flatten)]
    common: ListScope,
}

#[derive(Args, Debug)]
struct ListRelationshipsOptions {
    /// Filter by resource.
    #[arg(long)]
    resource: Option<String>,
    /// Filter by relation.
    #[arg(long)]
    relation: Option<String>,
    /// Filter by subject.
    #[arg(long)]
    subject: Option<String>,
    /// Filter by resource type (the part before the first colon).
    #[arg(long, conflicts_with_all = ["resource", "relation", "subject", "unverified"])]
    resource_type: Option<String>,
    #[command(flatten)]
    common: ListScope,
}

#[derive(Args, Debug)]
struct ListResourcesOptions {
    /// Resource type: the part before the first colon.
    resource_type: String,
    #[command(flatten)]
    page: ListPages,
}

#[derive(Args, Debug, Default)]
struct ListPages {
    /// Maximum number of items to show; 0 for all.
    #[arg(long, value_name = "N", default_value_t = 0)]
    limit: usize,
    /// Block height to read at [default: the latest].
    #[arg(long, value_name = "HEIGHT", help_heading = help::CONSISTENCY)]
    at_height: Option<u64>,
    /// Use a linearizable read, which reflects every previously acknowledged write.
    #[arg(long, conflicts_with = "at_height", help_heading = help::CONSISTENCY)]
    linearizable: bool,
    /// Trust the responding node instead of verifying that the list is correct and complete.
    #[arg(long)]
    unverified: bool,
}

#[derive(Args, Debug)]
struct ListScope {
    #[command(flatten)]
    page: ListPages,
    /// Save the proof of the whole list to a file for `verify`.
    #[arg(long, value_name = "FILE", conflicts_with = "unverified")]
    save_proof: Option<PathBuf>,
}

#[derive(Serialize)]
struct NamespaceVaults<'a> {
    namespace: Id,
    name: &'a str,
    vaults: Vec<Id>,
}

#[derive(Serialize)]
struct UnverifiedEntity<'a> {
    key: &'a str,
    #[serde(flatten)]
    value: EntityValue,
    version: u64,
    expires_at: Option<Timestamp>,
}

#[derive(Serialize)]
struct ResourceLine<'a> {
    resource: &'a str,
}

pub(crate) async fn run(arguments: &ListArguments, global: &GlobalOptions) -> Result<(), Failure> {
    let ListArguments { namespace, vault, what } = arguments;
    let choice = |namespace: &String| VaultChoice {
        namespace: namespace.clone(),
        vault: vault.unwrap_or(0),
    };
    let Some(what) = what else {
        return match (namespace, vault) {
            (Some(namespace), Some(_)) => everything(&choice(namespace), global).await,
            _ => vaults(namespace.as_deref(), global).await,
        };
    };
    let missing =
        || Failure::usage("specify --namespace; `ledger-cli list` shows the existing namespaces");
    let vault = choice(namespace.as_ref().ok_or_else(missing)?);
    match what {
        ListCommand::Entities(options) => entities(options, &vault, global).await,
        ListCommand::Relationships(options) => relationships(options, &vault, global).await,
        ListCommand::Resources(options) => resources(options, &vault, global).await,
    }
}

/// Lists the vaults of one namespace or of all namespaces, with the namespace names.
async fn vaults(namespace: Option<&str>, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let only = match namespace {
        Some(text) => Some(session::namespace(&client, text).await?),
        None => None,
    };
    let mut by_namespace: BTreeMap<NamespaceId, Vec<Vault>> = BTreeMap::new();
    for vault in client.vaults(only).await? {
        by_namespace.entry(vault.vault.namespace).or_default().push(vault);
    }
    let namespaces = client.namespaces().await?;
    let (mut rows, mut all) = (Vec::new(), Vec::new());
    for Namespace { id, name, .. } in &namespaces {
        if only.is_some_and(|only| only != *id) {
            continue;
        }
        let vaults = by_namespace.remove(id).unwrap_or_default();
        let row = |vault: String, height: String| vec![name.clone(), id.to_string(), vault, height];
        if vaults.is_empty() {
            rows.push(row("-".to_owned(), "-".to_owned()));
        }
        for Vault { vault, height, .. } in &vaults {
            rows.push(row(vault.vault.to_string(), height.to_string()));
        }
        let vaults = vaults.iter().map(|vault| Id(vault.vault.vault.0)).collect();
        all.push(NamespaceVaults { namespace: Id(id.0), name, vaults });
    }
    output::rows(global.format(), VAULT_COLUMNS, rows, &all);
    if namespaces.is_empty() {
        stdio::complain(
            "no namespaces exist yet; create one with `ledger-cli namespace create NAME`",
        );
    }
    Ok(())
}

/// Lists and verifies the whole content of a vault.
async fn everything(vault: &VaultChoice, global: &GlobalOptions) -> Result<(), Failure> {
    for list in [ListSelector::Entities(String::new()), ListSelector::Relationships] {
        let page = &ListPages::default();
        let listing = Listing { list, page, save_proof: None, view: View::All };
        list_verified(listing, vault, global, |_| true).await?;
    }
    Ok(())
}

async fn entities(
    options: &ListEntitiesOptions,
    vault: &VaultChoice,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let ListEntitiesOptions { prefix, common: ListScope { page, save_proof } } = options;
    if !page.unverified {
        let list = ListSelector::Entities(prefix.clone());
        let listing = Listing { list, page, save_proof: save_proof.as_deref(), view: View::All };
        return list_verified(listing, vault, global, |_| true).await;
    }
    let (client, vault) = session::open(global, vault).await?;
    let mut pages = client.list_entities(vault, prefix, list_options(page))?;
    let show = |entity: &Entity| {
        let json = UnverifiedEntity {
            key: &entity.key,
            value: EntityValue::from_bytes(&entity.value),
            version: entity.version,
            expires_at: Timestamp::of_expiry(entity.expires_at),
        };
        let value = output::value_text(&entity.value);
        output::line(global.format(), &[entity.key.as_str(), &*value], &json);
    };
    unverified(page, async || pages.next_page().await, show).await
}

/// Relations that the proof covers but the user did not ask for are filtered out.
async fn relationships(
    options: &ListRelationshipsOptions,
    vault: &VaultChoice,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let ListScope { page, save_proof } = &options.common;
    if !page.unverified {
        let (list, relation) = relationships_of(options);
        let view = relation.as_deref().map_or(View::All, View::Relation);
        let listing = Listing { list, page, save_proof: save_proof.as_deref(), view };
        let is_shown = |item: &VerifiedItem| {
            StateKey::as_relationship(&item.key)
                .is_some_and(|(_, found, _)| relation.as_ref().is_none_or(|wanted| wanted == found))
        };
        return list_verified(listing, vault, global, is_shown).await;
    }
    let (client, vault) = session::open(global, vault).await?;
    let filter = RelationshipFilter {
        resource: options.resource.clone(),
        relation: options.relation.clone(),
        subject: options.subject.clone(),
    };
    let mut pages = client.list_relationships(vault, filter, list_options(page))?;
    let show = |item: &Relationship| {
        let Relationship { resource, relation, subject } = item;
        let json = RelationshipFields { resource, relation, subject };
        output::line(global.format(), &[names::show(item)], &json);
    };
    unverified(page, async || pages.next_page().await, show).await
}

/// A verified list of resources is derived from all relationships of the type, in which those of one resource are
/// adjacent.
async fn resources(
    ListResourcesOptions { resource_type, page }: &ListResourcesOptions,
    vault: &VaultChoice,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    if !page.unverified {
        let list = ListSelector::ResourceType(resource_type.clone());
        let listing = Listing { list, page, save_proof: None, view: View::Resources };
        let mut last = String::new();
        let is_shown = |item: &VerifiedItem| match StateKey::as_relationship(&item.key) {
            Some((resource, _, _)) if resource != last => {
                resource.clone_into(&mut last);
                true
            }
            _ => false,
        };
        return list_verified(listing, vault, global, is_shown).await;
    }
    let (client, vault) = session::open(global, vault).await?;
    let mut pages = client.list_resources(vault, resource_type, list_options(page))?;
    let show = |resource: &String| {
        output::line(global.format(), &[resource], &ResourceLine { resource });
    };
    unverified(page, async || pages.next_page().await, show).await
}

/// Prints the items of an unverified list, up to the limit.
async fn unverified<T>(
    options: &ListPages,
    mut next_page: impl AsyncFnMut() -> Result<Option<Page<T>>, ClientError>,
    show: impl Fn(&T),
) -> Result<(), Failure> {
    let mut left = limit(options);
    while left > 0
        && let Some(page) = next_page().await?
    {
        page.items.iter().take(left).for_each(&show);
        left -= page.items.len().min(left);
    }
    Ok(())
}

/// Returns the narrowest provable list that covers the filters, and the relation to filter by on the client if that
/// list includes other relations.
fn relationships_of(options: &ListRelationshipsOptions) -> (ListSelector, Option<String>) {
    let ListRelationshipsOptions { resource, relation, subject, resource_type, .. } = options;
    match (resource.clone(), relation.clone(), subject.clone(), resource_type.clone()) {
        (None, None, None, Some(resource_type)) => {
            (ListSelector::ResourceType(resource_type), None)
        }
        (Some(resource), relation, None, _) => {
            (ListSelector::Resource { resource, relation }, None)
        }
        (resource, relation, Some(subject), _) => {
            (ListSelector::Subject { subject, resource }, relation)
        }
        (None, relation, None, _) => (ListSelector::Relationships, relation),
    }
}

struct Listing<'a> {
    list: ListSelector,
    page: &'a ListPages,
    save_proof: Option<&'a Path>,
    view: View<'a>,
}

/// Lists with proofs; `is_shown` filters the items. A page is shown only after it is verified, and the
/// last line states the query and whether the list is complete.
async fn list_verified(
    listing: Listing<'_>,
    vault: &VaultChoice,
    global: &GlobalOptions,
    mut is_shown: impl FnMut(&VerifiedItem) -> bool,
) -> Result<(), Failure> {
    let Listing { list, page, save_proof, view } = listing;
    let session = verified::open(global, vault).await?;
    let (client, vault, format) = (&session.client, session.vault, global.format());
    let options = list_options(page);
    let wanted = VerifiedOptions {
        consistency: options.consistency,
        min_height: 0,
        at_height: page.at_height,
    };
    let show = |item: &VerifiedItem| match (view, StateKey::as_relationship(&item.key)) {
        (View::Resources, Some((resource, _, _))) => {
            output::line(format, &[verified::name_cell(resource)], &ResourceLine { resource })
        }
        _ => show_item(format, item),
    };
    if let Some(path) = save_proof {
        let list = client.whole_verified_list(vault, list, limit(page), wanted).await?;
        verified::save_proof(&list.saved_proof, path)?;
        let shown: Vec<_> = list.items.iter().filter(|item| is_shown(item)).collect();
        shown.iter().copied().for_each(show);
        let summary = Summary { query: &list.query, view, count: shown.len(), is_complete: true };
        summary.show(format, &list.block, &session.context().await?);
        return Ok(());
    }
    let page_items = if view == View::All { options.page_items } else { PAGE_ITEMS };
    let mut pages = client.verified_list(vault, list, page_items, wanted)?;
    let mut count = 0;
    let is_complete = 'pages: loop {
        let Some(items) = pages.next_page().await? else { break true };
        for item in items.iter().filter(|item| is_shown(item)) {
            if count == limit(page) {
                break 'pages false;
            }
            show(item);
            count += 1;
        }
        if count == limit(page) && view == View::All && !pages.is_complete() {
            break false;
        }
    };
    let block = pages.block().expect("the first page was verified");
    let summary = Summary { query: &pages.query(), view, count, is_complete };
    summary.show(format, block, &session.context().await?);
    Ok(())
}

fn list_options(page: &ListPages) -> ListOptions {
    ListOptions {
        at_height: page.at_height,
        page_items: u32::try_from(limit(page)).map_or(PAGE_ITEMS, |limit| limit.min(PAGE_ITEMS)),
        consistency: session::consistency(page.linearizable),
    }
}

fn limit(page: &ListPages) -> usize {
    if page.limit == 0 { usize::MAX } else { page.limit }
}
