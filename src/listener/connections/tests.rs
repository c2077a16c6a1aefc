//! Connection slots, and the memory that connections share.

use super::*;
use crate::metrics::RequestMetrics;

const MIB: u64 = 1 << 20;

fn connections(total: usize, per_address: usize) -> Arc<Connections> {
    let memory = MemoryLimits { clients: 64 * MIB, nodes: 16 * MIB };
    let metrics = RequestMetrics::new().grpc;
    Connections::new(ConnectionLimits { total, per_address }, memory, metrics)
}

fn from(address: &str) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), 1)
}

fn is_closed(joined: &mut JoinedCaller) -> bool {
    let (_, close) = joined;
    close.try_recv().is_ok()
}

#[test]
fn full_table_evicts_longest_idle_connection() {
    let all = connections(3, 3);
    let mut joined: Vec<JoinedCaller> =
        (0..3).map(|_| all.join(from("10.0.0.1")).unwrap()).collect();
    // Connection 0 is busy and connection 1 was used recently, so connection 2 is evicted.
    let busy = joined[0].0.begin(Side::Client).unwrap();
    drop(joined[1].0.begin(Side::Client).unwrap());
    joined.push(all.join(from("10.0.0.2")).unwrap());
    let closed: Vec<bool> = joined.iter_mut().map(is_closed).collect();
    assert_eq!(closed, [false, false, true, false]);
    assert_eq!(all.metrics.open.get(), 3);

    let permits: Vec<_> =
        joined.iter().map(|(caller, _)| caller.begin(Side::Client).unwrap()).collect();
    assert!(all.join(from("10.0.0.3")).is_none(), "all are busy");
    assert_eq!((all.metrics.rejected.get(), all.metrics.displaced.get()), (1, 1));
    drop((busy, permits));
    // Leaving twice, or after an eviction, must not free another connection's slot.
    for (caller, _) in &joined {
        all.leave(caller);
        all.leave(caller);
    }
    assert_eq!(all.metrics.open.get(), 0);
    assert!(all.table.lock().by_address.is_empty());
}

#[test]
fn address_at_its_limit_does_not_evict_other_addresses() {
    let all = connections(100, 2);
    let other = all.join(from("10.0.0.9")).unwrap();
    let greedy: Vec<JoinedCaller> = (0..2).map(|_| all.join(from("10.0.0.1")).unwrap()).collect();
    let busy: Vec<_> = greedy.iter().map(|(caller, _)| caller.begin(Side::Client)).collect();
    assert!(all.join(from("10.0.0.1")).is_none());
    assert!(all.join(from("::ffff:10.0.0.1")).is_none(), "the same address in another form");
    assert!(all.join(from("10.0.0.2")).is_some());
    drop(busy);
    let mut other = other;
    assert!(all.join(from("10.0.0.1")).is_some() && !is_closed(&mut other));
}

#[test]
fn addresses_of_one_ipv6_network_count_together() {
    let all = connections(100, 1);
    let (first, _close) = all.join(from("2001:db8:1:2::1")).unwrap();
    let _busy = first.begin(Side::Client).unwrap();
    assert!(all.join(from("2001:db8:1:2:ffff::9")).is_none());
    assert!(all.join(from("2001:db8:1:3::1")).is_some());
}

#[test]
fn memory_budget_leaves_some_for_next_connection() {
    let all = connections(100, 100);
    let mut callers = (0..3).map(|_| all.join(from("10.0.0.1")).unwrap().0);
    let greedy = callers.next().unwrap();
    let mut held = Vec::new();
    while let Some(more) = greedy.hold(Side::Client, MIB) {
        held.push(more);
    }
    assert_eq!(held.len(), 32, "half of it");
    let second = callers.next().unwrap();
    while let Some(more) = second.hold(Side::Client, MIB) {
        held.push(more);
    }
    assert_eq!(held.len(), 48, "half of the rest");
    let modest = callers.next().unwrap();
    assert!(modest.begin(Side::Client).is_some() && modest.hold(Side::Client, 8 * MIB).is_some());
    assert!(greedy.begin(Side::Client).is_none());
    assert!(greedy.hold(Side::Node, MIB).is_some(), "nodes have memory of their own");
    drop(held);
    assert_eq!(all.metrics.request_bytes[0].get(), 0);
    assert!(greedy.begin(Side::Client).is_some());
}

#[test]
fn memory_already_in_use_is_charged_not_rejected() {
    let all = connections(1, 1);
    let (caller, _close) = all.join(from("10.0.0.1")).unwrap();
    let mut permit = caller.begin(Side::Client).unwrap();
    permit.set_message_bytes(100 * MIB);
    assert!(caller.hold(Side::Client, 1).is_none());
    permit.set_message_bytes(0);
    assert_eq!(all.metrics.request_bytes[0].get(), REQUEST_BYTES_MIN.cast_signed());
    assert!(caller.hold(Side::Client, 1).is_some());
    drop(permit);
    assert_eq!(all.metrics.request_bytes[0].get(), 0);
}

#[test]
fn revoke_closes_client_connections_but_not_node_connections() {
    let all = connections(10, 10);
    let mut joined: Vec<JoinedCaller> =
        (0..4).map(|_| all.join(from("10.0.0.1")).unwrap()).collect();
    // Connection 0 is a peer, 1 has a revoked certificate, 2 is a plaintext client, and 3 is still authorized.
    joined[1].0.identify(Identity::new("cert:engine"));
    joined[2].0.mark_as_client();
    joined[3].0.identify(Identity::new("cert:admin"));
    let _busy = joined[1].0.begin(Side::Client).unwrap();
    all.revoke(|identity| identity.name() != "cert:admin");
    let closed: Vec<bool> = joined.iter_mut().map(is_closed).collect();
    assert_eq!(closed, [false, true, true, false]);
    assert_eq!(all.metrics.open.get(), 2);
}

#[test]
fn local_administrator_bypasses_connection_limit() {
    let all = connections(1, 1);
    let (first, _close) = all.join(from("::1")).unwrap();
    let _busy = first.begin(Side::Client).unwrap();
    assert!(all.join(from("::1")).is_none() && all.join_unlimited(from("::1")).is_some());
}
