//! Sends malicious requests, generated from the protobuf descriptors, to every method of the public API.
//!
//! Each must get a typed error or a valid response, and the cluster must keep working. Destructive methods are called
//! only with IDs that do not exist.

mod cases;
mod tokens;

use std::collections::BTreeMap;
use std::sync::Arc;

use cases::{AFTER_BEGIN, Case, Maker, Names};
use ledger_demo::replicas::wait_converged;
use ledger_proto::v1::write_stream_response::Result as Streamed;
use prost::Message as _;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tokio::task::JoinSet;

use super::harness::*;
use super::raw_call::{Conversation, Line, ServerResponse};

const SEED: u64 = 20_261_122;
/// Concurrent calls. Some block briefly, waiting for a height that is never reached.
const CONCURRENT_CALLS: usize = 24;
/// Timeout for the replicas to converge afterwards.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pseudo-reason recorded when a write on a stream succeeds.
const REPLIED: &str = "ANSWERED";
/// IDs that do not exist.
const NONEXISTENT_IDS: Names = Names { namespace: 4_711_000, vault: 4_711_000, is_real: false };
/// Prefixes of methods that at most write to a vault or add to `_system`. Others could remove what the test needs, such
/// as a node or a namespace, so they get only IDs that do not exist.
const HARMLESS: [&str; 13] = [
    "Batch",
    "Check",
    "Create",
    "Export",
    "Get",
    "Historical",
    "Import",
    "List",
    "Read",
    "Resolve",
    "Verified",
    "Watch",
    "Write",
];

fn is_harmless(method: &MethodDescriptor) -> bool {
    HARMLESS.iter().any(|verb| method.name().starts_with(verb))
}

fn methods() -> Vec<MethodDescriptor> {
    let mut pool = DescriptorPool::decode(ledger_proto::FILE_DESCRIPTOR_SET).unwrap();
    pool.decode_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET).unwrap();
    pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

