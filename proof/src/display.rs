//! Text forms of keys, operations and times, shared by all verifiers.
//!
//! An attacker who builds a proof chooses its keys, so the forms are unambiguous: two different keys never look the
//! same. Strings are quoted, and everything but printable ASCII is escaped, which also exposes homoglyphs. The forms
//! are specified in `docs/specs/crypto.md`, and the Python verifier prints the same.

use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use ledger_types::{Operation, StateKey};

use crate::transaction::AppliedOperation;

/// The last second of the year 9999, where RFC 3339 ends.
const RFC3339_SECONDS_MAX: u64 = 253_402_300_799;

/// Formats Unix seconds as RFC 3339 in UTC, such as `2026-03-01T12:00:00Z`; after the year 9999 as `Unix time N`.
pub fn rfc3339(unix_seconds: u64) -> String {
    if unix_seconds > RFC3339_SECONDS_MAX {
        return format!("Unix time {unix_seconds}");
    }
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(unix_seconds)).to_string()
}

/// The string in double quotes. `"` and `\` get a backslash, other characters outside printable ASCII become `\u{e4}`,
/// and bytes that are not UTF-8 become `\xff`.
pub fn quoted(text: impl AsRef<[u8]>) -> String {
    format!("\"{}\"", escaped(text.as_ref(), None))
}

/// A state key with its kind: `entity "config"` or `relationship "doc:1#viewer@user:ann"`.
pub fn key(bytes: &[u8]) -> String {
    match (StateKey::as_entity(bytes), StateKey::as_relationship(bytes)) {
        (Some(key), _) => entity(key),
        (None, Some((resource, relation, subject))) => relationship(resource, relation, subject),
        (None, None) => format!("state key {}", quoted(bytes)),
    }
}

/// An operation and its outcome. Values are shown by length, since they may be long.
pub fn operation(applied: &AppliedOperation) -> String {
    let AppliedOperation::State { operation, outcome } = applied else {
        return "recovery".to_owned();
    };
    let action = match operation {
        Operation::SetEntity { key, value, .. } => {
            format!("set {} ({} bytes)", entity(key), value.len())
        }
        Operation::DeleteEntity { key } => format!("delete {}", entity(key)),
        Operation::ExpireEntity { key, .. } => format!("expire {}", entity(key)),
        Operation::CreateRelationship { resource, relation, subject } => {
            format!("create {}", relationship(resource, relation, subject))
        }
        Operation::DeleteRelationship { resource, relation, subject } => {
            format!("delete {}", relationship(resource, relation, subject))
        }
    };
    format!("{action}: {}", outcome.name())
}

fn entity(key: &str) -> String {
    format!("entity {}", quoted(key))
}

/// The resource ends at the first `#` and the relation at the next `@`, so these are escaped inside them.
fn relationship(resource: &str, relation: &str, subject: &str) -> String {
    let resource = escaped(resource.as_bytes(), Some('#'));
    let relation = escaped(relation.as_bytes(), Some('@'));
    let subject = escaped(subject.as_bytes(), None);
    format!("relationship \"{resource}#{relation}@{subject}\"")
}

fn escaped(bytes: &[u8], separator: Option<char>) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' => text.extend(['\\', character]),
                ' '..='~' if Some(character) != separator => text.push(character),
                _ => text.extend(character.escape_unicode()),
            }
        }
        for byte in chunk.invalid() {
            write!(text, "\\x{byte:02x}").expect("writing to a string does not fail");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use ledger_types::Outcome;

    use super::*;

    #[test]
    fn rfc3339_formats_every_timestamp() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(1_772_366_400), "2026-03-01T12:00:00Z");
        assert_eq!(rfc3339(RFC3339_SECONDS_MAX), "9999-12-31T23:59:59Z");
        assert_eq!(rfc3339(u64::MAX), "Unix time 18446744073709551615");
    }

    #[test]
    fn quoted_escapes_delimiters_controls_and_homoglyphs() {
        assert_eq!(quoted("a\" in vault 1/1 \\"), r#""a\" in vault 1/1 \\""#);
        assert_eq!(quoted("a\n\u{1b}\u{202e}"), r#""a\u{a}\u{1b}\u{202e}""#);
        assert_eq!(quoted("doc:pl\u{430}n"), r#""doc:pl\u{430}n""#);
        assert_eq!(quoted(b"a\xff\xc3"), r#""a\xff\xc3""#);
    }

    #[test]
    fn keys_with_the_same_command_line_form_differ() {
        let cases = [
            (StateKey::by_resource("d", "r#x", "u@y"), r#"relationship "d#r#x@u@y""#),
            (StateKey::by_resource("d#r", "x", "u@y"), r#"relationship "d\u{23}r#x@u@y""#),
            (StateKey::by_resource("d", "r#x@u", "y"), r#"relationship "d#r#x\u{40}u@y""#),
            (StateKey::entity("d#r#x@u@y"), r#"entity "d#r#x@u@y""#),
            (StateKey::descriptor(), r#"state key "\u{0}""#),
        ];
        for (state_key, text) in cases {
            assert_eq!(key(state_key.as_bytes()), text);
        }
    }

    #[test]
    fn entity_deletion_does_not_look_like_a_revocation() {
        let deleted = |applied| {
            operation(&AppliedOperation::State { operation: applied, outcome: Outcome::Deleted })
        };
        let entity = Operation::DeleteEntity { key: "d#r@u".to_owned() };
        let [resource, relation, subject] = ["d", "r", "u"].map(str::to_owned);
        let revocation = Operation::DeleteRelationship { resource, relation, subject };
        assert_eq!(deleted(entity), r#"delete entity "d#r@u": deleted"#);
        assert_eq!(deleted(revocation), r#"delete relationship "d#r@u": deleted"#);
    }
}
