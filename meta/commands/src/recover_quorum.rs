//! Recovery of shards that permanently lost their quorum.
//!
//! `RecoverQuorum` reduces each such shard to one surviving replica, and `ReopenVaults` then advances its vaults' log
//! epochs, once per recovery. Shards that still have a quorum are not touched. The proposer chooses the survivor,
//! because only it knows which replica is most up to date.

use std::collections::{BTreeMap, BTreeSet};

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::system_entity::{
    NodeEntity, NodeState, RecoveryEntity, ReplicaRole, ShardEntity, ShardReplica, VaultEntity,
    VaultState, bundle_key, bundle_link_key, node_key, recovery_key, shard_key, vault_key,
};
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};

use crate::draft::Draft;
use crate::entity::{DecommissionEntity, PendingEntity, decommission_key, pending_key};
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range, read_list};
use crate::nodes::{check_nodes, read_nodes, write_nodes};
use crate::replicas::{bury, check_epoch};
use crate::result::{PlanError, SystemFault, SystemRejection, SystemResult, increment, reject_if};
use crate::trust_bundles::{NS_PER_SECOND, put_next_bundle};
use crate::vault_move::{abort_undecided_transfers, read_vaults, write_vaults};

/// Maximum number of shards recovered by one command; enough for all shards of a large cluster.
const SURVIVORS_MAX: usize = 10_000;
const KEEPER_LEN: usize = 24;

/// The surviving replica from which a shard is recovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keeper {
    /// The shard's epoch when the replica was chosen. The command is rejected if it has changed.
    pub epoch: u64,
    /// ID of the surviving replica.
    pub replica_id: ReplicaId,
}

/// Removes permanently lost nodes, and reduces each shard that thereby loses its quorum to one surviving replica. This
/// is atomic, so that no lost replica can rejoin a shard that has continued without it.
///
/// Fields: `node count u16 ‖ node numbers u64`, strictly ascending, `‖ keeper count u16 ‖ (shard u64 ‖ epoch u64 ‖
/// replica ID u64)`, strictly ascending by shard, `‖ log epoch of _system u64`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoverQuorum {
    /// The permanently lost nodes.
    pub nodes: BTreeSet<NodeId>,
    /// The surviving replica of each shard that lost its quorum.
    pub keepers: BTreeMap<ShardId, Keeper>,
    /// The epoch of the log of `_system`, for the next trust bundle. Used if `_system` itself is among the shards.
    pub system_log_epoch: u64,
}

impl MetadataCommand for RecoverQuorum {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_nodes("nodes", &self.nodes)?;
        check_range("shards", self.keepers.len() as u64, 0..=SURVIVORS_MAX as u64)
    }

    #[expect(clippy::expect_used, reason = "`check` runs first")]
    fn write(&self, out: &mut Writer<'_>) {
        write_nodes(&self.nodes, out);
        out.u16(u16::try_from(self.keepers.len()).expect("checked against SURVIVORS_MAX"));
        for (shard, keeper) in &self.keepers {
            out.u64(shard.0);
            out.u64(keeper.epoch);
            out.u64(keeper.replica_id.0);
        }
        out.u64(self.system_log_epoch);
    }

    fn read(reader: &mut Reader<'_>) -> Result<RecoverQuorum, DecodeError> {
        let nodes = read_nodes(reader)?;
        let field = "shards";
        let keepers = read_list(reader, field, (SURVIVORS_MAX, KEEPER_LEN), |reader| {
            let (shard, epoch) = (ShardId(reader.u64("shard")?), reader.u64("shard epoch")?);
            Ok((shard, Keeper { epoch, replica_id: ReplicaId(reader.u64("replica id")?) }))
        })?;
        if !keepers.is_sorted_by(|(shard, _), (next, _)| shard < next) {
            return Err(DecodeError::Invalid {
                field,
                rule: "must be in strictly ascending order",
            });
        }
        let keepers = keepers.into_iter().collect();
        Ok(RecoverQuorum { nodes, keepers, system_log_epoch: reader.u64("log epoch")? })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        for &node in &self.nodes {
            let entity = draft.node(node)?;
            draft.put(node_key(node), &NodeEntity { state: NodeState::Removed, ..entity });
            let key = decommission_key(node);
            if draft.get::<DecommissionEntity>(&key)?.is_some() {
                draft.delete(key);
            }
        }
        let members = draft.nodes()?.into_iter().filter(|node| node.state != NodeState::Removed);
        let members: BTreeSet<NodeId> = members.map(|node| node.id).collect();
        reject_if(members.is_empty(), SystemRejection::LastNode)?;
        let log_epoch = next_log_epoch(draft)?;
        for entity in draft.list::<ShardEntity>("shard/")? {
            let shard = entity.id;
            match (self.keepers.get(&shard), has_majority(&entity, &members)) {
                (None, true) => {}
                (None, false) => return Err(SystemRejection::NoMajority { shard }.into()),
                (Some(_), true) => return Err(SystemRejection::MajorityAlive { shard }.into()),
                (Some(keeper), false) => {
                    check_survivor(&entity, *keeper, &members, draft)?;
                    self.keep_only_survivor(entity, keeper.replica_id, log_epoch, draft)?;
                }
            }
        }
        // The lost nodes can no longer confirm a release, and the two shards' survivors may be on different nodes.
        abort_undecided_transfers(|shard| self.keepers.contains_key(&shard), draft)?;
        Ok(SystemResult::NodeStateSet)
    }
}

