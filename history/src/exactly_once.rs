//! Exactly-once checker: every acknowledged write is in the chain exactly once, at the acknowledged height, and the
//! chain contains nothing that no client requested.
//!
//! Compares the responses to clients with the content of the blocks. Reads are checked by [`crate::linearizable()`].

use std::collections::BTreeMap;

use ledger_types::VaultRef;
use thiserror::Error;

use crate::record::{Call, Operation, Outcome, Reply};

/// One write in a vault's chain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChainWrite {
    /// Height of the block.
    pub height: u64,
    /// The entity's key.
    pub key: String,
    /// The new value; none for a delete, whether or not the key existed.
    pub value: Option<Vec<u8>>,
}

/// A difference between the responses and the chain.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum ChainFinding {
    #[error("lost write: {operation} is not in the chain")]
    Lost { operation: Operation },
    #[error("misplaced write: {operation} is in block {found}")]
    Misplaced { operation: Operation, found: u64 },
    #[error("duplicate write: {operation} is in blocks {heights:?}")]
    Duplicate {
        operation: Operation,
        /// Heights of the blocks that contain the duplicated write.
        heights: Vec<u64>,
    },
    #[error("rejected write: {operation} is in block {found}")]
    Rejected {
        /// The operation, which failed or whose condition did not hold.
        operation: Operation,
        found: u64,
    },
    #[error("phantom write: block {height} sets {key:?} to {}", format_value(value.as_deref()))]
    Phantom {
        height: u64,
        key: String,
        /// The value; none if the block deletes the key.
        value: Option<Vec<u8>>,
    },
    #[error("real-time order violated: {earlier} completed before {later} began")]
    OrderViolated { earlier: Operation, later: Operation },
    /// Two operations write the same value, so they cannot be distinguished in the chain.
    #[error("invalid history: {first} and {second} write the same value")]
    SameValue { first: Operation, second: Operation },
    #[error("invalid chain: block {height} comes after block {after}")]
    Unordered { height: u64, after: u64 },
}

/// Compares all operations on `vault` with all writes of its chain, given in order from its first block up to a height
/// that no acknowledged operation exceeds. Operations on other vaults are skipped.
pub fn exactly_once(
    vault: VaultRef,
    operations: &[Operation],
    chain: &[ChainWrite],
) -> Vec<ChainFinding> {
    let operations: Vec<&Operation> = operations.iter().filter(|o| o.vault == vault).collect();
    let mut findings = find_order_violations(chain);
    findings.extend(check_values(&operations, chain));
    findings.extend(check_deletes(&operations, chain));
    findings.extend(check_real_time_order(&operations));
    findings
}

fn find_order_violations(chain: &[ChainWrite]) -> Vec<ChainFinding> {
    let falls = chain.windows(2).filter(|pair| pair[1].height < pair[0].height);
    falls
        .map(|pair| ChainFinding::Unordered { height: pair[1].height, after: pair[0].height })
        .collect()
}

/// A key and one of its values.
type Value<'a> = (&'a str, &'a [u8]);

fn check_values(operations: &[&Operation], chain: &[ChainWrite]) -> Vec<ChainFinding> {
    let mut findings = Vec::new();
    let mut places: BTreeMap<Value<'_>, Vec<u64>> = BTreeMap::new();
    for write in chain {
        if let Some(value) = &write.value {
            places.entry((&write.key, value)).or_default().push(write.height);
        }
    }
    let mut writers: BTreeMap<Value<'_>, &Operation> = BTreeMap::new();
    for &operation in operations {
        let Some(value) = operation.call.value() else { continue };
        let value = (operation.key.as_str(), value);
        if let Some(first) = writers.insert(value, operation) {
            let (first, second) = (first.clone(), operation.clone());
            findings.push(ChainFinding::SameValue { first, second });
        }
        let found = places.remove(&value).unwrap_or_default();
        findings.extend(check_write_heights(operation, found));
    }
    for ((key, value), heights) in places {
        // If two operations write the same value, the second finds no entry; that is reported above.
        findings.extend(heights.into_iter().map(|height| ChainFinding::Phantom {
            height,
            key: key.to_owned(),
            value: Some(value.to_owned()),
        }));
    }
    findings
}

