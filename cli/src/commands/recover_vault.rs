//! `recover-vault`: rebuilds diverged replicas of a vault from healthy ones.

use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use ledger_client::Client;
use ledger_proto::v1;
use ledger_types::VaultRef;
use serde::Serialize;

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::health::Severity;
use crate::output::{self, Format};
use crate::status::{ClusterStatus, Node, exit_with};
use crate::{names, stdio, vault_lookup};

/// Poll interval for the progress of a repair.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub(crate) struct RecoverVaultOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Repair only this node [default: every node that has quarantined the vault].
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Retry even if earlier repairs failed.
    #[arg(long)]
    force: bool,
    /// Do not wait for the repair, which may take as long as copying the vault's shard.
    #[arg(long)]
    no_wait: bool,
}

/// Repair outcome of one replica.
struct Outcome {
    reply: v1::RecoverVaultResponse,
    /// True if the replica was quarantined.
    had_diverged: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    vault: String,
    nodes: Vec<NodeReport<'a>>,
    failed: Vec<NodeFailure<'a>>,
    unreachable: Vec<&'a str>,
}

#[derive(Serialize)]
struct NodeReport<'a> {
    node: &'a str,
    state: String,
    had_diverged: bool,
    message: String,
}

#[derive(Serialize)]
struct NodeFailure<'a> {
    node: &'a str,
    error: &'a str,
}

/// Repairs the nodes one at a time, and prints each outcome.
pub(crate) async fn run(
    options: &RecoverVaultOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let (client, status) = ClusterStatus::query(global).await?;
    let vault = vault_lookup::resolve(&options.vault, &client, &status).await?;
    let (reachable, unreachable): (Vec<&Node>, Vec<&Node>) =
        status.select(options.node.as_deref())?.into_iter().partition(|node| node.is_reachable());
    let (mut outcomes, mut failures) = (Vec::new(), Vec::new());
    for node in reachable {
        match recover(&client, &node.address, vault, options).await {
            Ok(outcome) => outcomes.push((node.name.as_str(), outcome)),
            // Continue with the remaining nodes.
            Err(failure) => failures.push((node.name.as_str(), failure)),
        }
    }
    if outcomes.is_empty()
        && let Some((_, failure)) = failures.pop()
    {
        return Err(failure);
    }
    match global.format() {
        Format::Json => output::document(&Report {
            vault: vault.to_string(),
            nodes: outcomes.iter().map(|(node, outcome)| node_report(node, outcome)).collect(),
            failed: failures
                .iter()
                .map(|(node, failure)| NodeFailure { node, error: failure.message() })
                .collect(),
            unreachable: unreachable.iter().map(|node| node.name.as_str()).collect(),
        }),
        Format::Table => {
            let lines = outcomes
                .iter()
                .map(|(node, outcome)| format!("node {node}: {}", outcome_text(outcome)));
            lines.for_each(|line| stdio::line(&[line]));
            for (node, failure) in &failures {
                stdio::line(&[format!("node {node}: {}; rerun this command", failure.message())]);
            }
            for node in &unreachable {
                let advice = "did not respond; rerun this command when the node is back";
                stdio::line(&[format!("node {}: {advice}", node.name)]);
            }
        }
    }
    let has_failed = !unreachable.is_empty()
        || !failures.is_empty()
        || outcomes.iter().any(|(_, outcome)| !outcome.reply.success);
    exit_with(if has_failed { Severity::Degraded } else { Severity::Fine })
}

/// Polls the node until the repair completes, or sends a single request with `--no-wait`.
async fn recover(
    client: &Client,
    address: &str,
    vault: VaultRef,
    options: &RecoverVaultOptions,
) -> Result<Outcome, Failure> {
    // The spinner is hidden unless standard error is a terminal.
    let progress = ProgressBar::new_spinner();
    let (mut force, mut had_diverged) = (options.force, false);
    loop {
        let reply = client.recover_vault(address, vault, force).await?;
        let is_running = reply.health_status() == v1::VaultHealthProto::Recovering;
        had_diverged |= is_running;
        if !is_running || options.no_wait {
            progress.finish_and_clear();
            return Ok(Outcome { reply, had_diverged });
        }
        // Force only once, or a failing repair would be retried forever.
        force = false;
        progress.set_message(reply.message);
        progress.tick();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn outcome_text(outcome: &Outcome) -> String {
    match (outcome.reply.health_status(), outcome.had_diverged) {
        (v1::VaultHealthProto::Healthy, true) => {
            "repaired; the replica matches the signed history".to_owned()
        }
        _ => outcome.reply.message.clone(),
    }
}

fn node_report<'a>(node: &'a str, outcome: &Outcome) -> NodeReport<'a> {
    let state = names::of_wire(outcome.reply.health_status().as_str_name(), "VAULT_HEALTH_PROTO_");
    NodeReport { node, state, had_diverged: outcome.had_diverged, message: outcome_text(outcome) }
}
