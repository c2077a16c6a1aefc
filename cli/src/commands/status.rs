//! `status`: shows the detailed status of every known node, including unreachable ones.

use std::collections::BTreeMap;

use clap::Args;
use ledger_proto::v1;
use serde_json::{Value, json};

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::health::node_state;
use crate::survey::NodeStatusResult;
use crate::{names, output, stdio, survey};

const NODE_COLUMNS: &[&str] =
    &["node", "name", "address", "state", "leads", "groups", "version", "level", "uptime"];
const SHARD_COLUMNS: &[&str] = &[
    "group", "node", "role", "term", "leader", "commit", "applied", "first", "last", "log",
    "oldest", "voters", "vaults", "activity",
];
const MEMBER_COLUMNS: &[&str] =
    &["group", "leader", "member", "node", "matched", "lag", "active", "snapshot"];

/// Points to the recovery procedure.
const RECOVERY_HINT: &str = "see \"Every replica is damaged\" in docs/operations/vault-repair.md";

#[derive(Args, Debug)]
pub(crate) struct StatusOptions {
    /// Also show every shard replica, and each leader's view of its followers.
    #[arg(long)]
    groups: bool,
}

pub(crate) async fn run(options: &StatusOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let (_, answers) = survey::query_all_nodes(global).await?;
    let damaged = damaged_shards(&answers);
    let nodes: Vec<Value> = answers.iter().map(answer_json).collect();
    let json = json!({ "nodes": nodes, "damaged_on_all_nodes": damaged });
    output::rows(global.format(), NODE_COLUMNS, answers.iter().map(node_row).collect(), &json);
    if options.groups && global.format() == output::Format::Table {
        show_by_shard(
            SHARD_COLUMNS,
            answers.iter().flat_map(|one| shard_rows(&answers, one)).collect(),
        );
        show_by_shard(
            MEMBER_COLUMNS,
            answers.iter().flat_map(|one| member_rows(&answers, one)).collect(),
        );
    }
    if global.format() == output::Format::Table {
        for shard in damaged {
            let trouble = "every replica is corrupt, so none can be rebuilt from another";
            stdio::line(&[format!("shard {shard}: {trouble}; {RECOVERY_HINT}")]);
        }
    }
    Ok(())
}

/// Returns the shards whose replicas are all corrupt. A replica on an unresponsive node may be intact.
fn damaged_shards(answers: &[NodeStatusResult]) -> Vec<u64> {
    if answers.iter().any(|answer| answer.status.is_err()) {
        return Vec::new();
    }
    let statuses = answers.iter().filter_map(|answer| answer.status.as_ref().ok());
    let mut shards: BTreeMap<u64, bool> = BTreeMap::new();
    for group in statuses.flat_map(|status| status.system.iter().chain(&status.groups)) {
        *shards.entry(group.group).or_insert(true) &= !group.damage.is_empty();
    }
    shards.into_iter().filter(|(_, is_damaged)| *is_damaged).map(|(shard, _)| shard).collect()
}

/// Prints a table sorted by shard after an empty line; nothing if it has no rows.
fn show_by_shard(columns: &[&str], mut rows: Vec<(u64, Vec<String>)>) {
    if rows.is_empty() {
        return;
    }
    rows.sort_by_key(|(shard, _)| *shard);
    let rows = rows.into_iter().map(|(_, row)| row).collect();
    stdio::line(&[""]);
    output::rows(output::Format::Table, columns, rows, &Value::Null);
}

fn role_name(shard: &v1::GroupStatus) -> String {
    names::of_wire(shard.role().as_str_name(), "REPLICA_ROLE_")
}

fn node_row(NodeStatusResult { address, status: answer }: &NodeStatusResult) -> Vec<String> {
    let node = match answer {
        Ok(status) => status.node.clone().unwrap_or_default(),
        Err(_) => {
            let mut row = vec!["?".to_owned(), String::new(), address.clone()];
            row.push("unreachable".to_owned());
            row.resize(NODE_COLUMNS.len(), String::new());
            return row;
        }
    };
    vec![
        node.node_id.to_string(),
        node.name.clone(),
        address.clone(),
        node_state(&node),
        node.leaders_count.to_string(),
        node.groups_count.to_string(),
        node.version.clone(),
        level_text(&node),
        format!("{} s", node.uptime_seconds),
    ]
}

/// The cluster's feature level, and the highest that the node supports if it differs.
fn level_text(node: &v1::NodeSummary) -> String {
    match (node.feature_level, node.known_feature_level) {
        (level, known) if level == known || known == 0 => level.to_string(),
        (level, known) => format!("{level}, supports {known}"),
    }
}

