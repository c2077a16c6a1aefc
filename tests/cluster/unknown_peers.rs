//! An unknown peer without credentials that speaks the node-to-node protocol can do no permanent harm.
//!
//! These are regression tests: each attack once stopped or took over real nodes with a few messages.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ledger::membership::proof::{Credentials, Purpose, Statement, draw_challenge};
use ledger::membership::{GenesisPromise, InitialMember, NodeIdentity};
use ledger::transport::forwarding_proof::{ForwardingProofs, MemberPass};
use ledger_demo::process::{ServerSpec, plan, start_all};
use ledger_proof::NodeKey;
use ledger_proto::internal::peer_client::PeerClient;
use ledger_proto::internal::{
    self, Frame, FrameReply, GroupMessage, HelloRequest, JoinRequest, PeerIdentity, ProbeRequest,
    ProbeResponse, PromiseRequest, Rejection, RejectionReason, hello_response, join_response,
    promise_response,
};
use ledger_proto::method;
use ledger_shard::{FEATURE_LEVEL, RaftMessage, SystemClock, message_checksum};
use ledger_tests::server_program;
use ledger_types::access::Permission;
use ledger_types::{ClusterId, NodeId, ReplicaId, ShardId, StoreId};
use tokio::net::TcpListener;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use super::attacks::attacker::{Broken, ELSEWHERE};
use super::harness::*;
use super::raw_call::Line;

const SECRET: &str = "only our nodes know this";

async fn client(address: &str) -> PeerClient<Channel> {
    try_client(address).await.unwrap()
}

async fn try_client(address: &str) -> Result<PeerClient<Channel>, Broken> {
    // Use a different source address than the nodes, to avoid competing for their per-address connection limit.
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(PeerClient::new(endpoint.local_address(Some(ELSEWHERE.into())).connect().await?))
}

/// A node's unauthenticated probe response, which includes a challenge for the caller.
pub(super) async fn probe(address: &str) -> ProbeResponse {
    try_probe(address).await.unwrap()
}

/// Like [`probe`], but returns an error if the node closes the connection.
pub(super) async fn try_probe(address: &str) -> Result<ProbeResponse, Broken> {
    Ok(try_client(address).await?.probe(ProbeRequest::default()).await?.into_inner())
}

/// A member token for the node at this address, signed with that node's own key.
pub(super) async fn member_pass(cluster: &Cluster, address: &str) -> MemberPass {
    let server = cluster.servers.iter().find(|server| server.address() == address).unwrap();
    let seed = std::fs::read(server.spec().data_dir.join("node.key")).unwrap();
    let key = Arc::new(NodeKey::from_seed(&seed.try_into().unwrap()));
    let node = Node::at(address).status().await.unwrap().node.unwrap();
    let identity = NodeIdentity {
        node: NodeId(node.node_id),
        name: node.name,
        store: StoreId::from_hex(&node.store_id).unwrap(),
        cluster: ClusterId::from_hex(&node.cluster_id).unwrap(),
        domain: node.cluster_domain,
        advertise_addr: address.to_owned(),
        boot_counter: 1,
    };
    let proofs = Arc::new(ForwardingProofs::new(&identity, key));
    MemberPass::new(proofs, Arc::new(SystemClock)).to(address)
}

/// An unknown peer with its own key, which `_system` does not have.
pub(super) struct Attacker {
    credentials: Credentials,
    pub(super) identity: PeerIdentity,
}

impl Attacker {
    /// An unknown peer that claims to belong to the cluster and to be reachable at this address.
    pub(super) fn of(cluster: &ProbeResponse, address: &str) -> Attacker {
        let credentials = Credentials::new(Arc::new(NodeKey::from_seed(&rand::random())), None);
        let identity = PeerIdentity {
            cluster_id: cluster.cluster_id.clone(),
            store_id: rand::random::<[u8; 16]>().to_vec(),
            name: "nobody".to_owned(),
            node_id: 999_999,
            boot_counter: 1,
            protocol_version: ledger::membership::PROTOCOL_VERSION,
            address: address.to_owned(),
            feature_level: FEATURE_LEVEL.into(),
            instance_id: rand::random::<[u8; 16]>().to_vec(),
            public_key: credentials.public_key().to_vec(),
            proof: None,
        };
        Attacker { credentials, identity }
    }

    /// Signs any identity with the unknown peer's own key. Like all its calls, it fails if the node closes the
    /// connection.
    pub(super) async fn prove(
        &self,
        to: &str,
        identity: PeerIdentity,
    ) -> Result<PeerIdentity, Broken> {
        let probed = try_probe(to).await?;
        let store = StoreId::from_slice(&probed.initial_member.unwrap().store_id).unwrap();
        let statement = Statement::new(Purpose::Introduce, store, &probed.challenge);
        let statement = statement.with_identity(&identity, "");
        let proof = Some(self.credentials.prove(&statement, &probed.challenge));
        Ok(PeerIdentity { proof, ..identity })
    }

