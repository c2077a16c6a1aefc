//! The simulated log and apply stages: log writes with a sync, and committed entries through the state machine.
//!
//! Nothing is acknowledged before the sync, unless a sabotage is enabled.

use std::collections::BTreeMap;
use std::mem;

use ledger_shard_core::apply::{ApplyFault, ApplyOutput, CommandReply, RecordedCheckpoint};
use ledger_shard_core::effects::{
    CommittedEntries, FetchLog, Input, Persist, ProposedCommand, TruncateLog,
};
use ledger_shard_core::entry::LogEntry;
use ledger_shard_core::query::{self, QueryError};
use ledger_shard_core::rows::{
    LocalState, PromiseRow, decode_raft_entry, encode_hard_state, encode_raft_entry, promise_key,
    raft_entry_index, raft_entry_key, raft_entry_range, raft_hard_state_key, raft_local_key,
};
use ledger_shard_core::view::{Family, RowWrite, StateView};
use ledger_types::{ReplicaId, VaultRef};

use crate::boot::{delete, put, stored_promise};
use crate::disk::{CORRUPTION, Disk};
use crate::node::{ApplyJob, LogJob, PendingSync};
use crate::sabotage::Sabotage;
use crate::world::{Work, World};

impl World {
    /// Starts the disk's next work if it is idle.
    pub(crate) fn run_log(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        let Some(process) = &mut node.process else { return };
        if process.log.busy.is_some() || process.log.queue.is_empty() {
            return;
        }
        let mut work = PendingSync::default();
        let mut rows = Vec::new();
        for job in mem::take(&mut process.log.queue) {
            match job {
                LogJob::Write { persist, truncations } => {
                    work.batches += 1;
                    let (corrupt, others): (Vec<&TruncateLog>, Vec<&TruncateLog>) =
                        truncations.iter().partition(|one| one.replaced.is_some());
                    // Must come first, because the step may have a newer hard state.
                    for one in corrupt {
                        node.logs_lost.insert(one.shard, one.index);
                        add_truncation(&mut rows, one);
                    }
                    persist.iter().for_each(|one| add_persist(&mut rows, one));
                    rows.extend(persist.iter().filter_map(|one| promise(&node.disk, one)));
                    others.into_iter().for_each(|one| add_truncation(&mut rows, one));
                    work.persist.extend(persist);
                }
                LogJob::Fetch(wanted) => work.fetches.push(wanted),
                LogJob::Install(wanted) => work.installs.push(*wanted),
                LogJob::Destroy(ended) => work.stopped.push(ended),
            }
        }
        if !rows.is_empty() {
            node.disk.write(rows);
        }
        work.batch = node.disk.last_batch();
        let must_sync = work.persist.iter().any(|one| one.must_sync);
        if !must_sync {
            return self.end_log(place, work, false);
        }
        if self.options.sabotage == Some(Sabotage::EarlyAcknowledgement) {
            let done = work.persist.iter();
            process
                .inbox
                .extend(done.map(|one| Input::Persisted { shard: one.shard, ready: one.ready }));
        }
        let slow_us = node.slow_sync_us;
        process.log.busy = Some(work);
        let sync_us = self.disks.below(self.swarm.sync_us + 1) + slow_us;
        if sync_us == 0 {
            self.synced(place);
        } else {
            self.work_after(place, sync_us, Work::Synced);
        }
    }

    /// Completes a sync.
    pub(crate) fn synced(&mut self, place: usize) {
        let node = &mut self.nodes[place];
        let process = node.process.as_mut().expect("the disk of a running process");
        let work = process.log.busy.take().expect("a sync is in progress");
        node.disk.synced(work.batch);
        self.counts.syncs += 1;
        let is_durable = |applied: &mut (u64, ReplicaId, u64)| applied.0 <= work.batch;
        while let Some((_, replica_id, index)) = process.applied.pop_front_if(is_durable) {
            self.checker.applied_durably(replica_id, index);
        }
        for one in &work.persist {
            let replica_id = process.shards[&one.shard].replica_id;
            self.checker.persisted(replica_id, one);
        }
        self.end_log(place, work, true);
        self.run_log(place);
        self.run_apply(place);
    }

