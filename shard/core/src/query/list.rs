//! Ordered, paginated lists of entities, relationships and distinct resources, with all pages at one height.
//!
//! A page ends early only at one of its limits. Listing resources seeks past a resource with many relationships instead
//! of reading them all.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use ledger_proof::{ReadFault, Record};
use ledger_types::{StateKey, VaultRef};

use super::{
    Entity, QueryError, Relationship, Values, Version, from_history, from_latest, read_height,
    vault_row,
};
use crate::rows::{
    history_key, history_key_after, history_key_from, latest_key, prefix_end, split_history_key,
};
use crate::view::{Family, StateView, try_scan};

/// Initial chunk size of a historical list, in keys: one bucket of the state tree plus the key that ends it.
const CHUNK_KEYS_MIN: usize = 17;
/// Maximum chunk size of a list, in keys.
const CHUNK_KEYS_MAX: usize = 1024;
/// Number of irrelevant history rows of one key that are read before seeking past the rest.
const IDLE_ROWS_MAX: usize = 8;
/// Approximate limit of rows read for one page: a fifth of a second's work. A page that ends there has a cursor.
pub const PAGE_ROWS_MAX: usize = 200_000;
/// Bytes counted for an item in addition to its strings and value.
const ITEM_BYTES: usize = 32;

/// The start and the limits of a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageLimits<'a> {
    /// Cursor of the previous page; `None` for the first page.
    pub after: Option<&'a [u8]>,
    /// Maximum number of items; at least 1.
    pub items_max: usize,
    /// Page size limit in bytes; the first item is always included.
    pub bytes_max: usize,
    /// Limit on the rows scanned for one page, even if no item is found. May be exceeded by the few thousand rows that
    /// are read together.
    pub rows_max: usize,
}

/// Parameters of a query that lists entities.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntityQuery<'a> {
    /// Vault whose entities are listed.
    pub vault: VaultRef,
    /// Prefix of the keys; may be empty.
    pub prefix: &'a str,
    /// The height of the list; `None` for the tip. Later pages name the first page's height.
    pub at_height: Option<u64>,
    /// The Unix second at which expiry is checked.
    pub time_s: u64,
    /// Include expired entities that are still in the state.
    pub include_expired: bool,
}

/// A list of relationships; a field that is `None` matches anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RelationshipQuery<'a> {
    /// Vault whose relationships are listed.
    pub vault: VaultRef,
    /// The object that access is granted to.
    pub resource: Option<&'a str>,
    /// The kind of access.
    pub relation: Option<&'a str>,
    /// Subject that is granted access.
    pub subject: Option<&'a str>,
    /// The height of the list; `None` for the tip. Later pages name the first page's height.
    pub at_height: Option<u64>,
}

/// One page of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page<T> {
    /// The height that was read.
    pub height: u64,
    /// The items, ordered by state key.
    pub items: Vec<T>,
    /// Cursor for the next page; `None` if there are no more items.
    pub next: Option<Vec<u8>>,
}

/// A page of entities, ordered by key. At the tip only the limits on items and bytes apply: the skipped rows have
/// expired and will soon be removed.
pub fn entities(
    view: &dyn StateView,
    query: EntityQuery<'_>,
    limits: PageLimits<'_>,
) -> Result<Page<Entity>, QueryError> {
    let EntityQuery { vault, prefix, at_height, time_s, include_expired } = query;
    let row = vault_row(view, vault)?;
    let height = read_height(&row, at_height)?;
    let mut values = Values::new(view, vault);
    let mut page = PageBuilder::new(height, limits);
    let prefix = StateKey::entity_prefix(prefix);
    let is_tip = height == row.height;
    let rows_max = if is_tip { usize::MAX } else { limits.rows_max };
    let list = List::new(view, vault, &prefix, height, is_tip).with_rows(rows_max);
    let cut_at = list.visit(limits.after, &mut |key, record, value| {
        if record.is_expired(time_s) && !include_expired {
            return Ok(ControlFlow::Continue(()));
        }
        if page.is_full() {
            return Ok(page.end());
        }
        let version = Version { record: *record, value: value.map(<[u8]>::to_vec) };
        let entity = values.entity(key, version)?;
        let bytes = key.len() + entity.value.len();
        Ok(page.offer(key, entity, bytes))
    })?;
    Ok(page.finish(cut_at))
}

