//! Conversion of identifiers and digests.
//!
//! Namespace and vault IDs are signed integers on the wire and must not be negative.

mod client_secret;

use ledger_types::access::AccessScope;
use ledger_types::limits::{CLIENT_ID_BYTES_MAX, NAME_BYTES_MAX};
use ledger_types::{Digest, InvalidInput, NamespaceId, ShardId, TxId, VaultId, VaultRef};

use super::error::{ConvertError, check_length, fixed};
use crate::v1;
pub use client_secret::{CLIENT_SECRET, GUARD_LEN, guarded_client, may_use_client};

const NAMESPACE: &str = "namespace_id";
const VAULT: &str = "vault_id";
const CLIENT: &str = "client_id";
const SHARD: &str = "shard_id";

/// Reads a required namespace. Errors: missing, negative.
pub fn namespace(wire: Option<v1::NamespaceId>) -> Result<NamespaceId, ConvertError> {
    let wire = wire.ok_or(ConvertError::Missing { field: NAMESPACE })?;
    not_negative(NAMESPACE, wire.id).map(NamespaceId)
}

/// Reads a vault; if it is omitted, it is vault 0, the namespace's own entities. Errors: negative.
pub fn vault(wire: Option<v1::VaultId>) -> Result<VaultId, ConvertError> {
    wire.map_or(Ok(0), |wire| not_negative(VAULT, wire.id)).map(VaultId)
}

/// Reads a required namespace and an optional vault.
pub fn vault_ref(
    namespace_id: Option<v1::NamespaceId>,
    vault_id: Option<v1::VaultId>,
) -> Result<VaultRef, ConvertError> {
    Ok(VaultRef { namespace: namespace(namespace_id)?, vault: vault(vault_id)? })
}

/// Reads a namespace and a vault, both required.
pub fn named_vault_ref(
    namespace_id: Option<v1::NamespaceId>,
    vault_id: Option<v1::VaultId>,
) -> Result<VaultRef, ConvertError> {
    let vault_ref = vault_ref(namespace_id, vault_id)?;
    match vault_id {
        Some(_) => Ok(vault_ref),
        None => Err(ConvertError::Missing { field: VAULT }),
    }
}

/// Like [`vault_ref`], for a request that modifies the vault: rejects the namespace of `_system`.
pub fn writable_vault_ref(
    namespace_id: Option<v1::NamespaceId>,
    vault_id: Option<v1::VaultId>,
) -> Result<VaultRef, ConvertError> {
    let vault_ref = vault_ref(namespace_id, vault_id)?;
    if vault_ref.namespace == VaultRef::SYSTEM.namespace {
        return Err(ConvertError::DirectoryNamespace { field: NAMESPACE });
    }
    Ok(vault_ref)
}

/// Reads an optional vault with its namespace. Errors: a vault without its namespace, negative.
pub fn optional_vault_ref(
    namespace_id: Option<v1::NamespaceId>,
    vault_id: Option<v1::VaultId>,
) -> Result<Option<VaultRef>, ConvertError> {
    if namespace_id.is_none() && vault_id.is_none() {
        return Ok(None);
    }
    vault_ref(namespace_id, vault_id).map(Some)
}

/// Reads the scope of a role or request; the whole cluster if both IDs are omitted. Errors: a vault without its
/// namespace, or a negative ID.
pub fn access_scope(
    namespace_id: Option<v1::NamespaceId>,
    vault_id: Option<v1::VaultId>,
) -> Result<AccessScope, ConvertError> {
    let namespace = namespace_id.map(|wire| namespace(Some(wire))).transpose()?;
    let vault = vault_id.map(|wire| vault(Some(wire))).transpose()?;
    AccessScope::of(namespace, vault).ok_or(ConvertError::Missing { field: NAMESPACE })
}

/// Reads the optional shard in a request. Errors: 0, which is `_system` and holds no vaults.
pub fn data_shard(wire: Option<v1::ShardId>) -> Result<Option<ShardId>, ConvertError> {
    let Some(wire) = wire else { return Ok(None) };
    if u64::from(wire.id) == ShardId::SYSTEM.0 {
        let (min, max) = (ShardId::SYSTEM.0 + 1, u64::from(u32::MAX));
        return Err(ConvertError::OutOfRange { field: SHARD, value: 0, min, max });
    }
    Ok(Some(ShardId(u64::from(wire.id))))
}

/// Reads a client's ID. Errors: missing, empty, longer than [`CLIENT_ID_BYTES_MAX`].
pub fn client(wire: Option<v1::ClientId>) -> Result<String, ConvertError> {
    let wire = wire.ok_or(ConvertError::Missing { field: CLIENT })?;
    if wire.id.is_empty() {
        return Err(InvalidInput::Empty { field: CLIENT }.into());
    }
    check_length(CLIENT, wire.id.len(), CLIENT_ID_BYTES_MAX)?;
    Ok(wire.id)
}

/// Checks the name of a namespace: not empty, no NUL, at most [`NAME_BYTES_MAX`] bytes.
pub fn namespace_name(name: String) -> Result<String, ConvertError> {
    let field = "name";
    if name.is_empty() {
        return Err(InvalidInput::Empty { field }.into());
    }
    check_length(field, name.len(), NAME_BYTES_MAX)?;
    match name.bytes().position(|byte| byte == 0) {
        Some(offset) => Err(InvalidInput::Nul { field, offset }.into()),
        None => Ok(name),
    }
}

