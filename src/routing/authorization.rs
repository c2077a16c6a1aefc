//! Authorization checks that handlers apply to a call once its message is decoded.
//!
//! The checks use the call's permit. A call without a permit passes them: authorization is disabled, or the request
//! comes from another node. Client secrets are checked either way.

use ledger_proto::convert::ids::{CLIENT_SECRET, may_use_client};
use ledger_proto::method::ScopedRequest;
use ledger_types::VaultRef;
use ledger_types::access::{AccessScope, Permission};
use tonic::metadata::AsciiMetadataValue;

use super::call::Call;
use super::permit::is_namespace_key;
use crate::error::Failure;

impl Call {
    /// Errors unless the sender has the method's permission for the scope of the message.
    pub(crate) fn check_permission(&self, message: &impl ScopedRequest) -> Result<(), Failure> {
        let permit = self.permit.as_ref();
        permit.map_or(Ok(()), |permit| permit.check(&self.context, message.access_scope()))
    }

    /// Errors unless the sender has `permission` for `scope`, in addition to the method's own permission.
    pub(crate) fn require(
        &self,
        permission: Permission,
        scope: AccessScope,
    ) -> Result<(), Failure> {
        let permit = self.permit.as_ref();
        permit.map_or(Ok(()), |permit| permit.with(permission).check(&self.context, scope))
    }

    /// Errors unless the sender may have proofs of these entities of `_system`.
    pub(crate) async fn check_system_keys(
        &self,
        keys: &[&str],
        at_height: Option<u64>,
    ) -> Result<(), Failure> {
        let Some(permit) = &self.permit else { return Ok(()) };
        let check = || permit.check_system_keys(&self.context, keys, at_height);
        match check() {
            // The local metadata may not have a recent rename yet.
            Err(_) if keys.iter().any(|key| is_namespace_key(key)) => {
                self.refresh(VaultRef::SYSTEM).await?;
                check()
            }
            checked => checked,
        }
    }

    /// Rejects a client ID that is bound to a secret, unless the request carries that secret.
    pub(crate) fn check_client(&self, client: &str) -> Result<(), Failure> {
        let secret = self.metadata.get(CLIENT_SECRET).map(AsciiMetadataValue::as_encoded_bytes);
        match may_use_client(client, secret) {
            true => Ok(()),
            false => Err(Failure::WrongClientSecret),
        }
    }
}
