//! Unsafe recovery from quorum loss: rewrites a surviving replica's rows so that it becomes its shard's only member.
//!
//! An operator declares the quorum lost, and `_system` names the surviving replica; this module only computes the rows.
//!
//! The log may end with entries whose commit status is unknown. All of them are applied: they may include acknowledged
//! writes, and the proposers of the others never received a result. Membership changes among them are ignored, because
//! the recovery sets the membership.

use std::collections::BTreeSet;

use ledger_proof::encoding::DecodeError;
use ledger_types::{OwnerEpoch, ReplicaId, ShardId, VaultRef};

use crate::command::CommandKind;
use crate::command::seal_vault::SealVault;
use crate::effects::{CommittedEntries, ConfState, MembershipUpdate, Replica, ReplicaBoot};
use crate::entry::{Command, EntryBuilder, EntryData, EntryKind, LogEntry};
use crate::rows::{ShardRow, VaultRow, VaultStatus};

/// The parameters of a replica's recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuorumRecovery {
    /// Shard to recover.
    pub shard: ShardId,
    /// The surviving replica.
    pub replica_id: ReplicaId,
    /// Shard epoch in which the surviving replica is the only member.
    pub epoch: u64,
    /// The new log epoch of the shard's vaults.
    pub log_epoch: u64,
}

impl QuorumRecovery {
    /// True until the replica has become the only member.
    pub fn is_due(&self, replica: &ReplicaBoot) -> bool {
        replica.replica_id == self.replica_id && replica.conf_state.epoch < self.epoch
    }

    /// Treats entries of the replica's log as committed.
    pub fn committed(&self, replica: &ReplicaBoot, entries: &[LogEntry]) -> CommittedEntries {
        let changes = entries.iter().filter(|entry| entry.kind != EntryKind::Normal);
        let members = changes.map(|entry| MembershipUpdate {
            index: entry.index,
            conf_state: replica.conf_state.clone(),
            replicas: replica.replicas.clone(),
        });
        let (members, entries) = (members.collect(), entries.to_vec());
        CommittedEntries { shard: self.shard, entries, members }
    }

    /// Returns the entry with its commands for unreadable vaults replaced by no-ops. Those would stop the state machine
    /// and keep all other vaults unavailable. The remaining commands keep their positions, from which transaction IDs
    /// are derived. Fails if the entry is malformed.
    pub fn without(
        &self,
        entry: &LogEntry,
        vaults: &BTreeSet<VaultRef>,
    ) -> Result<LogEntry, DecodeError> {
        if entry.kind != EntryKind::Normal || entry.data.is_empty() {
            return Ok(entry.clone());
        }
        entry.verify(self.shard)?;
        let data = EntryData::decode(&entry.data)?;
        let mut rest = EntryBuilder::new(data.proposer, data.time_ns)
            .under(data.feature_level, data.is_time_agreed)
            .guessed(data.is_time_guess);
        for command in &data.commands {
            let is_left_out = vaults.contains(&command.vault);
            rest.push(&if is_left_out { noop_command() } else { command.encode() });
        }
        Ok(LogEntry { data: rest.finish(), checksum: None, ..entry.clone() })
    }

    /// Returns a vault's updated row, or `None` if it is unchanged. A vault that may have lost its last blocks is
    /// unavailable until a recovery block records that. `_system` stays available, because its trust bundle records it.
    pub fn vault_row(&self, row: &VaultRow) -> Option<VaultRow> {
        // A released vault is frozen in the state that its replicas confirmed. Its next owner marks it if necessary.
        let is_ours = row.owner == self.shard && !row.is_released;
        let closed = closed_row(row, self.log_epoch).filter(|_| is_ours)?;
        Some(match self.shard {
            ShardId::SYSTEM => VaultRow { status: row.status, ..closed },
            _ => closed,
        })
    }

    /// Returns the shard's updated row, with this replica as the only member.
    pub fn shard_row(&self, row: &ShardRow) -> ShardRow {
        let mut replicas: Vec<Replica> = row.replicas.clone();
        replicas.retain(|one| one.replica_id == self.replica_id);
        let voters = vec![self.replica_id.0];
        let conf_state = ConfState { voters, epoch: self.epoch, ..ConfState::default() };
        ShardRow { conf_state, replicas, ..row.clone() }
    }
}

