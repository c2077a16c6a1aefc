//! Moves vaults between shards, for `vault move`, `shard split` and `shard remove`.
//!
//! Vaults move in batches. Every intermediate state is valid, so a command can be interrupted at any point.

use std::time::Duration;

use clap::Args;
use ledger_client::{Client, ClientError, VaultMove};
use ledger_types::{ShardId, VaultRef};

use crate::failure::Failure;
use crate::output::Format;
use crate::polling::{FAILURES_MAX, POLL_INTERVAL};
use crate::stdio;

/// Number of vaults per batch.
const VAULTS_PER_BATCH: usize = 64;
/// Attempts per batch. A move that a busy shard rejects may succeed on retry.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub(crate) struct PauseOptions {
    /// Start a move only if the expected write pause is at most this many milliseconds [default: 100].
    #[arg(long, value_name = "MS")]
    pause_max: Option<u32>,
}

/// Sends move requests and reports their progress.
pub(crate) struct Mover<'a> {
    pub(crate) client: &'a Client,
    pub(crate) pause: &'a PauseOptions,
    pub(crate) format: Format,
}

impl Mover<'_> {
    /// Starts a move, or returns the state of the one in progress.
    pub(crate) async fn request(
        &self,
        vaults: &[VaultRef],
        target: ShardId,
        dry_run: bool,
    ) -> Result<VaultMove, ClientError> {
        self.client.move_vaults(vaults, target, dry_run, self.pause.pause_max).await
    }

    /// Repeats the request until the background move completes, and prints the next step whenever it changes.
    pub(crate) async fn follow(
        &self,
        vaults: &[VaultRef],
        target: ShardId,
        mut moved: VaultMove,
    ) -> Result<VaultMove, Failure> {
        let (mut printed, mut failures) = (String::new(), 0);
        while let Some(step) = moved.steps.first() {
            let text = match &moved.blocker {
                Some(blocker) => format!("{step}; blocked: {blocker}"),
                None => step.clone(),
            };
            if text != printed && self.format == Format::Table {
                stdio::line(&[&text]);
            }
            printed = text;
            tokio::time::sleep(POLL_INTERVAL).await;
            match self.request(vaults, target, false).await {
                Ok(next) => (moved, failures) = (next, 0),
                // The leader of `_system` may fail during the move.
                Err(_) if failures < FAILURES_MAX => failures += 1,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(moved)
    }

    /// Moves vaults in batches. Completed batches are not rolled back if a later one fails.
    pub(crate) async fn move_all(
        &self,
        vaults: &[VaultRef],
        target: ShardId,
    ) -> Result<(), Failure> {
        for batch in vaults.chunks(VAULTS_PER_BATCH) {
            for attempt in 1.. {
                let moved = self.request(batch, target, false).await?;
                let moved = self.follow(batch, target, moved).await?;
                let Some(blocker) = moved.blocker else { break };
                if attempt == ATTEMPTS_MAX {
                    return Err(Failure::failed(blocker));
                }
                tokio::time::sleep(ATTEMPT_PAUSE).await;
            }
        }
        Ok(())
    }
}
