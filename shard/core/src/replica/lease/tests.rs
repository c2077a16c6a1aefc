//! Each safety rule of leases, on one node whose peers are scripted.

use ledger_types::{NodeId, ReplicaId, ShardId};
use raft_prost::Message as _;

use super::*;
use crate::effects::{Input, MemberChange, Now, Replica, Role, Token};
use crate::lease::{LEASE_MS, VOTE_EMBARGO_MS};
use crate::replica::tests::{table, to_first};
use crate::{CoreConfig, NodeCore};

const SHARD: ShardId = ShardId(1);
/// Tick interval, short enough that raft's timers expire long before the vote embargo.
const TICK_MS: u64 = 5;
/// The first term that has a leader.
const TERM: u64 = ReplicaBoot::FIRST.1 + 1;

/// Replica 1, with a disk that takes no time.
struct TestNode {
    core: NodeCore,
    now_ms: u64,
    lease: Option<Lease>,
    sent: Vec<Message>,
    completed_reads: usize,
    is_apply_stalled: bool,
}

fn boot(voters: u64, term: u64) -> ReplicaBoot {
    let mut boot = ReplicaBoot::new_shard(SHARD, ReplicaId(1), table(1..=voters));
    boot.hard_state.term = term;
    boot
}

impl TestNode {
    fn with_lease_ms(lease_ms: u64) -> TestNode {
        let config = CoreConfig { tick_ms: TICK_MS, lease_ms, ..CoreConfig::default() };
        let mut node = TestNode {
            core: NodeCore::new(config, NodeId(1)),
            now_ms: 1_000,
            lease: None,
            sent: Vec::new(),
            completed_reads: 0,
            is_apply_stalled: false,
        };
        node.step(Input::Tick);
        node
    }

    fn new() -> TestNode {
        TestNode::with_lease_ms(LEASE_MS)
    }

    fn start(mut self, boot: ReplicaBoot) -> TestNode {
        self.step(Input::Start(Box::new(boot)));
        self
    }

    /// Wins the first election of three voters, and commits the term's first entry.
    fn elect(self) -> TestNode {
        let mut node = self.start(boot(3, TERM - 1));
        node.step(Input::Campaign { shard: SHARD });
        node.receive(MessageType::MsgRequestPreVoteResponse, |_| ());
        node.receive(MessageType::MsgRequestVoteResponse, |_| ());
        node.acknowledge_log();
        assert_eq!(node.role(), Role::Leader);
        node
    }

    fn leaseholder() -> TestNode {
        let mut node = TestNode::new().elect();
        node.run_round();
        assert!(node.lease.is_some());
        node
    }

    /// A follower that has just heard from its leader.
    fn follower() -> TestNode {
        let mut node = TestNode::new().start(boot(3, TERM - 1));
        node.receive(MessageType::MsgHeartbeat, |_| ());
        node
    }

    fn step(&mut self, input: Input) {
        let mut inputs = vec![input];
        while !inputs.is_empty() {
            let mut effects = Effects::default();
            let now = Now { monotonic_ms: self.now_ms, ..Now::default() };
            self.core.step(&mut inputs, now, &mut effects);
            self.lease = effects.leases.last().map_or(self.lease, |(_, lease)| *lease);
            self.completed_reads += effects.reads.len();
            let payloads = effects.messages.iter().map(|one| one.message.payload.as_slice());
            self.sent.extend(payloads.map(|payload| Message::decode(payload).unwrap()));
            let readys = effects.persist.iter().map(|one| one.ready);
            inputs.extend(readys.map(|ready| Input::Persisted { shard: SHARD, ready }));
            for one in effects.committed.iter().filter(|_| !self.is_apply_stalled) {
                let index = one.entries.last().unwrap().index;
                inputs.push(Input::Applied { shard: SHARD, index });
            }
        }
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            self.step(Input::Tick);
        }
    }

    /// Steps a message of replica 2.
    fn receive(&mut self, kind: MessageType, change: impl FnOnce(&mut Message)) {
        let mut message = Message { from: 2, to: 1, term: TERM, ..Message::default() };
        message.set_msg_type(kind);
        change(&mut message);
        let message = to_first(2, message.encode_to_vec());
        self.step(Input::Message { from: NodeId(2), message });
    }

    fn acknowledge_log(&mut self) {
        let last_index = self.core.status(SHARD).unwrap().last_index;
        self.receive(MessageType::MsgAppendResponse, |message| message.index = last_index);
    }

    /// Starts a ReadIndex round and returns its context.
    fn begin_round(&mut self) -> Vec<u8> {
        self.step(Input::Read { shard: SHARD, token: Token(0), deadline_ms: u64::MAX });
        self.sent.last().unwrap().context.clone()
    }

    fn confirm_round(&mut self, context: Vec<u8>) {
        let before = self.completed_reads;
        self.receive(MessageType::MsgHeartbeatResponse, |message| message.context = context);
        assert!(self.is_apply_stalled || self.completed_reads > before, "ReadIndex still works");
    }

    fn run_round(&mut self) {
        let context = self.begin_round();
        self.confirm_round(context);
    }

    fn grants_vote(&mut self, context: &[u8]) -> bool {
        self.sent.clear();
        self.receive(MessageType::MsgRequestVote, |message| {
            (message.term, message.index, message.log_term) = (TERM + 5, 100, TERM);
            message.context = context.to_vec();
        });
        let is_response =
            |one: &&Message| one.get_msg_type() == MessageType::MsgRequestVoteResponse;
        self.sent.iter().filter(is_response).any(|response| !response.reject)
    }

    fn role(&self) -> Role {
        self.core.status(SHARD).unwrap().role
    }
}

