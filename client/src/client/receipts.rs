//! Receipts: inclusion proofs for transactions. Only receipts that pass verification are returned.

use std::sync::Arc;

use ledger_proof::saved_proof::{ReceiptStep, SavedProof, Subject};
use ledger_proof::{
    Origin, Query, Receipt, ReceiptRequest, TransactionChoice, Trust, VerifiedCheckpoint,
    VerifiedReceipt, VerifyError,
};
use ledger_proto::v1::get_receipt_request::Transaction as Choice;
use ledger_proto::{method, v1};
use ledger_types::VaultRef;

use super::Client;
use crate::error::ClientError;
use crate::transport::Transport;
use crate::verifier::VaultTrust;
use crate::verifier::proof_request::{ProofRequest, ProvedResponse};
use crate::wire::wire_vault;

/// A transaction that is proved to be in a block.
#[derive(Clone, Debug)]
pub struct ReceiptProof {
    /// The verified content: the block, the checkpoint over it, and the transaction with its outcomes.
    pub proved: VerifiedReceipt,
    voters: Arc<VaultTrust>,
    step: ReceiptStep,
}

impl ReceiptProof {
    /// The query that this receipt proves.
    pub fn query(&self) -> Query {
        Query::Transaction { height: self.step.height, index: self.index() }
    }

    /// The transaction's index in its block, from 0.
    pub fn index(&self) -> u32 {
        self.step.receipt.index
    }

    /// The receipt with everything needed to verify it offline.
    pub fn saved_proof(&self) -> SavedProof {
        SavedProof::new(self.voters.steps.clone(), Subject::Receipt(self.step.clone()))
    }
}

/// A request for the receipt of a transaction.
#[derive(Clone, Copy, Debug)]
struct ReceiptFetch {
    height: u64,
    transaction: TransactionChoice,
}

impl ProofRequest for ReceiptFetch {
    type Proof = Vec<u8>;
    type Reply = (Receipt, VerifiedReceipt);

    async fn fetch(
        &self,
        transport: &Transport,
        vault: VaultRef,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<Vec<u8>, ClientError> {
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::GetReceiptRequest {
            namespace_id,
            vault_id,
            block_height: self.height,
            transaction: Some(match self.transaction {
                TransactionChoice::Id(tx_id) => Choice::TxId(tx_id.into()),
                TransactionChoice::Index(index) => Choice::TxIndex(index),
            }),
            known_size: known.map(|known| known.size),
        };
        Ok(transport.call(method::GET_RECEIPT, Some(vault), &request).await?.package)
    }

    fn check(
        &self,
        proof: &Vec<u8>,
        origin: &Origin,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<ProvedResponse<(Receipt, VerifiedReceipt)>, VerifyError> {
        let ReceiptFetch { height, transaction } = *self;
        let receipt = Receipt::decode(proof)?;
        let request = ReceiptRequest { origin, height, transaction };
        let verified = receipt.verify(&request, trust, known)?;
        let checkpoint = verified.block.checkpoint.clone();
        Ok(ProvedResponse { reply: (receipt, verified), checkpoint })
    }
}

impl Client {
    /// Fetches and verifies the receipt of a transaction in the block at this height. The response's checkpoint is
    /// stored before this returns, as with [`Client::verified_get`].
    pub async fn receipt(
        &self,
        vault: VaultRef,
        height: u64,
        transaction: TransactionChoice,
    ) -> Result<ReceiptProof, ClientError> {
        let probe = ReceiptFetch { height, transaction };
        let (checked, voters) = self.verifier.prove(&self.transport, vault, &probe).await?;
        let (receipt, proved) = checked.reply;
        let step = ReceiptStep { vault, height, transaction, receipt };
        Ok(ReceiptProof { proved, voters, step })
    }
}
