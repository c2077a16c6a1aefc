//! Tests over loopback with stores that must be rejected: removed, rolled back or copied.

use ledger_proof::NodeKey;
use ledger_proof::system_entity::{NodeEntity, NodeState};
use ledger_proto::internal::{PeerIdentity, Rejection, RejectionReason, join_response};
use ledger_shard::{Lane, Outbox};

use super::*;
use crate::cluster::bootstrap::probe::known_level_of;
use crate::membership::proof::{Credentials, Purpose};
use crate::membership::{InitialMember, Membership};
use crate::transport::test_nodes::{
    MemoryRows, TestNode, TestSink, WAIT_TIMEOUT, introduction, limits, message, pair, voter,
};

/// Performs a handshake of `state` with a node. Returns the reason if it is rejected.
async fn hello(node: &TestNode, state: &PeerState) -> Option<RejectionReason> {
    node.greet(introduction(node, state, |_| ()).await).await
}

/// Another process on a copy of the node's data directory, with this boot counter.
fn copy(node: &TestNode, boots: u64) -> Arc<PeerState> {
    let mut local = node.state.local().clone();
    local.boot_counter = boots;
    PeerState::open(node.rows.copy(), local).expect("opens")
}

async fn stops(state: &PeerState) -> StateError {
    tokio::time::timeout(WAIT_TIMEOUT, state.failed()).await.expect("it stops in time")
}

#[tokio::test]
async fn handshake_admits_one_of_two_processes_with_same_boot_counter() {
    let (first, second) = pair().await;
    let twin = copy(&first, 1);
    assert_eq!(hello(&second, &first.state).await, None);
    assert_eq!(hello(&second, &first.state).await, None, "each of its streams");
    assert_eq!(hello(&second, &twin).await, Some(RejectionReason::RolledBack));
    assert_eq!(hello(&second, &first.state).await, None, "the first one stays");

    // The twin's own transport receives the rejection, and the twin stops permanently.
    let outbound = first.transport(&twin, limits());
    outbound.send(vec![message(1, Lane::Data, 1)]);
    assert!(matches!(stops(&twin).await, StateError::RolledBack { .. }));
    assert!(second.sink.messages.lock().is_empty(), "nothing of it was taken");
    let rows = twin.rows.clone();
    let again = PeerState::open(rows, twin.local().clone());
    let is_known = matches!(&again, Err(StateError::RolledBack { .. }));
    assert!(is_known, "{again:?}");
    assert_eq!(first.state.fault(), None);
}

#[tokio::test]
async fn handshake_rejects_copy_after_peer_restart() {
    let (first, second) = pair().await;
    assert_eq!(hello(&second, &first.state).await, None);
    let twin = copy(&first, 1);
    let rows = second.rows.clone();
    let again = PeerState::open(rows, second.state.local().clone()).expect("opens");
    let reason = |state: &PeerState| {
        let (to, challenge) = (second.state.local().store, again.draw_challenge());
        let identity = state.prove(state.identity(), Purpose::Introduce, to, &challenge);
        let checked = again.check_handshake(Some(&identity), &*second.resolver);
        checked.err().map(|rejection| rejection.reason())
    };
    assert_eq!(reason(&twin), Some(RejectionReason::RolledBack));
    assert_eq!(reason(&first.state), None, "the process that counted this start");
    assert_eq!(reason(&copy(&first, 2)), None, "the next start counts on");
    assert_eq!(reason(&first.state), Some(RejectionReason::RolledBack));
}

#[tokio::test]
async fn handshake_admits_restart_once_earlier_process_is_gone() {
    let (first, second) = pair().await;
    let outbound = first.transport(&first.state, limits());
    outbound.send(vec![message(1, Lane::Data, 1)]);
    second.sink.wait("the stream is open", |sink| sink.messages.lock().len() == 1).await;
    // A copy started next to its original has the higher boot counter, and must not win because of it.
    let later = copy(&first, 2);
    assert_eq!(hello(&second, &later).await, Some(RejectionReason::StillAlive));
    assert_eq!(hello(&second, &first.state).await, None, "the original is not disturbed");
    outbound.send(vec![message(2, Lane::Data, 1)]);
    second.sink.wait("its stream goes on", |sink| sink.messages.lock().len() == 2).await;
    assert_eq!((first.state.fault(), later.fault()), (None, None));

    // Once the original has exited, this is an ordinary restart.
    outbound.close();
    let let_in = async { while hello(&second, &later).await.is_some() {} };
    tokio::time::timeout(WAIT_TIMEOUT, let_in).await.expect("it is let in");
    first.transport(&first.state, limits()).send(vec![message(3, Lane::Data, 1)]);
    assert!(matches!(stops(&first.state).await, StateError::RolledBack { .. }));
    assert_eq!(second.sink.messages.lock().len(), 2, "nothing more of it was taken");
}

