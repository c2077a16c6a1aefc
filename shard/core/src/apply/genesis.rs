//! Vault genesis: the first block and the initial rows of a new vault.
//!
//! The initial state depends only on the vault and the log position of the entry that creates it.

use ledger_proof::block_log::HEADER_LEN;
use ledger_proof::{
    BlockHeader, Descriptor, EntryPosition, Frontier, ReadFault, Record, StateTree, TreeStore, hash,
};
use ledger_types::{Digest, OwnerEpoch, ShardId, StateKey, VaultRef};

use super::loaded_vault::LoadedVault;
use crate::rows::{
    Family, OwnedRow, OwnedState, VaultRow, VaultStatus, block_header_key, latest_key,
    owned_row_key, vault_row_key,
};
use crate::view::RowWrite;

/// A vault at genesis: its state, first header and initial rows.
pub(crate) struct NewVault {
    pub state: Box<LoadedVault>,
    pub header: BlockHeader,
    pub header_bytes: [u8; HEADER_LEN],
    /// The descriptor's key and row.
    pub descriptor: (StateKey, Vec<u8>),
    /// The row in the shard's ownership table.
    pub owned: RowWrite,
}

/// Creates a vault at a log entry.
#[expect(
    clippy::expect_used,
    clippy::unreachable,
    reason = "the tree has one fixed key, whatever the input"
)]
pub(crate) fn born(
    vault: VaultRef,
    owner_epoch: OwnerEpoch,
    position: EntryPosition,
    retention_blocks: u64,
) -> NewVault {
    let descriptor =
        Descriptor { vault, log_epoch: 0, last_recovery_height: 0, old_note: Digest::ZERO };
    let value = descriptor.encode();
    let record = Record {
        created_height: 0,
        modified_height: 0,
        modified_tx: 0,
        expires_at: 0,
        previous_record_hash: Digest::ZERO,
        value_hash: hash::plain(&value),
    };
    let key = StateKey::descriptor();
    let mut tree = StateTree::empty();
    let store = NoRows;
    tree.apply(&[(key.as_bytes(), Some(record.hash()))], &store)
        .expect("an empty tree reads nothing");
    let header = BlockHeader::genesis(vault, tree.root(), tree.leaf_count(), position);
    let header_bytes = header.encode();
    let block_hash = hash::leaf(&header_bytes);
    let mut frontier = Frontier::new();
    frontier.append(block_hash, |_, _, _| {});
    let tree_anchor = tree.flush(0, |_| unreachable!("one leaf needs no page"));
    let owner = ShardId(position.shard);
    let row = VaultRow {
        owner,
        owner_epoch,
        applied_index: position.index,
        height: 0,
        block_hash,
        log_size: frontier.size(),
        log_root: frontier.root(),
        state_root: header.state_root,
        state_keys: header.state_keys,
        block_time_ns: position.timestamp_ns,
        tree_anchor,
        retention_floor: 0,
        history_floor: 0,
        session_floor_height: 1,
        session_rows: 0,
        session_age_ns: 0,
        log_epoch: 0,
        status: VaultStatus::Active,
        deleted_at_ns: 0,
        retention_blocks,
        is_released: false,
    };
    let owned = RowWrite {
        family: Family::Vaults,
        key: owned_row_key(owner, vault),
        value: Some(OwnedRow { owner_epoch, state: OwnedState::Active }.encode()),
    };
    let state = LoadedVault::new(row, frontier, tree);
    let descriptor = (key, [&record.encode()[..], &value].concat());
    NewVault { state: Box::new(state), header, header_bytes, descriptor, owned }
}

/// Returns the initial rows of `_system`, the only vault that no log entry creates. `position` gives the owner shard,
/// the term, the index and the genesis time.
pub fn genesis_rows(
    vault: VaultRef,
    owner_epoch: OwnerEpoch,
    position: EntryPosition,
) -> Vec<RowWrite> {
    let born = born(vault, owner_epoch, position, 0);
    let put = |family, key, value| RowWrite { family, key, value: Some(value) };
    let (key, row) = born.descriptor;
    vec![
        put(Family::Vaults, vault_row_key(vault), born.state.row.encode()),
        born.owned,
        put(Family::Latest, latest_key(vault, key.as_bytes()), row),
        put(Family::Blocks, block_header_key(vault, 0), born.header_bytes.to_vec()),
    ]
}

/// Row lookup for a vault without rows.
struct NoRows;

impl TreeStore for NoRows {
    fn page(&self, _: u64, _: u64) -> Result<Option<Vec<u8>>, ReadFault> {
        Ok(None)
    }

    fn scan(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadFault> {
        Ok(())
    }
}
