//! Script-based test harness: each line holds one command, followed by an arrow and the expected result.

mod access;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::str::FromStr;

use ledger_proof::ReadFault;
use ledger_proof::system_entity::{
    ClusterEntity, NamespaceEntity, NamespaceNameEntity, NamespaceState, NodeEntity, NodeState,
    RecoveryEntity, ReplicaRole, RetentionMode, SequenceEntity, ShardEntity, ShardReplica,
    SystemEntity, TombstoneEntity, VaultEntity, VaultState, namespace_key, node_key, vault_key,
};
use ledger_proof::trust::{Threshold, TrustBundle};
use ledger_types::{
    ClusterId, Digest, NamespaceId, NodeId, Operation, OwnerEpoch, ReplicaId, ShardId, StoreId,
    VaultId, VaultRef,
};

use super::*;
use crate::ReleasedTip;
use crate::entity::{
    DecommissionEntity, DeletionEntity, PendingEntity, SettingEntity, ShardVaultsEntity,
};
use crate::relocation::RelocationEntity;
use crate::vault_move::{VaultMoveDecision, VaultMoveEntity};

/// Shards 1 and 3 are on the same nodes.
pub(crate) const SIBLINGS: &str = "found a b            => founded
     shards 2 factor=1    => 2 shards, new: 1 2
     namespace acme on=1  => namespace 1 on shard 1
     active 1/0 epoch=1   => active 1/0 epoch 1
     vault 1              => vault 1/1 on 2 epoch 1 pending created
     vault 1              => vault 1/2 on 1 epoch 1 pending created
     active 1/2 epoch=1   => active 1/2 epoch 1
     sibling 1            => shard 3 created";

/// The time of every entry in a script.
pub(crate) const TIME_NS: u64 = 1_700_000_000_000_000_000;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Script {
    entities: BTreeMap<String, Vec<u8>>,
}

