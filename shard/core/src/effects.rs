//! Inputs and outputs of one step of the I/O-free core.
//!
//! These are plain data types, shared by [`crate::NodeCore`] and the executor that performs its I/O.

use std::collections::{BTreeMap, BTreeSet};

use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::entry::LogEntry;
use crate::lease::Lease;
pub use crate::raft_state::{ConfState, HardState, Replica};
use crate::rejected_message::RejectedMessage;
use crate::snapshot::{SnapshotId, SnapshotManifest};

/// The executor's handle for one waiting request; the core only passes it back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Token(pub u64);

/// The current time for a step. The core has no clock of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// Monotonic time in milliseconds; drives ticks and deadlines.
    pub monotonic_ms: u64,
    /// Nanoseconds since the Unix epoch; becomes the time of proposed entries.
    pub wall_ns: u64,
    /// A majority of node clocks agrees on `wall_ns`. Otherwise the time must not be used to correct a clock that ran
    /// ahead, or for irreversible actions.
    pub is_agreed: bool,
    /// Too few clocks have been measured since startup to form a majority, so `wall_ns` may be ahead by any amount. It
    /// must not advance a vault's time.
    pub is_guess: bool,
}

impl Now {
    /// Seconds since the Unix epoch.
    pub fn wall_s(self) -> u64 {
        self.wall_ns / 1_000_000_000
    }
}

/// Everything that a replica needs to start: what was on disk, or the initial state of a new shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct ReplicaBoot {
    pub shard: ShardId,
    /// ID of the local replica of the shard.
    pub replica_id: ReplicaId,
    /// The replica table: every replica ID of the shard and its node.
    pub replicas: Vec<Replica>,
    /// Voters and learners, as of `applied`.
    pub conf_state: ConfState,
    pub hard_state: HardState,
    /// Index and term of the last entry before the log's start.
    pub truncated: (u64, u64),
    /// (first index, term) of each run of entries with one term, ascending, over the whole durable log.
    pub term_runs: Vec<(u64, u64)>,
    /// Index of the last durable entry; the truncated index when there is none.
    pub last_index: u64,
    pub applied: u64,
    /// Every durable entry above `applied`.
    pub entries: Vec<LogEntry>,
    /// Approximate size of the durable log up to `applied`.
    pub log_bytes: u64,
}

impl ReplicaBoot {
    /// Index and term at which every shard starts, so that an empty replica can never be mistaken for a new one.
    pub const FIRST: (u64, u64) = (5, 5);

    /// The initial state of a shard with the given voters.
    pub fn new_shard(shard: ShardId, replica_id: ReplicaId, replicas: Vec<Replica>) -> Self {
        let mut voters: Vec<u64> = replicas.iter().map(|replica| replica.replica_id.0).collect();
        voters.sort_unstable();
        let (index, term) = ReplicaBoot::FIRST;
        ReplicaBoot {
            shard,
            replica_id,
            replicas,
            conf_state: ConfState { voters, ..ConfState::default() },
            hard_state: HardState { term, vote: 0, commit: index },
            truncated: (index, term),
            last_index: index,
            applied: index,
            ..ReplicaBoot::default()
        }
    }

    /// A replica that joins a running shard: it has no data and no configuration, and waits for a snapshot. `replicas`
    /// are the members whose messages it accepts.
    pub fn added_replica(shard: ShardId, replica_id: ReplicaId, replicas: Vec<Replica>) -> Self {
        ReplicaBoot { shard, replica_id, replicas, ..ReplicaBoot::default() }
    }
}

/// One step of a membership change of a shard; each is one log entry (Raft thesis, section 4.3, and joint consensus,
/// section 6 of the paper). Fire and forget: the caller checks the configuration and retries if it has not changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// Records in the log that the shard now follows this epoch of its entity. The membership is unchanged.
    Follow,
    /// Adds a learner.
    AddLearner(Replica),
    /// Removes a learner.
    RemoveLearner(ReplicaId),
    /// Enters the joint configuration: promotes learners and removes voters in one step.
    EnterJoint {
        /// Learners that become voters.
        promote: Vec<ReplicaId>,
        /// Voters that are removed from the shard. The leader may be among them only if no voter stays: it transfers
        /// leadership to a new one before the joint configuration is left.
        remove: Vec<ReplicaId>,
    },
    /// Leaves the joint configuration for the new one.
    LeaveJoint,
}

