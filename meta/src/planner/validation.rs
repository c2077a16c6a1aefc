//! Validation of node reports against the metadata.
//!
//! A node can report only on its own replicas, and on leadership only in shards where it is a voter. Invalid entries
//! are dropped instead of rejecting the report, because the node's copy of the metadata may merely be stale.

use ledger_router::placement::voters_of;
use ledger_router::{Directory, VaultLookup};
use ledger_types::{ShardId, VaultRef};

use super::reports::{SHARDS_REPORTED_MAX, SHARDS_WITH_VAULTS_MAX};
use super::{BUSIEST_VAULTS_MAX, NodeReport};

/// Upper bound for a reported disk size, so that no sum overflows.
const DISK_BYTES_MAX: u64 = 1 << 60;

/// Bounds the report, and drops entries about replicas that the node does not have.
pub(super) fn validate(directory: &Directory, mut report: NodeReport) -> NodeReport {
    let node = report.node;
    let own_replica = |shard| Some(directory.shard(shard)?.replica_on(node)?.replica_id);
    let is_voter = |shard| {
        let voters = directory.shard(shard).map(|shard| voters_of(&shard));
        voters.is_some_and(|voters| voters.iter().any(|voter| voter.node == node))
    };
    retain_valid(&mut report.led, |load| is_voter(load.shard));
    retain_valid(&mut report.followed, |(shard, _)| is_voter(*shard));
    retain_valid(&mut report.stuck, |one| own_replica(one.shard) == Some(one.replica_id));
    retain_valid(&mut report.arriving, |one| own_replica(one.shard).is_some());
    for copy in &mut report.arriving {
        copy.received_bytes = copy.received_bytes.min(copy.bytes);
    }
    let mut lookups_left = SHARDS_WITH_VAULTS_MAX * BUSIEST_VAULTS_MAX;
    for load in &mut report.led {
        load.busiest_vaults.truncate(BUSIEST_VAULTS_MAX.min(lookups_left));
        lookups_left -= load.busiest_vaults.len();
        // The averages still include the writes of vaults that have moved to another shard.
        load.busiest_vaults.retain(|(vault, writes)| {
            let is_own = owns(directory, load.shard, *vault);
            if !is_own {
                load.writes_per_second = load.writes_per_second.saturating_sub(*writes);
            }
            is_own
        });
    }
    report.disk_used_bytes = report.disk_used_bytes.min(DISK_BYTES_MAX);
    report.disk_free_bytes = report.disk_free_bytes.min(DISK_BYTES_MAX);
    report
}

fn retain_valid<T>(entries: &mut Vec<T>, is_valid: impl Fn(&T) -> bool) {
    entries.truncate(SHARDS_REPORTED_MAX);
    entries.retain(is_valid);
}

fn owns(directory: &Directory, shard: ShardId, vault: VaultRef) -> bool {
    matches!(directory.vault(vault), VaultLookup::Known(entity) if entity.shard == shard)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ledger_proof::system_entity::{
        ReplicaRole, RetentionMode, ShardEntity, ShardReplica, SystemEntity as _, VaultEntity,
        VaultState, shard_key, vault_key,
    };
    use ledger_router::{EntityChange, VaultScope};
    use ledger_types::{NodeId, OwnerEpoch, ReplicaId};

    use super::*;
    use crate::planner::{ArrivingReplica, ShardLoad, StuckReplica};

    const SHARD: ShardId = ShardId(3);

    fn vault(number: u64, shard: ShardId) -> EntityChange {
        let entity = VaultEntity {
            vault: VaultRef::new(1, number),
            shard,
            owner_epoch: OwnerEpoch(1),
            log_epoch: 0,
            state: VaultState::Active,
            created_at_ns: 0,
            retention: RetentionMode::KeepAll,
            retention_blocks: 0,
        };
        EntityChange { key: vault_key(entity.vault), value: Some(entity.encode()) }
    }

    /// Node 1 is a voter of the shard and node 2 a learner. The shard owns vault 1, but not vault 2.
    fn directory() -> Directory {
        let voter = |node: u64| ShardReplica::bootstrapping(NodeId(node), ReplicaId(1000 + node));
        let replicas = vec![voter(1), ShardReplica { role: ReplicaRole::Learner, ..voter(2) }];
        let shard = ShardEntity { id: SHARD, epoch: 1, replicas };
        let shard = EntityChange { key: shard_key(SHARD), value: Some(shard.encode()) };
        let directory = Directory::new(VaultScope::All);
        assert_eq!(directory.replace(1, &[shard, vault(1, SHARD), vault(2, ShardId(4))]), Ok(true));
        directory
    }

    #[test]
    fn report_covers_only_own_replicas() {
        let led = |shard| ShardLoad { shard, term: 5, ..ShardLoad::default() };
        let duration = Duration::from_secs(60);
        let stuck = |id| StuckReplica { shard: SHARD, replica_id: ReplicaId(id), duration };
        let validated = |node| {
            let report = NodeReport {
                node: NodeId(node),
                led: vec![led(SHARD), led(ShardId(4))],
                stuck: vec![stuck(1001), stuck(1002)],
                followed: vec![(SHARD, NodeId(5))],
                arriving: vec![ArrivingReplica { shard: SHARD, received_bytes: 9, bytes: 5 }],
                ..NodeReport::default()
            };
            validate(&directory(), report)
        };
        let counts = |node| {
            let NodeReport { led, followed, stuck, arriving, .. } = validated(node);
            [led.len(), followed.len(), stuck.len(), arriving.len()]
        };
        assert_eq!(counts(1), [1, 1, 1, 1]);
        assert_eq!(counts(2), [0, 0, 1, 1], "a learner neither leads nor votes");
        assert_eq!(counts(9), [0, 0, 0, 0]);
        assert_eq!(validated(2).arriving[0].received_bytes, 5);
    }

    #[test]
    fn report_excludes_writes_of_moved_vaults_and_bounds_lookups() {
        let validated = |busiest_vaults, shards| {
            let load = ShardLoad {
                shard: SHARD,
                writes_per_second: 100,
                busiest_vaults,
                ..Default::default()
            };
            let led = vec![load; shards];
            validate(&directory(), NodeReport { node: NodeId(1), led, ..Default::default() }).led
        };
        let (own, moved) = (VaultRef::new(1, 1), VaultRef::new(1, 2));
        let load = validated(vec![(own, 60), (moved, 30)], 1).remove(0);
        assert_eq!((load.writes_per_second, load.busiest_vaults), (70, vec![(own, 60)]));
        assert_eq!(validated(vec![(moved, u64::MAX); 1000], 1)[0].writes_per_second, 0);
        let loads = validated(vec![(own, 1); 1000], 100);
        assert_eq!(loads.iter().map(|load| load.busiest_vaults.len()).sum::<usize>(), 640);
    }
}
