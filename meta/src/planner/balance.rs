//! Replica rebalancing: across zones, then by stored bytes, then by write load.
//!
//! Each move strictly improves the zone spread or the load balance, and never undoes an earlier stage. No placement can
//! therefore recur, and rebalancing terminates. Differences within a tolerance cause no move.

use std::collections::BinaryHeap;
use std::time::Duration;

use ledger_proof::system_entity::NodeState;
use ledger_types::ShardId;

use super::PlanReason;
use super::draft::Draft;
use super::health::NodeHealth;
use super::layout::{LOAD_COOLDOWN, MOVE_COOLDOWN, Measure, ShardLayout, VoterLayout};
use super::receivers::{Opening, Receivers, Shortage, Urgency};

/// Byte imbalance is tolerated up to the heavier node's load divided by this, or up to its average shard size.
const BYTES_TOLERANCE_PART: u64 = 20;
/// Write imbalance is tolerated up to the heavier node's load divided by this.
pub(super) const WRITES_TOLERANCE_PART: u64 = 5;
/// Write imbalance that is always tolerated, in writes per second.
pub(super) const WRITES_TOLERANCE: u64 = 200;
/// Number of least loaded nodes per zone that are tried as the target of a move. Covers all nodes in typical clusters.
const RECEIVERS_TRIED: usize = 8;

impl Measure {
    /// The largest difference between a node with `load` and a lighter one that is not worth a move.
    fn tolerance(self, load: u64) -> u64 {
        match self {
            Measure::Bytes => load / BYTES_TOLERANCE_PART,
            Measure::Writes => (load / WRITES_TOLERANCE_PART).max(WRITES_TOLERANCE),
        }
    }

    fn cooldown(self) -> Duration {
        match self {
            Measure::Bytes => MOVE_COOLDOWN,
            Measure::Writes => LOAD_COOLDOWN,
        }
    }

    fn reason(self) -> PlanReason {
        match self {
            Measure::Bytes => PlanReason::Bytes,
            Measure::Writes => PlanReason::Writes,
        }
    }
}

