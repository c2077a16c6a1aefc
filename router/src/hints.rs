//! Leader hints: the last known leader of each shard.
//!
//! Hints are ordered by Raft term, so a stale report cannot replace a newer one. A wrong hint only costs a retry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use ledger_types::{NodeId, ShardId};
use parking_lot::{Mutex, RwLock};

/// The last known leader of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderHint {
    /// The Raft term of the report.
    pub term: u64,
    /// The leader in `term`, if it is known and was not found to be unreachable.
    pub leader: Option<NodeId>,
}

/// Thread-safe cache of the last known leader of each shard.
#[derive(Debug, Default)]
pub struct LeaderHints {
    hints: RwLock<BTreeMap<ShardId, LeaderHint>>,
    changes: AtomicU64,
    suspected: Mutex<BTreeSet<ShardId>>,
}

impl LeaderHints {
    /// Creates an empty hint cache.
    pub fn new() -> LeaderHints {
        LeaderHints::default()
    }

    /// Records the leader of `shard` in `term`, or a new term whose leader is unknown. Ignores older terms, and never
    /// replaces a known leader within its term. Returns true if the hint changed.
    pub fn learn(&self, shard: ShardId, term: u64, leader: Option<NodeId>) -> bool {
        let mut hints = self.hints.write();
        let hint = hints.entry(shard).or_insert(LeaderHint { term: 0, leader: None });
        let newer = term > hint.term || (term == hint.term && hint.leader.is_none());
        let changed = newer && *hint != LeaderHint { term, leader };
        if changed {
            *hint = LeaderHint { term, leader };
            self.changes.fetch_add(1, Ordering::Relaxed);
        }
        changed
    }

    /// Counts hint updates, so that a waiter can detect a change without comparing all hints.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Drops the hint for `shard` after `node` failed to respond as its leader, unless the hint already names another
    /// node. A new report in the same or a later term restores it.
    pub fn suspect(&self, shard: ShardId, node: NodeId) {
        if let Some(hint) = self.hints.write().get_mut(&shard)
            && hint.leader == Some(node)
        {
            hint.leader = None;
            self.suspected.lock().insert(shard);
        }
    }

    /// The shards whose leader was dropped by [`LeaderHints::suspect`] since the last call. For a single consumer.
    pub fn take_suspected(&self) -> BTreeSet<ShardId> {
        std::mem::take(&mut self.suspected.lock())
    }

    /// The hint for `shard`.
    pub fn get(&self, shard: ShardId) -> Option<LeaderHint> {
        self.hints.read().get(&shard).copied()
    }

    /// The leader of `shard`, if known.
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.get(shard)?.leader
    }

    /// Returns the leader hints of all shards.
    pub fn all(&self) -> Vec<(ShardId, LeaderHint)> {
        self.hints.read().iter().map(|(shard, hint)| (*shard, *hint)).collect()
    }
}

#[cfg(test)]
mod tests;
