//! Exports the counters of the peer transport. To bound cardinality, they are summed over all peers.

use super::MetricSet;
use crate::membership::PeerMetricsReading;

/// Exports the counters of the peer transport.
pub fn read_peers(set: &MetricSet, peers: &PeerMetricsReading) {
    read_traffic(set, peers);
    set.read_gauge(
        "ledger_peer_rejecting_voters",
        "Voters of the metadata shard that reject this node. The node leaves the cluster once they form a quorum.",
        peers.rejecting_voters as f64,
    );
    set.read_counter(
        "ledger_joins_throttled_total",
        "Join requests throttled because there are too many nodes or another node has just joined.",
        peers.postponed_joins,
    );
    set.read_gauge(
        "ledger_unauthenticated_join_enabled",
        "1 if nodes can join the cluster without a secret, else 0.",
        f64::from(peers.join_is_open),
    );
    set.read_counters(
        "ledger_peer_messages_dropped_total",
        "Outgoing Raft messages dropped before they were sent, by reason.",
        "reason",
        [
            ("control_queue_full", peers.dropped_control),
            ("data_queue_full", peers.dropped_data),
            ("not_connected", peers.dropped_unsent),
        ],
    );
}

fn read_traffic(set: &MetricSet, peers: &PeerMetricsReading) {
    set.read_counter(
        "ledger_peer_frames_sent_total",
        "Message frames sent to other nodes.",
        peers.frames_out,
    );
    set.read_counter(
        "ledger_peer_frames_received_total",
        "Message frames received from other nodes.",
        peers.frames_in,
    );
    set.read_counter(
        "ledger_peer_messages_sent_total",
        "Raft messages sent to other nodes.",
        peers.messages_out,
    );
    set.read_counter(
        "ledger_peer_messages_received_total",
        "Raft messages received from other nodes.",
        peers.messages_in,
    );
    set.read_counter(
        "ledger_peer_sent_bytes_total",
        "Bytes of the messages sent to other nodes.",
        peers.bytes_out,
    );
    set.read_counter(
        "ledger_peer_received_bytes_total",
        "Bytes of the messages received from other nodes.",
        peers.bytes_in,
    );
    set.read_counter(
        "ledger_peer_connects_total",
        "Streams opened to other nodes.",
        peers.connects,
    );
    set.read_counter(
        "ledger_peer_disconnects_total",
        "Streams to other nodes that were disconnected.",
        peers.disconnects,
    );
    set.read_counter(
        "ledger_peer_rejections_total",
        "Rejections of a peer by this node, and of this node by a peer.",
        peers.rejections,
    );
    set.read_counter(
        "ledger_peer_messages_corrupt_total",
        "Raft messages that were corrupted in transit.",
        peers.corrupt,
    );
    set.read_gauge(
        "ledger_peer_round_trip_seconds",
        "Latest round-trip time from sending a frame to its acknowledgement.",
        peers.round_trip_ns as f64 / 1e9,
    );
}
