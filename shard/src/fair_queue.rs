//! Fair admission of proposals into the Raft logs.
//!
//! A shard applies its log in order, so whatever one vault has in the log delays every other vault of that shard. Each
//! vault, and each shard, therefore has a window of work that may be proposed and not yet applied. The excess waits
//! here, in order per vault, and vaults take turns when a window opens. A command that is larger than a window is
//! admitted when the window is empty.
//!
//! Waiting here instead of in the log also makes overload recoverable: a proposal that has used half of its timeout is
//! shed with a retryable error, so that the shard does not apply commands whose callers have given up.
//!
//! The queue does no I/O and takes the time as an input.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use ledger_types::{ShardId, VaultRef};
use parking_lot::Mutex;

/// Work that one vault may have in flight, in units of `CheckedCommand::cost`. A smaller window lowers the latency of
/// other vaults in the shard, and the throughput of this one (decision 0078).
const VAULT_WINDOW: u64 = 320;
/// Admission window of a shard: the work in flight above which it admits no more proposals.
const SHARD_WINDOW: u64 = 4 * VAULT_WINDOW;

/// The capacity that a proposal occupies in the admission windows of its vault and shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Claim {
    pub(crate) shard: ShardId,
    pub(crate) vault: VaultRef,
    pub(crate) cost: u64,
}

/// Releases its claim on drop, whatever the outcome of the proposal.
pub(crate) struct ClaimGuard {
    pub(crate) claim: Claim,
    pub(crate) released: Arc<Mutex<Vec<Claim>>>,
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        self.released.lock().push(self.claim);
    }
}

struct Queued<T> {
    claim: Claim,
    /// Monotonic time in milliseconds at which the proposal is shed.
    shed_at_ms: u64,
    proposal: T,
}

struct VaultWindow<T> {
    in_flight: u64,
    queued: VecDeque<Queued<T>>,
}

impl<T> VaultWindow<T> {
    fn has_capacity(&self, cost: u64) -> bool {
        self.in_flight == 0 || self.in_flight + cost <= VAULT_WINDOW
    }

    fn is_unused(&self) -> bool {
        self.in_flight == 0 && self.queued.is_empty()
    }
}

struct ShardWindow<T> {
    in_flight: u64,
    vaults: HashMap<VaultRef, VaultWindow<T>>,
    /// The vaults with queued proposals, in round-robin order.
    turns: VecDeque<VaultRef>,
}

impl<T> ShardWindow<T> {
    /// Admits queued proposals round-robin, one per vault, while the admission windows have capacity.
    fn admit(&mut self, admitted: &mut Vec<(Claim, T)>) {
        let mut blocked = 0;
        while self.in_flight < SHARD_WINDOW && blocked < self.turns.len() {
            let Some(vault) = self.turns.pop_front() else { break };
            let window = self.vaults.get_mut(&vault).expect("a vault with a turn has a window");
            let fits =
                window.queued.front().is_some_and(|next| window.has_capacity(next.claim.cost));
            match window.queued.pop_front_if(|_| fits) {
                Some(Queued { claim, proposal, .. }) => {
                    window.in_flight += claim.cost;
                    self.in_flight += claim.cost;
                    admitted.push((claim, proposal));
                    blocked = 0;
                }
                None => blocked += 1,
            }
            if !window.queued.is_empty() {
                self.turns.push_back(vault);
            }
        }
    }
}

/// Proposals of type `T` that wait for capacity in their admission windows. Keeps no state for idle shards and vaults.
pub(crate) struct FairQueue<T> {
    shards: HashMap<ShardId, ShardWindow<T>>,
}

impl<T> FairQueue<T> {
    pub(crate) fn new() -> FairQueue<T> {
        FairQueue { shards: HashMap::new() }
    }

    /// Queues a proposal. Times are monotonic milliseconds.
    pub(crate) fn push(&mut self, claim: Claim, proposal: T, now_ms: u64, deadline_ms: u64) {
        assert!(claim.cost > 0, "a window with proposals in flight is not empty");
        let shard = self.shards.entry(claim.shard).or_insert_with(|| ShardWindow {
            in_flight: 0,
            vaults: HashMap::new(),
            turns: VecDeque::new(),
        });
        let vault = shard.vaults.entry(claim.vault);
        let vault = vault.or_insert_with(|| VaultWindow { in_flight: 0, queued: VecDeque::new() });
        if vault.queued.is_empty() {
            shard.turns.push_back(claim.vault);
        }
        let shed_at_ms = now_ms.midpoint(deadline_ms);
        vault.queued.push_back(Queued { claim, shed_at_ms, proposal });
    }

