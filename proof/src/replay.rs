//! Chain replay for audits: recomputes everything that blocks commit to from the transactions alone.
//!
//! This is a second implementation of the format, independent of the replicas' state machine. It takes canonical
//! headers and transactions, block by block from genesis, reports every mismatch as a [`Finding`], and continues. It
//! does no I/O and never trusts a header for a value that it can compute.
//!
//! Block bodies are not kept. Memory is needed for the live keys (about 200 bytes plus the key length each, up to twice
//! that while arrays grow) and for the clients that use sequence numbers.

mod clients;
mod finding;
mod state;
mod trie;

use ledger_types::{Digest, Operation, Outcome, VaultRef};

use crate::block_log::{BlockHeader, Frontier};
use crate::checkpoint::Checkpoint;
use crate::hash;
use crate::record::{Descriptor, Record};
use crate::transaction::{AppliedOperation, Recovery, Transaction};
use clients::Clients;
use state::{Moment, State};

pub use finding::{Finding, FindingKind};

const SECOND_NS: u64 = 1_000_000_000;
/// Client ID of the internal transactions of `_system`.
const DIRECTORY_CLIENT: &str = "_system";
/// Shard, term and index of the Raft entry that creates the genesis block of `_system`.
const DIRECTORY_GENESIS: (u64, u64, u64) = (0, 5, 5);
/// Maximum positions within a Raft entry that are tried when recomputing the ID of a `_system` transaction.
const ENTRY_POSITIONS_MAX: u32 = 65_536;

/// The replay of one vault's chain.
#[derive(Clone, Debug)]
pub struct Replay {
    vault: VaultRef,
    state: State,
    clients: Clients,
    log: Frontier,
    tip_hash: Digest,
    /// Header of the last block that could be decoded.
    before: Option<BlockHeader>,
    /// True while the replayed state root differs from the one in the block headers.
    state_differs: bool,
    transactions: u64,
    operations: u64,
    /// Log epoch after the last block.
    log_epoch: u64,
    recoveries: Vec<(u64, Recovery)>,
}

/// The findings in one block, with their positions.
struct Findings {
    height: u64,
    transaction: Option<u32>,
    operation: Option<u32>,
    all: Vec<Finding>,
}

impl Findings {
    fn push(&mut self, kind: FindingKind) {
        let Findings { height, transaction, operation, .. } = *self;
        self.all.push(Finding { height, transaction, operation, kind });
    }
}

impl Replay {
    /// Creates a replay positioned before the vault's first block.
    pub fn new(vault: VaultRef) -> Replay {
        Replay {
            vault,
            state: State::default(),
            clients: Clients::default(),
            log: Frontier::new(),
            tip_hash: Digest::ZERO,
            before: None,
            state_differs: false,
            transactions: 0,
            operations: 0,
            log_epoch: 0,
            recoveries: Vec::new(),
        }
    }

    /// Processes the next block, given its encoded header and transactions, and returns its findings. A valid block has
    /// none.
    pub fn block<T: AsRef<[u8]>>(&mut self, header: &[u8], transactions: &[T]) -> Vec<Finding> {
        let height = self.log.size();
        let mut findings = Findings { height, transaction: None, operation: None, all: Vec::new() };
        let block_hash = hash::leaf(header);
        match BlockHeader::decode(header) {
            Ok(header) => {
                self.check_place(&header, &mut findings);
                check_body(&header, transactions, &mut findings);
                self.run_block(&header, transactions, &mut findings);
                self.before = Some(header);
            }
            Err(error) => {
                findings.push(FindingKind::HeaderMalformed(error));
                self.state_differs = true;
            }
        }
        self.log.append(block_hash, |_, _, _| {});
        self.tip_hash = block_hash;
        findings.all
    }

    /// The last header that could be decoded.
    pub fn last_header(&self) -> Option<&BlockHeader> {
        self.before.as_ref()
    }

