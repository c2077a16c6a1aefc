//! Stores trust bundle links: proofs that the voters of one bundle endorse the next, created before they are replaced.
//!
//! A link is verified before it is stored, because a broken chain can never be repaired once the voters' keys are gone.

use ledger_meta_commands::{StoreBundleLink, SystemCommand};
use ledger_proof::bundle_link::follow_link;
use ledger_proof::system_entity::bundle_key;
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
