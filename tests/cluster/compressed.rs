//! Requests compressed with gzip are accepted, and decompression bombs are rejected.

use ledger_proto::v1::ledger_client::LedgerClient;
use ledger_proto::v1::read_service_client::ReadServiceClient;
use ledger_proto::v1::write_service_client::WriteServiceClient;
use prost::Message as _;
use tonic::codec::CompressionEncoding::Gzip;

use super::harness::*;
use super::raw_call;

/// Uncompressed size of a bomb; far above every limit.
const BOMB_BYTES: usize = 192 << 20;
/// Memory that a server may need to reject a request: a maximum-size message in a buffer that grows by doubling, plus
/// what the allocator retains.
const REJECTION_BYTES_MAX: u64 = 64 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn gzip_requests_are_accepted_and_bombs_rejected() {
    let cluster = Cluster::start(1).await;
    let vault = cluster.vaults("packed", 1).await[0];
    let (node, server) = (cluster.node(0), &cluster.servers[0]);
    // The value compresses well, so the request is far smaller on the wire.
    let value = vec![7; 900_000];
    let request = write_request(vault, vec![set("packed", &value)]);
    let mut writes = WriteServiceClient::new(node.channel.clone()).send_compressed(Gzip);
    writes.write(request).await.unwrap();
    let mut reads =
        ReadServiceClient::new(node.channel.clone()).send_compressed(Gzip).accept_compressed(Gzip);
    let key = "packed".to_owned();
    let request = v1::ReadRequest { key, ..about(vault) };
    let read = reads.read(request).await.unwrap().into_inner();
    assert_eq!(read.value, Some(value));
    let streamed = v1::WriteStreamRequest {
        correlation_id: 9,
        timeout_ms: 0,
        write: Some(write_request(vault, vec![set("streamed", &[1; 10_000])])),
    };
    let mut ledger = LedgerClient::new(node.channel.clone()).send_compressed(Gzip);
    let replies = ledger.write_stream(tokio_stream::once(streamed)).await.unwrap();
    let reply = replies.into_inner().message().await.unwrap().unwrap();
    assert_eq!(reply.correlation_id, 9);
    assert_eq!(node.read(vault, "streamed").await.unwrap(), Some(vec![1; 10_000]));

    let before = peak_bytes(server);
    for _ in 0..3 {
        let bomb = write_request(vault, vec![set("bomb", &vec![0; BOMB_BYTES])]);
        assert_rejected(writes.write(bomb).await, Code::InvalidArgument, "REQUEST_TOO_LARGE");
    }
    let grown = peak_bytes(server) - before;
    assert!(grown < REJECTION_BYTES_MAX, "{grown} bytes for bombs of {BOMB_BYTES}");
    assert_eq!(node.read(vault, "bomb").await.unwrap(), None);

    let (address, path) = (server.address(), "/ledger.v1.WriteService/Write");
    let message = write_request(vault, vec![set("other", b"1")]).encode_to_vec();
    let status = raw_call::call(&address, path, &message, &[("grpc-encoding", "snappy")]).await;
    assert_eq!(status.code(), Code::Unimplemented, "{status:?}");
    let accepted = status.metadata().get("grpc-accept-encoding").unwrap();
    assert!(accepted.to_str().unwrap().contains("gzip"), "{accepted:?}");
}
