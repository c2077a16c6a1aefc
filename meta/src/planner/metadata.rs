//! The planner's input from `_system`: a consistent copy of the metadata that placement depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledger_meta_commands::EntityView;
use ledger_meta_commands::entity::{REPLICATION_FACTOR_KEY, SettingEntity, decommission_key};
use ledger_meta_commands::vault_move::{VAULT_MOVE_PREFIX, VaultMoveEntity};
use ledger_proof::Threshold;
use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity, SystemEntity as _};
use ledger_router::Directory;
use ledger_types::{NodeId, ShardId};

use super::{Neighbor, REPLICATION_FACTOR_MAX};
use crate::bundle_chain::signing_bundle;

/// The nodes whose signatures a membership change of `_system` needs for its next trust bundle link.
#[derive(Clone, Debug)]
pub struct LinkSigners {
    /// The voters of the preceding trust bundle, which may include abandoned learners.
    pub nodes: Vec<NodeId>,
    /// How many of them must sign.
    pub required: usize,
}

/// The metadata that placement depends on.
#[derive(Clone, Debug)]
pub struct PlacementMetadata {
    /// All nodes, sorted by ID.
    pub nodes: Vec<Arc<NodeEntity>>,
    /// All shards, sorted by ID.
    pub shards: Vec<Arc<ShardEntity>>,
    /// Target number of replicas per data shard, from 1 to [`REPLICATION_FACTOR_MAX`].
    pub replication_factor: usize,
    /// How many voters must sign a checkpoint.
    pub threshold: Threshold,
    /// The signers of the first missing trust bundle link; `None` unless a change of `_system` is waiting for one.
    pub link_signers: Option<LinkSigners>,
    /// The cluster's feature level.
    pub feature_level: u32,
    /// Nodes that are being removed permanently.
    pub decommissioned: BTreeSet<NodeId>,
    /// Number of removed replicas whose data is not deleted yet, by node.
    pub tombstones: BTreeMap<NodeId, usize>,
    /// The source and target shards of vault moves in progress. Their membership must not change.
    pub moving: BTreeSet<ShardId>,
    /// The transit shards of relocations, each with the shard that it must be co-located with.
    pub neighbors: BTreeMap<ShardId, Neighbor>,
}

impl PlacementMetadata {
    /// Reads the metadata from a replica of `_system` and from a directory that has caught up with it. `neighbors` is
    /// left empty. `None` before the cluster is bootstrapped, if an entity is unreadable, or if the directory came from
    /// a peer and is therefore unverified.
    pub fn read(directory: &Directory, entities: &dyn EntityView) -> Option<PlacementMetadata> {
        if !directory.holds_all_vaults() {
            return None;
        }
        let nodes = directory.nodes();
        let factor = SettingEntity::decode(&entities.get(REPLICATION_FACTOR_KEY).ok()??).ok()?;
        let mut decommissioned = BTreeSet::new();
        for node in nodes.iter().filter(|node| node.state == NodeState::Draining) {
            if entities.get(&decommission_key(node.id)).ok()?.is_some() {
                decommissioned.insert(node.id);
            }
        }
        let tombstones = nodes.iter().map(|node| (node.id, directory.tombstones_on(node.id).len()));
        Some(PlacementMetadata {
            shards: directory.shards(),
            replication_factor: usize::try_from(factor.value)
                .ok()?
                .clamp(1, REPLICATION_FACTOR_MAX),
            threshold: directory.trust_bundle().map_or(Threshold::Majority, |one| one.threshold),
            link_signers: link_signers(directory, entities),
            feature_level: directory.cluster()?.feature_level,
            decommissioned,
            tombstones: tombstones.collect(),
            moving: moving_shards(entities)?,
            neighbors: BTreeMap::new(),
            nodes,
        })
    }
}

fn link_signers(directory: &Directory, entities: &dyn EntityView) -> Option<LinkSigners> {
    directory.shard(ShardId::SYSTEM).filter(|system| system.is_changing())?;
    let bundle = signing_bundle(entities)?;
    let nodes: Vec<NodeId> = bundle.voters.iter().map(|voter| voter.node).collect();
    Some(LinkSigners { required: bundle.required(nodes.len()), nodes })
}

fn moving_shards(entities: &dyn EntityView) -> Option<BTreeSet<ShardId>> {
    let mut records = Vec::new();
    let mut visit = |_: &str, value: &[u8]| {
        records.push(VaultMoveEntity::decode(value).ok().map(|one| [one.source, one.target]));
        true
    };
    entities.scan(VAULT_MOVE_PREFIX, &mut visit).ok()?;
    let records: Option<Vec<[ShardId; 2]>> = records.into_iter().collect();
    Some(records?.into_iter().flatten().collect())
}
