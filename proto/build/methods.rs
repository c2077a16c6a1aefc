//! Generates the method constants and the method list for `src/method.rs`, and the access scope of each request.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use protox::prost_reflect::{DescriptorPool, MessageDescriptor};

use crate::shapes::rust_path;

/// The request field that identifies a namespace.
const NAMESPACE: &str = "namespace_id";

const GRANT: &str = "grant";

/// Generates a constant for each method of the public API, and `ALL`, which lists every method ordered by path. If two
/// methods share a name, the later one is prefixed with its service name.
pub(crate) fn generate(pool: &DescriptorPool) -> String {
    let (mut code, mut all, mut taken) = (String::new(), BTreeMap::new(), BTreeSet::new());
    let mut scopes = BTreeMap::new();
    for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
        let (service, name) = (method.parent_service(), method.name());
        let is_public = service.package_name() == "ledger.v1";
        let row = match is_public {
            false => "BETWEEN_NODES".to_owned(),
            true if taken.insert(name.to_owned()) => constant(name),
            true => constant(&format!("{}{name}", service.name())),
        };
        let path = format!("/{}/{name}", service.full_name());
        let (requests, replies) = (method.is_client_streaming(), method.is_server_streaming());
        let mut rpc = format!(
            "Rpc {{ path: {path:?}, destination: table::{row}.0, effect: table::{row}.1, \
             has_request_stream: {requests}, has_response_stream: {replies}, \
             permission: table::{row}.2, names_vault: {} }}",
            requests || [NAMESPACE, GRANT].iter().any(|field| names(&method.input(), field)),
        );
        if is_public {
            scopes.insert(method.input().full_name().to_owned(), scope(&method.input()));
            let types = [method.input(), method.output()].map(|one| rust_path(one.full_name()));
            writeln!(
                code,
                "/// `{}/{name}`.\npub const {row}: Method<{}> = Method::new({rpc});",
                service.name(),
                types.join(", "),
            )
            .expect("writing to a String cannot fail");
            rpc = format!("{row}.rpc");
        }
        all.insert(path, rpc);
    }
    for (message, scope) in scopes {
        let head = format!("impl ScopedRequest for {}", rust_path(&message));
        writeln!(code, "{head} {{ fn access_scope(&self) -> AccessScope {{ {scope} }} }}")
            .expect("writing to a String cannot fail");
    }
    let rows: Vec<String> = all.into_values().collect();
    let doc = "/// All methods, including internal ones, ordered by path.";
    writeln!(code, "{doc}\npub static ALL: [Rpc; {}] = [{}];", rows.len(), rows.join(", "))
        .expect("writing to a String cannot fail");
    code
}

/// Returns true if the message has this field outside a `oneof`.
fn names(message: &MessageDescriptor, field: &str) -> bool {
    let field = message.get_field_by_name(field);
    field.is_some_and(|field| field.containing_oneof().is_none_or(|oneof| oneof.is_synthetic()))
}

/// Generates the expression for a request's access scope. A grant carries its own scope.
fn scope(message: &MessageDescriptor) -> &'static str {
    if names(message, GRANT) {
        return "self.grant.as_ref().map_or(AccessScope::Cluster, |one| scope_of(one.namespace_id, one.vault_id))";
    }
    match (names(message, NAMESPACE), names(message, "vault_id")) {
        // Without a vault, the scope is the namespace.
        (true, true) if message.name() == "RemoveGrantRequest" => {
            "scope_of(self.namespace_id, self.vault_id)"
        }
        // Without a vault, the scope is vault 0.
        (true, true) => "scope_of(self.namespace_id, Some(self.vault_id.unwrap_or_default()))",
        (true, false) => "scope_of(self.namespace_id, None)",
        (false, _) => "AccessScope::Cluster",
    }
}

/// Converts `GetVault` to `GET_VAULT`.
fn constant(name: &str) -> String {
    let mut constant = String::new();
    for character in name.chars() {
        if character.is_uppercase() && !constant.is_empty() {
            constant.push('_');
        }
        constant.extend(character.to_uppercase());
    }
    constant
}
