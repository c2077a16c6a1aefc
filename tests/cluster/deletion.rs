//! Deletion of vaults and namespaces. Every node rejects them permanently, even if its copy of `_system` is stale.

use ledger_proto::v1::ReadConsistency::{Eventual, Linearizable};
use ledger_proto::v1::get_namespace_request::Lookup;
use ledger_proto::v1::health_service_client::HealthServiceClient;
use ledger_types::{NamespaceId, VaultId};

use super::harness::*;
use super::points::Points;
use super::vaults::leaders_are_spread;

#[track_caller]
fn assert_gone<T>(reply: Result<T, Status>, reason: &str) -> Status {
    assert_rejected(reply, Code::NotFound, reason)
}

/// Asserts that every kind of access to a vault fails with this reason.
pub(crate) async fn is_rejected(node: &Node, vault: VaultRef, reason: &str) {
    let (key, consistency) = ("a".to_owned(), Eventual.into());
    let read = v1::ReadRequest { key, consistency, ..about(vault) };
    let list = v1::ListEntitiesRequest { consistency: Linearizable.into(), ..about(vault) };
    let block = v1::GetBlockRequest { height: 1, ..about(vault) };
    let watch = v1::WatchBlocksRequest { start_height: 1, ..about(vault) };
    for reply in [
        node.put(vault, "late", b"1").await.map(drop),
        node.read(vault, "a").await.map(drop),
        node.reads().read(read).await.map(drop),
        node.reads().list_entities(list).await.map(drop),
        node.reads().get_tip(naming(vault)).await.map(drop),
        node.reads().get_block(block).await.map(drop),
        node.reads().watch_blocks(watch).await.map(drop),
        node.admin().get_vault(naming(vault)).await.map(drop),
        node.ledger().get_checkpoint(naming(vault)).await.map(drop),
    ] {
        assert_gone(reply, reason);
    }
}

pub(crate) async fn delete_vault(
    node: &Node,
    vault: VaultRef,
) -> Result<v1::DeleteVaultResponse, Status> {
    Ok(node.admin().delete_vault(naming(vault)).await?.into_inner())
}

pub(crate) async fn delete_namespace(
    node: &Node,
    namespace: NamespaceId,
) -> Result<v1::DeleteNamespaceResponse, Status> {
    let request = v1::DeleteNamespaceRequest { namespace_id: Some(namespace.into()) };
    Ok(node.admin().delete_namespace(request).await?.into_inner())
}

/// The vaults of a namespace that a node lists, with their states.
pub(crate) async fn listed(
    node: &Node,
    namespace: NamespaceId,
    include_deleted: bool,
) -> Vec<(i64, v1::VaultStatus)> {
    let namespace_id = Some(namespace.into());
    let request = v1::ListVaultsRequest { namespace_id, include_deleted, ..Default::default() };
    let reply = node.admin().list_vaults(request).await.unwrap().into_inner();
    let vaults = reply.vaults.iter();
    vaults.map(|vault| (vault.vault_id.unwrap().id, vault.status())).collect()
}

/// Opens a block watch and consumes the first block, which shows that the stream has started.
async fn watch(node: &Node, vault: VaultRef) -> tonic::Streaming<v1::BlockAnnouncement> {
    let request = v1::WatchBlocksRequest { start_height: 1, ..about(vault) };
    let mut blocks = node.reads().watch_blocks(request).await.unwrap().into_inner();
    assert_eq!(blocks.message().await.unwrap().unwrap().height, 1);
    blocks
}

