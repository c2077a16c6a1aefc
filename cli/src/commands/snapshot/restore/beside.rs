//! Restores a namespace from a snapshot, or one of its vaults, under a new name alongside existing data.
//!
//! The restored vaults get new chains, because the old chains are bound to the old IDs. The client name of every
//! transaction records the source cluster, vault and block. The namespace gets its final name only when it is complete.
//! A namespace that holds any other data is never written to.

use std::time::Instant;

use ledger_backup::{Content, Manifest, Part, VaultSummary, operation};
use ledger_client::{Client, ImportChunk, NewEntity, Reason, Relationship};
use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{NamespaceId, Operation, VaultId, VaultRef};
use serde::Serialize;

use super::Job;
use crate::commands::snapshot::parts;
use crate::failure::Failure;
use crate::output;
use crate::progress_display::ProgressDisplay;

/// Name suffix of a partially restored namespace, as for partial files.
const PART: &str = ".part";
/// Maximum number of items per transaction.
const CHUNK_ITEMS: usize = 250;
/// Target transaction size in bytes. A transaction ends with the item that reaches it.
const CHUNK_BYTES: usize = 1024 * 1024;

#[derive(Serialize)]
struct RestoreReport<'a> {
    dry_run: bool,
    namespace: &'a str,
    vaults: usize,
    items: u64,
    seconds: f64,
}

/// Restores vaults of one namespace as a new namespace.
pub(super) async fn run(job: Job<'_>, new_name: &str) -> Result<(), Failure> {
    let Job { client, options, snapshot, vaults, format, .. } = job;
    let manifest = &snapshot.manifest;
    let began = Instant::now();
    let part_name = part_name(new_name);
    let complete = existing(client, manifest, new_name, vaults).await?;
    if complete.is_some_and(|(_, count)| count < vaults.len()) {
        // The namespace was restored with fewer vaults. Its clients would see the additional ones partially restored.
        return Err(name_taken_error(new_name));
    }
    if complete.is_none() {
        existing(client, manifest, &part_name, vaults).await?;
    }
    let mut items = 0;
    if !options.dry_run {
        let namespace = match complete {
            Some((namespace, _)) => namespace,
            None => {
                let namespace = client.ensure_namespace(&part_name).await?;
                // A no-op rename, so that a cluster whose feature level lacks renaming fails now and not after hours.
                client.rename_namespace(namespace, &part_name).await?;
                namespace
            }
        };
        items = import_all(job, namespace).await?;
        if complete.is_none() {
            client.rename_namespace(namespace, new_name).await?;
        }
    }
    let json = RestoreReport {
        dry_run: options.dry_run,
        namespace: new_name,
        vaults: vaults.len(),
        items,
        seconds: began.elapsed().as_secs_f64(),
    };
    let result = if options.dry_run { "nothing was changed" } else { "the namespace is restored" };
    let facts = [
        ("result", result.to_owned()),
        ("namespace", new_name.to_owned()),
        ("vaults", vaults.len().to_string()),
        ("items", items.to_string()),
        ("time", format!("{:.1} s", began.elapsed().as_secs_f64())),
    ];
    output::facts(format, &facts, &json);
    Ok(())
}

/// Returns the temporary name of the namespace. A long name is truncated to stay within the length limit.
fn part_name(new_name: &str) -> String {
    let end = new_name.floor_char_boundary(NAME_BYTES_MAX - PART.len());
    format!("{}{PART}", &new_name[..end])
}

/// Imports the content of the given vaults, and returns the total number of items.
async fn import_all(job: Job<'_>, namespace: NamespaceId) -> Result<u64, Failure> {
    let Job { client, options, input, snapshot, vaults, .. } = job;
    let display = ProgressDisplay::with_end(vaults.len() as u64, "restoring");
    let (mut parts, mut restored, mut items) = (parts(&options.file, input), 0, 0);
    let mut content: Option<Content> = None;
    while let Some(part) = parts.recv().await {
        match part? {
            Part::Vault(metadata) => {
                let is_wanted =
                    |one: &&VaultSummary| one.metadata.vault_ref() == metadata.vault_ref();
                content = vaults.iter().any(is_wanted).then(Content::default);
            }
            Part::Blocks(blocks) => {
                let Some(content) = &mut content else { continue };
                blocks.into_iter().for_each(|(_, block)| content.apply(block, |_| true));
            }
            Part::End(vault, _) => {
                let Some(content) = content.take() else { continue };
                let count = import(client, namespace, &snapshot.manifest, &vault, content).await?;
                display.complain(&format!("vault {}: {count} items", vault.metadata.vault));
                items += count;
                restored += 1;
                display.reach(restored, || format!("{items} items restored"));
            }
        }
    }
    Ok(items)
}

