//! The address and zone that this node last registered in `_system`, and whether they are still current.
//!
//! They are kept in a local row. Only this store can change its own address, so the row is more reliable than the
//! metadata cache, which may be stale.

use std::time::{Duration, Instant};

use ledger_proto::convert::peers;
use ledger_proto::internal::{JoinRequest, Joined, PeerIdentity, Proof};
use ledger_types::{ClusterId, StoreId};

use super::PeerState;
use crate::membership::promises::BootstrapState;
use crate::membership::proof::{Purpose, Statement};
use crate::membership::record::StateError;
use crate::membership::record::{ROW_REGISTRATION, Registration};
use crate::membership::services::PROTOCOL_VERSION;

impl PeerState {
    /// True if the metadata holds this node's current address and zone. Until then other nodes may fail to reach it,
    /// and it may be behind without knowing it.
    pub fn is_registered(&self) -> bool {
        let inner = self.inner.lock();
        let (address, zone) = (&self.local.address, &self.local.zone);
        if let Some(reported) = &inner.registration {
            return reported.is_taken && reported.address == *address && reported.zone == *zone;
        }
        let initial_members = inner.membership.iter().flat_map(|row| row.genesis.initial_members());
        let mut own =
            initial_members.filter(|initial_member| initial_member.store == self.local.store);
        own.any(|initial_member| initial_member.address == *address && initial_member.zone == *zone)
    }

    /// Records the registration that is about to be sent, or that it was accepted. Both are durable before this
    /// returns, so that after a lost response this node does not rely on an older registration.
    pub(crate) fn register(&self, is_taken: bool) -> Result<(), StateError> {
        let (address, zone) = (self.local.address.clone(), self.local.zone.clone());
        let registration = Some(Registration { address, zone, is_taken });
        let mut inner = self.inner.lock();
        if inner.registration != registration {
            let row = registration.as_ref().map(Registration::encode).expect("just made");
            self.put(ROW_REGISTRATION, &row)?;
            inner.registration = registration;
        }
        Ok(())
    }

    /// True if the response has this node's own ID and cluster.
    pub(crate) fn is_own_registration(&self, joined: &Joined) -> bool {
        let inner = self.inner.lock();
        inner.membership.as_ref().is_some_and(|row| {
            joined.node_id == row.node.0 && joined.cluster_id == row.genesis.cluster().0
        })
    }

    /// Time since the proposer last requested the held promise; `Duration::MAX` if it has not since startup.
    pub(crate) fn unasked_for(&self) -> Duration {
        self.inner.lock().requested_at.map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Issues a challenge that another node's next proof must cover.
    pub(crate) fn draw_challenge(&self) -> Vec<u8> {
        self.challenges.draw(Instant::now())
    }

    /// A request to register this node or its new address, with a proof for the store that issued this challenge.
    pub(crate) fn join_request(
        &self,
        cluster: ClusterId,
        to: StoreId,
        challenge: &[u8],
    ) -> JoinRequest {
        let cluster_id = peers::wire_cluster(Some(cluster));
        let (own, zone) = (PeerIdentity { cluster_id, ..self.identity() }, self.local.zone.clone());
        let statement = Statement::new(Purpose::Join, to, challenge).with_identity(&own, &zone);
        JoinRequest {
            proof: Some(self.local.credentials.prove(&statement, challenge)),
            name: own.name,
            store_id: own.store_id,
            address: own.address,
            public_key: own.public_key,
            zone,
            boot_counter: own.boot_counter,
            protocol_version: PROTOCOL_VERSION,
            feature_level: own.feature_level,
            node_id: own.node_id,
            instance_id: own.instance_id,
        }
    }

    /// The statement that the proof of a join request to this node must cover.
    pub(crate) fn join_statement(&self, request: &JoinRequest, proof: &Proof) -> Statement {
        let statement = Statement::new(Purpose::Join, self.local.store, &proof.challenge);
        statement.with_identity(&self.join_identity(request), &request.zone)
    }

    /// The identity that a join request claims.
    pub(super) fn join_identity(&self, request: &JoinRequest) -> PeerIdentity {
        let cluster = match self.standing() {
            BootstrapState::Member(cluster) => cluster,
            BootstrapState::Alone | BootstrapState::Promised(_) => ClusterId::default(),
        };
        PeerIdentity {
            cluster_id: peers::wire_cluster(Some(cluster)),
            store_id: request.store_id.clone(),
            name: request.name.clone(),
            node_id: request.node_id,
            boot_counter: request.boot_counter,
            address: request.address.clone(),
            instance_id: request.instance_id.clone(),
            public_key: request.public_key.clone(),
            ..PeerIdentity::default()
        }
    }
}
