//! Watches: stream the existing blocks or their changes, then each new one, without gaps or duplicates.
//!
//! Notifications only signal that there are new blocks and may be coalesced. The blocks themselves are read from the
//! vault's chain. A watch whose client stops reading is ended.
//!
//! Silence on a watch means that nothing changed, so a watch needs quorum contact ([`VaultContact`]): it opens and
//! sends heartbeats only while contact is fresh, and ends with a retryable error when contact is lost.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ledger_proto::convert::block::wire_announcement;
use ledger_proto::convert::{Consistency, ids};
use ledger_proto::method::{self, BoundedMessage, Method, ScopedRequest};
use ledger_proto::v1;
use ledger_shard::VaultRow;
use ledger_types::VaultRef;
use ledger_types::limits::WATCH_UNREAD_MS_MAX;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_stream::StreamExt as _;
use tonic::{Extensions, Request, Response, Status, Streaming};

use crate::api::service::Api;
use crate::context::Stage;
use crate::error::Failure;
use crate::listener::response_channel::{ResponseSender, response_channel};
use crate::listener::stream_permits::{ClientAddress, ResponseStream, StreamPermit, held};
use crate::routing::{Call, Deadline, Owner, ReadDestination, query_failure, relayed};
use crate::shards::vault_contact::VaultContact;

/// Response stream of block announcements.
pub(crate) type BlockStream = ResponseStream<v1::BlockAnnouncement>;

/// Maximum responses queued for a slow client.
const QUEUED_MAX: usize = 64;
/// How long a new watch waits for quorum contact. Covers the election of a hibernated shard.
const CONTACT_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum number of replicas tried for a new watch.
const ATTEMPTS_MAX: u32 = 3;
/// Response header with the first height that a watch reports. A client that requested "the next block" resumes there
/// if the stream ends before its first message.
const START_HEIGHT: &str = "ledger-start-height";

pub(crate) trait WatchContent: Send + Sync + 'static {
    type Response: BoundedMessage;

    /// Returns the responses for the existing block at `height`; the vault's tip is `tip`.
    fn report(
        &self,
        call: &Call,
        vault: VaultRef,
        height: u64,
        tip: u64,
    ) -> Result<Vec<Self::Response>, Failure>;

    /// Returns the heartbeat interval, and the heartbeat to send once every block below `next` was reported.
    fn heartbeat(&self, next: u64, tip: u64) -> Option<(Duration, Self::Response)>;
}

struct BlockContent;

impl WatchContent for BlockContent {
    type Response = v1::BlockAnnouncement;

    fn report(
        &self,
        call: &Call,
        vault: VaultRef,
        height: u64,
        _tip: u64,
    ) -> Result<Vec<v1::BlockAnnouncement>, Failure> {
        let header = call.context.reader.block_header(vault, height);
        let (header, _) = header.map_err(query_failure)?;
        Ok(vec![wire_announcement(&header)])
    }

    fn heartbeat(&self, _next: u64, _tip: u64) -> Option<(Duration, v1::BlockAnnouncement)> {
        None
    }
}

/// The parameters of a watch.
pub(crate) struct Watch<T> {
    pub(crate) vault: VaultRef,
    /// The first height to report; `None` for that of the next block.
    pub(crate) start_height: Option<u64>,
    /// Determines what the watch reports for each block.
    pub(crate) content: T,
}

impl Api {
    pub(crate) async fn watch_blocks(
        &self,
        request: Request<v1::WatchBlocksRequest>,
    ) -> Result<Response<BlockStream>, Failure> {
        let validate = |message: &v1::WatchBlocksRequest| {
            let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
            if message.start_height == 0 {
                let problem =
                    "start_height must be at least 1: block 0 (genesis) has no transactions";
                return Err(Failure::field("start_height", problem));
            }
            Ok(Watch { vault, start_height: Some(message.start_height), content: BlockContent })
        };
        self.serve_watch(method::WATCH_BLOCKS, request, validate).await
    }

