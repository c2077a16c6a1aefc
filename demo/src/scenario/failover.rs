//! Failover measurement: writes continuously to every vault while a node is killed, and records the longest gap between
//! acknowledgements. Only acknowledged writes are counted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ledger_client::Client;
use ledger_types::{Operation, VaultRef};
use tokio::task::JoinSet;

use super::error::DemoError;

pub(super) const PULSE_PREFIX: &str = "pulse/";
/// Interval between two writes of a writer.
const PULSE_PAUSE: Duration = Duration::from_millis(5);
/// Timeout for every vault to acknowledge the expected writes.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Results of one vault's writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct VaultPulse {
    /// Number of acknowledged writes: keys 0 to `acknowledged - 1`.
    pub(super) acknowledged: u64,
    /// The longest time between two acknowledgements.
    pub(super) longest_gap: Duration,
}

/// One writer for each vault.
#[derive(Debug)]
pub(super) struct Pulse {
    stop: Arc<AtomicBool>,
    counts: BTreeMap<VaultRef, Arc<AtomicU64>>,
    writers: JoinSet<Result<(VaultRef, VaultPulse), DemoError>>,
}

/// Returns the key of a writer's `number`th write.
pub(super) fn pulse_key(number: u64) -> String {
    format!("{PULSE_PREFIX}{number:08}")
}

impl Pulse {
    pub(super) fn start(client: &Client, vaults: &[VaultRef]) -> Pulse {
        let stop = Arc::new(AtomicBool::new(false));
        let mut writers = JoinSet::new();
        let mut counts = BTreeMap::new();
        for &vault in vaults {
            let count = Arc::new(AtomicU64::new(0));
            counts.insert(vault, count.clone());
            writers.spawn(write_pulses(client.clone(), vault, count, stop.clone()));
        }
        Pulse { stop, counts, writers }
    }

    /// Waits until every vault has acknowledged `more` further writes.
    pub(super) async fn wait_progress(&mut self, more: u64) -> Result<(), DemoError> {
        let read = |count: &Arc<AtomicU64>| count.load(Ordering::Relaxed);
        let targets: Vec<(VaultRef, u64)> =
            self.counts.iter().map(|(vault, count)| (*vault, read(count) + more)).collect();
        let begun = Instant::now();
        for (vault, awaited) in targets {
            loop {
                let count = read(&self.counts[&vault]);
                if count >= awaited {
                    break;
                }
                // A writer ends early only with an error.
                if let Some(Ok(Err(error))) = self.writers.try_join_next() {
                    return Err(error);
                }
                if begun.elapsed() >= PROGRESS_TIMEOUT {
                    return Err(DemoError::failed(format!(
                        "vault {vault} acknowledged {count} of {awaited} writes within {PROGRESS_TIMEOUT:?}"
                    )));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Stops after the writes in progress, and returns each vault's results.
    pub(super) async fn finish(mut self) -> Result<BTreeMap<VaultRef, VaultPulse>, DemoError> {
        self.stop.store(true, Ordering::Relaxed);
        let mut seen = BTreeMap::new();
        while let Some(done) = self.writers.join_next().await {
            let (vault, pulse) = done.expect("a writer does not panic")?;
            seen.insert(vault, pulse);
        }
        Ok(seen)
    }
}

async fn write_pulses(
    client: Client,
    vault: VaultRef,
    count: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) -> Result<(VaultRef, VaultPulse), DemoError> {
    let mut pulse = VaultPulse { acknowledged: 0, longest_gap: Duration::ZERO };
    let mut last = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let operation = Operation::SetEntity {
            key: pulse_key(pulse.acknowledged),
            value: pulse.acknowledged.to_be_bytes().to_vec(),
            expires_at: 0,
            condition: None,
        };
        let written = client.write(vault, vec![operation]).await;
        written.map_err(|error| {
            DemoError::failed(format!("failed to write to vault {vault}: {error}"))
        })?;
        pulse.longest_gap = pulse.longest_gap.max(last.elapsed());
        last = Instant::now();
        pulse.acknowledged += 1;
        count.store(pulse.acknowledged, Ordering::Relaxed);
        tokio::time::sleep(PULSE_PAUSE).await;
    }
    Ok((vault, pulse))
}
