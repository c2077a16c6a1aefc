//! Operational drills: outages and maintenance, handled with the documented commands and timed. `cargo xtask drill`
//! runs them, and `docs/operations/drills.md` describes each.
//!
//! Nodes use their default settings, and a client writes continuously. The drills only measure: their sole timeout is
//! there to detect a hung test.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ledger_client::Consistency;
use ledger_shard::FEATURE_LEVEL;
use ledger_tests::server_program;
use ledger_types::Operation;
use tokio::task::JoinHandle;

use super::alike::assert_alike;
use super::command_line::Tool;
use super::disks::{Disk, start_on_disks, write_until_full};

use super::harness::*;
use super::proofs::set;
use super::quarantine::{bystander, diverged, forge};
use super::updates::{assert_level, update};

const STEP_TIME_MAX: Duration = Duration::from_secs(480);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of entities written before the drill, and the size of their values.
const ENTITIES: usize = 20_000;
const VALUE_BYTES: usize = 1_000;
const BATCH: usize = 500;
/// Environment variable with the older server binary that `rolling_upgrade` upgrades from.
const OLDER_VARIABLE: &str = "LEDGER_OLDER_NODE";

/// A client that writes in a loop and tracks its longest write.
struct Writer {
    stop: Arc<AtomicBool>,
    longest: JoinHandle<Duration>,
}

impl Writer {
    fn start(client: &Client, vault: VaultRef) -> Writer {
        let (stop, client) = (Arc::new(AtomicBool::new(false)), client.clone());
        let stopped = stop.clone();
        let longest = tokio::spawn(async move {
            let mut longest = Duration::ZERO;
            while !stopped.load(Ordering::Relaxed) {
                let begun = Instant::now();
                while client.write(vault, vec![set("beat", b"1")]).await.is_err() {}
                longest = longest.max(begun.elapsed());
            }
            longest
        });
        Writer { stop, longest }
    }

    async fn longest(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        self.longest.await.unwrap()
    }
}

/// Prints a table row: the event, the duration of each step, and the longest write during the drill.
fn report(event: &str, steps: &[(&str, Duration)], pause: Option<Duration>) {
    let steps: Vec<String> =
        steps.iter().map(|(step, time)| format!("{step}: {:.1} s", time.as_secs_f64())).collect();
    let pause = pause.map_or("-".to_owned(), |pause| format!("{:.1} s", pause.as_secs_f64()));
    eprintln!("| {event} | {} | {pause} |", steps.join("; "));
}

