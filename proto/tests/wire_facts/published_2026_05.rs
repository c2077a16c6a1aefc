//! Compares the compiled descriptors with `facts/ledger-v1-2026-05.json`, which describes the storage API as used by
//! clients published since May 2026.
//!
//! These clients call a namespace an organization, and some messages have other names. Only method paths, field numbers
//! and field encodings matter on the wire, so only those are compared.

use std::collections::BTreeSet;

use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::{Label, Type};
use serde_json::Value;

use super::{Package, package, short_name};

/// Expected size of each section: its name, its number of items, and the total of their methods, fields or values.
const FACTS: [(&str, usize, usize); 3] =
    [("services", 6, 30), ("messages", 90, 322), ("enums", 9, 37)];

/// Published fields that we do not have, with the reason. Their `caller` is not listed: requests without that field must
/// reserve its number, or nodes would reject it as unknown.
const MISSING: [(&str, &str, &str); 1] =
    [("NodeInfo", "region", "a cluster has one region, and these clients accept an empty value")];

/// Published fields with a different encoding, and the reason why that is harmless.
const DIFFERENT: [(&str, &str, &str); 1] = [(
    "OrganizationRegistry",
    "region",
    "a shard ID; omitted if it is not valid UTF-8, and never equal to a region name",
)];

/// Published enums that have another name in our API. The values in use must be the same.
const ENUMS: [(&str, &str, &[i32]); 1] = [("OrganizationStatus", "NamespaceStatus", &[0, 1, 2, 3])];

/// How a field's value is encoded. Numbers, flags and enum values are the same on the wire.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Encoding {
    Number,
    Text,
    Bytes,
    Enum(String),
    Message(String),
}

fn facts() -> Value {
    serde_json::from_str(include_str!("../../facts/ledger-v1-2026-05.json"))
        .expect("facts are JSON")
}

fn our_encoding(field: &FieldDescriptorProto) -> Encoding {
    match field.r#type() {
        Type::Message => Encoding::Message(short_name(field.type_name())),
        Type::Enum => Encoding::Enum(short_name(field.type_name())),
        Type::String => Encoding::Text,
        Type::Bytes => Encoding::Bytes,
        Type::Bool | Type::Int64 | Type::Uint32 | Type::Uint64 => Encoding::Number,
        other => panic!("{} has the type {other:?}, which no fact uses", field.name()),
    }
}

/// Recursively compares a published message with ours.
struct Comparison<'a> {
    facts: &'a Value,
    ours: &'a Package,
    compared: BTreeSet<(String, String)>,
    /// Exceptions that were used. Every listed exception must still be needed.
    excused: BTreeSet<(String, String)>,
}

