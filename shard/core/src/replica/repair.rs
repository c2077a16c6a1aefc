//! Repair of a replica whose state machine data is corrupt.
//!
//! The log and the hard state are intact, so the replica keeps voting and accepting entries, and the shard keeps its
//! quorum. The replica transfers leadership if another one can lead, and requests a snapshot with every heartbeat
//! response. It replaces only its state with the snapshot, restarts from its rows, and applies the later entries from
//! its own log. The repair never touches the log or the hard state. With a stopped state machine, the replica leads
//! only until another one has its entries.
//!
//! A leader that cannot bring any healthy member up to date steps down: see [`RaftReplica::step_down_if_stuck`].
//!
//! The request and the offer use fields of the raft-rs message that are unused in heartbeat responses and snapshots
//! respectively, so raft-rs ignores both.

use std::collections::BTreeSet;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::RaftReplica;
use super::closing::Closing;
use super::snapshots::{IncomingSnapshot, Phase};
use super::storage::to_raft_snapshot;
use crate::effects::{Effects, FetchSnapshot, HardState, InstallSnapshot};
use ledger_types::{NodeId, ReplicaId};

/// Number of leaderless election timeouts after which even a replica with a stopped state machine campaigns. If it
/// alone has the newest entries, it rejects all other candidates, so the election would otherwise deadlock.
const TIMEOUTS_ALONE: usize = 6;
/// Election timeouts without progress by any healthy member after which a corrupt leader steps down.
const TIMEOUTS_STUCK: usize = 8;
/// Maximum number of times that the step-down timeout doubles. It backs off because other replicas may be no better.
const DOUBLINGS_MAX: u32 = 6;

/// The status of a corrupt replica's state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Machine {
    /// Still applying entries: some rows are unreadable, but no entry has needed them yet.
    Runs,
    /// Draining: it gets no more entries, and stops once this index is applied.
    Stopping(u64),
    /// Stopped, because an entry failed to apply or the state is being replaced.
    Stopped,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Corruption {
    machine: Machine,
    /// The lowest index at which another replica's state is useful.
    wanted: u64,
    /// Ticks without a leader, counted after the first election timeout.
    ticks_alone: usize,
    /// The leader tick at which the last leadership transfer was attempted.
    requested_at: Option<u32>,
    /// The term in which this replica leads, and the highest match index of a healthy member in that term.
    reached: (u64, u64),
    /// Ticks since the highest match index of a healthy member last advanced.
    ticks_stuck: usize,
    /// Number of times this replica has stepped down.
    times_stepped_down: u32,
}

impl Corruption {
    fn new(machine: Machine, wanted: u64) -> Corruption {
        let (ticks_alone, requested_at, reached) = (0, None, (0, 0));
        let (ticks_stuck, times_stepped_down) = (0, 0);
        Corruption {
            machine,
            wanted,
            ticks_alone,
            requested_at,
            reached,
            ticks_stuck,
            times_stepped_down,
        }
    }

    /// True while committed entries do not reach the state machine.
    pub(super) fn stops_machine(&self) -> bool {
        self.machine != Machine::Runs
    }

    /// Counts a leader tick. Returns true if no healthy member has made progress for so long that another replica
    /// should lead.
    fn is_stuck(&mut self, reached: (u64, u64), election_ticks: usize) -> bool {
        if reached > self.reached {
            (self.reached, self.ticks_stuck) = (reached, 0);
            return false;
        }
        self.ticks_stuck += 1;
        let timeout_ticks =
            (TIMEOUTS_STUCK * election_ticks) << self.times_stepped_down.min(DOUBLINGS_MAX);
        self.ticks_stuck >= timeout_ticks
    }
}

