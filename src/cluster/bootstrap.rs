//! Cluster bootstrap: a node without a cluster either creates one with the other initial members, or joins an existing
//! one.
//!
//! The initial members agree on a genesis in two phases, as in two-phase commit: all of them durably promise it, and
//! then each adopts it. This module does the network I/O; [`decide`] makes the decisions, and [`PeerState`] persists
//! them. It acts only while the data directory belongs to no cluster, and must never help to create a second cluster.

pub mod decide;
pub(crate) mod probe;
mod registering;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ledger_proof::DecodeError;
use ledger_proto::internal::peer_client::PeerClient;
use ledger_proto::internal::{AdoptRequest, Joined, PromiseRequest, Proof, promise_response};
use ledger_types::{ClusterId, NodeId, StoreId};
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::membership::proof::{Purpose, Statement};
use crate::membership::{GenesisPromise, InitialMember, NodeMembership, PeerState, StateError};
use decide::{BootstrapView, Step, WaitReason, next_step};
use probe::{Peers, PollResult};

pub use registering::keep_registered;

/// Timeout for another initial member to persist its promise.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an unchanged reason for waiting is logged again.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Source of peer addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerSource {
    /// A static list of `host:port` addresses, which may include this node's own.
    Listed(Vec<String>),
    /// A host name with a port, resolved again for every poll.
    Service(String),
}

/// Settings for peer discovery and bootstrap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootstrapSettings {
    /// The source of peer addresses.
    pub peers: PeerSource,
    /// Domain name for the cluster's signed checkpoints, if this node creates the genesis and one is configured.
    pub domain: Option<String>,
    /// How long the set of responding nodes must be unchanged before missing ones are no longer waited for.
    pub stable_time: Duration,
    /// Interval between polls.
    pub interval: Duration,
    /// How long a promise is kept after its proposer disappeared.
    pub proposer_time_max: Duration,
}

impl BootstrapSettings {
    /// Creates bootstrap settings with the default timeouts.
    pub fn new(peers: PeerSource, domain: Option<String>) -> BootstrapSettings {
        let (stable_time, interval) = (Duration::from_secs(2), Duration::from_millis(200));
        let proposer_time_max = Duration::from_secs(10);
        BootstrapSettings { peers, domain, stable_time, interval, proposer_time_max }
    }
}

