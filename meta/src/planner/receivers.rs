//! Selection of target nodes for new replicas.
//!
//! Zones with the fewest voters of the shard are preferred, then the least loaded node. A node is skipped if it already
//! has a replica of the shard, lacks disk space, or is at its limit of incoming replicas.

use std::collections::BTreeSet;

use ledger_types::ShardId;

use super::layout::{INCOMING_PER_NODE_MAX, Layout, Measure, NO_ZONE};

/// Why no target node was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Shortage {
    /// A suitable node is at its limit of incoming replicas; retry later.
    Busy,
    /// No node is suitable.
    Missing,
}

/// Whether a shard can wait for a node in the best zone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Urgency {
    /// A replica is missing, so any zone is acceptable.
    Immediate,
    /// No replica is missing. Using the second-best zone now would cause a second move later.
    Patient,
}

/// A new replica that needs a target node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opening<'a> {
    /// Index of the shard in the layout.
    pub(super) shard: usize,
    /// Nodes whose replicas of the shard are being removed.
    pub(super) leaving: &'a [usize],
    /// Nodes that were already chosen for other new replicas of the shard.
    pub(super) chosen: &'a [usize],
    /// Whether the shard can wait for the best zone.
    pub(super) urgency: Urgency,
}

/// The eligible nodes of each zone, by load.
#[derive(Debug)]
pub(super) struct Receivers {
    measure: Measure,
    free: Vec<BTreeSet<(u64, usize)>>,
    /// Nodes at their limit of incoming replicas.
    busy: Vec<BTreeSet<(u64, usize)>>,
    /// The load under which each node is indexed.
    listed: Vec<Option<u64>>,
}

impl Receivers {
    pub(super) fn new(layout: &Layout, measure: Measure) -> Receivers {
        let (free, busy) =
            (vec![BTreeSet::new(); layout.zones], vec![BTreeSet::new(); layout.zones]);
        let listed = vec![None; layout.nodes.len()];
        let mut receivers = Receivers { measure, free, busy, listed };
        for node in 0..layout.nodes.len() {
            receivers.refresh(layout, node);
        }
        receivers
    }

    /// Updates a node's entry. Must be called whenever a change adds or removes a replica on the node.
    pub(super) fn refresh(&mut self, layout: &Layout, node: usize) {
        let node_layout = &layout.nodes[node];
        let (free, busy) = (&mut self.free[node_layout.zone], &mut self.busy[node_layout.zone]);
        if let Some(load) = self.listed[node].take() {
            free.remove(&(load, node));
            busy.remove(&(load, node));
        }
        if node_layout.is_eligible {
            let load = layout.load(node, self.measure);
            let is_busy = node_layout.incoming >= INCOMING_PER_NODE_MAX;
            let list = if is_busy { busy } else { free };
            list.insert((load, node));
            self.listed[node] = Some(load);
        }
    }

    /// Up to `per_zone` of the least loaded nodes of each zone, in ascending order of load. Excludes nodes with more
    /// load than a busy one, because a replica placed there would later move again.
    pub(super) fn lightest(&self, per_zone: usize) -> Vec<(u64, usize)> {
        let busy = self.busy.iter().filter_map(BTreeSet::first).min();
        let busy = busy.map_or(u64::MAX, |(load, _)| *load);
        let zones = self.free.iter().flat_map(|zone| zone.iter().take(per_zone));
        let mut lightest: Vec<(u64, usize)> =
            zones.copied().filter(|(load, _)| *load <= busy).collect();
        lightest.sort_unstable();
        lightest
    }

    /// Picks the best target node for a replica.
    pub(super) fn find(&self, layout: &Layout, opening: Opening<'_>) -> Result<usize, Shortage> {
        let Opening { shard, leaving, chosen, urgency } = opening;
        // Fast path: in a large cluster, thousands of shards may be waiting, and must not each scan all nodes.
        if self.free.iter().all(BTreeSet::is_empty) {
            let has_busy = self.busy.iter().any(|nodes| !nodes.is_empty());
            return Err(if has_busy { Shortage::Busy } else { Shortage::Missing });
        }
        let zone_peers = |zone: usize| {
            let coming = chosen.iter().filter(|node| layout.nodes[**node].zone == zone);
            let coming = if zone == NO_ZONE { 0 } else { coming.count() };
            layout.zone_peers(shard, zone, leaving) + coming
        };
        let fits = |node: usize| !chosen.contains(&node) && layout.fits(node, shard);
        let is_system = layout.shards[shard].id == ShardId::SYSTEM;
        let targets = self.free.iter().enumerate().filter_map(|(zone, nodes)| {
            let mut nodes = nodes.iter().copied().filter(|(_, node)| fits(*node));
            // Prefer low node IDs for `_system`, because a scale-down removes the pods with the highest ordinals first.
            let (load, node) = match is_system {
                true => nodes.map(|(_, node)| (0, node)).min(),
                false => nodes.next(),
            }?;
            Some((zone_peers(zone), load, node))
        });
        let best = targets.min();
        let is_worth_waiting = |zone: usize| match (best, urgency) {
            (None, _) => true,
            (Some(_), Urgency::Immediate) => false,
            (Some((peers, _, _)), Urgency::Patient) => zone_peers(zone) < peers,
        };
        let mut busy = self.busy.iter().enumerate();
        if busy.any(|(zone, nodes)| {
            is_worth_waiting(zone) && nodes.iter().any(|(_, node)| fits(*node))
        }) {
            return Err(Shortage::Busy);
        }
        best.map(|(_, _, node)| node).ok_or(Shortage::Missing)
    }
}
