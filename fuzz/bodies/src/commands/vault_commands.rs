//! Commands for data vaults: writes, restores, moves and deletion.

use ledger_meta_commands::FIRST_OWNER_EPOCH;
use ledger_proof::block_log::FLAG_RECOVERY;
use ledger_proof::transaction::{AppliedOperation, tx_leaf, tx_root};
use ledger_proof::{
    BlockHeader, Checkpoint, EntryPosition, NodeKey, Origin, Recovery, SavedBlock, SignedNote,
    Transaction,
};
use ledger_shard_core::apply::genesis_rows;
use ledger_shard_core::command::adopt_vault::{AdoptVault, ReleasedTip};
use ledger_shard_core::command::finish_restore::FinishRestore;
use ledger_shard_core::command::init_vault::InitVault;
use ledger_shard_core::command::purge_vault::PurgeVault;
use ledger_shard_core::command::record_checkpoint::RecordCheckpoint;
use ledger_shard_core::command::release_vault::ReleaseVault;
use ledger_shard_core::command::restore_blocks::RestoreBlocks;
use ledger_shard_core::command::seal_vault::SealVault;
use ledger_shard_core::command::set_retention::SetRetention;
use ledger_shard_core::command::{CommandKind, WriteCommand};
use ledger_shard_core::entry::Command;
use ledger_shard_core::query;
use ledger_shard_core::rows::VaultRow;
use ledger_shard_core::view::MemoryRows;
use ledger_types::limits::{CLIENT_ID_BYTES_MAX, KEY_BYTES_MAX};
use ledger_types::{
    Condition, Dedup, Digest, Operation, Outcome, OwnerEpoch, ShardId, TxId, VaultRef,
};

use super::choices::Choices;
use super::node::{Node, SECOND_NS};

/// A command's kind and body.
type Body = (CommandKind, Vec<u8>);

/// Proposes one command.
pub(super) fn step(choices: &mut Choices<'_>, node: &mut Node) {
    let vault = match choices.is_rare() {
        true => choices.of(&[VaultRef::new(u64::MAX, u64::MAX), VaultRef::SYSTEM]),
        false => VaultRef::new(1, choices.of(&[1, 1, u64::MAX])),
    };
    let row = node.row(vault);
    let mut shard = row.as_ref().map_or(ShardId(1), |row| row.owner);
    let mut owner_epoch = row.as_ref().map_or(FIRST_OWNER_EPOCH, |row| row.owner_epoch);
    let mut generator = Generator { choices, node, vault };
    let (kind, body) = match row {
        None => generator.create(),
        Some(row) if generator.choices.is_rare() || row.is_released && generator.choices.flag() => {
            let (adopt, by, epoch) = generator.adopt(&row);
            (shard, owner_epoch) = (by, epoch);
            (CommandKind::AdoptVault, adopt.encode())
        }
        Some(row) => generator.change(&row),
    };
    if choices.is_rare() {
        shard = ShardId(choices.below(3).into());
        owner_epoch = OwnerEpoch(choices.within(1, 4));
    }
    node.propose(shard, Command { kind: kind as u8, vault, owner_epoch, body: &body });
}

/// Generates commands for one vault from its state as of the last batch.
struct Generator<'a, 'input> {
    choices: &'a mut Choices<'input>,
    node: &'a Node,
    vault: VaultRef,
}

impl Generator<'_, '_> {
    fn now_s(&self) -> u64 {
        self.node.clock.time_ns / SECOND_NS
    }

    fn create(&mut self) -> Body {
        let retention_blocks = self.choices.within(0, 2);
        if self.choices.flag() {
            let init = InitVault { retention_blocks, log_epoch: self.choices.near(0) };
            return (CommandKind::InitVault, init.encode());
        }
        let timestamp_ns = self.choices.near(self.node.clock.time_ns);
        let [shard, term, index] = [1, 5, 5].map(|fitting| self.choices.near(fitting));
        let position = EntryPosition { shard, term, index, timestamp_ns };
        let mut rows = MemoryRows::default();
        rows.write(genesis_rows(self.vault, FIRST_OWNER_EPOCH, position));
        let (header, _) = query::block_header(&rows, self.vault, 0).expect("it was just written");
        // The API restores only with an epoch that `_system` has assigned.
        let log_epoch = self.choices.near(10).max(1);
        let blocks = vec![SavedBlock { header, transactions: Vec::new() }];
        let restore = RestoreBlocks { log_epoch, retention_blocks, blocks };
        (CommandKind::RestoreBlocks, restore.encode())
    }

