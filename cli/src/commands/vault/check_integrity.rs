//! `vault check-integrity`: runs an integrity check on every replica of a vault.

use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use ledger_client::ClientError;
use ledger_proto::v1;
use serde::Serialize;

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::{output, session};

const COLUMNS: &[&str] = &["address", "node", "height", "finding", "block", "description"];

/// Refresh interval of the progress spinner.
const TICK: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
pub(crate) struct CheckIntegrityOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Check all transactions and re-execute all blocks.
    #[arg(long)]
    full: bool,
}

/// The result of the check on one node.
#[derive(Serialize)]
struct ReplicaCheck {
    vault: String,
    address: String,
    #[serde(flatten)]
    outcome: Outcome,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Outcome {
    Checked { node: Option<String>, height: u64, healthy: bool, issues: Vec<Issue> },
    NotChecked { error: String },
}

#[derive(Serialize)]
struct Issue {
    block: u64,
    #[serde(rename = "type")]
    kind: String,
    description: String,
}

/// Checks the vault's replica on every known node. Fails if a node finds a problem, or if no node could run the check.
pub(crate) async fn run(
    options: &CheckIntegrityOptions,
    global: &GlobalOptions,
) -> Result<(), Failure> {
    let (client, vault) = session::open(global, &options.vault).await?;
    // Discovers the addresses of all nodes.
    let any = client.addresses().into_iter().next();
    if let Some(address) = any {
        let _ = client.status_of(&address).await;
    }
    let mut checks = Vec::new();
    // The spinner is hidden unless standard error is a terminal.
    let progress = ProgressBar::new_spinner();
    progress.enable_steady_tick(TICK);
    for address in client.addresses() {
        progress.set_message(format!("checking the replica on {address}"));
        let response = client.check_integrity_at(&address, vault, options.full).await;
        checks.push(ReplicaCheck { vault: vault.to_string(), address, outcome: outcome(response) });
    }
    progress.finish_and_clear();
    output::rows(global.format(), COLUMNS, checks.iter().flat_map(rows).collect(), &checks);
    let count = |wanted: bool| {
        let is_wanted = |check: &&ReplicaCheck| match check.outcome {
            Outcome::Checked { healthy, .. } => healthy == wanted,
            Outcome::NotChecked { .. } => false,
        };
        checks.iter().filter(is_wanted).count()
    };
    match (count(true), count(false)) {
        (0, 0) => Err(Failure::failed("failed to check the vault on any node")),
        (_, 0) => Ok(()),
        (_, bad) => Err(Failure::rejected(format!("{bad} replicas failed the integrity check"))),
    }
}

fn outcome(response: Result<v1::CheckIntegrityResponse, ClientError>) -> Outcome {
    let issue = |issue: v1::IntegrityIssue| Issue {
        block: issue.block_height,
        kind: issue.issue_type,
        description: issue.description,
    };
    match response {
        Err(error) => Outcome::NotChecked { error: error.to_string() },
        Ok(response) => Outcome::Checked {
            node: response.node_id.map(|node| node.id),
            height: response.block_height,
            healthy: response.healthy,
            issues: response.issues.into_iter().map(issue).collect(),
        },
    }
}

fn rows(check: &ReplicaCheck) -> Vec<Vec<String>> {
    let row = |cells: [&str; 5]| {
        [check.address.as_str()].into_iter().chain(cells).map(str::to_owned).collect()
    };
    match &check.outcome {
        Outcome::NotChecked { error } => vec![row(["", "", "not checked", "", error])],
        Outcome::Checked { node, height, healthy, issues } => {
            let (node, height) = (node.as_deref().unwrap_or_default(), height.to_string());
            if *healthy {
                return vec![row([node, &height, "healthy", "", ""])];
            }
            let issue_row = |issue: &Issue| {
                row([node, &height, &issue.kind, &issue.block.to_string(), &issue.description])
            };
            issues.iter().map(issue_row).collect()
        }
    }
}
