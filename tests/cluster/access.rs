//! Authorization: client certificates, roles, the node's local socket, and the endpoints that remain public.

use std::fs;
use std::path::Path;

use ledger_client::{ClientConfig, ClientError, Consistency, Reason, TrustSource, VerifiedOptions};
use ledger_proto::method;
use ledger_types::access::{AccessScope, Permission};
use ledger_types::{NamespaceId, StateKey};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, Value};

use super::command_line::Tool;
use super::elastic_nodes::{SPEED, placed, wait_three_voters};
use super::harness::*;
use super::raw_call::{Line, ServerResponse, frame};

fn not_permitted() -> (Code, String) {
    (Code::PermissionDenied, "NOT_PERMITTED".to_owned())
}

/// Generates development certificates and returns their directory.
fn certificates(folder: &Path, name: &str) -> String {
    let tool = Tool::offline(folder);
    let made = tool.json(&format!("certs dev {name}"));
    assert_eq!(made["node"], format!("{name}/node"));
    tool.rejects(&format!("certs dev {name}"), 1, &["exists"]);
    folder.join(name).display().to_string()
}

fn config(addresses: Vec<String>, tls_dir: &str) -> ClientConfig {
    let mut config = ClientConfig::new(addresses);
    config.tls_dir = Some(tls_dir.into());
    config.retry.backoff_max = Duration::from_millis(100);
    config
}

fn reason<T: std::fmt::Debug>(outcome: Result<T, ClientError>) -> Reason {
    let error = outcome.unwrap_err();
    error.reason().cloned().unwrap_or_else(|| panic!("{error}"))
}

fn protected_methods() -> Vec<(MethodDescriptor, &'static method::Rpc)> {
    let pool = DescriptorPool::decode(ledger_proto::FILE_DESCRIPTOR_SET).unwrap();
    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let with_row = methods.map(|method| {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        (method, method::find(&path).unwrap())
    });
    with_row.filter(|(_, rpc)| rpc.permission != Permission::Anyone).collect()
}

pub(super) async fn rejection(line: &Line, rpc: &method::Rpc, body: Vec<u8>) -> Status {
    match line.call(rpc.path, frame(&body), &[], rpc.has_response_stream).await {
        Ok(ServerResponse::Status(status)) => status,
        _ => panic!("{} was not rejected", rpc.path),
    }
}

/// Asserts that every vault-scoped method rejects a vault on which the caller has no role.
async fn assert_other_vaults_are_denied(line: &Line, other: VaultRef) {
    let mut checked = 0;
    for (method, rpc) in protected_methods().iter().filter(|(method, rpc)| {
        // Client streams are rejected per message.
        rpc.names_vault && !method.is_client_streaming() && rpc.permission != Permission::AnyRole
    }) {
        let mut message = DynamicMessage::new(method.input());
        for (field, id) in [("namespace_id", other.namespace.0), ("vault_id", other.vault.0)] {
            let Some(field) = method.input().get_field_by_name(field) else { continue };
            let mut inner = DynamicMessage::new(field.kind().as_message().unwrap().clone());
            inner.set_field_by_name("id", Value::I64(id.cast_signed()));
            message.set_field(&field, Value::Message(inner));
        }
        let status = rejection(line, rpc, message.encode_to_vec()).await;
        assert_eq!(why(&status), not_permitted(), "{}: {status:?}", rpc.path);
        checked += 1;
    }
    assert!(checked > 30, "{checked}");
}

/// A node whose store cannot be opened has no token, so this method takes a MAC keyed by the join secret instead. See
/// `quorum_report_requires_join_secret`.
pub(super) const CHECK_QUORUMS: &str = "/ledger.internal.v1.StoreReplacement/CheckQuorums";

