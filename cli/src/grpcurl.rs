//! `grpcurl`: a minimal substitute for the tool of that name, for container images that contain only our binaries.
//!
//! `grpcurl -plaintext [-d JSON] HOST:PORT list|SERVICE/METHOD` calls any method of any server that supports gRPC
//! reflection. It has no knowledge of the Ledger protocol. Unsupported options are rejected, never ignored.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::Read as _;
use std::process::ExitCode;
use std::time::Duration;

use prost::Message as _;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use thiserror::Error;
use tokio_stream::{Stream, StreamExt as _};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::stdio;

/// The binary acts as `grpcurl` when it is invoked under this name.
pub(crate) const NAME: &str = "grpcurl";
const USAGE: &str = "\
usage: grpcurl -plaintext [-d JSON] [-max-time SECONDS] HOST:PORT list|SERVICE/METHOD
A minimal substitute that supports only these options. -d @ reads standard input. Examples:
  grpcurl -plaintext localhost:50051 list
  grpcurl -plaintext localhost:50051 ledger.v1.Ledger/GetStatus
  grpcurl -plaintext -d '{\"service\": \"liveness\"}' localhost:50051 grpc.health.v1.Health/Check";
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum number of descriptor files for one method. More indicate a bug or an attack.
const FILES_MAX: usize = 1_000;

/// A local error, or an error status from the server.
#[derive(Debug, Error)]
enum CallError {
    #[error("{0}\n{USAGE}")]
    Usage(String),
    #[error("failed to connect to {0}: {1}")]
    Unreachable(String, tonic::transport::Error),
    #[error("server reflection failed for {0}: {1}")]
    NotDescribed(String, String),
    #[error("invalid request for {0}: {1}")]
    Request(String, serde_json::Error),
    #[error("failed to read standard input: {0}")]
    Input(std::io::Error),
    #[error("ERROR:\n  Code: {:?}\n  Message: {}", .0.code(), .0.message())]
    Rejected(Box<Status>),
}

impl From<Status> for CallError {
    fn from(status: Status) -> CallError {
        CallError::Rejected(Box::new(status))
    }
}

/// The parsed command line.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    data: Option<String>,
    time_max: Option<Duration>,
    address: String,
    /// The word `list`, or the name of the gRPC method to call.
    what: String,
}

/// Runs the command given by the process arguments.
pub(crate) fn run() -> ExitCode {
    let arguments = std::env::args_os().skip(1).map(OsString::into_string);
    let arguments = arguments.collect::<Result<Vec<String>, OsString>>();
    let arguments = arguments.map_err(|argument| {
        CallError::Usage(format!("{} is not UTF-8", argument.to_string_lossy()))
    });
    let outcome = arguments.and_then(|arguments| parse(&arguments)).and_then(|options| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(CallError::Input)?.block_on(execute_in_time(&options))
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error.to_string().lines().for_each(stdio::complain);
            ExitCode::FAILURE
        }
    }
}

/// Returns the usage error for these arguments, or `None` if they are valid.
pub(crate) fn rejection(arguments: &[String]) -> Option<String> {
    parse(arguments).err().map(|error| error.to_string())
}

/// Parses flags as the upstream `grpcurl` accepts them: with one dash or two, and values after a space or `=`.
fn parse(arguments: &[String]) -> Result<Options, CallError> {
    let usage = |what: &str| CallError::Usage(what.to_owned());
    let (mut options, mut plain, mut words) = (Options::default(), false, Vec::new());
    let (mut rest, mut seen) = (arguments.iter(), BTreeSet::new());
    while let Some(argument) = rest.next() {
        let Some(flag) = argument.strip_prefix('-') else {
            words.push(argument.clone());
            continue;
        };
        let flag = flag.strip_prefix('-').unwrap_or(flag);
        let (flag, value) = match flag.split_once('=') {
            Some((flag, value)) => (flag, Some(value.to_owned())),
            None => (flag, None),
        };
        if !seen.insert(flag) {
            return Err(usage(&format!("-{flag} is specified twice")));
        }
        let is_true = value.as_deref().is_none_or(|value| value == "true");
        let mut value = || value.clone().or_else(|| rest.next().cloned());
        match flag {
            "plaintext" => plain = is_true,
            "d" => options.data = Some(value().ok_or_else(|| usage("-d needs a value"))?),
            "max-time" => {
                let seconds = value().and_then(|text| text.parse().ok());
                let time = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
                options.time_max =
                    Some(time.ok_or_else(|| usage("-max-time needs a number of seconds"))?);
            }
            _ => return Err(usage(&format!("unsupported option {argument}"))),
        }
    }
    let [address, what]: [String; 2] =
        words.try_into().map_err(|_| usage("an address and a method are required"))?;
    if !plain {
        return Err(usage("TLS is not supported: specify -plaintext"));
    }
    if what == "list" && options.data.is_some() {
        return Err(usage("-d has no effect on list"));
    }
    Ok(Options { address, what, ..options })
}