impl EntityView for Script {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
        Ok(self.entities.get(key).cloned())
    }

    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        for (key, value) in self.entities.range(prefix.to_owned()..) {
            if !key.starts_with(prefix) || !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

/// Runs a script on an empty `_system`.
pub(crate) fn run(script: &str) {
    Script::default().run(script);
}

impl Script {
    pub(crate) fn new(script: &str) -> Script {
        let mut new = Script::default();
        new.run(script);
        new
    }

    pub(crate) fn run(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (step, expected) = line.split_once("=>").expect("step => answer");
            assert_eq!(self.step(step), expected.trim(), "{line}");
        }
    }

    pub(crate) fn put(&mut self, key: &str, entity: &impl SystemEntity) {
        self.put_bytes(key, entity.encode());
    }

    pub(crate) fn put_bytes(&mut self, key: &str, value: Vec<u8>) {
        self.entities.insert(key.to_owned(), value);
    }

    pub(crate) fn set_vault_state(&mut self, vault: VaultRef, state: VaultState) {
        let key = vault_key(vault);
        let entity = VaultEntity::decode(&self.entities[&key]).expect("a vault");
        self.put(&key, &VaultEntity { state, ..entity });
    }

    pub(crate) fn set_node_state(&mut self, id: NodeId, state: NodeState) {
        let key = node_key(id);
        let entity = NodeEntity::decode(&self.entities[&key]).expect("a node");
        self.put(&key, &NodeEntity { state, ..entity });
    }

    pub(crate) fn set_namespace_state(&mut self, id: NamespaceId, state: NamespaceState) {
        let key = namespace_key(id);
        let entity = NamespaceEntity::decode(&self.entities[&key]).expect("a namespace");
        self.put(&key, &NamespaceEntity { state, ..entity });
    }

    /// Plans a command, applies its operations and returns the result as text.
    pub(crate) fn command(&mut self, command: &SystemCommand) -> String {
        let body = command.encode().expect("scripts hold legal commands");
        assert_eq!(SystemCommand::decode(&body).as_ref(), Ok(command));
        let planned = plan(&body, TIME_NS, self).expect("scripts hold no faults");
        let again = plan(&body, TIME_NS, self).expect("a plan changes nothing by itself");
        assert_eq!(planned, again);
        let unchanged = planned.operations.is_empty();
        let mut last = String::new();
        for operation in planned.operations {
            let key = self.apply(operation);
            assert!(last < key, "operations are in key order, one per key");
            last = key;
        }
        reply(&planned.result, unchanged)
    }

    fn apply(&mut self, operation: Operation) -> String {
        match operation {
            Operation::SetEntity { key, value, expires_at: 0, condition: None } => {
                self.entities.insert(key.clone(), value);
                key
            }
            Operation::DeleteEntity { key } => {
                assert!(self.entities.remove(&key).is_some(), "only what is there is deleted");
                key
            }
            other => panic!("metadata commands never produce this operation: {other:?}"),
        }
    }

    fn step(&mut self, step: &str) -> String {
        let words: Vec<&str> = step.split_whitespace().collect();
        match words[..] {
            ["get", key] => self.show(key),
            ["grants", identity] => access::grants(&self.entities, identity),
            ["keys", prefix] => {
                let keys = self.entities.keys().filter(|key| key.starts_with(prefix));
                keys.map(String::as_str).collect::<Vec<_>>().join(" ")
            }
            _ => self.command(&parse_command(step)),
        }
    }

    /// Formats the entity with this key.
    fn show(&self, key: &str) -> String {
        let Some(value) = self.entities.get(key) else { return "none".to_owned() };
        let kind = key.split('/').next().unwrap_or_default();
        match kind {
            "cluster" => show(value, |e: ClusterEntity| {
                format!("cluster {} {} level {}", e.id, e.domain, e.feature_level)
            }),
            "node" => show(value, |e: NodeEntity| {
                format!("node {} {} {} {:?}", e.id, e.name, e.address, e.state)
            }),
            "shard" => show(value, |e: ShardEntity| {
                let replicas = e.replicas.iter().map(show_replica).collect::<String>();
                format!("shard {} epoch {}:{replicas}", e.id, e.epoch)
            }),
            "bundle" => {
                let bundle = TrustBundle::decode(value).expect("bundles are well formed");
                let voters = bundle.voters.iter().map(|v| format!(" {}@{}", v.name, v.node));
                format!("bundle {}:{}", bundle.sequence, voters.collect::<String>())
            }
            "bundle-link" => String::from_utf8(value.clone()).expect("scripts link with words"),
            "tombstone" => show(value, |e: TombstoneEntity| {
                assert_eq!(e.removed_at_ns, TIME_NS);
                format!("{} of shard {} was on node {}", e.replica_id, e.shard, e.node)
            }),
            "recovery" => show(value, |e: RecoveryEntity| {
                let RecoveryEntity { shard, replica_id, epoch, log_epoch } = e;
                format!("{replica_id} of shard {shard} epoch {epoch} log epoch {log_epoch}")
            }),
            "namespace" => show(value, |e: NamespaceEntity| {
                assert_eq!(e.created_at_ns, TIME_NS);
                format!("namespace {} {} {:?}", e.id, e.name, e.state)
            }),
            "namespace-name" => show(value, |e: NamespaceNameEntity| format!("namespace {}", e.id)),
            "vault" => show(value, |e: VaultEntity| {
                assert_eq!(e.created_at_ns, TIME_NS);
                let log = match e.log_epoch {
                    0 => String::new(),
                    epoch => format!(" log epoch {epoch}"),
                };
                let keep = match e.retention {
                    RetentionMode::KeepAll => String::new(),
                    RetentionMode::KeepBlocks => format!(" keep {}", e.retention_blocks),
                };
                let VaultEntity { vault, shard, owner_epoch, state, .. } = e;
                format!("vault {vault} on {shard} epoch {owner_epoch} {state:?}{keep}{log}")
            }),
            "pending" => show(value, |e: PendingEntity| {
                format!("pending {} on {} epoch {}", e.vault, e.shard, e.owner_epoch)
            }),
            "deletion" => show(value, |e: DeletionEntity| {
                assert_eq!(e.deleted_at_ns, TIME_NS);
                "deleted".to_owned()
            }),
            "sequence" => show(value, |e: SequenceEntity| format!("next {}", e.next)),
            "decommission" => show(value, |e: DecommissionEntity| {
                assert_eq!(e.requested_at_ns, TIME_NS);
                "leaves".to_owned()
            }),
            "setting" => show(value, |e: SettingEntity| e.value.to_string()),
            "shard-vaults" => show(value, |e: ShardVaultsEntity| format!("{} vaults", e.vaults)),
            "handover" => show(value, |e: VaultMoveEntity| show_vault_move(&e)),
            "relocation" => show(value, |e: RelocationEntity| {
                let vaults = e.vaults.iter().map(|vault| format!(" {vault}")).collect::<String>();
                format!("{} by {} to {}:{vaults}", e.source, e.transit, e.target)
            }),
            _ => panic!("cannot format entity {key}"),
        }
    }

    pub(crate) fn value(&self, key: &str) -> Option<&Vec<u8>> {
        self.entities.get(key)
    }
}

