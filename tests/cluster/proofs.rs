//! Proofs from real servers verify, and are rejected if any byte is changed.

use std::path::Path;

use ledger_client::{ClientConfig, ClientError, SavedProof, TrustSource, VerifiedOptions};
use ledger_demo::vaults::make_vault;
use ledger_proof::{TimeRule, VerifiedValue};
use ledger_tests::server_program;
use ledger_types::{Operation, StateKey};

use super::harness::*;

const RELATIONSHIP: (&str, &str, &str) = ("document:7", "viewer", "user:alice");

/// A verifying client that keeps its trust state in `state_dir`.
pub(crate) async fn client(addresses: Vec<String>, state_dir: &Path) -> Client {
    Client::connect(verifying(addresses, TrustSource::FirstUse, state_dir)).await.unwrap()
}

pub(crate) fn verifying(
    addresses: Vec<String>,
    trust: TrustSource,
    state_dir: &Path,
) -> ClientConfig {
    let mut config = ClientConfig::new(addresses);
    (config.trust, config.state_dir) = (trust, Some(state_dir.to_owned()));
    config.deadline = WAIT_MAX;
    config
}

pub(crate) fn set(key: &str, value: &[u8]) -> Operation {
    let (key, value) = (key.to_owned(), value.to_vec());
    Operation::SetEntity { key, value, expires_at: 0, condition: None }
}

pub(crate) fn grant(resource: &str, relation: &str, subject: &str) -> Operation {
    let (resource, relation) = (resource.to_owned(), relation.to_owned());
    Operation::CreateRelationship { resource, relation, subject: subject.to_owned() }
}

/// An existing entity and relationship, and two with other names that do not exist.
fn keys() -> [StateKey; 4] {
    let (resource, relation, subject) = RELATIONSHIP;
    [
        StateKey::entity("present"),
        StateKey::by_resource(resource, relation, subject),
        StateKey::entity("presen"),
        StateKey::by_resource(resource, relation, "user:mallory"),
    ]
}

fn assert_values(values: &[VerifiedValue], expected: &[u8], height: u64) {
    let [entity, relationship, no_entity, no_relationship] = values else { panic!("{values:?}") };
    let VerifiedValue::Present { record, value } = entity else { panic!("{entity:?}") };
    assert_eq!((&value[..], record.modified_height), (expected, height));
    assert!(matches!(relationship, VerifiedValue::Present { value, .. } if value.is_empty()));
    assert_eq!((no_entity, no_relationship), (&VerifiedValue::Absent, &VerifiedValue::Absent));
}

async fn write(client: &Client, vault: VaultRef, value: &[u8]) -> u64 {
    let (resource, relation, subject) = RELATIONSHIP;
    let grant = grant(resource, relation, subject);
    client.write(vault, vec![set("present", value), grant]).await.unwrap().height
}

/// Every single-byte change of a saved proof is rejected, unless the proof keeps its meaning.
fn assert_no_byte_can_change(proof: &SavedProof, bundle: &ledger_proof::TrustBundle) {
    let bytes = proof.encode();
    let check = |bytes: &[u8]| {
        let checked =
            SavedProof::decode(bytes).and_then(|proof| proof.verify(bundle, TimeRule::Any));
        checked.map(|checked| checked.into_values().expect("it is about keys"))
    };
    let honest = check(&bytes).unwrap();
    let mut rejected = 0;
    for place in 0..bytes.len() {
        let mut corrupt = bytes.clone();
        corrupt[place] ^= 0x10;
        match check(&corrupt) {
            Err(_) => rejected += 1,
            Ok(checked) => {
                assert_eq!(checked.vault, honest.vault, "byte {place}");
                assert_eq!(checked.proved.values, honest.proved.values, "byte {place}");
                // A key that is proved absent may be renamed to another absent key, and to no other.
                let replies = checked.keys.iter().zip(&honest.keys).zip(&checked.proved.values);
                for ((found, wanted), value) in replies {
                    let is_absent = *value == VerifiedValue::Absent && !keys()[..2].contains(found);
                    assert!(found == wanted || is_absent, "byte {place}: {found:?}");
                }
                let (found, wanted) = (&checked.proved.block, &honest.proved.block);
                assert_eq!(found.header, wanted.header, "byte {place}");
                assert_eq!(found.checkpoint.root, wanted.checkpoint.root, "byte {place}");
            }
        }
    }
    assert!(rejected * 10 > bytes.len() * 9, "{rejected} of {} changes rejected", bytes.len());
    for length in [0, 1, 16, bytes.len() / 2, bytes.len() - 1] {
        assert!(check(&bytes[..length]).is_err(), "{length} bytes");
    }
    let longer = [bytes, vec![0]].concat();
    assert!(check(&longer).is_err(), "a byte after the end");
}

