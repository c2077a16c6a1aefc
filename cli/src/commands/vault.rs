//! `vault`: manages vaults in the cluster metadata, and writes vault snapshots to a node's disk.

mod check_integrity;
mod move_vaults;

use std::num::NonZeroU64;

use clap::Args;
use ledger_client::Vault;
use ledger_types::{VaultId, VaultRef};
use serde::Serialize;

use self::check_integrity::CheckIntegrityOptions;
use self::move_vaults::MoveOptions;
use crate::args::{GlobalOptions, VaultChoice, YesOption};
use crate::failure::Failure;
use crate::json::Id;
use crate::status::ClusterStatus;
use crate::time::Timestamp;
use crate::{confirm, names, output, session};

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
        Move(MoveOptions) => move_vaults::run,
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
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Number of most recent blocks to keep readable [default: all]. The UpdateVault API can change it later.
    #[arg(long, value_name = "BLOCKS")]
    retain: Option<NonZeroU64>,
}

#[derive(Serialize)]
struct CreateOutput {
    vault: String,
    genesis: String,
    shard: u64,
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
        let json =
            CreateOutput { vault: vault.clone(), genesis: hash.clone(), shard: genesis.shard };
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
    let all: Vec<VaultInfo> = all.into_iter().map(VaultInfo::of).collect();
    output::rows(global.format(), COLUMNS, all.iter().map(VaultInfo::row).collect(), &all);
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

#[derive(Serialize)]
struct SnapshotReport {
    vault: String,
    height: u64,
    state_root: String,
    node: String,
    path: String,
}

/// Requests a vault snapshot from a node, and prints its path.
async fn snapshot(options: &SnapshotOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, vault) = session::open(global, &options.vault).await?;
    let made = match &options.node {
        Some(name) => {
            let (_, status) = ClusterStatus::query(global).await?;
            client.create_snapshot_at(&status.node(name)?.address, vault).await?
        }
        None => client.create_snapshot(vault).await?,
    };
    let (height, root) = (made.height.to_string(), made.state_root.to_string());
    let json = SnapshotReport {
        vault: vault.to_string(),
        height: made.height,
        state_root: root.clone(),
        node: made.node.clone(),
        path: made.path.clone(),
    };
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
    #[arg(long, value_name = "ID", short = 'v')]
    vault: u64,
    #[command(flatten)]
    confirmation: YesOption,
}

#[derive(Serialize)]
struct Deleted {
    vault: String,
    deleted_at: Timestamp,
}

async fn delete(options: &DeleteOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let namespace = session::namespace_to_change(&client, &options.namespace).await?;
    let vault = VaultRef { namespace, vault: VaultId(options.vault) };
    if !options.confirmation.yes {
        let name = client.namespace(namespace).await?.name;
        confirm::deletion(&format!("vault {vault} of the namespace named {name}"))?;
    }
    let deleted_at = Timestamp::from_nanos(client.delete_vault(vault).await?);
    let facts = [("vault", vault.to_string()), ("deleted at", deleted_at.to_string())];
    output::facts(global.format(), &facts, &Deleted { vault: vault.to_string(), deleted_at });
    Ok(())
}

async fn get(choice: &VaultChoice, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, vault) = session::open(global, choice).await?;
    let found = VaultInfo::of(client.vault(vault).await?);
    output::rows(global.format(), COLUMNS, vec![found.row()], &found);
    Ok(())
}

#[derive(Serialize)]
struct VaultInfo {
    vault: String,
    namespace_id: Id,
    vault_id: Id,
    height: u64,
    status: String,
    leader: String,
    nodes: Vec<String>,
    state_root: String,
}

impl VaultInfo {
    fn of(vault: Vault) -> VaultInfo {
        VaultInfo {
            vault: vault.vault.to_string(),
            namespace_id: Id(vault.vault.namespace.0),
            vault_id: Id(vault.vault.vault.0),
            height: vault.height,
            status: names::of_wire(vault.status.as_str_name(), "VAULT_STATUS_"),
            leader: vault.leader,
            nodes: vault.nodes,
            state_root: vault.state_root.to_string(),
        }
    }

    fn row(&self) -> Vec<String> {
        vec![
            self.vault.clone(),
            self.height.to_string(),
            self.status.clone(),
            self.leader.clone(),
            self.nodes.join(","),
            self.state_root.clone(),
        ]
    }
}
