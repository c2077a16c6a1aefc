//! Generates `_system` commands. The sets of nodes, shards, namespaces and vaults are small, so that commands interact.

use std::collections::{BTreeMap, BTreeSet};

use ledger_meta_commands::vault_move::{VaultMoveEntity, vault_move_key};
use ledger_meta_commands::*;
use ledger_proof::Threshold;
use ledger_proof::system_entity::{
    GrantEntity, RetentionMode, ShardEntity, VaultEntity, shard_key, vault_key,
};
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::adopt_vault::ReleasedTip;
use ledger_shard_core::entry::{Command, FEATURE_LEVEL};
use ledger_types::access::{AccessScope, IDENTITY_BYTES_MAX, Role};
use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{
    ClusterId, Digest, NamespaceId, NodeId, OwnerEpoch, ReplicaId, ShardId, StoreId, VaultId,
    VaultRef,
};

use super::choices::Choices;
use super::node::Node;

/// Bootstraps a cluster of three nodes, with two data shards and a namespace.
pub(super) fn bootstrap(node: &mut Node) {
    let (vault, owner_epoch) = (VaultRef::new(1, 0), FIRST_OWNER_EPOCH);
    for command in [
        SystemCommand::BootstrapCluster(cluster(3, node.clock.time_ns, Threshold::Majority)),
        SystemCommand::CreateShards(CreateShards { count: 2, replication_factor: 3 }),
        SystemCommand::CreateNamespace(CreateNamespace { name: "a".to_owned(), shard: None }),
        SystemCommand::ActivateVault(ActivateVault { vault, owner_epoch }),
    ] {
        propose(node, &command);
    }
    node.end_batch();
}

/// Proposes one command.
pub(super) fn step(choices: &mut Choices<'_>, node: &mut Node) {
    let mut generator = Generator { choices, node };
    let command = match generator.choices.below(6) {
        0 => generator.cluster_command(),
        1 => generator.replica_command(),
        2 => generator.namespace_command(),
        3 => generator.vault_command(),
        4 => generator.move_command(),
        _ => generator.shard_command(),
    };
    propose(node, &command);
}

fn propose(node: &mut Node, command: &SystemCommand) {
    let Ok(body) = command.encode() else { return };
    let (kind, vault) = (CommandKind::System as u8, VaultRef::SYSTEM);
    let command = Command { kind, vault, owner_epoch: FIRST_OWNER_EPOCH, body: &body };
    node.propose(ShardId::SYSTEM, command);
}

fn cluster(initial_members: u8, bootstrapped_at_ns: u64, threshold: Threshold) -> BootstrapCluster {
    BootstrapCluster {
        cluster: ClusterId([1; 16]),
        bootstrapped_at_ns,
        feature_level: FEATURE_LEVEL.into(),
        replication_factor: 3,
        data_shards: 2,
        threshold,
        domain: "a.ledger".to_owned(),
        initial_members: (1..=initial_members).map(|number| registration(number, number)).collect(),
    }
}

fn registration(name: u8, store: u8) -> RegisterNode {
    RegisterNode {
        name: format!("n{name}"),
        store_id: StoreId([store; 16]),
        public_key: [store; 32],
        address: "n:1".to_owned(),
        zone: String::new(),
    }
}

/// Generates commands from the `_system` entities as of the last batch.
struct Generator<'a, 'input> {
    choices: &'a mut Choices<'input>,
    node: &'a Node,
}

impl Generator<'_, '_> {
    fn node_id(&mut self) -> NodeId {
        NodeId(self.choices.within(1, 5))
    }

    fn node_ids(&mut self) -> BTreeSet<NodeId> {
        self.choices.some(3, |choices| NodeId(choices.within(1, 4))).into_iter().collect()
    }

    fn shard_id(&mut self) -> ShardId {
        let fitting = self.choices.of(&[1, 2, 1, 2, 0, 3, 4]);
        ShardId(self.choices.near(fitting))
    }

    /// Picks a shard, usually together with its current epoch and one of its replicas.
    fn replica(&mut self) -> (ShardId, u64, ReplicaId) {
        let shard = self.shard_id();
        let Some(entity) = self.node.entity::<ShardEntity>(&shard_key(shard)) else {
            return (shard, 1, ReplicaId(1));
        };
        let replica = self.choices.of(&entity.replicas).replica_id;
        (shard, self.choices.near(entity.epoch), ReplicaId(self.choices.near(replica.0)))
    }

