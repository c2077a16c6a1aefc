//! Leadership eligibility: transfers leadership away from a node with clock skew, a slow or full disk, or a quarantined
//! vault.
//!
//! An ineligible node keeps running. It still votes, stores and forwards, and it leads where no other node can.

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
use crate::cluster::directory::MetadataCache;
use crate::lifecycle::scan_schedule::ScanSchedule;
use crate::membership::PeerDisks;
use crate::shards::leadership::transfer_leadership;
use crate::signing::SigningServices;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node stays ineligible after an operator made it step down.
const STEP_DOWN_TIME: Duration = Duration::from_secs(5 * 60);

/// Why a node is ineligible for leadership.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Blocker {
    /// The clock is skewed against a majority of nodes. A leader's clock decides when entities expire.
    Clock,
    /// The disk is several times slower than those of most nodes, which would delay every write that this node leads.
    SlowDisk,
    /// The disk is low on space, while those of most nodes are not.
    FullDisk,
    /// A local vault is quarantined. The signing services transfer the leadership of its shard.
    Quarantine,
    /// An operator requested a step-down, which has already transferred the node's leadership.
    SteppedDown,
}

impl Blocker {
    /// All ineligibility reasons, with their metric labels.
    pub const NAMES: [(Blocker, &'static str); 5] = [
        (Blocker::Clock, "clock"),
        (Blocker::SlowDisk, "slow_disk"),
        (Blocker::FullDisk, "full_disk"),
        (Blocker::Quarantine, "quarantine"),
        (Blocker::SteppedDown, "stepped_down"),
    ];

    /// True if the node should lead no shard at all.
    fn concerns_all_shards(self) -> bool {
        !matches!(self, Blocker::Quarantine | Blocker::SteppedDown)
    }
}

/// Decides whether this node should lead shards.
pub struct Eligibility {
    /// The local shards, which are told whether this node is eligible.
    pub shards: ShardHandle,
    /// Clock readings of this node and its peers, for detecting skew.
    pub clocks: Arc<PeerClocks>,
    /// Maximum clock skew against a majority of nodes; zero disables the check.
    pub clock_skew_max: Duration,
    /// Disk status reports of this node and its peers.
    pub disks: Arc<PeerDisks>,
    /// Measurements of this node's disk.
    pub gauge: Arc<DiskGauge>,
    /// Signing services, which track the quarantined vaults.
    pub signing: Arc<SigningServices>,
    /// Cached cluster metadata, used to identify removed nodes.
    pub directory: Arc<MetadataCache>,
    /// When the step-down that an operator requested expires.
    pub stepped_down_until: Mutex<Option<Instant>>,
}

impl Eligibility {
    /// Makes the node ineligible for a while, so that shards that prefer it do not transfer leadership straight back.
    /// Does not transfer any leadership itself.
    pub fn step_down(&self) {
        *self.stepped_down_until.lock() = Some(Instant::now() + STEP_DOWN_TIME);
        self.shards.set_ineligible(true);
    }

    fn has_stepped_down(&self) -> bool {
        self.stepped_down_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// The current reasons for ineligibility.
    pub fn blockers(&self) -> BTreeSet<Blocker> {
        let found = |blocker| match blocker {
            Blocker::Clock => self.clocks.is_off(),
            Blocker::SlowDisk => self.gauge.is_slow(),
            Blocker::FullDisk => self.is_shorter_than_peers(),
            Blocker::Quarantine => self.signing.quarantine.count() > 0,
            Blocker::SteppedDown => self.has_stepped_down(),
        };
        let all = Blocker::NAMES.into_iter().map(|(blocker, _)| blocker);
        all.filter(|blocker| found(*blocker)).collect()
    }

    /// True if this node is low on disk space and most peers are not.
    fn is_shorter_than_peers(&self) -> bool {
        let peers = self.disks.peers();
        let with_room = peers.iter().filter(|(_, report)| report.room == DiskRoom::Ample).count();
        self.disks.own().room != DiskRoom::Ample && with_room * 2 > peers.len()
    }

    /// Transfers leadership away from this node while it is ineligible.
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
            let blockers = self.blockers();
            self.shards.set_ineligible(!blockers.is_empty());
            let may_lead = !blockers.iter().any(|blocker| blocker.concerns_all_shards());
            if let Some(attempt) = transfers.due(may_lead, SystemClock.now().monotonic_ms) {
                transfer_leadership(&self.shards, attempt);
            }
            if blockers != before {
                self.log_status(&blockers);
                before = blockers;
            }
        }
    }

    fn log_status(&self, blockers: &BTreeSet<Blocker>) {
        if blockers.is_empty() {
            info!("node is eligible for leadership again");
            return;
        }
        let ahead_seconds = self.clocks.skews();
        warn!(
            ?blockers,
            ?ahead_seconds,
            "node is ineligible for leadership; yielding to other voters"
        );
    }

    /// The size of the group whose majority defines the cluster time: the voter count of the largest local shard.
    fn members(&self) -> usize {
        let statuses = self.shards.statuses();
        let voters = statuses.iter().map(|status| status.voters.len()).max();
        voters.filter(|voters| *voters > 0).unwrap_or(MEMBERS_UNKNOWN)
    }
}
