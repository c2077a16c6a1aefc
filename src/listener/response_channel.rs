//! A queue of streaming responses, charged to the memory budget of the client's connection.
//!
//! Backpressure keeps responses from piling up for a client that does not read. The producer waits before it creates a
//! response; a response that was already created is never dropped.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Extensions, Status};

use super::connections::{Caller, HeldMemory, Side};

/// Pause between checks for free memory.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A response and the memory reserved for it.
pub(crate) struct MeteredResponse<T> {
    response: Result<T, Status>,
    _held: Option<HeldMemory>,
}

/// The sending end of a response stream.
pub(crate) struct ResponseSender<T> {
    sender: mpsc::Sender<MeteredResponse<T>>,
    /// Empty reservation on the client's connection, from which each response reserves its own memory.
    memory: Option<HeldMemory>,
}

/// Creates a queue of up to `capacity` responses for the client of the request with these extensions.
pub(crate) fn response_channel<T: Send + 'static>(
    capacity: usize,
    extensions: &Extensions,
) -> (ResponseSender<T>, impl Stream<Item = Result<T, Status>> + Send + use<T>) {
    let (sender, receiver) = mpsc::channel(capacity);
    let caller = extensions.get::<Arc<Caller>>();
    let memory = caller.map(|caller| caller.force_charge(Side::Client, 0));
    let responses =
        ReceiverStream::new(receiver).map(|counted: MeteredResponse<T>| counted.response);
    (ResponseSender { sender, memory }, responses)
}

impl<T: Message> ResponseSender<T> {
    /// Waits until there is memory for another response. Returns false if the client has disconnected.
    pub(crate) async fn has_capacity(&self) -> bool {
        while !self.memory.as_ref().is_none_or(HeldMemory::has_capacity) {
            tokio::select! {
                () = self.sender.closed() => return false,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
        !self.sender.is_closed()
    }

    /// Charges a response to the connection until the transport takes it.
    pub(crate) fn count(&self, response: Result<T, Status>) -> MeteredResponse<T> {
        let bytes = response.as_ref().map_or(0, Message::encoded_len) as u64;
        let held = self.memory.as_ref().map(|memory| memory.another(bytes));
        MeteredResponse { response, _held: held }
    }

    /// Queues a response, waiting for capacity. Returns false if the client has disconnected.
    pub(crate) async fn send(&self, response: MeteredResponse<T>) -> bool {
        self.sender.send(response).await.is_ok()
    }

    /// Waits until the client has disconnected.
    pub(crate) async fn closed(&self) {
        self.sender.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use ledger_proto::v1;

    use super::*;
    use crate::listener::connections::lone_caller;

    #[tokio::test]
    async fn producer_waits_for_connection_memory() {
        let (caller, held) = lone_caller(1 << 20);
        let mut extensions = Extensions::new();
        extensions.insert(caller);
        let (outgoing, responses) = response_channel(4, &extensions);
        let mut responses = pin!(responses);
        let response = || v1::ReadResponse { value: Some(vec![7; 600_000]), ..Default::default() };
        assert!(outgoing.has_capacity().await);
        assert!(outgoing.send(outgoing.count(Ok(response()))).await);
        assert!(held() > 600_000);
        // Reading the first response frees memory for another.
        let (has_capacity, read) = tokio::join!(biased; outgoing.has_capacity(), responses.next());
        assert!(has_capacity);
        assert_eq!((read.unwrap().unwrap(), held()), (response(), 0));
    }
}
