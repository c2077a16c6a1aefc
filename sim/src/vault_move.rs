//! Vault moves between shards under faults.
//!
//! Simulates operators' move requests and clients' stale routing, and checks the ownership invariants. Owners and
//! epochs are assigned only by production commands in the `_system` log; [`driver`] performs the steps between them.
//! Every command is remembered and may be proposed again at any later time.

mod directory;
mod driver;
mod relocations;

use std::collections::{BTreeMap, BTreeSet};

use ledger_meta::commands::vault_move::VaultMoveEntity;
use ledger_meta::commands::{BeginRelocation, BeginVaultMove, SystemCommand};
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_shard_core::effects::{CommittedEntries, Input};
use ledger_shard_core::entry::{Command, EntryData, LogEntry};
use ledger_shard_core::query;
use ledger_shard_core::rows::{OwnedRow, OwnedState, owned_rows_range};
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::{OwnerEpoch, ShardId, VaultRef};

use self::directory::Directory;
use self::driver::Task;
use crate::chance::{Chance, Purpose};
use crate::invariants::CheckResult;
use crate::members::ShardPlan;
use crate::swarm::Swarm;
use crate::workload::{EPOCH, Waiter};
use crate::world::{Phase, World};

/// Two shards whose replicas are colocated on the same nodes.
const SIBLINGS: [ShardId; 2] = [ShardId(1), ShardId(2)];
/// A third shard, whose replicas may be on any nodes.
const FAR: ShardId = ShardId(3);
/// Probability per poll, per million, that an operator requests a move.
const MOVE_REQUEST_PPM: u64 = 300_000;
/// Share of the moves, per million, that go to other nodes.
const RELOCATION_PPM: u64 = 200_000;
/// Probability per poll, per million, that an earlier command is proposed again.
const COMMAND_REPLAY_PPM: u64 = 200_000;
/// The maximum write pause passed to relocations. The simulator does not measure it.
const PAUSE_MAX_MS: u32 = 100;
/// Deadline of a command on a node, in milliseconds.
const DEADLINE_MS: u64 = 5_000;

/// A shard and the epoch in which it owns a vault.
pub(crate) type Owner = (ShardId, OwnerEpoch);

/// The owners of all vaults, and the moves in progress.
pub(crate) struct VaultMoves {
    is_on: bool,
    chance: Chance,
    /// The newest metadata seen on any replica of `_system`.
    directory: Directory,
    /// Every owner that `_system` has given a vault, the current one last.
    owners: BTreeMap<VaultRef, Vec<Owner>>,
    /// Every command that was ever proposed for a move, with its shard.
    commands: BTreeSet<(ShardId, Vec<u8>)>,
    /// IDs of the ownership transfers whose vaults may be released.
    releasing: BTreeSet<u64>,
    /// Driver state, by the driver's slot and the transfer's ID.
    tasks: BTreeMap<(usize, u64), Task>,
    /// The owner of each vault in each epoch, according to the replicas' rows.
    seen: BTreeMap<(VaultRef, OwnerEpoch), ShardId>,
    /// For each vault, the newest entry of each shard's owned table on any replica.
    lines: BTreeMap<VaultRef, BTreeMap<ShardId, OwnedRow>>,
}

impl VaultMoves {
    /// If vaults are to move, changes the cluster: two shards are on the same nodes, and a third one is on any.
    pub(crate) fn new(seed: u64, is_on: bool, swarm: &mut Swarm) -> VaultMoves {
        if is_on {
            let near = swarm.shards[1].clone();
            let far = swarm.shards.get(2).unwrap_or(&swarm.shards[0]).clone();
            swarm.shards.truncate(2);
            swarm.shards.extend([near, far]);
        }
        VaultMoves {
            is_on,
            chance: Chance::new(seed, Purpose::VaultMoves),
            directory: Directory::default(),
            owners: BTreeMap::new(),
            commands: BTreeSet::new(),
            releasing: BTreeSet::new(),
            tasks: BTreeMap::new(),
            seen: BTreeMap::new(),
            lines: BTreeMap::new(),
        }
    }

    /// True if vaults move in this run.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// The owner that `_system` names.
    pub(crate) fn owner(&self, vault: VaultRef) -> Owner {
        let owners = self.owners.get(&vault);
        let last = owners.and_then(|owners| owners.last().copied());
        // A vault is in the namespace of its first shard.
        last.unwrap_or((ShardId(vault.namespace.0), EPOCH))
    }

