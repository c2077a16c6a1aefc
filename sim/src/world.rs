//! The discrete-event simulation of a whole cluster in one thread: nodes, network, clients, time and the event queue.
//!
//! The order of events depends only on the seed and the action list. Nothing here may read a real clock, or anything
//! else that could differ between runs.

use std::collections::BTreeMap;

use clap::ValueEnum;
use ledger_shard_core::effects::{CreateSnapshot, Input, RaftMessage, StoppedReplica};
use ledger_types::{NodeId, ShardId};

use crate::actions::{Act, Action, Author};
use crate::chance::{Chance, Purpose};
use crate::clock::Micros;
use crate::destruction::RemovedReplicas;
use crate::faults::Repair;
use crate::fingerprint::{self, Fingerprint};
use crate::hostile::MessageForger;
use crate::invariants::Checker;
use crate::members::ShardPlan;
use crate::network::Network;
use crate::node::Node;
use crate::quiescence::{self, StaleReplicas};
use crate::report::{Counts, Violation};
use crate::resize::Resize;
use crate::setup::{self, Step};
use crate::swarm::Swarm;
use crate::vault_move::VaultMoves;
use crate::workload::{Clients, DueAttempt};

/// Messages and requests queued for a paused node; further ones are lost.
const INBOX_MAX: usize = 4096;
/// Interval between steps of membership changes, and between expensive invariant checks.
pub(crate) const POLL_US: Micros = 100_000;
/// Number of trace lines that are kept.
const TRACE_LINES_MAX: usize = 400;

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Source of all randomness.
    pub seed: u64,
    /// Events before all faults are repaired.
    pub events: u64,
    /// A deliberate bug.
    pub sabotage: Option<Sabotage>,
    /// Check only client responses and applied state, not messages and disks.
    pub is_blind: bool,
    /// Keep the last events as text.
    pub keeps_trace: bool,
    /// Vaults move between shards.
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

/// A deliberate bug in the simulated host, to show that the invariants find it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Sabotage {
    /// The host reports rows as durable before the sync.
    EarlyAcknowledgement,
    /// Pings cross partitions, so an unreachable node wakes no quiesced replica.
    NoWakeOnSilence,
    /// The boot counter stays the same, so the restart of a node wakes no quiesced replica.
    NoWakeOnRestart,
    /// The host loses terms and votes in a crash, except what the log shows.
    LostHardState,
    /// The host serves reads from its own rows without consulting the core.
    StaleRead,
    /// The host creates snapshots in which an entity has a wrong value, with matching digests.
    WrongSnapshotRow,
    /// A vault gets its next owner when one node has confirmed the release. Only in runs in which vaults move.
    EarlyDecision,
    /// Replicas have no vote embargo, only raft's own, which counts ticks.
    NoVoteEmbargo,
    /// Leases last far longer than the vote embargo.
    LeaseTooLong,
    /// A lease read does not wait for the commit index.
    LeaseIgnoresCommit,
    /// A lease is checked against the time of the last step, which stands still while the node is paused.
    LeaseClockStops,
    /// A lease stays until it expires, even after a leadership transfer or a change of role.
    LeaseNotWithdrawn,
}

impl Sabotage {
    /// True if the injected bug violates a safety rule of leader leases.
    pub fn breaks_leases(self) -> bool {
        use Sabotage::*;
        matches!(
            self,
            NoVoteEmbargo | LeaseTooLong | LeaseIgnoresCommit | LeaseClockStops | LeaseNotWithdrawn
        )
    }

    /// Name of the injected bug on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().expect("none is hidden").get_name().to_owned()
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
    Destroy { ended: StoppedReplica, is_marked: bool },
}

/// Phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// Vaults are being created, without faults.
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
    pub(crate) nodes: Vec<Node>,
    pub(crate) places: BTreeMap<NodeId, usize>,
    pub(crate) plans: Vec<ShardPlan>,
    pub(crate) resizes: BTreeMap<ShardId, Resize>,
    pub(crate) removed: RemovedReplicas,
    pub(crate) stale_replicas: StaleReplicas,
    pub(crate) network: Network,
    pub(crate) hostile: MessageForger,
    pub(crate) disks: Chance,
    pub(crate) clients: Clients,
    pub(crate) setup: Vec<Step>,
    pub(crate) vault_moves: VaultMoves,
    pub(crate) checker: Checker,
    /// The highest index of each shard that any replica has applied.
    pub(crate) applied_max: BTreeMap<ShardId, u64>,
    pub(crate) phase: Phase,
    source: Source,
    actions: Vec<Action>,
    pub(crate) heal_epoch: u64,
    pub(crate) nodes_made: u64,
    pub(crate) replica_ids_made: u64,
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
        let seed = options.seed;
        quiescence::draw(&options, &mut swarm);
        let vault_moves = VaultMoves::new(seed, options.moves_vaults, &mut swarm);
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
            plans: Vec::new(),
            resizes: BTreeMap::new(),
            removed: RemovedReplicas::default(),
            stale_replicas: StaleReplicas::new(),
            network: Network::new(seed, &swarm),
            hostile: MessageForger::new(seed),
            disks: Chance::new(seed, Purpose::Disks),
            clients: Clients::new(seed, &swarm),
            setup: setup::steps(&swarm, options.moves_vaults),
            vault_moves,
            checker: Checker::new(options.is_blind),
            applied_max: BTreeMap::new(),
            phase: Phase::Setup,
            source,
            actions: Vec::new(),
            heal_epoch: 0,
            nodes_made: 0,
            replica_ids_made: 1_000,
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

    /// A short run that ended healthy, for tests of the final checks.
    #[cfg(test)]
    pub(crate) fn ended(seed: u64) -> World {
        // Pauses between requests would leave vaults empty.
        let options = Options { may_quiesce: false, ..Options::new(seed, 6_000) };
        let mut world = World::new(options, None);
        world.run();
        assert_eq!(world.violation, None, "seed {seed}");
        world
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
        if self.trace.len() == TRACE_LINES_MAX {
            self.trace.drain(..TRACE_LINES_MAX / 2);
        }
        let line = line();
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
        self.drive_members();
        self.drive_resizes();
        self.drive_vault_moves();
        self.drive_destructions();
        self.delete_left_over();
        self.drive_scrubs();
        self.name_members();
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
            Source::Drawn(_) if self.events >= self.options.events => {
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
