//! Linearizability checker (Herlihy and Wing, 1990) for per-key registers.
//!
//! A key's history is linearizable if some total order of its operations matches all responses and respects real time:
//! an operation that returned before another began comes first. Keys are checked independently, and nothing is claimed
//! across keys or vaults. A key is initially absent. An operation with an unknown outcome may take effect at any time
//! after its invocation, once or never; a failed one is dropped. Operations whose intervals touch count as concurrent.
//!
//! The check is a search, which can be expensive for a key with many concurrent operations or without a legal order.
//! All keys of a history share one budget, counted in configurations instead of time. Results are therefore
//! machine-independent, and many violations take no longer than one. A key for which no budget remains is reported as
//! not decided.

mod search;
mod window;

use std::collections::BTreeMap;
use std::fmt;

use ledger_types::VaultRef;
use thiserror::Error;

use crate::record::{Call, Operation, Outcome, Reply};
use search::{Budget, SearchOutcome, Step};

/// Default budget. Enough for tens of thousands of operations by ten clients, with hundreds per key. Exhausting it
/// takes seconds.
pub const CONFIGURATIONS_MAX_DEFAULT: usize = 4_000_000;
/// Maximum number of keys that get a minimal counterexample; other non-linearizable keys are only listed.
pub const WINDOWS_MAX: usize = 3;
/// Search budget of each key in the first pass, in configurations.
const FIRST_SEARCH_MAX: usize = 1_000;
/// Factor by which the budget of an undecided key grows in the next pass.
const DEEPER: usize = 8;
/// Maximum number of configurations in one search, which keeps all of them in memory (about 300 MiB).
const SEARCH_MAX: usize = 1_000_000;

/// Why a key's history did not pass.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum KeyFinding {
    /// No order matches the responses.
    #[error("{0}")]
    NotLinearizable(Window),
    /// No order matches the responses. The history was not minimized, because [`WINDOWS_MAX`] other keys already have a
    /// window.
    #[error("not linearizable: {key:?} of vault {vault}, {operations} operations, not minimized")]
    NotShrunk { vault: VaultRef, key: String, operations: usize },
    /// The search ran out of budget; the history may or may not be linearizable.
    #[error(
        "not decided: {operations} operations on {key:?} of vault {vault}, {configurations} configurations tried"
    )]
    NotDecided {
        vault: VaultRef,
        key: String,
        operations: usize,
        /// Number of configurations that the key's longest search visited; 0 if other keys used up the budget.
        configurations: usize,
    },
    /// The record is malformed: it returns before its call, or its response does not fit the call.
    #[error("invalid history: {0}")]
    Malformed(Operation),
}

/// A minimal counterexample: the smallest part of a key's history that has no legal order, even if all other operations
/// on the key are unconstrained.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Window {
    /// Vault that contains the key.
    pub vault: VaultRef,
    /// Key whose history is not linearizable.
    pub key: String,
    /// The operations that contradict each other, in the order in which they began.
    pub operations: Vec<Operation>,
    /// Number of operations on the key.
    pub of: usize,
    /// True if minimization ran out of budget, so fewer operations may suffice.
    pub is_minimization_incomplete: bool,
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Window { vault, key, operations, of, is_minimization_incomplete } = self;
        let shown = operations.len();
        write!(f, "not linearizable: {key:?} of vault {vault}, {shown} of {of} operations")?;
        f.write_str(if *is_minimization_incomplete { " (may not be minimal):" } else { ":" })?;
        operations.iter().try_for_each(|operation| write!(f, "\n  {operation}"))
    }
}

/// A key's history while it is being checked.
struct Key<'a> {
    vault: VaultRef,
    name: &'a str,
    operations: Vec<&'a Operation>,
    steps: Vec<Step>,
    /// Number of configurations visited by the longest search for this key.
    configurations: usize,
}