/// Asserts that node-to-node methods reject callers without node credentials.
async fn assert_peer_methods_need_credentials(line: &Line) {
    let is_protected = |rpc: &&method::Rpc| {
        let peer = rpc.path.strip_prefix("/ledger.internal.v1.Peer/");
        let is_open = |one: &str| !one.starts_with("Lookup") && one != "Directory";
        rpc.permission == Permission::Member
            && !peer.is_some_and(is_open)
            && rpc.path != CHECK_QUORUMS
    };
    let protected: Vec<_> = method::ALL.iter().filter(is_protected).collect();
    assert!(protected.len() > 10, "{}", protected.len());
    for rpc in protected {
        let status = rejection(line, rpc, Vec::new()).await;
        assert_eq!(why(&status), not_permitted(), "{}: {status:?}", rpc.path);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn authorization_enforces_grants() {
    if !may_run_without_authorization() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let directory = certificates(folder.path(), "certs");
    let node = format!("{directory}/node");
    let mut cluster = Cluster::start_as(3, |spec| {
        spec.environment.push(("LEDGER_TLS_DIR".to_owned(), node.clone()));
        set_join_secret(folder.path(), spec);
    })
    .await;
    let vaults = cluster.vaults("acme", 2).await;
    let (own, other) = (vaults[0], vaults[1]);
    let tool = Tool::at(folder.path(), &cluster);

    assert_eq!(tool.json("access whoami")["identity"], "plaintext");
    assert_eq!(tool.json("access whoami --tls certs/admin")["identity"], "cert:admin");
    tool.rejects("access enable", 1, &["would lock out"]);
    tool.reports("access grant admin cert:admin");
    tool.reports("access grant writer cert:writer -n acme -v 1");
    let writer = tool.json("access whoami --tls certs/writer");
    assert_eq!(writer["grants"][0]["on"], format!("{own}"), "{writer}");
    tool.reports("access remove cert:writer -n acme -v 1");
    tool.reports(&format!("access grant writer plaintext -n acme -v {}", own.vault));
    tool.rejects("access enable", 1, &["would lock out"]);
    tool.reports("access enable --tls certs/admin");
    tool.rejects(
        "access remove cert:admin --tls certs/admin",
        1,
        &["permanent cluster-wide admin"],
    );

    // Every node treats plaintext clients as writers of one vault.
    for server in &cluster.servers {
        let line = Line::open(&server.address()).await;
        let list = method::LIST_GRANTS.rpc();
        let closed = async || match why(&rejection(&line, &list, Vec::new()).await) {
            rejected if rejected == not_permitted() => Ok(()),
            other => Err(other),
        };
        eventually("the node enforces authorization", closed).await;
        assert_other_vaults_are_denied(&line, other).await;
        assert_peer_methods_need_credentials(&line).await;
        for path in ["/", "/page/vaults", "/log/ns/1/vault/0/0/checkpoint"] {
            assert_eq!(server.http_get(path).await.unwrap().0, 403, "{path}");
        }
        assert_eq!(server.http_get("/readyz").await.unwrap().0, 200);
    }
    assert!(cluster.metric(0, "ledger_authorization_enabled").await > 0.0);
    assert_writer_is_limited_to_its_vault(&cluster, own, other).await;
    assert_client_certificates_authenticate(&cluster, &directory, own, other).await;

    // A restarted node enforces authorization before it has contacted its peers.
    (0..3).for_each(|number| cluster.servers[number].kill());
    cluster.servers[2].resume().unwrap();
    eventually("an isolated node applies its stored grants", async || {
        cluster.node(2).status().await
    })
    .await;
    let line = Line::open(&cluster.servers[2].address()).await;
    assert_eq!(
        why(&rejection(&line, &method::LIST_GRANTS.rpc(), Vec::new()).await),
        not_permitted()
    );
    for number in [0, 1] {
        cluster.servers[number].resume().unwrap();
    }
    cluster.assert_ready().await;

    // Callers on a node's local socket have full access.
    let data = cluster.servers[1].spec().data_dir.display().to_string();
    let local = Tool::offline(folder.path());
    assert_eq!(local.json(&format!("access whoami --data-dir {data}"))["identity"], "local");
    local.reports(&format!("access disable --data-dir {data}"));
    let open = async || tool.tries("access list");
    eventually("authorization is disabled again", open).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn authorization_allows_voter_replacement() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_as(3, |spec| {
        // As in Kubernetes pods, the advertised address differs from the listen address.
        let advertised = format!("localhost:{}", spec.grpc_addr.port());
        spec.environment.push(("LEDGER_ADVERTISE_ADDR".to_owned(), advertised));
        spec.environment.push((SPEED.0.to_owned(), SPEED.1.to_owned()));
        set_join_secret(folder.path(), spec);
    })
    .await;
    cluster.close().await;
    let secret = folder.path().join("join-secret").display().to_string();
    cluster.add("3", &[SPEED, ("LEDGER_JOIN_SECRET_FILE", &secret)]).await;
    let tool = Tool::at(folder.path(), &cluster);
    let leave = async || tool.try_json("node decommission 0 --yes --wait");
    placed("the newcomer takes replicas", leave).await;
    wait_three_voters(&cluster.client().await, &["0"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_rejects_clients_until_it_learns_the_access_mode() {
    if !may_run_without_authorization() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_as(3, |spec| set_join_secret(folder.path(), spec)).await;
    cluster.servers[2].kill();
    cluster.close().await;
    (0..2).for_each(|number| cluster.servers[number].kill());
    cluster.servers[2].resume().unwrap();
    let rejected = async || match cluster.node(2).status().await {
        Err(status) if status.contains("authorization state is not loaded") => Ok(()),
        other => Err(format!("{other:?}")),
    };
    eventually("the node does not trust its stale metadata", rejected).await;
    (0..2).for_each(|number| cluster.servers[number].resume().unwrap());
    cluster.assert_ready().await;
    assert!(cluster.metric(2, "ledger_authorization_enabled").await > 0.0);
}

/// Asserts that a writer can write only to its own vault, including through forwarding and streams.
async fn assert_writer_is_limited_to_its_vault(cluster: &Cluster, own: VaultRef, other: VaultRef) {
    for node in cluster.nodes() {
        node.put_with_retry(own, "a", b"1").await;
        assert_eq!(node.read(own, "a").await.unwrap().as_deref(), Some(&b"1"[..]));
        let rejected = node.put(other, "a", b"1").await;
        assert_rejected(rejected, Code::PermissionDenied, "NOT_PERMITTED");
        let messages = [(1, own), (2, other)].map(|(correlation_id, vault)| {
            let write = Some(write_request(vault, vec![set("b", b"1")]));
            v1::WriteStreamRequest { correlation_id, write, timeout_ms: 0 }
        });
        let mut stream =
            node.ledger().write_stream(tokio_stream::iter(messages)).await.unwrap().into_inner();
        let mut rejections = Vec::new();
        while let Some(reply) = stream.message().await.unwrap() {
            if let Some(v1::write_stream_response::Result::Refusal(rejection)) = reply.result {
                rejections.push((reply.correlation_id, rejection.reason));
            }
        }
        assert_eq!(rejections, [(2, "NOT_PERMITTED".to_owned())]);
        let [begin, _] = import_of(other, "import", 1, "", b"");
        let rejected = node.ledger().import_bulk(tokio_stream::once(begin)).await;
        assert_rejected(rejected, Code::PermissionDenied, "NOT_PERMITTED");
    }
}

/// `tenant`, and clients without a certificate, have a role on one vault of `acme`.
async fn tenants_prove_only_their_own_name(
    cluster: &Cluster,
    admin: &Client,
    tenant: &Client,
    acme: NamespaceId,
) {
    let rival = admin.ensure_namespace("rival").await.unwrap();
    assert_eq!(tenant.verified_namespace_id("acme").await.unwrap(), acme);
    for name in ["rival", "unused"] {
        assert_eq!(reason(tenant.verified_namespace_id(name).await), Reason::NotPermitted);
    }
    assert_eq!(reason(tenant.verified_namespace_name(rival).await), Reason::NotPermitted);
    let (own, newest) = ("namespace-name/acme", VerifiedOptions::default());
    let absent = format!("namespace/0{acme}");
    for (keys, options) in [
        (vec![own, "namespace-name/rival"], newest),
        (vec![&absent], newest),
        (vec![own], VerifiedOptions::at_height(1)),
    ] {
        let keys: Vec<_> = keys.into_iter().map(StateKey::entity).collect();
        let read = tenant.verified_get(VaultRef::SYSTEM, &keys, options).await;
        assert_eq!(reason(read), Reason::NotPermitted, "{keys:?}");
    }
    let tool = Tool::of(cluster);
    for namespace in ["acme".to_owned(), acme.to_string()] {
        let read = tool.json(&format!("--trust-on-first-use get -n {namespace} -v 1 --key a"));
        assert_eq!(read["namespace_name"], "acme", "{read}");
    }
    // Reassign the name to another tenant.
    admin.rename_namespace(acme, "renamed").await.unwrap();
    admin.rename_namespace(rival, "acme").await.unwrap();
    assert_eq!(tenant.verified_namespace_id("renamed").await.unwrap(), acme);
    tool.rejects("get -n acme -v 1 --key a", 1, &["you have no role in it"]);
}

/// Asserts that clients with certificates can verify reads, lose access when a grant is removed, and need a trusted CA.
async fn assert_client_certificates_authenticate(
    cluster: &Cluster,
    directory: &str,
    own: VaultRef,
    other: VaultRef,
) {
    let admin = Client::connect(config(cluster.addresses(), &format!("{directory}/admin")));
    let admin = admin.await.unwrap();
    let grant = |vault: VaultRef, role: v1::Role| {
        let (namespace_id, vault_id) = wire(vault);
        let identity = "cert:reader".to_owned();
        v1::Grant { identity, role: role.into(), namespace_id, vault_id, ..Default::default() }
    };
    admin.set_grant(grant(other, v1::Role::Reader)).await.unwrap();
    let granted = admin.grants().await.unwrap().grants;
    assert!(granted.iter().any(|one| one.granted_by == "cert:admin"), "{granted:?}");

    let state = tempfile::tempdir().unwrap();
    let mut reading = config(cluster.addresses(), &format!("{directory}/reader"));
    (reading.trust, reading.state_dir) = (TrustSource::FirstUse, Some(state.path().to_owned()));
    let reader = Client::connect(reading).await.unwrap();
    let keys = [StateKey::entity("a")];
    let verified = async || reader.verified_get(other, &keys, Default::default()).await.map(|_| ());
    eventually("a reader verifies what it reads", verified).await;
    let unread = reader.read(own, "a", Consistency::Eventual).await;
    assert_eq!(reason(unread), Reason::NotPermitted);
    // A verifying client may read the metadata that verification needs, and no other.
    let secret = [StateKey::entity("sequence/namespace")];
    let unread = reader.verified_get(VaultRef::SYSTEM, &secret, Default::default()).await;
    assert_eq!(reason(unread), Reason::NotPermitted);
    tenants_prove_only_their_own_name(cluster, &admin, &reader, other.namespace).await;
    let mut watch = reader.watch_blocks(other, 1);
    let received = tokio::spawn(async move {
        loop {
            if let Err(error) = watch.next().await {
                return error;
            }
        }
    });
    let scope = AccessScope::Vault(other);
    admin.remove_grant("cert:reader", scope).await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(30), received).await.unwrap().unwrap();
    assert_eq!(ended.reason(), Some(&Reason::NotPermitted), "{ended}");

    // Nodes reload certificates automatically, and then no longer trust the previous CA.
    let outsiders = certificates(Path::new(directory).parent().unwrap(), "others");
    let outsider = || config(cluster.addresses(), &format!("{outsiders}/admin"));
    assert!(
        Client::connect(outsider()).await.is_err(),
        "the nodes' certificates are from another CA"
    );
    for file in ["tls.crt", "tls.key", "ca.crt"] {
        fs::copy(format!("{outsiders}/node/{file}"), format!("{directory}/node/{file}")).unwrap();
    }
    let connected = async || Client::connect(outsider()).await.map(|_| ());
    eventually("the nodes have new certificates", connected).await;
}