/// A page of relationships, ordered by state key: by resource, or by subject if only the subject narrows the list.
pub fn relationships(
    view: &dyn StateView,
    query: RelationshipQuery<'_>,
    limits: PageLimits<'_>,
) -> Result<Page<Relationship>, QueryError> {
    let RelationshipQuery { vault, resource, relation, subject, at_height } = query;
    let row = vault_row(view, vault)?;
    let height = read_height(&row, at_height)?;
    let prefix = match (resource, relation, subject) {
        (Some(resource), None, Some(subject)) => StateKey::subject_prefix(subject, Some(resource)),
        (Some(resource), _, _) => StateKey::resource_prefix(resource, relation),
        (None, _, Some(subject)) => StateKey::subject_prefix(subject, None),
        (None, _, None) => StateKey::all_by_resource(),
    };
    let mut page = PageBuilder::new(height, limits);
    let list = List::new(view, vault, &prefix, height, height == row.height);
    let list = list.with_rows(limits.rows_max);
    let cut_at = list.visit(limits.after, &mut |key, record, _| {
        let parts = StateKey::as_relationship(key)
            .ok_or(ReadFault::Corrupt { what: "malformed relationship state key" })?;
        let wanted = [(resource, parts.0), (relation, parts.1), (subject, parts.2)];
        if wanted.iter().any(|(wanted, part)| wanted.is_some_and(|wanted| wanted != *part)) {
            return Ok(ControlFlow::Continue(()));
        }
        if page.is_full() {
            return Ok(page.end());
        }
        let relationship = Relationship {
            resource: parts.0.to_owned(),
            relation: parts.1.to_owned(),
            subject: parts.2.to_owned(),
            created_height: record.created_height,
        };
        Ok(page.offer(key, relationship, key.len()))
    })?;
    Ok(page.finish(cut_at))
}

/// Collects items until a limit is reached, then checks whether there is one more.
struct PageBuilder<T> {
    height: u64,
    items: Vec<T>,
    items_max: usize,
    bytes_left: usize,
    last_key: Vec<u8>,
    has_more: bool,
}

impl<T> PageBuilder<T> {
    fn new(height: u64, limits: PageLimits<'_>) -> PageBuilder<T> {
        let PageLimits { items_max, bytes_max, .. } = limits;
        assert!(items_max > 0, "the page size must be at least 1");
        let (items, last_key) = (Vec::new(), Vec::new());
        let bytes_left = bytes_max;
        PageBuilder { height, items, items_max, bytes_left, last_key, has_more: false }
    }

    fn is_full(&self) -> bool {
        self.items.len() == self.items_max
    }

    fn end(&mut self) -> ControlFlow<()> {
        self.has_more = true;
        ControlFlow::Break(())
    }

    /// Adds an item; its key becomes the next page's cursor if it is the last one.
    fn offer(&mut self, key: &[u8], item: T, bytes: usize) -> ControlFlow<()> {
        assert!(!self.is_full(), "the page is already full");
        let bytes = bytes + ITEM_BYTES;
        if bytes > self.bytes_left && !self.items.is_empty() {
            return self.end();
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.items.push(item);
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        ControlFlow::Continue(())
    }

    /// The key of the last item.
    fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// The page; `cut_at` is the last key that was read, if the row limit was reached.
    fn finish(self, cut_at: Option<Vec<u8>>) -> Page<T> {
        let next = cut_at.or_else(|| self.has_more.then_some(self.last_key));
        Page { height: self.height, items: self.items, next }
    }
}

type Visitor<'a> =
    dyn FnMut(&[u8], &Record, Option<&[u8]>) -> Result<ControlFlow<()>, ReadFault> + 'a;

/// The keys with a prefix that are visible at a height.
pub(super) struct List<'a> {
    view: &'a dyn StateView,
    vault: VaultRef,
    /// Key prefix; empty for all keys.
    prefix: &'a [u8],
    height: u64,
    /// The height is the tip, so only current rows matter.
    is_tip: bool,
    /// Rows that may still be read.
    rows_left: Cell<usize>,
}