    fn end_log(&mut self, place: usize, work: PendingSync, was_synced: bool) {
        let is_early = self.options.sabotage == Some(Sabotage::EarlyAcknowledgement) && was_synced;
        let node = &mut self.nodes[place];
        let process = node.process.as_mut().expect("the disk of a running process");
        if !is_early {
            let done = work.persist.iter();
            process
                .inbox
                .extend(done.map(|one| Input::Persisted { shard: one.shard, ready: one.ready }));
        }
        for wanted in work.installs {
            process.apply.push_back(ApplyJob::Install(Box::new(wanted)));
        }
        process.apply.extend(work.stopped.into_iter().map(ApplyJob::Destroy));
        for wanted in work.fetches {
            let (shard, low) = (wanted.shard, wanted.low);
            process.inbox.push(match fetch(&node.disk, wanted) {
                Some(entries) => {
                    let is_there = !entries.is_empty() || !is_in_log(&node.disk, wanted);
                    assert!(is_there, "an entry of the durable log is missing on disk");
                    Input::Fetched { shard, low, entries }
                }
                None => Input::LogUnreadable { shard, low },
            });
        }
    }

    /// Starts the next work of the apply stage.
    pub(crate) fn run_apply(&mut self, place: usize) {
        let Some(process) = &mut self.nodes[place].process else { return };
        if process.apply.is_empty() || process.is_apply_due {
            return;
        }
        if self.swarm.apply_us == 0 {
            return self.apply_waiting(place);
        }
        process.is_apply_due = true;
        let wait_us = 1 + self.disks.below(self.swarm.apply_us);
        self.work_after(place, wait_us, Work::Apply);
    }

    /// Applies everything that waits, combining the batches before an installation.
    pub(crate) fn apply_waiting(&mut self, place: usize) {
        while let Some(process) = &mut self.nodes[place].process {
            let (mut committed, mut waiting, mut exclusive) = (Vec::new(), Vec::new(), None);
            while let Some(job) = process.apply.pop_front() {
                match job {
                    ApplyJob::Apply { committed: more, waiting: theirs } => {
                        committed.extend(more);
                        waiting.extend(theirs);
                    }
                    job => {
                        exclusive = Some(job);
                        break;
                    }
                }
            }
            if committed.is_empty() && exclusive.is_none() {
                return;
            }
            if !committed.is_empty() {
                self.apply(place, &committed, &waiting);
            }
            match exclusive {
                Some(ApplyJob::Install(wanted)) => self.begin_install(place, *wanted),
                Some(ApplyJob::Destroy(ended)) => self.replica_stopped(place, ended),
                _ => {}
            }
        }
    }

    /// Applies entries, writes the resulting rows, and responds to the callers. On failure, nothing is written.
    pub(crate) fn apply_entries(
        &mut self,
        place: usize,
        committed: &[CommittedEntries],
        waiting: &[ProposedCommand],
    ) -> Result<(), ApplyFault> {
        let node = &mut self.nodes[place];
        let process = node.process.as_mut().expect("entries of a running process");
        let mut output = ApplyOutput::default();
        if let Err(fault) = process.applier.apply(committed, &node.disk, &mut output) {
            process.applier.restart();
            return Err(fault);
        }
        let ApplyOutput { erased, rows, replies, blocks, checkpoints, .. } = output;
        for block in &blocks {
            self.print.bytes(&block.block_hash.0);
            self.check_time(place, block);
            let outcome = self.checker.block(block, &rows, &mut self.clients.requests);
            if let Err((invariant, detail)) = outcome {
                self.fail(invariant, format!("node {place}: {detail}"));
            }
            self.record_metadata(block, &rows);
        }
        let outcome = self.vault_moves.written(&rows);
        self.require(outcome);
        let node = &mut self.nodes[place];
        let process = node.process.as_mut().expect("still running");
        let batch = node.disk.write_applied(&erased, rows);
        process.applier.written();
        self.counts.purges += erased.len() as u64;
        for one in committed {
            let index = one.entries.last().expect("committed entries are never empty").index;
            process.applied.push_back((batch, process.shards[&one.shard].replica_id, index));
            process.inbox.push(Input::Applied { shard: one.shard, index });
            self.counts.entries_applied += one.entries.len() as u64;
        }
        for one in committed {
            self.note_applied(one.shard, one.entries.last().map_or(0, |entry| entry.index));
        }
        self.counts.blocks += blocks.len() as u64;
        self.compare_checkpoints(place, &checkpoints);
        if blocks.iter().any(|block| block.vault == VaultRef::SYSTEM) {
            self.metadata_applied(place);
        }
        self.reply(place, replies, waiting);
        Ok(())
    }

