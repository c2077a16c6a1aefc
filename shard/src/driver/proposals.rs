//! Passes proposals through the [`FairQueue`] on their way to the core.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledger_shard_core::effects::{Input, Rejection};
use ledger_types::ShardId;
use parking_lot::Mutex;

use super::EventLoop;
use crate::fair_queue::{Claim, ClaimGuard, FairQueue};
use crate::ingress::Proposal;

/// Time between two scans for proposals to shed.
const SHED_INTERVAL_MS: u64 = 20;

/// The proposals that wait for admission.
pub(super) struct Proposals {
    queue: FairQueue<Proposal>,
    /// Claims of completed proposals. The apply thread adds to them without waking the driver, since its report
    /// follows.
    released: Arc<Mutex<Vec<Claim>>>,
    next_shed_ms: u64,
}

impl Proposals {
    pub(super) fn new() -> Proposals {
        Proposals { queue: FairQueue::new(), released: Arc::default(), next_shed_ms: 0 }
    }

    pub(super) fn push(&mut self, claim: Claim, proposal: Proposal, now_ms: u64) {
        let deadline_ms = proposal.deadline_ms;
        self.queue.push(claim, proposal, now_ms, deadline_ms);
    }

    /// True if a proposal has released admission capacity since the last step.
    pub(super) fn has_released(&self) -> bool {
        !self.released.lock().is_empty()
    }
}

impl EventLoop {
    /// Passes a proposal to the core with the next step.
    pub(super) fn propose(&mut self, shard: ShardId, proposal: Proposal) {
        let (Proposal { command, deadline_ms, waiting }, token) = (proposal, self.token());
        self.writes.insert(token.0, waiting);
        self.inputs.push(Input::Propose { shard, token, command, deadline_ms });
    }

    /// Turns the proposals that fit into their windows into inputs, and sheds those that have waited too long.
    pub(super) fn admit_proposals(&mut self, now_ms: u64) {
        let Proposals { queue, released, .. } = &mut self.proposals;
        released.lock().drain(..).for_each(|claim| queue.release(claim));
        for (claim, mut proposal) in queue.admit() {
            proposal.waiting.hold(ClaimGuard { claim, released: self.proposals.released.clone() });
            self.propose(claim.shard, proposal);
        }
        if now_ms >= self.proposals.next_shed_ms {
            self.proposals.next_shed_ms = now_ms + SHED_INTERVAL_MS;
            for proposal in self.proposals.queue.shed(now_ms) {
                self.metrics.rejected_busy.fetch_add(1, Ordering::Relaxed);
                proposal.waiting.reply(Err(Rejection::Busy));
            }
        }
    }
}
