//! `snapshot create`: online backup of a cluster.
//!
//! Each vault is captured at a single point in time, which includes every previously acknowledged write. A partial
//! snapshot is never left under the final file name.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use ledger_backup::{
    Manifest, SnapshotWriter, VaultMetadata, WriteError, cluster_keys, vault_metadata_keys,
};
use ledger_client::files::{IfExists, parent};
use ledger_client::{Client, Measure, MeasuredWriter, SavedProof, VerifiedGet, VerifiedOptions};
use ledger_proof::VerifiedValue;
use ledger_proof::system_entity::{ClusterEntity, SequenceEntity, SystemEntity};
use ledger_types::{StateKey, VaultRef};
use serde::Serialize;

use super::inventory::{self, InventoryEntry};
use super::{connect, data_vaults, namespaces};
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::files::Output;
use crate::progress_display::ProgressDisplay;
use crate::signals::Termination;
use crate::{output, stdio, time};

/// Progress bar steps per vault.
const STEPS_PER_VAULT: u64 = 1_000;
/// Environment variable with a node's data directory.
const DATA_DIRECTORY: &str = "LEDGER_DATA_DIR";
/// Default data directory of a node.
const DATA_DIRECTORY_DEFAULT: &str = "/data";

#[derive(Args, Debug)]
pub(crate) struct CreateOptions {
    /// Output file, such as backup.tar.gz, or `-` for standard output. Missing directories are created.
    file: PathBuf,
    /// Back up only this namespace (ID or name).
    #[arg(long, short = 'n')]
    namespace: Option<String>,
    /// Back up only this vault of the namespace, plus the namespace-level entities.
    #[arg(long, value_name = "ID", short = 'v', requires = "namespace")]
    vault: Option<u64>,
}

pub(crate) async fn run(options: &CreateOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let began = Instant::now();
    let file = &options.file;
    let out = Output::create(file, IfExists::Fail).map_err(|error| Failure::file(file, &error))?;
    let (measure, manifest) = match out {
        // A write to a pipe may block, so signals keep their default action.
        Output::Stream(_) => create(options, global, out, &std::env::temp_dir()).await?,
        Output::File(_) => {
            let mut termination = Termination::listen()?;
            // Dropping the future removes the temporary file.
            tokio::select! {
                created = create(options, global, out, parent(file)) => created?,
                () = termination.wait() => return Err(Failure::failed("interrupted by a signal")),
            }
        }
    };
    show(global, file, &manifest, measure, began.elapsed());
    warn_if_on_data_volume(file);
    Ok(())
}

/// Connects, writes the snapshot and commits it. `scratch` is a directory for temporary files.
async fn create(
    options: &CreateOptions,
    global: &GlobalOptions,
    out: Output,
    scratch: &Path,
) -> Result<(Measure, Manifest), Failure> {
    let connection = connect(global, scratch).await?;
    let written = Box::pin(write(&connection.client, options, BufWriter::new(out)));
    let (out, measure, manifest) = written.await?;
    let committed = out.into_inner().map_err(io::Error::from).and_then(Output::commit);
    committed.map_err(|error| Failure::file(&options.file, &error))?;
    Ok((measure, manifest))
}

async fn write<W: Write>(
    client: &Client,
    options: &CreateOptions,
    out: W,
) -> Result<(W, Measure, Manifest), Failure> {
    let failed = |error| write_failure(&options.file, error);
    let wanted = inventory::list(client, options.namespace.as_deref(), options.vault).await?;
    let created_at = time::unix_time()?.as_secs();
    let keys = cluster_keys().map(|key| StateKey::entity(&key));
    let proof =
        client.verified_get(VaultRef::SYSTEM, &keys, VerifiedOptions::linearizable()).await?;
    let cluster: ClusterEntity = entity(&proof, 0)?;
    let SequenceEntity { next: next_namespace } = entity(&proof, 1)?;
    let bundle = client.trust_bundle().await?;
    let out = MeasuredWriter::new(out);
    let mut writer =
        SnapshotWriter::new(out, created_at, &bundle, &proof.saved_proof()).map_err(failed)?;
    let count = wanted.len() as u64;
    let display = ProgressDisplay::with_end(count * STEPS_PER_VAULT, "writing the vaults");
    for (number, listed) in (0..).zip(wanted) {
        let reached = |blocks: u64, all: u64| {
            let steps = (blocks * STEPS_PER_VAULT).checked_div(all).unwrap_or(0);
            display.reach(number * STEPS_PER_VAULT + steps, || {
                format!("vault {} of {count}, {blocks} of {all} blocks", number + 1)
            });
        };
        if !add_vault(client, &mut writer, listed, &options.file, reached).await? {
            display.complain(&format!("vault {} was deleted during the backup", listed.vault));
        }
    }
    drop(display);
    let (out, manifest) = writer.finish(cluster.id, next_namespace).map_err(failed)?;
    let measure = out.measure().clone();
    Ok((out.into_inner(), measure, manifest))
}

