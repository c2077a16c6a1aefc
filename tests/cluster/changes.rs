//! Change watches and the removal of expired entities.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use ledger_client::{ChangeNotice, ChangeOptions, ChangeWatch, RemovalScope};
use ledger_proto::v1::change::Key;
use ledger_proto::v1::change_filter::Of;
use ledger_proto::v1::{ChangeKind, ReadConsistency};

use super::command_line::Tool;
use super::harness::*;
use super::load::Load;

/// The entities of a vault, including expired ones that are not removed yet.
async fn entities(node: &Node, vault: VaultRef) -> BTreeMap<String, Vec<u8>> {
    // The read is retried, because the leader was just killed.
    eventually("the entities are listed", async || listed(node, vault).await).await
}

async fn listed(node: &Node, vault: VaultRef) -> Result<BTreeMap<String, Vec<u8>>, Status> {
    let (mut found, mut page_token) = (BTreeMap::new(), String::new());
    loop {
        let request = v1::ListEntitiesRequest {
            include_expired: true,
            consistency: ReadConsistency::Linearizable.into(),
            limit: 1_000,
            page_token,
            ..about(vault)
        };
        let page = node.reads().list_entities(request).await?.into_inner();
        found.extend(page.entities.into_iter().map(|entity| (entity.key, entity.value)));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(found);
        }
    }
}

fn apply(cache: &mut BTreeMap<String, Vec<u8>>, change: v1::Change) {
    let (kind, value) = (change.kind(), change.value);
    let Some(Key::Entity(key)) = change.key else { panic!("only entities were asked for") };
    let before = match kind {
        ChangeKind::Created | ChangeKind::Updated => {
            cache.insert(key.clone(), value.expect("values were asked for"))
        }
        _ => cache.remove(&key),
    };
    assert_eq!(before.is_none(), kind == ChangeKind::Created, "{key} was {kind:?}");
}

async fn next(watch: &mut ChangeWatch) -> ChangeNotice {
    let notice = tokio::time::timeout(WAIT_MAX, watch.next()).await.expect("the watch timed out");
    notice.expect("the watch failed")
}