/// A parsed script step: its positional arguments and its `name=value` options.
struct Step<'a> {
    words: Vec<&'a str>,
    options: Vec<&'a str>,
}

impl<'a> Step<'a> {
    fn new(step: &'a str) -> Step<'a> {
        let (options, words) = step.split_whitespace().partition(|word| word.contains('='));
        Step { words, options }
    }

    fn option(&self, name: &str) -> Option<&'a str> {
        self.options.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.option(name).map(parse::<u64>)
    }
}

/// Parses a script step into a command.
pub(crate) fn parse_command(step: &str) -> SystemCommand {
    let step = Step::new(step);
    let (option, number) = (|name| step.option(name), |name| step.number(name));
    match step.words[..] {
        ["found", ..] => SystemCommand::BootstrapCluster(bootstrapped_by(&step.words[1..])),
        ["register", name] => {
            let store = option("store").expect("every node has a store");
            let mut node = node(name, store, option("key").unwrap_or(store));
            node.address = option("address").map_or(node.address, str::to_owned);
            node.zone = option("zone").unwrap_or_default().to_owned();
            SystemCommand::RegisterNode(node)
        }
        ["shards", count] => SystemCommand::CreateShards(CreateShards {
            count: parse(count),
            replication_factor: number("factor").expect("a factor") as u8,
        }),
        ["namespace", name] if number("id").is_some() => {
            let id = NamespaceId(number("id").expect("just seen"));
            SystemCommand::CreateNamespaceAs(CreateNamespaceAs { id, name: name.to_owned() })
        }
        ["rename", namespace, name] => SystemCommand::RenameNamespace(RenameNamespace {
            namespace: NamespaceId(parse(namespace)),
            name: name.to_owned(),
        }),
        ["namespace", name] => SystemCommand::CreateNamespace(CreateNamespace {
            name: name.to_owned(),
            shard: number("on").map(ShardId),
        }),
        ["vault", namespace] => SystemCommand::CreateVault(CreateVault {
            namespace: NamespaceId(parse(namespace)),
            vault: number("id").map(VaultId),
            retention: retention(&step),
        }),
        ["restore", vault, name] => restore(vault, name, &step),
        ["delete-vault", vault] => {
            SystemCommand::DeleteVault(DeleteVault { vault: vault_named(vault) })
        }
        ["delete-namespace", namespace] => SystemCommand::DeleteNamespace(DeleteNamespace {
            namespace: NamespaceId(parse(namespace)),
        }),
        ["deleted", vault] => SystemCommand::FinishDeleteVault(FinishDeleteVault {
            vault: vault_named(vault),
            owner_epoch: OwnerEpoch(number("epoch").expect("an epoch")),
        }),
        ["active", vault] => SystemCommand::ActivateVault(ActivateVault {
            vault: vault_named(vault),
            owner_epoch: OwnerEpoch(number("epoch").expect("an epoch")),
        }),
        _ => parse_members(&step).unwrap_or_else(|| parse_vault_move(&step)),
    }
}

