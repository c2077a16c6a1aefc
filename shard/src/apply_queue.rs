//! Scheduling of committed entries onto the state machine.
//!
//! All shards of a node share one apply thread. The queue serves them round-robin with a byte quantum, shortest backlog
//! first, so that a shard with a long backlog delays the others by one quantum per round.
//!
//! Entries without a waiting client, which is most of what a follower applies, are deferred while the thread is busy. A
//! larger batch writes each vault, shard and client row once instead of once per entry. Blocks follow from entries, not
//! from batches, so replicas stay identical. "Busy" is a leaky bucket of apply time: an idle node defers nothing.
//!
//! The queue does no I/O and takes the time as an input.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use ledger_shard_core::effects::{CommittedEntries, MembershipUpdate};
use ledger_shard_core::entry::LogEntry;
use ledger_types::ShardId;

use crate::apply_stage::{CommittedBatch, WaitingCommand, entry_bytes};
use crate::ingress::ExclusiveJob;

/// Longest time for which an entry is deferred.
const DEFERRAL_MAX: Duration = Duration::from_millis(50);
/// Ratio of deferral time to apply time. The apply thread counts as busy above 10% utilization.
const DEFERRAL_PER_APPLY_TIME: u32 = 10;
/// How long after a read a shard's entries are not deferred. Covers the ReadIndex round that commits them.
const READ_WINDOW: Duration = Duration::from_millis(200);

/// Whether entries may wait for a larger batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Urgency {
    /// A caller, a watch or the cluster itself is waiting for the entries.
    Awaited,
    Deferrable,
}

/// The next unit of work for the apply thread.
pub(crate) enum ApplyWork {
    Batch(CommittedBatch),
    /// An exclusive job. All work queued before it has already been dequeued.
    Exclusive(ExclusiveJob),
}

/// The queued entries of one shard, and their callers, both in log order.
struct Backlog {
    entries: VecDeque<LogEntry>,
    members: Vec<MembershipUpdate>,
    waiting: VecDeque<WaitingCommand>,
    bytes: u64,
    /// When the backlog was last empty.
    since: Instant,
    is_awaited: bool,
}

impl Backlog {
    fn new(since: Instant) -> Backlog {
        let (entries, waiting) = (VecDeque::new(), VecDeque::new());
        Backlog { entries, members: Vec::new(), waiting, bytes: 0, since, is_awaited: false }
    }

    /// Moves up to `quantum_bytes` of entries, and at least one, into the batch.
    fn take(&mut self, shard: ShardId, quantum_bytes: u64, batch: &mut CommittedBatch) {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = self
            .entries
            .pop_front_if(|entry| bytes == 0 || bytes + entry_bytes(entry) <= quantum_bytes)
        {
            bytes += entry_bytes(&entry);
            while let Some(caller) = self.waiting.pop_front_if(|one| one.index == entry.index) {
                batch.waiting.push_back(caller);
            }
            entries.push(entry);
        }
        self.bytes -= bytes;
        batch.committed.push(CommittedEntries { shard, entries, members: self.members.clone() });
    }
}

/// Committed entries of all shards that are not applied yet.
pub(crate) struct ApplyQueue {
    quantum_bytes: u64,
    backlogs: BTreeMap<ShardId, Backlog>,
    /// Work remaining in the current round-robin round.
    scheduled: VecDeque<ApplyWork>,
    busy_until: Instant,
    read_until: HashMap<ShardId, Instant>,
}

impl ApplyQueue {
    /// An empty queue that hands out batches of about `quantum_bytes`, or one larger entry.
    pub(crate) fn new(quantum_bytes: u64, now: Instant) -> ApplyQueue {
        ApplyQueue {
            quantum_bytes,
            backlogs: BTreeMap::new(),
            scheduled: VecDeque::new(),
            busy_until: now,
            read_until: HashMap::new(),
        }
    }

    /// Queues a shard's next entries with the callers that wait for them.
    pub(crate) fn push(
        &mut self,
        committed: CommittedEntries,
        waiting: Vec<WaitingCommand>,
        urgency: Urgency,
        now: Instant,
    ) {
        let CommittedEntries { shard, entries, members } = committed;
        let is_read = self.read_until.get(&shard).is_some_and(|until| now < *until);
        let backlog = self.backlogs.entry(shard).or_insert_with(|| Backlog::new(now));
        backlog.is_awaited |= urgency == Urgency::Awaited || is_read;
        backlog.bytes += entries.iter().map(entry_bytes).sum::<u64>();
        backlog.entries.extend(entries);
        backlog.members.extend(members);
        backlog.waiting.extend(waiting);
    }

