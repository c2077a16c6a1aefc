//! All limits that clients and peers can hit. Checked before anything is proposed; `GetServerInfo` returns them.

/// Largest request message in bytes.
pub const REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum elements of a request message: nested messages and list entries. Counted before the message is decoded.
pub const REQUEST_ELEMENTS_MAX: usize = 65_536;
/// Largest metadata of a request in bytes: names and values, plus 32 for each pair.
pub const METADATA_BYTES_MAX: usize = 16 * 1024;
/// Handshake timeout for a new connection, in milliseconds.
pub const HANDSHAKE_MS_MAX: u64 = 10_000;
/// Largest entity key, and largest resource, relation or subject, in bytes.
pub const KEY_BYTES_MAX: usize = 1024;
/// Largest entity value in bytes.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum operations in one request.
pub const OPERATIONS_MAX: usize = 10_000;
/// Largest state key in bytes, its tag included.
pub const STATE_KEY_BYTES_MAX: usize = 2048;
/// Largest client ID or actor in bytes.
pub const CLIENT_ID_BYTES_MAX: usize = 256;
/// Largest namespace or node name in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Maximum keys in one batch read or verified read.
pub const KEYS_PER_READ_MAX: usize = 1000;
/// Page size when the request specifies none.
pub const PAGE_ITEMS_DEFAULT: usize = 100;
/// Maximum items in a page.
pub const PAGE_ITEMS_MAX: usize = 10_000;
/// A page ends once it reaches this many bytes.
pub const PAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Largest response to a client that does not state its own limit: the default of gRPC clients.
pub const RESPONSE_BYTES_DEFAULT: usize = 4 * 1024 * 1024;
/// Largest response to a client that states a higher limit. A block holds each transaction twice, decoded and
/// canonical.
pub const RESPONSE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Largest page token in bytes.
pub const PAGE_TOKEN_BYTES_MAX: usize = 4096;
/// Maximum headers in the chain proof of one response.
pub const CHAIN_HEADERS_MAX: usize = 1000;
/// Maximum size in bytes of the current value that a failed condition returns.
pub const CONDITION_VALUE_BYTES_MAX: usize = 1024;
/// Longest deadline honored, in milliseconds; longer ones are shortened to it.
pub const DEADLINE_MS_MAX: u64 = 60_000;
/// Deadline of a request that specifies none, in milliseconds.
pub const DEADLINE_MS_DEFAULT: u64 = 10_000;

/// Concurrent requests on one connection; further ones wait in the client.
pub const STREAMS_PER_CONNECTION_MAX: usize = 4096;
/// Maximum open watches per node, including forwarded ones. Lower than the stream limit of a connection, so that
/// watches alone never exhaust a connection between two nodes.
pub const WATCHES_PER_NODE_MAX: usize = 2048;
/// Maximum in-flight writes on one write stream. At the limit, the server stops reading until one completes.
pub const STREAM_WRITES_MAX: usize = 1024;
/// Maximum bytes of in-flight writes per write stream. A larger write is processed alone.
pub const STREAM_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum open write streams per node, including forwarded ones. The same limit applies separately to imports, exports
/// and server reflection streams.
pub const DATA_STREAMS_PER_NODE_MAX: usize = 512;
/// Idle timeout of a stream in milliseconds. A stream is idle if nothing arrived and nothing is in flight, or if its
/// client is not reading.
pub const STREAM_IDLE_MS_MAX: u64 = 60_000;
/// Timeout in milliseconds for a client to read the pending messages of its watch.
pub const WATCH_UNREAD_MS_MAX: u64 = 30_000;
/// A chunk of an export ends once it reaches this many bytes.
pub const EXPORT_CHUNK_BYTES: usize = 2 * 1024 * 1024;

/// Maximum nodes in a cluster, removed ones not counted.
pub const CLUSTER_NODES_MAX: usize = 1_000;
/// Nodes that may join per second.
pub const JOINS_PER_SECOND_MAX: u64 = 1;
/// Maximum unknown nodes, those missing from the cluster metadata, that a node keeps track of.
pub const UNKNOWN_NODES_MAX: usize = 64;

const _: () = assert!(
    WATCHES_PER_NODE_MAX + 2 * DATA_STREAMS_PER_NODE_MAX < STREAMS_PER_CONNECTION_MAX,
    "streams must leave capacity for other requests"
);
const _: () = assert!(
    1 + 3 * KEY_BYTES_MAX + 2 > STATE_KEY_BYTES_MAX,
    "relationship length needs its own check"
);
const _: () = assert!(KEY_BYTES_MAX < STATE_KEY_BYTES_MAX, "any legal entity key fits a state key");
const _: () = assert!(VALUE_BYTES_MAX < REQUEST_BYTES_MAX, "one largest value fits a request");
/// Maximum filters of one watch of changes.
pub const CHANGE_FILTERS_MAX: usize = 64;
/// Maximum keys changed between a past height and the nearest stored tree, for a proof or a verified list at that
/// height. A flush happens after about 28,000 changed keys plus the rest of a batch, and a height is never further from
/// a stored tree than half of that.
pub const PAST_KEYS_MAX: usize = 32_768;
