//! The shard runtime: runs the I/O-free core on threads and RocksDB.
//!
//! This crate is everything between [`ledger_shard_core::NodeCore`] and the disk: the store, the Raft log, the apply
//! thread, reads and snapshots. It makes no decisions about consensus or state, and executes the core's effects in
//! order.

mod apply_queue;
mod apply_stage;
mod apply_threads;
mod apply_worker;
pub mod boot;
mod callbacks;
mod clock;
mod corruption;
mod destruction;
mod disk_space_tracker;
mod driver;
mod elections;
mod fair_queue;
mod handle;
mod ingress;
mod log_sink;
mod metrics;
mod quorum_recovery;
mod reads;
mod rejections;
mod scrub;
mod snapshots;
mod store;
mod threads;

/// A fail point at which a test can crash the process. Expands to nothing without the `failpoints` feature.
macro_rules! crash_point {
    ($name:literal) => {
        #[cfg(feature = "failpoints")]
        fail::fail_point!($name);
    };
}
use crash_point;

/// A fail point at which a test can pause or crash the process. The log line signals to the test that the point was
/// reached. Expands to nothing without the `failpoints` feature.
macro_rules! fail_point {
    ($name:literal) => {
        #[cfg(feature = "failpoints")]
        {
            tracing::warn!(fail_point = $name, "fail point triggered");
            fail::fail_point!($name);
        }
    };
}
use fail_point;

use std::convert::Infallible;
use std::sync::Arc;

pub use callbacks::{
    AppliedCommand, BlockListener, NoSnapshots, Outbox, ProposeCompletion, ProposeOutcome,
    ReadCompletion, RowsCompletion, SnapshotFetcher,
};
pub use clock::{Clock, PeerClocks, SystemClock, wall_clock_ns};
pub use driver::{Driver, DriverConfig, DriverError, DriverParts};
pub use handle::ShardHandle;
pub use ingress::IN_FLIGHT_BYTES_MAX;
pub use metrics::{Counter, Metrics, MetricsReading, SYNC_BUCKETS};
pub use reads::{StateReader, StoreView};
pub use snapshots::{SnapshotError, SnapshotStore, Staging, VerifyError};
pub use store::{
    DiskSpace, FORMAT_VERSION, JoinError, NodeKeySeed, OpenError, Reserve, Store, StoreConfig,
    StoreError, StoreErrorKind,
};
pub use threads::lower_thread_priority;

/// Re-exports of the core's types, for crates that must not depend on the core itself.
pub use ledger_shard_core::apply::{
    ApplyConfig, CommandResult, ConditionFailure, FailedCondition, NewBlock, ProvedKey,
    RecordedCheckpoint, genesis_rows,
};
pub use ledger_shard_core::clocks::MEMBERS_UNKNOWN;
pub use ledger_shard_core::command::CommandKind;
pub use ledger_shard_core::command::adopt_vault::{AdoptVault, ReleasedTip};
pub use ledger_shard_core::command::finish_restore::FinishRestore;
pub use ledger_shard_core::command::init_vault::InitVault;
pub use ledger_shard_core::command::purge_vault::PurgeVault;
pub use ledger_shard_core::command::record_checkpoint::RecordCheckpoint;
pub use ledger_shard_core::command::release_vault::ReleaseVault;
pub use ledger_shard_core::command::restore_blocks::RestoreBlocks;
pub use ledger_shard_core::command::seal_vault::SealVault;
pub use ledger_shard_core::command::set_retention::SetRetention;
pub use ledger_shard_core::command::{CommittedWrite, WriteCommand, WriteResult};
pub use ledger_shard_core::command::{RestoreProgress, RestoreRejection};
pub use ledger_shard_core::destruction::ReleasedVault;
pub use ledger_shard_core::disks::{DiskRoom, FreeSpaceLimits, SyncComparison};
pub use ledger_shard_core::effects::{
    ConfState, FetchSnapshot, Lane, MemberChange, MemberProgress, Now, OutMessage, RaftMessage,
    Rejection, Replica, ReplicaBoot, ReplicaStatus, Role, SnapshotPhase,
};
pub use ledger_shard_core::entry::{Command, FEATURE_LEVEL, FEATURE_LEVEL_MIN};
pub use ledger_shard_core::integrity;
pub use ledger_shard_core::leadership_transfers::LeadershipTransfers;
pub use ledger_shard_core::lease::{LEASE_MS, LeaseRead};
pub use ledger_shard_core::query::{
    self, ContentCursor, ContentPage, ContentQuery, Entity, EntityQuery, ListRequest, LogSizes,
    Page, PageLimits, ProvedList, QueryError, Relationship, RelationshipQuery, ResourceQuery,
    StateProof, StoredBlock,
};
pub use ledger_shard_core::quorum_contact;
pub use ledger_shard_core::quorum_recovery::QuorumRecovery;
pub use ledger_shard_core::rejected_message::MessageFault;
pub use ledger_shard_core::rows::{
    self, DedupMode, ShardRow, VaultRow, VaultStatus, checkpoint_key, decode_checkpoint,
};
pub use ledger_shard_core::snapshot::{SnapshotFile, SnapshotId, SnapshotManifest};
pub use ledger_shard_core::view::{Family, RowWrite, StateView};
pub use ledger_shard_core::{CoreConfig, message_checksum};

/// A fatal error handler that terminates the process. Called when continuing could break a guarantee: a write or sync
/// failed, a state machine stopped, or a thread panicked.
#[derive(Clone)]
pub struct Fatal(Arc<dyn Fn(&str) -> Infallible + Send + Sync>);

impl Fatal {
    /// Wraps a function that receives the reason and terminates the process. It cannot return.
    pub fn new(end: impl Fn(&str) -> Infallible + Send + Sync + 'static) -> Fatal {
        Fatal(Arc::new(end))
    }

    pub(crate) fn end(&self, reason: &str) -> ! {
        match (self.0)(reason) {}
    }
}

/// The [`Fatal`] of a server: logs the reason and aborts.
pub fn abort_process() -> Fatal {
    Fatal::new(|reason| {
        tracing::error!(reason, "fatal error; aborting process");
        std::process::abort()
    })
}

#[cfg(test)]
mod tests;
