//! Fault injection and operator commands: the effect of each, and how it is healed.
//!
//! Covers every fault except the random loss of single messages and snapshots. Faults stay within the budget, so a
//! shard never loses more replicas than it tolerates.

use clap::ValueEnum;
use ledger_shard_core::effects::Input;
use ledger_shard_core::rows::{
    decode_hard_state, decode_raft_entry, encode_hard_state, raft_entry_index, raft_entry_range,
    raft_hard_state_key,
};
use ledger_shard_core::view::{Family, StateView};
use ledger_types::ShardId;
use serde::{Deserialize, Serialize};

use crate::actions::FaultAction;
use crate::boot;
use crate::corruption::SCRUB_US;
use crate::disk::Disk;
use crate::node::Node;
use crate::sabotage::Sabotage;
use crate::world::{Event, Phase, World};

/// Clock skew lasts this many times longer than other faults, so that the node detects it.
const CLOCK_WRONG_FACTOR: u64 = 4;
/// Longest time until a learner is abandoned.
const LEARNER_US: u64 = 600_000;

/// The kinds of injected faults and operator commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub enum Fault {
    /// No messages between one set of nodes and the rest.
    Partition,
    /// No messages from one node to some of the others.
    OneWay,
    /// Many messages are lost.
    Lossy,
    /// A process crashes and may lose its unsynced batches.
    Crash,
    /// Like a crash, but the batch being written is torn.
    Torn,
    /// Every process crashes at once.
    CrashAll,
    /// A process gets no CPU time.
    Pause,
    /// Syncs are slow.
    SlowDisk,
    /// A disk is lost, and its node is replaced by a new one.
    Wipe,
    /// Bits of a durable row flip.
    BitFlip,
    /// A wall clock jumps.
    WallJump,
    /// A monotonic clock changes its rate.
    Drift,
    /// A live replica moves to another node, or a lost disk is replaced by a node with another name.
    Move,
    /// A learner is added, and abandoned soon after.
    Learner,
    /// Leadership is transferred.
    Transfer,
    /// A node is told to start an election.
    Campaign,
    /// Bits of messages flip in transit.
    Noise,
    /// An unknown peer sends a message.
    Outsider,
    /// A member sends forged messages.
    Liar,
    /// An old message arrives late, if possible from a removed member.
    Echo,
    /// Several replicas of a shard are added and removed in one change.
    Resize,
    /// A node joins, or one that was scaled away returns.
    ScaleUp,
    /// Nodes are stopped through the stop guard and stay away, without being drained or decommissioned.
    ScaleDown,
    /// Like a scale-down, but the nodes disappear without notice.
    Vanish,
    /// All nodes restart one after the other, gated by the stop guard and by readiness.
    RollingRestart,
    /// A node is drained, or its drain is canceled.
    Drain,
    /// A live or dead node is decommissioned.
    Decommission,
    /// The replication factor changes.
    Factor,
    /// A shard is split by an operator, or an empty one is removed. Only in runs in which vaults move.
    Split,
    /// The disks of a quorum are lost, and an operator recovers the affected shards.
    LoseQuorum,
}

impl Fault {
    /// Name of the fault in reports.
    pub fn name(self) -> String {
        self.to_possible_value().expect("none is hidden").get_name().to_owned()
    }
}

/// The action that heals a fault.
pub(crate) enum Repair {
    Join(Vec<(usize, usize)>),
    Lossless(u64),
    Quiet,
    Restart(usize),
    DestroyQuorum(Vec<usize>, u64),
    Resume(usize),
    FastDisk(usize),
    Reborn(usize),
    Scrub(usize),
    Clock(usize),
    Abandon(ShardId, u64),
}

