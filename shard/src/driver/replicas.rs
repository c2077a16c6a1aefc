//! Lifecycle of local replicas: lazy opening, removal and quorum recovery.
//!
//! A replica is opened on first use. One that was removed from its shard is stopped and deleted from disk. One whose
//! shard has lost its quorum can be restarted as the sole voter. A stopping replica is never reopened. Requests that
//! name a replica other than the one on disk are ignored, because the node may since have received a new replica of the
//! shard.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use ledger_shard_core::boot::{is_without_state, lost_term};
use ledger_shard_core::destruction::stored_replica;
use ledger_shard_core::effects::{Input, ReplicaBoot, ReplicaStatus, StoppedReplica};
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_types::{NodeId, ReplicaId, ShardId};
use tracing::debug;

use super::EventLoop;
use crate::boot::{BootError, load_shard};
use crate::corruption::retry_transient;
use crate::ingress::ExclusiveJob;
use crate::log_sink::stored_promise;
use crate::reads::StoreView;
use crate::store::Store;

/// The local replicas that are not running, or are about to stop.
pub(super) struct Replicas {
    /// Replicas not used since startup.
    pub(super) hibernated: HashSet<ShardId>,
    /// Replicas removed from their shards.
    removed: BTreeSet<ReplicaId>,
    /// Replicas in quorum recovery that have not restarted yet.
    recovering: BTreeMap<ShardId, QuorumRecovery>,
    pub(super) store: Arc<Store>,
    node: NodeId,
}

impl Replicas {
    /// Tracks `others`, the replicas that do not start immediately. Corrupt ones do not count as hibernated.
    pub(super) fn new(others: &[ReplicaStatus], store: Arc<Store>, node: NodeId) -> Replicas {
        let whole = others.iter().filter(|status| !status.is_corrupt);
        let hibernated = whole.map(|status| status.shard).collect();
        let (removed, recovering) = (BTreeSet::new(), BTreeMap::new());
        Replicas { hibernated, removed, recovering, store, node }
    }

    /// Prevents a removed replica from being reopened. Returns false if the node does not have this replica.
    fn release(&mut self, ended: StoppedReplica) -> bool {
        let view = StoreView::live(&self.store);
        let is_here = stored_replica(&view, self.node, ended.shard) == Some(ended.replica_id);
        if is_here {
            self.hibernated.remove(&ended.shard);
        }
        is_here
    }
}

impl EventLoop {
    /// Starts the initial replicas, and the corrupt ones where possible. The `marked` shards have an unfinished
    /// installation of a snapshot whose files are corrupt.
    pub(super) fn begin(
        &mut self,
        records: Vec<ReplicaBoot>,
        others: &[ReplicaStatus],
        marked: Vec<ShardId>,
    ) {
        self.statuses.changed(others);
        for status in others.iter().filter(|status| status.is_corrupt) {
            self.open_again(status.shard);
        }
        for record in records {
            self.start(record);
        }
        for shard in marked {
            self.corruptions.stopped(shard, "failed to finish snapshot installation");
            self.corruptions.report(shard, true);
        }
    }

    /// Starts a hibernated shard. A corrupt one is not retried.
    pub(super) fn open_hibernated(&mut self, shard: ShardId) -> bool {
        self.replicas.hibernated.remove(&shard);
        self.open_again(shard)
    }

    /// Starts a shard from its current rows.
    pub(super) fn open_again(&mut self, shard: ShardId) -> bool {
        match retry_transient(BootError::is_transient, || self.read(shard)) {
            Ok(record) => self.start(record),
            Err(error) => self.leave_out(shard, &error),
        }
    }

    fn read(&self, shard: ShardId) -> Result<ReplicaBoot, BootError> {
        let begin = Instant::now();
        let record = load_shard(&self.replicas.store, self.replicas.node, shard)?;
        self.metrics.shards_opened.fetch_add(1, Ordering::Relaxed);
        let us = begin.elapsed().as_micros();
        debug!(shard = shard.0, applied = record.applied, us, "opened shard");
        Ok(record)
    }