fn path_of(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// The part of a response that is checked.
enum Reply {
    /// The final status, or one of a stream's errors: code, reason and message.
    Printed(Code, String, String),
    Stream,
    /// No response, or the call was aborted.
    Missing(String),
}

impl Reply {
    fn of(received: Result<ServerResponse, h2::Error>) -> Reply {
        match received {
            Ok(ServerResponse::Status(status)) => Reply::of_status(&status),
            Ok(ServerResponse::Stream) => Reply::Stream,
            Ok(ServerResponse::Nothing) => Reply::Missing("no response".to_owned()),
            Err(error) => Reply::Missing(format!("the call was aborted: {error}")),
        }
    }

    fn of_status(status: &Status) -> Reply {
        let (code, reason) = why(status);
        Reply::Printed(code, reason, status.message().to_owned())
    }

    /// The errors that a write stream returned, and its final status.
    fn of_stream(
        method: &MethodDescriptor,
        received: Result<Option<Conversation>, h2::Error>,
    ) -> Vec<Reply> {
        let Conversation { messages, status } = match received {
            Ok(Some(conversation)) => conversation,
            Ok(None) => return vec![Reply::Missing("the stream did not end".to_owned())],
            Err(error) => return vec![Reply::of(Err(error))],
        };
        let mut replies = vec![Reply::of_status(&status)];
        if method.name() == "WriteStream" {
            let decoded =
                messages.into_iter().map(|one| v1::WriteStreamResponse::decode(one).unwrap());
            replies.extend(decoded.map(|one| match one.result {
                Some(Streamed::Refusal(rejection)) => {
                    let code = i32::try_from(rejection.code).unwrap();
                    Reply::Printed(Code::from_i32(code), rejection.reason, rejection.message)
                }
                Some(Streamed::Answer(_)) => {
                    Reply::Printed(Code::Ok, REPLIED.to_owned(), String::new())
                }
                None => Reply::Missing("empty response".to_owned()),
            }));
        }
        replies
    }

    /// Code and reason, by which responses are grouped.
    fn kind(&self) -> String {
        match self {
            Reply::Printed(code, reason, _) => format!("{code:?} {reason}"),
            Reply::Stream => "a stream".to_owned(),
            Reply::Missing(why) => why.clone(),
        }
    }

    /// Describes the problem with the response; `None` if the response is acceptable.
    fn complaint(&self, case: &Case) -> Option<String> {
        match self {
            Reply::Missing(why) => Some(why.clone()),
            Reply::Stream | Reply::Printed(Code::Ok, ..) => {
                case.is_malformed.then(|| "it was accepted".to_owned())
            }
            Reply::Printed(Code::Internal | Code::DataLoss, _, text) => {
                Some(format!("{}: {text}", self.kind()))
            }
            Reply::Printed(code, reason, text) => {
                reason.is_empty().then(|| format!("{code:?} without a reason: {text}"))
            }
        }
    }
}

/// Sends every case of a method, concurrently and round-robin across nodes, and counts the responses by kind.
async fn attack(
    lines: &[Arc<Line>],
    method: &MethodDescriptor,
    cases: Vec<Case>,
    counts: &mut BTreeMap<String, usize>,
) -> Vec<String> {
    let path = path_of(method);
    let mut complaints = Vec::new();
    for together in cases.chunks(CONCURRENT_CALLS) {
        let mut calls = JoinSet::new();
        for (number, case) in together.iter().cloned().enumerate() {
            let (line, path, method) =
                (lines[number % lines.len()].clone(), path.clone(), method.clone());
            calls.spawn(async move {
                let body = case.body.clone();
                let replies = match method.is_client_streaming() {
                    true => Reply::of_stream(&method, line.converse(&path, body).await),
                    false => {
                        let is_stream = method.is_server_streaming();
                        vec![Reply::of(line.call(&path, body, &[], is_stream).await)]
                    }
                };
                (case, replies)
            });
        }
        while let Some(call) = calls.join_next().await {
            let (case, replies) = call.unwrap();
            for reply in replies {
                let kind = reply.kind();
                if method.is_client_streaming() {
                    let behind = if case.what.starts_with(AFTER_BEGIN) { AFTER_BEGIN } else { "" };
                    *counts.entry(format!("{}: {behind}{kind}", method.name())).or_default() += 1;
                }
                *counts.entry(kind).or_default() += 1;
                if let Some(complaint) = reply.complaint(&case) {
                    complaints.push(format!("{path}, {}: {complaint}", case.what));
                }
            }
        }
    }
    complaints
}

fn panics(cluster: &Cluster) -> Vec<String> {
    let logs = cluster.servers.iter().map(|server| &server.spec().log_file);
    let texts = logs.map(|path| std::fs::read_to_string(path).unwrap());
    let output =
        |text: String| text.lines().filter(|l| l.contains("panicked")).map(str::to_owned).collect();
    texts.flat_map(|text| -> Vec<String> { output(text) }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_requests_get_typed_errors_and_crash_no_node() {
    let cluster = Cluster::start(3).await;
    let vault: VaultRef = cluster.vaults("hostile", 1).await[0];
    cluster.node(0).put_with_retry(vault, "before", b"1").await;
    let names = Names {
        namespace: i64::try_from(vault.namespace.0).unwrap(),
        vault: i64::try_from(vault.vault.0).unwrap(),
        is_real: true,
    };
    let mut lines = Vec::new();
    for address in cluster.addresses() {
        lines.push(Arc::new(Line::open(&address).await));
    }
    let (mut complaints, mut counts, mut total) = (Vec::new(), BTreeMap::new(), 0);
    for (number, method) in methods().iter().enumerate() {
        let names = if is_harmless(method) { names } else { NONEXISTENT_IDS };
        let cases = Maker::new(names, SEED + number as u64).cases(method);
        total += cases.len();
        complaints.extend(attack(&lines, method, cases, &mut counts).await);
    }
    let shown = complaints.iter().take(40).cloned().collect::<Vec<_>>().join("\n");
    assert!(complaints.is_empty(), "{} of {total} responses:\n{shown}", complaints.len());
    assert_eq!(panics(&cluster), [""; 0]);
    // The requests reached the handlers: some were executed, and many were rejected for their content.
    let count = |kind: &str| counts.get(kind).copied().unwrap_or(0);
    assert!(count("Ok ") > 100 && count("InvalidArgument INVALID_ARGUMENT") > 100, "{counts:#?}");
    assert!(count("InvalidArgument MALFORMED_MESSAGE") > 100, "{counts:#?}");
    // The streaming methods also validated the content of writes and import chunks.
    for kind in ["InvalidArgument INVALID_ARGUMENT", "InvalidArgument LIMIT_EXCEEDED"] {
        assert!(count(&format!("WriteStream: {kind}")) > 10, "{counts:#?}");
        assert!(count(&format!("ImportBulk: {AFTER_BEGIN}{kind}")) > 10, "{counts:#?}");
    }
    assert!(count(&format!("WriteStream: Ok {REPLIED}")) > 60, "{counts:#?}");
    assert!(count(&format!("ImportBulk: {AFTER_BEGIN}Ok ")) > 30, "{counts:#?}");

    cluster.assert_ready().await;
    for (number, node) in cluster.nodes().iter().enumerate() {
        node.put_with_retry(vault, &format!("after/{number}"), b"1").await;
        assert_eq!(node.read(vault, "before").await.unwrap().as_deref(), Some(&b"1"[..]));
    }
    wait_converged(&cluster.replicas(), &[vault], CONVERGENCE_TIMEOUT).await.unwrap();
}

#[test]
fn hostile_cases_are_deterministic_per_seed() {
    let bodies = |seed| {
        let names = Names { namespace: 1, vault: 1, is_real: true };
        let all = methods();
        let write = all.iter().find(|method| method.name() == "Write").unwrap();
        let cases = Maker::new(names, seed).cases(write);
        cases.into_iter().map(|case| case.body).collect::<Vec<_>>()
    };
    assert_eq!(bodies(1), bodies(1));
    assert_ne!(bodies(1), bodies(2));
}

#[test]
fn hostile_cases_for_destructive_methods_name_nothing_real() {
    for method in methods().iter().filter(|method| !is_harmless(method)) {
        for case in Maker::new(NONEXISTENT_IDS, SEED).cases(method) {
            // IDs of nodes, shards and namespaces are small numbers. An empty request may refer to the node itself.
            let is_empty = case.body[..] == [0; 5];
            assert!(!is_empty || case.is_malformed, "{}, {}", path_of(method), case.what);
        }
    }
}
