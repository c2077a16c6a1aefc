//! The standard gRPC health service and the published `HealthService`.
//!
//! Both report the local node's view and never forward a request.

use std::collections::HashMap;
use std::pin::Pin;
use std::time::Duration;

use ledger_proto::convert::ids;
use ledger_proto::v1;
use ledger_shard::{DiskRoom, VaultRow, VaultStatus};
use ledger_types::access::{AccessScope, Permission};
use ledger_types::{ShardId, VaultRef};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::vaults;
use crate::api::service::Api;
use crate::context::{Check, NodeContext, QUORUM, REPLICAS};
use crate::error::Failure;
use crate::listener::stream_permits::ClientAddress;
use crate::routing::permit::Permit;
use crate::routing::{leaderless_shards, query_failure};
use crate::shards::vault_contact::VaultContact;

/// How often a watched status is polled.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long a vault's health check waits for quorum contact. `vault-status` waits one second for the response.
const CONTACT_WAIT_MAX: Duration = Duration::from_millis(500);
const NO_QUORUM: &str = "this node cannot confirm with a quorum that it is current";
const DISK_SPACE_LOW: &str = "disk space is low on this node";
const DIVERGED: &str = "the vault's local history differs from the one that a quorum signed";

impl Api {
    /// The standard status of a name; `None` if there is no such name. `readiness` and the ledger's own service mean
    /// readiness, so that load balancers avoid a node that cannot serve. The empty name leaves out the quorum check: the
    /// operators' guide uses it as a liveness probe, and restarting every node does not end a partition.
    fn serving_status(&self, service: &str) -> Option<ServingStatus> {
        let passes = |check: &Check| check.failure.is_none() || check.name == QUORUM;
        let serves = match service {
            "" => self.slot.readiness().iter().all(passes),
            "readiness" | "ledger.v1.Ledger" => self.slot.is_ready(),
            "liveness" => self.slot.is_live(),
            _ => return None,
        };
        Some(if serves { ServingStatus::Serving } else { ServingStatus::NotServing })
    }
}

