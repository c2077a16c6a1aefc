//! Rows as stored on disk and sent in snapshots, and their keys.

use ledger_proof::{Descriptor, Record};
use ledger_shard_core::rows::{
    ClientRow, LocalState, OwnedRow, SessionRow, ShardRow, VaultRow, block_body_key, decode_body,
    decode_hard_state, decode_raft_entry, encode_body, encode_hard_state, encode_raft_entry,
    raft_entry_index, raft_entry_key, split_history_key, split_latest, split_shard_row_key,
    split_vault_row_key,
};
use ledger_types::{ShardId, StateKey, VaultRef};

use crate::{DecodeOutcome, canonical};

/// Fuzzes the decoding of row values. The first input byte selects the row type.
pub(crate) fn rows(input: &[u8]) -> DecodeOutcome {
    let Some((kind, value)) = input.split_first() else { return DecodeOutcome::Rejected };
    match kind {
        0 => canonical(value, ClientRow::decode, ClientRow::encode),
        1 => canonical(value, SessionRow::decode, SessionRow::encode),
        2 => canonical(value, ShardRow::decode, ShardRow::encode),
        3 => canonical(value, VaultRow::decode, VaultRow::encode),
        4 => canonical(value, OwnedRow::decode, OwnedRow::encode),
        5 => canonical(value, LocalState::decode, LocalState::encode),
        6 => canonical(value, decode_hard_state, encode_hard_state),
        7 => canonical(value, |bytes| decode_raft_entry(9, bytes), encode_raft_entry),
        8 => body(value),
        9 => canonical(value, Record::decode, |record| record.encode().to_vec()),
        10 => canonical(value, Descriptor::decode, Descriptor::encode),
        11 => keys(value),
        _ => DecodeOutcome::Rejected,
    }
}

fn body(value: &[u8]) -> DecodeOutcome {
    let Ok(transactions) = decode_body(value) else { return DecodeOutcome::Rejected };
    let owned: Vec<Vec<u8>> = transactions.iter().map(|bytes| bytes.to_vec()).collect();
    assert_eq!(encode_body(&owned), value, "accepted a non-canonical block body encoding");
    DecodeOutcome::Accepted
}

/// Row keys: no key may decode as another kind than it was encoded as.
fn keys(key: &[u8]) -> DecodeOutcome {
    let shard = split_shard_row_key(key);
    let vault = split_vault_row_key(key);
    assert!(shard.is_none() || vault.is_none(), "a key is of one kind");
    if let Some(index) = raft_entry_index(key) {
        let shard = key[..8].try_into().map(u64::from_be_bytes).expect("eight bytes");
        assert_eq!(raft_entry_key(ShardId(shard), index), key, "key encoding is not canonical");
    }
    let _ = (split_latest(key), split_history_key(key));
    assert_ne!(block_body_key(VaultRef::new(1, 1), 1), Vec::<u8>::new());
    if shard.is_some() || vault.is_some() {
        DecodeOutcome::Accepted
    } else {
        DecodeOutcome::Rejected
    }
}

pub(crate) fn state_key(input: &[u8]) -> DecodeOutcome {
    let Some(key) = StateKey::from_bytes(input) else { return DecodeOutcome::Rejected };
    assert_eq!(key.as_bytes(), input, "a key is its bytes");
    assert_eq!(
        StateKey::from_bytes(key.as_bytes()).as_ref(),
        Some(&key),
        "key does not round-trip"
    );
    DecodeOutcome::Accepted
}
