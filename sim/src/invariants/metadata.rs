//! Invariants of the control plane: what `_system` records has really happened in the shards.

use std::time::Duration;

use ledger_meta::commands::{BeginVaultMove, SystemCommand};
use ledger_meta::controllers::Subject;
use ledger_proof::system_entity::{NodeState, ShardEntity, VaultEntity, VaultState};
use ledger_types::NodeId;

use crate::boot;
use crate::control::{Job, Origin};
use crate::metadata::Metadata;
use crate::world::World;

/// Upper bound for the time from a plan to the proposal of its last command, on the planner's accelerated clock.
const PROPOSAL_DELAY_MAX: Duration = Duration::from_secs(300);

impl World {
    /// Checks and counts the differences between the newest version of the metadata and the one before it.
    pub(crate) fn check_transitions(&mut self, before: &Metadata) {
        let after = self.metadata.clone();
        self.report(|| format!("metadata {}: {}", after.height, after.describe_changes()));
        for shard in &after.shards {
            if let Some(old) = before.shard(shard.id).filter(|old| old.epoch != shard.epoch) {
                self.shard_changed(old, shard);
            }
        }
        for (vault, entity) in &after.vaults {
            if before.vaults.get(vault) != Some(entity) {
                self.vault_changed(before.vaults.get(vault), entity);
            }
        }
        self.tombstoned.extend(after.tombstones.iter().map(|stone| stone.replica_id));
        let fewer = |before: usize, after: usize| before.saturating_sub(after) as u64;
        let counts = &mut self.counts;
        counts.vault_moves += fewer(before.vault_moves.len(), after.vault_moves.len());
        counts.relocations += fewer(before.relocations.len(), after.relocations.len());
        counts.shards_recovered += fewer(before.recoveries.len(), after.recoveries.len());
        let is_removed =
            |id: &&_| after.node(**id).is_some_and(|one| one.state == NodeState::Removed);
        counts.decommissioned += before.decommissioning.iter().filter(is_removed).count() as u64;
        counts.factor_changes +=
            u64::from(before.height > 0 && before.replication_factor != after.replication_factor);
    }

    fn shard_changed(&mut self, before: &ShardEntity, after: &ShardEntity) {
        if after.is_changing() {
            self.counts.given_up += u64::from(before.is_changing());
            return self.adjust_faults_to(after);
        }
        if let [keeper] = after.replicas[..]
            && self.operator.disaster.is_some()
        {
            return self.report(|| format!("shard {} is left with {keeper:?}", after.id));
        }
        // The tombstones of this change let nodes delete the old voters.
        let voters: Vec<u64> = after.replicas.iter().map(|one| one.replica_id.0).collect();
        let conf = self.checker.conf(after.id);
        if conf.is_none_or(|conf| conf.voters != voters || !conf.voters_outgoing.is_empty()) {
            let detail =
                format!("shard {} is recorded with {voters:?}, but has {conf:?}", after.id);
            self.fail("recorded members are committed", detail);
        }
        self.counts.changes_done += 1;
        let (added, removed) = (before.incoming().count(), before.leaving().count());
        self.counts.resized += u64::from(added != 1 || removed != 1);
        for node in before.leaving().map(|one| one.node) {
            let is_draining =
                self.metadata.node(node).is_some_and(|it| it.state == NodeState::Draining);
            let count = match self.place_of(node) {
                None => &mut self.counts.lost_replaced,
                Some(_) if is_draining => &mut self.counts.drained,
                Some(place) if self.nodes[place].is_absent => &mut self.counts.absent_replaced,
                Some(_) => &mut self.counts.moved_alive,
            };
            *count += 1;
        }
    }

    fn vault_changed(&mut self, before: Option<&VaultEntity>, after: &VaultEntity) {
        let vault = after.vault;
        self.vault_moves.record_owner(vault, (after.shard, after.owner_epoch));
        if before.is_some_and(|before| before.state == after.state) {
            return;
        }
        match after.state {
            VaultState::Active if !self.checker.was_created(vault) => {
                self.fail("active vaults exist", format!("vault {vault} has no first block"));
            }
            VaultState::Active => self.counts.vaults_created += 1,
            VaultState::Deleted => {
                self.checker.record_deletion(vault);
                self.counts.vaults_deleted += 1;
            }
            VaultState::Creating | VaultState::Deleting => {}
        }
    }

    /// Checks and counts a controller's proposal.
    pub(crate) fn check_proposal(&mut self, origin: Origin, command: &SystemCommand) {
        self.counts.planned += u64::from(origin.job == Job::Reconcile(Subject::Placement));
        match command {
            SystemCommand::RetireNode(retire) => self.check_retirement(origin.place, retire.node),
            SystemCommand::BeginVaultMove(begin)
                if origin.job == Job::Reconcile(Subject::Split) =>
            {
                self.counts.splits += 1;
                self.check_split(begin);
            }
            _ => {}
        }
    }

    /// A split leaves a vault on its source, unless operators move vaults at the same time.
    fn check_split(&mut self, begin: &BeginVaultMove) {
        let mut vaults = self.metadata.vaults.values().filter(|one| one.shard == begin.source);
        if self.swarm.move_requests == 0 && vaults.all(|one| begin.vaults.contains(&one.vault)) {
            self.fail("splits divide vaults", format!("{begin:?} leaves nothing"));
        }
    }

    /// A node that keeps reporting to the planner in slot `place` is removed only after it has deleted its replicas.
    /// Afterwards it could not learn that they are obsolete.
    fn check_retirement(&mut self, place: usize, node: NodeId) {
        let placement = &self.nodes[place].process.as_ref().expect("it plans").placement;
        let Some(there) = self.place_of(node) else { return };
        let shards = boot::shards(&self.nodes[there].disk);
        if placement.reported_for(node) >= PROPOSAL_DELAY_MAX && !shards.is_empty() {
            let detail = format!("node {there} is removed while it stores shards {shards:?}");
            self.fail("decommissioned nodes are empty", detail);
        }
    }
}
