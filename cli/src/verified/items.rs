//! Output of a verified list, for `list` and `verify`: one line per item, then a summary.

use ledger_proof::display::quoted;
use ledger_proof::{Query, VerifiedBlock, VerifiedItem, VerifiedItems};
use serde::Serialize;

use super::{Context, KeyFields, Provenance, key_name, name_cell};
use crate::json::EntityValue;
use crate::output::{self, Format};
use crate::time::Timestamp;

/// Client-side transformation of the verified list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum View<'a> {
    /// All items, so `--limit` also limits how many are fetched.
    All,
    /// The relationships with this relation.
    Relation(&'a str),
    /// The distinct resources of the relationships.
    Resources,
}

/// The last line of a verified list.
pub(crate) struct Summary<'a> {
    pub(crate) query: &'a Query,
    pub(crate) view: View<'a>,
    /// Number of items printed.
    pub(crate) count: usize,
    /// False if `--limit` truncated the list.
    pub(crate) is_complete: bool,
}

impl Summary<'_> {
    pub(crate) fn show(&self, format: Format, block: &VerifiedBlock, context: &Context) {
        let Summary { query, view, count, is_complete } = *self;
        let query = match view {
            View::All => query.to_string(),
            View::Relation(relation) => {
                format!("{query} (filtered on the client by relation {})", quoted(relation))
            }
            View::Resources => format!("resources of the {query}"),
        };
        let provenance = context.provenance(&query, block);
        let json = SummaryLine { provenance, items: count, complete: is_complete };
        let extent = match is_complete {
            true => format!("all {count} {query}"),
            false => format!("only the first {count} (--limit) {query}"),
        };
        output::line(format, &[context.summary(&extent, block)], &json);
    }
}

/// Shows the list of a saved proof, which is always complete and unfiltered.
pub(crate) fn show_saved(format: Format, list: &VerifiedItems, context: &Context) {
    list.items.iter().for_each(|item| show_item(format, item));
    let (query, count) = (&list.query(), list.items.len());
    Summary { query, view: View::All, count, is_complete: true }.show(format, &list.block, context);
}

#[derive(Serialize)]
struct SummaryLine {
    #[serde(flatten)]
    provenance: Provenance,
    items: usize,
    complete: bool,
}

#[derive(Serialize)]
struct ItemLine<'a> {
    #[serde(flatten)]
    key: KeyFields<'a>,
    #[serde(flatten)]
    value: EntityValue,
    version: u64,
    expires_at: Option<Timestamp>,
}

/// Prints one item of a list.
pub(crate) fn show_item(format: Format, item: &VerifiedItem) {
    let json = ItemLine {
        key: KeyFields::from_key(&item.key),
        value: EntityValue::from_bytes(&item.value),
        version: item.record.modified_height,
        expires_at: Timestamp::of_expiry(item.record.expires_at),
    };
    let mut cells = vec![name_cell(&key_name(&item.key))];
    if !item.value.is_empty() {
        cells.push(output::value_text(&item.value).into_owned());
    }
    output::line(format, &cells, &json);
}
