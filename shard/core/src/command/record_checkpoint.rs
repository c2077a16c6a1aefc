//! `RecordCheckpoint`: stores a signed checkpoint in the vault's shard. Replicas use recorded checkpoints to detect
//! divergence.
//!
//! Apply does not verify signatures, because the voters' keys are not part of this shard's state. Nor does it compare
//! roots, because the written rows would then depend on what each replica computed. The caller compares them after
//! writing the rows.
//!
//! Body: `0x01 ‖ note length u32 ‖ note`, a C2SP signed note.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::note::NOTE_BYTES_MAX;
use ledger_proof::{Checkpoint, SignedNote};

use super::result::CommandResult;
use super::{CommandContext, ReplicatedCommand, Scope};
use crate::apply::output::{ApplyFault, RecordedCheckpoint};
use crate::apply::vault_batch::VaultBatch;
use crate::rows::{VaultRow, checkpoint_key, encode_checkpoint};
use crate::view::{Family, RowWrite};

pub use super::result::CheckpointRejection;

const VERSION: u8 = 1;

/// Command that records a signed checkpoint of a vault's block log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordCheckpoint {
    /// A signed checkpoint of the vault's log, in the format of a C2SP signed note.
    pub note: Vec<u8>,
}

impl RecordCheckpoint {
    /// Encodes the body.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut writer = Writer::new(&mut out);
        writer.u8(VERSION);
        writer.bytes_u32(&self.note);
        out
    }

    /// Decodes a body. Fails on an unknown version, an oversized note, or trailing bytes.
    pub fn decode(body: &[u8]) -> Result<RecordCheckpoint, DecodeError> {
        let mut reader = Reader::versioned(body, VERSION, "record checkpoint version")?;
        let note = reader.bytes_u32("checkpoint note", NOTE_BYTES_MAX)?.to_vec();
        reader.finish()?;
        Ok(RecordCheckpoint { note })
    }
}

impl ReplicatedCommand for RecordCheckpoint {
    const SCOPE: Scope = Scope { system: true, ..Scope::DATA };
    type Prepared = RecordCheckpoint;

    fn prepare(body: &[u8], _: &mut VaultBatch) -> Result<RecordCheckpoint, DecodeError> {
        RecordCheckpoint::decode(body)
    }

    /// Records a checkpoint of a log size that the vault had before this entry.
    fn apply(
        command: RecordCheckpoint,
        context: &mut CommandContext<'_>,
    ) -> Result<CommandResult, ApplyFault> {
        let vault = context.batch.vault();
        let Checkpoint { size, root, .. } = match read(&command.note, context.batch.row()) {
            Ok(checkpoint) if checkpoint.origin.vault == vault => checkpoint,
            Ok(_) => return Ok(CommandResult::CheckpointRejected(CheckpointRejection::OtherLog)),
            Err(rejection) => return Ok(CommandResult::CheckpointRejected(rejection)),
        };
        context.output.rows.push(RowWrite {
            family: Family::Blocks,
            key: checkpoint_key(vault, size),
            value: Some(encode_checkpoint(&command.note)),
        });
        context.output.checkpoints.push(RecordedCheckpoint { vault, size, root });
        Ok(CommandResult::CheckpointRecorded)
    }
}

fn read(note: &[u8], row: &VaultRow) -> Result<Checkpoint, CheckpointRejection> {
    let note = SignedNote::parse(note).map_err(|_| CheckpointRejection::Malformed)?;
    let checkpoint = note.checkpoint().map_err(|_| CheckpointRejection::Malformed)?;
    if checkpoint.origin.log_epoch != row.log_epoch {
        return Err(CheckpointRejection::OtherLog);
    }
    if checkpoint.size == 0 || checkpoint.size > row.log_size {
        return Err(CheckpointRejection::BeyondTip);
    }
    Ok(checkpoint)
}

#[cfg(test)]
mod tests {
    use ledger_proof::{NodeKey, Origin};
    use ledger_types::{Digest, VaultRef};

    use super::*;
    use crate::apply::tests_harness::{EPOCH, Machine, command_at, set, vault};
    use crate::command::CommandKind;
    use crate::query;
    use crate::rows::decode_checkpoint;
    use crate::vectors::strict;
    use crate::view::StateView as _;

