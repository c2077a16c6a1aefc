//! Registers this node, or its new address, with the leader of `_system`.
//!
//! A rejection never stops a node that is already registered, because one leader's response is not enough for that.

use std::sync::Arc;
use std::time::Duration;

use ledger_proto::internal::{Joined, Rejection, RejectionReason, join_response};
use ledger_types::ClusterId;
use tokio::time::timeout;

use super::probe::{self, Peers};
use super::{BootstrapSettings, WaitLog};
use crate::membership::promises::BootstrapState;
use crate::membership::{JoiningNode, PeerState, StateError};

/// Timeout for a join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of leader hints that a join request follows before it starts over.
const JOIN_HOPS_MAX: usize = 4;
/// Interval between attempts to register a new address.
const REGISTER_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Sends join requests to members of the cluster, following leader hints. Errors are permanent rejections.
pub(crate) async fn query_members(
    state: &PeerState,
    members: Vec<String>,
    cluster: ClusterId,
    reported: &mut WaitLog,
) -> Result<Option<Joined>, Rejection> {
    for member in members {
        let mut address = member;
        for _ in 0..JOIN_HOPS_MAX {
            match request_join(state, &address, cluster).await {
                Ok(joined) => return Ok(Some(joined)),
                Err(Some(rejection)) if is_final(&rejection) => return Err(rejection),
                Err(Some(rejection)) if !rejection.leader_address.is_empty() => {
                    address = rejection.leader_address;
                }
                Err(Some(rejection)) => {
                    reported.log_status(
                        format!("not registered yet: {}", rejection.detail),
                        &[address],
                    );
                    break;
                }
                Err(None) => break,
            }
        }
    }
    Ok(None)
}

/// Sends a join request to one node; `Err(None)` if it does not respond.
async fn request_join(
    state: &PeerState,
    address: &str,
    cluster: ClusterId,
) -> Result<Joined, Option<Rejection>> {
    let mut client = probe::client(address).ok_or(None)?;
    let requesting = async {
        let (to, challenge) = probe::challenge(state, &mut client).await?;
        Some(client.join(state.join_request(cluster, to, &challenge)).await)
    };
    let response = match timeout(JOIN_TIMEOUT, requesting).await {
        Ok(Some(Ok(response))) => response.into_inner().reply,
        Ok(Some(Err(status))) => {
            tracing::info!(address, %status, "failed to send join request");
            return Err(None);
        }
        Ok(None) | Err(_) => return Err(None),
    };
    match response {
        Some(join_response::Reply::Joined(joined)) => Ok(joined),
        Some(join_response::Reply::Rejection(rejection)) => Err(Some(rejection)),
        None => Err(None),
    }
}

/// True if the rejection is permanent, so that a retry cannot succeed.
fn is_final(rejection: &Rejection) -> bool {
    match rejection.reason() {
        RejectionReason::OtherCluster
        | RejectionReason::ProtocolVersion
        | RejectionReason::UnknownStore
        | RejectionReason::Removed
        | RejectionReason::RolledBack
        | RejectionReason::NameTaken
        | RejectionReason::Unproved
        | RejectionReason::Malformed => true,
        RejectionReason::Unspecified
        | RejectionReason::NotBootstrapped
        | RejectionReason::AlreadyBootstrapped
        | RejectionReason::OtherPromise
        | RejectionReason::StillAlive
        | RejectionReason::NotLeader => false,
    }
}

/// Updates this node's address and zone in the metadata, and returns once they are current. Until then, peers learn the
/// address from handshakes, so that a shard can reconnect even if all its members have moved.
pub async fn keep_registered(state: Arc<PeerState>, settings: BootstrapSettings) {
    if state.is_registered() {
        return;
    }
    let BootstrapState::Member(cluster) = state.standing() else { return };
    let address = &state.local().address;
    tracing::info!(address, "registering this node's new address or zone");
    let (mut peers, mut reported) = (Peers::new(state.clone(), settings), WaitLog::default());
    loop {
        let members = peers.poll().await.members(cluster);
        probe::introduce(&state, members.clone()).await;
        match register_address(&state, members, cluster, &mut reported).await {
            Ok(true) => {
                tracing::info!(address, "registered this node's address in the metadata");
                return;
            }
            Ok(false) => tokio::time::sleep(REGISTER_RETRY_INTERVAL).await,
            // A failed write of the membership state already stops the node.
            Err(_) => return,
        }
    }
}

/// Reports this node's address to the metadata shard, locally if this node leads it. True once that is applied.
async fn register_address(
    state: &PeerState,
    members: Vec<String>,
    cluster: ClusterId,
    reported: &mut WaitLog,
) -> Result<bool, StateError> {
    state.register(false)?;
    let here = match state.serving() {
        Some(serving) => serving.directory.join(own_join_request(state)).await.is_ok(),
        None => false,
    };
    let is_taken = here
        || match query_members(state, members, cluster, reported).await {
            Ok(joined) => joined.is_some_and(|joined| state.is_own_registration(&joined)),
            Err(rejection) => {
                reported
                    .log_status(format!("address update was rejected: {}", rejection.detail), &[]);
                false
            }
        };
    if is_taken {
        state.register(true)?;
    }
    Ok(is_taken)
}

fn own_join_request(state: &PeerState) -> JoiningNode {
    let local = state.local();
    JoiningNode {
        node: local.initial_member(),
        has_join_secret: true,
        feature_level: local.feature_level,
    }
}
