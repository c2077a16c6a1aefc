//! Shared code of the verifying commands: name resolution with proofs, and the summary of a verified result.
//!
//! These commands resolve a vault with [`open`], whereas `session::open` trusts a node for the name. [`Context`] prints
//! the query, the vault and the block time with every result, in both output formats.

pub(crate) mod items;
pub(crate) mod transaction;
pub(crate) mod values;

use std::path::Path;

use ledger_client::files::IfExists;
use ledger_client::{Client, ClientError, Reason, SavedProof};
use ledger_proof::display::{self, quoted, rfc3339};
use ledger_proof::{Threshold, VerifiedBlock};
use ledger_types::{NamespaceId, StateKey, VaultId, VaultRef};
use serde::Serialize;

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::json::RelationshipFields;
use crate::names::{self, NamespaceChoice};
use crate::time::Timestamp;
use crate::{files, output, session, stdio};

/// The start of a summary line.
const SUMMARY_MARK: &str = "verified:";

/// A connection to a vault whose namespace was resolved with a proof.
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) vault: VaultRef,
    namespace_name: Option<String>,
}

/// Connects, and resolves the vault with a proof.
pub(crate) async fn open(global: &GlobalOptions, choice: &VaultChoice) -> Result<Session, Failure> {
    let client = session::connect(global).await?;
    let Namespace { id, name } = namespace(&client, &choice.namespace).await?;
    let vault = VaultRef { namespace: id, vault: VaultId(choice.vault) };
    Ok(Session { client, vault, namespace_name: name })
}

impl Session {
    /// The context of this session's results. Call it after the read, which may have followed a newer trust bundle.
    pub(crate) async fn context(&self) -> Result<Context, Failure> {
        let rule = match self.client.trust_bundle().await?.threshold {
            Threshold::Majority => "a quorum is needed".to_owned(),
            Threshold::Fixed(count) => format!("{count} needed"),
        };
        Ok(Context { namespace_name: self.namespace_name.clone(), rule })
    }
}

/// A resolved namespace argument.
pub(crate) struct Namespace {
    pub(crate) id: NamespaceId,
    /// The namespace's name, if it was proved.
    pub(crate) name: Option<String>,
}

/// Why a namespace argument was not resolved.
pub(crate) enum ResolveError {
    /// The namespace lookup failed, or its proof failed verification.
    Lookup(ClientError),
    /// The argument is ambiguous, or the caller is not authorized to resolve it.
    Argument(Failure),
}

impl From<ClientError> for ResolveError {
    fn from(error: ClientError) -> ResolveError {
        ResolveError::Lookup(error)
    }
}

impl From<ResolveError> for Failure {
    fn from(error: ResolveError) -> Failure {
        match error {
            ResolveError::Lookup(error) => error.into(),
            ResolveError::Argument(failure) => failure,
        }
    }
}

/// Resolves a namespace argument with proofs from `_system`.
pub(crate) async fn namespace(client: &Client, text: &str) -> Result<Namespace, ResolveError> {
    let named = |id, name: &str| Namespace { id, name: Some(name.to_owned()) };
    match names::namespace(text) {
        NamespaceChoice::Id(id) => Ok(Namespace { id, name: None }),
        NamespaceChoice::Name(name) => match client.verified_namespace_id(name).await {
            Err(error) if error.reason() == Some(&Reason::NotPermitted) => {
                let problem = "does not exist, or you have no role in it";
                let message = format!("namespace {} {problem}: {error}", quoted(name));
                Err(ResolveError::Argument(Failure::failed(message)))
            }
            found => Ok(named(found?, name)),
        },
        NamespaceChoice::Either(id) => match client.verified_namespace_id(text).await {
            Ok(found) => {
                let id = session::only_one(id, found).map_err(ResolveError::Argument)?;
                Ok(named(id, text))
            }
            Err(ClientError::NamespaceAbsent(_)) => Ok(Namespace { id, name: None }),
            // A tenant gets no proof that a name is unused. A dishonest node can also reject the lookup, so the result
            // shows the proved name of the namespace that is read.
            Err(error) if error.reason() == Some(&Reason::NotPermitted) => {
                Ok(Namespace { id, name: client.verified_namespace_name(id).await? })
            }
            Err(error) => Err(error.into()),
        },
    }
}

/// Information shown with a result in addition to the content of its proof.
pub(crate) struct Context {
    /// The proved name of the vault's namespace. Saved proofs have none.
    pub(crate) namespace_name: Option<String>,
    /// Description of the signature threshold or trust bundle that was applied.
    pub(crate) rule: String,
}

