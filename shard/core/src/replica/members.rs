//! Raft membership changes: proposing one step, and applying a committed one.
//!
//! Only one change is in progress at a time, and no change may follow an earlier shard epoch than the previous one. The
//! replica table, which maps replica IDs to nodes, is updated through the change's context. The caller decides which
//! change to make.
//!
//! Context: `count u16 ‖ (replica_id u64 ‖ node u64)… ‖ epoch u64`, the members that the change adds and the epoch that it
//! follows.

use std::collections::BTreeMap;

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_types::{NodeId, ReplicaId, ShardId};
use raft::StateRole;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Message, MessageType,
};
use raft_prost::Message as _;

use super::RaftReplica;
use super::storage::{checksum_context, from_raft_conf_state};
use crate::effects::{CommittedEntries, ConfState, MemberChange, MembershipUpdate, Replica, Role};
use crate::entry::{EntryKind, LogEntry};
use crate::rows::MEMBERS_MAX;

#[cfg(test)]
mod tests;

/// Maximum number of unknown peers whose nodes are cached: enough for a leader and changing candidates.
const UNKNOWN_PEERS_MAX: usize = 8;
const ADDED_MAX: usize = 64;

/// Whether a majority durably knows that a leader's newest configuration is committed. Raft-rs applies a change when it
/// is committed, and the commit index is synced only together with later entries: until one of those is committed, a
/// crash of all nodes restores the previous configuration, whose voters may be gone by then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ConfDurability {
    /// This replica does not lead.
    Unknown,
    /// The leader still has to propose an entry to make the configuration durable.
    Due,
    /// Once the entry at this index commits, a quorum durably knows that the change is committed.
    At(u64),
}

impl RaftReplica {
    /// True if this replica leads and a majority knows its configuration durably.
    pub(super) fn is_conf_durable(&self) -> bool {
        let leads = self.raw.raft.state == StateRole::Leader;
        let committed = self.raw.raft.raft_log.committed;
        leads && matches!(self.conf_durability, ConfDurability::At(index) if index <= committed)
    }

    /// Proposes the entry that makes the newest configuration durable, an empty one like the first of a term.
    pub(super) fn make_conf_durable(&mut self) {
        let leads = self.raw.raft.state == StateRole::Leader && self.reported.0 == Role::Leader;
        if leads
            && self.conf_durability == ConfDurability::Due
            && self.raw.propose(Vec::new(), Vec::new()).is_ok()
        {
            self.conf_durability = ConfDurability::At(self.raw.raft.raft_log.last_index());
        }
    }

