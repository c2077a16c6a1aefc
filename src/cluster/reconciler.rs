//! Reconciliation loop: brings local replicas, shard membership and vaults in line with the cluster metadata.
//!
//! Like a Kubernetes controller, it is level-triggered. Every step is derived from the metadata and is idempotent, so
//! any node can resume where another stopped. Steps that wait for a peer run in separate tasks, so that shards do not
//! block each other. Only replicas with a confirmed tombstone are ever deleted.

mod members;
pub mod removed_replicas;
mod vaults;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_meta::commands::entity::DATA_SHARDS_KEY;
use ledger_meta::commands::{
    BootstrapCluster, CreateShards, InitialMember, SystemCommand, SystemResult,
};
use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity, ShardReplica};
use ledger_shard::boot::{BootError, create_shard};
use ledger_shard::{Replica, ReplicaBoot, Store};
use ledger_types::{NodeId, ShardId};
use tracing::{info, warn};

use super::commands::propose_system;
use super::keyed_tasks::KeyedTasks;
use super::redundancy::cluster_setting;
use super::{ClusterAccess, feature_level};
use crate::config::Config;
use crate::lifecycle::scan_schedule::ScanSchedule;
use crate::membership::record::Voter;
use crate::membership::{GenesisPromise, PeerState};

/// Interval between checks when nothing changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between checks during a membership change, in which each step is one entry of the shard's log.
const POLL_INTERVAL_AT_CHANGE: Duration = Duration::from_millis(50);

/// The key of a background request to `_system`. At most one runs per key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    Members(ShardId),
    /// The report of destroyed replicas, which removes their tombstones.
    Tombstones,
}

/// The work that remains after a scan of the shards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Backlog {
    /// No work remains until the metadata or a replica changes.
    None,
    /// A step must be repeated or checked.
    Pending,
    /// A membership change is in progress.
    MembersChanging,
}

/// Reconciles one node with its cluster.
pub struct Reconciler {
    /// Handles to the local shards, the metadata and peers.
    pub access: ClusterAccess,
    /// The settings with which this node bootstraps a cluster, and its listen address.
    pub config: Config,
    /// The store in which new replicas are created.
    pub store: Arc<Store>,
    /// This node's membership state.
    pub peers: Arc<PeerState>,
    /// The cluster's genesis.
    pub genesis: GenesisPromise,
}

