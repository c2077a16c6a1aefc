//! `access`: manages roles, and enables or disables authorization.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ledger_client::Client;
use ledger_proto::convert::ids;
use ledger_proto::v1;
use ledger_types::access::{AccessScope, Role};
use ledger_types::{VaultId, VaultRef};
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::time::{self, Timestamp};
use crate::{output, session};

const COLUMNS: &[&str] = &["identity", "role", "on", "until", "granted by"];

commands! {
    AccessCommand {
        /// Grant a role to an identity, for the whole cluster, a namespace or a vault.
        ///
        /// An identity is cert: followed by the first URI in the client certificate, or by its first DNS name if it has
        /// no URI. The identity plaintext stands for all clients without a certificate.
        [
            "ledger-admin access grant admin cert:ann.example",
            "ledger-admin access grant writer cert:engine.example -n acme -v 1",
        ]
        Grant(GrantOptions) => grant,
        /// Revoke a role from an identity.
        ["ledger-admin access remove cert:engine.example -n acme -v 1"]
        Remove(RemoveOptions) => remove,
        /// List all granted roles.
        ["ledger-admin access list"]
        List(AccessOptions) => list,
        /// Show your identity and roles.
        #[command(name = "whoami")]
        ["ledger-admin access whoami --tls certs/admin"]
        WhoAmI(AccessOptions) => who_am_i,
        /// Enable authorization: requests then require a granted role.
        ["ledger-admin access enable --tls certs/admin"]
        Enable(AccessOptions) => enable,
        /// Disable authorization: any client that can connect has full access.
        ["ledger-admin access disable --tls certs/admin"]
        Disable(AccessOptions) => disable,
    }
}

/// Connection options of the `access` commands.
#[derive(Args, Debug)]
pub(crate) struct AccessOptions {
    /// Connect through the admin socket in this data directory of a local node. The socket grants full access.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

impl AccessOptions {
    /// Returns a client for the cluster, or for the admin socket of a local node.
    fn client(&self, global: &GlobalOptions) -> Result<Client, Failure> {
        let mut config = session::config(global);
        if let Some(directory) = &self.data_dir {
            let socket = directory.join("admin.sock");
            // Fail early with a precise error: no node is running, or the user cannot access its directory.
            std::fs::metadata(&socket).map_err(|error| Failure::file(&socket, &error))?;
            config.addresses = vec![format!("unix:{}", socket.display())];
        }
        // Connecting requests the cluster status, which not every identity may read.
        Ok(Client::unconnected(config)?)
    }
}

/// Scope of a role.
#[derive(Args, Debug)]
pub(crate) struct ScopeOptions {
    /// Limit the role to this namespace (ID or name).
    #[arg(long, short = 'n')]
    namespace: Option<String>,
    /// Limit the role to this vault of the namespace.
    #[arg(long, value_name = "ID", short = 'v', requires = "namespace")]
    vault: Option<u64>,
}

impl ScopeOptions {
    async fn resolve(&self, client: &Client) -> Result<AccessScope, Failure> {
        let Some(namespace) = &self.namespace else { return Ok(AccessScope::Cluster) };
        let namespace = session::namespace_to_change(client, namespace).await?;
        Ok(match self.vault.map(VaultId) {
            None => AccessScope::Namespace(namespace),
            Some(vault) => AccessScope::Vault(VaultRef { namespace, vault }),
        })
    }
}

#[derive(Args, Debug)]
pub(crate) struct GrantOptions {
    /// The role: reader, writer, auditor, operator or admin.
    role: Role,
    /// The identity to grant it to: cert:NAME or plaintext.
    identity: String,
    #[command(flatten)]
    scope: ScopeOptions,
    /// Lifetime of the grant, such as 12h [default: until it is removed].
    #[arg(long = "for", value_name = "DURATION", value_parser = time::duration)]
    lasts: Option<Duration>,
    #[command(flatten)]
    access: AccessOptions,
}

#[derive(Serialize)]
struct GrantOutput<'a> {
    identity: &'a str,
    role: &'a str,
    on: String,
    expires_at: Option<Timestamp>,
}

async fn grant(options: &GrantOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = options.access.client(global)?;
    let scope = options.scope.resolve(&client).await?;
    let expires_at = match options.lasts {
        Some(lasts) => (time::unix_time()? + lasts).as_secs(),
        None => 0,
    };
    let grant = v1::Grant {
        identity: options.identity.clone(),
        role: i32::from(options.role as u8),
        namespace_id: scope.namespace().map(Into::into),
        vault_id: scope.vault().map(Into::into),
        expires_at,
        granted_by: String::new(),
    };
    client.set_grant(grant).await?;
    let (role, identity) = (options.role.name(), &options.identity);
    let facts =
        [("identity", identity.clone()), ("role", role.to_owned()), ("on", scope.to_string())];
    let json = GrantOutput {
        identity,
        role,
        on: scope.to_string(),
        expires_at: Timestamp::of_expiry(expires_at),
    };
    output::facts(global.format(), &facts, &json);
    Ok(())
}

