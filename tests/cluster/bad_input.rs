//! Invalid requests: each gets its own typed error, changes nothing, and leaves the node ready.

use ledger_proto::v1::set_condition::Condition;
use prost::Message as _;

use super::harness::*;
use super::raw_call;

const KEY_BYTES_MAX: usize = 1024;
const VALUE_BYTES_MAX: usize = 1024 * 1024;
const OPERATIONS_MAX: usize = 10_000;

/// Asserts that the error has the limit's name, its value, and the request's value.
#[track_caller]
fn assert_limit<T>(reply: Result<T, Status>, limit: &str, max: usize, actual: usize) {
    let status = assert_rejected(reply, Code::InvalidArgument, "LIMIT_EXCEEDED");
    let facts = facts_of(&status);
    let reported = [&*facts["limit"], &*facts["max"], &*facts["actual"]];
    assert_eq!(reported, [limit, &max.to_string(), &actual.to_string()]);
}

async fn sizes_are_bounded(node: &Node, vault: VaultRef) {
    let (long, part) = ("k".repeat(KEY_BYTES_MAX + 1), "p".repeat(KEY_BYTES_MAX));
    let (large, many) = (vec![7; VALUE_BYTES_MAX + 1], vec![set("k", b""); OPERATIONS_MAX + 1]);
    for (operations, limit, max, actual) in [
        (vec![set(&long, b"")], "key_bytes_max", KEY_BYTES_MAX, KEY_BYTES_MAX + 1),
        (vec![set("k", &large)], "value_bytes_max", VALUE_BYTES_MAX, VALUE_BYTES_MAX + 1),
        (many, "operations_max", OPERATIONS_MAX, OPERATIONS_MAX + 1),
        (vec![grant(&part, "r", &part)], "state_key_bytes_max", 2048, 2 * KEY_BYTES_MAX + 4),
    ] {
        assert_limit(node.send(write_request(vault, operations)).await, limit, max, actual);
    }
    let half = v1::BatchWriteOperation { operations: vec![set("k", b""); OPERATIONS_MAX / 2 + 1] };
    let batch = v1::BatchWriteRequest {
        client_id: client_id("black-box"),
        idempotency_key: vec![1; 16],
        operations: vec![half.clone(), half],
        ..about(vault)
    };
    let reply = node.writes().batch_write(batch).await;
    assert_limit(reply, "operations_max", OPERATIONS_MAX, OPERATIONS_MAX + 2);
    let values = (0..9).map(|number| set(&format!("k{number}"), &large[1..])).collect();
    let reply = node.send(write_request(vault, values)).await;
    assert_rejected(reply, Code::InvalidArgument, "REQUEST_TOO_LARGE");
    let keys = vec!["k".to_owned(); 1_001];
    let request = v1::BatchReadRequest { keys, ..about(vault) };
    assert_limit(node.reads().batch_read(request).await, "keys_per_read_max", 1_000, 1_001);
}

async fn text_is_checked(node: &Node, vault: VaultRef) {
    let cases = [
        (vec![set("a\0b", b"")], "operations[0].key"),
        (vec![set("fine", b""), set("", b"")], "operations[1].key"),
        (vec![grant("doc:1\0", "viewer", "user:a")], "operations[0].resource"),
        (vec![grant("doc:1", "vie\0wer", "user:a")], "operations[0].relation"),
        (vec![grant("doc:1", "", "user:a")], "operations[0].relation"),
        (vec![grant("doc:1", "viewer", "")], "operations[0].subject"),
    ];
    for (operations, field) in cases {
        assert_field(node.send(write_request(vault, operations)).await, field);
    }
    let nothing = v1::Operation { op: None };
    let expire = v1::ExpireEntity { key: "k".to_owned(), expired_at: 1 };
    let expire = v1::Operation { op: Some(v1::operation::Op::ExpireEntity(expire)) };
    for operation in [nothing, expire] {
        let reply = node.send(write_request(vault, vec![operation])).await;
        assert_rejected(reply, Code::InvalidArgument, "INVALID_ARGUMENT");
    }
    assert_field(node.send(write_request(vault, Vec::new())).await, "operations");
}

