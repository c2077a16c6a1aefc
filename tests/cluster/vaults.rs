//! Creating, listing and getting namespaces and vaults through every node, and creating a vault by its first write if
//! that is enabled.

use std::collections::BTreeSet;

use ledger_proto::v1::ReadConsistency::{Eventual, Linearizable};
use ledger_proto::v1::get_namespace_request::Lookup;
use ledger_types::{NamespaceId, VaultId};
use tokio::task::JoinSet;
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::harness::*;

/// IDs chosen by first writes, one through each node. IDs assigned by the cluster would soon reach the lower two.
const CHOSEN: [u64; 3] = [2, 4, 77];
/// Number of vaults in each listed namespace.
const VAULTS: [usize; 3] = [2, 1, 2];
const PAGE_ITEMS: u32 = 2;

fn batch_read(vault: VaultRef) -> v1::BatchReadRequest {
    let keys = vec!["a".to_owned(), "b".to_owned()];
    v1::BatchReadRequest { keys, consistency: Linearizable.into(), ..about(vault) }
}

/// A vault that a first write would create reads as empty.
async fn reads_as_empty(node: &Node, vault: VaultRef) {
    for consistency in [Eventual, Linearizable] {
        let (key, consistency) = ("a".to_owned(), consistency.into());
        let request = v1::ReadRequest { key, consistency, ..about(vault) };
        let reply = node.reads().read(request).await.unwrap().into_inner();
        assert_eq!((reply.value, reply.block_height), (None, 0));
    }
    let reply = node.reads().batch_read(batch_read(vault)).await.unwrap().into_inner();
    assert_eq!((reply.results.len(), reply.block_height), (2, 0));
    assert!(reply.results.iter().all(|one| !one.found && one.value.is_none()), "{reply:?}");
    let reply = node.reads().list_entities(naming(vault)).await.unwrap().into_inner();
    assert_eq!(reply, v1::ListEntitiesResponse::default());
    let reply = node.reads().list_relationships(naming(vault)).await.unwrap().into_inner();
    assert_eq!(reply, v1::ListRelationshipsResponse::default());
    let resource_type = "doc".to_owned();
    let request = v1::ListResourcesRequest { resource_type, ..about(vault) };
    let reply = node.reads().list_resources(request).await.unwrap().into_inner();
    assert_eq!(reply, v1::ListResourcesResponse::default());
    let reply = node.reads().get_tip(naming(vault)).await.unwrap().into_inner();
    assert_eq!(reply, v1::GetTipResponse::default());
}

/// The setting allows writes to create vaults, but never namespaces.
async fn writes_do_not_create_namespaces(node: &Node) {
    let nowhere = VaultRef::new(4_711, 77);
    for reply in [
        node.put(nowhere, "a", b"1").await.map(drop),
        node.read(nowhere, "a").await.map(drop),
        node.reads().batch_read(batch_read(nowhere)).await.map(drop),
        node.reads().list_entities(naming(nowhere)).await.map(drop),
        node.reads().list_relationships(naming(nowhere)).await.map(drop),
    ] {
        assert_rejected(reply, Code::NotFound, "NAMESPACE_NOT_FOUND");
    }
}

