//! The chain of trust bundles in `_system`, in which the voters of each bundle sign a link to the next one.

use ledger_meta_commands::{EntityView, FIRST_BUNDLE};
use ledger_proof::system_entity::{bundle_key, bundle_link_key};
use ledger_proof::{ReadFault, TrustBundle};

/// The sequence number of the first bundle that needs a link but has none; `None` if the chain is complete.
///
/// A quorum recovery of `_system` starts a new chain with an empty link. The bundles before it need no links, and could
/// not get any: their voters are lost, and they name the previous log epoch.
pub(crate) fn first_unlinked(system: &dyn EntityView) -> Result<Option<u64>, ReadFault> {
    let (mut sequence, mut first) = (FIRST_BUNDLE + 1, None);
    while system.get(&bundle_key(sequence))?.is_some() {
        match system.get(&bundle_link_key(sequence))? {
            None => first = first.or(Some(sequence)),
            Some(link) if link.is_empty() => first = None,
            Some(_) => {}
        }
        sequence += 1;
    }
    Ok(first)
}

/// The bundle whose voters must sign the first missing link; `None` if the chain is complete or unreadable.
pub(crate) fn signing_bundle(system: &dyn EntityView) -> Option<TrustBundle> {
    let unlinked = first_unlinked(system).ok()??;
    TrustBundle::decode(&system.get(&bundle_key(unlinked - 1)).ok()??).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The links of the bundles after the first one.
    struct Links(Vec<Option<&'static [u8]>>);

    impl EntityView for Links {
        fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault> {
            let found = (FIRST_BUNDLE + 1..).zip(&self.0).find_map(|(sequence, link)| match key {
                _ if key == bundle_key(sequence) => Some(Vec::new()),
                _ if key == bundle_link_key(sequence) => link.map(<[u8]>::to_vec),
                _ => None,
            });
            Ok(found)
        }

        fn scan(&self, _: &str, _: &mut dyn FnMut(&str, &[u8]) -> bool) -> Result<(), ReadFault> {
            unreachable!("bundles are read by their keys");
        }
    }

    #[test]
    fn bundles_before_a_quorum_recovery_need_no_link() {
        let (proof, recovery): (Option<&[u8]>, Option<&[u8]>) = (Some(b"proof"), Some(b""));
        let first = |links| first_unlinked(&Links(links)).unwrap();
        assert_eq!(first(vec![proof, None, None]), Some(3));
        assert_eq!(first(vec![proof, None, recovery]), None);
        assert_eq!(first(vec![None, recovery, proof, None]), Some(5));
    }
}
