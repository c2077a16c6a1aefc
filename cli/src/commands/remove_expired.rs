//! `remove-expired`: removes expired entities from one vault, one namespace or all namespaces.

use clap::Args;
use ledger_client::RemovalScope;
use ledger_types::{VaultId, VaultRef};
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::{output, session, stdio};

/// Ignores the environment's namespace and vault: the target must be explicit.
#[derive(Args, Debug)]
pub(crate) struct RemoveExpiredOptions {
    /// Remove from all vaults of this namespace (ID or name), including its namespace-level entities.
    #[arg(long, short = 'n', required_unless_present = "all", conflicts_with = "all")]
    namespace: Option<String>,
    /// Remove only from this vault of the namespace. Vault 0 holds the namespace-level entities.
    #[arg(long, value_name = "ID", short = 'v', requires = "namespace", conflicts_with = "all")]
    vault: Option<u64>,
    /// Remove from all vaults of all namespaces.
    #[arg(long)]
    all: bool,
}

#[derive(Serialize)]
struct RemovalReport {
    entities: u64,
    vaults: u64,
}

/// Removes all expired entities, with as many requests as needed. Fails if a request neither finishes nor makes
/// progress.
pub(crate) async fn run(
    options: &RemoveExpiredOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let client = session::connect(global).await?;
    let place = match &options.namespace {
        None => RemovalScope::Everything,
        Some(text) => {
            let namespace = session::namespace_to_change(&client, text).await?;
            match options.vault {
                None => RemovalScope::Namespace(namespace),
                Some(number) => RemovalScope::Vault(VaultRef { namespace, vault: VaultId(number) }),
            }
        }
    };
    let mut entities = 0;
    let vaults = loop {
        let removed = client.remove_expired(place).await?;
        entities += removed.expired_count;
        if removed.success {
            break removed.vaults_scanned;
        }
        stdio::complain(&removed.message);
        if removed.expired_count == 0 {
            return Err(Failure::failed(format!(
                "removed {entities} expired entities, but failed to remove the rest"
            )));
        }
    };
    let json = RemovalReport { entities, vaults };
    let facts =
        [("expired entities removed", entities.to_string()), ("vaults", vaults.to_string())];
    output::facts(global.format(), &facts, &json);
    Ok(())
}
