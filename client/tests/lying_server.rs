//! Byzantine servers that forge verified reads. The client must reject each forgery with a specific error, store
//! nothing from it, and accept an honest response afterwards.

use std::path::Path;
use std::sync::Arc;

use crate::support::chain::{
    Cluster, Log, bundle, bundle_of, convicting, known, node_key_of, now, remembered, verifying,
};
use crate::support::{Node, VAULT, start};
use ledger_client::{Client, ClientError, VerificationError, VerifiedGet, VerifiedOptions};
use ledger_proof::{
    KeyProof, Origin, SignedNote, Threshold, TimeRule, TrustBundle, VerifiedRead, VerifiedValue,
};
use ledger_proto::v1;
use ledger_types::{StateKey, VaultRef};
use tempfile::TempDir;

/// Test fixture: a client that has verified one honest response, and a server that can forge responses.
struct Fixture {
    node: Arc<Node>,
    address: String,
    cluster: Arc<Cluster>,
    trust: TrustBundle,
    state: TempDir,
    reader: Client,
}

fn key() -> StateKey {
    StateKey::entity("config")
}

fn set(value: &[u8]) -> Vec<(StateKey, Vec<u8>)> {
    vec![(key(), value.to_vec())]
}

fn is_about_the_vault(request: &v1::VerifiedGetRequest) -> bool {
    request.namespace_id != Some(v1::NamespaceId { id: 0 })
}

async fn reader(address: &str, state: &Path, trust: &TrustBundle) -> Client {
    Client::connect(verifying(address, state, trust)).await.unwrap()
}

impl Fixture {
    /// A single-node cluster with a signature threshold of one.
    async fn of_one() -> Fixture {
        Fixture::new(Cluster::new(), bundle()).await
    }

    /// A three-voter cluster with a signature threshold of two.
    async fn of_three() -> Fixture {
        let cluster = Cluster::of(&[1, 2, 3]);
        cluster.system.lock().cosigned_by = vec![(2, 0)];
        cluster.vault.lock().cosigned_by = vec![(3, 0)];
        Fixture::new(cluster, bundle_of(&[1, 2, 3], Threshold::Majority)).await
    }

    async fn new(cluster: Arc<Cluster>, trust: TrustBundle) -> Fixture {
        let state = tempfile::tempdir().unwrap();
        let (node, address) = start().await;
        cluster.serve(&node);
        let reader = reader(&address, state.path(), &trust).await;
        let scene = Fixture { node, address, cluster, trust, state, reader };
        assert_eq!(scene.read().await.unwrap().into_single_value().unwrap(), b"{}");
        scene
    }

    async fn read(&self) -> Result<VerifiedGet, ClientError> {
        self.reader.verified_get(VAULT, &[key()], VerifiedOptions::default()).await
    }

    /// Makes the server apply `change` to every response about the vault from now on.
    fn lie(&self, change: impl Fn(&mut VerifiedRead) + Send + Sync + 'static) {
        self.lie_about(is_about_the_vault, change);
    }

    /// Forges the responses to the requests selected by `chosen`.
    fn lie_about(
        &self,
        chosen: impl Fn(&v1::VerifiedGetRequest) -> bool + Send + Sync + 'static,
        change: impl Fn(&mut VerifiedRead) + Send + Sync + 'static,
    ) {
        let cluster = self.cluster.clone();
        self.node.verified.reply(move |_, request| {
            let mut reply = cluster.reply(request);
            if chosen(request) {
                let mut read = VerifiedRead::decode(&reply.package).unwrap();
                change(&mut read);
                reply.package = read.encode();
            }
            Ok(reply)
        });
    }

    /// Makes the server replay `read` as every response about the vault from now on.
    fn repeat(&self, read: &VerifiedRead) {
        let read = read.clone();
        self.lie(move |reply| *reply = read.clone());
    }

    /// An honest server's response to a client that knows `known_size` blocks.
    fn honest(&self, known_size: Option<u64>) -> VerifiedRead {
        self.cluster.vault.lock().read(&[key()], known_size)
    }

    /// Asserts that a read fails with an error containing `words`, and that nothing is stored.
    async fn assert_rejected(&self, words: &str) -> VerificationError {
        self.assert_rejected_by(&self.reader, words).await
    }

