//! The node's own page tokens, compiled from the node's source file. That file needs nothing of the node except its
//! error type, which [`crate::error`] supplies.

use ledger_types::ClusterId;

#[path = "../../../src/api/reads/page_token.rs"]
mod page_token;

use page_token::{PageTokens, Query};

pub(crate) fn open(tokens_of: ClusterId, token: &[u8]) -> Option<Vec<u8>> {
    let tokens = PageTokens::new(tokens_of);
    let text = std::str::from_utf8(token).ok();
    let by_text = text.map(|text| tokens.open(&query(), text));
    let by_bytes = tokens.open_bytes(&query(), token);
    if let Some(Ok(cursor)) = by_text {
        let sealed = tokens.seal(&query(), &cursor);
        assert_eq!(sealed.as_bytes(), token, "page token encoding is not canonical");
    }
    let cursor = by_bytes.ok()?;
    Some(tokens.seal_bytes(&query(), &cursor))
}

fn query() -> Query {
    Query::new("ListEntities").number(1).text("prefix").option(None)
}
