//! Ends response streams whose client has stopped reading.
//!
//! After the timeout, the stream's resources are released, including its permit, and a client that resumes reading
//! receives the error. A stream that has nothing to send never times out.
//!
//! The transport polls for the next frame only when flow control allows it to send. So if a frame was returned and no
//! further poll follows, the stream is blocked on its client.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::task::AbortHandle;
use tonic::Status;

use super::bodies::{MeteredResponseBody, trailers};
use super::stream_permits::StreamPermit;
use crate::error::Failure;

/// The permit and read timeout of a response stream.
pub(crate) struct StreamLimits {
    /// The stream's permit, unless a handler holds it.
    pub(crate) permit: Option<StreamPermit>,
    /// The error with which the stream ends on timeout.
    pub(crate) ending: Failure,
    /// How long the client may leave available responses unread.
    pub(crate) time_max: Duration,
    /// Counts streams that ended for this reason.
    pub(crate) ended: IntCounter,
}

/// A response stream that ends if its client stops reading for too long.
pub(crate) struct ReadTimeoutBody {
    shared: Arc<Mutex<Shared>>,
    watch: AbortHandle,
}

struct Shared {
    /// Response body and stream permit; `None` after the timeout.
    responses: Option<(MeteredResponseBody, Option<StreamPermit>)>,
    /// Since when a response has been waiting for the client.
    waits_since: Option<Instant>,
    /// The final status, until it was sent.
    ending: Option<Status>,
}

impl ReadTimeoutBody {
    /// Watches `responses` from now on. Must be called inside a runtime.
    pub(crate) fn new(responses: MeteredResponseBody, parts: StreamLimits) -> ReadTimeoutBody {
        let StreamLimits { permit, ending, time_max, ended } = parts;
        let ending = Some(ending.into());
        let shared = Shared { responses: Some((responses, permit)), waits_since: None, ending };
        let shared = Arc::new(Mutex::new(shared));
        let watch = watch(Arc::downgrade(&shared), time_max, ended);
        let watch = tokio::spawn(watch).abort_handle();
        ReadTimeoutBody { shared, watch }
    }
}

impl Drop for ReadTimeoutBody {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

/// Ends the stream once its client has left available responses unread for too long.
async fn watch(shared: Weak<Mutex<Shared>>, time_max: Duration, ended: IntCounter) {
    let mut next_scan = time_max;
    loop {
        tokio::time::sleep(next_scan).await;
        let Some(shared) = shared.upgrade() else { return };
        let unread = {
            let mut shared = shared.lock();
            let waited = shared.waits_since.map_or(Duration::ZERO, |since| since.elapsed());
            next_scan = time_max.saturating_sub(waited);
            if next_scan.is_zero() { shared.responses.take() } else { None }
        };
        if unread.is_some() {
            ended.inc();
            return;
        }
    }
}

impl HttpBody for ReadTimeoutBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut guard = self.shared.lock();
        let shared = &mut *guard;
        shared.waits_since = None;
        let Some((responses, _)) = &mut shared.responses else {
            let ending = shared.ending.take();
            return Poll::Ready(ending.map(|status| Ok(Frame::trailers(trailers(&status)))));
        };
        let polled = Pin::new(responses).poll_frame(context);
        if matches!(polled, Poll::Ready(Some(_))) {
            shared.waits_since = Some(Instant::now());
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        let shared = self.shared.lock();
        match &shared.responses {
            Some((responses, _)) => responses.is_end_stream(),
            None => shared.ending.is_none(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio::sync::mpsc;
    use tokio_stream::StreamExt as _;
    use tokio_stream::wrappers::ReceiverStream;
    use tonic::Code;
    use tonic::body::Body;
    use tonic_types::StatusExt as _;

    use super::*;
    use crate::listener::connections::{Side, lone_caller};
    use crate::metrics::RequestMetrics;

    const SOON: Duration = Duration::from_millis(50);

    async fn next(body: &mut ReadTimeoutBody) -> Option<Frame<Bytes>> {
        let frame = std::future::poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await;
        frame.transpose().unwrap()
    }

    #[tokio::test]
    async fn stream_times_out_when_unread_but_not_when_idle() {
        let (caller, held) = lone_caller(1 << 20);
        let ended = RequestMetrics::new().idle_streams;
        let (sender, receiver) = mpsc::channel(4);
        let permit = caller.begin(Side::Client).unwrap();
        let sent = ReceiverStream::new(receiver).map(Ok::<Bytes, Infallible>);
        let responses =
            MeteredResponseBody::new(Body::new(axum::body::Body::from_stream(sent)), permit);
        let (ending, ended_now) = (Failure::UnreadStream, ended.clone());
        let parts = StreamLimits { permit: None, ending, time_max: SOON, ended: ended_now };
        let mut body = ReadTimeoutBody::new(responses, parts);
        // The client polls while no response is available, which must not time out.
        assert!(tokio::time::timeout(4 * SOON, next(&mut body)).await.is_err());
        assert!(!sender.is_closed());
        sender.send(Bytes::from_static(b"an answer")).await.unwrap();
        assert!(next(&mut body).await.unwrap().is_data());
        // The client stops polling, so the stream's resources are released.
        sender.closed().await;
        assert_eq!((held(), ended.get()), (0, 1));
        let trailers = next(&mut body).await.unwrap().into_trailers().unwrap();
        let status = Status::from_header_map(&trailers).unwrap();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.get_details_error_info().unwrap().reason, "IDLE_STREAM");
        assert!(body.is_end_stream() && next(&mut body).await.is_none());
    }
}
