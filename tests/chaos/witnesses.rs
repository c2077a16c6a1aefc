//! Observers that run alongside the workload: block watchers, pollers of each replica's tip, and a client that verifies
//! proofs.
//!
//! A proof that fails verification is a violation; a request that gets no response is not.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledger_client::{ClientError, TrustSource, VerificationError, VerifiedGet, VerifiedOptions};
use ledger_demo::replicas::Replica;
use ledger_history::record::{Call, Operation, SeenBlock};
use ledger_proof::{CountError, VerifyError};
use ledger_types::{StateKey, VaultRef};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::recorder::Recorder;
use super::workload::{Load, sdk_client, sdk_config};

const TIP_EVERY: Duration = Duration::from_millis(40);
const PROOF_EVERY: Duration = Duration::from_millis(60);
/// How often a watcher checks whether it can stop.
const WATCH_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for a watcher to receive the last block.
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const WATCH_FROM: u64 = 1;

pub(crate) fn watcher_name(vault: VaultRef) -> String {
    format!("watcher of {vault}")
}

pub(crate) struct Witnesses {
    tasks: JoinSet<()>,
    watchers: JoinSet<()>,
    last_heights: watch::Sender<Option<Vec<(VaultRef, u64)>>>,
}

impl Witnesses {
    /// Starts all observers. With `clocks_are_wrong` a signed checkpoint may seem too old, which is no violation.
    pub(crate) fn start(
        load: &Arc<Load>,
        replicas: &[Replica],
        folder: &Path,
        seed: u64,
        clocks_are_wrong: bool,
    ) -> Witnesses {
        let last_heights = watch::channel(None).0;
        let (mut tasks, mut watchers) = (JoinSet::new(), JoinSet::new());
        for replica in replicas {
            let vaults = load.vaults.clone();
            tasks.spawn(watch_tips(load.recorder.clone(), replica.clone(), vaults));
        }
        for &vault in &load.vaults {
            watchers.spawn(follow(load.clone(), vault, last_heights.subscribe()));
        }
        let mut config = sdk_config(&load.addresses, "verifier");
        config.trust = TrustSource::FirstUse;
        config.state_dir = Some(folder.join(format!("verifier-{:08x}", rand::random::<u32>())));
        let client = ledger_client::Client::unconnected(config).unwrap();
        let random = StdRng::seed_from_u64(!seed);
        let verifier = Verifier { load: load.clone(), client, random, clocks_are_wrong };
        tasks.spawn(verifier.run());
        Witnesses { tasks, watchers, last_heights }
    }

    /// Waits for the polling observers to stop.
    pub(crate) async fn finish_polling(&mut self) {
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
    }

    /// Sends the last heights to the watchers and waits until they have reached them or timed out.
    pub(crate) async fn finish_watching(&mut self, last: Vec<(VaultRef, u64)>) {
        self.last_heights.send_replace(Some(last));
        while let Some(ended) = self.watchers.join_next().await {
            ended.unwrap();
        }
    }
}

async fn watch_tips(recorder: Arc<Recorder>, replica: Replica, vaults: Vec<VaultRef>) {
    let witness = format!("tip at {replica}");
    while !recorder.is_stopped() {
        for &vault in &vaults {
            let response = tokio::time::timeout(TIP_EVERY * 10, replica.tip(vault)).await;
            let Ok(Ok(tip)) = response else { continue };
            recorder.count("tips seen");
            recorder.block(SeenBlock {
                witness: witness.clone(),
                vault,
                height: tip.height,
                block_hash: tip.block_hash,
                state_root: tip.state_root,
            });
        }
        tokio::time::sleep(TIP_EVERY).await;
    }
}

async fn follow(
    load: Arc<Load>,
    vault: VaultRef,
    last_heights: watch::Receiver<Option<Vec<(VaultRef, u64)>>>,
) {
    let recorder = &load.recorder;
    let mut blocks = sdk_client(&load.addresses, "watcher").watch_blocks(vault, WATCH_FROM);
    let mut reported: Option<(u64, Instant)> = None;
    loop {
        if reported.is_none() {
            let last = last_heights.borrow();
            reported = last.as_ref().map(|last| {
                // If the replicas disagree on a vault's last block, there is none to wait for.
                let own = last.iter().find(|(other, _)| *other == vault);
                (own.map_or(0, |(_, height)| *height), Instant::now())
            });
        }
        if let Some((last, since)) = reported
            && (blocks.next_height() > last || since.elapsed() > WATCH_TIMEOUT)
        {
            return;
        }
        match tokio::time::timeout(WATCH_POLL_INTERVAL, blocks.next()).await {
            Ok(Ok(notice)) => {
                recorder.count("blocks watched");
                recorder.block(SeenBlock {
                    witness: watcher_name(vault),
                    vault,
                    height: notice.height,
                    block_hash: notice.block_hash,
                    state_root: notice.state_root,
                });
            }
            Ok(Err(error @ ClientError::WatchGap { .. })) => recorder.violation(error.to_string()),
            Ok(Err(_)) => tokio::time::sleep(WATCH_POLL_INTERVAL / 10).await,
            Err(_) => {}
        }
    }
}

struct Verifier {
    load: Arc<Load>,
    client: ledger_client::Client,
    random: StdRng,
    clocks_are_wrong: bool,
}

impl Verifier {
    async fn run(mut self) {
        let recorder = self.load.recorder.clone();
        let options = VerifiedOptions::linearizable();
        while !recorder.is_stopped() {
            let vault = self.load.vaults[self.random.random_range(0..self.load.vaults.len())];
            let key = self.load.key(&mut self.random);
            let invoked_ns = recorder.now_ns();
            let reply = self.client.verified_get(vault, &[StateKey::entity(&key)], options).await;
            let reply = match reply {
                Ok(reply) => {
                    self.take(vault, &reply);
                    Ok(reply.into_single_value())
                }
                Err(error) => {
                    self.check(vault, &error);
                    Err(error.to_string())
                }
            };
            let outcome = self.load.read_outcome(reply);
            let call = Call::Read;
            recorder.operation(Operation {
                client: VERIFIER,
                vault,
                key,
                call,
                invoked_ns,
                outcome,
            });
            tokio::time::sleep(PROOF_EVERY).await;
        }
    }

    fn take(&self, vault: VaultRef, reply: &VerifiedGet) {
        let recorder = &self.load.recorder;
        recorder.count("proofs verified");
        recorder.header("verifier", vault, &reply.proved.block.header);
    }

    fn check(&self, vault: VaultRef, error: &ClientError) {
        let recorder = &self.load.recorder;
        recorder.count("verified reads failed");
        match error {
            ClientError::Verification(rejected) if self.is_wrong_time(rejected) => {
                recorder.count("checkpoints rejected for clock skew");
            }
            ClientError::Verification(rejected) => {
                recorder
                    .violation(format!("a proof of vault {vault} failed verification: {rejected}"));
            }
            ClientError::VaultAbsent(_)
            | ClientError::Malformed(_)
            | ClientError::StateCorrupt { .. } => {
                recorder.violation(format!("a verified read of vault {vault}: {error}"));
            }
            _ => {}
        }
    }

    /// True if injected clock skew can explain the verification error.
    fn is_wrong_time(&self, rejected: &VerificationError) -> bool {
        let by_time = matches!(
            rejected,
            VerificationError::Rejected(VerifyError::Count(
                CountError::TooFew { .. } | CountError::BundleExpired { .. }
            ))
        );
        self.clocks_are_wrong && by_time
    }
}

/// The verifier's client number.
const VERIFIER: u32 = 1_000;
