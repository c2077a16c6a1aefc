//! Checks client responses against a model of each vault's chain, which establishes per-vault linearizability.
//!
//! The model holds every vault's blocks and every key's values by height. The blocks define a total order, so a
//! response is correct if it matches that order and is not older than anything that a client had seen when the request
//! began.

use std::collections::{BTreeMap, BTreeSet};

use ledger_meta::commands::{SystemRejection, SystemResult};
use ledger_proof::DecodeError;
use ledger_proof::transaction::{AppliedOperation, Transaction};
use ledger_shard_core::apply::{CommandResult, ConditionFailure, NewBlock};
use ledger_shard_core::command::WriteResult;
use ledger_shard_core::command::record_checkpoint::CheckpointRejection;
use ledger_shard_core::rows::{VaultRow, VaultStatus, block_body_key, decode_body};
use ledger_shard_core::view::{Family, RowWrite};
use ledger_types::{Condition, Digest, Operation, Outcome, VaultRef};

use super::{CheckResult, Checker};
use crate::actions::RequestKind;
use crate::clock::Micros;
use crate::workload::{DeletionStep, State, TrackedRequest, requests_beyond};

/// A key's values, each with its first height; `None` for absent.
type Values = Vec<(u64, Option<Vec<u8>>)>;

/// A vault's chain, with each block as the first replica applied it.
#[derive(Default)]
pub(crate) struct Chain {
    blocks: Vec<(Digest, Digest)>,
    keys: BTreeMap<String, Values>,
    /// Expiry times of the entities that expire, as of the last block.
    expiries: BTreeMap<String, u64>,
    /// Entities that had an expiry time at some height.
    ever_expiring: BTreeSet<String>,
    /// The greatest height that was reported to any client.
    known: u64,
    /// Deletion requests and responses seen for the vault.
    end: End,
    /// Every executed operation with its height and time, from which a rollback rebuilds the state.
    executed: Vec<(u64, u64, Operation)>,
    /// True if the vault ever had a first block, even if a quorum recovery has lost it.
    was_created: bool,
    /// True from a quorum recovery until the block that starts the new log epoch.
    awaits_recovery_block: bool,
}

/// Progress of a vault's deletion, as observed by clients.
#[derive(Default)]
struct End {
    /// When a client first requested the deletion.
    delete_requested: Option<Micros>,
    is_purge_requested: bool,
    is_deleted: bool,
    is_purged: bool,
}

impl Chain {
    fn latest(&self, key: &str) -> Option<(u64, &[u8])> {
        let (height, value) = self.keys.get(key)?.last()?;
        Some((*height, value.as_deref()?))
    }

    fn at(&self, key: &str, height: u64) -> Option<(u64, &[u8])> {
        let values = self.keys.get(key)?;
        let place = values.partition_point(|(from, _)| *from <= height);
        let (height, value) = values.get(place.checked_sub(1)?)?;
        Some((*height, value.as_deref()?))
    }

    /// True if a key had the state that a condition failure reports, at some height from `floor` on.
    fn was(&self, failure: &ConditionFailure, floor: u64) -> bool {
        let reported = failure.current_version.zip(failure.current_value.as_deref());
        let values = self.keys.get(&failure.key).map_or(&[][..], Vec::as_slice);
        // A block may change a key more than once, so each change counts, not only the last one at a height.
        let mut changes = values.iter().filter(|(height, _)| *height > floor);
        let is_reported = |(height, value): &(u64, Option<Vec<u8>>)| {
            value.as_deref().map(|value| (*height, value)) == reported
        };
        let may_have_expired = reported.is_none() && self.ever_expiring.contains(&failure.key);
        may_have_expired || self.at(&failure.key, floor) == reported || changes.any(is_reported)
    }

    /// True if a key has expired, even if it was not removed yet.
    fn is_expired(&self, key: &str, now_s: u64) -> bool {
        self.expiries.get(key).is_some_and(|at| *at <= now_s)
    }