/// The stream between two nodes that carries a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    /// Votes, heartbeats, ReadIndex, leadership transfer: small and never dropped for size.
    Control,
    /// Log entries and their acknowledgements.
    Data,
}

/// An outgoing Raft message to another node; only the core reads its payload.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct OutMessage {
    pub node: NodeId,
    pub lane: Lane,
    pub message: RaftMessage,
}

/// A Raft message between two replicas of one shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct RaftMessage {
    pub shard: ShardId,
    pub from: ReplicaId,
    pub to: ReplicaId,
    /// The encoded Raft message.
    pub payload: Vec<u8>,
    /// For a message from a leader, the log index that all members have replicated; otherwise 0.
    pub log_floor: u64,
    /// For a message from a leader, its commit index; otherwise 0.
    pub commit: u64,
    /// The sending node lags far behind in one of its shards and should not become a leader now.
    pub is_catching_up: bool,
}

/// An input event for the core.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum Input {
    /// Start this replica. Ignored if the shard is already running.
    Start(Box<ReplicaBoot>),
    /// Append a command to the shard's log, if this node leads it.
    Propose {
        shard: ShardId,
        /// Identifies the request in its single response: a [`Reply`] or the applied command's result.
        token: Token,
        /// The encoded command (see [`crate::entry::Command`]).
        command: Vec<u8>,
        /// Monotonic milliseconds after which it is no longer proposed.
        deadline_ms: u64,
    },
    /// Report when a read that starts now can be served from the local state.
    Read {
        shard: ShardId,
        /// Identifies the request in its single [`ReadResponse`].
        token: Token,
        /// Monotonic milliseconds after which the request has expired.
        deadline_ms: u64,
    },
    /// Report with a [`ReadResponse`] when the index of a [`crate::lease::LeaseRead`] is applied.
    AwaitApplied { shard: ShardId, token: Token, index: u64 },
    /// A message arrived.
    Message { from: NodeId, message: RaftMessage },
    /// Everything up to this Ready of the shard is durable.
    Persisted { shard: ShardId, ready: u64 },
    /// The state machine applied the shard's log up to this index, and its rows are written.
    Applied { shard: ShardId, index: u64 },
    /// Log entries that a [`FetchLog`] requested.
    Fetched {
        shard: ShardId,
        /// First log index that the fetch requested.
        low: u64,
        /// Consecutive entries from `low`.
        entries: Vec<LogEntry>,
    },
    /// Messages to this node are being lost.
    Unreachable(NodeId),
    /// Sets whether this node is ineligible for leadership because its state is corrupt. If so, it reports to peers
    /// that it is catching up, campaigns last, and keeps leading its shards until it is asked to transfer them.
    Ineligible(bool),
    /// The nodes that accept no log entries because their disks are full. Replaces the previous set.
    FullDisks(BTreeSet<NodeId>),
    /// The cluster's feature level; entries are proposed under it from now on.
    FeatureLevel(u16),
    /// The preferred leader of each shard. Replaces all previous preferences. For a shard that is not listed, or whose
    /// preferred replica is not a voter, the preference is derived from the shard ID.
    PreferredLeaders(BTreeMap<ShardId, ReplicaId>),
    /// The members of a shard according to the cluster metadata. Used only by a replica that cannot read them from its
    /// own state, and would otherwise reject a leader that it does not know.
    NameMembers { shard: ShardId, members: Vec<Replica> },
    /// Permanently stop this replica because it was removed from its shard. It no longer accepts or sends anything.
    /// [`Effects::stopped`] reports it once its log writes, applies and snapshot installations have finished, or
    /// immediately if it is not running. Ignored if another replica of the shard is running.
    Stop { shard: ShardId, replica_id: ReplicaId },
    /// Transfer leadership of the shard to this replica, if this node leads it and the replica's state is not corrupt.
    TransferLeader { shard: ShardId, to: ReplicaId },
    /// If this node leads the shard, transfer leadership to another voter, preferably on an eligible node. Each
    /// `attempt` picks a different voter, since one may be down.
    GiveUpLead { shard: ShardId, attempt: usize },
    /// Start an election now if no leader is known: a request needs one.
    Campaign { shard: ShardId },
    /// Wake the replica if it is quiesced: a request depends on its leader.
    Wake { shard: ShardId },
    /// Execute one step of a membership change, if this node leads the shard and no change is in progress.
    ChangeMembers {
        shard: ShardId,
        /// The epoch of the shard's entity that the step was derived from. The step is rejected if the shard already
        /// follows a later one.
        epoch: u64,
        change: MemberChange,
    },
    /// A [`CreateSnapshot`] is done: its manifest, or `None` if it failed.
    SnapshotCreated {
        shard: ShardId,
        to: ReplicaId,
        /// The manifest; the snapshot's files are durable.
        manifest: Option<Box<SnapshotManifest>>,
    },
    /// The receiver of a snapshot is alive: it requested a chunk or signaled the sender to wait.
    SnapshotProgress {
        shard: ShardId,
        id: SnapshotId,
        /// The file number and offset up to which the receiver has the snapshot; zeros if unknown.
        place: (u32, u64),
    },
    /// Local rows of the shard's state are unreadable, or its next entry cannot be applied.
    Corrupt {
        shard: ShardId,
        /// The state machine stopped before its next entry. Otherwise it continues as long as it can.
        is_stopped: bool,
    },
    /// The replica's log was corrupt and restarts without entries that it had acknowledged. Must arrive before the
    /// replica's first message.
    Forgot {
        shard: ShardId,
        /// The last term in which the replica may have acknowledged the lost entries.
        term: u64,
    },
    /// An [`InstallSnapshot`] that keeps the log finished.
    Repaired {
        shard: ShardId,
        /// True if the snapshot replaced the state. Otherwise another snapshot is needed.
        is_done: bool,
    },
    /// An [`InstallSnapshot`] that replaces the log failed. The replica starts again from its rows, as after a crash.
    NotInstalled { shard: ShardId },
    /// Rows of the shard's log cannot be read. The entries that it still needs are in memory.
    LogCorrupt { shard: ShardId },
    /// Log entries that a [`FetchLog`] requested can no longer be read.
    LogUnreadable {
        shard: ShardId,
        /// First log index that the fetch requested.
        low: u64,
    },
    /// A [`FetchSnapshot`] finished.
    SnapshotFetched {
        shard: ShardId,
        id: SnapshotId,
        /// True if all files are durable locally and verified.
        verified: bool,
    },
    /// No event; only the clock has advanced.
    Tick,
}

