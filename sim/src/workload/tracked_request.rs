//! The record of a client request, which the workload updates from the responses.

use ledger_types::{Dedup, Operation, OwnerEpoch, ShardId, VaultRef};

use crate::actions::RequestKind;
use crate::clock::Micros;

/// A step of a vault's deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeletionStep {
    /// The vault accepts no more writes.
    Delete,
    /// The vault's rows are removed.
    Purge,
}

/// The known outcome of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// No final response yet.
    Open,
    /// Committed, or completed with a value.
    Acknowledged,
    /// Rejected without effect.
    Rejected,
    /// Abandoned: the outcome is unknown.
    Unknown,
}

/// A request with everything that is known about it.
pub(crate) struct TrackedRequest {
    pub(crate) client: usize,
    /// Shard that the current attempt is sent to, as the vault's presumed owner.
    pub(crate) shard: ShardId,
    /// Ownership epoch that the current attempt assumes.
    pub(crate) owner_epoch: OwnerEpoch,
    pub(crate) vault: VaultRef,
    pub(crate) dedup: Dedup,
    pub(crate) operations: Vec<Operation>,
    pub(crate) kind: RequestKind,
    /// Set if the request deletes or purges the vault.
    pub(crate) ending: Option<DeletionStep>,
    /// The vault was known to be deleted when the request was made.
    pub(crate) is_late: bool,
    pub(crate) key: String,
    /// The greatest height of the vault that any client knew when the request was made.
    pub(crate) floor: u64,
    /// Block height and position of the request's transaction in the vault's chain.
    pub(crate) placed: Option<(u64, u32)>,
    pub(crate) state: State,
    pub(super) begun: Micros,
    pub(super) attempt: u32,
    pub(super) node: usize,
    pub(super) repeats: bool,
    /// True if the request may be in a replica's Raft log.
    pub(crate) may_be_logged: bool,
}

#[cfg(test)]
impl TrackedRequest {
    /// A read of a key, for tests.
    pub(crate) fn for_test(placed: Option<(u64, u32)>, floor: u64) -> TrackedRequest {
        TrackedRequest {
            client: 0,
            shard: ShardId(1),
            owner_epoch: OwnerEpoch(1),
            vault: VaultRef::new(1, 0),
            dedup: Dedup::None,
            operations: Vec::new(),
            kind: RequestKind::Read,
            ending: None,
            is_late: false,
            key: "key".to_owned(),
            floor,
            placed,
            state: State::Open,
            begun: 0,
            attempt: 1,
            node: 0,
            repeats: false,
            may_be_logged: false,
        }
    }
}
