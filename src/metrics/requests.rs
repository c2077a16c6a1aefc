//! Request and stream metrics, which are updated as requests are served, and the rendering of a scrape.

use std::collections::HashMap;

use ledger_proto::method;
use prometheus::{
    Encoder as _, Histogram, HistogramOpts, HistogramVec, IntCounter, IntGauge, IntGaugeVec,
    TextEncoder,
};

use super::MetricSet;
use super::listeners::{ListenerMetrics, register_listeners};
use crate::lifecycle::log_output::LINES_LOST;
use crate::lifecycle::tasks::TASK_PANICS;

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
    /// Number of stream slots in use.
    pub open: IntGauge,
    /// Streams rejected because no slot was free.
    pub rejected: IntCounter,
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
    /// Metrics of the gRPC listener.
    pub grpc: ListenerMetrics,
    /// Metrics of the HTTP listener.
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
        let rejected = set.counters(
            "ledger_streams_rejected_total",
            "Streams rejected because the node's or the client's stream limit was reached.",
            &["type"],
        );
        let slots = |kind: &str, name: &str, help: &str| StreamSlotMetrics {
            open: set.gauge(name, help),
            rejected: rejected.with_label_values(&[kind]),
        };
        let [grpc, http] = register_listeners(&set);
        RequestMetrics {
            durations: paths.map(durations).collect(),
            other_durations: vector.with_label_values(&[OTHER_METHOD]),
            watches: slots("watch", "ledger_watches_open", "Open watch streams."),
            data_streams: slots(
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
