//! The methods used only by clients published since May 2026: organizations, vaults with slugs, single relationship
//! checks, and leader watches. `tests/interop` runs such a client.

use std::collections::BTreeSet;

use ledger_proto::v1::organization_service_client::OrganizationServiceClient;
use ledger_proto::v1::system_discovery_service_client::SystemDiscoveryServiceClient;
use ledger_proto::v1::vault_service_client::VaultServiceClient;
use tonic::Streaming;
use tonic::transport::Channel;
use tonic_types::StatusExt as _;

use super::harness::*;
use super::raw_call;

/// Snowflake-style IDs, as published clients generate them: time, worker and counter.
const ORGANIZATION: u64 = 390_000_000_000_000_001;
const VAULT: i64 = 390_000_000_000_000_002;

fn organizations(node: &Node) -> OrganizationServiceClient<Channel> {
    OrganizationServiceClient::new(node.channel.clone())
}

fn vaults(node: &Node) -> VaultServiceClient<Channel> {
    VaultServiceClient::new(node.channel.clone())
}

fn slug(slug: u64) -> Option<v1::OrganizationSlug> {
    Some(v1::OrganizationSlug { slug })
}

fn create_request(name: &str, id: u64) -> v1::CreateOrganizationRequest {
    v1::CreateOrganizationRequest {
        name: name.to_owned(),
        region: "global".to_owned(),
        tier: Some(v1::OrganizationTier::Free.into()),
        caller: Some(v1::UserSlug { slug: 42 }),
        slug: slug(id),
    }
}

fn rename_request(id: u64, name: &str) -> v1::UpdateOrganizationRequest {
    v1::UpdateOrganizationRequest { slug: slug(id), caller: None, name: Some(name.to_owned()) }
}

/// The field for which an invalid request was rejected.
fn field(status: &Status) -> String {
    let (code, reason) = why(status);
    assert_eq!(code, Code::InvalidArgument, "{status:?}");
    assert!(["INVALID_ARGUMENT", "LIMIT_EXCEEDED"].contains(&reason.as_str()), "{status:?}");
    status.get_details_bad_request().unwrap().field_violations[0].field.clone()
}

async fn organizations_are_created_once_and_renamed(nodes: &[Node]) {
    for node in nodes {
        let made =
            organizations(node).create_organization(create_request("acme", ORGANIZATION)).await;
        let made = made.unwrap().into_inner();
        assert!(made.slug == slug(ORGANIZATION) && made.status() == v1::OrganizationStatus::Active);
        assert_eq!((made.region.as_str(), made.member_nodes.len()), ("global", 3));
    }
    for (name, id) in [("globex", ORGANIZATION), ("acme", ORGANIZATION + 7)] {
        let rejected = organizations(&nodes[0]).create_organization(create_request(name, id)).await;
        assert_rejected(rejected, Code::AlreadyExists, "NAMESPACE_EXISTS");
    }
    let own = v1::CreateOrganizationRequest { slug: None, ..create_request("own", 0) };
    let own = organizations(&nodes[1]).create_organization(own).await.unwrap().into_inner().slug;
    assert_eq!(own, slug(1), "without a slug the next number is taken");
    let region = "us-east-va".to_owned();
    for (wanted, request) in [
        ("region", v1::CreateOrganizationRequest { region, ..create_request("b", 5) }),
        ("tier", v1::CreateOrganizationRequest { tier: Some(3), ..create_request("b", 5) }),
        ("slug", create_request("b", 0)),
        ("name", create_request("", 5)),
    ] {
        let rejected = organizations(&nodes[2]).create_organization(request).await.unwrap_err();
        assert_eq!(field(&rejected), wanted, "{rejected:?}");
    }

    let request = rename_request(ORGANIZATION, "initech");
    let renamed = organizations(&nodes[2]).update_organization(request).await;
    let renamed = renamed.unwrap().into_inner();
    assert_eq!((renamed.name.as_str(), renamed.config_version), ("initech", 2));
    let rejected =
        organizations(&nodes[0]).update_organization(rename_request(ORGANIZATION, "own")).await;
    assert_rejected(rejected, Code::AlreadyExists, "NAMESPACE_EXISTS");
    let rejected =
        organizations(&nodes[0]).update_organization(rename_request(4_711, "hooli")).await;
    assert_eq!(rejected.unwrap_err().code(), Code::NotFound);
    for node in nodes {
        eventually("every node has the new name", async || {
            let lookup = v1::get_namespace_request::Lookup::Name("initech".to_owned());
            let request = v1::GetNamespaceRequest { lookup: Some(lookup) };
            node.admin().get_namespace(request).await.map_err(|status| why(&status))
        })
        .await;
        let request = v1::GetOrganizationRequest { slug: slug(ORGANIZATION), caller: None };
        let found = organizations(node).get_organization(request).await.unwrap().into_inner();
        assert_eq!((found.name.as_str(), found.region.as_str()), ("initech", "global"));
    }
}