fn status_response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for Api {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = &request.get_ref().service;
        match self.serving_status(service) {
            Some(status) => Ok(Response::new(status_response(status))),
            None => Err(Failure::UnknownService(service.clone()).into()),
        }
    }

    type WatchStream =
        Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send + 'static>>;

    /// Sends the current status and then every change. An unknown service name is reported as a status, as the protocol
    /// requires, since it may become known later. Counts against the same limit as vault watches.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let permit =
            self.acquire_watch_permit(Some(ClientAddress::from_extensions(request.extensions())))?;
        let service = request.into_inner().service;
        let api = self.clone();
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let _held = permit;
            let mut reported = None;
            let mut interval = tokio::time::interval(WATCH_INTERVAL);
            loop {
                interval.tick().await;
                let now = api.serving_status(&service).unwrap_or(ServingStatus::ServiceUnknown);
                if reported.replace(now) != Some(now)
                    && sender.send(Ok(status_response(now))).await.is_err()
                {
                    return;
                }
                if sender.is_closed() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

#[tonic::async_trait]
impl v1::health_service_server::HealthService for Api {
    async fn check(
        &self,
        request: Request<v1::HealthCheckRequest>,
    ) -> Result<Response<v1::HealthCheckResponse>, Status> {
        let permit = Permit::in_request(request.extensions());
        let request = request.into_inner();
        let vault = ids::optional_vault_ref(request.namespace_id, request.vault_id)
            .map_err(Failure::from)?;
        if let Some(vault) = vault {
            if let Some(permit) = permit {
                let scope = AccessScope::Vault(vault);
                permit.with(Permission::AnyRoleInScope).check(self.slot.get()?, scope)?;
            }
            return Ok(Response::new(self.vault_health(vault).await?));
        }
        let mut details = HashMap::new();
        let checks = self.slot.readiness();
        for check in &checks {
            let finding = check.failure.clone().unwrap_or_else(|| "ok".to_owned());
            details.insert(check.name.to_owned(), finding);
        }
        let failed: Vec<&str> =
            checks.iter().filter(|check| check.failure.is_some()).map(|check| check.name).collect();
        let leaderless = self.slot.peek().map_or(0, |context| leaderless_shards(context));
        details.insert("groups-without-leader".to_owned(), leaderless.to_string());
        let warnings = self.slot.peek().map(|context| warnings(context, leaderless));
        let (status, message) = match (failed.as_slice(), warnings.unwrap_or_default()) {
            ([REPLICAS], _) => {
                let message = "local replicas are missing or lagging".to_owned();
                (v1::HealthStatus::Degraded, message)
            }
            ([], warnings) if warnings.is_empty() => (v1::HealthStatus::Healthy, "ok".to_owned()),
            ([], warnings) => (v1::HealthStatus::Degraded, warnings.join(", ")),
            (failed, _) => (v1::HealthStatus::Unavailable, failed.join(", ")),
        };
        let status = status.into();
        Ok(Response::new(v1::HealthCheckResponse { status, message, details }))
    }
}

/// Conditions that need an operator's attention on a node that is ready.
fn warnings(context: &NodeContext, leaderless: usize) -> Vec<String> {
    let corrupt = context.shards.statuses().iter().filter(|status| status.is_corrupt).count();
    let counts = [
        (leaderless as u64, "shards have no known leader"),
        (context.under_replicated_shards() as u64, "shards are under-replicated"),
        (corrupt as u64, "replicas are corrupt"),
        (context.signing.quarantine.count(), "vaults are in quarantine"),
    ];
    let found = counts.iter().filter(|(count, _)| *count > 0);
    let disk = (context.disk_room() != DiskRoom::Ample).then(|| DISK_SPACE_LOW.to_owned());
    found.map(|(count, what)| format!("{count} {what}")).chain(disk).collect()
}

impl Api {
    /// Returns the health of a vault according to this node.
    async fn vault_health(&self, vault: VaultRef) -> Result<v1::HealthCheckResponse, Failure> {
        let context = self.slot.get()?;
        let shard = vaults::known_shard(context, vault)?;
        let mut details = HashMap::from([("group".to_owned(), shard.to_string())]);
        let has_replica = context.shards.leader(shard).is_some();
        let (status, message) = if let Some(size) = context.signing.quarantine.differs_at(vault) {
            details.insert("diverged_at_block".to_owned(), size.saturating_sub(1).to_string());
            (v1::HealthStatus::Unavailable, DIVERGED)
        } else if has_replica {
            replica_health(context, vault, shard).await
        } else if context.has_quorum() {
            (v1::HealthStatus::Healthy, "this node has no replica of the vault's shard")
        } else {
            (v1::HealthStatus::Unavailable, NO_QUORUM)
        };
        if has_replica {
            details.extend(replica_details(context, vault));
        }
        details.extend(
            context.live_leader(shard).map(|node| ("leader_node".to_owned(), node.to_string())),
        );
        Ok(v1::HealthCheckResponse { status: status.into(), message: message.to_owned(), details })
    }
}

/// The health of the local replica of a vault that is not in quarantine.
async fn replica_health(
    context: &NodeContext,
    vault: VaultRef,
    shard: ShardId,
) -> (v1::HealthStatus, &'static str) {
    let read_row = || context.reader.tip(vault).map_err(query_failure);
    let mut contact = VaultContact::new(&context.shards, shard);
    let is_fresh = contact.wait_fresh(CONTACT_WAIT_MAX, read_row).await.is_ok();
    match read_row().ok().as_ref().and_then(closed_reason) {
        Some(reason) => (v1::HealthStatus::Unavailable, reason),
        None if !is_fresh => (v1::HealthStatus::Degraded, NO_QUORUM),
        None if context.disk_room() != DiskRoom::Ample => {
            (v1::HealthStatus::Degraded, DISK_SPACE_LOW)
        }
        None => (v1::HealthStatus::Healthy, "ok"),
    }
}

/// Returns the reason why a vault rejects writes regardless of its shard's state, if any.
fn closed_reason(row: &VaultRow) -> Option<&'static str> {
    match row.status {
        VaultStatus::Restoring => Some("the vault is being restored"),
        VaultStatus::Recovering => Some("the vault is closed until the quorum recovery ends"),
        _ => row.is_released.then_some("the vault is frozen by a move"),
    }
}

/// Returns a vault's local height and state root, and why it rejects writes, if it does. Empty if it is unreadable.
fn replica_details(context: &NodeContext, vault: VaultRef) -> Vec<(String, String)> {
    let Ok(row) = context.reader.tip(vault) else { return Vec::new() };
    let mut details = vec![
        ("height".to_owned(), row.height.to_string()),
        ("state_root".to_owned(), row.state_root.to_string()),
    ];
    details.extend(closed_reason(&row).map(|reason| ("closed".to_owned(), reason.to_owned())));
    details
}
