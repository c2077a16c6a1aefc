//! The discrete-event simulation of a whole cluster in one thread: nodes, network, clients, time and the event queue.
//!
//! The order of events depends only on the seed and the action list. Nothing here may read a real clock, or anything
//! else that could differ between runs.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ledger_meta::commands::BootstrapCluster;
use ledger_shard_core::effects::{CreateSnapshot, Input, RaftMessage, StoppedReplica};
use ledger_types::{NodeId, ReplicaId, ShardId};

use crate::actions::{Act, Action, Author};
use crate::chance::{Chance, Purpose};
use crate::clock::Micros;
use crate::control::{Calls, Message};
use crate::faults::Repair;
use crate::fingerprint::{self, Fingerprint};
use crate::hostile::MessageForger;
use crate::invariants::Checker;
use crate::metadata::Metadata;
use crate::network::Network;
use crate::node::Node;
use crate::operator::Operator;
use crate::quiescence::{self, StaleReplicas};
use crate::report::{Counts, Violation};
use crate::sabotage::Sabotage;
use crate::swarm::Swarm;
use crate::vault_move::VaultMoves;
use crate::workload::{Clients, DueAttempt};

/// Messages and requests queued for a paused node; further ones are lost.
const INBOX_MAX: usize = 4096;
/// Interval between steps of an idle control plane, and between expensive invariant checks.
pub(crate) const POLL_US: Micros = 100_000;
/// A trace omits a line that is among this many previous ones, so that retries do not flood it.
const TRACE_WINDOW: usize = 16;

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Source of all randomness.
    pub seed: u64,
    /// Events from the end of the setup until all faults are repaired.
    pub events: u64,
    /// A deliberate bug.
    pub sabotage: Option<Sabotage>,
    /// Check only client responses and applied state, not messages and disks.
    pub is_blind: bool,
    /// Keep the events as text.
    pub keeps_trace: bool,
    /// Vaults move between shards all the time. Otherwise the seed decides whether and how often they do.
    pub moves_vaults: bool,
    /// The seed decides whether idle shards quiesce. False in replays that were recorded without quiescence.
    pub may_quiesce: bool,
}

impl Options {
    /// Options for a run of `seed` without an injected bug or a trace.
    pub fn new(seed: u64, events: u64) -> Options {
        let (is_blind, keeps_trace, moves_vaults) = (false, false, false);
        Options {
            seed,
            events,
            sabotage: None,
            is_blind,
            keeps_trace,
            moves_vaults,
            may_quiesce: true,
        }
    }
}

/// Where actions come from.
pub(crate) enum Source {
    /// Generated from the seed.
    Drawn(Box<Author>),
    /// A given list of actions to replay, in reverse order.
    Given(Vec<Action>),
}

/// A scheduled event.
pub(crate) enum Event {
    Deliver { from: NodeId, to: NodeId, message: Box<RaftMessage> },
    Work { place: usize, boot: u64, work: Work },
    Unreachable { place: usize, node: NodeId },
    Client(DueAttempt),
    Repair { epoch: u64, repair: Repair },
    Control(Box<Message>),
    Poll,
    Act(Action),
}

/// Deferred work of a process. It is dropped if the process crashes, since another one may be running in the slot by
/// then.
pub(crate) enum Work {
    Tick,
    Step,
    Synced,
    Apply,
    CreateSnapshot(CreateSnapshot),
    Fetch { shard: ShardId, number: u64 },
    Install { shard: ShardId, step: u8 },
    Control,
    Destroy { ended: StoppedReplica, is_marked: bool },
}

/// Phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// The cluster forms and vaults are created, without faults.
    Setup,
    /// Requests and faults.
    Faults,
    /// All faults were repaired at this time.
    Recovering(Micros),
    /// The cluster is healthy again.
    Done,
}

/// The simulated cluster.
pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) swarm: Swarm,
    pub(crate) now: Micros,
    /// Pending events, ordered by time, then by scheduling order.
    queue: BTreeMap<(Micros, u64), Event>,
    scheduled: u64,
    pub(crate) events: u64,
    /// Events before the first action, which do not count towards [`Options::events`].
    setup_events: u64,
    pub(crate) polls: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) places: BTreeMap<NodeId, usize>,
    /// The newest version of the metadata, and all versions by height.
    pub(crate) metadata: Rc<Metadata>,
    pub(crate) metadata_versions: Vec<Rc<Metadata>>,
    /// Every replica that ever had a tombstone.
    pub(crate) tombstoned: BTreeSet<ReplicaId>,
    /// The first command of `_system`; `None` until the initial members exist.
    pub(crate) bootstrap: Option<BootstrapCluster>,
    pub(crate) operator: Operator,
    pub(crate) stale_replicas: StaleReplicas,
    pub(crate) network: Network,
    pub(crate) hostile: MessageForger,
    pub(crate) disks: Chance,
    pub(crate) clients: Clients,
    pub(crate) control: Calls,
    pub(crate) vault_moves: VaultMoves,
    pub(crate) checker: Checker,
    /// The highest index of each shard that any replica has applied.
    pub(crate) applied_max: BTreeMap<ShardId, u64>,
    pub(crate) phase: Phase,
    source: Source,
    actions: Vec<Action>,
    pub(crate) heal_epoch: u64,
    pub(crate) stores_made: u64,
    pub(crate) snapshots_made: u64,
    pub(crate) counts: Counts,
    pub(crate) print: Fingerprint,
    pub(crate) violation: Option<Violation>,
    pub(crate) trace: Vec<String>,
}

