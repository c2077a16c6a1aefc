//! Ownership transfer: moves vaults between two shards on the same nodes, without copying data.
//!
//! A transfer is begun, decided and ended by three commands, with `_system` acting as the coordinator of a two-phase
//! commit. Each shard takes part in at most one transfer at a time, and its record is all that a new leader of
//! `_system` needs to resume it. Only the decision (see [`DecideVaultMove`]) changes a vault's owner, and it is made
//! once.

use ledger_proof::encoding::{DecodeError, Field as _, Reader, Writer};
use ledger_proof::system_entity::{
    RecoveryEntity, SequenceEntity, SystemEntity, VaultEntity, VaultState, recovery_key,
    sequence_key, vault_key,
};
use ledger_types::{Digest, OwnerEpoch, ShardId, VaultRef};

use crate::draft::Draft;
use crate::entity::closing_key;
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range, read_list};
use crate::result::{PlanError, SystemFault, SystemRejection, SystemResult, increment, reject_if};
use crate::shards::{nodes_of, settled_shard};

/// Key prefix of ownership transfer records.
pub const VAULT_MOVE_PREFIX: &str = "handover/";
/// Maximum number of vaults in one transfer.
pub const VAULTS_PER_MOVE_MAX: usize = 64;
/// Bytes of a vault in a record, without its tip.
const VAULT_LEN: usize = VaultRef::LEN + 8;

/// Key of the transfer record of a source shard.
pub fn vault_move_key(source: ShardId) -> String {
    format!("{VAULT_MOVE_PREFIX}{source}")
}

/// The last block of a released vault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReleasedTip {
    /// Height of the block.
    pub height: u64,
    /// Hash of the block.
    pub block_hash: Digest,
}

/// The outcome of an ownership transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VaultMoveDecision {
    /// Undecided: the source is releasing the vaults.
    Open,
    /// Committed: the target owns the vaults in the next epoch. Holds each vault's tip, as confirmed by every replica.
    Target(Vec<ReleasedTip>),
    /// Aborted: the source keeps the vaults, in the epoch after the target's.
    Source,
}

/// A vault in an ownership transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MovingVault {
    /// Vault being transferred.
    pub vault: VaultRef,
    /// The epoch in which the source owned the vault when the transfer began.
    pub owner_epoch: OwnerEpoch,
}

/// An ownership transfer in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VaultMoveEntity {
    /// Unique ID of the transfer.
    pub id: u64,
    /// Shard that releases the vaults.
    pub source: ShardId,
    /// Shard that adopts the vaults.
    pub target: ShardId,
    /// Vaults being transferred, in ascending order.
    pub vaults: Vec<MovingVault>,
    /// Outcome of the transfer, once decided.
    pub decision: VaultMoveDecision,
}

impl VaultMoveEntity {
    /// True if the shard is the source or the target.
    pub fn involves(&self, shard: ShardId) -> bool {
        [self.source, self.target].contains(&shard)
    }

    /// Returns the vault's next owner and owner epoch, or `None` before the decision.
    pub fn next_owner(&self, vault: &MovingVault) -> Option<(ShardId, OwnerEpoch)> {
        match self.decision {
            VaultMoveDecision::Open => None,
            VaultMoveDecision::Target(_) => Some((self.target, vault.owner_epoch.next())),
            VaultMoveDecision::Source => Some((self.source, vault.owner_epoch.next().next())),
        }
    }
}

impl SystemEntity for VaultMoveEntity {
    const KIND: &'static str = "ownership transfer entity";

