//! Checkpoints cosigned by a quorum, and the requests that voters reject.

use ledger::transport::forwarding_proof::MemberPass;
use ledger_client::{ClientError, Reason as ClientReason, VerifiedOptions};
use ledger_proof::system_entity::{
    NodeEntity, SystemEntity as _, VaultEntity, node_key, vault_key,
};
use ledger_proof::{
    Checkpoint, CountError, IgnoredSignatures, KnownSigner, SignedNote, Threshold, TimeRule,
    TrustBundle, cosigner_name,
};
use ledger_proto::internal;
use ledger_proto::internal::CosignRejectionReason as Reason;
use ledger_proto::internal::cosign_response::Reply;
use ledger_proto::internal::cosigners_client::CosignersClient;
use ledger_types::{Digest, NodeId, StateKey};
use rustix::process::Signal;

use super::harness::*;
use super::load::Load;
use super::proofs::client;
use super::unknown_peers::member_pass;

/// A signed checkpoint of the vault's current log.
async fn fresh_note(node: &Node, vault: VaultRef) -> SignedNote {
    let request = v1::GetCheckpointRequest { fresh: true, ..about(vault) };
    let query = async || node.ledger().get_checkpoint(request).await;
    let reply = eventually("a checkpoint", query).await.into_inner();
    SignedNote::parse(&reply.note).unwrap()
}

/// Reads an entity of `_system` through this node.
async fn directory_entity(node: &Node, key: String) -> Vec<u8> {
    let query = async || node.read(VaultRef::SYSTEM, &key).await;
    eventually("a metadata entity is read", query).await.expect("it is there")
}