impl World {
    pub(crate) fn new(options: Options, given: Option<Vec<Action>>) -> World {
        let mut swarm = Swarm::draw(options.seed);
        if options.sabotage.is_some_and(Sabotage::breaks_leases) {
            swarm.stress_leases();
        }
        match options.sabotage {
            Some(Sabotage::NoVoteEmbargo) => swarm.core.vote_embargo_ms = 0,
            Some(Sabotage::LeaseTooLong) => swarm.core.lease_ms *= 4,
            _ => {}
        }
        quiescence::draw(&options, &mut swarm);
        swarm.draw_operations(&options);
        World::with_swarm(options, swarm, given)
    }

    fn with_swarm(options: Options, swarm: Swarm, given: Option<Vec<Action>>) -> World {
        let seed = options.seed;
        let source = match given {
            Some(mut list) => {
                list.reverse();
                Source::Given(list)
            }
            None => Source::Drawn(Box::new(Author::new(seed, 0))),
        };
        let mut world = World {
            now: 1_000_000,
            queue: BTreeMap::new(),
            scheduled: 0,
            events: 0,
            nodes: Vec::new(),
            places: BTreeMap::new(),
            metadata: Rc::default(),
            metadata_versions: vec![Rc::default()],
            tombstoned: BTreeSet::new(),
            operator: Operator::default(),
            bootstrap: None,
            polls: 0,
            setup_events: 0,
            stale_replicas: StaleReplicas::new(),
            network: Network::new(seed, &swarm),
            hostile: MessageForger::new(seed),
            disks: Chance::new(seed, Purpose::Disks),
            clients: Clients::new(seed, &swarm),
            control: Calls::new(seed),
            vault_moves: VaultMoves::new(seed),
            checker: Checker::new(options.is_blind),
            applied_max: BTreeMap::new(),
            phase: Phase::Setup,
            source,
            actions: Vec::new(),
            heal_epoch: 0,
            stores_made: 0,
            snapshots_made: 0,
            counts: Counts::default(),
            print: Fingerprint::default(),
            violation: None,
            trace: Vec::new(),
            options,
            swarm,
        };
        world.found();
        world.after(POLL_US, Event::Poll);
        world
    }

    /// A short run that ended healthy, for tests of the final checks. Shard 1 has three replicas.
    #[cfg(test)]
    pub(crate) fn ended() -> World {
        // Without pauses between requests and without operator scenarios, which would leave vaults empty.
        let options = Options::new(1, 6_000);
        let mut swarm = Swarm::draw(options.seed);
        (swarm.apply.tree_flush_blocks, swarm.apply.history_blocks) = (4, None);
        (swarm.ends_vaults, swarm.replication_factor, swarm.vaults_per_shard) = (false, 3, 1);
        swarm.node_lost_after = std::time::Duration::from_secs(60);
        let mut world = World::with_swarm(options, swarm, None);
        world.run();
        assert_eq!(world.violation, None);
        world
    }

    /// The vault of a shard that has the most blocks.
    #[cfg(test)]
    pub(crate) fn busiest_vault(&self, shard: ShardId) -> ledger_types::VaultRef {
        let vaults = self.metadata.vaults.values().filter(|one| one.shard == shard);
        let height = |vault: &_| self.checker.tip(*vault).map(|tip| tip.0);
        vaults.map(|one| one.vault).max_by_key(height).expect("the shard has vaults")
    }

    /// Runs until all phases are done or an invariant is violated.
    pub(crate) fn run(&mut self) {
        while self.violation.is_none() && self.phase != Phase::Done {
            self.step();
        }
    }

    fn step(&mut self) {
        let ((at, _), event) = self.queue.pop_first().expect("a poll is always scheduled");
        self.now = at;
        self.events += 1;
        self.print.number(at);
        self.handle(event);
    }

    /// The actions so far, for a replay.
    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Schedules an event.
    pub(crate) fn after(&mut self, wait_us: Micros, event: Event) {
        self.at(self.now + wait_us, event);
    }

    /// Schedules work for the process in node slot `place`.
    pub(crate) fn work_after(&mut self, place: usize, wait_us: Micros, work: Work) {
        let boot = self.nodes[place].boot;
        self.after(wait_us, Event::Work { place, boot, work });
    }

    pub(crate) fn at(&mut self, at: Micros, event: Event) {
        self.scheduled += 1;
        self.queue.insert((at.max(self.now), self.scheduled), event);
    }

