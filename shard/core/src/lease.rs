//! Leader leases: linearizable reads without a ReadIndex round (Raft thesis, section 6.4.1; decision 0065).
//!
//! A ReadIndex round that was sent at `t` and confirmed by a quorum lets the leader serve reads until `t + LEASE_MS`. No
//! other leader can be elected before then, because each member of that quorum is under a *vote embargo* for
//! [`VOTE_EMBARGO_MS`]. Both are measured on monotonic clocks, never in ticks, and the difference between them tolerates
//! clock rates that differ by less than 20 %.
//!
//! The replica decides when it holds a [`Lease`], and reports every change as an effect. This module is the reader's
//! side, which runs on the threads that serve requests:
//!
//! 1. [`PublishedLease::begin_read`] takes the commit index as the read index.
//! 2. The reader waits until that index is applied, and chooses the height to read.
//! 3. [`PublishedLease::confirms`] checks the lease. If that fails, the reader falls back to ReadIndex.

/// Duration of a lease, from the start of its ReadIndex round. A protocol constant: it must be safe with every other
/// node's [`VOTE_EMBARGO_MS`].
pub const LEASE_MS: u64 = 400;
/// How long a replica neither votes nor campaigns after it heard from a leader, or after its process started.
pub const VOTE_EMBARGO_MS: u64 = 500;
/// A read renews a lease that has less than this left, so that a steady load never waits for a round.
const RENEWAL_MARGIN_MS: u64 = LEASE_MS / 2;

/// A leader's permission to serve linearizable reads from its local state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// The leader's term.
    pub term: u64,
    /// The first millisecond of the node's monotonic clock at which the lease is invalid.
    pub expires_ms: u64,
    /// The leader's commit index. No replica has heard of a higher one.
    pub commit: u64,
    /// The leader's applied index.
    pub applied: u64,
}

/// A linearizable read that began under a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRead {
    term: u64,
    /// The read index: the commit index when the read began.
    pub index: u64,
    /// False if the reader must wait for `index` with [`crate::effects::Input::AwaitApplied`].
    pub is_applied: bool,
    /// True if the reader must start a ReadIndex round to renew the lease. It does not wait for that round.
    pub must_renew: bool,
}

/// The lease of one replica, as the executor last published it to readers.
#[derive(Clone, Copy, Debug, Default)]
pub struct PublishedLease {
    lease: Option<Lease>,
    /// The expiry of the last lease whose renewal a reader has started.
    renewing_expires_ms: u64,
}

impl PublishedLease {
    /// Replaces the lease; `None` withdraws it.
    pub fn publish(&mut self, lease: Option<Lease>) {
        self.lease = lease;
    }

    /// Begins a read; `None` without a valid lease.
    pub fn begin_read(&mut self, now_ms: u64) -> Option<LeaseRead> {
        let Lease { term, expires_ms, commit, applied } = self.valid_at(now_ms)?;
        let must_renew =
            expires_ms - now_ms < RENEWAL_MARGIN_MS && self.renewing_expires_ms != expires_ms;
        if must_renew {
            self.renewing_expires_ms = expires_ms;
        }
        Some(LeaseRead { term, index: commit, is_applied: applied >= commit, must_renew })
    }

    /// True if the lease confirms the read, so it may be served. `now_ms` must have been taken after the read chose its
    /// height.
    pub fn confirms(&self, read: LeaseRead, now_ms: u64) -> bool {
        self.valid_at(now_ms).is_some_and(|lease| lease.term == read.term)
    }

    fn valid_at(&self, now_ms: u64) -> Option<Lease> {
        self.lease.filter(|lease| now_ms < lease.expires_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Lease = Lease { term: 7, expires_ms: 1_400, commit: 20, applied: 20 };

    fn published_lease(lease: Lease) -> PublishedLease {
        PublishedLease { lease: Some(lease), ..PublishedLease::default() }
    }

    #[test]
    fn read_waits_for_the_commit_index() {
        let begin =
            |applied| published_lease(Lease { applied, ..LEASE }).begin_read(1_000).unwrap();
        assert_eq!((begin(19).index, begin(19).is_applied), (20, false));
        assert!(begin(20).is_applied);
    }

    #[test]
    fn read_is_not_confirmed_after_expiry_withdrawal_or_reelection() {
        let mut lease = published_lease(LEASE);
        let read = lease.begin_read(1_000).unwrap();
        assert!(lease.confirms(read, 1_399));
        assert!(!lease.confirms(read, 1_400));
        assert_eq!(lease.begin_read(1_400), None);
        for next in [None, Some(Lease { term: 9, ..LEASE })] {
            lease.publish(next);
            assert!(!lease.confirms(read, 1_001), "{next:?}");
        }
    }

    #[test]
    fn renewal_starts_once_per_lease_in_its_second_half() {
        let mut lease = published_lease(LEASE);
        let renewals = [1_200, 1_201, 1_202].map(|ms| lease.begin_read(ms).unwrap().must_renew);
        assert_eq!(renewals, [false, true, false]);
        lease.publish(Some(Lease { commit: 21, ..LEASE }));
        assert!(!lease.begin_read(1_300).unwrap().must_renew, "a write is no renewal");
        lease.publish(Some(Lease { expires_ms: 1_601, ..LEASE }));
        assert!(lease.begin_read(1_500).unwrap().must_renew);
    }
}
