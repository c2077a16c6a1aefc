//! Full restore into an empty cluster: every vault keeps its ID, its blocks and its history.
//!
//! The restore is resumable, because the cluster reports how many blocks each vault already has. Rerunning the command
//! continues an interrupted restore, and a subset can be restored before the rest. The target cluster must not hold
//! anything except vaults from the same snapshot.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use ledger_backup::{Manifest, Part, VaultMetadata, VaultSummary};
use ledger_client::{Client, ClientError, Namespace, Reason};
use ledger_proof::SavedBlock;
use ledger_proto::v1::{NamespaceStatus, RestoreBlocksResponse, RestoreEnd, RestoreVaultRequest};
use ledger_types::limits::REQUEST_BYTES_MAX;
use ledger_types::{Digest, VaultRef};
use serde::Serialize;
use tokio::task::JoinHandle;

use super::{Job, RestoreOptions};
use crate::commands::snapshot::{data_vaults, namespaces, parts};
use crate::failure::Failure;
use crate::output;
use crate::progress_display::ProgressDisplay;
use crate::time::Timestamp;

/// Target request size in bytes. Other vaults wait while a request is applied.
const SEND_BYTES: usize = 32 * 1024;
/// Maximum number of block requests in flight.
const IN_FLIGHT_MAX: usize = 3;
/// Allowance for request fields other than the blocks, in bytes.
const REQUEST_OVERHEAD_BYTES: usize = 16 * 1024;

#[derive(Serialize)]
struct RestoreReport {
    dry_run: bool,
    namespaces: usize,
    vaults: usize,
    /// Vaults that an earlier restore had completed; `None` in a dry run.
    already_there: Option<usize>,
    blocks: u64,
    seconds: f64,
}

/// Restores the vaults selected in `job`.
pub(super) async fn run(job: Job<'_>) -> Result<(), Failure> {
    let Job { client, options, input, snapshot, vaults, format } = job;
    let (began, manifest) = (Instant::now(), &snapshot.manifest);
    let largest_block =
        |one: &&VaultSummary| snapshot.largest_blocks.get(&one.metadata.vault_ref());
    let largest_block = vaults.iter().filter_map(largest_block).max();
    if largest_block.is_some_and(|bytes| *bytes > REQUEST_BYTES_MAX - REQUEST_OVERHEAD_BYTES) {
        return Err(Failure::failed(
            "the snapshot has a write of nearly 8 MiB, whose block exceeds the request size limit; restore each \
             namespace with `--namespace NS --as NAME`",
        ));
    }
    check_target(client, manifest).await?;
    let blocks: u64 = vaults.iter().map(|vault| vault.blocks).sum();
    let mut already_there = None;
    if !options.dry_run {
        let mut parts = parts(&options.file, input);
        let mut restore =
            Restore { client, manifest, vaults, vault: None, blocks: 0, already_there: 0 };
        let display = ProgressDisplay::with_end(blocks, "restoring");
        while let Some(part) = parts.recv().await {
            restore.take(part?).await?;
            let there = restore.blocks;
            display.reach(there, || format!("{there} of {blocks} blocks restored"));
        }
        already_there = Some(restore.already_there);
    }
    let namespaces: BTreeSet<u64> = vaults.iter().map(|vault| vault.metadata.namespace).collect();
    let (namespaces, vaults) = (namespaces.len(), vaults.len());
    let json = RestoreReport {
        dry_run: options.dry_run,
        namespaces,
        vaults,
        already_there,
        blocks,
        seconds: began.elapsed().as_secs_f64(),
    };
    let facts = [
        ("result", result(options, vaults > 0 && already_there == Some(vaults)).to_owned()),
        ("namespaces", namespaces.to_string()),
        ("vaults", vaults.to_string()),
        ("blocks", blocks.to_string()),
        ("time", format!("{:.1} s", began.elapsed().as_secs_f64())),
    ];
    output::facts(format, &facts, &json);
    Ok(())
}

