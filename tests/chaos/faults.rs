//! The fault injector (Jepsen's "nemesis"): injects one or two random faults at a time, then heals them.
//!
//! Victims depend on the current leaders, so a seed determines the kinds, durations and random choices of faults, but
//! not their victims.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ledger_client::Client;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::elastic::Elasticity;
use super::link::{Flow, Shape};
use super::mixes::{Kind, Mix};
use super::nodes::{Health, Nodes};
use super::recorder::Recorder;
use super::retries::{DATA_SHARDS, STEPS_MS, step_between_attempts};

/// Shards whose leaders may be chosen as victims: `_system` and the data shards.
const SHARDS: std::ops::RangeInclusive<u64> = 0..=3;
/// Percentage of faults that target a leader.
const LEADERS_PERCENT: u32 = 60;
/// Percentage of faults that overlap with a second fault, if the mix allows overlaps.
const OVERLAPS_PERCENT: u32 = 40;
/// Range of the delay between the end of a fault and the next one.
const PAUSE_MS: (u64, u64) = (50, 700);
/// How often a flapping node is disconnected.
const FLAPS: u64 = 6;
/// Jumps of a wall clock in milliseconds.
const CLOCK_STEPS_MS: [i64; 8] =
    [-86_400_000, -3_600_000, -2_000, -100, 100, 2_000, 3_600_000, 86_400_000];
/// The fail points that faults use.
const SYNC_POINT: &str = "store::sync";
pub(crate) const CLOCK_POINT: &str = "clock::wall_step_ms";

#[derive(Clone, Copy, Debug)]
struct LastingFault {
    kind: Kind,
    victim: usize,
}

pub(crate) struct Faults {
    mix: &'static Mix,
    random: StdRng,
    recorder: Arc<Recorder>,
    client: Client,
    lasting: Vec<LastingFault>,
    /// Membership and shard changes.
    pub(crate) elasticity: Elasticity,
    /// Nodes whose process may exit once without causing a violation, because their disk was full.
    excused: BTreeSet<usize>,
    /// Upper bound on the duration of a fault.
    lasts_max: Duration,
    /// Times of the clock steps that were injected just before clients retried their writes.
    pub(crate) steps_ns: Vec<u64>,
    pub(crate) counts: BTreeMap<Kind, u32>,
}

impl Faults {
    /// Creates an injector for a mix. The client is used to find leaders.
    pub(crate) fn new(
        mix: &'static Mix,
        random: StdRng,
        recorder: Arc<Recorder>,
        client: Client,
    ) -> Faults {
        Faults {
            elasticity: Elasticity::new(&client, &recorder),
            mix,
            random,
            recorder,
            client,
            lasting: Vec::new(),
            excused: BTreeSet::new(),
            lasts_max: Duration::MAX,
            steps_ns: Vec::new(),
            counts: BTreeMap::new(),
        }
    }

    /// Limits the duration of each fault.
    pub(crate) fn with_max_duration(self, lasts_max: Duration) -> Faults {
        Faults { lasts_max, ..self }
    }

