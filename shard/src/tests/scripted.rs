//! Three nodes driven step by step on one thread with a manual clock: the test chooses every step.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use ledger_shard_core::effects::Now;
use tempfile::TempDir;

use super::*;
use crate::apply_worker::ApplyWorker;
use crate::driver::{Assembly, EventLoop, assemble};
use crate::{Clock, MetricsReading, StateReader};

const TICK_MS: u64 = 50;

/// A manually advanced clock.
pub(super) struct ManualClock {
    monotonic_ms: AtomicU64,
}

impl Clock for ManualClock {
    fn now(&self) -> Now {
        let monotonic_ms = self.monotonic_ms();
        let wall_ns = 1_700_000_000_000_000_000 + monotonic_ms * 1_000_000;
        Now { monotonic_ms, wall_ns, is_agreed: true, is_guess: false }
    }

    fn monotonic_ms(&self) -> u64 {
        self.monotonic_ms.load(Ordering::SeqCst)
    }
}

pub(super) struct ScriptedNode {
    pub(super) store: Arc<Store>,
    pub(super) handle: ShardHandle,
    pub(super) reader: StateReader,
    pub(super) directory: PathBuf,
    /// Minimum number of unsynced bytes at the end of the log.
    pub(super) unsynced_bytes: u64,
    event_loop: EventLoop,
    apply: ApplyWorker,
    before: MetricsReading,
}

/// A three-node cluster that the test advances step by step.
pub(super) struct ScriptedCluster {
    pub(super) nodes: Vec<ScriptedNode>,
    clock: Arc<ManualClock>,
    numbers: u64,
    root: TempDir,
}

impl ScriptedCluster {
    /// Starts nodes on the directories `1`, `2` and `3` below `root`, reusing any existing data.
    pub(super) fn start(root: TempDir) -> ScriptedCluster {
        let all = ScriptedCluster::start_hibernated(root);
        for (node, place) in all.nodes.iter().zip(NODES) {
            wake(place, &node.handle);
        }
        all
    }

    /// Like [`ScriptedCluster::start`], but every shard hibernates until it is used.
    pub(super) fn start_hibernated(root: TempDir) -> ScriptedCluster {
        let clock = Arc::new(ManualClock { monotonic_ms: AtomicU64::new(1000) });
        let network = Arc::new(Network::default());
        let nodes = NODES.map(|node| {
            let directory = root.path().join(node.to_string());
            let store = open_store(&directory);
            let parts = parts(node, store.clone(), network.clone(), clock.clone());
            let config = config(TICK_MS);
            let Assembly { event_loop, apply, handle, reader } = assemble(parts, config).unwrap();
            network.connect(node, handle.clone());
            let before = MetricsReading::default();
            ScriptedNode {
                store,
                handle,
                reader,
                directory,
                unsynced_bytes: 0,
                event_loop,
                apply,
                before,
            }
        });
        ScriptedCluster { nodes: nodes.into(), clock, numbers: 0, root }
    }

    /// Stops every node immediately and returns the directory.
    pub(super) fn stop(self) -> TempDir {
        self.root
    }

    /// Every node takes one step, and a little time passes.
    pub(super) fn step(&mut self) {
        self.clock.monotonic_ms.fetch_add(10, Ordering::SeqCst);
        for node in &mut self.nodes {
            node.event_loop.take_events(None);
            node.event_loop.step();
            node.event_loop.execute();
            node.apply.drain();
            let now = node.handle.metrics();
            if now.syncs > node.before.syncs {
                node.unsynced_bytes = 0;
            }
            // Within a step, applied rows are written after the sync.
            node.unsynced_bytes += now.apply_bytes - node.before.apply_bytes;
            node.before = now;
        }
    }

    /// Steps until `condition` holds.
    pub(super) fn step_until(&mut self, what: &str, condition: impl Fn(&ScriptedCluster) -> bool) {
        for _ in 0..2000 {
            if condition(self) {
                return;
            }
            self.step();
        }
        let statuses: Vec<_> = self.nodes.iter().map(|node| node.handle.statuses()).collect();
        panic!("not in 2000 steps: {what}; {statuses:#?}");
    }

    /// The node that leads a shard, if exactly one claims to.
    pub(super) fn leader(&self, shard: u64) -> Option<&ScriptedNode> {
        let mut leaders = self.nodes.iter().filter(|node| node.handle.leads(ShardId(shard)));
        leaders.next().filter(|_| leaders.next().is_none())
    }

