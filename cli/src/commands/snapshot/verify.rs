//! `snapshot verify`: verifies a snapshot offline, and shows its content.

use std::path::PathBuf;

use clap::Args;
use ledger_backup::{ChunkSummary, Snapshot, VaultSummary};
use ledger_proof::BlockHeader;
use serde::Serialize;

use super::{checked, data_vaults, namespaces};
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::files::Input;
use crate::json::Id;
use crate::time::Timestamp;
use crate::{output, verified};

#[derive(Args, Debug)]
pub(crate) struct VerifyOptions {
    /// Snapshot file.
    file: PathBuf,
}

pub(super) async fn run(options: &VerifyOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let input = Input::open(&options.file).map_err(|error| Failure::file(&options.file, &error))?;
    let snapshot = checked(&options.file, input, global)?;
    let Snapshot { manifest, bundle, last_headers, .. } = &snapshot;
    let blocks: u64 = manifest.vaults.iter().map(|vault| vault.blocks).sum();
    let is_trusted = global.trust.is_some();
    let source =
        if is_trusted { "" } else { ", taken from the snapshot: use --trust to verify its origin" };
    let (voters, sequence) = (bundle.voters.len(), bundle.sequence);
    let signed_by = format!("{voters} voters, trust bundle {sequence}{source}");
    let created_at = Timestamp::from_seconds(manifest.created_at);
    let mut facts = vec![
        ("cluster", manifest.cluster.clone()),
        ("domain", manifest.domain.clone()),
        ("created at", format!("{} (not signed)", created_at)),
        ("namespaces", namespaces(manifest).len().to_string()),
        ("vaults", data_vaults(manifest).count().to_string()),
        ("blocks", blocks.to_string()),
        ("signed by", signed_by),
    ];
    for VaultSummary { metadata, .. } in &manifest.vaults {
        let Some(header) = last_headers.get(&metadata.vault_ref()) else { continue };
        let name = Some(metadata.name.as_str()).filter(|name| !name.is_empty());
        let vault = verified::vault_text(header.vault, name);
        facts.push(("vault", format!("{vault} up to block {} ({})", header.height, header.time())));
    }
    let vaults = manifest
        .vaults
        .iter()
        .map(|vault| VaultReport::of(vault, last_headers.get(&vault.metadata.vault_ref())));
    let json = VerifyReport {
        cluster: &manifest.cluster,
        domain: &manifest.domain,
        created_at,
        verified: true,
        trusted: is_trusted,
        next_namespace_id: Id(manifest.next_namespace),
        proofs: &manifest.proofs,
        vaults: vaults.collect(),
    };
    output::facts(global.format(), &facts, &json);
    Ok(())
}

#[derive(Serialize)]
struct VerifyReport<'a> {
    cluster: &'a str,
    domain: &'a str,
    created_at: Timestamp,
    verified: bool,
    /// True if the snapshot's origin was verified against `--trust`.
    trusted: bool,
    next_namespace_id: Id,
    proofs: &'a [String],
    vaults: Vec<VaultReport<'a>>,
}

/// A vault's manifest entry, with the time of its last block.
#[derive(Serialize)]
struct VaultReport<'a> {
    namespace_id: Id,
    namespace_name: &'a str,
    vault_id: Id,
    next_vault_id: Id,
    retention_blocks: u64,
    log_epoch: u64,
    blocks: u64,
    block_hash: &'a str,
    block_time: Option<String>,
    state_root: &'a str,
    proofs: &'a [String],
    chunks: &'a [ChunkSummary],
}

impl<'a> VaultReport<'a> {
    fn of(vault: &'a VaultSummary, last_header: Option<&BlockHeader>) -> VaultReport<'a> {
        let metadata = &vault.metadata;
        VaultReport {
            namespace_id: Id(metadata.namespace),
            namespace_name: &metadata.name,
            vault_id: Id(metadata.vault),
            next_vault_id: Id(metadata.next_vault),
            retention_blocks: metadata.retention_blocks,
            log_epoch: metadata.log_epoch,
            blocks: vault.blocks,
            block_hash: &vault.block_hash,
            block_time: last_header.map(BlockHeader::time),
            state_root: &vault.state_root,
            proofs: &vault.proofs,
            chunks: &vault.chunks,
        }
    }
}
