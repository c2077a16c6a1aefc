//! Elections and leadership: election timeouts, the preferred leader, leadership transfers and leader changes.
//!
//! Election timeouts are randomized from the replica's seeded generator only, which keeps the simulation deterministic.

use std::collections::BTreeSet;
use std::ops::Range;

use ledger_types::{NodeId, ReplicaId};
use raft::StateRole;

use super::RaftReplica;
use super::members::ConfDurability;
use super::transfer_backoff::TransferBackoff;
use crate::effects::{Effects, Rejection, Reply, Role};
use crate::leadership_transfers::successor;

/// A replica is catching up if it is at least this many entries behind its leader's commit index.
const CATCHING_UP_ENTRIES: u64 = 256;

impl RaftReplica {
    /// Sets the preferred leader. With `None` it is derived from the shard ID.
    pub(crate) fn prefer_leader(&mut self, preferred: Option<ReplicaId>) {
        if self.preferred_leader != preferred {
            self.preferred_leader = preferred;
            // The backoff applied only to the previously preferred voter.
            self.transfer_backoff = TransferBackoff::default();
            self.randomize_election_timeout();
            self.keep_election_timeout();
        }
    }

    /// Sets whether this replica's node should not lead. It then campaigns after all others.
    pub(crate) fn set_ineligible(&mut self, is_ineligible: bool) {
        if self.is_ineligible != is_ineligible {
            self.is_ineligible = is_ineligible;
            self.randomize_election_timeout();
            self.keep_election_timeout();
        }
    }

    /// The preferred leader: the one that was set, if it is a voter. Otherwise shards are spread over their voters by
    /// number.
    pub(super) fn preferred(&self) -> Option<u64> {
        let voters = self.voters();
        if let Some(ReplicaId(set)) = self.preferred_leader.filter(|one| voters.contains(&one.0)) {
            return Some(set);
        }
        let place = self.shard.0.checked_rem(voters.len() as u64)?;
        voters.get(usize::try_from(place).expect("below a length")).copied()
    }

    /// Counts the ticks as leader, and periodically checks whether another voter should lead. True if leadership is
    /// transferred.
    pub(super) fn tick_leading(
        &mut self,
        lagging_nodes: &BTreeSet<NodeId>,
        full_nodes: &BTreeSet<NodeId>,
    ) -> bool {
        self.transfer_backoff.tick();
        if self.raw.raft.state != StateRole::Leader {
            self.ticks_leading = 0;
            return false;
        }
        self.ticks_leading = self.ticks_leading.saturating_add(1);
        match self.corruption {
            Some(_) => self.step_down_if_stuck(full_nodes) || self.transfer_leadership_if_corrupt(),
            None => self.transfer_to_preferred(lagging_nodes),
        }
    }

    /// Counts the ticks without a leader. Returns true if the leader has just become unresponsive.
    pub(super) fn tick_leaderless(&mut self) -> bool {
        let was_unresponsive = self.is_leader_unresponsive();
        self.ticks_leaderless = match self.raw.raft.state {
            StateRole::Leader => 0,
            _ => self.ticks_leaderless.saturating_add(1),
        };
        self.is_leader_unresponsive() && !was_unresponsive
    }

    /// True if no leader message has arrived for longer than any election timeout. raft-rs clears its leader only by
    /// campaigning, which learners, removed replicas and corrupt replicas do not do.
    pub(super) fn is_leader_unresponsive(&self) -> bool {
        self.raw.raft.state != StateRole::Leader
            && self.ticks_leaderless > self.longest_election_timeout()
    }

    /// True if a replica is far behind its leader. Its node is busy catching up, and would be a slow leader of its
    /// other shards.
    pub(crate) fn is_catching_up(&self) -> bool {
        let is_follower = self.raw.raft.state == StateRole::Follower;
        let is_behind = !self.is_machine_stopped()
            && self.behind().is_some_and(|entries| entries > CATCHING_UP_ENTRIES);
        self.incoming.is_some() || (is_follower && (is_behind || self.is_past_log()))
    }

    /// True if the replica's state is missing or corrupt, or if its leader has truncated the entries that it needs.
    pub(super) fn needs_snapshot(&self) -> bool {
        let is_follower = self.raw.raft.state == StateRole::Follower;
        let lacks_state = self.applied == 0 || self.corruption.is_some();
        self.incoming.is_some() || lacks_state || (is_follower && self.is_past_log())
    }

    /// A replica that lacks truncated entries waits for a snapshot, even before one is offered.
    fn is_past_log(&self) -> bool {
        self.raw.raft.raft_log.last_index() < self.leader_log_floor
    }

    /// Number of committed entries not yet applied locally, based on what leaders have reported since startup.
    pub(super) fn behind(&self) -> Option<u64> {
        let committed = match self.raw.raft.state {
            StateRole::Leader => Some(self.raw.raft.raft_log.committed),
            _ => self.received_commit,
        };
        committed.map(|committed| committed.saturating_sub(self.applied))
    }

