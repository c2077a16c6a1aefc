//! The middleware in front of all services.
//!
//! It runs admission control, measures request durations, and adds reasons to errors that the transport would return
//! without one. It never inspects a message.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use ledger_proto::method::decoded_bytes;
use prometheus::Histogram;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::admission::{AdmissionPermits, admit};
use super::services::{ResponseFuture, ServiceRouter, reject};
use crate::api::service::Api;
use crate::error::of_transport;
use crate::metrics::RequestMetrics;

/// Admits each request and passes it to its service.
#[derive(Clone)]
pub(super) struct Middleware {
    api: Arc<Api>,
    services: ServiceRouter,
    metrics: Arc<RequestMetrics>,
}

impl Middleware {
    pub(super) fn new(api: Api, metrics: Arc<RequestMetrics>) -> Middleware {
        let api = Arc::new(api);
        Middleware { services: ServiceRouter::new(api.clone()), api, metrics }
    }
}

impl Service<http::Request<Body>> for Middleware {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = MeasuredRequest;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> MeasuredRequest {
        let started = Instant::now();
        let RequestMetrics { durations, other_durations, .. } = &*self.metrics;
        let duration = durations.get(request.uri().path()).unwrap_or(other_durations).clone();
        let (response, admitted) = match admit(&self.api, &self.metrics, &mut request) {
            Ok(admitted) => (self.services.dispatch(request), Some(admitted)),
            Err(failure) => (reject(failure), None),
        };
        MeasuredRequest { response, admitted, message_bytes: 0, started, duration }
    }
}

/// A request in progress, with its start time.
pub(super) struct MeasuredRequest {
    response: ResponseFuture,
    /// Resources held by the request; `None` if it was rejected before it reached a service.
    admitted: Option<AdmissionPermits>,
    /// Memory used by the decoded request message, in bytes.
    message_bytes: u64,
    started: Instant,
    duration: Histogram,
}

impl Future for MeasuredRequest {
    type Output = Result<http::Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let before = decoded_bytes();
        let polled = self.response.as_mut().poll(context);
        let decoded = decoded_bytes().wrapping_sub(before);
        if polled.is_pending() && decoded > 0 {
            self.message_bytes += decoded;
            let bytes = self.message_bytes;
            if let Some(admitted) = &mut self.admitted {
                admitted.slot.set_message_bytes(bytes);
            }
        }
        let Ok(response) = ready!(polled);
        self.duration.observe(self.started.elapsed().as_secs_f64());
        let response = with_reason(response);
        Poll::Ready(Ok(match self.admitted.take() {
            Some(admitted) => response.map(|body| admitted.wrap_body(body)),
            None => response,
        }))
    }
}

/// Adds a reason to errors of the transport itself: messages that are too large or malformed.
fn with_reason(response: http::Response<Body>) -> http::Response<Body> {
    let headers = response.headers();
    if !headers.contains_key("grpc-status") || headers.contains_key("grpc-status-details-bin") {
        return response;
    }
    let Some(status) = Status::from_header_map(headers) else { return response };
    match of_transport(&status) {
        Some(failure) => Status::from(failure).into_http(),
        None => response,
    }
}

#[cfg(test)]
mod tests {
    use ledger_proto::method::TOO_MANY_ELEMENTS;
    use tonic::Code;
    use tonic_types::StatusExt as _;

    use super::*;
    use crate::error::Failure;

    fn reason_of(status: Status) -> Option<(Code, String)> {
        let response = with_reason(status.into_http());
        let status = Status::from_header_map(response.headers())?;
        Some((status.code(), status.get_details_error_info()?.reason))
    }

    #[test]
    fn transport_errors_get_a_reason() {
        let too_large = Status::out_of_range("decoded message length too large");
        let expected = (Code::InvalidArgument, "REQUEST_TOO_LARGE".to_owned());
        assert_eq!(reason_of(too_large), Some(expected.clone()));
        // A compressed message that grows beyond the limit is not decompressed further.
        let bomb = Status::resource_exhausted("Error decompressing: size limit exceeded");
        assert_eq!(reason_of(bomb), Some(expected));
        let malformed = Status::internal("failed to decode Protobuf message");
        let expected = (Code::InvalidArgument, "MALFORMED_MESSAGE".to_owned());
        assert_eq!(reason_of(malformed), Some(expected));
        let own = Status::from(Failure::Store("disk".into()));
        assert_eq!(reason_of(own), Some((Code::Internal, "STORE_FAULT".to_owned())));
        let many = Status::invalid_argument(format!("{TOO_MANY_ELEMENTS}more than enough"));
        let expected = (Code::InvalidArgument, "LIMIT_EXCEEDED".to_owned());
        assert_eq!(reason_of(many), Some(expected));
        assert_eq!(reason_of(Status::cancelled("gone")), None);
    }
}
