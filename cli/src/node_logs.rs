//! Paginated reads of a node's in-memory log buffer, for `logs` and `debug-bundle`.

use std::time::Duration;

use clap::ValueEnum;
use ledger_client::{Client, ClientError};
use ledger_proto::v1;

/// Log level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum LevelChoice {
    /// Step-by-step tracing; available only if the node was started at this level.
    Trace,
    /// Debugging details; available only if the node was started at this level.
    Debug,
    /// Normal operation.
    Info,
    /// Conditions that may need an operator's attention.
    Warn,
    /// Failures.
    Error,
}

/// Builds the request for all matching lines newer than `since`.
pub(crate) fn request(
    since: Duration,
    level: LevelChoice,
    contains: &str,
) -> v1::GetLogLinesRequest {
    let level = match level {
        LevelChoice::Trace => v1::LogLevel::Trace,
        LevelChoice::Debug => v1::LogLevel::Debug,
        LevelChoice::Info => v1::LogLevel::Info,
        LevelChoice::Warn => v1::LogLevel::Warn,
        LevelChoice::Error => v1::LogLevel::Error,
    };
    v1::GetLogLinesRequest {
        after_number: 0,
        max_age_seconds: since.as_secs().max(1),
        level_min: level.into(),
        contains: contains.to_owned(),
    }
}

/// Fetches all remaining pages into `lines` and advances the request. On error, `lines` keeps what was fetched so far.
pub(crate) async fn read_on(
    client: &Client,
    address: &str,
    request: &mut v1::GetLogLinesRequest,
    lines: &mut Vec<v1::LogLine>,
) -> Result<(), ClientError> {
    loop {
        let page = client.log_lines_of(address, request).await?;
        lines.extend(page.lines);
        // The cursor is past the old lines. Drop the age limit, so that a slow response does not exclude later lines.
        (request.after_number, request.max_age_seconds) = (page.last_number, 0);
        if page.is_last {
            return Ok(());
        }
    }
}
