//! The replicated state machine: applies committed log entries and produces row writes and results.
//!
//! The ownership rule: entry `i` of shard `g` changes a vault if and only if the vault's row shows that `g` owns it in
//! the entry's epoch and that `i` has not been applied to it yet. The transactions that one entry commits to a vault
//! form one block.
//!
//! A batch is applied in three steps: decode the entries, load all rows that they read in one multi-get, and execute
//! them vault by vault. Apply reads only rows and entries, so every replica gets the same result from the same log.
//! Command bodies are opaque here; each command's module decodes its own.

// A panic here stops every replica of a shard, at every start (decision 0057).
#![cfg_attr(
    not(test),
    deny(
        clippy::arithmetic_side_effects,
        clippy::cast_possible_truncation,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::unreachable
    )
)]

pub(crate) mod block;
mod flush;
pub(crate) mod genesis;
pub(crate) mod loaded_vault;
pub(crate) mod operations;
pub(crate) mod output;
mod prove;
pub(crate) mod session_eviction;
mod sessions;
pub(crate) mod slots;
pub(crate) mod vault_batch;
mod vault_cache;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Mutex;

use ledger_proof::{EntryPosition, ReadFault};
use ledger_types::{OwnerEpoch, ShardId, VaultRef};

use crate::command::{CommandContext, CommandKind, PreparedCommand};
use crate::effects::{CommittedEntries, MembershipUpdate};
use crate::entry::{EntryData, EntryKind, LogEntry, TimeTrust};
use crate::rows::{ShardRow, shard_row_key};
use crate::view::{Family, RowWrite, StateView};
use block::BlockBuilder;
use loaded_vault::LoadedVault;
use session_eviction::SessionLimits;
use vault_batch::VaultBatch;
use vault_cache::VaultCache;

pub use crate::command::result::CommandResult;
pub use crate::core_config::ApplyConfig;
pub use crate::query::ProvedKey;
pub use crate::query::StateProof;
pub use genesis::genesis_rows;
pub use operations::{ConditionFailure, FailedCondition};
pub use output::{ApplyFault, ApplyOutput, CommandReply, NewBlock, RecordedCheckpoint};

/// The state machine of all shards of a node. One batch at a time: [`Applier::apply`], write the rows,
/// [`Applier::written`].
pub struct Applier {
    config: ApplyConfig,
    /// Cached rows of the shards that have applied entries.
    shards: BTreeMap<ShardId, ShardRow>,
    cache: VaultCache,
    /// The last batch has not been written yet, so the in-memory state is ahead of the store.
    is_ahead: bool,
}

impl Applier {
    /// Creates a state machine with an empty cache.
    pub fn new(config: ApplyConfig) -> Applier {
        let cache = VaultCache::new(config.tree_cache_bytes);
        Applier { config, shards: BTreeMap::new(), cache, is_ahead: false }
    }

    /// Applies entries of several shards as one batch, appending to `output`. `view` must include the writes of all
    /// earlier batches. After an error, call [`Applier::restart`].
    pub fn apply(
        &mut self,
        committed: &[CommittedEntries],
        view: &dyn StateView,
        output: &mut ApplyOutput,
    ) -> Result<(), ApplyFault> {
        self.apply_in(&SerialRunner, committed, view, output)
    }

    /// Like [`Applier::apply`], with the vaults of the batch in parallel. The result does not depend on `runner`.
    pub fn apply_in(
        &mut self,
        runner: &dyn JobRunner,
        committed: &[CommittedEntries],
        view: &dyn StateView,
        output: &mut ApplyOutput,
    ) -> Result<(), ApplyFault> {
        assert!(
            !self.is_ahead,
            "the previous batch must be written before the next one is applied"
        );
        self.is_ahead = true;
        let mut work = Work::new();
        let mut plans = Vec::with_capacity(committed.len());
        let known_level = self.config.known_level;
        for CommittedEntries { shard, entries, members } in committed {
            let entries: Result<Vec<_>, _> = entries
                .iter()
                .map(|entry| plan(*shard, entry, members, known_level, &mut work))
                .collect();
            plans.push((*shard, entries?));
        }
        if let Err(fault) = load_rows(&mut work, view) {
            if !skip_moved_vaults(&plans, &mut work, view)? {
                return Err(fault);
            }
            load_rows(&mut work, view)?;
        }
        for (shard, row) in distribute_commands(&mut self.shards, plans, &mut work, view)? {
            let (family, key) = (Family::Vaults, shard_row_key(shard));
            output.rows.push(RowWrite { family, key, value: Some(row) });
        }
        for (&vault, work) in &mut work {
            if let Some(state) = self.cache.take(vault) {
                work.batch.set_state(Some(state));
            }
        }
        self.run_all(work, view, runner, output)?;
        self.cache.flush_for_eviction(self.config.history_blocks, view, &mut output.rows)?;
        Ok(())
    }

