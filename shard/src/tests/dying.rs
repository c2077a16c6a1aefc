//! Crash tests with a node in a child process, which is killed or aborts after a failed disk write. Every acknowledged
//! write must survive.

use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command as Process, Stdio};

use tempfile::TempDir;

use super::*;
use crate::{Driver, NoSnapshots, SystemClock, abort_process};

const DIRECTORY_VARIABLE: &str = "LEDGER_TEST_DIRECTORY";
const ACKNOWLEDGED: &str = "acknowledged ";
const SHARD: u64 = 1;

/// Starts a node that is its shard's only voter.
fn start_alone(store: &Arc<Store>, fatal: Fatal) -> Driver {
    if store.boots() == 1 {
        let here = Replica { replica_id: ReplicaId(1), node: NodeId(1) };
        let record = ReplicaBoot::new_shard(ShardId(SHARD), ReplicaId(1), vec![here]);
        boot::create_shard(store, &record, &[]).unwrap();
    }
    let loaded = boot::load(store, NodeId(1)).unwrap();
    let parts = DriverParts {
        store: store.clone(),
        node: NodeId(1),
        records: loaded.records,
        hibernated: loaded.hibernated,
        fetcher: Arc::new(NoSnapshots),
        outbox: Arc::new(Network::default()),
        blocks: Arc::new(Blocks::default()),
        clock: Arc::new(SystemClock),
        fatal,
    };
    Driver::start(parts, config(10)).unwrap()
}

/// Proposes a command until it is committed.
fn commit(driver: &Driver, command: &[u8]) {
    loop {
        let (sender, receiver) = crossbeam::channel::bounded(1);
        let handle = driver.handle();
        let completion = Box::new(move |outcome| sender.send(outcome).unwrap());
        let deadline_ms = handle.now().monotonic_ms + 10_000;
        handle.propose(ShardId(SHARD), command.to_vec(), deadline_ms, completion);
        if is_done(&receiver.recv().unwrap()) {
            return;
        }
        std::thread::yield_now();
    }
}

/// A key whose value fills pages quickly.
fn long_key(number: u64) -> String {
    format!("{number:0>500}")
}

#[test]
#[ignore = "runs in a process of its own, started by the other tests here"]
fn child() {
    let directory = std::env::var_os(DIRECTORY_VARIABLE).expect("started by a test");
    let store = open_store(Path::new(&directory));
    let driver = start_alone(&store, abort_process());
    commit(&driver, &create_vault(SHARD));
    for number in 0..100_000 {
        commit(&driver, &write(SHARD, number, &long_key(number)));
        println!("\n{ACKNOWLEDGED}{number}");
    }
}

/// Runs the child with a limit on the size of any file, in blocks of the shell.
fn start_child(directory: &TempDir, file_blocks_max: &str) -> Child {
    let script = "trap '' XFSZ; ulimit -c 0; ulimit -f \"$1\"; shift; exec \"$@\"";
    let this = std::env::current_exe().unwrap();
    Process::new("sh")
        .args(["-c", script, "sh", file_blocks_max])
        .arg(this)
        .args(["--exact", "tests::dying::child", "--ignored", "--nocapture"])
        .env(DIRECTORY_VARIABLE, directory.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// The writes that the child acknowledges, in order, until it exits.
fn acknowledged(child: &mut Child) -> impl Iterator<Item = u64> + use<> {
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    lines.map_while(Result::ok).filter_map(|line| line.strip_prefix(ACKNOWLEDGED)?.parse().ok())
}

fn assert_all_there(directory: &TempDir, acknowledged: u64) {
    let store = open_store(directory.path());
    assert_eq!(store.boots(), 2);
    let driver = start_alone(&store, fatal_in_tests());
    commit(&driver, &write(SHARD, u64::MAX, "alive"));
    for number in 0..acknowledged {
        let key = long_key(number);
        assert_eq!(entity(&store, SHARD, &key), Some(value_of(&key)), "write {number} is lost");
    }
    driver.shutdown().unwrap();
}

#[test]
fn killed_node_keeps_acknowledged_writes() {
    let directory = TempDir::new().unwrap();
    let mut child = start_child(&directory, "unlimited");
    let mut writes = acknowledged(&mut child);
    let last = writes.nth(99).expect("the child writes");
    child.kill().unwrap();
    let last = writes.last().unwrap_or(last);
    assert_eq!(child.wait().unwrap().signal(), Some(9));
    assert_all_there(&directory, last + 1);
}

#[test]
fn failed_disk_write_aborts_process_without_data_loss() {
    let directory = TempDir::new().unwrap();
    let mut child = start_child(&directory, "4096");
    let last = acknowledged(&mut child).last().expect("some writes fit");
    assert_eq!(child.wait().unwrap().signal(), Some(6), "the process aborts");
    assert!(last < 99_999);
    assert_all_there(&directory, last + 1);
}