/// Parses the node and shard membership commands.
fn parse_members(step: &Step<'_>) -> Option<SystemCommand> {
    let (option, number) = (|name| step.option(name), |name| step.number(name));
    Some(match step.words[..] {
        ["change", shard] => SystemCommand::ChangeReplicas(ChangeReplicas {
            shard: ShardId(parse(shard)),
            epoch: number("epoch").expect("an epoch"),
            add: option("add").map_or(Vec::new(), |nodes| parse_id_list(nodes, NodeId)),
            remove: option("remove")
                .map_or(Vec::new(), |replicas| parse_id_list(replicas, ReplicaId)),
        }),
        ["finish", shard] => SystemCommand::FinishChange(FinishChange {
            shard: ShardId(parse(shard)),
            epoch: number("epoch").expect("an epoch"),
        }),
        ["bury", node, replicas] => SystemCommand::RemoveTombstones(RemoveTombstones {
            node: NodeId(parse(node)),
            replicas: replicas.split(',').map(tombstone_named).collect(),
        }),
        ["recover", nodes, ref keepers @ ..] => SystemCommand::RecoverQuorum(RecoverQuorum {
            nodes: parse_id_list(nodes, NodeId).into_iter().collect(),
            keepers: keepers.iter().map(|keeper| keeper_named(keeper)).collect(),
            system_log_epoch: number("log").unwrap_or(0),
        }),
        ["reopen", shard, ref vaults @ ..] => SystemCommand::ReopenVaults(ReopenVaults {
            shard: ShardId(parse(shard)),
            vaults: vaults
                .iter()
                .filter(|one| **one != "last")
                .map(|one| vault_named(one))
                .collect(),
            is_last: vaults.contains(&"last"),
        }),
        ["link", sequence, text] => SystemCommand::StoreBundleLink(StoreBundleLink {
            sequence: parse(sequence),
            link: text.as_bytes().to_vec(),
        }),
        ["raise", level, nodes] => SystemCommand::RaiseFeatureLevel(RaiseFeatureLevel {
            level: parse(level),
            known_by: parse_id_list(nodes, NodeId).into_iter().collect(),
        }),
        ["stay", nodes] => set_state(NodeIntent::Stay, nodes),
        ["drain", nodes] => set_state(NodeIntent::Drain, nodes),
        ["decommission", nodes] => set_state(NodeIntent::Decommission, nodes),
        ["retire", node] => SystemCommand::RetireNode(RetireNode { node: NodeId(parse(node)) }),
        ["factor", factor] => {
            SystemCommand::SetReplicationFactor(SetReplicationFactor { factor: parse(factor) })
        }
        _ => return access::parse(step),
    })
}

/// Parses the commands that move vaults between shards.
fn parse_vault_move(step: &Step<'_>) -> SystemCommand {
    let (option, number) = (|name| step.option(name), |name| step.number(name));
    match step.words[..] {
        ["sibling", shard] => {
            SystemCommand::CreateSibling(CreateSibling { shard: ShardId(parse(shard)) })
        }
        ["begin", source, target, ref vaults @ ..] => {
            SystemCommand::BeginVaultMove(BeginVaultMove {
                source: ShardId(parse(source)),
                target: ShardId(parse(target)),
                vaults: vaults.iter().map(|vault| vault_named(vault)).collect(),
            })
        }
        ["decide", source] => SystemCommand::DecideVaultMove(DecideVaultMove {
            source: ShardId(parse(source)),
            id: number("id").expect("a vault move"),
            released: option("heights").map(|heights| {
                let tip = |height| ReleasedTip { height: parse(height), block_hash: Digest::ZERO };
                heights.split(',').map(tip).collect()
            }),
        }),
        ["end", source] => SystemCommand::EndVaultMove(EndVaultMove {
            source: ShardId(parse(source)),
            id: number("id").expect("a vault move"),
        }),
        ["relocate", source, target, ref vaults @ ..] => {
            SystemCommand::BeginRelocation(BeginRelocation {
                source: ShardId(parse(source)),
                target: ShardId(parse(target)),
                pause_max_ms: 100,
                vaults: vaults.iter().map(|vault| vault_named(vault)).collect(),
            })
        }
        ["stop", transit] => {
            SystemCommand::EndRelocation(EndRelocation { transit: ShardId(parse(transit)) })
        }
        ["close", shard] => SystemCommand::CloseShard(CloseShard { shard: ShardId(parse(shard)) }),
        _ => panic!("unknown step: {:?}", step.words),
    }
}

fn set_state(intent: NodeIntent, nodes: &str) -> SystemCommand {
    let nodes = parse_id_list(nodes, NodeId).into_iter().collect();
    SystemCommand::SetNodeState(SetNodeState { intent, nodes })
}

fn retention(step: &Step<'_>) -> Retention {
    let kept = |blocks| Retention { mode: RetentionMode::KeepBlocks, blocks };
    step.number("keep").map_or(Retention::KEEP_ALL, kept)
}