impl Context {
    /// The last line of a result in text format.
    pub(crate) fn summary(&self, query: &str, block: &VerifiedBlock) -> String {
        let vault = vault_text(block.header.vault, self.namespace_name.as_deref());
        let (height, time) = (block.header.height, block.header.time());
        let newest = block.checkpoint.size.saturating_sub(1);
        // A recent signature over an old block does not make its state current.
        let past =
            if height < newest { format!("; the newest is {newest}") } else { String::new() };
        let signed = self.signatures(block.counted.keys, block.counted.oldest_time);
        format!(
            "{SUMMARY_MARK} {query} in vault {vault} at block {height} ({time}{past}), {signed}"
        )
    }

    /// Describes the number of signers and the signing time. `signed_at` is in Unix seconds.
    pub(crate) fn signatures(&self, signers: usize, signed_at: u64) -> String {
        format!("{signers} of its voters signed at {} ({})", rfc3339(signed_at), self.rule)
    }

    /// Returns the JSON fields that all verified results share.
    pub(crate) fn provenance(&self, query: &str, block: &VerifiedBlock) -> Provenance {
        Provenance {
            query: query.to_owned(),
            vault: block.header.vault.to_string(),
            namespace_name: self.namespace_name.clone(),
            height: block.header.height,
            block_time: block.header.time(),
            block_hash: block.header.block_hash().to_string(),
            state_root: block.header.state_root.to_string(),
            checkpoint_size: block.checkpoint.size,
            checkpoint_root: block.checkpoint.root.to_string(),
            signers: block.counted.keys,
            signed_at: Timestamp::from_seconds(block.counted.oldest_time),
            verified: true,
        }
    }
}

/// The query that a verified result responds to, and the signed block that proves it.
#[derive(Serialize)]
pub(crate) struct Provenance {
    query: String,
    vault: String,
    namespace_name: Option<String>,
    height: u64,
    block_time: String,
    block_hash: String,
    state_root: String,
    checkpoint_size: u64,
    checkpoint_root: String,
    signers: usize,
    signed_at: Timestamp,
    verified: bool,
}

/// Formats the vault as `2/1`, or as `2/1 (namespace "acme")` if the namespace name was proved.
pub(crate) fn vault_text(vault: VaultRef, namespace_name: Option<&str>) -> String {
    match namespace_name {
        Some(name) => format!("{vault} (namespace {})", quoted(name)),
        None => vault.to_string(),
    }
}

/// Formats a name as the first cell of a row. It is quoted if the row could be mistaken for a summary line.
pub(crate) fn name_cell(name: &str) -> String {
    if name.contains(SUMMARY_MARK) { quoted(name) } else { name.to_owned() }
}

/// Formats the value of a present key as a cell. It is quoted if it could be mistaken for an absent or expired key.
pub(crate) fn value_cell(value: &[u8]) -> String {
    match output::value_text(value) {
        text if text.is_empty() => "present".to_owned(),
        text if text.starts_with("absent") || text.starts_with("expired") => quoted(value),
        text => text.into_owned(),
    }
}

/// A state key as it is written on the command line.
pub(crate) fn key_name(key: &[u8]) -> String {
    if let Some((resource, relation, subject)) = StateKey::as_relationship(key) {
        return names::relationship_text(resource, relation, subject);
    }
    StateKey::as_entity(key).map_or_else(|| display::key(key), str::to_owned)
}

/// The key of a JSON item. A relationship also has its parts, because an entity may have the same name.
#[derive(Serialize)]
struct KeyFields<'a> {
    key: String,
    #[serde(flatten)]
    relationship: Option<RelationshipFields<'a>>,
}

impl KeyFields<'_> {
    fn from_key(key: &[u8]) -> KeyFields<'_> {
        let relationship = StateKey::as_relationship(key).map(|(resource, relation, subject)| {
            RelationshipFields { resource, relation, subject }
        });
        KeyFields { key: key_name(key), relationship }
    }
}

/// Writes a proof to a new file, for `verify`.
pub(crate) fn save_proof(proof: &SavedProof, path: &Path) -> Result<(), Failure> {
    let bytes = proof.encode();
    files::write(path, &bytes, IfExists::Fail).map_err(|error| Failure::file(path, &error))?;
    let (length, path) = (bytes.len(), path.display());
    stdio::complain(format_args!("proof of {length} bytes saved in {path}"));
    Ok(())
}
