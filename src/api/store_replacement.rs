//! Serves the quorum check of a peer whose store is corrupt. See [`ledger_meta::store_replacement`] for the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledger_meta::store_replacement::{QuorumReport, is_healthy_voter};
use ledger_proof::Threshold;
use ledger_proof::system_entity::NodeState;
use ledger_proto::internal::store_replacement_server::StoreReplacement;
use ledger_proto::internal::{self, CheckQuorumsRequest, CheckQuorumsResponse, Proof};
use ledger_shard::DiskRoom;
use ledger_types::{NodeId, ReplicaId, ShardId, StoreId};
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::context::NodeContext;
use crate::error::Failure;
use crate::membership::proof::{Purpose, Statement};

pub(super) struct StoreReplacementService {
    pub(super) context: Arc<NodeContext>,
}

#[tonic::async_trait]
impl StoreReplacement for StoreReplacementService {
    async fn check_quorums(
        &self,
        request: Request<CheckQuorumsRequest>,
    ) -> Result<Response<CheckQuorumsResponse>, Status> {
        let CheckQuorumsRequest { store_id, challenge, mac } = request.into_inner();
        let store = StoreId::from_slice(&store_id)
            .ok_or_else(|| Failure::field("store_id", "store_id must be 16 bytes"))?;
        let credentials = &self.context.peers.local().credentials;
        let statement = Statement::new(Purpose::CheckQuorums, store, &challenge);
        if !credentials.has_join_secret(&statement, &Proof { mac, ..Proof::default() }) {
            return Err(
                Failure::field("mac", "mac failed verification with the join secret").into()
            );
        }
        // Reject a node's own store, so that its quorum check gives the same result at startup and while serving.
        let corrupt = (self.context.directory.copy.node_of_store(store))
            .filter(|node| {
                node.state != NodeState::Removed && node.id != self.context.identity.node
            })
            .ok_or_else(|| {
                Failure::field("store_id", "store_id does not belong to another cluster member")
            })?;
        let context = self.context.clone();
        let reporting = tokio::task::spawn_blocking(move || report(&context, corrupt.id));
        let report = reporting.await.map_err(|_| Failure::Draining)?.encode_to_vec();
        let statement = Statement::new(Purpose::QuorumReport, store, &challenge).with(&report);
        let mac = credentials.prove_secret(&statement, &challenge).mac;
        Ok(Response::new(CheckQuorumsResponse { report, mac }))
    }
}

fn report(context: &NodeContext, corrupt: NodeId) -> internal::QuorumReport {
    let (own, shards) = (context.identity.node, context.directory.copy.shards());
    let bundle = context.directory.copy.trust_bundle();
    let threshold = bundle.map_or(Threshold::Majority, |bundle| bundle.threshold);
    let report = QuorumReport::new(own, corrupt, &shards, &healthy_voters(context), threshold);
    let voters = report.shards.iter().flat_map(|shard| shard.voter_sets.iter().flatten());
    let others: BTreeSet<NodeId> = voters.copied().filter(|node| *node != corrupt).collect();
    let voter_set = |nodes: &Vec<NodeId>| internal::VoterSet {
        nodes: nodes.iter().map(|node| node.0).collect(),
    };
    let shards = report.shards.iter().map(|shard| internal::ShardQuorum {
        shard: shard.shard.0,
        voter_sets: shard.voter_sets.iter().map(voter_set).collect(),
        is_healthy_voter: shard.is_healthy_voter,
    });
    internal::QuorumReport {
        node: own.0,
        shards: shards.collect(),
        addresses: others.into_iter().filter_map(|node| context.directory.address(node)).collect(),
        signers_min: report.signers_min,
    }
}

/// The local replicas that a peer may rely on when it discards its own. Reads from the disk.
fn healthy_voters(context: &NodeContext) -> BTreeMap<ShardId, ReplicaId> {
    let is_node_healthy = context.reader.store_corruption().is_none()
        && context.signing.quarantine.count() == 0
        && context.disk_room() != DiskRoom::Full
        && !context.draining.load(Ordering::Relaxed);
    if !is_node_healthy {
        return BTreeMap::new();
    }
    let grace_ms = context.shards.contact_limits().grace_ms();
    let statuses = context.shards.statuses();
    let healthy = statuses.iter().filter(|status| {
        is_healthy_voter(status, grace_ms)
            && !context.reader.may_have_lost_entries(context.identity.node, status.shard)
    });
    healthy.map(|status| (status.shard, status.replica_id)).collect()
}
