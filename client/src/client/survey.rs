//! Discovers the nodes of a cluster and queries their status concurrently.
//!
//! An unresponsive node is reported as a result, not as an error. Status responses are unsigned, so this module also
//! decides which of them count: a Byzantine node must not gain extra votes by advertising fake nodes (a Sybil attack).
//! Interpreting the responses is left to the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ledger_proto::v1;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Client;
use crate::error::ClientError;
use crate::transport::nodes::NODES_MAX;

/// Minimum timeout for a node that was discovered late.
const TIME_MIN: Duration = Duration::from_millis(300);
/// Timeout for all pages of a status response, as a multiple of the per-page timeout. A Byzantine node could otherwise
/// paginate forever.
const PAGES_TIME_FACTOR: u32 = 4;

/// One node's status response.
#[derive(Debug)]
pub struct NodeStatusResult {
    /// The address that was queried.
    pub address: String,
    /// The node's status, or the request error.
    pub status: Result<v1::GetStatusResponse, ClientError>,
}

impl NodeStatusResult {
    /// The node's own summary, if it responded.
    pub fn node(&self) -> Option<&v1::NodeSummary> {
        self.status.as_ref().ok()?.node.as_ref()
    }
}

/// Maps each address to the node IDs expected there. At an address that no node advertises, such as a load balancer's,
/// any node may respond.
type Places = BTreeMap<String, BTreeSet<u64>>;

impl Client {
    /// Queries the configured nodes and every node that a majority of the responding nodes advertises. Takes about
    /// `time_max` if one of them is unresponsive. A single configured node is trusted unconditionally.
    pub async fn query_nodes(&self, time_max: Duration) -> Vec<NodeStatusResult> {
        let end = Instant::now() + time_max;
        let given = self.transport.nodes().given();
        let mut replies = self.request_from(&given, end).await;
        if replies.iter().all(|one| one.status.is_err()) {
            // Fall back to the nodes discovered earlier.
            let mut others = self.addresses();
            others.retain(|address| !given.contains(address));
            replies.extend(self.request_from(&others, end).await);
        }
        replies.sort_by_key(|one| {
            (one.node().map_or(u64::MAX, |node| node.node_id), one.address.clone())
        });
        replies
    }

    /// Queries `roots` and the nodes that a majority of them advertises. Addresses discovered after `end` are skipped.
    async fn request_from(&self, roots: &[String], end: Instant) -> Vec<NodeStatusResult> {
        let (mut requested, mut requesting) = (BTreeSet::new(), JoinSet::new());
        let mut replies: Vec<NodeStatusResult> = Vec::new();
        let mut next = roots.to_vec();
        loop {
            for address in next {
                if requested.len() < NODES_MAX && requested.insert(address.clone()) {
                    requesting.spawn(query(self.clone(), address, end));
                }
            }
            let Some(reply) = requesting.join_next().await else { break };
            let reply = reply.expect("the status task does not panic");
            let mut named = reply.status.iter().flat_map(|status| &status.nodes);
            let has_news = named.any(|node| !requested.contains(&node.address));
            replies.push(reply);
            next = match has_news && Instant::now() < end {
                true => places(roots, &replies).into_keys().collect(),
                false => Vec::new(),
            };
        }
        accepted_replies(roots, replies)
    }
}

async fn query(client: Client, address: String, end: Instant) -> NodeStatusResult {
    let left = end.saturating_duration_since(Instant::now()).max(TIME_MIN);
    let waited = left * PAGES_TIME_FACTOR;
    let client = client.with_deadline(left);
    let status = timeout(waited, client.status_of(&address)).await;
    let late = ClientError::DeadlineExceeded { waited, outcome_unknown: false, last: None };
    NodeStatusResult { status: status.unwrap_or(Err(late)), address }
}

/// Computes the accepted addresses as a fixed point: start with `roots`, then repeatedly add the addresses that a
/// majority of the accepted nodes advertises. Nodes that have not joined a cluster do not vote.
fn places(roots: &[String], replies: &[NodeStatusResult]) -> Places {
    let mut places: Places = roots.iter().map(|root| (root.clone(), BTreeSet::new())).collect();
    loop {
        let (mut voices, mut named) = (0, BTreeMap::<(&str, u64), usize>::new());
        for reply in replies.iter().filter(|one| places.contains_key(&one.address)) {
            let nodes = reply.status.iter().flat_map(|status| &status.nodes);
            let output: BTreeSet<(&str, u64)> =
                nodes.map(|node| (node.address.as_str(), node.node_id)).collect();
            voices += usize::from(!output.is_empty());
            output.into_iter().for_each(|place| *named.entry(place).or_default() += 1);
        }
        let mut has_grown = false;
        for ((address, node), count) in named {
            if count * 2 > voices {
                has_grown |= places.entry(address.to_owned()).or_default().insert(node);
            }
        }
        if !has_grown {
            return places;
        }
    }
}