    /// Reports every block of a vault, starting at a given height.
    pub(crate) async fn serve_watch<Q: BoundedMessage + ScopedRequest + Clone, T: WatchContent>(
        &self,
        method: Method<Q, T::Response>,
        request: Request<Q>,
        validate: fn(&Q) -> Result<Watch<T>, Failure>,
    ) -> Result<Response<ResponseStream<T::Response>>, Failure> {
        let (metadata, extensions, message) = request.into_parts();
        let call = Call::begin_with(&self.slot, metadata, &extensions, &message)?;
        let Watch { vault, start_height, content } = validate(&message)?;
        let permit = self.watch_permit(&call, &extensions)?;
        let (owner, tip) = match open_watch(method, &call, vault, message).await? {
            WatchSource::Remote(responses) => {
                return Ok(responses.map(|all| held(relayed(all), permit)));
            }
            WatchSource::Local { owner, tip } => (owner, tip),
        };
        let (api, start_height) = (self.clone(), start_height.unwrap_or(tip + 1));
        let follow = async move |call: Call, responses| {
            api.follow(&call, owner, start_height, &content, &responses).await
        };
        let responses = spawn_responses(&call, &extensions, follow);
        let mut response = call.respond(owner.shard, held(responses, permit));
        response.metadata_mut().insert(START_HEIGHT, start_height.into());
        Ok(response)
    }

    /// Takes a permit for a watch. If the request was forwarded, the forwarding node counts it for its client.
    pub(crate) fn watch_permit(
        &self,
        call: &Call,
        extensions: &Extensions,
    ) -> Result<StreamPermit, Failure> {
        self.acquire_watch_permit(
            call.forwarder.is_none().then(|| ClientAddress::from_extensions(extensions)),
        )
    }

