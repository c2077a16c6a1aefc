//! The first phase of a run, without faults: the cluster bootstraps, nodes join, and the clients' vaults are created.
//!
//! Each step is derived from the metadata, and its commands are idempotent.

use ledger_meta::commands::{
    BootstrapCluster, CreateNamespaceAs, CreateShards, CreateVault, Retention, SystemCommand,
};
use ledger_proof::Threshold;
use ledger_proof::system_entity::VaultState;
use ledger_shard_core::entry::FEATURE_LEVEL;
use ledger_types::{ClusterId, NamespaceId, VaultRef};

use crate::clock::Micros;
use crate::members::BOOTSTRAPPED_AT_NS;
use crate::node::Node;
use crate::world::World;

/// The namespace of the clients' vaults.
pub(crate) const NAMESPACE: NamespaceId = NamespaceId(1);
/// The ID of the simulated cluster.
pub(crate) const CLUSTER: ClusterId = ClusterId([1; 16]);
/// The domain of log origins and signer names.
pub(crate) const DOMAIN: &str = "sim.example";
/// Polls after which the planner's cooldown for splits has usually passed. Under faults it would rarely end.
const SPLIT_COOLDOWN_POLLS: u64 = 90;
/// Simulated time by which the setup must be complete.
const SETUP_TIMEOUT_US: Micros = 240_000_000;

impl World {
    /// Submits the commands of the next step. Returns true once all vaults are active.
    pub(crate) fn drive_setup(&mut self) -> bool {
        let Some(commands) = self.setup_commands() else { return true };
        commands.iter().for_each(|command| self.submit(command));
        if self.now > SETUP_TIMEOUT_US {
            self.fail("cluster starts", format!("{commands:?}, {:?}", self.metadata.vaults));
        }
        false
    }

    /// The commands of the next step, which may only wait; `None` if the setup is complete.
    fn setup_commands(&self) -> Option<Vec<SystemCommand>> {
        let metadata = &self.metadata;
        let replication_factor = self.swarm.replication_factor as u8;
        let is_joining = |node: &Node| !node.is_registered() && !node.is_absent;
        if metadata.nodes.is_empty() || self.nodes.iter().any(is_joining) {
            return Some(Vec::new());
        }
        if metadata.shards.len() == 1 {
            let count = self.swarm.data_shards as u32;
            return Some(vec![SystemCommand::CreateShards(CreateShards {
                count,
                replication_factor,
            })]);
        }
        if metadata.vaults.is_empty() {
            let create = CreateNamespaceAs { id: NAMESPACE, name: "clients".to_owned() };
            return Some(vec![SystemCommand::CreateNamespaceAs(create)]);
        }
        let create = |vault: &VaultRef| {
            let (vault, retention) = (Some(vault.vault), Retention::KEEP_ALL);
            SystemCommand::CreateVault(CreateVault { namespace: NAMESPACE, vault, retention })
        };
        let missing = self.clients.vaults.iter().filter(|one| !metadata.vaults.contains_key(one));
        let commands: Vec<SystemCommand> = missing.map(create).collect();
        let is_pending = metadata.vaults.values().any(|one| one.state != VaultState::Active);
        let is_early = self.swarm.may_split() && self.polls < SPLIT_COOLDOWN_POLLS;
        (is_pending || is_early || !commands.is_empty()).then_some(commands)
    }

    /// The command that the bootstrap controller proposes. It asks for no data shards, so that they can be spread
    /// over the nodes that join.
    pub(crate) fn bootstrap_command(&self) -> BootstrapCluster {
        let initial_members = &self.nodes[..self.swarm.initial_members];
        BootstrapCluster {
            cluster: CLUSTER,
            bootstrapped_at_ns: BOOTSTRAPPED_AT_NS,
            feature_level: FEATURE_LEVEL.into(),
            replication_factor: self.swarm.replication_factor as u8,
            data_shards: 0,
            threshold: Threshold::Majority,
            domain: DOMAIN.to_owned(),
            initial_members: initial_members.iter().map(Node::registration).collect(),
        }
    }
}
