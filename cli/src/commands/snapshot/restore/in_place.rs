//! In-place restore: reverts the writes made since a snapshot, in a cluster whose chains extend the snapshot's.
//!
//! History is not rewritten. Compensating transactions reset every modified key to its value in the snapshot, so
//! clients and auditors see both the mistake and its correction. Nothing is written until all vaults are confirmed to
//! extend the snapshot's chains.

use std::collections::BTreeMap;
use std::time::Instant;

use ledger_backup::{Content, Item, Manifest, Part, VaultSummary, operation};
use ledger_client::{BlockBytes, Client, Consistency, Reason};
use ledger_proof::system_entity::{CLUSTER_KEY, ClusterEntity, SystemEntity as _};
use ledger_proof::{BlockHeader, SavedBlock, Transaction, hash};
use ledger_types::{Operation, StateKey, VaultRef};
use serde::Serialize;

use super::Job;
use crate::commands::snapshot::{data_vaults, parts};
use crate::failure::Failure;
use crate::progress_display::ProgressDisplay;
use crate::{output, time};

/// Maximum number of operations per transaction.
const CHUNK_OPERATIONS: usize = 250;
/// Target size of a transaction's values in bytes. A transaction ends with the operation that reaches it.
const CHUNK_BYTES: usize = 1024 * 1024;

#[derive(Serialize)]
struct RestoreReport {
    dry_run: bool,
    vaults: Vec<RevertedVault>,
    seconds: f64,
}

#[derive(Serialize)]
struct RevertedVault {
    vault: String,
    changes: usize,
}

/// Reverts the writes made since the snapshot.
pub(super) async fn run(job: Job<'_>) -> Result<(), Failure> {
    let Job { client, options, input, snapshot, vaults, format } = job;
    let began = Instant::now();
    confirm(client, options.confirm.as_deref()).await?;
    let mut changed = BTreeMap::new();
    let display = ProgressDisplay::without_end("comparing the vaults with the snapshot");
    for vault in vaults {
        // With `--vault`, nothing else may change, not even the namespace-level entities.
        if options.vault.is_none_or(|only| only == vault.metadata.vault) {
            changed.insert(vault.metadata.vault_ref(), changed_since(client, vault).await?);
        }
    }
    if options.namespace.is_none() {
        report_new_vaults(client, &snapshot.manifest, &display).await?;
    }
    let now_s = time::unix_time()?.as_secs();
    let (mut rows, mut all) = (Vec::new(), Vec::new());
    let (mut parts, mut earlier) = (parts(&options.file, input), None);
    while let Some(part) = parts.recv().await {
        match part? {
            Part::Vault(metadata) => {
                let current = changed.remove(&metadata.vault_ref());
                earlier = current.map(|current: Content| (current, Content::default()));
            }
            Part::Blocks(blocks) => {
                let Some((current, earlier)) = &mut earlier else { continue };
                for (_, block) in blocks {
                    earlier.apply(block, |key| current.items.contains_key(key));
                }
            }
            Part::End(vault, _) => {
                let Some((current, earlier)) = earlier.take() else { continue };
                let (vault, operations) =
                    (vault.metadata.vault_ref(), differences(current, earlier, now_s));
                rows.push(vec![vault.to_string(), operations.len().to_string()]);
                all.push(RevertedVault { vault: vault.to_string(), changes: operations.len() });
                if !options.dry_run {
                    write(client, vault, operations).await?;
                }
            }
        }
    }
    drop(display);
    let seconds = began.elapsed().as_secs_f64();
    let json = RestoreReport { dry_run: options.dry_run, vaults: all, seconds };
    output::rows(format, &["vault", "changes"], rows, &json);
    Ok(())
}

/// Fails unless `given` is the ID of the connected cluster.
async fn confirm(client: &Client, given: Option<&str>) -> Result<(), Failure> {
    let read = client.read(VaultRef::SYSTEM, CLUSTER_KEY, Consistency::Linearizable).await?;
    let cluster = read.value.and_then(|value| ClusterEntity::decode(&value).ok());
    let cluster = cluster.ok_or_else(|| Failure::failed("failed to read the cluster ID"))?;
    let id = cluster.id.to_string();
    match given == Some(id.as_str()) {
        true => Ok(()),
        false => Err(Failure::usage(format!(
            "connected to cluster {id}: specify --confirm {id} if this is the intended cluster"
        ))),
    }
}