    /// A leader that is not the preferred one transfers leadership once that one is up to date. True if it does.
    fn transfer_to_preferred(&mut self, lagging_nodes: &BTreeSet<NodeId>) -> bool {
        // Try for a whole election timeout: at any single tick, raft-rs might always have just reset its activity
        // flags.
        let window = u32::try_from(self.config.election_ticks).unwrap_or(u32::MAX);
        let is_time = is_time_to_transfer(self.ticks_leading, self.config.spread_ticks, window)
            && self.transfer_backoff.is_over(self.config.spread_ticks);
        if !is_time || self.raw.raft.lead_transferee.is_some() {
            return false;
        }
        let preferred = self.preferred().filter(|one| *one != self.replica_id.0);
        let Some(preferred) = preferred else { return false };
        if !self.conf_state().voters_outgoing.is_empty() {
            // The preferred voter may be one that is being removed.
            return false;
        }
        let commit = self.raw.raft.raft_log.committed;
        let progress = self.raw.raft.prs().get(preferred);
        let is_ready = !self.is_member_corrupt(preferred)
            && progress.is_some_and(|one| one.recent_active && one.matched >= commit)
            && self.table.get(&preferred).is_some_and(|node| !lagging_nodes.contains(node));
        if is_ready {
            self.transfer_backoff.begin(self.config.spread_ticks);
            self.transfer(ReplicaId(preferred));
        }
        is_ready
    }

    /// Starts an election if no leader is known, once per start: a request needs this shard, which may be hibernated on
    /// every node. Peers that have a leader reject the pre-vote. Waits for the end of the vote embargo.
    pub(crate) fn campaign(&mut self, now_ms: u64) {
        let knows_leader = self.raw.raft.leader_id != raft::INVALID_ID;
        // raft itself would let a learner campaign, and immediately elect a replica that knows of no voters.
        let may_lead =
            self.raw.raft.promotable() && !self.is_frozen() && !self.is_voting_suspended();
        if may_lead && !self.has_campaigned && !knows_leader {
            if self.is_campaign_embargoed(now_ms) {
                self.lease.is_campaign_deferred = true;
                return;
            }
            self.has_campaigned = true;
            // Rejected while a membership change is committed but not applied; the election timeout then starts it.
            let _ = self.raw.campaign();
            self.keep_election_timeout();
        }
    }

    /// Transfers leadership to another voter, if this replica leads. Skips a corrupt voter, which would transfer it
    /// back immediately and can only be repaired while another replica leads.
    pub(crate) fn transfer(&mut self, to: ReplicaId) {
        let is_leader = self.raw.raft.state == StateRole::Leader;
        if is_leader && to != self.replica_id && !self.is_member_corrupt(to.0) {
            self.raw.transfer_leader(to.0);
            if self.raw.raft.lead_transferee.is_some() {
                self.lease.begin_transfer(self.raw.raft.term);
            }
            self.keep_election_timeout();
        }
    }

    /// Transfers leadership to another voter, if this replica leads. Voters on `lagging_nodes` are chosen only if no
    /// other one responds.
    pub(crate) fn give_up_lead(&mut self, attempt: usize, lagging_nodes: &BTreeSet<NodeId>) {
        let mut others = self.voters();
        others.retain(|id| *id != self.replica_id.0 && !self.is_member_corrupt(*id));
        let is_lagging =
            |id: &u64| self.table.get(id).is_some_and(|node| lagging_nodes.contains(node));
        let replies = |id: &u64| self.raw.raft.prs().get(*id).is_some_and(|one| one.recent_active);
        let (lagging, eligible): (Vec<u64>, Vec<u64>) =
            others.iter().partition(|id| is_lagging(id));
        // raft-rs periodically resets its activity flags, so having no active voter is inconclusive.
        let is_only_hope = !eligible.iter().any(replies) && lagging.iter().any(replies);
        if !eligible.is_empty() && !is_only_hope {
            others = eligible;
        }
        if let Some(next) = successor(&others, attempt) {
            self.transfer(ReplicaId(next));
        }
    }

    /// Handles a change of role, term or leader: requests that waited for the old leader are failed or retried.
    pub(super) fn handle_leader_change(
        &mut self,
        view: (Role, u64, Option<NodeId>),
        effects: &mut Effects,
    ) {
        let was_leader = self.reported.0 == Role::Leader;
        if was_leader && (view.0 != Role::Leader || view.1 != self.reported.1) {
            let rejection = Rejection::OutcomeUnknown;
            for pending in self.pending.drain(..) {
                let waiting = pending.tokens.into_iter();
                effects.replies.extend(waiting.map(|token| Reply { token, rejection }));
            }
        }
        self.conf_durability = match self.raw.raft.state {
            // A membership change was committed in this term and still has to be made durable.
            StateRole::Leader if self.conf_durability == ConfDurability::Due => ConfDurability::Due,
            // The first entry of a leader's own term also commits all earlier ones.
            StateRole::Leader => ConfDurability::At(self.raw.raft.raft_log.last_index()),
            _ => ConfDurability::Unknown,
        };
        if let Some(round) = self.round.take() {
            // The ReadIndex request may never complete under another leader, so a new one is sent.
            self.reads.extend(round.reads);
        }
        self.reported = view;
    }