impl RecoverQuorum {
    /// Makes the surviving replica the shard's only member, and writes tombstones for all other replicas.
    fn keep_only_survivor(
        &self,
        mut entity: ShardEntity,
        replica_id: ReplicaId,
        log_epoch: u64,
        draft: &mut Draft<'_>,
    ) -> Result<(), SystemFault> {
        let shard = entity.id;
        let (kept, lost): (Vec<ShardReplica>, Vec<ShardReplica>) =
            entity.replicas.iter().partition(|one| one.replica_id == replica_id);
        for replica in &lost {
            bury(shard, replica, draft)?;
        }
        entity.replicas = kept;
        for one in &mut entity.replicas {
            (one.role, one.in_old_set, one.in_new_set) = (ReplicaRole::Voter, false, true);
            one.is_added = true;
        }
        entity.epoch = increment(entity.epoch, "shard epoch")?;
        let epoch = entity.epoch;
        draft.put(shard_key(shard), &entity);
        if shard == ShardId::SYSTEM {
            return self.put_bundle(&entity, draft);
        }
        let recovery = RecoveryEntity { shard, replica_id, epoch, log_epoch };
        draft.put(recovery_key(shard), &recovery);
        Ok(())
    }

    /// Creates a trust bundle without a signed link, because the voters that could sign it are lost. Clients must get
    /// it from an operator.
    fn put_bundle(&self, entity: &ShardEntity, draft: &mut Draft<'_>) -> Result<(), SystemFault> {
        put_next_bundle(entity, draft)?;
        let mut bundle = draft.newest_bundle()?;
        bundle.system_log_epoch = self.system_log_epoch;
        draft.put_bytes(bundle_key(bundle.sequence), bundle.encode());
        // Store an empty link. Otherwise `_system`'s membership could never change again: each change waits for the
        // last link.
        draft.put_bytes(bundle_link_key(bundle.sequence), Vec::new());
        Ok(())
    }
}

/// Rejects the command if the shard cannot be recovered from this replica.
fn check_survivor(
    entity: &ShardEntity,
    keeper: Keeper,
    members: &BTreeSet<NodeId>,
    draft: &Draft<'_>,
) -> Result<(), PlanError> {
    let (shard, Keeper { epoch, replica_id }) = (entity.id, keeper);
    check_epoch(entity, epoch)?;
    let found = entity.replicas.iter().find(|one| one.replica_id == replica_id);
    let found = found.filter(|one| !one.is_given_up());
    let node = found.ok_or(SystemRejection::NoSuchReplica { shard, replica_id })?.node;
    reject_if(!members.contains(&node), SystemRejection::NodeRemoved { node })?;
    let needed = draft.newest_bundle()?.required(1) as u64;
    reject_if(needed > 1, SystemRejection::TooFewVoters { shard, voters: 1, needed })
}

/// True if a quorum of the shard's voters is on cluster members, in both sets of a joint configuration.
fn has_majority(entity: &ShardEntity, members: &BTreeSet<NodeId>) -> bool {
    let count = |set: &Vec<NodeId>| set.iter().filter(|node| members.contains(node)).count();
    entity.voter_sets().iter().all(|set| count(set) > set.len() / 2)
}

