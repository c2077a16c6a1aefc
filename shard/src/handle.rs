//! The node's interface to its shards: submits requests, and exposes completions and per-shard status.
//!
//! Handle methods never wait for the driver or do its work.

mod busy_vaults;
mod changes;
mod leases;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam::channel::Sender;
use ledger_shard_core::command::{CommandKind, check_command};
use ledger_shard_core::destruction::ReleasedVault;
use ledger_shard_core::disks::DiskRoom;
use ledger_shard_core::effects::{
    Input, MemberChange, Now, RaftMessage, Rejection, Replica, ReplicaBoot, ReplicaStatus, Role,
    SnapshotPhase, StoppedReplica,
};
use ledger_shard_core::entry::Command;
use ledger_shard_core::quorum_contact::ContactLimits;
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_shard_core::snapshot::SnapshotId;
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};

use crate::callbacks::{ProposeCompletion, ReadCompletion, RowsCompletion};
use crate::clock::Clock;
use crate::corruption::CorruptReplicas;
use crate::disk_space_tracker::DiskSpaceTracker;
use crate::fair_queue::Claim;
use crate::ingress::{Event, Gauge, OVERHEAD_BYTES, Proposal, ReadWaiter, Waiter};
use crate::metrics::{Metrics, MetricsReading};
use crate::snapshots::SnapshotStore;
pub(crate) use changes::StatusChanges;
pub(crate) use status::StatusWriter;
use status::{StatusEntry, StatusTable};

pub(crate) struct HandleState {
    pub(crate) sender: Sender<Event>,
    pub(crate) requests: Arc<Gauge>,
    pub(crate) messages: Arc<Gauge>,
    pub(crate) statuses: Arc<StatusTable>,
    pub(crate) status_changes: Arc<StatusChanges>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) corruptions: Arc<CorruptReplicas>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) disk_space: Arc<DiskSpaceTracker>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) contact_limits: ContactLimits,
    pub(crate) closed: AtomicBool,
}

/// Handle for requests to a node's shards. Cheap to clone; usable from any thread.
#[derive(Clone)]
pub struct ShardHandle {
    pub(crate) shared: Arc<HandleState>,
}

impl std::fmt::Debug for ShardHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ShardHandle")
    }
}

impl ShardHandle {
    /// The time of the driver's clock.
    pub fn now(&self) -> Now {
        self.shared.clock.now()
    }

    /// Monotonic time of the driver's clock in milliseconds, which deadlines refer to.
    pub fn monotonic_ms(&self) -> u64 {
        self.shared.clock.monotonic_ms()
    }

    /// The monotonic deadline, in milliseconds, for a request with this timeout.
    pub fn deadline_ms(&self, remaining: Duration) -> u64 {
        let remaining_ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
        self.monotonic_ms().saturating_add(remaining_ms)
    }

    /// Proposes an encoded command to a shard and waits until it is applied. After `deadline_ms`
    /// (see [`ShardHandle::deadline_ms`]), nothing is proposed. A command that does not decode completely is never
    /// proposed. The completion is called once.
    pub fn propose(
        &self,
        shard: ShardId,
        command: Vec<u8>,
        deadline_ms: u64,
        completion: ProposeCompletion,
    ) {
        if self.is_closed() {
            return completion(Err(Rejection::NotLeader(None)));
        }
        // Validated here to keep the event loop free. Followers would reject a malformed entry, and the shard would
        // stall.
        let decoded = Command::decode(&command);
        let Ok(checked) = decoded.and_then(|command| check_command(&command)) else {
            return completion(Err(Rejection::Malformed));
        };
        if !self.shared.disk_space.is_ample() && self.lacks_disk_space(shard, checked.adds_data) {
            return completion(Err(Rejection::DiskFull));
        }
        let Some(permit) = self.shared.requests.take(command.len() + OVERHEAD_BYTES) else {
            self.shared.metrics.rejected_busy.fetch_add(1, Ordering::Relaxed);
            return completion(Err(Rejection::Busy));
        };
        self.shared.metrics.proposals.fetch_add(1, Ordering::Relaxed);
        if checked.kind == CommandKind::Write {
            self.line(shard, |line| {
                let number = line.gauges.writes.fetch_add(1, Ordering::Relaxed);
                line.gauges.vaults.note(number, checked.vault);
            });
        }
        let waiting = Waiter::new(completion, Rejection::OutcomeUnknown, permit);
        // Moves, checkpoints and metadata must not wait behind a saturated vault's data.
        let is_data = matches!(checked.kind, CommandKind::Write | CommandKind::RestoreBlocks);
        let claim = is_data.then_some(Claim { shard, vault: checked.vault, cost: checked.cost });
        let proposal = Proposal { command, deadline_ms, waiting };
        self.send(Event::Propose { shard, claim, proposal });
    }

