//! Checks the route of a request against the vault's local row.
//!
//! The metadata that chose the route may be stale, so a mismatch makes the request re-route. For writes the check is
//! only an optimization: apply checks the owner again.

use ledger_shard::{QueryError, VaultRow, VaultStatus};
use ledger_types::{OwnerEpoch, ShardId, VaultRef};

use super::call::Call;
use crate::error::Failure;

/// The owner of a vault according to the local metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Owner {
    pub vault: VaultRef,
    pub shard: ShardId,
    pub epoch: OwnerEpoch,
}

/// If the vault's row does not match this owner, returns the earliest owner epoch in which the request can be served.
fn expected_epoch(row: &VaultRow, owner: Owner) -> Option<OwnerEpoch> {
    let here = row.owned_row().owner_epoch;
    let is_owned = !row.is_released && (row.owner, here) == (owner.shard, owner.epoch);
    (!is_owned).then(|| here.max(owner.epoch))
}

impl Call {
    /// Returns the vault's row if it matches the expected owner.
    pub(crate) fn owned_row(&self, owner: Owner) -> Result<VaultRow, Failure> {
        let row = self.local_row(owner.vault)?;
        match expected_epoch(&row, owner) {
            None => Ok(row),
            epoch => Err(Failure::WrongShard { owner_epoch: epoch }),
        }
    }

    /// Returns the row of a vault that is about to be written. Apply checks the owner again.
    pub(crate) fn writable_row(&self, owner: Owner) -> Result<VaultRow, Failure> {
        let row = self.owned_row(owner)?;
        match row.status {
            VaultStatus::ReadOnly => Err(Failure::VaultUnavailable(owner.vault)),
            _ => Ok(row),
        }
    }

    /// Returns the vault's row without checking its owner.
    pub(super) fn local_row(&self, vault: VaultRef) -> Result<VaultRow, Failure> {
        match self.context.reader.tip(vault) {
            // The rows may still exist, but must not be returned.
            Ok(row) if row.status.is_deleted() => Err(Failure::deleted(vault)),
            Ok(row) if row.status.is_closed() => Err(Failure::restoring(vault)),
            row => row.map_err(query_failure),
        }
    }
}

/// Converts a failed local read of a vault into an error for the client. A vault whose row existed a moment ago is not
/// unknown: its shard is installing a snapshot, or the vault has moved.
pub(crate) fn query_failure(error: QueryError) -> Failure {
    match error {
        QueryError::UnknownVault => Failure::WrongShard { owner_epoch: None },
        QueryError::HeightUnavailable { floor, tip } => Failure::HeightUnavailable { floor, tip },
        QueryError::TooManyChanges { keys_max, .. } => {
            let max = keys_max as u64;
            let (field, limit) = ("at_height".to_owned(), "past_keys_max");
            Failure::Limit { field, limit, actual: max + 1, max }
        }
        QueryError::Fault(fault) => Failure::Store(fault.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_epoch_is_the_later_of_row_and_owner() {
        let row = |shard, epoch, is_released| {
            let genesis = ledger_shard::genesis_rows(VaultRef::new(1, 1), OwnerEpoch(epoch), {
                ledger_proof::EntryPosition { shard, term: 1, index: 1, timestamp_ns: 1 }
            });
            let row = VaultRow::decode(genesis[0].value.as_deref().expect("a value"));
            VaultRow { is_released, ..row.expect("a vault row") }
        };
        let owner = |shard, epoch| Owner {
            vault: VaultRef::new(1, 1),
            shard: ShardId(shard),
            epoch: OwnerEpoch(epoch),
        };
        let expected = |row, owner| expected_epoch(&row, owner).map(|epoch| epoch.0);
        assert_eq!(expected(row(1, 4, false), owner(1, 4)), None);
        assert_eq!(expected(row(1, 4, true), owner(1, 4)), Some(5), "released");
        assert_eq!(expected(row(1, 4, true), owner(2, 5)), Some(5), "not adopted yet");
        assert_eq!(expected(row(1, 4, true), owner(1, 6)), Some(6), "not taken back yet");
        assert_eq!(expected(row(2, 5, false), owner(1, 4)), Some(5), "the metadata here is behind");
        assert_eq!(expected(row(1, 4, false), owner(2, 5)), Some(5), "this replica is behind");
    }

    #[test]
    fn vault_removed_during_read_is_rerouted() {
        assert!(query_failure(QueryError::UnknownVault).is_stale_route());
        let below = query_failure(QueryError::HeightUnavailable { floor: 3, tip: 9 });
        assert!(matches!(below, Failure::HeightUnavailable { floor: 3, tip: 9 }));
    }
}