    async fn assert_rejected_by(&self, reader: &Client, words: &str) -> VerificationError {
        let before = remembered(self.state.path());
        let read = reader.verified_get(VAULT, &[key()], VerifiedOptions::default()).await;
        let error = read.expect_err("a forged response must be rejected");
        assert!(error.is_verification_failure(), "{error}");
        assert!(error.to_string().contains(words), "`{error}` does not say `{words}`");
        assert_eq!(remembered(self.state.path()), before, "{words}");
        match error {
            ClientError::Verification(error) => *error,
            other => panic!("{other}"),
        }
    }

    /// Makes the server honest again, and asserts that its response is accepted.
    async fn assert_truth_is_trusted(&self, value: &[u8]) {
        self.cluster.serve(&self.node);
        assert_eq!(self.read().await.unwrap().into_single_value().unwrap(), value);
    }
}

/// Modifies the signature lines of a response's checkpoint.
fn sign_again(read: &mut VerifiedRead, change: impl Fn(&mut SignedNote)) {
    let mut note = SignedNote::parse(&read.block.note).unwrap();
    change(&mut note);
    read.block.note = note.encode();
}

#[tokio::test]
async fn read_rejects_stale_value_under_new_checkpoint() {
    let scene = Fixture::of_one().await;
    let stale = scene.honest(None);
    scene.cluster.vault.lock().commit(&set(b"new"));
    // The old block is in the new log, and its proof is valid; but it is not the last one.
    let (header, header_path) = scene.cluster.vault.lock().block(1);
    let items = stale.items.clone();
    scene.lie(move |read| {
        (read.block.header, read.block.header_path) = (header, header_path.clone());
        read.items.clone_from(&items);
    });
    scene.assert_rejected("block header has height 1, expected 2").await;
    // Combine the new block with the old key proof, and the new proof with the old value.
    let items = stale.items.clone();
    scene.lie(move |read| read.items.clone_from(&items));
    scene.assert_rejected("proof of key 0: computed root does not match the state root").await;
    let value = stale.items[0].value.clone();
    scene.lie(move |read| read.items[0].value.clone_from(&value));
    scene.assert_rejected("value of key 0 does not match its committed hash").await;
    scene.assert_truth_is_trusted(b"new").await;
}

#[tokio::test]
async fn read_rejects_checkpoint_rollback() {
    let scene = Fixture::of_one().await;
    let old = scene.honest(None);
    scene.cluster.vault.lock().commit(&set(b"new"));
    scene.read().await.unwrap();
    scene.repeat(&old);
    scene.assert_rejected("it has 2 blocks, but 3 are already known").await;
    // A second client with the same state directory also knows the newer checkpoint.
    let later = reader(&scene.address, scene.state.path(), &scene.trust).await;
    scene.assert_rejected_by(&later, "it has 2 blocks, but 3 are already known").await;
    scene.assert_truth_is_trusted(b"new").await;
}

#[tokio::test]
async fn read_rejects_checkpoint_below_min_height() {
    let scene = Fixture::of_one().await;
    let wanted = VerifiedOptions { min_height: 5, ..VerifiedOptions::default() };
    let error = scene.reader.verified_get(VAULT, &[key()], wanted).await.unwrap_err();
    assert!(error.to_string().contains("ends at height 1, below the minimum height 5"), "{error}");
    assert!(error.is_verification_failure());
    scene.assert_truth_is_trusted(b"{}").await;
}

#[tokio::test]
async fn read_rejects_proof_from_other_vault() {
    let scene = Fixture::of_one().await;
    // The other vault has the same content, and the same node signs for it.
    let mut neighbour = Log::new(VaultRef::new(7, 8));
    neighbour.commit(&set(b"{}"));
    let foreign = neighbour.read(&[key()], None);
    scene.repeat(&foreign);
    let log =
        "checkpoint belongs to log test.ledger/ns/7/vault/8/0, expected test.ledger/ns/7/vault/9/0";
    scene.assert_rejected(log).await;
    let block = foreign.block.clone();
    scene.lie(move |read| {
        (read.block.header, read.block.header_path) = (block.header, block.header_path.clone());
    });
    scene.assert_rejected("block header belongs to vault 7/8").await;
    let items = foreign.items.clone();
    scene.lie(move |read| read.items.clone_from(&items));
    scene.assert_rejected("proof of key 0: computed root does not match the state root").await;
    scene.assert_truth_is_trusted(b"{}").await;
}

