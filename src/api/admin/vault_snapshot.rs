//! `CreateSnapshot`: writes the current contents of a vault to a file on a node that has a replica.
//!
//! The snapshot is written from one view of the store on a separate thread, so it never delays the driver, apply or
//! request threads. Writing stops at the request's deadline or when the client disconnects.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use ledger_proto::convert::{Consistency, ids};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_router::Reach;
use ledger_shard::{VaultRow, lower_thread_priority};
use ledger_types::VaultRef;
use tonic::{Request, Response};

use crate::api::service::Api;
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::{Call, Destination, Owner, ReadTarget, query_failure};
use crate::vault_snapshots::{VaultSnapshot, VaultSnapshotError, Writer};

impl Api {
    /// Writes a snapshot of this node's own replica. Without a replica, or if it is quarantined, forwards the request
    /// to another node. The snapshot contains every write that was acknowledged before the request.
    pub(crate) async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Result<Response<v1::CreateSnapshotResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let owner = match call.destination(vault, Reach::AnyReplica, 0).await? {
            Destination::Local(owner) => owner,
            Destination::Remote(remote) => {
                return call.forward(method::CREATE_SNAPSHOT, remote, message).await.map_err(
                    |failure| {
                        failure.into_retryable("the response to the snapshot request was lost")
                    },
                );
            }
        };
        call.owned_row(owner)?;
        let Ok(permit) = self.snapshots.clone().try_acquire_owned() else {
            return Err(Failure::Overloaded);
        };
        // If the request was forwarded, the response must reach the forwarding node in time.
        let until = Instant::now() + call.deadline.check()? * 9 / 10;
        let caught_up = tokio::time::timeout_at(until.into(), catch_up(&call, owner));
        caught_up
            .await
            .map_err(|_| Failure::not_ready("the local replica is behind its leader"))??;
        // Dropping the request drops this guard, which cancels the snapshot.
        let client = Arc::new(());
        let (context, waiting) = (call.context.clone(), Arc::downgrade(&client));
        let writing = tokio::task::spawn_blocking(move || {
            let _held = permit;
            let go_on = || {
                waiting.strong_count() > 0
                    && Instant::now() < until
                    && !context.draining.load(Ordering::Relaxed)
                    // A lagging replica may be installing a Raft snapshot right now.
                    && context.shards.is_readable(owner.shard)
            };
            write_blocking(&context, vault, &go_on)
        });
        let written = writing.await.map_err(|_| Failure::Internal("the snapshot task failed"))?;
        let failed = |error| snapshot_failure(&call.context, vault, until, error);
        let snapshot = written.map_err(failed)?;
        Ok(call.respond(owner.shard, snapshot_response(&call.context, snapshot)))
    }
}

/// Waits until this replica has every block acknowledged before the request. Only the leader knows which these are.
async fn catch_up(call: &Call, owner: Owner) -> Result<(), Failure> {
    let vault = owner.vault;
    // The read originates on this node, so it may be forwarded even if the client's request was.
    let own = call.as_internal();
    let probe = v1::ReadRequest {
        namespace_id: Some(vault.namespace.into()),
        vault_id: Some(vault.vault.into()),
        // The key is arbitrary: only the height in the response is used.
        key: "height".to_owned(),
        consistency: v1::ReadConsistency::from(Consistency::Linearizable).into(),
    };
    let local = |row: &VaultRow, _: &v1::ReadRequest| {
        Ok(v1::ReadResponse { value: None, block_height: row.height })
    };
    let target = ReadTarget::existing(vault, Consistency::Linearizable);
    let height = own.read(method::READ, target, probe, local).await?.into_inner().block_height;
    let is_reached = || call.owned_row(owner).map(|row| row.height >= height);
    call.context.blocks.wait_until(vault, is_reached).await
}

/// Writes the snapshot on a dedicated thread, so that its lower priority affects nothing else.
fn write_blocking(
    context: &NodeContext,
    vault: VaultRef,
    go_on: &(dyn Fn() -> bool + Sync),
) -> Result<VaultSnapshot, VaultSnapshotError> {
    let identity = &context.identity;
    let writer = Writer { cluster: &identity.domain, node: &identity.name };
    let write = || {
        lower_thread_priority();
        context.vault_snapshots.create(&context.reader, vault, writer, &go_on)
    };
    std::thread::scope(|scope| scope.spawn(write).join()).expect("writing does not panic")
}

fn snapshot_failure(
    context: &NodeContext,
    vault: VaultRef,
    until: Instant,
    error: VaultSnapshotError,
) -> Failure {
    match error {
        VaultSnapshotError::Query(error) => query_failure(error),
        VaultSnapshotError::Deleted => Failure::deleted(vault),
        VaultSnapshotError::Stopped if context.draining.load(Ordering::Relaxed) => {
            Failure::Draining
        }
        VaultSnapshotError::Stopped if Instant::now() < until => {
            Failure::not_ready("the local replica is being rebuilt")
        }
        VaultSnapshotError::Stopped => Failure::Deadline,
        VaultSnapshotError::DiskSpace { free, min } => Failure::DiskSpace { free, min },
        error @ VaultSnapshotError::File { .. } => Failure::File(error.to_string()),
    }
}

fn snapshot_response(context: &NodeContext, snapshot: VaultSnapshot) -> v1::CreateSnapshotResponse {
    v1::CreateSnapshotResponse {
        block_height: snapshot.height,
        state_root: Some(snapshot.state_root.into()),
        snapshot_path: snapshot.path.to_string_lossy().into_owned(),
        node_id: Some(v1::NodeId { id: context.identity.name.clone() }),
    }
}
