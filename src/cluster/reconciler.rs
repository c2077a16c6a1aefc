//! Reconciles the actual state with the cluster metadata: replicas on this node, members of shards, and vaults.
//!
//! Owns no state except its running tasks: every step is derived from the metadata again and is idempotent, so that any
//! node can continue where another stopped. Must never delete anything but replicas with a confirmed tombstone, nor let
//! one shard wait for another.

mod members;
pub mod removed_replicas;
mod vaults;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_proof::system_entity::{NodeEntity, NodeState, ShardEntity, ShardReplica};
use ledger_shard::boot::{BootError, create_shard};
use ledger_shard::system::entity::DATA_SHARDS_KEY;
use ledger_shard::{
    BootstrapCluster, CreateShards, Founder, Replica, ReplicaBoot, Store, SystemCommand,
    SystemResult,
};
use ledger_types::{NodeId, ShardId};
use tracing::{info, warn};

use super::commands::propose_system;
use super::redundancy::cluster_setting;
use super::side_tasks::SideTasks;
use super::{ClusterAccess, feature_level};
use crate::config::Config;
use crate::lifecycle::scan_schedule::ScanSchedule;
use crate::membership::record::Voter;
use crate::membership::{GenesisPromise, PeerState};

/// Pause between checks when nothing changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Pause between checks while the members of a shard change: each step is an entry of the shard's log.
const POLL_INTERVAL_AT_CHANGE: Duration = Duration::from_millis(50);

/// What this node tells or asks the leader of `_system` beside everything else.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    Members(ShardId),
    /// Replicas that are destroyed.
    Tombstones,
}

/// What a scan of the shards has left to do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Backlog {
    /// Nothing, until the metadata or a replica changes.
    None,
    /// A step must be repeated or checked.
    Pending,
    /// The members of a shard are changing.
    MembersChanging,
}

/// Reconciles one node with its cluster.
pub struct Reconciler {
    /// The cluster.
    pub access: ClusterAccess,
    /// The settings with which this node founds a cluster, and its own listener.
    pub config: Config,
    /// The store in which new replicas are created.
    pub store: Arc<Store>,
    /// This node's standing.
    pub peers: Arc<PeerState>,
    /// What the founders promised.
    pub genesis: GenesisPromise,
}

impl Reconciler {
    /// Repeats the checks until the task is aborted.
    pub async fn run(self: Arc<Reconciler>) {
        let access = &self.access;
        let found = self.found_command();
        let mut revisions = access.directory.subscribe();
        let mut remembered = self.peers.remembered_addresses().unwrap_or_default();
        let (mut vault_tasks, mut reports) = (SideTasks::default(), SideTasks::default());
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

    /// Takes the steps that need a look at every shard. `leads` is true on the leader of `_system`.
    async fn scan_shards(&self, leads: bool, reports: &mut SideTasks<Subject>) -> Backlog {
        let access = &self.access;
        let mut backlog = self.start_replicas(reports).max(members::name_members(access, reports));
        // Nodes of the release before do not know the log entries that change members.
        if !feature_level::is_elastic(&access.directory.copy) {
            return backlog;
        }
        if leads {
            backlog = backlog.max(members::replace_replicas(access).await);
        }
        backlog.max(members::follow_directory(access, self.config.listen_addr, reports))
    }

    /// Has the tombstones of destroyed replicas removed, once the cluster's feature level allows it.
    fn report_destroyed(&self, reports: &mut SideTasks<Subject>) {
        if !feature_level::is_elastic(&self.access.directory.copy) {
            return;
        }
        let destroyed = removed_replicas::destroyed(&self.access, &self.store);
        if !destroyed.is_empty() {
            let report = removed_replicas::report(self.access.clone(), destroyed);
            reports.begin(Subject::Tombstones, report);
        }
    }

    /// The first command of the metadata shard, from the genesis that all founders promised.
    fn found_command(&self) -> BootstrapCluster {
        let genesis = &self.genesis;
        let founders = genesis.founders().iter();
        BootstrapCluster {
            cluster: genesis.cluster(),
            domain: genesis.domain().to_owned(),
            founded_at_ns: genesis.founded_at_ns(),
            feature_level: feature_level::known().into(),
            replication_factor: self.replication_factor(),
            data_shards: self.config.shards,
            threshold: self.config.note_threshold,
            founders: founders
                .map(|founder| Founder {
                    name: founder.name.clone(),
                    store_id: founder.store,
                    address: founder.address.clone(),
                    public_key: founder.public_key,
                    zone: founder.zone.clone(),
                })
                .collect(),
        }
    }

    fn replication_factor(&self) -> u8 {
        u8::try_from(self.config.replication_factor).expect("the setting is at most 7")
    }

    /// Stores the addresses of the other nodes for a start at which no configured one answers.
    fn remember_addresses(&self, remembered: &mut Vec<(NodeId, String)>) {
        let addresses = self.access.directory.addresses(self.access.identity.node);
        if addresses.is_empty() || addresses == *remembered {
            return;
        }
        match self.peers.remember_addresses(&addresses) {
            Ok(()) => *remembered = addresses,
            Err(error) => warn!(%error, "addresses of other nodes cannot be kept"),
        }
    }

    /// Stores the voters of the metadata shard, and stops this node if it was removed. Relies only on the local replica
    /// of the metadata, which a majority has written; a copy from another node is only that node's claim.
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
            warn!(%error, "the directory's voters cannot be kept");
        }
    }

    /// Starts replicas that the metadata places on this exact store and that do not run yet.
    fn start_replicas(&self, tasks: &mut SideTasks<Subject>) -> Backlog {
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
                // A replica that nobody asked for would keep the right one away.
                let task = members::confirm(self.access.clone(), shard.clone());
                tasks.begin(Subject::Members(shard.id), task);
                continue;
            }
            let record = first_record(&shard, ours);
            match create_shard(&self.store, &record, &[]) {
                Ok(()) => {
                    info!(shard = shard.id.0, replica_id = ours.replica_id.0, "shard created");
                    self.access.shards.start(record);
                    if leads_first(&shard, ours) {
                        self.access.shards.campaign(shard.id);
                    }
                }
                // It runs already, or is about to: its rows existed at boot. Or the node had the shard before, and that
                // replica is not destroyed yet.
                Err(BootError::Exists { .. }) => {}
                Err(error) => warn!(shard = shard.id.0, %error, "a shard cannot be created"),
            }
        }
        backlog
    }

    /// The tasks of the metadata shard's leader.
    async fn lead(&self, found: &BootstrapCluster, vault_tasks: &mut SideTasks<ShardId>) {
        let directory = &self.access.directory.copy;
        if directory.cluster().is_none() {
            system(&self.access, &SystemCommand::BootstrapCluster(found.clone())).await;
            return;
        }
        self.create_first_shards().await;
        vaults::begin(vault_tasks, &self.access, directory);
    }

    /// Creates the next of the shards with which the cluster was founded. Their number comes from the metadata, so that
    /// any leader resumes after a timeout or an election. Later shards are created by operators.
    async fn create_first_shards(&self) {
        let count = cluster_setting(&self.access.reader, DATA_SHARDS_KEY).unwrap_or(0);
        let Ok(count) = u32::try_from(count) else { return };
        // One of the existing shards is `_system`.
        if self.access.directory.copy.shard_count() > count as usize {
            return;
        }
        let command = CreateShards { count, replication_factor: self.replication_factor() };
        match propose_system(&self.access.shards, &SystemCommand::CreateShards(command)).await {
            Ok(SystemResult::Refused(refusal)) => {
                warn!(%refusal, "failed to create the first shards")
            }
            Ok(_) => {}
            Err(refusal) => info!(?refusal, "failed to create the first shards; retrying"),
        }
    }
}