pub(crate) async fn assert_cannot_be_recreated(node: &Node, vault: VaultRef, reason: &str) {
    assert_gone(node.admin().create_vault(naming(vault)).await, reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_vault_is_rejected_permanently_on_all_nodes() {
    let mut cluster = Cluster::start_with(3, &[("LEDGER_AUTO_CREATE_VAULTS", "true")]).await;
    let vaults = cluster.vaults("doomed", 2).await;
    let (gone, stays, namespace) = (vaults[0], vaults[1], vaults[0].namespace);
    let nodes = cluster.nodes();
    for &vault in &vaults {
        nodes[0].put(vault, "a", b"1").await.unwrap();
    }
    cluster.level(&vaults).await;
    let mut watches = Vec::new();
    for node in &nodes {
        watches.push(watch(node, gone).await);
    }
    let first = delete_vault(&nodes[1], gone).await.unwrap();
    assert!(first.deleted_at.is_some_and(|time| time.seconds > 1_000_000_000), "{first:?}");
    // No node accepts writes or linearizable reads.
    for node in &nodes {
        assert_gone(node.put(gone, "b", b"1").await, "VAULT_DELETED");
        assert_gone(node.read(gone, "a").await, "VAULT_DELETED");
    }
    for mut watch in watches {
        assert_gone(watch.message().await, "VAULT_DELETED");
    }
    for node in &nodes {
        let left = [(2, v1::VaultStatus::Active)];
        let what = "the deleted vault is not listed";
        until(what, || listed(node, namespace, false), |shown| *shown == left).await;
        let all = [(1, v1::VaultStatus::Deleted), (2, v1::VaultStatus::Active)];
        assert_eq!(listed(node, namespace, true).await, all);
        is_rejected(node, gone, "VAULT_DELETED").await;
        assert_cannot_be_recreated(node, gone, "VAULT_DELETED").await;
        assert_eq!(delete_vault(node, gone).await.unwrap(), first, "deletion is idempotent");
        let mut health = HealthServiceClient::new(node.channel.clone());
        assert_gone(health.check(naming(gone)).await, "VAULT_DELETED");
        node.put(stays, "b", b"1").await.unwrap();
    }
    assert_eq!(cluster.vaults("doomed", 1).await, [VaultRef { namespace, vault: VaultId(3) }]);
    cluster.kill_all();
    cluster.resume_all().await;
    for node in cluster.nodes() {
        node.put_with_retry(stays, "c", b"1").await;
        is_rejected(&node, gone, "VAULT_DELETED").await;
    }
}

async fn rejections_have_reasons(node: &Node, namespace: NamespaceId) {
    for (namespace, vault, code, reason) in [
        (namespace.0, 0, Code::InvalidArgument, "INVALID_ARGUMENT"),
        (namespace.0, 99, Code::NotFound, "VAULT_NOT_FOUND"),
        (4_711, 1, Code::NotFound, "NAMESPACE_NOT_FOUND"),
        (0, 1, Code::PermissionDenied, "SYSTEM_NAMESPACE"),
    ] {
        assert_rejected(delete_vault(node, VaultRef::new(namespace, vault)).await, code, reason);
    }
    for (id, code, reason) in [
        (4_711, Code::NotFound, "NAMESPACE_NOT_FOUND"),
        (0, Code::PermissionDenied, "SYSTEM_NAMESPACE"),
    ] {
        assert_rejected(delete_namespace(node, NamespaceId(id)).await, code, reason);
    }
}

async fn namespaces(node: &Node, include_deleted: bool) -> Vec<(String, v1::NamespaceStatus)> {
    let request = v1::ListNamespacesRequest { include_deleted, ..Default::default() };
    let reply = node.admin().list_namespaces(request).await.unwrap().into_inner();
    reply.namespaces.into_iter().map(|one| (one.name.clone(), one.status())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_deletion_requires_no_vaults_and_frees_name() {
    let cluster = Cluster::start(3).await;
    let vault = cluster.vaults("doomed", 1).await[0];
    let (nodes, namespace) = (cluster.nodes(), vault.namespace);
    let own = VaultRef { namespace, vault: VaultId(0) };
    nodes[0].put(own, "a", b"1").await.unwrap();
    for node in &nodes {
        rejections_have_reasons(node, namespace).await;
        let rejected = delete_namespace(node, namespace).await;
        let status = assert_rejected(rejected, Code::FailedPrecondition, "NAMESPACE_NOT_EMPTY");
        assert_eq!(facts_of(&status)["vaults"], "1");
    }
    nodes[2].put(own, "b", b"1").await.unwrap();
    delete_vault(&nodes[0], vault).await.unwrap();
    let first = delete_namespace(&nodes[2], namespace).await.unwrap();
    for node in &nodes {
        assert_gone(node.put(own, "c", b"1").await, "NAMESPACE_DELETED");
    }
    for node in &nodes {
        let what = "the deleted namespace is not listed";
        until(what, || namespaces(node, false), Vec::is_empty).await;
        let all = [("doomed".to_owned(), v1::NamespaceStatus::Deleted)];
        assert_eq!(namespaces(node, true).await, all);
        for of in [own, vault] {
            is_rejected(node, of, "NAMESPACE_DELETED").await;
        }
        assert_cannot_be_recreated(
            node,
            VaultRef { namespace, vault: VaultId(7) },
            "NAMESPACE_DELETED",
        )
        .await;
        assert_eq!(delete_namespace(node, namespace).await.unwrap(), first);
        for (lookup, reason) in [
            (Lookup::NamespaceId(namespace.into()), "NAMESPACE_DELETED"),
            (Lookup::Name("doomed".to_owned()), "NAMESPACE_NOT_FOUND"),
        ] {
            let request = v1::GetNamespaceRequest { lookup: Some(lookup) };
            assert_gone(node.admin().get_namespace(request).await, reason);
        }
    }
    let client = cluster.client().await;
    let next = client.create_namespace("doomed").await.unwrap();
    assert_eq!(next, NamespaceId(namespace.0 + 1), "the name is reused, the ID is not");
    assert_eq!(client.namespace_by_name("doomed").await.unwrap().id, next);
    nodes[0].put(VaultRef { namespace: next, vault: VaultId(0) }, "a", b"1").await.unwrap();
    // The SDK returns the same as the raw calls.
    let deleted_at = first.deleted_at.unwrap();
    let reported = client.delete_namespace(namespace).await.unwrap();
    assert_eq!(reported / 1_000_000_000, u64::try_from(deleted_at.seconds).unwrap());
    assert_eq!(client.namespaces_with_deleted().await.unwrap().len(), 2);
    assert_eq!(client.namespaces().await.unwrap().len(), 1);
}

/// More vaults than shards, so that each node leads the shard of some.
const VAULTS: usize = 9;

#[tokio::test(flavor = "multi_thread")]
async fn deleted_vault_is_rejected_by_node_with_stale_metadata() {
    let points = [(); 3].map(|()| Points::new());
    let mut settings = points.iter().map(Points::setting);
    let cluster = Cluster::start_as(3, |spec| {
        let (name, file) = settings.next().unwrap();
        spec.environment.push((name.to_owned(), file.to_owned()));
    })
    .await;
    let vaults = cluster.vaults("behind", VAULTS).await;
    for &vault in &vaults {
        cluster.node(0).put(vault, "a", b"1").await.unwrap();
    }
    // Leaders do not move once they are balanced, so the stale node will not become the leader of `_system`.
    leaders_are_spread(&cluster.nodes()).await;
    let behind = (cluster.leader(0).await + 1) % 3;
    points[behind].set("directory::stale=return\n").await;

    let (node, other, namespace) =
        (cluster.node(behind), cluster.node((behind + 1) % 3), vaults[0].namespace);
    // Skip shards that the stale node leads: they would not learn of a deletion that its copy of `_system` lacks.
    let mut deleted = Vec::new();
    for &vault in &vaults {
        let reported = other.admin().get_vault(naming(vault)).await.unwrap().into_inner();
        if reported.leader.is_some_and(|leader| leader.id != behind.to_string()) {
            delete_vault(&other, vault).await.unwrap();
            deleted.push(vault);
        }
    }
    assert!(deleted.len() > 2, "{deleted:?}");
    assert_eq!(listed(&node, namespace, false).await.len(), VAULTS, "it still lists them");
    for &vault in &deleted {
        assert_gone(node.put(vault, "b", b"1").await, "VAULT_DELETED");
        assert_gone(node.read(vault, "a").await, "VAULT_DELETED");
        // The stale node rejects local reads once its replica of the vault has applied the deletion.
        let (key, consistency) = ("a".to_owned(), Eventual.into());
        let request = v1::ReadRequest { key, consistency, ..about(vault) };
        let what = "the node with stale metadata rejects local reads";
        let is_rejected = |reply: &Result<_, Status>| {
            reply.as_ref().is_err_and(|status| why(status).1 == "VAULT_DELETED")
        };
        until(what, async || node.reads().read(request.clone()).await, is_rejected)
            .await
            .unwrap_err();
    }
    points[behind].set("").await;
    let rest = vaults.iter().filter(|vault| !deleted.contains(vault));
    for &vault in rest {
        eventually("the others can be deleted too", || delete_vault(&other, vault)).await;
    }
    until("it has caught up", || listed(&node, namespace, false), Vec::is_empty).await;
}