/// Applies `-max-time` to everything: the request's own deadline covers neither reflection nor the messages of a stream.
async fn execute_in_time(options: &Options) -> Result<(), CallError> {
    let limited = tokio::time::timeout(options.time_max.unwrap_or(Duration::MAX), execute(options));
    limited.await.map_err(|_| Status::deadline_exceeded("-max-time exceeded"))?
}

async fn execute(options: &Options) -> Result<(), CallError> {
    let unreachable = |error| CallError::Unreachable(options.address.clone(), error);
    let endpoint = Endpoint::from_shared(format!("http://{}", options.address));
    let endpoint = endpoint.map_err(unreachable)?.connect_timeout(CONNECT_TIME_MAX);
    let channel = endpoint.connect().await.map_err(unreachable)?;
    if options.what == "list" {
        services(&channel).await?.iter().for_each(|service| stdio::line(&[service]));
        return Ok(());
    }
    let method = method(&channel, &options.what).await?;
    let requests = requests(&method, options.data.as_deref())?;
    let mut request = Request::new(tokio_stream::iter(requests));
    if let Some(time) = options.time_max {
        request.set_timeout(time);
    }
    let mut replies = call(channel, &method, request).await?;
    while let Some(reply) = replies.next().await {
        let text = serde_json::to_string_pretty(&reply?);
        stdio::json(&text.map_err(|error| CallError::Request(options.what.clone(), error))?);
    }
    Ok(())
}

/// Sends a reflection request. Fails if the server does not know the symbol or does not support reflection.
async fn describe(
    channel: &Channel,
    name: &str,
    probe: MessageRequest,
) -> Result<MessageResponse, CallError> {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(probe) };
    let mut client = ServerReflectionClient::new(channel.clone());
    let replies = client.server_reflection_info(tokio_stream::once(request)).await?;
    let reply = replies.into_inner().message().await?.and_then(|one| one.message_response);
    let unknown = |why: &str| CallError::NotDescribed(name.to_owned(), why.to_owned());
    match reply {
        Some(MessageResponse::ErrorResponse(error)) => Err(unknown(&error.error_message)),
        Some(reply) => Ok(reply),
        None => Err(unknown("empty response")),
    }
}

async fn services(channel: &Channel) -> Result<Vec<String>, CallError> {
    let probe = MessageRequest::ListServices(String::new());
    match describe(channel, "the service list", probe).await? {
        MessageResponse::ListServicesResponse(list) => {
            let mut names: Vec<String> = list.service.into_iter().map(|one| one.name).collect();
            names.sort();
            Ok(names)
        }
        _ => Err(CallError::NotDescribed(
            "the service list".to_owned(),
            "unexpected response".to_owned(),
        )),
    }
}

/// Finds `SERVICE/METHOD`, also written `SERVICE.METHOD`.
async fn method(channel: &Channel, what: &str) -> Result<MethodDescriptor, CallError> {
    let Some((service, name)) = what.split_once('/').or_else(|| what.rsplit_once('.')) else {
        return Err(CallError::Usage(format!("expected SERVICE/METHOD, got {what:?}")));
    };
    let unknown = |why: String| CallError::NotDescribed(what.to_owned(), why);
    let mut probes = vec![MessageRequest::FileContainingSymbol(service.to_owned())];
    let (mut files, mut requested) = (Vec::new(), BTreeSet::new());
    while let Some(probe) = probes.pop() {
        let MessageResponse::FileDescriptorResponse(reply) =
            describe(channel, service, probe).await?
        else {
            return Err(unknown("unexpected response".to_owned()));
        };
        for bytes in reply.file_descriptor_proto {
            let file = FileDescriptorProto::decode(&bytes[..]);
            let file = file.map_err(|error| unknown(error.to_string()))?;
            requested.insert(file.name().to_owned());
            let needed = file.dependency.iter().filter(|name| requested.insert((*name).clone()));
            probes.extend(needed.cloned().map(MessageRequest::FileByFilename));
            files.push(file);
        }
        if files.len() > FILES_MAX {
            return Err(unknown(format!("more than {FILES_MAX} descriptor files")));
        }
    }
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_protos(files).map_err(|error| unknown(error.to_string()))?;
    let found = pool.get_service_by_name(service);
    let found = found.and_then(|service| service.methods().find(|method| method.name() == name));
    found.ok_or_else(|| unknown(format!("{service} has no method {name}")))
}

