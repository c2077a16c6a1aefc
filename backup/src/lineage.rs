//! Verifies that a snapshot's trust bundle belongs to the same cluster as the user's trust bundle.
//!
//! The blocks of `_system` contain bundle links: proofs with which each voter set endorsed its successor. Following
//! them leads from the trusted bundle to the claimed one. A bundle is never accepted merely because it lists known
//! voters: a forger can copy their public keys, and a former voter may collude.

use ledger_proof::bundle_link::follow_link;
use ledger_proof::system_entity::bundle_link_key;
use ledger_proof::{AppliedOperation, SavedBlock, TrustBundle, VerifiedRead};
use ledger_types::Operation;

/// Chain of trust from a trusted bundle to the bundle that a snapshot claims.
pub(crate) struct Lineage<'a> {
    claimed: &'a TrustBundle,
    newest: TrustBundle,
    is_proved: bool,
}

impl<'a> Lineage<'a> {
    /// Starts from the user's trusted bundle.
    pub(crate) fn new(trusted: &TrustBundle, claimed: &'a TrustBundle) -> Lineage<'a> {
        let is_proved = implies_quorum(claimed, trusted);
        Lineage { claimed, newest: trusted.clone(), is_proved }
    }

    /// Follows the bundle links stored in a block of `_system`. Links are self-authenticating.
    pub(crate) fn follow(&mut self, block: &SavedBlock) {
        let operations = block.transactions.iter().flat_map(|transaction| &transaction.operations);
        for applied in operations {
            if let AppliedOperation::State {
                operation: Operation::SetEntity { key, value, .. },
                ..
            } = applied
                && !self.is_proved
            {
                self.take(key, value);
            }
        }
    }

    fn take(&mut self, key: &str, value: &[u8]) {
        if key != bundle_link_key(self.newest.sequence.saturating_add(1)) {
            return;
        }
        let link = VerifiedRead::decode(value).ok();
        let next = link.and_then(|link| follow_link(&self.newest, &link).ok());
        if let Some(next) = next {
            self.is_proved = next == *self.claimed;
            self.newest = next;
        }
    }

    /// True if the claimed bundle is proved to belong to the same cluster.
    pub(crate) fn is_proved(&self) -> bool {
        self.is_proved
    }
}

/// True if every signing quorum of `bundle` contains a signing quorum of `trusted`.
fn implies_quorum(bundle: &TrustBundle, trusted: &TrustBundle) -> bool {
    let is_known = |key: [u8; 32]| trusted.voters.iter().any(|other| other.public_key == key);
    let outsiders = bundle.voters.iter().filter(|voter| !is_known(voter.public_key)).count();
    trusted.domain == bundle.domain
        && bundle.required(bundle.voters.len())
            >= outsiders + trusted.required(trusted.voters.len())
}

#[cfg(test)]
mod tests {
    use ledger_proof::Threshold;
    use ledger_proof::trust::BundleVoter;
    use ledger_types::NodeId;
    use serde_json::Value;

    use super::*;

    fn bundle(threshold: Threshold, keys: &[u8]) -> TrustBundle {
        let voter = |key: &u8| BundleVoter {
            node: NodeId((*key).into()),
            name: key.to_string(),
            public_key: [*key; 32],
        };
        TrustBundle {
            domain: "a".to_owned(),
            sequence: 1,
            issued_at: 0,
            expires_at: 1,
            system_log_epoch: 1,
            threshold,
            floor: 1,
            max_age_seconds: 1,
            skew_seconds: 1,
            voters: keys.iter().map(voter).collect(),
        }
    }

    #[test]
    fn lineage_rejects_known_keys_mixed_with_unknown_keys() {
        let trusted = bundle(Threshold::Majority, &[1, 2, 3]);
        for (keys, is_same) in [
            (&[1, 2, 3][..], true),
            (&[1, 2][..], true),
            // One of the known voters and the new key could sign anything.
            (&[1, 2, 4][..], false),
            (&[1, 2, 3, 4, 5][..], false),
            (&[1, 4, 5][..], false),
        ] {
            let claimed = bundle(Threshold::Majority, keys);
            assert_eq!(Lineage::new(&trusted, &claimed).is_proved(), is_same, "{keys:?}");
        }
        assert!(!implies_quorum(&bundle(Threshold::Fixed(1), &[1, 2, 3]), &trusted));
        let other = TrustBundle { domain: "b".to_owned(), ..trusted.clone() };
        assert!(!implies_quorum(&other, &trusted));
    }

    #[test]
    fn lineage_follows_bundle_links_to_later_voters() {
        let vectors = include_str!("../../proof/vectors/bundle_link.json");
        let vectors: Vec<Value> = serde_json::from_str(vectors).unwrap();
        let bytes = |value: &Value| hex::decode(value.as_str().unwrap()).unwrap();
        let mut accepted = 0;
        for vector in &vectors {
            let trusted = TrustBundle::decode(&bytes(&vector["bundle"])).unwrap();
            let is_intact = vector["expect"] != "refused";
            let next = match is_intact {
                true => TrustBundle::decode(&bytes(&vector["expect"])).unwrap(),
                false => TrustBundle { sequence: 2, voters: Vec::new(), ..trusted.clone() },
            };
            let mut lineage = Lineage { claimed: &next, newest: trusted, is_proved: false };
            lineage.take("bundle-link/3", &bytes(&vector["link"]));
            assert!(!lineage.is_proved(), "the link is not the next in sequence");
            lineage.take(&bundle_link_key(2), &bytes(&vector["link"]));
            assert_eq!(lineage.is_proved(), is_intact, "{}", vector["name"]);
            accepted += u32::from(is_intact);
        }
        assert!(accepted > 0);
    }
}
