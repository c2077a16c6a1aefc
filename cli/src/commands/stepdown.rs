//! `stepdown`: transfers leadership away from a node.

use std::time::Instant;

use clap::Args;
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::{Severity, counted};
use crate::output::{self, Format};
use crate::status::ClusterStatus;
use crate::{program_name, stdio};

#[derive(Args, Debug)]
pub(crate) struct StepDownOptions {
    /// Node name, as shown by cluster-status.
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Transfer only this shard [default: all shards that the node leads].
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u64>,
}

#[derive(Serialize)]
struct Report<'a> {
    node: &'a str,
    reachable: bool,
    moved: u64,
    /// Shards that the node still leads, if it responded.
    left: Option<u64>,
    seconds: f64,
}

/// Transfers leadership and prints how many shards moved. Fails if any transfer failed.
pub(crate) async fn run(options: &StepDownOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, status) = ClusterStatus::query(global).await?;
    let node = status.node(&options.node)?;
    if !node.is_reachable() {
        let advice = "did not respond; any shards that it led elect new leaders automatically";
        stdio::complain(format_args!("{}: node {} {advice}", program_name(), node.name));
        if global.format() == Format::Json {
            output::document(&Report {
                node: &node.name,
                reachable: false,
                moved: 0,
                left: None,
                seconds: 0.0,
            });
        }
        return Err(Failure::reported(Severity::Degraded as u8));
    }
    let begun = Instant::now();
    let done = client.step_down(&node.address, &node.name, options.shard).await?;
    let seconds = begun.elapsed().as_secs_f64();
    let all = done.moved + done.left;
    let json = Report {
        node: &node.name,
        reachable: true,
        moved: done.moved,
        left: Some(done.left),
        seconds,
    };
    let summary = match all {
        0 => format!("node {} leads none of the selected shards, nothing to move", node.name),
        _ => format!("moved {} of {} in {seconds:.1} s", done.moved, counted(all, "leader")),
    };
    output::lines(global.format(), &[vec![summary]], &json);
    if done.left == 0 {
        return Ok(());
    }
    let advice =
        "no other voter could take over the remaining shards; see cluster-status for details";
    stdio::complain(format_args!("{}: {advice}", program_name()));
    Err(Failure::reported(Severity::Degraded as u8))
}
