//! Callback types: request completions, and the traits through which the shards call into the node.

use ledger_shard_core::apply::{CommandResult, NewBlock, RecordedCheckpoint};
use ledger_shard_core::effects::{FetchSnapshot, OutMessage, Rejection};
use ledger_types::{ShardId, VaultRef};

/// An applied command: its log position and its result.
#[derive(Clone, PartialEq, Debug)]
pub struct AppliedCommand {
    /// Shard that applied the command.
    pub shard: ShardId,
    /// Index of the command's entry in the shard's log.
    pub index: u64,
    /// Result of the command, identical on every replica.
    pub result: CommandResult,
}

/// The outcome of a proposal.
pub type ProposeOutcome = Result<AppliedCommand, Rejection>;
/// Called once when a proposal completes, on a driver thread or the caller's thread. Must be cheap and must not block.
pub type ProposeCompletion = Box<dyn FnOnce(ProposeOutcome) + Send>;
/// Called once when a read is rejected or may be served from local state (with the lowest index that the state
/// reflects). Must be as cheap as a [`ProposeCompletion`].
pub type ReadCompletion = Box<dyn FnOnce(Result<u64, Rejection>) + Send>;
/// Called when the rows are durable. Dropped without being called if the node stops first.
pub type RowsCompletion = Box<dyn FnOnce() + Send>;

/// Sends Raft messages to other nodes. Called on the driver's thread: it queues or drops, and never blocks.
pub trait Outbox: Send + Sync {
    /// Sends messages, in order per node and lane.
    fn send(&self, messages: Vec<OutMessage>);
}

/// Fetches snapshots from other nodes. Called on the driver's thread: it records the request and never blocks. The
/// outcome of every fetch is reported with [`crate::ShardHandle::snapshot_fetched`].
pub trait SnapshotFetcher: Send + Sync {
    /// Starts to fetch a snapshot; replaces any earlier fetch for the same shard.
    fn fetch(&self, wanted: FetchSnapshot);
}

/// Fetches no snapshots. For single-node clusters and for tests.
#[derive(Debug)]
pub struct NoSnapshots;

impl SnapshotFetcher for NoSnapshots {
    fn fetch(&self, _wanted: FetchSnapshot) {}
}

/// Gets notified of new blocks, after their rows are written, on the apply stage's thread. Must be cheap.
pub trait BlockListener: Send + Sync {
    /// Reports blocks that are visible to all subsequent reads. A vault's blocks arrive in order, but a rebuilt replica
    /// reports some of them again.
    fn on_blocks(&self, blocks: &[NewBlock]);

    /// True if a watcher is waiting for the vault's next block. Its entries are then applied without deferral. Called
    /// on the driver's thread.
    fn is_watched(&self, _vault: VaultRef) -> bool {
        false
    }

    /// Reports recorded signed checkpoints whose roots match the local log.
    fn checkpoints(&self, _checkpoints: &[RecordedCheckpoint]) {}

    /// Reports a recorded signed checkpoint whose root differs from the local log's root at that size.
    fn report_divergence(&self, _checkpoint: &RecordedCheckpoint) {}
}
