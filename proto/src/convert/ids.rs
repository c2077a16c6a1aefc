//! Conversion of identifiers and digests, and the error type shared by all conversions.
//!
//! Namespace and vault IDs are signed integers on the wire and must not be negative.
//!
//! A client ID can be protected by a secret. It then has the format `NAME#sha256:HASH`, where `HASH` is the first half
//! of the secret's SHA-256 in hex. The ID alone is enough to check the secret, so the cluster stores nothing for it,
//! and the secret cannot be derived from an ID seen in a block.

use ledger_proof::{DecodeError, hash};
use ledger_types::access::AccessScope;
use ledger_types::limits::{CLIENT_ID_BYTES_MAX, NAME_BYTES_MAX};
use ledger_types::{Digest, InvalidInput, NamespaceId, ShardId, TxId, VaultId, VaultRef};
use thiserror::Error;

use crate::v1;

const NAMESPACE: &str = "namespace_id";
const VAULT: &str = "vault_id";
const CLIENT: &str = "client_id";
const SHARD: &str = "shard_id";

/// The request metadata key for the client's secret. It lacks the prefix reserved for nodes, so every node forwards it.
pub const CLIENT_SECRET: &str = "x-ledger-client-secret";
/// Separates name and hash.
const MARK: &str = "#sha256:";
/// Number of hex digits in the hash.
const HASH_LEN: usize = 32;
/// Length that the hash adds to an ID.
pub const GUARD_LEN: usize = MARK.len() + HASH_LEN;

