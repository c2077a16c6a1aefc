//! Commands that create and remove data shards, and the initial placement of a new shard's replicas.
//!
//! These commands never change the membership of an existing shard.

use std::collections::{BTreeMap, BTreeSet};

use ledger_proof::system_entity::{
    NodeEntity, NodeState, REPLICAS_MAX, ShardEntity, ShardReplica, node_key, recovery_key,
    shard_key,
};
use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::draft::{Draft, VaultSearch};
use crate::entity::{
    ClosingEntity, REPLICA_ID_SEQUENCE, REPLICATION_FACTOR_KEY, SHARD_SEQUENCE, SettingEntity,
    ShardVaultsEntity, closing_key, shard_vaults_key,
};
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range};
use crate::replicas::bury;
use crate::result::{PlanError, SystemFault, SystemRejection, SystemResult, reject_if};

/// Maximum number of shards that one command creates. The result has the current count, so the caller can repeat it.
pub const SHARDS_PER_COMMAND_MAX: u64 = 1024;

/// Creates data shards until the cluster has the requested number. Running it again changes nothing.
///
/// Fields: `count u32 ‖ replication factor u8`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreateShards {
    /// The requested total number of data shards.
    pub count: u32,
    /// Replicas of each new shard; capped by the number of active nodes.
    pub replication_factor: u8,
}

impl MetadataCommand for CreateShards {
    const ADDS_DATA: bool = true;

    fn check(&self) -> Result<(), InvalidCommand> {
        check_replication_factor(self.replication_factor)
    }

    ledger_proof::fields!(count, replication_factor);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let shards: Vec<ShardEntity> = draft.list("shard/")?;
        let data_shards = shards.iter().filter(|shard| shard.id != ShardId::SYSTEM);
        let existing = data_shards.clone().count() as u64;
        let missing = u64::from(self.count).saturating_sub(existing).min(SHARDS_PER_COMMAND_MAX);
        let mut placement = Placement::new(draft.nodes()?, data_shards);
        reject_if(missing > 0 && placement.nodes.is_empty(), SystemRejection::NoNode)?;
        let mut created = Vec::new();
        for _ in 0..missing {
            let nodes = placement.choose(usize::from(self.replication_factor));
            let id = create_shard(&nodes, draft)?;
            draft.add_shard_load(id);
            created.push(id);
        }
        Ok(SystemResult::ShardsReady { data_shards: existing.saturating_add(missing), created })
    }
}

/// Checks a replication factor: at least one, at most what a shard entity can hold.
pub(crate) fn check_replication_factor(factor: u8) -> Result<(), InvalidCommand> {
    check_range("replication_factor", factor.into(), 1..=REPLICAS_MAX as u64)
}

/// Active nodes and the number of data-shard replicas on each.
struct Placement {
    nodes: Vec<NodeEntity>,
    replicas: BTreeMap<NodeId, u64>,
}

#[expect(
    clippy::arithmetic_side_effects,
    clippy::expect_used,
    reason = "counts and chooses among entities in memory"
)]
impl Placement {
    fn new<'s>(
        mut nodes: Vec<NodeEntity>,
        data_shards: impl Iterator<Item = &'s ShardEntity>,
    ) -> Placement {
        nodes.retain(|node| node.state == NodeState::Active);
        nodes.sort_unstable_by_key(|node| node.id);
        let mut replicas = BTreeMap::new();
        for replica in data_shards.flat_map(|shard| &shard.replicas) {
            *replicas.entry(replica.node).or_insert(0) += 1;
        }
        Placement { nodes, replicas }
    }

    /// Picks up to `count` nodes for one shard, in ascending order. Prefers zones that the shard does not use yet, then
    /// nodes with the fewest replicas, then low node IDs.
    fn choose(&mut self, count: usize) -> Vec<NodeId> {
        let mut chosen: BTreeSet<NodeId> = BTreeSet::new();
        let mut zones: BTreeSet<&str> = BTreeSet::new();
        for _ in 0..count.min(self.nodes.len()) {
            let open = self.nodes.iter().filter(|node| !chosen.contains(&node.id));
            let best = open.min_by_key(|node| {
                let shares_zone = !node.zone.is_empty() && zones.contains(node.zone.as_str());
                (shares_zone, self.replicas.get(&node.id).copied().unwrap_or(0), node.id)
            });
            let best = best.expect("fewer nodes are chosen than there are");
            chosen.insert(best.id);
            zones.insert(&best.zone);
        }
        for node in &chosen {
            *self.replicas.entry(*node).or_insert(0) += 1;
        }
        chosen.into_iter().collect()
    }
}

