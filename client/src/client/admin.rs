//! Namespace and vault management.
//!
//! Create requests are not idempotent, so they are not retried after an unknown outcome.

use std::num::NonZeroU64;

use ledger_proof::BlockHeader;
use ledger_proto::convert::{block, ids, times};
use ledger_proto::{method, v1};
use ledger_types::{Digest, NamespaceId, ShardId, VaultId, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::reason::Reason;
use crate::transport::leaders::Route;
use crate::transport::retry::Pauses;
use crate::wire::{digest, wire_vault};

const PAGE_ITEMS: u32 = 1_000;

/// A namespace's metadata, as reported by a node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct Namespace {
    pub id: NamespaceId,
    pub name: String,
    /// The shard that stores the namespace's own entities.
    pub shard: ShardId,
    /// Names of the nodes that host the namespace's shard.
    pub nodes: Vec<String>,
    pub status: v1::NamespaceStatus,
}

/// A vault's metadata and latest state, as reported by a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Vault {
    /// Namespace ID and vault ID.
    pub vault: VaultRef,
    /// The newest height known to the responding node.
    pub height: u64,
    /// State root at `height`.
    pub state_root: Digest,
    /// Names of the nodes that host the vault's shard.
    pub nodes: Vec<String>,
    /// Name of the leader of the vault's shard; empty if unknown.
    pub leader: String,
    /// Lifecycle status of the vault.
    pub status: v1::VaultStatus,
}

/// Any node can serve metadata reads from its cache, but only the `_system` leader is sure to have the latest changes.
const NEWEST_METADATA: Route = Route::Directory;

impl Client {
    /// Creates a namespace. Fails if the name is taken. After an unknown outcome, use [`Client::namespace_by_name`] to
    /// check whether it was created; [`Client::ensure_namespace`] does this automatically.
    pub async fn create_namespace(&self, name: &str) -> Result<NamespaceId, ClientError> {
        let request = v1::CreateNamespaceRequest { name: name.to_owned(), shard_id: None };
        let reply = self.transport.call(method::CREATE_NAMESPACE, None, &request).await?;
        namespace_id(reply.namespace_id)
    }

    /// Returns the ID of the namespace with this name, creating it if necessary. Idempotent. Fails like
    /// [`Client::create_namespace`], except that an existing name is not an error.
    pub async fn ensure_namespace(&self, name: &str) -> Result<NamespaceId, ClientError> {
        let (mut pauses, mut has_time) = (self.transport.pauses(), true);
        loop {
            match self.create_namespace(name).await {
                Err(error) if error.reason() == Some(&Reason::NamespaceExists) => {}
                Err(error) if error.outcome_unknown() && has_time => {}
                made => return made,
            }
            match self.namespace_by_name(name).await {
                // An attempt with an unknown outcome may still be in flight, or may never arrive.
                Err(error) if error.reason() == Some(&Reason::NamespaceNotFound) && has_time => {}
                found => return Ok(found?.id),
            }
            has_time = pauses.wait().await;
        }
    }

    /// Raises the cluster's feature level to the highest that a node supports, and returns it. Call this after
    /// upgrading all nodes. Idempotent. Fails if any node does not support that level or does not respond.
    pub async fn raise_feature_level(&self) -> Result<u32, ClientError> {
        let request = v1::RaiseFeatureLevelRequest {};
        Ok(self.transport.call(method::RAISE_FEATURE_LEVEL, None, &request).await?.feature_level)
    }

    /// Looks up a namespace by ID.
    pub async fn namespace(&self, id: NamespaceId) -> Result<Namespace, ClientError> {
        let (id, _) = wire_vault(VaultRef { namespace: id, vault: VaultId(0) })?;
        let id = id.expect("wire_vault sets the namespace");
        self.lookup_namespace(v1::get_namespace_request::Lookup::NamespaceId(id)).await
    }

    /// Looks up a namespace by name, without verification. Verified reads need [`Client::verified_namespace_id`].
    pub async fn namespace_by_name(&self, name: &str) -> Result<Namespace, ClientError> {
        self.lookup_namespace(v1::get_namespace_request::Lookup::Name(name.to_owned())).await
    }

    async fn lookup_namespace(
        &self,
        lookup: v1::get_namespace_request::Lookup,
    ) -> Result<Namespace, ClientError> {
        let request = v1::GetNamespaceRequest { lookup: Some(lookup) };
        let route = NEWEST_METADATA;
        namespace(self.transport.call_at(method::GET_NAMESPACE, route, &request).await?)
    }