fn result(options: &RestoreOptions, is_repeated: bool) -> &'static str {
    match (options.dry_run, is_repeated, &options.namespace) {
        (true, _, _) => "nothing was changed",
        // State explicitly that a repeated restore does not revert later writes, since an operator may expect that.
        (false, true, _) => {
            "already restored, so nothing was changed; use --in-place to revert later writes"
        }
        (false, false, None) => "everything is restored",
        (false, false, Some(_)) => "the selected vaults are restored",
    }
}

/// Fails if the cluster holds data that does not come from an earlier restore of this snapshot.
async fn check_target(client: &Client, manifest: &Manifest) -> Result<(), Failure> {
    let ours = namespaces(manifest);
    let is_deleted = |one: &&Namespace| {
        matches!(one.status, NamespaceStatus::Deleting | NamespaceStatus::Deleted)
    };
    let there = client.namespaces_with_deleted().await?;
    for namespace in &there {
        let advice = "restore into a new cluster, or use --namespace with --as, or --in-place";
        let what = if is_deleted(&namespace) { "had a namespace" } else { "has a namespace" };
        let rejected = || {
            let (id, name) = (namespace.id, &namespace.name);
            Failure::failed(format!("the cluster {what} {id} named {name:?}: {advice}"))
        };
        // Other errors, such as an unresponsive node, say nothing about the cluster's data.
        let of_other_data = |error: ClientError| match error.reason() {
            Some(Reason::InvalidArgument) => rejected(),
            _ => error.into(),
        };
        if is_deleted(&namespace) || ours.get(&namespace.id.0) != Some(&namespace.name.as_str()) {
            return Err(rejected());
        }
        let its = data_vaults(manifest).filter(|one| one.metadata.namespace == namespace.id.0);
        for vault in its.filter(|one| one.metadata.vault == 0) {
            // The vault exists, so this request is a no-op.
            let (metadata, number) =
                (restore_request(&vault.metadata, manifest), vault.metadata.vault_ref());
            client.restore_vault(number, metadata).await.map_err(of_other_data)?;
            let reached = client.restore_blocks(number, Vec::new(), None).await?;
            if reached.finished {
                // Fails if the vault was restored from a different snapshot.
                let end = end(manifest, vault, Digest::ZERO)?;
                let same = client.restore_blocks(number, Vec::new(), Some(end)).await;
                same.map_err(of_other_data)?;
            }
        }
    }
    Ok(())
}

fn restore_request(metadata: &VaultMetadata, manifest: &Manifest) -> RestoreVaultRequest {
    RestoreVaultRequest {
        name: metadata.name.clone(),
        retention_blocks: metadata.retention_blocks,
        log_epoch: metadata.log_epoch,
        next_namespace_id: manifest.next_namespace,
        next_vault_id: metadata.next_vault,
        ..RestoreVaultRequest::default()
    }
}

fn end(
    manifest: &Manifest,
    vault: &VaultSummary,
    checkpoint_hash: Digest,
) -> Result<RestoreEnd, Failure> {
    let (cluster, created_at) = (&manifest.cluster, Timestamp::from_seconds(manifest.created_at));
    let block_hash = hex::decode(&vault.block_hash).ok().and_then(|hash| Digest::from_slice(&hash));
    let block_hash = block_hash.ok_or_else(|| Failure::rejected("a block hash is malformed"))?;
    Ok(RestoreEnd {
        height: vault.blocks - 1,
        block_hash: Some(block_hash.into()),
        checkpoint_hash: Some(checkpoint_hash.into()),
        who: "ledger-cli snapshot restore".to_owned(),
        why: format!("from a snapshot of cluster {cluster}, created at {created_at}"),
    })
}

struct Restore<'a> {
    client: &'a Client,
    manifest: &'a Manifest,
    /// The selected vaults, in order.
    vaults: &'a [&'a VaultSummary],
    vault: Option<RestoringVault>,
    /// Number of blocks restored so far.
    blocks: u64,
    /// Vaults that an earlier restore had completed.
    already_there: usize,
}