/// Finds the failing vaults by bisection, since few are corrupt. `fails` reports whether any vault in a subset fails.
pub fn failing_vaults<E>(
    vaults: &[VaultRef],
    mut fails: impl FnMut(&[VaultRef]) -> Result<bool, E>,
) -> Result<BTreeSet<VaultRef>, E> {
    let (mut failing, mut parts) = (BTreeSet::new(), vec![vaults]);
    while let Some(part) = parts.pop() {
        if part.is_empty() || !fails(part)? {
            continue;
        }
        if let [vault] = part {
            failing.insert(*vault);
        } else {
            let (first, second) = part.split_at(part.len() / 2);
            parts.extend([first, second]);
        }
    }
    Ok(failing)
}

/// A no-op command: it addresses a vault that no shard ever owned.
fn noop_command() -> Vec<u8> {
    let (kind, vault) = (CommandKind::SealVault as u8, VaultRef::new(u64::MAX, u64::MAX));
    Command { kind, vault, owner_epoch: OwnerEpoch(0), body: &SealVault.encode() }.encode()
}

/// Returns the row of a vault that is unavailable until a recovery block starts this log epoch. `None` if the vault is
/// deleted or already in this epoch. An earlier, unfinished recovery may already have made it unavailable.
pub(crate) fn closed_row(row: &VaultRow, log_epoch: u64) -> Option<VaultRow> {
    let status = match row.status {
        VaultStatus::Active | VaultStatus::ReadOnly | VaultStatus::Recovering => {
            VaultStatus::Recovering
        }
        // The restore continues, and its final block serves as the recovery block.
        VaultStatus::Restoring => VaultStatus::Restoring,
        VaultStatus::Deleted | VaultStatus::Purged => return None,
    };
    (row.log_epoch < log_epoch).then(|| VaultRow { log_epoch, status, ..row.clone() })
}

#[cfg(test)]
mod tests {
    use ledger_types::NodeId;

    use super::*;
    use crate::apply::CommandResult;
    use crate::apply::tests_harness::{Machine, SHARD, command, set, vault, write};

    const RECOVERY: QuorumRecovery =
        QuorumRecovery { shard: ShardId(1), replica_id: ReplicaId(7), epoch: 3, log_epoch: 9 };

    #[test]
    fn recovery_marks_vaults_with_next_log_epoch_once() {
        let mut machine = Machine::new();
        machine.commit(&[set("a", "1")]);
        let row = machine.vault_row(vault());
        let recovery = QuorumRecovery { shard: row.owner, ..RECOVERY };
        let closed = recovery.vault_row(&row).expect("it is due");
        assert_eq!((closed.status, closed.log_epoch), (VaultStatus::Recovering, 9));
        assert_eq!(recovery.vault_row(&closed), None, "repeated after a crash");
        let other = QuorumRecovery { shard: ShardId(99), ..recovery };
        assert_eq!(other.vault_row(&row), None, "another shard has it by now");
        let deleted = VaultRow { status: VaultStatus::Deleted, ..row.clone() };
        assert_eq!(recovery.vault_row(&deleted), None);
        let released = VaultRow { is_released: true, ..row.clone() };
        assert_eq!(
            recovery.vault_row(&released),
            None,
            "a released vault is frozen until it is adopted"
        );
        // A restore in progress continues in the next epoch.
        let restoring = VaultRow { status: VaultStatus::Restoring, ..row.clone() };
        let next = VaultRow { log_epoch: 9, ..restoring.clone() };
        assert_eq!(recovery.vault_row(&restoring), Some(next));
        let system = QuorumRecovery { shard: ShardId::SYSTEM, ..recovery };
        let row = VaultRow { owner: ShardId::SYSTEM, ..row };
        assert_eq!(system.vault_row(&row), Some(VaultRow { log_epoch: 9, ..row }));
    }

    #[test]
    fn recovery_takes_over_vault_of_unfinished_earlier_recovery() {
        let mut machine = Machine::new();
        machine.commit(&[set("a", "1")]);
        let row = machine.vault_row(vault());
        let first = QuorumRecovery { shard: row.owner, ..RECOVERY };
        let closed = first.vault_row(&row).expect("it is due");
        let second = QuorumRecovery { epoch: 5, log_epoch: 12, ..first };
        let again = second.vault_row(&closed).expect("its recovery block never came");
        assert_eq!((again.status, again.log_epoch), (VaultStatus::Recovering, 12));
    }