    /// True if a message is accepted although its sender is not in this replica's table: the members may have changed
    /// while this one was away, and it learns that from an unknown leader, or after a vote for an unknown candidate. In
    /// Raft such requests are valid regardless of the receiver's configuration (Ongaro 2014, section 4.1); responses
    /// are accepted only from members. A request of an earlier term is accepted too: only the response tells its sender
    /// this replica's term, and without it neither could be elected if both are needed.
    ///
    /// Anyone can send such messages. So an unknown peer leads this replica only once a member has named it, and its
    /// requests for votes never count as part of a leadership transfer, which would depose the current leader.
    pub(super) fn note_unknown_peer(&mut self, from: NodeId, message: &mut Message) -> bool {
        let may_report = match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
                message.term < self.raw.raft.term || self.may_be_led_by((message.from, from))
            }
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => {
                message.context = Vec::new();
                true
            }
            _ => false,
        };
        let known = self.unknown_peers.get(&message.from);
        // A replica ID belongs to one node permanently; another node must not take over as leader under it.
        let is_false_leader =
            self.raw.raft.leader_id == message.from && known.is_some_and(|node| *node != from);
        if !may_report || is_false_leader || message.from == raft::INVALID_ID {
            return false;
        }
        if self.unknown_peers.len() >= UNKNOWN_PEERS_MAX
            && !self.unknown_peers.contains_key(&message.from)
        {
            self.unknown_peers.pop_first();
        }
        self.unknown_peers.insert(message.from, from);
        true
    }

    /// Replaces the replica table.
    pub(super) fn set_table(&mut self, table: BTreeMap<u64, NodeId>) {
        self.table = table;
        self.leader_verification.forget();
        self.unknown_peers.retain(|id, _| !self.table.contains_key(id));
    }

    /// Adopts the membership from the metadata, if this replica has lost the state that records it. Those members can
    /// then lead it, or name a newer leader. It learns which of them are voters only with its new state.
    pub(crate) fn name_members(&mut self, members: &[Replica]) {
        let is_unaware = self.is_machine_stopped() && self.voters().is_empty();
        let is_here = |one: &Replica| {
            one.replica_id == self.replica_id
                && self.table.get(&one.replica_id.0) == Some(&one.node)
        };
        // A membership that does not include this replica is from a different epoch.
        if !is_unaware || !members.iter().any(is_here) {
            return;
        }
        let named = members.iter().map(|one| (one.replica_id.0, one.node)).collect();
        if self.table != named {
            self.set_table(named);
            self.is_status_due = true;
        }
    }

    /// The configuration that raft uses, with the epoch that it follows.
    pub(super) fn conf_state(&self) -> ConfState {
        from_raft_conf_state(&self.raw.raft.prs().conf().to_conf_state(), self.members_epoch)
    }

    /// Proposes one step towards this epoch of the shard's entity, if this replica leads, no other step is in progress and
    /// the step fits the configuration. There is no reply; the caller checks the configuration (raft-rs pitfall 13).
    ///
    /// No step is in progress means that every change in this leader's log is applied here, those of earlier terms too. So
    /// the known epoch is the newest in the log, and a leader with an old copy of the entity changes nothing.
    pub(crate) fn change_members(&mut self, epoch: u64, change: &MemberChange) {
        let leads = self.raw.raft.state == StateRole::Leader;
        if !leads || self.raw.raft.has_pending_conf() || self.raw.raft.lead_transferee.is_some() {
            return;
        }
        if let Some(change) = self.conf_change(epoch, change) {
            let raft = &self.raw.raft;
            let (index, term) = (raft.raft_log.last_index() + 1, raft.term);
            let (kind, data) = (EntryKind::ConfChangeV2, change.encode_to_vec());
            let context = checksum_context(self.shard, index, term, kind, &data);
            // Like any proposal, this is rejected only if too much is uncommitted. The caller then retries.
            let _ = self.raw.propose_conf_change(context, change);
        }
    }

    fn conf_change(&self, epoch: u64, change: &MemberChange) -> Option<ConfChangeV2> {
        let conf = self.conf_state();
        assert!(!conf.voters.is_empty(), "a leader was elected by voters");
        let is_joint = !conf.voters_outgoing.is_empty();
        // There is no way back out of a joint configuration, so leaving it needs no epoch.
        if epoch < conf.epoch && *change != MemberChange::LeaveJoint {
            return None;
        }
        let is_voter = |id: u64| conf.voters.contains(&id) || conf.voters_outgoing.contains(&id);
        let mut out = ConfChangeV2::default();
        match change {
            // A leader that is removed from its shard does not step down automatically (raft-rs pitfall 14).
            MemberChange::LeaveJoint if is_joint && conf.voters.contains(&self.replica_id.0) => {}
            MemberChange::Follow if !is_joint && epoch > conf.epoch => {
                // Re-add this voter as a no-op, because raft-rs treats an empty change as a request to leave a joint
                // configuration.
                out.context = encode_context(&[], epoch);
                out.changes.push(single(ConfChangeType::AddNode, self.replica_id.0));
            }
            MemberChange::AddLearner(added) if !is_joint => {
                let id = added.replica_id.0;
                if is_voter(id) || conf.learners.contains(&id) {
                    return None;
                }
                out.context = encode_context(&[*added], epoch);
                out.changes.push(single(ConfChangeType::AddLearnerNode, id));
            }
            MemberChange::RemoveLearner(replica_id) if !is_joint => {
                if !conf.learners.contains(&replica_id.0) {
                    return None;
                }
                out.context = encode_context(&[], epoch);
                out.changes.push(single(ConfChangeType::RemoveNode, replica_id.0));
            }
            MemberChange::EnterJoint { promote, remove } if !is_joint => {
                let are_learners = promote.iter().all(|one| conf.learners.contains(&one.0));
                let are_voters = remove.iter().all(|one| is_voter(one.0));
                // A leader that is being removed transfers leadership first, or within the joint configuration if no
                // voter stays.
                let is_nobody_left = conf.voters.iter().all(|id| remove.contains(&ReplicaId(*id)));
                let may_lead = !remove.contains(&self.replica_id) || is_nobody_left;
                let has_voters = !promote.is_empty() || !is_nobody_left;
                let is_change = !promote.is_empty() || !remove.is_empty();
                if !(are_learners && are_voters && may_lead && has_voters && is_change) {
                    return None;
                }
                out.context = encode_context(&[], epoch);
                out.set_transition(ConfChangeTransition::Explicit);
                let promoted = promote.iter().map(|one| single(ConfChangeType::AddNode, one.0));
                let removed = remove.iter().map(|one| single(ConfChangeType::RemoveNode, one.0));
                out.changes = promoted.chain(removed).collect();
            }
            _ => return None,
        }
        Some(out)
    }

    /// Applies the membership changes among committed entries and records the result of each. From then on raft uses
    /// the new configuration; the rows follow when the entries are applied.
    pub(super) fn apply_conf_changes(&mut self, committed: &mut CommittedEntries) {
        for entry in &committed.entries {
            if entry.kind == EntryKind::Normal {
                continue;
            }
            // The entry was corrupted after it was accepted. Apply will find no membership for it and stop.
            let Some((change, (added, epoch))) = read_change(self.shard, entry) else { continue };
            // Leaders propose only valid changes. Every replica treats an invalid one as a no-op.
            let conf = match self.has_room_for(&change) {
                true => self.raw.apply_conf_change(&change).ok(),
                false => None,
            };
            if conf.is_none() && self.is_machine_stopped() {
                // This replica has no configuration, and gets one with the state that it waits for.
                continue;
            }
            let conf = conf.unwrap_or_else(|| self.raw.raft.prs().conf().to_conf_state());
            self.lease.revoke();
            self.members_epoch = self.members_epoch.max(epoch);
            let conf_state = from_raft_conf_state(&conf, self.members_epoch);
            let mut table = std::mem::take(&mut self.table);
            table.extend(added.iter().map(|one| (one.replica_id.0, one.node)));
            table.retain(|id, _| {
                let lists = [&conf_state.voters, &conf_state.learners, &conf_state.voters_outgoing];
                lists.iter().any(|ids| ids.contains(id)) || *id == self.replica_id.0
            });
            self.set_table(table);
            let replicas = self.replicas_in(&conf_state);
            committed.members.push(MembershipUpdate { index: entry.index, conf_state, replicas });
            self.is_status_due = true;
            if self.raw.raft.state == StateRole::Leader {
                self.conf_durability = ConfDurability::Due;
                self.step_down_if_removed();
            }
        }
    }

    /// False if the shard's row could not store the members after this change.
    fn has_room_for(&self, change: &ConfChangeV2) -> bool {
        let is_added =
            |one: &&ConfChangeSingle| one.change_type != ConfChangeType::RemoveNode as i32;
        let added = change.changes.iter().filter(is_added).count();
        self.raw.raft.prs().iter().count() + added <= MEMBERS_MAX
    }

    /// A leader may find that its predecessor's change removes it. raft-rs would keep leading and panic on the next
    /// acknowledgment (raft-rs pitfall 14).
    fn step_down_if_removed(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.prs().get(self.replica_id.0).is_none() {
            raft.become_follower(raft.term, raft::INVALID_ID);
            self.keep_election_timeout();
        }
    }

    /// The replica table restricted to a configuration's members: the same on every replica.
    fn replicas_in(&self, conf: &ConfState) -> Vec<Replica> {
        let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing];
        let is_in = |id: &u64| lists.iter().any(|ids| ids.contains(id));
        let lines = self.table.iter().filter(|(id, _)| is_in(id));
        lines.map(|(&id, &node)| Replica { replica_id: ReplicaId(id), node }).collect()
    }
}

