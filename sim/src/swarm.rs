//! The parameters of a seed: cluster size, speed of the components, and the frequency of each fault.
//!
//! This is swarm testing (Groce et al., 2012): many seeds with a few fault types each find more bugs than one mix with
//! all of them.

use std::time::Duration;

use clap::ValueEnum as _;
use ledger_shard_core::CoreConfig;
use ledger_shard_core::apply::ApplyConfig;
use ledger_shard_core::lease::LEASE_MS;
use ledger_types::ShardId;

use crate::chance::{Chance, Purpose};
use crate::faults::Fault;
use crate::world::Options;

/// Number of faults whose weights are drawn before all later parameters.
const FIRST_FAULTS: usize = 16;
/// Number of faults whose weights are drawn before those of the operator scenarios.
const FAULTS_BEFORE_OPERATIONS: usize = Fault::ScaleUp as usize;

/// The highest probability per poll, per million, that an operator requests a vault move.
pub(crate) const MOVE_REQUESTS_MAX: u64 = 300_000;

/// Randomized parameters of a run (swarm testing), generated from the seed before it starts.
#[derive(Clone, Debug)]
pub(crate) struct Swarm {
    /// Number of node slots.
    pub(crate) nodes: usize,
    /// The first slots bootstrap the cluster; the others join it.
    pub(crate) initial_members: usize,
    /// The last slots stay empty until the cluster is scaled up.
    pub(crate) spare_nodes: usize,
    /// Number of data shards at the start.
    pub(crate) data_shards: usize,
    /// The replication factor at the start.
    pub(crate) replication_factor: usize,
    pub(crate) vaults_per_shard: u64,
    pub(crate) clients: usize,
    pub(crate) keys: u64,
    pub(crate) core: CoreConfig,
    pub(crate) apply: ApplyConfig,
    /// Microseconds until a node takes a step after its first input.
    pub(crate) step_us: u64,
    /// Longest sync in microseconds; 0 if syncs take no time.
    pub(crate) sync_us: u64,
    /// Longest delay of the apply stage in microseconds; 0 for none.
    pub(crate) apply_us: u64,
    pub(crate) network: Pace,
    /// Longest time in microseconds to create a snapshot, or for one step of a transfer or installation.
    pub(crate) snapshot_us: u64,
    /// Snapshot creations and transfers that fail, per million.
    pub(crate) snapshot_fails: u64,
    /// Largest drift of a node's monotonic clock, in parts per million.
    pub(crate) drift_ppm: u64,
    /// Mean time between requests and between faults, in microseconds.
    pub(crate) request_gap_us: u64,
    pub(crate) fault_gap_us: u64,
    /// Relative frequency of each fault.
    pub(crate) weights: Vec<(Fault, u64)>,
    /// Unsynced batches may survive a crash.
    pub(crate) keeps_unsynced: bool,
    /// Clients delete and purge vaults.
    pub(crate) ends_vaults: bool,
    /// Microseconds from the deletion of a vault until it may be purged.
    pub(crate) purge_after_us: u64,
    /// Clients set entities with expiry times, and remove expired ones.
    pub(crate) writes_expire: bool,
    /// Largest jump of a wall clock in milliseconds, in both directions.
    pub(crate) wall_jump_ms: u64,
    /// Shards hibernate after a start until a request or message names them.
    pub(crate) sleeps: bool,
    /// Probability, per million, that a request is followed by seconds of idleness.
    pub(crate) lulls: u64,
    /// Leaders hold their leases all the time, as under a steady read load.
    pub(crate) keeps_leases: bool,
    /// Vaults move between shards, and hot shards are split.
    pub(crate) moves_vaults: bool,
    /// Probability per poll, per million, that an operator requests a vault move.
    pub(crate) move_requests: u64,
    /// Leaders report a high write rate for some vaults.
    pub(crate) has_hot_vaults: bool,
    /// Number of polls between two reports of a node to the planner.
    pub(crate) polls_per_report: u64,
    /// The planner's timeout for an unresponsive node, on its accelerated clock.
    pub(crate) node_lost_after: Duration,
    /// Probability per poll, per million, that a node's metadata cache is not updated.
    pub(crate) stale_caches: u64,
}

