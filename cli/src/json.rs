//! Field types that the JSON output of several commands shares.
//!
//! Each command serializes a struct of its own. Namespace, vault and replica IDs are strings, because JavaScript and
//! `jq` round integers above 2^53. Heights, counts, and node and shard numbers are numbers. Times are
//! [`Timestamp`](crate::time::Timestamp)s.

use serde::{Serialize, Serializer};

/// A 64-bit ID, serialized as a decimal string.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Id(pub(crate) u64);

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// An entity's value. Flattened into its parent, it becomes either `value` or `value_hex`.
#[derive(Debug, Serialize)]
pub(crate) enum EntityValue {
    #[serde(rename = "value")]
    Text(String),
    #[serde(rename = "value_hex")]
    Hex(String),
}

impl EntityValue {
    pub(crate) fn from_bytes(value: &[u8]) -> EntityValue {
        match std::str::from_utf8(value) {
            Ok(text) => EntityValue::Text(text.to_owned()),
            Err(_) => EntityValue::Hex(hex::encode(value)),
        }
    }
}

/// The parts of a relationship.
#[derive(Debug, Serialize)]
pub(crate) struct RelationshipFields<'a> {
    pub(crate) resource: &'a str,
    pub(crate) relation: &'a str,
    pub(crate) subject: &'a str,
}

/// Serializes a value on one line.
pub(crate) fn compact(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("output types have only string keys")
}

/// Serializes a value with indentation.
pub(crate) fn pretty(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("output types have only string keys")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_a_string_and_value_is_one_field() {
        #[derive(Serialize)]
        struct Item {
            id: Id,
            #[serde(flatten)]
            value: Option<EntityValue>,
        }
        let item = |value: Option<&[u8]>| {
            compact(&Item { id: Id((1 << 53) + 1), value: value.map(EntityValue::from_bytes) })
        };
        assert_eq!(item(None), r#"{"id":"9007199254740993"}"#);
        assert_eq!(item(Some(b"a")), r#"{"id":"9007199254740993","value":"a"}"#);
        assert_eq!(item(Some(b"\xff")), r#"{"id":"9007199254740993","value_hex":"ff"}"#);
    }
}