/// The organization's vaults, in pages of one.
async fn vaults_in_pages(node: &Node) -> Vec<v1::VaultId> {
    let namespace_id = Some(v1::NamespaceId { id: ORGANIZATION as i64 });
    let (mut listed, mut page_token) = (Vec::new(), None);
    loop {
        let request =
            v1::ListVaultPagesRequest { page_token, page_size: 1, namespace_id, caller: None };
        let page = vaults(node).list_vaults(request).await.unwrap().into_inner();
        assert_eq!(page.vaults.len(), 1);
        listed.extend(page.vaults.into_iter().filter_map(|vault| vault.vault_id));
        page_token = page.next_page_token;
        if page_token.is_none() {
            return listed;
        }
    }
}

/// Creates a vault twice under one slug, and another one.
async fn vaults_are_created_once_and_listed_in_pages(node: &Node) -> VaultRef {
    let namespace_id = Some(v1::NamespaceId { id: ORGANIZATION as i64 });
    let chosen = Some(v1::VaultId { id: VAULT });
    let request = v1::CreateVaultRequest { namespace_id, slug: chosen, ..Default::default() };
    for _ in 0..2 {
        let made = vaults(node).create_vault(request.clone()).await.unwrap().into_inner();
        assert_eq!(made.vault_id, chosen);
        assert_eq!(made.genesis.unwrap().block_hash.unwrap().value.len(), 32);
    }
    let both = v1::CreateVaultRequest { vault_id: chosen, ..request };
    assert_eq!(field(&vaults(node).create_vault(both).await.unwrap_err()), "slug");
    let another = v1::CreateVaultRequest { namespace_id, ..Default::default() };
    vaults(node).create_vault(another).await.unwrap();

    let both = [v1::VaultId { id: 1 }, v1::VaultId { id: VAULT }];
    let what = "the node's copy of the metadata has both vaults";
    until(what, || vaults_in_pages(node), |listed| *listed == both).await;
    let too_many = v1::ListVaultPagesRequest { page_size: 10_001, ..Default::default() };
    assert_eq!(field(&vaults(node).list_vaults(too_many).await.unwrap_err()), "page_size");
    let too_many = v1::ListOrganizationsRequest { page_size: 10_001, ..Default::default() };
    let rejected = organizations(node).list_organizations(too_many).await.unwrap_err();
    assert_eq!(field(&rejected), "page_size");
    let forged = Some(vec![7; 64]);
    let forged = v1::ListOrganizationsRequest { page_token: forged, ..Default::default() };
    let rejected = organizations(node).list_organizations(forged).await;
    assert_rejected(rejected, Code::InvalidArgument, "INVALID_PAGE_TOKEN");
    VaultRef::new(ORGANIZATION, VAULT as u64)
}

