//! Tracks whether the cluster has rejected this node permanently.
//!
//! Only signed rejections from a quorum of `_system` voters stop a node. A single peer cannot, whether it is dishonest,
//! corrupt or impersonated.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ledger_meta::controllers::quorum::is_majority;
use ledger_proto::internal::{Rejection, RejectionReason};
use ledger_types::StoreId;

use super::PeerState;
use super::authentication::AuthenticatedPeer;
use super::live::{STILL_ALIVE_GAP_MAX, STILL_ALIVE_TIMEOUT, Speaker};
use crate::membership::promises::BootstrapState;
use crate::membership::proof::{Purpose, Statement};
use crate::membership::record::StateError;
use crate::membership::record::{ROW_VOTERS, StoreRejection, Voter, encode_voters};

/// A voter's latest rejection of this node.
struct RejectionStreak {
    reason: RejectionReason,
    first: Instant,
    last: Instant,
}

impl RejectionStreak {
    /// True if the rejection is permanent. `StillAlive` must continue for a while first, because after a restart, an
    /// earlier process of this store may still count as alive.
    fn is_final(&self) -> bool {
        match self.reason {
            RejectionReason::Removed | RejectionReason::RolledBack => true,
            RejectionReason::StillAlive => {
                self.last.duration_since(self.first) >= STILL_ALIVE_TIMEOUT
            }
            _ => false,
        }
    }
}

/// The latest rejection by each voter, until that voter accepts the node again.
#[derive(Default)]
pub(crate) struct Rejections(BTreeMap<StoreId, RejectionStreak>);

impl Rejections {
    /// Records a voter's rejection. Returns true if it is new.
    fn record_rejection(&mut self, voter: StoreId, reason: RejectionReason, now: Instant) -> bool {
        let known = self.0.get(&voter);
        let goes_on = known.filter(|known| {
            let is_pause = now.saturating_duration_since(known.last) > STILL_ALIVE_GAP_MAX;
            known.reason == reason && !(is_pause && reason == RejectionReason::StillAlive)
        });
        let is_news = goes_on.is_none();
        let first = goes_on.map_or(now, |known| known.first);
        self.0.insert(voter, RejectionStreak { reason, first, last: now });
        is_news
    }

    fn withdraw(&mut self, voter: StoreId) -> bool {
        self.0.remove(&voter).is_some()
    }

    /// How many of these voters reject the node permanently.
    fn count(&self, voters: &[Voter]) -> usize {
        let output = voters.iter().filter_map(|voter| self.0.get(&voter.store));
        output.filter(|rejection| rejection.is_final()).count()
    }
}

impl PeerState {
    /// The last known voters of `_system`, or the initial members if none are stored.
    pub(crate) fn voters(&self) -> Vec<Voter> {
        let inner = self.inner.lock();
        if !inner.voters.is_empty() {
            return inner.voters.clone();
        }
        let initial_members = inner.membership.iter().flat_map(|row| row.genesis.numbered());
        let voter = |(node, _, initial_member): (_, _, &ledger_proof::genesis::InitialMember)| {
            Voter { node, store: initial_member.store, public_key: initial_member.public_key }
        };
        initial_members.map(voter).collect()
    }

    /// Saves the voters of `_system`. Call only with what this node's own replica of `_system` holds: a list from
    /// another node would let that node choose who can stop this one.
    pub(crate) fn remember_voters(&self, voters: &[Voter]) -> Result<(), StateError> {
        let mut inner = self.inner.lock();
        if inner.voters != voters {
            self.put(ROW_VOTERS, &encode_voters(voters))?;
            inner.voters = voters.to_vec();
        }
        Ok(())
    }

    /// The statement that the sender of a rejection signs.
    fn rejection_statement(rejection: &Rejection, rejected: Speaker) -> Statement {
        Statement::new(Purpose::Reject, rejected.store, &rejected.instance)
            .with(&rejection.cluster_id)
            .with(&rejection.store_id)
            .with(&rejected.boots.to_be_bytes())
            .with(&rejection.reason.to_be_bytes())
    }

    /// Signs a rejection of one process. The process must be authenticated: a signature for a claimed identity could be
    /// relayed to the real process and stop it.
    pub(crate) fn sign_rejection(
        &self,
        rejection: Rejection,
        rejected: &AuthenticatedPeer,
    ) -> Rejection {
        self.sign_rejection_of(rejection, rejected.speaker())
    }

    pub(super) fn sign_rejection_of(
        &self,
        mut rejection: Rejection,
        rejected: Speaker,
    ) -> Rejection {
        rejection.store_id = self.local.store.0.to_vec();
        let statement = PeerState::rejection_statement(&rejection, rejected);
        rejection.signature = self.local.credentials.sign(&statement);
        rejection
    }

