//! Runs all checks on the history recorded in a round. The checkers are in the `ledger-history` crate.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_client::Tip;
use ledger_demo::replicas::Replica;
use ledger_history::linearizable::CONFIGURATIONS_MAX_DEFAULT;
use ledger_history::record::{Operation, Outcome};
use ledger_history::{Agreement, Watch, exactly_once, linearizable, watched};
use ledger_types::VaultRef;

use super::chain::Chain;
use super::recorder::Recorder;
use super::witnesses::{WATCH_FROM, watcher_name};

/// Timeout for listing all entities of a vault on one replica.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// A round with fewer acknowledged writes proves nothing.
const ACKNOWLEDGED_MIN: u64 = 100;

/// The newest block of each vault, and the replicas that have it.
pub(crate) type Copies = BTreeMap<VaultRef, (Tip, Vec<Replica>)>;

/// Runs all checks and reports violations to the recorder. Returns the name and item count of each check.
pub(crate) async fn check(recorder: &Recorder, copies: &Copies) -> Vec<(&'static str, u64)> {
    let operations = recorder.records.lock().operations.clone();
    let mut checks = vec![("operations checked for linearizability", operations.len() as u64)];
    for finding in linearizable(&operations, CONFIGURATIONS_MAX_DEFAULT) {
        recorder.violation(finding.to_string());
    }
    let written = |one: &&Operation| matches!(one.outcome, Outcome::Done { .. });
    let done = operations.iter().filter(written).count() as u64;
    if done < ACKNOWLEDGED_MIN {
        recorder
            .violation(format!("only {done} operations completed, too few for a meaningful check"));
    }
    recorder.note("checked linearizability");
    let mut blocks_read = 0;
    for (&vault, (tip, replicas)) in copies {
        for replica in replicas {
            blocks_read += tip.height + 1;
            check_chain(recorder, &operations, replica, vault, tip).await;
        }
    }
    checks.push(("blocks read back", blocks_read));
    checks.extend(check_observed_blocks(recorder, copies));
    checks.push(("entities compared", check_entities(recorder, copies).await));
    checks
}

/// Checks that the chain is intact and contains each acknowledged write exactly once.
async fn check_chain(
    recorder: &Recorder,
    operations: &[Operation],
    replica: &Replica,
    vault: VaultRef,
    tip: &Tip,
) {
    let chain = match Chain::read(replica, vault, tip.height).await {
        Ok(chain) => chain,
        Err(error) => return recorder.violation(error),
    };
    for (header, _) in &chain.blocks {
        recorder.header(&format!("chain at {replica}"), vault, header);
    }
    for found in chain.breaks() {
        recorder.violation(format!("{replica}: {found}"));
    }
    for finding in exactly_once(vault, operations, &chain.writes()) {
        recorder.violation(format!("{replica}: {finding}"));
    }
}

/// Checks that all observers saw the same blocks, and that watchers missed none.
fn check_observed_blocks(recorder: &Recorder, copies: &Copies) -> Vec<(&'static str, u64)> {
    let blocks = recorder.records.lock().blocks.clone();
    let mut agreement = Agreement::new();
    for block in &blocks {
        if let Err(fork) = agreement.see(block) {
            recorder.violation(fork.to_string());
        }
    }
    let mut watched_blocks = 0;
    for (&vault, (tip, _)) in copies {
        let (witness, first, last) = (watcher_name(vault), WATCH_FROM, tip.height);
        watched_blocks += last;
        for finding in watched(&Watch { witness, vault, first, last }, &blocks) {
            recorder.violation(finding.to_string());
        }
    }
    vec![("blocks compared", agreement.seen()), ("blocks watched in order", watched_blocks)]
}

async fn check_entities(recorder: &Recorder, copies: &Copies) -> u64 {
    let mut compared = 0;
    for (&vault, (_, replicas)) in copies {
        let mut expected = None;
        for replica in replicas {
            let reply = tokio::time::timeout(RESPONSE_TIMEOUT, replica.entities(vault, "")).await;
            let held = match reply.map(|reply| reply.map_err(|error| error.to_string())) {
                Ok(Ok(held)) => held,
                failed => {
                    recorder.violation(format!("entities of {vault} at {replica}: {failed:?}"));
                    continue;
                }
            };
            compared += held.len() as u64;
            match &expected {
                None => expected = Some(held),
                Some(expected) if *expected == held => {}
                Some(_) => recorder.violation(format!("entities of {vault} differ on {replica}")),
            }
        }
    }
    compared
}
