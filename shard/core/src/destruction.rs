//! Replica destruction: deletes the local data of a removed replica in bounded, crash-safe steps.
//!
//! The caller must know that the replica was removed and that nothing uses its rows any more. Data of vaults that
//! another shard owns is never deleted.
//!
//! A marker in the meta column family, `destroy/ ‖ shard u64` -> `replica ID u64`, lets the next start resume the
//! destruction. It is written first and deleted with the last rows, so a shard either has a marker or is intact.

use std::collections::BTreeSet;

use ledger_proof::ReadFault;
use ledger_types::{NodeId, OwnerEpoch, ReplicaId, ShardId, VaultRef};

use crate::boot::shard_row;
use crate::effects::StoppedReplica;
use crate::rows::{
    LocalState, OwnedRow, OwnedState, VaultRow, owned_row_key, owned_rows_range, prefix_end,
    promise_key, raft_local_key, raft_shard_range, shard_row_key, shard_rows_range,
    split_owned_row_key, split_shard_row_key, split_vault_row_key, vault_range, vault_row_key,
    vault_rows_range,
};
use crate::view::{Family, RowWrite, StateView, VAULT_FAMILIES};

const MARKER_PREFIX: &[u8] = b"destroy/";
/// Maximum number of vaults that one step deletes.
pub const VAULTS_PER_STEP: usize = 64;

/// A vault that a shard has released.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReleasedVault {
    /// Vault that was released.
    pub vault: VaultRef,
    /// Shard that released the vault.
    pub shard: ShardId,
    /// Owner epoch that ended with the release.
    pub owner_epoch: OwnerEpoch,
}

/// Rows to delete together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DestructionStep {
    /// Deletes a batch of the shard's vaults. More steps follow.
    Vaults {
        /// Vaults whose data is deleted from every column family.
        erased: Vec<VaultRef>,
        /// Deletions of the vaults' own rows and ownership rows.
        rows: Vec<RowWrite>,
    },
    /// Deletes the shard's remaining rows. Afterwards the node may get a new replica of the shard.
    Last {
        /// Key ranges to delete, each with an inclusive start and an exclusive end.
        ranges: Vec<(Family, Vec<u8>, Vec<u8>)>,
        /// Individual rows to delete, including the destruction marker.
        rows: Vec<RowWrite>,
    },
}

/// Returns the ID of the shard's locally stored replica, whether it can run or not. `None` if there is none, or if no
/// readable row identifies it.
pub fn stored_replica(view: &impl StateView, node: NodeId, shard: ShardId) -> Option<ReplicaId> {
    let local = view.get(Family::Raft, &raft_local_key(shard)).ok().flatten();
    if let Some(local) = local.and_then(|row| LocalState::decode(&row).ok()) {
        return Some(local.replica_id);
    }
    let row = shard_row(view, shard).ok()?;
    row.replicas.iter().find(|one| one.node == node).map(|one| one.replica_id)
}

/// True if the node no longer stores a replica of the shard. False on a read error.
pub fn is_gone(view: &impl StateView, shard: ShardId) -> bool {
    let rows = [(Family::Raft, raft_local_key(shard)), (Family::Vaults, shard_row_key(shard))];
    rows.into_iter().all(|(family, key)| matches!(view.get(family, &key), Ok(None)))
}

/// The marker of a destruction. It must be durable before the first step.
pub fn marker(ended: StoppedReplica) -> RowWrite {
    let value = Some(ended.replica_id.0.to_be_bytes().to_vec());
    RowWrite { family: Family::Meta, key: marker_key(ended.shard), value }
}

/// Key of a shard's marker.
pub fn marker_key(shard: ShardId) -> Vec<u8> {
    [MARKER_PREFIX, &shard.0.to_be_bytes()].concat()
}

/// Returns the destructions in progress. Fails if the markers are unreadable.
pub fn marked(view: &impl StateView) -> Result<Vec<StoppedReplica>, ReadFault> {
    let (mut found, mut is_malformed) = (Vec::new(), false);
    let number = |bytes: &[u8]| bytes.try_into().map(u64::from_be_bytes).ok();
    view.scan(Family::Meta, MARKER_PREFIX, &prefix_end(MARKER_PREFIX), &mut |key, value| {
        match (number(&key[MARKER_PREFIX.len()..]), number(value)) {
            (Some(shard), Some(replica_id)) => found
                .push(StoppedReplica { shard: ShardId(shard), replica_id: ReplicaId(replica_id) }),
            _ => is_malformed = true,
        }
        true
    })?;
    let what = "malformed replica destruction marker";
    if is_malformed { Err(ReadFault::Corrupt { what }) } else { Ok(found) }
}

