//! Repair of corrupt SST blocks in the `vaults` column family: once every row of a block is known again, the block is
//! replaced with an empty one.
//!
//! This column family holds rows of all shards, and scans fail at the block even after its rows were rewritten. The
//! keys are therefore enumerated from other sources: shards have Raft logs, a shard's owned table lists its current and
//! released vaults, and every vault has blocks until it is purged. A block is emptied only after all rows around it are
//! durably rewritten on top of a range tombstone; otherwise older versions of rows would become visible.
//!
//! One key cannot be enumerated: that of a purged vault that waits for its next owner after its previous owner has left
//! the node. Its row is deleted. The previous owner may leave only after a quorum of the next one has adopted the
//! vault, so the next owner's local replica, if any, stops at its own adoption and receives the vault in a snapshot.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::time::Duration;

use ledger_proof::ReadFault;
use ledger_shard_core::rows::{
    OwnedRow, OwnedState, owned_row_key, owned_rows_range, shard_row_key, vault_range,
    vault_row_key, vault_rows_range,
};
use ledger_shard_core::view::{Family, StateView};
use ledger_types::{ShardId, VaultRef};
use rocksdb::ReadOptions;
use thiserror::Error;
use tracing::info;

use crate::reads::{StoreView, first_key};
use crate::snapshots::owned_vaults::{StoredShards, split_owned_row};
use crate::store::{BadBlock, Store, StoreError};

/// Upper bound that sorts after every key.
const END: &[u8] = &[u8::MAX; 32];
/// Length of the longest keys, which are those of the shards' tables.
const KEY_BYTES: usize = 1 + 8 + VaultRef::LEN;
/// Bytes read at a time.
const CHUNK_BYTES: u64 = 256 << 10;
/// Rows rewritten per batch. All other writes on the node are blocked meanwhile.
const BATCH_ROWS: usize = 64;
/// Delay before a block is emptied, and interval between checks for views of older rows. Much longer than any read
/// without a view.
const VIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The blocks of the `vaults` column family in one store.
pub(crate) struct VaultBlocks<'a> {
    pub(crate) store: &'a Store,
    /// Sleeps for the given time. Returns true if the node is shutting down.
    pub(crate) wait: &'a dyn Fn(Duration) -> bool,
}

/// The reason why a block cannot be repaired yet.
#[derive(Debug, Error)]
pub(crate) enum NotRepaired {
    /// These shards have unreadable rows, and must get them from other nodes.
    #[error("{} shards must be rebuilt first", .0.len())]
    Shards(BTreeMap<ShardId, String>),
    #[error("no local shard can restore an unreadable vault row: {0}")]
    Unclaimed(ReadFault),
    #[error("the block changed during the repair")]
    Changed,
    #[error("the node is shutting down")]
    Stopped,
    /// A database error, including corruption outside a data block.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("failed to write an empty block: {0}")]
    File(#[from] io::Error),
}

/// A key and its value.
type Row = (Vec<u8>, Vec<u8>);
/// Candidate keys, each with the shard whose rebuild would rewrite the row.
type Names = BTreeMap<Vec<u8>, Option<ShardId>>;
/// Shards with rows that cannot be read, and why.
type Unreadable = BTreeMap<ShardId, String>;

impl VaultBlocks<'_> {
    /// Reads a chunk of rows starting at `from`. Returns its size and the key to resume from, if any. On failure,
    /// returns a key from which a scan fails immediately.
    pub(crate) fn read(&self, from: &[u8]) -> Result<(u64, Option<Vec<u8>>), Vec<u8>> {
        let (mut bytes, mut rest, mut at) = (0, None, from.to_vec());
        let read = self.scan(from, &mut |key, value| {
            if bytes >= CHUNK_BYTES {
                rest = Some(key.to_vec());
                return false;
            }
            bytes += (key.len() + value.len()) as u64;
            at = [key, &[0]].concat();
            true
        });
        if read.is_ok() { Ok((bytes, rest)) } else { Err(at) }
    }

    /// Replaces the corrupt block that a scan from `at` hits with an empty one. After an error or a crash, the block
    /// remains unreadable, and no row is lost or changed.
    pub(crate) fn repair(&self, at: &[u8]) -> Result<(), NotRepaired> {
        let block = self.bad_block(at)?.ok_or(NotRepaired::Changed)?;
        let (start, end) = self.around(at);
        // If the block was readable in the meantime, it may extend beyond `end`.
        if self.bad_block(at)?.as_ref() != Some(&block) {
            return Err(NotRepaired::Changed);
        }
        self.write_again(&start, &end)?;
        // Older views would see rows reappear that the block's tombstones had deleted.
        let write = self.store.last_write();
        loop {
            if (self.wait)(VIEW_INTERVAL) {
                return Err(NotRepaired::Stopped);
            }
            if !self.store.has_view_before(write) {
                break;
            }
        }
        let is_empty = block.make_empty(|| self.bad_block(at).ok().flatten())?;
        if !is_empty || self.bad_block(at)?.is_some_and(|next| next.place == block.place) {
            return Err(NotRepaired::Changed);
        }
        info!(?block, "emptied corrupt SST block of vault rows");
        Ok(())
    }

