//! Rows of the `vaults` column family: the local progress of each vault and shard, and each shard's ownership table.
//!
//! `0x00 ‖ shard u64` -> [`ShardRow`]; `0x01 ‖ vault 16` -> [`VaultRow`];
//! `0x02 ‖ shard u64 ‖ vault 16` -> [`OwnedRow`].

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::{ReadFault, TreeAnchor};
use ledger_types::{Digest, NodeId, OwnerEpoch, ReplicaId, ShardId, VaultRef};

use super::{Family, prefix_end};
use crate::raft_state::{ConfState, Replica};
use crate::view::{QueryError, StateView};

/// Version of every value in the column family.
const VERSION: u8 = 1;
const TAG_SHARD: u8 = 0;
const TAG_VAULT: u8 = 1;
const TAG_OWNED: u8 = 2;
/// Maximum number of replicas, voters or learners in a shard's row.
pub(crate) const MEMBERS_MAX: usize = 1024;
const ANCHOR_BYTES_MAX: usize = 4096;

/// The applied index of a shard's state machine, and its members.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShardRow {
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// Term of the last applied entry.
    pub applied_term: u64,
    /// Voters and learners as of the last applied entry.
    pub conf_state: ConfState,
    /// Every replica ID of the shard and its node.
    pub replicas: Vec<Replica>,
}

impl ShardRow {
    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + 16 * self.replicas.len());
        let mut writer = Writer::new(&mut out);
        writer.u8(VERSION);
        writer.u64(self.applied_index);
        writer.u64(self.applied_term);
        let conf = &self.conf_state;
        for ids in [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next] {
            writer.u16(member_count(ids.len()));
            for &id in ids {
                writer.u64(id);
            }
        }
        writer.u16(member_count(self.replicas.len()));
        for replica in &self.replicas {
            writer.u64(replica.replica_id.0);
            writer.u64(replica.node.0);
        }
        writer.u64(conf.epoch);
        out
    }

    /// Decodes the row's value. Fails on an unknown version, a count over the limit, or trailing bytes.
    pub fn decode(value: &[u8]) -> Result<ShardRow, DecodeError> {
        let mut reader = Reader::versioned(value, VERSION, "shard row version")?;
        let applied_index = reader.u64("applied index")?;
        let applied_term = reader.u64("applied term")?;
        let mut conf_state = ConfState {
            voters: members(&mut reader, "voters")?,
            learners: members(&mut reader, "learners")?,
            voters_outgoing: members(&mut reader, "outgoing voters")?,
            learners_next: members(&mut reader, "next learners")?,
            epoch: 0,
        };
        let count = usize::from(reader.u16("replicas")?);
        let replicas = reader.list("replicas", count, (MEMBERS_MAX, 16), |reader| {
            let replica_id = ReplicaId(reader.u64("replica ID")?);
            Ok(Replica { replica_id, node: NodeId(reader.u64("node")?) })
        })?;
        conf_state.epoch = reader.u64("members epoch")?;
        reader.finish()?;
        Ok(ShardRow { applied_index, applied_term, conf_state, replicas })
    }
}

fn member_count(len: usize) -> u16 {
    assert!(len <= MEMBERS_MAX, "too many members in one shard");
    len as u16
}

fn members(reader: &mut Reader<'_>, field: &'static str) -> Result<Vec<u64>, DecodeError> {
    let count = usize::from(reader.u16(field)?);
    reader.list(field, count, (MEMBERS_MAX, 8), |reader| reader.u64(field))
}

/// Whether a vault accepts reads and writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum VaultStatus {
    /// Accepts reads and writes.
    Active = 0,
    /// Accepts only reads.
    ReadOnly = 1,
    /// Deleted and unavailable. The row prevents reuse of the vault's ID.
    Deleted = 2,
    /// Deleted, and all its other rows are removed permanently.
    Purged = 3,
    /// Unavailable while its blocks are restored from a snapshot. Its state is outdated until the restore completes.
    Restoring = 4,
    /// Unavailable because its shard lost its quorum, until a recovery block records that.
    Recovering = 5,
}

