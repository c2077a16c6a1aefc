//! Tests of the bootstrap decisions: scenarios, and random schedules of probes, message loss, delays and crashes.

use std::collections::{BTreeMap, BTreeSet};

use ledger_proto::internal::RejectionReason;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use ledger_types::StoreId;

use super::*;
use crate::membership::promises::{
    BootstrapState, PromiseRejection, PromiseWrite, decide_adopt, decide_promise,
};

fn initial_member(number: u8) -> InitialMember {
    InitialMember {
        name: format!("n{number}"),
        store: StoreId([number; 16]),
        public_key: [number; 32],
        address: format!("n{number}:1"),
        zone: String::new(),
    }
}

fn genesis(cluster: u8, initial_members: &[u8]) -> GenesisPromise {
    let initial_members = initial_members.iter().map(|number| initial_member(*number)).collect();
    GenesisPromise::new(ClusterId([cluster; 16]), "d".to_owned(), 1, initial_members)
        .expect("valid")
}

fn peer(number: u8, expect: usize) -> PeerView {
    PeerView { initial_member: initial_member(number), expect, cluster: None, promise: None }
}

fn view(me: u8, expect: usize, peers: &[u8]) -> BootstrapView {
    BootstrapView {
        me: initial_member(me),
        expect,
        promise: None,
        peers: peers.iter().map(|number| peer(*number, expect)).collect(),
        unanswered: 0,
        is_list_complete: true,
        is_stable: false,
        is_proposer_gone: false,
        unresponsive_initial_members: 0,
    }
}

#[test]
fn promise_is_abandoned_only_if_no_member_can_have_adopted_it() {
    let name = "n1".to_owned();
    let waits = Step::Wait(WaitReason::Proposer { name });
    let mut held = view(2, 3, &[3]);
    held.promise = Some(genesis(7, &[1, 2, 3]));
    held.peers[0].promise.clone_from(&held.promise);
    assert_eq!(next_step(&held), waits, "it was there a moment ago");
    held.is_proposer_gone = true;
    held.unresponsive_initial_members = 1;
    assert_eq!(next_step(&held), waits, "another initial member may have adopted it");
    held.unresponsive_initial_members = 0;
    assert_eq!(next_step(&held), Step::Abandon);
    held.peers[0].cluster = Some(ClusterId([7; 16]));
    assert_eq!(next_step(&held), Step::Complete);
    let mut own = view(1, 3, &[2, 3]);
    (own.promise, own.is_proposer_gone) = (Some(genesis(7, &[1, 2, 3])), true);
    assert_eq!(next_step(&own), Step::Drive, "the proposer itself continues");
}

#[test]
fn proposer_is_node_with_lowest_name() {
    let initial_members: Vec<InitialMember> = (1..=3).map(initial_member).collect();
    assert_eq!(next_step(&view(1, 3, &[3, 2])), Step::Propose(initial_members));
    let name = "n1".to_owned();
    assert_eq!(next_step(&view(2, 3, &[1, 3])), Step::Wait(WaitReason::Proposer { name }));
    assert_eq!(next_step(&view(4, 3, &[1, 2, 3])), Step::Wait(WaitReason::Cluster));
    assert_eq!(next_step(&view(1, 1, &[])), Step::Propose(vec![initial_member(1)]));
}

#[test]
fn bootstrap_waits_for_enough_initial_members() {
    let waits = Step::Wait(WaitReason::InitialMembers { present: 2 });
    assert_eq!(next_step(&view(1, 3, &[2])), waits);
}

#[test]
fn bootstrap_waits_for_unresponsive_peers_unless_majority_is_stable() {
    let mut minority = view(1, 1, &[]);
    (minority.unanswered, minority.is_stable) = (1, true);
    assert_eq!(next_step(&minority), Step::Wait(WaitReason::OtherNodes { unanswered: 1 }));
    let mut majority = view(1, 3, &[2, 3]);
    majority.unanswered = 2;
    assert_eq!(next_step(&majority), Step::Wait(WaitReason::OtherNodes { unanswered: 2 }));
    majority.is_stable = true;
    assert!(matches!(next_step(&majority), Step::Propose(_)));
    let mut from_dns = view(1, 3, &[2, 3]);
    from_dns.is_list_complete = false;
    assert_eq!(next_step(&from_dns), Step::Wait(WaitReason::OtherNodes { unanswered: 0 }));
    from_dns.is_stable = true;
    assert!(matches!(next_step(&from_dns), Step::Propose(_)));
}

