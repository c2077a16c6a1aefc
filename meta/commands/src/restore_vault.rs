//! `RestoreVault`: registers a vault from a snapshot in the metadata and assigns its log epoch.
//!
//! An existing vault is never overwritten. The ID counters are advanced, so that IDs used by the snapshot's cluster are
//! not assigned again.

use ledger_proof::system_entity::{
    NamespaceEntity, NamespaceNameEntity, NamespaceState, RecoveryEntity, SequenceEntity,
    VaultEntity, VaultState, namespace_key, namespace_name_key, recovery_key, sequence_key,
    vault_key,
};
use ledger_types::{VaultId, VaultRef};

use crate::draft::Draft;
use crate::entity::{NAMESPACE_SEQUENCE, PUBLIC_ID_MAX, pending_key, vault_sequence};
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range};
use crate::namespaces::check_namespace_name;
use crate::result::{PlanError, SystemFault, SystemRejection, SystemResult, increment, reject_if};
use crate::trust_bundles::NS_PER_SECOND;
use crate::vaults::{Retention, place};

/// The highest value to which a restore may advance a counter, so that a bad request cannot exhaust the IDs.
const NEXT_ID_MAX: u64 = PUBLIC_ID_MAX / 2;

/// Assigns a shard to a vault of a snapshot, under the id that it had; its blocks follow. Vault 0 comes first, and
/// creates the namespace.
///
/// Fields: `namespace u64 ‖ vault u64 ‖ name (u16 len) ‖ retention mode u8 ‖ retention blocks u64 ‖ log epoch u64 ‖
/// next namespace u64 ‖ next vault u64`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreVault {
    /// Vault to restore, under its original IDs.
    pub vault: VaultRef,
    /// Name of the vault's namespace.
    pub name: String,
    /// Retention policy for block bodies.
    pub retention: Retention,
    /// The epoch of the log in the snapshot.
    pub log_epoch: u64,
    /// The lowest namespace id that the snapshot's cluster had not used.
    pub next_namespace: u64,
    /// The lowest vault ID of this namespace that the snapshot's cluster had not used.
    pub next_vault: u64,
}

impl MetadataCommand for RestoreVault {
    const ADDS_DATA: bool = true;

    fn check(&self) -> Result<(), InvalidCommand> {
        check_namespace_name(&self.name)?;
        check_range("namespace", self.vault.namespace.0, 1..=NEXT_ID_MAX - 1)?;
        check_range("vault", self.vault.vault.0, 0..=PUBLIC_ID_MAX)?;
        check_range("next_namespace", self.next_namespace, 1..=NEXT_ID_MAX)?;
        check_range("next_vault", self.next_vault, 1..=NEXT_ID_MAX)?;
        check_range("log_epoch", self.log_epoch, 0..=PUBLIC_ID_MAX)?;
        self.retention.check()
    }

    ledger_proof::fields!(vault, name, retention, log_epoch, next_namespace, next_vault);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let vault = self.vault;
        if let Some(entity) = draft.get::<VaultEntity>(&vault_key(vault))? {
            let log_epoch = entity.log_epoch;
            let rejection = match entity.state {
                VaultState::Deleting | VaultState::Deleted => {
                    SystemRejection::VaultDeleted { vault }
                }
                VaultState::Active if log_epoch > self.log_epoch => {
                    return Ok(SystemResult::VaultToRestore { vault, log_epoch, created: false });
                }
                VaultState::Active | VaultState::Creating => SystemRejection::VaultExists { vault },
            };
            return Err(rejection.into());
        }
        // Bound the log epoch by the time in nanoseconds; real epochs count seconds and stay far below. With a fixed
        // bound, a restore at the bound would let a later quorum recovery assign higher epochs, whose backups could not
        // be restored.
        let too_high = SystemRejection::LogEpochTooHigh { log_epoch: self.log_epoch };
        reject_if(self.log_epoch > draft.time_ns, too_high)?;
        self.ensure_namespace(draft)?;
        place(vault, None, self.retention, draft)?;
        // Two restores of one snapshot must not share an epoch, because their logs diverge.
        let entity: VaultEntity = draft.expect(&vault_key(vault))?;
        let recovery = draft.get::<RecoveryEntity>(&recovery_key(entity.shard))?;
        // The epoch must also differ from the one that an ongoing recovery of the shard assigns to its vaults.
        let latest = recovery.map_or(0, |recovery| recovery.log_epoch).max(self.log_epoch);
        let log_epoch = (draft.time_ns / NS_PER_SECOND).max(increment(latest, "log epoch")?);
        // The genesis block comes from the snapshot, so no creation is pending.
        draft.delete(pending_key(vault));
        let entity = VaultEntity { state: VaultState::Active, log_epoch, ..entity };
        draft.put(vault_key(vault), &entity);
        // A client-chosen vault ID may be far above the counter; ID allocation skips IDs that are in use.
        advance_counter(draft, &vault_sequence(vault.namespace), self.next_vault)?;
        Ok(SystemResult::VaultToRestore { vault, log_epoch, created: true })
    }
}