/// Returns a log epoch above that of every vault and of every unfinished quorum recovery.
fn next_log_epoch(draft: &Draft<'_>) -> Result<u64, SystemFault> {
    let mut latest = 0;
    draft.each("vault/", |vault: VaultEntity| {
        latest = latest.max(vault.log_epoch);
        true
    })?;
    for recovery in draft.list::<RecoveryEntity>("recovery/")? {
        latest = latest.max(recovery.log_epoch);
    }
    Ok((draft.time_ns / NS_PER_SECOND).max(increment(latest, "log epoch")?))
}

/// Maximum number of vaults listed in one command.
pub const REOPENED_VAULTS_MAX: usize = 256;
/// Maximum number of lost vaults that one command recreates. Each uses two of a transaction's operations.
const LOST_VAULTS_PER_COMMAND_MAX: usize = 4_096;

/// Advances the log epochs of a recovered shard's vaults, so that clients can distinguish the data loss from a
/// rewritten history. The last command ends the recovery.
///
/// Fields: `shard u64 ‖ is last u8 ‖ vault count u16 ‖ vaults 16`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReopenVaults {
    /// Shard that was recovered.
    pub shard: ShardId,
    /// Vaults that the surviving replica has.
    pub vaults: Vec<VaultRef>,
    /// This is the last batch. Vaults of the shard that have not been listed are entirely lost, and are recreated
    /// empty.
    pub is_last: bool,
}

impl MetadataCommand for ReopenVaults {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_range("vaults", self.vaults.len() as u64, 0..=REOPENED_VAULTS_MAX as u64)
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.shard.0);
        out.u8(self.is_last.into());
        write_vaults(&self.vaults, out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<ReopenVaults, DecodeError> {
        let (shard, is_last) = (ShardId(reader.u64("shard")?), reader.flag("is last")?);
        let vaults = read_vaults(reader, REOPENED_VAULTS_MAX)?;
        Ok(ReopenVaults { shard, vaults, is_last })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let shard = self.shard;
        let done = Ok(SystemResult::VaultsReopened { shard });
        let Some(recovery) = draft.get::<RecoveryEntity>(&recovery_key(shard))? else {
            // This is a retry by a leader that did not receive the first result.
            return done;
        };
        // A vault that the shard has yet to adopt would be counted as lost.
        let is_too_early = draft.is_handing_over(shard)? && self.is_last;
        reject_if(is_too_early, SystemRejection::ShardTransferInProgress { shard })?;
        let is_old =
            |vault: &VaultEntity| vault.shard == shard && vault.log_epoch < recovery.log_epoch;
        let mut lost = Vec::new();
        if self.is_last {
            draft.each("vault/", |vault: VaultEntity| {
                let is_used = matches!(vault.state, VaultState::Creating | VaultState::Active);
                if is_old(&vault) && is_used && !self.vaults.contains(&vault.vault) {
                    lost.push(vault);
                }
                lost.len() < LOST_VAULTS_PER_COMMAND_MAX
            })?;
            // Otherwise the recovery continues, and the shard's leader retries the command.
            if lost.len() < LOST_VAULTS_PER_COMMAND_MAX {
                draft.delete(recovery_key(shard));
            }
        }
        let log_epoch = recovery.log_epoch;
        for vault in &self.vaults {
            let key = vault_key(*vault);
            if let Some(entity) = draft.get::<VaultEntity>(&key)?.filter(is_old) {
                draft.put(key, &VaultEntity { log_epoch, ..entity });
            }
        }
        for entity in lost {
            restart_log(&entity, log_epoch, draft);
        }
        done
    }
}

