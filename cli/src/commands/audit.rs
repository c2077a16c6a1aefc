//! `audit`: replays a vault from its genesis block, once or continuously.
//!
//! This module sequences the steps of an audit and maps its outcome to an exit code. A missing response is never
//! treated as evidence of tampering.

mod report;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ledger_client::audit::{Audit, AuditOutcome, Progress};
use ledger_client::{BlockWatch, Client, ClientError};
use ledger_proof::BlockHeader;
use ledger_types::{Backoff, VaultId, VaultRef};
use serde::Serialize;
use tokio::time::Instant;

use self::report::{BlockerReport, Finding, Report, Times};
use crate::args::{GlobalOptions, OverwriteOption, VaultChoice};
use crate::failure::Failure;
use crate::files::Output;
use crate::names::{self, NamespaceChoice};
use crate::progress_display::ProgressDisplay;
use crate::signals::Termination;
use crate::time::{self, Timestamp};
use crate::verified::{self, ResolveError};
use crate::{json, session, stdio};

/// Backoff after a watch or the initial replay failed.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

#[derive(Args, Debug)]
#[command(mut_arg("overwrite", |option| option.requires("report")))]
pub(crate) struct AuditOptions {
    #[command(flatten)]
    vault: VaultChoice,
    /// Also compare each replica's entities and relationships with the replayed state.
    #[arg(long)]
    values: bool,
    /// Check only the latest common block on the other replicas, instead of all blocks.
    #[arg(long)]
    quick: bool,
    /// Write the report to this file as JSON.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    overwrite: OverwriteOption,
    /// Keep auditing new blocks until interrupted, and print one JSON line per event.
    #[arg(long)]
    follow: bool,
    /// Interval between comparisons with a new checkpoint and all replicas.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = time::duration, requires = "follow")]
    interval: Duration,
}

pub(crate) async fn run(options: &AuditOptions, global: &GlobalOptions) -> Result<(), Failure> {
    let started = Timestamp::from_seconds(time::unix_time()?.as_secs());
    // Opened first, so that a long audit is not lost to a file that cannot be written.
    let create = |path| match Output::create(path, options.overwrite.if_exists()) {
        Ok(file) => Ok((path, file)),
        Err(error) => Err(Failure::file(path, &error)),
    };
    let report_file = options.report.as_deref().map(create).transpose()?;
    let mut end = Termination::listen()?;
    // An unreachable cluster is an audit outcome, so it must not cause an early return.
    let client = Client::unconnected(session::config(global))?;
    let namespace = verified::namespace(&client, &options.vault.namespace).await;
    let (id, namespace_name, lookup_error) = match namespace {
        Ok(verified::Namespace { id, name }) => (id, name, None),
        Err(ResolveError::Argument(failure)) => return Err(failure),
        Err(ResolveError::Lookup(error)) => match names::namespace(&options.vault.namespace) {
            // A numeric ID is enough to identify the vault in the report.
            NamespaceChoice::Either(id) => (id, None, Some(error)),
            _ => return Err(lookup_failure(error)),
        },
    };
    let vault = VaultRef { namespace: id, vault: VaultId(options.vault.vault) };
    let audit_options =
        ledger_client::audit::AuditOptions { all_blocks: !options.quick, values: options.values };
    let mut audit = Audit::new(client.clone(), vault, audit_options);
    if let Some(error) = lookup_error {
        audit.fail(&error);
    } else if options.follow {
        follow(&mut audit, &client, options, &mut end).await;
    } else {
        let display = ProgressDisplay::without_end("reading the signed checkpoint");
        let progress = |Progress { blocks, of }: Progress| {
            display.set_end(of);
            display.reach(blocks, || format!("{blocks} of {of} blocks replayed"));
        };
        tokio::select! {
            () = audit.run(progress) => {}
            () = end.wait() => return Err(Failure::unavailable("interrupted by a signal")),
        }
    }
    let times = Times { started, ended: Timestamp::from_seconds(time::unix_time()?.as_secs()) };
    let report = Report::of(&mut audit, times, namespace_name);
    if let Some((path, file)) = report_file {
        file.finish(format!("{}\n", json::pretty(&report)).as_bytes())
            .map_err(|error| Failure::file(path, &error))?;
    }
    match options.follow {
        true => Event::Report { report: &report }.print(),
        false => report::show(global.format(), &audit, &report),
    }
    exit_status(&audit)
}

/// Maps a failed namespace lookup to the audit's exit code.
fn lookup_failure(error: ClientError) -> Failure {
    match AuditOutcome::of_error(&error) {
        AuditOutcome::Tampered => Failure::rejected(error),
        _ => Failure::unavailable(Failure::from(error).message()),
    }
}