    /// True if this node leads the shard and its voters lack the disk space for a command.
    fn lacks_disk_space(&self, shard: ShardId, adds_data: bool) -> bool {
        let led = self.status(shard).filter(|status| status.role == Role::Leader);
        led.is_some_and(|status| self.shared.disk_space.rejects(&status, adds_data))
    }

    /// Reports when a read that starts now may be served from the local state of the shard. Always takes a ReadIndex
    /// round, which on a leader also acquires or renews its lease.
    pub fn read(&self, shard: ShardId, deadline_ms: u64, completion: ReadCompletion) {
        if let Some(waiting) = self.admit_read(completion) {
            self.shared.metrics.reads.fetch_add(1, Ordering::Relaxed);
            self.send(Event::Read { shard, deadline_ms, waiting });
        }
    }

    /// Reserves memory for a read that waits for the driver, or rejects it.
    fn admit_read(&self, completion: ReadCompletion) -> Option<ReadWaiter> {
        if self.is_closed() {
            completion(Err(Rejection::NotLeader(None)));
            return None;
        }
        let Some(permit) = self.shared.requests.take(OVERHEAD_BYTES) else {
            self.shared.metrics.rejected_busy.fetch_add(1, Ordering::Relaxed);
            completion(Err(Rejection::Busy));
            return None;
        };
        Some(Waiter::new(completion, Rejection::NotLeader(None), permit))
    }

    /// Returns the monotonic time as of which the local replica is known to have applied everything that its shard had
    /// committed; `None` if there is no such time. Starts a probe if one is due, which wakes the shard. See
    /// [`crate::quorum_contact`].
    pub fn probe_quorum(&self, shard: ShardId) -> Option<u64> {
        let gauges = self.line(shard, |line| line.gauges.clone())?;
        let (now_ms, limits) = (self.monotonic_ms(), self.contact_limits());
        let (is_due, confirmed_ms) = {
            let mut contact = gauges.contact.lock();
            (contact.begin_probe(now_ms, limits), contact.confirmed_ms())
        };
        if is_due {
            let done =
                move |result: Result<u64, _>| gauges.contact.lock().end_probe(result.is_ok());
            self.read(shard, now_ms + limits.probe_interval_ms, Box::new(done));
        }
        confirmed_ms
    }

    /// The quorum contact timeouts of this node.
    pub fn contact_limits(&self) -> ContactLimits {
        self.shared.contact_limits
    }

