//! The internal `Commands` gRPC service: control-plane proposals and state queries from peers.
//!
//! It accepts only commands that the cluster metadata is waiting for. What a command claims about other nodes is
//! confirmed with those nodes first.

use ledger_meta::commands::FinishChange;
use ledger_meta::commands::vault_move::{
    MovingVault, VaultMoveDecision, VaultMoveEntity, vault_move_key,
};
use ledger_meta::commands::{FIRST_OWNER_EPOCH, SystemCommand};
use ledger_proof::system_entity::{NodeState, SystemEntity as _, VaultState};
use ledger_proto::internal::commands_server::Commands;
use ledger_proto::internal::{
    ConfirmReleaseRequest, ConfirmReleaseResponse, DescribeReplicasRequest,
    DescribeReplicasResponse, DescribeVaultsRequest, DescribeVaultsResponse, ProposeOutcome,
    ProposeRequest, ProposeResponse,
};
use ledger_router::{Directory, VaultLookup};
use ledger_shard::{AdoptVault, Command, CommandKind, InitVault, ReleaseVault, SealVault};
use ledger_types::{NodeId, ShardId, StoreId, VaultRef};
use tonic::{Request, Response, Status};

use super::ClusterAccess;
use super::bundle_link::check_link;
use super::commands::propose_locally;
use super::vault_move::confirm_release;
use super::{quorum_recovery, replica_probe};

/// Serves control-plane commands from peers.
pub struct CommandService {
    access: ClusterAccess,
}

impl CommandService {
    /// Creates the service for a node that is a member of a cluster.
    pub fn new(access: &ClusterAccess) -> CommandService {
        CommandService { access: access.clone() }
    }
}

#[tonic::async_trait]
impl Commands for CommandService {
    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeResponse>, Status> {
        let request = request.into_inner();
        let is_own = request.cluster_id == self.access.identity.cluster.0;
        if is_own {
            self.learn_vault(&request).await;
        }
        let response = if !is_own {
            ProposeOutcome::OtherCluster
        } else if !self.is_due(&request) || !self.is_confirmed(&request).await {
            // The local metadata may just be stale, so let the sender retry.
            ProposeOutcome::Retry
        } else {
            propose_locally(&self.access, ShardId(request.group), request.command).await
        };
        Ok(Response::new(ProposeResponse { outcome: response.into() }))
    }

    async fn confirm_release(
        &self,
        request: Request<ConfirmReleaseRequest>,
    ) -> Result<Response<ConfirmReleaseResponse>, Status> {
        Ok(Response::new(confirm_release(&self.access, request.into_inner()).await))
    }

    async fn describe_replicas(
        &self,
        request: Request<DescribeReplicasRequest>,
    ) -> Result<Response<DescribeReplicasResponse>, Status> {
        let replicas = replica_probe::serve_replica_probe(&self.access, request.get_ref())?;
        Ok(Response::new(DescribeReplicasResponse { replicas }))
    }

    async fn describe_vaults(
        &self,
        request: Request<DescribeVaultsRequest>,
    ) -> Result<Response<DescribeVaultsResponse>, Status> {
        let vaults = replica_probe::serve_vault_probe(&self.access, request.get_ref()).await?;
        Ok(Response::new(DescribeVaultsResponse { vaults }))
    }
}

impl CommandService {
    /// Looks up the vault if this node has no replica of the metadata shard and has not cached it.
    async fn learn_vault(&self, request: &ProposeRequest) {
        let Ok(command) = Command::decode(&request.command) else { return };
        let cache = &self.access.directory;
        if matches!(cache.copy.vault(command.vault), VaultLookup::NotCached) {
            cache.lookup_vault(command.vault).await;
        }
    }

