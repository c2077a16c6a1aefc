//! `snapshot restore`: verifies the snapshot and dispatches to one of the three restore modes.

mod beside;
mod in_place;
mod selection;
mod whole;

use std::path::PathBuf;

use clap::Args;
use ledger_backup::{Snapshot, VaultSummary};
use ledger_client::{Client, ClientConfig};

use self::selection::selected;
use super::{call_deadline, checked, reach};
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::files::{Input, Replay};
use crate::names::{self, NamespaceChoice};
use crate::output::Format;

#[derive(Args, Debug)]
pub(crate) struct RestoreOptions {
    /// Snapshot file. A pipe is first copied to a temporary file.
    file: PathBuf,
    /// Run all checks and show the plan without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Restore only this namespace of the snapshot (ID or name).
    #[arg(long, short = 'n')]
    namespace: Option<String>,
    /// Restore only this vault of the namespace, plus the namespace-level entities unless --in-place is given.
    #[arg(long, value_name = "ID", short = 'v', requires = "namespace")]
    vault: Option<u64>,
    /// Restore into a new namespace with this name, alongside existing data.
    #[arg(long = "as", value_name = "NAME", requires = "namespace", conflicts_with = "in_place")]
    new_name: Option<String>,
    /// Revert the writes made since the snapshot, in the source cluster or in a cluster restored from the snapshot.
    #[arg(long, requires = "confirm")]
    in_place: bool,
    /// ID of the cluster to modify with --in-place.
    #[arg(long, value_name = "CLUSTER_ID", requires = "in_place", conflicts_with = "new_name")]
    confirm: Option<String>,
}

pub(crate) async fn run(options: &RestoreOptions, global: &GlobalOptions) -> Result<(), Failure> {
    // Validate the options before reading the file, which may take minutes.
    if let Some(NamespaceChoice::Either(_)) = options.new_name.as_deref().map(names::namespace) {
        return Err(Failure::usage(
            "a namespace name must not be a number: it would be mistaken for an ID",
        ));
    }
    let input = Input::open(&options.file).and_then(Input::record);
    let input = input.map_err(|error| Failure::file(&options.file, &error))?;
    let snapshot = checked(&options.file, input.pass(), global)?;
    let vaults = selected(&snapshot.manifest, options.namespace.as_deref(), options.vault)?;
    let client = reach(config(global), global).await?;
    let job = Job {
        client: &client,
        options,
        input: &input,
        snapshot: &snapshot,
        vaults: &vaults,
        format: global.format(),
    };
    match (&options.new_name, options.in_place) {
        (Some(name), _) => beside::run(job, name).await,
        (None, true) => in_place::run(job).await,
        (None, false) => whole::run(job).await,
    }
}

/// The input of a restore in any mode.
#[derive(Clone, Copy)]
struct Job<'a> {
    client: &'a Client,
    options: &'a RestoreOptions,
    input: &'a Replay,
    /// The verified content of `input`.
    snapshot: &'a Snapshot,
    /// The selected vaults, in snapshot order.
    vaults: &'a [&'a VaultSummary],
    format: Format,
}

/// Returns the client configuration. This client verifies nothing and needs no state directory: the nodes validate what
/// they restore, and `--trust` refers to the cluster that signed the snapshot.
fn config(global: &GlobalOptions) -> ClientConfig {
    let mut config = ClientConfig::new(global.addresses.clone());
    config.state_dir.clone_from(&global.state_dir);
    config.tls_dir.clone_from(&global.tls_dir);
    config.deadline = call_deadline(global);
    config.client_id = match &global.client_id {
        Some(client_id) => client_id.clone(),
        None => format!("snapshot-restore-{:016x}", rand::random::<u64>()),
    };
    config
}