    /// Checks that every recorded checkpoint matches this replica's log.
    pub(crate) fn compare_checkpoints(&mut self, place: usize, checkpoints: &[RecordedCheckpoint]) {
        for one in checkpoints {
            let disk = &self.nodes[place].disk;
            match query::log_root(disk, one.vault, one.size) {
                Ok(root) if root == one.root => self.counts.checkpoints += 1,
                // The vault was purged in the same batch.
                Err(QueryError::UnknownVault) if self.checker.may_be_purged(one.vault) => {}
                Err(QueryError::Fault(fault)) if fault == CORRUPTION => {
                    self.unreadable(place, self.owner_at(place, one.vault));
                }
                other => {
                    self.fail("signed history", format!("node {place}: {one:?}, here {other:?}"));
                }
            }
        }
    }

    /// Responds to the clients of applied commands. Without a result, the outcome is reported as unknown.
    fn reply(&mut self, place: usize, replies: Vec<CommandReply>, waiting: &[ProposedCommand]) {
        if waiting.is_empty() {
            return;
        }
        let by_place =
            |reply: CommandReply| ((reply.shard, reply.index, reply.position), reply.result);
        let mut results: BTreeMap<_, _> = replies.into_iter().map(by_place).collect();
        for one in waiting {
            match results.remove(&(one.shard, one.index, one.position)) {
                Some(result) => self.applied(place, one.token, result),
                None => self.unanswered(one.token),
            }
        }
    }
}

fn add_persist(rows: &mut Vec<RowWrite>, one: &Persist) {
    if let Some((low, high)) = one.delete {
        assert!(low <= high, "the range to delete must not be empty");
        rows.extend(
            (low..=high).map(|index| delete(Family::Raft, raft_entry_key(one.shard, index))),
        );
    }
    for entry in &one.entries {
        let key = raft_entry_key(one.shard, entry.index);
        rows.push(put(Family::Raft, key, encode_raft_entry(entry)));
    }
    if let Some(hard_state) = &one.hard_state {
        let key = raft_hard_state_key(one.shard);
        rows.push(put(Family::Raft, key, encode_hard_state(hard_state)));
    }
}

/// The second copy of a newer term, which log corruption does not affect.
fn promise(disk: &Disk, one: &Persist) -> Option<RowWrite> {
    let (before, term) = (stored_promise(disk, one.shard), one.hard_state?.term);
    let promise = PromiseRow { term, ..before };
    (before.term < term).then(|| put(Family::Meta, promise_key(one.shard), promise.encode()))
}

fn add_truncation(rows: &mut Vec<RowWrite>, one: &TruncateLog) {
    assert!(
        one.first <= one.index || one.replaced.is_some(),
        "the truncation must write something"
    );
    let gone = one.first..=one.index;
    rows.extend(gone.map(|index| delete(Family::Raft, raft_entry_key(one.shard, index))));
    let local = LocalState {
        truncated_index: one.index,
        truncated_term: one.term,
        replica_id: one.replica_id,
    };
    rows.push(put(Family::Raft, raft_local_key(one.shard), local.encode()));
    if let Some(hard_state) = &one.replaced {
        let key = raft_hard_state_key(one.shard);
        rows.push(put(Family::Raft, key, encode_hard_state(hard_state)));
    }
}

/// True if the log on disk starts at or before the first wanted entry. The core treats a missing entry like a corrupt
/// one, which would hide a bug.
fn is_in_log(disk: &Disk, wanted: FetchLog) -> bool {
    let local = disk.get(Family::Raft, &raft_local_key(wanted.shard)).ok().flatten();
    let local = local.and_then(|row| LocalState::decode(&row).ok());
    local.is_some_and(|local| local.truncated_index < wanted.low)
}

/// Reads old log entries from disk; `None` if one is corrupt.
fn fetch(disk: &Disk, wanted: FetchLog) -> Option<Vec<LogEntry>> {
    let mut entries: Vec<LogEntry> = Vec::new();
    let mut bytes = 0;
    let (from, to) = raft_entry_range(wanted.shard, wanted.low, wanted.high);
    let read = disk.scan(Family::Raft, &from, &to, &mut |key, value| {
        let next = wanted.low + entries.len() as u64;
        let over = !entries.is_empty() && bytes + value.len() as u64 > wanted.max_bytes;
        if raft_entry_index(key) != Some(next) || over {
            return false;
        }
        bytes += value.len() as u64;
        entries.push(decode_raft_entry(next, value).expect("an intact row is well-formed"));
        true
    });
    read.is_ok().then_some(entries)
}
