//! `NodeService`: the logs, metrics and settings of this node, and leadership transfer.
//!
//! Requests are never forwarded, so that a degraded node can still respond.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ledger_proto::v1;
use ledger_proto::v1::node_service_server::NodeService;
use ledger_types::ShardId;
use tonic::{Request, Response, Status};
use tracing::{Level, warn};

use crate::api::service::{Api, methods};
use crate::error::Failure;
use crate::lifecycle::log_memory::{LineFilter, PROCESS_LOG};
use crate::routing::{Deadline, ResponseLimit};
use crate::shards::leadership::drain_leadership;

/// Maximum length of the log search text.
const CONTAINS_BYTES_MAX: usize = 256;
/// Timeout for leadership transfers.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

methods! {
    NodeService {
        get_log_lines(v1::GetLogLinesRequest) -> v1::GetLogLinesResponse;
        get_diagnostics(v1::GetDiagnosticsRequest) -> v1::GetDiagnosticsResponse;
        step_down(v1::StepDownRequest) -> v1::StepDownResponse;
    }
}

impl Api {
    async fn get_log_lines(
        &self,
        request: Request<v1::GetLogLinesRequest>,
    ) -> Result<Response<v1::GetLogLinesResponse>, Failure> {
        Deadline::from_metadata(request.metadata())?;
        let bytes_max = ResponseLimit::from_metadata(request.metadata())?.page_bytes();
        let message = request.into_inner();
        let found = message.contains.len();
        if found > CONTAINS_BYTES_MAX {
            let problem =
                format!("the search text has {found} bytes; the limit is {CONTAINS_BYTES_MAX}");
            return Err(Failure::field("contains", problem));
        }
        let level = v1::LogLevel::try_from(message.level_min);
        let level =
            level.map_err(|_| Failure::field("level_min", "level_min is not a valid log level"))?;
        let filter = LineFilter {
            after: message.after_number,
            from_unix_ns: from_unix_ns(message.max_age_seconds),
            level_min: level_of(level),
            contains: message.contains,
        };
        let page = tokio::task::block_in_place(|| PROCESS_LOG.read(&filter, bytes_max));
        let lines = page.lines.iter().map(|line| v1::LogLine {
            unix_ns: line.unix_ns,
            level: wire_level(line.level).into(),
            text: line.text.clone(),
        });
        Ok(Response::new(v1::GetLogLinesResponse {
            lines: lines.collect(),
            last_number: page.last_number,
            is_last: page.is_last,
            oldest_unix_ns: PROCESS_LOG.oldest_unix_ns(),
        }))
    }

    async fn get_diagnostics(
        &self,
        _request: Request<v1::GetDiagnosticsRequest>,
    ) -> Result<Response<v1::GetDiagnosticsResponse>, Failure> {
        let metrics = tokio::task::block_in_place(|| self.metrics.render(&self.slot.sample()));
        let settings = self.settings.written().map(|(name, value, origin)| v1::SettingValue {
            name: name.to_owned(),
            value: value.to_owned(),
            origin: origin.to_string(),
        });
        let settings = settings.collect();
        Ok(Response::new(v1::GetDiagnosticsResponse { metrics, settings }))
    }

    async fn step_down(
        &self,
        request: Request<v1::StepDownRequest>,
    ) -> Result<Response<v1::StepDownResponse>, Failure> {
        Deadline::from_metadata(request.metadata())?;
        let request = request.into_inner();
        let context = self.slot.get()?;
        let name = &context.identity.name;
        if request.node != *name {
            return Err(Failure::field(
                "node",
                format!("does not match the name of this node, {name}"),
            ));
        }
        let shard = request.shard.map(ShardId);
        if shard.is_some_and(|shard| context.directory.copy.shard(shard).is_none()) {
            return Err(Failure::field("shard", "the shard does not exist"));
        }
        warn!(shard = shard.map(|shard| shard.0), "stepping down at operator request");
        context.eligibility.step_down();
        let wanted = |one| shard.is_none_or(|shard| shard == one);
        let (led, left) = drain_leadership(&context.shards, TRANSFER_TIMEOUT, wanted).await;
        let moved = led.saturating_sub(left) as u64;
        Ok(Response::new(v1::StepDownResponse { moved, left: left as u64 }))
    }
}

/// The time `age_seconds` ago in Unix nanoseconds; 0 if the age is 0.
fn from_unix_ns(age_seconds: u64) -> u64 {
    if age_seconds == 0 {
        return 0;
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let from = now.saturating_sub(Duration::from_secs(age_seconds));
    u64::try_from(from.as_nanos()).unwrap_or(u64::MAX)
}

fn level_of(level: v1::LogLevel) -> Level {
    match level {
        v1::LogLevel::Unspecified | v1::LogLevel::Trace => Level::TRACE,
        v1::LogLevel::Debug => Level::DEBUG,
        v1::LogLevel::Info => Level::INFO,
        v1::LogLevel::Warn => Level::WARN,
        v1::LogLevel::Error => Level::ERROR,
    }
}

fn wire_level(level: Level) -> v1::LogLevel {
    match level {
        Level::TRACE => v1::LogLevel::Trace,
        Level::DEBUG => v1::LogLevel::Debug,
        Level::INFO => v1::LogLevel::Info,
        Level::WARN => v1::LogLevel::Warn,
        Level::ERROR => v1::LogLevel::Error,
    }
}
