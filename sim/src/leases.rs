//! Reads under leader leases, and the invariant that makes them linearizable.
//!
//! Requests are served outside the driver, as in production, so also while a node is paused. Clients' reads pass
//! the usual checks, but rarely hit the moment at which a lease is wrong. So whenever an entry is applied or a lease is
//! published, [`World::check_leases`] also checks what a read on each node would see.

use std::collections::BTreeMap;

use ledger_shard_core::effects::{Input, ReadResponse, Role, Token};
use ledger_shard_core::lease::{Lease, LeaseRead, PublishedLease};
use ledger_types::ShardId;

use crate::node::Process;
use crate::sabotage::Sabotage;
use crate::workload::Waiter;
use crate::world::{Phase, World};

/// The leases of one process.
#[derive(Default)]
pub(crate) struct Leases {
    published: BTreeMap<ShardId, PublishedLease>,
    /// Reads that wait for their index to be applied.
    waiting: BTreeMap<Token, (ShardId, LeaseRead)>,
    /// Monotonic time of the last step.
    pub(crate) step_ms: u64,
}

impl World {
    /// Publishes the leases that a step has changed.
    pub(crate) fn publish_leases(&mut self, place: usize, leases: &[(ShardId, Option<Lease>)]) {
        for &(shard, lease) in leases {
            let lease = match (self.options.sabotage, lease) {
                (Some(Sabotage::LeaseNotWithdrawn), None) => continue,
                (Some(Sabotage::LeaseIgnoresCommit), Some(lease)) => {
                    Some(Lease { commit: lease.applied, ..lease })
                }
                _ => lease,
            };
            self.leases_at(place).published.entry(shard).or_default().publish(lease);
            self.check_leases(shard);
        }
    }

    /// Begins a linearizable read on a running node: under its lease, or else with ReadIndex.
    pub(crate) fn begin_read(&mut self, place: usize, shard: ShardId, token: Token) {
        let now_ms = self.lease_clock_ms(place);
        let lease = self.leases_at(place).published.get_mut(&shard);
        let Some(read) = lease.and_then(|lease| lease.begin_read(now_ms)) else {
            return self.read_index(place, shard, token);
        };
        self.leases_at(place).waiting.insert(token, (shard, read));
        if read.is_applied {
            self.read_completed(place, ReadResponse { token, result: Ok(read.index) });
        } else {
            self.counts.lease_reads_waited += 1;
            self.give(place, Input::AwaitApplied { shard, token, index: read.index });
        }
        if read.must_renew && self.nodes[place].process.is_some() {
            self.counts.lease_renewals += 1;
            self.request_lease(place, shard);
        }
    }

    /// Stands in for a steady read load, in seeds that have one: every leader acquires or renews its lease.
    pub(crate) fn keep_leases(&mut self) {
        if !self.swarm.keeps_leases || self.phase != Phase::Faults {
            return;
        }
        let metadata = self.metadata.clone();
        for place in 0..self.nodes.len() {
            for shard in metadata.shards.iter().map(|shard| shard.id) {
                let node = &self.nodes[place];
                if node.pauses > 0 || node.seen(shard).is_none_or(|seen| seen.role != Role::Leader)
                {
                    continue;
                }
                let now_ms = self.lease_clock_ms(place);
                let lease = self.leases_at(place).published.entry(shard).or_default();
                if lease.begin_read(now_ms).is_none_or(|read| read.must_renew) {
                    self.request_lease(place, shard);
                }
            }
        }
    }

    fn request_lease(&mut self, place: usize, shard: ShardId) {
        let token = self.clients.token(place, Waiter::Nobody);
        self.read_index(place, shard, token);
    }

    /// Starts a read index round.
    pub(crate) fn read_index(&mut self, place: usize, shard: ShardId, token: Token) {
        let deadline_ms = self.deadline_ms(place);
        self.give(place, Input::Read { shard, token, deadline_ms });
    }

    /// False for a read that began under a lease which no longer confirms it.
    pub(crate) fn confirm_read(&mut self, place: usize, token: Token) -> bool {
        let now_ms = self.lease_clock_ms(place);
        // An earlier read of the same step may have found corruption that stopped the process.
        let Some(Process { leases, .. }) = &mut self.nodes[place].process else { return false };
        let Some((shard, read)) = leases.waiting.remove(&token) else { return true };
        let is_confirmed = leases.published[&shard].confirms(read, now_ms);
        self.counts.lease_reads += u64::from(is_confirmed);
        is_confirmed
    }

    /// Records that a replica has applied an entry, which clients may see from now on.
    pub(crate) fn note_applied(&mut self, shard: ShardId, index: u64) {
        let applied_max = self.applied_max.entry(shard).or_default();
        if index > *applied_max {
            *applied_max = index;
            self.check_leases(shard);
        }
    }

    /// Checks that no node would serve a lease read that misses an entry that any replica has applied.
    fn check_leases(&mut self, shard: ShardId) {
        let applied_max = self.applied_max.get(&shard).copied().unwrap_or(0);
        for place in 0..self.nodes.len() {
            let process = self.nodes[place].process.as_ref();
            let lease = process.and_then(|process| process.leases.published.get(&shard).copied());
            let read = lease.and_then(|mut lease| lease.begin_read(self.lease_clock_ms(place)));
            if let Some(index) = read.map(|read| read.index).filter(|index| *index < applied_max) {
                let detail = format!("node {place}, shard {shard}: {index}, not {applied_max}");
                self.fail("fresh leases", detail);
            }
        }
    }

    /// The time against which a node checks its leases.
    fn lease_clock_ms(&self, place: usize) -> u64 {
        let node = &self.nodes[place];
        match (self.options.sabotage, &node.process) {
            (Some(Sabotage::LeaseClockStops), Some(process)) => process.leases.step_ms,
            _ => node.clock.now(self.now).monotonic_ms,
        }
    }

    fn leases_at(&mut self, place: usize) -> &mut Leases {
        &mut self.nodes[place].process.as_mut().expect("the leases of a running process").leases
    }
}
