//! Runs two generations of published clients on one cluster: the SDK of May 2026, and that of February as a separate
//! binary (`tests/interop/examples/older.rs`).
//!
//! Covers what the newer SDK needs from the storage API: organizations, vaults, relationships, leaders, and error
//! reasons for unsupported calls.

#![expect(clippy::unwrap_used, reason = "a failed test stops and says why")]

use std::path::PathBuf;
use std::process::Command;

use inferadb_ledger_sdk::{
    ClientConfig, LedgerClient, Operation, OrganizationSlug, OrganizationStatus, OrganizationTier,
    ReadConsistency, Region, SdkError, ServerSource, UserSlug, VaultSlug,
};
use ledger_interop::Cluster;

/// The caller ID, which these clients require.
const CALLER: UserSlug = UserSlug::new(42);

fn target() -> PathBuf {
    PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("..")
}

/// The server from the repository's build, or the one in `LEDGER_BIN`.
fn server_program() -> PathBuf {
    std::env::var_os("LEDGER_BIN").map_or(target().join("release/ledger"), PathBuf::from)
}

/// Runs one call of the older client and returns the words that it prints.
fn older(cluster: &Cluster, call: &[&str]) -> Vec<String> {
    let mut program = Command::new(target().join("debug/examples/older"));
    let output = program.arg(cluster.url(0)).args(call).output();
    let output = output.expect("run.sh builds the older client first");
    assert!(output.status.success(), "{call:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().split_whitespace().map(str::to_owned).collect()
}

async fn newest(cluster: &Cluster, node: usize, region: Option<Region>) -> LedgerClient {
    let config = ClientConfig::builder()
        .servers(ServerSource::from_static([cluster.url(node)]))
        .client_id(format!("newest-{node}-{region:?}"))
        .maybe_preferred_region(region)
        .build()
        .unwrap();
    LedgerClient::new(config).await.unwrap()
}

fn set(key: &str, value: &str) -> Vec<Operation> {
    vec![Operation::set_entity(key, value.as_bytes().to_vec(), None, None)]
}

async fn read(client: &LedgerClient, place: (OrganizationSlug, VaultSlug), key: &str) -> String {
    let fresh = Some(ReadConsistency::Linearizable);
    let value = client.read(CALLER, place.0, Some(place.1), key, fresh, None).await.unwrap();
    String::from_utf8(value.unwrap()).unwrap()
}

fn rejection<T: std::fmt::Debug>(outcome: Result<T, SdkError>) -> (String, String) {
    match outcome.unwrap_err() {
        SdkError::Rpc { code, message, .. } => (format!("{code:?}"), message),
        other => panic!("{other:?}"),
    }
}

/// The newer client can read and rename what the older client created.
async fn older_namespace_appears_as_organization(cluster: &Cluster) {
    let client = newest(cluster, 1, None).await;
    let ids = older(cluster, &["create", "older"]);
    let [organization, vault] = &ids[..] else { panic!("{ids:?}") };
    older(cluster, &["set", organization, vault, "k", "from-february"]);
    let place: (OrganizationSlug, VaultSlug) = (
        OrganizationSlug::new(organization.parse().unwrap()),
        VaultSlug::new(vault.parse().unwrap()),
    );
    assert_eq!(read(&client, place, "k").await, "from-february");
    let found = client.get_organization(place.0, CALLER).await.unwrap();
    assert_eq!((found.name.as_str(), found.region), ("older", Region::GLOBAL));
    assert_eq!((found.status, found.member_nodes.len()), (OrganizationStatus::Active, 3));
    let name = Some("renamed".to_owned());
    let renamed = client.update_organization(place.0, CALLER, name).await.unwrap();
    assert_eq!((renamed.slug, renamed.name.as_str()), (place.0, "renamed"));
    assert!(older(cluster, &["names"]).contains(&"renamed".to_owned()));
}

/// Creates an organization and a vault with the newer client, and shares them with the older one.
async fn organization_appears_as_older_namespace(cluster: &Cluster) {
    let client = newest(cluster, 2, None).await;
    let made = client.create_organization("may", Region::GLOBAL, CALLER, OrganizationTier::Free);
    let organization = made.await.unwrap().slug;
    let vault = client.create_vault(CALLER, organization).await.unwrap().vault;
    let place = (organization, vault);
    client.write(CALLER, organization, Some(vault), set("k", "from-may"), None).await.unwrap();
    let (namespace, older_vault) = (organization.value().to_string(), vault.value().to_string());
    let of_older = |call: &str, rest: &[&str]| {
        older(cluster, &[&[call, &namespace, &older_vault], rest].concat())
    };
    assert_eq!(of_older("get", &["k"]), ["from-may"]);
    of_older("set", &["k", "from-february"]);
    assert_eq!(read(&client, place, "k").await, "from-february");

    let grant = vec![Operation::create_relationship("doc:1", "viewer", "user:ann")];
    let written = client.write(CALLER, organization, Some(vault), grant, None).await.unwrap();
    for (subject, exists) in [("user:ann", true), ("user:bob", false)] {
        let (resource, relation, fresh) = ("doc:1", "viewer", ReadConsistency::Linearizable);
        let checked = client
            .check_relationship(
                CALLER,
                organization,
                vault,
                resource,
                relation,
                subject,
                fresh,
                None,
            )
            .await
            .unwrap();
        assert_eq!((checked.exists, checked.checked_at_height), (exists, written.block_height));
    }
    let block = client.get_block(organization, Some(vault), 1, None).await.unwrap();
    assert_eq!(block.transactions.len(), 1);

    client.create_vault(CALLER, organization).await.unwrap();
    let (first, next) = client.list_vaults(CALLER, 1, None, Some(organization)).await.unwrap();
    let (second, last) = client.list_vaults(CALLER, 1, next, Some(organization)).await.unwrap();
    assert_eq!((first.len(), second.len(), last), (1, 1, None));
    client.update_vault(CALLER, organization, vault, None).await.unwrap();
    assert_eq!(
        rejection(client.delete_organization(organization, CALLER).await).0,
        "FailedPrecondition"
    );
    for vault in first.iter().chain(&second) {
        client.delete_vault(CALLER, organization, vault.vault).await.unwrap();
    }
    assert!(client.delete_organization(organization, CALLER).await.unwrap().deleted_at.is_some());
    assert!(!older(cluster, &["names"]).contains(&"may".to_owned()));
}

async fn unsupported_calls_give_a_reason(cluster: &Cluster) {
    let client = newest(cluster, 0, None).await;
    let (code, message) = rejection(client.get_user(CALLER).await);
    assert!(code == "Unimplemented" && message.contains("entities"), "{code}: {message}");
    let dublin = Region::IE_EAST_DUBLIN;
    let made = client.create_organization("ie", dublin, CALLER, OrganizationTier::Free);
    let (code, message) = rejection(made.await);
    assert!(code == "InvalidArgument" && message.contains("region"), "{code}: {message}");
}

/// A client with a region connects to the leader that `ResolveRegionLeader` returns.
async fn region_leader_is_resolved(cluster: &Cluster) {
    for node in 0..3 {
        let client = newest(cluster, node, Some(Region::GLOBAL)).await;
        let (listed, _) = client.list_organizations(CALLER, 10, None).await.unwrap();
        assert!(listed.iter().any(|organization| organization.name == "renamed"), "{listed:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sdk_generations_share_a_cluster() {
    let cluster = Cluster::start(&server_program(), 3, &[]).await;
    older_namespace_appears_as_organization(&cluster).await;
    organization_appears_as_older_namespace(&cluster).await;
    unsupported_calls_give_a_reason(&cluster).await;
    region_leader_is_resolved(&cluster).await;
}