impl<'a> List<'a> {
    /// Creates a list at a height, without a row limit; `is_tip` is true if the height is the tip.
    pub(super) fn new(
        view: &'a dyn StateView,
        vault: VaultRef,
        prefix: &'a [u8],
        height: u64,
        is_tip: bool,
    ) -> List<'a> {
        List { view, vault, prefix, height, is_tip, rows_left: Cell::new(usize::MAX) }
    }

    /// The same list with a limit on the rows read by all its visits together.
    pub(super) fn with_rows(self, rows_max: usize) -> List<'a> {
        List { rows_left: Cell::new(rows_max), ..self }
    }

    fn count_row(&self) {
        self.rows_left.set(self.rows_left.get().saturating_sub(1));
    }

    fn is_spent(&self) -> bool {
        self.rows_left.get() == 0
    }

    /// Visits keys after the cursor in order, each with its record and, if already read, its value. Returns like
    /// [`List::visit_from`].
    fn visit(
        &self,
        after: Option<&[u8]>,
        visitor: &mut Visitor<'_>,
    ) -> Result<Option<Vec<u8>>, ReadFault> {
        match after {
            // A cursor before the prefix would return keys outside the list.
            Some(after) if after >= self.prefix => {
                self.visit_from(&[after, &[0]].concat(), visitor)
            }
            _ => self.visit_from(self.prefix, visitor),
        }
    }

    /// Visits keys at or after `from`, which is not before the prefix. Returns the last key that was read if the row
    /// limit was reached before the end and before the visitor stopped.
    pub(super) fn visit_from(
        &self,
        from: &[u8],
        visitor: &mut Visitor<'_>,
    ) -> Result<Option<Vec<u8>>, ReadFault> {
        if self.is_tip {
            return self.visit_latest(from, visitor);
        }
        let (mut from, mut keys_max) = (from.to_vec(), CHUNK_KEYS_MIN);
        while let Some(mut last) = self.visit_chunk(&from, keys_max, visitor)? {
            if self.is_spent() {
                return Ok(Some(last));
            }
            last.push(0);
            from = last;
            keys_max = CHUNK_KEYS_MAX.min(keys_max * 4);
        }
        Ok(None)
    }

    fn latest_end(&self) -> Vec<u8> {
        prefix_end(&latest_key(self.vault, self.prefix))
    }

    fn visit_latest(
        &self,
        from: &[u8],
        visitor: &mut Visitor<'_>,
    ) -> Result<Option<Vec<u8>>, ReadFault> {
        let (first, end) = (latest_key(self.vault, from), self.latest_end());
        let mut last = None;
        try_scan(self.view, Family::Latest, &first, &end, |key, row| {
            let key = &key[VaultRef::LEN..];
            self.count_row();
            let (record, value) = from_latest(row)?;
            let goes_on = visitor(key, &record, Some(value))?.is_continue();
            if goes_on && self.is_spent() {
                last = Some(key.to_vec());
            }
            Ok(goes_on && last.is_none())
        })?;
        Ok(last)
    }

    /// Reads up to `keys_max` current and as many superseded keys, starting at `from`, and visits those up to the last
    /// key that both cover. Returns that key, or `None` at the end or if the visitor stops.
    fn visit_chunk(
        &self,
        from: &[u8],
        keys_max: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<Option<Vec<u8>>, ReadFault> {
        let mut found = BTreeMap::new();
        let latest_bound = self.collect_latest(from, keys_max, &mut found)?;
        let last = latest_bound.as_deref();
        let history_bound = self.collect_history(from, last, keys_max, &mut found)?;
        let bound = history_bound.or(latest_bound);
        for (key, version) in &found {
            if bound.as_ref().is_some_and(|bound| key > bound) {
                break;
            }
            let value = version.value.as_deref();
            if visitor(key, &version.record, value)?.is_break() {
                return Ok(None);
            }
        }
        Ok(bound)
    }

    /// Collects current keys whose record existed at the height. Returns the last key read, if there may be more.
    fn collect_latest(
        &self,
        from: &[u8],
        keys_max: usize,
        found: &mut BTreeMap<Vec<u8>, Version>,
    ) -> Result<Option<Vec<u8>>, ReadFault> {
        let (first, end) = (latest_key(self.vault, from), self.latest_end());
        let (mut seen, mut bound) = (0, None);
        try_scan(self.view, Family::Latest, &first, &end, |key, row| {
            let key = &key[VaultRef::LEN..];
            self.count_row();
            let (record, value) = from_latest(row)?;
            if record.modified_height <= self.height {
                found.insert(key.to_vec(), Version { record, value: Some(value.to_vec()) });
            }
            seen += 1;
            if seen == keys_max {
                bound = Some(key.to_vec());
            }
            Ok(bound.is_none())
        })?;
        Ok(bound)
    }

    /// Collects, up to the key `last`, superseded records that were visible at the height. Returns the last key read,
    /// if it stopped before `last`.
    fn collect_history(
        &self,
        from: &[u8],
        last: Option<&[u8]>,
        keys_max: usize,
        found: &mut BTreeMap<Vec<u8>, Version>,
    ) -> Result<Option<Vec<u8>>, ReadFault> {
        let mut first = history_key_from(self.vault, from);
        let end = match last {
            Some(last) => history_key_after(self.vault, last),
            None => prefix_end(&history_key_from(self.vault, self.prefix)),
        };
        let mut keys = HistoryKeys { seen: 0, keys_max, current: Vec::new(), idle_rows: 0 };
        loop {
            let mut next = HistoryStep::End;
            try_scan(self.view, Family::History, &first, &end, |row_key, row| {
                self.count_row();
                next = self.history_row(row_key, row, &mut keys, found)?;
                Ok(matches!(next, HistoryStep::Row))
            })?;
            match next {
                HistoryStep::Row | HistoryStep::End => return Ok(None),
                HistoryStep::Full => return Ok(Some(keys.current)),
                HistoryStep::From(skipped_to) => first = skipped_to,
            }
        }
    }

    /// Processes a history row and returns where to continue.
    fn history_row(
        &self,
        row_key: &[u8],
        row: &[u8],
        keys: &mut HistoryKeys,
        found: &mut BTreeMap<Vec<u8>, Version>,
    ) -> Result<HistoryStep, ReadFault> {
        let (key, superseded, _) = split_history_key(row_key)
            .ok_or(ReadFault::Corrupt { what: "malformed history key" })?;
        if key != keys.current {
            if keys.seen == keys.keys_max {
                return Ok(HistoryStep::Full);
            }
            keys.seen += 1;
            keys.current = key;
            keys.idle_rows = 0;
        }
        // Versions of a key do not overlap, so at most one of its rows spans the height.
        let record = from_history(row)?;
        if record.modified_height <= self.height && self.height < superseded {
            found.insert(keys.current.clone(), Version { record, value: None });
        }
        keys.idle_rows += 1;
        Ok(match keys.idle_rows > IDLE_ROWS_MAX {
            false => HistoryStep::Row,
            // A key may have been superseded any number of times.
            true if superseded <= self.height => {
                HistoryStep::From(history_key(self.vault, &keys.current, self.height + 1, 0))
            }
            true => HistoryStep::From(history_key_after(self.vault, &keys.current)),
        })
    }
}

