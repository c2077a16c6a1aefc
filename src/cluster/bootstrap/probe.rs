//! Peer discovery: resolves the configured addresses and probes them.
//!
//! Each poll produces the view from which `decide` picks the next bootstrap step. The module also tracks how long the
//! set of responding peers has been stable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_meta::controllers::quorum::is_majority;
use ledger_proof::system_entity::NodeEntity;
use ledger_proto::convert::peers;
use ledger_proto::internal::peer_client::PeerClient;
use ledger_proto::internal::{
    self, ProbeRequest, ProbeResponse, Rejection, RejectionReason, hello_response,
};
use ledger_types::{ClusterId, NodeId, StoreId};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::decide::{BootstrapView, PeerView};
use super::{BootstrapSettings, PeerSource};
use crate::membership::promises::BootstrapState;
use crate::membership::proof::{Purpose, Statement, draw_challenge};
use crate::membership::record::Voter;
use crate::membership::{
    GenesisPromise, InitialMember, MESSAGE_BYTES_MAX, Membership, PeerResolver, PeerState,
    still_alive_timeout, wire_initial_member,
};
use crate::transport::channels::endpoint;
use crate::transport::send_handshake;

/// Timeout for a probe or a DNS lookup.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const ADDRESSES_MAX: usize = 1024;

