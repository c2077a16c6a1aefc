//! Table and JSON formatting for nodes, shards, replica transfers and move plans. This module sends no requests.

use ledger_proto::v1;
use serde_json::{Value, json};

use super::status::bytes_text;
use crate::output::{self, Format};
use crate::{names, stdio};

pub(super) const NODE_COLUMNS: &[&str] =
    &["node", "name", "state", "zone", "shards", "leaders", "disk", "writes/s", "last seen"];

fn membership(node: &v1::OperatedNode) -> String {
    names::of_wire(node.membership().as_str_name(), "NODE_MEMBERSHIP_")
}

pub(super) fn node_row(node: &v1::OperatedNode) -> Vec<String> {
    let seen = match node.silent_ms {
        Some(silent_ms) => format!("{} s ago", silent_ms / 1_000),
        None => "not yet".to_owned(),
    };
    let total = node.disk_used_bytes.saturating_add(node.disk_free_bytes);
    let disk = match total {
        0 => String::new(),
        _ => format!("{} of {}", bytes_text(node.disk_used_bytes), bytes_text(total)),
    };
    let state = if node.is_stopping { "stopping".to_owned() } else { membership(node) };
    vec![
        node.node_id.to_string(),
        node.name.clone(),
        state,
        node.zone.clone(),
        node.replicas.to_string(),
        node.leaders.to_string(),
        disk,
        node.writes_per_second.to_string(),
        seen,
    ]
}

pub(super) fn node_json(node: &v1::OperatedNode) -> Value {
    json!({
        "node": node.node_id,
        "name": node.name,
        "address": node.address,
        "state": membership(node),
        "stopping": node.is_stopping,
        "zone": node.zone,
        "shards": node.replicas,
        "leaving": node.replicas_leaving,
        "leaders": node.leaders,
        "disk_used_bytes": node.disk_used_bytes,
        "disk_free_bytes": node.disk_free_bytes,
        "writes_per_second": node.writes_per_second,
        "silent_ms": node.silent_ms,
    })
}

pub(super) const SHARD_COLUMNS: &[&str] =
    &["shard", "nodes", "leader", "vaults", "bytes", "writes/s", "reads/s", "load", "change"];

pub(super) fn shard_row(shard: &v1::OperatedShard) -> Vec<String> {
    let parts = [("adding", added_text(shard)), ("removing", shard.removing.join(", "))];
    let parts = parts.iter().filter(|(_, nodes)| !nodes.is_empty());
    let mut change: Vec<String> = parts.map(|(verb, nodes)| format!("{verb} {nodes}")).collect();
    if shard.brings_vaults_to != 0 {
        change.push(format!("moving vaults to {}", shard.brings_vaults_to));
    }
    vec![
        shard.shard.to_string(),
        shard.nodes.join(","),
        shard.leader.clone(),
        shard.vaults.to_string(),
        bytes_text(shard.bytes),
        shard.writes_per_second.to_string(),
        shard.reads_per_second.to_string(),
        load_text(shard),
        change.join(", "),
    ]
}

fn load_text(shard: &v1::OperatedShard) -> String {
    match &shard.dominant_vault {
        Some(vault) => {
            format!(
                "hot, and a split does not help: vault {} dominates the load",
                vault_text(vault)
            )
        }
        None if shard.is_hot => "hot".to_owned(),
        None => String::new(),
    }
}

fn vault_text(vault: &v1::VaultName) -> String {
    let (namespace, vault) = (vault.namespace_id.unwrap_or_default(), vault.vault_id);
    format!("{}/{}", namespace.id, vault.unwrap_or_default().id)
}

pub(super) fn shard_json(shard: &v1::OperatedShard) -> Value {
    let busiest = shard.busiest_vaults.iter().map(|busy| {
        let vault = busy.vault.as_ref().map(vault_text);
        json!({ "vault": vault, "writes_per_second": busy.writes_per_second })
    });
    let copies = shard.copies.iter().map(|copy| {
        let v1::ReplicaCopy { node, received_bytes, bytes } = copy;
        json!({ "node": node, "received_bytes": received_bytes, "bytes": bytes })
    });
    json!({
        "shard": shard.shard,
        "nodes": shard.nodes,
        "leader": shard.leader,
        "vaults": shard.vaults,
        "bytes": shard.bytes,
        "writes_per_second": shard.writes_per_second,
        "adding": shard.adding,
        "removing": shard.removing,
        "copies": copies.collect::<Vec<Value>>(),
        "brings_vaults_to": Some(shard.brings_vaults_to).filter(|target| *target != 0),
        "hot": shard.is_hot,
        "reads_per_second": shard.reads_per_second,
        "busiest_vaults": busiest.collect::<Vec<Value>>(),
        "dominant_vault": shard.dominant_vault.as_ref().map(vault_text),
    })
}

/// Lists the nodes that are receiving a replica of the shard, with the progress of each transfer.
fn added_text(shard: &v1::OperatedShard) -> String {
    let nodes =
        shard.adding.iter().map(|node| match shard.copies.iter().find(|copy| copy.node == *node) {
            Some(copy) => format!("{node} ({} % of {})", percent(copy), bytes_text(copy.bytes)),
            None => node.clone(),
        });
    nodes.collect::<Vec<_>>().join(", ")
}

