//! An audit of one vault: its chain is replayed from genesis and compared with a trusted checkpoint, with every replica
//! and, on request, with the values that replicas hold.
//!
//! This module sequences the steps and collects the result. Block validation is delegated to the replay, and signature
//! validation to the verified read. A missing response is never a finding. A chain whose root differs from the
//! checkpoint's is never accepted if another replica returns a better one.

mod chain;
mod finding;
mod members;
mod replicas;
mod report;
mod values;

use ledger_proof::{BlockHeader, FindingKind, Recovery, SignedNote, VerifiedCheckpoint};
use ledger_types::{Digest, StateKey, VaultRef};

use crate::client::Client;
use crate::client::watch::BlockNotice;
use crate::error::ClientError;
use crate::verifier::proof_request::VerifiedOptions;
use chain::{Attempt, ReplicaReader};
use finding::{Meaning, meaning};
use replicas::{ReferenceState, bad_signers};

pub use finding::{AuditFinding, AuditFindingKind, AuditOutcome, Blocker};
pub use members::{Member, Signer};
pub use report::ReplicaReport;

/// Optional checks in addition to the chain replay.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuditOptions {
    /// Read every block of every replica; otherwise only the newest common one.
    pub all_blocks: bool,
    /// Compare the entities and relationships that replicas hold with the replayed state.
    pub values: bool,
}

/// The audit of one vault. Steps can be repeated as the vault grows.
pub struct Audit {
    client: Client,
    vault: VaultRef,
    options: AuditOptions,
    /// Sequence number of the trust bundle.
    bundle_sequence: Option<u64>,
    checkpoint: Option<VerifiedCheckpoint>,
    /// Header of the last block of the trusted checkpoint.
    signed_header: Option<BlockHeader>,
    signers: Vec<Signer>,
    members: Vec<Member>,
    /// The replayed chain, and the member that served it.
    accepted: Option<(Attempt, Member)>,
    /// True if the checkpoint's root equals the root of the replayed log.
    is_signed: bool,
    replicas: Vec<ReplicaReport>,
    findings: Vec<AuditFinding>,
    blockers: Vec<Blocker>,
}

/// Progress of a long step, for display and logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Blocks replayed.
    pub blocks: u64,
    /// Total number of blocks to replay: the size of the checkpoint.
    pub of: u64,
}

impl Audit {
    /// Creates an audit. Sends nothing yet.
    pub fn new(client: Client, vault: VaultRef, options: AuditOptions) -> Audit {
        Audit {
            client,
            vault,
            options,
            bundle_sequence: None,
            checkpoint: None,
            signed_header: None,
            signers: Vec::new(),
            members: Vec::new(),
            accepted: None,
            is_signed: false,
            replicas: Vec::new(),
            findings: Vec::new(),
            blockers: Vec::new(),
        }
    }

    /// Runs the whole audit once: checkpoint, chain, replicas, values. Steps that could not run are listed in
    /// `blockers` afterwards. If the future is dropped before it completes, the next run restarts from genesis.
    pub async fn run(&mut self, reported: impl FnMut(Progress)) {
        self.blockers.clear();
        if let Err(error) = self.fetch_checkpoint().await {
            return self.note(None, &error);
        }
        self.replay(reported).await;
        self.compare_replicas().await;
    }

    /// Fetches a trusted checkpoint and the members that hold the vault. A fork is a finding; both signed checkpoints
    /// are kept in the client's state directory. Errors: the checkpoint is unavailable or fails verification.
    async fn fetch_checkpoint(&mut self) -> Result<(), ClientError> {
        let bundle = self.client.trust_bundle().await?;
        self.bundle_sequence = Some(bundle.sequence);
        self.members = members::members(&self.client, self.vault).await?;
        // The key is arbitrary: only the signed checkpoint in the response is used.
        let key = StateKey::entity("audit");
        let options = VerifiedOptions::linearizable();
        let read = self.client.verified_get(self.vault, &[key], options).await?;
        let checkpoint = read.proved.block.checkpoint;
        // The read may have rotated to a newer trust bundle.
        let bundle = self.client.trust_bundle().await?;
        self.bundle_sequence = Some(bundle.sequence);
        if let Ok(note) = SignedNote::parse(&checkpoint.note) {
            self.signers = members::signers(&note, &bundle, &self.members);
            let bad = bad_signers(&self.signers);
            self.findings.extend(bad.map(|kind| AuditFinding::new(None, kind)));
        }
        self.checkpoint = Some(checkpoint);
        self.signed_header = Some(read.proved.block.header);
        Ok(())
    }

