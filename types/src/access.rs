//! Role-based access control: permissions, roles and scopes.
//!
//! This module defines which permissions each role includes. Grants of roles to identities are stored elsewhere.

use std::fmt;
use std::str::FromStr;

use crate::{NamespaceId, VaultId, VaultRef};

/// Maximum length of an identity in bytes.
pub const IDENTITY_BYTES_MAX: usize = 512;
/// Identity of callers without a client certificate.
pub const PLAINTEXT_IDENTITY: &str = "plaintext";
/// Identity of callers on the node's admin socket.
pub const LOCAL_IDENTITY: &str = "local";
/// Prefix of a certificate identity; the certificate's name follows.
pub const CERTIFICATE_PREFIX: &str = "cert:";

/// True if a role can be granted to this identity: `plaintext` or a certificate identity.
pub fn is_identity(text: &str) -> bool {
    let name = text.strip_prefix(CERTIFICATE_PREFIX);
    let is_certificate = name
        .is_some_and(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()));
    text.len() <= IDENTITY_BYTES_MAX && (is_certificate || text == PLAINTEXT_IDENTITY)
}

/// The permission that a method requires when authorization is enabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// No role is required.
    Anyone,
    /// Any role, in any scope.
    AnyRole,
    /// Any role whose scope covers the request.
    AnyRoleInScope,
    /// Read a vault.
    Read,
    /// Like `Read`, except that any role may read the metadata needed to verify responses.
    Verify,
    /// Write to a vault.
    Write,
    /// Inspect the status of the cluster and its nodes.
    Inspect,
    /// Move and repair data.
    Maintain,
    /// Create and delete resources, and grant roles.
    Administer,
    /// Act as a member node of the cluster. No role includes this.
    Member,
}

/// A set of permissions that is granted as a whole.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum Role {
    /// Reads data.
    Reader = 1,
    /// Reads and writes data.
    Writer = 2,
    /// Reads data and inspects the cluster.
    Auditor = 3,
    /// Inspects and maintains the cluster, without access to data.
    Operator = 4,
    /// Has every permission that a role can have.
    Admin = 5,
}

impl Role {
    /// All roles and their names.
    pub const ALL: [(Role, &'static str); 5] = [
        (Role::Reader, "reader"),
        (Role::Writer, "writer"),
        (Role::Auditor, "auditor"),
        (Role::Operator, "operator"),
        (Role::Admin, "admin"),
    ];

    /// The role with this number.
    pub fn from_number(number: u8) -> Option<Role> {
        Role::ALL.into_iter().map(|(role, _)| role).find(|role| *role as u8 == number)
    }

    /// The role's name.
    pub fn name(self) -> &'static str {
        let named = Role::ALL.into_iter().find(|(role, _)| *role == self);
        named.expect("the table has every role").1
    }

    /// True if the role includes a permission.
    pub fn allows(self, permission: Permission) -> bool {
        match permission {
            Permission::Anyone | Permission::AnyRole | Permission::AnyRoleInScope => true,
            Permission::Read | Permission::Verify => self != Role::Operator,
            Permission::Write => matches!(self, Role::Writer | Role::Admin),
            Permission::Inspect => matches!(self, Role::Auditor | Role::Operator | Role::Admin),
            Permission::Maintain => matches!(self, Role::Operator | Role::Admin),
            Permission::Administer => self == Role::Admin,
            Permission::Member => false,
        }
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Role, String> {
        let named = Role::ALL.into_iter().find(|(_, name)| *name == text);
        named.map(|(role, _)| role).ok_or_else(|| {
            let names = Role::ALL.map(|(_, name)| name).join(", ");
            format!("unknown role; valid roles are: {names}")
        })
    }
}

/// The scope of a grant or of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AccessScope {
    /// The whole cluster.
    Cluster,
    /// A namespace with all of its vaults.
    Namespace(NamespaceId),
    /// One vault.
    Vault(VaultRef),
}

impl AccessScope {
    /// The scope with these IDs; `None` for a vault without a namespace.
    pub fn of(namespace: Option<NamespaceId>, vault: Option<VaultId>) -> Option<AccessScope> {
        match (namespace, vault) {
            (None, None) => Some(AccessScope::Cluster),
            (None, Some(_)) => None,
            (Some(namespace), None) => Some(AccessScope::Namespace(namespace)),
            (Some(namespace), Some(vault)) => {
                Some(AccessScope::Vault(VaultRef { namespace, vault }))
            }
        }
    }

