//! Metrics of the gRPC and HTTP listeners: connections, request memory, and requests rejected before processing.

use prometheus::{IntCounter, IntGauge};

use super::MetricSet;

/// Counters of one listener.
#[derive(Clone, Debug)]
pub struct ListenerMetrics {
    /// Open connections.
    pub open: IntGauge,
    /// Connections rejected because the limit was reached and no connection was idle.
    pub rejected: IntCounter,
    /// Idle connections evicted to make room for others.
    pub displaced: IntCounter,
    /// Connections that did not complete their handshake in time.
    pub silent: IntCounter,
    /// Times that accepting was paused because the system ran out of file descriptors or memory.
    pub pauses: IntCounter,
    /// Bytes held by requests of clients and of nodes.
    pub request_bytes: [IntGauge; 2],
    /// Requests rejected before processing.
    pub rejections: RejectionMetrics,
}

/// Counters of requests rejected before processing, by reason.
#[derive(Clone, Debug)]
pub struct RejectionMetrics {
    /// Requests and responses that exceeded the memory limit.
    pub memory: IntCounter,
    /// Requests with too much metadata.
    pub metadata: IntCounter,
    /// Messages that were not fully received before the timeout.
    pub late: IntCounter,
    /// Peer messages with a checksum mismatch.
    pub corrupt: IntCounter,
    /// Requests that the sender is not authorized to make.
    pub permission: IntCounter,
}

/// Registers the counters of the gRPC listener and of the HTTP listener.
pub(super) fn register_listeners(set: &MetricSet) -> [ListenerMetrics; 2] {
    let open = set.gauges("ledger_connections", "Open connections.", &["listener"]);
    let closed = set.counters(
        "ledger_connections_closed_total",
        "Connections that this node closed to enforce its limits.",
        &["listener", "reason"],
    );
    let pauses = set.counters(
        "ledger_accept_pauses_total",
        "Times that accepting connections was paused for lack of file descriptors or memory.",
        &["listener"],
    );
    let request_bytes = set.gauges(
        "ledger_request_memory_bytes",
        "Memory accounted to requests in progress and to unsent responses, in bytes.",
        &["pool"],
    );
    let rejected = set.counters(
        "ledger_requests_rejected_total",
        "Requests rejected before processing, by reason.",
        &["reason"],
    );
    let rejected = |reason: &str| rejected.with_label_values(&[reason]);
    let rejections = RejectionMetrics {
        memory: rejected("memory"),
        metadata: rejected("metadata"),
        late: rejected("timeout"),
        corrupt: rejected("checksum_mismatch"),
        permission: rejected("permission"),
    };
    // Peer traffic uses only the gRPC listener.
    [("grpc", ["clients", "nodes"]), ("http", ["http"; 2])].map(|(listener, pools)| {
        let closed = |reason: &str| closed.with_label_values(&[listener, reason]);
        ListenerMetrics {
            open: open.with_label_values(&[listener]),
            rejected: closed("limit"),
            displaced: closed("idle"),
            silent: closed("handshake_timeout"),
            pauses: pauses.with_label_values(&[listener]),
            request_bytes: pools.map(|pool| request_bytes.with_label_values(&[pool])),
            rejections: rejections.clone(),
        }
    })
}
