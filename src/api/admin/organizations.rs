//! `OrganizationService` and `VaultService`, used by clients published since May 2026. These clients call a namespace
//! an organization.
//!
//! Most methods are translated into an `AdminService` request or a `_system` command. Changing a vault's retention is
//! implemented in this module.

use std::time::Duration;

use ledger_meta::commands::Retention;
use ledger_meta::commands::{
    CreateNamespace, CreateNamespaceAs, RenameNamespace, SystemCommand, SystemResult,
};
use ledger_proto::convert::ids;
use ledger_proto::convert::organizations::{NewOrganization, organization};
use ledger_proto::v1::get_namespace_request::Lookup;
use ledger_proto::v1::organization_service_server::OrganizationService;
use ledger_proto::v1::vault_service_server::VaultService;
use ledger_proto::{method, v1};
use ledger_shard::{CommandKind, CommandResult, SetRetention};
use ledger_types::{NamespaceId, VaultId, VaultRef};
use tonic::{Request, Response, Status};

use super::metadata_change::change_directory;
use super::namespaces::{make_namespace, wire_namespace};
use super::vaults::retention;
use crate::api::service::{Api, methods};
use crate::error::Failure;
use crate::routing::{Call, Owner};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

methods! {
    OrganizationService {
        create_organization(v1::CreateOrganizationRequest) -> v1::CreateOrganizationResponse;
        update_organization(v1::UpdateOrganizationRequest) -> v1::UpdateOrganizationResponse;
    }

    async fn get_organization(
        &self,
        request: Request<v1::GetOrganizationRequest>,
    ) -> Result<Response<v1::GetOrganizationResponse>, Status> {
        let older = |message: v1::GetOrganizationRequest| {
            let id = organization(message.slug)?;
            Ok(v1::GetNamespaceRequest { lookup: Some(Lookup::NamespaceId(id.into())) })
        };
        let response = self.get_namespace(translate_request(request, older)?).await?;
        Ok(response.map(v1::GetOrganizationResponse::from))
    }

    async fn list_organizations(
        &self,
        request: Request<v1::ListOrganizationsRequest>,
    ) -> Result<Response<v1::ListOrganizationsResponse>, Status> {
        let older = |message: v1::ListOrganizationsRequest| {
            let v1::ListOrganizationsRequest { page_token, page_size, .. } = message;
            Ok(v1::ListNamespacesRequest { page_token, page_size, include_deleted: false })
        };
        let response = self.list_namespaces(translate_request(request, older)?).await?;
        Ok(response.map(|page| {
            let organizations = page.namespaces.into_iter().map(v1::GetOrganizationResponse::from);
            let next_page_token = page.next_page_token;
            v1::ListOrganizationsResponse {
                organizations: organizations.collect(),
                next_page_token,
            }
        }))
    }

    async fn delete_organization(
        &self,
        request: Request<v1::DeleteOrganizationRequest>,
    ) -> Result<Response<v1::DeleteOrganizationResponse>, Status> {
        let older = |message: v1::DeleteOrganizationRequest| {
            let id = organization(message.slug)?;
            Ok(v1::DeleteNamespaceRequest { namespace_id: Some(id.into()) })
        };
        let response = self.delete_namespace(translate_request(request, older)?).await?;
        let kept = self.slot.get()?.config.deleted_retention;
        let retention_days = retention_days(kept);
        Ok(response.map(|deleted| v1::DeleteOrganizationResponse {
            deleted_at: deleted.deleted_at,
            retention_days,
        }))
    }
}

impl Api {
    async fn create_organization(
        &self,
        request: Request<v1::CreateOrganizationRequest>,
    ) -> Result<Response<v1::CreateOrganizationResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let NewOrganization { id, name } = NewOrganization::try_from(&message)?;
        let command = match id {
            Some(id) => SystemCommand::CreateNamespaceAs(CreateNamespaceAs { id, name }),
            None => SystemCommand::CreateNamespace(CreateNamespace { name, shard: None }),
        };
        let local = |owner| create(&call, owner, &command);
        let made = call.serve(method::CREATE_ORGANIZATION, VaultRef::SYSTEM, message, local).await;
        match id {
            Some(_) => made.map_err(|failure| {
                failure.into_retryable("the creation of the organization is not confirmed")
            }),
            None => made,
        }
    }

    async fn update_organization(
        &self,
        request: Request<v1::UpdateOrganizationRequest>,
    ) -> Result<Response<v1::UpdateOrganizationResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let namespace = organization(message.slug)?;
        let name = message.name.clone().map(ids::namespace_name).transpose()?;
        let command =
            name.map(|name| SystemCommand::RenameNamespace(RenameNamespace { namespace, name }));
        let local = |owner| rename(&call, owner, namespace, command.as_ref());
        call.serve(method::UPDATE_ORGANIZATION, VaultRef::SYSTEM, message, local).await
    }
}

/// Translates a request into its older message type, keeping its deadline, client and forwarding state.
fn translate_request<Q, O>(
    request: Request<Q>,
    older: impl FnOnce(Q) -> Result<O, Failure>,
) -> Result<Request<O>, Failure> {
    let (metadata, extensions, message) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, older(message)?))
}