async fn bundle(cluster: &Cluster) -> TrustBundle {
    let trusting = client(cluster.addresses(), &cluster.directory("trusting")).await;
    (*trusting.trust_bundle().await.unwrap()).clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_is_cosigned_by_quorum_with_one_voter_paused() {
    let cluster = Cluster::start(3).await;
    let vault = cluster.vaults("cosigned", 1).await[0];
    let bundle = bundle(&cluster).await;
    assert_eq!(bundle.required(3), 2, "a majority must cosign");
    let count = |note: &SignedNote| {
        bundle.count(note, &[bundle.system_voters()], TimeRule::Now(now_seconds()))
    };
    for number in 0..3 {
        let node = cluster.node(number);
        let height = node.put_with_retry(vault, "key", &[number as u8]).await;
        let note = fresh_note(&node, vault).await;
        assert!(
            note.checkpoint().unwrap().size > height,
            "the checkpoint covers the acknowledged write"
        );
        let counted = count(&note).unwrap_or_else(|error| panic!("{error}: {note:?}"));
        assert!(counted.keys >= 2, "{counted:?}");
        let lines = note.signatures.len();
        assert_eq!(
            lines,
            counted.keys + 1,
            "expected the log signature and only valid cosignatures: {note:?}"
        );
    }
    // Every voter receives cosign requests, so each eventually signs something.
    for number in 0..3 {
        let signed = async || match cluster.metric(number, "ledger_cosignatures_total").await {
            0.0 => {
                fresh_note(&cluster.node(0), vault).await;
                Err(number)
            }
            _ => Ok(()),
        };
        eventually("a voter has cosigned", signed).await;
        assert_eq!(cluster.metric(number, "ledger_signing_contradictions_total").await, 0.0);
    }
    for stopped in 0..3 {
        cluster.signal(&[stopped], Signal::STOP);
        let node = cluster.node((stopped + 1) % 3);
        node.put_with_retry(vault, "key", b"while one hangs").await;
        let note = fresh_note(&node, vault).await;
        let counted = count(&note).unwrap_or_else(|error| panic!("{error}: {note:?}"));
        assert_eq!(counted.keys, 2, "{counted:?}");
        cluster.signal(&[stopped], Signal::CONT);
        cluster.assert_ready().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_of_busy_vault_is_signed_without_retry() {
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults("busy", 1).await[0];
    // Leave only one follower, so that it must cosign.
    cluster.servers[2].kill();
    let node = cluster.node(0);
    node.put_with_retry(vault, "key", b"first").await;
    let mut load = Load::start(&cluster.client().await, &[vault], 4);
    for _ in 0..5 {
        let request = v1::GetCheckpointRequest { fresh: true, ..about(vault) };
        node.ledger().get_checkpoint(request).await.unwrap();
        // Wait until the voter's cache of its last confirmed log index has expired.
        tokio::time::sleep(Duration::from_millis(400)).await;
    }
    load.wait_more(1).await;
    load.finish().await;
}

async fn verified_signer_count(reader: &Client, vault: VaultRef) -> Result<usize, ClientError> {
    let keys = [StateKey::entity("key")];
    let reply = reader.verified_get(vault, &keys, VerifiedOptions::linearizable()).await?;
    Ok(reply.proved.block.counted.keys)
}

async fn verified_signer_count_with_retry(reader: &Client, vault: VaultRef) -> usize {
    eventually("a verified response", async || verified_signer_count(reader, vault).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_threshold_all_requires_every_voter() {
    let mut cluster = Cluster::start_with(3, &[("LEDGER_SIGNATURE_THRESHOLD", "all")]).await;
    let vault = cluster.vaults("unanimous", 1).await[0];
    let bundle = bundle(&cluster).await;
    assert_eq!((bundle.threshold, bundle.required(3)), (Threshold::Fixed(3), 3));
    cluster.node(0).put_with_retry(vault, "key", b"all there").await;
    let reader = client(cluster.addresses(), &cluster.directory("strict")).await;
    let reader = reader.with_deadline(Duration::from_secs(4));
    assert_eq!(verified_signer_count_with_retry(&reader, vault).await, 3);

    // With this bundle, a checkpoint that lacks one of the three cosignatures is invalid.
    let note = fresh_note(&cluster.node(0), vault).await;
    let count = |note: &SignedNote| {
        bundle.count(note, &[bundle.system_voters()], TimeRule::Now(now_seconds()))
    };
    assert_eq!(count(&note).unwrap().keys, 3);
    let mut majority = note.clone();
    majority.signatures.pop();
    let left_out = IgnoredSignatures::default();
    assert_eq!(count(&majority), Err(CountError::TooFew { counted: 2, required: 3, left_out }));

    // With one node down, writes continue, but nothing new can be proved.
    cluster.servers[2].kill();
    let node = cluster.node(0);
    node.put_with_retry(vault, "key", b"one is away").await;
    let request = v1::GetCheckpointRequest { fresh: true, ..about(vault) };
    let query = async || node.ledger().get_checkpoint(request).await;
    let expected = (Code::Unavailable, "NOT_COSIGNED".to_owned());
    let is_rejected = |reply: &Result<_, Status>| reply.as_ref().is_err_and(|e| why(e) == expected);
    until("a rejection", query, is_rejected).await.unwrap_err();
    // The client retries until its deadline and then fails.
    let error = verified_signer_count(&reader, vault).await.unwrap_err();
    assert!(matches!(error, ClientError::DeadlineExceeded { .. }), "{error:?}");
    assert_eq!(error.reason(), Some(&ClientReason::NotCosigned), "{error:?}");
    cluster.resume(2).await;
    assert_eq!(verified_signer_count_with_retry(&reader, vault).await, 3);
}

/// A cosign request to node 0, sent as node 1.
struct CosignCase {
    node: Node,
    pass: MemberPass,
    request: internal::CosignRequest,
}

impl CosignCase {
    /// Requests a cosignature for the tip of a vault's log.
    async fn of(cluster: &Cluster, vault: VaultRef, tip: &Checkpoint) -> CosignCase {
        let node = cluster.node(0);
        let entity = directory_entity(&node, vault_key(vault)).await;
        let shard = VaultEntity::decode(&entity).unwrap().shard;
        let requester = cluster.node(1).status().await.unwrap().node.unwrap();
        let request = internal::CosignRequest {
            cluster_id: hex::decode(requester.cluster_id).unwrap(),
            store_id: hex::decode(requester.store_id).unwrap(),
            group: shard.0,
            namespace: vault.namespace.0,
            vault: vault.vault.0,
            log_epoch: 0,
            size: tip.size,
            root: tip.root.0.to_vec(),
        };
        let pass = member_pass(cluster, &cluster.servers[0].address()).await;
        CosignCase { node, pass, request }
    }

    async fn query(&self, change: impl FnOnce(&mut internal::CosignRequest)) -> Reply {
        let mut request = self.request.clone();
        change(&mut request);
        let mut client =
            CosignersClient::with_interceptor(self.node.channel.clone(), self.pass.clone());
        client.cosign(request).await.unwrap().into_inner().reply.unwrap()
    }

    async fn rejection(&self, change: impl FnOnce(&mut internal::CosignRequest)) -> Reason {
        match self.query(change).await {
            Reply::Rejection(rejection) => rejection.reason(),
            Reply::Cosigned(_) => panic!("it was cosigned"),
        }
    }

    /// The signer whose cosignature is requested.
    async fn signer(&self) -> KnownSigner {
        let summary = self.node.status().await.unwrap().node.unwrap();
        let key = node_key(NodeId(summary.node_id));
        let entity = NodeEntity::decode(&directory_entity(&self.node, key).await).unwrap();
        let name = cosigner_name(&summary.cluster_domain, &entity.name);
        KnownSigner { name, public_key: entity.public_key }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_cosigns_only_its_own_history() {
    if !may_run_without_authorization() {
        return;
    }
    let cluster = Cluster::start(3).await;
    let vault = cluster.vaults("refused", 1).await[0];
    let node = cluster.node(0);
    node.put_with_retry(vault, "key", b"earlier").await;
    let earlier = fresh_note(&node, vault).await.checkpoint().unwrap();
    node.put_with_retry(vault, "key", b"now").await;
    let tip = fresh_note(&node, vault).await.checkpoint().unwrap();
    let case = CosignCase::of(&cluster, vault, &tip).await;
    let before = now_seconds();
    let cosigned = async || match case.query(|_| {}).await {
        Reply::Cosigned(cosigned) => Ok(cosigned),
        Reply::Rejection(rejection) => Err(rejection),
    };
    let cosigned = eventually("the tip is cosigned", cosigned).await;
    let signer = case.signer().await;
    let line = signer.cosignature_line(&tip, cosigned.time, &cosigned.signature);
    assert!(line.is_some(), "the cosignature verifies");
    assert!((before - 1..=now_seconds()).contains(&cosigned.time), "{}", cosigned.time);

    type Change = fn(&mut internal::CosignRequest);
    let changes: [(Change, Reason); 9] = [
        (|request| request.cluster_id = vec![7; 16], Reason::OtherCluster),
        (|request| request.store_id = vec![7; 16], Reason::UnknownStore),
        (|request| request.root.truncate(31), Reason::Malformed),
        (|request| request.cluster_id.clear(), Reason::Malformed),
        (|request| request.size = 0, Reason::Malformed),
        (|request| request.group += 1, Reason::NoReplica),
        (|request| request.log_epoch = 1, Reason::NoReplica),
        (|request| request.vault += 1000, Reason::NoReplica),
        (|request| request.size = u64::MAX, Reason::Behind),
    ];
    for (change, reason) in changes {
        assert_eq!(case.rejection(change).await, reason);
    }
    let name = "ledger_signing_contradictions_total";
    assert_eq!(cluster.metric(0, name).await, 0.0);
    let forged = Digest([9; 32]);
    let fork = case.rejection(|request| request.root = forged.0.to_vec()).await;
    assert_eq!(fork, Reason::Contradiction);
    assert_eq!(cluster.metric(0, name).await, 1.0, "it raises an alarm");
    // A smaller size is a valid but outdated state of the log.
    assert!(earlier.size < tip.size, "{earlier:?} {tip:?}");
    let outdated = case.rejection(|request| {
        (request.size, request.root) = (earlier.size, earlier.root.0.to_vec());
    });
    assert_eq!(outdated.await, Reason::Outdated);
}

/// Without a quorum of cosignatures there is no verified response, and the error gives the reason.
#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_without_quorum_is_not_served() {
    let cluster = Cluster::start_with(3, &[("FAILPOINTS", "cosign::answer=return")]).await;
    let vault = cluster.vaults("alone", 1).await[0];
    let node = cluster.node(0);
    node.put_with_retry(vault, "key", b"value").await;
    let request = v1::GetCheckpointRequest { fresh: true, ..about(vault) };
    let rejected = async || match node.ledger().get_checkpoint(request).await {
        Ok(reply) => panic!("one node made {:?}", reply.into_inner()),
        Err(status) if why(&status).1 == "NOT_COSIGNED" => Ok(status),
        Err(status) => Err(status),
    };
    let status = eventually("the checkpoint request fails with NOT_COSIGNED", rejected).await;
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.message().contains("1 voters"), "{}", status.message());
    // Requests without proofs are served.
    assert_eq!(node.read(vault, "key").await.unwrap(), Some(b"value".to_vec()));
}
