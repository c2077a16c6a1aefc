//! Node reports (heartbeats with load statistics), and the table in which each voter of `_system` tracks them.
//!
//! The table records the latest reports, how long each node has reported without a gap, and when each shard last
//! changed. It is soft state that outlives leader elections, but not the process. The caller supplies the time, and the
//! planner interprets the durations.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledger_proof::system_entity::{NodeEntity, ShardEntity};
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};

/// How often each node reports.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A node counts as unresponsive after this long without a report, which is three report intervals.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of vaults in the report of a shard.
pub const BUSIEST_VAULTS_MAX: usize = 10;
/// Maximum number of shards in each list of a report.
pub const SHARDS_REPORTED_MAX: usize = 10_000;
/// Number of shards, those with the most writes, for which a report lists the busiest vaults.
pub const SHARDS_WITH_VAULTS_MAX: usize = 64;
/// Upper bounds for reported values, so that no report can overflow a sum.
pub(super) const SHARD_BYTES_MAX: u64 = 1 << 40;
const SHARD_RATE_MAX: u64 = 1 << 32;

/// A node's status, sent every [`REPORT_INTERVAL`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct NodeReport {
    pub node: NodeId,
    pub disk_used_bytes: u64,
    pub disk_free_bytes: u64,
    /// True if the node is shutting down.
    pub is_stopping: bool,
    /// True if the node is waiting for permission to exit.
    pub wants_to_exit: bool,
    /// The highest feature level that the node supports.
    pub feature_level: u32,
    pub led: Vec<ShardLoad>,
    /// The leaders that the node's other replicas follow.
    pub followed: Vec<(ShardId, NodeId)>,
    /// Local replicas that make no progress.
    pub stuck: Vec<StuckReplica>,
    /// Local replicas that are receiving a snapshot.
    pub arriving: Vec<ArrivingReplica>,
}

/// A shard's load, as measured by its leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShardLoad {
    /// Shard that was measured.
    pub shard: ShardId,
    /// The Raft term in which the reporting node leads the shard.
    pub term: u64,
    /// Size of one replica of the shard, in bytes.
    pub bytes: u64,
    /// Writes per second, averaged over five minutes.
    pub writes_per_second: u64,
    /// Reads per second that the leader serves, averaged over five minutes.
    pub reads_per_second: u64,
    /// The vaults with the most writes, in writes per second. Reported only for the node's busiest shards.
    pub busiest_vaults: Vec<(VaultRef, u64)>,
}

impl ShardLoad {
    /// Clamps all values to their bounds and sorts the vaults, busiest first.
    fn clamp_to_bounds(mut self) -> ShardLoad {
        self.bytes = self.bytes.min(SHARD_BYTES_MAX);
        self.writes_per_second = self.writes_per_second.min(SHARD_RATE_MAX);
        self.reads_per_second = self.reads_per_second.min(SHARD_RATE_MAX);
        self.busiest_vaults.sort_unstable_by_key(|(vault, writes)| (Reverse(*writes), *vault));
        self.busiest_vaults.truncate(BUSIEST_VAULTS_MAX);
        for (_, writes) in &mut self.busiest_vaults {
            *writes = (*writes).min(self.writes_per_second);
        }
        self
    }
}

/// A replica that is corrupt, or makes no progress although its node is up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StuckReplica {
    /// Shard of the stuck replica.
    pub shard: ShardId,
    /// ID of the stuck replica.
    pub replica_id: ReplicaId,
    /// How long the replica has been stuck.
    pub duration: Duration,
}

/// A replica that is receiving a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArrivingReplica {
    /// Shard whose snapshot is being received.
    pub shard: ShardId,
    /// Snapshot bytes received so far.
    pub received_bytes: u64,
    /// Total size of the snapshot in bytes.
    pub bytes: u64,
}