/// Progress of a history scan.
struct HistoryKeys {
    seen: usize,
    keys_max: usize,
    current: Vec<u8>,
    /// Unused rows of the current key so far.
    idle_rows: usize,
}

/// Resume position of a history scan.
enum HistoryStep {
    /// Continue at the next row.
    Row,
    /// Seek to this key and continue.
    From(Vec<u8>),
    /// Stop: the maximum number of keys was read.
    Full,
    /// Stop: there are no more rows.
    End,
}

/// Relationships of one resource that are skipped one by one; then the list seeks past the rest. A seek costs about as
/// much as reading this many rows.
const ROWS_PASSED_MAX: usize = 16;
/// A byte that sorts after the state key separator. Appended to a resource, it gives a key after all of that resource's
/// relationships and before the next resource.
const BEHIND_SEPARATOR: u8 = 0x01;

/// Parameters of a query that lists resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResourceQuery<'a> {
    /// Vault whose resources are listed.
    pub vault: VaultRef,
    /// The part of the resources before the first colon; contains no colon itself.
    pub resource_type: &'a str,
    /// The height of the list; `None` for the tip. Later pages name the first page's height.
    pub at_height: Option<u64>,
}

/// A page of the resources of a type that have a relationship, in byte order.
pub fn resources(
    view: &dyn StateView,
    query: ResourceQuery<'_>,
    limits: PageLimits<'_>,
) -> Result<Page<String>, QueryError> {
    let ResourceQuery { vault, resource_type, at_height } = query;
    let row = vault_row(view, vault)?;
    let height = read_height(&row, at_height)?;
    let prefix = StateKey::resource_type_prefix(resource_type);
    let list = List::new(view, vault, &prefix, height, height == row.height);
    let list = list.with_rows(limits.rows_max);
    let mut page = PageBuilder::new(height, limits);
    let mut from = match limits.after {
        Some(last) if last.starts_with(&prefix) => key_after_resource(last),
        _ => prefix.clone(),
    };
    loop {
        match collect(&list, &from, &mut page)? {
            Step::Behind(next) => from = next,
            Step::Spent(last) => return Ok(page.finish(Some(last))),
            Step::End => return Ok(page.finish(None)),
        }
    }
}

