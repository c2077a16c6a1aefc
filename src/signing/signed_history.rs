//! Periodic checkpoints: the leader records signed checkpoints in the shard's Raft log, and every replica compares them
//! with its own chain.
//!
//! This detects replica divergence. A contradicting checkpoint quarantines the vault, but only if it has enough
//! cosignatures. Vaults without new blocks cost nothing.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::SignedNote;
use ledger_shard::{
    CommandKind, Family, RecordCheckpoint, RecordedCheckpoint, StateView as _, VaultRow,
    checkpoint_key, decode_checkpoint,
};
use ledger_types::{ShardId, VaultRef};
use tokio::task::JoinSet;
use tracing::{debug, error};

use super::SigningServices;
use super::cosigning::Voters;
use super::quarantine::transfer_shard;
use super::signer::LogHead;
use super::{checkpoints::SignedCheckpoint, issue::SigningAttempts};
use crate::error::Failure;
use crate::shards::propose_to_vault;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of checkpoints per poll. Each costs as much as several writes, so a node that leads thousands of busy
/// vaults signs each less often instead of slowing them all down.
const VAULTS_PER_POLL: usize = 24;
/// Number of checkpoints that are created concurrently.
const CREATE_CONCURRENCY: usize = 8;
/// Timeout for a ReadIndex round.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// Maintains the signed history for as long as the node runs.
pub async fn run(services: Arc<SigningServices>, interval: Duration) {
    loop {
        tokio::select! {
            () = services.changes.contradicted() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        for noted in services.changes.take_divergences() {
            check(&services, noted).await;
        }
        step_down(&services);
        if !interval.is_zero() {
            record_due(&services, interval).await;
        }
    }
}

/// Quarantines a vault if the checkpoint against it has enough cosignatures; else only logs it.
async fn check(services: &SigningServices, noted: RecordedCheckpoint) {
    let RecordedCheckpoint { vault, size, root } = noted;
    services.signer.count_divergence();
    let counts = match recorded_note(services, vault, size) {
        Ok(note) => owner(services, vault)
            .and_then(|row| Voters::for_shard(&services.access.directory.copy, row.owner))
            .is_some_and(|voters| voters.count(&note)),
        Err(failure) => {
            error!(%vault, size, %failure, "failed to read recorded checkpoint");
            false
        }
    };
    if !counts {
        error!(%vault, size, %root, "ignoring conflicting checkpoint with too few cosignatures");
        return;
    }
    error!(%vault, size, %root, "quarantining vault: a quorum signed a history that differs from the local one");
    services.quarantine.add(&services.access.shards, vault, size).await;
}

/// The signed checkpoint of the vault's log that was recorded at this size.
pub(super) fn recorded_note(
    services: &SigningServices,
    vault: VaultRef,
    size: u64,
) -> Result<SignedNote, Failure> {
    let store = |what: String| Failure::Store(what);
    let view = services.access.reader.view();
    let row = view.get(Family::Blocks, &checkpoint_key(vault, size));
    let row = row.map_err(|fault| store(fault.to_string()))?;
    let row = row.ok_or_else(|| store("a recorded checkpoint is missing".to_owned()))?;
    let note = decode_checkpoint(&row).map_err(|error| store(error.to_string()))?;
    SignedNote::parse(note).map_err(|error| store(error.to_string()))
}

fn owner(services: &SigningServices, vault: VaultRef) -> Option<VaultRow> {
    services.access.reader.tip(vault).ok()
}

/// Transfers leadership of shards that have a locally quarantined vault.
fn step_down(services: &SigningServices) {
    let vaults = services.quarantine.vaults();
    if vaults.is_empty() {
        return;
    }
    for (vault, _) in vaults {
        if let Some(row) = owner(services, vault) {
            transfer_shard(&services.access.shards, row.owner);
        }
    }
}

/// Creates and proposes checkpoints of due vaults in shards that this node leads.
async fn record_due(services: &Arc<SigningServices>, interval: Duration) {
    let mut due: Vec<(VaultRef, VaultRow)> = Vec::new();
    for vault in services.changes.vaults_due(interval) {
        match owner(services, vault) {
            // A deleted vault accepts no more writes, and its data may be gone.
            Some(row) if row.status.is_deleted() => services.changes.remove_vault(vault),
            // The vault's log is signed once its restore has ended.
            Some(row) if row.status.is_closed() => services.changes.postpone(vault),
            Some(row) if services.access.shards.leads(row.owner) => due.push((vault, row)),
            // The shard's leader records the checkpoint. Check again later, in case that leader fails first.
            _ => services.changes.postpone(vault),
        }
        if due.len() == VAULTS_PER_POLL {
            break;
        }
    }
    let mut tasks = JoinSet::new();
    for (vault, row) in due {
        if tasks.len() == CREATE_CONCURRENCY {
            tasks.join_next().await;
        }
        let services = services.clone();
        tasks.spawn(async move {
            if let Err(failure) = record(&services, vault, &row).await {
                debug!(%vault, %failure, "failed to record checkpoint; will retry");
                services.changes.postpone(vault);
            }
        });
    }
    while tasks.join_next().await.is_some() {}
}

async fn sign_head(
    services: &SigningServices,
    vault: VaultRef,
    shard: ShardId,
) -> Result<Arc<SignedCheckpoint>, Failure> {
    // Reads after the round include everything acknowledged before it began.
    let round =
        services.read_rounds.recent(&services.access.shards, shard, READ_INDEX_TIMEOUT).await;
    let round = round.map_err(|_| Failure::NotLeader { shard, leader: None })?;
    let row = owner(services, vault).ok_or(Failure::UnknownVault(vault))?;
    let (log_epoch, size, root) = (row.log_epoch, row.log_size, row.log_root);
    services.issue(shard, LogHead { vault, log_epoch, size, root }, round.began_seconds).await
}

/// Signs the current log of the vault, and proposes the signed checkpoint to its shard.
async fn record(
    services: &SigningServices,
    vault: VaultRef,
    row: &VaultRow,
) -> Result<(), Failure> {
    let shard = row.owner;
    let cached = services.checkpoints.cached(vault, row.log_epoch);
    let signed = match cached.filter(|signed| signed.state.size == row.log_size) {
        Some(signed) => signed,
        None => {
            let mut attempts = SigningAttempts::default();
            loop {
                match sign_head(services, vault, shard).await {
                    Err(failure) if attempts.go_on(&failure) => {}
                    outcome => break outcome?,
                }
            }
        }
    };
    let body = RecordCheckpoint { note: signed.note.clone() }.encode();
    let (shards, kind) = (&services.access.shards, CommandKind::RecordCheckpoint);
    match propose_to_vault(shards, vault, row, kind, &body).await {
        Ok(_) => Ok(()),
        Err(rejection) => {
            debug!(%vault, ?rejection, "failed to propose checkpoint");
            Err(Failure::NotLeader { shard, leader: None })
        }
    }
}
