//! Node and shard management. Changes return a plan and do not wait for it to complete.

use ledger_proto::{method, v1};
use ledger_types::NodeId;

use super::Client;
use crate::error::ClientError;

impl Client {
    /// Lists the nodes as seen by the `_system` leader, with the reasons why pending changes are blocked.
    pub async fn list_nodes(
        &self,
        include_removed: bool,
    ) -> Result<v1::ListNodesResponse, ClientError> {
        let request = v1::ListNodesRequest { include_removed };
        self.transport.call(method::LIST_NODES, None, &request).await
    }

    /// Moves all replicas off these nodes, which remain members; `off` cancels the drain. `dry_run` changes nothing. An
    /// error names the blocker.
    pub async fn drain_nodes(
        &self,
        nodes: &[NodeId],
        off: bool,
        dry_run: bool,
    ) -> Result<v1::MovePlan, ClientError> {
        let node_ids = nodes.iter().map(|node| node.0).collect();
        let request = v1::DrainNodesRequest { node_ids, off, dry_run };
        let reply = self.transport.call(method::DRAIN_NODES, None, &request).await?;
        reply.plan.ok_or(ClientError::Malformed("plan"))
    }

    /// Moves all replicas off these nodes and then removes the nodes permanently. `dry_run` changes nothing. An error
    /// names the blocker.
    pub async fn decommission_nodes(
        &self,
        nodes: &[NodeId],
        dry_run: bool,
    ) -> Result<v1::MovePlan, ClientError> {
        let node_ids = nodes.iter().map(|node| node.0).collect();
        let request = v1::DecommissionNodesRequest { node_ids, dry_run };
        let reply = self.transport.call(method::DECOMMISSION_NODES, None, &request).await?;
        reply.plan.ok_or(ClientError::Malformed("plan"))
    }

    /// Reports which shards would lose quorum if these nodes were permanently lost, and their surviving replicas.
    /// Changes nothing. An error names the blocker.
    pub async fn plan_quorum_recovery(
        &self,
        lost: &[NodeId],
    ) -> Result<v1::RecoverQuorumResponse, ClientError> {
        let node_ids = lost.iter().map(|node| node.0).collect();
        let request = v1::RecoverQuorumRequest { node_ids, cluster_id: String::new() };
        self.transport.call(method::RECOVER_QUORUM, None, &request).await
    }

    /// Declares nodes permanently lost and reconfigures the shards that lost quorum to use their surviving replicas.
    /// `cluster_id` serves as confirmation. The node at `address` accepts this request only from its own machine.
    pub async fn recover_quorum(
        &self,
        address: &str,
        lost: &[NodeId],
        cluster_id: &str,
    ) -> Result<v1::RecoverQuorumResponse, ClientError> {
        let node_ids = lost.iter().map(|node| node.0).collect();
        let request = v1::RecoverQuorumRequest { node_ids, cluster_id: cluster_id.to_owned() };
        self.transport.call_node(method::RECOVER_QUORUM, address, &request).await
    }

    /// Forces the `_system` replica on the node at `address` to become the only voter, after `_system` lost quorum with
    /// the `lost` nodes. The node must be on this machine.
    pub async fn recover_directory(
        &self,
        address: &str,
        lost: &[NodeId],
        cluster_id: &str,
    ) -> Result<(), ClientError> {
        let node_ids = lost.iter().map(|node| node.0).collect();
        let request = v1::RecoverDirectoryRequest { cluster_id: cluster_id.to_owned(), node_ids };
        let call = self.transport.call_node(method::RECOVER_DIRECTORY, address, &request);
        call.await.map(|_| ())
    }

    /// Lists the shards as seen by the `_system` leader.
    pub async fn list_shards(&self) -> Result<Vec<v1::OperatedShard>, ClientError> {
        let request = v1::ListShardsRequest {};
        Ok(self.transport.call(method::LIST_SHARDS, None, &request).await?.shards)
    }

    /// Creates data shards and returns them. After an unknown outcome [`Client::list_shards`] shows whether they exist.
    pub async fn add_shards(&self, count: u32) -> Result<Vec<v1::OperatedShard>, ClientError> {
        let request = v1::AddShardsRequest { count };
        Ok(self.transport.call(method::ADD_SHARDS, None, &request).await?.shards)
    }

    /// Sets the replication factor of data shards. `dry_run` changes nothing. An error names the blocker.
    pub async fn set_replication_factor(
        &self,
        replication_factor: u32,
        dry_run: bool,
    ) -> Result<v1::MovePlan, ClientError> {
        let request = v1::SetReplicationFactorRequest { replication_factor, dry_run };
        let reply = self.transport.call(method::SET_REPLICATION_FACTOR, None, &request).await?;
        reply.plan.ok_or(ClientError::Malformed("plan"))
    }
}
