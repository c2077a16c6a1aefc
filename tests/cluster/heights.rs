//! Reads at truncated heights, at future heights, and at the boundaries, with every method that takes a height.

use std::fmt::Debug;

use ledger_proto::v1::get_receipt_request::Transaction as Choice;
use ledger_proto::v1::verified_list_request::List;
use tonic::Response;

use super::harness::*;

/// Number of blocks below the tip whose state is kept.
const KEPT: u64 = 16;
/// Number of writes, one block each: more than stay in memory before a vault's tree is flushed, which is when old
/// heights are dropped.
const WRITES: u64 = 300;

/// The result of a read at a height: the height that was read, and the entity's value if the method returns one.
type HeightResponse = (u64, Option<Vec<u8>>);

fn value_at(height: u64) -> Vec<u8> {
    height.to_be_bytes().to_vec()
}

/// Asserts that a read failed with `HEIGHT_UNAVAILABLE`, and returns the oldest and newest readable heights.
#[track_caller]
fn unavailable_range<T: Debug>(what: &str, reply: Result<T, Status>) -> (u64, u64) {
    let status = reply.expect_err(what);
    let expected = (Code::FailedPrecondition, "HEIGHT_UNAVAILABLE".to_owned());
    assert_eq!(why(&status), expected, "{what}: {status:?}");
    let facts = facts_of(&status);
    (facts["floor"].parse().unwrap(), facts["tip"].parse().unwrap())
}

struct VaultReader {
    node: Node,
    vault: VaultRef,
}

impl VaultReader {
    /// Calls every method that reads at a height, and returns the results by method name.
    async fn at(&self, height: u64) -> [(&'static str, Result<HeightResponse, Status>); 8] {
        let (vault, at_height, key) = (self.vault, Some(height), || "key".to_owned());
        let (mut reads, mut ledger) = (self.node.reads(), self.node.ledger());
        let past = v1::HistoricalReadRequest { key: key(), at_height: height, ..about(vault) };
        let past = reads.historical_read(past).await.map(Response::into_inner);
        let verified = v1::VerifiedReadRequest { key: key(), at_height, ..about(vault) };
        let verified = reads.verified_read(verified).await.map(|reply| {
            let reply = reply.into_inner();
            assert_eq!(reply.block_header.unwrap().height, reply.block_height);
            (reply.block_height, reply.value)
        });
        let entities = v1::ListEntitiesRequest { at_height, ..about(vault) };
        let entities = reads.list_entities(entities).await.map(|reply| {
            let reply = reply.into_inner();
            let found = reply.entities.into_iter().find(|entity| entity.key == "key");
            (reply.block_height, found.map(|entity| entity.value))
        });
        let relationships = v1::ListRelationshipsRequest { at_height, ..about(vault) };
        let relationships = reads.list_relationships(relationships).await.map(|reply| {
            assert_eq!(reply.get_ref().relationships.len(), 2);
            (reply.get_ref().block_height, None)
        });
        let resource_type = "document".to_owned();
        let resources = v1::ListResourcesRequest { at_height, resource_type, ..about(vault) };
        let resources = reads.list_resources(resources).await.map(|reply| {
            assert_eq!(reply.get_ref().resources.len(), 2);
            (reply.get_ref().block_height, None)
        });
        let list = v1::VerifiedListRequest { at_height, ..self.list(10) };
        let list = ledger.verified_list(list).await.map(|reply| {
            assert!(!reply.get_ref().package.is_empty());
            (reply.get_ref().height, None)
        });
        let export = v1::ExportBulkRequest { at_height, ..about(vault) };
        let export = self.exported(export).await.map(|chunk| {
            let found = chunk.entities.into_iter().find(|entity| entity.key == "key");
            (chunk.height, found.map(|entity| entity.value))
        });
        [
            ("HistoricalRead", past.map(|reply| (reply.block_height, reply.value))),
            ("VerifiedRead", verified),
            ("ListEntities", entities),
            ("ListRelationships", relationships),
            ("ListResources", resources),
            ("VerifiedGet", self.verified_get(|request| request.at_height = at_height).await),
            ("VerifiedList", list),
            ("ExportBulk", export),
        ]
    }

    async fn verified_get(
        &self,
        change: impl Fn(&mut v1::VerifiedGetRequest),
    ) -> Result<HeightResponse, Status> {
        let keys = entity_keys(["key"]);
        let mut request = v1::VerifiedGetRequest { keys, ..about(self.vault) };
        change(&mut request);
        let reported = self.node.ledger().verified_get(request).await?.into_inner();
        Ok((reported.height, None))
    }

    fn list(&self, limit: u32) -> v1::VerifiedListRequest {
        let list = Some(List::EntityPrefix(String::new()));
        v1::VerifiedListRequest { list, limit, ..about(self.vault) }
    }

    /// The first chunk of an export.
    async fn exported(
        &self,
        request: v1::ExportBulkRequest,
    ) -> Result<v1::ExportBulkResponse, Status> {
        let mut chunks = self.node.ledger().export_bulk(request).await?.into_inner();
        Ok(chunks.message().await?.expect("an export has a chunk"))
    }

    async fn receipt(
        &self,
        block_height: u64,
        known_size: Option<u64>,
    ) -> Result<v1::GetReceiptResponse, Status> {
        let transaction = Some(Choice::TxIndex(0));
        let request =
            v1::GetReceiptRequest { block_height, transaction, known_size, ..about(self.vault) };
        Ok(self.node.ledger().get_receipt(request).await?.into_inner())
    }

    async fn write(&self, height: u64) {
        assert_eq!(self.node.put(self.vault, "key", &value_at(height)).await.unwrap(), height);
    }
}

/// An open list and an open export, each with its continuation token.
struct OpenCursors {
    entities: v1::ListEntitiesRequest,
    verified: v1::VerifiedListRequest,
    export: v1::ExportBulkRequest,
}

impl OpenCursors {
    async fn now(reader: &VaultReader) -> OpenCursors {
        let mut entities = v1::ListEntitiesRequest { limit: 1, ..about(reader.vault) };
        let page = reader.node.reads().list_entities(entities.clone()).await.unwrap().into_inner();
        entities.page_token = page.next_page_token;
        let mut verified = reader.list(1);
        let page = reader.node.ledger().verified_list(verified.clone()).await.unwrap().into_inner();
        verified.page_token = page.next_page_token;
        let mut export = about::<v1::ExportBulkRequest>(reader.vault);
        export.cursor = reader.exported(export.clone()).await.unwrap().cursor;
        assert!(!entities.page_token.is_empty() && !verified.page_token.is_empty());
        assert!(!export.cursor.is_empty());
        OpenCursors { entities, verified, export }
    }