    /// Applies the batch to every vault, in parallel if it is large enough, and collects the output in a deterministic
    /// order.
    #[expect(
        clippy::expect_used,
        clippy::indexing_slicing,
        reason = "job numbers index the slots, and only a panic poisons a lock"
    )]
    fn run_all(
        &mut self,
        work: Work,
        view: &dyn StateView,
        runner: &dyn JobRunner,
        output: &mut ApplyOutput,
    ) -> Result<(), ApplyFault> {
        let commands =
            |work: &VaultWork| -> usize { work.parts.iter().map(|part| part.commands.len()).sum() };
        let commands = work.values().map(commands).sum::<usize>();
        let config = self.config;
        type Slot = (VaultWork, Result<Option<Box<LoadedVault>>, ApplyFault>);
        let slots: Vec<Mutex<Slot>> =
            work.into_values().map(|work| Mutex::new((work, Ok(None)))).collect();
        let job = |number: usize| {
            let mut slot = slots[number].lock().expect("a panicking job aborts the batch");
            let (work, outcome) = &mut *slot;
            *outcome = run_vault(&config, work, view);
        };
        match slots.len() > 1 && commands >= PARALLEL_COMMANDS_MIN {
            true => runner.run(slots.len(), &job),
            false => SerialRunner.run(slots.len(), &job),
        }
        let mut replies = Vec::new();
        for slot in slots {
            let (work, outcome) = slot.into_inner().expect("a panicking job aborts the batch");
            let vault = work.batch.vault();
            if let Some(state) = outcome? {
                self.cache.put(vault, state);
            }
            output.erased.extend(work.output.erased);
            output.rows.extend(work.output.rows);
            output.blocks.extend(work.output.blocks);
            output.checkpoints.extend(work.output.checkpoints);
            replies.extend(work.replies);
        }
        replies.sort_unstable_by_key(|(ordinal, reply)| (*ordinal, reply.position));
        let are_single = replies.is_sorted_by(|(one, reply), (other, next)| {
            (one, reply.position) < (other, next.position)
        });
        assert!(are_single, "each command has one result");
        output.replies.extend(replies.into_iter().map(|(_, reply)| reply));
        Ok(())
    }

    /// Notifies the applier that the batch has been written, and trims the cache to its budget.
    pub fn written(&mut self) {
        assert!(self.is_ahead, "no batch is waiting to be written");
        self.is_ahead = false;
        self.cache.trim();
    }

    /// Resets after an error or a panic: discards the unwritten batch and all cached state.
    pub fn restart(&mut self) {
        *self = Applier::new(self.config);
    }

    /// Evicts a shard and vaults from the cache because their rows are being replaced outside of apply.
    pub fn forget(&mut self, shard: ShardId, vaults: &[VaultRef]) {
        assert!(!self.is_ahead, "cannot evict state while a batch is unwritten");
        self.shards.remove(&shard);
        for &vault in vaults {
            self.cache.take(vault);
        }
    }

    /// Bytes of vault states and trees in memory.
    pub fn memory_bytes(&self) -> usize {
        self.cache.memory_bytes()
    }
}

/// Runs the independent jobs of a batch, possibly in parallel. The state machine itself starts no threads.
pub trait JobRunner: Sync {
    /// Calls `job` with every number below `count`, once each and in any order, and returns when all are done.
    fn run(&self, count: usize, job: &(dyn Fn(usize) + Sync));
}

/// Runs jobs sequentially on the calling thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct SerialRunner;

impl JobRunner for SerialRunner {
    fn run(&self, count: usize, job: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(job);
    }
}

/// Commands in a batch below which its vaults are applied sequentially: parallel jobs would cost more than they save.
const PARALLEL_COMMANDS_MIN: usize = 32;

/// A decoded entry: its commands by vault.
struct PlannedEntry {
    index: u64,
    term: u64,
    time_ns: u64,
    time_trust: TimeTrust,
    parts: BTreeMap<VaultRef, Vec<PlannedCommand>>,
    /// The shard's members from this entry on, if it changes them.
    members: Option<MembershipUpdate>,
}

struct PlannedCommand {
    position: u32,
    owner_epoch: OwnerEpoch,
    command: PreparedCommand,
}

