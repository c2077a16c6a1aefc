//! Sequences of log commands, applied to the real state machine.
//!
//! The input is read as a series of choices, so every input is a valid log. Most fields are consistent with the current
//! state, so that a sequence can reach deep states, such as a vault that is restored, written to, moved and deleted.
//! The remaining fields are boundary values. Only commands that a follower would accept are applied. The properties:
//!
//! - apply neither panics nor returns a fault,
//! - every vault passes the full integrity check, which includes the auditor's replay,
//! - every vault can be read and proved after a restart,
//! - every data vault can be restored from its blocks.

mod choices;
mod node;
mod properties;
mod system_commands;
mod vault_commands;

use ledger_shard_core::apply::ApplyConfig;
use ledger_types::ShardId;

use crate::DecodeOutcome;
use choices::Choices;
use node::{Node, SECOND_NS, START_NS};

/// Maximum number of steps per input.
const STEPS_MAX: usize = 200;

/// Applies the command log that the input describes. The input counts as accepted if a data vault got a block.
pub(crate) fn sequence(input: &[u8]) -> DecodeOutcome {
    let mut choices = Choices::new(input);
    let mut node = Node::new(config(&mut choices));
    if !choices.is_rare() {
        system_commands::bootstrap(&mut node);
    }
    // Fix the share of `_system` commands for the whole input, because deep states need many related commands.
    let system_share = choices.of(&[0, 0, 4, 12]);
    for _ in 0..STEPS_MAX {
        if choices.is_empty() {
            break;
        }
        match choices.below(16) {
            share if share < system_share => system_commands::step(&mut choices, &mut node),
            14 => pass_time(&mut choices, &mut node),
            15 => disturb(&mut choices, &mut node),
            _ => vault_commands::step(&mut choices, &mut node),
        }
        match choices.below(8) {
            0 | 1 => {}
            2 => node.end_entry(),
            _ => node.end_batch(),
        }
    }
    node.restart();
    match properties::check(&mut node) {
        0 => DecodeOutcome::Rejected,
        _ => DecodeOutcome::Accepted,
    }
}

/// Limits that a short sequence can reach.
fn config(choices: &mut Choices<'_>) -> ApplyConfig {
    ApplyConfig {
        tree_flush_blocks: choices.of(&[256, 1, 3]),
        tree_cache_bytes: choices.of(&[1 << 20, 0]),
        session_retention_ns: choices.of(&[3600 * SECOND_NS, SECOND_NS]),
        session_rows_max: choices.of(&[1000, 2]),
        history_blocks: choices.of(&[None, Some(0), Some(2)]),
        ..ApplyConfig::default()
    }
}

/// Changes the timestamp of the next entries and its trust flags.
fn pass_time(choices: &mut Choices<'_>, node: &mut Node) {
    node.end_entry();
    let now_ns = node.clock.time_ns;
    let step_ns = choices.of(&[1, 2, 59, 61, 7200]) * SECOND_NS;
    let times = [now_ns + step_ns, now_ns.saturating_sub(step_ns), START_NS, 0, u64::MAX];
    node.clock.time_ns = choices.of(&times).min(i64::MAX as u64);
    (node.clock.is_agreed, node.clock.is_guess) = (!choices.is_rare(), choices.is_rare());
}

/// Injects an event from outside the log: a quorum recovery or a restart.
fn disturb(choices: &mut Choices<'_>, node: &mut Node) {
    match choices.below(3) {
        0 => node.recover_quorum(ShardId(choices.of(&[1, 2])), choices.near(START_NS / SECOND_NS)),
        _ => node.restart(),
    }
}
