//! A corrupt SST file costs at most one node's store, which is discarded only while its shards have a healthy quorum
//! without it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ledger::membership::proof::{Credentials, JoinSecret, Purpose, Statement, draw_challenge};
use ledger_proof::NodeKey;
use ledger_proto::internal::CheckQuorumsRequest;
use ledger_proto::internal::store_replacement_client::StoreReplacementClient;
use ledger_shard::{Family, StateView as _, Store, StoreView};
use ledger_types::StoreId;
use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};

use super::alike::assert_alike;
use super::harness::*;
use super::points::Points;
use super::proofs::set;

/// Keys of each vault, with incompressible values.
const KEYS: u64 = 30;
const VALUE_BYTES: usize = 3_000;

fn value(vault: VaultRef, key: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(vault.vault.0 * 1_000 + key).fill_bytes(&mut value);
    value
}

async fn write(client: &Client, vault: VaultRef, key: u64, value: Vec<u8>) {
    client.write(vault, vec![set(&format!("key{key}"), &value)]).await.unwrap();
}

/// A cluster in which each data shard has a vault whose rows are in table files.
async fn written(settings: &[(&str, &str)], shards: usize) -> (Cluster, Client, Vec<VaultRef>) {
    let mut cluster = Cluster::start_with(3, settings).await;
    // The setting takes effect with the restart below, so that quorum checks are authenticated.
    let folder = cluster.directory("secret");
    cluster.servers.iter_mut().for_each(|server| set_join_secret(&folder, server.spec_mut()));
    let client = cluster.client().await;
    let vaults: Vec<VaultRef> =
        cluster.spread_vaults("files", shards).await.into_values().collect();
    for &vault in &vaults {
        for key in 0..KEYS {
            write(&client, vault, key, value(vault, key)).await;
        }
    }
    assert_alike(&cluster, &vaults).await;
    // A restart flushes the memtables to SST files.
    cluster.kill_all();
    cluster.resume_all().await;
    (cluster, client, vaults)
}

fn sst_files(data_dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(data_dir.join("db")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|end| end == "sst")).collect()
}

/// Makes a store unopenable.
fn truncate_sst_files(data_dir: &Path) {
    let files = sst_files(data_dir);
    assert!(!files.is_empty(), "no rows are in SST files");
    files.iter().for_each(|path| std::fs::write(path, b"truncated").unwrap());
}

/// Flips a bit of `value` in every SST file of a column family that contains it. A file names its column family near
/// its end.
fn flip(data_dir: &Path, family: &str, value: &[u8]) -> usize {
    let needle = &value[VALUE_BYTES / 2..][..40];
    let name = format!("name{family}");
    let mut flipped = 0;
    for path in sst_files(data_dir) {
        let mut bytes = std::fs::read(&path).unwrap();
        let tail = &bytes[bytes.len().saturating_sub(4096)..];
        let is_of_family = tail.windows(name.len()).any(|part| part == name.as_bytes());
        let place = bytes.windows(needle.len()).position(|part| part == needle);
        if let Some(place) = place.filter(|_| is_of_family) {
            bytes[place + 5] ^= 1;
            std::fs::write(&path, &bytes).unwrap();
            flipped += 1;
        }
    }
    flipped
}

async fn summary(cluster: &Cluster, number: usize) -> v1::NodeSummary {
    let status = eventually("the node responds", async || cluster.node(number).status().await);
    status.await.node.unwrap()
}

/// Acts as the supervisor of a node with a corrupt store: waits for it to exit with this message, and restarts it.
/// Asserts that it then runs on another store than `old`.
async fn restart_after_exit(cluster: &mut Cluster, number: usize, message: &str, old: &str) {
    let server = &mut cluster.servers[number];
    let status = server.wait_exit(WAIT_MAX).await.unwrap();
    assert!(!status.success() && server.log_tail().contains(message), "{}", server.log_tail());
    cluster.resume(number).await;
    let new = summary(cluster, number).await;
    assert!(new.store_id != old && new.store_corruption.is_empty(), "{new:?}");
}

