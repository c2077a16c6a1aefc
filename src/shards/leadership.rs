//! Leadership transfer away from this node.
//!
//! Callers decide whether the node should lead; this module performs the transfers and waits for them.

use std::time::{Duration, Instant};

use ledger_shard::{Role, ShardHandle};
use ledger_types::ShardId;

/// Delay before a transfer is retried with the next voter.
const SUCCESSOR_PAUSE: Duration = Duration::from_millis(200);
/// How often the progress of the transfers is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts a leadership transfer for each shard that this node leads. Each `attempt` picks a different target voter, in
/// case one is down.
pub fn transfer_leadership(shards: &ShardHandle, attempt: usize) {
    transfer_some(shards, attempt, |_| true);
}

/// Transfers leadership of the selected shards to other voters, waiting at most `time_max`. Returns how many this node
/// led before and after. Shards without another voter are not counted.
pub async fn drain_leadership(
    shards: &ShardHandle,
    time_max: Duration,
    wanted: impl Fn(ShardId) -> bool,
) -> (usize, usize) {
    let begun = Instant::now();
    let first = transfer_some(shards, 0, &wanted);
    let (mut left, mut attempt) = (first, 0);
    while left > 0 && begun.elapsed() < time_max {
        tokio::time::sleep(POLL_INTERVAL).await;
        left = led_shards(shards, &wanted).len();
        if begun.elapsed() > SUCCESSOR_PAUSE * (attempt + 1) {
            attempt += 1;
            left = transfer_some(shards, attempt as usize, &wanted);
        }
    }
    (first, left)
}

/// Returns the selected shards that this node leads and that have another voter.
fn led_shards(shards: &ShardHandle, wanted: impl Fn(ShardId) -> bool) -> Vec<ShardId> {
    let statuses = shards.statuses();
    let led = statuses.iter().filter(|one| one.role == Role::Leader && one.voters.len() > 1);
    led.map(|one| one.shard).filter(|shard| wanted(*shard)).collect()
}

/// Starts a leadership transfer for each wanted shard that this node leads; returns the number of these shards.
fn transfer_some(shards: &ShardHandle, attempt: usize, wanted: impl Fn(ShardId) -> bool) -> usize {
    let led = led_shards(shards, wanted);
    led.iter().for_each(|shard| shards.give_up_lead(*shard, attempt));
    led.len()
}
