//! `vault`: manages vaults in the cluster metadata, and writes vault snapshots to a node's disk.

use std::num::NonZeroU64;

use clap::Args;
use ledger_client::Vault;
use ledger_types::{VaultId, VaultRef};
use serde_json::{Value, json};

use super::check_integrity::{self, CheckIntegrityOptions};
use super::shard_moves::{MoveOptions, move_vaults};
use super::stepdown::named;
use crate::args::{GlobalOptions, VaultChoice, YesOption};
use crate::failure::Failure;
use crate::health::ClusterHealth;
use crate::{names, output, session, survey};

const COLUMNS: &[&str] = &["vault", "height", "status", "leader", "nodes", "state root"];

commands! {
    VaultCommand {
        /// Create vaults in a namespace.
        ["ledger-cli vault create -n acme"]
        Create(CreateOptions) => create,
        /// List all vaults, or those of a namespace.
        ["ledger-cli vault list -n acme"]
        List(ListOptions) => list,
        /// Check the integrity of a vault's data on every node.
        ["ledger-cli vault check-integrity -n acme -v 1 --full --deadline 60s"]
        CheckIntegrity(CheckIntegrityOptions) => check_integrity::run,
        /// Write a vault's current content to a file on a node's disk, for use with `import`.
        ["ledger-cli vault snapshot -n acme -v 1 --deadline 60s"]
        Snapshot(SnapshotOptions) => snapshot,
        /// Move vaults to another shard while they stay online.
        ["ledger-cli vault move 1/4 --shard 3 --dry-run"]
        Move(MoveOptions) => move_vaults,
        /// Delete a vault. Its ID is never reused.
        ["ledger-cli vault delete -n acme -v 1"]
        Delete(DeleteOptions) => delete,
        /// Show a vault.
        ["ledger-cli vault get -n acme -v 1"]
        Get(VaultChoice) => get,
    }
}

#[derive(Args, Debug)]
pub(crate) struct CreateOptions {
    /// Namespace ID or name.
    #[arg(long, short = 'n', env = "LEDGER_NAMESPACE")]
    namespace: String,
    /// Number of vaults to create.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Number of most recent blocks to keep readable [default: all]. It cannot be changed later.
    #[arg(long, value_name = "BLOCKS")]
    retain: Option<NonZeroU64>,
}

async fn create(options: &CreateOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let namespace = session::namespace_to_change(&client, &options.namespace).await?;
    for _ in 0..options.count {
        let (vault, genesis) = match options.retain {
            Some(blocks) => client.create_vault_retaining(namespace, blocks).await?,
            None => client.create_vault(namespace).await?,
        };
        let (vault, hash) = (vault.to_string(), genesis.block_hash().to_string());
        let json = json!({ "vault": vault, "genesis": hash, "shard": genesis.shard });
        output::line(global.format(), &[vault, hash], &json);
    }
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct ListOptions {
    /// Namespace ID or name.
    #[arg(long, short = 'n', env = "LEDGER_NAMESPACE")]
    namespace: Option<String>,
    /// Include deleted vaults.
    #[arg(long)]
    deleted: bool,
}

async fn list(options: &ListOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let namespace = match &options.namespace {
        Some(text) => Some(session::namespace(&client, text).await?),
        None => None,
    };
    let all = match options.deleted {
        true => client.vaults_with_deleted(namespace).await?,
        false => client.vaults(namespace).await?,
    };
    output::records(global.format(), COLUMNS, &all.iter().map(to_json).collect());
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct SnapshotOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Node that writes the file. It must have a replica of the vault [default: any such node].
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

/// Requests a vault snapshot from a node, and prints its path.
async fn snapshot(options: &SnapshotOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, vault) = session::open(global, &options.vault).await?;
    let made = match &options.node {
        Some(name) => {
            let health = ClusterHealth::of(&survey::query_all_nodes(global).await?.1);
            client.create_snapshot_at(&named(&health, name)?.address, vault).await?
        }
        None => client.create_snapshot(vault).await?,
    };
    let (height, root) = (made.height.to_string(), made.state_root.to_string());
    let json = json!({
        "vault": vault.to_string(),
        "height": made.height,
        "state_root": root,
        "node": made.node,
        "path": made.path,
    });
    let facts = [
        ("vault", vault.to_string()),
        ("height", height),
        ("state root", root),
        ("node", made.node),
        ("path", made.path),
    ];
    output::facts(global.format(), &facts, &json);
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct DeleteOptions {
    /// Namespace ID or name.
    #[arg(long, short = 'n', env = "LEDGER_NAMESPACE")]
    namespace: String,
    /// Vault ID. It must be given on the command line; the environment variable is ignored.
    #[arg(long, short = 'v')]
    vault: u64,
    #[command(flatten)]
    confirmation: YesOption,
}

async fn delete(options: &DeleteOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let namespace = session::namespace_to_change(&client, &options.namespace).await?;
    let vault = VaultRef { namespace, vault: VaultId(options.vault) };
    if !options.confirmation.yes {
        let name = client.namespace(namespace).await?.name;
        output::confirm(&format!("vault {vault} of the namespace named {name}"))?;
    }
    let deleted_at_ns = client.delete_vault(vault).await?;
    output::deletion(global.format(), "vault", &vault.to_string(), deleted_at_ns);
    Ok(())
}

async fn get(choice: &VaultChoice, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, vault) = session::open(global, choice).await?;
    output::records(global.format(), COLUMNS, &to_json(&client.vault(vault).await?));
    Ok(())
}

fn to_json(vault: &Vault) -> Value {
    json!({
        "vault": vault.vault.to_string(),
        "namespace_id": vault.vault.namespace.0,
        "vault_id": vault.vault.vault.0,
        "height": vault.height,
        "status": names::of_wire(vault.status.as_str_name(), "VAULT_STATUS_"),
        "leader": vault.leader,
        "nodes": vault.nodes,
        "state_root": vault.state_root.to_string(),
    })
}
