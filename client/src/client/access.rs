//! Role and authorization management. Responses are not verified.

use ledger_proto::{method, v1};
use ledger_types::access::AccessScope;

use super::Client;
use crate::error::ClientError;

impl Client {
    /// This client's identity and roles, as seen by the responding node.
    pub async fn caller(&self) -> Result<v1::GetCallerResponse, ClientError> {
        self.transport.call(method::GET_CALLER, None, &v1::GetCallerRequest {}).await
    }

    /// Lists all grants and reports whether authorization is enabled.
    pub async fn grants(&self) -> Result<v1::ListGrantsResponse, ClientError> {
        self.transport.call(method::LIST_GRANTS, None, &v1::ListGrantsRequest {}).await
    }

    /// Grants an identity a role in a scope, replacing its previous role there.
    pub async fn set_grant(&self, grant: v1::Grant) -> Result<(), ClientError> {
        let request = v1::SetGrantRequest { grant: Some(grant) };
        self.transport.call(method::SET_GRANT, None, &request).await.map(|_| ())
    }

    /// Revokes an identity's role in a scope.
    pub async fn remove_grant(
        &self,
        identity: &str,
        scope: AccessScope,
    ) -> Result<(), ClientError> {
        let request = v1::RemoveGrantRequest {
            identity: identity.to_owned(),
            namespace_id: scope.namespace().map(Into::into),
            vault_id: scope.vault().map(Into::into),
        };
        self.transport.call(method::REMOVE_GRANT, None, &request).await.map(|_| ())
    }

    /// Enables (`is_closed`) or disables authorization. Rejected if the caller would be unable to undo the change.
    pub async fn set_access_mode(&self, is_closed: bool) -> Result<(), ClientError> {
        let request = v1::SetAccessModeRequest { is_closed };
        self.transport.call(method::SET_ACCESS_MODE, None, &request).await.map(|_| ())
    }
}
