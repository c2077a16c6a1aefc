//! Nodes that restart at a different address and keep their data.

use std::net::{Ipv4Addr, SocketAddr};

use ledger_demo::process::free_ports;

use super::harness::*;

fn move_to(cluster: &mut Cluster, number: usize, port: u16) {
    cluster.servers[number].spec_mut().grpc_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
}

/// Waits until every running node reports the current addresses of all nodes.
pub(super) async fn wait_known(cluster: &Cluster) {
    let expected = cluster.addresses();
    for node in cluster.running() {
        eventually("all nodes are known at their addresses", || async {
            let nodes = node.status().await?.nodes;
            let is_there = |address: &String| nodes.iter().any(|one| one.address == *address);
            if expected.iter().all(is_there) { Ok(()) } else { Err(format!("{nodes:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn address_change_of_one_node_keeps_it_a_voter() {
    let mut cluster = Cluster::start_with(3, &[SHORT_TICK]).await;
    let vault = cluster.vaults("moved", 1).await[0];
    cluster.node(0).put_with_retry(vault, "before", b"1").await;
    assert!(cluster.servers[2].stop().await.unwrap().success());
    let port = free_ports(1).unwrap()[0];
    move_to(&mut cluster, 2, port);
    cluster.resume(2).await;
    wait_known(&cluster).await;
    cluster.node(0).put_with_retry(vault, "after", b"2").await;
    let moved = cluster.node(2);
    let read = eventually("it serves what was written", || moved.read(vault, "after")).await;
    assert_eq!(read.as_deref(), Some(&b"2"[..]));

    // The quorum now depends on the moved node's vote.
    cluster.servers[1].kill();
    cluster.node(0).put_with_retry(vault, "two-of-three", b"3").await;

    // Without a quorum, the moved node cannot announce its new address, and accepts no requests until it has.
    cluster.servers[0].kill();
    assert!(cluster.servers[2].stop().await.unwrap().success());
    let port = free_ports(1).unwrap()[0];
    move_to(&mut cluster, 2, port);
    cluster.servers[2].resume().unwrap();
    let reported = eventually("the readiness probe reports the unannounced address", || async {
        let (status, text) =
            cluster.servers[2].http_get("/readyz").await.map_err(|e| e.to_string())?;
        if status == 503 && text.contains("[-] address") { Ok(text) } else { Err(text) }
    })
    .await;
    assert!(reported.contains(&cluster.servers[2].address()), "{reported}");
    cluster.resume(0).await;
    cluster.servers[2].wait_ready(READY_TIMEOUT).await.unwrap();
    cluster.node(2).put_with_retry(vault, "again", b"4").await;
    cluster.resume(1).await;
    wait_known(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn address_swap_and_change_of_all_nodes_converge() {
    let mut cluster = Cluster::start_with(3, &[SHORT_TICK]).await;
    let vault = cluster.vaults("moved", 1).await[0];
    cluster.node(0).put_with_retry(vault, "before", b"1").await;

    // Two nodes swap addresses while the third keeps running.
    for number in [0, 1] {
        assert!(cluster.servers[number].stop().await.unwrap().success());
    }
    let ports = [1, 0].map(|number: usize| cluster.servers[number].spec().grpc_addr.port());
    for (number, port) in ports.into_iter().enumerate() {
        move_to(&mut cluster, number, port);
        cluster.servers[number].resume().unwrap();
    }
    for number in [0, 1] {
        cluster.servers[number].wait_ready(READY_TIMEOUT).await.unwrap();
    }
    wait_known(&cluster).await;
    cluster.node(0).put_with_retry(vault, "swapped", b"2").await;

    // All addresses have changed, and only the settings have the new ones.
    for server in &mut cluster.servers {
        assert!(server.stop().await.unwrap().success());
    }
    for (number, port) in free_ports(3).unwrap().into_iter().enumerate() {
        move_to(&mut cluster, number, port);
    }
    let addresses = cluster.addresses();
    for server in &mut cluster.servers {
        server.spec_mut().peers.clone_from(&addresses);
    }
    cluster.resume_all().await;
    wait_known(&cluster).await;
    for address in addresses {
        let node = Node::at(&address);
        node.put_with_retry(vault, "moved", address.as_bytes()).await;
        let read = eventually("it reads", || node.read(vault, "moved")).await;
        assert_eq!(read.as_deref(), Some(address.as_bytes()));
    }
}