/// Checks each key of each vault. `configurations_max` limits the search over all keys, and should be many times the
/// number of operations; [`CONFIGURATIONS_MAX_DEFAULT`] is a good choice. Half of it is for deciding the keys: easy
/// ones come first, and leave their unused budget to the hard ones. The other half is for the windows of the first keys
/// that have no order. The most informative findings come first.
pub fn linearizable(operations: &[Operation], configurations_max: usize) -> Vec<KeyFinding> {
    check_counted(operations, configurations_max).0
}

/// As [`linearizable`]; also returns how many configurations were visited.
fn check_counted(operations: &[Operation], configurations_max: usize) -> (Vec<KeyFinding>, usize) {
    let mut by_key: BTreeMap<(VaultRef, &str), Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        by_key.entry((operation.vault, &operation.key)).or_default().push(operation);
    }
    let (mut findings, mut keys) = (Vec::new(), Vec::new());
    for ((vault, name), operations) in by_key {
        let wrong = operations.iter().filter(|operation| !is_well_formed(operation));
        let wrong: Vec<KeyFinding> =
            wrong.map(|operation| KeyFinding::Malformed((*operation).clone())).collect();
        if wrong.is_empty() {
            let steps = search::steps(&operations);
            keys.push(Key { vault, name, operations, steps, configurations: 0 });
        }
        findings.extend(wrong);
    }
    let for_windows = configurations_max / 2;
    let mut budget = Budget::new(configurations_max - for_windows);
    let (without_order, not_decided) = decide(keys, &mut budget);
    let mut spent = budget.spent();
    let (shown, named) = without_order.split_at(without_order.len().min(WINDOWS_MAX));
    let mut left = for_windows;
    for (number, key) in shown.iter().enumerate() {
        let mut budget = Budget::new(left / (shown.len() - number));
        findings.push(KeyFinding::NotLinearizable(window::find(key, &mut budget)));
        left = left.saturating_sub(budget.spent());
        spent += budget.spent();
    }
    findings.extend(named.iter().map(|key| KeyFinding::NotShrunk {
        vault: key.vault,
        key: key.name.to_owned(),
        operations: key.operations.len(),
    }));
    findings.extend(not_decided.iter().map(|key| KeyFinding::NotDecided {
        vault: key.vault,
        key: key.name.to_owned(),
        operations: key.operations.len(),
        configurations: key.configurations,
    }));
    (findings, spent)
}

/// Returns the non-linearizable keys, easiest first, and the undecided ones. Uses iterative deepening, because the hard
/// keys are not known in advance.
fn decide<'a>(mut keys: Vec<Key<'a>>, budget: &mut Budget) -> (Vec<Key<'a>>, Vec<Key<'a>>) {
    keys.retain(|key| !key.steps.is_empty());
    keys.sort_by_key(|key| key.steps.len());
    let mut without_order = Vec::new();
    let mut configurations_max = FIRST_SEARCH_MAX;
    while !keys.is_empty() && budget.left() > 0 {
        for mut key in std::mem::take(&mut keys) {
            let (outcome, configurations) = budget.search(&key.steps, configurations_max);
            key.configurations = key.configurations.max(configurations);
            match outcome {
                SearchOutcome::Legal => {}
                SearchOutcome::Illegal => without_order.push(key),
                SearchOutcome::NotDecided => keys.push(key),
            }
        }
        if configurations_max == SEARCH_MAX {
            break;
        }
        configurations_max = SEARCH_MAX.min(configurations_max * DEEPER);
    }
    (without_order, keys)
}

/// True if an operation's record is well-formed.
fn is_well_formed(operation: &Operation) -> bool {
    let Outcome::Done { returned_ns, reply } = &operation.outcome else { return true };
    let fits = match (&operation.call, reply) {
        (Call::Read, reply) => matches!(reply, Reply::Value(_)),
        (Call::Set(_) | Call::Delete, reply) => matches!(reply, Reply::Written { .. }),
        (Call::Create(_) | Call::Replace { .. }, reply) => !matches!(reply, Reply::Value(_)),
    };
    fits && *returned_ns >= operation.invoked_ns
}

#[cfg(test)]
mod tests;
