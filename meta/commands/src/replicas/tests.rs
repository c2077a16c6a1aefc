//! Script tests of membership changes, from a plan or a wiped disk to the tombstone, including every rejection.

use ledger_proof::system_entity::SystemEntity;
use ledger_proof::trust::{Threshold, TrustBundle};

use super::*;
use crate::script::{Script, TIME_NS, run};
use crate::trust_bundles::{BUNDLE_LIFE_SECONDS, NS_PER_SECOND};

const FIVE: &str = "found a b c            => founded
                    register d store=d     => node 4 created
                    register e store=e     => node 5 created
                    shards 1 factor=3      => 1 shards, new: 1
                    get shard/1            => shard 1 epoch 1: 1000@1 1001@2 1002@3";

fn five(script: &str) -> Script {
    let mut five = Script::new(FIVE);
    five.run(script);
    five
}

#[test]
fn change_adds_removes_and_replaces_all_voters() {
    five(
        "change 1 epoch=1 add=4,5   => shard 1 epoch 2 adds 1003 1004
         get shard/1                => shard 1 epoch 2: 1000@1(old,new) 1001@2(old,new) 1002@3(old,new) 1003@4(new,learner,added) 1004@5(new,learner,added)
         finish 1 epoch=2           => shard 1 epoch 3 is settled
         get shard/1                => shard 1 epoch 3: 1000@1 1001@2 1002@3 1003@4(new,added) 1004@5(new,added)
         keys tombstone/            =>
         change 1 epoch=3 remove=1000,1001,1002 => shard 1 epoch 4 adds nobody
         get shard/1                => shard 1 epoch 4: 1000@1(old) 1001@2(old) 1002@3(old) 1003@4(old,new,added) 1004@5(old,new,added)
         finish 1 epoch=4           => shard 1 epoch 5 is settled
         keys tombstone/            => tombstone/1/1000 tombstone/1/1001 tombstone/1/1002
         change 1 epoch=5 add=1,2,3 remove=1003,1004 => shard 1 epoch 6 adds 1005 1006 1007
         finish 1 epoch=6           => shard 1 epoch 7 is settled
         finish 1 epoch=6           => shard 1 epoch 7 is settled, nothing changed
         get shard/1                => shard 1 epoch 7: 1005@1(new,added) 1006@2(new,added) 1007@3(new,added)
         get tombstone/1/1004       => 1004 of shard 1 was on node 5",
    );
}

#[test]
fn change_rejects_invalid_requests() {
    let mut script = five(
        "change 9 epoch=1 add=4              => refused: shard 9 is not a shard of this cluster
         change 1 epoch=2 add=4              => refused: epoch mismatch: shard 1 is at epoch 1
         change 1 epoch=1 add=9              => refused: node ID 9 does not exist
         change 1 epoch=1 add=3              => refused: shard 1 already has a replica on node ID 3
         change 1 epoch=1 add=4,4            => refused: shard 1 already has a replica on node ID 4
         change 1 epoch=1 add=3 remove=1002  => refused: shard 1 already has a replica on node ID 3
         change 1 epoch=1 remove=3           => refused: shard 1 has no replica 3
         change 1 epoch=1 remove=1000,1001,1002 => refused: shard 1 would have 0 voters; it needs 1
         finish 9 epoch=1                    => refused: shard 9 is not a shard of this cluster
         finish 1 epoch=1                    => refused: shard 1 has no membership change in progress
         finish 1 epoch=7                    => refused: epoch mismatch: shard 1 is at epoch 1
         get sequence/incarnation            => next 1003",
    );
    script.set_node_state(NodeId(4), NodeState::Draining);
    script.run("change 1 epoch=1 add=4 => refused: node ID 4 is draining or removed and cannot receive replicas");
    script.set_node_state(NodeId(4), NodeState::Removed);
    script.run("change 1 epoch=1 add=4 => refused: node ID 4 is draining or removed and cannot receive replicas");
}

#[test]
fn change_requires_quorum_on_cluster_members() {
    five(
        "register c store=z                  => node 6 created
         change 1 epoch=1 remove=1000        => refused: shard 1 would have no quorum on nodes that are cluster members
         change 1 epoch=1 add=6 remove=1000  => shard 1 epoch 2 adds 1003",
    );
}