/// Keeps one response per node, and only from accepted addresses.
fn accepted_replies(roots: &[String], mut replies: Vec<NodeStatusResult>) -> Vec<NodeStatusResult> {
    let places = places(roots, &replies);
    replies.retain(|one| places.contains_key(&one.address));
    let nodes_at =
        |one: &NodeStatusResult| places.get(&one.address).filter(|nodes| !nodes.is_empty());
    for one in &mut replies {
        let number = one.node().map_or(0, |node| node.node_id);
        // Node ID 0 means that the node has not joined a cluster yet.
        if number != 0 && nodes_at(one).is_some_and(|nodes| !nodes.contains(&number)) {
            one.status = Err(ClientError::Malformed("node number"));
        }
    }
    // Prefer the response from a node's own address.
    replies.sort_by_key(|one| nodes_at(one).is_none());
    dedup_by_store(replies)
}

/// Deduplicates responses. A node may be reachable at a configured address, through a service, and at its own address.
fn dedup_by_store(replies: Vec<NodeStatusResult>) -> Vec<NodeStatusResult> {
    let mut seen = BTreeSet::new();
    let is_new = |one: &NodeStatusResult| match one.node() {
        Some(node) if !node.store_id.is_empty() => seen.insert(node.store_id.clone()),
        _ => true,
    };
    replies.into_iter().filter(is_new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A response from `address` with the node's claimed ID and the nodes that it advertises.
    fn reply(address: &str, number: u64, others: &[(&str, u64)]) -> NodeStatusResult {
        let known = others.iter().map(|&(address, node_id)| v1::KnownNode {
            node_id,
            address: address.to_owned(),
            ..v1::KnownNode::default()
        });
        let node = v1::NodeSummary {
            node_id: number,
            store_id: format!("store {number}"),
            ..v1::NodeSummary::default()
        };
        let nodes = known.collect();
        let status = v1::GetStatusResponse { node: Some(node), nodes, ..Default::default() };
        NodeStatusResult { address: address.to_owned(), status: Ok(status) }
    }

    /// The accepted responses as pairs of address and node ID (0 for none).
    fn received(roots: &[&str], replies: Vec<NodeStatusResult>) -> Vec<(String, u64)> {
        let roots: Vec<String> = roots.iter().map(|&root| root.to_owned()).collect();
        let counted = accepted_replies(&roots, replies).into_iter();
        let mut received: Vec<(String, u64)> = counted
            .map(|one| (one.address.clone(), one.node().map_or(0, |node| node.node_id)))
            .collect();
        received.sort();
        received
    }

    fn expected(received: &[(&str, u64)]) -> Vec<(String, u64)> {
        received.iter().map(|&(address, number)| (address.to_owned(), number)).collect()
    }

    const TRUE: &[(&str, u64)] = &[("a", 1), ("b", 2), ("c", 3)];
    /// Fake nodes advertised by node 3. They confirm each other, and one impersonates node 2.
    const FALSE: &[(&str, u64)] = &[("c", 3), ("x", 2), ("y", 5), ("z", 6)];

    #[test]
    fn survey_ignores_fake_nodes_advertised_by_minority() {
        let all = || {
            let made_up = [("x", 2), ("y", 5), ("z", 6)];
            let made_up = made_up.map(|(address, number)| reply(address, number, FALSE));
            let honest = [reply("a", 1, TRUE), reply("b", 2, TRUE), reply("c", 3, FALSE)];
            made_up.into_iter().chain(honest).collect::<Vec<_>>()
        };
        assert_eq!(received(&["a"], all()), expected(TRUE));
        assert_eq!(received(&["a", "b", "c"], all()), expected(TRUE));
        // A client that knows only the Byzantine node has to trust it.
        assert_eq!(received(&["c"], all()), expected(FALSE));
    }

    #[test]
    fn survey_rejects_impersonated_node() {
        let replies = vec![reply("c", 2, TRUE), reply("a", 1, TRUE), reply("b", 2, TRUE)];
        assert_eq!(received(&["a"], replies), expected(&[("a", 1), ("b", 2), ("c", 0)]));
    }

    #[test]
    fn survey_accepts_service_addresses_and_unjoined_nodes() {
        let replies = vec![reply("service", 1, TRUE), reply("new", 0, &[]), reply("a", 1, TRUE)];
        assert_eq!(received(&["new", "service"], replies), expected(&[("a", 1), ("new", 0)]));
        // A newly joined node is not yet in every metadata cache.
        let newer: &[(&str, u64)] = &[("a", 1), ("b", 2), ("c", 3), ("d", 4)];
        let replies = [("a", 1, TRUE), ("b", 2, newer), ("c", 3, newer), ("d", 4, newer)];
        let replies = replies.map(|(address, number, others)| reply(address, number, others));
        assert_eq!(received(&["a"], replies.into()), expected(newer));
    }
}
