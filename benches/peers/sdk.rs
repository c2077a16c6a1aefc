//! Unary `Write` calls with the fields and headers that the Engine's SDK sends (`inferadb-ledger-sdk` of May 2026).
//!
//! The SDK itself is a large build in a workspace of its own, `tests/interop/engine`.

use std::time::Duration;

use ledger_proto::{method, v1};
use ledger_types::{Operation, VaultRef};
use tonic::metadata::MetadataValue;

use crate::Failure;
use crate::grpc::Connection;

const SDK_VERSION: &str = "rust-sdk/0.1.0-dev.20260506";
const SDK_TIMEOUT: Duration = Duration::from_secs(30);

/// `v1::WriteRequest` with the `caller` field, which the server accepts but does not declare.
#[derive(prost::Message)]
struct WriteRequest {
    #[prost(message, optional, tag = "1")]
    organization: Option<v1::NamespaceId>,
    #[prost(message, optional, tag = "2")]
    vault: Option<v1::VaultId>,
    #[prost(message, optional, tag = "3")]
    client_id: Option<v1::ClientId>,
    #[prost(bytes = "vec", tag = "4")]
    idempotency_key: Vec<u8>,
    #[prost(message, repeated, tag = "5")]
    operations: Vec<v1::Operation>,
    #[prost(message, optional, tag = "7")]
    caller: Option<UserSlug>,
}

#[derive(prost::Message)]
struct UserSlug {
    #[prost(uint64, tag = "1")]
    slug: u64,
}

/// Commits a transaction. Errors: the call failed, or the response reports a rejection.
pub(crate) async fn write(
    connection: &mut Connection,
    vault: VaultRef,
    operations: Vec<Operation>,
) -> Result<(), Failure> {
    let mut request = tonic::Request::new(WriteRequest {
        organization: Some(vault.namespace.into()),
        vault: Some(vault.vault.into()),
        client_id: Some(v1::ClientId { id: "engine".to_owned() }),
        idempotency_key: rand::random::<[u8; 16]>().to_vec(),
        operations: operations.into_iter().map(v1::Operation::from).collect(),
        caller: Some(UserSlug { slug: 1 }),
    });
    request.set_timeout(SDK_TIMEOUT);
    request.metadata_mut().insert("x-sdk-version", MetadataValue::from_static(SDK_VERSION));
    request.metadata_mut().insert("x-ledger-api-version", MetadataValue::from_static("1"));
    ledger_client::write_ack(connection.call(method::WRITE.path(), request).await?)?;
    Ok(())
}
