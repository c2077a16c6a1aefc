//! Block watches: failover of the serving node, slow consumers, and the limit per node.

use ledger_types::limits::WATCHES_PER_NODE_MAX;
use tokio::task::JoinSet;
use tonic::Streaming;
use tonic_types::StatusExt as _;

use super::fairness::assert_limited;
use super::harness::*;
use super::load::{Announcements, Load};

#[tokio::test(flavor = "multi_thread")]
async fn watch_delivers_each_block_once_across_node_kills() {
    let mut cluster = Cluster::start(3).await;
    let vaults = cluster.vaults("watching", 1).await;
    let client = cluster.client().await;
    let mut announced = Announcements::of(&client, vaults[0]);
    let mut load = Load::start(&client, &vaults, 2);
    // Kill each node in turn, which includes the one that serves the watch.
    for victim in 0..3 {
        load.wait_more(20).await;
        cluster.servers[victim].kill();
        load.wait_more(20).await;
        cluster.resume(victim).await;
    }
    load.finish().await;
    let tips = cluster.level(&vaults).await;
    let tip = tips[&vaults[0]];
    for height in 1..=tip.height {
        let notice = announced.next().await;
        assert_eq!((notice.vault, notice.height), (vaults[0], height));
        if height == tip.height {
            assert_eq!((notice.block_hash, notice.state_root), (tip.block_hash, tip.state_root));
        }
    }
    // The next message is the next block, not a repeated one.
    let height = cluster.node(0).put(vaults[0], "after", b"1").await.unwrap();
    assert_eq!(height, tip.height + 1);
    assert_eq!(announced.next().await.height, height);
}

type Blocks = Streaming<v1::BlockAnnouncement>;

async fn watch_from(node: &Node, vault: VaultRef, start_height: u64) -> Result<Blocks, Status> {
    let request = v1::WatchBlocksRequest { start_height, ..about(vault) };
    Ok(node.reads().watch_blocks(request).await?.into_inner())
}