/// Create a snapshot of the shard from one consistent view, for a replica that needs entries older than the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreateSnapshot {
    /// Shard to create a snapshot of.
    pub shard: ShardId,
    /// The receiving replica.
    pub to: Replica,
    /// Local replica that sends the snapshot.
    pub from: Replica,
}

/// Fetch a snapshot from the replica that created it; cancels any earlier fetch for the shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FetchSnapshot {
    /// The snapshot to fetch, from `manifest.sender`.
    pub manifest: Box<SnapshotManifest>,
}

/// Replace the shard's state with a verified snapshot, and write the hard state and the log's new start. Acknowledged
/// by [`Input::Persisted`]; until then the shard pauses (I3).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstallSnapshot {
    /// The snapshot to install. The log starts after `manifest.row`'s applied index and term.
    pub manifest: Box<SnapshotManifest>,
    /// Sequence number of the Raft `Ready` that installs the snapshot.
    pub ready: u64,
    /// ID of the local replica.
    pub replica_id: ReplicaId,
    /// The new hard state.
    pub hard_state: HardState,
    /// Replace only the shard's state, because its local rows are corrupt. The log and the hard state are kept, so the
    /// replica continues to vote and accept entries. Completion is reported by [`Input::Repaired`].
    pub keeps_log: bool,
}

/// A permanently stopped replica. It has no operations in progress, and its rows may be deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct StoppedReplica {
    pub shard: ShardId,
    pub replica_id: ReplicaId,
}