#[test]
fn bootstrap_joins_existing_cluster_and_fails_on_two() {
    let mut seen = view(1, 3, &[2, 3]);
    seen.peers[1].cluster = Some(ClusterId([9; 16]));
    assert_eq!(next_step(&seen), Step::Join(ClusterId([9; 16])));
    seen.peers[0].cluster = Some(ClusterId([8; 16]));
    let two = Step::Disagreement(ClusterId([8; 16]), ClusterId([9; 16]));
    assert_eq!(next_step(&seen), two);
}

#[test]
fn bootstrap_reports_duplicate_names_and_mismatched_expect() {
    let mut twins = view(1, 2, &[2, 3]);
    twins.peers[1].initial_member.name = "n2".to_owned();
    assert_eq!(next_step(&twins), Step::Wait(WaitReason::SameName { name: "n2".to_owned() }));
    let mut other = view(1, 2, &[2]);
    other.peers[0].expect = 3;
    let waiting = WaitReason::OtherExpect { name: "n2".to_owned(), expect: 3 };
    assert_eq!(next_step(&other), Step::Wait(waiting));
}

#[test]
fn promise_is_resumed_completed_or_released() {
    let promise = genesis(7, &[1, 2, 3]);
    let mut proposer = view(1, 3, &[2, 3]);
    proposer.promise = Some(promise.clone());
    assert_eq!(next_step(&proposer), Step::Drive);

    let mut other = view(2, 3, &[1, 3]);
    other.promise = Some(promise.clone());
    other.peers[0].promise = Some(promise.clone());
    let name = "n1".to_owned();
    assert_eq!(next_step(&other), Step::Wait(WaitReason::Proposer { name }));
    other.peers[0].promise = None;
    assert_eq!(next_step(&other), Step::Release, "the proposer has withdrawn");
    other.peers[1].cluster = Some(ClusterId([7; 16]));
    assert_eq!(next_step(&other), Step::Complete);
    other.peers[1].cluster = Some(ClusterId([8; 16]));
    assert_eq!(next_step(&other), Step::Release, "an initial member is in another cluster");
    other.peers.remove(0);
    other.peers[0].cluster = None;
    let name = "n1".to_owned();
    assert_eq!(
        next_step(&other),
        Step::Wait(WaitReason::Proposer { name }),
        "silence proves nothing"
    );
}

#[test]
fn proposer_withdraws_genesis_that_cannot_complete() {
    let promise = genesis(7, &[2, 3, 4]);
    let mut proposer = view(2, 3, &[3, 4]);
    proposer.promise = Some(promise.clone());
    assert_eq!(next_step(&proposer), Step::Drive);
    let mut outranked = proposer.clone();
    outranked.peers[0].promise = Some(genesis(9, &[1, 3, 4]));
    assert_eq!(next_step(&outranked), Step::Release);
    let mut outranking = proposer.clone();
    outranking.peers[0].promise = Some(genesis(1, &[3, 4, 5]));
    assert_eq!(next_step(&outranking), Step::Drive, "the other proposer yields");
    let mut wiped = proposer.clone();
    wiped.peers[1].initial_member.store = StoreId([99; 16]);
    assert_eq!(next_step(&wiped), Step::Release);
    let mut moved = proposer.clone();
    moved.me.address = "elsewhere:1".to_owned();
    assert_eq!(next_step(&moved), Step::Release);
    proposer.expect = 5;
    assert_eq!(next_step(&proposer), Step::Release);
}