/// Maps the audit's outcome to an exit code.
fn exit_status(audit: &Audit) -> Result<(), Failure> {
    let first_blocker = || audit.blockers().first().map_or(String::new(), ToString::to_string);
    match audit.outcome() {
        AuditOutcome::Verified => Ok(()),
        AuditOutcome::Tampered => {
            let count = audit.findings().len();
            let first = audit.findings().first().map_or(String::new(), |one| one.kind.to_string());
            Err(Failure::rejected(format!("{count} findings; first finding: {first}")))
        }
        AuditOutcome::Unavailable => Err(Failure::unavailable(first_blocker())),
        AuditOutcome::Incomplete => Err(Failure::incomplete(first_blocker())),
    }
}

/// Audits the vault, then checks every new block and repeats the full comparison periodically, until a signal arrives.
/// A step in progress is completed first, except for the initial replay, which may take a long time.
async fn follow(audit: &mut Audit, client: &Client, options: &AuditOptions, end: &mut Termination) {
    let mut reported = ReportLog::default();
    let mut watch: Option<BlockWatch> = None;
    let mut backoff = RETRY_BACKOFF;
    let mut due = Instant::now();
    loop {
        if Instant::now() >= due {
            let is_first = audit.replayed().blocks == 0;
            tokio::select! {
                biased;
                () = end.wait(), if is_first => return,
                () = audit.run(|_| {}) => {}
            }
            due = Instant::now() + options.interval;
            reported.compared(audit);
        }
        let blocks = audit.replayed().blocks;
        let current = watch.take().filter(|watch| watch.next_height() == blocks.max(1));
        let mut current =
            current.unwrap_or_else(|| client.watch_blocks(audit.vault(), blocks.max(1)));
        let next = async {
            // Until the initial replay succeeds there is no chain to follow, so retry the full audit.
            match blocks {
                0 => tokio::time::timeout(backoff.next_delay(), std::future::pending()).await,
                _ => tokio::time::timeout_at(due, current.next()).await,
            }
        };
        let announced = tokio::select! {
            () = end.wait() => return,
            announced = next => announced,
        };
        match announced {
            Err(_) if blocks == 0 => due = Instant::now(),
            Err(_) => {}
            Ok(Ok(notice)) => {
                backoff.reset();
                audit.follow(&notice).await;
                reported.block(audit, notice.height, &notice.block_hash.to_string());
            }
            Ok(Err(error)) => {
                Event::WatchFailed { message: error.to_string() }.print();
                tokio::select! {
                    () = end.wait() => return,
                    () = tokio::time::sleep(backoff.next_delay()) => {}
                }
            }
        }
        watch = Some(current);
    }
}

/// Tracks which findings have already been printed.
#[derive(Default)]
struct ReportLog {
    findings: usize,
}

impl ReportLog {
    fn findings(&mut self, audit: &Audit) {
        for finding in audit.findings().iter().skip(self.findings) {
            Event::Finding { finding: Finding::of(finding) }.print();
        }
        self.findings = audit.findings().len();
    }

    fn compared(&mut self, audit: &mut Audit) {
        self.findings(audit);
        for blocker in audit.blockers() {
            Event::Unavailable { blocker: BlockerReport::of(blocker) }.print();
        }
        let blocks = audit.replayed().blocks;
        Event::Compared {
            vault: audit.vault().to_string(),
            blocks,
            height: audit.signed_header().map(|header| header.height),
            block_time: audit.signed_header().map(BlockHeader::time),
            verdict: audit.outcome().name(),
        }
        .print();
    }

    fn block(&mut self, audit: &Audit, height: u64, hash: &str) {
        self.findings(audit);
        let outcome = match audit.outcome() {
            // A single node can forge a block that replays correctly. Only the next checkpoint rules that out.
            AuditOutcome::Verified => "replayed",
            outcome => outcome.name(),
        };
        let header = audit.replayed_header().filter(|header| header.height == height);
        Event::Block {
            vault: audit.vault().to_string(),
            height,
            block_hash: hash,
            block_time: header.map(BlockHeader::time),
            verdict: outcome,
        }
        .print();
    }
}

/// A line of the output of `--follow`.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Event<'a> {
    Compared {
        vault: String,
        blocks: u64,
        height: Option<u64>,
        block_time: Option<String>,
        verdict: &'a str,
    },
    Block {
        vault: String,
        height: u64,
        block_hash: &'a str,
        block_time: Option<String>,
        verdict: &'a str,
    },
    Finding {
        finding: Finding,
    },
    Unavailable {
        blocker: BlockerReport,
    },
    #[serde(rename = "unavailable")]
    WatchFailed {
        message: String,
    },
    Report {
        report: &'a Report,
    },
}

impl Event<'_> {
    fn print(&self) {
        stdio::json(&json::compact(self));
    }
}
