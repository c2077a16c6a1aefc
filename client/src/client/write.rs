//! Writes. Each call generates one idempotency key and sends it with every attempt.

use ledger_proto::method;
use ledger_types::limits::OPERATIONS_MAX;
use ledger_types::{Operation, VaultRef};

use super::Client;
use crate::error::ClientError;
use crate::pipeline::{PipelineOptions, WritePipeline};
use crate::transaction::{
    WriteAck, batch_ack, batch_request, write_ack, write_request, write_result,
};
use crate::transport::progress::CallKind;

impl Client {
    /// Applies operations in order as one transaction: all of them take effect, or none. While this client and its
    /// clones have several writes in flight
    /// ([`ClientConfig::stream_writes_from`](crate::ClientConfig::stream_writes_from)), further ones share one stream
    /// to each leader, with the same semantics and deadlines.
    pub async fn write(
        &self,
        vault: VaultRef,
        operations: Vec<Operation>,
    ) -> Result<WriteAck, ClientError> {
        // A node closes the stream on a message that it cannot decode, which would fail the other writes on that
        // stream.
        let may_stream = operations.len() <= OPERATIONS_MAX;
        let body = write_request(self.client_id(), vault, operations)?;
        let in_flight = self.writes.begin();
        if may_stream
            && in_flight.should_stream()
            && let Some(outcome) = self.writes.by_stream(&self.transport, vault, &body).await
        {
            return outcome;
        }
        let kind = CallKind::of(method::WRITE, Some(vault));
        write_result(self.transport.call_encoded(method::WRITE, kind, body).await?, write_ack)
    }

    /// Applies several lists of operations, one after the other, as one transaction.
    pub async fn batch_write(
        &self,
        vault: VaultRef,
        parts: Vec<Vec<Operation>>,
    ) -> Result<WriteAck, ClientError> {
        let body = batch_request(self.client_id(), vault, parts)?;
        let kind = CallKind::of(method::BATCH_WRITE, Some(vault));
        write_result(self.transport.call_encoded(method::BATCH_WRITE, kind, body).await?, batch_ack)
    }

    /// Creates a write pipeline. Each write has this client's deadline, including retries, measured from when it enters
    /// the in-flight window.
    pub fn write_pipeline(&self, options: PipelineOptions) -> WritePipeline {
        WritePipeline::new(self.transport.clone(), options)
    }
}
