//! Checkpoints, signed checkpoints, and the rows that store them.

use ledger_proof::{Checkpoint, LastSignState, Origin, SignedNote, VerifiedCheckpoint};

use crate::{DecodeOutcome, canonical, trust};

/// Fuzzes the parsing of a checkpoint's text.
pub(crate) fn checkpoint(input: &[u8]) -> DecodeOutcome {
    let Ok(text) = std::str::from_utf8(input) else { return DecodeOutcome::Rejected };
    if let Ok(origin) = Origin::parse(text.trim_end_matches('\n')) {
        assert_eq!(
            origin.to_string(),
            text.trim_end_matches('\n'),
            "origin encoding is not canonical"
        );
    }
    canonical(
        input,
        |bytes| Checkpoint::parse(std::str::from_utf8(bytes).expect("text stays text")),
        |checkpoint| checkpoint.text().into_bytes(),
    )
}

/// Fuzzes the parsing of a signed checkpoint, which may have signatures of known and unknown keys.
pub(crate) fn signed_note(input: &[u8]) -> DecodeOutcome {
    let outcome = canonical(input, SignedNote::parse, SignedNote::encode);
    let Ok(note) = SignedNote::parse(input) else { return outcome };
    if let Ok(checkpoint) = note.checkpoint() {
        assert_eq!(checkpoint.text(), note.text, "the signed text differs from the checkpoint");
    }
    let counted = note.cosignatures(&trust::sample_signers());
    assert!(counted.is_err() || note.signatures.len() >= counted.map_or(0, |lines| lines.len()));
    outcome
}

/// Fuzzes the checkpoint records that clients and nodes store. The first byte selects the kind.
pub(crate) fn rows(input: &[u8]) -> DecodeOutcome {
    match input.split_first() {
        Some((0, row)) => canonical(row, VerifiedCheckpoint::decode, VerifiedCheckpoint::encode),
        Some((1, row)) => canonical(row, LastSignState::decode, LastSignState::encode),
        _ => DecodeOutcome::Rejected,
    }
}
