//! Verified reads: honest responses are accepted and their checkpoints stored; all others are rejected.

use std::path::Path;

use crate::support::chain::{
    Cluster, Log, bundle, bundle_of, known, node_key_of, show_bundles, verifying,
};
use crate::support::{VAULT, config, start};
use ledger_client::{
    Client, ClientConfig, ClientError, PINNED_BUNDLE_FILE, TrustSource, VerificationError,
    VerifiedOptions, read_bundle, write_bundle,
};
use ledger_proof::system_entity::bundle_key;
use ledger_proof::trust::BundleVoter;
use ledger_proof::{Threshold, TrustBundle, VerifiedRead, VerifiedValue, VerifyError};
use ledger_proto::v1;
use ledger_types::{NodeId, StateKey, VaultRef};

fn keys() -> Vec<StateKey> {
    vec![StateKey::entity("config"), StateKey::by_resource("doc:1", "viewer", "user:a")]
}

async fn client(address: &str, state: &Path) -> Client {
    Client::connect(verifying(address, state, &bundle())).await.unwrap()
}

fn rejected(error: ClientError) -> VerificationError {
    match error {
        ClientError::Verification(error) => *error,
        other => panic!("not a refusal: {other}"),
    }
}

#[tokio::test]
async fn verified_get_accepts_honest_response_and_stores_checkpoint() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    let cluster = Cluster::new();
    cluster.serve(&node);
    let reader = client(&address, state.path()).await;
    let reply = reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await.unwrap();
    let [VerifiedValue::Present { value, .. }, VerifiedValue::Absent] = reply.values() else {
        panic!("{:?}", reply.values())
    };
    assert_eq!(value, b"{}");
    assert_eq!(known(state.path(), VAULT).size, 2);
    assert_eq!(known(state.path(), VaultRef::SYSTEM).size, 2);
    cluster.vault.lock().commit(&[(StateKey::entity("config"), b"new".to_vec())]);
    // A second client loads the checkpoint that the first one stored.
    let reader = client(&address, state.path()).await;
    let reply = reader.verified_get(VAULT, &keys()[..1], VerifiedOptions::default()).await;
    assert_eq!(reply.unwrap().into_single_value().unwrap(), b"new");
    assert_eq!(known(state.path(), VAULT).size, 3);
    let seen = node.verified.seen.lock();
    let last = seen.last().unwrap();
    assert_eq!((last.known_size, last.min_height), (Some(2), Some(1)));
}

#[tokio::test]
async fn voters_are_cached() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    Cluster::new().serve(&node);
    let reader = client(&address, state.path()).await;
    for _ in 0..5 {
        reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await.unwrap();
    }
    // Three metadata reads (vault, shard and voter entities), then five data reads.
    assert_eq!(node.verified.count(), 8);
}

#[tokio::test]
async fn verified_get_rejects_tampered_response() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    let cluster = Cluster::new();
    cluster.serve(&node);
    let reader = client(&address, state.path()).await;
    reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await.unwrap();
    cluster.vault.lock().commit(&[(StateKey::entity("config"), b"honest".to_vec())]);
    let honest = cluster.clone();
    node.verified.reply(move |_, request| {
        let mut reply = honest.reply(request);
        let mut read = VerifiedRead::decode(&reply.package).unwrap();
        if let Some(value) = &mut read.items[0].value {
            value[0] ^= 1;
        }
        reply.package = read.encode();
        Ok(reply)
    });
    let error = reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await.unwrap_err();
    let error = rejected(error);
    let expected = VerifyError::ValueMismatch { index: 0 };
    assert!(matches!(error, VerificationError::Rejected(error) if error == expected));
    assert_eq!(known(state.path(), VAULT).size, 2);
    // Trailing bytes, the response to another request, and an empty response.
    let honest = cluster.clone();
    node.verified.reply(move |number, request| {
        let mut reply = honest.reply(request);
        match number % 3 {
            0 => reply.package.push(0),
            1 => {
                let other = v1::VerifiedGetRequest { keys: Vec::new(), ..request.clone() };
                let keys = [StateKey::entity("x"), StateKey::entity("y")];
                let wire = ledger_proto::convert::reads::wire_verified_key;
                let keys = keys.iter().filter_map(wire).collect();
                reply = honest.reply(&v1::VerifiedGetRequest { keys, ..other });
            }
            _ => reply.package.clear(),
        }
        Ok(reply)
    });
    for _ in 0..3 {
        let reply = reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await;
        assert!(matches!(rejected(reply.unwrap_err()), VerificationError::Rejected(_)));
    }
    assert_eq!(known(state.path(), VAULT).size, 2);
}

#[tokio::test]
async fn missing_vault_is_proved_absent() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    Cluster::new().serve(&node);
    let reader = client(&address, state.path()).await;
    let absent = VaultRef::new(7, 10);
    let error = reader.verified_get(absent, &keys(), VerifiedOptions::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::VaultAbsent(vault) if vault == absent), "{error}");
}