/// The commands of one entry for one vault.
struct Part {
    /// The entry's index in the batch.
    ordinal: usize,
    shard: ShardId,
    /// The entry's log position and timestamp.
    position: EntryPosition,
    time_trust: TimeTrust,
    /// The entry was already applied. Only vaults that missed it apply it, and results are discarded.
    is_replay: bool,
    commands: Vec<PlannedCommand>,
}

/// The part of a batch that addresses one vault, and its output.
struct VaultWork {
    batch: VaultBatch,
    parts: Vec<Part>,
    output: ApplyOutput,
    /// Results with the batch indexes of their entries.
    replies: Vec<(usize, CommandReply)>,
}

impl VaultWork {
    fn new(vault: VaultRef) -> VaultWork {
        let (parts, output) = (Vec::new(), ApplyOutput::default());
        VaultWork { batch: VaultBatch::new(vault), parts, output, replies: Vec::new() }
    }
}

type Work = BTreeMap<VaultRef, VaultWork>;

/// Distributes the entries' commands to their vaults and updates the shards' rows. Returns the encoded rows.
fn distribute_commands(
    shards: &mut BTreeMap<ShardId, ShardRow>,
    plans: Vec<(ShardId, Vec<PlannedEntry>)>,
    work: &mut Work,
    view: &dyn StateView,
) -> Result<BTreeMap<ShardId, Vec<u8>>, ApplyFault> {
    let mut touched = BTreeMap::new();
    let mut ordinals = 0..;
    for (shard, entries) in plans {
        let row = shard_row(shards, shard, view)?;
        for (entry, ordinal) in entries.into_iter().zip(&mut ordinals) {
            let is_replay = entry.index <= row.applied_index;
            if !is_replay && row.applied_index.checked_add(1) != Some(entry.index) {
                let (applied, found) = (row.applied_index, entry.index);
                return Err(ApplyFault::Gap { shard, applied, found });
            }
            let PlannedEntry { index, term, time_ns, time_trust, parts, members } = entry;
            let position = EntryPosition { shard: shard.0, term, index, timestamp_ns: time_ns };
            for (vault, commands) in parts {
                let work = work.entry(vault).or_insert_with(|| VaultWork::new(vault));
                work.parts.push(Part { ordinal, shard, position, time_trust, is_replay, commands });
            }
            if !is_replay {
                (row.applied_index, row.applied_term) = (index, term);
                if let Some(members) = members {
                    row.conf_state = members.conf_state;
                    row.replicas = members.replicas;
                }
            }
        }
        touched.insert(shard, row.encode());
    }
    Ok(touched)
}

/// Applies a vault's parts, writes its tree pages if they are due, and moves its rows into its output. Returns the
/// state to keep.
fn run_vault(
    config: &ApplyConfig,
    work: &mut VaultWork,
    view: &dyn StateView,
) -> Result<Option<Box<LoadedVault>>, ApplyFault> {
    let vault = work.batch.vault();
    let limits = SessionLimits {
        retention_ns: config.session_retention_ns,
        rows_max: config.session_rows_max,
    };
    let VaultWork { batch, parts, output, replies } = work;
    for Part { ordinal, shard, position, time_trust, is_replay, commands } in std::mem::take(parts)
    {
        PartRun { shard, position, time_trust, limits, view }.part(batch, commands, output)?;
        let responses = output.replies.drain(..).map(|reply| (ordinal, reply));
        replies.extend(responses.filter(|_| !is_replay));
    }
    if batch.is_looked_up()
        && let Some(state) = batch.state()
        && !batch.is_purged()
        && (state.unflushed_blocks() >= config.tree_flush_blocks
            || state.unflushed_bytes() >= config.tree_flush_bytes)
    {
        let (state, rows) = (batch.state_mut(), &mut output.rows);
        state.flush(vault, config.history_blocks, view, rows)?;
    }
    let batch = std::mem::replace(batch, VaultBatch::new(vault));
    Ok(batch.finish(&mut output.rows))
}

fn shard_row<'a>(
    shards: &'a mut BTreeMap<ShardId, ShardRow>,
    shard: ShardId,
    view: &dyn StateView,
) -> Result<&'a mut ShardRow, ApplyFault> {
    match shards.entry(shard) {
        Entry::Occupied(known) => Ok(known.into_mut()),
        Entry::Vacant(place) => {
            let Some(value) = view.get(Family::Vaults, &shard_row_key(shard))? else {
                return Err(ApplyFault::UnknownShard(shard));
            };
            let corrupt = |_| ReadFault::Corrupt { what: "malformed shard row" };
            Ok(place.insert(ShardRow::decode(&value).map_err(corrupt)?))
        }
    }
}