    /// The owner in a client's routing table, which is sometimes stale.
    pub(crate) fn cached_owner(&mut self, vault: VaultRef) -> Owner {
        match self.owners.get(&vault) {
            Some(owners) if self.chance.hits(100_000) => owners[self.chance.place(owners.len())],
            _ => self.owner(vault),
        }
    }

    /// True if the members of a shard must stay as they are.
    pub(crate) fn involves(&self, shard: ShardId) -> bool {
        self.directory.vault_moves.iter().any(|one| one.involves(shard))
    }

    /// Records the owner that `_system` names. Returns true if it changed.
    fn take_owner(&mut self, vault: VaultRef, owner: Owner) -> bool {
        let owners = self.owners.entry(vault).or_default();
        let is_new = owners.last() != Some(&owner);
        if is_new {
            owners.push(owner);
        }
        is_new
    }

    /// Checks the ownership invariants on the rows that a replica writes.
    pub(crate) fn written(&mut self, rows: &[RowWrite]) -> CheckResult {
        if !self.is_on {
            return Ok(());
        }
        let (from, _) = owned_rows_range(ShardId(0));
        let owned = |row: &&RowWrite| row.family == Family::Vaults && row.key[0] == from[0];
        for row in rows.iter().filter(owned) {
            let shard = row.key[1..9].try_into().expect("an owned table key contains a shard");
            let shard = ShardId(u64::from_be_bytes(shard));
            let vault =
                VaultRef::from_prefix(&row.key[9..]).expect("an owned table key contains a vault");
            if let Some(Ok(line)) = row.value.as_deref().map(OwnedRow::decode) {
                self.check_line(vault, shard, line)?;
            }
        }
        Ok(())
    }

    /// Each epoch of a vault has one owner, chosen by `_system`, and at most one shard accepts writes at a time: the
    /// old owner logs its release before the new one starts.
    fn check_line(&mut self, vault: VaultRef, shard: ShardId, line: OwnedRow) -> CheckResult {
        let epoch = line.owner_epoch;
        if line.state == OwnedState::Active {
            let owner = *self.seen.entry((vault, epoch)).or_insert(shard);
            if owner != shard {
                let detail = format!("vault {vault}, epoch {epoch}: {owner} and {shard}");
                return Err(("one owner per epoch", detail));
            }
            let owners = self.owners.get(&vault);
            let is_given = owners.is_some_and(|owners| owners.contains(&(shard, epoch)));
            if epoch != EPOCH && !is_given {
                let detail = format!("vault {vault}, epoch {epoch}: {shard} was never chosen");
                return Err(("owners are assigned", detail));
            }
        }
        let lines = self.lines.entry(vault).or_default();
        // A lagging replica repeats what others wrote before.
        if lines.get(&shard).is_some_and(|known| known.owner_epoch >= epoch) {
            return Ok(());
        }
        lines.insert(shard, line);
        let active = lines.values().filter(|line| line.state == OwnedState::Active);
        match active.count() {
            0 | 1 => Ok(()),
            _ => Err(("one owner at a time", format!("vault {vault}: {lines:?}"))),
        }
    }
}

fn encoded(vault: VaultRef, owner_epoch: OwnerEpoch, kind: CommandKind, body: &[u8]) -> Vec<u8> {
    Command { kind: kind as u8, vault, owner_epoch, body }.encode()
}

/// True if one of the entries up to an index lets its shard adopt a vault.
fn adopts_until(entries: &[LogEntry], last: u64) -> bool {
    let adopts = |entry: &LogEntry| {
        let is_adoption = |one: &Command<'_>| one.kind == CommandKind::AdoptVault as u8;
        EntryData::decode(&entry.data).is_ok_and(|data| data.commands.iter().any(is_adoption))
    };
    entries.iter().take_while(|entry| entry.index <= last).any(adopts)
}

fn encoded_system(command: &SystemCommand) -> Vec<u8> {
    let body = command.encode().expect("the steps of a move are legal");
    encoded(VaultRef::SYSTEM, EPOCH, CommandKind::System, &body)
}

