//! Load statistics of the shards that this node leads: size, write and read rates, and the busiest vaults.
//!
//! Rates are averages over a sliding window of a few samples. To keep reports cheap, measurements that visit every
//! vault are rare, and per-vault rates are reported only for the busiest shards. The caller supplies the time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ledger_meta::planner::{BUSIEST_VAULTS_MAX, SHARDS_REPORTED_MAX, SHARDS_WITH_VAULTS_MAX};
use ledger_proto::internal::{LedShard, VaultWrites};
use ledger_shard::{ReplicaStatus, Role};
use ledger_types::{ShardId, VaultRef};

use crate::cluster::ClusterAccess;

/// Shard sizes are measured once per this many reports. They change slowly, and measuring visits every vault.
const REPORTS_PER_MEASUREMENT: u64 = 12;
/// Number of reports per size measurement of an idle shard. If it has applied nothing since the last measurement, its
/// size changes only by flushes and compactions.
const REPORTS_PER_IDLE_MEASUREMENT: u64 = 120;

/// The averaging window. It is long enough that a burst does not move a leader.
const WINDOW: Duration = Duration::from_secs(300);
/// Interval between samples, which gives about ten per window.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);

/// Samples that are kept between reports.
#[derive(Default)]
pub(super) struct ShardLoads {
    reports: u64,
    shards: BTreeMap<ShardId, ShardSamples>,
}

#[derive(Default)]
struct ShardSamples {
    bytes: u64,
    /// The applied index at which `bytes` was measured.
    measured_at: Option<u64>,
    writes: MeanRate,
    reads: MeanRate,
    vaults: VaultRates,
}

impl ShardLoads {
    /// Measures the shards of this node that it leads.
    pub(super) fn measure(
        &mut self,
        now: Duration,
        access: &ClusterAccess,
        statuses: &[Arc<ReplicaStatus>],
    ) -> Vec<LedShard> {
        let led = statuses.iter().filter(|status| status.role == Role::Leader);
        self.keep(&led.clone().map(|status| status.shard).collect());
        let led = led.take(SHARDS_REPORTED_MAX);
        let mut led: Vec<LedShard> =
            led.map(|status| self.measure_one(now, access, status)).collect();
        self.reports += 1;
        self.add_busiest_vaults(&mut led);
        led
    }

    /// Drops the samples of shards that are no longer led locally. They would be stale after a later election.
    fn keep(&mut self, led_shards: &BTreeSet<ShardId>) {
        self.shards.retain(|shard, _| led_shards.contains(shard));
    }

    fn measure_one(
        &mut self,
        now: Duration,
        access: &ClusterAccess,
        status: &ReplicaStatus,
    ) -> LedShard {
        let (shard, shards) = (status.shard, &access.shards);
        let samples = self.shards.entry(shard).or_default();
        let reports_per_measurement = match samples.measured_at {
            None => 1,
            Some(applied) if applied == status.applied => REPORTS_PER_IDLE_MEASUREMENT,
            Some(_) => REPORTS_PER_MEASUREMENT,
        };
        if self.reports.is_multiple_of(reports_per_measurement) {
            samples.bytes = access.reader.shard_bytes(shard);
            samples.measured_at = Some(status.applied);
        }
        samples.vaults.update(now, || shards.take_busy_vaults(shard));
        LedShard {
            shard: shard.0,
            term: status.term,
            bytes: samples.bytes,
            writes_per_second: samples.writes.update(now, shards.writes_proposed(shard)),
            reads_per_second: samples.reads.update(now, shards.reads_served(shard)),
            busiest_vaults: Vec::new(),
        }
    }

    fn add_busiest_vaults(&self, led: &mut [LedShard]) {
        let mut busy: Vec<&mut LedShard> =
            led.iter_mut().filter(|shard| shard.writes_per_second > 0).collect();
        busy.sort_by_key(|shard| Reverse(shard.writes_per_second));
        for shard in busy.into_iter().take(SHARDS_WITH_VAULTS_MAX) {
            let busiest = self.shards[&ShardId(shard.shard)].vaults.busiest();
            shard.busiest_vaults =
                busiest.into_iter().map(|(vault, rate)| wire_writes(vault, rate)).collect();
        }
    }
}

fn wire_writes(vault: VaultRef, writes_per_second: u64) -> VaultWrites {
    VaultWrites { namespace: vault.namespace.0, vault: vault.vault.0, writes_per_second }
}

/// The rate of a counter, from timestamped samples.
#[derive(Debug, Default)]
struct MeanRate(VecDeque<(Duration, u64)>);

impl MeanRate {
    /// Samples the counter. Returns its increase per second over the window, or since the first sample.
    fn update(&mut self, now: Duration, count: u64) -> u64 {
        let MeanRate(samples) = self;
        if samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= SAMPLE_INTERVAL) {
            samples.push_back((now, count));
        }
        while samples.get(1).is_some_and(|(at, _)| now.saturating_sub(*at) >= WINDOW) {
            samples.pop_front();
        }
        let (first_at, first) = samples.front().expect("one was pushed, and the last one stays");
        per_second(count.saturating_sub(*first), now.saturating_sub(*first_at))
    }
}

