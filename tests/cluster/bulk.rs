//! Bulk export and import. No item is lost or duplicated, even if the CLI or a node is killed.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::process::{Child, Command, Stdio};

use ledger_client::{Relationship, Tip};
use tonic::Streaming;

use super::backups::{Held, held, unversioned};
use super::command_line::Tool;
use super::harness::*;

/// Relationships in the large files. Importing them takes seconds, so a kill after the first blocks always interrupts
/// it.
const MANY: usize = 100_000;
/// Items per transaction, to get many transactions.
const CHUNK_ITEMS: usize = 250;

/// The contents of a vault, without versions.
async fn contents(client: &Client, vault: VaultRef) -> Held {
    unversioned(&held(client, vault, None).await)
}

fn many_relationships() -> impl Iterator<Item = Relationship> {
    (0..MANY).map(|number| Relationship {
        resource: format!("document:{}", number / 7),
        relation: "viewer".to_owned(),
        subject: format!("user:{number}"),
    })
}

fn many_as_csv() -> String {
    let mut text = String::from("resource,relation,subject\n");
    for Relationship { resource, relation, subject } in many_relationships() {
        writeln!(text, "{resource},{relation},{subject}").unwrap();
    }
    text
}

struct BulkFixture {
    cluster: Cluster,
    client: Client,
    tool: Tool,
    vaults: Vec<VaultRef>,
}

impl BulkFixture {
    async fn start(vaults: usize) -> BulkFixture {
        let cluster = Cluster::start_with(3, &[("LEDGER_SHARDS", "1")]).await;
        let vaults = cluster.vaults("bulk", vaults).await;
        let (client, tool) = (cluster.client().await, Tool::of(&cluster));
        BulkFixture { cluster, client, tool, vaults }
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.tool.folder.join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.tool.folder.join(name)).unwrap()
    }

    fn has(&self, name: &str) -> bool {
        self.tool.folder.join(name).exists()
    }

    fn line(&self, command: &str, vault: usize, rest: &str) -> String {
        let VaultRef { namespace, vault } = self.vaults[vault];
        format!("{command} -n {namespace} -v {vault} {rest}")
    }

    async fn transactions(&self, vault: usize) -> usize {
        self.cluster.running()[0].transactions(self.vaults[vault]).await
    }

    async fn wait_height(&self, vault: usize, height: u64) {
        let is_there = |tip: &Result<Tip, _>| tip.as_ref().is_ok_and(|tip| tip.height >= height);
        until("the import makes progress", || self.client.tip(self.vaults[vault]), is_there)
            .await
            .unwrap();
    }
}