/// A client of the internal service, connected on first use; `None` if the address is malformed.
pub(crate) fn client(address: &str) -> Option<PeerClient<Channel>> {
    let channel = endpoint(address)?.connect_lazy();
    Some(PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
}

pub(crate) struct PollResult {
    /// Input for the bootstrap decision.
    pub(crate) view: BootstrapView,
    pub(crate) unanswered: Vec<String>,
    members: Vec<(ClusterId, String)>,
}

impl PollResult {
    /// Addresses of nodes that are members of the cluster.
    pub(crate) fn members(&self, cluster: ClusterId) -> Vec<String> {
        let belongs = self.members.iter().filter(|(other, _)| *other == cluster);
        belongs.map(|(_, address)| address.clone()).collect()
    }
}

/// Polls the peer addresses, and keeps state between polls.
pub(crate) struct Peers {
    state: Arc<PeerState>,
    settings: BootstrapSettings,
    clients: BTreeMap<String, PeerClient<Channel>>,
    stable: Option<(Vec<StoreId>, Instant)>,
    /// Addresses of nodes without the join secret, each logged once.
    passed_over: BTreeSet<String>,
    /// The cluster of the held promise, and when its proposer last responded or the promise was first seen.
    proposer: Option<(ClusterId, Instant)>,
}

impl Peers {
    pub(crate) fn new(state: Arc<PeerState>, settings: BootstrapSettings) -> Peers {
        Peers {
            state,
            settings,
            clients: BTreeMap::new(),
            stable: None,
            passed_over: BTreeSet::new(),
            proposer: None,
        }
    }

    /// Probes all addresses concurrently. If no listed peer responds, a cluster member also tries its stored addresses.
    pub(crate) async fn poll(&mut self) -> PollResult {
        let local = self.state.local().clone();
        let promise = self.state.standing().promise().cloned();
        let mut responses = ProbeResults::default();
        let listed = self.addresses().await;
        self.query(listed.clone(), &mut responses).await;
        if responses.peers.is_empty() {
            let mut remembered = self.stored_addresses();
            remembered.retain(|address| !listed.contains(address));
            self.query(remembered, &mut responses).await;
        }
        let ProbeResults { peers, mut members, unanswered } = responses;
        members.sort();
        let peers: Vec<PeerView> = peers.into_values().collect();
        let is_stable = self.is_stable(&peers);
        let is_proposer_gone = self.is_proposer_gone(promise.as_ref(), &peers);
        let unresponsive_initial_members = promise
            .as_ref()
            .map_or(0, |promise| self.unresponsive_initial_members(promise, &peers, &unanswered));
        let view = BootstrapView {
            me: local.initial_member(),
            expect: local.bootstrap_expect as usize,
            promise,
            peers,
            unanswered: unanswered.len(),
            is_list_complete: matches!(self.settings.peers, PeerSource::Listed(_)),
            is_stable,
            is_proposer_gone,
            unresponsive_initial_members,
        };
        PollResult { view, unanswered, members }
    }

    async fn query(&mut self, addresses: Vec<String>, responses: &mut ProbeResults) {
        let local = self.state.local().clone();
        let request = probe_request(&self.state);
        let mut requested = JoinSet::new();
        for address in addresses {
            let Some(mut client) = self.client(&address) else {
                responses.unanswered.push(address);
                continue;
            };
            let request = request.clone();
            let state = self.state.clone();
            requested
                .spawn(async move { (address, query_one(&state, &mut client, request).await) });
        }
        for (address, response) in requested.join_all().await {
            match response {
                Some((peer, _)) if peer.initial_member.store == local.store => {}
                // A node without a cluster trusts only nodes that have the join secret.
                Some((peer, false))
                    if !matches!(self.state.standing(), BootstrapState::Member(_)) =>
                {
                    let name = peer.initial_member.name;
                    if self.passed_over.insert(address.clone()) {
                        tracing::warn!(
                            name,
                            address,
                            "ignoring peer that failed join secret authentication"
                        );
                    }
                    responses.unanswered.push(address);
                }
                Some((peer, _)) => {
                    responses.members.extend(peer.cluster.map(|cluster| (cluster, address)));
                    responses.peers.insert(peer.initial_member.store, peer);
                }
                // This node's own listener may be slow to respond; it is not a missing peer.
                None if address == local.address => {}
                None => responses.unanswered.push(address),
            }
        }
    }

    /// The member addresses that this node stored last; none before it first read the cluster metadata.
    fn stored_addresses(&self) -> Vec<String> {
        let remembered = self.state.remembered_addresses().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read stored peer addresses");
            Vec::new()
        });
        remembered.into_iter().map(|(_, address)| address).take(ADDRESSES_MAX).collect()
    }

    async fn addresses(&self) -> Vec<String> {
        let mut addresses = match &self.settings.peers {
            PeerSource::Listed(addresses) => addresses.clone(),
            PeerSource::Service(service) => resolve(service).await,
        };
        addresses.sort();
        addresses.dedup();
        addresses.truncate(ADDRESSES_MAX);
        addresses
    }

    fn client(&mut self, address: &str) -> Option<PeerClient<Channel>> {
        if let Some(client) = self.clients.get(address) {
            return Some(client.clone());
        }
        let client = client(address)?;
        self.clients.insert(address.to_owned(), client.clone());
        Some(client)
    }

    fn is_stable(&mut self, peers: &[PeerView]) -> bool {
        let stores: Vec<StoreId> = peers.iter().map(|peer| peer.initial_member.store).collect();
        match &self.stable {
            Some((same, since)) if *same == stores => since.elapsed() >= self.settings.stable_time,
            _ => {
                self.stable = Some((stores, Instant::now()));
                false
            }
        }
    }
}

impl Peers {
    /// True if the proposer of the held promise has neither responded nor sent a request for too long.
    fn is_proposer_gone(&mut self, promise: Option<&GenesisPromise>, peers: &[PeerView]) -> bool {
        let Some(promise) = promise else {
            self.proposer = None;
            return false;
        };
        let proposer = promise.proposer().store;
        let is_there = peers.iter().any(|peer| peer.initial_member.store == proposer);
        let received = match self.proposer {
            Some((cluster, at)) if cluster == promise.cluster() && !is_there => at,
            _ => Instant::now(),
        };
        self.proposer = Some((promise.cluster(), received));
        received.elapsed().min(self.state.unasked_for()) >= self.settings.proposer_time_max
    }

