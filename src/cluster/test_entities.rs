//! Test fixtures: nodes, vaults and trust bundles with default values.

use ledger_proof::system_entity::{NodeEntity, NodeState, RetentionMode, VaultEntity, VaultState};
use ledger_proof::{EntryPosition, Threshold, TrustBundle};
use ledger_shard::{VaultRow, genesis_rows};
use ledger_types::{NodeId, OwnerEpoch, ShardId, StoreId, VaultRef};

/// Builds the metadata entity of an active vault with the given owner shard and owner epoch.
pub(crate) fn vault_entity(vault: VaultRef, shard: u64, owner_epoch: u64) -> VaultEntity {
    VaultEntity {
        vault,
        shard: ShardId(shard),
        owner_epoch: OwnerEpoch(owner_epoch),
        log_epoch: 0,
        state: VaultState::Active,
        created_at_ns: 0,
        retention: RetentionMode::KeepAll,
        retention_blocks: 0,
    }
}

/// Builds the row of a new vault with the given owner shard and owner epoch.
pub(crate) fn vault_row(shard: u64, owner_epoch: u64) -> VaultRow {
    let position = EntryPosition { shard, term: 1, index: 1, timestamp_ns: 1 };
    let rows = genesis_rows(VaultRef::new(1, 1), OwnerEpoch(owner_epoch), position);
    VaultRow::decode(rows[0].value.as_deref().expect("a value")).expect("a vault's row")
}

/// Builds the metadata entity of an active node whose name, store ID and key are derived from its number.
pub(crate) fn node_entity(number: u8) -> NodeEntity {
    NodeEntity {
        id: NodeId(number.into()),
        name: format!("n{number}"),
        store_id: StoreId([number; 16]),
        address: format!("n{number}:1"),
        public_key: [number; 32],
        state: NodeState::Active,
        zone: String::new(),
    }
}

/// A trust bundle without voters.
pub(crate) fn trust_bundle(sequence: u64, system_log_epoch: u64) -> TrustBundle {
    TrustBundle {
        domain: "a.ledger".to_owned(),
        sequence,
        issued_at: 1,
        expires_at: 2,
        system_log_epoch,
        threshold: Threshold::Majority,
        floor: 1,
        max_age_seconds: 60,
        skew_seconds: 10,
        voters: Vec::new(),
    }
}
