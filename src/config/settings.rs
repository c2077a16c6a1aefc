//! The settings table. Each row declares a setting's names, default, description, parser, and field in [`Config`].
//!
//! Parsers that need more than one line belong in `parse` or `units`. Users disable a feature or a limit with a word
//! (`off`, `never`, `unlimited`), never with 0. In [`Config`] the word becomes `None`, or zero if the field is not an
//! `Option`.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::KIB;
use ledger_proof::Threshold;

use self::DefaultValue::{Derived, Literal, Unset};
use super::address::{default_advertise_addr, headless_service, host_port, host_ports};
use super::memory::{
    default_block_cache_bytes, default_request_bytes, default_tree_cache_bytes,
    default_write_buffer_bytes,
};
use super::parse::{
    address, checked_name, flag, log_format, node_name, number, optional, or_default, or_word,
    path, signature_threshold, threads, word_as_zero,
};
use super::units::{
    CENTURY, DAY, MILLISECOND, SECOND, duration, format_size, memory_size, rate, size,
};
use super::{ConfigError, Machine, RawConfig};

/// A setting, as documented for users.
#[derive(Debug)]
pub struct Setting {
    /// Name of the setting's environment variable.
    pub env: &'static str,
    /// Command-line flag without dashes; with underscores instead of dashes it is the TOML key.
    pub flag: &'static str,
    /// Placeholder for the value in `--help`, such as `DURATION`.
    pub value_name: &'static str,
    /// Value used when the setting is not configured.
    pub default: DefaultValue,
    /// User-facing description of the setting.
    pub doc: &'static str,
}

/// The default of a setting.
#[derive(Clone, Copy, Debug)]
pub enum DefaultValue {
    /// A literal value, in the notation that the setting accepts.
    Literal(&'static str),
    /// A value that the parser derives from the machine. The text describes it, and the function formats it.
    Derived(&'static str, fn(&Config) -> String),
    /// No value. The text describes what the node does without one.
    Unset(&'static str),
}

impl DefaultValue {
    /// The value that is parsed: empty unless the default is literal.
    pub fn value(self) -> &'static str {
        match self {
            Literal(value) => value,
            Derived(..) | Unset(_) => "",
        }
    }
}

impl fmt::Display for DefaultValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Literal(text) | Derived(text, _) | Unset(text)) = self;
        f.write_str(text)
    }
}