#[tokio::test(flavor = "multi_thread")]
async fn proofs_verify_through_every_node_and_across_restarts() {
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults("proofs", 1).await[0];
    let fresh = VerifiedOptions::linearizable();
    let state_dir = cluster.directory("remembers");
    let everyone = client(cluster.addresses(), &state_dir).await;
    let mut last = 0;
    for (number, server) in cluster.servers.iter().enumerate() {
        let value = format!("value {number}").into_bytes();
        last = write(&everyone, vault, &value).await;
        let newcomer_dir = cluster.directory(&format!("newcomer-{number}"));
        let newcomer = client(vec![server.address()], &newcomer_dir).await;
        for reader in [&everyone, &newcomer] {
            let reply = reader.verified_get(vault, &keys(), fresh).await.unwrap();
            assert_values(reply.values(), &value, last);
            assert!(reply.proved.block.header.height >= last);
        }
        let own = VerifiedOptions { min_height: last, ..VerifiedOptions::default() };
        let reply = newcomer.verified_get(vault, &keys(), own).await.unwrap();
        assert_values(reply.values(), &value, last);
    }
    let reply = everyone.verified_get(vault, &keys(), fresh).await.unwrap();
    let bundle = everyone.trust_bundle().await.unwrap();
    assert_no_byte_can_change(&reply.saved_proof(), &bundle);

    // The `_system` vault is proved the same way.
    let entity = StateKey::entity(&format!("vault/{}/{}", vault.namespace, vault.vault));
    let reply = everyone.verified_get(VaultRef::SYSTEM, &[entity], fresh).await.unwrap();
    assert!(matches!(reply.values(), [VerifiedValue::Present { .. }]));

    cluster.kill_all();
    cluster.resume_all().await;
    // A checkpoint remembered from before the crash must be extended by later ones.
    let remembering = client(cluster.addresses(), &state_dir).await;
    let reply = remembering.verified_get(vault, &keys(), fresh).await.unwrap();
    assert_values(reply.values(), b"value 2", last);
    write(&remembering, vault, b"after").await;
    let reply = remembering.verified_get(vault, &keys()[..1], fresh).await.unwrap();
    assert!(matches!(reply.values(), [VerifiedValue::Present { value, .. }] if value == b"after"));
}

/// A client that trusts one cluster rejects all others.
#[tokio::test(flavor = "multi_thread")]
async fn proofs_from_another_cluster_are_rejected() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("trusted", 1).await[0];
    let state_dir = cluster.directory("client");
    let trusting = client(cluster.addresses(), &state_dir).await;
    write(&trusting, vault, b"1").await;
    let any = VerifiedOptions::default();
    trusting.verified_get(vault, &keys(), any).await.unwrap();

    let root = cluster.directory("impostor");
    let spec = ledger_demo::process::plan(server_program(), &root, 1);
    let impostor = ledger_demo::process::start_all(spec.unwrap()).await.unwrap();
    let fooled = client(vec![impostor[0].address()], &cluster.directory("naive")).await;
    let namespace = fooled.ensure_namespace("trusted").await.unwrap();
    let (same_vault, _) = make_vault(&fooled, namespace).await.unwrap();
    assert_eq!(same_vault, vault, "the impostor has a vault of the same name");
    write(&fooled, vault, b"2").await;
    fooled.verified_get(vault, &keys(), any).await.unwrap();
    let wary = client(vec![impostor[0].address()], &state_dir).await;
    let error = wary.verified_get(vault, &keys(), any).await.unwrap_err();
    assert!(error.is_verification_failure(), "{error}");

    let mut config = ClientConfig::new(cluster.addresses());
    config.trust = TrustSource::Pinned;
    let trustless = Client::connect(config).await.unwrap();
    let error = trustless.verified_get(vault, &keys(), any).await.unwrap_err();
    assert!(matches!(error, ClientError::NoTrust), "{error}");
}