    /// Replaces the election timeout of raft-rs with a seeded one, which is regenerated when term, role or leader
    /// change. raft-rs takes its timeouts from the thread's random generator, and reads them only in a tick. Must be
    /// called after every event, unless the replica leads both before and after it: a leader's timeout is unused.
    pub(super) fn keep_election_timeout(&mut self) {
        let raft = &self.raw.raft;
        let seen = (raft.term, raft.state, raft.leader_id);
        if seen != self.timeout_chosen_for {
            self.timeout_chosen_for = seen;
            self.randomize_election_timeout();
        }
        let timeout = match self.defers_campaign() || self.is_voting_suspended() {
            true => self.longest_election_timeout(),
            false => self.election_timeout,
        };
        self.raw.raft.set_randomized_election_timeout(timeout);
    }

    pub(super) fn randomize_election_timeout(&mut self) {
        self.random = split_mix(self.random);
        let timeouts = self.election_timeouts();
        let drawn = usize::try_from(self.random % timeouts.len() as u64);
        self.election_timeout = timeouts.start + drawn.expect("below a small number");
    }

    /// Gives one follower, chosen by the shard's number, the shortest timeout of its range and all others the longest.
    /// Followers that are woken by the failure of their leader start their timers together, and random timeouts would split
    /// the vote in one shard of five.
    pub(super) fn stagger_election_timeout(&mut self) {
        let mut followers = self.voters();
        followers.retain(|id| *id != self.raw.raft.leader_id);
        let is_first = successor(&followers, self.shard.0 as usize) == Some(self.replica_id.0);
        let timeouts = self.election_timeouts();
        self.election_timeout = if is_first { timeouts.start } else { timeouts.end - 1 };
        self.keep_election_timeout();
    }

    /// The range of this replica's election timeouts, in ticks.
    fn election_timeouts(&self) -> Range<usize> {
        let base = self.config.election_ticks;
        let preferred = self.preferred() == Some(self.replica_id.0);
        let last = (base * 7 / 10).max(3);
        // The preferred leader's range ends where the others' begins, so that it usually wins without competition. That of
        // an ineligible node begins where theirs ends, so that it wins only if none of them can.
        let (low, high) = match (self.is_ineligible, preferred) {
            (true, _) => (last, base),
            (false, true) => (0, 2),
            (false, false) => (2, last),
        };
        base + low..base + high
    }
}

/// One step of SplitMix64 (Steele, Lea, Flood 2014): enough to spread election timeouts.
pub(super) fn split_mix(state: u64) -> u64 {
    let mut mixed = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// True during `window` ticks, once in `interval` ticks of leading; an interval of 0 counts as 1.
fn is_time_to_transfer(ticks_leading: u32, interval: u32, window: u32) -> bool {
    let interval = interval.max(1);
    ticks_leading >= interval && ticks_leading % interval < window
}

#[cfg(test)]
mod tests {
    use ledger_types::ShardId;
    use raft::eraftpb::MessageType;

    use super::*;
    use crate::CoreConfig;
    use crate::effects::{Now, ReplicaBoot};
    use crate::replica::tests::{report, table};

    #[test]
    fn learner_stops_reporting_unresponsive_leader() {
        let mut boot = ReplicaBoot::new_shard(ShardId(1), ReplicaId(1), table(1..=3));
        (boot.conf_state.voters, boot.conf_state.learners) = (vec![2, 3], vec![1]);
        let mut learner = RaftReplica::new(boot, &CoreConfig::default());
        let heartbeat = |learner: &mut RaftReplica| {
            report(learner, 2, MessageType::MsgHeartbeat, |_| ()).changed[0].leader
        };
        assert_eq!(heartbeat(&mut learner), Some(NodeId(2)));
        let mut effects = Effects::default();
        for _ in 0..2 * learner.config.election_ticks {
            assert!(effects.changed.is_empty(), "a voter may still be waiting for this leader");
            if learner.tick(0, &BTreeSet::new(), &BTreeSet::new()) {
                learner.collect(Now::default(), &mut effects);
            }
        }
        assert_eq!((effects.changed[0].leader, effects.changed[0].leaderless_ms), (None, 1_000));
        assert_eq!(heartbeat(&mut learner), Some(NodeId(2)));
    }

    #[test]
    fn leadership_is_transferred_at_intervals_of_any_length() {
        let times = |interval| -> Vec<u32> {
            (0..100).filter(|ticks| is_time_to_transfer(*ticks, interval, 2)).collect()
        };
        assert_eq!(times(40), [40, 41, 80, 81]);
        assert_eq!([times(0), times(1)].map(|times| times.len()), [99, 99]);
    }
}
