//! Behavior on full and slow disks: what keeps working, what is rejected, and what recovers automatically.

use std::path::Path;
use std::process::Command;

use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};
use tempfile::TempDir;

use super::clocks::{led, wait_leading};
use super::harness::*;
use super::operators::Operator;
use super::points::Points;

/// Size of a disk that is filled by writes, in MiB.
const DISK_MEBIBYTES: u32 = 160;
const VALUE_BYTES: usize = 200_000;

/// A tmpfs with a size limit. Unmounted when dropped.
pub(super) struct Disk {
    folder: TempDir,
}

impl Disk {
    /// Returns `None` and prints the reason if this process may not mount.
    fn mount() -> Option<Disk> {
        let folder = tempfile::tempdir().unwrap();
        let options = format!("size={DISK_MEBIBYTES}m");
        let arguments = ["-t", "tmpfs", "-o", &options, "tmpfs"];
        let disk = Disk { folder };
        match run("mount", &arguments, disk.path()) {
            true => Some(disk),
            false => {
                ledger_test_support::skip("full disks", "mounting a tmpfs requires root");
                None
            }
        }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn grow(&self, mebibytes: u32) {
        let options = format!("remount,size={mebibytes}m");
        assert!(run("mount", &["-o", &options], self.path()));
    }

    pub(super) fn fill(&self) {
        // `dd` fails, as intended, when the disk is full.
        run("dd", &["if=/dev/zero", "bs=64k", "status=none"], &self.path().join("filler"));
    }

    /// Removes what [`Disk::fill`] wrote.
    pub(super) fn clear(&self) {
        std::fs::remove_file(self.path().join("filler")).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        run("umount", &["-l"], self.folder.path());
    }
}

/// Runs a program on `path`, which is the last argument, or `of=` for `dd`. Returns whether it succeeded.
fn run(program: &str, arguments: &[&str], path: &Path) -> bool {
    let mut command = Command::new(program);
    command.args(arguments);
    match program {
        "dd" => command.arg(format!("of={}", path.display())),
        _ => command.arg(path),
    };
    command.output().is_ok_and(|output| output.status.success())
}

pub(super) async fn start_on_disks() -> Option<(Vec<Disk>, Cluster)> {
    let disks: Vec<Disk> = (0..3).map_while(|_| Disk::mount()).collect();
    if disks.len() < 3 {
        return None;
    }
    let mut paths = disks.iter().map(Disk::path);
    let cluster = Cluster::start_as(3, |spec| {
        spec.data_dir = paths.next().unwrap().join("data");
        spec.environment.clear();
    });
    let cluster = cluster.await;
    Some((disks, cluster))
}

fn value(number: usize) -> Vec<u8> {
    // Incompressible data.
    let mut value = vec![0; VALUE_BYTES];
    StdRng::seed_from_u64(number as u64).fill_bytes(&mut value);
    value
}

/// Writes until the cluster reports low disk space. Returns the number of values written.
pub(super) async fn write_until_full(node: &Node, vault: VaultRef) -> usize {
    for number in 0.. {
        let put = async || match node.put(vault, &format!("key-{number}"), &value(number)).await {
            Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown) => {
                Err(status)
            }
            result => Ok(result),
        };
        if let Err(status) = eventually("the write is accepted or rejected", put).await {
            assert_eq!(why(&status), (Code::ResourceExhausted, "DISK_SPACE_LOW".to_owned()));
            return number;
        }
    }
    unreachable!("no disk is large enough")
}