/// Decodes an entry and registers the rows that its commands will read.
fn plan(
    shard: ShardId,
    entry: &LogEntry,
    members: &[MembershipUpdate],
    known_level: u16,
    work: &mut Work,
) -> Result<PlannedEntry, ApplyFault> {
    let LogEntry { index, term, kind, data, .. } = entry;
    let (index, term) = (*index, *term);
    let decode = |source| ApplyFault::Decode { shard, index, source };
    entry.verify(shard).map_err(decode)?;
    let nothing = |members| PlannedEntry {
        index,
        term,
        time_ns: 0,
        time_trust: TimeTrust::default(),
        parts: BTreeMap::new(),
        members,
    };
    if *kind != EntryKind::Normal {
        // Raft computes the new membership before the entry is applied (I8).
        let changed = members.iter().find(|changed| changed.index == index).cloned();
        return changed.map(|one| nothing(Some(one))).ok_or(ApplyFault::Members { shard, index });
    }
    if data.is_empty() {
        return Ok(nothing(None));
    }
    let data = EntryData::decode(data).map_err(decode)?;
    if data.feature_level > known_level {
        return Err(ApplyFault::FeatureLevel { shard, index, level: data.feature_level });
    }
    let mut parts: BTreeMap<VaultRef, Vec<PlannedCommand>> = BTreeMap::new();
    for (position, command) in (0u32..).zip(&data.commands) {
        let vault = command.vault;
        let batch = &mut work.entry(vault).or_insert_with(|| VaultWork::new(vault)).batch;
        let Some(kind) = CommandKind::from_code(command.kind) else {
            return Err(ApplyFault::UnknownCommand { shard, index, kind: command.kind });
        };
        let prepared = kind.prepare(command.body, batch).map_err(decode)?;
        let owner_epoch = command.owner_epoch;
        parts.entry(vault).or_default().push(PlannedCommand {
            position,
            owner_epoch,
            command: prepared,
        });
    }
    let (time_ns, time_trust) = (data.time_ns, TimeTrust::of(&data));
    Ok(PlannedEntry { index, term, time_ns, time_trust, parts, members: None })
}

/// Loads all registered rows of the batch, with one multi-get per column family.
fn load_rows(work: &mut Work, view: &dyn StateView) -> Result<(), ApplyFault> {
    let (mut latest, mut sessions) = (Vec::new(), Vec::new());
    for (vault, VaultWork { batch, .. }) in work.iter() {
        batch.slots.wanted(*vault, &mut latest);
        batch.sessions.wanted(&mut sessions);
    }
    let mut latest = view.multi_get(Family::Latest, &latest)?.into_iter();
    let mut sessions = view.multi_get(Family::Sessions, &sessions)?.into_iter();
    for VaultWork { batch, .. } in work.values_mut() {
        batch.slots.fill(&mut latest)?;
        batch.sessions.fill(&mut sessions)?;
    }
    assert!(
        latest.next().is_none() && sessions.next().is_none(),
        "multi-get must return one value per key"
    );
    Ok(())
}

/// Skips loading vaults whose commands are all decided by the shard's ownership table. These vaults have moved to
/// another shard, so corruption in them must not stop this one. Returns false if there are none.
fn skip_moved_vaults(
    plans: &[(ShardId, Vec<PlannedEntry>)],
    work: &mut Work,
    view: &dyn StateView,
) -> Result<bool, ApplyFault> {
    let mut stays: BTreeMap<VaultRef, bool> = BTreeMap::new();
    for (shard, entries) in plans {
        for (vault, commands) in entries.iter().flat_map(|entry| &entry.parts) {
            let replies = results_from_ownership_table(*shard, *vault, commands, view)?;
            *stays.entry(*vault).or_default() |= replies.is_none();
        }
    }
    stays.retain(|_, stays| !*stays);
    for &vault in stays.keys() {
        work.insert(vault, VaultWork::new(vault));
    }
    Ok(!stays.is_empty())
}

/// Returns the results of the commands if the shard's ownership table decides them all without reading the vault.
fn results_from_ownership_table(
    shard: ShardId,
    vault: VaultRef,
    commands: &[PlannedCommand],
    view: &dyn StateView,
) -> Result<Option<Vec<CommandResult>>, ReadFault> {
    let Some(line) = VaultBatch::new(vault).stored_owned_row(shard, view)? else { return Ok(None) };
    let reply = |PlannedCommand { command, owner_epoch, .. }: &PlannedCommand| {
        let is_possible = command.scope().includes(shard, vault);
        is_possible.then(|| command.result_from_ownership(line, *owner_epoch)).flatten()
    };
    Ok(commands.iter().map(reply).collect())
}