#[test]
fn promises_are_exclusive() {
    let promise = genesis(7, &[1, 2, 3]);
    let two = &initial_member(2);
    assert_eq!(
        decide_promise(&BootstrapState::Alone, two, 3, None, &promise),
        Ok(PromiseWrite::Genesis)
    );
    let held = BootstrapState::Promised(promise.clone());
    assert_eq!(decide_promise(&held, two, 3, None, &promise), Ok(PromiseWrite::Nothing));
    let reason =
        |response: Result<PromiseWrite, PromiseRejection>| response.expect_err("refused").reason;
    let other = genesis(8, &[1, 2, 3]);
    assert_eq!(reason(decide_promise(&held, two, 3, None, &other)), RejectionReason::OtherPromise);
    assert_eq!(reason(decide_adopt(&held, &other)), RejectionReason::OtherPromise);
    assert_eq!(
        reason(decide_adopt(&BootstrapState::Alone, &promise)),
        RejectionReason::OtherPromise
    );
    assert_eq!(decide_adopt(&held, &promise), Ok(PromiseWrite::Genesis));
    let member = BootstrapState::Member(promise.cluster());
    assert_eq!(decide_adopt(&member, &promise), Ok(PromiseWrite::Nothing));
    let bootstrapped = RejectionReason::AlreadyBootstrapped;
    assert_eq!(reason(decide_promise(&member, two, 3, None, &other)), bootstrapped);
    let alone = &BootstrapState::Alone;
    assert_eq!(
        reason(decide_promise(alone, &initial_member(5), 3, None, &promise)),
        RejectionReason::UnknownStore
    );
    assert_eq!(reason(decide_promise(alone, two, 2, None, &promise)), RejectionReason::Malformed);
    assert_eq!(
        reason(decide_promise(alone, &initial_member(1), 3, None, &promise)),
        RejectionReason::OtherPromise
    );
    let seen = Some(ClusterId([1; 16]));
    assert_eq!(
        reason(decide_promise(alone, two, 3, seen, &promise)),
        RejectionReason::OtherCluster
    );
}

/// A message in flight.
#[derive(Clone)]
enum Message {
    Promise { drive: u64, from: usize, promise: GenesisPromise },
    Promised { drive: u64, by: StoreId },
    Adopt { promise: GenesisPromise },
}

/// A simulated node. Its bootstrap state (`standing`) is durable; the rest is lost in a crash.
struct Node {
    initial_member: InitialMember,
    standing: BootstrapState,
    seen: Option<ClusterId>,
    pending_join: Option<ClusterId>,
    round: Option<(BootstrapState, BTreeMap<usize, PeerView>)>,
    driving: Option<(u64, GenesisPromise, BTreeSet<StoreId>)>,
}