    /// True if the affected nodes confirm the command's claims, or `_system` confirms that the command is due. Any peer
    /// can send a command, and commands cause replicas to be deleted.
    async fn is_confirmed(&self, request: &ProposeRequest) -> bool {
        let Ok(command) = Command::decode(&request.command) else { return false };
        if command.kind == CommandKind::ReleaseVault as u8 {
            return self.is_to_release(ShardId(request.group), &command).await;
        }
        if command.kind != CommandKind::System as u8 {
            return true;
        }
        match SystemCommand::decode(command.body) {
            Ok(SystemCommand::FinishChange(finish)) => {
                match self.access.directory.copy.shard(finish.shard) {
                    Some(entity) => replica_probe::is_change_done(&self.access, &entity).await,
                    None => false,
                }
            }
            Ok(SystemCommand::RemoveTombstones(removed)) => {
                replica_probe::are_gone(&self.access, removed.node, &removed.replicas).await
            }
            Ok(SystemCommand::ReopenVaults(reopen)) => {
                quorum_recovery::is_confirmed(&self.access, &reopen).await
            }
            decoded => decoded.is_ok(),
        }
    }

    /// Accepts only commands that the cluster metadata is waiting for, from a known node, and well-formed: a malformed
    /// one would stop every replica.
    fn is_due(&self, request: &ProposeRequest) -> bool {
        #[cfg(feature = "failpoints")]
        fail::fail_point!("commands::is_due", |_| true);
        let directory = &self.access.directory.copy;
        let store = StoreId::from_slice(&request.store_id);
        let sender = store.and_then(|store| directory.node_of_store(store));
        let Some(sender) = sender.filter(|node| node.state != NodeState::Removed) else {
            return false;
        };
        let Ok(command) = Command::decode(&request.command) else { return false };
        let shard = ShardId(request.group);
        if command.kind == CommandKind::InitVault as u8 {
            return InitVault::decode(command.body).is_ok()
                && awaits(directory, shard, &command, VaultState::Creating);
        }
        if command.kind == CommandKind::SealVault as u8 {
            return SealVault::decode(command.body).is_ok()
                && awaits(directory, shard, &command, VaultState::Deleting);
        }
        if command.kind == CommandKind::ReleaseVault as u8 {
            return ReleaseVault::decode(command.body).is_ok() && owns(directory, shard, &command);
        }
        if command.kind == CommandKind::AdoptVault as u8 {
            return AdoptVault::decode(command.body).is_ok() && owns(directory, shard, &command);
        }
        if command.kind != CommandKind::System as u8
            || request.group != ShardId::SYSTEM.0
            || (command.vault, command.owner_epoch) != (VaultRef::SYSTEM, FIRST_OWNER_EPOCH)
        {
            return false;
        }
        match SystemCommand::decode(command.body) {
            Ok(SystemCommand::FinishChange(finish)) => is_finish_due(directory, sender.id, &finish),
            Ok(SystemCommand::StoreBundleLink(link)) => {
                let system = directory.shard(ShardId::SYSTEM);
                system.is_some_and(|system| system.is_changing())
                    && check_link(&self.access.reader, link.sequence, &link.link).is_ok()
            }
            Ok(SystemCommand::RemoveTombstones(removed)) => removed.node == sender.id,
            Ok(SystemCommand::ReopenVaults(reopen)) => {
                let shard = directory.shard(reopen.shard);
                directory.recoveries().iter().any(|recovery| recovery.shard == reopen.shard)
                    && shard.is_some_and(|shard| shard.replica_on(sender.id).is_some())
            }
            _ => false,
        }
    }
}

impl CommandService {
    /// True if `_system` has recorded that the shard must release the vault. A vault that is released outside a move,
    /// or after the move's decision, would never be adopted.
    async fn is_to_release(&self, shard: ShardId, command: &Command<'_>) -> bool {
        let record = self.access.directory.copy.vault_move(shard);
        let Some(bytes) = record else { return false };
        VaultMoveEntity::decode(&bytes).is_ok_and(|record| is_to_release(&record, command))
            && self.access.confirms(&vault_move_key(shard), &bytes).await
    }
}

