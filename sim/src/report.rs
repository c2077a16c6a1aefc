//! Results of one or more runs: violations, event counts, and their text output.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// Name of the violated invariant.
    pub invariant: &'static str,
    /// Human-readable description of the violation.
    pub detail: String,
    /// Simulated time in microseconds.
    pub at_us: u64,
    /// Number of events processed before the violation.
    pub event: u64,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { invariant, detail, at_us, event } = self;
        write!(f, "invariant \"{invariant}\" at event {event}, {} ms: {detail}", at_us / 1000)
    }
}

macro_rules! counts {
    ($($name:ident: $text:literal,)*) => {
        /// Event counts of one or more runs.
        #[derive(Clone, Default, Debug)]
        pub struct Counts {
            $(#[doc = $text] pub $name: u64,)*
            /// Faults that happened, by name.
            pub faults: BTreeMap<String, u64>,
            /// Faults that were generated but could not be injected.
            pub misfits: BTreeMap<String, u64>,
        }

        impl Counts {
            /// Adds another run's counts.
            pub fn add(&mut self, other: &Counts) {
                $(self.$name += other.$name;)*
                for (mine, theirs) in
                    [(&mut self.faults, &other.faults), (&mut self.misfits, &other.misfits)]
                {
                    for (name, count) in theirs {
                        *mine.entry(name.clone()).or_default() += count;
                    }
                }
            }

            /// Every count except those of faults, with its description.
            fn lines(&self) -> Vec<(&'static str, u64)> {
                vec![$(($text, self.$name),)*]
            }
        }
    };
}

counts! {
    turns: "core steps",
    sent: "messages sent",
    delivered: "messages delivered",
    lost: "messages lost",
    duplicated: "messages duplicated",
    late: "messages delayed",
    corrupt: "corrupt messages detected",
    rejected: "messages rejected by a replica",
    syncs: "syncs",
    boots: "process starts",
    shards_opened: "hibernated replicas opened",
    quiesced: "replicas quiesced",
    polls_quiesced: "checks of quiesced replicas",
    left: "removed replicas found at startup",
    torn_batches: "torn batches dropped",
    corruption_found: "replicas found corrupt",
    replicas_repaired: "corrupt replicas repaired",
    logs_lost: "replicas that lost a part of their log",
    installs_failed: "snapshot installations failed",
    disks_rejected: "nodes replaced because of corruption",
    second_faults: "disk faults while another replica of the shard was not intact",
    clocks_found_wrong: "skewed clocks detected",
    leads_given_up: "leadership transfers requested because of clock skew",
    reborn: "nodes replaced",
    joined: "nodes joined",
    planned: "commands proposed by the planner",
    lost_replaced: "replicas of lost disks removed",
    absent_replaced: "replicas removed from nodes that were scaled away",
    drained: "replicas removed from draining nodes",
    decommissioned: "nodes decommissioned",
    factor_changes: "changes of the replication factor",
    exits_permitted: "exits permitted by the stop guard",
    exits_delayed: "reports after which a stopping node had to stay",
    rolling_restarts: "rolling restarts completed",
    blockers_confirmed: "planner blockers confirmed and resolved",
    quorums_lost: "quorums lost permanently",
    shards_recovered: "data shards recovered from quorum loss",
    system_recovered: "recoveries of _system from quorum loss",
    histories_lost: "vaults that lost blocks in a quorum recovery",
    control_requests: "requests of the control plane",
    vaults_created: "vaults created",
    vaults_deleted: "vaults deleted",
    splits: "vault moves proposed to split a hot shard",
    leftovers_deleted: "local copies of moved vaults deleted",
    moved_alive: "live replicas moved to another node",
    changes_done: "membership changes completed",
    resized: "multi-member changes completed",
    given_up: "joining replicas abandoned",
    old_copies: "controller steps with stale metadata",
    destroyed: "removed replicas destroyed",
    destructions_resumed: "destructions resumed at startup",
    returned: "replicas placed on a node that had the shard before",
    snapshots_created: "snapshots created",
    snapshots_failed: "snapshots failed",
    snapshots_installed: "snapshots installed",
    snapshots_resumed: "snapshot installations resumed at startup",
    vaults_recomputed: "vaults verified after an installation",
    entries_applied: "entries applied",
    blocks: "blocks sealed",
    vault_moves: "ownership transfers completed",
    relocations: "vault relocations completed",
    drivers_crashed: "crashes right after a controller's request",
    checkpoints: "recorded checkpoints compared",
    requests: "requests",
    skipped: "requests skipped because every client was busy",
    acknowledged: "requests acknowledged",
    conditions_failed: "requests rejected by a condition",
    unknown: "requests abandoned",
    timeouts: "attempts timed out",
    rejections: "attempts rejected",
    repeats: "completed requests resent",
    reads: "reads checked",
    lease_reads: "reads served under a lease",
    lease_reads_waited: "lease reads that waited for apply",
    lease_renewals: "leases renewed by a read",
    expired: "expired entities removed",
    purges: "vaults purged by a replica",
    reads_of_purged: "reads of purged vaults",
    checked: "responses checked",
    polls_all_ready: "polls at which every node was ready",
    replicas_compared: "replicas compared at the end",
    recovery_us: "microseconds from healing to recovery",
}

impl Counts {
    /// The counts as lines of text.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for (text, count) in self.lines() {
            // Writing to a string cannot fail.
            let _ = writeln!(out, "{count:>14}  {text}");
        }
        for (title, list) in [("faults", &self.faults), ("faults skipped", &self.misfits)] {
            let items: Vec<String> =
                list.iter().map(|(name, count)| format!("{name} {count}")).collect();
            let total: u64 = list.values().sum();
            let _ = writeln!(out, "{total:>14}  {title}: {}", items.join(", "));
        }
        out
    }
}
