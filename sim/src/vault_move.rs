//! Vault moves between shards under faults.
//!
//! Simulates operators' move requests and clients' stale routing, and checks the ownership invariants. The moves
//! themselves are driven by the production controllers. Every command that they send to a shard is remembered and may
//! be proposed again at any later time.

use std::collections::{BTreeMap, BTreeSet};

use ledger_meta::commands::vault_move::VAULTS_PER_MOVE_MAX;
use ledger_meta::commands::{
    BeginRelocation, BeginVaultMove, CloseShard, CreateSibling, SystemCommand,
};
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_shard_core::effects::CommittedEntries;
use ledger_shard_core::entry::{Command, EntryData, LogEntry};
use ledger_shard_core::query;
use ledger_shard_core::rows::{OwnedRow, OwnedState, owned_rows_range, split_vault_row_key};
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::{OwnerEpoch, ShardId, VaultRef};

use crate::boot;
use crate::chance::{Chance, Purpose};
use crate::invariants::CheckResult;
use crate::workload::{EPOCH, Waiter};
use crate::world::{Phase, World};

/// Share of the moves, per million, that go to other nodes even though a shard on the same nodes exists.
const RELOCATION_PPM: u64 = 200_000;
/// Probability per poll, per million, that an earlier command is proposed again.
const COMMAND_REPLAY_PPM: u64 = 200_000;
/// The maximum write pause passed to relocations.
const PAUSE_MAX_MS: u32 = 500;
/// Number of shards beyond the initial ones at which operators stop splitting.
const EXTRA_SHARDS_MAX: usize = 3;

/// A shard and the epoch in which it owns a vault.
pub(crate) type Owner = (ShardId, OwnerEpoch);

/// The ownership history of all vaults.
pub(crate) struct VaultMoves {
    chance: Chance,
    /// Every owner that `_system` has given a vault, the current one last.
    owners: BTreeMap<VaultRef, Vec<Owner>>,
    /// Every command that was ever proposed for a move, with its shard.
    commands: BTreeSet<(ShardId, Vec<u8>)>,
    /// The owner of each vault in each epoch, according to the replicas' rows.
    seen: BTreeMap<(VaultRef, OwnerEpoch), ShardId>,
    /// For each vault, the newest entry of each shard's owned table on any replica.
    lines: BTreeMap<VaultRef, BTreeMap<ShardId, OwnedRow>>,
}

impl VaultMoves {
    pub(crate) fn new(seed: u64) -> VaultMoves {
        VaultMoves {
            chance: Chance::new(seed, Purpose::VaultMoves),
            owners: BTreeMap::from([(VaultRef::SYSTEM, vec![(ShardId::SYSTEM, EPOCH)])]),
            commands: BTreeSet::new(),
            seen: BTreeMap::new(),
            lines: BTreeMap::new(),
        }
    }

    /// The owner that `_system` names.
    pub(crate) fn owner(&self, vault: VaultRef) -> Owner {
        *self.owners[&vault].last().expect("a vault is recorded with its first owner")
    }

    /// The owner in a client's routing table, which is sometimes stale.
    pub(crate) fn cached_owner(&mut self, vault: VaultRef) -> Owner {
        match self.owners.get(&vault) {
            Some(owners) if self.chance.hits(100_000) => owners[self.chance.place(owners.len())],
            _ => self.owner(vault),
        }
    }

    /// Records the owner that `_system` names.
    pub(crate) fn record_owner(&mut self, vault: VaultRef, owner: Owner) {
        let owners = self.owners.entry(vault).or_default();
        if owners.last() != Some(&owner) {
            owners.push(owner);
        }
    }

    /// Remembers a command that the control plane has proposed, to propose it again later.
    pub(crate) fn remember(&mut self, shard: ShardId, command: &[u8]) {
        self.commands.insert((shard, command.to_vec()));
    }

