//! A signature is sent only after its anti-rollback record is durable. The node is killed at fail points before the
//! record, after the record and after the response, and its store is checked each time.

use ledger_proof::{Checkpoint, LastSignState, Origin, SignedNote};
use ledger_shard::{Family, StateView as _, StoreView};

use super::harness::*;
use super::points::Points;

/// How long to wait for a response that must not arrive. Without the fail point it takes a few milliseconds.
const RESPONSE_MAX: Duration = Duration::from_millis(1_500);

async fn fresh_note(node: &Node, vault: VaultRef) -> Result<Checkpoint, Status> {
    let request = v1::GetCheckpointRequest { fresh: true, ..about(vault) };
    let reply = node.ledger().get_checkpoint(request).await?.into_inner();
    let note = SignedNote::parse(&reply.note).expect("a note");
    Ok(Checkpoint::parse(&note.text).expect("a checkpoint"))
}

/// The last signing state that a stopped server has stored for a log.
fn recorded(server: &Server, origin: &Origin) -> Option<LastSignState> {
    assert_eq!(server.process_id(), None, "the server must be stopped");
    let store = open_store(&server.spec().data_dir);
    let key = format!("checkpoint/{origin}");
    let bytes = StoreView::pinned(&store).get(Family::Meta, key.as_bytes()).unwrap()?;
    Some(LastSignState::decode(&bytes).unwrap())
}

/// Writes, requests a signed checkpoint of the log with the new block, and kills the process when it blocks at a fail
/// point. Returns the log's size.
async fn killed_at(cluster: &mut Cluster, vault: VaultRef, points: &Points, point: &str) -> u64 {
    points.set(&format!("{point}=pause\n")).await;
    let node = cluster.node(0);
    let height = node.put_with_retry(vault, point, b"value").await;
    let reply = tokio::time::timeout(RESPONSE_MAX, fresh_note(&node, vault)).await;
    if let Ok(Ok(note)) = reply {
        panic!("a checkpoint of {} blocks was sent at {point}", note.size);
    }
    cluster.servers[0].kill();
    points.write("");
    height + 1
}

#[tokio::test(flavor = "multi_thread")]
async fn signature_is_sent_only_after_its_record_is_durable() {
    let points = Points::new();
    let mut cluster = Cluster::start_with(1, &[points.setting()]).await;
    let vault = cluster.vaults("promises", 1).await[0];

    // A signed checkpoint was sent: its record survives the process.
    cluster.node(0).put_with_retry(vault, "first", b"value").await;
    let node = cluster.node(0);
    let reported = eventually("a note", async || fresh_note(&node, vault).await).await;
    cluster.servers[0].kill();
    let kept =
        recorded(&cluster.servers[0], &reported.origin).expect("what was signed is recorded");
    assert!(
        (kept.size, kept.root) >= (reported.size, reported.root),
        "{} of {}",
        kept.size,
        reported.size
    );

    // Crash before the signing record is written: no signature is sent, and nothing is stored.
    cluster.resume(0).await;
    let blocks = killed_at(&mut cluster, vault, &points, "signer::record").await;
    let before = recorded(&cluster.servers[0], &reported.origin).expect("the earlier one stays");
    assert!(before.size < blocks, "{} of {blocks}", before.size);

    // Crash after the signing record is written: no signature is sent yet, but the record is durable.
    cluster.resume(0).await;
    let blocks = killed_at(&mut cluster, vault, &points, "signer::recorded").await;
    let after = recorded(&cluster.servers[0], &reported.origin).expect("it was just written");
    assert_eq!(after.size, blocks);

    cluster.resume(0).await;
    let node = cluster.node(0);
    let again = eventually("a note", async || fresh_note(&node, vault).await).await;
    assert!(again.size >= blocks, "{} of {blocks}", again.size);
    if again.size == after.size {
        assert_eq!(again.root, after.root);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_checkpoints_never_regress_while_log_grows() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("promises", 1).await[0];
    let node = cluster.node(0);
    node.put_with_retry(vault, "first", b"value").await;
    eventually("a note", async || fresh_note(&node, vault).await).await;
    let writing = tokio::spawn({
        let node = node.clone();
        async move {
            for number in 0..200 {
                node.put(vault, &format!("key{number}"), b"value").await.unwrap();
            }
        }
    });
    let requests: Vec<_> = (0..4)
        .map(|_| {
            let node = node.clone();
            tokio::spawn(async move {
                let mut sizes = Vec::new();
                for _ in 0..50 {
                    sizes.push(fresh_note(&node, vault).await.unwrap());
                }
                sizes
            })
        })
        .collect();
    let mut roots = std::collections::BTreeMap::new();
    for one in requests {
        let notes = one.await.unwrap();
        assert!(notes.is_sorted_by_key(|note| note.size), "each caller's checkpoints grow");
        for note in notes {
            let known = roots.insert(note.size, note.root);
            assert!(known.is_none_or(|root| root == note.root), "two roots for size {}", note.size);
        }
    }
    writing.await.unwrap();
    assert!(roots.len() > 1, "the log grew meanwhile: {roots:?}");
}
