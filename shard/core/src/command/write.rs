//! A client's transaction, and its deduplication by sequence number or idempotency key.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::transaction::{decode_operation, encode_operation};
use ledger_proof::{ReadFault, Transaction, hash};
use ledger_types::limits::{CLIENT_ID_BYTES_MAX, OPERATIONS_MAX};
use ledger_types::{Dedup, Digest, Operation, StateKey, TxId};

use super::result::{CommandResult, CommittedWrite, WriteResult};
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::block::{BlockBuilder, outcomes_of};
use crate::apply::operations::Target;
use crate::apply::output::ApplyFault;
use crate::apply::vault_state::VaultBatch;
use crate::rows::{ClientRow, SequenceContract, SessionRow, SessionsRow};
use crate::view::StateView;

const WRITE_VERSION: u8 = 1;
const DEDUP_NONE: u8 = 0;
const DEDUP_SEQUENCE: u8 = 1;
const DEDUP_IDEMPOTENCY_KEY: u8 = 2;
/// Minimum encoded length of an operation: its type and an empty key's length.
const OPERATION_BYTES_MIN: usize = 5;

/// A client's transaction as it is proposed. It takes effect once, completely or not at all.
///
/// Body: `0x01 ‖ tx id 16 ‖ client (u16 length) ‖ dedup ‖ payload`, payload: `actor (u16 length) ‖ count u32 ‖
/// operations as in transactions, without outcomes`. Dedup: `0x00`, `0x01 ‖ sequence u64` or `0x02 ‖ key 16`. SHA-256
/// of the payload decides whether a retry is the same request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteCommand {
    /// Chosen by the node that received the request.
    pub tx_id: TxId,
    /// The client.
    pub client: String,
    /// How a retry is recognized.
    pub dedup: Dedup,
    /// The user on whose behalf it is made, for audit; may be empty.
    pub actor: String,
    /// The operations, in order; at least one.
    pub operations: Vec<Operation>,
}

impl WriteCommand {
    /// The body's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let WriteCommand { tx_id, client, dedup, actor, operations } = self;
        WriteCommand::encode_parts(*tx_id, client, *dedup, actor, operations)
    }

    /// The body's bytes of the command with these fields, for a caller that keeps them.
    #[expect(clippy::expect_used, reason = "a request has too few bytes for 2^32 operations")]
    pub fn encode_parts(
        tx_id: TxId,
        client: &str,
        dedup: Dedup,
        actor: &str,
        operations: &[Operation],
    ) -> Vec<u8> {
        let mut out = Vec::with_capacity(512);
        let mut writer = Writer::new(&mut out);
        writer.u8(WRITE_VERSION);
        writer.raw(&tx_id.0);
        writer.bytes_u16(client.as_bytes());
        match dedup {
            Dedup::None => writer.u8(DEDUP_NONE),
            Dedup::Sequence(sequence) => {
                writer.u8(DEDUP_SEQUENCE);
                writer.u64(sequence);
            }
            Dedup::IdempotencyKey(key) => {
                writer.u8(DEDUP_IDEMPOTENCY_KEY);
                writer.raw(&key);
            }
        }
        writer.bytes_u16(actor.as_bytes());
        writer.u32(u32::try_from(operations.len()).expect("operations are limited"));
        for operation in operations {
            encode_operation(operation, &mut out);
        }
        out
    }

    /// Reads a body. Errors on anything that must not enter the log: an unknown version, an exceeded limit, no
    /// operation, a relationship whose state key would be too long, bytes left over.
    pub fn decode(body: &[u8]) -> Result<WriteCommand, DecodeError> {
        WriteCommand::decode_with_payload(body).map(|(command, _)| command)
    }

    /// Like [`WriteCommand::decode`], and also returns the payload's bytes.
    pub(crate) fn decode_with_payload(body: &[u8]) -> Result<(WriteCommand, &[u8]), DecodeError> {
        let mut reader = Reader::versioned(body, WRITE_VERSION, "write version")?;
        let tx_id = TxId(reader.array("tx id")?);
        let client = reader.text_u16("client", CLIENT_ID_BYTES_MAX)?.to_owned();
        let dedup = match reader.u8("dedup")? {
            DEDUP_NONE => Dedup::None,
            DEDUP_SEQUENCE => Dedup::Sequence(reader.u64("sequence")?),
            DEDUP_IDEMPOTENCY_KEY => Dedup::IdempotencyKey(reader.array("idempotency key")?),
            other => {
                return Err(DecodeError::UnknownValue { field: "dedup", value: other.into() });
            }
        };
        let payload = reader.take("payload", reader.remaining())?;
        let mut reader = Reader::new(payload);
        let actor = reader.text_u16("actor", CLIENT_ID_BYTES_MAX)?.to_owned();
        let count = reader.u32("operations")? as usize;
        let limits = (OPERATIONS_MAX, OPERATION_BYTES_MIN);
        let operations = reader
            .list("operations", count, limits, |reader| checked(decode_operation(reader)?))?;
        if operations.is_empty() {
            return Err(DecodeError::Invalid { field: "operations", rule: "must not be empty" });
        }
        reader.finish()?;
        Ok((WriteCommand { tx_id, client, dedup, actor, operations }, payload))
    }
}

