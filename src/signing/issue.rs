//! Issues signed checkpoints: this node's signature, plus the cosignatures of other voters.
//!
//! A checkpoint is returned only if it has as many cosignatures as clients require.

use std::sync::Arc;

use ledger_proof::SignedNote;
use ledger_types::ShardId;

use super::SigningServices;
use super::checkpoints::SignedCheckpoint;
use super::cosigning::{Voters, collect};
use super::quarantine::transfer_shard;
use super::signer::{LogHead, SignError};
use crate::error::Failure;

/// Maximum number of attempts to sign a vault that is written continuously. After the first attempt, each voter reuses
/// its ReadIndex round for a while, and later blocks cannot be older than that round.
const ATTEMPTS_MAX: usize = 4;

/// Counts attempts to prove and sign the newest state of a vault.
#[derive(Default, Debug)]
pub struct SigningAttempts(usize);

impl SigningAttempts {
    /// Counts an attempt. Returns true if an immediate retry may succeed, because voters already had later blocks.
    pub fn go_on(&mut self, failure: &Failure) -> bool {
        self.0 += 1;
        self.0 < ATTEMPTS_MAX && matches!(failure, Failure::NotCosigned { is_outdated: true, .. })
    }
}

impl SigningServices {
    /// Signs a log head that this node, a voter of the shard, has computed, and collects cosignatures. `round_seconds`
    /// is the start of a ReadIndex round whose index this node had applied before it computed the log head. Errors: the
    /// log head is behind or contradicts an earlier signature, or too few voters cosign it.
    pub async fn issue(
        &self,
        shard: ShardId,
        state: LogHead,
        round_seconds: u64,
    ) -> Result<Arc<SignedCheckpoint>, Failure> {
        if self.quarantine.holds(state.vault) {
            return Err(Failure::VaultUnavailable(state.vault));
        }
        let voters = Voters::for_shard(&self.access.directory.copy, shard);
        let voters = voters.ok_or_else(|| {
            Failure::not_ready("the shard's voters are not in the local metadata")
        })?;
        let own = async {
            let recorded = self.signer.record(state).await;
            if matches!(recorded, Err(SignError::Contradiction)) {
                // Signing would contradict an earlier signature. Transfer leadership, so that another node can record
                // the checkpoint that quarantines the vault here.
                transfer_shard(&self.access.shards, shard);
            }
            recorded.map_err(|error| sign_error_to_failure(error, state))
        };
        let others = async {
            let collected = collect(self, &voters, shard, state).await;
            collected.map_err(|shortage| {
                if shortage.contradicting > 0 && shortage.outdated == 0 {
                    // The local history may be the divergent one, so transfer leadership to another voter.
                    transfer_shard(&self.access.shards, shard);
                }
                Failure::from(shortage)
            })
        };
        let (signable, cosignatures) = tokio::try_join!(own, others)?;
        let signer = &self.signer;
        let mut lines = vec![signer.sign_log(&signable), signer.cosign(&signable, round_seconds)];
        lines.extend(cosignatures);
        let note = SignedNote::new(signable.checkpoint(), lines).encode();
        Ok(self.checkpoints.add(state, note))
    }
}

fn sign_error_to_failure(error: SignError, state: LogHead) -> Failure {
    match error {
        SignError::Outdated { .. } => {
            Failure::HeightUnavailable { floor: 0, tip: state.size.saturating_sub(1) }
        }
        SignError::Contradiction => Failure::VaultUnavailable(state.vault),
        SignError::Store(fault) => Failure::Store(fault.to_string()),
        SignError::Stopping => Failure::Draining,
    }
}
