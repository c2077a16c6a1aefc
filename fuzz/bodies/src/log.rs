//! Content of the replicated log and of blocks: entries, their commands, transactions.

use ledger_meta_commands::SystemCommand;
use ledger_proof::Transaction;
use ledger_shard_core::command::WriteCommand;
use ledger_shard_core::command::adopt_vault::AdoptVault;
use ledger_shard_core::command::finish_restore::FinishRestore;
use ledger_shard_core::command::init_vault::InitVault;
use ledger_shard_core::command::purge_vault::PurgeVault;
use ledger_shard_core::command::record_checkpoint::RecordCheckpoint;
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_shard_core::command::restore_blocks::RestoreBlocks;
use ledger_shard_core::command::seal_vault::SealVault;
use ledger_shard_core::command::set_retention::SetRetention;
use ledger_shard_core::command::{CommandKind, check_entry_data};
use ledger_shard_core::entry::{Command, EntryBuilder, EntryData, FEATURE_LEVEL, proposal_time_ns};

use crate::{DecodeOutcome, canonical};

pub(crate) fn transaction(input: &[u8]) -> DecodeOutcome {
    canonical(input, Transaction::decode, Transaction::encode)
}

/// Fuzzes the decoding of a log entry and its commands. The input is accepted only if every command is valid.
pub(crate) fn entry(input: &[u8]) -> DecodeOutcome {
    let time_ns = proposal_time_ns(input);
    let Ok(entry) = EntryData::decode(input) else { return DecodeOutcome::Rejected };
    assert_eq!(time_ns, Some(entry.time_ns), "proposal_time_ns differs from the decoded time");
    if entry.feature_level == FEATURE_LEVEL {
        let mut builder = EntryBuilder::new(entry.proposer, entry.time_ns)
            .under(FEATURE_LEVEL, entry.is_time_agreed)
            .guessed(entry.is_time_guess);
        for command in &entry.commands {
            builder.push(&command.encode());
        }
        assert_eq!(builder.finish(), input, "accepted a non-canonical entry encoding");
    }
    let mut outcome = DecodeOutcome::Accepted;
    for command in &entry.commands {
        assert_eq!(Command::decode(&command.encode()), Ok(*command), "command does not round-trip");
        if body(command) == DecodeOutcome::Rejected {
            outcome = DecodeOutcome::Rejected;
        }
    }
    let is_admitted = check_entry_data(input, FEATURE_LEVEL).is_ok();
    assert!(
        !is_admitted || outcome == DecodeOutcome::Accepted,
        "admitted an entry that does not decode"
    );
    // An entry may decode and still be rejected for its feature level or its time.
    let is_supported = entry.feature_level == FEATURE_LEVEL && entry.time_ns >> 63 == 0;
    assert!(
        is_admitted || !is_supported || outcome == DecodeOutcome::Rejected,
        "rejected an entry that decodes"
    );
    outcome
}

fn body(command: &Command<'_>) -> DecodeOutcome {
    let (Some(kind), body) = (CommandKind::from_code(command.kind), command.body) else {
        return DecodeOutcome::Rejected;
    };
    match kind {
        CommandKind::Write => canonical(body, WriteCommand::decode, WriteCommand::encode),
        CommandKind::InitVault => canonical(body, InitVault::decode, InitVault::encode),
        CommandKind::SealVault => canonical(body, SealVault::decode, SealVault::encode),
        CommandKind::PurgeVault => canonical(body, PurgeVault::decode, PurgeVault::encode),
        CommandKind::SetRetention => canonical(body, SetRetention::decode, SetRetention::encode),
        CommandKind::System => canonical(body, SystemCommand::decode, |command| {
            command.encode().expect("nothing is accepted that may not be written")
        }),
        CommandKind::RecordCheckpoint => {
            canonical(body, RecordCheckpoint::decode, RecordCheckpoint::encode)
        }
        CommandKind::RestoreBlocks => canonical(body, RestoreBlocks::decode, RestoreBlocks::encode),
        CommandKind::FinishRestore => canonical(body, FinishRestore::decode, FinishRestore::encode),
        CommandKind::ReleaseVault => canonical(body, ReleaseVault::decode, ReleaseVault::encode),
        CommandKind::AdoptVault => canonical(body, AdoptVault::decode, AdoptVault::encode),
    }
}