/// Rejects a relationship whose parts are valid individually but too long together.
fn checked(operation: Operation) -> Result<Operation, DecodeError> {
    if let Operation::CreateRelationship { resource, relation, subject }
    | Operation::DeleteRelationship { resource, relation, subject } = &operation
        && StateKey::check_relationship(resource, relation, subject).is_err()
    {
        let rule = "must fit a state key";
        return Err(DecodeError::Invalid { field: "relationship", rule });
    }
    Ok(operation)
}

/// A decoded write whose rows are registered for loading.
#[derive(Debug)]
pub(crate) struct PreparedWrite {
    command: WriteCommand,
    payload_hash: Digest,
    targets: Vec<Target>,
    client_row: u32,
    key_row: Option<u32>,
}

impl ReplicatedCommand for WriteCommand {
    const SCOPE: Scope = Scope::DATA;
    type Prepared = PreparedWrite;

    fn adds_data(&self) -> bool {
        self.operations.iter().any(|operation| {
            matches!(operation, Operation::SetEntity { .. } | Operation::CreateRelationship { .. })
        })
    }

    fn operation_count(&self) -> Option<usize> {
        Some(self.operations.len())
    }

    fn prepare(body: &[u8], batch: &mut VaultBatch) -> Result<PreparedWrite, DecodeError> {
        let (command, payload) = WriteCommand::decode_with_payload(body)?;
        let targets =
            command.operations.iter().map(|operation| batch.slots.target(operation)).collect();
        let client_row = batch.sessions.client_row(&command.client);
        let (key_row, payload_hash) = match &command.dedup {
            Dedup::IdempotencyKey(key) => {
                (Some(batch.sessions.key_row(&command.client, key)), hash::plain(payload))
            }
            Dedup::None | Dedup::Sequence(_) => (None, Digest::ZERO),
        };
        Ok(PreparedWrite { command, payload_hash, targets, client_row, key_row })
    }

