//! Tests for the ownership invariants.

use ledger_shard_core::entry::{EntryBuilder, EntryKind};
use ledger_types::ReplicaId;

use super::*;

/// The first invariant that these owned table entries violate. Each is a shard, an epoch, and whether the shard owns
/// the vault.
fn broken(owners: &[(u64, u64)], lines: &[(u64, u64, bool)]) -> &'static str {
    let (vault, mut vault_moves) = (VaultRef::new(1, 0), VaultMoves::new(1));
    for &(shard, epoch) in owners {
        vault_moves.record_owner(vault, (ShardId(shard), OwnerEpoch(epoch)));
    }
    for &(shard, epoch, is_owner) in lines {
        let state = if is_owner { OwnedState::Active } else { OwnedState::Released };
        let line = OwnedRow { owner_epoch: OwnerEpoch(epoch), state };
        if let Err((rule, _)) = vault_moves.check_line(vault, ShardId(shard), line) {
            return rule;
        }
    }
    ""
}

#[test]
fn ownership_is_exclusive_and_assigned_by_system() {
    let chosen = [(1, 1), (2, 2)];
    // The last entry comes from a lagging replica.
    let moved = [(1, 1, true), (1, 2, false), (2, 2, true), (1, 1, true)];
    assert_eq!(broken(&chosen, &moved), "");
    assert_eq!(broken(&chosen, &[(1, 1, true), (2, 2, true)]), "one owner at a time");
    assert_eq!(
        broken(&chosen, &[(1, 1, true), (1, 2, false), (1, 2, true)]),
        "owners are assigned"
    );
    let both = [(1, 1), (1, 2), (2, 2)];
    let taken = [(1, 1, true), (1, 2, true), (2, 2, true)];
    assert_eq!(broken(&both, &taken), "one owner per epoch");
}

#[test]
fn only_reapplied_adoption_may_miss_its_vault() {
    let entry = |index, kind: CommandKind| {
        let mut builder = EntryBuilder::new(ReplicaId(1), 0);
        builder.push(&encoded(VaultRef::new(1, 0), OwnerEpoch(2), kind, &[]));
        let (kind, data) = (EntryKind::Normal, builder.finish());
        LogEntry { index, term: 1, kind, data, checksum: None }
    };
    let entries = [entry(7, CommandKind::ReleaseVault), entry(8, CommandKind::AdoptVault)];
    assert!(adopts_until(&entries, 8) && adopts_until(&entries, 9));
    assert!(!adopts_until(&entries, 7), "it is applied for the first time");
    assert!(!adopts_until(&entries[..1], 9), "nothing is adopted");
}
