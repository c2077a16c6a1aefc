//! Derives cluster health from node status responses: which nodes and shards have problems, and whether a node can
//! safely be stopped.
//!
//! The evaluation does no I/O. It also defines the exit codes of a health check. Output identifies nodes by name; node
//! IDs are used only to match responses.

use std::collections::BTreeMap;

use ledger_proto::v1;
use serde_json::{Value, json};

use crate::client::survey::NodeStatusResult;
#[cfg(test)]
use crate::error::ClientError;

#[cfg(test)]
mod example;
mod shard;

use shard::ShardView;
pub use shard::{Outage, ShardHealth};

/// Maximum distinct shard problems listed in the headline. The rest are only counted.
const PROBLEMS_NAMED_MAX: usize = 3;

/// Cluster health, aggregated from all status responses.
#[derive(Debug)]
pub struct ClusterHealth {
    /// All nodes by name.
    pub nodes: Vec<NodeHealth>,
    /// All shards by number; 0 is `_system`.
    pub shards: Vec<ShardHealth>,
}

/// Health of one node.
#[derive(Clone, Debug, Default)]
pub struct NodeHealth {
    /// Node ID in the metadata; 0 if not yet assigned.
    pub number: u64,
    /// Node name.
    pub name: String,
    /// Node address, `host:port`.
    pub address: String,
    /// Failure zone; empty if none is configured.
    pub zone: String,
    /// The node's own summary; `None` if it did not respond.
    pub summary: Option<v1::NodeSummary>,
    /// Seconds since another node last received a message from this node.
    pub last_contact_seconds: Option<u64>,
    /// Largest replication lag of the node's replicas in log entries, as reported by the leaders.
    pub behind: Option<u64>,
}

/// Overall severity. The discriminant is the exit code.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Severity {
    /// Writes succeed, and every shard has its configured redundancy.
    Fine = 0,
    /// Writes succeed, but redundancy or performance is reduced.
    Degraded = 10,
    /// At least one shard or vault does not accept writes.
    NoWrites = 11,
}

impl NodeHealth {
    /// True if the node responded, is ready, and has free disk space.
    pub fn is_fine(&self) -> bool {
        self.is_ready() && !self.is_disk_low()
    }

    fn is_ready(&self) -> bool {
        let is_ready = |node: &v1::NodeSummary| {
            node.state() == v1::NodeState::Ready && node.not_ready.is_empty()
        };
        self.summary.as_ref().is_some_and(is_ready)
    }

    fn is_disk_low(&self) -> bool {
        let level = self.summary.as_ref().map(v1::NodeSummary::disk_level);
        matches!(level, Some(v1::DiskLevel::Low | v1::DiskLevel::Full))
    }

    fn has_diverged(&self) -> bool {
        self.summary.as_ref().is_some_and(|node| node.diverged_vaults > 0)
    }

    /// The node's state as text, such as `ready` or `unreachable`.
    pub fn state(&self) -> String {
        match (&self.summary, self.last_contact_seconds) {
            (None, None | Some(0)) => "unreachable".to_owned(),
            (None, Some(seconds)) => format!("unreachable {seconds} s"),
            (Some(summary), _) => node_state(summary),
        }
    }

    fn to_json(&self) -> Value {
        let summary = self.summary.clone().unwrap_or_default();
        json!({
            "name": self.name,
            "address": self.address,
            "reachable": self.summary.is_some(),
            "state": self.state(),
            "not_ready": summary.not_ready,
            "leaders": summary.leaders_count,
            "replicas": summary.groups_count,
            "lag_entries": self.behind,
            "disk_size_bytes": summary.disk_size_bytes,
            "disk_free_bytes": summary.disk_free_bytes,
            "diverged_vaults": summary.diverged_vaults,
            "version": summary.version,
        })
    }
}

impl ClusterHealth {
    /// Aggregates the responses of all nodes.
    pub fn of(replies: &[NodeStatusResult]) -> ClusterHealth {
        let statuses: Vec<&v1::GetStatusResponse> =
            replies.iter().filter_map(|one| one.status.as_ref().ok()).collect();
        let nodes = nodes(&statuses);
        let names: BTreeMap<u64, &str> =
            nodes.iter().map(|node| (node.number, node.name.as_str())).collect();
        let placements = placements(&statuses);
        let shards = placements.values().map(|one| ShardView::new(one, &statuses, &names).health());
        let shards = shards.collect();
        ClusterHealth { nodes, shards }
    }

