//! Verification of a received snapshot before anything in it is used.
//!
//! The sender is not trusted, so everything that can be recomputed is. This module checks that the shard's row, its
//! owned table and the vaults' rows agree; [`integrity`] checks the content of each vault. Only the sparse index grows
//! with the snapshot's size.

use std::path::Path;

use ledger_proof::ReadFault;
use ledger_proof::encoding::DecodeError;
use ledger_shard_core::integrity::{self, RowCounts, VerifyFailure};
use ledger_shard_core::rows::{
    OwnedRow, OwnedState, ShardRow, VAULT_FAMILIES, VaultRow, VaultStatus, owned_rows_range,
    shard_row_key, split_vault_row_key, vault_rows_range,
};
use ledger_shard_core::snapshot::SnapshotManifest;
use ledger_shard_core::view::{Family, StateView};
use ledger_types::VaultRef;

use super::error::{SnapshotError, VerifyError};
use super::owned_vaults::split_owned_row;
use super::staged_rows::{Cursor, StagedRows};

/// An invalid vault number: its range of rows would have no end.
const NO_VAULT: [u8; VaultRef::LEN] = [0xff; VaultRef::LEN];

/// Verifies the files in `directory` against their manifest and against each other. Returns the first inconsistency as
/// an error.
pub(super) fn verify(directory: &Path, manifest: &SnapshotManifest) -> Result<(), SnapshotError> {
    let rows = StagedRows::open(directory, manifest)?;
    let mut check = Check { rows: &rows, manifest, counted: RowCounts::default() };
    check.tables()?;
    let (from, to) = vault_rows_range();
    let mut vaults = rows.range(Family::Vaults, &from, &to);
    while let Some((vault, row)) = next_vault(&mut vaults)? {
        check.vault(vault, &row)?;
    }
    for family in VAULT_FAMILIES {
        if check.counted[family as usize] != rows.count(family) {
            return Err(VerifyError::ForeignRows { family }.into());
        }
    }
    Ok(())
}

/// State of one snapshot verification.
struct Check<'a> {
    rows: &'a StagedRows,
    manifest: &'a SnapshotManifest,
    /// Rows in each column family that belong to a vault of the shard.
    counted: RowCounts,
}

impl Check<'_> {
    /// Checks the shard's row, and that the owned table and the vault rows name the same vaults in the same epochs.
    fn tables(&mut self) -> Result<(), SnapshotError> {
        let Check { rows, manifest, .. } = *self;
        let shard = manifest.shard;
        let found = rows.get(Family::Vaults, &shard_row_key(shard))?;
        let found = found.and_then(|value| ShardRow::decode(&value).ok());
        if found.as_ref() != Some(&manifest.row) {
            return Err(VerifyError::ShardRow.into());
        }
        check_members(&manifest.row)?;
        let mut counted = 1;
        let (from, to) = vault_rows_range();
        let mut vaults = rows.range(Family::Vaults, &from, &to);
        let (from, to) = owned_rows_range(shard);
        let mut owned = rows.range(Family::Vaults, &from, &to);
        let mut next = next_vault(&mut vaults)?;
        while let Some((key, value)) = owned.next()? {
            counted += 1;
            let (vault, line) = split_owned_row(key, value).map_err(|source| {
                let vault = VaultRef::from_prefix(key.get(9..).unwrap_or(&[]));
                row_error(vault.unwrap_or_default())(source)
            })?;
            let wrong = |what| VerifyError::Ownership { vault, what };
            if vault.to_bytes() == NO_VAULT {
                return Err(wrong("invalid vault ID").into());
            }
            let is_released = line.state == OwnedState::Released;
            match &next {
                Some((of, _)) if *of < vault => return Err(not_owned(*of).into()),
                Some((of, row)) if *of == vault => self.check_ownership_row(vault, line, row)?,
                // Another shard has adopted the vault.
                _ if is_released => continue,
                _ => return Err(wrong("the vault row is missing").into()),
            }
            counted += 1;
            next = next_vault(&mut vaults)?;
        }
        if let Some((of, _)) = next {
            return Err(not_owned(of).into());
        }
        match counted == rows.count(Family::Vaults) {
            true => Ok(()),
            false => Err(VerifyError::ForeignRows { family: Family::Vaults }.into()),
        }
    }

    /// Checks a vault's row against its entry in the owned table.
    fn check_ownership_row(
        &self,
        vault: VaultRef,
        line: OwnedRow,
        row: &VaultRow,
    ) -> Result<(), VerifyError> {
        let wrong = |what| Err(VerifyError::Ownership { vault, what });
        if row.owner != self.manifest.shard || row.owned_row() != line {
            return wrong("the vault row has a different owner or epoch");
        }
        if row.applied_index > self.manifest.row.applied_index {
            return wrong("its applied index is ahead of the shard's");
        }
        Ok(())
    }

    fn vault(&mut self, vault: VaultRef, row: &VaultRow) -> Result<(), SnapshotError> {
        if row.status == VaultStatus::Purged {
            // None of its rows is counted, so any that exist are reported as foreign.
            return Ok(check_purged(vault, row)?);
        }
        let counts =
            integrity::verify(self.rows, vault, row).map_err(|rejection| match rejection {
                VerifyFailure::Issue(issue) => VerifyError::Vault { vault, issue }.into(),
                VerifyFailure::Read(fault) => SnapshotError::Read(fault),
            })?;
        for (counted, count) in self.counted.iter_mut().zip(counts) {
            *counted += count;
        }
        Ok(())
    }
}

/// Checks that every member of the configuration has a node.
fn check_members(row: &ShardRow) -> Result<(), VerifyError> {
    let conf = &row.conf_state;
    let lists = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    for &id in lists.into_iter().flatten() {
        if !row.replicas.iter().any(|replica| replica.replica_id.0 == id) {
            return Err(VerifyError::Member(id));
        }
    }
    Ok(())
}

/// Checks that the row of a purged vault refers to no other rows.
fn check_purged(vault: VaultRef, row: &VaultRow) -> Result<(), VerifyError> {
    match *row == row.purged() {
        true => Ok(()),
        false => Err(VerifyError::NotPurged(vault)),
    }
}

fn not_owned(vault: VaultRef) -> VerifyError {
    VerifyError::Ownership { vault, what: "the shard does not own it" }
}

fn row_error(vault: VaultRef) -> impl FnOnce(DecodeError) -> VerifyError {
    move |source| VerifyError::Row { vault, source }
}

/// The next vault's row.
pub(super) fn next_vault(
    rows: &mut Cursor<'_>,
) -> Result<Option<(VaultRef, VaultRow)>, SnapshotError> {
    let Some((key, value)) = rows.next()? else { return Ok(None) };
    let what = "malformed key of a vault row";
    let vault = split_vault_row_key(key).ok_or(ReadFault::Corrupt { what })?;
    let row = VaultRow::decode(value).map_err(row_error(vault))?;
    Ok(Some((vault, row)))
}
