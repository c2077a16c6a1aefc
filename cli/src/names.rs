//! Parses and formats command-line values: namespaces, nodes, relationships and vaults.

use ledger_client::Relationship;
use ledger_types::{NamespaceId, NodeId, StateKey, TxId, VaultId, check_client_string};

use crate::failure::Failure;

/// A namespace argument. Names may contain any characters, even digits alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NamespaceChoice<'a> {
    /// A namespace given explicitly by ID, such as `id:9`.
    Id(NamespaceId),
    /// A namespace given by name: `name:9`, or any text that is not a number.
    Name(&'a str),
    /// A bare number such as `9`, which may be the ID of one namespace and the name of another.
    Either(NamespaceId),
}

pub(crate) fn namespace(text: &str) -> NamespaceChoice<'_> {
    // Only a number in its canonical form: `09` and `+9` are names.
    let number = |text: &str| text.parse().ok().filter(|id: &u64| id.to_string() == text);
    if let Some(name) = text.strip_prefix("name:") {
        return NamespaceChoice::Name(name);
    }
    if let Some(id) = text.strip_prefix("id:").and_then(number) {
        return NamespaceChoice::Id(NamespaceId(id));
    }
    number(text).map_or(NamespaceChoice::Name(text), |id| NamespaceChoice::Either(NamespaceId(id)))
}

/// Resolves a node argument, by name or ID. Names take precedence. If any node has a numeric name, as in a
/// `StatefulSet`, a bare number is always treated as a name.
pub(crate) fn node(nodes: &[(&str, NodeId)], text: &str) -> Result<NodeId, String> {
    let number = |text: &str| text.parse().ok().filter(|id: &u64| id.to_string() == text);
    let named = |name: &str| nodes.iter().find(|(known, _)| *known == name).map(|(_, id)| *id);
    let numbered = |id: u64| nodes.iter().map(|(_, known)| *known).find(|known| known.0 == id);
    let found = match (text.strip_prefix("name:"), text.strip_prefix("id:")) {
        (Some(name), _) => named(name),
        (_, Some(id)) => number(id).and_then(numbered),
        _ => {
            let has_numbers = nodes.iter().any(|(name, _)| number(name).is_some());
            let id = number(text).filter(|_| !has_numbers);
            named(text).or_else(|| id.and_then(numbered))
        }
    };
    found.ok_or_else(|| {
        let names: Vec<&str> = nodes.iter().map(|(name, _)| *name).collect();
        format!("no node is named {text}; known nodes: {}", names.join(", "))
    })
}

/// Parses `resource#relation@subject`. The resource ends at the first `#`, the relation at the first `@` after it.
pub(crate) fn relationship(text: &str) -> Result<Relationship, String> {
    let form = "expected a relationship in the form resource#relation@subject";
    let (resource, rest) = text.split_once('#').ok_or(form)?;
    let (relation, subject) = rest.split_once('@').ok_or(form)?;
    if [resource, relation, subject].iter().any(|part| part.is_empty()) {
        return Err(form.to_owned());
    }
    let [resource, relation, subject] = [resource, relation, subject].map(str::to_owned);
    Ok(Relationship { resource, relation, subject })
}

/// Formats a relationship so that it can be parsed again.
pub(crate) fn show(relationship: &Relationship) -> String {
    relationship_text(&relationship.resource, &relationship.relation, &relationship.subject)
}

/// Formats a relationship from its resource, relation and subject.
pub(crate) fn relationship_text(resource: &str, relation: &str, subject: &str) -> String {
    format!("{resource}#{relation}@{subject}")
}

/// Returns the name of a protobuf enum value in lower case, without the enum's prefix.
pub(crate) fn of_wire(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix).unwrap_or(name).to_lowercase()
}

/// A vault argument. Its namespace is given as for [`namespace`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct VaultName {
    pub(crate) namespace: String,
    pub(crate) vault: VaultId,
}

