//! Senders on sockets: the real service, one whose connections break, and misbehaving ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ledger_proto::convert::snapshots::Fragment;
use ledger_proto::internal::fetch_response::Reply;
use ledger_proto::internal::snapshots_server::{Snapshots, SnapshotsServer};
use ledger_proto::internal::{FetchRequest, FetchResponse, HoldRequest, HoldResponse};
use ledger_shard::SnapshotId;
use ledger_types::{Digest, ShardId};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status};

use crate::transport::snapshots::{SnapshotReports, SnapshotServer, SnapshotService};
use crate::transport::test_nodes::WAIT_TIMEOUT;

/// Records all reports.
pub(super) struct ReportLog {
    pub(super) progress: Mutex<Vec<(ShardId, SnapshotId)>>,
    pub(super) fetched: Mutex<Vec<(ShardId, SnapshotId, bool)>>,
    changes: watch::Sender<u64>,
}

impl ReportLog {
    pub(super) fn new() -> Arc<ReportLog> {
        let (progress, fetched) = (Mutex::default(), Mutex::default());
        Arc::new(ReportLog { progress, fetched, changes: watch::channel(0).0 })
    }

    /// Waits until this many fetches have ended.
    pub(super) async fn ends(&self, count: usize) -> Vec<(ShardId, SnapshotId, bool)> {
        let mut changes = self.changes.subscribe();
        let reached = changes.wait_for(|_| self.fetched.lock().len() >= count);
        let reached = tokio::time::timeout(WAIT_TIMEOUT, reached).await;
        assert!(matches!(reached, Ok(Ok(_))), "no {count} fetches ended");
        self.fetched.lock().clone()
    }
}

impl SnapshotReports for ReportLog {
    fn progress(&self, shard: ShardId, id: SnapshotId, _file: u32, _offset: u64) {
        self.progress.lock().push((shard, id));
    }

    fn fetched(&self, shard: ShardId, id: SnapshotId, verified: bool) {
        self.fetched.lock().push((shard, id, verified));
        self.changes.send_modify(|count| *count += 1);
    }
}

/// Serves the real service on a port.
pub(super) async fn listen(server: &Arc<SnapshotServer>) -> String {
    serve(SnapshotService(server.clone()).into_server()).await
}

/// Serves a service on a port for as long as the test runs.
pub(super) async fn serve<S: Snapshots>(service: SnapshotsServer<S>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let server = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

/// Forwards connections to a server, and breaks the first one after a number of bytes from it.
pub(super) struct BreakingProxy {
    pub(super) address: String,
    pub(super) connections: Arc<AtomicU64>,
    /// Bytes received over later connections.
    pub(super) later_bytes: Arc<AtomicU64>,
}

impl BreakingProxy {
    pub(super) async fn to(server: String, breaks_after_bytes: u64) -> BreakingProxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let (connections, later_bytes) = (Arc::<AtomicU64>::default(), Arc::<AtomicU64>::default());
        let wire = BreakingProxy {
            address,
            connections: connections.clone(),
            later_bytes: later_bytes.clone(),
        };
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let number = connections.fetch_add(1, Ordering::Relaxed);
                let server = TcpStream::connect(&server).await.expect("the server listens");
                let left = if number == 0 { breaks_after_bytes } else { u64::MAX };
                let passed = if number == 0 { Arc::default() } else { later_bytes.clone() };
                tokio::spawn(pass(client, server, left, passed));
            }
        });
        wire
    }
}

/// Copies bytes in both directions until either side ends or the limit is reached.
async fn pass(client: TcpStream, server: TcpStream, left: u64, passed: Arc<AtomicU64>) {
    let (mut from_client, mut to_client) = client.into_split();
    let (from_server, mut to_server) = server.into_split();
    let there = tokio::spawn(async move {
        // An error on either side ends the connection as well.
        let _ = tokio::io::copy(&mut from_client, &mut to_server).await;
    });
    let mut from_server = from_server.take(left);
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(read @ 1..) = from_server.read(&mut buffer).await {
        passed.fetch_add(read as u64, Ordering::Relaxed);
        if to_client.write_all(&buffer[..read]).await.is_err() {
            break;
        }
    }
    there.abort();
}

type Outcome = Result<FetchResponse, Status>;

/// How a misbehaving sender responds to every request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Behaviour {
    /// Sends a chunk that does not match its digest.
    Corruptions,
    /// Ends the stream at once.
    Unresponsive,
    /// Keeps the stream open and sends nothing.
    Hangs,
}

/// A misbehaving sender, and the requests that it received.
#[derive(Clone)]
pub(super) struct BadSender {
    behaviour: Behaviour,
    pub(super) requested: Arc<Mutex<Vec<Vec<u8>>>>,
    hanging: Arc<Mutex<Vec<mpsc::Sender<Outcome>>>>,
}

impl BadSender {
    pub(super) async fn listen(behaviour: Behaviour) -> (BadSender, String) {
        let sender = BadSender { behaviour, requested: Arc::default(), hanging: Arc::default() };
        let address = serve(SnapshotsServer::new(sender.clone())).await;
        (sender, address)
    }
}

#[tonic::async_trait]
impl Snapshots for BadSender {
    type FetchStream = ReceiverStream<Outcome>;

    async fn fetch(
        &self,
        request: Request<FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let FetchRequest { snapshot_id, file, offset, .. } = request.into_inner();
        self.requested.lock().push(snapshot_id);
        let (responses, reply) = mpsc::channel(1);
        match self.behaviour {
            Behaviour::Corruptions => {
                let data = bytes::Bytes::from_static(b"nonsense");
                let fragment = Fragment { file, offset, data, digest: Digest::ZERO };
                let response = FetchResponse { reply: Some(Reply::Chunk(fragment.into())) };
                responses.try_send(Ok(response)).expect("the channel is new");
            }
            Behaviour::Unresponsive => {}
            Behaviour::Hangs => self.hanging.lock().push(responses),
        }
        Ok(Response::new(ReceiverStream::new(reply)))
    }

    async fn hold(&self, _: Request<HoldRequest>) -> Result<Response<HoldResponse>, Status> {
        Ok(Response::new(HoldResponse::default()))
    }
}