    fn name(&mut self) -> String {
        self.choices.of(&["a", "b", "c", &"n".repeat(NAME_BYTES_MAX)]).to_owned()
    }

    /// Picks a vault, usually together with its current shard and owner epoch.
    fn vault(&mut self) -> (VaultRef, ShardId, OwnerEpoch) {
        let namespace = self.choices.of(&[1, 1, 1, 2]);
        let vault = VaultRef::new(self.choices.near(namespace), self.choices.within(0, 2));
        let entity = self.node.entity::<VaultEntity>(&vault_key(vault));
        let (shard, epoch) = entity.map_or((1, 1), |one| (one.shard.0, one.owner_epoch.0));
        (vault, ShardId(self.choices.near(shard)), OwnerEpoch(self.choices.near(epoch)))
    }

    fn retention(&mut self) -> Retention {
        match self.choices.within(0, 1) {
            0 => Retention::KEEP_ALL,
            blocks => Retention { mode: RetentionMode::KeepBlocks, blocks },
        }
    }

    fn cluster_command(&mut self) -> SystemCommand {
        let longest = format!("cert:{}", "c".repeat(IDENTITY_BYTES_MAX - 5));
        let identity = self.choices.of(&["plaintext", &longest]).to_owned();
        let scope = self
            .choices
            .of(&[AccessScope::Cluster, AccessScope::Vault(VaultRef::new(u64::MAX, u64::MAX))]);
        match self.choices.below(12) {
            0 => {
                let threshold = self.choices.of(&[Threshold::Majority, Threshold::Fixed(2)]);
                let (initial_members, time_ns) = (self.choices.below(8), self.choices.near(0));
                SystemCommand::BootstrapCluster(cluster(initial_members, time_ns, threshold))
            }
            1..=4 => {
                let (name, store) = (1 + self.choices.below(5), 1 + self.choices.below(9));
                SystemCommand::RegisterNode(registration(name, store))
            }
            5 => {
                let intents = [NodeIntent::Decommission, NodeIntent::Drain, NodeIntent::Stay];
                let (intent, nodes) = (self.choices.of(&intents), self.node_ids());
                SystemCommand::SetNodeState(SetNodeState { intent, nodes })
            }
            6 => SystemCommand::RetireNode(RetireNode { node: self.node_id() }),
            7 => {
                let (level, known_by) = (self.choices.of(&[0, 4, u8::MAX]), self.node_ids());
                SystemCommand::RaiseFeatureLevel(RaiseFeatureLevel { level, known_by })
            }
            8 => {
                let role = self.choices.of(&[Role::Admin, Role::Reader]);
                let (expires_at_s, granted_by) = (self.choices.near(0), identity.clone());
                let grant = GrantEntity { identity, scope, role, expires_at_s, granted_by };
                SystemCommand::SetGrant(SetGrant { grant })
            }
            9 => SystemCommand::RemoveGrant(RemoveGrant { identity, scope }),
            10 => SystemCommand::SetAccessMode(SetAccessMode { is_closed: self.choices.flag() }),
            _ => {
                let sequence = self.choices.within(1, 3);
                SystemCommand::StoreBundleLink(StoreBundleLink { sequence, link: vec![1] })
            }
        }
    }

    fn replica_command(&mut self) -> SystemCommand {
        let ((shard, epoch, old), node) = (self.replica(), self.node_id());
        match self.choices.below(6) {
            0..=2 => {
                let add = self.choices.flag().then_some(node).into_iter().collect();
                let remove = self.choices.flag().then_some(old).into_iter().collect();
                SystemCommand::ChangeReplicas(ChangeReplicas { shard, epoch, add, remove })
            }
            3 | 4 => SystemCommand::FinishChange(FinishChange { shard, epoch }),
            _ => {
                let replicas = vec![(shard, old)];
                SystemCommand::RemoveTombstones(RemoveTombstones { node, replicas })
            }
        }
    }