impl Comparison<'_> {
    fn published_encoding(&self, kind: &str) -> Encoding {
        match kind {
            "string" => Encoding::Text,
            "bytes" => Encoding::Bytes,
            "bool" | "int64" | "uint32" | "uint64" => Encoding::Number,
            name if self.facts["enums"].get(name).is_some() => Encoding::Enum(name.to_owned()),
            name => Encoding::Message(name.to_owned()),
        }
    }

    fn message(&mut self, published: &str, ours: &str) {
        if !self.compared.insert((published.to_owned(), ours.to_owned())) {
            return;
        }
        // Google's well-known types and map entries are not described in the JSON file.
        let Some(fields) = self.facts["messages"][published].as_object().cloned() else { return };
        let message = self.ours.messages.get(ours).unwrap_or_else(|| panic!("no message {ours}"));
        for (name, fact) in fields {
            let (number, kind) =
                (fact[0].as_i64().expect("a number"), fact[1].as_str().expect("a kind"));
            let field = message.field.iter().find(|field| i64::from(field.number()) == number);
            let Some(field) = field else {
                let is_known = MISSING.iter().any(|(of, one, _)| (*of, *one) == (published, &name));
                let is_reserved = message.reserved_range.iter().any(|range| {
                    (i64::from(range.start())..i64::from(range.end())).contains(&number)
                });
                assert!(
                    is_known || (kind == "UserSlug" && is_reserved),
                    "{ours} has no field for {published}.{name}"
                );
                self.excused.insert((published.to_owned(), name));
                continue;
            };
            self.field(published, &name, kind, field);
        }
    }

    fn field(&mut self, message: &str, name: &str, kind: &str, ours: &FieldDescriptorProto) {
        let (label, kind) = kind.rsplit_once(' ').unwrap_or(("", kind));
        let context = format!("{message}.{name}");
        assert_eq!(label == "repeated", ours.label() == Label::Repeated, "{context}");
        match (self.published_encoding(kind), our_encoding(ours)) {
            (Encoding::Message(published), Encoding::Message(ours)) => {
                self.message(&published, &ours)
            }
            (Encoding::Enum(published), Encoding::Enum(ours)) => self.values(&published, &ours),
            (published, ours) if published != ours => {
                let is_known = DIFFERENT.iter().any(|(of, one, _)| (*of, *one) == (message, name));
                assert!(is_known, "{context} is {published:?} for clients and {ours:?} here");
                self.excused.insert((message.to_owned(), name.to_owned()));
            }
            _ => {}
        }
    }

    fn values(&self, published: &str, ours: &str) {
        let same = ENUMS.iter().find(|(of, one, _)| (*of, *one) == (published, ours));
        assert!(published == ours || same.is_some(), "{ours} stands for {published}");
        let strip = |name: &str| name.split('_').next_back().expect("a last part").to_owned();
        let known = &self.ours.enums[ours].value;
        for (name, number) in self.facts["enums"][published].as_object().expect("an enum") {
            let number = i32::try_from(number.as_i64().expect("a number")).expect("of 32 bits");
            if same.is_some_and(|(_, _, used)| !used.contains(&number)) {
                continue;
            }
            let value = known.iter().find(|value| value.number() == number);
            let value = value.unwrap_or_else(|| panic!("{ours} has no {name}"));
            assert_eq!(strip(value.name()), strip(name), "{ours} {number}");
        }
    }
}

#[test]
fn facts_are_not_removed() {
    let facts = facts();
    assert_eq!(facts["package"], "ledger.v1");
    for (name, items, parts) in FACTS {
        let section = facts[name].as_object().expect("an object");
        let found: usize = section.values().map(|item| item.as_object().unwrap().len()).sum();
        assert_eq!((section.len(), found), (items, parts), "{name}");
    }
}

#[test]
fn published_methods_are_wire_compatible() {
    let (facts, ours) = (facts(), package());
    let (compared, excused) = (BTreeSet::new(), BTreeSet::new());
    let mut comparison = Comparison { facts: &facts, ours: &ours, compared, excused };
    for (service, methods) in facts["services"].as_object().unwrap() {
        for (method, fact) in methods.as_object().unwrap() {
            let methods = ours.services.get(service).map(|found| &found.method);
            let found = methods.into_iter().flatten().find(|found| found.name() == method);
            let found = found.unwrap_or_else(|| panic!("there is no {service}/{method}"));
            let (input, output) = (fact[0].as_str().unwrap(), fact[1].as_str().unwrap());
            let (is_stream, output) = match output.strip_prefix("stream ") {
                Some(output) => (true, output),
                None => (false, output),
            };
            assert_eq!(found.server_streaming(), is_stream, "{service}/{method}");
            assert!(!found.client_streaming(), "{service}/{method}");
            comparison.message(input, &short_name(found.input_type()));
            comparison.message(output, &short_name(found.output_type()));
        }
    }
    for (message, field, reason) in MISSING.iter().chain(&DIFFERENT) {
        let pair = ((*message).to_owned(), (*field).to_owned());
        assert!(
            comparison.excused.contains(&pair),
            "{message}.{field} no longer needs its exception: {reason}"
        );
    }
    let messages: BTreeSet<&String> = comparison.compared.iter().map(|(of, _)| of).collect();
    let facts = facts["messages"].as_object().unwrap();
    let unseen: Vec<_> = facts.keys().filter(|name| !messages.contains(name)).collect();
    assert_eq!(unseen, ["UserSlug"; 0], "messages that no method reaches");
}
