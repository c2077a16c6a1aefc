//! Invariants that every vault must satisfy after any sequence of commands.

use ledger_meta_commands::FIRST_OWNER_EPOCH;
use ledger_proof::SavedBlock;
use ledger_shard_core::apply::{ApplyConfig, CommandResult};
use ledger_shard_core::command::restore_blocks::RestoreBlocks;
use ledger_shard_core::command::{CommandKind, RestoreProgress};
use ledger_shard_core::entry::Command;
use ledger_shard_core::integrity;
use ledger_shard_core::query::{self, ContentCursor, ContentQuery, LogSizes, PastTree};
use ledger_shard_core::rows::{VaultRow, VaultStatus};
use ledger_types::limits::PAST_KEYS_MAX;
use ledger_types::{ShardId, StateKey, VaultRef};

use super::node::Node;

/// Checks all vaults. Returns the number of blocks after genesis in data vaults.
pub(super) fn check(node: &mut Node) -> u64 {
    let mut blocks = 0;
    for (vault, row) in node.vaults() {
        if row.status == VaultStatus::Purged {
            continue;
        }
        let report = integrity::check(&node.rows, vault, true, &|| true).expect("it has a row");
        assert_eq!(report.issues, [], "vault {vault}");
        check_reads(node, vault, &row);
        if vault != VaultRef::SYSTEM {
            check_restore(node, vault, &row);
            blocks += row.height;
        }
    }
    blocks
}

fn check_reads(node: &mut Node, vault: VaultRef, row: &VaultRow) {
    let (rows, keys) = (&node.rows, [StateKey::entity("a"), StateKey::entity("b")]);
    node.applier.prove(vault, &keys, Some(1), rows).expect("the tip can be proved");
    query::expiry(rows, vault, u64::MAX, 2).expect("expired entities can be found");
    for height in [row.history_floor, row.history_floor.midpoint(row.height), row.height] {
        let time_s = query::read_time_s(rows, vault, Some(height), 0).expect("it has a time");
        let content = ContentQuery { vault, height, time_s, with_relationships: true };
        let mut cursor = Some(ContentCursor::Entities(None));
        while let Some(at) = cursor {
            (_, cursor) = query::content(rows, content, &at).expect("it can be exported");
        }
        let sizes = LogSizes { log_size: None, known_size: None };
        let past = PastTree::open(rows, vault, height, PAST_KEYS_MAX);
        past.and_then(|mut past| past.prove(rows, &keys, sizes)).expect("it can be proved");
    }
}

/// Restores the vault's blocks on another node.
fn check_restore(node: &Node, vault: VaultRef, row: &VaultRow) {
    // `_system` never assigns the highest epoch.
    let Some(log_epoch) = row.log_epoch.checked_add(1) else { return };
    let saved = |height| {
        let block = query::block(&node.rows, vault, height).expect("all blocks are kept");
        let transactions = block.transactions.into_iter().map(|(transaction, _)| transaction);
        SavedBlock { header: block.header, transactions: transactions.collect() }
    };
    let blocks = (0..=row.height).map(saved).collect();
    let body = RestoreBlocks { log_epoch, retention_blocks: 0, blocks }.encode();
    let (kind, owner_epoch) = (CommandKind::RestoreBlocks as u8, FIRST_OWNER_EPOCH);
    let mut other = Node::new(ApplyConfig::default());
    other.propose(ShardId(1), Command { kind, vault, owner_epoch, body: &body });
    other.end_batch();
    let progress = RestoreProgress { blocks: row.log_size, is_finished: false };
    assert_eq!(other.results, [CommandResult::Restored(Ok(progress))], "vault {vault}");
}