/// Creates a shard on the same nodes as another, so that vaults can be transferred without copying. An existing empty
/// sibling is reused, which makes retries idempotent.
///
/// Fields: `shard u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreateSibling {
    /// Existing shard on whose nodes the new shard is created.
    pub shard: ShardId,
}

impl MetadataCommand for CreateSibling {
    const ADDS_DATA: bool = true;

    ledger_proof::fields!(shard);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let entity = settled_shard(self.shard, draft)?;
        if let Some(shard) = empty_sibling(&entity, draft)? {
            return Ok(SystemResult::SiblingReady { shard, created: false });
        }
        let shard = create_beside(&entity, draft)?;
        draft.add_shard_load(shard);
        Ok(SystemResult::SiblingReady { shard, created: true })
    }
}

/// Returns a data shard, or rejects the command if its membership is changing.
pub(crate) fn settled_shard(shard: ShardId, draft: &Draft<'_>) -> Result<ShardEntity, PlanError> {
    let entity = draft.get::<ShardEntity>(&shard_key(shard))?;
    let entity = entity.filter(|_| shard != ShardId::SYSTEM);
    let entity = entity.ok_or(SystemRejection::UnknownShard { shard })?;
    reject_if(entity.is_changing(), SystemRejection::ShardChanging { shard })?;
    Ok(entity)
}

/// The nodes with a replica of the shard, ascending.
pub(crate) fn nodes_of(shard: &ShardEntity) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = shard.replicas.iter().map(|replica| replica.node).collect();
    nodes.sort_unstable();
    nodes
}

/// Creates a shard on the same nodes as another. It is not yet eligible for new vaults.
pub(crate) fn create_beside(
    shard: &ShardEntity,
    draft: &mut Draft<'_>,
) -> Result<ShardId, PlanError> {
    let nodes = nodes_of(shard);
    for &node in &nodes {
        let is_removed = draft.expect::<NodeEntity>(&node_key(node))?.state == NodeState::Removed;
        reject_if(is_removed, SystemRejection::NodeNotActive { node })?;
    }
    create_shard(&nodes, draft)
}

/// Creates a shard with a replica on each of these nodes.
fn create_shard(nodes: &[NodeId], draft: &mut Draft<'_>) -> Result<ShardId, PlanError> {
    let id = ShardId(draft.draw(SHARD_SEQUENCE)?);
    reject_if(id.0 > u64::from(u32::MAX), SystemRejection::IdsExhausted)?;
    let mut replicas = Vec::with_capacity(nodes.len());
    for &node in nodes {
        replicas
            .push(ShardReplica::bootstrapping(node, ReplicaId(draft.draw(REPLICA_ID_SEQUENCE)?)));
    }
    draft.put(shard_key(id), &ShardEntity { id, epoch: 1, replicas });
    Ok(id)
}

/// Finds another shard on the same nodes that has no vaults.
fn empty_sibling(shard: &ShardEntity, draft: &Draft<'_>) -> Result<Option<ShardId>, SystemFault> {
    let nodes = nodes_of(shard);
    for other in draft.list::<ShardEntity>("shard/")? {
        let is_sibling = other.id != ShardId::SYSTEM
            && other.id != shard.id
            && !other.is_changing()
            && nodes_of(&other) == nodes;
        if is_sibling
            && draft.expect::<ShardVaultsEntity>(&shard_vaults_key(other.id))?.vaults == 0
            && !draft.is_handing_over(other.id)?
            && !draft.is_transit(other.id)?
        {
            return Ok(Some(other.id));
        }
    }
    Ok(None)
}

/// Maximum number of vaults that one command scans.
pub(crate) const VAULTS_PER_STEP: usize = 4_096;

/// Removes a shard that has no vaults left, not even deleted ones, whose rows prevent the reuse of their IDs. Each
/// replica gets a tombstone, because nodes remove replicas only on a tombstone.
///
/// Each command scans a bounded number of vaults, since it blocks apply. In a large cluster it must be repeated until
/// the shard is closed.
///
/// Fields: `shard u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CloseShard {
    /// Shard to remove.
    pub shard: ShardId,
}

