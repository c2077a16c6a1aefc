//! The trait for requests whose responses carry proofs, and its implementation for point reads, which the others depend
//! on.

use std::future::Future;

use ledger_proof::{
    Origin, ReadHeight, ReadRequest, Trust, VerifiedCheckpoint, VerifiedRead, VerifiedReadResult,
    VerifyError,
};
use ledger_proto::convert::Consistency;
use ledger_proto::convert::reads::wire_verified_key;
use ledger_proto::{method, v1};
use ledger_types::{StateKey, VaultRef};

use crate::error::ClientError;
use crate::transport::Transport;
use crate::wire::{wire_consistency, wire_vault};

/// A request whose response is proved against a checkpoint of a vault's log.
pub(crate) trait ProofRequest: Send + Sync {
    /// The encoded response with its proof.
    type Proof: Send + Sync;
    /// The verified content of the response.
    type Reply: Send;

    /// Sends the request, given the known checkpoint of the log.
    fn fetch(
        &self,
        transport: &Transport,
        vault: VaultRef,
        known: Option<&VerifiedCheckpoint>,
    ) -> impl Future<Output = Result<Self::Proof, ClientError>> + Send;

    /// Verifies a response.
    fn check(
        &self,
        proof: &Self::Proof,
        origin: &Origin,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<ProvedResponse<Self::Reply>, VerifyError>;
}

/// A verified response.
#[derive(Debug)]
pub(crate) struct ProvedResponse<A> {
    pub(crate) reply: A,
    /// The checkpoint that the response was verified against. Must be stored before the response is returned.
    pub(crate) checkpoint: VerifiedCheckpoint,
}

/// Options of a verified read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VerifiedOptions {
    /// The consistency level.
    pub consistency: Consistency,
    /// The lowest acceptable height, for example that of the client's own write.
    pub min_height: u64,
    /// Block height to read at; `None` for the newest. A call with a higher `min_height` fails.
    pub at_height: Option<u64>,
}

impl VerifiedOptions {
    /// Options that read the newest state, including every previously acknowledged write.
    pub const fn linearizable() -> VerifiedOptions {
        let consistency = Consistency::Linearizable;
        VerifiedOptions { consistency, min_height: 0, at_height: None }
    }

    /// Options that read the state after the block at `height`.
    pub const fn at_height(height: u64) -> VerifiedOptions {
        let consistency = Consistency::Eventual;
        VerifiedOptions { consistency, min_height: 0, at_height: Some(height) }
    }

    /// Fails if `at_height` is below `min_height`.
    pub(crate) fn check(&self) -> Result<(), ClientError> {
        match self.at_height {
            Some(height) if height < self.min_height => {
                Err(ClientError::Config("at_height is below min_height".to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// The height that a response must have. A read of the latest state must not be older than the known checkpoint.
    pub(crate) fn read_at(&self, known: Option<&VerifiedCheckpoint>) -> ReadHeight {
        let known_height = known.map_or(0, |known| known.size.saturating_sub(1));
        match self.at_height {
            Some(height) => ReadHeight::Height(height),
            None => ReadHeight::Latest { min_height: self.min_height.max(known_height) },
        }
    }
}

/// A verified read request for a set of keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyReadRequest<'a> {
    pub(crate) keys: &'a [StateKey],
    pub(crate) options: VerifiedOptions,
}

impl<'a> KeyReadRequest<'a> {
    /// Creates a request for keys at the latest block.
    pub(crate) fn latest(keys: &'a [StateKey]) -> KeyReadRequest<'a> {
        KeyReadRequest { keys, options: VerifiedOptions::default() }
    }
}

impl ProofRequest for KeyReadRequest<'_> {
    type Proof = Vec<u8>;
    type Reply = (VerifiedRead, VerifiedReadResult);

    async fn fetch(
        &self,
        transport: &Transport,
        vault: VaultRef,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<Vec<u8>, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let keys: Option<Vec<_>> = self.keys.iter().map(wire_verified_key).collect();
        let keys = keys.ok_or_else(|| {
            ClientError::Config("only entities and relationships can be read".to_owned())
        })?;
        let (min_height, at_height) = wire_height(self.options.read_at(known));
        let request = v1::VerifiedGetRequest {
            namespace_id,
            vault_id,
            keys,
            min_height,
            known_size: known.map(|known| known.size),
            consistency: wire_consistency(self.options.consistency),
            at_height,
        };
        Ok(transport.call(method::VERIFIED_GET, Some(vault), &request).await?.package)
    }

    fn check(
        &self,
        proof: &Vec<u8>,
        origin: &Origin,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<ProvedResponse<(VerifiedRead, VerifiedReadResult)>, VerifyError> {
        let read = VerifiedRead::decode(proof)?;
        let at = self.options.read_at(known);
        let request = ReadRequest { origin, at, keys: self.keys };
        let proved = read.verify(&request, trust, known)?;
        let checkpoint = proved.block.checkpoint.clone();
        Ok(ProvedResponse { reply: (read, proved), checkpoint })
    }
}

/// Returns the minimum height and the exact height, encoded as request fields.
pub(crate) fn wire_height(at: ReadHeight) -> (Option<u64>, Option<u64>) {
    match at {
        ReadHeight::Latest { min_height } => ((min_height > 0).then_some(min_height), None),
        ReadHeight::Height(height) => (None, Some(height)),
    }
}