    /// Looks up a node by name.
    pub fn node(&self, name: &str) -> Option<&NodeHealth> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// The overall severity.
    pub fn severity(&self) -> Severity {
        if self.shards.iter().any(|shard| shard.outage.is_some()) {
            return Severity::NoWrites;
        }
        let is_fine = !self.shards.is_empty()
            && self.shards.iter().all(|shard| shard.problem.is_none())
            && self.nodes.iter().all(|node| node.is_fine() && !node.has_diverged());
        if is_fine { Severity::Fine } else { Severity::Degraded }
    }

    /// A two-sentence summary: the cluster's state, and whether a node can safely be stopped.
    pub fn headline(&self) -> String {
        let severity = self.severity();
        let findings = match severity {
            _ if self.shards.is_empty() => {
                return "DEGRADED: no node belongs to a cluster yet. Check the logs for the peers that they are waiting for.".to_owned();
            }
            Severity::Fine => vec![self.size()],
            Severity::Degraded => self.findings(),
            Severity::NoWrites => self.outages(),
        };
        let word = if severity == Severity::Fine { "OK" } else { "DEGRADED" };
        format!("{word}: {}. {}", findings.join(", "), self.advice())
    }

    /// The full report as JSON.
    pub fn to_json(&self) -> Value {
        let shards = self.shards.iter().map(|shard| {
            json!({
                "shard": shard.number,
                "leader": shard.leader,
                "voters": shard.voters,
                "vaults": shard.vaults,
                "has_quorum": shard.has_quorum,
                "accepts_writes": shard.outage.is_none(),
                "problem": shard.problem,
            })
        });
        json!({
            "summary": self.headline(),
            "exit_code": self.severity() as u8,
            "nodes": self.nodes.iter().map(NodeHealth::to_json).collect::<Vec<Value>>(),
            "shards": shards.collect::<Vec<Value>>(),
        })
    }

