//! Admission control: checks a request's deadline, size and permission, and reserves its memory and stream permits.
//!
//! Admission only looks at headers, so a rejected request costs no decoding.

use std::sync::Arc;
use std::time::Duration;

use ledger_proto::message_sums::HAS_CHECKSUMS;
use ledger_proto::method::{self, Rpc};
use ledger_types::limits::{DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX, METADATA_BYTES_MAX};
use tonic::body::Body;
use tonic::codegen::http;

use super::authorization::{INTERNAL_PATHS, is_forwarded, permit};
use crate::api::not_offered;
use crate::api::service::{Api, DataStream};
use crate::api::writes::write_stream::{METHOD as WRITE_STREAM, idle_time};
use crate::error::Failure;
use crate::listener::bodies::{Arrival, MeteredResponseBody, RequestBody};
use crate::listener::connections::{Caller, RequestPermit, Side};
use crate::listener::read_timeout::{ReadTimeoutBody, StreamLimits};
use crate::listener::stream_permits::ClientAddress;
use crate::metrics::RequestMetrics;
use crate::routing::{GRPC_TIMEOUT, is_past, parse_timeout};

/// Timeout for receiving the message of a request without a deadline, and the maximum for any message.
const ARRIVAL_TIMEOUT: Duration = Duration::from_millis(DEADLINE_MS_DEFAULT);
const ARRIVAL_TIMEOUT_MAX: Duration = Duration::from_millis(DEADLINE_MS_MAX);
/// Path prefix of reflection, whose only method is a bidirectional stream.
const REFLECTION_PATHS: &str = "/grpc.reflection.";
/// The only streaming method besides reflection that is defined outside the ledger packages.
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";

/// Checks a request's headers, reserves memory for it, and wraps its body for memory accounting.
pub(super) fn admit(
    api: &Api,
    metrics: &RequestMetrics,
    request: &mut http::Request<Body>,
) -> Result<AdmissionPermits, Failure> {
    let caller = request.extensions().get::<Arc<Caller>>().cloned();
    let caller = caller.expect("every connection comes through the acceptor");
    let timeout = request.headers().get(GRPC_TIMEOUT);
    let timeout = timeout.and_then(|value| value.to_str().ok()).and_then(parse_timeout);
    if timeout.is_some_and(is_past) {
        return Err(Failure::Deadline);
    }
    let path = request.uri().path();
    let rpc = method::find(path);
    if rpc.is_none()
        && let Some(rejection) = not_offered::rejection(path)
    {
        return Err(rejection);
    }
    let side = if path.starts_with(INTERNAL_PATHS) { Side::Node } else { Side::Client };
    let arrival = arrival(path, rpc, timeout);
    check_metadata(api, request.headers(), &caller)?;
    let stream = stream_limits(api, metrics, path, rpc, &caller)?;
    let slot = caller.begin(side).ok_or_else(|| caller.no_memory(side))?;
    if let Some(permit) = permit(api, path, rpc, request.headers(), &caller)? {
        request.extensions_mut().insert(permit);
    }
    request.extensions_mut().insert(caller.connect_info());
    let body = RequestBody::new(std::mem::take(request.body_mut()), &slot, arrival);
    let (name, value) = HAS_CHECKSUMS;
    *request.body_mut() = match request.headers().get(name) {
        Some(has) if has == value => Body::new(body.with_checksums()),
        _ => Body::new(body),
    };
    Ok(AdmissionPermits { slot, stream })
}

/// Enforces the metadata size limit. It is lower than the transport's limit, whose error has no reason.
fn check_metadata(api: &Api, headers: &http::HeaderMap, caller: &Caller) -> Result<(), Failure> {
    let sizes = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32);
    let bytes = sizes.sum::<usize>();
    // A forwarded request has more metadata than the client sent, and was checked by the forwarding node.
    if bytes <= METADATA_BYTES_MAX || is_forwarded(api, headers) {
        return Ok(());
    }
    caller.rejections().metadata.inc();
    Err(Failure::limit("metadata", "metadata_bytes_max", bytes, METADATA_BYTES_MAX))
}

/// Returns the permit and idle timeout for a response stream to a client; `None` for any other response.
fn stream_limits(
    api: &Api,
    metrics: &RequestMetrics,
    path: &str,
    rpc: Option<&Rpc>,
    caller: &Caller,
) -> Result<Option<StreamLimits>, Failure> {
    let is_reflection = path.starts_with(REFLECTION_PATHS);
    let is_ours =
        rpc.is_some_and(|rpc| rpc.has_response_stream) && !path.starts_with(INTERNAL_PATHS);
    if !is_reflection && !is_ours && path != HEALTH_WATCH {
        return Ok(None);
    }
    // The other streams take their permits in their handlers.
    let client = ClientAddress::from(caller.address().ip());
    let slot = is_reflection
        .then(|| api.acquire_data_permit(DataStream::Bulk, Some(client)))
        .transpose()?;
    let ending = match path {
        // Some writes on the stream may not have a response yet.
        WRITE_STREAM => Failure::OutcomeUnknown,
        _ => Failure::UnreadStream,
    };
    let (time_max, ended) = (idle_time(), metrics.idle_streams.clone());
    Ok(Some(StreamLimits { permit: slot, ending, time_max, ended }))
}

/// Returns the timeouts for receiving the messages of a request.
fn arrival(path: &str, rpc: Option<&Rpc>, timeout: Option<Duration>) -> Arrival {
    if path.starts_with(REFLECTION_PATHS) {
        Arrival::Each { message: ARRIVAL_TIMEOUT_MAX, silence: Some(idle_time()) }
    } else if rpc.is_some_and(|rpc| rpc.has_request_stream) {
        Arrival::Each { message: ARRIVAL_TIMEOUT_MAX, silence: None }
    } else {
        Arrival::Whole(arrival_time(timeout))
    }
}

/// The timeout for receiving a request's message: the client's timeout, or the default without one.
fn arrival_time(timeout: Option<Duration>) -> Duration {
    timeout.map_or(ARRIVAL_TIMEOUT, |timeout| timeout.min(ARRIVAL_TIMEOUT_MAX))
}

/// The resources that an admitted request holds.
pub(super) struct AdmissionPermits {
    pub(super) slot: RequestPermit,
    /// Permit and read timeout of a streaming response; `None` for a unary one.
    stream: Option<StreamLimits>,
}

impl AdmissionPermits {
    /// Wraps a response so that its memory is accounted for until it is sent.
    pub(super) fn wrap_body(mut self, response: Body) -> Body {
        self.slot.set_message_bytes(0);
        let response = MeteredResponseBody::new(response, self.slot);
        match self.stream {
            Some(parts) => Body::new(ReadTimeoutBody::new(response, parts)),
            None => Body::new(response),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrival_timeout_follows_request_timeout_up_to_one_minute() {
        assert_eq!(arrival_time(None), Duration::from_secs(10));
        assert_eq!(arrival_time(Some(Duration::from_millis(5))), Duration::from_millis(5));
        assert_eq!(arrival_time(Some(Duration::from_secs(600))), Duration::from_secs(60));
    }
}
