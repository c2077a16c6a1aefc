//! Line-based item formats: parses and validates JSON lines, and writes JSON lines and CSV.
//!
//! Validation must match the server's exactly, so that a validated file is not rejected halfway through an import.

use std::fmt;
use std::io::Write;

use ledger_client::{Entity, NewEntity, Relationship, item_lines};
use ledger_types::limits::VALUE_BYTES_MAX;
use ledger_types::{StateKey, check_client_string};
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::{Map, Value};

use super::csv;
use super::fault::{Fault, WriteFault};
use crate::bulk::FileFormat;
use crate::time;

/// The fields of a relationship.
const PARTS: [&str; 3] = ["resource", "relation", "subject"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Item {
    Entity(NewEntity),
    Relationship(Relationship),
}

impl Item {
    /// Total size of the item's strings and value, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Item::Entity(entity) => entity.key.len() + entity.value.len(),
            Item::Relationship(one) => one.resource.len() + one.relation.len() + one.subject.len(),
        }
    }
}

/// Builds a relationship item, with the same validation as the server.
pub(super) fn relationship([resource, relation, subject]: [String; 3]) -> Result<Item, Fault> {
    StateKey::check_relationship(&resource, &relation, &subject)?;
    Ok(Item::Relationship(Relationship { resource, relation, subject }))
}

/// The members of a JSON object in their order, with the duplicates that a map would drop.
struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(String, Value)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| object.next_entry().transpose()).collect()
    }
}

/// Parses a line as one JSON object. Fails on invalid JSON or a duplicate field.
fn object(text: &str) -> Result<Map<String, Value>, Fault> {
    let mut parser = serde_json::Deserializer::from_str(text);
    let members = parser.deserialize_map(Members).and_then(|all| parser.end().map(|()| all));
    let mut fields = Map::new();
    for (name, value) in members.map_err(|error| Fault::new("line", error.to_string()))? {
        if fields.contains_key(&name) {
            return Err(Fault::new(name, "occurs twice"));
        }
        fields.insert(name, value);
    }
    Ok(fields)
}

pub(super) fn read_json(text: &str) -> Result<Item, Fault> {
    let mut fields = object(text)?;
    let item = if fields.contains_key("key") {
        // `list` and `export` print a `version` field, which is not part of an imported entity.
        fields.remove("version");
        entity(&mut fields)?
    } else if PARTS.iter().any(|name| fields.contains_key(*name)) {
        let [resource, relation, subject] = PARTS.map(|name| text_field(&mut fields, name));
        relationship([resource?, relation?, subject?])?
    } else {
        return Err(Fault::new("line", "has neither key nor resource, relation and subject"));
    };
    let kind = if matches!(item, Item::Entity(_)) { "an entity" } else { "a relationship" };
    match fields.keys().next() {
        Some(unknown) => Err(Fault::new(unknown, format!("is not a field of {kind}"))),
        None => Ok(item),
    }
}

fn entity(fields: &mut Map<String, Value>) -> Result<Item, Fault> {
    let key = text_field(fields, "key")?;
    check_client_string("key", &key)?;
    let value = match (fields.contains_key("value"), fields.contains_key("value_hex")) {
        (true, false) => text_field(fields, "value")?.into_bytes(),
        (false, true) => hex::decode(text_field(fields, "value_hex")?)
            .map_err(|error| Fault::new("value_hex", error.to_string()))?,
        (true, true) => return Err(Fault::new("value_hex", "cannot be combined with value")),
        (false, false) => return Err(Fault::new("value", "is missing")),
    };
    if value.len() > VALUE_BYTES_MAX {
        let problem = format!("has {} bytes, the limit is {VALUE_BYTES_MAX}", value.len());
        return Err(Fault::new("value", problem));
    }
    let expires_at = match fields.remove("expires_at") {
        None | Some(Value::Null) => 0,
        Some(Value::String(text)) => {
            time::expiry(&text).map_err(|problem| Fault::new("expires_at", problem))?
        }
        Some(value) => value.as_u64().ok_or_else(|| {
            Fault::new("expires_at", "is neither an RFC 3339 time nor Unix seconds")
        })?,
    };
    Ok(Item::Entity(NewEntity { key, value, expires_at }))
}

fn text_field(fields: &mut Map<String, Value>, name: &str) -> Result<String, Fault> {
    match fields.remove(name) {
        Some(Value::String(text)) => Ok(text),
        Some(_) => Err(Fault::new(name, "is not a string")),
        None => Err(Fault::new(name, "is missing")),
    }
}

pub(crate) fn write_entity(out: &mut impl Write, entity: &Entity) -> std::io::Result<()> {
    item_lines::write_entity(out, &entity.key, &entity.value, entity.expires_at)
}

/// Writes a relationship as one line. Fails for CSV if a field contains a line break.
pub(crate) fn write_relationship(
    out: &mut impl Write,
    format: FileFormat,
    one: &Relationship,
) -> Result<(), WriteFault> {
    match format {
        FileFormat::Jsonl => {
            item_lines::write_relationship(out, &one.resource, &one.relation, &one.subject)?;
        }
        FileFormat::Csv => csv::write(out, one)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(line: &str) -> String {
        read_json(line).unwrap_err().field
    }

    #[test]
    fn json_lines_round_trip() {
        let one = Relationship {
            resource: "a,b".to_owned(),
            relation: "say \"x\"".to_owned(),
            subject: "two\nlines".to_owned(),
        };
        let mut line = Vec::new();
        write_relationship(&mut line, FileFormat::Jsonl, &one).unwrap();
        let found = read_json(std::str::from_utf8(&line).unwrap()).unwrap();
        assert_eq!(found, Item::Relationship(one));
        for (value, expires_at) in
            [(b"text".to_vec(), 0), (vec![0xff, 0], 9), (Vec::new(), u64::MAX)]
        {
            let entity =
                Entity { key: "k\n\"".to_owned(), value: value.clone(), expires_at, version: 3 };
            let mut line = Vec::new();
            write_entity(&mut line, &entity).unwrap();
            let wanted = NewEntity { key: entity.key, value, expires_at };
            let found = read_json(std::str::from_utf8(&line).unwrap()).unwrap();
            assert_eq!(found, Item::Entity(wanted));
        }
    }

    #[test]
    fn expiry_accepts_rfc3339() {
        let read = |time: &str| {
            read_json(&format!(r#"{{"key":"k","value":"","expires_at":{time}}}"#)).unwrap()
        };
        assert_eq!(read(r#""2100-01-01T00:00:00Z""#), read("4102444800"));
    }

    #[test]
    fn invalid_line_reports_its_field() {
        for (line, field) in [
            ("{", "line"),
            ("[1]", "line"),
            (r#"{"value":"x"}"#, "line"),
            (r#"{"key":"k"}"#, "value"),
            (r#"{"key":3,"value":"x"}"#, "key"),
            (r#"{"key":"","value":"x"}"#, "key"),
            (r#"{"key":"k","value_hex":"0g"}"#, "value_hex"),
            (r#"{"key":"k","value":"","expires_at":-1}"#, "expires_at"),
            (r#"{"resource":"r","subject":"s"}"#, "relation"),
            (r#"{"key":"k","value":"","vlaue":1}"#, "vlaue"),
            (r#"{"key":"k","value":"","expires_at":9,"expires_at":0}"#, "expires_at"),
            (r#"{"resource":"r","relation":"v","subject":"s","expires_at":9}"#, "expires_at"),
            (r#"{"key":"k","value":""} {"key":"l","value":""}"#, "line"),
        ] {
            assert_eq!(fault(line), field, "{line}");
        }
    }
}
