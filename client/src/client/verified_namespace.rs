//! Namespace names, resolved with a proof from `_system`.
//!
//! Proofs are bound to a namespace's ID, not to its name, so an unverified lookup would let a node choose which vault
//! is verified. Names can be changed and reused, so the mapping is read linearizably and never cached; it is as fresh
//! as any verified read.

use ledger_proof::system_entity::{
    NamespaceEntity, NamespaceNameEntity, SystemEntity, namespace_key, namespace_name_key,
};
use ledger_proof::{SavedProofError, VerifiedValue};
use ledger_proto::convert::ids;
use ledger_types::{NamespaceId, StateKey, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::verifier::proof_request::VerifiedOptions;

impl Client {
    /// The ID of the namespace that has this name now, verified. A namespace keeps its name until its deletion has
    /// finished.
    ///
    /// Errors: [`ClientError::NamespaceAbsent`] if the name is proved unused. With authorization, a caller without a
    /// cluster-wide role gets `NOT_PERMITTED` for every name except those of the namespaces in which it has a role.
    pub async fn verified_namespace_id(&self, name: &str) -> Result<NamespaceId, ClientError> {
        let name = ids::namespace_name(name.to_owned())
            .map_err(|error| ClientError::Config(error.to_string()))?;
        match self.verified_system_entity(namespace_name_key(&name)).await? {
            Some(NamespaceNameEntity { id }) => Ok(id),
            None => Err(ClientError::NamespaceAbsent(name)),
        }
    }

    /// The current name of a namespace, or the last one of a deleted namespace, verified; `None` if the ID is proved
    /// unused. Needs the same role as [`Client::verified_namespace_id`].
    pub async fn verified_namespace_name(
        &self,
        id: NamespaceId,
    ) -> Result<Option<String>, ClientError> {
        let entity = self.verified_system_entity::<NamespaceEntity>(namespace_key(id)).await?;
        Ok(entity.map(|entity| entity.name))
    }

    /// Reads and decodes one entity of `_system`, linearizably and verified; `None` if it is proved absent.
    pub async fn verified_system_entity<E: SystemEntity>(
        &self,
        key: String,
    ) -> Result<Option<E>, ClientError> {
        ledger_types::check_client_string("key", &key)?;
        let keys = [StateKey::entity(&key)];
        let read =
            self.verified_get(VaultRef::SYSTEM, &keys, VerifiedOptions::linearizable()).await?;
        let [VerifiedValue::Present { value, .. }] = read.values() else { return Ok(None) };
        let entity = E::decode(value)
            .map_err(|error| SavedProofError::Directory { key, what: error.to_string() })?;
        Ok(Some(entity))
    }
}