#[test]
fn change_in_progress_can_only_abandon_added_replicas() {
    five(
        "change 1 epoch=1 add=4 remove=1002      => shard 1 epoch 2 adds 1003
         change 1 epoch=2 add=5                  => refused: shard 1 has a membership change in progress
         change 1 epoch=2 remove=1001            => refused: shard 1 has a membership change in progress
         change 1 epoch=2 remove=1002            => refused: shard 1 has a membership change in progress
         change 1 epoch=2 add=5 remove=1003,1001 => refused: shard 1 has a membership change in progress
         change 1 epoch=2 add=4 remove=1003      => refused: shard 1 already has a replica on node ID 4
         change 1 epoch=2 add=5 remove=1003      => shard 1 epoch 3 adds 1004
         get shard/1                             => shard 1 epoch 3: 1000@1(old,new) 1001@2(old,new) 1002@3(old) 1003@4(learner,added) 1004@5(new,learner,added)
         keys tombstone/                         =>
         change 1 epoch=3 remove=1004            => shard 1 epoch 4 adds nobody
         finish 1 epoch=2                        => refused: epoch mismatch: shard 1 is at epoch 4
         finish 1 epoch=4                        => shard 1 epoch 5 is settled
         get shard/1                             => shard 1 epoch 5: 1000@1 1001@2
         keys tombstone/                         => tombstone/1/1002 tombstone/1/1003 tombstone/1/1004",
    );
}

fn bundle(script: &Script, sequence: u64) -> TrustBundle {
    let value = script.value(&format!("bundle/{sequence}")).expect("the bundle is there");
    TrustBundle::decode(value).expect("a well-formed bundle")
}

#[test]
fn change_keeps_enough_voters_for_cosigning_threshold() {
    let mut script = five("");
    let first = bundle(&script, 1);
    script.put_bytes("bundle/1", TrustBundle { threshold: Threshold::Fixed(3), ..first }.encode());
    script.run(
        "change 1 epoch=1 remove=1000       => refused: shard 1 would have 2 voters; it needs 3
         change 0 epoch=1 remove=1          => refused: shard 0 would have 2 voters; it needs 3
         change 1 epoch=1 add=4 remove=1000 => shard 1 epoch 2 adds 1003
         change 1 epoch=2 remove=1003       => refused: shard 1 would have 2 voters; it needs 3",
    );
}

#[test]
fn change_of_system_voters_creates_next_bundle() {
    let script = five(
        "change 0 epoch=1 add=4,5           => shard 0 epoch 2 adds 1003 1004
         get bundle/2                       => bundle 2: a@1 b@2 c@3 d@4 e@5
         change 0 epoch=2 remove=1004       => shard 0 epoch 3 adds nobody
         get bundle/3                       => bundle 3: a@1 b@2 c@3 d@4
         finish 0 epoch=3                   => shard 0 epoch 4 is settled
         keys bundle/                       => bundle/1 bundle/2 bundle/3
         change 0 epoch=4 remove=1,2,3      => shard 0 epoch 5 adds nobody
         get bundle/4                       => bundle 4: d@4",
    );
    assert!(
        !bundle(&script, 1).is_lowered_by(&bundle(&script, 2)),
        "the new bundle does not weaken trust"
    );
    five(
        "change 0 epoch=1 add=4,5 remove=1,2,3 => refused: at least one voter of shard 0 must stay
         change 0 epoch=1 add=4,5 remove=1,2   => shard 0 epoch 2 adds 1003 1004",
    );
}

#[test]
fn change_respects_replica_limit() {
    let mut script = five("");
    let value = script.value("shard/1").expect("shard 1");
    let mut shard = ShardEntity::decode(value).expect("a shard");
    for number in shard.replicas.len() as u64..REPLICAS_MAX as u64 {
        let (node, replica_id) = (NodeId(100 + number), ReplicaId(1_000_000 + number));
        shard.replicas.push(ShardReplica { node, replica_id, ..shard.replicas[0] });
    }
    script.put("shard/1", &shard);
    script.run(
        "change 1 epoch=1 add=4 remove=1000 => refused: shard 1 already has the maximum number of replicas",
    );
}