    /// Queues a job behind everything that is queued now.
    pub(crate) fn push_exclusive(&mut self, job: ExclusiveJob) {
        self.schedule_all();
        self.scheduled.push_back(ApplyWork::Exclusive(job));
    }

    /// Stops deferring a shard's entries, because a read waits for them.
    pub(crate) fn expedite(&mut self, shard: ShardId, now: Instant) {
        self.read_until.insert(shard, now + READ_WINDOW);
        if let Some(backlog) = self.backlogs.get_mut(&shard) {
            backlog.is_awaited = true;
        }
    }

    /// Schedules all queued entries, including deferred ones.
    pub(crate) fn schedule_all(&mut self) {
        while !self.backlogs.is_empty() {
            self.schedule_round(self.backlogs.keys().copied().collect());
        }
    }

    /// The next work that is due.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<ApplyWork> {
        if self.scheduled.is_empty() {
            let due = self.backlogs.iter().filter(|(_, backlog)| self.due_at(backlog) <= now);
            self.schedule_round(due.map(|(shard, _)| *shard).collect());
        }
        self.scheduled.pop_front()
    }

    /// When the first backlog is due; `None` if there is none.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.backlogs.values().map(|backlog| self.due_at(backlog)).min()
    }

    /// Records the time spent applying a batch, which determines how long later entries are deferred.
    pub(crate) fn record_apply(&mut self, began: Instant, ended: Instant) {
        let deferral = (ended - began) * DEFERRAL_PER_APPLY_TIME;
        self.busy_until = (self.busy_until.max(began) + deferral).min(ended + DEFERRAL_MAX);
    }

    /// Bytes of a shard's entries that wait for a later round.
    pub(crate) fn backlog_bytes(&self, shard: ShardId) -> u64 {
        self.backlogs.get(&shard).map_or(0, |backlog| backlog.bytes)
    }

    fn due_at(&self, backlog: &Backlog) -> Instant {
        match backlog.is_awaited || backlog.bytes >= self.quantum_bytes {
            true => backlog.since,
            false => self.busy_until.min(backlog.since + DEFERRAL_MAX),
        }
    }

    /// Schedules one quantum of each of these shards. Small backlogs share a batch.
    fn schedule_round(&mut self, mut shards: Vec<ShardId>) {
        shards.sort_by_key(|&shard| self.backlog_bytes(shard));
        let (mut batch, mut batch_bytes) = (CommittedBatch::default(), 0);
        for shard in shards {
            let Some(backlog) = self.backlogs.get_mut(&shard) else { continue };
            if batch_bytes > 0 && batch_bytes + backlog.bytes > self.quantum_bytes {
                self.scheduled.push_back(ApplyWork::Batch(std::mem::take(&mut batch)));
                batch_bytes = 0;
            }
            batch_bytes += backlog.bytes;
            backlog.take(shard, self.quantum_bytes, &mut batch);
            if backlog.entries.is_empty() {
                assert!(backlog.waiting.is_empty(), "callers wait only for queued entries");
                self.backlogs.remove(&shard);
            }
        }
        if batch_bytes > 0 {
            self.scheduled.push_back(ApplyWork::Batch(batch));
        }
    }
}

#[cfg(test)]
mod tests {
    use ledger_shard_core::effects::StoppedReplica;
    use ledger_shard_core::entry::EntryKind;
    use ledger_types::ReplicaId;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    /// A batch size that fits three entries.
    const QUANTUM_BYTES: u64 = 3500;

    struct Fixture {
        queue: ApplyQueue,
        now: Instant,
    }

    impl Fixture {
        fn idle() -> Fixture {
            let now = Instant::now();
            Fixture { queue: ApplyQueue::new(QUANTUM_BYTES, now), now }
        }

        fn busy() -> Fixture {
            let mut fixture = Fixture::idle();
            fixture.apply_for(20 * MS);
            fixture
        }

        fn apply_for(&mut self, time: Duration) {
            self.queue.record_apply(self.now, self.now + time);
            self.now += time;
        }