#[tokio::test]
async fn read_rejects_other_cluster_or_log_epoch() {
    let scene = Fixture::of_one().await;
    let vault = |origin| {
        let mut log = Log::new(VAULT);
        log.vault.origin = origin;
        log.commit(&set(b"{}"));
        log.commit(&set(b"other"));
        log
    };
    let mine = Origin { domain: scene.trust.domain.clone(), vault: VAULT, log_epoch: 0 };
    // A different cluster domain is rejected, not stored as a new log, even though the same key signs.
    *scene.cluster.vault.lock() = vault(Origin { domain: "new.ledger".to_owned(), ..mine.clone() });
    let log =
        "checkpoint belongs to log new.ledger/ns/7/vault/9/0, expected test.ledger/ns/7/vault/9/0";
    scene.assert_rejected(log).await;
    // A log of another epoch, which may have lost blocks, is also rejected.
    *scene.cluster.vault.lock() = vault(Origin { log_epoch: 1, ..mine.clone() });
    scene.assert_rejected("log epoch is 1, not 0: history may have been lost").await;
    // Metadata from another cluster is also rejected by a client that has to fetch it.
    *scene.cluster.system.lock() = {
        let mut system = Log::new(VaultRef::SYSTEM);
        system.vault.origin.domain = "new.ledger".to_owned();
        system
    };
    let later = reader(&scene.address, scene.state.path(), &scene.trust).await;
    scene.assert_rejected_by(&later, "checkpoint belongs to log new.ledger/ns/0/vault/0/0").await;
}

fn evidence_of(error: VerificationError) -> std::path::PathBuf {
    match error {
        VerificationError::Fork { evidence, .. } => evidence.expect("there is a state directory"),
        other => panic!("not a fork: {other}"),
    }
}

#[tokio::test]
async fn fork_is_rejected_and_evidence_is_saved() {
    let scene = Fixture::of_one().await;
    scene.cluster.vault.lock().commit(&set(b"one"));
    scene.read().await.unwrap();
    let history = |values: &[&[u8]]| {
        let mut log = Log::new(VAULT);
        log.commit(&set(b"{}"));
        values.iter().for_each(|value| log.commit(&set(value)));
        log
    };
    // Forks of the same length, longer with a valid consistency proof of their own, and longer without one.
    let honest = std::mem::replace(&mut *scene.cluster.vault.lock(), history(&[]));
    for values in [&[&b"two"[..]][..], &[b"two", b"three", b"four"]] {
        *scene.cluster.vault.lock() = history(values);
        let error = scene.assert_rejected("FORK detected in the log of vault 7/9").await;
        let [first, second] = convicting(&evidence_of(error), &scene.trust);
        assert_eq!((first.size, second.size), (3, 2 + values.len() as u64));
        assert_eq!(first.origin, second.origin);
        assert_eq!(first.root, known(scene.state.path(), VAULT).root);
        assert_ne!(second.root, first.root);
    }
    scene.lie(|read| read.block.consistency = None);
    scene.assert_rejected("missing consistency proof from size 3").await;
    *scene.cluster.vault.lock() = honest;
    scene.cluster.vault.lock().commit(&set(b"honest"));
    scene.assert_truth_is_trusted(b"honest").await;
}

#[tokio::test]
async fn split_view_is_provable_from_both_clients_checkpoints() {
    // With a threshold of one, a single node can equivocate and show each client a different history. Neither client
    // detects the fork alone, but their stored checkpoints together prove it.
    let (left, right) = (Fixture::of_one().await, Fixture::of_one().await);
    left.cluster.vault.lock().commit(&set(b"left"));
    right.cluster.vault.lock().commit(&set(b"right"));
    left.assert_truth_is_trusted(b"left").await;
    right.assert_truth_is_trusted(b"right").await;
    let notes = [&left, &right].map(|scene| known(scene.state.path(), VAULT));
    assert_eq!((&notes[0].origin, notes[0].size), (&notes[1].origin, notes[1].size));
    assert_ne!(notes[0].root, notes[1].root);
    for note in notes {
        let parsed = SignedNote::parse(&note.note).unwrap();
        let voters = [left.trust.system_voters()];
        assert!(left.trust.count(&parsed, &voters, TimeRule::Any).is_ok());
    }
    // As soon as one client is shown the other's history, it detects the fork.
    let other = right.honest(Some(3));
    left.repeat(&other);
    left.assert_rejected("FORK detected in the log of vault 7/9").await;
}

