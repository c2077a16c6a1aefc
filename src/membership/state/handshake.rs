//! The peer handshake: this node's identity, and the admission of an authenticated peer.
//!
//! Admission rejects a store that was removed or rolled back, and a copy of a store that another process is using. It
//! relies on the highest boot counter seen for each store, which is durable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_proto::convert::peers;
use ledger_proto::internal::{PeerIdentity, Proof, Rejection, RejectionReason};
use ledger_types::StoreId;

use super::authentication::{AuthenticatedPeer, HandshakeSide};
use super::live::{Introduction, Speaker};
use super::{LocalNode, MembershipState, PeerState};
use crate::membership::metrics::add;
use crate::membership::proof::{Purpose, Statement};
use crate::membership::record::{SeenBoots, boots_row};
use crate::membership::record::{StateError, read_row};
use crate::membership::services::{Membership, PROTOCOL_VERSION, PeerResolver};

impl PeerState {
    /// The identity that this node sends in a handshake.
    pub(crate) fn identity(&self) -> PeerIdentity {
        let inner = self.inner.lock();
        let membership = inner.membership.as_ref();
        let cluster = membership.map(|row| row.genesis.cluster());
        PeerIdentity {
            cluster_id: peers::wire_cluster(cluster),
            store_id: self.local.store.0.to_vec(),
            name: self.local.name.clone(),
            node_id: membership.map_or(0, |row| row.node.0),
            boot_counter: self.local.boot_counter,
            protocol_version: PROTOCOL_VERSION,
            address: self.local.address.clone(),
            feature_level: self.local.feature_level,
            instance_id: self.instance.to_vec(),
            public_key: self.local.credentials.public_key().to_vec(),
            proof: None,
        }
    }

    /// Identifies this process.
    pub(super) fn speaker(&self) -> Speaker {
        let LocalNode { store, boot_counter: boots, .. } = self.local;
        Speaker { store, boots, instance: self.instance }
    }

    /// Adds a proof to a handshake identity, for the store that issued this challenge.
    pub(crate) fn prove(
        &self,
        identity: PeerIdentity,
        purpose: Purpose,
        to: StoreId,
        challenge: &[u8],
    ) -> PeerIdentity {
        let statement = Statement::new(purpose, to, challenge).with_identity(&identity, "");
        let proof = Some(self.local.credentials.prove(&statement, challenge));
        PeerIdentity { proof, ..identity }
    }

    /// Checks that a statement was signed with this key and covers a fresh challenge of this process.
    pub(crate) fn check_signed(
        &self,
        statement: &Statement,
        proof: &Proof,
        public_key: &[u8; 32],
    ) -> Result<(), Box<Rejection>> {
        self.check_fresh(proof)?;
        match statement.is_signed(public_key, &proof.signature) {
            true => Ok(()),
            false => {
                let detail = "the signature does not match the node's public key";
                Err(self.rejection(RejectionReason::Unproved, detail))
            }
        }
    }

    /// Checks that a proof covers a challenge that this process has just issued.
    pub(crate) fn check_fresh(&self, proof: &Proof) -> Result<(), Box<Rejection>> {
        if self.challenges.is_fresh(&proof.challenge, Instant::now()) {
            return Ok(());
        }
        // A retry can succeed, so this must not be a reason that peers treat as permanent.
        let detail = "the challenge is unknown or has expired";
        Err(self.rejection(RejectionReason::Unspecified, detail))
    }

    /// Checks that the sender has the join secret, if this node has one.
    pub(crate) fn check_join_secret(
        &self,
        statement: &Statement,
        proof: &Proof,
    ) -> Result<(), Box<Rejection>> {
        if self.local.credentials.has_join_secret(statement, proof) {
            return Ok(());
        }
        let detail = "missing or invalid join secret (LEDGER_JOIN_SECRET_FILE)";
        Err(self.rejection(RejectionReason::Unproved, detail))
    }