    /// Accepts messages from another node. Over the limit they are dropped, which Raft tolerates.
    pub fn message(&self, from: NodeId, mut messages: Vec<RaftMessage>) {
        self.shared.disk_space.admit(&mut messages);
        let count = messages.len() as u64;
        let payloads: usize = messages.iter().map(|one| one.payload.len()).sum();
        let bytes = payloads + OVERHEAD_BYTES * messages.len();
        match self.shared.messages.take(bytes) {
            Some(permit) => {
                self.shared.metrics.messages_in.fetch_add(count, Ordering::Relaxed);
                self.send(Event::Messages { from, messages, permit });
            }
            None => {
                self.shared.metrics.messages_dropped.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    /// Starts a replica whose rows are durable. Ignored if the shard is already running.
    pub fn start(&self, record: ReplicaBoot) {
        self.send(Event::Control(Input::Start(Box::new(record))));
    }

    /// Stops a replica that was removed from its shard, and deletes its local data. Ignored if the node does not have
    /// this replica. After a crash, the next startup resumes the deletion. Once it is complete, a new replica of the
    /// shard can be created on this node.
    pub fn destroy(&self, shard: ShardId, replica_id: ReplicaId) {
        self.send(Event::Remove(StoppedReplica { shard, replica_id }));
    }

    /// Deletes the local data of a vault that its shard has released. The caller must know that no local shard will
    /// adopt it. Ignored if one already has, or if the stored rows do not match `vault`.
    pub fn delete_released(&self, vault: ReleasedVault) {
        self.send(Event::DeleteReleased(vault));
    }

    /// Makes a replica the sole voter of a shard that has permanently lost its quorum. Ignored if the node does not
    /// have this replica, or if it is already the only one. Must be called again after a crash.
    pub fn recover_quorum(&self, recovery: QuorumRecovery) {
        self.send(Event::Recover(recovery));
    }

    /// Reports that messages to a node are being lost.
    pub fn unreachable(&self, node: NodeId) {
        self.send(Event::Control(Input::Unreachable(node)));
    }

    /// Sets whether this node is ineligible for leadership.
    pub fn set_ineligible(&self, is_ineligible: bool) {
        self.send(Event::Control(Input::Ineligible(is_ineligible)));
    }

    /// Sets the free space state of the local disk, and the nodes (including this one) that lack space for new data.
    pub fn set_disk_room(&self, here: DiskRoom, short: BTreeSet<NodeId>) {
        self.shared.disk_space.set(here, short);
    }

    /// Sets the nodes that accept no log entries because their disks are full.
    pub fn set_full_disks(&self, nodes: BTreeSet<NodeId>) {
        self.send(Event::Control(Input::FullDisks(nodes)));
    }

    /// Sets the feature level under which entries are proposed from now on.
    pub fn set_feature_level(&self, level: u16) {
        self.send(Event::Control(Input::FeatureLevel(level)));
    }

    /// Sets the preferred leader of each shard, replacing all earlier preferences. Local leaders transfer leadership to
    /// it once it has caught up. For shards that are not listed, the preference is derived from the shard ID.
    pub fn set_preferred_leaders(&self, preferred: BTreeMap<ShardId, ReplicaId>) {
        self.send(Event::Control(Input::PreferredLeaders(preferred)));
    }

    /// Supplies the shard's membership to a replica that cannot read it from its own state. Other replicas ignore it.
    pub fn name_members(&self, shard: ShardId, members: Vec<Replica>) {
        self.send(Event::Control(Input::NameMembers { shard, members }));
    }

    /// Transfers leadership of a shard to another replica, if this node leads it.
    pub fn transfer(&self, shard: ShardId, to: ReplicaId) {
        self.send(Event::Control(Input::TransferLeader { shard, to }));
    }

    /// Transfers leadership to another voter, if this node leads the shard. Each `attempt` picks a different voter.
    pub fn give_up_lead(&self, shard: ShardId, attempt: usize) {
        self.send(Event::Control(Input::GiveUpLead { shard, attempt }));
    }

    /// Executes one step of a membership change towards this epoch of the shard's entity, if this node leads the shard, no
    /// change is in progress and the shard follows no later epoch. The result is visible in its configuration.
    pub fn change_members(&self, shard: ShardId, epoch: u64, change: MemberChange) {
        self.send(Event::Control(Input::ChangeMembers { shard, epoch, change }));
    }

    /// Opens a hibernated replica or wakes a quiesced one, because its leader is needed. Cheap if it is awake.
    pub fn wake(&self, shard: ShardId) {
        let is_idle = |line: &StatusEntry| line.status.is_hibernated || line.status.is_quiesced;
        if self.line(shard, is_idle) == Some(true) {
            self.send(Event::Wake(shard));
        }
    }

    /// Starts an election immediately, unless the local replica knows a leader. Used for newly created shards, which
    /// would otherwise be leaderless until an election timeout.
    pub fn campaign(&self, shard: ShardId) {
        self.send(Event::Control(Input::Campaign { shard }));
    }

    /// Reports the outcome of a requested fetch: `verified` if the whole snapshot is durable locally and
    /// [`crate::Staging::finish`] succeeded.
    pub fn snapshot_fetched(&self, shard: ShardId, id: SnapshotId, verified: bool) {
        self.send(Event::Control(Input::SnapshotFetched { shard, id, verified }));
    }

    /// Reports that the receiver of an outgoing snapshot is alive, with the file and offset that it has reached; zeros
    /// if unknown.
    pub fn snapshot_progress(&self, shard: ShardId, id: SnapshotId, place: (u32, u64)) {
        self.send(Event::Control(Input::SnapshotProgress { shard, id, place }));
    }

    /// The snapshots on this node's disk.
    pub fn snapshots(&self) -> Arc<SnapshotStore> {
        self.shared.snapshots.clone()
    }

    /// Persists rows of the meta column family with the next log batch, such as a signer's record of what it is about
    /// to sign.
    pub fn record_checkpoint(&self, rows: Vec<RowWrite>, completion: RowsCompletion) {
        let is_meta = |row: &RowWrite| row.family == Family::Meta;
        assert!(rows.iter().all(is_meta), "callers may only write the meta column family");
        self.send(Event::Rows { rows, completion });
    }

    /// A shard's status on this node; `None` if it has no local replica. Role, term and leader are current; the lag is
    /// as of the last change or [`ShardHandle::refresh`].
    pub fn status(&self, shard: ShardId) -> Option<Arc<ReplicaStatus>> {
        self.line(shard, StatusEntry::current)
    }

    /// Rebuilds the state of the local replica from the leader's. The replica keeps its log and its vote.
    /// [`ShardHandle::corruption`] returns `reason` until the rebuild is complete.
    pub fn replace_state(&self, shard: ShardId, reason: &str) {
        self.shared.corruptions.replace(shard, reason);
    }

    /// Describes the corruption of the local replica; `None` if none is known.
    pub fn corruption(&self, shard: ShardId) -> Option<String> {
        self.shared.corruptions.detail(shard)
    }

    /// True if the local replica has stopped applying entries because of corruption.
    pub fn is_apply_stopped(&self, shard: ShardId) -> bool {
        self.shared.corruptions.is_stopped(shard)
    }

    /// The status of every shard on this node, ordered by shard ID.
    pub fn statuses(&self) -> Vec<Arc<ReplicaStatus>> {
        self.shared.statuses.read().values().map(StatusEntry::current).collect()
    }

    /// Role, term and known leader of a shard, without copying its tables.
    pub fn leader(&self, shard: ShardId) -> Option<(Role, u64, Option<NodeId>)> {
        self.line(shard, |line| (line.status.role, line.status.term, line.status.leader))
    }

    /// True if this node leads the shard, as far as it knows.
    pub fn leads(&self, shard: ShardId) -> bool {
        self.leader(shard).is_some_and(|(role, ..)| role == Role::Leader)
    }

    /// Number of writes proposed to a shard on this node since startup.
    pub fn writes_proposed(&self, shard: ShardId) -> u64 {
        self.line(shard, |line| line.gauges.writes.load(Ordering::Relaxed)).unwrap_or(0)
    }

    /// Counts a read of the shard served by this node.
    pub fn count_read(&self, shard: ShardId) {
        self.line(shard, |line| line.gauges.reads.fetch_add(1, Ordering::Relaxed));
    }

    /// Number of reads that this node has served for the shard since startup.
    pub fn reads_served(&self, shard: ShardId) -> u64 {
        self.line(shard, |line| line.gauges.reads.load(Ordering::Relaxed)).unwrap_or(0)
    }

    /// The shard's most written vaults on this node since the last call (at most 32), with estimated write counts.
    pub fn take_busy_vaults(&self, shard: ShardId) -> Vec<(VaultRef, u64)> {
        let gauges = self.line(shard, |line| line.gauges.clone());
        gauges.map(|gauges| gauges.vaults.take()).unwrap_or_default()
    }

    /// True if the shard's local rows are a consistent state: a replica exists, has its first snapshot, and is not
    /// installing one.
    pub fn is_readable(&self, shard: ShardId) -> bool {
        let is_readable = |line: &StatusEntry| {
            let applied = line.gauges.applied.load(Ordering::Relaxed).max(line.status.applied);
            applied > 0 && line.status.snapshot != SnapshotPhase::Installing
        };
        self.line(shard, is_readable).unwrap_or(false)
    }

    /// Asynchronously refreshes the status of every awake shard; the others are already current. For slow background
    /// timers.
    pub fn refresh(&self) {
        self.send(Event::Refresh);
    }

    /// The shard's counters.
    pub fn metrics(&self) -> MetricsReading {
        self.shared.metrics.snapshot()
    }

    /// Bytes of requests and of messages that are in flight.
    pub fn bytes_in_flight(&self) -> (usize, usize) {
        (self.shared.requests.used(), self.shared.messages.used())
    }

    /// True once the driver is stopping; every request is rejected from then on.
    pub fn is_closed(&self) -> bool {
        self.shared.closed.load(Ordering::Acquire)
    }

    /// Reads the status table entry of a shard.
    fn line<T>(&self, shard: ShardId, read: impl FnOnce(&StatusEntry) -> T) -> Option<T> {
        self.shared.statuses.read().get(&shard).map(read)
    }

    /// A stopped driver drops the event, which rejects the waiting request.
    fn send(&self, event: Event) {
        let _ = self.shared.sender.send(event);
    }
}