    #[expect(clippy::expect_used, reason = "`check` or decoding has limited the count")]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.u64(self.id);
        writer.u64(self.source.0);
        writer.u64(self.target.0);
        writer.u16(u16::try_from(self.vaults.len()).expect("at most HAND_OVER_VAULTS_MAX"));
        for vault in &self.vaults {
            writer.raw(&vault.vault.to_bytes());
            writer.u64(vault.owner_epoch.0);
        }
        match &self.decision {
            VaultMoveDecision::Open => writer.u8(0),
            VaultMoveDecision::Target(tips) => {
                writer.u8(1);
                write_tips(tips, writer);
            }
            VaultMoveDecision::Source => writer.u8(2),
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<VaultMoveEntity, DecodeError> {
        let id = reader.u64("transfer ID")?;
        let source = ShardId(reader.u64("source")?);
        let target = ShardId(reader.u64("target")?);
        let vaults = read_list(reader, "vaults", (VAULTS_PER_MOVE_MAX, VAULT_LEN), |reader| {
            let vault = VaultRef::read_field(reader, "vault")?;
            Ok(MovingVault { vault, owner_epoch: OwnerEpoch(reader.u64("owner epoch")?) })
        })?;
        let decision = match reader.u8("decision")? {
            0 => VaultMoveDecision::Open,
            1 => VaultMoveDecision::Target(read_tips(reader)?),
            2 => VaultMoveDecision::Source,
            value => {
                return Err(DecodeError::UnknownValue { field: "decision", value: value.into() });
            }
        };
        if let VaultMoveDecision::Target(tips) = &decision
            && tips.len() != vaults.len()
        {
            let rule = "must be one for each vault";
            return Err(DecodeError::Invalid { field: "released tips", rule });
        }
        Ok(VaultMoveEntity { id, source, target, vaults, decision })
    }
}

/// Writes a count-prefixed list of vaults.
#[expect(clippy::expect_used, reason = "`check` or decoding has limited the count")]
pub(crate) fn write_vaults(vaults: &[VaultRef], out: &mut Writer<'_>) {
    out.u16(u16::try_from(vaults.len()).expect("a command names few vaults"));
    vaults.iter().for_each(|vault| out.raw(&vault.to_bytes()));
}

pub(crate) fn read_vaults(
    reader: &mut Reader<'_>,
    count_max: usize,
) -> Result<Vec<VaultRef>, DecodeError> {
    read_list(reader, "vaults", (count_max, VaultRef::LEN), |reader| {
        VaultRef::read_field(reader, "vault")
    })
}

/// Writes a count-prefixed list of released tips.
#[expect(clippy::expect_used, reason = "`check` or decoding has limited the count")]
fn write_tips(tips: &[ReleasedTip], writer: &mut Writer<'_>) {
    writer.u16(u16::try_from(tips.len()).expect("at most HAND_OVER_VAULTS_MAX"));
    for tip in tips {
        writer.u64(tip.height);
        writer.digest(&tip.block_hash);
    }
}

fn read_tips(reader: &mut Reader<'_>) -> Result<Vec<ReleasedTip>, DecodeError> {
    read_list(reader, "released tips", (VAULTS_PER_MOVE_MAX, 40), |reader| {
        let height = reader.u64("released height")?;
        Ok(ReleasedTip { height, block_hash: reader.digest("released block hash")? })
    })
}

impl Draft<'_> {
    pub(crate) fn vault_moves(&self) -> Result<Vec<VaultMoveEntity>, SystemFault> {
        self.list(VAULT_MOVE_PREFIX)
    }

    /// True if the shard is the source or the target of a transfer.
    pub(crate) fn is_handing_over(&self, shard: ShardId) -> Result<bool, SystemFault> {
        Ok(self.vault_moves()?.iter().any(|one| one.involves(shard)))
    }

    /// Rejects the command if the shard takes part in a transfer.
    pub(crate) fn check_no_vault_move(&self, shard: ShardId) -> Result<(), PlanError> {
        reject_if(self.is_handing_over(shard)?, SystemRejection::ShardTransferInProgress { shard })
    }

    /// Rejects the command if the vault is being transferred.
    pub(crate) fn check_not_moving(&self, vault: VaultRef) -> Result<(), PlanError> {
        let is_moving =
            |one: &VaultMoveEntity| one.vaults.iter().any(|moving| moving.vault == vault);
        let is_moving = self.vault_moves()?.iter().any(is_moving);
        reject_if(is_moving, SystemRejection::VaultMoving { vault })
    }
}

/// Name of the counter of transfer IDs, which the first transfer creates.
const VAULT_MOVE_SEQUENCE: &str = "handover";

/// Begins an ownership transfer of vaults to another shard on the same nodes. Until [`EndVaultMove`], the membership of
/// both shards is frozen and the vaults cannot be deleted.
///
/// Fields: `source u64 ‖ target u64 ‖ vault count u16 ‖ vaults 16`, strictly ascending.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BeginVaultMove {
    /// Shard that releases the vaults.
    pub source: ShardId,
    /// Shard that adopts the vaults.
    pub target: ShardId,
    /// Vaults to transfer, strictly ascending.
    pub vaults: Vec<VaultRef>,
}