async fn vault_retention_can_be_updated(nodes: &[Node], vault: VaultRef) {
    let update = |mode: v1::BlockRetentionMode, retention_blocks| v1::UpdateVaultRequest {
        retention_policy: Some(v1::BlockRetentionPolicy { mode: mode.into(), retention_blocks }),
        caller: None,
        ..about(vault)
    };
    for (mode, blocks) in
        [(v1::BlockRetentionMode::Compacted, 9), (v1::BlockRetentionMode::Full, 0)]
    {
        let wanted = update(mode, blocks);
        vaults(&nodes[0]).update_vault(wanted).await.unwrap();
        for node in nodes {
            eventually("every replica has the retention", async || {
                let found = vaults(node).get_vault(naming(vault)).await;
                let policy =
                    found.map_err(|status| status.to_string())?.into_inner().retention_policy;
                if policy == wanted.retention_policy { Ok(()) } else { Err(format!("{policy:?}")) }
            })
            .await;
        }
    }
    let nothing_kept = update(v1::BlockRetentionMode::Compacted, 0);
    let rejected = vaults(&nodes[0]).update_vault(nothing_kept).await.unwrap_err();
    assert_eq!(field(&rejected), "retention_policy.retention_blocks");
    let own = v1::UpdateVaultRequest { namespace_id: wire(vault).0, ..Default::default() };
    assert_eq!(field(&vaults(&nodes[0]).update_vault(own).await.unwrap_err()), "vault_id");
}

async fn relationships_are_checked_one_by_one(nodes: &[Node], vault: VaultRef) {
    nodes[0].write(vault, vec![grant("doc:1", "viewer", "user:ann")]).await;
    let request = |subject: &str| v1::CheckRelationshipRequest {
        resource: "doc:1".to_owned(),
        relation: "viewer".to_owned(),
        subject: subject.to_owned(),
        consistency: v1::ReadConsistency::Linearizable.into(),
        ..about(vault)
    };
    for node in nodes {
        for (subject, exists) in [("user:ann", true), ("user:an", false)] {
            let found = node.reads().check_relationship(request(subject)).await.unwrap();
            let expected = v1::CheckRelationshipResponse { exists, checked_at_height: 1 };
            assert_eq!(found.into_inner(), expected, "{subject}");
        }
        let rejected = node.reads().check_relationship(request("")).await.unwrap_err();
        assert_eq!(field(&rejected), "subject");
    }
    let vault_id = Some(v1::VaultId { id: 4_711 });
    let nowhere = v1::CheckRelationshipRequest { vault_id, ..request("user:ann") };
    let rejected = nodes[0].reads().check_relationship(nowhere).await;
    assert_rejected(rejected, Code::NotFound, "VAULT_NOT_FOUND");
}

async fn organization_deletion_deletes_namespace(node: &Node) {
    let delete = || v1::DeleteOrganizationRequest { slug: slug(ORGANIZATION), caller: None };
    let rejected = organizations(node).delete_organization(delete()).await;
    assert_rejected(rejected, Code::FailedPrecondition, "NAMESPACE_NOT_EMPTY");
    for id in [1, VAULT] {
        vaults(node).delete_vault(naming(VaultRef::new(ORGANIZATION, id as u64))).await.unwrap();
    }
    let deleted = organizations(node).delete_organization(delete()).await.unwrap().into_inner();
    assert!(deleted.deleted_at.is_some() && deleted.retention_days == 30, "{deleted:?}");
    let again =
        organizations(node).create_organization(create_request("initech", ORGANIZATION)).await;
    assert_eq!(why(&again.unwrap_err()).1, "NAMESPACE_DELETED");
}