    /// Number of processed blocks.
    pub fn size(&self) -> u64 {
        self.log.size()
    }

    /// Hash of the last block, zero before the first.
    pub fn tip_hash(&self) -> Digest {
        self.tip_hash
    }

    /// Root of the block log over the processed blocks.
    pub fn log_root(&self) -> Digest {
        self.log.root()
    }

    /// Compares a checkpoint of exactly these blocks with the log; `None` if they match. The caller has checked its
    /// signatures.
    pub fn check_checkpoint(&self, checkpoint: &Checkpoint) -> Option<Finding> {
        let (size, expected) = (self.log.size(), self.log.root());
        let found = checkpoint.root;
        let kind = match (checkpoint.size == size, found == expected) {
            (true, true) => return None,
            (true, false) => FindingKind::LogRoot { size, expected, found },
            (false, _) => FindingKind::Height { expected: size, found: checkpoint.size },
        };
        let height = checkpoint.size.saturating_sub(1);
        Some(Finding { height, transaction: None, operation: None, kind })
    }

    /// State root after the last block.
    pub fn state_root(&mut self) -> Digest {
        self.state.root()
    }

    /// Keys that are present after the last block, including the descriptor.
    pub fn key_count(&self) -> usize {
        self.state.trie().len()
    }

    /// The record of a state key after the last block.
    pub fn record(&self, key: &[u8]) -> Option<&Record> {
        self.state.trie().get(key)
    }

    /// All state keys with their records, in the order of their bytes.
    pub fn records(&self) -> impl Iterator<Item = (&[u8], &Record)> {
        self.state.trie().iter()
    }

    /// Returns the number of replayed transactions.
    pub fn transaction_count(&self) -> u64 {
        self.transactions
    }

    /// Returns the number of replayed operations.
    pub fn operation_count(&self) -> u64 {
        self.operations
    }

    /// The recoveries in the processed blocks, with their heights. Each starts a new log epoch; any blocks that
    /// previously followed its base block are not in this chain.
    pub fn recoveries(&self) -> &[(u64, Recovery)] {
        &self.recoveries
    }

    /// Checks the header fields that follow from the previous blocks.
    fn check_place(&self, header: &BlockHeader, findings: &mut Findings) {
        let (expected, found) = (self.vault, header.vault);
        if found != expected {
            findings.push(FindingKind::OtherVault { expected, found });
        }
        let (expected, found) = (findings.height, header.height);
        if found != expected {
            findings.push(FindingKind::Height { expected, found });
        }
        let (expected, found) = (self.tip_hash, header.previous_hash);
        if found != expected {
            findings.push(FindingKind::PreviousHash { expected, found });
        }
        let position = (header.shard, header.term, header.index);
        if findings.height == 0 && self.vault == VaultRef::SYSTEM && position != DIRECTORY_GENESIS {
            findings.push(FindingKind::DirectoryGenesis { found: position });
        }
        let Some(before) = &self.before else { return };
        if !header.follows_in_time(before.timestamp_ns) {
            let (before, found) = (before.timestamp_ns, header.timestamp_ns);
            findings.push(FindingKind::TimeWentBack { before, found });
        }
        // A recovery may come from another cluster's Raft log, or from one that was reset.
        if header.is_recovery() {
            return;
        }
        // The writes of one entry form one block, which may follow a genesis or a recovery of the same entry.
        let may_share = before.height == 0 || before.is_recovery();
        let is_later = header.index > before.index || may_share && header.index == before.index;
        let is_after = header.term >= before.term && is_later;
        if header.shard == before.shard && !is_after {
            let before = (before.term, before.index);
            let found = (header.term, header.index);
            findings.push(FindingKind::EntryPosition { before, found });
        }
    }