impl RaftReplica {
    /// Rows of the state cannot be read, or the next entry cannot be applied.
    pub(crate) fn corrupt(&mut self, is_stopped: bool) {
        // A state machine that was draining before the repair may still fail on its last entries.
        let is_known =
            self.corruption.is_some_and(|one| one.machine == Machine::Stopped || !is_stopped);
        if is_known || self.closing == Some(Closing::Reopen) {
            return;
        }
        let (machine, wanted) = match is_stopped {
            // The entry after the last applied one fails, so only a state that includes it is useful.
            true if self.apply_sent > self.applied => (Machine::Stopped, self.applied + 1),
            true => (Machine::Stopped, self.applied.max(1)),
            false => (Machine::Runs, self.applied.max(1)),
        };
        self.corruption = Some(Corruption::new(machine, wanted));
        if is_stopped {
            self.skip_committed();
        }
        self.is_status_due = true;
        self.keep_election_timeout();
        // Try to transfer leadership immediately, and then every few ticks.
        self.ticks_leading = 0;
        self.transfer_leadership_if_corrupt();
    }

    /// True if the replica campaigns only after a long time without a leader: its state machine is stopped, or it
    /// failed to catch up the others as leader.
    pub(super) fn defers_campaign(&self) -> bool {
        self.is_machine_stopped()
            || self.corruption.is_some_and(|corruption| corruption.times_stepped_down > 0)
    }

    /// True once the state machine has processed every entry that it was given.
    pub(super) fn is_machine_idle(&self) -> bool {
        match self.corruption.map(|corruption| corruption.machine) {
            None | Some(Machine::Runs) => self.applied == self.apply_sent,
            Some(Machine::Stopping(last)) => self.applied >= last,
            Some(Machine::Stopped) => true,
        }
    }

    /// Marks committed entries that the state machine does not get as applied in raft and the cache: the new state will
    /// include them, or they are read from the log again.
    pub(super) fn skip_committed(&mut self) {
        assert!(
            self.is_machine_stopped(),
            "entries are skipped only while the state machine is stopped"
        );
        self.raw.advance_apply_to(self.apply_sent);
        self.raw.mut_store().cache.applied_to(self.apply_sent);
    }

    /// The leader, unless it is this replica.
    pub(super) fn other_leader(&self) -> Option<NodeId> {
        self.leader_node().filter(|_| self.raw.raft.leader_id != self.replica_id.0)
    }

    /// A timeout that never expires: see [`RaftReplica::keep_from_campaigning`].
    pub(super) fn longest_election_timeout(&self) -> usize {
        2 * self.config.election_ticks - 1
    }

    /// Called before the raft-rs tick: holds back the election timer of a replica that should let others lead. The
    /// timer still runs until the replica may vote for another candidate.
    pub(super) fn keep_from_campaigning(&mut self) {
        let (timeout, elapsed) = (self.config.election_ticks, self.raw.raft.election_elapsed);
        let waits_for_others = self.defers_campaign()
            && self.corruption.as_mut().is_some_and(|corruption| {
                corruption.ticks_alone =
                    if elapsed < timeout { 0 } else { corruption.ticks_alone + 1 };
                // A replica that stepped down is the last to campaign again.
                let timeouts =
                    TIMEOUTS_ALONE * if corruption.times_stepped_down > 0 { 2 } else { 1 };
                corruption.ticks_alone < timeouts * timeout
            });
        if (waits_for_others || self.is_voting_suspended())
            && self.raw.raft.state != StateRole::Leader
        {
            let elapsed = &mut self.raw.raft.election_elapsed;
            *elapsed = (*elapsed).min(self.config.election_ticks);
        }
    }

    /// Entries that this replica acknowledged up to a term are lost. It restarted in a later term, in which it has
    /// voted for itself, so that no earlier leader can still count its acknowledgments.
    pub(crate) fn forgot(&mut self, term: u64) {
        self.lost_term = term;
        self.keep_election_timeout();
    }

    /// True while this replica must not vote: it may have lost a committed entry, and its vote could elect a leader
    /// without it. An entry of a later term ends this. Its leader was elected without this vote, and so by a majority
    /// that kept what it acknowledged; it has all committed entries, and this log has them before that entry.
    pub(super) fn is_voting_suspended(&self) -> bool {
        self.lost_term > 0 && self.raw.raft.raft_log.last_term() <= self.lost_term
    }