/// Why a node cannot become a member of a cluster.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum BootstrapError {
    /// The node's membership state cannot be read or written.
    #[error(transparent)]
    State(#[from] StateError),
    #[error("the peers belong to two clusters, {first} and {second}")]
    TwoClusters { first: ClusterId, second: ClusterId },
    #[error("the data directory belongs to cluster {own}, the peers to cluster {found}")]
    ForeignPeers { own: ClusterId, found: ClusterId },
    #[error("cluster {cluster} rejected this node ({reason}): {detail}")]
    Rejected { cluster: ClusterId, reason: &'static str, detail: String },
    #[error("invalid settings for the cluster bootstrap: {0}")]
    Genesis(#[from] DecodeError),
}

/// Bootstraps or joins a cluster, and returns once the membership is durable. An existing member returns after one poll
/// of its peers, which may reject its store. Other nodes wait for peers without a timeout, and log which ones are
/// missing.
pub async fn establish(
    state: &Arc<PeerState>,
    settings: &BootstrapSettings,
) -> Result<NodeMembership, BootstrapError> {
    let mut peers = Peers::new(state.clone(), settings.clone());
    let mut changes = state.subscribe();
    let mut reported = WaitLog::default();
    if let Some(established) = state.established() {
        poll_peers(state, settings, &mut peers, established.identity.cluster).await?;
    }
    loop {
        if let Some(fault) = state.fault() {
            return Err(fault.into());
        }
        if let Some(established) = state.established() {
            tracing::info!(
                cluster = %established.identity.cluster,
                node = %established.identity.node,
                "node is a member of a cluster"
            );
            return Ok(established);
        }
        let held = state.standing();
        let polled = peers.poll().await;
        // The responses may predate a promise that was made during the poll, so they prove nothing about that promise.
        let is_stale = state.standing() != held;
        if !is_stale && take_step(state, settings, &polled, &mut reported).await? {
            continue;
        }
        tokio::select! {
            () = tokio::time::sleep(settings.interval.mul_f64(rand::random_range(0.5..=1.0))) => {}
            _ = changes.changed() => {}
        }
    }
}

/// Startup check of an existing member. Fails if only nodes of another cluster respond. Otherwise waits until a quorum
/// accepts this store, or no peer rejects it. Unresponsive peers do not block the start, because all nodes of a cluster
/// may start at the same time.
async fn poll_peers(
    state: &Arc<PeerState>,
    settings: &BootstrapSettings,
    peers: &mut Peers,
    own: ClusterId,
) -> Result<(), BootstrapError> {
    let (begun, mut reported) = (Instant::now(), WaitLog::default());
    loop {
        let polled = peers.poll().await;
        let clusters = || polled.view.peers.iter().filter_map(|peer| peer.cluster);
        if let Some(found) = clusters().find(|cluster| *cluster != own)
            && !clusters().any(|cluster| cluster == own)
        {
            return Err(BootstrapError::ForeignPeers { own, found });
        }
        let handshakes = probe::introduce(state, polled.members(own)).await;
        if state.fault().is_some() || handshakes.may_serve(begun.elapsed()) {
            return Ok(());
        }
        let why = handshakes.rejection.map(|rejection| rejection.detail).unwrap_or_default();
        reported.log_status(
            format!("waiting for peers to accept this node: {why}"),
            &polled.members(own),
        );
        tokio::time::sleep(settings.interval).await;
    }
}

/// Executes the next step for the view; true if the next poll should follow at once.
async fn take_step(
    state: &Arc<PeerState>,
    settings: &BootstrapSettings,
    polled: &PollResult,
    reported: &mut WaitLog,
) -> Result<bool, BootstrapError> {
    let view = &polled.view;
    match next_step(view) {
        Step::Join(cluster) => {
            if let Some(promise) = state.abandoned().filter(|held| held.cluster() == cluster) {
                return Ok(state.adopt(&promise)?.is_ok());
            }
            state.note_cluster(cluster);
            return join(state, polled, cluster, reported).await;
        }
        Step::Complete => {
            let promise = held_promise(view);
            tracing::info!(cluster = %promise.cluster(), "joining the cluster that a peer bootstrapped");
            return Ok(state.adopt(promise)?.is_ok());
        }
        Step::Release => {
            let promise = held_promise(view);
            tracing::warn!(cluster = %promise.cluster(), "discarding bootstrap proposal that can never be committed");
            return ignore_lost_race(state.release(promise));
        }
        Step::Abandon => {
            let promise = held_promise(view);
            let proposer = &promise.proposer().name;
            tracing::warn!(proposer, cluster = %promise.cluster(), "bootstrap proposer is no longer present; abandoning its proposal");
            return ignore_lost_race(state.abandon(promise));
        }
        Step::Drive => return drive(state, held_promise(view), reported).await,
        Step::Propose(initial_members) => {
            let promise = make_genesis(initial_members, settings.domain.as_deref())?;
            tracing::info!(cluster = %promise.cluster(), "proposing initial cluster configuration");
            return ignore_lost_race(state.propose(&promise));
        }
        Step::Wait(waiting) => reported.report(&waiting, &polled.unanswered),
        Step::Disagreement(first, second) => {
            return Err(BootstrapError::TwoClusters { first, second });
        }
    }
    Ok(false)
}

fn held_promise(view: &BootstrapView) -> &GenesisPromise {
    view.promise.as_ref().expect("only a view with a promise leads to this step")
}

/// Ignores a state change that lost a race: the next poll sees the new state.
fn ignore_lost_race(outcome: Result<(), StateError>) -> Result<bool, BootstrapError> {
    match outcome {
        Ok(()) | Err(StateError::Superseded) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

fn make_genesis(
    initial_members: Vec<InitialMember>,
    domain: Option<&str>,
) -> Result<GenesisPromise, BootstrapError> {
    let cluster = ClusterId(rand::random());
    let domain = match domain {
        Some(domain) => domain.to_owned(),
        None => format!("{}.ledger", &cluster.to_string()[..16]),
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let now = u64::try_from(now).unwrap_or(u64::MAX);
    Ok(GenesisPromise::new(cluster, domain, now, initial_members)?)
}

/// Runs the proposer's side: collects the promises of all initial members, adopts the genesis, and tells them to adopt
/// it.
async fn drive(
    state: &Arc<PeerState>,
    promise: &GenesisPromise,
    reported: &mut WaitLog,
) -> Result<bool, BootstrapError> {
    let own = state.local().store;
    let others: Vec<InitialMember> = promise
        .initial_members()
        .iter()
        .filter(|initial_member| initial_member.store != own)
        .cloned()
        .collect();
    let mut requested = JoinSet::new();
    for initial_member in others.clone() {
        let (state, promise) = (state.clone(), promise.clone());
        requested.spawn(async move { request_promise(&state, &initial_member, &promise).await });
    }
    let responses = requested.join_all().await;
    let missing: Vec<String> = responses.into_iter().filter_map(Result::err).collect();
    if !missing.is_empty() {
        reported.log_status(
            "waiting for the other initial members to accept the bootstrap proposal".to_owned(),
            &missing,
        );
        return Ok(false);
    }
    // Adopt locally first, to keep the invariant that no peer adopts while the proposer has only promised.
    if let Err(rejected) = state.adopt(promise)? {
        tracing::warn!(
            detail = rejected.detail,
            "failed to commit bootstrap proposal: it was withdrawn"
        );
        return Ok(true);
    }
    tracing::info!(cluster = %promise.cluster(), "bootstrapped cluster; all initial members accepted its configuration");
    let mut reporting = JoinSet::new();
    for initial_member in others {
        let (state, promise) = (state.clone(), promise.clone());
        reporting.spawn(async move { send_adopt(&state, &initial_member, &promise).await });
    }
    reporting.join_all().await;
    Ok(true)
}

/// Connects to an initial member, and returns the encoded genesis with a join secret proof for this purpose.
async fn connect_with_promise(
    state: &PeerState,
    initial_member: &InitialMember,
    promise: &GenesisPromise,
    purpose: Purpose,
) -> Result<(PeerClient<Channel>, Vec<u8>, Option<Proof>), String> {
    let Some(mut client) = probe::client(&initial_member.address) else {
        return Err(format!("invalid address `{}`", initial_member.address));
    };
    let bytes = promise.encode();
    let challenge = probe::challenge(state, &mut client).await.ok_or("no response")?.1;
    let statement = Statement::new(purpose, initial_member.store, &challenge).with(&bytes);
    let proof = state.local().credentials.prove_secret(&statement, &challenge);
    Ok((client, bytes, Some(proof)))
}

/// Requests the promise of one initial member. The error names the member and the reason.
async fn request_promise(
    state: &PeerState,
    initial_member: &InitialMember,
    promise: &GenesisPromise,
) -> Result<(), String> {
    let fail = |why: String| Err(format!("{}: {why}", initial_member.name));
    let requesting = async {
        let reported = connect_with_promise(state, initial_member, promise, Purpose::Promise).await;
        let (mut client, promise, proof) = reported?;
        let response = client.promise(PromiseRequest { promise, proof }).await;
        response.map_err(|status| status.message().to_owned())
    };
    let response = match timeout(PROMISE_TIMEOUT, requesting).await {
        Ok(Ok(response)) => response.into_inner().reply,
        Ok(Err(why)) => return fail(why),
        Err(_) => return fail("request timed out".to_owned()),
    };
    match response {
        Some(promise_response::Reply::Promised(promised))
            if StoreId::from_slice(&promised.store_id) == Some(initial_member.store) =>
        {
            Ok(())
        }
        Some(promise_response::Reply::Promised(_)) => {
            fail("the response came from a different store".to_owned())
        }
        Some(promise_response::Reply::Rejection(rejection)) => fail(rejection.detail),
        None => fail("empty response".to_owned()),
    }
}

/// Sends the adopt request to one initial member. Best effort: its own probes also reveal that the cluster exists.
async fn send_adopt(state: &PeerState, initial_member: &InitialMember, promise: &GenesisPromise) {
    let reporting = async {
        let reported = connect_with_promise(state, initial_member, promise, Purpose::Adopt).await;
        let (mut client, promise, proof) = reported?;
        let response = client.adopt(AdoptRequest { promise, proof }).await;
        response.map_err(|status| status.message().to_owned())
    };
    match timeout(PROMISE_TIMEOUT, reporting).await {
        Ok(Ok(_)) => {}
        Ok(Err(why)) => tracing::info!(
            initial_member = initial_member.name,
            why,
            "failed to send adopt request"
        ),
        Err(_) => tracing::info!(initial_member = initial_member.name, "adopt request timed out"),
    }
}

/// Sends join requests to members of the cluster, to register this node.
async fn join(
    state: &Arc<PeerState>,
    polled: &PollResult,
    cluster: ClusterId,
    reported: &mut WaitLog,
) -> Result<bool, BootstrapError> {
    match registering::query_members(state, polled.members(cluster), cluster, reported).await {
        Ok(Some(joined)) => persist_joined_membership(state, cluster, joined),
        Ok(None) => Ok(false),
        Err(rejection) => {
            let (reason, detail) = (rejection.reason().as_str_name(), rejection.detail);
            Err(BootstrapError::Rejected { cluster, reason, detail })
        }
    }
}

/// Validates a join response, and persists the assigned membership.
fn persist_joined_membership(
    state: &PeerState,
    cluster: ClusterId,
    joined: Joined,
) -> Result<bool, BootstrapError> {
    let genesis = GenesisPromise::decode(&joined.genesis);
    let genesis = genesis.ok().filter(|genesis| {
        let is_reported =
            joined.cluster_id == cluster.0 && joined.cluster_domain == genesis.domain();
        is_reported && genesis.cluster() == cluster && joined.node_id != 0
    });
    let Some(genesis) = genesis else {
        tracing::warn!(%cluster, "ignoring inconsistent join response");
        return Ok(false);
    };
    let joined = ignore_lost_race(state.join(NodeId(joined.node_id), genesis))?;
    state.register(true)?;
    Ok(joined)
}

/// Logs why bootstrap is waiting, whenever the reason changes and periodically otherwise.
#[derive(Default)]
struct WaitLog {
    last: Option<(String, Instant)>,
}

impl WaitLog {
    fn report(&mut self, waiting: &WaitReason, unanswered: &[String]) {
        let text = match waiting {
            WaitReason::InitialMembers { present } => {
                format!("waiting for more initial members; found {present}, including this node")
            }
            WaitReason::OtherNodes { unanswered } => {
                format!("discovering initial members; {unanswered} known peers have not responded")
            }
            WaitReason::Proposer { name } => {
                format!("waiting for node {name} to bootstrap the cluster")
            }
            WaitReason::Cluster => {
                "waiting for the initial members to bootstrap the cluster before joining".to_owned()
            }
            WaitReason::SameName { name } => format!("two nodes are named {name}; rename one"),
            WaitReason::OtherExpect { name, expect } => {
                format!(
                    "node {name} has BOOTSTRAP_EXPECT={expect}, which differs from this node's value"
                )
            }
        };
        self.log_status(text, unanswered);
    }

    fn log_status(&mut self, text: String, whom: &[String]) {
        let is_news = self
            .last
            .as_ref()
            .is_none_or(|(last, when)| *last != text || when.elapsed() >= REPORT_INTERVAL);
        if is_news {
            tracing::info!(missing = whom.join(", "), "{text}");
            self.last = Some((text, Instant::now()));
        }
    }
}
