//! Controllers: functions from the metadata, observations and time to actions.
//!
//! Like Kubernetes controllers, they are level-triggered. Every step is derived from the records in `_system` and is
//! idempotent, so any node can resume where another stopped.
//!
//! - A controller reads its node through a [`NodeView`], and acts only by emitting [`Action`]s.
//! - An [`Operation`] is one run of a controller. Operator requests and requests from peers are operations too.
//! - The [`Scheduler`] finds the [`Subject`]s that need work, starts one operation for each, and backs off.
//!
//! The node's runner and the simulator implement the view and execute the actions. They share everything else.
//!
//! No controller trusts a single peer. Cached metadata is confirmed with a quorum of `_system` before an irreversible
//! step, and a shard's progress is confirmed with a quorum of its voters before `_system` records it.

/// Like `?` for the inner result of a `Poll<Result<T, E>>`.
macro_rules! try_ok {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(error) => return Ok(Err(error.into())),
        }
    };
}

mod action;
pub mod admission;
mod bootstrap;
mod bundle_link;
mod membership;
mod metadata;
mod operation;
mod outcome;
pub mod peer;
pub mod placement;
mod probe;
mod propose;
pub mod quorum;
pub mod quorum_recovery;
mod released_vaults;
pub mod relocation;
mod replicas;
mod scheduler;
mod split;
mod subject;
#[cfg(test)]
mod test_node;
mod tombstones;
pub mod vault_move;
mod vaults;
mod view;

pub use action::{
    Action, DescribedReplica, DescribedVault, LocalCommand, LogPosition, PeerRequest, PeerResponse,
    ProposeOutcome, ReleaseConfirmation, ReleaseProbe, ReleasedState, Request, RequestId, Response,
};
pub use operation::{Context, Operation, Pending, Poll};
pub use outcome::{Outcome, Requeue};
pub use propose::system_entry;
pub use scheduler::{Scheduler, Waiting};
pub use subject::{ControllerSettings, Subject};
pub use view::{NodeView, PlannerCall, VaultRows};