    /// Executes an operation and returns its expected result; `Err` if its condition does not hold.
    fn execute(
        &mut self,
        height: u64,
        now_s: u64,
        operation: &Operation,
    ) -> Result<Outcome, String> {
        self.executed.push((height, now_s, operation.clone()));
        let (key, value) = match operation {
            Operation::SetEntity { key, value, condition, .. } => {
                let before = self.latest(key).filter(|_| !self.is_expired(key, now_s));
                let holds = match condition {
                    None => true,
                    Some(Condition::NotExists) => before.is_none(),
                    Some(Condition::MustExist) => before.is_some(),
                    Some(Condition::Version(version)) => before.map(|one| one.0) == Some(*version),
                    Some(Condition::ValueEquals(value)) => {
                        before.map(|one| one.1) == Some(value.as_slice())
                    }
                };
                if !holds {
                    return Err(format!("{condition:?} of {key} does not hold: {before:?}"));
                }
                (key.clone(), Some(value.clone()))
            }
            Operation::DeleteEntity { key } => (key.clone(), None),
            Operation::ExpireEntity { key, expired_at } => {
                let is_due = self.expiries.get(key) == Some(expired_at) && *expired_at <= now_s;
                if !is_due {
                    return Ok(Outcome::NotFound);
                }
                (key.clone(), None)
            }
            Operation::CreateRelationship { resource, relation, subject } => {
                let key = format!("{resource}#{relation}@{subject}");
                if self.latest(&key).is_some() {
                    return Ok(Outcome::AlreadyExists);
                }
                (key, Some(Vec::new()))
            }
            Operation::DeleteRelationship { resource, relation, subject } => {
                (format!("{resource}#{relation}@{subject}"), None)
            }
        };
        let is_expired = self.is_expired(&key, now_s);
        let outcome = match (self.latest(&key).is_some(), value.is_some()) {
            (true, true) if !is_expired => Outcome::Updated,
            (_, true) => Outcome::Created,
            (true, false) if is_expired => Outcome::Expired,
            (true, false) => Outcome::Deleted,
            (false, false) => return Ok(Outcome::NotFound),
        };
        self.expiries.remove(&key);
        if let Operation::SetEntity { expires_at: expires_at @ 1.., .. } = operation {
            self.expiries.insert(key.clone(), *expires_at);
            self.ever_expiring.insert(key.clone());
        }
        self.keys.entry(key).or_default().push((height, value));
        Ok(outcome)
    }
}

impl Checker {
    /// Records a client's request to delete or purge a vault.
    pub(crate) fn record_deletion_request(
        &mut self,
        vault: VaultRef,
        ending: DeletionStep,
        now: Micros,
    ) {
        let end = &mut self.chains.entry(vault).or_default().end;
        match ending {
            DeletionStep::Delete => {
                end.delete_requested.get_or_insert(now);
            }
            DeletionStep::Purge => end.is_purge_requested = true,
        }
    }

    /// Records that `_system` reports a vault as deleted.
    pub(crate) fn record_deletion(&mut self, vault: VaultRef) {
        self.chains.entry(vault).or_default().end.is_deleted = true;
    }

    /// True if any replica has made the vault's first block.
    pub(crate) fn was_created(&self, vault: VaultRef) -> bool {
        self.chains.get(&vault).is_some_and(|chain| chain.was_created)
    }

    /// Rolls a vault back to the row of the replica from which its shard recovers; `None` if that lacks the vault.
    pub(crate) fn roll_back(&mut self, vault: VaultRef, row: Option<&VaultRow>) {
        let Some(chain) = self.chains.get_mut(&vault) else { return };
        let Chain { mut blocks, known, mut end, executed, was_created, .. } = std::mem::take(chain);
        let height = row.map_or(0, |row| row.height);
        blocks.truncate(row.map_or(0, |row| row.height as usize + 1));
        end.is_deleted &= row.is_some_and(|row| row.status.is_deleted());
        end.is_purged &= row.is_some_and(|row| row.status == VaultStatus::Purged);
        *chain = Chain { blocks, known: known.min(height), end, was_created, ..Chain::default() };
        for (at, now_s, operation) in executed.iter().take_while(|(at, ..)| *at <= height) {
            chain.execute(*at, *now_s, operation).expect("it succeeded before");
        }
    }