    /// Joins a cluster without a join secret through the leader of `_system`, and waits until all nodes accept it.
    pub(super) async fn joined(cluster: &Cluster) -> Attacker {
        let leader = cluster.servers[cluster.leader(0).await].address();
        let mut attacker = Attacker::of(&probe(&leader).await, "127.0.0.1:1");
        let new = PeerIdentity { node_id: 0, ..attacker.identity.clone() };
        let join = async || attacker.join(&leader, new.clone()).await.unwrap();
        attacker.identity.node_id = eventually("the attacker joins", join).await;
        for address in cluster.addresses() {
            eventually("a node accepts the attacker", async || {
                let identity = attacker.prove(&address, attacker.identity.clone()).await.unwrap();
                hello(&address, identity).await
            })
            .await;
        }
        attacker
    }

    /// Requests registration under this identity, signed with the unknown peer's own key.
    async fn join(
        &self,
        to: &str,
        identity: PeerIdentity,
    ) -> Result<Result<u64, Rejection>, Broken> {
        let probed = try_probe(to).await?;
        let store = StoreId::from_slice(&probed.initial_member.unwrap().store_id).unwrap();
        let statement = Statement::new(Purpose::Join, store, &probed.challenge);
        let statement = statement.with_identity(&identity, "");
        let request = JoinRequest {
            name: identity.name,
            store_id: identity.store_id,
            address: identity.address,
            public_key: identity.public_key,
            zone: String::new(),
            boot_counter: identity.boot_counter,
            protocol_version: ledger::membership::PROTOCOL_VERSION,
            feature_level: FEATURE_LEVEL.into(),
            node_id: identity.node_id,
            instance_id: identity.instance_id,
            proof: Some(self.credentials.prove(&statement, &probed.challenge)),
        };
        let reply = try_client(to).await?.join(request).await?.into_inner().reply;
        Ok(match reply.unwrap() {
            join_response::Reply::Joined(joined) => Ok(joined.node_id),
            join_response::Reply::Rejection(rejection) => Err(rejection),
        })
    }

    /// Sends a Raft message that the node would respond to by dialing the sender, if it knew the sender. The stream
    /// stays open until the result is dropped.
    pub(super) async fn speak(&self, to: &str) -> Result<Streaming<FrameReply>, Broken> {
        let identity = self.prove(to, self.identity.clone()).await?;
        let first = Frame {
            sender_store: identity.store_id.clone(),
            sequence: 1,
            messages: vec![old_heartbeat(1)],
            lane: internal::Lane::Control.into(),
            identity: Some(identity),
            ..Frame::default()
        };
        let frames =
            tokio_stream::StreamExt::chain(tokio_stream::once(first), tokio_stream::pending());
        Ok(try_client(to).await?.exchange(frames).await?.into_inner())
    }
}

/// Requests registration as a new unknown peer with a random name.
pub(super) async fn join_with_random_name(to: &str) -> Result<Result<u64, Rejection>, Broken> {
    let one_more = Attacker::of(&try_probe(to).await?, "127.0.0.1:1");
    let name = format!("flood-{:x}", rand::random::<u64>());
    let identity = PeerIdentity { name, node_id: 0, ..one_more.identity.clone() };
    one_more.join(to, identity).await
}

