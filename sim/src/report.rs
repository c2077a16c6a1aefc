//! Results of one or more runs, as numbers and as text.
//!
//! Owns the wording. Must never run anything.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// Its name.
    pub invariant: &'static str,
    /// Details.
    pub detail: String,
    /// Simulated time in microseconds.
    pub at_us: u64,
    /// Number of events before it.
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
            /// Faults that were drawn but not possible.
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
    turns: "turns",
    sent: "messages sent",
    delivered: "messages delivered",
    lost: "messages lost",
    duplicated: "messages repeated",
    late: "messages late",
    damaged: "messages damaged on their way, and noticed",
    refused: "messages refused by a replica",
    syncs: "syncs",
    boots: "starts",
    shards_opened: "replicas opened that slept",
    quiesced: "replicas quiesced",
    polls_quiesced: "checks of quiesced replicas",
    left: "replicas found to have left their shard at a start",
    torn_batches: "torn batches dropped",
    damage_found: "replicas found damaged",
    replicas_repaired: "damaged replicas repaired",
    logs_lost: "replicas that lost a part of their log",
    installs_failed: "installations of snapshots failed",
    disks_refused: "nodes replaced because of damage",
    second_faults: "damages and losses while another copy of a shard was not intact",
    clocks_found_wrong: "clocks found to be wrong by their nodes",
    leads_given_up: "shards whose leader had a wrong clock and asked another to lead",
    reborn: "nodes with a new life",
    moved: "replicas of lost disks placed on another node",
    moved_alive: "living replicas moved to another node",
    changes_done: "changes of members done",
    resized: "of them with any number of replicas",
    given_up: "newcomers given up on their way",
    old_copies: "looks of a leader at an old copy of its shard's entity",
    destroyed: "removed replicas destroyed",
    destructions_resumed: "destructions gone on with at a start",
    returned: "replicas placed on a node that had the shard before",
    snapshots_created: "snapshots cut",
    snapshots_failed: "snapshots failed",
    snapshots_installed: "snapshots installed",
    snapshots_resumed: "installations gone on with at a start",
    vaults_recomputed: "vaults computed again after an installation",
    entries_applied: "entries applied",
    blocks: "blocks sealed",
    hand_overs: "hand-overs ended",
    relocations: "moves of vaults to other nodes ended",
    drivers_crashed: "crashes of a node right after it took a step of a move",
    checkpoints: "recorded checkpoints compared",
    requests: "requests",
    skipped: "requests left out because every client was busy",
    acknowledged: "requests acknowledged",
    conditions_failed: "requests refused by a condition",
    unknown: "requests given up",
    timeouts: "attempts without an answer",
    refusals: "attempts refused",
    repeats: "answered requests sent again",
    reads: "reads checked",
    lease_reads: "reads served under a lease",
    lease_reads_waited: "lease reads that waited for apply",
    lease_renewals: "leases renewed by a read",
    expired: "expired entities removed",
    purges: "vaults purged by a replica",
    reads_of_purged: "reads of purged vaults",
    checked: "answers checked",
    polls_all_ready: "polls at which every node was ready",
    replicas_compared: "replicas compared at the end",
    recovery_us: "microseconds from repair to rest",
}

impl Counts {
    /// The counts as lines of text.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for (text, count) in self.lines() {
            // Writing to a string cannot fail.
            let _ = writeln!(out, "{count:>14}  {text}");
        }
        for (title, list) in [("faults", &self.faults), ("faults that did not fit", &self.misfits)]
        {
            let items: Vec<String> =
                list.iter().map(|(name, count)| format!("{name} {count}")).collect();
            let total: u64 = list.values().sum();
            let _ = writeln!(out, "{total:>14}  {title}: {}", items.join(", "));
        }
        out
    }
}
