//! Follows the chain of trust bundles: each is an entity of `_system`, proved under its predecessor.

use ledger_types::{StateKey, VaultRef};

use crate::block_proof::{ReadHeight, Trust, VerifyError};
use crate::system_entity::bundle_key;
use crate::trust::{TimeRule, TrustBundle};
use crate::verified_read::{ReadRequest, VerifiedRead, VerifiedValue};
use crate::voter_search::log_origin;

/// Verifies that `link` proves the bundle after `bundle`, and returns it. Signature times and the old bundle's expiry
/// are not checked, because only the last bundle of the chain has to be current. A bundle that requires fewer
/// signatures than its predecessor is rejected.
pub fn follow_link(bundle: &TrustBundle, link: &VerifiedRead) -> Result<TrustBundle, VerifyError> {
    let expected = bundle.sequence.saturating_add(1);
    let not_next = VerifyError::NotTheNextBundle { expected };
    let Some(value) = system_entity(bundle, &bundle_key(expected), link)? else {
        return Err(not_next);
    };
    let next = TrustBundle::decode(&value)?;
    if next.sequence != expected || next.domain != bundle.domain {
        return Err(not_next);
    }
    if bundle.is_lowered_by(&next) {
        return Err(VerifyError::LoweredRule { sequence: next.sequence });
    }
    Ok(next)
}

/// Verifies a read of one `_system` entity against the voters of `bundle`, ignoring signature times. Returns the
/// entity's value, or `None` if it is proved absent.
pub fn system_entity(
    bundle: &TrustBundle,
    key: &str,
    reply: &VerifiedRead,
) -> Result<Option<Vec<u8>>, VerifyError> {
    let origin = log_origin(bundle, VaultRef::SYSTEM, bundle.system_log_epoch);
    let key = StateKey::entity(key);
    let at = ReadHeight::Latest { min_height: 0 };
    let request = ReadRequest { origin: &origin, at, keys: std::slice::from_ref(&key) };
    let voters = [bundle.system_voters()];
    let trust = Trust { bundle, voters: &voters, times: TimeRule::Any, memory: None };
    match reply.verify(&request, &trust, None)?.values.pop() {
        Some(VerifiedValue::Present { value, .. }) => Ok(Some(value)),
        _ => Ok(None),
    }
}