/// Concurrent first writes to a vault create it once.
async fn first_writes_may_race(nodes: &[Node], vault: VaultRef) {
    let mut writers = JoinSet::new();
    for (number, node) in nodes.iter().cloned().enumerate() {
        writers.spawn(async move {
            node.put(vault, &format!("race/{number}"), b"1").await.unwrap();
        });
    }
    writers.join_all().await;
    let request = v1::ListEntitiesRequest {
        consistency: Linearizable.into(),
        key_prefix: "race/".to_owned(),
        ..about(vault)
    };
    for node in nodes {
        let reply = node.reads().list_entities(request.clone()).await.unwrap().into_inner();
        assert_eq!(reply.entities.len(), nodes.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vault_is_created_by_first_write() {
    let cluster = Cluster::start_with(3, &[("LEDGER_AUTO_CREATE_VAULTS", "true")]).await;
    let namespace = cluster.client().await.ensure_namespace("chosen").await.unwrap();
    let of_id = |id: u64| VaultRef { namespace, vault: VaultId(id) };
    let nodes = cluster.nodes();
    for (node, chosen) in nodes.iter().zip(CHOSEN) {
        let vault = of_id(chosen);
        assert_eq!(node.put(vault, "a", b"1").await.unwrap(), 1, "the first block after genesis");
        for other in &nodes {
            assert_eq!(other.read(vault, "a").await.unwrap().as_deref(), Some(&b"1"[..]));
        }
        reads_as_empty(node, of_id(900 + chosen)).await;
        writes_do_not_create_namespaces(node).await;
    }
    first_writes_may_race(&nodes, of_id(78)).await;

    let mut drawn = Vec::new();
    for number in 0..4 {
        let request =
            v1::CreateVaultRequest { namespace_id: Some(namespace.into()), ..Default::default() };
        let reply = nodes[number % 3].admin().create_vault(request).await.unwrap().into_inner();
        drawn.push(reply.vault_id.unwrap().id);
    }
    assert_eq!(drawn, [1, 3, 5, 6], "assigned IDs skip chosen ones");
    for node in &nodes {
        // Reads have created nothing.
        list_of_vaults(node, Some(namespace), &[1, 2, 3, 4, 5, 6, 77, 78].map(of_id)).await;
    }
}

/// Waits until a node lists exactly these vaults in one response.
async fn list_of_vaults(node: &Node, namespace: Option<NamespaceId>, expected: &[VaultRef]) {
    let namespace_id = namespace.map(v1::NamespaceId::from);
    eventually("the node lists all vaults", async || {
        let request = v1::ListVaultsRequest { namespace_id, ..Default::default() };
        let reply = node.admin().list_vaults(request).await.map_err(|status| why(&status).1)?;
        let listed: Vec<VaultRef> = reply.into_inner().vaults.iter().map(vault_of).collect();
        if listed == expected { Ok(()) } else { Err(format!("{listed:?}")) }
    })
    .await;
}

fn vault_of(reported: &v1::GetVaultResponse) -> VaultRef {
    let (namespace, vault) = (reported.namespace_id.unwrap().id, reported.vault_id.unwrap().id);
    VaultRef::new(namespace.try_into().unwrap(), vault.try_into().unwrap())
}

/// Collects all pages of a list, each from a different node than the previous one.
async fn pages<T>(
    nodes: &[Node],
    first: usize,
    query: impl AsyncFn(&Node, Option<Vec<u8>>) -> (Vec<T>, Option<Vec<u8>>),
) -> Vec<T> {
    let (mut found, mut page_token) = (Vec::new(), None);
    for page in first.. {
        let (items, next) = query(&nodes[page % nodes.len()], page_token).await;
        assert!(items.len() <= PAGE_ITEMS as usize);
        found.extend(items);
        page_token = next;
        if page_token.is_none() {
            break;
        }
    }
    found
}

async fn pages_of_vaults(nodes: &[Node], first: usize) -> Vec<v1::GetVaultResponse> {
    pages(nodes, first, async |node, page_token| {
        let page_size = Some(PAGE_ITEMS);
        let request = v1::ListVaultsRequest { page_size, page_token, ..Default::default() };
        let reply = node.admin().list_vaults(request).await.unwrap().into_inner();
        (reply.vaults, reply.next_page_token)
    })
    .await
}

async fn pages_of_namespaces(nodes: &[Node], first: usize) -> Vec<v1::GetNamespaceResponse> {
    pages(nodes, first, async |node, page_token| {
        let page_size = PAGE_ITEMS;
        let request = v1::ListNamespacesRequest { page_size, page_token, ..Default::default() };
        let reply = node.admin().list_namespaces(request).await.unwrap().into_inner();
        (reply.namespaces, reply.next_page_token)
    })
    .await
}

async fn vaults_are_reported_as_listed(node: &Node, listed: &[v1::GetVaultResponse]) {
    for reported in listed {
        let vault = vault_of(reported);
        let one = node.admin().get_vault(naming(vault)).await.unwrap().into_inner();
        let expected = v1::GetVaultResponse { leader: one.leader.clone(), ..reported.clone() };
        assert_eq!(one, expected, "vault {vault}; its leader may move");
        assert_eq!((one.height, one.status()), (1, v1::VaultStatus::Active), "{one:?}");
        let nodes: BTreeSet<&str> = one.nodes.iter().map(|node| node.id.as_str()).collect();
        assert_eq!(nodes, BTreeSet::from(["0", "1", "2"]));
        let tip = node.reads().get_tip(naming(vault)).await.unwrap().into_inner();
        assert_eq!((tip.height, tip.state_root), (one.height, one.state_root));
        let policy = one.retention_policy.expect("a policy is returned");
        assert_eq!(policy.mode(), v1::BlockRetentionMode::Full);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vault_retention_truncates_history_on_every_replica() {
    const RETAINED: u64 = 20;
    // A vault's tree is flushed after 256 blocks, and only then is old state dropped.
    const BLOCKS: u64 = 600;
    let cluster = Cluster::start(3).await;
    let keeps = cluster.vaults("forgetful", 1).await[0];
    let node = cluster.node(0);
    let mode = v1::BlockRetentionMode::Compacted.into();
    let policy = v1::BlockRetentionPolicy { mode, retention_blocks: RETAINED };
    let retention_policy = Some(policy);
    let namespace_id = wire(keeps).0;
    let create = v1::CreateVaultRequest { namespace_id, retention_policy, ..Default::default() };
    let vault_id = node.admin().create_vault(create).await.unwrap().into_inner().vault_id;
    let id = vault_id.expect("it has an id").id as u64;
    let forgets = VaultRef { vault: VaultId(id), ..keeps };
    let reported = node.admin().get_vault(naming(forgets)).await.unwrap().into_inner();
    assert_eq!(reported.retention_policy, Some(policy));
    for vault in [keeps, forgets] {
        for number in 1..=BLOCKS {
            let height = node.put(vault, "key", number.to_string().as_bytes()).await.unwrap();
            assert_eq!(height, number, "each write is a block");
        }
    }
    for (node, replica) in cluster.nodes().iter().zip(cluster.replicas()) {
        let value_at = async |vault: VaultRef, at_height| {
            let key = "key".to_owned();
            let request = v1::HistoricalReadRequest { key, at_height, ..about(vault) };
            // Marked as forwarded, so that the node serves it locally or fails.
            let mut request = Request::new(request);
            request.metadata_mut().insert("ledger-forwarded", MetadataValue::from_static("1"));
            let reply = node.reads().historical_read(request).await?.into_inner();
            Ok::<_, Status>(reply.value)
        };
        wait_block(&replica, forgets, BLOCKS).await;
        let (floor, _) = assert_unavailable(value_at(forgets, 1).await);
        assert!((200..=BLOCKS - RETAINED + 1).contains(&floor), "{floor}");
        assert_eq!(assert_unavailable(value_at(forgets, floor - 1).await).0, floor);
        for height in [floor, BLOCKS - RETAINED + 1, BLOCKS] {
            let expected = height.to_string().into_bytes();
            assert_eq!(value_at(forgets, height).await.unwrap(), Some(expected));
        }
        assert_eq!(value_at(keeps, 1).await.unwrap(), Some(b"1".to_vec()));
        // Blocks are retained even at heights whose state is no longer readable.
        let block = v1::GetBlockRequest { height: 1, ..about(forgets) };
        let block = node.reads().get_block(block).await.unwrap().into_inner().block;
        assert_eq!(block.expect("it is kept").transactions.len(), 1);
    }
}

async fn namespaces_are_reported_as_listed(node: &Node, listed: &[v1::GetNamespaceResponse]) {
    let get = |lookup| async {
        let request = v1::GetNamespaceRequest { lookup: Some(lookup) };
        node.admin().get_namespace(request).await
    };
    for reported in listed {
        let by_id = get(Lookup::NamespaceId(reported.namespace_id.unwrap())).await.unwrap();
        assert_eq!(by_id.into_inner(), *reported);
        let by_name = get(Lookup::Name(reported.name.clone())).await.unwrap();
        assert_eq!(by_name.into_inner(), *reported);
        assert_eq!(reported.status(), v1::NamespaceStatus::Active);
        assert!((1..=8).contains(&reported.shard_id.unwrap().id), "{reported:?}");
        assert_eq!(reported.member_nodes.len(), 3, "{reported:?}");
        assert!(reported.created_at.is_some_and(|time| time.seconds > 0), "{reported:?}");
    }
    let rejected = get(Lookup::Name("nobody".to_owned())).await;
    assert_rejected(rejected, Code::NotFound, "NAMESPACE_NOT_FOUND");
    let vault_id = Some(v1::VaultId { id: 4_711 });
    let request = v1::GetVaultRequest { namespace_id: listed[0].namespace_id, vault_id };
    assert_rejected(node.admin().get_vault(request).await, Code::NotFound, "VAULT_NOT_FOUND");
}

/// Nine shards on three nodes are balanced: no node leads more than four or fewer than two.
pub(super) async fn leaders_are_spread(nodes: &[Node]) {
    eventually("leadership is balanced", async || {
        let mut counts = Vec::new();
        for node in nodes {
            let status = node.status().await?;
            counts.push(status.node.expect("the status has a node summary").leaders_count);
        }
        let spread = counts.iter().all(|count| (2..=4).contains(count));
        if spread && counts.iter().sum::<u64>() == 9 { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn vaults_and_namespaces_are_listed_once_and_leaders_are_spread() {
    let cluster = Cluster::start(3).await;
    let (nodes, mut vaults) = (cluster.nodes(), Vec::new());
    for (number, count) in VAULTS.into_iter().enumerate() {
        vaults.extend(cluster.vaults(&format!("listed-{number}"), count).await);
    }
    assert_eq!(vaults, [(1, 1), (1, 2), (2, 1), (3, 1), (3, 2)].map(|(n, v)| VaultRef::new(n, v)));
    for &vault in &vaults {
        nodes[0].put(vault, "a", vault.to_string().as_bytes()).await.unwrap();
    }
    cluster.level(&vaults).await;
    for node in &nodes {
        list_of_vaults(node, None, &vaults).await;
        list_of_vaults(node, Some(vaults[3].namespace), &vaults[3..]).await;
    }
    for (number, node) in nodes.iter().enumerate() {
        let listed = pages_of_vaults(&nodes, number).await;
        assert_eq!(listed.iter().map(vault_of).collect::<Vec<_>>(), vaults);
        vaults_are_reported_as_listed(node, &listed).await;
        let listed = pages_of_namespaces(&nodes, number).await;
        let names: Vec<&str> = listed.iter().map(|reported| reported.name.as_str()).collect();
        assert_eq!(names, ["listed-0", "listed-1", "listed-2"]);
        assert_eq!(listed.iter().map(|reported| reported.namespace_id.unwrap().id).max(), Some(3));
        namespaces_are_reported_as_listed(node, &listed).await;
    }
    leaders_are_spread(&nodes).await;
}