/// Truncate the beginning of a shard's log: delete the entries and write the new bounds, in the step's write batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct TruncateLog {
    pub shard: ShardId,
    pub replica_id: ReplicaId,
    /// First entry to delete; the one after `index` if only `replaced` is to be written.
    pub first: u64,
    /// Last entry to delete: the log starts after it.
    pub index: u64,
    pub term: u64,
    /// The new hard state if rows before the first kept entry are corrupt. All of those rows are then deleted.
    pub replaced: Option<HardState>,
}

/// The members of a shard after an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MembershipUpdate {
    /// Log index of the entry that changes the membership.
    pub index: u64,
    /// Voters and learners after the entry.
    pub conf_state: ConfState,
    /// Replica table after the entry.
    pub replicas: Vec<Replica>,
}

/// The state that the executor must persist for one shard in the step's write batch (invariant I7: the hard state is
/// written with the entries of its own Ready).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Persist {
    /// Shard whose Raft state is persisted.
    pub shard: ShardId,
    /// The Ready's number, to be returned in [`Input::Persisted`].
    pub ready: u64,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Entries to put, consecutive.
    pub entries: Vec<LogEntry>,
    /// Inclusive range of old entries to delete, because a new leader overwrote the suffix (invariant I4).
    pub delete: Option<(u64, u64)>,
    /// False if losing the write in a crash is harmless (only the commit index moved).
    pub must_sync: bool,
}

/// Committed entries of a shard, in order and without a gap after the previous ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedEntries {
    /// Shard that committed the entries.
    pub shard: ShardId,
    /// The entries. Empty data is a new leader's first entry and changes nothing.
    pub entries: Vec<LogEntry>,
    /// The resulting members, for each entry that changes them.
    pub members: Vec<MembershipUpdate>,
}

/// Entries that the core needs from disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchLog {
    /// Shard whose log is read.
    pub shard: ShardId,
    /// First log index to read.
    pub low: u64,
    /// One past the last log index to read.
    pub high: u64,
    /// Size limit in bytes; at least one entry is returned.
    pub max_bytes: u64,
}

/// Why the local replica rejects a proposal or read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// This node does not lead the shard; the leader's node, if known.
    NotLeader(Option<NodeId>),
    /// The shard has no replica on this node.
    NoReplica,
    /// The deadline passed before anything was proposed.
    Expired,
    /// Too many requests are in flight.
    Busy,
    /// Too few voters of the shard have free disk space.
    DiskFull,
    /// The command does not decode, so it is not proposed: no replica could apply it.
    Malformed,
    /// The command needs a higher feature level of the cluster.
    FeatureLevelTooLow,
    /// The command was proposed, but the leader changed and it is unknown whether it committed.
    OutcomeUnknown,
}

/// Response to a proposal whose command will not be applied locally.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct Reply {
    pub token: Token,
    pub rejection: Rejection,
}

/// The request that an applied command completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct ProposedCommand {
    pub shard: ShardId,
    pub index: u64,
    /// The command's index in the entry, from 0.
    pub position: u32,
    pub token: Token,
}

/// Response to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadResponse {
    /// Token that identifies the read request.
    pub token: Token,
    /// The applied index, which is at or above the read index, or the rejection.
    pub result: Result<u64, Rejection>,
}

/// A replica's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    /// Follows a leader or waits for one.
    #[default]
    Follower,
    /// Requests votes or pre-votes.
    Candidate,
    /// Leads the shard.
    Leader,
}

/// A leader's view of one member's progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberProgress {
    /// Replica whose progress is reported.
    pub replica: Replica,
    /// Last log index known to be durable on the member.
    pub matched: u64,
    /// The member responded within the last election timeout.
    pub is_active: bool,
    /// Index of the snapshot being sent to the member; 0 for none.
    pub snapshot_index: u64,
}

/// Progress of a snapshot that a replica is receiving.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SnapshotPhase {
    /// No snapshot is in progress.
    #[default]
    None,
    /// A snapshot is being fetched.
    Fetching,
    /// A snapshot is being installed.
    Installing,
}