    /// Proposes to the shard's leader, if there is one.
    pub(super) fn propose(&self, shard: u64, command: Vec<u8>) -> Option<Reply> {
        let leader = self.leader(shard)?;
        let (reply, completion) = reply_slot();
        let deadline_ms = leader.handle.now().monotonic_ms + 10_000;
        leader.handle.propose(ShardId(shard), command, deadline_ms, completion);
        Some(reply)
    }

    /// Proposes until it is committed.
    pub(super) fn commit(&mut self, shard: u64, command: &[u8]) {
        loop {
            self.step_until("a leader", |all| all.leader(shard).is_some());
            let Some(reply) = self.propose(shard, command.to_vec()) else { continue };
            self.step_until("an answer", |_| reply.lock().unwrap().is_some());
            if is_done(reply.lock().unwrap().as_ref().unwrap()) {
                return;
            }
        }
    }

    /// A number that is unique in this run.
    pub(super) fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// True if every replica of every shard has applied all that any replica has in its log.
    pub(super) fn is_quiescent(&self) -> bool {
        SHARDS.into_iter().all(|shard| {
            let statuses =
                self.nodes.iter().map(|node| node.handle.status(ShardId(shard)).unwrap());
            let applied: Vec<u64> = statuses.map(|status| status.applied).collect();
            let commit =
                self.leader(shard).map(|node| node.handle.status(ShardId(shard)).unwrap().commit);
            applied.iter().all(|&one| Some(one) == commit)
        })
    }

    pub(super) fn assert_equal_state(&self) {
        let first = replicated_state(&self.nodes[0].store);
        for node in &self.nodes[1..] {
            assert!(replicated_state(&node.store) == first, "{:?} differs", node.store);
        }
    }
}

fn new_root() -> TempDir {
    TempDir::new().unwrap()
}

#[test]
fn one_sync_covers_the_shards_of_a_step() {
    let mut all = ScriptedCluster::start(new_root());
    for shard in SHARDS {
        all.commit(shard, &create_vault(shard));
    }
    all.step_until("rest", ScriptedCluster::is_quiescent);
    // Followers of all three shards get the entries of all three in one step.
    let syncs = |all: &ScriptedCluster| -> Vec<u64> {
        all.nodes.iter().map(|node| node.handle.metrics().syncs).collect()
    };
    let (syncs_before, metrics_before) = (syncs(&all), all.nodes[0].handle.metrics());
    let mut replies = Vec::new();
    for round in 0..5 {
        for shard in SHARDS {
            let number = all.number();
            replies.push(all.propose(shard, write(shard, number, &format!("k{round}"))).unwrap());
        }
    }
    all.step_until("answers", |_| replies.iter().all(|one| one.lock().unwrap().is_some()));
    all.step_until("rest", ScriptedCluster::is_quiescent);
    assert!(replies.iter().all(|one| is_done(one.lock().unwrap().as_ref().unwrap())));
    for (before, after) in syncs_before.iter().zip(syncs(&all)) {
        let spent = after - before;
        assert!(spent <= 4, "15 writes in 3 shards took {spent} syncs");
    }
    let now = all.nodes[0].handle.metrics();
    let shared: u64 = (1..crate::SYNC_BUCKETS)
        .map(|bucket| now.shards_per_sync[bucket] - metrics_before.shards_per_sync[bucket])
        .sum();
    assert!(shared > 0, "no sync served two shards or more: {:?}", now.shards_per_sync);
    all.assert_equal_state();
}

#[test]
fn write_is_readable_when_acknowledged() {
    let mut all = ScriptedCluster::start(new_root());
    all.commit(1, &create_vault(1));
    for round in 0..20 {
        let number = all.number();
        let key = format!("key{round}");
        all.commit(1, &write(1, number, &key));
        let leader = all.leader(1).expect("it just committed");
        assert_eq!(entity(&leader.store, 1, &key), Some(value_of(&key)));
    }
}