impl World {
    /// Executes a fault if it is possible now.
    pub(crate) fn injection(&mut self, injection: FaultAction) {
        let FaultAction { fault, for_us, pick, .. } = injection;
        let place = injection.node as usize % self.nodes.len();
        let shard = self.pick_shard(injection.group);
        let happened = match fault {
            Fault::Partition | Fault::OneWay => self.cut_links(injection, place),
            Fault::Lossy => {
                let share = 20_000 + pick % 400_000;
                self.network.extra_drop += share;
                self.later(for_us, Repair::Lossless(share));
                true
            }
            Fault::Crash | Fault::Torn => self.crash_for(place, for_us, pick, fault == Fault::Torn),
            Fault::CrashAll => {
                let places = 0..self.nodes.len();
                places.filter(|&place| self.crash_for(place, for_us, pick, false)).count() > 0
            }
            Fault::Pause => {
                self.nodes[place].pauses += 1;
                self.later(for_us, Repair::Resume(place));
                true
            }
            Fault::SlowDisk => {
                let node = &mut self.nodes[place];
                node.slow_syncs += 1;
                node.slow_sync_us = 5_000 + pick % 400_000;
                self.later(for_us, Repair::FastDisk(place));
                true
            }
            Fault::Move if pick % 2 == 0 => self.move_replica(&shard, pick / 2),
            Fault::Wipe | Fault::Move => {
                let is_wiped = self.wipe(place, for_us);
                self.nodes[place].gets_new_name |= is_wiped && fault == Fault::Move;
                is_wiped
            }
            Fault::BitFlip => self.flip(place, pick, for_us),
            Fault::WallJump => {
                let is_wrong = self.jump_clock(place, pick);
                if is_wrong && pick % 3 > 0 {
                    self.later(CLOCK_WRONG_FACTOR * for_us, Repair::Clock(place));
                }
                is_wrong
            }
            Fault::Drift => {
                let (now, widest) = (self.now, self.swarm.fault_drift_ppm());
                let drift_ppm = (pick % (2 * widest)) as i64 - widest as i64;
                self.nodes[place].clock.set_drift(now, drift_ppm);
                true
            }
            Fault::Learner => self.add_learner(&shard, for_us % LEARNER_US, pick),
            Fault::Transfer => self.transfer_leadership(shard.id, place),
            Fault::Campaign => self.campaign(shard.id, place),
            Fault::Noise => {
                self.hostile.begin_noise(1_000 + pick % 100_000, pick.is_multiple_of(2));
                self.later(for_us, Repair::Quiet);
                true
            }
            Fault::Outsider => self.forge_from_unknown_peer(injection, place),
            Fault::Liar => self.forge_from_member(injection, place),
            Fault::Echo => self.echo(injection),
            Fault::Resize => self.resize(&shard, pick),
            Fault::ScaleUp => self.scale_up(),
            Fault::ScaleDown | Fault::Vanish => self.scale_down(pick, fault == Fault::ScaleDown),
            Fault::RollingRestart => self.begin_rolling_restart(),
            Fault::Drain => self.toggle_drain(place),
            Fault::Decommission => self.decommission(place),
            Fault::Factor => self.change_replication_factor(),
            Fault::Split => self.split_or_close(shard.id),
            Fault::LoseQuorum => self.lose_quorum(&shard, for_us, pick),
        };
        let counts = if happened { &mut self.counts.faults } else { &mut self.counts.misfits };
        *counts.entry(fault.name()).or_default() += 1;
    }

    fn transfer_leadership(&mut self, shard: ShardId, place: usize) -> bool {
        let to = self.nodes[place].seen(shard).map(|seen| seen.replica_id);
        let Some((from, to)) = self.leader_place(shard).zip(to) else { return false };
        self.give(from, Input::TransferLeader { shard, to });
        true
    }

    /// Any node may be chosen: one that is ineligible for leadership must ignore the request.
    fn campaign(&mut self, shard: ShardId, place: usize) -> bool {
        let is_there = self.nodes[place].seen(shard).is_some();
        if is_there {
            self.give(place, Input::Campaign { shard });
        }
        is_there
    }

