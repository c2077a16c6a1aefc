//! Shards in the status model.

use ledger_proto::v1;
use serde::Serialize;

use crate::health::{Outage, ShardHealth};

#[derive(Debug, Serialize)]
pub(crate) struct Shard {
    /// Shard number; 0 is `_system`.
    #[serde(rename = "shard")]
    pub(crate) number: u64,
    /// Name of the leader's node, if one is known.
    pub(crate) leader: Option<String>,
    /// Names of the voters' nodes. During a membership change, these are the target voters.
    pub(crate) voters: Vec<String>,
    pub(crate) vaults: u64,
    #[serde(flatten)]
    pub(crate) condition: Option<ShardCondition>,
    #[serde(flatten)]
    pub(crate) load: Option<ShardLoad>,
}

/// A shard's health, derived from the responses of all nodes.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ShardCondition {
    /// Names of the voters' nodes before the membership change in progress; empty if there is none.
    pub(crate) voters_outgoing: Vec<String>,
    pub(crate) has_quorum: bool,
    pub(crate) accepts_writes: bool,
    pub(crate) problem: Option<String>,
    #[serde(skip)]
    pub(crate) outage: Option<Outage>,
}

/// Load and pending changes of a shard, known only to the leader of `_system`.
#[derive(Debug, Serialize)]
pub(crate) struct ShardLoad {
    pub(crate) bytes: u64,
    pub(crate) writes_per_second: u64,
    pub(crate) reads_per_second: u64,
    pub(crate) hot: bool,
    busiest_vaults: Vec<BusyVault>,
    /// The vault that receives so much of the load that a split would not help.
    pub(crate) dominant_vault: Option<String>,
    pub(crate) adding: Vec<String>,
    pub(crate) removing: Vec<String>,
    pub(crate) copies: Vec<ReplicaCopy>,
    pub(crate) moving_vaults_to: Option<u64>,
}

#[derive(Debug, Serialize)]
struct BusyVault {
    vault: Option<String>,
    writes_per_second: u64,
}

/// Progress of the snapshot transfer to a new replica.
#[derive(Debug, Serialize)]
pub(crate) struct ReplicaCopy {
    pub(crate) node: String,
    received_bytes: u64,
    pub(crate) bytes: u64,
}

impl Shard {
    pub(super) fn of_health(shard: &ShardHealth) -> Shard {
        Shard {
            number: shard.number,
            leader: shard.leader.clone(),
            voters: shard.voters.clone(),
            vaults: shard.vaults,
            condition: Some(ShardCondition {
                voters_outgoing: shard.voters_outgoing.clone(),
                has_quorum: shard.has_quorum,
                accepts_writes: shard.outage.is_none(),
                problem: shard.problem.clone(),
                outage: shard.outage,
            }),
            load: None,
        }
    }

    /// Converts a shard that the leader of `_system` listed.
    pub(crate) fn of_listed(shard: &v1::OperatedShard) -> Shard {
        let busiest = shard.busiest_vaults.iter().map(|busy| BusyVault {
            vault: busy.vault.as_ref().map(vault_text),
            writes_per_second: busy.writes_per_second,
        });
        let load = ShardLoad {
            bytes: shard.bytes,
            writes_per_second: shard.writes_per_second,
            reads_per_second: shard.reads_per_second,
            hot: shard.is_hot,
            busiest_vaults: busiest.collect(),
            dominant_vault: shard.dominant_vault.as_ref().map(vault_text),
            adding: shard.adding.clone(),
            removing: shard.removing.clone(),
            copies: shard.copies.iter().map(ReplicaCopy::from_proto).collect(),
            moving_vaults_to: Some(shard.brings_vaults_to).filter(|target| *target != 0),
        };
        Shard {
            number: shard.shard,
            leader: Some(shard.leader.clone()).filter(|name| !name.is_empty()),
            voters: shard.nodes.clone(),
            vaults: shard.vaults,
            condition: None,
            load: Some(load),
        }
    }

    /// The voters that hold the shard's data now. The target voters of a membership change may still be empty.
    pub(crate) fn current_voters(&self) -> &[String] {
        match &self.condition {
            Some(condition) if !condition.voters_outgoing.is_empty() => &condition.voters_outgoing,
            _ => &self.voters,
        }
    }

    /// True if a quorum of its voters responded.
    pub(crate) fn has_quorum(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.has_quorum)
    }
}

impl ReplicaCopy {
    pub(crate) fn from_proto(copy: &v1::ReplicaCopy) -> ReplicaCopy {
        ReplicaCopy {
            node: copy.node.clone(),
            received_bytes: copy.received_bytes,
            bytes: copy.bytes,
        }
    }

    pub(crate) fn percent(&self) -> u64 {
        let received = self.received_bytes.min(self.bytes);
        u64::try_from(u128::from(received) * 100 / u128::from(self.bytes.max(1))).unwrap_or(100)
    }
}

fn vault_text(vault: &v1::VaultName) -> String {
    let (namespace, vault) = (vault.namespace_id.unwrap_or_default(), vault.vault_id);
    format!("{}/{}", namespace.id, vault.unwrap_or_default().id)
}
