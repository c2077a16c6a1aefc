//! Audits of honest, Byzantine and unreachable clusters.

use std::sync::Arc;
use std::time::Duration;

use crate::support::chain::{Cluster, Log, bundle_of, verifying};
use crate::support::{Node, VAULT, start};
use ledger_client::audit::{Audit, AuditOptions, AuditOutcome};
use ledger_client::{BlockNotice, Client, ClientConfig};
use ledger_proof::{BlockHeader, Threshold, Transaction};
use ledger_proto::convert::block::wire_block;
use ledger_proto::v1;
use ledger_types::{Digest, Outcome, StateKey};
use tempfile::TempDir;
use tonic::Status;

const EVERYTHING: AuditOptions = AuditOptions { all_blocks: true, values: true };

/// Three nodes that hold one vault, each with its own address.
struct Fixture {
    nodes: Vec<Arc<Node>>,
    cluster: Arc<Cluster>,
    client: Client,
    _state: TempDir,
}

impl Fixture {
    async fn new() -> Fixture {
        let mut started = Vec::new();
        for number in 1..=3u8 {
            let (node, address) = start().await;
            started.push((number, node, address));
        }
        let places: Vec<(u8, &str)> =
            started.iter().map(|(number, _, address)| (*number, address.as_str())).collect();
        let cluster = Cluster::at(&places);
        for value in [b"one", b"two"] {
            let keys = ["config", "other"].map(|key| (StateKey::entity(key), value.to_vec()));
            cluster.vault.lock().commit(&keys);
        }
        let state = tempfile::tempdir().unwrap();
        let trust = bundle_of(&[1, 2, 3], Threshold::Fixed(1));
        let settings = verifying(places[0].1, state.path(), &trust);
        let deadline = Duration::from_secs(2);
        let client = Client::unconnected(ClientConfig { deadline, ..settings }).unwrap();
        let nodes: Vec<_> = started.into_iter().map(|(_, node, _)| node).collect();
        nodes.iter().for_each(|node| cluster.serve_blocks(node));
        Fixture { nodes, cluster, client, _state: state }
    }

    async fn audit(&self) -> Audit {
        let mut audit = Audit::new(self.client.clone(), VAULT, EVERYTHING);
        audit.run(|_| {}).await;
        audit
    }

    /// Makes a node apply `change` to every block that it returns from now on.
    fn lie(&self, node: usize, change: impl Fn(&mut v1::Block) + Send + Sync + 'static) {
        let cluster = self.cluster.clone();
        self.nodes[node].block_ranges.reply(move |_, request| {
            let mut reply = cluster.range(request);
            reply.blocks.iter_mut().for_each(&change);
            Ok(reply)
        });
    }
}

/// Node, height and kind of each finding.
fn findings(audit: &Audit) -> Vec<(Option<&str>, Option<u64>, &'static str)> {
    let one = audit.findings().iter();
    one.map(|it| (it.node.as_deref(), it.height, it.kind.name())).collect()
}

fn outcomes(audit: &Audit) -> Vec<AuditOutcome> {
    audit.replicas().iter().map(|replica| replica.outcome).collect()
}

/// Changes the value in a block's transaction, including all readable fields.
fn change_value(block: &mut v1::Block) {
    let header = BlockHeader::decode(&block.header.as_ref().unwrap().canonical).unwrap();
    let Some(transaction) = block.transactions.first() else { return };
    let mut transaction = Transaction::decode(&transaction.canonical).unwrap();
    let ledger_proof::AppliedOperation::State {
        operation: ledger_types::Operation::SetEntity { value, .. },
        ..
    } = &mut transaction.operations[0]
    else {
        panic!("expected SetEntity");
    };
    value.push(b'!');
    *block = wire_block(&header, "", vec![transaction.encode()]).unwrap();
}

