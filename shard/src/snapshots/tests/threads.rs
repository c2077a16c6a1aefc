//! Tests for the snapshot worker threads: jobs, result events and shutdown.

use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, bounded};
use ledger_shard_core::effects::{Input, InstallSnapshot, StoppedReplica};

use super::super::workers::{WorkerParts, Workers};
use super::destruction::{ENDED, assert_destroyed};
use super::*;
use crate::Fatal;
use crate::corruption::CorruptReplicas;
use crate::ingress::{Event, ExclusiveJob};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn start(node: &Node, snapshots: Arc<SnapshotStore>) -> (Workers, Receiver<Event>) {
    start_with(node, snapshots, Fatal::new(|reason| panic!("fatal: {reason}")))
}

fn start_with(
    node: &Node,
    snapshots: Arc<SnapshotStore>,
    fatal: Fatal,
) -> (Workers, Receiver<Event>) {
    let (events, receiver) = bounded(16);
    let parts = WorkerParts {
        node: SENDER.node,
        store: node.store.clone(),
        snapshots,
        applier: node.applier.clone(),
        events,
        metrics: node.metrics.clone(),
        corruptions: Arc::new(CorruptReplicas::new(bounded(16).0, node.metrics.clone())),
        scrub_bytes_per_second: 0,
        fatal,
    };
    (Workers::start(parts).unwrap(), receiver)
}

fn installation(manifest: &SnapshotManifest, ready: u64) -> ExclusiveJob {
    ExclusiveJob::Install(Box::new(InstallSnapshot {
        manifest: Box::new(manifest.clone()),
        ready,
        replica_id: RECEIVER.replica_id,
        hard_state: hard_state(manifest),
        keeps_log: false,
    }))
}

fn control(events: &Receiver<Event>) -> Input {
    match events.recv_timeout(WAIT_TIMEOUT) {
        Ok(Event::Control(input)) => input,
        _ => panic!("timed out waiting for an event"),
    }
}

#[test]
fn workers_create_install_and_report_snapshots() {
    let source = source();
    let outgoing = source.snapshots();
    let (creators, creator_events) = start(&source, outgoing.clone());
    creators.create(wanted());
    let Input::SnapshotCreated { shard: SHARD, to, manifest: Some(manifest) } =
        control(&creator_events)
    else {
        panic!("no snapshot was created")
    };
    assert_eq!(to, RECEIVER.replica_id);
    let unknown_peer = Replica { replica_id: ReplicaId(99), node: NodeId(9) };
    creators.create(CreateSnapshot { to: unknown_peer, ..wanted() });
    let failed = control(&creator_events);
    assert!(matches!(failed, Input::SnapshotCreated { manifest: None, .. }), "{failed:?}");
    let node = Node::added();
    let snapshots = node.snapshots();
    let mut staging = snapshots.receive(&manifest).unwrap();
    assert!(transfer(&outgoing, &mut staging, usize::MAX));
    staging.finish().unwrap();
    let (installers, events) = start(&node, snapshots.clone());
    installers.exclusive().push(installation(&manifest, 12));
    let done = control(&events);
    assert!(matches!(done, Input::Persisted { shard: SHARD, ready: 12 }), "{done:?}");
    assert_shard(&node.store, &manifest);
    let (cut, installed) = (source.metrics.snapshot(), node.metrics.snapshot());
    assert_eq!((cut.snapshots_created, cut.snapshots_failed), (1, 1));
    assert_eq!(installed.snapshots_installed, 1);
    assert!(installed.snapshot_install_ns > 0);
    creators.release(manifest.id);
    assert_eq!(outgoing.outgoing(manifest.id), None);
    drop((creators, installers));
    assert!(creator_events.recv_timeout(WAIT_TIMEOUT).is_err(), "all senders are dropped");
}

#[test]
fn workers_never_install_unverified_snapshot() {
    let (_source, outgoing, manifest) = offered();
    let node = Node::added();
    let snapshots = node.snapshots();
    let mut staging = snapshots.receive(&manifest).unwrap();
    assert!(transfer(&outgoing, &mut staging, usize::MAX));
    let (ended, end) = bounded(16);
    let fatal = Fatal::new(move |reason| {
        ended.send(reason.to_owned()).unwrap();
        panic!("the end");
    });
    let (workers, _events) = start_with(&node, snapshots, fatal);
    workers.exclusive().push(installation(&manifest, 1));
    let reason = end.recv_timeout(WAIT_TIMEOUT).unwrap();
    assert!(reason.contains("was not verified"), "{reason}");
    assert_eq!(rows_of(&node.store, Family::Latest), []);
    drop(workers);
}

#[test]
fn workers_destroy_only_the_named_replica_and_its_snapshots() {
    let (source, snapshots, manifest) = offered();
    let (workers, _events) = start(&source, snapshots.clone());
    let later = StoppedReplica { replica_id: ReplicaId(99), ..ENDED };
    workers.exclusive().push(ExclusiveJob::Destroy(later));
    // Jobs run in order, so the first job has finished by the time this one does.
    let before = state_of(&source.store);
    workers.exclusive().push(ExclusiveJob::Destroy(ENDED));
    let begin = Instant::now();
    while source.metrics.snapshot().replicas_destroyed == 0 {
        assert!(begin.elapsed() < WAIT_TIMEOUT, "it is not destroyed");
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_ne!(state_of(&source.store), before);
    assert_destroyed(&source.store);
    assert_eq!(snapshots.outgoing(manifest.id), None);
    assert!(!snapshots.outgoing_directory(manifest.id).exists());
    drop(workers);
    assert_eq!(source.metrics.snapshot().replicas_destroyed, 1);
}
