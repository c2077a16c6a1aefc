//! `lag-report`: shows the replication lag of each replica, including replicas on unreachable nodes.

use clap::Args;
use ledger_proto::v1;
use serde::Serialize;
use serde_json::json;

use super::cluster_status::exit_with;
use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::{ClusterHealth, NodeHealth, ShardHealth};
use crate::output::Format;
use crate::survey::NodeStatusResult;
use crate::{output, stdio, survey};

const COLUMNS: &[&str] = &["shard", "leader", "member", "behind", "last contact", "activity"];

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
    #[serde(rename = "member")]
    node: String,
    /// Replication lag in log entries; `None` if unknown.
    behind: Option<u64>,
    /// Seconds since the last contact with its leader, or with any node.
    silent_seconds: Option<u64>,
    now: String,
}

/// Prints the cluster's health and every lagging member.
pub(crate) async fn run(options: &LagReportOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (_, answers) = survey::query_all_nodes(global).await?;
    let health = ClusterHealth::of(&answers);
    let mut members = members(&health, &answers);
    members.retain(|member| member.behind.is_none_or(|entries| entries >= options.min));
    let json = json!({
        "summary": health.headline(),
        "members": members,
    });
    if global.format() == Format::Table {
        stdio::line(&[health.headline()]);
    }
    output::rows(global.format(), COLUMNS, members.iter().map(row).collect(), &json);
    exit_with(health.severity())
}

/// Returns all members except the leaders, ordered by shard.
fn members(health: &ClusterHealth, answers: &[NodeStatusResult]) -> Vec<Member> {
    let groups = |shard: u64| {
        let statuses = answers.iter().filter_map(|one| one.status.as_ref().ok());
        statuses.filter_map(move |status| {
            let mut all = status.system.iter().chain(&status.groups);
            Some((status.node.as_ref()?.node_id, all.find(|group| group.group == shard)?))
        })
    };
    let member = |shard: &ShardHealth, node: &NodeHealth| {
        let own = groups(shard.number).find(|(number, _)| *number == node.number);
        let own = own.map(|(_, group)| group);
        let led = groups(shard.number).filter(|(_, group)| !group.members.is_empty());
        let led = led.max_by_key(|(_, group)| group.term);
        let seen = led.and_then(|(_, group)| {
            group.members.iter().find(|member| member.node_id == node.number)
        });
        // Without a leader, the longest log among the responding nodes is the best estimate.
        let last = groups(shard.number).map(|(_, group)| group.last_index).max();
        let lacks = own.zip(last).map(|(own, last)| last.saturating_sub(own.last_index));
        Member {
            shard: shard.number,
            leader: shard.leader.clone(),
            node: node.name.clone(),
            behind: seen.map(|member| member.lag_entries).or(lacks),
            silent_seconds: match seen {
                Some(member) if member.is_active => Some(0),
                _ if own.is_some() => Some(0),
                _ => node.silent_seconds,
            },
            now: now(own, seen),
        }
    };
    let mut all = Vec::new();
    for shard in &health.shards {
        let others = shard.voters.iter().filter(|name| shard.leader.as_ref() != Some(name));
        all.extend(others.filter_map(|name| health.node(name)).map(|node| member(shard, node)));
    }
    all
}

/// Describes the current activity of a member.
fn now(own: Option<&v1::GroupStatus>, seen: Option<&v1::MemberStatus>) -> String {
    let Some(own) = own else { return "unreachable".to_owned() };
    match own.snapshot_phase() {
        v1::SnapshotPhase::Fetching => return "fetching a snapshot".to_owned(),
        v1::SnapshotPhase::Installing => return "installing a snapshot".to_owned(),
        v1::SnapshotPhase::None | v1::SnapshotPhase::Unspecified => {}
    }
    if !own.damage.is_empty() {
        return format!("corrupt: {}", own.damage);
    }
    match seen {
        _ if own.is_asleep => "hibernated".to_owned(),
        Some(member) if !member.is_active => "unreachable from its leader".to_owned(),
        Some(member) if member.lag_entries > 0 => "catching up".to_owned(),
        _ => "-".to_owned(),
    }
}

fn row(member: &Member) -> Vec<String> {
    vec![
        member.shard.to_string(),
        member.leader.clone().unwrap_or_else(|| "-".to_owned()),
        member.node.clone(),
        member.behind.map_or_else(|| "?".to_owned(), |entries| entries.to_string()),
        match member.silent_seconds {
            None => "?".to_owned(),
            Some(0) => "now".to_owned(),
            Some(seconds) => format!("{seconds} s ago"),
        },
        member.now.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::answers;

    #[test]
    fn members_on_unreachable_nodes_use_leader_progress() {
        let mut all = answers(3, &[3], &[&[1, 2, 3], &[1, 2, 3]]);
        let status = all[0].status.as_mut().unwrap();
        status.groups[1].last_index = 100;
        let member = |node_id, lag_entries, is_active| v1::MemberStatus {
            node_id,
            lag_entries,
            is_active,
            ..v1::MemberStatus::default()
        };
        status.groups[1].members = vec![member(2, 4, true), member(3, 90, false)];
        let members = members(&ClusterHealth::of(&all), &all);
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