#[tokio::test]
async fn audit_verifies_honest_cluster() {
    let scene = Fixture::new().await;
    let mut audit = scene.audit().await;
    assert_eq!((findings(&audit), audit.blockers()), (vec![], &[][..]));
    assert_eq!(audit.outcome(), AuditOutcome::Verified);
    let replayed = audit.replayed();
    assert_eq!((replayed.blocks, replayed.transactions, replayed.operations), (4, 5, 5));
    assert_eq!(replayed.keys, 3);
    assert_eq!(replayed.log_root, audit.checkpoint().unwrap().root);
    for replica in audit.replicas() {
        assert_eq!((replica.blocks_compared, replica.keys_compared), (4, 2), "{replica:?}");
        assert_eq!(replica.tip.unwrap().height, 3);
    }
    let signers: Vec<_> =
        audit.signers().iter().map(|it| (it.member.as_deref(), it.is_valid)).collect();
    assert_eq!(signers, [(Some("n1"), Some(true)), (Some("n1"), Some(true))]);
    assert!(audit.signers()[0].time.is_none() && audit.signers()[1].time.is_some());
}

#[tokio::test]
async fn audit_identifies_node_with_modified_block_body() {
    for liar in 0..3 {
        let scene = Fixture::new().await;
        scene.lie(liar, |block| {
            if block.header.as_ref().unwrap().height == 2 {
                change_value(block);
            }
        });
        let audit = scene.audit().await;
        let name = ["n1", "n2", "n3"][liar];
        assert_eq!(findings(&audit), [(Some(name), Some(2), "other_transactions")]);
        assert_eq!(audit.outcome(), AuditOutcome::Tampered);
        let mut expected = [AuditOutcome::Verified; 3];
        expected[liar] = AuditOutcome::Tampered;
        assert_eq!(outcomes(&audit), expected);
    }
}

#[tokio::test]
async fn audit_identifies_node_with_forked_header() {
    let scene = Fixture::new().await;
    scene.lie(0, |block| {
        let wire = block.header.as_ref().unwrap();
        if wire.height == 2 {
            let mut header = BlockHeader::decode(&wire.canonical).unwrap();
            header.state_root = Digest([7; 32]);
            let bodies = block.transactions.iter().map(|one| one.canonical.clone()).collect();
            *block = wire_block(&header, "", bodies).unwrap();
        }
    });
    let audit = scene.audit().await;
    assert_eq!(findings(&audit), [(Some("n1"), Some(2), "other_block")]);
    assert_eq!(
        outcomes(&audit),
        [AuditOutcome::Tampered, AuditOutcome::Verified, AuditOutcome::Verified]
    );
}

#[tokio::test]
async fn audit_detects_decoded_field_mismatch() {
    let scene = Fixture::new().await;
    scene.lie(1, |block| block.header.as_mut().unwrap().term += 1);
    let audit = scene.audit().await;
    let expected: Vec<_> =
        (0..4).map(|height| (Some("n2"), Some(height), "readable_fields")).collect();
    assert_eq!(findings(&audit), expected);
}

#[tokio::test]
async fn audit_detects_wrong_outcome_signed_by_all() {
    let scene = Fixture::new().await;
    {
        let mut log = scene.cluster.vault.lock();
        log.outcome_reported = Some(Outcome::Created);
        log.commit(&[(StateKey::entity("config"), b"three".to_vec())]);
    }
    let audit = scene.audit().await;
    assert_eq!(findings(&audit), [(None, Some(4), "outcome")]);
    let finding = &audit.findings()[0];
    assert_eq!((finding.transaction, finding.operation), (Some(0), Some(0)));
    let texts = finding.kind.expected_and_found().unwrap();
    assert_eq!(texts, ("Updated".to_owned(), "Created".to_owned()));
    assert_eq!(audit.outcome(), AuditOutcome::Tampered);
}

#[tokio::test]
async fn audit_detects_modified_missing_and_extra_values() {
    let scene = Fixture::new().await;
    let cluster = scene.cluster.clone();
    scene.nodes[1].entities.reply(move |_, _| {
        let mut reply = cluster.vault.lock().entities();
        reply.entities[0].value = b"forged".to_vec();
        reply.entities[1].key = "stranger".to_owned();
        Ok(reply)
    });
    let cluster = scene.cluster.clone();
    scene.nodes[2].entities.reply(move |_, _| {
        let mut reply = cluster.vault.lock().entities();
        reply.entities[0].version -= 1;
        reply.entities.pop();
        Ok(reply)
    });
    let audit = scene.audit().await;
    let expected = [
        (Some("n2"), Some(3), "other_value"),
        (Some("n2"), Some(3), "key_missing"),
        (Some("n2"), Some(3), "key_unexpected"),
        (Some("n3"), Some(3), "other_record"),
        (Some("n3"), Some(3), "key_missing"),
    ];
    assert_eq!(findings(&audit), expected);
    let chain_only = AuditOptions { values: false, ..EVERYTHING };
    let mut audit = Audit::new(scene.client.clone(), VAULT, chain_only);
    audit.run(|_| {}).await;
    assert_eq!(audit.outcome(), AuditOutcome::Verified);
}