/// Returns the next step of a marked destruction. Tolerates unreadable rows, since corruption may be why the replica
/// was removed.
pub fn next_step(view: &impl StateView, shard: ShardId) -> DestructionStep {
    let mut lines = Vec::new();
    let (from, to) = owned_rows_range(shard);
    let scanned = view.scan(Family::Vaults, &from, &to, &mut |key, value| {
        lines.push((key.to_vec(), value.to_vec()));
        lines.len() < VAULTS_PER_STEP
    });
    if lines.is_empty() {
        // The last step range-deletes unreadable ownership rows. To find their vaults, use the vaults' own rows, which
        // also name the shard. A vault that was being installed has no row yet.
        let erased = match scanned {
            Ok(()) => Vec::new(),
            Err(_) => match vaults_with_rows(view, shard) {
                none if none.is_empty() => vaults_without_rows(view, shard),
                some => some,
            },
        };
        if erased.is_empty() {
            return last_step(shard);
        }
        let rows = erased.iter().map(|&vault| row_deletion(Family::Vaults, vault_row_key(vault)));
        return DestructionStep::Vaults { rows: rows.collect(), erased };
    }
    let (mut erased, mut rows) = (Vec::new(), Vec::new());
    for (key, value) in lines {
        let vault = split_owned_row_key(&key);
        if let Some(vault) = vault.filter(|&vault| is_ours(view, shard, vault, &value)) {
            erased.push(vault);
            rows.push(row_deletion(Family::Vaults, vault_row_key(vault)));
        }
        rows.push(row_deletion(Family::Vaults, key));
    }
    DestructionStep::Vaults { erased, rows }
}

/// Returns a batch of vaults whose rows name the shard as their owner. Stops at the first unreadable row.
fn vaults_with_rows(view: &impl StateView, shard: ShardId) -> Vec<VaultRef> {
    let mut vaults = Vec::new();
    let (from, to) = vault_rows_range();
    let _ = view.scan(Family::Vaults, &from, &to, &mut |key, value| {
        let is_ours =
            VaultRow::decode(value).is_ok_and(|row| row.owner == shard && !row.is_released);
        vaults.extend(split_vault_row_key(key).filter(|_| is_ours));
        vaults.len() < VAULTS_PER_STEP
    });
    vaults
}

/// Returns some orphaned vaults: they have data, but no vault row, and no other local shard lists them.
fn vaults_without_rows(view: &impl StateView, shard: ShardId) -> Vec<VaultRef> {
    let (mut vaults, end) = (BTreeSet::new(), vec![u8::MAX; VaultRef::LEN]);
    for family in VAULT_FAMILIES {
        let mut from = Vec::new();
        while vaults.len() < VAULTS_PER_STEP {
            let mut next = None;
            let _ = view.scan(family, &from, &end, &mut |key, _| {
                next = VaultRef::from_prefix(key);
                false
            });
            let Some(vault) = next else { break };
            from = vault_range(vault).1;
            let has_row = !matches!(view.get(Family::Vaults, &vault_row_key(vault)), Ok(None));
            if !has_row && !has_other_owner(view, shard, vault) {
                vaults.insert(vault);
            }
        }
    }
    vaults.into_iter().collect()
}

/// True if a vault's local data belongs to the shard: the shard has not released it, and no other shard has adopted it.
/// A vault whose row is missing (it was being installed) or unreadable is kept if another local shard owns it, which
/// then repairs it.
fn is_ours(view: &impl StateView, shard: ShardId, vault: VaultRef, line: &[u8]) -> bool {
    if OwnedRow::decode(line).is_ok_and(|line| line.state == OwnedState::Released) {
        return false;
    }
    let row = view.get(Family::Vaults, &vault_row_key(vault)).ok().flatten();
    match row.and_then(|row| VaultRow::decode(&row).ok()) {
        Some(row) => row.owner == shard,
        None => !has_other_owner(view, shard, vault),
    }
}

/// True if the vault's rows are as the shard released them in this epoch, and no other local shard has adopted it. The
/// caller must ensure that none will.
pub fn is_released(view: &impl StateView, released: ReleasedVault) -> bool {
    let ReleasedVault { vault, shard, owner_epoch } = released;
    let row = view.get(Family::Vaults, &vault_row_key(vault)).ok().flatten();
    let row = row.and_then(|row| VaultRow::decode(&row).ok());
    row.is_some_and(|row| row.is_released && (row.owner, row.owner_epoch) == (shard, owner_epoch))
        && !has_other_owner(view, shard, vault)
}

