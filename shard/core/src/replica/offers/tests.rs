//! Tests of snapshot transfers: the entries after a snapshot stay in the log until its receiver has them.

use super::*;
use crate::effects::{ConfState, Replica};
use crate::rows::ShardRow;
use crate::snapshot::SnapshotFile;
use crate::view::Family;
use ledger_types::{NodeId, ReplicaId, ShardId};

const TO: u64 = 7;
const MIB: u64 = 1 << 20;
const RESERVE: u64 = 256 * MIB;

/// A snapshot at index 100 with ten files.
fn manifest(number: u8, bytes: u64) -> Box<SnapshotManifest> {
    let file = SnapshotFile {
        family: Family::Latest,
        bytes: bytes / 10,
        rows: 1,
        digest: ledger_types::Digest([0; 32]),
    };
    Box::new(SnapshotManifest {
        id: SnapshotId([number; 16]),
        shard: ShardId(1),
        sender: Replica { replica_id: ReplicaId(1), node: NodeId(1) },
        cluster: ledger_types::ClusterId([0; 16]),
        row: ShardRow {
            applied_index: 100,
            applied_term: 2,
            conf_state: ConfState::default(),
            replicas: Vec::new(),
        },
        files: vec![file; 10],
    })
}

/// Returns the state after one snapshot, created on an empty log, was offered to the member.
fn sent(bytes: u64) -> Offers {
    let mut offers = Offers::default();
    assert!(offers.take_ready_snapshot(TO, 50).is_none());
    assert_eq!(offers.begin_snapshots(100), [TO]);
    offers.created(TO, Some(manifest(1, bytes)), 0);
    assert!(offers.take_ready_snapshot(TO, 50).is_some());
    offers
}

fn log(bytes: u64) -> Log {
    Log { bytes, reserve: RESERVE, level_from: 1000 }
}

#[test]
fn log_limit_grows_with_snapshot_size_and_progress() {
    let mut offers = sent(10_000 * MIB);
    assert_eq!(offers.room(RESERVE), None, "writes are not throttled before the transfer starts");
    let id = SnapshotId([1; 16]);
    offers.progress(id, 1, 0);
    let growth = 10_000 * MIB + RESERVE;
    let room = offers.room(RESERVE).expect("it has begun");
    assert_eq!(room.full, growth);
    assert_eq!(room.free, growth / 4 + growth / 2 / 10);
    offers.progress(id, 9, 1000 * MIB);
    assert_eq!(offers.room(RESERVE).expect("all is sent").free, growth / 4 + growth / 2);
    offers.progress(id, 3, 0);
    assert_eq!(offers.room(RESERVE).expect("asked for again").free, growth / 4 + growth / 2);
}

#[test]
fn log_after_snapshot_is_kept_until_member_catches_up() {
    let mut offers = sent(MIB);
    assert_eq!(offers.lowest_floor(), 100);
    let tick = |offers: &mut Offers, matched| offers.tick(&log(0), |_| Some(matched));
    assert!(tick(&mut offers, 0).is_empty());
    assert!(tick(&mut offers, 100).is_empty());
    assert_eq!(offers.take_releases(), [SnapshotId([1; 16])], "the files are no longer needed");
    assert_eq!((offers.lowest_floor(), offers.sent_index(TO)), (100, 0));
    assert!(offers.room(RESERVE).is_some(), "it must not be left behind now");
    for matched in [300, 999] {
        assert!(tick(&mut offers, matched).is_empty());
        assert_eq!(offers.lowest_floor(), matched);
    }
    assert!(tick(&mut offers, 1000).is_empty());
    assert!(offers.is_empty(), "the member has caught up");
}

#[test]
fn stalled_member_stops_pinning_the_log() {
    let mut offers = sent(MIB);
    for _ in 0..=IDLE_TICKS_MAX {
        assert!(!offers.is_empty());
        assert!(offers.tick(&log(0), |_| Some(100)).is_empty());
    }
    assert!(offers.tick(&log(0), |_| Some(100)).is_empty());
    assert!(offers.is_empty());
}

#[test]
fn offer_awaited_by_raft_outlives_the_repair() {
    let mut offers = sent(MIB);
    offers.want_repair(TO, 50);
    offers.end_repair(TO, true);
    assert_eq!((offers.is_repair(TO), offers.sent_index(TO)), (false, 100));
    for _ in 0..IDLE_TICKS_MAX {
        assert!(offers.tick(&log(0), |_| Some(0)).is_empty());
    }
    assert_eq!(offers.tick(&log(0), |_| Some(0)), [TO], "raft learns of it");
    offers.want_repair(TO, 50);
    offers.end_repair(TO, false);
    assert!(offers.is_empty());
}

/// Ticks until the snapshot transfer is canceled, with a receiver that reports every ten ticks that it is alive.
fn ticks_until_given_up(mut offers: Offers, log_bytes: u64) -> u64 {
    for tick in 0.. {
        if tick % 10 == 0 {
            offers.progress(SnapshotId([1; 16]), 0, 0);
        }
        if !offers.tick(&log(log_bytes), |_| Some(0)).is_empty() {
            assert!(
                offers.take_ready_snapshot(TO, 50).is_none(),
                "the same files are not offered again"
            );
            assert_eq!(offers.take_releases(), [SnapshotId([1; 16])]);
            return tick;
        }
    }
    unreachable!("the offer eventually times out");
}

#[test]
fn offer_times_out_sooner_when_log_is_too_large() {
    let bytes = 1000 * MIB;
    assert_eq!(ticks_until_given_up(sent(bytes), 0), 24_000 + bytes / BYTES_PER_TICK_MIN);
    assert_eq!(ticks_until_given_up(sent(bytes), bytes), u64::from(IDLE_TICKS_MAX));
    // A started transfer also gets the time for its installation.
    let mut begun = sent(bytes);
    begun.progress(SnapshotId([1; 16]), 10, 0);
    assert_eq!(ticks_until_given_up(begun, 2 * bytes), 1_200 + bytes / CROWDED_BYTES_PER_TICK_MIN);
}

#[test]
fn slow_transfer_does_not_time_out_while_it_progresses() {
    let mut offers = sent(1000 * MIB);
    for step in 0..100 {
        offers.progress(SnapshotId([1; 16]), 0, step + 1);
        for _ in 0..1_000 {
            assert_eq!(offers.tick(&log(u64::MAX), |_| Some(0)).len(), 0, "step {step}");
            offers.progress(SnapshotId([1; 16]), 0, 0);
        }
    }
}
