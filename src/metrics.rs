//! Prometheus metrics of the node.
//!
//! Every metric is created through [`MetricSet`]. Request, stream and connection metrics are updated as events happen
//! and live as long as the process; `context::sample` reads all others on each scrape. To bound cardinality, labels
//! hold only shards, methods and fixed values, never vaults or namespaces.

mod metric_set;
mod shards;

use std::collections::HashMap;

use ledger_proto::method;
use prometheus::{
    Encoder as _, Histogram, HistogramOpts, HistogramVec, IntCounter, IntGauge, IntGaugeVec,
    TextEncoder,
};

use crate::lifecycle::log_output::LINES_LOST;
use crate::lifecycle::tasks::TASK_PANICS;

pub use metric_set::MetricSet;
pub use shards::{read_driver, read_peers, read_replicas};

/// Upper bounds of the request durations in seconds. Alerts use 50, 100 and 500 ms.
const DURATION_BUCKETS_SECONDS: [f64; 17] = [
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0,
    2.5, 10.0, 60.0,
];

/// Paths with their own duration histogram besides those in `ledger_proto::method`.
const HEALTH_PATHS: [&str; 2] = ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];
/// Method label for all other paths.
const OTHER_METHOD: &str = "other";

/// Counters of the slots for one kind of stream.
#[derive(Clone, Debug)]
pub struct StreamSlotMetrics {
    /// Slots in use.
    pub open: IntGauge,
    /// Streams rejected because no slot was free.
    pub refused: IntCounter,
}

/// Counters of one listener.
#[derive(Clone, Debug)]
pub struct ListenerMetrics {
    /// Open connections.
    pub open: IntGauge,
    /// Connections rejected because the limit was reached and no connection was idle.
    pub refused: IntCounter,
    /// Idle connections evicted to make room for others.
    pub displaced: IntCounter,
    /// Connections that did not complete their handshake in time.
    pub silent: IntCounter,
    /// Times that accepting was paused because the system ran out of file descriptors or memory.
    pub pauses: IntCounter,
    /// Bytes held by requests of clients and of nodes.
    pub request_bytes: [IntGauge; 2],
    /// Requests rejected before processing.
    pub refusals: RefusalMetrics,
}

/// Counters of requests rejected before processing, by reason.
#[derive(Clone, Debug)]
pub struct RefusalMetrics {
    /// Requests and responses that exceeded the memory limit.
    pub memory: IntCounter,
    /// Requests with too much metadata.
    pub metadata: IntCounter,
    /// Messages that were not fully received before the timeout.
    pub late: IntCounter,
    /// Peer messages with a checksum mismatch.
    pub damaged: IntCounter,
    /// Requests that the sender is not authorized to make.
    pub permission: IntCounter,
}

/// Request durations and stream counters, updated while requests are served.
#[derive(Debug)]
pub struct RequestMetrics {
    set: MetricSet,
    /// Duration histograms by request path, such as `/ledger.v1.WriteService/Write`.
    pub durations: HashMap<&'static str, Histogram>,
    /// Duration histogram of all other paths.
    pub other_durations: Histogram,
    /// Slots for watches, including forwarded ones.
    pub watches: StreamSlotMetrics,
    /// Slots for data streams in either direction, including forwarded ones.
    pub data_streams: StreamSlotMetrics,
    /// Watches that this node ended because the client did not read them.
    pub slow_watches: IntCounter,
    /// Streams that this node ended because the client neither sent nor read anything.
    pub idle_streams: IntCounter,
    /// The gRPC listener.
    pub grpc: ListenerMetrics,
    /// The HTTP listener.
    pub http: ListenerMetrics,
    certificate_expiry: IntGaugeVec,
}

impl Default for RequestMetrics {
    fn default() -> RequestMetrics {
        RequestMetrics::new()
    }
}

