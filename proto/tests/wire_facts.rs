//! Compares the compiled descriptors with everything that was ever promised to clients (`facts/promised.txt`), and our
//! additions with what published clients were compiled with (`facts/ledger-v1.json`).

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet, ServiceDescriptorProto,
};
use serde_json::Value;

#[path = "wire_facts/published_2026_05.rs"]
mod published_2026_05;

/// The lowest number that we use for additions to a published message or enum.
const OURS_FROM: i32 = 100;

/// Fields that later published clients added to the original messages, with their own numbers (see
/// `published_2026_05`).
const LATER_FIELDS: [(&str, &str); 2] =
    [("BlockHeader", "block_hash"), ("CreateVaultRequest", "slug")];

/// Descriptors of the public package, indexed by name.
#[derive(Default)]
struct Package {
    messages: BTreeMap<String, DescriptorProto>,
    enums: BTreeMap<String, EnumDescriptorProto>,
    services: BTreeMap<String, ServiceDescriptorProto>,
}

fn descriptor_files() -> Vec<FileDescriptorProto> {
    FileDescriptorSet::decode(ledger_proto::FILE_DESCRIPTOR_SET).expect("compiled descriptors").file
}

fn package() -> Package {
    let mut package = Package::default();
    for file in descriptor_files() {
        if file.package() != "ledger.v1" {
            continue;
        }
        assert_eq!(file.syntax(), "proto3", "{}", file.name());
        for message in file.message_type {
            package.messages.insert(message.name().to_owned(), message);
        }
        for item in file.enum_type {
            package.enums.insert(item.name().to_owned(), item);
        }
        for service in file.service {
            package.services.insert(service.name().to_owned(), service);
        }
    }
    package
}

fn facts() -> Value {
    serde_json::from_str(include_str!("../facts/ledger-v1.json")).expect("facts are JSON")
}

fn section<'a>(facts: &'a Value, name: &str) -> &'a serde_json::Map<String, Value> {
    let section = facts[name].as_object().expect("an object");
    assert!(!section.is_empty(), "no {name} in the facts");
    section
}

/// Formats a type name as the files in `facts/` do, omitting the `ledger.v1` package.
fn short_name(full: &str) -> String {
    let name = full.strip_prefix('.').expect("resolved names begin with a dot");
    name.strip_prefix("ledger.v1.").unwrap_or(name).to_owned()
}

fn scalar_name(field: &FieldDescriptorProto) -> String {
    let scalar = match field.r#type() {
        Type::Bool => "bool",
        Type::Bytes => "bytes",
        Type::Int64 => "int64",
        Type::String => "string",
        Type::Uint32 => "uint32",
        Type::Uint64 => "uint64",
        Type::Message | Type::Enum => return short_name(field.type_name()),
        other => panic!("{} has the type {other:?}, which no fact uses", field.name()),
    };
    scalar.to_owned()
}

fn is_map(message: &DescriptorProto, field: &FieldDescriptorProto) -> bool {
    message.nested_type.iter().any(|nested| {
        nested.options.as_ref().is_some_and(|options| options.map_entry())
            && field.type_name().ends_with(&format!(".{}.{}", message.name(), nested.name()))
    })
}

/// Formats a field's type and label as the files in `facts/` do.
fn type_of(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let name = scalar_name(field);
    if is_map(message, field) {
        let entry = &message.nested_type[0];
        let parts: Vec<String> = entry.field.iter().map(scalar_name).collect();
        return format!("map<{}>", parts.join(", "));
    }
    if field.label() == Label::Repeated {
        return format!("repeated {name}");
    }
    if field.proto3_optional() {
        return format!("optional {name}");
    }
    match field.oneof_index {
        Some(index) => {
            let oneof = message.oneof_decl[usize::try_from(index).expect("an index")].name();
            format!("oneof({oneof}) {name}")
        }
        None => name,
    }
}