    fn cut_links(&mut self, injection: FaultAction, place: usize) -> bool {
        let is_in = |node: usize| injection.other >> node & 1 == 1;
        let mut links = Vec::new();
        for from in 0..self.nodes.len() {
            for to in 0..self.nodes.len() {
                let is_cut = match injection.fault {
                    Fault::Partition => is_in(from) != is_in(to),
                    _ => from == place && from != to && is_in(to),
                };
                if is_cut {
                    self.network.cut(from, to);
                    links.push((from, to));
                }
            }
        }
        let happened = !links.is_empty();
        self.later(injection.for_us, Repair::Join(links));
        happened
    }

    /// Schedules the end of a fault.
    pub(crate) fn later(&mut self, wait_us: u64, repair: Repair) {
        let epoch = self.heal_epoch;
        self.after(wait_us, Event::Repair { epoch, repair });
    }

    /// Ends a fault.
    pub(crate) fn repair(&mut self, repair: Repair) {
        match repair {
            Repair::Join(links) => links.into_iter().for_each(|(from, to)| {
                self.network.join(from, to);
            }),
            Repair::Lossless(share) => self.network.extra_drop -= share,
            Repair::Quiet => self.hostile.end_noise(),
            Repair::Restart(place) => self.restart(place),
            Repair::DestroyQuorum(places, for_us) => self.destroy_quorum(&places, for_us),
            Repair::Resume(place) => self.resume(place),
            Repair::FastDisk(place) => {
                let node = &mut self.nodes[place];
                node.slow_syncs -= 1;
                if node.slow_syncs == 0 {
                    node.slow_sync_us = 0;
                }
            }
            Repair::Reborn(place) => self.reborn(place),
            Repair::Scrub(place) => {
                self.scrub(place);
                if self.nodes[place].disk.is_corrupt() {
                    self.later(SCRUB_US, Repair::Scrub(place));
                }
            }
            Repair::Clock(place) => self.nodes[place].clock.set_wall_offset(0),
            Repair::Abandon(shard, pick) => self.abandon_learner(shard, pick),
        }
    }

    fn resume(&mut self, place: usize) {
        self.nodes[place].pauses -= 1;
        self.wake(place);
    }

    /// Starts the process of a slot, unless it runs or the slot has no node that could.
    pub(crate) fn restart(&mut self, place: usize) {
        let node = &self.nodes[place];
        if node.process.is_none() && node.is_registered() && !node.is_lost && !node.is_absent {
            self.boot(place);
        }
    }

    /// Crashes the process at `place` and schedules its restart. Returns false if it is not running, or if a shard
    /// would not survive. The batch being written may be torn.
    pub(crate) fn crash_for(
        &mut self,
        place: usize,
        for_us: u64,
        pick: u64,
        is_torn: bool,
    ) -> bool {
        if self.nodes[place].process.is_none() {
            return false;
        }
        let unsynced = self.nodes[place].disk.unsynced() as u64;
        let kept = match self.swarm.keeps_unsynced {
            true => pick.rotate_left(place as u32 * 7) % (unsynced + 1),
            false => 0,
        };
        // A batch torn in the middle fails its checksum and counts as not written.
        let torn = u64::from(is_torn && kept > 0);
        if !self.may_crash(place, (kept - torn) as usize) {
            return false;
        }
        self.counts.torn_batches += torn;
        self.crash(place, kept - torn);
        self.later(for_us, Repair::Restart(place));
        true
    }

    /// Crashes the process in node slot `place`; the first `kept` unsynced batches survive.
    pub(crate) fn crash(&mut self, place: usize, kept: u64) {
        let node = &mut self.nodes[place];
        node.process = None;
        node.disk.crash(kept as usize);
        if self.options.sabotage == Some(Sabotage::LostHardState) {
            forget_votes(&mut node.disk);
        }
        self.clients.forget_node(place);
        self.report(|| format!("node {place} crashes"));
    }

