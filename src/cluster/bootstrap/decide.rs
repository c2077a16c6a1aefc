//! The bootstrap protocol's decision logic: a pure function from a node's view of its peers to its next step.
//!
//! These rules keep a set of nodes from ever creating two clusters. All responses in a view must have been requested
//! while the node held the view's promise, because an older response proves nothing about a later promise.
//!
//! Safety: only the initial member with the lowest name, the proposer, drives a genesis to adoption, and it adopts
//! before it asks any peer to. A proposer that has only promised may therefore withdraw. Another initial member
//! releases a promise only if the proposer has withdrawn it, or if one of its members is in another cluster and so can
//! never have promised it. In both cases the genesis can never be adopted. Every node holds at most one promise, and
//! any two sets of initial members that could be chosen concurrently intersect.
//!
//! Liveness: a proposer may disappear permanently, or may have been an unknown peer. A promise is therefore abandoned
//! after a timeout, if no unresponsive initial member can have adopted it. It stays on disk, so that the node can still
//! adopt the genesis if its cluster turns out to exist.

use ledger_types::ClusterId;

use crate::membership::{GenesisPromise, InitialMember};

/// A peer's response to a probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerView {
    /// The peer's identity.
    pub initial_member: InitialMember,
    /// The number of initial members that the peer expects.
    pub expect: usize,
    /// The cluster that the peer is a member of, if any.
    pub cluster: Option<ClusterId>,
    /// The genesis that the peer has promised but not adopted.
    pub promise: Option<GenesisPromise>,
}

/// Discovery state of an uninitialized node after polling its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootstrapView {
    /// Identity of the local node.
    pub me: InitialMember,
    /// The number of initial members that this node expects; at least 1.
    pub expect: usize,
    /// The genesis promise that this node held during the whole poll.
    pub promise: Option<GenesisPromise>,
    /// The peers that responded, one entry per store.
    pub peers: Vec<PeerView>,
    /// Number of listed peer addresses that did not respond.
    pub unanswered: usize,
    /// True if the addresses are configured; a list from DNS may be incomplete.
    pub is_list_complete: bool,
    /// True if the set of responding nodes has not changed for a while.
    pub is_stable: bool,
    /// True if the proposer of the held promise has been unresponsive for too long.
    pub is_proposer_gone: bool,
    /// Number of other initial members of the held promise that may be running but do not respond.
    pub unresponsive_initial_members: usize,
}

/// The next bootstrap step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Ask the members of this cluster to register this node.
    Join(ClusterId),
    /// Adopt the held promise: its cluster exists.
    Complete,
    /// Release the held promise: it can never be adopted.
    Release,
    /// Abandon the held promise: no node is left that could drive it to adoption.
    Abandon,
    /// Request the promise of every initial member, and adopt the genesis once all have promised.
    Drive,
    /// Propose a new genesis with these initial members, sorted by name, this node first.
    Propose(Vec<InitialMember>),
    /// Do nothing yet.
    Wait(WaitReason),
    /// Do nothing until the configuration is repaired: the peers belong to two clusters.
    Disagreement(ClusterId, ClusterId),
}

/// The condition that delays bootstrap.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum WaitReason {
    /// Fewer nodes have responded than the expected number of initial members.
    InitialMembers {
        /// Number of nodes that responded, including this one.
        present: usize,
    },
    /// Bootstrap waits because an unresponsive peer might be the proposer, or the set of peers is not stable yet.
    OtherNodes {
        /// Number of listed addresses that did not respond.
        unanswered: usize,
    },
    /// Bootstrap waits for the proposer, which is the initial member with the lowest name.
    Proposer { name: String },
    /// This node is not an initial member, and joins once the cluster exists.
    Cluster,
    /// Two nodes have the same name.
    SameName { name: String },
    /// An initial member is configured with a different number of initial members.
    OtherExpect { name: String, expect: usize },
}

/// Decides the next step.
pub fn next_step(view: &BootstrapView) -> Step {
    assert!(view.expect >= 1, "a cluster needs at least one initial member");
    match &view.promise {
        Some(promise) => step_with_promise(view, promise),
        None => step_alone(view),
    }
}