/// Reads a transaction's ID. Errors: missing, not 16 bytes long.
pub fn transaction(field: &'static str, wire: Option<&v1::TxId>) -> Result<TxId, ConvertError> {
    let wire = wire.ok_or(ConvertError::Missing { field })?;
    fixed(field, &wire.id).map(TxId)
}

/// Reads a digest. Errors: missing, not 32 bytes long.
pub fn digest(field: &'static str, wire: Option<&v1::Hash>) -> Result<Digest, ConvertError> {
    let wire = wire.ok_or(ConvertError::Missing { field })?;
    fixed(field, &wire.value).map(Digest)
}

fn not_negative(field: &'static str, value: i64) -> Result<u64, ConvertError> {
    u64::try_from(value).map_err(|_| ConvertError::Negative { field, value })
}

impl From<NamespaceId> for v1::NamespaceId {
    /// Panics on an ID beyond `i64::MAX`, which no request can contain and no sequence reaches.
    fn from(id: NamespaceId) -> v1::NamespaceId {
        v1::NamespaceId { id: i64::try_from(id.0).expect("namespace ids fit int64") }
    }
}

impl From<VaultId> for v1::VaultId {
    /// Panics on an ID beyond `i64::MAX`, which no request can contain and no sequence reaches.
    fn from(id: VaultId) -> v1::VaultId {
        v1::VaultId { id: i64::try_from(id.0).expect("vault ids fit int64") }
    }
}

impl From<ShardId> for v1::ShardId {
    /// Panics on a number beyond `u32::MAX`; `_system` assigns none.
    fn from(id: ShardId) -> v1::ShardId {
        v1::ShardId { id: u32::try_from(id.0).expect("shard ids fit uint32") }
    }
}

impl From<TxId> for v1::TxId {
    fn from(id: TxId) -> v1::TxId {
        v1::TxId { id: id.0.to_vec() }
    }
}

impl From<Digest> for v1::Hash {
    fn from(digest: Digest) -> v1::Hash {
        v1::Hash { value: digest.0.to_vec() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vault_defaults_to_zero_when_omitted() {
        let namespace_id = Some(v1::NamespaceId { id: 7 });
        let vault_id = Some(v1::VaultId { id: 3 });
        assert_eq!(vault_ref(namespace_id, None), Ok(VaultRef::new(7, 0)));
        assert_eq!(vault_ref(namespace_id, vault_id), Ok(VaultRef::new(7, 3)));
        let missing = Err(ConvertError::Missing { field: "vault_id" });
        assert_eq!(named_vault_ref(namespace_id, None), missing);
        assert_eq!(optional_vault_ref(None, None), Ok(None));
        let missing = Err(ConvertError::Missing { field: "namespace_id" });
        assert_eq!(optional_vault_ref(None, vault_id), missing);
    }

    #[test]
    fn negative_ids_are_rejected() {
        let namespace_id = Some(v1::NamespaceId { id: i64::MIN });
        let error = ConvertError::Negative { field: "namespace_id", value: i64::MIN };
        assert_eq!(vault_ref(namespace_id, None), Err(error));
        let vault_id = Some(v1::VaultId { id: -1 });
        let error = ConvertError::Negative { field: "vault_id", value: -1 };
        assert_eq!(vault_ref(Some(v1::NamespaceId { id: 1 }), vault_id), Err(error));
    }

    #[test]
    fn system_namespace_is_read_only_and_takes_no_vaults() {
        let system = Some(v1::NamespaceId { id: 0 });
        assert_eq!(vault_ref(system, None), Ok(VaultRef::SYSTEM));
        let error = writable_vault_ref(system, Some(v1::VaultId { id: 5 })).unwrap_err();
        assert_eq!(error, ConvertError::DirectoryNamespace { field: "namespace_id" });
        assert_eq!(data_shard(Some(v1::ShardId { id: 0 })).unwrap_err().field(), "shard_id");
        assert_eq!(data_shard(Some(v1::ShardId { id: 9 })), Ok(Some(ShardId(9))));
    }

    #[test]
    fn client_id_length_is_bounded() {
        let of = |len: usize| client(Some(v1::ClientId { id: "c".repeat(len) }));
        assert!(of(1).is_ok() && of(CLIENT_ID_BYTES_MAX).is_ok());
        assert_eq!(of(0), Err(InvalidInput::Empty { field: "client_id" }.into()));
        assert_eq!(of(257).unwrap_err().to_string(), "client_id has 257 bytes, the limit is 256");
        assert_eq!(client(None), Err(ConvertError::Missing { field: "client_id" }));
    }

    #[test]
    fn fixed_lengths_are_checked() {
        let id = TxId([9; 16]);
        assert_eq!(transaction("tx_id", Some(&id.into())), Ok(id));
        let short = v1::Hash { value: vec![0; 31] };
        let error = ConvertError::WrongLength { field: "block_hash", len: 31, expected: 32 };
        assert_eq!(digest("block_hash", Some(&short)), Err(error));
    }
}
