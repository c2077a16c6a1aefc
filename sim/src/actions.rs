//! External actions on the cluster: requests and faults, as plain data with a timestamp.
//!
//! Shrinking changes only the action list, and a replay needs only the list and the seed. Actions are generated without
//! inspecting the cluster; whether one is possible is decided when it executes.

use serde::{Deserialize, Serialize};

use crate::chance::{Chance, Purpose};
use crate::clock::Micros;
use crate::faults::Fault;
use crate::swarm::Swarm;

/// How long the next request is postponed when every client is busy.
const HOLD_US: Micros = 200_000;
/// Mean length of a pause between requests in which shards become idle.
const LULL_US: Micros = 4_000_000;

/// An action and when it happens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Action {
    /// Simulated time in microseconds.
    pub at_us: u64,
    /// Action to execute.
    pub act: Act,
}

/// A request, fault or heal action. Node indexes start at 0 and stay the same when a node is replaced after losing its
/// disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Act {
    /// An idle client starts a request, if there is one.
    Request(Request),
    /// A fault or an operator command.
    Fault(FaultAction),
    /// Heals all faults and starts the final checks.
    Heal,
}

/// A client request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// Index among the idle clients.
    pub client: u32,
    /// Index in the list of vaults.
    pub vault: u32,
    /// Operation that the client requests.
    pub kind: RequestKind,
    /// Number of the key.
    pub key: u32,
    /// The node that gets the first attempt.
    pub node: u32,
    /// Resends the request after the response, like a client that lost the response.
    pub repeats: bool,
}

/// The operation of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "fields are named after what they hold")]
pub enum RequestKind {
    Set,
    /// Sets an entity if it is absent.
    SetIfAbsent,
    /// Sets an entity if it has the last known version.
    SetIfVersion,
    /// Sets an entity if it has the last known value.
    SetIfValue,
    Delete,
    /// Sets two entities in one transaction.
    SetTwo,
    /// Creates a relationship.
    Relate,
    /// Deletes a relationship.
    Unrelate,
    Read,
    /// Creates a namespace in `_system`.
    Namespace,
    /// Records a signed checkpoint in the vault's shard.
    Checkpoint,
    /// Deletes the vault, or purges it if it is known to be deleted.
    End,
    /// Sets an entity that expires soon.
    SetUntil,
    /// Removes the entities that the contacted node considers expired.
    Expire,
}

/// A fault with all its random parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultAction {
    /// Kind of fault.
    pub fault: Fault,
    /// The affected node.
    pub node: u32,
    /// Second node involved in the fault, or a bit set of nodes.
    pub other: u32,
    /// The affected shard.
    pub group: u32,
    /// Duration in microseconds.
    pub for_us: u64,
    /// Random number for any other choice that the fault makes.
    pub pick: u64,
}

/// Generates a run's actions in order.
pub(crate) struct Author {
    chance: Chance,
    next_request: Micros,
    next_fault: Micros,
}

impl Author {
    pub(crate) fn new(seed: u64, begin: Micros) -> Author {
        let chance = Chance::new(seed, Purpose::Actions);
        Author { chance, next_request: begin, next_fault: begin }
    }

    /// Generates the next action.
    pub(crate) fn next(&mut self, swarm: &Swarm) -> Action {
        let weights: u64 = swarm.weights.iter().map(|(_, weight)| weight).sum();
        if self.next_request <= self.next_fault || weights == 0 {
            let at_us = self.next_request;
            let is_lull = self.chance.hits(swarm.lulls);
            self.next_request += self.gap(if is_lull { LULL_US } else { swarm.request_gap_us });
            return Action { at_us, act: Act::Request(self.request(swarm)) };
        }
        let at_us = self.next_fault;
        self.next_fault += self.gap(swarm.fault_gap_us);
        Action { at_us, act: Act::Fault(self.injection(swarm, weights)) }
    }

    /// Postpones the next request because every client is busy.
    pub(crate) fn hold_requests(&mut self) {
        self.next_request += HOLD_US;
    }

    fn gap(&mut self, mean_us: u64) -> u64 {
        1 + self.chance.below(2 * mean_us)
    }

    fn request(&mut self, swarm: &Swarm) -> Request {
        use RequestKind::*;
        let chance = &mut self.chance;
        let kind = match chance.below(100) {
            0..25 => Set,
            25..30 => SetIfAbsent,
            30..37 => SetIfVersion,
            37..44 => SetIfValue,
            44..52 => Delete,
            52..57 => SetTwo,
            57..62 => Relate,
            62..66 => Unrelate,
            66..96 => Read,
            96..98 => Checkpoint,
            _ => Namespace,
        };
        let kind = if swarm.ends_vaults && chance.hits(40_000) { End } else { kind };
        let kind = match swarm.writes_expire && chance.hits(200_000) {
            true if chance.hits(300_000) => Expire,
            true => SetUntil,
            false => kind,
        };
        let vaults = swarm.data_shards as u64 * swarm.vaults_per_shard;
        Request {
            client: chance.below(swarm.clients as u64) as u32,
            vault: chance.below(vaults) as u32,
            kind,
            key: chance.below(swarm.keys) as u32,
            node: chance.below(swarm.nodes as u64) as u32,
            repeats: chance.hits(50_000),
        }
    }

    fn injection(&mut self, swarm: &Swarm, weights: u64) -> FaultAction {
        let mut drawn = self.chance.below(weights);
        let chosen = swarm.weights.iter().find(|(_, weight)| {
            let is_it = drawn < *weight;
            drawn = drawn.saturating_sub(*weight);
            is_it
        });
        let chance = &mut self.chance;
        let length = chance.pick(&[100_000, 1_000_000, 1_000_000, 6_000_000]);
        FaultAction {
            fault: chosen.expect("drawn below the sum of weights").0,
            node: chance.below(swarm.nodes as u64) as u32,
            other: chance.below(1 << swarm.nodes) as u32,
            group: chance.below(swarm.data_shards as u64 + 1) as u32,
            for_us: 1_000 + chance.below(length),
            pick: chance.below(u64::MAX),
        }
    }
}
