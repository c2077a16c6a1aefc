//! Script steps for authorization.

use std::collections::BTreeMap;

use ledger_proof::system_entity::{GrantEntity, SystemEntity as _, grant_prefix};
use ledger_types::access::AccessScope;
use ledger_types::{NamespaceId, VaultId};

use super::{Step, parse as number};
use crate::{RemoveGrant, SetAccessMode, SetGrant, SystemCommand};

/// Parses an authorization command.
pub(super) fn parse(step: &Step<'_>) -> Option<SystemCommand> {
    let scope = step.option("on").map_or(Some(AccessScope::Cluster), |text| {
        let (namespace, vault) = text.split_once('/').unwrap_or((text, ""));
        let vault = (!vault.is_empty()).then(|| VaultId(number(vault)));
        AccessScope::of(Some(NamespaceId(number(namespace))), vault)
    })?;
    Some(match step.words[..] {
        ["grant", "none", identity] => {
            SystemCommand::RemoveGrant(RemoveGrant { identity: identity.to_owned(), scope })
        }
        ["grant", role, identity] => SystemCommand::SetGrant(SetGrant {
            grant: GrantEntity {
                identity: identity.to_owned(),
                scope,
                role: role.parse().expect("a role"),
                expires_at_s: step.number("until").unwrap_or(0),
                granted_by: "local".to_owned(),
            },
        }),
        [mode @ ("close" | "open")] => {
            SystemCommand::SetAccessMode(SetAccessMode { is_closed: mode == "close" })
        }
        _ => return None,
    })
}

/// The roles of an identity as text.
pub(super) fn grants(entities: &BTreeMap<String, Vec<u8>>, identity: &str) -> String {
    let prefix = grant_prefix(identity);
    let grants = entities.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
    let show = |(_, value): (&String, &Vec<u8>)| {
        let grant = GrantEntity::decode(value).expect("a grant");
        format!("{} on {}", grant.role.name(), grant.scope)
    };
    grants.map(show).collect::<Vec<_>>().join(", ")
}