#[derive(Args, Debug)]
pub(crate) struct RemoveOptions {
    /// The identity whose role is revoked.
    identity: String,
    #[command(flatten)]
    scope: ScopeOptions,
    #[command(flatten)]
    access: AccessOptions,
}

#[derive(Serialize)]
struct RevokeOutput<'a> {
    removed: &'a str,
    on: String,
}

async fn remove(options: &RemoveOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let client = options.access.client(global)?;
    let scope = options.scope.resolve(&client).await?;
    client.remove_grant(&options.identity, scope).await?;
    let facts = [("removed", options.identity.clone()), ("on", scope.to_string())];
    let json = RevokeOutput { removed: &options.identity, on: scope.to_string() };
    output::facts(global.format(), &facts, &json);
    Ok(())
}

#[derive(Serialize)]
struct GrantList {
    authorization_enabled: bool,
    grants: Vec<Grant>,
}

async fn list(options: &AccessOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let found = options.client(global)?.grants().await?;
    let json = GrantList {
        authorization_enabled: found.is_closed,
        grants: found.grants.iter().map(Grant::from_proto).collect(),
    };
    output::rows(global.format(), COLUMNS, json.grants.iter().map(Grant::row).collect(), &json);
    if !found.is_closed {
        crate::stdio::complain("authorization is disabled: all clients have full access");
    }
    Ok(())
}

#[derive(Serialize)]
struct Caller {
    identity: String,
    authorization_enabled: bool,
    grants: Vec<Grant>,
}

async fn who_am_i(options: &AccessOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let caller = options.client(global)?.caller().await?;
    let roles: Vec<String> =
        caller.grants.iter().map(|grant| format!("{} on {}", role(grant), scope(grant))).collect();
    let may = match (caller.is_closed, caller.identity.as_str(), roles.is_empty()) {
        (false, ..) => "everything: authorization is disabled".to_owned(),
        (true, "local", _) => "everything".to_owned(),
        (true, _, true) => "nothing".to_owned(),
        (true, _, false) => roles.join(", "),
    };
    let json = Caller {
        identity: caller.identity.clone(),
        authorization_enabled: caller.is_closed,
        grants: caller.grants.iter().map(Grant::from_proto).collect(),
    };
    let facts = [("identity", caller.identity), ("permissions", may)];
    output::facts(global.format(), &facts, &json);
    Ok(())
}

async fn enable(options: &AccessOptions, global: &GlobalOptions) -> Result<(), Failure> {
    set_mode(options, global, true).await
}

async fn disable(options: &AccessOptions, global: &GlobalOptions) -> Result<(), Failure> {
    set_mode(options, global, false).await
}

#[derive(Serialize)]
struct Mode {
    authorization_enabled: bool,
}

async fn set_mode(
    options: &AccessOptions,
    global: &GlobalOptions,
    is_enabled: bool,
) -> Result<(), Failure> {
    options.client(global)?.set_access_mode(is_enabled).await?;
    let mode = if is_enabled { "enabled" } else { "disabled" };
    let json = Mode { authorization_enabled: is_enabled };
    output::facts(global.format(), &[("authorization", mode.to_owned())], &json);
    Ok(())
}

fn role(grant: &v1::Grant) -> &'static str {
    let role = u8::try_from(grant.role).ok().and_then(Role::from_number);
    role.map_or("unknown", Role::name)
}

fn scope(grant: &v1::Grant) -> String {
    let scope = ids::access_scope(grant.namespace_id, grant.vault_id);
    scope.map_or_else(|_| "unknown".to_owned(), |scope| scope.to_string())
}

#[derive(Serialize)]
struct Grant {
    identity: String,
    role: &'static str,
    on: String,
    expires_at: Option<Timestamp>,
    granted_by: String,
}

impl Grant {
    fn from_proto(grant: &v1::Grant) -> Grant {
        Grant {
            identity: grant.identity.clone(),
            role: role(grant),
            on: scope(grant),
            expires_at: Timestamp::of_expiry(grant.expires_at),
            granted_by: grant.granted_by.clone(),
        }
    }

    fn row(&self) -> Vec<String> {
        let until = self.expires_at.map_or_else(|| "-".to_owned(), |time| time.to_string());
        vec![
            self.identity.clone(),
            self.role.to_owned(),
            self.on.clone(),
            until,
            self.granted_by.clone(),
        ]
    }
}