fn write_failure(file: &Path, error: WriteError) -> Failure {
    match error {
        WriteError::Io(error) => Failure::file(file, &error),
        error => Failure::failed(format!("{}: {error}", file.display())),
    }
}

/// Writes one vault, reporting progress to `reached`. Returns false if the vault was deleted.
async fn add_vault<W: Write>(
    client: &Client,
    writer: &mut SnapshotWriter<W>,
    listed: InventoryEntry,
    file: &Path,
    reached: impl Fn(u64, u64),
) -> Result<bool, Failure> {
    let failed = |error| write_failure(file, error);
    let Some((metadata, metadata_proof, tip)) = proofs(client, listed).await? else {
        return Ok(false);
    };
    let checkpoint = tip.proved.block.checkpoint.clone();
    let (mut next, end) = (0, checkpoint.size);
    let mut out = writer
        .begin_vault(metadata, metadata_proof.as_ref(), &tip.saved_proof(), checkpoint)
        .map_err(failed)?;
    while next < end {
        let blocks = match client.block_bytes(listed.vault, next, end).await {
            Err(error) => {
                listed.confirm_gone(client, error).await?;
                out.mark_deleted().map_err(failed)?;
                return Ok(false);
            }
            Ok(blocks) => blocks,
        };
        for block in blocks {
            out.append_block(&block.header, &block.transactions).map_err(failed)?;
            next += 1;
        }
        reached(next, end);
    }
    out.finish().map_err(failed)?;
    Ok(true)
}

/// Fetches the vault's metadata with its proof, and the proof of its latest block. Returns `None` if it was deleted.
async fn proofs(
    client: &Client,
    listed: InventoryEntry,
) -> Result<Option<(VaultMetadata, Option<SavedProof>, VerifiedGet)>, Failure> {
    let (vault, newest) = (listed.vault, VerifiedOptions::linearizable());
    // Any key works, because only the signed checkpoint in the response is needed.
    let tip = client.verified_get(vault, &[StateKey::entity("snapshot")], newest).await;
    let tip = match tip {
        Err(error) => return listed.confirm_gone(client, error).await.map(|()| None),
        Ok(tip) => tip,
    };
    if vault == VaultRef::SYSTEM {
        let log_epoch = tip.proved.block.checkpoint.origin.log_epoch;
        return Ok(Some((VaultMetadata::system(log_epoch), None, tip)));
    }
    let keys = vault_metadata_keys(vault).map(|key| StateKey::entity(&key));
    let proof = client.verified_get(VaultRef::SYSTEM, &keys, newest).await?;
    let metadata = VaultMetadata::new(&entity(&proof, 0)?, &entity(&proof, 1)?, entity(&proof, 2)?);
    Ok(Some((metadata, Some(proof.saved_proof()), tip)))
}

fn entity<E: SystemEntity>(proof: &VerifiedGet, index: usize) -> Result<E, Failure> {
    match proof.values().get(index) {
        Some(VerifiedValue::Present { value, .. }) => {
            E::decode(value).map_err(|error| Failure::rejected(format!("{}: {error}", E::KIND)))
        }
        _ => Err(Failure::failed(format!("the {} is missing", E::KIND))),
    }
}

#[derive(Serialize)]
struct CreateReport<'a> {
    file: String,
    cluster: &'a str,
    namespaces: usize,
    vaults: usize,
    bytes: u64,
    seconds: f64,
    sha256: String,
}

fn show(
    global: &GlobalOptions,
    file: &Path,
    manifest: &Manifest,
    measure: Measure,
    time: Duration,
) {
    let (bytes, sha256) = (measure.bytes(), measure.sha256());
    let (namespaces, vaults) = (namespaces(manifest).len(), data_vaults(manifest).count());
    let json = CreateReport {
        file: file.display().to_string(),
        cluster: &manifest.cluster,
        namespaces,
        vaults,
        bytes,
        seconds: time.as_secs_f64(),
        sha256: sha256.clone(),
    };
    let facts = [
        ("cluster", manifest.cluster.clone()),
        ("namespaces", namespaces.to_string()),
        ("vaults", vaults.to_string()),
        ("written", format!("{bytes} bytes in {:.1} s", time.as_secs_f64())),
        ("sha256", sha256),
    ];
    output::facts(global.format(), &facts, &json);
}

/// Warns about a backup on a node's data volume, which would be lost together with the node.
fn warn_if_on_data_volume(file: &Path) {
    let data = std::env::var_os(DATA_DIRECTORY).unwrap_or_else(|| DATA_DIRECTORY_DEFAULT.into());
    let data = std::fs::canonicalize(data).ok();
    let file = std::fs::canonicalize(file).ok();
    if let (Some(data), Some(file)) = (data, file)
        && file.starts_with(data)
    {
        stdio::complain("warning: the backup is on a node's data volume; copy it elsewhere");
    }
}
