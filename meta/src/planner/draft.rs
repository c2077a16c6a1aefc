//! A plan under construction, shared by all planner stages.
//!
//! Each change is applied to the layout immediately, so later decisions see its effect. A plan changes a shard at most
//! once.

use super::layout::{Layout, Measure};
use super::receivers::{Opening, Receivers, Shortage, Urgency};
use super::{BLOCKERS_MAX, PlanBlocker, PlanReason, ReplicaChange};

/// The changes planned so far, and the resulting layout.
#[derive(Debug)]
pub(super) struct Draft<'a> {
    pub(super) layout: &'a mut Layout,
    pub(super) receivers: Receivers,
    pub(super) changes: Vec<ReplicaChange>,
    pub(super) blockers: Vec<PlanBlocker>,
    /// True if a needed change waits for a busy target node or for a shard's cooldown.
    pub(super) is_waiting: bool,
}

impl Draft<'_> {
    pub(super) fn new(layout: &mut Layout) -> Draft<'_> {
        Draft {
            receivers: Receivers::new(layout, Measure::Bytes),
            changes: Vec::new(),
            blockers: layout.blockers.iter().take(BLOCKERS_MAX).cloned().collect(),
            is_waiting: false,
            layout,
        }
    }

    /// True if no change is planned or waiting.
    pub(super) fn is_idle(&self) -> bool {
        self.changes.is_empty() && !self.is_waiting
    }

    /// Adds a change to the plan, or records what blocks it. Returns true if it was added.
    pub(super) fn change(
        &mut self,
        shard: usize,
        add: &[usize],
        remove: &[usize],
        reason: PlanReason,
    ) -> bool {
        if let Some(rejection) = self.layout.find_rejection(shard, add, remove) {
            self.note(rejection);
            return false;
        }
        self.changes.push(self.layout.change(shard, add, remove, reason));
        for node in add.iter().chain(remove) {
            self.receivers.refresh(self.layout, *node);
        }
        true
    }

    /// Picks up to `count` nodes for new replicas, taking into account the voters that are not `leaving`.
    pub(super) fn find_target_nodes(
        &mut self,
        shard: usize,
        leaving: &[usize],
        count: usize,
        urgency: Urgency,
    ) -> Vec<usize> {
        let mut chosen = Vec::new();
        while chosen.len() < count {
            let opening = Opening { shard, leaving, chosen: &chosen, urgency };
            match self.receivers.find(self.layout, opening) {
                Ok(node) => chosen.push(node),
                Err(Shortage::Busy) => {
                    self.is_waiting = true;
                    break;
                }
                Err(Shortage::Missing) => {
                    self.note(self.layout.no_eligible_node(shard));
                    break;
                }
            }
        }
        chosen
    }

    /// Replaces the replicas on `leaving`, as far as target nodes are available.
    pub(super) fn replace(&mut self, shard: usize, leaving: &[usize], reason: PlanReason) {
        let urgency =
            if reason == PlanReason::Drain { Urgency::Patient } else { Urgency::Immediate };
        let targets = self.find_target_nodes(shard, leaving, leaving.len(), urgency);
        if !targets.is_empty() {
            self.change(shard, &targets, &leaving[..targets.len()], reason);
        }
    }

    /// Records why a needed change is blocked.
    pub(super) fn note(&mut self, rejection: PlanBlocker) {
        if self.blockers.len() < BLOCKERS_MAX && !self.blockers.contains(&rejection) {
            self.blockers.push(rejection);
        }
    }
}
