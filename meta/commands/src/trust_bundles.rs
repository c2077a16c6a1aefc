//! Trust bundle rotation: creates the next bundle when the voters of `_system` change, and stores its link.
//!
//! A link proves that the previous bundle's voters signed the new one. It is stored as opaque bytes; proposers and
//! clients verify it.

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_proof::system_entity::{
    NodeEntity, NodeState, ShardEntity, bundle_key, bundle_link_key, node_key,
};
use ledger_proof::trust::{BundleVoter, TrustBundle};

use crate::draft::Draft;
use crate::entity::FIRST_BUNDLE;
use crate::metadata_command::{InvalidCommand, MetadataCommand, Reply, check_range};
use crate::result::{SystemFault, SystemRejection, SystemResult, increment};

/// A trust bundle is valid for ten years of 365 days.
pub(crate) const BUNDLE_LIFE_SECONDS: u64 = 10 * 365 * 24 * 60 * 60;
pub(crate) const NS_PER_SECOND: u64 = 1_000_000_000;

/// Creates the trust bundle with the future voters of `_system`. A removed node that still votes is left out: its key
/// no longer counts, and its name may belong to another node by now.
pub(crate) fn put_next_bundle(
    entity: &ShardEntity,
    draft: &mut Draft<'_>,
) -> Result<(), SystemFault> {
    let newest = draft.newest_bundle()?;
    let mut voters = Vec::new();
    for replica in entity.replicas.iter().filter(|replica| replica.in_new_set) {
        let node: NodeEntity = draft.expect(&node_key(replica.node))?;
        if node.state != NodeState::Removed {
            let NodeEntity { id, name, public_key, .. } = node;
            voters.push(BundleVoter { node: id, name, public_key });
        }
    }
    voters.sort_unstable_by_key(|voter| voter.node);
    let issued_at = draft.time_ns / NS_PER_SECOND;
    let sequence = increment(newest.sequence, "bundle sequence")?;
    let expires_at = issued_at.saturating_add(BUNDLE_LIFE_SECONDS);
    let bundle = TrustBundle { sequence, issued_at, expires_at, voters, ..newest };
    draft.put_bytes(bundle_key(sequence), bundle.encode());
    Ok(())
}

/// Largest link in bytes. One verified read of one key takes a few thousand.
pub const BUNDLE_LINK_BYTES_MAX: usize = 64 * 1024;

/// Stores the proof that the voters of the previous trust bundle signed this one, made while they still vote. The
/// proposer has verified it, and so does every client that follows it.
///
/// Fields: `sequence u64 ‖ link (u32 len)`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreBundleLink {
    /// Sequence number of the proved trust bundle.
    pub sequence: u64,
    /// Verified read of the trust bundle, in its canonical encoding.
    pub link: Vec<u8>,
}

impl MetadataCommand for StoreBundleLink {
    fn check(&self) -> Result<(), InvalidCommand> {
        check_range("bundle link bytes", self.link.len() as u64, 1..=BUNDLE_LINK_BYTES_MAX as u64)
    }

    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.sequence);
        out.bytes_u32(&self.link);
    }

    fn read(reader: &mut Reader<'_>) -> Result<StoreBundleLink, DecodeError> {
        let sequence = reader.u64("bundle sequence")?;
        let link = reader.bytes_u32("bundle link", BUNDLE_LINK_BYTES_MAX)?.to_vec();
        Ok(StoreBundleLink { sequence, link })
    }

    fn plan(&self, draft: &mut Draft<'_>) -> Reply {
        let sequence = self.sequence;
        // The first trust bundle is the clients' root of trust and has no link.
        if sequence <= FIRST_BUNDLE || draft.get_bytes(&bundle_key(sequence))?.is_none() {
            return Err(SystemRejection::UnknownBundle { sequence }.into());
        }
        let key = bundle_link_key(sequence);
        if draft.get_bytes(&key)?.is_none() {
            draft.put_bytes(key, self.link.clone());
        }
        Ok(SystemResult::BundleLinkStored { sequence })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SystemCommand;
    use crate::script::run;

    #[test]
    fn link_is_stored_once_and_only_for_later_bundles() {
        run(
            "link 2 proof         => refused: the cluster is not bootstrapped yet
             found a b c          => founded
             link 1 proof         => refused: trust bundle 1 does not exist or needs no link proof
             link 2 proof         => refused: trust bundle 2 does not exist or needs no link proof
             register c store=z   => node 4 created
             change 0 epoch=1 add=4 remove=3 => shard 0 epoch 2 adds 1000
             link 2 proof         => link of bundle 2
             link 2 other         => link of bundle 2, nothing changed
             get bundle-link/2    => proof
             link 3 proof         => refused: trust bundle 3 does not exist or needs no link proof",
        );
    }

    #[test]
    fn links_are_bounded() {
        let encode = |len| {
            SystemCommand::StoreBundleLink(StoreBundleLink { sequence: 2, link: vec![7; len] })
                .encode()
        };
        assert!(encode(1).is_ok());
        assert!(encode(0).is_err());
        assert!(encode(BUNDLE_LINK_BYTES_MAX + 1).is_err());
        let body = encode(BUNDLE_LINK_BYTES_MAX).expect("the largest link");
        let mut larger = body.clone();
        larger.push(7);
        larger[9..13].copy_from_slice(&(BUNDLE_LINK_BYTES_MAX as u32 + 1).to_be_bytes());
        assert!(matches!(SystemCommand::decode(&larger), Err(DecodeError::TooLong { .. })));
        assert!(SystemCommand::decode(&body).is_ok());
    }
}
