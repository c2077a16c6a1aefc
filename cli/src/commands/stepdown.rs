//! `stepdown`: transfers leadership away from a node.

use std::time::Instant;

use clap::Args;
use serde_json::json;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::{ClusterHealth, NodeHealth, Severity, counted};
use crate::output::Format;
use crate::{output, program_name, stdio, survey};

#[derive(Args, Debug)]
pub(crate) struct StepDownOptions {
    /// Node name, as shown by cluster-status.
    #[arg(long, value_name = "NAME")]
    node: String,
    /// Transfer only this shard [default: all shards that the node leads].
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u64>,
}

/// Transfers leadership and prints how many shards moved. Fails if any transfer failed.
pub(crate) async fn run(options: &StepDownOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (client, answers) = survey::query_all_nodes(global).await?;
    let health = ClusterHealth::of(&answers);
    let node = named(&health, &options.node)?;
    if node.summary.is_none() {
        let advice = "did not respond; any shards that it led elect new leaders automatically";
        stdio::complain(format_args!("{}: node {} {advice}", program_name(), node.name));
        if global.format() == Format::Json {
            output::document(&json!({ "node": node.name, "is_answering": false, "moved": 0 }));
        }
        return Err(Failure::reported(Severity::Degraded as u8));
    }
    let begun = Instant::now();
    let done = client.step_down(&node.address, &node.name, options.shard).await?;
    let seconds = begun.elapsed().as_secs_f64();
    let all = done.moved + done.left;
    let json = json!({
        "node": node.name, "moved": done.moved, "left": done.left, "seconds": seconds,
    });
    let said = match all {
        0 => format!("node {} leads none of the selected shards, nothing to move", node.name),
        _ => format!("moved {} of {} in {seconds:.1} s", done.moved, counted(all, "leader")),
    };
    output::lines(global.format(), &[vec![said]], &json);
    if done.left == 0 {
        return Ok(());
    }
    let advice =
        "no other voter could take over the remaining shards; see cluster-status for details";
    stdio::complain(format_args!("{}: {advice}", program_name()));
    Err(Failure::reported(Severity::Degraded as u8))
}

/// Returns the node with this name, or an error that lists the known nodes.
pub(super) fn named<'a>(health: &'a ClusterHealth, name: &str) -> Result<&'a NodeHealth, Failure> {
    health.node(name).ok_or_else(|| {
        let known: Vec<&str> = health.nodes.iter().map(|node| node.name.as_str()).collect();
        Failure::usage(format!("there is no node {name}; known nodes: {}", known.join(", ")))
    })
}
