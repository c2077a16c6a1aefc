//! A simulated node: the production core and state machine, a disk, clocks, and the stages between them.
//!
//! `Node` holds the state that survives a crash, and `Process` the state that does not.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use ledger_shard_core::apply::Applier;
use ledger_shard_core::clocks::{ClusterClock, MEMBERS_UNKNOWN};
use ledger_shard_core::effects::{
    CommittedEntries, ConfState, FetchLog, Input, InstallSnapshot, Now, Persist, ProposedCommand,
    ReplicaBoot, ReplicaStatus, Role, StoppedReplica, TruncateLog,
};
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_shard_core::rows::{VaultRow, split_vault_row_key, vault_rows_range};
use ledger_shard_core::snapshot::SnapshotId;
use ledger_shard_core::view::Family;
use ledger_shard_core::{CoreConfig, NodeCore};
use ledger_types::{NodeId, ReplicaId, ShardId, StoreId, VaultRef};

use crate::clock::{Clock, Micros};
use crate::clock_guard::ClockGuard;
use crate::control::Control;
use crate::disk::Disk;
use crate::installation::Installation;
use crate::leases::Leases;
use crate::metadata_cache::MetadataCache;
use crate::placement::Placement;
use crate::readiness::Watch;
use crate::snapshots::{SnapshotCopy, Transfer};
use crate::swarm::Swarm;

/// Unfinished log batches at which steps pause, as in production.
const LOG_BATCHES_MAX: usize = 2;

/// The node in a slot (`place`). After a disk loss, a new node takes over the slot.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) place: usize,
    /// The ID that `_system` has assigned; 0 until the node has joined.
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) store: StoreId,
    /// Number of process starts in this slot; work of earlier processes is ignored.
    pub(crate) boot: u64,
    pub(crate) disk: Disk,
    pub(crate) clock: Clock,
    /// Snapshots received, verified and durable, by shard.
    pub(crate) incoming: BTreeMap<ShardId, Rc<SnapshotCopy>>,
    /// Shards with an unfinished installation whose snapshot cannot be read any more.
    pub(crate) broken_installs: BTreeSet<ShardId>,
    /// The last index that each corrupt log on this node has lost.
    pub(crate) logs_lost: BTreeMap<ShardId, u64>,
    /// Shards whose corrupt state was replaced on this node, possibly by an older one, and the highest index that any
    /// replaced state had applied.
    pub(crate) replaced: BTreeMap<ShardId, u64>,
    pub(crate) process: Option<Process>,
    /// Number of active reasons to pause the process.
    pub(crate) pauses: u32,
    /// Number of active reasons for slow syncs, and their duration.
    pub(crate) slow_sync_us: u64,
    pub(crate) slow_syncs: u32,
    /// The disk is lost: the node stays down until it is replaced.
    pub(crate) is_lost: bool,
    /// True if the node that replaces a lost one has another name, so that it does not inherit the replicas.
    pub(crate) gets_new_name: bool,
    /// The slot was scaled away: its process is not restarted.
    pub(crate) is_absent: bool,
    /// Shards whose replica this node has destroyed.
    pub(crate) destroyed: BTreeSet<ShardId>,
}

/// In-memory state of a node's process, lost in a crash.
pub(crate) struct Process {
    pub(crate) core: NodeCore,
    pub(crate) applier: Applier,
    pub(crate) cache: MetadataCache,
    pub(crate) control: Control,
    pub(crate) placement: Placement,
    /// Clock readings of the peers that this process receives messages from.
    pub(crate) clocks: ClusterClock,
    pub(crate) guard: ClockGuard,
    /// The known corrupt replicas; true for those whose state machine is stopped.
    pub(crate) corrupt: BTreeMap<ShardId, bool>,
    pub(crate) leases: Leases,
    pub(crate) inbox: Vec<Input>,
    pub(crate) is_step_due: bool,
    pub(crate) log: LogStage,
    pub(crate) apply: VecDeque<ApplyJob>,
    pub(crate) is_apply_due: bool,
    pub(crate) shards: BTreeMap<ShardId, SeenStatus>,
    /// Changes whenever a replica starts, stops or reports a new status.
    pub(crate) status_version: u64,
    /// Replicas that have received no request or message since startup.
    pub(crate) hibernated: BTreeMap<ShardId, ReplicaBoot>,
    pub(crate) outgoing: BTreeMap<SnapshotId, Rc<SnapshotCopy>>,
    pub(crate) fetching: BTreeMap<ShardId, Transfer>,
    pub(crate) installing: BTreeMap<ShardId, Installation>,
    /// Removed replicas that the core was told to stop.
    pub(crate) destroying: BTreeSet<ReplicaId>,
    /// Replicas that the core was told to stop for a quorum recovery.
    pub(crate) recovering: BTreeMap<ShardId, QuorumRecovery>,
    /// The shard whose rows are being replaced or deleted.
    pub(crate) changing: Option<ShardId>,
    /// State of the readiness check.
    pub(crate) watch: Watch,
    /// Applied batches that are not durable: batch number, replica, and applied index.
    pub(crate) applied: VecDeque<(u64, ReplicaId, u64)>,
}

