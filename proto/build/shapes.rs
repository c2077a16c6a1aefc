//! Generates the shapes of all request and response messages, for `src/method/elements.rs`, and the limits of the API.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

/// Maximum number of fields in a message. The decoder tracks the fields it has seen in a 64-bit mask.
const FIELDS_MAX: usize = 64;

/// Generates a static for each message, and implements `BoundedMessage` for all requests and responses.
pub(crate) fn generate(pool: &DescriptorPool) -> String {
    let (mut shapes, mut bounds) = (BTreeMap::new(), BTreeMap::new());
    for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
        let bounds_of =
            [(method.output(), "RESPONSE_ELEMENTS_MAX"), (method.input(), "REQUEST_ELEMENTS_MAX")];
        for (message, bound) in bounds_of {
            bounds.insert(message.full_name().to_owned(), bound);
            add(&message, &mut shapes);
        }
    }
    let mut code = String::new();
    for (name, fields) in &shapes {
        writeln!(code, "static {}: Shape = Shape({name:?}, &[{fields}]);", constant(name))
            .expect("writing to a String cannot fail");
    }
    for (name, bound) in &bounds {
        let is_public_request = name.starts_with("ledger.v1.") && *bound == "REQUEST_ELEMENTS_MAX";
        writeln!(
            code,
            "impl BoundedMessage for {} {{ const SHAPE: &'static Shape = &{}; const ELEMENTS_MAX: usize = {bound}; \
             const REJECTS_UNKNOWN_FIELDS: bool = {is_public_request}; }}",
            rust_path(name),
            constant(name),
        )
        .expect("writing to a String cannot fail");
    }
    code
}

/// Generates the expression that fills the `Limits` message. Each field is named after its constant.
pub(crate) fn limits(pool: &DescriptorPool) -> String {
    let message = pool.get_message_by_name("ledger.v1.Limits").expect("the API has this message");
    // The protocol's field names are frozen, and still call a response an answer.
    let constant = |field: &str| field.replace("answer_", "response_").to_uppercase();
    let fields = message
        .fields()
        .map(|field| format!("{}: limits::{} as u64, ", field.name(), constant(field.name())));
    format!("v1::Limits {{ {} }}", fields.collect::<String>())
}

/// Adds a message and the messages in its fields.
fn add(message: &MessageDescriptor, shapes: &mut BTreeMap<String, String>) {
    if shapes.contains_key(message.full_name()) {
        return;
    }
    // A reserved number is a field that published clients send and the server ignores.
    let reserved: Vec<u32> = message.reserved_ranges().flatten().collect();
    let count = message.fields().len() + reserved.len();
    assert!(count <= FIELDS_MAX, "{} has too many fields", message.full_name());
    let reserved = reserved.iter().map(|number| format!("({number}, FieldContent::One), "));
    let fields = message.fields().map(|field| format!("({}, {}), ", field.number(), holds(&field)));
    shapes.insert(message.full_name().to_owned(), fields.chain(reserved).collect());
    for field in message.fields() {
        if let Kind::Message(inner) = field.kind() {
            add(&inner, shapes);
        }
    }
}

fn holds(field: &FieldDescriptor) -> String {
    match field.kind() {
        Kind::Message(inner) => format!("FieldContent::Message(&{})", constant(inner.full_name())),
        _ if !field.is_list() => "FieldContent::One".to_owned(),
        Kind::String | Kind::Bytes => "FieldContent::Many".to_owned(),
        Kind::Fixed32 | Kind::Sfixed32 | Kind::Float => "FieldContent::Fixed(4)".to_owned(),
        Kind::Fixed64 | Kind::Sfixed64 | Kind::Double => "FieldContent::Fixed(8)".to_owned(),
        _ => "FieldContent::Varints".to_owned(),
    }
}

fn constant(full_name: &str) -> String {
    full_name.replace('.', "_").to_uppercase()
}

/// The Rust path that `tonic::include_proto!` gives to one of our messages.
pub(crate) fn rust_path(full_name: &str) -> String {
    let (package, name) = full_name.rsplit_once('.').expect("every message has a package");
    match package {
        "ledger.v1" => format!("crate::v1::{name}"),
        "ledger.internal.v1" => format!("crate::internal::{name}"),
        _ => panic!("{full_name} is not in a ledger package"),
    }
}