#[test]
fn read_waits_for_earlier_commits() {
    let mut all = ScriptedCluster::start(new_root());
    all.commit(1, &create_vault(1));
    let number = all.number();
    let reply = all.propose(1, write(1, number, "a")).unwrap();
    all.step_until("an answer", |_| reply.lock().unwrap().is_some());
    let index = reply.lock().unwrap().as_ref().unwrap().as_ref().unwrap().index;
    let leader = all.leader(1).unwrap();
    let deadline_ms = leader.handle.now().monotonic_ms + 10_000;
    let (read, completion) = reply_slot();
    leader.handle.read(ShardId(1), deadline_ms, completion);
    assert!(read.lock().unwrap().is_none(), "a ReadIndex read never completes synchronously");
    all.step_until("the read", |_| read.lock().unwrap().is_some());
    assert!(read.lock().unwrap().unwrap().unwrap() >= index);
    let (nowhere, completion) = reply_slot();
    all.nodes[0].handle.read(ShardId(77), deadline_ms, completion);
    all.step_until("the refusal", |_| nowhere.lock().unwrap().is_some());
    assert_eq!(nowhere.lock().unwrap().unwrap(), Err(Rejection::NoReplica));
}

#[test]
fn lease_serves_a_steady_load_without_waiting_and_expires_in_a_pause() {
    let (mut all, shard) = (ScriptedCluster::start(new_root()), ShardId(1));
    all.commit(1, &create_vault(1));
    // A transfer would end the lease.
    let leader = all.nodes[1].handle.clone();
    all.step_until("the preferred leader", |_| leader.leads(shard));
    assert_eq!(leader.begin_lease_read(shard), None, "no read has acquired a lease yet");
    leader.read(shard, u64::MAX, Box::new(drop));
    all.step_until("a lease", |_| leader.begin_lease_read(shard).is_some());
    // Run for two seconds of simulated time.
    for _ in 0..200 {
        let read = leader.begin_lease_read(shard).expect("reads renew the lease");
        assert!(read.is_applied && leader.confirm_lease_read(shard, read));
        all.step();
    }
    let metrics = leader.metrics();
    assert!(metrics.lease_reads == 200 && metrics.reads <= 11, "{metrics:?}");
    let read = leader.begin_lease_read(shard).unwrap();
    all.clock.monotonic_ms.fetch_add(crate::LEASE_MS, Ordering::SeqCst);
    assert!(!leader.confirm_lease_read(shard, read), "the driver has not taken a step");
}

#[test]
fn point_read_retries_after_concurrent_write() {
    let mut all = ScriptedCluster::start(new_root());
    all.commit(1, &create_vault(1));
    let (reader, vault) = (all.leader(1).unwrap().reader.clone(), vault_of(1));
    let writer = std::cell::Cell::new(Some(&mut all));
    let seen = reader.point_read(vault, |view| {
        let height = crate::query::stored_row(view, vault)?.height;
        if let Some(all) = writer.take() {
            all.commit(1, &write(1, 1, "a"));
        }
        Ok((height, crate::query::entity(view, vault, "a", None, 0)?.1.is_some()))
    });
    assert_eq!(seen, Ok((1, true)));
    assert_eq!(reader.tip(vault).unwrap().height, 1);
    // Delete the vault's row, as replica destruction and the first step of a snapshot installation do.
    let (key, value) = (vault_row_key(vault), None);
    let row = crate::RowWrite { family: Family::Vaults, key, value };
    all.leader(1).unwrap().store.write(&[row]).unwrap();
    assert_eq!(reader.tip(vault), Err(crate::QueryError::UnknownVault));
}

#[test]
fn every_node_reads_and_proves_what_was_written() {
    let mut all = ScriptedCluster::start(new_root());
    all.commit(1, &create_vault(1));
    for key in ["a", "b", "a"] {
        let number = all.number();
        all.commit(1, &write(1, number, key));
    }
    all.step_until("rest", ScriptedCluster::is_quiescent);
    let (vault, keys) = (vault_of(1), ["a", "b", "c"].map(StateKey::entity));
    for ScriptedNode { reader, .. } in &all.nodes {
        let tip = reader.tip(vault).unwrap();
        assert_eq!((tip.height, tip.log_size), (3, 4));
        assert_eq!(reader.entity(vault, "a").unwrap().unwrap().version, 3);
        let at = |height| reader.entity_at(vault, "b", Some(height), 0).unwrap().1;
        assert_eq!((at(1), at(2).map(|found| found.value)), (None, Some(value_of("b"))));
        let names = ["b", "c", "a"].map(str::to_owned);
        let (height, found) = reader.tip_entities(vault, &names, u64::MAX).unwrap();
        let versions: Vec<_> =
            found.iter().map(|one| one.as_ref().map(|one| one.version)).collect();
        assert_eq!((height, versions), (3, vec![Some(2), None, Some(3)]));
        let proof = reader.prove(vault, &keys, Some(2)).unwrap();
        assert_eq!((proof.height, proof.log_root), (3, tip.log_root));
        for (key, proved) in keys.iter().zip(&proof.keys) {
            let presence = proved.proof.verify(&tip.state_root, key.as_bytes()).unwrap();
            let is_present = matches!(presence, ledger_proof::Presence::Present(_));
            assert_eq!(is_present, proved.value.is_some(), "{key:?}");
        }
        assert_eq!(proof.keys[0].value, Some(value_of("a")));
        assert_eq!(proof.keys[2].value, None);
        let block = reader.block(vault, 3).unwrap();
        assert_eq!((block.header.state_root, block.transactions.len()), (tip.state_root, 1));
        let (_, header) = reader.block_header(vault, 3).unwrap();
        assert_eq!(
            (header, reader.inclusion(vault, 3, 4).unwrap()),
            (proof.header, proof.inclusion)
        );
        assert_eq!(reader.consistency(vault, 2, 4).unwrap(), proof.consistency);
        let unknown = reader.tip(VaultRef::new(10, 99)).unwrap_err();
        assert_eq!(unknown, crate::QueryError::UnknownVault);
    }
}

