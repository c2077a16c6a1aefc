//! Role-based access control, evaluated against the node's cached metadata.
//!
//! With authorization enabled, access is denied by default: an identity needs an unexpired grant whose role has the
//! permission and whose scope covers the request.

use std::collections::BTreeMap;

use ledger_proof::system_entity::{GrantEntity, grant_prefix};
use ledger_types::access::{AccessScope, LOCAL_IDENTITY, PLAINTEXT_IDENTITY, Permission};
use ledger_types::{NamespaceId, VaultRef};

/// The principal that makes a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    name: String,
    grants: String,
}

impl Identity {
    /// Creates an identity with the given name.
    pub fn new(name: impl Into<String>) -> Identity {
        let name = name.into();
        Identity { grants: grant_prefix(&name), name }
    }

    /// The shared identity of all clients without a certificate.
    pub fn plaintext() -> Identity {
        Identity::new(PLAINTEXT_IDENTITY)
    }

    /// The identity of clients on the node's admin socket. It has every permission.
    pub fn local() -> Identity {
        Identity::new(LOCAL_IDENTITY)
    }

    /// Name of the identity, such as `cert:engine`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// True for [`Identity::local`].
    pub fn is_local(&self) -> bool {
        self.name == LOCAL_IDENTITY
    }
}

/// All grants of a cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AccessTable {
    is_enforced: bool,
    grants: BTreeMap<String, GrantEntity>,
}

impl AccessTable {
    /// True if authorization is enabled. Otherwise every request is allowed.
    pub fn is_enforced(&self) -> bool {
        self.is_enforced
    }

    /// All grants, grouped by identity.
    pub fn grants(&self) -> impl Iterator<Item = &GrantEntity> {
        self.grants.values()
    }

    /// The grants of an identity.
    pub fn grants_of(&self, identity: &Identity) -> impl Iterator<Item = &GrantEntity> {
        let prefix = identity.grants.clone();
        let from = self.grants.range(identity.grants.clone()..);
        from.take_while(move |(key, _)| key.starts_with(&prefix)).map(|(_, grant)| grant)
    }

    /// True if the identity has the permission in this scope at `now_s` (Unix seconds), or authorization is disabled.
    pub fn permits(
        &self,
        identity: &Identity,
        permission: Permission,
        scope: AccessScope,
        now_s: u64,
    ) -> bool {
        let is_free = !self.is_enforced || permission == Permission::Anyone;
        is_free || self.grants_permit(identity, permission, scope, now_s)
    }

    /// Like `permits`, but evaluated as if authorization were enabled.
    pub fn grants_permit(
        &self,
        identity: &Identity,
        permission: Permission,
        scope: AccessScope,
        now_s: u64,
    ) -> bool {
        let (permission, scope) = of_metadata(permission, scope);
        let gives = |grant: &GrantEntity| {
            let covers = permission == Permission::AnyRole || grant.scope.covers(scope);
            grant.is_valid(now_s) && covers && grant.role.allows(permission)
        };
        identity.is_local() || self.grants_of(identity).any(gives)
    }

    /// True if the identity has the permission in at least one scope.
    pub fn permits_somewhere(
        &self,
        identity: &Identity,
        permission: Permission,
        now_s: u64,
    ) -> bool {
        // The metadata that is needed to verify responses is readable by every identity with a role.
        let everywhere = [AccessScope::Cluster, AccessScope::Vault(VaultRef::SYSTEM)];
        let scopes = everywhere.into_iter().chain(self.grants_of(identity).map(|one| one.scope));
        scopes.into_iter().any(|scope| self.permits(identity, permission, scope, now_s))
    }

    /// True if the identity has a role on this namespace or on one of its vaults.
    pub fn is_tenant_of(&self, identity: &Identity, namespace: NamespaceId, now_s: u64) -> bool {
        self.grants_of(identity)
            .any(|grant| grant.is_valid(now_s) && grant.scope.namespace() == Some(namespace))
    }