/// Returns the keys modified since the snapshot. Fails if the vault's chain does not extend the snapshot's.
async fn changed_since(client: &Client, vault: &VaultSummary) -> Result<Content, Failure> {
    let (name, metadata) = (vault.metadata.vault_ref(), &vault.metadata);
    // A linearizable read returns a height that includes every acknowledged write.
    let height = match client.read(name, "snapshot", Consistency::Linearizable).await {
        Err(error)
            if matches!(
                error.reason(),
                Some(Reason::VaultDeleted | Reason::NamespaceDeleted | Reason::VaultNotFound)
                    | Some(Reason::NamespaceNotFound)
            ) =>
        {
            let what = format!("vault {name} no longer exists, and its ID cannot be reused");
            let only = match metadata.vault {
                0 => String::new(),
                vault => format!(" --vault {vault}"),
            };
            let advice = format!("restore it with --namespace {:?}{only} --as NAME", metadata.name);
            return Err(Failure::failed(format!("{what}: {advice}")));
        }
        read => read?.height,
    };
    let (last, mut content) = (vault.blocks - 1, Content::default());
    let other = || Failure::failed(format!("vault {name} does not extend the snapshot's chain"));
    if height < last {
        return Err(other());
    }
    let mut next = last;
    while next <= height {
        for block in client.block_bytes(name, next, height + 1).await? {
            if next == last && hash::leaf(&block.header).to_string() != vault.block_hash {
                return Err(other());
            }
            if next > last {
                content.apply(decode_block(&block)?, |_| true);
            }
            next += 1;
        }
    }
    Ok(content)
}

fn decode_block(block: &BlockBytes) -> Result<SavedBlock, Failure> {
    let malformed = |error| Failure::rejected(format!("a node sent a malformed block: {error}"));
    let transactions = block.transactions.iter().map(|bytes| Transaction::decode(bytes));
    Ok(SavedBlock {
        header: BlockHeader::decode(&block.header).map_err(malformed)?,
        transactions: transactions.collect::<Result<_, _>>().map_err(malformed)?,
    })
}

/// Reports the vaults that are not in the snapshot.
async fn report_new_vaults(
    client: &Client,
    manifest: &Manifest,
    display: &ProgressDisplay,
) -> Result<(), Failure> {
    let is_known = |vault| data_vaults(manifest).any(|one| one.metadata.vault_ref() == vault);
    for vault in client.vaults(None).await?.iter().filter(|one| !is_known(one.vault)) {
        display.complain(&format!(
            "vault {} is not in the snapshot and is left unchanged",
            vault.vault
        ));
    }
    Ok(())
}

/// Returns the operations that reset the modified keys to their values in the snapshot.
fn differences(current: Content, mut earlier: Content, now_s: u64) -> Vec<Operation> {
    let present =
        |item: Option<Item>| item.filter(|item| item.expires_at == 0 || item.expires_at > now_s);
    let difference = |(key, item): (StateKey, Option<Item>)| {
        let wanted = present(earlier.items.remove(&key).flatten());
        (wanted != present(item)).then(|| operation(&key, wanted)).flatten()
    };
    current.items.into_iter().filter_map(difference).collect()
}

async fn write(
    client: &Client,
    vault: VaultRef,
    operations: Vec<Operation>,
) -> Result<(), Failure> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    for operation in operations {
        if let Operation::SetEntity { value, .. } = &operation {
            bytes += value.len();
        }
        chunk.push(operation);
        if chunk.len() == CHUNK_OPERATIONS || bytes >= CHUNK_BYTES {
            client.write(vault, std::mem::take(&mut chunk)).await?;
            bytes = 0;
        }
    }
    if !chunk.is_empty() {
        client.write(vault, chunk).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(items: &[(&str, Option<(&str, u64)>)]) -> Content {
        let item = |(value, expires_at): (&str, u64)| Item { value: value.into(), expires_at };
        let items = items.iter().map(|(key, one)| (StateKey::entity(key), one.map(item)));
        Content { items: items.collect() }
    }

    #[test]
    fn differences_include_only_changed_keys() {
        let earlier = content(&[("same", Some(("1", 0))), ("gone", Some(("2", 0)))]);
        let current = content(&[
            ("gone", None),
            ("new", Some(("3", 0))),
            ("same", Some(("1", 0))),
            ("stale", Some(("4", 9))),
        ]);
        let set = Operation::SetEntity {
            key: "gone".to_owned(),
            value: b"2".to_vec(),
            expires_at: 0,
            condition: None,
        };
        let delete = Operation::DeleteEntity { key: "new".to_owned() };
        assert_eq!(differences(current, earlier, 10), [set, delete]);
    }
}