fn fields_of(message: &DescriptorProto) -> BTreeMap<String, (i32, String)> {
    message
        .field
        .iter()
        .map(|field| (field.name().to_owned(), (field.number(), type_of(message, field))))
        .collect()
}

#[test]
fn published_fields_keep_json_names_and_packing() {
    let (facts, package) = (facts(), package());
    for message in section(&facts, "messages").keys() {
        for field in &package.messages[message].field {
            let name = format!("{message}.{}", field.name());
            let mut camel = String::new();
            for (number, part) in field.name().split('_').enumerate() {
                let (first, rest) = part.split_at(usize::from(number > 0).min(part.len()));
                camel.push_str(&first.to_uppercase());
                camel.push_str(rest);
            }
            assert_eq!(field.json_name(), camel, "{name}");
            let packed = field.options.as_ref().and_then(|options| options.packed);
            assert_eq!(packed, None, "{name}: proto3 decides");
        }
    }
}

#[test]
fn additions_to_published_types_use_reserved_number_range() {
    let (facts, package) = (facts(), package());
    for (message, fields) in section(&facts, "messages") {
        for (field, (number, _)) in fields_of(&package.messages[message]) {
            let is_theirs = fields.get(&field).is_some()
                || LATER_FIELDS.contains(&(message.as_str(), field.as_str()));
            assert!(is_theirs || number >= OURS_FROM, "{message}.{field} has number {number}");
        }
    }
    for (name, values) in section(&facts, "enums") {
        for value in &package.enums[name].value {
            let (value, number) = (value.name(), value.number());
            let is_theirs = values.get(value).is_some();
            assert!(is_theirs || number >= OURS_FROM, "{value} has number {number}");
        }
    }
}

#[test]
fn reflection_shows_the_public_package_only() {
    let packages: BTreeSet<String> =
        descriptor_files().iter().map(|file| file.package().to_owned()).collect();
    let public = ["google.protobuf", "ledger.v1"].map(str::to_owned);
    assert_eq!(packages, BTreeSet::from(public));
}

/// Every method, field and value of the package, one per line.
fn lines() -> BTreeSet<String> {
    let Package { messages, enums, services } = package();
    let mut lines = BTreeSet::new();
    for (name, service) in services {
        for method in service.method {
            let side = |is_stream, name| {
                format!("{}{}", if is_stream { "stream " } else { "" }, short_name(name))
            };
            let input = side(method.client_streaming(), method.input_type());
            let output = side(method.server_streaming(), method.output_type());
            lines.insert(format!("rpc {name}.{} {input} -> {output}", method.name()));
        }
    }
    for (name, message) in messages {
        lines.insert(format!("message {name}"));
        for (field, (number, kind)) in fields_of(&message) {
            lines.insert(format!("field {name}.{field} {number} {kind}"));
        }
    }
    for (name, values) in enums {
        for value in values.value {
            lines.insert(format!("value {name}.{} {}", value.name(), value.number()));
        }
    }
    lines
}

/// Backward compatibility: no entry of `facts/promised.txt` may change or disappear, since older clients were compiled
/// against it. `UPDATE_PROMISED=1` adds new entries to the file and removes none.
#[test]
fn promised_api_is_never_removed_or_changed() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/facts/promised.txt");
    let text = std::fs::read_to_string(path).expect("the promises can be read");
    let promised: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    let current = lines();
    let broken: Vec<_> = promised.difference(&current).collect();
    assert!(broken.is_empty(), "breaking changes to the promised API: {broken:#?}");
    if std::env::var_os("UPDATE_PROMISED").is_some() {
        let all: Vec<_> = current.iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(path, all.concat()).expect("the promises can be written");
        return;
    }
    let new: Vec<_> = current.difference(&promised).collect();
    assert!(new.is_empty(), "new API entries; run with UPDATE_PROMISED=1 to record them: {new:#?}");
    assert!(promised.len() >= 837, "only {} promised entries: some were removed", promised.len());
}
