//! Runs the chaos workload and checks with packets dropped by the kernel, using one network namespace per node. This
//! covers TCP retransmissions and timeouts, which a proxy cannot.
//!
//! The test re-executes this binary in private network and mount namespaces, which disappear when it exits. If they
//! cannot be created, the test is skipped and the reason is printed.

use ledger_tests::{is_isolated, run_isolated, server_program};

use super::mixes::{Kind, Mix};
use super::nodes::{Nodes, acquire_slot};
use super::report::show;
use super::soak::{must_hold, seed};

/// The faults that this network supports, and restarts of processes.
static MIX: Mix = Mix {
    name: "kernel-partition",
    kinds: &[
        (Kind::Isolate, 3),
        (Kind::Mute, 2),
        (Kind::Deafen, 2),
        (Kind::Bridge, 2),
        (Kind::Flap, 1),
        (Kind::Kill, 1),
        (Kind::Pause, 1),
    ],
    overlaps: true,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make test-all"]
async fn cluster_survives_kernel_level_partitions() {
    let _slot = acquire_slot().await;
    let needed = "ip netns list && ip link add v0 type veth peer name v1 && \
                  ip rule add iif v0 to 10.77.0.2 blackhole";
    let test = "chaos::namespaces::isolated_child";
    let run = || run_isolated(test, needed);
    let Some(reported) = tokio::task::block_in_place(run) else { return };
    show(format_args!("in namespaces:\n{}", reported.trim_end()));
    assert!(reported.contains("0 violations"), "the round was done");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "started by cluster_survives_kernel_level_partitions in namespaces of its own"]
async fn isolated_child() {
    if !is_isolated() {
        return show("skipping: not running in private namespaces");
    }
    let mut nodes = Nodes::start_in_namespaces(server_program()).await;
    nodes.assert_partitions_take_effect().await;
    must_hold(&mut nodes, &MIX, seed(), None).await;
}
