//! Paginated lists of entities, relationships and resources.
//!
//! Page tokens are bound to their query. Rows are read only after routing has confirmed that the local state is fresh
//! enough and belongs to the expected owner.

use ledger_proto::convert::reads::consistency;
use ledger_proto::convert::reads::{self, RelationshipFilter};
use ledger_proto::convert::{Consistency, ids, lists};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::query::PAGE_ROWS_MAX;
use ledger_shard::{
    Entity, EntityQuery, Page, PageLimits, Relationship, RelationshipQuery, ResourceQuery, VaultRow,
};
use ledger_types::VaultRef;
use tonic::{Request, Response};

use super::page_token::{PageCursor, Query};
use super::read::{blocking, expiry_time_ns};
use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, Freshness, ReadTarget, query_failure};

/// The parameters that all list methods share. Filters are specific to each method.
pub(crate) struct ListQuery {
    pub(crate) vault: VaultRef,
    /// The requested height; `None` for the newest.
    pub(crate) at_height: Option<u64>,
    pub(crate) items_max: usize,
    /// The consistency of the first page.
    pub(crate) consistency: Consistency,
    /// Position at which the list resumes; `None` for the first page.
    pub(crate) cursor: Option<PageCursor>,
}

impl ListQuery {
    /// Later pages are read at the height of the first one, which a replica may not have reached yet.
    pub(crate) fn freshness(&self) -> Freshness {
        let wanted = self.cursor.as_ref().map(|cursor| cursor.height).or(self.at_height);
        // The token's height was already committed when the list began, so any replica that has it returns the same
        // page.
        let consistency =
            if self.cursor.is_some() { Consistency::Eventual } else { self.consistency };
        Freshness { consistency, height_min: wanted.unwrap_or(0) }
    }

    /// Returns the start position and size limits of the page.
    pub(crate) fn limits(&self, bytes_max: usize) -> PageLimits<'_> {
        let after = self.cursor.as_ref().map(|cursor| cursor.after.as_slice());
        let items_max = self.items_max;
        PageLimits { after, items_max, bytes_max, rows_max: PAGE_ROWS_MAX }
    }

    /// The height at which the page is read; `None` for the newest.
    pub(crate) fn height(&self) -> Option<u64> {
        self.cursor.as_ref().map(|cursor| cursor.height).or(self.at_height)
    }
}

impl Api {
    /// Decodes and validates the page token of this query; `None` if the request has no token.
    pub(crate) fn cursor(
        &self,
        call: &Call,
        query: &Query,
        token: &str,
    ) -> Result<Option<PageCursor>, Failure> {
        if token.is_empty() {
            return Ok(None);
        }
        self.tokens(&call.context).open(query, token).map(Some)
    }

    /// Returns the token for the next page; empty after the last page.
    pub(crate) fn token<T>(
        &self,
        call: &Call,
        query: &Query,
        page: &Page<T>,
        time_seconds: u64,
    ) -> String {
        let Some(after) = page.next.clone() else { return String::new() };
        let cursor = PageCursor { height: page.height, time_seconds, after };
        self.tokens(&call.context).seal(query, &cursor)
    }

