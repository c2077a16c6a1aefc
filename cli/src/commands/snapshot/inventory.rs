//! Determines the vaults to back up, from verified reads of `_system`.
//!
//! A snapshot with a missing vault still verifies. Therefore both the list of vaults and any report of a deleted vault
//! must be proved, not taken from a single node.

use ledger_client::{Client, ClientError, ListSelector, Reason, VerifiedOptions};
use ledger_proof::system_entity::{
    SystemEntity as _, VAULT_PREFIX, VaultEntity, VaultState, vault_key, vault_prefix,
};
use ledger_types::{NamespaceId, VaultId, VaultRef};

use crate::failure::Failure;
use crate::verified;

const PAGE_ITEMS: u32 = 1_000;

/// A vault to back up.
#[derive(Clone, Copy)]
pub(super) struct InventoryEntry {
    pub(super) vault: VaultRef,
    /// True if the vault may not have its genesis block yet.
    is_creating: bool,
}

/// Returns the vaults to back up in ID order, starting with `_system`: all vaults, those of one namespace, or one vault
/// plus vault 0 of its namespace.
pub(super) async fn list(
    client: &Client,
    namespace: Option<&str>,
    vault: Option<u64>,
) -> Result<Vec<InventoryEntry>, Failure> {
    let namespace = match namespace {
        Some(text) => Some(verified::namespace(client, text).await?.id),
        None => None,
    };
    let mut listed = live_vaults(client, namespace).await?;
    if listed.is_empty() && namespace.is_some() {
        return Err(Failure::failed("namespace not found"));
    }
    if let Some(number) = vault {
        listed.retain(|one| [0, number].contains(&one.vault.vault.0));
        if !listed.iter().any(|one| one.vault.vault.0 == number) {
            return Err(Failure::failed(format!("the namespace has no vault {number}")));
        }
    }
    listed.push(InventoryEntry { vault: VaultRef::SYSTEM, is_creating: false });
    listed.sort_unstable_by_key(|one| one.vault);
    Ok(listed)
}

async fn live_vaults(
    client: &Client,
    namespace: Option<NamespaceId>,
) -> Result<Vec<InventoryEntry>, Failure> {
    let prefix = namespace.map_or_else(|| VAULT_PREFIX.to_owned(), vault_prefix);
    let (list, options) = (ListSelector::Entities(prefix), VerifiedOptions::linearizable());
    let mut pages = client.verified_list(VaultRef::SYSTEM, list, PAGE_ITEMS, options)?;
    let mut listed = Vec::new();
    while let Some(items) = pages.next_page().await? {
        for item in items {
            let VaultEntity { vault, state, .. } =
                VaultEntity::decode(&item.value).map_err(Failure::rejected)?;
            let is_creating = state == VaultState::Creating;
            // A namespace exists before its vault 0 is active.
            let is_live = state == VaultState::Active || is_creating && vault.vault == VaultId(0);
            if is_live && vault != VaultRef::SYSTEM {
                listed.push(InventoryEntry { vault, is_creating });
            }
        }
    }
    Ok(listed)
}

impl InventoryEntry {
    /// Succeeds if a read failed because the vault was deleted after it was listed, or is not created yet. Fails for
    /// any other error, and for a reported deletion that `_system` contradicts.
    pub(super) async fn confirm_gone(
        self,
        client: &Client,
        error: ClientError,
    ) -> Result<(), Failure> {
        let is_reported_gone = matches!(
            error.reason(),
            Some(Reason::VaultDeleted | Reason::VaultNotFound)
                | Some(Reason::NamespaceDeleted | Reason::NamespaceNotFound)
        );
        if !is_reported_gone {
            return Err(error.into());
        }
        if self.is_creating {
            return Ok(());
        }
        let entity = client.verified_system_entity::<VaultEntity>(vault_key(self.vault)).await?;
        match entity.map(|entity| entity.state) {
            Some(VaultState::Deleting | VaultState::Deleted) => Ok(()),
            _ => Err(Failure::failed(format!(
                "vault {} is not deleted according to `_system`, but a node returned: {error}",
                self.vault
            ))),
        }
    }
}