    /// True if the identity has lost a grant since it was checked against `earlier`, so its open streams must be
    /// closed.
    pub fn has_lost_grant(
        &self,
        identity: &Identity,
        now_s: u64,
        earlier: &AccessTable,
        earlier_s: u64,
    ) -> bool {
        if !self.is_enforced || identity.is_local() {
            return false;
        }
        let stays = |had: &GrantEntity| {
            self.grants_of(identity)
                .any(|now| now.is_valid(now_s) && (now.scope, now.role) == (had.scope, had.role))
        };
        let mut had = earlier.grants_of(identity).filter(|grant| grant.is_valid(earlier_s));
        !earlier.is_enforced || !had.all(stays)
    }

    /// The earliest future expiry of a grant, in Unix seconds.
    pub fn next_end_s(&self, now_s: u64) -> Option<u64> {
        self.grants().map(|grant| grant.expires_at_s).filter(|end_s| *end_s > now_s).min()
    }

    pub(crate) fn set_enforced(&mut self, is_enforced: bool) {
        self.is_enforced = is_enforced;
    }

    pub(crate) fn set_grant(&mut self, key: String, grant: Option<GrantEntity>) {
        match grant {
            Some(grant) => self.grants.insert(key, grant),
            None => self.grants.remove(&key),
        };
    }
}