    /// Creates a rejection and counts it.
    pub(crate) fn rejection(
        &self,
        reason: RejectionReason,
        detail: impl Into<String>,
    ) -> Box<Rejection> {
        add(&self.metrics.rejections, 1);
        let inner = self.inner.lock();
        let cluster = inner.membership.as_ref().map(|row| row.genesis.cluster());
        Box::new(Rejection {
            reason: reason.into(),
            detail: detail.into(),
            cluster_id: peers::wire_cluster(cluster),
            store_id: self.local.store.0.to_vec(),
            ..Rejection::default()
        })
    }

    /// Authenticates and admits a node that connects to this one. A rejection is signed if the node is authenticated.
    pub(crate) fn check_handshake(
        &self,
        identity: Option<&PeerIdentity>,
        resolver: &dyn PeerResolver,
    ) -> Result<AuthenticatedPeer, Box<Rejection>> {
        let peer = self.authenticate(identity, HandshakeSide::Request, resolver)?;
        self.admit(&peer, resolver)
            .map_err(|rejection| Box::new(self.sign_rejection(*rejection, &peer)))?;
        Ok(peer)
    }

    /// Authenticates and admits a node that responds to a handshake with this challenge.
    pub(crate) fn check_handshake_response(
        &self,
        identity: &PeerIdentity,
        challenge: &[u8],
        resolver: &dyn PeerResolver,
    ) -> Result<AuthenticatedPeer, Box<Rejection>> {
        let peer =
            self.authenticate(Some(identity), HandshakeSide::Response(challenge), resolver)?;
        self.admit(&peer, resolver)?;
        Ok(peer)
    }

    /// Admits a peer as the process that represents its store, and records its boot counter and address. Errors if its
    /// node was removed, if its store was rolled back, or if another process represents the store.
    pub(crate) fn admit(
        &self,
        peer: &AuthenticatedPeer,
        resolver: &dyn PeerResolver,
    ) -> Result<(), Box<Rejection>> {
        self.check_not_removed(peer, resolver)?;
        let Speaker { store, boots, instance } = peer.speaker();
        let seen = SeenBoots { boots, instance: Some(instance) };
        self.check_boots(store, seen)?;
        // Do not record a process that must wait: its higher boot counter would get the earlier process rejected.
        match self.live.lock().introduce(peer.speaker(), Instant::now()) {
            Introduction::Welcome => {}
            Introduction::Copy => return Err(self.copy_rejection(store)),
            Introduction::Wait => {
                let detail = format!("an earlier process of store {store} is still connected");
                return Err(self.rejection(RejectionReason::StillAlive, detail));
            }
        }
        self.compare_boots(store, seen, self.record_boots(peer))?;
        if resolver.address(peer.node()).as_deref() != Some(peer.address()) {
            self.registry.moved(peer.node(), peer.address());
        }
        Ok(())
    }

    /// Records an open stream of an admitted peer, until the returned value is dropped.
    pub(crate) fn open_stream(self: &Arc<PeerState>, peer: &AuthenticatedPeer) -> OpenStream {
        self.live.lock().open(peer.speaker());
        self.notify_stream_opened(peer.node());
        OpenStream { state: self.clone(), speaker: peer.speaker() }
    }

    /// Records that an admitted peer is still alive. Errors if another process represents its store by now, or if its
    /// node was removed from the cluster.
    pub(crate) fn check_still(
        &self,
        peer: &AuthenticatedPeer,
        resolver: &dyn PeerResolver,
    ) -> Result<(), Box<Rejection>> {
        self.check_not_removed(peer, resolver)?;
        match self.live.lock().receive(peer.speaker(), Instant::now()) {
            true => Ok(()),
            false => Err(self.copy_rejection(peer.store())),
        }
    }

    fn check_not_removed(
        &self,
        peer: &AuthenticatedPeer,
        resolver: &dyn PeerResolver,
    ) -> Result<(), Box<Rejection>> {
        if matches!(resolver.membership(peer.node()), Membership::Removed(_)) {
            let detail = "the node was removed from the cluster";
            return Err(self.rejection(RejectionReason::Removed, detail));
        }
        Ok(())
    }