impl World {
    /// True if a vault is moving and one of its two shards has another replica that is not intact. Each shard's budget
    /// counts only its own replicas, but the vault's rows pass through both.
    pub(crate) fn is_second_fault_of_moving(&self, place: usize) -> bool {
        let VaultMoves { directory, releasing, .. } = &self.vault_moves;
        let records = directory.vault_moves.iter().filter(|one| releasing.contains(&one.id));
        let mut shards = records.flat_map(|one| [one.source, one.target]);
        shards.any(|shard| self.is_second_fault(place, Some(shard)))
    }

    /// True if these entries can make a shard adopt a vault that its node no longer has in the released state. Either
    /// another shard's corrupt state was replaced by an older one on this node, or the shard's own was, and it must
    /// adopt the vault again.
    pub(crate) fn may_lack_vault(&self, place: usize, committed: &CommittedEntries) -> bool {
        let CommittedEntries { shard, entries, .. } = committed;
        let replaced = &self.nodes[place].replaced;
        let is_other = |one: &ShardId| ![*shard, ShardId::SYSTEM].contains(one);
        let adopts_again = replaced.get(shard).is_some_and(|&last| adopts_until(entries, last));
        let may_lack = adopts_again || replaced.keys().any(is_other);
        self.vault_moves.is_on && *shard != ShardId::SYSTEM && may_lack
    }

    /// Describes a move that has not ended.
    pub(crate) fn unfinished_move(&self) -> Option<String> {
        let Directory { vault_moves, relocations, .. } = &self.vault_moves.directory;
        if let Some(record) = vault_moves.first() {
            return Some(format!("vault move in progress: {record:?}"));
        }
        if let Some(record) = relocations.first() {
            return Some(format!("vault relocation in progress: {record:?}"));
        }
        let transit = self.plans.get(self.swarm.shards.len())?;
        Some(format!("shard {} is not removed", transit.shard))
    }

    /// Takes the next step of every move, and begins others.
    pub(crate) fn drive_vault_moves(&mut self) {
        if !self.vault_moves.is_on || self.phase == Phase::Setup {
            return;
        }
        for place in 0..self.nodes.len() {
            let known = self.vault_moves.directory.height;
            let row = query::stored_row(&self.nodes[place].disk, VaultRef::SYSTEM);
            if row.is_ok_and(|row| row.height > known)
                && let Ok(directory) = self.directory_at(place)
            {
                self.learn(&directory);
            }
        }
        match self.phase {
            Phase::Faults => {
                self.repeat_command();
                self.request_move();
            }
            _ => self.wake_idle_shards(),
        }
        self.place_transits();
        for place in 0..self.nodes.len() {
            self.drive_from(place);
        }
    }

    /// Adopts the metadata from a replica of `_system`, if it is newer.
    fn learn(&mut self, directory: &Directory) {
        let before = &self.vault_moves.directory;
        if directory.height <= before.height {
            return;
        }
        let is_over =
            |one: &&VaultMoveEntity| directory.vault_moves.iter().all(|other| other.id != one.id);
        self.counts.vault_moves += before.vault_moves.iter().filter(is_over).count() as u64;
        self.vault_moves.directory = directory.clone();
        for (&vault, &owner) in &directory.owners {
            if self.vault_moves.take_owner(vault, owner) {
                self.report(|| format!("vault {vault} belongs to {owner:?}"));
            }
        }
    }

    /// Replays an earlier command, simulating a stale driver or a delayed message.
    fn repeat_command(&mut self) {
        let vault_moves = &mut self.vault_moves;
        if vault_moves.commands.is_empty() || !vault_moves.chance.hits(COMMAND_REPLAY_PPM) {
            return;
        }
        let number = vault_moves.chance.place(vault_moves.commands.len());
        let command = vault_moves.commands.iter().nth(number).cloned();
        let (shard, command) = command.expect("there are more commands");
        self.propose_move(shard, command);
    }