    /// Replays up to the checkpoint, either from the current position or from genesis. From genesis, it tries each
    /// replica in turn until one returns the signed log without a finding.
    async fn replay(&mut self, mut reported: impl FnMut(Progress)) {
        let Some(checkpoint) = self.checkpoint.clone() else { return };
        let of = checkpoint.size;
        let mut reported = |blocks| reported(Progress { blocks, of });
        if let Some((mut attempt, source)) = self.accepted.take() {
            let others = self.members.iter().filter(|member| **member != source).cloned();
            for member in std::iter::once(source.clone()).chain(others.collect::<Vec<_>>()) {
                match self.read_on(&mut attempt, &member, of, &mut reported).await {
                    Ok(()) => break,
                    Err(error) => self.note(Some(&member.name), &error),
                }
            }
            let is_whole = attempt.replay.size() >= of;
            self.is_signed = is_whole && attempt.log_root_at(of) == checkpoint.root;
            if !is_whole || self.is_signed && attempt.findings.is_empty() {
                self.accepted = Some((attempt, source));
                return;
            }
        }
        self.replay_from_genesis(&checkpoint, &mut reported).await;
    }

    async fn replay_from_genesis(
        &mut self,
        checkpoint: &VerifiedCheckpoint,
        reported: &mut impl FnMut(u64),
    ) {
        let of = checkpoint.size;
        self.is_signed = false;
        let mut best: Option<(Attempt, Member)> = None;
        for member in self.members.clone() {
            let mut attempt = Attempt::new(self.vault);
            if let Err(error) = self.read_on(&mut attempt, &member, of, reported).await {
                self.note(Some(&member.name), &error);
                // Findings of a failed attempt are reported only if no other replica serves a longer chain.
                if attempt.findings.is_empty() {
                    continue;
                }
            }
            let is_whole = attempt.replay.size() == of;
            if is_whole && let Some(finding) = attempt.replay.check_checkpoint(&as_text(checkpoint))
            {
                attempt.findings.push(AuditFinding::of_chain(Some(&member.name), finding));
            }
            let is_signed = is_whole && attempt.replay.log_root() == checkpoint.root;
            if is_signed && attempt.findings.is_empty() {
                self.is_signed = true;
                self.accepted = Some((attempt, member));
                return;
            }
            let is_better = match &best {
                None => true,
                Some((before, _)) => attempt.findings.len() < before.findings.len(),
            };
            if is_signed && !self.is_signed || is_signed == self.is_signed && is_better {
                self.is_signed = is_signed;
                best = Some((attempt, member));
            }
        }
        // No replica returns a chain without a finding: the findings of the best one are reported. If its chain is the
        // signed log, with the transactions that its headers commit to, no single node is at fault.
        if let Some((attempt, member)) = best {
            let is_everybodys = self.is_signed && !attempt.findings.iter().any(is_of_one_node);
            self.findings.extend(attempt.findings.iter().cloned().map(|finding| AuditFinding {
                node: finding.node.filter(|_| !is_everybodys),
                ..finding
            }));
            self.accepted = Some((attempt, member));
        }
    }

