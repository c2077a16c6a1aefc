//! Serves the block logs of vaults over HTTP, in the C2SP `tlog-tiles` layout under `/log/`.
//!
//! This module maps results to status codes and cache headers, and leaves reading the logs to the API layer. Concurrent
//! requests are limited, so that log monitors cannot starve probes and metrics. Each file has exactly one path.

use std::fmt::Display;

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use ledger_proof::{LogPath, LogResource};
use tonic::{Code, Status};

use super::{HttpState, PLAIN_TYPE};
use crate::api::LogFileError;

pub(super) const LOG_PREFIX: &str = "/log/";
/// Maximum number of concurrent requests for log files.
pub(super) const LOG_REQUESTS_MAX: usize = 32;

const BYTES_TYPE: &str = "application/octet-stream";
/// A full tile never changes.
const CACHE_FULL: &str = "public, max-age=31536000, immutable";
/// A partial tile never changes either, but is soon obsolete.
const CACHE_PARTIAL: &str = "public, max-age=60";
const CACHE_CHECKPOINT: &str = "no-cache";
pub(super) const CACHE_NOTHING: &str = "no-store";
/// Value of the `Retry-After` header for transient failures, in seconds.
const RETRY_AFTER_SECONDS: &str = "1";

pub(super) async fn file(State(served): State<HttpState>, uri: Uri) -> Response {
    // Use the raw path: percent-decoding would give a file more than one name.
    let path = uri.path().strip_prefix(LOG_PREFIX).unwrap_or_default();
    let path = match LogPath::parse(path) {
        Ok(path) => path,
        Err(error) => return rejected(StatusCode::BAD_REQUEST, &error),
    };
    let Ok(_permit) = served.log_requests.try_acquire() else {
        let reason = "too many concurrent requests for log files; retry later";
        return rejected(StatusCode::SERVICE_UNAVAILABLE, &reason);
    };
    match Box::pin(served.api.log_file(path)).await {
        Ok(bytes) => found(&path.resource, bytes),
        Err(error) => failed(error),
    }
}

fn found(resource: &LogResource, bytes: Vec<u8>) -> Response {
    let (content, cache) = match resource.tile() {
        None => (PLAIN_TYPE, CACHE_CHECKPOINT),
        Some(tile) if tile.is_full() => (BYTES_TYPE, CACHE_FULL),
        Some(_) => (BYTES_TYPE, CACHE_PARTIAL),
    };
    ([(header::CONTENT_TYPE, content), (header::CACHE_CONTROL, cache)], bytes).into_response()
}

pub(super) fn failed(error: LogFileError) -> Response {
    let status = match error {
        LogFileError::NotHere(_)
        | LogFileError::OtherLog { .. }
        | LogFileError::BeyondLog { .. } => StatusCode::NOT_FOUND,
        LogFileError::Renewed(_) => StatusCode::SERVICE_UNAVAILABLE,
        LogFileError::Failure(failure) => {
            let status = Status::from(failure);
            return rejected(http_status(status.code()), &status.message());
        }
    };
    rejected(status, &error)
}

/// Maps a gRPC status code to an HTTP status. Transient errors become 503.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Internal | Code::DataLoss | Code::Unimplemented => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// An error response with its reason in one line.
pub(super) fn rejected(status: StatusCode, reason: &dyn Display) -> Response {
    let headers = [(header::CONTENT_TYPE, PLAIN_TYPE), (header::CACHE_CONTROL, CACHE_NOTHING)];
    let mut response = (status, headers, format!("{reason}\n")).into_response();
    if status == StatusCode::SERVICE_UNAVAILABLE {
        let after = header::HeaderValue::from_static(RETRY_AFTER_SECONDS);
        response.headers_mut().insert(header::RETRY_AFTER, after);
    }
    response
}

#[cfg(test)]
mod tests {
    use ledger_types::{ShardId, VaultRef};

    use super::*;
    use crate::error::Failure;

    fn field<'a>(response: &'a Response, name: &str) -> &'a str {
        response.headers().get(name).map_or("", |value| value.to_str().unwrap())
    }

    #[test]
    fn cache_control_is_long_only_for_full_tiles() {
        let cases = [
            ("checkpoint", PLAIN_TYPE, CACHE_CHECKPOINT),
            ("tile/0/000", BYTES_TYPE, CACHE_FULL),
            ("tile/1/000.p/255", BYTES_TYPE, CACHE_PARTIAL),
            ("tile/entries/x001/000", BYTES_TYPE, CACHE_FULL),
            ("tile/entries/000.p/1", BYTES_TYPE, CACHE_PARTIAL),
        ];
        for (path, content, cache) in cases {
            let response = found(&LogResource::parse(path).unwrap(), vec![7]);
            assert_eq!(response.status(), StatusCode::OK, "{path}");
            assert_eq!(field(&response, "content-type"), content, "{path}");
            assert_eq!(field(&response, "cache-control"), cache, "{path}");
        }
    }

    #[test]
    fn errors_have_retry_after_only_if_transient() {
        let vault = VaultRef::new(1, 2);
        let cases = [
            (LogFileError::NotHere(vault), 404),
            (LogFileError::OtherLog { log_epoch: 1 }, 404),
            (LogFileError::BeyondLog { size: 3 }, 404),
            (LogFileError::Renewed(ShardId(4)), 503),
            (Failure::Draining.into(), 503),
            (Failure::not_ready("nothing").into(), 503),
            (Failure::NotLeader { shard: ShardId(4), leader: None }.into(), 503),
            (Failure::OutcomeUnknown.into(), 503),
            (Failure::Deadline.into(), 503),
            (Failure::VaultUnavailable(vault).into(), 503),
            (Failure::UnknownVault(vault).into(), 404),
            (Failure::Store("disk".to_owned()).into(), 500),
        ];
        for (error, status) in cases {
            let output = format!("{error:?}");
            let response = failed(error);
            assert_eq!(response.status().as_u16(), status, "{output}");
            let retries = if status == 503 { RETRY_AFTER_SECONDS } else { "" };
            assert_eq!(field(&response, "retry-after"), retries, "{output}");
            assert_eq!(field(&response, "cache-control"), CACHE_NOTHING, "{output}");
        }
    }
}