async fn unsupported_services_name_alternatives(address: &str) {
    for path in [
        "UserService/CreateUser",
        "AppService/CreateApp",
        "TokenService/CreateVaultToken",
        "InvitationService/AcceptInvitation",
        "SchemaService/DeploySchema",
        "OrganizationService/ListOrganizationMembers",
    ] {
        let status = raw_call::call(address, &format!("/ledger.v1.{path}"), &[], &[]).await;
        assert_why(&status, Code::Unimplemented, "NOT_OFFERED");
        assert!(status.message().contains("keep"), "{status:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn organization_api_serves_published_clients() {
    let cluster = Cluster::start(3).await;
    let nodes = cluster.nodes();
    organizations_are_created_once_and_renamed(&nodes).await;
    let vault = vaults_are_created_once_and_listed_in_pages(&nodes[1]).await;
    vault_retention_can_be_updated(&nodes, vault).await;
    relationships_are_checked_one_by_one(&nodes, vault).await;
    organization_deletion_deletes_namespace(&nodes[2]).await;
    unsupported_services_name_alternatives(&cluster.addresses()[0]).await;
}

type Leaders = Streaming<v1::LeaderUpdate>;

async fn watch(node: &Node, vault: Option<VaultRef>) -> Result<Leaders, Status> {
    let (namespace_id, vault_id) = vault.map_or((None, None), wire);
    let request = v1::WatchLeaderRequest { region: "global".to_owned(), namespace_id, vault_id };
    let mut discovery = SystemDiscoveryServiceClient::new(node.channel.clone());
    Ok(discovery.watch_leader(request).await?.into_inner())
}

/// The next leader that a watch reports, skipping updates without a leader. Asserts that terms never decrease.
async fn next_leader(leaders: &mut Leaders, after: u64) -> v1::LeaderUpdate {
    let mut term = after;
    loop {
        let next = tokio::time::timeout(WAIT_MAX, leaders.message()).await.expect("a leader");
        let next = next.unwrap().expect("a watch does not end by itself");
        assert!(next.raft_term >= term, "{next:?} after term {term}");
        term = next.raft_term;
        if !next.endpoint.is_empty() {
            return next;
        }
        assert_eq!(next.leader_node_id, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_watch_follows_failover_and_is_limited_per_client() {
    const PER_CLIENT: usize = 204;
    let mut cluster = Cluster::start_with(3, &[("LEDGER_CLIENT_SHARE_PERCENT", "10")]).await;
    let vault = cluster.vaults("led", 1).await[0];
    let mut watches = Vec::new();
    let mut endpoints = BTreeSet::new();
    let mut first = v1::LeaderUpdate::default();
    for node in cluster.nodes() {
        let mut leaders = watch(&node, Some(vault)).await.unwrap();
        first = next_leader(&mut leaders, 0).await;
        endpoints.insert(first.endpoint.clone());
        watches.push(leaders);
    }
    assert_eq!(endpoints.len(), 1, "all nodes agree: {endpoints:?}");
    let leads = |address: &String| first.endpoint == format!("http://{address}");
    let leader = cluster.addresses().iter().position(leads).expect("it is one of the nodes");
    cluster.servers[leader].kill();
    watches.remove(leader);
    for leaders in &mut watches {
        let next = next_leader(leaders, first.raft_term).await;
        assert!(next.raft_term > first.raft_term && next.endpoint != first.endpoint, "{next:?}");
        assert_ne!(next.leader_node_id, first.leader_node_id);
        let address = next.endpoint.strip_prefix("http://").unwrap();
        Node::at(address).put_with_retry(vault, "led", b"1").await;
    }

    // Watches of `_system` count like all others.
    let node = cluster.node((leader + 1) % 3);
    let mut system = watch(&node, None).await.unwrap();
    next_leader(&mut system, 0).await;
    let mut open = vec![system];
    for _ in open.len() + 1..PER_CLIENT {
        open.push(watch(&node, None).await.unwrap());
    }
    let rejected = watch(&node, Some(vault)).await;
    let rejected = assert_rejected(rejected, Code::ResourceExhausted, "TOO_MANY_WATCHES");
    assert_eq!(facts_of(&rejected)["limit"], "watches_per_client_max");
    let mut discovery = SystemDiscoveryServiceClient::new(node.channel.clone());
    let elsewhere =
        v1::WatchLeaderRequest { region: "ie-east-dublin".into(), ..Default::default() };
    assert_eq!(field(&discovery.watch_leader(elsewhere).await.unwrap_err()), "region");
}