impl MetadataCommand for CloseShard {
    ledger_proof::fields!(shard);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let shard = self.shard;
        reject_if(shard == ShardId::SYSTEM, SystemRejection::UnknownShard { shard })?;
        let shards: Vec<ShardEntity> = draft.list("shard/")?;
        let Some(entity) = shards.iter().find(|entity| entity.id == shard) else {
            // Shard IDs are never reused, so a lower ID was closed earlier.
            let was_closed = shard.0 < draft.next_of(SHARD_SEQUENCE)?;
            reject_if(!was_closed, SystemRejection::UnknownShard { shard })?;
            return Ok(SystemResult::ShardClosed { shard });
        };
        reject_if(entity.is_changing(), SystemRejection::ShardChanging { shard })?;
        draft.check_no_vault_move(shard)?;
        let relocations = draft.relocations()?;
        let awaits_vaults =
            relocations.iter().any(|one| [one.transit, one.target].contains(&shard));
        reject_if(awaits_vaults, SystemRejection::ShardRelocates { shard })?;
        // The last data shard cannot be closed. The count includes `_system`.
        reject_if(shards.len() <= 2, SystemRejection::LastShard { shard })?;
        let after = draft.get::<ClosingEntity>(&closing_key(shard))?.map(|search| search.after);
        match draft.find_vault(after, VAULTS_PER_STEP, |entity| entity.shard == shard)? {
            VaultSearch::Found(vault) => {
                return Err(SystemRejection::ShardNotEmpty { shard, vault }.into());
            }
            VaultSearch::Open(after) => {
                draft.put(closing_key(shard), &ClosingEntity { after });
                return Ok(SystemResult::ShardClosing { shard });
            }
            VaultSearch::Ended => draft.delete(closing_key(shard)),
        }
        for replica in &entity.replicas {
            bury(shard, replica, draft)?;
        }
        draft.remove_shard_load(shard)?;
        // A closed shard has no leader that could finish its recovery.
        draft.delete(recovery_key(shard));
        draft.delete(shard_key(shard));
        Ok(SystemResult::ShardClosed { shard })
    }
}

/// Sets the desired number of replicas per data shard. The shards are then reconfigured one by one.
///
/// Fields: `factor u8`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SetReplicationFactor {
    /// Replicas of each data shard, as long as there are enough nodes.
    pub factor: u8,
}