/// Describes the transfers that move replicas off the nodes in `from`. Progress is rounded down to ten percent, because
/// the text is printed whenever it changes.
pub(super) fn moving_texts(shards: &[v1::OperatedShard], from: &[&str]) -> Vec<String> {
    let leaves = |shard: &&v1::OperatedShard| {
        shard.removing.iter().any(|node| from.contains(&node.as_str()))
    };
    let moving = shards.iter().filter(leaves).flat_map(|shard| {
        shard.copies.iter().map(move |copy| {
            let percent = percent(copy) / 10 * 10;
            format!("moving shard {} to {}, {percent} %", shard.shard, copy.node)
        })
    });
    moving.collect()
}

fn percent(copy: &v1::ReplicaCopy) -> u64 {
    let received = copy.received_bytes.min(copy.bytes);
    u64::try_from(u128::from(received) * 100 / u128::from(copy.bytes.max(1))).unwrap_or(100)
}

/// Prints every move and a summary, or JSON.
pub(super) fn show_plan(format: Format, plan: &v1::MovePlan) {
    if format == Format::Json {
        return output::document(&plan_json(plan));
    }
    for one in &plan.moves {
        stdio::line(&[move_text(one)]);
    }
    stdio::line(&[summary(plan)]);
}

fn plan_json(plan: &v1::MovePlan) -> Value {
    let moves = plan.moves.iter().map(
        |one| json!({ "shard": one.shard, "from": one.from, "to": one.to, "bytes": one.bytes }),
    );
    json!({
        "moves": moves.collect::<Vec<Value>>(),
        "moves_count": plan.moves_count,
        "bytes": plan.bytes,
        "seconds": plan.seconds,
        "complete": plan.is_complete,
    })
}

/// `shard 7: 3 → 5, 1.2 GiB`.
fn move_text(one: &v1::PlannedMove) -> String {
    let change = match (&one.from[..], &one.to[..]) {
        (from, []) => format!("remove {}", from.join(", ")),
        ([], to) => format!("add {}", to.join(", ")),
        (from, to) => format!("{} → {}", from.join(", "), to.join(", ")),
    };
    match one.to.is_empty() {
        true => format!("shard {}: {change}", one.shard),
        false => format!("shard {}: {change}, {}", one.shard, bytes_text(one.bytes)),
    }
}

/// `41 moves, 38.0 GiB, about 40 min`.
fn summary(plan: &v1::MovePlan) -> String {
    if plan.moves_count == 0 {
        return "nothing to move".to_owned();
    }
    let moves = if plan.moves_count == 1 { "move" } else { "moves" };
    let rest = if plan.is_complete { "" } else { ", and more after these" };
    let time = match plan.seconds {
        0..60 => "less than a minute".to_owned(),
        seconds => format!("about {} min", seconds.div_ceil(60)),
    };
    format!("{} {moves}, {}, {time} at 16 MiB/s{rest}", plan.moves_count, bytes_text(plan.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_copy_shows_node_and_progress() {
        let copy =
            |received_bytes, bytes| v1::ReplicaCopy { node: "3".to_owned(), received_bytes, bytes };
        let shard = |copies| v1::OperatedShard {
            shard: 5,
            adding: vec!["3".to_owned(), "4".to_owned()],
            removing: vec!["0".to_owned()],
            copies,
            ..v1::OperatedShard::default()
        };
        let half = shard(vec![copy(3 << 29, 3 << 30)]);
        assert_eq!(added_text(&half), "3 (50 % of 3.0 GiB), 4");
        assert_eq!(added_text(&shard(Vec::new())), "3, 4");
        assert_eq!(added_text(&shard(vec![copy(0, 0)])), "3 (0 % of 0 B), 4");
        assert_eq!(added_text(&shard(vec![copy(u64::MAX, 1024)])), "3 (100 % of 1.0 KiB), 4");

        let shards = [half, shard(vec![copy(99, 100)])];
        let texts = ["moving shard 5 to 3, 50 %", "moving shard 5 to 3, 90 %"];
        assert_eq!(moving_texts(&shards, &["1", "0"]), texts);
        assert!(moving_texts(&shards, &["3"]).is_empty());
    }

    #[test]
    fn move_text_shows_source_and_target() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let one = |from: &[&str], to: &[&str], bytes| {
            move_text(&v1::PlannedMove { shard: 7, from: names(from), to: names(to), bytes })
        };
        assert_eq!(one(&["3"], &["5"], 5 << 28), "shard 7: 3 → 5, 1.2 GiB");
        assert_eq!(one(&[], &["4", "5"], 900), "shard 7: add 4, 5, 900 B");
        assert_eq!(one(&["3", "4"], &[], 0), "shard 7: remove 3, 4");
    }

    #[test]
    fn summary_estimates_duration() {
        let sum = |moves_count, bytes, seconds, is_complete| {
            summary(&v1::MovePlan { moves: Vec::new(), moves_count, bytes, seconds, is_complete })
        };
        assert_eq!(sum(0, 0, 0, true), "nothing to move");
        assert_eq!(sum(41, 38 << 30, 2_432, true), "41 moves, 38.0 GiB, about 41 min at 16 MiB/s");
        let begun = "1 move, 5.0 KiB, less than a minute at 16 MiB/s, and more after these";
        assert_eq!(sum(1, 5_120, 0, false), begun);
    }
}
