//! Executes operations against a vault's state keys.
//!
//! Operations read and write [slots](super::slots). The first failed condition rolls back the whole transaction.

use ledger_proof::transaction::AppliedOperation;
use ledger_types::limits::CONDITION_VALUE_BYTES_MAX;
use ledger_types::{Condition, Operation, Outcome};

use super::slots::{LiveRow, Slots, Target};

/// The condition that did not hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailedCondition {
    /// The entity exists but was expected to be absent.
    KeyExists,
    /// The entity is absent but was expected to exist.
    KeyNotFound,
    /// The entity's version differs from the expected one.
    VersionMismatch,
    /// The entity's value differs from the expected one.
    ValueMismatch,
}

/// The failed condition that aborted a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConditionFailure {
    /// The operation's index in the transaction, from 0.
    pub operation: u32,
    /// Kind of condition that failed.
    pub failed: FailedCondition,
    /// The entity's key.
    pub key: String,
    /// The entity's version at that moment, after earlier operations of the transaction; `None` if absent.
    pub current_version: Option<u64>,
    /// The entity's value, if it is present and at most `CONDITION_VALUE_BYTES_MAX` long.
    pub current_value: Option<Vec<u8>>,
}

/// The position in the vault's history at which an operation executes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// Height of the block being built.
    pub height: u64,
    pub tx_index: u32,
    /// The block's time in whole Unix seconds, which decides what has expired.
    pub now_s: u64,
}

/// Executes the operations of a transaction in order. The first failed condition rolls back all of them.
pub(crate) fn execute(
    slots: &mut Slots,
    operations: Vec<Operation>,
    targets: &[Target],
    moment: Moment,
) -> Result<Vec<AppliedOperation>, ConditionFailure> {
    assert_eq!(operations.len(), targets.len(), "each operation has its target");
    let mut applied = Vec::with_capacity(operations.len());
    for (place, (operation, target)) in (0..).zip(operations.into_iter().zip(targets)) {
        match run(slots, &operation, *target, moment) {
            Ok(outcome) => applied.push(AppliedOperation::State { operation, outcome }),
            Err(failed) => {
                let visible = visible(slots, *target, moment);
                let failure = failure(operation, place, failed, visible);
                slots.roll_back();
                return Err(failure);
            }
        }
    }
    slots.keep();
    Ok(applied)
}

fn run(
    slots: &mut Slots,
    operation: &Operation,
    target: Target,
    moment: Moment,
) -> Result<Outcome, FailedCondition> {
    match operation {
        Operation::SetEntity { value, expires_at, condition, .. } => {
            let visible = visible(slots, target, moment);
            if let Some(condition) = condition {
                check(condition, visible)?;
            }
            Ok(set(slots, target, value, *expires_at, moment))
        }
        Operation::DeleteEntity { .. } => Ok(delete(slots, target, moment)),
        Operation::ExpireEntity { expired_at, .. } => {
            Ok(expire(slots, target, *expired_at, moment))
        }
        Operation::CreateRelationship { .. } => Ok(create(slots, target, moment)),
        Operation::DeleteRelationship { .. } => Ok(delete(slots, target, moment)),
    }
}

/// Returns the key's row, treating an expired entity as absent.
fn visible(slots: &Slots, target: Target, moment: Moment) -> Option<&LiveRow> {
    slots.live(target.slot).filter(|live| !live.is_expired(moment.now_s))
}

fn check(condition: &Condition, visible: Option<&LiveRow>) -> Result<(), FailedCondition> {
    // An absent key matches no version or value, including version 0 and the empty value.
    let missing_or = |other| if visible.is_none() { FailedCondition::KeyNotFound } else { other };
    let (holds, failed) = match condition {
        Condition::NotExists => (visible.is_none(), FailedCondition::KeyExists),
        Condition::MustExist => (visible.is_some(), FailedCondition::KeyNotFound),
        Condition::Version(version) => {
            let holds = visible.is_some_and(|live| live.modified_height == *version);
            (holds, missing_or(FailedCondition::VersionMismatch))
        }
        Condition::ValueEquals(value) => {
            let holds = visible.is_some_and(|live| live.value() == value);
            (holds, missing_or(FailedCondition::ValueMismatch))
        }
    };
    if holds { Ok(()) } else { Err(failed) }
}

fn set(
    slots: &mut Slots,
    target: Target,
    value: &[u8],
    expires_at: u64,
    moment: Moment,
) -> Outcome {
    let created_before = visible(slots, target, moment).map(|live| live.created_height);
    let created_height = created_before.unwrap_or(moment.height);
    let live = LiveRow::new(created_height, moment.height, expires_at, value);
    slots.replace(target.slot, Some(live), moment.tx_index);
    match created_before {
        Some(_) => Outcome::Updated,
        None => Outcome::Created,
    }
}

/// Removes the row if there is one. An expired one was already absent for clients; its removal is still reported,
/// because watchers were notified of its creation.
fn delete(slots: &mut Slots, target: Target, moment: Moment) -> Outcome {
    let Some(live) = slots.live(target.slot) else { return Outcome::NotFound };
    let is_expired = live.is_expired(moment.now_s);
    remove(slots, target, moment);
    if is_expired { Outcome::Expired } else { Outcome::Deleted }
}

/// Removes a row only if it is the one that the proposer saw, and has expired.
fn expire(slots: &mut Slots, target: Target, expired_at: u64, moment: Moment) -> Outcome {
    let is_due = |live: &LiveRow| live.expires_at == expired_at && live.is_expired(moment.now_s);
    if !slots.live(target.slot).is_some_and(is_due) {
        return Outcome::NotFound;
    }
    remove(slots, target, moment);
    Outcome::Expired
}

fn create(slots: &mut Slots, target: Target, moment: Moment) -> Outcome {
    if slots.live(target.slot).is_some() {
        return Outcome::AlreadyExists;
    }
    for slot in [Some(target.slot), target.twin].into_iter().flatten() {
        let live = LiveRow::new(moment.height, moment.height, 0, &[]);
        slots.replace(slot, Some(live), moment.tx_index);
    }
    Outcome::Created
}

fn remove(slots: &mut Slots, target: Target, moment: Moment) {
    slots.replace(target.slot, None, moment.tx_index);
    // A relationship normally has both keys, but no hash enforces that, so another node's snapshot may lack one.
    if let Some(twin) = target.twin.filter(|&twin| slots.live(twin).is_some()) {
        slots.replace(twin, None, moment.tx_index);
    }
}

#[expect(clippy::unreachable, reason = "`run` checks a condition only for a set")]
fn failure(
    operation: Operation,
    place: u32,
    failed: FailedCondition,
    visible: Option<&LiveRow>,
) -> ConditionFailure {
    let Operation::SetEntity { key, .. } = operation else {
        unreachable!("only a set has a condition");
    };
    let shown = visible.filter(|live| live.value().len() <= CONDITION_VALUE_BYTES_MAX);
    ConditionFailure {
        operation: place,
        failed,
        key,
        current_version: visible.map(|live| live.modified_height),
        current_value: shown.map(|live| live.value().to_vec()),
    }
}
