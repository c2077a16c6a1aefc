//! Paginated lists. All pages of a list are read at the height of the first page.

use ledger_proto::convert::Consistency;
use ledger_proto::convert::reads::RelationshipFilter;
use ledger_proto::{method, v1};
use ledger_types::VaultRef;

use super::Client;
use crate::error::ClientError;
use crate::transport::Transport;
use crate::transport::leaders::Route;
use crate::wire::{wire_consistency, wire_vault};

/// A stored entity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entity {
    /// Entity key.
    pub key: String,
    /// Entity value.
    pub value: Vec<u8>,
    /// Expiry time in Unix seconds; 0 means never.
    pub expires_at: u64,
    /// Height of the block that last changed the entity.
    pub version: u64,
}

impl From<v1::Entity> for Entity {
    fn from(wire: v1::Entity) -> Entity {
        let v1::Entity { key, value, expires_at, version } = wire;
        Entity { key, value, expires_at: expires_at.unwrap_or(0), version }
    }
}

/// One page of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page<T> {
    /// The items, in key order.
    pub items: Vec<T>,
    /// The height at which the whole list is read.
    pub height: u64,
}

/// Options of a list request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ListOptions {
    /// The height to read at; `None` for the newest.
    pub at_height: Option<u64>,
    /// Maximum items per page; 0 selects the server's default.
    pub page_items: u32,
    /// Read consistency.
    pub consistency: Consistency,
}

/// A paginated list whose request type is `Q`.
#[derive(Debug)]
pub struct ListPages<Q> {
    transport: Transport,
    route: Route,
    /// `None` once the last page has been returned.
    request: Option<Q>,
}

/// The pages of a list of entities.
pub type EntityPages = ListPages<v1::ListEntitiesRequest>;
/// The pages of a list of relationships.
pub type RelationshipPages = ListPages<v1::ListRelationshipsRequest>;
/// The pages of a list of resources.
pub type ResourcePages = ListPages<v1::ListResourcesRequest>;

impl Client {
    /// Lists the entities whose keys start with `prefix`, which may be empty. Neither the items nor their completeness
    /// are verified; see [`Client::verified_list`].
    pub fn list_entities(
        &self,
        vault: VaultRef,
        prefix: &str,
        options: ListOptions,
    ) -> Result<EntityPages, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::ListEntitiesRequest {
            namespace_id,
            vault_id,
            key_prefix: prefix.to_owned(),
            at_height: options.at_height,
            include_expired: false,
            limit: options.page_items,
            page_token: String::new(),
            consistency: wire_consistency(options.consistency),
        };
        let route = Route::of_read(vault, options.consistency);
        Ok(ListPages { transport: self.transport.clone(), route, request: Some(request) })
    }

    /// Lists the relationships that match the filter. A resource or a subject in the filter narrows the scan. Not
    /// verified: see [`Client::verified_list`].
    pub fn list_relationships(
        &self,
        vault: VaultRef,
        filter: RelationshipFilter,
        options: ListOptions,
    ) -> Result<RelationshipPages, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::ListRelationshipsRequest {
            namespace_id,
            vault_id,
            resource: filter.resource,
            relation: filter.relation,
            subject: filter.subject,
            at_height: options.at_height,
            limit: options.page_items,
            page_token: String::new(),
            consistency: wire_consistency(options.consistency),
        };
        let route = Route::of_read(vault, options.consistency);
        Ok(ListPages { transport: self.transport.clone(), route, request: Some(request) })
    }

    /// Lists the distinct resources whose name has `resource_type` before its first colon. Not verified: see
    /// [`Client::verified_list`] with [`ListSelector::ResourceType`](crate::ListSelector::ResourceType).
    pub fn list_resources(
        &self,
        vault: VaultRef,
        resource_type: &str,
        options: ListOptions,
    ) -> Result<ResourcePages, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::ListResourcesRequest {
            namespace_id,
            vault_id,
            resource_type: resource_type.to_owned(),
            at_height: options.at_height,
            limit: options.page_items,
            page_token: String::new(),
            consistency: wire_consistency(options.consistency),
        };
        let route = Route::of_read(vault, options.consistency);
        Ok(ListPages { transport: self.transport.clone(), route, request: Some(request) })
    }
}

impl EntityPages {
    /// Fetches the next page of entities; `None` after the last page. May be retried after an error.
    pub async fn next_page(&mut self) -> Result<Option<Page<Entity>>, ClientError> {
        let Some(request) = &mut self.request else { return Ok(None) };
        let reply = self.transport.call_at(method::LIST_ENTITIES, self.route, &*request).await?;
        if reply.next_page_token.is_empty() {
            self.request = None;
        } else {
            request.page_token = reply.next_page_token;
        }
        let items = reply.entities.into_iter().map(Entity::from).collect();
        Ok(Some(Page { items, height: reply.block_height }))
    }
}

impl RelationshipPages {
    /// Fetches the next page of relationships; `None` after the last page. May be retried after an error.
    pub async fn next_page(&mut self) -> Result<Option<Page<v1::Relationship>>, ClientError> {
        let Some(request) = &mut self.request else { return Ok(None) };
        let reply =
            self.transport.call_at(method::LIST_RELATIONSHIPS, self.route, &*request).await?;
        if reply.next_page_token.is_empty() {
            self.request = None;
        } else {
            request.page_token = reply.next_page_token;
        }
        Ok(Some(Page { items: reply.relationships, height: reply.block_height }))
    }
}

impl ResourcePages {
    /// Fetches the next page of resources; `None` after the last page. May be retried after an error.
    pub async fn next_page(&mut self) -> Result<Option<Page<String>>, ClientError> {
        let Some(request) = &mut self.request else { return Ok(None) };
        let reply = self.transport.call_at(method::LIST_RESOURCES, self.route, &*request).await?;
        if reply.next_page_token.is_empty() {
            self.request = None;
        } else {
            request.page_token = reply.next_page_token;
        }
        Ok(Some(Page { items: reply.resources, height: reply.block_height }))
    }
}