        fn push(&mut self, shard: u64, indexes: std::ops::RangeInclusive<u64>, urgency: Urgency) {
            let shard = ShardId(shard);
            let (kind, data) = (EntryKind::Normal, vec![0; 1000]);
            let entry =
                |index| LogEntry { index, term: 1, kind, data: data.clone(), checksum: None };
            let entries = indexes.map(entry).collect();
            let committed = CommittedEntries { shard, entries, members: Vec::new() };
            self.queue.push(committed, Vec::new(), urgency, self.now);
        }

        /// The next work as `shard:first-last` for each shard of a batch, or `job`; empty if nothing is due.
        fn pop(&mut self) -> String {
            let describe = |one: &CommittedEntries| {
                let (first, last) = (&one.entries[0], one.entries.last().unwrap());
                format!("{}:{}-{}", one.shard.0, first.index, last.index)
            };
            match self.queue.pop(self.now) {
                Some(ApplyWork::Batch(batch)) => {
                    batch.committed.iter().map(describe).collect::<Vec<_>>().join(" ")
                }
                Some(ApplyWork::Exclusive(_)) => "job".to_owned(),
                None => String::new(),
            }
        }
    }

    #[test]
    fn long_backlog_delays_other_shards_by_one_quantum() {
        let mut fixture = Fixture::idle();
        fixture.push(1, 1..=100, Urgency::Awaited);
        assert_eq!(fixture.pop(), "1:1-3");
        fixture.push(2, 1..=1, Urgency::Awaited);
        fixture.push(3, 1..=2, Urgency::Awaited);
        assert_eq!([fixture.pop(), fixture.pop()], ["2:1-1 3:1-2", "1:4-6"]);
    }

    #[test]
    fn oversized_entry_is_applied_alone() {
        let mut fixture = Fixture::idle();
        fixture.queue.quantum_bytes = 10;
        fixture.push(1, 1..=2, Urgency::Awaited);
        assert_eq!([fixture.pop(), fixture.pop(), fixture.pop()], ["1:1-1", "1:2-2", ""]);
    }

    #[test]
    fn lightly_loaded_node_defers_nothing() {
        let mut fixture = Fixture::idle();
        for index in 1..=100 {
            fixture.push(1, index..=index, Urgency::Deferrable);
            assert_eq!(fixture.pop(), format!("1:{index}-{index}"));
            fixture.apply_for(MS);
            fixture.now += 10 * MS;
        }
    }

    #[test]
    fn busy_node_defers_for_a_bounded_time() {
        let mut fixture = Fixture::busy();
        fixture.push(1, 1..=1, Urgency::Deferrable);
        assert_eq!(fixture.queue.next_due(), Some(fixture.now + DEFERRAL_MAX));
        fixture.apply_for(DEFERRAL_MAX - MS);
        fixture.push(1, 2..=2, Urgency::Deferrable);
        assert_eq!(fixture.pop(), "");
        fixture.apply_for(MS);
        assert_eq!(fixture.pop(), "1:1-2");
    }

    #[test]
    fn full_quantum_or_caller_ends_deferral() {
        let mut fixture = Fixture::busy();
        fixture.push(1, 1..=4, Urgency::Deferrable);
        assert_eq!([fixture.pop(), fixture.pop()], ["1:1-3", ""]);
        fixture.push(1, 5..=5, Urgency::Awaited);
        assert_eq!(fixture.pop(), "1:4-5");
    }

    #[test]
    fn read_expedites_entries_that_commit_during_its_round() {
        let mut fixture = Fixture::busy();
        fixture.push(1, 1..=1, Urgency::Deferrable);
        fixture.queue.expedite(ShardId(1), fixture.now);
        assert_eq!(fixture.pop(), "1:1-1");
        fixture.push(1, 2..=2, Urgency::Deferrable);
        fixture.push(2, 1..=1, Urgency::Deferrable);
        assert_eq!([fixture.pop(), fixture.pop()], ["1:2-2", ""]);
    }

    #[test]
    fn exclusive_job_follows_all_earlier_entries() {
        let mut fixture = Fixture::busy();
        fixture.push(1, 1..=4, Urgency::Deferrable);
        let replica = StoppedReplica { shard: ShardId(1), replica_id: ReplicaId(1) };
        fixture.queue.push_exclusive(ExclusiveJob::Destroy(replica));
        fixture.push(2, 1..=1, Urgency::Awaited);
        let order = [(); 4].map(|()| fixture.pop());
        assert_eq!(order, ["1:1-3", "1:4-4", "job", "2:1-1"]);
    }
}