/// Timing and reliability of the network.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) delay_us: u64,
    pub(crate) jitter_us: u64,
    pub(crate) drop: u64,
    pub(crate) duplicate: u64,
    /// Messages per million that are delayed by up to ten times the jitter.
    pub(crate) late: u64,
    /// The messages of a link arrive in the order in which they were sent.
    pub(crate) is_ordered: bool,
}

impl Swarm {
    pub(crate) fn draw(seed: u64) -> Swarm {
        let mut chance = Chance::new(seed, Purpose::Mix);
        let chance = &mut chance;
        let nodes = chance.pick(&[3, 5, 5, 7]);
        let sizes: Vec<usize> = (0..chance.within(2, 4)).map(|_| size(chance, nodes)).collect();
        let weight = |chance: &mut Chance, fault: &Fault| (*fault, chance.pick(&[0, 0, 1, 2, 6]));
        let (first, later) =
            Fault::value_variants()[..FAULTS_BEFORE_OPERATIONS].split_at(FIRST_FAULTS);
        let weights = first.iter().map(|fault| weight(chance, fault)).collect();
        let mut swarm = Swarm {
            nodes,
            initial_members: sizes[0],
            spare_nodes: 0,
            data_shards: sizes.len() - 1,
            replication_factor: sizes[1],
            vaults_per_shard: chance.within(1, 2),
            clients: chance.within(3, 8) as usize,
            keys: chance.pick(&[2, 5, 20, 200]),
            core: core_config(chance),
            apply: apply_config(chance),
            step_us: chance.pick(&[0, 0, 50, 500]),
            sync_us: chance.pick(&[0, 200, 2_000, 20_000]),
            apply_us: chance.pick(&[0, 0, 500, 10_000]),
            network: pace(chance),
            snapshot_us: chance.pick(&[1_000, 50_000, 1_000_000]),
            snapshot_fails: chance.pick(&[0, 0, 100_000, 500_000]),
            drift_ppm: chance.pick(&[0, 500, 50_000]),
            request_gap_us: chance.pick(&[5_000, 20_000, 60_000, 200_000]),
            fault_gap_us: chance.pick(&[150_000, 500_000, 2_000_000]),
            weights,
            keeps_unsynced: chance.hits(500_000),
            ends_vaults: false,
            purge_after_us: 0,
            writes_expire: false,
            wall_jump_ms: 0,
            sleeps: false,
            lulls: 0,
            keeps_leases: false,
            moves_vaults: false,
            move_requests: 0,
            has_hot_vaults: false,
            polls_per_report: 1,
            node_lost_after: Duration::ZERO,
            stale_caches: 0,
        };
        // Drawn last, so that saved seeds and replays do not change.
        swarm.apply.history_blocks = [None, None, Some(0), Some(8), Some(100)][chance.place(5)];
        swarm.ends_vaults = chance.hits(400_000);
        swarm.purge_after_us = chance.pick(&[0, 2_000_000, 30_000_000]);
        swarm.writes_expire = chance.hits(500_000);
        // Jumps of ten minutes, three hours or ten years; idempotency keys are kept for an hour.
        swarm.wall_jump_ms = chance.pick(&[600_000, 10_800_000, 315_360_000_000]);
        swarm.sleeps = chance.hits(300_000);
        if chance.hits(150_000) {
            // Snapshots much slower than writes.
            swarm.snapshot_us = 5_000_000;
        }
        swarm.weights.extend(later.iter().map(|fault| weight(chance, fault)));
        match chance.below(5) {
            0 => swarm.core.lease_ms = 0,
            1 | 2 => {}
            _ => swarm.keeps_leases = true,
        }
        swarm
    }

    /// Draws the operator scenarios and the settings of the control plane.
    pub(crate) fn draw_operations(&mut self, options: &Options) {
        let chance = &mut Chance::new(options.seed, Purpose::Operations);
        self.polls_per_report = chance.pick(&[1, 1, 2, 5]);
        self.node_lost_after = Duration::from_secs(chance.pick(&[60, 300]));
        self.stale_caches = chance.pick(&[0, 300_000, 800_000]);
        self.has_hot_vaults = chance.hits(200_000);
        let (moves_vaults, requests) =
            (chance.hits(250_000), chance.pick(&[0, 30_000, MOVE_REQUESTS_MAX]));
        if options.moves_vaults {
            self.move_vaults(MOVE_REQUESTS_MAX);
        } else if moves_vaults {
            self.move_vaults(requests);
        }
        if chance.hits(700_000) {
            let operations = &Fault::value_variants()[FAULTS_BEFORE_OPERATIONS..];
            self.weights.extend(operations.iter().map(|&one| (one, chance.pick(&[0, 1, 2, 4]))));
            let needed = self.initial_members.max(self.replication_factor);
            self.spare_nodes = chance.place(self.nodes - needed + 1);
        }
        if let Some(sabotage) = options.sabotage {
            sabotage.adjust(self);
        }
    }