/// Execution of one vault's part of one entry.
struct PartRun<'a> {
    shard: ShardId,
    /// The entry's log position and timestamp.
    position: EntryPosition,
    time_trust: TimeTrust,
    limits: SessionLimits,
    view: &'a dyn StateView,
}

impl PartRun<'_> {
    /// Executes the entry's commands for the vault.
    fn part(
        &self,
        batch: &mut VaultBatch,
        commands: Vec<PlannedCommand>,
        output: &mut ApplyOutput,
    ) -> Result<(), ApplyFault> {
        let index = self.position.index;
        if !batch.is_looked_up() {
            match LoadedVault::load(batch.vault(), self.view) {
                Ok(state) => batch.set_state(state),
                Err(fault) => {
                    let results = results_from_ownership_table(
                        self.shard,
                        batch.vault(),
                        &commands,
                        self.view,
                    )?;
                    for (command, result) in commands.iter().zip(results.ok_or(fault)?) {
                        let (shard, position) = (self.shard, command.position);
                        output.replies.push(CommandReply { shard, index, position, result });
                    }
                    return Ok(());
                }
            }
        }
        let is_applied =
            |state: &LoadedVault| state.row.owner == self.shard && index <= state.row.applied_index;
        if batch.state().is_some_and(is_applied) {
            // The vault survived a rebuild of its shard. If the snapshot predates the vault's arrival, the ownership
            // table lacks the vault until this entry.
            batch.write_rows_again(&mut output.rows);
            return Ok(());
        }
        let was_purged = batch.is_purged();
        let was_released = batch.state().is_some_and(|state| state.row.is_released);
        let mut block = None;
        for command in commands {
            let PlannedCommand { position, owner_epoch, .. } = command;
            let result = match self.rejection(batch, &command)? {
                Some(result) => result,
                None => command.command.apply(&mut CommandContext {
                    entry: self.position,
                    time_trust: self.time_trust,
                    position,
                    owner_epoch,
                    batch,
                    block: &mut block,
                    limits: self.limits,
                    output,
                    view: self.view,
                })?,
            };
            output.replies.push(CommandReply { shard: self.shard, index, position, result });
        }
        if let Some(block) = block.filter(|block: &BlockBuilder| !block.is_empty()) {
            block.seal(batch, self.limits, self.view, output)?;
        }
        // Erase last, so that no write of this entry follows the erasure, not even its block.
        if batch.is_purged() && !was_purged {
            batch.erase(output);
        }
        // A released vault is frozen in the state that its replicas confirmed.
        let is_changeable = |state: &LoadedVault| {
            state.row.owner == self.shard && !(was_released && state.row.is_released)
        };
        if batch.state().is_some_and(is_changeable) {
            batch.state_mut().row.applied_index = index;
        }
        Ok(())
    }

    /// Checks the ownership rule and returns the rejection, if any. The shard's ownership table takes precedence,
    /// because the vault's row may already have a higher owner epoch.
    fn rejection(
        &self,
        batch: &VaultBatch,
        command: &PlannedCommand,
    ) -> Result<Option<CommandResult>, ApplyFault> {
        let scope = command.command.scope();
        if !scope.includes(self.shard, batch.vault()) {
            return Ok(Some(CommandResult::UnknownVault));
        }
        if scope.changes_owner {
            return Ok(None);
        }
        let wrong_shard = |owner_epoch| Ok(Some(CommandResult::WrongShard { owner_epoch }));
        let row = batch.state().map(|state| &state.row);
        let Some(line) = batch.owned_row(self.shard, self.view)? else {
            return match row {
                // Another shard created the vault.
                Some(_) => wrong_shard(None),
                None => Ok((!scope.missing).then_some(CommandResult::UnknownVault)),
            };
        };
        if let Some(rejection) = command.command.result_from_ownership(line, command.owner_epoch) {
            return Ok(Some(rejection));
        }
        match row {
            None => Err(ReadFault::Corrupt { what: "owned vault has no row" }.into()),
            // A snapshot from a shard that owns the vault at a higher epoch has already been installed.
            Some(row) if row.owner != self.shard => wrong_shard(Some(row.owner_epoch)),
            Some(row) => {
                let is_rejected = row.status.is_deleted() && !scope.deleted;
                Ok(is_rejected.then_some(CommandResult::VaultDeleted))
            }
        }
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) use tests::harness as tests_harness;
