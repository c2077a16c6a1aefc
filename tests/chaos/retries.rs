//! Injects a clock jump between two attempts of the same write.
//!
//! The leader is paused so that its clients retry elsewhere, and the new leader's clock jumps before they do. The
//! history checker detects any write that is applied twice.

use std::time::{Duration, Instant};

use ledger_client::Client;
use ledger_history::record::{Call, Operation, Outcome};

use super::faults::CLOCK_POINT;
use super::nodes::Nodes;
use super::workload::ATTEMPT_MAX;

/// Jumps in milliseconds. Idempotency keys are retained for an hour.
pub(crate) const STEPS_MS: [i64; 4] = [-86_400_000, -3_700_000, 3_700_000, 86_400_000];
/// Numbers of the shards that host vaults.
pub(crate) const DATA_SHARDS: std::ops::RangeInclusive<u64> = 1..=3;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Pauses a shard's leader, and steps its successor's clock as soon as one is elected. Returns the successor, or `None`
/// if there is no leader or no successor before the clients retry. The caller heals both faults.
pub(crate) async fn step_between_attempts(
    nodes: &mut Nodes,
    client: &Client,
    shard: u64,
    step_ms: i64,
) -> Option<usize> {
    let leader = nodes.leader(client, shard).await?;
    nodes.pause(leader, true);
    let begun = Instant::now();
    while begun.elapsed() < ATTEMPT_MAX {
        let next = nodes.leader(client, shard).await.filter(|next| *next != leader);
        if let Some(next) = next {
            nodes.set_point(next, CLOCK_POINT, Some(&format!("return({step_ms})"))).await;
            return Some(next);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// Counts the writes that were first sent before one of `steps_ns` and retried after it. The leader is unresponsive, so
/// every attempt except the last runs until its timeout.
pub(crate) fn retried_over(steps_ns: &[u64], operations: &[Operation]) -> u64 {
    let attempt_ns = u64::try_from(ATTEMPT_MAX.as_nanos()).expect("less than a second");
    let is_retried = |one: &&Operation| match one.outcome {
        Outcome::Done { returned_ns, .. } if one.call != Call::Read => {
            let repeats = (returned_ns - one.invoked_ns) / attempt_ns;
            let last_sent_ns = one.invoked_ns + repeats * attempt_ns;
            steps_ns.iter().any(|step_ns| one.invoked_ns < *step_ns && *step_ns < last_sent_ns)
        }
        _ => false,
    };
    operations.iter().filter(is_retried).count() as u64
}

#[cfg(test)]
mod tests {
    use ledger_history::record::Reply;
    use ledger_types::VaultRef;

    use super::*;

    #[test]
    fn retried_over_counts_only_writes_retried_after_a_step() {
        let operation = |call, from_ms: u64, to_ms: u64| {
            let reply = Reply::Written { height: 1 };
            let outcome = Outcome::Done { returned_ns: to_ms * 1_000_000, reply };
            let (client, vault, key) = (1, VaultRef::new(7, 1), "key".to_owned());
            Operation { client, vault, key, call, invoked_ns: from_ms * 1_000_000, outcome }
        };
        let operations = [
            operation(Call::Delete, 1_000, 2_000),
            operation(Call::Read, 1_000, 2_000),
            operation(Call::Delete, 1_200, 1_900),
            operation(Call::Delete, 1_600, 3_000),
            Operation { outcome: Outcome::Unknown, ..operation(Call::Delete, 1_000, 0) },
        ];
        assert_eq!(retried_over(&[1_500_000_000], &operations), 1);
        assert_eq!(retried_over(&[1_500_000_000, 1_700_000_000], &operations), 2);
        assert_eq!(retried_over(&[], &operations), 0);
        assert_eq!(retried_over(&[1_950_000_000], &operations[..1]), 0, "it was sent before");
    }
}