    fn change(&mut self, row: &VaultRow) -> Body {
        match (self.choices.below(32), row.status.is_closed()) {
            (0..=17, false) | (0, true) | (18, _) => (CommandKind::Write, self.write().encode()),
            (1..=17, true) | (19, _) => (CommandKind::RestoreBlocks, self.restore(row).encode()),
            (20..=25, _) => (CommandKind::FinishRestore, self.finish(row).encode()),
            (26, _) => {
                let retention = SetRetention { retention_blocks: self.choices.within(0, 2) };
                (CommandKind::SetRetention, retention.encode())
            }
            (27, _) => (CommandKind::RecordCheckpoint, self.checkpoint(row).encode()),
            (28, _) => (CommandKind::ReleaseVault, ReleaseVault.encode()),
            (29, _) if self.choices.flag() => (CommandKind::SealVault, SealVault.encode()),
            (30, _) => (CommandKind::PurgeVault, PurgeVault.encode()),
            _ => self.create(),
        }
    }

    /// Generates a command by which a shard adopts the vault: the other data shard, or the owner when it aborts a move.
    fn adopt(&mut self, row: &VaultRow) -> (AdoptVault, ShardId, OwnerEpoch) {
        let log_epoch = self.choices.of(&[0, 0, row.log_epoch.saturating_add(1), u64::MAX]);
        let next = row.owner_epoch.next();
        if !row.is_released || self.choices.flag() {
            return (AdoptVault { released: None, log_epoch }, row.owner, next.next());
        }
        let released = Some(ReleasedTip { height: row.height, block_hash: row.block_hash });
        let other = ShardId(if row.owner.0 == 1 { 2 } else { 1 });
        (AdoptVault { released, log_epoch }, other, OwnerEpoch(self.choices.near(next.0)))
    }

    fn write(&mut self) -> WriteCommand {
        let (client, dedup, _) = self.session();
        let mut operations: Vec<_> =
            (0..=self.choices.below(3)).map(|_| self.operation()).collect();
        if self.choices.is_rare() {
            // Write enough keys for the state tree to have pages.
            let is_set = self.choices.flag();
            operations.extend((0..40).map(|number| format!("k{number}")).map(|key| match is_set {
                true => Operation::SetEntity { key, value: vec![], expires_at: 0, condition: None },
                false => Operation::DeleteEntity { key },
            }));
        }
        WriteCommand { tx_id: TxId([1; 16]), client, dedup, actor: String::new(), operations }
    }

    /// Picks a client ID, a deduplication mode, and a sequence number that is usually the client's next one.
    fn session(&mut self) -> (String, Dedup, u64) {
        let number = self.choices.below(3);
        let client = "c".repeat([1, 0, CLIENT_ID_BYTES_MAX][usize::from(number)]);
        let last = query::client_sequence(&self.node.rows, self.vault, &client).unwrap_or(0);
        let sequence = self.choices.near(last.wrapping_add(1));
        match if self.choices.is_rare() { self.choices.below(3) } else { number } {
            0 => (client, Dedup::IdempotencyKey([self.choices.below(8); 16]), sequence),
            1 => (client, Dedup::Sequence(self.choices.near(sequence)), sequence),
            _ => (client, Dedup::None, 0),
        }
    }

    fn operation(&mut self) -> Operation {
        let longest = "k".repeat(KEY_BYTES_MAX);
        let key = self.choices.of(&["a", "a", "b", &longest]).to_owned();
        let expires_at = self.choices.of(&[0, self.now_s(), self.now_s() + 2]);
        let expires_at = self.choices.near(expires_at);
        let [relation, subject] = ["viewer", "user:1"].map(str::to_owned);
        match self.choices.below(8) {
            0 => Operation::DeleteEntity { key },
            1 => {
                let stored = query::entity(&self.node.rows, self.vault, &key, None, 0);
                let stored = stored.ok().and_then(|(_, entity)| entity);
                let expired_at = stored.map_or(expires_at, |entity| entity.expires_at);
                Operation::ExpireEntity { key, expired_at }
            }
            2 => Operation::CreateRelationship { resource: key, relation, subject },
            3 => Operation::DeleteRelationship { resource: key, relation, subject },
            _ => {
                let (value, condition) = (vec![self.choices.below(2)], self.condition());
                Operation::SetEntity { key, value, expires_at, condition }
            }
        }
    }

