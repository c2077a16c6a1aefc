//! Splits and merges shards and moves vaults, through the operator API.
//!
//! An interrupted change leaves every vault with exactly one owner, so changes are not retried.

use std::sync::Arc;
use std::time::Duration;

use ledger_client::{Client, ClientError};
use ledger_proto::v1;
use ledger_types::{ShardId, VaultRef};
use rand::Rng as _;
use rand::rngs::StdRng;

use super::mixes::Kind;
use super::recorder::Recorder;

/// Maximum estimated write pause that a move may have, in milliseconds. It is generous because test machines are slow.
pub(crate) const PAUSE_MAX_MS: u32 = 10_000;
const VAULTS_PER_BATCH: usize = 64;
/// No shard is split once there are this many.
const SHARDS_MAX: usize = 8;
const CHANGE_MAX: Duration = Duration::from_secs(60);

/// Attempts one change and records the outcome.
pub(crate) async fn change(
    client: Client,
    recorder: Arc<Recorder>,
    kind: Kind,
    mut random: StdRng,
) {
    let changing = async {
        match kind {
            Kind::Split => split(&client, &mut random).await,
            Kind::Merge => merge(&client, &mut random).await,
            _ => shuffle(&client, &mut random).await,
        }
    };
    let changed = tokio::time::timeout(CHANGE_MAX, changing).await;
    match changed.unwrap_or_else(|_| Err("timed out".to_owned())) {
        Ok(what) => {
            recorder.count("shard changes");
            recorder.note(&what);
        }
        Err(why) => {
            recorder.count("shard changes aborted");
            recorder.note(&format!("{kind:?} failed: {why}"));
        }
    }
}

/// Moves half of a shard's vaults to a new shard.
async fn split(client: &Client, random: &mut StdRng) -> Result<String, String> {
    let shards = data_shards(client).await?;
    if shards.len() >= SHARDS_MAX {
        return Err("there are enough shards".to_owned());
    }
    let source = ShardId(shards[random.random_range(0..shards.len())].shard);
    let target = client.create_sibling_shard(source).await.map_err(text)??;
    let vaults = client.shard_vaults(source).await.map_err(text)?;
    let half: Vec<VaultRef> = vaults.into_iter().skip(1).step_by(2).collect();
    vault_move(client, &half, target).await?;
    Ok(format!("moved {} vaults from shard {source} to shard {target}", half.len()))
}

/// Moves all vaults of a shard to another one, and removes it.
async fn merge(client: &Client, random: &mut StdRng) -> Result<String, String> {
    let (source, target) = siblings(&data_shards(client).await?, random)?;
    let vaults = client.shard_vaults(source).await.map_err(text)?;
    vault_move(client, &vaults, target).await?;
    match client.remove_shard(source).await.map_err(text)? {
        Some(blocker) => Err(blocker),
        None => Ok(format!("merged shard {source} into shard {target}")),
    }
}

/// Moves some vaults of a shard to another one.
async fn shuffle(client: &Client, random: &mut StdRng) -> Result<String, String> {
    let (source, target) = siblings(&data_shards(client).await?, random)?;
    let mut vaults = client.shard_vaults(source).await.map_err(text)?;
    vaults.retain(|_| random.random());
    vault_move(client, &vaults, target).await?;
    Ok(format!("moved {} vaults from shard {source} to shard {target}", vaults.len()))
}

async fn vault_move(client: &Client, vaults: &[VaultRef], target: ShardId) -> Result<(), String> {
    for group in vaults.chunks(VAULTS_PER_BATCH) {
        let moved = client.move_vaults(group, target, false, Some(PAUSE_MAX_MS)).await;
        let moved = moved.map_err(text)?;
        if let Some(blocker) = moved.blocker {
            return Err(blocker);
        }
        // The replica set of one of the shards changed concurrently.
        if let Some(step) = moved.steps.first() {
            return Err(format!(
                "the vaults are being relocated to other nodes in the background: {step}"
            ));
        }
    }
    Ok(())
}

async fn data_shards(client: &Client) -> Result<Vec<v1::OperatedShard>, String> {
    let mut shards = client.list_shards().await.map_err(text)?;
    shards.retain(|shard| ShardId(shard.shard) != ShardId::SYSTEM);
    if shards.is_empty() { Err("no shard is listed".to_owned()) } else { Ok(shards) }
}

/// Picks two shards whose replicas are on the same nodes.
fn siblings(
    shards: &[v1::OperatedShard],
    random: &mut StdRng,
) -> Result<(ShardId, ShardId), String> {
    let places = |shard: &v1::OperatedShard| {
        let mut nodes = shard.nodes.clone();
        nodes.sort_unstable();
        nodes
    };
    let first = &shards[random.random_range(0..shards.len())];
    let is_beside =
        |other: &&v1::OperatedShard| other.shard != first.shard && places(other) == places(first);
    let others: Vec<_> = shards.iter().filter(is_beside).collect();
    if others.is_empty() {
        return Err(format!("no other shard is on the nodes of shard {}", first.shard));
    }
    Ok((ShardId(first.shard), ShardId(others[random.random_range(0..others.len())].shard)))
}

fn text(error: ClientError) -> String {
    error.to_string()
}
