//! On-disk row layout: the keys and values of every persisted row, with one submodule per column family or pair of
//! them.
//!
//! This module defines how rows are named, ordered and versioned, but not what is written or when. Integers are big-
//! endian, so rows sort in numeric order.

mod blocks;
mod raft_log;
mod sessions;
mod state;
mod tree;
mod vaults;

pub use blocks::{
    LogNodeRow, block_body_key, block_header_key, block_log_node_key, checkpoint_key, decode_body,
    decode_checkpoint, encode_body, encode_checkpoint,
};
pub use ledger_proof::record::RECORD_LEN;
use ledger_types::VaultRef;
pub use raft_log::{
    LocalState, PromiseRow, decode_hard_state, decode_raft_entry, encode_hard_state,
    encode_raft_entry, promise_key, raft_entry_index, raft_entry_key, raft_entry_range,
    raft_hard_state_key, raft_local_key, raft_shard_range,
};
pub use sessions::{
    ClientRow, DedupMode, SessionRow, SessionsRow, decode_sessions_row, session_client_key,
    session_key,
};
pub use state::{
    history_key, history_key_after, history_key_from, latest_key, split_history_key, split_latest,
};
pub use tree::{
    RetiredPage, TreeRow, retired_page_key, retired_page_range, split_tree_key, tree_anchor_key,
    tree_anchor_range, tree_page_key,
};
pub(crate) use vaults::{MEMBERS_MAX, stored_vault_row};
pub use vaults::{
    OwnedRow, OwnedState, ShardRow, VaultRow, VaultStatus, owned_row_key, owned_rows_range,
    shard_row_key, shard_rows_range, split_owned_row_key, split_shard_row_key, split_vault_row_key,
    stored_row, vault_row_key, vault_rows_range,
};

/// A column family. The set is small and fixed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Family {
    /// Store identity, format version, bootstrap data, checkpoint records.
    Meta = 0,
    /// Raft logs and hard states.
    Raft = 1,
    /// Vault rows, shard rows and ownership tables.
    Vaults = 2,
    /// Current record and value of each state key.
    Latest = 3,
    /// Superseded records.
    History = 4,
    /// State tree pages.
    Tree = 5,
    /// Block headers, block bodies and block log nodes.
    Blocks = 6,
    /// Idempotency and sequence rows.
    Sessions = 7,
}

impl Family {
    /// Every column family, in numeric order.
    pub const ALL: [Family; 8] = [
        Family::Meta,
        Family::Raft,
        Family::Vaults,
        Family::Latest,
        Family::History,
        Family::Tree,
        Family::Blocks,
        Family::Sessions,
    ];

    /// The column family's name in the store.
    pub fn name(self) -> &'static str {
        match self {
            Family::Meta => "meta",
            Family::Raft => "raft",
            Family::Vaults => "vaults",
            Family::Latest => "latest",
            Family::History => "history",
            Family::Tree => "tree",
            Family::Blocks => "blocks",
            Family::Sessions => "sessions",
        }
    }
}

/// The column families whose keys begin with a vault: all of a vault's data except its row and its ownership row.
pub const VAULT_FAMILIES: [Family; 5] =
    [Family::Latest, Family::History, Family::Tree, Family::Blocks, Family::Sessions];

/// The first key that is greater than every key beginning with `prefix`.
///
/// Panics if the prefix consists of 0xFF bytes only, which no prefix in use does: it has no end.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|&byte| byte < 0xFF);
    let last = last.expect("every row prefix has a byte below 0xFF");
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

/// The range (first key, end) of a vault's rows in any of its column families.
pub fn vault_range(vault: VaultRef) -> (Vec<u8>, Vec<u8>) {
    let prefix = vault.to_bytes();
    (prefix.to_vec(), prefix_end(&prefix))
}

#[cfg(test)]
mod tests;