    #[test]
    fn body_round_trips_and_is_bounded() {
        let command = RecordCheckpoint { note: b"a note".to_vec() };
        let body = command.encode();
        strict(&command, &body, RecordCheckpoint::decode);
        assert!(RecordCheckpoint::decode(&[&[2], &body[1..]].concat()).is_err());
        let long = RecordCheckpoint { note: vec![b'x'; NOTE_BYTES_MAX + 1] };
        let error = RecordCheckpoint::decode(&long.encode());
        assert!(matches!(error, Err(DecodeError::TooLong { .. })), "{error:?}");
    }

    fn note(of: VaultRef, log_epoch: u64, size: u64, root: Digest) -> Vec<u8> {
        let origin = Origin { domain: "a.ledger".to_owned(), vault: of, log_epoch };
        let checkpoint = Checkpoint { origin, size, root };
        let line = NodeKey::from_seed(&[1; 32]).cosign(&checkpoint, "n1", 100);
        SignedNote::new(&checkpoint, vec![line]).encode()
    }

    fn record(machine: &mut Machine, note: &[u8]) -> (CommandResult, Vec<RecordedCheckpoint>) {
        let body = RecordCheckpoint { note: note.to_vec() }.encode();
        let entry =
            machine.entry(&[command_at(vault(), EPOCH, CommandKind::RecordCheckpoint, &body)]);
        let mut output = machine.apply_batch(&[entry]);
        assert!(output.blocks.is_empty(), "a checkpoint makes no block");
        (output.replies.remove(0).result, output.checkpoints)
    }

    #[test]
    fn checkpoint_is_stored_under_its_log_size() {
        let mut machine = Machine::new();
        machine.commit(&[set("a", "1")]);
        machine.commit(&[set("a", "2")]);
        for size in [3, 2, 3] {
            let root = query::log_root(&machine.rows, vault(), size).expect("it has had that size");
            let note = note(vault(), 0, size, root);
            let (result, noted) = record(&mut machine, &note);
            assert_eq!(result, CommandResult::CheckpointRecorded);
            assert_eq!(noted, [RecordedCheckpoint { vault: vault(), size, root }]);
            let row = machine.rows.get(Family::Blocks, &checkpoint_key(vault(), size)).unwrap();
            assert_eq!(decode_checkpoint(&row.expect("it is kept")), Ok(&note[..]));
        }
        machine.commit(&[set("a", "3")]);
        assert_eq!(machine.vault_row(vault()).height, 3, "blocks go on");
    }

    #[test]
    fn invalid_checkpoint_is_rejected_and_not_stored() {
        let mut machine = Machine::new();
        machine.commit(&[set("a", "1")]);
        let other = VaultRef::new(1, 2);
        let root = Digest([7; 32]);
        let cases = [
            (b"no note".to_vec(), CheckpointRejection::Malformed),
            (note(other, 0, 1, root), CheckpointRejection::OtherLog),
            (note(vault(), 1, 1, root), CheckpointRejection::OtherLog),
            (note(vault(), 0, 0, root), CheckpointRejection::BeyondTip),
            (note(vault(), 0, 3, root), CheckpointRejection::BeyondTip),
        ];
        for (note, rejection) in cases {
            let (result, noted) = record(&mut machine, &note);
            assert_eq!(result, CommandResult::CheckpointRejected(rejection));
            assert!(noted.is_empty());
        }
        let rows = machine.rows.family(Family::Blocks);
        let prefix = checkpoint_key(vault(), 0);
        let kept = rows.filter(|(key, _)| key.starts_with(&prefix[..prefix.len() - 8])).count();
        assert_eq!(kept, 0);
    }

    #[test]
    fn checkpoint_with_different_root_is_stored_and_reported() {
        let mut machine = Machine::new();
        machine.commit(&[set("a", "1")]);
        let root = Digest([7; 32]);
        let (result, noted) = record(&mut machine, &note(vault(), 0, 2, root));
        assert_eq!(result, CommandResult::CheckpointRecorded);
        assert_eq!(noted, [RecordedCheckpoint { vault: vault(), size: 2, root }]);
        assert_ne!(query::log_root(&machine.rows, vault(), 2), Ok(root));
    }
}