/// Repeats a step until it succeeds, and returns how long that took.
async fn timed<E, F>(mut step: impl FnMut() -> F) -> Duration
where
    E: std::fmt::Debug,
    F: Future<Output = Result<(), E>>,
{
    let begun = Instant::now();
    while let Err(error) = step().await {
        assert!(begun.elapsed() < STEP_TIME_MAX, "{error:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    begun.elapsed()
}

struct Drill {
    cluster: Cluster,
    client: Client,
    vault: VaultRef,
}

impl Drill {
    async fn begin() -> Drill {
        Drill::begin_with(&[]).await
    }

    async fn begin_with(environment: &[(&str, &str)]) -> Drill {
        Drill::begin_on(Cluster::start_with(3, environment).await).await
    }

    async fn begin_on(cluster: Cluster) -> Drill {
        let client = cluster.client().await;
        let vault = cluster.vaults("acme", 1).await[0];
        for first in (0..ENTITIES).step_by(BATCH) {
            let value = vec![b'x'; VALUE_BYTES];
            let entity = |number: usize| set(&format!("key-{number:06}"), &value);
            client.write(vault, (first..first + BATCH).map(entity).collect()).await.unwrap();
        }
        Drill { cluster, client, vault }
    }

    /// Retries a command until it succeeds, and returns the total time.
    async fn command(&self, line: &str) -> Duration {
        let tool = Tool::of(&self.cluster);
        timed(async || tokio::task::block_in_place(|| tool.tries(line)).map(drop)).await
    }

    /// Returns the time until the cluster reports healthy.
    async fn healthy(&self) -> Duration {
        self.command("cluster-status --wait-healthy 8m").await
    }

    /// Restarts a node with another binary, and waits until its replica has applied a subsequent write.
    async fn install(&mut self, number: usize, program: &Path) {
        update(&mut self.cluster, number, |spec| spec.binary = program.to_owned()).await;
        let (vault, replicas) = (self.vault, self.cluster.replicas());
        let written = self.client.write(vault, vec![set("updated", b"1")]).await.unwrap();
        wait_block(&replicas[number], vault, written.height).await;
    }
}

/// The binary to upgrade from: an older build, or the current one if none is given.
fn older_program() -> PathBuf {
    let Some(program) = std::env::var_os(OLDER_VARIABLE).map(PathBuf::from) else {
        eprintln!("{OLDER_VARIABLE} is not set, so both builds are the same");
        return server_program().to_owned();
    };
    let is_usable = program.is_absolute() && program.is_file();
    assert!(
        is_usable,
        "{OLDER_VARIABLE}={} is not an absolute path to a binary",
        program.display()
    );
    program
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a part of `cargo xtask drill`"]
async fn node_loss() {
    let mut drill = Drill::begin().await;
    let writer = Writer::start(&drill.client, drill.vault);
    let leader = drill.cluster.leader_of(drill.vault).await;
    drill.cluster.servers[leader].kill();
    let others = drill.command("put -n acme -v 1 --key after --value 1").await;
    drill.cluster.servers[leader].resume().unwrap();
    let back = drill.healthy().await;
    let pause = writer.longest().await;
    let steps = [("others write", others), ("healthy", back)];
    report("a node dies and comes back", &steps, Some(pause));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a part of `cargo xtask drill`"]
async fn disk_loss() {
    let mut drill = Drill::begin().await;
    let writer = Writer::start(&drill.client, drill.vault);
    drill.cluster.start_empty(2);
    let ready = timed(async || match drill.cluster.servers[2].is_ready().await {
        true => Ok(()),
        false => Err("not ready"),
    })
    .await;
    let healthy = ready + drill.healthy().await;
    let pause = writer.longest().await;
    let event = "a disk is lost, and an empty one takes its place";
    report(event, &[("healthy", healthy)], Some(pause));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a part of `cargo xtask drill`"]
async fn quorum_loss() {
    let mut drill = Drill::begin().await;
    let status = drill.cluster.node(0).status().await.unwrap();
    let cluster_id = status.node.unwrap().cluster_id;
    for number in [1, 2] {
        drill.cluster.servers[number].kill();
    }
    let recovered =
        drill.command(&format!("recover-quorum --lost 1,2 --confirm {cluster_id}")).await;
    let written = drill.command("put -n acme -v 1 --key after --value 1").await;
    for number in [1, 2] {
        drill.cluster.start_empty(number);
    }
    let whole = timed(async || {
        let shards = drill.client.list_shards().await.map_err(|error| error.to_string())?;
        let is_whole = shards.iter().all(|one| one.nodes.len() == 3 && one.adding.is_empty());
        if is_whole { Ok(()) } else { Err("replicas are missing".to_owned()) }
    })
    .await;
    let steps = [("`recover-quorum`", recovered + written), ("three replicas again", whole)];
    report("two of three disks are lost permanently", &steps, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a part of `cargo xtask drill`"]
async fn in_place_restore() {
    let drill = Drill::begin().await;
    let status = drill.cluster.node(0).status().await.unwrap();
    let cluster_id = status.node.unwrap().cluster_id;
    let made = drill.command("snapshot create yesterday.tar.gz").await;
    for first in (0..ENTITIES).step_by(BATCH) {
        let delete = |number| Operation::DeleteEntity { key: format!("key-{number:06}") };
        let operations = (first..first + BATCH).map(delete).collect();
        drill.client.write(drill.vault, operations).await.unwrap();
    }
    let restore = "snapshot restore yesterday.tar.gz --in-place --confirm";
    let restored = drill.command(&format!("{restore} {cluster_id}")).await;
    let read = drill.client.read(drill.vault, "key-000007", Consistency::Linearizable).await;
    assert!(read.unwrap().value.is_some(), "it is there again");
    let steps = [("`snapshot create`", made), ("`snapshot restore`", restored)];
    report("everything was deleted by mistake", &steps, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a part of `cargo xtask drill`"]
async fn vault_divergence() {
    let mut drill = Drill::begin_with(&[("LEDGER_SHARDS", "1")]).await;
    let victim = bystander(&drill.cluster).await;
    forge(&mut drill.cluster, victim, drill.vault, "never").await;
    let writer = Writer::start(&drill.client, drill.vault);
    let found = timed(async || match diverged(&drill.cluster, victim).await {
        1.0 => Ok(()),
        count => Err(count),
    })
    .await;
    let repaired = drill.command("recover-vault --namespace acme --vault 1").await;
    let pause = writer.longest().await;
    let steps = [("found", found), ("`recover-vault`", repaired)];
    report("a replica of a vault has another history", &steps, Some(pause));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a part of `cargo xtask drill`"]
async fn full_disks() {
    let Some((disks, cluster)) = start_on_disks().await else { return };
    let vault = cluster.vaults("full", 1).await[0];
    let node = cluster.node(0);
    write_until_full(&node, vault).await;
    disks.iter().for_each(|disk| disk.grow(480));
    let accepted = async || {
        timed(async || match node.put(vault, "more", &[0; 100_000]).await {
            Ok(_) => Ok(()),
            Err(status) => Err(why(&status)),
        })
        .await
    };
    let enlarged = accepted().await;
    // Now fill the disks with unrelated files.
    disks.iter().for_each(Disk::fill);
    write_until_full(&node, vault).await;
    disks.iter().for_each(Disk::clear);
    let steps = [
        ("new data after they are enlarged", enlarged),
        ("after they are freed", accepted().await),
    ];
    report("all disks are full", &steps, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a part of `cargo xtask drill`"]
async fn rolling_upgrade() {
    let (older, newer) = (older_program(), server_program());
    let cluster = Cluster::start_as(3, |spec| spec.binary.clone_from(&older)).await;
    let mut drill = Drill::begin_on(cluster).await;
    let writer = Writer::start(&drill.client, drill.vault);
    let begun = Instant::now();
    for number in 0..3 {
        drill.install(number, newer).await;
    }
    let updated = begun.elapsed();
    // A rollback must work: the older build has to read what newer ones wrote to the log and to its disk.
    let begun = Instant::now();
    drill.install(0, &older).await;
    let taken_back = begun.elapsed();
    drill.install(0, newer).await;
    let raised = drill.command("cluster raise-feature-level --yes").await;
    assert_level(&drill.cluster, FEATURE_LEVEL).await;
    let pause = writer.longest().await;
    assert_alike(&drill.cluster, &[drill.vault]).await;
    let steps =
        [("all", updated), ("one taken back", taken_back), ("`raise-feature-level`", raised)];
    report("all nodes are updated, one after the other", &steps, Some(pause));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a part of `cargo xtask drill`"]
async fn scale_out_and_in() {
    let mut drill = Drill::begin().await;
    let writer = Writer::start(&drill.client, drill.vault);
    let begun = Instant::now();
    for name in ["3", "4"] {
        drill.cluster.add(name, &[]).await;
    }
    timed(async || {
        let nodes = drill.client.list_nodes(false).await.map_err(|error| error.to_string())?.nodes;
        let is_used = nodes.len() == 5 && nodes.iter().all(|node| node.replicas > 0);
        if is_used { Ok(()) } else { Err("a node has no replica".to_owned()) }
    })
    .await;
    let grown = begun.elapsed();
    let shrunk = drill.command("node decommission 3 4 --wait --yes").await;
    let pause = writer.longest().await;
    let steps = [("both new nodes have replicas", grown), ("`node decommission`", shrunk)];
    report("from three nodes to five, and back", &steps, Some(pause));
}