    /// Checks the ownership invariants on the rows that a replica writes.
    pub(crate) fn written(&mut self, rows: &[RowWrite]) -> CheckResult {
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
            if !is_given {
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

impl World {
    /// True if these entries can make a shard adopt a vault that its node no longer has in the released state. Either
    /// another shard's corrupt state was replaced by an older one on this node, or the shard's own was, and it must
    /// adopt the vault again.
    pub(crate) fn may_lack_vault(&self, place: usize, committed: &CommittedEntries) -> bool {
        let CommittedEntries { shard, entries, .. } = committed;
        let replaced = &self.nodes[place].replaced;
        let is_other = |one: &ShardId| ![*shard, ShardId::SYSTEM].contains(one);
        let adopts_again = replaced.get(shard).is_some_and(|&last| adopts_until(entries, last));
        let may_lack = adopts_again || replaced.keys().any(is_other);
        self.swarm.moves_vaults && *shard != ShardId::SYSTEM && may_lack
    }

    /// True if a row belongs to a released vault whose owner has no replica at `place`. Such a vault is deleted after a
    /// grace period, and nothing repairs it until then.
    pub(crate) fn is_left_behind(&self, place: usize, family: Family, key: &[u8]) -> bool {
        let vault = match family {
            Family::Meta | Family::Raft => None,
            Family::Vaults => split_vault_row_key(key),
            _ => VaultRef::from_prefix(key),
        };
        let Some(vault) = vault else { return false };
        let (disk, owner) = (&self.nodes[place].disk, self.vault_moves.owner(vault));
        let row = query::stored_row(disk, vault);
        row.is_ok_and(|row| row.is_released && row.owner_epoch < owner.1)
            && !boot::shards(disk).contains(&owner.0)
    }

    /// Requests moves and replays old commands while faults are injected, and wakes idle shards afterwards.
    pub(crate) fn drive_vault_moves(&mut self) {
        match self.phase {
            Phase::Faults if self.swarm.moves_vaults => {
                self.repeat_command();
                self.request_move();
            }
            Phase::Recovering(_) => self.wake_idle_shards(),
            _ => {}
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
        let (chance, metadata) = (&mut self.vault_moves.chance, &self.metadata);
        if !chance.hits(self.swarm.move_requests) {
            return;
        }
        let chosen = &metadata.vaults[&chance.pick(&self.clients.vaults)];
        let (source, are_all) = (chosen.shard, chance.hits(300_000));
        let vaults = metadata.vaults.values().filter(|one| one.shard == source);
        let vaults = vaults.map(|one| one.vault).filter(|one| are_all || *one == chosen.vault);
        let vaults: Vec<VaultRef> = vaults.take(VAULTS_PER_MOVE_MAX).collect();
        let nodes_of = |shard: ShardId| -> BTreeSet<_> {
            metadata.shard(shard).iter().flat_map(|it| &it.replicas).map(|one| one.node).collect()
        };
        let others = metadata.shards[1..].iter().map(|shard| shard.id).filter(|id| *id != source);
        let (near, far): (Vec<_>, Vec<_>) =
            others.partition(|id| nodes_of(*id) == nodes_of(source));
        let may_relocate = !far.is_empty() && metadata.relocations.is_empty();
        let command = if may_relocate && (near.is_empty() || chance.hits(RELOCATION_PPM)) {
            let (target, pause_max_ms) = (chance.pick(&far), PAUSE_MAX_MS);
            SystemCommand::BeginRelocation(BeginRelocation { source, target, pause_max_ms, vaults })
        } else if near.is_empty() {
            return;
        } else {
            let target = chance.pick(&near);
            SystemCommand::BeginVaultMove(BeginVaultMove { source, target, vaults })
        };
        self.submit(&command);
    }

    /// Removes a shard if it is empty, or else creates a sibling, to which later requests move some of its vaults.
    pub(crate) fn split_or_close(&mut self, shard: ShardId) -> bool {
        let is_empty = self.metadata.vaults.values().all(|one| one.shard != shard);
        let has_room = self.metadata.shards.len() <= self.swarm.data_shards + EXTRA_SHARDS_MAX;
        let is_possible =
            self.swarm.moves_vaults && shard != ShardId::SYSTEM && (is_empty || has_room);
        if is_possible {
            self.submit(&match is_empty {
                true => SystemCommand::CloseShard(CloseShard { shard }),
                false => SystemCommand::CreateSibling(CreateSibling { shard }),
            });
        }
        is_possible
    }

    /// Proposes a no-op to idle shards that need an entry. Without requests, a shard would stay leaderless or led by a
    /// node with a skewed clock, and keep a corrupt row that only its next entry replaces. The command has no effect
    /// because no vault has an owner in epoch 0.
    fn wake_idle_shards(&mut self) {
        let (vault, body) = (self.clients.vaults[0], ReleaseVault.encode());
        let nothing = encoded(vault, OwnerEpoch(0), CommandKind::ReleaseVault, &body);
        let needs_entry = |shard: &ShardId| {
            let members = self.member_places(*shard);
            let leader = self.leader_place(*shard);
            let is_led_well = leader.is_some_and(|place| !self.has_wrong_clock(place));
            let has_better = members.iter().any(|place| !self.has_wrong_clock(*place));
            (!is_led_well && has_better) || members.iter().any(|place| self.is_doomed(*place))
        };
        let shards = self.metadata.shards[1..].iter().map(|shard| shard.id);
        let shards: Vec<ShardId> = shards.filter(needs_entry).collect();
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
            self.propose(place, shard, command, Waiter::Nobody);
        }
    }
}

#[cfg(test)]
mod tests;