/// Builds a rejection of one node that is signed by another.
fn signed_rejection(
    by: &TestNode,
    rejected: &PeerState,
    reason: RejectionReason,
    cluster: u8,
) -> Rejection {
    let cluster_id = vec![cluster; 16];
    let detail = "so it says".to_owned();
    let rejection = Rejection { reason: reason.into(), detail, cluster_id, ..Rejection::default() };
    by.state.sign_rejection_of(rejection, rejected.speaker())
}

#[tokio::test]
async fn rejection_stops_node_only_with_quorum() {
    let (first, second) = pair().await;
    let third = TestNode::start(3, 2, MemoryRows::new()).await;
    let voters = [voter(1, &first), voter(2, &second), voter(3, &third)];
    first.state.remember_voters(&voters).expect("writes");
    let removed = |by| signed_rejection(by, &first.state, RejectionReason::Removed, 0xcc);
    let reported = || first.state.metrics().snapshot().rejecting_voters;
    for _ in 0..3 {
        first.state.handle_rejection(&removed(&second));
    }
    assert_eq!((first.state.fault(), reported()), (None, 1), "one may lie, as often as it likes");

    // A rejection cannot be forged in another voter's name, and it does not apply to another process.
    let mut forged = removed(&second);
    forged.store_id = third.state.local().store.0.to_vec();
    first.state.handle_rejection(&forged);
    let other = signed_rejection(&third, &copy(&first, 7), RejectionReason::Removed, 0xcc);
    first.state.handle_rejection(&other);
    let no_voter = TestNode::start(4, 2, MemoryRows::new()).await;
    first.state.handle_rejection(&removed(&no_voter));
    assert_eq!((first.state.fault(), reported()), (None, 1));

    let introduced = introduction(&first, &second.state, |_| ()).await;
    let peer = first.state.check_handshake(Some(&introduced), &*first.resolver).expect("a member");
    first.state.accepted_by(&peer);
    assert_eq!(reported(), 0, "it was let in again");
    first.state.handle_rejection(&removed(&third));
    assert_eq!(first.state.fault(), None);
    first.state.handle_rejection(&removed(&second));
    assert!(matches!(stops(&first.state).await, StateError::Removed { .. }));
}

#[tokio::test]
async fn handshake_rejects_stolen_or_altered_proof() {
    let (first, second) = pair().await;
    // Send the first node's identity with a higher boot counter, and a proof that does not cover this handshake.
    let mut stolen = introduction(&first, &second.state, |_| ()).await;
    stolen = PeerIdentity { proof: stolen.proof, ..first.state.identity() };
    stolen.boot_counter = 1 << 40;
    assert_eq!(second.greet(stolen.clone()).await, Some(RejectionReason::Unspecified), "stale");
    let own = introduction(&second, &copy(&second, 9), |_| ()).await;
    stolen.proof = own.proof;
    assert_eq!(second.greet(stolen).await, Some(RejectionReason::Unproved));
    // A valid proof is valid neither for another receiver nor for changed fields.
    let to_first = introduction(&first, &first.state, |_| ()).await;
    assert_eq!(second.greet(to_first).await, Some(RejectionReason::Unspecified));
    let mut later = introduction(&second, &first.state, |_| ()).await;
    later.boot_counter += 1;
    assert_eq!(second.greet(later).await, Some(RejectionReason::Unproved));
    assert_eq!(hello(&second, &first.state).await, None, "nothing of it was remembered");
    assert_eq!((first.state.fault(), second.state.fault()), (None, None));
}

/// A process that claims the node's store, with a high boot counter, another address and a key made from this seed.
fn impostor(node: &TestNode, seed: u8) -> Arc<PeerState> {
    let local = LocalNode {
        credentials: Credentials::new(Arc::new(NodeKey::from_seed(&[seed; 32])), None),
        boot_counter: 1 << 40,
        address: "127.0.0.1:1".to_owned(),
        ..node.state.local().clone()
    };
    PeerState::open(node.rows.copy(), local).expect("opens")
}

#[tokio::test]
async fn join_signed_with_unregistered_key_changes_nothing() {
    let (first, second) = pair().await;
    let writes = second.rows.writes();
    let (to, challenge) = (second.state.local().store, second.state.draw_challenge());
    let request = impostor(&first, 99).join_request(ClusterId([0xcc; 16]), to, &challenge);
    let response = second.client().await.join(request).await.expect("answers").into_inner().reply;
    assert_eq!(second.rows.writes(), writes, "no boot counter is stored");
    let Some(join_response::Reply::Rejection(rejection)) = response else { panic!("{response:?}") };
    assert_eq!(rejection.reason(), RejectionReason::Unproved);
    assert_eq!(second.directory.joined(), []);
    assert_eq!(second.state.registry().new_address(NodeId(1)), None);
    assert_eq!(hello(&second, &copy(&first, 2)).await, None, "the real node restarts");
}