    /// Lets the planner split a hot shard, and operators request vault moves with this probability per poll.
    pub(crate) fn move_vaults(&mut self, requests_ppm: u64) {
        (self.moves_vaults, self.has_hot_vaults, self.move_requests) = (true, true, requests_ppm);
        (self.data_shards, self.vaults_per_shard) = (self.data_shards.max(2), 2);
    }

    /// True if the planner may split a shard. Frequent vault moves keep restarting its cooldown.
    pub(crate) fn may_split(&self) -> bool {
        self.moves_vaults && self.move_requests < MOVE_REQUESTS_MAX
    }

    /// Makes leases matter: leaders always hold one, and raft's election timeout is shorter than that.
    pub(crate) fn stress_leases(&mut self) {
        (self.core.lease_ms, self.keeps_leases) = (LEASE_MS, true);
        (self.core.tick_ms, self.core.election_ticks) = (20, 10);
    }

    /// The largest drift that a fault gives a monotonic clock, in parts per million. With leases, the slowest clock
    /// runs at 82 % of the fastest, just within their bound.
    pub(crate) fn fault_drift_ppm(&self) -> u64 {
        if self.core.lease_ms > 0 { 100_000 } else { 200_000 }
    }
}

/// The number of replicas of a shard: three, or one per node slot.
fn size(chance: &mut Chance, nodes: usize) -> usize {
    if nodes == 3 || chance.hits(250_000) { nodes } else { 3 }
}

fn core_config(chance: &mut Chance) -> CoreConfig {
    let max_message_bytes = chance.pick(&[300, 4096, 256 * 1024]);
    CoreConfig {
        tick_ms: chance.pick(&[20, 50, 50]),
        election_ticks: chance.pick(&[10, 10, 20]),
        heartbeat_ticks: chance.pick(&[1, 2, 3]),
        prompt_shard: Some(ShardId::SYSTEM),
        spread_ticks: chance.pick(&[40, 40, 200]),
        max_message_bytes,
        max_inflight_messages: chance.pick(&[2, 8, 64]) as usize,
        // The Raft library requires more than one message.
        max_uncommitted_bytes: chance.pick(&[2_000, 32 << 20, 32 << 20]).max(max_message_bytes + 1),
        max_committed_bytes_per_ready: chance.pick(&[400, 64 * 1024, 4 << 20]),
        max_entry_bytes: chance.pick(&[200, 2_000, 256 * 1024]) as usize,
        log_entries_max: chance.pick(&[8, 30, 100, 100_000]),
        log_bytes_max: chance.pick(&[6_000, 64 << 20, 64 << 20]),
        cache_bytes_per_shard: chance.pick(&[0, 300, 4_000, 2 << 20]) as usize,
        ..CoreConfig::default()
    }
}

fn apply_config(chance: &mut Chance) -> ApplyConfig {
    ApplyConfig {
        tree_flush_blocks: chance.pick(&[1, 4, 64, 256]),
        tree_flush_bytes: 8 << 20,
        tree_cache_bytes: chance.pick(&[0, 20_000, 64 << 20]) as usize,
        ..ApplyConfig::default()
    }
}

fn pace(chance: &mut Chance) -> Pace {
    let delay_us = chance.pick(&[50, 200, 1_000, 5_000]);
    Pace {
        delay_us,
        jitter_us: delay_us * chance.pick(&[0, 1, 4]),
        drop: chance.pick(&[0, 0, 1_000, 30_000]),
        duplicate: chance.pick(&[0, 0, 1_000, 20_000]),
        late: chance.pick(&[0, 0, 5_000, 50_000]),
        is_ordered: chance.hits(500_000),
    }
}
