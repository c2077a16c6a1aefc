//! Validates and converts node reports.
//!
//! A node can report only on its own replicas, and on leadership only in shards where it is a voter.

use std::time::Duration;

use ledger_meta::planner::{
    ArrivingReplica, BUSIEST_VAULTS_MAX, NodeReport, ShardLoad, StuckReplica,
};
use ledger_proto::internal::{LedShard, ReportRequest};
use ledger_router::placement::voters_of;
use ledger_router::{Directory, VaultLookup};
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};

use super::SHARDS_REPORTED_MAX;
use super::shard_loads::SHARDS_WITH_VAULTS_MAX;

/// Upper bound for a reported disk size, so that no sum overflows.
const DISK_BYTES_MAX: u64 = 1 << 60;

/// Converts the report of `node`, dropping entries about replicas that it does not have.
pub(super) fn read(directory: &Directory, node: NodeId, request: &ReportRequest) -> NodeReport {
    let mut vaults_left = SHARDS_WITH_VAULTS_MAX * BUSIEST_VAULTS_MAX;
    let led = request.led.iter().take(SHARDS_REPORTED_MAX).filter_map(|load| {
        let shard = directory.shard(ShardId(load.shard))?;
        let is_voter = voters_of(&shard).iter().any(|voter| voter.node == node);
        is_voter.then(|| read_load(directory, load, &mut vaults_left))
    });
    let stuck = request.stuck.iter().take(SHARDS_REPORTED_MAX).filter_map(|stuck| {
        let (shard, replica_id) = (ShardId(stuck.shard), ReplicaId(stuck.replica_id));
        let entity = directory.shard(shard)?;
        let is_own = entity.replica_on(node).is_some_and(|own| own.replica_id == replica_id);
        let duration = Duration::from_secs(stuck.seconds);
        is_own.then_some(StuckReplica { shard, replica_id, duration })
    });
    let arriving = request.arriving.iter().take(SHARDS_REPORTED_MAX).filter_map(|one| {
        let shard = directory.shard(ShardId(one.shard))?;
        shard.replica_on(node)?;
        let received_bytes = one.received_bytes.min(one.bytes);
        Some(ArrivingReplica { shard: shard.id, received_bytes, bytes: one.bytes })
    });
    NodeReport {
        node,
        disk_used_bytes: request.disk_used_bytes.min(DISK_BYTES_MAX),
        disk_free_bytes: request.disk_free_bytes.min(DISK_BYTES_MAX),
        is_stopping: request.is_stopping,
        feature_level: request.feature_level,
        led: led.collect(),
        stuck: stuck.collect(),
        arriving: arriving.collect(),
    }
}

/// The leaders that `node` follows in the shards where it is a voter.
pub(super) fn followed(
    directory: &Directory,
    node: NodeId,
    request: &ReportRequest,
) -> Vec<(ShardId, NodeId)> {
    let followed = request.followed.iter().take(SHARDS_REPORTED_MAX).filter_map(|one| {
        let shard = directory.shard(ShardId(one.shard))?;
        let is_voter = voters_of(&shard).iter().any(|voter| voter.node == node);
        is_voter.then_some((shard.id, NodeId(one.leader)))
    });
    followed.collect()
}

/// Converts a shard's load, subtracting the writes of vaults that have moved to another shard. Looks up at most
/// `vaults_left` vaults.
fn read_load(directory: &Directory, load: &LedShard, vaults_left: &mut usize) -> ShardLoad {
    let shard = ShardId(load.shard);
    let count = load.busiest_vaults.len().min(BUSIEST_VAULTS_MAX).min(*vaults_left);
    *vaults_left -= count;
    let vaults = load.busiest_vaults.iter().take(count);
    let vaults = vaults.map(|one| (VaultRef::new(one.namespace, one.vault), one.writes_per_second));
    let is_own = |(vault, _): &(VaultRef, u64)| matches!(directory.vault(*vault), VaultLookup::Known(entity) if entity.shard == shard);
    let (own, gone): (Vec<_>, Vec<_>) = vaults.partition(is_own);
    let gone = gone.iter().fold(0_u64, |sum, (_, writes)| sum.saturating_add(*writes));
    ShardLoad {
        shard,
        term: load.term,
        bytes: load.bytes,
        writes_per_second: load.writes_per_second.saturating_sub(gone),
        reads_per_second: load.reads_per_second,
        busiest_vaults: own,
    }
}

