//! The configured redundancy of shards, for status reports and metrics.
//!
//! The planner lowers its target to what the present nodes can hold. This module does not: a cluster that has too few
//! nodes for its replication factor is under-replicated.

use ledger_meta::commands::entity::{REPLICATION_FACTOR_KEY, SettingEntity};
use ledger_meta::planner::REPLICATION_FACTOR_MAX;
use ledger_proof::system_entity::{NodeState, ShardEntity, SystemEntity as _};
use ledger_router::Directory;
use ledger_shard::StateReader;
use ledger_types::{NodeId, ShardId, VaultRef};

/// Upper bound on the voters that `_system` needs to count as fully replicated. The planner may add more in a large
/// cluster, after a delay.
const SYSTEM_VOTERS_WANTED_MAX: usize = 3;

/// How many voters each shard should have.
#[derive(Clone, Copy, Debug)]
pub struct Redundancy {
    factor: usize,
}

impl Redundancy {
    /// Reads the replication factor. `None` on a node without a replica of `_system`.
    pub fn read(reader: &StateReader, directory: &Directory) -> Option<Redundancy> {
        let factor = replication_factor(reader).filter(|_| directory.holds_all_vaults())?;
        // Removed nodes stay in the metadata, so this distinguishes a single-node cluster from the survivor of a larger
        // one.
        let was_always_alone = directory.nodes().len() == 1;
        Some(Redundancy { factor: if was_always_alone { 1 } else { factor } })
    }

    /// The minimum number of voters that this shard should have.
    pub fn voters_wanted(self, shard: ShardId) -> usize {
        match shard {
            ShardId::SYSTEM => self.factor.min(SYSTEM_VOTERS_WANTED_MAX),
            _ => self.factor,
        }
    }

    /// The number of shards with too few voters. Replicas that are still being added and those of removed nodes do not
    /// count as voters; those of nodes that are down do.
    pub fn under_replicated_shards(self, directory: &Directory) -> usize {
        let is_member =
            |node: NodeId| directory.node(node).is_some_and(|one| one.state != NodeState::Removed);
        let voters = |shard: &ShardEntity| {
            let is_changing = shard.replicas.iter().any(|replica| replica.in_old_set);
            let replicas = shard.replicas.iter().filter(|replica| is_member(replica.node));
            replicas.filter(|one| if is_changing { one.in_old_set } else { one.in_new_set }).count()
        };
        let shards = directory.shards();
        shards.iter().filter(|shard| voters(shard) < self.voters_wanted(shard.id)).count()
    }
}

/// The cluster's replication factor. `None` before the cluster is bootstrapped.
fn replication_factor(reader: &StateReader) -> Option<usize> {
    let factor = usize::try_from(cluster_setting(reader, REPLICATION_FACTOR_KEY)?).ok()?;
    Some(factor.clamp(1, REPLICATION_FACTOR_MAX))
}

/// A setting in this node's replica of `_system`. `None` if it is absent or unreadable.
fn cluster_setting(reader: &StateReader, key: &str) -> Option<u64> {
    let entity = reader.entity(VaultRef::SYSTEM, key).ok()??;
    Some(SettingEntity::decode(&entity.value).ok()?.value)
}