#[tokio::test]
async fn read_rejects_forged_absence() {
    let scene = Fixture::of_one().await;
    let changes = ["a", "b", "other"].map(|name| (StateKey::entity(name), b"x".to_vec()));
    scene.cluster.vault.lock().commit(&changes);
    scene.read().await.unwrap();
    let leaf_of = |name: &str| {
        let key = [StateKey::entity(name)];
        scene.cluster.vault.lock().read(&key, None).items[0].proof.clone()
    };
    type Forge = Box<dyn Fn(&mut KeyProof) + Send + Sync>;
    let (other, near) = (leaf_of("other"), leaf_of("b"));
    let leaf = other.clone();
    let forgeries: Vec<(&str, Forge)> = vec![
        ("is present but has no value", Box::new(|_| ())),
        ("leaf key diverges from the requested key", Box::new(move |proof| *proof = other.clone())),
        ("leaf key diverges from the requested key", Box::new(move |proof| *proof = near.clone())),
        // Present another leaf on the key's path, and the key's own leaf as the proof of another key.
        (
            "leaf key diverges from the requested key",
            Box::new(move |proof| {
                (proof.leaf_key, proof.record) = (leaf.leaf_key.clone(), leaf.record);
            }),
        ),
        (
            "computed root does not match the state root",
            Box::new(|proof| {
                proof.leaf_key.push(b'x');
            }),
        ),
        ("computed root does not match the state root", Box::new(|proof| proof.path.clear())),
        ("leaf key has 0 bytes", Box::new(|proof| proof.leaf_key.clear())),
    ];
    for (words, forge) in forgeries {
        scene.lie(move |read| {
            read.items[0].value = None;
            forge(&mut read.items[0].proof);
        });
        scene.assert_rejected(words).await;
    }
    scene.lie(|read| read.items.clear());
    scene.assert_rejected("response has 0 keys, but 1 were requested").await;
    scene.assert_truth_is_trusted(b"{}").await;
}

#[tokio::test]
async fn read_rejects_forged_presence() {
    let scene = Fixture::of_one().await;
    scene.cluster.vault.lock().commit(&[(StateKey::entity("grant"), b"yes".to_vec())]);
    scene.read().await.unwrap();
    let granted = scene.cluster.vault.lock().read(&[StateKey::entity("grant")], None).items;
    let wanted = [StateKey::entity("not-granted")];
    let read = || scene.reader.verified_get(VAULT, &wanted, VerifiedOptions::default());
    let absent = read().await.unwrap();
    assert!(matches!(absent.values(), [VerifiedValue::Absent]));
    let rejected = |error: ClientError, words: &str| {
        assert!(error.is_verification_failure() && error.to_string().contains(words), "{error}");
    };
    scene.lie(|read| read.items[0].value = Some(b"yes".to_vec()));
    rejected(read().await.unwrap_err(), "key 0 is absent but has a value");
    let items = granted.clone();
    scene.lie(move |read| read.items.clone_from(&items));
    let error = read().await.unwrap_err();
    assert!(error.is_verification_failure(), "{error}");
    scene.lie(move |read| {
        read.items.clone_from(&granted);
        read.items[0].proof.leaf_key = StateKey::entity("not-granted").as_bytes().to_vec();
    });
    rejected(read().await.unwrap_err(), "computed root does not match the state root");
}

#[tokio::test]
async fn read_rejects_forged_vault_absence() {
    let scene = Fixture::of_one().await;
    let outsider = [StateKey::entity("shard/1234")];
    let absent = scene.cluster.system.lock().read(&outsider, None).items;
    // A client with an empty cache reads from `_system` whether the vault exists.
    let wanted = StateKey::entity("vault/7/9");
    let requests_for_vault = move |request: &v1::VerifiedGetRequest| {
        let keys = ledger_proto::convert::reads::verified_keys(&request.keys).unwrap();
        keys == [wanted.clone()]
    };
    scene.lie_about(requests_for_vault.clone(), move |read| read.items.clone_from(&absent));
    let later = reader(&scene.address, scene.state.path(), &scene.trust).await;
    scene.assert_rejected_by(&later, "proof of key 0").await;
    scene.lie_about(requests_for_vault, |read| read.items[0].value = None);
    scene.assert_rejected_by(&later, "key 0 is present but has no value").await;
}

