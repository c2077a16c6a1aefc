//! The query whose result a proof authenticates.
//!
//! A result is meaningless without its query: any empty list has a valid proof, so only the query identifies whose
//! access it denies. A [`Query`] holds the inputs of the verification, and its text is decoded from those bytes. A
//! saved proof may contain any prefix, including one that no client would request.

use std::fmt;

use ledger_types::StateKey;

use crate::display::{self, quoted};

/// The query behind a verified result. `Display` gives a human-readable form that is safe to print.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query {
    /// A read of these keys. An empty list queries only the block header.
    Keys(Vec<StateKey>),
    /// All state keys that start with this prefix, tag included.
    List(Vec<u8>),
    /// One transaction.
    Transaction {
        /// Height of the transaction's block.
        height: u64,
        /// Index of the transaction in its block, from 0.
        index: u32,
    },
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Query::Keys(keys) if keys.is_empty() => f.write_str("block header only"),
            Query::Keys(keys) => {
                let keys: Vec<_> = keys.iter().map(|key| display::key(key.as_bytes())).collect();
                write!(f, "lookup of {}", keys.join(", "))
            }
            Query::List(prefix) => match list_text(prefix) {
                Some(text) => f.write_str(&text),
                None => write!(f, "state keys starting with {}", quoted(prefix)),
            },
            Query::Transaction { height, index } => {
                write!(f, "transaction {index} of block {height}")
            }
        }
    }
}

/// Describes a prefix by the fields that it fixes; `None` if it selects neither entities nor relationships.
fn list_text(prefix: &[u8]) -> Option<String> {
    let (kind, fields, rest) = StateKey::layout(prefix)?;
    let parts: Vec<&[u8]> = rest.split(|byte| *byte == 0).collect();
    if parts.len() > fields.len() {
        return None;
    }
    // Each field ends with a NUL, so the last part is an incomplete field: a prefix.
    let (start, whole) = parts.split_last()?;
    let mut conditions: Vec<String> =
        fields.iter().zip(whole).map(|(field, part)| format!("{field} {}", quoted(part))).collect();
    let field = fields[whole.len()];
    match start.strip_suffix(b":") {
        Some(name) if field == "resource" && !name.contains(&b':') => {
            conditions.push(format!("resource type {}", quoted(name)));
        }
        _ if start.is_empty() => {}
        _ => conditions.push(format!("{field} starting with {}", quoted(start))),
    }
    Some(match conditions.is_empty() {
        true => kind.to_owned(),
        false => format!("{kind} with {}", conditions.join(" and ")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(prefix: &[u8]) -> String {
        Query::List(prefix.to_vec()).to_string()
    }

    #[test]
    fn list_query_names_each_selector() {
        let cases = [
            (StateKey::entity_prefix(""), "entities"),
            (StateKey::entity_prefix("a:"), r#"entities with key starting with "a:""#),
            (StateKey::all_by_resource(), "relationships"),
            (StateKey::resource_type_prefix("doc"), r#"relationships with resource type "doc""#),
            (StateKey::resource_prefix("doc:", None), r#"relationships with resource "doc:""#),
            (
                StateKey::resource_prefix("doc:1", Some("owner")),
                r#"relationships with resource "doc:1" and relation "owner""#,
            ),
            (
                StateKey::subject_prefix("user:a", Some("doc:1")),
                r#"relationships with subject "user:a" and resource "doc:1""#,
            ),
        ];
        for (prefix, text) in cases {
            assert_eq!(list(&prefix), text);
        }
    }

    #[test]
    fn list_query_exposes_crafted_prefixes() {
        let cases: [(&[u8], &str); 6] = [
            (b"\x02doc:1:", r#"relationships with resource starting with "doc:1:""#),
            (b"\x02d\0z", r#"relationships with resource "d" and relation starting with "z""#),
            (b"\x02d\0\0", r#"relationships with resource "d" and relation """#),
            (b"\x02d\0r\0u\0", r#"state keys starting with "\u{2}d\u{0}r\u{0}u\u{0}""#),
            (b"\x01a\0", r#"state keys starting with "\u{1}a\u{0}""#),
            (b"\x09", r#"state keys starting with "\u{9}""#),
        ];
        for (prefix, text) in cases {
            assert_eq!(list(prefix), text);
        }
    }

    #[test]
    fn list_query_differs_for_every_short_prefix() {
        let mut prefixes = vec![vec![0], vec![1], vec![2], vec![3]];
        let mut start = 0;
        for _ in 0..5 {
            let end = prefixes.len();
            for index in start..end {
                for byte in *b"\0a:\"\xff" {
                    prefixes.push([&prefixes[index][..], &[byte]].concat());
                }
            }
            start = end;
        }
        let texts: std::collections::BTreeSet<_> = prefixes.iter().map(|one| list(one)).collect();
        // The list of all relationships is the same by resource and by subject.
        assert_eq!(texts.len(), prefixes.len() - 1);
    }
}