    /// Replays a member's blocks up to `size`, waiting for the member to catch up if necessary.
    async fn read_on(
        &self,
        attempt: &mut Attempt,
        member: &Member,
        size: u64,
        reported: &mut impl FnMut(u64),
    ) -> Result<(), ClientError> {
        let reader = ReplicaReader { client: &self.client, member, vault: self.vault };
        reader.wait_for(size).await?;
        attempt.go_on(&reader, size, reported).await
    }

    /// Processes an announced block: replays up to it and compares it with the announcement. Does nothing before a
    /// first run has accepted a chain.
    pub async fn follow(&mut self, notice: &BlockNotice) {
        let Some((mut attempt, source)) = self.accepted.take() else { return };
        let known = attempt.findings.len();
        let size = notice.height.saturating_add(1);
        if let Err(error) = self.read_on(&mut attempt, &source, size, &mut |_| {}).await {
            self.note(Some(&source.name), &error);
        }
        self.findings.extend(attempt.findings[known..].iter().cloned());
        if let Some(&expected) = attempt.hashes.get(notice.height as usize)
            && expected != notice.block_hash
        {
            let kind = AuditFindingKind::OtherBlock { expected, found: notice.block_hash };
            let finding = AuditFinding::at(&source.name, notice.height, kind);
            self.findings.push(AuditFinding { node: None, ..finding });
        }
        self.accepted = Some((attempt, source));
    }

    /// Compares every replica with the replayed chain.
    async fn compare_replicas(&mut self) {
        self.replicas.clear();
        let Some((attempt, source)) = self.accepted.take() else {
            let unresponsive = self
                .members
                .iter()
                .cloned()
                .map(|member| ReplicaReport::new(member, AuditOutcome::Unavailable));
            self.replicas = unresponsive.collect();
            return;
        };
        let bundle = match self.client.trust_bundle().await {
            Ok(bundle) => bundle,
            Err(error) => return self.note(None, &error),
        };
        for member in self.members.clone() {
            let truth = ReferenceState {
                vault: self.vault,
                attempt: &attempt,
                bundle: &bundle,
                members: &self.members,
                // The blocks of the source were already read during the replay.
                all_blocks: self.options.all_blocks && member != source,
            };
            let mut report = ReplicaReport::new(member.clone(), AuditOutcome::Verified);
            let mut findings = Vec::new();
            let mut went =
                replicas::compare(&self.client, truth, &member, &mut report, &mut findings).await;
            if self.options.values && went.is_ok() {
                let reader =
                    ReplicaReader { client: &self.client, member: &member, vault: self.vault };
                went = values::compare(&reader, &attempt.replay, &mut report, &mut findings).await;
            }
            if member == source {
                report.blocks_compared = attempt.replay.size();
            }
            if let Err(error) = went {
                report.outcome = AuditOutcome::Unavailable;
                let before = self.findings.len();
                self.note(Some(&member.name), &error);
                if self.findings.len() > before {
                    report.outcome = AuditOutcome::Tampered;
                }
            }
            let own = |finding: &AuditFinding| finding.node.as_ref() == Some(&member.name);
            if !findings.is_empty() || self.findings.iter().any(own) {
                report.outcome = AuditOutcome::Tampered;
            }
            findings.into_iter().for_each(|finding| add(&mut self.findings, finding));
            self.replicas.push(report);
        }
        self.accepted = Some((attempt, source));
    }

    /// Records an error that prevents the audit from running, such as a failed name lookup.
    pub fn fail(&mut self, error: &ClientError) {
        self.note(None, error);
    }

    /// Records an error as a finding or as a check that could not run.
    fn note(&mut self, node: Option<&str>, error: &ClientError) {
        let node = node.map(str::to_owned);
        match meaning(error) {
            Meaning::Contradicts(kind) => {
                add(&mut self.findings, AuditFinding::new(node, kind));
            }
            Meaning::Hinders(message) => add(&mut self.blockers, Blocker { node, message }),
        }
    }