    /// Time since the last message from a store, or since this node's start if there was none.
    pub fn unresponsive_for(&self, store: StoreId) -> Duration {
        self.live.lock().unresponsive_for(store, Instant::now())
    }

    fn copy_rejection(&self, store: StoreId) -> Box<Rejection> {
        let detail = format!("another process is running on store {store} or on a copy of it");
        self.rejection(RejectionReason::RolledBack, detail)
    }

    /// Checks that both sides speak the same protocol version.
    pub(crate) fn check_protocol(&self, version: u32) -> Result<(), Box<Rejection>> {
        if version == PROTOCOL_VERSION {
            return Ok(());
        }
        let detail =
            format!("unsupported protocol version {version}; this node speaks {PROTOCOL_VERSION}");
        Err(self.rejection(RejectionReason::ProtocolVersion, detail))
    }

    pub(crate) fn parse_store(&self, bytes: &[u8]) -> Result<StoreId, Box<Rejection>> {
        let read = peers::store("store_id", bytes);
        read.map_err(|error| self.rejection(RejectionReason::Malformed, error.to_string()))
    }

    /// Checks that a store's boot counter has not decreased, and that no two processes share one. Records nothing.
    pub(crate) fn check_boots(
        &self,
        store: StoreId,
        seen: SeenBoots,
    ) -> Result<(), Box<Rejection>> {
        let known = self.highest_boots(&self.inner.lock(), store);
        self.compare_boots(store, seen, known)
    }

    fn compare_boots(
        &self,
        store: StoreId,
        seen: SeenBoots,
        known: Result<SeenBoots, StateError>,
    ) -> Result<(), Box<Rejection>> {
        let boots = seen.boots;
        let known = match known {
            Ok(known) => known,
            Err(error) => {
                let detail = format!("this node's store failed: {error}");
                return Err(self.rejection(RejectionReason::Unspecified, detail));
            }
        };
        let detail = if boots < known.boots {
            let known = known.boots;
            format!(
                "store {store} has boot counter {boots}, but was already seen with {known}: its data directory is a \
                 copy or was rolled back"
            )
        } else if boots == known.boots && is_other(known.instance, seen.instance) {
            format!("another process already opened store {store} with boot counter {boots}")
        } else {
            return Ok(());
        };
        Err(self.rejection(RejectionReason::RolledBack, detail))
    }

    fn highest_boots(
        &self,
        inner: &MembershipState,
        store: StoreId,
    ) -> Result<SeenBoots, StateError> {
        if let Some(known) = inner.boots.get(&store) {
            return Ok(*known);
        }
        let read = read_row(&*self.rows, &boots_row(store), "boot counter", SeenBoots::decode)?;
        Ok(read.unwrap_or_default())
    }

    /// Makes the peer's boot counter durable if it is the highest of its store. Returns the previous highest one.
    fn record_boots(&self, peer: &AuthenticatedPeer) -> Result<SeenBoots, StateError> {
        let Speaker { store, boots, instance } = peer.speaker();
        let seen = SeenBoots { boots, instance: Some(instance) };
        let mut inner = self.inner.lock();
        let known = self.highest_boots(&inner, store)?;
        let is_first = boots == known.boots && known.instance.is_none();
        let newest = if boots > known.boots || is_first { seen } else { known };
        if newest != known {
            self.put(&boots_row(store), &newest.encode())?;
        }
        inner.boots.insert(store, newest);
        Ok(known)
    }
}

/// True if both instance IDs are known and differ.
fn is_other(known: Option<[u8; 16]>, seen: Option<[u8; 16]>) -> bool {
    known.zip(seen).is_some_and(|(known, seen)| known != seen)
}

/// An open stream from a process to this node.
pub(crate) struct OpenStream {
    state: Arc<PeerState>,
    speaker: Speaker,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.state.live.lock().close(self.speaker);
    }
}
