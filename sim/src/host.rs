//! The simulated counterpart of the production driver: feeds inputs to the core, and executes its effects in the same
//! order. All decisions are left to the core.

use std::mem;

use ledger_shard_core::boot::{ShardRowsError, is_without_state, lost_term};
use ledger_shard_core::effects::{Effects, Input, ReplicaBoot, ReplicaStatus};
use ledger_shard_core::rejected_message::{MessageFault, RejectedMessage};
use ledger_types::ShardId;

use crate::boot;
use crate::clock::Clock;
use crate::control::Control;
use crate::installation::marked_shards;
use crate::node::{ApplyJob, LogJob, Process, SeenStatus};
use crate::sabotage::Sabotage;
use crate::world::{Work, World};

impl World {
    /// Passes an input to the node in slot `place`, if it is running.
    pub(crate) fn give(&mut self, place: usize, input: Input) {
        if let Some((shard, needs_leader)) = needed_shard(&input) {
            self.open(place, shard, needs_leader);
        }
        if let Some(process) = &mut self.nodes[place].process {
            process.inbox.push(input);
            self.wake(place);
        }
    }

    /// Starts a hibernated replica, as production does when a request or message first names the shard.
    pub(crate) fn open(&mut self, place: usize, shard: ShardId, needs_leader: bool) {
        let Some(process) = &mut self.nodes[place].process else { return };
        if process.hibernated.remove(&shard).is_none() {
            return;
        }
        // A row may have been corrupted since startup.
        self.open_again(place, shard);
        let Some(process) = &mut self.nodes[place].process else { return };
        if needs_leader {
            process.inbox.push(Input::Campaign { shard });
        }
        self.counts.shards_opened += 1;
        self.wake(place);
    }

    /// Makes the node take a step, now or after its usual delay.
    pub(crate) fn wake(&mut self, place: usize) {
        let step_us = self.swarm.step_us;
        let Some(process) = self.nodes[place].awake() else { return };
        if step_us == 0 {
            self.step_node(place);
        } else if !process.is_step_due {
            process.is_step_due = true;
            self.work_after(place, step_us, Work::Step);
        }
    }

    /// Advances a node's time.
    pub(crate) fn tick(&mut self, place: usize) {
        self.step_node(place);
        let node = &self.nodes[place];
        let Some(process) = &node.process else { return };
        let due = node.clock.when(process.core.next_tick_ms());
        self.work_after(place, due.saturating_sub(self.now).max(1_000), Work::Tick);
    }

    /// Takes steps until no input is left.
    pub(crate) fn step_node(&mut self, place: usize) {
        loop {
            let node = &mut self.nodes[place];
            let own = node.clock.now(self.now);
            let Some(process) = node.awake() else { return };
            if process.is_full() {
                return;
            }
            let now = process.agreed(own);
            process.leases.step_ms = now.monotonic_ms;
            let mut effects = Effects::default();
            process.core.step(&mut process.inbox, now, &mut effects);
            self.counts.turns += 1;
            self.execute(place, &mut effects);
            let process = &self.nodes[place].process;
            if process.as_ref().is_none_or(|process| process.inbox.is_empty()) {
                return;
            }
        }
    }

    fn execute(&mut self, place: usize, effects: &mut Effects) {
        self.publish_leases(place, &effects.leases);
        for message in effects.messages.drain(..) {
            let outcome = self.checker.sent(&message.message);
            self.require(outcome);
            self.send(place, message);
        }
        self.counts.rejected += effects.rejected.len() as u64;
        let is_blamed = |one: &&RejectedMessage| one.fault != MessageFault::UnknownPeer;
        if let (true, Some(one)) = (self.hostile.is_honest, effects.rejected.iter().find(is_blamed))
        {
            self.fail("valid messages are accepted", format!("node {place}: {one:?}"));
        }
        for committed in &effects.committed {
            let seen = self.nodes[place].seen(committed.shard).cloned();
            let outcome = self.checker.committed(committed, seen.as_ref());
            self.require(outcome);
            if let Some(changed) = committed.members.last() {
                self.see_members(place, committed.shard, &changed.conf_state);
            }
        }
        for status in effects.changed.drain(..) {
            self.see(place, &status);
        }
        for reply in effects.replies.drain(..) {
            self.rejected(reply.token, reply.rejection);
        }
        for response in effects.reads.drain(..) {
            self.read_completed(place, response);
        }
        self.queue_log(place, effects);
        self.queue_apply(place, effects);
        self.queue_snapshots(place, effects);
        for shard in effects.reopens.drain(..) {
            self.open_again(place, shard);
        }
        self.run_log(place);
        self.run_apply(place);
    }