#[test]
fn checkpoint_rows_are_durable_on_completion() {
    let mut all = ScriptedCluster::start(new_root());
    all.step();
    let reported = Arc::new(Mutex::new(false));
    let node = &all.nodes[0];
    let syncs = node.handle.metrics().syncs;
    let row = ledger_shard_core::view::RowWrite {
        family: Family::Meta,
        key: b"checkpoint/x".to_vec(),
        value: Some(b"note".to_vec()),
    };
    let report = reported.clone();
    node.handle.record_checkpoint(vec![row], Box::new(move || *report.lock().unwrap() = true));
    assert!(!*reported.lock().unwrap());
    all.step();
    assert!(*reported.lock().unwrap());
    let node = &all.nodes[0];
    assert!(node.handle.metrics().syncs > syncs);
    assert_eq!(node.store.meta(b"checkpoint/x").unwrap(), Some(b"note".to_vec()));
}

#[test]
fn control_command_overtakes_the_backlog_of_its_vault() {
    let mut all = ScriptedCluster::start(new_root());
    all.commit(1, &create_vault(1));
    let backlog: Vec<_> = (0..3).map(|_| all.propose(1, large_write(1)).unwrap()).collect();
    let control = all.propose(1, create_vault(1)).unwrap();
    all.step_until("an answer", |_| control.lock().unwrap().is_some());
    assert!(backlog.last().unwrap().lock().unwrap().is_none());
}

#[test]
fn admission_rejects_requests_over_the_byte_limit() {
    let mut all = ScriptedCluster::start(new_root());
    all.commit(1, &create_vault(1));
    let leader = all.leader(1).unwrap();
    let (limit, deadline_ms) = (DriverConfig::default().request_bytes_max, u64::MAX);
    let mut replies = Vec::new();
    let large = large_write(1);
    for _ in 0..=limit / large.len() {
        let (reply, completion) = reply_slot();
        // The proposal never reaches the log, because its deadline has passed when the step runs.
        leader.handle.propose(ShardId(1), large.clone(), 0, completion);
        replies.push(reply);
    }
    let (reply, completion) = reply_slot();
    leader.handle.propose(ShardId(1), b"no command".to_vec(), deadline_ms, completion);
    assert_eq!(*reply.lock().unwrap(), Some(Err(Rejection::Malformed)));
    let busy = |reply: &Reply| *reply.lock().unwrap() == Some(Err(Rejection::Busy));
    assert!(busy(replies.last().unwrap()));
    assert!(!busy(&replies[0]));
    let metrics = leader.handle.metrics();
    assert!(metrics.rejected_busy > 0);
    all.step();
    assert_eq!(*replies[0].lock().unwrap(), Some(Err(Rejection::Expired)));
    all.step_until("the rest is shed", |all| {
        all.leader(1).unwrap().handle.bytes_in_flight().0 == 0
    });
    let leader = all.leader(1).unwrap();
    let (reply, completion) = reply_slot();
    leader.handle.propose(ShardId(1), write(1, 99, "after"), deadline_ms, completion);
    all.step_until("an answer", |_| reply.lock().unwrap().is_some());
    assert!(is_done(reply.lock().unwrap().as_ref().unwrap()));
}
