//! The write path: a request becomes one command, which the leader of the vault's shard proposes and applies.
//!
//! A request is fully validated before it is proposed, because a malformed command in the log would stop every replica.

use std::time::Duration;

use ledger_proof::transaction;
use ledger_proto::convert::block::{wire_header, wire_path};
use ledger_proto::convert::writes::{WriteInput, wire_outcomes};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_router::Reach;
use ledger_shard::{
    CommandKind, CommandResult, CommittedWrite, ConditionFailure, DedupMode, FailedCondition,
    WriteCommand, WriteResult,
};
use ledger_types::{Dedup, TxId, VaultRef};
use tonic::{Request, Response, Status};

use crate::api::admin::vaults;
use crate::api::service::Api;
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::{Call, Destination, RouteAttempts, query_failure};

/// Delay before retrying a write whose outcome is unknown.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(20);

#[tonic::async_trait]
impl v1::write_service_server::WriteService for Api {
    async fn write(
        &self,
        request: Request<v1::WriteRequest>,
    ) -> Result<Response<v1::WriteResponse>, Status> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let input = WriteInput::try_from(message).map_err(Failure::from)?;
        call.check_client(&input.client)?;
        Ok(self.execute(&call, input).await?)
    }

    async fn batch_write(
        &self,
        request: Request<v1::BatchWriteRequest>,
    ) -> Result<Response<v1::BatchWriteResponse>, Status> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let input = WriteInput::try_from(message).map_err(Failure::from)?;
        call.check_client(&input.client)?;
        let response = self.execute(&call, input).await?;
        Ok(response.map(batch_response))
    }
}

impl Api {
    /// Executes a write. If the outcome is unknown, for example because the leader crashed, retries under the same
    /// idempotency key until the deadline, so that most callers need not retry. The response is the one that the first
    /// attempt would have returned.
    ///
    /// Proposes locally or forwards to the leader, and tries other routes if the first was stale. A batch takes the
    /// same path: it is one transaction, with the same payload as a write of all its operations.
    pub(crate) async fn execute(
        &self,
        call: &Call,
        input: WriteInput,
    ) -> Result<Response<v1::WriteResponse>, Failure> {
        call.admit(input.vault, input.operations.len())?;
        // A forwarded write is retried by the node that first received it.
        let may_repeat = matches!(input.dedup, Dedup::IdempotencyKey(_)) && !call.is_forwarded;
        let mut earlier_may_commit = false;
        let mut attempts = RouteAttempts::begin();
        loop {
            let failure = match write_destination(call, input.vault, attempts.before).await {
                Ok(destination) => match execute_at(call, destination, &input).await {
                    Ok(response) => return finalize(Ok(response), earlier_may_commit),
                    Err(failure) => match call.reroute(failure, input.vault, &mut attempts).await {
                        Ok(()) => continue,
                        Err(failure) => failure,
                    },
                },
                Err(failure) => failure,
            };
            earlier_may_commit |= may_repeat && matches!(failure, Failure::OutcomeUnknown);
            let remaining = call.deadline.remaining();
            if remaining.is_zero() || !earlier_may_commit || !failure.is_transient() {
                return finalize(Err(failure), earlier_may_commit);
            }
            attempts = RouteAttempts::begin();
            tokio::time::sleep(WRITE_RETRY_DELAY.min(remaining)).await;
        }
    }
}

/// Routes a write. With `auto_create_vaults` enabled, a missing vault is created first.
pub(crate) async fn write_destination(
    call: &Call,
    vault: VaultRef,
    attempt: u32,
) -> Result<Destination, Failure> {
    match call.destination(vault, Reach::Leader, attempt).await {
        Err(Failure::UnknownVault(_)) if call.context.config.auto_create_vaults => {
            vaults::make_chosen(call, vault).await?;
            call.destination(vault, Reach::Leader, attempt).await
        }
        placed => placed,
    }
}