struct RestoringVault {
    client: Client,
    vault: VaultRef,
    /// Number of blocks that the vault had before this run.
    known: u64,
    /// Encoded blocks that have not been sent yet.
    pending: Vec<u8>,
    /// Unacknowledged requests, in order.
    in_flight: VecDeque<SentBlocks>,
}

struct SentBlocks {
    blocks: Vec<u8>,
    reply: JoinHandle<Result<RestoreBlocksResponse, ClientError>>,
}

impl RestoringVault {
    /// Sends the pending blocks, pipelined behind earlier requests.
    async fn send(&mut self) -> Result<(), Failure> {
        if self.in_flight.len() == IN_FLIGHT_MAX {
            self.settle().await?;
        }
        let blocks = std::mem::take(&mut self.pending);
        let (client, vault, sent) = (self.client.clone(), self.vault, blocks.clone());
        let reply = tokio::spawn(async move { client.restore_blocks(vault, sent, None).await });
        self.in_flight.push_back(SentBlocks { blocks, reply });
        Ok(())
    }

    /// Waits for the oldest request in flight, and retries it on error: it may have overtaken earlier requests, which
    /// have completed by now.
    async fn settle(&mut self) -> Result<(), Failure> {
        let Some(SentBlocks { blocks, reply }) = self.in_flight.pop_front() else {
            return Ok(());
        };
        if reply.await.expect("sending does not panic").is_err() {
            self.client.restore_blocks(self.vault, blocks, None).await?;
        }
        Ok(())
    }
}

impl Restore<'_> {
    async fn take(&mut self, part: Part) -> Result<(), Failure> {
        match part {
            Part::Vault(metadata) if !self.is_wanted(metadata.vault_ref()) => {
                self.vault = None;
                Ok(())
            }
            Part::Vault(metadata) => self.begin(&metadata).await,
            Part::Blocks(blocks) => self.add(blocks).await,
            Part::End(vault, checkpoint_hash) => self.end(&vault, checkpoint_hash).await,
        }
    }

    /// True if the vault is selected. `_system` is specific to its cluster and is never selected, nor is an incomplete
    /// vault.
    fn is_wanted(&self, vault: VaultRef) -> bool {
        self.vaults.binary_search_by_key(&vault, |one| one.metadata.vault_ref()).is_ok()
    }

    async fn begin(&mut self, metadata: &VaultMetadata) -> Result<(), Failure> {
        let vault = metadata.vault_ref();
        let is_new =
            self.client.restore_vault(vault, restore_request(metadata, self.manifest)).await?;
        let known = match is_new {
            true => 0,
            false => {
                let reached = self.client.restore_blocks(vault, Vec::new(), None).await?;
                self.already_there += usize::from(reached.finished);
                reached.blocks
            }
        };
        let (client, pending, in_flight) = (self.client.clone(), Vec::new(), VecDeque::new());
        self.vault = Some(RestoringVault { client, vault, known, pending, in_flight });
        Ok(())
    }

    async fn add(&mut self, blocks: Vec<(Vec<u8>, SavedBlock)>) -> Result<(), Failure> {
        let Some(restoring) = &mut self.vault else { return Ok(()) };
        for (bytes, block) in blocks {
            self.blocks += 1;
            if block.header.height < restoring.known {
                continue;
            }
            if !restoring.pending.is_empty() && restoring.pending.len() + bytes.len() > SEND_BYTES {
                restoring.send().await?;
            }
            restoring.pending.extend_from_slice(&bytes);
        }
        Ok(())
    }

    async fn end(&mut self, vault: &VaultSummary, checkpoint_hash: Digest) -> Result<(), Failure> {
        let Some(mut restoring) = self.vault.take() else { return Ok(()) };
        while !restoring.in_flight.is_empty() {
            restoring.settle().await?;
        }
        let end = end(self.manifest, vault, checkpoint_hash)?;
        self.client.restore_blocks(restoring.vault, restoring.pending, Some(end)).await?;
        Ok(())
    }
}
