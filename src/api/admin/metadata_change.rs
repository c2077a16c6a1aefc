//! Proposes a client's change to the cluster metadata, and maps the rejections of `_system` to request errors.
//!
//! A rejection without its own mapping is reported as transient.

use ledger_meta::commands::{SystemCommand, SystemRejection, SystemResult};
use ledger_meta::planner::PlanBlocker;
use ledger_shard::{CommandKind, CommandResult};

use crate::error::Failure;
use crate::routing::{Call, Owner};

/// Proposes a metadata change locally. If this node is not the leader, the error names the leader.
pub(crate) async fn change_directory(
    call: &Call,
    owner: Owner,
    command: &SystemCommand,
) -> Result<SystemResult, Failure> {
    let body = command.encode().map_err(|error| Failure::field("request", error.to_string()))?;
    match call.propose(owner, CommandKind::System, &body).await? {
        CommandResult::System(SystemResult::Rejected(rejection)) => {
            Err(rejection_to_failure(rejection))
        }
        CommandResult::System(result) => Ok(result),
        _ => Err(Failure::Internal("unexpected result type for a metadata command")),
    }
}

fn rejection_to_failure(rejection: SystemRejection) -> Failure {
    match rejection {
        SystemRejection::NamespaceNameTaken { .. } | SystemRejection::NamespaceIdTaken { .. } => {
            Failure::NamespaceExists(rejection.to_string())
        }
        SystemRejection::UnknownNamespace { .. } => Failure::UnknownNamespace,
        SystemRejection::NamespaceDeleted { .. } => Failure::DeletedNamespace,
        SystemRejection::UnknownVault { vault } => Failure::UnknownVault(vault),
        SystemRejection::VaultDeleted { vault } => Failure::DeletedVault(vault),
        SystemRejection::UnknownShard { .. } => Failure::field("shard_id", rejection.to_string()),
        SystemRejection::VaultExists { .. } => Failure::field("vault_id", rejection.to_string()),
        SystemRejection::OtherNamespaceName { .. } => Failure::field("name", rejection.to_string()),
        SystemRejection::NamespaceNotEmpty { vaults, .. } => Failure::NamespaceNotEmpty { vaults },
        SystemRejection::LastNode => PlanBlocker::LastNode.into(),
        SystemRejection::UnknownNode { node } => PlanBlocker::UnknownNode { node }.into(),
        SystemRejection::NodeRemoved { node } => PlanBlocker::NodeRemoved { node }.into(),
        SystemRejection::NoGrant
        | SystemRejection::NoAdmin
        | SystemRejection::TooManyGrants { .. } => Failure::AccessRejected(rejection.to_string()),
        SystemRejection::LogEpochTooHigh { .. } => {
            Failure::field("log_epoch", rejection.to_string())
        }
        SystemRejection::TooManyChanges { .. } => Failure::field("request", rejection.to_string()),
        SystemRejection::IdsExhausted => Failure::Internal("all IDs are exhausted"),
        _ => Failure::not_ready(rejection.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::{NamespaceId, NodeId, ShardId};

    use super::*;

    #[test]
    fn metadata_rejections_map_to_matching_failures() {
        let namespace = NamespaceId(4);
        let taken = rejection_to_failure(SystemRejection::NamespaceNameTaken { namespace });
        assert!(matches!(taken, Failure::NamespaceExists(_)));
        let reason = SystemRejection::NamespaceNameTaken { namespace };
        assert_eq!(taken.to_string(), format!("namespace conflict: {reason}"));
        let unknown = rejection_to_failure(SystemRejection::UnknownNamespace { namespace });
        assert!(matches!(unknown, Failure::UnknownNamespace));
        let early = rejection_to_failure(SystemRejection::NotBootstrapped);
        assert!(matches!(early, Failure::NotReady { .. }));
        let shard = rejection_to_failure(SystemRejection::UnknownShard { shard: ShardId(9) });
        assert!(matches!(shard, Failure::Field { .. }));
        let node = NodeId(9);
        for (rejection, expected) in [
            (SystemRejection::LastNode, PlanBlocker::LastNode),
            (SystemRejection::UnknownNode { node }, PlanBlocker::UnknownNode { node }),
            (SystemRejection::NodeRemoved { node }, PlanBlocker::NodeRemoved { node }),
        ] {
            let found = rejection_to_failure(rejection);
            assert!(
                matches!(&found, Failure::ChangeRejected(one) if *one == expected),
                "{found:?}"
            );
        }
    }
}
