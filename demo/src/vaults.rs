//! Creates vaults for the demo and the tests, retrying on unknown outcomes. A vault is never returned to two callers.

use ledger_client::{Client, ClientError};
use ledger_proof::BlockHeader;
use ledger_types::{NamespaceId, VaultRef};

const ATTEMPTS_MAX: usize = 20;

/// Creates a vault for exclusive use by the caller. After an unknown outcome it creates another one, so the namespace
/// may end up with an unused vault. Fails with the error of the last attempt.
pub async fn make_vault(
    client: &Client,
    namespace: NamespaceId,
) -> Result<(VaultRef, BlockHeader), ClientError> {
    for _ in 1..ATTEMPTS_MAX {
        match client.create_vault(namespace).await {
            Err(error) if error.outcome_unknown() => {}
            made => return made,
        }
    }
    client.create_vault(namespace).await
}
