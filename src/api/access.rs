//! `AccessService`: manages grants and enables or disables authorization.
//!
//! A client cannot enable authorization if that would lock it out.

use std::sync::Arc;
use std::time::Duration;

use ledger_meta::commands::SystemCommand;
use ledger_meta::commands::{RemoveGrant, SetAccessMode, SetGrant};
use ledger_proof::system_entity::GrantEntity;
use ledger_proto::convert::ids;
use ledger_proto::v1::access_service_server::AccessService;
use ledger_proto::{method, v1};
use ledger_router::Identity;
use ledger_types::VaultRef;
use ledger_types::access::{AccessScope, Permission, Role};
use tonic::{Request, Response, Status};

use super::admin::metadata_change::change_directory;
use crate::api::service::{Api, methods};
use crate::context::NodeContext;
use crate::error::Failure;
use crate::listener::connections::Caller;
use crate::routing::Call;

/// How long to wait for a change that another node has acknowledged to reach the local metadata.
const GRANT_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);

methods! {
    AccessService {
        get_caller(v1::GetCallerRequest) -> v1::GetCallerResponse;
        list_grants(v1::ListGrantsRequest) -> v1::ListGrantsResponse;
        set_grant(v1::SetGrantRequest) -> v1::SetGrantResponse;
        remove_grant(v1::RemoveGrantRequest) -> v1::RemoveGrantResponse;
        set_access_mode(v1::SetAccessModeRequest) -> v1::SetAccessModeResponse;
    }
}

impl Api {
    pub(crate) async fn get_caller(
        &self,
        request: Request<v1::GetCallerRequest>,
    ) -> Result<Response<v1::GetCallerResponse>, Failure> {
        let identity = sender(&request);
        let (call, _) = Call::begin(&self.slot, request)?;
        let access = call.context.directory.access()?;
        Ok(Response::new(v1::GetCallerResponse {
            identity: identity.name().to_owned(),
            is_closed: access.is_enforced(),
            grants: access.grants_of(&identity).map(wire_grant).collect(),
        }))
    }

    pub(crate) async fn list_grants(
        &self,
        request: Request<v1::ListGrantsRequest>,
    ) -> Result<Response<v1::ListGrantsResponse>, Failure> {
        let (call, _) = Call::begin(&self.slot, request)?;
        let access = call.context.directory.access()?;
        let grants = access.grants().map(wire_grant).collect();
        Ok(Response::new(v1::ListGrantsResponse { grants, is_closed: access.is_enforced() }))
    }

