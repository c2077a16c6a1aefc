//! Verified point reads. Only values that pass verification are returned.

use std::sync::Arc;
use std::time::Duration;

use ledger_proof::saved_proof::{SavedProof, Step, Subject};
use ledger_proof::system_entity::CLUSTER_KEY;
use ledger_proof::{BlockHeader, Query, VerifiedReadResult, VerifiedValue};
use ledger_types::{StateKey, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::reason::Reason;
use crate::verifier::VaultTrust;
use crate::verifier::proof_request::{KeyReadRequest, VerifiedOptions};

/// The result of a verified read.
#[derive(Clone, Debug)]
pub struct VerifiedGet {
    /// The verified content: the block, the checkpoint over it, and one result for each key.
    pub proved: VerifiedReadResult,
    /// Size of the proof in bytes.
    pub proof_bytes: usize,
    /// Duration of the verification, without fetching.
    pub check_time: Duration,
    at_height: Option<u64>,
    voters: Arc<VaultTrust>,
    step: Step,
}

impl VerifiedGet {
    /// The query whose result was verified.
    pub fn query(&self) -> Query {
        Query::Keys(self.step.keys.clone())
    }

    /// One result for each key, in order.
    pub fn values(&self) -> &[VerifiedValue] {
        &self.proved.values
    }

    /// The value of the read's only key; `None` if it is absent or has expired.
    pub fn into_single_value(mut self) -> Option<Vec<u8>> {
        match self.proved.values.pop() {
            Some(VerifiedValue::Present { value, .. }) => Some(value),
            _ => None,
        }
    }

    /// The result with everything needed to verify it offline.
    pub fn saved_proof(&self) -> SavedProof {
        let subject = match self.at_height {
            None => Subject::Latest(self.step.clone()),
            Some(height) => Subject::AtHeight(height, self.step.clone()),
        };
        SavedProof::new(self.voters.steps.clone(), subject)
    }
}

impl Client {
    /// Reads keys of a vault and verifies the proofs of their presence or absence. The response's checkpoint is stored
    /// (on disk if there is a state directory) before this returns.
    pub async fn verified_get(
        &self,
        vault: VaultRef,
        keys: &[StateKey],
        options: VerifiedOptions,
    ) -> Result<VerifiedGet, ClientError> {
        options.check()?;
        let probe = KeyReadRequest { keys, options };
        let (checked, voters) = self.verifier.prove(&self.transport, vault, &probe).await?;
        let (read, proved) = checked.reply;
        Ok(VerifiedGet {
            proved,
            proof_bytes: checked.proof.len(),
            check_time: checked.check_time,
            at_height: options.at_height,
            voters,
            step: Step { vault, keys: keys.to_vec(), read },
        })
    }

    /// The header of the block at this height, verified; `None` if the node reports that the height is unavailable.
    pub async fn verified_header(
        &self,
        vault: VaultRef,
        height: u64,
    ) -> Result<Option<BlockHeader>, ClientError> {
        // A verified read requires a key. Every role may read the cluster key, even in `_system`.
        let keys = [StateKey::entity(CLUSTER_KEY)];
        match self.verified_get(vault, &keys, VerifiedOptions::at_height(height)).await {
            Ok(read) => Ok(Some(read.proved.block.header)),
            Err(error) if error.reason() == Some(&Reason::HeightUnavailable) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
