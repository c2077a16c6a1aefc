//! The simulated counterpart of the production control-plane runner: every process runs the production scheduler, and
//! steps the operations that it starts.
//!
//! An operation is stepped as soon as a response arrives. Its timers fire at the next poll, so they are up to one poll
//! interval late. [`requests`] executes the actions.

mod bundle_proof;
mod requests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ledger_meta::commands::{BootstrapCluster, SystemCommand};
use ledger_meta::controllers::quorum_recovery::{recover_quorum, recover_system};
use ledger_meta::controllers::{
    Action, Context, ControllerSettings, NodeView, Operation, Outcome, PeerResponse, Poll,
    RequestId, Response, Scheduler, Subject, placement,
};
use ledger_meta::planner::{PlanRequest, dry_run};
use ledger_types::{NodeId, ShardId, VaultRef};

pub(crate) use self::requests::{Calls, Message, system_command};
use crate::clock::Micros;
use crate::world::{Work, World};

/// Longest delay until a process reacts to a response or to a change of the metadata.
const REACTION_US: Micros = 300;
/// Interval between plans. The planner's own clock is accelerated.
const PLAN_INTERVAL: Duration = Duration::from_millis(50);
/// The deadline of an operator's request, and of a request from a peer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

/// The control plane of one process.
pub(crate) struct Control {
    /// In a cell, because operations are stepped with a view of the whole process.
    state: RefCell<State>,
    is_step_due: bool,
}

struct State {
    scheduler: Scheduler,
    tasks: BTreeMap<Job, Task>,
}

/// What an operation is for. A process runs at most one per job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Job {
    /// An attempt that the scheduler has started.
    Reconcile(Subject),
    /// Serves the peer's request with this number.
    Serve(u64),
    /// An operator's request that the planner checks first.
    DryRun,
    /// An operator's request to recover from a quorum loss.
    Recovery,
}

struct Task {
    /// Distinguishes the task from earlier ones of its job, whose responses may still arrive.
    number: u64,
    operation: AnyOperation,
    /// True if the operation is new, or has a response that it has not seen.
    has_input: bool,
    expires_at: Option<Duration>,
}

enum AnyOperation {
    Attempt(Operation<Outcome>),
    Other(Operation<Completion>),
}

/// The result of a job.
enum Completion {
    Reconciled(Outcome),
    Served(Result<PeerResponse, String>),
    /// The command that an operator's request results in; `None` if there is none.
    Command(Option<SystemCommand>),
}

/// The task that emitted an action.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) place: usize,
    pub(crate) job: Job,
    number: u64,
}

impl Control {
    pub(crate) fn new(bootstrap: BootstrapCluster, tick_ms: u64) -> Control {
        let settings = ControllerSettings {
            bootstrap,
            tick: Duration::from_millis(tick_ms),
            plan_interval: PLAN_INTERVAL,
        };
        let state = State { scheduler: Scheduler::new(settings), tasks: BTreeMap::new() };
        Control { state: RefCell::new(state), is_step_due: false }
    }
}

impl Task {
    /// Steps the operation if it may have something to do.
    fn step(&mut self, node: &dyn NodeView, now: Duration) -> (Vec<Action>, Option<Completion>) {
        fn step<T>(
            operation: &mut Operation<T>,
            has_input: bool,
            node: &dyn NodeView,
            now: Duration,
        ) -> (Vec<Action>, Option<T>) {
            let is_due = operation.deadline().is_some_and(|deadline| deadline <= now);
            match has_input || is_due || operation.watches_metadata() {
                true => operation.step(node, now),
                false => (Vec::new(), None),
            }
        }
        let has_input = std::mem::take(&mut self.has_input);
        match &mut self.operation {
            AnyOperation::Attempt(operation) => {
                let (actions, outcome) = step(operation, has_input, node, now);
                (actions, outcome.map(Completion::Reconciled))
            }
            AnyOperation::Other(operation) => step(operation, has_input, node, now),
        }
    }
}

impl World {
    /// Times out requests, and fires the timers of every process.
    pub(crate) fn drive_controllers(&mut self) {
        self.expire_calls();
        (0..self.nodes.len()).for_each(|place| self.step_control(place));
    }

    /// Schedules a step of a process's control plane.
    pub(crate) fn wake_control(&mut self, place: usize) {
        let Some(process) = &mut self.nodes[place].process else { return };
        if !std::mem::replace(&mut process.control.is_step_due, true) {
            let wait_us = self.control.chance.below(REACTION_US);
            self.work_after(place, wait_us, Work::Control);
        }
    }

    pub(crate) fn control_due(&mut self, place: usize) {
        self.nodes[place].process.as_mut().expect("checked by the caller").control.is_step_due =
            false;
        self.step_control(place);
    }

    fn control_time(&self, place: usize) -> Duration {
        Duration::from_millis(self.nodes[place].clock.now(self.now).monotonic_ms)
    }

    /// Starts the attempts that are due, steps every operation, and executes the actions.
    fn step_control(&mut self, place: usize) {
        if self.nodes[place].awake().is_none() {
            return;
        }
        let boot = self.nodes[place].boot;
        for (origin, actions, completion) in self.step_tasks(place) {
            // Any action may crash the process.
            let is_alive = |world: &World| {
                world.nodes[place].boot == boot && world.nodes[place].process.is_some()
            };
            for action in actions {
                if is_alive(self) {
                    self.execute_action(origin, action);
                }
            }
            if let Some(completion) = completion.filter(|_| is_alive(self)) {
                self.complete(origin, completion);
            }
        }
    }