    pub(crate) async fn set_grant(
        &self,
        request: Request<v1::SetGrantRequest>,
    ) -> Result<Response<v1::SetGrantResponse>, Failure> {
        let identity = sender(&request);
        let (call, mut message) = Call::begin(&self.slot, request)?;
        let grant =
            message.grant.as_mut().ok_or_else(|| Failure::field("grant", "grant is missing"))?;
        // In a forwarded request, the forwarding node has already set this field.
        if call.forwarder.is_none() {
            identity.name().clone_into(&mut grant.granted_by);
        }
        let command = SystemCommand::SetGrant(SetGrant { grant: grant_of(grant)? });
        let local = async |owner| {
            change_directory(&call, owner, &command).await.map(|_| v1::SetGrantResponse {})
        };
        call.serve(method::SET_GRANT, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn remove_grant(
        &self,
        request: Request<v1::RemoveGrantRequest>,
    ) -> Result<Response<v1::RemoveGrantResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let scope = ids::access_scope(message.namespace_id, message.vault_id)?;
        let identity = message.identity.clone();
        let command = SystemCommand::RemoveGrant(RemoveGrant { identity, scope });
        let local = async |owner| {
            change_directory(&call, owner, &command).await.map(|_| v1::RemoveGrantResponse {})
        };
        call.serve(method::REMOVE_GRANT, VaultRef::SYSTEM, message, local).await
    }

    pub(crate) async fn set_access_mode(
        &self,
        request: Request<v1::SetAccessModeRequest>,
    ) -> Result<Response<v1::SetAccessModeResponse>, Failure> {
        let identity = sender(&request);
        let (call, message) = Call::begin(&self.slot, request)?;
        let is_closed = message.is_closed;
        if is_closed && self.peers.local().credentials.lacks_join_secret() {
            let problem = "without a join secret, any node can join the cluster and read its data; set LEDGER_JOIN_SECRET_FILE first";
            return Err(Failure::AccessRejected(problem.to_owned()));
        }
        if is_closed && call.forwarder.is_none() && !stays_admin(&call.context, &identity).await {
            let who = identity.name();
            let problem = format!(
                "enabling authorization would lock out {who}; grant it the role admin first"
            );
            return Err(Failure::AccessRejected(problem));
        }
        let command = SystemCommand::SetAccessMode(SetAccessMode { is_closed });
        let local = async |owner| {
            change_directory(&call, owner, &command).await.map(|_| v1::SetAccessModeResponse {})
        };
        call.serve(method::SET_ACCESS_MODE, VaultRef::SYSTEM, message, local).await
    }
}

/// Returns the identity of the request's sender.
fn sender<T>(request: &Request<T>) -> Identity {
    let caller = request.extensions().get::<Arc<Caller>>();
    caller.map_or_else(Identity::plaintext, |caller| caller.identity().clone())
}

/// Returns true if the sender could disable authorization again. Waits briefly, because a new grant may not have
/// reached this node yet.
async fn stays_admin(context: &NodeContext, identity: &Identity) -> bool {
    let is_admin = || {
        let (access, now_s) = (context.directory.access(), context.now_s());
        let (permission, scope) = (Permission::Administer, AccessScope::Cluster);
        access.is_ok_and(|all| all.grants_permit(identity, permission, scope, now_s))
    };
    context.directory.wait_until(GRANT_PROPAGATION_TIMEOUT, is_admin).await
}

fn grant_of(wire: &v1::Grant) -> Result<GrantEntity, Failure> {
    let role = u8::try_from(wire.role).ok().and_then(Role::from_number);
    Ok(GrantEntity {
        identity: wire.identity.clone(),
        scope: ids::access_scope(wire.namespace_id, wire.vault_id)?,
        role: role.ok_or_else(|| Failure::field("grant.role", "grant.role is not a valid role"))?,
        expires_at_s: wire.expires_at,
        granted_by: wire.granted_by.clone(),
    })
}

fn wire_grant(grant: &GrantEntity) -> v1::Grant {
    v1::Grant {
        identity: grant.identity.clone(),
        role: i32::from(grant.role as u8),
        namespace_id: grant.scope.namespace().map(Into::into),
        vault_id: grant.scope.vault().map(Into::into),
        expires_at: grant.expires_at_s,
        granted_by: grant.granted_by.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_round_trips_and_errors_name_the_field() {
        let wire = v1::Grant {
            identity: "cert:a".to_owned(),
            role: v1::Role::Writer.into(),
            namespace_id: Some(v1::NamespaceId { id: 3 }),
            vault_id: Some(v1::VaultId { id: 0 }),
            expires_at: 5,
            granted_by: "local".to_owned(),
        };
        let grant = grant_of(&wire).unwrap();
        assert_eq!(
            (grant.role, grant.scope),
            (Role::Writer, AccessScope::Vault(VaultRef::new(3, 0)))
        );
        assert_eq!(wire_grant(&grant), wire);
        for (role, name) in Role::ALL {
            let wire = v1::Role::try_from(i32::from(role as u8)).unwrap().as_str_name();
            assert_eq!(wire, format!("ROLE_{}", name.to_uppercase()));
        }
        let unknown = v1::Grant { role: 9, ..wire.clone() };
        assert!(
            matches!(grant_of(&unknown), Err(Failure::Field { field, .. }) if field == "grant.role")
        );
        let vault_alone = v1::Grant { namespace_id: None, ..wire };
        assert!(matches!(grant_of(&vault_alone), Err(Failure::Field { .. })));
    }
}