#[tokio::test]
async fn rejection_is_not_signed_for_unverified_store() {
    let (first, second) = pair().await;
    // A removed node still has its key, and has seen the identities of running processes.
    second.resolver.set(NodeId(3), "127.0.0.1:1", Membership::Removed(StoreId([3; 16])));
    let victim = PeerIdentity { node_id: 3, ..first.state.identity() };
    let claimed = introduction(&second, &impostor(&first, 3), |own| *own = victim).await;
    let rejection = second.state.check_handshake(Some(&claimed), &*second.resolver).unwrap_err();
    first.state.handle_rejection(&rejection);
    assert_eq!(first.state.fault(), None, "a relayed refusal does not stop the victim");
    assert!(rejection.signature.is_empty());
}

#[tokio::test]
async fn rejection_stops_removed_node_mid_stream() {
    let (first, second) = pair().await;
    let outbound = first.transport(&first.state, limits());
    outbound.send(vec![message(1, Lane::Data, 1)]);
    second.sink.wait("the stream is open", |sink| sink.messages.lock().len() == 1).await;
    second.resolver.set(NodeId(1), &first.address, Membership::Removed(first.state.local().store));
    outbound.send(vec![message(2, Lane::Data, 1)]);
    let fault = stops(&first.state).await;
    assert!(matches!(fault, StateError::Removed { .. }), "{fault:?}");
    assert!(fault.to_string().contains("was removed from the cluster"), "{fault}");
    assert_eq!(second.sink.messages.lock().len(), 1);
}

#[tokio::test]
async fn rejection_counts_only_from_own_cluster() {
    let (first, second) = pair().await;
    let rejection = |reason, cluster| signed_rejection(&second, &first.state, reason, cluster);
    first.state.handle_rejection(&rejection(RejectionReason::Removed, 0xdd));
    first.state.handle_rejection(&rejection(RejectionReason::RolledBack, 0xdd));
    for reason in [RejectionReason::UnknownStore, RejectionReason::NotBootstrapped] {
        first.state.handle_rejection(&rejection(reason, 0xcc));
    }
    let unsigned = Rejection { signature: Vec::new(), ..rejection(RejectionReason::Removed, 0xcc) };
    first.state.handle_rejection(&unsigned);
    assert_eq!(first.state.fault(), None);

    // A node that considers its peer removed does not stop either.
    first.resolver.set(NodeId(2), &second.address, Membership::Removed(second.state.local().store));
    let outbound = first.transport(&first.state, limits());
    outbound.send(vec![message(1, Lane::Data, 1)]);
    let reported = |sink: &TestSink| sink.unreachable.lock().contains(&NodeId(2));
    first.sink.wait("the loss is reported", reported).await;
    assert_eq!(first.state.fault(), None);

    first.state.handle_rejection(&rejection(RejectionReason::Removed, 0xcc));
    first.state.handle_rejection(&rejection(RejectionReason::RolledBack, 0xcc));
    let expected = StateError::Removed { detail: "so it says".to_owned() };
    assert_eq!(first.state.fault(), Some(expected), "the first reason counts");
}

#[tokio::test]
async fn handshake_refreshes_liveness() {
    let (first, second) = pair().await;
    let store = first.state.local().store;
    let requested = Instant::now();
    assert!(
        second.state.unresponsive_for(store) > requested.elapsed(),
        "silent since the node began"
    );
    assert_eq!(hello(&second, &first.state).await, None);
    assert!(second.state.unresponsive_for(store) <= requested.elapsed(), "heard since then");
    let nameless = introduction(&second, &first.state, |own| own.instance_id.clear()).await;
    assert_eq!(second.greet(nameless).await, Some(RejectionReason::Malformed));
}

#[tokio::test]
async fn unsupported_feature_level_stops_node_and_blocks_restart() {
    let (node, _other) = pair().await;
    assert_eq!(node.state.remember_feature_level(1), Ok(()));
    assert_eq!(node.state.fault(), None);
    let unknown = StateError::FeatureLevel { cluster: 2, known: 1 };
    assert_eq!(node.state.remember_feature_level(2), Err(unknown.clone()));
    assert_eq!(stops(&node.state).await, unknown);
    let open = |feature_level| {
        let local = LocalNode { feature_level, ..node.state.local().clone() };
        PeerState::open(node.rows.copy(), local)
    };
    let again = open(1);
    let is_known = matches!(&again, Err(error) if *error == unknown);
    assert!(is_known, "{again:?}");
    assert!(open(2).is_ok(), "the next release starts");
}

#[tokio::test]
async fn handshake_reports_supported_feature_level() {
    let (first, mut second) = pair().await;
    let InitialMember { name, store, public_key, address, zone } =
        second.state.local().initial_member();
    let (id, store_id, state) = (NodeId(2), store, NodeState::Active);
    let node = NodeEntity { id, name, store_id, address, public_key, state, zone };
    assert_eq!(known_level_of(&first.state, &node).await, Some(1));
    let other = NodeEntity { id: NodeId(3), ..node.clone() };
    assert_eq!(known_level_of(&first.state, &other).await, None, "another node answers there");
    second.stop().await;
    assert_eq!(known_level_of(&first.state, &node).await, None, "nobody answers");
}
