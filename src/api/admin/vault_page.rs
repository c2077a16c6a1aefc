//! Pagination of the vaults in the cluster metadata.
//!
//! A page scans a bounded number of vaults, because the metadata retains deleted vaults and any client may list them.

use ledger_proof::system_entity::{VaultEntity, VaultState};
use ledger_router::Directory;
use ledger_types::{NamespaceId, VaultId, VaultRef};

/// Number of metadata entities read per batch while listing vaults.
const BATCH_ENTITIES: usize = 1024;

/// Filter that selects the vaults of a list.
#[derive(Clone, Copy)]
pub(super) struct VaultFilter {
    /// If set, restricts the list to this namespace.
    pub(super) namespace: Option<NamespaceId>,
    /// Include deleted vaults.
    pub(super) with_deleted: bool,
}

impl VaultFilter {
    fn shows(self, entity: &VaultEntity) -> bool {
        let is_shown = match entity.state {
            VaultState::Creating => false,
            VaultState::Active => true,
            VaultState::Deleting | VaultState::Deleted => self.with_deleted,
        };
        is_shown && entity.vault.vault != VaultId(0)
    }
}

/// One page of vaults, in key order.
#[derive(Debug, Default)]
pub(super) struct VaultPage {
    pub(super) vaults: Vec<VaultEntity>,
    /// Vault after which the next page begins; `None` on the last page.
    pub(super) next: Option<VaultRef>,
}

/// Returns up to `items_max` matching vaults after `after`, scanning at most `rows_max`. Returns `None` if the local
/// metadata has only some of the vaults.
pub(super) fn vault_page(
    directory: &Directory,
    filter: VaultFilter,
    mut after: Option<VaultRef>,
    items_max: usize,
    rows_max: usize,
) -> Option<VaultPage> {
    let (mut page, mut rows_left) = (VaultPage::default(), rows_max);
    while rows_left > 0 {
        let requested = BATCH_ENTITIES.min(rows_left);
        let step = directory.vaults(after, filter.namespace, requested)?;
        let is_last = step.len() < requested;
        rows_left -= step.len();
        after = step.last().map(|last| last.vault);
        for entity in step.into_iter().filter(|entity| filter.shows(entity)) {
            if page.vaults.len() == items_max {
                page.next = page.vaults.last().map(|last| last.vault);
                return Some(page);
            }
            page.vaults.push(entity);
        }
        if is_last {
            return Some(page);
        }
    }
    page.next = after;
    Some(page)
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{SystemEntity as _, vault_key};
    use ledger_router::{EntityChange, VaultScope};

    use super::*;
    use crate::cluster::test_entities::vault_entity;

    /// Builds metadata with vaults 1, 2, … of namespace 1 in the given states.
    fn directory(states: &[VaultState]) -> Directory {
        let entity = |(number, state): (u64, &VaultState)| {
            let entity = vault_entity(VaultRef::new(1, number), 1, 1);
            let entity = VaultEntity { state: *state, ..entity };
            EntityChange { key: vault_key(entity.vault), value: Some(entity.encode()) }
        };
        let entities: Vec<EntityChange> = (1..).zip(states).map(entity).collect();
        let directory = Directory::new(VaultScope::All);
        assert_eq!(directory.replace(1, &entities), Ok(true));
        directory
    }

    /// Pages through the list and collects the vaults.
    fn pages(directory: &Directory, items_max: usize, rows_max: usize) -> Vec<Vec<u64>> {
        let filter = VaultFilter { namespace: None, with_deleted: false };
        let (mut pages, mut after) = (Vec::new(), None);
        loop {
            let page = vault_page(directory, filter, after, items_max, rows_max)
                .expect("it has all vaults");
            pages.push(page.vaults.iter().map(|entity| entity.vault.vault.0).collect());
            match page.next {
                Some(next) => after = Some(next),
                None => return pages,
            }
        }
    }

    #[test]
    fn vault_page_scans_bounded_number_of_rows() {
        use VaultState::{Active, Deleted};
        let directory = directory(&[Deleted, Deleted, Deleted, Active, Active, Active, Deleted]);
        assert_eq!(pages(&directory, 9, 100), [[4, 5, 6]]);
        assert_eq!(pages(&directory, 2, 100), [vec![4, 5], vec![6]]);
        assert_eq!(pages(&directory, 3, 100), [[4, 5, 6]], "no empty page at the end");
        assert_eq!(pages(&directory, 9, 3), [vec![], vec![4, 5, 6], vec![]]);
    }
}