/// Parses `namespace/vault`. The name of a namespace may contain slashes.
pub(crate) fn vault(text: &str) -> Result<VaultName, String> {
    let form = "expected namespace/vault, with a numeric vault ID";
    let (namespace, vault) = text.rsplit_once('/').ok_or(form)?;
    let vault = VaultId(vault.parse().map_err(|_| form.to_owned())?);
    if namespace.is_empty() {
        return Err(form.to_owned());
    }
    Ok(VaultName { namespace: namespace.to_owned(), vault })
}

/// Parses a transaction ID, 32 hexadecimal digits.
pub(crate) fn transaction(text: &str) -> Result<TxId, String> {
    let form = "expected a transaction ID of 32 hexadecimal digits";
    let bytes = hex::decode(text).map_err(|_| form.to_owned())?;
    TxId::from_slice(&bytes).ok_or_else(|| form.to_owned())
}

/// The state keys of relationships and entities, in this order.
pub(crate) fn state_keys(
    relationships: &[Relationship],
    keys: &[String],
) -> Result<Vec<StateKey>, Failure> {
    let rejected = |error: ledger_types::InvalidInput| Failure::failed(error.to_string());
    let mut state_keys = Vec::new();
    for Relationship { resource, relation, subject } in relationships {
        StateKey::check_relationship(resource, relation, subject).map_err(rejected)?;
        state_keys.push(StateKey::by_resource(resource, relation, subject));
    }
    for key in keys {
        check_client_string("key", key).map_err(rejected)?;
        state_keys.push(StateKey::entity(key));
    }
    Ok(state_keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relationship_round_trips() {
        let text = "document:7#viewer@group:staff#member";
        let read = relationship(text).unwrap();
        assert_eq!(read.subject, "group:staff#member");
        assert_eq!(show(&read), text);
        for bad in ["document:7", "document:7#viewer", "#viewer@user:a", "a#@b", "a#b@"] {
            assert!(relationship(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn namespace_number_may_be_id_or_name() {
        use NamespaceChoice::{Either, Id, Name};
        let cases = [
            ("acme", Name("acme")),
            ("9", Either(NamespaceId(9))),
            ("id:9", Id(NamespaceId(9))),
            ("name:9", Name("9")),
            ("name:id:9", Name("id:9")),
            ("id:acme", Name("id:acme")),
            ("09", Name("09")),
            ("+9", Name("+9")),
            ("-9", Name("-9")),
            ("99999999999999999999", Name("99999999999999999999")),
        ];
        for (text, choice) in cases {
            assert_eq!(namespace(text), choice, "{text}");
        }
    }

    #[test]
    fn node_name_takes_precedence_over_id() {
        let pods = [("0", NodeId(1)), ("1", NodeId(2)), ("2", NodeId(3))];
        assert_eq!(node(&pods, "1"), Ok(NodeId(2)));
        assert_eq!(node(&pods, "id:1"), Ok(NodeId(1)));
        assert!(node(&pods, "3").is_err_and(|output| output.contains("known nodes: 0, 1, 2")));
        let hosts = [("a", NodeId(1)), ("b-2", NodeId(2))];
        assert_eq!(node(&hosts, "2"), Ok(NodeId(2)));
        assert_eq!(node(&hosts, "name:a"), Ok(NodeId(1)));
        assert!(node(&hosts, "name:2").is_err() && node(&hosts, "id:02").is_err());
    }

    #[test]
    fn vaults_and_transaction_ids_parse() {
        for (text, namespace) in [("4/2", "4"), ("name:4/2", "name:4"), ("a/b/2", "a/b")] {
            let found = VaultName { namespace: namespace.to_owned(), vault: VaultId(2) };
            assert_eq!(vault(text), Ok(found));
        }
        assert!(vault("4").is_err() && vault("4/-1").is_err() && vault("/2").is_err());
        let tx_id = TxId([0xab; 16]);
        assert_eq!(transaction(&tx_id.to_string()), Ok(tx_id));
        assert!(transaction("ab").is_err() && transaction(&"g".repeat(32)).is_err());
    }
}