/// Creates a namespace on the leader, or returns the one that an earlier attempt created.
async fn create(
    call: &Call,
    owner: Owner,
    command: &SystemCommand,
) -> Result<v1::CreateOrganizationResponse, Failure> {
    let made = make_namespace(call, owner, command).await?;
    Ok(newest(call, ids::namespace(made.namespace_id)?).await?.into())
}

/// Renames a namespace on the leader if a command is given, and returns the namespace.
async fn rename(
    call: &Call,
    owner: Owner,
    namespace: NamespaceId,
    command: Option<&SystemCommand>,
) -> Result<v1::UpdateOrganizationResponse, Failure> {
    if let Some(command) = command {
        let SystemResult::NamespaceRenamed { .. } = change_directory(call, owner, command).await?
        else {
            return Err(Failure::Internal("unexpected result type for renaming a namespace"));
        };
    }
    Ok(newest(call, namespace).await?.into())
}

/// Reads a namespace, including every change that was acknowledged before this call.
async fn newest(
    call: &Call,
    namespace: NamespaceId,
) -> Result<v1::GetOrganizationResponse, Failure> {
    call.refresh(VaultRef::new(namespace.0, 0)).await?;
    let entity = call.context.directory.copy.namespace(namespace);
    let entity = entity.ok_or(Failure::UnknownNamespace)?;
    Ok(wire_namespace(&call.context, &entity).into())
}

/// Converts the retention of deleted vaults to days, as published clients expect; `None` means forever.
fn retention_days(kept: Option<Duration>) -> u32 {
    let days = kept.map(|kept| kept.as_secs().div_ceil(DAY.as_secs()));
    days.and_then(|days| u32::try_from(days).ok()).unwrap_or(u32::MAX)
}

methods! {
    VaultService {
        delete_vault(v1::DeleteVaultRequest) -> v1::DeleteVaultResponse;
        get_vault(v1::GetVaultRequest) -> v1::GetVaultResponse;
        update_vault(v1::UpdateVaultRequest) -> v1::UpdateVaultResponse;
    }

    async fn create_vault(
        &self,
        request: Request<v1::CreateVaultRequest>,
    ) -> Result<Response<v1::CreateVaultResponse>, Status> {
        let is_repeatable = request.get_ref().slug.is_some();
        let made = self.create_vault(request).await;
        Ok(match is_repeatable {
            true => made.map_err(|failure| failure.into_retryable("the creation of the vault is not confirmed")),
            false => made,
        }?)
    }

    async fn list_vaults(
        &self,
        request: Request<v1::ListVaultPagesRequest>,
    ) -> Result<Response<v1::ListVaultPagesResponse>, Status> {
        let older = |pages| Ok(v1::ListVaultsRequest::from(pages));
        let page = self.list_vaults(translate_request(request, older)?).await?;
        Ok(page.map(v1::ListVaultPagesResponse::from))
    }
}

impl Api {
    async fn update_vault(
        &self,
        request: Request<v1::UpdateVaultRequest>,
    ) -> Result<Response<v1::UpdateVaultResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::writable_vault_ref(message.namespace_id, message.vault_id)?;
        if vault.vault == VaultId(0) {
            let problem =
                "vault 0 holds the namespace's own entities and always retains its full history";
            return Err(Failure::field("vault_id", problem));
        }
        let policy = message.retention_policy.as_ref();
        let wanted = policy.map(|policy| retention(Some(policy))).transpose()?;
        call.admit(vault, 1)?;
        let local = |owner| set_retention(&call, owner, wanted);
        call.serve(method::UPDATE_VAULT, vault, message, local).await
    }
}

/// Changes the retention in the vault's shard, which is the only place that applies it; `None` changes nothing.
async fn set_retention(
    call: &Call,
    owner: Owner,
    wanted: Option<Retention>,
) -> Result<v1::UpdateVaultResponse, Failure> {
    call.writable_row(owner)?;
    if let Some(Retention { blocks: retention_blocks, .. }) = wanted {
        let body = SetRetention { retention_blocks }.encode();
        let CommandResult::RetentionSet =
            call.propose(owner, CommandKind::SetRetention, &body).await?
        else {
            return Err(Failure::Internal("unexpected result type for setting the retention"));
        };
    }
    Ok(v1::UpdateVaultResponse {})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_rounded_up_to_days() {
        for (kept, days) in [(Some(0), 0), (Some(1), 1), (Some(86_400), 1), (Some(86_401), 2)] {
            assert_eq!(retention_days(kept.map(Duration::from_secs)), days, "{kept:?}");
        }
        assert_eq!(retention_days(None), u32::MAX);
    }

    #[test]
    fn translated_request_keeps_metadata_and_extensions() {
        let mut request = Request::new(7);
        request.metadata_mut().insert("traceparent", "a".parse().unwrap());
        request.extensions_mut().insert("client");
        let older = translate_request(request, |number| Ok(number.to_string())).unwrap();
        assert_eq!(older.metadata().get("traceparent").unwrap(), "a");
        assert_eq!(older.extensions().get::<&str>(), Some(&"client"));
        assert_eq!(older.into_inner(), "7");
    }
}