    pub(super) async fn list_entities(
        &self,
        request: Request<v1::ListEntitiesRequest>,
    ) -> Result<Response<v1::ListEntitiesResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        reads::key_prefix("key_prefix", &message.key_prefix)?;
        let query = entities_query(vault, &message);
        let requested = ListQuery {
            vault,
            at_height: message.at_height,
            items_max: reads::page_items("limit", message.limit)?,
            consistency: consistency(message.consistency)?,
            cursor: self.cursor(&call, &query, &message.page_token)?,
        };
        let local = |_: &VaultRow, message: &v1::ListEntitiesRequest| {
            let (page, time_s) =
                blocking(requested.items_max, || entity_page(&call, &requested, message))?;
            let next_page_token = self.token(&call, &query, &page, time_s);
            let entities = page.items.into_iter().map(wire_entity).collect();
            Ok(v1::ListEntitiesResponse { entities, block_height: page.height, next_page_token })
        };
        let absent = v1::ListEntitiesResponse::default();
        let target =
            ReadTarget::or_empty(vault, requested.freshness(), absent).at(requested.height());
        call.read(method::LIST_ENTITIES, target, message, local).await
    }

    pub(super) async fn list_relationships(
        &self,
        request: Request<v1::ListRelationshipsRequest>,
    ) -> Result<Response<v1::ListRelationshipsResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let filter = reads::relationship_filter(&message)?;
        let query = relationships_query(vault, &filter, message.at_height);
        let requested = ListQuery {
            vault,
            at_height: message.at_height,
            items_max: reads::page_items("limit", message.limit)?,
            consistency: consistency(message.consistency)?,
            cursor: self.cursor(&call, &query, &message.page_token)?,
        };
        let local = |_: &VaultRow, _: &v1::ListRelationshipsRequest| {
            let wanted = RelationshipQuery {
                vault,
                resource: filter.resource.as_deref(),
                relation: filter.relation.as_deref(),
                subject: filter.subject.as_deref(),
                at_height: requested.height(),
            };
            let limits = requested.limits(call.page_bytes());
            let read = || call.context.reader.relationships(wanted, limits);
            // A filter may skip many rows before it fills a page.
            let page = blocking(usize::MAX, read).map_err(query_failure)?;
            let next_page_token = self.token(&call, &query, &page, 0);
            Ok(v1::ListRelationshipsResponse {
                relationships: page.items.into_iter().map(wire_relationship).collect(),
                block_height: page.height,
                next_page_token,
            })
        };
        let absent = v1::ListRelationshipsResponse::default();
        let target =
            ReadTarget::or_empty(vault, requested.freshness(), absent).at(requested.height());
        call.read(method::LIST_RELATIONSHIPS, target, message, local).await
    }

    pub(crate) async fn list_resources(
        &self,
        request: Request<v1::ListResourcesRequest>,
    ) -> Result<Response<v1::ListResourcesResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        lists::resource_type(&message.resource_type)?;
        let query = resources_query(vault, &message);
        let requested = ListQuery {
            vault,
            at_height: message.at_height,
            items_max: reads::page_items("limit", message.limit)?,
            consistency: consistency(message.consistency)?,
            cursor: self.cursor(&call, &query, &message.page_token)?,
        };
        let local = |_: &VaultRow, message: &v1::ListResourcesRequest| {
            let resource_type = &message.resource_type;
            let wanted = ResourceQuery { vault, resource_type, at_height: requested.height() };
            let limits = requested.limits(call.page_bytes());
            let read = || call.context.reader.resources(wanted, limits);
            // This query seeks once per resource, which is slower than a sequential scan.
            let page = blocking(usize::MAX, read).map_err(query_failure)?;
            let next_page_token = self.token(&call, &query, &page, 0);
            let (resources, block_height) = (page.items, page.height);
            Ok(v1::ListResourcesResponse { resources, block_height, next_page_token })
        };
        let absent = v1::ListResourcesResponse::default();
        let target =
            ReadTarget::or_empty(vault, requested.freshness(), absent).at(requested.height());
        call.read(method::LIST_RESOURCES, target, message, local).await
    }
}

/// A page of entities and the time at which their expiry was checked, fixed by the list's first page.
fn entity_page(
    call: &Call,
    requested: &ListQuery,
    message: &v1::ListEntitiesRequest,
) -> Result<(Page<Entity>, u64), Failure> {
    let reader = &call.context.reader;
    let vault = requested.vault;
    let failed = query_failure;
    let time_s = match &requested.cursor {
        Some(cursor) => cursor.time_seconds,
        None => {
            reader.read_time_s(vault, requested.at_height, expiry_time_ns(call)).map_err(failed)?
        }
    };
    let query = EntityQuery {
        vault,
        prefix: &message.key_prefix,
        at_height: requested.height(),
        time_s,
        include_expired: message.include_expired,
    };
    Ok((reader.entities(query, requested.limits(call.page_bytes())).map_err(failed)?, time_s))
}

pub(crate) fn wire_entity(entity: Entity) -> v1::Entity {
    let expires_at = (entity.expires_at != 0).then_some(entity.expires_at);
    v1::Entity { key: entity.key, value: entity.value, expires_at, version: entity.version }
}

pub(crate) fn wire_relationship(item: Relationship) -> v1::Relationship {
    let Relationship { resource, relation, subject, created_height: _ } = item;
    v1::Relationship { resource, relation, subject }
}