/// Why a message is invalid. Every variant contains the field's name on the wire.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum ConvertError {
    /// The field must be set.
    #[error("{field} is missing")]
    Missing { field: &'static str },
    #[error("{field} is {value} and must not be negative")]
    Negative { field: &'static str, value: i64 },
    /// The text is empty, too long, or has an invalid character.
    #[error(transparent)]
    Invalid(#[from] InvalidInput),
    #[error("{field} has {len} bytes and must have {expected}")]
    WrongLength { field: &'static str, len: usize, expected: usize },
    #[error("{field} has no items")]
    NoItems { field: &'static str },
    #[error("{field} has {count} items, the limit is {max}")]
    TooMany { field: &'static str, count: usize, max: usize },
    #[error("{field} is {value} and must be from {min} to {max}")]
    OutOfRange { field: &'static str, value: u64, min: u64, max: u64 },
    #[error("{field} has the unknown value {value}")]
    UnknownValue { field: &'static str, value: i32 },
    #[error("{field} and {other} are both set; set only one of them")]
    Both { field: &'static str, other: &'static str },
    #[error("neither {field} nor {other} is set; set one of them")]
    Neither { field: &'static str, other: &'static str },
    /// The flag is explicitly false, which could be misread as the opposite condition.
    #[error("{field} must be true or unset")]
    NotTrue { field: &'static str },
    #[error("{field} must not contain the character {character:?}")]
    IllegalCharacter { field: &'static str, character: char },
    /// The value is not supported by this implementation.
    #[error("{field} {problem}")]
    NotHere {
        field: &'static str,
        /// The required value and the reason.
        problem: &'static str,
    },
    #[error("{field} is reserved for internal use")]
    NotForClients { field: &'static str },
    #[error("{field} is 0, the system namespace, which is read-only for clients")]
    DirectoryNamespace { field: &'static str },
    /// The bytes are not a canonical encoding.
    #[error("{field} is malformed: {source}")]
    NotCanonical { field: &'static str, source: DecodeError },
    #[error("{field} is inconsistent with the other fields of the message")]
    Contradiction { field: &'static str },
    /// An item of a list is invalid.
    #[error("{list}[{index}]: {source}")]
    Item { list: &'static str, index: usize, source: Box<ConvertError> },
}

impl ConvertError {
    /// The invalid field, with its path through lists, for example `operations[3].key`.
    pub fn field(&self) -> String {
        match self {
            ConvertError::Item { list, index, source } => {
                format!("{list}[{index}].{}", source.field())
            }
            ConvertError::Invalid(invalid) => match invalid {
                InvalidInput::Empty { field }
                | InvalidInput::TooLong { field, .. }
                | InvalidInput::Nul { field, .. }
                | InvalidInput::BadName { field } => (*field).to_owned(),
            },
            ConvertError::Missing { field }
            | ConvertError::Negative { field, .. }
            | ConvertError::WrongLength { field, .. }
            | ConvertError::NoItems { field }
            | ConvertError::TooMany { field, .. }
            | ConvertError::OutOfRange { field, .. }
            | ConvertError::UnknownValue { field, .. }
            | ConvertError::Both { field, .. }
            | ConvertError::Neither { field, .. }
            | ConvertError::NotTrue { field }
            | ConvertError::IllegalCharacter { field, .. }
            | ConvertError::NotHere { field, .. }
            | ConvertError::NotForClients { field }
            | ConvertError::DirectoryNamespace { field }
            | ConvertError::NotCanonical { field, .. }
            | ConvertError::Contradiction { field } => (*field).to_owned(),
        }
    }

    /// The same error, attributed to item `index` of `list`.
    fn of_item(self, list: &'static str, index: usize) -> ConvertError {
        ConvertError::Item { list, index, source: Box::new(self) }
    }
}

/// Converts each item of a list; an error names the item.
pub(super) fn each<T, U, E: Into<ConvertError>>(
    list: &'static str,
    items: impl IntoIterator<Item = T>,
    convert: impl Fn(T) -> Result<U, E>,
) -> Result<Vec<U>, ConvertError> {
    let items = items.into_iter().enumerate();
    items
        .map(|(index, item)| convert(item).map_err(|error| error.into().of_item(list, index)))
        .collect()
}

/// Reads bytes of a fixed length.
pub(super) fn fixed<const LEN: usize>(
    field: &'static str,
    bytes: &[u8],
) -> Result<[u8; LEN], ConvertError> {
    let wrong = |_| ConvertError::WrongLength { field, len: bytes.len(), expected: LEN };
    bytes.try_into().map_err(wrong)
}

/// Rejects a length greater than `max`.
pub(super) fn check_length(
    field: &'static str,
    len: usize,
    max: usize,
) -> Result<(), ConvertError> {
    if len > max {
        return Err(InvalidInput::TooLong { field, len, max }.into());
    }
    Ok(())
}

/// Rejects a list that is empty or longer than `max`.
pub(super) fn check_count(
    field: &'static str,
    count: usize,
    max: usize,
) -> Result<(), ConvertError> {
    match count {
        0 => Err(ConvertError::NoItems { field }),
        count if count > max => Err(ConvertError::TooMany { field, count, max }),
        _ => Ok(()),
    }
}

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

/// The client ID for a name and a secret.
pub fn guarded_client(name: &str, secret: &[u8]) -> String {
    let hash = hash::plain(secret).to_string();
    format!("{name}{MARK}{}", &hash[..HASH_LEN])
}

/// True if a request with this secret, or with none, may use the client ID.
pub fn may_use_client(client: &str, secret: Option<&[u8]>) -> bool {
    match guard(client) {
        Some(digits) => secret.is_some_and(|secret| begins_with(&hash::plain(secret), digits)),
        None => true,
    }
}

/// The hash at the end of a protected client ID.
fn guard(client: &str) -> Option<&str> {
    let (_, hash) = client.rsplit_once(MARK)?;
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    (hash.len() == HASH_LEN && hash.bytes().all(is_digit)).then_some(hash)
}

fn begins_with(hash: &Digest, digits: &str) -> bool {
    let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
    let pairs = digits.as_bytes().chunks_exact(2).zip(hash.0);
    pairs.into_iter().all(|(pair, byte)| pair == [digit(byte >> 4), digit(byte & 0xf)])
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
    fn error_field_path_includes_list_indexes() {
        let error = ConvertError::from(InvalidInput::Empty { field: "key" })
            .of_item("operations", 3)
            .of_item("operations", 1);
        assert_eq!(error.field(), "operations[1].operations[3].key");
        assert_eq!(error.to_string(), "operations[1]: operations[3]: key is empty");
    }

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

    #[test]
    fn guarded_client_id_requires_its_secret() {
        let id = guarded_client("engine-1", b"secret");
        // The same in any language: sha256("secret").hexdigest()[:32].
        assert_eq!(id, "engine-1#sha256:2bb80d537b1da3e38bd30361aa855686");
        assert_eq!(id.len(), "engine-1".len() + GUARD_LEN);
        assert!(may_use_client(&id, Some(b"secret")));
        for other in [None, Some(&b""[..]), Some(b"secret "), Some(id.as_bytes())] {
            assert!(!may_use_client(&id, other), "{other:?}");
        }
    }

    #[test]
    fn unguarded_client_id_needs_no_secret() {
        let id = guarded_client("engine-1", b"secret");
        for open in
            ["engine-1", "engine-1#sha256:", &id[..id.len() - 1], &id.to_uppercase(), &id[9..]]
        {
            assert!(may_use_client(open, None) && may_use_client(open, Some(b"x")), "{open}");
        }
        // Only the last hash counts.
        let twice = guarded_client(&id, b"other");
        assert!(may_use_client(&twice, Some(b"other")) && !may_use_client(&twice, Some(b"secret")));
    }
}