/// The newest reports of all nodes.
#[derive(Clone, Debug)]
pub struct ReportTable {
    began_at: Duration,
    /// When this node last became the leader of `_system`.
    term_began_at: Duration,
    nodes: BTreeMap<NodeId, NodeRecord>,
    leaders: BTreeMap<ShardId, LeaderRecord>,
    /// The leader that each voter follows, and when the voter reported it.
    followed: BTreeMap<(ShardId, NodeId), (NodeId, Duration)>,
    epochs: BTreeMap<ShardId, EpochRecord>,
}

#[derive(Clone, Debug)]
struct NodeRecord {
    last_contact_at: Duration,
    steady_since: Duration,
    /// True if the report arrived in the current term.
    is_current: bool,
    report: NodeReport,
}

#[derive(Clone, Debug)]
struct LeaderRecord {
    node: NodeId,
    since: Duration,
    last_contact_at: Duration,
    load: ShardLoad,
}

#[derive(Clone, Copy, Debug)]
struct EpochRecord {
    epoch: u64,
    /// When the shard last changed; `None` if that was before the current term.
    since: Option<Duration>,
}

impl ReportTable {
    /// Creates an empty table. All times must come from the same monotonic clock.
    pub fn new(now: Duration) -> ReportTable {
        ReportTable {
            began_at: now,
            term_began_at: now,
            nodes: BTreeMap::new(),
            leaders: BTreeMap::new(),
            followed: BTreeMap::new(),
            epochs: BTreeMap::new(),
        }
    }

    /// Records that this node has become the leader of `_system`. Only a leader observes shards, so their cooldowns
    /// end.
    pub fn begin_term(&mut self, now: Duration) {
        self.term_began_at = now;
        self.nodes.values_mut().for_each(|record| record.is_current = false);
        self.epochs.clear();
    }

    /// When this node last became the leader of `_system`.
    pub fn term_began_at(&self) -> Duration {
        self.term_began_at
    }

