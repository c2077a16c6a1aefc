//! Encodes write requests, each with a unique idempotency key, and parses their acknowledgements.
//!
//! A failed condition is never reported as final while an earlier attempt may still commit.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use ledger_proto::convert::{ids, writes};
use ledger_proto::v1;
use ledger_types::{Operation, Outcome, TxId, VaultRef};
use prost::Message as _;

use crate::error::{ClientError, RejectionCode, WriteRejection};
use crate::transport::progress::CallResponse;
use crate::wire::wire_vault;

/// A committed write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteAck {
    /// Transaction ID.
    pub tx_id: TxId,
    /// Height of the block that contains the transaction.
    pub height: u64,
    /// Sequence number of the write among this client's writes to the vault.
    pub sequence: u64,
    /// The outcome of each operation, in order.
    pub outcomes: Vec<Outcome>,
}

/// The encoded request of a write.
pub(crate) fn write_request(
    client_id: &str,
    vault: VaultRef,
    operations: Vec<Operation>,
) -> Result<Bytes, ClientError> {
    let (namespace_id, vault_id) = wire_vault(vault)?;
    let request = v1::WriteRequest {
        namespace_id,
        vault_id,
        client_id: Some(v1::ClientId { id: client_id.to_owned() }),
        idempotency_key: idempotency_key(),
        operations: operations.into_iter().map(v1::Operation::from).collect(),
        include_tx_proof: false,
        sequence: None,
    };
    Ok(request.encode_to_vec().into())
}

/// The encoded request of a write whose operations come in several lists.
pub(crate) fn batch_request(
    client_id: &str,
    vault: VaultRef,
    parts: Vec<Vec<Operation>>,
) -> Result<Bytes, ClientError> {
    let (namespace_id, vault_id) = wire_vault(vault)?;
    let part = |operations: Vec<Operation>| v1::BatchWriteOperation {
        operations: operations.into_iter().map(v1::Operation::from).collect(),
    };
    let request = v1::BatchWriteRequest {
        namespace_id,
        vault_id,
        client_id: Some(v1::ClientId { id: client_id.to_owned() }),
        idempotency_key: idempotency_key(),
        operations: parts.into_iter().map(part).collect(),
        include_tx_proofs: false,
        sequence: None,
    };
    Ok(request.encode_to_vec().into())
}

/// The result of a write, given its response and its earlier attempts.
pub(crate) fn write_result<R>(
    response: CallResponse<R>,
    parse: fn(R) -> Result<WriteAck, ClientError>,
) -> Result<WriteAck, ClientError> {
    let CallResponse { reply, earlier_may_commit } = response;
    parse(reply).map_err(|error| finalize(error, earlier_may_commit))
}

/// Turns a failed condition into an unknown outcome if an earlier attempt may still take effect. The cluster
/// deduplicates only committed transactions, so it evaluates that attempt's conditions again when it arrives.
fn finalize(error: ClientError, earlier_may_commit: bool) -> ClientError {
    let is_final = match &error {
        ClientError::Rejected(rejection) => matches!(
            rejection.code,
            RejectionCode::AlreadyCommitted | RejectionCode::IdempotencyKeyReused
        ),
        _ => true,
    };
    if is_final || !earlier_may_commit {
        return error;
    }
    ClientError::OutcomeUnknown(Box::new(error))
}

/// Parses a batch write response. Fails like [`write_ack`].
pub(crate) fn batch_ack(reply: v1::BatchWriteResponse) -> Result<WriteAck, ClientError> {
    match reply.result.ok_or(ClientError::Malformed("result"))? {
        v1::batch_write_response::Result::Success(success) => {
            let (height, sequence) = (success.block_height, success.assigned_sequence);
            ack(success.tx_id.as_ref(), height, sequence, &success.operation_outcomes)
        }
        v1::batch_write_response::Result::Error(error) => Err(rejection(error)),
    }
}

/// Parses a write response. Fails if the write was rejected or the response is malformed.
pub fn write_ack(reply: v1::WriteResponse) -> Result<WriteAck, ClientError> {
    match reply.result.ok_or(ClientError::Malformed("result"))? {
        v1::write_response::Result::Success(success) => {
            let (height, sequence) = (success.block_height, success.assigned_sequence);
            ack(success.tx_id.as_ref(), height, sequence, &success.operation_outcomes)
        }
        v1::write_response::Result::Error(error) => Err(rejection(error)),
    }
}

/// A new key: 48 bits of Unix milliseconds and 80 random bits, like a ULID. Nodes store keys in order, and neighboring
/// keys are cheaper to look up, insert and compact than scattered ones.
fn idempotency_key() -> Vec<u8> {
    const RANDOM_BITS: u32 = 80;
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let random = rand::random::<u128>() >> (u128::BITS - RANDOM_BITS);
    (now_ms << RANDOM_BITS | random).to_be_bytes().to_vec()
}

fn ack(
    tx_id: Option<&v1::TxId>,
    height: u64,
    sequence: u64,
    outcomes: &[i32],
) -> Result<WriteAck, ClientError> {
    let tx_id = ids::transaction("tx_id", tx_id).map_err(|_| ClientError::Malformed("tx_id"))?;
    let outcomes = writes::outcomes(outcomes);
    let outcomes = outcomes.map_err(|_| ClientError::Malformed("operation_outcomes"))?;
    Ok(WriteAck { tx_id, height, sequence, outcomes })
}

fn rejection(error: v1::WriteError) -> ClientError {
    use v1::WriteErrorCode as Wire;
    let code = match Wire::try_from(error.code) {
        Ok(Wire::KeyExists) => RejectionCode::KeyExists,
        Ok(Wire::KeyNotFound) => RejectionCode::KeyNotFound,
        Ok(Wire::VersionMismatch) => RejectionCode::VersionMismatch,
        Ok(Wire::ValueMismatch) => RejectionCode::ValueMismatch,
        Ok(Wire::AlreadyCommitted) => RejectionCode::AlreadyCommitted,
        Ok(Wire::IdempotencyKeyReused) => RejectionCode::IdempotencyKeyReused,
        Ok(Wire::SequenceGap) => RejectionCode::SequenceGap,
        Ok(Wire::Unspecified) | Err(_) => RejectionCode::Unknown(error.code),
    };
    let committed_tx = error.committed_tx_id.and_then(|id| TxId::from_slice(&id.id));
    ClientError::Rejected(Box::new(WriteRejection {
        code,
        key: error.key,
        current_version: error.current_version,
        current_value: error.current_value,
        message: error.message,
        committed_tx,
        committed_height: error.committed_block_height,
    }))
}