/// Returns the import name for a vault. It is deterministic, because the cluster resumes an import by name.
fn import_name(manifest: &Manifest, vault: &VaultSummary) -> String {
    let (cluster, metadata) = (&manifest.cluster, &vault.metadata);
    let (height, hash) = (vault.blocks - 1, &vault.block_hash);
    format!(
        "restored from {cluster} {}/{} block {height} {hash}",
        metadata.namespace, metadata.vault
    )
}

fn name_taken_error(name: &str) -> Failure {
    Failure::failed(format!("namespace {name:?} already exists"))
}

/// Returns the namespace with this name, if any, and its number of vaults. Fails if it holds data that was not written
/// by a restore of the same vaults.
async fn existing(
    client: &Client,
    manifest: &Manifest,
    name: &str,
    vaults: &[&VaultSummary],
) -> Result<Option<(NamespaceId, usize)>, Failure> {
    let namespace = match client.namespace_by_name(name).await {
        Err(error) if error.reason() == Some(&Reason::NamespaceNotFound) => return Ok(None),
        found => found?.id,
    };
    let own = VaultRef { namespace, vault: VaultId(0) };
    let others = client.vaults(Some(namespace)).await?;
    for vault in std::iter::once(own).chain(others.iter().map(|one| one.vault)) {
        let source = vaults.iter().find(|one| one.metadata.vault == vault.vault.0);
        let source = source.ok_or_else(|| name_taken_error(name))?;
        let has_blocks = client.tip(vault).await?.height > 0;
        let import = client.import(vault, &import_name(manifest, source)).await?;
        if has_blocks && import.durable() == 0 {
            return Err(name_taken_error(name));
        }
    }
    Ok(Some((namespace, others.len() + 1)))
}

/// Imports the content of one vault, and returns the number of items.
async fn import(
    client: &Client,
    namespace: NamespaceId,
    manifest: &Manifest,
    source: &VaultSummary,
    content: Content,
) -> Result<u64, Failure> {
    let vault = VaultRef { namespace, vault: VaultId(source.metadata.vault) };
    if vault.vault != VaultId(0) {
        client.ensure_vault(vault, source.metadata.retention_blocks).await?;
    }
    let mut import = client.import(vault, &import_name(manifest, source)).await?;
    let durable = import.durable();
    let (mut chunk, mut bytes, mut number, mut count) = (ImportChunk::default(), 0, 0, 0);
    // Expiry is evaluated at the snapshot's creation time, so that a resumed import produces the same chunks.
    for (key, item) in content.into_present(manifest.created_at) {
        bytes += key.as_bytes().len() + item.value.len();
        count += 1;
        match operation(&key, Some(item)) {
            Some(Operation::SetEntity { key, value, expires_at, .. }) => {
                chunk.entities.push(NewEntity { key, value, expires_at });
            }
            Some(Operation::CreateRelationship { resource, relation, subject }) => {
                chunk.relationships.push(Relationship { resource, relation, subject });
            }
            _ => return Err(Failure::rejected("the snapshot has a key of an unknown kind")),
        }
        if chunk.entities.len() + chunk.relationships.len() == CHUNK_ITEMS || bytes >= CHUNK_BYTES {
            (number, bytes) = (number + 1, 0);
            let chunk = std::mem::take(&mut chunk);
            if number > durable {
                import.send(chunk).await?;
            }
        }
    }
    if (!chunk.entities.is_empty() || !chunk.relationships.is_empty()) && number + 1 > durable {
        import.send(chunk).await?;
    }
    import.finish().await?;
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_name_fits_name_limit() {
        assert_eq!(part_name("copy"), "copy.part");
        for longest in ["x".repeat(NAME_BYTES_MAX), "\u{e9}".repeat(NAME_BYTES_MAX / 2)] {
            let part = part_name(&longest);
            assert!(part.len() <= NAME_BYTES_MAX && part.ends_with(PART), "{part}");
        }
    }
}
