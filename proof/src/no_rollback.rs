//! Double-sign protection: the state that a signer persists so that it never signs two conflicting histories, like the
//! last sign state of a Tendermint validator.
//!
//! This module does no I/O. The caller must make the record durable before it releases the signature.

use ledger_types::Digest;

use crate::checkpoint::{Checkpoint, CheckpointError, Origin};
use crate::encoding::{DecodeError, Reader, Writer};
use crate::read_fault::ReadFault;

/// First byte of an encoded record.
const VERSION: u8 = 1;
/// Longest origin in bytes.
const ORIGIN_BYTES_MAX: usize = 256;

/// The last checkpoint that a signer signed for one log origin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastSignState {
    /// Origin that identifies the log.
    pub origin: Origin,
    /// Number of blocks in the last signed checkpoint.
    pub size: u64,
    /// Log root of the last signed checkpoint.
    pub root: Digest,
}

/// Whether a checkpoint may be signed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Sign only after the checkpoint has been persisted as the last signed state.
    SignAfterRecording,
    /// Sign: the checkpoint equals the record.
    Sign,
    /// Wait: the last signed state is ahead of the local log, which has yet to catch up.
    Wait,
    /// Never sign with this key again: the local log contradicts what was signed.
    Contradiction,
}

/// Decides whether `checkpoint` may be signed. `is_prefix(size, root)` returns whether the log's first `size` blocks
/// have that root; it is called at most once, for a size not above the checkpoint's.
pub fn may_sign(
    record: Option<&LastSignState>,
    checkpoint: &Checkpoint,
    is_prefix: impl FnOnce(u64, &Digest) -> Result<bool, ReadFault>,
) -> Result<Decision, ReadFault> {
    let Some(record) = record else { return Ok(Decision::SignAfterRecording) };
    assert_eq!(record.origin, checkpoint.origin, "records are kept per origin");
    if checkpoint.size < record.size {
        return Ok(Decision::Wait);
    }
    if checkpoint.size == record.size {
        let is_same = checkpoint.root == record.root;
        return Ok(if is_same { Decision::Sign } else { Decision::Contradiction });
    }
    match is_prefix(record.size, &record.root)? {
        true => Ok(Decision::SignAfterRecording),
        false => Ok(Decision::Contradiction),
    }
}

impl LastSignState {
    /// Returns the state to persist when signing `checkpoint`.
    pub fn of(checkpoint: &Checkpoint) -> LastSignState {
        let Checkpoint { origin, size, root } = checkpoint.clone();
        LastSignState { origin, size, root }
    }

    /// Encodes the record for storage.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        writer.u8(VERSION);
        writer.bytes_u16(self.origin.to_string().as_bytes());
        writer.u64(self.size);
        writer.digest(&self.root);
        bytes
    }

    /// Decodes the output of [`LastSignState::encode`].
    pub fn decode(bytes: &[u8]) -> Result<LastSignState, DecodeError> {
        let mut reader = Reader::versioned(bytes, VERSION, "signer record version")?;
        let origin = read_origin(&mut reader)?;
        let (size, root) = (reader.u64("size")?, reader.digest("root")?);
        reader.finish()?;
        Ok(LastSignState { origin, size, root })
    }
}

/// Reads a length-prefixed origin (16-bit length).
pub(crate) fn read_origin(reader: &mut Reader<'_>) -> Result<Origin, DecodeError> {
    let text = reader.text_u16("origin", ORIGIN_BYTES_MAX)?;
    Origin::parse(text).map_err(|_: CheckpointError| {
        DecodeError::invalid("origin", "is not of the form <domain>/ns/<n>/vault/<n>/<n>")
    })
}

#[cfg(test)]
mod tests {
    use ledger_types::VaultRef;

    use super::*;

    fn checkpoint(size: u64, root: u8) -> Checkpoint {
        let origin = Origin { domain: "a".into(), vault: VaultRef::new(1, 2), log_epoch: 0 };
        Checkpoint { origin, size, root: Digest([root; 32]) }
    }

    #[test]
    fn signer_rejects_rollback_and_fork() {
        let record = LastSignState::of(&checkpoint(5, 1));
        let unasked =
            |_: u64, _: &Digest| -> Result<bool, ReadFault> { panic!("the log must not be read") };
        let decide = |size, root| may_sign(Some(&record), &checkpoint(size, root), unasked);
        assert_eq!(decide(4, 9), Ok(Decision::Wait));
        assert_eq!(decide(5, 1), Ok(Decision::Sign));
        assert_eq!(decide(5, 2), Ok(Decision::Contradiction));
        let grown = |reply: bool| {
            may_sign(Some(&record), &checkpoint(6, 2), |size, root| {
                assert_eq!((size, *root), (5, Digest([1; 32])));
                Ok(reply)
            })
        };
        assert_eq!(grown(true), Ok(Decision::SignAfterRecording));
        assert_eq!(grown(false), Ok(Decision::Contradiction));
        let first = may_sign(None, &checkpoint(1, 1), unasked);
        assert_eq!(first, Ok(Decision::SignAfterRecording));
        let fault = may_sign(Some(&record), &checkpoint(6, 2), |_, _| {
            Err(ReadFault::corrupt("a log node is missing"))
        });
        assert!(fault.is_err());
    }

    #[test]
    fn sign_state_round_trips() {
        let record = LastSignState::of(&checkpoint(5, 1));
        let bytes = record.encode();
        assert_eq!(LastSignState::decode(&bytes), Ok(record));
        assert!(LastSignState::decode(&bytes[..bytes.len() - 1]).is_err());
        assert!(LastSignState::decode(&[&bytes[..], &[0]].concat()).is_err());
    }
}