    #[test]
    fn recovery_skips_commands_of_unreadable_vaults() {
        let mut machine = Machine::new();
        let recovery = QuorumRecovery { shard: SHARD, ..RECOVERY };
        let other = VaultRef::new(70, 1);
        let put = |vault, key| command(vault, &write(&[set(key, "1")]));
        let entry = machine.entry(&[put(other, "a"), put(vault(), "b"), put(other, "c")]);
        let rest = recovery.without(&entry, &BTreeSet::from([other])).expect("it is well-formed");
        assert_eq!((rest.index, rest.term), (entry.index, entry.term));
        let data = EntryData::decode(&rest.data).expect("it is well-formed");
        let places: Vec<bool> = data.commands.iter().map(|one| one.vault == vault()).collect();
        assert_eq!(places, [false, true, false]);
        assert_eq!(recovery.without(&entry, &BTreeSet::new()).map(|all| all.data), Ok(entry.data));
        let replies = machine.apply_batch(&[rest]).replies.into_iter();
        let results: Vec<CommandResult> = replies.map(|reply| reply.result).collect();
        assert_eq!(results[0], CommandResult::UnknownVault);
        assert!(matches!(results[1], CommandResult::Write(_)), "{results:?}");
    }

    #[test]
    fn failing_vaults_are_found_by_bisection() {
        let vaults: Vec<VaultRef> = (0..1000).map(|number| VaultRef::new(1, number)).collect();
        for corrupt in [&[][..], &[0], &[999], &[0, 1, 500, 999]] {
            let corrupt: BTreeSet<VaultRef> =
                corrupt.iter().map(|&number| VaultRef::new(1, number)).collect();
            let mut tries = 0;
            let found = failing_vaults(&vaults, |part| {
                tries += 1;
                Ok::<bool, ()>(part.iter().any(|vault| corrupt.contains(vault)))
            });
            assert_eq!(found, Ok(corrupt));
            assert!(tries < 100, "{tries}");
        }
        assert_eq!(failing_vaults(&vaults, |_| Err("the disk")), Err("the disk"));
        assert_eq!(failing_vaults(&[], |_| Ok::<bool, ()>(true)), Ok(BTreeSet::new()));
    }

    #[test]
    fn recovery_makes_replica_the_only_member_once() {
        let replica = |number| Replica { replica_id: ReplicaId(number), node: NodeId(number) };
        let replicas = vec![replica(6), replica(7), replica(8)];
        let mut boot = ReplicaBoot::new_shard(ShardId(1), ReplicaId(7), replicas.clone());
        assert!(RECOVERY.is_due(&boot));
        let conf_state = boot.conf_state.clone();
        let row = ShardRow { applied_index: 5, applied_term: 5, conf_state, replicas };
        let alone = RECOVERY.shard_row(&row);
        assert_eq!((alone.applied_index, &alone.conf_state.voters[..]), (5, &[7][..]));
        assert_eq!((alone.replicas.len(), alone.conf_state.epoch), (1, 3));
        boot.conf_state = alone.conf_state;
        assert!(!RECOVERY.is_due(&boot));
        boot.conf_state.epoch = 0;
        boot.replica_id = ReplicaId(8);
        assert!(!RECOVERY.is_due(&boot), "the node has another replica by now");
    }

    #[test]
    fn recovery_ignores_membership_changes_in_log_tail() {
        let replicas = vec![Replica { replica_id: ReplicaId(7), node: NodeId(1) }];
        let boot = ReplicaBoot::new_shard(ShardId(1), ReplicaId(7), replicas);
        let entry = |index, kind| LogEntry { index, term: 5, kind, data: vec![1], checksum: None };
        let entries = [entry(6, EntryKind::Normal), entry(7, EntryKind::ConfChangeV2)];
        let committed = RECOVERY.committed(&boot, &entries);
        assert_eq!(committed.entries, entries);
        assert_eq!(committed.members.len(), 1);
        assert_eq!(
            (committed.members[0].index, &committed.members[0].conf_state),
            (7, &boot.conf_state)
        );
    }
}
