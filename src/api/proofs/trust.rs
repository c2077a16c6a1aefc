//! `GetTrustBundle`: returns the chain of trust bundles and the voters of a shard.
//!
//! Clients do not trust the response itself. Each bundle is verified against its predecessor, and voter sets are only
//! hints until they are read from `_system` with proofs.
//!
//! Voter set: `count u16 ‖ (name length u16 ‖ name ‖ public key 32) repeated`.

use std::sync::atomic::{AtomicBool, Ordering};

use ledger_proof::Writer;
use ledger_proof::system_entity::{bundle_key, bundle_link_key};
use ledger_proto::convert::{Consistency, ids};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::VaultRow;
use ledger_types::access::{AccessScope, Permission};
use ledger_types::{ShardId, VaultRef};
use tonic::{Request, Response};

use crate::api::admin::vaults::known_shard;
use crate::api::service::Api;
use crate::cluster::bundle_link::proof_request;
use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::{Call, ReadTarget, query_failure};

const BUNDLES_MAX: u64 = 64;

impl Api {
    pub(crate) async fn get_trust_bundle(
        &self,
        request: Request<v1::GetTrustBundleRequest>,
    ) -> Result<Response<v1::GetTrustBundleResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::optional_vault_ref(message.namespace_id, message.vault_id)?;
        let voter_sets = match vault {
            None => Vec::new(),
            Some(vault) => {
                call.require(Permission::AnyRole, AccessScope::Cluster)?;
                call.destination(vault, ledger_router::Reach::AnyReplica, 0).await?;
                voter_sets(&call.context, known_shard(&call.context, vault)?)?
            }
        };
        let target = ReadTarget::existing(VaultRef::SYSTEM, Consistency::Linearizable);
        let (from, has_first) = match message.from_sequence {
            0 => (before_first(&call.context), true),
            from => (from, false),
        };
        // Record where the read ran. Checking leadership afterwards would race with a leader change.
        let is_read_here = AtomicBool::new(false);
        let local = |_: &VaultRow, _: &v1::GetTrustBundleRequest| {
            let bundles = stored_bundles(&call, from)?;
            is_read_here.store(true, Ordering::Relaxed);
            Ok(v1::GetTrustBundleResponse { bundles, voter_sets: voter_sets.clone() })
        };
        let replied = call.read(method::GET_TRUST_BUNDLE, target, message, local).await?;
        if !is_read_here.load(Ordering::Relaxed) {
            // The remote node that read the bundles has already added the proofs.
            return Ok(replied);
        }
        let (headers, mut response, extensions) = replied.into_parts();
        // An inclusive range cannot overflow, even if the client sends the maximum sequence number.
        let numbers = from.saturating_add(1)..=u64::MAX;
        // The first bundle has no predecessor, so it is returned without a proof.
        for (number, bundle) in numbers.zip(&mut response.bundles).skip(has_first.into()) {
            *bundle = match stored_link(&call, number)? {
                Some(link) => link,
                None => self.link(&call, number).await?,
            };
        }
        Ok(Response::from_parts(headers, response, extensions))
    }

    /// A verified read of the bundle under the current signed checkpoint of `_system`.
    async fn link(&self, call: &Call, number: u64) -> Result<Vec<u8>, Failure> {
        let request = proof_request(bundle_key(number), call.deadline.check()?);
        Ok(self.verified_get(request).await?.into_inner().package)
    }
}

/// The sequence number preceding the first bundle that a new client needs.
fn before_first(context: &NodeContext) -> u64 {
    context.directory.copy.first_bundle().map_or(0, |first| first.sequence.saturating_sub(1))
}

/// The bundles after `from`, in order, as `_system` stores them.
fn stored_bundles(call: &Call, from: u64) -> Result<Vec<Vec<u8>>, Failure> {
    let mut bundles = Vec::new();
    for number in from.saturating_add(1)..=from.saturating_add(BUNDLES_MAX) {
        let key = bundle_key(number);
        let found = call.context.reader.entity(VaultRef::SYSTEM, &key);
        match found.map_err(query_failure)? {
            Some(entity) => bundles.push(entity.value),
            None => break,
        }
    }
    Ok(bundles)
}

/// Returns the proof stored when the voters changed. It is signed by the previous bundle's voters, whose keys may no
/// longer exist. If none is stored, a new proof is equally valid as long as they are still voters.
fn stored_link(call: &Call, number: u64) -> Result<Option<Vec<u8>>, Failure> {
    let found = call.context.reader.entity(VaultRef::SYSTEM, &bundle_link_key(number));
    let found = found.map_err(query_failure)?;
    // The link is empty if `_system` lost its quorum, so that the previous voters could not sign.
    Ok(found.map(|entity| entity.value).filter(|link| !link.is_empty()))
}

fn voter_sets(context: &NodeContext, shard: ShardId) -> Result<Vec<Vec<u8>>, Failure> {
    let directory = &context.directory.copy;
    let entity = directory.shard(shard);
    let entity =
        entity.ok_or_else(|| Failure::not_ready("the shard is not in the local metadata yet"))?;
    let mut sets = Vec::new();
    for nodes in entity.voter_sets() {
        let mut voters = Vec::with_capacity(nodes.len());
        for node in nodes {
            let entity = directory.node(node);
            let entity =
                entity.ok_or_else(|| Failure::not_ready("a voter is not in the local metadata"))?;
            voters.push((entity.name.clone(), entity.public_key));
        }
        sets.push(encode_voters(&voters));
    }
    Ok(sets)
}

fn encode_voters(voters: &[(String, [u8; 32])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes);
    writer.u16(u16::try_from(voters.len()).expect("a shard has few voters"));
    for (name, public_key) in voters {
        writer.bytes_u16(name.as_bytes());
        writer.raw(public_key);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_set_encoding_matches_documentation() {
        let bytes = encode_voters(&[("n0".to_owned(), [7; 32]), ("n1".to_owned(), [8; 32])]);
        assert_eq!(bytes.len(), 2 + 2 * (2 + 2 + 32));
        assert_eq!(bytes[..6], [0, 2, 0, 2, b'n', b'0']);
        assert_eq!(bytes[6..38], [7; 32]);
    }
}
