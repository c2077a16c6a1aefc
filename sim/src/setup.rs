//! The commands that create the first `_system` entities and every vault, before any fault.
//!
//! They are ordinary log commands, and are retried until each is applied.

use ledger_meta::commands::{
    ActivateVault, BootstrapCluster, CreateNamespace, CreateShards, CreateSibling, CreateVault,
    InitialMember, Retention, SystemCommand,
};
use ledger_proof::Threshold;
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::init_vault::InitVault;
use ledger_shard_core::effects::Input;
use ledger_shard_core::entry::Command;
use ledger_types::{ClusterId, NamespaceId, ShardId, StoreId, VaultId, VaultRef};

use crate::swarm::Swarm;
use crate::workload::{EPOCH, Waiter};
use crate::world::World;

/// A setup command that must be applied before the workload starts.
pub(crate) struct Step {
    shard: ShardId,
    command: Vec<u8>,
    /// True while the command is in flight. It is resent if the outcome is unknown.
    pub(crate) is_requested: bool,
    pub(crate) is_done: bool,
}

/// The setup commands that must be applied before the workload starts.
pub(crate) fn steps(swarm: &Swarm, moves_vaults: bool) -> Vec<Step> {
    let mut steps: Vec<Step> = directory(swarm, moves_vaults)
        .iter()
        .map(|command| {
            let body = command.encode().expect("the initial metadata commands are valid");
            step(ShardId::SYSTEM, VaultRef::SYSTEM, CommandKind::System, &body)
        })
        .collect();
    for shard in 1..swarm.shards.len() as u64 {
        steps.extend((0..swarm.vaults_per_shard).map(|vault| {
            let body = InitVault::default().encode();
            step(ShardId(shard), VaultRef::new(shard, vault), CommandKind::InitVault, &body)
        }));
    }
    steps
}

fn step(shard: ShardId, vault: VaultRef, kind: CommandKind, body: &[u8]) -> Step {
    let command = Command { kind: kind as u8, vault, owner_epoch: EPOCH, body }.encode();
    Step { shard, command, is_requested: false, is_done: false }
}

/// The first entities of `_system`. It only has to know the vaults if they move.
fn directory(swarm: &Swarm, moves_vaults: bool) -> Vec<SystemCommand> {
    let initial_member = |place: usize| InitialMember {
        name: format!("node{place}"),
        store_id: StoreId([place as u8 + 1; 16]),
        public_key: [place as u8 + 1; 32],
        address: format!("node{place}.example:7000"),
        zone: String::new(),
    };
    let found = BootstrapCluster {
        cluster: ClusterId([1; 16]),
        bootstrapped_at_ns: 1_767_000_000_000_000_000,
        feature_level: 1,
        replication_factor: 3,
        data_shards: swarm.shards.len() as u32 - 1,
        threshold: Threshold::Majority,
        domain: "sim.example".to_owned(),
        initial_members: (0..swarm.nodes).map(initial_member).collect(),
    };
    let data_shards = found.data_shards;
    let created =
        |count| SystemCommand::CreateShards(CreateShards { count, replication_factor: 3 });
    let mut commands = vec![SystemCommand::BootstrapCluster(found)];
    if !moves_vaults {
        commands.push(created(data_shards));
        return commands;
    }
    // One after the other: `_system` places a vault on the emptiest shard, which is the newest.
    for shard in 1..=data_shards {
        commands.push(match shard {
            2 => SystemCommand::CreateSibling(CreateSibling { shard: ShardId(1) }),
            _ => created(shard),
        });
        commands.extend(vaults_of(shard.into(), swarm.vaults_per_shard));
    }
    commands
}

/// Creates the vaults that begin in a shard: those of the namespace with the same number.
fn vaults_of(shard: u64, count: u64) -> Vec<SystemCommand> {
    let (name, home) = (format!("home{shard}"), Some(ShardId(shard)));
    // This also creates vault 0.
    let mut commands = vec![SystemCommand::CreateNamespace(CreateNamespace { name, shard: home })];
    for number in 0..count {
        let (namespace, vault) = (NamespaceId(shard), Some(VaultId(number)));
        if number > 0 {
            let create = CreateVault { namespace, vault, retention: Retention::KEEP_ALL };
            commands.push(SystemCommand::CreateVault(create));
        }
        let (vault, owner_epoch) = (VaultRef::new(shard, number), EPOCH);
        commands.push(SystemCommand::ActivateVault(ActivateVault { vault, owner_epoch }));
    }
    commands
}

impl World {
    /// Sends the steps that are not done, one at a time per shard. True once all are.
    pub(crate) fn drive_setup(&mut self) -> bool {
        let mut shards_requested = Vec::new();
        for number in 0..self.setup.len() {
            let step = &self.setup[number];
            let shard = step.shard;
            if step.is_done || shards_requested.contains(&shard) {
                continue;
            }
            shards_requested.push(shard);
            if step.is_requested {
                continue;
            }
            let Some(place) = self.leader_place(shard) else { continue };
            let command = step.command.clone();
            let token = self.clients.token(place, Waiter::Setup { step: number });
            let deadline_ms = self.nodes[place].clock.now(self.now).monotonic_ms + 1_000;
            self.setup[number].is_requested = true;
            self.give(place, Input::Propose { shard, token, command, deadline_ms });
        }
        self.setup.iter().all(|step| step.is_done)
    }
}