impl MetadataCommand for BeginVaultMove {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_vaults(&self.vaults)
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.source.0);
        out.u64(self.target.0);
        write_vaults(&self.vaults, out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<BeginVaultMove, DecodeError> {
        let source = ShardId(reader.u64("source")?);
        let target = ShardId(reader.u64("target")?);
        Ok(BeginVaultMove { source, target, vaults: read_vaults(reader, VAULTS_PER_MOVE_MAX)? })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let BeginVaultMove { source, target, .. } = *self;
        if let Some(known) = draft.get::<VaultMoveEntity>(&vault_move_key(source))? {
            let is_this = known.target == target
                && known.vaults.iter().map(|moving| moving.vault).eq(self.vaults.iter().copied());
            reject_if(!is_this, SystemRejection::ShardTransferInProgress { shard: source })?;
            return Ok(SystemResult::VaultMoveBegun { id: known.id });
        }
        check_siblings(source, target, draft)?;
        draft.check_relocations(self)?;
        let vaults = self.vaults.iter().map(|&vault| movable(vault, source, draft));
        let vaults = vaults.collect::<Result<_, _>>()?;
        let counter = sequence_key(VAULT_MOVE_SEQUENCE);
        let id = draft.get::<SequenceEntity>(&counter)?.map_or(1, |counter| counter.next);
        draft.put(counter, &SequenceEntity { next: increment(id, "transfer ID")? });
        let decision = VaultMoveDecision::Open;
        let record = VaultMoveEntity { id, source, target, vaults, decision };
        draft.put(vault_move_key(source), &record);
        Ok(SystemResult::VaultMoveBegun { id })
    }
}

/// Checks that the number of vaults is within the limit and that they are strictly ascending.
pub(crate) fn check_vaults(vaults: &[VaultRef]) -> Result<(), InvalidCommand> {
    check_range("vaults", vaults.len() as u64, 1..=VAULTS_PER_MOVE_MAX as u64)?;
    match vaults.is_sorted_by(|one, next| one < next) {
        true => Ok(()),
        false => Err(InvalidCommand::VaultOrder),
    }
}

/// Rejects the command unless a transfer between these shards is possible.
fn check_siblings(source: ShardId, target: ShardId, draft: &Draft<'_>) -> Result<(), PlanError> {
    let mut nodes = Vec::new();
    for shard in [source, target] {
        let entity = settled_shard(shard, draft)?;
        draft.check_no_vault_move(shard)?;
        // Until its recovery ends, a newly adopted vault would be counted as lost.
        let is_recovering = draft.get::<RecoveryEntity>(&recovery_key(shard))?.is_some();
        reject_if(is_recovering, SystemRejection::ShardRecovers { shard })?;
        nodes.push(nodes_of(&entity));
    }
    let is_possible = source != target && nodes.first() == nodes.last();
    reject_if(!is_possible, SystemRejection::NotSiblings { from: source, to: target })
}

/// Returns the vault's entry for the record, or rejects the command if the vault cannot be transferred.
pub(crate) fn movable(
    vault: VaultRef,
    source: ShardId,
    draft: &Draft<'_>,
) -> Result<MovingVault, PlanError> {
    let VaultEntity { shard, state, owner_epoch, .. } = draft.vault(vault)?;
    reject_if(shard != source, SystemRejection::VaultElsewhere { vault, shard })?;
    match state {
        VaultState::Creating => Err(SystemRejection::VaultCreating { vault }.into()),
        VaultState::Deleting => Err(SystemRejection::VaultDeleting { vault }.into()),
        VaultState::Active | VaultState::Deleted => Ok(MovingVault { vault, owner_epoch }),
    }
}

/// Commits an ownership transfer to the target, or aborts it. Only this decision changes a vault's owner or epoch, so
/// each epoch is assigned once, to one shard.
///
/// Fields: `source u64 ‖ id u64 ‖ has tips u8 ‖ tip count u16 ‖ (height u64 ‖ block hash 32)*`; the count and the tips
/// only if there are some.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecideVaultMove {
    /// Source shard of the transfer to decide.
    pub source: ShardId,
    /// ID of the transfer.
    pub id: u64,
    /// The vaults' tips in the record's order, if every replica has confirmed that they are released. `None`: the
    /// source keeps them.
    pub released: Option<Vec<ReleasedTip>>,
}