/// The result of one step through the list.
enum Step {
    /// Continue after a resource with many relationships, at this key.
    Behind(Vec<u8>),
    /// The row limit was reached; the list continues after this key.
    Spent(Vec<u8>),
    /// The page is full, or there are no more resources.
    End,
}

/// Returns the cursor for the next page, given the last key read. If that key's resource is on the page, the cursor
/// skips the whole resource. Otherwise it resumes within the resource, whose later relationships may still be visible.
fn cursor(last: Vec<u8>, page: &PageBuilder<String>) -> Vec<u8> {
    match StateKey::as_relationship(&last) {
        Some((resource, ..)) if last[..1 + resource.len()] == *page.last_key() => {
            page.last_key().to_vec()
        }
        _ => last,
    }
}

/// The key where the next resource starts; for a relationship's key, where the next relationship starts.
fn key_after_resource(resource_key: &[u8]) -> Vec<u8> {
    [resource_key, &[BEHIND_SEPARATOR]].concat()
}

/// Adds resources, starting at `from`.
fn collect(
    list: &List<'_>,
    from: &[u8],
    page: &mut PageBuilder<String>,
) -> Result<Step, ReadFault> {
    let (mut current, mut passed, mut next) = (Vec::new(), 0, None);
    let spent = list.visit_from(from, &mut |key, _, _| {
        let (resource, ..) = StateKey::as_relationship(key)
            .ok_or(ReadFault::Corrupt { what: "malformed relationship state key" })?;
        let resource_key = &key[..1 + resource.len()];
        if resource_key == current {
            passed += 1;
            if passed < ROWS_PASSED_MAX {
                return Ok(ControlFlow::Continue(()));
            }
            next = Some(key_after_resource(&current));
            return Ok(ControlFlow::Break(()));
        }
        if page.is_full() {
            return Ok(page.end());
        }
        (current, passed) = (resource_key.to_vec(), 0);
        Ok(page.offer(resource_key, resource.to_owned(), resource_key.len()))
    })?;
    Ok(match (spent, next) {
        (Some(last), _) => Step::Spent(cursor(last, page)),
        (None, Some(next)) => Step::Behind(next),
        (None, None) => Step::End,
    })
}