    fn namespace_command(&mut self) -> SystemCommand {
        let (namespace, name) = (NamespaceId(self.choices.within(1, 2)), self.name());
        match self.choices.below(4) {
            0 => {
                let shard = self.choices.flag().then(|| self.shard_id());
                SystemCommand::CreateNamespace(CreateNamespace { name, shard })
            }
            1 => SystemCommand::CreateNamespaceAs(CreateNamespaceAs { id: namespace, name }),
            2 => SystemCommand::RenameNamespace(RenameNamespace { namespace, name }),
            _ => SystemCommand::DeleteNamespace(DeleteNamespace { namespace }),
        }
    }

    fn vault_command(&mut self) -> SystemCommand {
        let (vault, _, owner_epoch) = self.vault();
        match self.choices.below(6) {
            0 => {
                let chosen: Option<VaultId> = self.choices.flag().then_some(vault.vault);
                let (namespace, retention) = (vault.namespace, self.retention());
                SystemCommand::CreateVault(CreateVault { namespace, vault: chosen, retention })
            }
            1 | 2 => SystemCommand::ActivateVault(ActivateVault { vault, owner_epoch }),
            3 => SystemCommand::DeleteVault(DeleteVault { vault }),
            4 => SystemCommand::FinishDeleteVault(FinishDeleteVault { vault, owner_epoch }),
            _ => SystemCommand::RestoreVault(RestoreVault {
                vault,
                name: self.name(),
                retention: self.retention(),
                log_epoch: self.choices.near(0),
                next_namespace: self.choices.near(1),
                next_vault: self.choices.near(1),
            }),
        }
    }

    fn move_command(&mut self) -> SystemCommand {
        let ((vault, owner, _), other) = (self.vault(), self.shard_id());
        let record = self.node.entity::<VaultMoveEntity>(&vault_move_key(other));
        let id = self.choices.near(record.map_or(1, |record| record.id));
        let (source, target, vaults) = (owner, other, vec![vault]);
        match self.choices.below(5) {
            0 => SystemCommand::BeginVaultMove(BeginVaultMove { source, target, vaults }),
            1 => {
                let tip = ReleasedTip { height: self.choices.near(1), block_hash: Digest::ZERO };
                let released = self.choices.flag().then(|| vec![tip]);
                SystemCommand::DecideVaultMove(DecideVaultMove { source: other, id, released })
            }
            2 => SystemCommand::EndVaultMove(EndVaultMove { source: other, id }),
            3 => {
                let pause_max_ms = self.choices.of(&[0, u32::MAX]);
                let begin = BeginRelocation { source, target, pause_max_ms, vaults };
                SystemCommand::BeginRelocation(begin)
            }
            _ => SystemCommand::EndRelocation(EndRelocation { transit: other }),
        }
    }

    fn shard_command(&mut self) -> SystemCommand {
        let (shard, factor) = (self.shard_id(), self.choices.of(&[3, 1, 64, u8::MAX]));
        match self.choices.below(6) {
            0 => {
                let count = self.choices.below(6).into();
                SystemCommand::CreateShards(CreateShards { count, replication_factor: factor })
            }
            1 => SystemCommand::CreateSibling(CreateSibling { shard }),
            2 => SystemCommand::CloseShard(CloseShard { shard }),
            3 => SystemCommand::SetReplicationFactor(SetReplicationFactor { factor }),
            4 => SystemCommand::RecoverQuorum(self.recovery()),
            _ => {
                let vaults = self.choices.flag().then(|| self.vault().0).into_iter().collect();
                let is_last = self.choices.flag();
                SystemCommand::ReopenVaults(ReopenVaults { shard, vaults, is_last })
            }
        }
    }

    /// Declares some nodes lost, and picks a surviving replica for each shard that loses its quorum as a result.
    fn recovery(&mut self) -> RecoverQuorum {
        let nodes = self.node_ids();
        let has_quorum = |set: &Vec<NodeId>| {
            set.iter().filter(|node| !nodes.contains(node)).count() > set.len() / 2
        };
        let mut keepers = BTreeMap::new();
        for id in (0..6).map(ShardId) {
            let Some(shard) = self.node.entity::<ShardEntity>(&shard_key(id)) else { continue };
            if !shard.voter_sets().iter().all(has_quorum)
                && let Some(kept) = shard.replicas.iter().find(|one| !nodes.contains(&one.node))
            {
                keepers.insert(id, Keeper { epoch: shard.epoch, replica_id: kept.replica_id });
            }
        }
        RecoverQuorum { nodes, keepers, system_log_epoch: self.choices.near(1) }
    }
}