    fn run_block<T: AsRef<[u8]>>(
        &mut self,
        header: &BlockHeader,
        transactions: &[T],
        findings: &mut Findings,
    ) {
        let height = findings.height;
        let now_s = header.timestamp_ns / SECOND_NS;
        let mut block =
            BlockRun { now_s, entry_time_ns: None, entry_place: 0, has_recovery: false };
        if height == 0 {
            self.describe(0, 0, Digest::ZERO, Moment { height, transaction: 0, now_s });
        } else {
            for (place, bytes) in (0u32..).zip(transactions) {
                findings.transaction = Some(place);
                match Transaction::decode(bytes.as_ref()) {
                    Ok(transaction) => {
                        self.run_transaction(&mut block, header, &transaction, findings);
                    }
                    Err(error) => findings.push(FindingKind::TransactionMalformed(error)),
                }
                findings.operation = None;
            }
            findings.transaction = None;
        }
        self.check_time(header, &block, findings);
        let is_alone = transactions.len() == 1;
        if header.is_recovery() != (block.has_recovery && is_alone) {
            findings.push(FindingKind::RecoveryForm);
        }
        self.state.seal();
        self.check_state(header, findings);
    }

    fn describe(
        &mut self,
        log_epoch: u64,
        last_recovery_height: u64,
        old_note: Digest,
        at: Moment,
    ) {
        let vault = self.vault;
        let descriptor = Descriptor { vault, log_epoch, last_recovery_height, old_note };
        self.state.describe(&descriptor, at);
    }

    /// Block time is the entry's, but not below the previous block's unless it resets a time that was too far ahead.
    fn check_time(&self, header: &BlockHeader, block: &BlockRun, findings: &mut Findings) {
        let (Some(entry_time_ns), Some(before)) = (block.entry_time_ns, &self.before) else {
            return;
        };
        let expected = entry_time_ns.max(before.timestamp_ns);
        let found = header.timestamp_ns;
        let is_brought_back = found == entry_time_ns && header.follows_in_time(before.timestamp_ns);
        if found != expected && !is_brought_back {
            findings.push(FindingKind::BlockTime { expected, found });
        }
    }

    /// Compares the replayed state with the header. A mismatch is reported once, until the roots match again.
    fn check_state(&mut self, header: &BlockHeader, findings: &mut Findings) {
        let (expected, found) = (self.state.root(), header.state_root);
        let keys = self.state.trie().len() as u64;
        if !self.state_differs {
            if found != expected {
                findings.push(FindingKind::StateRoot { expected, found });
            }
            let (expected, found) = (keys, header.state_keys);
            if found != expected {
                findings.push(FindingKind::StateKeys { expected, found });
            }
        }
        self.state_differs = found != expected;
    }

    fn run_transaction(
        &mut self,
        block: &mut BlockRun,
        header: &BlockHeader,
        transaction: &Transaction,
        findings: &mut Findings,
    ) {
        let place = findings.transaction.expect("the transaction index is set by the caller");
        let moment = Moment { height: findings.height, transaction: place, now_s: block.now_s };
        self.transactions += 1;
        self.operations += transaction.operations.len() as u64;
        let expected = *block.entry_time_ns.get_or_insert(transaction.timestamp_ns);
        let found = transaction.timestamp_ns;
        if found != expected {
            findings.push(FindingKind::TransactionTime { expected, found });
        }
        if transaction.operations.is_empty() {
            findings.push(FindingKind::NoOperations);
        }
        for kind in self.clients.check_sequence(transaction) {
            findings.push(kind);
        }
        let has_recovery = transaction
            .operations
            .iter()
            .any(|operation| matches!(operation, AppliedOperation::Recovery(_)));
        if self.vault == VaultRef::SYSTEM
            && !has_recovery
            && !block.is_system_transaction(header, transaction)
        {
            findings.push(FindingKind::NotOfDirectory { client: transaction.client.clone() });
        }
        block.has_recovery |= has_recovery && transaction.operations.len() == 1;
        if has_recovery && transaction.operations.len() != 1 {
            findings.push(FindingKind::RecoveryForm);
        }
        for (place, applied) in (0u32..).zip(&transaction.operations) {
            findings.operation = Some(place);
            match applied {
                AppliedOperation::Recovery(recovery) => self.recover(recovery, moment, findings),
                AppliedOperation::State { operation, outcome: found } => {
                    match self.state.run(operation, moment) {
                        Ok(expected) if self.is_as_recorded(operation, expected, *found) => {}
                        Ok(expected) => {
                            findings.push(FindingKind::Outcome { expected, found: *found });
                        }
                        Err(kind) => {
                            if !self.state_differs {
                                findings.push(kind);
                            }
                            self.state.roll_back();
                            return;
                        }
                    }
                }
            }
        }
        self.state.keep();
    }

