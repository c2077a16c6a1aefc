//! Vault snapshots requested by operators: their content, whose disk they are on, and when they are deleted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ledger_client::VaultSnapshotManifest;
use ledger_types::{NamespaceId, VaultId};
use tokio::task::JoinHandle;

use super::command_line::Tool;
use super::deletion::delete_vault;
use super::harness::*;
use super::points::Points;

/// Relationships in a vault: more than one page.
const MANY: usize = 24_000;

/// The directory with all vault snapshots of a node.
fn root(server: &Server) -> PathBuf {
    server.spec().data_dir.join("vault-snapshots")
}

/// The names of a vault's snapshots on a node, and of all other files there.
fn names(server: &Server, vault: VaultRef) -> BTreeSet<String> {
    let folder = root(server).join(format!("{}-{}", vault.namespace, vault.vault));
    let Ok(entries) = std::fs::read_dir(folder) else { return BTreeSet::new() };
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

async fn snapshot(node: &Node, vault: VaultRef) -> Result<v1::CreateSnapshotResponse, Status> {
    Ok(node.admin().create_snapshot(naming(vault)).await?.into_inner())
}

/// Requests a snapshot; checks that it is complete, matches its block's state root, and is on this node's disk.
async fn checked_snapshot(cluster: &Cluster, number: usize, vault: VaultRef) -> (u64, PathBuf) {
    let (node, spec) = (cluster.node(number), cluster.servers[number].spec());
    let reported = eventually("a snapshot is written", || snapshot(&node, vault)).await;
    assert_eq!(reported.node_id, Some(v1::NodeId { id: spec.name.clone() }));
    let path = PathBuf::from(&reported.snapshot_path);
    assert!(path.starts_with(root(&cluster.servers[number])), "{path:?}");
    let manifest = VaultSnapshotManifest::beside(&path).unwrap().unwrap();
    manifest.check(&path).unwrap();
    let request = v1::GetBlockRequest { height: reported.block_height, ..about(vault) };
    let block = node.reads().get_block(request).await.unwrap().into_inner().block.unwrap();
    assert_eq!(reported.state_root, block.header.unwrap().state_root);
    assert_eq!(
        (manifest.vault.clone(), manifest.height),
        (vault.to_string(), reported.block_height)
    );
    let text = std::fs::read_to_string(&path).unwrap();
    assert_eq!(text.lines().count() as u64, manifest.entities + manifest.relationships);
    (reported.block_height, path)
}

fn vault_command(command: &str, vault: VaultRef) -> String {
    format!("{command} -n {} -v {}", vault.namespace, vault.vault)
}

fn exported(tool: &Tool, vault: VaultRef, rest: &str) -> String {
    let line = vault_command("export", vault);
    let output = tool.command(&format!("{line} - {rest}")).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{line}");
    String::from_utf8(output.stdout).unwrap()
}

async fn fill(node: &Node, vault: VaultRef) {
    let ties = (0..MANY).map(|number| grant(&format!("doc:{number:06}"), "viewer", "user:a"));
    let ties: Vec<_> = ties.collect();
    for part in ties.chunks(8_000) {
        node.write(vault, part.to_vec()).await;
    }
    let texts = [set("binary", &[0xff, 0]), set("text", b"say \"x\"")];
    let expiring = [set_until("later", 4_102_444_800), set_until("expired", 1)];
    node.write(vault, [texts, expiring].concat()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn vault_snapshot_can_be_imported() {
    // Expired entities stay in the state, but are not in the file.
    let settings = [("LEDGER_SHARDS", "1"), ("LEDGER_EXPIRY_INTERVAL", "off")];
    let cluster = Cluster::start_with(3, &settings).await;
    let vaults = cluster.vaults("kept", 2).await;
    let (vault, copy) = (vaults[0], vaults[1]);
    let tool = Tool::of(&cluster);
    fill(&cluster.node(0), vault).await;
    let mut files = Vec::new();
    for number in 0..3 {
        // The snapshot must include a write that another node has just acknowledged.
        let written = cluster.node((number + 1) % 3).put(vault, "seen", b"1").await.unwrap();
        let (height, path) = checked_snapshot(&cluster, number, vault).await;
        assert!(height >= written, "{height} of {written}");
        files.push((height, path));
    }
    let (height, path) = files.pop().unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    assert_eq!(text.lines().count(), MANY + 4, "the expired entity is omitted");
    // A repeated request returns the same file, and another node's file has the same bytes.
    assert_eq!(checked_snapshot(&cluster, 2, vault).await, (height, path.clone()));
    let (same, other) = checked_snapshot(&cluster, 0, vault).await;
    assert_eq!((same, std::fs::read_to_string(other).unwrap()), (height, text.clone()));

    let change = vec![set("text", b"new"), grant("doc:000000", "viewer", "user:b")];
    cluster.node(0).write(vault, change).await;
    assert_eq!(exported(&tool, vault, &format!("--at-height {height}")), text);
    assert_ne!(exported(&tool, vault, ""), text);
    let path = path.display();
    let imported = tool.json(&format!("{} {path}", vault_command("import", copy)));
    assert_eq!((&imported["entities"], &imported["relationships"]), (&4.into(), &MANY.into()));
    assert_eq!(exported(&tool, copy, ""), text);

    snapshot_through_cli(&cluster, &tool, vault).await;
    are_rejected(&cluster, vault).await;
    system_and_namespace_snapshots_work(&cluster, vault).await;
}

/// The CLI prints the node, and rejects files that do not match their manifest.
async fn snapshot_through_cli(cluster: &Cluster, tool: &Tool, vault: VaultRef) {
    let mut heights = Vec::new();
    for round in 0..4_u8 {
        let height = cluster.node(0).put(vault, "round", &[round]).await.unwrap();
        let reported = tool.json(&format!("{} --node 1", vault_command("vault snapshot", vault)));
        assert_eq!((&reported["height"], &reported["node"]), (&height.into(), &"1".into()));
        heights.push(height);
    }
    let expected = heights.iter().skip(1).flat_map(|height| {
        let name = format!("vault-{}-{}-height-{height}.jsonl", vault.namespace, vault.vault);
        [format!("{name}.manifest"), name]
    });
    assert_eq!(names(&cluster.servers[1], vault), expected.collect(), "the newest three");
    let reported = tool.json(&vault_command("vault snapshot", vault));
    let path = Path::new(reported["path"].as_str().unwrap());
    let taken = tool.folder.join("taken.jsonl");
    let bytes = std::fs::read(path).unwrap();
    std::fs::write(&taken, &bytes[..bytes.len() - 40]).unwrap();
    std::fs::copy(VaultSnapshotManifest::path(path), VaultSnapshotManifest::path(&taken)).unwrap();
    tool.rejects("import -n 1 -v 2 taken.jsonl", 2, &["its manifest"]);
}

async fn are_rejected(cluster: &Cluster, vault: VaultRef) {
    for node in cluster.nodes() {
        let unknown = VaultRef { vault: VaultId(4_711), ..vault };
        assert_rejected(snapshot(&node, unknown).await, Code::NotFound, "VAULT_NOT_FOUND");
        let unknown = VaultRef { namespace: NamespaceId(4_711), vault: VaultId(0) };
        assert_rejected(snapshot(&node, unknown).await, Code::NotFound, "NAMESPACE_NOT_FOUND");
        let nothing = v1::CreateSnapshotRequest::default();
        let rejected = node.admin().create_snapshot(nothing).await;
        assert_rejected(rejected, Code::InvalidArgument, "INVALID_ARGUMENT");
    }
}

/// Snapshots of `_system`, and of a namespace's own entities, which a request without a vault refers to.
async fn system_and_namespace_snapshots_work(cluster: &Cluster, vault: VaultRef) {
    let (_, path) = checked_snapshot(cluster, 0, VaultRef::SYSTEM).await;
    assert!(std::fs::read_to_string(path).unwrap().lines().count() > 4, "nodes, shards, vaults");
    let own = VaultRef { vault: VaultId(0), ..vault };
    let request = v1::CreateSnapshotRequest { namespace_id: wire(vault).0, vault_id: None };
    cluster.node(1).admin().create_snapshot(request).await.unwrap();
    assert_eq!(names(&cluster.servers[1], own).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn vault_snapshots_are_deleted_when_vault_is_purged() {
    let settings = [("LEDGER_SHARDS", "1"), ("LEDGER_DELETED_RETENTION", "0s")];
    let cluster = Cluster::start_with(3, &settings).await;
    let vaults = cluster.vaults("purged", 2).await;
    for number in 0..3 {
        for vault in &vaults {
            checked_snapshot(&cluster, number, *vault).await;
        }
    }
    delete_vault(&cluster.node(0), vaults[0]).await.unwrap();
    for (node, server) in cluster.nodes().iter().zip(&cluster.servers) {
        assert_rejected(snapshot(node, vaults[0]).await, Code::NotFound, "VAULT_DELETED");
        let what = "the files of a purged vault are removed";
        until(what, async || names(server, vaults[0]), BTreeSet::is_empty).await;
        assert_eq!(names(server, vaults[1]).len(), 2, "the other vault's snapshot is kept");
    }
}

/// Retries a snapshot request while another one is in progress.
async fn snapshot_with_retry(
    node: &Node,
    vault: VaultRef,
    time: Option<Duration>,
) -> Result<v1::CreateSnapshotResponse, Status> {
    eventually("no other snapshot is in progress", || async {
        let mut request = tonic::Request::new(about::<v1::CreateSnapshotRequest>(vault));
        if let Some(time) = time {
            request.set_timeout(time);
        }
        match node.admin().create_snapshot(request).await {
            Err(status) if why(&status).1 == "OVERLOADED" => Err(status),
            reported => Ok(reported.map(tonic::Response::into_inner)),
        }
    })
    .await
}

/// The fail point that every page of a snapshot passes.
const PAGE: &str = "vault_snapshot::page";

/// A node whose snapshots can be paused at a page by a fail point.
struct StoppedSnapshot {
    cluster: Cluster,
    points: Points,
}

impl StoppedSnapshot {
    async fn start() -> StoppedSnapshot {
        let points = Points::new();
        let one_replica = ("LEDGER_REPLICATION_FACTOR", "1");
        let settings = [points.setting(), one_replica, ("LEDGER_SHARDS", "1")];
        StoppedSnapshot { cluster: Cluster::start_with(1, &settings).await, points }
    }

    fn server(&self) -> &Server {
        &self.cluster.servers[0]
    }

    /// Clears the fail point that pauses snapshot pages if `passes` is true, and sets it otherwise.
    async fn set(&self, passes: bool) {
        let text = if passes { String::new() } else { format!("{PAGE}=pause\n") };
        self.points.set(&text).await;
    }

    /// Requests a snapshot and waits until it blocks.
    async fn begin(
        &self,
        vault: VaultRef,
    ) -> JoinHandle<Result<v1::CreateSnapshotResponse, Status>> {
        self.set(false).await;
        let node = self.cluster.node(0);
        let request = tokio::spawn(async move { snapshot_with_retry(&node, vault, None).await });
        let is_begun =
            |found: &BTreeSet<_>| found.iter().any(|name: &String| name.ends_with(".part"));
        until("the snapshot has started", async || names(self.server(), vault), is_begun).await;
        request
    }

    /// Resumes page transfers and waits until all vault snapshot files are deleted.
    async fn assert_left_nothing(&self, vault: VaultRef) {
        self.set(true).await;
        until("nothing is left", async || names(self.server(), vault), BTreeSet::is_empty).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vault_snapshot_leaves_no_files_when_interrupted() {
    let mut bench = StoppedSnapshot::start().await;
    let vaults = bench.cluster.vaults("unfinished", 3).await;
    let [late, deleted, killed] = vaults[..] else { panic!("{vaults:?}") };
    let node = bench.cluster.node(0);
    // The client disconnects during the snapshot. Until then, its request occupies the only slot.
    let request = bench.begin(late).await;
    assert_rejected(snapshot(&node, killed).await, Code::ResourceExhausted, "OVERLOADED");
    request.abort();
    bench.assert_left_nothing(late).await;
    // The request's deadline expires during the snapshot.
    bench.set(false).await;
    let rejected =
        snapshot_with_retry(&node, late, Some(Duration::from_millis(500))).await.unwrap_err();
    assert!(matches!(rejected.code(), Code::DeadlineExceeded | Code::Cancelled), "{rejected:?}");
    bench.assert_left_nothing(late).await;
    // The vault is deleted during the snapshot.
    let request = bench.begin(deleted).await;
    delete_vault(&node, deleted).await.unwrap();
    bench.set(true).await;
    assert_rejected(request.await.unwrap(), Code::NotFound, "VAULT_DELETED");
    bench.assert_left_nothing(deleted).await;
    // Kill the server while a snapshot is in progress.
    let request = bench.begin(killed).await;
    bench.cluster.servers[0].kill();
    assert!(request.await.unwrap().is_err());
    assert_eq!(names(bench.server(), killed).len(), 1);
    bench.points.write("");
    bench.cluster.resume(0).await;
    assert!(names(bench.server(), killed).is_empty());
    checked_snapshot(&bench.cluster, 0, killed).await;
}