    /// Streams blocks until the client disconnects or stops reading, quorum contact is lost, or the node drains.
    async fn follow<T: WatchContent>(
        &self,
        call: &Call,
        owner: Owner,
        from_height: u64,
        content: &T,
        responses: &ResponseSender<T::Response>,
    ) -> Result<(), Failure> {
        let (mut next, mut reported) = (from_height, Instant::now());
        // Subscribe before reading the tip, so that no block is missed.
        let mut tips = call.context.blocks.subscribe(owner.vault, 0);
        let mut drained = pin!(self.slot.drained());
        let mut contact = VaultContact::new(&call.context.shards, owner.shard);
        loop {
            tips.borrow_and_update();
            let tip = contact.check(|| watched_row(call, owner))?.height;
            while next <= tip {
                // Backpressure: read nothing while the client's memory budget is used up by queued responses.
                if !in_time(responses.has_capacity(), next).await? {
                    return Ok(());
                }
                let of_block = content.report(call, owner.vault, next, tip)?;
                let of_block: Vec<_> =
                    of_block.into_iter().map(|one| responses.count(Ok(one))).collect();
                for response in of_block {
                    if !in_time(responses.send(response), next).await? {
                        return Ok(());
                    }
                    reported = Instant::now();
                }
                next += 1;
                if self.slot.stage() >= Stage::Draining {
                    return Err(Failure::Draining);
                }
                tokio::task::consume_budget().await;
            }
            let is_fresh = contact.is_fresh();
            let mut pause = contact.check_interval();
            if let Some((silence, heartbeat)) = content.heartbeat(next, tip).filter(|_| is_fresh) {
                if reported.elapsed() >= silence {
                    let heartbeat = responses.count(Ok(heartbeat));
                    if !in_time(responses.send(heartbeat), next).await? {
                        return Ok(());
                    }
                    reported = Instant::now();
                }
                pause = pause.min(silence.saturating_sub(reported.elapsed()));
            }
            tokio::select! {
                // The feed keeps the sender of a watched vault alive, so this cannot fail.
                _ = tips.changed() => {}
                () = responses.closed() => return Ok(()),
                () = &mut drained => return Err(Failure::Draining),
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
}

/// The replica that serves a watch.
pub(crate) enum WatchSource<A> {
    /// The local replica, which has fresh quorum contact.
    Local { owner: Owner, tip: u64 },
    /// Another node's replica, whose responses are relayed.
    Remote(Box<Response<Streaming<A>>>),
}

/// Finds a replica of the vault with quorum contact: the local one, or else one on another node.
pub(crate) async fn open_watch<Q: BoundedMessage + Clone, A: BoundedMessage>(
    method: Method<Q, A>,
    call: &Call,
    vault: VaultRef,
    message: Q,
) -> Result<WatchSource<A>, Failure> {
    let mut attempt = 0;
    loop {
        let opened =
            match call.read_destination(vault, Consistency::Eventual.into(), attempt).await? {
                ReadDestination::Remote(remote) => {
                    let messages = tokio_stream::once(message.clone());
                    let responses = call.forward_stream(method, remote, messages).await;
                    responses.map(|responses| WatchSource::Remote(Box::new(responses)))
                }
                ReadDestination::Local(owner, _) => {
                    // Leave time to try another replica, or to return the error before the deadline.
                    let time_max = CONTACT_WAIT_MAX.min(call.deadline.check()? / 2);
                    let mut contact = VaultContact::new(&call.context.shards, owner.shard);
                    let row = contact.wait_fresh(time_max, || watched_row(call, owner)).await;
                    row.map(|row| WatchSource::Local { owner, tip: row.height })
                }
            };
        attempt += 1;
        let is_retried = match &opened {
            // A replica that only lags behind knows a leader, which can serve the watch.
            Err(Failure::NoQuorum { shard }) => call.context.live_leader(*shard).is_some(),
            // The connection to the other node broke.
            Err(Failure::OutcomeUnknown) => true,
            Err(failure) => failure.is_stale_route(),
            Ok(_) => false,
        };
        if !is_retried || call.is_forwarded || attempt == ATTEMPTS_MAX {
            // A watch has no side effects, so an unknown outcome is retryable.
            return opened.map_err(|failure| {
                failure.into_retryable("failed to open the watch on any replica")
            });
        }
    }
}

/// Returns the row of a watched vault. The vault's owner may change meanwhile, since its blocks stay in place.
fn watched_row(call: &Call, owner: Owner) -> Result<VaultRow, Failure> {
    if call.context.signing.quarantine.holds(owner.vault) {
        return Err(Failure::not_ready(format!(
            "vault {} is in quarantine on this node",
            owner.vault
        )));
    }
    call.stale_row(owner)
}

/// Spawns a task that streams responses to the client of the request with these extensions. The task's error, if any,
/// is the stream's last item.
pub(crate) fn spawn_responses<A, F>(
    call: &Call,
    extensions: &Extensions,
    follow: impl FnOnce(Call, ResponseSender<A>) -> F + Send + 'static,
) -> ResponseStream<A>
where
    A: BoundedMessage,
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (responses, told) = response_channel(QUEUED_MAX, extensions);
    let call = call.until(Deadline::within(Duration::from_secs(60)));
    // The final error bypasses the response queue, which may be full when the stream has to end.
    let end = Arc::new(Mutex::new(None));
    let ended = end.clone();
    let metrics = call.context.metrics.clone();
    let following = follow(call, responses);
    tokio::spawn(async move {
        let followed = following.await;
        if matches!(followed, Err(Failure::SlowWatcher { .. })) {
            metrics.slow_watches.inc();
        }
        *end.lock() = followed.err().map(Status::from);
    });
    let last = std::iter::from_fn(move || ended.lock().take().map(Err));
    Box::pin(told.chain(tokio_stream::iter(last)))
}

/// Waits for a slow client, up to a timeout. Returns false if it has disconnected.
pub(crate) async fn in_time(
    waiting: impl Future<Output = bool>,
    next: u64,
) -> Result<bool, Failure> {
    let waited = timeout(slow_client_timeout(), waiting).await;
    waited.map_err(|_| Failure::SlowWatcher { resume_height: next })
}

/// Timeout for a client whose response queue stays full. Tests use a shorter one.
fn slow_client_timeout() -> Duration {
    #[cfg(feature = "failpoints")]
    fail::fail_point!("watch::slow_time_ms", |time| {
        let time = time.and_then(|time| time.parse().ok()).expect("a time in milliseconds");
        Duration::from_millis(time)
    });
    Duration::from_millis(WATCH_UNREAD_MS_MAX)
}