    /// Requires the next block of a vault that has survived a quorum recovery to start a new log epoch.
    pub(crate) fn expect_recovery_block(&mut self, vault: VaultRef) {
        if let Some(chain) = self.chains.get_mut(&vault) {
            chain.awaits_recovery_block = !chain.blocks.is_empty();
        }
    }

    /// When a client first requested the deletion of the vault.
    pub(crate) fn delete_requested(&self, vault: VaultRef) -> Option<Micros> {
        self.chains.get(&vault)?.end.delete_requested
    }

    /// True if the vault was reported as deleted.
    pub(crate) fn is_ended(&self, vault: VaultRef) -> bool {
        self.chains.get(&vault).is_some_and(|chain| chain.end.is_deleted)
    }

    /// True if a replica may have purged the vault.
    pub(crate) fn may_be_purged(&self, vault: VaultRef) -> bool {
        let end = self.chains.get(&vault).map(|chain| &chain.end);
        end.is_some_and(|end| end.delete_requested.is_some() && end.is_purge_requested)
    }

    /// True if the vault was reported as purged.
    pub(crate) fn is_purged(&self, vault: VaultRef) -> bool {
        self.chains.get(&vault).is_some_and(|chain| chain.end.is_purged)
    }

    /// Checks a response about a vault's deletion: each step was requested, and none is ever undone.
    fn note_deletion(
        &mut self,
        requested: &TrackedRequest,
        result: &CommandResult,
    ) -> Result<(), String> {
        let end = &mut self.chains.entry(requested.vault).or_default().end;
        let is_right = match (result, requested.ending) {
            (CommandResult::VaultDeleted, Some(DeletionStep::Purge)) => false,
            (CommandResult::VaultDeleted, _) => end.delete_requested.is_some(),
            (CommandResult::VaultPurged, Some(DeletionStep::Purge)) => end.is_deleted,
            (CommandResult::VaultNotDeleted, Some(DeletionStep::Purge)) => !requested.is_late,
            _ => false,
        };
        end.is_deleted |= *result == CommandResult::VaultDeleted;
        end.is_purged |= *result == CommandResult::VaultPurged;
        match is_right {
            true => Ok(()),
            false => {
                Err(format!("{:?} of {} reported {result:?}", requested.ending, requested.vault))
            }
        }
    }

    /// The greatest height of a vault that was reported to any client.
    pub(crate) fn known_height(&self, vault: VaultRef) -> u64 {
        self.chains.get(&vault).map_or(0, |chain| chain.known)
    }

    /// Height and value of a key as of the newest block on any replica.
    pub(crate) fn latest(&self, vault: VaultRef, key: &str) -> Option<(u64, &[u8])> {
        self.chains.get(&vault)?.latest(key)
    }

    /// Every entity of a vault that is present after the newest block, with its version.
    pub(crate) fn entities(&self, vault: VaultRef) -> Vec<(&str, u64, &[u8])> {
        let keys = self.chains.get(&vault).into_iter().flat_map(|chain| &chain.keys);
        let present = keys.filter_map(|(key, values)| {
            let (height, value) = values.last()?;
            Some((key.as_str(), *height, value.as_deref()?))
        });
        present.filter(|(key, ..)| !key.contains('#')).collect()
    }

    /// Height, hash and state root of a vault's newest block on any replica.
    pub(crate) fn tip(&self, vault: VaultRef) -> Option<(u64, Digest, Digest)> {
        let blocks = &self.chains.get(&vault)?.blocks;
        blocks.last().map(|&(hash, root)| (blocks.len() as u64 - 1, hash, root))
    }

