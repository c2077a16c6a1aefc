//! Relocation: moves vaults to a shard on other nodes, via a temporary transit shard.
//!
//! The transit shard is created on the source's nodes and takes ownership of the vaults there. Its replicas then move
//! to the target's nodes, where it transfers ownership to the target. Vaults are changed only by these two ownership
//! transfers.
//!
//! The next step is a function of the relocation record and the other entities of `_system`, so a new leader of
//! `_system` resumes where the previous one stopped.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::system_entity::{ShardEntity, SystemEntity, VaultEntity, shard_key, vault_key};
use ledger_types::{ShardId, VaultRef};

use crate::draft::{Draft, EntityView};
use crate::entity::{ShardVaultsEntity, shard_vaults_key};
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply};
use crate::result::{PlanError, SystemFault, SystemRejection, SystemResult, reject_if};
use crate::shards::{CloseShard, create_beside, nodes_of, settled_shard};
use crate::vault_move::{
    BeginVaultMove, VAULTS_PER_MOVE_MAX, check_vaults, movable, read_vaults, write_vaults,
};

/// Key prefix of relocation records.
pub const RELOCATION_PREFIX: &str = "relocation/";
/// Maximum number of concurrent relocations. Each has its own transit shard.
pub const RELOCATIONS_MAX: usize = 32;

/// Key of the record of a transit shard.
pub fn relocation_key(transit: ShardId) -> String {
    format!("{RELOCATION_PREFIX}{transit}")
}

/// A relocation in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RelocationEntity {
    /// Temporary shard that carries the vaults from the source's nodes to the target's.
    pub transit: ShardId,
    /// The shard that owned the vaults when the relocation began.
    pub source: ShardId,
    /// Shard that the vaults move to.
    pub target: ShardId,
    /// An ownership transfer begins only if its expected pause is at most this many milliseconds.
    pub pause_max_ms: u32,
    /// The vaults, in ascending order. They move together.
    pub vaults: Vec<VaultRef>,
}

/// The next step of a relocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RelocationStep {
    /// Begin this ownership transfer. It is rejected while either shard takes part in another.
    VaultMove(BeginVaultMove),
    /// Wait for the planner: the transit shard's replicas are not in place yet, or a membership change is in progress.
    Placement,
    /// End the relocation.
    End,
}

impl RelocationEntity {
    /// Returns the shard that the transit shard must currently be co-located with.
    pub fn neighbor(&self, view: &dyn EntityView) -> Result<ShardId, SystemFault> {
        let waiting = self.vaults_of(self.source, &Draft::new(view, 0))?;
        Ok(if waiting.is_empty() { self.target } else { self.source })
    }

    /// Returns the next step.
    pub fn next_step(&self, view: &dyn EntityView) -> Result<RelocationStep, SystemFault> {
        let (draft, neighbor) = (Draft::new(view, 0), self.neighbor(view)?);
        let (source, target) = match neighbor == self.source {
            true => (self.source, self.transit),
            false => (self.transit, self.target),
        };
        let vaults = self.vaults_of(source, &draft)?;
        if vaults.is_empty() {
            return Ok(RelocationStep::End);
        }
        let [from, to] =
            [source, target].map(|shard| draft.expect::<ShardEntity>(&shard_key(shard)));
        let (from, to) = (from?, to?);
        let is_placed =
            !from.is_changing() && !to.is_changing() && nodes_of(&from) == nodes_of(&to);
        Ok(match is_placed {
            true => RelocationStep::VaultMove(BeginVaultMove { source, target, vaults }),
            false => RelocationStep::Placement,
        })
    }

    /// Returns the relocation's vaults that the shard currently owns.
    pub(crate) fn vaults_of(
        &self,
        shard: ShardId,
        draft: &Draft<'_>,
    ) -> Result<Vec<VaultRef>, SystemFault> {
        let mut vaults = Vec::new();
        for &vault in &self.vaults {
            if draft.expect::<VaultEntity>(&vault_key(vault))?.shard == shard {
                vaults.push(vault);
            }
        }
        Ok(vaults)
    }

    /// True if this is one of the relocation's two ownership transfers.
    fn has_vault_move(&self, source: ShardId, target: ShardId) -> bool {
        [(self.source, self.transit), (self.transit, self.target)].contains(&(source, target))
    }
}

impl SystemEntity for RelocationEntity {
    const KIND: &'static str = "relocation entity";

    fn write(&self, writer: &mut Writer<'_>) {
        writer.u64(self.transit.0);
        writer.u64(self.source.0);
        writer.u64(self.target.0);
        writer.u32(self.pause_max_ms);
        write_vaults(&self.vaults, writer);
    }

    fn read(reader: &mut Reader<'_>) -> Result<RelocationEntity, DecodeError> {
        Ok(RelocationEntity {
            transit: ShardId(reader.u64("transit shard")?),
            source: ShardId(reader.u64("source")?),
            target: ShardId(reader.u64("target")?),
            pause_max_ms: reader.u32("longest pause")?,
            vaults: read_vaults(reader, VAULTS_PER_MOVE_MAX)?,
        })
    }
}

