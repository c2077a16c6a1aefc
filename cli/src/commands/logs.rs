//! `logs`: fetches the in-memory log buffers of the nodes and merges them by time.

use std::time::Duration;

use clap::Args;
use ledger_proto::v1;
use serde_json::{Map, Value};

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::node_logs::{self, LevelChoice};
use crate::output::{self, Format};
use crate::status::{ClusterStatus, Node};
use crate::time::{self, Timestamp};
use crate::{program_name, stdio};

/// Poll interval of `--follow`.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// Fields of a JSON line that are shown before the message, or not at all.
const NOT_REPEATED: [&str; 6] = ["timestamp", "level", "message", "target", "span", "spans"];

#[derive(Args, Debug)]
pub(crate) struct LogsOptions {
    /// Show only lines newer than a duration, such as 10m, or a time: RFC 3339, such as 2026-03-01T12:00:00Z, or Unix
    /// seconds.
    #[arg(long, value_name = "DURATION|TIME", default_value = "1h", value_parser = since)]
    since: Since,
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

/// The start of the period to show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Since {
    Age(Duration),
    Time(Timestamp),
}

/// Parses `--since`. A plain number is a Unix time, so a duration needs a unit.
fn since(text: &str) -> Result<Since, String> {
    let since = Timestamp::parse(text).map(Since::Time);
    since.or_else(|_| time::duration(text).map(Since::Age)).map_err(|_| {
        "expected a duration such as 10m, or a time such as 2026-03-01T12:00:00Z".to_owned()
    })
}

/// A line and the node that wrote it.
struct NodeLine {
    node: String,
    line: v1::LogLine,
}

/// Read position in a node's log.
struct Reader<'a> {
    node: &'a Node,
    request: v1::GetLogLinesRequest,
}

/// Prints the logs of all nodes, or of one. Unresponsive nodes are reported on standard error.
pub(crate) async fn run(options: &LogsOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, status) = ClusterStatus::query(global).await?;
    let client = client.with_deadline(global.deadline);
    // Nodes filter by age on their own clocks, so lines before a given time are dropped by the client instead.
    let (age_max, start) = match options.since {
        Since::Age(age) => (age, Timestamp::from_seconds(0)),
        Since::Time(start) => (Duration::MAX, start),
    };
    let request = node_logs::request(age_max, options.level, &options.filter);
    let mut readers = Vec::new();
    for node in status.select(options.node.as_deref())? {
        match node.is_reachable() {
            true => readers.push(Reader { node, request: request.clone() }),
            false => complain(&format!("node {} did not respond; its log is omitted", node.name)),
        }
    }
    if readers.is_empty() {
        return Err(Failure::failed("failed to read the log of any node; try `kubectl logs`"));
    }
    loop {
        let mut lines = Vec::new();
        for reader in &mut readers {
            let (node, mut read) = (reader.node, Vec::new());
            let ended =
                node_logs::read_on(&client, &node.address, &mut reader.request, &mut read).await;
            let named = |line| NodeLine { node: node.name.clone(), line };
            lines.extend(read.into_iter().map(named));
            if let Err(error) = ended {
                complain(&format!("node {}: {error}", node.name));
            }
        }
        lines.retain(|one| Timestamp::from_nanos(one.line.unix_ns) >= start);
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

fn show(line: &NodeLine, format: Format) {
    let fields: Option<Map<String, Value>> = serde_json::from_str(&line.line.text).ok();
    match (format, fields) {
        (Format::Json, fields) => {
            let mut fields = fields.unwrap_or_else(|| {
                Map::from_iter([("message".to_owned(), Value::from(line.line.text.as_str()))])
            });
            fields.insert("node".to_owned(), Value::from(line.node.as_str()));
            output::line::<&str>(format, &[], &fields);
        }
        (Format::Table, Some(fields)) => stdio::line(&[format_log_line(&line.node, &fields)]),
        (Format::Table, None) => stdio::line(&[format!("node {}  {}", line.node, line.line.text)]),
    }
}

/// Formats a JSON log line in human-readable form.
fn format_log_line(node: &str, fields: &Map<String, Value>) -> String {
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
    fn since_accepts_duration_or_time() {
        assert_eq!(since("90s"), Ok(Since::Age(Duration::from_secs(90))));
        assert_eq!(since("1772366400"), Ok(Since::Time(Timestamp::from_seconds(1_772_366_400))));
        assert_eq!(since("1970-01-01T00:01:30Z"), Ok(Since::Time(Timestamp::from_seconds(90))));
        assert!(since("yesterday").is_err());
    }

    #[test]
    fn json_lines_become_readable() {
        let line = r#"{"timestamp":"2026-01-02T03:04:05Z","level":"WARN","message":"the disk is slow","ms":20,"why":"full","target":"ledger::x"}"#;
        let fields = serde_json::from_str(line).unwrap();
        let expected = "2026-01-02T03:04:05Z WARN  node 2  the disk is slow ms=20 why=full";
        assert_eq!(format_log_line("2", &fields), expected);
    }
}