#[tokio::test]
async fn trust_on_first_use_pins_bundle_and_rejects_others() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    Cluster::new().serve(&node);
    let mut settings = config(&[&address]);
    let reader = Client::connect(settings.clone()).await.unwrap();
    let error = reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::NoTrust), "{error}");
    settings.trust = TrustSource::FirstUse;
    assert!(matches!(
        Client::connect(settings.clone()).await,
        Err(ClientError::StateDirRequired(_))
    ));
    settings.state_dir = Some(state.path().to_owned());
    let reader = Client::connect(settings.clone()).await.unwrap();
    reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await.unwrap();
    reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await.unwrap();
    // One request for the bundles, and one to learn that there are no more.
    assert_eq!(node.bundles.count(), 2);
    // The pinned bundle also works for a client without trust on first use.
    settings.trust = TrustSource::Pinned;
    let reader = Client::connect(settings.clone()).await.unwrap();
    reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await.unwrap();
    settings.trust = TrustSource::FirstUse;
    for (sequence, superseded) in [(1, false), (2, true)] {
        let mut other = bundle();
        other.sequence = sequence;
        other.voters[0].public_key = [9; 32];
        show_bundles(&node, 0, vec![other.encode()]);
        let reader = Client::connect(settings.clone()).await.unwrap();
        let reply = reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await;
        match rejected(reply.unwrap_err()) {
            VerificationError::TrustSuperseded { pinned: 1, offered: 2 } => assert!(superseded),
            VerificationError::TrustChanged { pinned: 1, offered: 1 } => assert!(!superseded),
            other => panic!("{other}"),
        }
    }
}

#[tokio::test]
async fn checkpoints_are_persisted_unless_disabled() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    let cluster = Cluster::new();
    cluster.serve(&node);
    let (file, remembering) = (state.path().join("cluster.trust"), state.path().join("made/here"));
    write_bundle(&file, &bundle()).unwrap();
    let mut settings = ClientConfig::verifying(vec![address], &file, &remembering);
    let read = async |settings: &ClientConfig| {
        let reader = Client::connect(settings.clone()).await?;
        let reply = reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await?;
        Ok::<u64, ClientError>(reply.proved.block.checkpoint.size)
    };
    cluster.vault.lock().commit(&[(StateKey::entity("config"), b"next".to_vec())]);
    assert_eq!(read(&settings).await.unwrap(), 3);
    assert_eq!(known(&remembering, VAULT).size, 3);
    // A later client with this state directory detects the rollback.
    *cluster.vault.lock() = Log::new(VAULT);
    let error = read(&settings).await.unwrap_err();
    assert!(error.is_verification_failure(), "{error}");
    settings.state_dir = None;
    let error = read(&settings).await.unwrap_err();
    assert!(matches!(&error, ClientError::StateDirRequired(_)), "{error}");
    assert!(error.to_string().contains("forgets_checkpoints"), "{error}");
    settings.forgets_checkpoints = true;
    assert_eq!(
        read(&settings).await.unwrap(),
        1,
        "without stored checkpoints the rollback is not detected"
    );
}

#[tokio::test]
async fn pinned_bundle_is_replaced_by_linked_successor() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    let cluster = Cluster::new();
    cluster.serve(&node);
    let mut settings = config(&[&address]);
    settings.trust = TrustSource::FirstUse;
    settings.state_dir = Some(state.path().to_owned());
    let first = bundle();
    let reader = Client::connect(settings.clone()).await.unwrap();
    show_bundles(&node, 0, vec![first.encode()]);
    assert_eq!(*reader.trust_bundle().await.unwrap(), first);
    let mut second = first.clone();
    second.sequence = 2;
    second.max_age_seconds += 1;
    let key = StateKey::entity(&bundle_key(2));
    cluster.system.lock().commit(&[(key.clone(), second.encode())]);
    let link = cluster.system.lock().read(&[key], None);
    show_bundles(&node, 0, vec![first.encode(), link.encode()]);
    let reader = Client::connect(settings).await.unwrap();
    assert_eq!(*reader.trust_bundle().await.unwrap(), second);
    let pinned = read_bundle(&state.path().join(PINNED_BUNDLE_FILE)).unwrap();
    assert_eq!(pinned, Some(second));
}

#[tokio::test]
async fn pinned_bundle_rotates_when_system_voters_change() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    let cluster = Cluster::new();
    cluster.serve(&node);
    let pinned = state.path().join(PINNED_BUNDLE_FILE);
    write_bundle(&pinned, &bundle()).unwrap();
    let mut settings = config(&[&address]);
    settings.state_dir = Some(state.path().to_owned());
    let reader = Client::connect(settings).await.unwrap();
    let key = [StateKey::entity(&bundle_key(2))];
    let read = || reader.verified_get(VaultRef::SYSTEM, &key, VerifiedOptions::default());
    let links = |links| show_bundles(&node, 1, links);
    links(Vec::new());
    read().await.unwrap();
    let (name, public_key) = ("n2".to_owned(), node_key_of(2).public_key());
    let voters = vec![BundleVoter { node: NodeId(2), name, public_key }];
    let second = TrustBundle { sequence: 2, voters, ..bundle() };
    cluster.system.lock().commit(&[(key[0].clone(), second.encode())]);
    let link = cluster.system.lock().read(&key, None).encode();
    cluster.system.lock().signed_by = 2;

    // A bundle that is not proved under the pinned one changes nothing, and neither does a missing one.
    let forged = cluster.system.lock().read(&key, None).encode();
    for shown in [vec![], vec![forged], vec![second.encode()]] {
        links(shown);
        assert!(read().await.unwrap_err().is_verification_failure());
        assert_eq!(read_bundle(&pinned).unwrap(), Some(bundle()));
    }
    links(vec![link]);
    let reply = read().await.unwrap();
    assert!(matches!(reply.values(), [VerifiedValue::Present { .. }]), "{:?}", reply.values());
    assert_eq!(*reader.trust_bundle().await.unwrap(), second);
    assert_eq!(read_bundle(&pinned).unwrap(), Some(second));
}

