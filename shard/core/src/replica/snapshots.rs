//! Raft snapshots: offered by a shard's leader, and fetched and installed by a replica that needs one.
//!
//! A snapshot is stepped into raft-rs only once it is fully verified locally and the shard has no pending disk write or
//! apply. The shard then pauses until it is installed (I3). Every failed snapshot is reported to raft-rs; a successful
//! one is reported by the follower's acknowledgment.

use raft::eraftpb::Message;
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::RaftReplica;
use super::closing::Closing;
use super::offers::Log;
use super::storage::from_raft_conf_state;
use crate::effects::{
    ConfState, CreateSnapshot, Effects, FetchSnapshot, HardState, InstallSnapshot, Replica,
    SnapshotPhase,
};
use crate::snapshot::{SnapshotId, SnapshotManifest};
use ledger_types::ReplicaId;

/// A snapshot that this replica is receiving.
pub(super) struct IncomingSnapshot {
    pub(super) manifest: Box<SnapshotManifest>,
    /// The Raft message, held back until the files are fetched.
    pub(super) message: Message,
    pub(super) phase: Phase,
    /// The snapshot only replaces a corrupt state, and bypasses Raft.
    pub(super) is_repair: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Files are being fetched and verified.
    Fetching,
    /// The files are verified; installation waits until the shard has no work in progress.
    Verified,
    /// The snapshot is being installed by this Raft `Ready`.
    Installing { ready: u64 },
    /// The snapshot is replacing a corrupt state; the log is kept.
    Repairing,
}

impl IncomingSnapshot {
    /// True while no message, tick or request may touch the shard.
    pub(super) fn holds_shard(&self) -> bool {
        match self.phase {
            Phase::Verified => !self.is_repair,
            Phase::Installing { .. } => true,
            Phase::Fetching | Phase::Repairing => false,
        }
    }

    /// True from the moment raft returns the snapshot until it is installed.
    pub(super) fn is_installing(&self) -> bool {
        matches!(self.phase, Phase::Installing { ready } if ready > 0)
    }
}

impl RaftReplica {
    /// The snapshot phase for the replica's status.
    pub(super) fn snapshot_phase(&self) -> SnapshotPhase {
        match self.incoming.as_ref().map(|incoming| incoming.phase) {
            None => SnapshotPhase::None,
            Some(Phase::Fetching | Phase::Verified) => SnapshotPhase::Fetching,
            Some(Phase::Installing { .. } | Phase::Repairing) => SnapshotPhase::Installing,
        }
    }

    /// A leader offers a snapshot. If raft would not restore it, it is passed on to raft, which responds with this
    /// replica's last index; otherwise its files are fetched first.
    pub(super) fn offered(&mut self, message: Message, effects: &mut Effects) {
        let metadata = message.get_snapshot().get_metadata();
        let (index, term) = (metadata.index, metadata.term);
        let raft = &self.raw.raft;
        let has_entry = raft.raft_log.match_term(index, term);
        if index == raft.raft_log.committed && !has_entry {
            // The snapshot conflicts with a committed entry. Drop it, because raft-rs would restore it.
            return;
        }
        if message.term < raft.term || index < raft.raft_log.committed || has_entry {
            let _ = self.raw.step(message);
            self.keep_election_timeout();
            return;
        }
        let Some(manifest) = self.checked_manifest(&message) else { return };
        if let Some(repair) = &mut self.incoming
            && repair.is_repair
            && repair.phase != Phase::Repairing
        {
            if repair.manifest.id == manifest.id {
                // The snapshot's files are already fetched or in transit.
                (repair.message, repair.is_repair) = (message, false);
                return;
            }
            // The snapshot that Raft waits for takes priority, and also repairs a corrupt state.
            self.incoming = None;
        }
        if let Some(incoming) = &mut self.incoming {
            let is_newer = message.term >= incoming.message.term;
            if incoming.phase != Phase::Fetching || !is_newer {
                return;
            }
            if incoming.manifest.id == manifest.id {
                incoming.message = message;
                return;
            }
            let is_same_leader = message.term == incoming.message.term
                && manifest.sender == incoming.manifest.sender;
            if is_same_leader {
                // Prefer the snapshot in transit to a newer one that has not started. A fetch that cannot succeed
                // eventually fails anyway.
                return;
            }
        }
        effects.snapshot_fetches.push(FetchSnapshot { manifest: manifest.clone() });
        let (phase, is_repair) = (Phase::Fetching, false);
        self.incoming = Some(IncomingSnapshot { manifest, message, phase, is_repair });
        self.is_status_due = true;
    }