    /// Whether a node can safely be stopped.
    fn advice(&self) -> &'static str {
        let has_spare = self.shards.iter().all(|shard| shard.has_spare);
        let is_waiting = self.nodes.iter().any(|node| node.summary.is_some() && !node.is_fine());
        match (self.severity(), has_spare && !is_waiting) {
            (Severity::Fine, true) => "One node may be stopped.",
            (Severity::Fine, false) => {
                "No fault tolerance: stopping a node makes its shards unavailable."
            }
            (Severity::Degraded, true) => "One more node may be stopped.",
            _ => "Do not stop a node.",
        }
    }

    fn size(&self) -> String {
        let shards = self.shards.iter().filter(|shard| shard.number != 0).count() as u64;
        let vaults = self.shards.iter().map(|shard| shard.vaults).sum();
        let counts = [(self.nodes.len() as u64, "node"), (shards, "shard"), (vaults, "vault")];
        counts.map(|(count, what)| counted(count, what)).join(", ")
    }

    /// Describes the shards and vaults that do not accept writes, and why.
    fn outages(&self) -> Vec<String> {
        let data = || self.shards.iter().filter(|shard| shard.number != 0);
        let lost = || data().filter(|shard| !shard.has_quorum);
        let mut findings = Vec::new();
        if self.shards.iter().any(|shard| shard.number == 0 && !shard.has_quorum) {
            findings.push("the metadata shard 0 has no quorum".to_owned());
        }
        if lost().next().is_some() {
            let have = if lost().count() == 1 { "has" } else { "have" };
            let shards =
                format!("{} of {}", lost().count(), counted(data().count() as u64, "shard"));
            findings.push(format!("{shards} {have} no quorum"));
        }
        findings.extend(self.shard_problems(|shard| shard.has_quorum && shard.outage.is_some()));
        let vaults = data().map(|shard| match shard.outage {
            Some(Outage::Shard) => shard.vaults,
            Some(Outage::Vaults(count)) => count,
            None => 0,
        });
        match vaults.fold(0, u64::saturating_add) {
            0 => {}
            1 => findings.push("1 vault does not accept writes".to_owned()),
            count => findings.push(format!("{count} vaults do not accept writes")),
        }
        findings
    }

    /// Describes the problems of a cluster that still accepts writes.
    fn findings(&self) -> Vec<String> {
        let mut findings = Vec::new();
        let mut about = |nodes: Vec<&str>, what: &str| match nodes[..] {
            [] => {}
            [_] => findings.push(format!("node {} is {what}", joined(&nodes, "and"))),
            _ => findings.push(format!("nodes {} are {what}", joined(&nodes, "and"))),
        };
        let named = |wanted: fn(&NodeHealth) -> bool| {
            let nodes = self.nodes.iter().filter(|node| wanted(node));
            nodes.map(|node| node.name.as_str()).collect()
        };
        about(named(|node| node.summary.is_none()), "unreachable");
        about(named(|node| node.summary.is_some() && !node.is_ready()), "not ready");
        about(named(NodeHealth::is_disk_low), "low on disk space");
        about(named(NodeHealth::has_diverged), "holding diverged vaults");
        findings.extend(self.shard_problems(|_| true));
        findings
    }

    /// Describes the problems of the selected shards, merging identical ones.
    fn shard_problems(&self, is_selected: fn(&ShardHealth) -> bool) -> Vec<String> {
        let mut by_problem: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for shard in self.shards.iter().filter(|shard| is_selected(shard)) {
            if let Some(problem) = &shard.problem {
                by_problem.entry(problem).or_default().push(shard.number);
            }
        }
        let named = by_problem.iter().take(PROBLEMS_NAMED_MAX);
        let named = named.map(|(problem, shards)| match shards[..] {
            [shard] => format!("shard {shard}: {problem}"),
            _ => format!("{} shards: {problem}", shards.len()),
        });
        let others: usize = by_problem.values().skip(PROBLEMS_NAMED_MAX).map(Vec::len).sum();
        let others =
            (others > 0).then(|| format!("problems in {}", counted(others as u64, "more shard")));
        named.chain(others).collect()
    }
}

/// The state of a responding node as text, such as `ready`.
pub fn node_state(node: &v1::NodeSummary) -> String {
    match node.state() {
        v1::NodeState::Ready if !node.not_ready.is_empty() => "not ready".to_owned(),
        state => {
            state.as_str_name().trim_start_matches("NODE_STATE_").to_lowercase().replace('_', " ")
        }
    }
}

/// The placement of each shard. A node's metadata cache may be stale, so the newest entry wins. Fields that only some
/// nodes set are merged.
fn placements(statuses: &[&v1::GetStatusResponse]) -> BTreeMap<u64, v1::ShardPlacement> {
    let mut placed: BTreeMap<u64, v1::ShardPlacement> = BTreeMap::new();
    for other in statuses.iter().flat_map(|status| &status.shards) {
        let known = placed.entry(other.shard).or_insert_with(|| other.clone());
        let is_newer = (other.epoch, other.vaults_count) > (known.epoch, known.vaults_count);
        *known = v1::ShardPlacement {
            voters_wanted: known.voters_wanted.max(other.voters_wanted),
            is_recovering: known.is_recovering || other.is_recovering,
            stalled_vaults: known.stalled_vaults.max(other.stalled_vaults),
            ..if is_newer { other.clone() } else { known.clone() }
        };
    }
    placed
}