pub(super) fn answer_json(
    NodeStatusResult { address, status: answer }: &NodeStatusResult,
) -> Value {
    let status = match answer {
        Ok(status) => status,
        Err(error) => {
            return json!({ "address": address, "reachable": false, "error": error.to_string() });
        }
    };
    let node = status.node.clone().unwrap_or_default();
    json!({
        "address": address,
        "reachable": true,
        "node": node.node_id,
        "name": node.name,
        "state": node_state(&node),
        "store": node.store_id,
        "cluster": node.cluster_id,
        "domain": node.cluster_domain,
        "version": node.version,
        "feature_level": node.feature_level,
        "known_feature_level": node.known_feature_level,
        "uptime_seconds": node.uptime_seconds,
        "leads": node.leaders_count,
        "groups_count": node.groups_count,
        "http_address": node.http_address,
        "grpc_address": node.grpc_address,
        "groups": status.system.iter().chain(&status.groups).map(shard_json).collect::<Vec<_>>(),
    })
}

/// Returns the name of a node, or its ID (as in `#4`) if it did not respond, or `-` for no node.
fn node_name(answers: &[NodeStatusResult], id: u64) -> String {
    if id == 0 {
        return "-".to_owned();
    }
    let nodes = answers.iter().filter_map(|answer| answer.status.as_ref().ok()?.node.as_ref());
    let mut named = nodes.filter(|node| node.node_id == id);
    named.next().map_or_else(|| format!("#{id}"), |node| node.name.clone())
}

fn shard_rows(
    answers: &[NodeStatusResult],
    NodeStatusResult { address, status: answer }: &NodeStatusResult,
) -> Vec<(u64, Vec<String>)> {
    let Ok(status) = answer else { return Vec::new() };
    let name = status.node.as_ref().map_or(address.as_str(), |node| &node.name);
    let row = |shard: &v1::GroupStatus| {
        let voters: Vec<String> = shard.voters.iter().map(u64::to_string).collect();
        let cells = vec![
            shard.group.to_string(),
            name.to_owned(),
            role_name(shard),
            shard.term.to_string(),
            node_name(answers, shard.leader_node_id),
            shard.commit_index.to_string(),
            shard.applied_index.to_string(),
            shard.first_index.to_string(),
            shard.last_index.to_string(),
            bytes_text(shard.log_bytes),
            format!("{} s", shard.oldest_entry_age_seconds),
            voters.join(","),
            shard.vaults_count.to_string(),
            activity_text(shard),
        ];
        (shard.group, cells)
    };
    status.system.iter().chain(&status.groups).map(row).collect()
}

/// Describes the current activity of a replica, or returns `-`.
fn activity_text(shard: &v1::GroupStatus) -> String {
    let mut words = Vec::new();
    if shard.is_asleep {
        words.push("hibernated".to_owned());
    }
    if !shard.damage.is_empty() {
        words.push(format!("corrupt: {}", shard.damage));
    }
    match shard.snapshot_phase() {
        v1::SnapshotPhase::Fetching => words.push("fetching a snapshot".to_owned()),
        v1::SnapshotPhase::Installing => words.push("installing a snapshot".to_owned()),
        v1::SnapshotPhase::None | v1::SnapshotPhase::Unspecified => {}
    }
    let conf = shard.configuration.clone().unwrap_or_default();
    if !conf.voters_outgoing.is_empty() {
        words.push(format!("voters {:?} to {:?}", conf.voters_outgoing, conf.voters));
    }
    if !conf.learners.is_empty() {
        words.push(format!("learners {:?}", conf.learners));
    }
    if words.is_empty() { "-".to_owned() } else { words.join(", ") }
}

/// Returns the leader's view of each member, for the shards that the responding node leads.
fn member_rows(
    answers: &[NodeStatusResult],
    NodeStatusResult { address, status: answer }: &NodeStatusResult,
) -> Vec<(u64, Vec<String>)> {
    let Ok(status) = answer else { return Vec::new() };
    let name = status.node.as_ref().map_or(address.as_str(), |node| &node.name);
    let rows = status.system.iter().chain(&status.groups).flat_map(|shard| {
        shard.members.iter().map(|member| {
            let snapshot = match member.snapshot_index {
                0 => "-".to_owned(),
                index => format!("up to {index}"),
            };
            let cells = vec![
                shard.group.to_string(),
                name.to_owned(),
                member.incarnation.to_string(),
                node_name(answers, member.node_id),
                member.matched_index.to_string(),
                member.lag_entries.to_string(),
                if member.is_active { "yes" } else { "no" }.to_owned(),
                snapshot,
            ];
            (shard.group, cells)
        })
    });
    rows.collect()
}