    fn condition(&mut self) -> Option<Condition> {
        match self.choices.below(12) {
            8 => Some(Condition::NotExists),
            9 => Some(Condition::MustExist),
            10 => Some(Condition::Version(self.choices.within(0, 3))),
            11 => Some(Condition::ValueEquals(vec![0])),
            _ => None,
        }
    }

    /// Generates a command that restores the block after the tip. The block reuses the tip's state root, so it matches
    /// only if it changes no key. Otherwise the vault stores the recomputed block, and the next command builds on that.
    fn restore(&mut self, row: &VaultRow) -> RestoreBlocks {
        let Ok((tip, _)) = query::block_header(&self.node.rows, self.vault, row.height) else {
            return RestoreBlocks::default();
        };
        let timestamp_ns = self.choices.of(&[tip.timestamp_ns, self.node.clock.time_ns]);
        let timestamp_ns = self.choices.near(timestamp_ns);
        let is_recovery = self.choices.below(8) == 7;
        let transactions = match is_recovery {
            true => vec![self.recovery(&tip, timestamp_ns)],
            false => (0..=self.choices.below(2)).map(|_| self.transaction(timestamp_ns)).collect(),
        };
        let leaves: Vec<Digest> = transactions.iter().map(|one| tx_leaf(&one.encode())).collect();
        let header = BlockHeader {
            height: self.choices.near(row.log_size),
            previous_hash: row.block_hash,
            tx_root: tx_root(&leaves),
            tx_count: leaves.len() as u32,
            flags: if is_recovery { FLAG_RECOVERY } else { 0 },
            timestamp_ns,
            shard: self.choices.near(tip.shard),
            term: self.choices.near(tip.term),
            index: self.choices.near(tip.index.wrapping_add(1)),
            ..tip
        };
        let blocks = vec![SavedBlock { header, transactions }];
        RestoreBlocks { log_epoch: row.log_epoch.max(1), retention_blocks: 0, blocks }
    }

    fn transaction(&mut self, block_ns: u64) -> Transaction {
        let (client, dedup, assigned_sequence) = self.session();
        let outcome = self.choices.of(&[Outcome::NotFound, Outcome::Created, Outcome::Expired]);
        Transaction {
            tx_id: TxId([2; 16]),
            client,
            dedup,
            assigned_sequence,
            actor: String::new(),
            timestamp_ns: self.choices.near(block_ns),
            operations: vec![AppliedOperation::State { operation: self.operation(), outcome }],
        }
    }

    fn recovery(&mut self, tip: &BlockHeader, block_ns: u64) -> Transaction {
        let recovery = Recovery {
            who: String::new(),
            why: String::new(),
            log_epoch: self.choices.within(1, 10),
            from_height: self.choices.near(tip.height),
            from_hash: if self.choices.is_rare() { Digest::ZERO } else { tip.block_hash() },
            old_note: Digest::ZERO,
        };
        let operations = vec![AppliedOperation::Recovery(recovery)];
        let transaction = Transaction { operations, ..self.transaction(block_ns) };
        match self.choices.is_rare() {
            true => transaction,
            false => Transaction { dedup: Dedup::None, assigned_sequence: 0, ..transaction },
        }
    }

    fn finish(&mut self, row: &VaultRow) -> FinishRestore {
        FinishRestore {
            height: self.choices.near(row.height),
            block_hash: row.block_hash,
            checkpoint_hash: Digest::ZERO,
            who: String::new(),
            why: String::new(),
        }
    }

    /// Generates a checkpoint command. It has the correct root if the log has that size, because apply does not check
    /// roots.
    fn checkpoint(&mut self, row: &VaultRow) -> RecordCheckpoint {
        let size = self.choices.of(&[row.log_size, 1, 0, u64::MAX]);
        let root = query::log_root(&self.node.rows, self.vault, size).unwrap_or(Digest::ZERO);
        let log_epoch = self.choices.near(row.log_epoch);
        let origin = Origin { domain: "a.ledger".to_owned(), vault: self.vault, log_epoch };
        let checkpoint = Checkpoint { origin, size, root };
        let line = NodeKey::from_seed(&[1; 32]).cosign(&checkpoint, "n1", self.now_s());
        RecordCheckpoint { note: SignedNote::new(&checkpoint, vec![line]).encode() }
    }
}
