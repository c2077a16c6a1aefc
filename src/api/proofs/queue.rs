//! Batches requests that wait for a signature.
//!
//! Requests for one vault share one barrier, one proof and one signature. A request is never split across batches.

use std::collections::HashMap;
use std::sync::Arc;

use ledger_shard::{ProvedKey, StateProof};
use ledger_types::{StateKey, VaultRef};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::signing::checkpoints::SignedCheckpoint;

/// Maximum keys in a batch of several requests. Limited because proving blocks the state machine.
const KEYS_PER_PROOF_MAX: usize = 256;
/// Number of queues above which idle ones are dropped.
const QUEUES_MAX: usize = 4096;

/// A block, proofs of the requested keys at that block, and the signed checkpoint that they verify against.
pub(crate) struct ProvedState {
    /// The block and its position in the log.
    pub(crate) tip: Arc<StateProof>,
    /// One proof for each requested key, in request order.
    pub(crate) keys: Vec<ProvedKey>,
    pub(crate) signed: Arc<SignedCheckpoint>,
}

/// A request's requirements for the signed checkpoint of the tip.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Signature {
    /// A cached checkpoint is acceptable.
    Recent,
    /// Only a checkpoint signed after the request arrived is acceptable.
    New,
}

/// A request that waits for a signature.
pub(super) struct Waiter {
    pub(super) keys: Vec<StateKey>,
    pub(super) signature: Signature,
    pub(super) response: oneshot::Sender<ProvedState>,
}

/// The requests that wait for a signature of one vault.
#[derive(Default)]
pub(super) struct Queue {
    /// Held by the request that proves and signs for the whole batch.
    pub(super) lock: tokio::sync::Mutex<()>,
    /// Requests that are not assigned to a batch yet.
    pub(super) waiting: Mutex<Vec<Waiter>>,
}

impl Queue {
    /// Takes the next batch in FIFO order. A request is never split.
    pub(super) fn take(&self) -> Vec<Waiter> {
        let mut waiting = self.waiting.lock();
        let mut keys = 0;
        let fits = |waiter: &&Waiter| {
            let is_first = keys == 0;
            keys += waiter.keys.len();
            is_first || keys <= KEYS_PER_PROOF_MAX
        };
        let count = waiting.iter().take_while(fits).count();
        waiting.drain(..count).collect()
    }
}

/// The queues of all vaults with waiting requests.
#[derive(Default)]
pub(crate) struct Queues {
    queues: Mutex<HashMap<VaultRef, Arc<Queue>>>,
}

impl Queues {
    pub(super) fn of(&self, vault: VaultRef) -> Arc<Queue> {
        let mut queues = self.queues.lock();
        if queues.len() >= QUEUES_MAX {
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        queues.entry(vault).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use ledger_types::limits::KEYS_PER_READ_MAX;

    use super::*;

    fn waiter(keys: usize) -> Waiter {
        let keys = (0..keys).map(|number| StateKey::entity(&format!("k{number}"))).collect();
        Waiter { keys, signature: Signature::Recent, response: oneshot::channel().0 }
    }

    #[test]
    fn queue_batches_waiters_in_order_up_to_limit() {
        let queue = Queue::default();
        for keys in [KEYS_PER_READ_MAX, 1, 200, 55, 1, 2] {
            queue.waiting.lock().push(waiter(keys));
        }
        let sizes = |taken: Vec<Waiter>| -> Vec<usize> {
            taken.iter().map(|waiter| waiter.keys.len()).collect()
        };
        assert_eq!(sizes(queue.take()), [KEYS_PER_READ_MAX], "a large one is alone");
        assert_eq!(sizes(queue.take()), [1, 200, 55]);
        assert_eq!(sizes(queue.take()), [1, 2]);
        assert!(queue.take().is_empty());
    }

    #[test]
    fn queue_in_use_survives_eviction() {
        let queues = Queues::default();
        let held = queues.of(VaultRef::new(1, 1));
        for vault in 2..=QUEUES_MAX as u64 + 2 {
            queues.of(VaultRef::new(1, vault));
        }
        assert!(Arc::ptr_eq(&held, &queues.of(VaultRef::new(1, 1))));
        assert!(queues.queues.lock().len() < QUEUES_MAX);
    }
}
