//! Builds a replica's status report, including a leader's view of its members' progress.

use ledger_types::ReplicaId;

use super::RaftReplica;
use crate::effects::{MemberProgress, Replica, ReplicaStatus, Role};

impl RaftReplica {
    /// The shard's status on this node. Iterates over every follower's progress: call it for changes and slow timers,
    /// not for ticks (raft-rs pitfall 21).
    pub(crate) fn status(&self) -> ReplicaStatus {
        let raft = &self.raw.raft;
        let (log, cache) = (&raft.raft_log, &self.raw.store().cache);
        let (role, term, leader) = self.view();
        let leads = role == Role::Leader;
        let members = if leads { self.member_progress() } else { Vec::new() };
        let (lag_max, unresponsive_members) = self.lag(&members);
        let replicas = self.table.iter();
        ReplicaStatus {
            shard: self.shard,
            replica_id: self.replica_id,
            role,
            term,
            leader,
            leaderless_ms: self.ticks_leaderless as u64 * self.config.tick_ms,
            commit: log.committed,
            applied: self.applied,
            last_index: log.last_index(),
            replicas: replicas
                .map(|(&id, &node)| Replica { replica_id: ReplicaId(id), node })
                .collect(),
            voters: self.voters(),
            lag_max,
            unresponsive_members,
            behind: self.behind(),
            needs_snapshot: self.needs_snapshot(),
            conf_state: self.conf_state(),
            members,
            first_index: cache.first_index(),
            log_bytes: cache.log_bytes(),
            is_log_held: !self.raw.store().offers.borrow().is_empty(),
            oldest_entry_ns: cache.oldest_entry_ns(),
            snapshot: self.snapshot_phase(),
            is_hibernated: false,
            is_quiesced: self.is_quiesced(),
            is_corrupt: self.corruption.is_some(),
            is_conf_durable: self.is_conf_durable(),
        }
    }

    /// A leader's view of every other member's progress, by replica ID.
    fn member_progress(&self) -> Vec<MemberProgress> {
        let offers = self.raw.store().offers.borrow();
        let others = self.raw.raft.prs().iter().filter(|(id, _)| **id != self.replica_id.0);
        let mut members: Vec<MemberProgress> = others
            .filter_map(|(&id, progress)| {
                let node = *self.table.get(&id)?;
                Some(MemberProgress {
                    replica: Replica { replica_id: ReplicaId(id), node },
                    matched: progress.matched,
                    is_active: progress.recent_active,
                    snapshot_index: offers.sent_index(id),
                })
            })
            .collect();
        members.sort_unstable_by_key(|one| one.replica.replica_id);
        members
    }

    /// Returns how many entries the slowest member lacks, and how many members are unresponsive. A newly elected leader
    /// has no responses yet, so it reports zero for both.
    fn lag(&self, members: &[MemberProgress]) -> (u64, u64) {
        let log = &self.raw.raft.raft_log;
        if (self.ticks_leading as usize) < self.config.election_ticks {
            return (0, 0);
        }
        // If a member has not responded in this term, its progress is unknown: at most the whole log is counted.
        let begins = self.raw.store().cache.first_index() - 1;
        let lags = members.iter().map(|one| match one.matched {
            0 => log.last_index() - begins,
            matched => log.last_index().saturating_sub(matched),
        });
        let silent = members.iter().filter(|one| !one.is_active).count();
        (lags.max().unwrap_or(0), silent as u64)
    }

    pub(super) fn voters(&self) -> Vec<u64> {
        let mut voters: Vec<u64> = self.raw.raft.prs().conf().voters().ids().iter().collect();
        voters.sort_unstable();
        voters
    }
}