fn restore(vault: &str, name: &str, step: &Step<'_>) -> SystemCommand {
    let number = |name| step.number(name);
    SystemCommand::RestoreVault(RestoreVault {
        vault: vault_named(vault),
        name: name.to_owned(),
        retention: retention(step),
        log_epoch: number("epoch").unwrap_or(0),
        next_namespace: number("after").unwrap_or(1),
        next_vault: number("next").unwrap_or(1),
    })
}

/// Parses a numeric argument of a script step.
fn parse<T: FromStr<Err: Debug>>(word: &str) -> T {
    word.parse().expect("a number")
}

fn parse_id_list<T>(list: &str, id: fn(u64) -> T) -> Vec<T> {
    list.split(',').map(|one| id(parse(one))).collect()
}

fn tombstone_named(text: &str) -> (ShardId, ReplicaId) {
    let (shard, replica_id) = text.split_once('/').expect("shard/replica ID");
    (ShardId(parse(shard)), ReplicaId(parse(replica_id)))
}

fn keeper_named(text: &str) -> (ShardId, Keeper) {
    let (replica, epoch) = text.split_once('@').expect("shard/replica ID@epoch");
    let (shard, replica_id) = tombstone_named(replica);
    (shard, Keeper { epoch: parse(epoch), replica_id })
}

fn show<E: SystemEntity>(value: &[u8], words: impl Fn(E) -> String) -> String {
    words(E::decode(value).expect("entities are well formed"))
}

/// Formats a replica. An initial voter of a shard without a membership change has no annotations.
fn show_replica(replica: &ShardReplica) -> String {
    let remarks = [
        ("old", replica.in_old_set),
        ("new", replica.in_new_set),
        ("learner", replica.role == ReplicaRole::Learner),
        ("added", replica.is_added),
    ];
    let remarks: Vec<&str> =
        remarks.iter().filter(|(_, holds)| *holds).map(|(word, _)| *word).collect();
    let ShardReplica { replica_id, node, .. } = replica;
    match remarks[..] {
        ["new"] => format!(" {replica_id}@{node}"),
        _ => format!(" {replica_id}@{node}({})", remarks.join(",")),
    }
}

fn show_vault_move(record: &VaultMoveEntity) -> String {
    let VaultMoveEntity { id, source, target, vaults, decision } = record;
    let vaults = vaults.iter().map(|one| format!(" {}@{}", one.vault, one.owner_epoch));
    let vaults = vaults.collect::<String>();
    let decision = match decision {
        VaultMoveDecision::Target(tips) => {
            let heights = tips.iter().map(|tip| format!(" {}", tip.height));
            format!("Target{}", heights.collect::<String>())
        }
        other => format!("{other:?}"),
    };
    format!("{id}: {source} to {target}:{vaults} {decision}")
}

fn vault_named(text: &str) -> VaultRef {
    let (namespace, vault) = text.split_once('/').expect("namespace/vault");
    VaultRef::new(parse(namespace), vault.parse().expect("a number"))
}

/// A node whose store and public key are named by a letter.
fn node(name: &str, store: &str, key: &str) -> RegisterNode {
    RegisterNode {
        name: name.to_owned(),
        store_id: StoreId([store.as_bytes()[0]; 16]),
        public_key: [key.as_bytes()[0]; 32],
        address: format!("{name}:1"),
        zone: String::new(),
    }
}

/// A cluster bootstrapped by nodes with these names.
pub(crate) fn bootstrapped_by(names: &[&str]) -> BootstrapCluster {
    BootstrapCluster {
        cluster: ClusterId([0xc1; 16]),
        bootstrapped_at_ns: TIME_NS,
        feature_level: 1,
        replication_factor: 3,
        data_shards: 8,
        threshold: Threshold::Majority,
        domain: "test.ledger".to_owned(),
        initial_members: names.iter().map(|name| node(name, name, name)).collect(),
    }
}

