//! Integrity check (scrub) of a vault: recomputes everything that can be derived from its rows, and compares.
//!
//! The same check runs on the local store and on snapshots received from other nodes. It is read-only and works on one
//! consistent view. Rows are verified against the hashes that commit to them instead of being trusted. Memory use is
//! independent of the vault's size, except when its blocks are replayed.

mod blocks;
mod row_cursor;
mod state;
mod tree;

use ledger_proof::ReadFault;
use ledger_proof::encoding::DecodeError;
use ledger_types::VaultRef;
use thiserror::Error;

use crate::query::{QueryError, vault_row};
use crate::rows::{VaultRow, vault_range};
use crate::view::{Family, StateView};
use row_cursor::RowCursor;

/// Maximum number of issues reported. A check stops once it has found this many.
pub const ISSUES_MAX: usize = 100;
/// Maximum number of keys in a vault whose blocks can be replayed. The replay holds all of them in memory.
pub const REPLAY_KEYS_MAX: u64 = 1_000_000;
/// A quick check compares this many of the newest blocks with their transactions.
pub const BODIES_QUICK: u64 = 1_000;
/// Rows between two checks for cancellation.
const ROWS_PER_CHECK: usize = 64;

/// Category of an inconsistency found by an integrity check.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum IssueKind {
    /// A row cannot be read or decoded.
    Unreadable,
    /// A block's header is missing, belongs to another block, or does not follow the previous one.
    Chain,
    /// The vault's row differs from the blocks in tip, log or state.
    VaultRow,
    /// A node of the block log does not match its headers.
    BlockLog,
    /// A block's transactions are missing or do not match its header.
    Body,
    /// A stored key's value does not match its record, or its block does not exist yet.
    Record,
    /// The root of the stored keys differs from the tip's state root.
    StateRoot,
    /// An idempotency key does not fit the vault's row.
    Session,
    /// The stored state tree does not fit the blocks and keys.
    StateTree,
    /// Replaying the blocks gives a result that differs from their headers.
    Replay,
}

impl IssueKind {
    /// Returns a stable short name for the issue kind.
    pub fn name(self) -> &'static str {
        match self {
            IssueKind::Unreadable => "unreadable",
            IssueKind::Chain => "chain",
            IssueKind::VaultRow => "vault_row",
            IssueKind::BlockLog => "block_log",
            IssueKind::Body => "body",
            IssueKind::Record => "record",
            IssueKind::StateRoot => "state_root",
            IssueKind::Session => "session",
            IssueKind::StateTree => "state_tree",
            IssueKind::Replay => "replay",
        }
    }
}

/// An inconsistency found by an integrity check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Issue {
    /// The block; the tip if the issue does not concern a single block.
    pub height: u64,
    /// Category of the issue.
    pub kind: IssueKind,
    /// A description for operators.
    pub detail: String,
}

/// Result of a vault's integrity check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The vault's row as it was checked.
    pub row: VaultRow,
    /// The issues, at most [`ISSUES_MAX`].
    pub issues: Vec<Issue>,
}

/// Why a check produced no report.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum CheckError {
    /// The vault's row cannot be read.
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error("integrity check was canceled")]
    Stopped,
    #[error("vault has too many keys to replay its blocks: {keys} (limit {max})")]
    TooManyKeys { keys: u64, max: u64 },
}

/// Why rows from another node are rejected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VerifyFailure {
    /// The rows are inconsistent.
    Issue(Issue),
    /// A local read error, which does not imply that the rows are invalid.
    Read(ReadFault),
}

/// The number of rows in each column family.
pub type RowCounts = [u64; Family::ALL.len()];

/// Scope of an integrity check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Extent {
    /// Checks all headers, the block log, the transactions of the newest blocks, and all current keys.
    Quick,
    Rows,
    /// Checks every row and re-executes all blocks.
    Replay,
}

/// Checks a vault: headers from the first to the last, the block log, transactions of the newest blocks, all keys and
/// their root. With `is_full` every row is checked, and the blocks are executed again. `should_continue` is called
/// every few rows; once it returns false the check ends without a report.
pub fn check(
    view: &dyn StateView,
    vault: VaultRef,
    is_full: bool,
    should_continue: &dyn Fn() -> bool,
) -> Result<Report, CheckError> {
    let row = vault_row(view, vault)?;
    if is_full && row.state_keys > REPLAY_KEYS_MAX {
        return Err(CheckError::TooManyKeys { keys: row.state_keys, max: REPLAY_KEYS_MAX });
    }
    let extent = if is_full { Extent::Replay } else { Extent::Quick };
    let mut check = Check::new(view, vault, &row, extent, should_continue);
    let issues = match check.run() {
        Ok(()) | Err(Halt::Enough) => check.issues,
        Err(_) => return Err(CheckError::Stopped),
    };
    Ok(Report { row, issues })
}