    /// Checks a replica's new block: it equals every other replica's block at that height. The first one's transactions
    /// are executed in the model, each at most once.
    pub(crate) fn block(
        &mut self,
        block: &NewBlock,
        rows: &[RowWrite],
        requests: &mut [TrackedRequest],
    ) -> CheckResult {
        let chain = self.chains.entry(block.vault).or_default();
        if block.vault == VaultRef::SYSTEM && chain.blocks.is_empty() {
            // The first block of `_system` is in no log.
            chain.blocks.push((Digest::ZERO, Digest::ZERO));
        }
        let (vault, height) = (block.vault, block.height);
        let here = (block.block_hash, block.state_root);
        match chain.blocks.get(height as usize) {
            Some(known) if *known == here => return Ok(()),
            Some(known) => {
                let detail = format!("vault {vault}, height {height}: {known:?} and {here:?}");
                return Err(("one block per height", detail));
            }
            None if chain.end.is_deleted => {
                let detail = format!("vault {vault} has block {height} after its deletion");
                return Err(("no blocks after deletion", detail));
            }
            None if height as usize == chain.blocks.len() => chain.blocks.push(here),
            None => {
                let detail = format!("vault {vault} has block {height} after a gap");
                return Err(("one block per height", detail));
            }
        }
        chain.was_created = true;
        if height == 0 || vault == VaultRef::SYSTEM {
            return Ok(());
        }
        let broken = |detail: String| ("chain", format!("vault {vault}, {height}: {detail}"));
        let transactions = transactions(block, rows).map_err(|error| broken(error.to_string()))?;
        if std::mem::take(&mut chain.awaits_recovery_block) {
            return check_recovery_block(block, &transactions);
        }
        for (number, transaction) in (0..).zip(transactions) {
            let place = (height, number);
            let now_s = block.timestamp_ns / 1_000_000_000;
            apply_transaction(chain, vault, place, now_s, &transaction, requests)
                .map_err(broken)?;
        }
        Ok(())
    }

    /// Checks a write's response: the transaction is at the reported position in the chain, and after everything that
    /// was known when the request began.
    pub(crate) fn replied(
        &mut self,
        requested: &TrackedRequest,
        id: usize,
        result: &CommandResult,
    ) -> CheckResult {
        let (vault, is_checkpoint) = (requested.vault, requested.kind == RequestKind::Checkpoint);
        let wrong = |detail: String| Err(("correct responses", format!("request {id}: {detail}")));
        let known = match result {
            CommandResult::System(
                SystemResult::VaultDeleting { .. }
                | SystemResult::Rejected(
                    SystemRejection::VaultMoving { .. } | SystemRejection::VaultCreating { .. },
                ),
            ) if requested.ending == Some(DeletionStep::Delete) => return Ok(()),
            CommandResult::VaultDeleted
            | CommandResult::VaultPurged
            | CommandResult::VaultNotDeleted => {
                return match self.note_deletion(requested, result) {
                    Ok(()) => Ok(()),
                    Err(detail) => wrong(detail),
                };
            }
            _ if requested.is_late => {
                return wrong(format!("reported {result:?} after the vault was deleted"));
            }
            CommandResult::Write(WriteResult::Committed(committed)) => {
                let place = (committed.height, committed.tx_index);
                if requested.placed != Some(place) {
                    return wrong(format!("reported {place:?}, but is at {:?}", requested.placed));
                }
                if committed.height <= requested.floor {
                    return wrong(format!(
                        "committed at height {}, but {} was already known",
                        committed.height, requested.floor
                    ));
                }
                committed.height
            }
            CommandResult::Write(WriteResult::SequenceDuplicate { .. }) => match requested.placed {
                Some((height, _)) => height,
                None => return wrong("reported a duplicate that is not in the chain".to_owned()),
            },
            CommandResult::Write(WriteResult::ConditionFailed(failure)) => {
                let chain = self.chains.entry(vault).or_default();
                return match requested.placed {
                    Some(place) => wrong(format!("rejected, but is at {place:?}")),
                    None if chain.was(failure, requested.floor) => Ok(()),
                    None => wrong(format!(
                        "rejected with a state not seen since height {}: {failure:?}",
                        requested.floor
                    )),
                };
            }
            CommandResult::System(SystemResult::NamespaceCreated { namespace, .. }) => {
                if !self.namespaces.insert(namespace.0) || namespace.0 <= requested.floor {
                    return wrong(format!("reported {namespace}, known {}", requested.floor));
                }
                namespace.0
            }
            CommandResult::System(SystemResult::Rejected(
                SystemRejection::NamespaceNameTaken { namespace },
            )) if requested.may_be_logged => namespace.0,
            CommandResult::CheckpointRecorded if is_checkpoint && !requests_beyond(id) => {
                return Ok(());
            }
            CommandResult::CheckpointRejected(CheckpointRejection::BeyondTip)
                if is_checkpoint && requests_beyond(id) =>
            {
                return Ok(());
            }
            other => return wrong(format!("reported {other:?}")),
        };
        let chain = self.chains.entry(vault).or_default();
        chain.known = chain.known.max(known);
        Ok(())
    }

