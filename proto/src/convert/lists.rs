//! Validates the selector of a verified list and converts it to a state key prefix.

use ledger_types::limits::STATE_KEY_BYTES_MAX;
use ledger_types::{StateKey, check_client_string};

use super::error::{ConvertError, check_length};
use super::reads::key_prefix;
use crate::v1;
use crate::v1::verified_list_request::List;

/// Separates a resource's type from the rest of its name.
const TYPE_END: char = ':';

/// A list whose completeness can be proved: everything in a vault's state under one prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum ListSelector {
    /// Entities with this key prefix, which may be empty.
    Entities(String),
    /// Every relationship, ordered by resource.
    Relationships,
    /// Relationships of one resource.
    Resource {
        resource: String,
        /// If set, restricts the list to this relation.
        relation: Option<String>,
    },
    /// Relationships of all resources of one type: the part of the name before its first colon.
    ResourceType(String),
    /// Relationships of one subject.
    Subject {
        subject: String,
        /// If set, restricts the list to this resource.
        resource: Option<String>,
    },
}

/// Checks a resource type: a valid string without a colon.
pub fn resource_type(text: &str) -> Result<(), ConvertError> {
    let field = "resource_type";
    check_client_string(field, text)?;
    match text.contains(TYPE_END) {
        true => Err(ConvertError::IllegalCharacter { field, character: TYPE_END }),
        false => Ok(()),
    }
}

impl ListSelector {
    /// Checks the parts: valid strings, a type without a colon, a prefix that state keys can have.
    pub fn check(&self) -> Result<(), ConvertError> {
        match self {
            ListSelector::Entities(prefix) => {
                key_prefix("entity_prefix", prefix)?;
            }
            ListSelector::Relationships => {}
            ListSelector::Resource { resource, relation } => {
                check_client_string("resource", resource)?;
                check_optional("relation", relation.as_deref())?;
            }
            ListSelector::ResourceType(resource_type) => self::resource_type(resource_type)?,
            ListSelector::Subject { subject, resource } => {
                check_client_string("subject", subject)?;
                check_optional("resource", resource.as_deref())?;
            }
        }
        check_length("list", self.prefix().len(), STATE_KEY_BYTES_MAX)
    }

    /// The common prefix of the list's state keys. The parts must have passed [`ListSelector::check`].
    pub fn prefix(&self) -> Vec<u8> {
        match self {
            ListSelector::Entities(prefix) => StateKey::entity_prefix(prefix),
            ListSelector::Relationships => StateKey::all_by_resource(),
            ListSelector::Resource { resource, relation } => {
                StateKey::resource_prefix(resource, relation.as_deref())
            }
            ListSelector::ResourceType(resource_type) => {
                StateKey::resource_type_prefix(resource_type)
            }
            ListSelector::Subject { subject, resource } => {
                StateKey::subject_prefix(subject, resource.as_deref())
            }
        }
    }
}

fn check_optional(field: &'static str, part: Option<&str>) -> Result<(), ConvertError> {
    part.map_or(Ok(()), |part| Ok(check_client_string(field, part)?))
}

/// Reads and checks the selector of a verified list.
pub fn list_of(wire: Option<List>) -> Result<ListSelector, ConvertError> {
    let list = match wire.ok_or(ConvertError::Missing { field: "list" })? {
        List::EntityPrefix(prefix) => ListSelector::Entities(prefix),
        List::AllRelationships(v1::AllRelationships {}) => ListSelector::Relationships,
        List::Resource(v1::ResourceList { resource, relation }) => {
            ListSelector::Resource { resource, relation }
        }
        List::ResourceType(resource_type) => ListSelector::ResourceType(resource_type),
        List::Subject(v1::SubjectList { subject, resource }) => {
            ListSelector::Subject { subject, resource }
        }
    };
    list.check()?;
    Ok(list)
}

impl From<ListSelector> for List {
    fn from(list: ListSelector) -> List {
        match list {
            ListSelector::Entities(prefix) => List::EntityPrefix(prefix),
            ListSelector::Relationships => List::AllRelationships(v1::AllRelationships {}),
            ListSelector::Resource { resource, relation } => {
                List::Resource(v1::ResourceList { resource, relation })
            }
            ListSelector::ResourceType(resource_type) => List::ResourceType(resource_type),
            ListSelector::Subject { subject, resource } => {
                List::Subject(v1::SubjectList { subject, resource })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::limits::KEY_BYTES_MAX;

    use super::*;

    fn lists() -> Vec<ListSelector> {
        let text = |text: &str| text.to_owned();
        vec![
            ListSelector::Entities(String::new()),
            ListSelector::Entities(text("conf")),
            ListSelector::Relationships,
            ListSelector::Resource { resource: text("doc:1"), relation: None },
            ListSelector::Resource { resource: text("doc:1"), relation: Some(text("viewer")) },
            ListSelector::ResourceType(text("doc")),
            ListSelector::Subject { subject: text("user:a"), resource: None },
            ListSelector::Subject { subject: text("user:a"), resource: Some(text("doc:1")) },
        ]
    }

    #[test]
    fn selectors_round_trip_and_have_distinct_prefixes() {
        let mut prefixes = std::collections::BTreeSet::new();
        for list in lists() {
            assert_eq!(list_of(Some(list.clone().into())), Ok(list.clone()));
            assert!(prefixes.insert(list.prefix()), "{list:?}");
        }
        let grant = StateKey::by_resource("doc:1", "viewer", "user:a");
        let holders = prefixes.iter().filter(|prefix| grant.as_bytes().starts_with(prefix));
        assert_eq!(holders.count(), 4);
    }

    #[test]
    fn selector_error_names_invalid_part() {
        let field = |list: ListSelector| list_of(Some(list.into())).unwrap_err().field();
        assert_eq!(list_of(None).unwrap_err().field(), "list");
        assert_eq!(field(ListSelector::Entities("a\0".to_owned())), "entity_prefix");
        assert_eq!(field(ListSelector::ResourceType(String::new())), "resource_type");
        assert_eq!(field(ListSelector::ResourceType("a:b".to_owned())), "resource_type");
        let part = |text: &str| Some(text.to_owned());
        let resource = |resource: &str, relation| {
            field(ListSelector::Resource { resource: resource.to_owned(), relation })
        };
        assert_eq!(resource("", None), "resource");
        assert_eq!(resource("a", part("\0")), "relation");
        let subject = |subject: &str, resource| {
            field(ListSelector::Subject { subject: subject.to_owned(), resource })
        };
        assert_eq!(subject("\0", None), "subject");
        assert_eq!(subject("a", part("")), "resource");
        let long = "x".repeat(KEY_BYTES_MAX);
        assert_eq!(subject(&long, Some(long.clone())), "list");
    }
}
