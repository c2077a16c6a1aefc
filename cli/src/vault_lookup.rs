//! Resolves a vault argument without the leader of `_system`, for the commands that must work during an outage.

use ledger_client::{Client, Reason};
use ledger_types::{NamespaceId, VaultId, VaultRef};
use tokio::task::JoinSet;

use crate::args::VaultChoice;
use crate::failure::Failure;
use crate::names::{self, NamespaceChoice};
use crate::session;
use crate::status::ClusterStatus;

/// Resolves the vault. Fails if its namespace does not exist.
pub(crate) async fn resolve(
    choice: &VaultChoice,
    client: &Client,
    status: &ClusterStatus,
) -> Result<VaultRef, Failure> {
    let namespace = namespace(client, status, &choice.namespace).await?;
    Ok(VaultRef { namespace, vault: VaultId(choice.vault) })
}

/// Resolves the namespace from any node's metadata cache, so that it works during an outage. All nodes are queried
/// concurrently.
async fn namespace(
    client: &Client,
    status: &ClusterStatus,
    text: &str,
) -> Result<NamespaceId, Failure> {
    let (name, number) = match names::namespace(text) {
        NamespaceChoice::Id(id) => return Ok(id),
        NamespaceChoice::Name(name) => (name, None),
        NamespaceChoice::Either(id) => (text, Some(id)),
    };
    // A node that does not know the name queries the metadata leader, which may be down.
    let client = client.with_deadline(session::NAME_LOOKUP_TIMEOUT);
    let mut requests = JoinSet::new();
    for node in status.reachable_nodes() {
        let (client, address, name) = (client.clone(), node.address.clone(), name.to_owned());
        requests.spawn(async move { client.namespace_at(&address, &name).await });
    }
    let mut last = None;
    while let Some(reply) = requests.join_next().await {
        match reply.expect("asking for a namespace does not panic") {
            Ok(found) => return number.map_or(Ok(found), |id| session::only_one(id, found)),
            Err(error) => {
                let is_final = error.reason() == Some(&Reason::NamespaceNotFound);
                last = Some(error);
                if is_final {
                    break;
                }
            }
        }
    }
    match (number, last) {
        (Some(id), _) => Ok(id),
        (None, Some(error)) => Err(error.into()),
        (None, None) => Err(Failure::failed("no node is reachable")),
    }
}
