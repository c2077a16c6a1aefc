//! Resolves the replicas of a vault's shard and identifies the signers of a checkpoint.
//!
//! Addresses and keys are accepted only with a proof from `_system`.

use ledger_proof::note::{KnownSigner, NoteSignature, cosigner_name};
use ledger_proof::system_entity::NodeEntity;
use ledger_proof::voter_search::{VoterSearch, node_entity, node_entity_key};
use ledger_proof::{SignedNote, TrustBundle, VerifiedValue};
use ledger_types::{NodeId, StateKey, VaultRef};

use crate::client::Client;
use crate::error::ClientError;
use crate::verifier::proof_request::VerifiedOptions;

/// A node that holds a replica of the vault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Node name.
    pub name: String,
    /// Node address, `host:port`.
    pub address: String,
    /// The node's public signing key.
    pub public_key: [u8; 32],
}

/// A signature line of a signed checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Signer {
    /// Signer name on the signature line.
    pub name: String,
    /// The member whose key the signature claims to use, if any.
    pub member: Option<String>,
    /// True if the member's signature is valid, false if it is forged. `None` for a line of an unknown signer.
    pub is_valid: Option<bool>,
    /// Signing time in Unix seconds. The log signature has no timestamp.
    pub time: Option<u64>,
}

/// The replicas of the vault's shard: voters and learners, each node once.
pub(super) async fn members(client: &Client, vault: VaultRef) -> Result<Vec<Member>, ClientError> {
    let mut nodes: Vec<NodeId> = match vault {
        VaultRef::SYSTEM => {
            let bundle = client.trust_bundle().await?;
            bundle.voters.iter().map(|voter| voter.node).collect()
        }
        vault => {
            let mut search = VoterSearch::Vault(vault);
            // The shard entity lists all replicas, including learners.
            let shard = loop {
                if let VoterSearch::Nodes { shard, .. } = search {
                    break shard;
                }
                let values = read_system(client, &search.keys()).await?;
                search = search.accept(&values)?.ok_or(ClientError::VaultAbsent(vault))?;
            };
            shard.replicas.iter().map(|replica| replica.node).collect()
        }
    };
    nodes.sort_unstable();
    nodes.dedup();
    let keys: Vec<StateKey> = nodes.iter().copied().map(node_entity_key).collect();
    let values = read_system(client, &keys).await?;
    nodes.iter().zip(&values).map(|(node, value)| member(*node, value)).collect()
}

async fn read_system(
    client: &Client,
    keys: &[StateKey],
) -> Result<Vec<VerifiedValue>, ClientError> {
    let read = client.verified_get(VaultRef::SYSTEM, keys, VerifiedOptions::default()).await?;
    Ok(read.proved.values)
}

fn member(node: NodeId, value: &VerifiedValue) -> Result<Member, ClientError> {
    let NodeEntity { name, address, public_key, .. } = node_entity(node, value)?;
    Ok(Member { name, address, public_key })
}

/// Verifies each signature line of a signed checkpoint independently.
pub(super) fn signers(note: &SignedNote, bundle: &TrustBundle, members: &[Member]) -> Vec<Signer> {
    let line = |line: &NoteSignature| {
        let alone = SignedNote { text: note.text.clone(), signatures: vec![line.clone()] };
        let origin = note.text.lines().next().unwrap_or_default();
        for member in members {
            let name = cosigner_name(&bundle.domain, &member.name);
            let known = [KnownSigner { name: name.clone(), public_key: member.public_key }];
            let log_key_id = ledger_proof::note::log_key_id(origin, &member.public_key);
            let is_log = line.name == origin && line.key_id == log_key_id;
            let (is_valid, time) = match alone.cosignatures(&known) {
                Err(_) => (false, None),
                Ok(valid) => match valid.first() {
                    Some(cosignature) => (true, Some(cosignature.time)),
                    None if is_log => (true, None),
                    None => continue,
                },
            };
            let member = Some(member.name.clone());
            return Signer { name: line.name.clone(), member, is_valid: Some(is_valid), time };
        }
        Signer { name: line.name.clone(), member: None, is_valid: None, time: None }
    };
    note.signatures.iter().map(line).collect()
}
