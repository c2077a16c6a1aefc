//! The network of a cluster under test: proxies on loopback, or network namespaces in which the kernel drops packets.
//!
//! Faults affect only traffic between nodes. Clients can always reach every node directly.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use ledger::test_hooks::DIAL_VARIABLE;
use ledger_demo::process::ServerSpec;
use tokio::sync::watch;

use super::link::{Flow, Flows, Link};

/// How network faults are injected.
pub(crate) enum Network {
    /// One proxy for each pair of dialing node and peer.
    Proxies {
        /// The state of each direction, by sender and receiver.
        flows: BTreeMap<(usize, usize), watch::Sender<Flow>>,
        /// The proxies, kept alive as long as this value.
        _links: Vec<Link>,
    },
    /// One namespace per node. This process's namespace routes packets between them, or drops them.
    Namespaces {
        /// Pairs of nodes whose packets are dropped.
        cut: BTreeSet<(usize, usize)>,
    },
}

fn pairs(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    let pairs = (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

impl Network {
    /// Puts proxies between nodes on loopback, and configures each node to dial them.
    pub(crate) async fn proxies(specs: &mut [ServerSpec]) -> Network {
        let all = || pairs(specs.len());
        let flows: BTreeMap<_, _> =
            all().map(|pair| (pair, watch::channel(Flow::default()).0)).collect();
        let mut links = Vec::new();
        let mut dialled = vec![Vec::new(); specs.len()];
        for (from, to) in all() {
            let there = flows[&(from, to)].subscribe();
            let back = flows[&(to, from)].subscribe();
            let target = specs[to].grpc_addr;
            let link = Link::open(target, Flows { there, back }).await.unwrap();
            dialled[from].push(format!("{target}={}", link.address()));
            links.push(link);
        }
        for (spec, dialled) in specs.iter_mut().zip(dialled) {
            spec.environment.push((DIAL_VARIABLE.to_owned(), dialled.join(",")));
        }
        Network::Proxies { flows, _links: links }
    }

    /// Creates a namespace for each node and moves the nodes there. This process must have its own network and mounts;
    /// everything created here disappears with them.
    pub(crate) fn namespaces(specs: &mut [ServerSpec], folder: &Path) -> Network {
        run("mount -t tmpfs tmpfs /run");
        std::fs::create_dir("/run/netns").unwrap();
        run("ip link set lo up");
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        for (number, spec) in specs.iter_mut().enumerate() {
            let (router, node) = (address(number, 1), address(number, 2));
            run(&format!("ip netns add n{number}"));
            run(&format!("ip link add v{number} type veth peer name e0 netns n{number}"));
            run(&format!("ip addr add {router}/24 dev v{number}"));
            run(&format!("ip link set v{number} up"));
            run(&format!("ip -n n{number} addr add {node}/24 dev e0"));
            run(&format!("ip -n n{number} link set e0 up"));
            run(&format!("ip -n n{number} link set lo up"));
            run(&format!("ip -n n{number} route add default via {router}"));
            spec.grpc_addr = SocketAddr::new(node, spec.grpc_addr.port());
            spec.http_addr = SocketAddr::new(node, spec.http_addr.port());
            // `exec` replaces the script by the server, so that signals reach the server.
            let script = folder.join(format!("enter-{number}"));
            let server = spec.binary.display();
            let text = format!("#!/bin/sh\nexec ip netns exec n{number} {server} \"$@\"\n");
            std::fs::write(&script, text).unwrap();
            std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
            spec.binary = script;
        }
        let peers: Vec<String> = specs.iter().map(|spec| spec.grpc_addr.to_string()).collect();
        specs.iter_mut().for_each(|spec| spec.peers.clone_from(&peers));
        Network::Namespaces { cut: BTreeSet::new() }
    }

    /// Sets how traffic from one node to another is treated.
    pub(crate) fn set(&mut self, from: usize, to: usize, flow: Flow) {
        match self {
            Network::Proxies { flows, .. } => {
                flows[&(from, to)].send_replace(flow);
            }
            Network::Namespaces { cut } => {
                let change = match flow {
                    Flow::Pass => cut.remove(&(from, to)).then_some("del"),
                    Flow::Stall => cut.insert((from, to)).then_some("add"),
                    other => unreachable!("packets pass or are dropped, not {other:?}"),
                };
                if let Some(change) = change {
                    let to = address(to, 2);
                    run(&format!("ip rule {change} iif v{from} to {to} blackhole"));
                }
            }
        }
    }
}

/// Returns an address on the link to a node's namespace. Host 2 is the node, and host 1 is this process.
fn address(node: usize, end: u8) -> IpAddr {
    Ipv4Addr::new(10, 77, u8::try_from(node).unwrap(), end).into()
}

fn run(line: &str) {
    let mut words = line.split(' ');
    let program = words.next().expect("a program");
    let output = Command::new(program).args(words).output().unwrap();
    let reported = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}: {} {reported}", output.status);
}