impl VaultStatus {
    /// True if clients see the vault as deleted, even if some of its data is still stored.
    pub fn is_deleted(self) -> bool {
        matches!(self, VaultStatus::Deleted | VaultStatus::Purged)
    }

    /// True while the vault is unavailable, waiting for the recovery block that ends a restore or a quorum recovery.
    pub fn is_closed(self) -> bool {
        matches!(self, VaultStatus::Restoring | VaultStatus::Recovering)
    }
}

/// Everything that a replica must know about a vault before it accesses the vault's other rows.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub struct VaultRow {
    pub owner: ShardId,
    pub owner_epoch: OwnerEpoch,
    /// Last entry of the owner's log that was applied to the vault.
    pub applied_index: u64,
    /// Height of the last block.
    pub height: u64,
    pub block_hash: Digest,
    pub log_size: u64,
    pub log_root: Digest,
    /// Root of the state tree after the last block.
    pub state_root: Digest,
    /// Number of keys in the state tree.
    pub state_keys: u64,
    /// Time of the last block, Unix nanoseconds.
    pub block_time_ns: u64,
    /// The height and root at which the stored tree pages can be opened; may lag behind `height`.
    pub tree_anchor: TreeAnchor,
    /// Lowest height whose body is kept.
    pub retention_floor: u64,
    /// Lowest height at which the state can be read.
    pub history_floor: u64,
    /// Lowest height whose idempotency keys are kept.
    pub session_floor_height: u64,
    /// Number of idempotency-key rows in the vault.
    pub session_rows: u64,
    /// Time between the block at the session floor and the last one, in nanoseconds. The time between two blocks counts
    /// only up to a maximum, which limits the effect of a wrong clock.
    pub session_age_ns: u64,
    /// Epoch of the current block log, which is part of the log's origin.
    pub log_epoch: u64,
    /// Whether the vault accepts reads and writes.
    pub status: VaultStatus,
    /// When the vault was deleted in the owner's log, Unix nanoseconds. 0 if it is not deleted.
    pub deleted_at_ns: u64,
    /// How many of the vault's newest blocks stay readable, set at its creation; 0 keeps them all.
    pub retention_blocks: u64,
    /// The owner released the vault, and no local shard has adopted it since. The vault is frozen until then.
    pub is_released: bool,
}

impl VaultRow {
    /// The row in the owner's ownership table that corresponds to this row.
    pub fn owned_row(&self) -> OwnedRow {
        match self.is_released {
            true => OwnedRow { owner_epoch: self.owner_epoch.next(), state: OwnedState::Released },
            false => OwnedRow { owner_epoch: self.owner_epoch, state: OwnedState::Active },
        }
    }

