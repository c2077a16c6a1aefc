//! Selects the vaults to restore from a snapshot.
//!
//! `--namespace` and `--vault` mean the same as for `snapshot create`, but are resolved against the snapshot, because
//! they may no longer exist in the cluster. The selection does not limit verification, which always covers the whole
//! file.

use std::collections::BTreeSet;

use ledger_backup::{Manifest, VaultMetadata, VaultSummary};

use crate::commands::snapshot::{data_vaults, namespaces};
use crate::failure::Failure;
use crate::names::{self, NamespaceChoice};

/// Returns the selected vaults in snapshot order: all vaults, those of one namespace, or one vault plus vault 0.
pub(super) fn selected<'a>(
    manifest: &'a Manifest,
    namespace: Option<&str>,
    vault: Option<u64>,
) -> Result<Vec<&'a VaultSummary>, Failure> {
    let Some(requested) = namespace else { return Ok(data_vaults(manifest).collect()) };
    let id = namespace_id(manifest, requested)?;
    let mut vaults: Vec<&VaultSummary> =
        data_vaults(manifest).filter(|one| one.metadata.namespace == id).collect();
    let Some(vault) = vault else { return Ok(vaults) };
    if !vaults.iter().any(|one| one.metadata.vault == vault) {
        let there: Vec<String> = vaults.iter().map(|one| one.metadata.vault.to_string()).collect();
        return Err(Failure::failed(format!(
            "namespace {requested:?} has no vault {vault} in the snapshot; it has {}",
            there.join(", ")
        )));
    }
    vaults.retain(|one| [0, vault].contains(&one.metadata.vault));
    Ok(vaults)
}

/// Resolves a namespace argument against the snapshot.
fn namespace_id(manifest: &Manifest, requested: &str) -> Result<u64, Failure> {
    let choice = names::namespace(requested);
    let is_meant = |metadata: &VaultMetadata| match choice {
        NamespaceChoice::Id(id) => metadata.namespace == id.0,
        NamespaceChoice::Name(name) => metadata.name == name,
        NamespaceChoice::Either(id) => metadata.namespace == id.0 || metadata.name == requested,
    };
    let vaults = data_vaults(manifest).filter(|one| is_meant(&one.metadata));
    let found: BTreeSet<u64> = vaults.map(|one| one.metadata.namespace).collect();
    let mut ids = found.iter();
    match (ids.next(), ids.next()) {
        (Some(id), None) => Ok(*id),
        (None, _) => {
            let there: Vec<&str> = namespaces(manifest).into_values().collect();
            let there = if there.is_empty() { "none".to_owned() } else { there.join(", ") };
            let problem = format!("the snapshot has no namespace {requested:?}; it has {there}");
            Err(Failure::failed(problem))
        }
        _ => {
            let choices: Vec<String> = found.iter().map(|id| format!("id:{id}")).collect();
            let choices = choices.join(" or ");
            Err(Failure::usage(format!(
                "{requested:?} matches more than one namespace in the snapshot: specify {choices}"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::USAGE;

    /// Builds a manifest from (namespace ID, namespace name, vault ID) triples.
    fn manifest(entries: &[(u64, &str, u64)]) -> Manifest {
        let vault = |(namespace, name, vault): &(u64, &str, u64)| VaultSummary {
            metadata: VaultMetadata {
                namespace: *namespace,
                name: (*name).to_owned(),
                vault: *vault,
                ..VaultMetadata::default()
            },
            blocks: 1,
            block_hash: String::new(),
            state_root: String::new(),
            proofs: Vec::new(),
            chunks: Vec::new(),
        };
        Manifest {
            created_at: 0,
            cluster: String::new(),
            domain: String::new(),
            next_namespace: 100,
            proofs: [String::new(), String::new()],
            vaults: entries.iter().map(vault).collect(),
        }
    }

    /// Returns the selection as `namespace/vault` pairs, or the error message.
    fn chosen(
        manifest: &Manifest,
        namespace: Option<&str>,
        vault: Option<u64>,
    ) -> Result<String, String> {
        let vaults = selected(manifest, namespace, vault);
        let vaults = vaults.map_err(|failure| failure.message().to_owned())?;
        let vaults = vaults.iter().map(|one| one.metadata.vault_ref().to_string());
        Ok(vaults.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn selection_resolves_names_in_snapshot() {
        let entries = [(0, "", 0), (1, "acme", 0), (1, "acme", 1), (1, "acme", 4), (7, "9", 0)];
        let snapshot = manifest(&entries);
        let cases = [
            (None, None, "1/0 1/1 1/4 7/0"),
            (Some("acme"), None, "1/0 1/1 1/4"),
            (Some("1"), None, "1/0 1/1 1/4"),
            (Some("id:7"), None, "7/0"),
            (Some("9"), None, "7/0"),
            (Some("acme"), Some(4), "1/0 1/4"),
            (Some("acme"), Some(0), "1/0"),
        ];
        for (namespace, vault, expected) in cases {
            let found = chosen(&snapshot, namespace, vault);
            assert_eq!(found.as_deref(), Ok(expected), "{namespace:?} {vault:?}");
        }
    }

    #[test]
    fn selection_error_lists_available_choices() {
        let snapshot = manifest(&[(0, "", 0), (1, "acme", 0), (1, "acme", 4), (7, "globex", 0)]);
        // `_system` cannot be restored either.
        for name in ["nobody", "name:1", "id:2", "id:0", ""] {
            let output = format!("the snapshot has no namespace {name:?}; it has acme, globex");
            assert_eq!(chosen(&snapshot, Some(name), None), Err(output));
        }
        let output = chosen(&snapshot, Some("acme"), Some(2)).unwrap_err();
        assert!(output.contains("no vault 2 ") && output.ends_with("it has 0, 4"), "{output}");
        let output = chosen(&manifest(&[(0, "", 0)]), Some("acme"), None).unwrap_err();
        assert!(output.ends_with("it has none"), "{output}");
    }

    #[test]
    fn selection_rejects_ambiguous_name() {
        // One namespace's ID is the name of another; and a namespace was renamed during the backup.
        let numbered = manifest(&[(1, "acme", 0), (7, "1", 0)]);
        let renamed = manifest(&[(1, "acme", 0), (1, "old", 1), (7, "acme", 0)]);
        for (snapshot, name) in [(&numbered, "1"), (&renamed, "acme")] {
            let rejected = selected(snapshot, Some(name), None).unwrap_err();
            assert!(rejected.message().ends_with("specify id:1 or id:7"), "{rejected}");
            assert_eq!(rejected.exit_code(), USAGE.into());
        }
        assert_eq!(chosen(&numbered, Some("name:1"), None).as_deref(), Ok("7/0"));
        // All vaults of the namespace are selected, whichever name they were backed up under.
        assert_eq!(chosen(&renamed, Some("old"), None).as_deref(), Ok("1/0 1/1"));
    }
}