#[cfg(test)]
mod tests {
    use ledger_proof::system_entity::{
        ReplicaRole, ShardEntity, ShardReplica, SystemEntity as _, shard_key, vault_key,
    };
    use ledger_proto::internal::{
        ArrivingReplica as WireArrivingReplica, FollowedLeader, StuckReplica as WireStuckReplica,
        VaultWrites,
    };
    use ledger_router::{EntityChange, VaultScope};

    use super::*;
    use crate::cluster::test_entities::vault_entity;

    #[test]
    fn report_covers_only_own_replicas() {
        let replica = |node: u64, role| ShardReplica {
            node: NodeId(node),
            replica_id: ReplicaId(1000 + node),
            role,
            in_old_set: false,
            in_new_set: true,
            is_added: false,
        };
        let replicas = vec![replica(1, ReplicaRole::Voter), replica(2, ReplicaRole::Learner)];
        let shard = ShardEntity { id: ShardId(3), epoch: 1, replicas };
        let directory = Directory::new(VaultScope::All);
        let change = EntityChange { key: shard_key(shard.id), value: Some(shard.encode()) };
        assert_eq!(directory.replace(1, &[change]), Ok(true));
        let led = |shard| LedShard { shard, term: 5, ..LedShard::default() };
        let stuck = |replica_id| WireStuckReplica { shard: 3, replica_id, seconds: 60 };
        let request = ReportRequest {
            led: vec![led(3), led(4)],
            stuck: vec![stuck(1001), stuck(1002)],
            followed: vec![FollowedLeader { shard: 3, leader: 5 }],
            arriving: vec![WireArrivingReplica { shard: 3, received_bytes: 9, bytes: 5 }],
            ..ReportRequest::default()
        };
        let arriving = |node| read(&directory, NodeId(node), &request).arriving;
        let whole = ArrivingReplica { shard: ShardId(3), received_bytes: 5, bytes: 5 };
        assert_eq!([arriving(2), arriving(9)], [vec![whole], vec![]]);
        let count = |node| {
            let report = read(&directory, NodeId(node), &request);
            (report.led.len(), report.stuck.len())
        };
        assert_eq!(count(1), (1, 1));
        assert_eq!(count(2), (0, 1), "a learner leads nothing");
        assert_eq!(count(9), (0, 0));
        let followed = |node| followed(&directory, NodeId(node), &request);
        assert_eq!([followed(1), followed(2)], [vec![(ShardId(3), NodeId(5))], vec![]]);
    }

    fn vault(number: u64, shard: u64) -> EntityChange {
        let entity = vault_entity(VaultRef::new(1, number), shard, 1);
        EntityChange { key: vault_key(entity.vault), value: Some(entity.encode()) }
    }

    #[test]
    fn report_excludes_writes_of_moved_vaults() {
        let directory = Directory::new(VaultScope::All);
        assert_eq!(directory.replace(1, &[vault(1, 3), vault(2, 4)]), Ok(true));
        let writes =
            |vault, writes_per_second| VaultWrites { namespace: 1, vault, writes_per_second };
        let load = |busiest_vaults| LedShard {
            shard: 3,
            writes_per_second: 100,
            busiest_vaults,
            ..LedShard::default()
        };
        let mut left = 15;
        let read = read_load(&directory, &load(vec![writes(1, 60), writes(2, 30)]), &mut left);
        assert_eq!((read.writes_per_second, left), (70, 13));
        assert_eq!(read.busiest_vaults, [(VaultRef::new(1, 1), 60)]);
        let absurd = load(vec![writes(2, u64::MAX); 1000]);
        let read = read_load(&directory, &absurd, &mut left);
        assert_eq!((read.writes_per_second, read.busiest_vaults.len(), left), (0, 0, 3));
        let read = read_load(&directory, &load(vec![writes(1, 60); 10]), &mut left);
        assert_eq!((read.busiest_vaults.len(), left), (3, 0), "no report takes much time");
    }
}
