//! Reads of single entities, relationships and tips.
//!
//! Rows are read only after routing has confirmed that the local state is fresh enough and belongs to the expected
//! owner.

use ledger_proto::convert::reads::{self, consistency};
use ledger_proto::convert::{Consistency, ConvertError, ids};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::{Entity, VaultRow};
use ledger_types::StateKey;
use ledger_types::limits::PAGE_BYTES_MAX;
use tonic::{Request, Response};

use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, ReadTarget, query_failure};

/// Pages of up to this many items are read on the serving thread itself.
const ITEMS_INLINE_MAX: usize = 256;

/// Returns the time for expiry checks in Unix nanoseconds, preferring the time on which a majority of clocks agrees.
pub(crate) fn expiry_time_ns(call: &Call) -> u64 {
    call.context.shards.now().wall_ns
}

/// Runs a read that may take long without delaying other requests on this thread.
pub(crate) fn blocking<T>(items: usize, read: impl FnOnce() -> T) -> T {
    if items > ITEMS_INLINE_MAX { tokio::task::block_in_place(read) } else { read() }
}

impl Api {
    pub(super) async fn read(
        &self,
        request: Request<v1::ReadRequest>,
    ) -> Result<Response<v1::ReadResponse>, Failure> {
        let (call, mut message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        message.key = reads::key(message.key)?;
        let fresh = consistency(message.consistency)?;
        let local = |_: &VaultRow, message: &v1::ReadRequest| {
            let found =
                call.context.reader.entity_at(vault, &message.key, None, expiry_time_ns(&call));
            let (block_height, entity) = found.map_err(query_failure)?;
            Ok(v1::ReadResponse { value: entity.map(|entity| entity.value), block_height })
        };
        let target = ReadTarget::or_empty(vault, fresh, v1::ReadResponse::default());
        call.read(method::READ, target, message, local).await
    }

    pub(super) async fn batch_read(
        &self,
        request: Request<v1::BatchReadRequest>,
    ) -> Result<Response<v1::BatchReadResponse>, Failure> {
        let (call, mut message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        message.keys = reads::keys(message.keys)?;
        let fresh = consistency(message.consistency)?;
        let local = |_: &VaultRow, message: &v1::BatchReadRequest| {
            let read =
                || call.context.reader.tip_entities(vault, &message.keys, expiry_time_ns(&call));
            let found = blocking(message.keys.len(), read);
            let (height, entities) = found.map_err(query_failure)?;
            batch_response(&message.keys, height, entities)
        };
        let nothing = message.keys.iter().map(|_| None).collect();
        let target = ReadTarget::or_empty(vault, fresh, batch_response(&message.keys, 0, nothing)?);
        call.read(method::BATCH_READ, target, message, local).await
    }

    pub(super) async fn get_tip(
        &self,
        request: Request<v1::GetTipRequest>,
    ) -> Result<Response<v1::GetTipResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let local = |row: &VaultRow, _: &v1::GetTipRequest| {
            Ok(v1::GetTipResponse {
                height: row.height,
                block_hash: Some(row.block_hash.into()),
                state_root: Some(row.state_root.into()),
            })
        };
        let absent = v1::GetTipResponse::default();
        let target = ReadTarget::or_empty(vault, Consistency::Eventual, absent);
        call.read(method::GET_TIP, target, message, local).await
    }

    pub(super) async fn check_relationship(
        &self,
        request: Request<v1::CheckRelationshipRequest>,
    ) -> Result<Response<v1::CheckRelationshipResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let v1::CheckRelationshipRequest { resource, relation, subject, .. } = &message;
        StateKey::check_relationship(resource, relation, subject).map_err(ConvertError::from)?;
        let fresh = consistency(message.consistency)?;
        let local = |_: &VaultRow, message: &v1::CheckRelationshipRequest| {
            let (resource, relation, subject) =
                (&message.resource, &message.relation, &message.subject);
            let found = call.context.reader.has_relationship(vault, resource, relation, subject);
            let (checked_at_height, exists) = found.map_err(query_failure)?;
            Ok(v1::CheckRelationshipResponse { exists, checked_at_height })
        };
        let target = ReadTarget::or_empty(vault, fresh, v1::CheckRelationshipResponse::default());
        call.read(method::CHECK_RELATIONSHIP, target, message, local).await
    }

    /// Handles `GetClientState`. Always linearizable, because the client continues its sequence from the response.
    pub(super) async fn get_client_state(
        &self,
        request: Request<v1::GetClientStateRequest>,
    ) -> Result<Response<v1::GetClientStateResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let counted = ids::client(message.client_id.clone())?;
        let local = |_: &VaultRow, _: &v1::GetClientStateRequest| {
            let last = call.context.reader.client_sequence(vault, &counted);
            let last_committed_sequence = last.map_err(query_failure)?;
            Ok(v1::GetClientStateResponse { last_committed_sequence })
        };
        let absent = v1::GetClientStateResponse::default();
        let target = ReadTarget::or_empty(vault, Consistency::Linearizable, absent);
        call.read(method::GET_CLIENT_STATE, target, message, local).await
    }
}

fn batch_response(
    keys: &[String],
    block_height: u64,
    entities: Vec<Option<Entity>>,
) -> Result<v1::BatchReadResponse, Failure> {
    let values = entities.iter().flatten().map(|entity| entity.value.len());
    if values.sum::<usize>() > PAGE_BYTES_MAX {
        let max = PAGE_BYTES_MAX as u64;
        return Err(Failure::ResponseTooLarge { limit: "page_bytes_max", max });
    }
    let results = keys.iter().zip(entities).map(|(key, entity)| v1::BatchReadResult {
        key: key.clone(),
        found: entity.is_some(),
        value: entity.map(|entity| entity.value),
    });
    Ok(v1::BatchReadResponse { results: results.collect(), block_height })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_response_over_page_limit_is_rejected() {
        let entity = |len| Entity {
            key: "k".to_owned(),
            value: vec![0; len],
            version: 1,
            created_height: 1,
            expires_at: 0,
        };
        let keys: Vec<String> = (0..9).map(|number| number.to_string()).collect();
        let fits = (0..8).map(|_| Some(entity(1 << 20))).chain([None]).collect();
        assert_eq!(batch_response(&keys, 4, fits).unwrap().results.len(), 9);
        let too_large = (0..9).map(|_| Some(entity(1 << 20))).collect();
        let rejected = batch_response(&keys, 4, too_large);
        assert!(matches!(rejected, Err(Failure::ResponseTooLarge { .. })));
    }
}