/// All nodes, sorted by name: those in the metadata, and those that responded but have not joined yet.
fn nodes(statuses: &[&v1::GetStatusResponse]) -> Vec<NodeHealth> {
    let mut nodes: BTreeMap<u64, NodeHealth> = BTreeMap::new();
    for known in statuses.iter().flat_map(|status| &status.nodes) {
        let node = nodes.entry(known.node_id).or_insert_with(|| NodeHealth {
            number: known.node_id,
            name: known.name.clone(),
            address: known.address.clone(),
            zone: known.zone.clone(),
            ..NodeHealth::default()
        });
        // Use the most recent contact. The node itself reports 0.
        let silence = node.last_contact_seconds.unwrap_or(u64::MAX).min(known.silent_seconds);
        node.last_contact_seconds = Some(silence);
    }
    for group in groups(statuses) {
        for member in &group.members {
            if let Some(node) = nodes.get_mut(&member.node_id) {
                node.behind = node.behind.max(Some(member.lag_entries));
            }
        }
    }
    let mut outsiders = Vec::new();
    for summary in statuses.iter().filter_map(|status| status.node.as_ref()) {
        match nodes.get_mut(&summary.node_id) {
            Some(node) => {
                node.behind = node.behind.or(Some(0));
                node.summary = Some(summary.clone());
            }
            None => outsiders.push(NodeHealth {
                name: summary.name.clone(),
                address: summary.grpc_address.clone(),
                summary: Some(summary.clone()),
                ..NodeHealth::default()
            }),
        }
    }
    let mut nodes: Vec<NodeHealth> = nodes.into_values().chain(outsiders).collect();
    // Most node names are ordinals, so sort numerically: 10 comes after 9.
    nodes.sort_by_key(|node| (node.name.parse::<u64>().unwrap_or(u64::MAX), node.name.clone()));
    nodes
}

fn groups<'a>(statuses: &'a [&v1::GetStatusResponse]) -> impl Iterator<Item = &'a v1::GroupStatus> {
    statuses.iter().flat_map(|status| status.system.iter().chain(&status.groups))
}

