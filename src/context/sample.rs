//! Metrics that are sampled from the node's services at scrape time. Sampling does not modify their state.

use std::path::Path;

use ledger_shard::DiskRoom;

use super::{NodeContext, NodeSlot};
use crate::background::eligibility::Blocker;
use crate::cluster::feature_level::of_cluster;
use crate::metrics::{MetricSet, read_driver, read_peers, read_replicas};

impl NodeSlot {
    /// Samples the metrics for a scrape. Until the node has started, they are zero and shard metrics are absent.
    pub fn sample(&self) -> MetricSet {
        let set = MetricSet::default();
        let node = self.peek().map(AsRef::as_ref);
        set.read_gauge(
            "ledger_ready",
            "1 if the node is ready to serve requests, else 0.",
            f64::from(self.is_ready()),
        );
        set.read_gauges(
            "ledger_build_info",
            "1, with the version of the binary as a label.",
            "version",
            [(env!("CARGO_PKG_VERSION"), 1.0)],
        );
        set.read_counter(
            "ledger_messages_rejected_total",
            "Messages rejected before decoding because they have too many elements.",
            ledger_proto::method::rejected_messages(),
        );
        let shards = node.map(|node| node.shards.statuses()).unwrap_or_default();
        read_replicas(&set, &shards, node.map_or(0, |node| node.shards.now().wall_ns));
        read_driver(&set, &node.map(|node| node.shards.metrics()).unwrap_or_default());
        read_peers(&set, &node.map(|node| node.peers.metrics().snapshot()).unwrap_or_default());
        let values = NodeValues { set: &set, node };
        values.read_process();
        values.read_cluster();
        values.read_vaults();
        values.read_snapshots_and_disk();
        if let Some(node) = node {
            node.shards.refresh();
        }
        set
    }
}

/// Reads values from the node's services. All are zero until it has started.
struct NodeValues<'a> {
    set: &'a MetricSet,
    node: Option<&'a NodeContext>,
}

