//! Switches individual writes to a shared pipeline when many are in flight.
//!
//! A write never waits for another one: it bypasses a full pipeline, and keeps the deadline of its own call.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use ledger_proto::method;
use ledger_types::VaultRef;

use super::{PipelineOptions, WritePipeline};
use crate::error::ClientError;
use crate::transaction::WriteAck;
use crate::transport::Transport;
use crate::transport::progress::CallKind;

/// The writes in progress, shared by the clones of a client.
#[derive(Debug)]
pub(crate) struct InFlightWrites {
    count: AtomicUsize,
    /// Number of in-flight writes at which they start to share streams.
    streams_from: usize,
    /// Lazily created write pipeline; its streams close automatically when idle.
    pipeline: OnceLock<WritePipeline>,
}

/// Guard that counts one write as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlightWrite<'a> {
    all: &'a InFlightWrites,
    /// Number of writes in progress, including this one.
    count: usize,
}

impl InFlightWrites {
    /// Creates the counter. Writes share streams once `streams_from` are in flight.
    pub(crate) fn new(streams_from: usize) -> InFlightWrites {
        InFlightWrites { count: AtomicUsize::new(0), streams_from, pipeline: OnceLock::new() }
    }

    /// Counts a write until the returned value is dropped.
    pub(crate) fn begin(&self) -> InFlightWrite<'_> {
        InFlightWrite { all: self, count: self.count.fetch_add(1, Ordering::Relaxed) + 1 }
    }

    /// Sends an encoded write through the shared pipeline; `None` if the pipeline is full.
    pub(crate) async fn by_stream(
        &self,
        transport: &Transport,
        vault: VaultRef,
        body: &Bytes,
    ) -> Option<Result<WriteAck, ClientError>> {
        let create = || WritePipeline::new(transport.clone(), PipelineOptions::default());
        let progress = transport.begin(CallKind::of(method::WRITE, Some(vault)));
        Some(self.pipeline.get_or_init(create).try_submit(progress, body.clone())?.await)
    }
}

impl InFlightWrite<'_> {
    /// True if so many writes are in progress that they should share streams.
    pub(crate) fn should_stream(&self) -> bool {
        self.count >= self.all.streams_from
    }
}

impl Drop for InFlightWrite<'_> {
    fn drop(&mut self) {
        self.all.count.fetch_sub(1, Ordering::Relaxed);
    }
}
