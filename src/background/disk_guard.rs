//! Disk monitor: samples free space and sync latency, and manages the disk reserve.
//!
//! It only measures and publishes. The shards reject writes, based on these measurements.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ledger_shard::{DiskRoom, DiskSpace, MetricsReading, ShardHandle, Store, SyncComparison};
use ledger_types::NodeId;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::membership::{DiskReport, PeerDisks};

/// Sampling interval. Clients can write a few dozen megabytes in this time.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
/// Inverse weight of the newest sample in the exponential moving average of sync latency.
const SYNC_WEIGHT: u64 = 8;

/// Latest free space and sync latency measurements of the local disk.
#[derive(Debug, Default)]
pub struct DiskGauge {
    space: Mutex<DiskSpace>,
    is_slow: AtomicBool,
}

impl DiskGauge {
    /// Size and free space of the disk; zeros before the first measurement.
    pub fn space(&self) -> DiskSpace {
        *self.space.lock()
    }

    /// True while the local fsync latency is several times higher than that of the peers.
    pub fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }
}

/// Samples the disk, and publishes the results to the shards and to peers.
pub struct DiskGuard {
    /// ID of the local node.
    pub node: NodeId,
    /// The local shards, which are told which nodes are low on space.
    pub shards: ShardHandle,
    /// The store whose disk is sampled.
    pub store: Arc<Store>,
    /// Disk status reports of this node and its peers.
    pub disks: Arc<PeerDisks>,
    /// Gauge to which the measurements are published.
    pub gauge: Arc<DiskGauge>,
}

impl DiskGuard {
    /// Samples the disk periodically until the node shuts down.
    pub async fn run(self: Arc<DiskGuard>) {
        let started = Instant::now();
        let (mut syncs, mut comparison) = (SyncTime::default(), SyncComparison::default());
        let (mut room, mut full) = (DiskRoom::Ample, BTreeSet::new());
        loop {
            let (requested, before) = (self.store.clone(), room);
            // Use a blocking thread, so that a hung file system cannot stall other tasks.
            let sampled = tokio::task::spawn_blocking(move || sample(&requested, before)).await;
            let (space, now_room) = sampled.expect("the disk sampling task does not panic");
            if std::mem::replace(&mut room, now_room) != now_room {
                log_status(now_room, space);
            }
            *self.gauge.space.lock() = space;
            let sync_us = syncs.measure(&self.shards.metrics());
            self.disks.set_own(DiskReport { room, sync_us });
            let peers = self.disks.peers();
            let reported = peers.iter().map(|(node, report)| (*node, report.room));
            let rooms: Vec<_> = reported.chain([(self.node, room)]).collect();
            self.shards.set_disk_room(room, nodes_with(&rooms, |one| one != DiskRoom::Ample));
            let now_full = nodes_with(&rooms, |one| one == DiskRoom::Full);
            if now_full != full {
                self.shards.set_full_disks(now_full.clone());
                full = now_full;
            }
            let peers_us = peers.iter().map(|(_, report)| u64::from(report.sync_us));
            let peers_us: Vec<u64> = peers_us.filter(|sync_us| *sync_us > 0).collect();
            let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
            let is_slow = comparison.compare(sync_us.into(), &peers_us, now_ms);
            if self.gauge.is_slow.swap(is_slow, Ordering::Relaxed) != is_slow {
                match is_slow {
                    true => {
                        warn!(sync_us, ?peers_us, "disk sync latency is much higher than on peers")
                    }
                    false => {
                        info!(sync_us, ?peers_us, "disk sync latency is back to normal")
                    }
                }
            }
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    }
}

/// Measures the disk, and allocates or releases the reserve.
fn sample(store: &Store, before: DiskRoom) -> (DiskSpace, DiskRoom) {
    let (limits, reserve) = (store.room_limits(), store.reserve());
    let Ok(space) = store.disk_space() else { return (DiskSpace::default(), before) };
    let is_allocated = reserve.is_allocated();
    let room = limits.room(before, space.free_bytes);
    let changed = match room {
        DiskRoom::Full if is_allocated => reserve.release().map(drop),
        DiskRoom::Ample if !reserve.is_complete() && has_room_for_reserve(store, space) => {
            reserve.take()
        }
        _ => return (space, room),
    };
    match changed {
        Ok(()) if room == DiskRoom::Full => {
            warn!(bytes = reserve.bytes() / 2, "disk is full; released part of the disk reserve")
        }
        Ok(()) => {}
        Err(error) => warn!(%error, "failed to resize the disk reserve"),
    }
    let space = store.disk_space().unwrap_or(space);
    (space, limits.room(before, space.free_bytes))
}

/// True if the disk would still have ample space with the reserve allocated. This hysteresis keeps the reserve from
/// being allocated and released repeatedly.
fn has_room_for_reserve(store: &Store, space: DiskSpace) -> bool {
    let left = space.free_bytes.saturating_sub(store.reserve().bytes());
    store.reserve().bytes() > 0 && store.room_limits().room(DiskRoom::Low, left) == DiskRoom::Ample
}

fn log_status(room: DiskRoom, space: DiskSpace) {
    let DiskSpace { total_bytes, free_bytes } = space;
    match room {
        DiskRoom::Ample => {
            info!(free_bytes, total_bytes, "disk has enough free space; accepting new data")
        }
        DiskRoom::Low => warn!(free_bytes, total_bytes, "disk space is low; rejecting new data"),
        DiskRoom::Full => {
            warn!(free_bytes, total_bytes, "disk is full; rejecting Raft log entries")
        }
    }
}

/// The nodes whose free-space state satisfies the predicate.
fn nodes_with(rooms: &[(NodeId, DiskRoom)], predicate: fn(DiskRoom) -> bool) -> BTreeSet<NodeId> {
    rooms.iter().filter(|(_, room)| predicate(*room)).map(|(node, _)| *node).collect()
}

/// Moving average of sync latency.
#[derive(Debug, Default)]
struct SyncTime {
    syncs: u64,
    disk_ns: u64,
    mean_us: u64,
}

impl SyncTime {
    /// Adds the syncs since the last call, and returns the average in microseconds.
    fn measure(&mut self, metrics: &MetricsReading) -> u32 {
        // Use disk time, not the wall time of syncs: a CPU-starved node would blame the disk for its scheduling delays.
        // Its leaders would then flap, including that of `_system`, which would never get to move replicas to other
        // nodes.
        let syncs = metrics.disk_syncs.saturating_sub(self.syncs);
        let sync_ns = metrics.disk_sync_ns.saturating_sub(self.disk_ns);
        (self.syncs, self.disk_ns) = (metrics.disk_syncs, metrics.disk_sync_ns);
        if let Some(new_ns) = sync_ns.checked_div(syncs) {
            let new_us = new_ns / 1_000;
            self.mean_us = match self.mean_us {
                0 => new_us,
                before => (before * (SYNC_WEIGHT - 1) + new_us) / SYNC_WEIGHT,
            };
        }
        u32::try_from(self.mean_us).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_average_dampens_one_slow_sync() {
        let mut time = SyncTime::default();
        let mut metrics = MetricsReading::default();
        let mut after = |syncs: u64, each_us: u64| {
            metrics.disk_syncs += syncs;
            metrics.disk_sync_ns += syncs * each_us * 1_000;
            time.measure(&metrics)
        };
        assert_eq!(after(0, 0), 0, "nothing was synced");
        assert_eq!(after(10, 800), 800);
        assert_eq!(after(0, 0), 800, "idle");
        assert_eq!(after(1, 8_800), 1_800);
        assert_eq!(after(1, 800), 1_675);
    }
}
