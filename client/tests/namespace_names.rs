//! Namespace lookups against a Byzantine node: only the current, verified mapping is accepted.

use std::sync::Arc;

use crate::support::chain::{Cluster, bundle, verifying};
use crate::support::{Node, VAULT, start};
use ledger_client::{Client, ClientError};
use ledger_proof::VerifiedRead;
use ledger_proof::system_entity::{NamespaceNameEntity, SystemEntity as _, namespace_name_key};
use ledger_proto::v1;
use ledger_types::{NamespaceId, StateKey};
use tempfile::TempDir;

const ACME: NamespaceId = VAULT.namespace;
const RIVAL: NamespaceId = NamespaceId(8);

struct Fixture {
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    client: Client,
    _state: TempDir,
}

impl Fixture {
    async fn new() -> Fixture {
        let state = tempfile::tempdir().unwrap();
        let (node, address) = start().await;
        let cluster = Cluster::new();
        cluster.name_namespace(ACME, "acme");
        cluster.name_namespace(RIVAL, "rival");
        cluster.serve(&node);
        let client = Client::connect(verifying(&address, state.path(), &bundle())).await.unwrap();
        Fixture { node, cluster, client, _state: state }
    }

    /// Returns a valid proof of the current mapping of a namespace name.
    fn proof_of(&self, name: &str) -> VerifiedRead {
        self.cluster.system.lock().read(&[StateKey::entity(&namespace_name_key(name))], None)
    }

    /// The error from resolving `acme` if the node responds with this proof.
    async fn rejection_of(&self, proof: &VerifiedRead) -> String {
        let package = proof.encode();
        self.node
            .verified
            .reply(move |_, _| Ok(v1::VerifiedGetResponse { package: package.clone(), height: 0 }));
        let error = self.client.verified_namespace_id("acme").await.unwrap_err();
        assert!(error.is_verification_failure(), "{error}");
        error.to_string()
    }
}

#[tokio::test]
async fn name_lookup_proves_presence_and_absence() {
    let Fixture { node, client, _state, .. } = Fixture::new().await;
    assert_eq!(client.verified_namespace_id("acme").await.unwrap(), ACME);
    assert_eq!(client.verified_namespace_name(RIVAL).await.unwrap().unwrap(), "rival");
    assert_eq!(client.verified_namespace_name(NamespaceId(99)).await.unwrap(), None);
    let error = client.verified_namespace_id("nobody").await.unwrap_err();
    assert!(matches!(&error, ClientError::NamespaceAbsent(name) if name == "nobody"), "{error}");
    let linearizable = i32::from(v1::ReadConsistency::Linearizable);
    assert!(node.verified.seen.lock().iter().all(|request| request.consistency == linearizable));
    for invalid in ["", "a\0b", &"x".repeat(5_000)] {
        let error = client.verified_namespace_id(invalid).await.unwrap_err();
        assert!(matches!(&error, ClientError::Config(why) if why.contains("name")), "{error}");
    }
}

#[tokio::test]
async fn name_lookup_rejects_forged_mappings() {
    let scene = Fixture::new().await;
    let output = scene.rejection_of(&scene.proof_of("rival")).await;
    assert!(output.contains("proof of key 0"), "{output}");
    let mut forged = scene.proof_of("acme");
    forged.items[0].value = Some(NamespaceNameEntity { id: RIVAL }.encode());
    assert!(scene.rejection_of(&forged).await.contains("does not match its committed hash"));
    forged.items[0].value = None;
    assert!(scene.rejection_of(&forged).await.contains("is present but has no value"));
}

#[tokio::test]
async fn name_lookup_rejects_replay_after_name_reuse() {
    let scene = Fixture::new().await;
    let old = scene.proof_of("acme");
    assert_eq!(scene.client.verified_namespace_id("acme").await.unwrap(), ACME);
    scene.cluster.name_namespace(RIVAL, "acme");
    assert_eq!(scene.client.verified_namespace_id("acme").await.unwrap(), RIVAL);
    assert!(scene.rejection_of(&old).await.contains("it has 4 blocks, but 5 are already known"));

    // Against a client without a stored checkpoint: replay the old block under the current checkpoint.
    let scene = Fixture::new().await;
    let height = scene.proof_of("acme").block.header.height;
    scene.cluster.name_namespace(RIVAL, "acme");
    let key = [StateKey::entity(&namespace_name_key("acme"))];
    let past = scene.cluster.system.lock().read_at(&key, Some(height), None);
    assert!(scene.rejection_of(&past).await.contains("block header has height 3, expected 4"));
}