    fn queue_log(&mut self, place: usize, effects: &mut Effects) {
        let Some(process) = &mut self.nodes[place].process else { return };
        if !effects.persist.is_empty() || !effects.truncations.is_empty() {
            let persist = mem::take(&mut effects.persist);
            let truncations = mem::take(&mut effects.truncations);
            process.log.queue.push(LogJob::Write { persist, truncations });
        }
        process.log.queue.extend(effects.fetches.drain(..).map(LogJob::Fetch));
        let installs = effects.installs.drain(..).map(|wanted| LogJob::Install(Box::new(wanted)));
        process.log.queue.extend(installs);
        process.log.queue.extend(effects.stopped.drain(..).map(LogJob::Destroy));
    }

    fn queue_apply(&mut self, place: usize, effects: &mut Effects) {
        if effects.committed.is_empty() {
            return;
        }
        let Some(process) = &mut self.nodes[place].process else { return };
        let committed = mem::take(&mut effects.committed);
        let waiting = mem::take(&mut effects.proposed);
        process.apply.push_back(ApplyJob::Apply { committed, waiting });
    }

    /// Records the status that a replica reports.
    fn see(&mut self, place: usize, status: &ReplicaStatus) {
        let outcome = self.checker.status(status);
        self.require(outcome);
        let (shard, role, term) = (status.shard, status.role, status.term);
        self.print.number(shard.0 << 32 | term << 2 | role as u64);
        self.report(|| {
            let (commit, applied, last) = (status.commit, status.applied, status.last_index);
            let conf = &status.conf_state;
            let me = status.replica_id;
            format!(
                "node {place} shard {shard} replica {me} {role:?} term {term} \
                 commit {commit} applied {applied} last {last} voters {:?}{:?} learners {:?}",
                conf.voters, conf.voters_outgoing, conf.learners
            )
        });
        let Some(process) = &mut self.nodes[place].process else { return };
        let seen = process
            .shards
            .get_mut(&shard)
            .expect("a replica reports its status only after it has started");
        assert_eq!(seen.replica_id, status.replica_id, "a node has one replica of a shard");
        (seen.role, seen.term) = (role, term);
        self.counts.quiesced += u64::from(status.is_quiesced);
        seen.set_conf(&status.conf_state);
        process.status_version += 1;
    }

    fn see_members(
        &mut self,
        place: usize,
        shard: ShardId,
        conf: &ledger_shard_core::effects::ConfState,
    ) {
        let process = self.nodes[place].process.as_mut();
        if let Some(seen) = process.and_then(|process| process.shards.get_mut(&shard)) {
            seen.set_conf(conf);
        }
    }

