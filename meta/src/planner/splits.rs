//! Load-based splitting: picks a hot shard to split, so that another node can lead part of its writes.
//!
//! A split moves vaults to a new shard on the same nodes. A shard is not split if one vault dominates its writes, or if
//! no other node could take load from its leader, because it would then be split over and over.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ledger_types::{NodeId, ShardId, VaultRef};

use super::balance::WRITES_TOLERANCE_PART;
use super::layout::{LOAD_COOLDOWN, Layout, ShardLayout};
use super::{ClusterView, PlannerSettings, ShardLoad};
use ledger_router::placement::Voter;

/// Minimum writes per second of a hot shard, unless the split threshold is lower.
const HOT_WRITES: u64 = 200;
/// A vault dominates its shard if all other vaults together have less than the shard's writes divided by this.
const DIVISIBLE_PART: u64 = 4;
/// Splitting stops above this many shards per active node. Each shard costs a Raft log and heartbeats.
const SHARDS_PER_NODE_MAX: usize = 16;

impl PlannerSettings {
    /// True if a shard has a high write rate that is more than half of the writes on its leader's node.
    pub fn is_hot(&self, writes_per_second: u64, writes_of_node: u64) -> bool {
        let least = self.split_writes.map_or(HOT_WRITES, |writes| writes.min(HOT_WRITES));
        writes_per_second >= least && writes_per_second > writes_of_node / 2
    }
}

impl ShardLoad {
    /// The vault that receives so many of the writes that a split would leave one shard about as busy as this one.
    pub fn dominant_vault(&self) -> Option<VaultRef> {
        let (vault, writes) = self.busiest_vaults.first()?;
        let others = self.writes_per_second.saturating_sub(*writes);
        (others.saturating_mul(DIVISIBLE_PART) < self.writes_per_second).then_some(*vault)
    }

    /// Approximate writes per second that a split would move; 0 without per-vault statistics.
    fn divisible_writes(&self) -> u64 {
        let all = self.writes_per_second;
        self.busiest_vaults.first().map_or(0, |(_, most)| (all / 2).min(all.saturating_sub(*most)))
    }
}

/// Picks the busiest shard that a split would help, given the preferred leaders. Shards are split one at a time,
/// because the next choice depends on where the resulting leaders end up.
pub(super) fn find_split(
    view: &ClusterView<'_>,
    layout: &Layout,
    leaders: &BTreeMap<ShardId, Voter>,
) -> Option<ShardLoad> {
    let least = view.settings.split_writes?;
    if layout.shards.len() > SHARDS_PER_NODE_MAX * layout.active {
        return None;
    }
    let search = SplitSearch::new(view, layout, leaders);
    let hot = layout
        .shards
        .iter()
        .filter(|shard| shard.writes >= least && search.is_worth_splitting(shard));
    let hottest = hot.max_by_key(|shard| (shard.writes, Reverse(shard.id)))?;
    Some(view.reports.load(hottest.id))
}

struct SplitSearch<'a> {
    view: &'a ClusterView<'a>,
    layout: &'a Layout,
    leaders: &'a BTreeMap<ShardId, Voter>,
    /// Writes per second of the shards that each node is preferred to lead.
    led: BTreeMap<NodeId, u64>,
}

impl<'a> SplitSearch<'a> {
    fn new(
        view: &'a ClusterView<'a>,
        layout: &'a Layout,
        leaders: &'a BTreeMap<ShardId, Voter>,
    ) -> SplitSearch<'a> {
        let mut led: BTreeMap<NodeId, u64> = BTreeMap::new();
        for shard in &layout.shards {
            if let Some(leader) = leaders.get(&shard.id) {
                *led.entry(leader.node).or_default() += shard.writes;
            }
        }
        SplitSearch { view, layout, leaders, led }
    }

    fn led_by(&self, node: NodeId) -> u64 {
        self.led.get(&node).copied().unwrap_or(0)
    }

    /// True if the shard is hot, and leading part of it elsewhere would clearly reduce the load of the busiest node.
    fn is_worth_splitting(&self, shard: &ShardLayout) -> bool {
        let leader = shard.leader.map(|leader| self.layout.nodes[leader].id);
        let stays = self.leaders.get(&shard.id).map(|voter| voter.node) == leader;
        let Some(leader) = leader.filter(|_| stays && is_quiet(shard)) else { return false };
        let before = self.led_by(leader);
        if !self.view.settings.is_hot(shard.writes, before) {
            return false;
        }
        let load = self.view.reports.load(shard.id);
        let others = shard.voters.iter().map(|voter| &self.layout.nodes[voter.node]);
        let others = others.filter(|node| node.is_eligible && node.id != leader);
        let lightest = others.map(|node| self.led_by(node.id)).min();
        let moved = load.divisible_writes();
        let after = lightest.map(|lightest| (before - moved).max(lightest + moved));
        let tolerated = before - before / WRITES_TOLERANCE_PART;
        moved > 0 && load.dominant_vault().is_none() && after.is_some_and(|after| after < tolerated)
    }
}

/// True if the shard has not changed recently, so that its measured writes are accurate, and all its voters are alive
/// to confirm a vault move.
fn is_quiet(shard: &ShardLayout) -> bool {
    shard.id != ShardId::SYSTEM
        && !shard.is_changing
        && !shard.is_pinned
        && shard.unchanged_for >= LOAD_COOLDOWN
        && shard.is_leader_cooled_down
        && shard.voters.iter().all(|voter| voter.is_alive)
}
