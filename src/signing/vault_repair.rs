//! Repairs quarantined vaults by replacing the shard's local state with a snapshot from a healthy leader.
//!
//! A leader is healthy if it has no quarantined vaults itself. A vault is released once its new log contains the
//! checkpoint that a quorum signed, provided that this node has never signed a contradicting one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_proto::v1;
use ledger_proto::v1::ledger_client::LedgerClient;
use ledger_shard::Role;
use ledger_types::{ShardId, VaultRef};
use tokio::time::{sleep, timeout};
use tracing::{error, info};

use super::SigningServices;
use super::quarantine::Repair;
use super::signed_history::recorded_note;
use super::signer::{LogHead, SignError};
use crate::cluster::ClusterAccess;
use crate::error::Failure;

/// Interval between checks of the quarantined vaults.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for the status request to a shard's leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Repairs each vault `pause` after it was quarantined or the node started, retries once if that fails, and repairs on
/// an operator's request. If `pause` is `None`, repairs run only on request.
pub async fn run(services: Arc<SigningServices>, pause: Option<Duration>) {
    loop {
        sleep(POLL_INTERVAL).await;
        for (vault, quarantined) in services.quarantine.vaults() {
            match quarantined.repair {
                Repair::Requested => begin(&services, vault).await,
                Repair::Running => finish(&services, vault, quarantined.differs_at).await,
                _ if quarantined.is_due(pause, Instant::now()) => begin(&services, vault).await,
                Repair::Due(_) | Repair::StillDiffers | Repair::SignedOther => {}
            }
        }
    }
}

/// Replaces the state of the vault's shard, as soon as a healthy node leads it.
async fn begin(services: &SigningServices, vault: VaultRef) {
    let access = &services.access;
    let Ok(row) = access.reader.tip(vault) else { return };
    if is_led_by_healthy(access, row.owner).await {
        services.quarantine.set_repair(vault, Repair::Running);
        let reason = format!("the history of vault {vault} diverges from the signed history");
        access.shards.replace_state(row.owner, &reason);
    }
}

/// True if another node leads the shard and has no vault in quarantine.
async fn is_led_by_healthy(access: &ClusterAccess, shard: ShardId) -> bool {
    let leader = match access.shards.leader(shard) {
        Some((Role::Leader, ..)) | None => return false,
        Some((_, _, leader)) => leader,
    };
    let Some(leader) = leader else {
        // A hibernated replica knows no leader.
        access.shards.wake(shard);
        return false;
    };
    let Some(channel) = access.channel_to(leader) else { return false };
    let mut client = LedgerClient::new(channel);
    let requested =
        timeout(RESPONSE_TIMEOUT, client.get_status(v1::GetStatusRequest::default())).await;
    let Ok(Ok(response)) = requested else { return false };
    response.get_ref().node.as_ref().is_some_and(|node| node.diverged_vaults == 0)
}

/// Once the state is replaced, releases the vault from quarantine, or records why that is not possible.
async fn finish(services: &SigningServices, vault: VaultRef, differs_at: u64) {
    match compare(services, vault, differs_at).await {
        Ok(None) => {
            services.quarantine.release(&services.access.shards, vault).await;
            info!(%vault, "repaired vault and released it from quarantine");
        }
        Ok(Some(Repair::Running)) => {}
        Ok(Some(repair)) => {
            error!(%vault, ?repair, "failed to repair vault; it stays in quarantine");
            services.quarantine.set_repair(vault, repair);
        }
        Err(failure) => {
            error!(%vault, %failure, "failed to compare rebuilt vault with the signed history");
            services.quarantine.set_repair(vault, Repair::StillDiffers);
        }
    }
}

/// The repair state that keeps the vault in quarantine; `None` if the vault can be released.
async fn compare(
    services: &SigningServices,
    vault: VaultRef,
    differs_at: u64,
) -> Result<Option<Repair>, Failure> {
    let ClusterAccess { shards, reader, .. } = &services.access;
    // While a snapshot is installed, the row may be missing.
    let Ok(row) = reader.tip(vault) else { return Ok(Some(Repair::Running)) };
    if shards.corruption(row.owner).is_some() || !shards.is_readable(row.owner) {
        return Ok(Some(Repair::Running));
    }
    #[cfg(feature = "failpoints")]
    fail::fail_point!("repair::compare", |_| Ok(Some(Repair::StillDiffers)));
    let signed = recorded_note(services, vault, differs_at)?.checkpoint();
    let signed = signed.map_err(|error| Failure::Store(error.to_string()))?;
    let root = reader.log_root(vault, differs_at);
    if root.map_err(|error| Failure::Store(error.to_string()))? != signed.root {
        return Ok(Some(Repair::StillDiffers));
    }
    let (log_epoch, size, root) = (row.log_epoch, row.log_size, row.log_root);
    match services.signer.record(LogHead { vault, log_epoch, size, root }).await {
        Ok(_) => Ok(None),
        // The entries after the snapshot are still being applied.
        Err(SignError::Outdated { .. }) => Ok(Some(Repair::Running)),
        Err(SignError::Contradiction) => Ok(Some(Repair::SignedOther)),
        Err(error @ (SignError::Store(_) | SignError::Stopping)) => {
            Err(Failure::Store(error.to_string()))
        }
    }
}