type VaultCounts = Vec<(VaultRef, u64)>;

/// Per-vault write counts of a shard over the window, for a bounded number of vaults.
#[derive(Debug, Default)]
struct VaultRates {
    /// Start of the interval that the oldest sample covers.
    begun_at: Option<Duration>,
    /// The time of each sample, and the writes since the previous one.
    taken: VecDeque<(Duration, VaultCounts)>,
}

impl VaultRates {
    /// Takes a sample if one is due. `take` returns the counts and resets them.
    fn update(&mut self, now: Duration, take: impl FnOnce() -> VaultCounts) {
        let Some(begun_at) = self.begun_at else {
            // Discard these counts, whose age is unknown: this node may have led the shard long ago.
            take();
            self.begun_at = Some(now);
            return;
        };
        let last_at = self.taken.back().map_or(begun_at, |(at, _)| *at);
        if now.saturating_sub(last_at) < SAMPLE_INTERVAL {
            return;
        }
        self.taken.push_back((now, take()));
        while let Some((at, _)) = self.taken.front()
            && now.saturating_sub(*at) >= WINDOW
        {
            self.begun_at = Some(*at);
            self.taken.pop_front();
        }
    }

    /// The vaults with the most writes, in writes per second, busiest first. Empty before the first sample.
    fn busiest(&self) -> VaultCounts {
        let (Some(begun_at), Some((last_at, _))) = (self.begun_at, self.taken.back()) else {
            return Vec::new();
        };
        let mut sums: BTreeMap<VaultRef, u64> = BTreeMap::new();
        for (vault, writes) in self.taken.iter().flat_map(|(_, counts)| counts) {
            *sums.entry(*vault).or_default() += writes;
        }
        let elapsed = last_at.saturating_sub(begun_at);
        let mut busiest: VaultCounts = sums.into_iter().collect();
        busiest.sort_by_key(|(_, writes)| Reverse(*writes));
        busiest.truncate(BUSIEST_VAULTS_MAX);
        busiest.into_iter().map(|(vault, writes)| (vault, per_second(writes, elapsed))).collect()
    }
}

fn per_second(count: u64, elapsed: Duration) -> u64 {
    let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    count.saturating_mul(1_000).checked_div(elapsed_ms).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_dropped_with_leadership() {
        let mut loads = ShardLoads::default();
        for shard in [1, 2] {
            loads.shards.entry(ShardId(shard)).or_default().bytes = 5;
        }
        loads.keep(&BTreeSet::from([ShardId(2)]));
        assert_eq!(loads.shards.keys().collect::<Vec<_>>(), [&ShardId(2)]);
    }

    #[test]
    fn rate_averages_last_five_minutes() {
        let mut rate = MeanRate::default();
        let mut after = |seconds, writes| rate.update(Duration::from_secs(seconds), writes);
        assert_eq!(after(0, 5_000), 0, "nothing is known of the time before");
        assert_eq!(after(5, 5_500), 100);
        let steady: Vec<u64> =
            (2..=120).map(|report| after(report * 5, 5_000 + report * 500)).collect();
        assert!(steady.iter().all(|rate| *rate == 100), "{steady:?}");
        let idle: Vec<u64> = (121..=200).map(|report| after(report * 5, 65_000)).collect();
        assert!(idle.is_sorted_by(|before, next| before >= next), "{idle:?}");
        assert_eq!(idle.last(), Some(&0));
        assert!(rate.0.len() <= 12);
    }

    #[test]
    fn busiest_vaults_cover_last_five_minutes() {
        let mut rates = VaultRates::default();
        let vault = |number| VaultRef::new(1, number);
        let mut after = |seconds, counts: &[(VaultRef, u64)]| {
            rates.update(Duration::from_secs(seconds), || counts.to_vec());
            rates.busiest()
        };
        assert_eq!(after(0, &[(vault(9), 1_000_000)]), [], "these are from another time");
        assert_eq!(after(25, &[(vault(9), 1_000_000)]), [], "no sample is due");
        assert_eq!(
            after(30, &[(vault(1), 300), (vault(2), 600)]),
            [(vault(2), 20), (vault(1), 10)]
        );
        let many: Vec<_> = (1..=32).map(|number| (vault(number), 30 * number)).collect();
        for sample in 2..=40 {
            let busiest = after(sample * 30, &many);
            assert_eq!(busiest.len(), BUSIEST_VAULTS_MAX);
            assert!(busiest[0].0 == vault(32) && busiest[0].1 <= 32, "{busiest:?}");
        }
        assert_eq!(after(1230, &many)[0], (vault(32), 32));
        let idle: Vec<_> = (42..=60).map(|sample| after(sample * 30, &[])).collect();
        assert_eq!(idle.last(), Some(&Vec::new()));
        assert!(rates.taken.len() <= 11);
    }
}