    /// Renames a namespace and releases the old name immediately. Fails if the new name is taken. After an unknown
    /// outcome, [`Client::namespace`] returns the current name.
    pub async fn rename_namespace(
        &self,
        namespace: NamespaceId,
        name: &str,
    ) -> Result<(), ClientError> {
        wire_vault(VaultRef { namespace, vault: VaultId(0) })?;
        let slug = Some(v1::OrganizationSlug { slug: namespace.0 });
        let name = Some(name.to_owned());
        let request = v1::UpdateOrganizationRequest { slug, caller: None, name };
        self.transport.call(method::UPDATE_ORGANIZATION, None, &request).await?;
        Ok(())
    }

    /// Deletes an empty namespace and returns the deletion time in Unix nanoseconds. Idempotent. The name is released,
    /// but the ID is never reused. Fails if the namespace still has vaults.
    pub async fn delete_namespace(&self, namespace: NamespaceId) -> Result<u64, ClientError> {
        let (namespace_id, _) = wire_vault(VaultRef { namespace, vault: VaultId(0) })?;
        let request = v1::DeleteNamespaceRequest { namespace_id };
        let reply = self.transport.call(method::DELETE_NAMESPACE, None, &request).await?;
        let deleted_at = reply.deleted_at.as_ref().and_then(times::unix_ns);
        deleted_at.ok_or(ClientError::Malformed("deleted_at"))
    }

    /// Lists all namespaces, ordered by ID.
    pub async fn namespaces(&self) -> Result<Vec<Namespace>, ClientError> {
        self.list_namespaces(false).await
    }

    /// Lists all namespaces, including deleted ones, ordered by ID.
    pub async fn namespaces_with_deleted(&self) -> Result<Vec<Namespace>, ClientError> {
        self.list_namespaces(true).await
    }

    async fn list_namespaces(&self, include_deleted: bool) -> Result<Vec<Namespace>, ClientError> {
        let mut all = Vec::new();
        let (page_token, page_size) = (None, PAGE_ITEMS);
        let mut request = v1::ListNamespacesRequest { page_token, page_size, include_deleted };
        loop {
            let (method, route) = (method::LIST_NAMESPACES, NEWEST_METADATA);
            let page = self.transport.call_at(method, route, &request).await?;
            for wire in page.namespaces {
                all.push(namespace(wire)?);
            }
            request.page_token = page.next_page_token.filter(|token| !token.is_empty());
            if request.page_token.is_none() {
                return Ok(all);
            }
        }
    }

    /// Creates a vault that retains its full history, and returns it with its genesis block. After an unknown outcome,
    /// the namespace may contain a vault that the caller does not know about.
    pub async fn create_vault(
        &self,
        namespace: NamespaceId,
    ) -> Result<(VaultRef, BlockHeader), ClientError> {
        self.make_vault(namespace, None).await
    }

    /// Like [`Client::create_vault`], but only the newest `blocks` blocks stay readable: nodes may drop older states.
    pub async fn create_vault_retaining(
        &self,
        namespace: NamespaceId,
        blocks: NonZeroU64,
    ) -> Result<(VaultRef, BlockHeader), ClientError> {
        let mode = v1::BlockRetentionMode::Compacted.into();
        let policy = v1::BlockRetentionPolicy { mode, retention_blocks: blocks.get() };
        self.make_vault(namespace, Some(policy)).await
    }

    async fn make_vault(
        &self,
        namespace: NamespaceId,
        retention_policy: Option<v1::BlockRetentionPolicy>,
    ) -> Result<(VaultRef, BlockHeader), ClientError> {
        let pauses = self.transport.pauses();
        let (namespace_id, _) = wire_vault(VaultRef { namespace, vault: VaultId(0) })?;
        let rest = v1::CreateVaultRequest::default();
        let request = v1::CreateVaultRequest { namespace_id, retention_policy, ..rest };
        let reply = self.transport.call(method::CREATE_VAULT, None, &request).await?;
        let vault = reply.vault_id.ok_or(ClientError::Malformed("vault_id"))?;
        let vault = ids::vault(Some(vault)).map_err(|_| ClientError::Malformed("vault_id"))?;
        let vault = VaultRef { namespace, vault };
        let Some(genesis) = reply.genesis else {
            return Ok((vault, self.wait_genesis(vault, pauses).await?));
        };
        let genesis = block::header(&genesis).ok().filter(|genesis| genesis.vault == vault);
        Ok((vault, genesis.ok_or(ClientError::Malformed("genesis"))?))
    }

