//! Keys and value encodings of role grants and of the marker that enables authorization.

use ledger_types::access::{AccessScope, IDENTITY_BYTES_MAX, Role};

use super::SystemEntity;
use crate::encoding::{DecodeError, Field as _, Reader, Writer};
use crate::hash;

/// Key of the marker that enables authorization. Without it, every caller has full access.
pub const AUTH_ENABLED_KEY: &str = "access/closed";
/// Prefix of the keys of all grants.
pub const GRANT_PREFIX: &str = "grant/";

/// Prefix of the keys of an identity's grants. Hashed, because it may be longer than a key.
pub fn grant_prefix(identity: &str) -> String {
    let digest = hash::plain(identity.as_bytes());
    let hex: String = digest.0.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{GRANT_PREFIX}{hex}/")
}

/// Key of the role that an identity has in a scope.
pub fn grant_key(identity: &str, scope: AccessScope) -> String {
    format!("{}{scope}", grant_prefix(identity))
}

/// A role that an identity has in a scope.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GrantEntity {
    /// The identity that holds the role.
    pub identity: String,
    /// The scope in which the role applies.
    pub scope: AccessScope,
    /// The granted role.
    pub role: Role,
    /// Expiry time in Unix seconds; 0 means never.
    pub expires_at_s: u64,
    /// The identity that granted the role.
    pub granted_by: String,
}

impl GrantEntity {
    /// True unless the grant has expired.
    pub fn is_valid(&self, now_s: u64) -> bool {
        self.expires_at_s == 0 || now_s < self.expires_at_s
    }
}

impl SystemEntity for GrantEntity {
    const KIND: &'static str = "grant entity";

    fn write(&self, writer: &mut Writer<'_>) {
        writer.bytes_u16(self.identity.as_bytes());
        self.scope.write_field(writer);
        self.role.write_field(writer);
        writer.u64(self.expires_at_s);
        writer.bytes_u16(self.granted_by.as_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<GrantEntity, DecodeError> {
        Ok(GrantEntity {
            identity: reader.text_u16("identity", IDENTITY_BYTES_MAX)?.to_owned(),
            scope: AccessScope::read_field(reader, "scope")?,
            role: Role::read_field(reader, "role")?,
            expires_at_s: reader.u64("end of a grant")?,
            granted_by: reader.text_u16("granted_by", IDENTITY_BYTES_MAX)?.to_owned(),
        })
    }
}

/// The marker that authorization is enabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuthEnabledEntity {
    /// When authorization was enabled, in Unix nanoseconds.
    pub closed_at_ns: u64,
}

impl SystemEntity for AuthEnabledEntity {
    const KIND: &'static str = "closed entity";

    crate::fields!(closed_at_ns);
}

#[cfg(test)]
mod tests {
    use ledger_types::{NamespaceId, VaultRef};

    use super::*;

    #[test]
    fn grant_encoding_is_stable() {
        let grant = GrantEntity {
            identity: "cert:a".to_owned(),
            scope: AccessScope::Vault(VaultRef::new(3, 7)),
            role: Role::Writer,
            expires_at_s: 5,
            granted_by: "local".to_owned(),
        };
        let bytes = grant.encode();
        let numbers = |number: u64| number.to_be_bytes();
        let expected = [
            &[1, 0, 6][..],
            b"cert:a",
            &[1],
            &numbers(3),
            &[1],
            &numbers(7),
            &[2],
            &numbers(5),
            &[0, 5],
            b"local",
        ];
        assert_eq!(bytes, expected.concat());
        assert_eq!(GrantEntity::decode(&bytes), Ok(grant.clone()));
        assert!(GrantEntity::decode(&bytes[..bytes.len() - 1]).is_err());
        let everything = GrantEntity { scope: AccessScope::Cluster, ..grant };
        assert_eq!(GrantEntity::decode(&everything.encode()), Ok(everything.clone()));
        let mut vault_alone = everything.encode();
        // The flag of the vault.
        vault_alone[10] = 1;
        assert!(GrantEntity::decode(&vault_alone).is_err());
        assert_eq!(
            AuthEnabledEntity { closed_at_ns: 4 }.encode(),
            [&[1][..], &numbers(4)].concat()
        );
    }

    #[test]
    fn grant_keys_are_distinct_per_identity() {
        let key = grant_key("cert:a", AccessScope::Namespace(NamespaceId(3)));
        assert!(key.starts_with(&grant_prefix("cert:a")) && key.ends_with("/3"));
        assert_eq!(key.len(), GRANT_PREFIX.len() + 64 + 2);
        assert_ne!(grant_prefix("cert:a"), grant_prefix("cert:b"));
    }

    #[test]
    fn grant_expires_at_its_expiry_time() {
        let grant = |expires_at_s| GrantEntity {
            identity: String::new(),
            scope: AccessScope::Cluster,
            role: Role::Reader,
            expires_at_s,
            granted_by: String::new(),
        };
        assert!(grant(0).is_valid(u64::MAX) && grant(5).is_valid(4) && !grant(5).is_valid(5));
    }
}