    /// Describes the first inconsistency within the row, or returns `None` if it is valid. Rows come from disk and from
    /// other nodes, and the state machine relies on this check. Does not apply to purged vaults, whose floors are above
    /// the tip.
    pub fn find_inconsistency(&self) -> Option<&'static str> {
        let rules = [
            (
                self.log_size.checked_sub(1) == Some(self.height),
                "vault log size does not match its height",
            ),
            (self.tree_anchor.height <= self.height, "vault tree anchor is beyond the tip"),
            (self.history_floor <= self.height, "vault history floor is beyond the tip"),
            (
                self.session_floor_height <= self.log_size,
                "vault session floor is beyond the next block",
            ),
            (
                self.session_rows == 0 || self.session_floor_height <= self.height,
                "vault has idempotency keys but its session floor is beyond the tip",
            ),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, what)| what)
    }

    /// The row of the same vault after it is purged: only fields that are the same on every replica.
    pub fn purged(&self) -> VaultRow {
        let beyond_tip = self.height.saturating_add(1);
        VaultRow {
            tree_anchor: TreeAnchor { height: self.height, ..TreeAnchor::empty() },
            retention_floor: beyond_tip,
            history_floor: beyond_tip,
            session_floor_height: beyond_tip,
            session_rows: 0,
            session_age_ns: 0,
            status: VaultStatus::Purged,
            ..self.clone()
        }
    }

    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(320);
        let mut writer = Writer::new(&mut out);
        writer.u8(VERSION);
        writer.u64(self.owner.0);
        writer.u64(self.owner_epoch.0);
        writer.u64(self.applied_index);
        writer.u64(self.height);
        writer.digest(&self.block_hash);
        writer.u64(self.log_size);
        writer.digest(&self.log_root);
        writer.digest(&self.state_root);
        writer.u64(self.state_keys);
        writer.u64(self.block_time_ns);
        writer.bytes_u16(&self.tree_anchor.encode());
        writer.u64(self.retention_floor);
        writer.u64(self.history_floor);
        writer.u64(self.session_floor_height);
        writer.u64(self.session_rows);
        writer.u64(self.log_epoch);
        writer.u8(self.status as u8);
        writer.u64(self.retention_blocks);
        writer.u64(self.deleted_at_ns);
        writer.u64(self.session_age_ns);
        writer.u8(self.is_released.into());
        out
    }

    /// Decodes the row's value. Fails on an unknown version or status, a deletion time on a vault that is not deleted,
    /// or trailing bytes.
    pub fn decode(value: &[u8]) -> Result<VaultRow, DecodeError> {
        let mut reader = Reader::versioned(value, VERSION, "vault row version")?;
        let row = VaultRow {
            owner: ShardId(reader.u64("owner")?),
            owner_epoch: OwnerEpoch(reader.u64("owner epoch")?),
            applied_index: reader.u64("applied index")?,
            height: reader.u64("height")?,
            block_hash: reader.digest("block hash")?,
            log_size: reader.u64("log size")?,
            log_root: reader.digest("log root")?,
            state_root: reader.digest("state root")?,
            state_keys: reader.u64("state keys")?,
            block_time_ns: reader.u64("block time")?,
            tree_anchor: TreeAnchor::decode(reader.bytes_u16("tree anchor", ANCHOR_BYTES_MAX)?)?,
            retention_floor: reader.u64("retention floor")?,
            history_floor: reader.u64("history floor")?,
            session_floor_height: reader.u64("session floor")?,
            session_rows: reader.u64("session rows")?,
            log_epoch: reader.u64("log epoch")?,
            status: status(reader.u8("vault status")?)?,
            retention_blocks: reader.u64("retention blocks")?,
            deleted_at_ns: reader.u64("deletion time")?,
            session_age_ns: reader.u64("age of idempotency keys")?,
            is_released: reader.flag("released")?,
        };
        if row.deleted_at_ns > 0 && !row.status.is_deleted() {
            let rule = "must be set only for a deleted vault";
            return Err(DecodeError::Invalid { field: "deletion time", rule });
        }
        reader.finish()?;
        Ok(row)
    }
}

/// Reads a vault's row, if it is stored locally.
pub(crate) fn stored_vault_row(
    view: &dyn StateView,
    vault: VaultRef,
) -> Result<Option<VaultRow>, ReadFault> {
    let corrupt = |_| ReadFault::Corrupt { what: "malformed vault row" };
    let value = view.get(Family::Vaults, &vault_row_key(vault))?;
    value.map(|value| VaultRow::decode(&value).map_err(corrupt)).transpose()
}

/// Reads a locally stored vault's row, even if the vault is purged.
pub fn stored_row(view: &dyn StateView, vault: VaultRef) -> Result<VaultRow, QueryError> {
    stored_vault_row(view, vault)?.ok_or(QueryError::UnknownVault)
}

fn status(code: u8) -> Result<VaultStatus, DecodeError> {
    match code {
        0 => Ok(VaultStatus::Active),
        1 => Ok(VaultStatus::ReadOnly),
        2 => Ok(VaultStatus::Deleted),
        3 => Ok(VaultStatus::Purged),
        4 => Ok(VaultStatus::Restoring),
        5 => Ok(VaultStatus::Recovering),
        _ => Err(DecodeError::UnknownValue { field: "vault status", value: code.into() }),
    }
}

