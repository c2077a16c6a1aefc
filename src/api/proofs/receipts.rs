//! `GetReceipt` and `GetConsistencyProof`: inclusion proofs for transactions and consistency proofs for the block log.
//!
//! No checkpoint is signed for a request that cannot be satisfied.

use ledger_proof::{BlockProof, Receipt, TransactionChoice, transaction};
use ledger_proto::convert::{Consistency, ids};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_proto::v1::get_receipt_request::Transaction as Choice;
use ledger_shard::{StoredBlock, VaultRow};
use ledger_types::{Digest, VaultRef};
use tonic::{Request, Response};

use super::verified::covering_size;
use crate::api::reads::read::blocking;
use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, Freshness, Owner, ReadTarget, query_failure};

/// The validated parameters of a receipt request.
#[derive(Clone, Copy)]
struct ReceiptQuery {
    vault: VaultRef,
    height: u64,
    transaction: TransactionChoice,
    known_size: Option<u64>,
}

impl ReceiptQuery {
    fn from_request(message: &v1::GetReceiptRequest) -> Result<ReceiptQuery, Failure> {
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let height = message.block_height;
        if height == 0 {
            return Err(Failure::field(
                "block_height",
                "block_height is 0; the genesis block has no transactions",
            ));
        }
        let transaction = match &message.transaction {
            Some(Choice::TxId(tx_id)) => {
                TransactionChoice::Id(ids::transaction("tx_id", Some(tx_id))?)
            }
            Some(Choice::TxIndex(index)) => TransactionChoice::Index(*index),
            None => {
                return Err(Failure::field("transaction", "either tx_id or tx_index must be set"));
            }
        };
        Ok(ReceiptQuery { vault, height, transaction, known_size: message.known_size })
    }
}

/// A transaction with its position in its block.
struct FoundTransaction {
    bytes: Vec<u8>,
    index: u32,
    path: Vec<Digest>,
}

impl Api {
    pub(crate) async fn get_receipt(
        &self,
        request: Request<v1::GetReceiptRequest>,
    ) -> Result<Response<v1::GetReceiptResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let requested = ReceiptQuery::from_request(&message)?;
        let local = |owner| self.receipt_locally(&call, owner, requested);
        call.serve(method::GET_RECEIPT, requested.vault, message, local).await
    }

    async fn receipt_locally(
        &self,
        call: &Call,
        owner: Owner,
        requested: ReceiptQuery,
    ) -> Result<v1::GetReceiptResponse, Failure> {
        let size_min = covering_size(requested.height, requested.known_size);
        if call.owned_row(owner)?.log_size < size_min {
            self.wait_for_size(call, owner, size_min).await?;
        }
        let reader = &call.context.reader;
        let found = blocking(usize::MAX, || {
            let block = reader.block(requested.vault, requested.height).map_err(query_failure)?;
            find(block, requested.transaction)
        })?;
        let signed = self.checkpoint_covering(call, owner, size_min).await?;
        let (header, _) =
            reader.block_header(requested.vault, requested.height).map_err(query_failure)?;
        let size = signed.state.size;
        let header_path =
            reader.inclusion(requested.vault, requested.height, size).map_err(query_failure)?;
        let consistency = call.consistency_proof(requested.vault, requested.known_size, size)?;
        let block = BlockProof { note: signed.note.clone(), header, header_path, consistency };
        let FoundTransaction { bytes, index, path } = found;
        let receipt = Receipt { block, transaction: bytes, index, path };
        Ok(v1::GetReceiptResponse { package: receipt.encode() })
    }

    /// With both sizes given, any replica that has them can respond. Without `to_size`, the request goes to the leader,
    /// which signs the checkpoint.
    pub(crate) async fn get_consistency_proof(
        &self,
        request: Request<v1::GetConsistencyProofRequest>,
    ) -> Result<Response<v1::GetConsistencyProofResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let from_size = message.from_size;
        let Some(to_size) = message.to_size else {
            let local = |owner| self.path_to_checkpoint(&call, owner, from_size);
            return call.serve(method::GET_CONSISTENCY_PROOF, vault, message, local).await;
        };
        if to_size < from_size {
            return Err(Failure::field(
                "to_size",
                format!("to_size is below from_size {from_size}"),
            ));
        }
        let height_min = to_size.saturating_sub(1);
        let freshness = Freshness { consistency: Consistency::Eventual, height_min };
        let local = |_: &VaultRow, _: &v1::GetConsistencyProofRequest| {
            let path = call.context.reader.consistency(vault, from_size, to_size);
            Ok(consistency_response(from_size, to_size, path.map_err(query_failure)?, None))
        };
        call.read(
            method::GET_CONSISTENCY_PROOF,
            ReadTarget::existing(vault, freshness),
            message,
            local,
        )
        .await
    }

    async fn path_to_checkpoint(
        &self,
        call: &Call,
        owner: Owner,
        from_size: u64,
    ) -> Result<v1::GetConsistencyProofResponse, Failure> {
        let signed = self.checkpoint_covering(call, owner, from_size).await?;
        let to_size = signed.state.size;
        let path = call.context.reader.consistency(owner.vault, from_size, to_size);
        let path = path.map_err(query_failure)?;
        Ok(consistency_response(from_size, to_size, path, Some(signed.note.clone())))
    }
}