impl MetadataCommand for DecideVaultMove {
    fn check(&self) -> Result<(), InvalidCommand> {
        let tips = self.released.as_ref().map_or(1, Vec::len) as u64;
        check_range("released vaults", tips, 1..=VAULTS_PER_MOVE_MAX as u64)
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.source.0);
        out.u64(self.id);
        out.flag(self.released.is_some());
        if let Some(tips) = &self.released {
            write_tips(tips, out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<DecideVaultMove, DecodeError> {
        let source = ShardId(reader.u64("source")?);
        let id = reader.u64("transfer ID")?;
        let released = match reader.flag("has tips")? {
            true => Some(read_tips(reader)?),
            false => None,
        };
        Ok(DecideVaultMove { source, id, released })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let DecideVaultMove { source, id, ref released } = *self;
        let record = draft.get::<VaultMoveEntity>(&vault_move_key(source))?;
        let mut record =
            record.filter(|record| record.id == id).ok_or(SystemRejection::NoVaultMove { id })?;
        if record.decision == VaultMoveDecision::Open {
            record.decision = match released {
                None => VaultMoveDecision::Source,
                Some(tips) if tips.len() == record.vaults.len() => {
                    VaultMoveDecision::Target(tips.clone())
                }
                Some(_) => return Err(SystemRejection::NoVaultMove { id }.into()),
            };
            assign_owners(&record, draft)?;
        }
        let owner = match record.decision {
            VaultMoveDecision::Target(_) => record.target,
            _ => source,
        };
        Ok(SystemResult::VaultMoveDecided { id, owner })
    }
}

/// Aborts every undecided transfer that involves one of these shards.
pub(crate) fn abort_undecided_transfers(
    shards: impl Fn(ShardId) -> bool,
    draft: &mut Draft<'_>,
) -> Result<(), SystemFault> {
    for mut record in draft.vault_moves()? {
        let is_concerned = shards(record.source) || shards(record.target);
        if is_concerned && record.decision == VaultMoveDecision::Open {
            record.decision = VaultMoveDecision::Source;
            assign_owners(&record, draft)?;
        }
    }
    Ok(())
}

/// Applies a decision: assigns each vault its next owner and epoch.
#[expect(clippy::expect_used, reason = "both callers have just set the decision")]
fn assign_owners(record: &VaultMoveEntity, draft: &mut Draft<'_>) -> Result<(), SystemFault> {
    let source = record.source;
    for moving in &record.vaults {
        let (shard, owner_epoch) = record.next_owner(moving).expect("it is decided");
        let key = vault_key(moving.vault);
        let entity: VaultEntity = draft.expect(&key)?;
        // A deleted vault does not count for its shard.
        if shard != source && entity.state != VaultState::Deleted {
            draft.uncount_vault(source)?;
            draft.count_vault(shard)?;
        }
        draft.delete(closing_key(shard));
        draft.put(key, &VaultEntity { shard, owner_epoch, ..entity });
    }
    draft.put(vault_move_key(source), record);
    Ok(())
}

/// Removes the record of a decided ownership transfer.
///
/// Fields: `source u64 ‖ id u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndVaultMove {
    /// Source shard of the transfer to end.
    pub source: ShardId,
    /// ID of the transfer.
    pub id: u64,
}

impl MetadataCommand for EndVaultMove {
    ledger_proof::fields!(source, id);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let (id, key) = (self.id, vault_move_key(self.source));
        let record = draft.get::<VaultMoveEntity>(&key)?.filter(|record| record.id == id);
        match record.map(|record| record.decision) {
            // The source may already have released the vaults, so the record must stay until the move is decided.
            Some(VaultMoveDecision::Open) => {
                return Err(SystemRejection::VaultMoveUndecided { id }.into());
            }
            Some(_) => draft.delete(key),
            None => {}
        }
        Ok(SystemResult::VaultMoveEnded { id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::{SIBLINGS, Script};

    #[test]
    fn transfer_begins_once_and_blocks_conflicting_changes() {
        let mut script = Script::new(SIBLINGS);
        script.run(
            "begin 1 3 1/0 1/2       => move 1
             begin 1 3 1/0 1/2       => move 1, nothing changed
             begin 1 3 1/0           => refused: shard 1 has an ownership transfer in progress
             begin 3 1 1/0           => refused: shard 3 has an ownership transfer in progress
             get handover/1          => 1: 1 to 3: 1/0@1 1/2@1 Open
             get vault/1/2           => vault 1/2 on 1 epoch 1 Active
             delete-vault 1/2        => refused: vault 1/2 is moving to another shard
             delete-namespace 1      => refused: vault 1/0 is moving to another shard
             change 1 epoch=1 add=2  => refused: shard 1 has an ownership transfer in progress
             change 3 epoch=1 add=2  => refused: shard 3 has an ownership transfer in progress
             close 3                 => refused: shard 3 has an ownership transfer in progress
             decide 1 id=1           => stays on 1
             end 1 id=1              => move 1 ended
             delete-vault 1/2        => vault 1/2 deleted",
        );
    }

    #[test]
    fn transfer_rejects_invalid_shards_and_vaults() {
        let mut script = Script::new(SIBLINGS);
        script.run(
            "begin 1 9 1/0     => refused: shard 9 is not a data shard of this cluster
             begin 0 1 1/0     => refused: shard 0 is not a data shard of this cluster
             begin 1 1 1/0     => refused: shards 1 and 1 must be distinct shards on the same nodes
             begin 1 2 1/0     => refused: shards 1 and 2 must be distinct shards on the same nodes
             begin 1 3 1/1     => refused: vault 1/1 belongs to shard 2
             begin 1 3 1/7     => refused: vault 1/7 does not exist
             vault 1 id=9      => vault 1/9 on 3 epoch 1 pending created
             begin 3 1 1/9     => refused: vault 1/9 is still being created
             delete-vault 1/2  => vault 1/2 deleted
             begin 1 3 1/2     => refused: vault 1/2 is being deleted
             deleted 1/2 epoch=1  => ended 1/2
             begin 1 3 1/2     => move 1",
        );
    }

    #[test]
    fn transfer_vault_list_is_bounded_and_sorted() {
        let (source, target) = (ShardId(1), ShardId(2));
        let is_legal = |vaults: &[u64]| {
            let vaults = vaults.iter().map(|vault| VaultRef::new(1, *vault)).collect();
            BeginVaultMove { source, target, vaults }.check().is_ok()
        };
        let most: Vec<u64> = (0..VAULTS_PER_MOVE_MAX as u64).collect();
        let more: Vec<u64> = (0..=VAULTS_PER_MOVE_MAX as u64).collect();
        assert!(is_legal(&[4]) && is_legal(&most));
        assert!(!is_legal(&[]) && !is_legal(&more) && !is_legal(&[2, 1]) && !is_legal(&[1, 1]));
    }

    #[test]
    fn transfer_commits_to_target_once() {
        let mut script = Script::new(SIBLINGS);
        script.run(
            "begin 1 3 1/0 1/2        => move 1
             decide 1 id=2 heights=4,5  => refused: no matching ownership transfer with ID 2
             decide 1 id=1 heights=4  => refused: no matching ownership transfer with ID 1
             end 1 id=1               => refused: ownership transfer 1 is not decided yet
             decide 1 id=1 heights=4,5  => goes to 3
             decide 1 id=1            => goes to 3, nothing changed
             get vault/1/0            => vault 1/0 on 3 epoch 2 Active
             get vault/1/2            => vault 1/2 on 3 epoch 2 Active
             get shard-vaults/1       => 0 vaults
             get shard-vaults/3       => 2 vaults
             keys shard-by-load/00000000000000000002  => shard-by-load/00000000000000000002/00000000000000000003
             get handover/1           => 1: 1 to 3: 1/0@1 1/2@1 Target 4 5
             end 1 id=1               => move 1 ended
             end 1 id=1               => move 1 ended, nothing changed
             get handover/1           => none
             begin 3 1 1/2            => move 2
             decide 1 id=1            => refused: no matching ownership transfer with ID 1",
        );
    }

    #[test]
    fn transfer_abort_skips_the_targets_epoch() {
        let mut script = Script::new(SIBLINGS);
        script.run(
            "begin 1 3 1/2            => move 1
             decide 1 id=1            => stays on 1
             decide 1 id=1 heights=4  => stays on 1, nothing changed
             get vault/1/2            => vault 1/2 on 1 epoch 3 Active
             get shard-vaults/1       => 2 vaults
             end 1 id=1               => move 1 ended",
        );
    }

    #[test]
    fn deleted_vaults_move_without_being_counted() {
        let mut script = Script::new(SIBLINGS);
        script.run(
            "delete-vault 1/2         => vault 1/2 deleted
             deleted 1/2 epoch=1      => ended 1/2
             get shard-vaults/1       => 1 vaults
             begin 1 3 1/2            => move 1
             decide 1 id=1 heights=4  => goes to 3
             get vault/1/2            => vault 1/2 on 3 epoch 2 Deleted
             get shard-vaults/1       => 1 vaults
             get shard-vaults/3       => 0 vaults",
        );
    }
}
