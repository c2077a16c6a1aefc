//! A response stream that reconnects with backoff after retryable errors.
//!
//! Every disconnect is reported to the reader, because only the reader knows where the next stream must resume.

use std::future::Future;

use ledger_proto::method::Effect;
use ledger_types::Backoff;
use tonic::Streaming;

use super::attempt::{Failure, NextStep};
use super::retry::RetryPolicy;
use crate::error::ClientError;

/// A stream of messages that is open or will be reopened.
#[derive(Debug)]
pub(crate) struct ReconnectingStream<T> {
    /// The purpose of the stream, for errors.
    action: &'static str,
    stream: Option<Streaming<T>>,
    backoff: Backoff,
    /// True if the last stream failed, so the next one is opened after a backoff.
    is_broken: bool,
}

impl<T> ReconnectingStream<T> {
    pub(crate) fn new(policy: &RetryPolicy, action: &'static str) -> ReconnectingStream<T> {
        let backoff = policy.backoff();
        ReconnectingStream { action, stream: None, backoff, is_broken: false }
    }

    /// Waits for the next message, using `open` if no stream is open. Returns `None` if the stream was interrupted; the
    /// next call then reconnects after a backoff.
    ///
    /// Fails if `open` fails or the error is not retryable, and leaves no stream open. Cancel-safe.
    pub(crate) async fn message(
        &mut self,
        open: impl Future<Output = Result<Streaming<T>, ClientError>>,
    ) -> Result<Option<T>, ClientError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                if self.is_broken {
                    tokio::time::sleep(self.backoff.next_delay_with_jitter(rand::random())).await;
                    self.is_broken = false;
                }
                none.insert(open.await?)
            }
        };
        let failure = match stream.message().await {
            Ok(Some(message)) => return Ok(Some(message)),
            Ok(None) => None,
            Err(status) => Some(Failure::from_status(&status)),
        };
        self.close();
        match failure {
            Some(failure) if failure.next(Effect::Reads) == NextStep::GiveUp => {
                Err(failure.into_error(self.action))
            }
            _ => {
                self.is_broken = true;
                Ok(None)
            }
        }
    }

    /// Drops the stream, so that the next message comes from a new one.
    pub(crate) fn close(&mut self) {
        self.stream = None;
    }

    /// Resets the backoff after the stream delivered a valid message.
    pub(crate) fn succeeded(&mut self) {
        self.backoff.reset();
    }
}