    /// Operation outcomes depend on the state, so they are not compared while the replayed state diverges from the
    /// headers. In blocks of earlier releases, deleting an expired entity has the outcome *not found*.
    fn is_as_recorded(&self, operation: &Operation, expected: Outcome, found: Outcome) -> bool {
        let is_earlier = matches!(operation, Operation::DeleteEntity { .. })
            && (expected, found) == (Outcome::Expired, Outcome::NotFound);
        expected == found || is_earlier || self.state_differs
    }

    fn recover(&mut self, recovery: &Recovery, moment: Moment, findings: &mut Findings) {
        let Recovery { log_epoch, from_height, from_hash, old_note, .. } = *recovery;
        let continues =
            from_height.checked_add(1) == Some(moment.height) && from_hash == self.tip_hash;
        if !continues || log_epoch <= self.log_epoch {
            let (who, why) = (recovery.who.clone(), recovery.why.clone());
            findings.push(FindingKind::Recovery { who, why, log_epoch });
        }
        self.log_epoch = log_epoch;
        self.recoveries.push((moment.height, recovery.clone()));
        self.describe(log_epoch, moment.height, old_note, moment);
    }
}

/// Data shared by the transactions of a block.
struct BlockRun {
    now_s: u64,
    /// Timestamp of the log entry, taken from the block's first transaction.
    entry_time_ns: Option<u64>,
    /// Lowest possible position of the next `_system` transaction in the entry.
    entry_place: u32,
    /// True if the block has a transaction that consists only of a recovery.
    has_recovery: bool,
}

impl BlockRun {
    /// True if the transaction's ID matches a position in the log entry after the previous transaction's.
    fn is_system_transaction(&mut self, header: &BlockHeader, transaction: &Transaction) -> bool {
        let is_own = transaction.client == DIRECTORY_CLIENT
            && transaction.dedup == ledger_types::Dedup::None;
        let found = (self.entry_place..ENTRY_POSITIONS_MAX).find(|place| {
            let name = [
                &header.shard.to_be_bytes()[..],
                &header.index.to_be_bytes(),
                &place.to_be_bytes(),
            ];
            hash::plain(&name.concat()).0.starts_with(&transaction.tx_id.0)
        });
        if let Some(place) = found {
            self.entry_place = place + 1;
        }
        is_own && found.is_some()
    }
}

/// Checks the block's transactions against the header's commitment to them.
fn check_body<T: AsRef<[u8]>>(header: &BlockHeader, transactions: &[T], findings: &mut Findings) {
    let expected = transactions.len();
    if (findings.height == 0) != (expected == 0) {
        findings.push(FindingKind::TransactionsMisplaced { found: expected });
    }
    if u32::try_from(expected).ok() != Some(header.tx_count) {
        findings.push(FindingKind::TransactionCount { expected, found: header.tx_count });
    }
    let mut tree = Frontier::new();
    for bytes in transactions {
        tree.append(hash::leaf(bytes.as_ref()), |_, _, _| {});
    }
    let (expected, found) = (tree.root(), header.tx_root);
    if found != expected {
        findings.push(FindingKind::TransactionRoot { expected, found });
    }
}