    /// Starts the process in node slot `place` from its disk.
    pub(crate) fn boot(&mut self, place: usize) {
        let drift = self.draw_drift();
        let base_us = self.disks.below(3_600_000_000);
        let node = &mut self.nodes[place];
        assert!(node.process.is_none() && !node.is_lost, "the node must be down and have a disk");
        node.boot += 1;
        let offset_ms = node.clock.wall_offset_ms();
        node.clock = Clock::start(base_us, self.now, drift);
        node.clock.set_wall_offset(offset_ms);
        if !self.finish_destructions(place) || !self.finish_installs(place) {
            return self.lose(place);
        }
        let mut records = Vec::new();
        for shard in boot::shards(&self.nodes[place].disk) {
            match self.load(place, shard) {
                Ok(record) => records.push(record),
                Err(ShardRowsError::Removed { .. }) => self.counts.left += 1,
                Err(ShardRowsError::Read(_)) if self.nodes[place].disk.is_corrupt() => {
                    return self.lose(place);
                }
                Err(error) => return self.fail("boot", format!("node {place}: {error}")),
            }
        }
        let node = &mut self.nodes[place];
        let mut core = self.swarm.core.clone();
        core.seed = self.options.seed ^ (node.id.0 << 40) ^ (node.boot << 20);
        if self.options.sabotage != Some(Sabotage::NoWakeOnRestart) {
            core.boot_counter = node.boot;
        }
        let bootstrap = self.bootstrap.clone().expect("the initial members exist");
        let control = Control::new(bootstrap, core.tick_ms);
        let mut process = Process::new(core, control, &self.swarm, node.id, self.now);
        let sleeps = self.swarm.sleeps;
        let marked = marked_shards(&node.disk);
        process.corrupt = marked.iter().map(|&shard| (shard, true)).collect();
        let is_awake = |record: &ReplicaBoot| {
            !sleeps || record.shard == ShardId::SYSTEM || marked.contains(&record.shard)
        };
        let (awake, hibernated): (Vec<_>, Vec<_>) = records.into_iter().partition(is_awake);
        process.hibernated = hibernated.into_iter().map(|record| (record.shard, record)).collect();
        node.process = Some(process);
        for record in awake {
            self.start_replica(place, record);
        }
        let node = &mut self.nodes[place];
        let process = node.process.as_mut().expect("it was just started");
        // Only a leader can provide a state, and the others may be hibernated.
        process.inbox.extend(marked.into_iter().map(|shard| Input::Campaign { shard }));
        self.load_cache(place);
        self.counts.boots += 1;
        self.report(|| format!("node {place} starts"));
        self.work_after(place, 0, Work::Tick);
        self.wake(place);
    }

    /// Starts a replica whose rows are on the disk.
    pub(crate) fn start_replica(&mut self, place: usize, record: ReplicaBoot) {
        let outcome = self.checker.booted(&record);
        self.require(outcome);
        if record.conf_state.voters.is_empty() {
            self.correct_skewed_clocks();
        }
        let node = &mut self.nodes[place];
        let process = node.process.as_mut().expect("replicas start in a process");
        let seen = SeenStatus {
            replica_id: record.replica_id,
            role: ledger_shard_core::effects::Role::Follower,
            term: record.hard_state.term,
            conf: record.conf_state.clone(),
            conf_before: record.conf_state.clone(),
        };
        let shard = record.shard;
        process.shards.insert(shard, seen);
        process.status_version += 1;
        let term = lost_term(&record, boot::stored_promise(&node.disk, shard));
        if is_without_state(&record) {
            process.corrupt.insert(shard, true);
        }
        process.inbox.push(Input::Start(Box::new(record)));
        if term > 0 {
            process.inbox.push(Input::Forgot { shard, term });
        }
        if process.is_stopped(shard) {
            process.inbox.push(Input::Corrupt { shard, is_stopped: true });
        }
    }

    fn draw_drift(&mut self) -> i64 {
        let widest = self.swarm.drift_ppm;
        self.disks.below(2 * widest + 1) as i64 - widest as i64
    }
}

/// The shard that an input is about if it may hibernate, and whether the input needs a leader.
fn needed_shard(input: &Input) -> Option<(ShardId, bool)> {
    match input {
        Input::Propose { shard, .. } | Input::Read { shard, .. } => Some((*shard, true)),
        Input::Message { message, .. } => Some((message.shard, false)),
        Input::LogCorrupt { shard } => Some((*shard, false)),
        Input::TransferLeader { shard, .. }
        | Input::Campaign { shard }
        | Input::GiveUpLead { shard, .. }
        | Input::ChangeMembers { shard, .. } => Some((*shard, false)),
        _ => None,
    }
}