    fn step_tasks(&self, place: usize) -> Vec<(Origin, Vec<Action>, Option<Completion>)> {
        let (view, now) = (self.view(place), self.control_time(place));
        let process = self.nodes[place].process.as_ref().expect("checked by the caller");
        let State { scheduler, tasks } = &mut *process.control.state.borrow_mut();
        for (subject, attempt) in scheduler.poll(&view, now) {
            tasks.insert(
                Job::Reconcile(subject),
                self.new_task(AnyOperation::Attempt(attempt), None),
            );
        }
        let mut steps = Vec::new();
        tasks.retain(|&job, task| {
            // This controller's grace period is minutes long, like the planner's timeouts.
            let is_accelerated = job == Job::Reconcile(Subject::ReleasedVaults);
            let (actions, completion) =
                task.step(&view, if is_accelerated { process.placement.now } else { now });
            let goes_on = completion.is_none() && task.expires_at.is_none_or(|at| now < at);
            if !actions.is_empty() || completion.is_some() {
                steps.push((Origin { place, job, number: task.number }, actions, completion));
            }
            goes_on
        });
        steps
    }

    fn new_task(&self, operation: AnyOperation, expires_at: Option<Duration>) -> Task {
        // A job's next task starts in a later event.
        Task { number: self.events, operation, has_input: true, expires_at }
    }

    /// Starts an operation outside the scheduler, unless its job is already running.
    fn spawn(
        &mut self,
        place: usize,
        job: Job,
        controller: impl Fn(&mut Context<'_>) -> Poll<Completion> + Send + 'static,
    ) {
        let expires_at = Some(self.control_time(place) + REQUEST_TIMEOUT);
        let task = self.new_task(AnyOperation::Other(Operation::new(controller)), expires_at);
        let Some(process) = &mut self.nodes[place].process else { return };
        process.control.state.get_mut().tasks.entry(job).or_insert(task);
        self.wake_control(place);
    }

    /// Delivers a response to the task that is waiting for it, if that still runs.
    fn resume_task(&mut self, origin: Origin, id: RequestId, response: Response) {
        let Some(process) = &mut self.nodes[origin.place].process else { return };
        let task = process.control.state.get_mut().tasks.get_mut(&origin.job);
        let Some(task) = task.filter(|task| task.number == origin.number) else { return };
        match &mut task.operation {
            AnyOperation::Attempt(operation) => operation.complete(id, response),
            AnyOperation::Other(operation) => operation.complete(id, response),
        }
        task.has_input = true;
        self.wake_control(origin.place);
    }

    fn complete(&mut self, origin: Origin, completion: Completion) {
        let (place, now) = (origin.place, self.control_time(origin.place));
        match (origin.job, completion) {
            (Job::Reconcile(subject), Completion::Reconciled(outcome)) => {
                if let Err(reason) = &outcome {
                    self.report(|| format!("node {place} failed to reconcile {subject}: {reason}"));
                }
                let process = self.nodes[place].process.as_mut().expect("checked by the caller");
                process.control.state.get_mut().scheduler.finish(subject, outcome, now);
            }
            (Job::Serve(call), Completion::Served(result)) => {
                self.send_response(place, call, result)
            }
            (job, Completion::Command(Some(command)))
                if job == Job::Recovery || self.begin_shrinking() =>
            {
                self.propose_system(place, &command);
            }
            _ => {}
        }
    }

    /// Submits an operator's command if the planner's dry run accepts the request. Returns false without a leader.
    pub(crate) fn submit_after_dry_run(
        &mut self,
        request: PlanRequest,
        command: SystemCommand,
    ) -> bool {
        let Some(place) = self.leader_place(ShardId::SYSTEM) else { return false };
        self.spawn(place, Job::DryRun, move |cx| {
            let snapshot = placement::snapshot(cx)?.filter(|snapshot| snapshot.is_settled());
            let is_accepted = snapshot.is_some_and(|one| dry_run(&one.view(), &request).is_ok());
            Ok(Completion::Command(is_accepted.then(|| command.clone())))
        });
        true
    }

    /// Runs the operator's recovery command: on the leader of `_system`, or else on each of its replicas, of which at
    /// most one may agree to continue alone.
    pub(crate) fn request_recovery(&mut self, lost: BTreeSet<NodeId>) {
        if let Some((place, _)) = self.leader(ShardId::SYSTEM) {
            self.catch_up_cache(place);
            let log_epoch = self.view(place).tip(VaultRef::SYSTEM).map_or(0, |row| row.log_epoch);
            return self.spawn(place, Job::Recovery, move |cx| {
                let planned = recover_quorum(cx, &lost, log_epoch)?;
                Ok(Completion::Command(
                    planned.ok().map(|(_, it)| SystemCommand::RecoverQuorum(it)),
                ))
            });
        }
        for place in self.member_places(ShardId::SYSTEM) {
            let (lost, wall_s) = (lost.clone(), self.nodes[place].clock.now(self.now).wall_s());
            self.spawn(place, Job::Recovery, move |cx| {
                recover_system(cx, &lost, wall_s).map(|_| Completion::Command(None))
            });
        }
    }

    /// Describes what the controllers of all processes are waiting for.
    pub(crate) fn describe_waiting(&self) -> String {
        let waiting = self.nodes.iter().filter_map(|node| {
            let state = node.process.as_ref()?.control.state.borrow();
            let waiting = state.scheduler.waiting(self.control_time(node.place)).into_iter();
            Some(waiting.map(|one| format!("node {}: {}: {}", node.place, one.subject, one.reason)))
        });
        waiting.flatten().collect::<Vec<_>>().join("; ")
    }
}