/// Checks a write's outcome against the heights at which its value appears in the chain.
fn check_write_heights(operation: &Operation, heights: Vec<u64>) -> Option<ChainFinding> {
    let operation = operation.clone();
    let first = heights.first().copied();
    match (&operation.outcome, first) {
        (Outcome::Done { reply: Reply::Written { .. }, .. }, None) => {
            Some(ChainFinding::Lost { operation })
        }
        (_, None) => None,
        (Outcome::Failed, Some(found)) => Some(ChainFinding::Rejected { operation, found }),
        (Outcome::Done { reply: Reply::ConditionFailed | Reply::Value(_), .. }, Some(found)) => {
            Some(ChainFinding::Rejected { operation, found })
        }
        (_, Some(_)) if heights.len() > 1 => Some(ChainFinding::Duplicate { operation, heights }),
        (Outcome::Done { reply: Reply::Written { height }, .. }, Some(found)) => {
            (*height != found).then_some(ChainFinding::Misplaced { operation, found })
        }
        (Outcome::Unknown, Some(_)) => None,
    }
}

/// Deletes carry no value, so they are counted per key and height.
fn check_deletes(operations: &[&Operation], chain: &[ChainWrite]) -> Vec<ChainFinding> {
    let mut findings = Vec::new();
    let mut unexplained: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for write in chain.iter().filter(|write| write.value.is_none()) {
        unexplained.entry(&write.key).or_default().push(write.height);
    }
    let mut unknown: BTreeMap<&str, usize> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.call == Call::Delete) {
        let heights = unexplained.entry(&operation.key).or_default();
        match &operation.outcome {
            Outcome::Done { reply: Reply::Written { height }, .. } => {
                match heights.iter().position(|found| found == height) {
                    Some(place) => _ = heights.remove(place),
                    None => findings.push(ChainFinding::Lost { operation: (*operation).clone() }),
                }
            }
            Outcome::Unknown => *unknown.entry(&operation.key).or_default() += 1,
            Outcome::Done { .. } | Outcome::Failed => {}
        }
    }
    for (key, heights) in unexplained {
        let excused = unknown.get(key).copied().unwrap_or(0);
        let rest = heights.into_iter().skip(excused);
        findings.extend(rest.map(|height| ChainFinding::Phantom {
            height,
            key: key.to_owned(),
            value: None,
        }));
    }
    findings
}

/// An operation that begins after an acknowledgement must be in a later block.
fn check_real_time_order(operations: &[&Operation]) -> Vec<ChainFinding> {
    let mut over: Vec<(u64, u64, &Operation)> = Vec::new();
    for &operation in operations {
        if let Outcome::Done { returned_ns, reply: Reply::Written { height } } = operation.outcome {
            over.push((returned_ns, height, operation));
        }
    }
    over.sort_by_key(|(returned_ns, ..)| *returned_ns);
    let mut begun = over.clone();
    begun.sort_by_key(|(.., operation)| operation.invoked_ns);
    let mut findings = Vec::new();
    let mut ended = over.into_iter().peekable();
    let mut highest: Option<(u64, &Operation)> = None;
    for (_, height, later) in begun {
        while let Some((_, reached, earlier)) =
            ended.next_if(|(returned_ns, ..)| *returned_ns < later.invoked_ns)
        {
            if highest.is_none_or(|(highest, _)| highest < reached) {
                highest = Some((reached, earlier));
            }
        }
        if let Some((_, earlier)) = highest.filter(|(highest, _)| *highest >= height) {
            let (earlier, later) = (earlier.clone(), later.clone());
            findings.push(ChainFinding::OrderViolated { earlier, later });
        }
    }
    findings
}

fn format_value(value: Option<&[u8]>) -> String {
    value.map_or_else(|| "nothing".to_owned(), |value| value.escape_ascii().to_string())
}

#[cfg(test)]
mod tests;
