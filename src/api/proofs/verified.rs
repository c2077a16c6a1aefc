//! Verified reads and checkpoints: read barrier, proof, signature, in that order.
//!
//! Requests that wait for a signature of the same vault are batched and share one barrier, one proof and one signature.
//! For a historical height, a checkpoint is signed first and the height is proved in its log.
//!
//! A proof is served only for the requested height, and only with a checkpoint that was signed under the signers' rule.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::{BlockHeader, BlockProof, ConsistencyProof, ReadItem, VerifiedRead};
use ledger_proto::convert::reads::consistency;
use ledger_proto::convert::{Consistency, ids, reads};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::{LogSizes, StateProof};
use ledger_types::limits::PAGE_BYTES_MAX;
use ledger_types::{StateKey, VaultRef};
use tokio::sync::oneshot;
use tonic::{Request, Response};

use super::queue::{ProvedState, Queue, Signature, Waiter};
use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, Owner, query_failure};
use crate::signing::SigningAttempts;
use crate::signing::checkpoints::SignedCheckpoint;
use crate::signing::signer::LogHead;

/// How long a verified read waits for a height that the vault does not have yet.
const HEIGHT_WAIT_MAX: Duration = Duration::from_millis(500);
/// Maximum number of keys proved inline, without `block_in_place`.
const KEYS_INLINE_MAX: usize = 8;

/// The validated parameters of a verified read.
struct VerifiedReadQuery {
    vault: VaultRef,
    keys: Vec<StateKey>,
    /// The exact or minimum height to read at.
    height: u64,
    known_size: Option<u64>,
}

/// Rejects a request with both an exact and a minimum height.
pub(crate) fn check_heights(
    at_height: Option<u64>,
    min_height: Option<u64>,
) -> Result<(), Failure> {
    match (at_height, min_height) {
        (Some(_), Some(_)) => Err(Failure::field(
            "at_height",
            "at_height and min_height are both set; set only one of them",
        )),
        _ => Ok(()),
    }
}

/// Returns the minimum checkpoint size that covers both `height` and the client's known size.
pub(crate) fn covering_size(height: u64, known_size: Option<u64>) -> u64 {
    known_size.unwrap_or(0).max(height.saturating_add(1))
}

