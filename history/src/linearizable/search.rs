//! Depth-first search for a legal order, with memoized configurations and pruning.
//!
//! The budget is counted in configurations, never in time. Each pruning rule is justified where it is applied, and the
//! tests compare the result with a brute-force enumeration.

use std::collections::{BTreeMap, BTreeSet};

use crate::record::{Call, Operation, Outcome, Reply};

/// A register's value: [`ABSENT`], [`UNSEEN`] or the number of a value.
type RegisterValue = u32;

/// The key is absent.
const ABSENT: RegisterValue = 0;
/// Any value that no read saw and no replacement expects. No response can tell such values apart.
const UNSEEN: RegisterValue = 1;

/// The effect of an operation on a register, including its response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Effect {
    /// Sets this value unconditionally.
    Put(RegisterValue),
    /// Sets this value if the register is absent.
    Create(RegisterValue),
    /// Compare-and-swap: the expected value, then the new value.
    Replace(RegisterValue, RegisterValue),
    /// Reads this value and changes nothing.
    See(RegisterValue),
    /// Reads anything but this value and changes nothing.
    SeeOther(RegisterValue),
}

impl Effect {
    /// The register's value after this effect; `None` if the effect is impossible on `held`.
    fn on(self, held: RegisterValue) -> Option<RegisterValue> {
        match self {
            Effect::Put(value) => Some(value),
            Effect::Create(value) => (held == ABSENT).then_some(value),
            Effect::Replace(expected, value) => (held == expected).then_some(value),
            Effect::See(value) => (held == value).then_some(held),
            Effect::SeeOther(value) => (held != value).then_some(held),
        }
    }

    /// True if the effect leaves the register unchanged.
    pub(super) fn is_read(self) -> bool {
        matches!(self, Effect::See(_) | Effect::SeeOther(_))
    }

    /// True for an unconditional write.
    fn is_blind(self) -> bool {
        matches!(self, Effect::Put(_))
    }

    /// The value that the effect writes; `None` for a read.
    pub(super) fn written(self) -> Option<RegisterValue> {
        match self {
            Effect::Put(value) | Effect::Create(value) | Effect::Replace(_, value) => Some(value),
            Effect::See(_) | Effect::SeeOther(_) => None,
        }
    }

    /// The value that this effect expects in the register, if another operation must have written it.
    pub(super) fn needs(self) -> Option<RegisterValue> {
        match self {
            Effect::See(value) | Effect::Replace(value, _) => (value > UNSEEN).then_some(value),
            Effect::Put(_) | Effect::Create(_) | Effect::SeeOther(_) => None,
        }
    }
}

/// An operation as the search sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Step {
    pub effect: Effect,
    pub invoked_ns: u64,
    /// Time at which the operation returned; `None` if its outcome is unknown.
    pub returned_ns: Option<u64>,
    pub operation: usize,
}

/// The result of a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SearchOutcome {
    /// There is a legal order.
    Legal,
    /// There is no legal order.
    Illegal,
    /// The search ran out of budget.
    NotDecided,
}

/// The steps of a key's well-formed operations, in invocation order. Omits those without effect: failed operations, and
/// reads without a response.
pub(super) fn steps(operations: &[&Operation]) -> Vec<Step> {
    let mut numbers: BTreeMap<&[u8], RegisterValue> = BTreeMap::new();
    for value in operations.iter().filter_map(|operation| observed_value(operation)) {
        let next = UNSEEN + 1 + numbers.len() as RegisterValue;
        numbers.entry(value).or_insert(next);
    }
    let mut steps: Vec<Step> = Vec::with_capacity(operations.len());
    for (place, operation) in operations.iter().enumerate() {
        let returned_ns = match &operation.outcome {
            Outcome::Done { returned_ns, .. } => Some(*returned_ns),
            Outcome::Unknown => None,
            Outcome::Failed => continue,
        };
        if let Some(effect) = effect(operation, &numbers) {
            let invoked_ns = operation.invoked_ns;
            steps.push(Step { effect, invoked_ns, returned_ns, operation: place });
        }
    }
    steps.sort_by_key(|step| step.invoked_ns);
    steps
}