async fn ids_are_checked(node: &Node, vault: VaultRef) {
    let unknown_vault = VaultRef::new(vault.namespace.0, 4_711);
    let unknown_namespace = VaultRef::new(4_711, 1);
    for (place, reason) in
        [(unknown_vault, "VAULT_NOT_FOUND"), (unknown_namespace, "NAMESPACE_NOT_FOUND")]
    {
        let watch = v1::WatchBlocksRequest { start_height: 1, ..about(place) };
        let get = v1::VerifiedGetRequest { keys: entity_keys(["k"]), ..about(place) };
        for reply in [
            node.put(place, "k", b"").await.map(drop),
            node.read(place, "k").await.map(drop),
            node.reads().get_tip(naming(place)).await.map(drop),
            node.reads().watch_blocks(watch).await.map(drop),
            node.ledger().verified_get(get).await.map(drop),
        ] {
            assert_rejected(reply, Code::NotFound, reason);
        }
    }
    let mut negative = write_request(vault, vec![set("k", b"")]);
    negative.vault_id = Some(v1::VaultId { id: -1 });
    assert_field(node.send(negative).await, "vault_id");
    let mut missing = write_request(vault, vec![set("k", b"")]);
    missing.namespace_id = None;
    assert_field(node.send(missing).await, "namespace_id");
    let system = write_request(VaultRef::SYSTEM, vec![set("k", b"")]);
    assert_rejected(node.send(system).await, Code::PermissionDenied, "SYSTEM_NAMESPACE");
    let watch = v1::WatchBlocksRequest { start_height: 0, ..about(vault) };
    assert_field(node.reads().watch_blocks(watch).await, "start_height");
}

async fn retries_are_recognised_by_their_key(node: &Node, vault: VaultRef) {
    for length in [0, 15, 17] {
        let mut request = write_request(vault, vec![set("k", b"")]);
        request.idempotency_key = vec![7; length];
        assert_field(node.send(request).await, "idempotency_key");
    }
    let mut both = write_request(vault, vec![set("k", b"")]);
    both.sequence = Some(1);
    assert_rejected(node.send(both).await, Code::InvalidArgument, "INVALID_ARGUMENT");
    let mut nobody = write_request(vault, vec![set("k", b"")]);
    nobody.client_id = Some(v1::ClientId { id: "c".repeat(257) });
    assert_limit(node.send(nobody).await, "client_id_bytes_max", 256, 257);
}

