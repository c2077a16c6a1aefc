//! Converts the responses of the `Commands` service between their protobuf and domain types.

use ledger_meta::commands::ReleasedTip;
use ledger_meta::controllers::{
    DescribedReplica, DescribedVault, LogPosition, ProposeOutcome, ReleasedState,
};
use ledger_proto::internal;
use ledger_types::{Digest, OwnerEpoch, ReplicaId};

pub(super) fn write_outcome(outcome: ProposeOutcome) -> internal::ProposeOutcome {
    match outcome {
        ProposeOutcome::Applied => internal::ProposeOutcome::Applied,
        ProposeOutcome::WrongShard => internal::ProposeOutcome::WrongShard,
        ProposeOutcome::NotLeader => internal::ProposeOutcome::NotLeader,
        ProposeOutcome::Retry => internal::ProposeOutcome::Retry,
        ProposeOutcome::Rejected => internal::ProposeOutcome::Rejected,
    }
}

pub(super) fn read_outcome(outcome: internal::ProposeOutcome) -> ProposeOutcome {
    match outcome {
        internal::ProposeOutcome::Applied => ProposeOutcome::Applied,
        internal::ProposeOutcome::WrongShard => ProposeOutcome::WrongShard,
        internal::ProposeOutcome::NotLeader | internal::ProposeOutcome::OtherCluster => {
            ProposeOutcome::NotLeader
        }
        internal::ProposeOutcome::Retry | internal::ProposeOutcome::Unspecified => {
            ProposeOutcome::Retry
        }
        internal::ProposeOutcome::Rejected => ProposeOutcome::Rejected,
    }
}

pub(super) fn write_replica(replica: DescribedReplica) -> internal::DescribedReplica {
    internal::DescribedReplica {
        replica_id: replica.replica_id.map_or(0, |id| id.0),
        is_gone: replica.is_gone,
        voters: replica.voters,
        last_term: replica.log_end.term,
        last_index: replica.log_end.index,
        last_command_unix_ns: replica.log_end.command_ns,
        reopened_epoch: replica.reopened_epoch,
    }
}

pub(super) fn read_replica(replica: internal::DescribedReplica) -> DescribedReplica {
    let (term, index) = (replica.last_term, replica.last_index);
    DescribedReplica {
        replica_id: (replica.replica_id != 0).then_some(ReplicaId(replica.replica_id)),
        is_gone: replica.is_gone,
        voters: replica.voters,
        log_end: LogPosition { term, index, command_ns: replica.last_command_unix_ns },
        reopened_epoch: replica.reopened_epoch,
    }
}

pub(super) fn write_vault(vault: DescribedVault) -> internal::DescribedVault {
    internal::DescribedVault { owner_epoch: vault.owner_epoch.0, is_deleted: vault.is_deleted }
}

pub(super) fn read_vault(vault: internal::DescribedVault) -> DescribedVault {
    DescribedVault { owner_epoch: OwnerEpoch(vault.owner_epoch), is_deleted: vault.is_deleted }
}

pub(super) fn write_released(state: ReleasedState) -> internal::ReleasedVault {
    internal::ReleasedVault {
        height: state.tip.height,
        block_hash: state.tip.block_hash.0.to_vec(),
        log_root: state.log_root.0.to_vec(),
    }
}

/// Decodes a released vault from its wire message; `None` if a hash is malformed.
pub(super) fn read_released(state: internal::ReleasedVault) -> Option<ReleasedState> {
    let digest = |bytes: Vec<u8>| bytes.try_into().ok().map(Digest);
    let tip = ReleasedTip { height: state.height, block_hash: digest(state.block_hash)? };
    Some(ReleasedState { tip, log_root: digest(state.log_root)? })
}