pub(crate) fn bytes_text(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

fn shard_json(shard: &v1::GroupStatus) -> Value {
    json!({
        "group": shard.group,
        "incarnation": shard.incarnation,
        "role": role_name(shard),
        "term": shard.term,
        "leader": shard.leader_node_id,
        "leader_address": shard.leader_address,
        "commit_index": shard.commit_index,
        "applied_index": shard.applied_index,
        "last_index": shard.last_index,
        "voters": shard.voters,
        "learners": shard.learners,
        "vaults": shard.vaults_count,
        "first_index": shard.first_index,
        "log_bytes": shard.log_bytes,
        "oldest_entry_age_seconds": shard.oldest_entry_age_seconds,
        "asleep": shard.is_asleep,
        "snapshot": names::of_wire(shard.snapshot_phase().as_str_name(), "SNAPSHOT_PHASE_"),
        "configuration": configuration_json(shard),
        "members": shard.members.iter().map(member_json).collect::<Vec<_>>(),
        "damage": shard.damage,
    })
}

fn configuration_json(shard: &v1::GroupStatus) -> Value {
    let conf = shard.configuration.clone().unwrap_or_default();
    json!({
        "voters": conf.voters,
        "learners": conf.learners,
        "voters_outgoing": conf.voters_outgoing,
        "learners_next": conf.learners_next,
    })
}

fn member_json(member: &v1::MemberStatus) -> Value {
    json!({
        "node": member.node_id,
        "incarnation": member.incarnation,
        "matched_index": member.matched_index,
        "lag_entries": member.lag_entries,
        "active": member.is_active,
        "snapshot_index": member.snapshot_index,
    })
}

#[cfg(test)]
mod tests {
    use ledger_client::ClientError;

    use super::*;

    fn answer(status: v1::GetStatusResponse) -> NodeStatusResult {
        NodeStatusResult { address: "a:1".to_owned(), status: Ok(status) }
    }

    #[test]
    fn bytes_text_picks_fitting_unit() {
        let reported = [0, 1023, 1024, 1536, 64 << 20, 3 << 30, 5 << 40, 5 << 50].map(bytes_text);
        let expected =
            ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "64.0 MiB", "3.0 GiB", "5.0 TiB", "5120.0 TiB"];
        assert_eq!(reported, expected);
    }

    #[test]
    fn level_text_shows_newer_supported_level() {
        let node = |feature_level, known_feature_level| {
            level_text(&v1::NodeSummary {
                feature_level,
                known_feature_level,
                ..Default::default()
            })
        };
        assert_eq!([node(2, 2), node(2, 3), node(2, 0)], ["2", "2, supports 3", "2"]);
    }

    #[test]
    fn now_text_describes_changes_in_progress() {
        let mut shard = v1::GroupStatus::default();
        assert_eq!(activity_text(&shard), "-");
        shard.is_asleep = true;
        assert_eq!(activity_text(&shard), "hibernated");
        shard.is_asleep = false;
        shard.set_snapshot_phase(v1::SnapshotPhase::Installing);
        shard.configuration = Some(v1::Configuration {
            voters: vec![2, 3, 1001],
            voters_outgoing: vec![1, 2, 3],
            learners: vec![1002],
            ..v1::Configuration::default()
        });
        let expected = "installing a snapshot, voters [1, 2, 3] to [2, 3, 1001], learners [1002]";
        assert_eq!(activity_text(&shard), expected);
        let json = shard_json(&shard);
        assert_eq!(json["snapshot"], "installing");
        assert_eq!(json["configuration"]["voters_outgoing"], json!([1, 2, 3]));
    }

    #[test]
    fn damaged_shards_require_all_nodes_to_agree() {
        let told = |damaged: &[u64]| {
            let group = |group| {
                let damage = if damaged.contains(&group) { "block 7" } else { "" };
                v1::GroupStatus { group, damage: damage.to_owned(), ..Default::default() }
            };
            let groups = vec![group(1), group(2), group(3)];
            answer(v1::GetStatusResponse { groups, ..Default::default() })
        };
        let mut answers = vec![told(&[1, 2]), told(&[2, 3]), told(&[2])];
        assert_eq!(damaged_shards(&answers), [2]);
        let silence = Err(ClientError::Malformed("silence"));
        answers.push(NodeStatusResult { address: "b:1".to_owned(), status: silence });
        assert_eq!(
            damaged_shards(&answers),
            [0; 0],
            "an unresponsive node may have an intact replica"
        );
    }

    #[test]
    fn member_rows_come_only_from_leaders() {
        let member = v1::MemberStatus {
            node_id: 4,
            incarnation: 1001,
            matched_index: 90,
            lag_entries: 10,
            is_active: true,
            snapshot_index: 80,
        };
        let led = v1::GroupStatus { group: 7, members: vec![member], ..Default::default() };
        let other = v1::GroupStatus { group: 8, ..Default::default() };
        let status = v1::GetStatusResponse { groups: vec![led, other], ..Default::default() };
        let rows = member_rows(&[], &answer(status));
        let cells = ["7", "a:1", "1001", "#4", "90", "10", "yes", "up to 80"];
        assert_eq!(rows, [(7, cells.map(str::to_owned).to_vec())]);
        assert_eq!(MEMBER_COLUMNS.len(), cells.len());
        let groups = vec![v1::GroupStatus::default()];
        let status = v1::GetStatusResponse { groups, ..Default::default() };
        assert_eq!(shard_rows(&[], &answer(status))[0].1.len(), SHARD_COLUMNS.len());
    }
}