    /// The message's manifest, if it belongs to the snapshot that raft would restore, and this replica is a member in
    /// it.
    pub(super) fn checked_manifest(&self, message: &Message) -> Option<Box<SnapshotManifest>> {
        let snapshot = message.get_snapshot();
        let metadata = snapshot.get_metadata();
        let manifest = SnapshotManifest::decode(&snapshot.data).ok()?;
        let row = &manifest.row;
        let conf = &row.conf_state;
        let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing];
        let is_member = lists.iter().any(|ids| ids.contains(&self.replica_id.0));
        let in_table = row.replicas.iter().any(|one| one.replica_id == self.replica_id);
        let is_same = manifest.shard == self.shard
            && manifest.sender.replica_id.0 == message.from
            // The snapshot's files are fetched from the sender's node.
            && Some(manifest.sender.node) == self.node_of(message.from)
            && (row.applied_index, row.applied_term) == (metadata.index, metadata.term)
            && from_raft_conf_state(metadata.get_conf_state(), conf.epoch) == *conf;
        let is_legal = is_same && is_member && in_table && is_well_formed(conf);
        is_legal.then(|| Box::new(manifest))
    }

    /// Handles the end of a fetch: the files are stored and verified, or the fetch failed.
    pub(crate) fn snapshot_fetched(
        &mut self,
        id: SnapshotId,
        verified: bool,
        effects: &mut Effects,
    ) {
        match &mut self.incoming {
            Some(incoming) if incoming.manifest.id == id && incoming.phase == Phase::Fetching => {
                self.is_status_due = true;
                if verified {
                    incoming.phase = Phase::Verified;
                } else {
                    self.incoming = None;
                }
            }
            // The snapshot was fetched twice and its files are in use, so they must not be discarded.
            Some(incoming) if incoming.manifest.id == id => {}
            _ if verified => effects.discards.push((self.shard, id)),
            _ => {}
        }
    }

    /// Steps a verified snapshot into raft once the shard has no pending disk write or apply.
    pub(super) fn restore_if_idle(&mut self, effects: &mut Effects) {
        self.repair_if_idle(effects);
        let is_applied = self.applied == self.apply_sent || self.is_machine_stopped();
        let is_idle = self.unpersisted.is_empty() && is_applied;
        let is_due = |incoming: &mut IncomingSnapshot| {
            incoming.phase == Phase::Verified && !incoming.is_repair && is_idle
        };
        let Some(mut incoming) = self.incoming.take_if(is_due) else { return };
        let _ = self.raw.step(std::mem::take(&mut incoming.message));
        self.keep_election_timeout();
        self.is_status_due = true;
        if self.raw.raft.raft_log.unstable_snapshot().is_some() {
            // The Ready's number is set when raft returns the snapshot.
            incoming.phase = Phase::Installing { ready: 0 };
            self.incoming = Some(incoming);
        } else {
            // A snapshot of another leader, or the log itself, is newer.
            effects.discards.push((self.shard, incoming.manifest.id));
        }
    }

    /// Raft returns a restored snapshot: from here on the log starts after it.
    pub(super) fn install(&mut self, ready: u64, hard_state: HardState, effects: &mut Effects) {
        let incoming = self.incoming.as_mut().expect("only a fetched snapshot is restored");
        assert_eq!(incoming.phase, Phase::Installing { ready: 0 }, "a snapshot is restored once");
        assert!(!incoming.is_repair, "a repair snapshot must not be restored through Raft");
        incoming.phase = Phase::Installing { ready };
        let manifest = incoming.manifest.clone();
        let row = &manifest.row;
        assert!(hard_state.commit >= row.applied_index, "raft commits to what it restores");
        let table = row.replicas.iter().map(|one| (one.replica_id.0, one.node)).collect();
        self.raw.mut_store().cache.reset((row.applied_index, row.applied_term));
        self.apply_sent = row.applied_index;
        self.members_epoch = row.conf_state.epoch;
        self.set_table(table);
        let (replica_id, keeps_log) = (self.replica_id, false);
        self.outstanding_io += 1;
        effects.installs.push(InstallSnapshot {
            manifest,
            ready,
            replica_id,
            hard_state,
            keeps_log,
        });
    }

    /// A Ready is durable; if it installed a snapshot, the shard resumes from there.
    pub(super) fn end_install(&mut self, ready: u64) {
        let is_it = |incoming: &mut IncomingSnapshot| incoming.phase == Phase::Installing { ready };
        let Some(incoming) = self.incoming.take_if(is_it) else { return };
        self.applied = incoming.manifest.row.applied_index;
        assert_eq!(self.applied, self.apply_sent, "nothing is applied during an installation (I3)");
        self.raw.advance_apply_to(self.applied);
        // All rows were replaced.
        self.corruption = None;
        self.is_status_due = true;
    }

    /// The snapshot that raft-rs has restored failed to install. Its in-memory log no longer matches the disk, so the
    /// replica shuts down and restarts from its rows. The snapshot has not been acknowledged to any peer.
    pub(crate) fn not_installed(&mut self) {
        assert!(self.is_installing(), "no snapshot installation is in progress");
        self.outstanding_io -= 1;
        self.unpersisted.clear();
        self.incoming = None;
        // Nothing was being applied when raft restored the snapshot.
        self.apply_sent = self.applied;
        self.closing.get_or_insert(Closing::Reopen);
    }

    /// Handles the end of a snapshot's creation.
    pub(crate) fn snapshot_created(
        &mut self,
        to: ReplicaId,
        manifest: Option<Box<SnapshotManifest>>,
    ) {
        let store = self.raw.store();
        store.offers.borrow_mut().created(to.0, manifest, store.cache.log_bytes());
    }

    /// The receiver of a snapshot is alive, and has everything up to this offset of this file.
    pub(crate) fn snapshot_progress(&mut self, id: SnapshotId, file: u32, offset: u64) {
        self.raw.store().offers.borrow_mut().progress(id, file, offset);
    }

    /// Ticks the snapshot transfers and reports failed ones to raft. Returns true if raft has pending work.
    pub(super) fn tick_offers(&mut self) -> bool {
        if self.raw.store().offers.borrow().is_empty() {
            return false;
        }
        let raft = &self.raw.raft;
        let log = Log {
            bytes: self.raw.store().cache.log_bytes(),
            reserve: self.log_reserve(),
            // Require the member to be well within the log limits, so that it does not need another snapshot soon.
            level_from: self.over_cap(2),
        };
        // raft overlooks the acknowledgment of a snapshot if the member had acknowledged its last entry before, and would
        // then never send anything again.
        let members = raft.prs().iter().filter(|(_, progress)| {
            progress.state == ProgressState::Snapshot
                && progress.matched >= progress.pending_snapshot
        });
        let overlooked: Vec<u64> = members.map(|(&id, _)| id).collect();
        let matched = |to: u64| raft.prs().get(to).map(|progress| progress.matched);
        let failed = self.raw.store().offers.borrow_mut().tick(&log, matched);
        for &to in &failed {
            self.raw.report_snapshot(to, SnapshotStatus::Failure);
        }
        for &to in &overlooked {
            self.raw.report_snapshot(to, SnapshotStatus::Finish);
        }
        !failed.is_empty() || !overlooked.is_empty()
    }

    /// True while a member needs a snapshot or catches up after one, or files of one are still to be released.
    pub(super) fn has_offers(&self) -> bool {
        !self.raw.store().offers.borrow().is_idle()
    }

    /// Requests the files of snapshots that raft wanted to send, and releases those not needed.
    pub(super) fn request_snapshots(&mut self, effects: &mut Effects) {
        if !self.has_offers() {
            return;
        }
        let mut offers = self.raw.store().offers.borrow_mut();
        if self.raw.raft.state != StateRole::Leader {
            offers.clear();
        }
        // A removed member never withdraws its request, which would keep the shard from quiescing.
        offers.repairs.retain(|id, _| self.table.contains_key(id));
        effects.releases.extend(offers.take_releases());
        // A corrupt state cannot be sent; another leader will create the snapshot.
        let begun =
            if self.corruption.is_some() { vec![] } else { offers.begin_snapshots(self.applied) };
        for to in begun {
            let (Some(&node), Some(&here)) =
                (self.table.get(&to), self.table.get(&self.replica_id.0))
            else {
                offers.created(to, None, 0);
                continue;
            };
            let to = Replica { replica_id: ReplicaId(to), node };
            let from = Replica { replica_id: self.replica_id, node: here };
            effects.snapshots.push(CreateSnapshot { shard: self.shard, to, from });
        }
    }
}

/// Checks the assumptions about a configuration that raft-rs would panic on.
fn is_well_formed(conf: &ConfState) -> bool {
    let ascend = |ids: &[u64]| ids.is_sorted_by(|a, b| a < b);
    let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    let is_voter = |id: &u64| conf.voters.contains(id) || conf.voters_outgoing.contains(id);
    !conf.voters.is_empty()
        && lists.iter().all(|ids| ascend(ids))
        && !conf.learners.iter().any(is_voter)
        && conf.learners_next.iter().all(|id| conf.voters_outgoing.contains(id))
        && !conf.learners_next.iter().any(|id| conf.voters.contains(id))
}
