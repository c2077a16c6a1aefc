//! The participant's side of the bootstrap protocol: whether to promise or adopt a genesis that a peer proposes.
//!
//! These are pure functions. `cluster::bootstrap::decide` has the node's own steps, and explains why the two sides
//! together never create two clusters.

use ledger_proof::genesis::{GenesisPromise, InitialMember};
use ledger_proto::internal::RejectionReason;
use ledger_types::{ClusterId, StoreId};

/// A node's durable bootstrap state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum BootstrapState {
    /// The node has no promise and no cluster.
    #[default]
    Alone,
    /// The node has promised a genesis and must not promise another.
    Promised(GenesisPromise),
    /// The node is permanently a member of a cluster.
    Member(ClusterId),
}

impl BootstrapState {
    /// The genesis that is promised but not adopted.
    pub fn promise(&self) -> Option<&GenesisPromise> {
        match self {
            BootstrapState::Promised(promise) => Some(promise),
            BootstrapState::Alone | BootstrapState::Member(_) => None,
        }
    }
}

/// The state to persist for an accepted request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PromiseWrite {
    /// Nothing must be written, because the request is a duplicate.
    Nothing,
    /// The genesis must be written before the response is sent.
    Genesis,
}

/// Why a promise or adopt request is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PromiseRejection {
    /// The reason code that is sent to the peer.
    pub reason: RejectionReason,
    /// Human-readable explanation.
    pub detail: &'static str,
}

fn rejected(
    reason: RejectionReason,
    detail: &'static str,
) -> Result<PromiseWrite, PromiseRejection> {
    Err(PromiseRejection { reason, detail })
}

/// Decides whether this node promises a genesis that another one created. `seen` is a cluster that this node knows to
/// exist.
pub fn decide_promise(
    standing: &BootstrapState,
    me: &InitialMember,
    expect: usize,
    seen: Option<ClusterId>,
    promise: &GenesisPromise,
) -> Result<PromiseWrite, PromiseRejection> {
    match standing {
        BootstrapState::Member(cluster) if *cluster == promise.cluster() => {
            return Ok(PromiseWrite::Nothing);
        }
        BootstrapState::Member(_) => {
            let reason = RejectionReason::AlreadyBootstrapped;
            return rejected(reason, "this node already belongs to a cluster");
        }
        BootstrapState::Promised(held) if held == promise => return Ok(PromiseWrite::Nothing),
        BootstrapState::Promised(_) => {
            return rejected(
                RejectionReason::OtherPromise,
                "this node has accepted another bootstrap proposal",
            );
        }
        BootstrapState::Alone => {}
    }
    let is_named = |store: StoreId| {
        let initial_members = promise.initial_members().iter();
        initial_members
            .clone()
            .any(|initial_member| initial_member.store == store && initial_member.name == me.name)
    };
    if !is_named(me.store) {
        return rejected(
            RejectionReason::UnknownStore,
            "the bootstrap proposal does not include this node",
        );
    }
    if promise.proposer().store == me.store {
        let detail = "this node has withdrawn that bootstrap proposal";
        return rejected(RejectionReason::OtherPromise, detail);
    }
    if promise.initial_members().len() != expect {
        let detail = "this node expects a different number of initial members";
        return rejected(RejectionReason::Malformed, detail);
    }
    if seen.is_some_and(|cluster| cluster != promise.cluster()) {
        let detail = "this node is about to join an existing cluster";
        return rejected(RejectionReason::OtherCluster, detail);
    }
    Ok(PromiseWrite::Genesis)
}

/// Decides whether this node adopts a genesis that, according to its proposer, all initial members have promised.
pub fn decide_adopt(
    standing: &BootstrapState,
    promise: &GenesisPromise,
) -> Result<PromiseWrite, PromiseRejection> {
    match standing {
        BootstrapState::Member(cluster) if *cluster == promise.cluster() => {
            Ok(PromiseWrite::Nothing)
        }
        BootstrapState::Member(_) => {
            rejected(RejectionReason::AlreadyBootstrapped, "this node belongs to another cluster")
        }
        BootstrapState::Promised(held) if held == promise => Ok(PromiseWrite::Genesis),
        BootstrapState::Promised(_) | BootstrapState::Alone => rejected(
            RejectionReason::OtherPromise,
            "this node has not accepted that bootstrap proposal",
        ),
    }
}
