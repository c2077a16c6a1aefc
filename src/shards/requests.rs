//! Async wrappers for linearizable reads and for the node's own proposals.
//!
//! They bridge the shards' callbacks, which run on threads that must not block, to futures. Nothing is retried, because
//! only the caller knows whether a retry is safe.

use std::time::Duration;

use ledger_shard::{
    Command, CommandKind, CommandResult, LeaseRead, ProposeOutcome, ReadCompletion, Rejection,
    RowWrite, ShardHandle, VaultRow,
};
use ledger_types::{ShardId, VaultRef};
use tokio::sync::oneshot;

/// Timeout for the node's own proposals.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Submits a request with a callback, and waits for its result. `None` if the callback was dropped.
async fn result_of<T: Send + 'static>(submit: impl FnOnce(Box<dyn FnOnce(T) + Send>)) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    // A send error means that the caller was cancelled.
    submit(Box::new(move |result| drop(sender.send(result))));
    receiver.await.ok()
}

/// Proposes an internal command to a locally led shard, and waits until it is applied. The timeout covers only the time
/// until the command is proposed; applying it may take longer.
pub async fn propose_own(
    shards: &ShardHandle,
    shard: ShardId,
    command: Vec<u8>,
) -> Result<CommandResult, Rejection> {
    let deadline_ms = shards.deadline_ms(PROPOSAL_TIMEOUT);
    let outcome = result_of(|completion| shards.propose(shard, command, deadline_ms, completion));
    let outcome: ProposeOutcome = outcome.await.unwrap_or(Err(Rejection::OutcomeUnknown));
    outcome.map(|applied| applied.result)
}

/// Like `propose_own`, for a command on the vault with this row.
pub async fn propose_to_vault(
    shards: &ShardHandle,
    vault: VaultRef,
    row: &VaultRow,
    kind: CommandKind,
    body: &[u8],
) -> Result<CommandResult, Rejection> {
    let (kind, owner_epoch) = (kind as u8, row.owner_epoch);
    let command = Command { kind, vault, owner_epoch, body }.encode();
    propose_own(shards, row.owner, command).await
}

/// Performs a Raft read-index round and waits until that index is applied locally. Returns the index. Errors if this
/// node has no replica, finds no leader to confirm the index, or times out.
pub async fn read_index(
    shards: &ShardHandle,
    shard: ShardId,
    time_max: Duration,
) -> Result<u64, Rejection> {
    let deadline_ms = shards.deadline_ms(time_max);
    await_read_index(time_max, |completion| shards.read(shard, deadline_ms, completion)).await
}

/// Waits until the index of a lease read is applied locally. Errors like [`read_index`].
pub async fn await_applied(
    shards: &ShardHandle,
    shard: ShardId,
    read: LeaseRead,
    time_max: Duration,
) -> Result<u64, Rejection> {
    await_read_index(time_max, |completion| shards.await_applied(shard, read, completion)).await
}

async fn await_read_index(
    time_max: Duration,
    submit: impl FnOnce(ReadCompletion),
) -> Result<u64, Rejection> {
    match tokio::time::timeout(time_max, result_of(submit)).await {
        Ok(confirmed) => confirmed.unwrap_or(Err(Rejection::NotLeader(None))),
        Err(_) => Err(Rejection::Expired),
    }
}

/// Writes node-local rows along with the log, and waits until they are durable. Returns false if the node stops first.
pub async fn persist(shards: &ShardHandle, rows: Vec<RowWrite>) -> bool {
    let durable = result_of(|completion: Box<dyn FnOnce(()) + Send>| {
        shards.record_checkpoint(rows, Box::new(move || completion(())));
    });
    durable.await.is_some()
}
