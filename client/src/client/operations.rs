//! Operator requests that target a single node.
//!
//! These calls are not retried, so that the caller can see that a node is unresponsive.

use ledger_proto::convert::ids;
use ledger_proto::{method, v1};
use ledger_types::{NamespaceId, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::wire::wire_vault;

impl Client {
    /// Fetches a page from the in-memory log buffer of the node at `address`.
    pub async fn log_lines_of(
        &self,
        address: &str,
        request: &v1::GetLogLinesRequest,
    ) -> Result<v1::GetLogLinesResponse, ClientError> {
        self.transport.call_node(method::GET_LOG_LINES, address, request).await
    }

    /// Metrics and settings of the node at `address`.
    pub async fn diagnostics_of(
        &self,
        address: &str,
    ) -> Result<v1::GetDiagnosticsResponse, ClientError> {
        let request = v1::GetDiagnosticsRequest {};
        self.transport.call_node(method::GET_DIAGNOSTICS, address, &request).await
    }

    /// Transfers leadership of one shard, or of all shards, from the node at `address` to other voters. `node` must be
    /// that node's name. Takes a few seconds if no other voter can take over.
    pub async fn step_down(
        &self,
        address: &str,
        node: &str,
        shard: Option<u64>,
    ) -> Result<v1::StepDownResponse, ClientError> {
        let request = v1::StepDownRequest { node: node.to_owned(), shard };
        self.transport.call_node(method::STEP_DOWN, address, &request).await
    }

    /// Rebuilds a quarantined vault on the node at `address`; `force` retries a rebuild that failed before. The
    /// response reports progress: poll until it is done.
    pub async fn recover_vault(
        &self,
        address: &str,
        vault: VaultRef,
        force: bool,
    ) -> Result<v1::RecoverVaultResponse, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::RecoverVaultRequest { namespace_id, vault_id, force };
        self.transport.call_node(method::RECOVER_VAULT, address, &request).await
    }

    /// Resolves a namespace name using the metadata cache of the node at `address`. Applications should use
    /// [`Client::namespace_by_name`].
    pub async fn namespace_at(
        &self,
        address: &str,
        name: &str,
    ) -> Result<NamespaceId, ClientError> {
        let lookup = Some(v1::get_namespace_request::Lookup::Name(name.to_owned()));
        let request = v1::GetNamespaceRequest { lookup };
        let found = self.transport.call_node(method::GET_NAMESPACE, address, &request).await?;
        ids::namespace(found.namespace_id).map_err(|_| ClientError::Malformed("namespace_id"))
    }

    /// Health of a vault's replica on the node at `address`.
    pub async fn vault_health_of(
        &self,
        address: &str,
        vault: VaultRef,
    ) -> Result<v1::HealthCheckResponse, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::HealthCheckRequest { namespace_id, vault_id };
        self.transport.call_node(method::CHECK, address, &request).await
    }
}
