//! All shards of a node share one store, and one sync serves all shards that wait for it.

use std::path::{Path, PathBuf};

use super::harness::*;
use super::load::Load;

const VAULTS: usize = 16;
const WRITERS_PER_VAULT: usize = 2;
/// Number of shared syncs on each node before the load ends.
const SHARED_SYNCS: f64 = 20.0;

fn files_named(directory: &Path, name: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_named(&path, name));
        } else if path.file_name().is_some_and(|file| file == name) {
            found.push(path);
        }
    }
    found
}

/// Open files of the process whose path satisfies `wanted`.
fn open_files(server: &Server, wanted: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let process = server.process_id().unwrap();
    let descriptors = std::fs::read_dir(format!("/proc/{process}/fd")).unwrap();
    let targets = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let mut found: Vec<PathBuf> = targets.filter(|path| wanted(path)).collect();
    found.sort();
    found.dedup();
    found
}

/// Number of syncs that several shards waited for.
async fn shared_syncs(cluster: &Cluster, number: usize) -> f64 {
    let all = cluster.metric(number, "ledger_raft_shards_per_sync_count").await;
    all - cluster.metric(number, "ledger_raft_shards_per_sync_bucket{le=\"1\"}").await
}

async fn shares_syncs_under_load(cluster: &Cluster, client: &Client) {
    let vaults = cluster.vaults("syncs", VAULTS).await;
    let mut load = Load::start(client, &vaults, WRITERS_PER_VAULT);
    for number in 0..3 {
        let before = shared_syncs(cluster, number).await;
        while shared_syncs(cluster, number).await < before + SHARED_SYNCS {
            load.wait_more(10).await;
        }
    }
    let acknowledged: usize = load.finish().await.values().map(|written| written.len()).sum();
    for number in 0..3 {
        let entries = cluster.metric(number, "ledger_raft_entries_persisted_total").await;
        let syncs = cluster.metric(number, "ledger_raft_syncs_total").await;
        assert!(entries > 0.0 && syncs > 0.0, "{acknowledged} writes are missing from the metrics");
        assert!(syncs < entries, "{syncs} syncs for {entries} entries: nothing was shared");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_of_a_node_share_one_store_and_sync() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    shares_syncs_under_load(&cluster, &client).await;
    for (number, server) in cluster.servers.iter().enumerate() {
        let data = &server.spec().data_dir;
        let text = cluster.metrics(number).await;
        let shards = text.matches("\nledger_raft_applied_index{shard=").count();
        assert!(shards > 8, "{shards} shards");
        let status = client.status_of(&server.address()).await.unwrap();
        assert_eq!(status.groups.len() + usize::from(status.system.is_some()), shards);
        assert_eq!(files_named(data, "CURRENT").len(), 1, "one database below {}", data.display());
        let locks = open_files(server, |path| path.file_name().is_some_and(|name| name == "LOCK"));
        assert_eq!(locks.len(), 1, "{locks:?}");
        assert!(locks[0].starts_with(data), "{locks:?}");
        let logs = open_files(server, |path| {
            let is_log = path.extension().is_some_and(|extension| extension == "log");
            is_log && path.starts_with(data)
        });
        assert!(
            (1..=3).contains(&logs.len()),
            "one write-ahead log, not one for each shard: {logs:?}"
        );
    }
}