/// True if the bytes decode to an applicable configuration change, with known enum values and valid new members.
pub(super) fn is_change(data: &[u8]) -> bool {
    let Ok(change) = ConfChangeV2::decode(data) else { return false };
    let mut kinds = change.changes.iter().map(|one| one.change_type);
    // Several simultaneous changes form a joint configuration, which is left by a separate entry and never
    // automatically.
    let is_explicit = change.transition == ConfChangeTransition::Explicit as i32;
    let is_simple =
        change.transition == ConfChangeTransition::Auto as i32 && change.changes.len() <= 1;
    // The decoder skips unknown fields; a change must be applied completely.
    change.encode_to_vec() == data
        && (is_explicit || is_simple)
        && kinds.all(|kind| ConfChangeType::from_i32(kind).is_some())
        && decode_context(&change.context).is_ok()
}

/// A committed change with the members that it adds and its epoch; `None` if it differs from what its leader wrote.
fn read_change(shard: ShardId, entry: &LogEntry) -> Option<(ConfChangeV2, (Vec<Replica>, u64))> {
    let is_whole = entry.kind == EntryKind::ConfChangeV2 && is_change(&entry.data);
    if !is_whole || entry.verify(shard).is_err() {
        return None;
    }
    let change = ConfChangeV2::decode(entry.data.as_slice()).ok()?;
    let context = decode_context(&change.context).ok()?;
    Some((change, context))
}

fn single(kind: ConfChangeType, id: u64) -> ConfChangeSingle {
    let mut change = ConfChangeSingle::default();
    change.set_change_type(kind);
    change.node_id = id;
    change
}

fn encode_context(added: &[Replica], epoch: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(2 + 16 * added.len() + 8);
    let mut out = Writer::new(&mut bytes);
    assert!(added.len() <= ADDED_MAX, "too many members added in one change");
    out.u16(added.len() as u16);
    for one in added {
        out.u64(one.replica_id.0);
        out.u64(one.node.0);
    }
    out.u64(epoch);
    bytes
}

/// Decodes a change's context: the members that it adds, and its epoch. An empty one has neither.
fn decode_context(context: &[u8]) -> Result<(Vec<Replica>, u64), DecodeError> {
    if context.is_empty() {
        return Ok((Vec::new(), 0));
    }
    let mut reader = Reader::new(context);
    let count = usize::from(reader.u16("added members")?);
    let added = reader.list("added members", count, (ADDED_MAX, 16), |reader| {
        let replica_id = ReplicaId(reader.u64("added replica ID")?);
        Ok(Replica { replica_id, node: NodeId(reader.u64("added node")?) })
    })?;
    let epoch = reader.u64("members epoch")?;
    reader.finish()?;
    Ok((added, epoch))
}
