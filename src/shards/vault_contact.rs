//! Quorum contact of the local copy of a vault, for streams that must not outlive it.
//!
//! [`ledger_shard::quorum_contact`] defines when a replica has recently heard from a quorum. This module accounts for
//! vault moves: only the contact of the vault's current owner counts, not that of a shard that has released it.

use std::time::Duration;

use ledger_shard::quorum_contact::{ContactMonitor, ContactState};
use ledger_shard::{ShardHandle, VaultRow};
use ledger_types::ShardId;
use tokio::time::{Instant, sleep};

use crate::error::Failure;

/// Poll interval while a request waits for the first probe.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Monitors the quorum contact of one vault for one request.
pub struct VaultContact {
    shards: ShardHandle,
    /// The vault's owner at the last check.
    shard: ShardId,
    /// Monotonic time of the quorum contact that was confirmed before the last check read the vault's row.
    confirmed_ms: Option<u64>,
    monitor: ContactMonitor,
}

impl VaultContact {
    /// A monitor for a vault of this shard.
    pub fn new(shards: &ShardHandle, shard: ShardId) -> VaultContact {
        let monitor = ContactMonitor::new(shards.contact_limits());
        VaultContact { shards: shards.clone(), shard, confirmed_ms: None, monitor }
    }

    /// Probes the quorum if a probe is due, and returns the vault's row. Must be called again within
    /// [`VaultContact::check_interval`]. Errors if `read_row` fails or quorum contact is lost.
    pub fn check(
        &mut self,
        read_row: impl Fn() -> Result<VaultRow, Failure>,
    ) -> Result<VaultRow, Failure> {
        // Probe before reading the row, so that the row includes everything that the contact covers.
        let confirmed_ms = self.shards.probe_quorum(self.shard);
        let row = read_row()?;
        self.confirmed_ms = confirmed_ms.filter(|_| row.owner == self.shard && !row.is_released);
        self.shard = row.owner;
        match self.state() {
            ContactState::Lost => Err(self.lost(&row)),
            ContactState::Fresh | ContactState::Unconfirmed => Ok(row),
        }
    }

    /// True if quorum contact was recent at the last check, so the row read then has all but the latest committed
    /// blocks.
    pub fn is_fresh(&mut self) -> bool {
        self.state() == ContactState::Fresh
    }

    /// Waits for recent quorum contact, and returns the vault's row. Errors if `read_row` fails or `time_max` elapses.
    pub async fn wait_fresh(
        &mut self,
        time_max: Duration,
        read_row: impl Fn() -> Result<VaultRow, Failure>,
    ) -> Result<VaultRow, Failure> {
        let deadline = Instant::now() + time_max;
        loop {
            let row = self.check(&read_row)?;
            if self.is_fresh() {
                return Ok(row);
            }
            if Instant::now() >= deadline {
                return Err(self.lost(&row));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The longest time between two checks.
    pub fn check_interval(&self) -> Duration {
        Duration::from_millis(self.monitor.check_interval_ms())
    }

    fn state(&mut self) -> ContactState {
        self.monitor.check(self.confirmed_ms, self.shards.monotonic_ms())
    }

    fn lost(&self, row: &VaultRow) -> Failure {
        match row.is_released {
            true => Failure::WrongShard { owner_epoch: None },
            false => Failure::NoQuorum { shard: self.shard },
        }
    }
}