impl NodeValues<'_> {
    fn gauge(&self, name: &str, help: &str, value: fn(&NodeContext) -> f64) {
        self.set.read_gauge(name, help, self.node.map_or(0.0, value));
    }

    fn counter(&self, name: &str, help: &str, value: fn(&NodeContext) -> u64) {
        self.set.read_counter(name, help, self.node.map_or(0, value));
    }

    fn read_process(&self) {
        self.gauge("ledger_uptime_seconds", "Time since the process began to serve.", |node| {
            node.started.elapsed().as_secs_f64()
        });
        self.gauge(
            "ledger_requests_in_flight_bytes",
            "Bytes of requests in flight in the node's shards.",
            |node| node.shards.bytes_in_flight().0 as f64,
        );
        self.gauge(
            "ledger_raft_messages_in_flight_bytes",
            "Bytes of Raft messages queued for the node's shards.",
            |node| node.shards.bytes_in_flight().1 as f64,
        );
        self.gauge(
            "ledger_authorization_enabled",
            "1 if authorization is enabled, else 0.",
            |node| f64::from(u8::from(!node.directory.copy.is_authorization_disabled())),
        );
        self.counter(
            "ledger_requests_rate_limited_total",
            "Requests rejected because their namespace exceeded a limit on this node.",
            |node| node.admission.rejected(),
        );
        self.gauge(
            "ledger_vaults_watched",
            "Vaults with at least one watcher on this node.",
            |node| node.blocks.watched() as f64,
        );
    }

    fn read_cluster(&self) {
        self.gauge(
            "ledger_feature_level",
            "The cluster's feature level, according to this node's copy of the metadata.",
            |node| f64::from(of_cluster(&node.directory.copy)),
        );
        self.gauge(
            "ledger_nodes",
            "Nodes in the cluster, according to this node's copy of the metadata.",
            |node| node.directory.members().len() as f64,
        );
        self.gauge(
            "ledger_unknown_nodes",
            "Nodes that recently contacted this node but are not in its copy of the metadata.",
            |node| node.peers.registry().unknown_peers_count() as f64,
        );
        self.gauge(
            "ledger_clock_skew_exceeded",
            "1 if this node's clock is skewed relative to a majority of nodes, else 0.",
            |node| f64::from(node.peers.clocks().is_off()),
        );
        // The only per-node label. Its cardinality is low, because a node compares clocks with few peers.
        let skews = self.node.map(|node| node.peers.clocks().skews()).unwrap_or_default();
        self.set.read_gauges(
            "ledger_clock_skew_seconds",
            "Most recently measured offset of a peer's clock; positive if the peer is ahead of this node.",
            "node",
            skews.into_iter().map(|(node, seconds)| (node.0, seconds)),
        );
        let blockers = self.node.map(|node| node.eligibility.blockers()).unwrap_or_default();
        let is_there = |blocker| f64::from(blockers.contains(&blocker));
        self.set.read_gauges(
            "ledger_leadership_ineligible",
            "1 if the node is ineligible for leadership for this reason, else 0.",
            "reason",
            Blocker::NAMES.map(|(blocker, name)| (name, is_there(blocker))),
        );
    }

    fn read_vaults(&self) {
        let diverged = self.node.map_or(0, |node| node.signing.quarantine.count());
        self.set.read_gauges(
            "vault_health",
            "Vaults of this node's shards, by whether their state has diverged from the other replicas.",
            "state",
            [
                ("diverged", diverged as f64),
                ("healthy", self.node.map_or(0, vaults).saturating_sub(diverged) as f64),
                ("recovering", 0.0),
            ],
        );
        self.counter(
            "ledger_cosignatures_total",
            "Vault log states that this node cosigned, as leader or for other leaders.",
            |node| node.signing.signer.cosignatures(),
        );
        self.counter(
            "ledger_signing_contradictions_total",
            "Conflicting histories of a log detected, between this node's state and its own signatures or between \
             two nodes.",
            |node| node.signing.signer.divergences(),
        );
        self.counter(
            "ledger_expired_entities_total",
            "Expired entities that this node removed as shard leader.",
            |node| node.expiry.removed(),
        );
        self.counter(
            "ledger_vaults_purged_total",
            "Deleted vaults whose data this node purged as shard leader.",
            |node| node.purges.purged(),
        );
        self.gauge(
            "ledger_vaults_awaiting_purge",
            "Deleted vaults whose data is still stored on this node.",
            |node| node.purges.awaiting() as f64,
        );
    }

    fn read_snapshots_and_disk(&self) {
        self.gauge(
            "ledger_replicas_missing",
            "Replicas that this node should have and that are missing or far behind.",
            |node| node.readiness.replicas_missing() as f64,
        );
        self.gauge(
            "ledger_shards_under_replicated",
            "Shards with fewer voters than the replication factor; 0 without a current replica of `_system`.",
            |node| node.under_replicated_shards() as f64,
        );
        self.gauge(
            "ledger_disk_space_low",
            "1 if this node's disk has too little free space for new data, else 0.",
            |node| f64::from(node.disk_room() != DiskRoom::Ample),
        );
        self.gauge(
            "ledger_snapshot_fetches_running",
            "Raft snapshots that this node is fetching.",
            |node| node.fetcher.running() as f64,
        );
        self.gauge(
            "ledger_snapshot_streams_open",
            "Open streams on which this node is sending Raft snapshots.",
            |node| node.snapshots.streams_open() as f64,
        );
        self.gauge(
            "ledger_store_corrupt",
            "1 if this node's store is corrupt and awaits replacement, else 0.",
            |node| f64::from(node.reader.store_corruption().is_some()),
        );
        self.gauge("ledger_storage_bytes", "Bytes of this node's store on disk.", |node| {
            storage_bytes(&node.config.data_dir) as f64
        });
        self.gauge(
            "ledger_disk_size_bytes",
            "Size of the file system that holds the data directory.",
            |node| node.disk.space().total_bytes as f64,
        );
        self.gauge(
            "ledger_disk_free_bytes",
            "Bytes available to the node on the file system that holds the data directory.",
            |node| node.disk.space().free_bytes as f64,
        );
    }
}

/// The number of vaults in this node's shards.
fn vaults(node: &NodeContext) -> u64 {
    let shards = node.shards.statuses();
    shards.iter().map(|status| node.directory.vault_count(status.shard)).sum()
}

/// Total size of the files under a directory. Unreadable entries count as 0.
fn storage_bytes(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    let bytes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => storage_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_is_the_sum_of_all_files() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("db")).unwrap();
        std::fs::write(directory.path().join("identity"), [0; 10]).unwrap();
        std::fs::write(directory.path().join("db/file"), [0; 32]).unwrap();
        assert_eq!(storage_bytes(directory.path()), 42);
        assert_eq!(storage_bytes(&directory.path().join("absent")), 0);
    }
}
