//! `namespace`: namespaces in the cluster metadata.

use clap::Args;
use ledger_client::Namespace;
use serde_json::{Value, json};

use crate::args::{GlobalOptions, YesOption};
use crate::failure::Failure;
use crate::names::{self, NamespaceChoice};
use crate::{output, session};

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

async fn create(options: &CreateOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let name = &options.name;
    if let NamespaceChoice::Either(_) = names::namespace(name) {
        return Err(Failure::usage(
            "a namespace name must not be a number: it would be mistaken for an ID",
        ));
    }
    let id = session::connect(global).await?.create_namespace(name).await?;
    let facts = [("namespace", id.to_string()), ("name", name.clone())];
    output::facts(global.format(), &facts, &json!({ "namespace": id.0, "name": name }));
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
    output::records(global.format(), COLUMNS, &all.iter().map(to_json).collect());
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct DeleteOptions {
    /// Namespace ID or name.
    namespace: String,
    #[command(flatten)]
    confirmation: YesOption,
}

async fn delete(options: &DeleteOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let id = session::namespace_to_change(&client, &options.namespace).await?;
    if !options.confirmation.yes {
        let name = client.namespace(id).await?.name;
        output::confirm(&format!("namespace {id}, named {name}"))?;
    }
    let deleted_at_ns = client.delete_namespace(id).await?;
    output::deletion(global.format(), "namespace", &id.to_string(), deleted_at_ns);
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
    output::records(global.format(), COLUMNS, &to_json(&client.namespace(id).await?));
    Ok(())
}

fn to_json(namespace: &Namespace) -> Value {
    json!({
        "namespace": namespace.id.0,
        "name": namespace.name,
        "shard": namespace.shard.0,
        "status": names::of_wire(namespace.status.as_str_name(), "NAMESPACE_STATUS_"),
        "nodes": namespace.nodes,
    })
}
