//! `BootstrapCluster`: the first block of `_system`. It records the cluster, its initial members, the `_system` shard,
//! the counters that later commands use, and the first trust bundle.
//!
//! The command succeeds at most once.
//!
//! Fields: `cluster id 16 ‖ bootstrapped_at_ns u64 ‖ feature level u32 ‖ replication factor u8 ‖ data shards u32 ‖
//! domain (u16 len) ‖ member count u8 ‖ members` with the fields of `RegisterNode`, strictly ascending by name; then,
//! unless the threshold is a majority of the voters, `0x02 ‖ number of voters u16`.

use std::collections::BTreeSet;

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::system_entity::{
    CLUSTER_KEY, ClusterEntity, SequenceEntity, ShardEntity, ShardReplica, bundle_key, node_key,
    sequence_key, shard_key,
};
use ledger_proof::trust::{BundleVoter, Threshold, TrustBundle};
use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{ClusterId, NodeId, ReplicaId, ShardId, check_name};

use crate::draft::Draft;
use crate::entity::{
    DATA_SHARDS_KEY, FIRST_BUNDLE, FIRST_REPLICA_ID, NAMESPACE_SEQUENCE, NODE_SEQUENCE,
    REPLICA_ID_SEQUENCE, REPLICATION_FACTOR_KEY, SHARD_SEQUENCE, SettingEntity,
};
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range};
use crate::nodes::RegisterNode;
use crate::result::{SystemRejection, SystemResult};
use crate::shards::check_replication_factor;
use crate::trust_bundles::{BUNDLE_LIFE_SECONDS, NS_PER_SECOND};

/// Maximum number of initial members, which are the first voters of `_system`.
pub const INITIAL_MEMBERS_MAX: usize = 7;
/// Maximum age of a cosignature under the first trust bundle, in seconds.
const BUNDLE_MAX_AGE_SECONDS: u64 = 60;
/// How far a cosignature may be ahead of a client's clock under the first trust bundle, in seconds.
const BUNDLE_SKEW_SECONDS: u64 = 10;
/// Tag of a fixed threshold. A majority is not encoded, for compatibility with the original format.
const THRESHOLD_FIXED: u8 = 2;
/// Minimum encoded length of an initial member.
const INITIAL_MEMBER_LEN_MIN: usize = 2 + 16 + 32 + 2 + 2;

/// An initial member of the cluster.
pub type InitialMember = RegisterNode;

/// Creates a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootstrapCluster {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The creation time, Unix nanoseconds.
    pub bootstrapped_at_ns: u64,
    /// The feature level that all initial members support.
    pub feature_level: u32,
    /// Replicas per shard, provided that there are enough nodes.
    pub replication_factor: u8,
    /// Number of data shards to create at bootstrap.
    pub data_shards: u32,
    /// How many voters must cosign a checkpoint. A fixed number is at least 1 and at most the number of voters of
    /// `_system` and of a shard; otherwise no checkpoint could ever be valid.
    pub threshold: Threshold,
    /// The domain that log origins and signer names begin with.
    pub domain: String,
    /// The initial members, strictly ascending by name. The n-th becomes node n and replica ID n of `_system`.
    pub initial_members: Vec<InitialMember>,
}

impl MetadataCommand for BootstrapCluster {
    const NEEDS_CLUSTER: bool = false;

    fn check(&self) -> Result<(), InvalidCommand> {
        check_replication_factor(self.replication_factor)?;
        check_name("domain", &self.domain)?;
        let count = self.initial_members.len();
        check_range("initial members", count as u64, 1..=INITIAL_MEMBERS_MAX as u64)?;
        if let Threshold::Fixed(voters) = self.threshold {
            let max = (count as u64).min(u64::from(self.replication_factor));
            check_range("note threshold", voters.into(), 1..=max)?;
        }
        for initial_member in &self.initial_members {
            initial_member.check()?;
        }
        let stores: BTreeSet<_> =
            self.initial_members.iter().map(|initial_member| initial_member.store_id).collect();
        let keys: BTreeSet<_> =
            self.initial_members.iter().map(|initial_member| initial_member.public_key).collect();
        let ascending = self.initial_members.is_sorted_by(|a, b| a.name < b.name);
        let legal = ascending && stores.len() == count && keys.len() == count;
        if legal { Ok(()) } else { Err(InvalidCommand::InitialMembers) }
    }