/// The initial boot record of a replica without rows here.
///
/// A shard begins with the voters that its entity was created with, and every founding replica must begin with exactly
/// these. So only the original entity may be used for that: its epoch is 1 and no replica was added. A replica that
/// sees a later one begins with an empty configuration and gets a snapshot; so does a founding replica that was offline
/// until then. To begin as a voter of the current configuration, at the start of the log, would be to vote for a
/// history that the shard never had.
fn first_record(shard: &ShardEntity, ours: &ShardReplica) -> ReplicaBoot {
    let table = shard.replicas.iter();
    let table = table.map(|one| Replica { replica_id: one.replica_id, node: one.node }).collect();
    let is_as_made = shard.epoch == 1 && !shard.replicas.iter().any(|replica| replica.is_added);
    match is_as_made {
        true => ReplicaBoot::new_shard(shard.id, ours.replica_id, table),
        false => ReplicaBoot::added_replica(shard.id, ours.replica_id, table),
    }
}

/// True for the voter that a new shard prefers as its leader: by number, so that leaders are spread.
fn leads_first(shard: &ShardEntity, ours: &ShardReplica) -> bool {
    let place = shard.id.0 % shard.replicas.len() as u64;
    let place = usize::try_from(place).expect("below a length");
    shard.replicas[place].replica_id == ours.replica_id
}

async fn system(access: &ClusterAccess, command: &SystemCommand) {
    match propose_system(&access.shards, command).await {
        Ok(SystemResult::Refused(refusal)) => {
            warn!(%refusal, "the directory refused a command of its own leader");
        }
        Ok(_) => {}
        // Leadership changed or the disk is slow; the next check finds the remaining work.
        Err(refusal) => info!(?refusal, "a directory command was not applied"),
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::ReplicaId;

    use super::*;

    fn replica(number: u64, is_added: bool) -> ShardReplica {
        ShardReplica {
            is_added,
            ..ShardReplica::founding(NodeId(number), ReplicaId(1000 + number))
        }
    }

    #[test]
    fn each_of_the_first_shards_is_led_by_another_voter() {
        let replicas: Vec<ShardReplica> = (1..=3).map(|number| replica(number, false)).collect();
        let leaders = |id| -> Vec<u64> {
            let shard = ShardEntity { id: ShardId(id), epoch: 1, replicas: replicas.clone() };
            let leads = replicas.iter().filter(|one| leads_first(&shard, one));
            leads.map(|one| one.node.0).collect()
        };
        assert_eq!([1, 2, 3, 4].map(leaders), [[2], [3], [1], [2]]);
    }

    #[test]
    fn only_a_shard_as_it_was_made_is_founded() {
        let shard = |epoch, replicas: Vec<ShardReplica>| {
            let entity = ShardEntity { id: ShardId(3), epoch, replicas };
            first_record(&entity, &entity.replicas[0])
        };
        let founding = || vec![replica(1, false), replica(2, false)];
        let made = shard(1, founding());
        assert_eq!(made.conf_state.voters, [1001, 1002]);
        assert_eq!((made.applied, made.truncated), (5, ReplicaBoot::FIRST));
        for later in [shard(3, founding()), shard(1, vec![replica(1, true), replica(2, false)])] {
            assert!(later.conf_state.voters.is_empty(), "it knows of no configuration");
            assert_eq!((later.applied, later.truncated, later.replicas.len()), (0, (0, 0), 2));
            assert_eq!((later.shard, later.replica_id), (ShardId(3), ReplicaId(1001)));
        }
    }
}
