//! Snapshot installation: planning what to replace, and handling failures.
//!
//! Follows the same rules as production. Unreadable rows are replaced like all others, and after a failure the replica
//! is stopped until another snapshot is installed. The plan is computed once, and a node replaces or deletes the rows
//! of only one shard at a time. Every remaining marker is tracked.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use ledger_proof::ReadFault;
use ledger_shard_core::effects::{HardState, Input, InstallSnapshot};
use ledger_shard_core::rows::{
    OwnedRow, OwnedState, VaultRow, owned_row_key, split_vault_row_key, vault_row_key,
};
use ledger_shard_core::view::{Family, StateView as _};
use ledger_types::{OwnerEpoch, ReplicaId, ShardId, VaultRef};

use crate::boot;
use crate::disk::Disk;
use crate::snapshots::{MARKER_PREFIX, SnapshotCopy, owned_lines};
use crate::world::World;

/// One in this many snapshot failures happens during installation.
const FAILS_ONE_IN: u64 = 4;

/// Scope of a snapshot installation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Replaces the log, and the vaults whose local state is older.
    Newer = 1,
    /// Replaces the log and all vaults, because local rows are corrupt.
    Everything = 2,
    /// Replaces all vaults, but keeps the log.
    State = 3,
}

/// An installation in progress.
#[derive(Clone)]
pub(crate) struct Installation {
    pub(crate) wanted: InstallSnapshot,
    pub(crate) kind: Kind,
    /// Vaults to replace, determined in the first step of the installation.
    pub(crate) plan: Plan,
}

impl Installation {
    pub(crate) fn new(wanted: InstallSnapshot, is_corrupt: bool) -> Installation {
        let kind = match (wanted.keeps_log, is_corrupt) {
            (true, _) => Kind::State,
            (false, true) => Kind::Everything,
            (false, false) => Kind::Newer,
        };
        Installation { wanted, kind, plan: Plan::default() }
    }
}

/// The vaults that an installation replaces.
#[derive(Clone, Default)]
pub(crate) struct Plan {
    /// The snapshot's vaults that are installed.
    pub(crate) taken: BTreeSet<VaultRef>,
    /// Vaults that the shard owned locally but does not own in the snapshot.
    pub(crate) dropped: BTreeSet<VaultRef>,
    /// Other local shards that own a vault whose corrupt row is left untouched.
    pub(crate) left: BTreeSet<ShardId>,
}

impl Plan {
    /// Plans by the same rules as production. Returns an error if local rows are corrupt and not all are replaced.
    pub(crate) fn new(disk: &Disk, cut: &SnapshotCopy, kind: Kind) -> Result<Plan, ReadFault> {
        let (shard, replaces_all) = (cut.manifest.shard, kind != Kind::Newer);
        let stored = |vault| -> Result<Option<VaultRow>, ReadFault> {
            let row = match disk.get(Family::Vaults, &vault_row_key(vault)) {
                Err(_) if replaces_all => None,
                row => row?,
            };
            Ok(row.map(|row| VaultRow::decode(&row).expect("rows are well-formed")))
        };
        let (mut plan, mut present) = (Plan::default(), BTreeSet::new());
        for (key, value) in cut.family(Family::Vaults) {
            let Some(vault) = split_vault_row_key(key) else { continue };
            present.insert(vault);
            let row = VaultRow::decode(value).expect("rows are well-formed");
            if stored(vault)?.is_some_and(|stored| is_kept(&stored, &row, kind)) {
                continue;
            }
            match later_owner_of_corrupt(disk, shard, vault, row.owner_epoch) {
                Some(other) => plan.left.insert(other),
                None => plan.taken.insert(vault),
            };
        }
        let owned = match owned_lines(disk, shard) {
            Err(_) if replaces_all => Vec::new(),
            owned => owned?,
        };
        for (vault, epoch) in owned {
            if present.contains(&vault) {
                continue;
            }
            let is_ours = stored(vault)?.is_none_or(|row| row.owner == shard);
            if let Some(other) = later_owner_of_corrupt(disk, shard, vault, epoch) {
                plan.left.insert(other);
            } else if is_ours {
                plan.dropped.insert(vault);
            }
        }
        Ok(plan)
    }
}

/// Mirrors `is_kept` in the production installation.
fn is_kept(stored: &VaultRow, row: &VaultRow, kind: Kind) -> bool {
    let is_same_owner = stored.owner == row.owner;
    let is_new = kind == Kind::Newer && stored.applied_index >= row.applied_index;
    match stored.owner_epoch.cmp(&row.owner_epoch) {
        Ordering::Greater => !is_same_owner || kind == Kind::Newer,
        Ordering::Equal => !is_same_owner || is_new,
        Ordering::Less => false,
    }
}