impl Draft<'_> {
    pub(crate) fn relocations(&self) -> Result<Vec<RelocationEntity>, SystemFault> {
        self.list(RELOCATION_PREFIX)
    }

    /// True if the shard is the transit shard of a relocation in progress. It receives no other vaults.
    pub(crate) fn is_transit(&self, shard: ShardId) -> Result<bool, SystemFault> {
        Ok(self.get_bytes(&relocation_key(shard))?.is_some())
    }

    /// Rejects an ownership transfer that involves a relocation's vaults or transit shard but is not one of its steps.
    pub(crate) fn check_relocations(&self, vault_move: &BeginVaultMove) -> Result<(), PlanError> {
        let BeginVaultMove { source, target, ref vaults } = *vault_move;
        for relocation in self.relocations()? {
            let is_own = relocation.has_vault_move(source, target);
            let other = vaults.iter().find(|vault| relocation.vaults.contains(vault) != is_own);
            let rejection = match other {
                Some(_) if is_own => SystemRejection::ShardRelocates { shard: relocation.transit },
                Some(&vault) => SystemRejection::VaultMoving { vault },
                None if !is_own && target == relocation.transit => {
                    SystemRejection::ShardRelocates { shard: target }
                }
                None => continue,
            };
            return Err(rejection.into());
        }
        Ok(())
    }
}

/// Begins a relocation of vaults to a shard on other nodes, and creates the transit shard.
///
/// Fields: `source u64 ‖ target u64 ‖ longest pause u32 ‖ vault count u16 ‖ vaults 16`, strictly ascending.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BeginRelocation {
    /// Shard that currently owns the vaults.
    pub source: ShardId,
    /// Shard that the vaults move to.
    pub target: ShardId,
    /// An ownership transfer begins only if its expected pause is at most this many milliseconds.
    pub pause_max_ms: u32,
    /// Vaults to relocate, strictly ascending.
    pub vaults: Vec<VaultRef>,
}

impl MetadataCommand for BeginRelocation {
    const ADDS_DATA: bool = true;

    fn check(&self) -> Result<(), InvalidCommand> {
        check_vaults(&self.vaults)
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.source.0);
        out.u64(self.target.0);
        out.u32(self.pause_max_ms);
        write_vaults(&self.vaults, out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<BeginRelocation, DecodeError> {
        Ok(BeginRelocation {
            source: ShardId(reader.u64("source")?),
            target: ShardId(reader.u64("target")?),
            pause_max_ms: reader.u32("longest pause")?,
            vaults: read_vaults(reader, VAULTS_PER_MOVE_MAX)?,
        })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let relocations = draft.relocations()?;
        for known in &relocations {
            if known.target == self.target && known.vaults == self.vaults {
                return Ok(SystemResult::RelocationBegun { transit: known.transit });
            }
            if let Some(&vault) = self.vaults.iter().find(|vault| known.vaults.contains(vault)) {
                return Err(SystemRejection::VaultMoving { vault }.into());
            }
        }
        if relocations.len() >= RELOCATIONS_MAX {
            let max = RELOCATIONS_MAX as u64;
            return Err(SystemRejection::TooManyRelocations { max }.into());
        }
        self.check_possible(draft)?;
        let source = settled_shard(self.source, draft)?;
        let transit = create_beside(&source, draft)?;
        draft.put(shard_vaults_key(transit), &ShardVaultsEntity { vaults: 0 });
        let BeginRelocation { source, target, pause_max_ms, ref vaults } = *self;
        let vaults = vaults.clone();
        let record = RelocationEntity { transit, source, target, pause_max_ms, vaults };
        draft.put(relocation_key(transit), &record);
        Ok(SystemResult::RelocationBegun { transit })
    }
}

impl BeginRelocation {
    /// Rejects the command if the target cannot receive the vaults, or if they cannot move.
    fn check_possible(&self, draft: &Draft<'_>) -> Result<(), PlanError> {
        let target = self.target;
        settled_shard(target, draft)?;
        reject_if(target == self.source, SystemRejection::SameShard { shard: target })?;
        reject_if(draft.is_transit(target)?, SystemRejection::ShardRelocates { shard: target })?;
        for &vault in &self.vaults {
            movable(vault, self.source, draft)?;
            draft.check_not_moving(vault)?;
        }
        Ok(())
    }
}

/// Ends a relocation, leaving the vaults on their current shard. An empty transit shard is removed with the record;
/// otherwise it becomes a regular data shard. Like [`CloseShard`], the command must be repeated in a large cluster.
///
/// Fields: `transit u64`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndRelocation {
    /// Transit shard of the relocation to end.
    pub transit: ShardId,
}

impl MetadataCommand for EndRelocation {
    ledger_proof::fields!(transit);

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let (transit, key) = (self.transit, relocation_key(self.transit));
        let ended = SystemResult::RelocationEnded { transit };
        let Some(record) = draft.get::<RelocationEntity>(&key)? else { return Ok(ended) };
        draft.check_no_vault_move(transit)?;
        let is_empty = record.vaults_of(transit, draft)?.is_empty();
        draft.delete(key.clone());
        if is_empty {
            let closed = CloseShard { shard: transit }.plan(draft)?;
            if matches!(closed, SystemResult::ShardClosing { .. }) {
                draft.put(key, &record);
                return Ok(closed);
            }
            return Ok(ended);
        }
        let ShardVaultsEntity { vaults } = draft.expect(&shard_vaults_key(transit))?;
        draft.list_by_load(vaults, transit)?;
        Ok(ended)
    }
}

#[cfg(test)]
mod tests;
