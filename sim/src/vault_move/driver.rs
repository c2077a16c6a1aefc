//! The ownership transfer driver, run by each node that believes it leads `_system`.
//!
//! Follows the same order as `src/cluster/vault_move/drive.rs`: release, confirm, decide, adopt, end. A driver starts
//! from the records in its node's replica, which may be stale, and its process may crash after any step. A shard adopts
//! a vault only after `_system` has assigned it.

use std::collections::BTreeMap;

use ledger_meta::commands::vault_move::{MovingVault, VaultMoveDecision, VaultMoveEntity};
use ledger_meta::commands::{DecideVaultMove, EndVaultMove, SystemCommand};
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::adopt_vault::{AdoptVault, ReleasedTip};
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_shard_core::effects::Role;
use ledger_shard_core::query::{self, QueryError};
use ledger_types::ShardId;

use super::directory::Directory;
use super::{encoded, encoded_system};
use crate::clock::Micros;
use crate::disk::{CORRUPTION, Disk};
use crate::world::{Phase, Sabotage, World};

/// Timeout for confirmation by all nodes, after which the source keeps its vaults.
const CONFIRM_TIMEOUT_US: Micros = 3_000_000;
/// Probability, per million, that the driver's process crashes after a step.
const CRASHES: u64 = 20_000;

/// A driver's in-memory state for one transfer. Its successor starts from scratch.
pub(super) struct Task {
    since: Micros,
    /// The target's last committed entry when the task began. A node applies it before it confirms.
    target_index: u64,
    /// Confirmations by slot.
    confirmed: BTreeMap<usize, Confirmation>,
}

/// A node's report of its released vaults.
struct Confirmation {
    /// Boot number of the reporting process.
    boot: u64,
    /// Released tip of each vault in the ownership transfer.
    tips: Vec<ReleasedTip>,
    is_durable: bool,
}

/// The decision proposed to `_system`: the tips if all nodes have confirmed them, or `None` if the source keeps its
/// vaults.
type Decision = Option<Vec<ReleasedTip>>;

impl World {
    /// Advances every vault move known to the node in slot `place`, if that node leads `_system`.
    pub(super) fn drive_from(&mut self, place: usize) {
        let Some(directory) = self.led_directory(place) else {
            return self.vault_moves.tasks.retain(|(at, _), _| *at != place);
        };
        let is_recorded = |id: &u64| directory.vault_moves.iter().any(|one| one.id == *id);
        self.vault_moves.tasks.retain(|(at, id), _| *at != place || is_recorded(id));
        let mut is_step = false;
        for record in &directory.vault_moves {
            is_step = true;
            match record.decision {
                VaultMoveDecision::Open => self.decide(place, record),
                VaultMoveDecision::Target(_) | VaultMoveDecision::Source => {
                    self.adopt(place, record);
                }
            }
        }
        for relocation in &directory.relocations {
            if let Some(command) = self.next_command(place, relocation) {
                is_step = true;
                self.propose_system(place, &command);
            }
        }
        if is_step && self.phase == Phase::Faults && self.vault_moves.chance.hits(CRASHES) {
            self.crash_driver(place);
        }
    }

    /// The metadata on a node that leads `_system`; `None` if it does not lead, or cannot read it.
    fn led_directory(&mut self, place: usize) -> Option<Directory> {
        let node = &self.nodes[place];
        let seen = node.seen(ShardId::SYSTEM).filter(|_| node.pauses == 0)?;
        if seen.role != Role::Leader {
            return None;
        }
        match self.directory_at(place) {
            Ok(directory) => {
                self.learn(&directory);
                Some(directory)
            }
            Err(QueryError::Fault(fault)) if fault == CORRUPTION => {
                self.unreadable(place, ShardId::SYSTEM);
                None
            }
            Err(_) => None,
        }
    }

    fn crash_driver(&mut self, place: usize) {
        let chance = &mut self.vault_moves.chance;
        let (for_us, pick) = (1 + chance.below(1_000_000), chance.below(u64::MAX));
        self.counts.drivers_crashed += u64::from(self.crash_for(place, for_us, pick, false));
    }

    fn propose_system(&mut self, place: usize, command: &SystemCommand) {
        self.propose_at(place, ShardId::SYSTEM, encoded_system(command));
    }

    /// Releases the vaults, collects confirmations, and proposes the ownership decision to `_system`.
    fn decide(&mut self, place: usize, record: &VaultMoveEntity) {
        let VaultMoveEntity { id, source, target, .. } = *record;
        let task = self.vault_moves.tasks.remove(&(place, id));
        let mut task = task.unwrap_or_else(|| Task {
            since: self.now,
            target_index: self.checker.last_committed(target),
            confirmed: BTreeMap::new(),
        });
        let is_under_way = self.vault_moves.releasing.contains(&id);
        let decision = match is_under_way || self.can_confirm(source, target) {
            true => {
                self.vault_moves.releasing.insert(id);
                self.release(record, &mut task)
            }
            // Abort: a delayed command began the transfer during a membership change, which the simulated `_system`
            // does not see, or while a replica is corrupt.
            false => Some(None),
        };
        self.vault_moves.tasks.insert((place, id), task);
        if let Some(released) = decision {
            let command = DecideVaultMove { source, id, released };
            self.propose_system(place, &SystemCommand::DecideVaultMove(command));
        }
    }