    /// The outcome of the last run; findings of earlier runs are kept.
    pub fn outcome(&self) -> AuditOutcome {
        if !self.findings.is_empty() {
            return AuditOutcome::Tampered;
        }
        // A cancelled run has dropped its replayed chain, so the audit is inconclusive.
        let is_whole = self.is_signed && self.checkpoint.is_some() && self.accepted.is_some();
        match (is_whole, self.blockers.is_empty()) {
            (false, _) => AuditOutcome::Unavailable,
            (true, false) => AuditOutcome::Incomplete,
            (true, true) => AuditOutcome::Verified,
        }
    }

    /// The audited vault.
    pub fn vault(&self) -> VaultRef {
        self.vault
    }

    /// Sequence number of the trust bundle that checkpoints were verified with.
    pub fn bundle_sequence(&self) -> Option<u64> {
        self.bundle_sequence
    }

    /// The last trusted checkpoint.
    pub fn checkpoint(&self) -> Option<&VerifiedCheckpoint> {
        self.checkpoint.as_ref()
    }

    /// Header of the last block of the trusted checkpoint. The outcome covers the chain up to this block.
    pub fn signed_header(&self) -> Option<&BlockHeader> {
        self.signed_header.as_ref()
    }

    /// The last replayed block. After [`Audit::follow`] no checkpoint covers it until the next run.
    pub fn replayed_header(&self) -> Option<&BlockHeader> {
        self.accepted.as_ref()?.0.replay.last_header()
    }

    /// The signers of the last trusted checkpoint.
    pub fn signers(&self) -> &[Signer] {
        &self.signers
    }

    /// Returns the totals of replayed blocks, transactions, operations and keys, and the resulting state root.
    pub fn replayed(&mut self) -> ReplaySummary {
        let Some((attempt, _)) = &mut self.accepted else { return ReplaySummary::default() };
        let replay = &mut attempt.replay;
        ReplaySummary {
            blocks: replay.size(),
            transactions: replay.transaction_count(),
            operations: replay.operation_count(),
            keys: replay.key_count() as u64,
            log_root: replay.log_root(),
            state_root: replay.state_root(),
        }
    }

    /// The recoveries (restores from a snapshot) in the replayed chain, with their heights. Part of the history may be
    /// missing after one. They are not findings, because the chain itself records them.
    pub fn recoveries(&self) -> &[(u64, Recovery)] {
        self.accepted.as_ref().map_or(&[], |(attempt, _)| attempt.replay.recoveries())
    }

    /// The replicas, ordered by node.
    pub fn replicas(&self) -> &[ReplicaReport] {
        &self.replicas
    }

    /// The findings of all runs.
    pub fn findings(&self) -> &[AuditFinding] {
        &self.findings
    }

    /// Returns the errors that prevented checks in the last run.
    pub fn blockers(&self) -> &[Blocker] {
        &self.blockers
    }
}

/// Totals and resulting roots of a replay.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplaySummary {
    /// Blocks, including genesis.
    pub blocks: u64,
    /// Number of replayed transactions.
    pub transactions: u64,
    /// Number of replayed operations.
    pub operations: u64,
    /// Number of keys present after the replay, including the vault descriptor.
    pub keys: u64,
    /// Root of the block log.
    pub log_root: Digest,
    /// Root of the state.
    pub state_root: Digest,
}

/// Appends an item unless it is a duplicate.
fn add<T: PartialEq>(known: &mut Vec<T>, one: T) {
    if !known.contains(&one) {
        known.push(one);
    }
}

/// True if a finding concerns data that a node adds to signed headers.
fn is_of_one_node(finding: &AuditFinding) -> bool {
    matches!(
        finding.kind,
        AuditFindingKind::ReadableFields(_)
            | AuditFindingKind::Chain(
                FindingKind::TransactionRoot { .. } | FindingKind::TransactionCount { .. }
            )
    )
}

/// The checkpoint without its signatures.
fn as_text(known: &VerifiedCheckpoint) -> ledger_proof::Checkpoint {
    let VerifiedCheckpoint { origin, size, root, .. } = known.clone();
    ledger_proof::Checkpoint { origin, size, root }
}