/// Checks every row of a vault that another node has sent, up to the first issue. Returns how many rows the vault has;
/// if `view` has more, they are not part of it.
pub fn verify(
    view: &dyn StateView,
    vault: VaultRef,
    row: &VaultRow,
) -> Result<RowCounts, VerifyFailure> {
    let mut check = Check::new(view, vault, row, Extent::Rows, &|| true);
    check.issues_max = 1;
    match check.run() {
        Ok(()) => Ok(check.counts),
        Err(Halt::Fault(fault)) => Err(VerifyFailure::Read(fault)),
        Err(_) => Err(VerifyFailure::Issue(check.issues.remove(0))),
    }
}

/// Why a pass over some rows ends early.
enum Halt {
    /// The check was canceled.
    Stopped,
    /// The maximum number of issues was found.
    Enough,
    /// Rows could not be read.
    Fault(ReadFault),
    /// An issue that makes the remaining rows of the pass impossible to check.
    Issue(IssueKind, String),
}

impl From<ReadFault> for Halt {
    fn from(fault: ReadFault) -> Halt {
        Halt::Fault(fault)
    }
}

struct Check<'a> {
    view: &'a dyn StateView,
    vault: VaultRef,
    row: &'a VaultRow,
    extent: Extent,
    should_continue: &'a dyn Fn() -> bool,
    /// Rows since the last check for cancellation.
    steps: usize,
    /// The block that is being checked; the tip where rows do not belong to a single block.
    height: u64,
    /// Rows that belong to the vault.
    counts: RowCounts,
    issues: Vec<Issue>,
    issues_max: usize,
}

impl<'a> Check<'a> {
    fn new(
        view: &'a dyn StateView,
        vault: VaultRef,
        row: &'a VaultRow,
        extent: Extent,
        should_continue: &'a dyn Fn() -> bool,
    ) -> Check<'a> {
        Check {
            view,
            vault,
            row,
            extent,
            should_continue,
            steps: 0,
            height: 0,
            counts: RowCounts::default(),
            issues: Vec::new(),
            issues_max: ISSUES_MAX,
        }
    }

    /// Checks each column family in turn. Corruption in one does not hide issues in the next.
    fn run(&mut self) -> Result<(), Halt> {
        self.pass(Self::blocks)?;
        self.pass(Self::state)?;
        if self.extent == Extent::Quick {
            return Ok(());
        }
        self.pass(Self::history)?;
        self.pass(Self::sessions)?;
        // The two tree passes rely on the headers and keys, so they run only if no issue was found so far.
        if self.issues.is_empty() {
            self.pass(Self::tree)?;
        }
        if self.issues.is_empty() {
            self.pass(Self::leaves)?;
        }
        Ok(())
    }

    fn pass(&mut self, pass: fn(&mut Self) -> Result<(), Halt>) -> Result<(), Halt> {
        match pass(self) {
            Err(Halt::Issue(kind, what)) => self.issue(self.row.height, kind, what)?,
            Err(Halt::Fault(fault)) if self.issues_max > 1 => {
                self.issue(self.height, IssueKind::Unreadable, fault.to_string())?;
            }
            ended => ended?,
        }
        self.height = self.row.height;
        Ok(())
    }

    /// Counts a row that is about to be checked.
    fn step(&mut self) -> Result<(), Halt> {
        self.steps += 1;
        if self.steps < ROWS_PER_CHECK {
            return Ok(());
        }
        self.steps = 0;
        if (self.should_continue)() { Ok(()) } else { Err(Halt::Stopped) }
    }

    fn count(&mut self, family: Family) {
        self.counts[family as usize] += 1;
    }

    fn issue(
        &mut self,
        height: u64,
        kind: IssueKind,
        detail: impl Into<String>,
    ) -> Result<(), Halt> {
        self.issues.push(Issue { height, kind, detail: detail.into() });
        if self.issues.len() < self.issues_max { Ok(()) } else { Err(Halt::Enough) }
    }

    fn unreadable(&mut self, height: u64, what: &str, error: &DecodeError) -> Result<(), Halt> {
        self.issue(height, IssueKind::Unreadable, format!("{what}: {error}"))
    }

    fn cursor(&self, family: Family, range: (Vec<u8>, Vec<u8>)) -> RowCursor<'a> {
        RowCursor::new(self.view, family, range)
    }

    /// The vault's rows in one of its families.
    fn rows_of(&self, family: Family) -> RowCursor<'a> {
        self.cursor(family, vault_range(self.vault))
    }
}

#[cfg(test)]
mod tests;
