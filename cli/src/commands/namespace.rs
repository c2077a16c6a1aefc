//! `namespace`: namespaces in the cluster metadata.

use clap::Args;
use ledger_client::Namespace;
use serde::Serialize;

use crate::args::{GlobalOptions, YesOption};
use crate::failure::Failure;
use crate::json::Id;
use crate::names::{self, NamespaceChoice};
use crate::time::Timestamp;
use crate::{confirm, output, session};

const COLUMNS: &[&str] = &["namespace", "name", "shard", "status", "nodes"];

commands! {
    NamespaceCommand {
        /// Create a namespace.
        ["ledger-cli namespace create acme"]
        Create(CreateOptions) => create,
        /// List all namespaces.
        ["ledger-cli namespace list --deleted"]
        List(ListOptions) => list,
        /// Delete a namespace that has no vaults left. Its name can be reused, but its ID never is.
        ["ledger-cli namespace delete acme"]
        Delete(DeleteOptions) => delete,
        /// Show a namespace.
        ["ledger-cli namespace get acme"]
        Get(GetOptions) => get,
    }
}

#[derive(Args, Debug)]
pub(crate) struct CreateOptions {
    /// Name of the namespace. It must be unique in the cluster and must not be a number.
    name: String,
}

#[derive(Serialize)]
struct CreateOutput<'a> {
    namespace: Id,
    name: &'a str,
}

async fn create(options: &CreateOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let name = &options.name;
    if let NamespaceChoice::Either(_) = names::namespace(name) {
        return Err(Failure::usage(
            "a namespace name must not be a number: it would be mistaken for an ID",
        ));
    }
    let id = session::connect(global).await?.create_namespace(name).await?;
    let facts = [("namespace", id.to_string()), ("name", name.clone())];
    output::facts(global.format(), &facts, &CreateOutput { namespace: Id(id.0), name });
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct ListOptions {
    /// Include deleted namespaces.
    #[arg(long)]
    deleted: bool,
}

async fn list(options: &ListOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let all = match options.deleted {
        true => client.namespaces_with_deleted().await?,
        false => client.namespaces().await?,
    };
    let all: Vec<NamespaceInfo> = all.into_iter().map(NamespaceInfo::of).collect();
    output::rows(global.format(), COLUMNS, all.iter().map(NamespaceInfo::row).collect(), &all);
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct DeleteOptions {
    /// Namespace ID or name.
    namespace: String,
    #[command(flatten)]
    confirmation: YesOption,
}

#[derive(Serialize)]
struct Deleted {
    namespace: Id,
    deleted_at: Timestamp,
}

async fn delete(options: &DeleteOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let id = session::namespace_to_change(&client, &options.namespace).await?;
    if !options.confirmation.yes {
        let name = client.namespace(id).await?.name;
        confirm::deletion(&format!("namespace {id}, named {name}"))?;
    }
    let deleted_at = Timestamp::from_nanos(client.delete_namespace(id).await?);
    let facts = [("namespace", id.to_string()), ("deleted at", deleted_at.to_string())];
    output::facts(global.format(), &facts, &Deleted { namespace: Id(id.0), deleted_at });
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct GetOptions {
    /// Namespace ID or name.
    namespace: String,
}

async fn get(options: &GetOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let id = session::namespace(&client, &options.namespace).await?;
    let found = NamespaceInfo::of(client.namespace(id).await?);
    output::rows(global.format(), COLUMNS, vec![found.row()], &found);
    Ok(())
}

#[derive(Serialize)]
struct NamespaceInfo {
    namespace: Id,
    name: String,
    shard: u64,
    status: String,
    nodes: Vec<String>,
}

impl NamespaceInfo {
    fn of(namespace: Namespace) -> NamespaceInfo {
        NamespaceInfo {
            namespace: Id(namespace.id.0),
            name: namespace.name,
            shard: namespace.shard.0,
            status: names::of_wire(namespace.status.as_str_name(), "NAMESPACE_STATUS_"),
            nodes: namespace.nodes,
        }
    }

    fn row(&self) -> Vec<String> {
        vec![
            self.namespace.0.to_string(),
            self.name.clone(),
            self.shard.to_string(),
            self.status.clone(),
            self.nodes.join(","),
        ]
    }
}
