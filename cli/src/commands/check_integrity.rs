//! `vault check-integrity`: runs an integrity check on every replica of a vault.

use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use ledger_client::ClientError;
use ledger_proto::v1;
use ledger_types::VaultRef;
use serde_json::{Value, json};

use crate::args::{GlobalOptions, VaultChoice};
use crate::failure::Failure;
use crate::{output, session};

const COLUMNS: &[&str] = &["asked", "node", "height", "finding", "block", "description"];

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

type Answer = (String, Result<v1::CheckIntegrityResponse, ClientError>);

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
    let mut answers: Vec<Answer> = Vec::new();
    // Draws nothing unless standard error is a terminal.
    let progress = ProgressBar::new_spinner();
    progress.enable_steady_tick(TICK);
    for address in client.addresses() {
        progress.set_message(format!("checking the replica on {address}"));
        let answer = client.check_integrity_at(&address, vault, options.full).await;
        answers.push((address, answer));
    }
    progress.finish_and_clear();
    let json = Value::Array(answers.iter().map(|answer| answer_json(vault, answer)).collect());
    let rows = answers.iter().flat_map(answer_rows).collect();
    output::rows(global.format(), COLUMNS, rows, &json);
    let whole = answers.iter().filter(|(_, answer)| answer.as_ref().is_ok_and(|one| one.healthy));
    let bad = answers.iter().filter(|(_, answer)| answer.as_ref().is_ok_and(|one| !one.healthy));
    match (whole.count(), bad.count()) {
        (0, 0) => Err(Failure::failed("no node could check the vault")),
        (_, 0) => Ok(()),
        (_, bad) => Err(Failure::refused(format!("{bad} replicas failed the integrity check"))),
    }
}

fn answer_rows((asked, answer): &Answer) -> Vec<Vec<String>> {
    let row = |cells: [String; 5]| [vec![asked.clone()], cells.to_vec()].concat();
    match answer {
        Err(error) => {
            let nothing = String::new;
            vec![row([nothing(), nothing(), "not checked".into(), nothing(), error.to_string()])]
        }
        Ok(reported) => {
            let node = reported.node_id.as_ref().map_or_else(String::new, |node| node.id.clone());
            let height = reported.block_height.to_string();
            if reported.healthy {
                let none = String::new();
                return vec![row([node, height, "healthy".into(), none.clone(), none])];
            }
            let found = reported.issues.iter().map(|issue| {
                let v1::IntegrityIssue { block_height, issue_type, description } = issue.clone();
                let block = block_height.to_string();
                row([node.clone(), height.clone(), issue_type, block, description])
            });
            found.collect()
        }
    }
}

fn answer_json(vault: VaultRef, (asked, answer): &Answer) -> Value {
    match answer {
        Err(error) => json!({
            "vault": vault.to_string(), "asked": asked, "error": error.to_string(),
        }),
        Ok(reported) => {
            let issues = reported.issues.iter().map(|issue| {
                json!({
                    "block": issue.block_height,
                    "type": issue.issue_type,
                    "description": issue.description,
                })
            });
            json!({
                "vault": vault.to_string(),
                "asked": asked,
                "node": reported.node_id.as_ref().map(|node| node.id.clone()),
                "height": reported.block_height,
                "healthy": reported.healthy,
                "issues": issues.collect::<Vec<Value>>(),
            })
        }
    }
}
