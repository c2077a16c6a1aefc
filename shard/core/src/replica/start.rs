//! Starts a replica from its durable state, and configures raft-rs.
//!
//! An inconsistent boot record is a bug and panics.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use ledger_types::{ReplicaId, ShardId};
use raft::{Config, RawNode, StateRole};

use super::RaftReplica;
use super::election::split_mix;
use super::leader_suspicion::LeaderSuspicion;
use super::leader_verification::LeaderVerification;
use super::lease::LeaseState;
use super::log_cache::LogCache;
use super::members::ConfDurability;
use super::quiescence::Quiescence;
use super::storage::{LogStorage, to_raft_conf_state};
use super::throttle::Throttle;
use super::transfer_backoff::TransferBackoff;
use super::truncation::{LogSample, truncation_batch};
use crate::core_config::CoreConfig;
use crate::effects::{HardState, ReplicaBoot, Role};

/// The initial hard state. The commit index is raised to the applied index, because it is written without a sync and
/// may lag (raft-rs pitfall 7).
fn durable_hard_state(boot: &ReplicaBoot) -> HardState {
    let commit = boot.hard_state.commit.max(boot.applied);
    assert!(commit <= boot.last_index, "a durable commit index is in the durable log");
    HardState { commit, ..boot.hard_state }
}

/// Derives a distinct random seed for each shard and replica.
fn replica_seed(seed: u64, shard: ShardId, replica_id: ReplicaId) -> u64 {
    split_mix(seed) ^ split_mix(shard.0).rotate_left(7) ^ split_mix(!replica_id.0)
}

/// Every limit and safeguard is set: the library's defaults have none (raft-rs pitfall 1), and bytes in flight are
/// bounded only by messages times their size (raft-rs pitfall 22).
fn raft_config(shard: ShardId, replica_id: ReplicaId, applied: u64, config: &CoreConfig) -> Config {
    Config {
        id: replica_id.0,
        applied,
        election_tick: config.election_ticks,
        heartbeat_tick: config.heartbeat_ticks,
        min_election_tick: config.election_ticks,
        max_election_tick: 2 * config.election_ticks,
        max_size_per_msg: config.max_message_bytes,
        max_inflight_msgs: config.max_inflight_messages,
        max_uncommitted_size: config.max_uncommitted_bytes,
        max_committed_size_per_ready: config.max_committed_bytes_per_ready,
        check_quorum: true,
        pre_vote: true,
        skip_bcast_commit: config.prompt_shard != Some(shard),
        ..Config::default()
    }
}

/// Elections of thousands of shards would flood any log (raft-rs pitfall 18).
fn silent_logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

impl RaftReplica {
    /// Starts a replica from its durable state.
    pub(crate) fn new(boot: ReplicaBoot, config: &CoreConfig) -> RaftReplica {
        let hard_state = durable_hard_state(&boot);
        let ReplicaBoot { shard, replica_id, replicas, .. } = boot;
        assert!(
            boot.truncated.0 <= boot.applied && boot.applied <= boot.last_index,
            "the applied index must be within the log"
        );
        let cache = LogCache::new(
            boot.truncated,
            boot.term_runs,
            boot.applied,
            boot.entries,
            boot.log_bytes,
            config.cache_bytes_per_shard,
        );
        assert_eq!(cache.last_index(), boot.last_index, "the boot record holds the whole tail");
        let storage = LogStorage {
            cache,
            hard_state,
            conf_state: to_raft_conf_state(&boot.conf_state),
            contexts: RefCell::default(),
            offers: RefCell::default(),
        };
        let settings = raft_config(shard, replica_id, boot.applied, config);
        let raw = RawNode::new(&settings, storage, &silent_logger())
            .expect("the configuration is valid and the log cache cannot fail");
        let mut replica = RaftReplica {
            shard,
            replica_id,
            table: replicas.iter().map(|one| (one.replica_id.0, one.node)).collect(),
            members_epoch: boot.conf_state.epoch,
            unknown_peers: BTreeMap::new(),
            leader_verification: LeaderVerification::default(),
            leader_suspicion: LeaderSuspicion::default(),
            raw,
            config: config.clone(),
            random: replica_seed(config.seed, shard, replica_id),
            election_timeout: 0,
            // Matches no real state, so that the first check generates a timeout.
            timeout_chosen_for: (0, StateRole::Leader, raft::INVALID_ID),
            preferred_leader: None,
            is_ineligible: false,
            transfer_backoff: TransferBackoff::default(),
            quiescence: Quiescence::default(),
            queue: VecDeque::new(),
            pending: VecDeque::new(),
            handed_out: 0,
            unpersisted: VecDeque::new(),
            is_hard_state_dirty: false,
            reads: Vec::new(),
            round: None,
            rounds_started: 0,
            confirmed: Vec::new(),
            lease: LeaseState::default(),
            apply_sent: boot.applied,
            applied: boot.applied,
            ticks_leading: 0,
            ticks_leaderless: 0,
            has_campaigned: false,
            conf_durability: ConfDurability::Unknown,
            incoming: None,
            corruption: None,
            lost_term: 0,
            closing: None,
            outstanding_io: 0,
            leader_log_floor: 0,
            received_commit: None,
            ticks_since_truncation: 0,
            truncation_batch: truncation_batch(config),
            throttle: Throttle::Unlimited,
            is_log_sample_due: false,
            log_sample: LogSample::at_start(boot.applied),
            is_status_due: false,
            reported: (Role::Follower, 0, None),
        };
        replica.keep_election_timeout();
        replica
    }
}
