//! The command line.

use std::num::{NonZeroU32, NonZeroUsize};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Parser, ValueEnum, value_parser};
use ledger_peers_core::load::{self, LOADS, Load, Run, System};

use crate::Failure;

const WARM_UP: Duration = Duration::from_secs(1);

/// Runs the same loads on three Ledger nodes and three etcd members.
///
/// Ledger nodes inherit LEDGER_* variables; etcd members inherit ETCD_* variables and those of the Go runtime.
#[derive(Parser)]
#[command(name = "peers")]
pub(crate) struct Options {
    /// Measured seconds per run, after one second of warm-up.
    #[arg(long, default_value = "30")]
    pub(crate) seconds: NonZeroU32,
    /// Repetitions of all runs; their results are pooled.
    #[arg(long, default_value = "1")]
    pub(crate) rounds: NonZeroU32,
    /// Loads to run, separated by commas [default: all].
    #[arg(long, value_delimiter = ',', value_parser = load_parser())]
    loads: Vec<Load>,
    /// Run only one system.
    #[arg(long)]
    only: Option<Only>,
    /// Keys in all vaults together. Loads with reads write them first.
    #[arg(long, default_value_t = 163_840, value_parser = value_parser!(u32).range(4_096..=10_000_000))]
    pub(crate) keys: u32,
    /// Directory that contains the `ledger` binary.
    #[arg(long, value_name = "DIR", default_value_os_t = own_directory())]
    pub(crate) binaries: PathBuf,
    /// The etcd binary.
    #[arg(long, value_name = "FILE", default_value_os_t = own_directory().with_file_name("etcd/etcd"))]
    pub(crate) etcd: PathBuf,
    /// Connections to etcd's leader, shared by the clients.
    #[arg(long, value_name = "COUNT", default_value = "1")]
    pub(crate) etcd_connections: NonZeroUsize,
    /// Directory on a disk in which the clusters keep their temporary data.
    #[arg(long, value_name = "DIR", default_value_os_t = own_directory())]
    pub(crate) directory: PathBuf,
    /// Threads of the load generator; by default one for every four cores.
    #[arg(long, default_value_t = default_threads())]
    pub(crate) threads: NonZeroUsize,
    /// Rewrite the results in benches/README.md and the chart benches/peers.svg. Run it in the repository's root.
    #[arg(long, conflicts_with_all = ["loads", "only"])]
    pub(crate) report: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Only {
    Ledger,
    Etcd,
}

impl Options {
    pub(crate) fn loads(&self) -> Vec<Load> {
        if self.loads.is_empty() { LOADS.to_vec() } else { self.loads.clone() }
    }

    /// The runs of one round, each with the name of its load. Errors: the options select none.
    pub(crate) fn runs(&self) -> Result<Vec<(&'static str, Run)>, Failure> {
        let mut runs = load::schedule(&self.loads());
        if let Some(only) = self.only {
            runs.retain(|(_, run)| (run.system == System::Etcd) == (only == Only::Etcd));
        }
        if runs.is_empty() {
            return Err("--only etcd: none of the selected loads runs on etcd".into());
        }
        Ok(runs)
    }

    /// The measured part of a run, as times since its start.
    pub(crate) fn interval(&self) -> Range<Duration> {
        WARM_UP..WARM_UP + Duration::from_secs(self.seconds.get().into())
    }
}

fn load_parser() -> impl TypedValueParser<Value = Load> {
    let names = LOADS.iter().map(|load| PossibleValue::new(load.name).help(load.label));
    PossibleValuesParser::new(names).map(|name| load::find(&name).expect("clap checked the name"))
}

fn own_directory() -> PathBuf {
    let mut path = std::env::current_exe().unwrap_or_default();
    path.pop();
    path
}

fn default_threads() -> NonZeroUsize {
    NonZeroUsize::new(crate::host::cores() / 4).unwrap_or(NonZeroUsize::MIN)
}
