//! Configuration of a node's shards, for consensus and for the state machine, with defaults.
//!
//! The values are supplied by the caller; this crate reads no files or environment.

use ledger_types::ShardId;

use crate::entry::FEATURE_LEVEL;
use crate::lease::{LEASE_MS, VOTE_EMBARGO_MS};

/// Settings of a node's shards. The same on every node of a cluster except the seed and the boot counter.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// Milliseconds between ticks.
    pub tick_ms: u64,
    /// Election timeout in ticks. The effective timeout is randomized between this and twice this.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// Duration of a leader lease: [`LEASE_MS`], or 0 to disable lease reads on this node.
    pub lease_ms: u64,
    /// [`VOTE_EMBARGO_MS`], even with `lease_ms` 0: other nodes' leases rely on it. Only the simulator changes it.
    pub vote_embargo_ms: u64,
    /// The shard whose followers are notified of every commit immediately. In other shards the commit index is
    /// piggybacked on the next append or heartbeat, which saves a message per entry.
    pub prompt_shard: Option<ShardId>,
    /// Ticks between attempts to transfer leadership to a shard's preferred voter.
    pub spread_ticks: u32,
    /// Idle ticks after which a shard other than `_system` quiesces; `None` for never.
    pub quiesce_ticks: Option<u32>,
    /// Maximum number of quiesced replicas woken per tick after a node fails or returns.
    pub wakes_per_tick: usize,
    /// Maximum bytes of entries in one append message.
    pub max_message_bytes: u64,
    /// Maximum number of unacknowledged append messages to one follower.
    pub max_inflight_messages: usize,
    /// Bytes of a shard's uncommitted entries above which proposals are rejected.
    pub max_uncommitted_bytes: u64,
    /// Maximum bytes of committed entries passed to apply per batch. The shard responds to no request until all of them
    /// are applied, and an uncached key may cost a hundred microseconds.
    pub max_committed_bytes_per_ready: u64,
    /// Bytes of commands batched into one entry; a larger single command gets its own entry.
    pub max_entry_bytes: usize,
    /// Entries that a shard's log keeps for a lagging member; beyond that it gets a snapshot.
    pub log_entries_max: u64,
    /// Bytes that a shard's log keeps for a lagging member.
    pub log_bytes_max: u64,
    /// Bytes of applied entries that a shard keeps in memory for slow followers.
    pub cache_bytes_per_shard: usize,
    /// The feature level under which entries are proposed: the cluster's.
    pub feature_level: u16,
    /// The highest feature level of accepted entries: that of this build, unless a test simulates another build.
    pub known_level: u16,
    /// Different on every start of every node: seeds election timeouts and read contexts.
    pub seed: u64,
    /// Number of times this node has started. Peers use it to detect restarts.
    pub boot_counter: u64,
}

impl Default for CoreConfig {
    fn default() -> CoreConfig {
        CoreConfig {
            tick_ms: 50,
            election_ticks: 10,
            heartbeat_ticks: 2,
            lease_ms: LEASE_MS,
            vote_embargo_ms: VOTE_EMBARGO_MS,
            prompt_shard: None,
            spread_ticks: 40,
            quiesce_ticks: None,
            wakes_per_tick: 64,
            max_message_bytes: 256 * 1024,
            max_inflight_messages: 64,
            max_uncommitted_bytes: 32 * 1024 * 1024,
            max_committed_bytes_per_ready: 512 * 1024,
            max_entry_bytes: 256 * 1024,
            log_entries_max: 100_000,
            log_bytes_max: 64 * 1024 * 1024,
            cache_bytes_per_shard: 2 * 1024 * 1024,
            feature_level: FEATURE_LEVEL,
            known_level: FEATURE_LEVEL,
            seed: 0,
            boot_counter: 0,
        }
    }
}

/// Settings of the state machine. The session limits affect results and must be the same on every node of a cluster;
/// the tree settings are per node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ApplyConfig {
    /// Flush interval of a vault's state tree, in blocks.
    pub tree_flush_blocks: u64,
    /// Estimated size of dirty pages, in bytes, that triggers a flush of a vault's state tree.
    pub tree_flush_bytes: u64,
    /// Memory for vault states and trees, in bytes.
    pub tree_cache_bytes: usize,
    /// Block time after which an idempotency key expires, in nanoseconds.
    pub session_retention_ns: u64,
    /// Maximum number of idempotency keys that a vault keeps.
    pub session_rows_max: u64,
    /// Heights below the tip that can still be read and proved, unless the vault's own retention is shorter; `None`
    /// keeps all. `_system` always keeps all. Per node: it affects only which heights this node can serve.
    pub history_blocks: Option<u64>,
    /// The highest feature level of entries that can be applied; see [`crate::CoreConfig::known_level`].
    pub known_level: u16,
}

impl Default for ApplyConfig {
    fn default() -> ApplyConfig {
        ApplyConfig {
            tree_flush_blocks: 256,
            // About 1,700 keys. Kept small because a flush blocks other vaults.
            tree_flush_bytes: 512 * 1024,
            tree_cache_bytes: 64 * 1024 * 1024,
            session_retention_ns: 3600 * 1_000_000_000,
            // At 10,000 writes per second to one vault, this retains keys well beyond the longest request deadline.
            session_rows_max: 1_000_000,
            history_blocks: None,
            known_level: FEATURE_LEVEL,
        }
    }
}
