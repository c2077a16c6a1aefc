//! Checks a vault's blocks: the header chain, the block log, transactions and signed checkpoints.
//!
//! The chain must end at the tip recorded in the vault's row. Each kind of row is streamed once through its own cursor,
//! which bounds memory. Blocks with missing transactions are not replayed.

use ledger_proof::replay::Replay;
use ledger_proof::{BlockHeader, Frontier, SignedNote, hash, transaction};
use ledger_types::{Digest, VaultRef};

use super::row_cursor::RowCursor;
use super::{BODIES_QUICK, Check, Extent, Halt, IssueKind};
use crate::rows::{
    LogNodeRow, block_body_key, block_header_key, block_log_node_key, checkpoint_key, decode_body,
    decode_checkpoint,
};
use crate::view::Family;

/// The rows of the blocks family, each kind in its order.
struct BlockRows<'a> {
    headers: RowCursor<'a>,
    bodies: RowCursor<'a>,
    checkpoints: RowCursor<'a>,
    /// Nodes of the block log, by level from 1.
    levels: Vec<RowCursor<'a>>,
}

/// State of the chain checked so far, which the next block must extend.
struct Chain {
    log: Frontier,
    last_hash: Digest,
    last: Option<BlockHeader>,
}

impl<'a> Check<'a> {
    /// Checks every header, every node of the block log, and the transactions of the newest or of all blocks, which may
    /// also be executed again.
    pub(super) fn blocks(&mut self) -> Result<(), Halt> {
        let tip = self.row.height;
        let first_body = match self.extent {
            Extent::Quick => tip.saturating_add(1).saturating_sub(BODIES_QUICK),
            Extent::Rows | Extent::Replay => 0,
        };
        let mut rows = self.block_rows(first_body);
        let mut chain = Some(Chain { log: Frontier::new(), last_hash: Digest::ZERO, last: None });
        let mut replay = (self.extent == Extent::Replay).then(|| Replay::new(self.vault));
        for height in 0..=tip {
            self.step()?;
            self.height = height;
            let bytes = rows.headers.value_of(&block_header_key(self.vault, height))?;
            let (header, bytes) = match read_header(bytes, self.vault, height) {
                Ok(found) => found,
                Err((kind, what)) => {
                    // The chain is broken, so later headers cannot be linked to it. Their transactions are still
                    // checked.
                    if chain.take().is_some() {
                        self.issue(height, kind, what)?;
                    }
                    if rows.headers.is_at_end()? {
                        return Ok(());
                    }
                    replay = None;
                    continue;
                }
            };
            self.count(Family::Blocks);
            if let Some(chain) = &mut chain {
                self.extend(chain, header, hash::leaf(&bytes), &mut rows)?;
            }
            if height >= first_body
                && !self.body(&mut rows.bodies, &header, &bytes, replay.as_mut())?
            {
                replay = None;
            }
        }
        if let Some(mut replay) = replay
            && replay.state_root() != self.row.state_root
        {
            let what = "replayed state root does not match the tip";
            self.issue(tip, IssueKind::Replay, what)?;
        }
        chain.map_or(Ok(()), |chain| self.tip(&chain))
    }