/// Executes a write on this node or another.
async fn execute_at(
    call: &Call,
    destination: Destination,
    input: &WriteInput,
) -> Result<Response<v1::WriteResponse>, Failure> {
    match destination {
        Destination::Local(owner) => {
            call.writable_row(owner)?;
            let result = call.propose(owner, CommandKind::Write, &command_body(input)).await?;
            let response = write_response(&call.context, owner.vault, result, input.include_proof)?;
            Ok(call.respond(owner.shard, response))
        }
        Destination::Remote(remote) => {
            call.forward(method::WRITE, remote, v1::WriteRequest::from(input.clone())).await
        }
    }
}

/// The body of the command that executes a write, under a new transaction ID.
pub(crate) fn command_body(input: &WriteInput) -> Vec<u8> {
    let (tx_id, actor) = (TxId(rand::random()), "");
    WriteCommand::encode_parts(tx_id, &input.client, input.dedup, actor, &input.operations)
}

/// Determines the result of a write when an earlier attempt may still take effect. A commit is final, but a rejection
/// only covers the last attempt: a condition that failed now may hold when the earlier attempt is applied.
fn finalize(
    outcome: Result<Response<v1::WriteResponse>, Failure>,
    earlier_may_commit: bool,
) -> Result<Response<v1::WriteResponse>, Failure> {
    let is_final = match &outcome {
        Ok(response) => match &response.get_ref().result {
            Some(v1::write_response::Result::Error(error)) => {
                error.code() == v1::WriteErrorCode::IdempotencyKeyReused
            }
            _ => true,
        },
        Err(_) => false,
    };
    if is_final || !earlier_may_commit { outcome } else { Err(Failure::OutcomeUnknown) }
}

/// Builds the response to an applied write.
pub(crate) fn write_response(
    context: &NodeContext,
    vault: VaultRef,
    result: CommandResult,
    include_proof: bool,
) -> Result<v1::WriteResponse, Failure> {
    let CommandResult::Write(result) = result else {
        return Err(Failure::Internal("unexpected result type for a write"));
    };
    let result = match result {
        WriteResult::Committed(committed) => {
            let success = success_of(context, vault, committed, include_proof)?;
            v1::write_response::Result::Success(success)
        }
        WriteResult::ContractMixed { contract, last } => {
            let contract = match contract {
                DedupMode::Counted => "sequence",
                DedupMode::Keyed => "idempotency_key",
            };
            return Err(Failure::ContractMixed { contract, last });
        }
        WriteResult::SequenceExhausted => return Err(sequence_exhausted()),
        rejected => v1::write_response::Result::Error(error_of(rejected)),
    };
    Ok(v1::WriteResponse { result: Some(result) })
}

fn success_of(
    context: &NodeContext,
    vault: VaultRef,
    committed: CommittedWrite,
    include_proof: bool,
) -> Result<v1::WriteSuccess, Failure> {
    let mut success = v1::WriteSuccess {
        tx_id: Some(committed.tx_id.into()),
        block_height: committed.height,
        block_header: None,
        tx_proof: None,
        assigned_sequence: committed.sequence,
        operation_outcomes: wire_outcomes(&committed.outcomes),
    };
    if include_proof {
        let block = context.reader.block(vault, committed.height);
        let block = block.map_err(query_failure)?;
        let leaves: Vec<_> =
            block.transactions.iter().map(|(_, bytes)| transaction::tx_leaf(bytes)).collect();
        let index = committed.tx_index as usize;
        let leaf = leaves
            .get(index)
            .ok_or(Failure::Internal("committed transaction is missing from its block"))?;
        let path = transaction::inclusion_path(&leaves, index);
        let size = leaves.len() as u64;
        success.tx_proof = Some(wire_path(*leaf, u64::from(committed.tx_index), size, &path));
        let proposer = vaults::proposer_name(context, &block.header);
        success.block_header = Some(wire_header(&block.header, &proposer));
    }
    Ok(success)
}

pub(super) fn sequence_exhausted() -> Failure {
    Failure::field(
        "client_id",
        "client_id has exhausted its sequence numbers in this vault; use another ID",
    )
}

