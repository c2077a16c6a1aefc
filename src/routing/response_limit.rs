//! The client's response size limit, and the page size that follows from it.
//!
//! A gRPC client fails on an oversized message without a useful error, so the node shortens the page or rejects the
//! request itself.

use ledger_types::limits::{PAGE_BYTES_MAX, RESPONSE_BYTES_DEFAULT, RESPONSE_BYTES_MAX};
use prost::Message;
use tonic::metadata::MetadataMap;

use crate::error::{Failure, RESPONSE_BYTES_HEADER};

/// Overhead of a page beyond its items: a token, a signed checkpoint with paths, and the lengths of 10,000 items.
const PAGE_FRAME_BYTES: usize = 128 * 1024;

/// The maximum response size that a client accepts, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ResponseLimit(pub(super) usize);

impl ResponseLimit {
    /// Reads the limit from the request metadata. Every client accepts the default, so a smaller value is raised to it.
    pub(crate) fn from_metadata(metadata: &MetadataMap) -> Result<ResponseLimit, Failure> {
        let Some(value) = metadata.get(RESPONSE_BYTES_HEADER) else {
            return Ok(ResponseLimit(RESPONSE_BYTES_DEFAULT));
        };
        let named = value.to_str().ok().and_then(|text| text.parse::<usize>().ok());
        let named = named.ok_or_else(|| {
            Failure::field(
                RESPONSE_BYTES_HEADER,
                "x-ledger-answer-bytes-max must be a number of bytes",
            )
        })?;
        Ok(ResponseLimit(named.clamp(RESPONSE_BYTES_DEFAULT, RESPONSE_BYTES_MAX)))
    }

    /// Maximum page size for this client: its response size limit minus the page overhead.
    pub(crate) fn page_bytes(self) -> usize {
        (self.0 - PAGE_FRAME_BYTES).min(PAGE_BYTES_MAX)
    }
}

/// How many leading items fit into a page of this size; the first one always does.
pub(crate) fn fitting_items<M: Message>(items: &[M], page_bytes: usize) -> usize {
    /// Tag and length of an item.
    const FRAME_BYTES: usize = 5;
    let mut bytes = 0;
    let fits = |item: &&M| {
        bytes += item.encoded_len() + FRAME_BYTES;
        bytes <= page_bytes
    };
    items.iter().take_while(fits).count().max(items.len().min(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_limit_can_only_be_raised() {
        let taken = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(RESPONSE_BYTES_HEADER, text.parse().expect("plain text"));
            ResponseLimit::from_metadata(&metadata).map(|limit| limit.0)
        };
        assert_eq!(taken("1").unwrap(), RESPONSE_BYTES_DEFAULT);
        assert_eq!(taken("5000000").unwrap(), 5_000_000);
        assert_eq!(taken("99999999999").unwrap(), RESPONSE_BYTES_MAX);
        assert!(matches!(taken("much"), Err(Failure::Field { .. })));
        assert_eq!(
            ResponseLimit::from_metadata(&MetadataMap::new()).unwrap().0,
            RESPONSE_BYTES_DEFAULT
        );
    }

    #[test]
    fn page_fits_limit_and_has_at_least_one_item() {
        let items = ["a".repeat(95), "b".repeat(90), "c".repeat(90)];
        assert_eq!(fitting_items(&items, 1000), 3);
        assert_eq!(fitting_items(&items, 210), 2);
        assert_eq!(fitting_items(&items, 10), 1);
        assert_eq!(fitting_items::<String>(&[], 10), 0);
    }
}
