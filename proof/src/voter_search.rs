//! Resolves the trusted signers of a vault's log from `_system` entities: vault, then shard, then nodes.
//!
//! This is a state machine without I/O, so the same code verifies network responses and saved proofs.

use ledger_types::{NodeId, ShardId, StateKey, VaultRef};

use crate::checkpoint::Origin;
use crate::saved_proof::SavedProofError;
use crate::system_entity::{
    NodeEntity, ShardEntity, SystemEntity, VaultEntity, node_key, shard_key, vault_key,
};
use crate::trust::{TrustBundle, Voter, VoterSet};
use crate::verified_read::VerifiedValue;

/// State machine that resolves a vault's voters. Each step reads `_system` entities named by the previous step.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub enum VoterSearch {
    /// Reading the vault's entity, which names its shard.
    Vault(VaultRef),
    /// Reading the shard's entity, which names the voting nodes.
    Shard { log_epoch: u64, shard: ShardId },
    /// Reading the node entities, which contain the public keys.
    Nodes { log_epoch: u64, shard: Box<ShardEntity> },
    /// The search is complete.
    Found {
        log_epoch: u64,
        /// The voter sets whose signatures are trusted.
        voters: Vec<VoterSet>,
    },
}

impl VoterSearch {
    /// Begins a search. The trust bundle has the voters of `_system` itself.
    pub fn new(bundle: &TrustBundle, vault: VaultRef) -> VoterSearch {
        match vault {
            VaultRef::SYSTEM => VoterSearch::Found {
                log_epoch: bundle.system_log_epoch,
                voters: vec![bundle.system_voters()],
            },
            vault => VoterSearch::Vault(vault),
        }
    }

    /// The entities to read next; none once the voters are found.
    pub fn keys(&self) -> Vec<StateKey> {
        match self {
            VoterSearch::Vault(vault) => vec![StateKey::entity(&vault_key(*vault))],
            VoterSearch::Shard { shard, .. } => vec![StateKey::entity(&shard_key(*shard))],
            VoterSearch::Nodes { shard, .. } => {
                voter_nodes(shard).into_iter().map(node_entity_key).collect()
            }
            VoterSearch::Found { .. } => Vec::new(),
        }
    }

    /// Advances the search with the verified values of these entities. Returns `None` if the vault is proved absent.
    /// Fails if an entity is malformed, missing, or has the wrong ID.
    pub fn accept(self, values: &[VerifiedValue]) -> Result<Option<VoterSearch>, SavedProofError> {
        Ok(Some(match self {
            VoterSearch::Vault(vault) => match vault_entity(vault, values)? {
                Some(VaultEntity { log_epoch, shard, .. }) => {
                    VoterSearch::Shard { log_epoch, shard }
                }
                None => return Ok(None),
            },
            VoterSearch::Shard { log_epoch, shard } => {
                let entity = Box::new(shard_entity(shard, values)?);
                if voter_nodes(&entity).is_empty() {
                    return Err(unusable(shard_key(shard), "shard has no voters"));
                }
                VoterSearch::Nodes { log_epoch, shard: entity }
            }
            VoterSearch::Nodes { log_epoch, shard } => {
                VoterSearch::Found { log_epoch, voters: voter_sets(&shard, values)? }
            }
            found @ VoterSearch::Found { .. } => found,
        }))
    }
}

/// The origin of a vault's log in the cluster of this bundle.
pub fn log_origin(bundle: &TrustBundle, vault: VaultRef, log_epoch: u64) -> Origin {
    Origin { domain: bundle.domain.clone(), vault, log_epoch }
}

/// Key of a node's entity.
pub fn node_entity_key(node: NodeId) -> StateKey {
    StateKey::entity(&node_key(node))
}

/// Decodes a vault's entity; `None` if it is proved absent.
fn vault_entity(
    vault: VaultRef,
    values: &[VerifiedValue],
) -> Result<Option<VaultEntity>, SavedProofError> {
    let [value] = values else {
        return Err(unusable(vault_key(vault), "expected exactly one value"));
    };
    let VerifiedValue::Present { value, .. } = value else { return Ok(None) };
    let entity: VaultEntity = decode(vault_key(vault), value)?;
    if entity.vault != vault {
        return Err(unusable(vault_key(vault), "vault ID does not match the key"));
    }
    Ok(Some(entity))
}

/// Decodes a shard's entity.
fn shard_entity(shard: ShardId, values: &[VerifiedValue]) -> Result<ShardEntity, SavedProofError> {
    let [VerifiedValue::Present { value, .. }] = values else {
        return Err(unusable(shard_key(shard), "entity is absent"));
    };
    let entity: ShardEntity = decode(shard_key(shard), value)?;
    if entity.id != shard {
        return Err(unusable(shard_key(shard), "shard ID does not match the key"));
    }
    Ok(entity)
}

/// Decodes the entities of the shard's voting nodes and builds its voter sets from them.
fn voter_sets(
    shard: &ShardEntity,
    values: &[VerifiedValue],
) -> Result<Vec<VoterSet>, SavedProofError> {
    let nodes = voter_nodes(shard);
    if nodes.len() != values.len() {
        return Err(unusable(shard_key(shard.id), "wrong number of voter entities"));
    }
    let mut voters = Vec::with_capacity(nodes.len());
    for (&node, value) in nodes.iter().zip(values) {
        let entity = node_entity(node, value)?;
        voters.push(Voter { name: entity.name, public_key: entity.public_key });
    }
    let set = |members: Vec<NodeId>| {
        let voter = |member: &NodeId| {
            let place = nodes.binary_search(member).expect("nodes holds the members of every set");
            voters[place].clone()
        };
        VoterSet { voters: members.iter().map(voter).collect() }
    };
    Ok(shard.voter_sets().into_iter().map(set).collect())
}

/// Decodes a node's entity.
pub fn node_entity(node: NodeId, value: &VerifiedValue) -> Result<NodeEntity, SavedProofError> {
    let VerifiedValue::Present { value, .. } = value else {
        return Err(unusable(node_key(node), "entity is absent"));
    };
    let entity: NodeEntity = decode(node_key(node), value)?;
    if entity.id != node {
        return Err(unusable(node_key(node), "node ID does not match the key"));
    }
    Ok(entity)
}

/// The shard's voting nodes, sorted and deduplicated.
fn voter_nodes(shard: &ShardEntity) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = shard.voter_sets().into_iter().flatten().collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

fn decode<E: SystemEntity>(key: String, value: &[u8]) -> Result<E, SavedProofError> {
    E::decode(value).map_err(|error| SavedProofError::Directory { key, what: error.to_string() })
}

fn unusable(key: String, what: &str) -> SavedProofError {
    SavedProofError::Directory { key, what: what.to_owned() }
}