/// True if another local shard lists the vault as its own, or if a read error prevents ruling that out.
fn has_other_owner(view: &impl StateView, shard: ShardId, vault: VaultRef) -> bool {
    let mut others = Vec::new();
    let (from, to) = shard_rows_range();
    // Skip the shard's own row: its corruption says nothing about other shards.
    let own = shard_row_key(shard);
    let ranges = [(prefix_end(&own), to), (from, own)];
    let scanned = ranges.iter().try_for_each(|(from, to)| {
        view.scan(Family::Vaults, from, to, &mut |key, _| {
            others.extend(split_shard_row_key(key));
            true
        })
    });
    let owns = |other: ShardId| match view.get(Family::Vaults, &owned_row_key(other, vault)) {
        Ok(None) => false,
        Ok(Some(line)) => {
            OwnedRow::decode(&line).map_or(true, |line| line.state != OwnedState::Released)
        }
        Err(_) => true,
    };
    scanned.is_err() || others.into_iter().any(owns)
}

fn last_step(shard: ShardId) -> DestructionStep {
    let range = |family, (from, to)| (family, from, to);
    let ranges = vec![
        range(Family::Raft, raft_shard_range(shard)),
        range(Family::Vaults, owned_rows_range(shard)),
    ];
    let rows = vec![
        row_deletion(Family::Vaults, shard_row_key(shard)),
        row_deletion(Family::Meta, promise_key(shard)),
        row_deletion(Family::Meta, marker_key(shard)),
    ];
    DestructionStep::Last { ranges, rows }
}

fn row_deletion(family: Family, key: Vec<u8>) -> RowWrite {
    RowWrite { family, key, value: None }
}

#[cfg(test)]
mod tests {
    use ledger_proof::EntryPosition;

    use super::*;
    use crate::apply::genesis_rows;
    use crate::boot::first_rows;
    use crate::effects::{Replica, ReplicaBoot};
    use crate::view::{CorruptRows, MemoryRows};

    const NODE: NodeId = NodeId(1);
    const GONE: ShardId = ShardId(3);
    const STAYS: ShardId = ShardId(4);

    fn row_of(owner: ShardId) -> VaultRow {
        let position = EntryPosition { shard: owner.0, term: 5, index: 9, timestamp_ns: 0 };
        let rows = genesis_rows(VaultRef::new(7, 0), OwnerEpoch(1), position);
        let row = rows[0].value.as_deref().expect("a new vault has a row");
        VaultRow::decode(row).expect("it is in its format")
    }

    fn put(family: Family, key: Vec<u8>, value: Vec<u8>) -> RowWrite {
        RowWrite { family, key, value: Some(value) }
    }

    /// A shard with a replica on this node, whose ID is 100 times its number.
    fn add_shard(rows: &mut MemoryRows, shard: ShardId) {
        let replica_id = ReplicaId(100 * shard.0);
        let here = Replica { replica_id, node: NODE };
        rows.write(first_rows(&ReplicaBoot::new_shard(shard, replica_id, vec![here])));
        rows.write([put(Family::Meta, promise_key(shard), vec![1])]);
    }

    /// Adds a vault with data in every column family, an ownership row in `shard`, and a vault row that names `owner`.
    fn add_vault(
        rows: &mut MemoryRows,
        vault: VaultRef,
        shard: ShardId,
        state: OwnedState,
        owner: Option<ShardId>,
    ) {
        let line = OwnedRow { owner_epoch: OwnerEpoch(1), state };
        rows.write([put(Family::Vaults, owned_row_key(shard, vault), line.encode())]);
        let row = owner.map(|owner| row_of(owner).encode());
        rows.write(row.map(|row| put(Family::Vaults, vault_row_key(vault), row)));
        let data = VAULT_FAMILIES
            .map(|family| put(family, [&vault.to_bytes()[..], b"key"].concat(), b"value".to_vec()));
        rows.write(data);
    }

    fn take(rows: &mut MemoryRows, step: DestructionStep) -> bool {
        match step {
            DestructionStep::Vaults { erased, rows: single } => {
                assert!(erased.len() <= VAULTS_PER_STEP);
                rows.erase(&erased);
                rows.write(single);
                false
            }
            DestructionStep::Last { ranges, rows: single } => {
                for (family, from, to) in ranges {
                    let inside = |key: &&[u8]| *key >= &from[..] && *key < &to[..];
                    let keys: Vec<_> =
                        rows.family(family).map(|(key, _)| key).filter(inside).collect();
                    let gone: Vec<_> =
                        keys.into_iter().map(|key| row_deletion(family, key.to_vec())).collect();
                    rows.write(gone);
                }
                rows.write(single);
                true
            }
        }
    }

