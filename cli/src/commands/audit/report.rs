//! Audit reports, in JSON and human-readable form. `docs/client/verification.md` describes the fields.

use ledger_client::audit::{Audit, AuditFinding, Blocker, ReplicaReport, Signer};
use ledger_proof::{BlockHeader, Recovery};
use serde::Serialize;

use crate::output::{self, Format};
use crate::time::Timestamp;
use crate::{stdio, verified};

/// Version of the report format.
const FORM: u32 = 1;

/// Start and end of an audit.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Times {
    pub(super) started: Timestamp,
    pub(super) ended: Timestamp,
}

#[derive(Serialize)]
pub(super) struct Report {
    form: u32,
    version: &'static str,
    verdict: &'static str,
    query: &'static str,
    vault: String,
    namespace_name: Option<String>,
    height: Option<u64>,
    block_time: Option<String>,
    #[serde(flatten)]
    times: Times,
    bundle: Option<u64>,
    checkpoint: Option<Checkpoint>,
    replayed: ReplayCounts,
    replicas: Vec<Replica>,
    recoveries: Vec<RecoveryBlock>,
    findings: Vec<Finding>,
    blockers: Vec<BlockerReport>,
}

#[derive(Serialize)]
struct Checkpoint {
    origin: String,
    size: u64,
    root: String,
    note: String,
    signers: Vec<Signature>,
}

#[derive(Serialize)]
struct ReplayCounts {
    blocks: u64,
    transactions: u64,
    operations: u64,
    keys: u64,
    log_root: String,
    state_root: String,
}

#[derive(Serialize)]
struct RecoveryBlock {
    height: u64,
    log_epoch: u64,
    who: String,
    why: String,
}

#[derive(Serialize)]
struct Replica {
    node: String,
    address: String,
    verdict: &'static str,
    tip: Option<Tip>,
    blocks_compared: u64,
    keys_compared: u64,
    note_size: Option<u64>,
    signers: Vec<Signature>,
}

#[derive(Serialize)]
struct Tip {
    height: u64,
    block_hash: String,
    state_root: String,
}

#[derive(Serialize)]
struct Signature {
    name: String,
    node: Option<String>,
    valid: Option<bool>,
    time: Option<Timestamp>,
}

#[derive(Serialize)]
pub(super) struct Finding {
    kind: &'static str,
    node: Option<String>,
    height: Option<u64>,
    transaction: Option<u32>,
    operation: Option<u32>,
    expected: Option<String>,
    found: Option<String>,
    message: String,
}

/// An error that prevented a check.
#[derive(Serialize)]
pub(super) struct BlockerReport {
    node: Option<String>,
    message: String,
}

impl Report {
    pub(super) fn of(audit: &mut Audit, times: Times, namespace_name: Option<String>) -> Report {
        let replayed = audit.replayed();
        let checkpoint = audit.checkpoint().map(|checkpoint| Checkpoint {
            origin: checkpoint.origin.to_string(),
            size: checkpoint.size,
            root: checkpoint.root.to_string(),
            note: String::from_utf8_lossy(&checkpoint.note).into_owned(),
            signers: audit.signers().iter().map(Signature::of).collect(),
        });
        let recoveries = audit.recoveries().iter().map(|(height, recovery)| RecoveryBlock {
            height: *height,
            log_epoch: recovery.log_epoch,
            who: recovery.who.clone(),
            why: recovery.why.clone(),
        });
        Report {
            form: FORM,
            version: env!("CARGO_PKG_VERSION"),
            verdict: audit.outcome().name(),
            query: "replay of all blocks",
            vault: audit.vault().to_string(),
            namespace_name,
            height: audit.signed_header().map(|header| header.height),
            block_time: audit.signed_header().map(BlockHeader::time),
            times,
            bundle: audit.bundle_sequence(),
            checkpoint,
            replayed: ReplayCounts {
                blocks: replayed.blocks,
                transactions: replayed.transactions,
                operations: replayed.operations,
                keys: replayed.keys,
                log_root: replayed.log_root.to_string(),
                state_root: replayed.state_root.to_string(),
            },
            replicas: audit.replicas().iter().map(Replica::of).collect(),
            recoveries: recoveries.collect(),
            findings: audit.findings().iter().map(Finding::of).collect(),
            blockers: audit.blockers().iter().map(BlockerReport::of).collect(),
        }
    }
}