    fn block_rows(&self, first_body: u64) -> BlockRows<'a> {
        let (view, vault) = (self.view, self.vault);
        let range = |from, to| RowCursor::new(view, Family::Blocks, (from, to));
        BlockRows {
            headers: range(block_header_key(vault, 0), block_body_key(vault, 0)),
            bodies: range(block_body_key(vault, first_body), node_key(vault, 0)),
            checkpoints: range(checkpoint_key(vault, 0), checkpoint_key(vault, u64::MAX)),
            levels: Vec::new(),
        }
    }

    /// Adds a block to the chain.
    fn extend(
        &mut self,
        chain: &mut Chain,
        header: BlockHeader,
        block_hash: Digest,
        rows: &mut BlockRows<'a>,
    ) -> Result<(), Halt> {
        let height = header.height;
        if header.previous_hash != chain.last_hash {
            let what = "previous-block hash does not match the previous header";
            self.issue(height, IssueKind::Chain, what)?;
        }
        if !header.follows_in_time(chain.last.as_ref().map_or(0, |last| last.timestamp_ns)) {
            let what = "block timestamp precedes that of the previous block";
            self.issue(height, IssueKind::Chain, what)?;
        }
        let mut nodes = Vec::new();
        chain.log.append(block_hash, |level, index, node| nodes.push((level, index, node)));
        // The leaves are the headers' hashes and not stored.
        for (level, index, node) in nodes.into_iter().filter(|(level, ..)| *level > 0) {
            self.step()?;
            if rows.levels.len() < usize::from(level) {
                let range = (node_key(self.vault, level), node_key(self.vault, level + 1));
                rows.levels.push(RowCursor::new(self.view, Family::Blocks, range));
            }
            let key = block_log_node_key(self.vault, LogNodeRow { level, index });
            let stored = rows.levels[usize::from(level) - 1].value_of(&key)?;
            if stored.as_deref() == Some(&node.0[..]) {
                self.count(Family::Blocks);
            } else {
                let what =
                    format!("block log node {index} at level {level} does not match the headers");
                self.issue(height, IssueKind::BlockLog, what)?;
            }
        }
        if self.extent != Extent::Quick {
            self.checkpoint(&chain.log, &mut rows.checkpoints)?;
        }
        (chain.last_hash, chain.last) = (block_hash, Some(header));
        Ok(())
    }

    /// Checks that a signed checkpoint has the root of the block log so far. Signatures are not checked, because the
    /// root does not depend on the signer.
    fn checkpoint(&mut self, log: &Frontier, kept: &mut RowCursor<'_>) -> Result<(), Halt> {
        let (size, height) = (log.size(), self.height);
        let Some(value) = kept.value_of(&checkpoint_key(self.vault, size))? else { return Ok(()) };
        let note = match decode_checkpoint(&value) {
            Ok(note) => SignedNote::parse(note).and_then(|note| note.checkpoint()),
            Err(error) => {
                return self.unreadable(height, "failed to decode signed checkpoint", &error);
            }
        };
        let what = match note {
            Err(_) => "malformed signed checkpoint",
            Ok(signed) if (signed.origin.vault, signed.size) != (self.vault, size) => {
                "signed checkpoint belongs to a different log"
            }
            Ok(signed) if signed.root != log.root() => {
                "signed checkpoint does not match the headers"
            }
            Ok(_) => {
                self.count(Family::Blocks);
                return Ok(());
            }
        };
        self.issue(height, IssueKind::BlockLog, what)
    }

    /// Compares the end of the chain with the vault's row.
    fn tip(&mut self, chain: &Chain) -> Result<(), Halt> {
        let row = self.row;
        let Some(header) = &chain.last else { return Ok(()) };
        let named = (row.block_hash, row.state_root, row.state_keys, row.block_time_ns);
        let found = (chain.last_hash, header.state_root, header.state_keys, header.timestamp_ns);
        if found != named {
            let what = "tip in the vault row does not match the last header";
            self.issue(row.height, IssueKind::VaultRow, what)?;
        }
        if (chain.log.size(), chain.log.root()) != (row.log_size, row.log_root) {
            let what = "log size or root in the vault row does not match the block log";
            self.issue(row.height, IssueKind::VaultRow, what)?;
        }
        // The state machine allocates page IDs from this value. The lowest and the highest ID are reserved.
        if !(1..=u64::MAX / 2).contains(&row.tree_anchor.next_page_id) {
            self.issue(row.height, IssueKind::VaultRow, "next page ID is out of range")?;
        }
        match row.find_inconsistency() {
            Some(what) => self.issue(row.height, IssueKind::VaultRow, what),
            None => Ok(()),
        }
    }

    /// Checks a block's transactions. True if it could be replayed.
    fn body(
        &mut self,
        bodies: &mut RowCursor<'_>,
        header: &BlockHeader,
        header_bytes: &[u8],
        replay: Option<&mut Replay>,
    ) -> Result<bool, Halt> {
        let height = header.height;
        let Some(body) = bodies.value_of(&block_body_key(self.vault, height))? else {
            if height == 0 {
                return self.replay(replay, header_bytes, &[]);
            }
            if height >= self.first_needed_body() {
                self.issue(height, IssueKind::Body, "block body is missing")?;
            }
            return Ok(false);
        };
        let transactions = match decode_body(&body) {
            Ok(transactions) => transactions,
            Err(error) => {
                self.unreadable(height, "failed to decode block body", &error)?;
                return Ok(false);
            }
        };
        let leaves: Vec<Digest> = transactions.iter().map(|tx| transaction::tx_leaf(tx)).collect();
        if (transaction::tx_root(&leaves), leaves.len())
            != (header.tx_root, header.tx_count as usize)
        {
            let what = "transactions do not match the block header";
            self.issue(height, IssueKind::Body, what)?;
            return Ok(false);
        }
        self.count(Family::Blocks);
        self.replay(replay, header_bytes, &transactions)
    }

    /// The lowest height whose transactions are needed for reads, for retries, or to recover the state tree. Genesis has
    /// none.
    fn first_needed_body(&self) -> u64 {
        let row = self.row;
        let kept = row.retention_floor.min(row.session_floor_height);
        row.tree_anchor.height.saturating_add(1).min(kept).max(1)
    }

    fn replay(
        &mut self,
        replay: Option<&mut Replay>,
        header: &[u8],
        transactions: &[&[u8]],
    ) -> Result<bool, Halt> {
        let Some(replay) = replay else { return Ok(false) };
        for finding in replay.block(header, transactions) {
            self.issue(finding.height, IssueKind::Replay, finding.kind.to_string())?;
        }
        Ok(true)
    }
}

/// The lowest key of a level of the block log.
fn node_key(vault: VaultRef, level: u8) -> Vec<u8> {
    block_log_node_key(vault, LogNodeRow { level, index: 0 })
}

/// A block's header and its bytes, or what is wrong with them.
fn read_header(
    bytes: Option<Vec<u8>>,
    vault: VaultRef,
    height: u64,
) -> Result<(BlockHeader, Vec<u8>), (IssueKind, String)> {
    let bytes = bytes.ok_or_else(|| (IssueKind::Chain, "block header is missing".to_owned()))?;
    match BlockHeader::decode(&bytes) {
        Ok(header) if (header.vault, header.height) == (vault, height) => Ok((header, bytes)),
        Ok(_) => Err((IssueKind::Chain, "header belongs to a different block".to_owned())),
        Err(error) => {
            Err((IssueKind::Unreadable, format!("failed to decode block header: {error}")))
        }
    }
}