    /// Records the first violated invariant.
    pub(crate) fn fail(&mut self, invariant: &'static str, detail: String) {
        if self.violation.is_none() {
            let (at_us, event) = (self.now, self.events);
            self.violation = Some(Violation { invariant, detail, at_us, event });
        }
    }

    /// Records the result of a check.
    pub(crate) fn require(&mut self, outcome: Result<(), (&'static str, String)>) {
        if let Err((invariant, detail)) = outcome {
            self.fail(invariant, detail);
        }
    }

    /// Adds a line to the trace, if there is one.
    pub(crate) fn report(&mut self, line: impl FnOnce() -> String) {
        if !self.options.keeps_trace {
            return;
        }
        let line = line();
        if self.trace.iter().rev().take(TRACE_WINDOW).any(|earlier| earlier.ends_with(&line)) {
            return;
        }
        self.trace.push(format!("{:>10.3} ms  {line}", self.now as f64 / 1000.0));
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Deliver { from, to, message } => self.deliver(from, to, *message),
            Event::Work { place, boot, work } => self.work(place, boot, work),
            Event::Unreachable { place, node } => self.give(place, Input::Unreachable(node)),
            Event::Client(due) => self.client_due(due),
            Event::Repair { epoch, repair } => {
                if epoch == self.heal_epoch {
                    self.repair(repair);
                }
            }
            Event::Control(call) => self.deliver_call(*call),
            Event::Poll => self.poll(),
            Event::Act(action) => self.act(action),
        }
    }

    fn work(&mut self, place: usize, boot: u64, work: Work) {
        let node = &mut self.nodes[place];
        let Some(process) = node.process.as_mut().filter(|_| node.boot == boot) else { return };
        match work {
            Work::Tick => self.tick(place),
            Work::Step => {
                process.is_step_due = false;
                self.step_node(place);
            }
            Work::Synced => {
                self.synced(place);
                self.wake(place);
            }
            Work::Apply => {
                process.is_apply_due = false;
                self.apply_waiting(place);
                self.wake(place);
            }
            Work::CreateSnapshot(wanted) => self.cut(place, &wanted),
            Work::Fetch { shard, number } => self.fetch_step(place, shard, number),
            Work::Install { shard, step } => self.install_step(place, shard, step),
            Work::Control => self.control_due(place),
            Work::Destroy { ended, is_marked } => self.destroy_step(place, ended, is_marked),
        }
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, message: RaftMessage) {
        let print = fingerprint::of(message.shard.0, &message.payload);
        self.print.number(print as u64);
        let Some(&place) = self.places.get(&to) else { return };
        let Some(process) = &mut self.nodes[place].process else { return };
        if process.inbox.len() < INBOX_MAX {
            self.counts.delivered += 1;
            self.compare_clocks(place, from);
            self.give(place, Input::Message { from, message });
        }
    }

    /// Periodic work on the whole cluster.
    fn poll(&mut self) {
        self.after(POLL_US, Event::Poll);
        self.polls += 1;
        self.drive_members();
        self.fail_doomed_learners();
        self.refresh_caches();
        self.drive_placement();
        self.drive_controllers();
        self.drive_rolling_restart();
        self.drive_disaster();
        self.drive_vault_moves();
        self.drive_scrubs();
        self.guard_clocks();
        self.keep_leases();
        self.check_replicas();
        self.check_members_stored();
        self.check_readiness();
        self.check_quiescence();
        match self.phase {
            Phase::Setup => {
                if self.drive_setup() {
                    self.phase = Phase::Faults;
                    self.setup_events = self.events;
                    self.choose_hot_vaults();
                    if let Source::Drawn(_) = self.source {
                        let author = Author::new(self.options.seed, self.now);
                        self.source = Source::Drawn(Box::new(author));
                    }
                    self.next_action();
                }
            }
            Phase::Recovering(since) => self.check_recovery(since),
            Phase::Faults | Phase::Done => {}
        }
    }

    fn next_action(&mut self) {
        let next = match &mut self.source {
            Source::Drawn(_) if self.events - self.setup_events >= self.options.events => {
                Some(Action { at_us: self.now + 1, act: Act::Heal })
            }
            Source::Drawn(author) => Some(author.next(&self.swarm)),
            Source::Given(list) => list.pop(),
        };
        if let Some(action) = next {
            self.at(action.at_us, Event::Act(action));
        }
    }

    fn act(&mut self, action: Action) {
        self.print.number(action.at_us);
        self.actions.push(action.clone());
        match action.act {
            Act::Request(request) => {
                let has_begun = self.begin_request(request);
                if let (false, Source::Drawn(author)) = (has_begun, &mut self.source) {
                    author.hold_requests();
                }
                self.next_action();
            }
            Act::Fault(injection) => {
                self.report(|| format!("fault {injection:?}"));
                self.injection(injection);
                self.next_action();
            }
            Act::Heal => self.heal(),
        }
    }
}
