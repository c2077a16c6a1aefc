//! Test helpers that check that encodings are strict and stable.
//!
//! Golden vectors are kept as hex in `vectors/*.json`. Set `UPDATE_VECTORS=1` to rewrite them after adding an encoding.

#![expect(clippy::disallowed_methods, reason = "updating the vectors writes files")]

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;

use ledger_proof::encoding::DecodeError;

/// Checks that a value round-trips, and that truncated and extended encodings are rejected.
#[track_caller]
pub(crate) fn strict<T: PartialEq + Debug>(
    value: &T,
    bytes: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
) {
    assert_eq!(decode(bytes).as_ref(), Ok(value));
    for end in 0..bytes.len() {
        assert!(decode(&bytes[..end]).is_err(), "cut at {end}");
    }
    assert!(decode(&[bytes, &[0]].concat()).is_err(), "a byte is left over");
}

/// Compares every named encoding with the file `vectors/<file>.json`; both must have the same names.
pub(crate) fn check(file: &str, encodings: &[(&str, Vec<u8>)]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("vectors/{file}.json"));
    let actual: BTreeMap<String, String> =
        encodings.iter().map(|(name, bytes)| ((*name).to_owned(), hex::encode(bytes))).collect();
    assert_eq!(actual.len(), encodings.len(), "names are unique");
    if std::env::var_os("UPDATE_VECTORS").is_some() {
        let text = serde_json::to_string_pretty(&actual).unwrap() + "\n";
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
    }
    let text = std::fs::read_to_string(&path).expect("the vectors are in the tree");
    let expected: BTreeMap<String, String> = serde_json::from_str(&text).unwrap();
    assert_eq!(actual, expected, "{}", path.display());
}