fn step_with_promise(view: &BootstrapView, promise: &GenesisPromise) -> Step {
    let mut others = view.peers.iter().filter_map(|peer| Some((peer, peer.cluster?)));
    if others.clone().any(|(_, cluster)| cluster == promise.cluster()) {
        return Step::Complete;
    }
    if others.any(|(peer, _)| promise.node_of(peer.initial_member.store).is_some()) {
        return Step::Release;
    }
    let proposer = promise.proposer();
    if proposer.store == view.me.store {
        return if must_withdraw(view, promise) { Step::Release } else { Step::Drive };
    }
    let response = view.peers.iter().find(|peer| peer.initial_member.store == proposer.store);
    match response {
        Some(response) if response.promise.as_ref() != Some(promise) => Step::Release,
        None if view.is_proposer_gone && view.unresponsive_initial_members == 0 => Step::Abandon,
        _ => Step::Wait(WaitReason::Proposer { name: proposer.name.clone() }),
    }
}

/// Whether the proposer of a genesis should withdraw it in favor of another one.
fn must_withdraw(view: &BootstrapView, promise: &GenesisPromise) -> bool {
    if promise.initial_members().len() != view.expect || promise.proposer() != &view.me {
        return true;
    }
    let rank = |one: &GenesisPromise| (one.proposer().name.clone(), one.cluster());
    view.peers.iter().any(|peer| {
        let replaced = promise.initial_members().iter().any(|initial_member| {
            initial_member.name == peer.initial_member.name
                && *initial_member != peer_as_promised(peer, initial_member)
        });
        let is_initial_member = promise.node_of(peer.initial_member.store).is_some();
        let yields = is_initial_member
            && peer.promise.as_ref().is_some_and(|other| rank(other) < rank(promise));
        replaced || yields
    })
}

/// The peer's identity, completed with the zone, which probes do not report.
fn peer_as_promised(peer: &PeerView, promised: &InitialMember) -> InitialMember {
    InitialMember { zone: promised.zone.clone(), ..peer.initial_member.clone() }
}

fn step_alone(view: &BootstrapView) -> Step {
    let mut clusters: Vec<ClusterId> = view.peers.iter().filter_map(|peer| peer.cluster).collect();
    clusters.sort_unstable();
    clusters.dedup();
    match clusters[..] {
        [] => {}
        [cluster] => return Step::Join(cluster),
        [first, second, ..] => return Step::Disagreement(first, second),
    }
    if let Some(promise) = view.peers.iter().find_map(|peer| peer.promise.as_ref()) {
        return Step::Wait(WaitReason::Proposer { name: promise.proposer().name.clone() });
    }
    let me = (&view.me, view.expect);
    let peers = view.peers.iter().map(|peer| (&peer.initial_member, peer.expect));
    let mut present: Vec<(&InitialMember, usize)> = peers.chain([me]).collect();
    present.sort_by(|low, high| low.0.name.cmp(&high.0.name));
    if let Some(pair) = present.windows(2).find(|pair| pair[0].0.name == pair[1].0.name) {
        return Step::Wait(WaitReason::SameName { name: pair[0].0.name.clone() });
    }
    if present.len() < view.expect {
        return Step::Wait(WaitReason::InitialMembers { present: present.len() });
    }
    if !may_choose(view, present.len() + view.unanswered) {
        return Step::Wait(WaitReason::OtherNodes { unanswered: view.unanswered });
    }
    let initial_members = &present[..view.expect];
    if !initial_members.iter().any(|(initial_member, _)| initial_member.store == view.me.store) {
        return Step::Wait(WaitReason::Cluster);
    }
    if let Some((initial_member, expect)) =
        initial_members.iter().find(|(_, expect)| *expect != view.expect)
    {
        return Step::Wait(WaitReason::OtherExpect {
            name: initial_member.name.clone(),
            expect: *expect,
        });
    }
    if initial_members[0].0.store != view.me.store {
        return Step::Wait(WaitReason::Proposer { name: initial_members[0].0.name.clone() });
    }
    Step::Propose(
        initial_members.iter().map(|(initial_member, _)| (*initial_member).clone()).collect(),
    )
}

/// True if every other possible choice of initial members intersects this one: either all listed nodes responded, so
/// there is only one choice, or the initial members are a majority of the listed nodes.
fn may_choose(view: &BootstrapView, listed: usize) -> bool {
    let is_complete = view.unanswered == 0;
    if is_complete && view.is_list_complete {
        return true;
    }
    view.is_stable && (is_complete || 2 * view.expect > listed)
}

#[cfg(test)]
mod tests;
