//! Stores trust bundle links: proofs that the voters of one bundle endorse the next, created before they are replaced.
//!
//! A link is verified before it is stored, because a broken chain can never be repaired once the voters' keys are gone.

use ledger_meta_commands::{EntityView, FIRST_BUNDLE, StoreBundleLink, SystemCommand};
use ledger_proof::bundle_link::follow_link;
use ledger_proof::system_entity::{bundle_key, bundle_link_key};
use ledger_proof::{DecodeError, ReadFault, TrustBundle, VerifiedRead, VerifyError};
use thiserror::Error;

use super::action::{Request, Response};
use super::operation::{Context, Poll};
use super::propose::update_metadata;
use super::view::NodeView;

/// Why a link is invalid.
#[derive(Debug, Error)]
pub(super) enum LinkError {
    #[error("failed to read trust bundles: {0}")]
    Read(#[from] ReadFault),
    #[error("the trust bundle or its predecessor does not exist")]
    NoBundle,
    #[error("malformed trust bundle or link: {0}")]
    Malformed(#[from] DecodeError),
    #[error(transparent)]
    Rejected(#[from] VerifyError),
    #[error("the trust bundle in the link proof does not match the metadata")]
    OtherBundle,
}

/// The first bundle in the local replica that needs a link but has none; `None` if the chain is complete.
pub(super) fn first_unlinked(node: &dyn NodeView) -> Result<Option<u64>, ReadFault> {
    first_unlinked_in(node.system())
}

/// A quorum recovery of `_system` starts a new chain with an empty link. The bundles before it need no links, and could
/// not get any: their voters are lost, and they name the previous log epoch.
fn first_unlinked_in(system: &dyn EntityView) -> Result<Option<u64>, ReadFault> {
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

/// Checks that a client that trusts the previous bundle can follow the link to this one without user consent.
pub(super) fn check_link(node: &dyn NodeView, sequence: u64, link: &[u8]) -> Result<(), LinkError> {
    let bundle = |sequence| -> Result<TrustBundle, LinkError> {
        let value = node.system().get(&bundle_key(sequence))?.ok_or(LinkError::NoBundle)?;
        Ok(TrustBundle::decode(&value)?)
    };
    let previous = bundle(sequence.checked_sub(1).ok_or(LinkError::NoBundle)?)?;
    let expected = bundle(sequence)?;
    let next = follow_link(&previous, &VerifiedRead::decode(link)?)?;
    if next == expected { Ok(()) } else { Err(LinkError::OtherBundle) }
}

/// Creates, verifies and stores the link to a bundle. Must be called on the leader of `_system`.
pub(super) fn store_link(cx: &mut Context<'_>, sequence: u64) -> Poll<Result<(), String>> {
    let failed = |error: String| format!("failed to link trust bundle {sequence}: {error}");
    let link = match cx.request(Request::ProveBundle(sequence))? {
        Response::Proof(proof) => try_ok!(proof.map_err(failed)),
        other => panic!("unexpected response to a proof request: {other:?}"),
    };
    let check = |node: &dyn NodeView| check_link(node, sequence, &link);
    try_ok!(cx.read(|node| check(node).map_err(|error| failed(error.to_string()))));
    let command = SystemCommand::StoreBundleLink(StoreBundleLink { sequence, link });
    Ok(update_metadata(cx, &command)?.map(drop))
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
        let first = |links| first_unlinked_in(&Links(links)).unwrap();
        assert_eq!(first(vec![proof, None, None]), Some(3));
        assert_eq!(first(vec![proof, None, recovery]), None);
        assert_eq!(first(vec![None, recovery, proof, None]), Some(5));
    }
}