/// The next message of a watch. Panics on timeout.
async fn reported<T>(stream: &mut Streaming<T>) -> Result<T, Status> {
    let reported =
        tokio::time::timeout(WAIT_MAX, stream.message()).await.expect("the watch timed out");
    reported.transpose().expect("a watch ends only with an error")
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_are_limited_per_node_and_all_get_each_block() {
    let cluster = Cluster::start_with(1, &[("LEDGER_CLIENT_SHARE_PERCENT", "100")]).await;
    let vaults = cluster.vaults("watched", 2).await;
    let node = cluster.node(0);
    let changes = about::<v1::WatchChangesRequest>(vaults[0]);
    let mut watches = Vec::new();
    for _ in 1..WATCHES_PER_NODE_MAX {
        watches.push(watch_from(&node, vaults[0], 1).await.unwrap());
    }
    let assert_too_many = |status: &Status| {
        assert_limited(status, "TOO_MANY_WATCHES", "watches_per_node_max", WATCHES_PER_NODE_MAX);
    };
    // Both kinds of watches, on any vault, count together.
    let last = node.ledger().watch_changes(changes.clone()).await.unwrap().into_inner();
    assert_eq!(cluster.metric(0, "ledger_watches_open").await, WATCHES_PER_NODE_MAX as f64);
    assert_too_many(&watch_from(&node, vaults[1], 1).await.unwrap_err());
    assert_too_many(&node.ledger().watch_changes(changes).await.unwrap_err());

    let height = node.put(vaults[0], "watched", b"1").await.unwrap();
    let mut reading = JoinSet::new();
    for mut watch in watches {
        reading.spawn(async move { reported(&mut watch).await.map(|block| (block.height, watch)) });
    }
    let mut reported_to = Vec::new();
    while let Some(read) = reading.join_next().await {
        let (reported_height, watch) = read.unwrap().unwrap();
        assert_eq!(reported_height, height);
        reported_to.push(watch);
    }
    assert_eq!(reported_to.len() + 1, WATCHES_PER_NODE_MAX);

    // Closing a watch frees one slot.
    drop(last);
    let again = async || watch_from(&node, vaults[1], 1).await.map_err(|status| why(&status));
    let _another = eventually("the closed watch frees its slot", again).await;
    assert_too_many(&watch_from(&node, vaults[1], 1).await.unwrap_err());
    drop(reported_to);
    cluster.wait_metric(0, "ledger_watches_open", |open| open == 1.0).await;
}

mod slow {
    use tonic::transport::Endpoint;

    use super::super::points::Points;
    use super::*;

    /// Number of blocks, and value bytes per block. The total far exceeds the buffers: 64 responses in the server, half
    /// a megabyte in the transport, and the client's window.
    const BLOCKS: u64 = 200;
    const VALUE_BYTES: usize = 16 << 10;
    /// The client's flow-control window for a stream that it does not read.
    const WINDOW_BYTES: u32 = 65_535;

    /// A client with a small flow-control window.
    fn small_window_client(cluster: &Cluster) -> Node {
        let address = format!("http://{}", cluster.servers[0].address());
        let endpoint = Endpoint::from_shared(address).unwrap();
        let endpoint = endpoint.initial_stream_window_size(WINDOW_BYTES);
        let endpoint = endpoint.initial_connection_window_size(WINDOW_BYTES);
        Node { channel: endpoint.connect_lazy() }
    }

    fn resume_height(status: &Status) -> u64 {
        let expected = (Code::ResourceExhausted, "SLOW_WATCHER".to_owned());
        assert_eq!(why(status), expected, "{status:?}");
        assert!(status.get_details_retry_info().is_some());
        facts_of(status)["resume_height"].parse().unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_watch_is_closed_with_resume_height() {
        let points = Points::new();
        let cluster = Cluster::start_with(1, &[points.setting()]).await;
        let vault = cluster.vaults("slow", 1).await[0];
        points.set("watch::slow_time_ms=return(100)\n").await;
        let node = cluster.node(0);
        let mut quick = watch_from(&node, vault, 1).await.unwrap();
        for number in 1..=BLOCKS {
            let value = vec![number as u8; VALUE_BYTES];
            assert_eq!(node.put(vault, "watched", &value).await.unwrap(), number);
            assert_eq!(reported(&mut quick).await.unwrap().height, number);
        }

        let changes = |start_height| v1::WatchChangesRequest {
            start_height: Some(start_height),
            include_values: true,
            ..about(vault)
        };
        let unread =
            small_window_client(&cluster).ledger().watch_changes(changes(1)).await.unwrap();
        cluster.wait_metric(0, "ledger_slow_watches_total", |slow| slow == 1.0).await;
        let (mut unread, mut values) = (unread.into_inner(), Vec::new());
        let status = loop {
            match reported(&mut unread).await {
                Ok(reply) => values.extend(reply.block.map(|block| (block.height, block.changes))),
                Err(status) => break status,
            }
        };
        let resume = resume_height(&status);
        assert!(resume > 1 && resume <= BLOCKS, "{resume}");
        assert_eq!(values.len() as u64 + 1, resume);
        let next = node.ledger().watch_changes(changes(resume)).await.unwrap();
        let mut next = next.into_inner();
        for _ in resume..=BLOCKS {
            let block =
                reported(&mut next).await.unwrap().block.expect("no heartbeat before the end");
            values.push((block.height, block.changes));
        }
        for ((height, changes), number) in values.iter().zip(1..=BLOCKS) {
            let value = changes[0].value.as_ref().unwrap();
            assert_eq!((*height, value[0]), (number, number as u8));
        }
        assert_eq!(values.len() as u64, BLOCKS);
        // The watch that was read all the time was never considered slow.
        let height = node.put(vault, "watched", b"the last").await.unwrap();
        assert_eq!(reported(&mut quick).await.unwrap().height, height);
    }
}
