//! Creates, reads and lists the namespaces in the cluster metadata.
//!
//! Namespace 0 belongs to `_system` and is never listed.

use std::sync::Arc;

use ledger_meta::commands::{CreateNamespace, SystemCommand, SystemResult};
use ledger_proof::system_entity::{NamespaceEntity, NamespaceState};
use ledger_proto::convert::{ids, reads, times};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_proto::v1::get_namespace_request::Lookup;
use ledger_router::{Reach, VaultLookup};
use ledger_types::{NamespaceId, ShardId, VaultRef};
use tonic::{Request, Response};

use super::metadata_change::change_directory;
use super::vaults::members;
use crate::api::reads::page_token::{PageCursor, Query};
use crate::api::service::Api;
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::{Call, Owner, fitting_items};

/// Number of metadata entities read per batch while listing namespaces.
const BATCH_ENTITIES: usize = 1024;

impl Api {
    pub(crate) async fn create_namespace(
        &self,
        request: Request<v1::CreateNamespaceRequest>,
    ) -> Result<Response<v1::CreateNamespaceResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let name = ids::namespace_name(message.name.clone())?;
        let shard = ids::data_shard(message.shard_id)?;
        let command = SystemCommand::CreateNamespace(CreateNamespace { name, shard });
        let local = |owner| make_namespace(&call, owner, &command);
        call.serve(method::CREATE_NAMESPACE, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn get_namespace(
        &self,
        request: Request<v1::GetNamespaceRequest>,
    ) -> Result<Response<v1::GetNamespaceResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let wanted = match message.lookup {
            None => {
                return Err(Failure::field("lookup", "either namespace_id or name must be set"));
            }
            Some(Lookup::NamespaceId(id)) => NamespaceSelector::Id(ids::namespace(Some(id))?),
            Some(Lookup::Name(name)) => NamespaceSelector::Name(ids::namespace_name(name)?),
        };
        if wanted.find(&call.context).is_none() {
            call.refresh(wanted.vault()).await?;
        }
        let entity = wanted.find(&call.context).ok_or(Failure::UnknownNamespace)?;
        if entity.state != NamespaceState::Active {
            return Err(Failure::DeletedNamespace);
        }
        Ok(call.respond(ShardId::SYSTEM, wire_namespace(&call.context, &entity)))
    }

    pub(crate) async fn list_namespaces(
        &self,
        request: Request<v1::ListNamespacesRequest>,
    ) -> Result<Response<v1::ListNamespacesResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let items_max = reads::page_items("page_size", message.page_size)?;
        let with_deleted = message.include_deleted;
        let query = Query::new("ListNamespaces").number(u64::from(with_deleted));
        let after = match message.page_token.as_deref() {
            None | Some([]) => NamespaceId(0),
            Some(token) => {
                let cursor = self.tokens(&call.context).open_bytes(&query, token)?;
                let last = cursor.after.try_into().map_err(|_| Failure::PageToken)?;
                NamespaceId(u64::from_be_bytes(last))
            }
        };
        let mut page =
            namespaces_to_list(&call.context, with_deleted, after, items_max.saturating_add(1));
        let mut has_more = page.len() > items_max;
        page.truncate(items_max);
        let reported = page.iter().map(|entity| wire_namespace(&call.context, entity));
        let mut namespaces: Vec<_> = reported.collect();
        let fitting = fitting_items(&namespaces, call.page_bytes());
        has_more |= fitting < page.len();
        page.truncate(fitting);
        namespaces.truncate(fitting);
        let next_page_token = page.last().filter(|_| has_more).map(|last| {
            let after = last.id.0.to_be_bytes().to_vec();
            let cursor = PageCursor { height: 0, time_seconds: 0, after };
            self.tokens(&call.context).seal_bytes(&query, &cursor)
        });
        let response = v1::ListNamespacesResponse { namespaces, next_page_token };
        Ok(call.respond(ShardId::SYSTEM, response))
    }
}

/// Up to `limit` namespaces after `after`; deleted ones only on request.
pub(crate) fn namespaces_to_list(
    context: &NodeContext,
    with_deleted: bool,
    mut after: NamespaceId,
    limit: usize,
) -> Vec<Arc<NamespaceEntity>> {
    let directory = &context.directory.copy;
    let mut found = Vec::new();
    loop {
        let step = directory.namespaces(Some(after), BATCH_ENTITIES);
        let is_last = step.len() < BATCH_ENTITIES;
        after = step.last().map_or(after, |last| last.id);
        let shown = step
            .into_iter()
            .filter(|entity| with_deleted || entity.state == NamespaceState::Active);
        found.extend(shown.take(limit - found.len()));
        if is_last || found.len() == limit {
            return found;
        }
    }
}

/// Selects a namespace by ID or by name.
enum NamespaceSelector {
    Id(NamespaceId),
    Name(String),
}

impl NamespaceSelector {
    fn find(&self, context: &NodeContext) -> Option<Arc<NamespaceEntity>> {
        let directory = &context.directory.copy;
        match self {
            NamespaceSelector::Id(id) => directory.namespace(*id),
            NamespaceSelector::Name(name) => directory.namespace_named(name),
        }
    }

    /// Returns the vault to look up in order to refresh the local metadata for this selector.
    fn vault(&self) -> VaultRef {
        match self {
            NamespaceSelector::Id(id) => VaultRef::new(id.0, 0),
            NamespaceSelector::Name(_) => VaultRef::SYSTEM,
        }
    }
}

/// Creates a namespace, which exists once its command is applied. Waiting for the first block of its vault 0 only helps
/// the next request, so this request does not fail if the wait does.
pub(super) async fn make_namespace(
    call: &Call,
    owner: Owner,
    command: &SystemCommand,
) -> Result<v1::CreateNamespaceResponse, Failure> {
    let SystemResult::NamespaceCreated { namespace, shard, .. } =
        change_directory(call, owner, command).await?
    else {
        return Err(Failure::Internal("unexpected result type for creating a namespace"));
    };
    let _ = call.as_internal().destination(VaultRef::new(namespace.0, 0), Reach::Leader, 0).await;
    Ok(v1::CreateNamespaceResponse {
        namespace_id: Some(namespace.into()),
        shard_id: Some(shard.into()),
    })
}

pub(crate) fn wire_namespace(
    context: &NodeContext,
    entity: &NamespaceEntity,
) -> v1::GetNamespaceResponse {
    let shard = own_shard(context, entity.id);
    let status = match entity.state {
        NamespaceState::Active => v1::NamespaceStatus::Active,
        NamespaceState::Deleting => v1::NamespaceStatus::Deleting,
        NamespaceState::Deleted => v1::NamespaceStatus::Deleted,
    };
    v1::GetNamespaceResponse {
        namespace_id: Some(entity.id.into()),
        name: entity.name.clone(),
        shard_id: shard.map(v1::ShardId::from),
        member_nodes: shard.map(|shard| members(context, shard)).unwrap_or_default(),
        status: status.into(),
        config_version: entity.config_version,
        created_at: Some(times::timestamp(entity.created_at_ns)),
    }
}

/// Returns the shard of the namespace's vault 0, if it is in the local metadata.
fn own_shard(context: &NodeContext, namespace: NamespaceId) -> Option<ShardId> {
    match context.directory.copy.vault(VaultRef::new(namespace.0, 0)) {
        VaultLookup::Known(entity) => Some(entity.shard),
        VaultLookup::Absent | VaultLookup::NotCached => None,
    }
}