/// Checks that a reused idempotency key and failed conditions return typed errors and have no effect.
async fn rejections_report_why(node: &Node, vault: VaultRef) {
    let first = write_request(vault, vec![set("r", b"1")]);
    let success = node.send(first.clone()).await.unwrap();
    let other = v1::WriteRequest { operations: vec![set("r", b"2")], ..first };
    let error = node.rejection(other).await;
    assert_eq!(error.code(), v1::WriteErrorCode::IdempotencyKeyReused);
    assert_eq!(error.committed_tx_id, success.tx_id);

    let version = success.block_height;
    let cases = [
        ("r", Condition::NotExists(true), v1::WriteErrorCode::KeyExists, Some(version)),
        ("absent", Condition::MustExists(true), v1::WriteErrorCode::KeyNotFound, None),
        ("r", Condition::Version(version + 1), v1::WriteErrorCode::VersionMismatch, Some(version)),
        ("r", Condition::ValueEquals(vec![9]), v1::WriteErrorCode::ValueMismatch, Some(version)),
    ];
    for (key, condition, code, current) in cases {
        let operations = vec![set("effect", b"none"), set_if(key, b"2", Some(condition))];
        let error = node.rejection(write_request(vault, operations)).await;
        assert_eq!((error.code(), error.key.as_str()), (code, key));
        assert_eq!(error.current_version, current, "{error:?}");
    }
    assert_eq!(node.read(vault, "r").await.unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(node.read(vault, "effect").await.unwrap(), None);
    node.write(vault, vec![delete("r")]).await;
}

async fn page_tokens_belong_to_their_query(node: &Node, vault: VaultRef) {
    let list = async |prefix: &str, token: &str, limit: u32| {
        let request = v1::ListEntitiesRequest {
            key_prefix: prefix.to_owned(),
            limit,
            page_token: token.to_owned(),
            consistency: v1::ReadConsistency::Linearizable.into(),
            ..about(vault)
        };
        node.reads().list_entities(request).await
    };
    let operations = (0..5).map(|number| set(&format!("page/{number}"), b"")).collect();
    node.write(vault, operations).await;
    let page = list("page/", "", 2).await.unwrap().into_inner();
    let token = page.next_page_token;
    assert!(!token.is_empty());
    let mut corrupt = token.clone().into_bytes();
    corrupt[10] = if corrupt[10] == b'A' { b'B' } else { b'A' };
    let corrupt = String::from_utf8(corrupt).unwrap();
    for (prefix, token) in [("pag", &*token), ("page/", "nonsense"), ("page/", &*corrupt)] {
        assert_rejected(list(prefix, token, 2).await, Code::InvalidArgument, "INVALID_PAGE_TOKEN");
    }
    let relationships = v1::ListRelationshipsRequest { page_token: token.clone(), ..about(vault) };
    let rejected = node.reads().list_relationships(relationships).await;
    assert_rejected(rejected, Code::InvalidArgument, "INVALID_PAGE_TOKEN");
    assert_limit(list("page/", "", 10_001).await, "page_items_max", 10_000, 10_001);
    assert_eq!(list("page/", &token, 2).await.unwrap().into_inner().entities.len(), 2);

    let prefix = Some(v1::verified_list_request::List::EntityPrefix("page/".to_owned()));
    let first = v1::VerifiedListRequest { list: prefix, limit: 2, ..about(vault) };
    let page = node.ledger().verified_list(first.clone()).await.unwrap().into_inner();
    let (page_token, min_height) = (page.next_page_token, Some(page.height + 1));
    let newer = v1::VerifiedListRequest { page_token, min_height, ..first };
    assert_field(node.ledger().verified_list(newer).await, "min_height");

    let future = v1::ListEntitiesRequest { at_height: Some(1 << 40), ..about(vault) };
    assert_unavailable(node.reads().list_entities(future).await);
}

async fn names_are_checked(node: &Node, taken: &str) {
    let create = async |name: &str| {
        let request = v1::CreateNamespaceRequest { name: name.to_owned(), shard_id: None };
        node.admin().create_namespace(request).await
    };
    assert_rejected(create(taken).await, Code::AlreadyExists, "NAMESPACE_EXISTS");
    assert_field(create("").await, "name");
    assert_field(create("nul\0").await, "name");
    assert_limit(create(&"n".repeat(129)).await, "name_bytes_max", 128, 129);
    let nowhere = v1::CreateVaultRequest {
        namespace_id: Some(v1::NamespaceId { id: 4_711 }),
        ..v1::CreateVaultRequest::default()
    };
    assert_rejected(
        node.admin().create_vault(nowhere).await,
        Code::NotFound,
        "NAMESPACE_NOT_FOUND",
    );
}

/// Rejects retention policies that would have no effect.
async fn retention_is_checked(node: &Node, vault: VaultRef) {
    let create = async |mode: v1::BlockRetentionMode| {
        let policy = v1::BlockRetentionPolicy { mode: mode.into(), retention_blocks: 9 };
        let request = v1::CreateVaultRequest {
            namespace_id: wire(vault).0,
            vault_id: wire(vault).1,
            retention_policy: Some(policy),
            ..v1::CreateVaultRequest::default()
        };
        node.admin().create_vault(request).await
    };
    for mode in [v1::BlockRetentionMode::Unspecified, v1::BlockRetentionMode::Full] {
        assert_field(create(mode).await, "retention_policy.retention_blocks");
    }
    // The vault already exists with full retention.
    assert_field(create(v1::BlockRetentionMode::Compacted).await, "retention_policy");
}

/// Requests that no correct client sends: an expired deadline, a malformed message, an unknown method.
async fn malformed_calls_are_rejected(address: &str, vault: VaultRef) {
    let path = "/ledger.v1.WriteService/Write";
    let message = write_request(vault, vec![set("too-late", b"")]).encode_to_vec();
    for timeout in ["0m", "0S", "1n"] {
        let status = raw_call::call(address, path, &message, &[("grpc-timeout", timeout)]).await;
        assert_why(&status, Code::DeadlineExceeded, "DEADLINE_EXCEEDED");
    }
    let status = raw_call::call(address, path, &message, &[("grpc-timeout", "soon")]).await;
    assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
    // Field 8 of WriteRequest does not exist.
    let status = raw_call::call(address, path, &[&message[..], &[8 << 3, 1]].concat(), &[]).await;
    assert_field(Err::<(), _>(status), "ledger.v1.WriteRequest.8");
    let status = raw_call::call(address, path, &[0xff; 40], &[]).await;
    assert_why(&status, Code::InvalidArgument, "MALFORMED_MESSAGE");
    let status = raw_call::call(address, "/ledger.v1.WriteService/Erase", &[], &[]).await;
    assert_eq!(status.code(), Code::Unimplemented);
    let status = raw_call::call(address, "/ledger.v1.AdminService/JoinCluster", &[], &[]).await;
    assert_why(&status, Code::Unimplemented, "NOT_OFFERED");
}

/// Rejects requests for receipts and consistency proofs that do not exist.
async fn log_proofs_are_checked(node: &Node, vault: VaultRef, height: u64) {
    use v1::get_receipt_request::Transaction as Choice;
    let receipt = async |block_height, transaction| {
        let known_size = None;
        let request =
            v1::GetReceiptRequest { block_height, transaction, known_size, ..about(vault) };
        node.ledger().get_receipt(request).await
    };
    let id = |length| Some(Choice::TxId(v1::TxId { id: vec![9; length] }));
    assert_field(receipt(0, id(16)).await, "block_height");
    assert_field(receipt(height, None).await, "transaction");
    assert_field(receipt(height, id(15)).await, "tx_id");
    assert_unavailable(receipt(height + 1, id(16)).await);
    assert_unavailable(receipt(u64::MAX, id(16)).await);
    for absent in [id(16), Some(Choice::TxIndex(1)), Some(Choice::TxIndex(u32::MAX))] {
        let rejected = receipt(height, absent).await;
        let facts = facts_of(&assert_rejected(rejected, Code::NotFound, "TRANSACTION_NOT_FOUND"));
        assert_eq!((&facts["height"], facts["count"].as_str()), (&height.to_string(), "1"));
    }
    let way = async |from_size, to_size| {
        let request = v1::GetConsistencyProofRequest { from_size, to_size, ..about(vault) };
        node.ledger().get_consistency_proof(request).await
    };
    assert_field(way(2, Some(1)).await, "to_size");
    for (from_size, to_size) in
        [(height + 2, None), (0, Some(height + 2)), (1, Some(u64::MAX)), (u64::MAX, None)]
    {
        assert_unavailable(way(from_size, to_size).await);
    }
}

/// Rejects proofs at heights that do not exist, and lists that cannot be proved.
async fn past_proofs_are_checked(node: &Node, vault: VaultRef, height: u64) {
    use v1::verified_list_request::List;
    let get = v1::VerifiedGetRequest {
        keys: entity_keys(["first"]),
        at_height: Some(height + 1),
        ..about(vault)
    };
    assert_unavailable(node.ledger().verified_get(get.clone()).await);
    let unknown = v1::VerifiedGetRequest { at_height: Some(height), consistency: 9, ..get.clone() };
    assert_field(node.ledger().verified_get(unknown).await, "consistency");
    let both = v1::VerifiedGetRequest { at_height: Some(height), min_height: Some(height), ..get };
    assert_field(node.ledger().verified_get(both).await, "at_height");
    let all =
        v1::VerifiedListRequest { list: Some(List::EntityPrefix(String::new())), ..about(vault) };
    let rejected = async |change: &dyn Fn(&mut v1::VerifiedListRequest)| {
        let mut request = all.clone();
        change(&mut request);
        node.ledger().verified_list(request).await
    };
    assert_field(rejected(&|request| request.list = None).await, "list");
    let typed = List::ResourceType("a:b".to_owned());
    assert_field(rejected(&|request| request.list = Some(typed.clone())).await, "resource_type");
    let part = "p".repeat(KEY_BYTES_MAX);
    let long = v1::SubjectList { subject: part.clone(), resource: Some(part.clone()) };
    let reply = rejected(&|request| request.list = Some(List::Subject(long.clone()))).await;
    assert_limit(reply, "state_key_bytes_max", 2048, 2 * KEY_BYTES_MAX + 3);
    let reply = rejected(&|request| request.limit = 10_001).await;
    assert_limit(reply, "page_items_max", 10_000, 10_001);
    assert_unavailable(rejected(&|request| request.at_height = Some(height + 1)).await);
    assert_unavailable(rejected(&|request| request.min_height = Some(height + 1)).await);
    assert_unavailable(rejected(&|request| request.known_size = Some(height + 2)).await);
    let both = |request: &mut v1::VerifiedListRequest| {
        (request.at_height, request.min_height) = (Some(height), Some(height));
    };
    assert_field(rejected(&both).await, "at_height");
    let reply = rejected(&|request| request.page_token = "nonsense".to_owned()).await;
    assert_rejected(reply, Code::InvalidArgument, "INVALID_PAGE_TOKEN");
}

/// Rejects published-protocol reads at heights that do not exist, or that need too many headers.
async fn historical_reads_are_validated(node: &Node, vault: VaultRef, height: u64) {
    let past =
        v1::HistoricalReadRequest { key: "first".to_owned(), at_height: height, ..about(vault) };
    let rejected = async |change: &dyn Fn(&mut v1::HistoricalReadRequest)| {
        let mut request = past.clone();
        change(&mut request);
        node.reads().historical_read(request).await
    };
    assert_field(rejected(&|request| request.at_height = 0).await, "at_height");
    assert_field(rejected(&|request| request.key.clear()).await, "key");
    assert_unavailable(rejected(&|request| request.at_height = height + 1).await);
    assert_field(rejected(&|request| request.trusted_height = Some(1)).await, "trusted_height");
    let chain = |trusted: u64, at_height: u64| {
        move |request: &mut v1::HistoricalReadRequest| {
            request.include_chain_proof = true;
            (request.trusted_height, request.at_height) = (Some(trusted), at_height);
        }
    };
    assert_field(rejected(&chain(height + 1, height)).await, "trusted_height");
    assert_limit(rejected(&chain(0, 1_001)).await, "chain_headers_max", 1_000, 1_001);
    let newest = v1::VerifiedReadRequest {
        key: "first".to_owned(),
        include_chain_proof: true,
        trusted_height: Some(height + 1),
        ..about(vault)
    };
    assert_field(node.reads().verified_read(newest.clone()).await, "trusted_height");
    let above = v1::VerifiedReadRequest { at_height: Some(height + 1), ..newest };
    assert_unavailable(node.reads().verified_read(above).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_get_typed_errors_and_change_nothing() {
    let cluster = Cluster::start(3).await;
    let vault = cluster.vaults("bad-input", 1).await[0];
    let replicas = cluster.replicas();
    let nodes = cluster.nodes();
    // A first write, so that the tip shows whether anything else was written.
    let height = nodes[0].put(vault, "first", b"1").await.unwrap();
    for node in &nodes {
        sizes_are_bounded(node, vault).await;
        text_is_checked(node, vault).await;
        ids_are_checked(node, vault).await;
        retries_are_recognised_by_their_key(node, vault).await;
        names_are_checked(node, "bad-input").await;
        retention_is_checked(node, vault).await;
        log_proofs_are_checked(node, vault, height).await;
        historical_reads_are_validated(node, vault, height).await;
        past_proofs_are_checked(node, vault, height).await;
    }
    for server in &cluster.servers {
        malformed_calls_are_rejected(&server.address(), vault).await;
    }
    let unknown = "ledger_request_duration_seconds_count{method=\"other\"}";
    assert!(cluster.metric(0, unknown).await > 0.0, "unknown methods must share one label");
    for replica in &replicas {
        assert_eq!(replica.tip(vault).await.unwrap().height, height, "something was written");
    }
    for node in &nodes {
        rejections_report_why(node, vault).await;
        page_tokens_belong_to_their_query(node, vault).await;
    }
    cluster.assert_ready().await;
    for node in &nodes {
        node.put(vault, "last", b"1").await.unwrap();
    }
}
