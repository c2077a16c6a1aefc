//! Shard replicas in the status model: their Raft state, as reported by their nodes.

use ledger_proto::v1;
use serde::Serialize;

use super::Node;
use crate::json::Id;
use crate::names;
use crate::survey::NodeStatusResult;

#[derive(Debug, Serialize)]
pub(crate) struct Replica {
    pub(crate) shard: u64,
    /// Name of the replica's node.
    pub(crate) node: String,
    pub(crate) node_id: u64,
    replica_id: Id,
    pub(crate) role: String,
    pub(crate) term: u64,
    /// Name of the leader's node, if the replica knows a leader.
    pub(crate) leader: Option<String>,
    pub(crate) commit_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) first_index: u64,
    pub(crate) last_index: u64,
    pub(crate) log_bytes: u64,
    pub(crate) oldest_entry_age_seconds: u64,
    /// Names of the voters' nodes.
    pub(crate) voters: Vec<String>,
    learners: Vec<String>,
    pub(crate) vaults: u64,
    pub(crate) hibernated: bool,
    /// `fetching` or `installing`, during a snapshot transfer.
    snapshot: Option<&'static str>,
    pub(crate) corruption: Option<String>,
    configuration: Configuration,
    /// The progress of the other replicas; empty unless this one is the leader.
    pub(crate) followers: Vec<Follower>,
}

/// A Raft configuration, in replica IDs.
#[derive(Debug, Serialize)]
struct Configuration {
    voters: Vec<Id>,
    learners: Vec<Id>,
    voters_outgoing: Vec<Id>,
    learners_next: Vec<Id>,
}

/// A leader's view of another replica.
#[derive(Debug, Serialize)]
pub(crate) struct Follower {
    pub(crate) node: String,
    pub(crate) node_id: u64,
    pub(crate) replica_id: Id,
    pub(crate) matched_index: u64,
    pub(crate) lag_entries: u64,
    pub(crate) active: bool,
    /// Last log index of the snapshot that is being sent to it.
    pub(crate) snapshot_index: Option<u64>,
}

/// Returns the replicas of all responding nodes, sorted by shard.
pub(super) fn all(responses: &[NodeStatusResult], nodes: &[Node]) -> Vec<Replica> {
    let statuses = responses.iter().filter_map(|response| response.status.as_ref().ok());
    let mut replicas = Vec::new();
    for status in statuses {
        let Some(host) = &status.node else { continue };
        let own = status.system.iter().chain(&status.groups);
        replicas.extend(own.map(|replica| Replica::of(replica, host, nodes)));
    }
    replicas.sort_by_key(|replica| (replica.shard, replica.node_id));
    // A node may have responded at two addresses.
    replicas.dedup_by_key(|replica| (replica.shard, replica.node_id));
    replicas
}

/// Returns the name of a node, or its ID (as in `#4`) if the name is unknown.
fn node_name(nodes: &[Node], id: u64) -> String {
    let node = nodes.iter().find(|node| node.id == id);
    node.map_or_else(|| format!("id:{id}"), |node| node.name.clone())
}

impl Replica {
    fn of(replica: &v1::GroupStatus, host: &v1::NodeSummary, nodes: &[Node]) -> Replica {
        let node_names = |ids: &[u64]| ids.iter().map(|id| node_name(nodes, *id)).collect();
        let followers = replica.members.iter().map(|member| Follower {
            node: node_name(nodes, member.node_id),
            node_id: member.node_id,
            replica_id: Id(member.incarnation),
            matched_index: member.matched_index,
            lag_entries: member.lag_entries,
            active: member.is_active,
            snapshot_index: Some(member.snapshot_index).filter(|index| *index != 0),
        });
        Replica {
            shard: replica.group,
            node: host.name.clone(),
            node_id: host.node_id,
            replica_id: Id(replica.incarnation),
            role: names::of_wire(replica.role().as_str_name(), "REPLICA_ROLE_"),
            term: replica.term,
            leader: (replica.leader_node_id != 0).then(|| node_name(nodes, replica.leader_node_id)),
            commit_index: replica.commit_index,
            applied_index: replica.applied_index,
            first_index: replica.first_index,
            last_index: replica.last_index,
            log_bytes: replica.log_bytes,
            oldest_entry_age_seconds: replica.oldest_entry_age_seconds,
            voters: node_names(&replica.voters),
            learners: node_names(&replica.learners),
            vaults: replica.vaults_count,
            hibernated: replica.is_asleep,
            snapshot: match replica.snapshot_phase() {
                v1::SnapshotPhase::Fetching => Some("fetching"),
                v1::SnapshotPhase::Installing => Some("installing"),
                v1::SnapshotPhase::None | v1::SnapshotPhase::Unspecified => None,
            },
            corruption: Some(replica.damage.clone()).filter(|text| !text.is_empty()),
            configuration: Configuration::from_proto(
                replica.configuration.clone().unwrap_or_default(),
            ),
            followers: followers.collect(),
        }
    }

    /// Describes a snapshot transfer or corruption, either of which keeps the replica from following the log.
    pub(crate) fn recovery_texts(&self) -> impl Iterator<Item = String> {
        let snapshot = self.snapshot.map(|phase| format!("{phase} a snapshot"));
        snapshot.into_iter().chain(self.corruption.as_ref().map(|what| format!("corrupt: {what}")))
    }

    /// Describes the current activity of the replica, or returns `-`.
    pub(crate) fn activity_text(&self) -> String {
        let ids = |ids: &[Id]| format!("{:?}", ids.iter().map(|id| id.0).collect::<Vec<_>>());
        let Configuration { voters, learners, voters_outgoing, .. } = &self.configuration;
        let hibernated = self.hibernated.then(|| "hibernated".to_owned());
        let mut texts: Vec<String> = hibernated.into_iter().chain(self.recovery_texts()).collect();
        if !voters_outgoing.is_empty() {
            texts.push(format!("voters {} to {}", ids(voters_outgoing), ids(voters)));
        }
        if !learners.is_empty() {
            texts.push(format!("learners {}", ids(learners)));
        }
        if texts.is_empty() { "-".to_owned() } else { texts.join(", ") }
    }
}

impl Configuration {
    fn from_proto(wire: v1::Configuration) -> Configuration {
        let ids = |ids: Vec<u64>| ids.into_iter().map(Id).collect();
        Configuration {
            voters: ids(wire.voters),
            learners: ids(wire.learners),
            voters_outgoing: ids(wire.voters_outgoing),
            learners_next: ids(wire.learners_next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activity_text_describes_changes_in_progress() {
        let text = |wire: &v1::GroupStatus| {
            Replica::of(wire, &v1::NodeSummary::default(), &[]).activity_text()
        };
        let mut wire = v1::GroupStatus::default();
        assert_eq!(text(&wire), "-");
        wire.is_asleep = true;
        assert_eq!(text(&wire), "hibernated");
        wire.is_asleep = false;
        wire.set_snapshot_phase(v1::SnapshotPhase::Installing);
        wire.configuration = Some(v1::Configuration {
            voters: vec![2, 3, 1001],
            voters_outgoing: vec![1, 2, 3],
            learners: vec![1002],
            ..v1::Configuration::default()
        });
        let expected = "installing a snapshot, voters [1, 2, 3] to [2, 3, 1001], learners [1002]";
        assert_eq!(text(&wire), expected);
    }
}