    fn wipe(&mut self, place: usize, for_us: u64) -> bool {
        if self.nodes[place].is_lost || !self.may_lose(place) {
            return false;
        }
        self.counts.second_faults += u64::from(self.is_second_fault(place, None));
        self.destroy_disk(place, for_us);
        true
    }

    /// Destroys a node's disk. A new node takes over the slot after `for_us`.
    pub(crate) fn destroy_disk(&mut self, place: usize, for_us: u64) {
        self.crash(place, 0);
        self.nodes[place].is_lost = true;
        self.report(|| format!("node {place} loses its disk"));
        self.later(for_us, Repair::Reborn(place));
    }

    fn flip(&mut self, place: usize, pick: u64, for_us: u64) -> bool {
        // Bias towards logs: most rows are state, but log corruption is riskier.
        let families = if pick.is_multiple_of(3) { &[Family::Raft][..] } else { &Family::ALL };
        let Some((family, key)) = self.nodes[place].disk.any_row(families, pick / 3) else {
            return false;
        };
        if self.nodes[place].is_lost || !self.may_corrupt(place, family, &key) {
            return false;
        }
        let (shard, part) = self.part_at(place, family, &key);
        self.report(|| format!("node {place} shard {shard} has a corrupt {part:?} row"));
        self.counts.second_faults += u64::from(self.is_second_fault(place, Some(shard)));
        self.nodes[place].disk.corruption(family, key);
        self.later(4 * for_us, Repair::Scrub(place));
        true
    }

    /// Discards the disk of a node that cannot start because of a corrupt row, or has an unrepairable replica.
    pub(crate) fn lose(&mut self, place: usize) {
        assert!(self.nodes[place].disk.is_corrupt(), "only a corrupt disk is discarded");
        // If one replica lost both its log and its state, the budget was checked before the second corruption.
        if !self.is_doomed(place) && !self.may_lose(place) {
            let parts = self.corrupt_parts(place);
            self.fail(
                "corruption stays within budget",
                format!("node {place} is lost for {parts:?}"),
            );
        }
        self.counts.disks_rejected += 1;
        let wait_us = match self.phase {
            Phase::Recovering(_) => 10_000,
            _ => 1_000_000,
        };
        self.destroy_disk(place, wait_us);
    }

    /// Replaces a node that lost its disk by a new one.
    fn reborn(&mut self, place: usize) {
        if self.nodes[place].is_lost {
            self.replace_disk(place);
            self.counts.reborn += 1;
        }
    }

    /// Heals all faults at once.
    pub(crate) fn heal(&mut self) {
        self.report(|| "all faults healed".to_owned());
        self.heal_epoch += 1;
        self.phase = Phase::Recovering(self.now);
        self.network.heal();
        self.hostile.end_noise();
        for place in 0..self.nodes.len() {
            let now = self.now;
            let node: &mut Node = &mut self.nodes[place];
            (node.pauses, node.slow_syncs, node.slow_sync_us) = (0, 0, 0);
            node.clock.set_drift(now, 0);
            self.reborn(place);
            self.restart(place);
            self.wake(place);
        }
        self.begin_last_requests();
    }
}

/// Resets every hard state to what the log shows: the last entry's term, and no vote.
fn forget_votes(disk: &mut Disk) {
    for shard in boot::shards(disk) {
        let Ok(Some(value)) = disk.get(Family::Raft, &raft_hard_state_key(shard)) else { continue };
        let mut hard_state = decode_hard_state(&value).expect("rows are well-formed");
        let (from, to) = raft_entry_range(shard, 0, u64::MAX);
        let last = disk.range(Family::Raft, &from, &to).next_back();
        let last = last.and_then(|(key, value)| {
            decode_raft_entry(raft_entry_index(key)?, value).ok().map(|entry| entry.term)
        });
        let Some(term) = last else { continue };
        (hard_state.term, hard_state.vote) = (term, 0);
        let value = encode_hard_state(&hard_state);
        disk.write_flushed([boot::put(Family::Raft, raft_hard_state_key(shard), value)]);
    }
}
