//! Shared ReadIndex rounds (Ongaro's Raft dissertation, section 6.4), whose start times are the timestamps of
//! cosignatures.
//!
//! Concurrent requests share one round per shard. A round is returned only after its index is applied locally.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_shard::{Rejection, ShardHandle};
use ledger_types::ShardId;
use parking_lot::Mutex;

use crate::shards::read_index;

/// How long a round is reused for cosignatures; their time may be this much older than necessary.
const ROUND_AGE_MAX: Duration = Duration::from_millis(250);

/// A ReadIndex round that a quorum confirmed and whose index is applied locally.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadRound {
    /// When the round began, in Unix seconds.
    pub began_seconds: u64,
    /// The read index, which is applied locally. Everything acknowledged before the round began is at or below it.
    pub index: u64,
    began: Instant,
}

/// The last round of a shard. Locked while the next one runs, so that all waiting requests share it.
type LastReadRound = tokio::sync::Mutex<Option<ReadRound>>;

/// The last requested round of each shard.
#[derive(Default, Debug)]
pub struct RecentReadRounds {
    shards: Mutex<BTreeMap<ShardId, Arc<LastReadRound>>>,
}

impl RecentReadRounds {
    /// Returns a recent ReadIndex round of a local shard, or runs a new one. Errors if no quorum confirms it within
    /// `time_max`.
    pub async fn recent(
        &self,
        shards: &ShardHandle,
        shard: ShardId,
        time_max: Duration,
    ) -> Result<ReadRound, Rejection> {
        let last = self.shards.lock().entry(shard).or_default().clone();
        let give_up_at = Instant::now() + time_max;
        let rejected = |_| Rejection::Expired;
        let mut last = tokio::time::timeout(time_max, last.lock()).await.map_err(rejected)?;
        if let Some(round) = last.filter(|round| round.began.elapsed() < ROUND_AGE_MAX) {
            return Ok(round);
        }
        let remaining = give_up_at.saturating_duration_since(Instant::now());
        let round = begin(shards, shard, remaining).await?;
        *last = Some(round);
        Ok(round)
    }
}

#[cfg(test)]
impl ReadRound {
    /// Records a ReadIndex round that has just started.
    pub(crate) fn new(began_seconds: u64, index: u64) -> ReadRound {
        ReadRound { began_seconds, index, began: Instant::now() }
    }
}

async fn begin(
    shards: &ShardHandle,
    shard: ShardId,
    time_max: Duration,
) -> Result<ReadRound, Rejection> {
    let began_seconds = ledger_shard::wall_clock_ns() / 1_000_000_000;
    let began = Instant::now();
    let index = read_index(shards, shard, time_max).await?;
    Ok(ReadRound { began_seconds, index, began })
}
