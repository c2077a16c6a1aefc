//! Workload setup: creates vaults, and populates them for read workloads.

use std::sync::Arc;

use indicatif::{ProgressBar, ProgressStyle};
use ledger_client::{Client, ClientError, Reason};
use ledger_types::{NamespaceId, Operation, VaultRef};
use tokio::task::JoinError;

use super::WorkloadOptions;
use super::request::{Numbers, entity_key, value};
use crate::failure::Failure;
use crate::names::{self, NamespaceChoice};
use crate::session;

/// Maximum number of entities per transaction while populating a vault.
const FILL_BATCH: u64 = 500;
/// Maximum total size of the values in such a transaction, in bytes.
const FILL_BATCH_BYTES: u64 = 4 * 1024 * 1024;
/// Number of vaults created concurrently. Each creation waits for several nodes.
const CREATE_CONCURRENCY: usize = 32;

/// The vaults to use; missing ones are created.
pub(crate) async fn vaults(
    client: &Client,
    options: &WorkloadOptions,
) -> Result<Vec<VaultRef>, Failure> {
    if !options.vaults.is_empty() {
        return session::vaults_to_change(client, &options.vaults).await;
    }
    let namespace = namespace(client, &options.namespace).await?;
    let found = client.vaults(Some(namespace)).await?;
    let mut vaults: Vec<VaultRef> = found.into_iter().map(|vault| vault.vault).collect();
    vaults.retain(|vault| vault.vault.0 != 0);
    let mut tasks = tokio::task::JoinSet::new();
    for _ in vaults.len()..options.vault_count {
        if tasks.len() >= CREATE_CONCURRENCY {
            vaults.push(created(tasks.join_next().await)?);
        }
        let client = client.clone();
        tasks.spawn(async move { Ok(client.create_vault(namespace).await?.0) });
    }
    while !tasks.is_empty() {
        vaults.push(created(tasks.join_next().await)?);
    }
    vaults.sort_unstable();
    vaults.truncate(options.vault_count);
    Ok(vaults)
}

fn created(
    ended: Option<Result<Result<VaultRef, ClientError>, JoinError>>,
) -> Result<VaultRef, Failure> {
    Ok(ended.expect("a task is left").expect("creating a vault does not panic")?)
}

async fn namespace(client: &Client, text: &str) -> Result<NamespaceId, Failure> {
    let NamespaceChoice::Name(name) = names::namespace(text) else {
        return session::namespace_to_change(client, text).await;
    };
    match client.namespace_by_name(name).await {
        Ok(found) => Ok(found.id),
        Err(error) if error.reason() == Some(&Reason::NamespaceNotFound) => {
            Ok(client.create_namespace(name).await?)
        }
        Err(error) => Err(error.into()),
    }
}

/// Writes every key that the workload may read, in all vaults concurrently.
pub(crate) async fn fill(
    client: &Client,
    options: &WorkloadOptions,
    vaults: &[VaultRef],
) -> Result<(), Failure> {
    let total = options.keys.saturating_mul(u64::try_from(vaults.len()).expect("vaults are few"));
    let bar = ProgressBar::new(total);
    let style = ProgressStyle::with_template("filling {wide_bar} {pos}/{len} keys {eta}");
    bar.set_style(style.expect("the template is well formed"));
    let bar = Arc::new(bar);
    let mut tasks = tokio::task::JoinSet::new();
    for &vault in vaults {
        tasks.spawn(fill_vault(client.clone(), vault, options.clone(), bar.clone()));
    }
    while let Some(ended) = tasks.join_next().await {
        let ended = ended
            .map_err(|error| Failure::failed(format!("failed to populate a vault: {error}")))?;
        ended?;
    }
    bar.finish_and_clear();
    Ok(())
}

async fn fill_vault(
    client: Client,
    vault: VaultRef,
    options: WorkloadOptions,
    bar: Arc<ProgressBar>,
) -> Result<(), Failure> {
    let mut numbers = Numbers::new(vault.vault.0);
    let value_bytes = u64::try_from(options.value_bytes).expect("values are bounded").max(1);
    let batch = FILL_BATCH.min(FILL_BATCH_BYTES / value_bytes).max(1);
    let mut from = 0;
    while from < options.keys {
        let to = (from + batch).min(options.keys);
        let operations = (from..to).map(|number| Operation::SetEntity {
            key: entity_key(number),
            value: value(options.value_bytes, &mut numbers),
            expires_at: 0,
            condition: None,
        });
        client.write(vault, operations.collect()).await?;
        bar.inc(to - from);
        from = to;
    }
    Ok(())
}