/// Resets a vault so that its shard creates a new genesis block.
fn restart_log(entity: &VaultEntity, log_epoch: u64, draft: &mut Draft<'_>) {
    let VaultEntity { vault, shard, owner_epoch, .. } = *entity;
    let state = VaultState::Creating;
    draft.put(vault_key(vault), &VaultEntity { state, log_epoch, ..entity.clone() });
    draft.put(pending_key(vault), &PendingEntity { vault, shard, owner_epoch });
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::SystemEntity as _;
    use ledger_types::limits::OPERATIONS_MAX;

    use super::*;
    use crate::script::{Script, TIME_NS, run};

    /// Nodes 2 and 3 hold a quorum of shards 1 and 3.
    const FIVE: &str = "found a b c d e              => founded
                        shards 3 factor=3            => 3 shards, new: 1 2 3
                        get shard/1                  => shard 1 epoch 1: 1000@1 1001@2 1002@3
                        get shard/2                  => shard 2 epoch 1: 1003@1 1004@4 1005@5
                        get shard/3                  => shard 3 epoch 1: 1006@2 1007@3 1008@4
                        namespace acme               => namespace 1 on shard 1
                        active 1/0 epoch=1           => active 1/0 epoch 1";

    #[test]
    fn recovery_keeps_only_the_named_replica() {
        let epoch = TIME_NS / NS_PER_SECOND;
        Script::new(FIVE).run(&format!(
            "recover 2,3                      => refused: shard 1 would have no quorum on nodes that are cluster members
             recover 2,3 1/1000@1             => refused: shard 3 would have no quorum on nodes that are cluster members
             recover 2,3 1/1001@1 3/1008@1    => refused: node ID 2 was removed from the cluster
             recover 2,3 1/1000@2 3/1008@1    => refused: epoch mismatch: shard 1 is at epoch 1
             recover 2,3 1/1008@1 3/1008@1    => refused: shard 1 has no replica 1008
             recover 2 1/1000@1               => refused: shard 1 still has a quorum
             recover 9                        => refused: node ID 9 does not exist
             get node/2                       => node 2 b b:1 Active
             recover 2,3 1/1000@1 3/1008@1    => set
             get node/2                       => node 2 b b:1 Removed
             get shard/1                      => shard 1 epoch 2: 1000@1(new,added)
             get shard/2                      => shard 2 epoch 1: 1003@1 1004@4 1005@5
             get shard/3                      => shard 3 epoch 2: 1008@4(new,added)
             get tombstone/1/1002             => 1002 of shard 1 was on node 3
             keys tombstone/3                 => tombstone/3/1006 tombstone/3/1007
             get recovery/1                   => 1000 of shard 1 epoch 2 log epoch {epoch}
             keys bundle/                     => bundle/1
             recover 2,3                      => set, nothing changed
             register b store=b               => refused: node ID 2 was removed from the cluster"
        ));
    }

    #[test]
    fn recovery_during_unfinished_recovery_uses_later_log_epoch() {
        let epoch = TIME_NS / NS_PER_SECOND;
        let next = epoch + 1;
        Script::new(FIVE).run(&format!(
            "recover 2,3 1/1000@1 3/1008@1       => set
             get recovery/1                      => 1000 of shard 1 epoch 2 log epoch {epoch}
             change 1 epoch=2 add=4              => shard 1 epoch 3 adds 1009
             finish 1 epoch=3                    => shard 1 epoch 4 is settled
             recover 1 0/4@1 1/1009@4 log=7      => set
             get recovery/1                      => 1009 of shard 1 epoch 5 log epoch {next}
             reopen 1 1/0                        => reopened 1
             get vault/1/0                       => vault 1/0 on 1 epoch 1 Active log epoch {next}"
        ));
    }

    #[test]
    fn recovery_aborts_undecided_ownership_transfers() {
        run("found a b c d e                  => founded
             shards 1 factor=3                => 1 shards, new: 1
             namespace acme                   => namespace 1 on shard 1
             active 1/0 epoch=1               => active 1/0 epoch 1
             sibling 1                        => shard 2 created
             begin 1 2 1/0                    => move 1
             recover 2,3 1/1000@1 2/1003@1    => set
             get handover/1                   => 1: 1 to 2: 1/0@1 Source
             get vault/1/0                    => vault 1/0 on 1 epoch 3 Active
             decide 1 id=1 heights=4          => stays on 1, nothing changed
             reopen 1 last                    => refused: shard 1 has an ownership transfer in progress
             end 1 id=1                       => move 1 ended
             reopen 1 1/0                     => reopened 1
             begin 1 2 1/0                    => refused: shard 1 is still recovering from quorum loss
             reopen 1 last                    => reopened 1
             get vault/1/0                    => vault 1/0 on 1 epoch 3 Active log epoch 1700000000
             begin 1 2 1/0                    => refused: shard 2 is still recovering from quorum loss
             reopen 2 last                    => reopened 2
             begin 1 2 1/0                    => move 2");
    }

    #[test]
    fn recovery_record_is_removed_with_its_shard() {
        Script::new(FIVE).run(
            "recover 2,3 1/1000@1 3/1008@1  => set
             keys recovery/                 => recovery/1 recovery/3
             close 3                        => shard 3 closed
             keys recovery/                 => recovery/1",
        );
    }

    #[test]
    fn recovery_of_system_shard_creates_unlinked_trust_bundle() {
        run("found a b c                  => founded
             recover 2,3 0/1@1 log=7      => set
             get shard/0                  => shard 0 epoch 2: 1@1(new,added)
             get bundle/2                 => bundle 2: a@1
             get bundle-link/2            =>
             keys recovery/               =>
             change 0 epoch=2 add=1       => refused: shard 0 already has a replica on node ID 1");
    }

    #[test]
    fn recovery_never_lowers_fixed_threshold() {
        let mut script = Script::new("found a b c => founded");
        let bundle = script.value("bundle/1").expect("the first one").clone();
        let mut bundle = ledger_proof::TrustBundle::decode(&bundle).expect("a bundle");
        bundle.threshold = ledger_proof::Threshold::Fixed(3);
        script.put_bytes("bundle/1", bundle.encode());
        script.run("recover 2,3 0/1@1 => refused: shard 0 would have 1 voters; it needs 3");
    }

    #[test]
    fn reopen_splits_lost_vaults_over_commands_that_fit_a_transaction() {
        let mut script = Script::new(FIVE);
        let first = VaultEntity::decode(script.value("vault/1/0").expect("exists")).unwrap();
        for id in 1..=OPERATIONS_MAX as u64 / 2 {
            let vault = VaultRef::new(1, id);
            script.put(&vault_key(vault), &VaultEntity { vault, ..first.clone() });
        }
        let epoch = TIME_NS / NS_PER_SECOND;
        script.run(&format!(
            "recover 2,3 1/1000@1 3/1008@1  => set
             reopen 1 last                  => reopened 1
             keys recovery/                 => recovery/1 recovery/3
             reopen 1 last                  => reopened 1
             keys recovery/                 => recovery/3
             get vault/1/999                => vault 1/999 on 1 epoch 1 Creating log epoch {epoch}"
        ));
    }

    #[test]
    fn recovery_that_exceeds_a_transaction_is_rejected() {
        let mut script = Script::new("found a b c => founded");
        let replicas = |first| {
            (1..=3).map(move |n| ShardReplica::bootstrapping(NodeId(n), ReplicaId(first + n)))
        };
        let mut keepers = "0/1@1".to_owned();
        for id in 1..=OPERATIONS_MAX as u64 / 4 {
            let shard =
                ShardEntity { id: ShardId(id), epoch: 1, replicas: replicas(10 * id).collect() };
            script.put(&shard_key(shard.id), &shard);
            keepers.push_str(&format!(" {id}/{}@1", 10 * id + 1));
        }
        script.run(&format!(
            "recover 2,3 {keepers} => refused: the command would change too many entities (limit 10000)"
        ));
    }

    #[test]
    fn reopen_advances_log_epochs_and_recreates_lost_vaults() {
        let epoch = TIME_NS / NS_PER_SECOND;
        Script::new(
            "found a b c d e                  => founded
             shards 1 factor=3                => 1 shards, new: 1
             namespace acme                   => namespace 1 on shard 1
             active 1/0 epoch=1               => active 1/0 epoch 1
             vault 1                          => vault 1/1 on 1 epoch 1 pending created
             active 1/1 epoch=1               => active 1/1 epoch 1
             vault 1                          => vault 1/2 on 1 epoch 1 pending created
             active 1/2 epoch=1               => active 1/2 epoch 1
             delete-vault 1/2                 => vault 1/2 deleted
             reopen 1 1/1                     => reopened 1, nothing changed
             recover 2,3 1/1000@1             => set",
        )
        .run(&format!(
            "reopen 1 1/1                     => reopened 1
             reopen 1 1/1                     => reopened 1, nothing changed
             get vault/1/1                    => vault 1/1 on 1 epoch 1 Active log epoch {epoch}
             get vault/1/0                    => vault 1/0 on 1 epoch 1 Active
             reopen 1 last                    => reopened 1
             get vault/1/0                    => vault 1/0 on 1 epoch 1 Creating log epoch {epoch}
             get vault/1/2                    => vault 1/2 on 1 epoch 1 Deleting
             keys pending/                    => pending/1/0 pending/1/2
             keys recovery/                   =>
             active 1/0 epoch=1               => active 1/0 epoch 1
             get vault/1/0                    => vault 1/0 on 1 epoch 1 Active log epoch {epoch}
             reopen 1 last                    => reopened 1, nothing changed"
        ));
    }
}