    /// Checks a read: its value is that of its height, which is not below what was known when the request was made.
    pub(crate) fn read(
        &mut self,
        requested: &TrackedRequest,
        height: u64,
        found: Option<&(u64, Vec<u8>)>,
    ) -> CheckResult {
        let (vault, key, floor) = (requested.vault, &requested.key, requested.floor);
        let chain = self.chains.entry(vault).or_default();
        if height < floor {
            let detail = format!("{key} of {vault} at {height}, but {floor} was known before");
            return Err(("fresh reads", detail));
        }
        let expected = chain.at(key, height);
        let found = found.map(|(height, value)| (*height, value.as_slice()));
        if expected != found {
            let detail = format!("{key} of {vault} at {height}: {found:?}, not {expected:?}");
            return Err(("correct reads", detail));
        }
        chain.known = chain.known.max(height);
        Ok(())
    }
}

/// The transactions of a block, from the rows that were written with it.
pub(crate) fn transactions(
    block: &NewBlock,
    rows: &[RowWrite],
) -> Result<Vec<Transaction>, DecodeError> {
    let key = block_body_key(block.vault, block.height);
    let body = rows.iter().find(|row| row.family == Family::Blocks && row.key == key);
    let body = body.and_then(|row| row.value.as_deref()).unwrap_or_default();
    decode_body(body)?.into_iter().map(Transaction::decode).collect()
}

/// Checks the first block after a quorum recovery. Without it, clients could not tell the loss from a forged history.
fn check_recovery_block(block: &NewBlock, transactions: &[Transaction]) -> CheckResult {
    let operations: Vec<_> = transactions.iter().flat_map(|one| &one.operations).collect();
    match operations[..] {
        [AppliedOperation::Recovery(recovery)] if recovery.from_height + 1 == block.height => {
            Ok(())
        }
        _ => {
            let detail = format!("vault {} continues with {operations:?}", block.vault);
            Err(("recovery starts a log epoch", detail))
        }
    }
}

fn apply_transaction(
    chain: &mut Chain,
    vault: VaultRef,
    place: (u64, u32),
    now_s: u64,
    transaction: &Transaction,
    requests: &mut [TrackedRequest],
) -> Result<(), String> {
    let number = transaction.actor.strip_prefix("request").and_then(|number| number.parse().ok());
    let requested = number.and_then(|number: usize| requests.get_mut(number));
    let requested = requested
        .ok_or_else(|| format!("transaction from unknown actor {:?}", transaction.actor))?;
    if let Some(before) = requested.placed {
        return Err(format!("{} is at {before:?} and at {place:?}", transaction.actor));
    }
    if requested.vault != vault || requested.state == State::Rejected {
        return Err(format!("{} does not belong at {place:?}", transaction.actor));
    }
    requested.placed = Some(place);
    if transaction.operations.len() != requested.operations.len() {
        return Err(format!("{} has different operations", transaction.actor));
    }
    for (applied, wanted) in transaction.operations.iter().zip(&requested.operations) {
        let AppliedOperation::State { operation, outcome } = applied else {
            return Err("unexpected recovery operation".to_owned());
        };
        if operation != wanted {
            return Err(format!("{} has different operations", transaction.actor));
        }
        let expected = chain.execute(place.0, now_s, operation)?;
        if expected != *outcome {
            return Err(format!("{operation:?} returned {outcome:?}, expected {expected:?}"));
        }
    }
    Ok(())
}
