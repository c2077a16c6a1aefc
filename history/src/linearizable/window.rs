//! Minimizes a non-linearizable history to a readable counterexample.
//!
//! Shrinking must not make a legal history illegal, so operations are relaxed instead of dropped: a read by ignoring
//! its response, a write by letting it happen at any time or never. If no order exists then, none existed before.
//! Finally, relaxed writes are omitted if no remaining operation refers to their value; since they might never have
//! happened, there is no order without them either.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::search::{Budget, SearchOutcome, Step};
use super::{Key, Window};

/// A single search may use at most `1 / SEARCHES_MIN` of the minimization budget.
const SEARCHES_MIN: usize = 4;

/// The smallest subset of a key's steps that still has no order, in the order in which the operations began. Steps that
/// cannot be decided within the budget are kept, so the subset may be larger than necessary.
pub(super) fn find(key: &Key<'_>, budget: &mut Budget) -> Window {
    let Key { vault, name, operations, steps, .. } = key;
    let configurations_max = budget.left() / SEARCHES_MIN;
    let search = RefCell::new((budget, false));
    let fails = |free: &BTreeSet<usize>| {
        let (budget, is_minimization_incomplete) = &mut *search.borrow_mut();
        let (outcome, _) = budget.search(&relax_steps(steps, free), configurations_max);
        *is_minimization_incomplete |= outcome == SearchOutcome::NotDecided;
        outcome == SearchOutcome::Illegal
    };
    let mut free = relax_after_violation(steps, &fails);
    // Relax reads first, so that the counterexample consists mostly of the writes that explain the violation.
    for only_reads in [true, false] {
        let mut chunk = steps.len().next_power_of_two();
        while chunk > 0 {
            let is_next = |place: &usize| {
                !free.contains(place) && steps[*place].effect.is_read() >= only_reads
            };
            let bound: Vec<usize> = (0..steps.len()).filter(is_next).collect();
            for places in bound.chunks(chunk) {
                let mut more = free.clone();
                more.extend(places);
                if fails(&more) {
                    free = more;
                }
            }
            chunk /= 2;
        }
    }
    let shown = counterexample_steps(steps, &free)
        .into_iter()
        .map(|step| operations[step.operation].clone());
    let (operations, of) = (shown.collect(), operations.len());
    let is_minimization_incomplete = search.into_inner().1;
    Window { vault: *vault, key: (*name).to_owned(), operations, of, is_minimization_incomplete }
}

/// Relaxes every operation that returned after the earliest time at which the history had no valid linearization.
fn relax_after_violation(
    steps: &[Step],
    fails: &impl Fn(&BTreeSet<usize>) -> bool,
) -> BTreeSet<usize> {
    let later = |limit_ns: u64| -> BTreeSet<usize> {
        let is_later = |place: &usize| steps[*place].returned_ns.is_none_or(|ns| ns > limit_ns);
        (0..steps.len()).filter(is_later).collect()
    };
    let mut ends: Vec<u64> = steps.iter().filter_map(|step| step.returned_ns).collect();
    ends.sort_unstable();
    // Constraining more steps never makes a legal order appear, so binary search finds the first end that fails.
    let place = ends.partition_point(|end| !fails(&later(*end)));
    ends.get(place).map_or_else(|| later(u64::MAX), |end| later(*end))
}

/// Returns the history with the steps in `free` relaxed: reads are dropped, and writes get an unknown outcome.
fn relax_steps(steps: &[Step], free: &BTreeSet<usize>) -> Vec<Step> {
    let keep = |(place, step): (usize, &Step)| {
        let is_free = free.contains(&place);
        let returned_ns = step.returned_ns.filter(|_| !is_free);
        (!is_free || !step.effect.is_read()).then_some(Step { returned_ns, ..*step })
    };
    steps.iter().enumerate().filter_map(keep).collect()
}

/// The steps that are not relaxed, and the writes of the values that they refer to.
fn counterexample_steps(steps: &[Step], free: &BTreeSet<usize>) -> Vec<Step> {
    let bound = |place: &usize| !free.contains(place);
    let needed: BTreeSet<u32> =
        (0..steps.len()).filter(bound).filter_map(|place| steps[place].effect.needs()).collect();
    let is_shown = |place: &usize| {
        bound(place) || steps[*place].effect.written().is_some_and(|held| needed.contains(&held))
    };
    (0..steps.len()).filter(is_shown).map(|place| steps[place]).collect()
}
