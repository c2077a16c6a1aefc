//! The loads of the benchmark, their targets, and the order in which they run.
//!
//! A [`Load`] is a row of the report and compares two [`Run`]s. Loads that need the same run share it.

use Api::{Client, Sdk, SdkForwarded, Verified};
use Mix::{Engine, Transactions, Writes};

/// The requests that clients send.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Mix {
    /// Single writes to uniformly random keys.
    Writes,
    /// Transactions of 100 writes to one vault.
    Transactions,
    /// Linearizable reads of uniformly random keys.
    Reads,
    /// Linearizable reads and updates of keys with a Zipfian distribution.
    Ycsb {
        /// The share of reads; the rest are updates.
        read_percent: u32,
    },
    /// 70 % relationship checks, 20 % lists by resource, and 10 % transactions of one grant and one revocation.
    Engine,
}

/// The client API that sends the requests to Ledger.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Api {
    /// The Rust client with its default settings.
    Client,
    /// The Rust client, which verifies the proof of every read.
    Verified,
    /// Unary `Write` calls in the format of the Engine's SDK, sent to each vault's leader.
    Sdk,
    /// The same calls as `Sdk`, but all sent to one node, which forwards those for shards that it does not lead.
    SdkForwarded,
}

/// The system under test.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum System {
    /// Three Ledger nodes.
    Ledger(Api),
    /// Three etcd members.
    Etcd,
}

/// One measurement on a new cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Run {
    /// The system under test.
    pub system: System,
    /// The request mix that clients send.
    pub mix: Mix,
    /// Concurrent clients, each with one request in flight.
    pub clients: usize,
    /// Vaults over which the keys are spread; key prefixes in etcd.
    pub vaults: usize,
}

/// Baseline and target that a load is compared with.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Comparison {
    /// The throughput of etcd, without a target.
    Etcd,
    /// The throughput of etcd. The target is a minimum ratio, with a p99 latency no higher than etcd's.
    EtcdAtLeast {
        /// The minimum ratio to etcd on processors with SHA instructions.
        with_sha: f64,
        /// The minimum ratio to etcd on processors without SHA instructions.
        without_sha: f64,
    },
    /// The servers' CPU time per operation under the same load on [`VAULTS`] vaults. The target is a maximum ratio.
    CpuAtMost(f64),
}

/// A row of the report.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Load {
    /// Name of the load on the command line.
    pub name: &'static str,
    /// Description of the load in the table and the chart.
    pub label: &'static str,
    /// The benchmark run that measures Ledger.
    pub run: Run,
    /// Baseline and target of the load.
    pub comparison: Comparison,
}

/// The number of vaults of most loads.
pub const VAULTS: usize = 16;

/// All loads. Those that share a baseline are adjacent, so that they run close to it in time.
pub const LOADS: &[Load] = &[
    load("write-1", "1 writer", Writes, 1).at_least(1.0, 1.0),
    load("write-64", "64 writers, Rust client", Writes, 64).at_least(1.5, 1.5),
    load("unary-64", "64 writers, unary Write", Writes, 64).api(Sdk).at_least(1.1, 1.1),
    load("forwarded-64", "64 writers, unary Write to one node", Writes, 64).api(SdkForwarded),
    load("vaults-4096", "64 writers, unary Write, 4,096 vaults", Writes, 64)
        .api(Sdk)
        .vaults(4096)
        .cpu_at_most(1.25),
    load("write-256", "256 writers, Rust client", Writes, 256).at_least(1.5, 1.5),
    load("unary-256", "256 writers, unary Write", Writes, 256).api(Sdk).at_least(1.1, 1.1),
    load("txn", "transactions of 100 operations", Transactions, 32).at_least(1.0, 0.8),
    load("read", "linearizable reads", Mix::Reads, 64).at_least(2.5, 2.5),
    load("verified", "verified reads", Mix::Reads, 64).api(Verified).at_least(1.2, 1.2),
    load("ycsb-a", "YCSB A, 50 % reads", Mix::Ycsb { read_percent: 50 }, 64),
    load("ycsb-b", "YCSB B, 95 % reads", Mix::Ycsb { read_percent: 95 }, 64),
    load("ycsb-c", "YCSB C, 100 % reads", Mix::Ycsb { read_percent: 100 }, 64),
    load("engine", "Engine mix, 256 vaults", Engine, 64).vaults(256),
];

const fn load(name: &'static str, label: &'static str, mix: Mix, clients: usize) -> Load {
    let run = Run { system: System::Ledger(Client), mix, clients, vaults: VAULTS };
    Load { name, label, run, comparison: Comparison::Etcd }
}

impl Load {
    const fn api(self, api: Api) -> Load {
        Load { run: Run { system: System::Ledger(api), ..self.run }, ..self }
    }

    const fn vaults(self, vaults: usize) -> Load {
        Load { run: Run { vaults, ..self.run }, ..self }
    }

    const fn at_least(self, with_sha: f64, without_sha: f64) -> Load {
        Load { comparison: Comparison::EtcdAtLeast { with_sha, without_sha }, ..self }
    }

    const fn cpu_at_most(self, ratio: f64) -> Load {
        Load { comparison: Comparison::CpuAtMost(ratio), ..self }
    }

    /// The run that this load is compared with.
    pub fn baseline(&self) -> Run {
        match self.comparison {
            Comparison::CpuAtMost(_) => Run { vaults: VAULTS, ..self.run },
            _ => Run { system: System::Etcd, ..self.run },
        }
    }
}

/// The distinct runs that `loads` need, each with the name of the first load that needs it. Ledger and etcd alternate.
pub fn schedule(loads: &[Load]) -> Vec<(&'static str, Run)> {
    let mut runs = Vec::new();
    for load in loads {
        for run in [load.run, load.baseline()] {
            if runs.iter().all(|(_, scheduled)| *scheduled != run) {
                runs.push((load.name, run));
            }
        }
    }
    runs
}

/// Looks up a load by name.
pub fn find(name: &str) -> Option<Load> {
    LOADS.iter().find(|load| load.name == name).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scheduled(names: &[&str]) -> Vec<(System, usize)> {
        let loads: Vec<Load> = names.iter().map(|name| find(name).unwrap()).collect();
        schedule(&loads).iter().map(|(_, run)| (run.system, run.vaults)).collect()
    }

    #[test]
    fn schedule_runs_a_shared_baseline_once() {
        let expected =
            [(System::Ledger(Client), 16), (System::Etcd, 16), (System::Ledger(Verified), 16)];
        assert_eq!(scheduled(&["read", "verified"]), expected);
    }

    #[test]
    fn schedule_compares_many_vaults_with_ledger_itself() {
        let ledger = System::Ledger(Sdk);
        assert_eq!(scheduled(&["vaults-4096"]), [(ledger, 4096), (ledger, 16)]);
    }
}
