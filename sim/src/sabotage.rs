//! Deliberate bugs, which show that the invariants can fail.
//!
//! Production code has no hooks for them. A bug in the data plane is injected into the simulated host, and a bug in the
//! control plane by tampering with what one controller observes or does.

use clap::ValueEnum;
use ledger_meta::commands::vault_move::VAULTS_PER_MOVE_MAX;
use ledger_meta::commands::{BeginVaultMove, FinishChange, SystemCommand};
use ledger_meta::controllers::{
    Action, LocalCommand, PeerRequest, PeerResponse, ProposeOutcome, Request, Response, Subject,
    system_entry,
};
use ledger_meta::planner::SystemLeader;
use ledger_shard_core::apply::CommandResult;
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::effects::MemberChange;
use ledger_shard_core::entry::Command;
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_types::{NodeId, ShardId};

use crate::control::{Job, Origin, system_command};
use crate::faults::Fault;
use crate::placement::idle_report;
use crate::swarm::{MOVE_REQUESTS_MAX, Swarm};
use crate::world::World;

/// A deliberate bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Sabotage {
    /// The host reports rows as durable before the sync.
    EarlyAcknowledgement,
    /// Pings cross partitions, so an unreachable node wakes no quiesced replica.
    NoWakeOnSilence,
    /// The boot counter stays the same, so the restart of a node wakes no quiesced replica.
    NoWakeOnRestart,
    /// The host loses terms and votes in a crash, except what the log shows.
    LostHardState,
    /// The host serves reads from its own rows without consulting the core.
    StaleRead,
    /// The host creates snapshots in which an entity has a wrong value, with matching digests.
    WrongSnapshotRow,
    /// Replicas have no vote embargo, only raft's own, which counts ticks.
    NoVoteEmbargo,
    /// Leases last far longer than the vote embargo.
    LeaseTooLong,
    /// A lease read does not wait for the commit index.
    LeaseIgnoresCommit,
    /// A lease is checked against the time of the last step, which stands still while the node is paused.
    LeaseClockStops,
    /// A lease stays until it expires, even after a leadership transfer or a change of role.
    LeaseNotWithdrawn,
    /// Vault lifecycle: a deletion is recorded although the vault was not sealed.
    SkippedSeal,
    /// Replica changes: a change is recorded as finished instead of entering the joint configuration.
    EarlyFinish,
    /// Vault moves: a vault gets its next owner when one node has confirmed the release.
    EarlyDecision,
    /// Splits: all vaults move to the new shard.
    LopsidedSplit,
    /// Drain and decommission: a node reports its replicas as deleted too early, and is removed with its data.
    EarlyRetirement,
    /// Quorum recovery: vaults continue in their old log epoch.
    SilentRecovery,
    /// Planner: nodes that were scaled away count as alive.
    IgnoredAbsence,
}

impl Sabotage {
    /// True if the injected bug violates a safety rule of leader leases.
    pub fn breaks_leases(self) -> bool {
        use Sabotage::*;
        matches!(
            self,
            NoVoteEmbargo | LeaseTooLong | LeaseIgnoresCommit | LeaseClockStops | LeaseNotWithdrawn
        )
    }

    /// Makes the scenario in which a bug shows frequent.
    pub(crate) fn adjust(self, swarm: &mut Swarm) {
        let fault = match self {
            Sabotage::SkippedSeal => return swarm.ends_vaults = true,
            Sabotage::EarlyDecision => return swarm.move_vaults(MOVE_REQUESTS_MAX),
            Sabotage::LopsidedSplit => return swarm.move_vaults(0),
            Sabotage::EarlyFinish => Fault::Move,
            Sabotage::EarlyRetirement => Fault::Decommission,
            Sabotage::SilentRecovery => Fault::LoseQuorum,
            Sabotage::IgnoredAbsence => Fault::Vanish,
            Sabotage::NoVoteEmbargo => Fault::Partition,
            Sabotage::LeaseTooLong | Sabotage::LeaseClockStops => Fault::Pause,
            _ => return,
        };
        swarm.weights = vec![(fault, 1)];
        (swarm.moves_vaults, swarm.spare_nodes) = (false, 0);
    }

    /// Name of the injected bug on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().expect("none is hidden").get_name().to_owned()
    }
}