impl RestoreVault {
    /// Checks that the namespace matches the snapshot, or creates it when its vault 0 is restored.
    fn ensure_namespace(&self, draft: &mut Draft<'_>) -> Result<(), PlanError> {
        let namespace = self.vault.namespace;
        let named = draft.get::<NamespaceNameEntity>(&namespace_name_key(&self.name))?;
        if let Some(NamespaceNameEntity { id }) = named.filter(|named| named.id != namespace) {
            return Err(SystemRejection::NamespaceNameTaken { namespace: id }.into());
        }
        if let Some(entity) = draft.get::<NamespaceEntity>(&namespace_key(namespace))? {
            let is_deleted = entity.state != NamespaceState::Active;
            reject_if(is_deleted, SystemRejection::NamespaceDeleted { namespace })?;
            let is_other = entity.name != self.name;
            return reject_if(is_other, SystemRejection::OtherNamespaceName { namespace });
        }
        let is_first = self.vault.vault == VaultId(0);
        reject_if(!is_first, SystemRejection::UnknownNamespace { namespace })?;
        draft.add_namespace(namespace, &self.name);
        advance_counter(
            draft,
            NAMESPACE_SEQUENCE,
            self.next_namespace.max(namespace.0.saturating_add(1)),
        )?;
        Ok(())
    }
}

/// Advances a counter to at least `next`.
fn advance_counter(draft: &mut Draft<'_>, counter: &str, next: u64) -> Result<(), SystemFault> {
    let key = sequence_key(counter);
    let current: SequenceEntity = draft.expect(&key)?;
    draft.put(key, &SequenceEntity { next: current.next.max(next) });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::{Script, TIME_NS, run};

    const TWO_SHARDS: &str = "found a            => founded
                              shards 2 factor=1  => 2 shards, new: 1 2";

    #[test]
    fn restore_keeps_ids_and_assigns_later_log_epoch() {
        let mut script = Script::new(TWO_SHARDS);
        let epoch = TIME_NS / NS_PER_SECOND;
        script.run(&format!(
            "restore 7/3 acme           => refused: namespace 7 does not exist
             restore 7/0 acme after=9   => restore 7/0 log epoch {epoch} created
             restore 7/3 acme next=6    => restore 7/3 log epoch {epoch} created
             restore 7/3 acme           => restore 7/3 log epoch {epoch}, nothing changed
             restore 7/4 acme epoch=9000000000 => restore 7/4 log epoch 9000000001 created
             get vault/7/3              => vault 7/3 on 2 epoch 1 Active log epoch {epoch}
             get namespace/7            => namespace 7 acme Active
             keys pending/              =>
             vault 7                    => vault 7/6 on 2 epoch 1 pending created
             namespace globex           => namespace 9 on shard 1"
        ));
    }

    #[test]
    fn restore_rejects_log_epoch_that_would_exhaust_those_of_other_vaults() {
        let (next, max) = (TIME_NS + 1, PUBLIC_ID_MAX);
        Script::new(TWO_SHARDS).run(&format!(
            "restore 7/0 acme epoch={max} => refused: log epoch {max} exceeds the highest epoch that a cluster could have assigned
             restore 7/0 acme epoch={TIME_NS} => restore 7/0 log epoch {next} created"
        ));
    }

    #[test]
    fn restore_never_overwrites_existing_vault_or_namespace() {
        run("found a                  => founded
             restore 1/0 acme         => refused: there is no data shard yet
             shards 1 factor=1        => 1 shards, new: 1
             namespace acme           => namespace 1 on shard 1
             restore 1/0 acme         => refused: vault 1/0 already exists
             active 1/0 epoch=1       => active 1/0 epoch 1
             restore 1/0 acme         => refused: vault 1/0 already exists
             restore 2/0 acme         => refused: the name is already used by namespace 1
             restore 1/5 other        => refused: namespace 1 already exists with a different name
             delete-namespace 1       => namespace 1 deleted
             restore 1/0 acme         => refused: vault 1/0 is deleted
             restore 1/5 acme         => refused: namespace 1 is deleted");
    }
}
