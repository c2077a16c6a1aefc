//! The settings table. Each row declares a setting's names, default, description, parser, and field in [`Config`].
//!
//! Parsers that need more than one line belong in `parse`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ledger_proof::Threshold;
use ledger_shard::DriverMode;

use super::DefaultValue::{Derived, Written};
use super::address::{advertised, headless_service, host_port, host_ports};
use super::memory::{
    default_block_cache_bytes, default_request_bytes, default_tree_cache_bytes,
    default_write_buffer_bytes,
};
use super::parse::{
    address, bytes, checked_name, driver_mode, flag, log_format, node_name, note_threshold, number,
    optional, or_default, path, seconds_or_never, threads,
};
use super::{ConfigError, Machine, RawConfig, Setting};

/// Generates `SETTINGS` and `Config` from the rows below.
///
/// `parse` receives the trimmed value and the machine's properties. Its error describes the expected value. It may use
/// the fields of earlier rows.
macro_rules! settings {
    ($($field:ident: $type:ty {
        env: $env:literal, flag: $flag:literal,
        default: $default:expr,
        doc: $doc:literal,
        parse: $parse:expr,
    })*) => {
        /// Every setting of a node.
        pub const SETTINGS: &[Setting] =
            &[$(Setting { env: $env, flag: $flag, default: $default, doc: $doc }),*];

        /// Validated settings, with all defaults derived.
        #[derive(Clone, Debug)]
        pub struct Config {
            $(#[doc = $doc] pub $field: $type,)*
            /// The raw settings, before parsing.
            pub written: RawConfig,
        }

        impl Config {
            /// Parses and validates all settings. Fails on the first invalid value.
            pub fn from_raw(raw: &RawConfig, machine: Machine<'_>) -> Result<Config, ConfigError> {
                $(let $field = raw.parse($flag, machine, $parse)?;)*
                Ok(Config { $($field,)* written: raw.clone() })
            }
        }
    };
}

settings! {
    name: String {
        env: "LEDGER_NODE_ID", flag: "node-id",
        default: Derived("the ordinal suffix of the host name, else 0"),
        doc: "Name of the node, using the characters `[a-z0-9.-]`",
        parse: |text, machine| node_name(text, machine.host_name),
    }
    listen_addr: SocketAddr {
        env: "LEDGER_LISTEN_ADDR", flag: "listen-addr",
        default: Written("0.0.0.0:50051"),
        doc: "Address of the gRPC listener",
        parse: |text, _| address(text),
    }
    http_addr: SocketAddr {
        env: "LEDGER_HTTP_ADDR", flag: "http-addr",
        default: Written("0.0.0.0:9090"),
        doc: "Address of the HTTP listener, which serves the web page, metrics, health probes and block logs",
        parse: |text, _| address(text),
    }
    advertise_addr: String {
        env: "LEDGER_ADVERTISE_ADDR", flag: "advertise-addr",
        default: Derived("the listen address; if that is a wildcard, the pod's DNS name or the host name"),
        doc: "`host:port` at which other nodes and clients reach this node",
        parse: |text, machine| or_default(text, advertised(listen_addr, machine), host_port),
    }
    data_dir: PathBuf {
        env: "LEDGER_DATA_DIR", flag: "data-dir",
        default: Written("/data"),
        doc: "Data directory",
        parse: |text, _| path(text),
    }
    disk_reserve_bytes: Option<u64> {
        env: "LEDGER_DISK_RESERVE_BYTES", flag: "disk-reserve-bytes",
        default: Derived("1/64 of the disk, at most 256 MiB"),
        doc: "Disk space in bytes that is reserved and released when the disk is full: half at run time, half at the next start",
        parse: |text, _| optional(text, |text| number(text, 0, 1 << 40)),
    }
    peers: Vec<String> {
        env: "LEDGER_PEERS", flag: "peers",
        default: Derived("the DNS addresses of the headless service"),
        doc: "Comma-separated addresses of other nodes: `host:port`, or `host` for port 50051",
        parse: |text, _| host_ports(text),
    }
    headless_service: String {
        env: "LEDGER_HEADLESS_SERVICE", flag: "headless-service",
        default: Derived("the pod's own service, else `inferadb-ledger:50051`"),
        doc: "`host:port` that is resolved in DNS to discover peers when `LEDGER_PEERS` is empty",
        parse: |text, machine| or_default(text, headless_service(listen_addr, machine), host_port),
    }
    bootstrap_expect: usize {
        env: "BOOTSTRAP_EXPECT", flag: "bootstrap-expect",
        default: Written("3"),
        doc: "Number of initial members that bootstrap the cluster; used only with an empty data directory",
        parse: |text, _| number(text, 1, 7),
    }
    join_secret_file: Option<PathBuf> {
        env: "LEDGER_JOIN_SECRET_FILE", flag: "join-secret-file",
        default: Derived("none: any node may join"),
        doc: "File with the shared secret that a node needs to join the cluster",
        parse: |text, _| optional(text, path),
    }
    tls_dir: Option<PathBuf> {
        env: "LEDGER_TLS_DIR", flag: "tls-dir",
        default: Derived("connections are not encrypted"),
        doc: "Directory with `tls.crt`, `tls.key` and, to verify client certificates, `ca.crt`",
        parse: |text, _| optional(text, path),
    }
    cluster_domain: Option<String> {
        env: "LEDGER_CLUSTER_DOMAIN", flag: "cluster-domain",
        default: Derived("the first 16 digits of the cluster ID and `.ledger`"),
        doc: "Name of the cluster in signed checkpoints; used only at bootstrap",
        parse: |text, _| optional(text, |text| checked_name("cluster-domain", text)),
    }
    zone: String {
        env: "LEDGER_ZONE", flag: "zone",
        default: Derived("none"),
        doc: "Failure domain of the node, such as its availability zone",
        parse: |text, _| Ok(text.to_owned()),
    }
    shards: u32 {
        env: "LEDGER_SHARDS", flag: "shards",
        default: Written("8"),
        doc: "Number of data shards; used only at bootstrap",
        parse: |text, _| number(text, 1, 10_000),
    }
    replication_factor: u32 {
        env: "LEDGER_REPLICATION_FACTOR", flag: "replication-factor",
        default: Written("3"),
        doc: "Number of replicas per shard, capped at the number of nodes; used only at bootstrap",
        parse: |text, _| number(text, 1, 7),
    }
    note_threshold: Threshold {
        env: "LEDGER_NOTE_THRESHOLD", flag: "note-threshold",
        default: Written("majority"),
        doc: "Number of voters that must sign a checkpoint: `majority`, `all` or a number; used only at bootstrap",
        parse: |text, _| note_threshold(text, bootstrap_expect, replication_factor),
    }
    auto_create_vaults: bool {
        env: "LEDGER_AUTO_CREATE_VAULTS", flag: "auto-create-vaults",
        default: Written("false"),
        doc: "Create a missing vault on the first write to it",
        parse: |text, _| flag(text),
    }
    driver_mode: DriverMode {
        env: "LEDGER_DRIVER_MODE", flag: "driver-mode",
        default: Written("inline"),
        doc: "`inline`: the Raft thread also writes the log; `staged`: the log has its own thread",
        parse: |text, _| driver_mode(text),
    }
    write_buffer_bytes: usize {
        env: "LEDGER_WRITE_BUFFER_BYTES", flag: "write-buffer-bytes",
        default: Derived("1/12 of the memory above 320 MiB, from 32 to 128 MiB"),
        doc: "Total size of RocksDB's memtables (write buffers), in bytes",
        parse: |text, machine| or_default(text, default_write_buffer_bytes(machine.memory_bytes), bytes),
    }
    block_cache_bytes: usize {
        env: "LEDGER_BLOCK_CACHE_BYTES", flag: "block-cache-bytes",
        default: Derived("1/8 of the memory above 320 MiB, at least 32 MiB"),
        doc: "Size of RocksDB's block cache, in bytes",
        parse: |text, machine| or_default(text, default_block_cache_bytes(machine.memory_bytes), bytes),
    }
    tree_cache_bytes: usize {
        env: "LEDGER_TREE_CACHE_BYTES", flag: "tree-cache-bytes",
        default: Derived("2/5 of the memory above 320 MiB, at least 64 MiB"),
        doc: "Size of the state tree cache, in bytes: about 70 per key in large vaults and 170 in small ones. Write \
         throughput drops sharply for vaults that do not fit",
        parse: |text, machine| or_default(text, default_tree_cache_bytes(machine.memory_bytes), bytes),
    }
    namespace_operations_per_second: u64 {
        env: "LEDGER_NAMESPACE_OPERATIONS_PER_SECOND", flag: "namespace-operations-per-second",
        default: Written("200000"),
        doc: "Rate limit per namespace on this node, in operations per second; 0 for no limit",
        parse: |text, _| number(text, 0, 1_000_000_000),
    }
    client_share_percent: usize {
        env: "LEDGER_CLIENT_SHARE_PERCENT", flag: "client-share-percent",
        default: Written("25"),
        doc: "Maximum percentage of this node's connections, watches and data streams that one client address may use",
        parse: |text, _| number(text, 1, 100),
    }
    request_memory_bytes: u64 {
        env: "LEDGER_REQUEST_MEMORY_BYTES", flag: "request-memory-bytes",
        default: Derived("1/8 of the memory, at least 64 MiB"),
        doc: "Memory limit for client requests and unsent responses, in bytes",
        parse: |text, machine| or_default(text, default_request_bytes(machine.memory_bytes), bytes),
    }
    connections_max: usize {
        env: "LEDGER_CONNECTIONS_MAX", flag: "connections-max",
        default: Written("10000"),
        doc: "Maximum number of gRPC connections",
        parse: |text, _| number(text, 1, 1_000_000),
    }
    expiry_interval: Duration {
        env: "LEDGER_EXPIRY_INTERVAL_MS", flag: "expiry-interval-ms",
        default: Written("60000"),
        doc: "Minimum time in milliseconds that expired entities stay readable with `include_expired`; 0 keeps them forever",
        parse: |text, _| number(text, 0, 86_400_000).map(Duration::from_millis),
    }
    expiry_rate: u64 {
        env: "LEDGER_EXPIRY_RATE", flag: "expiry-rate",
        default: Written("2000"),
        doc: "Maximum number of expired entities that a node removes per second",
        parse: |text, _| number(text, 1, 1_000_000),
    }
    clock_skew_max: Duration {
        env: "LEDGER_CLOCK_SKEW_MAX_MS", flag: "clock-skew-max-ms",
        default: Written("500"),
        doc: "Clock skew from a majority of nodes, in milliseconds, at which a node gives up leadership; 0 for no limit",
        parse: |text, _| number(text, 0, 86_400_000).map(Duration::from_millis),
    }
    deleted_retention: Option<Duration> {
        env: "LEDGER_DELETED_RETENTION_S", flag: "deleted-retention-s",
        default: Written("2592000"),
        doc: "Retention period of deleted vaults' data, in seconds; 0 purges it as soon as possible, `never` keeps it",
        parse: |text, _| seconds_or_never(text),
    }
    apply_threads: usize {
        env: "LEDGER_APPLY_THREADS", flag: "apply-threads",
        default: Derived("a quarter of the processors, at least 1"),
        doc: "Number of threads that apply committed entries, in parallel across vaults",
        parse: |text, machine| threads(text, machine.processors / 4),
    }
    worker_threads: usize {
        env: "LEDGER_WORKER_THREADS", flag: "worker-threads",
        default: Derived("half the processors, at least 1"),
        doc: "Number of threads that serve requests",
        parse: |text, machine| threads(text, machine.processors / 2),
    }
    tick_ms: u64 {
        env: "LEDGER_TICK_MS", flag: "tick-ms",
        default: Written("50"),
        doc: "Raft tick interval in milliseconds. The election timeout is 10 to 20 ticks, but at least 500 ms",
        parse: |text, _| number(text, 5, 1_000),
    }
    lease_reads: bool {
        env: "LEDGER_LEASE_READS", flag: "lease-reads",
        default: Written("true"),
        doc: "Serve linearizable reads under a leader lease, without a quorum round trip. Disable it if a hypervisor may \
         pause this machine's clock",
        parse: |text, _| flag(text),
    }
    checkpoint_interval: Duration {
        env: "LEDGER_CHECKPOINT_INTERVAL_MS", flag: "checkpoint-interval-ms",
        default: Written("10000"),
        doc: "Interval between signed checkpoints of a vault with new blocks, in milliseconds; longer if a node leads \
         hundreds of such vaults. 0 disables periodic checkpoints",
        parse: |text, _| number(text, 0, 86_400_000).map(Duration::from_millis),
    }
    vault_rebuild_after: Option<Duration> {
        env: "LEDGER_VAULT_REBUILD_S", flag: "vault-rebuild-s",
        default: Written("30"),
        doc: "Delay in seconds before a quarantined vault is rebuilt from another node; `never` disables automatic repair",
        parse: |text, _| seconds_or_never(text),
    }
    raft_log_entries_max: u64 {
        env: "LEDGER_RAFT_LOG_ENTRIES_MAX", flag: "raft-log-entries-max",
        default: Written("100000"),
        doc: "Maximum number of Raft log entries kept per shard for lagging followers. A follower further behind gets a \
         snapshot",
        parse: |text, _| number(text, 10, 100_000_000),
    }
    raft_log_bytes_max: u64 {
        env: "LEDGER_RAFT_LOG_BYTES_MAX", flag: "raft-log-bytes-max",
        default: Written("67108864"),
        doc: "Maximum size in bytes of the Raft log kept per shard for lagging followers. A follower further behind gets \
         a snapshot",
        parse: |text, _| number(text, 64 << 10, 1 << 40),
    }
    snapshot_bytes_per_second: u64 {
        env: "LEDGER_SNAPSHOT_BYTES_PER_SECOND", flag: "snapshot-bytes-per-second",
        default: Written("16777216"),
        doc: "Total rate limit for snapshots sent by this node, in bytes per second",
        parse: |text, _| number(text, 64 << 10, 1 << 40),
    }
    scrub_bytes_per_second: u64 {
        env: "LEDGER_SCRUB_BYTES_PER_SECOND", flag: "scrub-bytes-per-second",
        default: Written("2097152"),
        doc: "Rate at which the scrubber reads stored data to detect corruption, in bytes per second; 0 disables scrubbing",
        parse: |text, _| number(text, 0, 1 << 40),
    }
    ready_wait: Duration {
        env: "LEDGER_READY_WAIT_S", flag: "ready-wait-s",
        default: Written("600"),
        doc: "Seconds without catch-up progress after which the node reports ready despite missing replicas; 0 waits \
         indefinitely",
        parse: |text, _| number(text, 0, 86_400).map(Duration::from_secs),
    }
    node_lost_after: Duration {
        env: "LEDGER_NODE_LOST_S", flag: "node-lost-s",
        default: Written("900"),
        doc: "Seconds that a node must be unresponsive before its replicas are replaced on other nodes",
        parse: |text, _| number(text, 30, 86_400).map(Duration::from_secs),
    }
    split_writes: Option<u64> {
        env: "LEDGER_SPLIT_WRITES_PER_SECOND", flag: "split-writes-per-second",
        default: Derived("never"),
        doc: "Writes per second at which a hot shard is split automatically. Use the same value on all nodes",
        parse: |text, _| optional(text, |text| number(text, 1, 1 << 32)),
    }
    stop_wait: Duration {
        env: "LEDGER_STOP_WAIT_S", flag: "stop-wait-s",
        default: Written("0"),
        doc: "Maximum time in seconds that a stopping node waits until no shard needs it; 0 exits immediately",
        parse: |text, _| number(text, 0, 86_400).map(Duration::from_secs),
    }
    history_blocks: Option<u64> {
        env: "LEDGER_HISTORY_BLOCKS", flag: "history-blocks",
        default: Derived("all"),
        doc: "Number of recent blocks per vault whose historical state stays readable. A limit saves disk space. Use the \
         same value on all nodes",
        parse: |text, _| optional(text, |text| number(text, 1, u64::MAX)),
    }
    log: String {
        env: "LEDGER_LOG", flag: "log",
        default: Written("info"),
        doc: "Log filter: a level, or a list of targets with levels",
        parse: |text, _| Ok(text.to_owned()),
    }
    log_json: Option<bool> {
        env: "LEDGER_LOG_FORMAT", flag: "log-format",
        default: Derived("text on a terminal, else json"),
        doc: "Log format: `json` or `text`",
        parse: |text, _| log_format(text),
    }
}