impl World {
    /// Changes or drops a controller's action.
    pub(crate) fn tamper_with_action(&mut self, origin: Origin, action: Action) -> Option<Action> {
        let Some(sabotage) = self.options.sabotage else { return Some(action) };
        Some(match (sabotage, action) {
            (Sabotage::SkippedSeal, Action::Request(id, request))
                if matches!(origin.job, Job::Reconcile(_)) && is_seal(&request) =>
            {
                let response = match request {
                    Request::Peer { .. } => {
                        Response::Peer(Ok(PeerResponse::Proposed(ProposeOutcome::Applied)))
                    }
                    _ => Response::Proposed(Ok(CommandResult::VaultDeleted)),
                };
                self.respond_soon(origin, id, response);
                return None;
            }
            (
                Sabotage::EarlyFinish,
                Action::Command(LocalCommand::ChangeMembers {
                    shard,
                    epoch,
                    change: MemberChange::EnterJoint { .. },
                }),
            ) => {
                self.submit(&SystemCommand::FinishChange(FinishChange { shard, epoch }));
                return None;
            }
            (
                Sabotage::EarlyDecision,
                Action::Request(id, Request::Peer { node, request, timeout }),
            ) => {
                let leader = match request {
                    PeerRequest::ConfirmRelease { source, .. } => self.leader_place(source),
                    _ => None,
                };
                let node = leader.map_or(node, |place| self.nodes[place].id);
                Action::Request(id, Request::Peer { node, request, timeout })
            }
            (Sabotage::LopsidedSplit, Action::Request(id, Request::Propose { shard, command }))
                if origin.job == Job::Reconcile(Subject::Split) =>
            {
                let command = self.with_all_vaults(&command).unwrap_or(command);
                Action::Request(id, Request::Propose { shard, command })
            }
            (Sabotage::SilentRecovery, Action::Command(LocalCommand::RecoverQuorum(recovery)))
                if recovery.shard != ShardId::SYSTEM =>
            {
                Action::Command(LocalCommand::RecoverQuorum(QuorumRecovery {
                    log_epoch: 0,
                    ..recovery
                }))
            }
            (_, action) => action,
        })
    }

    /// The command extended to all vaults of its source, if it begins a vault move.
    fn with_all_vaults(&self, command: &[u8]) -> Option<Vec<u8>> {
        let SystemCommand::BeginVaultMove(begin) = system_command(command)? else { return None };
        let vaults = self.metadata.vaults.values().filter(|one| one.shard == begin.source);
        let vaults = vaults.map(|one| one.vault).take(VAULTS_PER_MOVE_MAX).collect();
        Some(system_entry(&SystemCommand::BeginVaultMove(BeginVaultMove { vaults, ..begin })))
    }

    /// Changes a response before a controller observes it.
    pub(crate) fn tamper_with_response(&self, origin: Origin, response: &mut Response) {
        if let (Some(Sabotage::SkippedSeal), Job::Reconcile(Subject::Vaults(_))) =
            (self.options.sabotage, origin.job)
            && let Response::Peer(Ok(PeerResponse::Vaults(vaults))) = response
        {
            vaults.iter_mut().for_each(|vault| vault.is_deleted = true);
        }
    }

    /// True if a node's controllers see its replicas as deleted, whether they are or not.
    pub(crate) fn hides_replicas(&self, node: NodeId) -> bool {
        self.options.sabotage == Some(Sabotage::EarlyRetirement)
            && self.metadata.decommissioning.contains(&node)
    }

    /// Forges reports of nodes that were scaled away.
    pub(crate) fn tamper_with_reports(&mut self, leaders: &[Option<SystemLeader>]) {
        if self.options.sabotage != Some(Sabotage::IgnoredAbsence) {
            return;
        }
        let absent = self.nodes.iter().filter(|node| node.is_absent && node.is_registered());
        let absent = absent.filter(|node| node.process.is_none());
        for report in absent.map(|node| idle_report(node.id)).collect::<Vec<_>>() {
            for (place, &leader) in leaders.iter().enumerate() {
                self.receive_report(place, leader, report.clone());
            }
        }
    }
}

/// True if the request proposes to seal a vault.
fn is_seal(request: &Request) -> bool {
    let (Request::Propose { command, .. }
    | Request::Peer { request: PeerRequest::Propose { command, .. }, .. }) = request
    else {
        return false;
    };
    Command::decode(command).is_ok_and(|command| command.kind == CommandKind::SealVault as u8)
}
