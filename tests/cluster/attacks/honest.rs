//! An honest client that runs during an attack.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinHandle;

use super::super::harness::*;

/// Minimum number of rounds. The client completes them even if the attack ends earlier.
const ROUNDS_MIN: usize = 10;

/// Writes and reads in a loop, over a new connection each round, until it is stopped.
pub(crate) struct HonestClient {
    is_over: Arc<AtomicBool>,
    working: JoinHandle<Vec<Duration>>,
}

impl HonestClient {
    pub(crate) fn of(address: String, vault: VaultRef) -> HonestClient {
        let is_over = Arc::new(AtomicBool::new(false));
        let ends = is_over.clone();
        let working = tokio::spawn(async move {
            let mut times = Vec::new();
            while !ends.load(Ordering::Relaxed) || times.len() < ROUNDS_MIN {
                let (node, key) = (Node::at(&address), format!("honest/{}", times.len()));
                let begun = Instant::now();
                // Retries if the connection was closed before its first request, as any client does.
                node.put_with_retry(vault, &key, b"1").await;
                let read = eventually("a read", || node.read(vault, &key)).await;
                assert_eq!(read.as_deref(), Some(&b"1"[..]));
                times.push(begun.elapsed());
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            times.sort();
            times
        });
        HonestClient { is_over, working }
    }

    /// Stops and returns the duration of each round in ascending order. Panics if anything failed.
    pub(crate) async fn finish(self) -> Vec<Duration> {
        self.is_over.store(true, Ordering::Relaxed);
        self.working.await.unwrap()
    }

    /// Asserts that no request failed and that the p95 latency is below `most`.
    pub(crate) async fn assert_served(self, most: Duration) {
        let times = self.finish().await;
        let late = times[times.len() * 95 / 100];
        assert!(late < most, "{late:?} at the 95th percentile of {} rounds", times.len());
    }
}