/// Parses the request messages from `data`. Without data, returns one empty message.
fn requests(
    method: &MethodDescriptor,
    data: Option<&str>,
) -> Result<Vec<DynamicMessage>, CallError> {
    let mut text = String::new();
    match data {
        None => return Ok(vec![DynamicMessage::new(method.input())]),
        Some("@") => {
            std::io::stdin().read_to_string(&mut text).map_err(CallError::Input)?;
        }
        Some(data) => data.clone_into(&mut text),
    }
    let documents = serde_json::Deserializer::from_str(&text).into_iter::<serde_json::Value>();
    let messages = documents.map(|document| DynamicMessage::deserialize(method.input(), document?));
    let messages: Result<Vec<DynamicMessage>, serde_json::Error> = messages.collect();
    let name = method.full_name();
    let messages = messages.map_err(|error| CallError::Request(name.to_owned(), error))?;
    if messages.len() > 1 && !method.is_client_streaming() {
        return Err(CallError::Usage(format!(
            "{name} takes one message, -d has {}",
            messages.len()
        )));
    }
    Ok(messages)
}

/// Calls a method of any kind: on the wire, a single message is a stream of one.
async fn call(
    channel: Channel,
    method: &MethodDescriptor,
    requests: Request<impl Stream<Item = DynamicMessage> + Send + 'static>,
) -> Result<tonic::Streaming<DynamicMessage>, CallError> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let path = PathAndQuery::try_from(path);
    let path = path.map_err(|error| CallError::Usage(error.to_string()))?;
    let mut transport = Grpc::new(channel);
    let ready = transport.ready().await;
    ready.map_err(|error| Status::from_error(Box::new(error)))?;
    Ok(transport.streaming(requests, path, Dynamic(method.output())).await?.into_inner())
}

/// Codec for messages whose types are known only at run time. Holds the response type.
#[derive(Clone)]
struct Dynamic(MessageDescriptor);

impl Codec for Dynamic {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Dynamic;
    type Decoder = Dynamic;

    fn encoder(&mut self) -> Dynamic {
        self.clone()
    }

    fn decoder(&mut self) -> Dynamic {
        self.clone()
    }
}

impl Encoder for Dynamic {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for Dynamic {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let message = DynamicMessage::decode(self.0.clone(), buffer);
        message.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Options, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        parse(&words).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_parse_like_the_original() {
        let (address, what) = ("h:1".to_owned(), "a.B/C".to_owned());
        let plain = Options { address, what, ..Options::default() };
        assert_eq!(parse_line("-plaintext h:1 a.B/C"), Ok(plain));
        for line in ["--plaintext -d {} h:1 a.B/C", "-d={} h:1 -plaintext a.B/C"] {
            assert_eq!(parse_line(line).unwrap().data.as_deref(), Some("{}"), "{line}");
        }
        let time = parse_line("-plaintext -max-time 1.5 h:1 list").unwrap().time_max;
        assert_eq!(time, Some(Duration::from_millis(1_500)));
        for (line, words) in [
            ("h:1 list", "specify -plaintext"),
            ("-plaintext h:1", "an address and a method"),
            ("-plaintext -insecure h:1 list", "unsupported option -insecure"),
            ("-plaintext h:1 list -d", "-d needs a value"),
            ("-plaintext -max-time -1 h:1 list", "needs a number of seconds"),
            ("-plaintext=false h:1 list", "specify -plaintext"),
            ("-plaintext -d {} h:1 list", "-d has no effect"),
            ("-plaintext -d {} -d {} h:1 a.B/C", "-d is specified twice"),
        ] {
            let error = parse_line(line).unwrap_err();
            assert!(error.contains(words) && error.contains("usage:"), "{line}: {error}");
        }
    }
}