    /// The corrupt block that a seek to `key` hits. Returns an error if the seek fails for another reason.
    fn bad_block(&self, key: &[u8]) -> Result<Option<BadBlock>, StoreError> {
        match self.reach(key) {
            Ok(()) => Ok(None),
            Err(error) => BadBlock::in_text(&error.to_string()).map(Some).ok_or(error),
        }
    }

    fn reach(&self, key: &[u8]) -> Result<(), StoreError> {
        self.scan(key, &mut |_, _| false)
    }

    /// The key at which scanning can resume after the corrupt block that a scan from `at` hits; `None` if nothing after
    /// it is readable.
    pub(crate) fn behind(&self, at: &[u8]) -> Option<Vec<u8>> {
        let (_, end) = self.around(at);
        end.iter().any(|&byte| byte < u8::MAX).then_some(end)
    }

    /// The bounds of a range that covers the corrupt block that a scan from `at` hits. Uses binary search: a seek
    /// succeeds before or after a block, but not inside it. The range includes other corrupt blocks only if no seek
    /// between them succeeds.
    fn around(&self, at: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let fault = |key: &[u8]| self.reach(key).err().map(|error| error.to_string());
        let here = fault(at);
        let is_here = |key: &[u8]| here.is_some() && fault(key) == here;
        let (mut start, _) = boundary(|key| key < at && !is_here(key));
        if fault(&start).is_some() {
            (start, _) = boundary(|key| key < at && fault(key).is_none());
        }
        let (_, mut end) = boundary(|key| key <= at || is_here(key));
        if fault(&end).is_some() {
            (_, end) = boundary(|key| key <= at || fault(key).is_some());
        }
        // Strip the zero padding, since shorter keys sort before padded ones.
        let filled = start.iter().rev().take_while(|&&byte| byte == 0).count();
        (start[..KEY_BYTES - filled].to_vec(), end.to_vec())
    }

    /// Rewrites all live rows of a range on top of a range tombstone, and flushes them to an SST file so that
    /// corruption of the write-ahead log cannot undo it. Readers see no change, but the range's old blocks are no
    /// longer needed.
    fn write_again(&self, start: &[u8], end: &[u8]) -> Result<(), NotRepaired> {
        let rows = self.live_rows(start, end)?;
        let firsts = rows.chunks(BATCH_ROWS).skip(1).map(|fragment| fragment[0].0.as_slice());
        let bounds: Vec<&[u8]> = [start].into_iter().chain(firsts).chain([end]).collect();
        for fragment in bounds.windows(2) {
            let (from, to) = (fragment[0], fragment[1]);
            self.store.rewrite_vault_rows(from, to, || self.live_rows(from, to))?;
        }
        self.store.sync()?;
        Ok(self.store.flush(&[Family::Vaults])?)
    }

    /// The rows of a range, in order, each read by its key.
    fn live_rows(&self, from: &[u8], to: &[u8]) -> Result<Vec<Row>, NotRepaired> {
        let view = StoreView::live(self.store);
        let (names, mut unreadable) = self.names(from, to)?;
        let (mut rows, mut unclaimed) = (Vec::new(), None);
        for (key, shard) in names {
            match (view.get(Family::Vaults, &key), shard) {
                (Ok(value), _) => rows.extend(value.map(|value| (key, value))),
                (Err(fault), Some(shard)) => {
                    unreadable.insert(shard, fault.to_string());
                }
                (Err(fault), None) => unclaimed = Some(fault),
            }
        }
        match unclaimed {
            _ if !unreadable.is_empty() => Err(NotRepaired::Shards(unreadable)),
            Some(fault) => Err(NotRepaired::Unclaimed(fault)),
            None => Ok(rows),
        }
    }