#[tokio::test]
async fn audit_detects_wrong_tip() {
    let scene = Fixture::new().await;
    let cluster = scene.cluster.clone();
    scene.nodes[2].tips.reply(move |_, _| {
        let mut tip = cluster.vault.lock().tip();
        tip.state_root = Some(Digest([1; 32]).into());
        Ok(tip)
    });
    let audit = scene.audit().await;
    assert_eq!(findings(&audit), [(Some("n3"), Some(3), "other_tip")]);
}

#[tokio::test]
async fn audit_detects_fork_since_last_run() {
    let scene = Fixture::new().await;
    assert_eq!(scene.audit().await.outcome(), AuditOutcome::Verified);
    let mut other = Log::new(VAULT);
    for value in 0..4u8 {
        other.commit(&[(StateKey::entity("config"), vec![value])]);
    }
    *scene.cluster.vault.lock() = other;
    let audit = scene.audit().await;
    assert_eq!(findings(&audit), [(None, None, "rejected")]);
    assert!(audit.findings()[0].kind.to_string().contains("FORK"));
    assert_eq!(audit.outcome(), AuditOutcome::Tampered);
}

#[tokio::test]
async fn audit_is_incomplete_with_unresponsive_or_lagging_node() {
    let scene = Fixture::new().await;
    scene.nodes[0].tips.reply(|_, _| Err(Status::unavailable("down")));
    let audit = scene.audit().await;
    assert_eq!(findings(&audit), []);
    assert_eq!(audit.outcome(), AuditOutcome::Incomplete);
    assert_eq!(
        outcomes(&audit),
        [AuditOutcome::Unavailable, AuditOutcome::Verified, AuditOutcome::Verified]
    );
    assert!(audit.blockers().iter().all(|it| it.node.as_deref() == Some("n1")));

    let old = scene.cluster.vault.lock().tip();
    scene.nodes[0].tips.reply(move |_, _| Ok(old.clone()));
    scene.cluster.vault.lock().commit(&[(StateKey::entity("config"), b"new".to_vec())]);
    let audit = scene.audit().await;
    assert_eq!((findings(&audit), audit.outcome()), (vec![], AuditOutcome::Incomplete));
    assert_eq!(audit.replicas()[0].blocks_compared, 4, "compared up to its tip");
}

#[tokio::test]
async fn audit_is_unavailable_with_unresponsive_cluster() {
    let scene = Fixture::new().await;
    for node in &scene.nodes {
        node.verified.reply(|_, _| Err(Status::unavailable("down")));
    }
    let audit = scene.audit().await;
    assert_eq!((findings(&audit), audit.outcome()), (vec![], AuditOutcome::Unavailable));
    for node in &scene.nodes {
        scene.cluster.serve_blocks(node);
        node.block_ranges.reply(|_, _| Err(Status::unavailable("down")));
    }
    let audit = scene.audit().await;
    assert_eq!((findings(&audit), audit.outcome()), (vec![], AuditOutcome::Unavailable));
}

#[tokio::test]
async fn audit_follows_new_blocks_and_checks_announcements() {
    let scene = Fixture::new().await;
    let mut audit = scene.audit().await;
    scene.cluster.vault.lock().commit(&[(StateKey::entity("config"), b"new".to_vec())]);
    let (header, _) = scene.cluster.vault.lock().block(4);
    let notice = BlockNotice {
        vault: VAULT,
        height: 4,
        block_hash: header.block_hash(),
        state_root: header.state_root,
        timestamp_ns: header.timestamp_ns,
    };
    audit.follow(&notice).await;
    assert_eq!((audit.replayed().blocks, audit.outcome()), (5, AuditOutcome::Verified));
    audit.run(|_| {}).await;
    assert_eq!(audit.outcome(), AuditOutcome::Verified);
    audit.follow(&BlockNotice { block_hash: Digest([1; 32]), ..notice }).await;
    assert_eq!(findings(&audit), [(None, Some(4), "other_block")]);
}
