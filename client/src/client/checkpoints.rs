//! Checkpoint consistency checks: that the stored log is a prefix of the current one, and that the larger of two given
//! checkpoints extends the smaller.

use ledger_proof::rfc9162::{PATH_LEN_MAX, verify_consistency};
use ledger_proof::{
    CheckpointProof, CheckpointVerification, ConsistencyProof, Fork, Origin, Trust,
    VerifiedCheckpoint, VerifyError,
};
use ledger_proto::{method, v1};
use ledger_types::{Digest, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::transport::Transport;
use crate::transport::leaders::Route;
use crate::verifier::proof_request::{ProofRequest, ProvedResponse};
use crate::wire::{digest, wire_vault};

/// A verified checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FetchedCheckpoint {
    /// The checkpoint, with its signatures.
    pub checkpoint: VerifiedCheckpoint,
    /// Number of voters that signed the checkpoint.
    pub signers: usize,
    /// Time of the oldest signature, in Unix seconds.
    pub signed_at: u64,
    /// Log size that the client knew before; `None` if this is its first checkpoint of the log.
    pub extended_from: Option<u64>,
}

/// A request for the newest checkpoint.
struct CheckpointRequest;

impl ProofRequest for CheckpointRequest {
    type Proof = CheckpointProof;
    type Reply = FetchedCheckpoint;

    async fn fetch(
        &self,
        transport: &Transport,
        vault: VaultRef,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<CheckpointProof, ClientError> {
        let from_size = known.map_or(0, |known| known.size);
        let route = Route::Leader(vault);
        let reply = consistency_path(transport, vault, from_size, None, route).await?;
        let note = reply.note.ok_or(ClientError::Malformed("note"))?;
        let consistency = known.map(|_| ConsistencyProof { from_size, path: reply.path });
        Ok(CheckpointProof { note, consistency })
    }

    fn check(
        &self,
        proof: &CheckpointProof,
        origin: &Origin,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<ProvedResponse<FetchedCheckpoint>, VerifyError> {
        let CheckpointVerification { checkpoint, counted } = proof.verify(origin, trust, known)?;
        let reply = FetchedCheckpoint {
            checkpoint: checkpoint.clone(),
            signers: counted.keys,
            signed_at: counted.oldest_time,
            extended_from: known.map(|known| known.size),
        };
        Ok(ProvedResponse { reply, checkpoint })
    }
}

/// An unverified consistency proof from a node.
struct WirePath {
    path: Vec<Digest>,
    note: Option<Vec<u8>>,
}

impl Client {
    /// Fetches a freshly signed checkpoint and verifies that it extends the stored one. The new checkpoint is stored
    /// (on disk if there is a state directory) before this returns.
    pub async fn extend_checkpoint(
        &self,
        vault: VaultRef,
    ) -> Result<FetchedCheckpoint, ClientError> {
        let (checked, _) = self.verifier.prove(&self.transport, vault, &CheckpointRequest).await?;
        Ok(checked.reply)
    }

    /// The newest stored checkpoint of a vault's log, without sending a request. Fails if there is no trust bundle or
    /// the state directory is corrupt.
    pub async fn known_checkpoint(
        &self,
        vault: VaultRef,
    ) -> Result<Option<VerifiedCheckpoint>, ClientError> {
        self.verifier.known_checkpoint(&self.transport, vault).await
    }

    /// Verifies that the log of the smaller checkpoint is a prefix of the larger one's. Both must already have been
    /// verified, by this client or another. Two clients use this to detect a split view.
    ///
    /// Fails on a fork (both signed checkpoints are saved as evidence), if the checkpoints belong to different logs, or
    /// if the cluster does not have the larger one.
    pub async fn compare_checkpoints(
        &self,
        one: &VerifiedCheckpoint,
        other: &VerifiedCheckpoint,
    ) -> Result<(), ClientError> {
        let (old, new) = if one.size <= other.size { (one, other) } else { (other, one) };
        let vault = old.origin.vault;
        if old.origin != new.origin {
            let (expected, known) = (new.origin.to_string(), old.origin.to_string());
            return Err(self
                .verifier
                .rejected(vault, VerifyError::KnownOtherLog { expected, known }));
        }
        let fork = |path_error| {
            let (known, offered) = (old.clone(), new.clone());
            VerifyError::Fork(Box::new(Fork { known, offered, path_error }))
        };
        if old.size == new.size {
            return if old.root == new.root {
                Ok(())
            } else {
                Err(self.verifier.rejected(vault, fork(None)))
            };
        }
        let route = Route::Any(Some(vault));
        let reply =
            consistency_path(&self.transport, vault, old.size, Some(new.size), route).await?;
        verify_consistency(old.size, &old.root, new.size, &new.root, &reply.path)
            .map_err(|error| self.verifier.rejected(vault, fork(Some(error))))
    }
}

async fn consistency_path(
    transport: &Transport,
    vault: VaultRef,
    from_size: u64,
    to_size: Option<u64>,
    route: Route,
) -> Result<WirePath, ClientError> {
    let (namespace_id, vault_id) = wire_vault(vault)?;
    let request = v1::GetConsistencyProofRequest { namespace_id, vault_id, from_size, to_size };
    let reply = transport.call_at(method::GET_CONSISTENCY_PROOF, route, &request).await?;
    if reply.path.len() > PATH_LEN_MAX {
        return Err(ClientError::Malformed("path"));
    }
    let path = reply.path.iter().map(|hash| digest("path", Some(hash)));
    Ok(WirePath { path: path.collect::<Result<_, _>>()?, note: reply.note })
}