#[test]
fn change_must_be_non_empty_and_bounded() {
    let command = |count: u64| ChangeReplicas {
        shard: ShardId(1),
        epoch: 1,
        add: (0..count).map(NodeId).collect(),
        remove: Vec::new(),
    };
    assert!(command(REPLICAS_MAX as u64).check().is_ok());
    assert!(command(0).check().is_err() && command(REPLICAS_MAX as u64 + 1).check().is_err());
    run("change 1 epoch=1 add=4 => refused: the cluster is not bootstrapped yet");
}

#[test]
fn tombstones_are_removed_only_for_their_own_node() {
    run("found a b c d                 => founded
         shards 2 factor=3             => 2 shards, new: 1 2
         change 1 epoch=1 add=4 remove=1001,1002 => shard 1 epoch 2 adds 1006
         finish 1 epoch=2              => shard 1 epoch 3 is settled
         keys tombstone/               => tombstone/1/1001 tombstone/1/1002
         bury 3 1/1001,1/1002,2/1002   => tombstones of node 3 removed
         keys tombstone/               => tombstone/1/1001
         bury 3 1/1002                 => tombstones of node 3 removed, nothing changed
         bury 2 1/1001                 => tombstones of node 2 removed
         keys tombstone/               => ");
}

const WIPED: &str = "found a b c         => founded
                     shards 2 factor=3   => 2 shards, new: 1 2
                     register c store=z  => node 4 created";

#[test]
fn change_replaces_replica_of_wiped_node() {
    let mut script = Script::new(WIPED);
    script.run(
        "change 1 epoch=1 add=4 remove=1002 => shard 1 epoch 2 adds 1006
         register c store=y                 => node 5 created
         get node/4                         => node 4 c c:1 Removed
         change 1 epoch=2 add=5 remove=1006 => shard 1 epoch 3 adds 1007
         finish 1 epoch=3                   => shard 1 epoch 4 is settled
         get shard/1                        => shard 1 epoch 4: 1000@1 1001@2 1007@5(new,added)
         get shard/2                        => shard 2 epoch 1: 1003@1 1004@2 1005@3
         keys tombstone/                    => tombstone/1/1002 tombstone/1/1006
         keys bundle                        => bundle/1",
    );
}

#[test]
fn replacement_of_system_voter_creates_next_bundle() {
    let mut script = Script::new(WIPED);
    script.run(
        "change 0 epoch=1 add=4 remove=3    => shard 0 epoch 2 adds 1006
         get bundle/2                       => bundle 2: a@1 b@2 c@4
         finish 0 epoch=2                   => shard 0 epoch 3 is settled
         keys bundle/                       => bundle/1 bundle/2
         register c store=y                 => node 5 created
         change 0 epoch=3 add=5 remove=1006 => shard 0 epoch 4 adds 1007
         get bundle/3                       => bundle 3: a@1 b@2 c@5",
    );
    let (first, second) = (bundle(&script, 1), bundle(&script, 2));
    assert!(!first.is_lowered_by(&second), "the new bundle does not weaken trust");
    assert_eq!((second.threshold, second.floor), (Threshold::Majority, 1));
    assert_eq!(second.issued_at, TIME_NS / NS_PER_SECOND);
    assert_eq!(second.expires_at - second.issued_at, BUNDLE_LIFE_SECONDS);
    assert_eq!(second.voters[..2], first.voters[..2]);
    let node = script.value("node/4").expect("node 4");
    let node = NodeEntity::decode(node).expect("a node");
    assert_eq!(second.voters[2].public_key, node.public_key);
}

#[test]
fn bundle_omits_removed_nodes_and_duplicate_names() {
    run("found a b c                     => founded
         register c store=z              => node 4 created
         register d store=d              => node 5 created
         change 0 epoch=1 add=4 remove=2 => shard 0 epoch 2 adds 1000
         get bundle/2                    => bundle 2: a@1 c@4
         finish 0 epoch=2                => shard 0 epoch 3 is settled
         change 0 epoch=3 add=5 remove=3 => shard 0 epoch 4 adds 1001
         get bundle/3                    => bundle 3: a@1 c@4 d@5");
}