/// The last status that a replica reported.
#[derive(Clone, Debug)]
pub(crate) struct SeenStatus {
    pub(crate) replica_id: ReplicaId,
    pub(crate) role: Role,
    pub(crate) term: u64,
    pub(crate) conf: ConfState,
    /// The previous Raft configuration: its voters may commit entries after a change until the change takes effect.
    pub(crate) conf_before: ConfState,
}

impl SeenStatus {
    /// Updates the configuration.
    pub(crate) fn set_conf(&mut self, conf: &ConfState) {
        if self.conf != *conf {
            self.conf_before = std::mem::replace(&mut self.conf, conf.clone());
        }
    }
}

/// The log stage: work that waits for the disk.
#[derive(Default)]
pub(crate) struct LogStage {
    pub(crate) queue: Vec<LogJob>,
    pub(crate) busy: Option<PendingSync>,
}

/// A sync in progress.
#[derive(Default)]
pub(crate) struct PendingSync {
    /// Number of the last disk batch that the sync makes durable.
    pub(crate) batch: u64,
    /// Raft log writes that the sync covers.
    pub(crate) persist: Vec<Persist>,
    /// Number of log batches that the sync covers.
    pub(crate) batches: usize,
    pub(crate) fetches: Vec<FetchLog>,
    pub(crate) installs: Vec<InstallSnapshot>,
    pub(crate) stopped: Vec<StoppedReplica>,
}

/// Work of the log stage.
pub(crate) enum LogJob {
    Write { persist: Vec<Persist>, truncations: Vec<TruncateLog> },
    Fetch(FetchLog),
    Install(Box<InstallSnapshot>),
    Destroy(StoppedReplica),
}

/// Work of the apply stage.
pub(crate) enum ApplyJob {
    Apply { committed: Vec<CommittedEntries>, waiting: Vec<ProposedCommand> },
    Install(Box<InstallSnapshot>),
    Destroy(StoppedReplica),
}

impl Process {
    /// A process without replicas that starts now.
    pub(crate) fn new(
        core: CoreConfig,
        control: Control,
        swarm: &Swarm,
        id: NodeId,
        now: Micros,
    ) -> Process {
        Process {
            watch: Watch::new(now, core.tick_ms),
            core: NodeCore::new(core, id),
            applier: Applier::new(swarm.apply),
            cache: MetadataCache::new(),
            control,
            status_version: 0,
            placement: Placement::new(id, swarm),
            recovering: BTreeMap::new(),
            clocks: ClusterClock::new(MEMBERS_UNKNOWN),
            guard: ClockGuard::default(),
            corrupt: BTreeMap::new(),
            leases: Leases::default(),
            inbox: Vec::new(),
            is_step_due: false,
            log: LogStage::default(),
            apply: VecDeque::new(),
            is_apply_due: false,
            shards: BTreeMap::new(),
            hibernated: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            fetching: BTreeMap::new(),
            installing: BTreeMap::new(),
            destroying: BTreeSet::new(),
            changing: None,
            applied: VecDeque::new(),
        }
    }

    /// The time that the node acts on, derived from its own clocks and its peers'.
    pub(crate) fn agreed(&mut self, own: Now) -> Now {
        let hibernated = self.hibernated.values().map(|record| record.conf_state.voters.len());
        let voters = self.shards.values().map(|seen| seen.conf.voters.len()).chain(hibernated);
        self.clocks.set_members(voters.max().filter(|count| *count > 0).unwrap_or(MEMBERS_UNKNOWN));
        self.clocks.time(own)
    }

    /// True if a replica's state machine gets no more entries.
    pub(crate) fn is_stopped(&self, shard: ShardId) -> bool {
        self.corrupt.get(&shard) == Some(&true)
    }

    /// True if no step may be taken until the log stage reports.
    pub(crate) fn is_full(&self) -> bool {
        let waiting = self.log.queue.iter().filter(|job| matches!(job, LogJob::Write { .. }));
        let syncing = self.log.busy.as_ref().map_or(0, |busy| busy.batches);
        syncing + waiting.count() >= LOG_BATCHES_MAX
    }
}

impl Node {
    /// True once the node has joined the cluster.
    pub(crate) fn is_registered(&self) -> bool {
        self.id != NodeId(0)
    }

    /// The vaults whose rows are released, including corrupt rows.
    pub(crate) fn released_vaults(&self) -> impl Iterator<Item = VaultRef> {
        let (from, to) = vault_rows_range();
        let rows = self.disk.range(Family::Vaults, &from, &to);
        let released =
            rows.filter(|(_, row)| VaultRow::decode(row).is_ok_and(|row| row.is_released));
        released.filter_map(|(key, _)| split_vault_row_key(key))
    }

    /// The running process, if it is not paused.
    pub(crate) fn awake(&mut self) -> Option<&mut Process> {
        if self.pauses == 0 { self.process.as_mut() } else { None }
    }

    /// The status of the node's replica of a shard, if it runs.
    pub(crate) fn status(&self, shard: ShardId) -> Option<ReplicaStatus> {
        self.process.as_ref()?.core.status(shard)
    }

    /// The last status that the node's replica of a shard has reported, if it runs.
    pub(crate) fn seen(&self, shard: ShardId) -> Option<&SeenStatus> {
        self.process.as_ref()?.shards.get(&shard)
    }
}