/// Returns the error for a write that was not applied. Must not be called for a committed write.
fn error_of(result: WriteResult) -> v1::WriteError {
    let mut error = v1::WriteError::default();
    let (code, message) = match result {
        WriteResult::ConditionFailed(failure) => {
            let described = condition_message(&failure);
            error.key = failure.key;
            error.current_version = failure.current_version;
            error.current_value = failure.current_value;
            described
        }
        WriteResult::IdempotencyKeyReused { tx_id, height, sequence } => {
            error.committed_tx_id = Some(tx_id.into());
            error.committed_block_height = Some(height);
            error.assigned_sequence = Some(sequence);
            let message =
                "the idempotency key was already used with different operations".to_owned();
            (v1::WriteErrorCode::IdempotencyKeyReused, message)
        }
        WriteResult::SequenceGap { last } => {
            let expected = last.saturating_add(1);
            error.expected_sequence = Some(expected);
            (v1::WriteErrorCode::SequenceGap, format!("the next sequence is {expected}"))
        }
        WriteResult::SequenceDuplicate { last } => {
            let message = format!("sequences up to {last} are committed");
            (v1::WriteErrorCode::AlreadyCommitted, message)
        }
        WriteResult::Committed(_)
        | WriteResult::ContractMixed { .. }
        | WriteResult::SequenceExhausted => {
            unreachable!("the caller handles these results")
        }
    };
    error.code = code.into();
    error.message = message;
    error
}

fn condition_message(failure: &ConditionFailure) -> (v1::WriteErrorCode, String) {
    let (code, problem) = match failure.failed {
        FailedCondition::KeyExists => (v1::WriteErrorCode::KeyExists, "the key exists"),
        FailedCondition::KeyNotFound => (v1::WriteErrorCode::KeyNotFound, "the key does not exist"),
        FailedCondition::VersionMismatch => {
            (v1::WriteErrorCode::VersionMismatch, "the key has a different version")
        }
        FailedCondition::ValueMismatch => {
            (v1::WriteErrorCode::ValueMismatch, "the key has a different value")
        }
    };
    (code, format!("operation {}: {problem}", failure.operation))
}

fn batch_response(response: v1::WriteResponse) -> v1::BatchWriteResponse {
    let result = response.result.map(|result| match result {
        v1::write_response::Result::Success(success) => {
            v1::batch_write_response::Result::Success(v1::BatchWriteSuccess {
                tx_id: success.tx_id,
                block_height: success.block_height,
                block_header: success.block_header,
                tx_proof: success.tx_proof,
                assigned_sequence: success.assigned_sequence,
                operation_outcomes: success.operation_outcomes,
            })
        }
        v1::write_response::Result::Error(error) => v1::batch_write_response::Result::Error(error),
    });
    v1::BatchWriteResponse { result }
}

#[cfg(test)]
mod tests {
    use ledger_types::limits::{
        CLIENT_ID_BYTES_MAX, KEY_BYTES_MAX, OPERATIONS_MAX, STATE_KEY_BYTES_MAX, VALUE_BYTES_MAX,
    };

    use super::*;

    /// A body that does not decode would stop every replica of the shard.
    #[test]
    fn write_command_decodes_for_largest_valid_request() {
        let key = "k".repeat(KEY_BYTES_MAX);
        let value = vec![7; VALUE_BYTES_MAX];
        let part = "r".repeat((STATE_KEY_BYTES_MAX - 3) / 3);
        let set = v1::SetEntity {
            key: key.clone(),
            value: value.clone(),
            expires_at: Some(u64::MAX),
            condition: Some(v1::SetCondition {
                condition: Some(v1::set_condition::Condition::ValueEquals(value)),
            }),
        };
        let grant = v1::CreateRelationship {
            resource: part.clone(),
            relation: part.clone(),
            subject: part,
        };
        let mut operations = vec![
            v1::Operation { op: Some(v1::operation::Op::SetEntity(set)) },
            v1::Operation { op: Some(v1::operation::Op::CreateRelationship(grant)) },
        ];
        let delete = v1::operation::Op::DeleteEntity(v1::DeleteEntity { key });
        operations.resize(OPERATIONS_MAX, v1::Operation { op: Some(delete) });
        let input = WriteInput::try_from(v1::WriteRequest {
            namespace_id: Some(v1::NamespaceId { id: i64::MAX }),
            vault_id: Some(v1::VaultId { id: i64::MAX }),
            client_id: Some(v1::ClientId { id: "c".repeat(CLIENT_ID_BYTES_MAX) }),
            idempotency_key: vec![1; 16],
            operations,
            ..v1::WriteRequest::default()
        });
        let WriteInput { client, dedup, operations, .. } = input.expect("within every limit");
        let (tx_id, actor) = (TxId([1; 16]), String::new());
        let command = WriteCommand { tx_id, client, dedup, actor, operations };
        assert_eq!(WriteCommand::decode(&command.encode()), Ok(command));
    }