/// Generates `SETTINGS` and `Config` from the rows below.
///
/// `parse` receives the trimmed value and the machine's properties. Its error describes the expected value. It may use
/// the fields of earlier rows.
macro_rules! settings {
    ($($field:ident: $type:ty {
        env: $env:literal, flag: $flag:literal, value_name: $value_name:literal,
        default: $default:expr,
        doc: $doc:literal,
        parse: $parse:expr,
    })*) => {
        /// Every setting of a node.
        pub const SETTINGS: &[Setting] =
            &[$(Setting { env: $env, flag: $flag, value_name: $value_name, default: $default, doc: $doc }),*];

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
        env: "LEDGER_NODE_ID", flag: "node-id", value_name: "NAME",
        default: Derived("the ordinal suffix of the host name, else 0", |config| config.name.clone()),
        doc: "Name of the node, using the characters `[a-z0-9.-]`",
        parse: |text, machine| node_name(text, machine.host_name),
    }
    listen_addr: SocketAddr {
        env: "LEDGER_LISTEN_ADDR", flag: "listen-addr", value_name: "IP:PORT",
        default: Literal("0.0.0.0:50051"),
        doc: "Address of the gRPC listener",
        parse: |text, _| address(text),
    }
    http_addr: SocketAddr {
        env: "LEDGER_HTTP_ADDR", flag: "http-addr", value_name: "IP:PORT",
        default: Literal("0.0.0.0:9090"),
        doc: "Address of the HTTP listener, which serves the web page, metrics, health probes and block logs",
        parse: |text, _| address(text),
    }
    advertise_addr: String {
        env: "LEDGER_ADVERTISE_ADDR", flag: "advertise-addr", value_name: "HOST:PORT",
        default: Derived("the listen address; if that is a wildcard, the pod's DNS name or the host name", |config| config.advertise_addr.clone()),
        doc: "`host:port` at which other nodes and clients reach this node",
        parse: |text, machine| or_default(text, default_advertise_addr(listen_addr, machine), host_port),
    }
    data_dir: PathBuf {
        env: "LEDGER_DATA_DIR", flag: "data-dir", value_name: "DIR",
        default: Literal("/data"),
        doc: "Data directory",
        parse: |text, _| path(text),
    }
    disk_reserve_bytes: Option<u64> {
        env: "LEDGER_DISK_RESERVE", flag: "disk-reserve", value_name: "SIZE",
        default: Unset("1/64 of the disk, at most 256MiB"),
        doc: "Disk space that is reserved and released when the disk is full: half at run time, half at the next \
         start",
        parse: |text, _| optional(text, |text| size(text, 0)),
    }
    peers: Vec<String> {
        env: "LEDGER_PEERS", flag: "peers", value_name: "HOST:PORT,...",
        default: Unset("the DNS addresses of the headless service"),
        doc: "Comma-separated addresses of other nodes: `host:port`, or `host` for port 50051",
        parse: |text, _| host_ports(text),
    }
    headless_service: String {
        env: "LEDGER_HEADLESS_SERVICE", flag: "headless-service", value_name: "HOST:PORT",
        default: Derived("the pod's own service, else `inferadb-ledger:50051`", |config| config.headless_service.clone()),
        doc: "`host:port` that is resolved in DNS to discover peers when `LEDGER_PEERS` is empty",
        parse: |text, machine| or_default(text, headless_service(listen_addr, machine), host_port),
    }
    bootstrap_expect: usize {
        env: "BOOTSTRAP_EXPECT", flag: "bootstrap-expect", value_name: "N",
        default: Literal("3"),
        doc: "Number of initial members that bootstrap the cluster; used only with an empty data directory",
        parse: |text, _| number(text, 1, 7),
    }
    join_secret_file: Option<PathBuf> {
        env: "LEDGER_JOIN_SECRET_FILE", flag: "join-secret-file", value_name: "FILE",
        default: Unset("none: any node may join"),
        doc: "File with the shared secret that a node needs to join the cluster",
        parse: |text, _| optional(text, path),
    }
    tls_dir: Option<PathBuf> {
        env: "LEDGER_TLS_DIR", flag: "tls-dir", value_name: "DIR",
        default: Unset("connections are not encrypted"),
        doc: "Directory with `tls.crt`, `tls.key` and, to verify client certificates, `ca.crt`",
        parse: |text, _| optional(text, path),
    }
    cluster_domain: Option<String> {
        env: "LEDGER_CLUSTER_DOMAIN", flag: "cluster-domain", value_name: "NAME",
        default: Unset("the first 16 digits of the cluster ID and `.ledger`"),
        doc: "Name of the cluster in signed checkpoints; used only at bootstrap",
        parse: |text, _| optional(text, |text| checked_name("cluster-domain", text)),
    }
    zone: String {
        env: "LEDGER_ZONE", flag: "zone", value_name: "NAME",
        default: Unset("none"),
        doc: "Failure domain of the node, such as its availability zone",
        parse: |text, _| Ok(text.to_owned()),
    }
    shards: u32 {
        env: "LEDGER_SHARDS", flag: "shards", value_name: "N",
        default: Literal("8"),
        doc: "Number of data shards; used only at bootstrap",
        parse: |text, _| number(text, 1, 10_000),
    }
    replication_factor: u32 {
        env: "LEDGER_REPLICATION_FACTOR", flag: "replication-factor", value_name: "N",
        default: Literal("3"),
        doc: "Number of replicas per shard, capped at the number of nodes; used only at bootstrap",
        parse: |text, _| number(text, 1, 7),
    }
    note_threshold: Threshold {
        env: "LEDGER_SIGNATURE_THRESHOLD", flag: "signature-threshold", value_name: "majority|all|N",
        default: Literal("majority"),
        doc: "Number of voters that must sign a checkpoint: `majority`, `all` or a number; used only at bootstrap",
        parse: |text, _| signature_threshold(text, bootstrap_expect, replication_factor),
    }
    auto_create_vaults: bool {
        env: "LEDGER_AUTO_CREATE_VAULTS", flag: "auto-create-vaults", value_name: "true|false",
        default: Literal("false"),
        doc: "Create a missing vault on the first write to it",
        parse: |text, _| flag(text),
    }
    write_buffer_bytes: usize {
        env: "LEDGER_WRITE_BUFFER_SIZE", flag: "write-buffer-size", value_name: "SIZE",
        default: Derived("1/12 of the memory above 320MiB, from 32MiB to 128MiB", |config| format_size(config.write_buffer_bytes as u64)),
        doc: "Total size of RocksDB's memtables (write buffers)",
        parse: |text, machine| or_default(text, default_write_buffer_bytes(machine.memory_bytes), memory_size),
    }
    block_cache_bytes: usize {
        env: "LEDGER_BLOCK_CACHE_SIZE", flag: "block-cache-size", value_name: "SIZE",
        default: Derived("1/8 of the memory above 320MiB, at least 32MiB", |config| format_size(config.block_cache_bytes as u64)),
        doc: "Size of RocksDB's block cache",
        parse: |text, machine| or_default(text, default_block_cache_bytes(machine.memory_bytes), memory_size),
    }
    tree_cache_bytes: usize {
        env: "LEDGER_TREE_CACHE_SIZE", flag: "tree-cache-size", value_name: "SIZE",
        default: Derived("2/5 of the memory above 320MiB, at least 64MiB", |config| format_size(config.tree_cache_bytes as u64)),
        doc: "Size of the state tree cache: about 70 bytes per key in large vaults and 170 in small ones. Write \
         throughput drops sharply for vaults that do not fit",
        parse: |text, machine| or_default(text, default_tree_cache_bytes(machine.memory_bytes), memory_size),
    }
    namespace_operations_per_second: u64 {
        env: "LEDGER_NAMESPACE_OPERATIONS_PER_SECOND", flag: "namespace-operations-per-second", value_name: "N",
        default: Literal("200000"),
        doc: "Rate limit per namespace on this node, in operations per second, or `unlimited`",
        parse: |text, _| word_as_zero(text, "unlimited", |text| number(text, 1, 1_000_000_000)),
    }
    client_share_percent: usize {
        env: "LEDGER_CLIENT_SHARE_PERCENT", flag: "client-share-percent", value_name: "PERCENT",
        default: Literal("25"),
        doc: "Maximum percentage of this node's connections, watches and data streams that one client address may use",
        parse: |text, _| number(text, 1, 100),
    }
    request_memory_bytes: u64 {
        env: "LEDGER_REQUEST_MEMORY_LIMIT", flag: "request-memory-limit", value_name: "SIZE",
        default: Derived("1/8 of the memory, at least 64MiB", |config| format_size(config.request_memory_bytes)),
        doc: "Memory limit for client requests and unsent responses",
        parse: |text, machine| or_default(text, default_request_bytes(machine.memory_bytes), memory_size),
    }
    connections_max: usize {
        env: "LEDGER_MAX_CONNECTIONS", flag: "max-connections", value_name: "N",
        default: Literal("10000"),
        doc: "Maximum number of gRPC connections",
        parse: |text, _| number(text, 1, 1_000_000),
    }
    expiry_interval: Duration {
        env: "LEDGER_EXPIRY_INTERVAL", flag: "expiry-interval", value_name: "DURATION",
        default: Literal("1m"),
        doc: "Minimum time that expired entities stay readable with `include_expired`; `off` disables their removal",
        parse: |text, _| word_as_zero(text, "off", |text| duration(text, MILLISECOND, DAY)),
    }
    expiry_rate: u64 {
        env: "LEDGER_EXPIRY_RATE", flag: "expiry-rate", value_name: "N",
        default: Literal("2000"),
        doc: "Maximum number of expired entities that a node removes per second",
        parse: |text, _| number(text, 1, 1_000_000),
    }
    clock_skew_max: Duration {
        env: "LEDGER_MAX_CLOCK_SKEW", flag: "max-clock-skew", value_name: "DURATION",
        default: Literal("500ms"),
        doc: "Clock skew from a majority of nodes at which a node gives up leadership, or `unlimited`",
        parse: |text, _| word_as_zero(text, "unlimited", |text| duration(text, MILLISECOND, DAY)),
    }
    deleted_retention: Option<Duration> {
        env: "LEDGER_DELETED_RETENTION", flag: "deleted-retention", value_name: "DURATION",
        default: Literal("30d"),
        doc: "Retention period of deleted vaults' data, or `unlimited`",
        parse: |text, _| or_word(text, "unlimited", |text| duration(text, Duration::ZERO, CENTURY)),
    }
    apply_threads: usize {
        env: "LEDGER_APPLY_THREADS", flag: "apply-threads", value_name: "N",
        default: Derived("a quarter of the processors, at least 1", |config| config.apply_threads.to_string()),
        doc: "Number of threads that apply committed entries, in parallel across vaults",
        parse: |text, machine| threads(text, machine.processors / 4),
    }
    worker_threads: usize {
        env: "LEDGER_WORKER_THREADS", flag: "worker-threads", value_name: "N",
        default: Derived("half the processors, at least 1", |config| config.worker_threads.to_string()),
        doc: "Number of threads that serve requests",
        parse: |text, machine| threads(text, machine.processors / 2),
    }
    tick_ms: u64 {
        env: "LEDGER_TICK_INTERVAL", flag: "tick-interval", value_name: "DURATION",
        default: Literal("50ms"),
        doc: "Raft tick interval. The election timeout is 10 to 20 ticks, but at least 500ms",
        parse: |text, _| duration(text, 5 * MILLISECOND, SECOND).map(|tick| tick.as_millis() as u64),
    }
    lease_reads: bool {
        env: "LEDGER_LEASE_READS", flag: "lease-reads", value_name: "true|false",
        default: Literal("true"),
        doc: "Serve linearizable reads under a leader lease, without a quorum round trip. Disable it if a hypervisor may \
         pause this machine's clock",
        parse: |text, _| flag(text),
    }
    checkpoint_interval: Duration {
        env: "LEDGER_CHECKPOINT_INTERVAL", flag: "checkpoint-interval", value_name: "DURATION",
        default: Literal("10s"),
        doc: "Interval between signed checkpoints of a vault with new blocks; longer if a node leads hundreds of \
         such vaults. `off` disables periodic checkpoints",
        parse: |text, _| word_as_zero(text, "off", |text| duration(text, MILLISECOND, DAY)),
    }
    vault_rebuild_after: Option<Duration> {
        env: "LEDGER_VAULT_REBUILD_DELAY", flag: "vault-rebuild-delay", value_name: "DURATION",
        default: Literal("30s"),
        doc: "Delay before a quarantined vault is rebuilt from another node; `never` disables automatic repair",
        parse: |text, _| or_word(text, "never", |text| duration(text, Duration::ZERO, CENTURY)),
    }
    raft_log_entries_max: u64 {
        env: "LEDGER_RAFT_LOG_MAX_ENTRIES", flag: "raft-log-max-entries", value_name: "N",
        default: Literal("100000"),
        doc: "Maximum number of Raft log entries kept per shard for lagging followers. A follower further behind gets a \
         snapshot",
        parse: |text, _| number(text, 10, 100_000_000),
    }
    raft_log_bytes_max: u64 {
        env: "LEDGER_RAFT_LOG_MAX_SIZE", flag: "raft-log-max-size", value_name: "SIZE",
        default: Literal("64MiB"),
        doc: "Maximum size of the Raft log kept per shard for lagging followers. A follower further behind gets a \
         snapshot",
        parse: |text, _| size(text, 64 * KIB),
    }
    snapshot_bytes_per_second: u64 {
        env: "LEDGER_SNAPSHOT_RATE", flag: "snapshot-rate", value_name: "RATE",
        default: Literal("16MiB/s"),
        doc: "Total rate limit for snapshots sent by this node",
        parse: |text, _| rate(text, 64 * KIB),
    }
    scrub_bytes_per_second: u64 {
        env: "LEDGER_SCRUB_RATE", flag: "scrub-rate", value_name: "RATE",
        default: Literal("2MiB/s"),
        doc: "Rate at which the scrubber reads stored data to detect corruption; `off` disables scrubbing",
        parse: |text, _| word_as_zero(text, "off", |text| rate(text, 1)),
    }
    ready_wait: Duration {
        env: "LEDGER_READINESS_TIMEOUT", flag: "readiness-timeout", value_name: "DURATION",
        default: Literal("10m"),
        doc: "Time without catch-up progress after which the node reports ready despite missing replicas, or `never`",
        parse: |text, _| word_as_zero(text, "never", |text| duration(text, SECOND, DAY)),
    }
    node_lost_after: Duration {
        env: "LEDGER_NODE_LOST_TIMEOUT", flag: "node-lost-timeout", value_name: "DURATION",
        default: Literal("15m"),
        doc: "Time that a node must be unresponsive before its replicas are replaced on other nodes",
        parse: |text, _| duration(text, 30 * SECOND, DAY),
    }
    split_writes: Option<u64> {
        env: "LEDGER_SPLIT_WRITES_PER_SECOND", flag: "split-writes-per-second", value_name: "N",
        default: Literal("off"),
        doc: "Writes per second at which a hot shard is split automatically, or `off`. Use the same value on all \
         nodes",
        parse: |text, _| or_default(text, None, |text| or_word(text, "off", |text| number(text, 1, 1 << 32))),
    }
    stop_wait: Duration {
        env: "LEDGER_SHUTDOWN_DRAIN_TIMEOUT", flag: "shutdown-drain-timeout", value_name: "DURATION",
        default: Literal("off"),
        doc: "Maximum time that a stopping node waits until every shard keeps its quorum without it; with `off` it does not wait",
        parse: |text, _| word_as_zero(text, "off", |text| duration(text, SECOND, DAY)),
    }
    history_blocks: Option<u64> {
        env: "LEDGER_HISTORY_BLOCKS", flag: "history-blocks", value_name: "N",
        default: Literal("unlimited"),
        doc: "Number of recent blocks per vault whose historical state stays readable, or `unlimited`. A limit saves \
         disk space. Use the same value on all nodes",
        parse: |text, _| or_default(text, None, |text| or_word(text, "unlimited", |text| number(text, 1, u64::MAX))),
    }
    log: String {
        env: "LEDGER_LOG", flag: "log", value_name: "FILTER",
        default: Literal("info"),
        doc: "Log filter: a level, or a list of targets with levels",
        parse: |text, _| Ok(text.to_owned()),
    }
    log_json: Option<bool> {
        env: "LEDGER_LOG_FORMAT", flag: "log-format", value_name: "json|text",
        default: Unset("text on a terminal, else json"),
        doc: "Log format: `json` or `text`",
        parse: |text, _| log_format(text),
    }
}
