//! `snapshot`: creates, verifies and restores single-file backups of a cluster.
//!
//! This module has the verification and output code that the subcommands share. A restore never modifies a cluster
//! before the whole file has been verified.

mod create;
mod inventory;
mod restore;
mod verify;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use ledger_backup::{Manifest, Part, ReadError, Snapshot, VaultSummary};
use ledger_client::{Client, ClientConfig, PINNED_BUNDLE_FILE, TrustSource};
use ledger_types::VaultRef;
use tempfile::TempDir;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::files::Replay;
use crate::progress_display::ProgressDisplay;
use crate::session;

/// Minimum request timeout unless `--deadline` is given, because a node may be slow to apply a large batch of blocks.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(60);

commands! {
    SnapshotCommand {
        /// Back up the cluster's data to a file, including its full history and proofs.
        [
            "ledger-cli snapshot create backup.tar.gz",
            "ledger-cli snapshot create backup.tar.gz -n acme",
        ]
        Create(create::CreateOptions) => create::run,
        /// Verify offline that a snapshot is complete and signed by a quorum of the cluster.
        ///
        /// Exit codes: 0 valid, 1 unreadable, 2 corrupt, forged, or not from the cluster in --trust.
        ["ledger-cli snapshot verify backup.tar.gz --trust cluster.trust"]
        Verify(verify::VerifyOptions) => verify::run,
        /// Restore a snapshot into a new cluster, as a new namespace (--as), or by reverting later writes (--in-place).
        [
            "ledger-cli snapshot restore backup.tar.gz",
            "ledger-cli snapshot restore backup.tar.gz -n acme --as acme-restored",
            "ledger-cli snapshot restore backup.tar.gz -n acme -v 1 --as acme-vault-1",
        ]
        Restore(restore::RestoreOptions) => restore::run,
    }
}

/// Reads and verifies the whole file. Fails if it is invalid, or not from the cluster in `--trust`.
fn checked(file: &Path, input: impl Read, global: &GlobalOptions) -> Result<Snapshot, Failure> {
    let (display, mut blocks) = (ProgressDisplay::without_end("checking the snapshot"), 0);
    let mut count = |part: Part| -> Result<(), ReadError> {
        if let Part::Blocks(read) = part {
            blocks += read.len() as u64;
            display.reach(blocks, || format!("{blocks} blocks read"));
        }
        Ok(())
    };
    let read = ledger_backup::read(input, global.trust_bundle.as_ref(), &mut count);
    read.map_err(|error| failure(file, error))
}

fn failure(file: &Path, error: ReadError) -> Failure {
    match error {
        ReadError::Io(error) => Failure::file(file, &error),
        error => Failure::rejected(format!("{}: {error}", file.display())),
    }
}

fn data_vaults(manifest: &Manifest) -> impl Iterator<Item = &VaultSummary> {
    manifest.vaults.iter().filter(|vault| vault.metadata.vault_ref() != VaultRef::SYSTEM)
}

/// The namespaces by ID, with their names.
fn namespaces(manifest: &Manifest) -> BTreeMap<u64, &str> {
    let entries = data_vaults(manifest).map(|vault| &vault.metadata);
    entries.map(|metadata| (metadata.namespace, metadata.name.as_str())).collect()
}

/// A client for snapshot commands. If no trust is pinned, it keeps checkpoints in a temporary directory.
struct Connection {
    client: Client,
    _state: Option<TempDir>,
}

/// Connects to the cluster. No trust file is required: a snapshot includes its trust bundle, which a verifier later
/// compares with an independently obtained one. Temporary files go in `folder`.
async fn connect(global: &GlobalOptions, folder: &Path) -> Result<Connection, Failure> {
    let mut config = session::config(global);
    config.deadline = call_deadline(global);
    let is_pinned =
        config.state_dir.as_ref().is_some_and(|path| path.join(PINNED_BUNDLE_FILE).exists());
    let mut state = None;
    if config.trust == TrustSource::Pinned && !is_pinned {
        let directory = tempfile::Builder::new().prefix(".ledger-cli-").tempdir_in(folder);
        let directory = directory.map_err(|error| Failure::file(folder, &error))?;
        config.state_dir = Some(directory.path().to_owned());
        config.trust = TrustSource::FirstUse;
        state = Some(directory);
    }
    Ok(Connection { client: reach(config, global).await?, _state: state })
}

fn call_deadline(global: &GlobalOptions) -> Duration {
    if global.is_deadline_given { global.deadline } else { global.deadline.max(CALL_TIMEOUT_MIN) }
}

/// Connects within `--deadline`. The longer timeout of later requests is meant for busy nodes, not unreachable ones.
async fn reach(config: ClientConfig, global: &GlobalOptions) -> Result<Client, Failure> {
    let client = Client::unconnected(config)?;
    client.with_deadline(global.deadline).status().await?;
    Ok(client)
}

/// Rereads a verified snapshot on a separate thread, and streams its parts.
fn parts(file: &Path, input: &Replay) -> tokio::sync::mpsc::Receiver<Result<Part, Failure>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    let (file, pass) = (file.to_owned(), input.pass());
    std::thread::spawn(move || {
        let mut take = |part| sender.blocking_send(Ok(part)).map_err(|_| ReadError::Cancelled);
        match ledger_backup::read(pass, None, &mut take) {
            Ok(_) | Err(ReadError::Cancelled) => {}
            // A send error means that the receiver was dropped.
            Err(error) => drop(sender.blocking_send(Err(failure(&file, error)))),
        }
    });
    receiver
}
