//! Paginated read of a vault's entire content at one height: its entities, then its relationships.
//!
//! All pages are read at the same height and time. Exports and vault snapshots both use this, and do their own
//! encoding.

use ledger_types::VaultRef;
use ledger_types::limits::{EXPORT_CHUNK_BYTES, PAGE_ITEMS_MAX};

use super::list::{
    EntityQuery, PAGE_ROWS_MAX, PageLimits, RelationshipQuery, entities, relationships,
};
use super::{Entity, QueryError, Relationship};
use crate::view::StateView;

/// Parameters of a content read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ContentQuery {
    /// Vault to read.
    pub vault: VaultRef,
    /// Block height at which all pages are read.
    pub height: u64,
    /// The Unix second at which expiry is checked. Expired entities are left out.
    pub time_s: u64,
    /// Continue with the relationships after the last entity.
    pub with_relationships: bool,
}

/// Pagination cursor. The next page begins after this key, or at the first item of its kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ContentCursor {
    /// A position in the list of entities.
    Entities(Option<Vec<u8>>),
    /// A position in the list of relationships.
    Relationships(Option<Vec<u8>>),
}

/// The items of a page, ordered by state key. A page has items of one kind, and may be empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ContentPage {
    /// A page of entities.
    Entities(Vec<Entity>),
    /// A page of relationships.
    Relationships(Vec<Relationship>),
}

/// Reads a page, and returns the cursor of the next one; `None` after the last page.
pub fn content(
    view: &dyn StateView,
    query: ContentQuery,
    cursor: &ContentCursor,
) -> Result<(ContentPage, Option<ContentCursor>), QueryError> {
    let ContentQuery { vault, height, time_s, with_relationships } = query;
    let at_height = Some(height);
    match cursor {
        ContentCursor::Entities(after) => {
            let all = EntityQuery { vault, prefix: "", at_height, time_s, include_expired: false };
            let page = entities(view, all, limits(after.as_deref()))?;
            let next = match page.next {
                Some(key) => Some(ContentCursor::Entities(Some(key))),
                None => with_relationships.then_some(ContentCursor::Relationships(None)),
            };
            Ok((ContentPage::Entities(page.items), next))
        }
        ContentCursor::Relationships(after) => {
            let (resource, relation, subject) = (None, None, None);
            let all = RelationshipQuery { vault, resource, relation, subject, at_height };
            let page = relationships(view, all, limits(after.as_deref()))?;
            let next = page.next.map(|key| ContentCursor::Relationships(Some(key)));
            Ok((ContentPage::Relationships(page.items), next))
        }
    }
}

fn limits(after: Option<&[u8]>) -> PageLimits<'_> {
    let (items_max, bytes_max) = (PAGE_ITEMS_MAX, EXPORT_CHUNK_BYTES);
    PageLimits { after, items_max, bytes_max, rows_max: PAGE_ROWS_MAX }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::tests_harness::{Machine, relate, set, vault};

    /// The keys and resources of each page, and whether it has entities.
    fn pages(machine: &Machine, query: ContentQuery) -> Vec<(bool, Vec<String>)> {
        let (mut pages, mut next) = (Vec::new(), Some(ContentCursor::Entities(None)));
        while let Some(cursor) = next {
            let (page, after) = content(&machine.rows, query, &cursor).unwrap();
            pages.push(match page {
                ContentPage::Entities(items) => {
                    (true, items.into_iter().map(|entity| entity.key).collect())
                }
                ContentPage::Relationships(items) => {
                    (false, items.into_iter().map(|one| one.resource).collect())
                }
            });
            next = after;
        }
        pages
    }

    #[test]
    fn content_returns_each_item_once_in_order_at_one_height() {
        let mut machine = Machine::new();
        let large = "x".repeat(EXPORT_CHUNK_BYTES / 2);
        machine.commit(&[set("a", &large), set("b", &large), set("c", "1")]);
        machine.commit(&[
            relate("doc:1", "viewer", "user:ann"),
            relate("doc:2", "viewer", "user:ann"),
        ]);
        machine.commit(&[set("d", "1"), relate("doc:3", "viewer", "user:ann")]);
        let query = ContentQuery { vault: vault(), height: 2, time_s: 0, with_relationships: true };
        let page = |has_entities, names: &[&str]| {
            (has_entities, names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>())
        };
        let entities = [page(true, &["a"]), page(true, &["b", "c"])];
        let all = [entities.as_slice(), &[page(false, &["doc:1", "doc:2"])]].concat();
        assert_eq!(pages(&machine, query), all);
        let query = ContentQuery { with_relationships: false, ..query };
        assert_eq!(pages(&machine, query), entities);
    }
}