    /// Releases the vaults and collects every node's confirmation. Returns `None` if there is nothing to decide yet.
    fn release(&mut self, record: &VaultMoveEntity, task: &mut Task) -> Option<Decision> {
        for &MovingVault { vault, owner_epoch } in &record.vaults {
            let body = ReleaseVault.encode();
            let release = encoded(vault, owner_epoch, CommandKind::ReleaseVault, &body);
            self.propose_move(record.source, release);
        }
        let places: Vec<usize> = self.plan_of(record.source)?.members.keys().copied().collect();
        for &place in &places {
            self.open(place, record.target, true);
            self.confirm(place, record, task);
        }
        let is_early = self.options.sabotage == Some(Sabotage::EarlyDecision);
        let durable = task.confirmed.iter().filter(|(_, one)| one.is_durable || is_early);
        let durable: BTreeMap<usize, &Vec<ReleasedTip>> =
            durable.map(|(&place, one)| (place, &one.tips)).collect();
        let tips = durable.values().next().copied();
        let is_confirmed = places.iter().all(|place| durable.contains_key(place))
            || (is_early && !durable.is_empty());
        if is_confirmed && durable.values().any(|other| Some(*other) != tips) {
            let detail = format!("replicas have different states of {:?}", record.vaults);
            self.fail("identical released state", detail);
            return None;
        }
        let is_late = self.now > task.since + CONFIRM_TIMEOUT_US;
        let chance = &mut self.vault_moves.chance;
        match is_confirmed && !chance.hits(200_000) {
            true => Some(tips.cloned()),
            false if is_confirmed || is_late || chance.hits(20_000) => Some(None),
            false => None,
        }
    }

    /// A node reports its tips at one poll, and confirms their durability at the next.
    fn confirm(&mut self, place: usize, record: &VaultMoveEntity, task: &mut Task) {
        let node = &mut self.nodes[place];
        let boot = node.boot;
        let Some(process) = node.awake() else { return };
        let applied = process.core.status(record.target).map_or(0, |status| status.applied);
        let before = task.confirmed.get(&place);
        if before.is_some_and(|one| one.is_durable) || applied < task.target_index {
            return;
        }
        let tips = record.vaults.iter().map(|one| released_tip(&node.disk, record.source, one));
        let Some(tips) = tips.collect::<Option<Vec<ReleasedTip>>>() else { return };
        let is_durable = before.is_some_and(|one| one.boot == boot);
        if is_durable {
            node.disk.sync();
        }
        task.confirmed.insert(place, Confirmation { boot, tips, is_durable });
    }

    /// Has the next owner adopt the vaults, and ends the transfer once a quorum of its replicas has done so.
    fn adopt(&mut self, place: usize, record: &VaultMoveEntity) {
        if self.is_adopted(record) {
            let end = EndVaultMove { source: record.source, id: record.id };
            return self.propose_system(place, &SystemCommand::EndVaultMove(end));
        }
        let tips: &[ReleasedTip] = match &record.decision {
            VaultMoveDecision::Target(tips) => tips,
            _ => &[],
        };
        for (number, moving) in record.vaults.iter().enumerate() {
            let (shard, epoch) = record.next_owner(moving).expect("the vault move is decided");
            let body = AdoptVault { released: tips.get(number).copied(), log_epoch: 0 }.encode();
            self.propose_move(shard, encoded(moving.vault, epoch, CommandKind::AdoptVault, &body));
        }
    }

    fn is_adopted(&self, record: &VaultMoveEntity) -> bool {
        let owner = match record.decision {
            VaultMoveDecision::Target(_) => record.target,
            _ => record.source,
        };
        let Some(plan) = self.plan_of(owner) else { return false };
        let has_taken = |place: &&usize| {
            let node = &self.nodes[**place];
            let is_taken = |moving: &MovingVault| {
                let epoch = record.next_owner(moving).map(|(_, epoch)| epoch);
                let row = query::stored_row(&node.disk, moving.vault).ok();
                row.map(|row| row.owner_epoch) >= epoch
            };
            node.process.is_some() && record.vaults.iter().all(is_taken)
        };
        2 * plan.members.keys().filter(has_taken).count() > plan.members.len()
    }
}

/// The tip of a vault on a disk, if it was released as the record specifies.
fn released_tip(disk: &Disk, source: ShardId, moving: &MovingVault) -> Option<ReleasedTip> {
    let row = query::stored_row(disk, moving.vault).ok()?;
    let is_it = row.is_released && (row.owner, row.owner_epoch) == (source, moving.owner_epoch);
    is_it.then_some(ReleasedTip { height: row.height, block_hash: row.block_hash })
}