struct World {
    nodes: Vec<Node>,
    expect: usize,
    /// Pairs of nodes that cannot communicate until the faults end.
    blocked: BTreeSet<(usize, usize)>,
    messages: Vec<(usize, Message)>,
    counter: u64,
    released: usize,
    random: StdRng,
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = StdRng::seed_from_u64(seed);
        let count: u8 = random.random_range(1..=6);
        let expect = random.random_range(1..=usize::from(count));
        let node = |number| Node {
            initial_member: initial_member(number),
            standing: BootstrapState::Alone,
            seen: None,
            pending_join: None,
            round: None,
            driving: None,
        };
        let nodes: Vec<Node> = (0..count).map(node).collect();
        let mut blocked = BTreeSet::new();
        let share = random.random_range(0..4);
        for low in 0..nodes.len() {
            for high in low + 1..nodes.len() {
                if random.random_ratio(share, 6) {
                    blocked.extend([(low, high), (high, low)]);
                }
            }
        }
        let messages = Vec::new();
        World { nodes, expect, blocked, messages, counter: 0, released: 0, random }
    }

    fn start_round(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        node.driving = None;
        node.round = Some((node.standing.clone(), BTreeMap::new()));
    }

    fn probe(&mut self, i: usize, j: usize) {
        if self.blocked.contains(&(i, j)) {
            return;
        }
        let other = &self.nodes[j];
        let cluster = match other.standing {
            BootstrapState::Member(cluster) => Some(cluster),
            _ => None,
        };
        let response = PeerView {
            initial_member: other.initial_member.clone(),
            expect: self.expect,
            cluster,
            promise: other.standing.promise().cloned(),
        };
        if let Some((_, responses)) = self.nodes[i].round.as_mut().filter(|_| i != j) {
            responses.insert(j, response);
        }
    }

    fn finish_round(&mut self, i: usize, is_stable: bool) {
        let received = self.nodes[i].round.as_ref().map_or(0, |(_, responses)| responses.len());
        let is_too_soon = received + 1 < self.expect && self.random.random_ratio(3, 4);
        if is_too_soon {
            return;
        }
        let Some((held, responses)) = self.nodes[i].round.take() else { return };
        let is_member = matches!(held, BootstrapState::Member(_));
        if is_member || self.nodes[i].standing != held {
            return;
        }
        let view = BootstrapView {
            me: self.nodes[i].initial_member.clone(),
            expect: self.expect,
            promise: held.promise().cloned(),
            unanswered: self.nodes.len() - 1 - responses.len(),
            peers: responses.into_values().collect(),
            is_list_complete: true,
            is_stable,
            // A proposer counts as gone only after a timeout, and these schedules have no clock.
            is_proposer_gone: false,
            unresponsive_initial_members: 0,
        };
        match next_step(&view) {
            Step::Join(cluster) => {
                self.nodes[i].seen = Some(cluster);
                self.nodes[i].pending_join = Some(cluster);
            }
            Step::Complete => self.adopt(i, &held.promise().expect("held").clone()),
            Step::Release => {
                self.nodes[i].standing = BootstrapState::Alone;
                self.released += 1;
            }
            Step::Drive => self.drive(i, held.promise().expect("held").clone()),
            Step::Propose(initial_members) => {
                self.counter += 1;
                let mut id = [0; 16];
                self.random.fill(&mut id[..8]);
                id[8..].copy_from_slice(&self.counter.to_be_bytes());
                let promise =
                    GenesisPromise::new(ClusterId(id), "d".to_owned(), 1, initial_members);
                self.nodes[i].standing = BootstrapState::Promised(promise.expect("valid"));
            }
            Step::Wait(_) | Step::Abandon => {}
            Step::Disagreement(..) => panic!("two clusters"),
        }
    }

    fn drive(&mut self, i: usize, promise: GenesisPromise) {
        self.counter += 1;
        let drive = self.counter;
        let own = self.nodes[i].initial_member.store;
        for j in 0..self.nodes.len() {
            if j != i && promise.node_of(self.nodes[j].initial_member.store).is_some() {
                let message = Message::Promise { drive, from: i, promise: promise.clone() };
                self.messages.push((j, message));
            }
        }
        self.nodes[i].driving = Some((drive, promise, BTreeSet::from([own])));
        self.count_promises(i);
    }

    fn count_promises(&mut self, i: usize) {
        let all = |(_, promise, by): &(u64, GenesisPromise, BTreeSet<StoreId>)| {
            by.len() == promise.initial_members().len()
        };
        let Some((_, promise, _)) = self.nodes[i].driving.take_if(|driving| all(driving)) else {
            return;
        };
        if self.nodes[i].standing.promise() != Some(&promise) {
            return;
        }
        for initial_member in promise.initial_members() {
            let node = self
                .nodes
                .iter()
                .find(|node| node.initial_member == *initial_member)
                .expect("a node");
            assert_eq!(node.standing.promise(), Some(&promise), "adopted without all promises");
        }
        self.adopt(i, &promise);
        for j in 0..self.nodes.len() {
            if j != i && promise.node_of(self.nodes[j].initial_member.store).is_some() {
                self.messages.push((j, Message::Adopt { promise: promise.clone() }));
            }
        }
    }

    fn adopt(&mut self, i: usize, promise: &GenesisPromise) {
        if decide_adopt(&self.nodes[i].standing, promise) == Ok(PromiseWrite::Genesis) {
            self.nodes[i].standing = BootstrapState::Member(promise.cluster());
        }
    }

    fn deliver(&mut self, to: usize, message: Message) {
        match message {
            Message::Promise { drive, from, promise } => {
                let node = &mut self.nodes[to];
                let Ok(write) = decide_promise(
                    &node.standing,
                    &node.initial_member,
                    self.expect,
                    node.seen,
                    &promise,
                ) else {
                    return;
                };
                if write == PromiseWrite::Genesis {
                    node.standing = BootstrapState::Promised(promise);
                }
                let by = node.initial_member.store;
                self.messages.push((from, Message::Promised { drive, by }));
            }
            Message::Promised { drive, by } => {
                if let Some((current, _, promised)) = &mut self.nodes[to].driving
                    && *current == drive
                {
                    promised.insert(by);
                    self.count_promises(to);
                }
            }
            Message::Adopt { promise } => self.adopt(to, &promise),
        }
    }

    fn finish_join(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        if let Some(cluster) = node.pending_join.take()
            && node.standing == BootstrapState::Alone
        {
            node.standing = BootstrapState::Member(cluster);
        }
    }

    fn crash(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        (node.seen, node.pending_join, node.round, node.driving) = (None, None, None, None);
    }

    /// Executes one random event, which may be a fault.
    fn random_step(&mut self) {
        let count = self.nodes.len();
        let (i, j) = (self.random.random_range(0..count), self.random.random_range(0..count));
        match self.random.random_range(0..100) {
            0..15 => {
                if self.nodes[i].round.is_none() {
                    self.start_round(i);
                }
            }
            15..60 => self.probe(i, j),
            60..72 => {
                let is_stable = self.random.random();
                self.finish_round(i, is_stable);
            }
            72..95 => {
                if self.messages.is_empty() {
                    return;
                }
                let index = self.random.random_range(0..self.messages.len());
                let keep_a_copy = self.random.random_ratio(1, 5);
                let (to, message) = if keep_a_copy {
                    self.messages.choose(&mut self.random).expect("not empty").clone()
                } else {
                    self.messages.swap_remove(index)
                };
                let is_lost = self.random.random_ratio(1, 6);
                if !is_lost {
                    self.deliver(to, message);
                }
            }
            95..99 => self.finish_join(i),
            _ => self.crash(i),
        }
    }

    /// Lets every node poll its peers once, without faults.
    fn fault_free_round(&mut self) {
        self.blocked.clear();
        for i in 0..self.nodes.len() {
            self.start_round(i);
            for j in 0..self.nodes.len() {
                self.probe(i, j);
            }
            self.finish_round(i, true);
            while let Some((to, message)) = self.messages.pop() {
                self.deliver(to, message);
            }
            self.finish_join(i);
        }
    }

    fn clusters(&self) -> BTreeSet<ClusterId> {
        let member = |node: &Node| match node.standing {
            BootstrapState::Member(cluster) => Some(cluster),
            _ => None,
        };
        self.nodes.iter().filter_map(member).collect()
    }
}

#[test]
fn bootstrap_creates_exactly_one_cluster_under_any_schedule() {
    let (mut bootstrapped_in_disorder, mut released) = (0, 0);
    for seed in 0..20_000 {
        let mut world = World::new(seed);
        for _ in 0..400 {
            world.random_step();
            let clusters = world.clusters();
            assert!(clusters.len() <= 1, "seed {seed}: {clusters:?}");
        }
        bootstrapped_in_disorder += world.clusters().len();
        released += world.released;
        for _ in 0..12 {
            world.fault_free_round();
        }
        assert_eq!(world.clusters().len(), 1, "seed {seed}");
        let is_member = |node: &Node| matches!(node.standing, BootstrapState::Member(_));
        assert!(world.nodes.iter().all(is_member), "seed {seed}: a node is left alone");
    }
    // The schedules are useful only if they reach the interesting states.
    assert!(bootstrapped_in_disorder > 5_000, "{bootstrapped_in_disorder}");
    assert!(released > 100, "{released}");
}
