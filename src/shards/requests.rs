//! Linearizable reads, and commands of the node itself, as futures.
//!
//! Owns the bridge from the shards' callbacks, which run on threads that must not be blocked. Must never retry: callers
//! know whether a request can be repeated.

use std::time::Duration;

use ledger_shard::{
    Command, CommandKind, CommandResult, LeaseRead, ProposeOutcome, ReadCompletion, Refusal,
    RowWrite, ShardHandle, VaultRow,
};
use ledger_types::{ShardId, VaultRef};
use tokio::sync::oneshot;

/// Time limit for applying a command that the node proposes by itself.
const OWN_COMMAND_TIME_MAX: Duration = Duration::from_secs(5);

/// Submits a request with a callback, and waits for its result. `None`: the shard is gone.
async fn result_of<T: Send + 'static>(submit: impl FnOnce(Box<dyn FnOnce(T) + Send>)) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    // A caller that has given up needs no result.
    submit(Box::new(move |result| drop(sender.send(result))));
    receiver.await.ok()
}

/// Proposes a command of the node itself, not of a client, to a shard that this node leads, and waits until it is applied.
/// One that is not proposed in time is refused; one that was proposed may take longer.
pub async fn propose_own(
    shards: &ShardHandle,
    shard: ShardId,
    command: Vec<u8>,
) -> Result<CommandResult, Refusal> {
    let deadline_ms = shards.deadline_ms(OWN_COMMAND_TIME_MAX);
    let outcome = result_of(|completion| shards.propose(shard, command, deadline_ms, completion));
    let outcome: ProposeOutcome = outcome.await.unwrap_or(Err(Refusal::OutcomeUnknown));
    outcome.map(|applied| applied.result)
}

/// The same for a vault with this row.
pub async fn propose_to_vault(
    shards: &ShardHandle,
    vault: VaultRef,
    row: &VaultRow,
    kind: CommandKind,
    body: &[u8],
) -> Result<CommandResult, Refusal> {
    let (kind, owner_epoch) = (kind as u8, row.owner_epoch);
    let command = Command { kind, vault, owner_epoch, body }.encode();
    propose_own(shards, row.owner, command).await
}

/// Waits until everything that the shard acknowledged before this call is applied here. Returns the index that a quorum
/// confirmed. Errors: this node does not lead the shard or have a replica of it, or the time ran out.
pub async fn read_index(
    shards: &ShardHandle,
    shard: ShardId,
    time_max: Duration,
) -> Result<u64, Refusal> {
    let deadline_ms = shards.deadline_ms(time_max);
    read_answer(time_max, |completion| shards.read(shard, deadline_ms, completion)).await
}

/// Waits until the index of a lease read is applied here. Errors like [`read_index`].
pub async fn await_applied(
    shards: &ShardHandle,
    shard: ShardId,
    read: LeaseRead,
    time_max: Duration,
) -> Result<u64, Refusal> {
    read_answer(time_max, |completion| shards.await_applied(shard, read, completion)).await
}

async fn read_answer(
    time_max: Duration,
    submit: impl FnOnce(ReadCompletion),
) -> Result<u64, Refusal> {
    match tokio::time::timeout(time_max, result_of(submit)).await {
        Ok(confirmed) => confirmed.unwrap_or(Err(Refusal::NotLeader(None))),
        Err(_) => Err(Refusal::Expired),
    }
}

/// Writes rows of the node itself next to the log, and waits until they are durable. False if the node stops first.
pub async fn persist(shards: &ShardHandle, rows: Vec<RowWrite>) -> bool {
    let durable = result_of(|completion: Box<dyn FnOnce(()) + Send>| {
        shards.record_checkpoint(rows, Box::new(move || completion(())));
    });
    durable.await.is_some()
}
