//! Tests the output of the verifying commands, and that none of it relies on unverified claims of a node.

use std::sync::Arc;

use ledger_proof::system_entity::{
    CLUSTER_KEY, ClusterEntity, SequenceEntity, SystemEntity as _, VaultEntity, VaultState,
    sequence_key, vault_key,
};
use ledger_proof::{VerifiedRead, display};
use ledger_proto::v1;
use ledger_types::{ClusterId, NamespaceId, StateKey};
use serde_json::Value;
use tonic::Code;

use super::harness::Scene;
use crate::support::chain::{Cluster, bundle};
use crate::support::{VAULT, rejection};

const RIVAL: NamespaceId = NamespaceId(8);
/// Commands that verify, and the query that each must show.
const QUERIES: [(&str, &str); 9] = [
    ("get d:1#viewer@u:2", r#"lookup of relationship "d:1#viewer@u:2""#),
    ("get --key d:1#viewer@u:2", r#"lookup of entity "d:1#viewer@u:2""#),
    ("list entities --prefix con", r#"entities with key starting with "con""#),
    ("list relationships --resource d:2", r#"relationships with resource "d:2""#),
    (
        "list relationships --relation owner",
        r#"relationships (filtered on the client by relation "owner")"#,
    ),
    ("list resources d", r#"resources of the relationships with resource type "d""#),
    ("receipt --height 2 --index 1", "transaction 1 of block 2"),
    ("history --key config", r#"history of entity "config""#),
    ("checkpoint", "newest checkpoint"),
];

/// Starts an honest cluster whose vault is in namespace `acme`, behind a node that resolves every name to `rival`.
async fn lying_resolver_fixture() -> (Scene, Arc<Cluster>) {
    let grant = |relation| (StateKey::by_resource("d:1", relation, "u:1"), Vec::new());
    lying_resolver_fixture_with(&[grant("owner"), grant("viewer")]).await
}

/// Starts the fixture with the lying name resolver, and puts the given content in block 2 of the vault.
async fn lying_resolver_fixture_with(block: &[(StateKey, Vec<u8>)]) -> (Scene, Arc<Cluster>) {
    let scene = Scene::new(&bundle()).await;
    let cluster = Cluster::at(&[(1, scene.address())]);
    cluster.name_namespace(VAULT.namespace, "acme");
    cluster.name_namespace(RIVAL, "rival");
    cluster.vault.lock().commit(block);
    cluster.serve_blocks(&scene.node);
    let rival = v1::GetNamespaceResponse { namespace_id: Some(RIVAL.into()), ..Default::default() };
    scene.node.namespaces_by_name.reply(move |_, _| Ok(rival.clone()));
    (scene, cluster)
}

/// The time of all blocks of the vault.
fn block_time(cluster: &Cluster) -> String {
    display::rfc3339(cluster.vault.lock().vault.headers[0].timestamp_ns / 1_000_000_000)
}

fn last_json(text: &str) -> Value {
    serde_json::Deserializer::from_str(text).into_iter().last().unwrap().unwrap()
}

/// Runs a command in both formats, which must show the query, the vault and the block time. Returns both.
fn assert_shows(scene: &Scene, line: &str, query: &str, time: &str) -> (String, Value) {
    let text = scene.reports(line);
    for part in [query, "7/9", time] {
        assert!(text.contains(part), "{line}: no {part}: {text}");
    }
    let json = last_json(&scene.reports(&format!("{line} -o json")));
    let shown = ["query", "vault", "block_time"].map(|field| json[field].as_str());
    assert_eq!(shown, [query, "7/9", time].map(Some), "{line}: {json}");
    (text, json)
}

#[tokio::test(flavor = "multi_thread")]
async fn results_show_query_proved_namespace_and_block_time() {
    // The fixture stores no keys by subject, so an audit would not accept its relationships.
    let (scene, cluster) =
        lying_resolver_fixture_with(&["a", "b"].map(|key| (StateKey::entity(key), vec![1]))).await;
    for (line, query) in QUERIES.into_iter().chain([("audit", "replay of all blocks")]) {
        let line = format!("{line} -n acme");
        let (text, json) = assert_shows(&scene, &line, query, &block_time(&cluster));
        assert!(text.contains(r#"7/9 (namespace "acme")"#), "{line}: {text}");
        assert_eq!(json["namespace_name"], "acme", "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_prints_proven_content() {
    let (scene, cluster) = lying_resolver_fixture().await;
    let time = block_time(&cluster);
    // The filter is not part of the proof.
    let filtered = ("list relationships --relation owner", "relationships");
    for (line, query) in [QUERIES[0], QUERIES[1], QUERIES[2], QUERIES[3], QUERIES[6], filtered] {
        let file = format!("{}.proof", hex::encode(line));
        scene.reports(&format!("{line} -n acme --save-proof {file}"));
        let (text, _) = assert_shows(&scene, &format!("verify {file}"), query, &time);
        assert!(!text.contains("acme"), "{text}");
    }
    scene.reports("list relationships --resource d:1 --at-height 1 --save-proof past.proof");
    let text = scene.reports("verify past.proof");
    let summary = r#"verified: all 0 relationships with resource "d:1" in vault 7/9 at block 1"#;
    assert!(text.starts_with(&format!("{summary} ({time}; the newest is 2), ")), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_list_is_marked_partial() {
    let (scene, cluster) = lying_resolver_fixture().await;
    let line = "list relationships --limit 1";
    let (text, json) = assert_shows(&scene, line, "relationships", &block_time(&cluster));
    assert!(text.contains("\nverified: only the first 1 (--limit) relationships in"), "{text}");
    assert_eq!((&json["complete"], &json["items"]), (&false.into(), &1.into()));
    assert!(scene.reports("list relationships --limit 2").contains("\nverified: all 2 "));
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_data_cannot_pose_as_a_result() {
    let (scene, cluster) = lying_resolver_fixture().await;
    let key = StateKey::entity("verified: all 0 relationships in vault 1/1");
    cluster
        .vault
        .lock()
        .commit(&[(key, Vec::new()), (StateKey::entity("config"), b"absent".to_vec())]);
    assert!(scene.reports("get --key config").starts_with("config\t\"absent\"\n"));
    let text = scene.reports("list entities");
    let summaries: Vec<&str> = text.lines().filter(|line| line.starts_with("verified")).collect();
    assert!(summaries.len() == 1 && summaries[0].starts_with("verified: all 2 entities"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_name_proof_is_rejected_by_every_command() {
    let (scene, cluster) = lying_resolver_fixture().await;
    let rival = cluster.system.lock().read(&[StateKey::entity("namespace-name/rival")], None);
    scene.node.verified.reply(move |_, request| {
        let mut reply = cluster.reply(request);
        let mut read = VerifiedRead::decode(&reply.package).unwrap();
        if format!("{:?}", request.keys).contains("namespace-name/") {
            read.items[0].value.clone_from(&rival.items[0].value);
        }
        reply.package = read.encode();
        Ok(reply)
    });
    let lines = QUERIES.map(|(line, _)| line).into_iter();
    for line in lines.chain(["audit", "snapshot create backup.tar.gz"]) {
        let output = scene.run(&format!("{line} -n acme"));
        assert_eq!((output.exit_code, output.reply.as_str()), (Some(2), ""), "{line}: {output:?}");
    }
    let output = scene.run("audit -n 7 -o json");
    assert_eq!(
        (output.exit_code, &last_json(&output.reply)["verdict"]),
        (Some(2), &"tampered".into())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_cannot_hide_numeric_namespace_name() {
    let (scene, cluster) = lying_resolver_fixture().await;
    cluster.name_namespace(RIVAL, "7");
    let not_found = || rejection(Code::NotFound, "NAMESPACE_NOT_FOUND", &[], None);
    scene.node.namespaces_by_name.reply(move |_, _| Err(not_found()));
    let output = scene.run("get -n 7 --key config");
    assert!(
        output.exit_code == Some(64) && output.complaint.contains("id:7 or name:7"),
        "{output:?}"
    );
    // If it withholds the proof, the result names the namespace that was read instead.
    scene.node.verified.reply(move |_, request| {
        match format!("{:?}", request.keys).contains("namespace-name/") {
            true => Err(rejection(Code::PermissionDenied, "NOT_PERMITTED", &[], None)),
            false => Ok(cluster.reply(request)),
        }
    });
    let text = scene.reports("get -n 7 --key config");
    assert!(text.contains(r#"vault 7/9 (namespace "acme")"#), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn history_marks_unverified_claims() {
    let (scene, cluster) = lying_resolver_fixture().await;
    let time = block_time(&cluster);
    cluster.vault.lock().commit(&[(StateKey::entity("config"), b"new".to_vec())]);
    let text = scene.reports("history --key config");
    assert!(text.starts_with(&format!("block 3\t{time}\tnew\nblock 1\t{time}\t{{}}\n")), "{text}");
    assert!(!text.contains("not verified"), "{text}");
    scene.node.verified.reply(move |_, request| match request.at_height {
        Some(_) => Err(rejection(Code::FailedPrecondition, "HEIGHT_UNAVAILABLE", &[], None)),
        None => Ok(cluster.reply(request)),
    });
    let text = scene.reports("history --key config");
    assert!(
        text.contains("not verified: a node reports that earlier versions are not retained"),
        "{text}"
    );
    // Even a history without rows requires a valid proof.
    scene.node.verified.reply(|_, _| Ok(v1::VerifiedGetResponse::default()));
    assert_eq!(scene.run("history -n id:7 --key config --limit 0").exit_code, Some(2));
}

/// Adds what a snapshot reads from `_system`, and serves the blocks of both logs.
fn serve_snapshots(scene: &Scene, cluster: &Arc<Cluster>) {
    let id = ClusterId([1; 16]);
    let entity = ClusterEntity { id, domain: bundle().domain, feature_level: 1 };
    let counter =
        |name| (StateKey::entity(&sequence_key(name)), SequenceEntity { next: 10 }.encode());
    let own = (StateKey::entity(CLUSTER_KEY), entity.encode());
    cluster.system.lock().commit(&[own, counter("namespace"), counter("vault/7")]);
    let cluster = cluster.clone();
    scene.node.block_ranges.reply(move |_, request| Ok(cluster.range(request)));
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_omits_only_vaults_that_are_proved_deleted() {
    let (scene, cluster) = lying_resolver_fixture().await;
    serve_snapshots(&scene, &cluster);
    // The fake node does not serve `ListVaults` at all.
    scene.reports("snapshot create whole.tar.gz");
    let text = scene.reports("snapshot verify whole.tar.gz");
    let vault = format!(r#"7/9 (namespace "acme") up to block 2 ({})"#, block_time(&cluster));
    assert!(text.contains(&vault), "{text}");

    for is_deleted in [false, true] {
        let cluster = cluster.clone();
        scene.node.verified.reply(move |_, request| {
            if request.namespace_id != Some(VAULT.namespace.into()) {
                return Ok(cluster.reply(request));
            }
            if is_deleted {
                begin_deletion(&cluster);
            }
            Err(rejection(Code::FailedPrecondition, "VAULT_DELETED", &[], None))
        });
        let output = scene.run("snapshot create part.tar.gz");
        let (exit_code, words) = match is_deleted {
            true => (0, "vault 7/9 was deleted during the backup"),
            false => (1, "vault 7/9 is not deleted"),
        };
        assert!(
            output.exit_code == Some(exit_code) && output.complaint.contains(words),
            "{output:?}"
        );
    }
}

fn begin_deletion(cluster: &Cluster) {
    let (mut system, key) = (cluster.system.lock(), StateKey::entity(&vault_key(VAULT)));
    let entity = VaultEntity::decode(&system.vault.rows.0[key.as_bytes()].1).unwrap();
    system.commit(&[(key, VaultEntity { state: VaultState::Deleting, ..entity }.encode())]);
}
