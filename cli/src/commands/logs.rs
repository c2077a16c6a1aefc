//! `logs`: fetches the in-memory log buffers of the nodes and merges them by time.

use std::time::Duration;

use clap::{Args, ValueEnum};
use ledger_client::{Client, ClientError};
use ledger_proto::v1;
use serde_json::{Map, Value, json};

use super::stepdown::named;
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::{ClusterHealth, NodeHealth};
use crate::output::Format;
use crate::{names, output, program_name, stdio, survey};

/// Poll interval of `--follow`.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// Fields of a JSON line that are shown before the message, or not at all.
const NOT_REPEATED: [&str; 6] = ["timestamp", "level", "message", "target", "span", "spans"];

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

#[derive(Args, Debug)]
pub(crate) struct LogsOptions {
    /// Show only lines newer than this duration, such as 10m or 1h.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = names::duration)]
    since: Duration,
    /// Show only the log of this node.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Minimum log level.
    #[arg(long, value_enum, default_value = "info")]
    level: LevelChoice,
    /// Show only lines that contain this text (case-insensitive).
    #[arg(long, value_name = "TEXT", default_value = "")]
    filter: String,
    /// Keep printing new lines as they are logged.
    #[arg(long, short = 'f')]
    follow: bool,
}

/// A line and the node that wrote it.
pub(super) struct NodeLine {
    node: String,
    line: v1::LogLine,
}

/// Read position in a node's log.
struct Reader<'a> {
    node: &'a NodeHealth,
    request: v1::GetLogLinesRequest,
}

/// Prints the logs of all nodes, or of one. Unresponsive nodes are reported on standard error.
pub(crate) async fn run(options: &LogsOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, answers) = survey::query_all_nodes(global).await?;
    let client = client.with_deadline(global.deadline);
    let health = ClusterHealth::of(&answers);
    let chosen: Vec<&NodeHealth> = match &options.node {
        Some(name) => vec![named(&health, name)?],
        None => health.nodes.iter().collect(),
    };
    let request = request(options.since, options.level, &options.filter);
    let mut readers = Vec::new();
    for node in chosen {
        match node.summary {
            Some(_) => readers.push(Reader { node, request: request.clone() }),
            None => complain(&format!("node {} did not respond; its log is omitted", node.name)),
        }
    }
    if readers.is_empty() {
        return Err(Failure::failed("failed to read the log of any node; try `kubectl logs`"));
    }
    loop {
        let mut lines = Vec::new();
        for reader in &mut readers {
            let (node, mut read) = (reader.node, Vec::new());
            let ended = read_on(&client, &node.address, &mut reader.request, &mut read).await;
            let named = |line| NodeLine { node: node.name.clone(), line };
            lines.extend(read.into_iter().map(named));
            if let Err(error) = ended {
                complain(&format!("node {}: {error}", node.name));
            }
        }
        lines.sort_by_key(|one| one.line.unix_ns);
        lines.iter().for_each(|line| show(line, global.format()));
        if !options.follow {
            return Ok(());
        }
        tokio::time::sleep(FOLLOW_INTERVAL).await;
    }
}

fn complain(what: &str) {
    stdio::complain(format_args!("{}: {what}", program_name()));
}

/// Builds the request for all matching lines newer than `since`.
pub(super) fn request(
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
pub(super) async fn read_on(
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

fn show(line: &NodeLine, format: Format) {
    let fields: Option<Map<String, Value>> = serde_json::from_str(&line.line.text).ok();
    match (format, fields) {
        (Format::Json, fields) => {
            let mut fields = fields.unwrap_or_else(|| {
                Map::from_iter([("message".to_owned(), Value::from(line.line.text.as_str()))])
            });
            fields.insert("node".to_owned(), json!(line.node));
            output::line::<&str>(format, &[], &Value::Object(fields));
        }
        (Format::Table, Some(fields)) => stdio::line(&[readable(&line.node, &fields)]),
        (Format::Table, None) => stdio::line(&[format!("node {}  {}", line.node, line.line.text)]),
    }
}

/// Formats a JSON log line in human-readable form.
fn readable(node: &str, fields: &Map<String, Value>) -> String {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let field = |name: &str| fields.get(name).map(text).unwrap_or_default();
    let (time, level, message) = (field("timestamp"), field("level"), field("message"));
    let mut line = format!("{time} {level:5} node {node}  {message}");
    for (name, value) in fields.iter().filter(|(name, _)| !NOT_REPEATED.contains(&name.as_str())) {
        line.push_str(&format!(" {name}={}", text(value)));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_lines_become_readable() {
        let line = r#"{"timestamp":"2026-01-02T03:04:05Z","level":"WARN","message":"the disk is slow","ms":20,"why":"full","target":"ledger::x"}"#;
        let fields = serde_json::from_str(line).unwrap();
        let expected = "2026-01-02T03:04:05Z WARN  node 2  the disk is slow ms=20 why=full";
        assert_eq!(readable("2", &fields), expected);
    }
}