impl Replica {
    fn of(replica: &ReplicaReport) -> Replica {
        let tip = replica.tip.map(|tip| Tip {
            height: tip.height,
            block_hash: tip.block_hash.to_string(),
            state_root: tip.state_root.to_string(),
        });
        Replica {
            node: replica.member.name.clone(),
            address: replica.member.address.clone(),
            verdict: replica.outcome.name(),
            tip,
            blocks_compared: replica.blocks_compared,
            keys_compared: replica.keys_compared,
            note_size: replica.note_size,
            signers: replica.signers.iter().map(Signature::of).collect(),
        }
    }
}

impl Signature {
    fn of(signer: &Signer) -> Signature {
        Signature {
            name: signer.name.clone(),
            node: signer.member.clone(),
            valid: signer.is_valid,
            time: signer.time.map(Timestamp::from_seconds),
        }
    }
}

impl Finding {
    pub(super) fn of(finding: &AuditFinding) -> Finding {
        let (expected, found) = finding.kind.expected_and_found().unzip();
        Finding {
            kind: finding.kind.name(),
            node: finding.node.clone(),
            height: finding.height,
            transaction: finding.transaction,
            operation: finding.operation,
            expected,
            found,
            message: finding.kind.to_string(),
        }
    }
}

impl BlockerReport {
    pub(super) fn of(blocker: &Blocker) -> BlockerReport {
        BlockerReport { node: blocker.node.clone(), message: blocker.message.clone() }
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

pub(super) fn show(format: Format, audit: &Audit, report: &Report) {
    if format == Format::Json {
        return output::document(report);
    }
    let replayed = &report.replayed;
    let facts = [
        ("verdict", report.verdict.to_owned()),
        ("query", report.query.to_owned()),
        ("vault", verified::vault_text(audit.vault(), report.namespace_name.as_deref())),
        ("block", or_dash(report.height)),
        ("block time", or_dash(report.block_time.as_ref())),
        ("trust bundle", or_dash(report.bundle)),
        ("checkpoint", or_dash(report.checkpoint.as_ref().map(|checkpoint| checkpoint.size))),
        ("blocks", replayed.blocks.to_string()),
        ("transactions", replayed.transactions.to_string()),
        ("operations", replayed.operations.to_string()),
        ("keys", replayed.keys.to_string()),
        ("log root", replayed.log_root.clone()),
        ("state root", replayed.state_root.clone()),
    ];
    output::facts(format, &facts, report);
    let row = |replica: &ReplicaReport| {
        vec![
            replica.member.name.clone(),
            replica.member.address.clone(),
            replica.tip.map_or("-".to_owned(), |tip| tip.height.to_string()),
            replica.blocks_compared.to_string(),
            replica.keys_compared.to_string(),
            replica.outcome.name().to_owned(),
        ]
    };
    let rows = audit.replicas().iter().map(row).collect();
    let headings = ["replica", "address", "tip", "blocks", "keys", "verdict"];
    output::table(&headings, rows);
    for (height, Recovery { who, why, .. }) in audit.recoveries() {
        stdio::line(&[format!("RESTORED in block {height} by {who}: {why}")]);
    }
    for finding in audit.findings() {
        let node = finding.node.as_deref().unwrap_or("cluster");
        let height = finding.height.map_or(String::new(), |height| format!(" block {height}"));
        let (name, kind) = (finding.kind.name(), &finding.kind);
        stdio::line(&[format!("FINDING {node}{height} {name}: {kind}")]);
    }
    for blocker in audit.blockers() {
        stdio::line(&[format!("NOT CHECKED {blocker}")]);
    }
}