    /// Injects faults for `time`, or one of each kind if it is `None`. All faults are healed on return, but processes
    /// may still be starting.
    pub(crate) async fn run(&mut self, nodes: &mut Nodes, time: Option<Duration>) {
        let end = time.map(|time| self.recorder.elapsed() + time);
        while end.is_none_or(|end| self.recorder.elapsed() < end) {
            let Some(lasts) = self.begin(nodes, end.is_none()).await else { return };
            let overlaps = self.mix.overlaps && self.random.random_range(0..100) < OVERLAPS_PERCENT;
            if overlaps {
                self.begin(nodes, end.is_none()).await;
            }
            tokio::time::sleep(lasts).await;
            self.end_all(nodes).await;
            self.notice_ended(nodes).await;
            let pause_ms = self.random.random_range(PAUSE_MS.0..=PAUSE_MS.1);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Starts a fault that may overlap with the active ones, and returns its duration. With `is_once`, no kind is
    /// repeated.
    async fn begin(&mut self, nodes: &mut Nodes, is_once: bool) -> Option<Duration> {
        let busy: Vec<Kind> = self.lasting.iter().map(|one| one.kind).collect();
        let may = |kind: Kind| {
            let fits = busy.is_empty()
                || !(kind.begins_alone() || busy.iter().any(|other| is_same(*other, kind)));
            let is_due = !(is_once && self.counts.contains_key(&kind));
            let has_disk = nodes.has_disks() || !kind.needs_disk();
            fits && is_due && has_disk && self.elasticity.may(nodes, kind)
        };
        let kind = self.mix.draw(&mut self.random, may)?;
        let victim = self.victim(nodes).await?;
        let victim = self.elasticity.place_for(nodes, kind, victim);
        let lasts = Duration::from_millis(self.fault_duration_ms(kind)).min(self.lasts_max);
        *self.counts.entry(kind).or_default() += 1;
        self.note(format!("{kind:?} of node {victim} for {lasts:?}"));
        self.lasting.push(LastingFault { kind, victim });
        self.inject(nodes, kind, victim).await;
        Some(lasts)
    }

    fn fault_duration_ms(&mut self, kind: Kind) -> u64 {
        let (least, most) = match kind {
            Kind::Kill | Kind::KillAll | Kind::PowerCut | Kind::ReplaceDisk => (50, 1_500),
            Kind::Restart => (0, 200),
            Kind::FullDisk | Kind::FullDisks => (1_500, 4_500),
            // The fault must last long enough for the clients to retry.
            Kind::RetriedStep => (1_000, 2_500),
            Kind::Flap => (300, 1_200),
            Kind::Drain | Kind::Lose => (1_000, 5_000),
            // These changes continue in the background and overlap with the next fault.
            kind if kind.is_elastic() => (10, 500),
            // Half of the faults end before an election, half after it.
            _ if self.random.random() => (20, 400),
            _ => (400, 2_500),
        };
        self.random.random_range(least..=most)
    }

    /// Picks a running node as the target of a fault, usually a leader.
    async fn victim(&mut self, nodes: &Nodes) -> Option<usize> {
        let running = nodes.in_health(Health::Running);
        let wants_leader = self.random.random_range(0..100) < LEADERS_PERCENT;
        let shard = self.random.random_range(SHARDS);
        let other = self.random.random_range(0..nodes.places());
        if wants_leader
            && let Some(leader) = nodes.leader(&self.client, shard).await
            && running.contains(&leader)
        {
            return Some(leader);
        }
        running.get(other % running.len().max(1)).copied()
    }

    async fn inject(&mut self, nodes: &mut Nodes, kind: Kind, victim: usize) {
        match kind {
            Kind::Kill => nodes.kill(victim),
            Kind::KillAll => {
                nodes.members().into_iter().for_each(|number| nodes.kill(number));
            }
            Kind::Restart => {
                if let Err(error) = nodes.stop(victim).await {
                    self.recorder.violation(format!("node did not shut down cleanly: {error}"));
                }
            }
            Kind::ReplaceDisk => match nodes.wait_ready().await {
                // Like an orchestrator, which checks nothing but readiness.
                Ok(()) => nodes.wipe(victim),
                Err(error) => {
                    self.recorder.violation(format!(
                        "nodes did not become ready before a disk replacement: {error}"
                    ));
                }
            },
            Kind::Pause => nodes.pause(victim, true),
            Kind::SlowDisk => {
                let ms = self.random.random_range(10..=250);
                nodes.set_point(victim, SYNC_POINT, Some(&format!("sleep({ms})"))).await;
            }
            Kind::ClockStep => {
                let step = CLOCK_STEPS_MS[self.random.random_range(0..CLOCK_STEPS_MS.len())];
                self.note(format!("the clock of node {victim} steps by {step} ms"));
                nodes.set_point(victim, CLOCK_POINT, Some(&format!("return({step})"))).await;
            }
            Kind::RetriedStep => self.step_between_attempts(nodes).await,
            Kind::FullDisk => nodes.fill_disk(victim),
            Kind::FullDisks => (0..nodes.places()).for_each(|number| nodes.fill_disk(number)),
            Kind::PowerCut => nodes.cut_power(),
            Kind::Flap => self.flap(nodes, victim).await,
            kind if kind.is_elastic() => {
                self.elasticity.begin(nodes, kind, victim, &mut self.random).await;
            }
            _ => self.inject_network_fault(nodes, kind, victim),
        }
    }

    async fn step_between_attempts(&mut self, nodes: &mut Nodes) {
        let shard = self.random.random_range(DATA_SHARDS);
        let step_ms = STEPS_MS[self.random.random_range(0..STEPS_MS.len())];
        let successor = step_between_attempts(nodes, &self.client, shard, step_ms).await;
        if let Some(successor) = successor {
            self.steps_ns.push(self.recorder.now_ns());
            self.note(format!("the clock of node {successor} steps by {step_ms} ms"));
        }
    }

    async fn flap(&mut self, nodes: &mut Nodes, victim: usize) {
        for flap in 0..FLAPS {
            let kind = if flap % 2 == 0 { Kind::Isolate } else { Kind::Flap };
            self.inject_network_fault(nodes, kind, victim);
            let ms = self.random.random_range(20..=400);
            tokio::time::sleep(Duration::from_millis(ms)).await;
        }
    }

    fn inject_network_fault(&mut self, nodes: &mut Nodes, kind: Kind, victim: usize) {
        let shape = Shape {
            latency_ms: self.random.random_range(1..=120),
            jitter_ms: self.random.random_range(0..=80),
            bytes_per_second: self.random.random_range(2_000..=60_000),
        };
        for from in 0..nodes.places() {
            for to in (0..nodes.places()).filter(|to| *to != from) {
                let flow = flow(kind, victim, from, to, shape);
                nodes.set_flow(from, to, flow.expect("a fault of the network"));
            }
        }
    }

    pub(crate) async fn end_all(&mut self, nodes: &mut Nodes) {
        for LastingFault { kind, victim } in std::mem::take(&mut self.lasting) {
            self.note(format!("end of {kind:?} of node {victim}"));
            match kind {
                Kind::FullDisk => {
                    // A failed write makes the process exit by design, possibly a little later.
                    self.excused.insert(victim);
                    nodes.free_disk(victim);
                }
                Kind::FullDisks => {
                    self.excused.extend(0..nodes.places());
                    (0..nodes.places()).for_each(|number| nodes.free_disk(number));
                }
                Kind::Drain => self.elasticity.take_back(victim).await,
                Kind::PowerCut => nodes.restore_power(),
                _ => {}
            }
        }
        nodes.set_all_flows(Flow::Pass);
        for number in 0..nodes.places() {
            if nodes.nodes[number].health == Health::Paused {
                nodes.pause(number, false);
            }
            for point in [SYNC_POINT, CLOCK_POINT] {
                if nodes.has_point(number, point) {
                    nodes.set_point(number, point, None).await;
                }
            }
        }
        for number in nodes.in_health(Health::Down) {
            nodes.resume(number);
        }
    }

    pub(crate) async fn notice_ended(&mut self, nodes: &mut Nodes) {
        for number in 0..nodes.places() {
            if let Some(how) = nodes.has_ended(number).await {
                if self.excused.remove(&number) {
                    self.recorder.count("exits on a full disk");
                } else {
                    self.recorder.violation(how);
                }
                nodes.resume(number);
            }
        }
    }

    fn note(&self, what: String) {
        self.recorder.note(&what);
    }
}

/// The effect of a fault on traffic from one node to another; `None` if it is not a network fault.
fn flow(kind: Kind, victim: usize, from: usize, to: usize, shape: Shape) -> Option<Flow> {
    let meets = |harmed: bool, flow: Flow| Some(if harmed { flow } else { Flow::Pass });
    let touches = from == victim || to == victim;
    match kind {
        Kind::Isolate => meets(touches, Flow::Stall),
        Kind::Mute => meets(from == victim, Flow::Stall),
        Kind::Deafen => meets(to == victim, Flow::Stall),
        Kind::Bridge => meets(!touches, Flow::Stall),
        Kind::Flap => Some(Flow::Pass),
        Kind::Reject => meets(touches, Flow::Reject),
        Kind::HalfOpen => meets(touches, Flow::Lose),
        Kind::SlowLinks => Some(Flow::Slow(Shape { bytes_per_second: 0, ..shape })),
        Kind::NarrowLinks => {
            meets(touches, Flow::Slow(Shape { latency_ms: 0, jitter_ms: 0, ..shape }))
        }
        _ => None,
    }
}

/// Whether two faults affect the same resource.
fn is_same(one: Kind, other: Kind) -> bool {
    let affects_disks = |kind| matches!(kind, Kind::FullDisk | Kind::FullDisks);
    one == other
        || (is_network(one) && is_network(other))
        || (one.affects_clocks() && other.affects_clocks())
        || (affects_disks(one) && affects_disks(other))
}

fn is_network(kind: Kind) -> bool {
    flow(kind, 0, 0, 1, Shape::default()).is_some()
}

#[cfg(test)]
mod tests {
    use super::super::nodes::NODES;
    use super::*;

    /// Pairs of nodes, sender first, whose bytes are blocked.
    fn stopped(kind: Kind, victim: usize) -> Vec<(usize, usize)> {
        let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from != to);
        let shape = Shape::default();
        pairs
            .filter(|&(from, to)| flow(kind, victim, from, to, shape) != Some(Flow::Pass))
            .collect()
    }

    #[test]
    fn partitions_block_the_expected_directions() {
        assert_eq!(stopped(Kind::Isolate, 1), [(0, 1), (1, 0), (1, 2), (2, 1)]);
        assert_eq!(stopped(Kind::Mute, 1), [(1, 0), (1, 2)]);
        assert_eq!(stopped(Kind::Deafen, 1), [(0, 1), (2, 1)]);
        assert_eq!(stopped(Kind::Bridge, 1), [(0, 2), (2, 0)]);
        assert_eq!(stopped(Kind::Flap, 1), []);
        assert_eq!(stopped(Kind::HalfOpen, 1), stopped(Kind::Isolate, 1));
        assert_eq!(stopped(Kind::SlowLinks, 1).len(), 6);
        assert!(!is_network(Kind::Kill) && is_network(Kind::Flap));
    }
}