/// Whether a shard still owns a vault of its table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum OwnedState {
    /// The shard owns the vault.
    Active = 0,
    /// The shard released the vault. The row's epoch is that of the next owner.
    Released = 1,
}

/// A row of a shard's ownership table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnedRow {
    /// The epoch in which the shard owns the vault, or from which it no longer does.
    pub owner_epoch: OwnerEpoch,
    /// Whether the shard still owns the vault.
    pub state: OwnedState,
}

impl OwnedRow {
    /// Encodes the row's value.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(10);
        out.push(VERSION);
        out.extend_from_slice(&self.owner_epoch.0.to_be_bytes());
        out.push(self.state as u8);
        out
    }

    /// Decodes the row's value. Fails on an unknown version or state, or a wrong length.
    pub fn decode(value: &[u8]) -> Result<OwnedRow, DecodeError> {
        let mut reader = Reader::versioned(value, VERSION, "owned row version")?;
        let owner_epoch = OwnerEpoch(reader.u64("owner epoch")?);
        let state = match reader.flag("owned state")? {
            false => OwnedState::Active,
            true => OwnedState::Released,
        };
        reader.finish()?;
        Ok(OwnedRow { owner_epoch, state })
    }

    /// True if the shard has adopted the vault but `row` still has a stale owner epoch. Both rows change together,
    /// so the updated vault row was lost.
    pub fn is_after(&self, row: &VaultRow) -> bool {
        self.state == OwnedState::Active && row.owner_epoch < self.owner_epoch
    }
}

/// Key of a shard's row.
pub fn shard_row_key(shard: ShardId) -> Vec<u8> {
    [&[TAG_SHARD][..], &shard.0.to_be_bytes()].concat()
}

/// The shard whose row this key names; `None` for a key of another kind.
pub fn split_shard_row_key(key: &[u8]) -> Option<ShardId> {
    let (&tag, shard) = key.split_first()?;
    let shard = u64::from_be_bytes(shard.try_into().ok()?);
    (tag == TAG_SHARD).then_some(ShardId(shard))
}

/// The range (first key, end) of all shard rows.
pub fn shard_rows_range() -> (Vec<u8>, Vec<u8>) {
    (vec![TAG_SHARD], vec![TAG_SHARD + 1])
}

/// Key of a vault's row.
pub fn vault_row_key(vault: VaultRef) -> Vec<u8> {
    [&[TAG_VAULT][..], &vault.to_bytes()].concat()
}

/// The vault whose row this key names; `None` for a key of another kind.
pub fn split_vault_row_key(key: &[u8]) -> Option<VaultRef> {
    match key.split_first() {
        Some((&TAG_VAULT, vault)) if vault.len() == VaultRef::LEN => VaultRef::from_prefix(vault),
        _ => None,
    }
}

/// The range (first key, end) of all vault rows.
pub fn vault_rows_range() -> (Vec<u8>, Vec<u8>) {
    (vec![TAG_VAULT], vec![TAG_VAULT + 1])
}

/// Key of a vault in a shard's ownership table.
pub fn owned_row_key(shard: ShardId, vault: VaultRef) -> Vec<u8> {
    [&[TAG_OWNED][..], &shard.0.to_be_bytes(), &vault.to_bytes()].concat()
}

/// The vault in an ownership table key; `None` for a key of another kind.
pub fn split_owned_row_key(key: &[u8]) -> Option<VaultRef> {
    let vault = key.strip_prefix(&[TAG_OWNED])?.get(8..)?;
    if vault.len() == VaultRef::LEN { VaultRef::from_prefix(vault) } else { None }
}

/// The range (first key, end) of a shard's ownership table.
pub fn owned_rows_range(shard: ShardId) -> (Vec<u8>, Vec<u8>) {
    let first = [&[TAG_OWNED][..], &shard.0.to_be_bytes()].concat();
    let end = prefix_end(&first);
    (first, end)
}
