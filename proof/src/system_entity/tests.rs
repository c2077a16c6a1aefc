//! Tests of `_system` keys and shard membership. Value encodings are covered by the golden vectors.

use super::*;

fn replica(number: u64, in_old_set: bool, in_new_set: bool) -> ShardReplica {
    let (node, replica_id) = (NodeId(number), ReplicaId(number * 10));
    let role = ReplicaRole::Voter;
    ShardReplica { node, replica_id, role, in_old_set, in_new_set, is_added: false }
}

fn added(number: u64) -> ShardReplica {
    ShardReplica { role: ReplicaRole::Learner, is_added: true, ..replica(number, false, true) }
}

#[test]
fn voter_sets_include_both_during_membership_change() {
    let settled = vec![replica(1, false, true), replica(2, false, true)];
    let settled = ShardEntity { id: ShardId(1), epoch: 1, replicas: settled };
    assert_eq!(settled.voter_sets(), [[NodeId(1), NodeId(2)]]);
    let changing = vec![replica(1, true, true), replica(2, true, false), replica(3, false, true)];
    let changing = ShardEntity { id: ShardId(1), epoch: 2, replicas: changing };
    let sets = [[NodeId(1), NodeId(3)], [NodeId(1), NodeId(2)]];
    assert_eq!(changing.voter_sets(), sets);
}

#[test]
fn replica_sets_are_encoded_as_three_bits() {
    let shard = |replica| ShardEntity { id: ShardId(1), epoch: 2, replicas: vec![replica] };
    let last = |replica| shard(replica).encode().pop();
    assert_eq!(last(replica(1, true, false)), Some(1));
    assert_eq!(last(replica(1, true, true)), Some(3));
    assert_eq!(last(replica(1, false, true)), Some(2), "founding replicas keep their bytes");
    assert_eq!(last(added(1)), Some(6));
    assert_eq!(ShardEntity::decode(&shard(added(1)).encode()), Ok(shard(added(1))));
    let mut unknown = shard(added(1)).encode();
    *unknown.last_mut().expect("a value has bytes") = 8;
    let error = DecodeError::UnknownValue { field: "replica sets", value: 8 };
    assert_eq!(ShardEntity::decode(&unknown), Err(error));
}

#[test]
fn incoming_learner_is_in_new_voter_set() {
    let replicas =
        vec![replica(1, true, true), replica(2, true, true), replica(3, true, false), added(4)];
    let shard = ShardEntity { id: ShardId(1), epoch: 2, replicas };
    let sets = [[NodeId(1), NodeId(2), NodeId(4)], [NodeId(1), NodeId(2), NodeId(3)]];
    assert_eq!(shard.voter_sets(), sets);
    assert_eq!(shard.leaving().map(|replica| replica.node.0).collect::<Vec<_>>(), [3]);
    assert_eq!(shard.incoming().map(|replica| replica.node.0).collect::<Vec<_>>(), [4]);
    assert_eq!(shard.replica_on(NodeId(3)).map(|replica| replica.replica_id.0), Some(30));
}

#[test]
fn keys_match_specification() {
    assert_eq!(node_key(NodeId(7)), "node/7");
    assert_eq!(shard_key(ShardId(0)), "shard/0");
    assert_eq!(vault_key(VaultRef::new(1, 2)), "vault/1/2");
    assert_eq!(bundle_key(3), "bundle/3");
    assert_eq!(bundle_link_key(3), "bundle-link/3");
    assert_eq!(tombstone_key(ShardId(2), ReplicaId(1001)), "tombstone/2/1001");
    assert_eq!(namespace_key(NamespaceId(4)), "namespace/4");
    assert_eq!(namespace_name_key("acme"), "namespace-name/acme");
    assert_eq!(sequence_key("node"), "sequence/node");
}

#[test]
fn recovery_encoding_is_stable() {
    let (shard, replica_id) = (ShardId(2), ReplicaId(1003));
    let entity = RecoveryEntity { shard, replica_id, epoch: 4, log_epoch: 5 };
    let bytes = entity.encode();
    let numbers = [2_u64, 1003, 4, 5].map(u64::to_be_bytes).concat();
    assert_eq!(bytes, [&[1], &numbers[..]].concat());
    assert_eq!(RecoveryEntity::decode(&bytes), Ok(entity));
    assert!(RecoveryEntity::decode(&[&bytes[..], &[0]].concat()).is_err());
    assert_eq!(recovery_key(shard), "recovery/2");
}
