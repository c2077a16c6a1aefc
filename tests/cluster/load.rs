//! Writers that run in the background of a test, and the record of their acknowledged writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ledger_client::BlockNotice;
use ledger_demo::replicas::Replica;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::harness::*;
use super::proofs::{grant, set};

pub(crate) const PREFIX: &str = "load/";

/// Keys and values of acknowledged writes, by vault.
pub(crate) type AcknowledgedWrites = BTreeMap<VaultRef, BTreeMap<String, Vec<u8>>>;

pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    counts: Vec<(VaultRef, Arc<AtomicU64>)>,
    writers: JoinSet<(VaultRef, BTreeMap<String, Vec<u8>>)>,
}

impl Load {
    /// Starts this many writers for each vault. Every write is one transaction with a new key, a key that all writers
    /// of the vault change, and a relationship.
    pub(crate) fn start(client: &Client, vaults: &[VaultRef], writers_per_vault: usize) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let mut writers = JoinSet::new();
        let mut counts = Vec::new();
        for &vault in vaults {
            for number in 0..writers_per_vault {
                let count = Arc::new(AtomicU64::new(0));
                counts.push((vault, count.clone()));
                let writing = write(client.clone(), vault, number, count, stop.clone());
                writers.spawn(writing);
            }
        }
        Load { stop, counts, writers }
    }

    /// Waits until each writer has had `more` further writes acknowledged.
    pub(crate) async fn wait_more(&mut self, more: u64) {
        let targets: Vec<u64> =
            self.counts.iter().map(|(_, count)| count.load(Ordering::Relaxed) + more).collect();
        let begun = Instant::now();
        for ((vault, count), target) in self.counts.iter().zip(targets) {
            while count.load(Ordering::Relaxed) < target {
                if let Some(ended) = self.writers.try_join_next() {
                    panic!("a writer exited: {:?}", ended.map(|(vault, _)| vault));
                }
                let found = count.load(Ordering::Relaxed);
                assert!(begun.elapsed() < WAIT_MAX, "vault {vault}: {found} of {target} writes");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.counts.iter().map(|(_, count)| count.load(Ordering::Relaxed)).sum()
    }

    pub(crate) async fn finish(mut self) -> AcknowledgedWrites {
        self.stop.store(true, Ordering::Relaxed);
        let mut acknowledged = AcknowledgedWrites::new();
        while let Some(done) = self.writers.join_next().await {
            let (vault, written) = done.unwrap();
            acknowledged.entry(vault).or_default().extend(written);
        }
        acknowledged
    }
}

/// The blocks that a watch announces, starting at height 1.
pub(crate) struct Announcements {
    notices: mpsc::Receiver<BlockNotice>,
    _watching: JoinSet<()>,
}

impl Announcements {
    pub(crate) fn of(client: &Client, vault: VaultRef) -> Announcements {
        let (mut watch, mut watching) = (client.watch_blocks(vault, 1), JoinSet::new());
        let (announce, notices) = mpsc::channel(1 << 20);
        watching.spawn(
            async move { while announce.send(watch.next().await.unwrap()).await.is_ok() {} },
        );
        Announcements { notices, _watching: watching }
    }

    /// Waits for the next announcement. Panics on timeout.
    pub(crate) async fn next(&mut self) -> BlockNotice {
        let notice = tokio::time::timeout(WAIT_MAX, self.notices.recv()).await;
        notice.expect("the watch timed out").expect("the watch failed")
    }

    /// Asserts that each height up to this one is announced once, in order.
    pub(crate) async fn assert_each_once(&mut self, tip: u64) {
        for height in 1..=tip {
            assert_eq!(self.next().await.height, height);
        }
    }
}

async fn write(
    client: Client,
    vault: VaultRef,
    writer: usize,
    count: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) -> (VaultRef, BTreeMap<String, Vec<u8>>) {
    let mut written = BTreeMap::new();
    let mut number = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        let key = format!("{PREFIX}{writer}/{number:08}");
        let value = format!("{vault} {writer} {number}").into_bytes();
        let grant = grant(&format!("doc:{number}"), "writer", &format!("user:{writer}"));
        let operations = vec![set(&key, &value), set("changing", &value), grant];
        let receipt = client.write(vault, operations).await;
        receipt.unwrap_or_else(|error| panic!("vault {vault}, {key}: {error}"));
        written.insert(key, value);
        number += 1;
        count.store(number, Ordering::Relaxed);
    }
    (vault, written)
}

/// Asserts that each node has all acknowledged writes, and no other keys of the writers.
pub(crate) async fn assert_held(replicas: &[Replica], acknowledged: &AcknowledgedWrites) {
    for replica in replicas {
        for (&vault, written) in acknowledged {
            let held = replica.entities(vault, PREFIX).await.unwrap();
            let held: BTreeMap<String, Vec<u8>> =
                held.into_iter().map(|entity| (entity.key, entity.value)).collect();
            for (key, value) in written {
                let found = held.get(key);
                assert_eq!(found, Some(value), "{replica} lost {key} of vault {vault}");
            }
            assert_eq!(
                held.len(),
                written.len(),
                "{replica}: vault {vault} has unacknowledged writes"
            );
        }
    }
}