    #[test]
    fn failed_conditions_report_key_version_and_value() {
        let failed = |failed| {
            error_of(WriteResult::ConditionFailed(ConditionFailure {
                operation: 2,
                failed,
                key: "k".to_owned(),
                current_version: Some(7),
                current_value: Some(b"v".to_vec()),
            }))
        };
        for (condition, code) in [
            (FailedCondition::KeyExists, v1::WriteErrorCode::KeyExists),
            (FailedCondition::KeyNotFound, v1::WriteErrorCode::KeyNotFound),
            (FailedCondition::VersionMismatch, v1::WriteErrorCode::VersionMismatch),
            (FailedCondition::ValueMismatch, v1::WriteErrorCode::ValueMismatch),
        ] {
            let error = failed(condition);
            assert_eq!(error.code(), code);
            assert_eq!((error.key.as_str(), error.current_version), ("k", Some(7)));
            assert_eq!(error.current_value.as_deref(), Some(&b"v"[..]));
            assert!(error.message.starts_with("operation 2: "), "{}", error.message);
        }
    }

    #[test]
    fn session_rejections_report_committed_write() {
        let reused = error_of(WriteResult::IdempotencyKeyReused {
            tx_id: TxId([3; 16]),
            height: 9,
            sequence: 4,
        });
        assert_eq!(reused.code(), v1::WriteErrorCode::IdempotencyKeyReused);
        assert_eq!(reused.committed_tx_id, Some(v1::TxId { id: vec![3; 16] }));
        assert_eq!((reused.committed_block_height, reused.assigned_sequence), (Some(9), Some(4)));
        let gap = error_of(WriteResult::SequenceGap { last: 4 });
        assert_eq!((gap.code(), gap.expected_sequence), (v1::WriteErrorCode::SequenceGap, Some(5)));
        let repeated = error_of(WriteResult::SequenceDuplicate { last: 4 });
        assert_eq!(repeated.code(), v1::WriteErrorCode::AlreadyCommitted);
    }

    #[test]
    fn finalize_reports_unknown_outcome_after_earlier_attempt() {
        let response = |result| Ok(Response::new(v1::WriteResponse { result: Some(result) }));
        let rejected = |code: v1::WriteErrorCode| {
            let error = v1::WriteError { code: code.into(), ..v1::WriteError::default() };
            response(v1::write_response::Result::Error(error))
        };
        let committed = || response(v1::write_response::Result::Success(Default::default()));
        let failed = || rejected(v1::WriteErrorCode::KeyExists);
        let unknown = |outcome| matches!(outcome, Err(Failure::OutcomeUnknown));
        assert!(finalize(committed(), true).is_ok() && finalize(failed(), false).is_ok());
        assert!(finalize(rejected(v1::WriteErrorCode::IdempotencyKeyReused), true).is_ok());
        assert!(unknown(finalize(failed(), true)));
        assert!(unknown(finalize(Err(Failure::Overloaded), true)));
        assert!(matches!(finalize(Err(Failure::Overloaded), false), Err(Failure::Overloaded)));
    }

    #[test]
    fn batch_response_matches_write_response() {
        let success = v1::WriteSuccess {
            tx_id: Some(v1::TxId { id: vec![1; 16] }),
            block_height: 5,
            assigned_sequence: 6,
            operation_outcomes: vec![1, 2],
            ..v1::WriteSuccess::default()
        };
        let result = Some(v1::write_response::Result::Success(success));
        let batch = batch_response(v1::WriteResponse { result });
        let Some(v1::batch_write_response::Result::Success(success)) = batch.result else {
            panic!("expected a success");
        };
        assert_eq!((success.block_height, success.assigned_sequence), (5, 6));
        assert_eq!(success.operation_outcomes, [1, 2]);
    }
}