    /// Enumerates every key that a range can contain, except those of shards whose tables are unreadable.
    fn names(&self, from: &[u8], to: &[u8]) -> Result<(Names, Unreadable), NotRepaired> {
        let view = StoreView::live(self.store);
        let vaults = vaults_in(from, to);
        let (mut names, mut unreadable) = (Names::new(), Unreadable::new());
        for shard in StoredShards::find(self.store)?.with_state {
            names.insert(shard_row_key(shard), Some(shard));
            let (first, end) = owned_rows_range(shard);
            let own = first.as_slice().max(from).to_vec()..end.as_slice().min(to).to_vec();
            // The shard's table entries for the vaults with rows in the range.
            let listed =
                [&first[..], &vaults.start[..]].concat()..[&first[..], &vaults.end[..]].concat();
            let lines = self.lines(shard, &own).and_then(|mut lines| {
                lines.extend(self.lines(shard, &listed)?);
                Ok(lines)
            });
            let lines = match lines {
                Ok(lines) => lines,
                Err(detail) => {
                    unreadable.insert(shard, detail);
                    continue;
                }
            };
            let is_rebuilt = self.store.replaced_tables().has(shard);
            for (vault, line) in lines {
                names.insert(owned_row_key(shard, vault), Some(shard));
                let key = vault_row_key(vault);
                if line.state == OwnedState::Active {
                    names.insert(key, Some(shard));
                } else if !is_rebuilt || view.get(Family::Vaults, &key).is_ok() {
                    // Even an empty vault may be released and not yet adopted by a new owner. This shard's
                    // snapshots contain its row until that owner has adopted it on the sending node. After that, the
                    // new owner's snapshots do.
                    names.entry(key).or_insert(Some(shard));
                }
            }
        }
        for vault in self.vaults_with_blocks(&vaults)? {
            names.entry(vault_row_key(vault)).or_insert(None);
        }
        names.retain(|key, _| (from..to).contains(&key.as_slice()));
        Ok((names, unreadable))
    }

    /// The entries of a shard's owned table in a range. If a corrupt block hides them from scans, this succeeds only
    /// after the shard was rebuilt, which rewrites the whole table.
    pub(crate) fn lines(
        &self,
        shard: ShardId,
        range: &Range<Vec<u8>>,
    ) -> Result<Vec<(VaultRef, OwnedRow)>, String> {
        let (view, mut rows) = (StoreView::live(self.store), Vec::new());
        let scanned = view.scan(Family::Vaults, &range.start, &range.end, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            true
        });
        if let Err(fault) = scanned {
            rows.clear();
            let keys = self.store.replaced_tables().lines(shard, range);
            for key in keys.ok_or_else(|| fault.to_string())? {
                let value = view.get(Family::Vaults, &key).map_err(|fault| fault.to_string())?;
                rows.extend(value.map(|value| (key, value)));
            }
        }
        let line = |(key, value): &(Vec<u8>, Vec<u8>)| split_owned_row(key, value);
        rows.iter().map(line).collect::<Result<_, _>>().map_err(|error| error.to_string())
    }

    fn vaults_with_blocks(&self, range: &Range<Vec<u8>>) -> Result<Vec<VaultRef>, StoreError> {
        // The row of the vault that prefixes `range.end` may be in the range, although its blocks sort after the end.
        let last = range.end.get(..VaultRef::LEN).unwrap_or(&range.end);
        let (mut vaults, mut from, end) =
            (Vec::new(), range.start.clone(), [last, &[u8::MAX]].concat());
        while let Some(key) = first_key(self.store, Family::Blocks, &from..&end)? {
            let Some(vault) = VaultRef::from_prefix(&key) else { break };
            vaults.push(vault);
            from = vault_range(vault).1;
        }
        Ok(vaults)
    }

    /// Visits rows like a compaction.
    fn scan(
        &self,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.store.scan(compaction_reads(), Family::Vaults, from..END, visit)
    }
}

/// Read options that mimic a compaction: rows under range tombstones are read too.
pub(crate) fn compaction_reads() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    #[expect(
        deprecated,
        reason = "deprecated on the assumption that range deletions are unused, but we use them"
    )]
    options.set_ignore_range_deletions(true);
    options
}

/// The vaults whose rows can be in a range of the column family, as a range of vault-prefixed keys.
fn vaults_in(from: &[u8], to: &[u8]) -> Range<Vec<u8>> {
    let (first, _) = vault_rows_range();
    let last = [&first[..], &[u8::MAX; VaultRef::LEN + 1]].concat();
    let (from, to) = (from.max(first.as_slice()), to.min(last.as_slice()));
    match from < to {
        true => from[first.len()..].to_vec()..to[first.len()..].to_vec(),
        false => Vec::new()..Vec::new(),
    }
}

/// Binary search for two consecutive keys of maximum length, such that `is_before` holds only for the first. The
/// all-zero key counts as before, and the greatest key as after.
fn boundary(is_before: impl Fn(&[u8]) -> bool) -> ([u8; KEY_BYTES], [u8; KEY_BYTES]) {
    let (mut before, mut behind) = ([0; KEY_BYTES], [u8::MAX; KEY_BYTES]);
    for bit in 0..8 * KEY_BYTES {
        let mut key = before;
        key[bit / 8] |= 0x80 >> (bit % 8);
        if is_before(&key) { before = key } else { behind = key }
    }
    (before, behind)
}

#[cfg(test)]
mod tests;