    #[expect(clippy::expect_used, reason = "`check` runs first")]
    fn write(&self, out: &mut Writer<'_>) {
        out.raw(&self.cluster.0);
        out.u64(self.bootstrapped_at_ns);
        out.u32(self.feature_level);
        out.u8(self.replication_factor);
        out.u32(self.data_shards);
        out.bytes_u16(self.domain.as_bytes());
        out.u8(u8::try_from(self.initial_members.len()).expect("checked against FOUNDERS_MAX"));
        for initial_member in &self.initial_members {
            initial_member.write(out);
        }
        if let Threshold::Fixed(voters) = self.threshold {
            out.u8(THRESHOLD_FIXED);
            out.u16(voters);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<BootstrapCluster, DecodeError> {
        let cluster = ClusterId(reader.array("cluster id")?);
        let bootstrapped_at_ns = reader.u64("bootstrapped_at_ns")?;
        let feature_level = reader.u32("feature level")?;
        let replication_factor = reader.u8("replication factor")?;
        let data_shards = reader.u32("data shards")?;
        let domain = reader.text_u16("domain", NAME_BYTES_MAX)?.to_owned();
        let count = usize::from(reader.u8("member count")?);
        let limits = (INITIAL_MEMBERS_MAX, INITIAL_MEMBER_LEN_MIN);
        let initial_members = reader.list("member count", count, limits, InitialMember::read)?;
        let threshold = read_threshold(reader)?;
        Ok(BootstrapCluster {
            cluster,
            bootstrapped_at_ns,
            feature_level,
            replication_factor,
            data_shards,
            threshold,
            domain,
            initial_members,
        })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        if let Some(ClusterEntity { id, .. }) = draft.get(CLUSTER_KEY)? {
            return Err(SystemRejection::AlreadyBootstrapped { cluster: id }.into());
        }
        let cluster = ClusterEntity {
            id: self.cluster,
            domain: self.domain.clone(),
            feature_level: self.feature_level,
        };
        draft.put(CLUSTER_KEY.to_owned(), &cluster);
        let mut replicas = Vec::with_capacity(self.initial_members.len());
        for (number, initial_member) in (1u64..).zip(&self.initial_members) {
            draft.put(node_key(NodeId(number)), &initial_member.entity(NodeId(number)));
            replicas.push(ShardReplica::bootstrapping(NodeId(number), ReplicaId(number)));
        }
        let system = ShardEntity { id: ShardId::SYSTEM, epoch: 1, replicas };
        draft.put(shard_key(ShardId::SYSTEM), &system);
        let counters = [
            (NODE_SEQUENCE, (self.initial_members.len() as u64).saturating_add(1)),
            (REPLICA_ID_SEQUENCE, FIRST_REPLICA_ID),
            (NAMESPACE_SEQUENCE, 1),
            (SHARD_SEQUENCE, 1),
        ];
        for (name, next) in counters {
            draft.put(sequence_key(name), &SequenceEntity { next });
        }
        let settings = [
            (REPLICATION_FACTOR_KEY, u64::from(self.replication_factor)),
            (DATA_SHARDS_KEY, u64::from(self.data_shards)),
        ];
        for (key, value) in settings {
            draft.put(key.to_owned(), &SettingEntity { value });
        }
        draft.put_bytes(bundle_key(FIRST_BUNDLE), self.first_bundle().encode());
        Ok(SystemResult::ClusterBootstrapped { cluster: self.cluster })
    }
}

impl BootstrapCluster {
    /// The first trust bundle, with the initial members' keys and the configured threshold.
    fn first_bundle(&self) -> TrustBundle {
        let issued_at = self.bootstrapped_at_ns / NS_PER_SECOND;
        let voters =
            (1u64..).zip(&self.initial_members).map(|(number, initial_member)| BundleVoter {
                node: NodeId(number),
                name: initial_member.name.clone(),
                public_key: initial_member.public_key,
            });
        TrustBundle {
            domain: self.domain.clone(),
            sequence: FIRST_BUNDLE,
            issued_at,
            expires_at: issued_at.saturating_add(BUNDLE_LIFE_SECONDS),
            system_log_epoch: 0,
            threshold: self.threshold,
            floor: 1,
            max_age_seconds: BUNDLE_MAX_AGE_SECONDS,
            skew_seconds: BUNDLE_SKEW_SECONDS,
            voters: voters.collect(),
        }
    }
}

/// Reads the signature threshold, which is the command's last field and is omitted for a majority.
fn read_threshold(reader: &mut Reader<'_>) -> Result<Threshold, DecodeError> {
    let field = "note threshold";
    if reader.remaining() == 0 {
        return Ok(Threshold::Majority);
    }
    match reader.u8(field)? {
        THRESHOLD_FIXED => Ok(Threshold::Fixed(reader.u16(field)?)),
        value => Err(DecodeError::UnknownValue { field, value: value.into() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SystemCommand;
    use crate::script::{Script, TIME_NS, bootstrapped_by, run};

    #[test]
    fn bootstrap_succeeds_only_once() {
        run("found a b c                     => founded
             get cluster                     => cluster c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1 test.ledger level 1
             get node/1                      => node 1 a a:1 Active
             get node/3                      => node 3 c c:1 Active
             get shard/0                     => shard 0 epoch 1: 1@1 2@2 3@3
             get sequence/node               => next 4
             get sequence/incarnation        => next 1000
             get sequence/namespace          => next 1
             get sequence/shard              => next 1
             get setting/replication-factor  => 3
             get setting/data-shards         => 8
             keys shard-                     =>
             found a b c                     => refused: cluster c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1 is already bootstrapped
             found x                         => refused: cluster c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1 is already bootstrapped");
    }

    #[test]
    fn first_bundle_trusts_majority_of_initial_members() {
        let script = Script::new("found a b c => founded");
        let value = script.value("bundle/1").expect("founding writes the bundle");
        let bundle = TrustBundle::decode(value).expect("a well-formed bundle");
        let seconds = TIME_NS / NS_PER_SECOND;
        assert_eq!((bundle.sequence, bundle.issued_at), (1, seconds));
        assert_eq!(bundle.expires_at - bundle.issued_at, 315_360_000);
        assert_eq!((bundle.threshold, bundle.floor), (Threshold::Majority, 1));
        assert_eq!(bundle.required(3), 2);
        assert_eq!((bundle.max_age_seconds, bundle.skew_seconds), (60, 10));
        let voters = bundle.voters.iter().map(|voter| (voter.node.0, voter.name.as_str()));
        assert_eq!(voters.collect::<Vec<_>>(), [(1, "a"), (2, "b"), (3, "c")]);
        assert_eq!(
            bundle.voters[1].public_key,
            bootstrapped_by(&["a", "b"]).initial_members[1].public_key
        );
    }

    #[test]
    fn bootstrap_sets_cosigning_threshold() {
        let with = |threshold| BootstrapCluster { threshold, ..bootstrapped_by(&["a", "b", "c"]) };
        let majority =
            SystemCommand::BootstrapCluster(with(Threshold::Majority)).encode().expect("legal");
        for voters in 1..=3 {
            let found = with(Threshold::Fixed(voters));
            assert_eq!(found.first_bundle().threshold, Threshold::Fixed(voters));
            assert_eq!(found.first_bundle().required(3), usize::from(voters));
            let command = SystemCommand::BootstrapCluster(found);
            let bytes = command.encode().expect("legal");
            assert_eq!(bytes, [&majority[..], &[2, 0, voters as u8]].concat());
            assert_eq!(SystemCommand::decode(&bytes), Ok(command));
        }
        // Decoding rejects an explicitly encoded majority, and truncated, zero or unreachable thresholds.
        for end in [&[1][..], &[2], &[2, 0], &[2, 0, 0], &[2, 0, 4], &[2, 0, 3, 0]] {
            let bytes = [&majority[..], end].concat();
            assert!(SystemCommand::decode(&bytes).is_err(), "{end:?}");
        }
        let field = "note threshold";
        let rejected = |found: BootstrapCluster| SystemCommand::BootstrapCluster(found).encode();
        let out = |max| Err(InvalidCommand::OutOfRange { field, min: 1, max });
        assert_eq!(rejected(with(Threshold::Fixed(0))), out(3));
        assert_eq!(rejected(with(Threshold::Fixed(4))), out(3));
        let few = BootstrapCluster { replication_factor: 2, ..with(Threshold::Fixed(3)) };
        assert_eq!(rejected(few), out(2), "a shard has two voters");
    }

    #[test]
    fn initial_members_must_be_sorted_and_distinct() {
        let rejected = |found: &BootstrapCluster| {
            SystemCommand::BootstrapCluster(found.clone()).encode().is_err()
        };
        assert!(!rejected(&bootstrapped_by(&["a", "b"])));
        for names in [&["b", "a"][..], &["a", "a"], &[], &["a", "b", "c", "d", "e", "f", "g", "h"]]
        {
            assert!(rejected(&bootstrapped_by(names)), "{names:?}");
        }
        let mut same_store = bootstrapped_by(&["a", "b"]);
        same_store.initial_members[1].store_id = same_store.initial_members[0].store_id;
        assert!(rejected(&same_store));
        let mut same_key = bootstrapped_by(&["a", "b"]);
        same_key.initial_members[1].public_key = same_key.initial_members[0].public_key;
        assert!(rejected(&same_key));
        let mut bad_domain = bootstrapped_by(&["a"]);
        bad_domain.domain = "Test/ledger".to_owned();
        assert!(rejected(&bad_domain));
        let mut no_replicas = bootstrapped_by(&["a"]);
        no_replicas.replication_factor = 0;
        assert!(rejected(&no_replicas));
    }
}
