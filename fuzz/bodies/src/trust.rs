//! Trust bundles, and the `_system` entities that a client's trust depends on.

use ledger_client::{SavedProof, VerifiedProof};
use ledger_proof::genesis::GenesisPromise;
use ledger_proof::note::KnownSigner;
use ledger_proof::system_entity::{
    ClusterEntity, NamespaceEntity, NamespaceNameEntity, NodeEntity, SequenceEntity, ShardEntity,
    SystemEntity, TombstoneEntity, VaultEntity,
};
use ledger_proof::trust::BundleVoter;
use ledger_proof::{
    Checkpoint, NodeKey, Origin, SignedNote, Threshold, TimeRule, TrustBundle, note,
};
use ledger_types::{Digest, NodeId, VaultRef};

use crate::{DecodeOutcome, canonical};

/// Returns the trust bundle that verifies the corpus samples: three nodes of `test.ledger`.
pub(crate) fn sample_bundle() -> TrustBundle {
    let voter = |number: u8| BundleVoter {
        node: NodeId(number.into()),
        name: format!("n{number}"),
        public_key: NodeKey::from_seed(&[number; 32]).public_key(),
    };
    TrustBundle {
        domain: "test.ledger".to_owned(),
        sequence: 1,
        issued_at: 1_899_999_000,
        expires_at: 1_900_001_000,
        system_log_epoch: 0,
        threshold: Threshold::Majority,
        floor: 1,
        max_age_seconds: 300,
        skew_seconds: 10,
        voters: (1..=3).map(voter).collect(),
    }
}

/// Returns the signers of the sample trust bundle.
pub(crate) fn sample_signers() -> Vec<KnownSigner> {
    let bundle = sample_bundle();
    let signer = |voter: &BundleVoter| KnownSigner {
        name: note::cosigner_name(&bundle.domain, &voter.name),
        public_key: voter.public_key,
    };
    bundle.voters.iter().map(signer).collect()
}

/// Fuzzes the decoding of the genesis that the initial members exchange during bootstrap.
pub(crate) fn genesis(input: &[u8]) -> DecodeOutcome {
    let outcome = canonical(input, GenesisPromise::decode, GenesisPromise::encode);
    if let Ok(genesis) = GenesisPromise::decode(input) {
        let numbers =
            genesis.numbered().map(|(node, _, initial_member)| (Some(node), initial_member.store));
        for (node, store) in numbers {
            assert_eq!(
                genesis.node_of(store),
                node,
                "an initial member is identified by its store ID"
            );
        }
    }
    outcome
}

pub(crate) fn trust_bundle(input: &[u8]) -> DecodeOutcome {
    let outcome = canonical(input, TrustBundle::decode, TrustBundle::encode);
    if let Ok(bundle) = TrustBundle::decode(input) {
        for voters in [0, 1, 5, usize::MAX] {
            assert!(bundle.required(voters) >= 1, "a bundle must require at least one signature");
        }
        let origin =
            Origin { domain: bundle.domain.clone(), vault: VaultRef::SYSTEM, log_epoch: 0 };
        let checkpoint = Checkpoint { origin, size: 1, root: Digest([7; 32]) };
        let unsigned = SignedNote::new(&checkpoint, Vec::new());
        for times in [0, 1_900_000_000, u64::MAX].map(TimeRule::Now) {
            let counted = bundle.count(&unsigned, &[bundle.system_voters()], times);
            assert!(counted.is_err(), "accepted an unsigned checkpoint");
        }
        let _ = sample_bundle().is_lowered_by(&bundle);
        let _ = bundle.is_lowered_by(&sample_bundle());
    }
    outcome
}

/// Fuzzes the decoding of a saved proof, and verifies the proof against a trust bundle.
pub(crate) fn saved_proof(input: &[u8]) -> DecodeOutcome {
    let outcome = canonical(input, SavedProof::decode, SavedProof::encode);
    if let Ok(proof) = SavedProof::decode(input) {
        let bundle = sample_bundle();
        for times in [TimeRule::Any, TimeRule::Now(1_900_000_000)] {
            if let Ok(VerifiedProof::Values(checked)) = proof.verify(&bundle, times) {
                assert_eq!(
                    checked.keys.len(),
                    checked.proved.values.len(),
                    "one value for each key"
                );
            }
        }
    }
    outcome
}

fn entity<T: SystemEntity + PartialEq + std::fmt::Debug>(input: &[u8]) -> DecodeOutcome {
    canonical(input, T::decode, T::encode)
}

/// Fuzzes the decoding of `_system` entities. The first input byte selects the entity type.
pub(crate) fn system_entity(input: &[u8]) -> DecodeOutcome {
    let Some((kind, value)) = input.split_first() else { return DecodeOutcome::Rejected };
    match kind {
        0 => entity::<ClusterEntity>(value),
        1 => entity::<NamespaceEntity>(value),
        2 => entity::<NamespaceNameEntity>(value),
        3 => entity::<NodeEntity>(value),
        4 => entity::<SequenceEntity>(value),
        5 => {
            if let Ok(shard) = ShardEntity::decode(value) {
                let _ = (
                    shard.is_changing(),
                    shard.leaving().count(),
                    shard.incoming().count(),
                    shard.voter_sets(),
                );
            }
            entity::<ShardEntity>(value)
        }
        6 => entity::<TombstoneEntity>(value),
        7 => entity::<VaultEntity>(value),
        _ => DecodeOutcome::Rejected,
    }
}
