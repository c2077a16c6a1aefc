//! Persistent bootstrap state: the node's vote for the initial cluster configuration (the genesis), the withdrawal of
//! that vote, the committed configuration, and joining an existing cluster.
//!
//! The decisions are made in [`crate::membership::promises`]. This module persists them before they are reported.

use std::time::Instant;

use ledger_proof::genesis::GenesisPromise;
use ledger_types::{ClusterId, NodeId};

use super::{MembershipState, PeerState};
use crate::membership::promises::{
    BootstrapState, PromiseRejection, PromiseWrite, decide_adopt, decide_promise,
};
use crate::membership::record::{
    MembershipRow, ROW_ABANDONED, ROW_BOOTSTRAPPED, ROW_MEMBERSHIP, ROW_PROMISE, StateError,
};

impl PeerState {
    /// Records that a cluster exists, so that this node will not promise the genesis of another one.
    pub fn note_cluster(&self, cluster: ClusterId) {
        self.inner.lock().seen_cluster = Some(cluster);
    }

    /// Persists a genesis that this node proposes. Errors if the node's bootstrap state is no longer `Alone`.
    pub fn propose(&self, promise: &GenesisPromise) -> Result<(), StateError> {
        assert!(promise.proposer().store == self.local.store, "only the proposer makes a genesis");
        let mut inner = self.inner.lock();
        if inner.standing != BootstrapState::Alone {
            return Err(StateError::Superseded);
        }
        self.store_promise(&mut inner, promise)
    }

    /// Releases a promise, if it is still the one held.
    pub fn release(&self, promise: &GenesisPromise) -> Result<(), StateError> {
        let mut inner = self.inner.lock();
        if inner.standing.promise() != Some(promise) {
            return Err(StateError::Superseded);
        }
        self.put(ROW_PROMISE, &[])?;
        inner.standing = BootstrapState::Alone;
        self.changed();
        Ok(())
    }

    /// Abandons a bootstrap promise whose proposer has disappeared, unless a newer promise has replaced it.
    pub fn abandon(&self, promise: &GenesisPromise) -> Result<(), StateError> {
        self.put(ROW_ABANDONED, &promise.encode())?;
        self.inner.lock().abandoned = Some(promise.clone());
        self.release(promise)
    }

    /// The last promise that this node abandoned.
    pub fn abandoned(&self) -> Option<GenesisPromise> {
        self.inner.lock().abandoned.clone()
    }

    /// Handles a promise request. A granted promise is durable before this returns.
    pub fn take_promise(
        &self,
        promise: &GenesisPromise,
    ) -> Result<Result<(), PromiseRejection>, StateError> {
        let mut inner = self.inner.lock();
        let expect = self.local.bootstrap_expect as usize;
        let me = self.local.initial_member();
        let decided = decide_promise(&inner.standing, &me, expect, inner.seen_cluster, promise);
        if decided.is_ok() {
            inner.requested_at = Some(Instant::now());
        }
        match decided {
            Ok(PromiseWrite::Nothing) => Ok(Ok(())),
            Ok(PromiseWrite::Genesis) => self.store_promise(&mut inner, promise).map(Ok),
            Err(rejected) => Ok(Err(rejected)),
        }
    }

    /// Makes a promised genesis final, durably. It must be the promise held (or, with none held, the last abandoned
    /// one), or final already.
    pub fn adopt(
        &self,
        promise: &GenesisPromise,
    ) -> Result<Result<(), PromiseRejection>, StateError> {
        let mut inner = self.inner.lock();
        let is_free = inner.standing == BootstrapState::Alone;
        let held = inner.abandoned.clone().filter(|_| is_free).map(BootstrapState::Promised);
        match decide_adopt(held.as_ref().unwrap_or(&inner.standing), promise) {
            Ok(PromiseWrite::Nothing) => Ok(Ok(())),
            Ok(PromiseWrite::Genesis) => {
                let node = promise.node_of(self.local.store);
                let node = node.expect("a node promises only a genesis that names it");
                let genesis = promise.clone();
                self.store_membership(&mut inner, node, genesis).map(Ok)
            }
            Err(rejected) => Ok(Err(rejected)),
        }
    }

    /// Persists the node ID that `_system` assigned. Errors if this node has promised a genesis in the meantime.
    pub fn join(&self, node: NodeId, genesis: GenesisPromise) -> Result<(), StateError> {
        let mut inner = self.inner.lock();
        match &inner.standing {
            BootstrapState::Alone => self.store_membership(&mut inner, node, genesis),
            BootstrapState::Promised(_) | BootstrapState::Member(_) => Err(StateError::Superseded),
        }
    }

    /// Records that this initial member has created its replica of `_system`, so that it never does so again.
    pub fn finish_bootstrap(&self) -> Result<(), StateError> {
        let mut inner = self.inner.lock();
        self.put(ROW_BOOTSTRAPPED, &[1])?;
        inner.is_bootstrap_done = true;
        Ok(())
    }

    fn store_promise(
        &self,
        inner: &mut MembershipState,
        promise: &GenesisPromise,
    ) -> Result<(), StateError> {
        self.put(ROW_PROMISE, &promise.encode())?;
        inner.standing = BootstrapState::Promised(promise.clone());
        self.changed();
        Ok(())
    }

    fn store_membership(
        &self,
        inner: &mut MembershipState,
        node: NodeId,
        genesis: GenesisPromise,
    ) -> Result<(), StateError> {
        let cluster = genesis.cluster();
        let membership = MembershipRow { node, name: self.local.name.clone(), genesis };
        self.put(ROW_MEMBERSHIP, &membership.encode())?;
        let joined = self.rows.join_cluster(cluster).map_err(StateError::from);
        joined.inspect_err(|error| self.record_fatal_error(error))?;
        inner.membership = Some(membership);
        inner.standing = BootstrapState::Member(cluster);
        self.changed();
        Ok(())
    }
}