    /// The scope's namespace; `None` for the cluster scope.
    pub fn namespace(self) -> Option<NamespaceId> {
        match self {
            AccessScope::Cluster => None,
            AccessScope::Namespace(namespace) => Some(namespace),
            AccessScope::Vault(vault) => Some(vault.namespace),
        }
    }

    /// The scope's vault; `None` unless it is a vault scope.
    pub fn vault(self) -> Option<VaultId> {
        match self {
            AccessScope::Vault(vault) => Some(vault.vault),
            _ => None,
        }
    }

    /// True if everything in `other` is in this scope too.
    pub fn covers(self, other: AccessScope) -> bool {
        match self {
            AccessScope::Cluster => true,
            AccessScope::Namespace(namespace) => other.namespace() == Some(namespace),
            AccessScope::Vault(_) => self == other,
        }
    }
}

/// Formats the scope as `cluster`, `3` (a namespace) or `3/7` (a vault).
impl fmt::Display for AccessScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AccessScope::Cluster => f.write_str("cluster"),
            AccessScope::Namespace(namespace) => write!(f, "{namespace}"),
            AccessScope::Vault(vault) => write!(f, "{vault}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_permissions_match_table() {
        use Permission::{Administer, AnyRoleInScope, Inspect, Maintain, Read, Verify, Write};
        let allowed = |role: Role| {
            let all = [AnyRoleInScope, Read, Verify, Write, Inspect, Maintain, Administer];
            all.into_iter().filter(|one| role.allows(*one)).collect::<Vec<_>>()
        };
        assert_eq!(allowed(Role::Reader), [AnyRoleInScope, Read, Verify]);
        assert_eq!(allowed(Role::Writer), [AnyRoleInScope, Read, Verify, Write]);
        assert_eq!(allowed(Role::Auditor), [AnyRoleInScope, Read, Verify, Inspect]);
        assert_eq!(allowed(Role::Operator), [AnyRoleInScope, Inspect, Maintain]);
        assert_eq!(allowed(Role::Admin).len(), 7);
        for (role, name) in Role::ALL {
            assert_eq!((name.parse(), Role::from_number(role as u8)), (Ok(role), Some(role)));
            assert_eq!(role.name(), name);
        }
        assert!("root".parse::<Role>().is_err());
        assert_eq!((Role::from_number(0), Role::from_number(6)), (None, None));
    }

    #[test]
    fn identity_must_be_plaintext_or_certificate() {
        for good in ["plaintext", "cert:engine.acme.example", "cert:spiffe://acme/ns/engine"] {
            assert!(is_identity(good), "{good}");
        }
        let long = format!("cert:{}", "x".repeat(IDENTITY_BYTES_MAX));
        for bad in ["", "local", "cert:", "engine", "cert:a b", "cert:a\n", "cert:\u{e4}", &long] {
            assert!(!is_identity(bad), "{bad}");
        }
    }

    #[test]
    fn scope_covers_nested_scopes() {
        let namespace = |id| AccessScope::Namespace(NamespaceId(id));
        let vault = |id, number| AccessScope::Vault(VaultRef::new(id, number));
        for inner in [AccessScope::Cluster, namespace(3), vault(3, 0)] {
            assert!(AccessScope::Cluster.covers(inner));
        }
        assert!(namespace(3).covers(namespace(3)) && namespace(3).covers(vault(3, 7)));
        assert!(vault(3, 7).covers(vault(3, 7)));
        for (outer, inner) in [
            (namespace(3), AccessScope::Cluster),
            (namespace(3), namespace(4)),
            (namespace(3), vault(4, 7)),
            (vault(3, 7), AccessScope::Cluster),
            (vault(3, 7), namespace(3)),
            (vault(3, 7), vault(3, 8)),
            (vault(3, 7), vault(4, 7)),
        ] {
            assert!(!outer.covers(inner), "{outer} does not have {inner}");
        }
    }

    #[test]
    fn scope_round_trips_through_ids() {
        for (namespace, vault, text) in
            [(None, None, "cluster"), (Some(3), None, "3"), (Some(3), Some(7), "3/7")]
        {
            let (namespace, vault) = (namespace.map(NamespaceId), vault.map(VaultId));
            let scope = AccessScope::of(namespace, vault).unwrap();
            assert_eq!((scope.namespace(), scope.vault()), (namespace, vault));
            assert_eq!(scope.to_string(), text);
        }
        assert_eq!(AccessScope::of(None, Some(VaultId(7))), None, "not everything");
    }
}
