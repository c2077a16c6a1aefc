//! Conversion of write requests, their operations and conditions, and operation outcomes.
//!
//! Enforces the limits on the size and number of operations. A write is deduplicated by either an idempotency key or a
//! sequence number, never both. Conditions are evaluated later, when the operation is applied.

use ledger_types::limits::{OPERATIONS_MAX, VALUE_BYTES_MAX};
use ledger_types::{Condition, Dedup, Operation, Outcome, StateKey, VaultRef, check_client_string};

use super::error::{ConvertError, check_count, check_length, each, fixed};
use super::ids::{client, writable_vault_ref};
use crate::v1;
use crate::v1::operation::Op;
use crate::v1::set_condition::Condition as WireCondition;

const KEY: &str = "idempotency_key";
const SEQUENCE: &str = "sequence";
const OPERATIONS: &str = "operations";

/// A client's write request after stateless validation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteInput {
    /// Target vault of the write.
    pub vault: VaultRef,
    /// The client whose keys and sequence numbers `dedup` refers to.
    pub client: String,
    /// Idempotency key or sequence number that deduplicates retries.
    pub dedup: Dedup,
    /// Operations to apply, in order.
    pub operations: Vec<Operation>,
    /// Whether the response must contain the block header and the transaction's inclusion proof.
    pub include_proof: bool,
}

impl TryFrom<v1::WriteRequest> for WriteInput {
    type Error = ConvertError;

    fn try_from(wire: v1::WriteRequest) -> Result<WriteInput, ConvertError> {
        Ok(WriteInput {
            vault: writable_vault_ref(wire.namespace_id, wire.vault_id)?,
            client: client(wire.client_id)?,
            dedup: dedup(&wire.idempotency_key, wire.sequence)?,
            operations: operations(wire.operations)?,
            include_proof: wire.include_tx_proof,
        })
    }
}

impl TryFrom<v1::BatchWriteRequest> for WriteInput {
    type Error = ConvertError;

    fn try_from(wire: v1::BatchWriteRequest) -> Result<WriteInput, ConvertError> {
        Ok(WriteInput {
            vault: writable_vault_ref(wire.namespace_id, wire.vault_id)?,
            client: client(wire.client_id)?,
            dedup: dedup(&wire.idempotency_key, wire.sequence)?,
            operations: batch_operations(wire.operations)?,
            include_proof: wire.include_tx_proofs,
        })
    }
}

impl From<WriteInput> for v1::WriteRequest {
    fn from(input: WriteInput) -> v1::WriteRequest {
        let (idempotency_key, sequence) = dedup_fields(input.dedup);
        v1::WriteRequest {
            namespace_id: Some(input.vault.namespace.into()),
            vault_id: Some(input.vault.vault.into()),
            client_id: Some(v1::ClientId { id: input.client }),
            idempotency_key,
            operations: input.operations.into_iter().map(v1::Operation::from).collect(),
            include_tx_proof: input.include_proof,
            sequence,
        }
    }
}

/// Parses a write's deduplication fields. Fails unless exactly one is set: a 16-byte key or a non-zero sequence number.
fn dedup(idempotency_key: &[u8], sequence: Option<u64>) -> Result<Dedup, ConvertError> {
    match (idempotency_key, sequence) {
        ([], None) => Err(ConvertError::Neither { field: KEY, other: SEQUENCE }),
        ([], Some(0)) => {
            let (min, max) = (1, u64::MAX);
            Err(ConvertError::OutOfRange { field: SEQUENCE, value: 0, min, max })
        }
        ([], Some(sequence)) => Ok(Dedup::Sequence(sequence)),
        (_, Some(_)) => Err(ConvertError::Both { field: KEY, other: SEQUENCE }),
        (key, None) => fixed(KEY, key).map(Dedup::IdempotencyKey),
    }
}

/// Converts `dedup` to the wire fields `idempotency_key` and `sequence`.
fn dedup_fields(dedup: Dedup) -> (Vec<u8>, Option<u64>) {
    match dedup {
        Dedup::None => (Vec::new(), None),
        Dedup::Sequence(sequence) => (Vec::new(), Some(sequence)),
        Dedup::IdempotencyKey(key) => (key.to_vec(), None),
    }
}

/// Reads a client's operation. Errors name the field: no operation set, text that is empty, too long or has a NUL, a
/// value or relationship beyond its limit, an invalid condition, an expiry (which only the cluster proposes).
pub fn operation(wire: v1::Operation) -> Result<Operation, ConvertError> {
    match wire.op.ok_or(ConvertError::Missing { field: "op" })? {
        Op::CreateRelationship(v1::CreateRelationship { resource, relation, subject }) => {
            StateKey::check_relationship(&resource, &relation, &subject)?;
            Ok(Operation::CreateRelationship { resource, relation, subject })
        }
        Op::DeleteRelationship(v1::DeleteRelationship { resource, relation, subject }) => {
            StateKey::check_relationship(&resource, &relation, &subject)?;
            Ok(Operation::DeleteRelationship { resource, relation, subject })
        }
        Op::SetEntity(set) => set_entity(set),
        Op::DeleteEntity(v1::DeleteEntity { key }) => {
            check_client_string("key", &key)?;
            Ok(Operation::DeleteEntity { key })
        }
        Op::ExpireEntity(_) => Err(ConvertError::NotForClients { field: "expire_entity" }),
    }
}

