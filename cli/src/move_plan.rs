//! Output of a plan of replica moves, for the commands that change replica placement.

use ledger_proto::v1;
use serde::Serialize;

use crate::output::{self, Format, bytes_text};
use crate::stdio;

#[derive(Serialize)]
struct Plan<'a> {
    moves: Vec<Move<'a>>,
    moves_count: u64,
    bytes: u64,
    seconds: u64,
    complete: bool,
}

#[derive(Serialize)]
struct Move<'a> {
    shard: u64,
    from: &'a [String],
    to: &'a [String],
    bytes: u64,
}

/// Prints every move and a summary, or JSON.
pub(crate) fn show_plan(format: Format, plan: &v1::MovePlan) {
    if format == Format::Json {
        return output::document(&plan_json(plan));
    }
    for one in &plan.moves {
        stdio::line(&[move_text(one)]);
    }
    stdio::line(&[summary(plan)]);
}

fn plan_json(plan: &v1::MovePlan) -> Plan<'_> {
    let moves = plan.moves.iter().map(|one| Move {
        shard: one.shard,
        from: &one.from,
        to: &one.to,
        bytes: one.bytes,
    });
    Plan {
        moves: moves.collect(),
        moves_count: plan.moves_count,
        bytes: plan.bytes,
        seconds: plan.seconds,
        complete: plan.is_complete,
    }
}

/// Formats a planned move, such as `shard 7: 3 → 5, 1.2 GiB`.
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

/// Summarizes a move plan, for example `41 moves, 38.0 GiB, about 40 min`.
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
