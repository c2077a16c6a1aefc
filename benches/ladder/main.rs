//! The ladder benchmark: breaks down the cost of a write by adding one layer per rung.
//!
//! Rungs: (a) an empty RPC; (b) three nodes, Raft and fsync, with commands that apply rejects; (c) only the rows of
//! real writes; (d) the whole write: rows, tree, block and session; (e) the same for a relationship, which has two
//! state keys. Each prints CPU time per operation and replica. No rung runs code that the product does not ship.

#![expect(clippy::print_stdout, reason = "a measurement prints its table")]

mod cluster;
mod cost;
mod rpc;

use std::process::ExitCode;
use std::time::Duration;

use cost::Cost;

/// How long each rung runs.
const RUN_TIME: Duration = Duration::from_secs(4);
const IN_FLIGHT: usize = 256;

struct Rung {
    name: &'static str,
    cost: Cost,
    replicas: u64,
}

fn main() -> ExitCode {
    let seconds = std::env::args().nth(1).and_then(|text| text.parse().ok());
    let time = seconds.map_or(RUN_TIME, Duration::from_secs);
    let mut rungs =
        vec![Rung { name: "a  empty RPC", cost: rpc::measure(time, IN_FLIGHT), replicas: 1 }];
    let mut cluster = cluster::Cluster::start();
    let rejected = cluster.run(time, IN_FLIGHT, cluster::Work::Rejected);
    let entities = cluster.run(time, IN_FLIGHT, cluster::Work::Entities);
    let relationships = cluster.run(time, IN_FLIGHT, cluster::Work::Relationships);
    cluster.stop();
    rungs.push(Rung {
        name: "b  Raft and log, empty apply",
        cost: rejected,
        replicas: cluster::NODES,
    });
    rungs.push(Rung { name: "c  rows alone", cost: cluster::rows_alone(time), replicas: 1 });
    rungs.push(Rung {
        name: "d  rows, tree, block, session",
        cost: entities,
        replicas: cluster::NODES,
    });
    rungs.push(Rung {
        name: "e  the same, relationship",
        cost: relationships,
        replicas: cluster::NODES,
    });
    print(&rungs);
    ExitCode::SUCCESS
}

fn print(rungs: &[Rung]) {
    println!("{:<32} {:>10} {:>14} {:>12}", "rung", "ops/s", "CPU us/op/node", "switches/op");
    for rung in rungs {
        let us = rung.cost.cpu_us_per_operation() / rung.replicas as f64;
        println!(
            "{:<32} {:>10.0} {:>14.1} {:>12.2}",
            rung.name,
            rung.cost.operations_per_second(),
            us,
            rung.cost.switches_per_operation(),
        );
    }
    println!();
}