fn reply(result: &SystemResult, unchanged: bool) -> String {
    let suffix = if unchanged { ", nothing changed" } else { "" };
    match result {
        SystemResult::ClusterBootstrapped { .. } => "founded".to_owned(),
        SystemResult::NodeRegistered { node, created: true } => format!("node {node} created"),
        SystemResult::NodeRegistered { node, .. } => format!("node {node} known{suffix}"),
        SystemResult::ShardsReady { data_shards, created } => {
            let new = match created[..] {
                [first, .., last] if created.len() > 9 => format!(" {first}..{last}"),
                _ => created.iter().map(|shard| format!(" {shard}")).collect(),
            };
            format!("{data_shards} shards, new:{new}{suffix}")
        }
        SystemResult::NamespaceCreated { namespace, shard, owner_epoch } => {
            assert_eq!(*owner_epoch, FIRST_OWNER_EPOCH);
            format!("namespace {namespace} on shard {shard}{suffix}")
        }
        SystemResult::NamespaceRenamed { namespace } => format!("renamed {namespace}{suffix}"),
        SystemResult::VaultPlaced { vault, shard, owner_epoch, pending, created } => {
            let pending = if *pending { " pending" } else { "" };
            let created = if *created { " created" } else { "" };
            format!("vault {vault} on {shard} epoch {owner_epoch}{pending}{created}{suffix}")
        }
        SystemResult::VaultToRestore { vault, log_epoch, created } => {
            let created = if *created { " created" } else { "" };
            format!("restore {vault} log epoch {log_epoch}{created}{suffix}")
        }
        SystemResult::VaultActivated { vault, owner_epoch } => {
            format!("active {vault} epoch {owner_epoch}{suffix}")
        }
        SystemResult::VaultDeleting { vault, deleted_at_ns } => {
            assert_eq!(*deleted_at_ns, TIME_NS);
            format!("vault {vault} deleted{suffix}")
        }
        SystemResult::NamespaceDeleting { namespace, deleted_at_ns } => {
            assert_eq!(*deleted_at_ns, TIME_NS);
            format!("namespace {namespace} deleted{suffix}")
        }
        SystemResult::NodeStateSet => format!("set{suffix}"),
        SystemResult::NodeRetired { node } => format!("retired {node}{suffix}"),
        SystemResult::ReplicationFactorSet { factor } => format!("factor {factor}{suffix}"),
        SystemResult::VaultDeletionFinished { vault } => format!("ended {vault}{suffix}"),
        SystemResult::GrantsChanged => format!("granted{suffix}"),
        SystemResult::AccessModeSet { is_closed: true } => format!("closed{suffix}"),
        SystemResult::AccessModeSet { .. } => format!("open{suffix}"),
        SystemResult::Rejected(rejection) => {
            assert!(unchanged, "a rejected command must not change anything");
            format!("refused: {rejection}")
        }
        _ => member_response(result, suffix),
    }
}

fn member_response(result: &SystemResult, suffix: &str) -> String {
    match result {
        SystemResult::ReplicasChanging { shard, epoch, added } => {
            let added: String = added.iter().map(|id| format!(" {id}")).collect();
            let verb = if added.is_empty() { "adds nobody" } else { "adds" };
            format!("shard {shard} epoch {epoch} {verb}{added}")
        }
        SystemResult::ReplicasChanged { shard, epoch } => {
            format!("shard {shard} epoch {epoch} is settled{suffix}")
        }
        SystemResult::TombstonesRemoved { node } => {
            format!("tombstones of node {node} removed{suffix}")
        }
        SystemResult::BundleLinkStored { sequence } => format!("link of bundle {sequence}{suffix}"),
        SystemResult::FeatureLevelRaised { level } => format!("level {level}{suffix}"),
        SystemResult::SiblingReady { shard, created: true } => format!("shard {shard} created"),
        SystemResult::SiblingReady { shard, .. } => format!("shard {shard}{suffix}"),
        SystemResult::VaultMoveBegun { id } => format!("move {id}{suffix}"),
        SystemResult::VaultMoveDecided { owner, .. } if *owner == ShardId(1) => {
            format!("stays on {owner}{suffix}")
        }
        SystemResult::VaultMoveDecided { owner, .. } => format!("goes to {owner}{suffix}"),
        SystemResult::VaultMoveEnded { id } => format!("move {id} ended{suffix}"),
        SystemResult::ShardClosing { shard } => format!("shard {shard} is being closed"),
        SystemResult::RelocationBegun { transit } => {
            format!("relocation by shard {transit}{suffix}")
        }
        SystemResult::RelocationEnded { transit } => {
            format!("relocation by shard {transit} ended{suffix}")
        }
        SystemResult::ShardClosed { shard } => format!("shard {shard} closed{suffix}"),
        SystemResult::VaultsReopened { shard } => format!("reopened {shard}{suffix}"),
        _ => panic!("cannot format result {result:?}"),
    }
}