    /// Handles a rejection by a peer. The node stops permanently once a quorum of `_system` voters reports that its
    /// store was removed, copied or rolled back. Fewer rejections are logged and counted in
    /// `ledger_peer_rejecting_voters`, and the node keeps retrying.
    pub(crate) fn handle_rejection(&self, rejection: &Rejection) {
        let BootstrapState::Member(own) = self.standing() else { return };
        let own_process = self.speaker();
        let voters = self.voters();
        let is_by = |voter: &&Voter| {
            let statement = PeerState::rejection_statement(rejection, own_process);
            voter.store.0[..] == rejection.store_id[..]
                && statement.is_signed(&voter.public_key, &rejection.signature)
        };
        if rejection.cluster_id != own.0 {
            return;
        }
        let Some(voter) = voters.iter().find(is_by) else { return };
        let mut rejections = self.rejections.lock();
        let is_news = rejections.record_rejection(voter.store, rejection.reason(), Instant::now());
        let count = rejections.count(&voters);
        drop(rejections);
        self.metrics.set_rejecting_voters(count);
        let detail = rejection.detail.clone();
        if is_majority(count, voters.len()) {
            let is_removed = rejection.reason() == RejectionReason::Removed;
            self.leave(StoreRejection { is_removed, detail });
        } else if is_news {
            let (node, of) = (voter.node.0, voters.len());
            tracing::warn!(
                node,
                detail,
                "peer rejected this node; {count} of {of} voters of _system reject it permanently"
            );
        }
    }

    /// Records that a node has accepted this one.
    pub(crate) fn accepted_by(&self, peer: &AuthenticatedPeer) {
        let voters = self.voters();
        let mut rejections = self.rejections.lock();
        if rejections.withdraw(peer.store()) {
            self.metrics.set_rejecting_voters(rejections.count(&voters));
        }
    }

    /// Stops the node permanently, because its own replica of `_system` marks it as removed.
    pub(crate) fn leave_as_removed(&self) {
        let detail = "the metadata marks it as removed".to_owned();
        if self.fault().is_none() {
            self.leave(StoreRejection { is_removed: true, detail });
        }
    }
}

/// How long `StillAlive` rejections must continue before they count as permanent.
pub(crate) const fn still_alive_timeout() -> Duration {
    STILL_ALIVE_TIMEOUT
}

#[cfg(test)]
mod tests {
    use ledger_types::NodeId;

    use super::*;

    fn voters(count: u8) -> Vec<Voter> {
        let voter = |number: u8| Voter {
            node: NodeId(number.into()),
            store: StoreId([number; 16]),
            public_key: [number; 32],
        };
        (1..=count).map(voter).collect()
    }

    #[test]
    fn rejections_count_each_voter_once() {
        let (mut rejections, voters, now) = (Rejections::default(), voters(3), Instant::now());
        assert!(rejections.record_rejection(StoreId([2; 16]), RejectionReason::Removed, now));
        assert!(!rejections.record_rejection(StoreId([2; 16]), RejectionReason::Removed, now));
        assert!(
            rejections.record_rejection(StoreId([9; 16]), RejectionReason::Removed, now),
            "of no voter"
        );
        assert_eq!(rejections.count(&voters), 1);
        assert!(rejections.record_rejection(StoreId([3; 16]), RejectionReason::RolledBack, now));
        assert_eq!(rejections.count(&voters), 2);
        assert!(rejections.withdraw(StoreId([2; 16])));
        assert!(rejections.record_rejection(StoreId([1; 16]), RejectionReason::UnknownStore, now));
        assert_eq!(rejections.count(&voters), 1, "not every rejection is permanent");
    }

    #[test]
    fn still_alive_rejection_counts_only_when_continuous() {
        let (mut rejections, voters, begin) = (Rejections::default(), voters(1), Instant::now());
        let mut count = |seconds| {
            let now = begin + Duration::from_secs(seconds);
            rejections.record_rejection(StoreId([1; 16]), RejectionReason::StillAlive, now);
            rejections.count(&voters)
        };
        assert_eq!([count(0), count(5), count(10), count(15)], [0; 4]);
        assert_eq!(count(20), 1);
        assert_eq!([count(26), count(31)], [0; 2], "it was let in meanwhile");
        assert!(
            STILL_ALIVE_TIMEOUT > crate::membership::state::live::SILENCE,
            "an ordinary restart is let in before"
        );
    }

    #[test]
    fn majority_is_more_than_half() {
        let majorities = (1..=7).map(|of| (0..=of).find(|count| is_majority(*count, of)));
        assert_eq!(majorities.collect::<Vec<_>>(), [1, 2, 2, 3, 3, 4, 4].map(Some));
    }
}
