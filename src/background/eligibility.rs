//! Whether this node is eligible to lead shards.
//!
//! Owns the obstacles and what follows from them. Must never stop the node: it continues to vote, store and forward,
//! and leads where no other node can.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_shard::{
    Clock as _, DiskRoom, LeadershipTransfers, MEMBERS_UNKNOWN, PeerClocks, ShardHandle,
    SystemClock,
};
use parking_lot::Mutex;
use tracing::{info, warn};

use super::disk_guard::DiskGauge;
use crate::cluster::directory::DirectoryCache;
use crate::lifecycle::scan_schedule::ScanSchedule;
use crate::membership::PeerDisks;
use crate::shards::leadership::transfer_leadership;
use crate::signing::SigningServices;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node that stepped down leaves the lead to others.
const STEP_DOWN_TIME: Duration = Duration::from_secs(5 * 60);

/// Why other nodes should lead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// The clock differs from those of most nodes. A leader's clock decides when entities expire.
    Clock,
    /// The disk is several times slower than those of most nodes. Every write waits for the leader's disk.
    SlowDisk,
    /// The disk has no room for new data, while those of most nodes do.
    FullDisk,
    /// A vault is in quarantine here. Its shard's leadership is transferred where that is detected.
    Quarantine,
    /// An operator asked this node to step down. Its leadership was transferred then.
    SteppedDown,
}

impl Obstacle {
    /// All of them, with their labels in metrics.
    pub const NAMES: [(Obstacle, &'static str); 5] = [
        (Obstacle::Clock, "clock"),
        (Obstacle::SlowDisk, "slow_disk"),
        (Obstacle::FullDisk, "full_disk"),
        (Obstacle::Quarantine, "quarantine"),
        (Obstacle::SteppedDown, "stepped_down"),
    ];

    /// True if the node should lead no shard at all.
    fn concerns_all_shards(self) -> bool {
        !matches!(self, Obstacle::Quarantine | Obstacle::SteppedDown)
    }
}

/// Decides whether this node should lead shards.
pub struct Eligibility {
    /// Learn whether this node is eligible.
    pub shards: ShardHandle,
    /// The clocks of this node and its peers.
    pub clocks: Arc<PeerClocks>,
    /// Most that this node's clock may differ from those of most nodes; zero for any difference.
    pub clock_skew_max: Duration,
    /// The disks of this node and its peers.
    pub disks: Arc<PeerDisks>,
    /// Measurements of this node's disk.
    pub gauge: Arc<DiskGauge>,
    /// Knows the vaults in quarantine.
    pub signing: Arc<SigningServices>,
    /// Knows which nodes left the cluster.
    pub directory: Arc<DirectoryCache>,
    /// Until when an operator wants other nodes to lead.
    pub stepped_down_until: Mutex<Option<Instant>>,
}

impl Eligibility {
    /// Leaves the lead to others for a while, from now on: otherwise a shard that prefers this node would return at
    /// once. Does not transfer any leadership.
    pub fn step_down(&self) {
        *self.stepped_down_until.lock() = Some(Instant::now() + STEP_DOWN_TIME);
        self.shards.set_ineligible(true);
    }

    fn has_stepped_down(&self) -> bool {
        self.stepped_down_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// The current obstacles.
    pub fn obstacles(&self) -> BTreeSet<Obstacle> {
        let found = |obstacle| match obstacle {
            Obstacle::Clock => self.clocks.is_off(),
            Obstacle::SlowDisk => self.gauge.is_slow(),
            Obstacle::FullDisk => self.is_shorter_than_peers(),
            Obstacle::Quarantine => self.signing.quarantine.count() > 0,
            Obstacle::SteppedDown => self.has_stepped_down(),
        };
        let all = Obstacle::NAMES.into_iter().map(|(obstacle, _)| obstacle);
        all.filter(|obstacle| found(*obstacle)).collect()
    }

    /// True if this node lacks room for new data and most of the others have some.
    fn is_shorter_than_peers(&self) -> bool {
        let peers = self.disks.peers();
        let with_room = peers.iter().filter(|(_, report)| report.room == DiskRoom::Ample).count();
        self.disks.own().room != DiskRoom::Ample && with_room * 2 > peers.len()
    }

    /// Transfers leadership away from this node while there are obstacles.
    pub async fn run(self: Arc<Eligibility>) {
        let max = self.clock_skew_max;
        let mut before = BTreeSet::new();
        let mut transfers = LeadershipTransfers::default();
        let mut schedule = ScanSchedule::default();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if schedule.is_due(self.shards.status_version(), Instant::now()) {
                self.clocks.set_members(self.members());
            }
            self.clocks.retain(|node| !self.directory.is_removed(node));
            if !max.is_zero() {
                self.clocks.evaluate(max);
            }
            let obstacles = self.obstacles();
            self.shards.set_ineligible(!obstacles.is_empty());
            let may_lead = !obstacles.iter().any(|obstacle| obstacle.concerns_all_shards());
            if let Some(attempt) = transfers.due(may_lead, SystemClock.now().monotonic_ms) {
                transfer_leadership(&self.shards, attempt);
            }
            if obstacles != before {
                self.say(&obstacles);
                before = obstacles;
            }
        }
    }

    fn say(&self, obstacles: &BTreeSet<Obstacle>) {
        if obstacles.is_empty() {
            info!("this node may lead shards again");
            return;
        }
        let ahead_seconds = self.clocks.skews();
        warn!(?obstacles, ?ahead_seconds, "this node leaves the lead of its shards to others");
    }

    /// The number of members that must agree on the time by majority: that of the largest shard here.
    fn members(&self) -> usize {
        let statuses = self.shards.statuses();
        let voters = statuses.iter().map(|status| status.voters.len()).max();
        voters.filter(|voters| *voters > 0).unwrap_or(MEMBERS_UNKNOWN)
    }
}