fn consistency_response(
    from_size: u64,
    to_size: u64,
    path: Vec<Digest>,
    note: Option<Vec<u8>>,
) -> v1::GetConsistencyProofResponse {
    let path = path.into_iter().map(v1::Hash::from).collect();
    v1::GetConsistencyProofResponse { from_size, to_size, path, note }
}

/// Finds the transaction in its block and computes its inclusion path from the other transactions.
fn find(block: StoredBlock, wanted: TransactionChoice) -> Result<FoundTransaction, Failure> {
    let position = match wanted {
        TransactionChoice::Id(tx_id) => {
            block.transactions.iter().position(|(transaction, _)| transaction.tx_id == tx_id)
        }
        TransactionChoice::Index(index) => {
            usize::try_from(index).ok().filter(|index| *index < block.transactions.len())
        }
    };
    let count = block.transactions.len() as u64;
    let position =
        position.ok_or(Failure::NoSuchTransaction { height: block.header.height, count })?;
    let leaves: Vec<Digest> =
        block.transactions.iter().map(|(_, bytes)| transaction::tx_leaf(bytes)).collect();
    let path = transaction::inclusion_path(&leaves, position);
    let (_, bytes) = block.transactions.into_iter().nth(position).expect("the index is in range");
    let index = u32::try_from(position).expect("a header counts its transactions in 32 bits");
    Ok(FoundTransaction { bytes, index, path })
}

#[cfg(test)]
mod tests {
    use ledger_proof::rfc9162::verify_inclusion;
    use ledger_proof::{BlockHeader, EntryPosition, Transaction};
    use ledger_types::{Dedup, TxId};

    use super::*;

    fn block(count: u8) -> StoredBlock {
        let transaction = |number: u8| {
            let transaction = Transaction {
                tx_id: TxId([number; 16]),
                client: "c".to_owned(),
                dedup: Dedup::None,
                assigned_sequence: 0,
                actor: String::new(),
                timestamp_ns: 1,
                operations: Vec::new(),
            };
            let bytes = transaction.encode();
            (transaction, bytes)
        };
        let position = EntryPosition { shard: 1, term: 1, index: 1, timestamp_ns: 1 };
        let header = BlockHeader {
            height: 7,
            tx_count: count.into(),
            ..BlockHeader::genesis(VaultRef::new(1, 2), Digest::ZERO, 1, position)
        };
        let header_bytes = header.encode();
        StoredBlock { header, header_bytes, transactions: (0..count).map(transaction).collect() }
    }

    #[test]
    fn find_returns_valid_path_for_every_transaction() {
        for count in 1..=9 {
            let leaves: Vec<Digest> = block(count)
                .transactions
                .iter()
                .map(|(_, bytes)| transaction::tx_leaf(bytes))
                .collect();
            let root = transaction::tx_root(&leaves);
            for number in 0..count {
                let by_id = TransactionChoice::Id(TxId([number; 16]));
                for wanted in [by_id, TransactionChoice::Index(number.into())] {
                    let found = find(block(count), wanted).unwrap();
                    assert_eq!(found.index, u32::from(number));
                    let leaf = transaction::tx_leaf(&found.bytes);
                    let (index, size) = (number.into(), count.into());
                    assert_eq!(verify_inclusion(&leaf, index, size, &found.path, &root), Ok(()));
                }
            }
        }
    }

    #[test]
    fn find_reports_height_and_count_for_missing_transaction() {
        let absent = TransactionChoice::Id(TxId([9; 16]));
        for wanted in [absent, TransactionChoice::Index(3), TransactionChoice::Index(u32::MAX)] {
            let rejected = find(block(3), wanted).err();
            assert!(
                matches!(rejected, Some(Failure::NoSuchTransaction { height: 7, count: 3 })),
                "{rejected:?}"
            );
        }
    }
}