#[test]
fn lease_counts_from_the_start_of_its_round() {
    let mut node = TestNode::new().elect();
    let (sent_ms, context) = (node.now_ms, node.begin_round());
    node.wait(20);
    assert_eq!(node.lease, None, "no quorum has responded");
    node.confirm_round(context);
    let expected = Lease { term: TERM, expires_ms: sent_ms + LEASE_MS, commit: 6, applied: 6 };
    assert_eq!(node.lease, Some(expected));
}

#[test]
fn lease_is_never_granted_when_disabled() {
    let mut node = TestNode::with_lease_ms(0).elect();
    node.run_round();
    assert_eq!(node.lease, None);
}

#[test]
fn lease_requires_an_applied_entry_of_its_term() {
    let mut node = TestNode { is_apply_stalled: true, ..TestNode::new() }.elect();
    node.run_round();
    assert_eq!(node.lease, None);
    node.step(Input::Applied { shard: SHARD, index: 6 });
    assert!(node.lease.is_some());
}

#[test]
fn lease_read_waits_for_apply_without_a_round() {
    let mut node = TestNode { is_apply_stalled: true, ..TestNode::leaseholder() };
    let command = Vec::new();
    node.step(Input::Propose { shard: SHARD, token: Token(1), command, deadline_ms: u64::MAX });
    node.acknowledge_log();
    assert_eq!(node.lease.map(|lease| (lease.commit, lease.applied)), Some((7, 6)));
    (node.sent, node.completed_reads) = (Vec::new(), 0);
    node.step(Input::AwaitApplied { shard: SHARD, token: Token(2), index: 7 });
    assert_eq!(node.completed_reads, 0);
    node.step(Input::Applied { shard: SHARD, index: 7 });
    assert_eq!((node.completed_reads, node.sent.len()), (1, 0));
}

#[test]
fn transfer_ends_leases_for_the_term_even_if_aborted() {
    let mut node = TestNode::leaseholder();
    node.step(Input::TransferLeader { shard: SHARD, to: ReplicaId(2) });
    assert_eq!(node.lease, None);
    // raft aborts the transfer after an election timeout.
    for _ in 0..30 {
        node.run_round();
        node.wait(TICK_MS);
    }
    assert_eq!((node.role(), node.lease), (Role::Leader, None));
}

#[test]
fn membership_change_ends_the_lease_and_that_of_the_outstanding_round() {
    let mut node = TestNode::leaseholder();
    let context = node.begin_round();
    let change = MemberChange::AddLearner(Replica { replica_id: ReplicaId(4), node: NodeId(4) });
    node.step(Input::ChangeMembers { shard: SHARD, epoch: 1, change });
    node.acknowledge_log();
    assert_eq!(node.lease, None);
    node.confirm_round(context);
    assert_eq!(node.lease, None);
    node.run_round();
    assert!(node.lease.is_some());
}

#[test]
fn lease_ends_with_term_role_replica_or_intact_state() {
    let ends: [fn(&mut TestNode); 4] = [
        |node| node.receive(MessageType::MsgHeartbeat, |message| message.term = TERM + 1),
        // The leader steps down for lack of a quorum, long before the lease expires.
        |node| node.wait(25 * TICK_MS),
        |node| node.step(Input::Stop { shard: SHARD, replica_id: ReplicaId(1) }),
        |node| {
            // raft-rs has reset its activity flags, so the corruption triggers no leadership transfer.
            node.wait(12 * TICK_MS);
            assert!(node.lease.is_some());
            node.step(Input::Corrupt { shard: SHARD, is_stopped: false });
        },
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let mut node = TestNode::leaseholder();
        end(&mut node);
        assert_eq!(node.lease, None, "case {number}");
    }
}

#[test]
fn embargo_follows_a_leaders_message_and_a_restart() {
    let restarted = || TestNode::with_lease_ms(0).start(boot(3, TERM));
    for mut node in [TestNode::follower(), restarted()] {
        node.wait(VOTE_EMBARGO_MS - 1);
        assert_eq!(node.role(), Role::Follower, "it does not campaign");
        assert!(!node.grants_vote(b""));
        node.wait(10 * TICK_MS);
        assert_eq!(node.role(), Role::Candidate, "only the random part of the timeout is left");
        assert!(node.grants_vote(b""));
    }
}

#[test]
fn embargo_survives_reopening_the_replica() {
    let mut node = TestNode::new();
    node.wait(VOTE_EMBARGO_MS);
    let mut node = node.start(boot(3, TERM));
    node.receive(MessageType::MsgHeartbeat, |_| ());
    node.step(Input::Stop { shard: SHARD, replica_id: ReplicaId(1) });
    assert!(!node.start(boot(3, TERM)).grants_vote(b""));
}

#[test]
fn embargo_defers_a_requested_campaign() {
    let mut node = TestNode::new();
    node.wait(VOTE_EMBARGO_MS - 1);
    let mut node = node.start(boot(3, TERM));
    node.step(Input::Campaign { shard: SHARD });
    assert_eq!(node.role(), Role::Follower);
    node.wait(TICK_MS);
    assert_eq!(node.role(), Role::Candidate);
}

#[test]
fn embargo_exempts_transfers_and_sole_voters() {
    assert!(TestNode::follower().grants_vote(CAMPAIGN_TRANSFER));
    let mut successor = TestNode::follower();
    successor.receive(MessageType::MsgTimeoutNow, |_| ());
    assert_eq!(successor.role(), Role::Candidate);
    let mut alone = TestNode::new().start(boot(1, TERM));
    alone.step(Input::Campaign { shard: SHARD });
    assert_eq!(alone.role(), Role::Leader);
}