impl Draft<'_> {
    /// True if the shard may be rebalanced: it is not changing or pinned, its cooldown has passed, and all voters are
    /// alive.
    fn may_rebalance(&self, shard: usize, cooldown: Duration) -> bool {
        let shard = &self.layout.shards[shard];
        !shard.is_changing
            && !shard.is_pinned
            && shard.unchanged_for >= cooldown
            && shard.voters.iter().all(|voter| voter.is_alive)
    }

    /// Number of the shard's other voters in the zone of `node`, not counting `source`.
    fn zone_peers(&self, shard: usize, node: usize, source: usize) -> usize {
        self.layout.zone_peers(shard, self.layout.nodes[node].zone, &[source])
    }

    /// Moves voters that share a zone to zones with fewer voters of their shard.
    pub(super) fn spread_over_zones(&mut self) {
        for shard in 0..self.layout.shards.len() {
            let rank = |voter: &VoterLayout| {
                let peers = self.zone_peers(shard, voter.node, voter.node);
                (peers, self.layout.load(voter.node, Measure::Bytes), voter.node)
            };
            let ShardLayout { voters, is_pinned, .. } = &self.layout.shards[shard];
            let Some((peers, _, source)) = voters.iter().map(rank).max() else { continue };
            if peers == 0 || *is_pinned || !voters.iter().all(|voter| voter.is_alive) {
                continue;
            }
            let urgency = Urgency::Patient;
            let opening = Opening { shard, leaving: &[source], chosen: &[], urgency };
            match self.receivers.find(self.layout, opening) {
                Err(Shortage::Missing) => {}
                Ok(target) if self.zone_peers(shard, target, source) >= peers => {}
                Ok(target) if self.may_rebalance(shard, MOVE_COOLDOWN) => {
                    self.change(shard, &[target], &[source], PlanReason::Zone);
                }
                // The move will happen later and change node loads, so later stages must wait.
                Ok(_) | Err(Shortage::Busy) => self.is_waiting = true,
            }
        }
    }

    /// Moves replicas from loaded nodes to lighter ones.
    pub(super) fn balance(&mut self, measure: Measure) {
        if measure == Measure::Writes {
            self.receivers = Receivers::new(self.layout, measure);
        }
        let nodes = self.layout.nodes.iter().enumerate();
        let steady = nodes.filter(|(_, node)| node.health == NodeHealth::Steady);
        let mut sources: BinaryHeap<(u64, usize)> =
            steady.map(|(index, _)| (self.layout.load(index, measure), index)).collect();
        // Targets only gain load, so a source without a possible move need not be tried again.
        while let Some((_, source)) = sources.pop() {
            let Some((shard, target)) = self.find_move(measure, source) else { continue };
            let before = self.layout.load(source, measure);
            if !self.change(shard, &[target], &[source], measure.reason()) {
                continue;
            }
            let after = self.layout.load(target, measure);
            assert!(
                after < before,
                "each move must lower the sum of squared loads, so that balancing terminates"
            );
            sources.push((self.layout.load(source, measure), source));
        }
    }

    /// Finds the replica on `source` whose move to the least loaded possible target improves the balance most.
    fn find_move(&self, measure: Measure, source: usize) -> Option<(usize, usize)> {
        let load = self.layout.load(source, measure);
        // Tolerate a gap of one average shard, or shards of very different sizes would be moved to close tiny gaps.
        let usual_shard = match measure {
            Measure::Bytes => load / (self.layout.nodes[source].shards.len() as u64).max(1),
            Measure::Writes => 0,
        };
        let tolerance = measure.tolerance(load).max(usual_shard);
        for (target_load, target) in self.receivers.lightest(RECEIVERS_TRIED) {
            let gap = load.saturating_sub(target_load);
            if gap <= tolerance {
                return None;
            }
            // A larger shard would reverse more than half of the gap: a copy with little gain that might soon move
            // back.
            let most = gap - gap / 4;
            let shards = self.layout.nodes[source].shards.iter().copied();
            let movable = shards.filter(|shard| {
                let weight = self.layout.weight(*shard, measure);
                0 < weight && weight <= most && self.may_move(measure, *shard, source, target)
            });
            let others = (measure == Measure::Writes).then(|| self.other_bytes(source, target));
            let movable = movable.filter(|shard| {
                others.is_none_or(|(least, most)| {
                    self.keeps_bytes_even(*shard, source, target, least, most)
                })
            });
            // Moving a shard whose load is half the gap balances the two nodes best.
            let rank =
                |shard: &usize| ((self.layout.weight(*shard, measure) * 2).abs_diff(gap), *shard);
            if let Some(shard) = movable.min_by_key(rank) {
                return Some((shard, target));
            }
        }
        None
    }

    fn may_move(&self, measure: Measure, shard: usize, source: usize, target: usize) -> bool {
        // `_system` is placed by node ID, not by load.
        self.layout.shards[shard].id != ShardId::SYSTEM
            && self.layout.fits(target, shard)
            && self.zone_peers(shard, target, source) <= self.zone_peers(shard, source, source)
            && self.may_rebalance(shard, measure.cooldown())
    }

    /// The minimum and maximum bytes of all other active nodes, including temporarily unresponsive ones.
    fn other_bytes(&self, source: usize, target: usize) -> (u64, u64) {
        let nodes = self.layout.nodes.iter().enumerate();
        let others = nodes.filter(|(index, node)| {
            node.state == NodeState::Active && ![source, target].contains(index)
        });
        let loads = others.map(|(index, _)| self.layout.load(index, Measure::Bytes));
        loads.fold((u64::MAX, 0), |(least, most), load| (least.min(load), most.max(load)))
    }

    /// True if the move keeps both nodes within the byte tolerance, so that it triggers no rebalancing by bytes.
    fn keeps_bytes_even(
        &self,
        shard: usize,
        source: usize,
        target: usize,
        least: u64,
        most: u64,
    ) -> bool {
        let weight = self.layout.weight(shard, Measure::Bytes);
        let source = self.layout.load(source, Measure::Bytes) - weight;
        let target = self.layout.load(target, Measure::Bytes) + weight;
        let (least, most) = (least.min(source).min(target), most.max(source).max(target));
        most - least <= Measure::Bytes.tolerance(most)
    }
}