    /// How long the table has been collecting reports.
    pub fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.began_at)
    }

    /// Records a report. The caller must have authenticated its sender.
    pub fn receive(&mut self, now: Duration, mut report: NodeReport) {
        let node = report.node;
        for (shard, leader) in std::mem::take(&mut report.followed) {
            self.followed.insert((shard, node), (leader, now));
        }
        for load in std::mem::take(&mut report.led) {
            self.receive_load(now, node, load);
        }
        let is_pause = |since: Duration| now.saturating_sub(since) > REPORT_TIMEOUT;
        let steady_since = match self.nodes.get(&node) {
            Some(record) if !is_pause(record.last_contact_at) => record.steady_since,
            // Nodes that were already up become steady at the same time, whichever reports first to the new table.
            None if !is_pause(self.began_at) => self.began_at,
            _ => now,
        };
        let record = NodeRecord { last_contact_at: now, steady_since, is_current: true, report };
        self.nodes.insert(node, record);
    }

    fn receive_load(&mut self, now: Duration, node: NodeId, load: ShardLoad) {
        self.followed.remove(&(load.shard, node));
        let before = self.leaders.get(&load.shard);
        let other = before.filter(|before| {
            before.node != node && now.saturating_sub(before.last_contact_at) <= REPORT_TIMEOUT
        });
        // Any node can claim a high term, so rank claims by their number of followers first.
        let rank = |leader, term| (self.followers(now, load.shard, leader), term);
        if other.is_some_and(|one| rank(one.node, one.load.term) > rank(node, load.term)) {
            return;
        }
        let since = before.filter(|before| before.node == node).map_or(now, |before| before.since);
        let record =
            LeaderRecord { node, since, last_contact_at: now, load: load.clamp_to_bounds() };
        self.leaders.insert(record.load.shard, record);
    }

    /// Number of other voters that recently reported following this leader.
    fn followers(&self, now: Duration, shard: ShardId, leader: NodeId) -> usize {
        let voters = self.followed.range((shard, NodeId(0))..=(shard, NodeId(u64::MAX)));
        let follows = |voter: NodeId, (followed, at): (NodeId, Duration)| {
            followed == leader && voter != leader && now.saturating_sub(at) <= REPORT_TIMEOUT
        };
        voters.filter(|((_, voter), output)| follows(*voter, **output)).count()
    }

    /// Records which shards changed, and drops nodes and shards that left the metadata. Call before each plan.
    pub fn observe(
        &mut self,
        now: Duration,
        nodes: &[Arc<NodeEntity>],
        shards: &[Arc<ShardEntity>],
    ) {
        let is_known = |id: &NodeId| nodes.binary_search_by_key(id, |node| node.id).is_ok();
        self.nodes.retain(|id, _| is_known(id));
        let is_first = self.epochs.is_empty();
        let epochs = shards.iter().map(|shard| {
            let before = self.epochs.get(&shard.id).filter(|before| before.epoch == shard.epoch);
            let since = before.map_or((!is_first).then_some(now), |before| before.since);
            (shard.id, EpochRecord { epoch: shard.epoch, since })
        });
        self.epochs = epochs.collect();
        self.leaders.retain(|id, _| self.epochs.contains_key(id));
        self.followed.retain(|(id, node), _| self.epochs.contains_key(id) && is_known(node));
    }

    /// The newest report of a node, without the shards that it leads.
    pub fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.nodes.get(&node).map(|record| &record.report)
    }

    /// When the node's last report arrived.
    pub fn last_report_at(&self, node: NodeId) -> Option<Duration> {
        self.nodes.get(&node).map(|record| record.last_contact_at)
    }

    /// Time since the node's last report, or the age of the table if there was none.
    pub fn silence(&self, now: Duration, node: NodeId) -> Duration {
        now.saturating_sub(self.last_report_at(node).unwrap_or(self.began_at))
    }

    /// True if the node has reported recently and in the current term. An earlier leader may have allowed it to exit.
    pub fn is_present(&self, now: Duration, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|record| record.is_current)
            && self.silence(now, node) <= REPORT_TIMEOUT
    }

    /// True if the node is unresponsive, and has had the time to report in the current term.
    pub fn is_absent(&self, now: Duration, node: NodeId) -> bool {
        self.silence(now, node).min(now.saturating_sub(self.term_began_at)) > REPORT_TIMEOUT
    }

    /// How long a node has reported without a gap; zero if it is unresponsive now.
    pub fn steady_for(&self, now: Duration, node: NodeId) -> Duration {
        let record = self.nodes.get(&node).filter(|_| self.silence(now, node) <= REPORT_TIMEOUT);
        record.map_or(Duration::ZERO, |record| now.saturating_sub(record.steady_since))
    }

    /// The node that recently reported leading the shard, and how long it has led.
    pub fn leader(&self, now: Duration, shard: ShardId) -> Option<(NodeId, Duration)> {
        let record = self.leaders.get(&shard)?;
        let is_fresh = now.saturating_sub(record.last_contact_at) <= REPORT_TIMEOUT;
        is_fresh.then(|| (record.node, now.saturating_sub(record.since)))
    }

    /// True if a voter recently reported leading the shard or following a leader. Only its followers report a leader
    /// that the metadata still lists as a learner.
    pub fn has_leader(&self, now: Duration, shard: ShardId) -> bool {
        let mut voters = self.followed.range((shard, NodeId(0))..=(shard, NodeId(u64::MAX)));
        self.leader(now, shard).is_some()
            || voters.any(|(_, (_, at))| now.saturating_sub(*at) <= REPORT_TIMEOUT)
    }

    /// The load that the shard's last known leader reported; zeros if there was no report yet.
    pub fn load(&self, shard: ShardId) -> ShardLoad {
        let load = self.leaders.get(&shard).map(|record| record.load.clone());
        load.unwrap_or_else(|| ShardLoad { shard, ..ShardLoad::default() })
    }

    /// For each node, the number of shards that it recently reported leading, and their writes per second.
    pub fn led(&self, now: Duration) -> BTreeMap<NodeId, (u32, u64)> {
        let mut nodes: BTreeMap<NodeId, (u32, u64)> = BTreeMap::new();
        for (shard, record) in &self.leaders {
            if self.leader(now, *shard).is_some() {
                let (count, writes) = nodes.entry(record.node).or_default();
                *count += 1;
                *writes += record.load.writes_per_second;
            }
        }
        nodes
    }

    /// Restarts a shard's cooldown because vaults are moving in or out, which invalidates earlier measurements.
    pub fn restart_cooldown(&mut self, now: Duration, shard: ShardId) {
        if let Some(record) = self.epochs.get_mut(&shard) {
            record.since = Some(now);
        }
    }

    /// How long the shard has had this epoch and its vaults. `Duration::MAX` if it has not changed in the current term,
    /// so that a leader election never restarts a cooldown.
    pub fn unchanged_for(&self, now: Duration, shard: ShardId, epoch: u64) -> Duration {
        let record = self.epochs.get(&shard).filter(|record| record.epoch == epoch);
        record.map_or(Duration::ZERO, |record| {
            record.since.map_or(Duration::MAX, |since| now.saturating_sub(since))
        })
    }

    /// How long a replica has been stuck, if it is.
    pub fn stuck(&self, node: NodeId, replica_id: ReplicaId) -> Option<Duration> {
        let mut stuck = self.nodes.get(&node)?.report.stuck.iter();
        stuck.find(|one| one.replica_id == replica_id).map(|one| one.duration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn leads(table: &mut ReportTable, seconds: u64, node: u64, term: u64) {
        let led = vec![ShardLoad { shard: SHARD, term, ..ShardLoad::default() }];
        let report = NodeReport { node: NodeId(node), led, ..NodeReport::default() };
        table.receive(Duration::from_secs(seconds), report);
    }

    fn follows(table: &mut ReportTable, seconds: u64, node: u64, leader: u64) {
        let followed = vec![(SHARD, NodeId(leader))];
        let report = NodeReport { node: NodeId(node), followed, ..NodeReport::default() };
        table.receive(Duration::from_secs(seconds), report);
    }

    fn leader(table: &ReportTable, seconds: u64) -> Option<u64> {
        table.leader(Duration::from_secs(seconds), SHARD).map(|(node, _)| node.0)
    }

    #[test]
    fn leader_claim_with_max_term_does_not_hide_real_leader() {
        let mut table = ReportTable::new(Duration::ZERO);
        // Node 3 lies, and is the first to report.
        leads(&mut table, 0, 3, u64::MAX);
        follows(&mut table, 1, 2, 1);
        leads(&mut table, 2, 1, 7);
        assert_eq!(leader(&table, 2), Some(1));
        leads(&mut table, 3, 3, u64::MAX);
        follows(&mut table, 3, 3, 3);
        assert_eq!(leader(&table, 3), Some(1), "nobody else follows it");
        // Leadership actually changes.
        follows(&mut table, 5, 1, 2);
        leads(&mut table, 6, 2, 8);
        assert_eq!(leader(&table, 6), Some(2));
    }

    #[test]
    fn shard_has_leader_while_a_voter_follows_one() {
        let mut table = ReportTable::new(Duration::ZERO);
        follows(&mut table, 0, 2, 4);
        assert!(table.has_leader(REPORT_TIMEOUT, SHARD));
        assert!(!table.has_leader(REPORT_TIMEOUT + REPORT_INTERVAL, SHARD));
    }

    #[test]
    fn leader_claim_expires_unless_repeated() {
        let mut table = ReportTable::new(Duration::ZERO);
        leads(&mut table, 0, 3, u64::MAX);
        leads(&mut table, 15, 1, 7);
        assert_eq!(leader(&table, 15), Some(3), "nothing tells them apart");
        leads(&mut table, 16, 1, 7);
        assert_eq!(leader(&table, 16), Some(1));
    }
}
