//! Runs the unmodified storage backend of November 2026 (`inferadb-common-storage-ledger`, as published) with the
//! newest SDK against a real cluster.
//!
//! Covers what that backend relies on beyond the needs of older clients.

#![expect(clippy::unwrap_used, reason = "a failed test stops and says why")]

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use inferadb_common_storage::{HealthProbe, StorageBackend as _, VaultSlug, to_storage_range};
use inferadb_common_storage_ledger::{LedgerBackend, LedgerBackendConfig};
use inferadb_ledger_sdk::{ClientConfig, ListEntitiesOpts, ServerSource};
use ledger_interop::Cluster;

/// The backend's organization, which is the first namespace, and its first vault, which does not exist yet.
const ORGANIZATION: u64 = 1;
const VAULT: u64 = 1_234_567;

/// The server from the repository's build, or the one in `LEDGER_BIN`.
fn server_program() -> PathBuf {
    let target = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("../release/ledger");
    std::env::var_os("LEDGER_BIN").map_or(target, PathBuf::from)
}

/// Creates the organization as an operator does; the backend cannot.
fn create_organization(cluster: &Cluster) {
    let address = cluster.url(0).replace("http://", "");
    let mut tool = Command::new(server_program().with_file_name("ledger-cli"));
    let output = tool.args(["-a", &address, "namespace", "create", "engine"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn backend(cluster: &Cluster, node: usize, vault: u64) -> LedgerBackend {
    let client = ClientConfig::builder()
        .servers(ServerSource::from_static([cluster.url(node)]))
        .client_id(format!("engine-{node}-{vault}"))
        .build()
        .unwrap();
    let config = LedgerBackendConfig::builder()
        .client(client)
        .caller(1)
        .organization(ORGANIZATION)
        .vault(VaultSlug::from(vault))
        .build()
        .unwrap();
    LedgerBackend::new(config).await.unwrap()
}

async fn keys(backend: &LedgerBackend) -> Vec<Vec<u8>> {
    let found = backend.get_range(to_storage_range(..)).await.unwrap();
    found.into_iter().map(|pair| pair.key.to_vec()).collect()
}

async fn keeps_bytes_in_order(backend: &LedgerBackend) {
    let written: [&[u8]; 5] = [&[0], &[0, 255], b"a", b"a\0b", &[0xff, 0xff]];
    for key in written.iter().rev() {
        backend.set(key.to_vec(), [key, &b"!"[..]].concat()).await.unwrap();
    }
    assert_eq!(keys(backend).await, written);
    assert_eq!(backend.get(&[0, 255]).await.unwrap().unwrap(), &[0, 255, b'!'][..]);
    backend.delete(b"a").await.unwrap();
    backend.delete(b"a").await.unwrap();
    let range = to_storage_range(vec![0]..=b"a\0b".to_vec());
    backend.clear_range(range).await.unwrap();
    assert_eq!(keys(backend).await, [vec![0xff, 0xff]]);
    backend.clear_range(to_storage_range(..)).await.unwrap();
    assert_eq!(keys(backend).await, [[0_u8; 0]; 0]);
}

async fn commits_all_or_nothing(backend: &LedgerBackend) {
    let mut transaction = backend.transaction().await.unwrap();
    for number in 0..50_u8 {
        transaction.set(vec![b't', number], vec![number]);
    }
    transaction.commit().await.unwrap();
    assert_eq!(keys(backend).await.len(), 50);
    let swap = async |expected: &[u8], new: &[u8]| {
        backend.compare_and_set(b"t\x07", Some(expected), new.to_vec()).await
    };
    swap(&[7], b"new").await.unwrap();
    swap(&[7], b"newer").await.unwrap_err();
    assert_eq!(backend.get(b"t\x07").await.unwrap().unwrap(), &b"new"[..]);
    backend.compare_and_set(b"t\x07", None, b"newest".to_vec()).await.unwrap_err();
    backend.compare_and_set(b"first", None, b"there".to_vec()).await.unwrap();
}

/// Expired entities are invisible to readers, but available for a minute on request.
async fn expired_entities_are_listed_on_request(backend: &LedgerBackend) {
    let time_to_live = Duration::from_secs(2);
    backend.set_with_ttl(b"short".to_vec(), b"ghost".to_vec(), time_to_live).await.unwrap();
    assert_eq!(backend.get(b"short").await.unwrap().unwrap(), &b"ghost"[..]);
    let begun = std::time::Instant::now();
    while backend.get(b"short").await.unwrap().is_some() {
        assert!(begun.elapsed() < Duration::from_secs(30), "it never expires");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let options = ListEntitiesOpts {
        include_expired: true,
        vault: backend.vault(),
        ..ListEntitiesOpts::default()
    };
    let client = backend.client();
    // Regression check: expired entities were once removed a second after their expiry.
    let begun = std::time::Instant::now();
    while begun.elapsed() < Duration::from_secs(5) {
        let listed = client.list_entities(1.into(), backend.organization(), options.clone());
        let listed = listed.await.unwrap();
        assert!(listed.items.iter().any(|entity| entity.value == b"ghost"), "{:?}", listed.items);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn published_backend_works_unmodified() {
    let settings = [("LEDGER_AUTO_CREATE_VAULTS", "true")];
    let cluster = Cluster::start(&server_program(), 3, &settings).await;
    create_organization(&cluster);
    for node in 0..3 {
        let backend = backend(&cluster, node, VAULT + node as u64).await;
        backend.health_check(HealthProbe::Readiness).await.unwrap();
        keeps_bytes_in_order(&backend).await;
        commits_all_or_nothing(&backend).await;
        expired_entities_are_listed_on_request(&backend).await;
    }
}
