//! `lag-report`: shows the replication lag of each replica, including replicas on unreachable nodes.

use clap::Args;
use serde::Serialize;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::status::{ClusterStatus, Follower, Node, Replica, Shard, exit_with};
use crate::stdio;

const COLUMNS: &[&str] = &["shard", "leader", "node", "lag", "last contact", "activity"];

#[derive(Args, Debug)]
pub(crate) struct LagReportOptions {
    /// Show only replicas whose lag is at least this many log entries, or unknown.
    #[arg(long, default_value_t = 0, value_name = "ENTRIES")]
    min: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Member {
    shard: u64,
    leader: Option<String>,
    node: String,
    /// Replication lag in log entries; `None` if unknown.
    lag_entries: Option<u64>,
    /// Seconds since the last contact with its leader, or with any node.
    last_contact_seconds: Option<u64>,
    activity: String,
}

#[derive(Serialize)]
struct Report<'a> {
    summary: &'a str,
    members: &'a [Member],
}

/// Prints the cluster's health and every lagging member.
pub(crate) async fn run(options: &LagReportOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (_, status) = ClusterStatus::query(global).await?;
    let mut members = members(&status);
    members.retain(|member| member.lag_entries.is_none_or(|entries| entries >= options.min));
    if global.format() == Format::Table {
        stdio::line(&[&status.summary]);
    }

    let json = Report { summary: &status.summary, members: &members };
    output::rows(global.format(), COLUMNS, members.iter().map(row).collect(), &json);
    exit_with(status.severity)
}

/// Returns all voters except the leaders, ordered by shard.
fn members(status: &ClusterStatus) -> Vec<Member> {
    let mut all = Vec::new();
    for shard in &status.shards {
        let others = shard.voters.iter().filter(|name| shard.leader.as_ref() != Some(name));
        let nodes = others.filter_map(|name| status.node(name).ok());
        all.extend(nodes.map(|node| member(shard, node, status.replicas_of(shard.number))));
    }
    all
}

fn member(shard: &Shard, node: &Node, replicas: &[Replica]) -> Member {
    let own = replicas.iter().find(|replica| replica.node_id == node.id);
    let leaders = replicas.iter().filter(|replica| !replica.followers.is_empty());
    let leader = leaders.max_by_key(|replica| replica.term);
    let progress =
        leader.and_then(|leader| leader.followers.iter().find(|one| one.node_id == node.id));
    // Without a leader, the longest log among the responding nodes is the best estimate.
    let last = replicas.iter().map(|replica| replica.last_index).max();
    let estimate = own.zip(last).map(|(own, last)| last - own.last_index);
    let is_in_contact = own.is_some() || progress.is_some_and(|follower| follower.active);
    Member {
        shard: shard.number,
        leader: shard.leader.clone(),
        node: node.name.clone(),
        lag_entries: progress.map(|follower| follower.lag_entries).or(estimate),
        last_contact_seconds: if is_in_contact {
            Some(0)
        } else {
            node.last_contact_ms.map(|ms| ms / 1_000)
        },
        activity: activity(own, progress),
    }
}

/// Describes the current activity of a member, from its own report and its leader's.
fn activity(own: Option<&Replica>, progress: Option<&Follower>) -> String {
    let Some(own) = own else { return "unreachable".to_owned() };
    let text = match progress {
        _ if own.hibernated => "hibernated",
        Some(follower) if !follower.active => "unreachable from its leader",
        Some(follower) if follower.lag_entries > 0 => "catching up",
        _ => "-",
    };
    own.recovery_texts().next().unwrap_or_else(|| text.to_owned())
}

fn row(member: &Member) -> Vec<String> {
    vec![
        member.shard.to_string(),
        member.leader.clone().unwrap_or_else(|| "-".to_owned()),
        member.node.clone(),
        member.lag_entries.map_or_else(|| "?".to_owned(), |entries| entries.to_string()),
        match member.last_contact_seconds {
            None => "?".to_owned(),
            Some(0) => "now".to_owned(),
            Some(seconds) => format!("{seconds} s ago"),
        },
        member.activity.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use ledger_proto::v1;

    use super::*;
    use crate::example::replies;

    #[test]
    fn members_on_unreachable_nodes_use_leader_progress() {
        let mut all = replies(3, &[3], &[&[1, 2, 3], &[1, 2, 3]]);
        let status = all[0].status.as_mut().unwrap();
        status.groups[1].last_index = 100;
        let member = |node_id, lag_entries, is_active| v1::MemberStatus {
            node_id,
            lag_entries,
            is_active,
            ..v1::MemberStatus::default()
        };
        status.groups[1].members = vec![member(2, 4, true), member(3, 90, false)];
        let members = members(&ClusterStatus::from_responses(&all));
        let rows: Vec<String> = members.iter().map(|member| row(member).join(" ")).collect();
        assert_eq!(
            rows,
            [
                "0 0 1 0 now -",
                "0 0 2 ? 35 s ago unreachable",
                "1 0 1 4 now catching up",
                "1 0 2 90 35 s ago unreachable",
            ]
        );
        assert_eq!(row(&members[0]).len(), COLUMNS.len());
    }
}
