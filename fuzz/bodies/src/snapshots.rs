//! Snapshot manifests, which a leader sends before any file, and the records in the files.

use ledger_shard_core::key_values::{
    KeyValueFault, KeyValueReader, key_value_at, key_value_header,
};
use ledger_shard_core::snapshot::{FILE_BYTES_MAX, FILES_MAX, SnapshotManifest};

use crate::{DecodeOutcome, canonical};

pub(crate) fn manifest(input: &[u8]) -> DecodeOutcome {
    let outcome = canonical(input, SnapshotManifest::decode, SnapshotManifest::encode);
    if let Ok(manifest) = SnapshotManifest::decode(input) {
        assert!(manifest.bytes() <= FILE_BYTES_MAX * FILES_MAX as u64, "its length is bounded");
    }
    outcome
}

/// Fuzzes sequential reads and lookups in a snapshot's record file.
pub(crate) fn records(input: &[u8]) -> DecodeOutcome {
    let len = input.len() as u64;
    let outcome = read_records(input, len);
    for other in [len.saturating_sub(1), len + 1].into_iter().filter(|other| *other != len) {
        assert_eq!(
            read_records(input, other),
            DecodeOutcome::Rejected,
            "accepted a file with the wrong length"
        );
    }
    outcome
}

fn read_records(input: &[u8], len: u64) -> DecodeOutcome {
    let mut reader = KeyValueReader::new(input, len);
    let (mut written, mut at) = (Vec::new(), 0);
    loop {
        match reader.next_key_value() {
            Ok(Some((key, value))) => {
                let place = key_value_at(input, at).expect("a record that was read can be found");
                assert_eq!(&input[place.key_at..place.value_at], key);
                assert_eq!(&input[place.value_at..place.end], value);
                at = place.end;
                written.extend(key_value_header(key.len(), value.len()));
                written.extend([key, value].concat());
            }
            Ok(None) => {
                assert_eq!(written, input, "accepted a non-canonical record encoding");
                return DecodeOutcome::Accepted;
            }
            Err(KeyValueFault::Framing) => return DecodeOutcome::Rejected,
            Err(KeyValueFault::Io(error)) => panic!("bytes in memory can be read: {error}"),
        }
    }
}
