//! Converts node reports and their replies between protobuf messages and the planner's types, which validates them.

use std::time::Duration;

use ledger_meta::planner::{ArrivingReplica, NodeReport, ReportReply, ShardLoad, StuckReplica};
use ledger_proto::internal::{LedShard, PreferredVoter, ReportRequest, ReportResponse};
use ledger_types::{NodeId, ReplicaId, ShardId, VaultRef};

pub(super) fn read_report(node: NodeId, request: &ReportRequest) -> NodeReport {
    let followed = request.followed.iter().map(|one| (ShardId(one.shard), NodeId(one.leader)));
    let stuck = request.stuck.iter().map(|one| StuckReplica {
        shard: ShardId(one.shard),
        replica_id: ReplicaId(one.replica_id),
        duration: Duration::from_secs(one.seconds),
    });
    let arriving = request.arriving.iter().map(|one| ArrivingReplica {
        shard: ShardId(one.shard),
        received_bytes: one.received_bytes,
        bytes: one.bytes,
    });
    NodeReport {
        node,
        disk_used_bytes: request.disk_used_bytes,
        disk_free_bytes: request.disk_free_bytes,
        is_stopping: request.is_stopping,
        wants_to_exit: request.wants_to_exit,
        feature_level: request.feature_level,
        led: request.led.iter().map(read_load).collect(),
        followed: followed.collect(),
        stuck: stuck.collect(),
        arriving: arriving.collect(),
    }
}

fn read_load(load: &LedShard) -> ShardLoad {
    let vaults = load.busiest_vaults.iter();
    let vaults = vaults.map(|one| (VaultRef::new(one.namespace, one.vault), one.writes_per_second));
    ShardLoad {
        shard: ShardId(load.shard),
        term: load.term,
        bytes: load.bytes,
        writes_per_second: load.writes_per_second,
        reads_per_second: load.reads_per_second,
        busiest_vaults: vaults.collect(),
    }
}

pub(super) fn write_reply(reply: &ReportReply) -> ReportResponse {
    let preferred = reply.preferred.iter();
    let preferred =
        preferred.map(|(shard, id)| PreferredVoter { shard: shard.0, replica_id: id.0 });
    ReportResponse {
        is_taken: reply.is_accepted,
        preferred: preferred.collect(),
        may_leave: reply.may_leave,
        leader: reply.leader.map_or(0, |node| node.0),
    }
}

pub(super) fn read_reply(response: &ReportResponse) -> ReportReply {
    let preferred = response.preferred.iter();
    ReportReply {
        leader: (response.leader != 0).then_some(NodeId(response.leader)),
        is_accepted: response.is_taken,
        preferred: preferred.map(|one| (ShardId(one.shard), ReplicaId(one.replica_id))).collect(),
        may_leave: response.may_leave,
    }
}