/// Maps a request on `_system` to the permission that it needs. Any role may read what verification needs, such as the
/// voters of a vault. Other reads need `Inspect`, because they reveal every tenant.
fn of_metadata(permission: Permission, scope: AccessScope) -> (Permission, AccessScope) {
    match (permission, scope.namespace()) {
        (Permission::Verify, Some(namespace)) if namespace == VaultRef::SYSTEM.namespace => {
            (Permission::AnyRole, AccessScope::Cluster)
        }
        (Permission::Read | Permission::AnyRoleInScope, Some(namespace))
            if namespace == VaultRef::SYSTEM.namespace =>
        {
            (Permission::Inspect, AccessScope::Cluster)
        }
        _ => (permission, scope),
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::grant_key;
    use ledger_types::access::Role;

    use super::*;

    const NOW_S: u64 = 1_000;

    fn table(grants: &[(&str, Role, AccessScope, u64)]) -> AccessTable {
        let mut table = AccessTable { is_enforced: true, grants: BTreeMap::new() };
        for &(identity, role, scope, expires_at_s) in grants {
            let (identity, granted_by) = (identity.to_owned(), "local".to_owned());
            let grant = GrantEntity { identity, scope, role, expires_at_s, granted_by };
            table.set_grant(grant_key(&grant.identity, scope), Some(grant));
        }
        table
    }

    fn vault(namespace: u64, vault: u64) -> AccessScope {
        AccessScope::Vault(VaultRef::new(namespace, vault))
    }

    #[test]
    fn access_allows_everything_when_authorization_is_disabled() {
        let table = AccessTable::default();
        let plain = Identity::plaintext();
        assert!(table.permits(&plain, Permission::Administer, AccessScope::Cluster, NOW_S));
        assert!(table.permits_somewhere(&plain, Permission::Write, NOW_S));
    }

    #[test]
    fn access_requires_grant_that_covers_request() {
        let engine = Identity::new("cert:engine");
        let table = table(&[
            ("cert:engine", Role::Writer, vault(3, 7), 0),
            ("cert:engine", Role::Reader, AccessScope::Namespace(NamespaceId(4)), 0),
            ("cert:engine", Role::Admin, AccessScope::Namespace(NamespaceId(5)), NOW_S),
        ]);
        let may = |permission, scope| table.permits(&engine, permission, scope, NOW_S);
        assert!(may(Permission::Write, vault(3, 7)) && may(Permission::Read, vault(3, 7)));
        assert!(may(Permission::Read, vault(4, 1)) && !may(Permission::Write, vault(4, 1)));
        assert!(!may(Permission::Read, vault(3, 8)) && !may(Permission::Read, vault(5, 1)));
        assert!(!may(Permission::AnyRoleInScope, AccessScope::Cluster));
        assert!(may(Permission::AnyRole, AccessScope::Cluster));
        assert!(table.permits_somewhere(&engine, Permission::Write, NOW_S));
        assert!(!table.permits_somewhere(&engine, Permission::Inspect, NOW_S));
        for outsider in [Identity::plaintext(), Identity::new("cert:engine2")] {
            assert!(!table.permits(&outsider, Permission::AnyRole, AccessScope::Cluster, NOW_S));
            assert!(table.permits(&outsider, Permission::Anyone, AccessScope::Cluster, NOW_S));
        }
        assert!(table.permits(&Identity::local(), Permission::Administer, vault(3, 7), NOW_S));
    }

    #[test]
    fn access_to_metadata_is_limited_to_verification_for_ordinary_roles() {
        let table = table(&[
            ("cert:reader", Role::Reader, AccessScope::Cluster, 0),
            ("cert:engine", Role::Writer, vault(3, 7), 0),
            ("cert:auditor", Role::Auditor, AccessScope::Cluster, 0),
            ("cert:operator", Role::Operator, AccessScope::Cluster, 0),
        ]);
        let system = AccessScope::Vault(VaultRef::SYSTEM);
        let may =
            |name: &str, permission| table.permits(&Identity::new(name), permission, system, NOW_S);
        assert!(may("cert:engine", Permission::Verify) && !may("cert:engine", Permission::Read));
        assert!(
            !may("cert:reader", Permission::Read)
                && !may("cert:reader", Permission::AnyRoleInScope)
        );
        assert!(may("cert:auditor", Permission::Read) && !may("plaintext", Permission::Verify));
        let operator = Identity::new("cert:operator");
        assert!(may(operator.name(), Permission::Verify));
        assert!(table.permits_somewhere(&operator, Permission::Verify, NOW_S));
        assert!(!table.permits_somewhere(&operator, Permission::Write, NOW_S));
    }

    #[test]
    fn tenant_has_a_valid_role_inside_the_namespace() {
        let table = table(&[
            ("cert:engine", Role::Writer, vault(3, 7), 0),
            ("cert:engine", Role::Reader, AccessScope::Namespace(NamespaceId(4)), 0),
            ("cert:engine", Role::Admin, AccessScope::Namespace(NamespaceId(5)), NOW_S),
            ("cert:other", Role::Reader, vault(6, 1), 0),
        ]);
        let engine = Identity::new("cert:engine");
        let is_tenant = |id| table.is_tenant_of(&engine, NamespaceId(id), NOW_S);
        assert_eq!([3, 4, 5, 6].map(is_tenant), [true, true, false, false]);
    }

    #[test]
    fn lost_grant_includes_revoked_and_weakened_grants() {
        let (engine, other) = (Identity::new("cert:engine"), Identity::new("cert:other"));
        let open = AccessTable::default();
        let one = table(&[("cert:engine", Role::Writer, vault(3, 7), 0)]);
        let more = table(&[
            ("cert:engine", Role::Writer, vault(3, 7), 0),
            ("cert:engine", Role::Reader, vault(3, 8), 0),
        ]);
        let weaker = table(&[("cert:engine", Role::Reader, vault(3, 7), 0)]);
        let has_lost_grant = |now: &AccessTable, identity, earlier| {
            now.has_lost_grant(identity, NOW_S, earlier, NOW_S)
        };
        assert!(has_lost_grant(&one, &engine, &open) && !has_lost_grant(&open, &engine, &one));
        assert!(!has_lost_grant(&more, &engine, &one) && has_lost_grant(&one, &engine, &more));
        assert!(has_lost_grant(&weaker, &engine, &one) && !has_lost_grant(&weaker, &other, &one));
        assert!(!has_lost_grant(&one, &Identity::local(), &open));
    }

    #[test]
    fn lost_grant_includes_expired_grant() {
        let engine = Identity::new("cert:engine");
        let table = table(&[("cert:engine", Role::Writer, vault(3, 7), NOW_S + 5)]);
        assert_eq!((table.next_end_s(NOW_S), table.next_end_s(NOW_S + 5)), (Some(NOW_S + 5), None));
        assert!(!table.has_lost_grant(&engine, NOW_S + 4, &table, NOW_S));
        let renewed = self::table(&[("cert:engine", Role::Writer, vault(3, 7), NOW_S + 50)]);
        assert!(!renewed.has_lost_grant(&engine, NOW_S + 5, &table, NOW_S), "it was renewed");
        assert!(table.has_lost_grant(&engine, NOW_S + 5, &table, NOW_S));
        assert!(
            !table.has_lost_grant(&engine, NOW_S + 6, &table, NOW_S + 5),
            "it had nothing any more"
        );
    }
}
