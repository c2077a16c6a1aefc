//! Imports and exports across broken streams.

use crate::support::{VAULT, connect, rejection, start};
use ledger_client::{ClientError, ExportOptions, ImportChunk, Reason, Relationship};
use ledger_proto::v1;
use ledger_proto::v1::import_bulk_request::Message;
use tonic::{Code, Status};

fn chunk(subject: &str) -> ImportChunk {
    let (resource, relation) = ("doc:1".to_owned(), "viewer".to_owned());
    let one = Relationship { resource, relation, subject: subject.to_owned() };
    ImportChunk { entities: Vec::new(), relationships: vec![one] }
}

fn durable(durable_chunk: u64) -> Option<v1::ImportBulkResponse> {
    Some(v1::ImportBulkResponse { durable_chunk, block_height: durable_chunk })
}

/// The import messages that a node received: 0 for a begin message, otherwise chunk number and subject.
fn seen(node: &crate::support::Node) -> Vec<(u64, String)> {
    let message = |request: &v1::ImportBulkRequest| match request.message.as_ref().unwrap() {
        Message::Begin(begin) => (0, begin.client_id.as_ref().unwrap().id.clone()),
        Message::Chunk(chunk) => (chunk.number, chunk.relationships[0].subject.clone()),
    };
    node.imports.seen.lock().iter().map(message).collect()
}

#[tokio::test]
async fn import_resumes_after_last_durable_chunk() {
    let (node, address) = start().await;
    node.imports.reply(|number, request| match (number, request.message.as_ref().unwrap()) {
        (0, Message::Begin(_)) => Ok(durable(0)),
        // The first two chunks become durable, but are not acknowledged.
        (1 | 2, _) => Ok(None),
        (3, _) => Err(Status::unavailable("gone")),
        (_, Message::Begin(_)) => Ok(durable(2)),
        (_, Message::Chunk(chunk)) => Ok(durable(chunk.number)),
    });
    let client = connect(&[&address]).await;
    let mut import = client.import(VAULT, "load").await.unwrap();
    for subject in ["a", "b", "c", "d"] {
        import.send(chunk(subject)).await.unwrap();
    }
    import.finish().await.unwrap();
    assert_eq!((import.durable(), import.height(), import.next_number()), (4, 4, 5));
    let seen = seen(&node);
    let reported: Vec<(u64, &str)> = seen.iter().map(|(n, text)| (*n, text.as_str())).collect();
    assert_eq!(reported[..4], [(0, "load"), (1, "a"), (2, "b"), (3, "c")]);
    let again = reported[4..].iter().position(|one| *one == (0, "load")).unwrap() + 4;
    assert_eq!(reported[again..], [(0, "load"), (3, "c"), (4, "d")]);
}

#[tokio::test]
async fn import_continues_numbering_after_durable_chunk() {
    let (node, address) = start().await;
    node.imports.reply(|_, request| match request.message.as_ref().unwrap() {
        Message::Begin(_) => Ok(durable(7)),
        Message::Chunk(chunk) => Ok(durable(chunk.number)),
    });
    let client = connect(&[&address]).await;
    let mut import = client.import(VAULT, "load").await.unwrap();
    assert_eq!((import.durable(), import.next_number()), (7, 8));
    assert_eq!(import.send(chunk("a")).await.unwrap(), 8);
    import.finish().await.unwrap();
    assert_eq!(import.durable(), 8);
}

#[tokio::test]
async fn import_fails_on_rejected_chunk() {
    let (node, address) = start().await;
    node.imports.reply(|_, request| match request.message.as_ref().unwrap() {
        Message::Begin(_) => Ok(durable(0)),
        Message::Chunk(_) => Err(rejection(Code::InvalidArgument, "INVALID_ARGUMENT", &[], None)),
    });
    let client = connect(&[&address]).await;
    let mut import = client.import(VAULT, "load").await.unwrap();
    import.send(chunk("")).await.unwrap();
    let error = import.finish().await.unwrap_err();
    assert_eq!(error.reason(), Some(&Reason::InvalidArgument), "{error}");
    assert_eq!(node.imports.count(), 2);
}

#[tokio::test]
async fn import_follows_leader_hint() {
    let (follower, follower_address) = start().await;
    let (leader, leader_address) = start().await;
    follower.imports.reply(move |_, _| {
        let reported = [("leader_address", leader_address.as_str()), ("group", "3")];
        Err(rejection(Code::Unavailable, "NOT_LEADER", &reported, Some(10)))
    });
    leader.imports.reply(|_, request| match request.message.as_ref().unwrap() {
        Message::Begin(_) => Ok(durable(0)),
        Message::Chunk(chunk) => Ok(durable(chunk.number)),
    });
    let client = connect(&[&follower_address]).await;
    let mut import = client.import(VAULT, "load").await.unwrap();
    import.send(chunk("a")).await.unwrap();
    import.finish().await.unwrap();
    assert_eq!((follower.imports.count(), leader.imports.count()), (1, 2));
}

fn exported(height: u64, subject: &str, cursor: &str) -> Result<v1::ExportBulkResponse, Status> {
    let (resource, relation) = ("doc:1".to_owned(), "viewer".to_owned());
    let one = Relationship { resource, relation, subject: subject.to_owned() };
    let cursor = cursor.to_owned();
    Ok(v1::ExportBulkResponse { height, relationships: vec![one], cursor, ..Default::default() })
}

#[tokio::test]
async fn export_resumes_after_last_chunk() {
    let (node, address) = start().await;
    node.exports.reply(|number, request| match number {
        0 => Ok(vec![exported(5, "a", "after a"), Err(Status::unavailable("gone"))]),
        1 => {
            assert_eq!(request.cursor, "after a");
            // A stream that ends before its last chunk is incomplete, too.
            Ok(vec![exported(5, "b", "after b")])
        }
        _ => {
            assert_eq!(request.cursor, "after b");
            Ok(vec![exported(5, "c", "")])
        }
    });
    let client = connect(&[&address]).await;
    let mut export = client.export(VAULT, ExportOptions::default());
    let mut found = Vec::new();
    while let Some(chunk) = export.next().await.unwrap() {
        assert_eq!(chunk.height, 5);
        found.extend(chunk.relationships.into_iter().map(|one| one.subject));
    }
    assert_eq!(found, ["a", "b", "c"]);
    assert!(export.next().await.unwrap().is_none());
    assert_eq!(node.exports.count(), 3);
}

#[tokio::test]
async fn export_fails_if_height_changes_or_is_pruned() {
    let (node, address) = start().await;
    node.exports.reply(|_, _| Ok(vec![exported(5, "a", "after a"), exported(6, "b", "")]));
    let client = connect(&[&address]).await;
    let mut export = client.export(VAULT, ExportOptions::default());
    export.next().await.unwrap();
    assert!(matches!(export.next().await, Err(ClientError::Malformed("height"))));
    let gone = || rejection(Code::FailedPrecondition, "HEIGHT_UNAVAILABLE", &[], None);
    node.exports.reply(move |_, _| Ok(vec![exported(5, "a", "after a"), Err(gone())]));
    let mut export = client.export(VAULT, ExportOptions::default());
    export.next().await.unwrap();
    let error = export.next().await.unwrap_err();
    assert_eq!(error.reason(), Some(&Reason::HeightUnavailable), "{error}");
}