    /// Simulates an operator's request to move one vault, or all vaults of its shard.
    fn request_move(&mut self) {
        let chance = &mut self.vault_moves.chance;
        if !chance.hits(MOVE_REQUEST_PPM) {
            return;
        }
        let known = &self.clients.vaults;
        let chosen = known[chance.place(known.len())].1;
        let (are_all, is_far, sibling) =
            (chance.hits(300_000), chance.hits(RELOCATION_PPM), SIBLINGS[chance.place(2)]);
        let source = self.vault_moves.owner(chosen).0;
        let is_meant = |vault: &VaultRef| are_all && self.vault_moves.owner(*vault).0 == source;
        let vaults = known.iter().map(|(_, vault)| *vault);
        let vaults = vaults.filter(|vault| *vault == chosen || is_meant(vault)).collect();
        let (target, is_far) = match SIBLINGS.iter().find(|one| **one != source) {
            Some(&other) if SIBLINGS.contains(&source) && !is_far => (other, false),
            _ if SIBLINGS.contains(&source) => (FAR, true),
            _ if source == FAR => (sibling, true),
            // The vault is in a transit shard.
            _ => return,
        };
        let command = match is_far {
            true if !self.vault_moves.directory.relocations.is_empty() => return,
            true => {
                let pause_max_ms = PAUSE_MAX_MS;
                let begin = BeginRelocation { source, target, pause_max_ms, vaults };
                SystemCommand::BeginRelocation(begin)
            }
            false if !self.are_ready(source, target) => return,
            false => SystemCommand::BeginVaultMove(BeginVaultMove { source, target, vaults }),
        };
        self.report(|| format!("operator requests {command:?}"));
        self.propose_move(ShardId::SYSTEM, encoded_system(&command));
    }

    /// Proposes a no-op to idle shards that need an entry. Without requests, a shard would stay leaderless or led by a
    /// node with a skewed clock, and keep a corrupt row that only its next entry replaces. The command has no effect
    /// because no vault has an owner in epoch 0.
    fn wake_idle_shards(&mut self) {
        let (vault, body) = (self.clients.vaults[0].1, ReleaseVault.encode());
        let nothing = encoded(vault, OwnerEpoch(0), CommandKind::ReleaseVault, &body);
        let needs_entry = |plan: &&ShardPlan| {
            let mut members = plan.members.keys();
            let leader = self.leader_place(plan.shard);
            let is_led_well = leader.is_some_and(|place| !self.has_wrong_clock(place));
            let has_better = members.clone().any(|place| !self.has_wrong_clock(*place));
            (!is_led_well && has_better) || members.any(|place| self.is_doomed(*place))
        };
        let shards = self.plans.iter().filter(|plan| plan.shard != ShardId::SYSTEM);
        let shards: Vec<ShardId> = shards.filter(needs_entry).map(|plan| plan.shard).collect();
        for shard in shards {
            self.propose_move(shard, nothing.clone());
        }
    }

    /// Proposes a command to the shard's leader, if there is one, and ignores the result.
    fn propose_move(&mut self, shard: ShardId, command: Vec<u8>) {
        for place in 0..self.nodes.len() {
            self.open(place, shard, true);
        }
        if let Some(place) = self.leader_place(shard) {
            self.propose_at(place, shard, command);
        }
    }

    /// Proposes a command on this node, whether it leads the shard or not.
    fn propose_at(&mut self, place: usize, shard: ShardId, command: Vec<u8>) {
        self.vault_moves.commands.insert((shard, command.clone()));
        let token = self.clients.token(place, Waiter::Nobody);
        let deadline_ms = self.nodes[place].clock.now(self.now).monotonic_ms + DEADLINE_MS;
        self.give(place, Input::Propose { shard, token, command, deadline_ms });
    }

    /// True if the replicas of two shards are on the same nodes, and none is joining or leaving.
    fn are_colocated(&self, one: ShardId, other: ShardId) -> bool {
        let is_still = |plan: &&ShardPlan| plan.change.is_none() && plan.learner.is_none();
        let one = self.plan_of(one).filter(is_still);
        let other = self.plan_of(other).filter(is_still);
        one.zip(other).is_some_and(|(one, other)| one.members.keys().eq(other.members.keys()))
    }

    /// True if every node of two shards could confirm a release now. Production checks this with a dry run.
    fn can_confirm(&self, one: ShardId, other: ShardId) -> bool {
        let has_all = |shard| self.plan_of(shard).is_some_and(|plan| self.has_all_copies(plan));
        self.are_colocated(one, other) && has_all(one) && has_all(other)
    }

    /// True if an ownership transfer between two shards could begin now.
    fn are_ready(&self, one: ShardId, other: ShardId) -> bool {
        let is_busy = |shard| self.vault_moves.involves(shard);
        !is_busy(one) && !is_busy(other) && self.can_confirm(one, other)
    }
}

#[cfg(test)]
mod tests;