fn entities_query(vault: VaultRef, message: &v1::ListEntitiesRequest) -> Query {
    list_query("ListEntities", vault, message.at_height)
        .text(&message.key_prefix)
        .number(u64::from(message.include_expired))
}

fn relationships_query(
    vault: VaultRef,
    filter: &RelationshipFilter,
    at_height: Option<u64>,
) -> Query {
    list_query("ListRelationships", vault, at_height)
        .option(filter.resource.as_deref())
        .option(filter.relation.as_deref())
        .option(filter.subject.as_deref())
}

fn resources_query(vault: VaultRef, message: &v1::ListResourcesRequest) -> Query {
    list_query("ListResources", vault, message.at_height).text(&message.resource_type)
}

/// Builds the query identity that page tokens are bound to, from the method, vault and height.
pub(crate) fn list_query(method: &str, vault: VaultRef, at_height: Option<u64>) -> Query {
    Query::new(method)
        .number(vault.namespace.0)
        .number(vault.vault.0)
        .number(u64::from(at_height.is_some()))
        .number(at_height.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use ledger_types::ClusterId;

    use super::*;
    use crate::api::reads::page_token::PageTokens;

    #[test]
    fn page_token_is_bound_to_method_vault_height_and_filter() {
        let vault = VaultRef::new(1, 2);
        let relationships = |vault, resource: Option<&str>, subject: Option<&str>, at_height| {
            let (resource, subject) = (resource.map(str::to_owned), subject.map(str::to_owned));
            let filter = RelationshipFilter { resource, relation: None, subject };
            relationships_query(vault, &filter, at_height)
        };
        let resources = |vault, resource_type: &str, at_height| {
            let resource_type = resource_type.to_owned();
            let message =
                v1::ListResourcesRequest { resource_type, at_height, ..Default::default() };
            resources_query(vault, &message)
        };
        let queries = || {
            [
                entities_query(vault, &v1::ListEntitiesRequest::default()),
                list_query("ListEntities", vault, None).text("doc"),
                relationships(vault, Some("a"), None, None),
                relationships(vault, None, Some("a"), None),
                relationships(VaultRef::new(1, 3), Some("a"), None, None),
                relationships(vault, Some("a"), None, Some(3)),
                resources(vault, "doc", None),
                resources(vault, "docs", None),
                resources(vault, "doc", Some(3)),
                resources(VaultRef::new(1, 3), "doc", None),
            ]
        };
        let tokens = PageTokens::new(ClusterId([5; 16]));
        let cursor = PageCursor { height: 3, time_seconds: 0, after: b"\x02k".to_vec() };
        for (of, query) in queries().iter().enumerate() {
            let token = tokens.seal(query, &cursor);
            for (opened, other) in queries().iter().enumerate() {
                match tokens.open(other, &token) {
                    Ok(found) => assert_eq!((opened, found), (of, cursor.clone())),
                    Err(failure) => {
                        assert!(opened != of && matches!(failure, Failure::PageToken), "{opened}");
                    }
                }
            }
        }
    }

    #[test]
    fn page_size_may_change_between_pages() {
        let vault = VaultRef::new(1, 0);
        let small = v1::ListEntitiesRequest { limit: 1, ..Default::default() };
        let large = v1::ListEntitiesRequest { limit: 500, ..Default::default() };
        let tokens = PageTokens::new(ClusterId([5; 16]));
        let cursor = PageCursor { height: 3, time_seconds: 9, after: b"\x01k".to_vec() };
        let token = tokens.seal(&entities_query(vault, &small), &cursor);
        assert!(tokens.open(&entities_query(vault, &large), &token).is_ok());
    }

    #[test]
    fn later_pages_use_height_of_first_page() {
        let mut requested = ListQuery {
            vault: VaultRef::new(1, 0),
            at_height: None,
            items_max: 10,
            consistency: Consistency::Linearizable,
            cursor: None,
        };
        assert_eq!(requested.freshness().consistency, Consistency::Linearizable);
        assert_eq!((requested.freshness().height_min, requested.height()), (0, None));
        requested.cursor = Some(PageCursor { height: 8, time_seconds: 1, after: Vec::new() });
        assert_eq!(requested.freshness().consistency, Consistency::Eventual);
        assert_eq!((requested.freshness().height_min, requested.height()), (8, Some(8)));
    }
}