#[tokio::test(flavor = "multi_thread")]
async fn change_watch_reproduces_vault_across_node_kills() {
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults("changes", 1).await[0];
    let client = cluster.client().await;
    let filters =
        vec![v1::ChangeFilter { of: Some(Of::EntityPrefix(String::new())), relation: None }];
    let options = ChangeOptions {
        start_height: Some(1),
        filters,
        include_values: true,
        heartbeat_ms: Some(1_000),
    };
    let mut watch = client.watch_changes(vault, options);
    let mut load = Load::start(&client, &[vault], 2);
    // Kill each node in turn, which includes the one that serves the watch.
    for victim in 0..3 {
        load.wait_more(20).await;
        cluster.servers[victim].kill();
        load.wait_more(20).await;
        cluster.resume(victim).await;
    }
    load.finish().await;
    // Write one block that is large enough to span several responses.
    let value = vec![9; 300_000];
    let large = (0..12).map(|number| set(&format!("large/{number}"), &value)).collect();
    let success = cluster.node(1).write(vault, large).await;
    let (mut cache, mut heights) = (BTreeMap::new(), Vec::new());
    while heights.last() != Some(&success.block_height) {
        if let ChangeNotice::Block { height, changes, .. } = next(&mut watch).await {
            assert!(!changes.is_empty());
            heights.push(height);
            changes.into_iter().for_each(|change| apply(&mut cache, change));
        }
    }
    assert!(heights.is_sorted_by(|a, b| a < b), "each block once, in order");
    assert_eq!(cache, entities(&cluster.node(0), vault).await);
    // Changes that no filter matches are skipped, and the watch reports the progress.
    cluster.node(2).write(vault, vec![grant("document:1", "viewer", "user:1")]).await;
    loop {
        let ChangeNotice::Heartbeat { next_height, .. } = next(&mut watch).await else {
            panic!("received a change that matches no filter")
        };
        if next_height == success.block_height + 2 {
            break;
        }
    }
    assert_eq!(watch.next_height(), Some(success.block_height + 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn change_watch_rejects_invalid_requests() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("changes", 1).await[0];
    let good = about::<v1::WatchChangesRequest>(vault);
    let filter = |of| v1::ChangeFilter { of, relation: None };
    let all = filter(Some(Of::Relationships(true)));
    let bad = [
        v1::WatchChangesRequest { start_height: Some(0), ..good.clone() },
        v1::WatchChangesRequest { heartbeat_ms: Some(0), ..good.clone() },
        v1::WatchChangesRequest { heartbeat_ms: Some(60_001), ..good.clone() },
        v1::WatchChangesRequest { filters: vec![filter(None)], ..good.clone() },
        v1::WatchChangesRequest { filters: vec![all; 65], ..good.clone() },
        v1::WatchChangesRequest { namespace_id: None, ..good.clone() },
    ];
    for request in bad {
        let status = cluster.node(0).ledger().watch_changes(request.clone()).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{request:?}: {status:?}");
        assert!(!why(&status).1.is_empty(), "{status:?}");
    }
    let nowhere =
        v1::WatchChangesRequest { vault_id: Some(v1::VaultId { id: 99 }), ..good.clone() };
    let rejected = cluster.node(0).ledger().watch_changes(nowhere).await;
    assert_rejected(rejected, Code::NotFound, "VAULT_NOT_FOUND");
    // A watch without a start height begins after the tip.
    cluster.node(0).put(vault, "before", b"1").await.unwrap();
    let mut stream = cluster.node(0).ledger().watch_changes(good).await.unwrap().into_inner();
    let height = cluster.node(0).put(vault, "after", b"1").await.unwrap();
    let first = tokio::time::timeout(WAIT_MAX, stream.message()).await.unwrap().unwrap().unwrap();
    let block = first.block.expect("a change comes before the first heartbeat");
    assert_eq!((block.height, block.changes.len(), first.resume_height), (height, 1, height + 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_removes_each_entity_once_across_leader_change() {
    const COUNT: usize = 600;
    let environment = [("LEDGER_EXPIRY_INTERVAL", "100ms"), ("LEDGER_EXPIRY_RATE", "100000")];
    let mut cluster = Cluster::start_with(3, &environment).await;
    let vault = cluster.vaults("expiry", 1).await[0];
    let client = cluster.client().await;
    let now = now_seconds();
    let (soon, later) = (now + 3, now + 3_600);
    let mut operations: Vec<_> =
        (0..COUNT).map(|number| set_until(&format!("soon/{number:03}"), soon)).collect();
    operations.push(set_until("later", later));
    operations.push(set_until("renewed", soon));
    operations.push(set("for ever", b"1"));
    for batch in operations.chunks(200) {
        cluster.node(0).write(vault, batch.to_vec()).await;
    }
    cluster.node(0).put(vault, "renewed", b"2").await.unwrap();
    // The next leader was not notified of any expiry time and has to scan the vault.
    let victim = cluster.leader_of(vault).await;
    cluster.servers[victim].kill();
    let left = (0..3).find(|number| *number != victim).unwrap();
    let kept: BTreeSet<String> = ["for ever", "later", "renewed"].map(str::to_owned).into();
    let node = cluster.node(left);
    let found = async || entities(&node, vault).await.into_keys().collect::<BTreeSet<_>>();
    until("the expired entities are removed", found, |found| *found == kept).await;
    cluster.resume(victim).await;
    let options = ChangeOptions { start_height: Some(1), ..ChangeOptions::default() };
    let mut watch = client.watch_changes(vault, options);
    let tip = node.put(vault, "end", b"1").await.unwrap();
    let mut expired = BTreeMap::new();
    while watch.next_height().is_none_or(|height| height <= tip) {
        let ChangeNotice::Block { changes, .. } = next(&mut watch).await else { continue };
        for change in changes.into_iter().filter(|one| one.kind() == ChangeKind::Expired) {
            let Some(Key::Entity(key)) = change.key else { panic!("only entities expire") };
            *expired.entry(key).or_insert(0) += 1;
        }
    }
    assert_eq!(expired.len(), COUNT);
    assert!(expired.iter().all(|(key, times)| key.starts_with("soon/") && *times == 1));
    // Entities are removed in transactions of bounded size, so that writes do not wait for all of them.
    let batches = expiry_batches(&node, vault).await;
    // The killed leader may have removed some.
    assert!(batches.iter().sum::<usize>() >= COUNT, "{batches:?}");
    assert!(batches.iter().all(|count| (1..=EXPIRY_BATCH_MAX).contains(count)), "{batches:?}");
    assert!(batches.len() < COUNT / 2, "removals are not batched: {batches:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn change_watch_reports_deletion_of_expired_entity() {
    // Background removal is disabled: it would race with the client for these long-expired entities.
    let cluster = Cluster::start_with(3, &[("LEDGER_EXPIRY_INTERVAL", "off")]).await;
    let vault = cluster.vaults("deleted-late", 1).await[0];
    let (node, client) = (cluster.node(0), cluster.client().await);
    let options =
        ChangeOptions { start_height: Some(1), include_values: true, ..ChangeOptions::default() };
    let mut watch = client.watch_changes(vault, options);
    for key in ["gone", "renewed"] {
        node.write(vault, vec![set_until(key, 1)]).await;
    }
    let kept = entities(&node, vault).await;
    assert_eq!(kept.len(), 2, "include_expired lists expired entities");
    let success = node.write(vault, vec![delete("gone"), set("renewed", b"2")]).await;
    assert_eq!(success.operation_outcomes[0], i32::from(v1::OperationOutcome::Expired));
    let mut cache = BTreeMap::new();
    while watch.next_height().is_none_or(|height| height <= success.block_height) {
        let ChangeNotice::Block { changes, .. } = next(&mut watch).await else { continue };
        for change in changes {
            let Some(Key::Entity(key)) = change.key.clone() else { panic!("only entities") };
            match change.kind() {
                // The entity had expired, so the key is created again.
                ChangeKind::Created | ChangeKind::Updated => drop(cache.insert(key, change.value)),
                _ => drop(cache.remove(&key).expect("it was reported")),
            }
        }
    }
    assert_eq!(cache, BTreeMap::from([("renewed".to_owned(), Some(b"2".to_vec()))]));
}

/// Maximum number of expired entities that one transaction removes.
const EXPIRY_BATCH_MAX: usize = 250;

/// Number of entities that each expiry transaction removes.
async fn expiry_batches(node: &Node, vault: VaultRef) -> Vec<usize> {
    let (start_height, end_height) = (1, 10_000);
    let request = v1::GetBlockRangeRequest { start_height, end_height, ..about(vault) };
    let range = node.reads().get_block_range(request).await.unwrap().into_inner();
    let tip = range.current_tip;
    assert_eq!(range.blocks.last().and_then(|block| block.header.as_ref()).unwrap().height, tip);
    let mut batches = Vec::new();
    for transaction in range.blocks.into_iter().flat_map(|block| block.transactions) {
        if transaction.client_id.is_some_and(|client| client.id == "_expiry") {
            for operation in &transaction.operations {
                let op = operation.op.as_ref().unwrap();
                assert!(matches!(op, v1::operation::Op::ExpireEntity(_)), "{op:?}");
            }
            batches.push(transaction.operations.len());
        }
    }
    batches
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_scan_advances_past_deleted_vaults() {
    // More vaults than one scan step covers, all ordered before the one with the expiring entity.
    const DELETED: usize = 33;
    let environment = [("LEDGER_EXPIRY_INTERVAL", "100ms"), ("LEDGER_SHARDS", "1")];
    let mut cluster = Cluster::start_with(1, &environment).await;
    let vaults = cluster.vaults("expiry", DELETED + 1).await;
    let last = vaults[DELETED];
    let now = now_seconds();
    // Expire after the restart, so that only a scan, not a block notification, can find the entity.
    let set = set_until("soon", now + 5);
    cluster.node(0).write(last, vec![set]).await;
    for vault in &vaults[..DELETED] {
        cluster.node(0).admin().delete_vault(naming(*vault)).await.unwrap();
    }
    cluster.servers[0].kill();
    cluster.resume(0).await;
    let node = cluster.node(0);
    until("the expired entities are removed", || entities(&node, last), BTreeMap::is_empty).await;
    assert_eq!(cluster.metric(0, "ledger_expired_entities_total").await, 1.0);
}

/// Calls `ForceGc` on a node until it reports that no expired entities are left.
async fn force_gc(node: &Node, request: v1::ForceGcRequest) -> v1::ForceGcResponse {
    let removed = Cell::new(0);
    let mut reported = eventually("the expired entities are removed", async || {
        let reply = node.admin().force_gc(request).await.map_err(|status| status.to_string())?;
        let reply = reply.into_inner();
        removed.set(removed.get() + reply.expired_count);
        if reply.success { Ok(reply) } else { Err(reply.message) }
    })
    .await;
    reported.expired_count = removed.get();
    reported
}

#[tokio::test(flavor = "multi_thread")]
async fn force_gc_removes_expired_entities_in_scope() {
    const COUNT: u64 = 300;
    // Disable automatic removal. Removal on request is still rate-limited.
    let environment = [("LEDGER_EXPIRY_INTERVAL", "off"), ("LEDGER_EXPIRY_RATE", "1000")];
    let cluster = Cluster::start_with(3, &environment).await;
    let vaults = cluster.vaults("asked", 6).await;
    let other = cluster.vaults("other", 1).await[0];
    let own = VaultRef { vault: ledger_types::VaultId(0), ..other };
    let node = cluster.node(0);
    let mut every: Vec<VaultRef> = vaults.clone();
    every.extend([other, own]);
    for vault in &every {
        let mut operations: Vec<_> =
            (0..COUNT).map(|number| set_until(&format!("old/{number:03}"), 1)).collect();
        operations.push(set_until("later", u64::MAX));
        operations.push(set("for ever", b"1"));
        node.write(*vault, operations).await;
    }
    let left: BTreeSet<String> = ["for ever", "later"].map(str::to_owned).into();
    let found = async |vault| entities(&node, vault).await.into_keys().collect::<BTreeSet<_>>();
    // One vault per node, including nodes that do not lead it.
    for (node, vault) in cluster.nodes().iter().zip(&vaults) {
        let request = about::<v1::ForceGcRequest>(*vault);
        let reported = force_gc(node, request).await;
        assert_eq!((reported.expired_count, reported.vaults_scanned), (COUNT, 1));
        assert_eq!(found(*vault).await, left);
        assert_eq!(force_gc(node, request).await.expired_count, 0, "nothing is left to remove");
    }
    assert_eq!(
        found(vaults[3]).await.len() as u64,
        COUNT + 2,
        "a vault outside the scope was changed"
    );
    // A namespace including its own entities, then the whole cluster. Deleted vaults are skipped.
    let (namespace_id, _) = wire(other);
    let reported = force_gc(&node, v1::ForceGcRequest { namespace_id, vault_id: None }).await;
    assert_eq!((reported.expired_count, reported.vaults_scanned), (2 * COUNT, 2));
    assert_eq!((found(other).await, found(own).await), (left.clone(), left.clone()));
    node.admin().delete_vault(naming(vaults[5])).await.unwrap();
    let reported = force_gc(&cluster.node(1), v1::ForceGcRequest::default()).await;
    // The eight scanned vaults are six data vaults and the entity vaults of the two namespaces.
    assert_eq!((reported.expired_count, reported.vaults_scanned), (2 * COUNT, 8));
    assert_eq!(found(vaults[4]).await, left);
    assert_rejected(
        node.admin().force_gc(naming(vaults[5])).await,
        Code::NotFound,
        "VAULT_DELETED",
    );
    let nowhere = Some(v1::NamespaceId { id: 4_711 });
    let request = v1::ForceGcRequest { namespace_id: nowhere, vault_id: None };
    assert_rejected(node.admin().force_gc(request).await, Code::NotFound, "NAMESPACE_NOT_FOUND");
    let mut removed = 0.0;
    for number in 0..3 {
        removed += cluster.metric(number, "ledger_expired_entities_total").await;
    }
    assert_eq!(removed, (7 * COUNT) as f64, "each once");
}

#[tokio::test(flavor = "multi_thread")]
async fn remove_expired_in_cli_and_sdk_runs_to_completion() {
    const COUNT: usize = 300;
    // A rate so low that the CLI needs several requests for one vault.
    let environment = [("LEDGER_EXPIRY_INTERVAL", "off"), ("LEDGER_EXPIRY_RATE", "50")];
    let cluster = Cluster::start_with(3, &environment).await;
    let vaults = cluster.vaults("tool", 3).await;
    let own = VaultRef { vault: ledger_types::VaultId(0), ..vaults[0] };
    let node = cluster.node(0);
    for (vault, count) in [(vaults[0], COUNT), (vaults[1], 3), (vaults[2], 4), (own, 5)] {
        let old = (0..count).map(|number| set_until(&format!("old/{number}"), 1));
        let operations = old.chain([set("for ever", b"1")]).collect();
        node.write(vault, operations).await;
    }
    let tool = Tool::of(&cluster);
    let removed = |place: &str| {
        let line = format!("remove-expired {place} --deadline 4s -o json");
        let output = tool.command(&line).output().unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(0), "{line}: {printed}");
        let reported: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        (reported["entities"].clone(), reported["vaults"].clone(), printed)
    };
    let (entities_removed, _, printed) = removed("-n tool -v 1");
    assert_eq!(entities_removed, COUNT);
    assert!(printed.contains("incomplete, retry"), "one call was enough: {printed}");
    assert_eq!(entities(&node, vaults[0]).await.len(), 1);
    assert_eq!(entities(&node, vaults[1]).await.len(), 4, "a vault outside the scope was changed");
    let client = cluster.client().await;
    let reported = client.remove_expired(RemovalScope::Vault(vaults[1])).await.unwrap();
    assert_eq!(
        (reported.success, reported.expired_count, reported.vaults_scanned),
        (true, 3, 1),
        "{reported:?}"
    );
    assert_eq!(removed("-n tool").0, 4 + 5);
    let (entities_removed, vaults_reported, _) = removed("--all");
    assert_eq!((entities_removed, vaults_reported), (0.into(), 4.into()));
    tool.rejects("remove-expired -n tool -v 9", 1, &["VAULT_NOT_FOUND"]);
    tool.fails("remove-expired", 64);
}