impl Api {
    pub(crate) async fn get_checkpoint(
        &self,
        request: Request<v1::GetCheckpointRequest>,
    ) -> Result<Response<v1::GetCheckpointResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let local = async |owner| {
            let size_min = message.min_size.unwrap_or(0);
            let signed = self.checkpoint_locally(&call, owner, size_min, message.fresh).await?;
            Ok(v1::GetCheckpointResponse { note: signed.note.clone(), size: signed.state.size })
        };
        call.serve(method::GET_CHECKPOINT, vault, message, local).await
    }

    async fn checkpoint_locally(
        &self,
        call: &Call,
        owner: Owner,
        size_min: u64,
        is_fresh: bool,
    ) -> Result<Arc<SignedCheckpoint>, Failure> {
        let row = call.owned_row(owner)?;
        if !is_fresh
            && let Some(cached) =
                call.context.signing.checkpoints.cached(owner.vault, row.log_epoch)
            && cached.state.size >= size_min
        {
            return Ok(cached);
        }
        let proved = self.prove_queued(call, owner, &[], Signature::New).await?;
        if proved.tip.log_size < size_min {
            let (floor, tip) = (row.history_floor, proved.tip.height);
            return Err(Failure::HeightUnavailable { floor, tip });
        }
        Ok(proved.signed)
    }

    /// A recent signed checkpoint that covers at least `size_min` blocks. Waits briefly if there are fewer.
    pub(crate) async fn checkpoint_covering(
        &self,
        call: &Call,
        owner: Owner,
        size_min: u64,
    ) -> Result<Arc<SignedCheckpoint>, Failure> {
        if call.owned_row(owner)?.log_size < size_min {
            self.wait_for_size(call, owner, size_min).await?;
        }
        self.checkpoint_locally(call, owner, size_min, false).await
    }

    pub(crate) async fn verified_get(
        &self,
        request: Request<v1::VerifiedGetRequest>,
    ) -> Result<Response<v1::VerifiedGetResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        if vault == VaultRef::SYSTEM {
            let keys: Vec<&str> = message.keys.iter().map(entity_key).collect();
            call.check_system_keys(&keys, message.at_height).await?;
        }
        check_heights(message.at_height, message.min_height)?;
        let requested = VerifiedReadQuery {
            vault,
            keys: reads::verified_keys(&message.keys)?,
            height: message.at_height.or(message.min_height).unwrap_or(0),
            known_size: message.known_size,
        };
        let fresh = consistency(message.consistency)?;
        if message.at_height.is_some() {
            let local = |owner| self.verified_past(&call, owner, &requested, fresh);
            return call.serve(method::VERIFIED_GET, vault, message, local).await;
        }
        let local = |owner| self.verified_locally(&call, owner, &requested, fresh);
        call.serve(method::VERIFIED_GET, vault, message, local).await
    }

    /// Proves the keys at the vault's tip. Reuses a cached checkpoint if it is for that tip; otherwise signs one new
    /// checkpoint for all waiting requests.
    async fn verified_locally(
        &self,
        call: &Call,
        owner: Owner,
        requested: &VerifiedReadQuery,
        fresh: Consistency,
    ) -> Result<v1::VerifiedGetResponse, Failure> {
        let row = call.owned_row(owner)?;
        if requested.known_size.is_some_and(|size| size > row.log_size)
            || requested.height > row.height
        {
            self.wait_for_size(call, owner, covering_size(requested.height, requested.known_size))
                .await?;
        }
        if fresh == Consistency::Linearizable {
            call.fresh_row(owner, fresh).await?;
        }
        let proved = match prove_under_cached(call, owner, &requested.keys)? {
            Some(proved) => proved,
            None => self.prove_queued(call, owner, &requested.keys, Signature::Recent).await?,
        };
        let growth =
            call.consistency_proof(requested.vault, requested.known_size, proved.tip.log_size)?;
        package(proved, growth)
    }

    async fn verified_past(
        &self,
        call: &Call,
        owner: Owner,
        requested: &VerifiedReadQuery,
        fresh: Consistency,
    ) -> Result<v1::VerifiedGetResponse, Failure> {
        if fresh == Consistency::Linearizable {
            call.fresh_row(owner, fresh).await?;
        }
        call.check_kept(owner, requested.height)?;
        let size_min = covering_size(requested.height, requested.known_size);
        let signed = self.checkpoint_covering(call, owner, size_min).await?;
        let sizes =
            LogSizes { log_size: Some(signed.state.size), known_size: requested.known_size };
        let reader = &call.context.reader;
        let prove = || reader.prove_at(requested.vault, requested.height, &requested.keys, sizes);
        let work = || tokio::task::block_in_place(prove).map_err(query_failure);
        let mut state = call.run_historical_read(requested.vault, work).await?;
        if state_of(requested.vault, &state) != signed.state {
            // The vault's log was replaced between the checkpoint and the proof.
            return Err(Failure::WrongShard { owner_epoch: None });
        }
        let keys = std::mem::take(&mut state.keys);
        let path = std::mem::take(&mut state.consistency);
        let growth = requested.known_size.map(|from_size| ConsistencyProof { from_size, path });
        package(ProvedState { tip: Arc::new(state), keys, signed }, growth)
    }

    /// Takes the lock of the vault's queue, then proves and signs for all queued requests. Returns early if another
    /// request's batch has already served this one.
    async fn prove_queued(
        &self,
        call: &Call,
        owner: Owner,
        keys: &[StateKey],
        signature: Signature,
    ) -> Result<ProvedState, Failure> {
        let queue = self.queues.of(owner.vault);
        let enqueue = || {
            let (response, receiver) = oneshot::channel();
            queue.waiting.lock().push(Waiter { keys: keys.to_vec(), signature, response });
            receiver
        };
        let mut receiver = enqueue();
        let remaining = call.deadline.check()?;
        let served = async {
            loop {
                let _guard = queue.lock.lock().await;
                match receiver.try_recv() {
                    Ok(proved) => return Ok(proved),
                    Err(oneshot::error::TryRecvError::Empty) => {}
                    // The request that ran this one's batch failed or was cancelled; enqueue it again.
                    Err(oneshot::error::TryRecvError::Closed) => receiver = enqueue(),
                }
                self.serve_queue(call, owner, &queue).await?;
            }
        };
        tokio::time::timeout(remaining, served).await.unwrap_or(Err(Failure::Deadline))
    }

    /// Serves the batch at the head of the queue with one proof, and at most one read barrier and signature.
    async fn serve_queue(&self, call: &Call, owner: Owner, queue: &Queue) -> Result<(), Failure> {
        let waiters = queue.take();
        let keys: Vec<StateKey> =
            waiters.iter().flat_map(|waiter| waiter.keys.iter().cloned()).collect();
        // The previous batch may have signed the current tip while these requests waited.
        let cached = match waiters.iter().all(|waiter| waiter.signature == Signature::Recent) {
            true => prove_under_cached(call, owner, &keys)?,
            false => None,
        };
        let ProvedState { tip, keys, signed } = match cached {
            Some(proved) => proved,
            None => prove_under_new(call, owner, &keys).await?,
        };
        let mut proved = keys.into_iter();
        for waiter in waiters {
            let keys = proved.by_ref().take(waiter.keys.len()).collect();
            // A send error means that the client has disconnected.
            let _ = waiter.response.send(ProvedState {
                tip: tip.clone(),
                keys,
                signed: signed.clone(),
            });
        }
        Ok(())
    }

    /// Waits until the local log of the vault has `size` blocks. The leader has every acknowledged block, so a block
    /// that does not arrive never existed.
    pub(crate) async fn wait_for_size(
        &self,
        call: &Call,
        owner: Owner,
        size: u64,
    ) -> Result<(), Failure> {
        let is_reached = || call.owned_row(owner).map(|row| row.log_size >= size);
        let reached = call.context.blocks.wait_until(owner.vault, is_reached);
        let time = call.deadline.check()?.min(HEIGHT_WAIT_MAX);
        if let Ok(outcome) = tokio::time::timeout(time, reached).await {
            return outcome;
        }
        let row = call.owned_row(owner)?;
        Err(Failure::HeightUnavailable { floor: row.history_floor, tip: row.height })
    }
}