#[tokio::test]
async fn threshold_is_not_met_by_one_byzantine_cosigner() {
    let scene = Fixture::of_three().await;
    let too_few = "checkpoint is not trusted: too few valid cosignatures: got 1, need 2";
    let checkpoint = scene.cluster.vault.lock().vault.checkpoint();
    let signers = |cosigned_by: &[(u8, u64)]| {
        scene.cluster.vault.lock().cosigned_by = cosigned_by.to_vec();
    };
    // Cases: one signer, one key twice, a former voter, and old checkpoints that only one node re-signs.
    let lines: [(&[(u8, u64)], &str); 5] = [
        (&[], "need 2"),
        (&[(1, 5)], "ignored: 1 from keys already counted"),
        (&[(4, 0)], "ignored: 1 from unknown keys"),
        (&[(2, 10_000), (3, 10_000)], "ignored: 2 too old"),
        (&[(2, 601)], "ignored: 1 too old"),
    ];
    for (cosigned_by, why) in lines {
        signers(cosigned_by);
        let error = scene.assert_rejected(too_few).await;
        assert!(error.to_string().ends_with(why), "`{error}` does not end with `{why}`");
    }
    signers(&[]);
    // Sign with an unknown key under a voter's name, and with the Byzantine node's key under another voter's name.
    for number in [9, 1] {
        let line = node_key_of(number).cosign(&checkpoint, "n2", now());
        scene.lie(move |read| sign_again(read, |note| note.signatures.push(line.clone())));
        scene.assert_rejected(too_few).await;
    }
    // Log signatures have no timestamp, so they never count.
    let lines = [2, 3].map(|number| node_key_of(number).sign_log(&checkpoint));
    scene.lie(move |read| sign_again(read, |note| note.signatures.extend(lines.clone())));
    scene.assert_rejected(too_few).await;
    // An invalid signature of a known key invalidates the note, however many valid ones there are.
    signers(&[(2, 0), (3, 0)]);
    scene.lie(|read| sign_again(read, |note| note.signatures[2].signature[20] ^= 1));
    scene.assert_rejected("invalid signature from known key test.ledger/node/n2").await;
    scene.assert_truth_is_trusted(b"{}").await;
}

#[tokio::test]
async fn metadata_signed_below_threshold_is_rejected() {
    // The Byzantine node claims to be the only voter of the vault's shard and forges a state.
    let scene = Fixture::of_three().await;
    let alone = Cluster::of(&[1]);
    alone.vault.lock().commit(&set(b"invented"));
    alone.serve(&scene.node);
    let later = reader(&scene.address, scene.state.path(), &scene.trust).await;
    let too_few = "checkpoint is not trusted: too few valid cosignatures: got 1, need 2";
    scene.assert_rejected_by(&later, too_few).await;
    // With a second Byzantine voter, the attack meets the threshold of two and succeeds.
    alone.system.lock().cosigned_by = vec![(3, 0)];
    let state = tempfile::tempdir().unwrap();
    let newcomer = reader(&scene.address, state.path(), &scene.trust).await;
    let believed = newcomer.verified_get(VAULT, &[key()], VerifiedOptions::default()).await;
    assert_eq!(believed.unwrap().into_single_value().unwrap(), b"invented");
}

#[tokio::test]
async fn new_client_rejects_old_cosignatures() {
    let scene = Fixture::of_three().await;
    scene.cluster.vault.lock().signed_by = 4;
    let state = tempfile::tempdir().unwrap();
    let newcomer = reader(&scene.address, state.path(), &scene.trust).await;
    for (age, counted) in [(10_000, 0), (700, 0)] {
        scene.cluster.vault.lock().cosigned_by = vec![(1, age), (2, age), (3, age)];
        let words = format!("too few valid cosignatures: got {counted}, need 2");
        scene.assert_rejected_by(&newcomer, &words).await;
    }
    scene.cluster.vault.lock().cosigned_by = vec![(1, 500), (2, 500)];
    let believed = newcomer.verified_get(VAULT, &[key()], VerifiedOptions::default()).await;
    assert_eq!(believed.unwrap().into_single_value().unwrap(), b"{}");
}

#[tokio::test]
async fn read_treats_expired_entity_in_idle_vault_as_absent() {
    // The last block is older than the expiry, so nothing in the vault shows that the entity has expired.
    let scene = Fixture::of_one().await;
    let grant = |expires_at| scene.cluster.vault.lock().commit_until(&set(b"yes"), expires_at);
    grant(now() - 10);
    let reply = scene.read().await.unwrap();
    let header_time = reply.proved.block.header.timestamp_ns / 1_000_000_000;
    let [VerifiedValue::Expired { record }] = reply.values() else {
        panic!("{:?}", reply.values())
    };
    assert!(header_time < record.expires_at);
    assert_eq!(reply.into_single_value(), None);
    grant(now() + 1000);
    assert_eq!(scene.read().await.unwrap().into_single_value().unwrap(), b"yes");
}
