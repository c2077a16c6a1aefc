//! What the shards call when something has happened: completions of requests, and what the node implements for them.
//!
//! Owns these types. Must never call one of them.

use ledger_shard_core::apply::{CommandResult, NewBlock, RecordedCheckpoint};
use ledger_shard_core::effects::{FetchSnapshot, OutMessage, Refusal};
use ledger_types::{ShardId, VaultRef};

/// An applied command: its log position and its result.
#[derive(Clone, PartialEq, Debug)]
pub struct AppliedCommand {
    /// The shard.
    pub shard: ShardId,
    /// Its entry in the shard's log.
    pub index: u64,
    /// Its result, the same on every replica.
    pub result: CommandResult,
}

/// The outcome of a proposal.
pub type ProposeOutcome = Result<AppliedCommand, Refusal>;
/// Called once when a proposal ends, on a thread of the driver or of the caller: must be cheap and must not block.
pub type ProposeCompletion = Box<dyn FnOnce(ProposeOutcome) + Send>;
/// Called once when a read may be served from the local state (with the lowest index that it reflects), or is refused;
/// must be as cheap as a [`ProposeCompletion`].
pub type ReadCompletion = Box<dyn FnOnce(Result<u64, Refusal>) + Send>;
/// Called when rows are durable. Dropped without a call if the node stops before.
pub type RowsCompletion = Box<dyn FnOnce() + Send>;

/// Sends Raft messages to other nodes. Called on the driver's thread: it queues or drops, and never blocks.
pub trait Outbox: Send + Sync {
    /// Sends messages, in order per node and lane.
    fn send(&self, messages: Vec<OutMessage>);
}

/// Fetches snapshots from other nodes. Called on the driver's thread: it records the request and never blocks. The end
/// of every fetch is reported with [`crate::ShardHandle::snapshot_fetched`].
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
    /// These blocks are visible to all reads that start from now on. Those of a vault come in order, but a replica that was
    /// rebuilt reports some of them again.
    fn blocks(&self, blocks: &[NewBlock]);

    /// True if somebody waits for the vault's next block. Its entries are then applied without delay. Called on the
    /// driver's thread.
    fn is_watched(&self, _vault: VaultRef) -> bool {
        false
    }

    /// These signed checkpoints were recorded, and their roots match the log here.
    fn checkpoints(&self, _checkpoints: &[RecordedCheckpoint]) {}

    /// This signed checkpoint was recorded, but the log here had another root at that size.
    fn contradiction(&self, _checkpoint: &RecordedCheckpoint) {}
}
