//! Safety invariants that are checked after every event, and the state needed to check them.
//!
//! This module checks replicas; [`chain`] checks block chains and client responses. The checker only observes the
//! cluster.

pub(crate) mod chain;
mod members;
mod metadata;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ledger_shard_core::boot::is_without_state;
use ledger_shard_core::effects::{
    CommittedEntries, ConfState, HardState, Persist, RaftMessage, ReplicaBoot, ReplicaStatus, Role,
};
use ledger_shard_core::entry::LogEntry;
use ledger_types::{ReplicaId, ShardId, VaultRef};
use prost::Message as _;

use crate::fingerprint;
use crate::node::SeenStatus;
use crate::raft_header::{self, APPEND_RESPONSE, VOTE_RESPONSE, WireMessage};
use chain::Chain;
use members::MemberHistory;

/// Result of a check: success, or the invariant's name and details.
pub(crate) type CheckResult = Result<(), (&'static str, String)>;

/// Durable uncommitted entries that are remembered per replica.
const REMEMBERED_MAX: usize = 2048;
/// Entries that a log may hold beyond its cap.
const CAP_SLACK: u64 = 64;
/// Number of consecutive checks in which a log may exceed its cap plus `CAP_SLACK` while no snapshot needs it.
const LONG_CHECKS_MAX: u32 = 300;

/// The durable state of a replica.
#[derive(Clone, Default)]
struct DurableState {
    /// Everything up to this index is durable and committed.
    base: u64,
    /// Terms of the entries after `base`.
    terms: VecDeque<u64>,
    hard_state: HardState,
    applied: u64,
    applied_seen: u64,
    /// Number of consecutive checks in which the replica's log was too long.
    long_checks: u32,
}

impl DurableState {
    fn last(&self) -> u64 {
        self.base + self.terms.len() as u64
    }

    fn holds(&self, index: u64, term: u64) -> bool {
        let Some(place) = index.checked_sub(self.base + 1) else { return true };
        self.terms.get(place as usize) == Some(&term)
    }
}

/// An acknowledgement in the replica's durable term must cover only durable entries.
///
/// One from an earlier term is a delayed message: the replica had the entries in that term and has since durably left
/// it. A single sync may do both, so the entries may never have been durable. Whether that term's leader may count the
/// acknowledgement is checked when it commits: no quorum can have left the term by then, and a commit that is not
/// durable on a quorum violates `committed before durable`.
fn acknowledged(from: ReplicaId, durable: &DurableState, term: u64, index: u64) -> CheckResult {
    let (durable_term, last) = (durable.hard_state.term, durable.last());
    if term < durable_term || (term == durable_term && index <= last) {
        return Ok(());
    }
    let detail = format!(
        "replica {from} acknowledges index {index} in term {term}, but has {last} in term {durable_term}"
    );
    Err(("acknowledged before durable", detail))
}

fn entry_digest(entry: &LogEntry) -> u128 {
    fingerprint::of(entry.term << 2 | entry.kind as u64, &entry.data)
}

/// The state of the invariant checker.
#[derive(Default)]
pub(crate) struct Checker {
    is_blind: bool,
    leaders: BTreeMap<(ShardId, u64), ReplicaId>,
    votes: BTreeMap<(ShardId, u64, u64), u64>,
    /// For each shard, the digests of its committed entries from the first one on.
    logs: BTreeMap<ShardId, Vec<u128>>,
    replicas: BTreeMap<ReplicaId, DurableState>,
    /// What replicas had acknowledged when they lost their logs: leaders may still count it.
    lost_logs: Vec<(ReplicaId, DurableState)>,
    buried: BTreeSet<ReplicaId>,
    members: BTreeMap<ShardId, MemberHistory>,
    chains: BTreeMap<VaultRef, Chain>,
    /// Namespaces that were reported to clients as created.
    namespaces: BTreeSet<u64>,
}

impl Checker {
    pub(crate) fn new(is_blind: bool) -> Checker {
        Checker { is_blind, ..Checker::default() }
    }

    /// Checks a sent message: what it promises is durable, and its sender still exists.
    pub(crate) fn sent(&mut self, message: &RaftMessage) -> CheckResult {
        if self.is_blind {
            return Ok(());
        }
        if self.buried.contains(&message.from) {
            return Err((
                "removed replicas stay stopped",
                format!("replica {} sent a message after its removal", message.from),
            ));
        }
        let payload = &message.payload;
        let (is_vote, is_ack) =
            (raft_header::is(payload, VOTE_RESPONSE), raft_header::is(payload, APPEND_RESPONSE));
        if !is_vote && !is_ack {
            return Ok(());
        }
        let header = WireMessage::decode(payload.as_slice());
        let header = header.map_err(|error| ("message", error.to_string()))?;
        let from = message.from;
        let durable = self.replicas.get(&from).expect("a replica that sends was started");
        if header.is_rejection {
            return Ok(());
        }
        if is_ack {
            return acknowledged(from, durable, header.term, header.index);
        }
        let (term, candidate) = (header.term, header.to);
        let hard_state = durable.hard_state;
        let is_kept =
            hard_state.term > term || (hard_state.term == term && hard_state.vote == candidate);
        if !is_kept {
            let detail = format!("replica {from} votes for {candidate} in {term}: {hard_state:?}");
            return Err(("voted before durable", detail));
        }
        let vote = self.votes.entry((message.shard, term, from.0)).or_insert(candidate);
        match *vote == candidate {
            true => Ok(()),
            false => Err((
                "one vote per term",
                format!("replica {from} votes for {vote} and for {candidate} in term {term}"),
            )),
        }
    }

    /// Checks committed entries: equal on every replica, without gaps, and durable on a quorum.
    pub(crate) fn committed(
        &mut self,
        committed: &CommittedEntries,
        seen: Option<&SeenStatus>,
    ) -> CheckResult {
        let shard = committed.shard;
        let members = self.members.entry(shard).or_default();
        committed.members.iter().try_for_each(|update| members.changed(shard, update))?;
        let log = self.logs.entry(shard).or_default();
        for entry in &committed.entries {
            let print = entry_digest(entry);
            let place = (entry.index - ReplicaBoot::FIRST.0 - 1) as usize;
            match log.get(place) {
                Some(&known) if known == print => {}
                Some(_) => {
                    let detail = format!("shard {shard} has two entries at {}", entry.index);
                    return Err(("committed prefix", detail));
                }
                None if place == log.len() => log.push(print),
                None => {
                    let detail = format!("shard {shard} commits entry {} after a gap", entry.index);
                    return Err(("committed prefix", detail));
                }
            }
        }
        let Some(seen) = seen.filter(|seen| seen.role == Role::Leader) else { return Ok(()) };
        let last = committed.entries.last().expect("committed entries are never empty");
        let confs = [&seen.conf, &seen.conf_before];
        let is_durable = |conf| self.has_quorum(conf, |id| self.holds(id, last.index, last.term));
        if self.is_blind || confs.into_iter().any(is_durable) {
            return Ok(());
        }
        let detail = format!("shard {shard}, entry {}, voters {:?}", last.index, seen.conf);
        Err(("committed before durable", detail))
    }

    fn holds(&self, id: u64, index: u64, term: u64) -> bool {
        let now = self.replicas.get(&ReplicaId(id));
        let lost = self.lost_logs.iter().filter(|(lost, _)| lost.0 == id).map(|(_, had)| had);
        now.into_iter().chain(lost).any(|durable| durable.holds(index, term))
    }

    fn has_quorum(&self, conf: &ConfState, is_for: impl Fn(u64) -> bool) -> bool {
        let is_majority = |voters: &[u64]| {
            let count = voters.iter().filter(|id| is_for(**id)).count();
            voters.is_empty() || 2 * count > voters.len()
        };
        !conf.voters.is_empty() && is_majority(&conf.voters) && is_majority(&conf.voters_outgoing)
    }

    /// Checks a replica's status: one leader per term, elected by a quorum of its members.
    pub(crate) fn status(&mut self, status: &ReplicaStatus) -> CheckResult {
        let (shard, term, me) = (status.shard, status.term, status.replica_id);
        if status.applied > status.commit || status.commit > status.last_index {
            let (applied, commit, last) = (status.applied, status.commit, status.last_index);
            let detail = format!("replica {me}: applied {applied}, commit {commit}, last {last}");
            return Err(("index order", detail));
        }
        if status.role != Role::Leader {
            return Ok(());
        }
        let known = self.leaders.insert((shard, term), me);
        if known == Some(me) {
            return Ok(());
        }
        if let Some(known) = known {
            let detail = format!("shard {shard}, term {term}: {known} and {me}");
            return Err(("one leader per term", detail));
        }
        let voted = |id| id == me.0 || self.votes.get(&(shard, term, id)) == Some(&me.0);
        if self.is_blind || self.has_quorum(&status.conf_state, voted) {
            return Ok(());
        }
        let detail = format!("shard {shard}, term {term}: {me} of {:?}", status.conf_state);
        Err(("elected by a quorum", detail))
    }

    /// Checks a running replica: its log is bounded, and nothing moves backward.
    pub(crate) fn check_status(&mut self, status: &ReplicaStatus, entries_max: u64) -> CheckResult {
        self.status(status)?;
        let me = status.replica_id;
        let kept = (status.applied + 1).saturating_sub(status.first_index);
        let most = entries_max.saturating_add(entries_max / 4 + CAP_SLACK);
        let replica = self.replicas.entry(me).or_default();
        let is_long = kept > most && !status.is_log_held && !status.is_corrupt;
        replica.long_checks = if is_long { replica.long_checks + 1 } else { 0 };
        if replica.long_checks > LONG_CHECKS_MAX {
            let detail = format!("replica {me} keeps {kept} applied entries, limit {most}");
            return Err(("bounded log", detail));
        }
        if status.applied < replica.applied_seen {
            let (before, now) = (replica.applied_seen, status.applied);
            return Err(("monotonic applied index", format!("replica {me}: {before}, then {now}")));
        }
        replica.applied_seen = status.applied;
        Ok(())
    }

    /// Checks a replica that starts: everything that was durable is there.
    pub(crate) fn booted(&mut self, record: &ReplicaBoot) -> CheckResult {
        let me = record.replica_id;
        if self.buried.contains(&me) {
            return Err((
                "removed replicas stay stopped",
                format!("replica {me} started after its removal"),
            ));
        }
        let before = self.replicas.insert(me, DurableState::default()).unwrap_or_default();
        let durable = self.replicas.get_mut(&me).expect("just put there");
        durable.base = record.truncated.0;
        for (number, &(first, term)) in record.term_runs.iter().enumerate() {
            let end = record.term_runs.get(number + 1).map_or(record.last_index + 1, |run| run.0);
            durable.terms.extend((first..end).map(|_| term));
        }
        durable.hard_state = record.hard_state;
        durable.applied = record.applied;
        if record.applied < before.applied && !is_without_state(record) {
            let (was, now) = (before.applied, record.applied);
            return Err((
                "monotonic applied index",
                format!("replica {me} had {was}, starts with {now}"),
            ));
        }
        let (was, now) = (before.hard_state, record.hard_state);
        let is_other_vote = was.vote != 0 && was.vote != now.vote;
        let is_lost = was.term > now.term || (was.term == now.term && is_other_vote);
        if !self.is_blind && is_lost {
            return Err(("hard state is kept", format!("replica {me} had {was:?}, has {now:?}")));
        }
        Ok(())
    }

    /// Records that log rows are durable.
    pub(crate) fn persisted(&mut self, me: ReplicaId, one: &Persist) {
        let committed = self.logs.get(&one.shard).map_or(0, Vec::len) as u64;
        let committed = committed + ReplicaBoot::FIRST.0;
        let durable = self.replicas.get_mut(&me).expect("a replica that persists was started");
        if let Some(hard_state) = one.hard_state {
            durable.hard_state = hard_state;
        }
        let first = one.entries.first().map(|entry| entry.index);
        if let Some(first) = first.or(one.delete.map(|range| range.0)) {
            let keep = first.saturating_sub(durable.base + 1);
            durable.terms.truncate(keep as usize);
        }
        durable.terms.extend(one.entries.iter().map(|entry| entry.term));
        while durable.terms.len() > REMEMBERED_MAX && durable.base < committed {
            durable.terms.pop_front();
            durable.base += 1;
        }
    }

    /// Records that applied rows are durable.
    pub(crate) fn applied_durably(&mut self, me: ReplicaId, index: u64) {
        let durable = self.replicas.get_mut(&me).expect("a replica that applies was started");
        durable.applied = durable.applied.max(index);
    }

    /// Records an installed snapshot: the log begins after it.
    pub(crate) fn installed(&mut self, me: ReplicaId, index: u64, hard_state: HardState) {
        let durable = self.replicas.get_mut(&me).expect("a replica that installs was started");
        durable.base = index;
        durable.terms.clear();
        durable.hard_state = hard_state;
        durable.applied = index;
    }

    /// Records that the state of a replica was replaced by that of a snapshot, which may be older.
    pub(crate) fn state_replaced(&mut self, me: ReplicaId, index: u64) {
        self.replicas.entry(me).or_default().applied = index;
    }

    /// Records that a replica lost a part of its log.
    pub(crate) fn log_lost(&mut self, me: ReplicaId) {
        if let Some(had) = self.replicas.get(&me) {
            self.lost_logs.push((me, had.clone()));
        }
    }

    /// Records that a replica is gone with its disk, or durably marked for its destruction.
    pub(crate) fn buried(&mut self, replica_id: ReplicaId) {
        self.buried.insert(replica_id);
    }

    /// True if a replica was ever started.
    pub(crate) fn has_started(&self, replica_id: ReplicaId) -> bool {
        self.replicas.contains_key(&replica_id)
    }

    /// The highest index that a replica has durably applied.
    pub(crate) fn durably_applied(&self, replica_id: ReplicaId) -> u64 {
        self.replicas.get(&replica_id).map_or(0, |durable| durable.applied)
    }

    /// The newest committed configuration of a shard; `None` if it has never changed.
    pub(crate) fn conf(&self, shard: ShardId) -> Option<&ConfState> {
        self.members.get(&shard)?.conf.as_ref()
    }

    /// Records a quorum recovery: this replica's log is the committed one, and later terms of the lost quorum may be
    /// used again.
    pub(crate) fn restart_shard(&mut self, survivor: &ReplicaBoot) {
        let log = self.logs.entry(survivor.shard).or_default();
        log.truncate((survivor.applied - ReplicaBoot::FIRST.0) as usize);
        log.extend(survivor.entries.iter().map(entry_digest));
        let is_lost = |shard, term| shard == survivor.shard && term > survivor.hard_state.term;
        self.leaders.retain(|&(shard, term), _| !is_lost(shard, term));
    }

    /// Records the configuration that a quorum recovery has forced at this index.
    pub(crate) fn reconfigured(&mut self, shard: ShardId, index: u64, conf: ConfState) {
        let members = self.members.entry(shard).or_default();
        (members.index, members.conf) = (index, Some(conf));
    }

    /// True if everything that is known to be committed in a shard is durable in a replica's log.
    pub(crate) fn has_committed(&self, shard: ShardId, replica_id: ReplicaId) -> bool {
        let durable = self.replicas.get(&replica_id);
        durable.is_some_and(|durable| durable.last() >= self.last_committed(shard))
    }

    /// Index of the last entry that is known to be committed in a shard.
    pub(crate) fn last_committed(&self, shard: ShardId) -> u64 {
        ReplicaBoot::FIRST.0 + self.logs.get(&shard).map_or(0, Vec::len) as u64
    }
}

#[cfg(test)]
mod tests;