    /// Removes the proposals that fit into their windows now. Each claim must be released later.
    pub(crate) fn admit(&mut self) -> Vec<(Claim, T)> {
        let mut admitted = Vec::new();
        self.shards.values_mut().for_each(|shard| shard.admit(&mut admitted));
        admitted
    }

    /// Releases the claim of a proposal that was applied or rejected.
    pub(crate) fn release(&mut self, claim: Claim) {
        let shard = self.shards.get_mut(&claim.shard).expect("the claim was admitted");
        let vault = shard.vaults.get_mut(&claim.vault).expect("the claim was admitted");
        vault.in_flight -= claim.cost;
        shard.in_flight -= claim.cost;
        if vault.is_unused() {
            shard.vaults.remove(&claim.vault);
        }
        if shard.vaults.is_empty() {
            self.shards.remove(&claim.shard);
        }
    }

    /// Removes the proposals that have waited for half of their timeout.
    pub(crate) fn shed(&mut self, now_ms: u64) -> Vec<T> {
        let mut shed = Vec::new();
        self.shards.retain(|_, ShardWindow { vaults, turns, .. }| {
            turns.retain(|vault| {
                let window = vaults.get_mut(vault).expect("a vault with a turn has a window");
                for one in std::mem::take(&mut window.queued) {
                    match one.shed_at_ms <= now_ms {
                        true => shed.push(one.proposal),
                        false => window.queued.push_back(one),
                    }
                }
                !window.queued.is_empty()
            });
            vaults.retain(|_, window| !window.is_unused());
            !vaults.is_empty()
        });
        shed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(shard: u64, vault: u64, cost: u64) -> Claim {
        Claim { shard: ShardId(shard), vault: VaultRef::new(1, vault), cost }
    }

    fn admitted<T>(queue: &mut FairQueue<T>) -> Vec<T> {
        queue.admit().into_iter().map(|(_, proposal)| proposal).collect()
    }

    #[test]
    fn saturated_vault_does_not_delay_its_neighbor() {
        let (mut queue, chunk) = (FairQueue::new(), claim(1, 1, VAULT_WINDOW / 2));
        (0..100).for_each(|number| queue.push(chunk, number, 0, 1000));
        assert_eq!(admitted(&mut queue), [0, 1]);
        queue.push(claim(1, 2, 1), 500, 0, 1000);
        assert_eq!(admitted(&mut queue), [500]);
        queue.release(chunk);
        assert_eq!(admitted(&mut queue), [2]);
    }

    #[test]
    fn small_proposal_does_not_overtake_oversized_one_of_its_vault() {
        let (small, oversized) = (claim(1, 1, 1), claim(1, 1, 10 * SHARD_WINDOW));
        let mut queue = FairQueue::new();
        for (number, claim) in [small, oversized, small].into_iter().enumerate() {
            queue.push(claim, number, 0, 1000);
        }
        for (number, claim) in [small, oversized, small].into_iter().enumerate() {
            assert_eq!(admitted(&mut queue), [number]);
            queue.release(claim);
        }
        assert!(queue.shards.is_empty());
    }

    #[test]
    fn full_shard_serves_vaults_in_turn_and_blocks_no_other_shard() {
        let mut queue = FairQueue::new();
        for vault in [1, 2, 3, 4, 5, 6, 1] {
            queue.push(claim(1, vault, VAULT_WINDOW), vault, 0, 1000);
        }
        assert_eq!(admitted(&mut queue), [1, 2, 3, 4]);
        queue.push(claim(2, 7, 1), 7, 0, 1000);
        assert_eq!(admitted(&mut queue), [7]);
        for (released, next) in [(1, 5), (2, 6), (3, 1)] {
            queue.release(claim(1, released, VAULT_WINDOW));
            assert_eq!(admitted(&mut queue), [next]);
        }
    }

    #[test]
    fn proposal_is_shed_after_half_of_its_timeout() {
        let (mut queue, full) = (FairQueue::new(), claim(1, 1, VAULT_WINDOW));
        for (name, deadline_ms) in [("first", 1100), ("patient", 9000), ("hurried", 1100)] {
            queue.push(full, name, 100, deadline_ms);
        }
        assert_eq!(admitted(&mut queue), ["first"]);
        assert!(queue.shed(599).is_empty());
        assert_eq!(queue.shed(600), ["hurried"]);
        queue.release(full);
        assert_eq!(queue.shed(u64::MAX), ["patient"]);
        assert!(queue.shards.is_empty());
    }
}
