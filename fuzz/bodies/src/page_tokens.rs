//! Page tokens, which clients send back.

use ledger_types::ClusterId;
use ledger_types::limits::PAGE_TOKEN_BYTES_MAX;

use crate::{DecodeOutcome, edge};

const CLUSTER: ClusterId = ClusterId([1; 16]);

/// Fuzzes the decoding of a page token, as bytes and as text.
pub(crate) fn page_token(input: &[u8]) -> DecodeOutcome {
    match edge::open(CLUSTER, input) {
        Some(sealed) => {
            assert!(input.len() <= PAGE_TOKEN_BYTES_MAX, "tokens are bounded");
            assert_eq!(sealed, input, "page token encoding is not canonical");
            DecodeOutcome::Accepted
        }
        None => DecodeOutcome::Rejected,
    }
}
