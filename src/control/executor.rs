//! Drives one operation: steps it, executes its actions, and delivers the responses.
//!
//! An operation runs in its caller's task, and each of its requests in a task of its own. Dropping the future cancels
//! them all.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledger_meta::controllers::peer::{self, PeerError};
use ledger_meta::controllers::{
    Action, LocalCommand, Operation, PeerRequest, PeerResponse, Request, Response, Subject,
};
use ledger_shard::ReplicaBoot;
use ledger_shard::boot::create_shard;
use ledger_types::{NodeId, StoreId};
use tokio::task::{JoinSet, block_in_place, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use super::node::LocalNode;
use super::peer_client;
use crate::cluster::bundle_link::prove_bundle;
use crate::shards::{persist, propose_own, read_index};

/// Minimum interval between two refreshes of the replica statuses, which every changing shard requests.
const REFRESH_INTERVAL_MS: u64 = 25;

/// Executes the actions of controllers on the local node.
pub(super) struct Executor {
    pub(super) node: LocalNode,
    listen_addr: SocketAddr,
    /// The origin of the controllers' clock.
    started: Instant,
    refreshed_at_ms: AtomicU64,
}

impl Executor {
    pub(super) fn new(node: LocalNode, listen_addr: SocketAddr) -> Executor {
        Executor { node, listen_addr, started: Instant::now(), refreshed_at_ms: AtomicU64::new(0) }
    }

    /// The time on the controllers' clock.
    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Sleeps until this time on the controllers' clock; forever without one.
    pub(super) async fn sleep_until(&self, time: Option<Duration>) {
        match time {
            Some(time) => sleep_until(self.started + time).await,
            None => std::future::pending().await,
        }
    }

    /// Runs an operation to completion. `subject` is set if the operation is a scheduled attempt.
    pub(super) async fn drive<T>(
        self: &Arc<Executor>,
        mut operation: Operation<T>,
        subject: Option<Subject>,
    ) -> T {
        let mut revisions = self.node.access.directory.subscribe();
        let mut requests = JoinSet::new();
        loop {
            revisions.mark_unchanged();
            let (actions, result) = match subject.is_some_and(Subject::is_cpu_bound) {
                true => block_in_place(|| operation.step(&self.node, self.now())),
                false => operation.step(&self.node, self.now()),
            };
            for action in actions {
                match action {
                    Action::Command(command) => self.command(command),
                    Action::Request(id, request) => {
                        let response = self.clone().request(request, subject);
                        requests.spawn(async move { (id, response.await) });
                    }
                }
            }
            if let Some(result) = result {
                return result;
            }
            let first = tokio::select! {
                Some(completed) = requests.join_next() => Some(completed),
                _ = revisions.changed(), if operation.watches_metadata() => None,
                () = self.sleep_until(operation.deadline()) => None,
            };
            for completed in
                first.into_iter().chain(std::iter::from_fn(|| requests.try_join_next()))
            {
                match completed.map_err(|failure| failure.try_into_panic()) {
                    Ok((id, response)) => operation.complete(id, response),
                    Err(Ok(panic)) => std::panic::resume_unwind(panic),
                    // The runtime is shutting down.
                    Err(Err(_)) => {}
                }
            }
        }
    }

    /// Handles a request from a peer, or from this node.
    pub(super) async fn serve(
        self: &Arc<Executor>,
        sender: Option<StoreId>,
        request: PeerRequest,
    ) -> Result<PeerResponse, PeerError> {
        #[cfg(feature = "failpoints")]
        if let Some(operation) = super::fail_points::serve(&request) {
            return self.drive(operation, None).await;
        }
        self.drive(Operation::new(move |cx| peer::serve(cx, sender, &request)), None).await
    }

    fn command(&self, command: LocalCommand) {
        let (shards, leaders) = (&self.node.access.shards, &self.node.access.leaders);
        match command {
            LocalCommand::Wake(shard) => shards.wake(shard),
            LocalCommand::Campaign(shard) => shards.campaign(shard),
            LocalCommand::RefreshStatuses => {
                let now_ms = shards.monotonic_ms();
                if now_ms >= self.refreshed_at_ms.load(Ordering::Relaxed) + REFRESH_INTERVAL_MS {
                    self.refreshed_at_ms.store(now_ms, Ordering::Relaxed);
                    shards.refresh();
                }
            }
            LocalCommand::SuspectLeader { shard, node } => leaders.suspect(shard, node),
            LocalCommand::ChangeMembers { shard, epoch, change } => {
                shards.change_members(shard, epoch, change);
            }
            LocalCommand::TransferLeader { shard, to } => shards.transfer(shard, to),
            LocalCommand::NameMembers { shard, members } => shards.name_members(shard, members),
            LocalCommand::DestroyReplica { shard, replica_id } => shards.destroy(shard, replica_id),
            LocalCommand::DeleteReleased(vault) => shards.delete_released(vault),
            LocalCommand::RecoverQuorum(recovery) => shards.recover_quorum(recovery),
        }
    }

    /// Executes a controller's request. The future is boxed because it is recursive: a request to this node runs an
    /// operation.
    #[cfg_attr(not(feature = "failpoints"), expect(unused_variables))]
    fn request(
        self: Arc<Executor>,
        request: Request,
        subject: Option<Subject>,
    ) -> Pin<Box<dyn Future<Output = Response> + Send>> {
        #[cfg(feature = "failpoints")]
        if let Some(subject) = subject {
            let execute = |request| self.execute(request);
            return Box::pin(super::fail_points::intercept(subject, request, execute));
        }
        Box::pin(self.execute(request))
    }

    async fn execute(self: Arc<Executor>, request: Request) -> Response {
        let access = &self.node.access;
        let done = |is_done: bool, error: &str| {
            Response::Done(if is_done { Ok(()) } else { Err(error.to_owned()) })
        };
        match request {
            Request::Propose { shard, command } => {
                Response::Proposed(propose_own(&access.shards, shard, command).await)
            }
            Request::ReadIndex { shard, timeout } => {
                Response::ReadIndex(read_index(&access.shards, shard, timeout).await.map(drop))
            }
            // Syncing the log also makes all earlier writes durable.
            Request::Sync => {
                done(persist(&access.shards, Vec::new()).await, "the node is shutting down")
            }
            Request::CreateReplica(record) => Response::Done(self.create_replica(*record).await),
            Request::ConfirmEntity { key, value } => {
                done(access.had(&key, &value).await, "no quorum of _system confirms the value")
            }
            Request::LookupVault(vault) => {
                done(access.directory.lookup_vault(vault).await, "no replica of _system responded")
            }
            Request::ProveBundle(sequence) => {
                let proof = prove_bundle(access, self.listen_addr, sequence).await;
                Response::Proof(proof.map_err(|error| error.to_string()))
            }
            Request::Peer { node, request, timeout } => {
                let response = tokio::time::timeout(timeout, self.call(node, request, timeout));
                Response::Peer(
                    response.await.unwrap_or_else(|_| Err("request timed out".to_owned())),
                )
            }
        }
    }

    async fn create_replica(&self, record: ReplicaBoot) -> Result<(), String> {
        let (store, shards) = (self.node.store.clone(), self.node.access.shards.clone());
        // The blocking task cannot be cancelled, so a replica that is created is always started.
        let created = spawn_blocking(move || {
            create_shard(&store, &record, &[]).map_err(|error| error.to_string())?;
            shards.start(record);
            Ok(())
        });
        created.await.unwrap_or_else(|failure| Err(failure.to_string()))
    }

    async fn call(
        self: &Arc<Executor>,
        node: NodeId,
        request: PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, String> {
        let access = &self.node.access;
        if node != access.identity.node {
            return peer_client::call(access, node, request, timeout).await;
        }
        self.serve(Some(access.identity.store), request).await.map_err(|error| error.to_string())
    }
}