    fn has_data(rows: &MemoryRows, vault: VaultRef) -> [usize; VAULT_FAMILIES.len()] {
        let (from, to) = vault_range(vault);
        let inside = |(key, _): &(&[u8], &[u8])| *key >= &from[..] && *key < &to[..];
        VAULT_FAMILIES.map(|family| rows.family(family).filter(inside).count())
    }

    #[test]
    fn destruction_deletes_exactly_the_replicas_rows() {
        let mut expected = MemoryRows::default();
        add_shard(&mut expected, STAYS);
        let [own, taken_over] = [1, 2].map(|number| VaultRef::new(8, number));
        add_vault(&mut expected, own, STAYS, OwnedState::Active, Some(STAYS));
        let mut rows = expected.clone();
        add_shard(&mut rows, GONE);
        for number in 0..2 * VAULTS_PER_STEP as u64 + 5 {
            // A vault without a row is one that was being installed.
            let owner = Some(GONE).filter(|_| number != 7);
            add_vault(&mut rows, VaultRef::new(7, number), GONE, OwnedState::Active, owner);
        }
        // Another shard adopted this vault without this replica learning of it.
        add_vault(&mut expected, taken_over, STAYS, OwnedState::Active, Some(STAYS));
        add_vault(&mut rows, taken_over, GONE, OwnedState::Active, None);
        add_vault(&mut rows, taken_over, STAYS, OwnedState::Active, Some(STAYS));

        let ended = StoppedReplica { shard: GONE, replica_id: ReplicaId(300) };
        assert_eq!(stored_replica(&rows, NODE, GONE), Some(ended.replica_id));
        rows.write([marker(ended)]);
        let mut steps = 0;
        loop {
            assert_eq!(marked(&rows), Ok(vec![ended]), "the marker lets a restart resume");
            assert_eq!(stored_replica(&rows, NODE, GONE), Some(ended.replica_id));
            steps += 1;
            let step = next_step(&rows, GONE);
            if take(&mut rows, step) {
                break;
            }
        }
        assert_eq!(steps, 4, "three of vaults and the last");
        assert_eq!(rows, expected);
        assert_eq!((marked(&rows), stored_replica(&rows, NODE, GONE)), (Ok(vec![]), None));
    }

    #[test]
    fn destruction_keeps_data_of_released_vault() {
        let (mut rows, vault) = (MemoryRows::default(), VaultRef::new(7, 1));
        add_shard(&mut rows, GONE);
        // The vault's row still names the shard that released it.
        add_vault(&mut rows, vault, GONE, OwnedState::Released, Some(GONE));
        let step = next_step(&rows, GONE);
        assert!(!take(&mut rows, step));
        assert_eq!(has_data(&rows, vault), [1; 5]);
        let mut vaults =
            rows.family(Family::Vaults).filter_map(|(key, _)| split_vault_row_key(key));
        assert_eq!(vaults.next(), Some(vault));
    }

    #[test]
    fn released_vault_is_orphaned_until_local_shard_adopts_it() {
        let (mut rows, vault) = (MemoryRows::default(), VaultRef::new(7, 1));
        add_shard(&mut rows, GONE);
        add_shard(&mut rows, STAYS);
        add_vault(&mut rows, vault, GONE, OwnedState::Released, Some(GONE));
        let released = ReleasedVault { vault, shard: GONE, owner_epoch: OwnerEpoch(1) };
        assert!(!is_released(&rows, released), "its row is not marked as released");
        let row = VaultRow { is_released: true, ..row_of(GONE) };
        rows.write([put(Family::Vaults, vault_row_key(vault), row.encode())]);
        assert!(is_released(&rows, released));
        assert!(!is_released(&rows, ReleasedVault { owner_epoch: OwnerEpoch(2), ..released }));
        let line = OwnedRow { owner_epoch: OwnerEpoch(2), state: OwnedState::Active };
        rows.write([put(Family::Vaults, owned_row_key(STAYS, vault), line.encode())]);
        assert!(!is_released(&rows, released), "another shard has it, and only the row is behind");
    }