impl Call {
    /// The consistency proof from the log size that a client knows, if any, to the size of a signed checkpoint.
    pub(crate) fn consistency_proof(
        &self,
        vault: VaultRef,
        known_size: Option<u64>,
        size: u64,
    ) -> Result<Option<ConsistencyProof>, Failure> {
        let Some(from_size) = known_size else { return Ok(None) };
        let path = self.context.reader.consistency(vault, from_size, size);
        Ok(Some(ConsistencyProof { from_size, path: path.map_err(query_failure)? }))
    }

    /// Rejects a height below the retention floor, before anything is signed for it.
    pub(crate) fn check_kept(&self, owner: Owner, height: u64) -> Result<(), Failure> {
        let row = self.owned_row(owner)?;
        let (floor, tip) = (row.history_floor, row.height);
        if height < floor { Err(Failure::HeightUnavailable { floor, tip }) } else { Ok(()) }
    }
}

/// Proves under the cached checkpoint, if it is recent and of the same tip as the proof.
fn prove_under_cached(
    call: &Call,
    owner: Owner,
    keys: &[StateKey],
) -> Result<Option<ProvedState>, Failure> {
    let row = call.owned_row(owner)?;
    let cached = call.context.signing.checkpoints.cached(owner.vault, row.log_epoch);
    let Some(signed) = cached.filter(|signed| signed.state.size == row.log_size) else {
        return Ok(None);
    };
    let mut tip = prove(call, owner.vault, keys)?;
    if state_of(owner.vault, &tip) != signed.state {
        return Ok(None);
    }
    let keys = std::mem::take(&mut tip.keys);
    Ok(Some(ProvedState { tip: Arc::new(tip), keys, signed }))
}

