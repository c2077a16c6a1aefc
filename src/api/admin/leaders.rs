//! `ResolveRegionLeader` and `WatchLeader`: report a shard's current leader and its changes.
//!
//! Terms never decrease within a stream, and a stream ends when the node loses contact with the quorum.

use std::pin::pin;
use std::sync::Arc;

use ledger_proto::convert::ids;
use ledger_proto::convert::organizations::region;
use ledger_proto::method;
use ledger_proto::v1;
use ledger_types::{NodeId, ShardId, VaultRef};
use tokio_stream::StreamExt as _;
use tonic::{Extensions, Request, Response};

use crate::api::reads::watch::{WatchSource, in_time, open_watch, spawn_responses};
use crate::api::service::Api;
use crate::context::NodeContext;
use crate::error::Failure;
use crate::listener::connections::Caller;
use crate::listener::response_channel::ResponseSender;
use crate::listener::stream_permits::{ResponseStream, held};
use crate::routing::{Call, Owner, relayed};
use crate::shards::vault_contact::VaultContact;

/// Response stream of `WatchLeader`.
pub(super) type LeaderStream = ResponseStream<v1::LeaderUpdate>;

/// How long a client should cache a leader. A stale one only costs a forwarded request.
const LEADER_TTL_S: u32 = 30;

/// A shard's leader in a term; unknown during an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Leader {
    term: u64,
    node: Option<NodeId>,
}

impl Leader {
    /// The leader according to this node's replica; unknown if it has none.
    fn for_shard(context: &NodeContext, shard: ShardId) -> Leader {
        let known = context.shards.leader(shard);
        known.map_or_else(Leader::default, |(_, term, node)| Leader { term, node })
    }

    /// True if `next` supersedes this leader, so that watchers must be sent an update.
    fn is_replaced_by(self, next: Leader) -> bool {
        next.term > self.term || (next.term == self.term && self.node.is_none() && next != self)
    }

    fn report(self, call: &Call, scheme: Scheme) -> v1::LeaderUpdate {
        let address = self.node.and_then(|node| call.address(node));
        let node = self.node.filter(|_| address.is_some());
        v1::LeaderUpdate {
            endpoint: scheme.url(&address.unwrap_or_default()),
            raft_term: self.term,
            leader_node_id: node.map_or(0, |node| node.0),
        }
    }

    /// Builds the response to `ResolveRegionLeader`. Errors if no leader is known.
    fn leader_response(
        self,
        call: &Call,
        scheme: Scheme,
    ) -> Result<v1::ResolveRegionLeaderResponse, Failure> {
        let v1::LeaderUpdate { endpoint, raft_term, .. } = self.report(call, scheme);
        if endpoint.is_empty() {
            return Err(Failure::NotLeader { shard: ShardId::SYSTEM, leader: None });
        }
        Ok(v1::ResolveRegionLeaderResponse { endpoint, raft_term, ttl_seconds: LEADER_TTL_S })
    }
}

/// The URL scheme of the client's connection. Published clients use TLS if and only if a leader's URL starts with
/// `https`, whatever their TLS settings, so the URL must keep the scheme that the client connected with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scheme {
    Http,
    Https,
}

impl Scheme {
    fn from_extensions(extensions: &Extensions) -> Scheme {
        match extensions.get::<Arc<Caller>>() {
            Some(caller) if caller.is_tls() => Scheme::Https,
            _ => Scheme::Http,
        }
    }

    /// The URL of an address, or of a URL that another node returned for a forwarded request. An empty endpoint means
    /// that there is no leader, and stays empty.
    fn url(self, endpoint: &str) -> String {
        let address = endpoint.split_once("://").map_or(endpoint, |(_, address)| address);
        match self {
            _ if address.is_empty() => String::new(),
            Scheme::Http => format!("http://{address}"),
            Scheme::Https => format!("https://{address}"),
        }
    }

    fn apply(self, update: v1::LeaderUpdate) -> v1::LeaderUpdate {
        v1::LeaderUpdate { endpoint: self.url(&update.endpoint), ..update }
    }
}

