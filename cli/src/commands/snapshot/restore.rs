//! `snapshot restore`: which of the three ways is meant, and the checks that they share.

use std::path::PathBuf;

use clap::Args;
use ledger_client::ClientConfig;

use super::selection::selected;
use super::{beside, call_deadline, checked, in_place, reach, whole};
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::files::Input;
use crate::names::{self, NamespaceChoice};

#[derive(Args, Debug)]
pub(crate) struct RestoreOptions {
    /// The snapshot. A pipe is first copied to a temporary file.
    pub(super) file: PathBuf,
    /// Check everything and say what would be done, but change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Only this namespace of the snapshot, by number or name.
    #[arg(long, short = 'n')]
    pub(super) namespace: Option<String>,
    /// Only this vault of it, and the namespace's own entities; with --in-place the vault alone.
    #[arg(long, short = 'v', requires = "namespace")]
    pub(super) vault: Option<u64>,
    /// Restore it as a new namespace of this name, beside everything else.
    #[arg(long = "as", value_name = "NAME", requires = "namespace", conflicts_with = "in_place")]
    pub(super) new_name: Option<String>,
    /// Take back what was written since the snapshot, in the cluster that made it or was restored from it.
    #[arg(long, requires = "confirm")]
    pub(super) in_place: bool,
    /// The ID of the cluster whose data is changed in place.
    #[arg(long, value_name = "CLUSTER_ID", requires = "in_place", conflicts_with = "new_name")]
    pub(super) confirm: Option<String>,
}

pub(crate) async fn run(options: &RestoreOptions, global: &GlobalOptions) -> Result<(), Failure> {
    // Before the file is read, which may take minutes.
    if let Some(NamespaceChoice::Either(_)) = options.new_name.as_deref().map(names::namespace) {
        return Err(Failure::usage("a name that is a number is taken for another namespace"));
    }
    let input = Input::open(&options.file).and_then(Input::record);
    let input = input.map_err(|error| Failure::file(&options.file, &error))?;
    let snapshot = checked(&options.file, input.pass(), global)?;
    let vaults = selected(&snapshot.manifest, options.namespace.as_deref(), options.vault)?;
    let client = reach(config(global), global).await?;
    match (&options.new_name, options.in_place) {
        (Some(name), _) => {
            let source = (&snapshot.manifest, &vaults[..]);
            beside::run(&client, options, &input, (source, name), global).await
        }
        (None, true) => {
            in_place::run(&client, options, &input, (&snapshot.manifest, &vaults), global).await
        }
        (None, false) => whole::run(&client, options, &input, (&snapshot, &vaults), global).await,
    }
}

/// Settings of the client. It verifies nothing: the nodes check what they restore, and `--trust` names the cluster that
/// signed the snapshot. So it needs no directory either.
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