/// True if the move is undecided and includes the vault at this owner epoch.
fn is_to_release(record: &VaultMoveEntity, command: &Command<'_>) -> bool {
    let (vault, owner_epoch) = (command.vault, command.owner_epoch);
    record.decision == VaultMoveDecision::Open
        && record.vaults.contains(&MovingVault { vault, owner_epoch })
}

/// True if the metadata assigns the command's vault to this shard, at the command's owner epoch.
fn owns(directory: &Directory, shard: ShardId, command: &Command<'_>) -> bool {
    matches!(directory.vault(command.vault), VaultLookup::Known(entity)
        if (entity.shard, entity.owner_epoch) == (shard, command.owner_epoch))
}

/// True if the metadata places the command's vault on this shard, in this state.
fn awaits(directory: &Directory, shard: ShardId, command: &Command<'_>, state: VaultState) -> bool {
    matches!(directory.vault(command.vault), VaultLookup::Known(entity)
        if entity.shard == shard
            && entity.owner_epoch == command.owner_epoch
            && entity.state == state)
}

/// True if this finishes the change in progress, and the sender has a replica of the shard.
fn is_finish_due(directory: &Directory, sender: NodeId, finish: &FinishChange) -> bool {
    let Some(shard) = directory.shard(finish.shard) else { return false };
    shard.epoch == finish.epoch && shard.is_changing() && shard.replica_on(sender).is_some()
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{ShardEntity, ShardReplica, shard_key};
    use ledger_router::{EntityChange, VaultScope};
    use ledger_types::{OwnerEpoch, ReplicaId};

    use super::*;

    #[test]
    fn finish_change_requires_shard_member_and_current_epoch() {
        let replica = |node: u64, in_old_set, in_new_set| ShardReplica {
            in_old_set,
            in_new_set,
            ..ShardReplica::bootstrapping(NodeId(node), ReplicaId(1000 + node))
        };
        let shard = |id, epoch, replicas| {
            let entity = ShardEntity { id: ShardId(id), epoch, replicas };
            EntityChange { key: shard_key(entity.id), value: Some(entity.encode()) }
        };
        let changing =
            vec![replica(1, true, true), replica(2, true, false), replica(3, false, true)];
        let settled = vec![replica(1, false, true), replica(2, false, true)];
        let directory = Directory::new(VaultScope::All);
        let entities = [shard(1, 7, changing), shard(2, 1, settled)];
        assert_eq!(directory.replace(1, &entities), Ok(true));
        let is_due = |sender, shard, epoch| {
            let finish = FinishChange { shard: ShardId(shard), epoch };
            is_finish_due(&directory, NodeId(sender), &finish)
        };
        assert!(is_due(1, 1, 7));
        assert!(is_due(3, 1, 7));
        assert!(!is_due(4, 1, 7), "a node without a replica");
        assert!(!is_due(1, 1, 6), "an older entity");
        assert!(!is_due(1, 2, 1), "nothing is changing there");
        assert!(!is_due(1, 3, 7), "no such shard");
    }

    #[test]
    fn release_requires_vault_of_undecided_move() {
        let moving = |number, epoch| MovingVault {
            vault: VaultRef::new(1, number),
            owner_epoch: OwnerEpoch(epoch),
        };
        let record = |decision| VaultMoveEntity {
            id: 1,
            source: ShardId(1),
            target: ShardId(2),
            vaults: vec![moving(1, 4), moving(3, 1)],
            decision,
        };
        let may = |record: &VaultMoveEntity, MovingVault { vault, owner_epoch }| {
            let kind = CommandKind::ReleaseVault as u8;
            is_to_release(record, &Command { kind, vault, owner_epoch, body: &[] })
        };
        let open = record(VaultMoveDecision::Open);
        assert!(may(&open, moving(1, 4)) && may(&open, moving(3, 1)));
        assert!(!may(&open, moving(2, 4)), "nobody would adopt it");
        assert!(!may(&open, moving(1, 5)));
        assert!(!may(&record(VaultMoveDecision::Source), moving(1, 4)), "its shard keeps it");
    }
}