    /// Transfers leadership to the most up-to-date voter with an intact state. True if there is one. Otherwise this
    /// replica stays the leader: the others could do no better.
    pub(super) fn transfer_leadership_if_corrupt(&mut self) -> bool {
        let raft = &self.raw.raft;
        // Not at fixed ticks: raft-rs resets its activity flags every election timeout, and after a failed transfer
        // that could happen right before each attempt.
        let pause = self.config.spread_ticks.clamp(1, 10);
        let requested_at = self.corruption.and_then(|corruption| corruption.requested_at);
        let is_time = requested_at
            .is_none_or(|at| self.ticks_leading < at || self.ticks_leading - at >= pause);
        if raft.state != StateRole::Leader || raft.lead_transferee.is_some() || !is_time {
            return false;
        }
        if let Some((_, best)) = self.best_voter(false, &BTreeSet::new()) {
            let now = self.ticks_leading;
            self.corruption.iter_mut().for_each(|corruption| corruption.requested_at = Some(now));
            self.transfer(ReplicaId(best));
            return true;
        }
        false
    }

    /// For a leader: returns the match index and ID of the most up-to-date recently active voter, among those whose
    /// corruption status equals `is_member_corrupt`. Ignores this replica and voters on `excluded` nodes.
    fn best_voter(
        &self,
        is_member_corrupt: bool,
        excluded: &BTreeSet<NodeId>,
    ) -> Option<(u64, u64)> {
        let prs = self.raw.raft.prs();
        let voters = prs.conf().voters();
        let others = prs.iter().filter(|(id, progress)| {
            **id != self.replica_id.0
                && progress.recent_active
                && voters.contains(**id)
                && self.is_member_corrupt(**id) == is_member_corrupt
                && self.table.get(*id).is_none_or(|node| !excluded.contains(node))
        });
        others.map(|(id, progress)| (progress.matched, *id)).max()
    }

    /// Called on every tick of a leader with a corrupt state. Steps down if no healthy member makes progress: they lack
    /// entries that its log no longer has or cannot read, and it cannot provide a snapshot. Another corrupt replica
    /// that has these entries can lead until a healthy one has them too, which then repairs both. Members on full disks
    /// are ignored, since they accept entries from no leader. Returns true if this replica stepped down.
    pub(super) fn step_down_if_stuck(&mut self, full_nodes: &BTreeSet<NodeId>) -> bool {
        // Right after raft-rs resets its `recent_active` flags, no voter is active and both lookups return `None`.
        let healthy = self.best_voter(false, full_nodes);
        let corrupt = self.best_voter(true, &BTreeSet::new());
        let (Some((healthy, _)), Some((corrupt, _))) = (healthy, corrupt) else { return false };
        let (term, election_ticks) = (self.raw.raft.term, self.config.election_ticks);
        let Some(corruption) = &mut self.corruption else { return false };
        if corrupt <= healthy {
            // The healthy voter can lead, and leadership is transferred to it instead.
            corruption.ticks_stuck = 0;
            return false;
        }
        if !corruption.is_stuck((term, healthy), election_ticks) {
            return false;
        }
        (corruption.ticks_stuck, corruption.ticks_alone) = (0, 0);
        corruption.times_stepped_down = corruption.times_stepped_down.saturating_add(1);
        self.raw.raft.become_follower(term, raft::INVALID_ID);
        self.keep_election_timeout();
        true
    }

    /// For a leader: true if the member reported that its state is corrupt.
    pub(super) fn is_member_corrupt(&self, id: u64) -> bool {
        self.raw.store().offers.borrow().is_repair(id)
    }

    /// Adds the request for a snapshot to a response to the leader.
    pub(super) fn request_repair(&self, message: &mut Message) {
        if let Some(corruption) = self.corruption
            && message.get_msg_type() == MessageType::MsgHeartbeatResponse
        {
            message.request_snapshot = corruption.wanted;
        }
    }

