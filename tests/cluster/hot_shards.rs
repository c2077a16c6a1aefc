//! Hot shards are listed with their busiest vaults, and are split automatically when that spreads the load.

use ledger_types::ShardId;

use super::command_line::Tool;
use super::elastic_nodes::{SPEED, placed};
use super::elastic_vaults::audit;
use super::harness::*;
use super::load::{Load, assert_held};

const WRITERS: usize = 8;

#[tokio::test(flavor = "multi_thread")]
async fn hot_shard_splits_automatically_once_two_vaults_are_busy() {
    // Rates are measured on the planner's accelerated clock, so this threshold is several writes per real second.
    let splits = ("LEDGER_SPLIT_WRITES_PER_SECOND", "1");
    let cluster = Cluster::start_with(3, &[SPEED, ("LEDGER_SHARDS", "1"), splits]).await;
    let vaults = cluster.vaults("busy", 2).await;
    let client = cluster.client().await;
    let tool = Tool::of(&cluster);

    let mut first = Load::start(&client, &vaults[..1], WRITERS);
    let name = vaults[0].to_string();
    placed("one vault makes the shard hot", || async {
        let hot = tool.try_json("shard list --hot")?;
        let busiest = &hot[0]["busiest_vaults"][0]["vault"];
        let is_found = [&hot[0]["dominant_vault"], busiest].iter().all(|one| **one == name);
        if is_found { Ok(()) } else { Err(hot.to_string()) }
    })
    .await;
    let output = placed("it is listed", || async { tool.tries("shard list --hot") }).await;
    assert!(output.contains(&format!("vault {name} dominates the load")), "{output}");

    let mut second = Load::start(&client, &vaults[1..], WRITERS);
    placed("the shard is split", || async {
        let moved = client.shard_vaults(ShardId(2)).await.map_err(|error| error.to_string())?;
        let busy = vaults.iter().filter(|vault| moved.contains(vault)).count();
        if busy == 1 { Ok(()) } else { Err(format!("shard 2 has {moved:?}")) }
    })
    .await;
    first.wait_more(5).await;
    second.wait_more(5).await;
    let mut acknowledged = first.finish().await;
    acknowledged.extend(second.finish().await);
    cluster.level(&vaults).await;
    assert_held(&cluster.replicas(), &acknowledged).await;
    vaults.iter().for_each(|vault| audit(&tool, *vault));
}