fn set_entity(wire: v1::SetEntity) -> Result<Operation, ConvertError> {
    check_client_string("key", &wire.key)?;
    check_length("value", wire.value.len(), VALUE_BYTES_MAX)?;
    Ok(Operation::SetEntity {
        key: wire.key,
        value: wire.value,
        expires_at: wire.expires_at.unwrap_or(0),
        condition: wire.condition.map(condition).transpose()?,
    })
}

/// Reads a condition. Errors: none set, a flag that is false, a value longer than [`VALUE_BYTES_MAX`].
fn condition(wire: v1::SetCondition) -> Result<Condition, ConvertError> {
    match wire.condition.ok_or(ConvertError::Missing { field: "condition" })? {
        WireCondition::NotExists(true) => Ok(Condition::NotExists),
        WireCondition::NotExists(false) => Err(ConvertError::NotTrue { field: "not_exists" }),
        WireCondition::MustExists(true) => Ok(Condition::MustExist),
        WireCondition::MustExists(false) => Err(ConvertError::NotTrue { field: "must_exists" }),
        WireCondition::Version(height) => Ok(Condition::Version(height)),
        WireCondition::ValueEquals(value) => {
            check_length("value_equals", value.len(), VALUE_BYTES_MAX)?;
            Ok(Condition::ValueEquals(value))
        }
    }
}

impl From<Condition> for v1::SetCondition {
    fn from(condition: Condition) -> v1::SetCondition {
        let wire = match condition {
            Condition::NotExists => WireCondition::NotExists(true),
            Condition::MustExist => WireCondition::MustExists(true),
            Condition::Version(height) => WireCondition::Version(height),
            Condition::ValueEquals(value) => WireCondition::ValueEquals(value),
        };
        v1::SetCondition { condition: Some(wire) }
    }
}

/// Reads the operations of a write: 1 to [`OPERATIONS_MAX`] of them.
pub fn operations(wire: Vec<v1::Operation>) -> Result<Vec<Operation>, ConvertError> {
    check_count(OPERATIONS, wire.len(), OPERATIONS_MAX)?;
    each(OPERATIONS, wire, operation)
}

/// Reads the parts of a batch as one list: 1 to [`OPERATIONS_MAX`] operations in total.
pub fn batch_operations(
    wire: Vec<v1::BatchWriteOperation>,
) -> Result<Vec<Operation>, ConvertError> {
    let count = wire.iter().map(|part| part.operations.len()).sum();
    check_count(OPERATIONS, count, OPERATIONS_MAX)?;
    let part = |part: v1::BatchWriteOperation| each(OPERATIONS, part.operations, operation);
    Ok(each(OPERATIONS, wire, part)?.into_iter().flatten().collect())
}

impl From<Operation> for v1::Operation {
    fn from(operation: Operation) -> v1::Operation {
        let op = match operation {
            Operation::SetEntity { key, value, expires_at, condition } => {
                let expires_at = (expires_at != 0).then_some(expires_at);
                let condition = condition.map(v1::SetCondition::from);
                Op::SetEntity(v1::SetEntity { key, value, expires_at, condition })
            }
            Operation::DeleteEntity { key } => Op::DeleteEntity(v1::DeleteEntity { key }),
            Operation::ExpireEntity { key, expired_at } => {
                Op::ExpireEntity(v1::ExpireEntity { key, expired_at })
            }
            Operation::CreateRelationship { resource, relation, subject } => {
                Op::CreateRelationship(v1::CreateRelationship { resource, relation, subject })
            }
            Operation::DeleteRelationship { resource, relation, subject } => {
                Op::DeleteRelationship(v1::DeleteRelationship { resource, relation, subject })
            }
        };
        v1::Operation { op: Some(op) }
    }
}

impl From<Outcome> for v1::OperationOutcome {
    fn from(outcome: Outcome) -> v1::OperationOutcome {
        match outcome {
            Outcome::Created => v1::OperationOutcome::Created,
            Outcome::Updated => v1::OperationOutcome::Updated,
            Outcome::Deleted => v1::OperationOutcome::Deleted,
            Outcome::NotFound => v1::OperationOutcome::NotFound,
            Outcome::AlreadyExists => v1::OperationOutcome::AlreadyExists,
            Outcome::Expired => v1::OperationOutcome::Expired,
            Outcome::Recovered => v1::OperationOutcome::Recovered,
        }
    }
}

/// Encodes outcomes for the wire field `operation_outcomes`.
pub fn wire_outcomes(outcomes: &[Outcome]) -> Vec<i32> {
    outcomes.iter().map(|&outcome| v1::OperationOutcome::from(outcome).into()).collect()
}

/// Reads the field `operation_outcomes`. Errors: an undefined outcome.
pub fn outcomes(wire: &[i32]) -> Result<Vec<Outcome>, ConvertError> {
    let field = "operation_outcomes";
    wire.iter()
        .map(|&value| {
            let outcome = u8::try_from(value).ok().and_then(Outcome::from_code);
            outcome.ok_or(ConvertError::UnknownValue { field, value })
        })
        .collect()
}

#[cfg(test)]
mod tests;