/// Formats a count with its noun: `1 vault`, `2 vaults`.
pub fn counted(count: u64, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

/// Joins items as in a sentence: `a`, `a and b`, `a, b and c`.
pub fn joined<T: AsRef<str>>(items: &[T], word: &str) -> String {
    let items: Vec<&str> = items.iter().map(AsRef::as_ref).collect();
    match items.split_last() {
        None => String::new(),
        Some((last, [])) => (*last).to_owned(),
        Some((last, rest)) => format!("{} {word} {last}", rest.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::example::replies;
    use super::*;

    fn headline(nodes: u64, down: &[u64], shards: &[&[u64]]) -> (u8, String) {
        let health = ClusterHealth::of(&replies(nodes, down, shards));
        (health.severity() as u8, health.headline())
    }

    #[test]
    fn headline_reports_problem_and_stop_advice() {
        let three: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 3], &[1, 2, 3]];
        let fine = "OK: 3 nodes, 2 shards, 9 vaults. One node may be stopped.";
        assert_eq!(headline(3, &[], three), (0, fine.to_owned()));
        let one_down = "DEGRADED: node 1 is unreachable. Do not stop a node.";
        assert_eq!(headline(3, &[2], three), (10, one_down.to_owned()));
        let alone = "No fault tolerance: stopping a node makes its shards unavailable.";
        let (code, output) = headline(1, &[], &[&[1], &[1]]);
        assert!(code == 0 && output.ends_with(alone), "{output}");
        // Shard 1 has lost its quorum; `_system` and shard 2 still have a quorum.
        let five: &[&[u64]] = &[&[1, 2, 3, 4, 5], &[1, 4, 5], &[1, 2, 3]];
        let lost = "DEGRADED: 1 of 2 shards has no quorum, 3 vaults do not accept writes. Do not stop a node.";
        assert_eq!(headline(5, &[4, 5], five), (11, lost.to_owned()));
        let (code, output) = headline(5, &[4], five);
        assert!(code == 10 && output.contains("node 3 is unreachable"), "{output}");
        let (code, output) = headline(3, &[2, 3], &[&[1, 2, 3], &[1]]);
        assert!(code == 11 && output.contains("the metadata shard 0 has no quorum."), "{output}");
    }

    #[test]
    fn shard_without_quorum_lists_nodes_to_start() {
        let problem = |down: &[u64], voters: &[u64]| {
            let health = ClusterHealth::of(&replies(7, down, &[&[1], voters]));
            health.shards[1].problem.clone()
        };
        assert_eq!(problem(&[4, 5], &[1, 4, 5]).as_deref(), Some("start node 3 or 4"));
        assert_eq!(problem(&[4], &[1, 4]).as_deref(), Some("start node 3"));
        assert_eq!(problem(&[4, 5], &[4, 5]).as_deref(), Some("start nodes 3 and 4"));
        let many = problem(&[3, 4, 5, 6], &[1, 3, 4, 5, 6]);
        assert_eq!(many.as_deref(), Some("start 2 of the nodes 2, 3, 4 and 5"));
        assert_eq!(problem(&[4], &[1, 2, 4]), None, "a quorum remains");
    }

    #[test]
    fn joint_configuration_needs_quorum_in_both_voter_sets() {
        let mut all = replies(5, &[4, 5], &[&[1, 2, 3], &[1, 2, 3]]);
        for reply in &mut all {
            if let Ok(status) = &mut reply.status {
                status.shards[1].voters_outgoing = vec![1, 4, 5];
            }
        }
        let health = ClusterHealth::of(&all);
        assert_eq!(health.severity(), Severity::NoWrites);
        assert_eq!(health.shards[1].problem.as_deref(), Some("start node 3 or 4"));
    }

    #[test]
    fn leaderless_shard_is_healthy_only_when_hibernated() {
        let with = |change: fn(&mut v1::GroupStatus)| {
            let mut all = replies(3, &[], &[&[1, 2, 3], &[1, 2, 3]]);
            for status in all.iter_mut().filter_map(|one| one.status.as_mut().ok()) {
                status.groups[1].leader_node_id = 0;
                change(&mut status.groups[1]);
            }
            ClusterHealth::of(&all)
        };
        assert_eq!(with(|shard| shard.is_asleep = true).severity(), Severity::Fine);
        let electing = with(|_| {});
        assert_eq!(electing.severity(), Severity::Degraded);
        assert_eq!(electing.shards[1].problem.as_deref(), Some("leader election in progress"));
        let corrupt = with(|shard| shard.damage = "block 7".to_owned());
        assert!(corrupt.shards[1].problem.as_ref().unwrap().starts_with("every replica"));
    }

    /// Exit code and headline for three nodes and one data shard, after applying `change` to the responses of `nodes`.
    fn health_after(nodes: &[usize], change: impl Fn(&mut v1::GetStatusResponse)) -> (u8, String) {
        let mut all = replies(3, &[], &[&[1, 2, 3], &[1, 2, 3]]);
        nodes.iter().for_each(|node| change(all[*node].status.as_mut().unwrap()));
        let health = ClusterHealth::of(&all);
        (health.severity() as u8, health.headline())
    }

    #[track_caller]
    fn assert_reported(report: (u8, String), expected_code: u8, finding: &str) {
        let (code, headline) = report;
        assert!(code == expected_code && headline.contains(finding), "{code}: {headline}");
        assert!(headline.ends_with("Do not stop a node."), "{headline}");
    }

    fn disk(level: v1::DiskLevel) -> impl Fn(&mut v1::GetStatusResponse) {
        move |status| status.node.as_mut().unwrap().set_disk_level(level)
    }

    #[test]
    fn disk_space_is_outage_only_when_writes_fail() {
        use v1::DiskLevel::{Full, Low};
        assert_reported(health_after(&[2], disk(Low)), 10, "node 2 is low on disk space");
        assert_reported(health_after(&[2], disk(Full)), 10, "2 shards: the disk is full on node 2");
        assert_reported(health_after(&[1, 2], disk(Low)), 11, "disk space is low on nodes 1 and 2");
        assert_reported(health_after(&[0], disk(Full)), 11, "disk space is low on node 0");
        let with_node_down = |level| {
            let mut all = replies(3, &[3], &[&[1, 2, 3]]);
            disk(level)(all[1].status.as_mut().unwrap());
            ClusterHealth::of(&all).severity()
        };
        assert_eq!([Low, Full].map(with_node_down), [Severity::Degraded, Severity::NoWrites]);
    }

    #[test]
    fn outage_is_reported_despite_running_quorum() {
        let partitioned = health_after(&[0, 1, 2], |status| {
            (status.groups[1].leader_node_id, status.groups[1].is_leaderless) = (0, true);
        });
        assert_reported(partitioned, 11, "shard 1: no leader is elected on nodes 0, 1 and 2");
        let stopped = health_after(&[0], |status| status.groups[1].is_stopped = true);
        assert_reported(stopped, 11, "shard 1: replica is corrupt and stopped on node 0");
        let diverged = health_after(&[0], |status| status.groups[1].diverged_vaults = 1);
        assert_reported(diverged, 11, "on the leader, node 0, 1 vault does not accept writes");
        let stalled = health_after(&[1], |status| status.shards[1].stalled_vaults = 2);
        assert_reported(
            stalled,
            11,
            "shard 1: a vault move is stalled, 2 vaults do not accept writes",
        );
        let recovering = health_after(&[1], |status| status.shards[1].is_recovering = true);
        assert_reported(recovering, 11, "until the quorum recovery ends, 3 vaults");
        let all_in =
            |state| health_after(&[0, 1, 2], |one| one.node.as_mut().unwrap().set_state(state));
        assert_reported(all_in(v1::NodeState::Draining), 11, "2 shards: shutting down on nodes");
        assert_reported(all_in(v1::NodeState::NoQuorum), 11, "shard 0: no quorum is reachable");
    }

    #[test]
    fn unhealthy_voter_degrades_shard() {
        let lagging = health_after(&[2], |status| status.groups[1].is_lagging = true);
        assert_reported(lagging, 10, "shard 1: the replica is lagging on node 2");
        let corrupt = health_after(&[2], |status| {
            status.node.as_mut().unwrap().store_corruption = "checksum mismatch".to_owned();
        });
        assert_reported(corrupt, 10, "the store is corrupt and awaits replacement on node 2");
        let cut_off = health_after(&[2], |status| status.groups[1].is_leaderless = true);
        assert_reported(cut_off, 10, "shard 1: no contact with the leader on node 2");
        let diverged = health_after(&[2], |status| status.groups[1].diverged_vaults = 1);
        assert_reported(diverged, 10, "shard 1: vaults are in quarantine on node 2");
        let missing = health_after(&[2], |status| status.groups.truncate(1));
        assert_reported(missing, 10, "shard 1: the replica is missing on node 2");
        // Node 4 was removed from the cluster, and its replica is not replaced yet.
        assert_reported(headline(3, &[], &[&[1, 2, 3], &[1, 2, 4]]), 10, "missing on node id:4");
    }

    #[test]
    fn redundancy_is_compared_with_the_replication_factor() {
        let status = |nodes, voters: &[u64], outgoing: &[u64]| {
            let mut all = replies(nodes, &[], &[&[1], voters]);
            for status in all.iter_mut().filter_map(|one| one.status.as_mut().ok()) {
                status.shards[1].voters_outgoing = outgoing.to_vec();
            }
            all[0].status.as_mut().unwrap().shards[1].voters_wanted = 3;
            let health = ClusterHealth::of(&all);
            (health.severity() as u8, health.headline())
        };
        assert_reported(status(1, &[1], &[]), 10, "shard 1: 1 of 3 replicas; add nodes");
        assert_reported(status(3, &[1], &[]), 10, "shard 1: 1 of 3 replicas. ");
        assert_reported(status(3, &[1, 2, 3], &[1]), 10, "1 of 3 replicas");
        assert_eq!(status(3, &[1, 2, 3], &[]).0, 0);
    }

    #[test]
    fn nodes_are_sorted_by_ordinal_and_include_unjoined() {
        let mut all = replies(11, &[3], &[&[1, 2, 3]]);
        let node = v1::NodeSummary { name: "new".to_owned(), ..v1::NodeSummary::default() };
        let status = v1::GetStatusResponse { node: Some(node), ..Default::default() };
        all.push(NodeStatusResult { address: "x:1".to_owned(), status: Ok(status) });
        let health = ClusterHealth::of(&all);
        let names: Vec<&str> = health.nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "new"]);
        assert_eq!(health.node("2").unwrap().last_contact_seconds, Some(35));
        assert_eq!(health.severity(), Severity::Degraded);
        assert!(ClusterHealth::of(&all[11..]).headline().contains("no node belongs to a cluster"));
    }
}
