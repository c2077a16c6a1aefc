//! Authorization commands: grant and revoke roles, and enable or disable authorization.
//!
//! While authorization is enabled, the cluster always keeps at least one permanent administrator.

use ledger_proof::encoding::{DecodeError, Field as _, Reader, Writer};
use ledger_proof::system_entity::{
    AUTH_ENABLED_KEY, AuthEnabledEntity, GRANT_PREFIX, GrantEntity, SystemEntity as _, grant_key,
};
use ledger_types::access::{AccessScope, IDENTITY_BYTES_MAX, Permission, is_identity};

use crate::draft::Draft;
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply};
use crate::result::{SystemFault, SystemRejection, SystemResult, reject_if};

/// Maximum number of grants in a cluster. Every node keeps all of them in memory.
pub const GRANTS_MAX: u64 = 10_000;

/// Grants an identity a role in a scope, replacing its previous role in that scope.
///
/// Fields: those of the [`GrantEntity`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetGrant {
    /// Grant to store.
    pub grant: GrantEntity,
}

impl MetadataCommand for SetGrant {
    fn check(&self) -> Result<(), InvalidCommand> {
        let GrantEntity { identity, granted_by, .. } = &self.grant;
        match is_identity(identity) && granted_by.len() <= IDENTITY_BYTES_MAX {
            true => Ok(()),
            false => Err(InvalidCommand::Identity),
        }
    }

    fn write(&self, out: &mut Writer<'_>) {
        self.grant.write(out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<SetGrant, DecodeError> {
        Ok(SetGrant { grant: GrantEntity::read(reader)? })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let key = grant_key(&self.grant.identity, self.grant.scope);
        let is_new = draft.get_bytes(&key)?.is_none();
        if is_new && draft.list::<GrantEntity>(GRANT_PREFIX)?.len() as u64 >= GRANTS_MAX {
            return Err(SystemRejection::TooManyGrants { max: GRANTS_MAX }.into());
        }
        draft.put(key, &self.grant);
        unless_locked_out(draft)
    }
}

/// Returns the result of a grant change, or rejects it if no administrator would remain.
fn unless_locked_out(draft: &Draft<'_>) -> Reply {
    let is_closed = draft.get::<AuthEnabledEntity>(AUTH_ENABLED_KEY)?.is_some();
    reject_if(is_closed && !has_admin(draft)?, SystemRejection::NoAdmin)?;
    Ok(SystemResult::GrantsChanged)
}

/// True if some identity has a non-expiring grant to administer the whole cluster.
fn has_admin(draft: &Draft<'_>) -> Result<bool, SystemFault> {
    let grants = draft.list::<GrantEntity>(GRANT_PREFIX)?;
    Ok(grants.iter().any(|grant| {
        grant.scope == AccessScope::Cluster
            && grant.role.allows(Permission::Administer)
            && grant.expires_at_s == 0
    }))
}

/// Revokes the role that an identity has in a scope.
///
/// Fields: `identity (u16 len) ‖ scope`, as in a grant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemoveGrant {
    /// The identity that has the role.
    pub identity: String,
    /// The scope of the role.
    pub scope: AccessScope,
}

impl MetadataCommand for RemoveGrant {
    fn check(&self) -> Result<(), InvalidCommand> {
        if is_identity(&self.identity) { Ok(()) } else { Err(InvalidCommand::Identity) }
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.bytes_u16(self.identity.as_bytes());
        self.scope.write_field(out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<RemoveGrant, DecodeError> {
        let identity = reader.text_u16("identity", IDENTITY_BYTES_MAX)?.to_owned();
        Ok(RemoveGrant { identity, scope: AccessScope::read_field(reader, "scope")? })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let key = grant_key(&self.identity, self.scope);
        reject_if(draft.get_bytes(&key)?.is_none(), SystemRejection::NoGrant)?;
        draft.delete(key);
        unless_locked_out(draft)
    }
}

/// Enables or disables authorization.
///
/// Fields: `is_closed u8`, 0 or 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SetAccessMode {
    /// True enables authorization. False allows every request.
    pub is_closed: bool,
}

impl MetadataCommand for SetAccessMode {
    fn write(&self, out: &mut Writer<'_>) {
        out.flag(self.is_closed);
    }

    fn read(reader: &mut Reader<'_>) -> Result<SetAccessMode, DecodeError> {
        Ok(SetAccessMode { is_closed: reader.flag("is_closed")? })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let was_closed = draft.get::<AuthEnabledEntity>(AUTH_ENABLED_KEY)?.is_some();
        match self.is_closed {
            true if !has_admin(draft)? => return Err(SystemRejection::NoAdmin.into()),
            true if !was_closed => {
                let closed_at_ns = draft.time_ns;
                draft.put(AUTH_ENABLED_KEY.to_owned(), &AuthEnabledEntity { closed_at_ns });
            }
            false if was_closed => draft.delete(AUTH_ENABLED_KEY.to_owned()),
            _ => {}
        }
        Ok(SystemResult::AccessModeSet { is_closed: self.is_closed })
    }
}

#[cfg(test)]
mod tests {
    use crate::script::run;

    #[test]
    fn grant_replaces_role_in_same_scope() {
        run("grant reader plaintext                => refused: the cluster is not bootstrapped yet
             found a                               => founded
             grant reader cert:engine on=3/7       => granted
             grant writer cert:engine on=3/7       => granted
             grant writer cert:engine on=3/7       => granted, nothing changed
             grant auditor cert:engine on=3        => granted
             grants cert:engine                    => auditor on 3, writer on 3/7
             grant none cert:engine on=3/7         => granted
             grant none cert:engine on=3/7         => refused: grant not found
             grants cert:engine                    => auditor on 3");
    }

    #[test]
    fn authorization_requires_a_permanent_admin() {
        run("found a                               => founded
             close                                 => refused: authorization requires at least one permanent cluster-wide admin grant
             grant admin cert:ann on=3             => granted
             close                                 => refused: authorization requires at least one permanent cluster-wide admin grant
             grant admin cert:ann until=9999999999 => granted
             close                                 => refused: authorization requires at least one permanent cluster-wide admin grant
             grant admin cert:ann                  => granted
             close                                 => closed
             close                                 => closed, nothing changed
             grant none cert:ann                   => refused: authorization requires at least one permanent cluster-wide admin grant
             grant operator cert:ann               => refused: authorization requires at least one permanent cluster-wide admin grant
             grant admin cert:bob                  => granted
             grant none cert:ann                   => granted
             open                                  => open
             open                                  => open, nothing changed
             grant none cert:bob                   => granted");
    }
}
