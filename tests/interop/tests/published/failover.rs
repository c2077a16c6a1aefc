//! Writes and watches while the node that serves them is killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use inferadb_ledger_sdk::{LedgerClient, ListEntitiesOpts, Operation, SetCondition};

use super::fixture::{WAIT_MAX, World, code_of, eventually, set};

const WRITERS: usize = 16;
const WRITES: usize = 60;

/// How long a node tries to finish a write: slightly less than its default deadline.
const RECOVERY_TIME: Duration = Duration::from_secs(9);

/// Creates keys with `NotExists`, so that a write that was executed twice would fail its condition. Returns the writes'
/// sequence numbers in order. A failure is tolerated only after a timeout, as on an overloaded machine; a read then
/// shows whether the write happened.
async fn write_once_each(
    client: LedgerClient,
    place: (i64, i64),
    writer: usize,
    done: Arc<AtomicUsize>,
) -> Vec<u64> {
    let mut sequences = Vec::new();
    for number in 0..WRITES {
        let key = format!("{writer}/{number:03}");
        loop {
            let begun = Instant::now();
            let set = Operation::set_entity_if(key.clone(), b"x".to_vec(), SetCondition::NotExists);
            match client.write(place.0, Some(place.1), vec![set]).await {
                Ok(success) => {
                    sequences.push(success.assigned_sequence);
                    break;
                }
                Err(error) => assert!(begun.elapsed() >= RECOVERY_TIME, "{key}: {error}"),
            }
            let read = async || client.read_consistent(place.0, Some(place.1), key.as_str()).await;
            if eventually("the key is read", read).await.is_some() {
                break;
            }
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
    sequences
}

async fn wait_for(done: &AtomicUsize, count: usize) {
    let enough = async || match done.load(Ordering::Relaxed) {
        now if now >= count => Ok(()),
        now => Err(now),
    };
    eventually("writes make progress", enough).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_executes_each_write_once() {
    let mut world = World::make("once", &[]).await;
    let maker = world.client(0, "maker").await;
    let vault = world.vault(&maker).await;
    let place = (world.namespace, vault);
    // Clients stay connected to a live node, while leaders on other nodes are killed.
    let leader = world.leader_of(&maker, vault).await;
    let entry = (leader + 1) % 3;
    let done = Arc::new(AtomicUsize::new(0));
    let mut writers = Vec::new();
    for writer in 0..WRITERS {
        let client = world.client(entry, &format!("once-{writer}")).await;
        writers.push(tokio::spawn(write_once_each(client, place, writer, done.clone())));
    }
    let observer = world.client(entry, "observer").await;
    for round in 1..=3 {
        wait_for(&done, round * WRITERS * WRITES / 5).await;
        let leader = world.leader_of(&observer, vault).await;
        if leader == entry {
            // The entry node is now the leader and must stay up, so skip this round.
            continue;
        }
        world.cluster.kill(leader);
        wait_for(&done, round * WRITERS * WRITES / 5 + WRITERS).await;
        world.cluster.resume(leader).await;
    }
    for writer in writers {
        let sequences = writer.await.unwrap();
        assert!(sequences.is_sorted_by(|a, b| a < b), "one number for each write: {sequences:?}");
        assert!(sequences.last().is_none_or(|last| *last <= WRITES as u64), "{sequences:?}");
    }
    let all = ListEntitiesOpts::with_prefix("").vault(vault).linearizable().limit(10_000);
    let page = observer.list_entities(world.namespace, all).await.unwrap();
    assert_eq!(page.items.len(), WRITERS * WRITES);
    world.cluster.assert_ready().await;
}

/// Writes this many blocks for a watch to report.
async fn write_blocks(client: &LedgerClient, place: (i64, i64), count: u64) {
    for number in 0..count {
        let operations = vec![set("k", &number.to_string())];
        client.write(place.0, Some(place.1), operations).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_survives_leader_kill_and_node_restart() {
    const BLOCKS: u64 = 20;
    let mut world = World::make("watched", &[]).await;
    let maker = world.client(0, "maker").await;
    let vault = world.vault(&maker).await;
    let place = (world.namespace, vault);
    let leader = world.leader_of(&maker, vault).await;
    let (node, beside) = ((leader + 1) % 3, (leader + 2) % 3);
    let (watcher, writer) = (world.client(node, "watcher").await, world.client(beside, "w").await);
    let mut watch = Box::pin(watcher.watch_blocks(place.0, place.1, 1).await.unwrap());
    let mut next = 1;
    let mut see = async |until: u64| {
        while next <= until {
            let block =
                tokio::time::timeout(WAIT_MAX, watch.next()).await.expect("the watch timed out");
            let block =
                block.expect("the stream ended early").expect("the watch reconnects automatically");
            assert_eq!((block.namespace_id, block.height), (place.0, next));
            next += 1;
        }
    };
    write_blocks(&writer, place, BLOCKS).await;
    see(BLOCKS).await;
    world.cluster.kill(leader);
    write_blocks(&writer, place, BLOCKS).await;
    see(2 * BLOCKS).await;
    world.cluster.resume(leader).await;
    // A stopping node ends its streams, and the SDK reopens them when the node is back.
    world.cluster.stop(node).await;
    write_blocks(&writer, place, BLOCKS).await;
    world.cluster.resume(node).await;
    see(3 * BLOCKS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_reopened_at_next_height_has_no_gap_or_duplicate() {
    const BLOCKS: u64 = 20;
    let mut world = World::make("again", &[]).await;
    let maker = world.client(0, "maker").await;
    let vault = world.vault(&maker).await;
    let place = (world.namespace, vault);
    let (mut next, mut written) = (1, 0);
    for node in 0..3 {
        let watcher = world.client(node, "watcher").await;
        let writer = world.client((node + 1) % 3, "writer").await;
        let mut watch = Box::pin(watcher.watch_blocks(place.0, place.1, next).await.unwrap());
        write_blocks(&writer, place, BLOCKS).await;
        written += BLOCKS;
        while next <= written {
            let block = watch.next().await.unwrap().unwrap();
            let found = (block.namespace_id, block.vault_id, block.height);
            assert_eq!(found, (place.0, place.1, next));
            assert_eq!((block.block_hash.len(), block.state_root.len()), (32, 32));
            assert!(block.timestamp.is_some());
            next += 1;
        }
        // The SDK treats a broken connection as the end of a watch; its caller opens another.
        world.cluster.kill(node);
        write_blocks(&writer, place, BLOCKS).await;
        written += BLOCKS;
        world.cluster.resume(node).await;
    }
    let last = world.client(0, "last").await;
    let mut watch = Box::pin(last.watch_blocks(place.0, place.1, next).await.unwrap());
    for height in next..=written {
        assert_eq!(watch.next().await.unwrap().unwrap().height, height);
    }
    let rejected = last.watch_blocks(place.0, place.1, 0).await.map(|_| ());
    assert_eq!(code_of(rejected), "InvalidArgument");
}