    /// For a leader: processes the corruption report that every heartbeat response carries.
    pub(super) fn handle_corruption_report(&mut self, message: &Message) {
        if self.raw.raft.state == StateRole::Leader {
            if message.request_snapshot > 0 && self.raw.raft.lead_transferee == Some(message.from) {
                // The transferee will not campaign, and writes would be blocked for an election timeout.
                self.raw.raft.abort_leader_transfer();
            }
            let progress = self.raw.raft.prs().get(message.from);
            let is_awaited = progress.is_some_and(|one| one.state == ProgressState::Snapshot);
            let mut offers = self.raw.store().offers.borrow_mut();
            match message.request_snapshot {
                0 => offers.end_repair(message.from, is_awaited),
                wanted => offers.want_repair(message.from, wanted),
            }
        }
    }

    /// For a leader: offers corrupt members the snapshots that are ready for them.
    pub(super) fn offer_repairs(&mut self, effects: &mut Effects) {
        let ready = self.raw.store().offers.borrow_mut().take_repairs();
        for (to, manifest) in ready {
            let mut message = Message { to, from: self.replica_id.0, ..Message::default() };
            message.set_msg_type(MessageType::MsgSnapshot);
            message.term = self.raw.raft.term;
            message.request_snapshot = manifest.row.applied_index;
            message.snapshot = Some(to_raft_snapshot(&manifest));
            self.send(vec![message], effects);
        }
    }

    /// Handles a repair snapshot offered by the leader.
    pub(super) fn repair_offered(&mut self, message: Message, effects: &mut Effects) {
        let Some(corruption) = self.corruption.filter(|_| self.incoming.is_none()) else { return };
        let Some(manifest) = self.checked_manifest(&message) else { return };
        let index = manifest.row.applied_index;
        let is_in_log = index + 1 >= self.raw.store().cache.first_index();
        if message.term < self.raw.raft.term || index < corruption.wanted || !is_in_log {
            return;
        }
        effects.snapshot_fetches.push(FetchSnapshot { manifest: manifest.clone() });
        let (phase, is_repair) = (Phase::Fetching, true);
        self.incoming = Some(IncomingSnapshot { manifest, message, phase, is_repair });
        self.is_status_due = true;
    }

    /// Replaces the state with a verified snapshot, once the local log is committed up to it and the state machine has
    /// drained.
    pub(super) fn repair_if_idle(&mut self, effects: &mut Effects) {
        let (Some(incoming), Some(corruption)) = (&mut self.incoming, &mut self.corruption) else {
            return;
        };
        let manifest = &incoming.manifest;
        // The entries that follow the new state must survive a crash.
        let log = &self.raw.raft.raft_log;
        let is_reached = log.committed.min(log.persisted) >= manifest.row.applied_index;
        if !incoming.is_repair || incoming.phase != Phase::Verified || !is_reached {
            return;
        }
        if corruption.machine == Machine::Runs {
            corruption.machine = Machine::Stopping(self.apply_sent);
        }
        if matches!(corruption.machine, Machine::Stopping(last) if self.applied < last) {
            return;
        }
        corruption.machine = Machine::Stopped;
        incoming.phase = Phase::Repairing;
        self.outstanding_io += 1;
        effects.installs.push(InstallSnapshot {
            manifest: manifest.clone(),
            ready: 0,
            replica_id: self.replica_id,
            hard_state: HardState::default(),
            keeps_log: true,
        });
        self.is_status_due = true;
    }

    /// The state was replaced, or the replacement failed; then another snapshot is requested.
    pub(crate) fn repaired(&mut self, is_done: bool) {
        assert!(
            self.incoming.as_ref().is_some_and(|one| one.phase == Phase::Repairing),
            "no repair is in progress"
        );
        self.outstanding_io -= 1;
        if is_done {
            self.closing.get_or_insert(Closing::Reopen);
        } else {
            self.incoming = None;
        }
        self.is_status_due = true;
    }
}