impl Reconciler {
    /// Repeats the checks until the task is aborted.
    pub async fn run(self: Arc<Reconciler>) {
        let access = &self.access;
        let found = self.bootstrap_command();
        let mut revisions = access.directory.subscribe();
        let mut remembered = self.peers.remembered_addresses().unwrap_or_default();
        let (mut vault_tasks, mut reports) = (KeyedTasks::default(), KeyedTasks::default());
        let mut schedule = ScanSchedule::default();
        loop {
            self.remember_addresses(&mut remembered);
            self.check_membership();
            let leads = access.leaders.leader(ShardId::SYSTEM) == Some(access.identity.node);
            let versions = (access.directory.revision(), access.shards.status_version(), leads);
            let backlog = match schedule.is_due(versions, Instant::now()) {
                true => self.scan_shards(leads, &mut reports).await,
                false => Backlog::None,
            };
            if backlog != Backlog::None {
                schedule.repeat();
            }
            if leads {
                self.lead(&found, &mut vault_tasks).await;
            }
            self.report_destroyed(&mut reports);
            let is_changing = backlog == Backlog::MembersChanging;
            let pause = if is_changing { POLL_INTERVAL_AT_CHANGE } else { POLL_INTERVAL };
            tokio::select! {
                _ = revisions.changed() => {}
                () = vault_tasks.ended() => {}
                () = reports.ended() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Runs the steps that need a scan of all shards. `leads` is true on the leader of `_system`.
    async fn scan_shards(&self, leads: bool, reports: &mut KeyedTasks<Subject>) -> Backlog {
        let access = &self.access;
        let mut backlog = self.start_replicas(reports).max(members::name_members(access, reports));
        // Nodes of the previous release do not support the log entries for membership changes.
        if !feature_level::is_elastic(&access.directory.copy) {
            return backlog;
        }
        if leads {
            backlog = backlog.max(members::replace_replicas(access).await);
        }
        backlog.max(members::follow_directory(access, self.config.listen_addr, reports))
    }

    /// Reports destroyed replicas so that their tombstones are removed, once the cluster's feature level allows it.
    fn report_destroyed(&self, reports: &mut KeyedTasks<Subject>) {
        if !feature_level::is_elastic(&self.access.directory.copy) {
            return;
        }
        let destroyed = removed_replicas::destroyed(&self.access, &self.store);
        if !destroyed.is_empty() {
            let report = removed_replicas::report(self.access.clone(), destroyed);
            reports.begin(Subject::Tombstones, report);
        }
    }

    /// The first command of `_system`, built from the genesis.
    fn bootstrap_command(&self) -> BootstrapCluster {
        let genesis = &self.genesis;
        let initial_members = genesis.initial_members().iter();
        BootstrapCluster {
            cluster: genesis.cluster(),
            domain: genesis.domain().to_owned(),
            bootstrapped_at_ns: genesis.bootstrapped_at_ns(),
            feature_level: feature_level::known().into(),
            replication_factor: self.replication_factor(),
            data_shards: self.config.shards,
            threshold: self.config.note_threshold,
            initial_members: initial_members
                .map(|initial_member| InitialMember {
                    name: initial_member.name.clone(),
                    store_id: initial_member.store,
                    address: initial_member.address.clone(),
                    public_key: initial_member.public_key,
                    zone: initial_member.zone.clone(),
                })
                .collect(),
        }
    }

    fn replication_factor(&self) -> u8 {
        u8::try_from(self.config.replication_factor).expect("the setting is at most 7")
    }

    /// Persists the peers' addresses, as a fallback for a start at which no configured address responds.
    fn remember_addresses(&self, remembered: &mut Vec<(NodeId, String)>) {
        let addresses = self.access.directory.addresses(self.access.identity.node);
        if addresses.is_empty() || addresses == *remembered {
            return;
        }
        match self.peers.remember_addresses(&addresses) {
            Ok(()) => *remembered = addresses,
            Err(error) => warn!(%error, "failed to persist peer addresses"),
        }
    }

    /// Persists the voters of `_system`, and stops this node if it was removed. Relies only on the local replica of
    /// `_system`, which a quorum has written; metadata from a peer is unverified.
    fn check_membership(&self) {
        let directory = &self.access.directory.copy;
        if !directory.holds_all_vaults() {
            return;
        }
        let own = directory.node(self.access.identity.node);
        if own.is_some_and(|own| own.state == NodeState::Removed) {
            self.peers.leave_as_removed();
        }
        let Some(shard) = directory.shard(ShardId::SYSTEM) else { return };
        let sets = shard.voter_sets();
        let entities = sets[0].iter().map(|node| directory.node(*node));
        let voter = |entity: Arc<NodeEntity>| Voter {
            node: entity.id,
            store: entity.store_id,
            public_key: entity.public_key,
        };
        let Some(voters) = entities.map(|entity| entity.map(voter)).collect::<Option<Vec<_>>>()
        else {
            return;
        };
        if let Err(error) = self.peers.remember_voters(&voters) {
            warn!(%error, "failed to persist the voters of _system");
        }
    }

    /// Starts replicas that the metadata places on this exact store and that do not run yet.
    fn start_replicas(&self, tasks: &mut KeyedTasks<Subject>) -> Backlog {
        let directory = &self.access.directory.copy;
        let node = self.access.identity.node;
        let registered = directory.node(node).is_some_and(|entity| {
            entity.store_id == self.store.id() && entity.state != NodeState::Removed
        });
        let mut backlog = Backlog::None;
        if !registered {
            return backlog;
        }
        for shard in directory.shards() {
            let ours = shard.replica_on(node).filter(|replica| !replica.is_given_up());
            let (Some(ours), None) = (ours, self.access.shards.status(shard.id)) else { continue };
            backlog = Backlog::Pending;
            if !members::is_certain(&self.access, &shard) {
                // Confirm first: a replica created from forged metadata would block the real one.
                let task = members::confirm(self.access.clone(), shard.clone());
                tasks.begin(Subject::Members(shard.id), task);
                continue;
            }
            let record = first_record(&shard, ours);
            match create_shard(&self.store, &record, &[]) {
                Ok(()) => {
                    info!(
                        shard = shard.id.0,
                        replica_id = ours.replica_id.0,
                        "created local replica"
                    );
                    self.access.shards.start(record);
                    if leads_first(&shard, ours) {
                        self.access.shards.campaign(shard.id);
                    }
                }
                // Either the replica existed at boot and is running or starting, or an earlier replica of the shard on
                // this node is not destroyed yet.
                Err(BootError::Exists { .. }) => {}
                Err(error) => warn!(shard = shard.id.0, %error, "failed to create local replica"),
            }
        }
        backlog
    }

    /// The tasks of the metadata shard's leader.
    async fn lead(&self, found: &BootstrapCluster, vault_tasks: &mut KeyedTasks<ShardId>) {
        let directory = &self.access.directory.copy;
        if directory.cluster().is_none() {
            system(&self.access, &SystemCommand::BootstrapCluster(found.clone())).await;
            return;
        }
        self.create_first_shards().await;
        vaults::begin(vault_tasks, &self.access, directory);
    }

    /// Creates the next batch of the cluster's initial shards. Their count comes from the metadata, so that any leader
    /// can resume after a timeout or an election.
    async fn create_first_shards(&self) {
        let count = cluster_setting(&self.access.reader, DATA_SHARDS_KEY).unwrap_or(0);
        let Ok(count) = u32::try_from(count) else { return };
        // One of the existing shards is `_system`.
        if self.access.directory.copy.shard_count() > count as usize {
            return;
        }
        let command = CreateShards { count, replication_factor: self.replication_factor() };
        match propose_system(&self.access.shards, &SystemCommand::CreateShards(command)).await {
            Ok(SystemResult::Rejected(rejection)) => {
                warn!(%rejection, "failed to create the first shards")
            }
            Ok(_) => {}
            Err(rejection) => info!(?rejection, "failed to create the first shards; retrying"),
        }
    }
}

/// The boot record of a new local replica.
///
/// All initial replicas of a shard must start with exactly the same voters, so only the original entity (epoch 1, no
/// added replica) may seed the configuration. A replica that sees a later entity starts with an empty configuration and
/// receives a snapshot, even if it is an initial replica that was offline until then. Starting at the beginning of the
/// log with the current voters would vote for a history that the shard never had.
fn first_record(shard: &ShardEntity, ours: &ShardReplica) -> ReplicaBoot {
    let table = shard.replicas.iter();
    let table = table.map(|one| Replica { replica_id: one.replica_id, node: one.node }).collect();
    let is_as_made = shard.epoch == 1 && !shard.replicas.iter().any(|replica| replica.is_added);
    match is_as_made {
        true => ReplicaBoot::new_shard(shard.id, ours.replica_id, table),
        false => ReplicaBoot::added_replica(shard.id, ours.replica_id, table),
    }
}

/// True for the voter that campaigns first in a new shard. It is chosen by shard ID, so that leaders are spread.
fn leads_first(shard: &ShardEntity, ours: &ShardReplica) -> bool {
    let index = shard.id.0 % shard.replicas.len() as u64;
    let index = usize::try_from(index).expect("below a length");
    shard.replicas[index].replica_id == ours.replica_id
}

async fn system(access: &ClusterAccess, command: &SystemCommand) {
    match propose_system(&access.shards, command).await {
        Ok(SystemResult::Rejected(rejection)) => {
            warn!(%rejection, "metadata command was rejected by _system");
        }
        Ok(_) => {}
        // Leadership changed or the disk is slow; the next check finds the remaining work.
        Err(rejection) => info!(?rejection, "failed to propose metadata command; will retry"),
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::ReplicaId;

    use super::*;

    fn replica(number: u64, is_added: bool) -> ShardReplica {
        ShardReplica {
            is_added,
            ..ShardReplica::bootstrapping(NodeId(number), ReplicaId(1000 + number))
        }
    }

    #[test]
    fn initial_leaders_rotate_over_voters() {
        let replicas: Vec<ShardReplica> = (1..=3).map(|number| replica(number, false)).collect();
        let leaders = |id| -> Vec<u64> {
            let shard = ShardEntity { id: ShardId(id), epoch: 1, replicas: replicas.clone() };
            let leads = replicas.iter().filter(|one| leads_first(&shard, one));
            leads.map(|one| one.node.0).collect()
        };
        assert_eq!([1, 2, 3, 4].map(leaders), [[2], [3], [1], [2]]);
    }

    #[test]
    fn boot_record_has_voters_only_for_original_entity() {
        let shard = |epoch, replicas: Vec<ShardReplica>| {
            let entity = ShardEntity { id: ShardId(3), epoch, replicas };
            first_record(&entity, &entity.replicas[0])
        };
        let bootstrapping = || vec![replica(1, false), replica(2, false)];
        let made = shard(1, bootstrapping());
        assert_eq!(made.conf_state.voters, [1001, 1002]);
        assert_eq!((made.applied, made.truncated), (5, ReplicaBoot::FIRST));
        for later in
            [shard(3, bootstrapping()), shard(1, vec![replica(1, true), replica(2, false)])]
        {
            assert!(later.conf_state.voters.is_empty(), "it knows of no configuration");
            assert_eq!((later.applied, later.truncated, later.replicas.len()), (0, (0, 0), 2));
            assert_eq!((later.shard, later.replica_id), (ShardId(3), ReplicaId(1001)));
        }
    }
}
