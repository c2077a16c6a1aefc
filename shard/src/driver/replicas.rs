//! The life of this node's replicas: they are opened when they are first used, and some end while the node runs. One that
//! was removed from its shard is then deleted from the disk, and one that lost the majority of its shard goes on alone.
//!
//! Owns which replicas do not run and why, and that nothing opens one that ends. Must never pass a request on that names
//! another replica than the one on the disk: the node may have got the shard back.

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
use crate::damage::{is_passing, outlast_shortage};
use crate::ingress::ExclusiveJob;
use crate::reads::StoreView;
use crate::stages::stored_promise;
use crate::store::Store;

/// The replicas on this node that do not run, or are about to end.
pub(super) struct Replicas {
    /// They were not used since the start.
    pub(super) hibernated: HashSet<ShardId>,
    /// They were removed from their shards.
    removed: BTreeSet<ReplicaId>,
    /// They go on alone, and are not started again yet.
    recovering: BTreeMap<ShardId, QuorumRecovery>,
    pub(super) store: Arc<Store>,
    node: NodeId,
}

impl Replicas {
    /// All replicas but those that run from the start. The damaged ones are not hibernated.
    pub(super) fn new(others: &[ReplicaStatus], store: Arc<Store>, node: NodeId) -> Replicas {
        let whole = others.iter().filter(|status| !status.is_damaged);
        let hibernated = whole.map(|status| status.shard).collect();
        let (removed, recovering) = (BTreeSet::new(), BTreeMap::new());
        Replicas { hibernated, removed, recovering, store, node }
    }

    /// Makes sure that a removed replica is not opened again. False if the node does not have this one.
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
    /// Starts the replicas that run from the beginning, and the damaged ones as far as possible. The `marked` ones have
    /// an unfinished installation of a snapshot whose files are damaged.
    pub(super) fn begin(
        &mut self,
        records: Vec<ReplicaBoot>,
        others: &[ReplicaStatus],
        marked: Vec<ShardId>,
    ) {
        self.statuses.changed(others);
        for status in others.iter().filter(|status| status.is_damaged) {
            self.open_again(status.shard);
        }
        for record in records {
            self.start(record);
        }
        for shard in marked {
            self.damages.stopped(shard, "a snapshot could not be installed to its end");
            self.damages.report(shard, true);
        }
    }

    /// Starts a hibernated shard. A damaged one is not tried again.
    pub(super) fn open_hibernated(&mut self, shard: ShardId) -> bool {
        self.replicas.hibernated.remove(&shard);
        self.open_again(shard)
    }

    /// Starts a shard from its current rows.
    pub(super) fn open_again(&mut self, shard: ShardId) -> bool {
        match outlast_shortage(|| self.read(shard)) {
            Ok(record) => self.start(record),
            Err(error) => self.leave_out(shard, &error),
        }
    }

    fn read(&self, shard: ShardId) -> Result<ReplicaBoot, BootError> {
        let begin = Instant::now();
        let record = load_shard(&self.replicas.store, self.replicas.node, shard)?;
        self.metrics.shards_opened.fetch_add(1, Ordering::Relaxed);
        let us = begin.elapsed().as_micros();
        debug!(shard = shard.0, applied = record.applied, us, "shard opened");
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
            self.damages.stopped(shard, "the row that says what it has reached cannot be read");
        }
        // Also if a snapshot was only partially installed before the replica was restarted.
        if self.damages.is_stopped(shard) {
            self.inputs.push(Input::Damaged { shard, is_stopped: true });
        }
        true
    }

    /// A shard that cannot be read does not run. The others do.
    fn leave_out(&mut self, shard: ShardId, error: &BootError) -> bool {
        assert!(!is_passing(&error.to_string()), "only a new process can open shards: {error}");
        self.damages.stopped(shard, &error.to_string());
        self.statuses.unreadable(shard);
        false
    }

    /// Asks the core to end a replica that was removed from its shard.
    pub(super) fn stop_removed(&mut self, ended: StoppedReplica) {
        let StoppedReplica { shard, replica_id } = ended;
        if self.replicas.release(ended) {
            self.replicas.removed.insert(replica_id);
            self.replicas.recovering.remove(&shard);
            self.inputs.push(Input::Stop { shard, replica_id });
        }
    }

    /// Asks the core to end a replica that is to go on alone, unless it does already.
    pub(super) fn stop_to_recover(&mut self, recovery: QuorumRecovery) {
        let QuorumRecovery { shard, replica_id, .. } = recovery;
        let is_known = self.replicas.recovering.contains_key(&shard);
        if !is_known && self.replicas.release(StoppedReplica { shard, replica_id }) {
            self.replicas.recovering.insert(shard, recovery);
            self.inputs.push(Input::Stop { shard, replica_id });
        }
    }

    /// Gives a replica that has ended to the job that has its rows for itself, once the stages are through with them.
    pub(super) fn end_stopped(&mut self, ended: StoppedReplica) {
        self.statuses.removed(ended.shard);
        let Replicas { removed, recovering, .. } = &self.replicas;
        let job = match recovering.get(&ended.shard) {
            _ if removed.contains(&ended.replica_id) => ExclusiveJob::Destroy(ended),
            Some(recovery) => ExclusiveJob::Recover(*recovery),
            None => unreachable!("a replica ends only when it is asked to"),
        };
        self.log.run_alone(job);
    }

    /// Starts a replica that goes on alone. Nobody else will lead.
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
        | &Input::Damaged { shard, .. }
        | &Input::Forgot { shard, .. }
        | &Input::Repaired { shard, .. }
        | &Input::NotInstalled { shard }
        | &Input::LogDamaged { shard }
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