impl RequestMetrics {
    /// Creates and registers all metrics.
    pub fn new() -> RequestMetrics {
        let options = HistogramOpts::new(
            "ledger_request_duration_seconds",
            "Time from a request's headers to its response's headers, by gRPC method.",
        );
        let options = options.buckets(DURATION_BUCKETS_SECONDS.to_vec());
        let set = MetricSet::default();
        let vector = set.register(HistogramVec::new(options, &["method"]));
        let paths = method::ALL.iter().map(|rpc| rpc.path).chain(HEALTH_PATHS);
        let durations = |path: &'static str| (path, vector.with_label_values(&[&path[1..]]));
        set.register(Ok(LINES_LOST.clone()));
        set.register(Ok(TASK_PANICS.clone()));
        let refused = set.counters(
            "ledger_streams_refused_total",
            "Streams rejected because the node's or the client's stream limit was reached.",
            &["of"],
        );
        let places = |of: &str, name: &str, help: &str| StreamSlotMetrics {
            open: set.gauge(name, help),
            refused: refused.with_label_values(&[of]),
        };
        let [grpc, http] = of_listeners(&set);
        RequestMetrics {
            durations: paths.map(durations).collect(),
            other_durations: vector.with_label_values(&[OTHER_METHOD]),
            watches: places("watches", "ledger_watches_open", "Open watch streams."),
            data_streams: places(
                "data",
                "ledger_data_streams_open",
                "Open write, import, export and reflection streams.",
            ),
            slow_watches: set.counter(
                "ledger_slow_watches_total",
                "Watches closed because the client did not read them.",
            ),
            idle_streams: set.counter(
                "ledger_idle_streams_total",
                "Streams closed because the client neither sent nor read messages.",
            ),
            grpc,
            http,
            certificate_expiry: set.gauges(
                "ledger_tls_certificate_expiry_timestamp_seconds",
                "Expiry time of the current TLS certificate, in Unix seconds.",
                &["file"],
            ),
            set,
        }
    }

    /// Returns the gauge for the expiry time of the current TLS certificate.
    pub fn certificate_expiry(&self) -> IntGauge {
        self.certificate_expiry.with_label_values(&["tls.crt"])
    }

    /// Renders a scrape in the Prometheus text format, including the metrics in `sample`.
    pub fn render(&self, sample: &MetricSet) -> String {
        let mut families = self.set.gather();
        families.extend(sample.gather());
        families.sort_by(|left, right| left.name().cmp(right.name()));
        let mut text = Vec::with_capacity(64 * 1024);
        TextEncoder::new().encode(&families, &mut text).expect("writing to memory does not fail");
        String::from_utf8(text).expect("the text format is UTF-8")
    }
}

/// The counters of the gRPC listener and of the HTTP listener.
fn of_listeners(set: &MetricSet) -> [ListenerMetrics; 2] {
    let open = set.gauges("ledger_connections", "Open connections.", &["listener"]);
    let closed = set.counters(
        "ledger_connections_closed_total",
        "Connections that this node closed to enforce its limits.",
        &["listener", "why"],
    );
    let pauses = set.counters(
        "ledger_accept_pauses_total",
        "Times that accepting connections was paused for lack of file descriptors or memory.",
        &["listener"],
    );
    let request_bytes = set.gauges(
        "ledger_request_memory_bytes",
        "Memory accounted to requests in progress and to unsent responses, in bytes.",
        &["of"],
    );
    let refused = set.counters(
        "ledger_requests_refused_total",
        "Requests rejected before processing, by reason.",
        &["why"],
    );
    let refused = |why: &str| refused.with_label_values(&[why]);
    let refusals = RefusalMetrics {
        memory: refused("memory"),
        metadata: refused("metadata"),
        late: refused("late"),
        damaged: refused("damaged"),
        permission: refused("permission"),
    };
    // Peer traffic uses only the gRPC listener.
    [("grpc", ["clients", "nodes"]), ("http", ["http"; 2])].map(|(listener, holders)| {
        let closed = |why: &str| closed.with_label_values(&[listener, why]);
        ListenerMetrics {
            open: open.with_label_values(&[listener]),
            refused: closed("full"),
            displaced: closed("idle"),
            silent: closed("silent"),
            pauses: pauses.with_label_values(&[listener]),
            request_bytes: holders.map(|of| request_bytes.with_label_values(&[of])),
            refusals: refusals.clone(),
        }
    })
}

#[cfg(test)]
mod tests;
