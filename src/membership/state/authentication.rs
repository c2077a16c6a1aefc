//! Authentication of peers by their registered keys.
//!
//! Only this module constructs an [`AuthenticatedPeer`]. Everything that records state about a peer (boot counter,
//! liveness, address, open streams), signs a rejection for it, or accepts its Raft messages takes that type, so it
//! cannot be called with an unverified identity.
//!
//! The key in a message never authenticates a member. It only lets an unknown node that has the join secret trigger a
//! lookup of its ID at other members.

use std::time::Instant;

use ledger_proto::convert::peers;
use ledger_proto::internal::{JoinRequest, PeerIdentity, Proof, Rejection, RejectionReason};
use ledger_types::{NodeId, StoreId};

use super::PeerState;
use super::live::Speaker;
use crate::membership::promises::BootstrapState;
use crate::membership::proof::{Purpose, Statement};
use crate::membership::services::{Membership, PeerResolver};

/// The side of the handshake that sent an identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HandshakeSide<'a> {
    /// The node that connects to this one. Its proof covers a challenge that this process issued.
    Request,
    /// The node that this one connects to. Its proof covers this challenge.
    Response(&'a [u8]),
}

/// A process that has signed a fresh challenge with the key registered for its node and store. The node may have been
/// removed since, and the process may run on a copy of the store: [`PeerState::admit`] checks that.
#[derive(Clone, Debug)]
pub(crate) struct AuthenticatedPeer {
    node: NodeId,
    speaker: Speaker,
    address: String,
}

impl AuthenticatedPeer {
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn store(&self) -> StoreId {
        self.speaker.store
    }

    pub(super) fn speaker(&self) -> Speaker {
        self.speaker
    }

    /// The address that the peer advertises, host:port.
    pub(super) fn address(&self) -> &str {
        &self.address
    }
}

impl PeerState {
    /// Authenticates the sender of a handshake. A node that `resolver` does not know is rejected with a retryable reason.
    pub(super) fn authenticate(
        &self,
        identity: Option<&PeerIdentity>,
        side: HandshakeSide<'_>,
        resolver: &dyn PeerResolver,
    ) -> Result<AuthenticatedPeer, Box<Rejection>> {
        let Some(identity) = identity else {
            return Err(
                self.rejection(RejectionReason::Malformed, "the handshake has no peer identity")
            );
        };
        self.check_cluster(identity)?;
        let proof = identity.proof.clone().unwrap_or_default();
        let (purpose, challenge) = match side {
            HandshakeSide::Request => (Purpose::Introduce, &*proof.challenge),
            HandshakeSide::Response(challenge) => (Purpose::Reply, challenge),
        };
        let statement = Statement::new(purpose, self.local.store, challenge);
        let statement = statement.with_identity(identity, "");
        let key = self.registered_key(identity, resolver)?;
        if side == HandshakeSide::Request {
            self.check_fresh(&proof)?;
        }
        if let Some(key) = key {
            return self.verify(identity, &statement, &proof, &key);
        }
        if side == HandshakeSide::Request {
            self.request_lookup(identity, &statement, &proof)?;
        }
        let detail = format!("node ID {} is not known to this node yet", identity.node_id);
        Err(self.rejection(RejectionReason::Unspecified, detail))
    }

    /// Authenticates the sender of a join request that names a registered node. `None` if `resolver` does not know the
    /// node; the leader of `_system` then decides by the store ID and the join secret.
    pub(crate) fn authenticate_join(
        &self,
        request: &JoinRequest,
        resolver: &dyn PeerResolver,
    ) -> Result<Option<AuthenticatedPeer>, Box<Rejection>> {
        if resolver.membership(NodeId(request.node_id)) == Membership::Unknown {
            return Ok(None);
        }
        let identity = self.join_identity(request);
        let Some(key) = self.registered_key(&identity, resolver)? else { return Ok(None) };
        let proof = request.proof.clone().unwrap_or_default();
        self.check_fresh(&proof)?;
        self.verify(&identity, &self.join_statement(request, &proof), &proof, &key).map(Some)
    }

    /// Checks that the sender uses this node's protocol version and claims to be in its cluster.
    fn check_cluster(&self, identity: &PeerIdentity) -> Result<(), Box<Rejection>> {
        let reject = |reason, detail: &str| Err(self.rejection(reason, detail));
        let BootstrapState::Member(own) = self.standing() else {
            return reject(
                RejectionReason::NotBootstrapped,
                "this node has not joined a cluster yet",
            );
        };
        self.check_protocol(identity.protocol_version)?;
        match peers::cluster("cluster_id", &identity.cluster_id) {
            Ok(Some(cluster)) if cluster == own => Ok(()),
            Ok(_) => {
                let detail = "cluster ID mismatch";
                reject(RejectionReason::OtherCluster, detail)
            }
            Err(error) => reject(RejectionReason::Malformed, &error.to_string()),
        }
    }

    /// The key registered for the claimed node; `None` if the node is unknown. Fails if the node is registered with a
    /// different store ID.
    fn registered_key(
        &self,
        identity: &PeerIdentity,
        resolver: &dyn PeerResolver,
    ) -> Result<Option<[u8; 32]>, Box<Rejection>> {
        let (node, store) = (NodeId(identity.node_id), self.parse_store(&identity.store_id)?);
        if node == NodeId(0) || store == self.local.store {
            let detail = "the peer has this node's store ID, or no node ID";
            return Err(self.rejection(RejectionReason::Malformed, detail));
        }
        match resolver.membership(node) {
            Membership::Unknown => Ok(None),
            Membership::Member(known) | Membership::Removed(known) if known == store => {
                Ok(resolver.public_key(node))
            }
            Membership::Member(_) | Membership::Removed(_) => {
                let detail = "store ID does not match the one registered for that node";
                Err(self.rejection(RejectionReason::UnknownStore, detail))
            }
        }
    }

    fn verify(
        &self,
        identity: &PeerIdentity,
        statement: &Statement,
        proof: &Proof,
        registered_key: &[u8; 32],
    ) -> Result<AuthenticatedPeer, Box<Rejection>> {
        if !statement.is_signed(registered_key, &proof.signature) {
            let detail = "the signature does not match the node's registered key";
            return Err(self.rejection(RejectionReason::Unproved, detail));
        }
        let Ok(instance) = identity.instance_id.as_slice().try_into() else {
            return Err(self.rejection(RejectionReason::Malformed, "instance ID must be 16 bytes"));
        };
        let (store, boots) = (self.parse_store(&identity.store_id)?, identity.boot_counter);
        Ok(AuthenticatedPeer {
            node: NodeId(identity.node_id),
            speaker: Speaker { store, boots, instance },
            address: identity.address.clone(),
        })
    }

    /// Queues a lookup of an unknown node at other members, because it may have joined while this node was down. Only
    /// the node ID is kept, in a bounded queue.
    fn request_lookup(
        &self,
        identity: &PeerIdentity,
        statement: &Statement,
        proof: &Proof,
    ) -> Result<(), Box<Rejection>> {
        self.check_join_secret(statement, proof)?;
        self.registry.note(NodeId(identity.node_id), Instant::now());
        Ok(())
    }
}