impl MetadataCommand for SetReplicationFactor {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_replication_factor(self.factor)
    }

    ledger_proof::fields!(factor);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let setting = SettingEntity { value: self.factor.into() };
        draft.put(REPLICATION_FACTOR_KEY.to_owned(), &setting);
        Ok(SystemResult::ReplicationFactorSet { factor: self.factor })
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{SystemEntity as _, VaultEntity, vault_key};
    use ledger_types::VaultRef;

    use super::VAULTS_PER_STEP;
    use crate::EntityView as _;
    use crate::script::{SIBLINGS, Script, run};

    #[test]
    fn create_shards_is_idempotent() {
        run("found a b c        => founded
             shards 2 factor=3  => 2 shards, new: 1 2
             get shard/1        => shard 1 epoch 1: 1000@1 1001@2 1002@3
             get shard/2        => shard 2 epoch 1: 1003@1 1004@2 1005@3
             shards 2 factor=3  => 2 shards, new:, nothing changed
             shards 1 factor=3  => 2 shards, new:, nothing changed
             shards 3 factor=2  => 3 shards, new: 3
             get shard/3        => shard 3 epoch 1: 1006@1 1007@2
             get sequence/shard => next 4");
    }

    #[test]
    fn create_shards_balances_replicas_across_nodes() {
        run("found a b c           => founded
             register d store=d    => node 4 created
             register e store=e    => node 5 created
             shards 5 factor=3     => 5 shards, new: 1 2 3 4 5
             get shard/1           => shard 1 epoch 1: 1000@1 1001@2 1002@3
             get shard/2           => shard 2 epoch 1: 1003@1 1004@4 1005@5
             get shard/3           => shard 3 epoch 1: 1006@2 1007@3 1008@4
             get shard/4           => shard 4 epoch 1: 1009@1 1010@2 1011@5
             get shard/5           => shard 5 epoch 1: 1012@3 1013@4 1014@5");
    }

    #[test]
    fn create_shards_caps_factor_at_node_count() {
        run("found a            => founded
             shards 1 factor=3  => 1 shards, new: 1
             get shard/1        => shard 1 epoch 1: 1000@1");
    }

    #[test]
    fn create_shards_spreads_replicas_across_zones() {
        run("found a                    => founded
             register b store=b zone=x  => node 2 created
             register c store=c zone=x  => node 3 created
             register d store=d zone=y  => node 4 created
             register e store=e zone=y  => node 5 created
             shards 3 factor=2          => 3 shards, new: 1 2 3
             get shard/1                => shard 1 epoch 1: 1000@1 1001@2
             get shard/2                => shard 2 epoch 1: 1002@3 1003@4
             get shard/3                => shard 3 epoch 1: 1004@1 1005@5");
    }

    #[test]
    fn create_shards_is_bounded_per_command() {
        run("found a               => founded
             shards 2000 factor=1  => 1024 shards, new: 1..1024
             shards 2000 factor=1  => 2000 shards, new: 1025..2000
             get shard/2000        => shard 2000 epoch 1: 2999@1");
    }

    #[test]
    fn create_sibling_uses_same_nodes_and_reuses_empty_sibling() {
        run("found a b c        => founded
             shards 2 factor=2  => 2 shards, new: 1 2
             get shard/2        => shard 2 epoch 1: 1002@1 1003@3
             sibling 2          => shard 3 created
             get shard/3        => shard 3 epoch 1: 1004@1 1005@3
             sibling 2          => shard 3, nothing changed
             namespace acme on=3  => namespace 1 on shard 3
             sibling 3          => shard 2, nothing changed
             namespace beta on=2  => namespace 2 on shard 2
             sibling 2          => shard 4 created
             sibling 0          => refused: shard 0 is not a data shard of this cluster
             change 1 epoch=1 add=3 => shard 1 epoch 2 adds 1008
             sibling 1          => refused: shard 1 has a membership change in progress");
    }

    #[test]
    fn close_shard_leaves_a_tombstone_per_replica() {
        let mut script = Script::new(SIBLINGS);
        script.run(
            "close 1                  => refused: shard 1 still has vault 1/0
             begin 1 3 1/0 1/2        => move 1
             decide 1 id=1 heights=1,1  => goes to 3
             end 1 id=1               => move 1 ended
             get shard/1              => shard 1 epoch 1: 1000@1
             close 1                  => shard 1 closed
             close 1                  => shard 1 closed, nothing changed
             get shard/1              => none
             get tombstone/1/1000     => 1000 of shard 1 was on node 1
             keys shard-vaults/       => shard-vaults/2 shard-vaults/3
             vault 1                  => vault 1/3 on 2 epoch 1 pending created
             close 9                  => refused: shard 9 is not a data shard of this cluster",
        );
    }

    #[test]
    fn close_shard_rejects_last_shard_and_shard_with_deleted_vaults() {
        let mut script = Script::new(SIBLINGS);
        script.run(
            "delete-vault 1/2     => vault 1/2 deleted
             deleted 1/2 epoch=1  => ended 1/2
             begin 1 3 1/0        => move 1
             decide 1 id=1 heights=1  => goes to 3
             end 1 id=1           => move 1 ended
             get shard-vaults/1   => 0 vaults
             close 1              => refused: shard 1 still has vault 1/2",
        );
        run("found a            => founded
             shards 1 factor=1  => 1 shards, new: 1
             close 1            => refused: shard 1 is the last data shard");
    }

    #[test]
    fn close_shard_scans_vaults_incrementally() {
        let mut script = Script::new(SIBLINGS);
        script.run("begin 1 3 1/0 1/2  => move 1\ndecide 1 id=1 heights=1,1  => goes to 3");
        script.run("end 1 id=1  => move 1 ended");
        let elsewhere = script.get("vault/1/0").unwrap().unwrap();
        let elsewhere = VaultEntity::decode(&elsewhere).unwrap();
        for number in 10..10 + VAULTS_PER_STEP as u64 {
            let vault = VaultRef::new(2, number);
            script.put(&vault_key(vault), &VaultEntity { vault, ..elsewhere.clone() });
        }
        script.run(
            "close 1  => shard 1 is being closed
             begin 3 1 1/2  => move 2
             decide 3 id=2 heights=2  => stays on 1
             end 3 id=2  => move 2 ended
             get closing/1  => none
             close 1  => refused: shard 1 still has vault 1/2
             begin 1 3 1/2  => move 3
             decide 1 id=3 heights=3  => goes to 3
             end 1 id=3  => move 3 ended
             close 1  => shard 1 is being closed
             close 1  => shard 1 closed
             get closing/1  => none",
        );
    }

    #[test]
    fn replication_factor_replaces_bootstrap_setting() {
        run("factor 5                        => refused: the cluster is not bootstrapped yet
             found a b c                     => founded
             get setting/replication-factor  => 3
             factor 5                        => factor 5
             get setting/replication-factor  => 5
             factor 5                        => factor 5, nothing changed");
    }
}
