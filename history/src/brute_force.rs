//! A brute-force linearizability checker: tries every order, and every subset of the operations with unknown outcome.
//!
//! It is the test oracle for the real checker on tiny histories, so it shares no code with it and is deliberately not
//! optimized.

use crate::record::{Call, Operation, Outcome, Reply};

/// Maximum number of operations: the cost is 8! orders times the subsets of unknown operations.
pub const OPERATIONS_MAX: usize = 8;

/// Whether the operations, all on one key that is absent at first, have a legal order. Accepts the same operations as
/// [`crate::linearizable()`].
///
/// # Panics
///
/// If there are more than [`OPERATIONS_MAX`].
pub fn brute_force(operations: &[Operation]) -> bool {
    assert!(operations.len() <= OPERATIONS_MAX, "too many operations for a brute-force check");
    let left: Vec<&Operation> =
        operations.iter().filter(|operation| operation.outcome != Outcome::Failed).collect();
    has_legal_order(&left, None)
}

/// Tries each operation that may come next; for an unknown one also that it never takes effect.
fn has_legal_order(left: &[&Operation], held: Option<&[u8]>) -> bool {
    if left.is_empty() {
        return true;
    }
    (0..left.len()).any(|place| {
        let next = left[place];
        let mut rest = left.to_vec();
        rest.remove(place);
        let (reply, then) = perform(&next.call, held);
        match &next.outcome {
            Outcome::Failed => unreachable!("failed operations were filtered out"),
            Outcome::Unknown => {
                has_legal_order(&rest, held)
                    || (may_be_first(next, &rest) && has_legal_order(&rest, then))
            }
            Outcome::Done { reply: given, .. } => {
                may_be_first(next, &rest)
                    && replies_match(&reply, given)
                    && has_legal_order(&rest, then)
            }
        }
    })
}

/// Whether an operation may be linearized first: no remaining operation returned before it was invoked.
fn may_be_first(next: &Operation, rest: &[&Operation]) -> bool {
    rest.iter().all(|other| match &other.outcome {
        Outcome::Done { returned_ns, .. } => *returned_ns >= next.invoked_ns,
        Outcome::Failed | Outcome::Unknown => true,
    })
}

/// Executes a call on a register with value `held`. Returns the response and the new value.
fn perform<'a>(call: &'a Call, held: Option<&'a [u8]>) -> (Reply, Option<&'a [u8]>) {
    let written = Reply::Written { height: 0 };
    match call {
        Call::Read => (Reply::Value(held.map(<[u8]>::to_vec)), held),
        Call::Delete => (written, None),
        Call::Set(value) => (written, Some(value)),
        Call::Create(value) if held.is_none() => (written, Some(value)),
        Call::Replace { expected, value } if held == Some(expected) => (written, Some(value)),
        Call::Create(_) | Call::Replace { .. } => (Reply::ConditionFailed, held),
    }
}

/// Compares two responses, ignoring heights, which a register does not model.
fn replies_match(expected: &Reply, given: &Reply) -> bool {
    match (expected, given) {
        (Reply::Written { .. }, Reply::Written { .. }) => true,
        (expected, given) => expected == given,
    }
}