    #[test]
    fn destruction_deletes_vault_with_corrupt_row_unless_another_shard_owns_it() {
        let (mut rows, [own, other]) =
            (MemoryRows::default(), [1, 2].map(|number| VaultRef::new(7, number)));
        add_shard(&mut rows, GONE);
        add_shard(&mut rows, STAYS);
        for vault in [own, other] {
            add_vault(&mut rows, vault, GONE, OwnedState::Active, Some(GONE));
            rows.write([put(Family::Vaults, vault_row_key(vault), b"damaged".to_vec())]);
        }
        let line = OwnedRow { owner_epoch: OwnerEpoch(2), state: OwnedState::Active };
        rows.write([put(Family::Vaults, owned_row_key(STAYS, other), line.encode())]);
        let step = next_step(&rows, GONE);
        assert!(!take(&mut rows, step));
        assert_eq!([own, other].map(|vault| has_data(&rows, vault)[0]), [0, 1]);
    }

    #[test]
    fn destruction_deletes_vaults_past_unreadable_ownership_row() {
        let mut rows = MemoryRows::default();
        add_shard(&mut rows, GONE);
        add_shard(&mut rows, STAYS);
        let [first, second, third, other] = [1, 2, 3, 4].map(|number| VaultRef::new(7, number));
        for vault in [first, second, third] {
            add_vault(&mut rows, vault, GONE, OwnedState::Active, Some(GONE));
        }
        add_vault(&mut rows, other, STAYS, OwnedState::Active, Some(STAYS));
        let mut view = CorruptRows { rows, corrupt: owned_row_key(GONE, second) };
        loop {
            let step = next_step(&view, GONE);
            if take(&mut view.rows, step) {
                break;
            }
        }
        let left = [first, second, third, other].map(|vault| has_data(&view.rows, vault)[0]);
        assert_eq!(left, [0, 0, 0, 1]);
    }

    #[test]
    fn destruction_deletes_rowless_vault_with_unreadable_ownership_row() {
        let mut rows = MemoryRows::default();
        add_shard(&mut rows, GONE);
        add_shard(&mut rows, STAYS);
        let [own, other] = [1, 2].map(|number| VaultRef::new(7, number));
        add_vault(&mut rows, own, GONE, OwnedState::Active, None);
        add_vault(&mut rows, other, STAYS, OwnedState::Active, None);
        let mut view = CorruptRows { rows, corrupt: owned_row_key(GONE, own) };
        loop {
            let step = next_step(&view, GONE);
            if take(&mut view.rows, step) {
                break;
            }
        }
        let left = [own, other].map(|vault| has_data(&view.rows, vault));
        assert_eq!(left, [[0; 5], [1; 5]], "another shard installs the second one");
    }

    #[test]
    fn destruction_deletes_rowless_vault_with_unreadable_shard_row() {
        for stays in [ShardId(2), STAYS] {
            let mut rows = MemoryRows::default();
            add_shard(&mut rows, GONE);
            add_shard(&mut rows, stays);
            let [own, shared] = [1, 2].map(|number| VaultRef::new(7, number));
            add_vault(&mut rows, own, GONE, OwnedState::Active, None);
            add_vault(&mut rows, shared, GONE, OwnedState::Active, None);
            add_vault(&mut rows, shared, stays, OwnedState::Active, None);
            let mut view = CorruptRows { rows, corrupt: shard_row_key(GONE) };
            loop {
                let step = next_step(&view, GONE);
                if take(&mut view.rows, step) {
                    break;
                }
            }
            let left = [own, shared].map(|vault| has_data(&view.rows, vault));
            assert_eq!(left, [[0; 5], [1; 5]], "shard {stays} installs the second one");
        }
    }

    #[test]
    fn stored_replica_is_found_by_either_row() {
        let mut rows = MemoryRows::default();
        assert_eq!(stored_replica(&rows, NODE, GONE), None);
        add_shard(&mut rows, GONE);
        rows.write([put(Family::Raft, raft_local_key(GONE), b"damaged".to_vec())]);
        assert_eq!(stored_replica(&rows, NODE, GONE), Some(ReplicaId(300)));
        assert_eq!(stored_replica(&rows, NodeId(2), GONE), None);
        rows.write([row_deletion(Family::Vaults, shard_row_key(GONE))]);
        assert_eq!(stored_replica(&rows, NODE, GONE), None);
        assert!(!is_gone(&rows, GONE), "an unreadable row remains");
        rows.write([row_deletion(Family::Raft, raft_local_key(GONE))]);
        assert!(is_gone(&rows, GONE));
    }
}