/// The value that an operation's response or condition refers to.
fn observed_value(operation: &Operation) -> Option<&[u8]> {
    match (&operation.call, &operation.outcome) {
        (Call::Read, Outcome::Done { reply: Reply::Value(value), .. }) => value.as_deref(),
        (Call::Replace { expected, .. }, _) => Some(expected),
        _ => None,
    }
}

fn effect(operation: &Operation, numbers: &BTreeMap<&[u8], RegisterValue>) -> Option<Effect> {
    let number = |value: &[u8]| numbers.get(value).copied().unwrap_or(UNSEEN);
    let is_rejected =
        matches!(&operation.outcome, Outcome::Done { reply: Reply::ConditionFailed, .. });
    Some(match &operation.call {
        Call::Set(value) => Effect::Put(number(value)),
        Call::Delete => Effect::Put(ABSENT),
        Call::Create(_) if is_rejected => Effect::SeeOther(ABSENT),
        Call::Create(value) => Effect::Create(number(value)),
        Call::Replace { expected, .. } if is_rejected => Effect::SeeOther(number(expected)),
        Call::Replace { expected, value } => Effect::Replace(number(expected), number(value)),
        Call::Read => match &operation.outcome {
            Outcome::Done { reply: Reply::Value(value), .. } => {
                Effect::See(value.as_deref().map_or(ABSENT, number))
            }
            _ => return None,
        },
    })
}

/// A partial order of steps that is being extended.
///
/// - Every completed step before `before` has happened, and of the later ones those in `ahead`.
/// - `open` are the unknown steps that have happened; both lists are sorted.
/// - `is_owed`: the last step was an unknown one, and the next must observe its effect.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Configuration {
    before: u32,
    ahead: Vec<u32>,
    open: Vec<u32>,
    held: RegisterValue,
    is_owed: bool,
}

/// The steps, split by whether they completed.
struct Steps<'a> {
    /// Completed steps, in invocation order.
    replied: Vec<&'a Step>,
    /// Steps with an unknown outcome, in invocation order.
    unknown: Vec<&'a Step>,
}

/// Searches for a legal order of `steps`, which are sorted by when they began. Also returns the number of
/// configurations visited, which exceeds the limit by at most the successors of one step.
pub(super) fn search(steps: &[Step], configurations_max: usize) -> (SearchOutcome, usize) {
    let (replied, unknown) = steps.iter().partition(|step: &&Step| step.returned_ns.is_some());
    let steps = Steps { replied, unknown };
    let start = Configuration {
        before: 0,
        ahead: Vec::new(),
        open: Vec::new(),
        held: ABSENT,
        is_owed: false,
    };
    let mut seen = BTreeSet::from([start.clone()]);
    let mut stack = vec![start];
    while let Some(configuration) = stack.pop() {
        if configuration.before as usize == steps.replied.len() {
            return (SearchOutcome::Legal, seen.len());
        }
        if seen.len() >= configurations_max {
            return (SearchOutcome::NotDecided, seen.len());
        }
        for next in steps.successors(&configuration) {
            if seen.insert(next.clone()) {
                stack.push(next);
            }
        }
    }
    (SearchOutcome::Illegal, seen.len())
}

/// The search budget and the part of it that was spent, in configurations.
#[derive(Debug)]
pub(super) struct Budget {
    configurations_max: usize,
    spent: usize,
}

impl Budget {
    pub(super) fn new(configurations_max: usize) -> Budget {
        Budget { configurations_max, spent: 0 }
    }

    /// Configurations visited. Exceeds the limit only by what the last search found in its final step.
    pub(super) fn spent(&self) -> usize {
        self.spent
    }