/// Bundles after `first` with weaker rules: fewer signatures, or a lower floor.
fn weakened_bundles(first: &TrustBundle) -> [TrustBundle; 2] {
    let second = TrustBundle { sequence: first.sequence + 1, ..first.clone() };
    [
        TrustBundle { threshold: Threshold::Fixed(1), floor: 1, ..second.clone() },
        TrustBundle { floor: first.floor - 1, ..second },
    ]
}

#[tokio::test]
async fn linked_bundle_with_lower_threshold_is_rejected() {
    let first = TrustBundle { floor: 2, ..bundle_of(&[1, 2, 3], Threshold::Majority) };
    for second in weakened_bundles(&first) {
        let state = tempfile::tempdir().unwrap();
        let (node, address) = start().await;
        let cluster = Cluster::of(&[1, 2, 3]);
        cluster.system.lock().cosigned_by = vec![(2, 0)];
        cluster.vault.lock().cosigned_by = vec![(2, 0)];
        cluster.serve(&node);
        let pinned = state.path().join(PINNED_BUNDLE_FILE);
        write_bundle(&pinned, &first).unwrap();
        let key = StateKey::entity(&bundle_key(2));
        cluster.system.lock().commit(&[(key.clone(), second.encode())]);
        // A majority of the first bundle's voters signs the link to the next bundle.
        let link = cluster.system.lock().read(&[key], None).encode();
        let first_bytes = first.encode();
        node.bundles.reply(move |_, request| {
            let bundles = match request.from_sequence {
                0 => vec![first_bytes.clone(), link.clone()],
                1 => vec![link.clone()],
                _ => Vec::new(),
            };
            Ok(v1::GetTrustBundleResponse { bundles, voter_sets: Vec::new() })
        });
        // From now on only one node signs, which the second bundle would allow.
        cluster.system.lock().cosigned_by.clear();
        cluster.vault.lock().cosigned_by.clear();
        for trust in [TrustSource::Pinned, TrustSource::File(pinned.clone()), TrustSource::FirstUse]
        {
            let mut settings = config(&[&address]);
            settings.trust = trust.clone();
            settings.state_dir = Some(state.path().to_owned());
            let reader = Client::connect(settings).await.unwrap();
            let reply = reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await;
            let expected = VerifyError::LoweredRule { sequence: 2 };
            match rejected(reply.unwrap_err()) {
                VerificationError::Rejected(error) => assert_eq!(error, expected, "{trust:?}"),
                other => panic!("{trust:?}: {other}"),
            }
            assert_eq!(read_bundle(&pinned).unwrap().as_ref(), Some(&first));
        }
    }
}

#[tokio::test]
async fn concurrent_readers_store_newest_checkpoint() {
    let state = tempfile::tempdir().unwrap();
    let (node, address) = start().await;
    let cluster = Cluster::new();
    let serving = cluster.clone();
    cluster.serve(&node);
    node.verified.reply(move |_, request| {
        if request.namespace_id != Some(v1::NamespaceId { id: 0 }) {
            serving.vault.lock().commit(&[(StateKey::entity("config"), b"next".to_vec())]);
        }
        Ok(serving.reply(request))
    });
    let reader = client(&address, state.path()).await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..12 {
        let reader = reader.clone();
        tasks.spawn(async move {
            let reply = reader.verified_get(VAULT, &keys(), VerifiedOptions::default()).await;
            reply.unwrap().proved.block.checkpoint.size
        });
    }
    let mut largest = 0;
    while let Some(size) = tasks.join_next().await {
        largest = largest.max(size.unwrap());
    }
    assert_eq!(known(state.path(), VAULT).size, largest);
}

#[tokio::test]
async fn contradictory_heights_are_rejected_before_any_request() {
    let (node, address) = start().await;
    let state = tempfile::tempdir().unwrap();
    let client = client(&address, state.path()).await;
    let options = VerifiedOptions { min_height: 5, ..VerifiedOptions::at_height(4) };
    let error = client.verified_get(VAULT, &keys(), options).await.unwrap_err();
    assert!(error.to_string().contains("at_height is below min_height"), "{error}");
    assert_eq!(node.verified.count(), 0);
}