impl Api {
    pub(super) async fn resolve_region_leader(
        &self,
        request: Request<v1::ResolveRegionLeaderRequest>,
    ) -> Result<Response<v1::ResolveRegionLeaderResponse>, Failure> {
        let scheme = Scheme::from_extensions(request.extensions());
        let (call, message) = Call::begin(&self.slot, request)?;
        region(&message.region)?;
        let resolve =
            || Leader::for_shard(&call.context, ShardId::SYSTEM).leader_response(&call, scheme);
        match resolve() {
            Ok(reply) => Ok(call.respond(ShardId::SYSTEM, reply)),
            // This node has no replica of `_system` or no contact with its leader, so route the request to the leader.
            Err(_) => {
                let local = |_| std::future::ready(resolve());
                let mut response = call
                    .serve(method::RESOLVE_REGION_LEADER, VaultRef::SYSTEM, message, local)
                    .await?;
                let resolved = response.get_mut();
                resolved.endpoint = scheme.url(&resolved.endpoint);
                Ok(response)
            }
        }
    }

    pub(super) async fn watch_leader(
        &self,
        request: Request<v1::WatchLeaderRequest>,
    ) -> Result<Response<LeaderStream>, Failure> {
        let (metadata, extensions, message) = request.into_parts();
        let call = Call::begin_with(&self.slot, metadata, &extensions, &message)?;
        region(&message.region)?;
        let vault = ids::optional_vault_ref(message.namespace_id, message.vault_id)?;
        let vault = vault.unwrap_or(VaultRef::SYSTEM);
        let permit = self.watch_permit(&call, &extensions)?;
        let scheme = Scheme::from_extensions(&extensions);
        let owner = match open_watch(method::WATCH_LEADER, &call, vault, message).await? {
            WatchSource::Remote(responses) => {
                let with_scheme =
                    move |update: Result<_, _>| update.map(|update| scheme.apply(update));
                return Ok(responses.map(|all| held(relayed(all).map(with_scheme), permit)));
            }
            WatchSource::Local { owner, .. } => owner,
        };
        let api = self.clone();
        let follow = async move |call: Call, responses: ResponseSender<_>| {
            api.follow_leader(&call, owner, scheme, &responses).await
        };
        Ok(call.respond(owner.shard, held(spawn_responses(&call, &extensions, follow), permit)))
    }

    /// Streams leader updates until the client disconnects or stops reading, the vault moves away, quorum contact is
    /// lost, or the node drains.
    async fn follow_leader(
        &self,
        call: &Call,
        owner: Owner,
        scheme: Scheme,
        responses: &ResponseSender<v1::LeaderUpdate>,
    ) -> Result<(), Failure> {
        let mut drained = pin!(self.slot.drained());
        let mut changes = call.context.signing.access.leader_changes.subscribe();
        let mut contact = VaultContact::new(&call.context.shards, owner.shard);
        let mut sent = Leader::default();
        loop {
            changes.borrow_and_update();
            let row = contact.check(|| call.stale_row(owner))?;
            if row.owner != owner.shard {
                return Err(Failure::WrongShard { owner_epoch: Some(row.owner_epoch) });
            }
            let leader = Leader::for_shard(&call.context, owner.shard);
            if sent.is_replaced_by(leader) && (contact.is_fresh() || leader.node.is_none()) {
                let report = responses.count(Ok(leader.report(call, scheme)));
                if !in_time(responses.send(report), 0).await? {
                    return Ok(());
                }
                sent = leader;
            }
            tokio::select! {
                () = responses.closed() => return Ok(()),
                () = &mut drained => return Err(Failure::Draining),
                // The channel's sender is never dropped while the node runs.
                _ = changes.changed() => {}
                () = tokio::time::sleep(contact.check_interval()) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_url_has_scheme_of_client_connection() {
        assert_eq!(Scheme::from_extensions(&Extensions::new()).url("a:1"), "http://a:1");
        assert_eq!(Scheme::Https.url("[::1]:1"), "https://[::1]:1");
        assert_eq!(Scheme::Https.url("http://a:1"), "https://a:1", "forwarded in plaintext");
        assert_eq!(Scheme::Https.url(""), "", "no leader");
    }

    #[test]
    fn leader_update_is_sent_only_if_newer() {
        let leader = |term, node: u64| Leader { term, node: (node > 0).then_some(NodeId(node)) };
        for (sent, next, is_sent) in [
            (Leader::default(), leader(0, 0), false),
            (Leader::default(), leader(3, 0), true),
            (leader(3, 0), leader(3, 1), true),
            (leader(3, 1), leader(3, 1), false),
            (leader(3, 1), leader(3, 0), false),
            (leader(3, 1), leader(4, 0), true),
            (leader(4, 0), leader(3, 1), false),
            (leader(4, 0), leader(6, 2), true),
        ] {
            assert_eq!(sent.is_replaced_by(next), is_sent, "{sent:?}, then {next:?}");
        }
    }
}
