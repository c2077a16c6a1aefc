//! Moves plain writes to shared streams under load, when many are in progress at once.
//!
//! Owns the count of a client's writes and the pipeline that they share. Must never make one write wait for another: a
//! write bypasses a full pipeline, and keeps the deadline of its own call.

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
    /// From this many writes on they share streams.
    streams_from: usize,
    /// Its streams close by themselves when they are idle.
    pipeline: OnceLock<WritePipeline>,
}

/// A write in progress; dropping it ends the count.
#[derive(Debug)]
pub(crate) struct InFlightWrite<'a> {
    all: &'a InFlightWrites,
    /// Number of writes in progress, including this one.
    count: usize,
}

impl InFlightWrites {
    /// No writes yet. From `streams_from` on they share streams.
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
    pub(crate) fn is_one_of_many(&self) -> bool {
        self.count >= self.all.streams_from
    }
}

impl Drop for InFlightWrite<'_> {
    fn drop(&mut self) {
        self.all.count.fetch_sub(1, Ordering::Relaxed);
    }
}
