//! Conversions of common protobuf fields to and from domain types.

use ledger_proto::convert::{Consistency, ids};
use ledger_proto::v1;
use ledger_types::{Digest, VaultRef};

use crate::error::ClientError;

/// A vault's two IDs on the wire. Errors: an ID too large for the wire format.
pub(crate) fn wire_vault(
    vault: VaultRef,
) -> Result<(Option<v1::NamespaceId>, Option<v1::VaultId>), ClientError> {
    for (field, value) in [("namespace_id", vault.namespace.0), ("vault_id", vault.vault.0)] {
        if i64::try_from(value).is_err() {
            return Err(ClientError::IdOutOfRange { field, value });
        }
    }
    Ok((Some(vault.namespace.into()), Some(vault.vault.into())))
}

/// The wire value of a consistency level.
pub(crate) fn wire_consistency(consistency: Consistency) -> i32 {
    v1::ReadConsistency::from(consistency).into()
}

/// Parses a digest in a response. Fails if it is missing or malformed.
pub(crate) fn digest(field: &'static str, wire: Option<&v1::Hash>) -> Result<Digest, ClientError> {
    ids::digest(field, wire).map_err(|_| ClientError::Malformed(field))
}