    /// Counts the initial members, other than this node and the proposer, that may be at an unresponsive address. An
    /// address from DNS does not identify its node, so it may belong to any of them.
    fn unresponsive_initial_members(
        &self,
        promise: &GenesisPromise,
        peers: &[PeerView],
        unanswered: &[String],
    ) -> usize {
        let own = self.state.local().store;
        let others = promise
            .initial_members()
            .iter()
            .skip(1)
            .filter(|initial_member| initial_member.store != own);
        let is_unresponsive = |initial_member: &&InitialMember| {
            let may_be_there = match self.settings.peers {
                PeerSource::Listed(_) => unanswered.contains(&initial_member.address),
                PeerSource::Service(_) => !unanswered.is_empty(),
            };
            may_be_there
                && !peers.iter().any(|peer| peer.initial_member.store == initial_member.store)
        };
        others.filter(is_unresponsive).count()
    }
}

#[derive(Default)]
struct ProbeResults {
    peers: BTreeMap<StoreId, PeerView>,
    members: Vec<(ClusterId, String)>,
    unanswered: Vec<String>,
}

fn probe_request(state: &PeerState) -> ProbeRequest {
    let local = state.local();
    let initial_member = Some(wire_initial_member(&local.initial_member()));
    ProbeRequest {
        initial_member,
        bootstrap_expect: local.bootstrap_expect,
        challenge: draw_challenge(),
    }
}

/// Probes one node, and checks whether it has this node's join secret; true if none is configured.
async fn query_one(
    state: &PeerState,
    client: &mut PeerClient<Channel>,
    request: ProbeRequest,
) -> Option<(PeerView, bool)> {
    let challenge = request.challenge.clone();
    let response = timeout(PROBE_TIMEOUT, client.probe(request)).await.ok()?.ok()?.into_inner();
    let peer = peer_view(&response)?;
    let local = state.local();
    let statement = Statement::new(Purpose::Probed, local.store, &challenge).with_probe(&response);
    let has_join_secret =
        local.credentials.has_join_secret(&statement, &response.proof.clone().unwrap_or_default());
    Some((peer, has_join_secret))
}

/// The store of the node that currently responds at an address; `None` if none does.
pub(crate) async fn store_at(state: &PeerState, address: &str) -> Option<StoreId> {
    let (peer, _) = query_one(state, &mut client(address)?, probe_request(state)).await?;
    Some(peer.initial_member.store)
}

/// The highest feature level that a node's build supports; `None` if the node does not respond or rejects this one.
pub(crate) async fn known_level_of(state: &PeerState, node: &NodeEntity) -> Option<u32> {
    let mut client = client(&node.address)?;
    let (_, drawn) = challenge(state, &mut client).await?;
    let introducing =
        send_handshake(state, &mut client, internal::Lane::Control, node.store_id, &drawn);
    let (_, response, challenge) = timeout(PROBE_TIMEOUT, introducing).await.ok()?.ok()?;
    let hello_response::Reply::Identity(identity) = response.reply? else { return None };
    let replying =
        state.check_handshake_response(&identity, &challenge, &*state.serving()?.resolver).ok()?;
    (replying.node() == node.id).then_some(identity.feature_level)
}

/// Probes a node. Returns its store ID, and the random challenge that this node must sign.
pub(crate) async fn challenge(
    state: &PeerState,
    client: &mut PeerClient<Channel>,
) -> Option<(StoreId, Vec<u8>)> {
    let request = probe_request(state);
    let response = timeout(PROBE_TIMEOUT, client.probe(request)).await.ok()?.ok()?.into_inner();
    let store = peers::store("store_id", &response.initial_member?.store_id).ok()?;
    Some((store, response.challenge))
}

/// The combined result of this node's handshakes with other members.
#[derive(Default)]
pub(crate) struct Handshakes {
    /// True if a quorum of `_system` voters accepts this node.
    is_accepted: bool,
    /// A peer's rejection of this node's store, if there was one.
    pub(crate) rejection: Option<Rejection>,
}

impl Handshakes {
    /// True if the node may start to serve: no peer rejects it, or a quorum accepts it. A minority's `StillAlive`
    /// rejection is ignored only after a timeout, because peers may still be connected to the node's previous process.
    pub(crate) fn may_serve(&self, waited: Duration) -> bool {
        match &self.rejection {
            None => true,
            Some(rejection) if rejection.reason() == RejectionReason::StillAlive => {
                self.is_accepted && waited >= still_alive_timeout()
            }
            Some(_) => self.is_accepted,
        }
    }
}