/// Runs a status command until it reports `text`. Keeps writing meanwhile, because a flush or compaction that finishes
/// frees enough space to clear the condition.
async fn refill_until_reported(
    node: &Node,
    operator: &Operator,
    vault: VaultRef,
    line: &str,
    text: &str,
) {
    let refill_and_run = async || {
        while node.put(vault, "ballast", &value(0)).await.is_ok() {}
        tokio::task::block_in_place(|| operator.runs(line))
    };
    until(line, refill_and_run, |(code, output, _)| *code == 11 && output.contains(text)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disks_reject_only_new_data() {
    let Some((disks, mut cluster)) = start_on_disks().await else { return };
    let vault = cluster.vaults("full", 1).await[0];
    let node = cluster.node(0);
    let written = write_until_full(&node, vault).await;
    let written_bytes = written * VALUE_BYTES;
    assert!(written_bytes > 10 << 20, "only {written_bytes} bytes went in");

    let operator = Operator::of(&cluster);
    let line = "ledger-admin cluster-status";
    refill_until_reported(&node, &operator, vault, line, "disk space is low on nodes").await;
    let line = "ledger-admin vault-status --namespace full --vault 1";
    refill_until_reported(&node, &operator, vault, line, "WRITES UNAVAILABLE: disk space is low")
        .await;

    // Everything except new data continues: reads, deletions, elections, restarts.
    cluster.assert_ready().await;
    assert_eq!(node.read(vault, "key-3").await.unwrap(), Some(value(3)));
    // Retry: during a RocksDB compaction the leader may briefly have no free space even for a deletion.
    let delete = async |key| node.send(write_request(vault, vec![delete(key)])).await;
    eventually("an entity is deleted", || delete("key-0")).await;
    for number in 0..3 {
        cluster.servers[number].kill();
        cluster.resume(number).await;
    }
    let gone = eventually("reads still work", async || node.read(vault, "key-0").await).await;
    assert_eq!(gone, None);
    eventually("deletions still work", || delete("key-1")).await;
    eventually("new data is still rejected", async || {
        match node.put(vault, "more", &value(0)).await {
            Err(status) if why(&status).1 == "DISK_SPACE_LOW" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    disks.iter().for_each(|disk| disk.grow(3 * DISK_MEBIBYTES));
    eventually("new data is accepted again", async || node.put(vault, "more", &value(0)).await)
        .await;
    for number in 2..written {
        let found = node.read(vault, &format!("key-{number}")).await.unwrap();
        assert!(found == Some(value(number)), "key-{number} is not what was written");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_transfers_leadership_without_crash() {
    let Some((disks, mut cluster)) = start_on_disks().await else { return };
    let vaults = cluster.vaults("one-full", 4).await;
    let victim = cluster.leader_of(vaults[0]).await;
    let (node, other) = (cluster.node(victim), cluster.node((victim + 1) % 3));
    disks[victim].fill();
    wait_leading(&node, false).await;
    for vault in &vaults {
        other.put_with_retry(*vault, "key", b"written").await;
    }
    // The node can also start with only its reserved space.
    assert!(cluster.servers[victim].process_id().is_some(), "the node runs");
    cluster.servers[victim].kill();
    disks[victim].fill();
    cluster.servers[victim].resume().unwrap();
    // The node may not be ready: its replica of `_system` falls behind with the next entry.
    let full = format!("the disk is full on node {victim}");
    Operator::of(&cluster).eventually_reports("ledger-admin cluster-status", 10, &full).await;

    disks[victim].clear();
    eventually("the node catches up", async || {
        let behind = node.shards().await?;
        let reads = node.read(vaults[0], "key").await.map_err(|status| status.to_string())?;
        let room = cluster.metric(victim, "ledger_replicas_missing").await;
        match reads.as_deref() == Some(b"written") && room == 0.0 {
            true => Ok(()),
            false => Err(format!("{behind:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_disk_transfers_leadership() {
    let mut cluster = Cluster::start(3).await;
    let vaults = cluster.vaults("slow", 8).await;
    let victim = cluster.leader_of(vaults[0]).await;
    let points = Points::of(&mut cluster, victim).await;
    let node = cluster.node(victim);
    wait_leading(&node, true).await;
    points.set("store::sync=sleep(300)\n").await;
    // The node notices a slow disk when it writes to it.
    let led_after_writes = async || {
        for vault in &vaults {
            cluster.node((victim + 1) % 3).put_with_retry(*vault, "key", b"value").await;
        }
        led(&node).await
    };
    until("the node leads nothing", led_after_writes, |led| *led == Ok(0)).await.unwrap();
    let text = cluster.metrics(victim).await;
    assert!(text.contains("ledger_leadership_ineligible{reason=\"slow_disk\"} 1"), "{text}");
    // Leadership does not return, although this node is the preferred leader of some shards.
    for vault in vaults.iter().cycle().take(40) {
        cluster.node((victim + 1) % 3).put_with_retry(*vault, "key", b"value").await;
        assert_eq!(led(&node).await.unwrap(), 0, "a shard came back to the slow disk");
    }
}