/// A shard's state as this node sees it, for routing, status and metrics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct ReplicaStatus {
    pub shard: ShardId,
    /// ID of the local replica.
    pub replica_id: ReplicaId,
    pub role: Role,
    pub term: u64,
    /// The leader's node, if one was heard from within an election timeout. A leader steps down within two election
    /// timeouts of losing its quorum.
    pub leader: Option<NodeId>,
    /// Milliseconds since the replica last led or heard from a leader, or else since it started.
    pub leaderless_ms: u64,
    /// Commit index.
    pub commit: u64,
    /// Applied index.
    pub applied: u64,
    pub last_index: u64,
    pub replicas: Vec<Replica>,
    pub voters: Vec<u64>,
    /// For a leader: how many entries its slowest member is behind, including one that is down.
    pub lag_max: u64,
    /// For a leader: members that have not responded within the last election timeout.
    pub unresponsive_members: u64,
    /// Number of committed entries not yet applied locally, based on the commit index that leaders have reported since
    /// startup. `None` if no leader has reported one.
    pub behind: Option<u64>,
    /// The replica's state is missing or corrupt, or its leader has truncated the entries that it needs.
    pub needs_snapshot: bool,
    /// Voters and learners.
    pub conf_state: ConfState,
    /// For a leader: a quorum has persisted this configuration, so a crash of all nodes cannot revert it.
    pub is_conf_durable: bool,
    /// For a leader: every other member.
    pub members: Vec<MemberProgress>,
    pub first_index: u64,
    /// Approximate size of the log.
    pub log_bytes: u64,
    /// For a leader: the log is kept beyond its limits for a member that is getting a snapshot.
    pub is_log_held: bool,
    /// Wall time of the oldest entry in the log, Unix nanoseconds; 0 if there is none or it is unknown.
    pub oldest_entry_ns: u64,
    /// Progress of a snapshot. The state must not be read while one is being installed.
    pub snapshot: SnapshotPhase,
    /// The replica is on disk and has not been opened since startup. It neither votes nor ticks.
    pub is_hibernated: bool,
    /// The shard is idle: the replica keeps its role and its leader, but does not tick.
    pub is_quiesced: bool,
    /// The replica's rows are corrupt, or it cannot apply its log. Its state will be rebuilt from another replica.
    pub is_corrupt: bool,
}

impl ReplicaStatus {
    /// True if the local vault rows form a consistent, possibly stale, state of the shard. False before a new replica's
    /// first snapshot, and during an installation.
    pub fn is_readable(&self) -> bool {
        self.applied > 0 && self.snapshot != SnapshotPhase::Installing
    }
}

/// The outputs of a step. They are executed in the order of the fields.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct Effects {
    /// Leases that changed or ended. Readers must see them before any message leaves: it may announce a commit index,
    /// transfer leadership or grant a vote.
    pub leases: Vec<(ShardId, Option<Lease>)>,
    /// Messages that may be sent immediately (a leader's; Raft thesis 10.2.1) or whose Ready is durable (invariant I1).
    pub messages: Vec<OutMessage>,
    /// Rows for the step's write batch.
    pub persist: Vec<Persist>,
    /// Log prefixes to truncate, in the step's write batch.
    pub truncations: Vec<TruncateLog>,
    /// Entries to apply, in order for each shard.
    pub committed: Vec<CommittedEntries>,
    /// The requests that the `committed` entries complete.
    pub proposed: Vec<ProposedCommand>,
    /// Requests that end without being applied.
    pub replies: Vec<Reply>,
    pub reads: Vec<ReadResponse>,
    /// Entries to read from disk.
    pub fetches: Vec<FetchLog>,
    pub snapshots: Vec<CreateSnapshot>,
    /// Created snapshots that are no longer needed.
    pub releases: Vec<SnapshotId>,
    pub snapshot_fetches: Vec<FetchSnapshot>,
    /// Fetched snapshots that are not needed, with their shards.
    pub discards: Vec<(ShardId, SnapshotId)>,
    pub installs: Vec<InstallSnapshot>,
    /// Shards whose replicas stopped in this step and must be restarted from their rows.
    pub reopens: Vec<ShardId>,
    /// Replicas that stopped permanently in this step, as requested by [`Input::Stop`].
    pub stopped: Vec<StoppedReplica>,
    /// Shards whose role, term, leader, members, snapshot or quiescence changed.
    pub changed: Vec<ReplicaStatus>,
    /// Rejected messages of other nodes, and why.
    pub rejected: Vec<RejectedMessage>,
    /// How many of the `messages` are Raft heartbeats.
    pub heartbeats: u64,
}