    fn start(&mut self, record: ReplicaBoot) -> bool {
        let (shard, is_stopped) = (record.shard, is_without_state(&record));
        let term = lost_term(&record, stored_promise(&self.replicas.store, shard));
        self.statuses.opened(&record);
        self.inputs.push(Input::Start(Box::new(record)));
        if term > 0 {
            self.inputs.push(Input::Forgot { shard, term });
        }
        if is_stopped {
            self.corruptions.stopped(shard, "failed to read the shard's applied state row");
        }
        // Also covers a replica that was restarted with a partially installed snapshot.
        if self.corruptions.is_stopped(shard) {
            self.inputs.push(Input::Corrupt { shard, is_stopped: true });
        }
        true
    }

    /// Marks an unreadable shard as stopped. The other shards keep running.
    fn leave_out(&mut self, shard: ShardId, error: &BootError) -> bool {
        assert!(
            !error.is_transient(),
            "a persistent I/O error while opening a shard requires a restart: {error}"
        );
        self.corruptions.stopped(shard, &error.to_string());
        self.statuses.unreadable(shard);
        false
    }

    /// Stops a replica in the core that was removed from its shard.
    pub(super) fn stop_removed(&mut self, ended: StoppedReplica) {
        let StoppedReplica { shard, replica_id } = ended;
        if self.replicas.release(ended) {
            self.replicas.removed.insert(replica_id);
            self.replicas.recovering.remove(&shard);
            self.inputs.push(Input::Stop { shard, replica_id });
        }
    }

    /// Stops a replica in the core for quorum recovery, unless recovery is already in progress.
    pub(super) fn stop_to_recover(&mut self, recovery: QuorumRecovery) {
        let QuorumRecovery { shard, replica_id, .. } = recovery;
        let is_known = self.replicas.recovering.contains_key(&shard);
        if !is_known && self.replicas.release(StoppedReplica { shard, replica_id }) {
            self.replicas.recovering.insert(shard, recovery);
            self.inputs.push(Input::Stop { shard, replica_id });
        }
    }

    /// Queues the exclusive job that destroys or recovers a stopped replica. It runs after the stages have finished
    /// with the replica's rows.
    pub(super) fn end_stopped(&mut self, ended: StoppedReplica) {
        self.statuses.removed(ended.shard);
        let Replicas { removed, recovering, .. } = &self.replicas;
        let job = match recovering.get(&ended.shard) {
            _ if removed.contains(&ended.replica_id) => ExclusiveJob::Destroy(ended),
            Some(recovery) => ExclusiveJob::Recover(*recovery),
            None => unreachable!("a replica stops only on request"),
        };
        self.run_exclusive(job);
    }

    /// Restarts a replica after quorum recovery. It campaigns immediately, since it is the only voter.
    pub(super) fn start_alone(&mut self, shard: ShardId) {
        if self.replicas.recovering.remove(&shard).is_some() {
            self.open_again(shard);
            self.inputs.push(Input::Campaign { shard });
        }
    }
}

/// The shard that an input refers to, if any.
pub(super) fn shard_of(input: &Input) -> Option<ShardId> {
    match input {
        Input::Start(record) => Some(record.shard),
        Input::Message { message, .. } => Some(message.shard),
        &Input::Propose { shard, .. }
        | &Input::Read { shard, .. }
        | &Input::AwaitApplied { shard, .. }
        | &Input::Persisted { shard, .. }
        | &Input::Applied { shard, .. }
        | &Input::Fetched { shard, .. }
        | &Input::Stop { shard, .. }
        | &Input::TransferLeader { shard, .. }
        | &Input::GiveUpLead { shard, .. }
        | &Input::Campaign { shard }
        | &Input::Wake { shard }
        | &Input::NameMembers { shard, .. }
        | &Input::ChangeMembers { shard, .. }
        | &Input::SnapshotCreated { shard, .. }
        | &Input::SnapshotProgress { shard, .. }
        | &Input::Corrupt { shard, .. }
        | &Input::Forgot { shard, .. }
        | &Input::Repaired { shard, .. }
        | &Input::NotInstalled { shard }
        | &Input::LogCorrupt { shard }
        | &Input::LogUnreadable { shard, .. }
        | &Input::SnapshotFetched { shard, .. } => Some(shard),
        Input::Unreachable(_)
        | Input::Ineligible(_)
        | Input::FullDisks(_)
        | Input::FeatureLevel(_)
        | Input::PreferredLeaders(_)
        | Input::Tick => None,
    }
}