pub(super) async fn hello(
    address: &str,
    identity: PeerIdentity,
) -> Result<PeerIdentity, Rejection> {
    let lane = internal::Lane::Control.into();
    let request = HelloRequest { identity: Some(identity), lane, challenge: draw_challenge() };
    match client(address).await.hello(request).await.unwrap().into_inner().reply.unwrap() {
        hello_response::Reply::Identity(identity) => Ok(identity),
        hello_response::Reply::Rejection(rejection) => Err(rejection),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn impersonation_cannot_evict_healthy_node() {
    if !may_run_without_authorization() {
        return;
    }
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults("strangers", 1).await[0];
    let addresses = cluster.addresses();
    let unknown_peer = Attacker::joined(&cluster).await;
    let mut identities = BTreeMap::new();
    for (victim, witness) in [(1, 0), (2, 0), (0, 1), (0, 2)] {
        let (number, victim, witness) = (victim, &addresses[victim], &addresses[witness]);
        // Any member can query a node's identity. Replaying it elsewhere with a higher boot counter once made the
        // witness reject the real node permanently.
        let own = unknown_peer.prove(victim, unknown_peer.identity.clone()).await.unwrap();
        let mut stolen = hello(victim, own).await.unwrap();
        stolen.boot_counter = 1 << 40;
        identities.insert(number, stolen.clone());
        let rejection = hello(witness, stolen.clone()).await.unwrap_err();
        assert!(rejection.detail.contains("challenge is unknown"), "{rejection:?}");
        let forged = unknown_peer.prove(witness, stolen).await.unwrap();
        let rejection = hello(witness, forged).await.unwrap_err();
        assert_eq!(rejection.reason(), RejectionReason::Unproved, "{rejection:?}");
    }
    for number in 0..3 {
        assert!(cluster.servers[number].stop().await.unwrap().success());
        // A join request in the name of a stopped node once caused its forged boot counter to be stored.
        let public_key = unknown_peer.identity.public_key.clone();
        let posing = PeerIdentity { public_key, ..identities[&number].clone() };
        for witness in addresses.iter().filter(|address| **address != addresses[number]) {
            let rejection = unknown_peer.join(witness, posing.clone()).await.unwrap().unwrap_err();
            assert_eq!(rejection.reason(), RejectionReason::Unproved, "{rejection:?}");
        }
        cluster.resume(number).await;
        cluster.node(number).put_with_retry(vault, "still", b"here").await;
    }
    for number in 0..3 {
        assert!(cluster.metric(number, "ledger_peer_rejecting_voters").await < 1.0);
    }
}

/// Asserts that every member-only method rejects a caller without a token.
async fn assert_methods_require_member_pass(address: &str) {
    let line = Line::open(address).await;
    let is_members_only = |rpc: &&method::Rpc| {
        rpc.permission == Permission::Member
            && !rpc.path.starts_with("/ledger.internal.v1.Peer/")
            && rpc.path != super::access::CHECK_QUORUMS
    };
    let methods: Vec<_> = method::ALL.iter().filter(is_members_only).collect();
    assert!(methods.len() >= 8, "{}", methods.len());
    for rpc in methods {
        let status = super::access::rejection(&line, rpc, Vec::new()).await;
        assert_eq!(status.code(), Code::PermissionDenied, "{}: {status:?}", rpc.path);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_rejects_stolen_identity_and_is_rate_limited() {
    if !may_run_without_authorization() {
        return;
    }
    let cluster = Cluster::start(3).await;
    // Without a join secret any node may join, and the cluster reports that.
    assert_eq!(cluster.metric(0, "ledger_unauthenticated_join_enabled").await, 1.0);
    let log = std::fs::read_to_string(&cluster.servers[0].spec().log_file).unwrap();
    assert!(log.contains("no join secret is set"), "{log}");
    // `_system` is ready once it has accepted a write.
    cluster.vaults("strangers", 1).await;
    let leader = cluster.servers[cluster.leader(0).await].address();
    assert_methods_require_member_pass(&leader).await;
    for victim in cluster.addresses() {
        let probed = probe(&victim).await;
        let initial_member = probed.initial_member.clone().unwrap();
        let unknown_peer = Attacker::of(&probed, "127.0.0.1:1");
        let stolen = PeerIdentity {
            name: initial_member.name,
            store_id: initial_member.store_id,
            public_key: initial_member.public_key,
            node_id: 0,
            boot_counter: 1 << 30,
            ..unknown_peer.identity.clone()
        };
        let rejection = unknown_peer.join(&leader, stolen.clone()).await.unwrap().unwrap_err();
        assert_eq!(rejection.reason(), RejectionReason::Unproved, "{rejection:?}");
        // The unknown peer has this key, but `_system` has another one for the node.
        let public_key = unknown_peer.identity.public_key.clone();
        let posing = PeerIdentity { public_key, ..stolen };
        let rejection = unknown_peer.join(&leader, posing).await.unwrap().unwrap_err();
        assert!(rejection.detail.contains("different public key"), "{rejection:?}");
    }

    let (begun, mut joined) = (Instant::now(), 0_u32);
    for _ in 0..30 {
        match join_with_random_name(&leader).await.unwrap() {
            Ok(_) => joined += 1,
            Err(rejection) => {
                assert!(rejection.detail.contains("join rate limit"), "{rejection:?}")
            }
        }
    }
    let seconds = u32::try_from(begun.elapsed().as_secs()).unwrap();
    assert!((1..=seconds + 1).contains(&joined), "{joined} nodes joined in {seconds} s");
    let nodes = cluster.node(0).status().await.unwrap().nodes;
    for address in cluster.addresses() {
        assert!(nodes.iter().any(|node| node.address == address), "{address}: {nodes:?}");
    }
    cluster.assert_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_secret_is_required_to_replace_lost_node() {
    if !may_run_without_authorization() {
        return;
    }
    let secrets = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = secrets.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let environment = [("LEDGER_JOIN_SECRET_FILE", &*file("ours", SECRET))];
    let mut cluster = Cluster::start_with(3, &environment).await;
    assert!(cluster.metric(0, "ledger_unauthenticated_join_enabled").await < 1.0);
    let vault = cluster.vaults("closed", 1).await[0];
    cluster.servers[2].kill();

    // A node without the join secret tries to join under the name of a stopped node, with an empty disk.
    let mut rogue = cluster.spare("rogue");
    rogue.name.clone_from(&cluster.servers[2].spec().name);

    let output = rejection_of(&mut Server::start(rogue.clone()).unwrap()).await;
    assert!(output.contains("UNPROVED") && output.contains("LEDGER_JOIN_SECRET_FILE"), "{output}");
    // A node with the wrong join secret fails to authenticate the cluster's nodes too.
    let wrong = ("LEDGER_JOIN_SECRET_FILE".to_owned(), file("wrong", "a guess at the secret"));
    let guessing = Server::start(ServerSpec { environment: vec![wrong], ..rogue }).unwrap();
    let is_wary = |output: &String| output.contains("failed join secret authentication");
    until("the rogue node ignores our nodes", async || guessing.log_tail(), is_wary).await;
    drop(guessing);
    let nodes = cluster.node(0).status().await.unwrap().nodes;
    assert_eq!(nodes.len(), 3, "{nodes:?}");

    // The real node returns unaffected. A new node can join while the secret is being rotated.
    cluster.resume(2).await;
    cluster.node(2).put_with_retry(vault, "back", b"1").await;
    let both = file("both", &format!("{SECRET}\nthe secret that was before it\n"));
    cluster.add("fourth", &[("LEDGER_JOIN_SECRET_FILE", &both)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_continues_after_promise_to_vanished_peer() {
    let folder = tempfile::tempdir().unwrap();
    let mut specs = plan(server_program(), folder.path(), 3).unwrap();
    let others = specs.split_off(1);
    let mut first = Server::start(specs.remove(0)).unwrap();
    let address = first.address();
    let probed = eventually("the first initial member responds", || async {
        let mut client =
            PeerClient::connect(format!("http://{address}")).await.map_err(|e| e.to_string())?;
        client.probe(ProbeRequest::default()).await.map_err(|status| status.to_string())
    })
    .await
    .into_inner();
    let own = probed.initial_member.unwrap();
    let unknown_peer = |name: &str| InitialMember {
        name: name.to_owned(),
        store: StoreId(rand::random()),
        public_key: rand::random(),
        address: "127.0.0.1:1".to_owned(),
        zone: String::new(),
    };
    let victim = InitialMember {
        name: own.name,
        store: StoreId::from_slice(&own.store_id).unwrap(),
        public_key: own.public_key.try_into().unwrap(),
        address: own.address,
        zone: String::new(),
    };
    let initial_members = vec![unknown_peer("-a"), unknown_peer("-b"), victim];
    let genesis =
        GenesisPromise::new(ClusterId([7; 16]), "gone".to_owned(), 1, initial_members).unwrap();
    let request = PromiseRequest { promise: genesis.encode(), proof: None };
    let reply = client(&address).await.promise(request).await.unwrap().into_inner().reply;
    assert!(matches!(reply, Some(promise_response::Reply::Promised(_))), "{reply:?}");
    assert_eq!(probe(&address).await.promise, genesis.encode(), "the node keeps its promise");
    let _others = start_all(others).await.unwrap();
    first.wait_ready(READY_TIMEOUT).await.unwrap();
}

/// A raft-rs heartbeat with a very old term, to which every receiver responds.
fn old_heartbeat(to: u8) -> GroupMessage {
    let (kind, from, term) = (8, 99, 1);
    forged_message(from.into(), to.into(), vec![0x08, kind, 0x10, to, 0x18, from, 0x20, term])
}

/// A Raft message between replicas of `_system`. Its checksum is valid, so that the transport delivers it.
pub(crate) fn forged_message(from: u64, to: u64, payload: Vec<u8>) -> GroupMessage {
    let (shard, from, to) = (ShardId::SYSTEM, ReplicaId(from), ReplicaId(to));
    let message = RaftMessage { shard, from, to, payload, ..RaftMessage::default() };
    GroupMessage {
        group: shard.0,
        from_incarnation: from.0,
        to_incarnation: to.0,
        checksum: Some(message_checksum(&message)),
        payload: message.payload.into(),
        ..GroupMessage::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_peer_address_is_never_dialed() {
    let cluster = Cluster::start(3).await;
    let trap = TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let target = cluster.servers[0].address();
    let unknown_peer = Attacker::of(&probe(&target).await, &trap.local_addr().unwrap().to_string());
    let _replies = unknown_peer.speak(&target).await.unwrap();
    // Nothing signals that no connection will come, so wait far longer than a node takes to respond.
    let dialled = tokio::time::timeout(Duration::from_secs(3), trap.accept()).await;
    assert!(dialled.is_err(), "the node dialed the unknown peer's address");
    cluster.assert_ready().await;
}