    /// Applies a write to the vault's current block.
    fn apply(
        write: PreparedWrite,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault> {
        let view = context.view;
        if context.batch.state().is_some_and(|state| state.row.status.is_closed()) {
            return Ok(CommandResult::VaultRestoring);
        }
        let (batch, block) = context.block();
        let done = |result| Ok(CommandResult::Write(result));
        let sequence = match admit(&write, batch) {
            Admission::Fresh { sequence } => sequence,
            Admission::Refused(result) => return done(result),
            Admission::Repeat(row) => return done(repeat(&row, batch, block, view)?),
        };
        let PreparedWrite { command, payload_hash, targets, client_row, key_row } = write;
        let WriteCommand { tx_id, client, dedup, actor, operations } = command;
        let operations = match block.execute(&mut batch.slots, operations, &targets) {
            Ok(operations) => operations,
            Err(failure) => return done(WriteResult::ConditionFailed(failure)),
        };
        let timestamp_ns = block.entry_time_ns();
        assert!(key_row.is_none() || sequence > 0, "a transaction with a key has a number");
        let assigned_sequence = sequence;
        let transaction = Transaction {
            tx_id,
            client,
            dedup,
            assigned_sequence,
            actor,
            timestamp_ns,
            operations,
        };
        let (tx_index, outcomes) = block.push(&transaction);
        let height = block.height();
        if let Some(contract) = contract(&dedup) {
            let client = ClientRow { last_sequence: sequence, contract };
            batch.sessions.set(client_row, Some(SessionsRow::Client(client)));
        }
        if let Some(key_row) = key_row {
            let row = SessionRow { payload_hash, tx_id, height, tx_index, sequence };
            batch.sessions.set(key_row, Some(SessionsRow::Key(row)));
            batch.new_session_rows = batch.new_session_rows.saturating_add(1);
        }
        let committed =
            CommittedWrite { tx_id, height, tx_index, sequence, outcomes, repeated: false };
        done(WriteResult::Committed(committed))
    }
}

/// Result of the session check before a write is executed.
enum Admission {
    Fresh { sequence: u64 },
    Repeat(SessionRow),
    Refused(WriteResult),
}

fn admit(write: &PreparedWrite, batch: &VaultBatch) -> Admission {
    let Some(contract) = contract(&write.command.dedup) else {
        return Admission::Fresh { sequence: 0 };
    };
    let known = write.key_row.and_then(|row| batch.sessions.get(row));
    if let Some(SessionsRow::Key(row)) = known {
        if row.payload_hash == write.payload_hash {
            return Admission::Repeat(row);
        }
        let (tx_id, height, sequence) = (row.tx_id, row.height, row.sequence);
        return Admission::Refused(WriteResult::IdempotencyKeyReused { tx_id, height, sequence });
    }
    let mut last = 0_u64;
    if let Some(SessionsRow::Client(client)) = batch.sessions.get(write.client_row) {
        last = client.last_sequence;
        if client.contract != contract {
            let contract = client.contract;
            return Admission::Refused(WriteResult::ContractMixed { contract, last });
        }
    }
    let Some(next) = last.checked_add(1) else {
        return Admission::Refused(WriteResult::SequenceExhausted);
    };
    match write.command.dedup {
        Dedup::Sequence(sequence) if sequence > next => {
            Admission::Refused(WriteResult::SequenceGap { last })
        }
        Dedup::Sequence(sequence) if sequence < next => {
            Admission::Refused(WriteResult::SequenceDuplicate { last })
        }
        _ => Admission::Fresh { sequence: next },
    }
}

/// The contract that a client enters with its first write.
pub(super) fn contract(dedup: &Dedup) -> Option<SequenceContract> {
    match dedup {
        Dedup::None => None,
        Dedup::Sequence(_) => Some(SequenceContract::Counted),
        Dedup::IdempotencyKey(_) => Some(SequenceContract::Keyed),
    }
}

/// The first attempt's result, with the outcomes recorded in its block.
fn repeat(
    row: &SessionRow,
    batch: &VaultBatch,
    block: &BlockBuilder,
    view: &dyn StateView,
) -> Result<WriteResult, ReadFault> {
    let transaction = match row.height == block.height() {
        true => block.transaction(row.tx_index)?,
        false => batch.transaction(row.height, row.tx_index, view)?,
    };
    let outcomes = outcomes_of(&transaction);
    let SessionRow { tx_id, height, tx_index, sequence, .. } = *row;
    let committed = CommittedWrite { tx_id, height, tx_index, sequence, outcomes, repeated: true };
    Ok(WriteResult::Committed(committed))
}