/// Proves under a new checkpoint. Retries if the tip advances before it is cosigned.
async fn prove_under_new(
    call: &Call,
    owner: Owner,
    keys: &[StateKey],
) -> Result<ProvedState, Failure> {
    let mut attempts = SigningAttempts::default();
    let (mut tip, signed) = loop {
        match prove_and_sign(call, owner, keys).await {
            Err(failure) if attempts.go_on(&failure) => {}
            outcome => break outcome?,
        }
    };
    let keys = std::mem::take(&mut tip.keys);
    Ok(ProvedState { tip: Arc::new(tip), keys, signed })
}

/// Proves the keys at the vault's tip after a read barrier, and obtains a signed checkpoint for that tip.
async fn prove_and_sign(
    call: &Call,
    owner: Owner,
    keys: &[StateKey],
) -> Result<(StateProof, Arc<SignedCheckpoint>), Failure> {
    let began_seconds = ledger_shard::wall_clock_ns() / 1_000_000_000;
    call.barrier(owner.shard).await?;
    call.owned_row(owner)?;
    let tip = prove(call, owner.vault, keys)?;
    let state = state_of(owner.vault, &tip);
    let signed = call.context.signing.issue(owner.shard, state, began_seconds).await?;
    Ok((tip, signed))
}

/// The log head that must be signed for a proof.
pub(crate) fn state_of(vault: VaultRef, tip: &StateProof) -> LogHead {
    LogHead { vault, log_epoch: tip.log_epoch, size: tip.log_size, root: tip.log_root }
}

/// Proves a few keys inline if that cannot block, which is cheaper than `block_in_place`. Otherwise uses
/// `block_in_place`, since the proof may have to wait for the batch that is being applied.
fn prove(call: &Call, vault: VaultRef, keys: &[StateKey]) -> Result<StateProof, Failure> {
    let reader = &call.context.reader;
    if keys.len() <= KEYS_INLINE_MAX
        && let Some(proved) = reader.try_prove(vault, keys, None)
    {
        return proved.map_err(query_failure);
    }
    tokio::task::block_in_place(|| reader.prove(vault, keys, None)).map_err(query_failure)
}

/// Encodes the response in its canonical form.
fn package(
    proved: ProvedState,
    consistency: Option<ConsistencyProof>,
) -> Result<v1::VerifiedGetResponse, Failure> {
    let ProvedState { tip, keys, signed } = proved;
    assert_eq!(tip.log_size, signed.state.size, "checkpoint and proof have different log sizes");
    let block = block_proof(&tip, &signed, consistency)?;
    let values = keys.iter().filter_map(|key| key.value.as_ref());
    if values.map(Vec::len).sum::<usize>() > PAGE_BYTES_MAX {
        let max = PAGE_BYTES_MAX as u64;
        return Err(Failure::ResponseTooLarge { limit: "page_bytes_max", max });
    }
    let items = keys.into_iter().map(|key| ReadItem { proof: key.proof, value: key.value });
    let read = VerifiedRead { block, items: items.collect() };
    Ok(v1::VerifiedGetResponse { package: read.encode(), height: tip.height })
}

/// Proves the block of a proved state under a signed checkpoint of the same log.
pub(crate) fn block_proof(
    state: &StateProof,
    signed: &SignedCheckpoint,
    consistency: Option<ConsistencyProof>,
) -> Result<BlockProof, Failure> {
    let header = BlockHeader::decode(&state.header).map_err(|error| {
        Failure::Store(format!("failed to decode a stored block header: {error}"))
    })?;
    let (note, header_path) = (signed.note.clone(), state.inclusion.clone());
    Ok(BlockProof { note, header, header_path, consistency })
}

/// The key of an entity; empty for a relationship.
fn entity_key(wire: &v1::VerifiedKey) -> &str {
    match &wire.key {
        Some(v1::verified_key::Key::Entity(key)) => key,
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_size_covers_block_and_known_size() {
        assert_eq!(covering_size(4, None), 5);
        assert_eq!(covering_size(4, Some(9)), 9);
        assert_eq!(covering_size(u64::MAX, Some(9)), u64::MAX);
    }
}