/// Performs handshakes with these addresses concurrently. The node stops if a quorum rejects its store permanently (see
/// [`PeerState::handle_rejection`]); unresponsive peers have no effect. Peers that accept the node report their addresses.
pub(crate) async fn introduce(state: &Arc<PeerState>, addresses: Vec<String>) -> Handshakes {
    let mut requested = JoinSet::new();
    for address in addresses {
        let (state, Some(mut client)) = (state.clone(), client(&address)) else { continue };
        requested.spawn(async move {
            let (to, drawn) = challenge(&state, &mut client).await?;
            let lane = internal::Lane::Control;
            let introducing = send_handshake(&state, &mut client, lane, to, &drawn);
            let (_, response, challenge) = timeout(PROBE_TIMEOUT, introducing).await.ok()?.ok()?;
            Some((response.reply?, challenge))
        });
    }
    let resolver = VoterResolver(state.voters());
    let mut accepted = BTreeSet::from([state.local().store]);
    let mut rejections: Vec<Rejection> = Vec::new();
    for (response, challenge) in requested.join_all().await.into_iter().flatten() {
        match response {
            hello_response::Reply::Identity(identity) => {
                if let Ok(peer) = state.check_handshake_response(&identity, &challenge, &resolver) {
                    state.accepted_by(&peer);
                    accepted.insert(peer.store());
                }
            }
            hello_response::Reply::Rejection(rejection) => {
                state.handle_rejection(&rejection);
                rejections.push(rejection);
            }
        }
    }
    let count = resolver.0.iter().filter(|voter| accepted.contains(&voter.store)).count();
    let of = |reasons: &[RejectionReason]| {
        rejections.iter().find(|rejection| reasons.contains(&rejection.reason())).cloned()
    };
    let doubt = of(&[RejectionReason::StillAlive]);
    let rejection = doubt.or_else(|| of(&[RejectionReason::Removed, RejectionReason::RolledBack]));
    Handshakes { is_accepted: is_majority(count, resolver.0.len()), rejection }
}

/// The last known voters, for use before the cluster metadata is read.
struct VoterResolver(Vec<Voter>);

impl VoterResolver {
    fn voter(&self, node: NodeId) -> Option<&Voter> {
        self.0.iter().find(|voter| voter.node == node)
    }
}

impl PeerResolver for VoterResolver {
    /// Always `None`: the handshakes are what discovers the addresses.
    fn address(&self, _node: NodeId) -> Option<String> {
        None
    }

    fn membership(&self, node: NodeId) -> Membership {
        self.voter(node).map_or(Membership::Unknown, |voter| Membership::Member(voter.store))
    }

    fn public_key(&self, node: NodeId) -> Option<[u8; 32]> {
        self.voter(node).map(|voter| voter.public_key)
    }
}

/// Resolves a host name. Returns no addresses if the name does not resolve yet.
pub(crate) async fn resolve(service: &str) -> Vec<String> {
    match timeout(PROBE_TIMEOUT, tokio::net::lookup_host(service.to_owned())).await {
        Ok(Ok(found)) => found.map(|address| address.to_string()).collect(),
        Ok(Err(error)) => {
            tracing::debug!(service, %error, "failed to resolve the peer service name");
            Vec::new()
        }
        Err(_) => Vec::new(),
    }
}

/// Parses a probe response; `None` if it is malformed.
fn peer_view(response: &ProbeResponse) -> Option<PeerView> {
    let wire = response.initial_member.as_ref()?;
    let initial_member = InitialMember {
        name: wire.name.clone(),
        store: peers::store("store_id", &wire.store_id).ok()?,
        public_key: peers::public_key("public_key", &wire.public_key).ok()?,
        address: wire.address.clone(),
        zone: String::new(),
    };
    initial_member.check().ok()?;
    let promise = match response.promise.as_slice() {
        [] => None,
        bytes => Some(GenesisPromise::decode(bytes).ok()?),
    };
    let cluster = peers::cluster("cluster_id", &response.cluster_id).ok()?;
    Some(PeerView { initial_member, expect: response.bootstrap_expect as usize, cluster, promise })
}