fn start(command: &mut Command) -> Child {
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

/// An exported vault can be imported again, in both formats.
async fn round_trip(bench: &BulkFixture) {
    let mut text = String::new();
    for number in 0..1_500 {
        writeln!(text, "{{\"key\":\"k/{number}\",\"value\":\"text {number}\"}}").unwrap();
        writeln!(
            text,
            "{{\"resource\":\"doc:{number}\",\"relation\":\"owner\",\"subject\":\"a \\\"b\\\", c\"}}"
        )
        .unwrap();
    }
    text.push_str("{\"key\":\"binary\",\"value_hex\":\"ff00fe\",\"expires_at\":4102444800}\n");
    bench.write("mixed.jsonl", &text);
    let checked = bench.tool.json("import -n 1 mixed.jsonl --dry-run");
    assert_eq!((&checked["entities"], &checked["relationships"]), (&1501.into(), &1500.into()));
    let imported = bench.tool.json(&bench.line("import", 0, "mixed.jsonl --chunk-items 100"));
    assert_eq!((&imported["items_sent"], &imported["chunks"]), (&3001.into(), &31.into()));
    assert!(!bench.has("mixed.jsonl.ledger-import"));
    let first = contents(&bench.client, bench.vaults[0]).await;
    assert_eq!((first.0.len(), first.1.len()), (1_501, 1_500));
    assert_eq!(first.0["binary"], (vec![0xff, 0, 0xfe], 4_102_444_800, 0));

    let exported = bench.tool.json(&bench.line("export", 0, "out.jsonl"));
    assert_eq!(exported["entities"], 1501);
    assert!(!bench.has("out.jsonl.part") && !bench.has("out.jsonl.ledger-export"));
    bench.tool.json(&bench.line("import", 1, "out.jsonl"));
    assert_eq!(contents(&bench.client, bench.vaults[1]).await, first);

    bench.tool.json(&bench.line("export", 0, "out.csv"));
    bench.tool.json(&bench.line("import", 2, "out.csv"));
    let ties = contents(&bench.client, bench.vaults[2]).await;
    assert_eq!((ties.0.len(), ties.1), (0, first.1));
    bench.tool.rejects(&bench.line("export", 0, "out.csv"), 1, &["already exists"]);
}

/// Every bad line is reported with its number and field, and no good one is lost.
async fn bad_lines_are_reported(bench: &BulkFixture) {
    bench.write("bad.csv", "a,r,u:1\na,,2\na,r\na,r,3\n");
    for line in ["import -n 1 bad.csv --dry-run".to_owned(), bench.line("import", 3, "bad.csv")] {
        let output = bench.tool.fails(&line, 1);
        assert!(output.contains("bad.csv:2: relation: "), "{output}");
        assert!(output.contains("bad.csv:3: line: "), "{output}");
        assert!(output.contains("2 bad lines"), "{output}");
    }
    assert_eq!(bench.transactions(3).await, 0, "nothing was imported");
    let imported = bench.tool.json(&bench.line("import", 3, "bad.csv --skip-bad"));
    assert_eq!((&imported["relationships"], &imported["bad_lines"]), (&2.into(), &2.into()));
    let (_, found) = contents(&bench.client, bench.vaults[3]).await;
    let subjects: Vec<&str> = found.iter().map(|one| one.subject.as_str()).collect();
    assert_eq!(subjects, ["3", "u:1"]);
    assert_eq!(bench.read("bad.csv.bad"), "a,,2\na,r\n");
}

async fn export_of(
    node: &Node,
    request: v1::ExportBulkRequest,
) -> Streaming<v1::ExportBulkResponse> {
    node.ledger().export_bulk(request).await.unwrap().into_inner()
}

/// An export reads a single height despite concurrent writes, and can be resumed on another node.
async fn export_reads_a_single_height(bench: &BulkFixture) {
    let vault = bench.vaults[4];
    let node = bench.cluster.node(0);
    for part in 0..3 {
        let ties = (0..8_000).map(|number| grant(&format!("r{part}"), "v", &format!("u{number}")));
        node.write(vault, ties.collect()).await;
    }
    node.put(vault, "key", b"old").await.unwrap();
    let request = v1::ExportBulkRequest {
        consistency: v1::ReadConsistency::Linearizable.into(),
        ..about(vault)
    };
    let mut chunks = Vec::new();
    let mut stream = export_of(&node, request.clone()).await;
    chunks.push(stream.message().await.unwrap().unwrap());
    let change = vec![set("key", b"new"), set("key2", b"new"), grant("r0", "v", "later")];
    node.write(vault, change).await;
    chunks.push(stream.message().await.unwrap().unwrap());
    drop(stream);
    // Resume the export on another node, which may be lagging.
    let cursor = chunks[1].cursor.clone();
    let rest = v1::ExportBulkRequest { cursor, ..request.clone() };
    let mut stream = export_of(&bench.cluster.node(1), rest).await;
    while let Some(chunk) = stream.message().await.unwrap() {
        chunks.push(chunk);
    }
    let heights: BTreeSet<u64> = chunks.iter().map(|chunk| chunk.height).collect();
    assert_eq!(heights.len(), 1);
    assert!(chunks.len() >= 4, "{} chunks", chunks.len());
    let entities: Vec<(&str, &[u8])> = chunks
        .iter()
        .flat_map(|chunk| &chunk.entities)
        .map(|entity| (entity.key.as_str(), &entity.value[..]))
        .collect();
    assert_eq!(entities, [("key", &b"old"[..])]);
    let ties: BTreeSet<_> = chunks
        .iter()
        .flat_map(|chunk| &chunk.relationships)
        .map(|one| (one.resource.clone(), one.subject.clone()))
        .collect();
    let count: usize = chunks.iter().map(|chunk| chunk.relationships.len()).sum();
    assert_eq!((count, ties.len()), (24_000, 24_000));
    assert!(!ties.contains(&("r0".to_owned(), "later".to_owned())));

    let beyond = v1::ExportBulkRequest { at_height: Some(4_711), ..request.clone() };
    let rejected = node.ledger().export_bulk(beyond).await;
    assert_rejected(rejected, Code::FailedPrecondition, "HEIGHT_UNAVAILABLE");
    let cursor = chunks[1].cursor.clone();
    let other = v1::ExportBulkRequest { cursor, skip_entities: true, ..request };
    let rejected = node.ledger().export_bulk(other).await;
    assert_rejected(rejected, Code::InvalidArgument, "INVALID_PAGE_TOKEN");
}

/// Invalid import streams are rejected.
async fn imports_are_checked(bench: &BulkFixture) {
    use v1::import_bulk_request::Message::{Begin, Chunk};
    let begin = v1::ImportBegin { client_id: client_id("checked"), ..about(bench.vaults[5]) };
    let chunk = |number, subject: &str| {
        let (resource, relation) = ("r".to_owned(), "v".to_owned());
        let one = Relationship { resource, relation, subject: subject.to_owned() };
        v1::ImportChunk { number, entities: Vec::new(), relationships: vec![one] }
    };
    for (messages, durable, field) in [
        (vec![Chunk(chunk(1, "a"))], None, "begin"),
        (vec![Begin(begin.clone()), Chunk(chunk(2, "a"))], Some(0), "chunk.number"),
        (
            vec![Begin(begin.clone()), Chunk(chunk(1, "a")), Chunk(chunk(2, ""))],
            Some(1),
            "chunk.relationships[0].subject",
        ),
        (vec![Begin(begin.clone()), Begin(begin.clone())], Some(1), "chunk"),
    ] {
        for node in bench.cluster.nodes() {
            let messages: Vec<_> = messages
                .iter()
                .map(|message| v1::ImportBulkRequest { message: Some(message.clone()) })
                .collect();
            let opened = node.ledger().import_bulk(tokio_stream::iter(messages)).await;
            let mut reported = None;
            let rejected = match opened {
                Err(status) => status,
                Ok(replies) => {
                    let mut replies = replies.into_inner();
                    loop {
                        match replies.message().await {
                            Ok(Some(reply)) => reported = Some(reply.durable_chunk),
                            Ok(None) => panic!("not rejected for {field}"),
                            Err(status) => break status,
                        }
                    }
                }
            };
            assert_field(Err::<(), _>(rejected), field);
            // The second and third node recognize what the first one imported.
            assert_eq!(reported, durable, "{field}");
        }
    }
    assert_eq!(bench.transactions(5).await, 1, "one chunk was good, and it was imported once");
}

#[tokio::test(flavor = "multi_thread")]
async fn export_and_import_preserve_vault_contents() {
    let bench = BulkFixture::start(6).await;
    round_trip(&bench).await;
    bad_lines_are_reported(&bench).await;
    export_reads_a_single_height(&bench).await;
    imports_are_checked(&bench).await;
}

/// An import writes every item exactly once, even if the CLI or the leader is killed.
#[tokio::test(flavor = "multi_thread")]
async fn import_survives_cli_and_leader_kill() {
    let mut bench = BulkFixture::start(2).await;
    let wanted: BTreeSet<_> = many_relationships().collect();
    bench.write("many.csv", &many_as_csv());
    let line = bench.line("import", 0, &format!("many.csv --chunk-items {CHUNK_ITEMS}"));
    for height in [rand::random_range(1..4), 6] {
        let mut killed = start(&mut bench.tool.command(&line));
        bench.wait_height(0, height).await;
        killed.kill().unwrap();
        killed.wait().unwrap();
        assert!(bench.has("many.csv.ledger-import"), "the import finished before it was killed");
    }
    let done = bench.tool.json(&line);
    assert!(
        done["items_sent"].as_u64().unwrap() < MANY as u64,
        "the import did not resume: {done}"
    );
    assert_eq!(contents(&bench.client, bench.vaults[0]).await.1, wanted);
    assert_eq!(bench.transactions(0).await, MANY / CHUNK_ITEMS, "each chunk once");

    let line = bench.line("import", 1, &format!("many.csv --chunk-items {CHUNK_ITEMS}"));
    let mut import = start(&mut bench.tool.command(&line));
    bench.wait_height(1, 3).await;
    let victim = bench.cluster.leader(1).await;
    bench.cluster.servers[victim].kill();
    assert!(
        import.try_wait().unwrap().is_none(),
        "the import finished before its leader was killed"
    );
    let status = tokio::task::spawn_blocking(move || import.wait()).await.unwrap().unwrap();
    assert!(status.success(), "{status}");
    assert_eq!(contents(&bench.client, bench.vaults[1]).await.1, wanted);
    assert_eq!(bench.transactions(1).await, MANY / CHUNK_ITEMS, "each chunk once");
    bench.cluster.resume(victim).await;
}

/// Resuming an import with another file is detected.
#[tokio::test(flavor = "multi_thread")]
async fn import_resume_rejects_changed_file() {
    let bench = BulkFixture::start(1).await;
    bench.write("many.csv", &many_as_csv());
    // Use small chunks, so that the import runs long enough to be interrupted.
    let line = bench.line("import", 0, "many.csv --chunk-items 20");
    let mut killed = start(&mut bench.tool.command(&line));
    bench.wait_height(0, 1).await;
    killed.kill().unwrap();
    killed.wait().unwrap();
    let changed = bench.read("many.csv").replacen("user:3\n", "user:x\n", 1);
    bench.write("many.csv", &changed);
    bench.tool.rejects(&line, 1, &["has changed since it was partially imported"]);
    bench.tool.rejects(&bench.line("import", 0, "many.csv --chunk-items 7"), 1, &["is unfinished"]);
}
