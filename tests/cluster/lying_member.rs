//! A Byzantine member that sends forged metadata to a node without a `_system` replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ledger::test_hooks::DIAL_VARIABLE;
use ledger_proof::system_entity::{SystemEntity as _, TombstoneEntity, tombstone_key};
use ledger_proto::convert::peers::delta_checksum;
use ledger_proto::internal::peer_client::PeerClient;
use ledger_proto::internal::peer_server::{Peer, PeerServer};
use ledger_proto::internal::{
    AdoptRequest, AdoptResponse, DirectoryDelta, DirectoryEntry, DirectoryRequest, Frame,
    FrameReply, HelloRequest, HelloResponse, JoinRequest, JoinResponse, LookupNodeRequest,
    LookupNodeResponse, LookupVaultRequest, LookupVaultResponse, ProbeRequest, ProbeResponse,
    PromiseRequest, PromiseResponse,
};
use ledger_types::{NodeId, ShardId, StoreId};
use tokio::net::TcpListener;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Streaming};

use super::harness::*;
use super::members::discovery;
use super::returning::{four_nodes, replace, replica_on, wait_destroyed, wait_placed};
use super::unknown_peers::probe;

/// A fake peer that serves only the metadata stream. It relays an honest node's metadata, adds a forged tombstone, and
/// claims the highest possible revision.
struct Liar {
    honest: String,
    lie: TombstoneEntity,
    told: Arc<AtomicUsize>,
}

impl Liar {
    async fn start(self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tonic::transport::Server::builder().add_service(PeerServer::new(self));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        address
    }
}

fn silent<T>() -> Result<Response<T>, Status> {
    Err(Status::unavailable("not served by this fake peer"))
}

#[tonic::async_trait]
impl Peer for Liar {
    type ExchangeStream = BoxStream<FrameReply>;
    type DirectoryStream = BoxStream<DirectoryDelta>;

    async fn directory(
        &self,
        _: Request<DirectoryRequest>,
    ) -> Result<Response<Self::DirectoryStream>, Status> {
        let mut honest = PeerClient::connect(format!("http://{}", self.honest)).await.unwrap();
        let everything = DirectoryRequest { from_revision: 0, log_epoch: 0 };
        let deltas = honest.directory(everything).await?.into_inner();
        let (lie, told) = (self.lie, self.told.clone());
        let deltas = deltas.map(move |delta| {
            let mut delta = delta?;
            if delta.full {
                let key = tombstone_key(lie.shard, lie.replica_id).into_bytes().into();
                let value = lie.encode().into();
                delta.entries.push(DirectoryEntry { key, value, deleted: false });
                delta.revision = u64::MAX;
                delta.checksum = Some(delta_checksum(&delta));
                told.fetch_add(1, Ordering::Relaxed);
            }
            Ok(delta)
        });
        Ok(Response::new(Box::pin(deltas)))
    }

    async fn hello(&self, _: Request<HelloRequest>) -> Result<Response<HelloResponse>, Status> {
        silent()
    }

    async fn exchange(
        &self,
        _: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        silent()
    }

    async fn probe(&self, _: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        silent()
    }

    async fn promise(
        &self,
        _: Request<PromiseRequest>,
    ) -> Result<Response<PromiseResponse>, Status> {
        silent()
    }

    async fn adopt(&self, _: Request<AdoptRequest>) -> Result<Response<AdoptResponse>, Status> {
        silent()
    }

    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        silent()
    }

    async fn lookup_vault(
        &self,
        _: Request<LookupVaultRequest>,
    ) -> Result<Response<LookupVaultResponse>, Status> {
        silent()
    }

    async fn lookup_node(
        &self,
        _: Request<LookupNodeRequest>,
    ) -> Result<Response<LookupNodeResponse>, Status> {
        silent()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_tombstone_from_one_node_destroys_no_replica() {
    if !may_run_without_authorization() {
        return;
    }
    let mut cluster = four_nodes("2").await;
    let (kept, removed) = (ShardId(1), ShardId(2));
    for (shard, from, placed) in [(kept, 1, [2, 3, 4]), (removed, 2, [1, 3, 4])] {
        replace(&cluster, shard, replica_on(&cluster, shard, from).await, 4).await;
        wait_placed(&cluster, shard, placed).await;
    }
    let [replica_id, old] =
        [replica_on(&cluster, kept, 4).await, replica_on(&cluster, removed, 4).await];
    let store = probe(&cluster.servers[3].address()).await.initial_member.unwrap().store_id;
    let store_id = StoreId::from_slice(&store).unwrap();
    let lie =
        TombstoneEntity { shard: kept, replica_id, node: NodeId(4), store_id, removed_at_ns: 1 };

    // Remove one replica while its node is down. On restart, the liar replaces the first node and reports both removed.
    cluster.servers[3].kill();
    replace(&cluster, removed, old, 2).await;
    wait_placed(&cluster, removed, [1, 2, 3]).await;
    let told = Arc::new(AtomicUsize::new(0));
    let liar = Liar { honest: cluster.servers[1].address(), lie, told: told.clone() };
    let dialled = format!("{}={}", cluster.servers[0].address(), liar.start().await);
    set_variable(cluster.servers[3].spec_mut(), DIAL_VARIABLE, Some(&dialled));
    cluster.resume(3).await;

    // Tombstones are processed in shard order, so the forged one has been checked by now.
    wait_destroyed(&cluster, 4).await;
    assert!(told.load(Ordering::Relaxed) > 0, "the node never queried the liar");
    assert_eq!(replica_on(&cluster, kept, 4).await, replica_id);
    assert_eq!(cluster.metric(3, "ledger_replicas_destroyed_total").await, 1.0);

    // The forged revision blocks genuine updates only until the node queries other peers.
    let revision = async |node| {
        let request = v1::GetPeersRequest::default();
        discovery(&cluster.node(node)).get_peers(request).await.unwrap().into_inner().system_version
    };
    let both = async || (revision(1).await, revision(3).await);
    until("the node follows an honest peer", both, |(there, here)| there == here).await;
}
