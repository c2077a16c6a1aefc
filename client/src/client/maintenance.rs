//! Maintenance requested by an operator: vault snapshots on the nodes' disks, and the removal of expired entities.
//!
//! All calls are idempotent.

use ledger_proto::{method, v1};
use ledger_types::{Digest, NamespaceId, VaultId, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::wire::{digest, wire_vault};

/// A file on a node's disk with the content of a vault at one height.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VaultSnapshot {
    /// Block height of the snapshot.
    pub height: u64,
    /// State root at `height`.
    pub state_root: Digest,
    /// Name of the node that wrote the snapshot.
    pub node: String,
    /// Absolute path of the file on the node. Its [`VaultSnapshotManifest`](crate::VaultSnapshotManifest) is in the
    /// same directory.
    pub path: String,
}

/// The scope in which expired entities are removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemovalScope {
    /// Removes expired entities in one vault.
    Vault(VaultRef),
    /// Removes expired entities in all vaults of a namespace and among the namespace's own entities.
    Namespace(NamespaceId),
    /// Removes expired entities in the whole cluster.
    Everything,
}

impl Client {
    /// Writes a snapshot of the vault, including all acknowledged writes, to the disk of a node that has a replica. The
    /// file is written completely within one call or not at all, so allow up to a minute with
    /// [`Client::with_deadline`]. Fails if the node is low on disk space.
    pub async fn create_snapshot(&self, vault: VaultRef) -> Result<VaultSnapshot, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::CreateSnapshotRequest { namespace_id, vault_id };
        let transport = self.transport.for_long_call();
        snapshot_of(transport.call(method::CREATE_SNAPSHOT, Some(vault), &request).await?)
    }

    /// Writes a vault snapshot on the node at `address`. Not retried. Fails if the node has no replica of the vault.
    pub async fn create_snapshot_at(
        &self,
        address: &str,
        vault: VaultRef,
    ) -> Result<VaultSnapshot, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::CreateSnapshotRequest { namespace_id, vault_id };
        let transport = self.transport.for_long_call();
        snapshot_of(transport.call_replica(method::CREATE_SNAPSHOT, address, &request).await?)
    }

    /// Checks the integrity of a vault's replica on the node at `address`; `full_check` also re-executes the blocks.
    /// Not retried. Fails if the node has no replica or the check does not finish before the deadline.
    pub async fn check_integrity_at(
        &self,
        address: &str,
        vault: VaultRef,
        full_check: bool,
    ) -> Result<v1::CheckIntegrityResponse, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::CheckIntegrityRequest { namespace_id, vault_id, full_check };
        let transport = self.transport.for_long_call();
        transport.call_replica(method::CHECK_INTEGRITY, address, &request).await
    }

    /// Removes all expired entities. Returns when done or shortly before the client's deadline; in that case, call it
    /// again to continue. Fails if the vault cannot be scanned. For a scope with several vaults, failures are listed in
    /// the response instead.
    pub async fn remove_expired(
        &self,
        place: RemovalScope,
    ) -> Result<v1::ForceGcResponse, ClientError> {
        let (request, vault) = match place {
            RemovalScope::Vault(vault) => {
                let (namespace_id, vault_id) = wire_vault(vault)?;
                (v1::ForceGcRequest { namespace_id, vault_id }, Some(vault))
            }
            RemovalScope::Namespace(namespace) => {
                let (namespace_id, _) = wire_vault(VaultRef { namespace, vault: VaultId(0) })?;
                (v1::ForceGcRequest { namespace_id, vault_id: None }, None)
            }
            RemovalScope::Everything => (v1::ForceGcRequest::default(), None),
        };
        self.transport.for_long_call().call(method::FORCE_GC, vault, &request).await
    }
}

fn snapshot_of(wire: v1::CreateSnapshotResponse) -> Result<VaultSnapshot, ClientError> {
    Ok(VaultSnapshot {
        height: wire.block_height,
        state_root: digest("state_root", wire.state_root.as_ref())?,
        node: wire.node_id.map_or_else(String::new, |node| node.id),
        path: wire.snapshot_path,
    })
}
