//! The state machine of a node with `_system` and two data shards, on rows in memory.

use ledger_meta_commands::FIRST_OWNER_EPOCH;
use ledger_proof::system_entity::SystemEntity;
use ledger_proof::{EntryPosition, ReadFault};
use ledger_shard_core::apply::{
    Applier, ApplyConfig, ApplyFault, ApplyOutput, CommandResult, genesis_rows,
};
use ledger_shard_core::command::{CommandKind, check_command, check_entry_data};
use ledger_shard_core::effects::CommittedEntries;
use ledger_shard_core::entry::{Command, EntryBuilder, EntryKind, FEATURE_LEVEL, LogEntry};
use ledger_shard_core::query;
use ledger_shard_core::quorum_recovery::QuorumRecovery;
use ledger_shard_core::rows::{Family, ShardRow, VaultRow, shard_row_key, vault_row_key};
use ledger_shard_core::view::{MemoryRows, RowWrite};
use ledger_types::{ReplicaId, ShardId, VaultRef};

pub(super) const SECOND_NS: u64 = 1_000_000_000;
/// Time of the first entries.
pub(super) const START_NS: u64 = 1_700_000_000 * SECOND_NS;
/// Term and index at which every log begins.
const FIRST_POSITION: u64 = 5;

/// The timestamp and time flags of the next entries.
pub(super) struct Clock {
    pub time_ns: u64,
    pub is_agreed: bool,
    pub is_guess: bool,
}

pub(super) struct Node {
    /// The rows as of the last batch.
    pub rows: MemoryRows,
    pub applier: Applier,
    pub clock: Clock,
    /// The results of the last batch.
    pub results: Vec<CommandResult>,
    last_index: [u64; 3],
    /// The shard and the commands of the entry being built.
    entry: Option<(ShardId, Vec<Vec<u8>>)>,
    batch: Vec<CommittedEntries>,
    has_adoption: bool,
}

impl Node {
    pub(super) fn new(config: ApplyConfig) -> Node {
        let mut rows = MemoryRows::default();
        let (term, index) = (FIRST_POSITION, FIRST_POSITION);
        let row = ShardRow { applied_index: index, applied_term: term, ..ShardRow::default() };
        rows.write((0..3).map(|shard| RowWrite {
            family: Family::Vaults,
            key: shard_row_key(ShardId(shard)),
            value: Some(row.encode()),
        }));
        let position = EntryPosition { shard: 0, term, index, timestamp_ns: START_NS };
        rows.write(genesis_rows(VaultRef::SYSTEM, FIRST_OWNER_EPOCH, position));
        Node {
            rows,
            applier: Applier::new(config),
            clock: Clock { time_ns: START_NS, is_agreed: true, is_guess: false },
            results: Vec::new(),
            last_index: [index; 3],
            entry: None,
            batch: Vec::new(),
            has_adoption: false,
        }
    }

    pub(super) fn row(&self, vault: VaultRef) -> Option<VaultRow> {
        query::stored_row(&self.rows, vault).ok()
    }

    /// Returns all vaults that have a row in the store, including purged vaults.
    pub(super) fn vaults(&self) -> Vec<(VaultRef, VaultRow)> {
        let mut vaults = Vec::new();
        query::each_vault(&self.rows, &mut |vault, row| vaults.push((vault, row.clone())))
            .expect("rows in memory can be scanned");
        vaults
    }

    /// Reads an entity of the `_system` vault.
    pub(super) fn entity<E: SystemEntity>(&self, key: &str) -> Option<E> {
        let read = query::entity(&self.rows, VaultRef::SYSTEM, key, None, 0);
        let (_, entity) = read.expect("_system can be read");
        entity.map(|entity| E::decode(&entity.value).expect("commands store valid entities"))
    }

    /// Adds a command to the current entry, unless a follower would reject it.
    pub(super) fn propose(&mut self, shard: ShardId, command: Command<'_>) {
        if check_command(&command).is_err() {
            return;
        }
        if self.entry.as_ref().is_some_and(|(current, _)| *current != shard) {
            self.end_entry();
        }
        self.has_adoption |= command.kind == CommandKind::AdoptVault as u8;
        self.entry.get_or_insert((shard, Vec::new())).1.push(command.encode());
    }

    pub(super) fn end_entry(&mut self) {
        let Some((shard, commands)) = self.entry.take() else { return };
        let mut builder = EntryBuilder::new(ReplicaId(1), self.clock.time_ns)
            .under(FEATURE_LEVEL, self.clock.is_agreed)
            .guessed(self.clock.is_guess);
        for command in &commands {
            builder.push(command);
        }
        let data = builder.finish();
        check_entry_data(&data, FEATURE_LEVEL).expect("each command was checked");
        let last_index = &mut self.last_index[shard.0 as usize];
        *last_index += 1;
        let (index, term, kind) = (*last_index, FIRST_POSITION, EntryKind::Normal);
        let entries = vec![LogEntry { index, term, kind, data, checksum: None }];
        self.batch.push(CommittedEntries { shard, entries, members: Vec::new() });
    }

    /// Applies the entries so far, and writes their rows.
    pub(super) fn end_batch(&mut self) {
        self.end_entry();
        let batch = std::mem::take(&mut self.batch);
        let has_adoption = std::mem::take(&mut self.has_adoption);
        let mut output = ApplyOutput::default();
        match self.applier.apply(&batch, &self.rows, &mut output) {
            Ok(()) => {
                self.rows.erase(&output.erased);
                self.rows.write(output.rows);
                self.applier.written();
                self.results = output.replies.into_iter().map(|reply| reply.result).collect();
            }
            // The only intentional apply fault (decision 0057). A leader never proposes such an adoption, so remove the
            // batch from the log.
            Err(ApplyFault::Read(ReadFault::Corrupt { what }))
                if has_adoption && what.contains("does not match its released state") =>
            {
                batch.iter().for_each(|entry| self.last_index[entry.shard.0 as usize] -= 1);
                self.applier.restart();
            }
            Err(fault) => panic!("apply fault would stop every replica: {fault}"),
        }
    }

    /// Simulates a restart by dropping all in-memory state.
    pub(super) fn restart(&mut self) {
        self.end_batch();
        self.applier.restart();
    }

    /// Simulates quorum recovery of a shard, which closes its vaults.
    pub(super) fn recover_quorum(&mut self, shard: ShardId, log_epoch: u64) {
        self.restart();
        let recovery = QuorumRecovery { shard, replica_id: ReplicaId(1), epoch: 1, log_epoch };
        for (vault, row) in self.vaults() {
            if let Some(closed) = recovery.vault_row(&row) {
                let (key, value) = (vault_row_key(vault), Some(closed.encode()));
                self.rows.write([RowWrite { family: Family::Vaults, key, value }]);
            }
        }
    }
}