    /// Waits for a new vault's genesis block, which the create response may omit. Fails if the block does not exist by
    /// the client's deadline.
    async fn wait_genesis(
        &self,
        vault: VaultRef,
        mut pauses: Pauses,
    ) -> Result<BlockHeader, ClientError> {
        loop {
            let error = match self.block(vault, 0).await {
                Ok(Some(block)) => return Ok(block.header),
                Ok(None) => ClientError::Malformed("block"),
                Err(error) if error.reason() == Some(&Reason::VaultNotFound) => error,
                Err(error) => return Err(ClientError::OutcomeUnknown(Box::new(error))),
            };
            if !pauses.wait().await {
                return Err(ClientError::OutcomeUnknown(Box::new(error)));
            }
        }
    }

    /// Looks up a vault.
    pub async fn vault(&self, vault: VaultRef) -> Result<Vault, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::GetVaultRequest { namespace_id, vault_id };
        vault_of(self.transport.call(method::GET_VAULT, Some(vault), &request).await?)
    }

    /// Deletes a vault and returns the deletion time in Unix nanoseconds. Idempotent. The vault can no longer be read
    /// or written, and its ID is never reused. Vault 0 is deleted with its namespace.
    pub async fn delete_vault(&self, vault: VaultRef) -> Result<u64, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::DeleteVaultRequest { namespace_id, vault_id };
        let reply = self.transport.call(method::DELETE_VAULT, Some(vault), &request).await?;
        let deleted_at = reply.deleted_at.as_ref().and_then(times::unix_ns);
        deleted_at.ok_or(ClientError::Malformed("deleted_at"))
    }

    /// All vaults, or those of one namespace, by namespace and ID.
    pub async fn vaults(&self, namespace: Option<NamespaceId>) -> Result<Vec<Vault>, ClientError> {
        self.list_vaults(namespace, false).await
    }

    /// Like [`Client::vaults`], including deleted ones.
    pub async fn vaults_with_deleted(
        &self,
        namespace: Option<NamespaceId>,
    ) -> Result<Vec<Vault>, ClientError> {
        self.list_vaults(namespace, true).await
    }

    async fn list_vaults(
        &self,
        namespace: Option<NamespaceId>,
        include_deleted: bool,
    ) -> Result<Vec<Vault>, ClientError> {
        let namespace_id = match namespace {
            Some(namespace) => wire_vault(VaultRef { namespace, vault: VaultId(0) })?.0,
            None => None,
        };
        let mut all = Vec::new();
        let mut request = v1::ListVaultsRequest {
            page_size: Some(PAGE_ITEMS),
            page_token: None,
            namespace_id,
            include_deleted,
        };
        loop {
            let (method, route) = (method::LIST_VAULTS, NEWEST_METADATA);
            let page = self.transport.call_at(method, route, &request).await?;
            for wire in page.vaults {
                all.push(vault_of(wire)?);
            }
            request.page_token = page.next_page_token.filter(|token| !token.is_empty());
            if request.page_token.is_none() {
                return Ok(all);
            }
        }
    }
}

fn namespace_id(wire: Option<v1::NamespaceId>) -> Result<NamespaceId, ClientError> {
    ids::namespace(wire).map_err(|_| ClientError::Malformed("namespace_id"))
}

fn names(nodes: Vec<v1::NodeId>) -> Vec<String> {
    nodes.into_iter().map(|node| node.id).collect()
}

fn namespace(wire: v1::GetNamespaceResponse) -> Result<Namespace, ClientError> {
    let status = wire.status();
    Ok(Namespace {
        id: namespace_id(wire.namespace_id)?,
        name: wire.name,
        shard: ShardId(u64::from(wire.shard_id.map_or(0, |shard| shard.id))),
        nodes: names(wire.member_nodes),
        status,
    })
}

fn vault_of(wire: v1::GetVaultResponse) -> Result<Vault, ClientError> {
    let status = wire.status();
    let vault = ids::named_vault_ref(wire.namespace_id, wire.vault_id);
    // A vault that is registered but not yet created has no state.
    let state_root = match &wire.state_root {
        None => Digest::ZERO,
        some => digest("state_root", some.as_ref())?,
    };
    Ok(Vault {
        vault: vault.map_err(|_| ClientError::Malformed("vault_id"))?,
        height: wire.height,
        state_root,
        nodes: names(wire.nodes),
        leader: wire.leader.map_or_else(String::new, |leader| leader.id),
        status,
    })
}
