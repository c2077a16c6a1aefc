//! Runs one simulation. A panic in the core is caught and reported as an invariant violation.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use crate::actions::{Act, Action};
use crate::fingerprint::Fingerprint;
use crate::report::{Counts, Violation};
use crate::world::{Options, World};

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The first violated invariant, if any.
    pub violation: Option<Violation>,
    /// All external actions, for a replay.
    pub actions: Vec<Action>,
    /// A digest of all events.
    pub fingerprint: Fingerprint,
    /// Number of events.
    pub events: u64,
    /// Simulated time at the end, in microseconds.
    pub ended_us: u64,
    /// Event counts.
    pub counts: Counts,
    /// The events as text, if they were kept.
    pub trace: Vec<String>,
}

thread_local! {
    static PANICS: RefCell<Option<String>> = const { RefCell::new(None) };
    static IS_RUNNING: RefCell<bool> = const { RefCell::new(false) };
}

/// Runs a seed, with the given actions or with actions generated from it.
pub fn run(options: &Options, given: Option<&[Action]>) -> Outcome {
    keep_panics_quiet();
    let mut world = World::new(options.clone(), given.map(|list| with_end(list.to_vec(), 0)));
    IS_RUNNING.set(true);
    let ended = panic::catch_unwind(AssertUnwindSafe(|| world.run()));
    IS_RUNNING.set(false);
    if ended.is_err() {
        let detail = PANICS.take().unwrap_or_default();
        world.fail("no panic", detail);
    }
    let actions = world.take_actions();
    let World { violation, print, events, now, counts, trace, .. } = world;
    Outcome { violation, actions, fingerprint: print, events, ended_us: now, counts, trace }
}

/// The list with a final action that ends the run, not before `at_us`.
pub(crate) fn with_end(mut actions: Vec<Action>, at_us: u64) -> Vec<Action> {
    if actions.last().is_none_or(|last| last.act != Act::Heal) {
        let at_us = actions.last().map_or(0, |last| last.at_us).max(at_us) + 1_000_000;
        actions.push(Action { at_us, act: Act::Heal });
    }
    actions
}

/// Records panics inside a run instead of printing them.
fn keep_panics_quiet() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| match IS_RUNNING.with_borrow(|is| *is) {
            true => PANICS.set(Some(info.to_string())),
            false => before(info),
        }));
    });
}
