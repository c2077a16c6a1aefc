//! The JSON Lines format of vault exports, imports and snapshot files.
//!
//! Each line is one entity or relationship, with every field that an import needs.

use std::io::{self, Write};

use ledger_proof::display::rfc3339;
use serde::Serialize;

/// An entity; exactly one of `value` and `value_hex` is set.
#[derive(Serialize)]
struct EntityLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
}

#[derive(Serialize)]
struct RelationshipLine<'a> {
    relation: &'a str,
    resource: &'a str,
    subject: &'a str,
}

/// Writes an entity as one line, with `value` if it is valid UTF-8 and `value_hex` otherwise. `expires_at` is in Unix
/// seconds. It is written as an RFC 3339 time, and omitted if 0 (never).
pub fn write_entity(
    out: &mut impl Write,
    key: &str,
    value: &[u8],
    expires_at: u64,
) -> io::Result<()> {
    let text = std::str::from_utf8(value).ok();
    let line = EntityLine {
        expires_at: (expires_at != 0).then(|| rfc3339(expires_at)),
        key,
        value: text,
        value_hex: text.is_none().then(|| hex::encode(value)),
    };
    write_line(out, &line)
}

/// Writes a relationship as one line.
pub fn write_relationship(
    out: &mut impl Write,
    resource: &str,
    relation: &str,
    subject: &str,
) -> io::Result<()> {
    write_line(out, &RelationshipLine { relation, resource, subject })
}

fn write_line(out: &mut impl Write, line: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, line)?;
    out.write_all(b"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_format_is_stable() {
        let mut out = Vec::new();
        write_entity(&mut out, "k\n\"", b"text", 0).unwrap();
        write_entity(&mut out, "k", &[0xff, 0], 9).unwrap();
        write_relationship(&mut out, "doc:1", "viewer", "user:a").unwrap();
        let lines = "{\"key\":\"k\\n\\\"\",\"value\":\"text\"}\n\
                     {\"expires_at\":\"1970-01-01T00:00:09Z\",\"key\":\"k\",\"value_hex\":\"ff00\"}\n\
                     {\"relation\":\"viewer\",\"resource\":\"doc:1\",\"subject\":\"user:a\"}\n";
        assert_eq!(String::from_utf8(out).unwrap(), lines);
    }
}