/// The other local shard that has owned a vault since an epoch later than `epoch`, if the vault's own row is corrupt.
fn later_owner_of_corrupt(
    disk: &Disk,
    shard: ShardId,
    vault: VaultRef,
    epoch: OwnerEpoch,
) -> Option<ShardId> {
    disk.get(Family::Vaults, &vault_row_key(vault)).err()?;
    let owned_by = |other: ShardId| {
        let line = disk.get(Family::Vaults, &owned_row_key(other, vault)).ok()??;
        let line = OwnedRow::decode(&line).expect("rows are well-formed");
        let is_later = line.state == OwnedState::Active && line.owner_epoch > epoch;
        is_later.then_some((line.owner_epoch, other))
    };
    let others = boot::shards(disk).into_iter().filter(|other| *other != shard);
    others.filter_map(owned_by).max().map(|(_, other)| other)
}

/// The state that the next startup needs to resume an installation.
#[derive(Clone, Copy)]
pub(crate) struct Marker {
    pub(crate) kind: Kind,
    pub(crate) replica_id: ReplicaId,
    pub(crate) hard_state: HardState,
}

impl Marker {
    pub(crate) fn key(shard: ShardId) -> Vec<u8> {
        [MARKER_PREFIX, &shard.0.to_be_bytes()].concat()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let HardState { term, vote, commit } = self.hard_state;
        [self.kind as u64, self.replica_id.0, term, vote, commit].map(u64::to_be_bytes).concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Marker {
        let numbers: &[[u8; 8]; 5] = bytes.as_chunks::<8>().0.try_into().expect("five numbers");
        let [kind, replica_id, term, vote, commit] = numbers.map(u64::from_be_bytes);
        let kind = match kind {
            1 => Kind::Newer,
            2 => Kind::Everything,
            _ => Kind::State,
        };
        let hard_state = HardState { term, vote, commit };
        Marker { kind, replica_id: ReplicaId(replica_id), hard_state }
    }
}

/// The shards with an unfinished installation.
pub(crate) fn marked_shards(disk: &Disk) -> Vec<ShardId> {
    let (from, to) = (MARKER_PREFIX, ledger_shard_core::rows::prefix_end(MARKER_PREFIX));
    let shard = |key: &[u8]| {
        let shard = key[MARKER_PREFIX.len()..].try_into().expect("a marker names a shard");
        ShardId(u64::from_be_bytes(shard))
    };
    disk.range(Family::Meta, from, &to).map(|(key, _)| shard(key)).collect()
}

impl World {
    /// True if a shard's rows may be replaced or deleted from now on. In production, one thread serves all shards.
    pub(crate) fn may_change_rows(&mut self, place: usize, shard: ShardId) -> bool {
        let process = self.nodes[place].process.as_mut().expect("checked by the caller");
        *process.changing.get_or_insert(shard) == shard
    }

    /// Randomly decides whether an installation fails now, as if a snapshot file had become unreadable.
    pub(crate) fn install_fails(&mut self) -> bool {
        let share = if self.network.is_healed { 0 } else { self.swarm.snapshot_fails };
        self.disks.hits(share / FAILS_ONE_IN)
    }

    /// An installation failed: the replica's old rows are deleted, and the new ones are incomplete.
    pub(crate) fn not_installed(&mut self, place: usize, shard: ShardId) {
        let node = &mut self.nodes[place];
        let process = node.process.as_mut().expect("it installs");
        let Installation { wanted, .. } = process.installing.remove(&shard).expect("it began");
        process.changing = None;
        node.incoming.remove(&shard);
        node.broken_installs.insert(shard);
        process.corrupt.insert(shard, true);
        self.counts.installs_failed += 1;
        self.report(|| format!("node {place} shard {shard} failed to install a snapshot"));
        self.give(
            place,
            match wanted.keeps_log {
                true => Input::Repaired { shard, is_done: false },
                false => Input::NotInstalled { shard },
            },
        );
    }

    /// Records that a snapshot is durably installed.
    pub(crate) fn installed(&mut self, place: usize, installation: &Installation) {
        let InstallSnapshot { manifest, ready, replica_id, hard_state, keeps_log } =
            &installation.wanted;
        let (shard, index) = (manifest.shard, manifest.row.applied_index);
        let node = &mut self.nodes[place];
        node.broken_installs.remove(&shard);
        let process = node.process.as_mut().expect("it installs");
        self.counts.replicas_repaired += u64::from(process.corrupt.remove(&shard).is_some());
        if *keeps_log {
            // The replica's applied state was replaced, and the entries are reapplied.
            process.applied.retain(|(_, applied_by, _)| applied_by != replica_id);
            self.checker.state_replaced(*replica_id, index);
            return self.give(place, Input::Repaired { shard, is_done: true });
        }
        self.checker.installed(*replica_id, index, *hard_state);
        self.give(place, Input::Persisted { shard, ready: *ready });
    }
}