/// Asserts that a node's own replicas have the values that [`written`] wrote, from key 1 on.
async fn assert_written(cluster: &Cluster, number: usize, vaults: &[VaultRef]) {
    assert_alike(cluster, vaults).await;
    for &vault in vaults {
        let entities = cluster.replicas()[number].entities(vault, "").await.unwrap();
        for key in 1..KEYS {
            let found = entities.iter().find(|entity| entity.key == format!("key{key}"));
            assert!(found.is_some_and(|entity| entity.value == value(vault, key)), "key{key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_store_is_rebuilt_from_peers() {
    let settings = [SHORT_SILENCE_TIMEOUT, SHORT_TICK, ("LEDGER_SHARDS", "2")];
    let (mut cluster, client, vaults) = written(&settings, 2).await;

    // A running node finds a corrupt block.
    let old = summary(&cluster, 0).await.store_id;
    cluster.servers[0].kill();
    let data_dir = cluster.servers[0].spec().data_dir.clone();
    assert!(flip(&data_dir, "latest", &value(vaults[0], 20)) > 0, "no value is in files");
    cluster.servers[0].resume().unwrap();
    write(&client, vaults[0], 20, value(vaults[0], 20)).await;
    restart_after_exit(&mut cluster, 0, "the store is corrupt", &old).await;
    assert_written(&cluster, 0, &vaults).await;

    // The next node cannot even open its store.
    let old = summary(&cluster, 1).await.store_id;
    cluster.servers[1].kill();
    truncate_sst_files(&cluster.servers[1].spec().data_dir);
    cluster.servers[1].resume().unwrap();
    restart_after_exit(&mut cluster, 1, "a restart rebuilds it", &old).await;
    for &vault in &vaults {
        write(&client, vault, 0, b"after".to_vec()).await;
    }
    assert_written(&cluster, 1, &vaults).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_corrupt_nodes_keep_their_stores_and_serve() {
    let (mut cluster, client, vaults) = written(&[SHORT_TICK, ("LEDGER_SHARDS", "1")], 1).await;
    let (vault, mut stores) = (vaults[0], Vec::new());
    for server in &mut cluster.servers[..2] {
        server.kill();
        let data_dir = &server.spec().data_dir;
        assert!(flip(data_dir, "blocks", &value(vault, 20)) > 0, "no block is in files");
        let store = open_store(data_dir);
        let scanned =
            StoreView::live(&store).scan(Family::Blocks, &[], &[u8::MAX], &mut |_, _| true);
        assert!(scanned.is_err() && store.corruption().is_some());
        stores.push(store.id().to_string());
    }
    // Node 1 checks at startup while node 0 is down, and node 0 while node 1 is running.
    cluster.servers[1].resume().unwrap();
    let is_serving = async || cluster.node(1).status().await.is_ok_and(|one| one.system.is_some());
    until("node 1 is serving", is_serving, |is_serving| *is_serving).await;
    write(&client, vault, 0, b"without node 0".to_vec()).await;
    cluster.resume(0).await;
    write(&client, vault, 0, b"with node 0".to_vec()).await;
    for (number, store) in stores.iter().enumerate() {
        let node = summary(&cluster, number).await;
        assert!(node.store_id == *store && !node.store_corruption.is_empty(), "{node:?}");
        assert_eq!(cluster.metric(number, "ledger_store_corrupt").await, 1.0);
    }
    assert_eq!(cluster.metric(2, "ledger_store_corrupt").await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_never_discards_corrupt_store() {
    let mut cluster = Cluster::start(1).await;
    let server = &mut cluster.servers[0];
    server.kill();
    let data_dir = server.spec().data_dir.clone();
    // Opening flushes the WAL to SST files.
    let store = open_store(&data_dir).id();
    truncate_sst_files(&data_dir);
    // The first start marks the store, and the second checks whether it can be replaced.
    for _ in 0..2 {
        server.resume().unwrap();
        let log = rejection_of(server).await;
        assert!(log.contains("otherwise see docs/operations/vault-repair.md"), "{log}");
        assert_eq!(Store::find_corrupt(&data_dir).unwrap(), Some(store));
    }
    wait_logged(server, "cannot replace corrupt store yet", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_store_is_kept_until_lost_node_is_rebuilt() {
    let settings = [SHORT_SILENCE_TIMEOUT, SHORT_TICK, ("LEDGER_SHARDS", "1")];
    let (mut cluster, client, vaults) = written(&settings, 1).await;
    let (corrupt, lost) = (0, 1);
    let old = summary(&cluster, corrupt).await.store_id;
    cluster.servers[lost].kill();
    cluster.servers[corrupt].kill();
    let data_dir = cluster.servers[corrupt].spec().data_dir.clone();
    assert!(flip(&data_dir, "latest", &value(vaults[0], 20)) > 0, "no value is in files");
    cluster.servers[corrupt].resume().unwrap();
    write(&client, vaults[0], 20, value(vaults[0], 20)).await;
    let is_blocked = async || logged(&cluster.servers[corrupt], "cannot replace corrupt store yet");
    until("the replacement is blocked", is_blocked, |count| *count > 0).await;
    // This write and the join both need the corrupt node's vote.
    write(&client, vaults[0], 0, b"degraded".to_vec()).await;
    cluster.start_empty(lost);
    restart_after_exit(&mut cluster, corrupt, "the store is corrupt", &old).await;
    assert_written(&cluster, corrupt, &vaults).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_store_is_kept_if_signature_threshold_needs_its_key() {
    let settings = [SHORT_TICK, ("LEDGER_SHARDS", "1"), ("LEDGER_SIGNATURE_THRESHOLD", "all")];
    let (mut cluster, client, vaults) = written(&settings, 1).await;
    let old = summary(&cluster, 0).await.store_id;
    cluster.servers[0].kill();
    let data_dir = cluster.servers[0].spec().data_dir.clone();
    assert!(flip(&data_dir, "latest", &value(vaults[0], 20)) > 0, "no value is in files");
    cluster.servers[0].resume().unwrap();
    write(&client, vaults[0], 20, value(vaults[0], 20)).await;
    let is_blocked = async || logged(&cluster.servers[0], "but the signature threshold is 3");
    until("the replacement is blocked", is_blocked, |count| *count > 0).await;
    assert_eq!(summary(&cluster, 0).await.store_id, old);
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_report_requires_join_secret() {
    let (cluster, ..) = written(&[SHORT_TICK, ("LEDGER_SHARDS", "1")], 1).await;
    let store = StoreId::from_hex(&summary(&cluster, 0).await.store_id).unwrap();
    let address = format!("http://{}", cluster.servers[1].address());
    let peer = StoreReplacementClient::connect(address).await.unwrap();
    let request = async |secret: Option<JoinSecret>| {
        let challenge = draw_challenge();
        let statement = Statement::new(Purpose::CheckQuorums, store, &challenge);
        let credentials = Credentials::new(Arc::new(NodeKey::from_seed(&[1; 32])), secret);
        let mac = credentials.prove(&statement, &challenge).mac;
        let request = CheckQuorumsRequest { store_id: store.0.to_vec(), challenge, mac };
        peer.clone().check_quorums(request).await
    };
    let secret = JoinSecret::read(&cluster.directory("secret").join("join-secret")).unwrap();
    eventually("the peer reports", async || request(Some(secret.clone())).await).await;
    for wrong in [None, JoinSecret::parse(b"the secret of another cluster")] {
        let status = request(wrong).await.unwrap_err();
        assert!(status.message().contains("failed verification with the join secret"), "{status}");
    }
}

/// How many times a server has logged these words.
fn logged(server: &Server, words: &str) -> usize {
    std::fs::read_to_string(&server.spec().log_file).unwrap().matches(words).count()
}

/// How many times a server has logged resource exhaustion.
fn exhaustion_log_count(server: &Server) -> usize {
    logged(server, "retrying read")
}

#[tokio::test(flavor = "multi_thread")]
async fn descriptor_exhaustion_stalls_shards_without_marking_corruption() {
    let (mut cluster, client, vaults) = written(&[("LEDGER_SHARDS", "2"), SHORT_TICK], 2).await;
    // After the restart, its shards hibernate until the next write.
    let points = Points::of(&mut cluster, 0).await;
    let process = cluster.servers[0].process_id();
    for key in 0..3 {
        let before = exhaustion_log_count(&cluster.servers[0]);
        points.set("store::shortage=return").await;
        for &vault in &vaults {
            write(&client, vault, key, b"short".to_vec()).await;
        }
        let count = async || exhaustion_log_count(&cluster.servers[0]);
        until("its shards wait", count, |count| *count > before).await;
        points.set("").await;
        assert_alike(&cluster, &vaults).await;
    }
    assert_eq!(cluster.servers[0].process_id(), process);
    // If only one column family is unreadable, the node must not treat its rows as absent.
    cluster.servers[0].kill();
    points.write("store::shortage=return(vaults)");
    let before = exhaustion_log_count(&cluster.servers[0]);
    cluster.servers[0].resume().unwrap();
    let count = async || exhaustion_log_count(&cluster.servers[0]);
    until("its shards wait", count, |count| *count > before).await;
    points.set("").await;
    cluster.servers[0].wait_ready(READY_TIMEOUT).await.unwrap();
    assert_alike(&cluster, &vaults).await;
    for name in ["ledger_replicas_corrupt", "ledger_replicas_rebuilt_total", "ledger_store_corrupt"]
    {
        assert_eq!(cluster.metric(0, name).await, 0.0, "{name}");
    }
}