    /// Configurations that may still be visited.
    pub(super) fn left(&self) -> usize {
        self.configurations_max.saturating_sub(self.spent)
    }

    /// Searches within the remaining budget and at most `configurations_max`. Also returns how many were visited.
    pub(super) fn search(
        &mut self,
        steps: &[Step],
        configurations_max: usize,
    ) -> (SearchOutcome, usize) {
        if self.left() == 0 {
            return (SearchOutcome::NotDecided, 0);
        }
        let (outcome, configurations) = search(steps, configurations_max.min(self.left()));
        self.spent += configurations;
        (outcome, configurations)
    }
}

impl Steps<'_> {
    /// Returns the configurations that are reachable in one step. The search tries the last ones first.
    fn successors(&self, now: &Configuration) -> Vec<Configuration> {
        let (candidates, limit_ns) = self.candidates(now);
        // Linearize a matching read immediately: it does not change the register, so deferring it cannot help.
        let read = candidates.iter().find(|place| {
            let effect = self.replied[**place as usize].effect;
            effect.is_read() && effect.on(now.held).is_some()
        });
        if let Some(&place) = read {
            return vec![self.configuration_after(now, place, now.held)];
        }
        let mut successors = Vec::new();
        self.push_unknown(now, limit_ns, &mut successors);
        for place in candidates {
            let effect = self.replied[place as usize].effect;
            // An unknown step whose effect is never observed need not have happened at all.
            if now.is_owed && effect.is_blind() {
                continue;
            }
            if let Some(held) = effect.on(now.held) {
                successors.push(self.configuration_after(now, place, held));
            }
        }
        successors
    }

    /// The completed steps that may come next, and the earliest return time of those that remain: steps that began
    /// later cannot come next.
    fn candidates(&self, now: &Configuration) -> (Vec<u32>, u64) {
        let mut places = Vec::new();
        let mut limit_ns = u64::MAX;
        let mut ahead = now.ahead.iter().copied().peekable();
        for place in now.before..self.replied.len() as u32 {
            let step = self.replied[place as usize];
            // Steps are sorted and none returns before it began, so the limit never drops below a step already taken.
            if step.invoked_ns > limit_ns {
                break;
            }
            if ahead.next_if_eq(&place).is_none() {
                places.push(place);
                limit_ns =
                    limit_ns.min(step.returned_ns.expect("completed steps have a return time"));
            }
        }
        (places, limit_ns)
    }

    /// Adds the steps with unknown outcome that may come next and change the register. Among steps with the same
    /// effect, only the earliest is added, because it can substitute for any of the others.
    fn push_unknown(&self, now: &Configuration, limit_ns: u64, to: &mut Vec<Configuration>) {
        let mut tried = BTreeSet::new();
        let in_time = self.unknown.iter().take_while(|step| step.invoked_ns <= limit_ns);
        for (place, step) in (0u32..).zip(in_time) {
            let Err(sorted) = now.open.binary_search(&place) else { continue };
            if now.is_owed && step.effect.is_blind() {
                continue;
            }
            let Some(held) = step.effect.on(now.held).filter(|held| *held != now.held) else {
                continue;
            };
            if tried.insert(step.effect) {
                let mut next = now.clone();
                next.open.insert(sorted, place);
                next.held = held;
                next.is_owed = true;
                to.push(next);
            }
        }
    }

    /// The configuration after the completed step at index `place`.
    fn configuration_after(
        &self,
        now: &Configuration,
        place: u32,
        held: RegisterValue,
    ) -> Configuration {
        let mut next = now.clone();
        let sorted = next.ahead.binary_search(&place).expect_err("a step happens once");
        next.ahead.insert(sorted, place);
        let ready = (next.before..).zip(&next.ahead).take_while(|(due, place)| due == *place);
        let ready = ready.count();
        next.ahead.drain(..ready);
        next.before += ready as u32;
        next.held = held;
        next.is_owed = false;
        next
    }
}
