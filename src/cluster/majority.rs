//! Quorum checks over concurrent requests to peers.
//!
//! A check returns as soon as a quorum has agreed, without waiting for the remaining peers.

use std::collections::BTreeSet;

use ledger_meta::controllers::quorum::is_majority;
use ledger_types::NodeId;
use tokio::task::JoinSet;

/// Returns true as soon as the nodes that agree satisfy `enough`.
pub(super) async fn quorum_agrees(
    mut responses: JoinSet<(NodeId, bool)>,
    enough: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> bool {
    let mut agreeing = BTreeSet::new();
    while let Some(response) = responses.join_next().await {
        if let Ok((node, true)) = response {
            agreeing.insert(node);
        }
        if enough(&agreeing) {
            return true;
        }
    }
    false
}

/// Returns true as soon as more than half of `count` nodes agree.
pub(super) async fn majority_agrees(mut responses: JoinSet<bool>, count: usize) -> bool {
    let mut confirmed = 0;
    while let Some(response) = responses.join_next().await {
        confirmed += usize::from(matches!(response, Ok(true)));
        if is_majority(confirmed, count) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn quorum_check_returns_early_and_rejects_tie() {
        let requested = |responses: &[Option<bool>]| {
            let mut requested = JoinSet::new();
            for response in responses.iter().copied() {
                requested.spawn(async move {
                    match response {
                        Some(response) => response,
                        None => std::future::pending().await,
                    }
                });
            }
            majority_agrees(requested, responses.len())
        };
        assert!(requested(&[Some(true), None, Some(true)]).await, "one node never responds");
        assert!(!requested(&[Some(true), Some(false), Some(false)]).await);
        assert!(!requested(&[Some(true), Some(false)]).await);
        assert!(!requested(&[]).await);
    }
}