    /// Resumes the open list and the open export, and returns their results.
    async fn resume(&self, reader: &VaultReader) -> [Result<(), Status>; 3] {
        [
            reader.node.reads().list_entities(self.entities.clone()).await.map(drop),
            reader.node.ledger().verified_list(self.verified.clone()).await.map(drop),
            reader.exported(self.export.clone()).await.map(drop),
        ]
    }
}

/// Log sizes beyond the tip are rejected like future heights.
async fn sizes_beyond_the_log_are_rejected(reader: &VaultReader, floor: u64, tip: u64) {
    // The log size includes the genesis block.
    let size = tip + 1;
    for at_height in [None, Some(tip), Some(floor)] {
        let known = |size| {
            move |request: &mut v1::VerifiedGetRequest| {
                (request.known_size, request.at_height) = (Some(size), at_height);
            }
        };
        let (height, _) = reader.verified_get(known(size)).await.unwrap();
        assert_eq!(height, at_height.unwrap_or(tip));
        let reported =
            unavailable_range("a known size", reader.verified_get(known(size + 1)).await);
        assert_eq!(reported, (floor, tip));
    }
    assert!(!reader.receipt(tip, Some(size)).await.unwrap().package.is_empty());
    let reported =
        unavailable_range("a receipt's known size", reader.receipt(tip, Some(size + 1)).await);
    assert_eq!(reported, (floor, tip));
    assert_eq!(
        unavailable_range("a future block", reader.receipt(tip + 1, None).await),
        (floor, tip)
    );
    for fresh in [false, true] {
        let checkpoint = |size| {
            let min_size = Some(size);
            let request = v1::GetCheckpointRequest { min_size, fresh, ..about(reader.vault) };
            let mut ledger = reader.node.ledger();
            async move { Ok(ledger.get_checkpoint(request).await?.into_inner().size) }
        };
        assert_eq!(checkpoint(size).await.map_err(|status: Status| status.to_string()), Ok(size));
        assert_eq!(unavailable_range("a checkpoint", checkpoint(size + 1).await), (floor, tip));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn historical_reads_succeed_only_between_floor_and_tip() {
    let kept = KEPT.to_string();
    let environment = [("LEDGER_HISTORY_BLOCKS", kept.as_str()), ("LEDGER_SHARDS", "1")];
    let cluster = Cluster::start_with(1, &environment).await;
    let vault = cluster.vaults("heights", 1).await[0];
    let reader = VaultReader { node: cluster.node(0), vault };
    let first = vec![
        set("key", &value_at(1)),
        set("other", b"1"),
        grant("document:1", "viewer", "user:1"),
        grant("document:2", "viewer", "user:2"),
    ];
    reader.node.write(vault, first).await;
    let begun = OpenCursors::now(&reader).await;
    reader.write(2).await;
    for outcome in begun.resume(&reader).await {
        outcome.unwrap();
    }
    for height in 3..=WRITES {
        reader.write(height).await;
    }
    let tip = WRITES;

    let [(method, first), ..] = reader.at(1).await;
    let (floor, reported_tip) = unavailable_range(method, first);
    assert_eq!(reported_tip, tip);
    assert!(floor > 2 && floor + KEPT <= tip, "{floor}");
    for height in [1, floor - 1, tip + 1] {
        for (method, reply) in reader.at(height).await {
            assert_eq!(unavailable_range(method, reply), (floor, tip), "{method} at {height}");
        }
    }
    for height in [floor, floor + 1, tip - 1, tip] {
        for (method, reply) in reader.at(height).await {
            let (reported_height, value) = reply.unwrap();
            assert_eq!(reported_height, height, "{method}");
            let value = value.unwrap_or_else(|| value_at(height));
            assert_eq!(value, value_at(height), "{method} at {height}");
        }
    }
    // A paginated read cannot continue once its height has fallen below the floor.
    for outcome in begun.resume(&reader).await {
        assert_eq!(unavailable_range("a cursor below the floor", outcome), (floor, tip));
    }
    sizes_beyond_the_log_are_rejected(&reader, floor, tip).await;

    // Truncation affects state only: all blocks stay, with their transactions.
    assert!(!reader.receipt(1, None).await.unwrap().package.is_empty());
    let request =
        v1::WatchChangesRequest { start_height: Some(1), include_values: true, ..about(vault) };
    let mut changes = reader.node.ledger().watch_changes(request).await.unwrap().into_inner();
    for height in 1..=tip {
        let block = changes.message().await.unwrap().unwrap().block.expect("no heartbeat yet");
        assert_eq!(block.height, height);
        assert_eq!(block.changes[0].value.as_deref(), Some(&value_at(height)[..]));
    }
}
