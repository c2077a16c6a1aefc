//! Files served over HTTP: signed checkpoints, hash tiles and entry bundles of the vaults' block logs, trust bundles,
//! and a saved proof of a vault's latest signed block.
//!
//! A node serves a log only if it has a replica, and a checkpoint only once it has all entries that the checkpoint
//! covers. This module does not sign: it requests checkpoints as clients do.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::saved_proof::{Step, Subject};
use ledger_proof::voter_search::{VoterSearch, log_origin};
use ledger_proof::{
    BlockProof, LogPath, LogResource, ReadHeight, ReadRequest, SavedProof, SignedNote, TimeRule,
    Trust, TrustBundle, VerifiedRead,
};
use ledger_proto::convert::reads::wire_verified_key;
use ledger_proto::v1;
use ledger_shard::{QueryError, StateView, VaultRow, query};
use ledger_types::{ShardId, StateKey, VaultRef};
use thiserror::Error;
use tonic::Request;

use crate::api::service::Api;
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::query_failure;

/// How long signing and fetching a checkpoint may take.
const SIGNED_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a checkpoint waits for the local replica to have the entries that it covers.
const COVERED_WAIT_MAX: Duration = Duration::from_secs(2);
/// Timeout for a verified read of `_system`.
const PROOF_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a file of a log is not served.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum LogFileError {
    #[error("this node has no replica of vault {0}; another node may have one")]
    NotHere(VaultRef),
    #[error("the vault's log has epoch {log_epoch}")]
    OtherLog { log_epoch: u64 },
    #[error("the local log has only {size} entries, too few for this tile")]
    BeyondLog { size: u64 },
    #[error("the replica of shard {0} on this node is being rebuilt")]
    Renewed(ShardId),
    /// The node cannot serve the request, or no leader is available to sign.
    #[error(transparent)]
    Failure(#[from] Failure),
}

impl Api {
    /// Reads a file of a vault's log. Errors if this node has no replica of the log, the log is too short, or no leader
    /// signs.
    pub async fn log_file(&self, path: LogPath) -> Result<Vec<u8>, LogFileError> {
        let context = self.slot.get()?.clone();
        let vault = path.vault;
        match path.resource {
            LogResource::Checkpoint => self.log_checkpoint(&context, &path).await,
            LogResource::Hashes(tile) => {
                let read = move |view: &dyn StateView| query::log_hashes(view, vault, &tile);
                read_blocking(context, path, read).await
            }
            LogResource::Entries(tile) => {
                let read = move |view: &dyn StateView| query::log_entries(view, vault, &tile);
                read_blocking(context, path, read).await
            }
        }
    }

    /// A signed checkpoint from the log's leader, returned once the local replica has all entries that it covers.
    async fn log_checkpoint(
        &self,
        context: &Arc<NodeContext>,
        path: &LogPath,
    ) -> Result<Vec<u8>, LogFileError> {
        let vault = path.vault;
        local_vault_row(context, &context.reader.view(), path)?;
        let mut request = Request::new(v1::GetCheckpointRequest {
            namespace_id: Some(vault.namespace.into()),
            vault_id: Some(vault.vault.into()),
            ..v1::GetCheckpointRequest::default()
        });
        request.set_timeout(SIGNED_WAIT_MAX);
        let note = Box::pin(self.get_checkpoint(request)).await?.into_inner().note;
        let malformed = |_| Failure::Internal("failed to parse this cluster's signed note");
        let signed = SignedNote::parse(&note).and_then(|note| note.checkpoint());
        let signed = signed.map_err(malformed)?;
        if signed.origin.log_epoch != path.log_epoch {
            return Err(LogFileError::OtherLog { log_epoch: signed.origin.log_epoch });
        }
        wait_for_entries(context, path, signed.size).await?;
        Ok(note)
    }
}

/// Waits until the local replica has this many entries of the log.
async fn wait_for_entries(
    context: &NodeContext,
    path: &LogPath,
    size: u64,
) -> Result<(), LogFileError> {
    let held = || local_vault_row(context, &context.reader.view(), path);
    let reached = context.blocks.wait_until(path.vault, || Ok(held()?.log_size >= size));
    let behind = || Failure::not_ready("the local replica is behind the latest checkpoint");
    tokio::time::timeout(COVERED_WAIT_MAX, reached).await.map_err(|_| behind())?
}

/// Reads a file on a blocking thread, since it may need disk I/O.
async fn read_blocking<R>(
    context: Arc<NodeContext>,
    path: LogPath,
    read: R,
) -> Result<Vec<u8>, LogFileError>
where
    R: FnOnce(&dyn StateView) -> Result<Vec<u8>, QueryError> + Send + 'static,
{
    let reading = tokio::task::spawn_blocking(move || {
        let view = context.reader.view();
        let row = local_vault_row(&context, &view, &path)?;
        read(&view).map_err(|error| match error {
            QueryError::UnknownVault => LogFileError::NotHere(path.vault),
            QueryError::HeightUnavailable { .. } => LogFileError::BeyondLog { size: row.log_size },
            error => query_failure(error).into(),
        })
    });
    let ended = |_| LogFileError::Failure(Failure::Internal("the log file read task failed"));
    reading.await.map_err(ended)?
}

/// The row of the path's vault, if its shard has a readable replica here and its log has the path's epoch.
fn local_vault_row(
    context: &NodeContext,
    view: &dyn StateView,
    path: &LogPath,
) -> Result<VaultRow, LogFileError> {
    let row = match query::vault_row(view, path.vault) {
        Ok(row) if row.status.is_deleted() => {
            return Err(LogFileError::NotHere(path.vault));
        }
        Ok(row) => row,
        Err(QueryError::Fault(fault)) => return Err(Failure::Store(fault.to_string()).into()),
        Err(_) => return Err(LogFileError::NotHere(path.vault)),
    };
    if context.signing.quarantine.holds(path.vault) {
        return Err(Failure::VaultUnavailable(path.vault).into());
    }
    // Checked after the view was created, so that the view has no rows that a snapshot is replacing.
    if !context.shards.is_readable(row.owner) {
        let is_held = context.shards.status(row.owner).is_some();
        let (vault, shard) = (path.vault, row.owner);
        return Err(if is_held {
            LogFileError::Renewed(shard)
        } else {
            LogFileError::NotHere(vault)
        });
    }
    if row.log_epoch != path.log_epoch {
        return Err(LogFileError::OtherLog { log_epoch: row.log_epoch });
    }
    Ok(row)
}

impl Api {
    /// The newest trust bundle that this node knows.
    pub fn trust_bundle(&self) -> Result<Vec<u8>, Failure> {
        let bundle = self.slot.get()?.directory.copy.trust_bundle();
        Ok(bundle.ok_or_else(no_bundle)?.encode())
    }

    /// Proves the latest block of a vault with a local replica, under the latest trust bundle. Errors if there is no
    /// local replica or no checkpoint can be signed.
    pub async fn newest_block_proof(&self, vault: VaultRef) -> Result<Vec<u8>, LogFileError> {
        let context = self.slot.get()?.clone();
        let bundle = context.directory.copy.trust_bundle().ok_or_else(no_bundle)?;
        let row = context.reader.tip(vault).map_err(|error| match error {
            QueryError::UnknownVault => LogFileError::NotHere(vault),
            error => query_failure(error).into(),
        })?;
        let resource = LogResource::Checkpoint;
        let path = LogPath { vault, log_epoch: row.log_epoch, resource };
        let note = Box::pin(self.log_file(path)).await?;
        let malformed = |_| Failure::Internal("failed to parse this cluster's signed note");
        let signed = SignedNote::parse(&note).and_then(|note| note.checkpoint());
        let size = signed.map_err(malformed)?.size;
        // A signed log contains at least its genesis block.
        let height = size.saturating_sub(1);
        let (header, _) = context.reader.block_header(vault, height).map_err(query_failure)?;
        let header_path = context.reader.inclusion(vault, height, size).map_err(query_failure)?;
        let block = BlockProof { note, header, header_path, consistency: None };
        let read = VerifiedRead { block, items: Vec::new() };
        let subject = Subject::Latest(Step { vault, keys: Vec::new(), read });
        let voters = self.prove_voters(&bundle, vault).await?;
        Ok(SavedProof::new(voters, subject).encode())
    }

    /// Returns the verified reads of `_system` that prove the voter set of a vault's shard.
    async fn prove_voters(
        &self,
        bundle: &TrustBundle,
        vault: VaultRef,
    ) -> Result<Vec<Step>, Failure> {
        let origin = log_origin(bundle, VaultRef::SYSTEM, bundle.system_log_epoch);
        let system = [bundle.system_voters()];
        let at = ReadHeight::Latest { min_height: 0 };
        let (mut steps, mut search) = (Vec::new(), VoterSearch::new(bundle, vault));
        loop {
            let keys = search.keys();
            if keys.is_empty() {
                return Ok(steps);
            }
            let read = self.read_system(&keys).await?;
            let trust = Trust { bundle, voters: &system, times: TimeRule::Any, memory: None };
            let request = ReadRequest { origin: &origin, at, keys: &keys };
            let proved = read.verify(&request, &trust, None);
            let values = proved.map_err(|error| verification_failure(&error))?.values;
            let next = search.accept(&values).map_err(|error| verification_failure(&error))?;
            search = next.ok_or(Failure::UnknownVault(vault))?;
            steps.push(Step { vault: VaultRef::SYSTEM, keys, read });
        }
    }

    async fn read_system(&self, keys: &[StateKey]) -> Result<VerifiedRead, Failure> {
        let mut request = Request::new(v1::VerifiedGetRequest {
            namespace_id: Some(VaultRef::SYSTEM.namespace.into()),
            vault_id: Some(VaultRef::SYSTEM.vault.into()),
            keys: keys.iter().filter_map(wire_verified_key).collect(),
            ..v1::VerifiedGetRequest::default()
        });
        request.set_timeout(PROOF_TIMEOUT);
        let response = Box::pin(self.verified_get(request)).await?.into_inner();
        let malformed = |_| Failure::Internal("failed to decode this cluster's proof");
        VerifiedRead::decode(&response.package).map_err(malformed)
    }
}

fn no_bundle() -> Failure {
    Failure::not_ready("it has no trust bundle yet")
}

/// The voters of `_system` may have just changed, in which case the next bundle will list them.
fn verification_failure(error: &dyn std::fmt::Display) -> Failure {
    Failure::not_ready(format!(
        "failed to verify the voters against the local trust bundle: {error}"
    ))
}
