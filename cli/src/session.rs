//! Builds a client from the global options, and resolves the vault that a command uses.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ledger_client::{
    BUNDLE_BYTES_MAX, Client, ClientConfig, Consistency, Reason, TrustSource, read_bundle,
};
use ledger_proof::TrustBundle;
use ledger_types::{NamespaceId, VaultId, VaultRef};

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::names::{self, NamespaceChoice, VaultName};
use crate::{files, stdio};

/// Timeout for checking whether a numeric ID is also a namespace name.
pub(crate) const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Builds the client configuration from the global options.
pub(crate) fn config(global: &GlobalOptions) -> ClientConfig {
    let mut config = ClientConfig::new(global.addresses.clone());
    config.trust = match (&global.trust_bundle, global.trust_on_first_use) {
        (Some(bundle), _) => TrustSource::Bundle(bundle.clone()),
        (None, true) => TrustSource::FirstUse,
        (None, false) => TrustSource::Pinned,
    };
    config.state_dir = global.state_dir.clone().or_else(default_state_dir);
    if config.state_dir.is_none() && global.trust.is_some() {
        stdio::complain(
            "ledger-cli: checkpoints are not stored, so a rollback of the history cannot be detected: specify --state-dir",
        );
        config.forgets_checkpoints = true;
    }
    config.tls_dir.clone_from(&global.tls_dir);
    config.deadline = global.deadline;
    if let Some(client_id) = &global.client_id {
        config.client_id.clone_from(client_id);
    }
    config
}

/// Reads a trust file. Fails if it is unreadable or not a valid trust bundle.
pub(crate) fn read_trust_file(path: &Path) -> Result<TrustBundle, Failure> {
    let bytes = files::read(path, BUNDLE_BYTES_MAX).map_err(|error| Failure::file(path, &error))?;
    let bundle = TrustBundle::decode(&bytes);
    bundle.map_err(|error| Failure::failed(format!("{} is corrupt: {error}", path.display())))
}

pub(crate) async fn connect(global: &GlobalOptions) -> Result<Client, Failure> {
    Ok(Client::connect(config(global)).await?)
}

/// Connects, and resolves the vault without verification. Commands that verify use `verified::open`.
pub(crate) async fn open(
    global: &GlobalOptions,
    choice: &VaultChoice,
) -> Result<(Client, VaultRef), Failure> {
    let client = connect(global).await?;
    let namespace = namespace(&client, &choice.namespace).await?;
    Ok((client, VaultRef { namespace, vault: VaultId(choice.vault) }))
}

/// Connects and resolves the vault, for a command that modifies it.
pub(crate) async fn open_to_change(
    global: &GlobalOptions,
    choice: &VaultChoice,
) -> Result<(Client, VaultRef), Failure> {
    let client = connect(global).await?;
    let namespace = namespace_to_change(&client, &choice.namespace).await?;
    Ok((client, VaultRef { namespace, vault: VaultId(choice.vault) }))
}

/// The consistency of reads with or without `--linearizable`.
pub(crate) fn consistency(linearizable: bool) -> Consistency {
    if linearizable { Consistency::Linearizable } else { Consistency::Eventual }
}

/// The default directory for checkpoints: in the user's state directory, if there is one.
fn default_state_dir() -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|p| p.is_absolute());
    let base = absolute("XDG_STATE_HOME");
    let base = base.or_else(|| absolute("HOME").map(|home| home.join(".local/state")));
    base.map(|base| base.join("ledger"))
}

/// Resolves a namespace argument. Fails if it is the ID of one namespace and the name of another. If name lookup is
/// unavailable, a number is treated as an ID, so that its vaults can still be read.
pub(crate) async fn namespace(client: &Client, text: &str) -> Result<NamespaceId, Failure> {
    match names::namespace(text) {
        NamespaceChoice::Id(id) => Ok(id),
        NamespaceChoice::Name(name) => Ok(client.namespace_by_name(name).await?.id),
        NamespaceChoice::Either(id) => {
            match client.with_deadline(NAME_LOOKUP_TIMEOUT).namespace_by_name(text).await {
                Ok(named) => only_one(id, named.id),
                Err(_) => Ok(id),
            }
        }
    }
}

/// Resolves a namespace argument for a command that modifies data. Fails if name lookup is unavailable.
pub(crate) async fn namespace_to_change(
    client: &Client,
    text: &str,
) -> Result<NamespaceId, Failure> {
    let NamespaceChoice::Either(id) = names::namespace(text) else {
        return namespace(client, text).await;
    };
    match client.namespace_by_name(text).await {
        Ok(named) => only_one(id, named.id),
        Err(error) if error.reason() == Some(&Reason::NamespaceNotFound) => Ok(id),
        Err(error) => {
            let failure = Failure::from(error);
            let advice = format!("if {id} is the namespace's ID and not its name, specify id:{id}");
            Err(Failure::failed(format!("{}; {advice}", failure.message())))
        }
    }
}

/// Resolves vaults that a command changes.
pub(crate) async fn vaults_to_change(
    client: &Client,
    names: &[VaultName],
) -> Result<Vec<VaultRef>, Failure> {
    let mut vaults = Vec::with_capacity(names.len());
    for VaultName { namespace, vault } in names {
        let namespace = namespace_to_change(client, namespace).await?;
        vaults.push(VaultRef { namespace, vault: *vault });
    }
    Ok(vaults)
}

/// Returns `id`, unless it is also the name of another namespace.
pub(crate) fn only_one(id: NamespaceId, named: NamespaceId) -> Result<NamespaceId, Failure> {
    if id == named {
        return Ok(id);
    }
    Err(Failure::usage(format!(
        "{id} is the ID of one namespace and the name of namespace {named}: specify id:{id} or name:{id}"
    )))
}

/// Returns the bundle from `--trust`, or the pinned bundle. Works offline.
pub(crate) fn bundle_from_files(global: &GlobalOptions) -> Result<TrustBundle, Failure> {
    let config = config(global);
    let path = match (config.trust, config.state_dir) {
        (TrustSource::Bundle(bundle), _) => return Ok(bundle),
        (_, Some(directory)) => directory.join(ledger_client::PINNED_BUNDLE_FILE),
        (_, None) => return Err(Failure::failed("specify a trust file with --trust")),
    };
    let bundle = read_bundle(&path)?;
    let missing = format!("{}: no such file; specify a trust file with --trust", path.display());
    bundle.ok_or_else(|| Failure::failed(missing))
}
