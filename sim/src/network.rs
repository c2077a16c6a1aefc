//! The simulated network: message delay, loss, duplication and partitions. Payloads are opaque here; `hostile` corrupts
//! them.

use ledger_shard_core::effects::OutMessage;
use ledger_types::NodeId;

use crate::chance::{Chance, Purpose};
use crate::clock::Micros;
use crate::swarm::{Pace, Swarm};
use crate::world::{Event, World};

/// Interval between reports to a node that its messages to another are lost.
const REPORT_EVERY_US: Micros = 500_000;

/// The state of every link.
pub(crate) struct Network {
    chance: Chance,
    pace: Pace,
    links: Vec<Vec<Link>>,
    /// Messages dropped per million, in addition to the run's base loss rate.
    pub(crate) extra_drop: u64,
    pub(crate) is_healed: bool,
}

#[derive(Clone, Copy, Default)]
struct Link {
    cuts: u32,
    last_arrival: Micros,
    last_report: Micros,
}

impl Network {
    pub(crate) fn new(seed: u64, swarm: &Swarm) -> Network {
        Network {
            chance: Chance::new(seed, Purpose::Network),
            pace: swarm.network,
            links: vec![vec![Link::default(); swarm.nodes]; swarm.nodes],
            extra_drop: 0,
            is_healed: false,
        }
    }

    /// Cuts the link in one direction. Cuts add up.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.links[from][to].cuts += 1;
    }

    /// Undoes one cut of the link.
    pub(crate) fn join(&mut self, from: usize, to: usize) {
        let cuts = &mut self.links[from][to].cuts;
        *cuts = cuts.checked_sub(1).expect("a link is joined after a cut");
    }

    /// True if messages get through in this direction.
    pub(crate) fn is_open(&self, from: usize, to: usize) -> bool {
        self.links[from][to].cuts == 0
    }

    /// Draws whether a message in this direction arrives.
    pub(crate) fn delivers(&mut self, from: usize, to: usize) -> bool {
        let loss = if self.is_healed { 0 } else { self.pace.drop + self.extra_drop };
        from == to || (self.is_open(from, to) && !self.chance.hits(loss))
    }

    /// Ends all losses and cuts.
    pub(crate) fn heal(&mut self) {
        for link in self.links.iter_mut().flatten() {
            link.cuts = 0;
        }
        (self.extra_drop, self.is_healed) = (0, true);
    }
}

impl World {
    pub(crate) fn send(&mut self, from: usize, out: OutMessage) {
        self.counts.sent += 1;
        let sender = self.nodes[from].id;
        let Some(&to) = self.places.get(&out.node) else { return };
        let is_open = self.network.is_open(from, to) || self.crosses_partitions(&out.message);
        let network = &mut self.network;
        let lossless = network.is_healed;
        let loss = if lossless { 0 } else { network.pace.drop + network.extra_drop };
        let is_lost = network.chance.hits(loss);
        let is_up = self.nodes[to].process.is_some();
        if !is_open || is_lost || !is_up {
            self.counts.lost += 1;
            let link = &mut network.links[from][to];
            if self.now >= link.last_report + REPORT_EVERY_US {
                link.last_report = self.now;
                let (place, node) = (from, out.node);
                self.after(10_000, Event::Unreachable { place, node });
            }
            return;
        }
        let repeats = !lossless && network.chance.hits(network.pace.duplicate);
        for _ in 0..=u8::from(repeats) {
            let at = self.arrival(from, to);
            let mut message = Box::new(out.message.clone());
            if !self.hostile.survives(&mut message) {
                self.counts.corrupt += 1;
                continue;
            }
            self.hostile.remember(sender, out.node, &message);
            self.at(at, Event::Deliver { from: sender, to: out.node, message });
        }
        self.counts.duplicated += u64::from(repeats);
    }

    /// The receiver of a message estimates the sender's wall clock, as precisely as the network delay allows.
    pub(crate) fn compare_clocks(&mut self, place: usize, from: NodeId) {
        let Some(&peer) = self.places.get(&from) else { return };
        let took_ns = self.network.pace.delay_us * 1_000;
        let peer_ns = self.nodes[peer].clock.now(self.now).wall_ns.saturating_sub(took_ns);
        let own = self.nodes[place].clock.now(self.now);
        let is_wrong = self.nodes[peer].clock.wall_offset_ms() != 0;
        if let Some(process) = &mut self.nodes[place].process {
            process.clocks.retain(|node| self.places.contains_key(&node));
            process.clocks.note(from, peer_ns, 2 * took_ns, own);
            match is_wrong {
                true => process.guard.heard_wrong.insert(peer),
                false => process.guard.heard_wrong.remove(&peer),
            };
        }
    }

    /// Returns the delivery time of a message that is sent now.
    pub(crate) fn arrival(&mut self, from: usize, to: usize) -> Micros {
        let network = &mut self.network;
        let pace = network.pace;
        let mut delay = pace.delay_us + network.chance.below(pace.jitter_us + 1);
        if !network.is_healed && network.chance.hits(pace.late) {
            delay += network.chance.below(10 * pace.jitter_us.max(pace.delay_us));
            self.counts.late += 1;
        }
        let link = &mut network.links[from][to];
        let mut at = self.now + delay;
        if pace.is_ordered {
            at = at.max(link.last_arrival);
        }
        link.last_arrival = link.last_arrival.max(at);
        at
    }
}
